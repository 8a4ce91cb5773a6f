//! Handlers for calendars.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::CalendarSpec;
use campanile_model::api::{CALENDAR_READ_ONLY_FIELDS, CalendarView, CalendarWritten, Change, Page, Problem};
use http::{HeaderMap, StatusCode};
use serde::Deserialize;

use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Consistency, Principal};
use crate::transport::common::extract::{
    Empty, NoBody, Params, ResourcePath, Segments, json, page_position, page_size, page_token, reject_conditions,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct ListParams {
    limit: Option<usize>,
    page_token: Option<String>,
    #[serde(default)]
    consistency: Consistency,
    /// `titles` adds the names of the days
    #[cfg_attr(all(test, feature = "openapi"), param(value_type = Option<String>))]
    include: Option<Extra>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct GetParams {
    #[serde(default)]
    consistency: Consistency,
    /// `titles` adds the names of the days
    #[cfg_attr(all(test, feature = "openapi"), param(value_type = Option<String>))]
    include: Option<Extra>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct PutParams {
    /// Answers with the change and the warnings, and writes nothing
    #[serde(default)]
    dry_run: bool,
}

/// What is left out by default, because earlier clients reject unknown fields.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Extra {
    Titles,
}

fn with_extra(mut calendar: CalendarView, extra: Option<Extra>) -> CalendarView {
    if extra.is_none() {
        calendar.spec.titles.clear();
    }
    calendar
}

/// Lists calendars by name.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_CALENDARS.route, operation_id = op::LIST_CALENDARS.name, tag = "calendars",
    params(ListParams), responses((status = 200, body = Page<CalendarView>))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(params): Params<ListParams>,
) -> ServiceResult<Json<Page<CalendarView>>> {
    let list = format!("calendars/{ns}");
    let max = page_size(params.limit);
    let after = page_position(&list, params.page_token.as_deref())?;
    let (items, next) = api.service.list_calendars(&caller, ns, max, after, params.consistency).await?;
    let items = items.into_iter().map(|calendar| with_extra(calendar, params.include)).collect();
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

/// Reads a calendar.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::GET_CALENDAR.route, operation_id = op::GET_CALENDAR.name, tag = "calendars",
    params(GetParams), responses((status = 200, body = CalendarView), (status = 404, body = Problem))))]
pub async fn get(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<GetParams>,
) -> ServiceResult<Json<CalendarView>> {
    let (ns, name) = path.parts();
    Ok(Json(with_extra(api.service.get_calendar(&caller, &ns, name, params.consistency).await?, params.include)))
}

/// Creates or replaces a calendar. After the response, every occurrence is decided by the new definition.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(put, path = op::PUT_CALENDAR.route, operation_id = op::PUT_CALENDAR.name, tag = "calendars", request_body = CalendarSpec,
    params(PutParams), responses((status = 201, body = CalendarWritten), (status = 200, body = CalendarWritten))))]
pub async fn put(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<PutParams>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<(StatusCode, Json<CalendarWritten>)> {
    reject_conditions(&headers, &["If-Match", "If-None-Match"])?;
    let (ns, name) = path.parts();
    let written = api
        .service
        .put_calendar(&caller, ns, name, json(request, CALENDAR_READ_ONLY_FIELDS).await?, params.dry_run)
        .await?;
    Ok((if written.change == Change::Created { StatusCode::CREATED } else { StatusCode::OK }, Json(written)))
}

/// Deletes a calendar that no task uses.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(delete, path = op::DELETE_CALENDAR.route, operation_id = op::DELETE_CALENDAR.name, tag = "calendars",
    responses((status = 204, description = "Deleted"), (status = 404, body = Problem),
        (status = 409, description = "A task uses the calendar", body = Problem))))]
pub async fn delete(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    _: NoBody,
) -> ServiceResult<StatusCode> {
    reject_conditions(&headers, &["If-Match", "If-None-Match"])?;
    let (ns, name) = path.parts();
    api.service.delete_calendar(&caller, ns, name).await.map(|()| StatusCode::NO_CONTENT)
}
