//! Postconditions of each command in the log, over the rows that it wrote, its reply and its effects.
//!
//! The invariants read a history, which has only a few fields of one namespace's rows. This module tracks all rows
//! except timers in full. That is too much for a history, so it checks each entry while the node of a rule seed
//! applies it.
//!
//! A postcondition states the result, never how it is computed: this module must not become a second `apply`. It must
//! not panic, whatever a planted bug writes.

mod accepted;
mod access;
mod admission;
mod attempts;
mod audit;
mod breakers;
mod calendars;
mod effects;
mod erasure;
mod groups;
mod jobs;
mod journals;
mod keys;
mod manual;
mod namespaces;
mod nodes;
mod on_end;
mod order;
mod overlap;
mod queues;
mod rejections;
mod retention;
mod retries;
mod runs;
mod stored;
mod task_ends;
mod tasks;
#[cfg(test)]
mod tests;
mod work;
#[cfg(madsim)]
pub mod workflows;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{
    Actor, Command, Entry, Level, NodeId, NodeState, PutMode, Reply, Run, RunId, RunSource, TaskId, TaskName, TaskSpec,
    TaskState, TaskStatus, Timestamp, WorkerName, WorkerState, WorkflowAction,
};
use campanile_seam::sim::{Detail, Hint, Row};
use campanile_store::engine::Family;
use campanile_store::schema::{NAMES, Subspace};

use self::groups::Group;
use self::stored::{RawRows, RowView};

/// Tracks the rows that the log has written so far, and checks each new entry against them.
#[derive(Default)]
pub struct Tracker {
    /// The feature level, once it is one that nodes serve.
    level: Option<Level>,
    tasks: BTreeMap<TaskId, TaskState>,
    specs: BTreeMap<(TaskId, u32), TaskSpec>,
    /// Runs that are live or still list child tasks, and all queue runs, because workers may still refer to them.
    runs: BTreeMap<RunId, Run>,
    workers: BTreeMap<WorkerName, WorkerState>,
    nodes: BTreeMap<NodeId, NodeState>,
    stored: RawRows,
    /// Workflow runs that have something left to do. After a forced cancel, that outlasts the run's end.
    open_workflows: BTreeSet<RunId>,
    /// The steps that have accepted a signal, with their workflow runs.
    signalled: BTreeSet<(RunId, String)>,
    /// The index of the entry that last changed each namespace's calendars.
    calendar_changes: BTreeMap<String, u64>,
    /// For each task with a running backfill: its id, and how many occurrences it has left.
    backfills: BTreeMap<TaskId, (u32, usize)>,
    /// When each run that was released with a delay may be claimed again.
    postponed: BTreeMap<RunId, Timestamp>,
    /// When each delayed job is due.
    delayed: BTreeMap<RunId, Timestamp>,
    /// The task of each job that has been delayed.
    task_of_job: BTreeMap<RunId, TaskId>,
    /// The stored idempotency keys that asked for a long life.
    long_keys: BTreeSet<Vec<u8>>,
    /// The check of a claim updates this, run by run.
    turns: RefCell<order::Turns>,
}

/// The result of checking one log entry.
#[derive(Default)]
pub struct CheckResult {
    /// How many postconditions held.
    pub held: u64,
    pub violations: Vec<String>,
}

/// The rows that one command wrote, in order, and its effects.
#[derive(Default)]
struct Writes {
    tasks: Vec<TaskState>,
    removed_tasks: Vec<TaskId>,
    specs: Vec<((TaskId, u32), TaskSpec)>,
    runs: BTreeMap<RunId, Vec<Run>>,
    /// Rewritten rows of runs that had already ended.
    ended: Vec<Run>,
    /// Workflow runs, each with whether it has nothing left to do.
    workflows: BTreeMap<RunId, bool>,
    workers: BTreeMap<WorkerName, Option<WorkerState>>,
    nodes: BTreeMap<NodeId, NodeState>,
    /// Only the rows that the command changed.
    stored: RawRows,
    effects: Vec<Hint>,
}

