//! Rows, read over any consistent state.

use std::collections::BTreeMap;
use std::ops::Bound;

use campanile_model::{
    AccessToken, ClaimRow, DEFAULT_NAMESPACE, IdempotencyRow, Json, LedgerRow, Level, Line, Namespace, NodeState,
    Partition, Queue, Role, Run, RunId, Secret, ShardId, ShardOwner, ShardTable, TaskId, TaskName, TaskSpec, TaskState,
    TaskStatus, Timer, Timestamp, WorkerState,
};

use super::{
    AccessCounts, AuditCount, Globals, LeaseTimer, LeftRow, NameRow, Position, RetryTimer, TimerRow, VersionRow,
    WaitingRow, bad_key, decode, get, get_many, over,
};
use crate::engine::{KeyValue, Read, Rows};
use crate::error::{StoreError, StoreResult};
use crate::keys::{self, Beside, Left, LineKey, Place, TimerKey};
use crate::overlay::Overlay;

pub(crate) fn position(read: &dyn Read, partition: Partition) -> StoreResult<Option<Position>> {
    get(read, keys::META, &keys::meta(partition, keys::POSITION))
}

pub(crate) fn globals(read: &dyn Read, partition: Partition) -> StoreResult<Globals> {
    Ok(get(read, keys::META, &keys::meta(partition, keys::GLOBALS))?.unwrap_or_default())
}

/// The shard table; before the first node is up, nobody owns a shard.
pub(crate) fn shards(read: &dyn Read, partition: Partition) -> StoreResult<ShardTable> {
    let table = get(read, keys::META, &keys::meta(partition, keys::SHARDS))?;
    Ok(table.unwrap_or_else(|| ShardTable { shards: vec![ShardOwner::default(); usize::from(ShardId::COUNT)] }))
}

fn name(read: &dyn Read, partition: Partition, task: &TaskName) -> StoreResult<Option<TaskId>> {
    let row: Option<NameRow> = get(read, keys::NAMES, &keys::named(partition, &task.namespace, &task.name))?;
    Ok(row.map(|row| row.task))
}

pub(crate) fn read_name(value: &[u8]) -> StoreResult<TaskId> {
    decode::<NameRow>(value).map(|row| row.task)
}

pub(crate) fn task(read: &dyn Read, id: TaskId) -> StoreResult<Option<TaskState>> {
    get(read, keys::TASKS, &keys::task(id))
}

/// The tasks of these ids, in their order.
pub(crate) fn tasks(read: &dyn Read, ids: &[TaskId]) -> StoreResult<Vec<Option<TaskState>>> {
    let keys: Vec<_> = ids.iter().map(|id| keys::task(*id)).collect();
    get_many(read, keys::TASKS, &keys)
}

/// The task, where `below` is what the engine has of it.
pub(crate) fn task_over(overlay: &Overlay, below: Option<TaskState>, id: TaskId) -> StoreResult<Option<TaskState>> {
    over(overlay, below, keys::TASKS, &keys::task(id))
}

/// A task that another row speaks of, so it must be there.
pub(crate) fn known_task(read: &dyn Read, id: TaskId) -> StoreResult<TaskState> {
    task(read, id)?.ok_or_else(|| StoreError::Corrupt(format!("task {id} has no row")))
}

/// The same for tasks of which other rows speak.
pub(crate) fn known_tasks(read: &dyn Read, ids: &[TaskId]) -> StoreResult<Vec<TaskState>> {
    let found = tasks(read, ids)?.into_iter().zip(ids);
    found.map(|(task, id)| task.ok_or_else(|| StoreError::Corrupt(format!("task {id} has no row")))).collect()
}

