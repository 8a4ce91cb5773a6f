//! The waiting room: workers whose claims have found nothing yet.
//!
//! Every node follows the log, so it knows when a run may be claimed, and calls one worker for each. A worker that is called asks
//! the log, which decides. A worker that waits costs its connection and a place here, and nothing else.
//!
//! A claim that finds nothing costs as much as another. So a worker that comes by himself leaves those runs alone that others here
//! are just claiming. And where workers of other nodes were faster lately, they have the first word: the leader's are called at
//! once, and those here a little later if a run waits still.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::api::Held;
use campanile_model::{AboutWorker, Labels, WorkerName, limits, read_own_queue, suits};
use campanile_raft::{Delivery, EffectStream, Leadership};
use campanile_seam::Clock;
use campanile_store::Effect;
use tokio::sync::{Notify, watch};

/// Batches of effects that may wait; beyond that everybody is called.
pub const EFFECTS: usize = 4096;
/// So much later are those called who were too late lately: as long as a claim takes.
const FIRST_WORD: Duration = Duration::from_millis(10);
/// Of one namespace no more wait than so many times the places that are left: five sixths, where it is the only one.
const TIMES_THOSE_LEFT: usize = 5;
/// How long to sleep when no queue is to open.
const IDLE: Duration = Duration::from_secs(3600);

/// A namespace and a queue in it.
type QueueName = (String, String);

/// What workers say of themselves: one may claim from each of its queues by itself, and says something each time.
type Said = BTreeMap<WorkerName, Vec<AboutWorker>>;

/// All who wait on this node. Clones are the same room.
#[derive(Clone, Default)]
pub struct Room {
    places: Arc<Mutex<Places>>,
    /// A queue opens earlier than was known.
    opens: Arc<Notify>,
    came: Arc<Notify>,
}

#[derive(Default)]
struct Places {
    /// Counts those who came.
    next: u64,
    queues: BTreeMap<QueueName, Guests>,
    workers: BTreeMap<WorkerName, BTreeMap<u64, Arc<Guest>>>,
    /// How many are here, by namespace.
    present: BTreeMap<String, usize>,
    /// Queues into which somebody is to look then: their rate allows nothing before, or others may not get what they claim.
    closed_until: BTreeMap<QueueName, Instant>,
    /// Who is to be written down at once.
    new: Said,
    /// Who was here since the last roll call.
    heard: Said,
    /// The node stops: nobody waits any longer.
    closed: bool,
}

/// Who waits for runs of a queue, in the order in which they came.
#[derive(Default)]
struct Guests {
    /// They have looked, and can be called.
    free: BTreeMap<u64, Arc<Guest>>,
    /// They are looking just now, and may have missed what came last.
    looking: BTreeMap<u64, Arc<Guest>>,
    /// How many runs they ask the log for just now.
    claimed: u64,
    /// The last claim found nothing.
    was_late: bool,
}

impl Guests {
    fn is_empty(&self) -> bool {
        self.free.is_empty() && self.looking.is_empty() && self.claimed == 0
    }
}

#[derive(Default)]
struct Guest {
    about: AboutWorker,
    bell: Notify,
    state: Mutex<Called>,
}

/// What a guest has been called for.
#[derive(Default)]
struct Called {
    /// There may be something to claim, and it has not found out yet whether there is.
    to_claim: bool,
    /// There was more while it looked.
    again: bool,
    /// How many runs it asks the log for just now.
    claims: u64,
    /// Runs of the worker that were cancelled meanwhile.
    cancelled: Vec<Held>,
}

