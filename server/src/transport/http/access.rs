//! Handlers for tokens, roles, the audit log and `whoami`.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::Timestamp;
use campanile_model::api::{
    AuditPage, CreateToken, Page, Problem, ROLE_READ_ONLY_FIELDS, RoleBody, RoleView, TokenCreated, TokenView, Whoami,
};
use campanile_store::AuditQuery;
use http::StatusCode;
use serde::Deserialize;

use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Consistency, Principal};
use crate::transport::common::extract::{
    Empty, NoBody, Params, ReadParams, Segments, json, page_position, page_size, page_token,
};

/// Returns the caller's identity and permissions.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::WHOAMI.route, operation_id = op::WHOAMI.name, tag = "access", responses((status = 200, body = Whoami))))]
pub async fn whoami(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<Whoami>> {
    api.service.whoami(&caller).await.map(Json)
}

/// Lists all tokens by name. Their secrets are not stored, so they are never returned.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_TOKENS.route, operation_id = op::LIST_TOKENS.name, tag = "access",
    params(ReadParams), responses((status = 200, body = Page<TokenView>))))]
pub async fn list_tokens(
    State(api): State<Api>,
    caller: Principal,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<Page<TokenView>>> {
    let items = api.service.list_tokens(&caller, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: None }))
}

/// Creates a token. Only this response contains its secret.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::CREATE_TOKEN.route, operation_id = op::CREATE_TOKEN.name, tag = "access", request_body = CreateToken,
    responses((status = 201, body = TokenCreated), (status = 409, description = "The token name is taken", body = Problem))))]
pub async fn create_token(
    State(api): State<Api>,
    caller: Principal,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<(StatusCode, Json<TokenCreated>)> {
    let created = api.service.create_token(&caller, json(request, &[]).await?).await?;
    Ok((StatusCode::CREATED, Json(created)))
}

/// Reads a token.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_TOKEN.route, operation_id = op::GET_TOKEN.name, tag = "access",
    params(ReadParams), responses((status = 200, body = TokenView), (status = 404, body = Problem))))]
pub async fn get_token(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<TokenView>> {
    api.service.get_token(&caller, &name, params.consistency).await.map(Json)
}

/// Revokes a token. After the response, no write with this token succeeds.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::REVOKE_TOKEN.route, operation_id = op::REVOKE_TOKEN.name, tag = "access",
    responses((status = 204, description = "Deleted"), (status = 404, body = Problem))))]
pub async fn revoke_token(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    api.service.revoke_token(&caller, name).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct MadeByParams {
    /// The creator, as named in the audit log, such as `token:ci`
    made_by: String,
}

/// Revokes the tokens that a caller created, and the tokens created with those.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::REVOKE_TOKENS_MADE_BY.route, operation_id = op::REVOKE_TOKENS_MADE_BY.name, tag = "access",
    params(MadeByParams),
    responses((status = 200, description = "The tokens that were revoked", body = Page<TokenView>))))]
pub async fn revoke_tokens_made_by(
    State(api): State<Api>,
    caller: Principal,
    Params(MadeByParams { made_by }): Params<MadeByParams>,
    _: NoBody,
) -> ServiceResult<Json<Page<TokenView>>> {
    let items = api.service.revoke_tokens_made_by(&caller, &made_by).await?;
    Ok(Json(Page { items, next_page_token: None }))
}

/// Replaces the secret of a token from the nodes' token files. Only this response contains the new secret. The old
/// secret stops working on every node.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::REPLACE_FILE_TOKEN.route, operation_id = op::REPLACE_FILE_TOKEN.name, tag = "access",
    responses((status = 200, body = TokenCreated), (status = 404, body = Problem))))]
pub async fn replace_file_token(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<TokenCreated>> {
    api.service.replace_file_token(&caller, name).await.map(Json)
}

/// Lists all roles with their permissions.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_ROLES.route, operation_id = op::LIST_ROLES.name, tag = "access",
    params(ReadParams), responses((status = 200, body = Page<RoleView>))))]
pub async fn list_roles(
    State(api): State<Api>,
    caller: Principal,
    Params(params): Params<ReadParams>,
) -> ServiceResult<Json<Page<RoleView>>> {
    let items = api.service.list_roles(&caller, params.consistency).await?;
    Ok(Json(Page { items, next_page_token: None }))
}

/// Creates a role or replaces its permissions. The change applies at once to every caller with the role.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::PUT_ROLE.route, operation_id = op::PUT_ROLE.name, tag = "access", request_body = RoleBody,
    responses((status = 200, body = RoleView))))]
pub async fn put_role(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<RoleView>> {
    api.service.put_role(&caller, name, json(request, &ROLE_READ_ONLY_FIELDS).await?).await.map(Json)
}

/// Deletes a role that no token has.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_ROLE.route, operation_id = op::DELETE_ROLE.name, tag = "access",
    responses((status = 204, description = "Deleted"), (status = 404, body = Problem),
        (status = 409, description = "A token still has the role", body = Problem))))]
pub async fn delete_role(
    State(api): State<Api>,
    caller: Principal,
    Segments(name): Segments<String>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    api.service.delete_role(&caller, name).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct AuditParams {
    /// The actor, such as `token:ci`
    by: Option<String>,
    /// The namespace of the action
    namespace: Option<String>,
    /// The resource: the name of a task, queue or token, or the id of a run
    to: Option<String>,
    /// At or after this time
    after: Option<Timestamp>,
    /// Before this time
    before: Option<Timestamp>,
    /// Only denied requests
    #[serde(default)]
    refused: bool,
    limit: Option<usize>,
    page_token: Option<String>,
    /// `stale` reads this node's local state, which may lag behind the leader
    #[serde(default)]
    consistency: Consistency,
}

/// Lists the audit log, newest first: who did what, and which requests were denied.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_AUDIT.route, operation_id = op::LIST_AUDIT.name, tag = "access",
    params(AuditParams), responses((status = 200, body = AuditPage))))]
pub async fn list_audit(
    State(api): State<Api>,
    caller: Principal,
    Params(params): Params<AuditParams>,
) -> ServiceResult<Json<AuditPage>> {
    let AuditParams { by, namespace, to, after: from, before: until, refused: refused_only, .. } = params;
    let list = format!("audit?{by:?}{namespace:?}{to:?}{from:?}{until:?}{refused_only}");
    let after = page_position(&list, params.page_token.as_deref())?;
    let query = AuditQuery {
        actor: by,
        namespace,
        resource: to,
        from,
        until,
        denied_only: refused_only,
        after,
        max: page_size(params.limit),
    };
    let (items, next) = api.service.list_audit(&caller, query, params.consistency).await?;
    let reason = "this node runs without --tokens: authentication is off, and actions are not audited";
    let note = (!api.service.auth.is_enabled()).then(|| reason.to_owned());
    Ok(Json(AuditPage { items, next_page_token: next.map(|position| page_token(&list, &position)), note }))
}
