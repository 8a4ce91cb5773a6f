//! The leader-only part: it keeps the wheel, proposes fires, retries and lapses when they are due, repeats attempts
//! whose owner was lost, moves shards, and proposes what retention wants removed.
//!
//! 1. On gaining leadership it reads the tables ([`window`]) and follows effects from there. Effects are hints: when
//!    some are lost it reads again.
//! 2. When a timer rings, [`ring`] turns it into decisions; [`proposals`] commits them in batches, several in flight.
//! 3. Nothing it holds is truth. Every line is compared with the state when it is applied, so a stale timer, a doubled
//!    one, or a conductor that does not yet know it was deposed can only cause no-ops.
//!
//! It never delivers, never answers a client, and never changes state except through the log.

mod backlog;
mod balancer;
mod burst_throttle;
mod decide;
mod due_queue;
mod gc;
mod placement;
mod proposals;
mod recovery;
mod spilled_ranges;
#[cfg(test)]
mod testing;
mod window;

use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::{Command, NodeId, Timestamp, parse_private_queue};
use campanile_raft::{EffectEvent, EffectStream, Lane, Replica};
use campanile_seam::{Clock, knob, planted, sometimes};
use campanile_store::{Effect, Effects, StoreError};

use crate::metrics::Metrics;
use crate::plan_cache::PlanCache;
use crate::ticker::AdaptiveTicker;
use backlog::Backlog;
use due_queue::DueQueue;
use gc::GarbageCollector;
use placement::Placement;
use proposals::{Proposals, Step};
use recovery::Recovery;
use window::Window;

/// Batches of effects that may wait; beyond that the tables are read again.
const EFFECT_BUFFER: usize = 1024;

#[derive(Clone)]
pub struct SchedulerConfig {
    pub node: NodeId,
    /// Overdue timers handled per second once a leader takes over.
    pub catch_up_rate: u32,
    /// Between two looks at what no timer announces: members, backlog, housekeeping.
    pub tick: Duration,
}

/// What every part of the conductor works with.
#[derive(Clone)]
pub(crate) struct Context {
    pub config: SchedulerConfig,
    pub replica: Replica,
    pub clock: Clock,
    pub plans: Arc<PlanCache>,
    pub metrics: Arc<Metrics>,
    /// When this node began to lead. Before, nobody may have heard the beats of workers.
    pub leader_since: Timestamp,
}

