//! A refusal has a cause. Each code goes with its status and says something of a state, and one of those between question
//! and answer must be so: by the log, what the name stood for, how far a run had come, how many keys were remembered. A
//! definition is refused if the second opinion finds the fault that the code names, and one with such a fault is refused.
//! That nobody served is a cause only where something was wrong or a bound was small.
//!
//! | Code | Status | The state that explains it |
//! |---|---|---|
//! | `task_not_found` | 404 | the name is free, and the request would not have taken it |
//! | `task_exists` | 409 | the name is taken, and the request only creates |
//! | `version_mismatch` | 412 | the name is taken, at another version than asked for |
//! | `task_finished` | 409 | the task is finished, and was to be paused or resumed |
//! | `conflict` | 409 | the task has changed as often as the leader tries again |
//! | `check_catching_up` | 503 | more is overdue than one entry may decide |
//! | `run_finished` | 409 | the run has ended |
//! | `run_live` | 409 | the run was to be tried again now, and did not wait for that |
//! | `run_not_found` | 404 | the run's line may have been folded, or its task has gone |
//! | `idempotency_mismatch` | 422 | another request has used the key (which one `dedup` asks) |
//! | `invalid_page_token` | 400 | the name stands for another task than on the page before |
//! | `quota_exceeded` | 429 | as many keys have been used as are remembered |
//! | `rate_limited` | 429 | nodes answer a caller only so many requests a second |
//! | `invalid_field`, `limit_exceeded` | 400 | the definition has that fault, or the request asks for too many items or none |
//! | `check_never_occurs` | 400 | the definition has no occurrence from then on |
//! | `overloaded` | 503 | the buffer of the task is full, a lane is small, or something is wrong |
//! | `no_leader` | 503 | the node that was asked has been taken out, or something is wrong |
//! | `clock_skew`, `shutting_down`, `disk_full`, `level_too_low`, `outcome_unknown`, `internal`, none | 503, 500 | something is wrong |
//!
//! No other code has a cause in what clients of the simulator ask for.
//!
//! A worker that says too much of one run, or asks for a queue that is not there beside others, is not refused as a whole.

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
/// A write that conflicts with another is prepared again so often before it is refused.
const CONFLICT_TRIES: usize = 5;
/// What the recorder says of a node that did not answer.
const UNREACHABLE: &str = "unreachable";

/// The status of each code that may come.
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
/// Those of a server that does not know, or failed: only where something is wrong.
const FAILURE_STATUS: [(&str, u16); 2] = [("outcome_unknown", 503), ("internal", 500)];

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new(NAME);
    let checker = RefusalChecker { facts, tables: Tables::new(facts), keys: first_key_uses(facts) };
    for operation in &facts.operations {
        if let Some((t, _)) = operation.acknowledged().filter(|_| definition::must_be_refused(operation.action)) {
            report.violated(t, format!("operation {} was taken: {:?}", operation.id, operation.action));
        }
        let Some((t, status, code)) = operation.refused() else { continue };
        let why = checker.check_refusal(operation, t, status, code);
        report.check(why.is_ok(), t, || {
            let why = why.as_ref().err().map_or("", String::as_str);
            format!("operation {} ({:?}) was refused as {status} {code}: {why}", operation.id, operation.action)
        });
    }
    check_worker_requests(facts, &mut report);
    report.finish_if_any("refusals")
}

/// Whole requests of workers. All that is wrong with them is wrong with one run, or with one queue.
fn check_worker_requests(facts: &Facts, report: &mut Report) {
    let mut has_queues = false;
    for timed in &facts.history.events {
        match &timed.event {
            Event::Work(WorkEvent::ConcurrencyLimit { .. }) => has_queues = true,
            Event::Work(WorkEvent::Refused { worker, code }) => {
                let concerns_one_item = code == "limit_exceeded" || (code == "queue_not_found" && has_queues);
                report.check(!concerns_one_item, timed.t, || format!("worker {worker} was refused as a whole: {code}"));
            }
            _ => {}
        }
    }
}

