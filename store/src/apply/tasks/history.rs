//! Keeps the history that people read: a task's latest versions with their authors, its pauses, and the cluster's
//! outages. Nothing is written below level 16.

use std::ops::Bound;

use campanile_model::{
    Author, Millis, PutTask, Rule, StatusChange, TaskState, Timer, Timestamp, VersionRecord, limits,
};

use crate::apply::context::Apply;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::schema;

/// How long a task must have been overdue for a gap in the log to count as an outage.
const OUTAGE_MIN: Millis = Millis::from_secs(2);
/// Timers that are checked after a gap in the log. Most are current, so the first usually settles the question.
const OUTAGE_TIMERS: usize = 1000;

impl Apply<'_> {
    /// Adds the version that `put` is about to create to the task's history.
    pub fn record_version(&mut self, task: &mut TaskState, put: &PutTask) {
        let version = task.version + 1;
        // The first version of a one-shot gets a record only if the caller gave a reason.
        let has_reason = put.author.as_ref().is_some_and(|author| author.reason.is_some());
        if !self.level().has(Rule::TaskHistory) || (version == 1 && put.spec.is_one_shot() && !has_reason) {
            return;
        }
        if task.history.oldest_version == 0 {
            task.history.oldest_version = task.version.max(1);
            if task.version > 0 {
                let record = VersionRecord { at: task.version_at, author: None, rollback_of: None };
                schema::put_version_record(self.overlay, task.id, task.version, &record);
            }
        }
        let record =
            VersionRecord { at: self.time, author: put.author.as_deref().cloned(), rollback_of: put.rollback_of };
        schema::put_version_record(self.overlay, task.id, version, &record);
    }

    /// Drops the versions before `first_kept` from the history, and their definitions unless a ledger entry uses them.
    pub fn drop_versions(&mut self, task: &mut TaskState, first_kept: u32) -> StoreResult<()> {
        while (1..first_kept).contains(&task.history.oldest_version) {
            let version = task.history.oldest_version;
            schema::delete_version_record(self.overlay, task.id, version);
            if !schema::has_version_refs(&self.read(), task.id, version)? {
                schema::delete_spec(self.overlay, task.id, version);
            }
            task.history.oldest_version += 1;
        }
        Ok(())
    }

    /// Deletes the history of a task that is being removed.
    pub fn delete_history(&mut self, task: &mut TaskState) -> StoreResult<()> {
        if task.history.has_pauses {
            schema::delete_pauses(self.overlay, task.id);
        }
        if task.history.backfills > 0 {
            schema::delete_backfills(self.overlay, task.id);
        }
        self.drop_versions(task, task.version + 1)
    }

    pub fn record_pause(&mut self, task: &mut TaskState, author: Option<&Author>) -> StoreResult<()> {
        if self.level().has(Rule::TaskHistory) {
            let mut pauses = schema::pauses(&self.read(), task.id)?;
            push_bounded(
                &mut pauses.0,
                (StatusChange { at: self.time, author: author.cloned() }, None),
                limits::PAUSES_KEPT,
            );
            schema::put_pauses(self.overlay, task.id, &pauses);
            task.history.has_pauses = true;
        }
        Ok(())
    }

    /// Records the pause of a paused task, if it has a new reason. A sync resumes a task only if no other pause is open.
    pub fn record_further_pause(&mut self, task: &mut TaskState, author: Option<&Author>) -> StoreResult<()> {
        if !task.history.has_pauses || !self.level().has(Rule::PausesAddUp) {
            return Ok(());
        }
        let reason = author.and_then(|author| author.reason.as_deref());
        if schema::pauses(&self.read(), task.id)?.open().all(|pause| pause.reason() != reason) {
            self.record_pause(task, author)?;
        }
        Ok(())
    }

    /// Ends all open pauses.
    pub fn record_resume(&mut self, task: &TaskState, author: Option<&Author>) -> StoreResult<()> {
        if task.history.has_pauses {
            let mut pauses = schema::pauses(&self.read(), task.id)?;
            let most = if self.level().has(Rule::PausesAddUp) { usize::MAX } else { 1 };
            let open = pauses.open().take(most).count();
            for (_, resume) in pauses.0.iter_mut().rev().take(open) {
                *resume = Some(StatusChange { at: self.time, author: author.cloned() });
            }
            if open > 0 {
                schema::put_pauses(self.overlay, task.id, &pauses);
            }
        }
        Ok(())
    }

    /// Records the time since the previous entry as an outage, if a task came due in it. An idle cluster has gaps too.
    pub fn record_outage(&mut self, previous_entry: Timestamp) -> StoreResult<()> {
        let overdue = self.time.saturating_sub(OUTAGE_MIN);
        if !self.level().has(Rule::TaskHistory) || overdue <= previous_entry {
            return Ok(());
        }
        let mut outages = schema::outages(&self.read())?;
        // A leader without a majority may have appended entries in the middle of an outage.
        let continued = outages.0.last().copied().filter(|(_, until)| previous_entry.since(*until) < OUTAGE_MIN);
        let from = continued.map_or(previous_entry, |(from, _)| from);
        if self.has_due_task(from.max(self.cached.globals.timers_trimmed_until), overdue)? {
            outages.0.pop_if(|_| continued.is_some());
            push_bounded(&mut outages.0, (from, self.time), limits::OUTAGES_KEPT);
            schema::put_outages(self.overlay, &outages);
        }
        Ok(())
    }

    /// Returns whether a task's timer between two instants has not been handled.
    fn has_due_task(&self, from: Timestamp, until: Timestamp) -> StoreResult<bool> {
        let [lower, upper] = [from, until].map(schema::instant_prefix);
        let read = self.read();
        for row in read.scan(schema::TIME, Bound::Included(&lower), Bound::Excluded(&upper), false).take(OUTAGE_TIMERS)
        {
            let row = schema::decode_timer_row(row?)?;
            if let (Timer::Task(id), Some(timer)) = (row.key.timer, row.task)
                && let Some(task) = schema::task(&read, id)?
                && crate::TaskTimer::of(&task, timer.next) == timer
                && task.next == Some(timer.next)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Appends to a list, and drops its first item if it then has more than `max`.
pub(crate) fn push_bounded<T>(list: &mut Vec<T>, item: T, max: usize) {
    list.push(item);
    list.drain(..list.len().saturating_sub(max));
}
