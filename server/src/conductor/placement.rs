//! Who delivers what: nodes that are heard from get shards, the shards of a lost node move to the others. Every change
//! is an entry of the log with a new epoch, and fences the attempts of the node it takes shards from.
//!
//! A node is lost when its lease has certainly ended: it has not been heard for longer than the lease it was granted.
//! From the moment this is decided it is granted nothing until the log has fenced it, even if it is heard again meanwhile.
//! The leader before this one is lost sooner, because its lease was its leadership, and that has ended; but once it has
//! been heard it is a node like others. A node that was removed from the cluster gets no lease from then on, and is lost
//! like one that has fallen silent at that moment.
//!
//! A node that is about to stop gives up its shards and is not fenced: it delivers what it has been given. One that was
//! lost and is far behind is up again when it has caught up. How many each gets is the business of
//! [`shares`](super::shares).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use campanile_model::{Command, Level, NodeId, NodeState, ShardId, ShardOwner, ShardTable, Token};
use campanile_raft::{Heard, Lane, Offer, Replica};
use campanile_seam::{bound, planted};
use campanile_store::StoreError;

use super::shares::{Relief, Shares, is_uneven, rebalance_without};
use super::{Context, From, Proposal, proposals::Proposals};

/// A node heard within this time is there.
const FRESH: Duration = Duration::from_secs(1);
/// One that has been silent for so long may be gone: it gets no more than it has.
const SILENT: Duration = Duration::from_millis(500);
/// How long a new leader waits for the one before it to be heard.
const PREVIOUS_LEADER_GRACE: Duration = Duration::from_millis(200);

pub(crate) struct Placement {
    node: NodeId,
    previous_leader: Option<NodeId>,
    /// When this reign began.
    since: Instant,
    /// One change at a time, so that each is made from the tables the last one left.
    in_flight: bool,
    /// The tables have to be read again before the next change.
    stale: bool,
    nodes: Vec<NodeState>,
    shards: ShardTable,
    /// Index of these tables.
    tables_at: u64,
    relief: Relief,
    /// The node whose loss has been proposed, and its fence before: lost it is until the fence has moved.
    given_up: Option<(NodeId, Token)>,
}

impl Placement {
    pub fn new(node: NodeId, previous_leader: Option<NodeId>, now: Instant) -> Self {
        Self {
            node,
            previous_leader,
            since: now,
            in_flight: false,
            stale: true,
            nodes: Vec::new(),
            shards: ShardTable { shards: Vec::new() },
            tables_at: 0,
            relief: Relief::default(),
            given_up: None,
        }
    }

    pub fn every_shard_has_an_owner(&self) -> bool {
        !self.shards.shards.is_empty() && self.shards.shards.iter().all(|shard| shard.owner != NodeId(0))
    }

    pub fn shards_moved(&mut self) {
        self.stale = true;
    }

    pub fn finished(&mut self) {
        self.in_flight = false;
        self.stale = true;
    }

    pub fn tick(&mut self, context: &Context, proposals: &mut Proposals) -> Result<(), StoreError> {
        if self.stale {
            let view = context.replica.store().view();
            self.nodes = view.nodes()?;
            self.shards = view.shards()?;
            self.tables_at = view.index();
            self.given_up = self.given_up.filter(|given_up| self.is_up_under(*given_up));
            self.stale = false;
        }
        let replica = &context.replica;
        let now = context.clock.instant();
        let lost = self.lost(&self.heard(replica, now), replica.lost_after(), now);
        // Leases go to the nodes that are up in the tables, and from here on not to the one that is lost.
        let holders = self.nodes.iter().filter(|node| node.up && Some(node.id) != lost);
        replica.grant_leases(holders.map(|node| (node.id, node.incarnation)).collect(), self.tables_at);
        // Asked again: until it was off the list a beat may have been answered, and then it is not lost.
        let heard = self.heard(replica, now);
        if self.in_flight || lost != self.lost(&heard, replica.lost_after(), now) {
            return Ok(());
        }
        let change = self.change(lost, &heard, now);
        if let Some(Command::NodeLost { node, .. }) = change {
            self.give_up(node);
        }
        let commands = change.map_or_else(|| raise(replica.levels().current(), &heard), |change| vec![change]);
        if !commands.is_empty() {
            self.in_flight = true;
            proposals.push(Proposal {
                lane: Lane::Fire,
                commands,
                from: From::Placement,
                first_due: None,
                dues: Vec::new(),
                decided_at: None,
            });
        }
        Ok(())
    }

