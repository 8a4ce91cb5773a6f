//! Deletes a task that has more runs to cancel than one entry can take.
//!
//! The task is deleted at once, so it fires nothing and accepts no trigger. It keeps its name until its last run is
//! cancelled, so that nobody takes those runs for the work of a new task.

use campanile_model::{
    Code, DELAYED_STEP, DELETION_STEP, Millis, Reply, Rule, Run, RunState, TaskId, TaskName, TaskState, TaskStatus,
    limits,
};
use campanile_seam::{knob, sometimes};

use crate::apply::StateCache;
use crate::apply::context::{Apply, ApplyResult, reject};
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, Deletion};

/// How long a run of a closed task waits before it looks again. The deletion normally cancels it long before.
const CLOSED_POLL: Millis = Millis::from_mins(1);

impl Apply<'_> {
    /// Rejects a deletion that keeps the task's runs, if the task has work that cannot go on without it. Delayed jobs
    /// are left to [`Self::cancel_jobs_of`].
    pub fn check_nothing_discarded(&self, task: &TaskState) -> ApplyResult<()> {
        if !self.level().has(Rule::DeletionsSpareWork) {
            return Ok(());
        }
        match lookups::work_needing_task(&self.read(), task)? {
            Some(work) => {
                let message =
                    format!("the task has {work}; to discard that, delete it with runs=cancel (--cancel-runs)");
                reject(Code::RunLive, message)
            }
            None => Ok(()),
        }
    }

    /// Records a deletion that cancels runs, which closes the task.
    pub fn begin_deletion(&mut self, task: &TaskState) {
        schema::put_deletion(self.overlay, task.id, Deletion { checked_from: None });
        self.cached.closed_tasks.insert(task.id);
    }

    /// Returns whether a deletion is about to cancel the run, or one that it works for.
    pub fn is_closed(&self, run: &Run) -> StoreResult<bool> {
        let StateCache { closed_tasks, closed_namespaces, .. } = &*self.cached;
        if (closed_tasks.is_empty() && closed_namespaces.is_empty()) || !self.level().has(Rule::ClosingComesFirst) {
            return Ok(false);
        }
        let task = schema::task(&self.read(), run.task)?;
        let is_in_closed = task.is_some_and(|task| closed_namespaces.contains(&task.namespace));
        Ok(is_in_closed || lookups::works_for(&self.read(), run, |task| Ok(closed_tasks.contains(&task)))?)
    }

    /// Keeps a closed run from starting. It keeps its permit until it is cancelled, so that it admits no further run.
    pub fn hold_for_deletion(&mut self, run: Run) -> StoreResult<()> {
        self.wait_with_limits(run, RunState::Pending, CLOSED_POLL)
    }

    /// Returns whether cancelling all runs of a task takes several entries.
    pub fn has_many_runs(&self, task: &TaskState) -> StoreResult<bool> {
        if !self.level().has(Rule::RecordedDeletions) {
            return Ok(false);
        }
        let counts = schema::task_counts(&self.read(), task.id)?;
        Ok(counts.live > knob!(CancelsPerEntry, DELETION_STEP) as u64
            || counts.delayed > DELAYED_STEP as u64
            || task.lines > limits::LEDGER_LINES)
    }

    /// Returns the task with this name or id, for a command that would create it otherwise.
    pub fn task_to_replace(&self, name: &TaskName) -> ApplyResult<Option<TaskState>> {
        match schema::find_any_task(&self.read(), name)? {
            Some(task) if task.status != TaskStatus::Deleted => Ok(Some(task)),
            // Only a deletion in progress leaves the name to a deleted task.
            Some(task) if task.name == name.name => {
                let message =
                    format!("task {:?} is being deleted; its name is free when its runs are cancelled", task.name);
                reject(Code::Overloaded, message)
            }
            _ => Ok(None),
        }
    }

    /// Applies `ContinueDeletion`. Replies with the number of jobs and entries that it has passed, and with `Done` once
    /// the deletion is finished.
    pub fn continue_deletion(&mut self, id: TaskId) -> ApplyResult {
        let Some(Deletion { checked_from }) = schema::deletion(&self.read(), id)? else { return Ok(Reply::Done) };
        let step = knob!(CancelsPerEntry, DELETION_STEP);
        let task = schema::required_task(&self.read(), id)?;
        // Newest first, so that a run that ends lets no waiting run start.
        let read = self.read();
        let rows = schema::ledger_rows_before(&read, id, checked_from).take(step).collect::<StoreResult<Vec<_>>>()?;
        let one_shot_run = task.one_shot_run.filter(|_| rows.len() < step).map(|(_, run)| run);
        for run in rows.iter().filter_map(|(_, row)| row.run()).chain(one_shot_run) {
            if let Some(run) = schema::live_run(&self.read(), run)?
                && !self.stop_permit_holder(&run, &task)
            {
                self.force_cancel_run(&task.namespace, run.id)?;
            }
        }
        if let Some((last, _)) = rows.last() {
            schema::put_deletion(self.overlay, id, Deletion { checked_from: Some(*last) });
        }
        let read = self.read();
        let jobs = schema::delayed_jobs_of(&read, id, None, None, false).take(step - rows.len());
        let jobs = jobs.collect::<StoreResult<Vec<_>>>()?;
        jobs.iter().try_for_each(|job| self.cancel_job(job).map(drop))?;
        if rows.len() + jobs.len() == step {
            sometimes!(CancelledInParts);
            return Ok(Reply::Lines { done: step as u32 });
        }
        self.end_deletion(&task)?;
        Ok(Reply::Done)
    }

    /// Frees the name of a deleted task, if its deletion is in progress.
    pub fn end_deletion(&mut self, task: &TaskState) -> StoreResult<()> {
        if schema::deletion(&self.read(), task.id)?.is_some() {
            schema::delete_deletion(self.overlay, task.id);
            self.cached.closed_tasks.remove(&task.id);
            schema::delete_task_name(self.overlay, task);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use crate::apply::testing::*;

    fn job(delay: Option<Millis>) -> Command {
        let options = Some(Box::new(JobOptions { due: delay.map(Due::After), ..JobOptions::default() }));
        let namespace = "default".into();
        let what = RunSource::Task("a".into());
        let carried = RunContext::default();
        Command::StartRun(Box::new(StartRun { namespace, what, payload: None, carried, idempotency: None, options }))
    }

    fn with_backlog(spec: TaskSpec, waiting: usize, delayed: usize) -> (Machine, TaskId) {
        let mut m = Machine::new();
        let task = m.create("a", spec, None);
        m.run_all([vec![job(None); waiting], vec![job(Some(Millis::from_secs(60))); delayed]].concat());
        (m, task)
    }

    /// Returns the number of steps.
    fn finish(m: &mut Machine, task: TaskId) -> usize {
        1 + std::iter::repeat_with(|| m.run(Command::ContinueDeletion { task }))
            .take_while(|reply| *reply != Reply::Done)
            .count()
    }

    #[test]
    fn a_task_with_a_backlog_takes_no_work_and_keeps_its_name_until_all_is_cancelled() {
        let (mut m, task) = with_backlog(queue_task(), DELETION_STEP + 1, DELAYED_STEP + 1);
        let stale = DeleteTask { task: named("a"), if_version: Some(2), cancel_runs: true, only_closes: false };
        assert_eq!(code(&m.run(Command::DeleteTask(stale))), Some(Code::VersionMismatch));
        assert_eq!(m.view().deletions().unwrap(), []);

        assert_eq!(code(&m.delete("a", true)), None);
        assert_eq!(m.view().deletions().unwrap(), [task]);
        assert_eq!(code(&m.run(job(None))), Some(Code::TaskNotFound));
        assert_eq!(code(&m.put("a", queue_task(), None)), Some(Code::Overloaded));
        assert_eq!(m.run(Command::ExpireTask { task, max_lines: 9 }), Reply::Done);
        assert_eq!(m.view().task_being_deleted(&named("a")).unwrap().map(|task| task.id), Some(task));

        assert_eq!(finish(&mut m, task), 2);
        let view = m.view();
        assert_eq!((view.counts().unwrap().live_runs, view.job_counts("default").unwrap().delayed), (0, 0));
        assert_eq!(view.task_being_deleted(&named("a")).unwrap(), None);
        let new = m.create("a", queue_task(), None);
        let run = m.trigger("a");
        assert_eq!(finish(&mut m, task), 1, "a late step does nothing");
        assert_eq!((m.get_run(run).task, m.get_run(run).state), (new, RunState::Pending));
    }

    #[test]
    fn a_job_that_comes_due_during_the_deletion_does_not_start() {
        let (mut m, _) = with_backlog(queue_task(), 0, DELAYED_STEP + 1);
        m.delete("a", true);
        m.now = at(60);
        let timers = m.view().delay_timers(Timestamp::MIN, 1).unwrap();
        m.run(Command::StartDelayed { timers: timers.clone() });
        assert_eq!(m.get_run(timers[0].job.unwrap()).state, RunState::Cancelled);
    }

    #[test]
    fn the_deletion_sends_no_run_that_waited_for_a_limit() {
        let concurrency = Some(Concurrency { key: "k".into(), limit: 1 });
        let (mut m, task) = with_backlog(TaskSpec { concurrency, ..manual_task() }, DELETION_STEP + 2, 0);
        m.delete("a", true);
        while m.view().deletions().unwrap() == [task] {
            m.run(Command::ContinueDeletion { task });
            assert_eq!(m.ready_attempts(), []);
        }
        assert_eq!(m.view().counts().unwrap().live_runs, 0);
    }
}
