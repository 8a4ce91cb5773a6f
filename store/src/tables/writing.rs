//! Typed writes of rows to the pending batch.

use campanile_model::{
    AccessToken, AuditRow, ClaimRow, IdempotencyRow, Json, LedgerRow, Namespace, NodeState, Partition, Queue, Role,
    Run, RunId, Secret, ShardTable, TaskId, TaskSpec, TaskState, Timer, Timestamp, Token, WaitQueue, WorkerState,
};
use campanile_seam::probe_row;
#[cfg(madsim)]
use campanile_seam::sim::Detail;

use super::{
    AccessCounts, AppliedPosition, AuditCount, Globals, LeaseTimer, NameRow, QueueEntryRow, RetryTimer, RunBlobRow,
    VersionRow, put,
};
use crate::effect::TaskTimer;
use crate::keys::{self, LedgerKey, QueuePosition, RunBlob, Subspace, TimerKey};
use crate::overlay::Overlay;

pub(crate) fn put_applied_position(overlay: &mut Overlay, partition: Partition, position: &AppliedPosition) {
    put(overlay, keys::META, keys::meta_key(partition, keys::POSITION), position);
}

pub(crate) fn put_globals(overlay: &mut Overlay, partition: Partition, globals: &Globals) {
    put(overlay, keys::META, keys::meta_key(partition, keys::GLOBALS), globals);
}

pub(crate) fn put_shards(overlay: &mut Overlay, partition: Partition, table: &ShardTable) {
    put(overlay, keys::META, keys::meta_key(partition, keys::SHARDS), table);
}

/// Returns a task's key in `names`. Unnamed tasks have a row there too, so that listings find them.
pub(crate) fn task_name_key(task: &TaskState) -> Vec<u8> {
    match task.name.as_str() {
        "" => keys::unnamed_task_key(&task.namespace, task.id),
        name => keys::namespaced_key(task.id.place().partition(), &task.namespace, name),
    }
}

pub(crate) fn put_task_name(overlay: &mut Overlay, task: &TaskState) {
    put(overlay, keys::NAMES, task_name_key(task), &NameRow { task: task.id });
}

pub(crate) fn delete_task_name(overlay: &mut Overlay, task: &TaskState) {
    overlay.delete(keys::NAMES, task_name_key(task));
}

pub(crate) fn put_task(overlay: &mut Overlay, task: &TaskState) {
    probe_row!(Task, Box::new(task.clone()));
    put(overlay, keys::TASKS, keys::task_key(task.id).to_vec(), task);
}

pub(crate) fn delete_task(overlay: &mut Overlay, id: TaskId) {
    probe_row!(TaskDeleted, id);
    overlay.delete(keys::TASKS, keys::task_key(id).to_vec());
}

pub(crate) fn put_spec(overlay: &mut Overlay, id: TaskId, version: u32, spec: &TaskSpec) {
    probe_row!(Detail, Detail::Spec(id, version, Box::new(spec.clone())));
    put(overlay, keys::SPECS, keys::version_key(id, version), spec);
}

pub(crate) fn delete_spec(overlay: &mut Overlay, id: TaskId, version: u32) {
    overlay.delete(keys::SPECS, keys::version_key(id, version));
}

pub(crate) fn put_version_refs(overlay: &mut Overlay, id: TaskId, version: u32, entries: u32) {
    put(overlay, keys::VERSIONS, keys::version_key(id, version), &VersionRow { entries });
}

/// Deletes a superseded version, with its definition, once nothing refers to it.
pub(crate) fn delete_version(overlay: &mut Overlay, id: TaskId, version: u32) {
    overlay.delete(keys::VERSIONS, keys::version_key(id, version));
    delete_spec(overlay, id, version);
}

pub(crate) fn put_live_run(overlay: &mut Overlay, run: &Run) {
    probe_row!(Run, Box::new(run.clone()));
    put(overlay, keys::LIVE, keys::run_key(run.id).to_vec(), run);
}

/// Moves a run from `live` to `runs`.
pub(crate) fn move_finished_run(overlay: &mut Overlay, run: &Run) {
    probe_row!(Run, Box::new(run.clone()));
    overlay.delete(keys::LIVE, keys::run_key(run.id).to_vec());
    put(overlay, keys::RUNS, keys::run_key(run.id).to_vec(), run);
}

/// Updates a run that is already in `runs`.
pub(crate) fn put_finished_run(overlay: &mut Overlay, run: &Run) {
    probe_row!(Detail, Detail::Ended(Box::new(run.clone())));
    put(overlay, keys::RUNS, keys::run_key(run.id).to_vec(), run);
}

pub(crate) fn delete_finished_run(overlay: &mut Overlay, id: RunId) {
    overlay.delete(keys::RUNS, keys::run_key(id).to_vec());
}

pub(crate) fn put_ledger_row(overlay: &mut Overlay, entry: LedgerKey, row: &LedgerRow) {
    put(overlay, keys::LEDGER, keys::ledger_key(entry), row);
}

pub(crate) fn delete_ledger_row(overlay: &mut Overlay, entry: LedgerKey) {
    overlay.delete(keys::LEDGER, keys::ledger_key(entry));
}

pub(crate) fn put_idempotency(overlay: &mut Overlay, key: Vec<u8>, row: &IdempotencyRow) {
    put(overlay, keys::IDEM, key, row);
}