impl Guest {
    fn state(&self) -> MutexGuard<'_, Called> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Places {
    /// Calls the one that has waited longest, of those who came after `after` and have the labels of one of these sets, if
    /// there are any. It can be called again when it has looked. What waits for one worker alone calls that one.
    fn call(&mut self, queue: &QueueName, wanted: &[Labels], after: u64) {
        if let Some((_, name)) = read_own_queue(&queue.1) {
            let worker = WorkerName { namespace: queue.0.clone(), name: name.to_owned() };
            for guest in self.workers.get(&worker).into_iter().flat_map(BTreeMap::values) {
                let mut state = guest.state();
                (state.to_claim, state.again) = (true, true);
                drop(state);
                guest.bell.notify_one();
            }
            return;
        }
        let Some(Guests { free, looking, .. }) = self.queues.get_mut(queue) else { return };
        let is_meant =
            |guest: &Guest| wanted.is_empty() || wanted.iter().any(|wanted| suits(wanted, &guest.about.labels));
        let first = |guests: &BTreeMap<u64, Arc<Guest>>| {
            guests.range(after + 1..).find(|(_, guest)| is_meant(guest)).map(|(number, _)| *number)
        };
        while let Some(guest) = first(free).and_then(|number| free.remove(&number)) {
            // Somebody may have called it from another queue already: it has yet to look, into this one too.
            if !std::mem::replace(&mut guest.state().to_claim, true) {
                guest.bell.notify_one();
                return;
            }
        }
        while let Some(guest) = first(looking).and_then(|number| looking.remove(&number)) {
            if !std::mem::replace(&mut guest.state().again, true) {
                guest.bell.notify_one();
                return;
            }
        }
    }

    /// The log has answered a guest, or it does not wait for that any longer.
    fn end_claim(&mut self, queues: &[QueueName], guest: &Guest, was_late: bool) {
        let claims = std::mem::take(&mut guest.state().claims);
        for queue in queues.iter().filter(|_| claims > 0) {
            if let Some(guests) = self.queues.get_mut(queue) {
                guests.claimed = guests.claimed.saturating_sub(claims);
                guests.was_late = was_late;
            }
        }
    }

    /// Has everybody look again, into all that concerns him.
    fn ring_all(&self) {
        self.workers.values().flat_map(BTreeMap::values).for_each(|guest| guest.bell.notify_one());
    }

    /// Somebody is to look into a queue at an instant. Answers whether that is earlier than was known.
    fn call_at(&mut self, queue: QueueName, at: Instant) -> bool {
        let is_earlier = self.closed_until.get(&queue).is_none_or(|known| at < *known);
        if is_earlier {
            self.closed_until.insert(queue, at);
        }
        is_earlier
    }

    /// `later` is when those are called who leave others the first word; nobody does on the leader.
    fn tell(&mut self, effect: &Effect, later: Option<Instant>) {
        match effect {
            Effect::QueueReady { namespace, queue, wanted } => {
                let queue = (namespace.clone(), queue.clone());
                let was_late = self.queues.get(&queue).is_some_and(|guests| guests.was_late);
                // Who has the labels that a run wants may be here alone.
                if let Some(at) = later.filter(|_| was_late && wanted.is_empty()) {
                    self.call_at(queue, at);
                } else {
                    self.call(&queue, wanted, 0);
                }
            }
            Effect::WorkerOrdered { worker } => {
                self.workers
                    .get(worker)
                    .into_iter()
                    .flat_map(BTreeMap::values)
                    .for_each(|guest| guest.bell.notify_one());
            }
            Effect::WorkCancelled { worker, run, token } => {
                for guest in self.workers.get(worker).into_iter().flat_map(BTreeMap::values) {
                    guest.state().cancelled.push(Held { run: *run, token: *token });
                    guest.bell.notify_one();
                }
            }
            _ => {}
        }
    }
}

/// What of the log those who wait are told.
pub fn concerns(effect: &Effect) -> bool {
    matches!(effect, Effect::QueueReady { .. } | Effect::WorkerOrdered { .. } | Effect::WorkCancelled { .. })
}

/// What a worker says counts in the place of what it said of the same queues. The newest is the last.
fn note(said: &mut Said, worker: &WorkerName, about: AboutWorker) {
    let known = said.entry(worker.clone()).or_default();
    known.retain(|known| known.queues != about.queues);
    if known.len() == limits::CLAIM_QUEUES {
        known.remove(0);
    }
    known.push(about);
}

fn lines(said: Said) -> Vec<(WorkerName, AboutWorker)> {
    said.into_iter().flat_map(|(worker, said)| said.into_iter().map(move |about| (worker.clone(), about))).collect()
}

