//! Typed reads of rows from any consistent state.

use std::collections::BTreeMap;
use std::ops::Bound;

use campanile_model::{
    AccessToken, ClaimRow, DEFAULT_NAMESPACE, IdempotencyRow, Json, LedgerRow, Level, Namespace, NodeState, Partition,
    Queue, Role, Run, RunId, Secret, ShardId, ShardOwner, ShardTable, TaskId, TaskName, TaskSpec, TaskState,
    TaskStatus, Timer, Timestamp, WaitQueue, WorkerState,
};

use super::{
    AccessCounts, AppliedPosition, AuditCount, Globals, LeaseTimer, NameRow, QueueEntryRow, RetryTimer, RunBlobRow,
    TimerRow, VersionRow, bad_key, decode, get, get_many, overlaid,
};
use crate::engine::{KeyValue, Read, Rows};
use crate::error::{StoreError, StoreResult};
use crate::keys::{self, LedgerKey, QueuePosition, RunBlob, Subspace, TimerKey};
use crate::overlay::Overlay;

pub(crate) fn applied_position(read: &dyn Read, partition: Partition) -> StoreResult<Option<AppliedPosition>> {
    get(read, keys::META, &keys::meta_key(partition, keys::POSITION))
}

pub(crate) fn globals(read: &dyn Read, partition: Partition) -> StoreResult<Globals> {
    Ok(get(read, keys::META, &keys::meta_key(partition, keys::GLOBALS))?.unwrap_or_default())
}

/// Reads the shard table. Until the first node is up, no shard has an owner.
pub(crate) fn shards(read: &dyn Read, partition: Partition) -> StoreResult<ShardTable> {
    let table = get(read, keys::META, &keys::meta_key(partition, keys::SHARDS))?;
    Ok(table.unwrap_or_else(|| ShardTable { shards: vec![ShardOwner::default(); usize::from(ShardId::COUNT)] }))
}

fn task_id_by_name(read: &dyn Read, partition: Partition, task: &TaskName) -> StoreResult<Option<TaskId>> {
    let row: Option<NameRow> = get(read, keys::NAMES, &keys::namespaced_key(partition, &task.namespace, &task.name))?;
    Ok(row.map(|row| row.task))
}

pub(crate) fn decode_name_row(value: &[u8]) -> StoreResult<TaskId> {
    decode::<NameRow>(value).map(|row| row.task)
}

pub(crate) fn task(read: &dyn Read, id: TaskId) -> StoreResult<Option<TaskState>> {
    get(read, keys::TASKS, &keys::task_key(id))
}

/// Reads several tasks, and returns them in the order of `ids`.
pub(crate) fn tasks(read: &dyn Read, ids: &[TaskId]) -> StoreResult<Vec<Option<TaskState>>> {
    let keys: Vec<_> = ids.iter().map(|id| keys::task_key(*id)).collect();
    get_many(read, keys::TASKS, &keys)
}

/// Returns the task with the pending batch's change applied. `stored` is the engine's prefetched row.
pub(crate) fn overlaid_task(
    overlay: &Overlay,
    stored: Option<TaskState>,
    id: TaskId,
) -> StoreResult<Option<TaskState>> {
    overlaid(overlay, stored, keys::TASKS, &keys::task_key(id))
}

/// Reads a task that another row refers to. A missing task is corruption.
pub(crate) fn required_task(read: &dyn Read, id: TaskId) -> StoreResult<TaskState> {
    task(read, id)?.ok_or_else(|| StoreError::Corrupt(format!("task {id} has no row")))
}

/// Reads several tasks that other rows refer to. A missing task is corruption.
pub(crate) fn required_tasks(read: &dyn Read, ids: &[TaskId]) -> StoreResult<Vec<TaskState>> {
    let rows = tasks(read, ids)?.into_iter().zip(ids);
    rows.map(|(task, id)| task.ok_or_else(|| StoreError::Corrupt(format!("task {id} has no row")))).collect()
}

/// Finds a task by the name that a client uses, which may be the text of its id. Ignores deleted tasks.
pub(crate) fn find_task(read: &dyn Read, partition: Partition, task_name: &TaskName) -> StoreResult<Option<TaskState>> {
    let found = match task_name.name.parse::<TaskId>() {
        Ok(id) => task(read, id)?,
        Err(_) => match task_id_by_name(read, partition, task_name)? {
            Some(id) => Some(required_task(read, id)?),
            None => None,
        },
    };
    Ok(found.filter(|task| task.namespace == task_name.namespace && task.status != TaskStatus::Deleted))
}

