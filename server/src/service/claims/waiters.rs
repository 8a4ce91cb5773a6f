//! Long-polling claims: the workers on this node that are waiting for runs.
//!
//! Every node applies the log, so it knows when a run becomes claimable, and wakes one waiter for each run. The woken
//! waiter proposes a claim; only the log decides who gets the run. A waiter costs a connection and an entry here,
//! nothing else.
//!
//! An empty claim costs as much as a successful one, so two rules avoid races. A waiter that was not woken ignores the
//! runs that others on this node are already claiming. And a follower whose last claim on a queue came back empty wakes
//! its waiters slightly later, so that the leader's waiters claim first.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::api::Held;
use campanile_model::{AboutWorker, Labels, WorkerName, labels_match, limits, parse_private_queue};
use campanile_raft::{EffectEvent, EffectStream, Leadership};
use campanile_seam::Clock;
use campanile_store::Effect;
use lru::LruCache;
use tokio::sync::{Notify, watch};

/// Batches of effects that may be buffered. On overflow, all waiters are woken.
pub const EFFECT_BUFFER: usize = 4096;
/// How long a follower delays a wake-up after losing a race for the queue: about the duration of a claim.
const FOLLOWER_CLAIM_DELAY: Duration = Duration::from_millis(10);
/// A namespace's waiters are capped at this many times the free slots. A lone namespace can thus take five sixths of
/// all slots.
const NAMESPACE_CAP_FACTOR: usize = 5;
/// How many ended claims are remembered.
const ENDED_CLAIMS: usize = 4096;
/// How long to sleep when no wake-up is scheduled.
const IDLE_SLEEP: Duration = Duration::from_secs(3600);

/// A namespace and a queue in it.
type QueueName = (String, String);

/// The metadata that workers have sent. A worker may claim from each of its queues separately, so it can have several
/// entries.
type Registrations = BTreeMap<WorkerName, Vec<AboutWorker>>;

/// The claims waiting on this node. Clones share state.
#[derive(Clone, Default)]
pub struct Waiters {
    state: Arc<Mutex<State>>,
    /// Notified when a wake-up is scheduled, or moved earlier.
    wakeup_changed: Arc<Notify>,
    /// Notified when a registration is queued.
    registration_queued: Arc<Notify>,
}

#[derive(Default)]
struct State {
    /// The arrival number of the latest waiter.
    last_number: u64,
    queues: BTreeMap<QueueName, QueueWaiters>,
    workers: BTreeMap<WorkerName, BTreeMap<u64, Arc<Waiter>>>,
    /// The number of waiters in each namespace.
    per_namespace: BTreeMap<String, usize>,
    /// Scheduled wake-ups: when a queue's rate limit allows more, or when to retry after a race with other claims.
    wakeups: BTreeMap<QueueName, Instant>,
    /// Workers to register in the log at once.
    pending: Registrations,
    /// Workers that have waited here since the last call of [`Waiters::take_seen`].
    seen: Registrations,
    ended: EndedClaims,
    /// The node is stopping, so claims no longer wait.
    closed: bool,
}

/// The latest claims whose earlier requests were ended, by namespace, worker and id.
struct EndedClaims(LruCache<(String, String, String), ()>);

impl Default for EndedClaims {
    fn default() -> Self {
        // Unbounded so that it allocates on demand. `Waiters::end` enforces the limit.
        Self(LruCache::unbounded())
    }
}

fn claim_key(worker: &WorkerName, claim_id: &str) -> (String, String, String) {
    (worker.namespace.clone(), worker.name.clone(), claim_id.to_owned())
}

/// The waiters of one queue, by arrival number.
#[derive(Default)]
struct QueueWaiters {
    /// Waiters that have checked the queue and can be woken.
    idle: BTreeMap<u64, Arc<Waiter>>,
    /// Waiters that are checking the queue now, and may have missed the latest run.
    checking: BTreeMap<u64, Arc<Waiter>>,
    /// How many runs the claims in flight ask for.
    in_flight: u64,
    /// The last claim came back empty.
    lost_race: bool,
}

impl QueueWaiters {
    fn is_empty(&self) -> bool {
        self.idle.is_empty() && self.checking.is_empty() && self.in_flight == 0
    }
}

/// One waiting claim request.
#[derive(Default)]
struct Waiter {
    info: AboutWorker,
    claim_id: Option<String>,
    notify: Notify,
    state: Mutex<WakeState>,
}