/// When idempotency keys were first used by what may have been taken.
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
        let Some((_, expected_status)) = known else { return Err("nothing that was asked is refused so".into()) };
        ensure(*expected_status == status, || format!("its status is {expected_status}"))?;
        let action = operation.action;
        match code {
            "invalid_field" | "limit_exceeded" | "invalid_schedule" | "unknown_time_zone" | "never_occurs" => {
                return definition::check_refusal(action, code, self.clock_range(operation, t));
            }
            // By whom the key was used is `dedup`'s question; without a key there is none.
            "idempotency_mismatch" => return ensure(key_of(action).is_some(), || "it has no key".into()),
            RATE_LIMITED => {
                let is_bounded = self.is_lowered(Bound::RequestsPerCaller);
                return ensure(is_bounded, || "callers may ask as fast as they like".into());
            }
            _ => {}
        }
        // What follows is read from the log.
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
                    format!("{changes} changes came meanwhile, and it is tried {CONFLICT_TRIES} times")
                })
            }
            // A leader that leads no more, and does not know it yet, says so by a state of long ago.
            "catching_up" if self.is_disturbed(operation, t) => {
                self.check_catching_up(action, Window { first: 0, ..window }, t)
            }
            "catching_up" => self.check_catching_up(action, window, t),
            "run_finished" | "run_not_found" => match action {
                Action::CancelRun { run } | Action::GetRun { run } | Action::RetryNow { run } => {
                    self.check_run_state(action, *run, code, window)
                }
                _ => Err("it is not about a run".into()),
            },
            "run_live" => self.check_run_live(action, window),
            "invalid_page_token" => self.check_page_token(action, window),
            "quota_exceeded" => self.check_key_quota(action, t),
            "no_leader" if self.was_removed(operation.node, t) => Ok(()),
            "overloaded" if self.is_lowered(Bound::ApiLane) || self.was_buffer_full(action, window) => Ok(()),
            _ => ensure(self.is_disturbed(operation, t), || "nothing was wrong, nor had been for a while".into()),
        }
    }

    /// What the clocks of the node that was asked, and of a leader, may have shown meanwhile.
    fn clock_range(&self, operation: &Operation, t: u64) -> (Timestamp, Timestamp) {
        let history = self.facts.history;
        let node_error = self.facts.clock_skew_ms(operation.node, operation.invoked, t);
        let error = Millis(node_error + history.header.clock_error_ms.unsigned_abs());
        let at = |t: u64| Timestamp::from_millis(history.wall_ms(t));
        (at(operation.invoked).saturating_sub(error), at(t).saturating_add(error))
    }

    /// Whether something was wrong, or is too small to serve everybody.
    fn is_disturbed(&self, operation: &Operation, t: u64) -> bool {
        !self.facts.is_calm(operation.invoked, t)
    }

    /// Whether an operator has asked to take the node out, and some node has known members without it since.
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

    /// What the name stood for must be a reason.
    fn check_task_state(&self, action: &Action, code: &str, window: Window) -> CheckResult {
        // A new task without a name meets nothing.
        let Some(name) = action.task_name().filter(|name| !name.is_empty()) else {
            return Err("it is about no task that was there".into());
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
            format!("meanwhile {name:?} was {versions:?}, which is no reason")
        })
    }

    fn check_catching_up(&self, action: &Action, window: Window, t: u64) -> CheckResult {
        let settles =
            matches!(action, Action::Put { .. } | Action::Pause { .. } | Action::Resume { .. } | Action::Delete { .. });
        let Some(name) = action.task_name().filter(|_| settles) else { return Err("it settles nothing".into()) };
        let now = self.facts.latest_clock(t);
        let overdue =
            |named: NameBinding| named.task().and_then(|task| task.next).is_some_and(|next| next.due_at <= now);
        ensure(self.tables.bindings_in(name, window).any(overdue), || format!("nothing of {name:?} was overdue"))?;
        ensure(self.is_lowered(Bound::CatchUpPerEntry) || self.facts.history.end() > MIN_CATCH_UP_HISTORY, || {
            format!("no task comes to {} occurrences in so short a time", limits::CATCH_UP_PER_ENTRY)
        })
    }

    fn check_run_state(&self, action: &Action, id: RunId, code: &str, window: Window) -> CheckResult {
        let Some(run) = self.facts.runs.get(&id) else {
            return ensure(code == "run_not_found", || "nobody has seen that run".into());
        };
        let ended = run.rows.iter().any(|row| row.value.state.is_finished() && row.value.index <= window.last);
        if code == "run_finished" {
            let changes = matches!(action, Action::CancelRun { .. } | Action::RetryNow { .. });
            return ensure(changes && ended, || "the run had not ended".into());
        }
        ensure(ended && run.final_view.is_none(), || "the run was there".into())
    }

    /// At some time in the window the run was live, and did not wait for a retry.
    fn check_run_live(&self, action: &Action, window: Window) -> CheckResult {
        let Action::RetryNow { run } = action else { return Err("it may be live".into()) };
        let rows = self.facts.runs.get(run).map_or(&[][..], |run| &run.rows[..]);
        let rows_until = |index: u64| rows.partition_point(|row| row.value.index <= index);
        let (first, end) = (rows_until(window.first).saturating_sub(1), rows_until(window.last.max(window.first)));
        let was_active = |position: usize| {
            let row = rows[position].value;
            // It may have begun an attempt and been cancelled in one entry.
            let has_begun = position.checked_sub(1).is_some_and(|before| row.attempt > rows[before].value.attempt);
            has_begun || (!row.state.is_finished() && row.state != RunState::Retrying)
        };
        ensure((first..end).any(was_active), || "it waited for its next attempt".into())
    }

    /// A list that is of another task by now does not go on.
    fn check_page_token(&self, action: &Action, window: Window) -> CheckResult {
        let Some((name, follows)) = action.task_name().zip(action.page().and_then(|page| page.follows)) else {
            return Err("it goes on with no list of a task".into());
        };
        let before = self.facts.operations.iter().find(|operation| operation.id == follows);
        let first = before.map_or(0, |before| self.tables.window(before.invoked, before.invoked).first);
        let meanings = self.tables.bindings_in(name, Window { first, ..window });
        let tasks: BTreeSet<TaskId> = meanings.filter_map(NameBinding::task).map(|row| row.task).collect();
        ensure(tasks.len() > 1, || format!("{name:?} has been the same task since the page before"))
    }

    fn check_key_quota(&self, action: &Action, t: u64) -> CheckResult {
        let limit = self.facts.history.header.bound(Bound::IdempotencyKeys, limits::IDEMPOTENCY_KEYS);
        let used = self.keys.values().filter(|first| **first <= t).count() as u64;
        ensure(key_of(action).is_some(), || "it has no key".into())?;
        ensure(used >= limit, || format!("{used} keys had been used, and {limit} are remembered"))
    }

    /// Whether as many runs of the task wait as may, in one of the states.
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

/// In less, no task has more occurrences than one entry may decide, unless that bound is small; in microseconds.
const MIN_CATCH_UP_HISTORY: u64 = 1000 * 1_000_000;

/// Whether a request only creates, whether it takes a name that is free, and which version it asks for.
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