impl Room {
    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Follows the log, and the rates of queues, and calls whom it concerns, for as long as the node runs.
    pub async fn follow(self, mut effects: EffectStream, leadership: watch::Receiver<Leadership>, clock: Clock) {
        loop {
            let opens = self.places().closed_until.values().min().copied();
            let sleep = opens.map_or(IDLE, |opens| opens.saturating_duration_since(clock.instant()));
            tokio::select! {
                event = effects.next() => match event {
                    Some(Delivery::Effects(effects)) => {
                        let later = (!leadership.borrow().is_leader).then(|| clock.instant() + FIRST_WORD);
                        let mut places = self.places();
                        effects.list.iter().for_each(|effect| places.tell(effect, later));
                    }
                    // Something may have come for one of them alone, or an order.
                    Some(Delivery::Lagged { .. }) => self.places().ring_all(),
                    None => return,
                },
                () = self.opens.notified() => {}
                () = clock.sleep(sleep) => {
                    let (mut places, now) = (self.places(), clock.instant());
                    let open: Vec<QueueName> =
                        places.closed_until.extract_if(.., |_, until| *until <= now).map(|(queue, _)| queue).collect();
                    open.iter().for_each(|queue| places.call(queue, &[], 0));
                }
            }
        }
    }

    /// Takes a place for a worker that looks into these queues.
    pub fn enter(&self, worker: &WorkerName, queues: &[String], about: AboutWorker) -> Ticket {
        let mut places = self.places();
        places.next += 1;
        let guest = Arc::new(Guest { about: about.clone(), ..Guest::default() });
        let number = places.next;
        let queues = queues.iter().map(|queue| (worker.namespace.clone(), queue.clone())).collect();
        places.workers.entry(worker.clone()).or_default().insert(number, guest.clone());
        *places.present.entry(worker.namespace.clone()).or_default() += 1;
        note(&mut places.heard, worker, about);
        Ticket { room: self.clone(), number, guest, worker: worker.clone(), queues }
    }

    /// The log does not know yet that a worker is there, or for what.
    pub fn introduce(&self, worker: WorkerName, about: AboutWorker) {
        note(&mut self.places().new, &worker, about);
        self.came.notify_one();
    }

    /// Those who were introduced since, as soon as there are any.
    pub async fn newcomers(&self) -> Vec<(WorkerName, AboutWorker)> {
        loop {
            let new = std::mem::take(&mut self.places().new);
            if !new.is_empty() {
                return lines(new);
            }
            self.came.notified().await;
        }
    }

    /// Somebody is to look into a queue.
    pub fn call(&self, namespace: &str, queue: &str) {
        self.places().call(&(namespace.to_owned(), queue.to_owned()), &[], 0);
    }

    /// The same, at an instant.
    pub fn call_at(&self, namespace: &str, queue: &str, at: Instant) {
        let is_earlier = self.places().call_at((namespace.to_owned(), queue.to_owned()), at);
        if is_earlier {
            self.opens.notify_one();
        }
    }

    /// The same, when its rate allows more: as with a run that comes, who was too late lately leaves others the first word.
    pub fn call_when_open(&self, namespace: &str, queue: &str, at: Instant, is_leader: bool) {
        let queue = (namespace.to_owned(), queue.to_owned());
        let was_late = self.places().queues.get(&queue).is_some_and(|guests| guests.was_late);
        let at = if was_late && !is_leader { at + FIRST_WORD } else { at };
        self.call_at(&queue.0, &queue.1, at);
    }

    /// How many runs of a queue those who wait here ask the log for just now.
    pub fn claimed(&self, namespace: &str, queue: &str) -> u64 {
        self.places().queues.get(&(namespace.to_owned(), queue.to_owned())).map_or(0, |guests| guests.claimed)
    }

    /// Workers that have been here since this was asked last, or are still.
    pub fn roll_call(&self) -> Vec<(WorkerName, AboutWorker)> {
        let (mut places, mut still_here) = (self.places(), Said::new());
        for (worker, guests) in &places.workers {
            guests.values().for_each(|guest| note(&mut still_here, worker, guest.about.clone()));
        }
        lines(std::mem::replace(&mut places.heard, still_here))
    }

    /// Those that somebody waits for.
    pub fn queues(&self) -> Vec<(String, String)> {
        self.places().queues.keys().cloned().collect()
    }

    /// Whether another worker of a namespace may wait. None takes the last places from the others.
    pub fn has_place(&self, namespace: &str) -> bool {
        let places = self.places();
        let left = limits::CLAIMS_WAITING.saturating_sub(places.present.values().sum());
        places.present.get(namespace).copied().unwrap_or_default() < TIMES_THOSE_LEFT * left
    }

