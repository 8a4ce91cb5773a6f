//! API types for what an operator should know: the faults of a namespace's definitions, and what a resume would do.

use serde::{Deserialize, Serialize};

use crate::{RunId, Timestamp};

/// Something about a definition that keeps work from happening, or hides that it does not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Finding {
    /// `task`, `queue`, `worker`, `calendar`, `alert`, `source`, `hook`, `event` or `quota`.
    pub kind: String,
    pub name: String,
    #[serde(flatten)]
    pub warning: super::Warning,
}

impl Finding {
    pub fn new(kind: &str, name: impl Into<String>, warning: super::Warning) -> Self {
        Self { kind: kind.to_owned(), name: name.into(), warning }
    }
}

/// What a resume of a held cluster would do now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ResumePreview {
    /// Whether the cluster is held. Otherwise a resume does nothing.
    pub held: bool,
    /// The time of the restore's source, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// The most harmful first.
    pub items: Vec<ResumeItem>,
    /// How many occurrences, runs and events are not listed, because the list is full.
    pub unlisted: u64,
    /// Events that wait to be matched. They come before any wait ends.
    pub waiting_events: u64,
}

/// One thing that a resume does to some occurrences or runs of a task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ResumeItem {
    pub action: ResumeAction,
    pub namespace: String,
    pub task: String,
    pub count: u64,
    /// When the first was due.
    pub first: Timestamp,
    /// The first run, unless the item is about occurrences or events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunId>,
    pub detail: String,
}

impl ResumeItem {
    #[doc(hidden)]
    pub fn new(action: ResumeAction, task: &crate::TaskState, first: Timestamp, detail: &str) -> Self {
        let namespace = task.namespace.clone();
        let task = task.display_name();
        Self { action, namespace, task, count: 0, first, run: None, detail: detail.to_owned() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ResumeAction {
    /// A workflow run undoes its steps.
    Undo,
    /// A run ends without another attempt.
    Expire,
    /// An occurrence does not fire.
    Miss,
    /// An attempt that was in flight is made again.
    Repeat,
    /// An occurrence, a delayed job or a delayed match fires.
    Fire,
    /// A waiting run starts.
    Start,
    /// A workflow run goes on.
    Continue,
}
