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

use campanile_model::{Outcome, RunId, Timestamp, Token, as_if_since};
use campanile_seam::{filled, sometimes};

use super::Attempt;

/// How much there may be of what.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// Attempts in flight, in all and to one host.
    pub connections: usize,
    pub connections_per_host: usize,
    /// Attempts that wait in memory, in all and for one receiver.
    pub queue: usize,
    pub queue_per_receiver: usize,
    /// Bytes of their definitions, in all.
    pub bytes: usize,
}

impl Bounds {
    /// Whether a host with so many attempts in flight takes one more, while all hosts together have `taken`. Once half
    /// of the connections are taken, a host may have the fewer the less is free, and one that has none gets one: so
    /// several hosts that do not answer leave room for those that do ("dynamic thresholds", Choudhury and Hahne, 1998).
    /// One alone may have all that the bound says.
    fn takes(&self, taken: usize, of_host: usize) -> bool {
        let Self { connections, connections_per_host: most, .. } = *self;
        let (free, others) = (connections.saturating_sub(taken), connections.saturating_sub(most));
        of_host < most && (of_host == 0 || free > connections / 2 || of_host * others < free * most)
    }
}

/// To whom attempts go, and whose they are.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Receiver {
    pub namespace: Arc<str>,
    pub host: Arc<str>,
}

/// An attempt that waits.
pub(crate) struct Waiting {
    pub run: RunId,
    pub token: Token,
    /// Nothing, where there was no room for its definition.
    pub attempt: Option<Attempt>,
    /// Of its definition, if that is here.
    bytes: usize,
}

pub(crate) struct Hosts {
    bounds: Bounds,
    in_flight: usize,
    queued: usize,
    bytes: usize,
    /// Whose attempts wait. One that is queued and not here any more has ended meanwhile: it is dropped when its turn
    /// comes.
    runs: BTreeMap<RunId, Queued>,
    /// Those of them that have to be sent by some time.
    timed: BTreeSet<(Instant, RunId)>,
    /// Attempts pushed so far.
    pushed: u64,
    queues: BTreeMap<Receiver, Queue>,
    hosts: BTreeMap<Arc<str>, Host>,
    /// Hosts that are held back though they have less than one may have: little is free.
    pinched: BTreeSet<Arc<str>>,
    /// The last of them that others have made room for.
    eased: Arc<str>,
    tenants: BTreeMap<Arc<str>, Tenant>,
    /// Namespaces that have something to send and may, in the order in which they are served.
    turns: VecDeque<Arc<str>>,
    /// Attempts that a namespace may have in flight, where that is bounded.
    allowed: BTreeMap<Arc<str>, usize>,
    /// Queues of which attempts are left in the tables, each once.
    behind: VecDeque<Receiver>,
}

/// What is known of an attempt that waits, wherever it does.
struct Queued {
    token: Token,
    /// When it is too late to send it, and how its run ends then.
    until: Option<(Instant, Outcome)>,
}

#[derive(Default)]
struct Queue {
    /// By priority and age ([`as_if_since`]), then in the order they came.
    waiting: BTreeMap<(Timestamp, u64), Waiting>,
    /// Stands among those of its namespace that are ready, or of its host that are held.
    listed: bool,
    /// The first of its runs that found no room. Those after it have to wait as well, or they would overtake it.
    left: Option<RunId>,
}

#[derive(Default)]
struct Host {
    in_flight: usize,
    /// Queues that had a turn while it took no more.
    held: Vec<Receiver>,
}

/// What a namespace sends.
#[derive(Default)]
struct Tenant {
    in_flight: usize,
    /// Its queues that wait for a turn.
    ready: VecDeque<Receiver>,
    /// Stands in `turns`.
    listed: bool,
}

/// Queues looked at for one that has run low.
const LOOKED_AT: usize = 8;

