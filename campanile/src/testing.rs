//! Test clusters: several nodes in this process, with in-memory disks and a manual clock.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use campanile::client::Condition;
//! use campanile::model::{HandlerTarget, Schedule, Target, TaskSpec};
//! use campanile::testing;
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let mut cluster = testing::cluster(3).await;
//! cluster.handler("tick", |_, ()| async { Ok(()) });
//! let spec = TaskSpec::new(vec![Schedule::Every("1h".parse()?)], Target::Handler(HandlerTarget::new("tick")));
//! cluster.client().put_task("hourly", &spec, Condition::None).await?;
//!
//! let fired = cluster.advance(Duration::from_secs(24 * 3600)).await;
//! assert_eq!(fired.len(), 24);
//! # Ok(())
//! # }
//! ```
//!
//! [`Cluster::lose_next_result`], [`Cluster::kill`] and [`Cluster::restart`] make faults. To test a handler without a
//! cluster, see [`attempt`].
//!
//! The functions in this module panic on errors.

mod faults;
mod gateway;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use campanile_client::{Client, JobError};
use campanile_model::api::{FailureKind, RunView, StepContext};
use campanile_model::{
    HANDLER_QUEUE, Millis, QueueStage, Run, RunId, RunState, TaskId, Timer, Timestamp, Token, WorkerName, node_worker,
    unanswered,
};
use campanile_raft::StartError as ReplicaError;
use campanile_seam::{self as seam, Clock};
use campanile_server::{HandlerContext, HandlerError, Handlers, NodeError, run_view};
use campanile_store::engine::mem::MemDisk;
use campanile_store::{TimerKey, TimerRow, View};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

use crate::builder::StartError;
use crate::node::Node;
use gateway::Gateway;

/// The time at which a test cluster's clock starts: 2026-01-01T00:00:00Z, a Thursday.
pub const BEGINNING: Timestamp = Timestamp::from_millis(1_767_225_600_000);
/// How long, in real time, the clock waits for runs to finish before it moves on.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it waits for a worker to claim a run. A worker asks at least once a second.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between checks of whether all due work is done.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// A skew limit so large that the clock may jump by any amount.
const ANY_SKEW: Duration = Duration::from_secs(1 << 40);

/// A cluster whose clock moves only through [`Cluster::advance`] and [`Cluster::set`].
pub struct Cluster {
    /// The nodes that are running.
    nodes: Vec<Node>,
    machines: BTreeMap<u64, Machine>,
    gateway: Gateway,
    /// The attempts that died with their nodes. The clock does not wait for them.
    abandoned: BTreeSet<(RunId, Token)>,
    clock: Clock,
    now: Timestamp,
    /// The last run that has been returned to the test.
    last_reported: RunId,
    /// Jobs that were delayed when runs were last returned. They keep their ids, which may be lower than that.
    delayed: BTreeSet<RunId>,
    /// The namespaces and names of the queues that no worker has claimed from. The clock does not wait for them again.
    unserved: BTreeSet<(String, String)>,
}

/// What outlives a node.
struct Machine {
    address: String,
    disk: MemDisk,
    handlers: Handlers,
}

/// The context and cancellation signal for a handler that a test calls directly.
///
/// ```no_run
/// # use campanile::{HandlerContext, HandlerError, testing};
/// async fn greet(context: HandlerContext, name: String) -> Result<String, HandlerError> {
///     Ok(format!("hello {name}, for the {}. time", context.attempt))
/// }
///
/// # async fn example() {
/// let mut attempt = testing::attempt("greet");
/// attempt.context.attempt = 2;
/// let greeting = greet(attempt.context.clone(), "Ann".into()).await;
/// assert_eq!(greeting.as_deref(), Ok("hello Ann, for the 2. time"));
/// # }
/// ```
#[derive(Debug)]
pub struct Attempt {
    pub context: HandlerContext,
    cancel: watch::Sender<bool>,
}

/// Creates the first attempt of a run of this task, scheduled at [`BEGINNING`]. It belongs to no cluster.
pub fn attempt(task: &str) -> Attempt {
    let (context, cancel) = HandlerContext::alone(task, BEGINNING);
    Attempt { context, cancel }
}

