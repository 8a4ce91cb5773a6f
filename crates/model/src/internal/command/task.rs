//! The commands that create, update, pause, resume, delete and trigger tasks.

use bincode::{Decode, Encode};

use crate::Author;
use crate::internal::codec::extended_layout;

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

#[derive(Clone, Debug, PartialEq, Eq)]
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
    pub author: Option<Box<Author>>,
    /// The earlier version that `spec` was read from.
    pub rollback_of: Option<u32>,
}

extended_layout! { PutTask, [task, spec, mode, begins, idempotency, prepared], [author, rollback_of] }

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

#[derive(Clone, Debug, Default, PartialEq, Eq)]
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
    /// See [`crate::FireItem::calendars`].
    pub calendars: crate::LogPosition,
    /// In the gap of a restore: the last of the overdue occurrences that the new times drop, and their number.
    pub dropped: Option<(Timestamp, u64)>,
    /// See [`crate::TaskDetails::covered`].
    pub covered: crate::Covered,
    /// The definition names other tasks, and its author may not trigger backups.
    pub spares_backups: bool,
    /// See [`crate::FireItem::offsets`].
    pub offsets: Vec<i32>,
}

extended_layout! {
    PreparedPut, [expected, unchanged, since, next, period, spread], [calendars], [dropped, covered], [spares_backups],
    [offsets]
}

impl PreparedPut {
    /// Returns the placeholder that passes a restored task's watermark to the leader. If the put creates the task,
    /// occurrences at or before `decided_until` count as already decided.
    pub fn restored(decided_until: Timestamp) -> Self {
        Self { since: decided_until, ..Self::default() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PauseTask {
    pub task: TaskName,
    pub if_version: Option<u32>,
    pub author: Option<Box<Author>>,
}

extended_layout! { PauseTask, [task, if_version], [author] }

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResumeTask {
    pub task: TaskName,
    pub if_version: Option<u32>,
    pub author: Option<Box<Author>>,
}

extended_layout! { ResumeTask, [task, if_version], [author] }

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteTask {
    pub task: TaskName,
    pub if_version: Option<u32>,
    /// Cancels the task's unfinished runs; otherwise they finish.
    pub cancel_runs: bool,
    /// Leaves all cancelling to [`crate::Command::ContinueDeletion`], so that other tasks can be closed first.
    pub only_closes: bool,
}

extended_layout! { DeleteTask, [task, if_version, cancel_runs], [only_closes] }

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TriggerTask {
    pub task: TaskName,
    pub idempotency: Option<Idempotency>,
}
