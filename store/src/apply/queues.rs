//! Queues: which runs wait in them, who is next, and how many may go.
//!
//! A waiting run has a row, in the order in which runs go. Beside the rows there is an index in memory: the first runs of
//! each rank. It is made when a database is opened and follows every change, so a claim begins to read where runs are, and
//! not where thousands were that have been claimed since. It says nothing that the rows do not say.

mod picking;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use campanile_model::codec::Later;
use campanile_model::{
    Code, Labels, Millis, OTHER_THAN, Partition, Queue, QueueSettings, Reply, Route, Run, RunId, Stage, Timestamp,
    Wanted, limits, own_queue, read_own_queue, suits,
};
use campanile_seam::sometimes;

use super::context::{Answer, Apply, reject};
use crate::effect::Effect;
use crate::engine::{KeyValue, Read, Rows};
use crate::error::StoreResult;
use crate::keys::{self, Beside, Place, Rank};
use crate::tables;
use picking::Picking;

/// Runs of a rank that are read together: to begin to read costs as much as dozens of rows.
const AT_HAND: usize = 16;

/// A queue's row, and the index over its runs.
pub(super) struct CachedQueue {
    pub row: Queue,
    /// See [`own_queue`].
    is_of_one: bool,
    heads: BTreeMap<Rank, Head>,
}

/// The runs of one rank.
#[derive(Clone, Debug, Default)]
struct Head {
    /// The first of them, in their order: one at least.
    next: VecDeque<Waiting>,
    /// How many there are in all.
    count: u64,
}

impl Head {
    fn add(&mut self, new: Waiting) {
        self.count += 1;
        let place = self.next.partition_point(|waiting| waiting.run < new.run);
        // Between the last one at hand and a later one there may be others.
        if place < self.next.len() || self.next.is_empty() {
            self.next.insert(place, new);
            self.next.truncate(AT_HAND);
        }
    }

    /// What it is when one of them has gone; nothing, if that was the last.
    fn without(mut self, place: Place, read: &dyn Read, queue: &[u8]) -> StoreResult<Option<Self>> {
        self.count -= 1;
        self.next.retain(|waiting| waiting.run != place.run);
        if self.count > 0 && self.next.is_empty() {
            let next = after(read, queue, place).take(AT_HAND).map(|row| waiting(row?));
            self.next = next.collect::<StoreResult<_>>()?;
            if self.next.is_empty() {
                let message = format!("{} more runs are to wait in a queue behind run {}", self.count, place.run);
                return Err(crate::StoreError::Corrupt(message));
            }
        }
        Ok((self.count > 0).then_some(self))
    }
}

/// A run that waits, and since when.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Waiting {
    pub run: RunId,
    since: Timestamp,
}

impl CachedQueue {
    fn new(key: &[u8], row: Queue) -> Self {
        let is_of_one = keys::read_beside(key).is_some_and(|(_, name)| read_own_queue(name).is_some());
        Self { row, is_of_one, heads: BTreeMap::new() }
    }

    /// The place of these labels among those that are wanted, from 1; 0 for none. Those that were never wanted get one.
    fn place_of(&mut self, labels: &Labels) -> u16 {
        if labels.is_empty() {
            return 0;
        }
        let wanted = self.row.wanted.get_or_insert_default();
        let known = wanted.iter().position(|wanted| wanted.labels == *labels);
        let place = known.unwrap_or_else(|| {
            // Who has refused runs that are gone is of no interest: the next set takes the place.
            let is_free = |wanted: &Wanted| wanted.waiting == 0 && wanted.labels.contains_key(OTHER_THAN);
            let free = wanted.iter().position(is_free).unwrap_or(wanted.len());
            let new = Wanted { labels: labels.clone(), waiting: 0 };
            match wanted.get_mut(free) {
                Some(place) => *place = new,
                None => wanted.push(new),
            }
            free
        });
        // Tasks that would make it more than a few are refused, unless they were made for an earlier queue of this name.
        u16::try_from(place + 1).unwrap_or(u16::MAX)
    }

    fn rank_of(&mut self, route: &Route) -> Rank {
        Rank::new(route.priority, route.share, self.place_of(&route.labels))
    }