/// One command with its reply, its writes and the state before it.
struct Step<'a> {
    index: u64,
    time: Timestamp,
    level: Level,
    command: &'a Command,
    /// The authenticated caller, if the command names one.
    actor: Option<&'a Actor>,
    reply: &'a Reply,
    before: &'a Tracker,
    written: &'a Writes,
    result: &'a RefCell<CheckResult>,
}

impl Tracker {
    /// Checks the next log entry, and adds its writes to the tracked state.
    pub fn check_entry(&mut self, index: u64, entry: &Entry, replies: &[Reply], rows: Vec<Row>) -> CheckResult {
        let is_advanced = advances_workflows(entry, &rows);
        let result = RefCell::default();
        let mut rows = rows.into_iter();
        // After the last command, `apply` advances workflow runs. Those rows are checked like the rows of a command
        // that has no effect of its own.
        let advance = (Command::Evaluations { items: Vec::new() }, Reply::Done);
        let advance = is_advanced.then_some((&advance.0, &advance.1));
        let mut group = Group::default();
        for (command, reply) in entry.commands.iter().zip(replies).chain(advance) {
            let actor = if let Command::By(acting) = command { Some(&acting.by) } else { None };
            let command = command.inner();
            let mut written = Writes::of_next_command(&mut rows);
            written.stored.keep_changes_of(&self.stored);
            if let Some(level) = self.level {
                let time = entry.time;
                let step = Step {
                    index,
                    time,
                    level,
                    command,
                    actor,
                    reply,
                    before: self,
                    written: &written,
                    result: &result,
                };
                if !group.check(&step) {
                    step.check();
                }
            }
            if let Command::RaiseLevel { to } = command
                && *to >= Level::OLDEST_SERVED
            {
                self.level = self.level.max(Some(*to));
            }
            self.signalled.extend(accepted_signal(command, reply));
            self.track_background_work(index, command, reply, &written);
            self.track_postponed(command, &written);
            self.track_jobs(entry.time, command, reply, &written);
            self.merge(written);
        }
        result.into_inner()
    }

    fn find_task(&self, TaskName { namespace, name }: &TaskName) -> Option<&TaskState> {
        let id = name.parse::<TaskId>().ok();
        let matches = |task: &TaskState| id.map_or(!name.is_empty() && task.name == *name, |id| id == task.id);
        let mut tasks = self.tasks.values();
        tasks.find(|task| matches(task) && task.namespace == *namespace && task.status != TaskStatus::Deleted)
    }

    fn track_postponed(&mut self, command: &Command, written: &Writes) {
        let Command::Complete(complete) = command else { return };
        for item in complete.lines.iter().filter(|item| item.result.delay().is_some()) {
            // A function's open steps take the place of the delay.
            let rows = RowView::new(&self.stored, Some(&written.stored));
            let run = written.runs.get(&item.run).and_then(|rows| rows.last()).filter(|run| !rows.has_open_steps(run));
            let until = run.and_then(|run| run.retry_at);
            self.postponed.extend(until.map(|until| (item.run, until)));
        }
    }

    fn merge(&mut self, written: Writes) {
        self.specs.extend(written.specs);
        self.nodes.extend(written.nodes);
        self.stored.merge(written.stored);
        self.tasks.extend(written.tasks.into_iter().map(|task| (task.id, task)));
        for task in written.removed_tasks {
            self.tasks.remove(&task);
            self.specs.extract_if((task, 0)..=(task, u32::MAX), |_, _| true).for_each(drop);
        }
        for run in written.runs.into_values().filter_map(|mut rows| rows.pop()).chain(written.ended) {
            let has_parts = run.parts().is_some_and(|parts| !parts.tasks.is_empty());
            match !run.state.is_finished() || has_parts || run.work.is_some() {
                true => self.runs.insert(run.id, run),
                false => self.runs.remove(&run.id),
            };
        }
        for (run, is_done) in written.workflows {
            match is_done {
                true => self.open_workflows.remove(&run),
                false => self.open_workflows.insert(run),
            };
        }
        for (name, row) in written.workers {
            match row {
                Some(row) => self.workers.insert(name, row),
                None => self.workers.remove(&name),
            };
        }
    }
}

