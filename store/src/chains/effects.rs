//! Finds made work that a retry must not pass over: no undo takes it back, and other work would take its place.

use campanile_model::{
    CompiledStep, Join, Level, NumberedStep, Plan, Rule, StepKey, StepRow, StepSet, StepState, StopReason, WorkflowRun,
};

use super::reader::Chains;
use crate::error::StoreResult;
use crate::schema;

/// What becomes of a step whose place other work has taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replaced {
    /// It keeps its failure.
    Failed,
    /// It is skipped, because another step was first.
    Lost,
    /// The retry stops for the step with this number.
    Stop(u32, StopReason),
}

/// Returns whether a person has asked to try a step again. Below level 20, any rejection counts as that.
fn is_asked_for(run: &WorkflowRun, number: u32, level: Level) -> bool {
    let is_named = run.retry.as_ref().is_some_and(|retry| retry.from.contains(number));
    let is_implied = run.recovery.was_rejected && !level.has(Rule::GuardsOutlastRejections);
    is_named || is_implied || run.recovery.options.repeats_within(number)
}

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

    /// Returns what the retry `run` does instead of trying a step again, if other work has taken its place.
    ///
    /// For example, `invoice` was made because `card` had failed. To charge the card now would make the customer pay twice.
    /// `number` is the step's in `run`, and `earlier` is the same in `source`.
    pub fn plan_replaced(
        self,
        run: &WorkflowRun,
        number: u32,
        source: &WorkflowRun,
        earlier: u32,
        level: Level,
    ) -> StoreResult<Option<Replaced>> {
        let step = schema::compiled_step(self.0, run.version(), number)?;
        if !step.does_work() || is_asked_for(run, number, level) {
            return Ok(None);
        }
        if step.races {
            return Ok(self.has_lost_race(run, source, earlier, level)?.then_some(Replaced::Lost));
        }
        if !step.optional {
            return self.stop_for_fallback(run, source, earlier, level);
        }
        let only_conditions = run.repeats_optional();
        if !self.has_failed(source, earlier)?
            || !self.is_relied_on(source, earlier, |later| later.may_read(&step.name, only_conditions))?
        {
            return Ok(None);
        }
        let old = schema::compiled_step(self.0, source.version(), earlier)?;
        let mut plan = Plan::Keep;
        for (_, found) in self.records(source, old.numbered(earlier))? {
            plan = plan.max(self.plan_failure(&found.row)?);
        }
        Ok(Some(if let Plan::Stop(reason) = plan { Replaced::Stop(number, reason) } else { Replaced::Failed }))
    }

    /// Like [`Self::plan_replaced`], for an item whose failure its step tolerates. `row` has the item's record.
    ///
    /// The retry of a run that has succeeded is a request to try such items again. Its dry run refuses it if necessary.
    pub fn plan_replaced_item(
        self,
        run: &WorkflowRun,
        step: NumberedStep<'_>,
        source: &WorkflowRun,
        row: &StepRow,
        level: Level,
    ) -> StoreResult<Option<Plan>> {
        if !step.tolerates_failures()
            || !row.has_failed()
            || is_asked_for(run, step.number, level)
            || run.repeats_optional()
        {
            return Ok(None);
        }
        let Some(earlier) = schema::step_number(self.0, source.version(), &step.name)? else { return Ok(None) };
        let is_replaced = self.is_relied_on(source, earlier, |later| later.may_read(&step.name, false))?
            && !self.has_failed(source, earlier)?;
        is_replaced.then(|| self.plan_failure(row)).transpose()
    }

    /// Keeps a failure that other work has replaced, unless it may have left an effect of its own.
    fn plan_failure(self, row: &StepRow) -> StoreResult<Plan> {
        let latest = row.record.latest.filter(|_| row.record.holds_latest && !row.stands());
        let child = latest.map(|id| self.workflow(self.newest(id)?.0)).transpose()?.flatten();
        let is_in_doubt = child.as_ref().map_or(Ok(row.work.is_in_doubt().into()), |child| self.doubts(child))? > 0;
        Ok(match child {
            Some(child) if child.has_undos && child.must_undo() => Plan::Stop(StopReason::UndoReplaced(child.id)),
            _ if is_in_doubt => Plan::Stop(StopReason::DoubtReplaced),
            _ => Plan::Keep,
        })
    }

    /// Returns whether a step before `join: first` has had no effect, while a rival has a result that the retry keeps.
    fn has_lost_race(self, run: &WorkflowRun, source: &WorkflowRun, earlier: u32, level: Level) -> StoreResult<bool> {
        if self.may_have_effect(source, earlier)? {
            return Ok(false);
        }
        let successors = schema::step_edges(self.0, source.version(), earlier)?.successors;
        for race in successors.iter().filter(|next| next.join == Join::First) {
            for name in schema::step_edges(self.0, source.version(), race.step)?.needs {
                let old = schema::step_number(self.0, source.version(), &name)?;
                let Some((old, new)) = old.zip(schema::step_number(self.0, run.version(), &name)?) else { continue };
                let rival = schema::compiled_step(self.0, source.version(), old)?;
                let records = self.records(source, rival.numbered(old))?;
                let has_won = !records.is_empty() && records.iter().all(|(_, found)| found.row.stands());
                if has_won && !is_asked_for(run, new, level) && self.may_have_effect(source, old)? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Stops before a step that is not optional, if its success would leave out work that its failure has led to.
    fn stop_for_fallback(
        self,
        run: &WorkflowRun,
        source: &WorkflowRun,
        earlier: u32,
        level: Level,
    ) -> StoreResult<Option<Replaced>> {
        let successors = schema::step_edges(self.0, source.version(), earlier)?.successors;
        for next in successors.iter().filter(|next| !matches!(next.join, Join::All | Join::Strict)) {
            let name = schema::compiled_step(self.0, source.version(), earlier)?.name;
            let later = schema::compiled_step(self.0, source.version(), next.step)?;
            let Some(number) = schema::step_number(self.0, run.version(), &later.name)? else { continue };
            if !later.may_read(&name, true) || !self.has_failed(source, earlier)? {
                continue;
            }
            if self.doubts_of(source, next.step)? > 0 {
                return Ok(Some(Replaced::Stop(number, StopReason::DoubtDropped)));
            }
            let is_accepted = run.recovery.options.keep.contains(number) || is_asked_for(run, number, level);
            if !is_accepted && later.undo.is_none() && self.may_have_effect(source, next.step)? {
                return Ok(Some(Replaced::Stop(number, StopReason::MadeDropped)));
            }
        }
        Ok(None)
    }

    /// Returns whether a step or one of its items has an effect, or is in doubt.
    fn may_have_effect(self, run: &WorkflowRun, number: u32) -> StoreResult<bool> {
        let step = schema::compiled_step(self.0, run.version(), number)?;
        for (_, found) in self.records(run, step.numbered(number))? {
            if found.row.work.is_in_doubt() || self.has_effect(&step, &found.row)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a step failed when it last ran, in this run or an earlier one.
    pub fn has_failed(self, run: &WorkflowRun, number: u32) -> StoreResult<bool> {
        let step = schema::compiled_step(self.0, run.version(), number)?;
        let rows: Vec<StepRow> = self.records(run, step.numbered(number))?.into_iter().map(|(_, it)| it.row).collect();
        let tolerated = step.for_each.as_ref().map_or(0, |for_each| for_each.max_failures as usize);
        Ok(match schema::step_row(self.0, run.id, StepKey::whole(number))?.stage.state() {
            StepState::Succeeded | StepState::Skipped => false,
            // Its expressions may have failed. If it has results, a plan has stopped it.
            StepState::Failed if !rows.iter().any(StepRow::stands) => true,
            _ => rows.iter().filter(|row| row.has_failed()).count() > tolerated,
        })
    }

    /// Returns whether a later step that `reads` this one has run, and it or a step behind it may have an effect.
    pub fn is_relied_on(
        self,
        run: &WorkflowRun,
        number: u32,
        reads: impl Fn(&CompiledStep) -> bool,
    ) -> StoreResult<bool> {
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
                if relies || reads(&step) {
                    for (_, found) in self.records(run, step.numbered(next.step))? {
                        relies |= found.row.work.run.is_some();
                        if found.row.work.is_in_doubt() || self.has_effect(&step, &found.row)? {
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
