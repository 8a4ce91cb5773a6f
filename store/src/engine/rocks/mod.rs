//! RocksDB as an [`Engine`]. No code outside this module uses RocksDB.
//!
//! Families are column families. The log's writes go through RocksDB's write-ahead log. The state's writes do not: they
//! become durable when all families are flushed to files in one atomic step, by [`Engine::flush`] or by RocksDB itself.
//! The settings are in `tuning`.

mod torn_wal;
mod tuning;

use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::future::BoxFuture;
use rocksdb::checkpoint::Checkpoint;
use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
use rocksdb::properties::{self, PropName};
use rocksdb::{
    BoundColumnFamily, ColumnFamilyDescriptor, DB, DBRawIterator, ErrorKind, FlushOptions, Options, ReadOptions,
    Snapshot, WriteBatch, WriteOptions,
};
use self_cell::self_cell;

pub use self::tuning::{BLOCK_CACHE_BYTES, SharedMemory};
use super::{Batch, Engine, Family, KeyValue, Op, Purpose, Read, Rows, Statistic, fsync, path};

/// The column family that RocksDB requires. Nothing is stored in it.
const DEFAULT_FAMILY: &str = "default";

/// What a write batch adds to a small operation: its kind, its family and two lengths.
const OP_OVERHEAD: usize = 8;
/// The fewest neighbouring keys that are worth an iterator, whose seek costs as much as several lookups.
const MIN_SEQUENCE: usize = 16;
/// How far the ids of neighbouring keys may be apart. A node delivers only its share of a sequence of tasks.
const MAX_GAP: u64 = 16;

/// A statistic's name, its help text, and the RocksDB property that it comes from.
type Property = (&'static str, &'static str, &'static PropName);

/// Per-family statistics, summed over all families.
const FAMILY_STATISTICS: [Property; 6] = [
    ("memtable_bytes", "Bytes of rows in memtables, not yet flushed to files", properties::CUR_SIZE_ALL_MEM_TABLES),
    ("memtables_to_flush", "Full memtables waiting to be flushed", properties::NUM_IMMUTABLE_MEM_TABLE),
    (
        "table_reader_bytes",
        "Bytes of memory held for open files, excluding the block cache",
        properties::ESTIMATE_TABLE_READERS_MEM,
    ),
    ("file_bytes", "Bytes of live data files", properties::LIVE_SST_FILES_SIZE),
    ("estimated_rows", "Estimated number of rows", properties::ESTIMATE_NUM_KEYS),
    (
        "pending_compaction_bytes",
        "Estimated bytes that compaction still has to rewrite",
        properties::ESTIMATE_PENDING_COMPACTION_BYTES,
    ),
];

/// Statistics that are the same for all families of a database.
const DATABASE_STATISTICS: [Property; 3] = [
    ("block_cache_bytes", "Bytes in the block cache, which both databases share", properties::BLOCK_CACHE_USAGE),
    (
        "delayed_write_bytes_per_second",
        "Write rate limit while compaction is behind; 0 when writes are not throttled",
        properties::ACTUAL_DELAYED_WRITE_RATE,
    ),
    ("background_errors", "Failed flushes and compactions", properties::BACKGROUND_ERRORS),
];

pub struct RocksEngine {
    database: Arc<Database>,
    /// The disk's root directory, under which checkpoints are written.
    root: PathBuf,
    purpose: Purpose,
    memory: SharedMemory,
}

/// An open database. It closes when the engine and all snapshots have been dropped.
struct Database {
    db: DB,
    /// The name of its directory on the disk, for error messages.
    name: String,
    families: Vec<Family>,
}

impl Database {
    /// Returns `None` for a lazy family that has not been written yet.
    fn family(&self, family: Family) -> io::Result<Option<Arc<BoundColumnFamily<'_>>>> {
        match self.db.cf_handle(family.name) {
            None if !family.is_lazy => {
                let message = format!("database {}: family {} was not opened", self.name, family.name);
                Err(io::Error::new(io::ErrorKind::InvalidInput, message))
            }
            handle => Ok(handle),
        }
    }

    /// Returns the families that exist.
    fn handles(&self) -> Vec<Arc<BoundColumnFamily<'_>>> {
        self.families.iter().filter_map(|family| self.db.cf_handle(family.name)).collect()
    }

    fn error(&self, error: rocksdb::Error) -> io::Error {
        to_io_error(&self.name, error)
    }

    fn get(&self, family: Family, key: &[u8], options: &ReadOptions) -> io::Result<Option<Vec<u8>>> {
        let Some(handle) = self.family(family)? else { return Ok(None) };
        self.db.get_cf_opt(&handle, key, options).map_err(|error| self.error(error))
    }

    /// Reads long sequences of neighbouring keys with an iterator, and looks up the others.
    fn get_many(
        &self,
        family: Family,
        keys: &[&[u8]],
        options: impl Fn() -> ReadOptions,
    ) -> io::Result<Vec<Option<Vec<u8>>>> {
        let mut rows = vec![None; keys.len()];
        let Some(handle) = self.family(family)? else { return Ok(rows) };
        let mut start = 0;
        let mut scattered = Vec::new();
        for sequence in keys.chunk_by(|key, next| are_neighbours(key, next)) {
            let positions = start..start + sequence.len();
            start = positions.end;
            if sequence.len() < MIN_SEQUENCE {
                scattered.extend(positions);
                continue;
            }
            let mut options = options();
            options.set_iterate_upper_bound([sequence[sequence.len() - 1], &[0]].concat());
            let mut cursor = self.db.raw_iterator_cf_opt(&handle, options);
            cursor.seek(sequence[0]);
            for (key, row) in sequence.iter().zip(&mut rows[positions]) {
                while cursor.key().is_some_and(|found| found < *key) {
                    cursor.next();
                }
                *row = cursor.item().filter(|(found, _)| found == key).map(|(_, value)| value.to_vec());
            }
            cursor.status().map_err(|error| self.error(error))?;
        }
        if !scattered.is_empty() {
            let keys = scattered.iter().map(|position| keys[*position]);
            let found = self.db.batched_multi_get_cf_opt(&handle, keys.clone(), keys.is_sorted(), &options());
            for (position, row) in scattered.iter().zip(found) {
                rows[*position] = row.map_err(|error| self.error(error))?.map(|row| row.to_vec());
            }
        }
        Ok(rows)
    }

    fn scan<'a>(
        &'a self,
        family: Family,
        lower: Bound<&[u8]>,
        upper: Bound<&[u8]>,
        reverse: bool,
        mut options: ReadOptions,
    ) -> Rows<'a> {
        let handle = match self.family(family) {
            Ok(Some(handle)) => handle,
            Ok(None) => return Box::new(std::iter::empty()),
            Err(error) => return Box::new(std::iter::once(Err(error))),
        };
        // RocksDB's lower bound is inclusive and its upper bound exclusive. The smallest key after `k` is `k` plus a
        // zero byte.
        let after = |key: &[u8]| [key, &[0]].concat();
        let start = match lower {
            Bound::Unbounded => Vec::new(),
            Bound::Included(key) => key.to_vec(),
            Bound::Excluded(key) => after(key),
        };
        let end = match upper {
            Bound::Unbounded => None,
            Bound::Included(key) => Some(after(key)),
            Bound::Excluded(key) => Some(key.to_vec()),
        };
        if let Some(end) = end {
            if start >= end {
                return Box::new(std::iter::empty());
            }
            options.set_iterate_upper_bound(end);
        }
        if !start.is_empty() {
            options.set_iterate_lower_bound(start);
        }
        let mut rows = self.db.raw_iterator_cf_opt(&handle, options);
        if reverse {
            rows.seek_to_last();
        } else {
            rows.seek_to_first();
        }
        Box::new(Cursor { database: self, rows: Some(rows), reverse })
    }
}

