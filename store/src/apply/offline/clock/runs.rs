//! Corrects the times of runs and delayed jobs, and takes back the runs that fired early and have not started.

use campanile_model::{DelayedJob, Millis, Origin, QueueStage, Run, RunState, TaskState, TaskStatus};

use super::{ClockReport, EarlyRun};
use crate::StoreResult;
use crate::apply::context::{Apply, ApplyResult};
use crate::apply::correction::Correction;
use crate::schema::{self, LedgerKey};

/// An event's run that fired this late had a delay that began before the clocks jumped.
const LATE_BY_JUMP: Millis = Millis::from_mins(1);

/// Returns whether the run was due at a time that is still to come, and that the wrong clock did not choose.
fn is_early(run: &Run, clock: Correction) -> bool {
    let has_own_time = match run.origin {
        Origin::Schedule => run.scheduled_at > clock.now && run.details.occurrence.is_none(),
        Origin::Manual(_) => run.details.submitted_at.is_some_and(|at| at <= clock.now),
        Origin::Event(_) => run.fired_at.since(run.due_at) > LATE_BY_JUMP,
    };
    has_own_time && run.due_at > clock.now && run.fired_at >= run.due_at && run.is_listed() && !run.is_unfired()
}

/// Returns whether an early run has reached no target, and can wait for its time again.
fn can_take_back(run: &Run, task: &TaskState, clock: Correction) -> bool {
    let has_place_to_wait = match run.origin {
        Origin::Schedule => true,
        // A person may have cancelled it.
        Origin::Manual(_) => run.state != RunState::Cancelled || run.details.error.is_some(),
        Origin::Event(_) => false,
    };
    let is_untouched =
        (!run.has_begun() || run.never_began()) && run.details.retried_as.is_none() && run.details.journal.is_none();
    is_early(run, clock) && is_untouched && has_place_to_wait && task.status != TaskStatus::Deleted
}

fn ledger_key(run: &Run) -> LedgerKey {
    LedgerKey { task: run.task, scheduled_at: run.scheduled_at, origin: run.origin }
}

