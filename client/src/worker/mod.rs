//! The worker: claims runs from queues, passes them to handlers, and renews their leases.
//!
//! It must never start a run that another worker may hold, continue a run whose lease has expired unless the cluster
//! allows that, exceed its capacity, or stop because the cluster is unreachable. `lease` computes the timing, `claim`
//! claims runs, `pace` says how many, `attempt` runs one handler, `log` sends what it logs, and `event_loop` drives them
//! all.

mod attempt;
mod claim;
mod event_loop;
mod job;
mod job_error;
mod lease;
mod log;
mod pace;
mod report;
#[cfg(not(madsim))]
mod running;
mod steps;
#[cfg(test)]
mod tests;
mod turns;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::api::{ClaimRequest, ClaimedAttempt};
use campanile_model::{WorkerOrder, limits};
use serde::Serialize;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

pub use job::Job;
#[cfg(not(madsim))]
pub(crate) use job::to_output;
pub use job_error::JobError;
pub use log::JobLog;
#[cfg(not(madsim))]
pub use running::RunningWorker;
pub use steps::{Step, StepFailed, StepTransport, Steps, Wait};

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};

/// How long the lease outlasts the grace period of a run that has timed out, so that the worker can report that.
const REPORT_MARGIN: Duration = Duration::from_secs(2);
const MIN_ADMISSION_INTERVAL: Duration = Duration::from_millis(10);
const MAX_WEIGHT: u32 = 100;

pub(crate) type Handler = Arc<dyn Fn(Job) -> attempt::HandlerFuture + Send + Sync>;
type Admission = Box<dyn Fn(u32) -> std::result::Result<u32, String> + Send + Sync>;
type Spawn = Box<dyn Fn(Pin<Box<dyn Future<Output = ()> + Send>>) + Send + Sync>;
type OnError = Arc<dyn Fn(&Error) + Send + Sync>;
type OnOrder = Box<dyn Fn(WorkerOrder) -> WorkerOrder + Send + Sync>;

/// The runs that a worker's handlers take.
#[doc(hidden)]
#[derive(Clone)]
pub struct JobFilter {
    /// The `handlers` of the worker's claims.
    pub id: Option<String>,
    pub takes: Arc<dyn Fn(&ClaimedAttempt) -> bool + Send + Sync>,
}

/// Claims runs from queues and passes them to handlers, up to its capacity at a time.
///
/// ```no_run
/// # async fn example(client: campanile_client::Client) -> Result<(), campanile_client::Error> {
/// use campanile_client::{Job, Worker};
///
/// let worker = Worker::builder(client, "mailer-1")
///     .capacity(16)
///     .on_queue("mail", |job: Job| async move {
///         let address: String = job.payload()?;
///         println!("sending an email to {address} for {}", job.occurrence());
///         Ok(())
///     })
///     .build()?;
/// let handle = worker.handle();
/// worker.run().await; // returns after `handle.drain(…)`
/// # Ok(())
/// # }
/// ```
///
/// Each handler runs in its own tokio task. If its run is cancelled, or its lease expires because no node is reachable,
/// the handler is dropped at its current `await`; see [`Job::cancelled`]. Tasks that it has spawned keep running unless
/// it stops them.
///
/// Put blocking or CPU-heavy work in [`Job::blocking`], so that it does not delay heartbeats.
pub struct Worker {
    client: Client,
    /// The template for all of this worker's claims.
    claim: ClaimRequest,
    by_task: BTreeMap<String, Handler>,
    by_queue: BTreeMap<String, Handler>,
    /// The tasks whose handlers are durable, each with its changed steps.
    durable: BTreeMap<String, Vec<String>>,
    /// The app whose worker this is. It leaves the runs of other apps alone.
    app: Option<String>,
    /// Empty unless the queues take turns.
    weights: BTreeMap<String, u32>,
    /// Starts the task of a handler.
    spawn: Spawn,
    on_error: OnError,
    on_order: OnOrder,
    /// The filter of the last claim, and the source of later ones.
    filter: Option<(JobFilter, watch::Receiver<JobFilter>)>,
    outlasts_outages: bool,
    grace: Duration,
    /// The function that limits claims, and how often it is called.
    admission: Option<(Admission, Duration)>,
    /// The drain deadline, set once the worker is to stop.
    drain: watch::Sender<Option<Instant>>,
}

