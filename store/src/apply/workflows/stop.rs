//! Stops the steps of a workflow run after a cancel or a failure with `fail_fast`, and wakes them after a pause. Both
//! visit everything that is active, one step or item at a time.

use campanile_model::{
    Millis, Phase, ReadySteps, Rule, RunId, RunState, StepKey, StepRow, StepSet, StepStage, StepState, Timestamp,
    limits,
};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::ApplyError;
use crate::apply::notice::Notice;
use crate::error::StoreResult;
use crate::schema;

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
        self.run.outcome = Some(RunState::Cancelled);
        self.run.error = reason.to_owned();
        self.run.phase = Phase::Steps;
        self.run.stop_by = stop_by;
        self.stop(StepState::Cancelled);
    }

    /// Stops the run like a cancel. From level 17 on that is a failure, and an earlier failure stays in its error.
    pub fn pass_deadline(&mut self) {
        let was_stopping = self.run.is_stopping();
        let earlier = self.run.error.clone();
        self.cancel(None, "the run's deadline passed");
        if self.has(Rule::StepDeadlines) && !was_stopping {
            let error =
                if earlier.is_empty() { self.run.error.clone() } else { format!("{}; {earlier}", self.run.error) };
            self.run.outcome = None;
            self.fail(error);
        }
    }

    /// Stops everything, because the run itself has been ended.
    pub fn force(&mut self) {
        self.run.forced = true;
        self.run.paused = false;
        self.run.stop_by = None;
        self.run.deadline = None;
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
        for set in [&mut self.run.ended, &mut self.run.changed, &mut self.run.evaluating, &mut self.run.held_back] {
            *set = StepSet::default();
        }
        self.run.counting = None;
        self.run.sweep = Some((0, 0));
    }

    /// Visits the first active step or item from this position on.
    pub fn sweep(&mut self, from: u32, item: u32) -> StoreResult<()> {
        self.run.sweep = None;
        let Some(step) = self.run.active.first_from(from) else { return Ok(()) };
        let key = self.run.active_key(step);
        let item = if step == from { item } else { 0 };
        let items = self.row(key)?.items.filter(|items| items.counts.running > 0 && item < items.started);
        let (key, next) =
            if items.is_some() { (StepKey::item(step, item), (step, item + 1)) } else { (key, (step + 1, 0)) };
        self.run.sweep = Some(next);
        let mut row = self.row(key)?;
        match (row.stage, row.run) {
            (StepStage::Waiting | StepStage::Ended(_), _) => {}
            (StepStage::Started, Some(run)) if self.run.is_stopping() => {
                // A child that is stopping already ignores a cancel, and a pause may have held its own children.
                if !row.owns_run && self.has(Rule::ResumeWhileStopping) {
                    self.apply.notify(run, Notice::Resumed);
                }
                self.stop_run(key, row, run)?;
            }
            (StepStage::Started, Some(run)) if !row.owns_run => self.apply.notify(run, Notice::Resumed),
            (StepStage::Delayed, _) if row.until.is_none() && !self.run.is_stopping() => {
                self.set_timer(key, &mut row, Some(self.apply.time));
                self.put_row(key, &row);
            }
            (stage, _) if stage == StepStage::Items || !self.run.is_stopping() => self.run.changed.insert(step),
            (StepStage::Evaluating | StepStage::Evaluated, _) if self.run.unstarted == Some(StepState::Blocked) => {
                self.end(key, row, StepState::Blocked, "")?;
            }
            _ => self.end(key, row, StepState::Cancelled, "")?,
        }
        Ok(())
    }

    /// Returns whether a run is a webhook that has been stopped, and whose answer is awaited.
    pub fn is_stopping_webhook(&self, run: RunId) -> StoreResult<bool> {
        Ok(schema::live_run(&self.apply.read(), run)?.is_some_and(|run| run.is_stopping_webhook()))
    }

    fn keeps_others_waiting(&self) -> StoreResult<bool> {
        let read = self.apply.read();
        let Some(run) = schema::live_run(&read, self.run.id)? else { return Ok(false) };
        Ok(self.apply.keeps_others_waiting(&run, &schema::required_task(&read, run.task)?))
    }

    /// Stops the run of a step. The step ends when that run does.
    ///
    /// From level 17 on, an attempt gets time to end: a webhook's answer says whether it had its effect, and no undo or
    /// `finally` step may overtake a worker, nor may a run that waits for this one.
    pub fn stop_run(&mut self, key: StepKey, mut row: StepRow, id: RunId) -> StoreResult<()> {
        let now = self.apply.time;
        let graph = &self.run.graph;
        let mut grace = self.run.stop_by.map_or(Millis(0), |stop_by| stop_by.since(now));
        let mut is_forced = self.run.forced || self.is_out_of_time();
        let has_cleanup = graph.first_undo.is_some() || graph.all_steps > graph.steps || !self.run.ancestors.is_empty();
        if !is_forced
            && self.has(Rule::StepDeadlines)
            && let Some(mut run) = schema::live_run(&self.apply.read(), id)?
        {
            let is_sent = run.state == RunState::Running && run.work.is_none() && !run.is_parent();
            if grace == Millis(0) && (is_sent || has_cleanup || self.keeps_others_waiting()?) && !run.is_workflow() {
                grace = limits::STOP_WITHIN;
            }
            if let Some(flow) = run.flow.as_mut().filter(|_| is_sent) {
                let by = *flow.cancelled_by.get_or_insert(now.saturating_add(grace));
                is_forced = by <= now;
                if !is_forced {
                    schema::put_live_run(self.apply.overlay, &run);
                    self.set_timer(key, &mut row, Some(by));
                    self.put_row(key, &row);
                    return Ok(());
                }
            } else if self.run.cleanup_by.is_some() {
                self.set_timer(key, &mut row, self.run.cleanup_by);
                self.put_row(key, &row);
            }
        }
        let namespace = &self.run.context.namespace;
        let result = if is_forced {
            self.apply.force_cancel_run(namespace, id)
        } else {
            self.apply.handle_stop_run(namespace, id, grace)
        };
        match result {
            // A run that has just ended is refused, and its notice is on its way.
            Ok(_) | Err(ApplyError::Rejected(_)) => Ok(()),
            Err(ApplyError::Failed(error)) => Err(error),
        }
    }
}
