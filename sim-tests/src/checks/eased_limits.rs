//! Checks that a limit holds until it is changed, and that raising or removing it releases the waiting runs.
//!
//! The workload puts runs behind a limit that admits one (a "gate"), raises or removes the limit, and counts the
//! admitted runs. Before the change at most one is admitted, even if the task's other limit is gone. Shortly after it,
//! a calm cluster has admitted all of them, whatever their limit key is built from.

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, WorkEvent};
use crate::verdict::Finding;

/// A calm cluster admits all waiting runs within this many microseconds of raising a limit.
const RELEASED_WITHIN: u64 = 500_000;
/// A clock error this large, in microseconds, may admit a second run under a rate of one per hour.
const HALF_AN_HOUR: u64 = 1_800_000_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("eased_limits");
    for timed in &facts.history.events {
        let Event::Work(WorkEvent::AdmittedCount {
            task: gate,
            runs,
            admitted: through,
            raised_at: open_since,
            sent_at: counted_at,
        }) = &timed.event
        else {
            continue;
        };
        match open_since {
            None if facts.clock_error() < HALF_AN_HOUR => {
                report.check(*through <= 1, timed.t, || {
                    format!("{through} runs passed the limit of {gate}, which admits one")
                });
            }
            Some(since) if since + RELEASED_WITHIN <= *counted_at && facts.is_calm(counted_at - RELEASED_WITHIN) => {
                report.check(through >= runs, timed.t, || {
                    format!("only {through} of {runs} runs passed the limit of {gate}, which was lifted at {since} µs")
                });
            }
            _ => {}
        }
    }
    report.finish_if_any("limits that are raised or removed")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::plan::Fault;

    const NAME: &str = "eased_limits";

    /// Records at second 10 that `through` of three runs were admitted.
    fn counted(script: Script, through: u64, open_since: Option<u64>) -> Script {
        script.at(10_000).work(WorkEvent::AdmittedCount {
            task: "gate".into(),
            runs: 3,
            admitted: through,
            raised_at: open_since,
            sent_at: 10_000_000,
        })
    }

    #[test]
    fn unchanged_limit_admits_one_run() {
        accepts(NAME, counted(Script::new(), 1, None));
        refuses(NAME, counted(Script::new(), 2, None));
        permits(NAME, counted(Script::new().clock_error(1_800_000), 2, None));
    }

    #[test]
    fn lifted_limit_admits_all_runs_in_a_calm_cluster() {
        accepts(NAME, counted(Script::new(), 3, Some(9_500_000)));
        refuses(NAME, counted(Script::new(), 2, Some(9_500_000)));
        permits(NAME, counted(Script::new(), 2, Some(9_500_001)));
        permits(NAME, counted(Script::new().begin(0, Fault::LeaderInMinority), 2, Some(0)));
    }
}
