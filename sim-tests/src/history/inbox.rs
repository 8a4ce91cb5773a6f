//! Events of the event workload ([`crate::workload::events`]). Those that come from the log are in log order, and their
//! `at` is the time of their entry.

use campanile_model::{Millis, Reason, RunId, TaskId, Timestamp, Trigger};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum InboxEvent {
    /// The namespace recognises duplicates for this long.
    Window { window: Millis },
    /// The log stored a version of a task. With `may_skip`, its overlap policy may keep a match from firing.
    Defined { task: TaskId, triggers: Vec<Trigger>, may_skip: bool },
    /// The log paused or resumed a task.
    Paused { task: TaskId, is_paused: bool },
    /// The cluster acknowledged an event to a client, or the broker took a message.
    Sent { id: String },
    /// The log got an event from a client or a source. `is_duplicate` is the cluster's claim, if it makes one.
    Offered {
        at: Timestamp,
        #[serde(rename = "sample")]
        event: Sample,
        is_duplicate: Option<bool>,
        #[serde(default)]
        is_from_source: bool,
        /// For an event from a source. Histories of release 0.4 lack it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        timing: Option<SourceTiming>,
    },
    /// The log recorded a broker's message as rejected.
    Rejected { id: String },
    /// The log did something that the cluster makes an event of.
    Made {
        at: Timestamp,
        #[serde(rename = "sample")]
        event: Sample,
    },
    /// The log decided the occurrence of a match. Without a `reason`, it fired.
    Decided { at: Timestamp, task: TaskId, id: String, scheduled_at: Timestamp, reason: Option<Reason> },
    /// The log ended a run of the workflow, which waits for the payment of its order. That wait could not time out
    /// before `open_until`.
    WorkflowEnded { id: String, scheduled_at: Timestamp, has_succeeded: bool, open_until: Option<Timestamp> },
    /// The entry at `index` ended the run of one of that workflow's steps.
    StepEnded { index: u64, run: RunId },
    /// The entry at `index` removed such a run.
    StepRemoved { index: u64, run: RunId },
    /// The broker took the message of this occurrence.
    Published { id: String },
    /// The log ended the run that publishes this occurrence with success.
    PublishSucceeded { id: String },
    /// The log fired or resolved the workload's alert.
    AlertChanged { is_firing: bool },
    /// The log made an event of that.
    AlertAnnounced { is_firing: bool },
    /// The client has stopped sending, the sources have read everything, and the client is about to read the inbox.
    Draining,
    /// The client has read an empty inbox, and has then replayed what a pause had left unfired.
    Drained,
}

/// What the workload's triggers can see of an event.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Sample {
    pub id: String,
    pub kind: String,
    pub source: String,
    /// The value of every `key` and `match`.
    pub key: u64,
    /// The value of every `if`. Without one, the filter raises an error.
    pub passes: Option<bool>,
}

/// When the event of a source was sent.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SourceTiming {
    pub source: String,
    /// Whether the source was catching up.
    pub is_late: bool,
    /// The two are equal if the broker has a time for the message.
    pub earliest: Timestamp,
    pub latest: Timestamp,
}
