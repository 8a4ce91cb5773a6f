//! A handler's input ([`Job`]).
//!
//! Nothing here calls the cluster: progress and checkpoints wait in a [`PendingUpdate`] for the worker's next
//! heartbeat, and lines in an [`AttemptLog`].

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::api::{BeatRun, ClaimedAttempt, Held, RunReport, StepContext};
use campanile_model::{Json, Labels, OccurrenceId, Part, Ratio, RunId, Timestamp, Token, json, limits};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::job_error::JobError;
use super::lease::Lease;
use super::log::{AttemptLog, JobLog};
use super::steps::Steps;
use crate::error::{Error, ErrorKind, Result};

/// The JSON nesting levels around an output or checkpoint in a request: the body, its list and the list item.
const ENVELOPE_LEVELS: usize = 3;

/// A claimed run, as passed to a handler. Clones refer to the same job, so a handler can pass them to tasks or threads
/// that it spawns.
#[derive(Clone, Debug)]
pub struct Job {
    run: Arc<ClaimedAttempt>,
    details: Arc<Details>,
    cluster_tag: Option<Arc<str>>,
    lease: watch::Receiver<Lease>,
    update: Arc<PendingUpdate>,
    log: Arc<AttemptLog>,
}

#[derive(Debug)]
struct Details {
    has_seen_stop: AtomicBool,
    steps: Option<Steps>,
}

impl Job {
    pub(super) fn new(
        run: ClaimedAttempt,
        cluster_tag: Option<Arc<str>>,
        lease: watch::Receiver<Lease>,
        update: Arc<PendingUpdate>,
        log: Arc<AttemptLog>,
        steps: Option<Steps>,
    ) -> Self {
        let details = Details { has_seen_stop: AtomicBool::new(false), steps };
        Self { run: Arc::new(run), details: Arc::new(details), cluster_tag, lease, update, log }
    }

    /// Returns what the cluster has sent about the run.
    pub fn claimed(&self) -> &ClaimedAttempt {
        &self.run
    }

    /// Returns the run's id.
    pub fn run(&self) -> RunId {
        self.run.run
    }

    /// Returns the attempt's fencing token. Pass it to the systems that the run changes: a system that remembers the
    /// highest token of each run can reject writes from a stale worker.
    pub fn token(&self) -> Token {
        self.run.token
    }

    /// Returns the task's name.
    pub fn task(&self) -> &str {
        &self.run.task
    }

    /// Returns the name of the queue that the run was claimed from.
    pub fn queue(&self) -> &str {
        &self.run.queue
    }

    /// Returns the attempt's number, starting at 1.
    pub fn attempt(&self) -> u32 {
        self.run.attempt
    }

    /// Returns whether the task allows no further attempt if this one fails.
    pub fn is_last_attempt(&self) -> bool {
        self.details.steps.as_ref().map_or(self.run.last_attempt, Steps::is_last_attempt)
    }

    /// Returns the steps of a durable function. Panics if the handler was not registered as durable.
    pub fn steps(&self) -> &Steps {
        self.details.steps.as_ref().expect("only a durable handler has steps")
    }

    /// Returns the run's own labels.
    pub fn labels(&self) -> &Labels {
        &self.run.labels
    }

    /// Returns the time at which the run was due.
    pub fn scheduled_at(&self) -> Timestamp {
        self.run.scheduled_at
    }

    /// Returns the occurrence's id, which is the same for all attempts. Use it as the idempotency key for the run's
    /// side effects.
    pub fn occurrence(&self) -> OccurrenceId {
        self.run.occurrence
    }

    /// Returns the first 8 digits of the cluster's id, which a restore keeps. Add them to the idempotency key if another
    /// cluster's runs change the same system.
    pub fn cluster_tag(&self) -> Option<&str> {
        self.cluster_tag.as_deref()
    }

