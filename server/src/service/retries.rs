//! Retries a finished run, shows the plan of a retry, and settles work in doubt.

use std::time::Duration;

use campanile_model::api::{
    PlannedStep, RetryFrom, RetryPlan, RetryRequest, RetryVersion, RunView, SettleRequest, Triggered,
};
use campanile_model::{
    Code, Command, Idempotency, Json, Level, Phase, Plan, Reply, RetryRun, RetrySteps, Run, RunContext, RunId,
    RunSource, RunState, StartRun, WorkState, WorkflowAction, WorkflowRun, limits,
};
use campanile_store::View;

use super::field_checks::{check_count, check_json_bytes};
use super::runs::find_run;
use super::tasks::triggered;
use super::workflows::command;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};
use crate::workflows::retry_plan::{describe, plan_steps, planned_step};

/// How long the response to a retry waits until the results that it keeps are counted.
const KEEPING_TIMEOUT: Duration = Duration::from_secs(10);

impl Service {
    /// Starts a finished run again, as a new run. A workflow run keeps the results that still hold.
    pub async fn retry(
        &self,
        by: &Principal,
        namespace: String,
        id: RunId,
        request: RetryRequest,
        idempotency: Option<Idempotency>,
    ) -> ServiceResult<Triggered> {
        self.authorize(&op::RETRY_RUN, by, Some(&namespace)).await?;
        check_request(&request, self.level())?;
        let mut run = self.view().run(id)?;
        let mut plan = RetryPlan::default();
        let has_pieces = |run: &Run| run.is_workflow() || run.details.journal.is_some() || request.force;
        if run.as_ref().is_none_or(has_pieces) {
            self.barrier(Consistency::Linearizable).await?;
            run = find_run(&self.view(), &namespace, id).ok().map(|(run, _)| run);
            if let Some(run) = run.clone()
                && needs_plan(&self.view(), &run, &request)?
            {
                let request = request.clone();
                plan = self.read(&namespace, move |view| plan_of(view, &run, &request)).await?;
            }
        }
        if let Some(why) = plan.refusal {
            return Err(ServiceError::new(Code::RetryRefused, format!("run {id} cannot be retried like this: {why}")));
        }
        let mut started = match self.write(by, retry_command(&namespace, id, run.as_ref(), &request, idempotency)).await
        {
            Ok(reply) => triggered(reply, "a retry")?,
            Err(error) => {
                return Err(self.add_explanation(by, &namespace, id, error, |state| !state.is_finished()).await);
            }
        };
        self.add_standing_states(&namespace, [&mut started]).await;
        if started.deduplicated {
            return Ok(started);
        }
        let kept = match request.from {
            Some(_) => campanile_seam::timeout(KEEPING_TIMEOUT, self.kept_steps(started.run)).await.flatten(),
            None => None,
        };
        Ok(Triggered { kept, warnings: plan.warnings, ..started })
    }

    /// Returns what a retry would do now. Changes nothing.
    pub async fn plan_retry(
        &self,
        by: &Principal,
        namespace: String,
        id: RunId,
        request: RetryRequest,
    ) -> ServiceResult<RetryPlan> {
        self.authorize(&op::PLAN_RETRY, by, Some(&namespace)).await?;
        check_request(&request, self.level())?;
        self.barrier(Consistency::Linearizable).await?;
        self.read(&namespace.clone(), move |view| preview(view, &namespace, id, &request)).await
    }

    /// Records whether the work of a finished run, or of one of its steps, was made.
    pub async fn settle_run(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        request: SettleRequest,
    ) -> ServiceResult<RunView> {
        self.authorize(&op::SETTLE_RUN, by, Some(namespace)).await?;
        check_json_bytes("output", request.output.as_ref(), self.level().output_bytes())?;
        if request.output.is_some() && (!request.made || request.undo) {
            return Err(ServiceError::field(
                Code::InvalidField,
                "output",
                "only work that was made has an output, and no undo has",
            ));
        }
        if request.step.is_none() && (request.item.is_some() || request.undo) {
            return Err(ServiceError::field(Code::InvalidField, "step", "an item or an undo needs its step"));
        }
        let made_step = request.step.clone().filter(|_| request.made && !request.undo);
        self.write(by, command(namespace, run, WorkflowAction::Settle(request))).await?;
        let mut settled = self.changed_run(by, namespace, run).await?;
        if let Some(step) = made_step {
            settled.warnings.extend(super::unsettled::undone_before(&self.view(), run, &step)?);
            settled.warnings.extend(super::unsettled::replaced_meanwhile(&self.view(), run, &step)?);
        }
        Ok(settled)
    }

