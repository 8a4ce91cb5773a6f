//! Failure detection and clock comparison. Both concern a node as a whole, whichever Raft groups it has replicas of.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use campanile_model::{Level, NodeId};

use crate::network::wire::{Capacity, ClockOffset};

/// What the leader knows of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// When the node's last heartbeat arrived while it was receiving the log, on the leader's monotonic clock. Before
    /// the first one: when the leader was elected, or saw the node become a member.
    pub last_seen: Instant,
    /// Zero until the node's first heartbeat.
    pub incarnation: u64,
    /// The number of the last heartbeat.
    pub number: u64,
    /// How far its wall clock is ahead of the leader's, in microseconds.
    pub ahead_us: Option<i64>,
    /// When the leader sent the response that `ahead_us` was measured from.
    pub measured_at: Instant,
    /// False once the node has been removed. It gets no new lease, but may still hold one.
    pub is_member: bool,
    /// The node must get no shards. Either it is about to stop, and delivers only what it already has, or it started
    /// far behind and has not caught up yet.
    pub draining: bool,
    pub capacity: Capacity,
    /// The newest feature level that the node supports. Meaningless before its first heartbeat.
    pub max_level: Level,
}

impl PeerStatus {
    /// Returns how far the node's wall clock is ahead, if that was measured (not merely reported) within `span`.
    fn measured_within(&self, span: Duration, now: Instant) -> Option<i64> {
        self.ahead_us.filter(|_| now.saturating_duration_since(self.measured_at) <= span)
    }
}

/// A follower that lacks entries and has acknowledged none for this long is not receiving the log.
const STALLED_AFTER: Duration = Duration::from_secs(3);

/// How a follower receives the log, as of its last heartbeat.
#[derive(Clone, Copy)]
struct Progress {
    heartbeat_at: Instant,
    /// The last index that it has acknowledged.
    matched: Option<u64>,
    /// When it last had the whole log, or acknowledged more of it.
    advanced_at: Instant,
}

impl Progress {
    fn is_stalled(&self) -> bool {
        self.heartbeat_at.saturating_duration_since(self.advanced_at) > STALLED_AFTER
    }
}

/// What a node knows about its peers' liveness, and about its own clock.
#[derive(Default)]
pub struct Liveness {
    /// Leader: the other members, and removed members that may still hold a lease.
    pub peers: BTreeMap<NodeId, PeerStatus>,
    /// Leader: the replication progress of the members that have sent a heartbeat in this term.
    progress: BTreeMap<NodeId, Progress>,
    /// The leader that last responded to a heartbeat, and when.
    pub last_response: Option<(NodeId, Instant)>,
    /// The offset of this node's clock from its leader's.
    pub measured: Option<ClockOffset>,
    /// When this node, as the leader, last transferred leadership because of its clock.
    pub transferred_at: Option<Instant>,
}

impl Liveness {
    /// Forgets the peers' status from an earlier term.
    pub fn clear(&mut self) {
        self.peers.clear();
        self.progress.clear();
    }

    /// Records how much of the log, whose last index is `last`, a member had acknowledged at its heartbeat. Returns
    /// whether the member is receiving the log.
    pub fn record_progress(&mut self, node: NodeId, matched: Option<u64>, last: Option<u64>, now: Instant) -> bool {
        let before = self.progress.get(&node).filter(|before| matched < last && matched <= before.matched);
        let progress =
            Progress { heartbeat_at: now, matched, advanced_at: before.map_or(now, |before| before.advanced_at) };
        self.progress.insert(node, progress);
        !progress.is_stalled()
    }

    /// Whether a member has sent a heartbeat within a span, and does not receive the log.
    pub fn is_stalled(&self, node: NodeId, within: Duration, now: Instant) -> bool {
        let is_recent = |progress: &Progress| now.saturating_duration_since(progress.heartbeat_at) <= within;
        self.progress.get(&node).is_some_and(|progress| is_recent(progress) && progress.is_stalled())
    }

    /// Syncs the table with the membership. A new member counts as seen now.
    pub fn sync_members(&mut self, members: &[NodeId], lost_after: Duration, now: Instant) {
        self.peers.retain(|node, peer| {
            peer.is_member = members.contains(node);
            peer.is_member || now.saturating_duration_since(peer.last_seen) <= lost_after
        });
        self.progress.retain(|node, _| members.contains(node));
        for node in members {
            self.peers.entry(*node).or_insert(PeerStatus {
                last_seen: now,
                incarnation: 0,
                number: 0,
                ahead_us: None,
                measured_at: now,
                is_member: true,
                draining: false,
                capacity: Capacity::default(),
                max_level: Level::FIRST,
            });
        }
    }