/// Why a waiter has been woken.
#[derive(Default)]
struct WakeState {
    /// There may be a run to claim, and the waiter has not finished checking.
    woken: bool,
    /// Another run arrived while the waiter was checking.
    woken_again: bool,
    /// A job for it has been proposed, and its claim may follow that job into the log.
    expects_run: bool,
    /// How many runs the waiter's claim in flight asks for.
    in_flight: u64,
    /// The worker's runs that were cancelled during the wait.
    cancelled: Vec<Held>,
    /// The worker has repeated the claim, so nobody reads this request's response.
    is_ended: bool,
}

impl Waiter {
    fn state(&self) -> MutexGuard<'_, WakeState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Wakes the longest-waiting waiter whose arrival number is above `after` and whose labels match one of
    /// `selectors`, if any are given. That waiter can be woken again once it has checked. For a worker's private queue,
    /// wakes all waiters of that worker.
    fn wake(&mut self, queue: &QueueName, selectors: &[Labels], after: u64) {
        if let Some((_, name)) = parse_private_queue(&queue.1) {
            let worker = WorkerName { namespace: queue.0.clone(), name: name.to_owned() };
            for waiter in self.workers.get(&worker).into_iter().flat_map(BTreeMap::values) {
                let mut state = waiter.state();
                state.woken = true;
                state.woken_again = true;
                drop(state);
                waiter.notify.notify_one();
            }
            return;
        }
        let Some(QueueWaiters { idle, checking, .. }) = self.queues.get_mut(queue) else { return };
        let is_eligible = |waiter: &Waiter| {
            selectors.is_empty() || selectors.iter().any(|selector| labels_match(selector, &waiter.info.labels))
        };
        let first = |candidates: &BTreeMap<u64, Arc<Waiter>>| {
            candidates.range(after + 1..).find(|(_, waiter)| is_eligible(waiter)).map(|(number, _)| *number)
        };
        while let Some(waiter) = first(idle).and_then(|number| idle.remove(&number)) {
            // Skip a waiter that another queue has already woken: it will check this queue too.
            if !std::mem::replace(&mut waiter.state().woken, true) {
                waiter.notify.notify_one();
                return;
            }
        }
        while let Some(waiter) = first(checking).and_then(|number| checking.remove(&number)) {
            if !std::mem::replace(&mut waiter.state().woken_again, true) {
                waiter.notify.notify_one();
                return;
            }
        }
    }

    /// Ends a waiter's claim in flight, because the log has replied or the request was dropped.
    fn end_claim(&mut self, queues: &[QueueName], waiter: &Waiter, lost_race: bool) {
        let in_flight = std::mem::take(&mut waiter.state().in_flight);
        for queue in queues.iter().filter(|_| in_flight > 0) {
            if let Some(entry) = self.queues.get_mut(queue) {
                entry.in_flight = entry.in_flight.saturating_sub(in_flight);
                entry.lost_race = lost_race;
            }
        }
    }

    /// Wakes every waiter to check its queues and its worker's mode again.
    fn wake_all(&self) {
        self.workers.values().flat_map(BTreeMap::values).for_each(|waiter| waiter.notify.notify_one());
    }

    /// Schedules a wake-up for a queue. Returns false if one is already scheduled no later.
    fn wake_at(&mut self, queue: QueueName, at: Instant) -> bool {
        let is_earlier = self.wakeups.get(&queue).is_none_or(|scheduled| at < *scheduled);
        if is_earlier {
            self.wakeups.insert(queue, at);
        }
        is_earlier
    }

    /// Wakes the waiters that an effect concerns. `delayed_until` is the wake-up time for a queue whose last claim lost
    /// a race; it is `None` on the leader.
    fn on_effect(&mut self, effect: &Effect, delayed_until: Option<Instant>) {
        match effect {
            Effect::QueueReady { namespace, queue, selectors } => {
                let queue = (namespace.clone(), queue.clone());
                let lost_race = self.queues.get(&queue).is_some_and(|entry| entry.lost_race);
                // Never delay a run with a label selector: the only matching worker may be on this node.
                if let Some(at) = delayed_until.filter(|_| lost_race && selectors.is_empty()) {
                    self.wake_at(queue, at);
                } else {
                    self.wake(&queue, selectors, 0);
                }
            }
            Effect::WorkerModeChanged { worker } => {
                // Its past claims must not bring back a worker that has been forgotten.
                if !self.workers.contains_key(worker) {
                    self.seen.remove(worker);
                }
                self.workers
                    .get(worker)
                    .into_iter()
                    .flat_map(BTreeMap::values)
                    .for_each(|waiter| waiter.notify.notify_one());
            }
            Effect::WorkCancelled { worker, run, token } => {
                for waiter in self.workers.get(worker).into_iter().flat_map(BTreeMap::values) {
                    waiter.state().cancelled.push(Held { run: *run, token: *token });
                    waiter.notify.notify_one();
                }
            }
            _ => {}
        }
    }
}

