//! Attempts waiting to be sent, by namespace and receiving host: a host that does not answer holds up its own queue and no
//! other, and a namespace that has much to send leaves the others their turns.
//!
//! Namespaces take turns, and in each its hosts. Memory is bounded for each queue, and in sum. What finds no room stays in the
//! tables: its queue remembers from which run on, and is read again from there once it has run low. Where all queues together have
//! no room left, the one with the most waiting gives up a place ("buffer stealing", McKenney, Stochastic Fairness Queueing, 1990),
//! so that a namespace that has little to send is heard. Where the definitions of what waits come to too many bytes, those of further
//! attempts stay in the tables until their turn comes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use campanile_model::{Outcome, RunId, Timestamp, Token, effective_wait_start};
use campanile_seam::{probe_fill, sometimes};

use super::Attempt;

/// How much there may be of what.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimits {
    /// Attempts in flight, in all and to one host.
    pub connections: usize,
    pub connections_per_host: usize,
    /// Attempts that wait in memory, in all and for one receiver.
    pub queue: usize,
    pub queue_per_destination: usize,
    /// Bytes of their definitions, in all.
    pub bytes: usize,
}

impl QueueLimits {
    /// Whether a host with so many attempts in flight takes one more, while all hosts together have `taken`. Once half
    /// of the connections are taken, a host may have the fewer the less is free, and one that has none gets one: so
    /// several hosts that do not answer leave room for those that do ("dynamic thresholds", Choudhury and Hahne, 1998).
    /// One alone may have all that the bound says.
    fn admits(&self, total_in_flight: usize, host_in_flight: usize) -> bool {
        let Self { connections, connections_per_host: per_host, .. } = *self;
        let (free, others) = (connections.saturating_sub(total_in_flight), connections.saturating_sub(per_host));
        host_in_flight < per_host
            && (host_in_flight == 0 || free > connections / 2 || host_in_flight * others < free * per_host)
    }
}

/// To whom attempts go, and whose they are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    pub namespace: Arc<str>,
    pub host: Arc<str>,
}

/// An attempt that waits.
pub(crate) struct QueuedAttempt {
    pub run: RunId,
    pub token: Token,
    /// Nothing, where there was no room for its definition.
    pub attempt: Option<Attempt>,
    /// Of its definition, if that is here.
    bytes: usize,
}

pub(crate) struct HostQueues {
    limits: QueueLimits,
    in_flight: usize,
    queued: usize,
    bytes: usize,
    /// Whose attempts wait. One that is queued and not here any more has ended meanwhile: it is dropped when its turn
    /// comes.
    runs: BTreeMap<RunId, QueuedRun>,
    /// Those of them that have to be sent by some time.
    deadlines: BTreeSet<(Instant, RunId)>,
    /// Attempts pushed so far.
    pushed: u64,
    queues: BTreeMap<Destination, Queue>,
    hosts: BTreeMap<Arc<str>, Host>,
    /// Hosts that are held back though they have less than one may have: little is free.
    throttled: BTreeSet<Arc<str>>,
    /// The last of them that others have made room for.
    last_rechecked: Arc<str>,
    tenants: BTreeMap<Arc<str>, Tenant>,
    /// Namespaces that have something to send and may, in the order in which they are served.
    round_robin: VecDeque<Arc<str>>,
    /// Attempts that a namespace may have in flight, where that is bounded.
    quotas: BTreeMap<Arc<str>, usize>,
    /// Queues of which attempts are left in the tables, each once.
    spilled: VecDeque<Destination>,
}

/// What is known of an attempt that waits, wherever it does.
struct QueuedRun {
    token: Token,
    /// When it is too late to send it, and how its run ends then.
    expiry: Option<(Instant, Outcome)>,
}

#[derive(Default)]
struct Queue {
    /// By priority and age ([`effective_wait_start`]), then in the order they came.
    waiting: BTreeMap<(Timestamp, u64), QueuedAttempt>,
    /// Stands among those of its namespace that are ready, or of its host that are held.
    listed: bool,
    /// The first of its runs that found no room. Those after it have to wait as well, or they would overtake it.
    spilled_from: Option<RunId>,
}

#[derive(Default)]
struct Host {
    in_flight: usize,
    /// Queues that had a turn while it took no more.
    blocked: Vec<Destination>,
}

