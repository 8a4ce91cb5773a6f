//! Read access to one consistent state at a known log index. A view stays valid for as long as it is held.

mod backfills;
mod backlog;
mod breakers;
mod calendars;
mod claimable;
mod erasure;
mod events;
mod history;
#[cfg(any(test, madsim))]
mod integrity;
mod jobs;
mod lists;
mod restore;
mod retention;
#[cfg(madsim)]
mod row_counts;
mod run_index;
mod run_sets;
mod scrub;
mod storage;
mod versions;
mod workflows;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use campanile_model::{
    AccessToken, CompleteItem, CompleteReply, Counts, IdempotencyRow, Json, Level, Namespace, NodeState, Queue, Role,
    Run, RunId, Secret, ShardTable, TaskId, TaskName, TaskSpec, TaskState, Timer, Timestamp, WaitQueue, WakeTimer,
    WorkerName, WorkerState, limits, parse_private_queue,
};

pub use claimable::Claimable;
pub use history::{LedgerQuery, LedgerRecord, RunQuery};
pub use lists::{AuditQuery, DeadLetterQuery, Page, TaskQuery, WorkerQuery};
pub use retention::{LedgerExcess, TrimCursor};
#[cfg(madsim)]
pub use row_counts::{RowCounts, TaskRows};
pub use run_index::RunFilter;
pub use run_sets::{Queues, RunScope};
pub use scrub::ScrubCursor;

use crate::database::Database;
use crate::digest::{self, Digest};
use crate::engine::Read;
use crate::error::StoreResult;
use crate::read_errors::ReportingRead;
use crate::schema::{self, Globals, RunBlob, Subspace, TimerKey, TimerRow};
use crate::{duplicate_completion, lookups};

/// A task and one of its versions.
type Version = (TaskId, u32);
/// A page of definitions, and the version to continue after if there may be more.
type SpecPage = (Vec<(Version, TaskSpec)>, Option<Version>);

/// A read-only state at one log index. Clones refer to the same state.
#[derive(Clone)]
pub struct View {
    inner: Arc<Inner>,
}

struct Inner {
    read: Arc<dyn Read>,
    database: Arc<Database>,
    index: u64,
    globals: Globals,
    /// No run with a lower id is live or delayed in this state.
    live_floor: RunId,
    cache: Mutex<RowCache>,
}

/// Caches, by key, the rows that nearly every request reads. Misses are not cached, because any caller could fill the
/// cache with arbitrary names.
#[derive(Default)]
struct RowCache {
    namespaces: BTreeMap<Vec<u8>, Namespace>,
    queues: BTreeMap<Vec<u8>, Queue>,
    tokens: BTreeMap<Vec<u8>, AccessToken>,
    tasks: BTreeMap<Vec<u8>, TaskState>,
}

/// The most rows of one kind in a [`RowCache`]. The view of an idle cluster lives for long.
const CACHED_ROWS: usize = 256;

impl View {
    /// Creates a view of the database's current state. The caller must ensure that nothing is written meanwhile.
    pub(crate) fn new(database: &Arc<Database>, index: u64, globals: Globals) -> Self {
        // Load the floor before taking the snapshot: a floor found in a later state would be too high for this one.
        let live_floor = RunId(database.live_floor.load(Ordering::Acquire));
        let read =
            Arc::new(ReportingRead { read: database.engine().snapshot(), reporter: database.read_errors.clone() });
        let database = database.clone();
        let cache = Mutex::default();
        Self { inner: Arc::new(Inner { read, database, index, globals, live_floor, cache }) }
    }

    fn lock_cache(&self) -> MutexGuard<'_, RowCache> {
        self.inner.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a row through the cache. `select` picks the cache's map for this kind of row.
    fn cached<T: Clone>(
        &self,
        select: impl Fn(&mut RowCache) -> &mut BTreeMap<Vec<u8>, T>,
        key: Vec<u8>,
        read: impl FnOnce(&dyn Read, &[u8]) -> StoreResult<Option<T>>,
    ) -> StoreResult<Option<T>> {
        if let Some(row) = select(&mut self.lock_cache()).get(&key) {
            return Ok(Some(row.clone()));
        }
        let row = read(self.read(), &key)?;
        let mut cache = self.lock_cache();
        let rows = select(&mut cache);
        if let Some(row) = row.as_ref().filter(|_| rows.len() < CACHED_ROWS) {
            rows.insert(key, row.clone());
        }
        Ok(row)
    }

