//! Every node's delivering part: it sends the attempts that the log has given this node, and reports how they ended.
//!
//! 1. [`Ready`](Effect::AttemptReady) effects name attempts; those of this node are queued per receiving host.
//! 2. An attempt is sent only under a valid lease: the leader has confirmed this incarnation of the node, which has
//!    followed the log that far, and the lease it granted has not run out on this node's own monotonic clock. Without
//!    one nothing is sent, and what was queued is forgotten, because the log gives it to somebody else.
//! 3. Outcomes go back in batches ([`outcomes`]). The log refuses the ones whose token is stale.
//! 4. A node that drains waits until its shards have gone to others, and then sends what it was given before.
//! 5. What is too late before there is a connection for it is reported, and not sent.
//!
//! It decides nothing: whether and when to try again is policy, and happens only by the log.

mod hosts;
mod outcomes;
mod questions;
mod reading;
mod specs;
mod targets;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::{NodeId, Outcome, OutcomeLine, Run, RunId, TaskSpec, Token, limits};
use campanile_raft::{Delivery, EffectStream, Offer, Replica};
use campanile_seam::{self as seam, Clock, bound, filled, planted, sometimes};
use campanile_store::{Effect, StoreError};
use futures::FutureExt;
use tokio::sync::{mpsc, oneshot};

use crate::drain::Drain;
use crate::looks::Looks;
use crate::metrics::Metrics;
use crate::policy;
use crate::policy::attempt::{Ended, How};
use crate::vault::{Secrets, Vault};
use hosts::{Bounds, Hosts, Receiver};
use outcomes::Reporter;
pub use questions::Deliveries;
use questions::Question;
use rand::Rng;
use rand::rngs::SmallRng;
use reading::Reading;
use specs::Specs;
pub(crate) use targets::{Connector, innermost};
pub use targets::{DENIED as DENIED_NETWORKS, Egress, Networks, Proxies, ReceiverTls, read_network};
use targets::{Reach, Targets};

/// Batches of effects that may wait; beyond that the tables are read again.
const EFFECTS: usize = 4096;
/// Attempts queued in memory, in all and for one receiver; beyond that they stay in the tables, and are read when there is
/// room again. Of their definitions no more than [`limits::DEFINITIONS_BYTES`] wait with them.
const QUEUE: usize = 100_000;
const QUEUE_PER_RECEIVER: usize = 10_000;
/// Attempts that have ended and wait for their places to be given back.
const ENDED: usize = 1024;
/// A node that comes so late to look after its deliveries has too many, or too little of the processor.
const LATE: Duration = Duration::from_millis(100);
/// Between two looks at how much namespaces may have in flight.
const LOOK_AT_QUOTAS: Duration = Duration::from_secs(1);
/// How long a node that drains, and has nothing in flight, waits until its shards have gone to others, if any may stay.
const SHARDS_MOVE_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct DispatcherConfig {
    pub node: NodeId,
    /// How much it offers to deliver: see [`Offer`].
    pub weight: u16,
    /// Attempts in flight at once.
    pub connections: usize,
    /// Attempts in flight at once to one host.
    pub connections_per_host: usize,
    /// With so many connections open none is kept for the next attempt.
    pub connections_open: usize,
    /// Signs webhooks whose target has no secret of its own.
    pub webhook_secret: Option<String>,
    /// Where the node's own API listens.
    pub api: Option<SocketAddr>,
    /// Where webhooks may go, and how.
    pub networks: Networks,
    pub egress: Egress,
    /// Opens what definitions have sealed.
    pub vault: Vault,
    /// Between two looks at what nothing announces: the lease above all.
    pub tick: Duration,
}

/// One attempt to be sent.
pub(crate) struct Attempt {
    pub run: Run,
    pub spec: Arc<TaskSpec>,
    pub task_name: Arc<str>,
    /// The task's.
    pub namespace: Arc<str>,
    /// When its run's deadline comes.
    pub ends_by: Option<Instant>,
    /// When its run has to have begun. Only of the first one.
    pub starts_by: Option<Instant>,
}

impl Attempt {
    /// When it is too late to send it, and how its run ends then.
    fn until(&self) -> Option<(Instant, Outcome)> {
        let starts_by = self.starts_by.map(|at| (at, Outcome::Missed));
        starts_by.into_iter().chain(self.ends_by.map(|at| (at, Outcome::Failed))).min_by_key(|(at, _)| *at)
    }
}

