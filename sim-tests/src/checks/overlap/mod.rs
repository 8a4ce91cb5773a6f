//! Checks that each task follows its overlap policy: which runs start, which wait and in what order, which occurrences
//! are dropped, and which runs are cancelled.
//!
//! The checker replays the log row by row against a small model of each task ([`task::Model`]), then checks the
//! requests that the webhook receiver saw.
//!
//! The policy comes from the definition that a client wrote. A version whose definition is unknown is replayed, but its
//! policy is not checked.

mod receiver;
mod task;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::Change;
use campanile_model::{Overlap, Reason, RunId, RunState, TaskId, TaskSpec, TaskStatus, limits};
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::operations::{Operation, operations};
use super::report::Report;
use super::support::task_timeline::Specs;
use crate::history::{Action, Event, Header, Outcome, RunRow, TaskRow};
use crate::verdict::Finding;
use task::{Decision, Live, Model};

pub fn check(facts: &Facts) -> Finding {
    // A task applies its policy only to the live runs that it tracks. If the simulation lowers that limit, the policy
    // does not hold for all runs.
    let default = limits::TRACKED_RUNS as u64;
    if facts.history.header.bound(Bound::TrackedRuns, default) < default {
        return Finding::NotApplicable { needs: "the default limit on a task's tracked live runs" };
    }
    let mut replay = Replay::new(facts);
    for timed in &facts.history.events {
        replay.on_event(timed.t, &timed.event);
    }
    replay.end_entry();
    let Replay { mut report, exclusive, .. } = replay;
    receiver::check(facts, &exclusive, &mut report);
    report.finish_if_any("run rows")
}

/// Returns how many runs may wait under `buffer_all`.
fn buffer_limit(header: &Header) -> usize {
    header.bound(Bound::BufferedRuns, limits::BUFFERED_RUNS as u64) as usize
}

/// The state of the log replay.
struct Replay<'h> {
    specs: Specs<'h>,
    requests: CancelRequests<'h>,
    buffer_limit: usize,
    /// Whether the bound on one entry's cancellations is so low that a delete may leave them to later entries.
    cancels_in_steps: bool,
    /// The tasks that such a delete has deleted. The postconditions check that it leaves no run.
    deleted_in_steps: BTreeSet<TaskId>,
    report: Report,
    models: BTreeMap<TaskId, Model>,
    names: BTreeMap<TaskId, String>,
    seen: BTreeSet<RunId>,
    /// Runs fired under any policy other than `allow`.
    exclusive: BTreeSet<RunId>,
    /// The index of the current entry. `t` is when it was applied, and `touched` holds the tasks that it has changed.
    index: u64,
    t: u64,
    touched: BTreeSet<TaskId>,
}

impl<'h> Replay<'h> {
    fn new(facts: &Facts<'h>) -> Self {
        Self {
            specs: Specs::gather(facts.history),
            requests: CancelRequests::gather(operations(facts.history)),
            buffer_limit: buffer_limit(&facts.history.header),
            cancels_in_steps: facts.history.header.bounds.contains_key(Bound::CancelsPerEntry.name()),
            deleted_in_steps: BTreeSet::new(),
            report: Report::new("overlap"),
            models: BTreeMap::new(),
            names: BTreeMap::new(),
            seen: BTreeSet::new(),
            exclusive: BTreeSet::new(),
            index: 0,
            t: 0,
            touched: BTreeSet::new(),
        }
    }

    fn on_event(&mut self, t: u64, event: &'h Event) {
        let (index, task) = match event {
            Event::Run(row) => (row.index, row.occurrence.task),
            Event::Task(row) => (row.index, row.task),
            Event::Skipped { index, task, .. } => (*index, *task),
            _ => return,
        };
        if index != self.index {
            self.end_entry();
            self.index = index;
        }
        self.t = t;
        self.touched.insert(task);
        match event {
            Event::Run(row) => self.on_run_row(row),
            Event::Task(row) => self.on_task_row(row),
            Event::Skipped { version, count, reason, .. } => self.on_skip(task, *version, *count, *reason),
            _ => {}
        }
    }

    fn on_run_row(&mut self, row: &RunRow) {
        let model = self.models.entry(row.occurrence.task).or_default();
        if self.seen.insert(row.run) {
            if model.policy.is_some_and(|policy| policy != Overlap::Allow) {
                self.exclusive.insert(row.run);
            }
            return self.on_new_run(row);
        }
        let Some(before) = model.live.iter().find(|live| live.run == row.run).map(|live| live.state) else { return };
        match row.state {
            RunState::Cancelled => model.cancel(row.run),
            state if state.is_finished() => model.end(row.run),
            // An update has ended the buffering, and a timer starts the run.
            RunState::Pending if row.retry_at.is_some() => {
                self.exclusive.remove(&row.run);
                model.set(row.run, RunState::Retrying);
            }
            state => {
                let first = model.live.first().map(|live| live.run);
                model.set(row.run, state);
                if before == RunState::Pending && state == RunState::Running {
                    let (run, t, index) = (row.run, self.t, self.index);
                    self.report.check(first == Some(run), t, || {
                        format!("entry {index} started run {run} although run {} was ahead of it", display_run(first))
                    });
                }
            }
        }
    }

