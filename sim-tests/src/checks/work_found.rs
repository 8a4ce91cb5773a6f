//! Checks that, in a calm period, a claimable run does not wait while a worker is long-polling for runs.
//!
//! The checker intersects the time that each run spent in its queue with each pending claim, for queues without limits.
//! A node may serve a worker late that it distrusts. So the tight bound is for the median, and for the diligent worker.

use std::collections::{BTreeMap, BTreeSet};

use super::allowances;
use super::index::Facts;
use super::report::Report;
use super::spans::Span;
use super::support::lease_intervals::WorkerRuns;
use crate::history::{Claimed, Event, RunStage, WorkEvent};
use crate::verdict::Finding;
use crate::workload::workers::KEY_LIMITED_QUEUES;

const DILIGENT: &str = "diligent";
const MIN_WAKE_UPS: usize = 7;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("work_found");
    let worker_runs = WorkerRuns::new(facts);
    // Since when each run has been claimable, the finished waits of runs, and the intervals in which claims were
    // pending.
    let mut ready = BTreeMap::new();
    let mut waits = Vec::new();
    let mut pending_claims = BTreeSet::new();
    for timed in &facts.history.events {
        match &timed.event {
            Event::Work(WorkEvent::StageChanged { run, queue, to: RunStage::Queue })
                if KEY_LIMITED_QUEUES.contains(&queue.as_str()) =>
            {
                report.count_check();
                ready.insert(*run, timed.t);
            }
            Event::Work(WorkEvent::StageChanged { run, .. }) => {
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
    let mut wake_ups = Vec::new();
    for (run, wait) in &waits {
        for (worker, claim) in pending_claims.iter().filter(|(_, claim)| claim.from < wait.to && wait.from < claim.to) {
            let from = wait.from.max(claim.from);
            let to = wait.to.min(claim.to);
            let is_paused = worker_runs.pauses.iter().any(|(paused, pause)| {
                paused == worker
                    && pause.from <= claim.to + allowances::CLAIM.in_fast_world()
                    && claim.from <= pause.to + facts.lateness_bound()
            });
            if is_paused || !facts.is_calm(from) {
                continue;
            }
            report.check(to < from + facts.allow(allowances::CLAIM), to, || {
                format!("run {run} was claimable for {} µs while worker {worker} had a claim pending", to - from)
            });
            wake_ups.extend((*worker == DILIGENT && claim.from < wait.from).then_some(to - from));
        }
    }
    wake_ups.sort_unstable();
    if let Some(median) = wake_ups.get(wake_ups.len() / 2).filter(|_| wake_ups.len() >= MIN_WAKE_UPS) {
        report.check(*median < facts.allow(allowances::MEDIAN_CLAIM), facts.history.end(), || {
            format!("in the median, a new run waited {median} µs for a worker whose claim was pending")
        });
    }
    report.finish_if_any("runs that any worker may claim")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{RunStage, WorkEvent};
    use crate::plan::Fault;

    const NAME: &str = "work_found";

    /// Makes a run claimable from second 10 until `ms`. Worker `x` polls from second 9 to 12, and gets nothing.
    fn found_at(script: Script, ms: u64) -> Script {
        let script = script.at(10_000).moved(3, RunStage::Queue).at(ms).moved(3, RunStage::Elsewhere);
        script.at(12_000).work(WorkEvent::EmptyClaim { worker: "x".into(), sent_at: 9_000_000 })
    }

    #[test]
    fn run_must_not_wait_while_a_worker_polls() {
        accepts(NAME, found_at(Script::new(), 10_499));
        refuses(NAME, found_at(Script::new(), 10_500));
        accepts(NAME, found_at(Script::new(), 10_619).slow());
        refuses(NAME, found_at(Script::new(), 10_620).slow());
        accepts(NAME, found_at(Script::new().begin(0, Fault::LeaderInMinority), 11_000));
        not_applicable(NAME, Script::new().work(WorkEvent::EmptyClaim { worker: "x".into(), sent_at: 0 }));
    }

    #[test]
    fn a_waiting_worker_is_usually_woken_at_once() {
        let woken_after = |ms: u64| {
            (1..8).fold(Script::new(), |script, second| {
                let queued = script.at(second * 1000).moved(second, RunStage::Queue);
                let taken = queued.at(second * 1000 + ms).moved(second, RunStage::Elsewhere);
                taken.claimed("diligent", second, 20 + second, 1, second * 1000 - 100)
            })
        };
        accepts(NAME, woken_after(49));
        refuses(NAME, woken_after(50));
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
