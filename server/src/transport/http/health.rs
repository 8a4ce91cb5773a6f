//! Handlers for liveness, readiness and metrics.

use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::extract::State;
use axum::response::{IntoResponse, Response};
use campanile_model::Code;
use campanile_seam as seam;
use http::header::{ACCEPT, CONTENT_TYPE, HeaderMap};

use super::{Api, ServiceResult};
use crate::service::{ServiceError, TIME_AHEAD_TOLERANCE, is_registered, time_ahead};
use crate::telemetry::text_format;

/// Reports that the process is alive.
pub(super) async fn livez() -> &'static str {
    "ok\n"
}

pub(super) async fn readyz(State(api): State<Api>) -> ServiceResult<String> {
    check_ready(&api).await?;
    let (status, time) = (api.service.replica.status(), api.service.view().time());
    if time_ahead(&status, time, api.service.clock.now()) <= TIME_AHEAD_TOLERANCE {
        return Ok("ok\n".to_owned());
    }
    // The node still accepts writes, so it is ready.
    Ok(format!("ok, but the clocks were set back: nothing fires until {time}\n"))
}

/// Checks that the node can take writes: there is a leader, its committed entries are applied here, and the log lists
/// this node as up.
pub async fn check_ready(api: &Api) -> ServiceResult<()> {
    let not_ready = |message: &str| Err(ServiceError::new(Code::NotReady, message));
    if api.draining.load(Ordering::Relaxed) {
        return Err(ServiceError::new(Code::ShuttingDown, "this node is shutting down"));
    }
    if api.service.replica.is_removed() {
        let node = api.service.node;
        return not_ready(&format!(
            "node {node} was removed from the cluster permanently; stop it and delete its data"
        ));
    }
    if api.service.replica.leadership().borrow().leader.is_none() {
        return not_ready("this node knows of no leader");
    }
    let leader_responds = api.service.replica.status().leader.is_some();
    let timeout = if leader_responds { READY_TIMEOUT } else { READY_TIMEOUT_SILENT_LEADER };
    match seam::timeout(timeout, api.service.replica.read_barrier()).await {
        Some(Ok(())) if is_registered(&api.service.replica) => Ok(()),
        Some(Ok(())) => not_ready("this node is new, and the leader has not registered it yet"),
        Some(Err(error)) => not_ready(&error.to_string()),
        None => not_ready("a majority did not confirm the leader in time"),
    }
}

/// Serves OpenMetrics to a client that asks for it, and the classic text format to any other.
pub(super) async fn metrics(State(api): State<Api>, headers: HeaderMap) -> Response {
    // A node that is busy with other scans serves the gauges of the last scrape.
    let queues = seam::timeout(QUEUE_SCAN_TIMEOUT, api.service.queue_gauges()).await;
    // Another scrape must not see the gauges while they are replaced.
    let _exclusive = api.metrics.scrape.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    queues.into_iter().flatten().for_each(|queues| api.metrics.queues.set(queues));
    api.metrics.set_sealing_keys(api.service.sealed_with(), api.service.vault.missing());
    api.certificates.update_metrics(&api.metrics);
    api.metrics.set_issuers_without_keys(api.service.auth.issuers_without_keys());
    let text = api.metrics.render(api.service.replica.metrics(), &api.service.replica.databases());
    let accepted = headers.get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if accepted.contains("application/openmetrics-text") {
        ([(CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], text).into_response()
    } else {
        ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text_format::classic(&text)).into_response()
    }
}

const QUEUE_SCAN_TIMEOUT: Duration = Duration::from_secs(2);

/// How long `/readyz` waits for the read barrier. Load balancers have short timeouts.
const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// The shorter wait when the leader is not responding. It is not zero, because a newly elected leader may not have made
/// contact yet.
const READY_TIMEOUT_SILENT_LEADER: Duration = Duration::from_millis(200);
