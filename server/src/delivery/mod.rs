//! The dispatcher, which runs on every node. It sends the webhook attempts that the log assigns to this node, and
//! reports their outcomes.
//!
//! 1. [`AttemptReady`](Effect::AttemptReady) effects announce attempts. This node's attempts are queued per host.
//! 2. An attempt is sent only under a valid lease: the leader has confirmed this incarnation of the node, the node has
//!    followed the log that far, and the lease has not expired on the node's monotonic clock. Without a lease nothing
//!    is sent. A fenced node drops its queue, because the log reassigns those attempts.
//! 3. Outcomes are proposed in batches ([`outcomes`]). The log rejects those with a stale fencing token.
//! 4. A draining node waits until its shards have moved to other nodes, and then sends the attempts that it still owns.
//! 5. An attempt whose deadline passes while it is queued is reported and not sent.
//!
//! The dispatcher never retries an attempt itself: the retry policy decides, and every retry goes through the log.

mod host_queues;
mod inspect;
mod outcomes;
mod reload;
mod specs;
mod targets;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use campanile_model::{NodeId, Outcome, OutcomeItem, Run, RunId, TaskSpec, Token, limits};
use campanile_raft::{Capacity, EffectEvent, EffectStream, Replica};
use campanile_seam::{self as seam, Clock, knob, planted, probe_fill, sometimes};
use campanile_store::{Effect, StoreError};
use futures::FutureExt;
use tokio::sync::{mpsc, oneshot};

use crate::drain::Drain;
use crate::egress::NetworkPolicy;
use crate::egress::{Egress, Networks};
use crate::policy;
use crate::policy::attempt::{ResultKind, SendResult};
use crate::secrets::vault::{Secrets, Vault};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::traces::{SpanExporter, Tracer};
use crate::ticker::AdaptiveTicker;
use host_queues::{Destination, HostQueues, QueueLimits};
pub use inspect::DispatcherHandle;
pub(crate) use inspect::Query;
use outcomes::Reporter;
use rand::Rng;
use rand::rngs::SmallRng;
use reload::Reload;
use specs::{DefinitionCache, TaskNames};
pub use targets::Targets;

/// Batches of effects that may be queued. On overflow the dispatcher reloads from the tables.
const MAX_EFFECTS: usize = 4096;
/// Attempts queued in memory, in total and per destination. Further ones stay in the tables until there is capacity. At
/// most [`limits::DEFINITIONS_BYTES`] of definitions are held with them.
const MAX_QUEUED: usize = 100_000;
const MAX_QUEUED_PER_DESTINATION: usize = 10_000;
/// Ended attempts that may wait for their connection slots to be released.
const MAX_ENDED: usize = 1024;
/// A tick that is handled this late means that the node has too many deliveries or too little CPU.
const MAX_TICK_LAG: Duration = Duration::from_millis(100);
/// How often the namespaces' quotas of webhooks in flight are reread.
const QUOTA_REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// How long an idle, draining node waits for its shards to move, if another node may take them.
const SHARD_MOVE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct DispatcherConfig {
    pub node: NodeId,
    /// This node's relative share of deliveries: see [`Capacity`].
    pub weight: Arc<AtomicU16>,
    /// Attempts in flight at once.
    pub connections: usize,
    /// Attempts in flight at once to one host.
    pub connections_per_host: usize,
    /// Once this many connections are open, new ones are not kept alive for reuse.
    pub max_open_connections: usize,
    /// Signs webhooks whose target has no secret of its own.
    pub webhook_secret: Option<String>,
    /// The address of this node's API, which webhooks may not call.
    pub api: Option<SocketAddr>,
    /// The networks that webhooks may reach. `egress` has their proxy and TLS settings.
    pub networks: Networks,
    pub egress: Egress,
    /// Decrypts the secrets in definitions.
    pub vault: Vault,
    /// The polling interval for changes that no effect announces, mainly the lease.
    pub tick: Duration,
    pub spans: Option<Arc<dyn SpanExporter>>,
}

