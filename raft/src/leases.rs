//! Delivery leases: which nodes may deliver the runs of a Raft group, and until when.
//!
//! A lease is valid only after its holder has applied the log index at which it was granted. So a fenced node learns of
//! its fence before it delivers again. That holds for each of the node's components, which follow the log at their own
//! pace: one that has reached the index must not make the lease valid for another.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use campanile_model::NodeId;
use campanile_seam::{planted, probe_fill};

/// No delivery starts this close to the end of a lease, so that the request is sent before the lease ends.
const LEASE_MARGIN: Duration = Duration::from_millis(100);
/// The maximum number of grants with different indexes that a node keeps.
const MAX_GRANTS: usize = 16;

/// The leases that this node grants as the leader, or holds as a follower.
#[derive(Default)]
pub struct Leases {
    /// Leader: the nodes that get leases, each with its incarnation.
    holders: BTreeMap<NodeId, u64>,
    /// The log index of the state that `holders` was read from.
    granted_at: u64,
    /// Follower: its grants, oldest first, each with the index that a component must reach, and the end of the lease.
    held: VecDeque<(u64, Instant)>,
    /// The term in which this node transferred leadership.
    resigned: Option<u64>,
}

impl Leases {
    /// Resets the leases when this node starts to lead: its own lease is now its leadership, and it has granted none.
    pub fn start_leading(&mut self) {
        *self = Self { resigned: self.resigned, ..Self::default() };
    }

    /// Grants leases to exactly these incarnations from now on. The state at index `granted_at` says that they are up.
    pub fn grant_to(&mut self, holders: BTreeMap<NodeId, u64>, granted_at: u64) {
        self.holders = holders;
        self.granted_at = granted_at;
    }

    /// Returns whether this incarnation gets a lease, and the log index at which that was decided.
    pub fn grant_for(&self, node: NodeId, incarnation: u64) -> (bool, u64) {
        (self.holders.get(&node) == Some(&incarnation), self.granted_at)
    }

    /// Returns the nodes that this leader grants leases to.
    pub fn holders(&self) -> impl Iterator<Item = NodeId> {
        self.holders.keys().copied()
    }

    pub fn resign(&mut self, term: u64) {
        self.resigned = Some(term);
    }

    pub fn has_resigned(&self, term: u64) -> bool {
        self.resigned == Some(term)
    }

    /// Accepts a lease that becomes valid when this node reaches the index `granted_at`.
    pub fn accept(&mut self, granted_at: u64, until: Instant) {
        if let Some((_, end)) = self.held.back_mut().filter(|(index, _)| *index == granted_at) {
            *end = until.max(*end);
            return;
        }
        if self.held.len() == MAX_GRANTS {
            // The oldest grant ends first.
            self.held.pop_front();
        }
        self.held.push_back((granted_at, until));
        probe_fill!("held grants", self.held.len(), MAX_GRANTS);
    }

    /// Whether a component of this follower, having reached the index `applied`, may start a delivery.
    pub fn may_deliver(&mut self, applied: u64, now: Instant) -> bool {
        let grant = self.held.iter_mut().rev().find(|(index, until)| *index <= applied && may_start(now, *until));
        let Some((index, _)) = grant else { return false };
        if planted!(LeaseSharedByComponents) {
            *index = 0;
        }
        true
    }
}

/// Returns how long a leader's own lease lasts after a quorum has confirmed it.
///
/// No voter accepts a candidate for `election_max`. Deliveries may start in that time, less a tenth for clock drift.
/// The margin comes on top, because a confirmation over slow links is already most of `election_max` old. That is safe:
/// a new leader waits longer than the margin before it fences the previous one.
pub fn own_lease(election_max: Duration) -> Duration {
    election_max * 9 / 10 + LEASE_MARGIN
}

/// Whether a delivery may start under a lease that ends `until`.
pub fn may_start(now: Instant, until: Instant) -> bool {
    now + LEASE_MARGIN < until
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_component_that_is_ahead_does_not_make_the_lease_valid_for_others() {
        let mut leases = Leases::default();
        let now = campanile_seam::clock::instant();
        leases.accept(7, now + Duration::from_secs(1));
        assert!(leases.may_deliver(9, now));
        assert!(!leases.may_deliver(6, now), "this component has not seen the node's fence");
    }

    #[test]
    fn an_earlier_grant_serves_a_component_that_has_not_reached_a_later_one() {
        let mut leases = Leases::default();
        let now = campanile_seam::clock::instant();
        let second = Duration::from_secs(1);
        leases.accept(7, now + second);
        (0..100).for_each(|_| leases.accept(9, now + 2 * second));
        assert!(leases.may_deliver(8, now));
        assert!(!leases.may_deliver(8, now + second));
        assert!(leases.may_deliver(9, now + second));
    }

    #[test]
    fn a_lease_is_valid_from_its_index_until_the_margin() {
        let mut leases = Leases::default();
        let now = campanile_seam::clock::instant();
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
