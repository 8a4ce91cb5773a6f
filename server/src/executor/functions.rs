//! Runs a durable handler with the steps of the Rust SDK, which reach the log through this node's service.

use std::time::Duration;

use campanile_client::{JobError, StepTransport, Steps};
use campanile_model::api::{Held, RetryAsked, RunSteps, RunStepsResult};
use campanile_model::{Completion, Json, Millis, WorkerName};
use futures::future::BoxFuture;

use super::calls::{CALL_TIMEOUT, RETRY_DELAY, with_timeout};
use super::handlers::{Handler, HandlerContext, HandlerError};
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
) -> Result<Option<Json>, HandlerError> {
    let released = context.released.clone();
    let result = async move {
        let steps = steps?;
        context.steps = Some(steps.clone());
        steps.drive(async move { (handler.call)(context, payload).await.map_err(JobError::from) }).await
    };
    result.await.map_err(|error| {
        let message = error.message().to_owned();
        let completion = match error.retry() {
            RetryAsked::Never => return HandlerError::Refused(message),
            RetryAsked::After(Millis(0)) if error.is_release() => Completion::Released,
            RetryAsked::After(delay) if error.is_release() => Completion::Postponed(delay),
            retry @ RetryAsked::After(_) => Completion::Failed { error: message.clone(), retry, prepared: None },
            _ => return HandlerError::Failed(message),
        };
        released.get_or_init(|| completion);
        HandlerError::Failed(message)
    })
}