    pub(crate) fn read(&self) -> &dyn Read {
        self.inner.read.as_ref()
    }

    /// Returns the feature level of this state.
    pub fn level(&self) -> Level {
        self.inner.globals.level
    }

    /// Returns the index of the last applied entry, or 0 if there is none.
    pub fn index(&self) -> u64 {
        self.inner.index
    }

    /// Returns the time of the last applied entry, or [`Timestamp::MIN`] if there is none.
    pub fn time(&self) -> Timestamp {
        self.inner.globals.time
    }

    /// Finds a task by name, or by the text of its id. Ignores deleted tasks.
    pub fn find_task(&self, name: &TaskName) -> StoreResult<Option<TaskState>> {
        let key = schema::namespaced_key(&name.namespace, &name.name);
        self.cached(|cache| &mut cache.tasks, key, |read, _| schema::find_task(read, name))
    }

    /// Finds a deleted task whose runs are still being cancelled, by name or by the text of its id.
    pub fn task_being_deleted(&self, name: &TaskName) -> StoreResult<Option<TaskState>> {
        let Some(task) = schema::find_any_task(self.read(), name)? else { return Ok(None) };
        Ok(schema::deletion(self.read(), task.id)?.map(|_| task))
    }

    /// Lists all such tasks.
    pub fn deletions(&self) -> StoreResult<Vec<TaskId>> {
        schema::deletions(self.read()).collect()
    }

    /// Reads a task by id, even a deleted one.
    pub fn task(&self, id: TaskId) -> StoreResult<Option<TaskState>> {
        schema::task(self.read(), id)
    }

    /// Reads several tasks, and returns them in the order of `ids`. Cheaper than reading them one by one.
    pub fn tasks(&self, ids: &[TaskId]) -> StoreResult<Vec<Option<TaskState>>> {
        schema::tasks(self.read(), ids)
    }

    pub fn spec(&self, id: TaskId, version: u32) -> StoreResult<Option<TaskSpec>> {
        schema::spec(self.read(), id, version)
    }

    /// Reads several task definitions, and returns them in the order of `versions`.
    pub fn specs(&self, versions: &[(TaskId, u32)]) -> StoreResult<Vec<Option<TaskSpec>>> {
        schema::specs(self.read(), versions)
    }

    /// Reads a page of all tasks' definitions after `after`, ordered by task id and version. The page ends at `max`
    /// definitions, or earlier if they are large.
    pub fn all_specs(&self, after: Option<Version>, max: usize) -> StoreResult<SpecPage> {
        let after = after.map(|(id, version)| schema::version_key(id, version));
        let lower = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut page = Vec::new();
        let mut bytes = 0;
        for row in self.read().scan(schema::SPECS, lower, Bound::Unbounded, false) {
            let (key, spec) = row?;
            let version = schema::parse_version_key(&key).ok_or_else(|| schema::bad_key(schema::SPECS, &key))?;
            page.push((version, schema::decode(&spec)?));
            bytes += spec.len();
            if page.len() == max || bytes >= limits::PAGE_BYTES {
                return Ok((page, Some(version)));
            }
        }
        Ok((page, None))
    }

    /// Reads a run, whether live or finished.
    pub fn run(&self, id: RunId) -> StoreResult<Option<Run>> {
        lookups::run(self.read(), id)
    }

    /// Returns the newest `max` live runs of a task, in log order.
    pub fn live_runs_of(&self, task: &TaskState, max: usize) -> StoreResult<Vec<RunId>> {
        lookups::live_runs_of(self.read(), task, max)
    }

    /// Returns the task whose limits apply to a run, and the version that the run was fired under. Returns `None`
    /// unless the task has been updated since.
    pub fn updated_task_of(&self, run: &Run) -> StoreResult<Option<(TaskState, u32)>> {
        if run.owned_step().is_some() {
            return Ok(None);
        }
        let (id, version) = lookups::definition_of(self.read(), run, self.level())?;
        Ok(self.task(id)?.filter(|task| task.version != version).map(|task| (task, version)))
    }

    /// Returns the payload that a run with this definition passes on to its successors.
    pub fn original_payload(&self, run: &Run, spec: &TaskSpec) -> StoreResult<Option<Json>> {
        lookups::original_payload(self.read(), run, spec, self.level())
    }

