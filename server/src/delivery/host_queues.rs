//! Queues of attempts waiting to be sent, one per namespace and host. An unresponsive host blocks only its own queue,
//! and a busy namespace does not starve the others.
//!
//! Namespaces are served round-robin, and so are the hosts within a namespace. Memory is bounded per queue and in
//! total. Attempts that do not fit are spilled: they stay in the tables, and their queue records the first such run and
//! is reloaded from there when it runs low. When the total bound is reached, the longest queue gives up a slot ("buffer
//! stealing", McKenney, Stochastic Fairness Queueing, 1990), so that a quiet namespace is still served. When the queued
//! definitions reach their byte limit, further attempts are queued without theirs, which is read just before sending.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use campanile_model::{Outcome, RunId, Timestamp, Token, effective_wait_start};
use campanile_seam::{probe_fill, sometimes};

use super::Attempt;

/// Limits on connections and on queue memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimits {
    /// Attempts in flight, in total and per host.
    pub connections: usize,
    pub connections_per_host: usize,
    /// Attempts queued in memory, in total and per destination.
    pub queue: usize,
    pub queue_per_destination: usize,
    /// Total bytes of the queued attempts' definitions.
    pub bytes: usize,
}

impl QueueLimits {
    /// Returns whether a host with `host_in_flight` attempts may start another, given `total_in_flight` for all hosts.
    ///
    /// Once half of the connections are in use, a host's share shrinks with the number of free ones, but an idle host
    /// always gets one. Several unresponsive hosts therefore leave connections for healthy ones ("dynamic thresholds",
    /// Choudhury and Hahne, 1998). A single busy host may use its whole limit.
    fn admits(&self, total_in_flight: usize, host_in_flight: usize) -> bool {
        let Self { connections, connections_per_host: per_host, .. } = *self;
        let free = connections.saturating_sub(total_in_flight);
        let others = connections.saturating_sub(per_host);
        host_in_flight < per_host
            && (host_in_flight == 0 || free > connections / 2 || host_in_flight * others < free * per_host)
    }
}

/// The key of a queue: the namespace that sends and the host that receives.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    pub namespace: Arc<str>,
    pub host: Arc<str>,
}

/// A queued attempt.
pub(crate) struct QueuedAttempt {
    pub run: RunId,
    pub token: Token,
    /// `None` if the definition did not fit in the byte limit.
    pub attempt: Option<Attempt>,
    /// The size of the definition, or 0 if it is not held.
    bytes: usize,
}

/// All queued attempts of a node, and the counts of those in flight.
pub(crate) struct HostQueues {
    limits: QueueLimits,
    in_flight: usize,
    queued: usize,
    bytes: usize,
    /// The queued attempt of each run. A queue entry that is missing here has ended, and is dropped when it reaches the
    /// front.
    runs: BTreeMap<RunId, QueuedRun>,
    /// The queued runs that must be sent by a deadline, earliest first.
    deadlines: BTreeSet<(Instant, RunId)>,
    /// Attempts pushed so far.
    pushed: u64,
    queues: BTreeMap<Destination, Queue>,
    hosts: BTreeMap<Arc<str>, Host>,
    /// Hosts that are blocked below their own limit, because few connections are free.
    throttled: BTreeSet<Arc<str>>,
    /// The throttled host that was rechecked last: a round-robin cursor.
    last_rechecked: Arc<str>,
    tenants: BTreeMap<Arc<str>, Tenant>,
    /// Namespaces that have attempts to send and are within their quota, in round-robin order.
    round_robin: VecDeque<Arc<str>>,
    /// The limit on attempts in flight, for each namespace that has one.
    quotas: BTreeMap<Arc<str>, usize>,
    /// Queues with attempts spilled to the tables, each listed once.
    spilled: VecDeque<Destination>,
}

/// The token and deadline of a run's queued attempt.
struct QueuedRun {
    token: Token,
    /// When it becomes too late to send the attempt, and the run's outcome in that case.
    expiry: Option<(Instant, Outcome)>,
}

#[derive(Default)]
struct Queue {
    /// Ordered by priority and age ([`effective_wait_start`]), then by arrival.
    waiting: BTreeMap<(Timestamp, u64), QueuedAttempt>,
    /// Whether the queue is in its namespace's `ready` list or its host's `blocked` list.
    listed: bool,
    /// The first run that was spilled to the tables. Later runs are spilled too, so that they do not overtake it.
    spilled_from: Option<RunId>,
}

#[derive(Default)]
struct Host {
    in_flight: usize,
    /// Queues whose turn came while this host admitted no more attempts.
    blocked: Vec<Destination>,
}

