//! Checks a scenario's `[expect]` section, which adds to the invariants that always apply.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{AttemptResult, Kind, RunState};

use crate::checks::{Facts, runs_at_end};
use crate::history::{Event, History, RunRow, Source};
use crate::scenario::Scenario;
use crate::verdict::{Finding, Violation};

/// The names under which violations are reported.
pub const NAMES: [&str; 5] = ["max_lateness", "no_missed", "no_repeats", "all_succeed", "marks"];

/// Checks a history against the expectations of its scenario.
pub fn check(scenario: &Scenario, history: &History) -> Finding {
    let expect = &scenario.expect;
    let mut checker = Checker { history, checked: 0, violations: Vec::new() };
    if let Some(max_ms) = expect.max_lateness {
        let max_ms = i64::try_from(max_ms.0).unwrap_or(i64::MAX);
        checker.expect("max_lateness", "no schedule fired", |checker| checker.max_lateness(max_ms));
    }
    if expect.no_missed {
        checker.expect("no_missed", "no occurrence was due", Checker::no_missed);
    }
    if expect.no_repeats {
        checker.expect("no_repeats", "no attempt was made", Checker::no_repeats);
    }
    if expect.all_succeed {
        checker.expect("all_succeed", "no run finished", Checker::all_succeed);
    }
    checker.marks(&expect.marks);
    let Checker { checked, mut violations, .. } = checker;
    if violations.is_empty() {
        return Finding::Held { checked };
    }
    violations.sort_by_key(|violation| violation.t);
    Finding::Violated(violations)
}

/// Returns a violation if the scenario sets `final_phase` and the simulated cluster converged, but the final phase
/// never ran. The `liveness` checker reports a cluster that did not converge.
pub fn missing_final_phase(scenario: &Scenario, history: &History) -> Option<Violation> {
    let last_position =
        |predicate: fn(&Event) -> bool| history.events.iter().rposition(|timed| predicate(&timed.event));
    let is_requested = scenario.final_phase && history.header.source == Source::Simulated;
    let has_converged = last_position(|event| matches!(event, Event::Converged))
        > last_position(|event| matches!(event, Event::Healed { .. }));
    let is_missing =
        is_requested && has_converged && last_position(|event| matches!(event, Event::FinalPhase)).is_none();
    is_missing.then(|| Violation {
        invariant: "closing".into(),
        t: history.end(),
        what: "the scenario sets `final_phase`, but the final phase did not run".into(),
    })
}

/// Returns the time and the run row of every scheduled fire. Uses the log if the history has it, and otherwise the
/// cluster's final state.
pub fn fires(history: &History) -> Vec<(u64, RunRow)> {
    let is_fire = |row: &RunRow| row.is_scheduled() && row.index == row.run.place().index();
    let mut seen = BTreeSet::new();
    let from_log: Vec<(u64, RunRow)> = history
        .events
        .iter()
        .filter_map(|timed| match &timed.event {
            Event::Run(row) if is_fire(row) && seen.insert(row.run) => Some((timed.t, row.clone())),
            _ => None,
        })
        .collect();
    if !from_log.is_empty() {
        return from_log;
    }
    let mut from_final_state: Vec<(u64, RunRow)> = history
        .events
        .iter()
        .filter_map(|timed| match &timed.event {
            Event::FinalRun { run } => {
                let row = RunRow {
                    index: run.id.place().index(),
                    run: run.id,
                    occurrence: run.occurrence_id,
                    version: run.version,
                    due_at: run.due_at,
                    fired_at: run.fired_at,
                    state: run.state,
                    attempt: run.attempt,
                    token: run.fencing_token,
                    owner: run.node,
                    epoch: 0,
                    retry_at: run.retry_at,
                    finished_at: run.finished_at,
                    last: run.attempts.last().cloned(),
                };
                let t = (run.fired_at.as_millis() - history.header.epoch_ms).max(0) as u64 * 1000;
                row.is_scheduled().then_some((t, row))
            }
            _ => None,
        })
        .collect();
    from_final_state.sort_by_key(|(t, row)| (*t, row.run));
    from_final_state
}

/// Returns how late a fire was by the true clock, in milliseconds.
pub fn lateness_ms(history: &History, t: u64, row: &RunRow) -> i64 {
    history.wall_ms(t) - row.due_at.as_millis()
}

struct Checker<'h> {
    history: &'h History,
    checked: u64,
    violations: Vec<Violation>,
}

