//! Reading: one consistent state at a known log index, for as long as the reader likes.

#[cfg(madsim)]
mod census;
mod history;
#[cfg(any(test, madsim))]
mod integrity;
mod lists;
mod wear;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::{
    AccessToken, Bell, CompleteLine, Completing, Counts, IdempotencyRow, Json, Level, Line, LogPlace, Namespace,
    NodeState, Partition, Queue, Role, Run, RunId, Secret, ShardTable, TaskId, TaskName, TaskSpec, TaskState, Timer,
    Timestamp, WorkerName, WorkerState, limits, read_own_queue,
};

#[cfg(madsim)]
pub use census::{Census, TaskRows};
pub use history::{LedgerLine, LedgerQuery, RunQuery};
pub use lists::{AuditQuery, DeadQuery, Page, TaskQuery, WorkerQuery};
pub use wear::Bookmark;

use crate::database::Database;
use crate::digest::{self, Digest};
use crate::engine::Read;
use crate::error::StoreResult;
use crate::keys::{self, Beside, Left, TimerKey};
use crate::tables::{self, Globals, TimerRow};
use crate::watched::Watched;
use crate::{lookups, repeated};

/// A task, and which of its versions.
type Version = (TaskId, u32);
/// Definitions, and the last of them if there are more.
type SpecPage = (Vec<(Version, TaskSpec)>, Option<Version>);

/// A state. Clones are the same state.
#[derive(Clone)]
pub struct View {
    inner: Arc<Inner>,
}

struct Inner {
    read: Arc<dyn Read>,
    database: Arc<Database>,
    index: u64,
    globals: Globals,
    /// No run below this one is live in this state.
    live_floor: RunId,
    known: Mutex<Known>,
}

/// Rows that nearly every request reads, once one has, by key. Only those that are there: anybody may ask for others.
#[derive(Default)]
struct Known {
    namespaces: BTreeMap<Vec<u8>, Namespace>,
    queues: BTreeMap<Vec<u8>, Queue>,
    tokens: BTreeMap<Vec<u8>, AccessToken>,
}