    /// Checks the first row of a run, which was fired by a schedule or triggered manually.
    fn on_new_run(&mut self, row: &RunRow) {
        let model = self.models.entry(row.occurrence.task).or_default();
        let (run, index, t) = (row.run, self.index, self.t);
        if let Some(policy) = model.policy.filter(|_| model.version == row.version) {
            let expected = task::decide(policy, row.is_scheduled(), &model.before, self.buffer_limit);
            let actual = if row.state == RunState::Pending { Decision::Waits } else { Decision::Runs };
            let waiting = model.before.iter().filter(|live| live.state == RunState::Pending).count();
            let live = model.before.len();
            self.report.check(actual == expected, t, || {
                format!(
                    "entry {index} fired run {run} of {} under {policy:?} with {live} runs live, {waiting} of \
                     them waiting: the run {actual}, but the policy says that it {expected}",
                    row.occurrence.task
                )
            });
            let must_cancel = task::runs_to_cancel(policy, &model.before);
            // A delete cancels a large number of runs before it deletes the task, and the task may fire in the same
            // entry.
            let name = self.names.get(&row.occurrence.task).map_or("", String::as_str);
            if self.requests.is_cancelling_delete_active(row.occurrence.task, name, t) {
                model.cancelled.retain(|run| must_cancel.contains(run));
            }
            Self::check_cancellations(&mut self.report, &self.requests, model, &must_cancel, t, index, &|| {
                format!("run {run} fired under {policy:?}")
            });
        } else {
            model.cancelled.clear();
        }
        model.start(Live { run, state: row.state, is_scheduled: row.is_scheduled() });
    }

    fn on_skip(&mut self, task: TaskId, version: u32, count: u64, reason: Reason) {
        let model = self.models.entry(task).or_default();
        if !matches!(reason, Reason::Overlap | Reason::BufferFull) {
            return;
        }
        let Some(policy) = model.policy.filter(|_| model.version == version) else { return };
        let expected = task::decide(policy, true, &model.before, self.buffer_limit);
        let (index, live) = (self.index, model.before.len());
        self.report.check(expected == Decision::Dropped(reason) && count == 1, self.t, || {
            format!(
                "entry {index} dropped {count} occurrences of {task} as {reason:?} under {policy:?} with {live} \
                 runs live, but the policy says that the occurrence {expected}"
            )
        });
    }

    /// Checks a task row, which ends one step of changes to the task.
    fn on_task_row(&mut self, row: &TaskRow) {
        let model = self.models.entry(row.task).or_default();
        let (t, index) = (self.t, self.index);
        let updated = model.version > 0 && row.version > model.version;
        let deleted = row.status == TaskStatus::Deleted && model.status != Some(TaskStatus::Deleted);
        let paused = row.status == TaskStatus::Paused && model.status == Some(TaskStatus::Active);
        let waiting = model.waiting().filter(|live| live.is_scheduled).map(|live| live.run).collect();
        if deleted && self.cancels_in_steps && self.requests.is_cancelling_delete_active(row.task, &row.name, t) {
            self.deleted_in_steps.insert(row.task);
        }
        let required = if self.deleted_in_steps.contains(&row.task) {
            model.cancelled.clear();
            Vec::new()
        } else if deleted && self.requests.delete_cancels_runs(row, model, t) {
            model.before.iter().map(|live| live.run).collect()
        } else if deleted || updated || paused {
            waiting
        } else {
            if self.requests.is_cancelling_delete_active(row.task, &row.name, t) {
                model.cancelled.clear();
            }
            Vec::new()
        };
        Self::check_cancellations(&mut self.report, &self.requests, model, &required, t, index, &|| {
            let what = if deleted {
                "deleted"
            } else if updated {
                "updated"
            } else if paused {
                "paused"
            } else {
                "written"
            };
            format!("task {} was {what}", row.task)
        });
        if row.version != model.version {
            model.version = row.version;
            model.policy = common_policy(&self.specs.candidates(row.task, row.version, &row.name, t));
        }
        model.status = Some(row.status);
        model.next_step();
        self.names.insert(row.task, row.name.clone());
    }

    /// Checks that the step cancelled all the runs that it had to, and any other run only at a client's request.
    fn check_cancellations(
        report: &mut Report,
        requests: &CancelRequests,
        model: &mut Model,
        must_cancel: &[RunId],
        t: u64,
        index: u64,
        why: &dyn Fn() -> String,
    ) {
        let cancelled = std::mem::take(&mut model.cancelled);
        for run in must_cancel {
            report
                .check(cancelled.contains(run), t, || format!("{} in entry {index}, but run {run} stayed live", why()));
        }
        for run in cancelled.iter().filter(|run| !must_cancel.contains(run)) {
            report.check(requests.was_cancel_requested(*run, t), t, || {
                format!("entry {index} cancelled run {run} although no client requested it: {}", why())
            });
        }
    }

