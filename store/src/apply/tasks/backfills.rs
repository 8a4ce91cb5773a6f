//! Starts, advances and cancels backfills. Each run is a manual run that is scheduled for a past occurrence.
//!
//! The occurrences are fixed when the backfill starts. A step reads the progress and the pace from the state, so a
//! repeated or late step starts no run twice, and none too early.

use campanile_model::{
    BACKFILL_STEP, Backfill, Backfills, Code, Overlap, Reply, Rule, StartBackfill, TaskId, TaskName, TaskState,
    WorkCause, limits,
};
use campanile_seam::knob;

use super::history::push_bounded;
use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::apply::runs::RunInput;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::{lookups, schema};

/// How far a backfill may fall behind its rate and still catch up, in microseconds.
const SLACK_MICROS: i64 = 100_000;
/// How long a backfill waits after a run was rejected, for example by a quota, in microseconds.
const BLOCKED_MICROS: i64 = 1_000_000;

/// How many runs in a row may wait for the delay that one run of a backfill has caused to pass.
const DELAYED_RUNS: u8 = 16;

impl Apply<'_> {
    pub fn start_backfill(&mut self, start: &StartBackfill) -> ApplyResult {
        let StartBackfill { task: name, expected, from, to, times, left_out, rate, author, idempotency, covered } =
            start;
        self.check_namespace(&name.namespace)?;
        if let Some(reply) = self.stored_reply(&name.namespace, idempotency.as_ref())? {
            return Ok(reply);
        }
        let mut task = self.existing_task(name)?;
        self.check_may_backfill(&task)?;
        if (task.id, task.history.backfills) != *expected || times.last().is_some_and(|last| *last >= self.time) {
            return reject(Code::Conflict, "the task changed while the backfill was being prepared; try again");
        }
        task.history.backfills += 1;
        if let Some((version, decided_until, covered)) = covered
            && (*version, *decided_until) == (task.version, task.decided_until)
        {
            task.details.covered.clone_from(covered);
        }
        let backfill = Backfill {
            id: task.history.backfills,
            from: *from,
            to: *to,
            rate: *rate,
            author: author.clone(),
            created_at: self.time,
            total: times.len() as u32,
            left_out: *left_out,
            started: 0,
            deduplicated: 0,
            reached: None,
            ended_at: times.is_empty().then_some(self.time),
        };
        let mut backfills = schema::backfills(&self.read(), task.id)?;
        push_bounded(&mut backfills.0, backfill, limits::BACKFILLS_KEPT);
        schema::put_backfills(self.overlay, task.id, &backfills);
        if !times.is_empty() {
            schema::put_backfill_times(self.overlay, task.id, times.clone());
            let now = self.micros();
            schema::put_backfill_timer(self.overlay, &task, now);
            self.emit(Effect::BackgroundWork);
        }
        self.save_task(&task);
        let reply = Reply::Lines { done: task.history.backfills };
        self.store_reply(&name.namespace, idempotency.as_ref(), &reply)?;
        Ok(reply)
    }

    /// Returns the [`campanile_model::RunDetails::may_delay`] of a new run that waits its turn because of a backfill, or 0
    /// if the task's `overlap` decides. Such a run is neither skipped nor cancelled, and cancels nothing.
    pub fn backfill_delay(&self, task: &TaskState) -> StoreResult<u8> {
        let may_wait = matches!(task.overlap, Overlap::Skip | Overlap::BufferOne | Overlap::CancelOther)
            && task.history.backfills > 0
            && task.live.len() < knob!(TrackedRuns, limits::TRACKED_RUNS)
            && self.level().has(Rule::SeparateBackfills);
        let Some((first, last)) = task.live.first().zip(task.live.last()).filter(|_| may_wait) else { return Ok(0) };
        // A backfill starts a run only while none is live.
        if schema::required_live_run(&self.read(), *first)?.is_backfill() {
            return Ok(DELAYED_RUNS);
        }
        Ok(schema::required_live_run(&self.read(), *last)?.details.may_delay.saturating_sub(1))
    }

    fn check_may_backfill(&self, task: &TaskState) -> ApplyResult<()> {
        let running = schema::backfill_timers(&self.read(), Some(&task.namespace))?;
        if running.iter().any(|timer| timer.task == task.id) {
            let id = task.history.backfills;
            return reject(
                Code::BackfillRunning,
                format!("backfill {id} of the task is running; wait for it or cancel it"),
            );
        }
        if running.len() >= limits::BACKFILLS {
            let message = format!("the namespace has {} backfills running, which is the limit", running.len());
            return reject(Code::QuotaExceeded, message);
        }
        Ok(())
    }

    fn micros(&self) -> i64 {
        self.time.as_millis().saturating_mul(1000)
    }

    /// Starts the runs that the backfill's rate allows now, and replies with their number.
    pub fn advance_backfill(&mut self, id: TaskId) -> ApplyResult {
        let Some(task) = schema::task(&self.read(), id)? else { return Ok(Reply::Lines { done: 0 }) };
        let timer = schema::backfill_timer(&self.read(), &task)?.filter(|timer| timer.due_at() <= self.time);
        let mut backfills = schema::backfills(&self.read(), id)?;
        let (Some(timer), Some(backfill)) = (timer, backfills.0.last_mut()) else {
            return Ok(Reply::Lines { done: 0 });
        };
        let times = schema::backfill_times(&self.read(), id)?;
        let now = self.micros();
        let interval = (backfill.rate.interval_nanos() / 1000) as i64;
        let mut next = timer.next_micros.max(now - SLACK_MICROS);
        let before = backfill.handled();
        self.caller = backfill.author.as_ref().map(|author| author.name.clone());
        for at in times.into_iter().skip(before as usize).take(knob!(BackfillStep, BACKFILL_STEP)) {
            let task = schema::required_task(&self.read(), id)?;
            if next > now || lookups::backfill_waits(&self.read(), self.level(), &task)? {
                break;
            }
            let mut input = RunInput { scheduled_at: Some(at), ..RunInput::default() };
            let cause = WorkCause::Backfill { id: backfill.id, created_at: backfill.created_at, at };
            input.details.occurrence = self.derived_id(id, cause);
            // All days have the key of the live schedule, and would drop each other and its occurrences.
            input.takes_no_dedup_key = self.level().has(Rule::SeparateBackfills);
            match self.start_manual_run(task, &input) {
                Ok(Reply::Deduplicated(_)) => backfill.deduplicated += 1,
                Ok(_) => backfill.started += 1,
                Err(ApplyError::Rejected(_)) => {
                    next = now + BLOCKED_MICROS;
                    break;
                }
                Err(failed) => return Err(failed),
            }
            backfill.reached = Some(at);
            next = next.saturating_add(interval);
        }
        self.caller = None;
        let done = backfill.handled() - before;
        if backfill.handled() == backfill.total {
            self.end_backfill(&task, backfills);
        } else {
            schema::put_backfill_timer(self.overlay, &task, next);
            schema::put_backfills(self.overlay, id, &backfills);
        }
        Ok(Reply::Lines { done })
    }

    /// Stops a backfill from starting more runs. Cancelling one that has ended changes nothing.
    pub fn cancel_backfill(&mut self, name: &TaskName, id: u32) -> ApplyResult {
        let task = self.existing_task(name)?;
        let backfills = schema::backfills(&self.read(), task.id)?;
        match backfills.0.iter().find(|backfill| backfill.id == id).map(|backfill| backfill.ended_at) {
            None => return reject(Code::BackfillNotFound, format!("task {:?} has no backfill {id}", name.name)),
            Some(None) => self.end_backfill(&task, backfills),
            Some(Some(_)) => self.is_repeated = true,
        }
        Ok(Reply::Done)
    }

    /// Cancels the backfill of a task that is being deleted, if one is running.
    pub fn stop_backfill(&mut self, task: &TaskState) -> StoreResult<()> {
        if task.history.backfills > 0 && schema::backfill_timer(&self.read(), task)?.is_some() {
            self.end_backfill(task, schema::backfills(&self.read(), task.id)?);
        }
        Ok(())
    }

    fn end_backfill(&mut self, task: &TaskState, mut backfills: Backfills) {
        backfills.0.last_mut().into_iter().for_each(|backfill| backfill.ended_at = Some(self.time));
        schema::put_backfills(self.overlay, task.id, &backfills);
        schema::delete_backfill_progress(self.overlay, task);
    }
}
