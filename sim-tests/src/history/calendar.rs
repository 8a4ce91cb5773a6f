//! Events of the calendar workload ([`crate::workload::calendars`]). Those that come from the log are in log order, and
//! their `at` is the time of their entry.

use campanile_model::api::{BackfillRequest, BackfillView};
use campanile_model::{CalendarSpec, Rate, Reason, TaskId, TaskSpec, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum CalendarEvent {
    /// The log stored a calendar or, without `spec`, deleted it.
    Changed { at: Timestamp, name: String, spec: Option<Box<CalendarSpec>> },
    /// The log stored a version of a task.
    Defined { at: Timestamp, task: TaskId, version: u32, spec: Box<TaskSpec> },
    /// The log gave a task another next occurrence.
    Armed { task: TaskId, next: Option<Timestamp> },
    /// The log decided the `count` occurrences from `first` to `last`. Without a `reason`, the one occurrence fired.
    Decided { at: Timestamp, task: TaskId, first: Timestamp, last: Timestamp, count: u64, reason: Option<Reason> },
    /// The log marked a task as deleted.
    Deleted { at: Timestamp, task: TaskId },
    /// A client is about to ask for a backfill.
    BackfillRequested { task: TaskId, request: BackfillRequest },
    /// The log accepted a backfill.
    BackfillStarted(StartedBackfill),
    /// The log created a backfill's run. `beside` counts the live runs of the same version of its task, except those
    /// that wait for its resume.
    BackfillRun {
        at: Timestamp,
        task: TaskId,
        scheduled_at: Timestamp,
        #[serde(default)]
        beside: usize,
    },
    /// The log accepted a request to cancel a backfill, which may have ended before.
    BackfillCancelled { task: TaskId, id: u32 },
    /// A client read a backfill that had ended.
    BackfillRead { task: TaskId, backfill: Box<BackfillView> },
    /// A client asked for a rollback to version `to`. The response had the task's new version, or `version_not_found`.
    RolledBack { task: TaskId, to: u32, version: Option<u32> },
    /// A client sent a write with `If-Match` at the time `sent`. The response accepted it, or was `version_mismatch`.
    ConditionalWrite { task: TaskId, route: String, if_version: u32, sent: u64, is_accepted: bool },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StartedBackfill {
    pub at: Timestamp,
    pub task: TaskId,
    pub id: u32,
    pub from: Timestamp,
    pub to: Timestamp,
    /// The occurrences that the cluster has selected.
    pub times: Vec<Timestamp>,
    pub rate: Rate,
    /// The latest fire that retention had removed from the task's ledger.
    pub compacted_until: Option<Timestamp>,
}
