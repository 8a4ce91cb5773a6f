//! Functions of the service that embeds a node, by name. A run with the target `handler` calls one.

use std::collections::BTreeMap;
use std::error::Error;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::{Json, OccurrenceId, Origin, Part, RunId, TaskId, Timestamp, Token, with_causes};
use futures::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};

/// What a handler is told beside its payload.
#[derive(Clone, Debug)]
pub struct HandlerContext {
    pub run: RunId,
    /// The task's name.
    pub task: String,
    /// From 1.
    pub attempt: u32,
    /// Higher than that of every earlier attempt of the run: compare it where the effect is made.
    pub token: Token,
    /// Names the effect that the run is to have, over all attempts.
    pub occurrence: OccurrenceId,
    pub scheduled_at: Timestamp,
    /// Which part of another run it is, if it is one.
    pub part: Option<Part>,
    pub(super) cancel_rx: watch::Receiver<bool>,
}

impl HandlerContext {
    /// Of an attempt that no log knows, for tests that try a handler by itself; and by what it is cancelled.
    pub fn alone(task: &str, scheduled_at: Timestamp) -> (Self, watch::Sender<bool>) {
        let (cancel_tx, cancel_rx) = watch::channel(false);
        let occurrence = OccurrenceId { task: TaskId(1), scheduled_at, origin: Origin::Schedule };
        let (run, task, attempt, token) = (RunId(1), task.to_owned(), 1, Token(1));
        (Self { run, task, attempt, token, occurrence, scheduled_at, part: None, cancel_rx }, cancel_tx)
    }

    /// Ends when the run is cancelled, takes too long, or is not this node's any more, or when the node is about to stop.
    /// A handler that goes on is dropped a little later, at its next `await`.
    pub async fn cancelled(&mut self) {
        // An error says that nobody waits for it any more.
        let _ = self.cancel_rx.wait_for(|cancelled| *cancelled).await;
    }

    pub fn is_cancelled(&self) -> bool {
        *self.cancel_rx.borrow()
    }
}

/// Why a handler did not do its work. Every error becomes one with `?`, and so does a text: another attempt may do better.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandlerError {
    /// Another attempt may do better.
    Failed(String),
    /// Another attempt would fail the same way.
    Refused(String),
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for HandlerError {
    fn from(error: E) -> Self {
        let error: Box<dyn Error + Send + Sync> = error.into();
        Self::Failed(with_causes(&*error))
    }
}

pub(super) type Handler =
    Arc<dyn Fn(HandlerContext, Option<Json>) -> BoxFuture<'static, Result<Option<Json>, HandlerError>> + Send + Sync>;

/// The handlers of a node. Clones are the same.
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

    /// Has runs with this name call a function, from now on. A payload that does not read as `P` fails the run for good. What
    /// the function answers is kept as the run's output.
    pub fn register<P, T, F, Fut>(&self, name: impl Into<String>, function: F)
    where
        P: DeserializeOwned,
        T: Serialize,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, HandlerError>> + Send + 'static,
    {
        let call = move |context: HandlerContext, payload: Option<Json>| {
            let text = payload.as_ref().map_or("null", |json| json.as_str());
            let started = serde_json::from_str(text).map(|payload| function(context, payload));
            let future: BoxFuture<'static, _> = Box::pin(async move {
                let started = started.map_err(|error| HandlerError::Refused(format!("the payload: {error}")))?;
                let output = Json::of(&started.await?)?;
                Ok(Some(output).filter(|output| output.as_str() != "null"))
            });
            future
        };
        self.lock().insert(name.into(), Arc::new(call));
        self.0.changed.notify_one();
    }

    pub fn contains(&self, name: &str) -> bool {
        self.lock().contains_key(name)
    }

    pub(super) fn get(&self, name: &str) -> Option<Handler> {
        self.lock().get(name).cloned()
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
