//! Checks that every refused request has a cause.
//!
//! Each error code must come with its HTTP status, and some state between the request and the response must justify it.
//! The states are rebuilt from the log. A definition must be refused if, and only if, the oracle finds the defect that
//! the code names. Unavailability is justified only by a fault or a lowered limit.
//!
//! | Code | Status | Cause |
//! |---|---|---|
//! | `task_not_found` | 404 | the name is free, and the request would not create the task |
//! | `task_exists` | 409 | the name is taken, and the request is create-only |
//! | `version_mismatch` | 412 | the task has a version other than the requested one |
//! | `task_finished` | 409 | the request pauses or resumes a finished task |
//! | `conflict` | 409 | the task changed as often as the leader retries |
//! | `catching_up` | 503 | more occurrences are overdue than one entry may decide |
//! | `run_finished` | 409 | the run has ended |
//! | `run_live` | 409 | an immediate retry was requested for a run that was not waiting for one |
//! | `run_not_found` | 404 | the run may have been compacted, or its task removed |
//! | `idempotency_mismatch` | 422 | another request used the key (`dedup` checks which) |
//! | `invalid_page_token` | 400 | the name refers to a different task than on the previous page |
//! | `quota_exceeded` | 429 | the limit on idempotency keys is reached |
//! | `rate_limited` | 429 | the request rate of each caller is limited |
//! | `invalid_field`, `limit_exceeded` | 400 | the definition has that defect, or the item count is out of range |
//! | `never_occurs` | 400 | the definition has no future occurrence |
//! | `overloaded` | 503 | the task's buffer is full, the API lane is small, or there is a fault |
//! | `no_leader` | 503 | the node was removed from the cluster, or there is a fault |
//! | `clock_skew`, `shutting_down`, `disk_full`, `level_too_low`, `outcome_unknown`, `internal`, none | 503, 500 | there is a fault |
//!
//! The simulator's requests justify no other code.
//!
//! A worker's whole request must not be refused because one run's data is too large, or because one of its queues does
//! not exist.

mod definition;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Millis, NodeId, Overlap, RunId, RunState, TaskId, TaskStatus, Timestamp, limits};
use campanile_seam::sim::Bound;

use super::index::{Facts, Operation};
use super::report::Report;
use super::tables::{NameBinding, Tables, Window};
use crate::history::{Action, ClusterChange, Event, Members, WorkEvent};
use crate::verdict::Finding;
use crate::workload::clients::RATE_LIMITED;

const NAME: &str = "refusals";
/// How many times the leader prepares a conflicting write before it refuses the write.
const CONFLICT_TRIES: usize = 5;
/// The code that the history records when a node does not respond.
const UNREACHABLE: &str = "unreachable";

/// The HTTP status of each expected error code.
const STATUS: [(&str, u16); 25] = [
    ("task_not_found", 404),
    ("task_exists", 409),
    ("version_mismatch", 412),
    ("task_finished", 409),
    ("conflict", 409),
    ("catching_up", 503),
    ("run_finished", 409),
    ("run_live", 409),
    ("run_not_found", 404),
    ("idempotency_mismatch", 422),
    ("quota_exceeded", 429),
    (RATE_LIMITED, 429),
    ("invalid_field", 400),
    ("limit_exceeded", 400),
    ("invalid_page_token", 400),
    ("invalid_schedule", 400),
    ("unknown_time_zone", 400),
    ("never_occurs", 400),
    ("overloaded", 503),
    ("no_leader", 503),
    ("clock_skew", 503),
    ("shutting_down", 503),
    ("disk_full", 503),
    ("level_too_low", 503),
    (UNREACHABLE, 0),
];
/// Codes for an unknown outcome or a server failure. Only a fault justifies them.
const FAILURE_STATUS: [(&str, u16); 2] = [("outcome_unknown", 503), ("internal", 500)];

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new(NAME);
    let checker = RefusalChecker { facts, tables: Tables::new(facts), keys: first_key_uses(facts) };
    for operation in &facts.operations {
        if let Some((t, _)) = operation.acknowledged().filter(|_| definition::must_be_refused(operation.action)) {
            report.violated(
                t,
                format!(
                    "operation {} should have been refused, but was accepted: {:?}",
                    operation.id, operation.action
                ),
            );
        }
        let Some((t, status, code)) = operation.refused() else { continue };
        let why = checker.check_refusal(operation, t, status, code);
        report.check(why.is_ok(), t, || {
            let why = why.as_ref().err().map_or("", String::as_str);
            format!("operation {} ({:?}) was refused with {status} {code}, but {why}", operation.id, operation.action)
        });
    }
    check_worker_requests(facts, &mut report);
    report.finish_if_any("refusals")
}

