//! Who is there, and how right clocks are: what belongs to a node, whatever Raft groups it has replicas of.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use campanile_model::{Level, NodeId};

use crate::network::wire::{Capacity, ClockOffset};

/// What the leader knows of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// When its last beat arrived while it was receiving the log, on the leader's monotonic clock; if none has, when the leader became leader or saw it
    /// become a member.
    pub last_seen: Instant,
    /// Zero until its first beat.
    pub incarnation: u64,
    /// Number of that beat.
    pub number: u64,
    /// How far its wall clock is ahead of the leader's, in microseconds.
    pub ahead_us: Option<i64>,
    /// When the leader gave the answer by which that was measured.
    pub measured_at: Instant,
    /// False once it has been removed: it gets no lease any more, and may still have one.
    pub is_member: bool,
    /// It is to be given no shards. It is about to stop, and delivers only what it has been given already; or it
    /// started far behind, and has yet to catch up.
    pub draining: bool,
    pub capacity: Capacity,
    /// The newest feature level that it knows; of no use before its first beat.
    pub max_level: Level,
}

impl PeerStatus {
    /// How far its wall clock is ahead, if that was measured so lately, however late it was told.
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

/// What a node knows of others, and of its own clock.
#[derive(Default)]
pub struct Liveness {
    /// Leader: the other members, and each that was one until so lately that it may have a lease.
    pub peers: BTreeMap<NodeId, PeerStatus>,
    /// Leader: of the members that have sent a heartbeat in this term.
    progress: BTreeMap<NodeId, Progress>,
    /// The leader that answered last, and when.
    pub last_response: Option<(NodeId, Instant)>,
    /// This node's clock against its leader's.
    pub measured: Option<ClockOffset>,
    /// When this node, as leader, handed over because of its clock.
    pub transferred_at: Option<Instant>,
}

impl Liveness {
    /// Forgets what was heard in an earlier term.
    pub fn clear(&mut self) {
        self.peers.clear();
        self.progress.clear();
    }

    /// Notes how far a member that has just sent a heartbeat has acknowledged the log, whose last index is `last`. Returns
    /// whether it is receiving the log.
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

    /// Brings the table up to date with the members. Nobody is silent before it was looked for.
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

    /// Notes a beat. Whether its sender is a member; `None` if it was known, and says what was so when it was sent.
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

    /// How many of these have been heard within a span.
    pub fn count_live(&self, nodes: &[NodeId], within: Duration, now: Instant) -> usize {
        let is_live = |node: &&NodeId| {
            self.peers.get(*node).is_some_and(|peer| now.saturating_duration_since(peer.last_seen) <= within)
                || self.is_stalled(**node, within, now)
        };
        nodes.iter().filter(is_live).count()
    }

    /// How far the clocks of these are ahead, of those that measured it within a span.
    pub fn clock_offsets(&self, nodes: &[NodeId], within: Duration, now: Instant) -> BTreeMap<NodeId, i64> {
        let ahead = |node: &NodeId| Some((*node, self.peers.get(node)?.measured_within(within, now)?));
        nodes.iter().filter_map(ahead).collect()
    }
}

/// What the leader thinks of its clock.
#[derive(Debug, PartialEq, Eq)]
pub struct ClockVerdict {
    pub trusted: bool,
    /// How far the leader is ahead of the median.
    pub off_us: i64,
    /// The voter nearest to the median, if it is inside the bound.
    pub successor: Option<NodeId>,
}

/// Judges the leader's clock by how far the other voters' are ahead of it.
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
        assert!(verdict(&[]).trusted, "alone, it is its own median");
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
        let (responded, span) = (campanile_seam::clock::instant(), Duration::from_secs(1));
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
        assert_eq!(peer.measured_within(span, reported), None, "it was on its way for longer than it counts");
        assert_eq!(PeerStatus { ahead_us: None, ..peer }.measured_within(span, responded), None);
    }

    #[test]
    fn neither_of_two_disagreeing_clocks_is_trusted() {
        let verdict = verdict(&[(2, 3000)]);
        assert!(!verdict.trusted);
        assert_eq!(verdict.successor, None);
    }
}
