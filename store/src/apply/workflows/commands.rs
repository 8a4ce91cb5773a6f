//! Clients' commands on workflow runs: pause, resume, signal, reject, and retry from steps.

use campanile_model::{
    Chain, Code, Json, Phase, Rejection, Reply, RetrySource, RetrySteps, Rule, Run, RunContext, RunId, RunPolicy,
    RunReply, RunState, StepKey, StepSet, StepState, TaskName, WorkflowAction, WorkflowCommand, WorkflowRun, templates,
};

use super::children::is_same;
use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::apply::notice::{Notice, WorkflowStart};
use crate::apply::runs::RunInput;
use crate::lookups;
use crate::schema::{self, GraphId, RunBlob, StepValue};

impl Apply<'_> {
    pub fn handle_workflow_command(&mut self, command: &WorkflowCommand) -> ApplyResult {
        let (namespace, id) = (command.namespace.as_str(), command.run);
        match &command.action {
            WorkflowAction::Pause => self.set_run_paused(namespace, id, true),
            WorkflowAction::Resume => self.set_run_paused(namespace, id, false),
            WorkflowAction::ForceCancel => self.force_cancel_run(namespace, id),
            WorkflowAction::Signal { step, output } => self.signal_step(namespace, id, step, Ok((output.as_ref(), ""))),
            WorkflowAction::SignalWithComment { step, output, comment } => {
                self.signal_step(namespace, id, step, Ok((output.as_ref(), comment)))
            }
            WorkflowAction::Reject { step, reason } => self.signal_step(namespace, id, step, Err(reason)),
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

    /// Stores the output and the comment of a signal, or the reason of a rejection. A step takes a signal when it
    /// waits, now or later.
    fn signal_step(
        &mut self,
        namespace: &str,
        id: RunId,
        name: &str,
        answer: Result<(Option<&Json>, &str), &str>,
    ) -> ApplyResult {
        let (run, _) = self.existing_run(namespace, id)?;
        let workflow = self.existing_workflow(&run)?;
        let step = self.existing_step(workflow.version(), name)?;
        let definition = schema::compiled_step(&self.read(), workflow.version(), step)?;
        let Some(signal) = definition.signal() else {
            return reject(Code::SignalRefused, format!("step {name:?} does not wait for a signal"));
        };
        if let Some(caller) = self.caller.as_ref().filter(|_| signal.not_by_starter && answer.is_ok())
            && self.is_starter(&workflow, caller)?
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
            let stored = schema::step_value(&self.read(), id, key, StepValue::Output)?;
            let repeats = |(output, comment): (Option<&Json>, &str)| {
                !row.is_rejected && is_same(stored.as_ref(), output) && (comment.is_empty() || comment == row.comment)
            };
            if !answer.map_or(row.is_rejected, repeats) {
                return reject(Code::SignalRefused, format!("step {name:?} has already received a different signal"));
            }
            self.is_repeated = true;
        } else if state.has_ended() {
            return reject(Code::SignalRefused, format!("step {name:?} has already ended ({})", state.as_str()));
        } else {
            row.signalled_by = Some(self.caller.clone().unwrap_or_default());
            match answer {
                Ok((output, comment)) => {
                    output
                        .iter()
                        .for_each(|json| schema::put_step_value(self.overlay, id, key, StepValue::Output, json));
                    comment.clone_into(&mut row.comment);
                }
                Err(reason) => (row.is_rejected, row.detail) = (true, reason.to_owned()),
            }
            schema::put_step_row(self.overlay, id, key, &row);
            self.notify(id, Notice::Signalled(step));
        }
        Ok(Reply::Done)
    }

    /// Returns whether a caller has started a run. One that has joined a run above it counts too.
    fn is_starter(&self, run: &WorkflowRun, caller: &String) -> ApplyResult<bool> {
        for id in &run.ancestors {
            if schema::workflow_run(&self.read(), *id)?.is_some_and(|above| above.context.starters.contains(caller)) {
                return Ok(true);
            }
        }
        Ok(run.context.starters.contains(caller))
    }

    /// Returns whether a step or an item of a run has failed.
    fn has_failures(&self, run: &WorkflowRun) -> ApplyResult<bool> {
        for step in (0..run.graph.steps).take_while(|_| run.counts.failed == 0) {
            let row = schema::step_row(&self.read(), run.id, StepKey::whole(step))?;
            if row.items.is_some_and(|items| items.counts.failed > 0) {
                return Ok(true);
            }
        }
        Ok(run.counts.failed > 0)
    }

    /// Starts a run that keeps the results of the finished run `id`.
    pub fn retry_steps(&mut self, namespace: &str, id: RunId, retry: &RetrySteps) -> ApplyResult {
        let (run, task) = self.retryable_run(namespace, id)?;
        if !retry.force || retry.only_undoes {
            self.check_not_retried(&run)?;
        }
        let earlier = self.existing_workflow(&run)?;
        self.check_results_stand(&run, &earlier)?;
        if retry.only_undoes && (run.state == RunState::Succeeded || !may_have_undos(&earlier)) {
            let message = match earlier.failed_undos {
                0 => format!("run {id} has nothing left to undo, and what a run that succeeded did is never undone"),
                _ => format!("run {id} has succeeded; retry the undos of its child workflow: {}", earlier.undo_error),
            };
            return Err(ApplyError::Rejected(Rejection::new(Code::InvalidField, message).with_field("from")));
        }
        if earlier.phase < Phase::Done {
            return reject(Code::RunLive, format!("the steps of run {id} are still being cancelled"));
        }
        self.check_payload(namespace, retry.payload.as_ref())?;
        let version = if retry.latest { task.version } else { run.version };
        let spec = schema::required_spec(&self.read(), task.id, version)?;
        let Some(mut policy) = RunPolicy::of(&spec).filter(|policy| policy.is_workflow) else {
            return reject(Code::NotAWorkflow, format!("version {version} of the task is not a workflow"));
        };
        if !retry.force {
            self.check_results_fit(&earlier, version)?;
        }
        if earlier.has_unknown_undo && !retry.force && !retry.only_undoes {
            let message = format!(
                "an undo of run {id} may have had its effect ({}); retry from `undo` to finish it, or use force to keep \
                 the result or to run its step again",
                earlier.undo_error
            );
            return Err(ApplyError::Rejected(Rejection::new(Code::InvalidField, message).with_field("from")));
        }
        if retry.only_undoes {
            (policy.dedup, policy.deadline, policy.start_by) = (None, None, None);
        }
        let from = retry.from.iter().map(|name| self.existing_step((task.id, version), name));
        let from: StepSet = from.collect::<ApplyResult<_>>()?;
        // The only failed steps of a run that succeeded are optional ones.
        let repeats_optional = run.state == RunState::Succeeded && from.is_empty();
        if repeats_optional && version == run.version && !self.has_failures(&earlier)? {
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
        // A forced retry shares its results with a run that has succeeded.
        let seals = run.state == RunState::Succeeded || lookups::retried_as(&self.read(), &run)?.is_some();
        let chain = Chain { seals, only_undoes: retry.only_undoes, ..Chain::default() };
        let mut details = self.inherited_details(&run);
        // Steps that a person names run again on purpose.
        if !retry.force && retry.from.is_empty() && !retry.only_undoes {
            details.occurrence = self.retry_id(&run, payload.as_ref());
        }
        let input = RunInput {
            payload,
            carried: Some(context),
            retry_of: Some(id),
            version: Some((version, policy)),
            workflow: WorkflowStart { retry: Some(source), chain, ..WorkflowStart::default() },
            details,
            ..RunInput::default()
        };
        let reply = self.start_manual_run(task, &input)?;
        if let Reply::Run(started) = &reply {
            self.record_retry(run, started.run, namespace)?;
        }
        Ok(reply)
    }

    /// Rejects even the forced retry of a run if its first retry may have undone results that the new run would keep.
    fn check_results_stand(&self, run: &Run, state: &WorkflowRun) -> ApplyResult<()> {
        let is_undoable =
            self.level().has(Rule::RetryChains) && run.state != RunState::Succeeded && may_have_undos(state);
        let Some(retry) = lookups::retried_as(&self.read(), run)?.filter(|_| is_undoable) else { return Ok(()) };
        if schema::finished_run(&self.read(), retry)?.is_some_and(|retry| retry.state == RunState::Succeeded) {
            return Ok(());
        }
        let (id, newest) = (run.id, self.newest_retry(retry)?.0);
        let message = format!(
            "the retries of run {id} may have undone its results; retry run {newest}, or use force without `from` to run \
             every step again"
        );
        reject(Code::AlreadyRetried, message)
    }

    /// Rejects a retry in another version that has no step for a result. A step that was renamed would run twice, and one
    /// that was removed would never be undone.
    pub(super) fn check_results_fit(&self, run: &WorkflowRun, version: u32) -> ApplyResult<()> {
        let (read, graph) = (self.read(), (run.context.task, version));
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

/// Returns whether results of a finished run may stand that have an undo. A run from below level 17 does not say.
fn may_have_undos(run: &WorkflowRun) -> bool {
    run.has_undos || (run.chain.is_none() && run.graph.first_undo.is_some())
}
