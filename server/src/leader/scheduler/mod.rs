//! The scheduler, which runs on the leader only. It keeps the timing wheel, proposes fires, retries and skips when they
//! are due, repeats attempts whose owner was lost, moves shards, and proposes garbage collection.
//!
//! 1. On gaining leadership it reads the tables ([`window`]) and follows effects from there. Effects are hints: if it
//!    misses some, it reads the tables again.
//! 2. [`decide`] turns expired timers into decisions. [`proposals`] commits them in batches, several in flight.
//! 3. Its memory is never the truth. `apply` checks every decision against the state, so a stale timer, a duplicate
//!    timer, or a scheduler that does not yet know that it was deposed can only cause no-ops.
//!
//! It never delivers, never answers a client, and never changes state except through the log.

mod backlog;
mod balancer;
mod burst_throttle;
mod busy_period;
mod decide;
pub(crate) mod deregistration;
mod due_queue;
mod gc;
mod ledger_trims;
mod placement;
mod proposals;
mod recovery;
mod spilled_ranges;
#[cfg(test)]
mod testing;
mod trim_schedule;
mod window;

use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::{Command, Millis, NodeId, Restored, Timestamp, parse_private_queue};
use campanile_raft::{EffectEvent, EffectStream, Lane, Replica};
use campanile_seam::{Clock, knob, planted, sometimes};
use campanile_store::{Effect, Effects, StoreError};

use crate::definition::plan_cache::PlanCache;
use crate::telemetry::metrics::Metrics;
use crate::ticker::AdaptiveTicker;
use backlog::Backlog;
use due_queue::DueQueue;
use gc::GarbageCollector;
use placement::Placement;
use proposals::{Proposals, Step};
use recovery::Recovery;
use window::Window;

/// Batches of effects that may be buffered. On overflow the scheduler reads the tables again.
const EFFECT_BUFFER: usize = 1024;
/// The scheduler has several ticks before the end of a lease that is this long.
const DISTANT_LEASE: Millis = Millis::from_secs(2);

#[derive(Clone)]
pub struct SchedulerConfig {
    pub node: NodeId,
    /// Timers handled per second that an outage has left overdue.
    pub catch_up_rate: u32,
    /// Interval of the periodic work that no timer triggers: placement, backlog and garbage collection.
    pub tick: Duration,
}

/// A tick that is this many ticks late shows that the node was stopped.
const GAP_TICKS: u32 = 10;

/// Dependencies shared by all parts of the scheduler.
#[derive(Clone)]
pub(crate) struct Context {
    pub config: SchedulerConfig,
    pub replica: Replica,
    pub clock: Clock,
    pub plans: Arc<PlanCache>,
    pub metrics: Arc<Metrics>,
    /// When this node became leader, or last woke from a stop. Worker heartbeats sent earlier may have reached no
    /// leader.
    pub leader_since: Timestamp,
    /// The cluster's restore, as it was then.
    pub restored: Option<Restored>,
}

/// Runs the scheduler whenever this node leads, until the replica stops. Fails only on a storage error.
pub async fn run(
    config: SchedulerConfig,
    replica: Replica,
    clock: Clock,
    plans: Arc<PlanCache>,
    metrics: Arc<Metrics>,
) -> Result<(), StoreError> {
    let leader_since = Timestamp::MIN;
    let context = Arc::new(Context { config, replica, clock, plans, metrics, leader_since, restored: None });
    let mut leadership = context.replica.leadership();
    // The last other node seen as leader, and its term.
    let mut last_leader: Option<(NodeId, u64)> = None;
    loop {
        let current = *leadership.borrow_and_update();
        if current.is_leader && current.ready {
            tracing::info!(term = current.term, "scheduler started");
            let ended =
                LeaderTerm::begin(&context, previous_leader(last_leader, current.term))?.run(&mut leadership).await;
            tracing::info!(term = current.term, "scheduler stopped");
            match ended? {
                TermEnd::Deposed | TermEnd::Resumed => continue,
                TermEnd::Stopped => return Ok(()),
            }
        }
        if let Some(leader) = current.leader.filter(|leader| *leader != context.config.node) {
            last_leader = Some((leader, current.term));
        }
        if leadership.changed().await.is_err() {
            return Ok(());
        }
    }
}

/// Returns the leader seen last, if it led the term just before `term`. If a term lies in between, another node may
/// have led unseen and granted that leader a lease as a follower.
fn previous_leader(last_leader: Option<(NodeId, u64)>, term: u64) -> Option<NodeId> {
    last_leader.filter(|(_, led_term)| led_term + 1 == term).map(|(leader, _)| leader)
}

