//! Shard placement: live nodes get shards, and the shards of a lost node move to the others. Every change is a log
//! entry with a new epoch. Losing a node fences its attempts.
//!
//! A node is lost when its lease has certainly ended: it has been silent for longer than the lease it was granted. From
//! that decision until the log has fenced it, it gets no lease, even if its heartbeats resume. The previous leader is
//! lost sooner, because its lease was its leadership, which has ended; after its first heartbeat it is treated like any
//! node. A node removed from the cluster gets no further lease, and is lost as if it had fallen silent at that moment.
//!
//! A draining node gives up its shards but is not fenced: it delivers what it already has. A lost node that is far
//! behind comes up again when it has caught up. [`balancer`](super::balancer) computes how many shards each node gets.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use campanile_model::{Command, Level, NodeId, NodeState, ShardId, ShardOwner, ShardTable, Token};
use campanile_raft::{Capacity, Lane, PeerStatus, Replica, raises};
use campanile_seam::{knob, planted};
use campanile_store::StoreError;

use super::balancer::{LoadShedding, Weights, is_uneven, rebalance_without};
use super::{Context, Proposal, Source, proposals::Proposals};

/// A node can be marked up only if its last heartbeat is more recent than this.
const JOIN_MAX_SILENCE: Duration = Duration::from_secs(1);
/// A node that has been silent for this long may be gone, and gets no additional shards.
const SUSPECT_AFTER: Duration = Duration::from_millis(500);
/// How long a new leader waits for a heartbeat from the previous leader. It must exceed the margin at the end of a
/// lease, in which that leader may still be sending.
const PREVIOUS_LEADER_GRACE: Duration = Duration::from_millis(200);

pub(crate) struct Placement {
    node: NodeId,
    previous_leader: Option<NodeId>,
    previous_leader_grace: Duration,
    /// When this node became leader.
    leader_since: Instant,
    /// Only one change is in flight at a time, so that each is computed from the tables that the last one left.
    in_flight: bool,
    /// Whether the tables must be read again before the next change.
    stale: bool,
    nodes: Vec<NodeState>,
    shards: ShardTable,
    /// Log index at which `nodes` and `shards` were read.
    tables_index: u64,
    load_shedding: LoadShedding,
    /// The node whose loss was proposed, with its fence at that time. It counts as lost until the fence has moved.
    pending_loss: Option<(NodeId, Token)>,
}

impl Placement {
    pub fn new(node: NodeId, previous_leader: Option<NodeId>, now: Instant) -> Self {
        Self {
            node,
            previous_leader,
            previous_leader_grace: PREVIOUS_LEADER_GRACE,
            leader_since: now,
            in_flight: false,
            stale: true,
            nodes: Vec::new(),
            shards: ShardTable { shards: Vec::new() },
            tables_index: 0,
            load_shedding: LoadShedding::default(),
            pending_loss: None,
        }
    }

    pub fn every_shard_has_an_owner(&self) -> bool {
        !self.shards.shards.is_empty() && self.shards.shards.iter().all(|shard| shard.owner != NodeId(0))
    }

    pub fn on_shards_moved(&mut self) {
        self.stale = true;
    }

    pub fn on_proposal_finished(&mut self) {
        self.in_flight = false;
        self.stale = true;
    }

    /// Updates which nodes get leases, and proposes at most one change: of placement, or else of the feature level.
    pub fn tick(&mut self, context: &Context, proposals: &mut Proposals) -> Result<(), StoreError> {
        if self.stale {
            let view = context.replica.store().view();
            self.nodes = view.nodes()?;
            self.shards = view.shards()?;
            self.tables_index = view.index();
            self.pending_loss = self.pending_loss.filter(|&(node, fence)| self.is_up_with_fence(node, fence));
            self.stale = false;
        }
        let replica = &context.replica;
        let now = context.clock.instant();
        self.previous_leader_grace = replica.stretched(PREVIOUS_LEADER_GRACE).min(replica.lost_after());
        let lost = self.find_lost(&self.peer_statuses(replica, now), replica.lost_after(), now);
        // Grant leases to the nodes that are up in the tables, except the lost one.
        let holders = self.nodes.iter().filter(|node| node.up && Some(node.id) != lost);
        replica.grant_leases(holders.map(|node| (node.id, node.incarnation)).collect(), self.tables_index);
        // Check again: a heartbeat may have renewed the node's lease before it left the list, and then it is not lost.
        let peers = self.peer_statuses(replica, now);
        if self.in_flight || lost != self.find_lost(&peers, replica.lost_after(), now) {
            return Ok(());
        }
        let change = self.next_change(lost, &peers, now);
        if let Some(Command::NodeLost { node, .. }) = change {
            self.mark_lost(node);
        }
        let commands =
            change.map_or_else(|| raise_level(replica.levels().current(), &peers, now), |change| vec![change]);
        if !commands.is_empty() {
            self.in_flight = true;
            proposals.push(Proposal {
                lane: Lane::Fire,
                commands,
                source: Source::Placement,
                first_due: None,
                due_times: Vec::new(),
                decided_at: None,
            });
        }
        Ok(())
    }

