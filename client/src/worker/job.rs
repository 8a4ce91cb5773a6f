//! What a handler is given, and what it gives back.
//!
//! Nothing here talks to the cluster: what a handler has to say of its run waits in [`PendingUpdate`] for the worker's next
//! beat.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use campanile_model::api::{BeatRun, ClaimedRun, Held, RetryAsked};
use campanile_model::{Json, Millis, OccurrenceId, Part, Ratio, RunId, Timestamp, Token, json, limits, with_causes};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::lease::Lease;
use crate::error::{Error, ErrorKind, Result};

/// The cluster refuses a longer time until the next attempt.
const MAX_RETRY_DELAY: Millis = Millis::from_days(7);
/// What a run leaves stands so deep in the request that takes it along: in a line, of a list, of the body.
const ENVELOPE_LEVELS: usize = 3;

/// A run that a handler is to do. Clones are the same job, for parts of the handler that run by themselves.
#[derive(Clone, Debug)]
pub struct Job {
    run: Arc<ClaimedRun>,
    lease: watch::Receiver<Lease>,
    update: Arc<PendingUpdate>,
}

impl Job {
    pub(super) fn new(run: ClaimedRun, lease: watch::Receiver<Lease>, update: Arc<PendingUpdate>) -> Self {
        Self { run: Arc::new(run), lease, update }
    }

    pub fn run(&self) -> RunId {
        self.run.run
    }

    /// The attempt's fencing token. Give it to whatever the run changes: who keeps the highest one it has seen of a run
    /// can refuse a worker that comes too late.
    pub fn token(&self) -> Token {
        self.run.token
    }

    /// The task's name.
    pub fn task(&self) -> &str {
        &self.run.task
    }

    pub fn queue(&self) -> &str {
        &self.run.queue
    }

    /// Counted from 1.
    pub fn attempt(&self) -> u32 {
        self.run.attempt
    }

    pub fn scheduled_at(&self) -> Timestamp {
        self.run.scheduled_at
    }

    /// Names the effect that the run is to have, over all attempts: the key under which to remember that it was made.
    pub fn occurrence(&self) -> OccurrenceId {
        self.run.occurrence
    }

    /// That of the request which the run came from (W3C Trace Context), if it had one: the parent of what the handler does, and
    /// of what it asks others for. See [`Client::with_trace`](crate::Client::with_trace).
    pub fn traceparent(&self) -> Option<&str> {
        self.run.traceparent.as_deref()
    }

    /// Which part of another run it is, if it is one.
    pub fn part(&self) -> Option<Part> {
        self.run.part
    }

    /// The task's payload. A task without one has `null`. As a [`Json`] it is the text that came, whatever numbers are in it.
    pub fn payload<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_str(self.run.payload.as_ref().map_or("null", Json::as_str))
    }

    /// What an attempt before this one has saved last.
    pub fn checkpoint<T: DeserializeOwned>(&self) -> serde_json::Result<Option<T>> {
        self.run.checkpoint.as_ref().map(|json| serde_json::from_str(json.as_str())).transpose()
    }

    /// Leaves something for the next attempt, if there has to be one. It goes to the cluster at once, without the
    /// handler waiting for it; of several the last one stays. Fails on what is no JSON, on more than 64 KiB of it, and on
    /// more than 124 arrays and objects in each other.
    pub fn save_checkpoint(&self, value: &impl Serialize) -> Result<()> {
        self.update.save(to_json(value)?);
        Ok(())
    }

    /// Says how much is done, from 0 to 1. It goes with the next beat.
    pub fn set_progress(&self, done: f64) {
        self.update.lock().progress = Some(Ratio((done.clamp(0.0, 1.0) * 1000.0).round() as u32));
    }

    /// Waits until the handler is to stop: the run was cancelled, is not this worker's any more, or the worker shuts
    /// down. A moment later the handler is dropped, wherever it is.
    pub async fn cancelled(&self) {
        let mut lease = self.lease.clone();
        // An error says that the worker is gone, and that is a reason to stop as well.
        let _ = lease.wait_for(Lease::is_cancelled).await;
    }

    /// Whether the handler is to stop, or should have by now: for parts of it that cannot be dropped, such as a thread.
    pub fn is_cancelled(&self) -> bool {
        let lease = *self.lease.borrow();
        lease.is_cancelled() || lease.expires_at() <= Instant::now() || self.lease.has_changed().is_err()
    }
}

/// What a handler has said of its run, until the cluster knows it.
#[derive(Debug)]
pub(super) struct PendingUpdate {
    state: Mutex<UpdateState>,
    /// Calls the worker when there is a checkpoint for the cluster. However often handlers save one, it is one call until it is heard.
    checkpoint_saved: Arc<Notify>,
}

#[derive(Debug, Default)]
struct UpdateState {
    progress: Option<Ratio>,
    checkpoint: Option<Json>,
}

impl PendingUpdate {
    pub fn new(checkpoint_saved: Arc<Notify>) -> Self {
        Self { state: Mutex::default(), checkpoint_saved }
    }

