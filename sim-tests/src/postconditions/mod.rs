//! What must be true after each command of the log, of the rows that it wrote, of its reply and of its effects (Hoare, 1969;
//! Meyer's contracts). The invariants read a history, which has the rows of one namespace, and few of their fields. This
//! follows all rows but timers, whole; that is too much for a history, so it judges while the first node applies.
//!
//! It says what is so afterwards, and never how it comes about: it must not become a second `apply`. It must not panic, whatever
//! a planted bug writes.

mod access;
mod attempts;
mod audit;
mod by_hand;
mod following;
mod hints;
mod keys;
mod lines;
mod namespaces;
mod nodes;
mod queues;
mod refusals;
mod retention;
mod runs;
mod stored;
mod tasks;
#[cfg(test)]
mod tests;
mod work;

use std::cell::RefCell;
use std::collections::BTreeMap;

use campanile_model::{
    Actor, Command, Entry, Level, NodeId, NodeState, PutMode, Reply, Run, RunId, Started, TaskId, TaskName, TaskSpec,
    TaskState, TaskStatus, Timestamp, WorkerName, WorkerState,
};
use campanile_seam::sim::{Detail, Hint, Row};
use campanile_store::engine::Family;
use campanile_store::keys::{Beside, NAMES};

use self::stored::{State, Stored};

/// Builds before this level did some things otherwise, and so does this one beside them.
const JUDGED_FROM: Level = Level::GRACE;

/// The rows, as the log has left them so far.
#[derive(Default)]
pub struct Known {
    /// The feature level, once it is one that is judged.
    level: Option<Level>,
    tasks: BTreeMap<TaskId, TaskState>,
    specs: BTreeMap<(TaskId, u32), TaskSpec>,
    /// Those that are live, or whose parts are; and all for workers, who may still speak of them.
    runs: BTreeMap<RunId, Run>,
    workers: BTreeMap<WorkerName, WorkerState>,
    nodes: BTreeMap<NodeId, NodeState>,
    stored: Stored,
}

#[derive(Default)]
pub struct Judged {
    /// How many postconditions have.
    pub held: u64,
    pub unmet: Vec<String>,
}

/// What one command has written, in that order, and its effects.
#[derive(Default)]
struct Written {
    tasks: Vec<TaskState>,
    gone: Vec<TaskId>,
    specs: Vec<((TaskId, u32), TaskSpec)>,
    runs: BTreeMap<RunId, Vec<Run>>,
    /// Runs that had ended before.
    ended: Vec<Run>,
    workers: BTreeMap<WorkerName, Option<WorkerState>>,
    nodes: BTreeMap<NodeId, NodeState>,
    /// Only what has changed by it.
    stored: Stored,
    hints: Vec<Hint>,
}

/// One command, and all around it.
struct Step<'a> {
    index: u64,
    time: Timestamp,
    level: Level,
    command: &'a Command,
    /// Who is behind it, if it says so.
    by: Option<&'a Actor>,
    reply: &'a Reply,
    before: &'a Known,
    written: &'a Written,
    judged: &'a RefCell<Judged>,
}

impl Known {
    /// Takes in the next entry of the log.
    pub fn judge(&mut self, index: u64, entry: &Entry, replies: &[Reply], rows: Vec<Row>) -> Judged {
        let (judged, mut rows) = (RefCell::default(), rows.into_iter());
        for (command, reply) in entry.commands.iter().zip(replies) {
            let by = if let Command::By(acting) = command { Some(&acting.by) } else { None };
            let (command, mut written) = (command.itself(), Written::by_one(&mut rows));
            written.stored.keep_changes_of(&self.stored);
            if let Some(level) = self.level {
                let time = entry.time;
                Step { index, time, level, command, by, reply, before: self, written: &written, judged: &judged }
                    .judge();
            }
            if let Command::RaiseLevel { to } = command
                && *to >= JUDGED_FROM
            {
                self.level = self.level.max(Some(*to));
            }
            self.take_in(written);
        }
        judged.into_inner()
    }

    fn take_in(&mut self, written: Written) {
        self.specs.extend(written.specs);
        self.nodes.extend(written.nodes);
        self.stored.take_in(written.stored);
        self.tasks.extend(written.tasks.into_iter().map(|task| (task.id, task)));
        for task in written.gone {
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
        for (name, row) in written.workers {
            match row {
                Some(row) => self.workers.insert(name, row),
                None => self.workers.remove(&name),
            };
        }
    }
}

impl Written {
    /// Takes what the next command did.
    fn by_one(rows: &mut impl Iterator<Item = Row>) -> Self {
        let mut written = Self::default();
        for row in rows {
            match row {
                Row::Task(task) => written.tasks.push(*task),
                Row::Gone(task) => written.gone.push(task),
                Row::Run(run) => written.runs.entry(run.id).or_default().push(*run),
                Row::Node(node) => drop(written.nodes.insert(node.id, node)),
                Row::Lapse(_) => {}
                Row::Detail(Detail::Spec(task, version, spec)) => written.specs.push(((task, version), *spec)),
                Row::Detail(Detail::Worker(name, row)) => drop(written.workers.insert(name, row.map(|row| *row))),
                Row::Detail(Detail::Ended(run)) => written.ended.push(*run),
                Row::Detail(Detail::Stored(family, key, value)) => written.stored.write(Family(family), key, value),
                Row::Detail(Detail::Hint(hint)) => written.hints.push(hint),
                Row::Detail(Detail::Answered) => break,
            }
        }
        written
    }