    /// Returns the status of every node. The leader counts itself as seen at `now`.
    fn peer_statuses(&self, replica: &Replica, now: Instant) -> BTreeMap<NodeId, PeerStatus> {
        let mut peers = replica.peer_statuses();
        let incarnation = replica.incarnation();
        let drains = replica.is_draining();
        let own_status = PeerStatus {
            last_seen: now,
            incarnation,
            number: 0,
            ahead_us: Some(0),
            measured_at: now,
            is_member: true,
            draining: drains,
            capacity: replica.capacity(),
            max_level: replica.levels().newest(),
        };
        peers.insert(self.node, own_status);
        self.ignore_drain_of_restarted(&mut peers);
        peers
    }

    /// Clears the drain flag of nodes that restarted before they were lost. Such a node is marked up again at once,
    /// with its shards, which fences what its previous incarnation was sending. Only then does it matter that it is far
    /// behind or about to stop.
    fn ignore_drain_of_restarted(&self, peers: &mut BTreeMap<NodeId, PeerStatus>) {
        for node in self.nodes.iter().filter(|node| node.up) {
            if let Some(peers) = peers.get_mut(&node.id) {
                peers.draining &= peers.incarnation == node.incarnation;
            }
        }
    }

    /// Returns the next placement change. A loss waits until another node is up to take the shards: otherwise fires
    /// would go on naming the lost node as owner after its fence.
    fn next_change(
        &mut self,
        lost: Option<NodeId>,
        peers: &BTreeMap<NodeId, PeerStatus>,
        now: Instant,
    ) -> Option<Command> {
        match lost {
            Some(lost) if self.nodes.iter().any(|node| node.up && node.id != lost) => {
                Some(self.node_lost_command(lost, peers, now))
            }
            _ if self.delays_first_placement(now) => None,
            _ => self.node_up_command(peers, now).or_else(|| self.balance(peers, lost, now)),
        }
    }

    /// Returns whether the simulator is delaying the first placement. In production, requests can arrive before the
    /// first node is up. A simulated leader places shards in zero time, so it needs this delay to reach that state.
    fn delays_first_placement(&self, now: Instant) -> bool {
        let delay = knob!(FirstOwners, Duration::ZERO);
        now.saturating_duration_since(self.leader_since) < delay && self.nodes.iter().all(|node| !node.up)
    }

    fn mark_lost(&mut self, lost: NodeId) {
        let early = planted!(LeaseBeforeFence);
        let left = planted!(LostNodeGivenShards);
        if early || left {
            return;
        }
        let row = self.nodes.iter().find(|node| node.id == lost);
        self.pending_loss = row.map(|row| (row.id, row.fence));
    }

    fn is_up_with_fence(&self, node: NodeId, fence: Token) -> bool {
        self.nodes.iter().any(|row| row.id == node && row.up && row.fence == fence)
    }

    /// Returns how long the node has been silent. A node missing from `peers` was removed, possibly under another
    /// leader at an unknown time, so its silence counts from the start of this leadership.
    fn silence(&self, peers: &BTreeMap<NodeId, PeerStatus>, node: NodeId, now: Instant) -> Duration {
        now.saturating_duration_since(peers.get(&node).map_or(self.leader_since, |peers| peers.last_seen))
    }

