//! Worker queues: their settings, the runs that wait in them, and how many runs a claim may take.
//!
//! Each waiting run has a row, sorted by rank (priority, fairness bucket and label selector) and then by turn. A
//! claim reads the first runs of each rank from an index in memory: see [`cache`].

mod cache;
mod picking;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use campanile_model::codec::Trailing;
use campanile_model::{
    Claim, Code, Labels, Millis, Queue, QueueBinding, QueueSettings, QueueStage, Reply, Rule, Run, RunId, Timestamp,
    has_exclusions, labels_match, limits, parse_private_queue, private_queue,
};
use campanile_seam::sometimes;

use super::ahead::{Definitions, Room};
use crate::apply::context::{Apply, ApplyResult, reject};
use crate::effect::Effect;
use crate::error::StoreResult;
use crate::schema::{self, QueuePosition};
use cache::WaitingRun;
pub(crate) use cache::{CachedQueue, load};
use picking::Picker;

/// What a claim has taken from one queue.
#[derive(Default)]
pub(super) struct Dequeued {
    pub runs: Vec<RunId>,
    /// If the queue's rate limit holds back more runs: the delay until it allows the next.
    pub retry_in: Option<Millis>,
    /// Whether the queue had a run for a free slot of this worker.
    pub had_claimable: bool,
}

