//! Writes the ledger. Every decided occurrence is counted, and gets its own ledger entry or joins a range.

use campanile_model::{
    Kind, LedgerRow, Millis, OpenRange, Origin, Reason, Rule, Run, RunPolicy, RunPolicyState, RunState, TaskState,
    Timestamp, limits,
};
use campanile_seam::{knob, probe_row};

use crate::apply::context::{Apply, ApplyResult};
use crate::apply::runs::NewRun;
use crate::apply::runs::counts::TRIM_EVERY;
use crate::effect::Effect;
use crate::schema::{self, LedgerKey};

impl Apply<'_> {
    /// Records that an occurrence fired as this run. A one-shot keeps the ledger entry in its task row.
    pub fn record_fired(&mut self, task: &mut TaskState, run: &Run) {
        task.tally.fired += 1;
        if run.part().is_none() {
            self.record_activity(&task.namespace, |activity| activity.decided[Kind::Fired as usize] += 1);
        }
        if run.origin != Origin::Schedule {
            task.tally.add_origin(run.origin);
        } else if task.one_shot {
            assert!(task.one_shot_run.is_none(), "one-shot {} fires a second time", task.id);
            task.one_shot_run = Some((run.scheduled_at, run.id));
            return;
        }
        let key = LedgerKey { task: task.id, scheduled_at: run.scheduled_at, origin: run.origin };
        self.add_ledger_entry(task, key, &LedgerRow::Fired { run: run.id });
    }

    /// Records that the `count` occurrences from `first` to `last` did not fire. They extend the open range if it has
    /// the same reason and version. A manual trigger in between has its own ledger entry and does not split the range.
    pub fn record_skipped(
        &mut self,
        task: &mut TaskState,
        first: Timestamp,
        last: Timestamp,
        count: u64,
        reason: Reason,
    ) -> ApplyResult<()> {
        let key = LedgerKey { task: task.id, scheduled_at: first, origin: Origin::Schedule };
        let has_entry = task.has_fired_early(first) && schema::ledger_row(&self.read(), key)?.is_some();
        if has_entry {
            task.open_line = None;
            let rest = first.saturating_add(Millis(1));
            return if count > 1 { self.record_skipped(task, rest, last, count - 1, reason) } else { Ok(()) };
        }
        task.tally.add(reason, count);
        self.record_activity(&task.namespace, |activity| activity.decided[reason.kind() as usize] += count);
        if reason.kind() == Kind::Missed {
            self.record_activity(&task.namespace, |activity| activity.missed.push(task.id));
            self.announce_missed(task, first, last, count, reason)?;
        }
        let version = task.version;
        probe_row!(Lapse, campanile_seam::sim::Lapse { task: task.id, version, first, last, count, reason });
        if task.one_shot && count == 1 && reason.kind() == Kind::Missed && self.level().has(Rule::KeptFailures) {
            return self.record_missed_one_shot(task, first, reason);
        }
        if let Some(open) = task.open_line
            && (open.reason, open.version) == (reason, version)
        {
            let key = LedgerKey { task: task.id, scheduled_at: open.first, origin: Origin::Schedule };
            match schema::ledger_row(&self.read(), key)? {
                Some(LedgerRow::Range { last: previous_last, count: previous_count, .. }) => {
                    assert!(
                        previous_last < first,
                        "ledger entry {key:?} ends at {previous_last} and cannot be extended from {first}"
                    );
                    let row = LedgerRow::Range { last, count: previous_count + count, reason, version };
                    schema::put_ledger_row(self.overlay, key, &row);
                }
                row => panic!("open ledger entry {key:?} is not a range: {row:?}"),
            }
            return Ok(());
        }
        self.add_ledger_entry(task, key, &LedgerRow::Range { last, count, reason, version });
        task.version_lines += 1;
        task.open_line = Some(OpenRange { first, reason, version });
        Ok(())
    }

    /// Records a one-time task's missed occurrence with a run that has ended, so that it is a dead letter.
    fn record_missed_one_shot(&mut self, task: &mut TaskState, at: Timestamp, reason: Reason) -> ApplyResult<()> {
        let flow = task.flow.as_ref().filter(|flow| flow.is_workflow).map(|_| RunPolicyState {
            flow: RunPolicy { is_workflow: true, ..RunPolicy::default() },
            namespace: task.namespace.clone(),
            ..RunPolicyState::default()
        });
        let mut run = self.new_run(NewRun {
            id: None,
            task: task.id,
            version: task.version,
            scheduled_at: at,
            due_at: at,
            origin: Origin::Schedule,
            route: task.route.clone(),
            payload: None,
            flow,
        });
        run.details.occurrence = task.details.occurrence.take().map(|id| *id);
        run.state = RunState::Missed;
        run.finished_at = Some(self.time);
        run.details.error = Some(format!("it was {} late, which its catch_up does not allow", self.time.since(at)));
        schema::put_finished_run(self.overlay, &run);
        self.add_dead_letter(&run, &task.namespace)?;
        self.index_ended_run(&run, &task.namespace)?;
        self.record_result(task, &run);
        task.last_ended = self.time;
        let key = LedgerKey { task: task.id, scheduled_at: at, origin: Origin::Schedule };
        self.add_ledger_entry(task, key, &LedgerRow::Missed { reason, run: run.id });
        task.version_lines += 1;
        task.open_line = None;
        Ok(())
    }

    /// Moves a one-shot's ledger entry from its task row to the ledger, so that a new version can use the field.
    pub fn move_one_shot_to_ledger(&mut self, task: &mut TaskState) {
        if let Some((scheduled_at, run)) = task.one_shot_run.take() {
            let key = LedgerKey { task: task.id, scheduled_at, origin: Origin::Schedule };
            self.add_ledger_entry(task, key, &LedgerRow::Fired { run });
        }
    }

    pub fn add_ledger_entry(&mut self, task: &mut TaskState, key: LedgerKey, row: &LedgerRow) {
        schema::put_ledger_row(self.overlay, key, row);
        task.lines += 1;
        let retained = task.retention.runs.min(knob!(LedgerEntries, limits::LEDGER_LINES));
        if task.lines > retained && (task.lines - retained - 1).is_multiple_of(knob!(TrimEvery, TRIM_EVERY)) {
            self.emit(Effect::TrimDue { task: task.id });
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::apply::testing::*;
    use crate::{Effect, LedgerQuery};

    #[test]
    fn trim_due_is_emitted_periodically_over_retention() {
        let mut m = Machine::new();
        let retention = Retention { runs: 2, age: Millis(0) };
        let id = m.create("a", TaskSpec { retention, ..manual_task() }, None);
        let emitted_at = (1..=70).filter(|_| {
            m.trigger("a");
            m.effects.contains(&Effect::TrimDue { task: id })
        });
        assert_eq!(emitted_at.collect::<Vec<u32>>(), [3, 67]);
    }

    #[test]
    fn retention_is_capped_by_the_ledger_limit() {
        let mut m = Machine::new();
        let retention = Retention { runs: u32::MAX, age: Millis(0) };
        let id = m.create("a", TaskSpec { retention, ..manual_task() }, None);
        let trigger = || Command::TriggerTask(TriggerTask { task: named("a"), idempotency: None });
        m.run_all((0..limits::LEDGER_LINES).map(|_| trigger()).collect());
        assert!(!m.effects.contains(&Effect::TrimDue { task: id }));
        m.run(trigger());
        assert!(m.effects.contains(&Effect::TrimDue { task: id }));
    }

    #[test]
    fn trigger_does_not_split_a_skipped_range() {
        let mut m = Machine::new();
        let id = m.create("a", recurring(), next(60));
        let skip = |secs| Decision::Lapse { last: at(secs), count: 1, reason: Reason::BeyondWindow };
        m.decide(id, skip(60), next(120));
        m.trigger("a");
        m.decide(id, skip(120), next(180));
        let entries = m.view().ledger(id, &LedgerQuery::default()).unwrap().items;
        let entries: Vec<_> = entries.iter().map(|entry| (entry.last, entry.count, entry.kind)).collect();
        assert_eq!(entries, [(at(120), 2, Kind::Missed), (at(60), 1, Kind::Fired)]);
        assert_eq!((m.task(id).lines, m.task(id).version_lines), (2, 2));
    }
}