    /// Counts runs that come or go.
    fn count(&mut self, rank: Rank, change: i64) {
        let add = |count: &mut u64| *count = count.saturating_add_signed(change);
        add(&mut self.row.waiting);
        if let (Some(place), Some(wanted)) = (usize::from(rank.labels).checked_sub(1), self.row.wanted.as_mut()) {
            add(&mut wanted[place].waiting);
        }
    }
}

/// All queues, with their indexes.
pub(super) fn load(read: &dyn Read, partition: Partition) -> StoreResult<BTreeMap<Vec<u8>, CachedQueue>> {
    let rows = tables::queues(read, &keys::beside(partition, Beside::Queue))?.into_iter();
    let mut queues: BTreeMap<Vec<u8>, CachedQueue> = rows
        .map(|(key, row)| {
            let queue = CachedQueue::new(&key, row);
            (key, queue)
        })
        .collect();
    for row in tables::beside(read, &keys::beside(partition, Beside::Waiting)) {
        let (queue, Place { rank, run }, since) = tables::read_waiting(row?)?;
        let missing = || crate::StoreError::Corrupt(format!("run {run} waits in a queue that is not there"));
        let queue = queues.get_mut(&queue).ok_or_else(missing)?;
        queue.heads.entry(rank).or_default().add(Waiting { run, since });
    }
    Ok(queues)
}

/// The rows of a rank behind one of its runs.
fn after<'a>(read: &'a dyn Read, queue: &[u8], place: Place) -> Rows<'a> {
    let end = keys::after_prefix(&keys::waiting_of(queue, place.rank));
    let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    read.scan(keys::NAMES, Bound::Excluded(&keys::waiting(queue, place)), upper, false)
}

fn waiting(row: KeyValue) -> StoreResult<Waiting> {
    let (_, place, since) = tables::read_waiting(row)?;
    Ok(Waiting { run: place.run, since })
}

