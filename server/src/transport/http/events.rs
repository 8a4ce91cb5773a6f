//! Serves run events, as a page or as a stream of Server-Sent Events (WHATWG HTML 9.2).

use std::convert::Infallible;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_model::api::{EventId, RunEventPage};
use campanile_model::{Code, Millis, RunState};
use futures::stream;
use http::HeaderMap;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, HeaderName};
use serde::Deserialize;

use super::{Api, ServiceResult};
use crate::service::operations as op;
use crate::service::{EventQuery, Principal, ServiceError};
use crate::transport::common::extract::{Params, Segments};
use crate::transport::common::subscribers::{KEEP_ALIVE, SubscriberSlot};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct EventParams {
    /// Start after this event id or log index; by default, start now. `Last-Event-ID` does the same
    after: Option<EventId>,
    /// Only events of this task, by name or id
    task: Option<String>,
    /// Only events in which a run entered this state
    state: Option<RunState>,
    /// How long to wait for the first event, up to 30 s; no wait by default
    #[serde(default)]
    wait: Millis,
}

/// Returns the next page of run events, or streams them with `Accept: text/event-stream`.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::RUN_EVENTS.route, operation_id = op::RUN_EVENTS.name, tag = "runs",
    params(EventParams),
    responses((status = 200, body = RunEventPage),
        (status = 410, description = "The node no longer has these events, or the position is ahead of the cluster", body = campanile_model::api::Problem))))]
pub async fn follow(
    State(api): State<Api>,
    caller: Principal,
    Segments(namespace): Segments<String>,
    Params(params): Params<EventParams>,
    headers: HeaderMap,
) -> ServiceResult<Response> {
    let EventParams { after, task, state, wait } = params;
    let after = match headers.get("last-event-id").and_then(|id| id.to_str().ok()) {
        // A reconnecting browser repeats the original URL, so the header takes precedence.
        Some(id) => Some(
            id.parse().map_err(|error| ServiceError::field(Code::InvalidField, "Last-Event-ID", format!("{error}")))?,
        ),
        None => after,
    };
    let query = EventQuery { namespace, task, state, after };
    let wants_stream = headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/event-stream"));
    if !wants_stream && wait == Millis(0) {
        return Ok(Json(api.service.run_events(&caller, &query, wait).await?).into_response());
    }
    // A long poll wakes on every event, as a stream does, so it needs a slot too.
    let slot = api.subscribers.admit(&api.service, &caller)?;
    if !wants_stream {
        return Ok(Json(api.service.run_events(&caller, &query, wait).await?).into_response());
    }
    // Read the first page now, so that an invalid query gets an error response instead of a broken stream.
    let first = api.service.run_events(&caller, &query, Millis(0)).await?;
    let subscription = Subscription { api, caller, query, first_chunk: Some(encode_page(&first)), slot };
    let subscription =
        Subscription { query: EventQuery { after: Some(first.next), ..subscription.query.clone() }, ..subscription };
    Ok(event_stream(Body::from_stream(stream::unfold(subscription, Subscription::next_chunk))))
}

/// Builds a Server-Sent Events response that caches and proxies do not buffer.
pub(super) fn event_stream(body: Body) -> Response {
    let headers = [
        (CONTENT_TYPE, "text/event-stream"),
        (CACHE_CONTROL, "no-store"),
        // nginx buffers responses unless this header says otherwise.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    (headers, body).into_response()
}

/// The state of an event stream, which lasts until the client disconnects or the node stops.
struct Subscription {
    api: Api,
    caller: Principal,
    query: EventQuery,
    first_chunk: Option<String>,
    slot: SubscriberSlot,
}

impl Subscription {
    async fn next_chunk(mut self) -> Option<(Result<String, Infallible>, Self)> {
        if let Some(text) = self.first_chunk.take() {
            return Some((Ok(text), self));
        }
        self.api.service.clock.sleep(self.slot.pause()).await;
        if self.api.service.events.is_closed() {
            return None;
        }
        // An error ends the stream. A client that fell too far behind reconnects and then gets the error.
        let page = self.api.service.run_events(&self.caller, &self.query, KEEP_ALIVE).await.ok()?;
        self.query.after = Some(page.next);
        Some((Ok(encode_page(&page)), self))
    }
}

/// Encodes a page as Server-Sent Events. An empty page becomes a comment and the current position.
fn encode_page(page: &RunEventPage) -> String {
    if page.items.is_empty() {
        return format!(": nothing until {}\nid: {}\n\n", page.next, page.next);
    }
    let event = |event: &campanile_model::api::RunEvent| {
        let data = serde_json::to_string(event).unwrap_or_default();
        format!("id: {}\nevent: {}\ndata: {data}\n\n", event.id, event.state.as_str())
    };
    page.items.iter().map(event).collect()
}
