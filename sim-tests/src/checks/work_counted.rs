//! Checks how workers' attempts are numbered and how repeated claims behave, using the responses that workers recorded.
//!
//! - Attempt numbers have no gaps, and an attempt that no worker started does not count.
//! - A claim confirms only the first attempt of a run that may be retried. It counts even if the response is lost.
//! - An at-most-once run is not handed out again after a worker has started it.
//! - A repeated claim returns the same runs, for a limited time.
//! - The lease of a cancelled run is never extended beyond the grace period.

use std::collections::BTreeMap;

use campanile_model::{ClaimRow, limits};
use campanile_seam::sim::Bound;

use super::index::{At, Facts};
use super::report::Report;
use super::support::lease_intervals::{WorkerLease, WorkerRuns};
use crate::history::{Claimed, Event, HeartbeatOutcome, WorkEvent};
use crate::verdict::Finding;
use crate::workload::workers::{GRACE, SINGLE_TASK};

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("work_counted");
    let worker_runs = WorkerRuns::new(facts);
    for (run, by_token) in &worker_runs.runs {
        // The least and the most attempts that count so far, and whether any worker started the run, even if it then
        // released it.
        let (mut least, mut most, mut is_started) = (0, 0, false);
        let mut before: Option<At<&Claimed>> = None;
        for lease in by_token.values() {
            let At { t, value: claim } = lease.first();
            let may_confirm = claim.task != SINGLE_TASK;
            let is_confirmed = lease.claims.iter().any(|claim| claim.value.confirmed);
            report.check(!is_confirmed || (may_confirm && claim.attempt == 1), t, || {
                format!("a claim confirmed attempt {} of run {run} of task {}", claim.attempt, claim.task)
            });
            let since = before.map(|before| before.value.token).unwrap_or_default();
            let mut confirmed = worker_runs.confirmed_by_claim.range((*run, since)..(*run, claim.token));
            let is_lost = confirmed.any(|(_, token)| !by_token.get(token).is_some_and(WorkerLease::is_confirmed));
            most = u32::max(most, u32::from(may_confirm && is_lost));
            report.check((least + 1..=most + 1).contains(&claim.attempt), t, || {
                format!(
                    "run {run} was claimed as attempt {}, but {least} to {most} earlier attempts count",
                    claim.attempt
                )
            });
            report.check(!is_started || claim.task != SINGLE_TASK, t, || {
                format!(
                    "run {run} is at-most-once, but worker {} got it after another worker had started it",
                    claim.worker
                )
            });
            report.check(before.is_none_or(|before| before.value.sent_at < t), t, || {
                format!("token {} of run {run} is lower than the token of an earlier claim", claim.token)
            });
            let (certainly_counts, may_count) = attempt_counts(lease);
            (least, most) = (claim.attempt - u32::from(!certainly_counts), claim.attempt - u32::from(!may_count));
            is_started |= certainly_counts || lease.is_started();
            before = Some(At { t, value: claim });
        }
    }
    check_repeated_claims(facts, &worker_runs, &mut report);
    for timed in &facts.history.events {
        let Event::Work(WorkEvent::CancelNotified { run, lasts_ms }) = &timed.event else { continue };
        report.check(*lasts_ms <= GRACE.0, timed.t, || {
            format!("cancelled run {run} must stop within {GRACE}, but its worker was given {lasts_ms} ms")
        });
    }
    report.finish_if_any("workers")
}

/// Returns whether an attempt that was followed by another certainly counts, and whether it may count.
fn attempt_counts(lease: &WorkerLease) -> (bool, bool) {
    let is_started = lease.is_confirmed();
    let may_have_started = is_started || lease.heartbeats.contains(&HeartbeatOutcome::Unknown);
    let releases = lease.completions.iter().filter(|completion| completion.is_release());
    if releases.clone().any(|completion| completion.is_accepted()) {
        return (false, false);
    }
    let never_released = releases.clone().all(|completion| !completion.may_have_applied());
    let ended = || lease.completions.iter().filter(|completion| !completion.is_release());
    let has_ended = ended().any(|completion| completion.is_accepted());
    (
        has_ended || (is_started && never_released),
        may_have_started || ended().any(|completion| completion.may_have_applied()),
    )
}

/// One run in a claim response: the time of the response, the claimed run, and its lease.
type ClaimedRun<'a> = (u64, &'a Claimed, &'a WorkerLease<'a>);

