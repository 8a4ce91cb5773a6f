//! RocksDB settings, and the measurements behind them.
//!
//! Memory is bounded per disk, not per column family: one block cache, which also holds index and filter blocks, one
//! budget for the state's memtables, and small memtables for the log. Background work is limited in jobs and in bytes a
//! second, so that a burst of writes does not stall the commits after it.
//!
//! Measured without gain: universal compaction, HyperClockCache, uncompressed tasks and 2 KiB blocks.

use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, DataBlockIndexType, Error,
    LogLevel, Options, WriteBufferManager,
};

use crate::engine::Purpose;

const MIB: usize = 1 << 20;
const GIB: usize = 1 << 30;

/// The default for the data, index and filter blocks of a disk's databases. The OS page cache holds the files, so
/// 500,000 fixed-interval tasks fire as fast with 8 MiB as with 16 or 64, and a node with ten million tasks stays near
/// 110 MiB. Cron tasks read their definitions when they fire, and would gain from a larger cache.
pub const BLOCK_CACHE_BYTES: usize = 8 * MIB;

/// All memtables of the state databases on a disk. RocksDB flushes at seven eighths of it. The log has its own budget:
/// with a shared one, it was flushed in 0.5 MB files whenever the state came near the limit.
const STATE_MEMTABLES_BYTES: usize = 48 * MIB;

/// One memtable of the state. Larger ones are slower with random keys: 64 MB was three times as fast as 256 MB.
const STATE_MEMTABLE_BYTES: usize = 32 * MIB;

/// One memtable of the log. Its keys are sequential and its tail has a separate cache, so a larger one gains nothing.
const LOG_MEMTABLE_BYTES: usize = 16 * MIB;

/// Maximum open files per database. Their index blocks live in the block cache.
const OPEN_FILES: i32 = 256;

/// Maximum concurrent flushes and compactions per database.
const BACKGROUND_JOBS: i32 = 2;

/// Rate limit on flush and compaction writes per database; flushes have priority. The limit is fixed: the auto-tuned
/// limiter dropped to a twentieth while idle, and the flush at the next burst then stalled writers for two seconds.
const BACKGROUND_BYTES_PER_SECOND: i64 = 96 << 20;
const BACKGROUND_REFILL_MICROSECONDS: i64 = 100_000;
const BACKGROUND_FAIRNESS: i32 = 10;

/// Total size of the log database's write-ahead log. Above it, RocksDB flushes so that it can delete the oldest files.
const WAL_BYTES: u64 = 128 << 20;

/// Size of the state's data blocks, the unit of reading and compression. Large blocks are cheaper to write, compact and
/// scan, and slower for point reads. With 16 KiB everywhere, fires in key order were fastest and scattered fires
/// slowest, so tasks and definitions use 4 KiB. At twice that size, scattered fires of 500,000 tasks were half as fast.
const BLOCK_BYTES: usize = 16 << 10;
const POINT_READ_BLOCK_BYTES: usize = 4 << 10;
/// The families that every fire, or every step of a workflow, reads by key.
const POINT_READ_FAMILIES: [&str; 4] = [TASKS, "specs", "graphs", "steps"];
const TASKS: &str = "tasks";

/// Each file's index and filter are partitioned into blocks of this size. Unpartitioned, they take up to 110 kB a file:
/// reading one row from an uncached file evicted up to thirty data blocks, and the large short-lived allocations
/// fragmented the heap by half the size of the cache.
const METADATA_BLOCK_BYTES: usize = 4 << 10;

/// Load factor of the hash index inside each data block of [`POINT_READ_FAMILIES`].
const BLOCK_HASH_RATIO: f64 = 0.75;

/// The families whose memtables have a Bloom filter, because most lookups do not find their key there: most tasks that
/// fire were last written long ago, and most idempotency keys are new. Searching a memtable of 300,000 rows for absent
/// tasks took a seventh of the time to apply their fires.
const MOSTLY_ABSENT_FAMILIES: [&str; 2] = [TASKS, "idem"];
/// Size of that filter, as a fraction of the memtable.
const MEMTABLE_FILTER_RATIO: f64 = 0.02;

