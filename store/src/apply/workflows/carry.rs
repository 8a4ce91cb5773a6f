//! Takes the records of a chain over from the run that is retried.
//!
//! All of them are copied before the run starts a step or ends, also if it is cancelled meanwhile, so no later retry can
//! lose any. The record of a step goes into the step's own row. That of an item goes into a row of its own, where an item
//! with an equal value finds it.

use campanile_model::{
    Carrying, Chain, CompiledStep, EventKey, InputChange, Json, Plan, Rule, RunId, StepKey, StepRecord, StepRow,
    StepStage, StepState, StopReason, WorkState, WorkflowRun,
};

use super::children::is_same;
use super::driver::Driver;
use super::events::add_events;
use crate::apply::context::Apply;
use crate::apply::notice::WorkflowStart;
use crate::chains::{Chains, Recorded};
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, StepValue};

impl Apply<'_> {
    /// Makes a new run the first of a chain, or the next after `retried`.
    pub(super) fn join_chain(
        &self,
        run: &mut WorkflowRun,
        start: &WorkflowStart,
        retried: Option<&WorkflowRun>,
    ) -> StoreResult<()> {
        let mut chain: Chain = start.chain;
        let root = run.ancestors.first().map(|root| schema::workflow_run(&self.read(), *root)).transpose()?.flatten();
        let earlier = retried.and_then(|retried| retried.chain?.root);
        chain.root = root.map(|root| root.chain.and_then(|chain| chain.root).unwrap_or(root.version())).or(earlier);
        if let Some((retried, source)) = retried.zip(run.retry.as_ref()) {
            let payload = |run: &WorkflowRun| lookups::workflow_payload(&self.read(), run.id, run.version());
            chain.has_new_payload = !is_same(payload(run)?.as_ref(), payload(retried)?.as_ref());
            chain.had_other_payload =
                chain.has_new_payload || retried.chain.is_some_and(|chain| chain.had_other_payload);
            run.carrying = Some(Carrying { repeated: source.from.clone(), ..Carrying::default() });
        }
        run.chain = Some(chain);
        if self.level().has(Rule::WorkRecords) {
            let payload = lookups::workflow_payload(&self.read(), run.id, run.version())?;
            let own = &mut run.recovery;
            own.first = Some(run.id);
            own.payload = EventKey::of(payload.as_ref());
            own.options = start.options.clone();
            own.newest_before = start.newest_before;
            own.late = start.late.filter(|_| run.events.first.is_some());
            run.newest_in_parents = start.newest_in_parents;
            run.follows_undo = start.newest_in_parents.is_some();
            retried.map_or(Ok(()), |retried| Chains(&self.read()).continue_chain(run, retried, self.level()))?;
        }
        Ok(())
    }
}

impl Driver<'_, '_> {
    /// Marks the successors of one step as repeated, or else copies the record of one step or item.
    pub fn carry(&mut self, mut carrying: Carrying) -> StoreResult<()> {
        let graph = self.run.version();
        let Some(source) = self.run.retry.as_mut() else { return Ok(()) };
        if let Some(step) = carrying.repeated.pop_first() {
            for successor in schema::step_edges(&self.apply.read(), graph, step)?.successors {
                if !source.from.contains(successor.step) {
                    source.from.insert(successor.step);
                    carrying.repeated.insert(successor.step);
                }
            }
        } else if carrying.step == self.run.graph.steps {
            return Ok(());
        } else {
            let next = self.carry_step(carrying.step, carrying.position)?;
            (carrying.step, carrying.position) = next.map_or((carrying.step + 1, 0), |next| (carrying.step, next));
        }
        self.run.carrying = Some(carrying);
        Ok(())
    }

