//! A database on the simulated disk. It is made of persistent ordered maps, which are cheap to clone, so snapshots and
//! the durable state are simply clones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use super::counters::Counters;
use super::table::Table;
use super::{DiskHandle, File, lock, power_failed};
use crate::engine::{Batch, Engine, Family, Op, Read, Rows, Statistic, path};
use futures::future::BoxFuture;

/// Suffix of the checkpoint file that holds one family's rows.
const ROWS_SUFFIX: &str = ".rows";

#[derive(Clone, Default)]
struct Tables {
    families: BTreeMap<Family, Table>,
    counters: Arc<Counters>,
}

impl Tables {
    /// Returns `None` for a lazy family that has not been written yet.
    fn table(&self, family: Family) -> io::Result<Option<&Table>> {
        match self.families.get(&family) {
            None if !family.is_lazy => Err(unknown_family(family)),
            table => Ok(table),
        }
    }

    fn apply(&mut self, batch: &Batch) {
        for op in &batch.ops {
            match op {
                Op::Put { family, key, value } => {
                    self.change(*family, |table| table.insert(key, value));
                }
                Op::Delete { family, key } => self.change(*family, |table| table.remove(key)),
                Op::DeleteRange { family, start, end } => {
                    self.change(*family, |table| table.remove_range(start, end));
                }
            }
        }
    }

    /// Modifies one family. [`Tables::check`] has verified that the family exists or is lazy.
    fn change(&mut self, family: Family, change: impl FnOnce(&mut Table)) {
        change(self.families.entry(family).or_default());
    }

    fn check(&self, batch: &Batch) -> io::Result<()> {
        for op in &batch.ops {
            let (Op::Put { family, .. } | Op::Delete { family, .. } | Op::DeleteRange { family, .. }) = op;
            self.table(*family)?;
        }
        Ok(())
    }

    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let value = self.table(family)?.and_then(|table| table.get(key)).map(|value| value.to_vec());
        self.counters.record_read();
        Ok(value)
    }

    fn scan(&self, family: Family, lower: Bound<&[u8]>, upper: Bound<&[u8]>, reverse: bool) -> Rows<'static> {
        match self.table(family) {
            Ok(None) => Box::new(std::iter::empty()),
            Ok(Some(table)) => {
                let counters = self.counters.clone();
                Box::new(table.scan(lower, upper, reverse).inspect(move |_| counters.record_read()))
            }
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn bytes(&self) -> u64 {
        self.families.values().map(Table::bytes).sum()
    }
}

fn unknown_family(family: Family) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, format!("family {} was not opened", family.name))
}

#[derive(Default)]
pub(super) struct Database {
    /// The rows that survive a power failure.
    durable: Tables,
    /// Batches written since the last sync, oldest first.
    unsynced: VecDeque<Batch>,
    /// Number of batches made durable so far, which is also the sequence number of the first one in `unsynced`.
    synced: u64,
    /// The rows that reads see: `durable` with `unsynced` applied.
    current: Tables,
    is_open: bool,
    /// Rows corrupted by a simulated bit flip. They fail their checksum when the database is opened.
    damaged: BTreeSet<(Family, Arc<[u8]>)>,
    /// A sync failed. The disk's content is unknown, so further writes are refused.
    failed: bool,
    /// The power failed while this database was open. A new `Database` holds the surviving rows.
    powered_off: bool,
}

impl Database {
    /// Creates an empty database that records its I/O in `counters`.
    pub fn new(counters: Arc<Counters>) -> Self {
        let tables = Tables { counters, ..Tables::default() };
        Self { durable: tables.clone(), current: tables, ..Self::default() }
    }

    /// Returns whether any key or value satisfies `predicate`.
    pub fn any_key_or_value(&self, predicate: impl Fn(&[u8]) -> bool) -> bool {
        let mut rows = self.current.families.values().flat_map(|table| table.iter());
        rows.any(|(key, value)| predicate(key) || predicate(value))
    }