pub(crate) fn spec(read: &dyn Read, id: TaskId, version: u32) -> StoreResult<Option<TaskSpec>> {
    get(read, keys::SPECS, &keys::version_key(id, version))
}

/// Reads several task definitions, and returns them in the order of `versions`.
pub(crate) fn specs(read: &dyn Read, versions: &[(TaskId, u32)]) -> StoreResult<Vec<Option<TaskSpec>>> {
    let keys: Vec<_> = versions.iter().map(|(id, version)| keys::version_key(*id, *version)).collect();
    get_many(read, keys::SPECS, &keys)
}

/// Reads a definition that a task refers to. A missing definition is corruption.
pub(crate) fn required_spec(read: &dyn Read, id: TaskId, version: u32) -> StoreResult<TaskSpec> {
    spec(read, id, version)?.ok_or_else(|| StoreError::Corrupt(format!("version {version} of task {id} has no row")))
}

/// Reads several definitions that tasks refer to. A missing definition is corruption.
pub(crate) fn required_specs(read: &dyn Read, versions: &[(TaskId, u32)]) -> StoreResult<Vec<TaskSpec>> {
    let missing = |(id, version)| StoreError::Corrupt(format!("version {version} of task {id} has no row"));
    let rows = specs(read, versions)?.into_iter().zip(versions);
    rows.map(|(spec, version)| spec.ok_or_else(|| missing(*version))).collect()
}

/// Reads the number of ledger entries that use a superseded version. A missing row is corruption.
pub(crate) fn required_version_refs(read: &dyn Read, id: TaskId, version: u32) -> StoreResult<u32> {
    let row: Option<VersionRow> = get(read, keys::VERSIONS, &keys::version_key(id, version))?;
    row.map(|row| row.entries).ok_or_else(|| {
        StoreError::Corrupt(format!("version {version} of task {id} has ledger entries but no reference count"))
    })
}

/// Decodes the number of ledger entries in a row of `versions`.
#[cfg(any(test, madsim))]
pub(crate) fn decode_version_refs(value: &[u8]) -> StoreResult<u32> {
    decode::<VersionRow>(value).map(|row| row.entries)
}

pub(crate) fn live_run(read: &dyn Read, id: RunId) -> StoreResult<Option<Run>> {
    get(read, keys::LIVE, &keys::run_key(id))
}

/// Reads several live runs, and returns them in the order of `ids`. A run that is not live is `None`.
pub(crate) fn live_runs(read: &dyn Read, ids: &[RunId]) -> StoreResult<Vec<Option<Run>>> {
    let keys: Vec<_> = ids.iter().map(|id| keys::run_key(*id)).collect();
    get_many(read, keys::LIVE, &keys)
}

/// Returns the live run with the pending batch's change applied. `stored` is the engine's prefetched row.
pub(crate) fn overlaid_live_run(overlay: &Overlay, stored: Option<Run>, id: RunId) -> StoreResult<Option<Run>> {
    overlaid(overlay, stored, keys::LIVE, &keys::run_key(id))
}

/// Reads a run that another row lists as live. A missing run is corruption.
pub(crate) fn required_live_run(read: &dyn Read, id: RunId) -> StoreResult<Run> {
    live_run(read, id)?.ok_or_else(|| StoreError::Corrupt(format!("run {id} is listed as live but has no row")))
}

pub(crate) fn is_live(read: &dyn Read, id: RunId) -> StoreResult<bool> {
    Ok(read.get(keys::LIVE, &keys::run_key(id))?.is_some())
}

pub(crate) fn finished_run(read: &dyn Read, id: RunId) -> StoreResult<Option<Run>> {
    get(read, keys::RUNS, &keys::run_key(id))
}

/// Reads a run that is in its task's ledger and is not live. A missing run is corruption.
pub(crate) fn required_finished_run(read: &dyn Read, id: RunId) -> StoreResult<Run> {
    finished_run(read, id)?.ok_or_else(|| StoreError::Corrupt(format!("run {id} is in the ledger but has no row")))
}

pub(crate) fn ledger_row(read: &dyn Read, entry: LedgerKey) -> StoreResult<Option<LedgerRow>> {
    get(read, keys::LEDGER, &keys::ledger_key(entry))
}

