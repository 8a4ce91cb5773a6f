//! The standard health service. It reports what `/readyz` reports.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse, health_server::Health};

use super::Answer;
use crate::transport::common::Api;
use crate::transport::common::readiness::check_ready;
use crate::transport::common::subscribers::KEEP_ALIVE;

const WATCH_INTERVAL: Duration = Duration::from_secs(1);
const SERVICES: [&str; 6] = ["Tasks", "Runs", "Events", "Workers", "Workflows", "Progress"];

#[derive(Clone)]
pub struct Readiness(pub Api);

impl Readiness {
    /// Returns the status of a service, or of the node if the name is empty.
    async fn status(&self, service: &str) -> ServingStatus {
        if !service.is_empty() && !service.strip_prefix("campanile.v1.").is_some_and(|name| SERVICES.contains(&name)) {
            return ServingStatus::ServiceUnknown;
        }
        if check_ready(&self.0).await.is_ok() { ServingStatus::Serving } else { ServingStatus::NotServing }
    }

    /// Waits until the status is no longer `last`, or until a keep-alive is due. Returns `None` once the client knows
    /// that the node is shutting down.
    async fn next_status(&self, service: &str, last: Option<ServingStatus>) -> Option<ServingStatus> {
        let clock = &self.0.service.clock;
        let keep_alive_at = clock.instant() + KEEP_ALIVE.to_std();
        loop {
            let is_draining = self.0.draining.load(Ordering::Relaxed);
            let status = self.status(service).await;
            if Some(status) != last || clock.instant() >= keep_alive_at {
                return Some(status);
            }
            if is_draining {
                return None;
            }
            clock.sleep(WATCH_INTERVAL).await;
        }
    }
}

#[tonic::async_trait]
impl Health for Readiness {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(&self, request: Request<HealthCheckRequest>) -> Answer<HealthCheckResponse> {
        match self.status(&request.get_ref().service).await {
            ServingStatus::ServiceUnknown => Err(Status::not_found("there is no such service")),
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    async fn watch(&self, request: Request<HealthCheckRequest>) -> Answer<Self::WatchStream> {
        let start = (self.clone(), request.into_inner().service, None);
        let statuses = stream::unfold(start, |(node, service, last)| async move {
            let status = node.next_status(&service, last).await?;
            Some((Ok(HealthCheckResponse { status: status.into() }), (node, service, Some(status))))
        });
        Ok(Response::new(statuses.boxed()))
    }
}
