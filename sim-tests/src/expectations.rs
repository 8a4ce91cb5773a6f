//! Checks a scenario's `[expect]` section, which adds to the invariants that always apply.

use std::collections::BTreeSet;

use campanile_model::{AttemptResult, Kind, RunState};

use crate::checks::{Account, Facts, OwnRun, runs_at_end};
use crate::history::{Event, History, Owner, RunRow, Source};
use crate::scenario::Expect;
use crate::verdict::{Finding, Violation};

/// The names under which violations are reported.
pub const NAMES: [&str; 8] = [
    "max_lateness",
    "max_arrival_lateness",
    "no_missed",
    "no_repeats",
    "all_succeed",
    "none_fail",
    "none_stuck",
    "marks",
];

/// Checks a history against the expectations of its scenario.
pub fn check(expect: &Expect, history: &History) -> Finding {
    let account = &Account::new(history);
    let mut checker = Checker { history, account, checked: 0, violations: Vec::new() };
    if let Some(max_ms) = expect.max_lateness {
        let max_ms = i64::try_from(max_ms.0).unwrap_or(i64::MAX);
        checker.expect("max_lateness", "no schedule fired", |checker| checker.max_lateness(max_ms));
    }
    if let Some(max) = expect.max_arrival_lateness {
        let max_ms = i64::try_from(max.0).unwrap_or(i64::MAX);
        checker.expect("max_arrival_lateness", "no run arrived", |checker| checker.max_arrival_lateness(max_ms));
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
    if expect.none_fail {
        checker.expect("none_fail", "no run finished", Checker::none_fail);
    }
    if expect.none_stuck {
        checker.expect("none_stuck", "no run started", Checker::none_stuck);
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
pub fn missing_final_phase(final_phase: bool, history: &History) -> Option<Violation> {
    let last_position =
        |predicate: fn(&Event) -> bool| history.events.iter().rposition(|timed| predicate(&timed.event));
    let is_requested = final_phase && history.header.source == Source::Simulated;
    let has_converged = last_position(|event| matches!(event, Event::Converged))
        > last_position(|event| matches!(event, Event::Healed { .. }));
    let is_missing =
        is_requested && has_converged && last_position(|event| matches!(event, Event::FinalPhase)).is_none();
    let what = "the scenario sets `final_phase`, but the final phase did not run";
    is_missing.then(|| Violation::new("closing", history.end(), what))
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
    account: &'h Account<'h>,
    checked: u64,
    violations: Vec<Violation>,
}

impl<'h> Checker<'h> {
    fn add_violation(&mut self, invariant: &str, t: u64, what: String) {
        self.violations.push(Violation::new(invariant, t, what));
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

    /// Returns the runs of the scenario's own tasks that are neither steps nor parts, and that `keep` selects by owner.
    fn own_runs(&self, keep: fn(Owner) -> bool) -> impl Iterator<Item = &'h OwnRun<'h>> + use<'h> {
        let account = self.account;
        let tasks = account.tasks.values().filter(move |task| keep(task.created.owner));
        tasks
            .flat_map(|task| &task.runs)
            .map(|run| &account.runs[run])
            .filter(|run| run.started.cause.parent().is_none())
    }

    fn max_arrival_lateness(&mut self, max_ms: i64) {
        for (id, run) in self.account.runs.iter().filter(|(_, run)| !run.started.is_parent) {
            let name = self.account.describe(*id);
            let arrival = self.account.arrival_lateness(run);
            // A run that is still waiting is as late as the history is long.
            let waited = run.end.is_none().then(|| self.history.end());
            let waited = waited.map(|end| (end, self.history.wall_ms(end) - run.started.due_at.as_millis()));
            let verb = if arrival.is_some() { "arrived" } else { "has not arrived, and is" };
            self.checked += u64::from(arrival.is_some());
            let is_observed = |_: &(u64, i64)| {
                self.account.with_ancestors(*id).any(|it| self.account.waiting().any(|(run, _)| run == it.started.run))
                    || self.account.task_of(*id).is_some_and(|task| task.created.owner != Owner::Definitions)
            };
            match (arrival.or_else(|| waited.filter(is_observed)), run.end) {
                (Some((t, late)), _) if late > max_ms => {
                    let what = format!("{name} {verb} {late} ms late; the limit is {max_ms} ms");
                    self.add_violation("max_arrival_lateness", t, what);
                }
                (None, Some((t, RunState::Failed | RunState::TimedOut, _)))
                    if !self.account.is_stopped_on_purpose(*id) =>
                {
                    self.add_violation("max_arrival_lateness", t, format!("{name} was never accepted by its receiver"));
                }
                _ => {}
            }
        }
    }

    fn max_lateness(&mut self, max_ms: i64) {
        for run in self.own_runs(|owner| owner != Owner::Clients) {
            let Some(late) = self.account.fire_lateness(run) else { continue };
            self.checked += 1;
            if late > max_ms {
                let name = self.account.describe(run.started.run);
                self.add_violation(
                    "max_lateness",
                    run.t,
                    format!("{name} fired {late} ms late; the limit is {max_ms} ms"),
                );
            }
        }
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
        for run in self.own_runs(|_| true) {
            if let Some((t, RunState::Missed, _)) = run.end {
                self.add_violation(
                    "no_missed",
                    t,
                    format!("{} did not start in time", self.account.describe(run.started.run)),
                );
            }
        }
        for task in self.account.tasks.values().filter(|task| task.created.owner != Owner::Clients) {
            self.checked += (task.runs.len() + task.skipped.len()) as u64;
            for range in task.skipped.iter().filter(|range| range.reason.kind() == Kind::Missed) {
                let name = &task.created.name;
                let count = range.count;
                let reason = range.reason;
                let first = range.first;
                let last = range.last;
                let what =
                    format!("{count} occurrences of task {name:?} from {first} to {last} were missed ({reason:?})");
                self.add_violation("no_missed", range.t, what);
            }
        }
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
                        let task = ledger.task_id;
                        let count = entry.count;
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

    /// Reports runs that arrived again although their receiver had not refused them, and attempts that were repeated
    /// because their outcome was lost. Reads the log's rows as well as the final state, because retention may have
    /// removed the run by the end.
    fn no_repeats(&mut self) {
        for (run, arrivals) in &self.account.arrivals {
            self.checked += arrivals.len() as u64;
            if let Some(again) = self.account.repeats_of(*run).next() {
                let what = format!("{} arrived {} times", self.account.describe(*run), arrivals.len());
                self.add_violation("no_repeats", again.t, what);
            }
        }
        let mut lost = BTreeSet::new();
        for timed in &self.history.events {
            let (run, attempt, records) = match &timed.event {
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

    fn none_stuck(&mut self) {
        const IDLE_US: u64 = 60_000_000;
        self.checked += self.account.runs.len() as u64;
        let is_idle = self.account.idle_time() > IDLE_US;
        for (run, why) in self.account.waiting().filter(|_| is_idle) {
            let what = format!("{} has made no progress for a minute: {why}", self.account.describe(run));
            self.add_violation("none_stuck", self.history.end(), what);
        }
    }

    fn none_fail(&mut self) {
        self.check_ends("none_fail", |_| true, |state| !matches!(state, RunState::Failed | RunState::TimedOut));
    }

    /// Checks how the runs of the scenario's own tasks ended. A job may stop its run, but its undos must succeed.
    fn check_ends(&mut self, name: &str, keep: fn(Owner) -> bool, is_accepted: fn(RunState) -> bool) {
        for run in self.own_runs(keep) {
            let (Some((t, state, error)), id) = (run.end, run.started.run) else { continue };
            self.checked += 1;
            if !is_accepted(state) && !self.account.is_stopped_on_purpose(id) {
                let error = if error.is_empty() { String::new() } else { format!(": {error}") };
                self.add_violation(
                    name,
                    t,
                    format!("{} ended as {}{error}", self.account.describe(id), state.as_str()),
                );
            }
        }
        self.checked += self.account.waiting().count() as u64;
        for (t, run, errors) in self.account.hidden_errors() {
            self.add_violation(name, t, format!("in {}, this failed: {errors}", self.account.describe(run)));
        }
    }

    /// Checks that every run succeeded. Skips a run that is still in progress when the history ends, unless it is
    /// overdue.
    fn all_succeed(&mut self) {
        self.check_ends("all_succeed", |owner| owner != Owner::Clients, |state| state == RunState::Succeeded);
        for (run, why) in self.account.waiting() {
            let what = format!("{} has not ended, but should have succeeded: {why}", self.account.describe(run));
            self.add_violation("all_succeed", self.history.end(), what);
        }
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