impl Writes {
    /// Consumes the rows of the next command.
    fn of_next_command(rows: &mut impl Iterator<Item = Row>) -> Self {
        let mut written = Self::default();
        for row in rows {
            match row {
                Row::Task(task) => written.tasks.push(*task),
                Row::TaskDeleted(task) => written.removed_tasks.push(task),
                Row::Run(run) => written.runs.entry(run.id).or_default().push(*run),
                Row::Node(node) => drop(written.nodes.insert(node.id, node)),
                Row::Lapse(_) => {}
                Row::Detail(Detail::Spec(task, version, spec)) => written.specs.push(((task, version), *spec)),
                Row::Detail(Detail::Worker(name, row)) => drop(written.workers.insert(name, row.map(|row| *row))),
                Row::Detail(Detail::Ended(run)) => written.ended.push(*run),
                Row::Detail(Detail::Workflow(run, is_done)) => drop(written.workflows.insert(run, is_done)),
                Row::Detail(Detail::Stored(family, key, value)) => {
                    written.stored.write(Family::new(family), key, value)
                }
                Row::Detail(Detail::Hint(effect)) => written.effects.push(effect),
                Row::Detail(Detail::CommandEnd) => break,
            }
        }
        written
    }

    /// Returns whether only audit rows were written, which is all that a rejected or repeated command may write.
    fn is_audit_only(&self) -> bool {
        let Self { tasks, removed_tasks, specs, runs, ended, workers, nodes, stored, .. } = self;
        let rows =
            tasks.len() + removed_tasks.len() + specs.len() + runs.len() + ended.len() + workers.len() + nodes.len();
        let is_audit = |(family, key)| {
            family == NAMES && matches!(Subspace::of(key), Some(Subspace::Audit | Subspace::AuditIndex))
        };
        rows == 0 && stored.all().all(is_audit)
    }
}

