//! API types for reading and writing tasks.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use super::Problem;
use crate::base::json;
use crate::base::json::Text;
use crate::{Json, RunId, Tally, TaskId, TaskSpec, TaskStatus, Timestamp};

/// The fields of a [`TaskView`] that the cluster sets. They are ignored when a client sends them back with a
/// definition.
pub const READ_ONLY_FIELDS: [&str; 13] = [
    "id",
    "namespace",
    "name",
    "version",
    "state",
    "created_at",
    "updated_at",
    "next",
    "decided_until",
    "remaining_fires",
    "tally",
    "problem",
    "status",
];

/// A task's definition and its current state.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TaskView {
    pub id: TaskId,
    pub namespace: String,
    pub name: String,
    pub version: u32,
    pub state: TaskStatus,
    pub created_at: Timestamp,
    /// When the current version was written.
    pub updated_at: Timestamp,
    /// The next occurrence; null when there is none.
    pub next: Option<NextView>,
    /// The watermark: every occurrence at or before this instant is recorded in the ledger.
    pub decided_until: Option<Timestamp>,
    /// Fires left, if the definition limits them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_fires: Option<u32>,
    /// Counts of the occurrences so far, by outcome.
    pub tally: Tally,
    /// Why the task does not fire: failures have paused it, or the node's build cannot use its definition. Present only
    /// in responses for a single task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// How the task's latest runs ended. Present only with `include=status`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub status: Option<ResultsView>,
    #[serde(flatten)]
    pub spec: TaskSpec,
}

impl<'de> Deserialize<'de> for TaskView {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Head {
            id: TaskId,
            namespace: String,
            name: String,
            version: u32,
            state: TaskStatus,
            created_at: Timestamp,
            updated_at: Timestamp,
            next: Option<NextView>,
            decided_until: Option<Timestamp>,
            remaining_fires: Option<u32>,
            tally: Tally,
            problem: Option<String>,
            status: Option<ResultsView>,
        }
        let (head, spec): (Head, _) = deserialize_split(deserializer, &READ_ONLY_FIELDS)?;
        Ok(Self {
            id: head.id,
            namespace: head.namespace,
            name: head.name,
            version: head.version,
            state: head.state,
            created_at: head.created_at,
            updated_at: head.updated_at,
            next: head.next,
            decided_until: head.decided_until,
            remaining_fires: head.remaining_fires,
            tally: head.tally,
            problem: head.problem,
            status: head.status,
            spec,
        })
    }
}

/// Reads an object that has the fields `head` beside those of a definition. A definition rejects unknown fields, and
/// serde cannot combine that with `flatten`.
pub(super) fn deserialize_split<'de, D: Deserializer<'de>, H: DeserializeOwned, S: DeserializeOwned>(
    deserializer: D,
    head: &[&str],
) -> Result<(H, S), D::Error> {
    fn read<T: DeserializeOwned>(fields: &BTreeMap<String, Json>) -> serde_json::Result<T> {
        let fields = fields.iter().map(|(name, value)| (name.clone(), Text::from(value)));
        T::deserialize(json::object(fields.collect()))
    }
    let mut definition: BTreeMap<String, Json> = BTreeMap::deserialize(deserializer)?;
    let head = head.iter().filter_map(|field| definition.remove_entry(*field)).collect();
    read(&head).and_then(|head| Ok((head, read(&definition)?))).map_err(serde::de::Error::custom)
}

