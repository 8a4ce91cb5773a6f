//! Moves a workflow run through its phases, and ends it.

use campanile_model::{AttemptResult, Phase, RunState, StepKey, StepRow, StepState};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::ApplyError;
use crate::error::StoreResult;
use crate::schema;

impl Driver<'_, '_> {
    /// Moves on if the current phase has nothing left to do. Returns whether it did.
    pub fn next_phase(&mut self) -> StoreResult<bool> {
        match self.run.phase {
            Phase::Keeping => self.run.phase = Phase::Steps,
            _ if !self.run.active.is_empty() || !self.run.ready.is_empty() => return Ok(false),
            _ if self.run.forced => self.finish()?,
            _ if self.run.token.is_none() => return Ok(false),
            Phase::Steps if self.run.outcome.is_none() && self.run.graph.has_output => self.run.phase = Phase::Output,
            Phase::Steps => self.begin_undo(),
            Phase::Undo(Some(step)) if !self.is_paused => self.undo(step)?,
            Phase::Undo(None) => {
                (self.run.phase, self.run.ready) = (Phase::Finally, self.run.graph.finally_roots.clone());
            }
            Phase::Finally => self.finish()?,
            Phase::Output | Phase::Undo(_) | Phase::Done | Phase::Removing { .. } => return Ok(false),
        }
        Ok(true)
    }

    /// Decides the outcome of the steps, and lists the undos unless they have succeeded.
    pub fn begin_undo(&mut self) {
        let has_succeeded = *self.run.outcome.get_or_insert(RunState::Succeeded) == RunState::Succeeded;
        (self.run.phase, self.run.stop_by) = (Phase::Undo(self.run.graph.first_undo.filter(|_| !has_succeeded)), None);
    }

    fn undo(&mut self, step: u32) -> StoreResult<()> {
        self.run.phase = Phase::Undo(self.definition(step)?.next_undo);
        if self.row(StepKey::whole(step))?.stage.state() == StepState::Succeeded {
            sometimes!(StepUndone);
            self.activate(StepKey::undo(step), StepRow::default())?;
        }
        Ok(())
    }

    /// Ends the run, unless it has been ended already.
    fn finish(&mut self) -> StoreResult<()> {
        (self.run.phase, self.run.paused) = (Phase::Done, false);
        self.release_retry_source()?;
        self.apply.set_interests(&self.run, false)?;
        let Some(mut run) = schema::live_run(&self.apply.read(), self.run.id)? else { return Ok(()) };
        let state = self.run.outcome.unwrap_or(RunState::Succeeded);
        let result = match state {
            RunState::Succeeded => AttemptResult::Succeeded,
            RunState::Cancelled => AttemptResult::Cancelled,
            _ => AttemptResult::Failed,
        };
        sometimes!(WorkflowSucceeded, state == RunState::Succeeded);
        self.apply.record_attempt(&mut run, result, None, self.run.error.clone());
        let task = schema::required_task(&self.apply.read(), run.task)?;
        let run = self.apply.end_run(run, state, &task.namespace)?;
        match self.apply.on_run_ended(task, &run, false) {
            Ok(()) | Err(ApplyError::Rejected(_)) => Ok(()),
            Err(ApplyError::Failed(error)) => Err(error),
        }
    }
}
