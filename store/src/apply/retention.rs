//! Garbage collection of timers, ledger entries and their runs, finished and deleted tasks, and idempotency keys. The
//! leader chooses the batch sizes and cutoffs. Apart from timers, which the leader vouches for, data that is still
//! needed stays whatever the command asks.

use std::collections::VecDeque;
use std::ops::Bound;

use campanile_model::{
    DELETED_KEPT, FINISHED_KEPT, LedgerRow, OnFinish, Origin, Reply, Rule, Run, RunState, TaskId, TaskState,
    TaskStatus, Timestamp, limits,
};
use campanile_seam::{knob, sometimes};

use super::context::{Apply, ApplyResult};
use crate::chains::Chains;
use crate::error::StoreResult;
use crate::schema::{self, LedgerKey, RunBlob};

/// Which failed runs a compaction keeps.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeptFailures {
    All,
    /// Up to [`limits::DEAD_KEPT`] dead letters that their queue retains.
    ByQueue,
}

impl Apply<'_> {
    /// Deletes the timers before `before`, capped at the log time. A timer is never armed earlier than the time of its
    /// log entry, so no future timer can land in the trimmed range. The leader has already handled the timers in that
    /// range.
    pub fn trim_timers(&mut self, before: Timestamp) -> ApplyResult {
        let before = before.min(self.time);
        if before > self.cached.globals.timers_trimmed_until {
            let key = |at| schema::instant_prefix(at).to_vec();
            self.overlay.delete_range(schema::TIME, key(self.cached.globals.timers_trimmed_until), key(before));
            self.cached.globals.timers_trimmed_until = before;
        }
        Ok(Reply::Done)
    }

    /// Applies `TrimLedger`, and replies with the number of entries removed. This is the retention of level 16, which
    /// keeps few dead letters. From level 17 on it only shortens the ledger of a task that is being deleted.
    pub fn trim_ledger(&mut self, id: TaskId, before: Timestamp, max_entries: u32) -> ApplyResult {
        let Some(mut task) = schema::task(&self.read(), id)? else { return Ok(Reply::Lines { done: 0 }) };
        let rows = self.oldest_entries(&task, max_entries)?;
        let done = self.compact(&mut task, rows, Some(before), max_entries, KeptFailures::ByQueue)?;
        Ok(self.finish_trim(&task, done))
    }

    /// Applies `CompactLedger`, and replies with the number of entries removed. The leader has chosen the entries, so
    /// nothing is scanned.
    pub fn compact_ledger(&mut self, id: TaskId, entries: &[(Timestamp, Origin)], before: Timestamp) -> ApplyResult {
        let Some(mut task) = schema::task(&self.read(), id)? else { return Ok(Reply::Lines { done: 0 }) };
        let mut keys: Vec<_> =
            entries.iter().map(|&(scheduled_at, origin)| LedgerKey { task: id, scheduled_at, origin }).collect();
        keys.sort_unstable();
        keys.dedup();
        let rows = schema::ledger_rows(&self.read(), &keys)?;
        let rows = keys.into_iter().zip(rows).filter_map(|(key, row)| Some((key, row?))).collect();
        let done = self.compact(&mut task, rows, Some(before), u32::MAX, KeptFailures::All)?;
        Ok(self.finish_trim(&task, done))
    }

    fn finish_trim(&mut self, task: &TaskState, done: u32) -> Reply {
        if done > 0 {
            sometimes!(LedgerTrimmed);
            self.save_task(task);
        }
        Reply::Lines { done }
    }

    /// Reads enough of a task's oldest entries for `max_entries` of them to be removable, as a rule.
    fn oldest_entries(&self, task: &TaskState, max_entries: u32) -> StoreResult<Vec<(LedgerKey, LedgerRow)>> {
        let mut scan_limit = max_entries as usize + task.live.len();
        if task.lines as usize > scan_limit && self.has_dead_letter_retention(&task.namespace) {
            scan_limit += limits::DEAD_KEPT as usize;
        }
        schema::oldest_ledger_rows(&self.read(), task.id, scan_limit)
    }

    /// Removes those of the entries that lie wholly before `before`, with their runs, and adds them to the task's
    /// compacted counts. Skips the entries of live runs, of runs whose follow-up is pending, and of failed work. A
    /// workflow run is skipped until its steps are removed. Without `before`, the task expires.
    fn compact(
        &mut self,
        task: &mut TaskState,
        rows: Vec<(LedgerKey, LedgerRow)>,
        before: Option<Timestamp>,
        max_entries: u32,
        kept: KeptFailures,
    ) -> ApplyResult<u32> {
        let task_expires = before.is_none();
        let before = before.unwrap_or(Timestamp::from_millis(i64::MAX));
        let mut done = 0;
        let mut dead_letters = VecDeque::new();
        let runs: Vec<_> = rows.iter().filter_map(|(_, row)| row.run()).collect();
        let mut stored_runs = schema::finished_runs(self.base, &runs)?.into_iter();
        for (entry_key, row) in rows {
            let last = if let LedgerRow::Range { last, .. } = row { last } else { entry_key.scheduled_at };
            if done == max_entries || last >= before {
                break;
            }
            let (entry_key, version) = match row {
                LedgerRow::Unfired { reason, version, .. } => {
                    task.folded.add(reason, 1);
                    task.folded.add_origin(entry_key.origin);
                    (entry_key, version)
                }
                LedgerRow::Fired { run } | LedgerRow::Missed { run, .. } => {
                    let run = match schema::overlaid_finished_run(self.overlay, stored_runs.next().flatten(), run)? {
                        Some(run) => run,
                        None if schema::is_live(&self.read(), run)? => continue,
                        None => schema::required_finished_run(&self.read(), run)?,
                    };
                    let is_kept = kept == KeptFailures::All && self.is_kept_failure(&run, task)?;
                    if is_kept || run.is_on_end_due() || self.has_steps_to_remove(&run, task, task_expires)? {
                        continue;
                    }
                    let mut entry = (entry_key, row, run);
                    if kept == KeptFailures::ByQueue && self.is_retained_dead_letter(&entry.2, task)? {
                        dead_letters.push_back(entry);
                        if dead_letters.len() <= limits::DEAD_KEPT as usize {
                            continue;
                        }
                        entry = dead_letters.pop_front().expect("the list is over its limit, so it is not empty");
                    }
                    let (entry_key, row, run) = entry;
                    self.fold_run(task, entry_key, &row, &run)?;
                    (entry_key, run.version)
                }
                LedgerRow::Range { count, reason, version, .. } => {
                    task.folded.add(reason, count);
                    if task.open_line.is_some_and(|open| open.first == entry_key.scheduled_at) {
                        task.open_line = None;
                    }
                    (entry_key, version)
                }
            };
            schema::delete_ledger_row(self.overlay, entry_key);
            self.release_version(task, version)?;
            done += 1;
        }
        task.lines -= done;
        Ok(done)
    }

    /// Removes the run of a ledger entry, and adds the entry to the task's compacted counts.
    fn fold_run(&mut self, task: &mut TaskState, key: LedgerKey, row: &LedgerRow, run: &Run) -> StoreResult<()> {
        self.fold_entry(task, key, row);
        task.folded.not_started += u64::from(run.state == RunState::Missed && matches!(row, LedgerRow::Fired { .. }));
        self.expire_run(run, task)
    }

    /// Adds an entry that has a run to the task's compacted counts.
    pub fn fold_entry(&self, task: &mut TaskState, key: LedgerKey, row: &LedgerRow) {
        if let LedgerRow::Missed { reason, .. } = row {
            return task.folded.add(*reason, 1);
        }
        task.folded.fired += 1;
        task.folded.add_origin(key.origin);
        if self.level().has(Rule::TaskHistory) {
            task.history.compacted_until = task.history.compacted_until.max(Some(key.scheduled_at));
        }
    }

    /// Removes a run that retention no longer keeps.
    fn expire_run(&mut self, run: &Run, task: &TaskState) -> StoreResult<()> {
        self.expire_failure(run, task)?;
        self.remove_run(run, &task.namespace)
    }

    /// Counts a run as expired if it is failed work that nobody has dealt with.
    fn expire_failure(&mut self, run: &Run, task: &TaskState) -> StoreResult<()> {
        let is_discarded = crate::dead_letters::is_discarded(&self.read(), run, task)?;
        if self.remove_failure(run, &task.namespace)? && !is_discarded {
            self.update_job_counts(&task.namespace, |counts| counts.expired += 1)?;
        }
        Ok(())
    }

    /// Stops offering a run for a replay, because its steps are being removed. The run itself goes in a later entry.
    pub fn expire_with_steps(&mut self, run: &Run, task: &TaskState) -> StoreResult<()> {
        if self.level().has(Rule::FailuresExpireWithSteps) {
            self.expire_failure(run, task)?;
            self.remove_dead_letter(run, &task.namespace)?;
        }
        Ok(())
    }

    /// Removes an expired task in batches. Replies with the number of ledger entries removed while more remain, and
    /// `Done` once the task is gone or has to stay.
    pub fn expire_task(&mut self, id: TaskId, max_entries: u32) -> ApplyResult {
        let Some(mut task) = schema::task(&self.read(), id)? else { return Ok(Reply::Done) };
        match expires_at(&task) {
            Some(at) if at <= self.time => {}
            Some(at) => {
                // The leader's clock was ahead of the log time, or a run has ended since the timer was armed.
                self.arm_expiry(id, at.since(self.time));
                return Ok(Reply::Done);
            }
            None => return Ok(Reply::Done),
        }
        // The next deploy would create the task again, and it would fire once more.
        let is_named_one_shot = task.one_shot && !task.name.is_empty() && task.status != TaskStatus::Deleted;
        if is_named_one_shot
            && self.level().has(Rule::DeployedTasksStay)
            && schema::required_spec(&self.read(), id, task.version)?.is_deployed()
        {
            return Ok(Reply::Done);
        }
        let stays_for_retry = task.status != TaskStatus::Deleted
            && self.level().has(Rule::PartsStayForRetries)
            && Chains(&self.read()).has_id_for_retry(&task)?;
        if stays_for_retry || schema::task_counts(&self.read(), id)?.delayed > 0 {
            self.arm_expiry(id, knob!(FinishedKept, FINISHED_KEPT));
            return Ok(Reply::Done);
        }
        let kept = if self.level().has(Rule::KeptFailures) { KeptFailures::All } else { KeptFailures::ByQueue };
        let rows = self.oldest_entries(&task, max_entries)?;
        let compacted = self.compact(&mut task, rows, None, max_entries, kept)?;
        if task.lines > 0 && compacted == max_entries {
            sometimes!(TaskRemovedInSteps);
            self.save_task(&task);
            return Ok(Reply::Lines { done: compacted });
        }
        let one_shot_run = task.one_shot_run.map(|(_, run)| run);
        let one_shot_stays = match one_shot_run {
            Some(run) => match schema::finished_run(&self.read(), run)? {
                Some(run) => {
                    run.is_on_end_due()
                        || self.is_kept_failure(&run, &task)?
                        || self.has_steps_to_remove(&run, &task, true)?
                }
                None => true,
            },
            None => false,
        };
        if task.lines > 0 || one_shot_stays || !task.live.is_empty() {
            // A run is live, awaits its follow-up, or is a retained dead letter: check again later.
            let deleted = task.status == TaskStatus::Deleted;
            let delay = if deleted { knob!(DeletedKept, DELETED_KEPT) } else { knob!(FinishedKept, FINISHED_KEPT) };
            self.arm_expiry(id, delay);
            self.save_task(&task);
            return Ok(Reply::Done);
        }
        if let Some(run) = one_shot_run {
            let run = schema::required_finished_run(&self.read(), run)?;
            self.expire_run(&run, &task)?;
        }
        self.remove_task(&mut task)?;
        Ok(Reply::Done)
    }

    /// Removes a finished run and the rows that belong to it.
    pub fn remove_run(&mut self, run: &Run, namespace: &str) -> StoreResult<()> {
        schema::delete_finished_run(self.overlay, run.id);
        self.leave_journal(run)?;
        self.leave_set(run, namespace)?;
        if self.is_indexed(run) {
            schema::delete_indexed_run(self.overlay, run, namespace);
        }
        if self.remove_dead_letter(run, namespace)? {
            schema::delete_run_blob(self.overlay, run.id, RunBlob::Replay);
        }
        if run.own_payload {
            schema::delete_run_blob(self.overlay, run.id, RunBlob::Payload);
        }
        if run.may_have_output() {
            schema::delete_run_blob(self.overlay, run.id, RunBlob::Output);
        }
        if run.parts().is_some() {
            schema::delete_run_blob(self.overlay, run.id, RunBlob::Workers);
        }
        if run.details.has_stack {
            schema::delete_run_blob(self.overlay, run.id, RunBlob::Stack);
        }
        if run.details.has_output_tail {
            schema::delete_run_blob(self.overlay, run.id, RunBlob::OutputTail);
        }
        if run.details.has_progress_data {
            schema::delete_run_blob(self.overlay, run.id, RunBlob::Progress);
        }
        schema::delete_run_labels(self.overlay, namespace, run.id, &run.details.labels);
        Ok(())
    }

    fn remove_task(&mut self, task: &mut TaskState) -> ApplyResult<()> {
        self.release_calendars(task)?;
        self.stop_backfill(task)?;
        // Superseded versions were deleted with their last ledger entry, or are deleted with the history.
        self.delete_current_version(task)?;
        self.delete_history(task)?;
        sometimes!(DeletedTaskRemoved, task.status == TaskStatus::Deleted);
        sometimes!(FinishedTaskRemoved, task.status == TaskStatus::Finished);
        if task.status == TaskStatus::Deleted {
            self.end_deletion(task)?;
        } else {
            self.update_counts(&task.namespace, |counts| counts.tasks -= 1);
            schema::delete_task_name(self.overlay, task);
        }
        // Failures that were forgotten with their namespace are still counted here.
        if schema::task_counts(&self.read(), task.id)? != Default::default() {
            schema::put_task_counts(self.overlay, task.id, Default::default());
        }
        schema::delete_task(self.overlay, task.id);
        Ok(())
    }

    /// Deletes expired idempotency and dedup keys, and replies with their number. Keys that are still valid stay.
    pub fn expire_keys(&mut self, before: Timestamp, max_keys: u32) -> ApplyResult {
        let before = before.min(self.time);
        let lower = schema::instant_prefix(self.cached.keys_expired_until);
        let upper = schema::instant_prefix(before);
        if lower >= upper {
            return Ok(Reply::Lines { done: 0 });
        }
        let expired: Vec<_> = crate::engine::Read::scan(
            &self.read(),
            schema::IDEM_EXPIRY,
            Bound::Included(&lower),
            Bound::Excluded(&upper),
            false,
        )
        .take(max_keys as usize)
        .collect::<Result<_, _>>()
        .map_err(crate::StoreError::from)?;
        let done = expired.len() as u32;
        sometimes!(KeysExpired, done > 0);
        if done < max_keys {
            self.cached.keys_expired_until = before;
        }
        for (key, value) in expired {
            let corrupt =
                || crate::StoreError::Corrupt(format!("malformed key {key:02x?} in column family idem_expiry"));
            let (at, idem_key) = schema::parse_expiry_key(&key).ok_or_else(corrupt)?;
            if done == max_keys {
                // The batch is full, so more keys may have expired. All keys before this one are deleted.
                self.cached.keys_expired_until = at;
            }
            self.delete_key_expiry(idem_key, at, &value)?;
            if !self.hold_key(idem_key)? {
                self.overlay.delete(schema::IDEM, idem_key.to_vec());
                self.adjust_key_count(idem_key, -1)?;
            }
        }
        Ok(Reply::Lines { done })
    }
}

/// Returns when the task expires, if it does. An expiry timer may be stale, so this is computed from the current state.
fn expires_at(task: &TaskState) -> Option<Timestamp> {
    match task.status {
        TaskStatus::Active | TaskStatus::Paused => None,
        TaskStatus::Deleted => Some(Timestamp::MIN),
        TaskStatus::Finished => {
            let expires = task.one_shot || task.on_finish == OnFinish::Delete;
            let retention = knob!(FinishedKept, FINISHED_KEPT);
            // Retention starts when a one-shot is decided, and for any other task when its last run ends.
            let ended = if task.one_shot { task.version_at } else { task.last_ended };
            expires.then(|| ended.max(task.version_at).max(task.last_decided()).saturating_add(retention))
        }
    }
}

#[cfg(test)]
mod tests;