    fn end_entry(&mut self) {
        let (t, index) = (self.t, self.index);
        for task in std::mem::take(&mut self.touched) {
            let Some(model) = self.models.get_mut(&task) else { continue };
            let name = self.names.get(&task).map_or("", String::as_str);
            if self.deleted_in_steps.contains(&task) || self.requests.is_cancelling_delete_active(task, name, t) {
                model.cancelled.clear();
            }
            Self::check_cancellations(&mut self.report, &self.requests, model, &[], t, index, &|| {
                format!("the entry changed task {task} without writing its row")
            });
            if let Some(first) = model.live.first() {
                let run = first.run;
                self.report.check(first.state != RunState::Pending, t, || {
                    format!("entry {index} left run {run} of {task} waiting with no live run ahead of it")
                });
            }
            model.next_step();
        }
    }
}

fn display_run(run: Option<RunId>) -> String {
    run.map_or_else(|| "?".into(), |run| run.to_string())
}

/// Returns the overlap policy if all candidate definitions of a version agree on it.
fn common_policy(specs: &[&TaskSpec]) -> Option<Overlap> {
    let first = specs.first()?.overlap;
    specs.iter().all(|spec| spec.overlap == first).then_some(first)
}

/// The client requests that can cancel runs.
struct CancelRequests<'h> {
    /// When the cancellation of each run was first requested.
    cancels: BTreeMap<RunId, u64>,
    deletes: Vec<Operation<'h>>,
    /// Deletes with `cancel_runs`, including those that were eventually refused.
    cancelling_deletes: Vec<Operation<'h>>,
}

impl<'h> CancelRequests<'h> {
    fn gather(operations: Vec<Operation<'h>>) -> Self {
        let (mut cancels, mut deletes) = (BTreeMap::new(), Vec::new());
        let mut cancelling_deletes = Vec::new();
        for operation in operations {
            if let Action::Delete { cancel_runs: true, .. } = operation.action {
                cancelling_deletes.push(operation);
            }
            if operation.refusal_code().is_some() {
                continue;
            }
            match operation.action {
                Action::CancelRun { run } => {
                    cancels.entry(*run).or_insert(operation.invoked);
                }
                Action::Delete { .. } => deletes.push(operation),
                _ => {}
            }
        }
        Self { cancels, deletes, cancelling_deletes }
    }

    /// Returns whether a delete with `cancel_runs` is in progress for the task at `t`. If there are many runs, it
    /// cancels them before it deletes the task.
    fn is_cancelling_delete_active(&self, task: TaskId, name: &str, t: u64) -> bool {
        let id = task.to_string();
        self.cancelling_deletes.iter().any(|delete| {
            let in_progress = delete.invoked <= t && delete.returned.is_none_or(|returned| returned >= t);
            in_progress && delete.name().is_some_and(|target| target == name || target == id)
        })
    }

    fn was_cancel_requested(&self, run: RunId, t: u64) -> bool {
        self.cancels.get(&run).is_some_and(|requested_at| *requested_at <= t)
    }

    /// Returns whether the delete that wrote `row` had `cancel_runs` set. If the requests allow either answer, the runs
    /// that were actually cancelled decide.
    fn delete_cancels_runs(&self, row: &TaskRow, model: &Model, t: u64) -> bool {
        let id = row.task.to_string();
        let is_candidate = |operation: &&Operation| {
            let was_pending = operation.returned.is_none_or(|returned| returned >= t);
            operation.invoked <= t && was_pending && operation.name().is_some_and(|name| name == row.name || name == id)
        };
        let acknowledged = |operation: &&Operation| match operation.outcome {
            Some(Outcome::Written { task }) => task.id == row.task && task.change == Change::Deleted,
            _ => false,
        };
        let has_cancel_runs =
            |operation: &Operation| matches!(operation.action, Action::Delete { cancel_runs: true, .. });
        let candidates: Vec<&Operation> = self.deletes.iter().filter(is_candidate).collect();
        let confirmed: Vec<bool> = candidates.iter().copied().filter(acknowledged).map(has_cancel_runs).collect();
        let possible = if confirmed.is_empty() {
            candidates.iter().map(|operation| has_cancel_runs(operation)).collect()
        } else {
            confirmed
        };
        let may_keep = possible.is_empty() || possible.contains(&false);
        let may_cancel = possible.is_empty() || possible.contains(&true);
        let all_cancelled = model.before.iter().all(|live| model.cancelled.contains(&live.run));
        may_cancel && (all_cancelled || !may_keep)
    }
}
