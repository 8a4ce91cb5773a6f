//! Row counts, which the simulator uses to check that garbage collection keeps up. Not compiled into production builds.

use std::collections::BTreeMap;
use std::ops::Bound;

use campanile_model::{LedgerRow, TaskId, TaskState, Timer, Timestamp};

use super::View;
use crate::engine::Family;
use crate::error::StoreResult;
use crate::schema::{self};

/// A summary of the rows in a state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowCounts {
    /// Every task that has a row, deleted ones included.
    pub tasks: BTreeMap<TaskId, TaskRows>,
    /// Number of finished runs.
    pub runs: u64,
    /// The earliest expiry time in `idem_expiry`.
    pub first_key: Option<Timestamp>,
    /// The time of the earliest timer.
    pub first_timer: Option<Timestamp>,
    /// Whether a lease timer is due at `first_timer`.
    pub is_lease_first: bool,
}

/// The row counts of one task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TaskRows {
    /// Ledger entries for occurrences that fired.
    pub fired: u64,
    /// Ledger entries for ranges of occurrences that did not fire.
    pub ranges: u64,
    /// Stored definitions.
    pub versions: u64,
}

impl View {
    pub fn row_counts(&self) -> StoreResult<RowCounts> {
        let mut counts = RowCounts::default();
        let all = |family: Family| self.read().scan(family, Bound::Unbounded, Bound::Unbounded, false);
        for row in all(schema::TASKS) {
            let task: TaskState = schema::decode(&row?.1)?;
            counts.tasks.entry(task.id).or_default();
        }
        for row in all(schema::LEDGER) {
            let (entry, row) = schema::decode_ledger_row(row?)?;
            let rows = counts.tasks.entry(entry.task).or_default();
            match row {
                LedgerRow::Fired { .. } => rows.fired += 1,
                LedgerRow::Range { .. } | LedgerRow::Unfired { .. } | LedgerRow::Missed { .. } => rows.ranges += 1,
            }
        }
        for row in all(schema::SPECS) {
            let (key, _) = row?;
            if let Some(id) = key.first_chunk() {
                counts.tasks.entry(TaskId(u64::from_be_bytes(*id))).or_default().versions += 1;
            }
        }
        for row in all(schema::RUNS) {
            // Longer keys are run blobs.
            counts.runs += u64::from(row?.0.len() == 8);
        }
        if let Some(row) = all(schema::IDEM_EXPIRY).next() {
            counts.first_key = schema::parse_expiry_key(&row?.0).map(|(at, _)| at);
        }
        for row in all(schema::TIME) {
            let Some(key) = schema::parse_timer_key(&row?.0) else { continue };
            if *counts.first_timer.get_or_insert(key.wake_at) < key.wake_at {
                break;
            }
            counts.is_lease_first |= matches!(key.timer, Timer::Leases(_));
        }
        Ok(counts)
    }
}