/// Returns whether the scheduler needs these effects before its next tick. Those of an ordinary job can wait.
fn is_urgent(effects: &Effects) -> bool {
    effects.list.iter().any(|effect| match effect {
        Effect::LeasesArmed { wake_at, .. } => wake_at.since(effects.time) < DISTANT_LEASE,
        Effect::QueueReady { queue, .. } => parse_private_queue(queue).is_some(),
        Effect::RunsErased => false,
        Effect::RunChanged(_) | Effect::RunEnded { .. } | Effect::Activity { .. } | Effect::TrimDue { .. } => false,
        _ => true,
    })
}

/// Why the scheduler left a term.
enum TermEnd {
    /// Another node leads, or none.
    Deposed,
    /// A restored cluster has begun to fire, and its gap is read like that of any outage.
    Resumed,
    /// The replica has stopped.
    Stopped,
}

/// The scheduler's state during one term of leadership.
struct LeaderTerm {
    context: Arc<Context>,
    effects: EffectStream,
    window: Window,
    due_queue: DueQueue,
    backlog: Backlog,
    proposals: Proposals,
    placement: Placement,
    recovery: Recovery,
    gc: GarbageCollector,
    /// Log index at which the tables were read. Effects up to it are ignored.
    read_index: u64,
    /// Time of the last entry whose effects were seen. No later entry arms a timer before this time.
    seen_until: Timestamp,
}

impl LeaderTerm {
    fn begin(context: &Arc<Context>, previous_leader: Option<NodeId>) -> Result<Self, StoreError> {
        // Subscribe before taking the view, so that no effect falls between the two.
        let effects = context.replica.subscribe_to_all("scheduler", knob!(SchedulerEffects, EFFECT_BUFFER), is_urgent);
        let view = context.replica.store().view();
        let now = context.clock.now();
        let context = Arc::new(Context { leader_since: now, restored: view.restored(), ..Context::clone(context) });
        context.plans.clear();
        let window = Window::new(now);
        sometimes!(LedAfterSnapshot, context.replica.metrics().snapshots_installed.get() > 0);
        Ok(Self {
            effects,
            backlog: Backlog::new(&view, now, context.config.catch_up_rate),
            read_index: view.index(),
            seen_until: view.time(),
            window,
            due_queue: DueQueue::new(now),
            proposals: Proposals::default(),
            placement: Placement::new(context.config.node, previous_leader, context.clock.instant()),
            recovery: Recovery::default(),
            gc: GarbageCollector::default(),
            context,
        })
    }

    async fn run(
        mut self,
        leadership: &mut tokio::sync::watch::Receiver<campanile_raft::Leadership>,
    ) -> Result<TermEnd, StoreError> {
        let mut ticker = AdaptiveTicker::new(self.context.config.tick);
        loop {
            let until_due = self.until_due(self.context.clock.now());
            tokio::select! {
                biased;
                changed = leadership.changed() => {
                    let current = *leadership.borrow_and_update();
                    if changed.is_err() {
                        return Ok(TermEnd::Stopped);
                    }
                    if !current.is_leader || !current.ready {
                        #[cfg(madsim)]
                        if self.proposals.is_busy() {
                            campanile_seam::sometimes!(DeposedWhileFiring);
                        }
                        return Ok(TermEnd::Deposed);
                    }
                }
                // The tick comes before timers so that a burst cannot starve it: it keeps the wheel filled.
                () = ticker.due() => {
                    if self.is_held() && !self.context.replica.store().view().is_held() {
                        return Ok(TermEnd::Resumed);
                    }
                    self.note_own_gap(ticker.due_at());
                    self.tick()?;
                    ticker.ticked(self.is_idle());
                    continue;
                }
                () = self.context.clock.sleep(until_due), if self.may_fire() => self.decide_due()?,
                Some(result) = self.proposals.next_result() => self.on_proposal_finished(result)?,
                event = self.effects.next() => match event {
                    Some(event) => self.handle_event(event)?,
                    None => return Ok(TermEnd::Stopped),
                },
            }
            ticker.reset();
        }
    }

    /// Treats a tick that is very late like the start of a term: the node has not run, so it has heard no worker.
    fn note_own_gap(&mut self, due_at: std::time::Instant) {
        let Context { clock, config, .. } = &*self.context;
        if clock.instant().saturating_duration_since(due_at) > config.tick * GAP_TICKS {
            self.context = Arc::new(Context { leader_since: clock.now(), ..Context::clone(&self.context) });
        }
    }

    /// Returns whether no work is pending and there is no other node that could be lost.
    fn is_idle(&self) -> bool {
        let has_work = self.proposals.is_busy() || self.recovery.needs_scan || self.gc.has_more();
        let has_timers = !self.due_queue.is_empty() || self.backlog.first_due().is_some();
        !has_work && !has_timers && self.may_decide() && self.context.replica.peer_statuses().is_empty()
    }