/// The sending state of one namespace.
#[derive(Default)]
struct Tenant {
    in_flight: usize,
    /// The namespace's queues that wait for a turn.
    ready: VecDeque<Destination>,
    /// Whether the namespace is in `round_robin`.
    listed: bool,
}

/// How many spilled queues one search for a refill checks.
const REFILL_SCAN: usize = 8;

impl HostQueues {
    pub fn new(limits: QueueLimits) -> Self {
        Self {
            limits,
            in_flight: 0,
            queued: 0,
            bytes: 0,
            runs: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            pushed: 0,
            queues: BTreeMap::new(),
            hosts: BTreeMap::new(),
            throttled: BTreeSet::new(),
            last_rechecked: "".into(),
            tenants: BTreeMap::new(),
            round_robin: VecDeque::new(),
            quotas: BTreeMap::new(),
            spilled: VecDeque::new(),
        }
    }

    pub fn queued(&self) -> usize {
        self.queued
    }

    /// Returns whether this attempt of the run, or a later one, is queued.
    pub fn is_queued(&self, run: RunId, token: Token) -> bool {
        self.runs.get(&run).is_some_and(|queued| queued.token >= token)
    }

    /// Returns whether [`HostQueues::pop`] may return an attempt.
    pub fn has_ready(&self) -> bool {
        self.in_flight < self.limits.connections && !self.round_robin.is_empty()
    }

    /// Returns whether attempts wait because the node lacks connections. A host near its own limit does not count, so
    /// that one unresponsive host does not make the node look overloaded.
    pub fn is_saturated(&self) -> bool {
        let per_host = self.limits.connections_per_host;
        let is_below_limit =
            |name: &Arc<str>| self.hosts.get(name).is_some_and(|host| host.in_flight < per_host - per_host / 8);
        (self.in_flight >= self.limits.connections && !self.round_robin.is_empty())
            || self.throttled.iter().any(is_below_limit)
    }

    /// Returns whether any attempts are spilled to the tables.
    pub fn has_spilled(&self) -> bool {
        !self.spilled.is_empty()
    }

    /// Sets the limits on attempts in flight per namespace. Namespaces that are not listed have no limit.
    pub fn set_quotas(&mut self, quotas: BTreeMap<Arc<str>, usize>) {
        if self.quotas != quotas {
            self.quotas = quotas;
            let all: Vec<Arc<str>> = self.tenants.keys().cloned().collect();
            all.iter().for_each(|namespace| self.schedule_namespace(namespace));
        }
    }

    /// Queues an attempt, or spills it if there is no capacity.
    pub fn push(&mut self, destination: Destination, attempt: Attempt) {
        let queue = self.queues.entry(destination.clone()).or_default();
        let has_capacity = queue.spilled_from.is_none() && queue.waiting.len() < self.limits.queue_per_destination;
        let length = queue.waiting.len();
        if !has_capacity || (self.queued >= self.limits.queue && !self.steal(length)) {
            return self.spill(&destination, attempt.run.id);
        }
        // An earlier attempt of the run may still be queued.
        self.forget(attempt.run.id);
        let Some(queue) = self.queues.get_mut(&destination) else { return };
        let token = attempt.run.token;
        let expiry = attempt.expiry();
        self.runs.insert(attempt.run.id, QueuedRun { token, expiry });
        self.deadlines.extend(expiry.map(|(at, _)| (at, attempt.run.id)));
        let since = attempt.run.attempts.last().map_or(attempt.run.fired_at, |last| last.ended_at);
        let priority = attempt.run.priority().unwrap_or(attempt.spec.priority);
        let position = (effective_wait_start(priority, since), self.pushed);
        let run = attempt.run.id;
        let token = attempt.run.token;
        let bytes = attempt.spec.bytes();
        let definition_fits = self.bytes + bytes <= self.limits.bytes;
        let (attempt, bytes) = if definition_fits { (Some(attempt), bytes) } else { (None, 0) };
        queue.waiting.insert(position, QueuedAttempt { run, token, attempt, bytes });
        self.pushed += 1;
        self.queued += 1;
        self.bytes += bytes;
        probe_fill!("dispatcher queue", self.queued, self.limits.queue);
        probe_fill!("dispatcher definitions", self.bytes, self.limits.bytes);
        if !std::mem::replace(&mut queue.listed, true) {
            self.mark_ready(destination);
        }
    }

    /// Appends a queue to its namespace's ready list.
    fn mark_ready(&mut self, destination: Destination) {
        let namespace = destination.namespace.clone();
        self.tenants.entry(namespace.clone()).or_default().ready.push_back(destination);
        self.schedule_namespace(&namespace);
    }

