//! Checks that a command or handler runs on one node at a time, under any node or network fault.
//!
//! The test programs record when they start and end, and the checker compares these intervals for each run. It also
//! checks that a succeeded run was executed to completion, and that a handler's permanent failure is not retried.

use std::collections::BTreeMap;

use campanile_model::{NodeId, RunState};

use super::index::Facts;
use super::report::Report;
use super::support::lease_intervals::WorkerRuns;
use crate::history::{Event, Source};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("exclusive_programs");
    let work_log = WorkerRuns::new(facts);
    for (run, by_token) in &work_log.node_executions {
        for ((first_token, before), (next_token, after)) in by_token.iter().zip(by_token.iter().skip(1)) {
            // No allowance for clock error: nodes measure leases in elapsed time.
            report.check(before.to <= after.from, after.from, || {
                format!(
                    "run {run} started under token {next_token} while it was still running under token \
                     {first_token}, until {} µs",
                    before.to
                )
            });
        }
    }
    for (t, run) in &work_log.collided {
        report.check(false, *t, || format!("two programs executed run {run} at the same time"));
    }
    // Some runs are webhooks sent to node 1, which are blocked only while that node is a member.
    let has_left = facts.history.events.iter().any(|timed| match &timed.event {
        Event::FaultBegins { planned, nodes, .. } => planned.fault.changes_members() && nodes.contains(&NodeId(1)),
        _ => false,
    });
    for (run, (state, takes_ms)) in &work_log.node_runs {
        let closed = work_log.closed.unwrap_or_default();
        report.check(state.is_finished(), closed, || {
            format!("run {run} is still {} at the end of the workload", state.as_str())
        });
        let was_retried = work_log.retried_after_permanent_failure.contains(run);
        report.check(!was_retried, closed, || format!("run {run} failed permanently, but was retried"));
        let was_executed = work_log.node_executions.contains_key(run) || work_log.process_executions.contains_key(run);
        let is_expected = was_executed || *state != RunState::Succeeded || has_left;
        report.check(is_expected, closed, || format!("run {run} succeeded, but nothing executed it"));
        let spans = work_log.node_executions.get(run).into_iter().flat_map(BTreeMap::values);
        let longest = spans.map(|span| span.to.saturating_sub(span.from)).max();
        // Allow 10 %, because a node's clock may run slightly fast.
        let is_complete = *state != RunState::Succeeded || longest.is_none_or(|longest| longest >= takes_ms * 900);
        report.check(is_complete, closed, || {
            format!("run {run} succeeded, but every execution was stopped before it finished")
        });
    }
    // Runs with real processes request commands all the time. If none ran, nothing was tested.
    if facts.history.header.source == Source::RealProcesses && !work_log.triggered.is_empty() {
        report.check(!work_log.node_executions.is_empty(), facts.history.end(), || "no node has run a command");
    }
    report.finish_if_any("commands or handlers that nodes execute")
}

#[cfg(test)]
mod tests {
    use campanile_model::{RunState, Token};

    use super::super::testing::*;
    use crate::history::WorkEvent;

    const NAME: &str = "exclusive_programs";

    fn ran(script: Script, token: u64, ended_s: Option<u64>) -> Script {
        script.work(WorkEvent::NodeExecuted {
            run: run(3),
            token: Token(token),
            ended: ended_s.map(|at| at * 1_000_000),
        })
    }

    #[test]
    fn executions_of_a_run_do_not_overlap() {
        let first = || ran(Script::new().at(1000), 4, None);
        accepts(NAME, ran(ran(first().at(5000), 4, Some(3)), 5, None));
        refuses(NAME, ran(ran(first().at(5000), 5, None).at(8000), 4, Some(7)));
        refuses(NAME, ran(first().at(5000), 5, None));
        refuses(NAME, ran(ran(first().clock_error(4000).at(5000), 5, None).at(8000), 4, Some(7)));
        not_applicable(NAME, Script::new());
    }

    #[test]
    fn collision_reported_by_a_program_is_a_violation() {
        refuses(NAME, Script::new().work(WorkEvent::Collided { run: run(3) }));
    }

    #[test]
    fn real_nodes_must_run_some_command() {
        let ordered = || Script::new().work(WorkEvent::Triggered { run: run(3) });
        not_applicable(NAME, ordered());
        refuses(NAME, ordered().real());
        accepts(NAME, ran(ordered().real(), 4, None));
    }

    #[test]
    fn succeeded_run_was_executed_to_completion() {
        let made = |script: Script, state| {
            let run = run(3);
            let unable = Vec::new();
            script.work(WorkEvent::ExternalRun {
                run,
                state,
                takes_ms: 5000,
                unrunnable_at: unable,
                retried_after_fatal: false,
            })
        };
        accepts(NAME, made(ran(Script::new(), 4, None), RunState::Succeeded));
        refuses(NAME, made(Script::new(), RunState::Succeeded));
        accepts(NAME, made(Script::new(), RunState::Cancelled));
        refuses(NAME, made(ran(Script::new(), 4, None), RunState::Running));
        // The execution starts at second 1.
        let until = |second| ran(ran(Script::new().at(1000), 4, None).at(9000), 4, Some(second));
        accepts(NAME, made(until(6), RunState::Succeeded));
        refuses(NAME, made(until(5), RunState::Succeeded));
        accepts(NAME, made(until(5), RunState::Failed));
    }

    #[test]
    fn permanent_failure_is_not_retried() {
        let refused = |was_retried| {
            let run = run(3);
            let state = RunState::Failed;
            Script::new().work(WorkEvent::ExternalRun {
                run,
                state,
                takes_ms: 2000,
                unrunnable_at: Vec::new(),
                retried_after_fatal: was_retried,
            })
        };
        accepts(NAME, refused(false));
        refuses(NAME, refused(true));
    }
}
