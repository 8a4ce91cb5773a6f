//! Handlers for brokers and sources.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::api::{BrokerView, Page, Problem, SOURCE_READ_ONLY_FIELDS, SourceView, Written};
use campanile_model::{BrokerSpec, SourceSeek, SourceSpec};
use http::StatusCode;

use super::{Api, ServiceResult};
use crate::service::Principal;
use crate::service::operations as op;
use crate::transport::common::extract::{
    self, Empty, NoBody, Params, ResourcePath, Segments, Unconditional, json, written,
};

/// Lists all brokers by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_BROKERS.route, operation_id = op::LIST_BROKERS.name, tag = "brokers",
    responses((status = 200, body = Page<BrokerView>))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<Page<BrokerView>>> {
    Ok(Json(Page { items: api.service.list_brokers(&caller).await?, next_page_token: None }))
}

/// Reads a broker.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_BROKER.route, operation_id = op::GET_BROKER.name, tag = "brokers",
    responses((status = 200, body = BrokerView), (status = 404, body = Problem))))]
pub async fn get(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<BrokerView>> {
    api.service.get_broker(&caller, name).await.map(Json)
}

/// Creates or replaces a broker. Its sources connect again.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::PUT_BROKER.route, operation_id = op::PUT_BROKER.name, tag = "brokers", request_body = BrokerSpec,
    responses((status = 201, body = Written), (status = 200, body = Written))))]
pub async fn put(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(Empty {}): Params<Empty>,
    _: Unconditional,
    request: Body,
) -> ServiceResult<(StatusCode, Json<Written>)> {
    api.service.put_broker(&caller, name, json(request, &["name"]).await?).await.map(written)
}

/// Deletes a broker that no source reads from. Runs that publish to it fail from then on.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_BROKER.route, operation_id = op::DELETE_BROKER.name, tag = "brokers",
    responses((status = 204, description = "Deleted"), (status = 404, body = Problem),
        (status = 409, description = "A source reads from the broker", body = Problem))))]
pub async fn delete(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(Empty {}): Params<Empty>,
    _: Unconditional,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    api.service.delete_broker(&caller, name).await.map(|()| StatusCode::NO_CONTENT)
}

/// Lists all sources of a namespace by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_SOURCES.route, operation_id = op::LIST_SOURCES.name, tag = "brokers",
    responses((status = 200, body = Page<SourceView>))))]
pub async fn list_sources(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<Page<SourceView>>> {
    Ok(Json(Page { items: api.service.list_sources(&caller, &ns).await?, next_page_token: None }))
}

/// Reads a source with its position, its lag and its rejected messages.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_SOURCE.route, operation_id = op::GET_SOURCE.name, tag = "brokers",
    responses((status = 200, body = SourceView), (status = 404, body = Problem))))]
pub async fn get_source(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<SourceView>> {
    let (ns, name) = path.parts();
    api.service.get_source(&caller, &ns, &name).await.map(Json)
}

/// Creates or replaces a source. The response warns if it loses its position.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::PUT_SOURCE.route, operation_id = op::PUT_SOURCE.name, tag = "brokers", request_body = SourceSpec,
    responses((status = 201, body = Written), (status = 200, body = Written))))]
pub async fn put_source(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    _: Unconditional,
    request: Body,
) -> ServiceResult<(StatusCode, Json<Written>)> {
    let (ns, name) = path.parts();
    let bytes = extract::body(request, op::PUT_SOURCE.body_bytes).await?;
    let source = extract::read_json(&bytes, SOURCE_READ_ONLY_FIELDS)?;
    let has_start = extract::read_json::<serde_json::Value>(&bytes, &[])?.get("start").is_some();
    api.service.put_source(&caller, ns, name, source, has_start).await.map(written)
}

/// Has a source go on at another place in its stream or topic.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::SEEK_SOURCE.route, operation_id = op::SEEK_SOURCE.name, tag = "brokers", request_body = SourceSeek,
    responses((status = 200, body = Written), (status = 404, body = Problem))))]
pub async fn seek_source(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<Written>> {
    let (ns, name) = path.parts();
    api.service.seek_source(&caller, ns, name, json(request, &[]).await?).await.map(Json)
}

/// Deletes a source with its position, its session at the broker, and the rejected messages that it keeps.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_SOURCE.route, operation_id = op::DELETE_SOURCE.name, tag = "brokers",
    responses((status = 204, description = "Deleted"), (status = 404, body = Problem))))]
pub async fn delete_source(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    _: Unconditional,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    let (ns, name) = path.parts();
    api.service.delete_source(&caller, ns, name).await.map(|()| StatusCode::NO_CONTENT)
}
