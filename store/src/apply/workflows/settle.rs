//! Records a person's word on whether work was made, and counts what a workflow run has left unsettled.

use campanile_model::api::SettleRequest;
use campanile_model::{
    Code, NumberedStep, Phase, Reply, Run, RunId, RunState, StepKey, StepRow, StepSet, StepStage, WorkRecord,
    WorkState, WorkflowRun,
};

use crate::apply::context::{Apply, ApplyResult, reject};
use crate::chains::{Chains, NEXT_RUN, Recorded};
use crate::error::StoreResult;
use crate::schema::{self, RunBlob, StepValue};

fn state_of(request: &SettleRequest) -> WorkState {
    if request.made { WorkState::Made } else { WorkState::NotMade }
}

impl Apply<'_> {
    pub(super) fn settle(&mut self, namespace: &str, id: RunId, request: &SettleRequest) -> ApplyResult {
        let (run, _) = self.existing_run(namespace, id)?;
        Self::check_not_erased(&run)?;
        let top = Chains(&self.read()).top(&run)?;
        let (newest, _) = self.newest_retry(id)?;
        if newest != id {
            return reject(Code::AlreadyRetried, format!("run {id} was retried as run {newest}; settle that one"));
        }
        for id in [id, top] {
            let is_stopping = schema::workflow_run(&self.read(), id)?.is_some_and(|run| run.phase < Phase::Done);
            if is_stopping || schema::is_live(&self.read(), id)? {
                return reject(Code::RunLive, format!("run {id} has not ended, so its work cannot be settled yet"));
            }
        }
        match &request.step {
            Some(step) if self.is_function(&run)? => self.settle_function_step(run, namespace, step, request)?,
            Some(step) => self.settle_step(&self.existing_workflow(&run)?, step, request)?,
            None if run.is_workflow() => {
                return reject(Code::InvalidField, format!("run {id} is a workflow run; name the step to settle"));
            }
            None if top != id && run.part().is_none() => {
                return reject(
                    Code::InvalidField,
                    format!("run {id} is a step's; `campanile run get {top}` names what to settle"),
                );
            }
            None if run.state == RunState::Succeeded => {
                return reject(Code::InvalidField, format!("run {id} has succeeded, so there is nothing to settle"));
            }
            None if request.work_id.is_some_and(|wanted| wanted != run.work_id()) => {
                return reject(Code::InvalidField, format!("the work id of run {id} is {}", run.work_id()));
            }
            None => {
                self.check_settles_no_step(&run, request)?;
                self.settle_run(run, namespace, request)?;
            }
        }
        self.recount(top)?;
        Ok(Reply::Done)
    }

    /// Settles a finished run that is no workflow. For a fan-out, that is each part in doubt.
    pub fn settle_run(&mut self, mut run: Run, namespace: &str, request: &SettleRequest) -> StoreResult<()> {
        let parts = run.shards().map(|_| Chains(&self.read()).parts(run.id)).transpose()?.unwrap_or_default();
        for part in parts.into_values().filter_map(|part| part.run).filter(|part| part.in_doubt() > 0) {
            self.settle_run(part, namespace, &SettleRequest::new(request.made))?;
        }
        run = schema::required_finished_run(&self.read(), run.id)?;
        let was_made = run.work_state() == WorkState::Made;
        self.list_unsettled(&run, namespace, false);
        run.details.work_state = Some(state_of(request));
        schema::put_finished_run(self.overlay, &run);
        if let Some(output) = request.output.as_ref().filter(|_| run.may_have_output() && !run.is_erased()) {
            schema::put_run_blob(self.overlay, run.id, RunBlob::Output, output);
        }
        if request.made {
            self.remove_dead_letter(&run, namespace)?;
        } else if was_made {
            self.add_dead_letter(&run, namespace)?;
        }
        self.record_part_work(&run)
    }

    fn settle_step(&mut self, run: &WorkflowRun, name: &str, request: &SettleRequest) -> ApplyResult<()> {
        let number = self.existing_step(run.version(), name)?;
        let step = schema::compiled_step(&self.read(), run.version(), number)?;
        let invalid = |problem: &str| reject(Code::InvalidField, format!("step {name:?} of run {} {problem}", run.id));
        let is_for_all = request.undo && step.undoes_items_at_once();
        if number >= run.graph.steps || !(step.does_work() || request.undo) {
            return invalid("only waits, or runs in every retry, so it cannot be settled");
        }
        if request.item.is_some() != (step.for_each.is_some() && !is_for_all) {
            return invalid(if request.item.is_some() {
                "takes no `item` here"
            } else {
                "has items; name one in `item`"
            });
        }
        let mut found = self.candidates(run, step.numbered(number), request)?;
        if found.len() > 1 && !is_for_all {
            return invalid("has had several items at that index; add the `work_id`");
        }
        let keys: Vec<_> =
            found.iter().filter_map(|(_, it)| it.row.record.latest.zip(it.row.record.dedup.clone())).collect();
        let Some((key, Recorded { row: recorded, child, .. })) = found.pop() else {
            return invalid(if request.undo { "owes no such undo" } else { "has sent no such work, or has undone it" });
        };
        let key = if is_for_all { StepKey::whole(number) } else { key };
        let mut row = schema::step_row(&self.read(), run.id, key)?;
        let (undo, undo_run, _) = Chains(&self.read()).undo_of(run, key)?;
        let task_run = if request.undo { undo_run } else { recorded.record.latest };
        let task_run = task_run.map(|id| self.newest_retry(id)).transpose()?.and_then(|(_, newest)| newest);
        if let Some(live) = task_run.as_ref().filter(|newest| !newest.state.is_finished()) {
            return reject(Code::RunLive, format!("run {} is doing that work now", live.id));
        }
        if request.undo {
            if let Some(begun) =
                task_run.as_ref().map(|run| Chains(&self.read()).workflow(run.id)).transpose()?.flatten()
                && !request.made
                && Chains(&self.read()).has_results(&begun)?
            {
                return invalid(&format!(
                    "has an undo that run {} has made in part; finish it, or settle it as made",
                    begun.id
                ));
            }
            for (holder, key) in keys.iter().filter(|_| request.made) {
                self.free_key_of(*holder, &run.context.namespace, key)?;
            }
            self.settle_undo_record(run.id, key, &mut row, undo, request)?;
        } else if let Some(child) = child {
            return invalid(&format!("is a child workflow; settle the steps of run {}", child.id));
        } else if row.stands() && request.output.is_none() && recorded.history.undo.is_in_doubt() {
            return invalid("has succeeded, and its undo is in doubt; add `--undo` to settle that");
        } else if row.stands() && request.output.is_none() {
            return invalid("has succeeded; only its output can be supplied");
        } else {
            self.settle_work_record(run.id, key, &mut row, &recorded, request);
        }
        schema::put_step_row(self.overlay, run.id, key, &row);
        if step.for_each.is_some() {
            let mut whole = schema::step_row(&self.read(), run.id, StepKey::whole(number))?;
            whole.history.is_settled = true;
            whole.items.iter_mut().for_each(|items| items.output_bytes += u64::from(row.output_bytes));
            schema::put_step_row(self.overlay, run.id, StepKey::whole(number), &whole);
        }
        if let Some(task_run) = task_run.filter(|run| run.state != RunState::Succeeded) {
            self.settle_run(task_run, &run.context.namespace, request)?;
        }
        Ok(())
    }

    /// Records what a person says about the undo of a step or an item. The caller writes `row`.
    fn settle_undo_record(
        &mut self,
        run: RunId,
        key: StepKey,
        row: &mut StepRow,
        undo: WorkRecord,
        request: &SettleRequest,
    ) -> StoreResult<()> {
        let since = if undo.is_in_doubt() { undo.since } else { Some(NEXT_RUN) };
        row.history.undo = WorkRecord { state: state_of(request), since, ..undo };
        let mut own = schema::step_row(&self.read(), run, key.own_undo())?;
        if own.stage != StepStage::Waiting {
            own.settle(row.history.undo);
            schema::put_step_row(self.overlay, run, key.own_undo(), &own);
        }
        Ok(())
    }

    /// Records what a person says about the work in `recorded`, with its output. The caller writes `row`.
    fn settle_work_record(
        &mut self,
        run: RunId,
        key: StepKey,
        row: &mut StepRow,
        recorded: &StepRow,
        request: &SettleRequest,
    ) {
        let since = if recorded.history.undo.is_in_doubt() { recorded.work.since } else { Some(NEXT_RUN) };
        row.settle(WorkRecord { state: state_of(request), since, ..recorded.work });
        row.output_bytes = request.output.as_ref().map_or(0, |output| output.len() as u32);
        row.record.output_bytes = row.output_bytes;
        if let Some(output) = &request.output {
            schema::put_step_value(self.overlay, run, key, StepValue::Output, output);
        }
    }

    /// Returns the records of a step that a request may mean: those in doubt, if there are any.
    fn candidates(
        &self,
        run: &WorkflowRun,
        step: NumberedStep<'_>,
        request: &SettleRequest,
    ) -> StoreResult<Vec<(StepKey, Recorded)>> {
        let work = |found: &Recorded| if request.undo { found.row.history.undo } else { found.row.work };
        let is_final = run.outcome == Some(RunState::Succeeded) && run.holders == 0;
        let mut found = Chains(&self.read()).records(run, step)?;
        found.retain(|(_, found)| {
            let exists = if request.undo {
                step.undo.is_some() && found.row.is_undoable() && !is_final
            } else {
                found.row.work.run.is_some() && found.row.work.state != WorkState::Undone
            };
            exists
                && request.item.is_none_or(|item| found.row.history.item == Some(item))
                && request.work_id.is_none_or(|id| work(found).id == Some(id))
        });
        if found.iter().any(|(_, found)| work(found).is_in_doubt()) {
            found.retain(|(_, found)| work(found).is_in_doubt());
        }
        Ok(found)
    }

    /// Counts again what a finished workflow run and its children have left, after a caller has dealt with some of it.
    pub(super) fn recount(&mut self, id: RunId) -> StoreResult<()> {
        let Some(mut run) = Chains(&self.read()).workflow(id)?.filter(|run| run.phase == Phase::Done) else {
            return Ok(());
        };
        let mut has_undos = false;
        for number in 0..run.graph.steps {
            let step = schema::compiled_step(&self.read(), run.version(), number)?;
            for (_, Recorded { row, child, .. }) in Chains(&self.read()).records(&run, step.numbered(number))? {
                has_undos |= step.undo.is_some() && row.is_undoable();
                if let Some(child) = child {
                    self.recount(child.id)?;
                    has_undos |=
                        row.record.is_own() && Chains(&self.read()).workflow(child.id)?.is_some_and(|it| it.has_undos);
                }
            }
        }
        run.has_undos = has_undos;
        run.recovery.doubtful = (0..run.graph.steps).collect();
        self.count_doubts(&mut run)?;
        schema::put_workflow_run(self.overlay, &run);
        let owes_undo = Chains(&self.read()).unsettled(&run, usize::MAX)?.iter().any(|piece| piece.undo);
        self.show_unsettled(&run, owes_undo)
    }

    /// Counts the work in doubt of a run that has ended. The caller writes the run.
    pub(super) fn count_doubts(&self, run: &mut WorkflowRun) -> StoreResult<()> {
        let mut doubtful = StepSet::default();
        let mut in_doubt = 0;
        for step in run.recovery.doubtful.iter() {
            let count = Chains(&self.read()).doubts_of(run, step)?;
            if count > 0 {
                doubtful.insert(step);
            }
            in_doubt += count;
        }
        run.recovery.doubtful = doubtful;
        run.recovery.in_doubt = in_doubt;
        Ok(())
    }

    /// Writes the counts of a workflow run into its finished run, where lists find them.
    pub(super) fn show_unsettled(&mut self, state: &WorkflowRun, owes_undo: bool) -> StoreResult<()> {
        let mut run = schema::required_finished_run(&self.read(), state.id)?;
        if (run.details.in_doubt, run.details.owes_undo) != (state.recovery.in_doubt, owes_undo) {
            self.list_unsettled(&run, &state.context.namespace, false);
            run.details.in_doubt = state.recovery.in_doubt;
            run.details.owes_undo = owes_undo;
            self.list_unsettled(&run, &state.context.namespace, true);
            schema::put_finished_run(self.overlay, &run);
        }
        Ok(())
    }
}