/// Checks that a repeated claim returns only the runs that it still holds, and returns an unstarted run only for a
/// limited time.
fn check_repeated_claims(facts: &Facts, worker_runs: &WorkerRuns, report: &mut Report) {
    let repeat_window_ms =
        ClaimRow::REPEAT_WINDOW_FACTOR * facts.history.header.time(Bound::ConfirmWithin, limits::CONFIRM_WITHIN).0;
    for (run, token, lease) in worker_runs.all() {
        // The workload's workers never repeat a claim after a heartbeat, so only the claim can have started a run.
        if worker_runs.confirmed_by_claim.contains(&(run, token)) {
            continue;
        }
        let (Some(since), Some(last)) = (facts.entry_time(token.index()), lease.claims.last()) else { continue };
        let until = facts.since_start(since) + repeat_window_ms * 1000 + 2 * facts.clock_error();
        report.check(last.value.sent_at <= until, last.t, || {
            format!(
                "a repeated claim of worker {} returned run {run}, although the time to start it had passed",
                last.value.worker
            )
        });
    }
    // The responses to each claim of each worker, by the time of the request.
    let mut claims: BTreeMap<(&str, &str), BTreeMap<u64, Vec<ClaimedRun>>> = BTreeMap::new();
    for (_, _, lease) in worker_runs.all() {
        for At { t, value: claim } in &lease.claims {
            let responses = claims.entry((&claim.worker, &claim.claim)).or_default();
            responses.entry(claim.sent_at).or_default().push((*t, *claim, lease));
        }
    }
    for ((worker, claim), responses) in &claims {
        for ((_, first), (_, second)) in responses.iter().zip(responses.iter().skip(1)) {
            let answered = second.iter().map(|(t, ..)| *t).max().unwrap_or_default();
            let is_held = |(_, claimed, lease): &ClaimedRun<'_>| {
                let until = claimed.sent_at + claimed.lasts_ms * 1000;
                let is_cancelled = worker_runs.cancel_requested.contains_key(&claimed.run);
                let has_ended = lease.completions.iter().any(|completion| completion.sent_at <= answered);
                let since = facts.entry_time(claimed.token.index());
                let is_old = since.is_some_and(|since| facts.latest_clock(answered).since(since).0 >= repeat_window_ms);
                until > answered + worker_runs.slack && !has_ended && !is_cancelled && !is_old
            };
            if !first.iter().any(is_held) {
                continue;
            }
            for (t, again, _) in second {
                report.check(first.iter().any(|(_, claimed, _)| claimed.token == again.token), *t, || {
                    format!("worker {worker} repeated claim {claim} and was given a different run, {}", again.run)
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::Token;
    use campanile_model::api::WorkResult::{Decline, Fail, Release};
    use campanile_seam::sim::Bound;

    use super::super::testing::*;
    use crate::history::{CompletionOutcome, HeartbeatOutcome, WorkEvent};

    const NAME: &str = "work_counted";

    #[test]
    fn unstarted_attempt_does_not_count() {
        let first = || Script::new().at(1000).claimed("x", 9, 20, 1, 1000);
        let next = |script: Script, attempt| script.at(9000).claimed("y", 9, 21, attempt, 9000);
        accepts(NAME, next(first(), 1));
        refuses(NAME, next(first(), 2));
        refuses(NAME, Script::new().claimed("x", 9, 20, 2, 0));
        let begun = || first().heartbeat(9, 20, 1000, HeartbeatOutcome::Renewed { lasts_ms: 1000 });
        accepts(NAME, next(begun(), 2));
        refuses(NAME, next(begun(), 1));
        refuses(NAME, next(begun(), 3));
        let may_count = || first().heartbeat(9, 20, 1000, HeartbeatOutcome::Unknown);
        accepts(NAME, next(may_count(), 1));
        accepts(NAME, next(may_count(), 2));
        accepts(NAME, next(begun().completed(9, 20, 1000, Release, CompletionOutcome::Accepted), 1));
        refuses(NAME, next(begun().completed(9, 20, 1000, Release, CompletionOutcome::Accepted), 2));
        accepts(NAME, next(begun().completed(9, 20, 1000, Release, CompletionOutcome::Unknown), 2));
        accepts(NAME, next(first().completed(9, 20, 1000, Fail, CompletionOutcome::Accepted), 2));
        refuses(NAME, next(first().completed(9, 20, 1000, Fail, CompletionOutcome::Accepted), 1));
    }

    #[test]
    fn a_claim_confirms_only_a_first_attempt_which_then_counts() {
        let confirmed = |script: Script| {
            script.edit_last(|work| {
                if let WorkEvent::Claimed(claimed) = work {
                    claimed.confirmed = true;
                }
            })
        };
        let first = |task| confirmed(Script::new().at(1000).claimed_of(task, "x", 9, 20, 1, 1000));
        let next = |script: Script, attempt| script.at(9000).claimed("y", 9, 21, attempt, 9000);
        accepts(NAME, next(first("a"), 2));
        refuses(NAME, next(first("a"), 1));
        accepts(NAME, next(first("a").completed(9, 20, 1000, Decline, CompletionOutcome::Accepted), 1));
        refuses(NAME, confirmed(next(first("a"), 2)));
        refuses(NAME, first("few"));
        let token = Token(log_position(20));
        let lost = |fire| Script::new().work(WorkEvent::ConfirmedByClaim { run: run(fire), token });
        accepts(NAME, next(lost(9), 2));
        refuses(NAME, next(lost(9), 3));
        refuses(NAME, next(lost(8), 2));
    }

    #[test]
    fn at_most_once_run_is_started_once() {
        let first = |task| Script::new().at(1000).claimed_of(task, "x", 9, 20, 1, 1000);
        let next = |script: Script, task, attempt| script.at(9000).claimed_of(task, "y", 9, 21, attempt, 9000);
        let begun = |task| first(task).heartbeat(9, 20, 1000, HeartbeatOutcome::Renewed { lasts_ms: 1000 });
        accepts(NAME, next(first("few"), "few", 1));
        accepts(NAME, next(begun("many"), "many", 2));
        refuses(NAME, next(begun("few"), "few", 2));
        let releases = |task, said| begun(task).completed(9, 20, 1000, said, CompletionOutcome::Accepted);
        accepts(NAME, next(releases("many", Release), "many", 1));
        refuses(NAME, next(releases("few", Release), "few", 1));
        accepts(NAME, next(releases("few", Decline), "few", 1));
    }

    #[test]
    fn tokens_rise() {
        let second = Script::new().at(1000).claimed("x", 9, 21, 1, 1000);
        refuses(NAME, second.at(9000).claimed("y", 9, 20, 1, 9000));
    }

    #[test]
    fn repeated_claim_returns_the_same_runs() {
        let first = || Script::new().at(1000).claimed("x", 9, 20, 1, 1000).at(1500);
        accepts(NAME, first().claimed("x", 9, 20, 1, 1400));
        refuses(NAME, first().claimed("x", 10, 21, 1, 1400));
        accepts(NAME, first().at(2000).claimed("x", 10, 21, 1, 1900));
        let done = first().completed(9, 20, 1100, Fail, CompletionOutcome::Accepted);
        accepts(NAME, done.claimed("x", 10, 21, 1, 1400));
    }

    #[test]
    fn repeated_claim_stops_returning_an_unstarted_run() {
        let first = || Script::new().at(1000).entry(20).claimed("x", 9, 20, 1, 1000);
        accepts(NAME, first().at(16_100).claimed("x", 9, 20, 1, 16_000));
        refuses(NAME, first().at(16_100).claimed("x", 9, 20, 1, 16_001));
        refuses(NAME, first().with_bound(Bound::ConfirmWithin, 1000).at(4100).claimed("x", 9, 20, 1, 4001));
        let again = || first().at(15_500).claimed("x", 9, 20, 1, 15_500);
        refuses(NAME, again().at(15_600).claimed("x", 10, 21, 1, 15_600));
        // After that time, the claim may return other runs.
        accepts(NAME, again().at(16_100).claimed("x", 10, 21, 1, 16_100));
    }

    #[test]
    fn cancelled_run_gets_at_most_the_grace_period() {
        let response = |lasts_ms| {
            let first = Script::new().at(1000).claimed("x", 9, 20, 1, 1000);
            first.work(WorkEvent::CancelNotified { run: run(9), lasts_ms })
        };
        accepts(NAME, response(1500));
        refuses(NAME, response(1501));
    }
}
