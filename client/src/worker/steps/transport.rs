//! How a function's steps reach the cluster. A worker has one call in flight, which the requests of its runs share.

use std::time::Duration;

use campanile_model::api::{RunSteps, RunStepsResult, StepsRequest};
use campanile_model::{Code, limits};
use futures::future::BoxFuture;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use super::journal::park;
use crate::client::Client;
use crate::error::{Error, ErrorKind};
use crate::worker::OnError;
use crate::worker::job_error::JobError;
use crate::worker::lease::Lease;

/// Of the steps in one request. The rest of the body limit is for the remaining fields.
const REQUEST_BYTES: usize = limits::BODY_BYTES / 4 * 3;
const RETRY_DELAY: Duration = Duration::from_millis(250);
const MIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Connects one attempt to the cluster. An error ends the attempt.
#[doc(hidden)]
pub trait StepTransport: Send + Sync {
    /// Repeats the request through failovers. The future is dropped with the handler, when the lease ends.
    fn send(&self, item: RunSteps) -> BoxFuture<'_, Result<RunStepsResult, JobError>>;

    /// Fails if the attempt must start no further step.
    fn check_may_start(&self) -> Result<(), JobError>;
}

/// Counts what a request has so far.
#[derive(Default)]
pub(super) struct RequestSize {
    steps: usize,
    bytes: usize,
}

impl RequestSize {
    /// Adds a part, and returns whether it fits. The first always does.
    pub fn add(&mut self, part: &impl Serialize, steps: usize) -> bool {
        let is_first = self.steps == 0;
        self.steps += steps.max(1);
        self.bytes += serde_json::to_vec(part).map_or(0, |json| json.len());
        is_first || (self.steps <= limits::REPORTED_STEPS && self.bytes <= REQUEST_BYTES)
    }
}

/// A run's item, and where its answer goes. Without an answer, the item is to be sent again.
pub(crate) type StepRequest = (RunSteps, oneshot::Sender<Result<RunStepsResult, JobError>>);

pub(in crate::worker) struct WorkerTransport {
    pub requests: mpsc::Sender<StepRequest>,
    pub lease: watch::Receiver<Lease>,
    pub drain: watch::Receiver<Option<Instant>>,
}

impl StepTransport for WorkerTransport {
    fn send(&self, item: RunSteps) -> BoxFuture<'_, Result<RunStepsResult, JobError>> {
        Box::pin(async move {
            loop {
                let (sender, answer) = oneshot::channel();
                self.requests
                    .send((item.clone(), sender))
                    .await
                    .map_err(|_| JobError::new("the worker has stopped"))?;
                if let Ok(answer) = answer.await {
                    return answer;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
    }

    fn check_may_start(&self) -> Result<(), JobError> {
        let lease = *self.lease.borrow();
        if lease.held_until() <= Instant::now() {
            return Err(JobError::new("the lease has ended"));
        }
        if lease.is_cancelled() || self.drain.borrow().is_some() { Err(park()) } else { Ok(()) }
    }
}

/// Sends the requests of a worker's runs, for as long as it is polled.
pub(in crate::worker) async fn send_steps(
    mut requests: mpsc::Receiver<StepRequest>,
    client: Client,
    worker: String,
    lease: Duration,
    on_error: OnError,
) {
    // Leave time for other nodes before the leases end.
    let limit = (lease / 6).max(MIN_TIMEOUT);
    let mut waiting = Vec::new();
    while requests.recv_many(&mut waiting, limits::REPORTED_STEPS).await > 0 {
        while !waiting.is_empty() {
            let mut size = RequestSize::default();
            let count = waiting.iter().take_while(|(item, _)| size.add(item, item.steps.len())).count();
            let (runs, senders): (Vec<_>, Vec<_>) = waiting.drain(..count).unzip();
            let answers: Vec<_> = match client.store_steps_within(&StepsRequest::new(&worker, runs), limit).await {
                Ok(response) => response.runs.into_iter().map(Ok).collect(),
                Err(error) => {
                    on_error(&error);
                    refusal(&error).map(|refusal| vec![Err(refusal); count]).unwrap_or_default()
                }
            };
            for (sender, answer) in senders.into_iter().zip(answers) {
                // Without an answer, the sender repeats its item.
                match answer.as_ref().ok().and_then(unknown_field) {
                    Some(error) => on_error(&error),
                    None => drop(sender.send(answer)),
                }
            }
        }
    }
}

/// Returns the error of an item that only an upgraded node will take.
fn unknown_field(answer: &RunStepsResult) -> Option<Error> {
    let code = answer.code.as_deref().filter(|&code| code == Code::UnknownField.as_str())?;
    Some(Error::new(ErrorKind::Refused, answer.detail.clone().unwrap_or_default()).with_advice_for(code))
}

/// Returns how a failed call ends its attempts, unless it is to be repeated.
fn refusal(error: &Error) -> Option<JobError> {
    // A token may be replaced in a moment, or the node upgraded.
    let may_be_fixed =
        error.problem().is_some_and(|problem| problem.status == 401 || problem.code == Code::UnknownField.as_str());
    let may_pass = error.is_retryable() || error.kind() == ErrorKind::InvalidAnswer || may_be_fixed;
    (!may_pass).then(|| JobError::new(error.to_string()))
}
