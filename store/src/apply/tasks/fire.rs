//! Applies `Fire`: decides a task's next occurrence, and advances the task to the one after it.
//!
//! This is the hot path. For a due one-shot it reads and rewrites the task's row, writes the run and an expiry timer,
//! and touches nothing else.

use campanile_model::{
    Decision, FireItem, Next, Origin, Reason, Reply, Rule, TaskId, TaskState, TaskStatus, Timestamp, ZoneOffsets,
};
use campanile_seam::{planted, sometimes};

use crate::TaskTimer;
use crate::apply::context::{Apply, ApplyResult};
use crate::apply::runs::{OverlapDecision, RunInput};
use crate::effect::Effect;
use crate::schema;

/// How many task rows are fetched in one read. Reading them one by one would be half the cost of a fire.
const READ_BATCH_SIZE: usize = 512;

impl Apply<'_> {
    pub fn fire(&mut self, items: &[FireItem]) -> ApplyResult {
        let mut done = 0;
        for items in items.chunks(READ_BATCH_SIZE) {
            let tasks: Vec<TaskId> = items.iter().map(|item| item.task).collect();
            for (item, base_task) in items.iter().zip(schema::tasks(self.base, &tasks)?) {
                done += u32::from(self.apply_fire_item(item, base_task)?);
            }
        }
        Ok(Reply::Lines { done })
    }

    /// Applies one item, and returns whether it took effect. `base_task` is the task as it was before this batch.
    fn apply_fire_item(&mut self, item: &FireItem, base_task: Option<TaskState>) -> ApplyResult<bool> {
        let Some(mut task) = schema::overlaid_task(self.overlay, base_task, item.task)? else { return Ok(false) };
        let Some(next) = task.next.filter(|next| is_applicable(item, &task, *next) || planted!(SkipCompareAndSet))
        else {
            sometimes!(FireWasNoOp);
            return Ok(false);
        };
        if !self.has_calendar_revision(&task.namespace, item.calendars)? {
            // A calendar has changed since the decision, so the leader must decide again.
            sometimes!(CalendarChangedMeanwhile);
            self.arm_task_timer(&task);
            return Ok(false);
        }
        if next.due_at > self.time && item.decision != Decision::Rearm && !planted!(EarlyFire) {
            // The leader's clock was ahead of log time. The timer's row is still in the time index.
            let timer = TaskTimer::of(&task, next);
            self.emit(Effect::TaskArmed { task: task.id, wake_at: next.due_at, timer });
            return Ok(false);
        }
        let scheduled_at = item.scheduled_at;
        assert!(
            scheduled_at > task.decided_until || planted!(SkipCompareAndSet),
            "task {} is already decided until {}, so {scheduled_at} cannot be decided",
            task.id,
            task.decided_until
        );
        match item.decision {
            Decision::Fire => {
                self.fire_occurrence(&mut task, next)?;
                if !item.covered.0.is_empty() {
                    task.details.covered.clone_from(&item.covered);
                }
            }
            Decision::Lapse { last, count, reason } => {
                self.record_skipped(&mut task, scheduled_at, last, count, reason)?;
            }
            Decision::Rearm => {
                sometimes!(TaskRearmed);
            }
        }
        task.decided_until = last_decided(item, &task);
        task.details.fired_early.retain(|(_, last)| *last > task.decided_until);
        task.next = item.next.filter(|_| task.remaining != Some(0));
        if item.decision != Decision::Rearm {
            task.details.zone_offsets = ZoneOffsets::new(task.next, &item.offsets);
        }
        match task.next {
            Some(_) => self.arm_task_timer(&task),
            // The resume starts the buffered runs, and then finishes the task.
            None if task.status == TaskStatus::Paused && self.has_buffered_runs(&task)? => {
                self.emit(Effect::TaskDisarmed { task: task.id })
            }
            None if task.has_triggers() => self.emit(Effect::TaskDisarmed { task: task.id }),
            None => self.finish_task(&mut task),
        }
        self.save_task(&task);
        Ok(true)
    }

    /// Returns whether the task coalesces, and its last scheduled run has yet to start. A run that waits for other
    /// workers than the task's current ones does not count: they may never come.
    fn last_run_still_waits(&self, task: &TaskState) -> ApplyResult<bool> {
        let Some(id) = task.details.last_fired.filter(|_| task.details.coalesces) else { return Ok(false) };
        let Some(run) = schema::live_run(&self.read(), id)? else { return Ok(false) };
        let is_unconfirmed =
            run.attempt == 1 && run.details.journal.is_none() && run.lease().is_some_and(|lease| !lease.confirmed);
        if run.has_begun() && !is_unconfirmed {
            return Ok(false);
        }
        let target = |version| schema::required_spec(&self.read(), task.id, version).map(|spec| spec.target);
        Ok(run.version == task.version || target(run.version)? == target(task.version)?)
    }

    fn fire_occurrence(&mut self, task: &mut TaskState, next: Next) -> ApplyResult<()> {
        if self.level().has(Rule::ClosingComesFirst) && self.cached.closed_namespaces.contains(&task.namespace) {
            return self.record_skipped(task, next.scheduled_at, next.scheduled_at, 1, Reason::Paused);
        }
        if self.last_run_still_waits(task)? {
            return self.record_skipped(task, next.scheduled_at, next.scheduled_at, 1, Reason::Coalesced);
        }
        let dedup = self.dedup_of(task, &RunInput::default())?;
        if task.has_fired_early(next.scheduled_at)
            || self.apply_dedup(task, dedup.as_ref(), Some(Origin::Schedule), next.due_at)?.is_some()
        {
            let reason = Reason::Deduplicated;
            return self.record_skipped(task, next.scheduled_at, next.scheduled_at, 1, reason);
        }
        let start = self.apply_overlap(task, Origin::Schedule, false)?;
        if let OverlapDecision::Skip(reason) = start {
            return self.record_skipped(task, next.scheduled_at, next.scheduled_at, 1, reason);
        }
        let is_buffered = start == OverlapDecision::Buffer;
        let started =
            self.start_run(task, next.scheduled_at, next.due_at, Origin::Schedule, is_buffered, &RunInput::default())?;
        task.details.last_fired = task.details.coalesces.then_some(started.run);
        task.open_line = None;
        task.remaining = task.remaining.map(|left| left.saturating_sub(1));
        Ok(())
    }
}

