//! Work is spread: once a cluster has been left alone for a moment, each node that is up owns its fair share of the
//! shards, by what it offers to deliver, and nobody else owns any.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Level, NodeId, ShardId};
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, NodeEvent};
use crate::plan::Fault;
use crate::verdict::Finding;

/// Nodes are told apart, fenced and given shards within so long, one after the other.
const WITHIN: u64 = 8_000_000;
/// What a node has more than its due, or less, moves nothing up to this part of it.
const CLEARLY: u64 = 8;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("shards_spread");
    let bounds = &facts.history.header.bounds;
    let small = bounds.get(Bound::DeliveryWeight.name()).copied();
    let offers = |node: NodeId| small.filter(|_| !node.0.is_multiple_of(2)).unwrap_or(100);
    let may_be_short = bounds.contains_key(Bound::Connections.name());
    // Builds of before do not say what they offer.
    let upgrade = facts.history.events.iter().find_map(|timed| match &timed.event {
        Event::FaultBegins { id, planned, .. } if planned.fault.name() == "rolling_upgrade" => Some(*id),
        _ => None,
    });
    let upgraded = facts.history.events.iter().find(|timed| match &timed.event {
        Event::FaultEnds { id } => Some(*id) == upgrade,
        _ => false,
    });
    let known_from = upgraded.map_or(if upgrade.is_some() { u64::MAX } else { 0 }, |timed| timed.t);
    // Nor does any, if a member that was lost for good keeps the cluster at the level of such a build: then any share is fair.
    let stays_below = facts.history.events.iter().any(|timed| match &timed.event {
        Event::Commanded { command, count } if command == "RaiseLevel" => {
            upgrade.is_some() && u64::from(Level::FIRST.0) + count < u64::from(Level::COMMANDS.0)
        }
        _ => false,
    });
    // Those that are about to stop give their shards up, and may take long to end.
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
        let quiet = facts.troubles.quiet_since(timed.t).is_some_and(|since| since + WITHIN <= timed.t);
        let changed = facts.fences.values().flatten().filter(|row| row.index <= rows.index).map(|row| row.t).max();
        let is_known = small.is_none() || timed.t >= known_from;
        if !is_known || !draining.is_empty() || !quiet || changed.is_none_or(|changed| changed + WITHIN > timed.t) {
            continue;
        }
        // Some may have been silent when a node came or went amid trouble. They got nothing then, and others what was due to them.
        let troubled = changed.is_some_and(|changed| facts.troubles.touch(changed.saturating_sub(WITHIN), changed));
        let spare = |due: u64| if troubled { due / CLEARLY } else { 0 };
        let up = facts.fences.iter().filter_map(|(node, changes)| {
            let latest = changes.iter().rfind(|row| row.index <= rows.index)?;
            latest.up.then_some(*node)
        });
        let up: Vec<NodeId> = up.collect();
        let shards: BTreeMap<NodeId, u64> = rows.shards.iter().copied().collect();
        let all = u64::from(ShardId::COUNT);
        let offered: u64 = up.iter().map(|node| offers(*node)).sum();
        // Where all offer nothing, all take the same.
        let offer = |node: &NodeId| if offered == 0 { 1 } else { offers(*node) };
        let sum = if offered == 0 { up.len() as u64 } else { offered };
        let is_fair = |node: &NodeId| {
            let (owned, due) = (shards.get(node).copied().unwrap_or(0), all * offer(node));
            // One that has few connections may not keep up, and be relieved.
            let is_relieved = may_be_short && (owned > 0) == (due >= sum);
            let (least, most) = (due / sum, due.div_ceil(sum));
            (least - spare(least)..=most + spare(most)).contains(&owned)
                || is_relieved
                || small.is_some() && stays_below
        };
        report.hold(up.iter().all(is_fair) && shards.keys().all(|node| up.contains(node)), timed.t, || {
            format!("at entry {} nodes {up:?} are up, and shards belong to {:?}", rows.index, rows.shards)
        });
    }
    unreachable_node_is_fenced(facts, &mut report);
    report.finish_if_any("a leader's rows in a quiet time")
}

/// A node that can send but not receive does not keep its shards. Judged where that is the only fault.
fn unreachable_node_is_fenced(facts: &Facts, report: &mut Report) {
    let mut faults = facts.history.events.iter().filter_map(|timed| match &timed.event {
        Event::FaultBegins { planned, nodes, .. } => Some((timed.t, planned, nodes)),
        _ => None,
    });
    let (Some((began, planned, nodes)), None) = (faults.next(), faults.next()) else { return };
    let by = began + facts.bound();
    let lasts = planned.lasts.is_some_and(|lasts| lasts.0 * 1000 > facts.bound());
    if !lasts
        || !matches!(planned.fault, Fault::PeerPortClosed { .. } | Fault::InboundCut { .. })
        || facts.fences.len() < 3
    {
        return;
    }
    for node in nodes {
        let is_up =
            facts.fences.get(node).and_then(|rows| rows.iter().rfind(|row| row.t <= by)).is_some_and(|row| row.up);
        report.hold(!is_up, by, || format!("node {node} has not received the log for long, and still has its shards"));
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::plan::{RoleOf, Who};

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
    fn offers_count_when_an_upgrade_has_raised_the_level() {
        let alike = |count| {
            let upgrade = Fault::RollingUpgrade { every: campanile_model::Millis(1000), back: false };
            let script = Script::new().small(Bound::DeliveryWeight, 24).begin(0, upgrade).end(0);
            let script = script.node_row(1, 1, 7, 1, true).node_row(2, 2, 7, 2, true).at(9_000);
            let script = script.rows(4, |rows| rows.shards = vec![(NodeId(1), 128), (NodeId(2), 128)]);
            script.event(Event::Commanded { command: "RaiseLevel".into(), count })
        };
        refuses(NAME, alike(4));
        accepts(NAME, alike(3));
    }

    #[test]
    fn what_hardly_matters_stays_after_trouble() {
        let half = u64::from(ShardId::COUNT) / 2;
        let troubled = |first: u64| {
            let nodes = Script::new().begin(0, Fault::AddNode).node_row(1, 1, 7, 1, true).node_row(2, 2, 7, 2, true);
            let shards = vec![(NodeId(1), first), (NodeId(2), 2 * half - first)];
            nodes.at(1_000).end(0).at(60_000).rows(2, |rows| rows.shards = shards)
        };
        accepts(NAME, troubled(half + half / CLEARLY));
        refuses(NAME, troubled(half + half / CLEARLY + 1));
    }

    #[test]
    fn a_change_takes_its_time() {
        not_applicable(NAME, owned(7_999, &[(1, 7)]));
        let troubled = Script::new().node_row(1, 1, 7, 1, true).at(50_000).begin(0, Fault::AddNode).at(60_000);
        not_applicable(NAME, troubled.rows(4, |rows| rows.shards.clear()));
        let fault = Fault::Terminate { node: Who::Role(RoleOf::Any) };
        let drains = Script::new().node_row(1, 1, 7, 1, true).begin_at(1, 0, fault).end(0).at(60_000);
        not_applicable(NAME, drains.rows(4, |rows| rows.shards.clear()));
    }
}
