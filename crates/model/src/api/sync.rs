//! API types for the sync of an app's tasks.

use serde::{Deserialize, Serialize};

use super::tasks::{Change, Warning};
use crate::Json;
use crate::codec::is_default;

/// The body of `POST …/tasks:sync`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SyncRequest {
    /// The app's name, which marks its tasks. Only a named app can pause or prune.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// All tasks in the app's code.
    pub tasks: Vec<AppTask>,
    /// Further queues of the app. The sync warns of an unnamed app's other tasks in these, and in its tasks' queues.
    #[serde(default, skip_serializing_if = "is_default")]
    pub queues: Vec<String>,
    /// Also takes over the tasks that another app or a person has written, unless they are in a set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub force: bool,
    /// Reports what would happen, and changes nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dry_run: bool,
    /// Moves live runs out of the queues that their tasks have left.
    #[serde(default, skip_serializing_if = "is_default")]
    pub move_runs: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub removed: Removed,
}

/// A task in an app's code.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AppTask {
    pub name: String,
    /// Earlier names. Their tasks get this definition, without its schedules and triggers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub former_names: Vec<String>,
    /// As in the body of a task's `PUT`.
    pub definition: Json,
}

/// What a sync does with the app's tasks that are no longer in its code. It always warns of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Removed {
    #[default]
    Keep,
    /// Pauses them, until a sync has them again.
    Pause,
    /// Deletes those without live runs, dead letters and schedules that trigger them, and pauses the others.
    Prune,
}

/// The response to a sync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Synced {
    /// In the order of the request.
    pub tasks: Vec<SyncedTask>,
    /// Each message names its task.
    pub warnings: Vec<Warning>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SyncedTask {
    pub name: String,
    /// Absent if the task was skipped, because it is not this app's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<Change>,
}