pub struct Dispatcher {
    config: DispatcherConfig,
    replica: Replica,
    clock: Clock,
    metrics: Arc<Metrics>,
    targets: Targets,
    rng: SmallRng,
    effects: EffectStream,
    reports: Reporter,
    ended: mpsc::Sender<(RunId, Token)>,
    ended_inbox: mpsc::Receiver<(RunId, Token)>,
    /// This node's fence, while the log says that this incarnation of it is up.
    serving: Option<Token>,
    hosts: Hosts,
    /// Aborts of the attempts in flight, by run.
    in_flight: BTreeMap<RunId, InFlight>,
    /// Attempts that have been made and are being reported: to the tables they are still to be made. As many as reports
    /// may wait, and those whose end was missed with the effects until the tables are read.
    reported: BTreeMap<RunId, Token>,
    /// This node knows what the log says of it up to this index, and up to the next entry that concerns it.
    known: u64,
    reading: Option<Reading>,
    /// Live runs that it reads in one step.
    page_size: usize,
    /// The tables have more that can be read now.
    has_more_to_read: bool,
    /// When it last looked how much each namespace may have in flight.
    quotas_at: Option<Instant>,
    specs: Specs,
    /// The keys that there were when it last sent: what waits was sealed with them.
    keys: u64,
    draining: Option<Draining>,
}

/// What is to be waited for before the node stops, other than attempts in flight.
struct Draining {
    /// Shards are still this node's: whatever is fired for them is, too, and there would be no end to it.
    owns_shards: bool,
    /// It stops in spite of them from here on.
    until: Instant,
}

struct InFlight {
    token: Token,
    receiver: Receiver,
    /// Dropped or sent: the attempt is abandoned.
    abandon: oneshot::Sender<()>,
}

/// What of the log it acts on.
fn concerns(effect: &Effect) -> bool {
    let is_of_attempts =
        matches!(effect, Effect::AttemptReady { .. } | Effect::RunEnded { .. } | Effect::RetryArmed { .. });
    is_of_attempts || matches!(effect, Effect::NodeFenced { .. } | Effect::ShardsMoved)
}

impl Dispatcher {
    pub fn new(config: DispatcherConfig, replica: Replica, clock: Clock, metrics: Arc<Metrics>, rng: SmallRng) -> Self {
        let effects = replica.subscribe("dispatcher", bound!(DispatcherEffects, EFFECTS), concerns);
        let reports = Reporter::start(replica.clone(), clock.clone(), metrics.clone());
        let (ended, ended_inbox) = mpsc::channel(ENDED);
        let reach = Reach::new(config.networks.clone(), replica.clone(), config.api);
        let secrets = Secrets::new(config.vault.clone(), replica.clone());
        let (default_secret, leaving) = (config.webhook_secret.clone(), (reach, config.egress.clone()));
        let targets =
            Targets::new(replica.clone(), clock.clone(), default_secret, leaving, secrets, config.connections_open);
        Self {
            hosts: Hosts::new(Bounds {
                connections: config.connections,
                connections_per_host: config.connections_per_host,
                queue: bound!(DispatcherQueue, QUEUE),
                queue_per_receiver: bound!(DispatcherQueuePerHost, QUEUE_PER_RECEIVER),
                bytes: bound!(DispatcherQueueBytes, limits::DEFINITIONS_BYTES),
            }),
            keys: config.vault.generation(),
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
            serving: None,
            in_flight: BTreeMap::new(),
            reported: BTreeMap::new(),
            known: 0,
            reading: None,
            page_size: bound!(DispatcherPage, reading::PAGE),
            has_more_to_read: false,
            quotas_at: None,
            specs: Specs::default(),
            draining: None,
        }
    }