impl Checker<'_> {
    fn add_violation(&mut self, invariant: &str, t: u64, what: String) {
        self.violations.push(Violation { invariant: invariant.into(), t, what });
    }

    /// Checks one expectation. It fails with `if_empty` as the reason if the history has nothing to check it against.
    fn expect(&mut self, name: &str, if_empty: &str, check: impl FnOnce(&mut Self)) {
        let before = (self.checked, self.violations.len());
        check(self);
        if (self.checked, self.violations.len()) == before {
            self.add_violation(
                name,
                self.history.end(),
                format!("{if_empty}, so the expectation could not be checked"),
            );
        }
    }

    fn max_lateness(&mut self, max_ms: i64) {
        for (t, row) in fires(self.history) {
            self.checked += 1;
            let late = lateness_ms(self.history, t, &row);
            if late > max_ms {
                let what = format!("occurrence {} fired {late} ms late; the limit is {max_ms} ms", row.occurrence);
                self.add_violation("max_lateness", t, what);
            }
        }
    }

    fn no_missed(&mut self) {
        let in_log = self.history.events.iter().any(|timed| matches!(timed.event, Event::Skipped { .. }));
        for timed in &self.history.events {
            match &timed.event {
                Event::Skipped { task, first, last, count, reason, .. } if reason.kind() == Kind::Missed => {
                    let what =
                        format!("{count} occurrences of task {task} from {first} to {last} were missed ({reason:?})");
                    self.add_violation("no_missed", timed.t, what);
                }
                Event::FinalLedger { ledger } if !in_log => {
                    for entry in ledger.items.iter().filter(|entry| entry.kind == Kind::Missed) {
                        let (task, count) = (ledger.task_id, entry.count);
                        let what = format!(
                            "{count} occurrences of task {task} from {} to {} were missed",
                            entry.scheduled_at, entry.last
                        );
                        self.add_violation("no_missed", timed.t, what);
                    }
                    self.checked += ledger.tally.total();
                }
                Event::Run(_) | Event::Skipped { .. } => self.checked += 1,
                _ => {}
            }
        }
    }

    /// Reports attempts that the receiver saw twice, and attempts that were repeated because their outcome was lost.
    /// Reads the log's rows as well as the final state, because retention may have removed the run by the end.
    fn no_repeats(&mut self) {
        let (mut seen, mut lost) = (BTreeMap::new(), BTreeSet::new());
        for timed in &self.history.events {
            let (run, attempt, records) = match &timed.event {
                Event::Deliver(delivery) => {
                    self.checked += 1;
                    if let Some(first) = seen.insert((delivery.run, delivery.attempt), delivery.delivery) {
                        let (run, attempt) = (delivery.run, delivery.attempt);
                        let what = format!(
                            "attempt {attempt} of run {run} arrived as delivery {first} and again as {}",
                            delivery.delivery
                        );
                        self.add_violation("no_repeats", timed.t, what);
                    }
                    continue;
                }
                Event::Run(row) => (row.run, row.attempt, row.last.as_slice()),
                Event::FinalRun { run } => (run.id, run.attempt, run.attempts.as_slice()),
                _ => continue,
            };
            self.checked += 1;
            for record in records.iter().filter(|record| record.result == AttemptResult::OutcomeUnknown) {
                if record.number < attempt && lost.insert((run, record.number)) {
                    let what = format!("run {run} repeated attempt {}, whose outcome was lost", record.number);
                    self.add_violation("no_repeats", timed.t, what);
                }
            }
        }
    }

    fn marks(&mut self, expected: &[String]) {
        for mark in expected {
            self.checked += 1;
            let hit = |event: &Event| matches!(event, Event::Sometimes { mark: hit, count: 1.. } if hit == mark);
            if !self.history.events.iter().any(|timed| hit(&timed.event)) {
                self.add_violation("marks", self.history.end(), format!("coverage mark {mark} was never hit"));
            }
        }
    }

    /// Checks that every run succeeded. Skips a run that is still in progress when the history ends, unless it is
    /// overdue.
    fn all_succeed(&mut self) {
        for last in runs_at_end(&Facts::new(self.history)) {
            if matches!(last.state, RunState::Pending | RunState::Running) && !last.is_stuck {
                continue;
            }
            self.checked += 1;
            if last.state != RunState::Succeeded {
                let what = format!("run {} is {} at the end, but should have succeeded", last.run, last.state.as_str());
                self.add_violation("all_succeed", last.t, what);
            }
        }
    }
}

#[cfg(test)]
#[path = "expectations_tests.rs"]
mod tests;