impl Step<'_> {
    fn check(&self) {
        audit::check(self);
        if let Reply::Rejected(rejection) = self.reply {
            return rejections::check(self, rejection.code);
        }
        if let Some(row) = keys::stored_reply(self) {
            return keys::check_repeated(self, &row);
        }
        accepted::check(self);
        keys::check(self);
        tasks::check(self);
        task_ends::check(self);
        overlap::check(self);
        calendars::check(self);
        runs::check(self);
        effects::check(self);
        attempts::check(self);
        retries::check(self);
        manual::check(self);
        jobs::check(self);
        journals::check(self);
        work::check(self);
        queues::check(self);
        admission::check(self);
        order::check(self);
        breakers::check(self);
        erasure::check(self);
        on_end::check(self);
        retention::check(self);
        namespaces::check(self);
        access::check(self);
        nodes::check(self);
    }

    /// Returns the rows other than tasks, live runs, workers and nodes, as they were before this command.
    fn old_rows(&self) -> RowView<'_> {
        RowView::new(&self.before.stored, None)
    }

    /// Returns the same rows after this command.
    fn new_rows(&self) -> RowView<'_> {
        RowView::new(&self.before.stored, Some(&self.written.stored))
    }

    /// Checks conditions, each given as a description and whether it holds.
    fn require_all<const N: usize>(&self, conditions: [(&str, bool); N]) {
        for (condition, holds) in conditions {
            self.require(holds, || {
                format!("violated: {condition}; command {:?}, reply {:?}", self.command, self.reply)
            });
        }
    }

    /// Returns whether the reply reports `done` processed items, rows or keys.
    fn reply_counts(&self, done: usize) -> bool {
        *self.reply == Reply::Lines { done: done as u32 }
    }

    /// Returns the task that the command names, and the version that it requires.
    fn target_task(&self) -> Option<(TaskName, Option<u32>)> {
        Some(match self.command {
            Command::PutTask(put) => {
                (put.task.clone(), if let PutMode::UpdateVersion(version) = put.mode { Some(version) } else { None })
            }
            Command::PauseTask(pause) => (pause.task.clone(), pause.if_version),
            Command::ResumeTask(resume) => (resume.task.clone(), resume.if_version),
            Command::DeleteTask(delete) => (delete.task.clone(), delete.if_version),
            Command::TriggerTask(trigger) => (trigger.task.clone(), None),
            Command::StartRun(start) if let RunSource::Task(name) = &start.what => {
                (TaskName { namespace: start.namespace.clone(), name: name.clone() }, None)
            }
            _ => return None,
        })
    }

    /// Finds the task with this name or id, as it was before the command. Deleted tasks are ignored.
    fn find_task(&self, name: &TaskName) -> Option<&TaskState> {
        self.before.find_task(name)
    }

    /// Returns the runs that the command created, each as first written.
    fn new_runs(&self) -> impl Iterator<Item = &Run> {
        let new = self.written.runs.iter().filter(|(id, _)| !self.before.runs.contains_key(id));
        new.filter_map(|(_, rows)| rows.first())
    }

    /// Records whether one condition holds. `describe` is called only for a violation.
    fn require(&self, holds: bool, describe: impl FnOnce() -> String) {
        let mut result = self.result.borrow_mut();
        if holds {
            result.held += 1;
        } else {
            result.violations.push(format!("{}: {}", <&str>::from(self.command), describe()));
        }
    }

    /// Checks conditions about a run, each given as a description and whether it holds.
    fn require_of_run<const N: usize>(&self, run: &Run, conditions: [(&str, bool); N]) {
        for (condition, holds) in conditions {
            self.require(holds, || format!("violated for run {}: {condition}; the run is {run:?}", run.id));
        }
    }

    /// Returns the run as this command first wrote it. The same command may later end it together with another run.
    fn first_write(&self, run: RunId) -> Option<&Run> {
        self.written.runs.get(&run)?.first()
    }

    /// Returns the run as it is after this command.
    fn run(&self, run: RunId) -> Option<&Run> {
        self.written.runs.get(&run).and_then(|rows| rows.last()).or_else(|| self.before.runs.get(&run))
    }

    fn task(&self, id: TaskId) -> Option<&TaskState> {
        self.written.tasks.iter().rfind(|task| task.id == id).or_else(|| self.before.tasks.get(&id))
    }

    fn spec(&self, task: TaskId, version: u32) -> Option<&TaskSpec> {
        let written = self.written.specs.iter().rfind(|(key, _)| *key == (task, version));
        written.map(|(_, spec)| spec).or_else(|| self.before.specs.get(&(task, version)))
    }

    /// Returns each item that is the only one for its run, with its index and the run's previous row. If several items
    /// name one run, the rows do not show what each did.
    fn unique_items<'l, L>(&self, items: &'l [L], run_of: impl Fn(&L) -> RunId) -> Vec<(usize, &'l L, Option<&Run>)> {
        let mut counts: BTreeMap<RunId, usize> = BTreeMap::new();
        items.iter().for_each(|item| *counts.entry(run_of(item)).or_default() += 1);
        let unique = items.iter().enumerate().filter(|(_, item)| counts.get(&run_of(item)) == Some(&1));
        unique.map(|(index, item)| (index, item, self.before.runs.get(&run_of(item)))).collect()
    }
}

/// Returns the workflow run and the step that accepted a command's signal or rejection.
fn accepted_signal(command: &Command, reply: &Reply) -> Option<(RunId, String)> {
    let (Command::Workflow(command), Reply::Done) = (command, reply) else { return None };
    match &command.action {
        WorkflowAction::Signal { step, .. }
        | WorkflowAction::SignalWithComment { step, .. }
        | WorkflowAction::SignalWithKey { step, .. }
        | WorkflowAction::FailStep { step, .. }
        | WorkflowAction::Reject { step, .. } => Some((command.run, step.clone())),
        _ => None,
    }
}

/// Returns whether an entry advanced workflow runs. The store reports that like one more command.
pub fn advances_workflows(entry: &Entry, rows: &[Row]) -> bool {
    rows.iter().filter(|row| matches!(row, Row::Detail(Detail::CommandEnd))).count() > entry.commands.len()
}

/// Returns the time until which a worker may continue a cancelled run.
fn cancel_deadline(run: &Run) -> Option<Timestamp> {
    run.flow.as_ref()?.cancelled_by
}
