//! The events that the cluster makes about its own tasks and runs. `apply` stores them, so changing a type or a field
//! needs a feature level.

use serde::Serialize;

use crate::api::EndedRun;
use crate::{CloudEvent, Json, Reason, TaskChange, TaskId, Timestamp};

/// The type of an own event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
pub enum OwnEventType {
    #[strum(serialize = "campanile.run.succeeded")]
    RunSucceeded,
    #[strum(serialize = "campanile.run.failed")]
    RunFailed,
    #[strum(serialize = "campanile.occurrence.missed")]
    OccurrenceMissed,
    #[strum(serialize = "campanile.task.changed")]
    TaskChanged,
}

impl OwnEventType {
    pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;

    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Builds the event with a namespace's `number` about a task.
    pub fn event(self, number: u64, at: Timestamp, task: &str, data: &OwnEventData<'_>) -> CloudEvent {
        let id = format!("{}-{number}", at.as_millis());
        let event = CloudEvent::new(self.as_str(), format!("/campanile/tasks/{task}"), id);
        let event = event.with_attribute("subject", task).with_attribute("time", &at.to_string());
        CloudEvent { data: Json::of(data).ok(), ..event }
    }
}

/// The data of an own event.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum OwnEventData<'a> {
    Run(EndedRun),
    /// `count` occurrences from `scheduled_at` to `last`.
    Missed {
        task: &'a str,
        reason: Reason,
        scheduled_at: Timestamp,
        last: Timestamp,
        count: u64,
    },
    Changed {
        task: &'a str,
        id: TaskId,
        version: u32,
        change: TaskChange,
    },
}
