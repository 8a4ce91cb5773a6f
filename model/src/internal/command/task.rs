//! The commands that create, update, pause, resume, delete and trigger tasks.

use bincode::{Decode, Encode};

use crate::{Millis, Next, TaskId, TaskSpec, TaskStatus, Timestamp};

/// A client's reference to a task. A name that parses as a [`TaskId`] is treated as an id.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TaskName {
    pub namespace: String,
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Idempotency {
    pub key: String,
    /// A hash of the request's content.
    pub fingerprint: u128,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PutTask {
    /// An empty name creates a task whose name is its id.
    pub task: TaskName,
    pub spec: TaskSpec,
    pub mode: PutMode,
    /// The status of a newly created task: `Active`, or the status that a restored task had. A finished task has no
    /// occurrence left, whatever its schedules say.
    pub begins: TaskStatus,
    pub idempotency: Option<Idempotency>,
    /// Filled in by the leader. For a restored task, the leader receives [`PreparedPut::restored`] here.
    pub prepared: Option<PreparedPut>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PutMode {
    /// Rejected if the name is taken (`POST`, or `PUT` with `If-None-Match: *`).
    Create,
    /// Creates or updates (`PUT`).
    Upsert,
    /// Rejected unless the task exists at this version (`PUT` with `If-Match`).
    UpdateVersion(u32),
    /// Rejected unless the task exists (`PUT` with `If-Match: *`).
    Update,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PreparedPut {
    /// The task and version that had the name when the put was prepared, if any. The put is a conflict if that has
    /// changed.
    pub expected: Option<(TaskId, u32)>,
    /// The definition equals the current one: nothing is written.
    pub unchanged: bool,
    /// See [`crate::TaskState::since`].
    pub since: Timestamp,
    /// The first occurrence of the new version.
    pub next: Option<Next>,
    /// Set if the new version's occurrences repeat at exactly this interval without end. The next occurrence can then
    /// be computed without reading the definition.
    pub period: Option<Millis>,
    /// See [`crate::TaskState::spread`]; an update keeps the task's.
    pub spread: u64,
}

impl PreparedPut {
    /// Returns the placeholder that passes a restored task's watermark to the leader. If the put creates the task,
    /// occurrences at or before `decided_until` count as already decided.
    pub fn restored(decided_until: Timestamp) -> Self {
        Self { expected: None, unchanged: false, since: decided_until, next: None, period: None, spread: 0 }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PauseTask {
    pub task: TaskName,
    pub if_version: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ResumeTask {
    pub task: TaskName,
    pub if_version: Option<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DeleteTask {
    pub task: TaskName,
    pub if_version: Option<u32>,
    /// Cancels the task's unfinished runs; otherwise they finish.
    pub cancel_runs: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TriggerTask {
    pub task: TaskName,
    pub idempotency: Option<Idempotency>,
}
