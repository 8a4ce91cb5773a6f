//! Undoes the results that stand when a run has failed or was cancelled: one at a time, in reverse graph order. A retry
//! makes the same pass before its steps, for the undos that its plan puts first.
//!
//! A step's own undo stands for all that the step did. Without one, a child workflow undoes its results itself, in a
//! further run of its chain that starts no step.

use campanile_model::{
    Chain, Code, CompiledStep, Items, Origin, Phase, Rule, RunContext, RunId, RunPolicy, StepHistory, StepKey,
    StepPart, StepRecord, StepRow, StepStage, StepState, TaskStatus, Undoing, WorkCause, WorkRecord, WorkflowRun,
    limits, text,
};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::{ApplyError, ApplyResult, reject};
use crate::apply::notice::WorkflowStart;
use crate::apply::runs::RunInput;
use crate::chains::Chains;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};

impl Driver<'_, '_> {
    /// Begins to undo a step, if it has results.
    pub fn undo_step(&mut self, step: u32) -> StoreResult<()> {
        let definition = self.definition(step)?;
        let row = self.row(StepKey::whole(step))?;
        self.run.phase = Phase::Undo(definition.next_undo);
        if definition.for_each.is_none() || !self.has(Rule::CompleteUndos) {
            if self.resends(&definition, &row) {
                // The step has its turn again afterwards.
                self.run.phase = Phase::Undo(Some(step));
                return self.resend(StepKey::whole(step), row, Undoing { step, ..Undoing::default() });
            }
            return self.undo_result(StepKey::whole(step), &row);
        }
        // A step that has succeeded over an empty list has a result all the same.
        let has_results = definition.undoes_items_at_once()
            && row.item_rows() == 0
            && row.is_undoable()
            && self.has_turn(StepKey::undo(step), &row)?;
        self.run.undoing = Some(Undoing { step, items_left: row.item_rows(), has_results, ..Undoing::default() });
        Ok(())
    }

    /// Visits one item of the step that is being undone. After the last, starts the undo that is for all of them.
    pub fn undo_next_item(&mut self, mut undoing: Undoing) -> StoreResult<()> {
        let step = undoing.step;
        let definition = self.definition(undoing.step)?;
        let Some(position) = undoing.items_left.checked_sub(1) else {
            self.run.undoing = None;
            sometimes!(StepUndone, undoing.has_results);
            let mut all = self.row(StepKey::whole(step))?;
            all.record.made_by = undoing.made_by;
            return if undoing.has_results { self.begin_own_undo(StepKey::undo(step), &all) } else { Ok(()) };
        };
        let all = self.row(StepKey::whole(step))?;
        let key = all.item_key(step, position);
        let item = self.row(key)?;
        if self.resends(&definition, &item) {
            return self.resend(key, item, undoing);
        }
        let is_in_one_undo = definition.undoes_items_at_once() && item.stands();
        // An undo in doubt is sent as it was, so an item that was made since needs another.
        let is_covered = all.history.undo.covers(&item.work);
        if is_in_one_undo && item.is_undoable() && !(is_covered || undoing.frees_keys || self.run.recovery.undoes_first)
        {
            self.run.has_undos = true;
            self.add_failed_undos(
                1,
                &format!("an item of step {:?} needs another undo; retry from `undo`", definition.name),
            );
        }
        if !is_covered && is_in_one_undo && item.history.undoes_first {
            self.put_row(
                key,
                &StepRow { history: StepHistory { undoes_first: false, ..item.history }, ..item.clone() },
            );
        }
        undoing.items_left = position;
        undoing.current = Some(key.own_undo());
        if is_in_one_undo
            && is_covered
            && item.is_undoable()
            && !undoing.frees_keys
            && self.has_turn(StepKey::undo(step), &item)?
            && !self.hand_over(key, &item)?
        {
            self.mark_undone(&item, true)?;
            undoing.made_by = item.record.made_by.filter(|run| !undoing.has_results || undoing.made_by == Some(*run));
            undoing.has_results = true;
        }
        self.run.undoing = Some(undoing);
        match (undoing.frees_keys, is_in_one_undo) {
            (true, true) if self.run.recovery.undoes_first => self.drop_undone(key),
            (true, true) if is_covered => self.free_key(&item),
            (false, false) => self.undo_result(key, &item),
            _ => Ok(()),
        }
    }

