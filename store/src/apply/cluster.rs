//! Applies `NodeUp`, `NodeLost`, `MoveShards` and `NodeRemoved`: which node owns each shard, and the fence below which
//! a node's outcomes are rejected.
//!
//! A node's row is never removed. After the node has left, its fence still rejects late reports, and the row shows that
//! its id has been used.

use campanile_model::{
    ClusterStep, Code, NodeId, NodeInfo, NodeState, RESTORED_INCARNATION, Reply, Restored, ShardId, ShardOwner, Token,
};
use campanile_seam::planted;

use super::context::{Apply, ApplyResult, reject};
use crate::effect::Effect;
use crate::schema;

impl Apply<'_> {
    pub fn node_up(&mut self, id: NodeId, incarnation: u64, shards: &[(ShardId, NodeId)]) -> ApplyResult {
        if id == NodeId::default() {
            return reject(Code::InvalidField, "0 is not a valid node id");
        }
        let previous = self.cached.nodes.get(&id).cloned();
        let token = Token::at(self.next_log_position());
        let fence = match &previous {
            Some(node) if node.incarnation == incarnation => node.fence,
            _ => token,
        };
        self.set_node(NodeState { id, incarnation, fence, up: true });
        if previous.is_some_and(|node| node.incarnation != incarnation) {
            self.emit(Effect::NodeFenced { node: id, fence });
        }
        self.move_shards(shards, token);
        Ok(Reply::Done)
    }

    pub fn node_lost(&mut self, id: NodeId, shards: &[(ShardId, NodeId)]) -> ApplyResult {
        let Some(node) = self.cached.nodes.get(&id).cloned() else {
            return reject(Code::NodeNotFound, format!("node {id} was never up"));
        };
        let fence = if planted!(ShardOwnerWithoutEpoch) { node.fence } else { Token::at(self.next_log_position()) };
        self.set_node(NodeState { fence, up: false, ..node });
        self.emit(Effect::NodeFenced { node: id, fence });
        self.move_shards(shards, fence);
        Ok(Reply::Done)
    }

    pub fn handle_move_shards(&mut self, shards: &[(ShardId, NodeId)]) -> ApplyResult {
        let token = Token::at(self.next_log_position());
        self.move_shards(shards, token);
        Ok(Reply::Done)
    }

    /// Records that a node id has been used. Raft handles the membership change, and the node's shards move when it is
    /// reported lost.
    pub fn node_removed(&mut self, id: NodeId) -> ApplyResult {
        if self.cached.nodes.get(&id).is_none_or(|node| node.incarnation == RESTORED_INCARNATION) {
            let fence = Token::at(self.next_log_position());
            self.set_node(NodeState { id, fence, ..NodeState::default() });
        }
        Ok(Reply::Done)
    }

    pub fn handle_cluster_step(&mut self, step: &ClusterStep) -> ApplyResult {
        match *step {
            ClusterStep::Restore { hold, catch_up } => {
                self.begin_restore(hold, catch_up);
                schema::delete_named_rows::<NodeInfo>(self.overlay, "", "");
            }
            ClusterStep::StartFiring if self.cached.globals.restored.is_some_and(Restored::resumes_itself) => {
                return self.resume_cluster();
            }
            ClusterStep::StartFiring => {}
            ClusterStep::SetNode { node, ref info } => {
                schema::set_named_row(self.overlay, "", &node.to_string(), Some(info));
            }
        }
        Ok(Reply::Done)
    }

    pub fn set_node(&mut self, node: NodeState) {
        // Runs that this entry admits from here on need a token above the fence.
        self.shared_position = None;
        schema::put_node(self.overlay, &node);
        self.cached.nodes.insert(node.id, node);
    }

    /// Assigns the listed shards to their nodes, then distributes shards whose owner is down over the nodes that are
    /// up, round-robin. The list may be stale, and an attempt must never go to a node that is down.
    ///
    /// While no node is up, shards have no owner. Every move starts a new epoch. Unknown shard ids are ignored.
    fn move_shards(&mut self, shards: &[(ShardId, NodeId)], token: Token) {
        let as_listed = planted!(LostNodeGivenShards);
        let up: Vec<NodeId> = self.cached.nodes.values().filter(|node| node.up).map(|node| node.id).collect();
        let mut moved = false;
        let mut adopted = false;
        let mut assign = |entry: &mut ShardOwner, owner: NodeId| {
            moved = true;
            adopted |= entry.owner == NodeId::default();
            entry.owner = owner;
            entry.epoch += 1;
        };
        for (shard, owner) in shards.iter().filter(|(_, owner)| as_listed || up.contains(owner)) {
            if let Some(entry) = self.cached.shards.shards.get_mut(usize::from(shard.0)) {
                assign(entry, *owner);
            }
        }
        let mut candidates = up.iter().copied().cycle();
        let is_orphaned = |entry: &&mut ShardOwner| !as_listed && !up.contains(&entry.owner);
        for entry in self.cached.shards.shards.iter_mut().filter(is_orphaned) {
            let new_owner = candidates.next().unwrap_or_default();
            if entry.owner != new_owner {
                assign(entry, new_owner);
            }
        }
        if !moved {
            return;
        }
        schema::put_shards(self.overlay, &self.cached.shards);
        if adopted && self.cached.globals.counts.live_runs > 0 {
            // Attempts that started while their shard had no owner were never delivered.
            self.emit(Effect::NodeFenced { node: NodeId::default(), fence: token });
        }
        self.emit(Effect::ShardsMoved);
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::super::testing::*;
    use crate::Effect;

    #[test]
    fn restart_fences_a_node_but_a_repeated_node_up_does_not() {
        let mut m = Machine::new();
        let fence = m.view().nodes().unwrap()[0].fence;
        let up = |incarnation| Command::NodeUp { node: NodeId(1), incarnation, shards: Vec::new() };
        m.run(up(11));
        assert!(m.effects.is_empty());
        assert_eq!(m.view().nodes().unwrap()[0].fence, fence);
        m.run(up(12));
        let node = m.view().nodes().unwrap().remove(0);
        assert_eq!((node.incarnation, node.up), (12, true));
        assert!(node.fence > fence);
        assert_eq!(m.effects, [Effect::NodeFenced { node: NodeId(1), fence: node.fence }]);
    }

    #[test]
    fn a_removed_node_leaves_a_row() {
        let mut m = Machine::new();
        let before = m.view().nodes().unwrap();
        m.run(Command::NodeRemoved { node: NodeId(1) });
        assert_eq!(m.view().nodes().unwrap(), before, "the node keeps delivering until it is lost");
        m.run(Command::NodeRemoved { node: NodeId(2) });
        let row = m.view().nodes().unwrap().remove(1);
        assert_eq!((row.id, row.up, row.incarnation), (NodeId(2), false, 0), "even for a node that was never up");
        assert!(row.fence > before[0].fence);
    }

    #[test]
    fn shards_move_under_a_new_epoch() {
        let mut m = Machine::new();
        let shards = vec![(ShardId(7), NodeId(2)), (ShardId(60_000), NodeId(2))];
        m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards });
        let table = m.view().shards().unwrap().shards;
        assert_eq!(table.len(), usize::from(ShardId::COUNT));
        assert_eq!(table[7], ShardOwner { owner: NodeId(2), epoch: 2 });
        assert_eq!(table[8], ShardOwner { owner: NodeId(1), epoch: 1 });
        assert_eq!(m.effects, [Effect::ShardsMoved]);
        assert_eq!(code(&m.run(Command::NodeLost { node: NodeId(3), shards: Vec::new() })), Some(Code::NodeNotFound));
        m.run(Command::NodeLost { node: NodeId(2), shards: vec![(ShardId(7), NodeId(1))] });
        assert_eq!(m.view().shards().unwrap().shards[7], ShardOwner { owner: NodeId(1), epoch: 3 });
        assert!(!m.view().nodes().unwrap()[1].up);
    }

    #[test]
    fn moving_shards_fences_no_node() {
        let mut m = Machine::new();
        m.run(Command::NodeUp { node: NodeId(2), incarnation: 1, shards: vec![(ShardId(7), NodeId(2))] });
        let before = m.view().nodes().unwrap();
        m.run(Command::MoveShards { shards: vec![(ShardId(7), NodeId(1)), (ShardId(8), NodeId(9))] });
        let table = m.view().shards().unwrap().shards;
        assert_eq!(table[7], ShardOwner { owner: NodeId(1), epoch: 3 });
        assert_eq!(table[8], ShardOwner { owner: NodeId(1), epoch: 1 }, "a node that is not up gets no shards");
        assert_eq!(m.view().nodes().unwrap(), before);
        assert_eq!(m.effects, [Effect::ShardsMoved]);
        m.run(Command::MoveShards { shards: Vec::new() });
        assert!(m.effects.is_empty());
    }

    #[test]
    fn no_shard_stays_with_a_node_that_is_not_up() {
        let mut m = Machine::new();
        let owners = |m: &Machine| -> Vec<NodeId> {
            m.view().shards().unwrap().shards.iter().map(|shard| shard.owner).collect()
        };
        for node in [2, 3] {
            m.run(Command::NodeUp { node: NodeId(node), incarnation: 1, shards: Vec::new() });
        }
        let all = |owner| (0..ShardId::COUNT).map(|shard| (ShardId(shard), NodeId(owner))).collect();
        m.run(Command::NodeLost { node: NodeId(1), shards: all(2) });
        // Decided while node 1 still owned them all, and committed after they had moved to node 2.
        m.run(Command::NodeLost { node: NodeId(2), shards: Vec::new() });
        assert!(owners(&m).iter().all(|owner| *owner == NodeId(3)));
        m.create("a", manual_task(), None);
        let run = m.trigger("a");
        assert_eq!((m.get_run(run).owner, m.get_run(run).epoch), (NodeId(3), 3));

        // Decided while node 1 was still up.
        m.run(Command::NodeUp { node: NodeId(2), incarnation: 2, shards: all(1) });
        assert!(owners(&m).iter().all(|owner| *owner == NodeId(3)));

        m.run(Command::NodeLost { node: NodeId(2), shards: Vec::new() });
        m.run(Command::NodeLost { node: NodeId(3), shards: all(2) });
        assert!(owners(&m).iter().all(|owner| *owner == NodeId(0)), "no node is up");
        m.run(Command::NodeUp { node: NodeId(3), incarnation: 2, shards: Vec::new() });
        assert!(owners(&m).iter().all(|owner| *owner == NodeId(3)));
    }

    #[test]
    fn node_zero_is_fenced_only_when_unowned_shards_are_adopted() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        m.trigger("a");
        let fenced = |id, fence| Effect::NodeFenced { node: NodeId(id), fence };
        let fence_of_first = |m: &Machine| m.view().nodes().unwrap()[0].fence;
        m.run(Command::NodeLost { node: NodeId(1), shards: Vec::new() });
        assert_eq!(m.effects, [fenced(1, fence_of_first(&m)), Effect::ShardsMoved], "the shards had an owner");
        let run = m.trigger("a");
        m.run(Command::NodeUp { node: NodeId(1), incarnation: 12, shards: Vec::new() });
        let fence = fence_of_first(&m);
        assert_eq!(m.effects, [fenced(1, fence), fenced(0, fence), Effect::ShardsMoved]);
        assert!(m.get_run(run).token < fence);
    }

    #[test]
    fn node_id_zero_is_rejected() {
        let mut m = Machine::new();
        assert_eq!(m.effects, [Effect::ShardsMoved], "the unowned shards had no live runs");
        let up = Command::NodeUp { node: NodeId(0), incarnation: 1, shards: Vec::new() };
        assert_eq!(code(&m.run(up)), Some(Code::InvalidField));
    }
}
