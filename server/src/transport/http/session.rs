//! Handlers for a browser's session: its token is kept in a cookie that scripts cannot read.
//!
//! The node stores nothing, so a session works on every node and ends when its token does.

use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_model::api::Session;
use campanile_model::{Code, limits};
use http::header::{ORIGIN, SET_COOKIE};
use http::{HeaderMap, StatusCode};
use serde::Deserialize;

use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Principal, ServiceError};
use crate::transport::common::credentials::{SESSION_COOKIE, bearer};
use crate::transport::common::extract::{Empty, NoBody, Params};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SessionParams {
    namespace: Option<String>,
}

/// Returns the caller's name and permissions.
#[utoipa::path(get, path = op::GET_SESSION.route, operation_id = op::GET_SESSION.name, tag = "access",
    params(("namespace" = Option<String>, Query, description = "Include the permissions that are granted only in this namespace")),
    responses((status = 200, body = Session)))]
pub async fn get(
    State(api): State<Api>,
    caller: Principal,
    Params(params): Params<SessionParams>,
) -> ServiceResult<Json<Session>> {
    api.service.session(&caller, params.namespace.as_deref()).await.map(Json)
}

/// Stores the request's bearer token in a cookie. The cookie counts only in requests with a `Campanile-Session` header.
#[utoipa::path(post, path = op::SIGN_IN.route, operation_id = op::SIGN_IN.name, tag = "access",
    responses((status = 204, description = "The cookie is set, if the request had a token")))]
pub async fn sign_in(Params(Empty {}): Params<Empty>, headers: HeaderMap, _: NoBody) -> ServiceResult<Response> {
    let Some(token) = bearer(&headers) else { return Ok(StatusCode::NO_CONTENT.into_response()) };
    // RFC 6265, section 4.1.1.
    let is_cookie_byte = |byte: u8| byte.is_ascii_graphic() && !b"\",;\\".contains(&byte);
    if token.len() > limits::SESSION_TOKEN_BYTES || !token.bytes().all(is_cookie_byte) {
        let message = format!(
            "a cookie holds a token of at most {} bytes, without spaces, quotes, commas, semicolons and backslashes",
            limits::SESSION_TOKEN_BYTES
        );
        return Err(ServiceError::new(Code::LimitExceeded, message));
    }
    Ok(set_cookie(token, &headers))
}

/// Deletes the cookie. The token stays valid.
#[utoipa::path(delete, path = op::SIGN_OUT.route, operation_id = op::SIGN_OUT.name, tag = "access",
    responses((status = 204, description = "The cookie is deleted")))]
pub async fn sign_out(Params(Empty {}): Params<Empty>, headers: HeaderMap, _: NoBody) -> Response {
    set_cookie("; Max-Age=0", &headers)
}

/// Without a `Path`, the browser limits the cookie to the `/v1` that it called, under whatever prefix. The origin tells
/// whether the browser uses HTTPS, even if a proxy ends it.
fn set_cookie(value: &str, request: &HeaderMap) -> Response {
    let is_https = request.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https://"));
    let secure = if is_https { "; Secure" } else { "" };
    let cookie = format!("{SESSION_COOKIE}={value}; HttpOnly; SameSite=Strict{secure}");
    (StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)]).into_response()
}
