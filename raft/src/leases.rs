//! Who may deliver the runs of a Raft group, and until when.
//!
//! A lease counts for a node that knows the tables by which it was granted: so a node that was fenced knows of its fence before
//! it delivers again.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use campanile_model::NodeId;
use campanile_seam::probe_fill;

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
    granted_at: u64,
    /// Until when this node may deliver as a follower.
    until: Option<Instant>,
    /// Grants, and the index of the tables that this node must know before each counts; oldest first.
    pending: VecDeque<(u64, Instant)>,
    /// The term in which this node has handed leadership over.
    resigned: Option<u64>,
}

impl Leases {
    /// This node begins to lead: from here on its lease is its leadership, and nobody has one of it yet.
    pub fn start_leading(&mut self) {
        *self = Self { resigned: self.resigned, ..Self::default() };
    }

    /// Leader: from now on exactly these incarnations get leases, because the tables at this index say that they are up.
    pub fn grant_to(&mut self, holders: BTreeMap<NodeId, u64>, granted_at: u64) {
        (self.holders, self.granted_at) = (holders, granted_at);
    }

    /// Leader: whether this incarnation gets a lease, and the index of the tables by which.
    pub fn grant_for(&self, node: NodeId, incarnation: u64) -> (bool, u64) {
        (self.holders.get(&node) == Some(&incarnation), self.granted_at)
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
    pub fn accept(&mut self, granted_at: u64, until: Instant) {
        if self.pending.len() == PENDING_GRANTS {
            // Far behind: the newest grants are the ones it may yet live to use.
            self.pending.pop_front();
        }
        self.pending.push_back((granted_at, until));
        probe_fill!("pending grants", self.pending.len(), PENDING_GRANTS);
    }

    /// Whether this node may start a delivery as a follower that knows the tables of this index.
    pub fn may_deliver(&mut self, applied: u64, now: Instant) -> bool {
        while let Some((_, until)) = self.pending.pop_front_if(|(index, _)| *index <= applied) {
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
    fn a_lease_is_valid_from_its_index_until_the_margin() {
        let (mut leases, now) = (Leases::default(), campanile_seam::clock::instant());
        let second = Duration::from_secs(1);
        leases.accept(7, now + second);
        assert!(!leases.may_deliver(6, now));
        assert!(leases.may_deliver(7, now));
        assert!(leases.may_deliver(7, now + second - LEASE_MARGIN - Duration::from_millis(1)));
        assert!(!leases.may_deliver(7, now + second - LEASE_MARGIN));
        leases.start_leading();
        assert!(!leases.may_deliver(9, now));
    }
}
