//! Handlers for plug-ins.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::PluginSpec;
use campanile_model::api::{Page, PluginView, Problem, Written};
use http::StatusCode;

use super::{Api, ServiceResult};
use crate::service::Principal;
use crate::service::operations as op;
use crate::transport::common::extract::{
    Empty, NoBody, Params, ResourcePath, Segments, Unconditional, body, read_json, written,
};

/// Lists all plug-ins by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_PLUGINS.route, operation_id = op::LIST_PLUGINS.name, tag = "plugins",
    responses((status = 200, body = Page<PluginView>))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<Page<PluginView>>> {
    Ok(Json(Page { items: api.service.list_plugins(&caller, &ns).await?, next_page_token: None }))
}

/// Reads the versions of a plug-in, without their modules.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_PLUGIN.route, operation_id = op::GET_PLUGIN.name, tag = "plugins",
    responses((status = 200, body = PluginView), (status = 404, body = Problem))))]
pub async fn get(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<PluginView>> {
    let (ns, name) = path.parts();
    api.service.get_plugin(&caller, &ns, name).await.map(Json)
}

/// Installs a version of a plug-in, and makes it the current version. Changing its hooks also needs `write`.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::PUT_PLUGIN.route, operation_id = op::PUT_PLUGIN.name, tag = "plugins", request_body = PluginSpec,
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
    let bytes = body(request, op::PUT_PLUGIN.body_bytes).await?;
    let spec = api.batches.compute(move || read_json(&bytes, &[])).await??;
    api.service.put_plugin(&caller, &ns, name, spec).await.map(written)
}

/// Deletes all versions of a plug-in, and its hooks.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_PLUGIN.route, operation_id = op::DELETE_PLUGIN.name, tag = "plugins",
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
    api.service.delete_plugin(&caller, &ns, name).await.map(|()| StatusCode::NO_CONTENT)
}
