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
        let queue = schema::subspace_key(self.partition(), Subspace::Queue, namespace, queue);
        let mut after = schema::with_subspace(&queue, Subspace::QueueEntry, 1);
        // A byte of 0 or 1 ends the queue's name.
        let (end, mut oldest) = ([&after[..], &[2]].concat(), None::<Timestamp>);
        for _ in 0..RANKS {
            let mut rows = self.read().scan(schema::NAMES, Bound::Excluded(&after), Bound::Excluded(&end), false);
            let Some(row) = rows.next() else { break };
            let (_, position, since) = schema::decode_queue_entry(row?)?;
            oldest = Some(oldest.map_or(since, |oldest| oldest.min(since)));
            after = schema::queue_entry_key(&queue, schema::QueuePosition { run: RunId(u64::MAX), ..position });
        }
        Ok(oldest)
    }

    /// Counts the dead letters of a queue, up to `max`.
    pub fn count_dead_letters(&self, namespace: &str, queue: &str, max: usize) -> StoreResult<usize> {
        let queue = schema::subspace_key(self.partition(), Subspace::Queue, namespace, queue);
        let mut rows = schema::scan_names(self.read(), &schema::dead_letter_prefix(&queue)).take(max);
        Ok(rows.try_fold(0, |count, row| row.map(|_| count + 1))?)
    }
}
