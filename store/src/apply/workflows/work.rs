//! Asks the plan about each step, item and undo that is about to start, and keeps its record.

use std::collections::BTreeMap;

use campanile_model::{
    CompiledStep, EventKey, InputChange, Json, Phase, Plan, Rule, StepKey, StepPart, StepRow, StepState, StopReason,
    WorkFacts, WorkKind, WorkRecord, WorkState, WorkflowRun, plan,
};
use campanile_seam::sometimes;

use super::driver::Driver;
use super::events::add_events;
use super::graph::LOST;
use crate::apply::notice::RunResult;
use crate::chains::{Chains, Replaced};
use crate::error::StoreResult;
use crate::schema::{self, RunBlob, StepValue};

impl Driver<'_, '_> {
    /// See [`Self::plan_start`].
    pub fn plan_from_record(
        &mut self,
        key: StepKey,
        row: &mut StepRow,
        step: &CompiledStep,
        payload: Option<&Json>,
    ) -> StoreResult<(Plan, WorkRecord)> {
        let uses_payload = payload.is_none() && (step.does_work() || key.is_undo());
        let input = if uses_payload { self.run.recovery.payload } else { EventKey::of(payload) };
        if let Some(holder) = row.record.latest.filter(|_| row.record.stands && row.record.is_shared)
            && !self.share_result(key, holder)?
        {
            self.drop_result(row)?;
        }
        let run = if row.rounds > 0 { row.work.run } else { Some(self.run.input_run(step.numbered(key.step), row)) };
        let work = self.describe_work(key, row, step, input)?;
        let is_child = work.kind == WorkKind::Child;
        let moved = Chains(&self.apply.read()).plan_moved(&self.run, key.step, step.action(key.is_undo()), row)?;
        let is_redirected = self.has(Rule::GuardedResults)
            && Chains(&self.apply.read()).is_redirected(&self.run, step, key.is_undo(), row)?;
        let moved = moved.or(is_redirected.then_some(Plan::Stop(StopReason::DoubtRedirected)));
        let planned = moved.unwrap_or_else(|| if is_child && row.rounds > 0 { Plan::Run } else { plan(work) });
        match planned {
            Plan::Keep if !is_child => row.history.is_stale = false,
            Plan::KeepStale => {
                row.history.is_stale = true;
                row.history.accepted = work.is_accepted.then_some(input);
            }
            Plan::Run if row.stands() && !is_child => self.drop_result(row)?,
            Plan::Run => row.work.id = None,
            _ => {}
        }
        if row.work.is_in_doubt() && !is_child {
            return Ok((planned, row.work));
        }
        let since = if key.is_undo() { Some(self.run.id) } else { row.work.since };
        Ok((planned, WorkRecord { state: WorkState::NotMade, id: row.work.id, input: Some(input), run, since }))
    }

    fn describe_work(
        &self,
        key: StepKey,
        row: &StepRow,
        step: &CompiledStep,
        input: EventKey,
    ) -> StoreResult<WorkFacts> {
        let read = self.apply.read();
        let action = step.action(key.is_undo());
        let mut work = if key.is_undo() || row.history.is_resent {
            let is_same = row.work.is_in_doubt() || row.work.input.is_none_or(|recorded| recorded == input);
            let input = if is_same { InputChange::Same } else { InputChange::Changed };
            WorkFacts { state: row.work.state, input, ..WorkFacts::default() }
        } else {
            WorkFacts::of(&self.run, step.numbered(key.step), row, Some(input))
        };
        if let Some(latest) = row.record.latest.filter(|_| row.record.holds_latest && !key.is_undo()) {
            let task = Chains(&read).task_of(&self.run.context.namespace, action)?;
            if schema::workflow_run(&read, latest)?.map(|child| child.context.task) != task.map(|task| task.id) {
                // The step triggers another task now, which knows nothing of the child's work.
                work.kind = WorkKind::Call;
                work.is_outdated = false;
                work.is_renewed = false;
            }
        }
        let options = &self.run.recovery.options;
        let is_asked_for = (options.resends || options.is_forced) && row.rounds == 0;
        work.waits_for_person =
            row.work.is_in_doubt() && !is_asked_for && Chains(&read).is_at_most_once(&self.run, action)?;
        Ok(work)
    }