impl Apply<'_> {
    pub fn queue_key(&self, namespace: &str, queue: &str) -> Vec<u8> {
        keys::beside_named(self.partition, Beside::Queue, namespace, queue)
    }

    pub fn check_queue(&self, namespace: &str, queue: &str) -> Answer<()> {
        if self.cached.queues.contains_key(&self.queue_key(namespace, queue)) {
            return Ok(());
        }
        reject(Code::QueueNotFound, format!("there is no queue {queue:?}"))
    }

    /// Refuses a queue for which there is no room, and labels for which there is none in it.
    pub fn check_queue_fits(&self, namespace: &str, queue: &str, labels: &Labels) -> Answer<()> {
        let key = self.queue_key(namespace, queue);
        let wanted = self.cached.queues.get(&key).map_or(&[][..], |cached| cached.row.wanted());
        let is_known = labels.is_empty() || wanted.iter().any(|wanted| wanted.labels == *labels);
        // Which nodes have refused a run is no task's wish.
        let wished = wanted.iter().filter(|wanted| !wanted.labels.contains_key(OTHER_THAN)).count();
        if !is_known && wished >= limits::QUEUE_LABELS {
            let message = format!("tasks of queue {queue:?} want {wished} sets of labels already");
            return reject(Code::LimitExceeded, message);
        }
        let of_namespace = self.queue_key(namespace, "");
        let there_are = || {
            let from = self.cached.queues.range(of_namespace.clone()..);
            let of_namespace = from.take_while(|(key, _)| key.starts_with(&of_namespace));
            of_namespace.filter(|(_, cached)| !cached.is_of_one).count()
        };
        if !self.cached.queues.contains_key(&key) && there_are() >= limits::QUEUES {
            return reject(Code::LimitExceeded, format!("there are {} queues already", limits::QUEUES));
        }
        Ok(())
    }

    /// The queue, to be changed. One that is not there is made: a task may go on firing into one that was deleted.
    fn queue_of(&mut self, key: Vec<u8>) -> &mut CachedQueue {
        let now = self.time;
        if !self.cached.changed_queues.contains(&key) {
            self.cached.changed_queues.insert(key.clone());
        }
        match self.cached.queues.entry(key) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let queue = CachedQueue::new(unknown.key(), Queue::new(now, QueueSettings::default()));
                unknown.insert(queue)
            }
        }
    }

    pub fn make_queue(&mut self, route: &Route) {
        if route.worker.is_some() {
            // It is there as long as something waits in it.
            return;
        }
        let key = self.queue_key(&route.namespace, &route.queue);
        let known = self.cached.queues.get(&key);
        let is_known = known.is_some_and(|cached| {
            route.labels.is_empty() || cached.row.wanted().iter().any(|wanted| wanted.labels == route.labels)
        });
        if !is_known {
            self.queue_of(key).place_of(&route.labels);
            if route.queue.starts_with('@') {
                // Nodes say in which queues they look. So they have to hear of it before anything waits there.
                self.call_workers(&route.namespace, &route.queue);
            }
        }
    }

    /// When the queue of a task began.
    pub fn queue_began(&self, route: &Route) -> Option<Timestamp> {
        let known = self.cached.queues.get(&self.queue_key(&route.namespace, &route.queue));
        known.map(|cached| cached.row.created_at)
    }

    pub fn put_queue(&mut self, namespace: &str, queue: &str, settings: QueueSettings) -> Answer {
        self.check_open(namespace)?;
        self.check_queue_fits(namespace, queue, &Labels::new())?;
        let key = self.queue_key(namespace, queue);
        self.queue_of(key).row.settings = settings;
        self.call_workers(namespace, queue);
        self.call_each_alone(namespace, queue);
        Ok(Reply::Done)
    }

    /// Of the queue that has this key.
    pub fn queue_settings(&self, key: &[u8]) -> Option<QueueSettings> {
        self.cached.queues.get(key).map(|cached| cached.row.settings)
    }

    /// Whether any queue of a namespace says how long its dead letters stay.
    pub fn keeps_letters(&self, namespace: &str) -> bool {
        let of_namespace = self.queue_key(namespace, "");
        let from = self.cached.queues.range(of_namespace.clone()..);
        let mut queues = from.take_while(|(key, _)| key.starts_with(&of_namespace));
        queues.any(|(_, cached)| cached.row.settings.retention.is_some())
    }

    /// How long workers may be silent that have runs of this queue.
    pub fn lost_after(&self, route: &Route) -> Millis {
        let cached = self.cached.queues.get(&self.queue_key(&route.namespace, &route.queue));
        cached.map_or(limits::WORKER_LOST_AFTER, |cached| cached.row.settings.lost_after())
    }

    /// How long one may be that claims from these before it is lost, and before it is weak: the shortest times that any
    /// of them says.
    pub fn shortest_silence<'a>(
        &self,
        namespace: &str,
        queues: impl Iterator<Item = &'a String>,
    ) -> (Later<Millis>, Later<Millis>) {
        let cached = queues.filter_map(|queue| self.cached.queues.get(&self.queue_key(namespace, queue)));
        let said: Vec<_> = cached.map(|cached| cached.row.settings).collect();
        let says_weak = said.iter().any(|settings| settings.weak_after.is_some());
        let says_lost = says_weak || said.iter().any(|settings| settings.lost_after.is_some());
        let lost_after = said.iter().map(QueueSettings::lost_after).min().filter(|_| says_lost);
        let weak_after = said.iter().map(QueueSettings::weak_after).min().filter(|_| says_weak);
        (Later(lost_after.map(Box::new)), Later(weak_after.map(Box::new)))
    }

    pub fn delete_queue(&mut self, namespace: &str, queue: &str) -> Answer {
        self.check_namespace(namespace)?;
        self.check_queue(namespace, queue)?;
        let key = self.queue_key(namespace, queue);
        let Queue { waiting, leased, .. } = self.cached.queues[&key].row;
        if !self.own_queues(namespace, queue).is_empty() {
            return reject(Code::QueueNotEmpty, format!("workers of queue {queue:?} have yet to do their parts"));
        }
        if (waiting, leased) != (0, 0) {
            let message = format!("{waiting} runs wait in queue {queue:?}, and workers have {leased}");
            return reject(Code::QueueNotEmpty, message);
        }
        self.cached.queues.remove(&key);
        self.overlay.delete(keys::NAMES, key);
        Ok(Reply::Done)
    }

    /// All queues of a namespace in which there is nothing any more.
    pub fn forget_queues(&mut self, namespace: &str) {
        let prefix = self.queue_key(namespace, "");
        let from = self.cached.queues.range(prefix.clone()..);
        let keys: Vec<_> = from.map(|(key, _)| key.clone()).take_while(|key| key.starts_with(&prefix)).collect();
        for key in keys {
            self.cached.queues.remove(&key);
            self.overlay.delete(keys::NAMES, key);
        }
    }

    /// Somebody may have a run of this queue that waits there.
    fn call_workers(&mut self, namespace: &str, queue: &str) {
        let Some(cached) = self.cached.queues.get(&self.queue_key(namespace, queue)) else { return };
        let choosy = cached.row.wanted().iter().filter(|wanted| wanted.waiting > 0);
        let is_for_all = choosy.clone().map(|wanted| wanted.waiting).sum::<u64>() < cached.row.waiting;
        let wanted = if is_for_all { Vec::new() } else { choosy.map(|wanted| wanted.labels.clone()).collect() };
        self.emit(Effect::QueueReady { namespace: namespace.to_owned(), queue: queue.to_owned(), wanted });
    }

    /// The same for what waits beside a queue, for one worker each: the queue's limits hold that back, too.
    fn call_each_alone(&mut self, namespace: &str, queue: &str) {
        for own in self.own_queues(namespace, queue) {
            self.call_workers(namespace, &own);
        }
    }

    /// Puts a run that is in no queue, and with no worker, where workers find it. It has waited there since then.
    pub fn enqueue(&mut self, run: &mut Run, since: Timestamp) {
        let id = run.id;
        let work = run.work.as_mut().expect("only runs for workers wait in queues");
        work.stage = Stage::Waiting { since };
        let route = work.route.clone();
        self.arm_giving_up(run);
        self.announce(run);
        let name = route.place();
        if route.worker.is_some() {
            // Its limits hold for what waits beside it. It may have been deleted since the part was made.
            let shared = self.queue_key(&route.namespace, &route.queue);
            if !self.cached.queues.contains_key(&shared) {
                self.queue_of(shared);
            }
        }
        let key = self.queue_key(&route.namespace, &name);
        let place = Place { rank: self.queue_of(key.clone()).rank_of(&route), run: id };
        tables::put_waiting(self.overlay, &key, place, since);
        let cached = self.queue_of(key);
        cached.count(place.rank, 1);
        cached.heads.entry(place.rank).or_default().add(Waiting { run: id, since });
        let queue = name.into_owned();
        let Route { namespace, labels, .. } = route;
        let wanted = if labels.is_empty() { Vec::new() } else { vec![labels] };
        self.emit(Effect::QueueReady { namespace, queue, wanted });
    }

    /// A run in a queue goes to its place there, as if it had always had this priority. The caller writes it.
    pub fn set_priority_in_queue(&mut self, run: &mut Run, priority: i8) -> StoreResult<()> {
        let Some(stage) = run.work.as_ref().map(|work| work.stage.clone()) else { return Ok(()) };
        if let Stage::Waiting { .. } = stage {
            self.leave_queue(run)?;
        }
        if let Some(work) = &mut run.work {
            work.route.priority = priority;
        }
        if let Stage::Waiting { since } = stage {
            self.enqueue(run, since);
        }
        Ok(())
    }

    /// The run leaves its queue, or its worker: it ends, or goes back.
    pub fn leave_queue(&mut self, run: &Run) -> StoreResult<()> {
        let Some(work) = &run.work else { return Ok(()) };
        let Route { namespace, queue, .. } = &work.route;
        if matches!(work.stage, Stage::Waiting { .. }) {
            let key = self.queue_key(namespace, &work.route.place());
            let rank = self.queue_of(key.clone()).rank_of(&work.route);
            self.dequeue(key.clone(), Place { rank, run: run.id })?;
            self.forget_if_empty(key);
        } else if run.lease().is_some() {
            let cached = self.queue_of(self.queue_key(namespace, queue));
            cached.row.leased -= 1;
            if cached.row.settings.concurrency.is_some() {
                if cached.row.waiting > 0 {
                    self.call_workers(namespace, queue);
                }
                self.call_each_alone(namespace, queue);
            }
        }
        Ok(())
    }

    /// What waits beside a queue for one worker each, by name.
    fn own_queues(&self, namespace: &str, queue: &str) -> Vec<String> {
        let prefix = self.queue_key(namespace, &own_queue(queue, ""));
        let keys = self.cached.queues.range(prefix.clone()..).map(|(key, _)| key);
        let keys = keys.take_while(|key| key.starts_with(&prefix));
        keys.filter_map(|key| Some(keys::read_beside(key)?.1.to_owned())).collect()
    }

    /// What waits for one worker alone has a row as long as there is anything.
    fn forget_if_empty(&mut self, key: Vec<u8>) {
        if self.cached.queues.get(&key).is_some_and(|cached| cached.is_of_one && cached.row.waiting == 0) {
            self.cached.queues.remove(&key);
            self.overlay.delete(keys::NAMES, key);
        }
    }

    /// Takes one run out of a queue from wherever it is.
    fn dequeue(&mut self, key: Vec<u8>, place: Place) -> StoreResult<()> {
        self.overlay.delete(keys::NAMES, keys::waiting(&key, place));
        let head = self.cached.queues[&key].heads[&place.rank].clone();
        let left = head.without(place, &self.read(), &key)?;
        let cached = self.queue_of(key);
        cached.count(place.rank, -1);
        match left {
            Some(head) => cached.heads.insert(place.rank, head),
            None => cached.heads.remove(&place.rank),
        };
        Ok(())
    }

    /// Takes the runs out of a queue that go next to a worker with these labels, at most so many; and says after how long
    /// its rate allows more, if that is what holds them back.
    pub fn take_next(
        &mut self,
        (namespace, queue): (&str, &str),
        labels: &Labels,
        most: u64,
    ) -> StoreResult<(Vec<RunId>, Option<Millis>)> {
        let (key, now) = (self.queue_key(namespace, queue), self.time);
        let Some(cached) = self.cached.queues.get(&key) else { return Ok((Vec::new(), None)) };
        let shared_key = self.queue_key(namespace, read_own_queue(queue).map_or(queue, |(shared, _)| shared));
        let Some(limits) = self.cached.queues.get(&shared_key).map(|shared| &shared.row) else {
            return Ok((Vec::new(), None));
        };
        let allowed = limits.allows(now);
        let most = most.min(allowed);
        let waiting = cached.row.waiting_for(labels);
        if most == 0 || waiting == 0 {
            let again_in = limits.opens_in(now).filter(|_| waiting > 0);
            sometimes!(RateReached, again_in.is_some());
            return Ok((Vec::new(), again_in));
        }
        let (read, turns) = (self.read(), cached.row.turns.clone());
        let wanted = cached.row.wanted().iter().zip(1..);
        let lacking = wanted.filter(|(wanted, _)| !suits(&wanted.labels, labels));
        let lacking: BTreeSet<u16> = lacking.map(|(_, place)| place).collect();
        sometimes!(RunNotForThisWorker, !lacking.is_empty());
        let picking = Picking { read: &read, key: &key, queue: cached, lacking, begun: BTreeMap::new(), turns };
        let picked = picking.pick(most)?;
        for place in &picked.runs {
            self.overlay.delete(keys::NAMES, keys::waiting(&key, *place));
        }
        let cached = self.queue_of(key.clone());
        for (rank, head) in picked.heads {
            match head {
                Some(head) => cached.heads.insert(rank, head),
                None => cached.heads.remove(&rank),
            };
        }
        let count = picked.runs.len() as u64;
        picked.runs.iter().for_each(|place| cached.count(place.rank, -1));
        let waits: BTreeSet<i8> = cached.heads.keys().map(|rank| rank.priority()).collect();
        cached.row.turns = picked.turns.into_iter().filter(|(priority, _)| waits.contains(priority)).collect();
        let is_more = cached.row.waiting_for(labels) > 0;
        self.forget_if_empty(key);
        let shared = &mut self.queue_of(shared_key).row;
        shared.leased += count;
        if let Some(rate) = shared.settings.rate {
            shared.bucket = shared.bucket.filled(rate, now).less(count);
        }
        let again_in = shared.opens_in(now).filter(|_| is_more);
        Ok((picked.runs.into_iter().map(|place| place.run).collect(), again_in))
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::super::testing::*;
    use crate::Effect;

    fn put(queue: &str, settings: QueueSettings) -> Command {
        Command::PutQueue { namespace: "default".into(), queue: queue.into(), settings }
    }

    fn delete() -> Command {
        Command::DeleteQueue { namespace: "default".into(), queue: "mail".into() }
    }

    /// With a run for every worker, of which there is one, and the task that is its part.
    fn with_part() -> (Machine, TaskId) {
        let mut m = Machine::new();
        m.create("a", TaskSpec { broadcast: Some(Broadcast::default()), ..for_workers() }, None);
        let about = AboutWorker { queues: vec!["mail".into()], ..AboutWorker::default() };
        m.run(Command::HearWorkers { workers: vec![(worker("w"), about)] });
        let whole = m.trigger("a");
        let token = m.get_run(whole).token;
        assert!(m.attempt(whole, token, AttemptAction::Parts));
        let part = m.get_run(whole).parts().expect("it has parts").tasks[0].0;
        (m, part)
    }

    fn claim_own() -> Claim {
        Claim { queues: vec![own_queue("mail", "w"), "mail".into()], ..claim_of("w", None, 9) }
    }

    #[test]
    fn a_namespace_has_so_many_queues_and_no_more() {
        let mut m = Machine::new();
        let all = (0..limits::QUEUES).map(|number| put(&format!("q{number}"), QueueSettings::default()));
        assert!(m.run_all(all.collect()).iter().all(|reply| *reply == Reply::Done));
        assert_eq!(code(&m.run(put("more", QueueSettings::default()))), Some(Code::LimitExceeded));
        let task = m.prepared_put("a", for_workers(), PutMode::Create, None);
        assert_eq!(code(&m.run(Command::PutTask(Box::new(task)))), Some(Code::LimitExceeded), "nor by a task");
        assert_eq!(m.run(put("q0", QueueSettings::default())), Reply::Done, "it is there");
        m.run(Command::CreateNamespace { namespace: "other".into() });
        let (namespace, queue, settings) = ("other".into(), "more".into(), QueueSettings::default());
        assert_eq!(m.run(Command::PutQueue { namespace, queue, settings }), Reply::Done, "others have their own");
    }

    #[test]
    fn a_long_queue_is_read_in_steps_and_keeps_its_order() {
        let mut m = Machine::new();
        m.create("a", for_workers(), None);
        let mut runs: Vec<RunId> = (0..3 * super::AT_HAND).map(|_| m.trigger("a")).collect();
        let first = m.claim(claim_of("w", None, 1))[0];
        // One that is at hand, and one that is not.
        for place in [2, 2 * super::AT_HAND] {
            let run = runs.remove(place);
            m.run(Command::CancelRun { namespace: "default".into(), run });
        }
        m.complete("w", (first.run, first.token), Completion::Released);
        let mut claimed = Vec::new();
        while let [next] = &m.claim(claim_of("w", None, 1))[..] {
            claimed.push(next.run);
        }
        assert_eq!(claimed, runs);
    }

    #[test]
    fn who_has_a_part_is_called_when_the_queue_goes_on() {
        let (mut m, part) = with_part();
        m.run(put("mail", QueueSettings { paused: true, ..QueueSettings::default() }));
        m.fire(part, None);
        assert!(m.claim(claim_own()).is_empty(), "it is paused");
        m.run(put("mail", QueueSettings::default()));
        let (namespace, queue) = ("default".into(), own_queue("mail", "w"));
        let ready = Effect::QueueReady { namespace, queue, wanted: Vec::new() };
        assert!(m.effects.contains(&ready), "{:?}", m.effects);
        assert_eq!(m.claim(claim_own()).len(), 1);
    }

    #[test]
    fn who_has_a_part_is_called_when_a_place_is_free() {
        let (mut m, part) = with_part();
        m.run(put("mail", QueueSettings { concurrency: Some(1), ..QueueSettings::default() }));
        m.create("b", for_workers(), None);
        m.trigger("b");
        let claimed = m.claim(claim_of("x", None, 1))[0];
        m.fire(part, None);
        assert!(m.claim(claim_own()).is_empty(), "there is no place");
        m.complete("x", (claimed.run, claimed.token), Completion::Succeeded { output: None });
        let called = m.effects.iter().filter_map(|effect| match effect {
            Effect::QueueReady { queue, .. } => Some(queue.clone()),
            _ => None,
        });
        assert_eq!(called.collect::<Vec<_>>(), [own_queue("mail", "w")]);
    }

    #[test]
    fn a_run_in_parts_has_a_queue_again_before_it_has_parts() {
        let mut m = Machine::new();
        m.create("a", TaskSpec { shards: Some(2), ..for_workers() }, None);
        assert_eq!(m.run(delete()), Reply::Done);
        m.trigger("a");
        assert!(m.view().queue("default", "mail").unwrap().is_some(), "workers look there already");
    }

    #[test]
    fn a_part_finds_its_worker_though_the_queue_was_deleted() {
        let (mut m, part) = with_part();
        assert_eq!(m.run(delete()), Reply::Done);
        m.fire(part, None);
        assert_eq!(code(&m.run(delete())), Some(Code::QueueNotEmpty), "the part waits");
        let claimed = m.claim(claim_own());
        assert_eq!(claimed.len(), 1);
        assert_eq!(code(&m.run(delete())), Some(Code::QueueNotEmpty), "the worker has it");
        m.complete("w", (claimed[0].run, claimed[0].token), Completion::Succeeded { output: None });
        assert_eq!(m.run(delete()), Reply::Done);
    }

    #[test]
    fn what_waits_for_one_worker_alone_has_a_queue_as_long_as_it_waits() {
        let (mut m, part) = with_part();
        let is_there = |m: &Machine| m.view().queue("default", &own_queue("mail", "w")).unwrap().is_some();
        assert!(!is_there(&m), "the part has yet to fire");
        let run = m.fire(part, None).unwrap();
        assert!(is_there(&m));
        assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), None);
        assert!(!is_there(&m));
        assert_eq!(m.run(delete()), Reply::Done, "nothing is left beside it");
    }

    #[test]
    fn workers_are_called_when_a_place_is_free_and_somebody_waits_for_it() {
        for (concurrency, waiting, expected) in [(Some(1), 1, true), (Some(1), 0, false), (None, 1, false)] {
            let mut m = Machine::new();
            m.create("a", for_workers(), None);
            m.run(put("mail", QueueSettings { concurrency, ..QueueSettings::default() }));
            m.trigger("a");
            let claimed = m.claim(claim_of("w", None, 1))[0];
            for _ in 0..waiting {
                m.trigger("a");
            }
            m.complete("w", (claimed.run, claimed.token), Completion::Succeeded { output: None });
            let is_called = m.effects.iter().any(|effect| matches!(effect, Effect::QueueReady { .. }));
            assert_eq!(is_called, expected, "{concurrency:?}, {waiting} waiting");
        }
    }

    #[test]
    fn who_is_called_hears_which_labels_are_wanted_if_all_want_some() {
        let mut m = Machine::new();
        let target = Target::Queue(QueueTarget { labels: gpu(), ..QueueTarget::new("mail") });
        m.create("picky", TaskSpec { target, ..for_workers() }, None);
        m.create("any", for_workers(), None);
        let called = |m: &mut Machine| {
            m.run(put("mail", QueueSettings::default()));
            match &m.effects[..] {
                [Effect::QueueReady { wanted, .. }] => wanted.clone(),
                effects => panic!("{effects:?}"),
            }
        };
        assert_eq!(called(&mut m), Vec::<Labels>::new(), "nothing waits");
        m.trigger("picky");
        assert_eq!(called(&mut m), [gpu()]);
        m.trigger("any");
        assert_eq!(called(&mut m), Vec::<Labels>::new());
    }

    #[test]
    fn a_worker_is_told_to_come_again_only_if_there_is_more_for_it() {
        for (runs, expected) in [(1, None), (2, Some(Millis(1000)))] {
            let mut m = Machine::new();
            m.create("a", for_workers(), None);
            m.run(put("mail", QueueSettings { rate: Some("1/s".parse().unwrap()), ..QueueSettings::default() }));
            for _ in 0..runs {
                m.trigger("a");
            }
            let again_in = [1, 0].map(|count| match m.run(Command::Claim(Box::new(claim_of("w", None, 9)))) {
                Reply::Claimed(claiming) if claiming.runs.len() == count => claiming.again_in,
                reply => panic!("{reply:?}"),
            });
            assert_eq!(again_in, [expected; 2], "{runs} runs");
        }
    }

    #[test]
    fn who_comes_last_goes_last_though_few_of_those_before_him_are_at_hand() {
        let mut m = Machine::new();
        m.create("a", for_workers(), None);
        let mut runs: Vec<RunId> = (0..super::AT_HAND + 4).map(|_| m.trigger("a")).collect();
        assert_eq!(m.claim(claim_of("w", None, 10)).len(), 10);
        runs.push(m.trigger("a"));
        let claimed: Vec<RunId> = m.claim(claim_of("w", None, 99)).iter().map(|claimed| claimed.run).collect();
        assert_eq!(claimed, runs[10..]);
    }
}