    /// Starts the undo of a step or an item, or else that of its child workflow, if there is anything to undo.
    fn undo_result(&mut self, key: StepKey, row: &StepRow) -> StoreResult<()> {
        let undo = key.own_undo();
        let has_own_undo = self.definition(key.step)?.undo.is_some();
        if !row.record.is_own() || !self.has_turn(undo, row)? || (row.stands() && self.hand_over(key, row)?) {
            return Ok(());
        }
        if has_own_undo && row.stands() {
            sometimes!(StepUndone);
            self.count_item_undo(undo, None)?;
            self.mark_undone(row, true)?;
            return self.begin_own_undo(undo, row);
        }
        let Some(child) = self.child_to_undo(row)? else { return Ok(()) };
        self.mark_undone(row, true)?;
        self.count_item_undo(undo, None)?;
        self.run.recovery.has_undone |= self.run.has_records() && !self.run.recovery.undoes_first;
        self.run.active.insert(key.step);
        self.run.permits += 1;
        let mut row = StepRow { started_at: Some(self.apply.time), ..StepRow::default() };
        match self.undo_child(undo, &child) {
            Ok(run) => {
                row.run = Some(run);
                self.enter(undo, row, StepStage::Started, None)
            }
            Err(ApplyError::Rejected(rejection)) => self.end(undo, row, StepState::Failed, rejection.message),
            Err(ApplyError::Failed(error)) => Err(error),
        }
    }

    /// Starts the undo that a step defines, for the result in this row.
    fn begin_own_undo(&mut self, key: StepKey, result: &StepRow) -> StoreResult<()> {
        let StepRecord { made_by, undo_run, .. } = result.record;
        let mut work = result.history.undo;
        if work == WorkRecord::default() {
            work.id = result.work.id.map(|of| WorkCause::Undo { of }.id(of.task));
        }
        self.run.recovery.has_undone |= self.run.has_records() && !self.run.recovery.undoes_first;
        let record = StepRecord { made_by, latest: undo_run, ..StepRecord::default() };
        self.activate(key, StepRow { record, work, ..StepRow::default() })
    }

    /// Returns whether this pass runs the undo of a result. One that has failed before the steps is not tried again.
    fn has_turn(&self, undo: StepKey, result: &StepRow) -> StoreResult<bool> {
        if self.run.recovery.undoes_first {
            return Ok(result.history.undoes_first);
        }
        Ok(!self.run.has_records() || self.run.failed_undos == 0 || self.row(undo)?.stage == StepStage::Waiting)
    }

    /// Returns whether work in doubt is to be sent again, so that it can be undone.
    fn resends(&self, definition: &CompiledStep, row: &StepRow) -> bool {
        let is_asked_for = self.run.recovery.options.resends && self.run.only_undoes() && !row.history.is_resent;
        is_asked_for && definition.undo.is_some() && row.work.is_in_doubt() && !row.record.holds_latest
    }

    fn resend(&mut self, key: StepKey, mut row: StepRow, undoing: Undoing) -> StoreResult<()> {
        row.history.is_resent = true;
        row.kept = false;
        row.rounds = 0;
        row.detail = String::new();
        self.set_stage(key, &mut row, StepStage::Waiting);
        self.run.undoing = Some(Undoing { current: Some(key), ..undoing });
        self.activate(key, row)
    }

    pub fn on_resent(&mut self, key: StepKey, row: &StepRow) -> StoreResult<()> {
        if row.work.is_in_doubt() {
            let name = &self.definition(key.step)?.name;
            self.add_failed_undos(1, &format!("step {name:?} is still in doubt, so it was not undone: {}", row.detail));
        }
        Ok(())
    }

