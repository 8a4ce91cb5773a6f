//! Checks that a node sends nothing for an attempt once it has applied the entry that ended the attempt.
//!
//! An attempt ends with its outcome, a cancellation or a later attempt. The node must then start no request for it and
//! abort any that has not left, so a request may arrive later only if it was already in flight. The checker compares
//! the earliest possible start of each delivery with the time at which its node applied that entry.

use std::collections::BTreeMap;

use campanile_model::NodeId;

use super::index::{At, Facts, ReplicaEvent};
use super::report::Report;
use super::support::latency_bounds::LatencyBounds;
use crate::verdict::Finding;

/// The time allowed for an applied entry to reach the node's dispatcher, in microseconds.
const DISPATCHER_DELAY: u64 = 1_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("nothing_after_the_end");
    let transit = LatencyBounds::new(facts.history);
    let progress = facts.replicas.iter().map(|(node, observations)| (*node, ApplyProgress::new(observations)));
    let progress: BTreeMap<NodeId, ApplyProgress> = progress.collect();
    for (id, run) in &facts.runs {
        for delivered in &run.deliveries {
            let node = delivered.event.node;
            let token = delivered.event.token;
            // The attempt ends with the first row after the one that started it.
            let Some(position) = run.rows.iter().position(|row| row.value.token == token) else { continue };
            report.count_check();
            let Some(end) = run.rows[position + 1..].first() else { continue };
            let Some(applied_at) = progress.get(&node).and_then(|reached| reached.reached_at(end.value.index)) else {
                continue;
            };
            report.check(
                transit.earliest_start(node, delivered.t) <= applied_at + DISPATCHER_DELAY,
                delivered.t,
                || {
                    format!(
                        "attempt {} of run {id} came from node {node} {} ms after that node applied the attempt's \
                     end ({})",
                        delivered.event.attempt,
                        (delivered.t - applied_at) / 1000,
                        end.value.state.as_str()
                    )
                },
            );
        }
    }
    report.finish_if_any("deliveries and run rows")
}

/// The log indexes that a node applied, in increasing order, each with the time at which it was first reached.
struct ApplyProgress(Vec<(u64, u64)>);

impl ApplyProgress {
    fn new(observations: &[At<ReplicaEvent>]) -> Self {
        let mut reached: Vec<(u64, u64)> = Vec::new();
        for At { t, value: it } in observations {
            let index = match it {
                ReplicaEvent::Apply { index, .. } => *index,
                // Installing a snapshot advances the index without applying entries.
                ReplicaEvent::Raft(state) => state.applied,
                ReplicaEvent::StartOrStop | ReplicaEvent::Digest { .. } => continue,
            };
            if reached.last().is_none_or(|(last, _)| index > *last) {
                reached.push((index, *t));
            }
        }
        Self(reached)
    }

    /// Returns when the node first reached `index`, even if a restart later set it back.
    fn reached_at(&self, index: u64) -> Option<u64> {
        self.0.get(self.0.partition_point(|(reached, _)| *reached < index)).map(|(_, t)| *t)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::plan::Fault;
    use campanile_model::{Millis, RunState};

    const NAME: &str = "nothing_after_the_end";

    fn cancelled() -> Script {
        let run = fired(5, 10);
        let end = ended(&run, 6, RunState::Cancelled);
        Script::new().at(10_000).row(&run).apply(1, 5, 0).at(11_000).row(&end).at(11_100).apply(1, 6, 0)
    }

    #[test]
    fn send_after_the_node_applied_the_end_is_a_violation() {
        accepts(NAME, cancelled().at(11_114).deliver(1, &fired(5, 10)));
        refuses(NAME, cancelled().at(11_115).deliver(1, &fired(5, 10)));
        not_applicable(NAME, Script::new().real().deliver(1, &fired(5, 10)));
    }

    #[test]
    fn request_delayed_by_a_slow_link_is_excused() {
        let slow = |fault| cancelled().begin(0, fault).at(12_000).deliver(1, &fired(5, 10));
        accepts(NAME, slow(Fault::Delay { min: Millis(1), max: Millis(400) }));
        refuses(NAME, slow(Fault::LeaderInMinority));
    }

    #[test]
    fn node_that_has_not_applied_the_end_is_excused() {
        let run = fired(5, 10);
        let lagging = Script::new().row(&run).apply(1, 5, 0).row(&ended(&run, 6, RunState::Cancelled)).apply(2, 6, 0);
        accepts(NAME, lagging.at(12_000).deliver(1, &run));
    }

    #[test]
    fn restart_does_not_excuse_a_late_send() {
        refuses(NAME, cancelled().killed(1).started(1).apply(1, 5, 0).at(12_000).deliver(1, &fired(5, 10)));
    }

    #[test]
    fn superseded_attempt_must_not_be_sent() {
        let run = fired(5, 10);
        let again = attempt(&retrying(&run, 6, 12), 2, 7);
        let script = Script::new().row(&run).apply(1, 5, 0).at(11_000).row(&retrying(&run, 6, 12)).apply(1, 6, 0);
        let script = script.at(12_000).row(&again).apply(1, 7, 0).deliver(1, &again);
        refuses(NAME, script.at(12_001).deliver(2, &run));
    }
}