    /// Who was heard when; the leader hears itself.
    fn heard(&self, replica: &Replica, now: Instant) -> BTreeMap<NodeId, Heard> {
        let mut heard = replica.heard();
        let (incarnation, drains) = (replica.incarnation(), replica.drains());
        let us = Heard {
            at: now,
            incarnation,
            number: 0,
            ahead_us: Some(0),
            measured_at: now,
            is_member: true,
            drains,
            offer: replica.offered(),
            knows: replica.levels().newest(),
        };
        heard.insert(self.node, us);
        self.take_back(&mut heard);
        heard
    }

    /// A node that has started again before it was lost is up again at once, with what it had, whatever it says: that
    /// fences what it was sending before. From then on it counts that it is far behind, or about to stop.
    fn take_back(&self, heard: &mut BTreeMap<NodeId, Heard>) {
        for node in self.nodes.iter().filter(|node| node.up) {
            if let Some(heard) = heard.get_mut(&node.id) {
                heard.drains &= heard.incarnation == node.incarnation;
            }
        }
    }

    /// What is to change next. While no other node is up there is nobody to give a lost one's shards to: fires would go on
    /// naming it as the owner, after its fence. So another one comes first.
    fn change(&mut self, lost: Option<NodeId>, heard: &BTreeMap<NodeId, Heard>, now: Instant) -> Option<Command> {
        match lost {
            Some(lost) if self.nodes.iter().any(|node| node.up && node.id != lost) => Some(self.loss(lost, heard, now)),
            _ if self.has_yet_to_look(now) => None,
            _ => self.arrival(heard, now).or_else(|| self.balance(heard, lost, now)),
        }
    }

    /// Requests may come before the first node is up. In simulation, where a leader looks in no time, they can only
    /// while a bound has it wait.
    fn has_yet_to_look(&self, now: Instant) -> bool {
        let looks_after = bound!(FirstOwners, Duration::ZERO);
        now.saturating_duration_since(self.since) < looks_after && self.nodes.iter().all(|node| !node.up)
    }

    fn give_up(&mut self, lost: NodeId) {
        let (early, left) = (planted!(LeaseBeforeFence), planted!(LostNodeGivenShards));
        if early || left {
            return;
        }
        let row = self.nodes.iter().find(|node| node.id == lost);
        self.given_up = row.map(|row| (row.id, row.fence));
    }

    fn is_up_under(&self, (node, fence): (NodeId, Token)) -> bool {
        self.nodes.iter().any(|row| row.id == node && row.up && row.fence == fence)
    }

    /// How long the node has not been heard. One that is not in the table has been removed: since when is not known if
    /// another leader saw it, so it is counted from the beginning of this reign.
    fn silent(&self, heard: &BTreeMap<NodeId, Heard>, node: NodeId, now: Instant) -> Duration {
        now.saturating_duration_since(heard.get(&node).map_or(self.since, |heard| heard.at))
    }

    /// A node that is heard from, and to stay, but is not up, or is up under another incarnation. One that is
    /// far behind does not say that it stays before it has caught up.
    fn arrival(&mut self, heard: &BTreeMap<NodeId, Heard>, now: Instant) -> Option<Command> {
        let is_up = |id: NodeId, incarnation: u64| {
            self.nodes.iter().any(|node| node.id == id && node.up && node.incarnation == incarnation)
        };
        let (&node, arrived) = heard
            .iter()
            .filter(|(_, heard)| heard.incarnation != 0 && heard.is_member && !heard.drains)
            .find(|(id, it)| self.silent(heard, **id, now) < FRESH && !is_up(**id, it.incarnation))?;
        let incarnation = arrived.incarnation;
        let up = self.nodes.iter().filter(|node| node.up).map(|node| node.id).chain([node]).collect();
        let shares = self.shares(up, heard, now);
        let shards = self.moves(&shares, heard, now);
        tracing::info!(%node, shards = shards.len(), "node is up");
        Some(Command::NodeUp { node, incarnation, shards })
    }