impl Apply<'_> {
    pub fn check_queue(&self, namespace: &str, queue: &str) -> ApplyResult<()> {
        if self.cached.queues.contains_key(&schema::queue_key(namespace, queue)) {
            return Ok(());
        }
        reject(Code::QueueNotFound, format!("there is no queue {queue:?}"))
    }

    /// Rejects a new queue or a new label selector that would exceed its limit.
    pub fn check_queue_fits(&self, namespace: &str, queue: &str, labels: &Labels) -> ApplyResult<()> {
        let key = schema::queue_key(namespace, queue);
        let selectors = self.cached.queues.get(&key).map_or(&[][..], |cached| cached.row.selectors());
        let is_known = labels.is_empty() || selectors.iter().any(|selector| selector.labels == *labels);
        // Exclusions do not come from tasks, so they do not count against the limit.
        let of_tasks = selectors.iter().filter(|selector| !has_exclusions(&selector.labels));
        let task_selectors =
            of_tasks.filter(|selector| selector.waiting > 0 || !self.reuses_selectors(namespace)).count();
        if !is_known && task_selectors >= limits::QUEUE_LABELS {
            let message = format!(
                "tasks of queue {queue:?} already use {task_selectors} different label sets; reuse one or use \
                 another queue"
            );
            return reject(Code::LimitExceeded, message);
        }
        let prefix = schema::queue_key(namespace, "");
        let queue_count = || {
            let from = self.cached.queues.range(prefix.clone()..);
            let queues = from.take_while(|(key, _)| key.starts_with(&prefix));
            queues.filter(|(_, cached)| !cached.is_private).count()
        };
        if !self.cached.queues.contains_key(&key) && queue_count() >= limits::QUEUES {
            return reject(
                Code::LimitExceeded,
                format!("the namespace already has the maximum of {} queues; delete one first", limits::QUEUES),
            );
        }
        Ok(())
    }

    /// Returns whether a label selector without waiting runs makes room for another. Its tasks add it again when they
    /// fire, so only the number of tasks bounds the list.
    fn reuses_selectors(&self, namespace: &str) -> bool {
        let tasks = self.cached.namespaces.get(namespace).map_or(0, |cached| cached.row.counts.tasks);
        self.level().has(Rule::IdleLabelSetsMakeRoom) && tasks <= limits::TASKS_WITH_OWN_LABELS
    }

    /// Returns the queue and marks it as changed. Creates it if needed, because a task may keep firing into a deleted
    /// queue.
    fn queue_mut(&mut self, key: Vec<u8>) -> &mut CachedQueue {
        let now = self.time;
        if !self.cached.changed_queues.contains(&key) {
            self.cached.changed_queues.insert(key.clone());
        }
        match self.cached.queues.entry(key) {
            Entry::Occupied(occupied) => occupied.into_mut(),
            Entry::Vacant(vacant) => {
                let queue = CachedQueue::new(vacant.key(), Queue::new(now, QueueSettings::default()));
                vacant.insert(queue)
            }
        }
    }

    /// Creates the route's queue and label selector if they do not exist yet.
    pub fn ensure_queue(&mut self, route: &QueueBinding) {
        if route.worker.is_some() {
            // A private queue exists only while runs wait in it.
            return;
        }
        let key = schema::queue_key(&route.namespace, &route.queue);
        let existing = self.cached.queues.get(&key);
        let is_known = existing.is_some_and(|cached| {
            route.labels.is_empty() || cached.row.selectors().iter().any(|selector| selector.labels == route.labels)
        });
        if !is_known {
            let reuses = self.reuses_selectors(&route.namespace);
            let queue = self.queue_mut(key);
            if reuses {
                queue.replace_idle_selector(&route.labels);
            }
            queue.selector_index(&route.labels);
            if route.queue.starts_with('@') {
                // Nodes register for the queues that they serve, so they must learn of a new one before a run waits in
                // it.
                self.emit_queue_ready(&route.namespace, &route.queue);
            }
        }
    }

    /// Returns when the route's queue was created.
    pub fn queue_created_at(&self, route: &QueueBinding) -> Option<Timestamp> {
        let existing = self.cached.queues.get(&schema::queue_key(&route.namespace, &route.queue));
        existing.map(|cached| cached.row.created_at)
    }

    pub fn put_queue(&mut self, namespace: &str, queue: &str, settings: QueueSettings) -> ApplyResult {
        self.check_namespace_open(namespace)?;
        self.check_queue_fits(namespace, queue, &Labels::new())?;
        let key = schema::queue_key(namespace, queue);
        self.queue_mut(key).row.settings = settings;
        self.emit_queue_ready(namespace, queue);
        self.emit_private_queues_ready(namespace, queue);
        Ok(Reply::Done)
    }

    pub fn add_queue_to_set(&mut self, namespace: &str, queue: &str, set: &str) -> ApplyResult {
        self.check_queue(namespace, queue)?;
        let key = schema::queue_key(namespace, queue);
        *self.queue_mut(key).row.set = Some(set.to_owned());
        Ok(Reply::Done)
    }

    /// Returns the settings of the queue with this key.
    pub fn queue_settings(&self, key: &[u8]) -> Option<QueueSettings> {
        self.cached.queues.get(key).map(|cached| cached.row.settings)
    }

    /// Whether any queue of the namespace sets a retention for its dead letters.
    pub fn has_dead_letter_retention(&self, namespace: &str) -> bool {
        let prefix = schema::queue_key(namespace, "");
        let from = self.cached.queues.range(prefix.clone()..);
        let mut queues = from.take_while(|(key, _)| key.starts_with(&prefix));
        queues.any(|(_, cached)| cached.row.settings.retention.is_some())
    }

    /// Returns how long a worker that holds runs of this queue may be silent before it counts as lost.
    pub fn lost_after(&self, route: &QueueBinding) -> Millis {
        let cached = self.cached.queues.get(&schema::queue_key(&route.namespace, &route.queue));
        cached.map_or(limits::WORKER_LOST_AFTER, |cached| cached.row.settings.lost_after())
    }

    /// Returns the shortest `lost_after` and the shortest `weak_after` of these queues. The second is empty if no queue
    /// sets `weak_after`, and the first is empty if no queue sets either.
    pub fn shortest_worker_timeouts<'a>(
        &self,
        namespace: &str,
        queues: impl Iterator<Item = &'a String>,
    ) -> (Trailing<Millis>, Trailing<Millis>) {
        let cached = queues.filter_map(|queue| self.cached.queues.get(&schema::queue_key(namespace, queue)));
        let all_settings: Vec<_> = cached.map(|cached| cached.row.settings).collect();
        let sets_weak = all_settings.iter().any(|settings| settings.weak_after.is_some());
        let sets_lost = sets_weak || all_settings.iter().any(|settings| settings.lost_after.is_some());
        let lost_after = all_settings.iter().map(QueueSettings::lost_after).min().filter(|_| sets_lost);
        let weak_after = all_settings.iter().map(QueueSettings::weak_after).min().filter(|_| sets_weak);
        (Trailing(lost_after.map(Box::new)), Trailing(weak_after.map(Box::new)))
    }

    pub fn delete_queue(&mut self, namespace: &str, queue: &str) -> ApplyResult {
        self.check_namespace(namespace)?;
        self.check_queue(namespace, queue)?;
        let key = schema::queue_key(namespace, queue);
        let Queue { waiting, leased, .. } = self.cached.queues[&key].row;
        if !self.private_queues_of(namespace, queue).is_empty() {
            return reject(
                Code::QueueNotEmpty,
                format!(
                    "queue {queue:?} still has broadcast parts that wait for their workers; let them finish or \
                 cancel them"
                ),
            );
        }
        if (waiting, leased) != (0, 0) {
            let message = format!(
                "queue {queue:?} still has {waiting} waiting and {leased} leased runs; let them finish or \
                 cancel them"
            );
            return reject(Code::QueueNotEmpty, message);
        }
        if self.level().has(Rule::DeletionsSpareWork) && crate::dead_letters::has_any(&self.read(), &key)? {
            return reject(
                Code::QueueNotEmpty,
                format!("queue {queue:?} still has dead letters; replay or purge them"),
            );
        }
        self.cached.queues.remove(&key);
        self.overlay.delete(schema::NAMES, key);
        Ok(Reply::Done)
    }

    /// Deletes all queues of a namespace. They must be empty.
    pub fn delete_namespace_queues(&mut self, namespace: &str) {
        let prefix = schema::queue_key(namespace, "");
        let from = self.cached.queues.range(prefix.clone()..);
        let keys: Vec<_> = from.map(|(key, _)| key.clone()).take_while(|key| key.starts_with(&prefix)).collect();
        for key in keys {
            self.cached.queues.remove(&key);
            self.overlay.delete(schema::NAMES, key);
        }
    }

    /// Signals that runs of this queue may be claimable. If every waiting run requires labels, the effect lists their
    /// selectors.
    fn emit_queue_ready(&mut self, namespace: &str, queue: &str) {
        let Some(cached) = self.cached.queues.get(&schema::queue_key(namespace, queue)) else { return };
        let selectors = cached.row.selectors().iter().filter(|selector| selector.waiting > 0);
        let has_unlabelled_run = selectors.clone().map(|selector| selector.waiting).sum::<u64>() < cached.row.waiting;
        let wanted =
            if has_unlabelled_run { Vec::new() } else { selectors.map(|wanted| wanted.labels.clone()).collect() };
        self.emit(Effect::QueueReady { namespace: namespace.to_owned(), queue: queue.to_owned(), selectors: wanted });
    }

    /// Signals the private queues that belong to a queue, because its limits also apply to them.
    fn emit_private_queues_ready(&mut self, namespace: &str, queue: &str) {
        for private in self.private_queues_of(namespace, queue) {
            self.emit_queue_ready(namespace, &private);
        }
    }

    /// Adds a run that is neither queued nor leased to its queue, as waiting since `since`. The caller writes the run.
    pub fn enqueue(&mut self, run: &mut Run, since: Timestamp) {
        let id = run.turn();
        let work = run.work.as_mut().expect("only runs for workers wait in queues");
        work.stage = QueueStage::Waiting { since };
        let route = work.route.clone();
        self.arm_deadline(run);
        self.arm_refusals(run);
        self.emit_run_changed(run);
        let name = route.queue_name();
        if route.worker.is_some() {
            // The shared queue holds the limits of the private one, and may have been deleted since the part was
            // created.
            let shared = schema::queue_key(&route.namespace, &route.queue);
            if !self.cached.queues.contains_key(&shared) {
                self.queue_mut(shared);
            }
        }
        let key = schema::queue_key(&route.namespace, &name);
        let position = QueuePosition { rank: self.queue_mut(key.clone()).rank_of(&route), run: id };
        schema::put_queue_entry(self.overlay, &key, position, since);
        let cached = self.queue_mut(key);
        cached.adjust_waiting(position.rank, 1);
        cached.heads.entry(position.rank).or_default().add(WaitingRun { run: id, since });
        let queue = name.into_owned();
        let QueueBinding { namespace, labels, .. } = route;
        let wanted = if labels.is_empty() { Vec::new() } else { vec![labels] };
        self.emit(Effect::QueueReady { namespace, queue, selectors: wanted });
    }

    /// Changes the route of a run for workers. A queued run moves to its new position and keeps its waiting time. The
    /// caller writes the run.
    pub fn change_route(&mut self, run: &mut Run, change: impl FnOnce(&mut QueueBinding)) -> StoreResult<()> {
        let Some(stage) = run.work.as_ref().map(|work| work.stage.clone()) else { return Ok(()) };
        if let QueueStage::Waiting { .. } = stage {
            self.leave_queue(run)?;
        }
        if let Some(work) = &mut run.work {
            change(&mut work.route);
        }
        if let QueueStage::Waiting { since } = stage {
            self.enqueue(run, since);
        }
        Ok(())
    }

    /// Removes a run from its queue, or frees its lease's slot there, because the run ends or is requeued.
    pub fn leave_queue(&mut self, run: &Run) -> StoreResult<()> {
        let Some(work) = &run.work else { return Ok(()) };
        let QueueBinding { namespace, queue, .. } = &work.route;
        if matches!(work.stage, QueueStage::Waiting { .. }) {
            let key = schema::queue_key(namespace, &work.route.queue_name());
            let rank = self.queue_mut(key.clone()).rank_of(&work.route);
            self.dequeue(key.clone(), QueuePosition { rank, run: run.turn() })?;
            self.delete_private_queue_if_empty(key);
        } else if run.lease().is_some() {
            self.free_lease_slot(namespace, queue);
            self.forget_suspect(run)?;
        }
        Ok(())
    }

    /// Frees the slot that a dequeued run has taken in its queue.
    pub fn free_lease_slot(&mut self, namespace: &str, queue: &str) {
        let cached = self.queue_mut(schema::queue_key(namespace, queue));
        cached.row.leased -= 1;
        if cached.row.settings.concurrency.is_some() {
            if cached.row.waiting > 0 {
                self.emit_queue_ready(namespace, queue);
            }
            self.emit_private_queues_ready(namespace, queue);
        }
    }

    /// Returns the names of the private queues that belong to a queue.
    fn private_queues_of(&self, namespace: &str, queue: &str) -> Vec<String> {
        let prefix = schema::queue_key(namespace, &private_queue(queue, ""));
        let keys = self.cached.queues.range(prefix.clone()..).map(|(key, _)| key);
        let keys = keys.take_while(|key| key.starts_with(&prefix));
        keys.filter_map(|key| Some(schema::parse_subspace_key(key)?.1.to_owned())).collect()
    }

    /// Deletes a private queue once no run waits in it.
    fn delete_private_queue_if_empty(&mut self, key: Vec<u8>) {
        if self.cached.queues.get(&key).is_some_and(|cached| cached.is_private && cached.row.waiting == 0) {
            self.cached.queues.remove(&key);
            self.overlay.delete(schema::NAMES, key);
        }
    }

    /// Removes one run from any position in a queue.
    fn dequeue(&mut self, key: Vec<u8>, position: QueuePosition) -> StoreResult<()> {
        self.overlay.delete(schema::NAMES, schema::queue_entry_key(&key, position));
        let head = self.cached.queues[&key].heads[&position.rank].clone();
        let remaining = head.without(position, &self.read(), &key)?;
        let cached = self.queue_mut(key);
        cached.adjust_waiting(position.rank, -1);
        match remaining {
            Some(head) => cached.heads.insert(position.rank, head),
            None => cached.heads.remove(&position.rank),
        };
        Ok(())
    }

    /// Dequeues as many runs as the claim has room for.
    pub(super) fn dequeue_for_claim(
        &mut self,
        claim: &Claim,
        queue: &str,
        mut room: Room,
        definitions: &mut Definitions,
    ) -> StoreResult<Dequeued> {
        let namespace = &claim.worker.namespace;
        let labels = &claim.about.labels;
        let key = schema::queue_key(namespace, queue);
        let now = self.time;
        let Some(cached) = self.cached.queues.get(&key) else { return Ok(Dequeued::default()) };
        let shared_key = schema::queue_key(namespace, parse_private_queue(queue).map_or(queue, |(shared, _)| shared));
        let Some(limits) = self.cached.queues.get(&shared_key).map(|shared| &shared.row) else {
            return Ok(Dequeued::default());
        };
        let allowed = limits.allows(now);
        let waiting = cached.row.waiting_for(labels);
        if allowed == 0 || waiting == 0 {
            let retry_in = limits.opens_in(now).filter(|_| waiting > 0);
            sometimes!(RateReached, retry_in.is_some());
            return Ok(Dequeued { retry_in, ..Dequeued::default() });
        }
        room.free = room.free.min(allowed);
        if limits.settings.rate.is_some() || limits.settings.concurrency.is_some() {
            room.ahead = 0;
        }
        let read = self.read();
        let turns = cached.row.turns.clone();
        let selectors = cached.row.selectors().iter().zip(1..);
        let unmatched = selectors.filter(|(selector, _)| !labels_match(&selector.labels, labels));
        let unmatched: BTreeSet<u16> = unmatched.map(|(_, index)| index).collect();
        sometimes!(RunNotForThisWorker, !unmatched.is_empty());
        let picker = Picker {
            read: &read,
            key: &key,
            queue: cached,
            unmatched,
            is_strict: limits.settings.strict_priority,
            changed_heads: BTreeMap::new(),
            last_served: turns,
        };
        let mut payload_bytes = 0;
        let picked = picker.pick(room, |run| self.may_wait(run, &mut payload_bytes, definitions))?;
        for position in &picked.runs {
            self.overlay.delete(schema::NAMES, schema::queue_entry_key(&key, *position));
        }
        let cached = self.queue_mut(key.clone());
        for (rank, head) in picked.heads {
            match head {
                Some(head) => cached.heads.insert(rank, head),
                None => cached.heads.remove(&rank),
            };
        }
        let count = picked.runs.len() as u64;
        picked.runs.iter().for_each(|position| cached.adjust_waiting(position.rank, -1));
        let waiting_priorities: BTreeSet<i8> = cached.heads.keys().map(|rank| rank.priority()).collect();
        cached.row.turns =
            picked.last_served.into_iter().filter(|(priority, _)| waiting_priorities.contains(priority)).collect();
        let has_more = cached.row.waiting_for(labels) > 0;
        self.delete_private_queue_if_empty(key);
        let shared = &mut self.queue_mut(shared_key).row;
        shared.leased += count;
        if let Some(rate) = shared.settings.rate {
            shared.bucket = shared.bucket.filled(rate, now).take(count);
        }
        let retry_in = shared.opens_in(now).filter(|_| has_more);
        let runs = picked.runs.into_iter().map(|position| position.run).collect();
        Ok(Dequeued { runs, retry_in, had_claimable: true })
    }
}

