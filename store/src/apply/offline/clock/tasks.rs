//! Moves each task's schedule back to the corrected time, and remembers which later occurrences have fired.

use campanile_model::{
    Kind, LedgerRow, Millis, Next, Origin, Reason, Schedule, TaskSpec, TaskState, TaskStatus, Timestamp,
};

use crate::StoreResult;
use crate::apply::context::Apply;
use crate::apply::correction::Correction;
use crate::schema::{self, LedgerKey};

/// The most spans of early occurrences that a task remembers. The last one covers the rest.
const MAX_SPANS: usize = 64;

fn just_before(at: Timestamp) -> Timestamp {
    at.saturating_sub(Millis(1))
}

impl Apply<'_> {
    /// Returns how many occurrences are to be decided again. The clocks jumped to `jumped_to` or beyond.
    pub(super) fn correct_task(
        &mut self,
        mut task: TaskState,
        clock: Correction,
        jumped_to: Timestamp,
        next_after: impl Fn(&TaskState, Timestamp) -> StoreResult<Option<Next>>,
    ) -> StoreResult<u64> {
        let now = clock.now;
        let decided = task.tally.total();
        let mut spec = schema::required_spec(&self.read(), task.id, task.version)?;
        // Parts and callbacks are due when they are written.
        let is_due_at_once = spec.schedules == [Schedule::At(task.version_at)] && task.version_at > now;
        let is_affected = task.decided_until.max(task.version_at) > now;
        // A `delay` and an `every` keep the time that they had left.
        for anchor in [&mut task.created_at, &mut task.version_at, &mut task.since].into_iter().filter(|at| **at > now)
        {
            *anchor = anchor.saturating_sub(clock.wrong.since(now));
        }
        if is_due_at_once && task.next.is_some() {
            spec.schedules = vec![Schedule::At(now)];
            schema::put_spec(self.overlay, task.id, task.version, &spec);
            task.decided_until = just_before(now);
            task.next = Some(Next { scheduled_at: now, due_at: now });
        } else if is_affected && task.status != TaskStatus::Deleted {
            let pending = task.next.map(|next| just_before(next.scheduled_at));
            let reopened = self.reopen_ledger(&mut task, &spec, now, jumped_to)?;
            task.decided_until = pending.map_or(reopened, |pending| pending.min(reopened));
            let has_fires_left = task.remaining != Some(0) && task.one_shot_run.is_none();
            task.next = next_after(&task, task.decided_until)?.filter(|_| has_fires_left);
            match (task.status, task.next) {
                (TaskStatus::Finished, Some(_)) => task.status = TaskStatus::Active,
                (TaskStatus::Active, None) if spec.can_finish() => self.finish_task(&mut task),
                _ => {}
            }
        } else if let Some(next) = task.next.as_mut().filter(|next| next.due_at.since(next.scheduled_at) > spec.jitter)
        {
            // It was held, and became due when the task was resumed.
            next.due_at = next.due_at.min(now).max(next.scheduled_at);
        }
        let history = &mut *task.history;
        let ends = history.results.last.iter_mut().map(|(_, _, at)| at).chain(&mut history.results.last_success);
        ends.chain(&mut history.compacted_until).chain([&mut task.last_ended]).for_each(|at| clock.clamp(at));
        if schema::backfill_timer(&self.read(), &task)?.is_some() {
            schema::put_backfill_timer(self.overlay, &task, now.as_millis() * 1000);
        }
        if matches!(task.status, TaskStatus::Finished | TaskStatus::Deleted) {
            self.arm_expiry(task.id, campanile_model::DELETED_KEPT);
        }
        self.arm_task_timer(&task);
        self.save_task(&task);
        Ok(decided - task.tally.total())
    }

    /// Removes the entries of future occurrences that did not fire, and remembers those that did. Returns the instant
    /// until which the occurrences stay decided.
    fn reopen_ledger(
        &mut self,
        task: &mut TaskState,
        spec: &TaskSpec,
        now: Timestamp,
        jumped_to: Timestamp,
    ) -> StoreResult<Timestamp> {
        let entries = self.future_entries(task, now)?;
        let mut fired = std::mem::take(&mut task.details.fired_early);
        // Retention has removed entries, so all that catch-up could reach may have fired.
        if let Some(compacted) = task.history.compacted_until {
            let reach = Millis(spec.catch_up.window.max(spec.catch_up.grace).0.saturating_add(spec.jitter.0));
            let first = jumped_to.saturating_sub(reach).max(now);
            let oldest_range = entries.iter().find(|(_, row)| row.run().is_none());
            let last = oldest_range.map_or(compacted, |(key, _)| compacted.min(just_before(key.scheduled_at)));
            fired.extend((first <= last && last > now).then_some((first, last)));
        }
        let mut decided_until = now;
        let mut follows_fired = false;
        for (key, row) in entries {
            let has_fired = self.reopen_entry(task, key, &row, &mut decided_until)?;
            let extends_span = follows_fired || fired.len() >= MAX_SPANS;
            match fired.last_mut() {
                _ if !has_fired => {}
                Some((_, last)) if extends_span => *last = key.scheduled_at,
                _ => fired.push((key.scheduled_at, key.scheduled_at)),
            }
            follows_fired = has_fired;
        }
        fired.extend(task.one_shot_run.map(|(at, _)| (at, at)).filter(|(at, _)| *at > now));
        task.details.fired_early = fired;
        task.open_line = None;
        Ok(decided_until)
    }

    /// Returns the entries of scheduled occurrences that reach beyond `now`, oldest first.
    fn future_entries(&self, task: &TaskState, now: Timestamp) -> StoreResult<Vec<(LedgerKey, LedgerRow)>> {
        let mut entries = Vec::new();
        for entry in schema::newest_ledger_rows(&self.read(), task.id) {
            let (key, row) = entry?;
            let last = if let LedgerRow::Range { last, .. } = row { last } else { key.scheduled_at };
            match key.origin {
                Origin::Schedule if last <= now => break,
                Origin::Schedule => entries.push((key, row)),
                Origin::Manual(_) | Origin::Event(_) => {}
            }
        }
        entries.reverse();
        Ok(entries)
    }

    /// Returns whether the entry's occurrence has fired. If not, removes the entry or its future part.
    fn reopen_entry(
        &mut self,
        task: &mut TaskState,
        key: LedgerKey,
        row: &LedgerRow,
        decided_until: &mut Timestamp,
    ) -> StoreResult<bool> {
        let first = key.scheduled_at;
        let (reason, count, version) = match *row {
            LedgerRow::Fired { .. } | LedgerRow::Unfired { .. } => return Ok(true),
            LedgerRow::Missed { reason, run } => {
                let run = schema::required_finished_run(&self.read(), run)?;
                if crate::lookups::retried_as(&self.read(), &run)?.is_some() {
                    return Ok(true);
                }
                self.remove_run(&run, &task.namespace)?;
                task.history.results = Default::default();
                (reason, 1, run.version)
            }
            LedgerRow::Range { last, count, reason, version } => {
                let is_still_paused = reason == Reason::Paused && task.status == TaskStatus::Paused;
                let can_decide_again = version == task.version && (reason.kind() == Kind::Missed || is_still_paused);
                if first <= self.time && !can_decide_again {
                    // Only the number of occurrences is stored, so they are taken to be evenly spaced.
                    let share = u128::from(count - 1) * u128::from(self.time.since(first).0);
                    let past = 1 + (share / u128::from(last.since(first).0)) as u64;
                    task.tally.remove(reason, count - past);
                    let row = LedgerRow::Range { last: self.time, count: past, reason, version };
                    schema::put_ledger_row(self.overlay, key, &row);
                    return Ok(false);
                }
                (reason, count, version)
            }
        };
        *decided_until = (*decided_until).min(just_before(first));
        schema::delete_ledger_row(self.overlay, key);
        task.lines -= 1;
        task.tally.remove(reason, count);
        self.release_version(task, version)?;
        Ok(false)
    }
}
