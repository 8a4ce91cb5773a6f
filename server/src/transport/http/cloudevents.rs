//! Handlers for CloudEvents: the three modes of their HTTP binding, and the list of recent ones.

use std::borrow::Cow;
use std::convert::Infallible;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_model::api::{CloudEventPage, EVENT_NUMBER, EventResults, Problem};
use campanile_model::{CloudEvent, Code, Millis, Rejection, limits};
use futures::{StreamExt, stream};
use http::header::{ACCEPT, ALLOW, CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, StatusCode};
use serde::Deserialize;

use super::events::event_stream;
use super::{Api, ServiceResult};
use crate::events::cloudevents::{self, ReadEvent, STRUCTURED, with_trace};
use crate::events::encodings;
use crate::service::operations as op;
use crate::service::{CloudEventQuery, EventRange, Principal, ServiceError};
use crate::transport::common::extract::{self, Empty, Params, Segments, page_position, page_size, page_token};
use crate::transport::common::subscribers::KEEP_ALIVE;

const BATCH: &str = "application/cloudevents-batch+json";
/// The pause of a stream between two pages, so that busy namespaces send their events together.
const STREAM_PAUSE: Duration = Duration::from_millis(20);

/// Sends events, in the binary, structured or batch mode of CloudEvents. A bad event of a batch is refused alone.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(post, path = op::SEND_EVENTS.route, operation_id = op::SEND_EVENTS.name, tag = "events",
    // The Python generator writes invalid code for a body with several media types.
    request_body(content = Vec<CloudEvent>, content_type = "application/cloudevents-batch+json",
        description = "A batch. A single event is also accepted, as `application/cloudevents+json` or with `ce-` headers"),
    responses((status = 202, body = EventResults),
        (status = 429, description = "A quota is full, and no event was accepted", body = Problem))))]
pub async fn send(
    State(api): State<Api>,
    caller: Principal,
    Segments(ns): Segments<String>,
    Params(Empty {}): Params<Empty>,
    headers: HeaderMap,
    request: Body,
) -> ServiceResult<(StatusCode, Json<EventResults>)> {
    let mut body = extract::body(request, limits::EVENT_BATCH_BYTES).await?;
    if let Some(encoding) = headers.get(CONTENT_ENCODING).cloned() {
        let decompress = move || {
            encodings::decompress(encoding.to_str().ok(), &body, limits::EVENT_BATCH_BYTES).map(Cow::into_owned)
        };
        body = api.batches.compute(decompress).await??.into();
    }
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let media_type = cloudevents::media_type(content_type);
    let trace = extract::trace(&headers);
    let traced = move |event: ReadEvent| event.map(|event| with_trace(event, trace.as_deref()));
    let is_binary = !media_type.starts_with("application/cloudevents") && attributes(&headers).next().is_some();
    let is_list = !is_binary && media_type != STRUCTURED && body.trim_ascii_start().starts_with(b"[");
    let results = if media_type == BATCH || is_list {
        let read = move || cloudevents::batch(&body).map(|events| events.into_iter().map(traced).collect());
        api.service.send_events(&caller, ns, api.batches.compute(read).await??).await?
    } else {
        let event = if is_binary {
            cloudevents::binary(attributes(&headers).collect::<Result<Vec<_>, _>>()?.into_iter(), content_type, &body)
        } else {
            cloudevents::structured(&body)
        };
        api.service.send_event(&caller, ns, traced(event).map_err(|(_, rejection)| rejection)?).await?
    };
    Ok((StatusCode::ACCEPTED, Json(results)))
}

/// Answers the handshake of the CloudEvents webhook specification: a caller that may send events may do so from anywhere.
pub async fn handshake(headers: HeaderMap) -> Response {
    let mut answer = HeaderMap::from_iter([(ALLOW, HeaderValue::from_static("GET, HEAD, POST, OPTIONS"))]);
    if let Some(origin) = headers.get("webhook-request-origin") {
        answer.insert("webhook-allowed-origin", origin.clone());
        answer.insert("webhook-allowed-rate", HeaderValue::from_static("*"));
    }
    answer.into_response()
}

