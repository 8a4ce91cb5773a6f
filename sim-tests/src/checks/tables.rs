//! Rebuilds the state of the tables after each log entry, so that checkers can tell what a request may have seen.
//!
//! A response reflects the state after one entry in its [`Window`]. That state includes everything that any node had
//! applied when the request was sent, because those entries are committed and a linearizable read waits for them. It
//! includes nothing that no node had applied when the response arrived. A finished task expires without a row in the
//! history, so from its earliest expiry it may be either present or absent.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{
    AttemptRecord, FINISHED_KEPT, Millis, OnFinish, Reason, RunId, RunState, TaskId, TaskSpec, TaskStatus, Timestamp,
    limits,
};
use campanile_seam::sim::Bound;

use super::index::{Facts, Operation, RunFacts, TaskFacts};
use crate::history::{Event, TaskRow};

/// An inclusive range of log indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub first: u64,
    pub last: u64,
}

/// The task that a name refers to.
#[derive(Clone, Copy, Debug)]
pub enum NameBinding<'h> {
    Free,
    Task(&'h TaskRow),
    /// This task, unless it has expired.
    MaybeExpired(&'h TaskRow),
}

impl<'h> NameBinding<'h> {
    /// Returns the task that the name refers to, or may refer to.
    pub fn task(self) -> Option<&'h TaskRow> {
        match self {
            Self::Free => None,
            Self::Task(row) | Self::MaybeExpired(row) => Some(row),
        }
    }

    pub fn may_be_free(self) -> bool {
        !matches!(self, Self::Task(_))
    }
}

/// A range of occurrences that one entry decided not to fire.
#[derive(Clone, Copy, Debug)]
pub struct SkippedRange {
    pub index: u64,
    pub version: u32,
    pub first: Timestamp,
    pub last: Timestamp,
    pub count: u64,
    pub reason: Reason,
}

pub struct Tables<'f, 'h> {
    pub facts: &'f Facts<'h>,
    /// For each name, the changes of the task that it refers to, in log order.
    bindings: BTreeMap<&'h str, Vec<(u64, Option<&'h TaskRow>)>>,
    /// The indexes of the entries that changed a task row, in ascending order.
    changes: Vec<u64>,
    runs_of: BTreeMap<TaskId, Vec<RunId>>,
    /// Each task's skipped ranges, in time order.
    skips: BTreeMap<TaskId, Vec<SkippedRange>>,
    finished_retention: Millis,
}

impl<'f, 'h> Tables<'f, 'h> {
    pub fn new(facts: &'f Facts<'h>) -> Self {
        let mut rows: Vec<&TaskRow> =
            facts.tasks.values().flat_map(|task| task.rows.iter().map(|row| row.value)).collect();
        // The sort is stable, so a task's rows within one entry keep their order, and a task that frees a name precedes
        // the one that takes it.
        rows.sort_by_key(|row| row.index);
        let mut bindings: BTreeMap<&str, Vec<(u64, Option<&TaskRow>)>> = BTreeMap::new();
        let mut changes: Vec<u64> = Vec::new();
        for row in rows {
            if changes.last() != Some(&row.index) {
                changes.push(row.index);
            }
            let changes = bindings.entry(&row.name).or_default();
            let task_row = changes.last().and_then(|(_, task_row)| *task_row);
            if row.status != TaskStatus::Deleted {
                changes.push((row.index, Some(row)));
            } else if task_row.is_some_and(|task_row| task_row.task == row.task) {
                changes.push((row.index, None));
            }
        }
        let mut runs_of: BTreeMap<TaskId, Vec<RunId>> = BTreeMap::new();
        for (id, run) in &facts.runs {
            if let Some(row) = run.rows.first() {
                runs_of.entry(row.value.occurrence.task).or_default().push(*id);
            }
        }
        let mut skips: BTreeMap<TaskId, Vec<SkippedRange>> = BTreeMap::new();
        for timed in &facts.history.events {
            if let Event::Skipped { index, task, version, first, last, count, reason } = timed.event {
                skips.entry(task).or_default().push(SkippedRange { index, version, first, last, count, reason });
            }
        }
        skips.values_mut().for_each(|skips| skips.sort_by_key(|skip| skip.first));
        let finished_retention = facts.history.header.time(Bound::FinishedKept, FINISHED_KEPT);
        Self { facts, bindings, changes, runs_of, skips, finished_retention }
    }

