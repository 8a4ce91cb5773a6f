//! Clients' commands on workflow runs: pause, resume, signal, and retry from steps.

use campanile_model::{
    Code, Json, Phase, Rejection, Reply, RetrySource, RetrySteps, Run, RunContext, RunId, RunPolicy, RunReply,
    RunState, StepKey, StepSet, TaskName, WorkflowAction, WorkflowCommand, WorkflowRun, templates,
};

use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::apply::notice::{Notice, WorkflowStart};
use crate::apply::runs::RunInput;
use crate::apply::runs::manual::inherited_details;
use crate::schema::{self, GraphId, RunBlob, StepValue};

impl Apply<'_> {
    pub fn handle_workflow_command(&mut self, command: &WorkflowCommand) -> ApplyResult {
        let (namespace, id) = (command.namespace.as_str(), command.run);
        match &command.action {
            WorkflowAction::Pause => self.set_run_paused(namespace, id, true),
            WorkflowAction::Resume => self.set_run_paused(namespace, id, false),
            WorkflowAction::ForceCancel => self.force_cancel_run(namespace, id),
            WorkflowAction::Signal { step, output } => self.signal_step(namespace, id, step, output.as_ref()),
            WorkflowAction::Retry(retry) => {
                self.check_namespace(namespace)?;
                if let Some(reply) = self.stored_reply(namespace, retry.idempotency.as_ref())? {
                    return Ok(reply);
                }
                let reply = self.retry_steps(namespace, id, retry)?;
                self.store_reply(namespace, retry.idempotency.as_ref(), &reply)?;
                Ok(reply)
            }
        }
    }

    /// Returns the workflow state of a run, or rejects the command.
    fn existing_workflow(&self, run: &Run) -> ApplyResult<WorkflowRun> {
        let id = run.id;
        match schema::workflow_run(&self.read(), id)?.filter(|workflow| workflow.phase <= Phase::Done) {
            Some(workflow) => Ok(workflow),
            None if run.is_workflow() => {
                reject(Code::RunNotFound, format!("retention has removed the steps of run {id}"))
            }
            None => Err(ApplyError::Rejected(run.not_a_workflow())),
        }
    }

    fn existing_step(&self, graph: GraphId, name: &str) -> ApplyResult<u32> {
        match schema::step_number(&self.read(), graph, name)? {
            Some(step) => Ok(step),
            None => reject(Code::StepNotFound, format!("version {} of the workflow has no step {name:?}", graph.1)),
        }
    }

    fn set_run_paused(&mut self, namespace: &str, id: RunId, paused: bool) -> ApplyResult {
        let (run, _) = self.unfinished_run(namespace, id)?;
        let mut workflow = self.existing_workflow(&run)?;
        if workflow.paused != paused {
            workflow.paused = paused;
            schema::put_workflow_run(self.overlay, &workflow);
            self.notify(id, if paused { Notice::Wake } else { Notice::Resumed });
        }
        Ok(Reply::Run(RunReply { run: id, occurrence: run.occurrence() }))
    }

    /// Stores a signal. The step takes it when it waits, now or later.
    fn signal_step(&mut self, namespace: &str, id: RunId, name: &str, output: Option<&Json>) -> ApplyResult {
        let (run, _) = self.existing_run(namespace, id)?;
        let workflow = self.existing_workflow(&run)?;
        let step = self.existing_step(workflow.version(), name)?;
        let definition = schema::compiled_step(&self.read(), workflow.version(), step)?;
        let Some(signal) = definition.signal() else {
            return reject(Code::SignalRefused, format!("step {name:?} does not wait for a signal"));
        };
        if let Some(caller) = self.caller.as_ref().filter(|caller| workflow.context.starters.contains(caller))
            && signal.not_by_starter
        {
            return reject(
                Code::Forbidden,
                format!("{caller} started run {id}, so another caller must signal step {name:?}"),
            );
        }
        let key = StepKey::whole(step);
        let mut row = schema::step_row(&self.read(), id, key)?;
        let state = workflow.state_of(step, &row);
        if row.signalled_by.is_some() {
            let is_same = match (schema::step_value(&self.read(), id, key, StepValue::Output)?, output) {
                (Some(stored), Some(output)) => stored.is_equivalent(output),
                (stored, output) => stored.is_none() && output.is_none(),
            };
            if !is_same {
                return reject(Code::SignalRefused, format!("step {name:?} has already received a different signal"));
            }
            self.is_repeated = true;
        } else if state.has_ended() {
            return reject(Code::SignalRefused, format!("step {name:?} has already ended ({})", state.as_str()));
        } else {
            row.signalled_by = Some(self.caller.clone().unwrap_or_default());
            schema::put_step_row(self.overlay, id, key, &row);
            output
                .into_iter()
                .for_each(|output| schema::put_step_value(self.overlay, id, key, StepValue::Output, output));
            self.notify(id, Notice::Signalled(step));
        }
        Ok(Reply::Done)
    }

    /// Starts a run that keeps the results of the finished run `id`.
    fn retry_steps(&mut self, namespace: &str, id: RunId, retry: &RetrySteps) -> ApplyResult {
        let (run, task) = self.retryable_run(namespace, id)?;
        let earlier = self.existing_workflow(&run)?;
        if earlier.phase < Phase::Done {
            return reject(Code::RunLive, format!("the steps of run {id} are still being cancelled"));
        }
        self.check_payload(namespace, retry.payload.as_ref())?;
        let version = if retry.latest { task.version } else { run.version };
        let spec = schema::required_spec(&self.read(), task.id, version)?;
        let Some(policy) = RunPolicy::of(&spec).filter(|policy| policy.is_workflow) else {
            return reject(Code::NotAWorkflow, format!("version {version} of the task is not a workflow"));
        };
        let from = retry.from.iter().map(|name| self.existing_step((task.id, version), name));
        let from: StepSet = from.collect::<ApplyResult<_>>()?;
        // The only failed steps of a run that succeeded are optional ones.
        let repeats_optional = run.state == RunState::Succeeded && from.is_empty();
        if repeats_optional && earlier.counts.failed == 0 && version == run.version {
            let message = format!("no step of run {id} has failed; name the steps that should run again");
            return Err(ApplyError::Rejected(Rejection::new(Code::InvalidField, message).with_field("from")));
        }
        let payload = match &retry.payload {
            Some(payload) => Some(payload.clone()),
            None => schema::run_blob(&self.read(), id, RunBlob::Payload)?,
        };
        let name = TaskName { namespace: namespace.to_owned(), name: task.display_name() };
        let keys = templates::keys(&spec, &name, payload.as_ref(), self.level()).map_err(ApplyError::Rejected)?;
        let RunContext { trace, cause, .. } = run.passed_on();
        let context = RunContext { trace, cause, inherited: self.inheritance(&run, &task), ..keys };
        let source = RetrySource { run: id, version: run.version, from, repeats_optional };
        let input = RunInput {
            payload,
            carried: Some(context),
            retry_of: Some(id),
            version: Some((version, policy)),
            workflow: WorkflowStart { retry: Some(source), ..WorkflowStart::default() },
            details: inherited_details(&run),
            ..RunInput::default()
        };
        let reply = self.start_manual_run(task, &input)?;
        if matches!(reply, Reply::Run(_)) {
            self.remove_failure(&run, namespace)?;
        }
        Ok(reply)
    }
}
