//! Rows, written into the batch that is being built.

use campanile_model::{
    AccessToken, AuditRow, ClaimRow, IdempotencyRow, Json, LedgerRow, Line, Namespace, NodeState, Partition, Queue,
    Role, Run, RunId, Secret, ShardTable, TaskId, TaskSpec, TaskState, Timer, Timestamp, Token, WorkerState,
};
#[cfg(madsim)]
use campanile_seam::sim::Detail;
use campanile_seam::wrote;

use super::{
    AccessCounts, AuditCount, Globals, LeaseTimer, LeftRow, NameRow, Position, RetryTimer, VersionRow, WaitingRow, put,
};
use crate::effect::TaskTimer;
use crate::keys::{self, Beside, Left, LineKey, Place, TimerKey};
use crate::overlay::Overlay;

pub(crate) fn put_position(overlay: &mut Overlay, partition: Partition, position: &Position) {
    put(overlay, keys::META, keys::meta(partition, keys::POSITION), position);
}

pub(crate) fn put_globals(overlay: &mut Overlay, partition: Partition, globals: &Globals) {
    put(overlay, keys::META, keys::meta(partition, keys::GLOBALS), globals);
}

pub(crate) fn put_shards(overlay: &mut Overlay, partition: Partition, table: &ShardTable) {
    put(overlay, keys::META, keys::meta(partition, keys::SHARDS), table);
}

/// A task's row in the list of names; one without a name has a row there too, so that lists find it.
pub(crate) fn name_key(task: &TaskState) -> Vec<u8> {
    match task.name.as_str() {
        "" => keys::unnamed(&task.namespace, task.id),
        name => keys::named(task.id.place().partition(), &task.namespace, name),
    }
}

pub(crate) fn put_name(overlay: &mut Overlay, task: &TaskState) {
    put(overlay, keys::NAMES, name_key(task), &NameRow { task: task.id });
}

pub(crate) fn delete_name(overlay: &mut Overlay, task: &TaskState) {
    overlay.delete(keys::NAMES, name_key(task));
}

pub(crate) fn put_task(overlay: &mut Overlay, task: &TaskState) {
    wrote!(Task, Box::new(task.clone()));
    put(overlay, keys::TASKS, keys::task(task.id).to_vec(), task);
}

pub(crate) fn delete_task(overlay: &mut Overlay, id: TaskId) {
    wrote!(Gone, id);
    overlay.delete(keys::TASKS, keys::task(id).to_vec());
}

pub(crate) fn put_spec(overlay: &mut Overlay, id: TaskId, version: u32, spec: &TaskSpec) {
    wrote!(Detail, Detail::Spec(id, version, Box::new(spec.clone())));
    put(overlay, keys::SPECS, keys::version(id, version), spec);
}

pub(crate) fn delete_spec(overlay: &mut Overlay, id: TaskId, version: u32) {
    overlay.delete(keys::SPECS, keys::version(id, version));
}

pub(crate) fn put_version_lines(overlay: &mut Overlay, id: TaskId, version: u32, lines: u32) {
    put(overlay, keys::VERSIONS, keys::version(id, version), &VersionRow { lines });
}

/// A superseded version that nothing refers to any more.
pub(crate) fn delete_version(overlay: &mut Overlay, id: TaskId, version: u32) {
    overlay.delete(keys::VERSIONS, keys::version(id, version));
    delete_spec(overlay, id, version);
}

pub(crate) fn put_live_run(overlay: &mut Overlay, run: &Run) {
    wrote!(Run, Box::new(run.clone()));
    put(overlay, keys::LIVE, keys::run(run.id).to_vec(), run);
}

/// Moves a run from `live` to `runs`.
pub(crate) fn move_finished_run(overlay: &mut Overlay, run: &Run) {
    wrote!(Run, Box::new(run.clone()));
    overlay.delete(keys::LIVE, keys::run(run.id).to_vec());
    put(overlay, keys::RUNS, keys::run(run.id).to_vec(), run);
}

/// A run that has moved before.
pub(crate) fn put_finished_run(overlay: &mut Overlay, run: &Run) {
    wrote!(Detail, Detail::Ended(Box::new(run.clone())));
    put(overlay, keys::RUNS, keys::run(run.id).to_vec(), run);
}

pub(crate) fn delete_finished_run(overlay: &mut Overlay, id: RunId) {
    overlay.delete(keys::RUNS, keys::run(id).to_vec());
}

pub(crate) fn put_ledger_row(overlay: &mut Overlay, line: LineKey, row: &LedgerRow) {
    put(overlay, keys::LEDGER, keys::ledger(line), row);
}

pub(crate) fn delete_ledger_row(overlay: &mut Overlay, line: LineKey) {
    overlay.delete(keys::LEDGER, keys::ledger(line));
}

pub(crate) fn put_idempotency(overlay: &mut Overlay, named: Vec<u8>, row: &IdempotencyRow) {
    put(overlay, keys::IDEM, named, row);
}

pub(crate) fn put_namespace(overlay: &mut Overlay, partition: Partition, name: &str, row: &Namespace) {
    put(overlay, keys::NAMESPACES, keys::namespace(partition, name), row);
}

