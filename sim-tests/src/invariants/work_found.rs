//! In calm, a worker that asks for runs is given what there is: none that he may have waits beside him.
//!
//! Of the queues in which nothing holds a run back. A worker that was not heard of a run comes after others, which takes a
//! moment. One that cannot be doubted is held to less than that moment.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::RunId;

use super::index::Facts;
use super::lease_intervals::{WorkerLease, WorkerRuns};
use super::report::Report;
use super::spans::Span;
use crate::history::{Claimed, Event, RunStage, StageChange, WorkEvent};
use crate::verdict::Finding;
use crate::workload::workers::{BURST_QUEUE, COMBINED_LIMITS_QUEUE, LIMIT_REMOVAL_QUEUE, RATE_QUEUE, REORDER_QUEUE};

/// Until a worker has a run, or knows that it is not to work: entries and answers take a few milliseconds each.
const CLAIM_TIMEOUT: u64 = 500_000;
/// The same for a worker that has begun all that it was given, where no fault can have lost an answer. A node that does not
/// call it finds the run by itself within a quarter of a second.
const TRUSTED_CLAIM_TIMEOUT: u64 = 100_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("work_found");
    let worker_runs = WorkerRuns::new(facts);
    let first_fault = facts.history.events.iter().find(|timed| matches!(timed.event, Event::FaultBegins { .. }));
    let is_trusted = |worker: &str, claim: Span| {
        let is_earlier = |lease: &&WorkerLease| lease.first().value.worker == worker && lease.first().t <= claim.from;
        first_fault.is_none_or(|fault| fault.t > claim.to)
            && worker_runs.all().map(|(_, _, lease)| lease).filter(is_earlier).all(WorkerLease::is_started)
    };
    // Runs that anybody may have since then, and when each was left for long; who asked, until there was an answer.
    let (mut ready, mut waits, mut pending_claims) = (BTreeMap::new(), Vec::new(), BTreeSet::new());
    for timed in &facts.history.events {
        match &timed.event {
            // To the counter, the desk, the rack and the scales no worker comes, and the slow queue has a rate.
            Event::Work(WorkEvent::StageChanged(StageChange { run, queue, to: RunStage::Queue, .. }))
                if ![REORDER_QUEUE, LIMIT_REMOVAL_QUEUE, BURST_QUEUE, COMBINED_LIMITS_QUEUE, RATE_QUEUE]
                    .contains(&queue.as_str()) =>
            {
                report.count_check();
                ready.insert(*run, timed.t);
            }
            Event::Work(WorkEvent::StageChanged(StageChange { run, .. })) => {
                waits.extend(ready.remove(run).map(|from| (*run, Span { from, to: timed.t })));
            }
            // A worker that is given something late has waited as well. It is told of each run in the answer.
            Event::Work(
                WorkEvent::EmptyClaim { worker, sent_at: asked }
                | WorkEvent::Claimed(Claimed { worker, sent_at: asked, .. }),
            ) => {
                pending_claims.insert((worker.as_str(), Span { from: *asked, to: timed.t }));
            }
            _ => {}
        }
    }
    waits.extend(ready.into_iter().map(|(run, from)| (run, Span { from, to: facts.history.end() })));
    waits.retain(|(_, span): &(RunId, Span)| span.to - span.from >= TRUSTED_CLAIM_TIMEOUT);
    for (run, wait) in &waits {
        for (worker, claim) in &pending_claims {
            let (from, to) = (wait.from.max(claim.from), wait.to.min(claim.to));
            let is_paused = worker_runs.pauses.iter().any(|(paused, pause)| {
                paused == worker
                    && pause.from <= claim.to + CLAIM_TIMEOUT
                    && claim.from <= pause.to + facts.lateness_bound()
            });
            let is_late =
                to >= from + CLAIM_TIMEOUT || to >= from + TRUSTED_CLAIM_TIMEOUT && is_trusted(worker, *claim);
            if is_late && !is_paused && facts.is_calm(from, to) {
                report.violated(to, format!("run {run} was there for {} µs while worker {worker} asked", to - from));
            }
        }
    }
    report.finish_if_any("runs that any worker may have")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{HeartbeatOutcome, RunStage, WorkEvent};
    use crate::plan::Fault;

    const NAME: &str = "work_found";

    /// A run can be had from second 10 on until then; worker `x` asks from second 9 to 12, and gets nothing.
    fn found_at(script: Script, ms: u64) -> Script {
        let script = script.at(10_000).moved(3, 0, RunStage::Queue).at(ms).moved(3, 0, RunStage::Worker);
        script.at(12_000).work(WorkEvent::EmptyClaim { worker: "x".into(), sent_at: 9_000_000 })
    }

    #[test]
    fn run_must_not_wait_while_a_worker_polls() {
        accepts(NAME, found_at(Script::new(), 10_099));
        refuses(NAME, found_at(Script::new(), 10_100));
        accepts(NAME, found_at(Script::new().begin(0, Fault::LeaderInMinority), 11_000));
        not_applicable(NAME, Script::new().work(WorkEvent::EmptyClaim { worker: "x".into(), sent_at: 0 }));
    }

    #[test]
    fn worker_on_probation_may_be_served_later() {
        let given = |worker| Script::new().at(1000).claimed(worker, 2, 10, 1, 1000);
        accepts(NAME, found_at(given("x"), 10_499));
        refuses(NAME, found_at(given("x"), 10_500));
        refuses(NAME, found_at(given("y"), 10_499));
        refuses(
            NAME,
            found_at(given("x").heartbeat(2, 10, 1000, HeartbeatOutcome::Renewed { lasts_ms: 1000 }), 10_499),
        );
    }

    #[test]
    fn late_claim_response_counts_as_waiting() {
        let given = |ms, asked_ms| {
            let script = Script::new().at(10_000).moved(3, 0, RunStage::Queue).at(ms).moved(3, 0, RunStage::Worker);
            script.claimed("x", 3, 20, 1, asked_ms)
        };
        accepts(NAME, given(10_099, 9_000));
        refuses(NAME, given(10_100, 9_000));
        accepts(NAME, given(10_100, 10_001));
    }

    #[test]
    fn a_paused_worker_is_given_nothing() {
        let paused = |worker: &str| {
            let pause = WorkEvent::Paused { worker: worker.into(), since: 11_000_000 };
            found_at(Script::new(), 11_000).work(pause)
        };
        accepts(NAME, paused("x"));
        refuses(NAME, paused("y"));
    }
}