impl Hosts {
    pub fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            in_flight: 0,
            queued: 0,
            bytes: 0,
            runs: BTreeMap::new(),
            timed: BTreeSet::new(),
            pushed: 0,
            queues: BTreeMap::new(),
            hosts: BTreeMap::new(),
            pinched: BTreeSet::new(),
            eased: "".into(),
            tenants: BTreeMap::new(),
            turns: VecDeque::new(),
            allowed: BTreeMap::new(),
            behind: VecDeque::new(),
        }
    }

    pub fn queued(&self) -> usize {
        self.queued
    }

    /// Whether this attempt of the run waits, or a later one.
    pub fn is_queued(&self, run: RunId, token: Token) -> bool {
        self.runs.get(&run).is_some_and(|queued| queued.token >= token)
    }

    /// Whether [`Hosts::pop`] may have something to give.
    pub fn has_ready(&self) -> bool {
        self.in_flight < self.bounds.connections && !self.turns.is_empty()
    }

    /// Whether attempts wait for want of connections, and not because of their host. One that has nearly all that it may
    /// have is held back for its own sake: one receiver that does not answer makes no node short.
    pub fn is_short(&self) -> bool {
        let most = self.bounds.connections_per_host;
        let has_little = |name: &Arc<str>| self.hosts.get(name).is_some_and(|host| host.in_flight < most - most / 8);
        (self.in_flight >= self.bounds.connections && !self.turns.is_empty()) || self.pinched.iter().any(has_little)
    }

    /// Whether attempts are left in the tables.
    pub fn is_behind(&self) -> bool {
        !self.behind.is_empty()
    }

    /// How much of the connections these namespaces may have; all others may have as many as there are.
    pub fn allow(&mut self, allowed: BTreeMap<Arc<str>, usize>) {
        if self.allowed != allowed {
            self.allowed = allowed;
            let all: Vec<Arc<str>> = self.tenants.keys().cloned().collect();
            all.iter().for_each(|namespace| self.give_turn(namespace));
        }
    }

    /// Takes an attempt, or leaves it in the tables.
    pub fn push(&mut self, receiver: Receiver, attempt: Attempt) {
        let queue = self.queues.entry(receiver.clone()).or_default();
        let has_room = queue.left.is_none() && queue.waiting.len() < self.bounds.queue_per_receiver;
        let length = queue.waiting.len();
        if !has_room || (self.queued >= self.bounds.queue && !self.steal(length)) {
            return self.leave(&receiver, attempt.run.id);
        }
        // An earlier attempt of its run may wait still.
        self.forget(attempt.run.id);
        let Some(queue) = self.queues.get_mut(&receiver) else { return };
        let (token, until) = (attempt.run.token, attempt.until());
        self.runs.insert(attempt.run.id, Queued { token, until });
        self.timed.extend(until.map(|(at, _)| (at, attempt.run.id)));
        let since = attempt.run.attempts.last().map_or(attempt.run.fired_at, |last| last.ended_at);
        let priority = attempt.run.priority().unwrap_or(attempt.spec.priority);
        let place = (as_if_since(priority, since), self.pushed);
        let (run, token, bytes) = (attempt.run.id, attempt.run.token, attempt.spec.bytes());
        let is_whole = self.bytes + bytes <= self.bounds.bytes;
        let (attempt, bytes) = if is_whole { (Some(attempt), bytes) } else { (None, 0) };
        queue.waiting.insert(place, Waiting { run, token, attempt, bytes });
        self.pushed += 1;
        self.queued += 1;
        self.bytes += bytes;
        filled!("dispatcher queue", self.queued, self.bounds.queue);
        filled!("dispatcher definitions", self.bytes, self.bounds.bytes);
        if !std::mem::replace(&mut queue.listed, true) {
            self.list(receiver);
        }
    }

    /// A queue waits for its turn.
    fn list(&mut self, receiver: Receiver) {
        let namespace = receiver.namespace.clone();
        self.tenants.entry(namespace.clone()).or_default().ready.push_back(receiver);
        self.give_turn(&namespace);
    }

    /// How many attempts a namespace may have in flight.
    fn allowed_to(&self, namespace: &Arc<str>) -> usize {
        self.allowed.get(namespace).copied().unwrap_or(usize::MAX)
    }

    /// A namespace waits for its turn, if it has something to send and may.
    fn give_turn(&mut self, namespace: &Arc<str>) {
        let allowed = self.allowed_to(namespace);
        let Some(tenant) = self.tenants.get_mut(namespace) else { return };
        let may_send = tenant.in_flight < allowed;
        sometimes!(WebhooksHeldBack, !may_send && !tenant.ready.is_empty());
        if !tenant.listed && !tenant.ready.is_empty() && may_send {
            tenant.listed = true;
            self.turns.push_back(namespace.clone());
        }
        if tenant.in_flight == 0 && tenant.ready.is_empty() && !tenant.listed {
            self.tenants.remove(namespace);
        }
    }

    /// Leaves a run of a queue in the tables, and all after it.
    pub fn leave(&mut self, receiver: &Receiver, run: RunId) {
        sometimes!(DispatcherFull);
        let queue = self.queues.entry(receiver.clone()).or_default();
        if queue.left.is_none() {
            self.behind.push_back(receiver.clone());
        }
        queue.left = Some(queue.left.map_or(run, |left| left.min(run)));
    }

    /// Makes room for a queue in which so many wait, at the cost of the longest, if that is longer.
    /// Looks at all of them, which happens only while all together are full, and once for each that gives up a place.
    fn steal(&mut self, length: usize) -> bool {
        let longest = self.queues.iter_mut().max_by_key(|(_, queue)| queue.waiting.len());
        let Some((receiver, queue)) = longest.filter(|(_, queue)| queue.waiting.len() > length + 1) else {
            return false;
        };
        let (receiver, Some((_, last))) = (receiver.clone(), queue.waiting.pop_last()) else { return false };
        self.queued -= 1;
        self.bytes -= last.bytes;
        if self.take(last.run, last.token) {
            self.leave(&receiver, last.run);
        }
        true
    }

    /// Whether some queue has run low while more of its attempts are in the tables. Looks at a few, in turns.
    pub fn is_hungry(&mut self) -> bool {
        for _ in 0..self.behind.len().min(LOOKED_AT) {
            let Some(receiver) = self.behind.front() else { break };
            let waiting = self.queues.get(receiver).map_or(0, |queue| queue.waiting.len());
            if waiting <= self.bounds.queue_per_receiver / 2 && self.queued < self.bounds.queue {
                return true;
            }
            self.behind.rotate_left(1);
        }
        false
    }

    /// That queue, and the run from which on its attempts are to be read. What finds no room again is to be
    /// [left](Self::leave) again.
    pub fn next_hungry(&mut self) -> Option<(Receiver, RunId)> {
        if !self.is_hungry() {
            return None;
        }
        let receiver = self.behind.pop_front()?;
        let from = self.queues.get_mut(&receiver)?.left.take()?;
        self.tidy(&receiver);
        Some((receiver, from))
    }

    /// Forgets a queue in which nothing is, and nothing is to come.
    fn tidy(&mut self, receiver: &Receiver) {
        if self
            .queues
            .get(receiver)
            .is_some_and(|queue| queue.waiting.is_empty() && !queue.listed && queue.left.is_none())
        {
            self.queues.remove(receiver);
        }
    }

    /// The next attempt: namespaces take turns, and the hosts of each. Its place is taken until [`Hosts::release`].
    pub fn pop(&mut self) -> Option<(Receiver, Waiting)> {
        while self.in_flight < self.bounds.connections {
            let namespace = self.turns.pop_front()?;
            let Some(receiver) = self.next_open(&namespace) else { continue };
            let Some(waiting) = self.next_of(&receiver) else {
                self.give_up_place(&receiver.host);
                self.give_turn(&namespace);
                continue;
            };
            self.in_flight += 1;
            if let Some(host) = self.hosts.get_mut(&receiver.host) {
                host.in_flight += 1;
            }
            if let Some(tenant) = self.tenants.get_mut(&namespace) {
                tenant.in_flight += 1;
                #[cfg(madsim)]
                if let Some(allowed) = self.allowed.get(&namespace) {
                    filled!("webhooks of a namespace", tenant.in_flight, *allowed);
                }
            }
            match self.queues.get_mut(&receiver) {
                Some(queue) if queue.waiting.is_empty() => {
                    queue.listed = false;
                    self.tidy(&receiver);
                }
                _ => self.list(receiver.clone()),
            }
            self.give_turn(&namespace);
            return Some((receiver, waiting));
        }
        None
    }

    /// The next queue of a namespace whose host takes one more. The others are held back until theirs does.
    fn next_open(&mut self, namespace: &Arc<str>) -> Option<Receiver> {
        let allowed = self.allowed_to(namespace);
        let tenant = self.tenants.get_mut(namespace)?;
        tenant.listed = false;
        if tenant.in_flight >= allowed {
            // It may have less by now than when it got its turn. It has the next one when a place of its own is free.
            return None;
        }
        while let Some(receiver) = tenant.ready.pop_front() {
            let host = self.hosts.entry(receiver.host.clone()).or_default();
            if self.bounds.takes(self.in_flight, host.in_flight) {
                return Some(receiver);
            }
            if host.in_flight < self.bounds.connections_per_host {
                self.pinched.insert(receiver.host.clone());
            }
            host.held.push(receiver);
        }
        self.give_turn(namespace);
        None
    }

    /// The next of a queue that has not ended meanwhile. Without one, nothing waits there.
    fn next_of(&mut self, receiver: &Receiver) -> Option<Waiting> {
        while let Some((_, waiting)) = self.queues.get_mut(receiver)?.waiting.pop_first() {
            self.queued -= 1;
            self.bytes -= waiting.bytes;
            if self.take(waiting.run, waiting.token) {
                return Some(waiting);
            }
        }
        self.queues.get_mut(receiver)?.listed = false;
        self.tidy(receiver);
        None
    }

    /// Gives a place back.
    pub fn release(&mut self, receiver: &Receiver) {
        self.in_flight = self.in_flight.saturating_sub(1);
        if let Some(tenant) = self.tenants.get_mut(&receiver.namespace) {
            tenant.in_flight = tenant.in_flight.saturating_sub(1);
        }
        if let Some(host) = self.hosts.get_mut(&receiver.host) {
            host.in_flight = host.in_flight.saturating_sub(1);
        }
        self.give_up_place(&receiver.host);
        self.ease();
        self.give_turn(&receiver.namespace);
    }

    /// A host may take one more: a namespace that was held back for it has a turn again. All of them, for some may not
    /// send now.
    fn give_up_place(&mut self, name: &Arc<str>) {
        let Some(host) = self.hosts.get_mut(name) else { return };
        self.pinched.remove(name);
        if self.bounds.takes(self.in_flight, host.in_flight) {
            let held = std::mem::take(&mut host.held);
            if host.in_flight == 0 {
                self.hosts.remove(name);
            }
            held.into_iter().for_each(|receiver| self.list(receiver));
        } else if host.in_flight < self.bounds.connections_per_host && !host.held.is_empty() {
            self.pinched.insert(name.clone());
        }
    }

    /// More is free than before: of the hosts that are held back for want of that, the next one may have a turn again.
    fn ease(&mut self) {
        let behind: (Bound<&str>, Bound<&str>) = (Bound::Excluded(&self.eased), Bound::Unbounded);
        let next = self.pinched.range::<str, _>(behind).next().or_else(|| self.pinched.first()).cloned();
        if let Some(next) = next {
            self.give_up_place(&next);
            self.eased = next;
        }
    }

    /// An attempt leaves its queue. Answers whether it has waited until now, and did not end meanwhile.
    fn take(&mut self, run: RunId, token: Token) -> bool {
        let waited = self.runs.get(&run).is_some_and(|queued| queued.token == token);
        if waited {
            self.forget(run);
        }
        waited
    }

    /// Drops a waiting attempt of this run, if there is one.
    pub fn forget(&mut self, run: RunId) {
        if let Some(Queued { until: Some((at, _)), .. }) = self.runs.remove(&run) {
            self.timed.remove(&(at, run));
        }
    }

    /// Drops the next attempt that it is too late to send now, and says how its run ends.
    pub fn next_late(&mut self, now: Instant) -> Option<(RunId, Token, Outcome)> {
        let (_, run) = self.timed.first().copied().filter(|(until, _)| *until <= now)?;
        let Queued { token, until } = self.runs.get(&run)?;
        let late = (run, *token, until.as_ref()?.1);
        self.forget(run);
        Some(late)
    }

    /// Why an attempt to this receiver has to wait, in words, if it has to.
    pub fn held_by(&self, receiver: &Receiver) -> Option<String> {
        let Bounds { connections, connections_per_host, .. } = self.bounds;
        let of_namespace = self.tenants.get(&receiver.namespace).map_or(0, |tenant| tenant.in_flight);
        let of_host = self.hosts.get(&receiver.host).map_or(0, |host| host.in_flight);
        let most = if of_namespace >= self.allowed_to(&receiver.namespace) {
            format!("{of_namespace} of its namespace (`webhooks_in_flight`)")
        } else if of_host >= connections_per_host {
            format!("{of_host} to {} (`--http-connections-per-host`)", receiver.host)
        } else if self.in_flight >= connections || !self.bounds.takes(self.in_flight, of_host) {
            format!("{} in all (`--http-connections`)", self.in_flight)
        } else {
            return None;
        };
        Some(format!("as many webhooks as may be are under way, {most}"))
    }

    /// Drops everything that waits. Attempts in flight keep their places.
    pub fn clear(&mut self) {
        self.queues.clear();
        self.hosts.retain(|_, host| {
            host.held.clear();
            host.in_flight > 0
        });
        self.tenants.retain(|_, tenant| {
            tenant.ready.clear();
            tenant.listed = false;
            tenant.in_flight > 0
        });
        self.pinched.clear();
        self.turns.clear();
        self.behind.clear();
        self.runs.clear();
        self.timed.clear();
        (self.queued, self.bytes) = (0, 0);
    }
}