    /// Returns `NodeUp` for a live member that is not draining and is either not up, or up under another incarnation. A
    /// node that is far behind reports that it drains until it has caught up.
    fn node_up_command(&mut self, peers: &BTreeMap<NodeId, PeerStatus>, now: Instant) -> Option<Command> {
        let is_up = |id: NodeId, incarnation: u64| {
            self.nodes.iter().any(|node| node.id == id && node.up && node.incarnation == incarnation)
        };
        let (&node, arrived) = peers
            .iter()
            .filter(|(_, peers)| peers.incarnation != 0 && peers.is_member && !peers.draining)
            .find(|(id, peer)| self.silence(peers, **id, now) < JOIN_MAX_SILENCE && !is_up(**id, peer.incarnation))?;
        let incarnation = arrived.incarnation;
        let up = self.nodes.iter().filter(|node| node.up).map(|node| node.id).chain([node]).collect();
        let weights = self.weights(up, peers, now);
        let shards = self.moves(&weights, peers, now);
        tracing::info!(%node, shards = shards.len(), "node is up");
        Some(Command::NodeUp { node, incarnation, shards })
    }

    /// Returns the weights of the nodes that are not draining, or of all nodes if all are draining.
    fn weights(&mut self, up: Vec<NodeId>, peers: &BTreeMap<NodeId, PeerStatus>, now: Instant) -> Weights {
        let capacity = |node: &NodeId| peers.get(node).map_or_else(Capacity::default, |peers| peers.capacity);
        let capacities = non_draining(up, peers).into_iter().map(|node| (node, capacity(&node))).collect();
        self.load_shedding.weights(&capacities, now)
    }

    fn is_responsive(&self, peers: &BTreeMap<NodeId, PeerStatus>, node: NodeId, now: Instant) -> bool {
        peers.get(&node).is_some_and(|peer| peer.incarnation != 0) && self.silence(peers, node, now) < SUSPECT_AFTER
    }

    /// Returns the fewest moves that leave no node above its target. A silent node gets no new shards: it may have
    /// stopped under the previous leader, and stays up in the tables until its lease ends.
    fn moves(&self, weights: &Weights, peers: &BTreeMap<NodeId, PeerStatus>, now: Instant) -> Vec<(ShardId, NodeId)> {
        let silent = weights.keys().copied().filter(|node| !self.is_responsive(peers, *node, now)).collect();
        rebalance_without(&self.shards, weights, &silent)
    }

    /// Moves shards off draining nodes, if any node stays, and off nodes that have clearly too many.
    fn balance(&mut self, peers: &BTreeMap<NodeId, PeerStatus>, lost: Option<NodeId>, now: Instant) -> Option<Command> {
        let up: Vec<NodeId> =
            self.nodes.iter().filter(|node| node.up && Some(node.id) != lost).map(|node| node.id).collect();
        if up.is_empty() {
            return None;
        }
        // A new leader does not know the capacity of a node until it has received a heartbeat from it.
        let all_responsive = up.iter().all(|node| self.is_responsive(peers, *node, now));
        let weights = self.weights(up, peers, now);
        let is_on_draining_node =
            |shard: &ShardOwner| !weights.contains_key(&shard.owner) && is_draining(peers, shard.owner);
        let is_uneven = all_responsive && is_uneven(&self.shards, &weights);
        // The previous leader may be the first of all nodes to stop. It would seem to stay until it is lost.
        let any_stays = weights.keys().any(|node| self.is_responsive(peers, *node, now));
        if !(is_uneven || any_stays && self.shards.shards.iter().any(is_on_draining_node)) {
            return None;
        }
        let shards = self.moves(&weights, peers, now);
        tracing::info!(shards = shards.len(), ?weights, "rebalancing shards between nodes");
        Some(Command::MoveShards { shards })
    }

    /// Returns a node that is up in the tables but whose lease has ended.
    fn find_lost(&self, peers: &BTreeMap<NodeId, PeerStatus>, lost_after: Duration, now: Instant) -> Option<NodeId> {
        if let Some((pending, _)) = self.pending_loss {
            return Some(pending);
        }
        let is_lost = |node: NodeId| {
            let never_seen = peers.get(&node).is_none_or(|peers| peers.incarnation == 0);
            let is_previous_leader = Some(node) == self.previous_leader && never_seen;
            self.silence(peers, node, now) > if is_previous_leader { self.previous_leader_grace } else { lost_after }
        };
        self.nodes.iter().filter(|node| node.up).map(|node| node.id).find(|node| is_lost(*node))
    }

