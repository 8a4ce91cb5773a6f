//! Checks that shards are balanced once the cluster has been stable for a while.
//!
//! In each sample of the leader's rows, every node that is up must own shards in proportion to its delivery weight, and
//! no other node may own any. A node that cannot receive messages must be marked down.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{NodeId, ShardId};
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, NodeEvent};
use crate::plan::Fault;
use crate::verdict::Finding;

/// The time allowed to detect a node's change, fence it and reassign shards, in microseconds.
const REBALANCE_TIME: u64 = 8_000_000;
/// The balancer tolerates a deviation from a node's fair share of up to one part in this many.
const TOLERANCE_DIVISOR: u64 = 8;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("shards_spread");
    let bounds = &facts.history.header.bounds;
    let lowered_weight = bounds.get(Bound::DeliveryWeight.name()).copied();
    let weight_of = |node: NodeId| lowered_weight.filter(|_| !node.0.is_multiple_of(2)).unwrap_or(100);
    let has_few_connections = bounds.contains_key(Bound::Connections.name());
    // Nodes that are shutting down give up their shards, and may take long to exit.
    let mut draining: BTreeSet<NodeId> = BTreeSet::new();
    for timed in &facts.history.events {
        match &timed.event {
            Event::FaultBegins { planned, nodes, .. } if matches!(planned.fault, Fault::Terminate { .. }) => {
                draining.extend(nodes);
            }
            Event::Node { node, what }
                if !matches!(what, NodeEvent::Paused | NodeEvent::Resumed | NodeEvent::Leads { .. }) =>
            {
                draining.remove(node);
            }
            _ => {}
        }
        let Event::Rows(rows) = &timed.event else { continue };
        let quiet = facts.disruptions.quiet_since(timed.t).is_some_and(|since| since + REBALANCE_TIME <= timed.t);
        let changed = facts.fences.values().flatten().filter(|row| row.index <= rows.index).map(|row| row.t).max();
        if !draining.is_empty() || !quiet || changed.is_none_or(|changed| changed + REBALANCE_TIME > timed.t) {
            continue;
        }
        // If a node joined or left during a fault, some nodes may have been silent and their shards given to others.
        let changed_during_fault =
            changed.is_some_and(|changed| facts.disruptions.overlaps(changed.saturating_sub(REBALANCE_TIME), changed));
        let tolerance = |share: u64| if changed_during_fault { share / TOLERANCE_DIVISOR } else { 0 };
        let up = facts.fences.iter().filter_map(|(node, changes)| {
            let latest = changes.iter().rfind(|row| row.index <= rows.index)?;
            latest.up.then_some(*node)
        });
        let up: Vec<NodeId> = up.collect();
        let shards: BTreeMap<NodeId, u64> = rows.shards.iter().copied().collect();
        let all = u64::from(ShardId::COUNT);
        let total_weight: u64 = up.iter().map(|node| weight_of(*node)).sum();
        // If all weights are zero, all nodes get equal shares.
        let effective_weight = |node: &NodeId| if total_weight == 0 { 1 } else { weight_of(*node) };
        let sum = if total_weight == 0 { up.len() as u64 } else { total_weight };
        let is_fair = |node: &NodeId| {
            let (owned, share) = (shards.get(node).copied().unwrap_or(0), all * effective_weight(node));
            // A node with few connections may fall behind and shed shards.
            let may_have_shed = has_few_connections && (owned > 0) == (share >= sum);
            let (least, most) = (share / sum, share.div_ceil(sum));
            (least - tolerance(least)..=most + tolerance(most)).contains(&owned) || may_have_shed
        };
        report.check(up.iter().all(is_fair) && shards.keys().all(|node| up.contains(node)), timed.t, || {
            format!(
                "shards are unbalanced at entry {}: nodes {up:?} are up, and the shard counts are {:?}",
                rows.index, rows.shards
            )
        });
    }
    check_unreachable_node_is_fenced(facts, &mut report);
    report.finish_if_any("samples of the leader's rows in a stable period")
}