/// One attempt to be sent.
pub(crate) struct Attempt {
    pub run: Run,
    pub spec: Arc<TaskSpec>,
    pub task_name: Arc<str>,
    /// The task's namespace.
    pub namespace: Arc<str>,
    /// The run's deadline.
    pub ends_by: Option<Instant>,
    /// The run's start deadline. Only set for a first attempt.
    pub starts_by: Option<Instant>,
}

impl Attempt {
    /// Returns when it becomes too late to send the attempt, and the run's outcome in that case.
    fn expiry(&self) -> Option<(Instant, Outcome)> {
        let starts_by = self.starts_by.map(|at| (at, Outcome::Missed));
        starts_by.into_iter().chain(self.ends_by.map(|at| (at, Outcome::Failed))).min_by_key(|(at, _)| *at)
    }
}

pub struct Dispatcher {
    config: DispatcherConfig,
    replica: Replica,
    clock: Clock,
    metrics: Arc<Metrics>,
    tracer: Tracer,
    targets: Targets,
    rng: SmallRng,
    effects: EffectStream,
    reports: Reporter,
    ended: mpsc::Sender<(RunId, Token)>,
    ended_inbox: mpsc::Receiver<(RunId, Token)>,
    /// This node's fence: the lowest token that it may send. `None` unless the log lists this incarnation as up.
    fence: Option<Token>,
    /// Whether this is a restored cluster that has not resumed.
    is_held: bool,
    queues: HostQueues,
    /// The attempts in flight, by run.
    in_flight: BTreeMap<RunId, InFlight>,
    /// Attempts that were sent and whose outcome is being committed. The tables still list them as running, so this
    /// prevents a second send. Bounded by the report queue, plus those whose ending effect was missed, until the next
    /// reload.
    reported: BTreeMap<RunId, Token>,
    /// The log index up to which this node has processed its effects or read the tables.
    seen_index: u64,
    reload: Option<Reload>,
    /// Live runs read in one step.
    page_size: usize,
    /// Whether another page should be read from the tables now.
    has_more_to_read: bool,
    /// When the namespaces' quotas were last read.
    quotas_read_at: Option<Instant>,
    specs: DefinitionCache,
    /// The vault's key generation at the last send. Queued definitions were encrypted with those keys.
    key_generation: u64,
    draining: Option<Draining>,
}

/// What a draining dispatcher waits for, besides attempts in flight.
struct Draining {
    /// Whether this node still owns shards. While it does, it keeps getting new attempts, so its queue would never
    /// empty.
    owns_shards: bool,
    /// When the node stops even if it still owns shards.
    deadline: Instant,
}

struct InFlight {
    token: Token,
    destination: Destination,
    /// Sending on this channel, or dropping it, abandons the attempt.
    abandon: oneshot::Sender<()>,
}

/// Returns whether the dispatcher subscribes to this effect.
fn is_relevant(effect: &Effect) -> bool {
    match effect {
        // A worker's run has no owner.
        Effect::RunEnded { owner, .. } => *owner != NodeId::default(),
        Effect::AttemptReady { .. } | Effect::RunTimerArmed { .. } => true,
        Effect::NodeFenced { .. } | Effect::ShardsMoved => true,
        _ => false,
    }
}