    /// Reads those of `runs` that are live.
    pub fn live_among(&self, runs: &[RunId]) -> StoreResult<Vec<Run>> {
        Ok(schema::live_runs(self.read(), runs)?.into_iter().flatten().collect())
    }

    /// Reads at most `max` live runs after `after`, in log order.
    pub fn live_runs(&self, after: Option<RunId>, max: usize) -> StoreResult<Vec<Run>> {
        let floor = self.inner.live_floor;
        // Runs finish roughly in id order, so the keys below the first live run are all tombstones. A reader that has
        // skipped them raises the floor, so that later readers start after them.
        let from_start = after.is_none_or(|after| after < floor);
        let floor_key = schema::run_key(floor);
        let after_key = after.map(schema::run_key);
        let lower = match &after_key {
            Some(after) if !from_start => Bound::Excluded(after.as_slice()),
            _ => Bound::Included(floor_key.as_slice()),
        };
        let runs: Vec<Run> = self
            .read()
            .scan(schema::LIVE, lower, Bound::Unbounded, false)
            .take(max)
            .map(|row| schema::decode(&row?.1))
            .collect::<StoreResult<_>>()?;
        if from_start && max > 0 {
            let first = runs.first().map_or(self.next_run_id(), |run| run.id);
            // A delayed job keeps its id when it becomes live.
            let delayed = schema::delayed_jobs(self.read(), floor, first, false).next();
            let first = delayed.transpose()?.map_or(first, |job| job.id);
            self.inner.database.live_floor.fetch_max(first.0, Ordering::AcqRel);
        }
        Ok(runs)
    }

    /// Reads all runs after `run`, live and finished, in log order.
    pub fn runs_after(&self, run: RunId) -> StoreResult<Vec<Run>> {
        let after = schema::run_key(run);
        let rows = |family| self.read().scan(family, Bound::Excluded(after.as_slice()), Bound::Unbounded, false);
        let mut runs = Vec::new();
        for row in rows(schema::LIVE).chain(rows(schema::RUNS)) {
            let (key, run) = row?;
            // Longer keys are run blobs.
            if key.len() == after.len() {
                runs.push(schema::decode::<Run>(&run)?);
            }
        }
        runs.sort_unstable_by_key(|run| run.id);
        Ok(runs)
    }

    /// Reads at most `max` timers after `after` and before `until`, in key order. Includes stale timers.
    pub fn timers(&self, after: Option<TimerKey>, until: Timestamp, max: usize) -> StoreResult<Vec<TimerRow>> {
        let trimmed = schema::instant_prefix(self.timers_trimmed_until()).to_vec();
        let after = after.map(schema::timer_key);
        let lower = match &after {
            Some(after) if *after >= trimmed => Bound::Excluded(after.as_slice()),
            _ => Bound::Included(trimmed.as_slice()),
        };
        let upper = schema::instant_prefix(until);
        let rows = self.read().scan(schema::TIME, lower, Bound::Excluded(&upper), false);
        rows.take(max).map(|row| schema::decode_timer_row(row?)).collect()
    }

    /// Returns whether a timer is still current, as opposed to stale. For a task's timer, pass the task as `task`.
    pub fn is_pending(&self, row: &TimerRow, task: Option<&TaskState>) -> StoreResult<bool> {
        Ok(match row.key.timer {
            Timer::Task(_) => task.is_some_and(|state| {
                let is_current =
                    |timer: crate::TaskTimer| state.version == timer.version && state.next == Some(timer.next);
                // A paused one-shot gets a new timer when it is resumed.
                row.task.is_some_and(is_current) && !state.is_held(self.level())
            }),
            Timer::Retry(run) => match self.run(run)?.filter(|run| Some(run.token) == row.token) {
                Some(run) => {
                    run.retry_at == Some(row.key.wake_at)
                        || run.expires_at().is_some_and(|at| at <= row.key.wake_at)
                        || run.refusals_expire_at().is_some_and(|at| at <= row.key.wake_at)
                        || run.has_immediate_step()
                        || self.workflow_wake_at(&run)? == Some(row.key.wake_at)
                        || self.is_wakeup(&run, row.key.wake_at)?
                }
                None => false,
            },
            Timer::Leases(_) => {
                let runs = self.live_among(&self.lease_timer_runs(row.key)?)?;
                runs.iter().filter_map(Run::lease).any(|lease| lease.until == row.key.wake_at)
            }
            // An expired task that still exists is waiting for its runs. Its timer is armed again when the task is next
            // checked.
            Timer::Expire(_) => false,
        })
    }

