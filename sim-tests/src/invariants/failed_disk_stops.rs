//! A node never goes on after its disk has failed: it cannot keep what it says it has. Whatever else it is about, its
//! process ends.
//!
//! Seen is that entries which others applied while the disk failed do not reach it: it could not write them. One that is
//! cut off or stands still at that time, or is no member, cannot be told from it.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::NodeId;

use super::index::{Facts, ReplicaEvent};
use super::report::Report;
use crate::history::{Event, Members, NodeEvent};
use crate::plan::Fault;
use crate::verdict::Finding;

/// It ends within so long.
const STOPS_WITHIN: u64 = 10_000_000;
/// What was applied so soon may have been written before.
const WRITTEN_BEFORE: u64 = 100_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("failed_disk_stops");
    let mut outages = Outages::default();
    let mut failing = Vec::new();
    let mut members: Vec<(u64, &Members)> = Vec::new();
    for timed in &facts.history.events {
        outages.update(timed.t, &timed.event);
        // Nodes know of nobody until they have formed a cluster: that has members from its very first entry.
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
        let missed = facts.entries.iter().find(|entry| entry.t > began + WRITTEN_BEFORE && entry.t < ended);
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
            format!("the disk of node {node} failed; it lacks entry {} and has not ended", missed.index)
        });
    }
    report.finish_if_any("disks that failed under writes")
}

/// When nodes could not be reached, or stood still.
#[derive(Default)]
struct Outages {
    cut_off: BTreeSet<NodeId>,
    paused: BTreeSet<NodeId>,
    /// Since when those that are hidden now are.
    since: BTreeMap<NodeId, u64>,
    /// The others' times, from and to.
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

    /// The disk of node 2 fails at second one, and others go on.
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
    fn non_member_is_not_checked() {
        refuses(NAME, later(failing().members(1, 7, &[1, 2, 3])));
        not_applicable(NAME, later(failing().members(1, 7, &[1, 3])));
        // Before there was a cluster nobody was one.
        let founded = |voters: &[u64]| {
            let (voters, joint, learners) = (voters.iter().copied().map(NodeId).collect(), false, Vec::new());
            Event::Members(Members { node: NodeId(1), term: 0, index: 0, joint, voters, learners })
        };
        refuses(NAME, later(failing().event(founded(&[])).event(founded(&[1, 2, 3]))));
        // What an earlier entry made does not count any more.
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
