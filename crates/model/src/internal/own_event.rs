//! The events that the cluster makes about its tasks, runs and alerts. `apply` stores them, so changing a type or a field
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
    #[strum(serialize = "campanile.alert.firing")]
    AlertFiring,
    #[strum(serialize = "campanile.alert.resolved")]
    AlertResolved,
    #[strum(serialize = "campanile.approval.waiting")]
    ApprovalWaiting,
}

impl OwnEventType {
    pub const ALL: &[Self] = <Self as strum::VariantArray>::VARIANTS;

    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Builds the event with a namespace's `number` about a task or an alert rule.
    pub fn event(self, number: u64, at: Timestamp, name: &str, data: &OwnEventData<'_>) -> CloudEvent {
        let id = format!("{}-{number}", at.as_millis());
        let kind = if matches!(data, OwnEventData::Alert(_)) { "alerts" } else { "tasks" };
        let event = CloudEvent::new(self.as_str(), format!("/campanile/{kind}/{name}"), id);
        let event = event.with_attribute("subject", name).with_attribute("time", &at.to_string());
        CloudEvent { data: Json::of(data).ok(), ..event }
    }
}

/// The data of an own event.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum OwnEventData<'a> {
    Run(EndedRun),
    Approval(crate::api::ApprovalView),
    Alert(crate::api::AlertMessage),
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
