//! How a retry that began below level 17 keeps the results of items and child workflows: from the run before it alone,
//! and only for the same list or payload. Nothing here may change.

use campanile_model::{Json, Phase, RetrySource, Run, StepKey, StepRow, StepSet, StepState};

use crate::apply::workflows::driver::Driver;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};

impl Driver<'_, '_> {
    /// Keeps the result of an item if it succeeded in the run that is retried. Returns whether it did.
    pub fn keep_item(&mut self, key: StepKey, row: &StepRow) -> StoreResult<bool> {
        let Some((source, step)) = self.run.retry.as_ref().zip(row.resumes) else { return Ok(false) };
        let run = source.run;
        let earlier = StepKey { step, ..key };
        if schema::step_row(&self.apply.read(), run, earlier)?.stage.state() != StepState::Succeeded {
            return Ok(false);
        }
        let copy = self.copy(run, earlier, key)?;
        self.end_as_kept(key, copy).map(|()| true)
    }

    /// Returns the finished run of this step in the workflow run that is retried.
    pub fn earlier_run(&self, key: StepKey, row: &StepRow) -> StoreResult<Option<Run>> {
        let Some((source, step)) = self.run.retry.as_ref().zip(row.resumes) else { return Ok(None) };
        let read = self.apply.read();
        let earlier = schema::step_row(&read, source.run, StepKey { step, ..key })?.run;
        Ok(earlier.map(|run| schema::finished_run(&read, run)).transpose()?.flatten())
    }

    /// Returns the source for retrying a child workflow from its failed steps, if its rows still exist.
    pub fn legacy_retry_source(
        &self,
        earlier: Option<&Run>,
        payload: Option<&Json>,
    ) -> StoreResult<Option<RetrySource>> {
        let Some(run) = earlier.map(|run| run.id) else { return Ok(None) };
        let read = self.apply.read();
        if schema::run_blob(&read, run, RunBlob::Payload)?.as_ref() != payload {
            return Ok(None);
        }
        let earlier = schema::workflow_run(&read, run)?.filter(|earlier| earlier.phase == Phase::Done);
        let source = |version| RetrySource { run, version, from: StepSet::default(), repeats_optional: false };
        Ok(earlier.map(|earlier| source(earlier.context.version)))
    }
}
