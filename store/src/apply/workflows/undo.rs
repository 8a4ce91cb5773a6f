//! Undoes the results that stand when a run has failed or was cancelled: one at a time, in reverse graph order.
//!
//! A step's own undo stands for all that the step did. Without one, a child workflow undoes its results itself, in a
//! further run of its chain that starts no step.

use campanile_model::{
    Chain, Code, Items, Origin, Phase, Rule, RunContext, RunId, RunPolicy, StepKey, StepPart, StepRecord, StepRow,
    StepStage, StepState, Undoing, WorkflowRun, limits, text,
};
use campanile_seam::sometimes;

use super::driver::Driver;
use crate::apply::context::{ApplyError, ApplyResult, reject};
use crate::apply::notice::WorkflowStart;
use crate::apply::runs::RunInput;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};

impl Driver<'_, '_> {
    /// Begins to undo a step, if it has results.
    pub fn undo_step(&mut self, step: u32) -> StoreResult<()> {
        let (definition, row) = (self.definition(step)?, self.row(StepKey::whole(step))?);
        self.run.phase = Phase::Undo(definition.next_undo);
        if definition.for_each.is_none() || !self.has(Rule::CompleteUndos) {
            return self.undo_result(StepKey::whole(step), &row);
        }
        // A step that has succeeded over an empty list has a result all the same.
        let has_results = definition.undoes_items_at_once() && row.item_rows() == 0 && row.is_undoable();
        self.run.undoing = Some(Undoing { step, items_left: row.item_rows(), has_results, ..Undoing::default() });
        Ok(())
    }

    /// Visits one item of the step that is being undone. After the last, starts the undo that is for all of them.
    pub fn undo_next_item(&mut self, mut undoing: Undoing) -> StoreResult<()> {
        let (step, definition) = (undoing.step, self.definition(undoing.step)?);
        let Some(position) = undoing.items_left.checked_sub(1) else {
            self.run.undoing = None;
            sometimes!(StepUndone, undoing.has_results);
            let record = StepRecord { made_by: undoing.made_by, ..self.row(StepKey::whole(step))?.record };
            return if undoing.has_results { self.begin_own_undo(StepKey::undo(step), &record) } else { Ok(()) };
        };
        let key = self.row(StepKey::whole(step))?.item_key(step, position);
        let item = self.row(key)?;
        let is_in_one_undo = definition.undoes_items_at_once() && item.stands();
        (undoing.items_left, undoing.current) = (position, Some(key.own_undo()));
        if is_in_one_undo && item.is_undoable() && !undoing.frees_keys && !self.hand_over(key, &item)? {
            self.mark_undone(&item, true)?;
            undoing.made_by = item.record.made_by.filter(|run| !undoing.has_results || undoing.made_by == Some(*run));
            undoing.has_results = true;
        }
        self.run.undoing = Some(undoing);
        match (undoing.frees_keys, is_in_one_undo) {
            (true, true) => self.free_key(&item),
            (false, false) => self.undo_result(key, &item),
            _ => Ok(()),
        }
    }

    /// Starts the undo of a step or an item, or else that of its child workflow, if there is anything to undo.
    fn undo_result(&mut self, key: StepKey, row: &StepRow) -> StoreResult<()> {
        let (undo, has_own_undo) = (key.own_undo(), self.definition(key.step)?.undo.is_some());
        if !row.record.is_own() || (row.stands() && self.hand_over(key, row)?) {
            return Ok(());
        }
        if has_own_undo && row.stands() {
            sometimes!(StepUndone);
            self.count_item_undo(undo, None)?;
            self.mark_undone(row, true)?;
            return self.begin_own_undo(undo, &row.record);
        }
        let Some(child) = self.child_to_undo(row)? else { return Ok(()) };
        self.mark_undone(row, true)?;
        self.count_item_undo(undo, None)?;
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

    /// Starts the undo that a step defines, for a result with this record.
    fn begin_own_undo(&mut self, key: StepKey, result: &StepRecord) -> StoreResult<()> {
        let record = StepRecord { made_by: result.made_by, latest: result.undo_run, ..StepRecord::default() };
        self.activate(key, StepRow { record, ..StepRow::default() })
    }

    /// Returns the newest run of a step's child workflow, if it has results to undo.
    fn child_to_undo(&mut self, row: &StepRow) -> StoreResult<Option<WorkflowRun>> {
        let Some(latest) = row.record.latest.filter(|_| row.record.holds_latest) else { return Ok(None) };
        let (newest, _) = self.apply.newest_retry(latest)?;
        let is_of_this_run = row.run == Some(newest) && !row.kept;
        // Undos that have just failed, or that a person has forced it to skip, wait for a retry.
        let has_given_up = |child: &WorkflowRun| is_of_this_run && (child.failed_undos > 0 || child.forced);
        let child = schema::workflow_run(&self.apply.read(), newest)?;
        let child = child.filter(|child| child.has_undos || child.phase < Phase::Done);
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
        let Some((earlier, source)) = earlier.zip(self.source_to_continue(child.id, child.context.version)?) else {
            return reject(
                Code::RunLive,
                format!("run {} of the child workflow is live, or is being removed", child.id),
            );
        };
        let mut task = schema::required_task(&self.apply.read(), earlier.task)?;
        let chain = Chain { only_undoes: true, ..Chain::default() };
        let mut input = RunInput {
            payload: schema::run_blob(&self.apply.read(), child.id, RunBlob::Payload)?,
            carried: Some(self.run_context(key, child.context.name.clone(), RunContext::default(), false)?),
            retry_of: Some(child.id),
            version: Some((earlier.version, Box::new(RunPolicy { is_workflow: true, ..RunPolicy::default() }))),
            workflow: WorkflowStart { retry: Some(source), chain, ..self.child_start(&[]) },
            ..RunInput::default()
        };
        input.details.occurrence = self.step_id(task.id, key, 0, input.payload.as_ref())?;
        task.triggers = task.triggers.wrapping_add(1);
        let (now, origin) = (self.apply.time, Origin::Manual(task.triggers));
        let started = self.apply.start_run(&mut task, now, now, origin, false, &input)?;
        self.apply.save_task(&task);
        self.apply.record_retry(earlier, started.run, &namespace)?;
        Ok(started.run)
    }

    /// Counts the start of an item's undo, or its end, in the row of its step's undo.
    fn count_item_undo(&mut self, key: StepKey, ended: Option<&StepRow>) -> StoreResult<()> {
        if !matches!(key.part, StepPart::ItemUndo(_)) || self.definition(key.step)?.undoes_items_at_once() {
            return Ok(());
        }
        let mut all = self.row(StepKey::undo(key.step))?;
        let Items { counts, .. } = all.items.get_or_insert_default();
        match ended {
            Some(ended) => counts.shift(1, StepState::Running, ended.stage.state()),
            None => (counts.total, counts.running) = (counts.total + 1, counts.running + 1),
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
        let undone = self.row(key.undone())?;
        if key.part == StepPart::Undo && definition.for_each.is_some() && definition.task().is_some() {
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
