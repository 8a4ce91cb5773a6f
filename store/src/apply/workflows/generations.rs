//! Chooses between the current rules of retries and those of a run that began below level 18, which has no work records.

use campanile_model::{CompiledStep, Json, Plan, StepKey, StepRow, WorkRecord, WorkflowRun};

use super::driver::Driver;
use crate::apply::notice::RunResult;
use crate::error::StoreResult;

impl Driver<'_, '_> {
    /// Keeps the result of a step whose needs are all kept, if it can. Copies at most one item at a time.
    pub fn keep_step(&mut self, step: u32) -> StoreResult<()> {
        if self.run.has_records() { self.copy_if_alike(step) } else { self.legacy_keep_step(step) }
    }

    /// Copies the record of a step, or of its first item from `position` on. Returns the position of the next item.
    pub fn carry_step(&mut self, step: u32, position: u32) -> StoreResult<Option<u32>> {
        match &self.run.retry {
            _ if self.run.has_records() => self.carry_record(step, position),
            Some(source) if !source.from.contains(step) => {
                self.legacy_carry_step(source.run, source.version, step, position)
            }
            _ => Ok(None),
        }
    }

    /// Decides about work that would start with this payload. Also returns the record that it has once it has started.
    pub fn plan_start(
        &mut self,
        key: StepKey,
        row: &mut StepRow,
        step: &CompiledStep,
        payload: Option<&Json>,
    ) -> StoreResult<(Plan, WorkRecord)> {
        if self.run.has_records() {
            return self.plan_from_record(key, row, step, payload);
        }
        let is_kept = self.takes_earlier_result(key, row, step.action(key.is_undo()), payload)?;
        Ok((if is_kept { Plan::Keep } else { Plan::Run }, row.work))
    }

    /// Notes how the run of a step, an item or an undo has ended. Returns whether a step's `retry` may repeat it.
    pub fn note_result(
        &mut self,
        key: StepKey,
        row: &mut StepRow,
        result: &RunResult,
        child: Option<&WorkflowRun>,
    ) -> StoreResult<bool> {
        if self.run.has_records() {
            return self.record_result(key, row, result, child);
        }
        Ok(child.is_none_or(|child| !child.has_unknown_undo))
    }
}