impl View {
    /// The current state of the database. The caller sees to it that nothing is written meanwhile.
    pub(crate) fn new(database: &Arc<Database>, index: u64, globals: Globals) -> Self {
        // The floor first: one found by a later state must not be taken for this one's.
        let live_floor = RunId(database.live_floor.load(Ordering::Acquire));
        let read = Arc::new(Watched { read: database.engine().snapshot(), failures: database.failed_reads.clone() });
        let (database, known) = (database.clone(), Mutex::default());
        Self { inner: Arc::new(Inner { read, database, index, globals, live_floor, known }) }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.inner.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A row that is read once.
    fn once<T: Clone>(
        &self,
        of: impl Fn(&mut Known) -> &mut BTreeMap<Vec<u8>, T>,
        key: Vec<u8>,
        read: impl FnOnce(&dyn Read, &[u8]) -> StoreResult<Option<T>>,
    ) -> StoreResult<Option<T>> {
        if let Some(row) = of(&mut self.known()).get(&key) {
            return Ok(Some(row.clone()));
        }
        let row = read(self.read(), &key)?;
        if let Some(row) = &row {
            of(&mut self.known()).insert(key, row.clone());
        }
        Ok(row)
    }

    pub(crate) fn read(&self) -> &dyn Read {
        self.inner.read.as_ref()
    }

    pub fn partition(&self) -> Partition {
        self.inner.database.partition
    }

    /// The feature level that counts in this state.
    pub fn level(&self) -> Level {
        self.inner.globals.level
    }

    /// Index of the last entry applied; 0 if there was none.
    pub fn index(&self) -> u64 {
        self.inner.index
    }

    /// Time of the last entry applied; [`Timestamp::MIN`] if there was none.
    pub fn time(&self) -> Timestamp {
        self.inner.globals.time
    }

    /// The task of this name, which may be an id's text. Deleted ones are invisible.
    pub fn find_task(&self, name: &TaskName) -> StoreResult<Option<TaskState>> {
        tables::find_task(self.read(), self.partition(), name)
    }

    /// The task of this id, deleted ones included.
    pub fn task(&self, id: TaskId) -> StoreResult<Option<TaskState>> {
        tables::task(self.read(), id)
    }

    /// The tasks of these ids, in their order: cheaper than one after the other.
    pub fn tasks(&self, ids: &[TaskId]) -> StoreResult<Vec<Option<TaskState>>> {
        tables::tasks(self.read(), ids)
    }

    pub fn spec(&self, id: TaskId, version: u32) -> StoreResult<Option<TaskSpec>> {
        tables::spec(self.read(), id, version)
    }

    /// These versions of tasks, in their order.
    pub fn specs(&self, versions: &[(TaskId, u32)]) -> StoreResult<Vec<Option<TaskSpec>>> {
        tables::specs(self.read(), versions)
    }

    /// The next versions of all tasks behind this one, in the order of their ids, and the last of them if there are more: at most so
    /// many, and fewer where they are large.
    pub fn all_specs(&self, after: Option<Version>, max: usize) -> StoreResult<SpecPage> {
        let after = after.map(|(id, version)| keys::version(id, version));
        let lower = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let (mut page, mut bytes) = (Vec::new(), 0);
        for row in self.read().scan(keys::SPECS, lower, Bound::Unbounded, false) {
            let (key, spec) = row?;
            let version = keys::read_version(&key).ok_or_else(|| tables::bad_key(keys::SPECS, &key))?;
            page.push((version, tables::decode(&spec)?));
            bytes += spec.len();
            if page.len() == max || bytes >= limits::PAGE_BYTES {
                return Ok((page, Some(version)));
            }
        }
        Ok((page, None))
    }

    /// The run, live or finished.
    pub fn run(&self, id: RunId) -> StoreResult<Option<Run>> {
        lookups::run(self.read(), id)
    }

    /// The newest `max` live runs of a task, in log order.
    pub fn live_runs_of(&self, task: &TaskState, max: usize) -> StoreResult<Vec<RunId>> {
        lookups::live_runs_of(self.read(), task, max)
    }

    /// The task whose limits hold for a run, and the version that the run was fired under, if the task has been updated
    /// since.
    pub fn updated_task_of(&self, run: &Run) -> StoreResult<Option<(TaskState, u32)>> {
        let (id, version) = lookups::definition_of(self.read(), run, self.level())?;
        Ok(self.task(id)?.filter(|task| task.version != version).map(|task| (task, version)))
    }

    /// The payload that a run of this definition passes on to its successors.
    pub fn original_payload(&self, run: &Run, spec: &TaskSpec) -> StoreResult<Option<Json>> {
        lookups::original_payload(self.read(), run, spec, self.level())
    }

    /// Those of these runs that are live.
    pub fn live_among(&self, runs: &[RunId]) -> StoreResult<Vec<Run>> {
        Ok(tables::live_runs(self.read(), runs)?.into_iter().flatten().collect())
    }

    /// Unfinished runs after `after`, in log order.
    pub fn live_runs(&self, after: Option<RunId>, max: usize) -> StoreResult<Vec<Run>> {
        let floor = self.inner.live_floor;
        // Runs end about as they began, so below the first live one lie the remains of all those before it. A reader that
        // has waded through them tells the others where to begin.
        let from_start = after.is_none_or(|after| after < floor);
        let (floor_key, after_key) = (keys::run(floor), after.map(keys::run));
        let lower = match &after_key {
            Some(after) if !from_start => Bound::Excluded(after.as_slice()),
            _ => Bound::Included(floor_key.as_slice()),
        };
        let runs: Vec<Run> = self
            .read()
            .scan(keys::LIVE, lower, Bound::Unbounded, false)
            .take(max)
            .map(|row| tables::decode(&row?.1))
            .collect::<StoreResult<_>>()?;
        if from_start && max > 0 {
            let first =
                runs.first().map_or(RunId::at(LogPlace::new(self.partition(), self.index() + 1, 0)), |run| run.id);
            self.inner.database.live_floor.fetch_max(first.0, Ordering::AcqRel);
        }
        Ok(runs)
    }

    /// All runs after this one, live and finished, in log order.
    pub fn runs_after(&self, run: RunId) -> StoreResult<Vec<Run>> {
        let after = keys::run(run);
        let rows = |family| self.read().scan(family, Bound::Excluded(after.as_slice()), Bound::Unbounded, false);
        let mut runs = Vec::new();
        for row in rows(keys::LIVE).chain(rows(keys::RUNS)) {
            let (key, run) = row?;
            // What a run left lies behind it.
            if key.len() == after.len() {
                runs.push(tables::decode::<Run>(&run)?);
            }
        }
        runs.sort_unstable_by_key(|run| run.id);
        Ok(runs)
    }

    /// Rows of the time index after `after` and before `until`, in key order. Stale ones are among them.
    pub fn timers(&self, after: Option<TimerKey>, until: Timestamp, max: usize) -> StoreResult<Vec<TimerRow>> {
        let trimmed = keys::instant_in(self.partition(), self.timers_trimmed_until()).to_vec();
        let after = after.map(keys::timer);
        let lower = match &after {
            Some(after) if *after >= trimmed => Bound::Excluded(after.as_slice()),
            _ => Bound::Included(trimmed.as_slice()),
        };
        let upper = keys::instant_in(self.partition(), until);
        let rows = self.read().scan(keys::TIME, lower, Bound::Excluded(&upper), false);
        rows.take(max).map(|row| tables::read_timer(row?)).collect()
    }

    /// Whether the row's task, if it is one's, or its run still waits for it.
    pub fn is_pending(&self, row: &TimerRow, task: Option<&TaskState>) -> StoreResult<bool> {
        Ok(match row.key.timer {
            Timer::Task(_) => task.is_some_and(|state| {
                let is_current =
                    |timer: crate::TaskTimer| state.version == timer.version && state.next == Some(timer.next);
                // A held one-shot gets a new row when it is resumed.
                row.task.is_some_and(is_current) && !state.is_held(self.level())
            }),
            Timer::Retry(run) => match self.run(run)?.filter(|run| Some(run.token) == row.token) {
                Some(run) => {
                    run.retry_at == Some(row.key.wake_at)
                        || run.given_up_at().is_some_and(|at| at <= row.key.wake_at)
                        || run.goes_on_by_itself()
                        || self.wakes_line(&run, row.key.wake_at)?
                }
                None => false,
            },
            Timer::Leases(_) => {
                let runs = self.live_among(&self.leases_ending(row.key)?)?;
                runs.iter().filter_map(Run::lease).any(|lease| lease.until == row.key.wake_at)
            }
            // An expired task that is still there is waiting for its runs; it is armed again when it is looked at.
            Timer::Expire(_) => false,
        })
    }

    /// Timers before this instant have been decided and are gone.
    pub fn timers_trimmed_until(&self) -> Timestamp {
        self.inner.globals.timers_trimmed_until
    }

    pub fn nodes(&self) -> StoreResult<Vec<NodeState>> {
        tables::nodes(self.read())
    }

    pub fn shards(&self) -> StoreResult<ShardTable> {
        tables::shards(self.read(), self.partition())
    }

    pub fn idempotency(&self, namespace: &str, key: &str) -> StoreResult<Option<IdempotencyRow>> {
        tables::idempotency(self.read(), &keys::named(self.partition(), namespace, key))
    }

    /// The runs whose leases end with this timer; none if it has gone.
    pub fn leases_ending(&self, key: TimerKey) -> StoreResult<Vec<RunId>> {
        tables::leases_ending(self.read(), key)
    }

    pub fn queue(&self, namespace: &str, queue: &str) -> StoreResult<Option<Queue>> {
        let key = keys::beside_named(self.partition(), Beside::Queue, namespace, queue);
        self.once(|known| &mut known.queues, key, tables::queue)
    }

    /// What a claim finds in a queue: where it is what waits for one worker alone, the other's limits hold.
    pub fn claimed_queue(&self, namespace: &str, queue: &str) -> StoreResult<Option<Queue>> {
        let row = self.queue(namespace, queue)?;
        let (Some(_), Some((shared, _))) = (&row, read_own_queue(queue)) else { return Ok(row) };
        let shared = self.queue(namespace, shared)?;
        Ok(row.zip(shared).map(|(own, shared)| own.under(&shared)))
    }

    /// A namespace's queues by name, without what waits for one worker alone: see [`campanile_model::limits::QUEUES`].
    pub fn queues(&self, namespace: &str) -> StoreResult<BTreeMap<String, Queue>> {
        let prefix = keys::beside_named(self.partition(), Beside::Queue, namespace, "");
        let of_namespace = tables::queues(self.read(), &prefix)?.into_iter();
        let named = of_namespace.filter_map(|(key, queue)| Some((keys::read_beside(&key)?.1.to_owned(), queue)));
        Ok(named.filter(|(name, _)| read_own_queue(name).is_none()).collect())
    }

    /// The first queues of all, by namespace and name.
    pub fn first_queues(&self, max: usize) -> StoreResult<Vec<(String, String, Queue)>> {
        let rows = tables::beside(self.read(), &keys::beside(self.partition(), Beside::Queue));
        rows.take(max)
            .map(|row| {
                let (key, value) = row?;
                let (namespace, name) = keys::read_beside(&key).ok_or_else(|| tables::bad_key(keys::NAMES, &key))?;
                Ok((namespace.to_owned(), name.to_owned(), tables::decode(&value)?))
            })
            .collect()
    }

    /// The runs of a `concurrency` key.
    pub fn line(&self, namespace: &str, key: &str) -> StoreResult<Line> {
        tables::line(self.read(), &keys::beside_named(self.partition(), Beside::Line, namespace, key))
    }

    /// Who of each priority stands first in the line of a `concurrency` key, the most urgent first.
    pub fn first_in_line(&self, namespace: &str, key: &str) -> StoreResult<Vec<Run>> {
        self.first_of(&keys::beside_named(self.partition(), Beside::Line, namespace, key))
    }

    /// The same of those who have both of a run's keys, of `concurrency` and of `rate_limit`.
    pub fn first_with_both(&self, run: &Run) -> StoreResult<Vec<Run>> {
        let flow = run.flow.as_deref();
        let both = flow.and_then(|flow| Some((flow, flow.flow.concurrency.as_ref()?, flow.flow.rate.as_ref()?)));
        let Some((flow, place, time)) = both else { return Ok(Vec::new()) };
        self.first_of(&keys::line_of_both(self.partition(), &flow.namespace, &place.key, &time.key))
    }

    fn first_of(&self, line: &[u8]) -> StoreResult<Vec<Run>> {
        let mut after = keys::in_line_of(line);
        let end = keys::after_prefix(&after);
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut first = Vec::new();
        loop {
            let next = self.read().scan(keys::NAMES, Bound::Excluded(&after), upper, false).next().transpose()?;
            let Some((row, _)) = next else { return Ok(first) };
            let (priority, run) = keys::read_in_line(&row).ok_or_else(|| tables::bad_key(keys::NAMES, &row))?;
            first.push(tables::known_live_run(self.read(), run)?);
            // Behind all others of its priority.
            after = keys::in_line(line, (priority, RunId(u64::MAX)));
        }
    }

    /// The runs that wait for their times under a `rate_limit` key.
    pub fn paced_line(&self, namespace: &str, key: &str) -> StoreResult<Line> {
        tables::line(self.read(), &keys::paced_line(self.partition(), namespace, key))
    }

    /// Whether the run's line is woken then, by its timer.
    fn wakes_line(&self, run: &Run, at: Timestamp) -> StoreResult<bool> {
        let flow = run.flow.as_deref().filter(|_| run.is_slowed());
        let Some((flow, rate)) = flow.and_then(|flow| Some((flow, flow.flow.rate.as_ref()?))) else { return Ok(false) };
        let line = self.paced_line(&flow.namespace, &rate.key)?;
        Ok(line.bell.as_deref() == Some(&Bell { run: run.id, at }))
    }

    pub fn token(&self, name: &str) -> StoreResult<Option<AccessToken>> {
        let key = keys::beside_named(self.partition(), Beside::Token, "", name);
        self.once(|known| &mut known.tokens, key, tables::token)
    }

    pub fn secret(&self, namespace: &str, name: &str) -> StoreResult<Option<Secret>> {
        tables::secret(self.read(), &keys::beside_named(self.partition(), Beside::Secret, namespace, name))
    }

    /// One that somebody has made.
    pub fn role(&self, name: &str) -> StoreResult<Option<Role>> {
        tables::role(self.read(), &keys::beside_named(self.partition(), Beside::Role, "", name))
    }

    /// What replaced the secret of a token in the nodes' files.
    pub fn replacement(&self, name: &str) -> StoreResult<Option<campanile_model::Replacement>> {
        tables::replacement(self.read(), &keys::beside_named(self.partition(), Beside::Replacement, "", name))
    }

    pub fn worker(&self, worker: &WorkerName) -> StoreResult<Option<WorkerState>> {
        tables::worker(
            self.read(),
            &keys::beside_named(self.partition(), Beside::Worker, &worker.namespace, &worker.name),
        )
    }

    /// What a run left, if it is there still.
    pub fn left(&self, run: RunId, what: Left) -> StoreResult<Option<Json>> {
        tables::left(self.read(), run, what)
    }

    /// What the log would answer to a completion of this run, if it need not hear it: the worker does not have the attempt, and no token
    /// is given twice.
    pub fn told_before(&self, run: &Run, line: &CompleteLine) -> StoreResult<Option<Completing>> {
        if run.token == line.token && run.lease().is_some() {
            return Ok(None);
        }
        repeated::told_before(self.read(), run, line).map(Some)
    }

    pub fn namespace(&self, name: &str) -> StoreResult<Option<Namespace>> {
        let (partition, globals) = (self.partition(), &self.inner.globals);
        self.once(
            |known| &mut known.namespaces,
            name.into(),
            |read, _| tables::namespace(read, partition, globals, name),
        )
    }

    /// All namespaces by name: see [`campanile_model::limits::NAMESPACES`].
    pub fn namespaces(&self) -> StoreResult<BTreeMap<String, Namespace>> {
        tables::namespaces(self.read(), &self.inner.globals)
    }

    /// Of all namespaces together.
    pub fn counts(&self) -> StoreResult<Counts> {
        Ok(self.inner.globals.counts)
    }

    /// Hash of the whole state: equal on every node at one index. Reads every row.
    pub fn digest(&self) -> StoreResult<Digest> {
        digest::of(self.read())
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::*;

    use super::View;
    use crate::TimerKey;
    use crate::apply::testing::*;

    #[test]
    fn an_empty_state_reads_as_empty() {
        let m = Machine::unborn();
        let view = m.view();
        assert_eq!((view.index(), view.time()), (0, Timestamp::MIN));
        assert_eq!(m.store.mark().unwrap(), (0, None));
        assert!(view.shards().unwrap().shards.iter().all(|shard| shard.owner == NodeId(0)));
        assert!(view.timers(None, Timestamp::LAST, 9).unwrap().is_empty());
    }

    #[test]
    fn live_runs_are_found_past_those_that_ended() {
        let mut m = Machine::new();
        m.create("a", by_hand(), None);
        let runs: Vec<_> = (0..5).map(|_| m.trigger("a")).collect();
        let ids = |m: &Machine, after, max| {
            m.view().live_runs(after, max).unwrap().iter().map(|run| run.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(&m, None, 2), runs[..2]);
        assert_eq!(ids(&m, Some(runs[1]), 9), runs[2..]);
        assert_eq!(ids(&m, Some(runs[3]), 9), runs[4..], "which says nothing of those before");
        let before = m.view();
        for run in &runs[..3] {
            m.outcome(*run, Outcome::Succeeded);
        }
        assert_eq!(ids(&m, None, 9), runs[3..]);
        assert_eq!(ids(&m, Some(runs[0]), 9), runs[3..], "from below the first live one");
        assert_eq!(before.live_runs(None, 9).unwrap().len(), 5, "an older view finds what was live then");
        for run in &runs[3..] {
            m.outcome(*run, Outcome::Succeeded);
        }
        assert!(ids(&m, None, 9).is_empty());
        assert!(ids(&m, None, 0).is_empty());
        let late = m.trigger("a");
        assert_eq!(ids(&m, None, 9), [late]);
    }

    #[test]
    fn runs_come_in_log_order_whether_they_have_ended_or_not() {
        let mut m = Machine::new();
        m.create("a", for_workers(), None);
        let runs: Vec<_> = (0..4).map(|_| m.trigger("a")).collect();
        for claimed in m.claim(claim_of("w", None, 2)) {
            let output = Some(Json::from_value(&"sent".into()));
            m.complete("w", (claimed.run, claimed.token), Completion::Succeeded { output });
        }
        let after = |run| m.view().runs_after(run).unwrap().iter().map(|run| run.id).collect::<Vec<_>>();
        assert_eq!(after(RunId(0)), runs);
        assert_eq!(after(runs[0]), runs[1..]);
        assert_eq!(after(runs[2]), runs[3..]);
    }

    #[test]
    fn timers_come_in_order_and_in_pages() {
        let mut m = Machine::new();
        for secs in [90, 60, 60, 30] {
            m.create("", one_shot(secs), next(secs));
        }
        let rows = m.view().timers(None, at(90), 9).unwrap();
        let keys: Vec<TimerKey> = rows.iter().map(|row| row.key).collect();
        assert_eq!(keys.iter().map(|key| key.wake_at).collect::<Vec<_>>(), [at(30), at(60), at(60)]);
        assert!(keys.is_sorted());
        assert_eq!(m.view().timers(Some(keys[1]), at(90), 9).unwrap(), rows[2..]);
        let timer = rows[0].task.expect("a task's timer");
        assert_eq!((timer.version, timer.one_shot, timer.paused), (1, true, false));
    }

    #[test]
    fn a_view_is_that_of_its_index() {
        let mut m = Machine::new();
        let before = m.view();
        let id = m.create("a", by_hand(), None);
        assert_eq!(before.task(id).unwrap(), None);
        let index = m.index;
        assert_eq!((before.index(), m.view().index()), (index - 1, index));
        // What is applied and not committed is not there yet.
        let put = m.prepared_put("b", by_hand(), PutMode::Create, None);
        m.applier.apply(index + 1, &Entry { time: at(5), commands: vec![Command::PutTask(Box::new(put))] }).unwrap();
        assert!(m.applier.pending_bytes() > 0);
        assert_eq!(m.view().find_task(&named("b")).unwrap(), None);
        m.applier.commit(index + 2, b"mark").unwrap();
        assert!(m.view().find_task(&named("b")).unwrap().is_some());
        assert_eq!((m.view().index(), m.view().time()), (index + 2, at(5)));
        assert_eq!(m.store.mark().unwrap(), (index + 2, Some(b"mark".to_vec())));
    }

    #[test]
    fn what_was_read_before_is_that_of_the_same_view() {
        let mut m = Machine::new();
        let put = |paused| {
            let settings = QueueSettings { paused, ..QueueSettings::default() };
            Command::PutQueue { namespace: "default".into(), queue: "mail".into(), settings }
        };
        let is_paused = |view: &View| view.queue("default", "mail").unwrap().map(|queue| queue.settings.paused);
        let tasks = |view: &View| view.namespace("default").unwrap().unwrap().counts.tasks;
        let first = m.view();
        assert_eq!((is_paused(&first), tasks(&first)), (None, 0));
        m.run(put(false));
        let second = m.view();
        assert_eq!([is_paused(&second), is_paused(&second)], [Some(false); 2]);
        m.run(put(true));
        m.create("a", by_hand(), None);
        let last = m.view();
        assert_eq!([&first, &second, &last].map(is_paused), [None, Some(false), Some(true)]);
        assert_eq!([&first, &last].map(tasks), [0, 1]);
    }

    #[test]
    #[should_panic(expected = "has a writer already")]
    fn there_is_one_writer() {
        let m = Machine::new();
        m.store.applier();
    }
}