    /// Returns the window of a linearizable request sent at `invoked` and answered at `returned`.
    pub fn window(&self, invoked: u64, returned: u64) -> Window {
        let before = |count: usize| count.checked_sub(1).map_or(0, |last| self.facts.entries[last].index);
        let entries = &self.facts.entries;
        Window {
            first: before(entries.partition_point(|entry| entry.t < invoked)),
            last: before(entries.partition_point(|entry| entry.t <= returned)),
        }
    }

    /// Returns the states that a response may reflect. A stale read may reflect any earlier state.
    pub fn read_window(&self, operation: &Operation, returned: u64) -> Window {
        let window = self.window(operation.invoked, returned);
        Window { first: if operation.is_stale() { 0 } else { window.first }, ..window }
    }

    /// Returns one index for each distinct state of the task rows in a window. Each is the state's last entry, by which
    /// the most tasks may have expired.
    pub fn states(&self, window: Window) -> Vec<u64> {
        let from = self.changes.partition_point(|index| *index <= window.first);
        let to = self.changes.partition_point(|index| *index <= window.last);
        last_entries(self.changes[from..to.max(from)].iter().copied(), window)
    }

    /// Returns each task that a name referred to during a window, in order, including changes within one entry.
    pub fn bindings_in(&self, name: &str, window: Window) -> impl Iterator<Item = NameBinding<'h>> + '_ {
        let changes = self.bindings.get(name).map_or(&[][..], Vec::as_slice);
        let from = changes.partition_point(|(index, _)| *index <= window.first);
        let to = changes.partition_point(|(index, _)| *index <= window.last);
        let first = from.checked_sub(1).and_then(|before| changes[before].1);
        let later = changes[from..to.max(from)].iter().map(|(_, task_row)| *task_row);
        std::iter::once(first).chain(later).map(move |task_row| self.binding(task_row, window.last))
    }

    /// Returns how often the task row behind a name changed during a window.
    pub fn count_changes(&self, name: &str, window: Window) -> usize {
        let changes = self.bindings.get(name).map_or(&[][..], Vec::as_slice);
        changes.iter().filter(|(index, _)| *index > window.first && *index <= window.last).count()
    }

