//! Checks that at most one worker holds a run at a time, and keeps it for the lease that it was granted.
//!
//! The checker rebuilds the lease intervals from the responses that workers got. It also checks each queue's
//! concurrency limit, and that no heartbeat extends a lease beyond the queue's `lost_after`.

use std::collections::BTreeMap;

use super::index::Facts;
use super::report::Report;
use super::support::lease_intervals::WorkerRuns;
use crate::history::HeartbeatOutcome;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("exclusive_work");
    let work_log = WorkerRuns::new(facts);
    for (run, by_token) in &work_log.runs {
        let mut spans: Vec<_> = by_token
            .iter()
            .flat_map(|(token, lease)| lease.spans.iter().map(move |span| (*span, *token, lease)))
            .collect();
        spans.sort_by_key(|(span, token, _)| (*span, *token));
        for pair in spans.windows(2) {
            let [(before, first_token, first), (after, second_token, second)] = pair else { continue };
            let is_exclusive = first_token == second_token || before.to <= after.from + work_log.slack;
            report.check(is_exclusive, after.from, || {
                let holder = &first.first().value.worker;
                let next = &second.first().value.worker;
                format!("worker {holder} held run {run} until {} µs, but worker {next} claimed it earlier", before.to)
            });
        }
        for (token, lease) in by_token {
            let early = lease
                .cut_short
                .filter(|(t, until)| until - t > work_log.slack && !work_log.cancel_requested.contains_key(run));
            let t = early.map_or(0, |(t, _)| t);
            report.check(early.is_none(), t, || {
                let until = early.map_or(0, |(_, until)| until);
                format!(
                    "worker {} lost run {run} early: its lease under token {token} lasted until {until} µs",
                    lease.first().value.worker
                )
            });
        }
    }
    check_queue_limits(&work_log, &mut report);
    check_lease_lengths(&work_log, &mut report);
    check_worker_processes(facts, &work_log, &mut report);
    report.finish_if_any("workers")
}

/// Checks that a worker process has stopped working on an attempt before the next attempt starts, even if it was killed
/// or paused.
fn check_worker_processes(facts: &Facts, work_log: &WorkerRuns, report: &mut Report) {
    for (run, served) in &work_log.process_executions {
        for pair in served.windows(2) {
            let [before, after] = pair else { continue };
            report.check(before.token < after.token && before.to <= after.from, after.from, || {
                let holder = &before.worker;
                let next = &after.worker;
                format!(
                    "worker {holder} worked on run {run} until {} µs, but worker {next} started it earlier",
                    before.to
                )
            });
        }
    }
    if work_log.process_faults > 0 {
        report.check(
            !work_log.process_executions.is_empty(),
            facts.history.end(),
            || "no worker process has worked on a run",
        );
    }
}

/// Checks that a heartbeat never extends a lease beyond the queue's `lost_after`, whatever lease the worker requested.
fn check_lease_lengths(work_log: &WorkerRuns, report: &mut Report) {
    for (run, _, lease) in work_log.all() {
        let claimed = lease.first();
        let settings = work_log.settings.get(claimed.value.queue.as_str());
        let Some(limit) = settings.and_then(|settings| settings.lost_after) else { continue };
        for reply in &lease.heartbeats {
            let HeartbeatOutcome::Renewed { lasts_ms } = reply else { continue };
            report.check(*lasts_ms <= limit.0, claimed.t, || {
                let worker = &claimed.value.worker;
                format!(
                    "worker {worker} got a lease of {lasts_ms} ms on run {run}, but its queue's `lost_after` is \
                     {limit}"
                )
            });
        }
    }
}