impl Dispatcher {
    pub fn new(config: DispatcherConfig, replica: Replica, clock: Clock, metrics: Arc<Metrics>, rng: SmallRng) -> Self {
        let effects = replica.subscribe("dispatcher", knob!(DispatcherEffects, MAX_EFFECTS), is_relevant);
        let reports = Reporter::start(replica.clone(), clock.clone(), metrics.clone());
        let (ended, ended_inbox) = mpsc::channel(MAX_ENDED);
        let policy = NetworkPolicy::new(config.networks.clone(), replica.clone(), config.api);
        let secrets = Secrets::new(config.vault.clone(), replica.clone());
        let default_secret = config.webhook_secret.clone();
        let targets = Targets::new(
            replica.clone(),
            clock.clone(),
            default_secret,
            policy,
            config.egress.clone(),
            secrets,
            config.max_open_connections,
        );
        Self {
            queues: HostQueues::new(QueueLimits {
                connections: config.connections,
                connections_per_host: config.connections_per_host,
                queue: knob!(DispatcherQueue, MAX_QUEUED),
                queue_per_destination: knob!(DispatcherQueuePerHost, MAX_QUEUED_PER_DESTINATION),
                bytes: knob!(DispatcherQueueBytes, limits::DEFINITIONS_BYTES),
            }),
            key_generation: config.vault.generation(),
            tracer: Tracer::new(replica.clone(), config.spans.clone()),
            config,
            replica,
            clock,
            metrics,
            targets,
            rng,
            effects,
            reports,
            ended,
            ended_inbox,
            fence: None,
            is_held: false,
            in_flight: BTreeMap::new(),
            reported: BTreeMap::new(),
            seen_index: 0,
            reload: None,
            page_size: knob!(DispatcherPage, reload::PAGE),
            has_more_to_read: false,
            quotas_read_at: None,
            specs: DefinitionCache::default(),
            draining: None,
        }
    }

    pub fn targets(&self) -> Targets {
        self.targets.clone()
    }

    /// Runs until the node drains. Then it takes no new attempts, and returns once its own have ended and been
    /// reported.
    pub async fn run(mut self, mut drain: Drain, mut queries: mpsc::Receiver<Query>) -> Result<(), StoreError> {
        self.resync()?;
        let mut ticker = AdaptiveTicker::new(self.config.tick);
        while !self.is_drained() {
            tokio::select! {
                biased;
                Some((run, token)) = self.ended_inbox.recv() => {
                    self.finish(run, token);
                    // Whatever else has ended meanwhile, before the next sends.
                    while let Ok((run, token)) = self.ended_inbox.try_recv() {
                        self.finish(run, token);
                    }
                    self.send()?;
                }
                event = self.effects.next() => match event {
                    Some(event) => {
                        self.on_effects(event)?;
                        self.send()?;
                    }
                    None => break,
                },
                () = drain.requested(), if self.draining.is_none() => self.drain()?,
                Some((run, reply)) = queries.recv() => {
                    // The caller may have gone away.
                    let _ = reply.send(self.blocking_limit(run)?);
                    continue;
                }
                () = ticker.due() => {
                    self.refresh_quotas()?;
                    self.send()?;
                    self.report_capacity(ticker.due_at())?;
                    ticker.ticked(self.is_idle());
                    continue;
                }
                // Last, so that everything else has priority.
                () = tokio::task::yield_now(), if self.has_more_to_read => {
                    self.reload_step()?;
                    self.send()?;
                }
            }
            ticker.reset();
        }
        // Close the query channel, so that callers do not wait until the last report is committed.
        drop(queries);
        self.reports.close().await;
        Ok(())
    }

    /// Starts draining. If other nodes are up, the dispatcher waits for its shards to move to them.
    fn drain(&mut self) -> Result<(), StoreError> {
        let others = self.replica.store().view().nodes()?.iter().any(|node| node.up && node.id != self.config.node);
        let timeout = if others { self.replica.stretched(SHARD_MOVE_TIMEOUT) } else { Duration::ZERO };
        let draining = Draining { owns_shards: self.owns_shards()?, deadline: self.clock.instant() + timeout };
        let in_flight = self.in_flight.len();
        let queued = self.queues.queued();
        tracing::info!(in_flight, queued, owns_shards = draining.owns_shards, "draining");
        self.draining = Some(draining);
        Ok(())
    }

    fn owns_shards(&self) -> Result<bool, StoreError> {
        Ok(self.replica.store().view().shards()?.shards.iter().any(|shard| shard.owner == self.config.node))
    }

