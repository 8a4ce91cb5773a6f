//! The state that the handlers of every transport share.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::admission::{BatchLimiter, BodyBudget};
use super::subscribers::Subscribers;
use crate::service::Service;
use crate::telemetry::certificates::Certificates;
use crate::telemetry::metrics::Metrics;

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
    /// Whether the service that embeds the node protects its router from cross-site request forgery.
    pub host_checks_origin: bool,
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
