//! One conformance suite for both storage engines. The simulated disk must behave like RocksDB, or simulation proves
//! nothing about a real node.

mod crash;
mod disk;
mod engine;
mod model;

use std::ops::Bound;
use std::sync::Arc;

use campanile_store::engine::{Batch, Disk, Engine, Family, KeyValue, MemDisk, Purpose, Read};

pub const A: Family = Family::new("a");
pub const B: Family = Family::new("b");
pub const FAMILIES: [Family; 2] = [A, B];

/// A disk, and the temporary directory that must live as long as it does.
pub struct Fixture {
    pub disk: Arc<dyn Disk>,
    _directory: Option<tempfile::TempDir>,
}

pub fn in_memory() -> Fixture {
    Fixture { disk: MemDisk::new().attach(), _directory: None }
}

#[cfg(not(madsim))]
pub fn on_file_system() -> Fixture {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let disk = campanile_store::engine::FsDisk::open(directory.path()).expect("a directory to use");
    Fixture { disk: Arc::new(disk), _directory: Some(directory) }
}

/// Generates a test from each named function, for each engine.
macro_rules! on_both {
    ($($name:ident),* $(,)?) => {
        mod memory {
            $(#[test] fn $name() { super::$name(crate::in_memory()); })*
        }
        #[cfg(not(madsim))]
        mod rocks {
            $(#[test] fn $name() { super::$name(crate::on_file_system()); })*
        }
    };
}
pub(crate) use on_both;

pub fn open(disk: &Arc<dyn Disk>, name: &str, purpose: Purpose) -> Arc<dyn Engine> {
    disk.open(name, purpose, &FAMILIES).expect("the database opens")
}

pub fn put(family: Family, key: &str, value: &str) -> Batch {
    let mut batch = Batch::default();
    batch.put(family, key.into(), value.into());
    batch
}

pub fn get(reader: &(impl Read + ?Sized), family: Family, key: &str) -> Option<String> {
    reader.get(family, key.as_bytes()).expect("a read").map(|value| String::from_utf8(value).expect("text"))
}

/// Returns all rows of a family as `key=value`, in key order.
pub fn rows(reader: &(impl Read + ?Sized), family: Family) -> Vec<String> {
    let rows = reader.scan(family, Bound::Unbounded, Bound::Unbounded, false);
    rows.map(|row| text(row.expect("a row"))).collect()
}

pub fn text((key, value): KeyValue) -> String {
    format!("{}={}", String::from_utf8_lossy(&key), String::from_utf8_lossy(&value))
}
