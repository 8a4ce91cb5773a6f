//! Which runs of a queue go next: the most urgent, and of each priority one share after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use campanile_model::{Share, Timestamp, as_if_since};

use super::{CachedQueue, Head, Waiting};
use crate::engine::Read;
use crate::error::StoreResult;
use crate::keys::{Place, Rank};

/// The runs that go next, in their order, and what that makes of the index.
pub(super) struct Picked {
    pub runs: Vec<Place>,
    pub heads: BTreeMap<Rank, Option<Head>>,
    pub turns: BTreeMap<i8, Share>,
}

/// Picks runs of a queue, one after the other.
pub(super) struct Picking<'a> {
    pub read: &'a dyn Read,
    pub key: &'a [u8],
    pub queue: &'a CachedQueue,
    /// The places of those labels that the worker does not have.
    pub lacking: BTreeSet<u16>,
    /// Ranks of which some were picked, and what is left of them.
    pub begun: BTreeMap<Rank, Option<Head>>,
    pub turns: BTreeMap<i8, Share>,
}

impl Picking<'_> {
    fn next_of(&self, rank: Rank) -> Option<Waiting> {
        if self.lacking.contains(&rank.labels) {
            return None;
        }
        let head = match self.begun.get(&rank) {
            Some(left) => left.as_ref(),
            None => self.queue.heads.get(&rank),
        };
        head.and_then(|head| head.next.front().copied())
    }

    /// The rank whose turn it is among those of one priority.
    fn in_turn(&self, priority: i8) -> Option<Rank> {
        let turn = self.turns.get(&priority).copied().unwrap_or_default();
        let last_of = |share| Rank::new(priority, share, u16::MAX);
        let after = (Bound::Excluded(last_of(turn)), Bound::Included(last_of(Share(u16::MAX))));
        let after = self.queue.heads.range(after);
        let before = self.queue.heads.range(Rank::new(priority, Share(0), 0)..=last_of(turn));
        let next = after.chain(before).map(|(rank, _)| *rank).find(|rank| self.next_of(*rank).is_some())?;
        // Within a share the oldest goes first, whatever labels it wants.
        let of_share = Rank::new(priority, next.share, 0)..=last_of(next.share);
        let first = |rank: &Rank| Some((self.next_of(*rank)?.run, *rank));
        self.queue.heads.range(of_share).filter_map(|(rank, _)| first(rank)).min().map(|(_, rank)| rank)
    }

    /// The most urgent rank: by priority, and by how long its next run has waited.
    fn most_urgent(&self) -> Option<Rank> {
        let mut best: Option<(Timestamp, Rank)> = None;
        let mut after = Bound::Unbounded;
        while let Some((first, _)) = self.queue.heads.range((after, Bound::Unbounded)).next() {
            if let Some(rank) = self.in_turn(first.priority())
                && let Some(next) = self.next_of(rank)
            {
                let priority = rank.priority();
                let since = as_if_since(priority, next.since);
                if best.is_none_or(|(earliest, _)| since < earliest) {
                    best = Some((since, rank));
                }
            }
            after = Bound::Excluded(Rank::new(first.priority(), Share(u16::MAX), u16::MAX));
        }
        best.map(|(_, rank)| rank)
    }

    fn take(&mut self, rank: Rank) -> StoreResult<Option<Place>> {
        let Some(picked) = self.next_of(rank) else { return Ok(None) };
        let place = Place { rank, run: picked.run };
        let known = self.begun.remove(&rank).unwrap_or_else(|| self.queue.heads.get(&rank).cloned());
        let left = known.map(|head| head.without(place, self.read, self.key)).transpose()?;
        self.begun.insert(rank, left.flatten());
        self.turns.insert(rank.priority(), rank.share);
        Ok(Some(place))
    }

    pub fn pick(mut self, most: u64) -> StoreResult<Picked> {
        let mut runs = Vec::new();
        while (runs.len() as u64) < most
            && let Some(rank) = self.most_urgent()
        {
            runs.extend(self.take(rank)?);
        }
        Ok(Picked { runs, heads: self.begun, turns: self.turns })
    }
}