/// Checks that workers never hold more runs of a queue than its concurrency limit.
fn check_queue_limits(work_log: &WorkerRuns, report: &mut Report) {
    // Lease starts (+1) and ends (-1) by queue. At equal times, ends sort first.
    let mut changes: BTreeMap<&str, Vec<(u64, i64)>> = BTreeMap::new();
    for (run, _, lease) in work_log.all() {
        // A cancelled run frees its slot before its worker learns of the cancellation.
        let revoked = work_log.cancel_requested.get(&run).copied().unwrap_or(u64::MAX);
        let of_queue = changes.entry(&lease.first().value.queue).or_default();
        for span in &lease.spans {
            let to = span.to.saturating_sub(work_log.slack).min(revoked);
            if to > span.from {
                of_queue.extend([(span.from, 1), (to, -1)]);
            }
        }
    }
    for (queue, limit) in &work_log.limits {
        let mut changes = changes.remove(queue).unwrap_or_default();
        changes.sort_unstable();
        let mut held = 0;
        for (t, change) in changes {
            held += change;
            report.check(held <= i64::from(*limit), t, || {
                format!("workers hold {held} runs of queue {queue}; the limit is {limit}")
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::WorkResult::Succeed;
    use campanile_model::{Millis, QueueSettings, Token};

    use super::super::testing::*;
    use crate::history::{CompletionOutcome, HeartbeatOutcome, ProcessAttempt, WorkEvent};

    const NAME: &str = "exclusive_work";
    const RENEWED: HeartbeatOutcome = HeartbeatOutcome::Renewed { lasts_ms: 3000 };

    #[test]
    fn run_is_claimed_again_only_after_its_lease_ends() {
        let first = || Script::new().at(1000).claimed("x", 9, 20, 1, 1000);
        accepts(NAME, first().at(2000).claimed("y", 9, 21, 1, 2000));
        refuses(NAME, first().at(1999).claimed("y", 9, 21, 1, 1999));
        accepts(NAME, first().at(1999).claimed("y", 8, 21, 1, 1999));
        let clock = || Script::new().clock_error(1100).at(1000).claimed("x", 9, 20, 1, 1000);
        accepts(NAME, clock().at(1900).claimed("y", 9, 21, 1, 1900));
        refuses(NAME, clock().at(1899).claimed("y", 9, 21, 1, 1899));
        let renewed = || first().at(1500).heartbeat(9, 20, 1400, RENEWED);
        refuses(NAME, renewed().at(4399).claimed("y", 9, 21, 2, 4399));
        accepts(NAME, renewed().at(4400).claimed("y", 9, 21, 2, 4400));
        accepts(
            NAME,
            renewed().at(3000).completed(9, 20, 1600, Succeed, CompletionOutcome::Unknown).claimed("y", 9, 21, 2, 3000),
        );
        accepts(NAME, first().at(2500).heartbeat(9, 20, 2400, HeartbeatOutcome::Over).claimed("y", 9, 21, 1, 2500));
    }

    #[test]
    fn granted_lease_is_not_cut_short() {
        let first = || Script::new().at(1000).claimed("x", 9, 20, 1, 1000);
        refuses(NAME, first().at(1900).heartbeat(9, 20, 1800, HeartbeatOutcome::Over));
        let lost = CompletionOutcome::Refused { code: "lease_lost".into() };
        refuses(NAME, first().at(1900).completed(9, 20, 1800, Succeed, lost.clone()));
        accepts(NAME, first().at(2100).completed(9, 20, 1800, Succeed, lost.clone()));
        let twice = first().at(1500).completed(9, 20, 1400, Succeed, CompletionOutcome::Unknown);
        accepts(NAME, twice.at(1900).completed(9, 20, 1800, Succeed, lost));
        accepts(
            NAME,
            first().work(WorkEvent::CancelRequested { run: run(9) }).at(1900).heartbeat(
                9,
                20,
                1800,
                HeartbeatOutcome::Over,
            ),
        );
    }

    #[test]
    fn worker_processes_do_not_overlap_on_a_run() {
        let served = |script: Script, token, from, to| {
            script.work(WorkEvent::ProcessAttempt(ProcessAttempt {
                worker: "x".into(),
                run: run(9),
                token: Token(token),
                from,
                to,
            }))
        };
        let first = || served(Script::new(), 20, 1000, 5000);
        accepts(NAME, served(first(), 21, 5000, 9000));
        refuses(NAME, served(first(), 21, 4999, 9000));
        refuses(NAME, served(first(), 20, 5000, 9000));
        let struck = || Script::new().work(WorkEvent::WorkerFault { worker: "x".into(), killed: true, since: 0 });
        refuses(NAME, struck());
        accepts(NAME, served(served(struck(), 20, 1000, 5000), 21, 6000, 7000));
    }

    #[test]
    fn queue_concurrency_limit_holds() {
        let two = || {
            let limited = WorkEvent::ConcurrencyLimit { queue: "mail".into(), concurrency: 1 };
            Script::new().work(limited).at(1000).claimed("x", 9, 20, 1, 1000)
        };
        refuses(NAME, two().claimed("y", 10, 21, 1, 1000));
        accepts(NAME, two().at(2000).claimed("y", 10, 21, 1, 2000));
        not_applicable(NAME, Script::new());
    }

    #[test]
    fn lease_does_not_exceed_lost_after() {
        let with_lost_after = |lost_after| {
            let settings = QueueSettings { lost_after, ..QueueSettings::default() };
            let configured = Script::new().work(WorkEvent::QueueConfigured { queue: "mail".into(), settings });
            configured.at(1000).claimed("x", 9, 20, 1, 1000).heartbeat(9, 20, 1000, RENEWED)
        };
        accepts(NAME, with_lost_after(Some(Millis(3000))));
        refuses(NAME, with_lost_after(Some(Millis(2999))));
        accepts(NAME, with_lost_after(None));
    }
}
