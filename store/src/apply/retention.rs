//! Garbage collection of timers, ledger entries and their runs, finished and deleted tasks, and idempotency keys. The
//! leader chooses the batch sizes and cutoffs. Apart from timers, which the leader vouches for, data that is still
//! needed stays whatever the command asks.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use campanile_model::{
    DELETED_KEPT, FINISHED_KEPT, LedgerRow, OnFinish, Origin, Reply, Rule, Run, RunState, TaskId, TaskState,
    TaskStatus, Timestamp, limits,
};
use campanile_seam::{knob, sometimes};

use super::context::{Apply, ApplyResult};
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
            let key = |at| schema::instant_prefix(self.partition, at).to_vec();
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
    pub fn compact_entries(&mut self, id: TaskId, entries: &[(Timestamp, Origin)], before: Timestamp) -> ApplyResult {
        let Some(mut task) = schema::task(&self.read(), id)? else { return Ok(Reply::Lines { done: 0 }) };
        let mut rows = BTreeMap::new();
        for &(scheduled_at, origin) in entries {
            let key = LedgerKey { task: id, scheduled_at, origin };
            rows.extend(schema::ledger_row(&self.read(), key)?.map(|row| (key, row)));
        }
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
        rows: impl IntoIterator<Item = (LedgerKey, LedgerRow)>,
        before: Option<Timestamp>,
        max_entries: u32,
        kept: KeptFailures,
    ) -> ApplyResult<u32> {
        let (task_expires, before) = (before.is_none(), before.unwrap_or(Timestamp::from_millis(i64::MAX)));
        let (mut done, mut dead_letters) = (0, VecDeque::new());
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
                    if schema::is_live(&self.read(), run)? {
                        continue;
                    }
                    let run = schema::required_finished_run(&self.read(), run)?;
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
        if self.remove_failure(run, &task.namespace)? && task.status != TaskStatus::Deleted {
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
        if schema::task_counts(&self.read(), id)?.delayed > 0 {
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
        if task.status != TaskStatus::Deleted {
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
        let (lower, upper) = (
            schema::instant_prefix(self.partition, self.cached.keys_expired_until),
            schema::instant_prefix(self.partition, before),
        );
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
            self.overlay.delete(schema::IDEM, idem_key.to_vec());
            self.adjust_key_count(idem_key, -1)?;
            self.delete_key_expiry(idem_key, at, &value)?;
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
mod tests {
    use campanile_model::*;

    use super::super::testing::*;
    use crate::{Effect, RunBlob};

    #[test]
    fn trimming_skips_a_live_run_and_keeps_the_counts() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let runs = [2, 3, 4, 5].map(|n| m.fire(id, next(60 * n)).unwrap());
        for run in [runs[0], runs[1], runs[3]] {
            m.outcome(run, Outcome::Succeeded);
        }
        let trim = |max_entries| Command::TrimLedger { task: id, before: at(9999), max_lines: max_entries };
        assert_eq!(m.run(trim(1)), Reply::Lines { done: 1 });
        assert_eq!(m.run(trim(9)), Reply::Lines { done: 2 });
        let task = m.task(id);
        assert_eq!((task.lines, task.tally.fired, task.folded.fired), (1, 4, 3));
        let exists = runs.map(|run| m.view().run(run).unwrap().is_some());
        assert_eq!(exists, [false, false, true, false]);
        m.outcome(runs[2], Outcome::Succeeded);
        assert_eq!(m.run(trim(9)), Reply::Lines { done: 1 });
    }

    #[test]
    fn range_is_trimmed_only_when_all_of_it_is_old() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        m.decide(id, Decision::Lapse { last: at(180), count: 3, reason: Reason::Coalesced }, next(240));
        let trim = |before| Command::TrimLedger { task: id, before: at(before), max_lines: 9 };
        assert_eq!(m.run(trim(180)), Reply::Lines { done: 0 });
        assert_eq!(m.run(trim(181)), Reply::Lines { done: 1 });
        let task = m.task(id);
        assert_eq!((task.folded.coalesced, task.open_line), (3, None));
        m.decide(id, Decision::Lapse { last: at(240), count: 1, reason: Reason::Coalesced }, next(300));
        assert_eq!(m.task(id).tally.coalesced, 4);
    }

    #[test]
    fn run_is_trimmed_only_when_older_than_the_cutoff() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let run = m.fire(id, next(120)).unwrap();
        m.outcome(run, Outcome::Succeeded);
        let replies = [60, 61].map(|secs| m.run(Command::TrimLedger { task: id, before: at(secs), max_lines: 9 }));
        assert_eq!(replies, [0, 1].map(|done| Reply::Lines { done }));
    }

    #[test]
    fn worker_list_of_a_broadcast_is_removed_with_the_run() {
        let mut m = Machine::new();
        let task = m.create("a", TaskSpec { broadcast: Some(Broadcast::default()), ..queue_task() }, None);
        let about = AboutWorker { queues: vec!["mail".into()], ..AboutWorker::default() };
        m.run(Command::HearWorkers { workers: vec![(worker("w"), about)] });
        let run = m.trigger("a");
        let token = m.get_run(run).token;
        assert!(m.attempt(run, token, AttemptAction::Parts));
        m.run(Command::CancelRun { namespace: "default".into(), run });
        assert!(m.attempt(run, token, AttemptAction::Parts), "the part is cancelled");
        let exists = [0; 2].map(|_| {
            let exists = m.view().run_blob(run, RunBlob::Workers).unwrap().is_some();
            m.run(Command::TrimLedger { task, before: at(9999), max_lines: 9 });
            exists
        });
        assert_eq!(exists, [true, false]);
    }

    #[test]
    fn trim_due_is_emitted_when_the_ledger_exceeds_its_retention() {
        let mut m = Machine::new();
        let retention = Retention { runs: 2, age: Millis(0) };
        let id = m.create("a", TaskSpec { retention, ..recurring() }, next(60));
        let is_trim_due: Vec<_> = (2..8)
            .map(|n| {
                m.fire(id, next(60 * n));
                m.effects.contains(&Effect::TrimDue { task: id })
            })
            .collect();
        assert_eq!(is_trim_due, [false, false, true, false, false, false]);
    }

    #[test]
    fn finished_one_shot_expires_after_a_day_unless_its_run_is_live() {
        let mut m = Machine::new();
        let id = m.create("a", one_shot(60), next(60));
        let run = m.fire(id, None).unwrap();
        let expire = Command::ExpireTask { task: id, max_lines: 10 };
        m.run(expire.clone());
        assert!(m.view().task(id).unwrap().is_some(), "the task has not expired yet");
        m.now = at(60).saturating_add(FINISHED_KEPT);
        m.run(expire.clone());
        assert!(m.view().task(id).unwrap().is_some(), "its run is live");
        assert!(matches!(m.effects[..], [Effect::ExpiryArmed { .. }]));
        m.outcome(run, Outcome::Succeeded);
        m.run(expire);
        assert_eq!(m.view().task(id).unwrap(), None);
        assert_eq!(m.view().run(run).unwrap(), None);
        assert_eq!(m.view().spec(id, 1).unwrap(), None);
        assert_eq!(m.view().find_task(&named("a")).unwrap(), None);
        assert_eq!(m.view().counts().unwrap(), Default::default());
    }

    #[test]
    fn manual_run_postpones_the_expiry_of_a_finished_task() {
        let mut m = Machine::new();
        let spec = TaskSpec { on_finish: OnFinish::Delete, remaining: Some(1), ..recurring() };
        let id = m.create("a", spec, next(60));
        let run = m.fire(id, None).unwrap();
        m.outcome(run, Outcome::Succeeded);
        let finished = m.now;
        m.now = finished.saturating_add(Millis::from_secs(3600));
        m.run(Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None }));
        let triggered = m.task(id).live[0];
        m.outcome(triggered, Outcome::Succeeded);
        let ended = m.now;
        assert!(m.effects.contains(&Effect::ExpiryArmed { task: id, wake_at: ended.saturating_add(FINISHED_KEPT) }));
        let expire = Command::ExpireTask { task: id, max_lines: 10 };
        m.now = finished.saturating_add(FINISHED_KEPT);
        m.run(expire.clone());
        assert!(m.view().task(id).unwrap().is_some(), "the retention starts at the end of the last run");
        m.now = ended.saturating_add(FINISHED_KEPT);
        m.run(expire);
        assert_eq!(m.view().task(id).unwrap(), None);
    }

    #[test]
    fn deleted_task_is_removed_soon_after_its_last_run() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let run = m.fire(id, next(120)).unwrap();
        m.delete("a", false);
        let deleted_at = m.now;
        let expiry_armed = |m: &Machine| Effect::ExpiryArmed { task: id, wake_at: m.now.saturating_add(DELETED_KEPT) };
        assert!(m.effects.contains(&expiry_armed(&m)), "{:?}", m.effects);
        m.now = deleted_at.saturating_add(DELETED_KEPT);
        let expire = Command::ExpireTask { task: id, max_lines: 10 };
        m.run(expire.clone());
        assert_eq!(m.effects, [expiry_armed(&m)], "its run is live");
        m.outcome(run, Outcome::Succeeded);
        m.run(expire);
        assert_eq!((m.view().task(id).unwrap(), m.view().run(run).unwrap()), (None, None));
    }

    #[test]
    fn early_expiry_timer_is_armed_again() {
        let mut m = Machine::new();
        let id = m.create("a", one_shot(60), next(60));
        let run = m.fire(id, None).unwrap();
        m.outcome(run, Outcome::Succeeded);
        let due = at(60).saturating_add(FINISHED_KEPT);
        m.now = due.saturating_sub(Millis(100));
        m.run(Command::ExpireTask { task: id, max_lines: 10 });
        assert!(matches!(m.effects[..], [Effect::ExpiryArmed { wake_at, .. }] if wake_at == due), "{:?}", m.effects);
    }

    #[test]
    fn stale_expiry_timer_does_nothing() {
        let mut m = Machine::new();
        let id = m.create("a", one_shot(60), next(60));
        let run = m.fire(id, None).unwrap();
        m.outcome(run, Outcome::Succeeded);
        m.put("a", recurring(), next(90_000));
        m.now = at(90_000).saturating_add(FINISHED_KEPT);
        assert_eq!(m.run(Command::ExpireTask { task: id, max_lines: 10 }), Reply::Done);
        assert_eq!(m.task(id).status, TaskStatus::Active);
    }

    #[test]
    fn reused_name_survives_the_expiry_of_the_old_task() {
        let mut m = Machine::new();
        let old = m.create("a", recurring(), next(60));
        m.delete("a", false);
        let new = m.create("a", recurring(), next(60));
        assert_eq!(m.run(Command::ExpireTask { task: old, max_lines: 10 }), Reply::Done);
        assert_eq!(m.view().task(old).unwrap(), None);
        assert_eq!(m.view().find_task(&named("a")).unwrap().unwrap().id, new);
    }

    #[test]
    fn timers_are_trimmed_up_to_now_and_never_come_back() {
        let mut m = Machine::new();
        m.create("a", one_shot(60), next(60));
        m.create("b", one_shot(90), next(90));
        m.now = at(70);
        m.run(Command::TrimTimers { before: at(1000) });
        assert_eq!(m.view().timers_trimmed_until(), at(70), "the future is not trimmed");
        let remaining: Vec<_> =
            m.view().timers(None, Timestamp::LAST, 9).unwrap().iter().map(|row| row.key.wake_at).collect();
        assert_eq!(remaining, [at(90)]);
        m.run(Command::TrimTimers { before: at(10) });
        assert_eq!(m.view().timers_trimmed_until(), at(70));
        m.create("late", one_shot(5), next(5));
        assert_eq!(m.view().timers(None, Timestamp::LAST, 1).unwrap()[0].key.wake_at, at(70));
    }

    #[test]
    fn keys_are_deleted_only_after_they_expire() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let keyed = |key: &str| {
            let idempotency = Some(Idempotency { key: key.into(), fingerprint: 1 });
            Command::TriggerTask(TriggerTask { task: named("a"), idempotency })
        };
        for key in ["x", "y", "z"] {
            m.run(keyed(key));
        }
        let expire = |max_keys| Command::ExpireKeys { before: Timestamp::LAST, max_keys };
        assert_eq!(m.run(expire(9)), Reply::Lines { done: 0 });
        m.now = m.now.saturating_add(limits::IDEMPOTENCY_TTL).saturating_add(Millis(1));
        assert_eq!(m.run(expire(0)), Reply::Lines { done: 0 }, "a batch size of zero deletes nothing");
        assert_eq!(m.run(expire(2)), Reply::Lines { done: 2 });
        assert_eq!(m.run(expire(2)), Reply::Lines { done: 1 });
        assert_eq!(m.view().counts().unwrap().idempotency_keys, 0);
        assert_eq!(m.view().idempotency("default", "z").unwrap(), None);
        m.run(keyed("x"));
        m.now = m.now.saturating_add(limits::IDEMPOTENCY_TTL).saturating_add(Millis(1));
        assert_eq!(m.run(expire(2)), Reply::Lines { done: 1 });
    }

    #[test]
    fn keys_are_deleted_in_order_of_expiry() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        for secs in 0..3 {
            m.now = at(secs);
            let idempotency = Some(Idempotency { key: format!("of-{secs}"), fingerprint: 1 });
            m.run(Command::TriggerTask(TriggerTask { task: named("a"), idempotency }));
        }
        m.now = at(3).saturating_add(limits::IDEMPOTENCY_TTL);
        let expire = || Command::ExpireKeys { before: Timestamp::LAST, max_keys: 1 };
        assert_eq!([1, 1, 1, 0].map(|done| m.run(expire()) == Reply::Lines { done }), [true; 4], "no key is skipped");
    }

    #[test]
    fn deleted_task_is_removed_in_batches() {
        for (runs, expected) in [(5, vec![2, 2]), (4, vec![2]), (1, vec![])] {
            let mut m = Machine::new();
            let id = m.create("a", manual_task(), None);
            for _ in 0..runs {
                let run = m.trigger("a");
                m.outcome(run, Outcome::Succeeded);
            }
            m.delete("a", false);
            let steps = std::iter::from_fn(|| match m.run(Command::ExpireTask { task: id, max_lines: 2 }) {
                Reply::Lines { done } => Some(done),
                _ => None,
            });
            assert_eq!(steps.collect::<Vec<u32>>(), expected);
            assert_eq!(m.view().task(id).unwrap(), None);
        }
    }

    #[test]
    fn run_is_kept_until_its_follow_up_is_applied() {
        let mut m = Machine::new();
        let with_successor = |spec: TaskSpec| TaskSpec { on_end: Some("after".into()), ..spec };
        let once = m.create("once", with_successor(one_shot(60)), next(60));
        let often = m.create("often", with_successor(recurring()), next(60));
        let runs = [m.fire(once, None).unwrap(), m.fire(often, next(120)).unwrap()];
        runs.iter().for_each(|run| assert!(m.outcome(*run, Outcome::Succeeded)));
        m.now = at(60).saturating_add(FINISHED_KEPT);
        let collect_garbage = |m: &mut Machine| {
            m.run(Command::ExpireTask { task: once, max_lines: 9 });
            m.run(Command::TrimLedger { task: often, before: m.now, max_lines: 9 });
            runs.map(|run| m.view().run(run).unwrap().is_some())
        };
        assert_eq!(collect_garbage(&mut m), [true, true]);
        for run in runs {
            let token = m.get_run(run).token;
            assert!(m.attempt(run, token, AttemptAction::Follow));
        }
        assert_eq!(collect_garbage(&mut m), [false, false]);
    }

    #[test]
    fn runs_after_a_live_run_are_trimmed_one_by_one() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::Skip), next(9000));
        let runs = [m.trigger("a"), m.trigger("a"), m.trigger("a")];
        for run in &runs[1..] {
            m.outcome(*run, Outcome::Succeeded);
        }
        let trim = || Command::TrimLedger { task: id, before: at(9999), max_lines: 1 };
        assert_eq!([0; 3].map(|_| m.run(trim())), [1, 1, 0].map(|done| Reply::Lines { done }));
        assert_eq!(runs.map(|run| m.view().run(run).unwrap().is_some()), [true, false, false]);
    }

    #[test]
    fn missed_run_is_still_counted_after_it_is_trimmed() {
        let mut m = Machine::new();
        let id = m.create("a", TaskSpec { start_by: Some(Millis::from_secs(5)), ..queue_task() }, None);
        let (missed, done) = (m.trigger("a"), m.trigger("a"));
        let token = m.get_run(missed).token;
        m.run(Command::CancelRun { namespace: "default".into(), run: done });
        m.now = at(6);
        assert!(m.attempt(missed, token, AttemptAction::Expire));
        assert_eq!(m.run(Command::TrimLedger { task: id, before: at(9999), max_lines: 9 }), Reply::Lines { done: 2 });
        let expected = Tally { fired: 2, triggered: 2, not_started: 1, ..Tally::default() };
        assert_eq!((m.task(id).folded, m.task(id).tally), (expected, expected));
    }

    #[test]
    fn open_range_still_grows_after_earlier_entries_are_trimmed() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let skip = |secs, reason| Decision::Lapse { last: at(secs), count: 1, reason };
        m.decide(id, skip(60, Reason::Coalesced), next(120));
        m.decide(id, skip(120, Reason::BeyondWindow), next(180));
        assert_eq!(m.run(Command::TrimLedger { task: id, before: at(61), max_lines: 9 }), Reply::Lines { done: 1 });
        m.decide(id, skip(180, Reason::BeyondWindow), next(240));
        let entries = m.view().ledger(id, &Default::default()).unwrap().items;
        assert_eq!(entries.iter().map(|entry| (entry.last, entry.count)).collect::<Vec<_>>(), [(at(180), 2)]);
    }

    #[test]
    fn payload_output_and_dead_letter_are_removed_with_the_run() {
        let mut m = Machine::new();
        let id = m.create("a", queue_task(), None);
        let failed =
            Completion::Failed { error: "why".into(), retry: Default::default(), prepared: Some(Outcome::Failed) };
        let output = Some(Json::from_value(&"out".into()));
        let runs = [Completion::Succeeded { output }, failed].map(|result| {
            let (namespace, what) = ("default".into(), RunSource::Task("a".into()));
            let (payload, carried) = (Some(Json::from_value(&"in".into())), RunContext::default());
            let start = StartRun { namespace, what, payload, carried, idempotency: None, options: None };
            let Reply::Run(started) = m.run(Command::StartRun(Box::new(start))) else { panic!("the run should start") };
            let token = m.claim(claim_of("w", None, 1))[0].token;
            m.complete("w", (started.run, token), result);
            started.run
        });
        let exists = |m: &Machine| {
            runs.map(|run| {
                let blobs =
                    [RunBlob::Payload, RunBlob::Output].map(|kind| m.view().run_blob(run, kind).unwrap().is_some());
                (blobs, m.view().is_dead_letter("default", "mail", run).unwrap())
            })
        };
        assert_eq!(exists(&m), [([true, true], false), ([true, false], true)]);
        let (namespace, run, payload, idempotency) = ("default".into(), runs[1], None, None);
        m.run(Command::RetryRun(Box::new(RetryRun { namespace, run, payload, idempotency })));
        assert!(m.view().replay_of(run).unwrap().is_some());
        m.run(Command::TrimLedger { task: id, before: at(9999), max_lines: 9 });
        assert_eq!((exists(&m), m.view().replay_of(run).unwrap()), ([([false, false], false); 2], None));
    }

    #[test]
    fn deleted_task_keeps_only_its_live_run_until_that_ends() {
        let mut m = Machine::new();
        let id = m.create("a", manual_task(), None);
        let runs = [m.trigger("a"), m.trigger("a")];
        m.outcome(runs[0], Outcome::Succeeded);
        m.delete("a", false);
        let expire = || Command::ExpireTask { task: id, max_lines: 9 };
        assert_eq!(m.run(expire()), Reply::Done);
        assert_eq!(m.task(id).lines, 1);
        m.outcome(runs[1], Outcome::Succeeded);
        assert_eq!(m.run(expire()), Reply::Done);
        assert_eq!(m.view().task(id).unwrap(), None);
    }
}