    /// Waits until a retry has copied the results that it keeps, which takes several log entries for a large workflow,
    /// and returns their number.
    async fn kept_steps(&self, run: RunId) -> Option<u32> {
        self.barrier(Consistency::Linearizable).await.ok()?;
        loop {
            let view = self.view();
            let workflow = view.workflow_run(run).ok()??;
            if workflow.phase != Phase::Keeping || (workflow.has_records() && workflow.carrying.is_none()) {
                return Some(workflow.kept);
            }
            self.replica.wait_applied(view.index() + 1, KEEPING_TIMEOUT).await.then_some(())?;
        }
    }
}

pub(crate) fn check_request(request: &RetryRequest, level: Level) -> ServiceResult<()> {
    let invalid = |field, message: &str| Err(ServiceError::field(Code::InvalidField, field, message));
    match &request.from {
        Some(RetryFrom::Undo) if request.payload.is_some() => {
            invalid("payload", "the undos of a run need the payload that it had")
        }
        Some(RetryFrom::Undo) if !request.keep.is_empty() => invalid("keep", "a retry from `undo` keeps nothing"),
        Some(RetryFrom::Steps(steps)) => check_count("from", steps.len(), limits::WORKFLOW_STEPS),
        None if request.version == Some(RetryVersion::Same) => {
            invalid("version", "version `same` needs `from`; without it, a retry runs the current version")
        }
        _ => Ok(()),
    }?;
    check_count("keep", request.keep.len(), limits::WORKFLOW_STEPS)?;
    check_json_bytes("payload", request.payload.as_ref(), level.payload_bytes())
}

/// Returns what a request means for the steps of a workflow run, or for the parts of a fan-out.
fn retry_steps(run: Option<&Run>, request: &RetryRequest) -> RetrySteps {
    let RetryRequest { payload, from, version, force, keep, resend } = request.clone();
    RetrySteps {
        latest: from.is_none()
            || version == Some(RetryVersion::Latest)
            || run.is_some_and(|run| run.shards().is_some()),
        repeats_all: from.is_none() && (force || run.is_some_and(|run| run.state == RunState::Succeeded)),
        only_undoes: from == Some(RetryFrom::Undo),
        from: if let Some(RetryFrom::Steps(steps)) = from { steps } else { Vec::new() },
        payload,
        force,
        keep,
        resend,
        ..RetrySteps::default()
    }
}

pub(crate) fn retry_command(
    namespace: &str,
    id: RunId,
    run: Option<&Run>,
    request: &RetryRequest,
    idempotency: Option<Idempotency>,
) -> Command {
    if request.from.is_some() || request.resend || !request.keep.is_empty() {
        return command(namespace, id, WorkflowAction::Retry(RetrySteps { idempotency, ..retry_steps(run, request) }));
    }
    let namespace = namespace.to_owned();
    let payload = request.payload.clone();
    if payload.is_none() && !request.force {
        return Command::RetryRun(Box::new(RetryRun { namespace, run: id, payload, idempotency }));
    }
    // A new payload may produce different keys, which the leader must resolve.
    let what = if request.force { RunSource::Forced(id) } else { RunSource::Again(id) };
    let carried = RunContext::default();
    Command::StartRun(Box::new(StartRun { namespace, what, payload, carried, idempotency, options: None }))
}

/// Returns whether the plan of a retry may have a refusal or a warning. A run that has a retry is left to
/// `apply`, because the request may be a repeat.
pub(crate) fn needs_plan(view: &View, run: &Run, request: &RetryRequest) -> ServiceResult<bool> {
    let is_open = run.details.retried_as.is_none() && request.from != Some(RetryFrom::Undo);
    if is_open && view.chains().workflow(run.id)?.is_some_and(|it| it.phase == Phase::Done) {
        return Ok(true);
    }
    let starts_afresh = request.force || run.state == RunState::Succeeded;
    Ok(starts_afresh && view.chains().is_function(run, view.level())?)
}

