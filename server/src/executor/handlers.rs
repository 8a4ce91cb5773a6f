//! The registry of handlers: named functions of the service that embeds a node. A run with a `handler` target calls
//! one.

use std::collections::BTreeMap;
use std::error::Error;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use campanile_client::{JobError, Steps};
use campanile_model::{
    Completion, Json, Millis, OccurrenceId, Origin, Part, RunId, TaskId, Timestamp, Token, unanswered, with_causes,
};
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};

use crate::executor::output::HandlerLog;

const MAX_RELEASE_DELAY: Millis = Millis::from_days(7);

/// Information about the current attempt, passed to a handler with its payload.
#[derive(Clone, Debug)]
pub struct HandlerContext {
    pub run: RunId,
    /// The task's name.
    pub task: String,
    /// The attempt number, starting at 1.
    pub attempt: u32,
    /// The fencing token, higher than that of every earlier attempt of the run. Check it where the side effect is made.
    pub token: Token,
    /// Identifies the occurrence. It is the same for all attempts, so it can serve as an idempotency key.
    pub occurrence: OccurrenceId,
    pub scheduled_at: Timestamp,
    /// This run's position in a fan-out, if it is a child run.
    pub part: Option<Part>,
    /// The workflow step that started the run.
    pub workflow: Option<campanile_model::api::StepContext>,
    /// The attributes of the event that started the run, or the run that this one descends from.
    pub event: Option<campanile_model::CloudEvent>,
    pub(super) cancel_rx: watch::Receiver<bool>,
    pub(super) log: Option<Arc<HandlerLog>>,
    /// How the handler has given its run back, which its error cannot say.
    pub(super) released: Arc<OnceLock<Completion>>,
    pub(super) steps: Option<Steps>,
}

impl HandlerContext {
    /// Creates a context for testing a handler without a cluster. Send `true` on the returned sender to cancel the
    /// attempt.
    pub fn alone(task: &str, scheduled_at: Timestamp) -> (Self, watch::Sender<bool>) {
        let (cancel_tx, cancel_rx) = watch::channel(false);
        let occurrence = OccurrenceId { task: TaskId(1), scheduled_at, origin: Origin::Schedule };
        let run = RunId(1);
        let task = task.to_owned();
        let attempt = 1;
        let token = Token(1);
        (
            Self {
                run,
                task,
                attempt,
                token,
                occurrence,
                scheduled_at,
                part: None,
                workflow: None,
                event: None,
                cancel_rx,
                log: None,
                released: Arc::default(),
                steps: None,
            },
            cancel_tx,
        )
    }

    /// Resolves when the run is cancelled or times out, when this node loses its lease, or when the node is about to
    /// stop. A handler that keeps running is dropped shortly afterwards, at its next `await`.
    pub async fn cancelled(&mut self) {
        // An error means that the executor has abandoned the attempt.
        let _ = self.cancel_rx.wait_for(|cancelled| *cancelled).await;
    }

    /// Adds a line to the attempt's log, which `campanile run logs` and the console show.
    pub fn log(&self, line: impl std::fmt::Display) {
        if self.steps.as_ref().is_some_and(Steps::is_replaying) {
            return;
        }
        self.log.iter().for_each(|log| log.add(format!("{line}\n").as_bytes()));
    }

    /// Returns the error with which a handler gives its run back, for example when the node shuts down. The run can start
    /// again after the delay, at most a week, and no attempt is counted. An at-most-once run fails instead, and an
    /// attempt that has timed out still counts.
    #[must_use = "the handler must return it"]
    pub fn release(&self, delay: Duration) -> HandlerError {
        // A delay tells the log that the run has started.
        self.released.get_or_init(|| Completion::Postponed(Millis::from(delay).clamp(Millis(1), MAX_RELEASE_DELAY)));
        if self.steps.is_some() {
            // A step that ends with this error shows its text.
            return HandlerError::Failed("released".to_owned());
        }
        HandlerError::Failed("the handler released a run that may start only once".to_owned())
    }

    /// Returns the steps of a durable function. Panics if the handler was not registered as durable.
    pub fn steps(&self) -> &Steps {
        self.steps.as_ref().expect("only a durable handler has steps")
    }

