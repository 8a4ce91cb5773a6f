//! Operations on workflow runs: list their steps, signal or reject a step, pause, resume, and cancel by force.

use campanile_model::api::{RunView, SignalRequest, StepView};
use campanile_model::{
    Code, Command, Right, RunId, SentSignal, StepKey, WorkflowAction, WorkflowCommand, limits, text,
};

use super::admission::check_page_size;
use super::field_checks::{check_bytes, check_json_bytes};
use super::runs::find_run;
use super::steps::{StepQuery, StepReader};
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, journals, op};

pub(super) fn command(namespace: &str, run: RunId, action: WorkflowAction) -> Command {
    Command::Workflow(Box::new(WorkflowCommand { namespace: namespace.to_owned(), run, action }))
}

impl Service {
    /// Triggers a task, but only if it is a workflow.
    #[cfg(feature = "grpc")]
    pub async fn start_workflow(
        &self,
        by: &Principal,
        context: super::JobContext,
        job: super::Job,
    ) -> ServiceResult<campanile_model::api::Triggered> {
        let task = &context.task;
        self.authorize(&op::TRIGGER_TASK, by, Some(&task.namespace)).await?;
        self.barrier(Consistency::Linearizable).await?;
        {
            // A missing task is left to the trigger, which may be a repeat of an accepted request.
            let view = self.view();
            let spec = view.find_task(task)?.map(|found| view.spec(found.id, found.version)).transpose()?.flatten();
            if spec.is_some_and(|spec| spec.target.workflow().is_none()) {
                let message = format!("the task {:?} is not a workflow; trigger it instead", task.name);
                return Err(super::ServiceError::new(campanile_model::Code::NotAWorkflow, message));
            }
        }
        self.trigger_task(by, context, job, None).await
    }

    /// Lists the steps of a workflow run in the order of their definition, or the items of one step.
    pub async fn list_steps(
        &self,
        by: &Principal,
        namespace: String,
        run: RunId,
        query: StepQuery,
        consistency: Consistency,
    ) -> ServiceResult<Listed<StepView>> {
        self.authorize(&op::LIST_STEPS, by, Some(&namespace)).await?;
        check_page_size(query.max)?;
        self.barrier(consistency).await?;
        self.read(&namespace.clone(), move |view| {
            let (run, _) = find_run(view, &namespace, run)?;
            if view.chains().is_function(&run, view.level())? {
                return journals::page(view, &run, &query);
            }
            StepReader::new(view, &run)?.page(&query)
        })
        .await
    }

    /// Sends a signal to a step, and returns the step.
    pub async fn signal_step(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        step: String,
        request: SignalRequest,
    ) -> ServiceResult<StepView> {
        self.authorize(&op::SIGNAL_STEP, by, Some(namespace)).await?;
        let SignalRequest { output, comment, key, .. } = request;
        if comment.len() > limits::APPROVAL_TEXT_BYTES {
            let message =
                format!("the comment has {} bytes, the limit is {}", comment.len(), limits::APPROVAL_TEXT_BYTES);
            return Err(ServiceError::field(Code::LimitExceeded, "comment", message));
        }
        check_json_bytes("output", output.as_ref(), limits::SIGNAL_BYTES)?;
        check_bytes("key", key.as_deref().unwrap_or_default(), limits::IDEMPOTENCY_KEY_BYTES)?;
        let signal = SentSignal { name: &step, key: key.as_deref(), answer: Ok((output.as_ref(), &comment)) };
        let step = step.clone();
        let output = output.clone();
        let comment = comment.clone();
        let action = match key.clone() {
            Some(key) => WorkflowAction::SignalWithKey { step, output, comment, key },
            None if comment.is_empty() => WorkflowAction::Signal { step, output },
            None => WorkflowAction::SignalWithComment { step, output, comment },
        };
        self.write(by, command(namespace, run, action)).await?;
        self.answered_step(by, namespace, run, signal).await
    }

    /// Fails a step that takes a signal, and returns the step.
    pub async fn reject_step(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        step: String,
        reason: String,
    ) -> ServiceResult<StepView> {
        self.authorize(&op::REJECT_STEP, by, Some(namespace)).await?;
        let reason = text::shorten(reason, limits::ERROR_BYTES);
        let signal = SentSignal { name: &step, key: None, answer: Err(&reason) };
        let step = step.clone();
        let reason = reason.clone();
        let action = if self.may_fail_step(by, namespace, run, &step).await? {
            WorkflowAction::FailStep { step, reason }
        } else {
            WorkflowAction::Reject { step, reason }
        };
        self.write(by, command(namespace, run, action)).await?;
        self.answered_step(by, namespace, run, signal).await
    }

    /// Returns whether a rejection decides what a function's retry does, which needs the permission to settle.
    async fn may_fail_step(&self, by: &Principal, namespace: &str, run: RunId, step: &str) -> ServiceResult<bool> {
        if by.check(Right::Write, Some(namespace)).is_err() {
            return Ok(false);
        }
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        let Ok((run, _)) = find_run(&view, namespace, view.chains().signalled_run(run, namespace, view.level())?)
        else {
            return Ok(false);
        };
        Ok(journals::has_ended_without_answer(&view, &run, step)?)
    }

    async fn answered_step(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        signal: SentSignal<'_>,
    ) -> ServiceResult<StepView> {
        // The same signal can be sent again, so an error from here on is safe to retry.
        self.barrier(Consistency::Linearizable).await?;
        let view = self.view();
        let step = signal.name;
        let (run, _) = find_run(&view, namespace, view.chains().signalled_run(run, namespace, view.level())?)?;
        let signalled = if run.details.journal.is_some() {
            journals::signalled(&view, &run, signal)?
        } else {
            let steps = StepReader::new(&view, &run)?;
            steps.view(StepKey::whole(steps.number(step)?))?
        };
        Ok(if by.may_read(namespace) { signalled } else { StepView::new(step, signalled.state) })
    }

    /// Pauses or resumes a workflow run.
    pub async fn set_run_paused(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        paused: bool,
    ) -> ServiceResult<RunView> {
        let (operation, action) =
            if paused { (&op::PAUSE_RUN, WorkflowAction::Pause) } else { (&op::RESUME_RUN, WorkflowAction::Resume) };
        self.authorize(operation, by, Some(namespace)).await?;
        self.write(by, command(namespace, run, action)).await?;
        self.changed_run(by, namespace, run).await
    }

    /// Ends a run at once. A workflow run skips its undos and `finally` steps, or stops them.
    pub async fn force_cancel_run(&self, by: &Principal, namespace: &str, run: RunId) -> ServiceResult<RunView> {
        self.authorize(&op::CANCEL_RUN, by, Some(namespace)).await?;
        self.write(by, command(namespace, run, WorkflowAction::ForceCancel)).await?;
        self.cancelled_run(by, namespace, run).await
    }
}
