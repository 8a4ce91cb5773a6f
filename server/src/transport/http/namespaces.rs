//! Handlers that create, read, list and delete namespaces.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_model::api::{
    Finding, NAMESPACE_READ_ONLY_FIELDS, NamespaceView, Namespaces, Page, Problem, PutNamespace,
};
use campanile_model::limits;
use http::StatusCode;
use serde::Deserialize;

use super::{Api, ServiceResult};
use crate::service::Principal;
use crate::service::operations as op;
use crate::transport::common::extract::{
    Empty, NoBody, PageTokenParams, Params, ReadParams, Segments, body, page_position, page_token, read_json,
};

/// Lists the namespaces that the caller may read, by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_NAMESPACES.route, operation_id = op::LIST_NAMESPACES.name, tag = "namespaces",
    params(ReadParams), responses((status = 200, body = Namespaces))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<Namespaces>> {
    api.service.list_namespaces(&caller, params.consistency).await.map(Json)
}

/// Reads a namespace.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_NAMESPACE.route, operation_id = op::GET_NAMESPACE.name, tag = "namespaces",
    params(ReadParams), responses((status = 200, body = NamespaceView), (status = 404, body = Problem))))]
pub async fn get(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<NamespaceView>> {
    api.service.get_namespace(&caller, &name, params.consistency).await.map(Json)
}

/// Creates a namespace if it does not exist, and sets its quota and the networks that its webhooks may reach.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::CREATE_NAMESPACE.route, operation_id = op::CREATE_NAMESPACE.name, tag = "namespaces", request_body = Option<PutNamespace>,
    responses((status = 201, body = NamespaceView), (status = 200, body = NamespaceView),
        (status = 409, description = "The namespace is being deleted", body = Problem))))]
pub async fn put(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Response> {
    let bytes = body(request, limits::BODY_BYTES).await?;
    let put = if bytes.is_empty() { PutNamespace::default() } else { read_json(&bytes, &NAMESPACE_READ_ONLY_FIELDS)? };
    let (view, is_new) = api.service.create_namespace(&caller, &name, put).await?;
    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    Ok((status, Json(view)).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct DeleteParams {
    /// Also deletes its `contents`, and cancels its runs
    #[serde(default)]
    force: bool,
}

/// Deletes an empty namespace. With `force`, also deletes everything in it.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_NAMESPACE.route, operation_id = op::DELETE_NAMESPACE.name, tag = "namespaces",
    params(DeleteParams),
    responses((status = 204, description = "Deleted"), (status = 404, body = Problem),
        (status = 409, description = "The namespace is not empty", body = Problem))))]
pub async fn delete(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(params): Params<DeleteParams>,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    api.service.delete_namespace(&caller, &name, params.force).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Lists what keeps the namespace's definitions from working. A page may be empty although others follow.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_FINDINGS.route, operation_id = op::LIST_FINDINGS.name, tag = "namespaces",
    params(PageTokenParams), responses((status = 200, body = Page<Finding>))))]
pub async fn findings(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(params): Params<PageTokenParams>,
) -> ServiceResult<Json<Page<Finding>>> {
    let list = format!("findings/{ns}");
    let after = page_position(&list, params.page_token.as_deref())?;
    let (items, next) = api.service.list_findings(&caller, ns, after).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}