impl Worker {
    /// Returns a builder for a worker with this name. No other process may use the name at the same time.
    pub fn builder(client: Client, name: impl Into<String>) -> WorkerBuilder {
        let claim = ClaimRequest { capacity: Some(1), ..ClaimRequest::new(name, Vec::new()) };
        let by_task = BTreeMap::new();
        let by_queue = BTreeMap::new();
        let on_error = Arc::new(|error: &Error| tracing::warn!(%error, "worker error; continuing"));
        let drain = watch::Sender::new(None);
        WorkerBuilder {
            worker: Worker {
                client,
                claim,
                by_task,
                by_queue,
                durable: BTreeMap::new(),
                weights: BTreeMap::new(),
                app: None,
                spawn: Box::new(|handler| drop(tokio::spawn(handler))),
                on_error,
                on_order: Box::new(|order| order),
                filter: None,
                outlasts_outages: false,
                grace: lease::GRACE,
                admission: None,
                drain,
            },
        }
        .grace(lease::GRACE)
    }

    /// Returns a handle that can stop the worker.
    pub fn handle(&self) -> WorkerHandle {
        WorkerHandle { drain: self.drain.clone() }
    }

    /// Processes runs until the worker has drained. Dropping this future earlier drops the handlers, and their runs are
    /// retried when their leases expire.
    pub async fn run(self) {
        let (sender, outbox) = log::LogSender::new();
        let sending = sender.run(self.client.clone(), self.claim.worker.clone(), self.on_error.clone());
        let (step_requests, requests) = mpsc::channel(limits::REPORTED_STEPS);
        let name = self.claim.worker.clone();
        let lease = self.claim.lease.to_std();
        let storing = steps::send_steps(requests, self.client.clone(), name, lease, self.on_error.clone());
        let has_functions = !self.durable.is_empty();
        tokio::select! {
            biased;
            () = event_loop::EventLoop::new(self, outbox, step_requests).run() => {}
            () = sending => {}
            () = storing, if has_functions => {}
        }
    }

    fn capacity(&self) -> u32 {
        self.claim.capacity.unwrap_or(1)
    }

    /// Identifies the worker's set of handlers, unless it has one for every run.
    fn handlers_id(&self) -> Option<String> {
        if let Some((filter, _)) = &self.filter {
            return filter.id.clone();
        }
        let mut hash = DefaultHasher::new();
        let names = self.by_task.keys().chain(self.by_queue.keys()).chain(&self.app).chain(self.durable.keys());
        names.for_each(|name| name.hash(&mut hash));
        let may_decline = self.by_queue.len() < self.claim.queues.len() || !self.durable.is_empty();
        may_decline.then(|| format!("{:016x}", hash.finish()))
    }

    fn handler(&self, run: &ClaimedAttempt) -> Option<Handler> {
        let is_unfit = run.journal.is_some() && !self.durable.contains_key(&run.task);
        let is_filtered = self.filter.as_ref().is_some_and(|(filter, _)| !(filter.takes)(run));
        if is_unfit || is_filtered || (self.app.is_some() && run.app.is_some() && self.app != run.app) {
            return None;
        }
        self.by_task.get(&run.task).or_else(|| self.by_queue.get(&run.queue)).cloned()
    }
}

/// Stops a [`Worker`] gracefully. Created by [`Worker::handle`].
#[derive(Clone, Debug)]
pub struct WorkerHandle {
    drain: watch::Sender<Option<Instant>>,
}

impl WorkerHandle {
    /// Stops claiming runs, and gives the running handlers `within` to finish. [`Worker::run`] returns when the drain
    /// is complete.
    ///
    /// Handlers that miss the deadline are cancelled, and dropped shortly afterwards. Their runs return to their queues
    /// without using up an attempt, except that at-most-once runs fail. Calling `drain` again replaces the deadline.
    pub fn drain(&self, within: Duration) {
        // No attempt can take longer than this.
        let within = within.min(limits::WORK_TIMEOUT_MAX.to_std());
        self.drain.send_replace(Some(Instant::now() + within));
    }
}

/// Builds a [`Worker`]. Created by [`Worker::builder`].
#[must_use]
pub struct WorkerBuilder {
    worker: Worker,
}

