//! Nodes come and go as the log says, shards move as listed and no others, and those who have to act on it hear of it.

use campanile_model::{Command, NodeId, NodeState, ShardId, ShardOwner, ShardTable};
use campanile_seam::sim::Hint;
use campanile_store::keys::{self, META, SHARDS};

use super::Step;
use super::stored::{PARTITION, State};

pub(super) fn judge(step: &Step) {
    let was = |id| step.before.nodes.get(id);
    let is_fenced_now = |node: &NodeState| node.fence.index() == step.index;
    let is_told = |node: &NodeState| step.written.hints.contains(&Hint::NodeFenced(node.id, node.fence));
    let (is_so, shards): (bool, &[_]) = match step.command {
        Command::NodeUp { node, incarnation, shards } => {
            let is_so = row(step, *node).is_some_and(|is| {
                let has_its_fence = match was(node) {
                    Some(was) if was.incarnation == *incarnation => is.fence == was.fence && !is_told(is),
                    was => is_fenced_now(is) && is_told(is) == was.is_some(),
                };
                is.up && is.incarnation == *incarnation && has_its_fence
            });
            (is_so, shards)
        }
        Command::NodeLost { node, shards } => {
            let is_lost = |(was, is): (&NodeState, &NodeState)| {
                !is.up && is.incarnation == was.incarnation && is_fenced_now(is) && is_told(is)
            };
            (was(node).zip(row(step, *node)).is_some_and(is_lost), shards)
        }
        Command::MoveShards { shards } => (step.written.nodes.is_empty(), shards),
        Command::NodeRemoved { node } => {
            let is_kept = |is: &NodeState| was(node).map_or(!is.up && is_fenced_now(is), |was| was == is);
            return step.hold_all([("its id is remembered", row(step, *node).is_some_and(is_kept))]);
        }
        _ => return,
    };
    step.hold_all([("its node is as was said, and fenced if it has to be", is_so)]);
    moved(step, shards);
}

/// After the command.
fn row<'s>(step: &'s Step, id: NodeId) -> Option<&'s NodeState> {
    step.written.nodes.get(&id).or_else(|| step.before.nodes.get(&id))
}

fn moved(step: &Step, listed: &[(ShardId, NodeId)]) {
    let table = |state: State| {
        let unowned = || vec![ShardOwner::default(); ShardId::COUNT.into()];
        state.get::<ShardTable>(META, &keys::meta(PARTITION, SHARDS)).map_or_else(unowned, |table| table.shards)
    };
    let (was, is) = (table(step.was()), table(step.is()));
    let is_up = |id: NodeId| row(step, id).is_some_and(|node| node.up);
    let is_right = |(shard, (was, is)): (u16, (&ShardOwner, &ShardOwner))| match listed
        .iter()
        .rfind(|(it, owner)| it.0 == shard && is_up(*owner))
    {
        Some((_, owner)) => is.owner == *owner && is.epoch > was.epoch,
        None if is_up(was.owner) => is == was,
        None => is.epoch == was.epoch + u64::from(is.owner != was.owner),
    };
    let hints = &step.written.hints;
    let is_adopted = was.iter().zip(&is).any(|(was, is)| was.owner == NodeId::default() && was != is);
    let has_runs = step.before.runs.values().any(|run| !run.state.is_finished());
    let looks_for_nobodys = hints.iter().any(|hint| matches!(hint, Hint::NodeFenced(NodeId(0), _)));
    step.hold_all([
        ("shards move as listed, and else only from who is not up", (0..).zip(was.iter().zip(&is)).all(is_right)),
        ("it is told if they have", hints.contains(&Hint::ShardsMoved) == (was != is)),
        ("attempts that nobody had are looked for", looks_for_nobodys == (is_adopted && has_runs)),
    ]);
}
