//! How a retry that began below level 18 keeps results: by the names of their steps, until they are undone or `from`
//! names the step or an ancestor. Nothing here may change.

use campanile_model::{
    Action, ActionKind, Code, CompiledStep, EventKey, Items, Json, Rejection, Rule, RunId, RunState, StepKey,
    StepRecord, StepRow, StepState, TaskName, WorkflowRun,
};
use campanile_seam::sometimes;

use crate::apply::context::{Apply, ApplyError, ApplyResult};
use crate::apply::notice::RunResult;
use crate::apply::workflows::driver::Driver;
use crate::apply::workflows::events::add_events;
use crate::error::StoreResult;
use crate::schema::{self, StepValue};

impl Apply<'_> {
    /// Rejects a retry in another version that has no step for a result. A step that was renamed would run twice, and one
    /// that was removed would never be undone.
    pub fn legacy_check_results_fit(&self, run: &WorkflowRun, version: u32) -> ApplyResult<()> {
        let read = self.read();
        let graph = (run.context.task, version);
        for step in (0..run.graph.steps).take_while(|_| graph != run.version() && self.level().has(Rule::RetryChains)) {
            let row = schema::step_row(&read, run.id, StepKey::whole(step))?;
            let has_items = row.carried_items > 0 || row.items.is_some_and(|items| items.counts.succeeded > 0);
            if !row.stands() && !has_items && !row.record.holds_latest {
                continue;
            }
            let old = schema::compiled_step(&read, run.version(), step)?;
            let new = schema::step_number(&read, graph, &old.name)?.map(|new| schema::compiled_step(&read, graph, new));
            let undo = schema::step_row(&read, run.id, StepKey::undo(step))?;
            let is_undone = undo.stage.state() == StepState::Succeeded
                || undo.items.is_some_and(|items| items.counts.succeeded == items.counts.total);
            let fits = new.transpose()?.is_some_and(|new| new.accepts_result_of(&old));
            if !fits && !is_undone && old.does_work() {
                let message = format!(
                    "step {:?} of run {} has a result, but version {version} has no such step, or one of another kind; \
                     retry that run with `from` in its own version, or add `latest` and force to drop the result",
                    old.name, run.id
                );
                return Err(ApplyError::Rejected(Rejection::new(Code::InvalidField, message).with_field("version")));
            }
        }
        Ok(())
    }
}