    /// Gives up a result that was undone before the steps, so that its step runs again.
    fn drop_undone(&mut self, key: StepKey) -> StoreResult<()> {
        let mut row = self.row(key)?;
        if !row.history.undoes_first || !row.record.is_own() {
            return Ok(());
        }
        self.free_key(&row)?;
        if row.stands() && self.definition(key.step)?.undo.is_some() {
            let child =
                row.record.latest.map(|run| schema::workflow_run(&self.apply.read(), run)).transpose()?.flatten();
            self.spend_events(child.into_iter().flat_map(|child| child.events.taken).chain(row.history.event));
            self.drop_result(&mut row)?;
        }
        row.record.stands = false;
        row.history.undoes_first = false;
        self.put_row(key, &row);
        Ok(())
    }

    /// Returns the newest run of a step's child workflow, if it has results to undo.
    pub fn child_to_undo(&mut self, row: &StepRow) -> StoreResult<Option<WorkflowRun>> {
        let Some(latest) = row.record.latest.filter(|_| row.record.holds_latest) else { return Ok(None) };
        let (newest, _) = self.apply.newest_retry(latest)?;
        let is_of_this_run = row.run == Some(newest) && !row.kept;
        // Undos that have just failed, or that a person has forced it to skip, wait for a retry.
        let has_given_up = |child: &WorkflowRun| is_of_this_run && (child.failed_undos > 0 || child.forced);
        let child = schema::workflow_run(&self.apply.read(), newest)?;
        let resends = self.run.recovery.options.resends && self.run.only_undoes() && row.work.is_in_doubt();
        let child = child.filter(|child| child.has_undos || child.phase < Phase::Done || resends);
        self.run.has_undos |= child.as_ref().is_some_and(has_given_up);
        Ok(child.filter(|child| !has_given_up(child)))
    }

    /// Starts a run of a child workflow that only undoes the results of `child`. None of its task's policies apply.
    fn undo_child(&mut self, key: StepKey, child: &WorkflowRun) -> ApplyResult<RunId> {
        let namespace = self.run.context.namespace.clone();
        self.apply.check_namespace_open(&namespace)?;
        if self.is_out_of_time() {
            return reject(Code::LimitExceeded, self.out_of_time());
        }
        let earlier = schema::finished_run(&self.apply.read(), child.id)?;
        let Some((earlier, source)) = earlier.zip(self.source_to_continue(child.id, child.context.version, false)?)
        else {
            return reject(
                Code::RunLive,
                format!("run {} of the child workflow is live, or is being removed", child.id),
            );
        };
        let mut task = schema::required_task(&self.apply.read(), earlier.task)?;
        // A caller may have corrected an undo that an earlier run has left.
        let uses_latest = self.run.recovery.options.uses_latest
            && child.id < self.run.id
            && task.status != TaskStatus::Deleted
            && task.flow.as_ref().is_some_and(|flow| flow.is_workflow)
            && Chains(&self.apply.read()).dropped_steps(child, task.version)?.is_empty();
        let version = if uses_latest { task.version } else { earlier.version };
        let chain = Chain { only_undoes: true, ..Chain::default() };
        let mut input = RunInput {
            payload: schema::run_blob(&self.apply.read(), child.id, RunBlob::Payload)?,
            carried: Some(self.run_context(key, child.context.name.clone(), RunContext::default(), false)?),
            retry_of: Some(child.id),
            version: Some((version, Box::new(RunPolicy { is_workflow: true, ..RunPolicy::default() }))),
            workflow: WorkflowStart { retry: Some(source), chain, ..self.child_start(&[]) },
            ..RunInput::default()
        };
        input.workflow.options.resends &= self.run.only_undoes();
        input.details.occurrence = self.step_id(task.id, key, 0, input.payload.as_ref())?;
        task.triggers = task.triggers.wrapping_add(1);
        let now = self.apply.time;
        let origin = Origin::Manual(task.triggers);
        let started = self.apply.start_run(&mut task, now, now, origin, false, &input)?;
        self.apply.save_task(&task);
        self.apply.record_retry(earlier, started.run, &namespace)?;
        Ok(started.run)
    }

