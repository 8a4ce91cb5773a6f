//! Stops the steps of a workflow run after a cancel or a failure with `fail_fast`, and wakes them after a pause. Both
//! visit everything that is active, one step or item at a time.

use campanile_model::{Millis, Phase, ReadySteps, RunId, RunState, StepKey, StepSet, StepStage, StepState, Timestamp};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::ApplyError;
use crate::apply::notice::Notice;
use crate::error::StoreResult;

impl Driver<'_, '_> {
    /// Cancels the run: its steps stop, and then its undos and `finally` steps run. If those have begun or the steps
    /// are already stopping, this only ends a pause.
    pub fn cancel(&mut self, stop_by: Option<Timestamp>, reason: &str) {
        self.run.deadline = None;
        if std::mem::take(&mut self.run.paused) {
            self.is_paused = false;
            self.run.sweep = Some((0, 0));
        }
        if self.run.phase > Phase::Output || self.run.is_stopping() {
            return;
        }
        sometimes!(WorkflowCancelled);
        (self.run.outcome, self.run.error) = (Some(RunState::Cancelled), reason.to_owned());
        (self.run.phase, self.run.stop_by) = (Phase::Steps, stop_by);
        self.stop(StepState::Cancelled);
    }

    /// Stops everything, because the run itself has been ended.
    pub fn force(&mut self) {
        (self.run.forced, self.run.paused, self.run.stop_by, self.run.deadline) = (true, false, None, None);
        self.run.outcome = Some(RunState::Cancelled);
        if matches!(self.run.phase, Phase::Keeping | Phase::Output) {
            self.run.phase = Phase::Steps;
        }
        self.stop(StepState::Cancelled);
    }

    /// Starts to cancel what is active. Steps that have not started end in the state `unstarted`.
    pub fn stop(&mut self, unstarted: StepState) {
        self.run.unstarted.get_or_insert(unstarted);
        self.run.ready = ReadySteps::default();
        for set in [&mut self.run.ended, &mut self.run.changed, &mut self.run.evaluating] {
            *set = StepSet::default();
        }
        (self.run.counting, self.run.sweep) = (None, Some((0, 0)));
    }

    /// Visits the first active step or item from this position on.
    pub fn sweep(&mut self, (from, item): (u32, u32)) -> StoreResult<()> {
        self.run.sweep = None;
        let Some(step) = self.run.active.first_from(from) else { return Ok(()) };
        let (key, item) = (self.run.active_key(step), if step == from { item } else { 0 });
        let items = self.row(key)?.items.filter(|items| items.counts.running > 0 && item < items.started);
        let (key, next) =
            if items.is_some() { (StepKey::item(step, item), (step, item + 1)) } else { (key, (step + 1, 0)) };
        self.run.sweep = Some(next);
        let row = self.row(key)?;
        match (row.stage, row.run) {
            (StepStage::Waiting | StepStage::Ended(_), _) => {}
            (StepStage::Started, Some(run)) if self.run.is_stopping() => self.cancel_run(run)?,
            (StepStage::Started, Some(run)) if !row.owns_run => self.apply.notify(run, Notice::Resumed),
            (stage, _) if stage == StepStage::Items || !self.run.is_stopping() => self.run.changed.insert(step),
            (StepStage::Evaluating | StepStage::Evaluated, _) if self.run.unstarted == Some(StepState::Blocked) => {
                self.end(key, row, StepState::Blocked, "")?;
            }
            _ => self.end(key, row, StepState::Cancelled, "")?,
        }
        Ok(())
    }

    /// Cancels the run of a step. The step ends when that run does.
    pub fn cancel_run(&mut self, run: RunId) -> StoreResult<()> {
        let namespace = &self.run.context.namespace;
        let grace = self.run.stop_by.map_or(Millis(0), |stop_by| stop_by.since(self.apply.time));
        let result = if self.run.forced {
            self.apply.force_cancel_run(namespace, run)
        } else {
            self.apply.handle_stop_run(namespace, run, grace)
        };
        match result {
            // A run that has just ended is refused, and its notice is on its way.
            Ok(_) | Err(ApplyError::Rejected(_)) => Ok(()),
            Err(ApplyError::Failed(error)) => Err(error),
        }
    }
}
