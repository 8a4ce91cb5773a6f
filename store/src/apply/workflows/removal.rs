//! Removes the steps of a finished workflow run, and their runs. Retention removes the run itself afterwards.

use campanile_model::{Millis, Phase, Rule, Run, RunId, RunState, TaskState};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::Apply;
use crate::apply::notice::Notice;
use crate::chains::Chains;
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema;

/// The rows that one unit of work removes.
const ROWS_PER_WORK: u32 = 4;

impl Apply<'_> {
    /// Returns whether a finished run still has steps, and if so starts to remove them. Retention is told when they are
    /// gone. Steps stay while they are being stopped, while a retry reads them, or while a step of another
    /// run holds them.
    pub fn has_steps_to_remove(&mut self, run: &Run, task: &TaskState, task_expires: bool) -> StoreResult<bool> {
        let workflow = if run.is_workflow() { schema::workflow_run(&self.read(), run.id)? } else { None };
        let Some(mut workflow) = workflow else { return self.is_kept_for_journal(run, task, task_expires) };
        if workflow.phase >= Phase::Done
            && workflow.readers == 0
            && workflow.holders == 0
            && (task_expires || !Chains(&self.read()).may_be_continued(run, self.level())?)
            && (task_expires || !Chains(&self.read()).is_needed_for_undos(run)?)
        {
            self.expire_with_steps(run, task)?;
            self.stop_keeping_events(&mut workflow)?;
            workflow.phase = workflow.phase.max(Phase::Removing { task_expires });
            schema::put_workflow_run(self.overlay, &workflow);
            self.notify(run.id, Notice::Wake);
        }
        Ok(true)
    }
}

impl Driver<'_, '_> {
    /// Removes the finished run of a step that has a `target`.
    pub fn remove_owned_run(&mut self, run: Option<RunId>) -> StoreResult<()> {
        let Some(run) = run else { return Ok(()) };
        let run = schema::required_finished_run(&self.apply.read(), run)?;
        self.apply.remove_run(&run, &self.run.context.namespace)
    }

    /// Lets the failed run of a step still be replayed, if this run has tolerated the failure and has stayed as it was.
    fn detach(&mut self, step: u32, run: RunId) -> StoreResult<()> {
        let is_tolerated = self.has(Rule::WorkRecords)
            && self.run.outcome == Some(RunState::Succeeded)
            && self.apply.newest_retry(self.run.id)?.0 == self.run.id
            && !self.definition(step)?.races;
        if is_tolerated && let Some(mut run) = self.apply.newest_retry(run)?.1.filter(|run| run.state.is_finished()) {
            run.details.is_detached = true;
            schema::put_finished_run(self.apply.overlay, &run);
        }
        Ok(())
    }

    /// Removes rows for up to `max_work` units of work, and the run's own row last. Returns the work done.
    pub fn remove_rows(mut self, task_expires: bool, max_work: u32) -> StoreResult<u32> {
        let max = (max_work * ROWS_PER_WORK) as usize;
        let rows = schema::removable_step_rows(&self.apply.read(), self.run.id, max)?;
        let count = rows.len();
        for row in rows {
            self.remove_owned_run(row.owned_run)?;
            self.release_child(row.held_run)?;
            row.failed_run.map_or(Ok(()), |(step, run)| self.detach(step, run))?;
            self.apply.overlay.delete(schema::STEPS, row.key);
        }
        let task = self.run.context.task;
        if count == max {
            self.save(true);
        } else {
            sometimes!(WorkflowRemoved);
            schema::delete_workflow_run(self.apply.overlay, self.run.id);
            if task_expires {
                self.apply.arm_expiry(task, Millis(0))
            } else {
                self.apply.emit(Effect::TrimDue { task })
            }
        }
        Ok((count as u32).div_ceil(ROWS_PER_WORK))
    }
}