/// Checks that no worker's whole request is refused for a problem with one run or one queue.
fn check_worker_requests(facts: &Facts, report: &mut Report) {
    let mut has_queues = false;
    for timed in &facts.history.events {
        match &timed.event {
            Event::Work(WorkEvent::ConcurrencyLimit { .. }) => has_queues = true,
            Event::Work(WorkEvent::Refused { worker, code }) => {
                let concerns_one_item = code == "limit_exceeded" || (code == "queue_not_found" && has_queues);
                report.check(!concerns_one_item, timed.t, || {
                    format!("the whole request of worker {worker} was refused with {code}")
                });
            }
            _ => {}
        }
    }
}

/// Returns when each idempotency key was first used by a request that may have taken effect.
fn first_key_uses<'h>(facts: &Facts<'h>) -> BTreeMap<&'h str, u64> {
    let mut found = BTreeMap::new();
    for operation in facts.operations.iter().filter(|operation| operation.may_have_happened()) {
        if let Some(key) = key_of(operation.action) {
            let first = found.entry(key).or_insert(operation.invoked);
            *first = operation.invoked.min(*first);
        }
    }
    found
}

fn key_of(action: &Action) -> Option<&str> {
    match action {
        Action::Put { idempotency_key, .. } | Action::Trigger { idempotency_key, .. } => idempotency_key.as_deref(),
        _ => None,
    }
}

struct RefusalChecker<'f, 'h> {
    facts: &'f Facts<'h>,
    tables: Tables<'f, 'h>,
    /// When each idempotency key was first used.
    keys: BTreeMap<&'h str, u64>,
}

type CheckResult = Result<(), String>;

fn ensure(holds: bool, why: impl FnOnce() -> String) -> CheckResult {
    if holds { Ok(()) } else { Err(why()) }
}

impl RefusalChecker<'_, '_> {
    fn check_refusal(&self, operation: &Operation, t: u64, status: u16, code: &str) -> CheckResult {
        let known = STATUS.iter().chain(&FAILURE_STATUS).find(|(known, _)| *known == code);
        let Some((_, expected_status)) = known else {
            return Err("no request of the simulator justifies that code".into());
        };
        ensure(*expected_status == status, || format!("the status of that code is {expected_status}"))?;
        let action = operation.action;
        match code {
            "invalid_field" | "limit_exceeded" | "invalid_schedule" | "unknown_time_zone" | "never_occurs" => {
                let (from, to) = self.clock_range(operation, t);
                return definition::check_refusal(action, code, from, to);
            }
            // The `dedup` checker verifies which request used the key. This one only requires a key.
            "idempotency_mismatch" => {
                return ensure(key_of(action).is_some(), || "the request has no idempotency key".into());
            }
            RATE_LIMITED => {
                let is_bounded = self.is_lowered(Bound::RequestsPerCaller);
                return ensure(is_bounded, || "no request rate limit is set".into());
            }
            _ => {}
        }
        // The remaining codes can only be checked against the log.
        if !self.facts.has_log() {
            return Ok(());
        }
        let window = self.tables.window(operation.invoked, t);
        match code {
            "task_not_found" | "task_exists" | "version_mismatch" | "task_finished" => {
                self.check_task_state(action, code, window)
            }
            "conflict" => {
                let writes = matches!(
                    action,
                    Action::Put { .. } | Action::Pause { .. } | Action::Resume { .. } | Action::Delete { .. }
                );
                let name = action.task_name().filter(|name| writes && !name.is_empty());
                let changes = name.map_or(0, |name| self.tables.count_changes(name, window));
                ensure(changes >= CONFLICT_TRIES, || {
                    format!("the task changed only {changes} times, and the leader tries {CONFLICT_TRIES} times")
                })
            }
            // A deposed leader that has not noticed yet may respond from an arbitrarily old state.
            "catching_up" if self.is_disturbed(operation, t) => {
                self.check_catching_up(action, Window { first: 0, ..window }, t)
            }
            "catching_up" => self.check_catching_up(action, window, t),
            "run_finished" | "run_not_found" => match action {
                Action::CancelRun { run } | Action::GetRun { run } | Action::RetryNow { run } => {
                    self.check_run_state(action, *run, code, window)
                }
                _ => Err("the request is not about a run".into()),
            },
            "run_live" => self.check_run_live(action, window),
            "invalid_page_token" => self.check_page_token(action, window),
            "quota_exceeded" => self.check_key_quota(action, t),
            "no_leader" if self.was_removed(operation.node, t) => Ok(()),
            "overloaded" if self.is_lowered(Bound::ApiLane) || self.was_buffer_full(action, window) => Ok(()),
            _ => ensure(self.is_disturbed(operation, t), || "there was no recent fault".into()),
        }
    }