    /// Returns the instant before which all timers have been processed and removed.
    pub fn timers_trimmed_until(&self) -> Timestamp {
        self.inner.globals.timers_trimmed_until
    }

    pub fn nodes(&self) -> StoreResult<Vec<NodeState>> {
        schema::nodes(self.read())
    }

    pub fn shards(&self) -> StoreResult<ShardTable> {
        schema::shards(self.read())
    }

    pub fn idempotency(&self, namespace: &str, key: &str) -> StoreResult<Option<IdempotencyRow>> {
        schema::idempotency(self.read(), &schema::namespaced_key(namespace, key))
    }

    /// Returns the runs listed in a lease timer, or no runs if the timer has been removed.
    pub fn lease_timer_runs(&self, key: TimerKey) -> StoreResult<Vec<RunId>> {
        schema::lease_timer_runs(self.read(), key)
    }

    pub fn queue(&self, namespace: &str, queue: &str) -> StoreResult<Option<Queue>> {
        let key = schema::queue_key(namespace, queue);
        self.cached(|cache| &mut cache.queues, key, schema::queue)
    }

    /// Reads a queue as a claim sees it: a worker's private queue is subject to the limits of its shared queue.
    pub fn queue_for_claim(&self, namespace: &str, queue: &str) -> StoreResult<Option<Queue>> {
        let row = self.queue(namespace, queue)?;
        let (Some(_), Some((shared, _))) = (&row, parse_private_queue(queue)) else { return Ok(row) };
        let shared = self.queue(namespace, shared)?;
        Ok(row.zip(shared).map(|(private, shared)| private.with_limits_of(&shared)))
    }

    /// Reads a namespace's queues by name, excluding workers' private queues. [`campanile_model::limits::QUEUES`]
    /// bounds their number.
    pub fn queues(&self, namespace: &str) -> StoreResult<BTreeMap<String, Queue>> {
        let prefix = schema::queue_key(namespace, "");
        let rows = schema::queues(self.read(), &prefix)?.into_iter();
        let named = rows.filter_map(|(key, queue)| Some((schema::parse_subspace_key(&key)?.1.to_owned(), queue)));
        Ok(named.filter(|(name, _)| parse_private_queue(name).is_none()).collect())
    }

    /// Reads the first `max` queues of all namespaces, ordered by namespace and name.
    pub fn first_queues(&self, max: usize) -> StoreResult<Vec<(String, String, Queue)>> {
        let rows = schema::scan_names(self.read(), &schema::subspace_prefix(Subspace::Queue));
        rows.take(max)
            .map(|row| {
                let (key, value) = row?;
                let (namespace, name) =
                    schema::parse_subspace_key(&key).ok_or_else(|| schema::bad_key(schema::NAMES, &key))?;
                Ok((namespace.to_owned(), name.to_owned(), schema::decode(&value)?))
            })
            .collect()
    }

    /// Reads the wait queue of a `concurrency` key.
    pub fn concurrency_wait_queue(&self, namespace: &str, key: &str) -> StoreResult<WaitQueue> {
        schema::wait_queue(self.read(), &schema::subspace_key(Subspace::WaitQueue, namespace, key))
    }

    /// Returns the first run of each priority in the wait queue of a `concurrency` key, highest priority first.
    pub fn wait_queue_heads(&self, namespace: &str, key: &str) -> StoreResult<Vec<Run>> {
        self.heads_of(&schema::subspace_key(Subspace::WaitQueue, namespace, key))
    }

    /// Like [`Self::wait_queue_heads`], for the runs that share both the `concurrency` and the `rate_limit` key of
    /// `run`.
    pub fn combined_queue_heads(&self, run: &Run) -> StoreResult<Vec<Run>> {
        let flow = run.flow.as_deref();
        let limits = flow.and_then(|flow| Some((flow, flow.flow.concurrency.as_ref()?, flow.flow.rate.as_ref()?)));
        let Some((flow, concurrency, rate)) = limits else { return Ok(Vec::new()) };
        self.heads_of(&schema::combined_wait_queue_key(&flow.namespace, &concurrency.key, &rate.key))
    }

