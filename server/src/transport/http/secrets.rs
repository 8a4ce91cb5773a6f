//! Handlers for a namespace's secrets. Values can be written, but are never returned.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::api::{Page, Problem, SecretBody, SecretView};
use http::StatusCode;

use super::{Api, ServiceResult};
use crate::service::Principal;
use crate::service::operations as op;
use crate::transport::common::extract::{Empty, NoBody, Params, ReadParams, ResourcePath, Segments, json};

/// Lists the names of all secrets.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_SECRETS.route, operation_id = op::LIST_SECRETS.name, tag = "secrets",
    params(ReadParams), responses((status = 200, body = Page<SecretView>))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<Page<SecretView>>> {
    let items = api.service.list_secrets(&caller, &ns, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: None }))
}

/// Sets a secret's value. Tasks that reference it use the new value from their next attempt on.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::PUT_SECRET.route, operation_id = op::PUT_SECRET.name, tag = "secrets", request_body = SecretBody,
    responses((status = 200, body = SecretView))))]
pub async fn put(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<SecretView>> {
    let (namespace, name) = path.parts();
    api.service.put_secret(&caller, namespace, name, json(request, &[]).await?).await.map(Json)
}

/// Deletes a secret. Later attempts of tasks that reference it fail with an error that says so.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_SECRET.route, operation_id = op::DELETE_SECRET.name, tag = "secrets",
    responses((status = 204, description = "Deleted"), (status = 404, body = Problem))))]
pub async fn delete(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    let (namespace, name) = path.parts();
    api.service.delete_secret(&caller, namespace, name).await?;
    Ok(StatusCode::NO_CONTENT)
}
