//! Chooses the next runs of a queue. The most urgent priority goes first, and within a priority the fairness buckets
//! take turns. Picking writes nothing: the caller applies the result.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use campanile_model::{FairnessBucket, RunId, Timestamp, effective_wait_start};

use super::cache::{CachedQueue, RankHead, WaitingRun};
use crate::apply::work::ahead::Room;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::schema::{QueuePosition, Rank};

/// The picked runs in order, and the resulting changes to the queue's index.
pub(super) struct PickResult {
    pub runs: Vec<QueuePosition>,
    /// The new head of each rank that runs were picked from, or `None` if the rank is now empty.
    pub heads: BTreeMap<Rank, Option<RankHead>>,
    /// For each priority, the fairness bucket that was served last.
    pub last_served: BTreeMap<i8, FairnessBucket>,
}

/// Picks runs from one queue for one worker.
pub(super) struct Picker<'a> {
    pub read: &'a dyn Read,
    pub key: &'a [u8],
    pub queue: &'a CachedQueue,
    /// Indexes of the label selectors that the worker does not match.
    pub unmatched: BTreeSet<u16>,
    /// See [`campanile_model::QueueSettings::strict_priority`].
    pub is_strict: bool,
    /// The new head of each rank that runs were picked from, or `None` if the rank is now empty.
    pub changed_heads: BTreeMap<Rank, Option<RankHead>>,
    /// For each priority, the fairness bucket that was served last.
    pub last_served: BTreeMap<i8, FairnessBucket>,
}

impl Picker<'_> {
    fn peek(&self, rank: Rank) -> Option<WaitingRun> {
        if self.unmatched.contains(&rank.labels) {
            return None;
        }
        let head = match self.changed_heads.get(&rank) {
            Some(remaining) => remaining.as_ref(),
            None => self.queue.heads.get(&rank),
        };
        head.and_then(|head| head.prefetched.front().copied())
    }

    /// Returns the next rank of this priority, in round-robin order of fairness buckets.
    fn next_rank_of(&self, priority: i8) -> Option<Rank> {
        let last_served = self.last_served.get(&priority).copied().unwrap_or_default();
        let last_rank_of = |share| Rank::new(priority, share, u16::MAX);
        let after =
            (Bound::Excluded(last_rank_of(last_served)), Bound::Included(last_rank_of(FairnessBucket(u16::MAX))));
        let after = self.queue.heads.range(after);
        let before = self.queue.heads.range(Rank::new(priority, FairnessBucket(0), 0)..=last_rank_of(last_served));
        let next = after.chain(before).map(|(rank, _)| *rank).find(|rank| self.peek(*rank).is_some())?;
        // Within a bucket the oldest run goes first, whatever its label selector.
        let bucket_ranks = Rank::new(priority, next.bucket, 0)..=last_rank_of(next.bucket);
        let first = |rank: &Rank| Some((self.peek(*rank)?.run, *rank));
        self.queue.heads.range(bucket_ranks).filter_map(|(rank, _)| first(rank)).min().map(|(_, rank)| rank)
    }

    /// Returns the most urgent rank, by its priority and by how long its next run has waited.
    fn most_urgent(&self) -> Option<Rank> {
        let mut best: Option<(Timestamp, Rank)> = None;
        let mut after = Bound::Unbounded;
        while let Some((first, _)) = self.queue.heads.range((after, Bound::Unbounded)).next() {
            if let Some(rank) = self.next_rank_of(first.priority())
                && let Some(next) = self.peek(rank)
            {
                let priority = rank.priority();
                let since =
                    effective_wait_start(priority, if self.is_strict { Timestamp::default() } else { next.since });
                if best.is_none_or(|(earliest, _)| since < earliest) {
                    best = Some((since, rank));
                }
            }
            after = Bound::Excluded(Rank::new(first.priority(), FairnessBucket(u16::MAX), u16::MAX));
        }
        best.map(|(_, rank)| rank)
    }

    fn take(&mut self, rank: Rank) -> StoreResult<Option<QueuePosition>> {
        let Some(picked) = self.peek(rank) else { return Ok(None) };
        let position = QueuePosition { rank, run: picked.run };
        let current = self.changed_heads.remove(&rank).unwrap_or_else(|| self.queue.heads.get(&rank).cloned());
        let remaining = current.map(|head| head.without(position, self.read, self.key)).transpose()?;
        self.changed_heads.insert(rank, remaining.flatten());
        self.last_served.insert(rank.priority(), rank.bucket);
        Ok(Some(position))
    }

    /// Picks `room.free` runs, and then up to `room.ahead` for as long as all picked runs may wait.
    pub fn pick(mut self, room: Room, mut may_wait: impl FnMut(RunId) -> StoreResult<bool>) -> StoreResult<PickResult> {
        let mut runs: Vec<QueuePosition> = Vec::new();
        let mut checked = 0;
        'picking: while (runs.len() as u64) < room.total()
            && let Some(rank) = self.most_urgent()
            && let Some(next) = self.peek(rank)
        {
            if runs.len() as u64 >= room.free {
                for run in runs[checked..].iter().map(|position| position.run).chain([next.run]) {
                    if !may_wait(run)? {
                        break 'picking;
                    }
                }
                checked = runs.len() + 1;
            }
            runs.extend(self.take(rank)?);
        }
        Ok(PickResult { runs, heads: self.changed_heads, last_served: self.last_served })
    }
}
