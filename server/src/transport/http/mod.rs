//! The HTTP API. Every node serves every route: writes are forwarded to the leader, and reads wait until this node has
//! applied all writes acknowledged before them.
//!
//! A handler only parses the request, calls the [`Service`] and builds the response.

mod access;
mod activity;
mod admission;
mod alerts;
pub mod auth_layer;
mod backfills;
mod batch;
pub(super) mod batch_items;
mod brokers;
mod calendars;
mod cloudevents;
mod cluster;
mod credentials;
mod csrf;
mod dumps;
mod error_pages;
pub(super) mod events;
pub(super) mod extract;
mod filters;
mod forwarded;
pub(super) mod health;
mod history;
mod hooks;
mod logs;
pub(super) mod measure;
mod namespaces;
pub mod openapi;
mod plugins;
pub mod problem;
mod routes;
pub(super) mod runs;
mod secrets;
mod session;
pub(super) mod tasks;
mod work;
mod workflows;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::Router;
use axum::middleware::from_fn_with_state;

use crate::service::{Service, ServiceResult, operations as op};
use crate::telemetry::certificates::Certificates;
use crate::telemetry::metrics::Metrics;
pub use admission::{BatchLimiter, BodyBudget};
pub use events::Subscribers;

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
    /// The reverse proxies whose `X-Forwarded-For` is trusted.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// The node's own names as `host:port`, for the `Host` check. `None` accepts any name.
    pub names: Option<Vec<String>>,
    /// Set once the node is draining.
    pub draining: Arc<AtomicBool>,
}

impl Api {
    pub fn new(state: ApiState) -> Self {
        Self(Arc::new(state))
    }
}

impl std::ops::Deref for Api {
    type Target = ApiState;

    fn deref(&self) -> &ApiState {
        &self.0
    }
}

/// Builds the router with all routes and middleware.
pub fn router(api: &Api) -> Router {
    let router = routes::bind(routes::router(), &op::GET_OPENAPI, openapi::document);
    let router = routes::bind(router, &op::GET_ERROR_PAGE, openapi::error_page)
        .layer(from_fn_with_state(api.clone(), auth_layer::authorize_request));
    // `merge` keeps the fallback of its argument, and the API's answers unknown paths with a problem.
    #[cfg(feature = "console")]
    let router = super::console::router().merge(router);
    router.layer(from_fn_with_state(api.clone(), measure::measure)).with_state(api.clone())
}