    /// Returns the range of times that the clocks of the responding node and of the leader may have shown during the
    /// request.
    fn clock_range(&self, operation: &Operation, t: u64) -> (Timestamp, Timestamp) {
        let history = self.facts.history;
        let node_error = self.facts.clock_skew_ms(operation.node, operation.invoked, t);
        let error = Millis(node_error + history.header.clock_error_ms.unsigned_abs());
        let at = |t: u64| Timestamp::from_millis(history.wall_ms(t));
        (at(operation.invoked).saturating_sub(error), at(t).saturating_add(error))
    }

    /// Returns whether the request ran outside a calm period.
    fn is_disturbed(&self, operation: &Operation, t: u64) -> bool {
        !self.facts.is_calm(operation.invoked, t)
    }

    /// Returns whether, by time `by`, an operator had requested the node's removal and some node had then reported a
    /// membership without it.
    fn was_removed(&self, id: NodeId, by: u64) -> bool {
        let mut before = self.facts.history.events.iter().take_while(|timed| timed.t <= by).map(|timed| &timed.event);
        let excludes_node = |members: &Members| {
            !members.voters.is_empty() && !members.voters.contains(&id) && !members.learners.contains(&id)
        };
        before.any(|event| matches!(event, Event::ChangeRequested { request: wanted, .. } if *wanted == ClusterChange::RemoveNode { id }))
            && before.any(|event| matches!(event, Event::Members(members) if excludes_node(members)))
    }

    fn is_lowered(&self, bound: Bound) -> bool {
        self.facts.history.header.bounds.contains_key(bound.name())
    }

    /// Checks that the task behind the request's name justifies the code at some point in the window.
    fn check_task_state(&self, action: &Action, code: &str, window: Window) -> CheckResult {
        // Creating an unnamed task cannot conflict with an existing task.
        let Some(name) = action.task_name().filter(|name| !name.is_empty()) else {
            return Err("the request names no task".into());
        };
        let (create_only, may_create, if_version) = preconditions(action);
        let justifies = |named: NameBinding| match code {
            "task_not_found" => named.may_be_free() && !may_create,
            "task_exists" => named.task().is_some() && create_only,
            "version_mismatch" => {
                named.task().zip(if_version).is_some_and(|(task, if_version)| task.version != if_version)
            }
            _ => {
                let pauses_or_resumes = matches!(action, Action::Pause { .. } | Action::Resume { .. });
                pauses_or_resumes && named.task().is_some_and(|task| task.status == TaskStatus::Finished)
            }
        };
        let states: Vec<NameBinding> = self.tables.bindings_in(name, window).collect();
        ensure(states.iter().any(|named| justifies(*named)), || {
            let versions: Vec<_> =
                states.iter().map(|named| named.task().map(|task| (task.version, task.status))).collect();
            format!("during the request, task {name:?} was {versions:?}")
        })
    }

    fn check_catching_up(&self, action: &Action, window: Window, t: u64) -> CheckResult {
        let settles =
            matches!(action, Action::Put { .. } | Action::Pause { .. } | Action::Resume { .. } | Action::Delete { .. });
        let Some(name) = action.task_name().filter(|_| settles) else {
            return Err("the request does not need to decide overdue occurrences".into());
        };
        let now = self.facts.latest_clock(t);
        let overdue =
            |named: NameBinding| named.task().and_then(|task| task.next).is_some_and(|next| next.due_at <= now);
        ensure(self.tables.bindings_in(name, window).any(overdue), || {
            format!("task {name:?} had no overdue occurrence")
        })?;
        ensure(self.is_lowered(Bound::CatchUpPerEntry) || self.facts.history.end() > MIN_CATCH_UP_HISTORY, || {
            format!("no task can have {} occurrences in so short a history", limits::CATCH_UP_PER_ENTRY)
        })
    }

    fn check_run_state(&self, action: &Action, id: RunId, code: &str, window: Window) -> CheckResult {
        let Some(run) = self.facts.runs.get(&id) else {
            // The entry that misses a one-time task gives it a finished run, which has no row in the history.
            let is_missed = self.facts.history.events.iter().any(|timed| {
                matches!(timed.event, Event::Skipped { index, reason, .. }
                    if index == id.place().index() && reason.kind() == campanile_model::Kind::Missed)
            });
            return ensure(code == "run_not_found" || code == "run_finished" && is_missed, || {
                "the run is not in the history".into()
            });
        };
        let ended = run.rows.iter().any(|row| row.value.state.is_finished() && row.value.index <= window.last);
        if code == "run_finished" {
            let changes = matches!(action, Action::CancelRun { .. } | Action::RetryNow { .. });
            return ensure(changes && ended, || "the run had not ended".into());
        }
        ensure(ended && run.final_view.is_none(), || "the run still existed".into())
    }