/// Returns the plan of a retry, with the refusal that `apply` would give.
pub(crate) fn preview(view: &View, namespace: &str, id: RunId, request: &RetryRequest) -> ServiceResult<RetryPlan> {
    let (run, _) = find_run(view, namespace, id)?;
    let refusal = match campanile_store::dry_run(view, &retry_command(namespace, id, Some(&run), request, None))? {
        Reply::Rejected(rejection) if rejection.code == Code::RetryRefused => Some(rejection.message),
        // Another run is in the way.
        Reply::Rejected(rejection) if rejection.code == Code::RunLive && run.state.is_finished() => {
            Some(rejection.message)
        }
        Reply::Rejected(rejection) => return Err(rejection.into()),
        Reply::Deduplicated(holder) => Some(format!("run {} holds its dedup key", holder.run)),
        _ => None,
    };
    let mut plan = plan_of(view, &run, request)?;
    plan.refusal = refusal.or(plan.refusal);
    Ok(plan)
}

pub(crate) fn plan_of(view: &View, run: &Run, request: &RetryRequest) -> ServiceResult<RetryPlan> {
    let retry = retry_steps(Some(run), request);
    let mut plan = RetryPlan::default();
    let Some(task) = view.task(run.task)? else { return Ok(plan) };
    let payload = if retry.payload.is_some() {
        retry.payload.clone()
    } else if retry.latest {
        view.retry_payload(run, &task)?
    } else {
        view.own_payload(run)?
    };
    let version = if retry.latest { task.version } else { run.version };
    let has_steps = version == run.version || task.flow.as_ref().is_some_and(|flow| flow.is_workflow);
    let newest = view.chains().newest(run.id)?.1.filter(|_| request.from.is_none() || !run.is_workflow());
    let run = newest.as_ref().filter(|newest| newest.state.is_finished()).unwrap_or(run);
    if view.chains().is_function(run, view.level())? {
        return Ok(super::journals::plan(view, run, request.force)?);
    }
    plan.steps = match view.chains().workflow(run.id)?.filter(|_| has_steps) {
        Some(source) if retry.only_undoes => plan_undos(view, &source, retry.resend)?,
        Some(source) => return Ok(plan_steps(view, &source, version, payload, &retry)?),
        None => plan_job(view, run, task.display_name(), task.version, payload.as_ref(), request)?,
    };
    Ok(plan)
}

fn plan_undos(view: &View, run: &WorkflowRun, resends: bool) -> ServiceResult<Vec<PlannedStep>> {
    let mut steps = Vec::<PlannedStep>::new();
    for piece in view.chains().to_undo(run)?.into_iter().rev() {
        let Some(owner) = view.workflow_run(piece.run)? else { continue };
        let Some(number) = view.step_number(&owner, &piece.step)? else { continue };
        let (action, why) = match (piece.undo, piece.in_doubt) {
            (true, true) => ("undo", "its undo is in doubt, and keeps its id and its input"),
            (true, false) => ("undo", ""),
            _ if resends && view.compiled_step(&owner, number)?.undo.is_some() => {
                ("resend", "it is in doubt, and is undone once it is answered")
            }
            _ => ("keep", "it stays in doubt"),
        };
        let mut step = planned_step(view.chains().path(&owner, piece.step)?, action, why);
        step.items = piece.item.map(|_| 1);
        match steps.last_mut().filter(|last| (&last.step, &last.why) == (&step.step, &step.why)) {
            Some(last) => last.items = Some(last.items.unwrap_or(1) + 1),
            None => steps.push(step),
        }
    }
    Ok(steps)
}

/// Plans the retry of a plain run, or of each part of a fan-out.
fn plan_job(
    view: &View,
    run: &Run,
    name: String,
    version: u32,
    payload: Option<&Json>,
    request: &RetryRequest,
) -> ServiceResult<Vec<PlannedStep>> {
    let Some(spec) = view.spec(run.task, version)? else { return Ok(Vec::new()) };
    let mut pieces: Vec<_> =
        view.chains().parts(run.id)?.into_iter().map(|(name, it)| (name, it.run, it.is_made)).collect();
    if pieces.is_empty() {
        pieces.push((name, Some(run.clone()), false));
    }
    let keeps_by_default = view.level() >= campanile_model::since!(RetriesRepeatFailures) && run.has_failed_parts();
    let keeps_made = request.from.is_some() || (keeps_by_default && !request.force);
    let mut steps = Vec::new();
    for (name, run, is_made) in pieces {
        let mut step = match run {
            _ if is_made => describe("", if keeps_made { Plan::Keep } else { Plan::Run }, WorkState::Made),
            Some(run) => describe("", view.chains().plan_run(&run, &spec, payload, request.force)?, run.work_state()),
            None => describe("", Plan::Run, WorkState::NotMade),
        };
        step.step = name;
        steps.push(step);
    }
    Ok(steps)
}
