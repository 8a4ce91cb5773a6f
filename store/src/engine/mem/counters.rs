//! I/O counters of the simulated disk. A simulation is deterministic, so these measure the code's cost more reliably
//! than a clock.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::engine::{Batch, Op};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskStats {
    pub batches: u64,
    pub syncs: u64,
    /// Rows put or deleted. A range deletion counts as one.
    pub rows_written: u64,
    /// Bytes of keys and values.
    pub bytes_written: u64,
    /// Point lookups, whether or not they found a row, plus rows returned by scans. The simulator's own reads are
    /// left out.
    pub rows_read: u64,
}

#[derive(Default)]
pub(super) struct Counters {
    batches: AtomicU64,
    syncs: AtomicU64,
    rows_written: AtomicU64,
    bytes_written: AtomicU64,
    rows_read: AtomicU64,
}

impl Counters {
    pub fn record_read(&self) {
        self.rows_read.fetch_add(u64::from(campanile_seam::sim::is_counted()), Ordering::Relaxed);
    }

    pub fn record_write(&self, batch: &Batch) {
        let bytes = |op: &Op| match op {
            Op::Put { key, value, .. } => key.len() + value.len(),
            Op::Delete { key, .. } => key.len(),
            Op::DeleteRange { start, end, .. } => start.len() + end.len(),
        };
        self.batches.fetch_add(1, Ordering::Relaxed);
        self.rows_written.fetch_add(batch.ops.len() as u64, Ordering::Relaxed);
        self.bytes_written.fetch_add(batch.ops.iter().map(bytes).sum::<usize>() as u64, Ordering::Relaxed);
    }

    pub fn record_sync(&self) {
        self.syncs.fetch_add(1, Ordering::Relaxed);
    }

    pub fn get(&self) -> DiskStats {
        let get = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        DiskStats {
            batches: get(&self.batches),
            syncs: get(&self.syncs),
            rows_written: get(&self.rows_written),
            bytes_written: get(&self.bytes_written),
            rows_read: get(&self.rows_read),
        }
    }
}
