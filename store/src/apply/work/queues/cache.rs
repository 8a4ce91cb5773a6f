//! The in-memory index of a queue's waiting runs, so that a claim never scans the tombstones of runs that were claimed.
//!
//! The index is built when the database is opened and updated with every change. It must hold nothing that cannot be
//! rebuilt from the rows.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use campanile_model::{
    LabelSelector, Labels, Queue, QueueBinding, RunId, Timestamp, has_exclusions, parse_private_queue,
};

use crate::engine::{KeyValue, Read, Rows};
use crate::error::StoreResult;
use crate::schema::{self, QueuePosition, Rank, Subspace};

/// Number of runs of a rank that are read and cached together, because a seek costs as much as dozens of rows.
pub(super) const PREFETCH_RUNS: usize = 16;

/// A queue's row, and the in-memory index of its waiting runs.
#[derive(Clone)]
pub(crate) struct CachedQueue {
    pub row: Queue,
    /// Whether this is one worker's private queue: see [`campanile_model::private_queue`].
    pub(super) is_private: bool,
    pub(super) heads: BTreeMap<Rank, RankHead>,
}

/// The index of the waiting runs of one rank.
#[derive(Clone, Debug, Default)]
pub(super) struct RankHead {
    /// The first runs of the rank, in order. Never empty.
    pub(super) prefetched: VecDeque<WaitingRun>,
    /// Whether more runs may follow those.
    has_more: bool,
}

impl RankHead {
    pub(super) fn add(&mut self, new: WaitingRun) {
        let index = self.prefetched.partition_point(|waiting| waiting.run < new.run);
        // Do not append after the last prefetched run if other runs may lie between the two on disk.
        if index < self.prefetched.len() || !self.has_more {
            self.prefetched.insert(index, new);
            self.has_more |= self.prefetched.len() > PREFETCH_RUNS;
            self.prefetched.truncate(PREFETCH_RUNS);
        }
    }

    /// Removes a run, and prefetches more if needed. Returns `None` if it was the last run of the rank.
    pub(super) fn without(
        mut self,
        position: QueuePosition,
        read: &dyn Read,
        queue: &[u8],
    ) -> StoreResult<Option<Self>> {
        self.prefetched.retain(|waiting| waiting.run != position.run);
        if self.has_more && self.prefetched.is_empty() {
            let next = rows_after(read, queue, position).take(PREFETCH_RUNS).map(|row| decode_waiting_run(row?));
            self.prefetched = next.collect::<StoreResult<_>>()?;
            self.has_more = self.prefetched.len() == PREFETCH_RUNS;
        }
        Ok((!self.prefetched.is_empty()).then_some(self))
    }
}

/// A queued run, and the time since which it has waited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WaitingRun {
    pub run: RunId,
    pub since: Timestamp,
}

impl CachedQueue {
    pub(super) fn new(key: &[u8], row: Queue) -> Self {
        let is_private = schema::parse_subspace_key(key).is_some_and(|(_, name)| parse_private_queue(name).is_some());
        Self { row, is_private, heads: BTreeMap::new() }
    }

    /// Returns the 1-based index of a label selector in the queue's row, and adds the selector if it is new. The empty
    /// selector has index 0.
    pub(super) fn selector_index(&mut self, labels: &Labels) -> u16 {
        if labels.is_empty() {
            return 0;
        }
        let selectors = self.row.wanted.get_or_insert_default();
        let existing = selectors.iter().position(|selector| selector.labels == *labels);
        let index = existing.unwrap_or_else(|| {
            // Reuse the slot of an exclusion that no waiting run uses any more.
            let is_free = |selector: &LabelSelector| selector.waiting == 0 && has_exclusions(&selector.labels);
            let free = selectors.iter().position(is_free).unwrap_or(selectors.len());
            let new = LabelSelector { labels: labels.clone(), waiting: 0 };
            match selectors.get_mut(free) {
                Some(slot) => *slot = new,
                None => selectors.push(new),
            }
            free
        });
        // `check_queue_fits` keeps the list short. Only tasks created for an earlier queue of this name can exceed its
        // limit.
        u16::try_from(index + 1).unwrap_or(u16::MAX)
    }

    /// If the list is full, gives a new selector the slot of one that no waiting run uses.
    pub(super) fn replace_idle_selector(&mut self, labels: &Labels) {
        let full = self.row.wanted.as_mut().filter(|all| all.len() >= campanile_model::limits::QUEUE_LABELS);
        if let Some(idle) = full.and_then(|all| all.iter_mut().rfind(|selector| selector.waiting == 0)) {
            idle.labels.clone_from(labels);
        }
    }

    pub(super) fn rank_of(&mut self, route: &QueueBinding) -> Rank {
        Rank::new(route.priority, route.share, self.selector_index(&route.labels))
    }

    /// Adjusts the waiting counts of the queue and of the rank's label selector.
    pub(super) fn adjust_waiting(&mut self, rank: Rank, change: i64) {
        let add = |count: &mut u64| *count = count.saturating_add_signed(change);
        add(&mut self.row.waiting);
        if let (Some(index), Some(selectors)) = (usize::from(rank.labels).checked_sub(1), self.row.wanted.as_mut()) {
            add(&mut selectors[index].waiting);
        }
    }
}

/// Loads all queues and builds their indexes.
pub(crate) fn load(read: &dyn Read) -> StoreResult<BTreeMap<Vec<u8>, CachedQueue>> {
    let rows = schema::queues(read, &schema::subspace_prefix(Subspace::Queue))?.into_iter();
    let mut queues: BTreeMap<Vec<u8>, CachedQueue> = rows
        .map(|(key, row)| {
            let queue = CachedQueue::new(&key, row);
            (key, queue)
        })
        .collect();
    // One more than fits shows that the rank has more.
    schema::visit_first_rows(read, schema::subspace_prefix(Subspace::QueueEntry), PREFETCH_RUNS + 1, |row| {
        let (queue, QueuePosition { rank, run }, since) = schema::decode_queue_entry(row)?;
        let missing = || crate::StoreError::Corrupt(format!("run {run} waits in a queue that does not exist"));
        let queue = queues.get_mut(&queue).ok_or_else(missing)?;
        queue.heads.entry(rank).or_default().add(WaitingRun { run, since });
        Ok(())
    })?;
    Ok(queues)
}

/// Scans the rows of the same rank that come after `position`.
fn rows_after<'a>(read: &'a dyn Read, queue: &[u8], position: QueuePosition) -> Rows<'a> {
    let end = schema::prefix_end(&schema::queue_rank_prefix(queue, position.rank));
    let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    read.scan(schema::NAMES, Bound::Excluded(&schema::queue_entry_key(queue, position)), upper, false)
}

fn decode_waiting_run(row: KeyValue) -> StoreResult<WaitingRun> {
    let (_, position, since) = schema::decode_queue_entry(row)?;
    Ok(WaitingRun { run: position.run, since })
}