    /// See [`Self::carry_step`].
    pub fn carry_record(&mut self, step: u32, position: u32) -> StoreResult<Option<u32>> {
        let key = StepKey::whole(step);
        let mut row = self.row(StepKey::whole(step))?;
        let is_copied = row.kept && row.stage.state() != StepState::Skipped;
        if is_copied && row.items.is_none() {
            return Ok(None);
        }
        let Some((source, earlier, old)) = self.earlier_step(step)? else { return Ok(None) };
        let whole = schema::step_row(&self.apply.read(), source.id, StepKey::whole(earlier))?;
        if whole == StepRow::default() {
            return Ok(None);
        }
        let input = self.expected_input(step, &row, &old)?;
        let position = position.max(whole.items.filter(|_| is_copied).map_or(0, |items| items.started));
        let from = match old.for_each {
            None => StepKey::whole(earlier),
            Some(_) if position < whole.item_rows() => whole.item_key(earlier, position),
            Some(_) => return self.carry_undo_of_items(&source, earlier, step, row, &whole).map(|()| None),
        };
        let read = self.apply.read();
        let mut found = Chains(&read).recorded(&source, &old, from, &schema::step_row(&read, source.id, from)?)?;
        let definition = self.definition(step)?;
        let planned = found.carry_into(&self.run, definition.numbered(step), input);
        self.release_undone(&mut found)?;
        if old.for_each.is_none() {
            // A signal that has come early is stored where the output would go.
            if definition.signal().is_some() && (row.signalled_by.is_some() || !found.row.stands()) {
                found.row.record.output_bytes = 0;
            }
            self.adopt(source.id, from, found, key, &mut row)?;
            self.run.kept += u32::from(row.record.stands && !row.history.undoes_first);
        } else if found.row.is_worth_carrying(&definition, self.apply.level()) {
            let to = StepKey::item(step, StepKey::FIRST_CARRIED + row.carried_items);
            let mut item = StepRow::default();
            let value = self.item_value(source.id, from)?;
            schema::put_carried_item(self.apply.overlay, self.run.id, to, &value);
            self.adopt(source.id, from, found, to, &mut item)?;
            self.put_row(to, &item);
            row.carried_items += 1;
        }
        self.put_row(key, &row);
        if planned == Plan::Stop(StopReason::DoubtDropped) && !self.run.only_undoes() {
            self.stop_retry(step, &row, planned)?;
        }
        Ok(old.for_each.as_ref().map(|_| position + 1))
    }

    /// Returns what can be said of a step's input before any step has started. `old` is its earlier definition.
    fn expected_input(&mut self, step: u32, row: &StepRow, old: &CompiledStep) -> StoreResult<InputChange> {
        if matches!(row.stage.state(), StepState::Skipped | StepState::Succeeded) && !row.has_lost {
            return Ok(InputChange::Dropped);
        }
        let needs = schema::step_edges(&self.apply.read(), self.run.version(), step)?.needs.len() as u32;
        Ok(self.definition(step)?.expected_input(old, row.needs.ended() == needs))
    }

    /// Copies what the row of a step with `for_each` knows for all its items.
    fn carry_undo_of_items(
        &mut self,
        source: &WorkflowRun,
        earlier: u32,
        step: u32,
        mut row: StepRow,
        whole: &StepRow,
    ) -> StoreResult<()> {
        let (undo, task_run, sent) = Chains(&self.apply.read()).undo_of(source, StepKey::whole(earlier))?;
        if undo.state != WorkState::Made && self.run.chain.is_none_or(|chain| !chain.seals) {
            row.history.undo = undo;
            row.record.undo_run = task_run;
            sent.iter().for_each(|sent| self.put_value(StepKey::undo(step), StepValue::Sent, sent));
        }
        row.work.run = whole.work.run;
        self.put_row(StepKey::whole(step), &row);
        Ok(())
    }

    /// Frees the `dedup` key of a result that is gone, and keeps other steps from taking its events.
    fn release_undone(&mut self, found: &mut Recorded) -> StoreResult<()> {
        let own = found.row.history.event.filter(|_| found.row.work.state == WorkState::Undone);
        self.spend_events(own.into_iter().chain(found.spent_events.drain(..)));
        found
            .freed_key
            .as_ref()
            .map_or(Ok(()), |(run, key)| self.apply.free_key_of(*run, &self.run.context.namespace, key))
    }