/// Runs for as long as the node does; conducts whenever this node leads. Ends only with an error of the disk.
pub async fn run(
    config: SchedulerConfig,
    replica: Replica,
    clock: Clock,
    plans: Arc<PlanCache>,
    metrics: Arc<Metrics>,
) -> Result<(), StoreError> {
    let leader_since = Timestamp::MIN;
    let context = Arc::new(Context { config, replica, clock, plans, metrics, leader_since });
    let mut leadership = context.replica.leadership();
    // The last other leader that was seen, and its term.
    let mut last_leader: Option<(NodeId, u64)> = None;
    loop {
        let current = *leadership.borrow_and_update();
        if current.is_leader && current.ready {
            tracing::info!(term = current.term, "conducting");
            let ended =
                LeaderTerm::begin(&context, previous_leader(last_leader, current.term))?.run(&mut leadership).await;
            tracing::info!(term = current.term, "conducting no longer");
            match ended? {
                TermEnd::Deposed => continue,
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

/// The leader before the one of `term`, if it is the one that was seen last. In a term between the two another may have
/// led, unseen, and have given that one a lease as a follower.
fn previous_leader(last_leader: Option<(NodeId, u64)>, term: u64) -> Option<NodeId> {
    last_leader.filter(|(_, led_term)| led_term + 1 == term).map(|(leader, _)| leader)
}

/// Why a reign ended.
enum TermEnd {
    /// Another node leads, or none.
    Deposed,
    /// The replica has stopped.
    Stopped,
}

/// One term of leadership.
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
    /// Index up to which the tables have been read: effects up to it are already seen.
    read_index: u64,
    /// Time of the last entry whose effects are seen. None after it has armed a timer before that.
    seen_until: Timestamp,
}

impl LeaderTerm {
    fn begin(context: &Arc<Context>, previous_leader: Option<NodeId>) -> Result<Self, StoreError> {
        // Subscribed before the view is taken, so that no effect falls between the two.
        let effects = context.replica.subscribe("conductor", knob!(SchedulerEffects, EFFECT_BUFFER), |_| true);
        let view = context.replica.store().view();
        let now = context.clock.now();
        let context = Arc::new(Context { leader_since: now, ..Context::clone(context) });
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
                // Never behind a flood: it keeps the wheel filled.
                () = ticker.due() => {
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

    /// Whether nothing is under way, and no other node is there that could be lost.
    fn is_idle(&self) -> bool {
        let has_work = self.proposals.is_busy() || self.recovery.needs_scan || self.gc.has_more();
        let has_timers = !self.due_queue.is_empty() || self.backlog.first_due().is_some();
        !has_work && !has_timers && self.may_decide() && self.context.replica.peer_statuses().is_empty()
    }

    /// How long until there is something to decide. What has rung waits for room, or for others that come due, or if the
    /// clock has gone back since.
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

    /// A fire names its run's owner, so the first ones wait until every shard has one.
    fn may_fire(&self) -> bool {
        self.proposals.has_capacity(true) && self.may_decide()
    }

    /// What is decided by a clock that jumped may be committed when it is right again: an occurrence that was not late
    /// would have lapsed, or a timer be taken for one that is not due. So nothing is decided by a clock in doubt.
    fn may_decide(&self) -> bool {
        self.placement.every_shard_has_an_owner() && self.context.replica.is_clock_trusted()
    }

    /// Decides timers that are due, as many as there is room for. The others wait for their decision, so that it is
    /// fresh when it is proposed.
    fn decide_due(&mut self) -> Result<(), StoreError> {
        if !self.may_decide() {
            // The clock has jumped since this was waited for. The next tick looks again.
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
        }
        self.proposals.handle_result(result, now, clock.now(), &self.context.metrics);
        // A sleep of no time at all takes up to a millisecond.
        if !self.due_queue.is_empty() && self.may_fire() { self.decide_due() } else { self.submit() }
    }

    fn notify_source(&mut self, source: Source) {
        match source {
            Source::Backlog => self.backlog.on_proposal_finished(),
            Source::Placement => self.placement.on_proposal_finished(),
            Source::Wheel => {}
        }
    }

    /// Puts decisions into flight. Those that waited too long are made anew.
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
                tracing::warn!("conductor fell behind the log; reading the tables again");
                self.reload();
                self.recovery.request_scan();
            }
        }
        Ok(())
    }

    /// Begins anew with timers, from disk, which has them all.
    fn reload(&mut self) {
        let view = self.context.replica.store().view();
        let now = self.context.clock.now();
        (self.read_index, self.seen_until) = (view.index(), view.time());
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
                    // What that node had has waited for the end of its lease: not for the next tick as well.
                    if self.may_decide() {
                        self.recovery.tick(&self.context);
                    }
                }
                Effect::LimitRaised => self.recovery.request_scan(),
                Effect::QueueReady { queue, .. } if self.targets_lost_node(queue) => self.recovery.request_scan(),
                Effect::ShardsMoved => self.placement.on_shards_moved(),
                Effect::TaskDisarmed { .. }
                | Effect::AttemptReady { .. }
                | Effect::RunEnded { .. }
                | Effect::RunChanged(_)
                | Effect::QueueReady { .. }
                | Effect::WorkerModeChanged { .. }
                | Effect::WorkCancelled { .. } => {}
            }
        }
    }

    /// Whether what has begun to wait there is for one node alone, which was lost before.
    fn targets_lost_node(&self, queue: &str) -> bool {
        let nodes = || self.context.replica.store().view().nodes();
        // If they cannot be read, somebody else says so.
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

    /// The earliest instant at which a timer may still be waiting to be decided, be it one of an entry that this
    /// conductor has yet to hear of.
    fn undecided_since(&self, now: Timestamp) -> Timestamp {
        let now = if planted!(GcRemovesPendingTimers) { now } else { now.min(self.seen_until) };
        let queued = self.due_queue.iter().map(|(wake_at, _)| *wake_at).min();
        let others = [queued, self.backlog.first_due(), self.proposals.first_due()];
        others.into_iter().flatten().fold(self.window.first_due().min(now), Timestamp::min)
    }
}

/// Commands on their way, and who wants to hear of its end.
pub(crate) struct Proposal {
    pub lane: Lane,
    pub commands: Vec<Command>,
    pub source: Source,
    /// The earliest timer it decides, if it decides any.
    pub first_due: Option<Timestamp>,
    /// The timers of all lines of a fire that is on time.
    pub due_times: Vec<Timestamp>,
    /// When the oldest of its decisions was made. `None` for what does not age.
    pub decided_at: Option<Instant>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Wheel,
    Backlog,
    Placement,
}

#[cfg(test)]
mod tests;