/// Like [`attempt`], for a step of the workflow `task`. Set `item` or `undo` in the context's `workflow` as needed.
pub fn step_attempt(task: &str, step: &str) -> Attempt {
    let mut attempt = attempt(task);
    let mut context = StepContext::default();
    context.task = task.to_owned();
    context.step = step.to_owned();
    attempt.context.workflow = Some(context);
    attempt
}

impl Attempt {
    /// Asks the handler to stop: see [`HandlerContext::cancelled`].
    pub fn cancel(&self) {
        self.cancel.send_replace(true);
    }
}

/// Starts a cluster of `nodes` nodes on free local ports, with its clock at [`BEGINNING`].
pub async fn cluster(nodes: usize) -> Cluster {
    let before = tokio::time::Instant::now();
    std::thread::sleep(POLL_INTERVAL);
    assert!(
        !before.elapsed().is_zero(),
        "a test cluster cannot run while tokio's time is paused: remove `start_paused`, and use `Cluster::advance`"
    );
    let clock = Clock::fixed(BEGINNING);
    let (nodes, machines) = loop {
        let machine = |(id, address)| (id, Machine { address, disk: MemDisk::new(), handlers: Handlers::default() });
        let machines = free_addresses(nodes).into_iter().map(machine).collect();
        match start(&machines, &clock).await {
            Ok(nodes) => break (nodes, machines),
            // Another process took a port after it was found free: try again.
            Err(StartError::Node(NodeError::Start(ReplicaError::Listen { .. }))) => {}
            Err(error) => panic!("cannot start a node: {error}"),
        }
    };
    let cluster = Cluster {
        nodes,
        machines,
        gateway: Gateway::default(),
        abandoned: BTreeSet::new(),
        clock,
        now: BEGINNING,
        last_reported: RunId(0),
        delayed: BTreeSet::new(),
        unserved: BTreeSet::new(),
    };
    cluster.recover().await;
    cluster
}

async fn start(machines: &BTreeMap<u64, Machine>, clock: &Clock) -> Result<Vec<Node>, StartError> {
    let mut started = Vec::new();
    for id in machines.keys() {
        started.push(start_node(*id, machines, clock).await?);
    }
    Ok(started)
}

async fn start_node(id: u64, machines: &BTreeMap<u64, Machine>, clock: &Clock) -> Result<Node, StartError> {
    let Machine { disk, handlers, .. } = &machines[&id];
    let node = Node::builder()
        .id(id)
        .peers(machines.iter().map(|(id, machine)| (*id, machine.address.clone())))
        .for_test(disk.attach(), clock.clone(), handlers.clone())
        .configure(|config| {
            config.replica.max_clock_skew = ANY_SKEW;
            config.replica.timing.tick = Duration::from_millis(2);
        });
    node.start().await
}

fn free_addresses(nodes: usize) -> Vec<(u64, String)> {
    // Hold every listener until all are bound, so that the ports differ.
    let listen = |_| std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let listeners: Vec<_> = (0..nodes).map(listen).collect();
    let address = |listener: &std::net::TcpListener| listener.local_addr().expect("an address").to_string();
    (1..).zip(listeners.iter().map(address)).collect()
}

impl Cluster {
    /// Returns a client of the first node that is running. It keeps working when that node is killed.
    pub fn client(&self) -> Client {
        Client::in_process(self.gateway.router())
    }

    /// Returns the nodes that are running, in id order. Ids start with 1.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the time on the cluster's clock.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Registers a handler on every node: see [`crate::NodeBuilder::handler`].
    pub fn handler<P, T, F, Fut>(&self, name: &str, function: F)
    where
        P: DeserializeOwned + 'static,
        T: Serialize + 'static,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, HandlerError>> + Send + 'static,
    {
        self.register(name, None, function);
    }

    /// Registers a durable function on every node: see [`crate::NodeBuilder::durable_handler`].
    pub fn durable_handler<P, T, F, Fut>(&self, name: &str, changed: &[&str], function: F)
    where
        P: DeserializeOwned + 'static,
        T: Serialize + 'static,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, HandlerError>> + Send + 'static,
    {
        self.register(name, Some(changed), function);
    }

