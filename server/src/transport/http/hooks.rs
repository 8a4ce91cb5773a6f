//! Handlers for hooks.

use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_model::api::{EventResults, HOOK_READ_ONLY_FIELDS, HookView, Page, Problem, Written};
use campanile_model::{HookSpec, limits};
use futures::stream;
use http::{HeaderMap, StatusCode};

use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{HookAnswer, Principal};
use crate::transport::common::extract::{
    Empty, NoBody, Params, ResourcePath, Segments, Unconditional, discard, json, next_chunk, written,
};

const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists all hooks by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_HOOKS.route, operation_id = op::LIST_HOOKS.name, tag = "events",
    responses((status = 200, body = Page<HookView>))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<Page<HookView>>> {
    Ok(Json(Page { items: api.service.list_hooks(&caller, &ns).await?, next_page_token: None }))
}

/// Reads a hook, with what became of its requests.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_HOOK.route, operation_id = op::GET_HOOK.name, tag = "events",
    responses((status = 200, body = HookView), (status = 404, body = Problem))))]
pub async fn get(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<HookView>> {
    let (ns, name) = path.parts();
    api.service.get_hook(&caller, &ns, name).await.map(Json)
}

/// Creates or replaces a hook. A `POST` to the same path needs no token, and becomes an event if its signature holds.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::PUT_HOOK.route, operation_id = op::PUT_HOOK.name, tag = "events", request_body = HookSpec,
    responses((status = 201, body = Written), (status = 200, body = Written))))]
pub async fn put(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    _: Unconditional,
    request: Body,
) -> ServiceResult<(StatusCode, Json<Written>)> {
    let (ns, name) = path.parts();
    api.service.put_hook(&caller, ns, name, json(request, HOOK_READ_ONLY_FIELDS).await?).await.map(written)
}

/// Deletes a hook.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_HOOK.route, operation_id = op::DELETE_HOOK.name, tag = "events",
    responses((status = 204, description = "Deleted"), (status = 404, body = Problem))))]
pub async fn delete(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    _: Unconditional,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    let (ns, name) = path.parts();
    api.service.delete_hook(&caller, ns, name).await.map(|()| StatusCode::NO_CONTENT)
}

/// Receives a signed webhook. The query is ignored, because senders may add their own. A hook for Slack
/// answers 200 with text instead.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::RECEIVE_HOOK.route, operation_id = op::RECEIVE_HOOK.name, tag = "events", security(()),
    request_body(content = Object, description = "The event's data, signed as the hook's scheme requires"),
    responses((status = 202, body = EventResults), (status = 404, body = Problem),
        (status = 401, description = "The signature is missing, wrong or too old", body = Problem))))]
pub async fn receive(
    State(api): State<Api>,
    Segments(path): Segments<ResourcePath>,
    headers: HeaderMap,
    mut request: Body,
) -> ServiceResult<Response> {
    let clock = &api.service.clock;
    let started = api.service.clock.instant();
    let chunks =
        stream::unfold(&mut request, async |body| Some((next_chunk(body, clock, started).await.transpose()?, body)));
    let answer = api.service.receive_hook(path.parts(), &headers, Box::pin(chunks)).await;
    if answer.is_err() {
        // A sender that is still writing would not read the response.
        discard(&mut request, 2 * limits::HOOK_BODY_BYTES, DISCARD_TIMEOUT).await;
    }
    Ok(match answer? {
        HookAnswer::Events(results) => (StatusCode::ACCEPTED, Json(results)).into_response(),
        HookAnswer::Text(text) => text.into_response(),
    })
}