#[cfg(test)]
mod tests {
    use super::cache::PREFETCH_RUNS;
    use campanile_model::*;

    use crate::Effect;
    use crate::apply::testing::*;

    fn put(queue: &str, settings: QueueSettings) -> Command {
        Command::PutQueue { namespace: "default".into(), queue: queue.into(), settings }
    }

    fn delete() -> Command {
        Command::DeleteQueue { namespace: "default".into(), queue: "mail".into() }
    }

    /// Starts a broadcast to a single worker. Returns the machine and the task of the only part.
    fn with_part() -> (Machine, TaskId) {
        let mut m = Machine::new();
        m.create("a", TaskSpec { broadcast: Some(Broadcast::default()), ..queue_task() }, None);
        let about = AboutWorker { queues: vec!["mail".into()], ..AboutWorker::default() };
        m.run(Command::HearWorkers { workers: vec![(worker("w"), about)] });
        let parent = m.trigger("a");
        let token = m.get_run(parent).token;
        assert!(m.attempt(parent, token, AttemptAction::Parts));
        let part = m.get_run(parent).parts().expect("the run has parts").tasks[0].0;
        (m, part)
    }

    fn claim_private() -> Claim {
        Claim { queues: vec![private_queue("mail", "w"), "mail".into()], ..claim_of("w", None, 9) }
    }

