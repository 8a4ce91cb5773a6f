//! Handlers for the rejected messages that sources keep.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use campanile_model::api::{KeptMessageView, MessageSelection, Page, Problem, Settled};
use campanile_model::limits;

use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{Principal, RejectQuery};
use crate::transport::common::extract::{
    Empty, PageParams, Params, ResourcePath, Segments, json, page_position, page_size, page_token, settled,
};

/// Returns the name of a list for its page tokens, and the query of a page.
fn query(path: ResourcePath, selection: MessageSelection, max: usize) -> ServiceResult<(String, RejectQuery)> {
    let (namespace, source) = path.parts();
    let id = selection.id;
    let list = format!("rejected/{namespace}/{source}/{id:?}");
    let from = page_position(&list, selection.page_token.as_deref())?;
    Ok((list, RejectQuery { namespace, source, id, from, max }))
}

/// Lists the rejected messages that a source keeps, oldest first.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_REJECTED.route, operation_id = op::LIST_REJECTED.name, tag = "brokers",
    params(PageParams), responses((status = 200, body = Page<KeptMessageView>), (status = 404, body = Problem))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(params): Params<PageParams>,
) -> ServiceResult<Json<Page<KeptMessageView>>> {
    let mut selection = MessageSelection::default();
    selection.page_token = params.page_token;
    let (list, query) = query(path, selection, page_size(params.limit))?;
    let (items, next) = api.service.list_rejected(&caller, query).await?;
    Ok(Json(Page { items, next_page_token: next.map(|position| page_token(&list, &position)) }))
}

/// Reads kept messages again with the source's current definition, a page at a time.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::REPLAY_REJECTED.route, operation_id = op::REPLAY_REJECTED.name, tag = "brokers", request_body = MessageSelection,
    responses((status = 200, body = Settled), (status = 404, body = Problem))))]
pub async fn replay(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<Settled>> {
    let (list, query) = query(path, json(request, &[]).await?, limits::PAGE_ITEMS)?;
    api.service.replay_rejected(&caller, query).await.map(|page| settled(&list, page))
}

/// Discards kept messages, a page at a time.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::PURGE_REJECTED.route, operation_id = op::PURGE_REJECTED.name, tag = "brokers", request_body = MessageSelection,
    responses((status = 200, body = Settled), (status = 404, body = Problem))))]
pub async fn purge(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<ResourcePath>,
    Params(Empty {}): Params<Empty>,
    request: Body,
) -> ServiceResult<Json<Settled>> {
    let (list, query) = query(path, json(request, &[]).await?, limits::PAGE_ITEMS)?;
    api.service.purge_rejected(&caller, query).await.map(|page| settled(&list, page))
}
