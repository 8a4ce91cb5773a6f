//! What the receiver sees of tasks whose runs must not be beside each other: once the request of a later run has
//! arrived, a node that has applied the end of an earlier one sends no request of that any more. What was under way
//! arrives, and a node that has not heard of the end yet does not know better: a request cannot be recalled.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{NodeId, RunId, TaskId};

use crate::invariants::index::{Facts, ReplicaEvent, index_of};
use crate::invariants::latency_bounds::LatencyBounds;
use crate::invariants::report::Report;

/// What a node has applied, its dispatcher hears of after this time at most: states are written in batches.
const DISPATCHER_DELAY: u64 = 50_000;

pub fn check(facts: &Facts, exclusive: &BTreeSet<RunId>, report: &mut Report) {
    let transit = LatencyBounds::new(facts.history);
    let applied = ApplyProgress::new(facts);
    let mut first_arrivals: BTreeMap<TaskId, FirstArrivals> = BTreeMap::new();
    for id in exclusive {
        if let Some(first) = facts.runs.get(id).and_then(|run| run.deliveries.first()) {
            first_arrivals.entry(first.event.task).or_default().0.push((index_of(first.event.token), first.t));
        }
    }
    first_arrivals.values_mut().for_each(FirstArrivals::build_index);
    for (id, run) in &facts.runs {
        let Some(end) = run.rows.last().filter(|row| row.value.state.is_finished()).map(|row| row.value.index) else {
            continue;
        };
        for delivered in &run.deliveries {
            let first =
                first_arrivals.get(&delivered.event.task).and_then(|first_arrivals| first_arrivals.earliest_from(end));
            if first.is_none_or(|first| delivered.t <= first) {
                continue;
            }
            let node = delivered.event.node;
            let started = transit.earliest_start(node, delivered.t);
            let applied_at = applied.reached_at(node, end);
            report.check(applied_at.is_none_or(|applied_at| started <= applied_at + DISPATCHER_DELAY), delivered.t, || {
                format!(
                    "attempt {} of run {id} came from node {node} beside a later run of its task, {} ms after the node \
                     had applied entry {end}, which ended it",
                    delivered.event.attempt,
                    (delivered.t - applied_at.unwrap_or_default()) / 1000
                )
            });
        }
    }
}

/// First requests of a task's runs: the entry that had each sent, and when the first of those from there on arrived.
#[derive(Default)]
struct FirstArrivals(Vec<(u64, u64)>);

impl FirstArrivals {
    fn build_index(&mut self) {
        self.0.sort_unstable();
        let mut earliest = u64::MAX;
        for (_, t) in self.0.iter_mut().rev() {
            earliest = earliest.min(*t);
            *t = earliest;
        }
    }

    /// When the first request arrived that entry `index` or a later one had sent.
    fn earliest_from(&self, index: u64) -> Option<u64> {
        self.0.get(self.0.partition_point(|(entry, _)| *entry < index)).map(|(_, t)| *t)
    }
}

/// When which node had applied how much.
struct ApplyProgress(BTreeMap<NodeId, Vec<(u64, u64)>>);

impl ApplyProgress {
    fn new(facts: &Facts) -> Self {
        let mut nodes: BTreeMap<NodeId, Vec<(u64, u64)>> = BTreeMap::new();
        for (node, observations) in &facts.replicas {
            let progress = nodes.entry(*node).or_default();
            for at in observations {
                if let ReplicaEvent::Apply { index, .. } = at.value
                    && progress.last().is_none_or(|(reached, _)| *reached < index)
                {
                    progress.push((index, at.t));
                }
            }
        }
        Self(nodes)
    }

    fn reached_at(&self, node: NodeId, index: u64) -> Option<u64> {
        let progress = self.0.get(&node)?;
        progress.get(progress.partition_point(|(reached, _)| *reached < index)).map(|(_, t)| *t)
    }
}
