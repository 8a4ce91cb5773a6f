//! Handlers for the events that have matched a task.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::api::{EventMatch, MatchSelection, MatchState, MatchView, Page, Problem, Settled};
use campanile_model::limits;
use serde::Deserialize;

use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{MatchQuery, Principal};
use crate::transport::common::extract::{
    Empty, PageParams, Params, ResourcePath, Segments, json, page_position, page_size, page_token, settled,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct ListParams {
    /// Only matches in this state
    state: Option<MatchState>,
    limit: Option<usize>,
    page_token: Option<String>,
}

/// Returns the name of a list for its page tokens, and the query of a page.
fn query(path: ResourcePath, selection: MatchSelection, max: usize) -> ServiceResult<(String, MatchQuery)> {
    let task = path.task();
    let MatchSelection { state, id, reason, .. } = &selection;
    let list = format!("matches/{}/{}/{state:?}/{id:?}/{reason:?}", task.namespace, task.name);
    let from = page_position(&list, selection.page_token.as_deref())?;
    Ok((list, MatchQuery { task, selection, from, max }))
}

/// Lists the events that wait to fire a task, and those that did not fire it and can be replayed. A page may be empty
/// although another follows.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_MATCHES.route, operation_id = op::LIST_MATCHES.name, tag = "events",
    params(ListParams), responses((status = 200, body = Page<MatchView>), (status = 404, body = Problem))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<ListParams>,
) -> ServiceResult<Json<Page<MatchView>>> {
    let mut selection = MatchSelection::default();
    selection.state = params.state;
    selection.page_token = params.page_token;
    let (list, query) = query(path, selection, page_size(params.limit))?;
    let (items, next) = api.service.list_matches(&caller, query).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

/// Removes matches so that they never fire, a page at a time.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::CANCEL_MATCHES.route, operation_id = op::CANCEL_MATCHES.name, tag = "events", request_body = MatchSelection,
    responses((status = 200, body = Settled), (status = 404, body = Problem))))]
pub async fn cancel(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<Settled>> {
    let (list, query) = query(path, json(request, &[]).await?, limits::PAGE_ITEMS)?;
    api.service.cancel_matches(&caller, query).await.map(|page| settled(&list, page))
}

/// Gives the events that did not fire a task to its current triggers, a page at a time.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::REPLAY_MATCHES.route, operation_id = op::REPLAY_MATCHES.name, tag = "events", request_body = MatchSelection,
    responses((status = 200, body = Settled), (status = 404, body = Problem))))]
pub async fn replay(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<Settled>> {
    let (list, query) = query(path, json(request, &[]).await?, limits::PAGE_ITEMS)?;
    api.service.replay_matches(&caller, query).await.map(|page| settled(&list, page))
}

#[derive(Deserialize)]
pub struct EventPath {
    ns: String,
    number: u64,
}

/// Lists the tasks whose triggers have an event's type, each with its run or with why it has none. A page may be empty
/// although another follows.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_EVENT_MATCHES.route, operation_id = op::LIST_EVENT_MATCHES.name, tag = "events",
    params(PageParams),
    responses((status = 200, body = Page<EventMatch>),
        (status = 410, description = "The event is not in the namespace's window", body = Problem))))]
pub async fn of_event(
    State(api): State<Api>,
    caller: Principal,
    Segments(EventPath { ns, number }): Segments<EventPath>,
    Params(params): Params<PageParams>,
) -> ServiceResult<Json<Page<EventMatch>>> {
    let list = format!("event-matches/{ns}/{number}");
    let after = page_position(&list, params.page_token.as_deref())?;
    let (items, next) = api.service.list_event_matches(&caller, ns, number, after, page_size(params.limit)).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}