/// How a task's latest runs ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ResultsView {
    /// The run that ended last. Null until a run has ended, like `last_result` and `last_finished_at`.
    pub last_run: Option<RunId>,
    pub last_result: Option<crate::RunState>,
    pub last_finished_at: Option<Timestamp>,
    /// When a run last succeeded.
    pub last_success: Option<Timestamp>,
    /// Runs that failed, timed out or were missed since the last success.
    pub consecutive_failures: u32,
    /// The latest runs, newest first. Present only with `include=summary`, like `schedules`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recent_runs: Vec<RecentRun>,
    /// Each schedule in words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<String>,
    /// How many jobs have started no run, because their `dedup` key was taken.
    #[serde(default, skip_serializing_if = "crate::internal::codec::is_default")]
    pub deduplicated_jobs: u64,
    /// The work for which a deletion without `runs=cancel` is refused. Present only in the response for a single task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_for: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RecentRun {
    pub id: RunId,
    pub state: crate::RunState,
    pub scheduled_at: Timestamp,
}

impl From<&crate::Run> for RecentRun {
    fn from(run: &crate::Run) -> Self {
        Self { id: run.id, state: run.state, scheduled_at: run.scheduled_at }
    }
}

impl From<crate::Results> for ResultsView {
    fn from(crate::Results { last, last_success, failures }: crate::Results) -> Self {
        Self {
            last_run: last.map(|(run, ..)| run),
            last_result: last.map(|(_, state, _)| state),
            last_finished_at: last.map(|(.., at)| at),
            last_success,
            consecutive_failures: failures,
            ..Self::default()
        }
    }
}

/// An upcoming occurrence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NextView {
    /// Nominal instant.
    pub scheduled_at: Timestamp,
    /// The nominal instant plus jitter.
    pub due_at: Timestamp,
}

impl From<crate::Next> for NextView {
    fn from(next: crate::Next) -> Self {
        Self { scheduled_at: next.scheduled_at, due_at: next.due_at }
    }
}

/// The response to a write of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TaskWritten {
    pub id: TaskId,
    pub namespace: String,
    pub name: String,
    pub version: u32,
    pub state: TaskStatus,
    pub change: Change,
    pub next: Option<NextView>,
    /// Settings that were accepted but may be mistakes, such as an `at` in the past.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// Only in the response to a delete: whether the task ever fired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fired: Option<bool>,
    /// Only in the response to a delete: the task's unfinished runs, at most the newest 1000.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub live_runs: Vec<RunId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Change {
    Created,
    Updated,
    /// The definition equals the current one; nothing was written.
    Unchanged,
    Paused,
    Resumed,
    Deleted,
}

impl From<crate::TaskChange> for Change {
    fn from(change: crate::TaskChange) -> Self {
        match change {
            crate::TaskChange::Created => Self::Created,
            crate::TaskChange::Updated => Self::Updated,
            crate::TaskChange::Unchanged => Self::Unchanged,
            crate::TaskChange::Paused => Self::Paused,
            crate::TaskChange::Resumed => Self::Resumed,
            crate::TaskChange::Deleted => Self::Deleted,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Warning {
    /// For example `past_at`, or `no_workers` if no worker has the labels that the task requires.
    pub code: String,
    pub message: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
}

impl Warning {
    pub fn new(code: &str, message: impl Into<String>) -> Self {
        Self { code: code.into(), message: message.into(), field: None }
    }

    #[must_use]
    pub fn with_field(self, field: impl Into<String>) -> Self {
        Self { field: Some(field.into()), ..self }
    }
}

/// The result for one line of a batch. Results are in the order of the request's lines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum BatchLine {
    Written { line: usize, status: u16, task: TaskWritten },
    Refused { line: usize, status: u16, error: Problem },
}

/// The body of `POST …/tasks:delete`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct DeleteTasks {
    pub tasks: Vec<SelectedTask>,
    /// Cancels the tasks' runs, and discards their dead letters and waiting events.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancel_runs: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SelectedTask {
    pub id: TaskId,
    /// Only if the task is at this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
}

/// The result for each task of a [`DeleteTasks`], in order. `line` counts them from 1.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeletedTasks {
    pub items: Vec<BatchLine>,
}

/// The occurrences that a task would have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Preview {
    pub items: Vec<NextView>,
    /// Each schedule in words. Present only in the preview of a definition.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub schedules: Vec<String>,
}