    /// What is refused, or was done before, may stand there.
    fn is_nothing_but_audit(&self) -> bool {
        let Self { tasks, gone, specs, runs, ended, workers, nodes, stored, .. } = self;
        let rows = tasks.len() + gone.len() + specs.len() + runs.len() + ended.len() + workers.len() + nodes.len();
        let is_audit =
            |(family, key)| family == NAMES && matches!(Beside::of(key), Some(Beside::Audit | Beside::AuditOf));
        rows == 0 && stored.all().all(is_audit)
    }
}

impl Step<'_> {
    fn judge(&self) {
        audit::judge(self);
        if let Reply::Rejected(rejection) = self.reply {
            return refusals::judge(self, rejection.code);
        }
        if let Some(row) = keys::answered_before(self) {
            return keys::repeated(self, &row);
        }
        keys::judge(self);
        tasks::judge(self);
        runs::judge(self);
        hints::judge(self);
        attempts::judge(self);
        by_hand::judge(self);
        work::judge(self);
        queues::judge(self);
        lines::judge(self);
        following::judge(self);
        retention::judge(self);
        namespaces::judge(self);
        access::judge(self);
        nodes::judge(self);
    }

    /// The rows that are neither tasks, live runs, workers nor nodes, before this command.
    fn was(&self) -> State<'_> {
        State::of(&self.before.stored, None)
    }

    /// The same after it.
    fn is(&self) -> State<'_> {
        State::of(&self.before.stored, Some(&self.written.stored))
    }

    /// What has to hold, in words, and whether it does.
    fn hold_all<const N: usize>(&self, conditions: [(&str, bool); N]) {
        for (condition, holds) in conditions {
            self.hold(holds, || format!("not so: {condition}; {:?} is answered {:?}", self.command, self.reply));
        }
    }

    /// Whether it answers that so many lines, rows or keys were done.
    fn counts(&self, done: usize) -> bool {
        *self.reply == Reply::Lines { done: done as u32 }
    }

    /// The task that the command names, and the version that it has to have.
    fn task_meant(&self) -> Option<(TaskName, Option<u32>)> {
        Some(match self.command {
            Command::PutTask(put) => {
                (put.task.clone(), if let PutMode::UpdateVersion(version) = put.mode { Some(version) } else { None })
            }
            Command::PauseTask(pause) => (pause.task.clone(), pause.if_version),
            Command::ResumeTask(resume) => (resume.task.clone(), resume.if_version),
            Command::DeleteTask(delete) => (delete.task.clone(), delete.if_version),
            Command::TriggerTask(trigger) => (trigger.task.clone(), None),
            Command::StartRun(start) if let Started::Task(name) = &start.what => {
                (TaskName { namespace: start.namespace.clone(), name: name.clone() }, None)
            }
            _ => return None,
        })
    }

    /// The task that a client meant by this name.
    fn named(&self, TaskName { namespace, name }: &TaskName) -> Option<&TaskState> {
        let id = name.parse::<TaskId>().ok();
        let is_meant = |task: &TaskState| id.map_or(!name.is_empty() && task.name == *name, |id| id == task.id);
        let mut tasks = self.before.tasks.values();
        tasks.find(|task| is_meant(task) && task.namespace == *namespace && task.status != TaskStatus::Deleted)
    }

    /// The runs that it has made, as it wrote them first.
    fn new_runs(&self) -> impl Iterator<Item = &Run> {
        let new = self.written.runs.iter().filter(|(id, _)| !self.before.runs.contains_key(id));
        new.filter_map(|(_, rows)| rows.first())
    }

    /// `what` is made only if it does not hold.
    fn hold(&self, holds: bool, what: impl FnOnce() -> String) {
        let mut judged = self.judged.borrow_mut();
        if holds {
            judged.held += 1;
        } else {
            judged.unmet.push(format!("{}: {}", <&str>::from(self.command), what()));
        }
    }

    /// Of a run: what has to hold, in words, and whether it does.
    fn hold_of<const N: usize>(&self, run: &Run, conditions: [(&str, bool); N]) {
        for (condition, holds) in conditions {
            self.hold(holds, || format!("not so of run {}: {condition}; it is {run:?}", run.id));
        }
    }

    /// As this command wrote it first: later on it may end in another one's train.
    fn first(&self, run: RunId) -> Option<&Run> {
        self.written.runs.get(&run)?.first()
    }

    /// As it is after this command.
    fn run(&self, run: RunId) -> Option<&Run> {
        self.written.runs.get(&run).and_then(|rows| rows.last()).or_else(|| self.before.runs.get(&run))
    }

    fn task(&self, id: TaskId) -> Option<&TaskState> {
        self.written.tasks.iter().rfind(|task| task.id == id).or_else(|| self.before.tasks.get(&id))
    }

    fn spec(&self, task: TaskId, version: u32) -> Option<&TaskSpec> {
        let written = self.written.specs.iter().rfind(|(of, _)| *of == (task, version));
        written.map(|(_, spec)| spec).or_else(|| self.before.specs.get(&(task, version)))
    }

    /// The lines that are alone with their runs, each with its place and its run as it was: what one of several did, rows
    /// do not tell.
    fn alone<'l, L>(&self, lines: &'l [L], run_of: impl Fn(&L) -> RunId) -> Vec<(usize, &'l L, Option<&Run>)> {
        let mut counts: BTreeMap<RunId, usize> = BTreeMap::new();
        lines.iter().for_each(|line| *counts.entry(run_of(line)).or_default() += 1);
        let alone = lines.iter().enumerate().filter(|(_, line)| counts.get(&run_of(line)) == Some(&1));
        alone.map(|(place, line)| (place, line, self.before.runs.get(&run_of(line)))).collect()
    }
}

/// Until when a worker may go on with a run that was cancelled.
fn cancelled_by(run: &Run) -> Option<Timestamp> {
    run.flow.as_ref()?.cancelled_by
}