pub(crate) fn decode_ledger_row((key, value): KeyValue) -> StoreResult<(LedgerKey, LedgerRow)> {
    let entry = keys::parse_ledger_key(&key).ok_or_else(|| bad_key(keys::LEDGER, &key))?;
    Ok((entry, decode(&value)?))
}

/// Reads at most `max` of a task's oldest ledger rows.
pub(crate) fn oldest_ledger_rows(
    read: &dyn Read,
    task: TaskId,
    max: usize,
) -> StoreResult<Vec<(LedgerKey, LedgerRow)>> {
    ledger_rows(read, task, false).take(max).collect()
}

/// Iterates over a task's ledger rows, newest first.
pub(crate) fn newest_ledger_rows(
    read: &dyn Read,
    task: TaskId,
) -> impl Iterator<Item = StoreResult<(LedgerKey, LedgerRow)>> {
    ledger_rows(read, task, true)
}

fn ledger_rows(
    read: &dyn Read,
    task: TaskId,
    newest_first: bool,
) -> impl Iterator<Item = StoreResult<(LedgerKey, LedgerRow)>> {
    let lower = keys::task_key(task);
    let end = keys::prefix_end(&lower);
    let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let rows = read.scan(keys::LEDGER, Bound::Included(&lower), upper, newest_first);
    rows.map(|row| decode_ledger_row(row?))
}

pub(crate) fn idempotency(read: &dyn Read, key: &[u8]) -> StoreResult<Option<IdempotencyRow>> {
    get(read, keys::IDEM, key)
}

pub(crate) fn nodes(read: &dyn Read) -> StoreResult<Vec<NodeState>> {
    read.scan(keys::NODES, Bound::Unbounded, Bound::Unbounded, false).map(|row| decode(&row?.1)).collect()
}

/// Reads all namespaces by name. Below [`Level::NAMESPACES`] they have no rows: only the default namespace exists, and
/// the global counts are its counts.
pub(crate) fn namespaces(read: &dyn Read, globals: &Globals) -> StoreResult<BTreeMap<String, Namespace>> {
    let mut namespaces = BTreeMap::new();
    for row in read.scan(keys::NAMESPACES, Bound::Unbounded, Bound::Unbounded, false) {
        let (key, row) = row?;
        let name = keys::parse_namespace_key(&key).ok_or_else(|| bad_key(keys::NAMESPACES, &key))?;
        namespaces.insert(name.to_owned(), decode(&row)?);
    }
    if globals.level < Level::NAMESPACES {
        namespaces.insert(DEFAULT_NAMESPACE.to_owned(), default_namespace(globals));
    }
    Ok(namespaces)
}

/// Builds the default namespace for feature levels at which it has no row.
pub(crate) fn default_namespace(globals: &Globals) -> Namespace {
    Namespace::new(Timestamp::MIN, globals.counts)
}

pub(crate) fn namespace(
    read: &dyn Read,
    partition: Partition,
    globals: &Globals,
    name: &str,
) -> StoreResult<Option<Namespace>> {
    if globals.level < Level::NAMESPACES {
        return Ok((name == DEFAULT_NAMESPACE).then(|| default_namespace(globals)));
    }
    get(read, keys::NAMESPACES, &keys::namespace_key(partition, name))
}

pub(crate) fn decode_timer_row((key, value): KeyValue) -> StoreResult<TimerRow> {
    let key = keys::parse_timer_key(&key).ok_or_else(|| bad_key(keys::TIME, &key))?;
    Ok(match key.timer {
        Timer::Task(_) => TimerRow { key, task: Some(decode(&value)?), token: None },
        Timer::Retry(_) => TimerRow { key, task: None, token: Some(decode::<RetryTimer>(&value)?.token) },
        Timer::Expire(_) | Timer::Leases(_) => TimerRow { key, task: None, token: None },
    })
}

/// Reads the runs listed in a lease timer. Returns no runs if the timer has been removed.
pub(crate) fn lease_timer_runs(read: &dyn Read, key: TimerKey) -> StoreResult<Vec<RunId>> {
    let row: Option<LeaseTimer> = get(read, keys::TIME, &keys::timer_key(key))?;
    Ok(row.map_or_else(Vec::new, |row| row.runs))
}

