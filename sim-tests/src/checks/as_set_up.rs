//! Checks that work behaves as configured when no fault affects it.
//!
//! A command succeeds or fails according to its exit code. A run whose worker asked for a retry is retried, and not
//! before the requested delay. An expired token is rejected. The workloads record each result, and this checker
//! compares it with the configuration. A command that is set up to fail must not succeed, even under faults.

use campanile_model::{RunId, RunState};

use super::allowances;
use super::index::Facts;
use super::report::Report;
use super::support::lease_intervals::WorkerRuns;
use crate::history::{Event, WorkEvent};
use crate::verdict::Finding;
use crate::workload::workers::{MAX_ATTEMPTS, SINGLE_TASK};

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("as_set_up");
    let work_log = WorkerRuns::new(facts);
    let retried_now = facts.history.events.iter().filter_map(|timed| match timed.event {
        Event::Work(WorkEvent::RetryNowRequested { run }) => Some((run, timed.t)),
        _ => None,
    });
    let retried_now: Vec<_> = retried_now.collect();
    for timed in &facts.history.events {
        match timed.event {
            Event::Work(WorkEvent::Attempted { run, ended, takes_ms, succeeded, should_succeed }) => {
                let ended = facts.since_start(ended);
                let began = ended.saturating_sub(takes_ms * 1000 + facts.clock_error());
                let had_fault = !facts.is_calm(began, ended + facts.clock_error());
                report.check(succeeded == should_succeed || (had_fault && !succeeded), ended, || {
                    let (did, should) = if succeeded { ("succeeded", "fail") } else { ("failed", "succeed") };
                    format!("an attempt of run {run} {did}, but its command is set up to {should}")
                });
            }
            Event::Work(WorkEvent::RetryDeferred { run, token, sent_at: asked, wait_ms }) => {
                let Some(attempts) = work_log.runs.get(&run) else { continue };
                // A worker may report twice, and only its first report counts.
                let is_repeated = attempts
                    .get(&token)
                    .is_some_and(|tenure| tenure.completions.iter().any(|ending| ending.sent_at < asked));
                if is_repeated {
                    continue;
                }
                let mut attempts = attempts.range(token..).map(|(_, tenure)| tenure.first());
                let Some(failed) = attempts.next() else { continue };
                let next = attempts.next();
                if !facts.is_calm(failed.t, next.map_or(timed.t, |next| next.t)) {
                    continue;
                }
                // The allowed clock error may shorten the wait.
                let is_early = next.is_some_and(|next| next.t + facts.clock_error() < asked + wait_ms * 1000);
                // `retry-now` ends only the wait during which it is committed.
                let ends_this_wait = |&(hurried, sent): &(RunId, u64)| {
                    let may_be_pending =
                        sent + facts.allow(allowances::REQUEST_COMMITTED) >= asked || !facts.is_calm(sent, asked);
                    hurried == run && may_be_pending && next.is_some_and(|next| sent <= next.t)
                };
                report.check(!is_early || retried_now.iter().any(ends_this_wait), timed.t, || {
                    format!("run {run} was retried before the {wait_ms} ms that its worker asked for")
                });
                // The `SINGLE_TASK` task has at-most-once delivery, so it is never retried.
                let failed_for_good = failed.value.task != SINGLE_TASK
                    && next.is_none()
                    && work_log.final_states.get(&run) == Some(&RunState::Failed);
                report.check(
                    !failed_for_good || failed.value.attempt >= MAX_ATTEMPTS || failed.value.part_of.is_some(),
                    timed.t,
                    || {
                        format!(
                            "run {run} failed permanently at attempt {}, although its worker asked for a retry",
                            failed.value.attempt
                        )
                    },
                );
            }
            Event::Work(WorkEvent::UsedExpired { since, accepted }) => {
                let is_expected = !accepted || !facts.is_calm(since, timed.t);
                report.check(is_expected, timed.t, || "an expired token was accepted".to_owned());
            }
            _ => {}
        }
    }
    report.finish_if_any("commands, retries requested by workers, or expired tokens")
}

#[cfg(test)]
mod tests {
    use campanile_model::Token;

    use super::super::testing::*;
    use super::*;
    use crate::plan::Fault;

    const NAME: &str = "as_set_up";

    #[test]
    fn command_fails_only_if_configured_to_or_under_a_fault() {
        let attempt = |script: Script, succeeded, should_succeed| {
            script.at(20_000).work(WorkEvent::Attempted {
                run: run(3),
                ended: second(9),
                takes_ms: 5000,
                succeeded,
                should_succeed,
            })
        };
        accepts(NAME, attempt(Script::new(), true, true));
        refuses(NAME, attempt(Script::new(), false, true));
        refuses(NAME, attempt(Script::new(), true, false));
        accepts(NAME, attempt(Script::new().begin(0, Fault::LeaderInMinority), false, true));
    }

    #[test]
    fn a_retry_waits_as_long_as_the_worker_asked() {
        let retried_at = |ms| {
            let deferred = WorkEvent::RetryDeferred {
                run: run(3),
                token: Token(log_position(4)),
                sent_at: 2_000_000,
                wait_ms: 5000,
            };
            Script::new().at(1000).claimed("w", 3, 4, 1, 990).at(2010).work(deferred).at(ms).claimed("w", 3, 6, 2, 2100)
        };
        accepts(NAME, retried_at(7100));
        refuses(NAME, retried_at(2300));
    }

    #[test]
    fn retry_now_excuses_only_the_wait_that_it_can_end() {
        let token = Token(log_position(4));
        let deferred = || WorkEvent::RetryDeferred { run: run(3), token, sent_at: 4_000_000, wait_ms: 5000 };
        let hurry = |script: Script, ms| script.at(ms).work(WorkEvent::RetryNowRequested { run: run(3) });
        let fail = |script: Script| script.at(3000).claimed("w", 3, 4, 1, 2990).at(4010).work(deferred());
        let retry = |script: Script| script.at(4300).claimed("w", 3, 6, 2, 4100);
        accepts(NAME, retry(hurry(fail(Script::new()), 4200)));
        refuses(NAME, retry(fail(hurry(Script::new(), 1000))));
        accepts(NAME, retry(fail(hurry(Script::new(), 2940))).slow());
        refuses(NAME, retry(fail(hurry(Script::new(), 2939))).slow());
        refuses(NAME, hurry(retry(fail(Script::new())), 5000));
    }

    #[test]
    fn an_expired_token_is_refused() {
        accepts(NAME, Script::new().at(3000).work(WorkEvent::UsedExpired { since: 0, accepted: false }));
        refuses(NAME, Script::new().at(3000).work(WorkEvent::UsedExpired { since: 0, accepted: true }));
    }
}