/// Returns whether waiters need this effect.
pub fn is_relevant(effect: &Effect) -> bool {
    matches!(effect, Effect::QueueReady { .. } | Effect::WorkerModeChanged { .. } | Effect::WorkCancelled { .. })
}

/// Records a worker's metadata, replacing an entry for the same queues. The newest entry is last.
fn record(registrations: &mut Registrations, worker: &WorkerName, info: AboutWorker) {
    let entries = registrations.entry(worker.clone()).or_default();
    entries.retain(|existing| existing.queues != info.queues);
    if entries.len() == limits::CLAIM_QUEUES {
        entries.remove(0);
    }
    entries.push(info);
}

fn flatten(registrations: Registrations) -> Vec<(WorkerName, AboutWorker)> {
    registrations
        .into_iter()
        .flat_map(|(worker, entries)| entries.into_iter().map(move |info| (worker.clone(), info)))
        .collect()
}

impl Waiters {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes waiters as effects arrive and scheduled wake-ups come due. Runs until the node stops.
    pub async fn run(self, mut effects: EffectStream, leadership: watch::Receiver<Leadership>, clock: Clock) {
        loop {
            let next_wakeup = self.lock().wakeups.values().min().copied();
            let sleep =
                next_wakeup.map_or(IDLE_SLEEP, |next_wakeup| next_wakeup.saturating_duration_since(clock.instant()));
            tokio::select! {
                event = effects.next() => match event {
                    Some(EffectEvent::Effects(effects)) => {
                        let delayed_until = (!leadership.borrow().is_leader).then(|| clock.instant() + FOLLOWER_CLAIM_DELAY);
                        let mut registry = self.lock();
                        effects.list.iter().for_each(|effect| registry.on_effect(effect, delayed_until));
                    }
                    // A missed effect may have been for one particular worker: a private run, or a mode change.
                    Some(EffectEvent::Lagged { .. }) => self.lock().wake_all(),
                    None => return,
                },
                () = self.wakeup_changed.notified() => {}
                () = clock.sleep(sleep) => {
                    let mut registry = self.lock();
                    let now = clock.instant();
                    let due: Vec<QueueName> =
                        registry.wakeups.extract_if(.., |_, until| *until <= now).map(|(queue, _)| queue).collect();
                    due.iter().for_each(|queue| registry.wake(queue, &[], 0));
                }
            }
        }
    }

    /// Adds a waiter for these queues. It stays until the handle is dropped.
    pub fn add(
        &self,
        worker: &WorkerName,
        claim_id: Option<String>,
        queues: &[String],
        info: AboutWorker,
    ) -> WaitHandle {
        let mut registry = self.lock();
        registry.last_number += 1;
        let waiter = Arc::new(Waiter { info: info.clone(), claim_id, ..Waiter::default() });
        let number = registry.last_number;
        let queues = queues.iter().map(|queue| (worker.namespace.clone(), queue.clone())).collect();
        registry.workers.entry(worker.clone()).or_default().insert(number, waiter.clone());
        *registry.per_namespace.entry(worker.namespace.clone()).or_default() += 1;
        record(&mut registry.seen, worker, info);
        WaitHandle { waiters: self.clone(), number, waiter, worker: worker.clone(), queues }
    }

    /// Ends the worker's waiting claims that have this id.
    pub fn end(&self, worker: &WorkerName, claim_id: &str) {
        let mut registry = self.lock();
        for waiter in registry.workers.get(worker).into_iter().flat_map(BTreeMap::values) {
            if waiter.claim_id.as_deref() == Some(claim_id) {
                waiter.state().is_ended = true;
                waiter.notify.notify_one();
            }
        }
        registry.ended.0.put(claim_key(worker, claim_id), ());
        if registry.ended.0.len() > ENDED_CLAIMS {
            registry.ended.0.pop_lru();
        }
    }

