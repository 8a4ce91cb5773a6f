//! Corrects the waits of a workflow run when log time is set back.

use campanile_model::{ActionKind, Millis, Phase, Run, StepStage};

use super::driver::Driver;
use crate::apply::context::Apply;
use crate::apply::correction::Correction;
use crate::{StoreResult, schema};

/// A timeout that is this close to the wrong time has passed by it, and its step is only polling.
const POLL_MAX: Millis = Millis::from_secs(5);

impl Apply<'_> {
    /// Starts and ends nothing. `run` must still have its wrong times.
    pub fn correct_workflow(&mut self, run: &Run, clock: Correction) -> StoreResult<()> {
        let workflow = if run.is_workflow() { schema::workflow_run(&self.read(), run.id)? } else { None };
        let Some(mut workflow) = workflow else { return Ok(()) };
        let cleanup_by = workflow.cleanup_by;
        workflow.deadline = workflow.deadline.map(|deadline| clock.restart(deadline, run.fired_at));
        let limits = [&mut workflow.stop_by, &mut workflow.cleanup_by];
        limits.into_iter().flatten().for_each(|limit| clock.shift(limit));
        let ended_at = run.finished_at.unwrap_or(clock.wrong);
        workflow.events.kept_until = workflow.events.kept_until.map(|until| clock.restart(until, ended_at));
        let has_work = workflow.wake_at.take().is_some() && workflow.phase != Phase::Done;
        let mut driver = Driver::new(self, workflow);
        for (until, key) in schema::step_timers(&driver.apply.read(), run.id)? {
            let mut row = driver.row(key)?;
            let is_absolute = matches!(driver.definition(key.step)?.action.kind, ActionKind::SleepUntil);
            let start = match row.stage {
                _ if Some(until) == cleanup_by => None,
                StepStage::Sleeping if is_absolute => Some(clock.now),
                StepStage::Sleeping => row.started_at,
                StepStage::Delayed => None,
                _ => row.started_at.filter(|_| until.millis_from(clock.wrong).unsigned_abs() > POLL_MAX.0),
            };
            driver.set_timer(key, &mut row, Some(clock.restart(until, start.unwrap_or(clock.wrong))));
            row.started_at.iter_mut().for_each(|at| clock.clamp(at));
            driver.put_row(key, &row);
        }
        driver.save(has_work);
        Ok(())
    }
}
