//! Checks that work behaves as configured when no fault affects it.
//!
//! A command succeeds or fails according to its exit code, and an expired token is rejected. A command that is set up
//! to fail must not succeed, even under faults.

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, WorkEvent};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("as_set_up");
    for timed in &facts.history.events {
        match timed.event {
            Event::Work(WorkEvent::Attempted { run, ended, takes_ms, succeeded, should_succeed }) => {
                let ended = facts.since_start(ended);
                let began = ended.saturating_sub(takes_ms * 1000 + facts.clock_error());
                let had_fault = !facts.is_calm(began);
                report.check(succeeded == should_succeed || (had_fault && !succeeded), ended, || {
                    let (did, should) = if succeeded { ("succeeded", "fail") } else { ("failed", "succeed") };
                    format!("an attempt of run {run} {did}, but its command is set up to {should}")
                });
            }
            Event::Work(WorkEvent::UsedExpired { since, accepted }) => {
                let is_expected = !accepted || !facts.is_undisturbed(since, timed.t);
                report.check(is_expected, timed.t, || "an expired token was accepted".to_owned());
            }
            _ => {}
        }
    }
    report.finish_if_any("commands or expired tokens")
}

#[cfg(test)]
mod tests {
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
    fn an_expired_token_is_refused() {
        accepts(NAME, Script::new().at(3000).work(WorkEvent::UsedExpired { since: 0, accepted: false }));
        refuses(NAME, Script::new().at(3000).work(WorkEvent::UsedExpired { since: 0, accepted: true }));
    }
}