    /// Records a heartbeat. Returns whether its sender is a member, or `None` for a duplicate or late heartbeat, whose
    /// content is stale.
    pub fn record_heartbeat(&mut self, node: NodeId, peer: PeerStatus) -> Option<bool> {
        let before = self.peers.get(&node).copied();
        let is_duplicate =
            before.is_some_and(|before| before.incarnation == peer.incarnation && before.number >= peer.number);
        if is_duplicate {
            return None;
        }
        let is_member = before.is_some_and(|before| before.is_member);
        if is_member {
            self.peers.insert(node, peer);
        }
        Some(is_member)
    }

    /// Counts the nodes that have sent a heartbeat within a span, including stalled ones.
    pub fn count_live(&self, nodes: &[NodeId], within: Duration, now: Instant) -> usize {
        let is_live = |node: &&NodeId| {
            self.peers.get(*node).is_some_and(|peer| now.saturating_duration_since(peer.last_seen) <= within)
                || self.is_stalled(**node, within, now)
        };
        nodes.iter().filter(is_live).count()
    }

    /// Returns how far the clock of each of these nodes is ahead, for those with a recent measurement.
    pub fn clock_offsets(&self, nodes: &[NodeId], within: Duration, now: Instant) -> BTreeMap<NodeId, i64> {
        let ahead = |node: &NodeId| Some((*node, self.peers.get(node)?.measured_within(within, now)?));
        nodes.iter().filter_map(ahead).collect()
    }
}

/// The result of comparing the leader's clock with those of the other voters.
#[derive(Debug, PartialEq, Eq)]
pub struct ClockVerdict {
    pub trusted: bool,
    /// How far the leader is ahead of the median.
    pub off_us: i64,
    /// The voter nearest to the median, if it is within the allowed skew.
    pub successor: Option<NodeId>,
}

/// Judges the leader's clock, given how far the other voters' clocks are ahead of it.
pub fn judge_clock(ahead_us: &BTreeMap<NodeId, i64>, max_skew_us: i64) -> ClockVerdict {
    let mut offsets: Vec<i64> = ahead_us.values().copied().chain([0]).collect();
    offsets.sort_unstable();
    let middle = offsets.len() / 2;
    let median =
        if offsets.len().is_multiple_of(2) { offsets[middle - 1].midpoint(offsets[middle]) } else { offsets[middle] };
    let nearest = ahead_us.iter().min_by_key(|(node, ahead)| ((**ahead - median).abs(), **node));
    ClockVerdict {
        trusted: median.abs() <= max_skew_us,
        off_us: -median,
        successor: nearest.filter(|(_, ahead)| (**ahead - median).abs() <= max_skew_us).map(|(node, _)| *node),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(ahead_ms: &[(u64, i64)]) -> ClockVerdict {
        judge_clock(&ahead_ms.iter().map(|(node, ahead)| (NodeId(*node), ahead * 1000)).collect(), 500_000)
    }

    #[test]
    fn a_clock_near_the_median_is_trusted() {
        assert!(verdict(&[]).trusted, "a sole voter is its own median");
        assert!(verdict(&[(2, 400), (3, -300)]).trusted);
        assert!(verdict(&[(2, 0), (3, 90_000)]).trusted, "another node's clock is wrong, not the leader's");
    }

    #[test]
    fn a_skewed_leader_picks_the_voter_nearest_the_median() {
        let verdict = verdict(&[(2, -2000), (3, -1900)]);
        assert_eq!(verdict, ClockVerdict { trusted: false, off_us: 1_900_000, successor: Some(NodeId(3)) });
    }

    #[test]
    fn a_measurement_ages_from_the_leaders_response() {
        let responded = campanile_seam::clock::instant();
        let span = Duration::from_secs(1);
        let reported = responded + Duration::from_secs(2);
        let peer = PeerStatus {
            last_seen: reported,
            incarnation: 1,
            number: 1,
            ahead_us: Some(7),
            measured_at: responded,
            is_member: true,
            draining: false,
            capacity: Capacity::default(),
            max_level: Level::FIRST,
        };
        assert_eq!(peer.measured_within(span, responded + span), Some(7));
        assert_eq!(peer.measured_within(span, reported), None, "the measurement expired in transit");
        assert_eq!(PeerStatus { ahead_us: None, ..peer }.measured_within(span, responded), None);
    }

    #[test]
    fn neither_of_two_disagreeing_clocks_is_trusted() {
        let verdict = verdict(&[(2, 3000)]);
        assert!(!verdict.trusted);
        assert_eq!(verdict.successor, None);
    }
}