    /// Returns the task that a name refers to after entry `index`.
    pub fn find(&self, name: &str, index: u64) -> NameBinding<'h> {
        let changes = self.bindings.get(name).map_or(&[][..], Vec::as_slice);
        let next = changes.partition_point(|(changed, _)| *changed <= index);
        self.binding(next.checked_sub(1).and_then(|last| changes[last].1), index)
    }

    /// Returns all names, each with the task that it refers to after entry `index`.
    pub fn names(&self, index: u64) -> impl Iterator<Item = (&'h str, NameBinding<'h>)> + '_ {
        self.bindings.keys().map(move |name| (*name, self.find(name, index)))
    }

    fn binding(&self, task_row: Option<&'h TaskRow>, index: u64) -> NameBinding<'h> {
        match task_row {
            None => NameBinding::Free,
            Some(row) if self.may_have_expired(row, index) && !self.has_recent_run(row, index) => {
                NameBinding::MaybeExpired(row)
            }
            Some(row) => NameBinding::Task(row),
        }
    }

    /// Returns whether a task whose last row is `row` may have expired by entry `index`.
    pub fn may_have_expired(&self, row: &TaskRow, index: u64) -> bool {
        let expires = |spec: &TaskSpec| spec.is_one_shot() || spec.on_finish == OnFinish::Delete;
        let (Some(now), Some(written)) = (self.time(index), self.written_at(row)) else { return false };
        row.status == TaskStatus::Finished
            && self.facts.spec(row.task, row.version).is_none_or(expires)
            && written.max(row.decided_until).saturating_add(self.finished_retention) <= now
    }

    /// Returns whether a run of a finished task ended too recently for the task to have expired by entry `index`.
    /// Earlier ledger entries may still be gone. A one-time task's expiry does not wait for its run in this way.
    pub fn has_recent_run(&self, row: &TaskRow, index: u64) -> bool {
        let Some(now) = self.time(index) else { return false };
        let waits_for_runs = self.facts.spec(row.task, row.version).is_some_and(|spec| !spec.is_one_shot());
        let ended = |run: &RunFacts| {
            let end = run.rows.iter().find(|row| row.value.state.is_finished())?.value;
            // A run that is replaced by another is cancelled without updating its task.
            let counts = end.index <= index && end.version == row.version && end.state != RunState::Cancelled;
            end.finished_at.filter(|_| counts)
        };
        let mut ends = self.runs_of(row.task).filter_map(|(_, run)| ended(run));
        waits_for_runs
            && row.status == TaskStatus::Finished
            && ends.any(|ended| ended.saturating_add(self.finished_retention) > now)
    }

    /// Returns whether the removal of a finished task may have started by entry `index`. Its ledger is removed first,
    /// and the task itself survives if it has a live run or is written again.
    pub fn removal_may_have_started(&self, task: &TaskFacts, index: u64) -> bool {
        let rows = &task.rows[..task.rows.partition_point(|row| row.value.index <= index)];
        rows.iter().enumerate().any(|(nth, row)| {
            let until = rows.get(nth + 1).map_or(index, |next| next.value.index);
            row.value.status == TaskStatus::Finished && self.may_have_expired(row.value, until)
        })
    }

    /// Returns the log time at entry `index`.
    pub fn time(&self, index: u64) -> Option<Timestamp> {
        let entries = &self.facts.entries;
        Some(entries.get(entries.partition_point(|entry| entry.index <= index).checked_sub(1)?)?.time)
    }

    /// Returns when the task was created.
    pub fn created_at(&self, row: &TaskRow) -> Option<Timestamp> {
        self.facts.entry_time(self.facts.tasks.get(&row.task)?.rows.first()?.value.index)
    }

    /// Returns when the row's version was written.
    pub fn written_at(&self, row: &TaskRow) -> Option<Timestamp> {
        let rows = &self.facts.tasks.get(&row.task)?.rows;
        let first = rows.partition_point(|other| other.value.version < row.version);
        self.facts.entry_time(rows.get(first)?.value.index)
    }

    pub fn task(&self, id: TaskId) -> Option<&'f TaskFacts<'h>> {
        self.facts.tasks.get(&id)
    }

    /// Returns a task's runs in log order.
    pub fn runs_of(&self, task: TaskId) -> impl Iterator<Item = (RunId, &'f RunFacts<'h>)> + '_ {
        let runs = self.runs_of.get(&task).map_or(&[][..], Vec::as_slice);
        runs.iter().filter_map(|id| Some((*id, self.facts.runs.get(id)?)))
    }

    /// Returns a task's skipped ranges up to entry `index`.
    pub fn skips(&self, task: TaskId, index: u64) -> impl Iterator<Item = SkippedRange> + '_ {
        let skips = self.skips.get(&task).map_or(&[][..], Vec::as_slice);
        skips.iter().copied().filter(move |skip| skip.index <= index)
    }

    /// Returns one index for each distinct state of a task, its runs and its ledger in a window.
    pub fn task_states(&self, task: TaskId, window: Window) -> Vec<u64> {
        last_entries(self.changes_in(task, window).into_iter(), window)
    }

    fn changes_in(&self, task: TaskId, window: Window) -> BTreeSet<u64> {
        let within = |index: &u64| *index > window.first && *index <= window.last;
        let rows = self.task(task).into_iter().flat_map(|task| task.rows.iter().map(|row| row.value.index));
        let runs = self.runs_of(task).flat_map(|(_, run)| run.rows.iter().map(|row| row.value.index));
        let skips = self.skips(task, window.last).map(|skip| skip.index);
        rows.chain(runs).chain(skips).filter(within).collect()
    }

    /// Like `task_states`, for every task that the name refers to during the window.
    pub fn name_states(&self, name: &str, window: Window) -> Vec<u64> {
        let tasks: BTreeSet<TaskId> =
            self.bindings_in(name, window).filter_map(NameBinding::task).map(|row| row.task).collect();
        let changes: BTreeSet<u64> = tasks.into_iter().flat_map(|task| self.changes_in(task, window)).collect();
        last_entries(changes.into_iter(), window)
    }

    /// Returns the attempts of a run that had ended by entry `index`, limited to the number that a run retains.
    pub fn attempts(&self, run: &RunFacts, index: u64) -> Vec<AttemptRecord> {
        let mut found: Vec<AttemptRecord> = Vec::new();
        for last in run.rows.iter().filter(|row| row.value.index <= index).filter_map(|row| row.value.last.as_ref()) {
            // The API does not show the kind of a failure.
            let shown = AttemptRecord { failure: None, ..last.clone() };
            if found.last() != Some(&shown) {
                found.push(shown);
            }
        }
        let limit = self.facts.history.header.bound(Bound::AttemptHistory, limits::ATTEMPT_HISTORY as u64);
        let surplus = found.len().saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
        found.split_off(surplus)
    }
}

/// Returns the last entry of each state in a window, given the ascending indexes at which the state changes.
fn last_entries(changes: impl Iterator<Item = u64>, window: Window) -> Vec<u64> {
    changes.map(|change| change - 1).chain([window.last.max(window.first)]).collect()
}
