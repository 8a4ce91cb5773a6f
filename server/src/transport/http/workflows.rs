//! The routes of workflow runs: steps, approvals, signals, pause, resume and recovery.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::api::{
    ApprovalView, Page, Problem, RejectRequest, RetryPlan, RetryRequest, RunView, SettleRequest, SignalRequest,
    StepView,
};
use campanile_model::limits;
use serde::Deserialize;

use super::runs::RunPath;
use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{ApprovalQuery, Consistency, Principal, StepQuery};
use crate::transport::common::extract::{
    Empty, NoBody, Params, Segments, body, page_position, page_size, page_token, read_json,
};
use crate::transport::common::requests::parse_run;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct StepsParams {
    /// Lists this step's items or, without `for_each`, the step itself
    step: Option<String>,
    limit: Option<usize>,
    page_token: Option<String>,
    #[serde(default)]
    consistency: Consistency,
}

/// Lists the steps of a workflow run in the order of their definition, followed by its `finally` steps.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_STEPS.route, operation_id = op::LIST_STEPS.name, tag = "workflows",
    params(StepsParams),
    responses((status = 200, body = Page<StepView>), (status = 404, body = Problem),
        (status = 409, description = "The run is not a workflow run", body = Problem))))]
pub async fn steps(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(params): Params<StepsParams>,
) -> ServiceResult<Json<Page<StepView>>> {
    let run = path.run()?;
    let list = format!("steps/{}/{run}?{:?}", path.ns, params.step);
    let after = page_position(&list, params.page_token.as_deref())?;
    let query = StepQuery { step: params.step, max: page_size(params.limit), after };
    let (items, next) = api.service.list_steps(&caller, path.ns, run, query, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct ApprovalsParams {
    /// Only the steps of the workflow with this name, and of its child workflows
    task: Option<String>,
    limit: Option<usize>,
    page_token: Option<String>,
    #[serde(default)]
    consistency: Consistency,
}

/// Lists the steps that wait for a signal, oldest run first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_APPROVALS.route, operation_id = op::LIST_APPROVALS.name, tag = "workflows",
    params(ApprovalsParams), responses((status = 200, body = Page<ApprovalView>), (status = 404, body = Problem))))]
pub async fn approvals(
    State(api): State<Api>,
    caller: Principal,
    Segments(namespace): Segments<String>,
    Params(params): Params<ApprovalsParams>,
) -> ServiceResult<Json<Page<ApprovalView>>> {
    let list = format!("approvals/{namespace}?{:?}", params.task);
    let after = page_position(&list, params.page_token.as_deref())?;
    let query = ApprovalQuery { task: params.task, max: page_size(params.limit), after };
    let (items, next) = api.service.list_approvals(&caller, namespace, query, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

#[derive(Deserialize)]
pub struct StepPath {
    ns: String,
    id: String,
    step: String,
}

/// Sends a signal to a step. A signal that arrives before its step waits is kept.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::SIGNAL_STEP.route, operation_id = op::SIGNAL_STEP.name, tag = "workflows",
    request_body = Option<SignalRequest>,
    responses((status = 200, body = StepView), (status = 404, body = Problem),
        (status = 409, description = "The step has ended, has received a different signal, or takes none", body = Problem))))]
pub async fn signal(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<StepPath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<StepView>> {
    let bytes = body(request, limits::BODY_BYTES).await?;
    let request: SignalRequest = if bytes.is_empty() { SignalRequest::default() } else { read_json(&bytes, &[])? };
    api.service.signal_step(&caller, &path.ns, parse_run(&path.id)?, path.step, request).await.map(Json)
}

/// Rejects a step that takes a signal, which fails it and stops its run, also before the step waits.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::REJECT_STEP.route, operation_id = op::REJECT_STEP.name, tag = "workflows",
    request_body = Option<RejectRequest>,
    responses((status = 200, body = StepView), (status = 404, body = Problem),
        (status = 409, description = "The step has ended, has received a signal, or takes none", body = Problem))))]
pub async fn reject(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<StepPath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<StepView>> {
    let bytes = body(request, limits::BODY_BYTES).await?;
    let request: RejectRequest = if bytes.is_empty() { RejectRequest::default() } else { read_json(&bytes, &[])? };
    api.service.reject_step(&caller, &path.ns, parse_run(&path.id)?, path.step, request.reason).await.map(Json)
}

/// Pauses a workflow run: its running steps may end, and nothing new starts in it or in its child workflows.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::PAUSE_RUN.route, operation_id = op::PAUSE_RUN.name, tag = "workflows",
    responses((status = 200, body = RunView), (status = 404, body = Problem),
        (status = 409, description = "The run has finished, or is not a workflow run", body = Problem))))]
pub async fn pause(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<RunView>> {
    api.service.set_run_paused(&caller, &path.ns, path.run()?, true).await.map(Json)
}

/// Resumes a paused workflow run.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::RESUME_RUN.route, operation_id = op::RESUME_RUN.name, tag = "workflows",
    responses((status = 200, body = RunView), (status = 404, body = Problem),
        (status = 409, description = "The run has finished, or is not a workflow run", body = Problem))))]
pub async fn resume(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<RunView>> {
    api.service.set_run_paused(&caller, &path.ns, path.run()?, false).await.map(Json)
}

/// Returns what the retry of a finished run would do with each step or part. Changes nothing.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::PLAN_RETRY.route, operation_id = op::PLAN_RETRY.name, tag = "runs",
    request_body = Option<RetryRequest>,
    responses((status = 200, body = RetryPlan), (status = 404, body = Problem),
        (status = 409, description = "The run has not finished, or has been retried", body = Problem))))]
pub async fn plan_retry(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<RetryPlan>> {
    let bytes = body(request, limits::BODY_BYTES).await?;
    let run = path.run()?;
    let request = if bytes.is_empty() { RetryRequest::default() } else { read_json(&bytes, &[])? };
    api.service.plan_retry(&caller, path.ns, run, request).await.map(Json)
}

/// Records whether the work of a finished run, of a step or of an undo had its effect.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::SETTLE_RUN.route, operation_id = op::SETTLE_RUN.name, tag = "runs",
    request_body = SettleRequest,
    responses((status = 200, body = RunView), (status = 404, body = Problem),
        (status = 409, description = "The run has not finished, or has been retried", body = Problem))))]
pub async fn settle(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<RunView>> {
    let request = read_json(&body(request, limits::BODY_BYTES).await?, &[])?;
    api.service.settle_run(&caller, &path.ns, path.run()?, request).await.map(Json)
}