    /// Returns how many attempts a namespace may have in flight.
    fn quota_of(&self, namespace: &Arc<str>) -> usize {
        self.quotas.get(namespace).copied().unwrap_or(usize::MAX)
    }

    /// Adds a namespace to the round-robin if it has ready queues and is within its quota. Removes its state if it is
    /// idle.
    fn schedule_namespace(&mut self, namespace: &Arc<str>) {
        let quota = self.quota_of(namespace);
        let Some(tenant) = self.tenants.get_mut(namespace) else { return };
        let may_send = tenant.in_flight < quota;
        sometimes!(WebhooksHeldBack, !may_send && !tenant.ready.is_empty());
        if !tenant.listed && !tenant.ready.is_empty() && may_send {
            tenant.listed = true;
            self.round_robin.push_back(namespace.clone());
        }
        if tenant.in_flight == 0 && tenant.ready.is_empty() && !tenant.listed {
            self.tenants.remove(namespace);
        }
    }

    /// Records that this run and all later runs of the queue stay in the tables.
    pub fn spill(&mut self, destination: &Destination, run: RunId) {
        sometimes!(DispatcherFull);
        let queue = self.queues.entry(destination.clone()).or_default();
        if queue.spilled_from.is_none() {
            self.spilled.push_back(destination.clone());
        }
        queue.spilled_from = Some(queue.spilled_from.map_or(run, |first| first.min(run)));
    }

    /// Frees a slot for a queue of `length` attempts by spilling the last attempt of the longest queue, if that is at
    /// least two longer. Scans all queues, which only happens while the total bound is reached.
    fn steal(&mut self, length: usize) -> bool {
        let longest = self.queues.iter_mut().max_by_key(|(_, queue)| queue.waiting.len());
        let Some((destination, queue)) = longest.filter(|(_, queue)| queue.waiting.len() > length + 1) else {
            return false;
        };
        let (destination, Some((_, last))) = (destination.clone(), queue.waiting.pop_last()) else { return false };
        self.queued -= 1;
        self.bytes -= last.bytes;
        if self.remove_if_live(last.run, last.token) {
            self.spill(&destination, last.run);
        }
        true
    }

    /// Returns whether a queue with spilled attempts has run low. Checks a few queues per call, in rotation.
    pub fn needs_refill(&mut self) -> bool {
        for _ in 0..self.spilled.len().min(REFILL_SCAN) {
            let Some(destination) = self.spilled.front() else { break };
            let waiting = self.queues.get(destination).map_or(0, |queue| queue.waiting.len());
            if waiting <= self.limits.queue_per_destination / 2 && self.queued < self.limits.queue {
                return true;
            }
            self.spilled.rotate_left(1);
        }
        false
    }

    /// Returns a queue that needs a refill, and the run from which to reload it. The caller must [spill](Self::spill)
    /// whatever it does not reload.
    pub fn next_refill(&mut self) -> Option<(Destination, RunId)> {
        if !self.needs_refill() {
            return None;
        }
        let destination = self.spilled.pop_front()?;
        let from = self.queues.get_mut(&destination)?.spilled_from.take()?;
        self.remove_if_idle(&destination);
        Some((destination, from))
    }

    /// Removes a queue that is empty, unlisted and has nothing spilled.
    fn remove_if_idle(&mut self, destination: &Destination) {
        if self
            .queues
            .get(destination)
            .is_some_and(|queue| queue.waiting.is_empty() && !queue.listed && queue.spilled_from.is_none())
        {
            self.queues.remove(destination);
        }
    }

    /// Returns the next attempt, round-robin by namespace and then by host. The attempt holds a connection slot until
    /// [`HostQueues::release`].
    pub fn pop(&mut self) -> Option<(Destination, QueuedAttempt)> {
        while self.in_flight < self.limits.connections {
            let namespace = self.round_robin.pop_front()?;
            let Some(destination) = self.next_admitted(&namespace) else { continue };
            let Some(waiting) = self.pop_live(&destination) else {
                self.unblock_host(&destination.host);
                self.schedule_namespace(&namespace);
                continue;
            };
            self.in_flight += 1;
            if let Some(host) = self.hosts.get_mut(&destination.host) {
                host.in_flight += 1;
            }
            if let Some(tenant) = self.tenants.get_mut(&namespace) {
                tenant.in_flight += 1;
                #[cfg(madsim)]
                if let Some(quota) = self.quotas.get(&namespace) {
                    probe_fill!("webhooks of a namespace", tenant.in_flight, *quota);
                }
            }
            match self.queues.get_mut(&destination) {
                Some(queue) if queue.waiting.is_empty() => {
                    queue.listed = false;
                    self.remove_if_idle(&destination);
                }
                _ => self.mark_ready(destination.clone()),
            }
            self.schedule_namespace(&namespace);
            return Some((destination, waiting));
        }
        None
    }

