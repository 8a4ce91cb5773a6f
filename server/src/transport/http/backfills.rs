//! Handlers for backfills, which run a task's past occurrences.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::api::{BackfillPreview, BackfillRequest, BackfillView, Page, Problem};
use campanile_model::{TaskName, limits};
use http::{HeaderMap, StatusCode};
use serde::Deserialize;

use super::{Api, ServiceResult};
use crate::service::Principal;
use crate::service::operations as op;
use crate::transport::common::extract::{
    Empty, NoBody, Params, ReadParams, ResourcePath, Segments, body, idempotency, json, read_json, reject_conditions,
};

/// Lists a task's latest backfills, newest first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_BACKFILLS.route, operation_id = op::LIST_BACKFILLS.name, tag = "backfills",
    responses((status = 200, body = Page<BackfillView>), (status = 404, body = Problem))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<Page<BackfillView>>> {
    let items = api.service.list_backfills(&caller, &path.task(), params.consistency).await?;
    Ok(Json(Page { items, next_page_token: None }))
}

/// Starts runs for a task's past occurrences, oldest first and at a limited rate.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::START_BACKFILL.route, operation_id = op::START_BACKFILL.name, tag = "backfills", request_body = BackfillRequest,
    params(("Idempotency-Key" = Option<String>, Header, description = "Makes the request safe to retry for 10 minutes")),
    responses((status = 202, body = BackfillView), (status = 404, body = Problem),
        (status = 409, description = "The task already has a running backfill", body = Problem))))]
pub async fn start(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<(StatusCode, Json<BackfillView>)> {
    reject_conditions(&headers, &["If-Match", "If-None-Match"])?;
    let task = path.task();
    let bytes = body(request, limits::BODY_BYTES).await?;
    let idempotency = idempotency(&headers, &[b"backfill", task.namespace.as_bytes(), task.name.as_bytes(), &bytes])?;
    let backfill = api.service.start_backfill(&caller, task, read_json(&bytes, &[])?, idempotency).await?;
    Ok((StatusCode::ACCEPTED, Json(backfill)))
}

/// Lists the occurrences that a backfill would run, without starting it.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::PREVIEW_BACKFILL.route, operation_id = op::PREVIEW_BACKFILL.name, tag = "backfills", request_body = BackfillRequest,
    responses((status = 200, body = BackfillPreview), (status = 404, body = Problem))))]
pub async fn preview(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<BackfillPreview>> {
    api.service.preview_backfill(&caller, &path.task(), json(request, &[]).await?).await.map(Json)
}

#[derive(Deserialize)]
pub struct BackfillPath {
    ns: String,
    name: String,
    backfill: u32,
}

/// Stops a backfill from starting more runs. Those that have started continue.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::CANCEL_BACKFILL.route, operation_id = op::CANCEL_BACKFILL.name, tag = "backfills",
    responses((status = 200, body = BackfillView), (status = 404, body = Problem))))]
pub async fn cancel(
    State(api): State<Api>,
    caller: Principal,
    Segments(BackfillPath { ns, name, backfill }): Segments<BackfillPath>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<BackfillView>> {
    api.service.cancel_backfill(&caller, TaskName { namespace: ns, name }, backfill).await.map(Json)
}