    /// Sends everybody away, for good.
    pub fn close(&self) {
        let mut places = self.places();
        places.closed = true;
        places.ring_all();
    }

    pub fn is_closed(&self) -> bool {
        self.places().closed
    }
}

/// A place in the room. A worker that leaves it called, and without having found out for what, sends the next one.
pub struct Ticket {
    room: Room,
    number: u64,
    guest: Arc<Guest>,
    worker: WorkerName,
    queues: Vec<QueueName>,
}

impl Ticket {
    /// It begins to look into its queues. For what comes from here on it is called again, if nobody else can be. Answers whether
    /// it was called, and does not come by itself.
    pub fn look(&self) -> bool {
        let mut places = self.room.places();
        for queue in &self.queues {
            let guests = places.queues.entry(queue.clone()).or_default();
            guests.free.remove(&self.number);
            guests.looking.insert(self.number, self.guest.clone());
        }
        let mut state = self.guest.state();
        state.to_claim |= std::mem::take(&mut state.again);
        state.to_claim
    }

    /// It asks the log for so many runs.
    pub fn claim(&self, most: u32) {
        let mut places = self.room.places();
        for queue in &self.queues {
            places.queues.entry(queue.clone()).or_default().claimed += u64::from(most);
        }
        self.guest.state().claims = most.into();
    }

    /// It has got runs, and knows what is left: nobody else has to come for what it was called for.
    pub fn served(&self) {
        self.room.places().end_claim(&self.queues, &self.guest, false);
        let mut state = self.guest.state();
        (state.to_claim, state.again) = (false, false);
    }

    /// It has looked: for what it was called until it began to, nobody else has to come.
    pub fn seen(&self) {
        let mut places = self.room.places();
        places.end_claim(&self.queues, &self.guest, true);
        for queue in &self.queues {
            let guests = places.queues.entry(queue.clone()).or_default();
            guests.looking.remove(&self.number);
            guests.free.insert(self.number, self.guest.clone());
        }
        let mut state = self.guest.state();
        state.to_claim = std::mem::take(&mut state.again);
    }

    /// Has somebody look into a queue who came later: what is there is not for this one. So each is called once.
    pub fn pass_on(&self, queue: &str) {
        if self.guest.state().to_claim {
            self.room.places().call(&(self.worker.namespace.clone(), queue.to_owned()), &[], self.number);
        }
    }

    /// Waits to be called. It may also be for nothing.
    pub async fn called(&self) {
        self.guest.bell.notified().await;
    }