    /// Returns the namespace's next queue whose host admits an attempt. Skipped queues are blocked until their host
    /// admits one.
    fn next_admitted(&mut self, namespace: &Arc<str>) -> Option<Destination> {
        let quota = self.quota_of(namespace);
        let tenant = self.tenants.get_mut(namespace)?;
        tenant.listed = false;
        if tenant.in_flight >= quota {
            // The quota may have been lowered since the namespace was scheduled. It is scheduled again when one of its
            // attempts ends.
            return None;
        }
        while let Some(destination) = tenant.ready.pop_front() {
            let host = self.hosts.entry(destination.host.clone()).or_default();
            if self.limits.admits(self.in_flight, host.in_flight) {
                return Some(destination);
            }
            if host.in_flight < self.limits.connections_per_host {
                self.throttled.insert(destination.host.clone());
            }
            host.blocked.push(destination);
        }
        self.schedule_namespace(namespace);
        None
    }

    /// Pops the queue's first attempt that has not ended. If there is none, unlists the queue.
    fn pop_live(&mut self, destination: &Destination) -> Option<QueuedAttempt> {
        while let Some((_, waiting)) = self.queues.get_mut(destination)?.waiting.pop_first() {
            self.queued -= 1;
            self.bytes -= waiting.bytes;
            if self.remove_if_live(waiting.run, waiting.token) {
                return Some(waiting);
            }
        }
        self.queues.get_mut(destination)?.listed = false;
        self.remove_if_idle(destination);
        None
    }

    /// Releases an attempt's connection slot.
    pub fn release(&mut self, destination: &Destination) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Some(tenant) = self.tenants.get_mut(&destination.namespace) {
            tenant.in_flight = tenant.in_flight.saturating_sub(1);
        }
        if let Some(host) = self.hosts.get_mut(&destination.host) {
            host.in_flight = host.in_flight.saturating_sub(1);
        }
        self.unblock_host(&destination.host);
        self.recheck_throttled();
        self.schedule_namespace(&destination.namespace);
    }

    /// Unblocks a host's queues if the host admits another attempt. Unblocks all of them, because some namespaces may
    /// be at their quota.
    fn unblock_host(&mut self, name: &Arc<str>) {
        let Some(host) = self.hosts.get_mut(name) else { return };
        self.throttled.remove(name);
        if self.limits.admits(self.in_flight, host.in_flight) {
            let blocked = std::mem::take(&mut host.blocked);
            if host.in_flight == 0 {
                self.hosts.remove(name);
            }
            blocked.into_iter().for_each(|destination| self.mark_ready(destination));
        } else if host.in_flight < self.limits.connections_per_host && !host.blocked.is_empty() {
            self.throttled.insert(name.clone());
        }
    }

    /// Rechecks the next throttled host after a connection has become free.
    fn recheck_throttled(&mut self) {
        let after_cursor: (Bound<&str>, Bound<&str>) = (Bound::Excluded(&self.last_rechecked), Bound::Unbounded);
        let next = self.throttled.range::<str, _>(after_cursor).next().or_else(|| self.throttled.first()).cloned();
        if let Some(next) = next {
            self.unblock_host(&next);
            self.last_rechecked = next;
        }
    }

    /// Removes a dequeued attempt from the index. Returns whether it was still live.
    fn remove_if_live(&mut self, run: RunId, token: Token) -> bool {
        let is_live = self.runs.get(&run).is_some_and(|queued| queued.token == token);
        if is_live {
            self.forget(run);
        }
        is_live
    }

    /// Drops this run's queued attempt, if there is one.
    pub fn forget(&mut self, run: RunId) {
        if let Some(QueuedRun { expiry: Some((at, _)), .. }) = self.runs.remove(&run) {
            self.deadlines.remove(&(at, run));
        }
    }

    /// Drops the next attempt whose deadline has passed, and returns it with its run's outcome.
    pub fn pop_expired(&mut self, now: Instant) -> Option<(RunId, Token, Outcome)> {
        let (_, run) = self.deadlines.first().copied().filter(|(expiry, _)| *expiry <= now)?;
        let QueuedRun { token, expiry } = self.runs.get(&run)?;
        let expired = (run, *token, expiry.as_ref()?.1);
        self.forget(run);
        Some(expired)
    }

    /// Describes the limit that blocks attempts to this destination, if any.
    pub fn blocking_limit(&self, destination: &Destination) -> Option<String> {
        let QueueLimits { connections, connections_per_host, .. } = self.limits;
        let namespace_in_flight = self.tenants.get(&destination.namespace).map_or(0, |tenant| tenant.in_flight);
        let host_in_flight = self.hosts.get(&destination.host).map_or(0, |host| host.in_flight);
        let limit = if namespace_in_flight >= self.quota_of(&destination.namespace) {
            format!("{namespace_in_flight} in its namespace (`webhooks_in_flight`)")
        } else if host_in_flight >= connections_per_host {
            format!("{host_in_flight} to {} (`--http-connections-per-host`)", destination.host)
        } else if self.in_flight >= connections || !self.limits.admits(self.in_flight, host_in_flight) {
            format!("{} in total (`--http-connections`)", self.in_flight)
        } else {
            return None;
        };
        Some(format!("the limit on webhooks in flight is reached: {limit}"))
    }

    /// Drops all queued attempts. Attempts in flight keep their slots.
    pub fn clear(&mut self) {
        self.queues.clear();
        self.hosts.retain(|_, host| {
            host.blocked.clear();
            host.in_flight > 0
        });
        self.tenants.retain(|_, tenant| {
            tenant.ready.clear();
            tenant.listed = false;
            tenant.in_flight > 0
        });
        self.throttled.clear();
        self.round_robin.clear();
        self.spilled.clear();
        self.runs.clear();
        self.deadlines.clear();
        self.queued = 0;
        self.bytes = 0;
    }
}

