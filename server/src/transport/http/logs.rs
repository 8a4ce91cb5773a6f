//! Serves the logs of runs, as a page or as a stream of Server-Sent Events.

use std::convert::Infallible;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_model::api::RunLog;
use campanile_model::{Code, Millis, NodeId, RunId};
use futures::stream;
use http::HeaderMap;
use http::header::ACCEPT;
use serde::Deserialize;
use serde_json::json;

use super::events::event_stream;
use super::runs::RunPath;
use super::{Api, ServiceResult};
use crate::service::Principal;
use crate::service::operations as op;
use crate::transport::common::extract::{Params, Segments};
use crate::transport::common::subscribers::SubscriberSlot;

/// How long a stream waits for new output before it sends a keep-alive.
const KEEP_ALIVE: Millis = Millis::from_secs(15);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct LogParams {
    /// Attempt number, starting at 1; the latest by default
    attempt: Option<u32>,
    /// The first line to return: `next` of the previous page
    #[serde(default)]
    from: u64,
    /// How long to wait for a new line, up to 30 s; no wait by default
    #[serde(default)]
    wait: Millis,
}

/// Returns the log of a run's attempt. With `Accept: text/event-stream`, streams it until the attempt ends.
#[cfg_attr(all(test, feature = "openapi"), utoipa::path(get, path = op::RUN_LOGS.route, operation_id = op::RUN_LOGS.name, tag = "runs",
    params(LogParams), responses((status = 200, body = RunLog), (status = 404, body = campanile_model::api::Problem))))]
pub async fn read(
    State(api): State<Api>,
    caller: Principal,
    Segments(path): Segments<RunPath>,
    Params(params): Params<LogParams>,
    headers: HeaderMap,
) -> ServiceResult<Response> {
    let run = path.run()?;
    let wants_stream = headers.get(ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/event-stream"));
    // A stream waits for a worker's first line.
    let wait = params.wait.max(Millis(wants_stream.into()));
    let mut log = api.service.run_log(&caller, &path.ns, run, params.attempt, params.from, wait).await?;
    if !wants_stream {
        return Ok(Json(log).into_response());
    }
    if let Some((_, last)) = resume_position(&headers).filter(|(attempt, _)| *attempt == log.attempt) {
        log.items.retain(|line| line.number > last);
    }
    let slot = api.subscribers.admit(&api.service, &caller)?;
    let namespace = path.ns;
    let attempt = log.attempt.max(1);
    let subscription =
        LogSubscription { api, caller, namespace, run, attempt, first_page: Some(log), next: 0, _slot: slot };
    Ok(event_stream(Body::from_stream(stream::unfold(subscription, LogSubscription::next_chunk))))
}

/// Parses `Last-Event-ID` into the attempt and line number that a reconnecting client received last.
fn resume_position(headers: &HeaderMap) -> Option<(u32, u64)> {
    let (attempt, line) = headers.get("last-event-id")?.to_str().ok()?.split_once('-')?;
    Some((attempt.parse().ok()?, line.parse().ok()?))
}

/// The state of an output stream, which lasts until the command ends, the client disconnects or the node stops.
struct LogSubscription {
    api: Api,
    caller: Principal,
    namespace: String,
    run: RunId,
    attempt: u32,
    first_page: Option<RunLog>,
    /// The next line to read, or `u64::MAX` once the command has ended.
    next: u64,
    _slot: SubscriberSlot,
}

impl LogSubscription {
    async fn next_chunk(mut self) -> Option<(Result<String, Infallible>, Self)> {
        let log = match self.first_page.take() {
            Some(log) => log,
            None if self.next == u64::MAX || self.api.service.events.is_closed() => return None,
            None => {
                let service = &self.api.service;
                let attempt = Some(self.attempt);
                match service.run_log(&self.caller, &self.namespace, self.run, attempt, self.next, KEEP_ALIVE).await {
                    Ok(log) => log,
                    Err(error) if error.0.code == Code::LogNotFound => {
                        self.next = u64::MAX;
                        return Some((Ok(ended_event(&[])), self));
                    }
                    // The client gets the error when it reconnects.
                    Err(_) => return None,
                }
            }
        };
        self.next = if log.ended { u64::MAX } else { log.next };
        let line = |line: &campanile_model::api::LogLine| {
            let data = serde_json::to_string(line).unwrap_or_default();
            format!("id: {}-{}\nevent: line\ndata: {data}\n\n", log.attempt, line.number)
        };
        let mut text: String = log.items.iter().map(line).collect();
        if log.ended {
            text.push_str(&ended_event(&log.unreachable));
        } else if text.is_empty() {
            text.push_str(": nothing new\n\n");
        }
        Some((Ok(text), self))
    }
}

fn ended_event(unreachable: &[NodeId]) -> String {
    let data = if unreachable.is_empty() { json!({}) } else { json!({ "unreachable": unreachable }) };
    format!("event: ended\ndata: {data}\n\n")
}
