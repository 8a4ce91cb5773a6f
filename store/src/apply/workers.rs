//! Workers: a row for each that has claimed, so that it can be seen, and can ask for a claim's answer again.

use std::collections::BTreeMap;

use campanile_model::codec::Later;
use campanile_model::{
    AboutWorker, ClaimRow, Claimed, Code, Level, Millis, Partition, Reply, WorkerName, WorkerOrder, WorkerState,
    limits, read_node_worker,
};
use campanile_seam::{bound, sometimes};

use super::context::{Answer, Apply, Stop, reject};
use crate::effect::Effect;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::keys::{self, Beside};
use crate::tables;

/// A worker is written down as heard so often, whatever it does.
const HEARD_EVERY: Millis = Millis::from_secs(5);

impl Apply<'_> {
    fn worker_key(&self, worker: &WorkerName) -> Vec<u8> {
        keys::beside_named(self.partition, Beside::Worker, &worker.namespace, &worker.name)
    }

    /// The worker's row, heard now. The caller writes it.
    pub fn hear(&mut self, worker: &WorkerName) -> Answer<WorkerState> {
        let known = tables::worker(&self.read(), &self.worker_key(worker))?;
        self.heard(worker, known)
    }

    /// The same, where its row has been read.
    fn heard(&mut self, worker: &WorkerName, known: Option<WorkerState>) -> Answer<WorkerState> {
        if let Some(known) = known {
            return Ok(WorkerState { heard_at: self.time, ..known });
        }
        let there_are = self.cached.workers.entry(worker.namespace.clone()).or_default();
        if *there_are >= limits::WORKERS {
            return reject(Code::QuotaExceeded, format!("{there_are} workers are remembered already"));
        }
        *there_are += 1;
        Ok(WorkerState {
            since: self.time,
            heard_at: self.time,
            about: Default::default(),
            order: WorkerOrder::default(),
            claims: Vec::new(),
            next_claim: 0,
            lost_after: Later(None),
            weak_after: Later(None),
            other_queues: Later(None),
        })
    }

    /// Writes into a worker's row what it says of itself, and how long it may be silent that claims from these queues. It may ask
    /// for each of its queues by itself: so those that it named lately count as well.
    pub fn take_in(&self, worker: &WorkerName, row: &mut WorkerState, (about, claimed): (&AboutWorker, &[String])) {
        let mut others = row.other_queues.take().map_or_else(Vec::new, |others| *others);
        // A node always names all of them.
        let names_some = !about.queues.is_empty() && read_node_worker(&worker.name).is_none();
        if names_some && self.cached.globals.level >= Level::ACCOUNTS {
            let until = self.time.saturating_add(limits::WORKER_LOST_AFTER);
            let is_known = |queue: &String| about.queues.contains(queue) || others.iter().any(|(it, _)| it == queue);
            let left: Vec<_> = row.about.queues.iter().filter(|queue| !is_known(queue)).cloned().collect();
            others.extend(left.into_iter().map(|queue| (queue, until)));
            others.retain(|(queue, until)| *until > self.time && !about.queues.contains(queue));
            others.drain(..others.len().saturating_sub(limits::CLAIM_QUEUES));
        } else {
            others.clear();
        }
        // Most say what they said before.
        if row.about != *about {
            row.about = about.clone();
        }
        if !claimed.is_empty() {
            let queues = claimed.iter().chain(others.iter().map(|(queue, _)| queue));
            (row.lost_after, row.weak_after) = self.shortest_silence(&worker.namespace, queues);
        }
        if !others.is_empty() {
            row.about.queues.extend(others.iter().map(|(queue, _)| queue.clone()));
            let (lost_after, weak_after) = (row.lost_after(), row.weak_after());
            (row.lost_after, row.weak_after) = (Later(Some(Box::new(lost_after))), Later(Some(Box::new(weak_after))));
            row.other_queues = Later(Some(Box::new(others)));
        }
    }

    /// Whether the worker is weak and has runs all the same: it gets little more until it has been heard again.
    pub fn is_overdue(&self, worker: &WorkerName) -> StoreResult<bool> {
        let key = self.worker_key(worker);
        let known = tables::worker(&self.read(), &key)?;
        let is_weak = |row: &WorkerState| self.cached.globals.level >= Level::COMMANDS && row.is_weak(self.time);
        let Some(row) = known.filter(is_weak) else { return Ok(false) };
        for place in 0..row.claims.len() {
            let Some(claim) = tables::claim(&self.read(), &key, place as u8)? else { continue };
            for (run, token) in claim.runs {
                let run = tables::live_run(&self.read(), run)?;
                if run.is_some_and(|run| run.token == token && run.lease().is_some()) {
                    sometimes!(WeakWorkerClaimed);
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    pub fn put_worker(&mut self, worker: &WorkerName, row: &WorkerState) {
        let key = self.worker_key(worker);
        tables::put_worker(self.overlay, key, row);
    }

    /// The worker is heard by something that changes nothing else of it.
    pub fn note_worker(&mut self, worker: &WorkerName) -> Answer<()> {
        let known = tables::worker(&self.read(), &self.worker_key(worker))?;
        // One that is weak after a short silence already, more often.
        let again_at =
            |known: WorkerState| known.heard_at.saturating_add(HEARD_EVERY.min(Millis(known.weak_after().0 / 3)));
        if known.is_none_or(|known| again_at(known) <= self.time) {
            let row = self.hear(worker)?;
            self.put_worker(worker, &row);
        }
        Ok(())
    }

    /// The runs that the worker got by this claim, if it has an id and is remembered.
    pub fn recall_claim(&self, worker: &WorkerName, row: &WorkerState, id: &str) -> StoreResult<Option<ClaimRow>> {
        let place = place_of(row, id);
        place.map_or(Ok(None), |place| tables::claim(&self.read(), &self.worker_key(worker), place as u8))
    }

    /// Remembers a claim in the place of the oldest, or of the one of the same name. One without an id is never asked for again;
    /// but whoever has runs by it may be overdue with them.
    pub fn remember_claim(&mut self, worker: &WorkerName, row: &mut WorkerState, id: &str, runs: &[Claimed]) {
        let place = place_of(row, id).unwrap_or_else(|| {
            let place = usize::from(row.next_claim);
            row.next_claim = ((place + 1) % limits::CLAIMS_REMEMBERED) as u8;
            if place == row.claims.len() {
                row.claims.push(id.to_owned())
            } else {
                row.claims[place] = id.to_owned()
            }
            place
        });
        let runs = runs.iter().map(|claimed| (claimed.run, claimed.token)).collect();
        let key = self.worker_key(worker);
        let since = Later((self.cached.globals.level >= Level::ACCOUNTS).then(|| Box::new(self.time)));
        tables::put_claim(self.overlay, &key, place as u8, &ClaimRow { runs, since });
    }

    pub fn hear_workers(&mut self, workers: &[(WorkerName, AboutWorker)]) -> Answer {
        let keys: Vec<Vec<u8>> = workers.iter().map(|(worker, _)| self.worker_key(worker)).collect();
        let rows = tables::workers(self.base, &keys)?;
        let mut done = 0;
        for ((worker, about), (key, row)) in workers.iter().zip(keys.into_iter().zip(rows)) {
            // Its namespace may have gone, or be full: nobody waits for an answer.
            if self.check_open(&worker.namespace).is_err() {
                continue;
            }
            let known = tables::worker_over(self.overlay, row, &key)?;
            match self.heard(worker, known) {
                Ok(mut row) => {
                    self.take_in(worker, &mut row, (about, &about.queues));
                    tables::put_worker(self.overlay, key, &row);
                }
                Err(Stop::Rejected(_)) => continue,
                Err(failed) => return Err(failed),
            }
            done += 1;
        }
        Ok(Reply::Lines { done })
    }

    pub fn order_worker(&mut self, worker: &WorkerName, order: WorkerOrder) -> Answer {
        self.check_namespace(&worker.namespace)?;
        let Some(known) = tables::worker(&self.read(), &self.worker_key(worker))? else {
            return reject(Code::WorkerNotFound, format!("no worker {:?} was heard in the last day", worker.name));
        };
        if known.order != order {
            self.put_worker(worker, &WorkerState { order, ..known });
            self.emit(Effect::WorkerOrdered { worker: worker.clone() });
        }
        Ok(Reply::Done)
    }

    pub fn forget_workers(&mut self, workers: &[WorkerName]) -> Answer {
        let mut done = 0;
        for worker in workers {
            let key = self.worker_key(worker);
            let row = tables::worker(&self.read(), &key)?;
            if row.is_some_and(|row| {
                row.heard_at.saturating_add(bound!(WorkerForgotten, limits::WORKER_FORGOTTEN_AFTER)) <= self.time
            }) {
                sometimes!(WorkerWent);
                self.forget_worker(&worker.namespace, key);
                done += 1;
            }
        }
        Ok(Reply::Lines { done })
    }

    fn forget_worker(&mut self, namespace: &str, key: Vec<u8>) {
        for number in 0..limits::CLAIMS_REMEMBERED as u8 {
            self.overlay.delete(keys::NAMES, keys::claim(&key, number));
        }
        tables::delete_worker(self.overlay, key);
        if let Some(count) = self.cached.workers.get_mut(namespace) {
            *count -= 1;
        }
    }

    /// Forgets workers of a namespace that goes, at most so many. Whether none is left.
    pub fn forget_all_workers(&mut self, namespace: &str, max: u32) -> StoreResult<bool> {
        let prefix = keys::beside_named(self.partition, Beside::Worker, namespace, "");
        let found: Vec<Vec<u8>> = {
            let read = self.read();
            let rows = tables::beside(&read, &prefix).take(max as usize);
            rows.map(|row| row.map(|(key, _)| key)).collect::<Result<_, _>>()?
        };
        found.into_iter().for_each(|key| self.forget_worker(namespace, key));
        Ok(self.cached.workers.get(namespace).is_none_or(|count| *count == 0))
    }
}

/// Where the claim with this id is remembered. Without one, none is the same as another.
fn place_of(row: &WorkerState, id: &str) -> Option<usize> {
    row.claims.iter().position(|known| known == id).filter(|_| !id.is_empty())
}

/// How many workers each namespace has.
pub(super) fn count(read: &dyn Read, partition: Partition) -> StoreResult<BTreeMap<String, u64>> {
    let mut counts = BTreeMap::new();
    for row in tables::beside(read, &keys::beside(partition, Beside::Worker)) {
        let (key, _) = row?;
        let corrupt = || crate::StoreError::Corrupt(format!("key {key:02x?} in family names"));
        let (namespace, _) = keys::read_beside(&key).ok_or_else(corrupt)?;
        *counts.entry(namespace.to_owned()).or_default() += 1;
    }
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::super::testing::*;
    use crate::keys::{self, Beside};
    use crate::tables;

    fn row(m: &Machine) -> WorkerState {
        m.view().worker(&worker("w")).unwrap().expect("it is known")
    }

    fn put_queue(lost_after: Option<u64>) -> Command {
        let settings = QueueSettings { lost_after: lost_after.map(Millis::from_secs), ..QueueSettings::default() };
        Command::PutQueue { namespace: "default".into(), queue: "mail".into(), settings }
    }

    #[test]
    fn the_last_claims_of_a_worker_are_remembered() {
        let mut m = Machine::new();
        m.create("a", for_workers(), None);
        let runs: Vec<RunId> = (0..limits::CLAIMS_REMEMBERED + 2).map(|_| m.trigger("a")).collect();
        let mut claim = |id: usize| m.claim(claim_of("w", Some(&id.to_string()), 1));
        let claimed: Vec<_> = (0..=limits::CLAIMS_REMEMBERED).map(&mut claim).collect();
        for (id, before) in claimed.iter().enumerate().skip(1) {
            assert_eq!(claim(id), *before, "{id}");
        }
        assert_eq!(claim(0)[0].run, runs[limits::CLAIMS_REMEMBERED + 1], "the oldest has made room");
    }

    #[test]
    fn what_a_worker_has_claimed_is_forgotten_with_it() {
        let mut m = Machine::new();
        m.create("a", for_workers(), None);
        m.trigger("a");
        m.claim(claim_of("w", Some("1"), 1));
        let claims = |m: &Machine| {
            let view = m.view();
            let rows = tables::beside(view.read(), &keys::beside(Partition::FIRST, Beside::Claim));
            rows.count()
        };
        assert_eq!(claims(&m), 1);
        m.now = at(86_400);
        assert_eq!(m.run(Command::ForgetWorkers { workers: vec![worker("w")] }), Reply::Lines { done: 1 });
        assert_eq!(claims(&m), 0);
    }

    #[test]
    fn what_another_worker_has_by_now_is_neither_given_again_nor_held_against_the_first() {
        let mut m = Machine::new();
        m.create("a", for_workers(), None);
        let run = m.trigger("a");
        let lost = m.claim(claim_of("w", Some("1"), 1))[0].token;
        m.now = at(6);
        assert!(m.attempt(run, lost, AttemptAction::Return), "it was never begun");
        let token = m.claim(claim_of("x", None, 1))[0].token;
        m.beat("x", (run, token), None);
        let before = m.get_run(run);
        assert!(m.claim(claim_of("w", Some("1"), 1)).is_empty());
        assert_eq!(m.get_run(run), before);
        for _ in 0..3 {
            m.trigger("a");
        }
        m.now = at(60);
        assert_eq!(m.claim(claim_of("w", Some("2"), 3)).len(), 3, "it was silent, but has nothing");
    }

    #[test]
    fn a_worker_is_written_down_now_and_then() {
        for (lost_after, every) in [(None, 5), (Some(8), 2)] {
            let mut m = Machine::new();
            m.run(put_queue(lost_after));
            m.claim(claim_of("w", None, 1));
            let heard = [every - 1, every, 2 * every - 1, 2 * every].map(|secs| {
                m.now = at(secs);
                m.run(Command::Beat(Box::new(Beat { worker: worker("w"), lines: Vec::new() })));
                row(&m).heard_at
            });
            assert_eq!(heard, [at(0), at(every), at(every), at(2 * every)]);
        }
    }

    #[test]
    fn until_all_members_know_better_a_silent_worker_gets_as_much_as_others() {
        for (level, runs) in [(Level::FLOW, 3), (Level::COMMANDS, 1)] {
            let mut m = Machine::at_level(level).with_node();
            m.create("a", for_workers(), None);
            for _ in 0..5 {
                m.trigger("a");
            }
            m.claim(claim_of("w", Some("1"), 2));
            m.now = at(45);
            assert_eq!(m.claim(claim_of("w", Some("2"), 3)).len(), runs, "{level}");
        }
    }

    #[test]
    fn a_queue_says_when_a_silent_worker_is_weak() {
        let settings = |lost_after: Option<u64>, weak_after: Option<u64>| {
            let [lost_after, weak_after] = [lost_after, weak_after].map(|secs| secs.map(Millis::from_secs));
            QueueSettings { lost_after, weak_after, ..QueueSettings::default() }
        };
        let put =
            |queue: &str, settings| Command::PutQueue { namespace: "default".into(), queue: queue.into(), settings };
        let mut m = Machine::new();
        m.run(put("mail", settings(None, Some(6))));
        m.run(put("post", settings(Some(4), None)));
        m.run(put("slow", settings(None, None)));
        let cases: [(&[&str], u64, u64); 3] =
            [(&["mail"], 60, 6), (&["slow"], 60, 45), (&["slow", "mail", "post"], 4, 3)];
        for (queues, lost, weak) in cases {
            let queues = queues.iter().map(|queue| (*queue).to_owned()).collect();
            m.claim(Claim { queues, ..claim_of("w", None, 1) });
            let row = row(&m);
            let expected = (Millis::from_secs(lost), Millis::from_secs(weak));
            assert_eq!((row.lost_after(), row.weak_after()), expected);
        }
        // It is written down often enough not to be weak meanwhile.
        m.claim(claim_of("w", None, 1));
        for secs in [1, 2, 3] {
            m.now = at(secs);
            m.run(Command::Beat(Box::new(Beat { worker: worker("w"), lines: Vec::new() })));
            assert_eq!(row(&m).heard_at, at(secs / 2 * 2));
        }
        assert_eq!([7, 8].map(|secs| row(&m).is_weak(at(secs))), [false, true]);
        assert_eq!(put("mail", settings(Some(9), Some(6))).since(), Level::PATIENCE, "older builds cannot read it");
    }

    #[test]
    fn a_worker_that_says_no_queues_may_be_silent_as_long_as_before() {
        let mut m = Machine::new();
        m.run(put_queue(Some(8)));
        m.claim(claim_of("w", None, 1));
        // What it said before counts for a minute.
        for (secs, queues, lost_after) in
            [(0, vec![], 8), (0, vec!["mail"], 8), (1, vec!["post"], 8), (61, vec!["post"], 60)]
        {
            m.now = at(secs);
            let queues = queues.into_iter().map(str::to_owned).collect();
            let about = AboutWorker { queues, ..AboutWorker::default() };
            assert_eq!(m.run(Command::HearWorkers { workers: vec![(worker("w"), about)] }), Reply::Lines { done: 1 });
            assert_eq!(row(&m).lost_after(), Millis::from_secs(lost_after));
        }
    }

    #[test]
    fn a_namespace_remembers_so_many_workers_and_no_more() {
        let mut m = Machine::new();
        m.run(put_queue(None));
        let hear = |names: std::ops::Range<u64>| {
            let workers = names.map(|number| (worker(&format!("w{number}")), AboutWorker::default()));
            Command::HearWorkers { workers: workers.collect() }
        };
        let all = limits::WORKERS;
        assert_eq!(m.run(hear(0..all)), Reply::Lines { done: all as u32 });
        assert_eq!(m.run(hear(all..all + 1)), Reply::Lines { done: 0 });
        let claim = || Command::Claim(Box::new(claim_of("new", None, 1)));
        assert_eq!(code(&m.run(claim())), Some(Code::QuotaExceeded));
        assert_eq!(code(&m.run(Command::Claim(Box::new(claim_of("w0", None, 1))))), None, "it is known");
        let forget = || Command::ForgetWorkers { workers: vec![worker("w1"), worker("none")] };
        m.now = at(86_399);
        assert_eq!(m.run(forget()), Reply::Lines { done: 0 });
        m.now = at(86_400);
        assert_eq!(m.run(forget()), Reply::Lines { done: 1 });
        assert_eq!(code(&m.run(claim())), None, "there is room again");
    }

    #[test]
    fn a_worker_may_be_silent_as_long_as_the_strictest_of_its_queues_says() {
        let mut m = Machine::new();
        for (queue, lost_after) in [("mail", Some(20)), ("post", Some(8)), ("slow", None)] {
            let settings = QueueSettings { lost_after: lost_after.map(Millis::from_secs), ..QueueSettings::default() };
            m.run(Command::PutQueue { namespace: "default".into(), queue: queue.into(), settings });
        }
        let cases: [(&[&str], u64); 4] =
            [(&["mail"], 20), (&["mail", "post"], 8), (&["slow"], 60), (&["slow", "mail"], 20)];
        for (queues, lost_after) in cases {
            let claimed_from = queues.iter().map(|queue| (*queue).to_owned()).collect();
            m.claim(Claim { queues: claimed_from, ..claim_of("w", None, 1) });
            assert_eq!(row(&m).lost_after(), Millis::from_secs(lost_after), "{queues:?}");
        }
    }

    #[test]
    fn an_order_is_told_once() {
        let mut m = Machine::new();
        m.run(put_queue(None));
        m.claim(claim_of("w", None, 1));
        let told = [WorkerOrder::Pause, WorkerOrder::Pause, WorkerOrder::Work].map(|order| {
            assert_eq!(m.run(Command::OrderWorker { worker: worker("w"), order }), Reply::Done);
            m.effects.len()
        });
        assert_eq!(told, [1, 0, 1]);
    }

    #[test]
    fn who_is_heard_in_no_namespace_holds_up_nobody() {
        let mut m = Machine::new();
        let elsewhere = WorkerName { namespace: "other".into(), name: "w".into() };
        let workers = [elsewhere, worker("w")].map(|worker| (worker, AboutWorker::default()));
        assert_eq!(m.run(Command::HearWorkers { workers: workers.into() }), Reply::Lines { done: 1 });
        assert_eq!(row(&m).heard_at, at(0));
    }
}
