//! Measures queues for metrics and alerts. Each scan is bounded for each queue, so that a long queue hides no other.

use std::ops::Bound;

use campanile_model::{RunId, Timestamp};

use super::View;
use crate::error::StoreResult;
use crate::schema::{self, Subspace};

/// The ranks of a queue whose first runs are compared.
const RANKS: usize = 1000;

impl View {
    /// Returns since when the oldest run of a queue has waited.
    pub fn waiting_since(&self, namespace: &str, queue: &str) -> StoreResult<Option<Timestamp>> {
        if self.queue(namespace, queue)?.is_none_or(|row| row.waiting == 0) {
            return Ok(None);
        }
        let floor = self.first_pending(namespace, queue)?;
        let queue = schema::queue_key(namespace, queue);
        let start = schema::with_subspace(&queue, Subspace::QueueEntry, 1);
        // A byte of 0 or 1 ends the queue's name.
        let mut end = [&start[..], &[2]].concat();
        let mut oldest = None::<Timestamp>;
        let entry_between = |start: &[u8], end: &[u8], is_last| {
            let row = self.read().scan(schema::NAMES, Bound::Included(start), Bound::Excluded(end), is_last).next();
            row.map(|row| schema::decode_queue_entry(row?)).transpose()
        };
        // The deleted rows of claimed runs lie at the start of each rank, so a rank is found by its last row.
        for _ in 0..RANKS {
            let Some((_, last, _)) = entry_between(&start, &end, true)? else { break };
            let from = schema::queue_entry_key(&queue, schema::QueuePosition { run: floor, ..last });
            let first = entry_between(&from, &end, false)?;
            oldest = oldest.into_iter().chain(first.map(|(_, _, since)| since)).min();
            end = schema::queue_rank_prefix(&queue, last.rank);
        }
        Ok(oldest)
    }

    /// Returns an id below which no run waits in a queue.
    fn first_pending(&self, namespace: &str, queue: &str) -> StoreResult<RunId> {
        let floor = self.inner.live_floor;
        if !self.has_sets()? {
            return Ok(floor);
        }
        let set = schema::RunSet { kind: schema::RunKind::Pending, namespace, queue }.prefix();
        let first = schema::set_members(self.read(), &set, floor..self.next_run_id(), false).next();
        Ok(first.transpose()?.unwrap_or(floor))
    }

    /// Counts the dead letters of a queue, up to `max`.
    pub fn count_dead_letters(&self, namespace: &str, queue: &str, max: usize) -> StoreResult<usize> {
        let queue = schema::queue_key(namespace, queue);
        let mut rows = schema::scan_names(self.read(), &schema::dead_letter_prefix(&queue)).take(max);
        Ok(rows.try_fold(0, |count, row| row.map(|_| count + 1))?)
    }
}