    /// Runs until it is told to drain: then it takes nothing more and ends when all that it has been given has ended and
    /// been reported.
    pub async fn run(mut self, mut drain: Drain, mut asked: mpsc::Receiver<Question>) -> Result<(), StoreError> {
        self.look_at_own_row()?;
        let mut looks = Looks::new(self.config.tick);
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
                        self.follow(event)?;
                        self.send()?;
                    }
                    None => break,
                },
                () = drain.asked(), if self.draining.is_none() => self.drain()?,
                Some((run, answer)) = asked.recv() => {
                    // Nobody may wait for it any more.
                    let _ = answer.send(self.held_by(run)?);
                    continue;
                }
                () = looks.due() => {
                    self.look_at_quotas()?;
                    self.send()?;
                    self.offer(looks.due_at());
                    looks.looked(self.is_at_rest());
                    continue;
                }
                // Last, so that everything else goes before it.
                () = tokio::task::yield_now(), if self.has_more_to_read => {
                    self.read_on()?;
                    self.send()?;
                }
            }
            looks.stir();
        }
        // Whoever asks now is not to wait until the log has taken the last report.
        drop(asked);
        self.reports.close().await;
        Ok(())
    }

    /// From here on it waits for its shards to go to others, if there are any.
    fn drain(&mut self) -> Result<(), StoreError> {
        let others = self.replica.store().view().nodes()?.iter().any(|node| node.up && node.id != self.config.node);
        let patience = if others { SHARDS_MOVE_WITHIN } else { Duration::ZERO };
        let draining = Draining { owns_shards: self.owns_shards()?, until: self.clock.instant() + patience };
        let (in_flight, queued) = (self.in_flight.len(), self.hosts.queued());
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
            self.clock.instant() >= draining.until || self.replica.nobody_stays()
        } else {
            let given = self.hosts.queued() > 0 || self.hosts.is_behind() || self.reading.is_some();
            !given || !self.may_deliver()
        };
        self.in_flight.is_empty() && nothing_more
    }

    /// Whether there is nothing to deliver, and nobody waits for that.
    fn is_at_rest(&self) -> bool {
        let has_some = self.hosts.queued() > 0 || self.hosts.is_behind() || self.reading.is_some();
        self.in_flight.is_empty() && !has_some && self.draining.is_none()
    }

    fn may_deliver(&self) -> bool {
        self.serving.is_some() && self.replica.may_deliver(self.effects.told().followed(self.known))
    }

    fn follow(&mut self, event: Delivery) -> Result<(), StoreError> {
        let effects = match event {
            Delivery::Effects(effects) => effects,
            Delivery::Lagged { .. } => {
                tracing::warn!("dispatcher fell behind the log; reading the tables again");
                return self.look_at_own_row();
            }
        };
        // Gathered, because their definitions are read together.
        let mut ready = Vec::new();
        for effect in &effects.list {
            match effect {
                Effect::AttemptReady { run }
                    if run.owner == self.config.node && self.serving.is_some_and(|fence| run.token >= fence) =>
                {
                    ready.push(Run::clone(run));
                }
                Effect::RunEnded { run, token, owner } => {
                    self.reported.remove(run);
                    if *owner == self.config.node {
                        self.queue(std::mem::take(&mut ready))?;
                        self.abandon(*run, *token);
                    }
                }
                Effect::RetryArmed { run, .. } => drop(self.reported.remove(run)),
                Effect::NodeFenced { node, .. } if *node == self.config.node => {
                    ready.clear();
                    self.look_at_own_row()?;
                }
                Effect::ShardsMoved => {
                    if self.serving.is_none() {
                        self.look_at_own_row()?;
                    }
                    let owns_shards = self.draining.is_some() && self.owns_shards()?;
                    if let Some(draining) = &mut self.draining {
                        draining.owns_shards = owns_shards;
                    }
                }
                _ => {}
            }
        }
        self.known = self.known.max(effects.index);
        self.queue(ready)
    }

    /// Reads from the tables whether this incarnation is up, and if so every attempt that is this node's.
    fn look_at_own_row(&mut self) -> Result<(), StoreError> {
        let view = self.replica.store().view();
        self.known = view.index();
        let incarnation = self.replica.incarnation();
        let row = view.nodes()?.into_iter().find(|node| node.id == self.config.node);
        let serving = row.filter(|row| row.up && row.incarnation == incarnation).map(|row| row.fence);
        if serving != self.serving {
            match serving {
                Some(fence) => tracing::info!(%fence, "delivering"),
                None => tracing::warn!("not delivering: this node is not up in the cluster's tables"),
            }
            // Whatever is older than the fence is somebody else's now.
            let fence = serving.unwrap_or(Token(u64::MAX));
            let void: Vec<RunId> =
                self.in_flight.iter().filter(|(_, flight)| flight.token < fence).map(|(run, _)| *run).collect();
            for run in void {
                sometimes!(SendAbandoned);
                self.abandon(run, Token(u64::MAX));
            }
            self.serving = serving;
        }
        self.hosts.clear();
        self.read_all();
        Ok(())
    }

    /// Starts as many attempts as bounds and lease allow.
    fn send(&mut self) -> Result<(), StoreError> {
        self.metrics.serving.set(i64::from(self.may_deliver()));
        if self.serving.is_none() || self.draining.as_ref().is_some_and(|draining| draining.owns_shards) {
            return Ok(());
        }
        self.look_at_keys();
        self.give_up_late();
        self.has_more_to_read |= self.reading.is_some() || self.hosts.is_hungry();
        while self.hosts.has_ready() && self.may_deliver() {
            let Some((receiver, waiting)) = self.hosts.pop() else { break };
            match self.whole(waiting)? {
                Some(attempt) => self.start(receiver, attempt),
                None => self.hosts.release(&receiver),
            }
        }
        filled!("dispatcher miscounted", self.hosts.miscounted(self.in_flight.len()), 0);
        self.metrics.attempts_queued.set(self.hosts.queued() as i64);
        self.metrics.attempts_in_flight.set(self.in_flight.len() as i64);
        Ok(())
    }

    /// Reports attempts that are too late to be sent, as far as there is room for reports: their runs do not wait for a connection.
    fn give_up_late(&mut self) {
        let now = self.clock.instant();
        while let Some(place) = self.reports.place()
            && let Some((run, token, result)) = self.hosts.next_late(now)
        {
            let by = if result == Outcome::Missed { "start_by" } else { "deadline" };
            let error = format!("it had not been sent when the run's {by} had passed");
            self.metrics.attempts_ended(&result);
            self.reported.insert(run, token);
            place.send(OutcomeLine { run, token, result, status: None, error });
        }
    }

    /// What keeps an attempt from being sent, whether it waits in memory or in the tables.
    fn held_by(&mut self, run: RunId) -> Result<Option<String>, StoreError> {
        if self.in_flight.contains_key(&run) || self.reported.contains_key(&run) {
            return Ok(None);
        }
        let Some(run) = self.replica.store().view().run(run)? else { return Ok(None) };
        let known = self.specs.get(&self.replica, &self.targets, &[run])?.pop().flatten();
        Ok(known.and_then(|(_, receiver, _)| self.hosts.held_by(&receiver)))
    }

    /// An attempt may wait for longer than the key is there that has sealed its definition. In the tables that is sealed anew.
    fn look_at_keys(&mut self) {
        let keys = self.config.vault.generation();
        if std::mem::replace(&mut self.keys, keys) != keys {
            self.hosts.clear();
            self.read_all();
        }
    }

    /// Of what a namespace may have in flight this node has as large a share as of all webhooks.
    fn look_at_quotas(&mut self) -> Result<(), StoreError> {
        let now = self.clock.instant();
        if self.quotas_at.is_some_and(|at| now.saturating_duration_since(at) < LOOK_AT_QUOTAS) {
            return Ok(());
        }
        self.quotas_at = Some(now);
        let view = self.replica.store().view();
        let bounded =
            view.namespaces()?.into_iter().filter_map(|(name, row)| Some((name, row.quota().webhooks_in_flight?)));
        let bounded: Vec<(String, u32)> = bounded.collect();
        let shares = if bounded.is_empty() { Vec::new() } else { view.shards()?.shards };
        let own = shares.iter().filter(|shard| shard.owner == self.config.node).count();
        let share = |allowed: u32| (allowed as usize * own / shares.len().max(1)).max(1);
        self.hosts.allow(bounded.into_iter().map(|(name, allowed)| (name.into(), share(allowed))).collect());
        Ok(())
    }

    /// Tells the leader whether this node keeps up: it has connections left, and comes in time to what was due at `due_at`.
    fn offer(&self, due_at: Instant) {
        let is_late = seam::clock::instant().saturating_duration_since(due_at) > LATE;
        self.replica.offer(Offer { weight: self.config.weight, strained: is_late || self.hosts.is_short() });
    }

    fn start(&mut self, receiver: Receiver, attempt: Attempt) {
        let (run, token) = (attempt.run.id, attempt.run.token);
        let (abandon, mut abandoned) = oneshot::channel();
        if let Some(before) = self.in_flight.insert(run, InFlight { token, receiver, abandon }) {
            // An earlier attempt of the same run: void, since the log has given out a higher token.
            self.hosts.release(&before.receiver);
            let _ = before.abandon.send(());
        }
        let (targets, reports, gone) = (self.targets.clone(), self.reports.sender(), self.ended.clone());
        let (clock, metrics, draw) = (self.clock.clone(), self.metrics.clone(), self.rng.next_u64());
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
                    // What one definition or receiver brings about is no other's trouble, and its run is not left behind.
                    std::panic::AssertUnwindSafe(targets.deliver(&attempt)).catch_unwind().await.unwrap_or_else(|_| {
                        let error = "the node failed while it delivered; see its log".to_owned();
                        Ended { how: How::Failed { wait: None }, status: None, error }
                    })
                } => ended,
            };
            let line = policy::attempt::report(&attempt.run, &attempt.spec, ended, clock.now(), draw);
            metrics.attempts_ended(&line.result);
            // The channel is bounded, so a log that does not answer holds up deliveries, not memory.
            let _ = reports.send(line).await;
            let _ = gone.send((run, token)).await;
        });
    }

    /// An attempt in flight has ended by itself.
    fn finish(&mut self, run: RunId, token: Token) {
        // A later attempt of the run may be in flight by now.
        if self.in_flight.get(&run).is_some_and(|flight| flight.token == token)
            && let Some(flight) = self.in_flight.remove(&run)
        {
            self.hosts.release(&flight.receiver);
            self.reported.insert(run, token);
        }
    }

    /// The run ended otherwise: cancelled, or void.
    fn abandon(&mut self, run: RunId, token: Token) {
        if self.in_flight.get(&run).is_some_and(|flight| flight.token <= token)
            && let Some(flight) = self.in_flight.remove(&run)
        {
            self.hosts.release(&flight.receiver);
            let _ = flight.abandon.send(());
        }
        self.hosts.forget(run);
    }
}

#[cfg(test)]
mod tests;