    /// Returns the `traceparent` (W3C Trace Context) of the request that caused the run, if it had one. Use it as the
    /// parent of the handler's spans and outgoing calls. See [`Client::with_trace`](crate::Client::with_trace).
    pub fn traceparent(&self) -> Option<&str> {
        self.run.traceparent.as_deref()
    }

    /// Returns which part of its parent this run is, if it is a child run of a fan-out.
    pub fn part(&self) -> Option<Part> {
        self.run.part
    }

    /// Returns the attributes of the event that started the run, if any. The event's data is the payload.
    pub fn event(&self) -> Option<&campanile_model::CloudEvent> {
        self.run.event.as_ref()
    }

    /// Returns the workflow step that started the run, if any.
    pub fn workflow(&self) -> Option<&StepContext> {
        self.run.workflow.as_ref()
    }

    /// Deserializes the task's payload, which is `null` if the task has none. Deserialize to [`Json`] to get the
    /// original text, with its numbers unchanged.
    pub fn payload<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_str(self.run.payload.as_ref().map_or("null", Json::as_str))
    }

    /// Deserializes the last checkpoint that an earlier attempt saved, if there is one.
    pub fn checkpoint<T: DeserializeOwned>(&self) -> serde_json::Result<Option<T>> {
        self.run.checkpoint.as_ref().map(|json| serde_json::from_str(json.as_str())).transpose()
    }

    /// Saves a checkpoint for the next attempt, replacing any earlier one. The worker sends it to the cluster
    /// immediately, but this method does not wait for that.
    ///
    /// Fails if the value cannot be serialized as JSON, is larger than 64 KiB, or is nested deeper than 124 levels.
    pub fn save_checkpoint(&self, value: &impl Serialize) -> Result<()> {
        self.update.save(to_json(value, limits::CHECKPOINT_BYTES)?);
        Ok(())
    }

    /// Reports progress as a fraction from 0 to 1. The worker sends changes once a second, and with the run's result.
    pub fn set_progress(&self, done: f64) {
        self.report_progress(done, None);
    }

    /// Like [`Self::set_progress`], with data for a user interface. Fails unless that is at most 1 KiB of JSON.
    pub fn set_progress_with(&self, done: f64, data: &impl Serialize) -> Result<()> {
        self.report_progress(done, Some(to_json(data, limits::PROGRESS_BYTES)?));
        Ok(())
    }

    /// A function that replays its stored steps has reported further progress before.
    fn report_progress(&self, done: f64, data: Option<Json>) {
        if !self.details.steps.as_ref().is_some_and(Steps::is_replaying) {
            self.update.set_progress(done, data);
        }
    }

    /// Adds a line to the attempt's log, which `campanile run logs` and the console show. Never blocks or fails.
    pub fn log(&self, line: impl fmt::Display) {
        self.log.add(false, format!("{line}\n").as_bytes());
    }

    /// Returns a writer for the attempt's log.
    pub fn log_writer(&self) -> JobLog {
        JobLog { log: Some(self.log.clone()), is_error: false }
    }

    /// Returns when the handler will be dropped, as things stand. Work outside of the handler, such as another process,
    /// must have stopped by then.
    pub fn deadline(&self) -> Instant {
        self.lease.borrow().drop_at()
    }

    /// Returns whether the handler goes on if its lease cannot be renewed.
    #[doc(hidden)]
    pub fn outlasts_outages(&self) -> bool {
        self.lease.borrow().outlasts_until.is_some()
    }

    /// Waits until [`deadline`](Self::deadline) or [`is_cancelled`](Self::is_cancelled) may have changed since the last
    /// call.
    pub async fn changed(&mut self) {
        if self.lease.changed().await.is_err() {
            std::future::pending().await
        }
    }

    /// Waits until the handler should stop: the run was cancelled, the worker lost the lease, or the worker is shutting
    /// down. Shortly afterwards, the handler's future is dropped at whichever `await` it has reached.
    pub async fn cancelled(&self) {
        let mut lease = self.lease.clone();
        // An error means that the worker is gone, which is also a reason to stop.
        let _ = lease.wait_for(Lease::is_cancelled).await;
        self.details.has_seen_stop.store(true, Ordering::Relaxed);
    }

    /// Returns whether the handler should stop, including because its lease has expired. Poll this from work that
    /// cannot be dropped, such as a thread.
    pub fn is_cancelled(&self) -> bool {
        let lease = *self.lease.borrow();
        let is_cancelled =
            lease.is_cancelled() || lease.expires_at() <= Instant::now() || self.lease.has_changed().is_err();
        self.details.has_seen_stop.fetch_or(is_cancelled, Ordering::Relaxed);
        is_cancelled
    }

    pub(super) fn has_seen_stop(&self) -> bool {
        self.details.has_seen_stop.load(Ordering::Relaxed)
    }

    /// Keeps the handler from being dropped while the result exists.
    #[cfg(not(madsim))]
    pub(crate) fn keep_running(&self) -> watch::Receiver<()> {
        self.update.threads.subscribe()
    }

    /// Calls a function that blocks, on a thread for such work. Fails if it panics.
    ///
    /// A thread cannot be dropped, so the function should check [`is_cancelled`](Self::is_cancelled). Until it returns,
    /// the handler is not dropped either, and this worker starts no other attempt of the run.
    #[cfg(not(madsim))]
    pub async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> std::result::Result<T, JobError> {
        if self.deadline() <= Instant::now() {
            return Err(JobError::new("the handler was told to stop"));
        }
        let (sender, result) = tokio::sync::oneshot::channel();
        let thread = self.keep_running();
        let span = tracing::Span::current();
        let log = self.log.clone();
        tokio::task::spawn_blocking(move || {
            let work = std::panic::AssertUnwindSafe(|| span.in_scope(|| super::log::CURRENT.sync_scope(log, work)));
            // The thread counts as running until the handler has its result.
            drop(sender.send((std::panic::catch_unwind(work), thread)));
        });
        result.await?.0.map_err(|panic| JobError::panicked(panic.as_ref()))
    }
}