    fn is_drained(&self) -> bool {
        let Some(draining) = &self.draining else { return false };
        let nothing_more = if draining.owns_shards {
            self.clock.instant() >= draining.deadline || self.replica.all_draining()
        } else {
            let has_pending = self.queues.queued() > 0 || self.queues.has_spilled() || self.reload.is_some();
            !has_pending || !self.may_deliver()
        };
        self.in_flight.is_empty() && nothing_more
    }

    /// Returns whether there is nothing to deliver and the node is not draining.
    fn is_idle(&self) -> bool {
        let has_pending = self.queues.queued() > 0 || self.queues.has_spilled() || self.reload.is_some();
        self.in_flight.is_empty() && !has_pending && self.draining.is_none()
    }

    fn may_deliver(&self) -> bool {
        self.fence.is_some()
            && !self.is_held
            && self.replica.may_deliver(self.effects.cursor().current_index(self.seen_index))
    }

    fn on_effects(&mut self, event: EffectEvent) -> Result<(), StoreError> {
        let effects = match event {
            EffectEvent::Effects(effects) => effects,
            EffectEvent::Lagged { .. } => {
                tracing::warn!("the dispatcher fell behind the log; reloading attempts from the tables");
                return self.resync();
            }
        };
        // Collected first, so that their definitions are read in one batch.
        let count = effects.list.iter().filter(|effect| matches!(effect, Effect::AttemptReady { .. })).count();
        let mut ready = Vec::with_capacity(count);
        let mut names = TaskNames::new();
        for effect in &effects.list {
            match effect {
                Effect::AttemptReady { run, task }
                    if run.owner == self.config.node && self.fence.is_some_and(|fence| run.token >= fence) =>
                {
                    ready.push(Run::clone(run));
                    names.extend(task.as_ref().map(|task| (run.task, task)));
                }
                Effect::RunEnded { run, token, owner } => {
                    self.reported.remove(run);
                    if *owner == self.config.node {
                        self.push(std::mem::take(&mut ready), &names, None)?;
                        self.abandon(*run, *token);
                    }
                }
                Effect::RunTimerArmed { run, .. } => drop(self.reported.remove(run)),
                Effect::NodeFenced { node, .. } if *node == self.config.node => {
                    ready.clear();
                    self.resync()?;
                }
                Effect::ShardsMoved => {
                    if self.fence.is_none() {
                        self.resync()?;
                    }
                    let owns_shards = self.draining.is_some() && self.owns_shards()?;
                    if let Some(draining) = &mut self.draining {
                        draining.owns_shards = owns_shards;
                    }
                }
                _ => {}
            }
        }
        self.seen_index = self.seen_index.max(effects.index);
        self.push(ready, &names, None)
    }

    /// Reads from the tables whether this incarnation is up, abandons fenced attempts, and starts a full reload.
    fn resync(&mut self) -> Result<(), StoreError> {
        let view = self.replica.store().view();
        self.seen_index = view.index();
        self.is_held = view.is_held();
        let incarnation = self.replica.incarnation();
        let row = view.nodes()?.into_iter().find(|node| node.id == self.config.node);
        let current = row.filter(|row| row.up && row.incarnation == incarnation).map(|row| row.fence);
        if current != self.fence {
            match current {
                Some(fence) => tracing::info!(%fence, "delivering"),
                None => tracing::warn!("not delivering: the cluster does not list this node as up"),
            }
            // Attempts older than the fence have been reassigned.
            let fence = current.unwrap_or(Token(u64::MAX));
            let fenced: Vec<RunId> =
                self.in_flight.iter().filter(|(_, flight)| flight.token < fence).map(|(run, _)| *run).collect();
            for run in fenced {
                sometimes!(SendAbandoned);
                self.abandon(run, Token(u64::MAX));
            }
            self.fence = current;
        }
        self.queues.clear();
        self.start_reload();
        Ok(())
    }