/// Returns whether two keys begin with ids, of which the second is a little higher. Few rows lie between such keys.
fn are_neighbours(key: &[u8], next: &[u8]) -> bool {
    let id = |key: &[u8]| key.first_chunk().copied().map(u64::from_be_bytes);
    id(key).zip(id(next)).is_some_and(|(id, next)| id < next && next - id <= MAX_GAP)
}

fn to_io_error(name: &str, error: rocksdb::Error) -> io::Error {
    let text: &str = error.as_ref();
    // RocksDB's messages for a lock held by another process, and by this process.
    let is_locked = text.contains("While lock file") || text.contains("lock hold by current process");
    let hint = if is_locked { "the directory is locked: another node uses it. " } else { "" };
    let kind = match error.kind() {
        ErrorKind::Corruption => io::ErrorKind::InvalidData,
        // A bad sector that the drive itself reports.
        ErrorKind::IOError if text.contains("pread") && text.contains("Input/output error") => {
            io::ErrorKind::InvalidData
        }
        ErrorKind::InvalidArgument => io::ErrorKind::InvalidInput,
        ErrorKind::NotFound => io::ErrorKind::NotFound,
        ErrorKind::Busy | ErrorKind::TryAgain => io::ErrorKind::WouldBlock,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, format!("database {name}: {hint}{error}"))
}

/// Returns the names to open the database at `path` with: all of `families` except the lazy ones that it lacks.
fn names_to_open(path: &Path, families: &[Family]) -> Vec<&'static str> {
    // A new database has no list. If the list is unreadable, opening the database reports why.
    let existing = DB::list_cf(&Options::default(), path).unwrap_or_default();
    let is_opened = |family: &&Family| !family.is_lazy || existing.iter().any(|name| name == family.name);
    families.iter().filter(is_opened).map(|family| family.name).collect()
}