impl WorkerBuilder {
    /// Claims from this queue, and passes its runs to `handler`, unless their task has its own handler (see
    /// [`on_task`](Self::on_task)).
    ///
    /// The handler's return value is stored as the run's output; `()` means no output.
    pub fn on_queue<F, W, T>(mut self, queue: impl Into<String>, handler: F) -> Self
    where
        F: Fn(Job) -> W + Send + Sync + 'static,
        W: Future<Output = std::result::Result<T, JobError>> + Send + 'static,
        T: Serialize + 'static,
    {
        let queue = queue.into();
        self.worker.by_queue.insert(queue.clone(), to_handler(handler));
        self.queues([queue])
    }

    /// Passes the runs of this task to `handler`. The worker must also claim from the task's queue: see
    /// [`queues`](Self::queues). A run for which the worker has no handler is left to other workers.
    pub fn on_task<F, W, T>(mut self, task: impl Into<String>, handler: F) -> Self
    where
        F: Fn(Job) -> W + Send + Sync + 'static,
        W: Future<Output = std::result::Result<T, JobError>> + Send + 'static,
        T: Serialize + 'static,
    {
        let task = task.into();
        self.worker.durable.remove(&task);
        self.worker.by_task.insert(task, to_handler(handler));
        self
    }

    /// Like [`on_task`](Self::on_task), for a durable function: the handler has [`Job::steps`], and the task needs
    /// `durable`. `changed` names the steps that were inserted, removed or given another input while runs were live.
    pub fn on_durable_task<F, W, T>(mut self, task: impl Into<String>, changed: &[&str], handler: F) -> Self
    where
        F: Fn(Job) -> W + Send + Sync + 'static,
        W: Future<Output = std::result::Result<T, JobError>> + Send + 'static,
        T: Serialize + 'static,
    {
        let task = task.into();
        self.worker.by_task.insert(task.clone(), to_function(to_handler(handler)));
        self.with_steps(task, changed.iter().copied().map(String::from).collect())
    }

    /// Gives steps to the jobs of a task, whose handler must call one from [`to_function`].
    pub(crate) fn with_steps(mut self, task: String, changed: Vec<String>) -> Self {
        self.worker.durable.insert(task, changed);
        self
    }

    #[cfg(not(madsim))]
    pub(crate) fn for_app(mut self, name: &str) -> Self {
        self.worker.app = Some(name.to_owned());
        self
    }

    /// Adds queues to claim from. Queues are checked in the order in which they were added. A queue that does not exist
    /// is skipped, and tried again about half a minute later.
    pub fn queues(mut self, queues: impl IntoIterator<Item = impl Into<String>>) -> Self {
        for queue in queues.into_iter().map(Into::into) {
            if !self.worker.claim.queues.contains(&queue) {
                self.worker.claim.queues.push(queue);
            }
        }
        self
    }

    /// Claims from this queue, and makes all queues take turns: each is first for a share of the runs that follows its
    /// weight, from 1 to 100. The other queues have the weight 1.
    pub fn weight(mut self, queue: impl Into<String>, weight: u32) -> Self {
        let queue = queue.into();
        self.worker.weights.insert(queue.clone(), weight);
        self.queues([queue])
    }

    /// Sets how many runs the worker processes at a time. It never claims more than it has free slots for. Default: 1.
    pub fn capacity(mut self, runs: u32) -> Self {
        self.worker.claim.capacity = Some(runs);
        self
    }