    /// Loads one file of a checkpoint.
    pub fn load(&mut self, directory: &str, file: &str, families: &[Family], rows: &[u8]) -> io::Result<()> {
        let family = file.strip_suffix(ROWS_SUFFIX).and_then(|name| families.iter().find(|family| family.name == name));
        let Some(&family) = family else {
            let message = format!("{directory}: {file} does not belong to any of the requested families");
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        };
        let table = decode_rows(rows).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{directory}: {file} is truncated or corrupt"))
        })?;
        self.durable.families.insert(family, table);
        self.current = self.durable.clone();
        Ok(())
    }

    /// Takes the lock and creates missing families. Fails if the database has a family that is not in `families`.
    pub fn open(&mut self, directory: &str, families: &[Family]) -> io::Result<()> {
        if self.is_open {
            return Err(io::Error::new(io::ErrorKind::WouldBlock, format!("{directory} is already open")));
        }
        if let Some((family, key)) = self.damaged.first() {
            let message = format!(
                "{directory}: a row of {} with a key of {} bytes does not match its checksum",
                family.name,
                key.len()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        if let Some(family) = self.current.families.keys().find(|family| !families.contains(family)) {
            let message = format!("{directory} has family {}, which was not requested", family.name);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        for family in families.iter().filter(|family| !family.is_lazy) {
            self.durable.families.entry(*family).or_default();
            self.current.families.entry(*family).or_default();
        }
        self.is_open = true;
        Ok(())
    }

    /// Simulates a power failure, and returns the database that the restarted node will find. `survivors` maps the
    /// number of unsynced batches to the number that survive.
    pub fn fail_power(&mut self, survivors: impl FnOnce(usize) -> usize) -> Database {
        self.powered_off = true;
        let surviving = if self.unsynced.is_empty() { 0 } else { survivors(self.unsynced.len()) };
        self.after_power_failure(surviving)
    }

    /// Returns a database with the synced batches, and the oldest `surviving` of the others.
    pub fn after_power_failure(&self, surviving: usize) -> Database {
        let mut tables = self.durable.clone();
        for batch in self.unsynced.iter().take(surviving) {
            tables.apply(batch);
        }
        Database { durable: tables.clone(), current: tables, damaged: self.damaged.clone(), ..Database::default() }
    }

    pub fn bytes(&self) -> u64 {
        self.current.bytes()
    }

    /// Corrupts one durable row, if there is one. The next open reports it, whereas RocksDB would report it on reading
    /// the block.
    pub fn flip_bit(&mut self, random: u64) {
        let rows =
            || self.durable.families.iter().flat_map(|(family, table)| table.keys().map(move |key| (*family, key)));
        let count = rows().count() as u64;
        if let Some((family, key)) = rows().nth((random % count.max(1)) as usize) {
            let damaged = (family, key.clone());
            self.damaged.insert(damaged);
        }
    }

    pub fn is_damaged(&self) -> bool {
        !self.damaged.is_empty()
    }

    fn check_alive(&self) -> io::Result<()> {
        if self.powered_off { Err(power_failed()) } else { Ok(()) }
    }

    fn write(&mut self, batch: Batch) -> io::Result<()> {
        if self.failed {
            return Err(io::Error::other("an earlier sync of this database failed"));
        }
        self.current.check(&batch)?;
        campanile_seam::sim::uncounted(|| self.current.apply(&batch));
        self.current.counters.record_write(&batch);
        self.unsynced.push_back(batch);
        Ok(())
    }

    /// Returns the sequence number of the next batch.
    fn next_sequence(&self) -> u64 {
        self.synced + self.unsynced.len() as u64
    }

    /// Makes the batches numbered below `until` durable.
    fn sync(&mut self, until: u64) {
        self.current.counters.record_sync();
        if until >= self.next_sequence() {
            self.synced = self.next_sequence();
            self.durable = self.current.clone();
            self.unsynced.clear();
        }
        while self.synced < until
            && let Some(batch) = self.unsynced.pop_front()
        {
            self.durable.apply(&batch);
            self.synced += 1;
        }
    }
}

/// An open database. The database cannot be opened again while the engine or any of its snapshots exists.
pub(super) struct MemEngine {
    open: Arc<OpenGuard>,
}

struct OpenGuard {
    disk: DiskHandle,
    database: Arc<Mutex<Database>>,
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        lock(&self.database).is_open = false;
    }
}

impl MemEngine {
    pub fn new(disk: DiskHandle, database: Arc<Mutex<Database>>) -> MemEngine {
        MemEngine { open: Arc::new(OpenGuard { disk, database }) }
    }

    /// Clones the tables that reads currently see.
    fn tables(&self) -> io::Result<Tables> {
        let database = lock(&self.open.database);
        database.check_alive()?;
        Ok(database.current.clone())
    }

    /// Syncs all batches numbered below `until`.
    fn sync(&self, until: u64) -> io::Result<()> {
        let mut state = self.open.disk.lock_state()?;
        let mut database = lock(&self.open.database);
        if let Err(error) = state.check_sync() {
            database.failed = true;
            return Err(error);
        }
        database.sync(until);
        Ok(())
    }
}

impl Read for MemEngine {
    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let database = lock(&self.open.database);
        database.check_alive()?;
        database.current.get(family, key)
    }

    fn scan<'a>(&'a self, family: Family, lower: Bound<&[u8]>, upper: Bound<&[u8]>, reverse: bool) -> Rows<'a> {
        let database = lock(&self.open.database);
        match database.check_alive() {
            Ok(()) => database.current.scan(family, lower, upper, reverse),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }
}