    /// Starts as many attempts as the limits and the lease allow.
    fn send(&mut self) -> Result<(), StoreError> {
        if self.is_held && !self.replica.store().view().is_held() {
            // The resume has extended the deadlines of the queued attempts.
            self.resync()?;
        }
        self.metrics.delivery_lease_held.set(i64::from(self.may_deliver()));
        if self.fence.is_none() || self.is_held || self.draining.as_ref().is_some_and(|draining| draining.owns_shards) {
            return Ok(());
        }
        self.reload_if_keys_changed();
        self.report_expired();
        self.has_more_to_read |= self.reload.is_some() || self.queues.needs_refill();
        while self.queues.has_ready() && self.may_deliver() {
            let Some((destination, waiting)) = self.queues.pop() else { break };
            match self.load_attempt(waiting)? {
                // The deletion cancels the run.
                Some(attempt) if self.replica.store().view().is_closed(&attempt.run, &attempt.namespace)? => {
                    self.queues.release(&destination)
                }
                Some(attempt) => self.start(destination, attempt),
                None => self.queues.release(&destination),
            }
        }
        probe_fill!("dispatcher miscounted", self.queues.inconsistencies(self.in_flight.len()), 0);
        self.metrics.attempts_queued.set(self.queues.queued() as i64);
        self.metrics.attempts_in_flight.set(self.in_flight.len() as i64);
        Ok(())
    }

    /// Reports queued attempts whose deadline has passed, so that their runs do not wait for a connection. Stops when
    /// the report queue is full.
    fn report_expired(&mut self) {
        let now = self.clock.instant();
        while let Some(permit) = self.reports.try_reserve()
            && let Some((run, token, result)) = self.queues.pop_expired(now)
        {
            let field = if result == Outcome::Missed { "start_by" } else { "deadline" };
            let error = format!("it was not sent before the run's {field} had passed");
            self.metrics.count_attempt(&result);
            self.reported.insert(run, token);
            let failure = Some(campanile_model::api::FailureKind::Refused);
            permit.send(OutcomeItem { error, failure, ..OutcomeItem::new(run, token, result) });
        }
    }

    /// Describes the limit that blocks a run's attempt, whether it is queued in memory or spilled to the tables.
    fn blocking_limit(&mut self, run: RunId) -> Result<Option<String>, StoreError> {
        if self.in_flight.contains_key(&run) || self.reported.contains_key(&run) {
            return Ok(None);
        }
        let Some(run) = self.replica.store().view().run(run)? else { return Ok(None) };
        let cached = self.specs.get(&self.replica, &self.targets, &[run], &TaskNames::new())?.pop().flatten();
        Ok(cached.and_then(|(_, destination, _)| self.queues.blocking_limit(&destination)))
    }

    /// Reloads all attempts when the encryption keys have changed. A queued definition may need a key that has been
    /// removed, while the tables have the re-encrypted one.
    fn reload_if_keys_changed(&mut self) {
        let generation = self.config.vault.generation();
        if std::mem::replace(&mut self.key_generation, generation) != generation {
            self.queues.clear();
            self.start_reload();
        }
    }

    /// Sets this node's part of each namespace's `webhooks_in_flight` quota, in proportion to the shards that it owns,
    /// and at least 1.
    fn refresh_quotas(&mut self) -> Result<(), StoreError> {
        let now = self.clock.instant();
        if self.quotas_read_at.is_some_and(|at| now.saturating_duration_since(at) < QUOTA_REFRESH_INTERVAL) {
            return Ok(());
        }
        self.quotas_read_at = Some(now);
        let view = self.replica.store().view();
        let bounded =
            view.namespaces()?.into_iter().filter_map(|(name, row)| Some((name, row.quota().webhooks_in_flight?)));
        let bounded: Vec<(String, u32)> = bounded.collect();
        let shards = if bounded.is_empty() { Vec::new() } else { view.shards()?.shards };
        let owned = shards.iter().filter(|shard| shard.owner == self.config.node).count();
        let share = |allowed: u32| (allowed as usize * owned / shards.len().max(1)).max(1);
        self.queues.set_quotas(bounded.into_iter().map(|(name, allowed)| (name.into(), share(allowed))).collect());
        Ok(())
    }

