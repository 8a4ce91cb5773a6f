//! How an attempt is recorded, how a run ends or is cancelled, and what that does to its task.

use campanile_model::{
    AttemptRecord, AttemptResult, Author, FINISHED_KEPT, OnEndState, OnFinish, QueueStage, Reason, Rule, Run,
    RunPolicyState, RunState, TaskState, TaskStatus, Timestamp, WorkState, WorkerName, limits,
};
use campanile_seam::{knob, sometimes};

use super::AttemptReport;
use crate::apply::context::{Apply, ApplyResult};
use crate::apply::notice::Notice;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};

/// The reason of a pause that a receiver has caused. Like the other reason, it is stored.
pub(super) const GONE: &str = "the receiver answered 410 Gone";

impl Apply<'_> {
    /// Appends the result of the current attempt to the run's history, dropping the oldest record if the history is
    /// full.
    pub fn record_attempt(&mut self, run: &mut Run, result: AttemptResult, report: AttemptReport) {
        assert!(run.state == RunState::Running, "run {} has no attempt to record: it is {:?}", run.id, run.state);
        if run.attempts.len() >= knob!(AttemptHistory, limits::ATTEMPT_HISTORY) {
            sometimes!(AttemptForgotten);
            let forgotten = run.attempts.remove(0);
            if run.is_unanswered(&forgotten) {
                self.set_work_state(run, WorkState::InDoubt);
            }
        }
        let node = run.node().unwrap_or_default();
        let AttemptReport { status, error, failure } = report;
        let attempt = AttemptRecord {
            number: run.attempt,
            token: run.token,
            node,
            ended_at: self.time,
            result,
            status,
            error,
            failure,
        };
        if run.details.may_send_steps && run.is_unanswered(&attempt) {
            self.keep_for_durable_handlers(run);
        }
        run.attempts.push(attempt);
        // An early signal opens the journal, and leaves the run to any worker.
        if run.details.journal.is_some() && !run.details.may_send_steps {
            run.details.has_job_doubt = run.work_state() == WorkState::InDoubt;
        }
    }

    /// Moves a run to a final state. The caller must then update the task: see [`Self::on_run_ended`].
    pub fn end_run(&mut self, mut run: Run, state: RunState, namespace: &str) -> StoreResult<Run> {
        assert!(!run.state.is_finished(), "run {} has already ended", run.id);
        assert!(state.is_finished(), "run {} cannot end as {state:?}, which is not a final state", run.id);
        self.leave_queue(&run)?;
        self.release_limits(&mut run)?;
        let has_parts = |flow: &RunPolicyState| flow.parts.as_ref().is_some_and(|parts| !parts.tasks.is_empty());
        if let Some(flow) = run.flow.as_mut().filter(|flow| flow.flow.is_followed || has_parts(flow)) {
            flow.followed = OnEndState::Due;
        }
        if let Some(work) = &mut run.work {
            if std::mem::take(&mut work.checkpoint) {
                schema::delete_run_blob(self.overlay, run.id, RunBlob::Checkpoint);
            }
            if matches!(work.stage, QueueStage::Waiting { .. }) {
                work.stage = QueueStage::Outside;
            }
        }
        self.leave_set(&run, namespace)?;
        run.state = state;
        run.retry_at = None;
        run.finished_at = Some(self.time);
        self.end_function(&mut run)?;
        self.add_dead_letter(&run, namespace)?;
        if run.counts_while_live() {
            self.update_task_counts(run.task, |counts| counts.live -= 1)?;
        }
        run.details.turn.into_iter().for_each(|turn| schema::delete_turn(self.overlay, turn));
        if run.never_began() && self.level().has(Rule::DedupFollowsRuns) {
            self.free_dedup_key(&run)?;
            self.restore_dead_letter(&run, namespace)?;
        }
        if run.state == RunState::Failed && !run.is_workflow() {
            let has_made_parts = run.parts().is_some_and(|parts| parts.succeeded > 0);
            let has_made_steps = self.journal_of(&run)?.is_some_and(|journal| journal.effects > 0);
            self.free_key_of_failure(&run, has_made_parts || has_made_steps)?;
        }
        schema::move_finished_run(self.overlay, &run);
        self.index_ended_run(&run, namespace)?;
        self.update_counts(namespace, |counts| counts.live_runs -= 1);
        self.emit_run_changed(&run);
        self.emit(Effect::RunEnded { run: run.id, token: run.token, owner: run.owner });
        self.arm_follow_up(&run);
        self.notify_run_ended(&run)?;
        self.announce_run(&run, namespace)?;
        Ok(run)
    }

    /// Tells a running workflow run to stop its steps. It ends after its undos and `finally` steps. Returns false and
    /// does nothing for any other run, and in a namespace that is being deleted.
    pub fn cancel_workflow(&mut self, run: &Run, stop_by: Option<Timestamp>) -> bool {
        let flow = run.flow.as_ref().filter(|_| run.is_workflow() && run.state == RunState::Running);
        let is_notified = flow.is_some_and(|flow| self.check_namespace_open(&flow.namespace).is_ok());
        if is_notified {
            self.notify(run.id, Notice::Cancel { stop_by });
        }
        is_notified
    }

    /// Ends a run as cancelled without the answer of its target. That cuts a grace period short, so an attempt is in doubt.
    /// The caller must then update the task.
    pub fn end_run_as_cancelled(&mut self, mut run: Run, namespace: &str) -> StoreResult<Run> {
        if let Some(flow) = run.flow.as_mut().filter(|_| self.level().has(Rule::WorkRecords)) {
            flow.cancelled_by = flow.cancelled_by.min(Some(self.time));
        }
        self.end_stopped_run(run, namespace)
    }

    /// Ends a run as cancelled, and notifies the worker that holds its lease. Within a grace period, its attempt counts as
    /// stopped. The caller must then update the task.
    pub fn end_stopped_run(&mut self, mut run: Run, namespace: &str) -> StoreResult<Run> {
        if let Some(lease) = run.lease() {
            let worker = WorkerName { namespace: namespace.to_owned(), name: lease.worker.clone() };
            self.emit(Effect::WorkCancelled { worker, run: run.id, token: run.token });
        }
        if run.state == RunState::Running {
            self.record_attempt(&mut run, AttemptResult::Cancelled, AttemptReport::default());
        }
        self.end_run(run, RunState::Cancelled, namespace)
    }

    /// Updates a task after one of its runs ended: counts the result, and starts the next buffered run. `gone` means
    /// that the receiver answered 410, which pauses the task.
    pub fn on_run_ended(&mut self, mut task: TaskState, run: &Run, gone: bool) -> ApplyResult<()> {
        // A step's result concerns its workflow run, not the task.
        if run.owned_step().is_some() {
            return Ok(());
        }
        if run.state == RunState::Missed {
            sometimes!(RunMissed);
            task.tally.add(Reason::NotStarted, 1);
        }
        let is_recorded = self.record_result(&mut task, run);
        if gone {
            self.pause_parent_task(run)?;
        }
        if !task.tracks_runs() && !gone {
            if is_recorded || run.state == RunState::Missed {
                self.save_task(&task);
            }
            return Ok(());
        }
        task.live.retain(|id| *id != run.id);
        task.last_ended = self.time;
        self.count_failure(&mut task, run, gone)?;
        self.start_next_buffered_run(&mut task)?;
        if task.status == TaskStatus::Finished && self.may_expire(&task) && !task.one_shot {
            self.arm_expiry(task.id, knob!(FinishedKept, FINISHED_KEPT));
        }
        self.save_task(&task);
        Ok(())
    }

    /// Updates the count of consecutive failures, and pauses the task at its limit or on a 410. Ignores runs of older
    /// versions, which may have had another target, and those of backfills.
    fn count_failure(&mut self, task: &mut TaskState, run: &Run, gone: bool) -> ApplyResult<()> {
        if run.version != task.version || (run.is_backfill() && self.level().has(Rule::SeparateBackfills)) {
            return Ok(());
        }
        // A task that may not trigger backups must not pause them by trying.
        if run.never_began() && self.level().has(Rule::TasksSpareBackups) && schema::writes_backups(&self.read(), task)?
        {
            return Ok(());
        }
        match run.state {
            RunState::Succeeded => task.failures = 0,
            RunState::Failed | RunState::TimedOut => task.failures = task.failures.saturating_add(1),
            _ => {}
        }
        let limit_met = task.pause_on_failure.is_some_and(|limit| task.failures >= limit);
        if task.status == TaskStatus::Active && (gone || limit_met) {
            let reason = if gone { GONE.into() } else { format!("{} runs in a row have failed", task.failures) };
            self.set_paused(task, Some(&Author::cluster(reason)))?;
        }
        Ok(())
    }

    /// Marks a task that has no occurrence left as finished.
    pub fn finish_task(&mut self, task: &mut TaskState) {
        assert!(task.next.is_none(), "task {} cannot finish: it has an occurrence left", task.id);
        task.status = TaskStatus::Finished;
        // The clocks may be ahead, and a repair can reopen the occurrences only while the task exists.
        let is_late = task.open_line.take().is_some_and(|unfired| self.time.since(unfired.first) > FINISHED_KEPT)
            && self.level().has(Rule::ClockRepair);
        self.emit(Effect::TaskDisarmed { task: task.id });
        if self.may_expire(task) {
            self.arm_expiry(
                task.id,
                if is_late { limits::DEAD_LETTER_AGE } else { knob!(FinishedKept, FINISHED_KEPT) },
            );
        }
    }

    /// Whether a finished task is removed automatically. A one-shot is removed with its run a day after it was decided,
    /// once the run has ended. Any other task is removed only with `on_finish: delete`, a day after its last run ended.
    pub fn may_expire(&self, task: &TaskState) -> bool {
        task.one_shot || (task.on_finish == OnFinish::Delete && task.live.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::apply::testing::*;

    #[test]
    fn cancelled_run_leaves_its_queue() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        let run = m.trigger("a");
        assert!(m.get_run(run).is_in_queue());
        m.run(Command::CancelRun { namespace: "default".into(), run });
        assert!(!m.get_run(run).is_in_queue());
    }

    #[test]
    fn task_stays_active_however_its_run_is_aborted() {
        let dedup = Some(Dedup { key: "k".into(), ttl: Millis::from_secs(60), mode: DedupMode::Replace });
        let start_by = Some(Millis::from_secs(5));
        let pause_on_failure = Some(9);
        let spec = TaskSpec { dedup, start_by, pause_on_failure, ..queue_task() };
        let claim_and_stop = |m: &mut Machine, run: RunId| {
            let token = m.claim(claim_of("w", None, 1))[0].token;
            m.heartbeat("w", (run, token), None);
            m.run(Command::StopRun { namespace: "default".into(), run, within: Millis::from_secs(9) });
            token
        };
        type End<'a> = &'a dyn Fn(&mut Machine, RunId);
        let ends: [End<'_>; 5] = [
            &|m, run| assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), None),
            &|m, run| assert_ne!(m.trigger("a"), run, "the new run replaces the old one"),
            &|m, run| {
                m.now = at(6);
                assert!(m.attempt(run, Token::default(), AttemptAction::Expire));
            },
            &|m, run| {
                let token = claim_and_stop(m, run);
                assert_eq!(
                    m.complete("w", (run, token), Completion::Released),
                    CompleteReply::Taken(RunState::Cancelled)
                );
            },
            &|m, run| {
                let token = claim_and_stop(m, run);
                m.now = at(11);
                assert!(m.attempt(run, token, AttemptAction::Cancel));
            },
        ];
        for (number, end) in ends.iter().enumerate() {
            let mut m = Machine::new();
            let id = m.create("a", spec.clone(), None);
            let run = m.trigger("a");
            end(&mut m, run);
            assert_eq!((m.get_run(run).state.is_finished(), m.task(id).status), (true, TaskStatus::Active), "{number}");
            assert!(!m.task(id).live.contains(&run), "{number}: the task no longer lists the run as live");
        }
    }
}