    /// What each node is to take beside the others: those that stay, or all if none does.
    fn shares(&mut self, up: Vec<NodeId>, heard: &BTreeMap<NodeId, Heard>, now: Instant) -> Shares {
        let offer = |node: &NodeId| heard.get(node).map_or_else(Offer::default, |heard| heard.offer);
        let offers = staying(up, heard).into_iter().map(|node| (node, offer(&node))).collect();
        self.relief.shares(&offers, now)
    }

    fn is_there(&self, heard: &BTreeMap<NodeId, Heard>, node: NodeId, now: Instant) -> bool {
        heard.get(&node).is_some_and(|it| it.incarnation != 0) && self.silent(heard, node, now) < SILENT
    }

    /// The fewest moves after which nobody has more than its due. A node that is not heard gets none: it may have stopped under
    /// the leader before this one, and is up in the tables until its lease has ended.
    fn moves(&self, shares: &Shares, heard: &BTreeMap<NodeId, Heard>, now: Instant) -> Vec<(ShardId, NodeId)> {
        let silent = shares.keys().copied().filter(|node| !self.is_there(heard, *node, now)).collect();
        rebalance_without(&self.shards, shares, &silent)
    }

    /// Shards of nodes that are about to stop go to those that stay, if any does; and some of one that has clearly too many.
    fn balance(&mut self, heard: &BTreeMap<NodeId, Heard>, lost: Option<NodeId>, now: Instant) -> Option<Command> {
        let up: Vec<NodeId> =
            self.nodes.iter().filter(|node| node.up && Some(node.id) != lost).map(|node| node.id).collect();
        if up.is_empty() {
            return None;
        }
        // A new leader does not know yet what those offer that it has not heard.
        let are_heard = up.iter().all(|node| self.is_there(heard, *node, now));
        let shares = self.shares(up, heard, now);
        let leaves = |shard: &ShardOwner| !shares.contains_key(&shard.owner) && drains(heard, shard.owner);
        let is_uneven = are_heard && is_uneven(&self.shards, &shares);
        // The leader before this one may have been the first of all that stop: it seems to stay until it is lost.
        let somebody_stays = shares.keys().any(|node| self.is_there(heard, *node, now));
        if !(is_uneven || somebody_stays && self.shards.shards.iter().any(leaves)) {
            return None;
        }
        let shards = self.moves(&shares, heard, now);
        tracing::info!(shards = shards.len(), ?shares, "shards move to nodes that have room for them");
        Some(Command::MoveShards { shards })
    }

    /// A node that is up in the tables, but whose lease has ended.
    fn lost(&self, heard: &BTreeMap<NodeId, Heard>, lost_after: Duration, now: Instant) -> Option<NodeId> {
        if let Some((given_up, _)) = self.given_up {
            return Some(given_up);
        }
        let is_lost = |node: NodeId| {
            let never_heard = heard.get(&node).is_none_or(|heard| heard.incarnation == 0);
            let led_before = Some(node) == self.previous_leader && never_heard;
            self.silent(heard, node, now) > if led_before { PREVIOUS_LEADER_GRACE } else { lost_after }
        };
        self.nodes.iter().filter(|node| node.up).map(|node| node.id).find(|node| is_lost(*node))
    }

    fn loss(&mut self, lost: NodeId, heard: &BTreeMap<NodeId, Heard>, now: Instant) -> Command {
        let up = self.nodes.iter().filter(|node| node.up && node.id != lost).map(|node| node.id).collect();
        let shares = self.shares(up, heard, now);
        let shards = self.moves(&shares, heard, now);
        tracing::warn!(node = %lost, shards = shards.len(), "node is lost; its shards move");
        Command::NodeLost { node: lost, shards }
    }
}