/// The task that clients mean by this name, which may be an id's text. Deleted tasks are invisible.
pub(crate) fn find_task(read: &dyn Read, partition: Partition, wanted: &TaskName) -> StoreResult<Option<TaskState>> {
    let found = match wanted.name.parse::<TaskId>() {
        Ok(id) => task(read, id)?,
        Err(_) => match name(read, partition, wanted)? {
            Some(id) => Some(known_task(read, id)?),
            None => None,
        },
    };
    Ok(found.filter(|task| task.namespace == wanted.namespace && task.status != TaskStatus::Deleted))
}

pub(crate) fn spec(read: &dyn Read, id: TaskId, version: u32) -> StoreResult<Option<TaskSpec>> {
    get(read, keys::SPECS, &keys::version(id, version))
}

/// These versions of tasks, in their order.
pub(crate) fn specs(read: &dyn Read, versions: &[(TaskId, u32)]) -> StoreResult<Vec<Option<TaskSpec>>> {
    let keys: Vec<_> = versions.iter().map(|(id, version)| keys::version(*id, *version)).collect();
    get_many(read, keys::SPECS, &keys)
}

/// The current definition of a task that is there.
pub(crate) fn known_spec(read: &dyn Read, id: TaskId, version: u32) -> StoreResult<TaskSpec> {
    spec(read, id, version)?.ok_or_else(|| StoreError::Corrupt(format!("version {version} of task {id} has no row")))
}

/// The current definitions of tasks that are there.
pub(crate) fn known_specs(read: &dyn Read, versions: &[(TaskId, u32)]) -> StoreResult<Vec<TaskSpec>> {
    let missing = |(id, version)| StoreError::Corrupt(format!("version {version} of task {id} has no row"));
    let found = specs(read, versions)?.into_iter().zip(versions);
    found.map(|(spec, of)| spec.ok_or_else(|| missing(*of))).collect()
}

/// Ledger lines of a superseded version that still has some.
pub(crate) fn known_version_lines(read: &dyn Read, id: TaskId, version: u32) -> StoreResult<u32> {
    let row: Option<VersionRow> = get(read, keys::VERSIONS, &keys::version(id, version))?;
    row.map(|row| row.lines)
        .ok_or_else(|| StoreError::Corrupt(format!("version {version} of task {id} has lines and no count of them")))
}

/// How many ledger lines a row of `versions` counts.
#[cfg(any(test, madsim))]
pub(crate) fn read_version_lines(value: &[u8]) -> StoreResult<u32> {
    decode::<VersionRow>(value).map(|row| row.lines)
}

pub(crate) fn live_run(read: &dyn Read, id: RunId) -> StoreResult<Option<Run>> {
    get(read, keys::LIVE, &keys::run(id))
}

/// The live runs among these, in their order.
pub(crate) fn live_runs(read: &dyn Read, ids: &[RunId]) -> StoreResult<Vec<Option<Run>>> {
    let keys: Vec<_> = ids.iter().map(|id| keys::run(*id)).collect();
    get_many(read, keys::LIVE, &keys)
}

/// The live run, where `below` is what the engine has of it.
pub(crate) fn live_run_over(overlay: &Overlay, below: Option<Run>, id: RunId) -> StoreResult<Option<Run>> {
    over(overlay, below, keys::LIVE, &keys::run(id))
}

/// A run that its task lists as live.
pub(crate) fn known_live_run(read: &dyn Read, id: RunId) -> StoreResult<Run> {
    live_run(read, id)?.ok_or_else(|| StoreError::Corrupt(format!("run {id} is listed as live and has no row")))
}

pub(crate) fn is_live(read: &dyn Read, id: RunId) -> StoreResult<bool> {
    Ok(read.get(keys::LIVE, &keys::run(id))?.is_some())
}

pub(crate) fn finished_run(read: &dyn Read, id: RunId) -> StoreResult<Option<Run>> {
    get(read, keys::RUNS, &keys::run(id))
}

/// A run that is not live and that its task's ledger names.
pub(crate) fn known_finished_run(read: &dyn Read, id: RunId) -> StoreResult<Run> {
    finished_run(read, id)?.ok_or_else(|| StoreError::Corrupt(format!("run {id} is in the ledger and has no row")))
}

