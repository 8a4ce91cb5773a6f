//! Checks that a node stops when its disk fails, because it can no longer store what it acknowledges.
//!
//! The checker picks an entry that other nodes applied during the disk fault. Within ten seconds the node must either
//! apply that entry or stop. Nodes that are partitioned, paused or not members in that time are skipped, because they
//! would lack the entry anyway.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::NodeId;

use super::allowances;
use super::index::{Facts, ReplicaEvent};
use super::report::Report;
use crate::history::{Event, Members, NodeEvent};
use crate::plan::Fault;
use crate::verdict::Finding;

/// The node must stop within this many microseconds.
const STOPS_WITHIN: u64 = 10_000_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("failed_disk_stops");
    let mut outages = Outages::default();
    let mut failing = Vec::new();
    let mut members: Vec<(u64, &Members)> = Vec::new();
    for timed in &facts.history.events {
        outages.update(timed.t, &timed.event);
        // A node reports no voters until the cluster has formed.
        if let Event::Members(seen) = &timed.event
            && !seen.voters.is_empty()
            && members.last().is_none_or(|(_, last)| (last.term, last.index) < (seen.term, seen.index))
        {
            members.push((timed.t, seen));
        }
        if let Event::FaultBegins { planned, nodes, .. } = &timed.event
            && matches!(planned.fault, Fault::DiskErrors { .. } | Fault::FailSync { .. })
        {
            let lasts = planned.duration.map_or(u64::MAX, |lasts| lasts.0.saturating_mul(1000));
            failing.extend(nodes.iter().map(|node| (*node, timed.t, timed.t.saturating_add(lasts))));
        }
    }
    let end = facts.history.end();
    let is_member = |node: NodeId, from: u64, until: u64| {
        let first = members.partition_point(|(t, _)| *t <= from).saturating_sub(1);
        let seen = members[first..].iter().take_while(|(t, _)| *t <= until);
        seen.into_iter().all(|(_, seen)| seen.voters.contains(&node) || seen.learners.contains(&node))
    };
    for (node, began, ended) in failing {
        let until = began + STOPS_WITHIN;
        let missed = facts
            .entries
            .iter()
            .find(|entry| entry.t > began + facts.allow(allowances::WRITTEN_BEFORE) && entry.t < ended);
        let Some(missed) =
            missed.filter(|_| until <= end && !outages.overlaps(node, began, until) && is_member(node, began, until))
        else {
            continue;
        };
        let events = facts.replicas.get(&node).into_iter().flatten().filter(|seen| seen.t > began && seen.t <= until);
        let keeps_running = !events.into_iter().any(|seen| match seen.value {
            ReplicaEvent::StartOrStop => true,
            ReplicaEvent::Apply { index, .. } => index >= missed.index,
            ReplicaEvent::Digest { .. } | ReplicaEvent::Raft(_) => false,
        });
        report.check(!keeps_running, until, || {
            format!("the disk of node {node} failed and the node lacks entry {}, but it has not stopped", missed.index)
        });
    }
    report.finish_if_any("disks that failed during writes")
}

/// The periods in which nodes were partitioned or paused.
#[derive(Default)]
struct Outages {
    cut_off: BTreeSet<NodeId>,
    paused: BTreeSet<NodeId>,
    /// The start of each ongoing outage.
    since: BTreeMap<NodeId, u64>,
    /// Past outages: node, start and end.
    past: Vec<(NodeId, u64, u64)>,
}

impl Outages {
    fn update(&mut self, t: u64, event: &Event) {
        match event {
            Event::Links { silent } => self.cut_off = silent.iter().flat_map(|(from, to)| [*from, *to]).collect(),
            Event::Node { node, what: NodeEvent::Paused } => drop(self.paused.insert(*node)),
            Event::Node { node, what: NodeEvent::Resumed } => drop(self.paused.remove(node)),
            _ => return,
        }
        let absent: BTreeSet<NodeId> = self.cut_off.union(&self.paused).copied().collect();
        let ended = self.since.extract_if(.., |node, _| !absent.contains(node));
        self.past.extend(ended.map(|(node, since)| (node, since, t)));
        for node in absent {
            self.since.entry(node).or_insert(t);
        }
    }

    fn overlaps(&self, node: NodeId, from: u64, to: u64) -> bool {
        let is_ongoing = self.since.get(&node).is_some_and(|since| *since <= to);
        is_ongoing || self.past.iter().any(|(other, since, until)| *other == node && *since <= to && *until >= from)
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::NodeId;

    use super::super::testing::*;
    use crate::history::{Event, Members, NodeEvent};
    use crate::plan::{Fault, NodeRole, NodeSelector};

    const NAME: &str = "failed_disk_stops";

    /// The disk of node 2 fails at second 1, and the other nodes continue.
    fn failing() -> Script {
        let fault = Fault::DiskErrors { node: NodeSelector::Role(NodeRole::Any) };
        Script::new().apply(2, 3, 3).at(1000).begin_at(2, 0, fault).at(1500).entry(7).apply(1, 7, 7).at(2000)
    }

    fn later(script: Script) -> Script {
        script.at(12_000).entry(8)
    }

    #[test]
    fn node_with_a_failed_disk_must_stop() {
        refuses(NAME, later(failing()));
        refuses(NAME, later(failing().apply(2, 6, 7)));
        accepts(NAME, later(failing().apply(2, 7, 7)));
        accepts(NAME, later(failing().node(2, NodeEvent::Stopped { reason: "its disk failed".into() })));
        not_applicable(NAME, failing());
    }

    #[test]
    fn an_entry_from_before_the_fault_proves_nothing() {
        let applied_at = |ms| {
            let fault = Fault::DiskErrors { node: NodeSelector::Role(NodeRole::Any) };
            Script::new().at(1000).begin_at(2, 0, fault).at(ms).entry(7).at(12_000).converged().slow()
        };
        not_applicable(NAME, applied_at(1120));
        refuses(NAME, applied_at(1121));
    }

    #[test]
    fn non_member_is_not_checked() {
        refuses(NAME, later(failing().members(1, 7, &[1, 2, 3])));
        not_applicable(NAME, later(failing().members(1, 7, &[1, 3])));
        // The empty membership before bootstrap is ignored.
        let founded = |voters: &[u64]| {
            let voters = voters.iter().copied().map(NodeId).collect();
            let joint = false;
            let learners = Vec::new();
            Event::Members(Members { node: NodeId(1), term: 0, index: 0, joint, voters, learners })
        };
        refuses(NAME, later(failing().event(founded(&[])).event(founded(&[1, 2, 3]))));
        // A membership from an earlier entry is ignored.
        refuses(NAME, later(failing().members(1, 7, &[1, 2, 3]).members(3, 6, &[1, 3])));
    }

    #[test]
    fn partitioned_node_is_not_checked() {
        let cut = |silent| Event::Links { silent };
        let script = failing().event(cut(vec![(NodeId(1), NodeId(2))])).at(2100).event(cut(Vec::new()));
        not_applicable(NAME, later(script));
        let before = Script::new().event(cut(vec![(NodeId(1), NodeId(2))])).at(10).event(cut(Vec::new()));
        let fault = Fault::FailSync { node: NodeSelector::Role(NodeRole::Any) };
        refuses(NAME, later(before.at(1000).begin_at(2, 0, fault).at(1500).entry(7)));
    }
}