    /// Counts the start of an item's undo, or its end, in the row of its step's undo.
    fn count_item_undo(&mut self, key: StepKey, ended: Option<&StepRow>) -> StoreResult<()> {
        if !matches!(key.part, StepPart::ItemUndo(_))
            || self.run.recovery.undoes_first
            || self.definition(key.step)?.undoes_items_at_once()
        {
            return Ok(());
        }
        let mut all = self.row(StepKey::undo(key.step))?;
        let Items { counts, .. } = all.items.get_or_insert_default();
        match ended {
            Some(ended) => counts.shift(1, StepState::Running, ended.stage.state()),
            None => {
                counts.total += 1;
                counts.running += 1;
            }
        }
        all.started_at.get_or_insert(self.apply.time);
        all.finished_at = ended.map(|_| self.apply.time);
        if let Some(ended) = ended.filter(|_| all.detail.is_empty()) {
            all.detail.clone_from(&ended.detail);
        }
        self.put_row(StepKey::undo(key.step), &all);
        Ok(())
    }

    pub fn on_undo_ended(&mut self, key: StepKey, row: &StepRow) -> StoreResult<()> {
        let definition = self.definition(key.step)?;
        self.count_item_undo(key, Some(row))?;
        if row.stage.state() != StepState::Succeeded {
            self.run.has_undos = true;
            self.run.has_unknown_undo |= row.is_unknown;
            let item = key.item_index().map_or_else(String::new, |item| format!("item {item} of "));
            let why = if row.detail.is_empty() { "it was cancelled" } else { &row.detail };
            self.add_failed_undos(1, &format!("the undo of {item}step {:?} failed: {why}", definition.name));
            return Ok(());
        }
        let mut undone = self.row(key.undone())?;
        let is_first = self.run.recovery.undoes_first;
        if is_first {
            undone.history.undo = WorkRecord::default();
            undone.record.undo_run = None;
            self.put_row(key.undone(), &undone);
            self.put_row(key.first_undo(), row);
            self.put_row(key, &StepRow::default());
            self.drop_undone(key.undone())?;
        }
        if key.part == StepPart::Undo && definition.for_each.is_some() && (is_first || definition.task().is_some()) {
            let items_left = undone.item_rows();
            self.run.undoing = Some(Undoing { step: key.step, items_left, frees_keys: true, ..Undoing::default() });
        }
        self.free_key(&undone)
    }

    /// Counts what a child workflow that has ended has left to undo, or has failed to.
    pub fn add_child_undos(&mut self, child: &WorkflowRun) {
        self.run.has_undos |= child.has_undos;
        self.run.has_unknown_undo |= child.has_unknown_undo;
        self.add_failed_undos(child.failed_undos, &format!("in run {}, {}", child.id, child.undo_error));
    }

    fn add_failed_undos(&mut self, count: u32, error: &str) {
        if count > 0 && self.run.failed_undos == 0 {
            self.run.undo_error = text::shorten(error.to_owned(), limits::ERROR_BYTES / 2);
        }
        self.run.failed_undos += count;
    }

    /// Returns whether the undos or the `finally` steps have used up the workflow's `cleanup_timeout`.
    pub fn is_out_of_time(&self) -> bool {
        self.run.cleanup_by.is_some_and(|by| by <= self.apply.time) && !self.apply.is_in_gap()
    }

    /// Returns the error of a step that [`Self::is_out_of_time`].
    pub fn out_of_time(&self) -> String {
        format!("the cleanup_timeout of {} has passed", self.run.graph.cleanup_timeout.unwrap_or_default())
    }
}
