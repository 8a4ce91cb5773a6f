//! Checks that, in a calm period, a claimable run does not wait while a worker is long-polling for runs.
//!
//! The checker intersects the time that each run spent in its queue with each pending claim, for queues without limits.
//! A worker on probation, which did not acknowledge an earlier claim, is served after other workers and so is allowed
//! more time.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::RunId;

use super::allowances;
use super::index::Facts;
use super::report::Report;
use super::spans::Span;
use super::support::lease_intervals::{WorkerLease, WorkerRuns};
use crate::history::{Claimed, Event, RunStage, StageChange, WorkEvent};
use crate::verdict::Finding;
use crate::workload::workers::{BURST_QUEUE, COMBINED_LIMITS_QUEUE, LIMIT_REMOVAL_QUEUE, RATE_QUEUE, REORDER_QUEUE};

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("work_found");
    let worker_runs = WorkerRuns::new(facts);
    let first_fault = facts.history.events.iter().find(|timed| matches!(timed.event, Event::FaultBegins { .. }));
    let is_trusted = |worker: &str, claim: Span| {
        let is_earlier = |lease: &&WorkerLease| lease.first().value.worker == worker && lease.first().t <= claim.from;
        first_fault.is_none_or(|fault| fault.t > claim.to)
            && worker_runs.all().map(|(_, _, lease)| lease).filter(is_earlier).all(WorkerLease::is_started)
    };
    // Since when each run has been claimable, the finished waits of runs, and the intervals in which claims were
    // pending.
    let (mut ready, mut waits, mut pending_claims) = (BTreeMap::new(), Vec::new(), BTreeSet::new());
    for timed in &facts.history.events {
        match &timed.event {
            // No worker claims from the first four queues, and the last one has a rate limit.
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
            // A claim that eventually returns runs has waited too. Its response yields one event for each run.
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
    waits.retain(|(_, span): &(RunId, Span)| span.to - span.from >= facts.allow(allowances::TRUSTED_CLAIM));
    for (run, wait) in &waits {
        for (worker, claim) in &pending_claims {
            let (from, to) = (wait.from.max(claim.from), wait.to.min(claim.to));
            let is_paused = worker_runs.pauses.iter().any(|(paused, pause)| {
                paused == worker
                    && pause.from <= claim.to + allowances::CLAIM.in_fast_world()
                    && claim.from <= pause.to + facts.lateness_bound()
            });
            let is_late = to >= from + facts.allow(allowances::CLAIM)
                || to >= from + facts.allow(allowances::TRUSTED_CLAIM) && is_trusted(worker, *claim);
            if is_late && !is_paused && facts.is_calm(from, to) {
                report.violated(
                    to,
                    format!("run {run} was claimable for {} µs while worker {worker} had a claim pending", to - from),
                );
            }
        }
    }
    report.finish_if_any("runs that any worker may claim")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{HeartbeatOutcome, RunStage, WorkEvent};
    use crate::plan::Fault;

    const NAME: &str = "work_found";

    /// Makes a run claimable from second 10 until `ms`. Worker `x` polls from second 9 to 12, and gets nothing.
    fn found_at(script: Script, ms: u64) -> Script {
        let script = script.at(10_000).moved(3, 0, RunStage::Queue).at(ms).moved(3, 0, RunStage::Worker);
        script.at(12_000).work(WorkEvent::EmptyClaim { worker: "x".into(), sent_at: 9_000_000 })
    }

    #[test]
    fn run_must_not_wait_while_a_worker_polls() {
        accepts(NAME, found_at(Script::new(), 10_099));
        refuses(NAME, found_at(Script::new(), 10_100));
        accepts(NAME, found_at(Script::new(), 10_179).slow());
        refuses(NAME, found_at(Script::new(), 10_180).slow());
        accepts(NAME, found_at(Script::new().begin(0, Fault::LeaderInMinority), 11_000));
        not_applicable(NAME, Script::new().work(WorkEvent::EmptyClaim { worker: "x".into(), sent_at: 0 }));
    }

    #[test]
    fn worker_on_probation_may_be_served_later() {
        let given = |worker| Script::new().at(1000).claimed(worker, 2, 10, 1, 1000);
        accepts(NAME, found_at(given("x"), 10_499));
        refuses(NAME, found_at(given("x"), 10_500));
        accepts(NAME, found_at(given("x"), 10_619).slow());
        refuses(NAME, found_at(given("x"), 10_620).slow());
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