/// The progress and checkpoint of a run, held for the next heartbeat.
#[derive(Debug)]
pub(super) struct PendingUpdate {
    state: Mutex<UpdateState>,
    /// Wakes the worker when there is a checkpoint or progress to send. Several notifications collapse into one.
    changed: Arc<Notify>,
    /// Has a receiver for each blocking call of the handler.
    pub threads: watch::Sender<()>,
}

/// What the cluster has not acknowledged.
#[derive(Debug, Default)]
struct UpdateState {
    progress: Option<Ratio>,
    progress_data: Option<Json>,
    checkpoint: Option<Json>,
}

impl PendingUpdate {
    pub fn new(changed: Arc<Notify>) -> Self {
        Self { state: Mutex::default(), changed, threads: watch::Sender::new(()) }
    }

    fn lock(&self) -> MutexGuard<'_, UpdateState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn save(&self, checkpoint: Json) {
        let is_first = self.lock().checkpoint.replace(checkpoint).is_none();
        if is_first {
            self.changed.notify_one();
        }
    }

    fn set_progress(&self, done: f64, data: Option<Json>) {
        let mut state = self.lock();
        let is_first = state.progress.replace(Ratio((done.clamp(0.0, 1.0) * 1000.0).round() as u32)).is_none();
        state.progress_data = data.or(state.progress_data.take());
        if is_first {
            self.changed.notify_one();
        }
    }

    pub fn has_progress(&self) -> bool {
        self.lock().progress.is_some()
    }

    /// Adds the progress that the cluster may not have to a run's result.
    pub fn add_progress(&self, report: &mut RunReport) {
        let state = self.lock();
        report.progress = state.progress;
        report.progress_data.clone_from(&state.progress_data);
    }

    /// Returns whether there is a checkpoint that the cluster has not acknowledged.
    pub fn has_checkpoint(&self) -> bool {
        self.lock().checkpoint.is_some()
    }

    /// Builds the run's heartbeat item. Includes the checkpoint and the progress's data only if they fit in `budget`
    /// bytes, and subtracts their sizes from `budget`.
    pub fn heartbeat_item(&self, Held { run, token }: Held, budget: &mut usize) -> BeatRun {
        let state = self.lock();
        let mut if_fits = |json: &Option<Json>| {
            let json = json.clone().filter(|json| json.len() <= *budget);
            *budget -= json.as_ref().map_or(0, Json::len);
            json
        };
        let checkpoint = if_fits(&state.checkpoint);
        BeatRun { run, token, progress: state.progress, progress_data: if_fits(&state.progress_data), checkpoint }
    }

    /// Stops sending what this heartbeat item has. Newer values stay pending.
    pub fn clear(&self, sent: &BeatRun) {
        let mut state = self.lock();
        if state.checkpoint == sent.checkpoint {
            state.checkpoint = None;
        }
        if state.progress == sent.progress && state.progress_data == sent.progress_data {
            state.progress = None;
            state.progress_data = None;
        }
    }
}