    /// Runs of the worker that were cancelled since it came.
    pub fn cancelled(&self) -> Vec<Held> {
        std::mem::take(&mut self.guest.state().cancelled)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut places = self.room.places();
        match places.present.get_mut(&self.worker.namespace) {
            Some(present) if *present > 1 => *present -= 1,
            _ => drop(places.present.remove(&self.worker.namespace)),
        }
        places.end_claim(&self.queues, &self.guest, false);
        for queue in &self.queues {
            if let Some(guests) = places.queues.get_mut(queue) {
                guests.free.remove(&self.number);
                guests.looking.remove(&self.number);
                if guests.is_empty() {
                    places.queues.remove(queue);
                }
            }
        }
        if let Some(guests) = places.workers.get_mut(&self.worker) {
            guests.remove(&self.number);
            if guests.is_empty() {
                places.workers.remove(&self.worker);
            }
        }
        let was_called = {
            let state = self.guest.state();
            state.to_claim || state.again
        };
        if was_called {
            self.queues.iter().for_each(|queue| places.call(queue, &[], 0));
        }
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::{RunId, Token, own_queue};
    use futures::FutureExt;

    use super::*;

    fn worker(name: &str) -> WorkerName {
        WorkerName { namespace: "default".into(), name: name.into() }
    }

    fn enter(room: &Room, name: &str) -> Ticket {
        let ticket = room.enter(&worker(name), &["mail".into(), "post".into()], AboutWorker::default());
        look(&ticket);
        ticket
    }

    fn look(ticket: &Ticket) {
        ticket.look();
        ticket.seen();
    }

    fn is_called(ticket: &Ticket) -> bool {
        ticket.called().now_or_never().is_some()
    }

    fn ready(queue: &str) -> Effect {
        Effect::QueueReady { namespace: "default".into(), queue: queue.into(), wanted: Vec::new() }
    }

    #[test]
    fn for_each_run_one_worker_is_called_and_the_longest_waiting_first() {
        let room = Room::default();
        let tickets = ["a", "b", "c"].map(|name| enter(&room, name));
        room.places().tell(&ready("mail"), None);
        room.places().tell(&ready("post"), None);
        assert_eq!(tickets.each_ref().map(is_called), [true, true, false]);
        room.places().tell(&ready("other"), None);
        assert!(!tickets.iter().any(is_called), "of another queue");
        look(&tickets[0]);
        room.places().tell(&ready("mail"), None);
        assert_eq!(tickets.each_ref().map(is_called), [true, false, false], "it came before the third");
        room.places().tell(&ready("mail"), None);
        assert_eq!(tickets.each_ref().map(is_called), [false, false, true], "the second has yet to look");
    }

    #[test]
    fn no_namespace_takes_the_last_places_from_the_others() {
        let room = Room::default();
        let mut tickets = Vec::new();
        while room.has_place("default") {
            tickets.push(room.enter(&worker("a"), &["mail".into()], AboutWorker::default()));
        }
        assert_eq!(tickets.len(), limits::CLAIMS_WAITING * 5 / 6);
        assert!(room.has_place("other"));
        tickets.pop();
        assert!(room.has_place("default"));
    }

    #[test]
    fn only_those_are_called_who_may_have_what_waits() {
        let room = Room::default();
        let labels = |value: &str| Labels::from([("gpu".to_owned(), value.to_owned())]);
        let with = |name, labels| {
            let ticket = room.enter(&worker(name), &["mail".into()], AboutWorker { labels, ..AboutWorker::default() });
            look(&ticket);
            ticket
        };
        let tickets = [with("a", Labels::new()), with("b", labels("old")), with("c", labels("new"))];
        let (namespace, queue) = ("default".to_owned(), "mail".to_owned());
        room.places().tell(&Effect::QueueReady { namespace, queue, wanted: vec![labels("new")] }, None);
        assert_eq!(tickets.each_ref().map(is_called), [false, false, true]);
        room.call("default", "mail");
        assert_eq!(tickets.each_ref().map(is_called), [true, false, false], "nobody knows for whom it is");
        tickets[0].look();
        tickets[0].pass_on("mail");
        assert_eq!(tickets.each_ref().map(is_called), [false, true, false]);
        tickets[1].pass_on("mail");
        assert!(!tickets.iter().any(is_called), "everybody has looked");
    }

    #[test]
    fn what_waits_for_one_worker_calls_that_one() {
        let room = Room::default();
        let tickets = ["a", "b"].map(|name| enter(&room, name));
        let own = own_queue("mail", "b");
        room.places().tell(&ready(&own), None);
        assert_eq!(tickets.each_ref().map(is_called), [false, true]);
        // As when its rate allows more.
        room.call("default", &own);
        assert_eq!(tickets.each_ref().map(is_called), [false, true], "each time, though it has not looked yet");
        room.call("other", &own);
        assert!(!tickets.iter().any(is_called), "of another namespace");
    }

    #[test]
    fn everybody_looks_again_when_nobody_knows_whom_it_is_for() {
        let room = Room::default();
        let tickets = ["a", "b", "c"].map(|name| enter(&room, name));
        tickets[2].look();
        room.places().ring_all();
        assert_eq!(tickets.each_ref().map(is_called), [true; 3], "those who are just looking, too");
        tickets.iter().for_each(look);
        room.call("default", "mail");
        assert_eq!(tickets.each_ref().map(is_called), [true, false, false], "then one at a time, as before");
    }

    #[test]
    fn what_comes_while_all_are_looking_is_seen() {
        let room = Room::default();
        let tickets = ["a", "b"].map(|name| enter(&room, name));
        for ticket in &tickets {
            room.call("default", "mail");
            assert!(is_called(ticket));
            ticket.look();
        }
        room.call("default", "mail");
        tickets.iter().for_each(Ticket::seen);
        assert_eq!(tickets.each_ref().map(is_called), [true, false], "one of them looks again");
        look(&tickets[0]);
        assert!(!tickets.iter().any(is_called));
        for ticket in &tickets {
            room.call("default", "mail");
            assert!(is_called(ticket), "both can be called again");
            ticket.look();
        }
        for ticket in &tickets {
            room.call("default", "mail");
            assert!(is_called(ticket), "each for one run, while they look");
        }
        tickets.iter().for_each(look);
        for ticket in &tickets {
            room.call("default", "mail");
            assert!(is_called(ticket));
        }
    }

    #[test]
    fn what_is_being_claimed_is_known_until_the_log_has_answered() {
        let room = Room::default();
        let tickets = ["a", "b", "c"].map(|name| enter(&room, name));
        let claimed = || room.claimed("default", "mail");
        room.call("default", "mail");
        assert_eq!(tickets.each_ref().map(Ticket::look), [true, false, false], "the others come by themselves");
        tickets.iter().for_each(|ticket| ticket.claim(2));
        assert_eq!((claimed(), room.claimed("default", "other")), (6, 0));
        tickets[0].served();
        tickets[1].seen();
        assert_eq!(claimed(), 2);
        let [first, second, third] = tickets;
        drop(first);
        assert!(!is_called(&second), "it has got what it was called for");
        drop(third);
        assert_eq!(claimed(), 0);
    }

    #[test]
    fn who_was_late_leaves_others_the_first_word() {
        let room = Room::default();
        let (ticket, later) = (enter(&room, "a"), Clock::system().instant());
        let mail: QueueName = ("default".into(), "mail".into());
        let is_called_at_once = |later| {
            room.places().tell(&ready("mail"), later);
            let is_called = is_called(&ticket);
            ticket.look();
            ticket.claim(1);
            is_called
        };
        assert!(is_called_at_once(Some(later)), "it was never late");
        ticket.seen();
        assert!(!is_called_at_once(Some(later)));
        assert_eq!(room.places().closed_until.remove(&mail), Some(later));
        ticket.seen();
        assert!(is_called_at_once(None), "the leader's are the first");
        ticket.served();
        ticket.seen();
        assert!(is_called_at_once(Some(later)), "it got something");
        ticket.seen();
        for (is_leader, expected) in [(false, later + FIRST_WORD), (true, later)] {
            room.call_when_open("default", "mail", later, is_leader);
            assert_eq!(room.places().closed_until.remove(&mail), Some(expected), "nor for what a rate allows");
        }
    }

    #[test]
    fn who_leaves_without_having_looked_sends_the_next() {
        let room = Room::default();
        let (first, second) = (enter(&room, "a"), enter(&room, "b"));
        room.call("default", "mail");
        drop(first);
        assert!(is_called(&second));
        second.seen();
        drop(second);
        assert!(room.places().queues.is_empty() && room.places().workers.is_empty());
        assert!(room.places().present.is_empty());
    }

    #[test]
    fn a_worker_hears_of_its_cancelled_runs_where_it_waits() {
        let room = Room::default();
        let (here, there) = (enter(&room, "a"), enter(&room, "b"));
        let cancelled = Effect::WorkCancelled { worker: worker("a"), run: RunId(1), token: Token(2) };
        room.places().tell(&cancelled, None);
        assert!(is_called(&here) && !is_called(&there));
        assert_eq!(here.cancelled(), [Held { run: RunId(1), token: Token(2) }]);
        assert!(here.cancelled().is_empty());
    }

    #[test]
    fn the_roll_call_has_who_waits_and_who_was_here() {
        let room = Room::default();
        let stays = enter(&room, "a");
        drop(enter(&room, "b"));
        let names = || room.roll_call().into_iter().map(|(worker, _)| worker.name).collect::<Vec<_>>();
        assert_eq!(names(), ["a", "b"]);
        assert_eq!(names(), ["a"]);
        let by_itself = |queue: &str| {
            let about = AboutWorker { queues: vec![queue.to_owned()], ..AboutWorker::default() };
            room.enter(&worker("c"), &about.queues.clone(), about)
        };
        let _both = ["mail", "post"].map(by_itself);
        drop(by_itself("mail"));
        assert_eq!(names(), ["a", "c", "c"], "each of its queues is heard");
        assert_eq!(names(), ["a", "c", "c"]);
        room.close();
        assert!(is_called(&stays) && room.is_closed());
    }
}