pub(crate) fn delete_namespace(overlay: &mut Overlay, partition: Partition, name: &str) {
    overlay.delete(keys::NAMESPACES, keys::namespace(partition, name));
}

pub(crate) fn put_node(overlay: &mut Overlay, partition: Partition, node: &NodeState) {
    wrote!(Node, node.clone());
    put(overlay, keys::NODES, keys::node(partition, node.id), node);
}

pub(crate) fn put_task_timer(overlay: &mut Overlay, wake_at: Timestamp, task: TaskId, timer: &TaskTimer) {
    put(overlay, keys::TIME, keys::timer(TimerKey { wake_at, timer: Timer::Task(task) }), timer);
}

pub(crate) fn put_retry_timer(overlay: &mut Overlay, wake_at: Timestamp, run: RunId, token: Token) {
    put(overlay, keys::TIME, keys::timer(TimerKey { wake_at, timer: Timer::Retry(run) }), &RetryTimer { token });
}

/// The key says it all; the row is empty.
pub(crate) fn put_expiry_timer(overlay: &mut Overlay, wake_at: Timestamp, task: TaskId) {
    overlay.put(keys::TIME, keys::timer(TimerKey { wake_at, timer: Timer::Expire(task) }), Vec::new());
}

pub(crate) fn put_lease_timer(overlay: &mut Overlay, key: TimerKey, runs: Vec<RunId>) {
    put(overlay, keys::TIME, keys::timer(key), &LeaseTimer { runs });
}

pub(crate) fn put_queue(overlay: &mut Overlay, key: Vec<u8>, queue: &Queue) {
    put(overlay, keys::NAMES, key, queue);
}

pub(crate) fn put_line(overlay: &mut Overlay, key: &[u8], line: &Line) {
    if *line == Line::default() {
        overlay.delete(keys::NAMES, key.to_vec());
    } else {
        put(overlay, keys::NAMES, key.to_vec(), line);
    }
}

pub(crate) fn put_waiting(overlay: &mut Overlay, queue: &[u8], place: Place, since: Timestamp) {
    put(overlay, keys::NAMES, keys::waiting(queue, place), &WaitingRow { since });
}

pub(crate) fn put_worker(overlay: &mut Overlay, key: Vec<u8>, worker: &WorkerState) {
    wrote!(Detail, of_worker(&key, Some(worker)));
    put(overlay, keys::NAMES, key, worker);
}

pub(crate) fn delete_worker(overlay: &mut Overlay, key: Vec<u8>) {
    wrote!(Detail, of_worker(&key, None));
    overlay.delete(keys::NAMES, key);
}

#[cfg(madsim)]
fn of_worker(key: &[u8], row: Option<&WorkerState>) -> Detail {
    let (namespace, name) = keys::read_beside(key).unwrap_or_default();
    let worker = campanile_model::WorkerName { namespace: namespace.to_owned(), name: name.to_owned() };
    Detail::Worker(worker, row.cloned().map(Box::new))
}

pub(crate) fn put_claim(overlay: &mut Overlay, worker: &[u8], number: u8, claim: &ClaimRow) {
    put(overlay, keys::NAMES, keys::claim(worker, number), claim);
}

pub(crate) fn put_token(overlay: &mut Overlay, key: Vec<u8>, token: &AccessToken) {
    put(overlay, keys::NAMES, key, token);
}

pub(crate) fn put_secret(overlay: &mut Overlay, key: Vec<u8>, secret: &Secret) {
    put(overlay, keys::NAMES, key, secret);
}

pub(crate) fn put_replacement(overlay: &mut Overlay, key: Vec<u8>, row: &campanile_model::Replacement) {
    put(overlay, keys::NAMES, key, row);
}

pub(crate) fn put_role(overlay: &mut Overlay, key: Vec<u8>, role: &Role) {
    put(overlay, keys::NAMES, key, role);
}

pub(crate) fn put_audit(overlay: &mut Overlay, key: Vec<u8>, row: &AuditRow) {
    put(overlay, keys::NAMES, key, row);
}

pub(crate) fn put_audit_count(overlay: &mut Overlay, partition: Partition, share: u64, rows: u64) {
    let key = keys::audit_share(partition, Beside::AuditCount, share);
    if rows == 0 {
        overlay.delete(keys::NAMES, key);
    } else {
        put(overlay, keys::NAMES, key, &AuditCount { rows });
    }
}

pub(crate) fn put_access_counts(overlay: &mut Overlay, partition: Partition, counts: &AccessCounts) {
    put(overlay, keys::META, keys::meta(partition, keys::ACCESS), counts);
}

pub(crate) fn put_left(overlay: &mut Overlay, run: RunId, what: Left, json: &Json) {
    put(overlay, keys::RUNS, keys::left(run, what), &LeftRow { json: json.clone() });
}

pub(crate) fn delete_left(overlay: &mut Overlay, run: RunId, what: Left) {
    overlay.delete(keys::RUNS, keys::left(run, what));
}