    fn heads_of(&self, queue_key: &[u8]) -> StoreResult<Vec<Run>> {
        let mut after = schema::wait_entry_prefix(queue_key);
        let end = schema::prefix_end(&after);
        let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut heads = Vec::new();
        loop {
            let next = self.read().scan(schema::NAMES, Bound::Excluded(&after), upper, false).next().transpose()?;
            let Some((row, _)) = next else { return Ok(heads) };
            let (priority, run) =
                schema::parse_wait_entry_key(&row).ok_or_else(|| schema::bad_key(schema::NAMES, &row))?;
            heads.push(schema::required_live_run(self.read(), run)?);
            // Skip the other runs of this priority.
            after = schema::wait_entry_key(queue_key, (priority, RunId(u64::MAX)));
        }
    }

    /// Reads the wait queue of a `rate_limit` key.
    pub fn rate_wait_queue(&self, namespace: &str, key: &str) -> StoreResult<WaitQueue> {
        schema::wait_queue(self.read(), &schema::rate_wait_queue_key(namespace, key))
    }

    /// Returns whether the run's timer at `at` is the wake-up timer of its wait queue.
    fn is_wakeup(&self, run: &Run, at: Timestamp) -> StoreResult<bool> {
        let Some(flow) = run.flow.as_deref() else { return Ok(false) };
        let queue = match (&flow.flow.rate, &flow.flow.breaker) {
            (Some(rate), _) if run.waits_for_rate() => self.rate_wait_queue(&flow.namespace, &rate.key)?,
            (_, Some(breaker)) if run.waits_for_breaker() => self.breaker_wait_queue(&flow.namespace, &breaker.key)?,
            _ => return Ok(false),
        };
        Ok(queue.bell.as_deref() == Some(&WakeTimer { run: run.id, at }))
    }

    pub fn token(&self, name: &str) -> StoreResult<Option<AccessToken>> {
        let key = schema::subspace_key(Subspace::Token, "", name);
        self.cached(|cache| &mut cache.tokens, key, schema::token)
    }

    pub fn secret(&self, namespace: &str, name: &str) -> StoreResult<Option<Secret>> {
        schema::secret(self.read(), &schema::subspace_key(Subspace::Secret, namespace, name))
    }

    /// Reads a user-defined role.
    pub fn role(&self, name: &str) -> StoreResult<Option<Role>> {
        schema::role(self.read(), &schema::subspace_key(Subspace::Role, "", name))
    }

    /// Reads the secret that replaced those of a token defined in the nodes' token files.
    pub fn token_replacement(&self, name: &str) -> StoreResult<Option<campanile_model::Replacement>> {
        schema::token_replacement(self.read(), name)
    }

    pub fn worker(&self, worker: &WorkerName) -> StoreResult<Option<WorkerState>> {
        schema::worker(self.read(), &schema::worker_key(&worker.namespace, &worker.name))
    }

    /// Reads a value stored next to a run, if it still exists.
    pub fn run_blob(&self, run: RunId, kind: RunBlob) -> StoreResult<Option<Json>> {
        schema::run_blob(self.read(), run, kind)
    }

    /// Returns the reply that `apply` would give to a completion, if the worker no longer holds the attempt. Tokens are
    /// never reused, so such a completion need not be proposed. Returns `None` if it must be.
    pub fn duplicate_completion_reply(&self, run: &Run, item: &CompleteItem) -> StoreResult<Option<CompleteReply>> {
        if run.token == item.token && run.lease().is_some() {
            return Ok(None);
        }
        duplicate_completion::reply(self.read(), run, item).map(Some)
    }

    pub fn namespace(&self, name: &str) -> StoreResult<Option<Namespace>> {
        let globals = &self.inner.globals;
        self.cached(|cache| &mut cache.namespaces, name.into(), |read, _| schema::namespace(read, globals, name))
    }

    /// Reads all namespaces by name. [`campanile_model::limits::NAMESPACES`] bounds their number.
    pub fn namespaces(&self) -> StoreResult<BTreeMap<String, Namespace>> {
        schema::namespaces(self.read(), &self.inner.globals)
    }

    /// Returns the totals over all namespaces.
    pub fn counts(&self) -> StoreResult<Counts> {
        Ok(self.inner.globals.counts)
    }

    /// Hashes the whole state. The result is the same on every node at the same index. Reads every row.
    pub fn digest(&self) -> StoreResult<Digest> {
        digest::compute(self.read())
    }

