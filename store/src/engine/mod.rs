//! The storage abstraction. A node's data directory is a [`Disk`], which holds two databases, each an [`Engine`]: the
//! log, whose writes are synced, and the state, whose writes are not, because replaying the log recovers it.
//!
//! There are two implementations: `rocks` (RocksDB and the file system) and `mem` (ordered maps that lose unsynced
//! writes on a simulated power failure). The same conformance suite runs on both.

#[cfg(not(madsim))]
pub mod fs;
#[cfg(not(madsim))]
mod fsync;
pub mod mem;
mod path;
#[cfg(not(madsim))]
pub mod rocks;

#[cfg(not(madsim))]
pub use fs::FsDisk;
pub use mem::MemDisk;

use std::io;
use std::ops::Bound;
use std::sync::Arc;

use futures::future::BoxFuture;

/// A key-ordered table of a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Family {
    /// Must never change: it is the name of a RocksDB column family on disk.
    pub name: &'static str,
    /// Whether the first write creates the family. Until then it reads as empty.
    pub is_lazy: bool,
}

impl Family {
    /// A family that is created when its database is opened.
    pub const fn new(name: &'static str) -> Self {
        Self { name, is_lazy: false }
    }

    /// A family that its first write creates. Until then, a build that does not know it can open the database.
    pub const fn lazy(name: &'static str) -> Self {
        Self { name, is_lazy: true }
    }
}

pub type KeyValue = (Vec<u8>, Vec<u8>);

/// The rows of a scan, in key order or in reverse.
pub type Rows<'a> = Box<dyn Iterator<Item = io::Result<KeyValue>> + Send + 'a>;

/// Point reads and range scans over one consistent state.
pub trait Read: Send + Sync {
    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>>;

    /// Reads several rows, and returns them in the order of `keys`. This can be much cheaper than repeated
    /// [`Read::get`] calls.
    fn get_many(&self, family: Family, keys: &[&[u8]]) -> io::Result<Vec<Option<Vec<u8>>>> {
        keys.iter().map(|key| self.get(family, key)).collect()
    }

    /// Scans the rows between `lower` and `upper` in ascending key order, or descending if `reverse`.
    fn scan<'a>(&'a self, family: Family, lower: Bound<&[u8]>, upper: Bound<&[u8]>, reverse: bool) -> Rows<'a>;

    /// Reads all that is stored of these families, so that every checksum is compared. Blocks.
    fn verify(&self, families: &[Family]) -> io::Result<()> {
        let mut rows = families.iter().flat_map(|family| self.scan(*family, Bound::Unbounded, Bound::Unbounded, false));
        rows.try_for_each(|row| row.map(drop))
    }
}

/// A change to one database, atomic across families.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub ops: Vec<Op>,
}

#[derive(Clone, Debug)]
pub enum Op {
    Put {
        family: Family,
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Delete {
        family: Family,
        key: Vec<u8>,
    },
    /// Deletes keys in `[start, end)`.
    DeleteRange {
        family: Family,
        start: Vec<u8>,
        end: Vec<u8>,
    },
}

impl Op {
    pub fn family(&self) -> Family {
        match self {
            Self::Put { family, .. } | Self::Delete { family, .. } | Self::DeleteRange { family, .. } => *family,
        }
    }

    /// Returns the size of its keys and its value.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Put { key, value, .. } => key.len() + value.len(),
            Self::Delete { key, .. } => key.len(),
            Self::DeleteRange { start, end, .. } => start.len() + end.len(),
        }
    }
}

impl Batch {
    pub fn put(&mut self, family: Family, key: Vec<u8>, value: Vec<u8>) {
        self.ops.push(Op::Put { family, key, value });
    }

    pub fn delete(&mut self, family: Family, key: Vec<u8>) {
        self.ops.push(Op::Delete { family, key });
    }

    pub fn delete_range(&mut self, family: Family, start: Vec<u8>, end: Vec<u8>) {
        self.ops.push(Op::DeleteRange { family, start, end });
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}

/// A database.
pub trait Engine: Read {
    /// Writes without syncing. The batch is visible to reads at once. A power failure may lose it, but never only a
    /// part of it.
    fn write(&self, batch: Batch) -> io::Result<()>;