/// Returns the last occurrence that is decided after the item.
fn last_decided(item: &FireItem, task: &TaskState) -> Timestamp {
    match item.decision {
        Decision::Rearm => task.decided_until,
        Decision::Fire => item.scheduled_at,
        Decision::Lapse { last, .. } => last,
    }
}

/// Returns whether the item matches the task's status, version and next occurrence, and advances its schedule.
fn is_applicable(item: &FireItem, task: &TaskState, next: Next) -> bool {
    let status = match item.decision {
        Decision::Lapse { reason: Reason::Paused, .. } => TaskStatus::Paused,
        Decision::Rearm => task.status,
        _ if planted!(PausedFires) => task.status,
        _ => TaskStatus::Active,
    };
    let last = last_decided(item, task);
    let is_nonempty = !matches!(item.decision, Decision::Lapse { count: 0, .. });
    (task.status, next.scheduled_at) == (status, item.scheduled_at)
        && task.version == item.version
        && (last >= item.scheduled_at || item.decision == Decision::Rearm)
        && is_nonempty
        && item.next.is_none_or(|next| next.scheduled_at > last)
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::apply::testing::*;
    use crate::{Effect, LedgerQuery, RunQuery};

    #[test]
    fn a_one_shot_fires_once_and_is_finished() {
        let mut m = Machine::new();
        let id = m.create("once", one_shot(10), next(10));
        let item = m.fire_item(id, Decision::Fire, None);
        let run = m.fire(id, None).expect("a run");
        let task = m.task(id);
        assert_eq!((task.status, task.next, task.lines), (TaskStatus::Finished, None, 0));
        assert_eq!(task.one_shot_run, Some((at(10), run)));
        assert_eq!(task.decided_until, at(10));
        assert_eq!(m.ready_attempts(), [run]);
        assert!(m.effects.iter().any(|effect| matches!(effect, Effect::ExpiryArmed { .. })));
        let stored = m.get_run(run);
        assert_eq!((stored.attempt, stored.owner, stored.epoch), (1, NodeId(1), 1));
        assert_eq!(stored.token.0, run.0);
        // Repeating the item is a no-op.
        assert_eq!(m.run(Command::Fire { lines: vec![item] }), Reply::Lines { done: 0 });
        assert_eq!(m.task(id), task);
        let ledger = m.view().ledger(id, &LedgerQuery::default()).unwrap();
        assert_eq!(ledger.items.len(), 1);
        assert_eq!(ledger.items[0].run, Some(run));
        assert_eq!(m.view().runs_of(id, &RunQuery::default()).unwrap().items, [stored]);
    }

    #[test]
    fn stale_early_or_invalid_item_is_a_no_op() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        m.now = at(60);
        let good = m.fire_item(id, Decision::Fire, next(120));
        let skip = |last, count, reason| Decision::Lapse { last: at(last), count, reason };
        let bad = [
            FireItem { task: TaskId(5), ..good.clone() },
            FireItem { version: 2, ..good.clone() },
            FireItem { scheduled_at: at(61), ..good.clone() },
            FireItem { next: next(60), ..good.clone() },
            FireItem { decision: skip(60, 0, Reason::Coalesced), ..good.clone() },
            FireItem { decision: skip(59, 1, Reason::Coalesced), ..good.clone() },
            FireItem { decision: skip(120, 2, Reason::Coalesced), ..good.clone() },
            FireItem { decision: skip(60, 1, Reason::Paused), ..good.clone() },
        ];
        let before = m.task(id);
        for item in bad {
            assert_eq!(m.run(Command::Fire { lines: vec![item.clone()] }), Reply::Lines { done: 0 }, "{item:?}");
        }
        assert_eq!(m.task(id), before);
        assert_eq!(m.run(Command::Fire { lines: vec![good.clone(), good] }), Reply::Lines { done: 1 });
        // The occurrence at second 120 is not due yet: the item is dropped, and the timer is armed again.
        let early = m.fire_item(id, Decision::Fire, next(180));
        m.now = at(119);
        assert_eq!(m.run(Command::Fire { lines: vec![early] }), Reply::Lines { done: 0 });
        assert!(matches!(m.effects[..], [Effect::TaskArmed { wake_at, .. }] if wake_at == at(120)));
    }

    #[test]
    fn a_decision_records_the_offsets_of_the_next_occurrence_and_a_correction_leaves_them() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        m.now = at(60);
        let item = FireItem { offsets: vec![3600], ..m.fire_item(id, Decision::Fire, next(120)) };
        m.run(Command::Fire { lines: vec![item] });
        m.run(Command::Fire { lines: vec![m.fire_item(id, Decision::Rearm, next(180))] });
        assert_eq!(m.task(id).details.zone_offsets, Some(ZoneOffsets { at: at(120), seconds: vec![3600] }));
        m.fire(id, next(240));
        assert_eq!(m.task(id).details.zone_offsets, None);
    }

    #[test]
    fn adjacent_skips_with_one_reason_share_a_ledger_entry() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let skip = |last, count, reason| Decision::Lapse { last: at(last), count, reason };
        m.decide(id, skip(180, 3, Reason::BeyondWindow), next(240));
        m.decide(id, skip(300, 2, Reason::BeyondWindow), next(360));
        m.decide(id, skip(360, 1, Reason::Coalesced), next(420));
        m.fire(id, next(480));
        m.decide(id, skip(480, 1, Reason::Coalesced), next(540));
        let entries = m.view().ledger(id, &LedgerQuery::default()).unwrap().items;
        let counts: Vec<_> = entries.iter().map(|entry| (entry.last, entry.count, entry.kind)).collect();
        let expected = [
            (at(300), 5, Kind::Missed),
            (at(360), 1, Kind::Missed),
            (at(420), 1, Kind::Fired),
            (at(480), 1, Kind::Missed),
        ];
        assert_eq!(counts, expected);
        let task = m.task(id);
        assert_eq!((task.tally.total(), task.tally.beyond_window, task.tally.coalesced), (8, 5, 2));
    }

    #[test]
    fn last_remaining_fire_finishes_the_task() {
        let mut m = Machine::new();
        let spec = TaskSpec { remaining: Some(2), on_finish: OnFinish::Delete, ..recurring() };
        let id = m.create("a", spec, next(60));
        m.decide(id, Decision::Lapse { last: at(60), count: 1, reason: Reason::Coalesced }, next(120));
        let first = m.fire(id, next(180)).unwrap();
        let second = m.fire(id, next(240)).unwrap();
        let task = m.task(id);
        assert_eq!((task.status, task.remaining, task.next), (TaskStatus::Finished, Some(0), None));
        let expires = |m: &Machine| m.effects.iter().any(|effect| matches!(effect, Effect::ExpiryArmed { .. }));
        assert!(!expires(&m), "its runs are live");
        m.outcome(first, Outcome::Succeeded);
        assert!(!expires(&m), "one of its runs is live");
        m.outcome(second, Outcome::Failed);
        assert!(expires(&m));
    }

    #[test]
    fn skip_drops_overlapping_occurrences() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::Skip), next(60));
        let run = m.fire(id, next(120)).unwrap();
        assert_eq!(m.fire(id, next(180)), None);
        assert_eq!(m.task(id).tally.overlap, 1);
        m.outcome(run, Outcome::Succeeded);
        assert!(m.fire(id, next(240)).is_some());
    }

    #[test]
    fn buffer_one_keeps_the_latest() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::BufferOne), next(60));
        let first = m.fire(id, next(120)).unwrap();
        let second = m.fire(id, next(180)).unwrap();
        assert_eq!(m.get_run(second).state, RunState::Pending);
        let third = m.fire(id, next(240)).unwrap();
        assert_eq!(m.get_run(second).state, RunState::Cancelled);
        m.outcome(first, Outcome::Failed);
        assert_eq!(m.ready_attempts(), [third]);
        let run = m.get_run(third);
        assert_eq!((run.state, run.attempt), (RunState::Running, 1));
        assert!(run.token.0 > run.id.0);
    }

    #[test]
    fn buffer_all_queues_runs_up_to_its_limit() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::BufferAll), next(60));
        let runs: Vec<_> = (1..=1001).map(|n| m.fire(id, next(60 + 60 * n)).unwrap()).collect();
        assert_eq!(runs.len(), limits::BUFFERED_RUNS + 1);
        assert_eq!(m.fire(id, next(600_000)), None);
        assert_eq!(m.task(id).tally.buffer_full, 1);
        let trigger = Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None });
        assert_eq!(code(&m.run(trigger)), Some(Code::Overloaded));
        m.outcome(runs[0], Outcome::Succeeded);
        assert_eq!(m.ready_attempts(), [runs[1]]);
        m.outcome(runs[1], Outcome::TimedOut);
        assert_eq!(m.ready_attempts(), [runs[2]]);
    }

    #[test]
    fn cancel_other_cancels_the_live_run() {
        let mut m = Machine::new();
        let id = m.create("a", with_overlap(Overlap::CancelOther), next(60));
        let first = m.fire(id, next(120)).unwrap();
        let second = m.fire(id, next(180)).unwrap();
        let cancelled = m.get_run(first);
        assert_eq!(cancelled.state, RunState::Cancelled);
        assert_eq!(cancelled.attempts[0].result, AttemptResult::Cancelled);
        assert_eq!(m.ready_attempts(), [second]);
        assert_eq!(m.task(id).live, [second]);
    }

    #[test]
    fn fire_applies_more_items_than_one_read_batch() {
        let mut m = Machine::new();
        let tasks: Vec<TaskId> = (0..=super::READ_BATCH_SIZE).map(|_| m.create("", one_shot(10), next(10))).collect();
        let lines: Vec<FireItem> = tasks.iter().map(|id| m.fire_item(*id, Decision::Fire, None)).collect();
        m.now = at(10);
        assert_eq!(m.run(Command::Fire { lines }), Reply::Lines { done: tasks.len() as u32 });
        assert_eq!(m.ready_attempts().len(), tasks.len());
    }
}
