//! Checks idempotency keys: within its window, a key stands for one request.
//!
//! A repeated request gets the same response and has one effect, whichever node leads. A different request with the
//! same key is rejected with 422. After the window the key counts as new, even if its row still exists.
//!
//! The checker compares the responses for each key, and counts the tasks and runs in the log. The window starts when
//! the leader accepts the first request, at some time between sending and response, so it judges only requests that are
//! certainly inside or outside.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::Change;
use campanile_model::{Origin, RunId, TaskId, limits};
use campanile_seam::sim::Bound;

use super::operations::{Operation, is_repeat, operations, same_response};
use super::{finding, violation};
use crate::history::{Action, Event, History, Outcome};
use crate::verdict::{Finding, Violation};

pub const NAME: &str = "dedup";

/// Error codes that depend on the task's state. A request with a remembered key is answered before the state is read.
const STATE_ERRORS: [&str; 4] = ["task_exists", "task_not_found", "version_mismatch", "task_finished"];
const MISMATCH: &str = "idempotency_mismatch";

pub fn check(history: &History) -> Finding {
    let operations = operations(history);
    let mut by_key: BTreeMap<&str, Vec<Operation>> = BTreeMap::new();
    for operation in &operations {
        if let Some(key) = operation.key() {
            by_key.entry(key).or_default().push(*operation);
        }
    }
    if by_key.is_empty() {
        return Finding::NotApplicable { needs: "requests with an Idempotency-Key" };
    }
    let window = Window::of(history);
    let mut violations = Vec::new();
    let mut checked = 0;
    for (key, uses) in &by_key {
        checked += uses.len() as u64;
        check_key(key, uses, &window, &mut violations);
    }
    check_effect_counts(history, &operations, &window, &mut violations);
    finding(checked, violations)
}

/// The least and the most time for which a key is remembered, in microseconds.
struct Window {
    at_least: u64,
    at_most: u64,
    /// When each finished run ended. Its key lasts until then too.
    ended: BTreeMap<RunId, u64>,
}

impl Window {
    fn of(history: &History) -> Self {
        let ttl = history.header.time(Bound::IdempotencyTtl, limits::IDEMPOTENCY_TTL).0 * 1000;
        // Two leaders' clocks may be off in opposite directions.
        let error = history.header.clock_error_ms.unsigned_abs() * 2000;
        let mut ended = BTreeMap::new();
        for timed in &history.events {
            if let Event::Run(row) = &timed.event
                && row.state.is_finished()
            {
                ended.entry(row.run).or_insert(timed.t);
            }
        }
        Self { at_least: ttl.saturating_sub(error), at_most: ttl + error, ended }
    }

    /// Returns whether the work of the accepted request `first` may have been live when `later` was sent.
    fn may_be_live(&self, first: &Operation, later: &Operation) -> bool {
        match (first.action, first.outcome) {
            (_, Some(Outcome::Triggered { triggered })) => {
                self.ended.get(&triggered.run).is_none_or(|ended| *ended >= later.invoked)
            }
            (Action::Put { spec, .. }, _) => spec.is_one_shot(),
            _ => true,
        }
    }

    /// Returns whether the key of the accepted request `first` had certainly expired when `later` was sent.
    fn has_expired(&self, first: &Operation, later: &Operation) -> bool {
        first.returned.is_some_and(|returned| later.invoked > returned.saturating_add(self.at_most))
    }

    /// Returns whether both requests certainly fell into one window. If they overlap, either may have been accepted
    /// first, which makes no difference for equal requests.
    fn contains_both(&self, uses: &[Operation], first: &Operation, later: &Operation) -> bool {
        let start = self.earliest_start(uses, first).min(self.earliest_start(uses, later));
        let is_inside =
            |operation: &Operation| operation.returned.is_some_and(|returned| returned < start + self.at_least);
        is_inside(first) && is_inside(later)
    }

    /// Returns the earliest start of the window that contains a request: its own send time, or that of an equal earlier
    /// request whose response was the same or was lost.
    fn earliest_start(&self, uses: &[Operation], operation: &Operation) -> u64 {
        let may_begin = |other: &&Operation| {
            let answers = other.outcome.zip(operation.outcome);
            other.refusal_code().is_none()
                && same_request(other, operation)
                && !self.has_expired(other, operation)
                && answers.is_none_or(|(before, again)| same_response(before, again))
        };
        // `uses` is sorted by send time.
        uses.iter().find(may_begin).map_or(operation.invoked, |first| first.invoked.min(operation.invoked))
    }
}

