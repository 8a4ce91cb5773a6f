//! Runs a durable handler with the steps of the Rust SDK, which reach the log through this node's service.

use std::time::Duration;

use campanile_client::{JobError, StepTransport, Steps};
use campanile_model::api::{Held, RunSteps, RunStepsResult};
use campanile_model::{Json, WorkerName};
use futures::future::BoxFuture;

use super::calls::{CALL_TIMEOUT, RETRY_DELAY, with_timeout};
use super::handlers::{Handler, HandlerContext};
use crate::service::{LocalRun, Principal, Service};

/// Connects one attempt's steps to this node.
pub(super) struct LocalTransport {
    pub service: Service,
    pub worker: WorkerName,
    /// Returns whether the attempt was told to stop, or its lease has ended.
    pub must_stop: Box<dyn Fn() -> bool + Send + Sync>,
}

impl LocalTransport {
    pub fn into_steps(self, claimed: &LocalRun, changed: Vec<String>) -> Result<Steps, JobError> {
        let journal = self.service.local_journal(claimed)?;
        Steps::new(Held { run: claimed.run.id, token: claimed.run.token }, journal, changed, Box::new(self))
    }
}

impl StepTransport for LocalTransport {
    fn send(&self, item: RunSteps) -> BoxFuture<'_, Result<RunStepsResult, JobError>> {
        Box::pin(async move {
            let principal = Principal::cluster();
            loop {
                let call = self.service.store_steps(&principal, self.worker.clone(), vec![Ok(item.clone())]);
                match with_timeout(self.service.replica.stretched(CALL_TIMEOUT), call).await {
                    Ok(mut response) => return Ok(response.runs.remove(0)),
                    Err(error) if error.0.code.is_retryable() => self.service.clock.sleep(RETRY_DELAY).await,
                    Err(error) => return Err(JobError::new(error.detail())),
                }
            }
        })
    }

    fn check_may_start(&self) -> Result<(), JobError> {
        if (self.must_stop)() { Err(JobError::release(Duration::ZERO)) } else { Ok(()) }
    }
}

pub(super) async fn call_function(
    handler: Handler,
    steps: Result<Steps, JobError>,
    mut context: HandlerContext,
    payload: Option<Json>,
) -> Result<Option<Json>, JobError> {
    let steps = steps?;
    context.steps = Some(steps.clone());
    steps.drive(async move { (handler.call)(context, payload).await }).await
}
