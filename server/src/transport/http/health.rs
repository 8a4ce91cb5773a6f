//! Handlers for liveness, readiness and metrics.

use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_seam as seam;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderMap};

use super::{Api, ServiceResult};
use crate::service::{TIME_AHEAD_TOLERANCE, time_ahead};
use crate::telemetry::text_format;
use crate::transport::common::readiness::check_ready;

/// Reports that the process is alive.
pub(super) async fn livez() -> &'static str {
    "ok\n"
}

pub(super) async fn readyz(State(api): State<Api>) -> ServiceResult<String> {
    check_ready(&api).await?;
    let status = api.service.replica.status();
    let time = api.service.view().time();
    if time_ahead(&status, time, api.service.replica.clock().now()) <= TIME_AHEAD_TOLERANCE {
        return Ok("ok\n".to_owned());
    }
    // The node still accepts writes, so it is ready.
    Ok(format!("ok, but the clocks were set back: nothing fires until {time}\n"))
}

/// Serves OpenMetrics to a client that asks for it, and the classic text format to any other.
pub(super) async fn metrics(State(api): State<Api>, headers: HeaderMap) -> Response {
    // A node that is busy with other scans serves the gauges of the last scrape.
    let queues = seam::timeout(QUEUE_SCAN_TIMEOUT, api.service.waiting_work()).await;
    // Another scrape must not see the gauges while they are replaced.
    let _exclusive = api.metrics.scrape.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    queues.into_iter().flatten().for_each(|queues| api.metrics.queues.set(queues));
    let text = api.render_metrics();
    let accepted = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if accepted.contains("application/openmetrics-text") {
        ([(CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], text).into_response()
    } else {
        ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text_format::classic(&text)).into_response()
    }
}

const QUEUE_SCAN_TIMEOUT: Duration = Duration::from_secs(2);
