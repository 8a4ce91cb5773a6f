//! Finds made work that a retry must not pass over: no undo takes it back, and other work would take its place.

use campanile_model::{CompiledStep, Plan, StepKey, StepRow, StepSet, StepState, StopReason, WorkState, WorkflowRun};

use super::reader::Chains;
use crate::error::StoreResult;
use crate::schema;

impl Chains<'_> {
    /// Returns whether the work of a step or an item has had an effect that stands, also in part.
    pub fn has_effect(self, step: &CompiledStep, row: &StepRow) -> StoreResult<bool> {
        if row.record.is_shared || !step.does_work() || step.action.repeat.is_some() {
            return Ok(false);
        }
        match row.record.latest.map(|id| self.newest(id)).transpose()?.and_then(|(_, run)| run) {
            Some(run) if let Some(child) = self.workflow(run.id)? => self.has_results(&child),
            // A durable function that has failed keeps the steps that it has made.
            Some(run) if run.details.journal.is_some() && !run.has_given_up() => Ok(true),
            _ => Ok(row.stands()),
        }
    }

    /// Returns what the retry `run` does instead of trying an optional step again, if a result relies on its failure.
    ///
    /// For example, `invoice` was made because `card` had failed. To charge the card now would make the customer pay twice.
    /// `number` is the step's in `run`, and `earlier` is the same in `source`.
    pub fn plan_failure(
        self,
        run: &WorkflowRun,
        number: u32,
        source: &WorkflowRun,
        earlier: u32,
    ) -> StoreResult<Option<Plan>> {
        let Some(retry) = &run.retry else { return Ok(None) };
        let step = schema::compiled_step(self.0, run.version(), number)?;
        let is_asked_for = retry.from.contains(number) || run.recovery.options.repeats_within(number);
        let was_rejected = run.recovery.was_rejected;
        if !step.optional || step.races || !step.does_work() || is_asked_for || was_rejected {
            return Ok(None);
        }
        if !self.has_failed(source, earlier)? || !self.is_relied_on(source, earlier, retry.repeats_optional)? {
            return Ok(None);
        }
        let is_in_doubt = self.doubts_of(source, earlier)? > 0;
        Ok(Some(if is_in_doubt { Plan::Stop(StopReason::DoubtReplaced) } else { Plan::Keep }))
    }

    /// Returns whether a step failed when it last ran, in this run or an earlier one.
    fn has_failed(self, run: &WorkflowRun, number: u32) -> StoreResult<bool> {
        let step = schema::compiled_step(self.0, run.version(), number)?;
        let rows: Vec<StepRow> = self.records(run, step.numbered(number))?.into_iter().map(|(_, it)| it.row).collect();
        let is_failure =
            |row: &&StepRow| !row.stands() && row.work.run.is_some() && row.work.state != WorkState::Undone;
        let tolerated = step.for_each.as_ref().map_or(0, |for_each| for_each.max_failures as usize);
        Ok(match schema::step_row(self.0, run.id, StepKey::whole(number))?.stage.state() {
            StepState::Succeeded | StepState::Skipped => false,
            // Its expressions may have failed. If it has results, a plan has stopped it.
            StepState::Failed if !rows.iter().any(StepRow::stands) => true,
            _ => rows.iter().filter(is_failure).count() > tolerated,
        })
    }

    /// Returns whether a later step has read this one and has run, and it or a step behind it has an effect.
    /// With `only_conditions`, a step counts only if it decided by what it read.
    fn is_relied_on(self, run: &WorkflowRun, number: u32, only_conditions: bool) -> StoreResult<bool> {
        let name = schema::compiled_step(self.0, run.version(), number)?.name;
        let mut seen = [StepSet::default(), StepSet::default()];
        let mut open = vec![(number, false)];
        while let Some((need, is_behind_reader)) = open.pop() {
            for next in schema::step_edges(self.0, run.version(), need)?.successors {
                let seen = &mut seen[usize::from(is_behind_reader)];
                if seen.contains(next.step) {
                    continue;
                }
                seen.insert(next.step);
                let step = schema::compiled_step(self.0, run.version(), next.step)?;
                let mut relies = is_behind_reader;
                if relies || step.may_read(&name, only_conditions) {
                    for (_, found) in self.records(run, step.numbered(next.step))? {
                        relies |= found.row.work.run.is_some();
                        if self.has_effect(&step, &found.row)? {
                            return Ok(true);
                        }
                    }
                }
                open.push((next.step, relies));
            }
        }
        Ok(false)
    }
}
