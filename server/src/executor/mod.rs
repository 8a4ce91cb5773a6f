//! The executor: the node acts as a worker that claims and executes the runs of commands, handlers and plug-ins.
//!
//! These runs wait in internal queues that only nodes may claim from, under the same leases as any worker's. So at most
//! one node holds a run, whatever happens to leaders and networks, and only nodes that can execute a run take it. The
//! executor claims, sends heartbeats and reports results. It makes no scheduling decisions.

mod attempts;
pub(crate) mod backups;
mod calls;
mod ended;
mod functions;
mod handlers;
pub(crate) mod output;
pub(crate) mod plugins;
mod registration;
mod settings;
mod target;
#[cfg(test)]
mod tests;
mod unrunnable;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::api::{BeatRequest, BeatRun, FailureKind, Holding, RetryAsked};
use campanile_model::{
    Claim, CompleteItem, Completion, DURABLE_LABEL, EXEC_QUEUE, HANDLER_QUEUE, Labels, Millis, NodeId, PLUGIN_QUEUE,
    RunId, Target, Token, limits, private_queue,
};
use campanile_raft::{EffectEvent, EffectStream};
use campanile_runner as runner;
use campanile_seam::{self as seam, Clock, Threads, knob, planted};
use campanile_store::{Effect, StoreError};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use rand::Rng;
use tokio::sync::{mpsc, watch};

use crate::drain::Drain;
use crate::secrets::vault::FillError;
use crate::service::{LocalRun, Principal, Service, ServiceError, ServiceResult};
use crate::telemetry::metrics::Metrics;
pub use attempts::CommandsConfig;
use attempts::{AttemptDeadline, Backends};
use calls::{CALL_TIMEOUT, RETRY_DELAY, retry_if_unknown, with_timeout};
use ended::Ended;
pub use handlers::{HandlerContext, HandlerError, Handlers};
pub use settings::ExecutorSettings;
use target::filled_target;
use unrunnable::Unrunnable;

/// Batches of effects that may be buffered. On overflow the executor scans all queues.
pub const EFFECT_BUFFER: usize = 4096;
/// Length of a lease after each heartbeat. This is also how long other nodes wait to take over the runs of a dead node.
const LEASE: Millis = Millis::from_secs(10);
/// Maximum messages and backups in progress.
const OTHER_SLOTS: usize = 1024;
/// Maximum runs in one claim.
const MAX_CLAIM_BATCH: usize = 256;

/// A busy node lets others claim first: it waits this long for each run that it holds.
const CLAIM_DELAY_PER_RUN: Duration = Duration::from_millis(1);
/// At most this many runs count towards the claim delay.
const CLAIM_DELAY_MAX_RUNS: u32 = 25;
/// Claim delay of a node that recently could not run a command.
const UNRUNNABLE_DELAY: Duration = Duration::from_millis(500);
/// Capacity of the channel on which attempts send their results.
const RESULT_BUFFER: usize = 1024;

/// A namespace and a queue in it.
type QueueName = (String, String);

/// The kinds of runs that have slots of their own.
#[derive(Clone, Copy)]
enum SlotKind {
    Handler,
    Command,
    Plugin,
    Other,
}

impl SlotKind {
    fn of(queue: &str) -> Self {
        match queue {
            EXEC_QUEUE => Self::Command,
            PLUGIN_QUEUE => Self::Plugin,
            _ if queue.starts_with(HANDLER_QUEUE) => Self::Handler,
            _ => Self::Other,
        }
    }
}

/// A run that this node holds a lease on.
struct ActiveRun {
    namespace: String,
    token: Token,
    queue: String,
    slot: SlotKind,
    next_heartbeat: Instant,
    deadline: watch::Sender<AttemptDeadline>,
    /// The attempt's result, from when it ends until the log has it.
    completion: Option<Ended>,
}