    fn lock(&self) -> MutexGuard<'_, UpdateState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn save(&self, checkpoint: Json) {
        let is_first = self.lock().checkpoint.replace(checkpoint).is_none();
        if is_first {
            self.checkpoint_saved.notify_one();
        }
    }

    /// Whether there is a checkpoint that the cluster does not have yet.
    pub fn has_checkpoint(&self) -> bool {
        self.lock().checkpoint.is_some()
    }

    /// The run's line of a beat, with its checkpoint if that is no longer than what is left of `room`.
    pub fn heartbeat_item(&self, Held { run, token }: Held, budget: &mut usize) -> BeatRun {
        let state = self.lock();
        let checkpoint = state.checkpoint.clone().filter(|checkpoint| checkpoint.len() <= *budget);
        *budget -= checkpoint.as_ref().map_or(0, Json::len);
        BeatRun { run, token, progress: state.progress, checkpoint }
    }

    /// The cluster has this checkpoint. There may be a newer one.
    pub fn clear_checkpoint(&self, checkpoint: &Json) {
        let mut state = self.lock();
        state.checkpoint = state.checkpoint.take().filter(|newer| newer != checkpoint);
    }
}

/// Why a run failed, and when to try it again. Every error becomes one with `?`, and is tried again as the task's
/// policy says.
///
/// ```
/// use std::time::Duration;
/// use campanile_client::JobError;
///
/// let gone = JobError::new("there is no such customer").never();
/// let busy = JobError::new("the mail server is busy").after(Duration::from_secs(60));
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct JobError {
    pub(super) message: String,
    pub(super) retry: RetryAsked,
}

impl JobError {
    /// To be tried again as the task's policy says.
    pub fn new(message: impl Into<String>) -> Self {
        Self { message: message.into(), retry: RetryAsked::Auto }
    }

    /// The same, not to be tried again.
    pub fn never(self) -> Self {
        Self { retry: RetryAsked::Never, ..self }
    }

    /// The same, to be tried again after this time, a week at most, if the task's policy leaves an attempt.
    pub fn after(self, pause: Duration) -> Self {
        Self { retry: RetryAsked::After(Millis::from(pause).min(MAX_RETRY_DELAY)), ..self }
    }

    pub(super) fn panicked(panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref().map(String::as_str));
        Self::new(format!("the handler panicked: {}", text.unwrap_or("it does not say why")))
    }
}

impl fmt::Debug for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (retry: {:?})", self.message, self.retry)
    }
}

impl<E: std::error::Error> From<E> for JobError {
    fn from(error: E) -> Self {
        Self::new(with_causes(&error))
    }
}

/// What a run leaves: an output, or a checkpoint.
fn to_json(value: &impl Serialize) -> Result<Json> {
    let invalid = |reason: String| Error::new(ErrorKind::InvalidRequest, reason);
    let json = Json::of(value).map_err(|error| invalid(format!("it is not JSON: {error}")))?;
    if json.len() > limits::OUTPUT_BYTES {
        return Err(invalid(format!("it has {} bytes as JSON, the limit is {}", json.len(), limits::OUTPUT_BYTES)));
    }
    // The cluster would refuse the line that carried it.
    json::check(json.as_str().as_bytes(), json::MAX_DEPTH - ENVELOPE_LEVELS)
        .map_err(|error| invalid(error.to_string()))?;
    Ok(json)
}

/// What a handler answers, as the cluster keeps it: `()` and other values that are `null` in JSON are no output.
pub(super) fn to_output(value: &impl Serialize) -> std::result::Result<Option<Json>, JobError> {
    // The work is done; another attempt would do it twice.
    let json = to_json(value).map_err(|error| JobError::new(format!("its output: {}", error.message())).never())?;
    Ok(Some(json).filter(|json| json.as_str() != "null"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_latest_checkpoint_stays_pending_until_acknowledged() {
        let notify = Arc::new(Notify::new());
        let update = PendingUpdate::new(notify.clone());
        let held = Held { run: RunId(65536), token: Token(1) };
        let json = |text: &str| Json::from_value(&text.into());
        update.save(json("one"));
        assert_eq!(update.heartbeat_item(held, &mut 4).checkpoint, None, "there is no room for it");
        let mut budget = 100;
        assert_eq!((update.heartbeat_item(held, &mut budget).checkpoint, budget), (Some(json("one")), 95));
        update.save(json("two"));
        update.clear_checkpoint(&json("one"));
        assert!(update.has_checkpoint(), "the newer one");
        update.clear_checkpoint(&json("two"));
        assert!(!update.has_checkpoint());
        update.save(json("three"));
        notify.notified().await;
        let again = tokio::time::timeout(Duration::from_millis(1), notify.notified()).await;
        assert!(again.is_err(), "a worker that is busy is called once");
    }

    #[test]
    fn outputs_are_limited_in_size_and_depth() {
        assert_eq!(to_output(&()), Ok(None));
        assert_eq!(to_output(&None::<u32>), Ok(None));
        assert_eq!(to_output(&[1, 2]), Ok(Some(Json::from_value(&vec![1, 2].into()))));
        let refused = to_output(&"x".repeat(limits::OUTPUT_BYTES)).unwrap_err();
        assert_eq!(refused.retry, RetryAsked::Never);
        let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels)).parse::<Json>().unwrap();
        assert_eq!(to_output(&nested(124)), Ok(Some(nested(124))));
        let refused = to_output(&nested(125)).unwrap_err();
        assert_eq!(refused.message, "its output: nested deeper than 124 levels");
    }

    #[test]
    fn a_job_error_includes_the_chain_of_causes() {
        let inner = "five".parse::<u32>().unwrap_err();
        let error = Error::new(ErrorKind::InvalidRequest, "not a number").with_source(inner);
        let error: JobError = error.into();
        assert_eq!(error.message, "invalid request: not a number: invalid digit found in string");
    }
}
