//! Checks label selectors: a run goes only to a worker or node that has the labels its task requires.
//!
//! The workload has one task with a selector for workers, and one with a selector for nodes. The checker compares each
//! claim and execution of those tasks with the labels of the worker or node.

use super::index::Facts;
use super::report::Report;
use super::support::lease_intervals::WorkerRuns;
use crate::history::{Event, WorkEvent};
use crate::verdict::Finding;
use crate::workload::workers::{EAST, LABELED_TASK, zone};

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("suited_workers");
    let worker_runs = WorkerRuns::new(facts);
    for (run, _, lease) in worker_runs.all() {
        let claimed = lease.first();
        if claimed.value.task == LABELED_TASK {
            let worker = &claimed.value.worker;
            report.check(worker_runs.labelled_workers.contains(worker.as_str()), claimed.t, || {
                format!("worker {worker} was given run {run}, but lacks the required label")
            });
        }
    }
    for timed in &facts.history.events {
        if let Event::Work(WorkEvent::ZoneAttempt { run, node }) = &timed.event {
            report.check(zone(*node) == EAST, timed.t, || {
                format!("node {node} executed run {run}, but lacks the required label")
            });
        }
    }
    report.finish_if_any("runs with label selectors")
}

#[cfg(test)]
mod tests {
    use campanile_model::NodeId;

    use super::super::testing::*;
    use crate::history::WorkEvent;
    use crate::workload::workers::LABELED_TASK;

    const NAME: &str = "suited_workers";

    #[test]
    fn worker_without_the_label_gets_no_run() {
        let equipped = || Script::new().work(WorkEvent::HasRequiredLabel { worker: "x".into() });
        accepts(NAME, equipped().claimed_of(LABELED_TASK, "x", 3, 4, 1, 0));
        refuses(NAME, equipped().claimed_of(LABELED_TASK, "y", 3, 4, 1, 0));
        not_applicable(NAME, equipped().claimed("y", 3, 4, 1, 0));
    }

    #[test]
    fn node_without_the_label_executes_no_run() {
        let executed = |node| Script::new().work(WorkEvent::ZoneAttempt { run: run(3), node: NodeId(node) });
        accepts(NAME, executed(3));
        refuses(NAME, executed(2));
    }
}