/// Scans the rows of `names` whose keys start with `prefix`.
pub(crate) fn scan_names<'a>(read: &'a dyn Read, prefix: &[u8]) -> Rows<'a> {
    let end = keys::prefix_end(prefix);
    let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    read.scan(keys::NAMES, Bound::Included(prefix), upper, false)
}

/// Reads all queues whose keys start with `prefix`, by key.
pub(crate) fn queues(read: &dyn Read, prefix: &[u8]) -> StoreResult<BTreeMap<Vec<u8>, Queue>> {
    let rows = scan_names(read, prefix);
    rows.map(|row| row.map_err(StoreError::from).and_then(|(key, row)| Ok((key, decode(&row)?)))).collect()
}

pub(crate) fn queue(read: &dyn Read, key: &[u8]) -> StoreResult<Option<Queue>> {
    get(read, keys::NAMES, key)
}

/// Decodes a queue entry into the queue's key, the run's position, and the time since which it has waited.
pub(crate) fn decode_queue_entry((key, value): KeyValue) -> StoreResult<(Vec<u8>, QueuePosition, Timestamp)> {
    let (queue, position) = keys::parse_queue_entry_key(&key).ok_or_else(|| bad_key(keys::NAMES, &key))?;
    Ok((queue, position, decode::<QueueEntryRow>(&value)?.since))
}

/// Reads the wait queue of a limit key. An empty wait queue has no row.
pub(crate) fn wait_queue(read: &dyn Read, key: &[u8]) -> StoreResult<WaitQueue> {
    Ok(get(read, keys::NAMES, key)?.unwrap_or_default())
}

/// Reads one of a worker's stored claims.
pub(crate) fn claim(read: &dyn Read, worker_key: &[u8], number: u8) -> StoreResult<Option<ClaimRow>> {
    get(read, keys::NAMES, &keys::claim_key(worker_key, number))
}

pub(crate) fn worker(read: &dyn Read, key: &[u8]) -> StoreResult<Option<WorkerState>> {
    get(read, keys::NAMES, key)
}

/// Reads several workers, and returns them in the order of `keys`.
pub(crate) fn workers(read: &dyn Read, keys: &[Vec<u8>]) -> StoreResult<Vec<Option<WorkerState>>> {
    get_many(read, keys::NAMES, keys)
}

/// Returns the worker with the pending batch's change applied. `stored` is the engine's prefetched row.
pub(crate) fn overlaid_worker(
    overlay: &Overlay,
    stored: Option<WorkerState>,
    key: &[u8],
) -> StoreResult<Option<WorkerState>> {
    overlaid(overlay, stored, keys::NAMES, key)
}

pub(crate) fn token(read: &dyn Read, key: &[u8]) -> StoreResult<Option<AccessToken>> {
    get(read, keys::NAMES, key)
}

pub(crate) fn secret(read: &dyn Read, key: &[u8]) -> StoreResult<Option<Secret>> {
    get(read, keys::NAMES, key)
}

pub(crate) fn token_replacement(read: &dyn Read, key: &[u8]) -> StoreResult<Option<campanile_model::Replacement>> {
    get(read, keys::NAMES, key)
}

pub(crate) fn role(read: &dyn Read, key: &[u8]) -> StoreResult<Option<Role>> {
    get(read, keys::NAMES, key)
}

pub(crate) fn access_counts(read: &dyn Read, partition: Partition) -> StoreResult<AccessCounts> {
    Ok(get(read, keys::META, &keys::meta_key(partition, keys::ACCESS))?.unwrap_or_default())
}

/// Reads the number of audit rows in each bucket.
pub(crate) fn audit_counts(read: &dyn Read, partition: Partition) -> StoreResult<BTreeMap<u64, u64>> {
    let rows = scan_names(read, &keys::subspace_prefix(partition, Subspace::AuditCount));
    rows.map(|row| {
        let (key, value) = row?;
        let bucket = keys::parse_audit_bucket(&key).ok_or_else(|| bad_key(keys::NAMES, &key))?;
        Ok((bucket, decode::<AuditCount>(&value)?.rows))
    })
    .collect()
}

pub(crate) fn run_blob(read: &dyn Read, run: RunId, kind: RunBlob) -> StoreResult<Option<Json>> {
    let row: Option<RunBlobRow> = get(read, keys::RUNS, &keys::run_blob_key(run, kind))?;
    Ok(row.map(|row| row.json))
}
