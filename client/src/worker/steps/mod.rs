//! Durable functions, for workers and for embedded handlers.
//!
//! No step may start after the function has begun to stop, or before the failures that the code has seen are stored.

mod journal;
mod step;
mod transport;

use std::fmt;
use std::mem::take;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use campanile_model::api::{ClaimedJournal, FailureKind, Held, RetryAsked, RunSteps, StepReport};
use campanile_model::{RunId, limits, stopped, text};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::job_error::JobError;
use journal::{Journal, misuse, park};
use step::{AskedStep, Body};
pub use step::{Step, StepFailed, Wait};
use transport::RequestSize;
pub use transport::StepTransport;
pub(super) use transport::{StepRequest, WorkerTransport, send_steps};

/// How many bodies of one `all` run at a time.
const PARALLEL_BODIES: usize = 32;
const ANNOUNCEMENT: &str = "an attempt was lost, and may have sent it";

/// The steps of a durable function. At every claim the handler runs from the top, and stored steps return their results.
///
/// When the run must wait, or its attempt fails, an operation does not return: the handler is dropped at that `await`.
/// So await each operation to its end, one at a time, and in the handler's own task.
#[derive(Clone)]
pub struct Steps(Arc<Shared>);

struct Shared {
    held: Held,
    transport: Box<dyn StepTransport>,
    journal: Mutex<Journal>,
    /// How the attempt ends, whatever the handler does.
    stop: OnceLock<JobError>,
    stopped: Notify,
    /// A body has run, and the cluster has not confirmed its outcome.
    has_unstored: AtomicBool,
    /// See [`Steps::is_replaying`].
    is_replaying: Arc<AtomicBool>,
}

impl fmt::Debug for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Steps").field("run", &self.0.held.run).finish_non_exhaustive()
    }
}

impl Steps {
    /// Calls `body(input, key)`, unless its result is stored. Until then it may repeat, under the same idempotency key.
    ///
    /// A permanent error of the body is a [`StepFailed`]. Any other error, or a panic, fails the attempt.
    pub async fn run<T, I, E, F>(
        &self,
        name: impl Into<String>,
        input: I,
        body: impl FnOnce(I, String) -> F + Send,
    ) -> Result<T, StepFailed>
    where
        T: Serialize + DeserializeOwned,
        I: Serialize + Send,
        E: Into<JobError>,
        F: Future<Output = Result<T, E>> + Send,
    {
        self.one(Step::run(name, input, body)).await
    }

    /// Waits for a time, without holding a worker.
    pub async fn sleep(&self, name: impl Into<String>, length: Duration) {
        if let Err(failure) = self.one::<()>(Step::sleep(name.into(), length)).await {
            self.halt(failure.into()).await
        }
    }

    /// Waits for a signal, and returns its output. Fails if the step is rejected, or times out.
    pub async fn wait<T: DeserializeOwned>(&self, name: impl Into<String>, wait: Wait) -> Result<T, StepFailed> {
        self.one(Step::wait(name.into(), wait)).await
    }

    /// Runs a task of `durable.calls`, and returns its output. Fails if that run fails or is cancelled.
    pub async fn call<T: DeserializeOwned>(
        &self,
        name: impl Into<String>,
        task: &str,
        payload: impl Serialize,
    ) -> Result<T, StepFailed> {
        self.one(Step::call(name, task, payload)).await
    }

