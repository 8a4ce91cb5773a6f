//! The HTTP API. Every node serves every route: writes are forwarded to the leader, and reads wait until this node has
//! applied all writes acknowledged before them.
//!
//! A handler only parses the request, calls the [`Service`] and builds the response.

mod access;
mod admission;
pub mod auth_layer;
mod batch;
mod batch_items;
mod cluster;
mod csrf;
mod error_pages;
mod events;
mod extract;
mod forwarded;
mod logs;
mod namespaces;
pub mod openapi;
pub mod problem;
mod rate_limit;
mod runs;
mod secrets;
mod tasks;
mod work;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use campanile_model::Code;
use campanile_seam as seam;
use http::header::{CONTENT_TYPE, HeaderValue};

use crate::service::{Service, ServiceError, ServiceResult, TIME_AHEAD_TOLERANCE, is_registered, time_ahead};
use crate::telemetry::certificates::Certificates;
use crate::telemetry::metrics::{Metrics, RequestLabels};
pub use admission::{BatchLimiter, BodyBudget};
pub use events::Subscribers;
pub use rate_limit::RateLimiter;

/// The state that all handlers share.
#[derive(Clone)]
pub struct Api(Arc<ApiState>);

pub struct ApiState {
    pub service: Service,
    pub metrics: Arc<Metrics>,
    pub certificates: Certificates,
    pub batches: BatchLimiter,
    pub bodies: BodyBudget,
    pub subscribers: Subscribers,
    pub rate_limiter: RateLimiter,
    /// The reverse proxies whose `X-Forwarded-For` is trusted.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// The node's own names as `host:port`, for the `Host` check. `None` accepts any name.
    pub names: Option<Vec<String>>,
    /// Set once the node is draining.
    pub draining: Arc<AtomicBool>,
}

impl std::ops::Deref for Api {
    type Target = ApiState;

    fn deref(&self) -> &ApiState {
        &self.0
    }
}

/// Builds the router with all routes and middleware.
pub fn router(state: ApiState) -> Router {
    let api = Api(Arc::new(state));
    Router::new()
        .route("/v1/namespaces", get(namespaces::list))
        .route("/v1/namespaces/{ns}", get(namespaces::get).put(namespaces::put).delete(namespaces::delete))
        .route("/v1/namespaces/{ns}/tasks", get(tasks::list).post(tasks::post))
        .route("/v1/namespaces/{ns}/tasks:batch", post(batch::post))
        .route("/v1/namespaces/{ns}/tasks/{name}", get(tasks::get).put(tasks::put).delete(tasks::delete))
        .route("/v1/namespaces/{ns}/tasks/{name}/pause", post(tasks::pause))
        .route("/v1/namespaces/{ns}/tasks/{name}/resume", post(tasks::resume))
        .route("/v1/namespaces/{ns}/tasks/{name}/trigger", post(tasks::trigger))
        .route("/v1/namespaces/{ns}/tasks/{name}/preview", get(tasks::preview))
        .route("/v1/namespaces/{ns}/tasks/{name}/runs", get(runs::list))
        .route("/v1/namespaces/{ns}/tasks/{name}/ledger", get(runs::ledger))
        .route("/v1/namespaces/{ns}/preview", post(tasks::preview_definition))
        .route("/v1/namespaces/{ns}/events", get(events::follow))
        .route("/v1/namespaces/{ns}/runs/{id}", get(runs::get))
        .route("/v1/namespaces/{ns}/runs/{id}/parts", get(runs::parts))
        .route("/v1/namespaces/{ns}/runs/{id}/logs", get(logs::read))
        .route("/v1/namespaces/{ns}/runs/{id}/cancel", post(runs::cancel))
        .route("/v1/namespaces/{ns}/runs/{id}/priority", post(runs::prioritize))
        .route("/v1/namespaces/{ns}/runs/{id}/retry-now", post(runs::retry_now))
        .route("/v1/namespaces/{ns}/runs/{id}/why", get(work::why))
        .route("/v1/namespaces/{ns}/claims", post(work::claim))
        .route("/v1/namespaces/{ns}/beats", post(work::beat))
        .route("/v1/namespaces/{ns}/completions", post(work::complete))
        .route("/v1/namespaces/{ns}/queues", get(work::list_queues))
        .route(
            "/v1/namespaces/{ns}/queues/{name}",
            get(work::get_queue).put(work::put_queue).delete(work::delete_queue),
        )
        .route("/v1/namespaces/{ns}/queues/{name}/runs", get(work::list_queued))
        .route("/v1/namespaces/{ns}/queues/{name}/dead", get(work::list_dead))
        .route("/v1/namespaces/{ns}/queues/{name}/dead/replay", post(work::replay_dead))
        .route("/v1/namespaces/{ns}/queues/{name}/dead/purge", post(work::purge_dead))
        .route("/v1/namespaces/{ns}/runs/{id}/retry", post(work::retry))
        .route("/v1/namespaces/{ns}/workers", get(work::list_workers))
        .route("/v1/namespaces/{ns}/workers/{name}/pause", post(work::pause_worker))
        .route("/v1/namespaces/{ns}/workers/{name}/drain", post(work::drain_worker))
        .route("/v1/namespaces/{ns}/workers/{name}/resume", post(work::resume_worker))
        .route("/v1/cluster", get(cluster::status))
        .route("/v1/cluster/nodes", post(cluster::add))
        .route("/v1/cluster/nodes/{id}", delete(cluster::remove))
        .route("/v1/cluster/leader", post(cluster::transfer))
        .route("/v1/cluster/digest", get(cluster::digest))
        .route("/v1/namespaces/{ns}/secrets", get(secrets::list))
        .route("/v1/namespaces/{ns}/secrets/{name}", put(secrets::put).delete(secrets::delete))
        .route("/v1/whoami", get(access::whoami))
        .route("/v1/tokens", get(access::list_tokens).post(access::create_token).delete(access::revoke_tokens_made_by))
        .route("/v1/tokens/{name}/replace", post(access::replace_file_token))
        .route("/v1/tokens/{name}", get(access::get_token).delete(access::revoke_token))
        .route("/v1/roles", get(access::list_roles))
        .route("/v1/roles/{name}", put(access::put_role).delete(access::delete_role))
        .route("/v1/audit", get(access::list_audit))
        .route("/v1/openapi.json", get(openapi::document))
        .route("/v1/errors/{code}", get(openapi::error_page))
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .layer(from_fn_with_state(api.clone(), auth_layer::authorize_request))
        .layer(from_fn_with_state(api.clone(), measure))
        .with_state(api)
}

