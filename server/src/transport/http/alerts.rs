//! Handlers for alert rules.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::AlertSpec;
use campanile_model::api::{ALERT_READ_ONLY_FIELDS, AlertRuleView, AlertTest, Page, Problem, Silence, Written};
use http::StatusCode;

use super::{Api, ServiceResult};
use crate::service::Principal;
use crate::service::operations as op;
use crate::transport::common::extract::{Empty, NoBody, Params, ResourcePath, Segments, Unconditional, json, written};

/// Lists all alert rules by name, each with its first alerts.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_ALERTS.route, operation_id = op::LIST_ALERTS.name, tag = "alerts",
    responses((status = 200, body = Page<AlertRuleView>))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<Page<AlertRuleView>>> {
    Ok(Json(Page { items: api.service.list_alerts(&caller, ns).await?, next_page_token: None }))
}

/// Reads an alert rule, with all its alerts that are firing.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_ALERT.route, operation_id = op::GET_ALERT.name, tag = "alerts",
    responses((status = 200, body = AlertRuleView), (status = 404, body = Problem))))]
pub async fn get(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
) -> ServiceResult<Json<AlertRuleView>> {
    let (ns, name) = path.parts();
    api.service.get_alert(&caller, &ns, name).await.map(Json)
}

/// Creates or replaces an alert rule.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::PUT_ALERT.route, operation_id = op::PUT_ALERT.name, tag = "alerts", request_body = AlertSpec,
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
    api.service.put_alert(&caller, ns, name, json(request, ALERT_READ_ONLY_FIELDS).await?).await.map(written)
}

/// Deletes an alert rule with its alerts. No notification is sent for them.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_ALERT.route, operation_id = op::DELETE_ALERT.name, tag = "alerts",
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
    api.service.delete_alert(&caller, ns, name).await.map(|()| StatusCode::NO_CONTENT)
}

/// Silences an alert rule. An alert that fires meanwhile is announced when the silence ends, if it is still firing.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::SILENCE_ALERT.route, operation_id = op::SILENCE_ALERT.name, tag = "alerts", request_body = Silence,
    responses((status = 200, body = AlertRuleView), (status = 404, body = Problem))))]
pub async fn silence(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<AlertRuleView>> {
    let (ns, name) = path.parts();
    let silence: Silence = json(request, &[]).await?;
    api.service.silence_alert(&caller, ns, name, Some(silence.span)).await.map(Json)
}

/// Ends the silence of an alert rule.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::UNSILENCE_ALERT.route, operation_id = op::UNSILENCE_ALERT.name, tag = "alerts",
    responses((status = 200, body = AlertRuleView), (status = 404, body = Problem))))]
pub async fn unsilence(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<AlertRuleView>> {
    let (ns, name) = path.parts();
    api.service.silence_alert(&caller, ns, name, None).await.map(Json)
}

/// Sends a test notification to the rule's receiver, and answers with the result.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::TEST_ALERT.route, operation_id = op::TEST_ALERT.name, tag = "alerts",
    responses((status = 200, body = AlertTest), (status = 404, body = Problem))))]
pub async fn test(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    _: NoBody,
) -> ServiceResult<Json<AlertTest>> {
    let (ns, name) = path.parts();
    api.service.test_alert(&caller, ns, name).await.map(Json)
}
