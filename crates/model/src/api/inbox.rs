//! API types for CloudEvents and hooks.

use serde::{Deserialize, Serialize};

use super::tasks::Change;
use crate::codec::is_default;
use crate::{
    CloudEvent, HookCounts, HookSpec, Inbox, Intake, Reason, RejectedMessage, Rejection, Timestamp, limits, text,
};

/// The extension that a listed event has: its number in the namespace, as a string.
pub const EVENT_NUMBER: &str = "campanilenumber";
/// The extension that a listed event has: when the cluster accepted it.
pub const EVENT_ACCEPTED_AT: &str = "campanileaccepted";

/// The response to events: one result for each, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct EventResults {
    pub results: Vec<EventResult>,
}

impl FromIterator<EventResult> for EventResults {
    fn from_iter<I: IntoIterator<Item = EventResult>>(results: I) -> Self {
        Self { results: results.into_iter().collect() }
    }
}

/// What became of one event. It was accepted unless `code` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct EventResult {
    /// Absent if the event has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// An event with the same `source` and `id` was accepted before, so this one fires nothing.
    pub duplicate: bool,
    /// How many tasks have a trigger for the event's type. Their `source` and `if` are applied afterwards.
    pub matched: u64,
    /// The error code, if the event was refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The invalid attribute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
}

impl EventResult {
    #[doc(hidden)]
    pub fn new(id: Option<String>, result: Result<Intake, Rejection>) -> Self {
        let short = |text| text::shorten(text, limits::DETAIL_BYTES);
        match result {
            Ok(Intake { duplicate, matched }) => Self { id, duplicate, matched, ..Self::default() },
            Err(Rejection { code, message, field }) => Self {
                id: id.map(short),
                code: Some(code.to_string()),
                detail: Some(short(message)),
                field: field.map(short),
                ..Self::default()
            },
        }
    }
}

/// A page of a namespace's recent events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct CloudEventPage {
    /// Each has the extensions `campanilenumber` and `campanileaccepted`.
    pub items: Vec<CloudEvent>,
    /// Leads to older events. Absent with `from`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
    /// The `from` that continues with newer events.
    pub next: u64,
    pub inbox: InboxView,
}

/// The counts of a namespace's inbox.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct InboxView {
    /// The events within the window, without the cluster's own.
    pub stored: u64,
    /// The events that have yet to be matched.
    pub backlog: u64,
    /// Pending matches, and events that are kept for workflow steps that have not started.
    pub pending: u64,
    /// The cluster's own events that found the inbox full, and events that could not be kept for a step or a replay.
    pub dropped: u64,
    /// The matches that did not fire, and are kept for a replay.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unfired: u64,
}

impl From<Inbox> for InboxView {
    fn from(inbox: Inbox) -> Self {
        Self {
            stored: inbox.sent,
            backlog: inbox.backlog(),
            pending: inbox.pending,
            dropped: inbox.dropped,
            unfired: inbox.unfired.count,
        }
    }
}

/// Why a match has no run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MatchState {
    /// It waits for its trigger's `delay` or `debounce`.
    Delayed,
    /// It waits for room in the namespace's quota of live runs.
    Waiting,
    /// It did not fire, and is kept for a replay.
    Unfired,
}

/// An event that has matched a task, and has no run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct MatchView {
    pub state: MatchState,
    pub event: CloudEvent,
    pub accepted_at: Timestamp,
    /// When a delayed match fires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_at: Option<Timestamp>,
    /// When an unfired match is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// Why an unfired match did not fire. `paused` in a delayed one means that it will not, unless it is replayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

impl MatchView {
    /// `at` is the time in the match's id.
    #[doc(hidden)]
    pub fn new(state: MatchState, at: Timestamp, kept: crate::KeptMatch) -> Self {
        let (reason, detail) = kept.unfired.unzip();
        Self {
            state,
            event: kept.event.event,
            accepted_at: kept.event.accepted_at,
            due_at: (state == MatchState::Delayed).then_some(at),
            expires_at: (state == MatchState::Unfired).then_some(at),
            reason,
            detail: detail.filter(|detail| !detail.is_empty()),
        }
    }
}

/// What became of an event in a task whose triggers have its type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct EventMatch {
    pub task: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<crate::RunId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_state: Option<crate::RunState>,
    /// Present while the match may still fire, by itself or after a replay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<MatchState>,
    /// When a delayed match fires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_at: Option<Timestamp>,
    /// Why the match did not fire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// More about the reason, or why nothing else is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// Selects matches of a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct MatchSelection {
    /// Only matches in this state. Default: all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<MatchState>,
    /// Only events with this id.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Only unfired matches with this reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    /// For a replay: also fires a match that the event of its `unless` withdraws, or may have withdrawn.
    #[serde(skip_serializing_if = "is_default")]
    pub force: bool,
    /// `next_page_token` of the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page_token: Option<String>,
}

/// What one page of a replay, a cancellation or a purge has done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Settled {
    /// How many matches or messages it has dealt with.
    pub done: u64,
    /// How many of the selected ones are still kept, by the reason.
    pub left: std::collections::BTreeMap<String, u64>,
    /// Send the request again with this token to go on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
}

/// The fields of a [`HookView`] that the cluster sets. They are ignored when a client sends them back.
pub const HOOK_READ_ONLY_FIELDS: &[&str] = &["name", "accepted", "duplicates", "refused", "refusals"];

/// A hook with its definition, and what became of its requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct HookView {
    pub name: String,
    #[serde(flatten)]
    pub spec: HookSpec,
    /// How many requests became events, were duplicates of earlier events, and were refused.
    #[serde(default, skip_serializing_if = "is_default")]
    pub accepted: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub duplicates: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub refused: u64,
    /// The latest refusals, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refusals: Vec<RejectedMessage>,
}

impl HookView {
    pub fn new(name: String, spec: HookSpec) -> Self {
        Self::with_counts(name, spec, HookCounts::default())
    }

    #[doc(hidden)]
    pub fn with_counts(name: String, spec: HookSpec, counts: HookCounts) -> Self {
        let HookCounts { accepted, duplicates, refused, refusals } = counts;
        Self { name, spec, accepted, duplicates, refused, refusals }
    }
}

/// The response to a write of a hook, a broker, a source, an alert rule or a plug-in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Written {
    pub name: String,
    pub change: Change,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<super::Warning>,
}

impl Written {
    pub fn new(name: String, change: Change) -> Self {
        Self { name, change, warnings: Vec::new() }
    }
}
