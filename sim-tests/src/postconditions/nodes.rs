//! Postconditions of node and shard commands: node rows match the command, only the listed shards move, and effects
//! announce the changes.

use campanile_model::{Command, NodeId, NodeState, ShardId, ShardOwner, ShardTable};
use campanile_seam::sim::Hint;
use campanile_store::schema::{self, META, SHARDS};

use super::Step;
use super::stored::RowView;

pub(super) fn check(step: &Step) {
    let old = |id| step.before.nodes.get(id);
    let is_fenced_now = |node: &NodeState| node.fence.index() == step.index;
    let is_announced = |node: &NodeState| step.written.effects.contains(&Hint::NodeFenced(node.id, node.fence));
    let (holds, shards): (bool, &[_]) = match step.command {
        Command::NodeUp { node, incarnation, shards } => {
            let holds = node_row(step, *node).is_some_and(|new| {
                let fence_matches = match old(node) {
                    Some(old) if old.incarnation == *incarnation => new.fence == old.fence && !is_announced(new),
                    old => is_fenced_now(new) && is_announced(new) == old.is_some(),
                };
                new.up && new.incarnation == *incarnation && fence_matches
            });
            (holds, shards)
        }
        Command::NodeLost { node, shards } => {
            let is_lost = |(old, new): (&NodeState, &NodeState)| {
                !new.up && new.incarnation == old.incarnation && is_fenced_now(new) && is_announced(new)
            };
            (old(node).zip(node_row(step, *node)).is_some_and(is_lost), shards)
        }
        Command::MoveShards { shards } => (step.written.nodes.is_empty(), shards),
        Command::NodeRemoved { node } => {
            let is_remembered = |new: &NodeState| old(node).map_or(!new.up && is_fenced_now(new), |old| old == new);
            return step.require_all([(
                "the removed node's id is remembered",
                node_row(step, *node).is_some_and(is_remembered),
            )]);
        }
        _ => return,
    };
    step.require_all([("the node's row matches the command, and is fenced if required", holds)]);
    check_shard_moves(step, shards);
}

/// Returns a node's row after the command.
fn node_row<'s>(step: &'s Step, id: NodeId) -> Option<&'s NodeState> {
    step.written.nodes.get(&id).or_else(|| step.before.nodes.get(&id))
}

fn check_shard_moves(step: &Step, listed: &[(ShardId, NodeId)]) {
    let table = |state: RowView| {
        let unowned = || vec![ShardOwner::default(); ShardId::COUNT.into()];
        state.get::<ShardTable>(META, &schema::meta_key(SHARDS)).map_or_else(unowned, |table| table.shards)
    };
    let old = table(step.old_rows());
    let new = table(step.new_rows());
    let is_up = |id: NodeId| node_row(step, id).is_some_and(|node| node.up);
    let is_valid_move = |(shard, (old, new)): (u16, (&ShardOwner, &ShardOwner))| match listed
        .iter()
        .rfind(|(listed_shard, owner)| listed_shard.0 == shard && is_up(*owner))
    {
        Some((_, owner)) => new.owner == *owner && new.epoch > old.epoch,
        None if is_up(old.owner) => new == old,
        None => new.epoch == old.epoch + u64::from(new.owner != old.owner),
    };
    let effects = &step.written.effects;
    let is_adopted = old.iter().zip(&new).any(|(old, new)| old.owner == NodeId::default() && old != new);
    let has_runs = step.before.runs.values().any(|run| !run.state.is_finished());
    let recovers_unowned = effects.iter().any(|effect| matches!(effect, Hint::NodeFenced(NodeId(0), _)));
    step.require_all([
        (
            "shards move as listed, and otherwise only away from nodes that are not up",
            (0..).zip(old.iter().zip(&new)).all(is_valid_move),
        ),
        (
            "an effect announces the move exactly when shards moved",
            effects.contains(&Hint::ShardsMoved) == (old != new),
        ),
        ("attempts without an owner are recovered", recovers_unowned == (is_adopted && has_runs)),
    ]);
}