pub(crate) fn ledger_row(read: &dyn Read, line: LineKey) -> StoreResult<Option<LedgerRow>> {
    get(read, keys::LEDGER, &keys::ledger(line))
}

pub(crate) fn read_ledger_row((key, value): KeyValue) -> StoreResult<(LineKey, LedgerRow)> {
    let line = keys::read_ledger(&key).ok_or_else(|| bad_key(keys::LEDGER, &key))?;
    Ok((line, decode(&value)?))
}

/// The oldest ledger rows of a task, at most `max`.
pub(crate) fn oldest_ledger_rows(read: &dyn Read, task: TaskId, max: usize) -> StoreResult<Vec<(LineKey, LedgerRow)>> {
    ledger_rows(read, task, false).take(max).collect()
}

/// The ledger rows of a task, newest first.
pub(crate) fn newest_ledger_rows(
    read: &dyn Read,
    task: TaskId,
) -> impl Iterator<Item = StoreResult<(LineKey, LedgerRow)>> {
    ledger_rows(read, task, true)
}

fn ledger_rows(
    read: &dyn Read,
    task: TaskId,
    newest_first: bool,
) -> impl Iterator<Item = StoreResult<(LineKey, LedgerRow)>> {
    let lower = keys::task(task);
    let end = keys::after_prefix(&lower);
    let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let rows = read.scan(keys::LEDGER, Bound::Included(&lower), upper, newest_first);
    rows.map(|row| read_ledger_row(row?))
}

pub(crate) fn idempotency(read: &dyn Read, named: &[u8]) -> StoreResult<Option<IdempotencyRow>> {
    get(read, keys::IDEM, named)
}

pub(crate) fn nodes(read: &dyn Read) -> StoreResult<Vec<NodeState>> {
    read.scan(keys::NODES, Bound::Unbounded, Bound::Unbounded, false).map(|row| decode(&row?.1)).collect()
}

/// All namespaces by name. Before they are rows there is the default one, and all that is counted is its own.
pub(crate) fn namespaces(read: &dyn Read, globals: &Globals) -> StoreResult<BTreeMap<String, Namespace>> {
    let mut namespaces = BTreeMap::new();
    for row in read.scan(keys::NAMESPACES, Bound::Unbounded, Bound::Unbounded, false) {
        let (key, row) = row?;
        let name = keys::read_namespace(&key).ok_or_else(|| bad_key(keys::NAMESPACES, &key))?;
        namespaces.insert(name.to_owned(), decode(&row)?);
    }
    if globals.level < Level::NAMESPACES {
        namespaces.insert(DEFAULT_NAMESPACE.to_owned(), default_namespace(globals));
    }
    Ok(namespaces)
}

/// The default namespace while it is no row.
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
    get(read, keys::NAMESPACES, &keys::namespace(partition, name))
}

pub(crate) fn read_timer((key, value): KeyValue) -> StoreResult<TimerRow> {
    let key = keys::read_timer(&key).ok_or_else(|| bad_key(keys::TIME, &key))?;
    Ok(match key.timer {
        Timer::Task(_) => TimerRow { key, task: Some(decode(&value)?), token: None },
        Timer::Retry(_) => TimerRow { key, task: None, token: Some(decode::<RetryTimer>(&value)?.token) },
        Timer::Expire(_) | Timer::Leases(_) => TimerRow { key, task: None, token: None },
    })
}

/// The runs whose leases a row of the time index speaks of; none if it is gone.
pub(crate) fn leases_ending(read: &dyn Read, key: TimerKey) -> StoreResult<Vec<RunId>> {
    let row: Option<LeaseTimer> = get(read, keys::TIME, &keys::timer(key))?;
    Ok(row.map_or_else(Vec::new, |row| row.runs))
}

/// Rows of `names` whose keys begin with this.
pub(crate) fn beside<'a>(read: &'a dyn Read, prefix: &[u8]) -> Rows<'a> {
    let end = keys::after_prefix(prefix);
    let upper = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    read.scan(keys::NAMES, Bound::Included(prefix), upper, false)
}

