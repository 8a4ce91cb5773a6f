//! Handlers for a task's history: versions, rollback and pauses.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::TaskName;
use campanile_model::api::{Page, PauseView, Problem, RollbackRequest, TaskWritten, VersionInfo, VersionView};
use http::HeaderMap;
use serde::Deserialize;

use super::tasks::if_version;
use super::{Api, ServiceResult};
use crate::service::Principal;
use crate::service::operations as op;
use crate::transport::common::extract::{Params, ReadParams, ResourcePath, Segments, json, reject_conditions};

/// Lists the versions that a task's history keeps, newest first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_VERSIONS.route, operation_id = op::LIST_VERSIONS.name, tag = "tasks",
    responses((status = 200, body = Page<VersionInfo>), (status = 404, body = Problem))))]
pub async fn versions(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<Page<VersionInfo>>> {
    let items = api.service.list_versions(&caller, &path.task(), params.consistency).await?;
    Ok(Json(Page { items, next_page_token: None }))
}

#[derive(Deserialize)]
pub struct VersionPath {
    ns: String,
    name: String,
    version: u32,
}

/// Reads a version of a task, with its definition.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_VERSION.route, operation_id = op::GET_VERSION.name, tag = "tasks",
    responses((status = 200, body = VersionView), (status = 404, body = Problem))))]
pub async fn version(
    State(api): State<Api>,
    caller: Principal,
    Segments(VersionPath { ns, name, version }): Segments<VersionPath>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<VersionView>> {
    api.service.get_version(&caller, &TaskName { namespace: ns, name }, version, params.consistency).await.map(Json)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct RollbackParams {
    /// Report what it would do, and change nothing
    #[serde(default)]
    dry_run: bool,
}

/// Writes an earlier version's definition as a new version. Nothing is written if it equals the current one.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::ROLLBACK_TASK.route, operation_id = op::ROLLBACK_TASK.name, tag = "tasks", request_body = RollbackRequest,
    params(RollbackParams,
        ("If-Match" = Option<String>, Header, description = "Only if the task is at this version")),
    responses((status = 200, body = TaskWritten), (status = 404, body = Problem),
        (status = 412, description = "The task is at another version", body = Problem))))]
pub async fn rollback(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(RollbackParams { dry_run }): Params<RollbackParams>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<Json<TaskWritten>> {
    reject_conditions(&headers, &["If-None-Match"])?;
    let task = path.task();
    let request = json::<RollbackRequest>(request, &[]).await?;
    let if_version = if_version(&api, &task, &headers).await?;
    api.service.rollback_task(&caller, &task, request.version, if_version, dry_run).await.map(Json)
}

/// Lists a task's latest pauses, newest first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_PAUSES.route, operation_id = op::LIST_PAUSES.name, tag = "tasks",
    responses((status = 200, body = Page<PauseView>), (status = 404, body = Problem))))]
pub async fn pauses(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<Page<PauseView>>> {
    let items = api.service.list_pauses(&caller, &path.task(), params.consistency).await?;
    Ok(Json(Page { items, next_page_token: None }))
}
