//! Tasks, as they are read and written.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use super::Problem;
use crate::json::{self, Text};
use crate::{Json, RunId, Tally, TaskId, TaskSpec, TaskStatus, Timestamp};

/// Fields of a [`TaskView`] that the cluster gives; ignored when a client sends them back with a definition.
pub const READ_ONLY_FIELDS: [&str; 12] = [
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
];

/// A task as it is read: its definition beside what the cluster knows of it.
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
    /// Every occurrence at or before this instant stands in the ledger.
    pub decided_until: Option<Timestamp>,
    /// Fires left, if the definition limits them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_fires: Option<u32>,
    /// Occurrences so far, by what became of them.
    pub tally: Tally,
    /// Why nothing of it fires, where its failures have paused it, or the node's build cannot use the definition. Only
    /// in the answer for one task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    #[serde(flatten)]
    pub spec: TaskSpec,
}

impl<'de> Deserialize<'de> for TaskView {
    /// A definition refuses fields it does not know, which serde cannot combine with flattening; so the two halves are
    /// taken apart first.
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
        }
        fn read<T: DeserializeOwned>(fields: &BTreeMap<String, Json>) -> serde_json::Result<T> {
            let fields = fields.iter().map(|(name, value)| (name.clone(), Text::from(value)));
            T::deserialize(json::object(fields.collect()))
        }
        let mut definition: BTreeMap<String, Json> = BTreeMap::deserialize(deserializer)?;
        let head = READ_ONLY_FIELDS.iter().filter_map(|field| definition.remove_entry(*field)).collect();
        let head: Head = read(&head).map_err(serde::de::Error::custom)?;
        let spec = read(&definition).map_err(serde::de::Error::custom)?;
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
            spec,
        })
    }
}

/// An occurrence to come.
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

/// The answer to a write of a task.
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
    /// What is accepted but perhaps not meant, such as an `at` in the past.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// Only in the answer to a delete: whether the task had ever fired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fired: Option<bool>,
    /// Only in the answer to a delete: the task's runs that have not ended, at most the newest 1000.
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
    /// Such as `past_at`; `no_workers`: nobody has the labels that it wants.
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

/// One line of the answer to a batch, in the order of the request's lines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
pub enum BatchLine {
    Written { line: usize, status: u16, task: TaskWritten },
    Refused { line: usize, status: u16, error: Problem },
}

/// Occurrences a task would have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Preview {
    pub items: Vec<NextView>,
}
