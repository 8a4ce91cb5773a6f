//! The worker registry: one row for each worker, so that operators can list it and a repeated claim gets the same
//! reply.

use std::collections::BTreeMap;

use campanile_model::codec::{Marked, Trailing};
use campanile_model::{
    AboutWorker, ClaimRow, Code, LeasedRun, Millis, Reply, WorkerName, WorkerOrder, WorkerState, limits,
    parse_node_worker,
};
use campanile_seam::{knob, sometimes};

use crate::apply::context::{Apply, ApplyError, ApplyResult, reject};
use crate::effect::Effect;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::schema::{self, Subspace};

/// Heartbeats update a worker's last-seen time at most this often, unless its queues set a short `weak_after`.
const TOUCH_INTERVAL: Millis = Millis::from_secs(5);

impl Apply<'_> {
    /// Returns the worker's row marked as seen now, or a new row for an unknown worker. The caller writes it.
    pub fn touch_worker(&mut self, worker: &WorkerName) -> ApplyResult<WorkerState> {
        let stored = schema::worker(&self.read(), &schema::worker_key(&worker.namespace, &worker.name))?;
        self.touch_worker_row(worker, stored)
    }

    /// Like [`Self::touch_worker`], for a row that was already read.
    pub(super) fn touch_worker_row(
        &mut self,
        worker: &WorkerName,
        stored: Option<WorkerState>,
    ) -> ApplyResult<WorkerState> {
        if let Some(stored) = stored {
            return Ok(WorkerState { heard_at: self.time, ..stored });
        }
        let worker_count = self.cached.workers.entry(worker.namespace.clone()).or_default();
        if *worker_count >= limits::WORKERS {
            return reject(
                Code::QuotaExceeded,
                format!(
                    "the namespace already has the maximum of {worker_count} workers; reuse worker names, or wait \
                 until unused ones expire"
                ),
            );
        }
        *worker_count += 1;
        Ok(WorkerState {
            since: self.time,
            heard_at: self.time,
            about: Default::default(),
            order: WorkerOrder::default(),
            claims: Vec::new(),
            machine: Default::default(),
            next_claim: 0,
            spares_backups: Default::default(),
            lost_after: Trailing(None),
            weak_after: Trailing(None),
            other_queues: Trailing(None),
        })
    }

    /// Updates a worker's row with its self-description and with the timeouts of the queues that it claims from. A
    /// worker may claim from each of its queues separately, so queues that it named recently count as well.
    pub fn update_worker(&self, worker: &WorkerName, row: &mut WorkerState, about: &AboutWorker, claimed: &[String]) {
        // No claim of the agent that signed off is this late, so a worker that sends no reports has the name now.
        if row.signed_off_at().is_some_and(|at| self.time.since(at) > limits::WORKER_LOST_AFTER) {
            row.machine.0 = None;
        }
        let mut recent_queues = row.other_queues.take().map_or_else(Vec::new, |recent_queues| *recent_queues);
        // A node always names all its queues.
        let may_omit_queues = !about.queues.is_empty() && parse_node_worker(&worker.name).is_none();
        if may_omit_queues {
            let until = self.time.saturating_add(limits::WORKER_LOST_AFTER);
            let is_known = |queue: &String| {
                about.queues.contains(queue) || recent_queues.iter().any(|(recent, _)| recent == queue)
            };
            let omitted: Vec<_> = row.about.queues.iter().filter(|queue| !is_known(queue)).cloned().collect();
            recent_queues.extend(omitted.into_iter().map(|queue| (queue, until)));
            recent_queues.retain(|(queue, until)| *until > self.time && !about.queues.contains(queue));
            recent_queues.drain(..recent_queues.len().saturating_sub(limits::CLAIM_QUEUES));
        } else {
            recent_queues.clear();
        }
        // The description rarely changes, so avoid the clone.
        if row.about != *about {
            row.about = about.clone();
        }
        if !claimed.is_empty() {
            let queues = claimed.iter().chain(recent_queues.iter().map(|(queue, _)| queue));
            (row.lost_after, row.weak_after) = self.shortest_worker_timeouts(&worker.namespace, queues);
        }
        if !recent_queues.is_empty() {
            row.about.queues.extend(recent_queues.iter().map(|(queue, _)| queue.clone()));
            let lost_after = row.lost_after();
            let weak_after = row.weak_after();
            row.lost_after = Trailing(Some(Box::new(lost_after)));
            row.weak_after = Trailing(Some(Box::new(weak_after)));
            row.other_queues = Trailing(Some(Box::new(recent_queues)));
        }
    }

    /// Whether the worker is suspect (silent for `weak_after`) while it still holds leases. Its next claim gets at most
    /// one run.
    pub fn is_suspect_with_leases(&self, worker: &WorkerName) -> StoreResult<bool> {
        let key = schema::worker_key(&worker.namespace, &worker.name);
        let stored = schema::worker(&self.read(), &key)?;
        let Some(row) = stored.filter(|row| row.is_weak(self.time)) else { return Ok(false) };
        for slot in 0..row.claims.len() {
            let Some(claim) = schema::claim(&self.read(), &key, slot as u8)? else { continue };
            for (run, token) in claim.runs {
                let run = schema::live_run(&self.read(), run)?;
                if run.is_some_and(|run| run.token == token && run.lease().is_some()) {
                    sometimes!(SuspectWorkerClaimed);
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    pub fn put_worker(&mut self, worker: &WorkerName, row: &WorkerState) {
        let key = schema::worker_key(&worker.namespace, &worker.name);
        schema::put_worker(self.overlay, key, row);
    }

    /// Marks the worker as seen, but writes its row only if the stored time is old enough.
    pub fn touch_worker_if_stale(&mut self, worker: &WorkerName) -> ApplyResult<()> {
        let stored = schema::worker(&self.read(), &schema::worker_key(&worker.namespace, &worker.name))?;
        // Write more often if `weak_after` is short, so that an active worker never looks suspect.
        let refresh_at =
            |stored: WorkerState| stored.heard_at.saturating_add(TOUCH_INTERVAL.min(Millis(stored.weak_after().0 / 3)));
        if stored.is_none_or(|stored| refresh_at(stored) <= self.time) {
            let row = self.touch_worker(worker)?;
            self.put_worker(worker, &row);
        }
        Ok(())
    }

    /// Returns the stored claim with this id, if there is one.
    pub fn stored_claim(&self, worker: &WorkerName, row: &WorkerState, id: &str) -> StoreResult<Option<ClaimRow>> {
        let slot = claim_slot(row, id);
        slot.map_or(Ok(None), |slot| {
            schema::claim(&self.read(), &schema::worker_key(&worker.namespace, &worker.name), slot as u8)
        })
    }

    /// Stores a claim in place of the one with the same id, or else of the oldest. A claim without an id is never
    /// repeated, but is stored to find the leases of a suspect worker.
    pub fn store_claim(&mut self, worker: &WorkerName, row: &mut WorkerState, id: &str, runs: &[LeasedRun]) {
        let slot = claim_slot(row, id).unwrap_or_else(|| {
            let slot = usize::from(row.next_claim);
            row.next_claim = ((slot + 1) % limits::CLAIMS_REMEMBERED) as u8;
            if slot == row.claims.len() {
                row.claims.push(id.to_owned())
            } else {
                row.claims[slot] = id.to_owned()
            }
            slot
        });
        let runs = runs.iter().map(|claimed| (claimed.run, claimed.token)).collect();
        let key = schema::worker_key(&worker.namespace, &worker.name);
        let since = Trailing(Some(Box::new(self.time)));
        schema::put_claim(self.overlay, &key, slot as u8, &ClaimRow { runs, since });
    }

    pub fn hear_workers(&mut self, workers: &[(WorkerName, AboutWorker)]) -> ApplyResult {
        let keys: Vec<Vec<u8>> =
            workers.iter().map(|(worker, _)| schema::worker_key(&worker.namespace, &worker.name)).collect();
        let rows = schema::workers(self.base, &keys)?;
        let mut done = 0;
        for ((worker, about), (key, row)) in workers.iter().zip(keys.into_iter().zip(rows)) {
            // Skip a worker whose namespace is gone or full: no caller waits for a rejection.
            if self.check_namespace_open(&worker.namespace).is_err() {
                continue;
            }
            let stored = schema::overlaid_worker(self.overlay, row, &key)?;
            match self.touch_worker_row(worker, stored) {
                Ok(mut row) => {
                    self.update_worker(worker, &mut row, about, &about.queues);
                    schema::put_worker(self.overlay, key, &row);
                }
                Err(ApplyError::Rejected(_)) => continue,
                Err(failed) => return Err(failed),
            }
            done += 1;
        }
        Ok(Reply::Lines { done })
    }

    fn existing_worker(&self, worker: &WorkerName) -> ApplyResult<WorkerState> {
        self.check_namespace(&worker.namespace)?;
        match schema::worker(&self.read(), &schema::worker_key(&worker.namespace, &worker.name))? {
            Some(stored) => Ok(stored),
            None => reject(Code::WorkerNotFound, format!("no worker {:?} was seen in the last day", worker.name)),
        }
    }

    pub fn forget_worker(&mut self, worker: &WorkerName) -> ApplyResult {
        let is_up = parse_node_worker(&worker.name).and_then(|id| self.cached.nodes.get(&id)).is_some_and(|it| it.up);
        if !self.existing_worker(worker)?.is_gone(self.time) || is_up {
            let message =
                format!("worker {:?} is alive; stop it, and forget it once it is lost or signed off", worker.name);
            return reject(Code::InvalidField, message);
        }
        self.delete_worker(&worker.namespace, schema::worker_key(&worker.namespace, &worker.name));
        self.emit(Effect::WorkerModeChanged { worker: worker.clone() });
        Ok(Reply::Done)
    }

    pub fn order_worker(
        &mut self,
        worker: &WorkerName,
        order: WorkerOrder,
        spares_backups: Marked<bool>,
    ) -> ApplyResult {
        let stored = self.existing_worker(worker)?;
        if (stored.order, stored.spares_backups) != (order, spares_backups) {
            self.put_worker(worker, &WorkerState { order, spares_backups, ..stored });
            self.emit(Effect::WorkerModeChanged { worker: worker.clone() });
        }
        Ok(Reply::Done)
    }

    /// Deletes those of the listed workers that have not been seen for long enough, and replies with their number.
    pub fn forget_workers(&mut self, workers: &[WorkerName]) -> ApplyResult {
        let mut done = 0;
        for worker in workers {
            let key = schema::worker_key(&worker.namespace, &worker.name);
            let row = schema::worker(&self.read(), &key)?;
            if row.is_some_and(|row| {
                row.has_expired(knob!(WorkerForgotten, limits::WORKER_FORGOTTEN_AFTER), self.time, self.level())
            }) {
                sometimes!(WorkerRemoved);
                self.delete_worker(&worker.namespace, key);
                done += 1;
            }
        }
        Ok(Reply::Lines { done })
    }

    fn delete_worker(&mut self, namespace: &str, key: Vec<u8>) {
        for slot in 0..limits::CLAIMS_REMEMBERED as u8 {
            self.overlay.delete(schema::NAMES, schema::claim_key(&key, slot));
        }
        schema::delete_worker(self.overlay, key);
        if let Some(count) = self.cached.workers.get_mut(namespace) {
            *count -= 1;
        }
    }

    /// Deletes up to `max` workers of a namespace that is being deleted. Returns whether none is left.
    pub fn delete_namespace_workers(&mut self, namespace: &str, max: u32) -> StoreResult<bool> {
        let prefix = schema::worker_key(namespace, "");
        let worker_keys: Vec<Vec<u8>> = {
            let read = self.read();
            let rows = schema::scan_names(&read, &prefix).take(max as usize);
            rows.map(|row| row.map(|(key, _)| key)).collect::<Result<_, _>>()?
        };
        worker_keys.into_iter().for_each(|key| self.delete_worker(namespace, key));
        Ok(self.cached.workers.get(namespace).is_none_or(|count| *count == 0))
    }
}

/// Returns the slot of the stored claim with this id. An empty id matches nothing.
fn claim_slot(row: &WorkerState, id: &str) -> Option<usize> {
    row.claims.iter().position(|stored_id| stored_id == id).filter(|_| !id.is_empty())
}

/// Counts the workers of each namespace.
pub(crate) fn count_by_namespace(read: &dyn Read) -> StoreResult<BTreeMap<String, u64>> {
    let mut counts = BTreeMap::new();
    for row in schema::scan_names(read, &schema::subspace_prefix(Subspace::Worker)) {
        let (key, _) = row?;
        let corrupt = || crate::StoreError::Corrupt(format!("malformed key {key:02x?} in column family names"));
        let (namespace, _) = schema::parse_subspace_key(&key).ok_or_else(corrupt)?;
        *counts.entry(namespace.to_owned()).or_default() += 1;
    }
    Ok(counts)
}

#[cfg(test)]
mod tests {
    use crate::schema::Subspace;
    use campanile_model::*;

    use crate::apply::testing::*;
    use crate::schema;

    fn row(m: &Machine) -> WorkerState {
        m.view().worker(&worker("w")).unwrap().expect("the worker exists")
    }

    fn put_queue(lost_after: Option<u64>) -> Command {
        let settings = QueueSettings { lost_after: lost_after.map(Millis::from_secs), ..QueueSettings::default() };
        Command::PutQueue { namespace: "default".into(), queue: "mail".into(), settings }
    }

    #[test]
    fn the_last_claims_of_a_worker_are_remembered() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        let runs: Vec<RunId> = (0..limits::CLAIMS_REMEMBERED + 2).map(|_| m.trigger("a")).collect();
        let mut claim = |id: usize| m.claim(claim_of("w", Some(&id.to_string()), 1));
        let claimed: Vec<_> = (0..=limits::CLAIMS_REMEMBERED).map(&mut claim).collect();
        for (id, before) in claimed.iter().enumerate().skip(1) {
            assert_eq!(claim(id), *before, "{id}");
        }
        assert_eq!(claim(0)[0].run, runs[limits::CLAIMS_REMEMBERED + 1], "the oldest claim was evicted");
    }

    #[test]
    fn stored_claims_are_deleted_with_the_worker() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        m.trigger("a");
        m.claim(claim_of("w", Some("1"), 1));
        let claims = |m: &Machine| {
            let view = m.view();
            let rows = schema::scan_names(view.read(), &schema::subspace_prefix(Subspace::Claim));
            rows.count()
        };
        assert_eq!(claims(&m), 1);
        m.now = at(86_400);
        assert_eq!(m.run(Command::ForgetWorkers { workers: vec![worker("w")] }), Reply::Lines { done: 1 });
        assert_eq!(claims(&m), 0);
    }

    #[test]
    fn run_leased_to_another_worker_no_longer_counts_for_the_first() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        let run = m.trigger("a");
        let lost = m.claim(claim_of("w", Some("1"), 1))[0].token;
        m.now = at(6);
        assert!(m.attempt(run, lost, AttemptAction::Return), "the lease was never confirmed");
        let token = m.claim(claim_of("x", None, 1))[0].token;
        m.heartbeat("x", (run, token), None);
        let before = m.get_run(run);
        assert!(m.claim(claim_of("w", Some("1"), 1)).is_empty());
        assert_eq!(m.get_run(run), before);
        for _ in 0..3 {
            m.trigger("a");
        }
        m.now = at(60);
        assert_eq!(m.claim(claim_of("w", Some("2"), 3)).len(), 3, "the worker was silent, but holds no lease");
    }

    #[test]
    fn heartbeats_update_the_last_seen_time_at_intervals() {
        for (lost_after, every) in [(None, 5), (Some(8), 2)] {
            let mut m = Machine::new();
            m.run(put_queue(lost_after));
            m.claim(claim_of("w", None, 1));
            let last_seen = [every - 1, every, 2 * every - 1, 2 * every].map(|secs| {
                m.now = at(secs);
                m.run(Command::Beat(Box::new(Beat { worker: worker("w"), lines: Vec::new() })));
                row(&m).heard_at
            });
            assert_eq!(last_seen, [at(0), at(every), at(every), at(2 * every)]);
        }
    }

    #[test]
    fn claim_of_a_suspect_worker_gets_one_run() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        for _ in 0..5 {
            m.trigger("a");
        }
        m.claim(claim_of("w", Some("1"), 2));
        m.now = at(45);
        assert_eq!(m.claim(claim_of("w", Some("2"), 3)).len(), 1);
    }

    #[test]
    fn queue_settings_decide_when_a_silent_worker_is_suspect() {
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
        // The last-seen time is written often enough that an active worker never looks suspect.
        m.claim(claim_of("w", None, 1));
        for secs in [1, 2, 3] {
            m.now = at(secs);
            m.run(Command::Beat(Box::new(Beat { worker: worker("w"), lines: Vec::new() })));
            assert_eq!(row(&m).heard_at, at(secs / 2 * 2));
        }
        assert_eq!([7, 8].map(|secs| row(&m).is_weak(at(secs))), [false, true]);
    }

    #[test]
    fn worker_that_names_no_queues_keeps_its_timeout() {
        let mut m = Machine::new();
        m.run(put_queue(Some(8)));
        m.claim(claim_of("w", None, 1));
        // A queue that the worker named earlier counts for a minute.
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
    fn workers_per_namespace_are_limited() {
        let mut m = Machine::new();
        m.run(put_queue(None));
        let touch = |names: std::ops::Range<u64>| {
            let workers = names.map(|number| (worker(&format!("w{number}")), AboutWorker::default()));
            Command::HearWorkers { workers: workers.collect() }
        };
        let all = limits::WORKERS;
        assert_eq!(m.run(touch(0..all)), Reply::Lines { done: all as u32 });
        assert_eq!(m.run(touch(all..all + 1)), Reply::Lines { done: 0 });
        let claim = || Command::Claim(Box::new(claim_of("new", None, 1)));
        assert_eq!(code(&m.run(claim())), Some(Code::QuotaExceeded));
        assert_eq!(
            code(&m.run(Command::Claim(Box::new(claim_of("w0", None, 1))))),
            None,
            "an existing worker can still claim"
        );
        let expire = || Command::ForgetWorkers { workers: vec![worker("w1"), worker("none")] };
        m.now = at(86_399);
        assert_eq!(m.run(expire()), Reply::Lines { done: 0 });
        m.now = at(86_400);
        assert_eq!(m.run(expire()), Reply::Lines { done: 1 });
        assert_eq!(code(&m.run(claim())), None, "the namespace is below its limit again");
    }

    #[test]
    fn pause_outlasts_a_long_silence() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
        m.claim(claim_of("w", None, 1));
        let order = |order| Command::OrderWorker { worker: worker("w"), spares_backups: Default::default(), order };
        let expire = || Command::ForgetWorkers { workers: vec![worker("w")] };
        m.run(order(WorkerOrder::Pause));
        m.now = at(30 * 86_400);
        assert_eq!(m.run(expire()), Reply::Lines { done: 0 });
        assert_eq!(row(&m).order, WorkerOrder::Pause);
        m.run(order(WorkerOrder::Work));
        assert_eq!(m.run(expire()), Reply::Lines { done: 1 });
    }

    #[test]
    fn worker_gets_the_shortest_timeout_of_its_queues() {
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
    fn setting_the_same_mode_again_emits_no_effect() {
        let mut m = Machine::new();
        m.run(put_queue(None));
        m.claim(claim_of("w", None, 1));
        let effect_counts = [WorkerOrder::Pause, WorkerOrder::Pause, WorkerOrder::Work].map(|order| {
            assert_eq!(
                m.run(Command::OrderWorker { worker: worker("w"), spares_backups: Default::default(), order }),
                Reply::Done
            );
            m.effects.len()
        });
        assert_eq!(effect_counts, [1, 0, 1]);
    }

    #[test]
    fn worker_of_an_unknown_namespace_does_not_block_the_batch() {
        let mut m = Machine::new();
        let foreign_worker = WorkerName { namespace: "other".into(), name: "w".into() };
        let workers = [foreign_worker, worker("w")].map(|worker| (worker, AboutWorker::default()));
        assert_eq!(m.run(Command::HearWorkers { workers: workers.into() }), Reply::Lines { done: 1 });
        assert_eq!(row(&m).heard_at, at(0));
    }
}