    /// Returns whether [`Self::end`] was lately called for this claim.
    pub fn has_ended(&self, worker: &WorkerName, claim_id: &str) -> bool {
        self.lock().ended.0.contains(&claim_key(worker, claim_id))
    }

    /// Queues a registration for a worker that the log does not know, or whose metadata has changed.
    pub fn register(&self, worker: WorkerName, info: AboutWorker) {
        record(&mut self.lock().pending, &worker, info);
        self.registration_queued.notify_one();
    }

    /// Waits until there are queued registrations, and takes them.
    pub async fn pending_registrations(&self) -> Vec<(WorkerName, AboutWorker)> {
        loop {
            let pending = std::mem::take(&mut self.lock().pending);
            if !pending.is_empty() {
                return flatten(pending);
            }
            self.registration_queued.notified().await;
        }
    }

    /// Wakes one waiter of a queue.
    pub fn wake(&self, namespace: &str, queue: &str) {
        self.lock().wake(&(namespace.to_owned(), queue.to_owned()), &[], 0);
    }

    /// Returns whether a claim waits in this namespace.
    pub fn has_any(&self, namespace: &str) -> bool {
        self.lock().per_namespace.contains_key(namespace)
    }

    /// Lets the longest-waiting claim follow a job that matches it into the log, without waiting for its commit. Does
    /// nothing while the queue has a claim in flight, or if its last claim came back empty.
    pub fn announce(&self, queue: &QueueName, selector: &Labels) {
        let registry = self.lock();
        let Some(entry) = registry.queues.get(queue) else { return };
        if entry.in_flight > 0 || entry.lost_race {
            return;
        }
        if let Some(waiter) = entry
            .idle
            .values()
            .chain(entry.checking.values())
            .next()
            .filter(|it| labels_match(selector, &it.info.labels))
        {
            waiter.state().expects_run = true;
            waiter.notify.notify_one();
        }
    }

    /// Wakes one waiter of a queue at the given instant.
    pub fn wake_at(&self, namespace: &str, queue: &str, at: Instant) {
        let is_earlier = self.lock().wake_at((namespace.to_owned(), queue.to_owned()), at);
        if is_earlier {
            self.wakeup_changed.notify_one();
        }
    }

    /// Wakes one waiter at `at`, when the queue's rate limit allows more. A follower that lost the last race adds
    /// [`FOLLOWER_CLAIM_DELAY`].
    pub fn wake_when_rate_allows(&self, namespace: &str, queue: &str, at: Instant, is_leader: bool) {
        let queue = (namespace.to_owned(), queue.to_owned());
        let lost_race = self.lock().queues.get(&queue).is_some_and(|entry| entry.lost_race);
        let at = if lost_race && !is_leader { at + FOLLOWER_CLAIM_DELAY } else { at };
        self.wake_at(&queue.0, &queue.1, at);
    }

    /// Returns how many runs of a queue this node's claims in flight ask for.
    pub fn in_flight(&self, namespace: &str, queue: &str) -> u64 {
        self.lock().queues.get(&(namespace.to_owned(), queue.to_owned())).map_or(0, |entry| entry.in_flight)
    }

    /// Returns the workers that have waited here since the last call, including those still waiting.
    pub fn take_seen(&self) -> Vec<(WorkerName, AboutWorker)> {
        let mut registry = self.lock();
        let mut still_here = Registrations::new();
        for (worker, entry) in &registry.workers {
            entry.values().for_each(|waiter| record(&mut still_here, worker, waiter.info.clone()));
        }
        flatten(std::mem::replace(&mut registry.seen, still_here))
    }

    /// Returns the queues that have waiters.
    pub fn queues(&self) -> Vec<(String, String)> {
        self.lock().queues.keys().cloned().collect()
    }

    /// Returns whether another claim of this namespace may wait. One namespace can never take the last slots.
    pub fn has_capacity(&self, namespace: &str) -> bool {
        let registry = self.lock();
        let left = limits::CLAIMS_WAITING.saturating_sub(registry.per_namespace.values().sum());
        registry.per_namespace.get(namespace).copied().unwrap_or_default() < NAMESPACE_CAP_FACTOR * left
    }

