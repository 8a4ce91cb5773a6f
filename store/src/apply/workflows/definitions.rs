//! Checks and stores the compiled form of a workflow when its task is written.

use std::collections::{BTreeSet, VecDeque};

use campanile_model::{
    Code, CompiledWorkflow, GraphHeader, Level, PutTask, QueueBinding, Rejection, Rule, TaskId, TaskName, TaskSpec,
    TaskState, limits,
};

use crate::apply::context::{Apply, ApplyError, ApplyResult};
use crate::error::StoreResult;
use crate::schema::{self, GraphId};

/// The most tasks that the search for a cycle visits. A longer cycle is stopped by the limit on depth.
const MAX_TASKS_VISITED: usize = limits::WORKFLOW_STEPS;

/// Compiles a definition, if it is a workflow.
fn compile(spec: &TaskSpec, level: Level) -> ApplyResult<Option<CompiledWorkflow>> {
    let compiled = spec.target.workflow().map(|workflow| CompiledWorkflow::of(workflow, spec, level));
    compiled.transpose().map_err(ApplyError::Rejected)
}

impl Apply<'_> {
    /// Checks a put against the other tasks and the queues, and returns its workflow compiled, if it has one.
    pub fn check_workflow(&self, put: &PutTask, current: Option<TaskId>) -> ApplyResult<Option<CompiledWorkflow>> {
        let compiled = compile(&put.spec, self.level())?;
        let namespace = &put.task.namespace;
        for route in
            compiled.iter().flat_map(CompiledWorkflow::specs).filter_map(|spec| QueueBinding::of(namespace, spec))
        {
            self.check_queue_fits(namespace, &route.queue, &route.labels)?;
        }
        if self.level().has(Rule::Workflows) {
            let calls = compiled.iter().flat_map(|compiled| &compiled.calls).map(|name| ("target.workflow", name));
            let calls = calls.chain(put.spec.calls().iter().map(|name| ("durable.calls", name)));
            self.check_no_call_cycle(put, current, calls.chain(put.spec.successors()))?;
        }
        Ok(compiled)
    }

    /// Rejects a definition that would trigger itself through steps and successors. `triggered` has the tasks that it
    /// triggers directly, each with its field.
    fn check_no_call_cycle<'p>(
        &self,
        put: &PutTask,
        current: Option<TaskId>,
        triggered: impl Iterator<Item = (&'static str, &'p String)>,
    ) -> ApplyResult<()> {
        let mut to_visit: VecDeque<_> = triggered.map(|(field, name)| (field, name.clone(), name.clone())).collect();
        let mut seen = BTreeSet::new();
        while let Some((field, first, name)) = to_visit.pop_front().filter(|_| seen.len() < MAX_TASKS_VISITED) {
            let task = TaskName { namespace: put.task.namespace.clone(), name };
            let next = schema::find_task(&self.read(), &task)?;
            if next.as_ref().map_or(task.name == put.task.name, |next| Some(next.id) == current) {
                let through = if first == task.name { String::new() } else { format!(" through task {first:?}") };
                let message = format!("tasks form a cycle: task {:?} would trigger itself{through}", task.name);
                return Err(ApplyError::Rejected(Rejection::new(Code::InvalidField, message).with_field(field)));
            }
            if let Some(next) = next.filter(|next| seen.insert(next.id)) {
                to_visit.extend(self.triggered_by(&next)?.into_iter().map(|name| (field, first.clone(), name)));
            }
        }
        Ok(())
    }

    /// Returns the names of the tasks that a task triggers, as steps or as successors.
    fn triggered_by(&self, task: &TaskState) -> StoreResult<BTreeSet<String>> {
        let read = self.read();
        let mut names = BTreeSet::new();
        if task.flow.as_ref().is_some_and(|flow| flow.is_workflow) {
            names = schema::graph_calls(&read, (task.id, task.version))?;
        }
        if task.route.is_some() && self.level().has(Rule::Functions) {
            names.extend(schema::required_spec(&read, task.id, task.version)?.calls().iter().cloned());
        }
        if task.flow.as_ref().is_some_and(|flow| flow.is_followed) {
            names.extend(
                schema::required_spec(&read, task.id, task.version)?.successors().map(|(_, name)| name.clone()),
            );
        }
        Ok(names)
    }

    /// Stores the new version of a workflow, and creates the queues of its steps so that workers can find them.
    pub fn put_workflow(&mut self, task: &TaskState, spec: &TaskSpec, compiled: &CompiledWorkflow) {
        schema::put_graph(self.overlay, (task.id, task.version), spec, compiled);
        for route in compiled.specs().filter_map(|spec| QueueBinding::of(&task.namespace, spec)) {
            // Each queue fits on its own. If they do not fit together, the steps of the others fail.
            if self.check_queue_fits(&task.namespace, &route.queue, &route.labels).is_ok() {
                self.ensure_queue(&route);
            }
        }
    }

    /// Reads the header for a new run. A version from below level 17 is compiled again first, to list its children.
    pub(super) fn current_graph_header(&mut self, graph: GraphId) -> StoreResult<GraphHeader> {
        let header = schema::graph_header(&self.read(), graph)?;
        if header.undoes_children || !self.level().has(Rule::CompleteUndos) {
            return Ok(header);
        }
        let spec = schema::required_spec(&self.read(), graph.0, graph.1)?;
        let Ok(Some(compiled)) = compile(&spec, self.level()) else { return Ok(header) };
        schema::put_graph(self.overlay, graph, &spec, &compiled);
        Ok(compiled.header)
    }

    /// Compiles a version again, if it is a workflow, after its secrets were sealed with another key.
    pub fn recompile_workflow(&mut self, graph: GraphId, spec: &TaskSpec) -> ApplyResult<()> {
        compile(spec, self.level())?.iter().for_each(|compiled| schema::put_graph(self.overlay, graph, spec, compiled));
        Ok(())
    }
}
