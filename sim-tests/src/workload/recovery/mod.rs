//! The recovery workload and the function workload. Each has a namespace of its own with a small quota. Clients place
//! orders, one after the other, and then act as the operator who cancels, retries, forces and settles their runs. When the
//! faults have ended, the receiver stops failing, and each client must bring its last order to an end. Then the namespace
//! is deleted.
//!
//! The history has only what the clients and the receiver saw, as [`crate::history::OrderEvent`]s.

mod definitions;
pub mod functions;
mod jobs;
mod orders;
pub mod plans;
mod receiver;
mod shop;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Condition, Error, SubmitOptions};
use campanile_model::api::{JobRequest, PutNamespace, RetryRequest, RunSelection, RunView, SettleRequest, StepView};
use campanile_model::{Json, Millis, NodeId, QueueTarget, Quota, RunId, Target, TaskSpec};
use futures::future::{join, try_join_all};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use self::receiver::{Books, Receiver};
use super::clients::MASTER_KEY;
use super::nodes::{Nodes, RETRY_DELAY, is_transient, retry_keeping_results, unless};
use super::recorder::Recorder;
use crate::history::{Event, OrderEvent};
use crate::scenario::world::World;

pub const NAMESPACE: &str = "recovery";
/// The most runs in the chain of one order.
const MAX_RUNS: usize = 6;
/// An order is stuck if this many of its runs fail after the faults. The first may have begun before.
const LAST_RUNS: u32 = 4;
/// The clients of a deep seed. Other seeds have one.
const DEEP_CLIENTS: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Workflows,
    Functions,
}

/// Runs until `stop` is set and the last run has ended.
pub async fn run(
    kind: Kind,
    addresses: Vec<String>,
    is_deep: bool,
    world: World,
    rng: SmallRng,
    recorder: Recorder,
    stop: Arc<AtomicBool>,
) {
    let namespace = if kind == Kind::Workflows { NAMESPACE } else { functions::NAMESPACE };
    let nodes = Nodes::new(addresses.clone(), namespace);
    let driver =
        Driver { nodes, is_deep, rng, recorder: recorder.clone(), books: Books::default(), stop, last_runs: 0 };
    if let Err(error) = driver.run(kind, namespace, addresses, &world).await {
        let what = format!("the result of the {namespace} workload");
        let error = error.to_string();
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
    }
}

#[derive(Clone)]
struct Driver {
    nodes: Nodes,
    is_deep: bool,
    rng: SmallRng,
    recorder: Recorder,
    books: Books,
    stop: Arc<AtomicBool>,
    /// The runs that have failed since `stop` was set.
    last_runs: u32,
}

impl Driver {
    async fn run(mut self, kind: Kind, namespace: &str, addresses: Vec<String>, world: &World) -> Result<(), Error> {
        let clients = if self.is_deep { DEEP_CLIENTS } else { 1 };
        let tasks = match kind {
            Kind::Workflows => definitions::all(),
            Kind::Functions => shop::definitions(clients, world),
        };
        self.set_up(namespace, &tasks, clients).await?;
        let mut shop = None;
        if kind == Kind::Functions {
            let remote = || Client::builder(addresses).namespace(namespace).token(MASTER_KEY)?.build();
            let client = super::in_process::client(namespace).map_or_else(remote, Ok)?;
            let Self { rng, recorder, books, stop, .. } = self.fork();
            let worker = shop::worker(client, world, rng, recorder, books, stop)?;
            shop = Some(worker.handle());
            campanile_seam::spawn(worker.run());
        }
        let orders: Vec<_> = (0..clients).map(|first| self.fork().place_orders(kind, first, clients)).collect();
        // The first task is the one that steps and functions call.
        let (ordered, deployed) = join(try_join_all(orders), self.deploy(&tasks[0])).await;
        ordered.and(deployed)?;
        shop.inspect(|shop| shop.drain(Duration::ZERO));
        self.record(OrderEvent::Finished);
        let delete = |client: Client| async move { client.delete_namespace(namespace, true).await };
        unless("namespace_not_found", self.nodes.call_with_retry(delete).await).map(drop)
    }