    /// Reports this node's capacity to the leader. The node is strained if it lacks connections, or is late for the
    /// tick that was due at `due_at`.
    fn report_capacity(&self, due_at: Instant) -> Result<(), StoreError> {
        let is_late = seam::clock::instant().saturating_duration_since(due_at) > MAX_TICK_LAG;
        self.replica.set_capacity(Capacity {
            weight: if self.targets.secrets().are_open_only_to_others()? {
                0
            } else {
                self.config.weight.load(Ordering::Relaxed)
            },
            overloaded: is_late || self.queues.is_saturated(),
        });
        Ok(())
    }

    fn start(&mut self, destination: Destination, attempt: Attempt) {
        let run = attempt.run.id;
        let token = attempt.run.token;
        let (abandon, mut abandoned) = oneshot::channel();
        if let Some(earlier) = self.in_flight.insert(run, InFlight { token, destination, abandon }) {
            // An earlier attempt of the same run is obsolete, because the log has issued a higher token.
            self.queues.release(&earlier.destination);
            let _ = earlier.abandon.send(());
        }
        let targets = self.targets.clone();
        let reports = self.reports.sender();
        let ended_sender = self.ended.clone();
        let clock = self.clock.clone();
        let metrics = self.metrics.clone();
        let random = self.rng.next_u64();
        let attempt = Attempt { run: self.tracer.with_attempt_context(attempt.run), ..attempt };
        seam::spawn(async move {
            let lateness_ms = clock.now().millis_from(attempt.run.due_at).max(0);
            if attempt.run.attempt == 1 {
                metrics.delivery_lateness.observe(lateness_ms as f64 / 1000.0);
            }
            let ended = tokio::select! {
                biased;
                _ = &mut abandoned => {
                    if planted!(SentAfterEnd) {
                        clock.sleep(Duration::from_millis(200)).await;
                        targets.deliver(&attempt).await;
                    }
                    return;
                }
                ended = async {
                    if planted!(SentTwice) {
                        targets.deliver(&attempt).await;
                    }
                    // Catch panics, so that one definition or receiver cannot affect others, and the run still gets an
                    // outcome.
                    std::panic::AssertUnwindSafe(targets.deliver(&attempt)).catch_unwind().await.unwrap_or_else(|_| {
                        let error = "internal error during delivery; see the node's log".to_owned();
                        SendResult::without_response(ResultKind::Failed { wait: None }, error)
                    })
                } => ended,
            };
            let failure = ended.failure();
            let item = policy::attempt::report(&attempt.run, &attempt.spec, ended, clock.now(), random);
            let item = OutcomeItem { failure, ..item };
            metrics.count_attempt(&item.result);
            // The channel is bounded, so a stalled log slows deliveries instead of growing memory.
            let _ = reports.send(item).await;
            let _ = ended_sender.send((run, token)).await;
        });
    }

    /// Handles an attempt in flight that has completed.
    fn finish(&mut self, run: RunId, token: Token) {
        // A later attempt of the run may be in flight by now.
        if self.in_flight.get(&run).is_some_and(|flight| flight.token == token)
            && let Some(flight) = self.in_flight.remove(&run)
        {
            self.queues.release(&flight.destination);
            self.reported.insert(run, token);
        }
    }

    /// Aborts or dequeues the attempt of a run that ended elsewhere, for example by cancellation or fencing.
    fn abandon(&mut self, run: RunId, token: Token) {
        if self.in_flight.get(&run).is_some_and(|flight| flight.token <= token)
            && let Some(flight) = self.in_flight.remove(&run)
        {
            self.queues.release(&flight.destination);
            let _ = flight.abandon.send(());
        }
        self.queues.forget(run);
    }
}

#[cfg(test)]
mod tests;
