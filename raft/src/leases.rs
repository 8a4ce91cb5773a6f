//! Who may deliver the runs of a Raft group, and until when.
//!
//! A lease counts for a node that knows the tables by which it was granted: so a node that was fenced knows of its fence before
//! it delivers again.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use campanile_model::NodeId;
use campanile_seam::filled;

/// A lease is used up to this long before its end, so that what starts under it has left before it ends.
const LEASE_MARGIN: Duration = Duration::from_millis(100);
/// Grants that wait for this node to catch up.
const PENDING_GRANTS: usize = 16;

/// Leases given, and the one that this node has.
#[derive(Default)]
pub struct Leases {
    /// Leader: nodes that get leases, with the incarnation that does.
    holders: BTreeMap<NodeId, u64>,
    /// Index of the tables that say so.
    holders_at: u64,
    /// Until when this node may deliver as a follower.
    until: Option<Instant>,
    /// Grants, and the index of the tables that this node must know before each counts; oldest first.
    pending: VecDeque<(u64, Instant)>,
    /// The term in which this node has handed leadership over.
    resigned: Option<u64>,
}

impl Leases {
    /// This node begins to lead: from here on its lease is its leadership, and nobody has one of it yet.
    pub fn lead(&mut self) {
        *self = Self { resigned: self.resigned, ..Self::default() };
    }

    /// Leader: from now on exactly these incarnations get leases, because the tables at this index say that they are up.
    pub fn grant_to(&mut self, holders: BTreeMap<NodeId, u64>, holders_at: u64) {
        (self.holders, self.holders_at) = (holders, holders_at);
    }

    /// Leader: whether this incarnation gets a lease, and the index of the tables by which.
    pub fn of(&self, node: NodeId, incarnation: u64) -> (bool, u64) {
        (self.holders.get(&node) == Some(&incarnation), self.holders_at)
    }

    /// Leader: who gets leases.
    pub fn holders(&self) -> impl Iterator<Item = NodeId> {
        self.holders.keys().copied()
    }

    pub fn resign(&mut self, term: u64) {
        self.resigned = Some(term);
    }

    pub fn has_resigned(&self, term: u64) -> bool {
        self.resigned == Some(term)
    }

    /// Takes a lease that counts from when these tables are known.
    pub fn take(&mut self, holders_at: u64, until: Instant) {
        if self.pending.len() == PENDING_GRANTS {
            // Far behind: the newest grants are the ones it may yet live to use.
            self.pending.pop_front();
        }
        self.pending.push_back((holders_at, until));
        filled!("pending grants", self.pending.len(), PENDING_GRANTS);
    }

    /// Whether this node may start a delivery as a follower that knows the tables of this index.
    pub fn may_deliver(&mut self, known: u64, now: Instant) -> bool {
        while let Some((_, until)) = self.pending.pop_front_if(|(index, _)| *index <= known) {
            self.until = self.until.max(Some(until));
        }
        self.until.is_some_and(|until| may_start(now, until))
    }
}

/// Whether a delivery may start under a lease that ends `until`.
pub fn may_start(now: Instant, until: Instant) -> bool {
    now + LEASE_MARGIN < until
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_counts_once_its_tables_are_known_and_ends_before_its_time() {
        let (mut leases, now) = (Leases::default(), campanile_seam::clock::instant());
        let second = Duration::from_secs(1);
        leases.take(7, now + second);
        assert!(!leases.may_deliver(6, now));
        assert!(leases.may_deliver(7, now));
        assert!(leases.may_deliver(7, now + second - LEASE_MARGIN - Duration::from_millis(1)));
        assert!(!leases.may_deliver(7, now + second - LEASE_MARGIN));
        leases.lead();
        assert!(!leases.may_deliver(9, now));
    }
}