#[cfg(any(test, madsim))]
impl Hosts {
    /// What does not agree when all is counted anew: attempts that wait, places that are taken, and queues that have more
    /// than they may, or stand in a list and should not or the other way round. And queues, hosts and namespaces that are
    /// kept for nothing.
    pub fn miscounted(&self, in_flight: usize) -> usize {
        let waiting: usize = self.queues.values().map(|queue| queue.waiting.len()).sum();
        let to_hosts: usize = self.hosts.values().map(|host| host.in_flight).sum();
        let of_tenants: usize = self.tenants.values().map(|tenant| tenant.in_flight).sum();
        let ready = self.tenants.values().flat_map(|tenant| &tenant.ready);
        let in_line: Vec<&Receiver> = ready.chain(self.hosts.values().flat_map(|host| &host.held)).collect();
        let times = |list: &[&Receiver], it: &Receiver| list.iter().filter(|of| **of == it).count();
        let behind: Vec<&Receiver> = self.behind.iter().collect();
        let is_wrong = |(receiver, queue): &(&Receiver, &Queue)| {
            times(&in_line, receiver) != usize::from(queue.listed)
                || times(&behind, receiver) != usize::from(queue.left.is_some())
                || (!queue.waiting.is_empty() && !queue.listed)
                || (queue.waiting.is_empty() && !queue.listed && queue.left.is_none())
                || queue.waiting.len() > self.bounds.queue_per_receiver
        };
        let wrong = self.queues.iter().filter(is_wrong).count();
        let most = self.bounds.connections_per_host;
        let has_places = |(name, host): &(&Arc<str>, &Host)| {
            host.in_flight > most || (host.in_flight < most && host.held.is_empty() == self.pinched.contains(*name))
        };
        let wrong = wrong + self.hosts.iter().filter(has_places).count();
        let idle_hosts = self.hosts.values().filter(|host| host.in_flight == 0 && host.held.is_empty()).count();
        let is_idle = |tenant: &&Tenant| tenant.in_flight == 0 && tenant.ready.is_empty() && !tenant.listed;
        let wrong = wrong + idle_hosts + self.tenants.values().filter(is_idle).count();
        let taken = to_hosts.abs_diff(self.in_flight) + of_tenants.abs_diff(self.in_flight);
        let taken = taken + in_flight.abs_diff(self.in_flight);
        let timed = self.runs.values().filter(|queued| queued.until.is_some()).count().abs_diff(self.timed.len());
        let over = self.in_flight.saturating_sub(self.bounds.connections) + waiting.saturating_sub(self.bounds.queue);
        let bytes: usize =
            self.queues.values().flat_map(|queue| queue.waiting.values()).map(|waiting| waiting.bytes).sum();
        waiting.abs_diff(self.queued()) + bytes.abs_diff(self.bytes) + taken + timed + wrong + over
    }
}

#[cfg(test)]
#[path = "hosts_tests.rs"]
mod tests;
