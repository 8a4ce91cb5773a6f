//! Moves a workflow run through its phases, and ends it.

use campanile_model::{AttemptResult, Phase, Rule, RunState, StepKey, StepState, WorkflowRun, limits, text};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::ApplyError;
use crate::apply::runs::AttemptReport;
use crate::error::StoreResult;
use crate::schema;

/// The error of a run that has undone the results of its chain.
const ONLY_UNDOES: &str = "the run only undid the results of earlier runs";

impl Driver<'_, '_> {
    /// Moves on if the current phase has nothing left to do. Returns whether it did.
    pub fn next_phase(&mut self) -> StoreResult<bool> {
        match self.run.phase {
            _ if let Some(carrying) = self.run.carrying.take() => self.carry(carrying)?,
            Phase::Keeping if self.run.only_undoes() && !self.run.is_stopping() => self.cancel(None, ONLY_UNDOES),
            Phase::Keeping if self.run.recovery.undoes_first && !self.run.is_stopping() => {
                if self.run.token.is_none() {
                    return Ok(false);
                }
                self.run.phase = Phase::Undo(self.run.graph.first_undo);
                self.limit_cleanup();
            }
            Phase::Keeping => self.run.phase = Phase::Steps,
            _ if !self.run.active.is_empty() || !(self.run.ready.is_empty() || self.run.recovery.undoes_first) => {
                return Ok(false);
            }
            _ if self.run.forced => self.finish()?,
            _ if self.run.token.is_none() => return Ok(false),
            Phase::Steps if self.run.outcome.is_none() && self.run.graph.has_output => self.run.phase = Phase::Output,
            Phase::Steps => self.begin_undo(),
            Phase::Undo(_) if self.is_paused && self.run.undoing.is_some() => return Ok(false),
            Phase::Undo(_) if let Some(undoing) = self.run.undoing => self.undo_next_item(undoing)?,
            Phase::Undo(Some(step)) if !self.is_paused => self.undo_step(step)?,
            Phase::Undo(None) if self.run.recovery.undoes_first => self.end_first_undos(),
            Phase::Undo(None) if self.run.only_undoes() => self.finish()?,
            Phase::Undo(None) => {
                self.run.phase = Phase::Finally;
                self.run.ready = self.run.graph.finally_roots.clone();
                self.limit_cleanup();
            }
            Phase::Finally => self.finish()?,
            Phase::Output | Phase::Undo(_) | Phase::Done | Phase::Removing { .. } => return Ok(false),
        }
        Ok(true)
    }

    /// Lets the steps start, if the undos that had to come first have succeeded.
    fn end_first_undos(&mut self) {
        self.run.phase = Phase::Steps;
        self.run.cleanup_by = None;
        self.run.recovery.undoes_first = false;
        if self.run.recovery.is_cancelled {
            self.cancel(None, WorkflowRun::CANCELLED);
        } else if self.run.failed_undos > 0 {
            self.fail("an undo had to succeed before the steps could start".to_owned());
            self.stop(StepState::Blocked);
        }
    }

    /// Decides the outcome of the steps, and lists the undos unless they have succeeded.
    pub fn begin_undo(&mut self) {
        let has_succeeded = *self.run.outcome.get_or_insert(RunState::Succeeded) == RunState::Succeeded;
        self.run.phase = Phase::Undo(self.run.graph.first_undo.filter(|_| !has_succeeded));
        self.run.stop_by = None;
        self.run.recovery.undoes_first = false;
        self.run.has_succeeded_steps = has_succeeded && self.run.ancestors.is_empty() && self.has(Rule::SuccessesStay);
        self.run.has_undos &= has_succeeded || self.run.failed_undos > 0;
        self.limit_cleanup();
    }

    fn limit_cleanup(&mut self) {
        self.run.cleanup_by = self.run.graph.cleanup_timeout.map(|timeout| self.apply.time.saturating_add(timeout));
    }

    /// Returns whether a run with a dedup key leaves results that another run with the key would make again.
    fn has_standing_work(&mut self) -> StoreResult<bool> {
        let policy = schema::finished_run(&self.apply.read(), self.run.id)?.and_then(|run| run.flow.0);
        if policy.is_none_or(|policy| policy.flow.dedup.is_none()) {
            return Ok(false);
        }
        for step in 0..self.run.graph.steps {
            let row = self.row(StepKey::whole(step))?;
            let has_made_items = row.items.is_some_and(|items| items.counts.succeeded > 0);
            if (row.stands() || has_made_items || row.record.holds_latest) && self.definition(step)?.does_work() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Ends the run, unless it has been ended already.
    fn finish(&mut self) -> StoreResult<()> {
        // Force may have cut the undos short.
        self.run.has_undos |=
            self.has(Rule::CompleteUndos) && self.run.forced && matches!(self.run.phase, Phase::Undo(_));
        self.run.phase = Phase::Done;
        self.run.paused = false;
        self.run.undoing = None;
        self.release_retry_source()?;
        self.apply.set_interests(&self.run, false)?;
        self.keep_events_for_retry()?;
        if self.run.failed_undos > 0 && self.run.outcome != Some(RunState::Succeeded) && !self.run.forced {
            let cause = text::shorten(std::mem::take(&mut self.run.error), limits::ERROR_BYTES / 2 - 2);
            self.run.error = if self.run.only_undoes() {
                self.run.undo_error.clone()
            } else {
                format!("{cause}; {}", self.run.undo_error)
            };
            self.run.outcome = Some(RunState::Failed);
        }
        let state = self.run.outcome.unwrap_or(RunState::Succeeded);
        self.apply.count_doubts(&mut self.run)?;
        let has_failed = state != RunState::Succeeded && !self.run.has_succeeded_steps;
        let owes_undo = self.run.has_records() && self.run.has_undos && (self.run.failed_undos > 0 || has_failed);
        let Some(mut run) = schema::live_run(&self.apply.read(), self.run.id)? else {
            return self.apply.show_unsettled(&self.run, owes_undo);
        };
        run.details.in_doubt = self.run.recovery.in_doubt;
        run.details.owes_undo = owes_undo;
        let result = match state {
            RunState::Succeeded => AttemptResult::Succeeded,
            RunState::Cancelled => AttemptResult::Cancelled,
            _ => AttemptResult::Failed,
        };
        sometimes!(WorkflowSucceeded, state == RunState::Succeeded);
        self.apply.record_attempt(&mut run, result, AttemptReport::error(self.run.error.clone()));
        let task = schema::required_task(&self.apply.read(), run.task)?;
        let run = self.apply.end_run(run, state, &task.namespace)?;
        let has_made_work = run.state == RunState::Failed && self.has_standing_work()?;
        self.apply.free_key_of_failure(&run, has_made_work)?;
        match self.apply.on_run_ended(task, &run, false) {
            Ok(()) | Err(ApplyError::Rejected(_)) => Ok(()),
            Err(ApplyError::Failed(error)) => Err(error),
        }
    }
}