impl Engine for MemEngine {
    fn write(&self, batch: Batch) -> io::Result<()> {
        let state = self.open.disk.lock_state()?;
        state.check_writable()?;
        lock(&self.open.database).write(batch)
    }

    fn write_synced(&self, batch: Batch) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            self.write(batch)?;
            let until = lock(&self.open.database).next_sequence();
            let delay = self.open.disk.lock_state()?.sync_delay.clone();
            if let Some(delay) = delay {
                delay().await;
            }
            self.sync(until)
        })
    }

    fn snapshot(&self) -> Arc<dyn Read> {
        let tables = lock(&self.open.database).current.clone();
        Arc::new(MemSnapshot { tables, _open: self.open.clone() })
    }

    fn flush(&self) -> io::Result<()> {
        self.open.disk.lock_state()?.check_writable()?;
        let until = lock(&self.open.database).next_sequence();
        self.sync(until)
    }

    fn checkpoint(&self, name: &str) -> io::Result<Arc<dyn Read>> {
        path::check(name)?;
        self.flush()?;
        let tables = self.tables()?;
        let mut state = self.open.disk.lock_state()?;
        state.check_writable()?;
        state.check_sync()?;
        if state.dir_exists(name) {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{name} exists")));
        }
        for (family, table) in &tables.families {
            let content = encode_rows(table);
            let durable = Some(content.len());
            state.files.insert(format!("{name}/{}{ROWS_SUFFIX}", family.name), File { content, durable });
        }
        Ok(Arc::new(MemSnapshot { tables, _open: self.open.clone() }))
    }

    fn statistics(&self) -> Vec<Statistic> {
        let bytes = lock(&self.open.database).bytes();
        vec![Statistic { name: "row_bytes", help: "Bytes of keys and values", value: bytes }]
    }
}

struct MemSnapshot {
    tables: Tables,
    /// As with RocksDB, a snapshot keeps its database open.
    _open: Arc<OpenGuard>,
}

impl Read for MemSnapshot {
    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.tables.get(family, key)
    }

    fn scan<'a>(&'a self, family: Family, lower: Bound<&[u8]>, upper: Bound<&[u8]>, reverse: bool) -> Rows<'a> {
        self.tables.scan(family, lower, upper, reverse)
    }
}

/// Encodes each row as its length-prefixed key followed by its length-prefixed value.
fn encode_rows(table: &Table) -> Vec<u8> {
    let mut out = Vec::new();
    for field in table.iter().flat_map(|(key, value)| [key, value]) {
        out.extend_from_slice(&(field.len() as u64).to_be_bytes());
        out.extend_from_slice(field);
    }
    out
}

/// Decodes the output of [`encode_rows`]. Returns `None` if the input ends inside a row.
fn decode_rows(mut bytes: &[u8]) -> Option<Table> {
    fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
        let length = u64::from_be_bytes(*bytes.split_off(..8)?.first_chunk()?);
        bytes.split_off(..usize::try_from(length).ok()?)
    }
    let mut table = Table::default();
    while !bytes.is_empty() {
        let key = take_field(&mut bytes)?;
        let value = take_field(&mut bytes)?;
        table.insert(key, value);
    }
    Some(table)
}