    /// Checks that, at some point in the window, the run was live and not waiting for a retry.
    fn check_run_live(&self, action: &Action, window: Window) -> CheckResult {
        let Action::RetryNow { run } = action else { return Err("the request allows a live run".into()) };
        let rows = self.facts.runs.get(run).map_or(&[][..], |run| &run.rows[..]);
        let rows_until = |index: u64| rows.partition_point(|row| row.value.index <= index);
        let (first, end) = (rows_until(window.first).saturating_sub(1), rows_until(window.last.max(window.first)));
        let was_active = |position: usize| {
            let row = rows[position].value;
            // One entry may both start an attempt and cancel the run.
            let has_begun = position.checked_sub(1).is_some_and(|before| row.attempt > rows[before].value.attempt);
            has_begun || (!row.state.is_finished() && row.state != RunState::Retrying)
        };
        ensure((first..end).any(was_active), || "the run was waiting for a retry or had ended".into())
    }

    /// Checks that the name has referred to more than one task since the previous page.
    fn check_page_token(&self, action: &Action, window: Window) -> CheckResult {
        let Some((name, follows)) = action.task_name().zip(action.page().and_then(|page| page.follows)) else {
            return Err("the request does not continue a list of one task".into());
        };
        let before = self.facts.operations.iter().find(|operation| operation.id == follows);
        let first = before.map_or(0, |before| self.tables.window(before.invoked, before.invoked).first);
        let meanings = self.tables.bindings_in(name, Window { first, ..window });
        let tasks: BTreeSet<TaskId> = meanings.filter_map(NameBinding::task).map(|row| row.task).collect();
        ensure(tasks.len() > 1, || format!("{name:?} has been the same task since the previous page"))
    }

    fn check_key_quota(&self, action: &Action, t: u64) -> CheckResult {
        let limit = self.facts.history.header.bound(Bound::IdempotencyKeys, limits::IDEMPOTENCY_KEYS);
        let used = self.keys.values().filter(|first| **first <= t).count() as u64;
        ensure(key_of(action).is_some(), || "the request has no idempotency key".into())?;
        ensure(used >= limit, || format!("only {used} idempotency keys had been used, and the limit is {limit}"))
    }

    /// Returns whether the task's buffer of waiting runs was full at some point in the window.
    fn was_buffer_full(&self, action: &Action, window: Window) -> bool {
        let Action::Trigger { name, .. } = action else { return false };
        let limit = self.facts.history.header.bound(Bound::BufferedRuns, limits::BUFFERED_RUNS as u64);
        let tasks: BTreeSet<(TaskId, u32)> = self
            .tables
            .bindings_in(name, window)
            .filter_map(NameBinding::task)
            .map(|row| (row.task, row.version))
            .collect();
        tasks.into_iter().any(|(task, version)| {
            let spec = self.facts.spec(task, version);
            let buffers = spec.is_none_or(|spec| spec.overlap == Overlap::BufferAll);
            let waiting = |index: u64| {
                let states = self.tables.runs_of(task).filter_map(|(_, run)| {
                    let next = run.rows.partition_point(|row| row.value.index <= index);
                    Some(run.rows.get(next.checked_sub(1)?)?.value.state)
                });
                states.filter(|state| *state == RunState::Pending).count() as u64
            };
            buffers && self.tables.task_states(task, window).into_iter().any(|index| waiting(index) >= limit)
        })
    }
}

/// The shortest history, in microseconds, in which a task can have more overdue occurrences than one entry may decide
/// by default.
const MIN_CATCH_UP_HISTORY: u64 = 1000 * 1_000_000;

/// Returns whether a request is create-only, whether it may create the task, and which version it requires.
fn preconditions(action: &Action) -> (bool, bool, Option<u32>) {
    match action {
        Action::Put { name, if_version, create_only, idempotency_key, .. } => {
            let is_id = name.parse::<TaskId>().is_ok();
            (*create_only || idempotency_key.is_some(), if_version.is_none() && !is_id, *if_version)
        }
        Action::Pause { if_version, .. } | Action::Resume { if_version, .. } | Action::Delete { if_version, .. } => {
            (false, false, *if_version)
        }
        _ => (false, false, None),
    }
}
