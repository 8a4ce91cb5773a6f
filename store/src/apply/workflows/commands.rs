//! Clients' commands on workflow runs: pause, resume, signal and reject.

use campanile_model::{
    Code, Json, Phase, Reply, Rule, Run, RunId, RunReply, SentSignal, StepKey, WorkflowAction, WorkflowCommand,
    WorkflowRun,
};

use super::children::is_same;
use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::apply::notice::Notice;
use crate::chains::Chains;
use crate::schema::{self, GraphId, StepValue};

impl Apply<'_> {
    pub fn handle_workflow_command(&mut self, command: &WorkflowCommand) -> ApplyResult {
        let namespace = command.namespace.as_str();
        let id = command.run;
        match &command.action {
            WorkflowAction::Pause => self.set_run_paused(namespace, id, true),
            WorkflowAction::Resume => self.set_run_paused(namespace, id, false),
            WorkflowAction::ForceCancel => self.force_cancel_run(namespace, id),
            WorkflowAction::Signal { step, output } => {
                self.signal_step(namespace, id, SentSignal { name: step, key: None, answer: Ok((output.as_ref(), "")) })
            }
            WorkflowAction::SignalWithComment { step, output, comment } => {
                let answer = Ok((output.as_ref(), comment.as_str()));
                self.signal_step(namespace, id, SentSignal { name: step, key: None, answer })
            }
            WorkflowAction::SignalWithKey { step, output, comment, key } => {
                let answer = Ok((output.as_ref(), comment.as_str()));
                self.signal_step(namespace, id, SentSignal { name: step, key: Some(key), answer })
            }
            WorkflowAction::Reject { step, reason } => {
                self.signal_step(namespace, id, SentSignal { name: step, key: None, answer: Err(reason) })
            }
            WorkflowAction::FailStep { step, reason } => {
                let id = Chains(&self.read()).signalled_run(id, namespace, self.level())?;
                let (run, _) = self.existing_run(namespace, id)?;
                self.fail_function_step(&run, step, reason).map(|()| Reply::Done)
            }
            WorkflowAction::Settle(request) => self.settle(namespace, id, request),
            WorkflowAction::Retry(retry) => {
                self.check_namespace(namespace)?;
                if let Some(reply) = self.stored_reply(namespace, retry.idempotency.as_ref())? {
                    return Ok(reply);
                }
                let reply = self.retry_steps(namespace, id, retry, None)?;
                self.store_reply(namespace, retry.idempotency.as_ref(), &reply)?;
                Ok(reply)
            }
        }
    }

    /// Returns the workflow state of a run, or rejects the command.
    pub(super) fn existing_workflow(&self, run: &Run) -> ApplyResult<WorkflowRun> {
        let id = run.id;
        match schema::workflow_run(&self.read(), id)?.filter(|workflow| workflow.phase <= Phase::Done) {
            Some(workflow) => Ok(workflow),
            None if run.is_workflow() => {
                reject(Code::RunNotFound, format!("retention has removed the steps of run {id}"))
            }
            None => Err(ApplyError::Rejected(run.not_a_workflow())),
        }
    }

    pub(super) fn existing_step(&self, graph: GraphId, name: &str) -> ApplyResult<u32> {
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
    fn signal_step(&mut self, namespace: &str, id: RunId, given: SentSignal<'_>) -> ApplyResult {
        let id = Chains(&self.read()).signalled_run(id, namespace, self.level())?;
        let (run, _) = self.existing_run(namespace, id)?;
        if self.is_function(&run)? {
            return self.signal_function(run, namespace, given);
        }
        // A workflow's step holds one signal, so it needs no key.
        let SentSignal { name, answer, .. } = given;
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
        let retry = run.details.retried_as.filter(|_| self.level().has(Rule::WorkRecords));
        let newest = retry.map(|retry| self.newest_retry(retry)).transpose()?;
        let hint = newest.map(|(newest, _)| format!("; run {id} was retried as run {newest}")).unwrap_or_default();
        if row.signalled_by.is_some() {
            let stored = schema::step_value(&self.read(), id, key, StepValue::Output)?;
            let repeats = |(output, comment): (Option<&Json>, &str)| {
                !row.is_rejected && is_same(stored.as_ref(), output) && (comment.is_empty() || comment == row.comment)
            };
            if !answer.map_or(row.is_rejected, repeats) {
                return reject(
                    Code::SignalRefused,
                    format!("step {name:?} has already received a different signal{hint}"),
                );
            }
            self.is_repeated = true;
        } else if state.has_ended() {
            return reject(Code::SignalRefused, format!("step {name:?} has already ended ({}){hint}", state.as_str()));
        } else {
            row.signalled_by = Some(self.caller.clone().unwrap_or_default());
            match answer {
                Ok((output, comment)) => {
                    output
                        .iter()
                        .for_each(|json| schema::put_step_value(self.overlay, id, key, StepValue::Output, json));
                    if output.is_none() && workflow.has_records() {
                        schema::delete_step_value(self.overlay, id, key, StepValue::Output);
                    }
                    comment.clone_into(&mut row.comment);
                }
                Err(reason) => {
                    row.is_rejected = true;
                    row.detail = reason.to_owned();
                }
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
}
