//! API types for machines: workers that keep their names across restarts, and sign off when they exit.

use serde::{Deserialize, Serialize};

use crate::{RunId, RunState, Timestamp, WorkerOrder};

/// The body of `PUT …/workers/{name}/machine`. An agent sends it at its start, after a change, every 20 seconds, and
/// at its exit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, bincode::Encode, bincode::Decode)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MachineReport {
    /// A random id of the process.
    pub instance: String,
    /// For a name that the agent has derived by itself: an id of the host or container, in which it knows the name to
    /// be free. A drain of such a name ends with its process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
    /// The queues that it claims from.
    pub queues: Vec<String>,
    /// The names of the tasks and steps that it has programs for: at most 200.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<String>,
    /// How many more there are.
    #[serde(default)]
    pub more_tasks: u32,
    /// It has a program for all other tasks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub any_task: bool,
    /// How many programs are running.
    #[serde(default)]
    pub running: u32,
    /// The process exits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub signs_off: bool,
}

/// The response to a [`MachineReport`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct MachineStatus {
    /// The mode that an operator has set.
    pub order: WorkerOrder,
    /// A live agent in another `place` has the name, so nothing was recorded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub taken: bool,
    /// Another process had the name within the last minute, and has not signed off. It may have been killed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaced: bool,
    /// Several processes use the name at once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub duplicate: bool,
}

/// What is known of a worker that is a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct MachineView {
    /// The tasks and steps that it has programs for, and how many more there are.
    pub tasks: Vec<String>,
    pub more_tasks: u32,
    /// It has a program for all other tasks.
    pub any_task: bool,
    /// How many programs are running, accurate to a few seconds.
    pub running: u32,
    /// When its agent exited. The worker's `state` is then `lost`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed_off_at: Option<Timestamp>,
    /// Several processes use the name at once.
    pub duplicate: bool,
    /// The last runs that it has started, newest first.
    pub last_runs: Vec<MachineRun>,
}

/// A run that a machine has started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct MachineRun {
    pub run: RunId,
    pub task: String,
    pub state: RunState,
    pub started_at: Timestamp,
}

impl MachineRun {
    /// Returns `None` unless this worker has started the run. `task` is the name of the run's own task.
    #[doc(hidden)]
    pub fn new(run: &crate::Run, task: &str, worker: &str) -> Option<Self> {
        let started_at = run.details.starts.iter().rfind(|start| start.worker == worker)?.at;
        Some(Self { run: run.id, task: run.task_name(task).to_owned(), state: run.state, started_at })
    }
}