impl Apply<'_> {
    /// Also gives a timer to a job that had given up its own to wait for room in a buffer.
    pub(super) fn correct_delayed_job(&mut self, mut job: DelayedJob, clock: Correction) {
        schema::delete_delayed_job(self.overlay, &job);
        let start = job.delayed_at.or((job.due_at == job.submitted_at).then_some(job.due_at));
        job.due_at = start.map_or(job.due_at, |start| clock.restart(job.due_at, start));
        job.delayed_at.iter_mut().for_each(|at| clock.clamp(at));
        schema::put_delayed_job(self.overlay, &job);
    }

    pub(super) fn correct_finished_run(
        &mut self,
        mut run: Run,
        clock: Correction,
        report: &mut ClockReport,
    ) -> ApplyResult<()> {
        if run.finished_at <= Some(clock.now) {
            return Ok(());
        }
        let mut task = schema::required_task(&self.read(), run.task)?;
        let namespace = &task.namespace;
        if can_take_back(&run, &task, clock) {
            self.remove_dead_letter(&run, namespace)?;
            schema::delete_indexed_run(self.overlay, &run, namespace);
            schema::delete_finished_run(self.overlay, run.id);
            task.tally.not_started -= u64::from(run.state == RunState::Missed);
            return Ok(self.take_back(&run, task, report)?);
        }
        let failure = schema::failure(&self.read(), namespace, &run)?;
        schema::set_failure(self.overlay, namespace, &run, None);
        schema::delete_indexed_run(self.overlay, &run, namespace);
        self.correct_run_times(&mut run, &task, clock, report)?;
        schema::set_failure(self.overlay, namespace, &run, failure.as_ref());
        if self.is_indexed(&run) {
            schema::put_indexed_run(self.overlay, &run, namespace);
        }
        schema::put_finished_run(self.overlay, &run);
        Ok(())
    }

    pub(super) fn correct_live_run(
        &mut self,
        mut run: Run,
        clock: Correction,
        report: &mut ClockReport,
    ) -> ApplyResult<()> {
        let task = schema::required_task(&self.read(), run.task)?;
        if can_take_back(&run, &task, clock) {
            self.remove_live_run(&mut run, &task.namespace)?;
            return Ok(self.take_back(&run, task, report)?);
        }
        if let Some(refusals) = &mut run.details.refusals {
            refusals.since = refusals.since.min(clock.now);
            refusals.until = refusals.until.min(clock.now);
        }
        if let Some(retry_at) = &mut run.retry_at {
            let failed_at = run.attempts.last().filter(|_| run.state == RunState::Retrying).map(|last| last.ended_at);
            *retry_at = clock.restart(*retry_at, failed_at.unwrap_or(clock.wrong));
            schema::put_retry_timer(self.overlay, *retry_at, run.id, run.token);
        }
        run.flow.iter_mut().flat_map(|flow| &mut flow.cancelled_by).for_each(|by| clock.shift(by));
        self.correct_run_times(&mut run, &task, clock, report)?;
        match run.work.as_mut().map(|work| &mut work.stage) {
            Some(QueueStage::Waiting { since }) if *since > clock.now => {
                self.leave_queue(&run)?;
                self.enqueue(&mut run, clock.now);
            }
            Some(QueueStage::Leased(lease)) => {
                lease.until = clock.restart(lease.until, lease.renewed_at);
                lease.times_out = clock.restart(lease.times_out, lease.renewed_at);
                clock.clamp(&mut lease.renewed_at);
                clock.clamp(&mut lease.waited_since);
                self.arm_leases([(lease.until.max(clock.now), vec![run.id])].into());
            }
            _ => {}
        }
        self.arm_deadline(&run);
        self.arm_refusals(&run);
        schema::put_live_run(self.overlay, &run);
        Ok(())
    }

    /// Corrects what live and finished runs have in common. The caller writes the run.
    fn correct_run_times(
        &mut self,
        run: &mut Run,
        task: &TaskState,
        clock: Correction,
        report: &mut ClockReport,
    ) -> StoreResult<()> {
        if is_early(run, clock) {
            let Run { id, state, due_at, .. } = *run;
            let namespace = task.namespace.clone();
            report.fired_early.push(EarlyRun { namespace, task: task.display_name(), run: id, state, due_at });
        }
        // Otherwise the entry would stay the newest of its ledger, and out of the reach of retention.
        if run.origin != Origin::Schedule
            && run.scheduled_at > clock.now
            && run.owned_step().is_none()
            && let Some(entry) = schema::ledger_row(&self.read(), ledger_key(run))?
        {
            schema::delete_ledger_row(self.overlay, ledger_key(run));
            run.details.occurrence = Some(run.occurrence());
            run.scheduled_at = clock.now;
            schema::put_ledger_row(self.overlay, ledger_key(run), &entry);
        }
        if run.fired_at > clock.now {
            clock.clamp(&mut run.due_at);
        }
        run.details.starts.iter_mut().for_each(|start| clock.clamp(&mut start.at));
        let attempts = run.attempts.iter_mut().map(|attempt| &mut attempt.ended_at);
        attempts.chain(&mut run.finished_at).chain([&mut run.fired_at]).for_each(|at| clock.clamp(at));
        self.correct_journal(run, clock)?;
        if run.has_immediate_step() || run.waits_for_wakeup() {
            schema::put_retry_timer(self.overlay, clock.now, run.id, run.token);
        }
        Ok(())
    }

    fn remove_live_run(&mut self, run: &mut Run, namespace: &str) -> StoreResult<()> {
        self.leave_queue(run)?;
        self.release_limits(run)?;
        self.free_dedup_key(run)?;
        self.update_task_counts(run.task, |counts| counts.live -= u64::from(run.counts_while_live()))?;
        self.update_counts(namespace, |counts| counts.live_runs -= 1);
        run.details.turn.into_iter().for_each(|turn| schema::delete_turn(self.overlay, turn));
        self.overlay.delete(schema::LIVE, schema::run_key(run.id).to_vec());
        Ok(())
    }

    /// Undoes the firing of a run whose row has been removed. A job is delayed again under its id.
    fn take_back(&mut self, run: &Run, mut task: TaskState, report: &mut ClockReport) -> StoreResult<()> {
        report.reopened += 1;
        if let Some(mut workflow) = schema::workflow_run(&self.read(), run.id)? {
            if run.state.is_finished() {
                self.stop_keeping_events(&mut workflow)
            } else {
                self.set_interests(&workflow, false)
            }?;
            schema::delete_workflow_run(self.overlay, run.id);
        }
        if task.one_shot_run.take_if(|(_, id)| *id == run.id).is_none() {
            schema::delete_ledger_row(self.overlay, ledger_key(run));
            task.lines -= 1;
        }
        self.release_version(&mut task, run.version)?;
        task.tally.fired -= 1;
        if let Origin::Manual(number) = run.origin {
            task.tally.triggered -= 1;
            schema::put_delayed_job(self.overlay, &job_of(run, number));
            self.update_job_counts(&task.namespace, |counts| counts.delayed += 1)?;
            self.update_task_counts(task.id, |counts| counts.delayed += 1)?;
        } else if run.version == task.version {
            task.remaining = task.remaining.map(|left| left + 1);
        }
        task.live.retain(|id| *id != run.id);
        self.start_next_buffered_run(&mut task)?;
        self.save_task(&task);
        Ok(())
    }
}

/// Returns the delayed job that a run was made from.
fn job_of(run: &Run, number: u32) -> DelayedJob {
    DelayedJob {
        id: run.id,
        task: run.task,
        number,
        submitted_at: run.created_at(),
        due_at: run.due_at,
        priority: run.details.priority,
        labels: run.details.labels.clone(),
        own_payload: run.own_payload,
        trace: run.passed_on().trace,
        caller: run.details.starters.first().cloned(),
        retry_of: run.retry_of,
        delayed_at: None,
    }
}