    /// Returns whether work in doubt is sent again only to end that doubt, and then runs under a new id.
    pub fn runs_after_resend(&self, key: StepKey, row: &StepRow, step: &CompiledStep) -> StoreResult<bool> {
        let is_resend = row.work.is_in_doubt() && !key.is_undo() && !row.history.is_resent && !row.record.holds_latest;
        Ok(is_resend && Chains(&self.apply.read()).runs_after_resend(&self.run, step.numbered(key.step), row)?)
    }

    /// Gives up the result of a step or an item. The caller writes the row.
    pub fn drop_result(&mut self, row: &mut StepRow) -> StoreResult<()> {
        self.release_child(row.record.latest.filter(|_| row.record.holds_latest))?;
        row.drop_result();
        Ok(())
    }

    pub fn end_with_earlier_result(&mut self, key: StepKey, mut row: StepRow) -> StoreResult<()> {
        sometimes!(StepKept);
        self.mark_undone(&row, false)?;
        row.kept = true;
        row.run = row.record.run;
        row.output_bytes = row.record.output_bytes;
        schema::delete_step_value(self.apply.overlay, self.run.id, key, StepValue::Input);
        add_events(&mut self.run.events.taken, &row.events);
        self.end(key, row, StepState::Succeeded, "")
    }

    /// Ends a step without running it, if other work has taken its place. Returns whether the step has ended.
    pub fn end_if_replaced(&mut self, key: StepKey, row: &StepRow) -> StoreResult<bool> {
        let has_turn = self.run.phase == Phase::Steps && key.part == StepPart::Whole && !row.history.is_unneeded;
        if !has_turn || !self.run.has_records() || self.run.retry.is_none() || !self.has(Rule::GuardedResults) {
            return Ok(false);
        }
        let Some((source, earlier, _)) = self.earlier_step(key.step)? else { return Ok(false) };
        match Chains(&self.apply.read()).plan_replaced(&self.run, key.step, &source, earlier, self.apply.level())? {
            None => return Ok(false),
            Some(Replaced::Failed) => {
                let from = StepKey::whole(earlier);
                let failed = schema::step_row(&self.apply.read(), source.id, from)?;
                self.copy_output(source.id, from, &failed, key)?;
                let row = StepRow { kept: true, output_bytes: failed.output_bytes, ..row.clone() };
                self.end(key, row, StepState::Failed, failed.kept_error())?;
            }
            Some(Replaced::Lost) => {
                self.end(key, StepRow { has_lost: true, ..row.clone() }, StepState::Skipped, LOST)?
            }
            Some(Replaced::Stop(step, reason)) => {
                let why = self.stop_retry(step, &StepRow::default(), Plan::Stop(reason))?;
                self.end(key, row.clone(), StepState::Failed, why)?;
            }
        }
        Ok(true)
    }

    /// Like [`Self::end_if_replaced`], for an item that has its record.
    pub fn end_item_if_replaced(&mut self, key: StepKey, row: &StepRow) -> StoreResult<bool> {
        if !row.has_failed() || !self.has(Rule::GuardedResults) {
            return Ok(false);
        }
        let Some((source, ..)) = self.earlier_step(key.step)? else { return Ok(false) };
        let step = self.definition(key.step)?;
        match Chains(&self.apply.read()).plan_replaced_item(
            &self.run,
            step.numbered(key.step),
            &source,
            row,
            self.apply.level(),
        )? {
            None => return Ok(false),
            Some(Plan::Keep) => {
                self.end(key, StepRow { kept: true, ..row.clone() }, StepState::Failed, row.kept_error())?
            }
            Some(planned) => self.end_as_stopped(key, row.clone(), planned)?,
        }
        Ok(true)
    }