    /// Wakes all waiters and stops claims from waiting, for shutdown.
    pub fn close(&self) {
        let mut registry = self.lock();
        registry.closed = true;
        registry.wake_all();
    }

    pub fn is_closed(&self) -> bool {
        self.lock().closed
    }
}

/// A claim's entry in [`Waiters`]. If it is dropped with an unhandled wake-up, the wake-up passes to the next waiter.
pub struct WaitHandle {
    waiters: Waiters,
    number: u64,
    waiter: Arc<Waiter>,
    worker: WorkerName,
    queues: Vec<QueueName>,
}

impl WaitHandle {
    /// Starts a check of the waiter's queues. A run that arrives from now on wakes it again, if no idle waiter can be
    /// woken. Returns whether the waiter was woken for a run, rather than checking on its own.
    pub fn begin_check(&self) -> bool {
        let mut registry = self.waiters.lock();
        for queue in &self.queues {
            let entry = registry.queues.entry(queue.clone()).or_default();
            entry.idle.remove(&self.number);
            entry.checking.insert(self.number, self.waiter.clone());
        }
        let mut state = self.waiter.state();
        state.woken |= std::mem::take(&mut state.woken_again);
        state.woken
    }

    pub fn is_ended(&self) -> bool {
        self.waiter.state().is_ended
    }

    /// Returns whether a job was announced to the waiter since the last call.
    pub fn expects_run(&self) -> bool {
        std::mem::take(&mut self.waiter.state().expects_run)
    }

    /// Records that the waiter is proposing a claim for up to `max` runs.
    pub fn begin_claim(&self, max: u32) {
        let mut registry = self.waiters.lock();
        for queue in &self.queues {
            registry.queues.entry(queue.clone()).or_default().in_flight += u64::from(max);
        }
        self.waiter.state().in_flight = max.into();
    }

    /// Records that the claim got runs. Clears the pending wake-ups: the caller wakes others if runs remain.
    pub fn claim_succeeded(&self) {
        self.waiters.lock().end_claim(&self.queues, &self.waiter, false);
        let mut state = self.waiter.state();
        state.woken = false;
        state.woken_again = false;
    }

    /// Ends a check that got no runs. Clears the wake-ups from before the check, and makes the waiter idle.
    pub fn end_check(&self) {
        let mut registry = self.waiters.lock();
        registry.end_claim(&self.queues, &self.waiter, true);
        for queue in &self.queues {
            let entry = registry.queues.entry(queue.clone()).or_default();
            entry.checking.remove(&self.number);
            entry.idle.insert(self.number, self.waiter.clone());
        }
        let mut state = self.waiter.state();
        state.woken = std::mem::take(&mut state.woken_again);
    }

    /// Passes a wake-up to a later waiter, because the queue's runs do not match this one. Going in arrival order wakes
    /// each waiter at most once.
    pub fn pass_on(&self, queue: &str) {
        if self.waiter.state().woken {
            self.waiters.lock().wake(&(self.worker.namespace.clone(), queue.to_owned()), &[], self.number);
        }
    }

    /// Waits for a wake-up, which may be spurious.
    pub async fn woken(&self) {
        self.waiter.notify.notified().await;
    }

    /// Takes the worker's runs that were cancelled during the wait.
    pub fn take_cancelled(&self) -> Vec<Held> {
        std::mem::take(&mut self.waiter.state().cancelled)
    }
}

impl Drop for WaitHandle {
    fn drop(&mut self) {
        let mut registry = self.waiters.lock();
        match registry.per_namespace.get_mut(&self.worker.namespace) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(registry.per_namespace.remove(&self.worker.namespace)),
        }
        registry.end_claim(&self.queues, &self.waiter, false);
        for queue in &self.queues {
            if let Some(entry) = registry.queues.get_mut(queue) {
                entry.idle.remove(&self.number);
                entry.checking.remove(&self.number);
                if entry.is_empty() {
                    registry.queues.remove(queue);
                }
            }
        }
        if let Some(entry) = registry.workers.get_mut(&self.worker) {
            entry.remove(&self.number);
            if entry.is_empty() {
                registry.workers.remove(&self.worker);
            }
        }
        let was_woken = {
            let state = self.waiter.state();
            state.woken || state.woken_again
        };
        if was_woken {
            self.queues.iter().for_each(|queue| registry.wake(queue, &[], 0));
        }
    }
}

#[cfg(test)]
mod tests;