    fn node_lost_command(&mut self, lost: NodeId, peers: &BTreeMap<NodeId, PeerStatus>, now: Instant) -> Command {
        let up = self.nodes.iter().filter(|node| node.up && node.id != lost).map(|node| node.id).collect();
        let weights = self.weights(up, peers, now);
        let shards = self.moves(&weights, peers, now);
        tracing::warn!(node = %lost, shards = shards.len(), "node is lost; moving its shards to other nodes");
        Command::NodeLost { node: lost, shards }
    }
}

/// Returns the commands that raise the feature level to the highest that every member, including learners, supports.
///
/// A silent member supports nothing: it may have been stopped to go back to the previous release.
fn raise_level(current: Level, peers: &BTreeMap<NodeId, PeerStatus>, now: Instant) -> Vec<Command> {
    let is_live =
        |peer: &PeerStatus| peer.incarnation != 0 && now.saturating_duration_since(peer.last_seen) < SUSPECT_AFTER;
    let all_support = |to: &Level| {
        let supports = |peer: &PeerStatus| is_live(peer) && peer.max_level >= *to || planted!(LevelRaisedAlone);
        peers.values().filter(|peers| peers.is_member).all(supports)
    };
    let Some(level) = (current.next().0..=Level::NEWEST.0).map(Level).take_while(all_support).last() else {
        return Vec::new();
    };
    tracing::info!(%level, "raising the cluster's feature level: every member supports it");
    raises(current, level)
}

fn is_draining(peers: &BTreeMap<NodeId, PeerStatus>, node: NodeId) -> bool {
    peers.get(&node).is_some_and(|peers| peers.draining)
}

/// Returns the nodes that are not draining, or all of them if all are draining.
fn non_draining(nodes: Vec<NodeId>, peers: &BTreeMap<NodeId, PeerStatus>) -> Vec<NodeId> {
    let stay: Vec<NodeId> = nodes.iter().copied().filter(|node| !is_draining(peers, *node)).collect();
    if stay.is_empty() { nodes } else { stay }
}

#[cfg(test)]
mod tests {
    use super::super::balancer::{rebalance, tests::moved};
    use super::super::testing::{drain_commands, leader_context};
    use super::*;
    use crate::testing::OneNode;

    fn seen_at(at: Instant, incarnation: u64) -> PeerStatus {
        PeerStatus {
            last_seen: at,
            incarnation,
            number: 0,
            ahead_us: None,
            measured_at: at,
            is_member: true,
            draining: false,
            capacity: Capacity::default(),
            max_level: Level::NEWEST,
        }
    }

    fn equal_weights(nodes: &[u64]) -> Weights {
        nodes.iter().map(|node| (NodeId(*node), 1)).collect()
    }

    fn owned(table: &ShardTable, node: u64) -> usize {
        table.shards.iter().filter(|shard| shard.owner == NodeId(node)).count()
    }