fn read_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_verify_checksums(true);
    options
}

/// A lazy iterator over the rows of a scan.
struct Cursor<'a> {
    database: &'a Database,
    /// Positioned on the next row to return. `None` after the end or an error.
    rows: Option<DBRawIterator<'a>>,
    reverse: bool,
}

impl Iterator for Cursor<'_> {
    type Item = io::Result<KeyValue>;

    fn next(&mut self) -> Option<Self::Item> {
        let rows = self.rows.as_mut()?;
        let Some((key, value)) = rows.item() else {
            // The iterator has either reached the end or failed.
            let status = rows.status();
            self.rows = None;
            return status.err().map(|error| Err(self.database.error(error)));
        };
        let row = (key.to_vec(), value.to_vec());
        if self.reverse {
            rows.prev();
        } else {
            rows.next();
        }
        Some(Ok(row))
    }
}

impl RocksEngine {
    pub fn open(
        root: &Path,
        name: &str,
        purpose: Purpose,
        families: &[Family],
        memory: &SharedMemory,
    ) -> io::Result<RocksEngine> {
        let descriptor = |family: &str| -> Result<ColumnFamilyDescriptor, rocksdb::Error> {
            let options = tuning::family_options(family, purpose, memory)?;
            Ok(ColumnFamilyDescriptor::new(family, options))
        };
        let open = || -> Result<DB, rocksdb::Error> {
            let names = names_to_open(&root.join(name), families).into_iter().chain([DEFAULT_FAMILY]);
            let descriptors = names.map(descriptor).collect::<Result<Vec<_>, _>>()?;
            DB::open_cf_descriptors(&tuning::database_options(purpose, memory), root.join(name), descriptors)
        };
        let mut opened = open();
        if purpose == Purpose::Log
            && opened.as_ref().is_err_and(|error| error.kind() == ErrorKind::Corruption)
            && let Some(truncation) = torn_wal::Truncation::of_newest_wal(&root.join(name))?
        {
            match open() {
                Ok(db) => {
                    tracing::warn!(
                        database = name,
                        "discarded an incomplete record at the end of the write-ahead log, left by a power failure"
                    );
                    opened = Ok(db);
                }
                Err(_) => truncation.undo()?,
            }
        }
        let db = opened.map_err(|error| to_io_error(name, error))?;
        let database = Database { db, name: name.to_owned(), families: families.to_vec() };
        Ok(RocksEngine { database: Arc::new(database), root: root.to_owned(), purpose, memory: memory.clone() })
    }

    /// Returns a family to write to, and creates it if it is lazy and missing.
    fn writable(&self, family: Family) -> io::Result<Arc<BoundColumnFamily<'_>>> {
        let database = &self.database;
        loop {
            if let Some(handle) = database.family(family)? {
                return Ok(handle);
            }
            tuning::family_options(family.name, self.purpose, &self.memory)
                .and_then(|options| database.db.create_cf(family.name, &options))
                .map_err(|error| database.error(error))?;
        }
    }

    fn write_with(&self, batch: Batch, options: &WriteOptions) -> io::Result<()> {
        // RocksDB counts every comparison of keys unless each thread turns that off.
        set_perf_stats(PerfStatsLevel::Disable);
        let mut rows = WriteBatch::with_capacity_bytes(batch.ops.iter().map(|op| op.bytes() + OP_OVERHEAD).sum());
        for ops in batch.ops.chunk_by(|op, next| op.family() == next.family()) {
            let family = self.writable(ops[0].family())?;
            for op in ops {
                match op {
                    Op::Put { key, value, .. } => rows.put_cf(&family, key, value),
                    Op::Delete { key, .. } => rows.delete_cf(&family, key),
                    // RocksDB treats an inverted range as an error, so skip it like an empty one.
                    Op::DeleteRange { start, end, .. } if start >= end => {}
                    Op::DeleteRange { start, end, .. } => rows.delete_range_cf(&family, start, end),
                }
            }
        }
        self.database.db.write_opt(rows, options).map_err(|error| self.database.error(error))
    }
}

impl Read for RocksEngine {
    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.database.get(family, key, &read_options())
    }

    fn get_many(&self, family: Family, keys: &[&[u8]]) -> io::Result<Vec<Option<Vec<u8>>>> {
        self.database.get_many(family, keys, read_options)
    }

    fn scan<'a>(&'a self, family: Family, lower: Bound<&[u8]>, upper: Bound<&[u8]>, reverse: bool) -> Rows<'a> {
        self.database.scan(family, lower, upper, reverse, read_options())
    }

    fn verify(&self, families: &[Family]) -> io::Result<()> {
        families.iter().try_for_each(|family| {
            let mut options = read_options();
            options.fill_cache(false);
            #[expect(deprecated, reason = "nothing else reads the blocks in a deleted range, as a compaction will")]
            options.set_ignore_range_deletions(true);
            self.database
                .scan(*family, Bound::Unbounded, Bound::Unbounded, false, options)
                .try_for_each(|row| row.map(drop))
        })
    }
}