#[cfg(any(test, madsim))]
impl HostQueues {
    /// Recounts everything and returns the number of inconsistencies: wrong counters, exceeded limits, wrong list
    /// membership, and idle queues, hosts or namespaces that should have been removed.
    pub fn inconsistencies(&self, in_flight: usize) -> usize {
        let waiting: usize = self.queues.values().map(|queue| queue.waiting.len()).sum();
        let to_hosts: usize = self.hosts.values().map(|host| host.in_flight).sum();
        let of_tenants: usize = self.tenants.values().map(|tenant| tenant.in_flight).sum();
        let ready = self.tenants.values().flat_map(|tenant| &tenant.ready);
        let listed: Vec<&Destination> = ready.chain(self.hosts.values().flat_map(|host| &host.blocked)).collect();
        let occurrences =
            |list: &[&Destination], wanted: &Destination| list.iter().filter(|entry| **entry == wanted).count();
        let spilled: Vec<&Destination> = self.spilled.iter().collect();
        let is_wrong = |(destination, queue): &(&Destination, &Queue)| {
            occurrences(&listed, destination) != usize::from(queue.listed)
                || occurrences(&spilled, destination) != usize::from(queue.spilled_from.is_some())
                || (!queue.waiting.is_empty() && !queue.listed)
                || (queue.waiting.is_empty() && !queue.listed && queue.spilled_from.is_none())
                || queue.waiting.len() > self.limits.queue_per_destination
        };
        let wrong = self.queues.iter().filter(is_wrong).count();
        let per_host = self.limits.connections_per_host;
        let is_wrong_host = |(name, host): &(&Arc<str>, &Host)| {
            host.in_flight > per_host
                || (host.in_flight < per_host && host.blocked.is_empty() == self.throttled.contains(*name))
        };
        let wrong = wrong + self.hosts.iter().filter(is_wrong_host).count();
        let idle_hosts = self.hosts.values().filter(|host| host.in_flight == 0 && host.blocked.is_empty()).count();
        let is_idle = |tenant: &&Tenant| tenant.in_flight == 0 && tenant.ready.is_empty() && !tenant.listed;
        let wrong = wrong + idle_hosts + self.tenants.values().filter(is_idle).count();
        let wrong_in_flight = to_hosts.abs_diff(self.in_flight) + of_tenants.abs_diff(self.in_flight);
        let wrong_in_flight = wrong_in_flight + in_flight.abs_diff(self.in_flight);
        let wrong_deadlines =
            self.runs.values().filter(|queued| queued.expiry.is_some()).count().abs_diff(self.deadlines.len());
        let over = self.in_flight.saturating_sub(self.limits.connections) + waiting.saturating_sub(self.limits.queue);
        let bytes: usize =
            self.queues.values().flat_map(|queue| queue.waiting.values()).map(|waiting| waiting.bytes).sum();
        waiting.abs_diff(self.queued()) + bytes.abs_diff(self.bytes) + wrong_in_flight + wrong_deadlines + wrong + over
    }
}

#[cfg(test)]
#[path = "host_queues_tests.rs"]
mod tests;
