//! The `names` family, which maps task names to ids, and the subspaces that other tables of level 15 have in it.
//!
//! | Key | Value |
//! |---|---|
//! | namespace, 0, name; or namespace, 1, id | `TaskId` |

use bincode::{Decode, Encode};
use campanile_model::codec::Versioned;
use campanile_model::{RunId, TaskId, TaskName, TaskState, TaskStatus};

use super::keys::{PARTITION, namespaced_key};
use super::rows::{decode, get, put};
use super::tasks::{required_task, task, task_key};
use crate::engine::{Family, KeyValue, Read, Rows};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const NAMES: Family = Family::new("names");

/// A seek costs about as much as passing this many rows.
const SEEK_ROWS: usize = 8;

/// The tables that share the `names` family with task names. The discriminant is the key's second byte; no namespace
/// starts with such a byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subspace {
    Queue = 1,
    /// Runs that wait in a queue for a worker.
    QueueEntry = 2,
    Worker = 3,
    Claim = 4,
    DeadLetter = 5,
    /// The state of each concurrency or rate limit key.
    WaitQueue = 6,
    /// Runs that are blocked on a limit key.
    WaitQueueEntry = 7,
    Token = 8,
    Role = 9,
    Audit = 10,
    Secret = 11,
    /// An index of the audit rows by bucket: see [`campanile_model::Actor::share`].
    AuditIndex = 12,
    AuditCount = 13,
}

impl Subspace {
    /// Returns the subspace of a key in `names`, or `None` for a task name.
    pub fn of(key: &[u8]) -> Option<Self> {
        let work_kinds = [
            Self::Queue,
            Self::QueueEntry,
            Self::Worker,
            Self::Claim,
            Self::DeadLetter,
            Self::WaitQueue,
            Self::WaitQueueEntry,
        ];
        let access_kinds = [Self::Token, Self::Role, Self::Audit, Self::Secret, Self::AuditIndex, Self::AuditCount];
        work_kinds.into_iter().chain(access_kinds).find(|kind| key.get(1) == Some(&(*kind as u8)))
    }
}

/// Returns the prefix of all keys in a subspace.
pub fn subspace_prefix(kind: Subspace) -> [u8; 2] {
    [PARTITION, kind as u8]
}

/// Returns the key of a named row in a subspace, such as a queue or a worker. With an empty name, returns the prefix of
/// all such rows in the namespace.
pub fn subspace_key(kind: Subspace, namespace: &str, name: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 3 + name.len());
    key.extend_from_slice(&subspace_prefix(kind));
    key.extend_from_slice(namespace.as_bytes());
    key.push(0);
    key.extend_from_slice(name.as_bytes());
    key
}

/// Returns the namespace and name in a key from [`subspace_key`].
pub fn parse_subspace_key(key: &[u8]) -> Option<(&str, &str)> {
    let text = std::str::from_utf8(key.get(2..)?).ok()?;
    text.split_once('\0')
}

/// Copies a key into another subspace, reserving capacity for `extra` more bytes.
pub(crate) fn with_subspace(key: &[u8], kind: Subspace, extra: usize) -> Vec<u8> {
    let mut copy = Vec::with_capacity(key.len() + extra);
    copy.extend_from_slice(key);
    copy[1] = kind as u8;
    copy
}

/// Returns the key of an unnamed task in `names`. Unnamed tasks sort by id, after the namespace's named tasks.
pub fn unnamed_task_key(namespace: &str, id: TaskId) -> Vec<u8> {
    let mut key = unnamed_task_prefix(namespace);
    key.extend_from_slice(&task_key(id));
    key
}

/// Returns the key prefix of a namespace's unnamed tasks.
pub fn unnamed_task_prefix(namespace: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(namespace.len() + 10);
    key.push(PARTITION);
    key.extend_from_slice(namespace.as_bytes());
    key.push(1);
    key
}

/// Maps a task's name to its id.
#[derive(Debug, Encode, Decode)]
pub(crate) struct NameRow {
    task: TaskId,
}

impl Versioned for NameRow {
    const NAME: &'static str = "task name";
}

pub(super) fn task_id_by_name(read: &dyn Read, task: &TaskName) -> StoreResult<Option<TaskId>> {
    let row: Option<NameRow> = get(read, NAMES, &namespaced_key(&task.namespace, &task.name))?;
    Ok(row.map(|row| row.task))
}

pub(crate) fn decode_name_row(value: &[u8]) -> StoreResult<TaskId> {
    decode::<NameRow>(value).map(|row| row.task)
}

/// Scans the rows of `names` whose keys start with `prefix`.
pub(crate) fn scan_names<'a>(read: &'a dyn Read, prefix: &[u8]) -> Rows<'a> {
    super::scan_prefix(read, NAMES, prefix, None)
}

/// Visits the first `max` rows of each group in a subspace. The keys of a group differ only in the run's id at their end.
pub(crate) fn visit_first_rows(
    read: &dyn Read,
    subspace: [u8; 2],
    max: usize,
    mut visit: impl FnMut(KeyValue) -> StoreResult<()>,
) -> StoreResult<()> {
    let mut rows = scan_names(read, &subspace);
    let mut group = Vec::new();
    let mut count = 0;
    while let Some((key, value)) = rows.next().transpose()? {
        let own_group = &key[..key.len().saturating_sub(size_of::<RunId>())];
        if group != own_group {
            group = own_group.to_vec();
            count = 0;
        }
        count += 1;
        if count <= max {
            visit((key, value))?;
        } else if count > max + SEEK_ROWS {
            let last = [&group[..], &[u8::MAX; size_of::<RunId>()]].concat();
            rows = super::scan_prefix(read, NAMES, &subspace, Some(&last));
        }
    }
    Ok(())
}

/// Returns a task's key in `names`. Unnamed tasks have a row there too, so that listings find them.
pub(crate) fn task_name_key(task: &TaskState) -> Vec<u8> {
    match task.name.as_str() {
        "" => unnamed_task_key(&task.namespace, task.id),
        name => namespaced_key(&task.namespace, name),
    }
}

pub(crate) fn put_task_name(overlay: &mut Overlay, task: &TaskState) {
    put(overlay, NAMES, task_name_key(task), &NameRow { task: task.id });
}

pub(crate) fn delete_task_name(overlay: &mut Overlay, task: &TaskState) {
    overlay.delete(NAMES, task_name_key(task));
}

/// Finds a task by the name that a client uses, which may be the text of its id. Ignores deleted tasks.
pub(crate) fn find_task(read: &dyn Read, task_name: &TaskName) -> StoreResult<Option<TaskState>> {
    Ok(find_any_task(read, task_name)?.filter(|task| task.status != TaskStatus::Deleted))
}

/// Like [`find_task`], but also finds a deleted task by its id, and one that is being deleted by its name.
pub(crate) fn find_any_task(read: &dyn Read, task_name: &TaskName) -> StoreResult<Option<TaskState>> {
    let found = match task_name.name.parse::<TaskId>() {
        Ok(id) => task(read, id)?,
        Err(_) => match task_id_by_name(read, task_name)? {
            Some(id) => Some(required_task(read, id)?),
            None => None,
        },
    };
    Ok(found.filter(|task| task.namespace == task_name.namespace))
}

pub fn queue_key(namespace: &str, queue: &str) -> Vec<u8> {
    subspace_key(Subspace::Queue, namespace, queue)
}

pub fn worker_key(namespace: &str, name: &str) -> Vec<u8> {
    subspace_key(Subspace::Worker, namespace, name)
}