    /// Gives a row the record of the step or item `from`, with copies of its values. The caller writes the row.
    pub fn adopt(
        &mut self,
        source: RunId,
        from: StepKey,
        found: Recorded,
        to: StepKey,
        row: &mut StepRow,
    ) -> StoreResult<()> {
        match &found.output {
            Some(output) => self.put_value(to, StepValue::Output, output),
            None => self.copy_output(source, from, &found.row, to)?,
        }
        for (key, sent) in [(to, &found.sent), (to.own_undo(), &found.undo_sent)] {
            sent.iter().for_each(|sent| self.put_value(key, StepValue::Sent, sent));
        }
        let StepRow { mut record, work, mut history, events, .. } = found.row;
        if record.made_by.is_some() {
            self.keep_payload(source, record.made_by)?;
        }
        self.hold_record(to.step, &mut record)?;
        let child_doubts = found.child.map_or(Ok(0), |child| Chains(&self.apply.read()).doubts(&child))?;
        if work.is_in_doubt() || history.undo.is_in_doubt() || child_doubts > 0 {
            self.run.recovery.doubtful.insert(to.step);
        }
        self.run.recovery.undoes_first |= history.undoes_first;
        add_events(&mut row.events, if record.stands { &events } else { &[] });
        history.newest_before = row.history.newest_before;
        history.is_unneeded = row.history.is_unneeded;
        row.record = record;
        row.work = work;
        row.history = history;
        Ok(())
    }

    /// Holds the child workflow of a record, and notes whether there is anything to undo.
    pub fn hold_record(&mut self, step: u32, record: &mut StepRecord) -> StoreResult<()> {
        self.run.has_undos |= record.stands && record.is_own() && self.definition(step)?.undo.is_some();
        if let Some(latest) = record.latest {
            let (newest, found) = self.apply.newest_retry(latest)?;
            let is_finished = found.is_some_and(|run| run.state.is_finished());
            let child = self.hold_child(latest)?;
            record.holds_latest = child.is_some();
            let newest = if newest == latest { child } else { schema::workflow_run(&self.apply.read(), newest)? };
            self.run.has_undos |= record.is_own() && newest.is_some_and(|child| child.has_undos || !is_finished);
        }
        Ok(())
    }

    /// Copies the payload with which a result of `run` was made, unless it is this run's. Returns its run.
    pub fn keep_payload(&mut self, run: RunId, made_by: Option<RunId>) -> StoreResult<Option<RunId>> {
        let has_new_payload = self.run.chain.is_some_and(|chain| chain.has_new_payload);
        let Some(earlier) = made_by.or(has_new_payload.then_some(run)) else { return Ok(None) };
        let read = self.apply.read();
        if schema::earlier_payload(&read, self.run.id, earlier)?.is_none() {
            let payload = match self.run.retry.as_ref().filter(|_| earlier == run) {
                Some(source) => lookups::workflow_payload(&read, run, (self.run.context.task, source.version))?,
                None => schema::earlier_payload(&read, run, earlier)?,
            };
            schema::put_earlier_payload(self.apply.overlay, self.run.id, earlier, &payload.unwrap_or_else(Json::null));
        }
        Ok(Some(earlier))
    }

    /// Gives carried items the values by which the step's list now knows them.
    pub fn rename_carried_items(&mut self, step: u32, items: &[(StepKey, Json)]) -> StoreResult<()> {
        if self.row(StepKey::whole(step))?.stage != StepStage::Evaluating {
            return Ok(());
        }
        for (key, value) in items {
            let old = self.item_value(self.run.id, *key)?;
            schema::unlist_carried_item(self.apply.overlay, self.run.id, *key, &old);
            schema::put_carried_item(self.apply.overlay, self.run.id, *key, value);
        }
        Ok(())
    }

    /// Gives an item the record of a carried item with the same value, if there is one.
    pub fn find_carried_item(&mut self, key: StepKey, item: &mut StepRow) -> StoreResult<()> {
        let id = self.run.id;
        let value = self.item_value(self.run.id, key)?;
        let Some(from) = schema::carried_item(&self.apply.read(), id, key.step, &value)? else { return Ok(()) };
        let carried = self.row(from)?;
        self.copy_output(id, from, &carried, key)?;
        schema::delete_carried_item(self.apply.overlay, id, from, &value);
        add_events(&mut item.events, &carried.events);
        if carried.work.is_in_doubt()
            && let Some(sent) = schema::step_value(&self.apply.read(), id, from, StepValue::Sent)?
        {
            self.put_value(key, StepValue::Sent, &sent);
        }
        item.record = carried.record;
        item.work = carried.work;
        item.history = carried.history;
        Ok(())
    }
}