    #[test]
    fn a_removed_node_is_lost_when_its_lease_has_ended() {
        let now = campanile_seam::Clock::system().instant();
        let at = |ms| now + Duration::from_millis(ms);
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, ..NodeState::default() };
        let mut placement = Placement::new(NodeId(1), None, at(0));
        placement.nodes = vec![row(1), row(2)];
        let lost_after = Duration::from_millis(1000);
        let lost = |heard: &BTreeMap<NodeId, PeerStatus>, now| {
            let heard = heard.clone().into_iter().chain([(NodeId(1), seen_at(now, 7))]).collect();
            placement.find_lost(&heard, lost_after, now)
        };
        let removed = |at| PeerStatus { is_member: false, ..seen_at(at, 7) };
        // Two cases: removed under this leader, and removed under the previous one.
        let seen = BTreeMap::from([(NodeId(2), removed(at(5000)))]);
        for (heard, removed_at) in [(seen, 5000), (BTreeMap::new(), 0)] {
            assert_eq!(lost(&heard, at(removed_at + 1000)), None);
            assert_eq!(lost(&heard, at(removed_at + 1001)), Some(NodeId(2)));
        }
        // A removed node does not come back, whatever it reports.
        let again = BTreeMap::from([(NodeId(2), PeerStatus { incarnation: 8, ..removed(at(5000)) })]);
        assert!(placement.node_up_command(&again, at(5000)).is_none());
    }

    #[test]
    fn previous_leader_is_lost_early_until_its_first_heartbeat() {
        let now = campanile_seam::Clock::system().instant();
        let at = |ms| now + Duration::from_millis(ms);
        let mut placement = Placement::new(NodeId(1), Some(NodeId(2)), at(0));
        placement.nodes = vec![NodeState { id: NodeId(2), incarnation: 7, up: true, ..NodeState::default() }];
        let lost_after = Duration::from_millis(1000);
        let heard = |ms, incarnation| BTreeMap::from([(NodeId(2), seen_at(at(ms), incarnation))]);
        let grace = PREVIOUS_LEADER_GRACE.as_millis() as u64;
        assert_eq!(placement.find_lost(&heard(0, 0), lost_after, at(grace)), None);
        assert_eq!(placement.find_lost(&heard(0, 0), lost_after, at(grace + 1)), Some(NodeId(2)));
        // With the short grace, a node with sparse heartbeats would be lost and come back again and again.
        assert_eq!(placement.find_lost(&heard(50, 7), lost_after, at(1050)), None);
        assert_eq!(placement.find_lost(&heard(50, 7), lost_after, at(1051)), Some(NodeId(2)));
    }

    #[test]
    fn no_shard_is_left_with_a_fenced_node() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id, up| NodeState { id: NodeId(id), incarnation: 7, up, ..NodeState::default() };
        let mut placement = Placement::new(NodeId(2), Some(NodeId(1)), now);
        placement.shards = moved(
            &ShardTable { shards: Vec::new() },
            &rebalance(&ShardTable { shards: Vec::new() }, &equal_weights(&[1])),
        );
        placement.nodes = vec![row(1, true), row(2, false)];
        let heard = BTreeMap::from([(NodeId(2), seen_at(now, 8))]);
        // The previous leader was the only node up, and is lost.
        let first = placement.next_change(Some(NodeId(1)), &heard, now);
        let Some(Command::NodeUp { node: NodeId(2), shards, .. }) = first else { panic!("{first:?}") };
        assert_eq!(shards.len(), 128, "node 2 takes its half at once");
        placement.nodes = vec![row(1, true), NodeState { incarnation: 8, ..row(2, true) }];
        let Some(Command::NodeLost { node: NodeId(1), shards }) = placement.next_change(Some(NodeId(1)), &heard, now)
        else {
            panic!("node 1 is lost now");
        };
        assert_eq!(shards.len(), 256);
    }

    #[test]
    fn node_marked_lost_stays_lost_until_fenced() {
        let now = campanile_seam::Clock::system().instant();
        let late = now + Duration::from_secs(5);
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, fence: Token(40) };
        let mut placement = Placement::new(NodeId(1), None, now);
        placement.nodes = vec![row(1), row(2)];
        let heard = |second| BTreeMap::from([(NodeId(1), seen_at(late, 7)), (NodeId(2), seen_at(second, 7))]);
        let lost = |placement: &Placement, second| placement.find_lost(&heard(second), Duration::from_secs(1), late);
        assert_eq!(lost(&placement, late), None);
        assert_eq!(lost(&placement, now), Some(NodeId(2)));
        placement.mark_lost(NodeId(2));
        assert_eq!(lost(&placement, late), Some(NodeId(2)), "heartbeats resumed, but the fence is in flight");
        assert!(placement.is_up_with_fence(NodeId(2), Token(40)));
        placement.nodes[1].fence = Token(41);
        assert!(!placement.is_up_with_fence(NodeId(2), Token(40)));
    }

    #[test]
    fn draining_node_gives_up_its_shards() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, ..NodeState::default() };
        let nodes = [1, 2, 3].map(NodeId);
        let none = ShardTable { shards: Vec::new() };
        let mut placement = Placement::new(NodeId(1), None, now);
        placement.nodes = vec![row(1), row(2), row(3)];
        placement.shards = moved(&none, &rebalance(&none, &equal_weights(&[1, 2, 3])));
        let heard = |leaving: &[u64]| -> BTreeMap<NodeId, PeerStatus> {
            nodes.map(|id| (id, PeerStatus { draining: leaving.contains(&id.0), ..seen_at(now, 7) })).into()
        };
        assert_eq!(placement.next_change(None, &heard(&[]), now), None);
        let Some(Command::MoveShards { shards }) = placement.next_change(None, &heard(&[2]), now) else {
            panic!("the shards of node 2 should move");
        };
        placement.shards = moved(&placement.shards, &shards);
        assert_eq!([1, 2, 3].map(|node| owned(&placement.shards, node)), [128, 0, 128]);
        assert_eq!(placement.next_change(None, &heard(&[2]), now), None, "the shards move only once");
        // A draining node gets no shards back, whichever other node leaves or joins.
        let Some(Command::NodeLost { shards, .. }) = placement.next_change(Some(NodeId(3)), &heard(&[2]), now) else {
            panic!("node 3 is lost");
        };
        assert_eq!(owned(&moved(&placement.shards, &shards), 1), 256);
        placement.nodes[1].up = false;
        assert_eq!(placement.next_change(None, &heard(&[2]), now), None, "a lost node that drains does not come back");
        // If all nodes drain, nothing moves.
        assert_eq!(placement.next_change(None, &heard(&[1, 2, 3]), now), None);
    }

    #[test]
    fn a_newcomer_gets_shards_when_it_has_caught_up() {
        let now = campanile_seam::Clock::system().instant();
        let mut placement = Placement::new(NodeId(1), None, now);
        placement.nodes = vec![NodeState { id: NodeId(1), incarnation: 7, up: true, ..NodeState::default() }];
        let mut arrival = |drains| {
            let newcomer = PeerStatus { draining: drains, ..seen_at(now, 8) };
            placement.node_up_command(&BTreeMap::from([(NodeId(1), seen_at(now, 7)), (NodeId(2), newcomer)]), now)
        };
        assert_eq!(arrival(true), None);
        let up = arrival(false);
        assert!(matches!(&up, Some(Command::NodeUp { node: NodeId(2), shards, .. }) if !shards.is_empty()), "{up:?}");
    }

    #[test]
    fn lagging_restarted_node_gives_up_shards_once_fenced() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id, incarnation, up| NodeState { id: NodeId(id), incarnation, up, ..NodeState::default() };
        let none = ShardTable { shards: Vec::new() };
        let mut placement = Placement::new(NodeId(1), None, now);
        placement.shards = moved(&none, &rebalance(&none, &equal_weights(&[1, 2])));
        let mut next = |stored: NodeState, shards: &[(ShardId, NodeId)]| {
            placement.nodes = vec![row(1, 7, true), stored];
            placement.shards = moved(&placement.shards, shards);
            let behind = PeerStatus { draining: true, ..seen_at(now, 8) };
            let mut heard = BTreeMap::from([(NodeId(1), seen_at(now, 7)), (NodeId(2), behind)]);
            placement.ignore_drain_of_restarted(&mut heard);
            placement.next_change(None, &heard, now)
        };
        let back = Command::NodeUp { node: NodeId(2), incarnation: 8, shards: Vec::new() };
        assert_eq!(next(row(2, 7, true), &[]), Some(back));
        let Some(Command::MoveShards { shards }) = next(row(2, 8, true), &[]) else {
            panic!("other nodes should take its shards")
        };
        assert_eq!(shards.len(), 128);
        assert_eq!(next(row(2, 7, false), &shards), None, "a lost node comes back only when it has caught up");
    }

    #[test]
    fn silent_node_gets_no_shards() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, ..NodeState::default() };
        let none = ShardTable { shards: Vec::new() };
        let mut placement = Placement::new(NodeId(2), Some(NodeId(1)), now);
        placement.nodes = vec![row(1), row(2), row(3), row(4)];
        placement.shards = moved(&none, &rebalance(&none, &equal_weights(&[1, 2, 3])));
        // The previous leader is draining. Node 4 stopped under it, and has never sent this leader a heartbeat.
        let heard: BTreeMap<NodeId, PeerStatus> = [(1, 7), (2, 7), (3, 7), (4, 0)]
            .map(|(id, incarnation)| (NodeId(id), PeerStatus { draining: id == 1, ..seen_at(now, incarnation) }))
            .into();
        let Some(Command::MoveShards { shards }) = placement.next_change(None, &heard, now) else {
            panic!("the shards of node 1 move");
        };
        placement.shards = moved(&placement.shards, &shards);
        assert_eq!([1, 2, 3, 4].map(|node| owned(&placement.shards, node)), [0, 128, 128, 0]);
        assert_eq!(placement.next_change(None, &heard, now), None, "the shards move only once");
        // All responsive nodes are draining, so they keep their shards.
        let heard =
            heard.into_iter().map(|(id, peer)| (id, PeerStatus { draining: peer.incarnation != 0, ..peer })).collect();
        assert_eq!(placement.next_change(None, &heard, now), None);
    }

    #[test]
    fn silent_node_causes_no_moves_between_other_nodes() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, ..NodeState::default() };
        let none = ShardTable { shards: Vec::new() };
        let mut placement = Placement::new(NodeId(3), None, now);
        placement.nodes = vec![row(1), row(2), row(3)];
        // Node 2 has a low weight, which this leader does not know yet.
        let offered = Weights::from([(NodeId(1), 100), (NodeId(2), 7), (NodeId(3), 100)]);
        placement.shards = moved(&none, &rebalance(&none, &offered));
        assert_eq!([1, 2, 3].map(|node| owned(&placement.shards, node)), [124, 8, 124]);
        let heard = BTreeMap::from([(NodeId(1), seen_at(now, 8)), (NodeId(3), seen_at(now, 7))]);
        let back = Command::NodeUp { node: NodeId(1), incarnation: 8, shards: Vec::new() };
        assert_eq!(placement.next_change(None, &heard, now), Some(back));
    }

    #[test]
    fn live_member_that_is_not_up_is_marked_up() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id, incarnation, up| NodeState { id: NodeId(id), incarnation, up, ..NodeState::default() };
        let peer = seen_at(now, 8);
        let cases = [
            (row(3, 8, true), peer, 0, true),
            (row(2, 8, false), peer, 0, true),
            (row(2, 7, true), peer, 0, true),
            (row(2, 8, true), peer, 0, false),
            (row(3, 8, true), peer, 999, true),
            (row(3, 8, true), peer, 1000, false),
            (row(3, 8, true), PeerStatus { incarnation: 0, ..peer }, 0, false),
            (row(3, 8, true), PeerStatus { is_member: false, ..peer }, 0, false),
            (row(3, 8, true), PeerStatus { draining: true, ..peer }, 0, false),
        ];
        for (stored, peer, millis, expected) in cases {
            let case = format!("{stored:?}, {peer:?}, {millis} ms ago");
            let later = now + Duration::from_millis(millis);
            let mut placement = Placement::new(NodeId(1), None, now);
            placement.nodes = vec![row(1, 7, true), stored];
            let heard = BTreeMap::from([(NodeId(1), seen_at(later, 7)), (NodeId(2), peer)]);
            let arrival = placement.node_up_command(&heard, later);
            let is_node_2_up = matches!(arrival, Some(Command::NodeUp { node: NodeId(2), incarnation: 8, .. }));
            assert_eq!((is_node_2_up, arrival.is_some()), (expected, expected), "{case}");
        }
    }

    #[test]
    fn shards_are_rebalanced_only_while_all_nodes_respond() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, ..NodeState::default() };
        let none = ShardTable { shards: Vec::new() };
        let mut placement = Placement::new(NodeId(1), None, now);
        placement.nodes = vec![row(1), row(2)];
        placement.shards = moved(&none, &rebalance(&none, &equal_weights(&[1])));
        for (millis, expected) in [(499, Some(128)), (500, None)] {
            let later = now + Duration::from_millis(millis);
            let heard = BTreeMap::from([(NodeId(1), seen_at(later, 7)), (NodeId(2), seen_at(now, 7))]);
            let moves = placement.next_change(None, &heard, later).map(|command| match command {
                Command::MoveShards { shards } => shards.len(),
                command => panic!("{command:?}"),
            });
            assert_eq!(moves, expected, "last seen {millis} ms ago");
        }
    }

    #[test]
    fn level_is_raised_when_every_member_supports_it() {
        let now = campanile_seam::Clock::system().instant();
        let supporting = |knows| PeerStatus { max_level: knows, ..seen_at(now, 7) };
        let newest = Level::NEWEST;
        let oldest = Level::OLDEST_SERVED;
        // The current level, the other node's status, and the expected level.
        let cases = [
            (oldest, supporting(newest), newest),
            (oldest, supporting(oldest), oldest),
            (oldest, PeerStatus { incarnation: 0, ..supporting(newest) }, oldest),
            (oldest, PeerStatus { is_member: false, ..supporting(oldest) }, newest),
            (newest, supporting(newest.next()), newest),
        ];
        for (from, peer, to) in cases {
            let heard = BTreeMap::from([(NodeId(1), supporting(newest.next())), (NodeId(2), peer)]);
            assert_eq!(raise_level(from, &heard, now), raises(from, to), "from {from}: {peer:?}");
        }
    }

    #[test]
    fn the_level_waits_for_a_member_that_has_fallen_silent() {
        let stopped_at = campanile_seam::Clock::system().instant();
        let raise = |now| {
            let peers = [(NodeId(1), seen_at(now, 1)), (NodeId(2), seen_at(stopped_at, 2))].into();
            raise_level(Level::OLDEST_SERVED, &peers, now)
        };
        assert_eq!(raise(stopped_at), [Command::RaiseLevel { to: Level::NEWEST }]);
        assert_eq!(raise(stopped_at + Duration::from_secs(1)), []);
    }

    #[test]
    fn a_shard_without_an_owner_is_noticed() {
        let mut placement = Placement::new(NodeId(1), None, campanile_seam::Clock::system().instant());
        assert!(!placement.every_shard_has_an_owner(), "the tables have not been read yet");
        let mut moves = rebalance(&placement.shards, &equal_weights(&[1, 2]));
        placement.shards = moved(&placement.shards, &moves);
        assert!(placement.every_shard_has_an_owner());
        moves[9].1 = NodeId(0);
        placement.shards = moved(&placement.shards, &moves);
        assert!(!placement.every_shard_has_an_owner());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn changes_are_proposed_one_at_a_time_from_current_tables() {
        let node = OneNode::start().await;
        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let mut placement = Placement::new(NodeId(1), None, context.clock.instant());
        let mut tick = |placement: &mut Placement| {
            placement.tick(&context, &mut proposals).unwrap();
            drain_commands(&context, &mut proposals)
        };
        // The tables have the node under another incarnation.
        let arrival = tick(&mut placement);
        assert!(matches!(arrival[..], [Command::NodeUp { node: NodeId(1), .. }]), "{arrival:?}");
        assert_eq!(tick(&mut placement), [], "the change is in flight");
        placement.on_proposal_finished();
        assert_eq!(tick(&mut placement), arrival, "the change was not committed");
        for command in arrival {
            node.write(command).await;
        }
        placement.on_proposal_finished();
        assert_eq!(tick(&mut placement), []);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pending_loss_clears_when_the_tables_show_the_fence() {
        let node = OneNode::start().await;
        let context = leader_context(&node);
        let mut proposals = Proposals::default();
        let up = |id, incarnation| Command::NodeUp { node: NodeId(id), incarnation, shards: Vec::new() };
        node.write(up(1, node.replica.incarnation())).await;
        // This node has led for an hour without a heartbeat from node 2.
        let since = context.clock.instant() - Duration::from_secs(3600);
        let mut placement = Placement::new(NodeId(1), None, since);
        let mut tick = |placement: &mut Placement| {
            placement.tick(&context, &mut proposals).unwrap();
            drain_commands(&context, &mut proposals)
        };
        assert_eq!(tick(&mut placement), []);
        node.write(up(2, 1)).await;
        assert_eq!(tick(&mut placement), [], "no effect has reported a change of the tables");
        placement.on_shards_moved();
        let loss = tick(&mut placement);
        assert!(matches!(loss[..], [Command::NodeLost { node: NodeId(2), .. }]), "{loss:?}");
        assert_eq!(placement.pending_loss.map(|(lost, _)| lost), Some(NodeId(2)));
        for command in loss {
            node.write(command).await;
        }
        placement.on_proposal_finished();
        assert_eq!((tick(&mut placement), placement.pending_loss), (Vec::new(), None));
        node.stop().await;
    }

    #[test]
    fn silent_nodes_shards_go_to_nodes_with_weight() {
        let now = campanile_seam::Clock::system().instant();
        let later = now + SUSPECT_AFTER;
        let placement = Placement::new(NodeId(1), None, now);
        let heard = [(1, later), (2, later), (3, now)].map(|(id, at)| (NodeId(id), seen_at(at, 7))).into();
        for (weights, expected) in [([1, 0, 1], [256, 0, 0]), ([0, 0, 1], [128, 128, 0]), ([1, 1, 0], [128, 128, 0])] {
            let moves = placement.moves(&(1..).map(NodeId).zip(weights).collect(), &heard, later);
            let table = moved(&placement.shards, &moves);
            assert_eq!([1, 2, 3].map(|node| owned(&table, node)), expected, "{weights:?}");
        }
    }
}
