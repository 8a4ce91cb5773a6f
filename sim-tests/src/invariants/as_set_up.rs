//! Work that no fault touches goes as it was set up: a command succeeds or fails as its exit code says, a run is retried
//! when its worker asked for it and not before, and an expired token is refused.

use campanile_model::RunState;

use super::index::Facts;
use super::report::Report;
use super::tenures::Tenures;
use crate::drive::workshop::{FEW, MAX_ATTEMPTS};
use crate::history::{Event, Work};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("as_set_up");
    let tenures = Tenures::new(facts);
    let hurried = facts.history.events.iter().filter_map(|timed| match timed.event {
        Event::Work(Work::Hurried { run }) => Some(run),
        _ => None,
    });
    let hurried: Vec<_> = hurried.collect();
    for timed in &facts.history.events {
        match timed.event {
            Event::Work(Work::Attempted { run, ended, takes_ms, succeeded, should_succeed }) => {
                let ended = facts.since_start(ended);
                let began = ended.saturating_sub(takes_ms * 1000 + facts.clock_error());
                let is_touched = !facts.is_calm(began, ended + facts.clock_error());
                report.hold(succeeded == should_succeed || (is_touched && !succeeded), ended, || {
                    let (did, should) = if succeeded { ("succeeded", "fail") } else { ("failed", "succeed") };
                    format!("an attempt of run {run} {did}, although its command is set up to {should}")
                });
            }
            Event::Work(Work::Deferred { run, token, asked, wait_ms }) => {
                let Some(attempts) = tenures.runs.get(&run) else { continue };
                // A worker may report twice, and only its first report counts.
                let is_repeated =
                    attempts.get(&token).is_some_and(|it| it.endings.iter().any(|ending| ending.asked < asked));
                if is_repeated || hurried.contains(&run) {
                    continue;
                }
                let mut attempts = attempts.range(token..).map(|(_, tenure)| tenure.first());
                let Some(failed) = attempts.next() else { continue };
                let next = attempts.next();
                if !facts.is_calm(failed.t, next.map_or(timed.t, |next| next.t)) {
                    continue;
                }
                // A clock that is allowed to differ may shorten the wait.
                let is_early = next.is_some_and(|next| next.t + facts.clock_error() < asked + wait_ms * 1000);
                report.hold(!is_early, timed.t, || {
                    format!("run {run} was retried before the {wait_ms} ms that its worker asked for")
                });
                // That task is delivered at most once.
                let is_given_up =
                    failed.it.task != FEW && next.is_none() && tenures.left.get(&run) == Some(&RunState::Failed);
                report.hold(
                    !is_given_up || failed.it.attempt >= MAX_ATTEMPTS || failed.it.part_of.is_some(),
                    timed.t,
                    || {
                        format!(
                            "run {run} failed for good at attempt {}, although its worker asked for a retry",
                            failed.it.attempt
                        )
                    },
                );
            }
            Event::Work(Work::UsedExpired { since, accepted }) => {
                let is_right = !accepted || !facts.is_calm(since, timed.t);
                report.hold(is_right, timed.t, || "an expired token was accepted".to_owned());
            }
            _ => {}
        }
    }
    report.finish_if_any("commands, retries that workers asked for, or expired tokens")
}

#[cfg(test)]
mod tests {
    use campanile_model::Token;

    use super::super::testing::*;
    use super::*;
    use crate::plan::Fault;

    const NAME: &str = "as_set_up";

    #[test]
    fn a_command_fails_only_if_it_is_set_up_to_or_a_fault_touches_it() {
        let attempt = |script: Script, succeeded, should_succeed| {
            script.at(20_000).work(Work::Attempted {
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
            let deferred = Work::Deferred { run: run(3), token: Token(place(4)), asked: 2_000_000, wait_ms: 5000 };
            Script::new().at(1000).claimed("w", 3, 4, 1, 990).at(2010).work(deferred).at(ms).claimed("w", 3, 6, 2, 2100)
        };
        accepts(NAME, retried_at(7100));
        refuses(NAME, retried_at(2300));
    }

    #[test]
    fn an_expired_token_is_refused() {
        accepts(NAME, Script::new().at(3000).work(Work::UsedExpired { since: 0, accepted: false }));
        refuses(NAME, Script::new().at(3000).work(Work::UsedExpired { since: 0, accepted: true }));
    }
}