pub(crate) fn put_namespace(overlay: &mut Overlay, partition: Partition, name: &str, row: &Namespace) {
    put(overlay, keys::NAMESPACES, keys::namespace_key(partition, name), row);
}

pub(crate) fn delete_namespace(overlay: &mut Overlay, partition: Partition, name: &str) {
    overlay.delete(keys::NAMESPACES, keys::namespace_key(partition, name));
}

pub(crate) fn put_node(overlay: &mut Overlay, partition: Partition, node: &NodeState) {
    probe_row!(Node, node.clone());
    put(overlay, keys::NODES, keys::node_key(partition, node.id), node);
}

pub(crate) fn put_task_timer(overlay: &mut Overlay, wake_at: Timestamp, task: TaskId, timer: &TaskTimer) {
    put(overlay, keys::TIME, keys::timer_key(TimerKey { wake_at, timer: Timer::Task(task) }), timer);
}

pub(crate) fn put_retry_timer(overlay: &mut Overlay, wake_at: Timestamp, run: RunId, token: Token) {
    put(overlay, keys::TIME, keys::timer_key(TimerKey { wake_at, timer: Timer::Retry(run) }), &RetryTimer { token });
}

/// Arms a task's expiry timer. The key holds all the data, so the value is empty.
pub(crate) fn put_expiry_timer(overlay: &mut Overlay, wake_at: Timestamp, task: TaskId) {
    overlay.put(keys::TIME, keys::timer_key(TimerKey { wake_at, timer: Timer::Expire(task) }), Vec::new());
}

pub(crate) fn put_lease_timer(overlay: &mut Overlay, key: TimerKey, runs: Vec<RunId>) {
    put(overlay, keys::TIME, keys::timer_key(key), &LeaseTimer { runs });
}

pub(crate) fn put_queue(overlay: &mut Overlay, key: Vec<u8>, queue: &Queue) {
    put(overlay, keys::NAMES, key, queue);
}

pub(crate) fn put_wait_queue(overlay: &mut Overlay, key: &[u8], queue: &WaitQueue) {
    if *queue == WaitQueue::default() {
        overlay.delete(keys::NAMES, key.to_vec());
    } else {
        put(overlay, keys::NAMES, key.to_vec(), queue);
    }
}

pub(crate) fn put_queue_entry(overlay: &mut Overlay, queue_key: &[u8], position: QueuePosition, since: Timestamp) {
    put(overlay, keys::NAMES, keys::queue_entry_key(queue_key, position), &QueueEntryRow { since });
}

pub(crate) fn put_worker(overlay: &mut Overlay, key: Vec<u8>, worker: &WorkerState) {
    probe_row!(Detail, worker_detail(&key, Some(worker)));
    put(overlay, keys::NAMES, key, worker);
}

pub(crate) fn delete_worker(overlay: &mut Overlay, key: Vec<u8>) {
    probe_row!(Detail, worker_detail(&key, None));
    overlay.delete(keys::NAMES, key);
}

#[cfg(madsim)]
fn worker_detail(key: &[u8], row: Option<&WorkerState>) -> Detail {
    let (namespace, name) = keys::parse_subspace_key(key).unwrap_or_default();
    let worker = campanile_model::WorkerName { namespace: namespace.to_owned(), name: name.to_owned() };
    Detail::Worker(worker, row.cloned().map(Box::new))
}

pub(crate) fn put_claim(overlay: &mut Overlay, worker_key: &[u8], number: u8, claim: &ClaimRow) {
    put(overlay, keys::NAMES, keys::claim_key(worker_key, number), claim);
}

pub(crate) fn put_token(overlay: &mut Overlay, key: Vec<u8>, token: &AccessToken) {
    put(overlay, keys::NAMES, key, token);
}

pub(crate) fn put_secret(overlay: &mut Overlay, key: Vec<u8>, secret: &Secret) {
    put(overlay, keys::NAMES, key, secret);
}

pub(crate) fn put_token_replacement(overlay: &mut Overlay, key: Vec<u8>, row: &campanile_model::Replacement) {
    put(overlay, keys::NAMES, key, row);
}

pub(crate) fn put_role(overlay: &mut Overlay, key: Vec<u8>, role: &Role) {
    put(overlay, keys::NAMES, key, role);
}

pub(crate) fn put_audit(overlay: &mut Overlay, key: Vec<u8>, row: &AuditRow) {
    put(overlay, keys::NAMES, key, row);
}

pub(crate) fn put_audit_count(overlay: &mut Overlay, partition: Partition, bucket: u64, rows: u64) {
    let key = keys::audit_bucket_key(partition, Subspace::AuditCount, bucket);
    if rows == 0 {
        overlay.delete(keys::NAMES, key);
    } else {
        put(overlay, keys::NAMES, key, &AuditCount { rows });
    }
}

pub(crate) fn put_access_counts(overlay: &mut Overlay, partition: Partition, counts: &AccessCounts) {
    put(overlay, keys::META, keys::meta_key(partition, keys::ACCESS), counts);
}

pub(crate) fn put_run_blob(overlay: &mut Overlay, run: RunId, kind: RunBlob, json: &Json) {
    put(overlay, keys::RUNS, keys::run_blob_key(run, kind), &RunBlobRow { json: json.clone() });
}

pub(crate) fn delete_run_blob(overlay: &mut Overlay, run: RunId, kind: RunBlob) {
    overlay.delete(keys::RUNS, keys::run_blob_key(run, kind));
}