    /// Returns a driver with a random stream of its own.
    fn fork(&mut self) -> Self {
        Self { rng: SmallRng::from_rng(&mut self.rng), ..self.clone() }
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn record(&self, event: OrderEvent) {
        self.recorder.record(Event::Order(event));
    }

    /// Creates the namespace and its tasks, and starts the receiver.
    async fn set_up(&mut self, namespace: &str, tasks: &[(&str, TaskSpec)], clients: u64) -> Result<(), Error> {
        let quota = Some(Quota { live_runs: self.rng.random_bool(0.5).then_some(3 * clients), ..Quota::default() });
        let put = &PutNamespace { quota, networks: None };
        self.nodes.call_with_retry(|client| async move { client.put_namespace(namespace, put).await }).await?;
        for (name, spec) in tasks {
            self.put(name, spec).await?;
        }
        let Self { nodes, is_deep, rng, recorder, books, stop, .. } = self.fork();
        campanile_seam::spawn(Receiver::new(is_deep, rng, recorder, books, stop).run(nodes));
        Ok(())
    }

    async fn put(&mut self, name: &str, spec: &TaskSpec) -> Result<(), Error> {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        self.nodes.call_with_retry(put).await.map(drop)
    }

    async fn place_orders(mut self, kind: Kind, first: u64, clients: u64) -> Result<(), Error> {
        let mut order = first;
        while !self.is_stopped() {
            let result = match kind {
                Kind::Workflows if self.rng.random_bool(0.5) => self.follow_job(order).await,
                Kind::Workflows => self.follow_workflow(order).await,
                Kind::Functions => self.follow_function(order).await,
            };
            match result {
                // The order is given up if its start may have been lost, or if retention has removed a run.
                Err(error) if is_transient(&error) || error.code() == Some("run_not_found") => {
                    if kind == Kind::Workflows {
                        self.record(OrderEvent::GivenUp { order, piece: definitions::PAYMENT.to_owned() });
                    }
                    sleep(RETRY_DELAY).await;
                }
                result => result?,
            }
            order += clients;
        }
        Ok(())
    }

    /// In a deep seed, sends a task to a queue that has no worker, takes that back, and moves the stranded runs.
    async fn deploy(&mut self, (name, spec): &(&str, TaskSpec)) -> Result<(), Error> {
        let wrong = TaskSpec { target: Target::Queue(QueueTarget::new("unserved")), ..spec.clone() };
        let mut selection = RunSelection::default();
        selection.task = Some((*name).to_owned());
        while self.is_deep && !self.is_stopped() {
            sleep(Duration::from_millis(self.rng.random_range(2000..8000))).await;
            self.put(name, &wrong).await?;
            sleep(Duration::from_millis(self.rng.random_range(0..800))).await;
            self.put(name, spec).await?;
            loop {
                let page = &selection;
                let moved = self.nodes.call_with_retry(|client| async move { client.move_runs(page).await }).await?;
                selection.page_token = moved.next_page_token;
                if selection.page_token.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Starts an order. It is sent once, because a repeat could start it twice.
    async fn submit(&mut self, task: &str, payload: Option<Json>) -> Result<RunId, Error> {
        let mut job = JobRequest::default();
        job.payload = payload;
        let job = &job;
        let options = &SubmitOptions::default();
        Ok(self.nodes.call_once(|client| async move { client.submit_job(task, job, options).await }).await?.run)
    }

    /// Asks for the retry of a run, and returns the run that retries it now.
    async fn ask_for_retry(&mut self, run: RunId, request: &RetryRequest) -> Result<RunId, Error> {
        match self.nodes.call_with_retry(|client| retry_keeping_results(client, run, request, None)).await {
            // The response to the same request may have been lost.
            Err(error) if is_refusal(&error) => self.read(run).await?.retried_as.ok_or(error),
            started => Ok(started?.run),
        }
    }

    /// Asks for a retry that may be refused.
    async fn retry(&mut self, run: RunId, request: &RetryRequest) -> Result<Option<RunId>, Error> {
        match self.ask_for_retry(run, request).await {
            Err(error) if is_refusal(&error) => Ok(None),
            retry => retry.map(Some),
        }
    }

    /// Asks for a retry that must not be refused.
    async fn insist(&mut self, run: &RunView, request: &RetryRequest) -> Result<Option<RunId>, Error> {
        loop {
            match self.ask_for_retry(run.id, request).await {
                Err(error) if error.code() == Some("run_live") => sleep(RETRY_DELAY).await,
                Err(error) if is_refusal(&error) => {
                    if run.durable {
                        // This fails if retention has removed the steps.
                        self.steps(run.id, None).await?;
                    }
                    self.record(OrderEvent::Stuck { run: run.id, why: error.to_string() });
                    return Ok(None);
                }
                retry => return retry.map(Some),
            }
        }
    }

    /// Returns whether to retry a run that has failed, and has this number in its chain.
    fn goes_on(&mut self, run: &RunView, number: usize) -> bool {
        if !self.is_stopped() {
            return number < MAX_RUNS;
        }
        self.last_runs += 1;
        if self.last_runs == LAST_RUNS {
            let why = format!("its retries keep failing without a fault: {:?}", run.attempts.last());
            self.record(OrderEvent::Stuck { run: run.id, why });
        }
        self.last_runs < LAST_RUNS
    }

    /// Like [`Self::retry`], with `force`. It is sent once, because a repeat would start a second run.
    async fn force(&mut self, run: RunId, request: &RetryRequest) -> Result<Option<RunId>, Error> {
        let request = &RetryRequest { force: true, ..request.clone() };
        match self.nodes.call_once(|client| async move { client.retry_run(run, request, None).await }).await {
            Err(error) if is_refusal(&error) => Ok(None),
            started => Ok(Some(started?.run)),
        }
    }

    /// Returns false if the work has not ended. A refusal may mean that the answer to the same request was lost.
    async fn settle(&mut self, run: RunId, request: &SettleRequest) -> Result<bool, Error> {
        let settled = self.nodes.call_with_retry(|client| async move { client.settle_run(run, request).await }).await;
        Ok(unless("run_live", unless("invalid_field", settled))?.is_some())
    }

    async fn steps(&mut self, run: RunId, step: Option<&str>) -> Result<Vec<StepView>, Error> {
        self.nodes.call_with_retry(|client| async move { client.all_steps(run, step).await }).await
    }

    /// Waits for the end of a run, which it may cancel first.
    async fn finish(&mut self, run: RunId) -> Result<RunView, Error> {
        if !self.is_stopped() && self.rng.random_bool(0.3) {
            sleep(Duration::from_millis(self.rng.random_range(0..1200))).await;
            let is_forced = self.rng.random_bool(0.2);
            let cancel = |client: Client| async move {
                if is_forced { client.force_cancel_run(run).await } else { client.cancel_run(run).await }
            };
            unless("run_finished", self.nodes.call_with_retry(cancel).await)?;
        }
        self.wait(run).await
    }

    async fn wait(&mut self, id: RunId) -> Result<RunView, Error> {
        loop {
            let wait = |client: Client| async move { client.wait_for_run(id, Millis::from_secs(1)).await };
            let run = self.nodes.call_with_retry(wait).await?;
            if run.state.is_finished() {
                return Ok(run);
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    async fn read(&mut self, run: RunId) -> Result<RunView, Error> {
        self.nodes.call_with_retry(|client| async move { client.get_run(run).await }).await
    }
}

/// Returns whether nothing is left to undo, the retry is not safe or has been made, or steps are still being stopped.
fn is_refusal(error: &Error) -> bool {
    matches!(error.code(), Some("invalid_field" | "retry_refused" | "already_retried" | "run_live"))
}