    /// Does bodies and calls in parallel, up to 32 bodies at a time. When all have ended, returns their results in
    /// order, or the first failure.
    pub fn all<'a, T: DeserializeOwned + 'a>(
        &'a self,
        steps: impl IntoIterator<Item = Step<'a, T>>,
    ) -> BoxFuture<'a, Result<Vec<T>, StepFailed>> {
        // A future that held the iterator would not be `Send` with closures that take references.
        Box::pin(self.operate(steps.into_iter().map(|step| step.asked).collect()))
    }

    pub(crate) async fn one<T: DeserializeOwned>(&self, step: Step<'_, T>) -> Result<T, StepFailed> {
        Ok(self.operate::<T>(vec![step.asked]).await?.remove(0))
    }

    /// Returns the id of the function that its retries keep. Put this one into links, and send signals to it.
    pub fn first_run(&self) -> RunId {
        self.journal().claimed.first_run.unwrap_or(self.0.held.run)
    }

    /// Fails if the run has no journal.
    #[doc(hidden)]
    pub fn new(
        held: Held,
        claimed: Option<ClaimedJournal>,
        changed: Vec<String>,
        transport: Box<dyn StepTransport>,
    ) -> Result<Self, JobError> {
        let problem = "the handler is durable, but its task is not durable: sync the app, or add `durable` to the task";
        let journal = Mutex::new(Journal::new(claimed.ok_or_else(|| JobError::new(problem))?, changed));
        Ok(Self(Arc::new(Shared {
            held,
            transport,
            journal,
            stop: OnceLock::new(),
            stopped: Notify::new(),
            has_unstored: AtomicBool::new(false),
            is_replaying: Arc::default(),
        })))
    }

    /// Reads the journal, and then runs the handler until it ends or must stop.
    #[doc(hidden)]
    pub async fn drive<T>(&self, handler: impl Future<Output = Result<T, JobError>>) -> Result<T, JobError> {
        self.load().await.map_err(|stop| self.note_stop(stop))?;
        let result = tokio::select! {
            biased;
            () = self.0.stopped.notified() => Err(park()),
            result = handler => result,
        };
        self.0.is_replaying.store(false, Ordering::Relaxed);
        self.check_stop()?;
        let output = result.map_err(|error| {
            // `?` keeps only an error's text.
            let has_escaped = self.journal().raised.iter().any(|failure| error.message.contains(&failure.to_string()));
            if has_escaped && error.retry == RetryAsked::Auto { error.never() } else { error }
        })?;
        self.journal().check_may_succeed().map_err(|stop| self.note_stop(stop))?;
        self.store_failures().await.map_err(|stop| self.note_stop(stop))?;
        Ok(output)
    }

    /// Fails with the reason for which the function has stopped, if it has.
    pub(super) fn check_stop(&self) -> Result<(), JobError> {
        self.0.stop.get().cloned().map_or(Ok(()), Err)
    }

    /// Returns whether the code has yet to reach a stored step. It has then logged the same lines before.
    #[doc(hidden)]
    pub fn is_replaying(&self) -> bool {
        self.0.is_replaying.load(Ordering::Relaxed)
    }

    pub(super) fn replay_flag(&self) -> Arc<AtomicBool> {
        self.0.is_replaying.clone()
    }

    pub(super) fn is_last_attempt(&self) -> bool {
        self.journal().claimed.attempts_left == 0
    }

    fn journal(&self) -> MutexGuard<'_, Journal> {
        self.0.journal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keeps the first reason to stop.
    fn note_stop(&self, stop: JobError) -> JobError {
        let noted = |note: &str, failure| JobError { message: format!("{note}: {}", stop.message), failure, ..stop };
        let stop = if self.0.has_unstored.load(Ordering::Relaxed) {
            noted(stopped::UNSTORED, FailureKind::Unknown)
        } else if stop.is_permanent() {
            noted(stopped::FOR_GOOD, FailureKind::Stopped)
        } else {
            stop
        };
        self.0.stop.get_or_init(|| stop).clone()
    }

    async fn halt<T>(&self, stop: JobError) -> T {
        self.note_stop(stop);
        self.0.stopped.notify_one();
        std::future::pending().await
    }

    async fn load(&self) -> Result<(), JobError> {
        let Held { run, token } = self.0.held;
        let mut next = (self.journal().claimed.rows > 0).then_some(0);
        while let Some(after) = next {
            let answer = self.0.transport.send(RunSteps::read(run, token, after)).await?;
            next = self.journal().on_answer(answer)?;
        }
        self.journal().is_loaded = true;
        self.0.is_replaying.store(self.journal().has_steps_to_replay(), Ordering::Relaxed);
        Ok(())
    }

    async fn operate<T: DeserializeOwned>(&self, steps: Vec<AskedStep<'_>>) -> Result<Vec<T>, StepFailed> {
        assert!(self.journal().is_loaded, "only the handler can use steps, and middleware cannot");
        let names: Vec<String> = steps.iter().map(|step| step.report.step.clone()).collect();
        let acted = self.act(steps).await;
        let stop = match acted.and_then(|()| self.journal().end(&names)) {
            Ok(result) => return result,
            Err(stop) => stop,
        };
        self.halt(stop).await
    }

    /// Does those of the steps that are new.
    async fn act(&self, steps: Vec<AskedStep<'_>>) -> Result<(), JobError> {
        self.check_stop()?;
        let new = self.journal().begin(steps)?;
        let is_replaying = new.is_empty() && self.journal().has_steps_to_replay();
        self.0.is_replaying.fetch_and(is_replaying, Ordering::Relaxed);
        if new.is_empty() {
            return Ok(());
        }
        self.journal().check_room(&new)?;
        new.iter().try_for_each(|step| self.check_may_start(&step.report.step))?;
        self.store_failures().await?;
        let mut reports = Vec::new();
        let mut bodies = Vec::new();
        for AskedStep { mut report, body, .. } in new {
            if let Some(body) = body {
                bodies.push(self.run_body(report.clone(), body).boxed());
                if !self.journal().claimed.announce {
                    continue;
                }
                report.doubt = Some(ANNOUNCEMENT.to_owned());
            }
            reports.push(report);
        }
        // Any other write ends the node's doubt about the lost attempt, so the announcements come first.
        reports.sort_by_key(|report| report.doubt.is_none());
        self.store(reports).await?;
        let running = futures::stream::iter(bodies).buffer_unordered(PARALLEL_BODIES).collect::<Vec<_>>().boxed();
        let stops = running.await.into_iter().filter_map(Result::err);
        // A failed run wins over a failed attempt, and that over a release.
        stops.min_by_key(|stop| (stop.is_release, !stop.is_permanent())).map_or_else(|| self.check_stop(), Err)
    }

    fn check_may_start(&self, name: &str) -> Result<(), JobError> {
        self.check_stop()?;
        self.0.transport.check_may_start()?;
        self.journal().check_may_start(name)
    }

    /// Runs a body, and stores what became of it.
    async fn run_body(&self, mut report: StepReport, body: Body<'_>) -> Result<(), JobError> {
        // The answer to an announcement can be final.
        if self.journal().is_stored(&report.step) {
            return Ok(());
        }
        self.check_may_start(&report.step)?;
        let started_at = Instant::now();
        let result = AssertUnwindSafe(body(report.key.clone())).catch_unwind().await;
        report.took = Some(started_at.elapsed().into());
        let stop = match result.unwrap_or_else(|panic| Err(JobError::panicked(panic.as_ref()))) {
            Ok(Ok(output)) => {
                report.output = Some(output);
                None
            }
            Ok(Err(problem)) => Some(misuse(&report.step, report.doubt.insert(format!("its result {problem}")))),
            Err(error) if error.is_permanent() => {
                self.journal().on_failure(report, text::shorten(error.message, limits::ERROR_BYTES));
                return Ok(());
            }
            Err(error) => {
                report.doubt = Some(text::shorten(error.message.clone(), limits::ERROR_BYTES));
                Some(naming(&report.step, error))
            }
        };
        let stored = self.store(vec![report]).await;
        self.0.has_unstored.fetch_or(stored.is_err(), Ordering::Relaxed);
        stop.map_or(stored, Err)
    }

    async fn store_failures(&self) -> Result<(), JobError> {
        let failures = take(&mut self.journal().unhandled);
        self.store(failures).await
    }

    async fn store(&self, mut reports: Vec<StepReport>) -> Result<(), JobError> {
        let Held { run, token } = self.0.held;
        while !reports.is_empty() {
            let first = reports[0].step.clone();
            let mut size = RequestSize::default();
            let count = reports.iter().take_while(|report| size.add(report, 1)).count();
            let item = RunSteps::store(run, token, reports.drain(..count).collect());
            let answer = self.0.transport.send(item).await.map_err(|error| naming(&first, error))?;
            self.journal().on_answer(answer)?;
        }
        Ok(())
    }
}

fn naming(step: &str, error: JobError) -> JobError {
    JobError { message: format!("step {step:?}: {}", error.message), ..error }
}
