//! Moves each task's schedule back to the corrected time, and remembers which later occurrences have fired.

use campanile_model::{
    CatchUp, CatchUpPolicy, Kind, LedgerRow, Millis, Next, Origin, Reason, Schedule, TaskSpec, TaskState, TaskStatus,
    Timestamp,
};

use super::{ClockReport, SkippedSpan};
use crate::StoreResult;
use crate::apply::context::Apply;
use crate::apply::correction::Correction;
use crate::schema::{self, LedgerKey};

/// The most spans of early occurrences that a task remembers. The last one covers the rest.
const MAX_SPANS: usize = 64;

fn just_before(at: Timestamp) -> Timestamp {
    at.saturating_sub(Millis(1))
}

/// The step that took the clocks ahead.
#[derive(Clone, Copy)]
pub(super) struct Jump {
    pub clock: Correction,
    pub from: Timestamp,
    pub to: Timestamp,
}

/// Returns a task's first occurrence after an instant.
type NextAfter<'a> = &'a dyn Fn(&TaskState, Timestamp) -> StoreResult<Option<Next>>;

/// Returns an instant before which the task's catch-up has fired nothing when the clocks jumped to `at`.
fn catch_up_start(
    task: &TaskState,
    spec: &TaskSpec,
    at: Timestamp,
    next_after: NextAfter<'_>,
) -> StoreResult<Timestamp> {
    let CatchUp { policy, window, grace } = spec.catch_up;
    let [mut first, late] = [window.max(grace), grace].map(|span| at.saturating_sub(span).saturating_sub(spec.jitter));
    let mut last = late;
    // Searches for the last late occurrence. With calendars, that may not be the one that fires.
    while policy == CatchUpPolicy::FireOnce && spec.calendars().is_empty() && last.since(first).0 > 1 {
        let middle = first.saturating_add(Millis(last.since(first).0 / 2));
        let has_later = next_after(task, middle)?.is_some_and(|next| next.scheduled_at < late);
        *if has_later { &mut first } else { &mut last } = middle;
    }
    Ok(if policy == CatchUpPolicy::Skip { late } else { first })
}

impl Apply<'_> {
    pub(super) fn correct_task(
        &mut self,
        mut task: TaskState,
        jump: Jump,
        next_after: NextAfter<'_>,
        report: &mut ClockReport,
    ) -> StoreResult<()> {
        let clock = jump.clock;
        let now = clock.now;
        let decided = task.tally.total();
        let mut spec = schema::required_spec(&self.read(), task.id, task.version)?;
        // Parts and callbacks are due when they are written.
        let is_due_at_once = spec.schedules == [Schedule::At(task.version_at)] && task.version_at > now;
        let is_affected = task.decided_until > jump.from || task.version_at > now;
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
            let entries = self.entries_to_reopen(&task, &spec, jump)?;
            let oldest_range = entries.iter().find(|(_, row)| row.run().is_none()).map(|(key, _)| key.scheduled_at);
            let reopened = self.reopen_ledger(&mut task, &spec, entries)?;
            // Retention has removed entries, oldest first, so all that catch-up could reach may have fired.
            if let Some(compacted) = task.history.compacted_until.filter(|_| !spec.schedules.is_empty()) {
                let first = catch_up_start(&task, &spec, jump.to, next_after)?.max(now);
                let last = oldest_range.map_or(compacted, |range| compacted.min(just_before(range)));
                if first <= last && last > now {
                    task.details.fired_early.push((first, last));
                    let namespace = task.namespace.clone();
                    report.skipped.push(SkippedSpan { namespace, task: task.display_name(), first, last });
                }
            }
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
        report.reopened += decided - task.tally.total();
        Ok(())
    }

    /// Removes the entries of occurrences that did not fire, and remembers those that did. Returns the instant
    /// until which the occurrences stay decided.
    fn reopen_ledger(
        &mut self,
        task: &mut TaskState,
        spec: &TaskSpec,
        entries: Vec<(LedgerKey, LedgerRow)>,
    ) -> StoreResult<Timestamp> {
        let now = self.time;
        let mut fired = std::mem::take(&mut task.details.fired_early);
        let mut decided_until = task.decided_until.min(now);
        let mut follows_fired = false;
        for (key, row) in entries {
            let has_fired = self.reopen_entry(task, spec, key, &row, &mut decided_until)?;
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

    /// Returns whether the leader could decide past occurrences again that this version skipped for this reason.
    fn can_decide_again(&self, task: &TaskState, spec: &TaskSpec, reason: Reason, version: u32) -> StoreResult<bool> {
        let is_still_paused = reason == Reason::Paused && task.status == TaskStatus::Paused;
        let has_delay = spec.schedules.iter().any(|schedule| matches!(schedule, Schedule::Delay(_)));
        let has_same_times = version == task.version
            || (!has_delay && schema::required_spec(&self.read(), task.id, version)?.schedules == spec.schedules);
        Ok(has_same_times && (reason.kind() == Kind::Missed || is_still_paused))
    }

    /// Returns the latest entries of scheduled occurrences, oldest first: those of the future, and those since the jump
    /// as far back as they can be decided again.
    fn entries_to_reopen(
        &self,
        task: &TaskState,
        spec: &TaskSpec,
        jump: Jump,
    ) -> StoreResult<Vec<(LedgerKey, LedgerRow)>> {
        let mut entries = Vec::new();
        for entry in schema::newest_ledger_rows(&self.read(), task.id) {
            let (key, row) = entry?;
            let (last, is_final) = match row {
                _ if key.origin != Origin::Schedule => continue,
                LedgerRow::Range { last, reason, version, .. } => {
                    (last, key.scheduled_at <= self.time && !self.can_decide_again(task, spec, reason, version)?)
                }
                _ => (key.scheduled_at, false),
            };
            // Occurrences that fired after this one may have lost their entries.
            let is_compacted = key.scheduled_at <= self.time && Some(key.scheduled_at) <= task.history.compacted_until;
            if last <= jump.from || ((is_final || is_compacted) && last <= self.time) {
                break;
            }
            entries.push((key, row));
            if is_final {
                break;
            }
        }
        entries.reverse();
        Ok(entries)
    }

    /// Returns whether the entry's occurrence has fired. If not, removes the entry or its future part.
    fn reopen_entry(
        &mut self,
        task: &mut TaskState,
        spec: &TaskSpec,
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
                if first <= self.time && !self.can_decide_again(task, spec, reason, version)? {
                    // Only the number of occurrences is stored, so they are taken to be evenly spaced.
                    let share = u128::from(count - 1) * u128::from(self.time.since(first).0);
                    let past = 1 + (share / u128::from(last.since(first).0)) as u64;
                    task.tally.remove(reason, count - past);
                    let row = LedgerRow::Range { last: self.time, count: past, reason, version };
                    schema::put_ledger_row(self.overlay, key, &row);
                    return Ok(false);
                }
                if first <= self.time && version != task.version {
                    // The task was edited by the wrong clock, and the new version takes these occurrences over.
                    task.since = task.since.min(just_before(first));
                    task.version_at = task.version_at.min(just_before(first));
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