impl ActiveRun {
    /// Applies a heartbeat response. The lease lasts `expires_in` from `sent_at`, when the request was sent. `stop_by`
    /// is set if the attempt must stop.
    fn on_heartbeat(
        &mut self,
        sent_at: Instant,
        holding: Holding,
        expires_in: Option<Duration>,
        stop_by: Option<Instant>,
    ) {
        // Without a new lease there is no hurry to ask again. If a clock jump left no time, the old lease end still
        // applies.
        self.next_heartbeat =
            sent_at + expires_in.map_or(LEASE.to_std(), |expires_in| (expires_in / 3).max(RETRY_DELAY));
        self.deadline.send_modify(|deadline| {
            if let Some(by) = stop_by {
                deadline.cancel(by);
            }
            deadline.lease_end = match expires_in {
                Some(expires_in) => deadline.lease_end.max(sent_at + expires_in),
                // Another node may have started the run.
                None if holding == Holding::Lost => sent_at,
                None => deadline.lease_end,
            };
        });
    }
}

/// The heartbeat result for one run: the status of its lease, and the time left.
type HeartbeatResult = (RunId, Token, Holding, Option<Duration>);

/// The result of a call to the cluster, with what the call was about.
enum CallResult {
    Claim { queue: QueueName, sent_at: Instant, result: ServiceResult<(Vec<LocalRun>, Option<Millis>)> },
    Heartbeat { namespace: String, sent_at: Instant, result: ServiceResult<Vec<HeartbeatResult>> },
    Report { runs: Vec<(RunId, Token)>, result: ServiceResult<()> },
}

/// Turns a panic into a failed attempt. One definition must not harm others, and the node would otherwise send
/// heartbeats for the run until it timed out.
async fn catch_panic(work: impl Future<Output = Option<Ended>>) -> Option<Ended> {
    AssertUnwindSafe(work).catch_unwind().await.unwrap_or_else(|_| {
        let error = "the node panicked while executing this attempt; see its log".to_owned();
        Some(Ended::failed(FailureKind::Unknown, error, RetryAsked::Auto))
    })
}

/// What executes a node's runs, besides commands and plug-ins.
#[derive(Default)]
pub struct Runners {
    pub handlers: Handlers,
    pub publishers: Option<crate::events::brokers::Publishers>,
    pub backups: Option<Arc<dyn backups::BackupWriter>>,
}

pub struct Executor {
    node: NodeId,
    /// This node's labels as a worker.
    labels: Labels,
    service: Service,
    clock: Clock,
    backends: Arc<Backends>,
    settings: watch::Receiver<ExecutorSettings>,
    on_isolation: runner::IsolationCallback,
    /// How many commands may run now, or why the machine has no room for more.
    command_slots: Result<usize, String>,
    next_load_check: Option<Instant>,
    effects: EffectStream,
    /// Queues that may have waiting runs, and when to claim from each.
    claim_at: BTreeMap<QueueName, Instant>,
    /// The queues that this node serves, by namespace. It advertises them so that broadcasts include it.
    served: BTreeMap<String, BTreeSet<String>>,
    /// When the node next registers as a worker.
    next_registration: Instant,
    /// Queues with a claim in flight, and the most runs that each claim can return.
    claiming: BTreeMap<QueueName, usize>,
    /// Random for each start of the node. Together with `claims` it gives every claim a unique id.
    claim_id_prefix: u64,
    claims: u64,
    running: BTreeMap<RunId, ActiveRun>,
    /// Whether the node is shutting down. Runs from claims that are still in flight are then released.
    shutting_down: bool,
    /// Namespaces with a heartbeat in flight.
    heartbeating: BTreeSet<String>,
    /// Runs with a completion report in flight.
    reporting: BTreeSet<RunId>,
    calls: FuturesUnordered<BoxFuture<'static, CallResult>>,
    results_tx: mpsc::Sender<(RunId, Token, Option<Ended>)>,
    results_rx: mpsc::Receiver<(RunId, Token, Option<Ended>)>,
}