/// The cluster goes on to the highest feature level that every member, learners too, has said that it knows. All steps are in one
/// entry: a request that waits for one of them would else be served as a build of long ago served it.
fn raise(current: Level, heard: &BTreeMap<NodeId, Heard>) -> Vec<Command> {
    let is_known = |to: &Level| {
        let knows = |heard: &Heard| heard.incarnation != 0 && heard.knows >= *to || planted!(LevelRaisedAlone);
        heard.values().filter(|heard| heard.is_member).all(knows)
    };
    let steps: Vec<Level> = (current.next().0..=Level::NEWEST.0).map(Level).take_while(is_known).collect();
    if let Some(level) = steps.last() {
        tracing::info!(%level, "every member knows it: the cluster's feature level is raised");
    }
    steps.into_iter().map(|to| Command::RaiseLevel { to }).collect()
}

fn drains(heard: &BTreeMap<NodeId, Heard>, node: NodeId) -> bool {
    heard.get(&node).is_some_and(|heard| heard.drains)
}

/// Those of these nodes that are not about to stop; all of them if all are.
fn staying(nodes: Vec<NodeId>, heard: &BTreeMap<NodeId, Heard>) -> Vec<NodeId> {
    let stay: Vec<NodeId> = nodes.iter().copied().filter(|node| !drains(heard, *node)).collect();
    if stay.is_empty() { nodes } else { stay }
}

#[cfg(test)]
mod tests {
    use super::super::shares::{rebalance, tests::moved};
    use super::super::testing::{conducting, proposed};
    use super::*;
    use crate::testing::OneNode;

    fn heard_at(at: Instant, incarnation: u64) -> Heard {
        Heard {
            at,
            incarnation,
            number: 0,
            ahead_us: None,
            measured_at: at,
            is_member: true,
            drains: false,
            offer: Offer::default(),
            knows: Level::NEWEST,
        }
    }

    fn alike(nodes: &[u64]) -> Shares {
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
        let mut membership = Placement::new(NodeId(1), None, at(0));
        membership.nodes = vec![row(1), row(2)];
        let lost_after = Duration::from_millis(1000);
        let lost = |heard: &BTreeMap<NodeId, Heard>, now| {
            let heard = heard.clone().into_iter().chain([(NodeId(1), heard_at(now, 7))]).collect();
            membership.lost(&heard, lost_after, now)
        };
        let removed = |at| Heard { is_member: false, ..heard_at(at, 7) };
        // Removed while this node led, and by the leader before it.
        let seen = BTreeMap::from([(NodeId(2), removed(at(5000)))]);
        for (heard, removed_at) in [(seen, 5000), (BTreeMap::new(), 0)] {
            assert_eq!(lost(&heard, at(removed_at + 1000)), None);
            assert_eq!(lost(&heard, at(removed_at + 1001)), Some(NodeId(2)));
        }
        // It does not come back, whatever it says of itself.
        let again = BTreeMap::from([(NodeId(2), Heard { incarnation: 8, ..removed(at(5000)) })]);
        assert!(membership.arrival(&again, at(5000)).is_none());
    }

    #[test]
    fn the_leader_before_is_lost_soon_until_it_has_been_heard() {
        let now = campanile_seam::Clock::system().instant();
        let at = |ms| now + Duration::from_millis(ms);
        let mut membership = Placement::new(NodeId(1), Some(NodeId(2)), at(0));
        membership.nodes = vec![NodeState { id: NodeId(2), incarnation: 7, up: true, ..NodeState::default() }];
        let lost_after = Duration::from_millis(1000);
        let heard = |ms, incarnation| BTreeMap::from([(NodeId(2), heard_at(at(ms), incarnation))]);
        let grace = PREVIOUS_LEADER_GRACE.as_millis() as u64;
        assert_eq!(membership.lost(&heard(0, 0), lost_after, at(grace)), None);
        assert_eq!(membership.lost(&heard(0, 0), lost_after, at(grace + 1)), Some(NodeId(2)));
        // Heard now and then, it would be lost and come back again and again.
        assert_eq!(membership.lost(&heard(50, 7), lost_after, at(1050)), None);
        assert_eq!(membership.lost(&heard(50, 7), lost_after, at(1051)), Some(NodeId(2)));
    }

