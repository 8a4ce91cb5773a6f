//! The worker: claims runs from queues, has handlers do them, and keeps their leases.
//!
//! What its parts must never do: begin a run that may be another's, go on with one whose lease is over, hold more runs
//! than there are places, or stop because the cluster does not answer. `lease` is the arithmetic, `take` a claim,
//! `attempt` a handler at work, `rounds` the loop that has them all.

mod attempt;
mod claim;
mod event_loop;
mod job;
mod lease;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use campanile_model::api::{ClaimRequest, ClaimedRun};
use campanile_model::limits;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::Instant;

pub use job::{Job, JobError};

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};

type Handler = Arc<dyn Fn(Job) -> attempt::HandlerFuture + Send + Sync>;
type OnError = Arc<dyn Fn(&Error) + Send + Sync>;

/// Does the runs of queues, a bounded number at one time.
///
/// ```no_run
/// # async fn example(client: campanile_client::Client) -> Result<(), campanile_client::Error> {
/// use campanile_client::{Job, Worker};
///
/// let worker = Worker::builder(client, "mailer-1")
///     .capacity(16)
///     .on_queue("mail", |job: Job| async move {
///         let address: String = job.payload()?;
///         println!("a mail to {address}, the effect {}", job.occurrence());
///         Ok(())
///     })
///     .build()?;
/// let handle = worker.handle();
/// worker.run().await; // until somebody calls `handle.drain(…)`
/// # Ok(())
/// # }
/// ```
///
/// A handler runs in a task of its own. When its run is cancelled, or the lease ends because no node can be reached,
/// the handler is dropped where it waits; see [`Job::cancelled`]. What it has spawned goes on unless it sees to it.
/// Work that keeps a thread busy belongs in `spawn_blocking`: beats must get their turn.
pub struct Worker {
    client: Client,
    /// What all its claims have in common.
    claim: ClaimRequest,
    by_task: BTreeMap<String, Handler>,
    by_queue: BTreeMap<String, Handler>,
    on_error: OnError,
    /// Until when handlers may go on, once the worker is to stop.
    drain: watch::Sender<Option<Instant>>,
}

impl Worker {
    /// A worker of this name, which is its own: no other process may use it at the same time.
    pub fn builder(client: Client, name: impl Into<String>) -> WorkerBuilder {
        let claim = ClaimRequest { capacity: Some(1), ..ClaimRequest::new(name, Vec::new()) };
        let (by_task, by_queue) = (BTreeMap::new(), BTreeMap::new());
        let on_error = Arc::new(|error: &Error| tracing::warn!(%error, "the worker goes on after an error"));
        let drain = watch::Sender::new(None);
        WorkerBuilder { worker: Worker { client, claim, by_task, by_queue, on_error, drain } }
    }

    /// What stops it.
    pub fn handle(&self) -> WorkerHandle {
        WorkerHandle { drain: self.drain.clone() }
    }

    /// Works until it has drained. Dropped before that, it drops its handlers, and their runs are tried again when
    /// their leases have ended.
    pub async fn run(self) {
        event_loop::EventLoop::new(self).run().await;
    }

    fn capacity(&self) -> u32 {
        self.claim.capacity.unwrap_or(1)
    }

    fn handler(&self, run: &ClaimedRun) -> Option<Handler> {
        self.by_task.get(&run.task).or_else(|| self.by_queue.get(&run.queue)).cloned()
    }
}

/// Stops a [`Worker`].
#[derive(Clone, Debug)]
pub struct WorkerHandle {
    drain: watch::Sender<Option<Instant>>,
}

impl WorkerHandle {
    /// The worker claims nothing more, and its handlers have this time to end. Those that have not are told to stop and
    /// dropped a moment later, and their runs go back to their queues without an attempt being counted; those that are
    /// delivered at most once have failed. Then [`Worker::run`] returns. Said again, the new time counts.
    pub fn drain(&self, within: Duration) {
        // No attempt takes longer.
        let within = within.min(limits::WORK_TIMEOUT_MAX.to_std());
        self.drain.send_replace(Some(Instant::now() + within));
    }
}

/// Makes a [`Worker`].
#[must_use]
pub struct WorkerBuilder {
    worker: Worker,
}

impl WorkerBuilder {
    /// Claims from this queue, and does its runs with this handler, unless their task has one of its own.
    ///
    /// What the handler answers is kept with the run as its output; `()` is none.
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

    /// Does the runs of this task with this handler. The worker has to claim from the task's queue: see
    /// [`queues`](Self::queues).
    pub fn on_task<F, W, T>(mut self, task: impl Into<String>, handler: F) -> Self
    where
        F: Fn(Job) -> W + Send + Sync + 'static,
        W: Future<Output = std::result::Result<T, JobError>> + Send + 'static,
        T: Serialize + 'static,
    {
        self.worker.by_task.insert(task.into(), to_handler(handler));
        self
    }

    /// Claims from these queues as well. They are looked into in the order in which they were named. One that is not there
    /// is left out, and asked for again half a minute later.
    pub fn queues(mut self, queues: impl IntoIterator<Item = impl Into<String>>) -> Self {
        for queue in queues.into_iter().map(Into::into) {
            if !self.worker.claim.queues.contains(&queue) {
                self.worker.claim.queues.push(queue);
            }
        }
        self
    }

    /// Runs at one time (1). The worker never claims more than it has places for.
    pub fn capacity(mut self, runs: u32) -> Self {
        self.worker.claim.capacity = Some(runs);
        self
    }

    /// How long a run stays the worker's if nothing is heard of it (30 s, at most a minute). After this time another
    /// worker gets the run of one that has died; and a worker that no node answers has to let go of its own.
    pub fn lease(mut self, lease: Duration) -> Self {
        self.worker.claim.lease = lease.into();
        self
    }

    /// Shown with the worker. It gets the runs of tasks that want it, beside those that want none.
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.worker.claim.labels.insert(key.into(), value.into());
        self
    }

    /// Where it runs. Shown with the worker.
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.worker.claim.zone = Some(zone.into());
        self
    }

    /// Of the program. Shown with the worker.
    pub fn version(mut self, version: impl Into<String>) -> Self {
        self.worker.claim.version = Some(version.into());
        self
    }

    /// Is told of calls that failed, and of runs whose end came too late. The worker goes on by itself, so this is for
    /// a log. By default they are warnings of the crate `tracing`.
    pub fn on_error(mut self, on_error: impl Fn(&Error) + Send + Sync + 'static) -> Self {
        self.worker.on_error = Arc::new(on_error);
        self
    }

    /// Fails without queues, and on a capacity or a lease that no worker can have.
    pub fn build(self) -> Result<Worker> {
        let ClaimRequest { queues, lease, .. } = &self.worker.claim;
        let (capacity, lease) = (self.worker.capacity(), *lease);
        // The cluster takes longer ones, and cuts them to this.
        let leases = limits::LEASE_MIN..=limits::WORKER_LOST_AFTER;
        let message = if queues.is_empty() || queues.len() > limits::CLAIM_QUEUES {
            format!("a worker claims from 1 to {} queues, and not {}", limits::CLAIM_QUEUES, queues.len())
        } else if !(1..=limits::CLAIM_RUNS).contains(&capacity) {
            format!("a worker has from 1 to {} places, and not {capacity}", limits::CLAIM_RUNS)
        } else if !leases.contains(&lease) {
            format!("a lease lasts from {} to {}, and not {lease}", leases.start(), leases.end())
        } else {
            return Ok(self.worker);
        };
        Err(Error::new(ErrorKind::InvalidRequest, message))
    }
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
