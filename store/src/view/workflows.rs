//! Reads workflow runs, their steps and their compiled definitions.

use campanile_model::{
    CompiledStep, DefinitionKey, Edges, Json, Run, RunId, StepKey, StepRow, StepState, TaskSpec, WorkflowRun,
};

use super::View;
use crate::error::StoreResult;
use crate::lookups;
use crate::schema::{self, StepValue};

impl View {
    /// Reads the definition that a run is executed by: its task's version or, for a step, the step's.
    pub fn run_spec(&self, run: &Run) -> StoreResult<Option<TaskSpec>> {
        lookups::run_spec(self.read(), run.definition_key())
    }

    /// Like [`Self::run_spec`] for several runs, in the order of `keys`.
    pub fn run_specs(&self, keys: &[DefinitionKey]) -> StoreResult<Vec<Option<TaskSpec>>> {
        let versions = keys.iter().filter(|key| key.step.is_none()).map(|key| (key.task, key.version));
        let mut specs = self.specs(&versions.collect::<Vec<_>>())?.into_iter();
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

    /// Reads the expressions of the workflow's `output`.
    pub fn workflow_output(&self, run: &WorkflowRun) -> StoreResult<Option<Json>> {
        schema::graph_output(self.read(), run.version())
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

    /// Reads the list of a step with `for_each`.
    pub fn step_items(&self, run: RunId, step: u32) -> StoreResult<Option<Json>> {
        schema::step_value(self.read(), run, StepKey::whole(step), StepValue::Input)
    }

    /// Reads the output of the step that has this row. For a `for_each` that succeeded, joins the outputs of its items;
    /// [`StepRow::output_size`] tells beforehand how long that is.
    pub fn step_output(&self, run: RunId, key: StepKey, row: &StepRow) -> StoreResult<Option<Json>> {
        let stored = |key| schema::step_value(self.read(), run, key, StepValue::Output);
        match row.items.filter(|_| row.stage.state() == StepState::Succeeded) {
            Some(items) => {
                let outputs = (0..items.counts.total).map(|item| stored(StepKey::item(key.step, item)));
                Ok(Some(Json::list(outputs.collect::<StoreResult<Vec<_>>>()?.iter().map(Option::as_ref))))
            }
            None if row.output_bytes > 0 => stored(key),
            None => Ok(None),
        }
    }

    /// Returns at most `max` workflow runs that have expressions to evaluate, starting with `from`.
    pub fn runs_to_evaluate(&self, from: RunId, max: usize) -> StoreResult<Vec<RunId>> {
        schema::runs_to_evaluate(self.read(), from, max)
    }

    /// Returns the time of a workflow run's own timer.
    pub fn workflow_wake_at(&self, run: &Run) -> StoreResult<Option<campanile_model::Timestamp>> {
        Ok(if run.is_workflow() { self.workflow_run(run.id)?.and_then(|workflow| workflow.wake_at) } else { None })
    }
}
