//! Takes one look at the settled cluster, and checks that every node that is up owns shards in proportion to its
//! delivery weight, and that no other node owns any.

use std::collections::BTreeMap;

use campanile_model::{NodeId, ShardId};
use campanile_seam::sim::Bound;

use super::index::{At, Facts};
use super::report::Report;
use crate::verdict::Finding;

/// The time allowed to detect a node's change, fence it and reassign shards, in microseconds.
const REBALANCE_TIME: u64 = 8_000_000;
/// The balancer tolerates a deviation from a node's fair share of up to one part in this many.
const TOLERANCE_DIVISOR: u64 = 8;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("shards_spread");
    let has_stable_nodes = |look: &At<_>| facts.fences.values().flatten().all(|row| row.t + REBALANCE_TIME <= look.t);
    if let Some(At { t, value: rows }) = facts.settled_rows().filter(has_stable_nodes) {
        let is_up = |node: &NodeId| facts.fences[node].last().is_some_and(|row| row.up);
        let up: Vec<NodeId> = facts.fences.keys().copied().filter(is_up).collect();
        report.check(is_balanced(facts, &up, &rows.shards.iter().copied().collect()), t, || {
            format!("nodes {up:?} are up at entry {}, and the shard counts are {:?}", rows.index, rows.shards)
        });
    }
    report.finish_if_any("the rows of a settled cluster")
}

fn is_balanced(facts: &Facts, up: &[NodeId], shards: &BTreeMap<NodeId, u64>) -> bool {
    let header = &facts.history.header;
    let weight_of =
        |node: &NodeId| if node.0.is_multiple_of(2) { 100 } else { header.bound(Bound::DeliveryWeight, 100) };
    // If all weights are zero, all nodes get equal shares.
    let has_weights = up.iter().any(|node| weight_of(node) > 0);
    let weight_of = |node: &NodeId| if has_weights { weight_of(node) } else { 1 };
    let total: u64 = up.iter().map(weight_of).sum();
    let is_fair = |node: &NodeId| {
        let owned = shards.get(node).copied().unwrap_or(0);
        let share = u64::from(ShardId::COUNT) * weight_of(node);
        let least = share / total;
        let most = share.div_ceil(total);
        // A node with few connections may fall behind and shed shards.
        let may_have_shed = header.bounds.contains_key(Bound::Connections.name()) && (owned > 0) == (least > 0);
        (least - least / TOLERANCE_DIVISOR..=most + most / TOLERANCE_DIVISOR).contains(&owned) || may_have_shed
    };
    up.iter().all(is_fair) && shards.keys().all(|node| up.contains(node))
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    const NAME: &str = "shards_spread";
    const ALL: u64 = ShardId::COUNT as u64;

    /// Nodes 1 and 2 are up, and node 3 is not.
    fn owning(script: Script, at_ms: u64, shards: &[(u64, u64)]) -> Script {
        let script = script.node_row(3, 1, 1, 0, true).node_row(4, 2, 1, 0, true).node_row(5, 3, 1, 0, false);
        script
            .at(at_ms)
            .rows(9, |rows| rows.shards = shards.iter().map(|(node, count)| (NodeId(*node), *count)).collect())
    }

    #[test]
    fn the_nodes_that_are_up_share_the_shards_by_weight() {
        accepts(NAME, owning(Script::new(), 8000, &[(1, ALL / 2), (2, ALL / 2)]));
        refuses(NAME, owning(Script::new(), 8000, &[(1, ALL / 4), (2, ALL * 3 / 4)]));
        refuses(NAME, owning(Script::new(), 8000, &[(1, ALL / 2), (2, ALL / 2 - 1), (3, 1)]));
        not_applicable(NAME, owning(Script::new(), 7999, &[(1, ALL)]));
        let without_weight = || Script::new().with_bound(Bound::DeliveryWeight, 0);
        accepts(NAME, owning(without_weight(), 8000, &[(2, ALL)]));
        refuses(NAME, owning(without_weight(), 8000, &[(1, ALL / 2), (2, ALL / 2)]));
    }
}
