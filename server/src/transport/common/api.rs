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
pub struct Api(campanile_seam::Shared<ApiState>);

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
        Self(Arc::new(Box::new(state)))
    }

    /// Refreshes the gauges that nothing else does, and returns all metrics as OpenMetrics.
    pub fn render_metrics(&self) -> String {
        self.metrics.set_sealing_keys(self.service.sealed_with(), self.service.vault.missing());
        self.certificates.update_metrics(&self.metrics);
        self.metrics.set_issuers_without_keys(self.service.auth.issuers_without_keys());
        self.metrics.render(self.service.replica.metrics(), &self.service.replica.databases())
    }
}

impl std::ops::Deref for Api {
    type Target = ApiState;

    fn deref(&self) -> &ApiState {
        &self.0
    }
}