impl Driver<'_, '_> {
    /// Keeps the result of a step whose needs are all kept, if it can. Copies at most one item at a time.
    pub fn legacy_keep_step(&mut self, step: u32) -> StoreResult<()> {
        let Some(source) = self.run.retry.as_ref().filter(|source| !source.from.contains(step)) else { return Ok(()) };
        let run = source.run;
        let version = source.version;
        let repeats_optional = source.repeats_optional;
        let definition = self.definition(step)?;
        let read = self.apply.read();
        let Some(earlier) = schema::step_number(&read, (self.run.context.task, version), &definition.name)? else {
            return Ok(());
        };
        let undo = schema::step_row(&read, run, StepKey::undo(earlier))?;
        if undo.stage.state() == StepState::Succeeded {
            return Ok(());
        }
        let key = StepKey::whole(step);
        let result = schema::step_row(&read, run, StepKey::whole(earlier))?;
        let mut row = self.row(key)?;
        if row.is_rejected {
            return Ok(());
        }
        let is_kept = match result.stage.state() {
            StepState::Succeeded => !(repeats_optional && result.items.is_some_and(|items| items.counts.failed > 0)),
            StepState::Skipped => true,
            StepState::Failed => definition.optional && !definition.races && !repeats_optional && !result.is_rejected,
            _ => false,
        };
        if self.run.chain.is_some()
            && !(is_kept
                && undo == StepRow::default()
                && self.would_end_alike(&definition, version, earlier, &result)?)
        {
            return Ok(());
        }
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
            if self.run.chain.is_some()
                && (copy.items.is_some() || definition.signal().is_some())
                && let Some(input) =
                    schema::step_value(&self.apply.read(), run, StepKey::whole(earlier), StepValue::Input)?
            {
                self.put_value(key, StepValue::Input, &input);
            }
            return self.end_as_kept(key, copy);
        }
        self.put_row(key, &row);
        Ok(())
    }

    /// Returns whether nothing that decided a step's result has changed, given that its needs are kept.
    fn would_end_alike(&self, step: &CompiledStep, version: u32, earlier: u32, result: &StepRow) -> StoreResult<bool> {
        let decides = step.condition.is_some()
            || step.for_each.is_some()
            || !matches!(step.action.kind, ActionKind::Target(_) | ActionKind::Sleep(_));
        let holds_anyway = result.stage.state() == StepState::Succeeded && !decides;
        let is_alike = if version == self.run.context.version {
            holds_anyway || self.run.chain.is_none_or(|chain| !chain.has_new_payload)
        } else {
            let graph = (self.run.context.task, version);
            holds_anyway && step.accepts_result_of(&schema::compiled_step(&self.apply.read(), graph, earlier)?)
        };
        Ok(is_alike && !result.has_lost && !result.record.is_shared)
    }

    /// Copies the output of `from` in `run` to `to`, and returns the row for it.
    pub fn copy(&mut self, run: RunId, from: StepKey, to: StepKey) -> StoreResult<StepRow> {
        let mut row = schema::step_row(&self.apply.read(), run, from)?;
        if self.run.chain.is_some() && row.stage.state() != StepState::Skipped {
            row.record = self.take_over(run, from, &row, to, self.record_of(to.step, &row)?)?;
        } else {
            row.record = StepRecord::default();
            self.copy_output(run, from, &row, to)?;
        }
        Ok(StepRow { kept: true, owns_run: false, resumes: None, carried_items: 0, ..row })
    }

    /// Copies the record of a step, or of its first item from `position` on. Returns the position of the next item.
    pub fn legacy_carry_step(
        &mut self,
        run: RunId,
        version: u32,
        step: u32,
        position: u32,
    ) -> StoreResult<Option<u32>> {
        let definition = self.definition(step)?;
        let graph = (self.run.context.task, version);
        let Some(earlier) = schema::step_number(&self.apply.read(), graph, &definition.name)? else { return Ok(None) };
        let whole = schema::step_row(&self.apply.read(), run, StepKey::whole(earlier))?;
        if whole == StepRow::default() {
            return Ok(None);
        }
        let old = schema::compiled_step(&self.apply.read(), graph, earlier)?;
        let key = StepKey::whole(step);
        let mut row = self.row(StepKey::whole(step))?;
        let is_copied = row.kept && row.stage.state() != StepState::Skipped;
        if !definition.accepts_result_of(&old) {
            return Ok(None);
        }
        if old.for_each.is_none() {
            // An approval holds only for what was approved, so it is kept with all that it followed, or not at all.
            // A time may follow from the payload too.
            if !is_copied && !matches!(old.action.kind, ActionKind::Signal(_) | ActionKind::SleepUntil) {
                let from = StepKey::whole(earlier);
                let record = self.record_after_undo(run, &old, from, &whole, step)?;
                row.record = self.take_over_retried(run, from, &whole, key, record)?;
                self.run.kept += u32::from(row.record.stands);
                add_events(&mut row.events, if row.record.stands { &whole.events } else { &[] });
                self.put_row(key, &row);
            }
            return Ok(None);
        }
        if position == 0 && self.run.only_undoes() {
            let undo = schema::step_row(&self.apply.read(), run, StepKey::undo(earlier))?;
            row.record.undo_run = undo.record.latest.or(whole.record.undo_run);
            self.put_row(key, &row);
        }
        let position = position.max(whole.items.filter(|_| is_copied).map_or(0, |items| items.started));
        if position >= whole.item_rows() {
            return Ok(None);
        }
        let from = whole.item_key(earlier, position);
        let item = schema::step_row(&self.apply.read(), run, from)?;
        let record = self.record_after_undo(run, &old, from, &item, step)?;
        if record.stands || record.latest.is_some() {
            let to = StepKey::item(step, StepKey::FIRST_CARRIED + row.carried_items);
            let value = self.item_value(run, from)?;
            let record = self.take_over_retried(run, from, &item, to, record)?;
            schema::put_carried_item(self.apply.overlay, self.run.id, to, &value);
            let events = if record.stands { item.events } else { Vec::new() };
            self.put_row(to, &StepRow { record, events, ..StepRow::default() });
            row.carried_items += 1;
            self.put_row(key, &row);
        }
        Ok(Some(position + 1))
    }

    /// Like [`Self::record_of`], with what the undos of the retried run have changed.
    fn record_after_undo(
        &self,
        run: RunId,
        definition: &CompiledStep,
        key: StepKey,
        row: &StepRow,
        step: u32,
    ) -> StoreResult<StepRecord> {
        let record = self.record_of(step, row)?;
        let nothing = StepRecord { output_bytes: record.output_bytes, ..StepRecord::default() };
        let undo_row = |key| schema::step_row(&self.apply.read(), run, key);
        if record.is_shared {
            let holder = record.latest.map(|run| schema::finished_run(&self.apply.read(), run)).transpose()?.flatten();
            return Ok(if holder.is_some_and(|holder| holder.details.is_undone) { nothing } else { record });
        }
        if definition.undo.is_some() && record.stands {
            let undo =
                undo_row(if definition.undoes_items_at_once() { StepKey::undo(key.step) } else { key.own_undo() })?;
            // A person may have retried the run of an undo's task.
            let retried =
                undo.record.latest.map(|run| self.apply.newest_retry(run)).transpose()?.and_then(|(_, run)| run);
            let is_undone = undo.stage.state() == StepState::Succeeded
                || retried.is_some_and(|run| run.state == RunState::Succeeded || !run.state.is_finished());
            let undo_run = undo.record.latest.filter(|_| !definition.undoes_items_at_once()).or(record.undo_run);
            return Ok(if is_undone && row.record.is_own() { nothing } else { StepRecord { undo_run, ..record } });
        }
        Ok(match undo_row(key.own_undo())?.record.latest {
            // The child has begun to undo its results, so only its own chain knows which of them stand.
            Some(latest) => StepRecord { stands: false, latest: Some(latest), ..record },
            None => record,
        })
    }

    /// Like [`Self::take_over`]. If a person has retried the run of the step's task, and that has succeeded, its result
    /// stands for the step.
    fn take_over_retried(
        &mut self,
        run: RunId,
        from: StepKey,
        row: &StepRow,
        to: StepKey,
        record: StepRecord,
    ) -> StoreResult<StepRecord> {
        let newest = record.latest.filter(|_| !record.stands).map(|run| self.apply.newest_retry(run)).transpose()?;
        let retry =
            newest.and_then(|(_, run)| run).filter(|run| run.state == RunState::Succeeded && run.step().is_none());
        let Some(retry) = retry else { return self.take_over(run, from, row, to, record) };
        let output = RunResult::of(&self.apply.read(), &retry)?.output;
        let id = Some(retry.id);
        let output_bytes = output.as_ref().map_or(0, |output| output.len() as u32);
        let record = self.take_over(
            run,
            from,
            row,
            to,
            StepRecord { stands: true, output_bytes, run: id, latest: id, ..record },
        )?;
        output.iter().for_each(|output| self.put_value(to, StepValue::Output, output));
        Ok(record)
    }

    /// Makes the record of a step of `run` that of the step `to`: copies its output, and holds its child workflow.
    fn take_over(
        &mut self,
        run: RunId,
        from: StepKey,
        row: &StepRow,
        to: StepKey,
        mut record: StepRecord,
    ) -> StoreResult<StepRecord> {
        self.copy_output(run, from, row, to)?;
        record.made_by = if record.stands { self.keep_payload(run, record.made_by)? } else { None };
        self.hold_record(to.step, &mut record)?;
        Ok(record)
    }

    /// Returns whether a step that is about to start has a result that stands for it.
    pub fn takes_earlier_result(
        &mut self,
        key: StepKey,
        row: &mut StepRow,
        action: &Action,
        payload: Option<&Json>,
    ) -> StoreResult<bool> {
        if let Some(holder) = row.record.latest.filter(|_| row.record.stands && row.record.is_shared)
            && !self.share_result(key, holder)?
        {
            self.release_child(row.record.holds_latest.then_some(holder))?;
            row.record = StepRecord::default();
        }
        if !row.record.stands || row.rounds > 0 {
            return Ok(false);
        }
        match (&action.kind, row.record.latest) {
            (ActionKind::Event(_), _) => Ok(row.record.event_key.is_none_or(|key| key == EventKey::of(payload))),
            // A child workflow that gets another payload evaluates its conditions, and asks for its signals, again.
            (ActionKind::Task(name), Some(latest)) if row.record.holds_latest && !row.record.is_shared => {
                let read = self.apply.read();
                let namespace = self.run.context.namespace.clone();
                let task = schema::find_task(&read, &TaskName { namespace, name: name.clone() })?;
                let child =
                    schema::finished_run(&read, latest)?.filter(|run| task.is_some_and(|task| task.id == run.task));
                let payload = self.or_workflow_payload(payload.cloned())?;
                Ok(!child.map_or(Ok(false), |child| self.has_other_payload(&child, payload.as_ref()))?)
            }
            _ => Ok(true),
        }
    }

    /// Returns the record of a step or an item of the retried run, as it was before any undo.
    fn record_of(&self, step: u32, row: &StepRow) -> StoreResult<StepRecord> {
        let record = row.carried_record(&schema::compiled_step(&self.apply.read(), self.run.version(), step)?);
        Ok(StepRecord { is_sealed: record.is_sealed || self.run.chain.is_some_and(|chain| chain.seals), ..record })
    }
}