    /// Fails work that its plan does not let go on.
    pub fn end_as_stopped(&mut self, key: StepKey, row: StepRow, planned: Plan) -> StoreResult<()> {
        let why = self.stop_retry(key.step, &row, planned)?;
        self.end(key, row, StepState::Failed, why)
    }

    /// Stops the steps, whatever `optional` and the joins say, and returns why.
    pub fn stop_retry(&mut self, step: u32, row: &StepRow, planned: Plan) -> StoreResult<String> {
        let name = self.definition(step)?.name.clone();
        let path = Chains(&self.apply.read()).path(&self.run, name.clone())?;
        let why = match planned {
            Plan::Stop(reason) if self.has(Rule::TypedFailures) => {
                reason.describe(&path) + &reason.advice(&row.settle_arguments(self.run.id, &name))
            }
            Plan::Stop(reason) => reason.describe(&path),
            _ => "its earlier result no longer holds, and has to be undone first; retry again after that".to_owned(),
        };
        if self.run.phase <= Phase::Steps && !self.run.is_stopping() {
            self.run.recovery.is_stopped = true;
            self.fail(format!("step {name:?} stopped the retry: {why}"));
            self.stop(StepState::Blocked);
        }
        Ok(why)
    }

    /// Returns the plan that forbids leaving out a step, or those of its earlier items that `list` lacks.
    pub fn plan_dropped(&mut self, step: u32, row: &StepRow, list: Option<&Json>) -> StoreResult<Option<Plan>> {
        let guards_made = self.has(Rule::GuardedResults);
        let may_be_open = guards_made || self.run.has_undos || self.run.recovery.doubtful.contains(step);
        if !self.run.has_records() || self.run.retry.is_none() || !may_be_open {
            return Ok(None);
        }
        let mut unmatched = BTreeMap::<u128, u32>::new();
        for item in list.filter(|_| row.carried_items > 0).map(Json::items).unwrap_or_default() {
            *unmatched.entry(EventKey::of(Some(&item)).0).or_default() += 1;
        }
        let definition = self.definition(step)?;
        let mut dropped = Vec::from_iter(definition.for_each.is_none().then(|| row.clone()));
        for key in (0..row.carried_items).map(|item| StepKey::item(step, StepKey::FIRST_CARRIED + item)) {
            match unmatched.get_mut(&EventKey::of(Some(&self.item_value(self.run.id, key)?)).0) {
                Some(count @ 1..) => *count -= 1,
                _ => dropped.push(self.row(key)?),
            }
        }
        let may_be_replaced = match list {
            _ if !guards_made || dropped.is_empty() => false,
            Some(_) => !definition.is_repeatable && self.has_new_item(step, unmatched)?,
            None => true,
        };
        let mut worst = Plan::Keep;
        for row in &dropped {
            let mut work = WorkFacts::of(&self.run, definition.numbered(step), row, None);
            let child_owes = row.record.is_own() && self.child_to_undo(row)?.is_some();
            work.undo = work.undo.or(child_owes.then_some(WorkState::NotMade));
            work.is_replaced = may_be_replaced && Chains(&self.apply.read()).has_effect(&definition, row)?;
            worst = worst.max(plan(work));
        }
        Ok(Some(worst).filter(|worst| *worst != Plan::Keep))
    }

    /// Returns whether an item that has no record was not in the retried run's list either. `unmatched` counts those
    /// without a record by their hashes.
    fn has_new_item(&mut self, step: u32, mut unmatched: BTreeMap<u128, u32>) -> StoreResult<bool> {
        if let Some((source, earlier, _)) = self.earlier_step(step)? {
            let list = schema::step_value(&self.apply.read(), source.id, StepKey::whole(earlier), StepValue::Input)?;
            for item in list.as_ref().map(Json::items).unwrap_or_default() {
                unmatched.remove(&EventKey::of(Some(&item)).0);
            }
        }
        Ok(unmatched.values().any(|count| *count > 0))
    }