/// How long `/readyz` waits for the read barrier. Load balancers have short timeouts.
const READY_TIMEOUT: Duration = Duration::from_secs(1);
/// The shorter wait when the leader is not responding. It is not zero, because a newly elected leader may not have made
/// contact yet.
const READY_TIMEOUT_SILENT_LEADER: Duration = Duration::from_millis(200);

/// Reports that the process is alive.
async fn livez() -> &'static str {
    "ok\n"
}

/// Reports whether the node can take writes: there is a leader, its committed entries are applied here, and the log
/// lists this node as up.
async fn readyz(State(api): State<Api>) -> Response {
    if api.draining.load(Ordering::Relaxed) {
        return ServiceError::new(Code::ShuttingDown, "this node is shutting down").into_response();
    }
    if api.service.replica.is_removed() {
        let node = api.service.node;
        let message = format!("node {node} was removed from the cluster permanently; stop it and delete its data");
        return ServiceError::new(Code::NotReady, message).into_response();
    }
    if api.service.replica.leadership().borrow().leader.is_none() {
        return ServiceError::new(Code::NotReady, "this node knows of no leader").into_response();
    }
    let leader_responds = api.service.replica.status().leader.is_some();
    let timeout = if leader_responds { READY_TIMEOUT } else { READY_TIMEOUT_SILENT_LEADER };
    match seam::timeout(timeout, api.service.replica.read_barrier()).await {
        Some(Ok(())) if !is_registered(&api.service.replica) => {
            ServiceError::new(Code::NotReady, "this node is new, and the leader has not registered it yet")
                .into_response()
        }
        Some(Ok(())) => {
            let (status, time) = (api.service.replica.status(), api.service.view().time());
            if time_ahead(&status, time, api.service.clock.now()) <= TIME_AHEAD_TOLERANCE {
                return "ok\n".into_response();
            }
            // The node still accepts writes, so it is ready.
            format!("ok, but the clocks were set back: nothing fires until {time}\n").into_response()
        }
        Some(Err(error)) => ServiceError::new(Code::NotReady, error.to_string()).into_response(),
        None => ServiceError::new(Code::NotReady, "a majority did not confirm the leader in time").into_response(),
    }
}

async fn metrics(State(api): State<Api>) -> Response {
    api.metrics.set_sealing_keys(api.service.sealed_with(), api.service.vault.missing());
    api.certificates.update_metrics(&api.metrics);
    api.metrics.set_issuers_without_keys(api.service.auth.issuers_without_keys());
    let mut response =
        api.metrics.render(api.service.replica.metrics(), &api.service.replica.databases()).into_response();
    let openmetrics = HeaderValue::from_static("application/openmetrics-text; version=1.0.0; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, openmetrics);
    response
}

/// Counts and times requests.
async fn measure(State(api): State<Api>, request: Request, next: Next) -> Response {
    let route = request.extensions().get::<MatchedPath>().map(|path| path.as_str().to_owned());
    let started = api.service.clock.instant();
    let response = next.run(request).await;
    api.metrics.request_seconds.observe((api.service.clock.instant() - started).as_secs_f64());
    let labels = RequestLabels { route: route.unwrap_or_default(), status: response.status().as_u16() };
    api.metrics.requests.get_or_create(&labels).inc();
    response
}
