//! Handlers for runs and the ledger: what fired, how it ended, and what did not fire and why.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::api::{LedgerView, Page, PriorityRequest, RunView};
use campanile_model::{Code, Millis, RunId, RunState, Timestamp};
use campanile_store::{LedgerQuery, RunQuery};
use serde::Deserialize;

use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Consistency, Principal, ServiceError};
use crate::transport::common::extract::{
    Empty, NoBody, PageReadParams, Params, ResourcePath, Segments, json, page_position, page_size, page_token,
};
use crate::transport::common::requests::parse_run;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct RunsParams {
    /// pending, running, retrying, succeeded, failed, cancelled, timed_out, missed
    state: Option<RunState>,
    limit: Option<usize>,
    page_token: Option<String>,
    #[serde(default)]
    consistency: Consistency,
}

/// Lists a task's runs, newest first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_RUNS.route, operation_id = op::LIST_RUNS.name, tag = "runs",
    params(RunsParams), responses((status = 200, body = Page<RunView>))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<RunsParams>,
) -> ServiceResult<Json<Page<RunView>>> {
    let task = path.task();
    let list = format!("runs/{}/{}?{:?}", task.namespace, task.name, params.state);
    let query = RunQuery {
        state: params.state,
        max: page_size(params.limit),
        after: page_position(&list, params.page_token.as_deref())?,
    };
    let (items, next) = api.service.list_runs(&caller, task, query, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

#[derive(Deserialize)]
pub struct RunPath {
    pub ns: String,
    id: String,
}

impl RunPath {
    pub fn run(&self) -> ServiceResult<RunId> {
        parse_run(&self.id)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct RunParams {
    /// How long to wait for the run to end, at most 60s
    wait: Option<Millis>,
    #[serde(default)]
    consistency: Consistency,
}

/// Reads a run.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_RUN.route, operation_id = op::GET_RUN.name, tag = "runs",
    params(RunParams),
    responses((status = 200, body = RunView), (status = 404, body = campanile_model::api::Problem))))]
pub async fn get(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(params): Params<RunParams>,
) -> ServiceResult<Json<RunView>> {
    api.service.get_run(&caller, &path.ns, path.run()?, params.wait, params.consistency).await.map(Json)
}

/// Lists the parts of a fanned-out run in order, each with its output. A page may be shorter if outputs are large.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::RUN_PARTS.route, operation_id = op::RUN_PARTS.name, tag = "runs",
    params(PageReadParams),
    responses((status = 200, body = Page<RunView>), (status = 404, body = campanile_model::api::Problem))))]
pub async fn parts(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(params): Params<PageReadParams>,
) -> ServiceResult<Json<Page<RunView>>> {
    let run = path.run()?;
    let list = format!("parts/{}/{run}", path.ns);
    let max = page_size(params.limit);
    let after = page_position(&list, params.page_token.as_deref())?;
    let (items, next) = api.service.list_parts(&caller, path.ns, run, max, after, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct CancelParams {
    /// How long the worker that holds the run has to stop it; none by default
    #[serde(default)]
    grace: Millis,
    /// Ends a workflow run at once, without its undos and `finally` steps
    #[serde(default)]
    force: bool,
}

/// Cancels a run. An attempt that was already sent cannot be recalled, but its result is rejected.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::CANCEL_RUN.route, operation_id = op::CANCEL_RUN.name, tag = "runs",
    params(CancelParams),
    responses((status = 200, body = RunView),
        (status = 409, description = "The run has finished", body = campanile_model::api::Problem))))]
pub async fn cancel(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(params): Params<CancelParams>,
    _: NoBody,
) -> ServiceResult<Json<RunView>> {
    match params {
        CancelParams { force: false, grace } => {
            api.service.cancel_run(&caller, &path.ns, path.run()?, grace).await.map(Json)
        }
        CancelParams { grace: Millis(0), .. } => {
            api.service.force_cancel_run(&caller, &path.ns, path.run()?).await.map(Json)
        }
        _ => Err(ServiceError::field(Code::InvalidField, "grace", "give either force or grace, not both")),
    }
}

/// Sets the priority of a waiting run.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::PRIORITIZE_RUN.route, operation_id = op::PRIORITIZE_RUN.name, tag = "runs", request_body = PriorityRequest,
    responses((status = 200, body = RunView),
        (status = 409, description = "The run has finished, or is a webhook in flight", body = campanile_model::api::Problem))))]
pub async fn prioritize(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<RunView>> {
    let PriorityRequest { priority } = json(request, &[]).await?;
    api.service.prioritize_run(&caller, &path.ns, path.run()?, priority).await.map(Json)
}

/// Starts the next attempt of a run that is waiting to retry. No new run is created.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::RETRY_RUN_NOW.route, operation_id = op::RETRY_RUN_NOW.name, tag = "runs",
    responses((status = 200, body = RunView),
        (status = 409, description = "The run has finished, or is not waiting to retry", body = campanile_model::api::Problem))))]
pub async fn retry_now(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<RunView>> {
    api.service.retry_now(&caller, &path.ns, path.run()?).await.map(Json)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct LedgerParams {
    /// Scheduled at or after this time
    after: Option<Timestamp>,
    /// Scheduled before this time
    before: Option<Timestamp>,
    /// Reverses the order
    #[serde(default)]
    newest_first: bool,
    limit: Option<usize>,
    page_token: Option<String>,
    #[serde(default)]
    consistency: Consistency,
}

/// Returns a task's ledger, oldest first: every occurrence and its outcome.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_LEDGER.route, operation_id = op::GET_LEDGER.name, tag = "runs",
    params(LedgerParams), responses((status = 200, body = LedgerView))))]
pub async fn ledger(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<LedgerParams>,
) -> ServiceResult<Json<LedgerView>> {
    let task = path.task();
    let order = if params.newest_first { "newest" } else { "" };
    let list = format!("ledger/{}/{}?{:?}{:?}{order}", task.namespace, task.name, params.after, params.before);
    let query = LedgerQuery {
        newest_first: params.newest_first,
        from: params.after,
        until: params.before,
        max: page_size(params.limit),
        after: page_position(&list, params.page_token.as_deref())?,
    };
    let (mut ledger, next) = api.service.ledger(&caller, task, query, params.consistency).await?;
    ledger.next_page_token = next.map(|position| page_token(&list, &position));
    Ok(Json(ledger))
}