/// Returns the attributes in the `ce-` headers.
fn attributes(headers: &HeaderMap) -> impl Iterator<Item = Result<(String, String), Rejection>> {
    headers.iter().filter_map(|(header, value)| {
        let name = header.as_str().strip_prefix("ce-")?;
        let invalid = || Rejection::new(Code::InvalidField, format!("{header} is not UTF-8")).with_field(name);
        Some(encodings::attribute(value.as_bytes()).map(|value| (name.to_owned(), value)).ok_or_else(invalid))
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct ListParams {
    /// Only this type, which may end in `.*`
    #[serde(rename = "type")]
    kind: Option<String>,
    /// Only this source
    source: Option<String>,
    /// Start with the event of this number: 0, or `next` of the previous page. A stream starts now by default
    from: Option<u64>,
    /// With `from`: how long to wait for the first event, up to 30 s
    #[serde(default)]
    wait: Millis,
    limit: Option<usize>,
    page_token: Option<String>,
}

/// Lists the events of the namespace's window, newest first. With `from` it lists them oldest first, and with `Accept:
/// text/event-stream` it streams them.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::LIST_EVENTS.route, operation_id = op::LIST_EVENTS.name, tag = "events",
    params(ListParams),
    responses((status = 200, body = CloudEventPage),
        (status = 410, description = "`from` is ahead of the namespace's events", body = Problem))))]
pub async fn list(
    State(api): State<Api>,
    caller: Principal,
    Segments(namespace): Segments<String>,
    Params(params): Params<ListParams>,
    headers: HeaderMap,
) -> ServiceResult<Response> {
    let ListParams { kind, source, from, wait, limit, page_token: token } = params;
    let list = format!("cloudevents/{namespace}/{kind:?}/{source:?}/{from:?}");
    let before = page_position(&list, token.as_deref())?.and_then(|position| position.first_chunk().copied());
    let from = resumed_from(&headers)?.or(from);
    let range = from.map_or(EventRange::Before(before.map_or(u64::MAX, u64::from_be_bytes)), EventRange::From);
    let query = CloudEventQuery { namespace, kind, source, range, max: page_size(limit) };
    let wants_stream = headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/event-stream"));
    let slot = (wants_stream || wait > Millis(0)).then(|| api.subscribers.admit(&api.service, &caller)).transpose()?;
    if !wants_stream {
        let (mut page, older) = api.service.list_events(&caller, &query, wait).await?;
        page.next_page_token = older.map(|before| page_token(&list, &before.to_be_bytes()));
        return Ok(Json(page).into_response());
    }
    // Read the first page now, so that an invalid query gets an error response instead of a broken stream.
    let query = CloudEventQuery { range: from.map_or(EventRange::Before(0), EventRange::From), ..query };
    let (first, _) = api.service.list_events(&caller, &query, Millis(0)).await?;
    let later = stream::unfold((api, caller, query, first.next, slot), async |(api, caller, mut query, from, slot)| {
        api.service.clock.sleep(STREAM_PAUSE).await;
        query.range = EventRange::From(from);
        let (page, _) = api.service.list_events(&caller, &query, KEEP_ALIVE).await.ok()?;
        let next = page.next;
        (!api.service.events.is_closed()).then_some((page, (api, caller, query, next, slot)))
    });
    let chunks = stream::iter([first]).chain(later).map(|page| Ok::<_, Infallible>(encode_page(&page)));
    Ok(event_stream(Body::from_stream(chunks)))
}

/// Returns the number after that of `Last-Event-ID`.
fn resumed_from(headers: &HeaderMap) -> ServiceResult<Option<u64>> {
    let Some(last) = headers.get("last-event-id") else { return Ok(None) };
    let from = last.to_str().ok().and_then(|last| last.parse::<u64>().ok()?.checked_add(1));
    from.map(Some)
        .ok_or_else(|| ServiceError::field(Code::InvalidField, "Last-Event-ID", "this is not an event's number"))
}

/// Encodes a page as Server-Sent Events, followed by a comment that keeps the connection alive.
fn encode_page(page: &CloudEventPage) -> String {
    let encode = |event: &CloudEvent| {
        let number = event.attribute(EVENT_NUMBER);
        let data = serde_json::to_string(event);
        format!("id: {}\ndata: {}\n\n", number.unwrap_or_default(), data.unwrap_or_default())
    };
    page.items.iter().map(encode).chain([format!(": next is {}\n\n", page.next)]).collect()
}
