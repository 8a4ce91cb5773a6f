//! Steps whose task has `dedup`. Several steps may then share the result of one run, of which one step owns the undo.
//!
//! A result is undone only by the last step that needs it: an owner whose run fails hands it to a step that still does.

use campanile_model::{Dedup, Rule, RunId, RunState, StepKey, StepRow, StepState, WorkflowRun};

use super::driver::Driver;
use crate::apply::notice::RunResult;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema;

/// The most steps that a run lists as sharing its result. With more, the result is never undone.
const MAX_SHARERS: usize = 64;

impl Driver<'_, '_> {
    /// Makes a deduplicated step end with the run that holds the key.
    pub fn wait_for_holder(&mut self, key: StepKey, row: StepRow, holder: RunId) -> StoreResult<()> {
        match lookups::run(&self.apply.read(), holder)? {
            None => self.end(key, row, StepState::Failed, format!("run {holder} holds its dedup key, and was removed")),
            Some(run) if run.state.is_finished() => {
                let result = RunResult::of(&self.apply.read(), &run)?;
                self.end_with(key, row, result)
            }
            Some(mut run) => {
                run.flow.iter_mut().for_each(|flow| flow.flow.is_followed = true);
                schema::put_live_run(self.apply.overlay, &run);
                schema::put_step_waiter(self.apply.overlay, holder, self.run.id, key);
                self.add_starters_to(holder)
            }
        }
    }

    /// Makes the starters of this run starters of a workflow run that it waits for.
    fn add_starters_to(&mut self, holder: RunId) -> StoreResult<()> {
        if let Some(mut holder) =
            schema::workflow_run(&self.apply.read(), holder)?.filter(|_| self.has(Rule::Approvals))
        {
            let starters = &mut holder.context.starters;
            for starter in &self.run.context.starters {
                starters.extend((!starters.contains(starter)).then(|| starter.clone()));
            }
            schema::put_workflow_run(self.apply.overlay, &holder);
        }
        Ok(())
    }

    /// Notes that a step takes the result of another caller's run. Returns false if that result is being undone.
    pub fn share_result(&mut self, key: StepKey, holder: RunId) -> StoreResult<bool> {
        let Some(mut run) = schema::finished_run(&self.apply.read(), holder)? else { return Ok(true) };
        if !run.details.is_undone && run.details.sharers.len() < MAX_SHARERS {
            run.details.sharers.push((self.run.id, key));
            schema::put_finished_run(self.apply.overlay, &run);
        }
        Ok(!run.details.is_undone)
    }

    /// Hands the result of a step or an item to a step of another run that needs it, and returns whether there was one.
    pub fn hand_over(&mut self, key: StepKey, row: &StepRow) -> StoreResult<bool> {
        let holder = row.record.latest.filter(|_| row.record.dedup.is_some() && row.record.is_own());
        let holder = holder.map(|run| schema::finished_run(&self.apply.read(), run)).transpose()?.flatten();
        let sharers = holder.map(|run| run.details.sharers.clone()).unwrap_or_default();
        let mut is_needed = sharers.len() == MAX_SHARERS;
        for (id, to) in sharers.into_iter().filter(|(id, _)| *id != self.run.id) {
            let Some(mut run) = schema::workflow_run(&self.apply.read(), id)? else {
                is_needed = true;
                break;
            };
            if self.is_failing(&run)? {
                continue;
            }
            let mut step = schema::step_row(&self.apply.read(), id, to)?;
            if step.record.is_shared {
                step.record.is_shared = false;
                step.record.dedup = row.record.dedup.clone();
                run.has_undos = true;
                schema::put_step_row(self.apply.overlay, id, to, &step);
                schema::put_workflow_run(self.apply.overlay, &run);
            }
            is_needed = true;
            break;
        }
        // The row of a step with items says whether any of them is shared.
        for key in [key, StepKey::whole(key.step)].into_iter().filter(|_| is_needed) {
            let mut row = self.row(key)?;
            row.record.is_shared = true;
            self.put_row(key, &row);
        }
        Ok(is_needed)
    }

    /// Returns whether a run, or one above it, has stopped needing the results of its steps.
    fn is_failing(&self, run: &WorkflowRun) -> StoreResult<bool> {
        let fails = |run: &WorkflowRun| run.outcome.is_some_and(|outcome| outcome != RunState::Succeeded);
        for id in &run.ancestors {
            if *id == self.run.id || schema::workflow_run(&self.apply.read(), *id)?.as_ref().is_some_and(fails) {
                return Ok(true);
            }
        }
        Ok(fails(run))
    }

    /// Records whether the undo of a step or an item has begun, so that no further step takes its result.
    pub fn mark_undone(&mut self, row: &StepRow, is_undone: bool) -> StoreResult<()> {
        let holder = row.record.latest.filter(|_| row.record.dedup.is_some() && row.record.is_own());
        if let Some(mut run) = holder.map(|run| schema::finished_run(&self.apply.read(), run)).transpose()?.flatten() {
            run.details.is_undone = is_undone;
            schema::put_finished_run(self.apply.overlay, &run);
        }
        Ok(())
    }

    /// Frees the key of a step or an item that has been undone, so that its work can be done again.
    pub fn free_key(&mut self, row: &StepRow) -> StoreResult<()> {
        let held = row.record.latest.zip(row.record.dedup.as_ref()).filter(|_| row.record.is_own());
        held.map_or(Ok(()), |(run, key)| self.apply.free_key_of(run, &self.run.context.namespace, key))
    }

    /// Frees a key for an undo if another undo holds it. Each undo is for another result, so none is a duplicate.
    pub fn free_key_of_undo(&mut self, dedup: &Dedup) -> StoreResult<()> {
        let namespace = &self.run.context.namespace;
        let Some((_, holder)) = self.apply.dedup_holder(namespace, dedup, self.apply.time)? else { return Ok(()) };
        let run = lookups::run(&self.apply.read(), holder.run)?;
        if run.is_none_or(|run| run.step().is_some_and(|link| link.key.is_undo())) {
            self.apply.free_key_of(holder.run, namespace, &dedup.key)?;
        }
        Ok(())
    }
}