/// Level 0 is compacted at this many files. In a burst of a million fires, 4 was about a fifth slower (more rewriting)
/// and 12 was slower too (reads check more files): 38,691 fires a second, against 54,618 with 8.
const LEVEL_ZERO_FILES: i32 = 8;

/// Seconds before a bottommost file is compacted only to clear the sequence numbers that snapshots needed. Rows are
/// written in key order, so their files move down unchanged, and every commit releases a snapshot. Without the delay,
/// RocksDB rewrote each file at once: 50 of 63 compactions under batch load. The binding has no setter for this option.
const BOTTOMMOST_COMPACTION_DELAY: &str = "bottommost_file_compaction_delay=600";

/// A file is marked for compaction if this many of any [`DELETIONS_WINDOW`] consecutive rows, or half of all its rows,
/// are tombstones. Otherwise, scans of families with short-lived rows would have to skip them all.
const DELETIONS_TRIGGER: usize = 2_048;
const DELETIONS_WINDOW: usize = 4_096;
const DELETIONS_RATIO: f64 = 0.5;

/// This family is not marked for its tombstones: it is read by key, and its payloads are costly to rewrite.
const RUNS: &str = "runs";
/// Nor is this one. Each of its flushes spans all queues, so a mark would rewrite the whole backlog. Its level 0 is
/// compacted sooner instead.
const NAMES: &str = "names";
const NAMES_LEVEL_ZERO_FILES: i32 = 4;

/// The families of small rows that a drain deletes from one end. Their files are small, so that removing those tombstones
/// rewrites few other rows. With these three settings, a job late in a drain of a million cost 43 µs instead of 56.
const DRAINED_FAMILIES: [&str; 3] = ["live", "ledger", "run_index"];
const DRAINED_FILE_BYTES: u64 = 2 * MIB as u64;

/// The block cache and memtable budget that the databases on a disk share.
#[derive(Clone)]
pub struct SharedMemory {
    blocks: Cache,
    memtables: WriteBufferManager,
}

impl SharedMemory {
    pub fn new(block_cache_bytes: usize) -> SharedMemory {
        SharedMemory {
            blocks: Cache::new_lru_cache(block_cache_bytes),
            // Do not stall at the limit: a flush starts below it, and a stalled commit would cost more than the excess
            // memory.
            memtables: WriteBufferManager::new_write_buffer_manager(STATE_MEMTABLES_BYTES, false),
        }
    }
}

pub fn database_options(purpose: Purpose, memory: &SharedMemory) -> Options {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_paranoid_checks(true);

    options.set_max_open_files(OPEN_FILES);
    options.set_max_background_jobs(BACKGROUND_JOBS);
    options.set_ratelimiter(BACKGROUND_BYTES_PER_SECOND, BACKGROUND_REFILL_MICROSECONDS, BACKGROUND_FAIRNESS);
    options.set_bytes_per_sync(MIB as u64);

    // Keep RocksDB's own info log quiet and small.
    options.set_log_level(LogLevel::Warn);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(MIB);
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);

    match purpose {
        Purpose::Log => {
            // A power failure can leave a torn record at the very end. It was never acknowledged, so it is dropped.
            // Earlier corruption is an error, because skipping it could lose acknowledged writes.
            options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
            options.set_track_and_verify_wals_in_manifest(true);
            options.set_max_total_wal_size(WAL_BYTES);
        }
        Purpose::State => {
            options.set_atomic_flush(true);
            options.set_write_buffer_manager(&memory.memtables);
        }
    }
    options
}

/// Returns the options for briefly opening a checkpoint read-only.
pub fn checkpoint_options() -> Options {
    let mut options = Options::default();
    // With a limit, RocksDB opens only a few files in advance.
    options.set_max_open_files(OPEN_FILES);
    options.set_max_file_opening_threads(1);
    // This must match the log's setting. Otherwise RocksDB tries to record the change in a checkpoint of the log, and
    // crashes because it is read-only.
    options.set_track_and_verify_wals_in_manifest(true);
    options
}