    /// Reads a page of all rows. The first page has the empty cursor. Returns `None` for a cursor that no page gave.
    pub fn dump_page(&self, cursor: &[u8]) -> StoreResult<Option<crate::DumpPage>> {
        crate::dump::read_page(self.read(), cursor)
    }

    pub fn restored(&self) -> Option<campanile_model::Restored> {
        self.inner.globals.restored.0
    }

    /// Returns how many restores the state has been through from level 17 on.
    pub fn restores(&self) -> u32 {
        self.restored().and_then(|restored| restored.gap).map_or(0, |gap| gap.restores)
    }

    /// Returns whether this is a restored cluster that may not fire yet.
    pub fn is_held(&self) -> bool {
        self.restored().is_some_and(|restored| restored.resumed_at.is_none())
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
        let m = Machine::blank();
        let view = m.view();
        assert_eq!((view.index(), view.time()), (0, Timestamp::MIN));
        assert_eq!(m.store.last_applied().unwrap(), (0, None));
        assert!(view.shards().unwrap().shards.iter().all(|shard| shard.owner == NodeId(0)));
        assert!(view.timers(None, Timestamp::LAST, 9).unwrap().is_empty());
    }

    #[test]
    fn live_runs_skips_finished_runs() {
        let mut m = Machine::new();
        m.create("a", manual_task(), None);
        let runs: Vec<_> = (0..5).map(|_| m.trigger("a")).collect();
        let ids = |m: &Machine, after, max| {
            m.view().live_runs(after, max).unwrap().iter().map(|run| run.id).collect::<Vec<_>>()
        };
        assert_eq!(ids(&m, None, 2), runs[..2]);
        assert_eq!(ids(&m, Some(runs[1]), 9), runs[2..]);
        assert_eq!(ids(&m, Some(runs[3]), 9), runs[4..], "a scan from the middle must not raise the floor");
        let before = m.view();
        for run in &runs[..3] {
            m.outcome(*run, Outcome::Succeeded);
        }
        assert_eq!(ids(&m, None, 9), runs[3..]);
        assert_eq!(ids(&m, Some(runs[0]), 9), runs[3..], "a scan that starts below the floor");
        assert_eq!(
            before.live_runs(None, 9).unwrap().len(),
            5,
            "an older view still sees the runs that were live in it"
        );
        for run in &runs[3..] {
            m.outcome(*run, Outcome::Succeeded);
        }
        assert!(ids(&m, None, 9).is_empty());
        assert!(ids(&m, None, 0).is_empty());
        let late = m.trigger("a");
        assert_eq!(ids(&m, None, 9), [late]);
    }

    #[test]
    fn runs_after_returns_live_and_finished_runs_in_log_order() {
        let mut m = Machine::new();
        m.create("a", queue_task(), None);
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
    fn timers_are_ordered_and_paginated() {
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
    fn a_view_shows_exactly_the_state_at_its_index() {
        let mut m = Machine::new();
        let before = m.view();
        let id = m.create("a", manual_task(), None);
        assert_eq!(before.task(id).unwrap(), None);
        let index = m.index;
        assert_eq!((before.index(), m.view().index()), (index - 1, index));
        // An entry that is applied but not committed is not visible.
        let put = m.prepared_put("b", manual_task(), PutMode::Create, None);
        m.applier.apply(index + 1, &Entry { time: at(5), commands: vec![Command::PutTask(Box::new(put))] }).unwrap();
        assert!(m.applier.pending_bytes() > 0);
        assert_eq!(m.view().find_task(&named("b")).unwrap(), None);
        m.applier.commit(index + 2, b"mark").unwrap();
        assert!(m.view().find_task(&named("b")).unwrap().is_some());
        assert_eq!((m.view().index(), m.view().time()), (index + 2, at(5)));
        assert_eq!(m.store.last_applied().unwrap(), (index + 2, Some(b"mark".to_vec())));
    }

    #[test]
    fn cached_rows_are_not_shared_between_views() {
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
        m.create("a", manual_task(), None);
        let last = m.view();
        assert_eq!([&first, &second, &last].map(is_paused), [None, Some(false), Some(true)]);
        assert_eq!([&first, &last].map(tasks), [0, 1]);
    }

    #[test]
    #[should_panic(expected = "has a writer already")]
    fn a_second_applier_panics() {
        let m = Machine::new();
        m.store.applier();
    }
}