    /// Sets how long the worker keeps a run without a successful heartbeat. Default: 30 s; maximum: 1 minute.
    ///
    /// After this time, the runs of a crashed worker go to another worker, and a worker that cannot reach any node
    /// drops its handlers.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.worker.claim.lease = lease.into();
        self
    }

    /// Sets how long a cancelled handler has to end before it is dropped: at most an hour, and never past its lease.
    /// Default: 2 s.
    ///
    /// A handler is also cancelled at its run's timeout. The lease then lasts until the handler has ended or is hung, so
    /// that no retry runs beside it.
    pub fn grace(mut self, grace: Duration) -> Self {
        let grace = grace.min(limits::CANCEL_GRACE_MAX.to_std());
        let held_for = grace.max(event_loop::HUNG_AFTER) + REPORT_MARGIN;
        self.worker.claim.grace = Some(limits::CANCEL_GRACE_MAX.min(held_for.into()));
        self.worker.grace = grace;
        self
    }

    /// Limits claims by a function, such as one that measures the machine's load. It is called at this interval with
    /// the number of runs in progress. It returns how many there may be, or a short reason for claiming none, which
    /// `campanile worker list` and `campanile run why` show.
    pub fn admission(
        mut self,
        interval: Duration,
        room: impl Fn(u32) -> std::result::Result<u32, String> + Send + Sync + 'static,
    ) -> Self {
        self.worker.admission = Some((Box::new(room), interval.max(MIN_ADMISSION_INTERVAL)));
        self
    }

    /// Adds a label, which is shown with the worker. The worker gets runs of tasks whose label selector it matches, and
    /// of tasks without a selector.
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.worker.claim.labels.insert(key.into(), value.into());
        self
    }

    /// Sets the zone that the worker runs in, which is shown with the worker.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.worker.claim.zone = Some(zone.into());
        self
    }

    /// Sets the version of the worker's program, which is shown with the worker.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.worker.claim.version = Some(version.into());
        self
    }

    /// Sets a callback for failed calls and for results that the cluster rejected, for example because they came too
    /// late. The worker recovers by itself, so the callback only needs to log. By default, errors are logged as
    /// `tracing` warnings.
    pub fn on_error(mut self, on_error: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        self.worker.on_error = Arc::new(on_error);
        self
    }

    /// Leaves the runs that the latest filter does not take to other workers.
    #[doc(hidden)]
    pub fn filter(mut self, mut filters: watch::Receiver<JobFilter>) -> Self {
        let filter = filters.borrow_and_update().clone();
        self.worker.filter = Some((filter, filters));
        self
    }

    /// Sets a function that gets the operator's order after each claim, and returns the one to follow.
    #[doc(hidden)]
    pub fn on_order(mut self, on_order: impl Fn(WorkerOrder) -> WorkerOrder + Send + Sync + 'static) -> Self {
        self.worker.on_order = Box::new(on_order);
        self
    }

    /// Where the cluster allows it, lets handlers go on past their leases until their timeouts, and sends their results
    /// until they are answered.
    #[doc(hidden)]
    pub fn outlast_outages(mut self, outlasts: bool) -> Self {
        self.worker.outlasts_outages = outlasts;
        self
    }

    /// Builds the worker. Fails if the number of queues, the capacity or the lease is out of range; at least one queue
    /// is required.
    pub fn build(self) -> Result<Worker> {
        let ClaimRequest { queues, lease, .. } = &self.worker.claim;
        let capacity = self.worker.capacity();
        let lease = *lease;
        // The cluster accepts longer leases, but shortens them to this maximum.
        let leases = limits::LEASE_MIN..=limits::WORKER_LOST_AFTER;
        let message = if queues.is_empty() || queues.len() > limits::CLAIM_QUEUES {
            format!("a worker needs 1 to {} queues, got {}", limits::CLAIM_QUEUES, queues.len())
        } else if !(1..=limits::CLAIM_RUNS).contains(&capacity) {
            format!("a worker's capacity must be from 1 to {}, got {capacity}", limits::CLAIM_RUNS)
        } else if let Some(weight) = self.worker.weights.values().find(|weight| !(1..=MAX_WEIGHT).contains(*weight)) {
            format!("a queue's weight must be from 1 to {MAX_WEIGHT}, got {weight}")
        } else if !leases.contains(&lease) {
            format!("a worker's lease must be from {} to {}, got {lease}", leases.start(), leases.end())
        } else {
            return Ok(self.worker);
        };
        Err(Error::new(ErrorKind::InvalidRequest, message))
    }
}

/// Makes a handler run on its job's journal.
pub(crate) fn to_function(handler: Handler) -> Handler {
    Arc::new(move |job| {
        let handler = handler.clone();
        let steps = job.steps().clone();
        Box::pin(async move { steps.drive(async move { handler(job).await }).await })
    })
}

fn to_handler<F, W, T>(handler: F) -> Handler
where
    F: Fn(Job) -> W + Send + Sync + 'static,
    W: Future<Output = std::result::Result<T, JobError>> + Send + 'static,
    T: Serialize + 'static,
{
    Arc::new(move |job| {
        let work = handler(job);
        Box::pin(async move { job::to_output(&work.await?) })
    })
}