/// Returns whether the executor acts on an effect.
pub fn is_relevant(effect: &Effect) -> bool {
    match effect {
        // Other queues are for external workers.
        Effect::QueueReady { queue, .. } => queue.starts_with('@'),
        effect => matches!(effect, Effect::WorkerModeChanged { .. } | Effect::WorkCancelled { .. } | Effect::Resumed),
    }
}

impl Executor {
    /// Creates the executor. Handlers run on `handler_threads`, whichever runtime drives the executor.
    pub fn new(
        handler_threads: Threads,
        service: Service,
        settings: watch::Receiver<ExecutorSettings>,
        Runners { handlers, publishers, backups }: Runners,
        effects: EffectStream,
        metrics: Arc<Metrics>,
    ) -> Self {
        let clock = service.clock.clone();
        let (results_tx, results_rx) = mpsc::channel(RESULT_BUFFER);
        let on_isolation: runner::IsolationCallback = Arc::new(move |isolation: &runner::Isolation| {
            tracing::info!(cgroup = isolation.cgroup.as_deref(), "commands are limited {isolation}");
            metrics.set_command_isolation(isolation);
        });
        let backends = Backends {
            tails: Default::default(),
            commands: Default::default(),
            handlers,
            backups,
            publishers,
            #[cfg(feature = "plugins")]
            plugins: Arc::new(crate::executor::plugins::Plugins::new(service.scan_threads.clone())),
            logs: service.logs.clone(),
            clock: clock.clone(),
            threads: handler_threads,
            unrunnable: Unrunnable::default(),
        };
        let next_registration = clock.instant();
        let mut executor = Self {
            node: service.node,
            labels: Labels::new(),
            clock,
            backends: Arc::new(backends),
            settings,
            on_isolation,
            command_slots: Ok(0),
            next_load_check: None,
            service,
            effects,
            claim_at: BTreeMap::new(),
            served: BTreeMap::new(),
            next_registration,
            claiming: BTreeMap::new(),
            claim_id_prefix: seam::rng().next_u64(),
            claims: 0,
            running: BTreeMap::new(),
            shutting_down: false,
            heartbeating: BTreeSet::new(),
            reporting: BTreeSet::new(),
            calls: FuturesUnordered::new(),
            results_tx,
            results_rx,
        };
        executor.apply_settings();
        executor
    }

    /// Runs until the node drains. It then claims nothing more, and returns once every attempt has ended and been
    /// reported. Attempts that take too long are asked to stop, so that other nodes can take over at once.
    pub async fn run(mut self, mut drain: Drain) -> Result<(), StoreError> {
        self.scan_queues()?;
        let mut draining = false;
        let backends = self.backends.clone();
        let mut shutdown = drain.clone();
        while !draining || !self.running.is_empty() || !self.calls.is_empty() {
            // A removed node must not register again: it would stay in the tables as a worker that does nothing.
            if draining || self.service.replica.is_removed() {
                self.claim_at.clear();
                self.served.clear();
            }
            let sleep = self.start_due_calls();
            tokio::select! {
                biased;
                Some((run, token, completion)) = self.results_rx.recv() => {
                    self.on_attempt_ended(run, token, completion);
                    // Collect the other results that are ready, to report them together.
                    while let Ok((run, token, completion)) = self.results_rx.try_recv() {
                        self.on_attempt_ended(run, token, completion);
                    }
                }
                Some(call) = self.calls.next(), if !self.calls.is_empty() => self.on_call_result(call),
                event = self.effects.next() => match event {
                    Some(EffectEvent::Effects(effects)) => effects.list.iter().try_for_each(|effect| self.on_effect(effect))?,
                    Some(EffectEvent::Lagged { .. }) => self.scan_queues()?,
                    None => break,
                },
                () = backends.handlers.changed() => self.scan_queues()?,
                Ok(()) = self.settings.changed() => {
                    self.apply_settings();
                    self.scan_queues()?;
                }
                () = drain.requested(), if !draining => draining = true,
                timeout = shutdown.stop_requested(), if !self.shutting_down => {
                    self.shutting_down = true;
                    let by = self.clock.instant() + timeout;
                    for running in self.running.values() {
                        running.deadline.send_modify(|deadline| deadline.stop_for_shutdown(by));
                    }
                }
                () = self.clock.sleep(sleep) => {}
            }
        }
        Ok(())
    }