/// What a namespace sends.
#[derive(Default)]
struct Tenant {
    in_flight: usize,
    /// Its queues that wait for a turn.
    ready: VecDeque<Destination>,
    /// Stands in `turns`.
    listed: bool,
}

/// Queues looked at for one that has run low.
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

    /// Whether this attempt of the run waits, or a later one.
    pub fn is_queued(&self, run: RunId, token: Token) -> bool {
        self.runs.get(&run).is_some_and(|queued| queued.token >= token)
    }

    /// Whether [`HostQueues::pop`] may have something to give.
    pub fn has_ready(&self) -> bool {
        self.in_flight < self.limits.connections && !self.round_robin.is_empty()
    }

    /// Whether attempts wait for want of connections, and not because of their host. One that has nearly all that it may
    /// have is held back for its own sake: one receiver that does not answer makes no node short.
    pub fn is_saturated(&self) -> bool {
        let per_host = self.limits.connections_per_host;
        let is_below_limit =
            |name: &Arc<str>| self.hosts.get(name).is_some_and(|host| host.in_flight < per_host - per_host / 8);
        (self.in_flight >= self.limits.connections && !self.round_robin.is_empty())
            || self.throttled.iter().any(is_below_limit)
    }

    /// Whether attempts are left in the tables.
    pub fn has_spilled(&self) -> bool {
        !self.spilled.is_empty()
    }

    /// How much of the connections these namespaces may have; all others may have as many as there are.
    pub fn set_quotas(&mut self, quotas: BTreeMap<Arc<str>, usize>) {
        if self.quotas != quotas {
            self.quotas = quotas;
            let all: Vec<Arc<str>> = self.tenants.keys().cloned().collect();
            all.iter().for_each(|namespace| self.schedule_namespace(namespace));
        }
    }

    /// Takes an attempt, or leaves it in the tables.
    pub fn push(&mut self, destination: Destination, attempt: Attempt) {
        let queue = self.queues.entry(destination.clone()).or_default();
        let has_capacity = queue.spilled_from.is_none() && queue.waiting.len() < self.limits.queue_per_destination;
        let length = queue.waiting.len();
        if !has_capacity || (self.queued >= self.limits.queue && !self.steal(length)) {
            return self.spill(&destination, attempt.run.id);
        }
        // An earlier attempt of its run may wait still.
        self.forget(attempt.run.id);
        let Some(queue) = self.queues.get_mut(&destination) else { return };
        let (token, expiry) = (attempt.run.token, attempt.expiry());
        self.runs.insert(attempt.run.id, QueuedRun { token, expiry });
        self.deadlines.extend(expiry.map(|(at, _)| (at, attempt.run.id)));
        let since = attempt.run.attempts.last().map_or(attempt.run.fired_at, |last| last.ended_at);
        let priority = attempt.run.priority().unwrap_or(attempt.spec.priority);
        let position = (effective_wait_start(priority, since), self.pushed);
        let (run, token, bytes) = (attempt.run.id, attempt.run.token, attempt.spec.bytes());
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

    /// A queue waits for its turn.
    fn mark_ready(&mut self, destination: Destination) {
        let namespace = destination.namespace.clone();
        self.tenants.entry(namespace.clone()).or_default().ready.push_back(destination);
        self.schedule_namespace(&namespace);
    }

    /// How many attempts a namespace may have in flight.
    fn quota_of(&self, namespace: &Arc<str>) -> usize {
        self.quotas.get(namespace).copied().unwrap_or(usize::MAX)
    }

    /// A namespace waits for its turn, if it has something to send and may.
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

    /// Leaves a run of a queue in the tables, and all after it.
    pub fn spill(&mut self, destination: &Destination, run: RunId) {
        sometimes!(DispatcherFull);
        let queue = self.queues.entry(destination.clone()).or_default();
        if queue.spilled_from.is_none() {
            self.spilled.push_back(destination.clone());
        }
        queue.spilled_from = Some(queue.spilled_from.map_or(run, |first| first.min(run)));
    }

    /// Makes room for a queue in which so many wait, at the cost of the longest, if that is longer.
    /// Looks at all of them, which happens only while all together are full, and once for each that gives up a place.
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

    /// Whether some queue has run low while more of its attempts are in the tables. Looks at a few, in turns.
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

    /// That queue, and the run from which on its attempts are to be read. What finds no room again is to be
    /// [left](Self::leave) again.
    pub fn next_refill(&mut self) -> Option<(Destination, RunId)> {
        if !self.needs_refill() {
            return None;
        }
        let destination = self.spilled.pop_front()?;
        let from = self.queues.get_mut(&destination)?.spilled_from.take()?;
        self.remove_if_idle(&destination);
        Some((destination, from))
    }

    /// Forgets a queue in which nothing is, and nothing is to come.
    fn remove_if_idle(&mut self, destination: &Destination) {
        if self
            .queues
            .get(destination)
            .is_some_and(|queue| queue.waiting.is_empty() && !queue.listed && queue.spilled_from.is_none())
        {
            self.queues.remove(destination);
        }
    }

    /// The next attempt: namespaces take turns, and the hosts of each. Its place is taken until [`HostQueues::release`].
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

    /// The next queue of a namespace whose host takes one more. The others are held back until theirs does.
    fn next_admitted(&mut self, namespace: &Arc<str>) -> Option<Destination> {
        let quota = self.quota_of(namespace);
        let tenant = self.tenants.get_mut(namespace)?;
        tenant.listed = false;
        if tenant.in_flight >= quota {
            // It may have less by now than when it got its turn. It has the next one when a place of its own is free.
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

    /// The next of a queue that has not ended meanwhile. Without one, nothing waits there.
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

    /// Gives a place back.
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

    /// A host may take one more: a namespace that was held back for it has a turn again. All of them, for some may not
    /// send now.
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

    /// More is free than before: of the hosts that are held back for want of that, the next one may have a turn again.
    fn recheck_throttled(&mut self) {
        let after_cursor: (Bound<&str>, Bound<&str>) = (Bound::Excluded(&self.last_rechecked), Bound::Unbounded);
        let next = self.throttled.range::<str, _>(after_cursor).next().or_else(|| self.throttled.first()).cloned();
        if let Some(next) = next {
            self.unblock_host(&next);
            self.last_rechecked = next;
        }
    }

    /// An attempt leaves its queue. Answers whether it has waited until now, and did not end meanwhile.
    fn remove_if_live(&mut self, run: RunId, token: Token) -> bool {
        let is_live = self.runs.get(&run).is_some_and(|queued| queued.token == token);
        if is_live {
            self.forget(run);
        }
        is_live
    }

    /// Drops a waiting attempt of this run, if there is one.
    pub fn forget(&mut self, run: RunId) {
        if let Some(QueuedRun { expiry: Some((at, _)), .. }) = self.runs.remove(&run) {
            self.deadlines.remove(&(at, run));
        }
    }

    /// Drops the next attempt that it is too late to send now, and says how its run ends.
    pub fn pop_expired(&mut self, now: Instant) -> Option<(RunId, Token, Outcome)> {
        let (_, run) = self.deadlines.first().copied().filter(|(expiry, _)| *expiry <= now)?;
        let QueuedRun { token, expiry } = self.runs.get(&run)?;
        let expired = (run, *token, expiry.as_ref()?.1);
        self.forget(run);
        Some(expired)
    }

    /// Why an attempt to this receiver has to wait, in words, if it has to.
    pub fn blocking_limit(&self, destination: &Destination) -> Option<String> {
        let QueueLimits { connections, connections_per_host, .. } = self.limits;
        let namespace_in_flight = self.tenants.get(&destination.namespace).map_or(0, |tenant| tenant.in_flight);
        let host_in_flight = self.hosts.get(&destination.host).map_or(0, |host| host.in_flight);
        let limit = if namespace_in_flight >= self.quota_of(&destination.namespace) {
            format!("{namespace_in_flight} of its namespace (`webhooks_in_flight`)")
        } else if host_in_flight >= connections_per_host {
            format!("{host_in_flight} to {} (`--http-connections-per-host`)", destination.host)
        } else if self.in_flight >= connections || !self.limits.admits(self.in_flight, host_in_flight) {
            format!("{} in all (`--http-connections`)", self.in_flight)
        } else {
            return None;
        };
        Some(format!("as many webhooks as may be are under way, {limit}"))
    }

    /// Drops everything that waits. Attempts in flight keep their places.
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
        (self.queued, self.bytes) = (0, 0);
    }
}

#[cfg(any(test, madsim))]
impl HostQueues {
    /// What does not agree when all is counted anew: attempts that wait, places that are taken, and queues that have more
    /// than they may, or stand in a list and should not or the other way round. And queues, hosts and namespaces that are
    /// kept for nothing.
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
#[path = "hosts_tests.rs"]
mod tests;