fn check_key(key: &str, uses: &[Operation], window: &Window, violations: &mut Vec<Violation>) {
    // The accepted request that the key stands for. A later one replaces it unless both certainly share a window.
    let mut accepted: Option<Operation> = None;
    for operation in uses {
        let t = operation.returned.unwrap_or(operation.invoked);
        let describe = |message: String| format!("operation {} with idempotency key {key:?} {message}", operation.id);
        match operation.outcome {
            None => {}
            Some(Outcome::Refused { code, .. }) if code == MISMATCH => {
                let by_another = uses.iter().any(|other| {
                    other.invoked <= t
                        && !same_request(other, operation)
                        && other.refusal_code().is_none()
                        && (!window.has_expired(other, operation) || window.may_be_live(other, operation))
                });
                if !by_another {
                    let message = describe("was refused as a mismatch, but no other request used the key".into());
                    violations.push(violation(NAME, t, message));
                }
            }
            Some(Outcome::Refused { code, .. }) => {
                let first = accepted.as_ref().filter(|first| window.contains_both(uses, first, operation));
                // A request sent before the first was answered may have been refused before the key was stored.
                let first = first.filter(|first| first.returned.is_some_and(|at| at <= operation.invoked));
                if let Some(first) = first.filter(|_| STATE_ERRORS.contains(&code.as_str())) {
                    let message =
                        describe(format!("was refused as {code}, but operation {} had already used the key", first.id));
                    violations.push(violation(NAME, t, message));
                }
            }
            Some(outcome) => match accepted.as_ref().filter(|first| window.contains_both(uses, first, operation)) {
                None => {
                    let expired = accepted.as_ref().filter(|first| window.has_expired(first, operation));
                    let is_replayed = expired.is_some_and(|first| is_replay(first.outcome, outcome));
                    if let Some(first) = expired.filter(|first| is_replayed && !window.may_be_live(first, operation)) {
                        let message =
                            describe(format!("got the response of operation {}, whose key had expired", first.id));
                        violations.push(violation(NAME, t, message));
                    }
                    // A repeat does not renew the key.
                    if !is_replayed && !is_repeat(outcome) {
                        accepted = Some(*operation);
                    }
                }
                Some(first) if !same_request(first, operation) => {
                    let message = describe(format!(
                        "was accepted, but operation {} had used the key for another request",
                        first.id
                    ));
                    violations.push(violation(NAME, t, message));
                }
                Some(first) => {
                    if let Some(answer) = first.outcome.filter(|answer| !same_response(answer, outcome)) {
                        let message = describe(format!(
                            "was answered {outcome:?}, but operation {} was answered {answer:?}",
                            first.id
                        ));
                        violations.push(violation(NAME, t, message));
                    }
                }
            },
        }
    }
}

/// Returns whether `again` is a replay of `first`: both report the creation of the same run or task.
fn is_replay(first: Option<&Outcome>, again: &Outcome) -> bool {
    match (first, again) {
        (Some(Outcome::Triggered { triggered: a }), Outcome::Triggered { triggered: b }) => a.run == b.run,
        (Some(Outcome::Written { task: a }), Outcome::Written { task: b }) => {
            a.change == Change::Created && b.change == Change::Created && a.id == b.id
        }
        _ => false,
    }
}

fn same_request(a: &Operation, b: &Operation) -> bool {
    match (a.action, b.action) {
        (Action::Put { name: a, spec: x, .. }, Action::Put { name: b, spec: y, .. }) => a == b && x == y,
        (Action::Trigger { name: a, .. }, Action::Trigger { name: b, .. }) => a == b,
        _ => false,
    }
}

/// Checks that no task name has more manual runs or creations than requests that could have caused them. A key counts
/// once per window.
fn check_effect_counts(history: &History, operations: &[Operation], window: &Window, violations: &mut Vec<Violation>) {
    let end = history.end();
    let mut requests: BTreeMap<&str, RequestCounts> = BTreeMap::new();
    let mut key_until: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.refusal_code().is_none()) {
        // Unnamed tasks are counted together, because a request whose response was lost may have created one too.
        let created_unnamed = operation.action.task_name() == Some("");
        let Some(name) = operation.name().or(created_unnamed.then_some("")) else { continue };
        if let Some(key) = operation.key() {
            let until = key_until.entry((name, key)).or_default();
            // An unanswered request may have been accepted at any time until the end.
            let returned = operation.returned.unwrap_or(end);
            if returned < *until {
                continue;
            }
            // A request slower than the window may have been accepted after the keys of later ones expired.
            let window_end = operation.invoked + window.at_least;
            if returned < window_end {
                *until = window_end;
            }
        }
        let counts = requests.entry(if created_unnamed { "" } else { name }).or_default();
        match operation.action {
            Action::Trigger { .. } => counts.triggers += 1,
            Action::Put { .. } => counts.puts += 1,
            _ => {}
        }
    }
    let mut names = BTreeMap::new();
    let mut created: BTreeMap<&str, u64> = BTreeMap::new();
    let mut runs: BTreeMap<&str, BTreeSet<RunId>> = BTreeMap::new();
    for timed in &history.events {
        match &timed.event {
            Event::Task(row) if names.insert(row.task, row.name.as_str()).is_none() => {
                let name = if row.name.parse::<TaskId>().is_ok() { "" } else { row.name.as_str() };
                *created.entry(name).or_default() += 1;
            }
            Event::Run(row) if matches!(row.occurrence.origin, Origin::Manual(_)) => {
                if let Some(name) = names.get(&row.occurrence.task) {
                    runs.entry(name).or_default().insert(row.run);
                }
            }
            _ => {}
        }
    }
    for (name, runs) in runs {
        let requested = requests.get(name).map_or(0, |requested| requested.triggers);
        if runs.len() as u64 > requested {
            let message =
                format!("task {name:?} has {} manual runs, but only {requested} trigger requests", runs.len());
            violations.push(violation(NAME, end, message));
        }
    }
    for (name, created) in created {
        let requested = requests.get(name).map_or(0, |requested| requested.puts);
        if created > requested {
            let message = format!("task {name:?} was created {created} times by only {requested} requests");
            violations.push(violation(NAME, end, message));
        }
    }
}