    pub fn is_cancelled(&self) -> bool {
        *self.cancel_rx.borrow()
    }
}

/// Why a handler failed. `?` converts any error or string to [`HandlerError::Failed`], which allows a retry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandlerError {
    /// The attempt failed, and a retry may succeed.
    Failed(String),
    /// The attempt failed permanently. The run is not retried.
    Refused(String),
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for HandlerError {
    fn from(error: E) -> Self {
        let error: Box<dyn Error + Send + Sync> = error.into();
        Self::Failed(with_causes(&*error))
    }
}

impl From<HandlerError> for JobError {
    fn from(error: HandlerError) -> Self {
        match error {
            HandlerError::Failed(message) => Self::new(message),
            HandlerError::Refused(message) => Self::new(message).never(),
        }
    }
}

#[derive(Clone)]
pub(super) struct Handler {
    pub call: HandlerFn,
    /// The changed steps, if the handler is durable.
    pub durable: Option<Vec<String>>,
}

type HandlerFn =
    Arc<dyn Fn(HandlerContext, Option<Json>) -> BoxFuture<'static, Result<Option<Json>, JobError>> + Send + Sync>;

/// The handlers of a node. Clones share one registry.
#[derive(Clone, Default)]
pub struct Handlers(Arc<Shared>);

#[derive(Default)]
struct Shared {
    by_name: Mutex<BTreeMap<String, Handler>>,
    changed: Notify,
}

impl Handlers {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Handler>> {
        self.0.by_name.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers `function` as the handler for `name`, effective at once. A payload that does not deserialize as `P`
    /// fails the run permanently. The function's result is stored as the run's output.
    pub fn register<P, T, F, Fut>(&self, name: impl Into<String>, function: F)
    where
        P: DeserializeOwned,
        T: Serialize,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, HandlerError>> + Send + 'static,
    {
        self.register_with(name, None, function);
    }

    /// Like [`Self::register`]. With `durable`, which names its changed steps, the handler is a durable function.
    #[doc(hidden)]
    pub fn register_with<P, T, E, F, Fut>(&self, name: impl Into<String>, durable: Option<&[&str]>, function: F)
    where
        P: DeserializeOwned,
        T: Serialize,
        E: Into<JobError>,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, E>> + Send + 'static,
    {
        let call = move |context: HandlerContext, payload: Option<Json>| {
            let text = payload.as_ref().map_or("null", |json| json.as_str());
            let started = serde_json::from_str(text).map(|payload| function(context, payload));
            let future: BoxFuture<'static, _> = Box::pin(async move {
                let started = started
                    .map_err(|error| JobError::new(format!("cannot deserialize the payload: {error}")).never())?;
                let output = Json::of(&started.await.map_err(Into::into)?).map_err(|error| {
                    JobError::unusable_output(format!("{} no JSON form: {error}", unanswered::LARGE_OUTPUT))
                })?;
                Ok(Some(output).filter(|output| output.as_str() != "null"))
            });
            future
        };
        let durable = durable.map(|changed| changed.iter().copied().map(String::from).collect());
        self.lock().insert(name.into(), Handler { call: Arc::new(call), durable });
        self.0.changed.notify_one();
    }

    pub fn contains(&self, name: &str) -> bool {
        self.lock().contains_key(name)
    }

    pub(super) fn get(&self, name: &str) -> Option<Handler> {
        self.lock().get(name).cloned()
    }

    pub(super) fn is_durable(&self, name: &str) -> bool {
        self.lock().get(name).is_some_and(|handler| handler.durable.is_some())
    }

    pub(super) async fn changed(&self) {
        self.0.changed.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("no such order")]
    struct NoOrder(#[source] std::num::ParseIntError);

    #[test]
    fn errors_and_strings_convert_to_retryable_failures() {
        let order = |text: &str| text.parse::<u32>().map_err(NoOrder);
        let works = || -> Result<u32, HandlerError> { Ok(order("5")? + order("five")?) };
        let failed = |text: &str| Err(HandlerError::Failed(text.to_owned()));
        assert_eq!(works(), failed("no such order: invalid digit found in string"));
        let gives_up = || -> Result<(), HandlerError> { Err("nobody is there".into()) };
        assert_eq!(gives_up().map(|()| 0), failed("nobody is there"));
    }
}