/// All queues whose keys begin with this, by their keys.
pub(crate) fn queues(read: &dyn Read, prefix: &[u8]) -> StoreResult<BTreeMap<Vec<u8>, Queue>> {
    let rows = beside(read, prefix);
    rows.map(|row| row.map_err(StoreError::from).and_then(|(key, row)| Ok((key, decode(&row)?)))).collect()
}

pub(crate) fn queue(read: &dyn Read, key: &[u8]) -> StoreResult<Option<Queue>> {
    get(read, keys::NAMES, key)
}

/// A run that waits in a queue: the queue's key, its place, and since when.
pub(crate) fn read_waiting((key, value): KeyValue) -> StoreResult<(Vec<u8>, Place, Timestamp)> {
    let (queue, place) = keys::read_waiting(&key).ok_or_else(|| bad_key(keys::NAMES, &key))?;
    Ok((queue, place, decode::<WaitingRow>(&value)?.since))
}

/// The line of a key; an empty one has no row.
pub(crate) fn line(read: &dyn Read, key: &[u8]) -> StoreResult<Line> {
    Ok(get(read, keys::NAMES, key)?.unwrap_or_default())
}

/// A claim that a worker's row names.
pub(crate) fn claim(read: &dyn Read, worker: &[u8], number: u8) -> StoreResult<Option<ClaimRow>> {
    get(read, keys::NAMES, &keys::claim(worker, number))
}

pub(crate) fn worker(read: &dyn Read, key: &[u8]) -> StoreResult<Option<WorkerState>> {
    get(read, keys::NAMES, key)
}

/// The workers under these keys, in their order.
pub(crate) fn workers(read: &dyn Read, keys: &[Vec<u8>]) -> StoreResult<Vec<Option<WorkerState>>> {
    get_many(read, keys::NAMES, keys)
}

/// The worker, where `below` is what the engine has of it.
pub(crate) fn worker_over(
    overlay: &Overlay,
    below: Option<WorkerState>,
    key: &[u8],
) -> StoreResult<Option<WorkerState>> {
    over(overlay, below, keys::NAMES, key)
}

pub(crate) fn token(read: &dyn Read, key: &[u8]) -> StoreResult<Option<AccessToken>> {
    get(read, keys::NAMES, key)
}

pub(crate) fn secret(read: &dyn Read, key: &[u8]) -> StoreResult<Option<Secret>> {
    get(read, keys::NAMES, key)
}

pub(crate) fn replacement(read: &dyn Read, key: &[u8]) -> StoreResult<Option<campanile_model::Replacement>> {
    get(read, keys::NAMES, key)
}

pub(crate) fn role(read: &dyn Read, key: &[u8]) -> StoreResult<Option<Role>> {
    get(read, keys::NAMES, key)
}

pub(crate) fn access_counts(read: &dyn Read, partition: Partition) -> StoreResult<AccessCounts> {
    Ok(get(read, keys::META, &keys::meta(partition, keys::ACCESS))?.unwrap_or_default())
}

/// How many rows of the audit are whose.
pub(crate) fn audit_counts(read: &dyn Read, partition: Partition) -> StoreResult<BTreeMap<u64, u64>> {
    let rows = beside(read, &keys::beside(partition, Beside::AuditCount));
    rows.map(|row| {
        let (key, value) = row?;
        let share = keys::read_audit_share(&key).ok_or_else(|| bad_key(keys::NAMES, &key))?;
        Ok((share, decode::<AuditCount>(&value)?.rows))
    })
    .collect()
}

pub(crate) fn left(read: &dyn Read, run: RunId, what: Left) -> StoreResult<Option<Json>> {
    let row: Option<LeftRow> = get(read, keys::RUNS, &keys::left(run, what))?;
    Ok(row.map(|row| row.json))
}
