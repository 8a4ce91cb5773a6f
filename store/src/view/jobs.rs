//! Reads delayed jobs, and the counts of jobs.

use campanile_model::{
    CALLBACK_LABEL, DelayTimer, DelayedJob, IdempotencyRow, JobCounts, Json, Run, RunId, RunState, TaskCounts,
    TaskState, Timestamp,
};

use super::{Page, RunQuery, View};
use crate::error::StoreResult;
use crate::schema::{self, RunPosition};
use crate::{dead_letters, lookups};

/// Starts a cursor that is among a task's delayed jobs. No ledger key starts with it, because it is no partition.
const DELAYED_CURSOR: u8 = u8::MAX;

impl View {
    /// Like [`Self::run`], but also finds a delayed job: see [`Run::is_delayed`].
    pub fn run_or_delayed(&self, id: RunId) -> StoreResult<Option<Run>> {
        lookups::run_or_delayed(self.read(), id)
    }

    /// Reads at most `max` timers of delayed jobs from `from` on, soonest first.
    pub fn delay_timers(&self, from: Timestamp, max: usize) -> StoreResult<Vec<DelayTimer>> {
        schema::delay_timers(self.read(), from).take(max).collect()
    }

    /// Reads at most `max` of a task's delayed jobs after a due time and id, soonest first.
    pub fn delayed_jobs_of(
        &self,
        task: &TaskState,
        after: Option<RunPosition>,
        max: usize,
    ) -> StoreResult<Vec<DelayedJob>> {
        schema::delayed_jobs_of(self.read(), task.id, after, None, false).take(max).collect()
    }

    /// Like [`Self::runs_of`], but begins with the task's delayed jobs, the latest first.
    pub fn runs_and_jobs_of(&self, task: &TaskState, query: &RunQuery) -> StoreResult<Page<Run>> {
        let before = match query.after.as_deref() {
            _ if query.state.is_some_and(|state| state != RunState::Pending) => return self.runs_of(task.id, query),
            None => None,
            Some([DELAYED_CURSOR, position @ ..]) if let (&[at, id], []) = position.as_chunks() => {
                Some((Timestamp::from_millis(i64::from_be_bytes(at)), RunId(u64::from_be_bytes(id))))
            }
            Some(_) => return self.runs_of(task.id, query),
        };
        let jobs = schema::delayed_jobs_of(self.read(), task.id, None, before, true).take(query.max);
        let mut items = jobs.map(|job| Ok(job?.to_run(task))).collect::<StoreResult<Vec<_>>>()?;
        if let Some(last) = items.get(query.max - 1) {
            let next =
                [&[DELAYED_CURSOR][..], &last.due_at.as_millis().to_be_bytes(), &schema::run_key(last.id)].concat();
            return Ok(Page { items, next: Some(next) });
        }
        let rest =
            self.runs_of(task.id, &RunQuery { state: query.state, after: None, max: query.max - items.len() })?;
        items.extend(rest.items);
        Ok(Page { items, next: rest.next })
    }

    pub fn task_counts(&self, task: &TaskState) -> StoreResult<TaskCounts> {
        schema::task_counts(self.read(), task.id)
    }

    pub fn job_counts(&self, namespace: &str) -> StoreResult<JobCounts> {
        schema::job_counts(self.read(), namespace)
    }

    /// Returns whether a finished run failed or was cancelled, and nobody has retried or purged it since.
    pub fn awaits_retry(&self, namespace: &str, run: &Run) -> StoreResult<bool> {
        match dead_letters::queue_of(run, self.level()) {
            Some(queue) => self.is_dead_letter(namespace, queue, run.id),
            None if run.state == RunState::Cancelled => Ok(dead_letters::is_open_cancellation(run)),
            None => Ok(schema::failure(self.read(), namespace, run)?.is_some()),
        }
    }
}

impl View {
    /// Returns whether an idempotency key stops a repeat at `now`.
    pub fn is_key_in_use(&self, row: &IdempotencyRow, now: Timestamp) -> StoreResult<bool> {
        crate::lookups::is_key_in_use(self.read(), row, now, self.level())
    }

    /// Returns the payload that the retry of a run has, unless that is its task's.
    pub fn retry_payload(&self, run: &Run, task: &TaskState) -> StoreResult<Option<Json>> {
        crate::lookups::retry_payload(self.read(), run, task, self.level())
    }

    /// Describes the work for which a deletion that keeps the task's runs is refused.
    pub fn work_needing_task(&self, task: &TaskState) -> StoreResult<Option<String>> {
        let delayed = schema::task_counts(self.read(), task.id)?.delayed;
        let work = crate::lookups::work_needing_task(self.read(), task)?;
        Ok(work.or_else(|| (delayed > 0).then(|| "delayed jobs".to_owned())))
    }

    /// Returns the run whose end a callback's run reports.
    pub fn reported_run(&self, run: &Run) -> StoreResult<Option<RunId>> {
        let spec = if run.details.is_counted { None } else { self.run_spec(run)? };
        Ok(spec.and_then(|spec| spec.labels.get(CALLBACK_LABEL)?.parse().ok()))
    }

    /// Returns whether a deletion is about to cancel a run of this namespace.
    pub fn is_closed(&self, run: &Run, namespace: &str) -> StoreResult<bool> {
        if self.namespace(namespace)?.is_some_and(|row| row.closing) {
            return Ok(true);
        }
        crate::lookups::works_for(self.read(), run, |task| Ok(schema::deletion(self.read(), task)?.is_some()))
    }
}