    fn on_effect(&mut self, effect: &Effect) -> Result<(), StoreError> {
        match effect {
            Effect::QueueReady { namespace, queue, selectors } => {
                let Some(queue) = self.served_queue(queue) else { return Ok(()) };
                if self.served.entry(namespace.clone()).or_default().insert(queue.clone()) {
                    self.next_registration = self.clock.instant();
                }
                if !selectors.is_empty() && !selectors.iter().any(|selector| self.matches(&queue, selector)) {
                    return Ok(());
                }
                let queue = (namespace.clone(), queue);
                let delay = CLAIM_DELAY_PER_RUN
                    * u32::try_from(self.running.len()).unwrap_or(CLAIM_DELAY_MAX_RUNS).min(CLAIM_DELAY_MAX_RUNS);
                let at = self.clock.instant() + if self.should_yield(&queue) { UNRUNNABLE_DELAY } else { delay };
                let claim_at = self.claim_at.entry(queue).or_insert(at);
                *claim_at = at.min(*claim_at);
            }
            // This worker's mode changed, and runs that it was denied meanwhile may still be waiting.
            Effect::WorkerModeChanged { worker } if *worker == self.worker(&worker.namespace) => {
                let now = self.clock.instant();
                for queue in self.served.get(&worker.namespace).into_iter().flatten() {
                    self.claim_at.entry((worker.namespace.clone(), queue.clone())).or_insert(now);
                }
            }
            Effect::WorkCancelled { run, token, .. } => {
                if let Some(running) = self.running.get(run).filter(|running| running.token == *token) {
                    let by = self.cancel_deadline(*run);
                    running.deadline.send_modify(|deadline| deadline.cancel(by));
                }
            }
            Effect::Resumed => self.scan_queues()?,
            _ => {}
        }
        Ok(())
    }

    /// Returns when a cancelled run must have ended. The cancellation may have set its own grace period.
    fn cancel_deadline(&self, run: RunId) -> Instant {
        let row = self.service.view().run(run).ok().flatten().filter(|row| !row.state.is_finished());
        let by = row.and_then(|row| row.flow.as_ref().and_then(|flow| flow.cancelled_by));
        let timeout = by.map_or(limits::STOP_WITHIN, |by| by.since(self.clock.now()));
        self.clock.instant() + timeout.min(limits::CANCEL_GRACE_MAX).to_std()
    }

    /// Starts all calls that are due. Returns how long to sleep until the next one.
    fn start_due_calls(&mut self) -> Duration {
        self.report_results();
        let now = self.clock.instant();
        self.check_load(now);
        if self.next_registration <= now {
            self.register(now);
        }
        let mut next = self.next_load_check.map_or(self.next_registration, |at| at.min(self.next_registration));
        let max_commands = *self.command_slots.as_ref().unwrap_or(&0);
        // Slots in use, by kind. Claims in flight count at their maximum.
        let mut in_use = [0_usize; 4];
        let slots = [self.settings.borrow().handler_slots, max_commands, limits::PLUGIN_CALLS, OTHER_SLOTS];
        self.running.values().for_each(|running| in_use[running.slot as usize] += 1);
        self.claiming.iter().for_each(|((_, queue), max_runs)| in_use[SlotKind::of(queue) as usize] += max_runs);
        // Namespaces share the slots: the queue that has waited longest goes first.
        let mut candidates: Vec<_> = std::mem::take(&mut self.claim_at).into_iter().collect();
        candidates.sort_by_key(|(_, at)| *at);
        for (queue, at) in candidates {
            let kind = SlotKind::of(&queue.1) as usize;
            let free = slots[kind].saturating_sub(in_use[kind]).min(self.free_slots_of(&queue.1));
            if at > now || free == 0 || self.claiming.contains_key(&queue) {
                if at > now && free > 0 {
                    next = next.min(at);
                }
                self.claim_at.insert(queue, at);
                continue;
            }
            let max_runs = free.min(self.claim_size(&queue));
            in_use[kind] += max_runs;
            self.claim(queue, max_runs);
        }
        while let Some((at, namespace)) = self.next_heartbeat() {
            if at > now {
                next = next.min(at);
                break;
            }
            self.send_heartbeat(now, namespace);
        }
        next.saturating_duration_since(now)
    }