/// Returns the options for the column family `name`.
pub fn family_options(name: &str, purpose: Purpose, memory: &SharedMemory) -> Result<Options, Error> {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(&memory.blocks);
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
    // Level-0 index and filter blocks are not pinned, because they would stay pinned when their files move down
    // unchanged, as files of batch-created tasks do. With ten million tasks they took 27 MiB, regardless of the cache
    // size.
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    blocks.set_metadata_block_size(METADATA_BLOCK_BYTES);

    let mut options = Options::default().get_options_from_string(BOTTOMMOST_COMPACTION_DELAY)?;
    options.set_max_write_buffer_number(3);
    options.set_target_file_size_base(32 * MIB as u64);
    // A compaction frees its input only at its end, so it should fit into the reserve of a nearly full disk.
    options.set_max_compaction_bytes(192 * MIB as u64);
    options.set_max_bytes_for_level_base(256 * MIB as u64);
    options.set_level_compaction_dynamic_level_bytes(true);

    // Thresholds for slowing and stopping writes when compaction falls behind.
    options.set_level_zero_file_num_compaction_trigger(LEVEL_ZERO_FILES);
    options.set_level_zero_slowdown_writes_trigger(20);
    options.set_level_zero_stop_writes_trigger(36);
    options.set_soft_pending_compaction_bytes_limit(8 * GIB);
    options.set_hard_pending_compaction_bytes_limit(32 * GIB);

    match purpose {
        // Entries are read back within seconds, mostly from memory, and then deleted, so compression would be wasted.
        Purpose::Log => {
            options.set_compression_type(DBCompressionType::None);
            options.set_write_buffer_size(LOG_MEMTABLE_BYTES);
        }
        Purpose::State => {
            options.set_write_buffer_size(STATE_MEMTABLE_BYTES);
            options.set_compression_type(DBCompressionType::Lz4);
            if POINT_READ_FAMILIES.contains(&name) {
                blocks.set_block_size(POINT_READ_BLOCK_BYTES);
                blocks.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
                blocks.set_data_block_hash_ratio(BLOCK_HASH_RATIO);
            } else {
                blocks.set_block_size(BLOCK_BYTES);
            }
            if MOSTLY_ABSENT_FAMILIES.contains(&name) {
                options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_RATIO);
                options.set_memtable_whole_key_filtering(true);
            }
            blocks.set_bloom_filter(10.0, false);
            blocks.set_optimize_filters_for_memory(true);
            if name == NAMES {
                options.set_level_zero_file_num_compaction_trigger(NAMES_LEVEL_ZERO_FILES);
            } else if name != RUNS {
                options.add_compact_on_deletion_collector_factory(DELETIONS_WINDOW, DELETIONS_TRIGGER, DELETIONS_RATIO);
            }
            if DRAINED_FAMILIES.contains(&name) {
                options.set_target_file_size_base(DRAINED_FILE_BYTES);
            }
        }
    }
    options.set_block_based_table_factory(&blocks);
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rocksdb::{ColumnFamilyDescriptor, DB, properties};

    #[test]
    fn index_and_filter_blocks_are_not_pinned_in_the_cache() {
        const ROWS: u32 = 100_000;
        let directory = tempfile::tempdir().unwrap();
        let memory = SharedMemory::new(BLOCK_CACHE_BYTES);
        let name = TASKS;
        let family = ColumnFamilyDescriptor::new(name, family_options(name, Purpose::State, &memory).unwrap());
        let options = database_options(Purpose::State, &memory);
        let db = DB::open_cf_descriptors(&options, directory.path(), [family]).unwrap();
        let family = &db.cf_handle(name).unwrap();
        for row in 0..ROWS {
            db.put_cf(family, row.to_be_bytes(), [7; 32]).unwrap();
        }
        db.flush_cf(family).unwrap();
        assert_eq!(db.get_cf(family, [0; 4]).unwrap().as_deref(), Some(&[7; 32][..]));
        let property = |name| db.property_int_value_cf(family, name).unwrap().unwrap();
        assert!(property(properties::BLOCK_CACHE_USAGE) > 0);
        // A filter takes ten bits a row. Only the top-level indexes of the filter and index partitions stay pinned.
        let pinned = property(properties::BLOCK_CACHE_PINNED_USAGE);
        assert!(pinned < u64::from(ROWS) * 10 / 8 / 4, "{pinned} bytes are pinned");
    }
}