    /// Returns how long to sleep until there is something to decide. Timers that have already expired wait for proposal
    /// capacity, for the burst throttle, or for a clock that went back to catch up.
    fn until_due(&self, now: Timestamp) -> Duration {
        if self.due_queue.is_empty() {
            return self.window.until_due(now, true);
        }
        let clock_lag = self.due_queue.advanced_to.since(now).to_std();
        let next = self.window.until_due(now, self.due_queue.wants_more());
        let has_capacity = self.proposals.has_capacity(self.due_queue.next_overtakes());
        clock_lag.max(if has_capacity {
            next.min(self.due_queue.throttle_delay(self.context.clock.instant()))
        } else {
            next
        })
    }

    /// Returns whether decisions are allowed and the proposal queue can take more.
    fn may_fire(&self) -> bool {
        self.proposals.has_capacity(true) && self.may_decide()
    }

    /// Returns whether decisions are allowed. A fire names its run's owner, so every shard must have one. The clock
    /// must be trusted too: a decision made by a clock that jumped may be committed after it is corrected, and would
    /// skip an occurrence that was not late, or fire one that is not due.
    fn may_decide(&self) -> bool {
        self.placement.every_shard_has_an_owner() && self.context.replica.is_clock_trusted() && !self.is_held()
    }

    fn is_held(&self) -> bool {
        self.context.restored.is_some_and(|restored| restored.resumed_at.is_none())
    }

    /// Decides due timers while the proposal queue has capacity. The rest stay undecided, so that each decision is
    /// fresh when it is proposed.
    fn decide_due(&mut self) -> Result<(), StoreError> {
        if !self.may_decide() {
            // The clock jumped during the sleep. The next tick checks again.
            return Ok(());
        }
        let now = self.context.clock.now();
        if !self.due_queue.is_empty() && now < self.due_queue.advanced_to {
            return Ok(());
        }
        let due = self.window.advance(now);
        self.context.metrics.timers_expired.inc_by(due.len() as u64);
        self.due_queue.extend(due, now);
        if self.window.is_at_edge(now) {
            self.fill(now)?;
        }
        if self.due_queue.wants_more() && self.window.has_due_spill(now) {
            let due = self.window.read_spilled(&self.context.replica.store().view(), now)?;
            self.context.metrics.timers_expired.inc_by(due.len() as u64);
            self.due_queue.extend_burst(due);
        }
        let late = decide::decide_expired(&self.context, &mut self.due_queue, now, &mut self.proposals)?;
        self.due_queue.busy.set_behind(!self.due_queue.is_empty() || self.window.first_due() <= now, now);
        self.backlog.add(late, now);
        self.submit()
    }

    fn fill(&mut self, now: Timestamp) -> Result<(), StoreError> {
        let view = self.context.replica.store().view();
        self.window.fill(&view, self.backlog.reads_until(), now, self.due_queue.len())
    }

    fn on_proposal_finished(&mut self, result: proposals::ProposalResult) -> Result<(), StoreError> {
        self.notify_source(result.source);
        let clock = &self.context.clock;
        let now = clock.instant();
        if let Some(latency) = result.latency(now) {
            self.due_queue.throttle.record_latency(latency);
            if result.is_committed() {
                self.due_queue.busy.record_commit(latency, clock.now());
            }
        }
        self.proposals.handle_result(result, now, clock.now(), &self.context.metrics);
        // Decide now instead of through the loop: even a zero-length sleep takes up to a millisecond.
        if !self.due_queue.is_empty() && self.may_fire() { self.decide_due() } else { self.submit() }
    }

    /// Notifies a proposal's source that the proposal has ended.
    fn notify_source(&mut self, source: Source) {
        match source {
            Source::Backlog => self.backlog.on_proposal_finished(),
            Source::Placement => self.placement.on_proposal_finished(),
            Source::Wheel => {}
        }
    }

    /// Submits queued decisions. Those that have waited too long are redone.
    fn submit(&mut self) -> Result<(), StoreError> {
        let context = self.context.clone();
        while let Some(step) = self.proposals.next(context.clock.instant(), self.may_decide()) {
            match step {
                Step::Propose(proposal) => self.proposals.submit(proposal, &context.replica, &context.clock),
                Step::DecideAgain(undecided) => {
                    let late = decide::decide_again(&context, undecided, &mut self.proposals, &mut self.window)?;
                    self.backlog.decide_again(late, context.clock.now());
                }
                Step::Abandon(proposal) => {
                    self.notify_source(proposal.source);
                    self.proposals.redo(&proposal);
                }
            }
        }
        Ok(())
    }