    /// Returns when the next heartbeat is due, and for which namespace. Namespaces do not wait for each other's
    /// responses.
    fn next_heartbeat(&self) -> Option<(Instant, String)> {
        let candidates = self.running.values().filter(|running| !self.heartbeating.contains(&running.namespace));
        candidates
            .min_by_key(|running| running.next_heartbeat)
            .map(|running| (running.next_heartbeat, running.namespace.clone()))
    }

    fn claim(&mut self, queue: QueueName, max: usize) {
        let mut info = self.worker_info(&queue.0);
        if queue.1 == EXEC_QUEUE {
            info.labels.extend(self.stranded_selector(&queue.0).unwrap_or_default());
        }
        if !self.runs_functions(&queue.1) {
            info.labels.remove(DURABLE_LABEL);
        }
        self.claims += 1;
        let claim = Claim {
            confirm: false,
            ahead: 0,
            worker: self.worker(&queue.0),
            id: Some(format!("{:016x}-{}", self.claim_id_prefix, self.claims)),
            queues: vec![queue.1.clone()],
            max: max as u32,
            lease: knob!(NodeLease, LEASE),
            about: info,
        };
        self.claiming.insert(queue.clone(), max);
        let service = self.service.clone();
        let sent_at = self.clock.instant();
        self.calls.push(Box::pin(async move {
            let until = sent_at + claim.lease.to_std();
            // Count the lease from the first try, however often the claim is retried: no lease can have started
            // earlier.
            let result = retry_if_unknown(&service.clock, until, || service.claim_local(claim.clone())).await;
            CallResult::Claim { queue, sent_at, result }
        }));
    }

    /// Sends a heartbeat for this node's runs in a namespace. Called when a third of some lease has passed.
    fn send_heartbeat(&mut self, now: Instant, namespace: String) {
        let mut runs = Vec::new();
        for (run, running) in self.running.iter_mut().filter(|(_, running)| running.namespace == namespace) {
            if runs.len() < limits::BEAT_RUNS {
                running.next_heartbeat = now + RETRY_DELAY;
                runs.push(BeatRun::new(*run, running.token));
            }
        }
        self.heartbeating.insert(namespace.clone());
        let request = BeatRequest { worker: self.worker(&namespace).name, runs: runs.clone() };
        let service = self.service.clone();
        self.calls.push(Box::pin(async move {
            let principal = Principal::cluster();
            let result = with_timeout(
                service.replica.stretched(CALL_TIMEOUT),
                service.heartbeat(&principal, namespace.clone(), request),
            )
            .await;
            let result = result.map(|response| {
                let item = response.runs.iter().map(|item| (item.state, item.expires_in.map(Millis::to_std)));
                runs.iter()
                    .zip(item)
                    .map(|(run, (holding, expires_in))| (run.run, run.token, holding, expires_in))
                    .collect()
            });
            CallResult::Heartbeat { namespace, sent_at: now, result }
        }));
    }

