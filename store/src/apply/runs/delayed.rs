//! Delayed jobs. Until it is due, a job is only a row with a timer: no policy of its task applies to it. It then becomes
//! a run under the task's version of that time, and keeps its id.
//!
//! A job was acknowledged, so nothing may reject it later. If it cannot start, its run ends and says why.

use campanile_model::{
    Code, DELAYED_STEP, Dedup, DedupMode, DelayTimer, DelayedJob, Due, Leftover, Millis, Origin, Overlap, Reply, Rule,
    RunContext, RunId, RunState, TaskId, TaskState, TaskStatus, Timestamp, limits,
};
use campanile_seam::sometimes;

use super::{OverlapDecision, RunInput};
use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob, RunSet};

/// How often due jobs look for room in a full buffer.
const BUFFER_POLL: Millis = Millis::from_secs(1);

impl Apply<'_> {
    /// Starts a job, or stores it until it is due. A job that is due now never passes one that was due before it, if its
    /// task keeps an order.
    pub(super) fn submit_job(&mut self, task: TaskState, input: &RunInput, due: Due) -> ApplyResult {
        if due.resolve(self.time) > self.time || self.has_earlier_jobs(&task)? {
            self.delay_job(task, input, due)
        } else {
            self.start_manual_run(task, input)
        }
    }

    fn buffers_jobs(&self, task: &TaskState) -> bool {
        self.overlap_of_jobs(task.overlap) == Overlap::BufferAll
    }

    fn has_earlier_jobs(&self, task: &TaskState) -> StoreResult<bool> {
        let is_buffered = self.buffers_jobs(task);
        if !(is_buffered || task.flow.as_ref().is_some_and(|flow| flow.is_ordered()))
            || schema::task_counts(&self.read(), task.id)?.delayed == 0
            || (is_buffered && self.buffer_is_full(task)?)
        {
            return Ok(false);
        }
        let first = schema::delayed_jobs_of(&self.read(), task.id, None, None, false).next().transpose()?;
        Ok(first.is_some_and(|job| job.due_at <= self.time))
    }

    /// See [`DelayedJob::delayed_at`].
    fn start_of_delay(&self, due: Due) -> Option<Timestamp> {
        (matches!(due, Due::After(_)) && self.level().has(Rule::ClockRepair)).then_some(self.time)
    }

    fn delay_job(&mut self, mut task: TaskState, input: &RunInput, due: Due) -> ApplyResult {
        let due_at = due.resolve(self.time);
        let namespace = &task.namespace;
        self.check_namespace_open(namespace)?;
        let allowed = self.cached.namespaces[namespace].row.quota().delayed_runs.unwrap_or(limits::DELAYED_RUNS);
        if self.job_counts(namespace)?.delayed >= allowed {
            let message = format!("namespace {namespace:?} has reached its quota of {allowed} delayed runs");
            return reject(Code::QuotaExceeded, message);
        }
        task.triggers = task.triggers.wrapping_add(1);
        let job = DelayedJob {
            id: RunId::at(self.next_log_position()),
            task: task.id,
            number: task.triggers,
            submitted_at: self.time,
            due_at,
            priority: input.details.priority,
            labels: input.labels_for(&task),
            own_payload: input.payload.is_some(),
            trace: input.carried.as_ref().and_then(|context| context.trace.clone()),
            caller: self.caller.clone(),
            retry_of: input.retry_of,
            delayed_at: self.start_of_delay(due),
        };
        if let Some(payload) = &input.payload {
            schema::put_run_blob(self.overlay, job.id, RunBlob::Payload, payload);
        }
        schema::put_run_labels(self.overlay, namespace, job.id, &job.labels);
        schema::put_delayed_job(self.overlay, &job);
        self.set_member(Some(RunSet::delayed(namespace)), job.id, true)?;
        self.update_job_counts(namespace, |counts| counts.delayed += 1)?;
        self.update_task_counts(task.id, |counts| counts.delayed += 1)?;
        self.save_task(&task);
        self.emit(Effect::JobDelayed);
        if let Some(dedup) = self.dedup_of(&task, input)? {
            self.replace_delayed_job(&task.namespace, dedup, &job)?;
        }
        Ok(Reply::Delayed(job.reply(), due_at))
    }

    /// Under the dedup mode `replace`, cancels the previous job with the same key if that is still delayed.
    fn replace_delayed_job(&mut self, namespace: &str, dedup: Dedup, job: &DelayedJob) -> ApplyResult<()> {
        if dedup.mode != DedupMode::Replace {
            return Ok(());
        }
        // No run's key has a control character, so delayed jobs have keys of their own and hold up no run.
        let dedup = Dedup { key: format!("{}\u{1}", dedup.key), mode: DedupMode::Extend, ..dedup };
        if let Some((_, holder)) = self.dedup_holder(namespace, &dedup, self.time)?
            && let Some(earlier) = schema::delayed_job(&self.read(), holder.run)?
        {
            let mut input = self.take_job(&earlier, namespace)?;
            input.details.error = Some(format!("run {} with the same dedup key replaced it", job.id));
            self.end_job(schema::required_task(&self.read(), earlier.task)?, &earlier, input, RunState::Cancelled)?;
        }
        Ok(self.take_dedup_key(namespace, Some(&dedup), &job.reply(), self.time)?)
    }

    /// Returns the delayed job with this id, if the namespace has one.
    pub fn find_delayed_job(&self, namespace: &str, id: RunId) -> StoreResult<Option<DelayedJob>> {
        let Some(job) = schema::delayed_job(&self.read(), id)? else { return Ok(None) };
        Ok((schema::required_task(&self.read(), job.task)?.namespace == namespace).then_some(job))
    }

    pub fn reschedule_run(&mut self, namespace: &str, id: RunId, due: Due) -> ApplyResult {
        let Some(mut job) = self.find_delayed_job(namespace, id)? else {
            let (run, _) = self.unfinished_run(namespace, id)?;
            let state = if run.details.journal.is_some() { "is a function that has begun" } else { "is already due" };
            return reject(Code::RunLive, format!("run {id} {state}; only a delayed job can be rescheduled"));
        };
        schema::delete_delayed_job(self.overlay, &job);
        job.due_at = due.resolve(self.time);
        job.delayed_at = self.start_of_delay(due);
        schema::put_delayed_job(self.overlay, &job);
        self.emit(Effect::JobDelayed);
        Ok(Reply::Run(job.reply()))
    }

    /// Applies `StartDelayed`, and replies with the number of timers that were due.
    pub fn start_delayed(&mut self, timers: &[DelayTimer]) -> ApplyResult {
        let mut done = 0;
        let mut budget = DELAYED_STEP;
        for &timer in timers {
            if timer.at > self.time || !schema::has_delay_timer(&self.read(), timer)? {
                continue;
            }
            done += 1;
            schema::delete_delay_timer(self.overlay, timer);
            let Some(task) = schema::task(&self.read(), timer.task)? else { continue };
            match timer.job.filter(|_| !self.buffers_jobs(&task)) {
                Some(id) => self.start_job(task, &schema::required_delayed_job(&self.read(), id)?)?,
                None => self.start_in_order(task, &mut budget)?,
            }
        }
        Ok(Reply::Lines { done })
    }

    /// Starts a task's due jobs, soonest first, while its buffer and the budget allow. A timer stands for the rest.
    fn start_in_order(&mut self, mut task: TaskState, budget: &mut usize) -> ApplyResult<()> {
        let id = task.id;
        while *budget > 0 && !(self.buffers_jobs(&task) && self.buffer_is_full(&task)?) {
            let first = schema::delayed_jobs_of(&self.read(), id, None, None, false).next().transpose()?;
            let Some(job) = first.filter(|job| job.due_at <= self.time) else { return Ok(()) };
            *budget -= 1;
            self.start_job(task, &job)?;
            task = schema::required_task(&self.read(), id)?;
        }
        // The times are aligned, so that a task has one such timer however many of its jobs wait.
        let passed = self.time.as_millis().unsigned_abs() % BUFFER_POLL.0;
        let at = self.time.saturating_add(Millis(BUFFER_POLL.0 - passed));
        schema::put_delay_timer(self.overlay, DelayTimer { at, task: id, job: None });
        Ok(())
    }

    fn start_job(&mut self, mut task: TaskState, job: &DelayedJob) -> ApplyResult<()> {
        if task.status == TaskStatus::Deleted {
            return self.cancel_job(job).map(drop);
        }
        sometimes!(DelayedJobStarted);
        let mut input = self.take_job(job, &task.namespace)?;
        if let Some(restored) = self.cached.globals.restored.filter(|restored| restored.covers(job.due_at))
            && restored.may_have_sent(job.submitted_at, &schema::required_spec(&self.read(), task.id, task.version)?)
        {
            input.details.error = Some(Leftover::AtMostOnce.reason().to_owned());
            return self.end_job(task, job, input, RunState::Failed);
        }
        if self.began_backups_since(&task, job.submitted_at)? {
            input.details.error = Some("the task has changed: it writes backups now".to_owned());
            return self.end_job(task, job, input, RunState::Failed);
        }
        match self.resolve_run_keys(&task, input.payload.as_ref()) {
            Ok(keys) => input.carried = Some(RunContext { trace: job.trace.clone(), ..keys }),
            Err(ApplyError::Rejected(rejection)) => {
                let field = rejection.field.unwrap_or_default();
                input.details.error = Some(format!("the task has changed: {field}: {}", rejection.message));
                return self.end_job(task, job, input, RunState::Failed);
            }
            Err(failed) => return Err(failed),
        }
        let origin = Origin::Manual(job.number);
        let dedup = self.dedup_of(&task, &input)?;
        let refusable = (!self.level().has(Rule::DedupPerTask)).then_some(origin);
        let holder = match self.later_dedup_holder(&task.namespace, dedup.as_ref(), job)? {
            Some(later) => Some(later),
            None => self.apply_dedup(&mut task, dedup.as_ref(), refusable, job.due_at)?,
        };
        if let Some(holder) = holder {
            task.details.deduplicated_jobs += u64::from(self.level().has(Rule::DedupPerTask));
            input.details.error = Some(format!("run {} had the same dedup key when this one was due", holder.run));
            return self.end_job(task, job, input, RunState::Cancelled);
        }
        let is_buffered = self.apply_overlap(&mut task, origin, true)? != OverlapDecision::StartNow;
        self.start_run(&mut task, job.due_at, job.due_at, origin, is_buffered, &input)?;
        self.save_task(&task);
        Ok(())
    }

    pub fn cancel_job(&mut self, job: &DelayedJob) -> ApplyResult {
        let task = schema::required_task(&self.read(), job.task)?;
        let input = self.take_job(job, &task.namespace)?;
        self.end_job(task, job, input, RunState::Cancelled)?;
        Ok(Reply::Run(job.reply()))
    }

    /// Cancels the jobs of a task that is being deleted. Rejects the deletion unless it asks for that.
    pub fn cancel_jobs_of(&mut self, task: TaskId, may_cancel: bool) -> ApplyResult<bool> {
        let count = schema::task_counts(&self.read(), task)?.delayed;
        if count == 0 {
            return Ok(false);
        }
        if !may_cancel {
            let message = format!(
                "the task has {count} delayed jobs; to cancel them, delete it with runs=cancel (--cancel-runs)"
            );
            return reject(Code::RunLive, message);
        }
        if count > DELAYED_STEP as u64 {
            return reject(
                Code::Overloaded,
                format!("{count} delayed jobs are still to be cancelled; try again shortly"),
            );
        }
        let jobs = schema::delayed_jobs_of(&self.read(), task, None, None, false).collect::<StoreResult<Vec<_>>>()?;
        jobs.iter().try_for_each(|job| self.cancel_job(job).map(drop))?;
        Ok(true)
    }

    /// Removes a job's row, and returns the input of its run.
    fn take_job(&mut self, job: &DelayedJob, namespace: &str) -> StoreResult<RunInput> {
        schema::delete_delayed_job(self.overlay, job);
        self.set_member(Some(RunSet::delayed(namespace)), job.id, false)?;
        self.update_job_counts(namespace, |counts| counts.delayed -= 1)?;
        self.update_task_counts(job.task, |counts| counts.delayed -= 1)?;
        let payload = if job.own_payload { schema::run_blob(&self.read(), job.id, RunBlob::Payload)? } else { None };
        let carried = Some(RunContext { trace: job.trace.clone(), ..RunContext::default() });
        let mut input = RunInput { id: Some(job.id), payload, carried, details: job.details(), ..RunInput::default() };
        input.retry_of = job.retry_of;
        input.workflow.starters.extend(job.caller.clone());
        Ok(input)
    }

    fn end_job(&mut self, task: TaskState, job: &DelayedJob, input: RunInput, state: RunState) -> ApplyResult<()> {
        self.end_unstarted(task, job.number, job.due_at, input, state)
    }

    /// Makes a run of a trigger, and ends it before it has started.
    pub(super) fn end_unstarted(
        &mut self,
        mut task: TaskState,
        number: u32,
        due_at: Timestamp,
        input: RunInput,
        state: RunState,
    ) -> ApplyResult<()> {
        let input = RunInput { takes_no_dedup_key: true, ..input };
        // A ledger entry is never in the future.
        let id = self.start_run(&mut task, due_at.min(self.time), due_at, Origin::Manual(number), true, &input)?.run;
        self.save_task(&task);
        let run = self.end_run(schema::required_live_run(&self.read(), id)?, state, &task.namespace)?;
        self.on_run_ended(task, &run, false)
    }
}
