//! Handlers for a browser's session: its token is kept in a cookie that scripts cannot read.
//!
//! The node stores nothing, so a session works on every node and ends when its token does, unless an identity
//! provider renews it.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::IntoResponse;
use campanile_model::Code;
use campanile_model::api::{FinishSignIn, Page, Problem, Session, SignInProvider, SignInRedirect, StartSignIn};
use http::{HeaderMap, StatusCode};
use serde::Deserialize;

use super::cookies::Cookies;
use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Principal, ServiceError};
use crate::transport::common::credentials::bearer;
use crate::transport::common::extract::{Empty, NoBody, Params, body, read_json};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct SessionParams {
    /// Include the permissions that are granted only in this namespace
    namespace: Option<String>,
}

/// Returns the caller's name and permissions.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_SESSION.route, operation_id = op::GET_SESSION.name, tag = "access",
    params(SessionParams), responses((status = 200, body = Session))))]
pub async fn get(
    State(api): State<Api>,
    caller: Principal,
    Params(params): Params<SessionParams>,
) -> ServiceResult<Json<Session>> {
    api.service.session(&caller, params.namespace.as_deref()).await.map(Json)
}

/// Stores the request's bearer token in a cookie. The cookie counts only in requests with a `Campanile-Session` header.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::SIGN_IN.route, operation_id = op::SIGN_IN.name, tag = "access",
    responses((status = 204, description = "The cookie is set, if the request had a token"))))]
pub async fn sign_in(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    _: NoBody,
) -> ServiceResult<impl IntoResponse> {
    let mut cookies = Cookies::of(&headers);
    if let Some(token) = bearer(&headers) {
        cookies.set_token(token)?;
        // When this token expires, the person who signed in before must not come back.
        cookies.take_renewal();
        api.service.audit_sign_in(caller.actor().clone());
    }
    Ok((StatusCode::NO_CONTENT, cookies.response))
}

/// Deletes the cookies. The token stays valid, and a provider's refresh token is revoked.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::SIGN_OUT.route, operation_id = op::SIGN_OUT.name, tag = "access", security(()),
    responses((status = 204, description = "The cookies are deleted"))))]
pub async fn sign_out(
    State(api): State<Api>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    _: NoBody,
) -> impl IntoResponse {
    let mut cookies = Cookies::of(&headers);
    cookies.delete_token();
    if let Some(renewal) = cookies.take_renewal() {
        api.service.single_sign_on.revoke(&renewal).await;
    }
    (StatusCode::NO_CONTENT, cookies.response)
}

/// Lists the identity providers at which people sign in to the console.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_SIGN_IN_PROVIDERS.route, operation_id = op::LIST_SIGN_IN_PROVIDERS.name, tag = "access",
    security(()), responses((status = 200, body = Page<SignInProvider>))))]
pub async fn providers(State(api): State<Api>, Params(Empty {}): Params<Empty>) -> Json<Page<SignInProvider>> {
    Json(Page { items: api.service.single_sign_on.providers(), next_page_token: None })
}

/// Begins a browser's sign-in at an identity provider.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::START_SIGN_IN.route, operation_id = op::START_SIGN_IN.name, tag = "access", security(()),
    request_body = StartSignIn,
    responses((status = 200, description = "The provider's address", body = SignInRedirect),
        (status = 403, description = "`return_to` is not an address of the console", body = Problem))))]
pub async fn start(
    State(api): State<Api>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<impl IntoResponse> {
    let request = read_json(&body(request, op::START_SIGN_IN.body_bytes).await?, &[])?;
    let (pending, url) = api.service.single_sign_on.start(request, api.service.clock.now()).await?;
    let mut cookies = Cookies::of(&headers);
    cookies.add_pending(&pending);
    Ok((cookies.response, Json(SignInRedirect::new(url))))
}

/// Ends a sign-in with the provider's answer, and sets the session's cookies. It needs a `Campanile-Session` header.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::FINISH_SIGN_IN.route, operation_id = op::FINISH_SIGN_IN.name, tag = "access", security(()),
    request_body = FinishSignIn,
    responses((status = 200, description = "The address at which the sign-in began", body = SignInRedirect),
        (status = 401, description = "The state, the code or the ID token is not valid", body = Problem))))]
pub async fn finish(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<impl IntoResponse> {
    let answer: FinishSignIn = read_json(&body(request, op::FINISH_SIGN_IN.body_bytes).await?, &[])?;
    let mut cookies = Cookies::of(&headers);
    let pending = cookies.take_pending(&answer.state);
    let finished = api.service.single_sign_on.finish(pending.as_ref(), &answer, &api.service.clock).await;
    if let Ok(Ok(session)) = finished.as_ref().map(|signed_in| &signed_in.session) {
        api.service.audit_single_sign_on(session, caller.author().from).await;
    }
    let result = finished.and_then(|signed_in| {
        // A sign-in that fails leaves the browser's session as it was.
        if let Err(error) = &signed_in.session {
            return Err(error.clone());
        }
        cookies.take_renewal();
        cookies.set_signed_in(signed_in)?;
        Ok(Json(SignInRedirect::new(pending.map(|pending| pending.return_to).unwrap_or_default())))
    });
    Ok((cookies.response, result))
}

/// Gets a new ID token from the provider at which the browser has signed in. It needs a `Campanile-Session` header.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::RENEW_SESSION.route, operation_id = op::RENEW_SESSION.name, tag = "access", security(()),
    responses((status = 204, description = "The cookies are replaced"),
        (status = 401, description = "The provider has ended the session", body = Problem),
        (status = 404, description = "The session has no refresh token", body = Problem))))]
pub async fn renew(
    State(api): State<Api>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    _: NoBody,
) -> ServiceResult<impl IntoResponse> {
    let mut cookies = Cookies::of(&headers);
    let missing = || ServiceError::new(Code::NotFound, "the session has no refresh token");
    let renewal = cookies.renewal().ok_or_else(missing)?;
    let renewed = api.service.single_sign_on.renew(&renewal, &api.service.clock).await;
    let result = renewed.and_then(|signed_in| cookies.set_signed_in(signed_in)).map(|()| StatusCode::NO_CONTENT);
    if result.as_ref().is_err_and(|error| error.0.code == Code::Unauthenticated) {
        cookies.response.clear();
        cookies.delete_token();
        cookies.take_renewal();
    }
    Ok((cookies.response, result))
}