    /// Reports the results of finished attempts to the log.
    fn report_results(&mut self) {
        let mut by_namespace: BTreeMap<&str, Vec<CompleteItem>> = BTreeMap::new();
        let level = self.service.level();
        let mut tails = self.backends.tails();
        tails.retain(|run, _| self.running.contains_key(run));
        for (run, running) in &self.running {
            if !self.reporting.contains(run)
                && let Some(ended) = running.completion.clone()
            {
                let items = by_namespace.entry(&running.namespace).or_default();
                if items.len() < limits::CLAIM_RUNS as usize {
                    let ended = ended.within_limit(level);
                    let output_tail = if ended.has_failed() { tails.get(run).cloned() } else { None };
                    let is_throttled = ended.is_throttled && level >= campanile_model::since!(Breakers);
                    let item = CompleteItem {
                        output_tail,
                        is_throttled,
                        ..CompleteItem::new(*run, running.token, ended.completion)
                    };
                    items.push(item.with_failure(ended.failure));
                }
            }
        }
        drop(tails);
        for (namespace, items) in by_namespace {
            let runs: Vec<_> = items.iter().map(|item| (item.run, item.token)).collect();
            self.reporting.extend(runs.iter().map(|(run, _)| *run));
            let service = self.service.clone();
            let worker = self.worker(namespace);
            self.calls.push(Box::pin(async move {
                // A rejected item means that another node holds the run by now, or that it has ended in another way.
                let result =
                    with_timeout(service.replica.stretched(CALL_TIMEOUT), service.complete_local(worker, items))
                        .await
                        .map(drop);
                if result.is_err() {
                    service.clock.sleep(RETRY_DELAY).await;
                }
                CallResult::Report { runs, result }
            }));
        }
    }

    fn on_call_result(&mut self, call: CallResult) {
        match call {
            CallResult::Claim { queue, sent_at, result } => {
                self.claiming.remove(&queue);
                let now = self.clock.instant();
                let retry_at = match result {
                    Ok((claimed, retry_in)) => {
                        let has_more = !claimed.is_empty() && self.waiting(&queue) != (0, 0);
                        claimed.into_iter().for_each(|claimed| self.start(&queue.0, claimed, sent_at));
                        let next = now + if self.should_yield(&queue) { UNRUNNABLE_DELAY } else { Duration::ZERO };
                        retry_in.map(|wait| now + wait.to_std()).or(has_more.then_some(next))
                    }
                    Err(ServiceError(rejection)) => {
                        tracing::debug!(%rejection, queue = queue.1, "claiming runs failed; trying again");
                        Some(now + RETRY_DELAY)
                    }
                };
                if let Some(at) = retry_at {
                    self.claim_at.entry(queue).or_insert(at);
                }
            }
            CallResult::Heartbeat { namespace, sent_at, result } => {
                self.heartbeating.remove(&namespace);
                for (run, token, holding, expires_in) in result.into_iter().flatten() {
                    let stop_by = (holding != Holding::Ok).then(|| self.cancel_deadline(run));
                    if let Some(running) = self.running.get_mut(&run).filter(|running| running.token == token) {
                        running.on_heartbeat(sent_at, holding, expires_in, stop_by);
                    }
                }
            }
            CallResult::Report { runs, result } => {
                for (run, token) in runs {
                    self.reporting.remove(&run);
                    // A failed report is retried while this node holds the lease.
                    let lease_ended = |running: &ActiveRun| self.clock.instant() >= running.deadline.borrow().lease_end;
                    let active = self.running.get(&run).filter(|running| running.token == token);
                    if active.is_some_and(|running| result.is_ok() || lease_ended(running)) {
                        self.running.remove(&run);
                    }
                }
            }
        }
    }

    /// Returns how many runs wait in a queue for any node, and how many for this node only. A read error counts as
    /// zero: the next scan reports it.
    fn waiting(&self, (namespace, queue): &QueueName) -> (u64, u64) {
        let view = self.service.view();
        let private = private_queue(queue, &self.worker(namespace).name);
        let waiting = |queue: &str| view.queue(namespace, queue).ok().flatten().map_or(0, |row| row.waiting);
        (waiting(queue), waiting(&private))
    }

