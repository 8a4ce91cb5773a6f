//! Reads workflow runs, their steps and their compiled definitions.

use std::collections::BTreeSet;

use campanile_model::{
    CompiledStep, DefinitionKey, Edges, GraphHeader, Json, Run, RunId, StepKey, StepPart, StepRow, StepState, TaskId,
    TaskSpec, TaskState, WorkflowRun,
};

use super::View;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, StepValue};

impl View {
    pub fn chains(&self) -> crate::Chains<'_> {
        crate::Chains(self.read())
    }

    /// Returns the first task from `from` on that has a run with work in doubt or an owed undo, and the oldest such run.
    pub fn next_unsettled(&self, namespace: &str, from: TaskId) -> StoreResult<Option<(TaskId, RunId)>> {
        schema::next_unsettled(self.read(), namespace, from)
    }

    pub fn graph_header(&self, task: TaskId, version: u32) -> StoreResult<GraphHeader> {
        schema::graph_header(self.read(), (task, version))
    }

    /// Reads the copy that a run has of the payload of an earlier run of its chain.
    pub fn earlier_payload(&self, run: RunId, earlier: RunId) -> StoreResult<Option<Json>> {
        schema::earlier_payload(self.read(), run, earlier)
    }

    /// Reads the row of the first item with this value that a step has taken over from an earlier run.
    pub fn carried_row(&self, run: RunId, step: u32, item: &Json) -> StoreResult<Option<StepRow>> {
        schema::carried_item(self.read(), run, step, item)?.map(|key| self.step_row(run, key)).transpose()
    }

    /// Reads the definition that a run is executed by: its task's version or, for a step, the step's.
    pub fn run_spec(&self, run: &Run) -> StoreResult<Option<TaskSpec>> {
        lookups::run_spec(self.read(), run.definition_key())
    }

    /// Like [`Self::run_spec`] for several runs, in the order of `keys`.
    pub fn run_specs(&self, keys: &[DefinitionKey]) -> StoreResult<Vec<Option<TaskSpec>>> {
        let versions = keys.iter().filter(|key| key.step.is_none()).map(|key| (key.task, key.version));
        let specs = self.specs(&versions.collect::<Vec<_>>())?;
        if specs.len() == keys.len() {
            return Ok(specs);
        }
        let mut specs = specs.into_iter();
        let read = |key: &DefinitionKey| match key.step {
            Some(_) => lookups::run_spec(self.read(), *key),
            None => Ok(specs.next().flatten()),
        };
        keys.iter().map(read).collect()
    }

    /// Returns the payload of a run, unless it is the one in [`Self::run_spec`].
    pub fn own_payload(&self, run: &Run) -> StoreResult<Option<Json>> {
        lookups::own_payload(self.read(), run)
    }

    pub fn workflow_run(&self, run: RunId) -> StoreResult<Option<WorkflowRun>> {
        schema::workflow_run(self.read(), run)
    }

    pub fn workflow_payload(&self, run: &WorkflowRun) -> StoreResult<Option<Json>> {
        lookups::workflow_payload(self.read(), run.id, run.version())
    }

    /// Reads the payload that a step or an undo sees.
    pub fn payload_for(&self, run: &WorkflowRun, key: Option<StepKey>) -> StoreResult<Option<Json>> {
        let undo = key.filter(|key| key.is_undo()).map(|key| self.step_row(run.id, key)).transpose()?;
        match undo.and_then(|undo| undo.record.made_by) {
            Some(earlier) => schema::earlier_payload(self.read(), run.id, earlier),
            None => self.workflow_payload(run),
        }
    }

    /// Reads the expressions of the workflow's `output`.
    pub fn workflow_output(&self, run: &WorkflowRun) -> StoreResult<Option<Json>> {
        schema::graph_output(self.read(), run.version())
    }

    /// Returns the names of the tasks that the steps and undos of a task trigger.
    pub fn calls_of(&self, task: &TaskState) -> StoreResult<BTreeSet<String>> {
        let is_workflow = task.flow.as_ref().is_some_and(|flow| flow.is_workflow);
        if is_workflow { schema::graph_calls(self.read(), (task.id, task.version)) } else { Ok(BTreeSet::new()) }
    }

    pub fn compiled_step(&self, run: &WorkflowRun, step: u32) -> StoreResult<CompiledStep> {
        schema::compiled_step(self.read(), run.version(), step)
    }

    pub fn step_edges(&self, run: &WorkflowRun, step: u32) -> StoreResult<Edges> {
        schema::step_edges(self.read(), run.version(), step)
    }

    pub fn step_number(&self, run: &WorkflowRun, name: &str) -> StoreResult<Option<u32>> {
        schema::step_number(self.read(), run.version(), name)
    }

    pub fn step_row(&self, run: RunId, key: StepKey) -> StoreResult<StepRow> {
        schema::step_row(self.read(), run, key)
    }

    /// Reads the list of a step with `for_each`, or the result of the `with` of a step that takes a signal.
    pub fn step_input(&self, run: RunId, step: u32) -> StoreResult<Option<Json>> {
        schema::step_value(self.read(), run, StepKey::whole(step), StepValue::Input)
    }

    /// Reads the output of the step that has this row. For a `for_each` that has ended, joins the outputs of the items
    /// that succeeded; [`StepRow::output_size`] tells beforehand how long that is.
    pub fn step_output(&self, run: RunId, key: StepKey, row: &StepRow) -> StoreResult<Option<Json>> {
        let Some(items) = row.ended_items().filter(|_| key.part == StepPart::Whole) else {
            return if row.output_bytes > 0 { self.stored_output(run, key) } else { Ok(None) };
        };
        let mut outputs = Vec::new();
        for key in (0..items.started).map(|item| StepKey::item(key.step, item)) {
            let row = self.step_row(run, key)?;
            if row.stage.state() == StepState::Succeeded {
                outputs.push(self.step_output(run, key, &row)?);
            }
        }
        Ok(Some(Json::list(outputs.iter().map(Option::as_ref))))
    }

    /// Reads the output of a step or an item as undos see it: its own, or else that of an earlier run of the chain.
    pub fn output_to_undo(&self, run: RunId, key: StepKey, row: &StepRow) -> StoreResult<Option<Json>> {
        let bytes = if row.stage.state() == StepState::Succeeded { row.output_bytes } else { row.record.output_bytes };
        if bytes > 0 { self.stored_output(run, key) } else { Ok(None) }
    }

    fn stored_output(&self, run: RunId, key: StepKey) -> StoreResult<Option<Json>> {
        schema::step_value(self.read(), run, key, StepValue::Output)
    }

    /// Reads the value of an item that an earlier run of the chain had.
    pub fn carried_item(&self, run: RunId, key: StepKey) -> StoreResult<Option<Json>> {
        schema::step_value(self.read(), run, key, StepValue::Input)
    }

    /// Returns the concurrency limit of a step's run under the current version of its workflow, if that is another.
    pub fn current_step_limit(&self, run: &Run) -> StoreResult<Option<u32>> {
        lookups::current_step_limit(self.read(), run, self.level())
    }

    /// Returns at most `max` workflow runs that have expressions to evaluate, starting with `from`.
    pub fn runs_to_evaluate(&self, from: RunId, max: usize) -> StoreResult<Vec<RunId>> {
        schema::runs_to_evaluate(self.read(), from, max)
    }

    /// Iterates over a namespace's steps that wait for a signal, oldest run first. `after` is empty, or from
    /// [`crate::approval_position`].
    pub fn approvals(&self, namespace: &str, after: &[u8]) -> impl Iterator<Item = StoreResult<(RunId, u32)>> {
        schema::approvals(self.read(), namespace, after)
    }

    /// Returns whether [`Self::approvals`] may still lack steps that began to wait below level 17.
    pub fn has_approvals_to_index(&self) -> StoreResult<bool> {
        Ok(schema::approvals_cursor(self.read())?.is_some())
    }

    /// Returns the time of a workflow run's own timer.
    pub fn workflow_wake_at(&self, run: &Run) -> StoreResult<Option<campanile_model::Timestamp>> {
        if let Some(journal) = self.chains().stored_journal(run)? {
            return Ok(journal.cleanup.filter(|_| journal.run == run.id).map(|(_, at)| at));
        }
        Ok(if run.is_workflow() { self.workflow_run(run.id)?.and_then(|workflow| workflow.wake_at) } else { None })
    }
}