    /// Records how the run of a step, an item or an undo has ended. Returns whether a step's `retry` may repeat it.
    ///
    /// For example, a charge times out. It is then in doubt, and its input is stored. A refusal in a later run changes
    /// neither, because the first request may have arrived. Only a success ends the doubt, and deletes that input.
    pub fn record_result(
        &mut self,
        key: StepKey,
        row: &mut StepRow,
        result: &RunResult,
        child: Option<&WorkflowRun>,
    ) -> StoreResult<bool> {
        let definition = self.definition(key.step)?;
        let action = definition.action(key.is_undo());
        let has_child_doubts = child.map_or(Ok(0), |child| Chains(&self.apply.read()).doubts(child))? > 0;
        let was_in_doubt = row.work.is_in_doubt();
        // An undo that is a workflow may have done a part of its work.
        let is_partial_undo =
            key.is_undo() && child.is_some_and(|child| !child.only_undoes()) && (row.is_unknown || has_child_doubts);
        // An undo is for the whole step, so some of its parts cannot be taken back.
        let is_partial_step = result.has_made_parts && definition.undo.is_some();
        let state = if result.state == StepState::Succeeded {
            WorkState::Made
        } else if was_in_doubt || is_partial_undo || is_partial_step {
            WorkState::InDoubt
        } else if result.work_state == WorkState::Made {
            // The step has not taken the run's result.
            WorkState::NotMade
        } else {
            result.work_state
        };
        row.record_outcome(state, (!result.is_workflow).then_some(result.work_id));

        let is_in_doubt = state == WorkState::InDoubt;
        if is_in_doubt && !was_in_doubt && action.with.is_some() {
            let sent = schema::run_blob(&self.apply.read(), result.run, RunBlob::Payload)?;
            sent.iter().for_each(|sent| self.put_value(key, StepValue::Sent, sent));
        } else if was_in_doubt && !is_in_doubt {
            schema::delete_step_value(self.apply.overlay, self.run.id, key, StepValue::Sent);
        }
        if (is_in_doubt || has_child_doubts) && key.step < self.run.graph.steps {
            self.run.recovery.doubtful.insert(key.step);
        }
        if !key.is_undo()
            && let Some(child) = child
        {
            self.record_child(row, child);
        }
        let needs_person = is_in_doubt && Chains(&self.apply.read()).is_at_most_once(&self.run, action)?;
        Ok(!needs_person && child.is_none_or(|child| !child.recovery.is_stopped))
    }

    /// Records in a step's row what its child workflow has kept, and whether its plan has stopped it.
    fn record_child(&mut self, row: &mut StepRow, child: &WorkflowRun) {
        let options = &child.recovery.options;
        if !options.keep.is_empty() || !options.child_keep.is_empty() {
            row.history.accepted = row.work.input;
        }
        row.history.is_stale = child.recovery.has_stale;
        row.history.is_dependent = child.recovery.is_dependent || child.graph.has_signals;
        self.run.recovery.is_stopped |= child.recovery.is_stopped;
    }

    /// Completes the record of a step or an item that is about to end in this state.
    pub fn record_state(&mut self, key: StepKey, row: &mut StepRow, state: StepState) -> StoreResult<()> {
        let definition = self.definition(key.step)?;
        let has_items = key.part == StepPart::Whole && definition.for_each.is_some();
        if state == StepState::Succeeded && !row.kept && !has_items {
            row.record_success(self.run.id);
        }
        let recovery = &mut self.run.recovery;
        recovery.has_stale |= row.history.is_stale;
        recovery.is_dependent |= row.history.is_dependent || definition.is_repeatable;
        Ok(())
    }
}
