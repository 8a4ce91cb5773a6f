//! What must be true after each command of the log, of the rows that it wrote, of its reply and of its effects (Hoare, 1969;
//! Meyer's contracts). The invariants read a history, which has the rows of one namespace, and few of their fields. This
//! follows all tasks, runs and workers, whole; that is too much for a history, so it judges while the first node applies.
//!
//! It says what is so afterwards, and never how it comes about: it must not become a second `apply`. It must not panic, whatever
//! a planted bug writes.

mod attempts;
mod by_hand;
mod hints;
mod refusals;
mod runs;
mod tasks;
#[cfg(test)]
mod tests;
mod work;

use std::cell::RefCell;
use std::collections::BTreeMap;

use campanile_model::{
    Command, Entry, Level, NodeId, Reply, Run, RunId, TaskId, TaskSpec, TaskState, Timestamp, Token, WorkerName,
    WorkerState,
};
use campanile_seam::sim::{Detail, Hint, Row};

/// Builds before this level did some things otherwise, and so does this one beside them.
const JUDGED_FROM: Level = Level::GRACE;

/// The rows, as the log has left them so far.
#[derive(Default)]
pub struct Known {
    is_judged: bool,
    tasks: BTreeMap<TaskId, TaskState>,
    specs: BTreeMap<(TaskId, u32), TaskSpec>,
    /// Those that are live, or whose parts are; and all for workers, who may still speak of them.
    runs: BTreeMap<RunId, Run>,
    workers: BTreeMap<WorkerName, WorkerState>,
    fences: BTreeMap<NodeId, Token>,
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
    fences: Vec<(NodeId, Token)>,
    hints: Vec<Hint>,
}

/// One command, and all around it.
struct Step<'a> {
    index: u64,
    time: Timestamp,
    command: &'a Command,
    reply: &'a Reply,
    before: &'a Known,
    written: &'a Written,
    judged: &'a RefCell<Judged>,
}

impl Known {
    /// Takes in the next entry of the log.
    pub fn judge(&mut self, index: u64, entry: &Entry, replies: &[Reply], rows: Vec<Row>) -> Judged {
        let (judged, mut rows) = (RefCell::default(), rows.into_iter());
        for (command, reply) in entry.commands.iter().map(Command::itself).zip(replies) {
            let written = Written::by_one(&mut rows);
            if self.is_judged {
                let time = entry.time;
                Step { index, time, command, reply, before: self, written: &written, judged: &judged }.judge();
            }
            self.is_judged |= matches!(command, Command::RaiseLevel { to } if *to >= JUDGED_FROM);
            self.take_in(written);
        }
        judged.into_inner()
    }

    fn take_in(&mut self, written: Written) {
        self.specs.extend(written.specs);
        self.fences.extend(written.fences);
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
                Row::Node(node) => written.fences.push((node.id, node.fence)),
                Row::Lapse(_) => {}
                Row::Detail(Detail::Spec(task, version, spec)) => written.specs.push(((task, version), *spec)),
                Row::Detail(Detail::Worker(name, row)) => drop(written.workers.insert(name, row.map(|row| *row))),
                Row::Detail(Detail::Ended(run)) => written.ended.push(*run),
                Row::Detail(Detail::Hint(hint)) => written.hints.push(hint),
                Row::Detail(Detail::Answered) => break,
            }
        }
        written
    }
}

impl Step<'_> {
    fn judge(&self) {
        if let Reply::Rejected(rejection) = self.reply {
            return refusals::judge(self, rejection.code);
        }
        tasks::judge(self);
        runs::judge(self);
        hints::judge(self);
        attempts::judge(self);
        by_hand::judge(self);
        work::judge(self);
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