/// Serializes a value for the cluster, and checks its size and nesting depth.
fn to_json(value: &impl Serialize, max_bytes: usize) -> Result<Json> {
    let invalid = |reason: String| Error::new(ErrorKind::InvalidRequest, reason);
    let json = Json::of(value).map_err(|error| invalid(format!("cannot be serialized as JSON: {error}")))?;
    if json.len() > max_bytes {
        return Err(invalid(format!("too large: {} bytes as JSON, the limit is {max_bytes}", json.len())));
    }
    // The cluster would reject the item that carried it.
    json::check(json.as_str().as_bytes(), json::MAX_DEPTH - ENVELOPE_LEVELS)
        .map_err(|error| invalid(error.to_string()))?;
    Ok(json)
}

/// Converts a handler's return value to the run's output. `()` and other values that serialize to `null` mean no
/// output.
pub(crate) fn to_output(value: &impl Serialize) -> std::result::Result<Option<Json>, JobError> {
    let json = to_json(value, limits::OUTPUT_BYTES)
        .map_err(|error| JobError::unusable_output(format!("invalid output: {}", error.message())))?;
    Ok(Some(json).filter(|json| json.as_str() != "null"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use campanile_model::api::RetryAsked;

    use super::*;

    #[tokio::test]
    async fn the_latest_checkpoint_stays_pending_until_acknowledged() {
        let notify = Arc::new(Notify::new());
        let update = PendingUpdate::new(notify.clone());
        let held = Held { run: RunId(65536), token: Token(1) };
        let json = |text: &str| Json::from_value(&text.into());
        update.save(json("one"));
        assert_eq!(update.heartbeat_item(held, &mut 4).checkpoint, None, "the checkpoint exceeds the budget");
        let mut budget = 100;
        assert_eq!((update.heartbeat_item(held, &mut budget).checkpoint, budget), (Some(json("one")), 95));
        let sent = update.heartbeat_item(held, &mut 100);
        update.save(json("two"));
        update.clear(&sent);
        assert!(update.has_checkpoint(), "the newer checkpoint is still pending");
        update.clear(&update.heartbeat_item(held, &mut 100));
        assert!(!update.has_checkpoint());
        update.save(json("three"));
        notify.notified().await;
        let again = tokio::time::timeout(Duration::from_millis(1), notify.notified()).await;
        assert!(again.is_err(), "notifications collapse into one");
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
        assert_eq!(refused.message, "invalid output: nested deeper than 124 levels");
    }

    #[test]
    fn a_job_error_includes_the_chain_of_causes() {
        let inner = "five".parse::<u32>().unwrap_err();
        let error = Error::new(ErrorKind::InvalidRequest, "not a number").with_source(inner);
        let error: JobError = error.into();
        assert_eq!(error.message, "invalid request: not a number: invalid digit found in string");
    }
}