#[derive(Default)]
struct RequestCounts {
    triggers: u64,
    puts: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::support::fixtures::*;

    const MINUTE: u64 = 60_000_000;

    fn put(key: &str, every: &str) -> Action {
        Action::Put {
            name: "a".into(),
            spec: Box::new(spec_every(every)),
            if_version: None,
            create_only: false,
            idempotency_key: Some(key.into()),
            initial_state: None,
        }
    }

    fn trigger(key: &str) -> Action {
        Action::Trigger { name: "a".into(), idempotency_key: Some(key.into()) }
    }

    #[test]
    fn the_same_answer_is_accepted() {
        let first = written(1, 1, Change::Created);
        let history = history_of(&[
            (1, 2, put("k", "1m"), first.clone()),
            (3, 4, put("k", "1m"), unknown()),
            (5, 6, put("k", "1m"), first),
            (7, 8, put("k", "2m"), refused(422, MISMATCH)),
            (11 * MINUTE, 11 * MINUTE + 1, put("k", "2m"), refused(409, "task_exists")),
        ]);
        assert!(matches!(check(&history), Finding::Held { checked: 5 }), "{:?}", check(&history));
    }

    #[test]
    fn two_effects_of_one_key_are_a_violation() {
        let twice = history_of(&[(1, 2, trigger("k"), triggered(1, 1)), (3, 4, trigger("k"), triggered(1, 2))]);
        assert!(violation_text(&check(&twice)).contains("was answered"));
        let later = 11 * MINUTE;
        let expired =
            history_of(&[(1, 2, trigger("k"), triggered(1, 1)), (later, later + 1, trigger("k"), triggered(1, 2))]);
        assert!(matches!(check(&expired), Finding::Held { .. }), "the key was free again");
        let replayed =
            history_of(&[(1, 2, trigger("k"), triggered(1, 1)), (later, later + 1, trigger("k"), triggered(1, 1))]);
        assert!(matches!(check(&replayed), Finding::Held { .. }), "the run may be live");
        assert!(violation_text(&check(&with_finished_run(replayed, RunId(1)))).contains("key had expired"));
    }

    #[test]
    fn a_window_may_have_begun_with_another_request() {
        let run = |number| triggered(1, number);
        let at = |minutes: u64| minutes * MINUTE;
        let cases = [
            // The first response was lost.
            vec![(1, 2, unknown()), (at(9), at(9) + 1, run(1)), (at(11), at(11) + 1, run(2))],
            // The key was about to expire when the response was replayed.
            vec![(1, 2, run(1)), (at(10) - 9, at(10) + 9, run(1)), (at(11), at(11) + 1, run(2))],
            // The first request took longer than the second one's window.
            vec![(1, at(11), run(2)), (3, 4, run(1))],
        ];
        for operations in cases {
            let sent =
                operations.into_iter().map(|(invoked, returned, outcome)| (invoked, returned, trigger("k"), outcome));
            let history = with_manual_runs(history_of(&sent.collect::<Vec<_>>()), 2);
            assert!(matches!(check(&history), Finding::Held { .. }), "{:?}", check(&history));
        }
    }

    #[test]
    fn more_runs_than_requests_is_a_violation() {
        // The second request is unanswered, so only the log shows whether it created a run.
        let operations = [(1, 2, trigger("k"), triggered(1, 1)), (3, 4, trigger("k"), unknown())];
        let one = with_manual_runs(history_of(&operations), 1);
        assert!(matches!(check(&one), Finding::Held { .. }), "{:?}", check(&one));
        let two = with_manual_runs(history_of(&operations), 2);
        assert!(violation_text(&check(&two)).contains("2 manual runs"));
    }

    #[test]
    fn different_request_with_the_same_key_must_be_refused() {
        let accepted = history_of(&[
            (1, 2, put("k", "1m"), written(1, 1, Change::Created)),
            (3, 4, put("k", "2m"), written(1, 2, Change::Updated)),
        ]);
        assert!(violation_text(&check(&accepted)).contains("for another"));
        let not_replayed = history_of(&[
            (1, 2, put("k", "1m"), written(1, 1, Change::Created)),
            (3, 4, put("k", "1m"), refused(409, "task_exists")),
        ]);
        assert!(violation_text(&check(&not_replayed)).contains("refused as task_exists"));
        let false_mismatch = history_of(&[(1, 2, put("k", "1m"), refused(422, MISMATCH))]);
        assert!(violation_text(&check(&false_mismatch)).contains("no other request"));
    }

    #[test]
    fn not_applicable_without_keys() {
        assert!(matches!(check(&empty()), Finding::NotApplicable { .. }));
    }
}
