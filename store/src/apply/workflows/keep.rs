//! Ends those steps of a retry at once that would end as they did in the run that it retries.
//!
//! Before any step starts, results are copied from the roots down. A step is considered only when all its needs are
//! kept. What this leaves out goes into the chain's record: see [`super::carry`].

use campanile_model::{CompiledStep, Earlier, Items, RunId, StepKey, StepRow, StepStage, StepState, WorkflowRun};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::chains::Chains;
use crate::error::StoreResult;
use crate::schema::{self, StepValue};

impl Driver<'_, '_> {
    /// See [`Self::keep_step`].
    pub fn copy_if_alike(&mut self, step: u32) -> StoreResult<()> {
        let Some((source, earlier, old)) = self.earlier_step(step)? else { return Ok(()) };
        let key = StepKey::whole(step);
        let from = StepKey::whole(earlier);
        let mut row = self.row(key)?;
        let result = schema::step_row(&self.apply.read(), source.id, from)?;
        let has_undone_items = old.for_each.is_some()
            && schema::step_row(&self.apply.read(), source.id, from.own_undo())? != StepRow::default();
        let definition = self.definition(step)?;
        let found = Earlier { run: &source, step: &old, row: &result };
        if row.is_rejected
            || has_undone_items
            || !self.run.ends_alike(definition.numbered(step), found, self.apply.level())
        {
            return Ok(());
        }
        let copied = row.items.map_or(0, |items| items.started);
        if result.items.is_some_and(|items| copied < items.started) {
            let from = StepKey::item(earlier, copied);
            let to = StepKey::item(step, copied);
            let item = schema::step_row(&self.apply.read(), source.id, from)?;
            let item = self.copy_row(&source, &old, from, item, to)?.unwrap_or_default();
            self.put_row(to, &item);
            row.items = Some(Items { started: copied + 1, ..Items::default() });
            self.run.changed.insert(step);
            self.put_row(key, &row);
            return Ok(());
        }
        let Some(mut copy) = self.copy_row(&source, &old, from, result, key)? else { return Ok(()) };
        sometimes!(StepKept);
        self.run.kept += 1;
        copy.history.newest_before = row.history.newest_before;
        if (copy.items.is_some() || old.signal().is_some())
            && let Some(input) = schema::step_value(&self.apply.read(), source.id, from, StepValue::Input)?
        {
            self.put_value(key, StepValue::Input, &input);
        }
        self.end_as_kept(key, copy)
    }

    /// Returns the row for a copy of an ended step or item, or `None` if the step's result has not stayed as it was.
    fn copy_row(
        &mut self,
        source: &WorkflowRun,
        old: &CompiledStep,
        from: StepKey,
        row: StepRow,
        to: StepKey,
    ) -> StoreResult<Option<StepRow>> {
        let mut copy = StepRow { kept: true, owns_run: false, resumes: None, carried_items: 0, ..row.clone() };
        if row.stage.state() == StepState::Skipped {
            copy.record = Default::default();
            copy.work = Default::default();
            copy.history = Default::default();
        } else if row.items.is_some() {
            copy.record = row.carried_record(old);
            copy.record.is_sealed |= self.run.chain.is_some_and(|chain| chain.seals);
        } else {
            let mut found = Chains(&self.apply.read()).recorded(source, old, from, &row)?;
            if !found.keep_in(&self.run, row.stage.state(), self.apply.level()) && from.item_index().is_none() {
                return Ok(None);
            }
            if !row.stands() {
                // A signal or a round that has failed `fail_unless` has an output too.
                self.copy_output(source.id, from, &row, to)?;
            }
            self.mark_undone(&found.row, false)?;
            self.adopt(source.id, from, found, to, &mut copy)?;
        }
        Ok(Some(copy))
    }

    /// Copies the output of a step of `run`, if it has one.
    pub fn copy_output(&mut self, run: RunId, from: StepKey, row: &StepRow, to: StepKey) -> StoreResult<()> {
        if row.output_bytes.max(row.record.output_bytes) > 0
            && let Some(output) = schema::step_value(&self.apply.read(), run, from, StepValue::Output)?
        {
            self.put_value(to, StepValue::Output, &output);
        }
        Ok(())
    }

    pub fn end_as_kept(&mut self, key: StepKey, copy: StepRow) -> StoreResult<()> {
        let waiting = StepRow { stage: StepStage::Waiting, ..copy.clone() };
        self.end(key, waiting, copy.stage.state(), copy.detail.clone())?;
        // The copy keeps its own times.
        self.put_row(key, &copy);
        Ok(())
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