    fn handle_event(&mut self, event: EffectEvent) -> Result<(), StoreError> {
        match event {
            EffectEvent::Effects(effects) => {
                if effects.index > self.read_index {
                    self.seen_until = effects.time;
                    self.apply_effects(&effects);
                }
            }
            EffectEvent::Lagged { .. } => {
                tracing::warn!("scheduler fell behind the log; reading the tables again");
                self.reload();
                self.recovery.request_scan();
            }
        }
        Ok(())
    }

    /// Discards the timers in memory and starts again from disk, which has them all.
    fn reload(&mut self) {
        let view = self.context.replica.store().view();
        let now = self.context.clock.now();
        self.read_index = view.index();
        self.seen_until = view.time();
        self.window = Window::new(now);
        self.due_queue.clear();
        self.backlog = Backlog::new(&view, now, self.context.config.catch_up_rate);
    }

    fn apply_effects(&mut self, effects: &Effects) {
        for effect in &effects.list {
            match effect {
                Effect::TaskArmed { task, .. } if planted!(EffectDropped) && task.0 % 5 == 0 => {}
                Effect::TaskArmed { task, wake_at, timer } => self.window.arm_task(*task, *wake_at, *timer),
                Effect::RunTimerArmed { run, token, wake_at } => self.window.arm_retry(*run, *wake_at, *token),
                Effect::ExpiryArmed { task, wake_at } => self.window.arm_expiry(*task, *wake_at),
                Effect::LeasesArmed { position: place, wake_at } => self.window.arm_leases(*place, *wake_at),
                Effect::TrimDue { task } => self.gc.queue_trim(*task),
                Effect::NodeFenced { .. } => {
                    self.recovery.request_scan();
                    // The lost node's attempts have already waited for its lease to end. Do not wait for a tick too.
                    if self.may_decide() {
                        self.recovery.tick(&self.context);
                    }
                }
                Effect::LimitRaised => self.recovery.request_scan(),
                Effect::QueueReady { queue, .. } if self.targets_lost_node(queue) => self.recovery.request_scan(),
                Effect::ShardsMoved => self.placement.on_shards_moved(),
                Effect::TaskDisarmed { .. }
                | Effect::AttemptReady { .. }
                | Effect::RunsErased
                | Effect::RunEnded { .. }
                | Effect::RunChanged(_)
                | Effect::QueueReady { .. }
                | Effect::WorkerModeChanged { .. }
                | Effect::EvaluationNeeded { .. }
                | Effect::BackgroundWork
                | Effect::JobDelayed
                | Effect::InboxChanged { .. }
                | Effect::SourcesChanged
                | Effect::Resumed
                | Effect::AlertsChanged
                | Effect::Activity { .. }
                | Effect::WorkCancelled { .. } => {}
            }
        }
    }

    /// Returns whether `queue` is the private queue of a node that is already lost.
    fn targets_lost_node(&self, queue: &str) -> bool {
        let nodes = || self.context.replica.store().view().nodes();
        // A read error is ignored here: another reader reports it.
        parse_private_queue(queue).is_some() && nodes().is_ok_and(|nodes| recovery::targets_lost_node(queue, &nodes))
    }

    fn tick(&mut self) -> Result<(), StoreError> {
        let now = self.context.clock.now();
        self.placement.tick(&self.context, &mut self.proposals)?;
        if self.may_decide() {
            if self.window.needs_fill(now) {
                self.fill(now)?;
            }
            self.backlog.tick(&self.context, now, &mut self.proposals, &mut self.window)?;
            self.recovery.tick(&self.context);
            self.gc.tick(&self.context, self.undecided_since(now));
        }
        self.context.metrics.window_timers.set(self.window.len() as i64);
        self.submit()
    }

    /// Returns the earliest instant that may still have an undecided timer, including timers armed by entries whose
    /// effects the scheduler has not seen yet.
    fn undecided_since(&self, now: Timestamp) -> Timestamp {
        let now = if planted!(GcRemovesPendingTimers) { now } else { now.min(self.seen_until) };
        let queued = self.due_queue.iter().map(|(wake_at, _)| *wake_at).min();
        let others = [queued, self.backlog.first_due(), self.proposals.first_due()];
        others.into_iter().flatten().fold(self.window.first_due().min(now), Timestamp::min)
    }
}

/// Commands to propose together, and the source to notify when the proposal ends.
pub(crate) struct Proposal {
    pub lane: Lane,
    pub commands: Vec<Command>,
    pub source: Source,
    /// The earliest timer it decides, if it decides any.
    pub first_due: Option<Timestamp>,
    /// The timer of each item, for on-time decisions. Feeds the commit lateness metric.
    pub due_times: Vec<Timestamp>,
    /// When its oldest decision was made. `None` if the proposal cannot go stale.
    pub decided_at: Option<Instant>,
}

/// The part of the scheduler that made a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Wheel,
    Backlog,
    Placement,
}

#[cfg(test)]
mod tests;