    /// Returns whether to let other nodes claim first, because this node could not run its last command.
    fn should_yield(&self, (namespace, queue): &QueueName) -> bool {
        queue == EXEC_QUEUE
            && self.backends.unrunnable.failed_recently(self.clock.instant())
            && !self.other_exec_nodes(namespace).is_empty()
    }

    /// Returns how many runs to claim at once: this node's fair share. Runs that other nodes leave remain for its next
    /// claim.
    fn claim_size(&self, queue: &QueueName) -> usize {
        if self.should_yield(queue) {
            return 1;
        }
        let (waiting, private) = self.waiting(queue);
        let nodes = self.service.view().nodes().unwrap_or_default().iter().filter(|node| node.up).count();
        let share = waiting.div_ceil(nodes.max(1) as u64) + private;
        usize::try_from(share).unwrap_or(MAX_CLAIM_BATCH).clamp(1, MAX_CLAIM_BATCH)
    }

    fn start(&mut self, namespace: &str, claimed: LocalRun, sent_at: Instant) {
        let run = claimed.run.id;
        let token = claimed.run.token;
        let expires_in = claimed.lease_duration.to_std();
        let until = if planted!(CommandsOutlive) { sent_at + expires_in * 60 } else { sent_at + expires_in };
        let (deadline, deadline_rx) = watch::channel(AttemptDeadline::new(until));
        let queue = claimed.spec.target.queue().unwrap_or_default();
        let slot = SlotKind::of(&queue);
        let secret_namespace = namespace.to_owned();
        let namespace = namespace.to_owned();
        // The claim was sent before the shutdown, and its response came late.
        let completion = self.shutting_down.then(|| Completion::Released.into());
        self.running.insert(
            run,
            ActiveRun { namespace, token, queue, slot, next_heartbeat: sent_at + expires_in / 3, deadline, completion },
        );
        if self.shutting_down {
            return;
        }
        let backends = self.backends.clone();
        let results_tx = self.results_tx.clone();
        let service = self.service.clone();
        seam::spawn(async move {
            let work = async {
                let (target, hidden) = match filled_target(&service.secrets, &secret_namespace, &claimed) {
                    Ok(filled) => filled,
                    Err(error) => {
                        let is_permanent = matches!(error, FillError::Value(_));
                        let retry = if is_permanent { RetryAsked::Never } else { RetryAsked::Auto };
                        return Some(Ended::failed(FailureKind::Refused, error.to_string(), retry));
                    }
                };
                match &target {
                    Target::Exec(exec) => backends.exec(&service, &claimed, exec, hidden, deadline_rx).await,
                    Target::Handler(handler) => {
                        backends.call_handler(&service, &secret_namespace, &claimed, handler, deadline_rx).await
                    }
                    Target::Publish(target) => backends.publish(&secret_namespace, &claimed, target, deadline_rx).await,
                    Target::Backup(target) => {
                        backends.back_up(&service, &secret_namespace, &claimed, target, deadline_rx).await
                    }
                    #[cfg(feature = "plugins")]
                    Target::Plugin(target) => {
                        backends.call_plugin(&service, &secret_namespace, &claimed, target, deadline_rx).await
                    }
                    #[cfg(not(feature = "plugins"))]
                    Target::Plugin(_) => Some(Completion::Released.into()),
                    Target::Http(_) | Target::Queue(_) | Target::Workflow(_) => None,
                }
            };
            let completion = catch_panic(work).await;
            let _ = results_tx.send((run, token, completion)).await;
        });
    }

    fn on_attempt_ended(&mut self, run: RunId, token: Token, completion: Option<Ended>) {
        let Some(running) = self.running.get_mut(&run).filter(|running| running.token == token) else { return };
        match completion {
            Some(completion) => running.completion = Some(completion),
            None => drop(self.running.remove(&run)),
        }
    }
}
