//! Checks the webhook requests of tasks whose runs must not overlap.
//!
//! Once a later run's request has arrived, a node that has applied the end of an earlier run must send no more requests
//! for that run. A request cannot be recalled, so requests already in flight are allowed, as are those of a node that
//! has not applied the end yet.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{NodeId, RunId, TaskId};

use crate::checks::index::{Facts, ReplicaEvent, index_of};
use crate::checks::report::Report;
use crate::checks::support::latency_bounds::LatencyBounds;

/// The longest time for an applied entry to reach the dispatcher, in microseconds. State is written in batches.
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
            report.check(
                applied_at.is_none_or(|applied_at| started <= applied_at + DISPATCHER_DELAY),
                delivered.t,
                || {
                    format!(
                        "attempt {} of run {id} came from node {node} after a later run of its task, {} ms after \
                     the node applied entry {end}, which ended the run",
                        delivered.event.attempt,
                        (delivered.t - applied_at.unwrap_or_default()) / 1000
                    )
                },
            );
        }
    }
}

/// The first request of each run of a task: the index of the entry that started it, and its arrival time.
#[derive(Default)]
struct FirstArrivals(Vec<(u64, u64)>);

impl FirstArrivals {
    /// Sorts by entry, and replaces each time with the earliest arrival from that entry onward.
    fn build_index(&mut self) {
        self.0.sort_unstable();
        let mut earliest = u64::MAX;
        for (_, t) in self.0.iter_mut().rev() {
            earliest = earliest.min(*t);
            *t = earliest;
        }
    }

    /// Returns the earliest arrival of a request started by entry `index` or a later entry.
    fn earliest_from(&self, index: u64) -> Option<u64> {
        self.0.get(self.0.partition_point(|(entry, _)| *entry < index)).map(|(_, t)| *t)
    }
}

/// For each node, the log indexes that it applied and when it first reached them.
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