    fn register<P, T, F, Fut>(&self, name: &str, durable: Option<&[&str]>, function: F)
    where
        P: DeserializeOwned + 'static,
        T: Serialize + 'static,
        F: Fn(HandlerContext, P) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<T, HandlerError>> + Send + 'static,
    {
        let function = Arc::new(function);
        for machine in self.machines.values() {
            let function = function.clone();
            let gateway = self.gateway.clone();
            machine.handlers.register_with(name, durable, move |context: HandlerContext, payload| {
                let attempt = format!("{} {}", context.run, context.token);
                let work = function(context, payload);
                let gateway = gateway.clone();
                async move {
                    let output = work.await?;
                    if gateway.loses(attempt) {
                        return Err(JobError::new(unanswered::SHUT_DOWN).with_failure(FailureKind::Unknown));
                    }
                    Ok(output)
                }
            });
        }
    }

    /// Advances the clock by `span`. Returns the runs that fired, in order: see [`Cluster::set`].
    pub async fn advance(&mut self, span: Duration) -> Vec<RunView> {
        self.set(self.now.saturating_add(Millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)))).await
    }

    /// Moves the clock forward to `to`. The clock stops at each due time until the timers have fired and their runs
    /// have ended (or have taken 10 s of real time), so everything happens at its scheduled time.
    ///
    /// Returns the new runs, as they are when the call returns. The runs of workflow steps are
    /// among them, with [`RunView::workflow`] set.
    pub async fn set(&mut self, to: Timestamp) -> Vec<RunView> {
        assert!(to >= self.now, "cannot move the clock back: it is already at {}", self.now);
        let mut runs = self.settle().await;
        while let Some(next) = self.next_due(to) {
            self.set_clock(next);
            runs.extend(self.settle().await);
        }
        self.set_clock(to);
        runs.extend(self.settle().await);
        let Some(view) = self.view() else { return runs };
        // Retention may have removed a run since.
        runs.into_iter().map(|run| describe(&view, run.task_id, run.id).unwrap_or(run)).collect()
    }

    fn set_clock(&mut self, now: Timestamp) {
        self.now = now;
        self.clock.shift(now.millis_from(BEGINNING));
    }

    /// Returns the leader's view of the state, or `None` while there is no leader.
    fn view(&self) -> Option<View> {
        Some(self.leading_node()?.node.replica().store().view())
    }

    fn leading_node(&self) -> Option<&Node> {
        let is_leader = |node: &&Node| {
            let leadership = *node.node.replica().leadership().borrow();
            leadership.is_leader && leadership.ready
        };
        self.nodes.iter().find(is_leader).filter(|_| self.has_majority())
    }

    /// Returns the next due time after now, up to and including `to`.
    fn next_due(&self, to: Timestamp) -> Option<Timestamp> {
        let after = TimerKey::before(self.now.saturating_add(Millis(1)));
        let view = self.view()?;
        let rows = view.timers(Some(after), to.saturating_add(Millis(1)), 1).expect("the time index");
        let jobs = view.delay_timers(after.wake_at, 1).expect("the delayed jobs").into_iter().map(|timer| timer.at);
        rows.iter().map(|row| row.key.wake_at).chain(jobs.filter(|at| *at <= to)).min()
    }

    /// Waits until all due work is done, or `SETTLE_TIMEOUT` has passed. Returns the new runs.
    async fn settle(&mut self) -> Vec<RunView> {
        let started = seam::clock::instant();
        let mut active_at = started;
        while self.has_majority() {
            let now = seam::clock::instant();
            if now >= started + SETTLE_TIMEOUT {
                self.warn_of_running();
                break;
            }
            let view = self.view();
            let claimable = view.as_ref().map(|view| self.claimable_queues(view)).unwrap_or_default();
            if !view.is_some_and(|view| self.is_settled(&view)) {
                active_at = now;
            } else if claimable.is_empty() || now >= active_at + CLAIM_TIMEOUT {
                self.unserved.extend(claimable);
                break;
            }
            seam::clock::sleep(POLL_INTERVAL).await;
        }
        self.take_new_runs()
    }

    /// Returns the queues from which a worker may be about to claim.
    fn claimable_queues(&mut self, view: &View) -> Vec<(String, String)> {
        let mut claimable = Vec::new();
        for (namespace, name, row) in view.first_queues(usize::MAX).expect("the queues") {
            let queue = (namespace, name);
            if row.waiting == 0 || row.leased > 0 {
                self.unserved.remove(&queue);
            }
            if row.waiting.min(row.allows(self.now)) > 0 && !queue.1.starts_with('@') && !self.unserved.contains(&queue)
            {
                claimable.push(queue);
            }
        }
        claimable
    }

    /// Prints the cause of what a test will otherwise see as lost workers. Few tests have a `tracing` subscriber.
    fn warn_of_running(&self) {
        let live = self.view().map(|view| view.live_runs(None, usize::MAX).expect("the live runs")).unwrap_or_default();
        if let Some(run) = live.iter().find(|run| run.lease().is_some()) {
            eprintln!(
                "campanile: run {} is still running after {SETTLE_TIMEOUT:?} of real time. The test clock moves on, so its \
                 attempt may end as `worker lost`. That clock does not shorten a handler's own sleeps",
                run.id
            );
        }
    }

    fn is_settled(&self, view: &View) -> bool {
        let until = self.now.saturating_add(Millis(1));
        let timers = view.timers(None, until, usize::MAX).expect("the time index");
        let is_pending = |row: &TimerRow| {
            let task = if let Timer::Task(task) = row.key.timer { view.task(task).expect("the task") } else { None };
            view.is_pending(row, task.as_ref()).expect("the timer's state")
        };
        self.nodes_are_registered(view)
            && view.runs_to_evaluate(RunId(0), 1).expect("the evaluations").is_empty()
            && !timers.iter().any(is_pending)
            && view.delay_timers(Timestamp::MIN, 1).expect("the delayed jobs").iter().all(|timer| timer.at > self.now)
            && !view.live_runs(None, usize::MAX).expect("the live runs").iter().any(|run| self.is_active(run))
    }

    /// Returns whether every node has registered as a worker for its handlers' queues. Broadcast tasks reach only
    /// registered nodes.
    fn nodes_are_registered(&self, view: &View) -> bool {
        let is_registered = |node: &Node, namespace: &str, queue: &String| {
            let name = node_worker(node.node.replica().node_id());
            let row = view.worker(&WorkerName { namespace: namespace.to_owned(), name }).expect("the workers");
            row.is_some_and(|row| row.about.queues.contains(queue))
        };
        view.first_queues(usize::MAX).expect("the queues").iter().all(|(namespace, queue, _)| {
            let has_handler =
                |node: &&Node| queue.strip_prefix(HANDLER_QUEUE).is_some_and(|name| node.handlers.contains(name));
            self.nodes.iter().filter(has_handler).all(|node| is_registered(node, namespace, queue))
        })
    }

    /// Returns whether a run can make progress while the clock is stopped.
    fn is_active(&self, run: &Run) -> bool {
        let queue = run.work.as_ref().filter(|work| matches!(work.stage, QueueStage::Waiting { .. }));
        let handler = queue.and_then(|work| work.route.queue.strip_prefix(HANDLER_QUEUE));
        let has_handler = |name| self.nodes.iter().any(|node| node.handlers.contains(name));
        // A fan-out parent or a workflow run only waits for other runs.
        let is_executing =
            run.state == RunState::Running && !run.is_parent() && !self.abandoned.contains(&(run.id, run.token));
        is_executing || handler.is_some_and(has_handler)
    }

    /// Returns the runs created since the last call, in all namespaces.
    fn take_new_runs(&mut self) -> Vec<RunView> {
        // While there is no leader, leave them for the next call.
        let Some(view) = self.view() else { return Vec::new() };
        let mut new = view.runs_after(self.last_reported).expect("the runs");
        let started: Vec<Run> = self.delayed.iter().filter_map(|id| view.run(*id).expect("the run")).collect();
        for run in started {
            self.delayed.remove(&run.id);
            new.extend((run.id <= self.last_reported).then_some(run));
        }
        let timers = view.delay_timers(Timestamp::MIN, usize::MAX).expect("the delayed jobs");
        self.delayed.extend(timers.iter().filter_map(|timer| timer.job));
        self.last_reported = new.iter().map(|run| run.id).fold(self.last_reported, RunId::max);
        new.sort_by_key(Run::turn);
        new.iter().filter_map(|run| describe(&view, run.task, run.id)).collect()
    }
}

/// Returns `None` if the run has been deleted.
fn describe(view: &View, task: TaskId, run: RunId) -> Option<RunView> {
    run_view(view, &view.task(task).expect("the task")?.namespace, run).ok()
}
