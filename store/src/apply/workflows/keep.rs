//! Copies the results that a retry keeps from the run that it retries.
//!
//! Before any step starts, results are copied from the roots down. A step is considered only when all its needs are
//! kept, so the descendants of a step that runs again all run again too.

use campanile_model::{Items, Phase, RetrySource, RunId, StepKey, StepRow, StepSet, StepStage, StepState};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::error::StoreResult;
use crate::schema::{self, StepValue};

impl Driver<'_, '_> {
    /// Keeps the result of a step whose needs are all kept, if it can. Copies at most one item at a time.
    pub fn keep_step(&mut self, step: u32) -> StoreResult<()> {
        let Some(source) = self.run.retry.as_ref().filter(|source| !source.from.contains(step)) else { return Ok(()) };
        let (run, version, repeats_optional) = (source.run, source.version, source.repeats_optional);
        let definition = self.definition(step)?;
        let read = self.apply.read();
        let Some(earlier) = schema::step_number(&read, (self.run.context.task, version), &definition.name)? else {
            return Ok(());
        };
        if schema::step_row(&read, run, StepKey::undo(earlier))?.stage.state() == StepState::Succeeded {
            return Ok(());
        }
        let (key, result) = (StepKey::whole(step), schema::step_row(&read, run, StepKey::whole(earlier))?);
        let mut row = self.row(key)?;
        let is_kept = match result.stage.state() {
            StepState::Succeeded | StepState::Skipped => true,
            StepState::Failed => definition.optional && !repeats_optional,
            _ => false,
        };
        let copied = row.items.map_or(0, |items| items.started);
        if !is_kept {
            row.resumes = Some(earlier);
        } else if result.items.is_some_and(|items| copied < items.started) {
            let item = self.copy(run, StepKey::item(earlier, copied), StepKey::item(step, copied))?;
            self.put_row(StepKey::item(step, copied), &item);
            row.items = Some(Items { started: copied + 1, ..Items::default() });
            self.run.changed.insert(step);
        } else {
            sometimes!(StepKept);
            self.run.kept += 1;
            let copy = self.copy(run, StepKey::whole(earlier), key)?;
            return self.end_as_kept(key, copy);
        }
        self.put_row(key, &row);
        Ok(())
    }

    /// Keeps the result of an item if it succeeded in the run that is retried. Returns whether it did.
    pub fn keep_item(&mut self, key: StepKey, row: &StepRow) -> StoreResult<bool> {
        let Some((source, step)) = self.run.retry.as_ref().zip(row.resumes) else { return Ok(false) };
        let (run, earlier) = (source.run, StepKey { step, ..key });
        if schema::step_row(&self.apply.read(), run, earlier)?.stage.state() != StepState::Succeeded {
            return Ok(false);
        }
        let copy = self.copy(run, earlier, key)?;
        self.end_as_kept(key, copy).map(|()| true)
    }

    /// Copies the output of `from` in `run` to `to`, and returns the row for it.
    fn copy(&mut self, run: RunId, from: StepKey, to: StepKey) -> StoreResult<StepRow> {
        let row = schema::step_row(&self.apply.read(), run, from)?;
        if row.output_bytes > 0
            && let Some(output) = schema::step_value(&self.apply.read(), run, from, StepValue::Output)?
        {
            self.put_value(to, StepValue::Output, &output);
        }
        Ok(StepRow { kept: true, owns_run: false, resumes: None, ..row })
    }

    fn end_as_kept(&mut self, key: StepKey, copy: StepRow) -> StoreResult<()> {
        let waiting = StepRow { stage: StepStage::Waiting, ..copy.clone() };
        self.end(key, waiting, copy.stage.state(), copy.detail.clone())?;
        // The copy keeps its own times.
        self.put_row(key, &copy);
        Ok(())
    }

    /// Returns the source for retrying a child workflow from its failed steps, if its rows still exist.
    pub fn retry_source(&self, run: RunId) -> StoreResult<Option<RetrySource>> {
        let earlier = schema::workflow_run(&self.apply.read(), run)?.filter(|earlier| earlier.phase == Phase::Done);
        let source = |version| RetrySource { run, version, from: StepSet::default(), repeats_optional: false };
        Ok(earlier.map(|earlier| source(earlier.context.version)))
    }

    /// Lets retention remove the run that this run retries.
    pub fn release_retry_source(&mut self) -> StoreResult<()> {
        let source = self.run.retry.as_ref().map(|source| schema::workflow_run(&self.apply.read(), source.run));
        if let Some(mut source) = source.transpose()?.flatten() {
            source.readers -= 1;
            schema::put_workflow_run(self.apply.overlay, &source);
        }
        Ok(())
    }
}