/// Checks that a node that can send but not receive loses its shards. Applies only if that is the history's only fault.
fn check_unreachable_node_is_fenced(facts: &Facts, report: &mut Report) {
    let mut faults = facts.history.events.iter().filter_map(|timed| match &timed.event {
        Event::FaultBegins { planned, nodes, .. } => Some((timed.t, planned, nodes)),
        _ => None,
    });
    let (Some((began, planned, nodes)), None) = (faults.next(), faults.next()) else { return };
    let deadline = began + facts.lateness_bound();
    let lasts = planned.duration.is_some_and(|lasts| lasts.0 * 1000 > facts.lateness_bound());
    if !lasts
        || !matches!(planned.fault, Fault::PeerPortClosed { .. } | Fault::InboundCut { .. })
        || facts.fences.len() < 3
    {
        return;
    }
    for node in nodes {
        let is_up = facts
            .fences
            .get(node)
            .and_then(|rows| rows.iter().rfind(|row| row.t <= deadline))
            .is_some_and(|row| row.up);
        report.check(!is_up, deadline, || {
            format!("node {node} has been unreachable for longer than the lateness bound, but still has its shards")
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::plan::{NodeRole, NodeSelector};

    const NAME: &str = "shards_spread";

    fn owned(at: u64, shards: &[(u64, u64)]) -> Script {
        let shards = shards.iter().map(|(node, count)| (NodeId(*node), *count)).collect();
        let nodes = Script::new().node_row(1, 1, 7, 1, true).node_row(2, 2, 7, 2, true).node_row(3, 3, 7, 3, false);
        nodes.at(at).rows(4, |rows| rows.shards = shards)
    }

    #[test]
    fn each_node_that_is_up_has_its_share() {
        let half = u64::from(ShardId::COUNT) / 2;
        accepts(NAME, owned(8_000, &[(1, half), (2, half)]));
        refuses(NAME, owned(8_000, &[(1, half + 1), (2, half - 1)]));
        refuses(NAME, owned(8_000, &[(1, 2 * half)]));
        refuses(NAME, owned(8_000, &[(1, half), (2, half - 1), (3, 1)]));
    }

    #[test]
    fn a_lower_weight_means_fewer_shards() {
        let script = Script::new().with_bound(Bound::DeliveryWeight, 24);
        let script = script.node_row(1, 1, 7, 1, true).node_row(2, 2, 7, 2, true).at(9_000);
        refuses(NAME, script.rows(4, |rows| rows.shards = vec![(NodeId(1), 128), (NodeId(2), 128)]));
    }

    #[test]
    fn small_imbalance_is_tolerated_after_a_fault() {
        let half = u64::from(ShardId::COUNT) / 2;
        let changed_during_fault = |first: u64| {
            let nodes = Script::new().begin(0, Fault::AddNode).node_row(1, 1, 7, 1, true).node_row(2, 2, 7, 2, true);
            let shards = vec![(NodeId(1), first), (NodeId(2), 2 * half - first)];
            nodes.at(1_000).end(0).at(60_000).rows(2, |rows| rows.shards = shards)
        };
        accepts(NAME, changed_during_fault(half + half / TOLERANCE_DIVISOR));
        refuses(NAME, changed_during_fault(half + half / TOLERANCE_DIVISOR + 1));
    }

    #[test]
    fn balance_is_not_checked_during_a_change() {
        not_applicable(NAME, owned(7_999, &[(1, 7)]));
        let changed_during_fault =
            Script::new().node_row(1, 1, 7, 1, true).at(50_000).begin(0, Fault::AddNode).at(60_000);
        not_applicable(NAME, changed_during_fault.rows(4, |rows| rows.shards.clear()));
        let fault = Fault::Terminate { node: NodeSelector::Role(NodeRole::Any) };
        let drains = Script::new().node_row(1, 1, 7, 1, true).begin_at(1, 0, fault).end(0).at(60_000);
        not_applicable(NAME, drains.rows(4, |rows| rows.shards.clear()));
    }
}