    #[test]
    fn no_shard_is_left_with_a_fenced_node() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id, up| NodeState { id: NodeId(id), incarnation: 7, up, ..NodeState::default() };
        let mut membership = Placement::new(NodeId(2), Some(NodeId(1)), now);
        membership.shards =
            moved(&ShardTable { shards: Vec::new() }, &rebalance(&ShardTable { shards: Vec::new() }, &alike(&[1])));
        membership.nodes = vec![row(1, true), row(2, false)];
        let heard = BTreeMap::from([(NodeId(2), heard_at(now, 8))]);
        // The leader before was the only one up, and is lost.
        let first = membership.change(Some(NodeId(1)), &heard, now);
        let Some(Command::NodeUp { node: NodeId(2), shards, .. }) = first else { panic!("{first:?}") };
        assert_eq!(shards.len(), 128, "it takes its part at once");
        membership.nodes = vec![row(1, true), NodeState { incarnation: 8, ..row(2, true) }];
        let Some(Command::NodeLost { node: NodeId(1), shards }) = membership.change(Some(NodeId(1)), &heard, now)
        else {
            panic!("node 1 is lost now");
        };
        assert_eq!(shards.len(), 256);
    }

    #[test]
    fn who_is_given_up_is_lost_until_it_is_fenced() {
        let now = campanile_seam::Clock::system().instant();
        let late = now + Duration::from_secs(5);
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, fence: Token(40) };
        let mut membership = Placement::new(NodeId(1), None, now);
        membership.nodes = vec![row(1), row(2)];
        let heard = |second| BTreeMap::from([(NodeId(1), heard_at(late, 7)), (NodeId(2), heard_at(second, 7))]);
        let lost = |membership: &Placement, second| membership.lost(&heard(second), Duration::from_secs(1), late);
        assert_eq!(lost(&membership, late), None);
        assert_eq!(lost(&membership, now), Some(NodeId(2)));
        membership.give_up(NodeId(2));
        assert_eq!(lost(&membership, late), Some(NodeId(2)), "it is heard, and its fence is on its way");
        assert!(membership.is_up_under((NodeId(2), Token(40))));
        membership.nodes[1].fence = Token(41);
        assert!(!membership.is_up_under((NodeId(2), Token(40))));
    }

    #[test]
    fn a_node_that_is_about_to_stop_gives_up_its_shards() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, ..NodeState::default() };
        let nodes = [1, 2, 3].map(NodeId);
        let none = ShardTable { shards: Vec::new() };
        let mut membership = Placement::new(NodeId(1), None, now);
        membership.nodes = vec![row(1), row(2), row(3)];
        membership.shards = moved(&none, &rebalance(&none, &alike(&[1, 2, 3])));
        let heard = |leaving: &[u64]| -> BTreeMap<NodeId, Heard> {
            nodes.map(|id| (id, Heard { drains: leaving.contains(&id.0), ..heard_at(now, 7) })).into()
        };
        assert_eq!(membership.change(None, &heard(&[]), now), None);
        let Some(Command::MoveShards { shards }) = membership.change(None, &heard(&[2]), now) else {
            panic!("its shards move");
        };
        membership.shards = moved(&membership.shards, &shards);
        assert_eq!([1, 2, 3].map(|node| owned(&membership.shards, node)), [128, 0, 128]);
        assert_eq!(membership.change(None, &heard(&[2]), now), None, "once");
        // It does not get any back, no matter who else goes or comes.
        let Some(Command::NodeLost { shards, .. }) = membership.change(Some(NodeId(3)), &heard(&[2]), now) else {
            panic!("node 3 is lost");
        };
        assert_eq!(owned(&moved(&membership.shards, &shards), 1), 256);
        membership.nodes[1].up = false;
        assert_eq!(membership.change(None, &heard(&[2]), now), None, "lost, it does not come back");
        // Where nobody stays nothing moves.
        assert_eq!(membership.change(None, &heard(&[1, 2, 3]), now), None);
    }

    #[test]
    fn a_newcomer_gets_shards_when_it_has_caught_up() {
        let now = campanile_seam::Clock::system().instant();
        let mut membership = Placement::new(NodeId(1), None, now);
        membership.nodes = vec![NodeState { id: NodeId(1), incarnation: 7, up: true, ..NodeState::default() }];
        let mut arrival = |drains| {
            let newcomer = Heard { drains, ..heard_at(now, 8) };
            membership.arrival(&BTreeMap::from([(NodeId(1), heard_at(now, 7)), (NodeId(2), newcomer)]), now)
        };
        assert_eq!(arrival(true), None);
        let up = arrival(false);
        assert!(matches!(&up, Some(Command::NodeUp { node: NodeId(2), shards, .. }) if !shards.is_empty()), "{up:?}");
    }

    #[test]
    fn who_starts_again_far_behind_gives_its_shards_up_once_it_is_fenced() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id, incarnation, up| NodeState { id: NodeId(id), incarnation, up, ..NodeState::default() };
        let none = ShardTable { shards: Vec::new() };
        let mut membership = Placement::new(NodeId(1), None, now);
        membership.shards = moved(&none, &rebalance(&none, &alike(&[1, 2])));
        let mut next = |known: NodeState, shards: &[(ShardId, NodeId)]| {
            membership.nodes = vec![row(1, 7, true), known];
            membership.shards = moved(&membership.shards, shards);
            let behind = Heard { drains: true, ..heard_at(now, 8) };
            let mut heard = BTreeMap::from([(NodeId(1), heard_at(now, 7)), (NodeId(2), behind)]);
            membership.take_back(&mut heard);
            membership.change(None, &heard, now)
        };
        let back = Command::NodeUp { node: NodeId(2), incarnation: 8, shards: Vec::new() };
        assert_eq!(next(row(2, 7, true), &[]), Some(back));
        let Some(Command::MoveShards { shards }) = next(row(2, 8, true), &[]) else { panic!("others take its shards") };
        assert_eq!(shards.len(), 128);
        assert_eq!(next(row(2, 7, false), &shards), None, "lost, it comes when it has caught up");
    }

    #[test]
    fn nothing_goes_to_a_node_that_is_not_heard() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, ..NodeState::default() };
        let none = ShardTable { shards: Vec::new() };
        let mut membership = Placement::new(NodeId(2), Some(NodeId(1)), now);
        membership.nodes = vec![row(1), row(2), row(3), row(4)];
        membership.shards = moved(&none, &rebalance(&none, &alike(&[1, 2, 3])));
        // The leader before this one is about to stop. Node 4 has stopped under it, and this one has never heard it.
        let heard: BTreeMap<NodeId, Heard> = [(1, 7), (2, 7), (3, 7), (4, 0)]
            .map(|(id, incarnation)| (NodeId(id), Heard { drains: id == 1, ..heard_at(now, incarnation) }))
            .into();
        let Some(Command::MoveShards { shards }) = membership.change(None, &heard, now) else {
            panic!("the shards of node 1 move");
        };
        membership.shards = moved(&membership.shards, &shards);
        assert_eq!([1, 2, 3, 4].map(|node| owned(&membership.shards, node)), [0, 128, 128, 0]);
        assert_eq!(membership.change(None, &heard, now), None, "once");
        // Those that are heard are all about to stop: they keep what they have.
        let heard = heard.into_iter().map(|(id, it)| (id, Heard { drains: it.incarnation != 0, ..it })).collect();
        assert_eq!(membership.change(None, &heard, now), None);
    }

    #[test]
    fn a_silent_node_has_nothing_move_between_the_others() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, ..NodeState::default() };
        let none = ShardTable { shards: Vec::new() };
        let mut membership = Placement::new(NodeId(3), None, now);
        membership.nodes = vec![row(1), row(2), row(3)];
        // Node 2 offers little, which this leader has yet to hear.
        let offered = Shares::from([(NodeId(1), 100), (NodeId(2), 7), (NodeId(3), 100)]);
        membership.shards = moved(&none, &rebalance(&none, &offered));
        assert_eq!([1, 2, 3].map(|node| owned(&membership.shards, node)), [124, 8, 124]);
        let heard = BTreeMap::from([(NodeId(1), heard_at(now, 8)), (NodeId(3), heard_at(now, 7))]);
        let back = Command::NodeUp { node: NodeId(1), incarnation: 8, shards: Vec::new() };
        assert_eq!(membership.change(None, &heard, now), Some(back));
    }

    #[test]
    fn who_is_heard_and_not_up_comes() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id, incarnation, up| NodeState { id: NodeId(id), incarnation, up, ..NodeState::default() };
        let it = heard_at(now, 8);
        let cases = [
            (row(3, 8, true), it, 0, true),
            (row(2, 8, false), it, 0, true),
            (row(2, 7, true), it, 0, true),
            (row(2, 8, true), it, 0, false),
            (row(3, 8, true), it, 999, true),
            (row(3, 8, true), it, 1000, false),
            (row(3, 8, true), Heard { incarnation: 0, ..it }, 0, false),
            (row(3, 8, true), Heard { is_member: false, ..it }, 0, false),
            (row(3, 8, true), Heard { drains: true, ..it }, 0, false),
        ];
        for (known, it, millis, comes) in cases {
            let told = format!("{known:?}, {it:?}, {millis} ms ago");
            let later = now + Duration::from_millis(millis);
            let mut membership = Placement::new(NodeId(1), None, now);
            membership.nodes = vec![row(1, 7, true), known];
            let heard = BTreeMap::from([(NodeId(1), heard_at(later, 7)), (NodeId(2), it)]);
            let arrival = membership.arrival(&heard, later);
            let is_its = matches!(arrival, Some(Command::NodeUp { node: NodeId(2), incarnation: 8, .. }));
            assert_eq!((is_its, arrival.is_some()), (comes, comes), "{told}");
        }
    }

    #[test]
    fn shards_are_evened_out_only_while_all_are_heard() {
        let now = campanile_seam::Clock::system().instant();
        let row = |id| NodeState { id: NodeId(id), incarnation: 7, up: true, ..NodeState::default() };
        let none = ShardTable { shards: Vec::new() };
        let mut membership = Placement::new(NodeId(1), None, now);
        membership.nodes = vec![row(1), row(2)];
        membership.shards = moved(&none, &rebalance(&none, &alike(&[1])));
        for (millis, expected) in [(499, Some(128)), (500, None)] {
            let later = now + Duration::from_millis(millis);
            let heard = BTreeMap::from([(NodeId(1), heard_at(later, 7)), (NodeId(2), heard_at(now, 7))]);
            let moves = membership.change(None, &heard, later).map(|command| match command {
                Command::MoveShards { shards } => shards.len(),
                command => panic!("{command:?}"),
            });
            assert_eq!(moves, expected, "heard {millis} ms ago");
        }
    }

    #[test]
    fn the_level_is_raised_when_every_member_knows_it() {
        let now = campanile_seam::Clock::system().instant();
        let knowing = |knows| Heard { knows, ..heard_at(now, 7) };
        let (newest, first) = (Level::NEWEST, Level::FIRST);
        // From where, what the other has said, and how far.
        let cases = [
            (first, knowing(newest), newest),
            (first, knowing(Level(4)), Level(4)),
            (Level(3), knowing(Level(4)), Level(4)),
            (Level(4), knowing(Level(4)), Level(4)),
            (newest, knowing(newest.next()), newest),
            (first, Heard { incarnation: 0, ..knowing(newest) }, first),
            (first, Heard { is_member: false, ..knowing(first) }, newest),
        ];
        for (from, it, to) in cases {
            let heard = BTreeMap::from([(NodeId(1), knowing(newest.next())), (NodeId(2), it)]);
            let steps: Vec<_> = (from.0 + 1..=to.0).map(|to| Command::RaiseLevel { to: Level(to) }).collect();
            assert_eq!(raise(from, &heard), steps, "from {from}: {it:?}");
        }
    }

    #[test]
    fn a_shard_without_an_owner_is_noticed() {
        let mut membership = Placement::new(NodeId(1), None, campanile_seam::Clock::system().instant());
        assert!(!membership.every_shard_has_an_owner(), "the tables have yet to be read");
        let mut moves = rebalance(&membership.shards, &alike(&[1, 2]));
        membership.shards = moved(&membership.shards, &moves);
        assert!(membership.every_shard_has_an_owner());
        moves[9].1 = NodeId(0);
        membership.shards = moved(&membership.shards, &moves);
        assert!(!membership.every_shard_has_an_owner());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn members_change_one_at_a_time_by_the_tables_as_they_are_then() {
        let node = OneNode::start().await;
        let (context, mut proposals) = (conducting(&node), Proposals::default());
        let mut membership = Placement::new(NodeId(1), None, context.clock.instant());
        let mut tick = |membership: &mut Placement| {
            membership.tick(&context, &mut proposals).unwrap();
            proposed(&context, &mut proposals)
        };
        // The tables know it by another incarnation.
        let arrival = tick(&mut membership);
        assert!(matches!(arrival[..], [Command::NodeUp { node: NodeId(1), .. }]), "{arrival:?}");
        assert_eq!(tick(&mut membership), [], "it is on its way");
        membership.finished();
        assert_eq!(tick(&mut membership), arrival, "it was not committed");
        for command in arrival {
            node.write(command).await;
        }
        membership.finished();
        assert_eq!(tick(&mut membership), []);
        node.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn who_is_lost_is_given_up_until_the_tables_say_that_it_is_fenced() {
        let node = OneNode::start().await;
        let (context, mut proposals) = (conducting(&node), Proposals::default());
        let up = |id, incarnation| Command::NodeUp { node: NodeId(id), incarnation, shards: Vec::new() };
        node.write(up(1, node.replica.incarnation())).await;
        // It has led for an hour, and has never heard node 2.
        let since = context.clock.instant() - Duration::from_secs(3600);
        let mut membership = Placement::new(NodeId(1), None, since);
        let mut tick = |membership: &mut Placement| {
            membership.tick(&context, &mut proposals).unwrap();
            proposed(&context, &mut proposals)
        };
        assert_eq!(tick(&mut membership), []);
        node.write(up(2, 1)).await;
        assert_eq!(tick(&mut membership), [], "nobody has said that the tables have changed");
        membership.shards_moved();
        let loss = tick(&mut membership);
        assert!(matches!(loss[..], [Command::NodeLost { node: NodeId(2), .. }]), "{loss:?}");
        assert_eq!(membership.given_up.map(|(lost, _)| lost), Some(NodeId(2)));
        for command in loss {
            node.write(command).await;
        }
        membership.finished();
        assert_eq!((tick(&mut membership), membership.given_up), (Vec::new(), None));
        node.stop().await;
    }

    #[test]
    fn what_is_due_to_a_silent_node_goes_to_those_that_take_any() {
        let now = campanile_seam::Clock::system().instant();
        let later = now + SILENT;
        let membership = Placement::new(NodeId(1), None, now);
        let heard = [(1, later), (2, later), (3, now)].map(|(id, at)| (NodeId(id), heard_at(at, 7))).into();
        for (shares, expected) in [([1, 0, 1], [256, 0, 0]), ([0, 0, 1], [128, 128, 0]), ([1, 1, 0], [128, 128, 0])] {
            let moves = membership.moves(&(1..).map(NodeId).zip(shares).collect(), &heard, later);
            let table = moved(&membership.shards, &moves);
            assert_eq!([1, 2, 3].map(|node| owned(&table, node)), expected, "{shares:?}");
        }
    }
}
