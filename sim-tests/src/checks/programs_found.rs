//! Checks that a command never fails for a missing program while a node that has the program is up.
//!
//! For each such failure, the checker looks for a node with the program that had been up throughout a calm period. It
//! makes no demand when worker registrations expire early.

use campanile_model::NodeId;
use campanile_seam::sim::Bound;

use super::index::{Facts, FenceFact};
use super::report::Report;
use crate::history::{Event, Source, WorkEvent};
use crate::verdict::Finding;
use crate::workload::workers::has_exec_program;

/// How long a node that is up may take to register its queues in a calm period, in microseconds.
const REGISTRATION_DELAY: u64 = 5_000_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("programs_found");
    let header = &facts.history.header;
    let events = &facts.history.events;
    let workers_expire_early = header.bounds.contains_key(Bound::WorkerForgotten.name());
    let is_checkable = header.source == Source::Simulated && !workers_expire_early;
    for timed in events {
        let Event::Work(WorkEvent::ExternalRun { run, unrunnable_at: unable, .. }) = &timed.event else { continue };
        let node = unable.iter().find_map(|at| capable_node(facts, facts.since_start(*at)));
        report.check(node.is_none() || !is_checkable, timed.t, || {
            format!(
                "run {run} failed as unrunnable although node {} had the program and was up",
                node.unwrap_or_default()
            )
        });
    }
    report.finish_if_any("runs executed by nodes")
}

/// Returns a node that has the program and was up and registered at `t`.
fn capable_node(facts: &Facts, t: u64) -> Option<NodeId> {
    let from = t.checked_sub(REGISTRATION_DELAY + facts.clock_error())?;
    let to = t + facts.clock_error();
    let was_up = |rows: &[FenceFact]| {
        let last = rows.iter().rfind(|row| row.t <= to);
        last.is_some_and(|row| row.up && row.t <= from)
    };
    let mut capable = facts.fences.iter().filter(|(node, rows)| has_exec_program(**node) && was_up(rows));
    capable.next().map(|(node, _)| *node).filter(|_| facts.is_calm(from))
}

#[cfg(test)]
mod tests {
    use campanile_model::RunState;

    use super::super::testing::*;
    use super::*;
    use crate::plan::Fault;

    const NAME: &str = "programs_found";

    /// Marks node 3, which lacks the program, as up; then, at `ms`, node 2, which has it.
    fn up(ms: u64) -> Script {
        Script::new().node_row(2, 3, 1, 2, true).at(ms).node_row(3, 2, 1, 3, true)
    }

    /// Records a run that failed as unrunnable at second 9.
    fn unrunnable(script: Script) -> Script {
        script.at(20_000).work(WorkEvent::ExternalRun {
            run: run(3),
            state: RunState::Failed,
            takes_ms: 0,
            unrunnable_at: vec![second(9)],
            retried_after_fatal: false,
        })
    }

    #[test]
    fn node_with_the_program_must_be_tried() {
        refuses(NAME, unrunnable(up(4000)));
        accepts(NAME, unrunnable(up(4001)));
        accepts(NAME, unrunnable(up(1000).at(8000).node_row(4, 2, 1, 4, false)));
        accepts(NAME, unrunnable(Script::new().node_row(2, 3, 1, 2, true)));
        let run = run(3);
        let state = RunState::Succeeded;
        let unable = Vec::new();
        let succeeded =
            WorkEvent::ExternalRun { run, state, takes_ms: 0, unrunnable_at: unable, retried_after_fatal: false };
        accepts(NAME, up(1000).work(succeeded));
        not_applicable(NAME, Script::new());
    }

    #[test]
    fn failure_is_excused_if_the_node_may_be_unknown() {
        accepts(NAME, unrunnable(up(1000).begin(0, Fault::LeaderInMinority)));
        accepts(NAME, unrunnable(up(1000).with_bound(Bound::WorkerForgotten, 5000)));
        accepts(NAME, unrunnable(up(1000)).real());
    }
}
