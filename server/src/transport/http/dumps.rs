//! Handlers for dumps, from which `campanile backup create` writes a backup.

use axum::Json;
use axum::extract::State;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use campanile_model::Code;
use campanile_model::api::{Dump, Problem};
use http::StatusCode;

use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Principal, ServiceError};
use crate::transport::common::extract::{Empty, NoBody, Params, Segments};

/// Opens a dump: the whole state at one log index, which only the responding node can serve.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::OPEN_DUMP.route, operation_id = op::OPEN_DUMP.name, tag = "cluster",
    responses((status = 201, body = Dump))))]
pub async fn open(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<(StatusCode, Json<Dump>)> {
    Ok((StatusCode::CREATED, Json(api.service.open_dump(&caller).await?)))
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct PageParams {
    /// The cursor at the end of the previous page, in URL-safe base64
    #[serde(default)]
    page_token: String,
}

/// Reads a page of a dump, in the binary format of backups.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::READ_DUMP.route, operation_id = op::READ_DUMP.name, tag = "cluster",
    params(PageParams),
    responses((status = 200, description = "The page", content_type = "application/octet-stream"), (status = 404, body = Problem))))]
pub async fn read(
    State(api): State<Api>,
    caller: Principal,
    Segments(id): Segments<String>,
    Params(PageParams { page_token }): Params<PageParams>,
) -> ServiceResult<Vec<u8>> {
    let invalid = |_| ServiceError::field(Code::InvalidField, "page_token", "the token is not URL-safe base64");
    api.service.read_dump(&caller, &id, URL_SAFE_NO_PAD.decode(page_token).map_err(invalid)?).await
}

/// Closes a dump.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::CLOSE_DUMP.route, operation_id = op::CLOSE_DUMP.name, tag = "cluster",
    responses((status = 204, description = "Closed"), (status = 404, body = Problem))))]
pub async fn close(
    State(api): State<Api>,
    caller: Principal,
    Segments(id): Segments<String>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    api.service.close_dump(&caller, &id).await.map(|()| StatusCode::NO_CONTENT)
}
