//! Handlers for the space that tasks take.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::TaskName;
use campanile_model::api::{Page, PurgeRequest, PurgedRuns, TaskStorage};

use super::{Api, ServiceResult};
use crate::service::{Principal, operations as op};
use crate::transport::common::extract::{Empty, PageTokenParams, Params, Segments, json, page_position, page_token};

/// Counts the stored bytes by task, a part of the state at a time. A task can be on many pages.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_STORAGE.route, operation_id = op::LIST_STORAGE.name, tag = "cluster",
    params(PageTokenParams), responses((status = 200, body = Page<TaskStorage>))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Params(params): Params<PageTokenParams>,
) -> ServiceResult<Json<Page<TaskStorage>>> {
    let after = page_position("storage", params.page_token.as_deref())?;
    let (items, next) = api.service.list_storage(&caller, after).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token("storage", &position)) }))
}

/// Removes a task's finished runs now. Dead letters stay, as does what a workflow may still undo or continue.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::PURGE_RUNS.route, operation_id = op::PURGE_RUNS.name, tag = "tasks", request_body = PurgeRequest,
    responses((status = 200, body = PurgedRuns))))]
pub async fn purge(
    State(api): State<Api>,
    caller: Principal,
    Segments((namespace, name)): Segments<(String, String)>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<PurgedRuns>> {
    api.service.purge_runs(&caller, TaskName { namespace, name }, json(request, &[]).await?).await.map(Json)
}
