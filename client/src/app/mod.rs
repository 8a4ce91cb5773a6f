//! An application: typed functions as tasks, over [`Client`] and [`Worker`]. The rules for attempts are the worker's, and
//! this module must add none of its own for leases.

mod declare;
mod middleware;
mod schedules;
mod sync;
mod task;

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

pub use declare::{Context, JobResult, TaskBuilder};
pub use middleware::Next;
pub use schedules::{NewSchedule, StoredSchedule};
pub use sync::{Removed, SyncOptions, SyncReport};
pub use task::{Enqueue, EnqueueCall, Enqueued, Run, RunError, Task};

use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::worker::{Job, RunningWorker, Worker, WorkerBuilder};
use declare::Declared;
use middleware::Middleware;
use task::{Producer, random_id};

const MAX_NAME_BYTES: usize = 63;
const DEFAULT_SLOTS: u32 = 16;

/// Typed functions as tasks. The same app runs against a remote cluster, and with the client of an embedded node.
///
/// ```no_run
/// # async fn example(client: campanile_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut app = campanile_client::App::new("shop", client);
/// let double = app.task("double").handler(async |_job, number: u32| Ok(number * 2));
/// let worker = app.start().await?;
/// assert_eq!(double.enqueue(&21).await?.result().await?, 42);
/// worker.shutdown(std::time::Duration::from_secs(10)).await;
/// # Ok(())
/// # }
/// ```
pub struct App<S = ()> {
    producer: Arc<Producer>,
    state: Arc<S>,
    tasks: Vec<Declared>,
    middleware: Vec<Middleware<Job, JobResult>>,
}

impl App {
    /// Creates an app. Its name marks its tasks, and is their queue unless they name another.
    pub fn new(name: impl Into<String>, client: Client) -> Self {
        Self::with_state(name, client, ())
    }
}

impl<S: Send + Sync + 'static> App<S> {
    /// Creates an app whose handlers share a value, such as a pool of connections. See [`Context::state`].
    pub fn with_state(name: impl Into<String>, client: Client, state: S) -> Self {
        let producer = Arc::new(Producer { app: name.into(), client, middleware: Default::default() });
        Self { producer, state: Arc::new(state), tasks: Vec::new(), middleware: Vec::new() }
    }

    /// Declares a task. The declaration ends with its handler.
    pub fn task(&mut self, name: impl Into<String>) -> TaskBuilder<'_, S> {
        TaskBuilder::new(self.producer.clone(), self.state.clone(), &mut self.tasks, name.into())
    }

    /// Returns a task of this app without declaring it: for a program that only enqueues, or a handler that enqueues
    /// its own task.
    pub fn task_ref<P, R>(&self, name: &str) -> Task<P, R> {
        Task::new(self.producer.clone(), name, false)
    }

    /// Adds middleware around each attempt of the workers that are built afterwards. The first is outermost.
    pub fn around_job<F>(&mut self, middleware: impl Fn(Job, Next<Job, JobResult>) -> F + Send + Sync + 'static)
    where
        F: Future<Output = JobResult> + Send + 'static,
    {
        self.middleware.push(Arc::new(move |job, next| Box::pin(middleware(job, next))));
    }

    /// Adds middleware around each call that enqueues. The first is outermost.
    pub fn around_enqueue<F>(
        &mut self,
        middleware: impl Fn(EnqueueCall, Next<EnqueueCall, Enqueued>) -> F + Send + Sync + 'static,
    ) where
        F: Future<Output = Enqueued> + Send + 'static,
    {
        let mut all = self.producer.middleware.write().unwrap_or_else(PoisonError::into_inner);
        all.push(Arc::new(move |call, next| Box::pin(middleware(call, next))));
    }

    /// Syncs the tasks, and starts [`Self::worker`].
    pub async fn start(&self) -> Result<RunningWorker> {
        self.sync(SyncOptions::default()).await?;
        self.worker()?.spawn()
    }

    /// Creates and updates the tasks in the cluster, and logs the report's warnings. Several processes may do so at once.
    pub async fn sync(&self, options: SyncOptions) -> Result<SyncReport> {
        self.check()?;
        sync::run(&self.producer, &self.tasks, options).await
    }

    /// Prepares a worker with 16 slots, which claims from all the app's queues in turns.
    pub fn worker(&self) -> Result<WorkerBuilder> {
        self.worker_for(self.tasks.iter().filter_map(|task| task.spec.target.queue()))
    }

    /// Like [`Self::worker`], for some queues. Each worker has slots of its own.
    pub fn worker_for(&self, queues: impl IntoIterator<Item = impl Into<String>>) -> Result<WorkerBuilder> {
        self.check()?;
        let name = format!("{}-{:016x}", self.producer.app, random_id());
        let mut worker =
            Worker::builder(self.producer.client.clone(), name).capacity(DEFAULT_SLOTS).for_app(&self.producer.app);
        for queue in queues {
            worker = worker.weight(queue, 1);
        }
        for task in &self.tasks {
            for name in task.names() {
                let handler = task.handler.clone();
                let middleware = self.middleware.clone();
                let is_blocking = task.is_blocking;
                worker = worker.on_task(name, move |job| {
                    let handler = handler.clone();
                    // The result of a thread that ends late must still get through the middleware.
                    let running = is_blocking.then(|| job.keep_running());
                    let work = Next::chain(&middleware, move |job| handler(job)).run(job);
                    async move {
                        let _running = running;
                        work.await
                    }
                });
                if task.spec.durable.is_some() {
                    worker = worker.with_steps(name.clone(), task.changed.clone());
                }
            }
        }
        Ok(worker)
    }

    fn check(&self) -> Result<()> {
        let name = &self.producer.app;
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let mut seen = BTreeSet::new();
        let message = if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_valid) {
            format!("an app's name needs 1 to {MAX_NAME_BYTES} letters, digits, `.`, `_` or `-`, got {name:?}")
        } else if let Some(task) = self.tasks.iter().flat_map(Declared::names).find(|name| !seen.insert(*name)) {
            format!("the task {task:?} is declared twice")
        } else if let Some(problem) = self.tasks.iter().find_map(|task| task.problem.clone()) {
            problem
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::InvalidRequest, message))
    }
}