impl Engine for RocksEngine {
    fn write(&self, batch: Batch) -> io::Result<()> {
        let mut options = WriteOptions::default();
        options.disable_wal(self.purpose == Purpose::State);
        self.write_with(batch, &options)
    }

    fn write_synced(&self, batch: Batch) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            match self.purpose {
                Purpose::Log => {
                    let mut options = WriteOptions::default();
                    options.set_sync(true);
                    self.write_with(batch, &options)?;
                    fsync::flush_drive_cache(self.database.db.path())
                }
                // The state has no write-ahead log to sync, so only a flush makes earlier writes durable.
                Purpose::State => {
                    self.write(batch)?;
                    self.flush()
                }
            }
        })
    }

    fn snapshot(&self) -> Arc<dyn Read> {
        let snapshot = OwnedSnapshot::new(self.database.clone(), |database| database.db.snapshot());
        Arc::new(RocksSnapshot(snapshot))
    }

    fn flush(&self) -> io::Result<()> {
        let database = &self.database;
        let handles = database.handles();
        let families: Vec<_> = handles.iter().collect();
        let mut options = FlushOptions::default();
        options.set_wait(true);
        database.db.flush_cfs_opt(&families, &options).map_err(|error| database.error(error))?;
        fsync::flush_drive_cache(database.db.path())
    }

    fn checkpoint(&self, name: &str) -> io::Result<Arc<dyn Read>> {
        path::check(name)?;
        let target = self.root.join(name);
        if let Some(parent) = target.parent() {
            std::fs::create_dir_all(parent)?;
        }
        Checkpoint::new(&self.database.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(&target))
            .map_err(|error| self.database.error(error))?;
        // RocksDB syncs the files that it writes or copies, but not the hard links or the parent directories.
        fsync::sync_ancestors(&self.root, &target)?;

        // A read-only open adds no files to the checkpoint.
        let families = self.database.families.clone();
        let names = names_to_open(&target, &families);
        let db = DB::open_cf_for_read_only(&tuning::checkpoint_options(), &target, names, false)
            .map_err(|error| to_io_error(name, error))?;
        let database = Arc::new(Database { db, name: name.to_owned(), families });
        Ok(Arc::new(RocksEngine {
            database,
            root: self.root.clone(),
            purpose: self.purpose,
            memory: self.memory.clone(),
        }))
    }

    fn compact(&self, families: &[Family]) -> io::Result<()> {
        self.flush()?;
        let mut options = rocksdb::CompactOptions::default();
        options.set_exclusive_manual_compaction(false);
        for handle in families.iter().filter_map(|family| self.database.db.cf_handle(family.name)) {
            self.database.db.compact_range_cf_opt(&handle, None::<&[u8]>, None::<&[u8]>, &options);
        }
        Ok(())
    }

    fn statistics(&self) -> Vec<Statistic> {
        let database = &self.database;
        let of_family = |family: &Family, property: &PropName| {
            let handle = database.db.cf_handle(family.name)?;
            database.db.property_int_value_cf(&handle, property).ok().flatten()
        };
        let sum = |property| database.families.iter().filter_map(|family| of_family(family, property)).sum();
        let shared = |property| database.families.first().and_then(|family| of_family(family, property)).unwrap_or(0);
        let family = FAMILY_STATISTICS.map(|(name, help, property)| Statistic { name, help, value: sum(property) });
        let common =
            DATABASE_STATISTICS.map(|(name, help, property)| Statistic { name, help, value: shared(property) });
        family.into_iter().chain(common).collect()
    }
}

self_cell! {
    /// A snapshot together with the database that it borrows from.
    struct OwnedSnapshot {
        owner: Arc<Database>,
        #[covariant]
        dependent: Snapshot,
    }
}

struct RocksSnapshot(OwnedSnapshot);

impl RocksSnapshot {
    fn options(&self) -> ReadOptions {
        let mut options = read_options();
        options.set_snapshot(self.0.borrow_dependent());
        options
    }
}

impl Read for RocksSnapshot {
    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.0.borrow_owner().get(family, key, &self.options())
    }

    fn get_many(&self, family: Family, keys: &[&[u8]]) -> io::Result<Vec<Option<Vec<u8>>>> {
        self.0.borrow_owner().get_many(family, keys, || self.options())
    }

    fn scan<'a>(&'a self, family: Family, lower: Bound<&[u8]>, upper: Bound<&[u8]>, reverse: bool) -> Rows<'a> {
        self.0.borrow_owner().scan(family, lower, upper, reverse, self.options())
    }
}