    #[test]
    fn queues_per_namespace_are_limited() {
        let mut m = Machine::new();
        let all = (0..limits::QUEUES).map(|number| put(&format!("q{number}"), QueueSettings::default()));
        assert!(m.run_all(all.collect()).iter().all(|reply| *reply == Reply::Done));
        assert_eq!(code(&m.run(put("more", QueueSettings::default()))), Some(Code::LimitExceeded));
        let task = m.prepared_put("a", queue_task(), PutMode::Create, None);
        assert_eq!(
            code(&m.run(Command::PutTask(Box::new(task)))),
            Some(Code::LimitExceeded),
            "a task cannot add a queue either"
        );
        assert_eq!(m.run(put("q0", QueueSettings::default())), Reply::Done, "an existing queue can be updated");
        m.run(Command::CreateNamespace { namespace: "other".into() });
        let namespace = "other".into();
        let queue = "more".into();
        let settings = QueueSettings::default();
        assert_eq!(m.run(Command::PutQueue { namespace, queue, settings }), Reply::Done, "the limit is per namespace");
    }

    #[test]
    fn long_queue_is_read_in_batches_and_keeps_its_order() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        let mut runs: Vec<RunId> = (0..3 * PREFETCH_RUNS).map(|_| m.trigger("a")).collect();
        let first = m.claim(claim_of("w", None, 1))[0];
        // Cancel one run that is prefetched and one that is not.
        for index in [2, 2 * PREFETCH_RUNS] {
            let run = runs.remove(index);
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
    fn private_queue_is_signalled_when_the_queue_resumes() {
        let (mut m, part) = with_part();
        m.run(put("mail", QueueSettings { paused: true, ..QueueSettings::default() }));
        m.fire(part, None);
        assert!(m.claim(claim_private()).is_empty(), "the queue is paused");
        m.run(put("mail", QueueSettings::default()));
        let namespace = "default".into();
        let queue = private_queue("mail", "w");
        let ready = Effect::QueueReady { namespace, queue, selectors: Vec::new() };
        assert!(m.effects.contains(&ready), "{:?}", m.effects);
        assert_eq!(m.claim(claim_private()).len(), 1);
    }

    #[test]
    fn private_queue_is_signalled_when_a_slot_is_freed() {
        let (mut m, part) = with_part();
        m.run(put("mail", QueueSettings { concurrency: Some(1), ..QueueSettings::default() }));
        m.create("b", queue_task(), None);
        m.trigger("b");
        let claimed = m.claim(claim_of("x", None, 1))[0];
        m.fire(part, None);
        assert!(m.claim(claim_private()).is_empty(), "the concurrency limit is reached");
        m.complete("x", (claimed.run, claimed.token), Completion::Succeeded { output: None });
        let signalled = m.effects.iter().filter_map(|effect| match effect {
            Effect::QueueReady { queue, .. } => Some(queue.clone()),
            _ => None,
        });
        assert_eq!(signalled.collect::<Vec<_>>(), [private_queue("mail", "w")]);
    }

    #[test]
    fn fan_out_recreates_a_deleted_queue_before_its_parts_exist() {
        let mut m = Machine::new();
        m.create("a", TaskSpec { shards: Some(2), ..queue_task() }, None);
        assert_eq!(m.run(delete()), Reply::Done);
        m.trigger("a");
        assert!(m.view().queue("default", "mail").unwrap().is_some(), "workers can poll the queue already");
    }

    #[test]
    fn a_part_finds_its_worker_though_the_queue_was_deleted() {
        let (mut m, part) = with_part();
        assert_eq!(m.run(delete()), Reply::Done);
        m.fire(part, None);
        assert_eq!(code(&m.run(delete())), Some(Code::QueueNotEmpty), "the part waits");
        let claimed = m.claim(claim_private());
        assert_eq!(claimed.len(), 1);
        assert_eq!(code(&m.run(delete())), Some(Code::QueueNotEmpty), "the part is leased");
        m.complete("w", (claimed[0].run, claimed[0].token), Completion::Succeeded { output: None });
        assert_eq!(m.run(delete()), Reply::Done);
    }

    #[test]
    fn private_queue_exists_only_while_a_run_waits_in_it() {
        let (mut m, part) = with_part();
        let exists = |m: &Machine| m.view().queue("default", &private_queue("mail", "w")).unwrap().is_some();
        assert!(!exists(&m), "the part has not fired yet");
        let run = m.fire(part, None).unwrap();
        assert!(exists(&m));
        assert_eq!(code(&m.run(Command::CancelRun { namespace: "default".into(), run })), None);
        assert!(!exists(&m));
        assert_eq!(m.run(delete()), Reply::Done, "no private queue is left");
    }

    #[test]
    fn freed_slot_signals_workers_only_if_a_run_waits_for_it() {
        for (concurrency, waiting, expected) in [(Some(1), 1, true), (Some(1), 0, false), (None, 1, false)] {
            let mut m = Machine::new();
            m.create("a", queue_task(), None);
            m.run(put("mail", QueueSettings { concurrency, ..QueueSettings::default() }));
            m.trigger("a");
            let claimed = m.claim(claim_of("w", None, 1))[0];
            for _ in 0..waiting {
                m.trigger("a");
            }
            m.complete("w", (claimed.run, claimed.token), Completion::Succeeded { output: None });
            let is_signalled = m.effects.iter().any(|effect| matches!(effect, Effect::QueueReady { .. }));
            assert_eq!(is_signalled, expected, "{concurrency:?}, {waiting} waiting");
        }
    }

    #[test]
    fn queue_ready_lists_selectors_only_if_every_run_has_one() {
        let mut m = Machine::new();
        let target = Target::Queue(QueueTarget { labels: gpu(), ..QueueTarget::new("mail") });
        m.create("picky", TaskSpec { target, ..queue_task() }, None);
        m.create("any", queue_task(), None);
        let signalled = |m: &mut Machine| {
            m.run(put("mail", QueueSettings::default()));
            match &m.effects[..] {
                [Effect::QueueReady { selectors: wanted, .. }] => wanted.clone(),
                effects => panic!("{effects:?}"),
            }
        };
        assert_eq!(signalled(&mut m), Vec::<Labels>::new(), "nothing waits");
        m.trigger("picky");
        assert_eq!(signalled(&mut m), [gpu()]);
        m.trigger("any");
        assert_eq!(signalled(&mut m), Vec::<Labels>::new());
    }

    #[test]
    fn claim_returns_a_retry_delay_only_if_more_runs_wait() {
        for (runs, expected) in [(1, None), (2, Some(Millis(1000)))] {
            let mut m = Machine::new();
            m.create("a", queue_task(), None);
            m.run(put("mail", QueueSettings { rate: Some("1/s".parse().unwrap()), ..QueueSettings::default() }));
            for _ in 0..runs {
                m.trigger("a");
            }
            let retry_in = [1, 0].map(|count| match m.run(Command::Claim(Box::new(claim_of("w", None, 9)))) {
                Reply::Claimed(claiming) if claiming.runs.len() == count => claiming.again_in,
                reply => panic!("{reply:?}"),
            });
            assert_eq!(retry_in, [expected; 2], "{runs} runs");
        }
    }

    #[test]
    fn new_run_does_not_overtake_runs_that_are_not_prefetched() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        let mut runs: Vec<RunId> = (0..PREFETCH_RUNS + 4).map(|_| m.trigger("a")).collect();
        assert_eq!(m.claim(claim_of("w", None, 10)).len(), 10);
        runs.push(m.trigger("a"));
        let claimed: Vec<RunId> = m.claim(claim_of("w", None, 99)).iter().map(|claimed| claimed.run).collect();
        assert_eq!(claimed, runs[10..]);
    }
}