    /// Writes and syncs. When the future completes, this write and all earlier ones are durable.
    ///
    /// The real engine blocks inside `poll`, so await this only where blocking is harmless, as the Raft log writer
    /// does. The simulated engine takes virtual time.
    fn write_synced(&self, batch: Batch) -> BoxFuture<'_, io::Result<()>>;

    /// Returns a consistent read-only state that later writes do not affect.
    fn snapshot(&self) -> Arc<dyn Read>;

    /// Makes all earlier writes durable without a write-ahead log, by writing the memtables of all families to files
    /// atomically. Blocks.
    fn flush(&self) -> io::Result<()>;

    /// Flushes, writes a durable copy of the database to the directory `name` on its disk, and opens the copy for
    /// reading. The copy shares files with the database where possible.
    ///
    /// Blocks. Writes can continue meanwhile; each batch is either wholly in the copy or not at all.
    fn checkpoint(&self, name: &str) -> io::Result<Arc<dyn Read>>;

    /// Frees the space of the deleted rows of these families now. Blocks.
    fn compact(&self, _families: &[Family]) -> io::Result<()> {
        Ok(())
    }

    /// Returns engine-specific statistics. Called on every metrics scrape, so it must be cheap.
    fn statistics(&self) -> Vec<Statistic>;
}

/// An engine statistic, exported as a gauge in `/metrics`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Statistic {
    /// Lower case, and ends with the unit.
    pub name: &'static str,
    pub help: &'static str,
    pub value: u64,
}

/// What a database is used for, which decides its tuning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Small synced appends that are read back soon, and deleted in ranges from the front.
    Log,
    /// Unsynced batches, point reads and short scans. Flushed rarely, and atomically across families.
    State,
}

/// A node's data directory. Names are relative paths: they may contain `/`, but no `..` component.
pub trait Disk: Send + Sync {
    /// Opens or creates the database in directory `name` with these families.
    fn open(&self, name: &str, purpose: Purpose, families: &[Family]) -> io::Result<Arc<dyn Engine>>;

    /// Reads a whole small file. Returns `None` if it does not exist.
    fn read_file(&self, name: &str) -> io::Result<Option<Vec<u8>>>;

    /// Replaces a small file atomically and durably: writes a temporary file, fsyncs it, renames it and fsyncs the
    /// directory.
    fn write_file(&self, name: &str, content: &[u8]) -> io::Result<()>;

    /// Lists the names and sizes of the regular files in `dir`, sorted by name. A missing directory is empty.
    fn list(&self, dir: &str) -> io::Result<Vec<(String, u64)>>;

    /// Lists the subdirectories of `dir`, sorted by name.
    fn list_dirs(&self, dir: &str) -> io::Result<Vec<String>>;

    /// Reads at most `max` bytes at `offset` from a file of any size. Returns no bytes at the end of the file.
    fn read_at(&self, name: &str, offset: u64, max: usize) -> io::Result<Vec<u8>>;

    /// Appends to a file, creating it and its directory as needed. Not durable before [`Disk::sync_dir`].
    fn append(&self, name: &str, bytes: &[u8]) -> io::Result<()>;

    /// Fsyncs every file of a directory and the directory itself.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;

    /// Removes a directory recursively. A missing directory is not an error. Open databases keep their open files.
    fn remove_dir(&self, dir: &str) -> io::Result<()>;

    /// Returns the free and total space.
    fn space(&self) -> io::Result<Space>;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

/// Returns whether no key can lie between the bounds. An ordered map panics on such a range.
pub fn is_empty_range(lower: Bound<&[u8]>, upper: Bound<&[u8]>) -> bool {
    match (lower, upper) {
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
        (Bound::Included(a), Bound::Included(b)) => a > b,
        (Bound::Included(a) | Bound::Excluded(a), Bound::Included(b) | Bound::Excluded(b)) => a >= b,
    }
}
