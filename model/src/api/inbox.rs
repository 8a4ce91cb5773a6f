//! API types for CloudEvents and hooks.

use serde::{Deserialize, Serialize};

use super::tasks::Change;
use crate::{CloudEvent, HookSpec, Inbox, Intake, Rejection, limits, text};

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
    /// Delayed matches, and events that are kept for workflow steps that have not started.
    pub pending: u64,
    /// The cluster's own events that found the inbox full, and events that could not be kept for a step.
    pub dropped: u64,
}

impl From<Inbox> for InboxView {
    fn from(inbox: Inbox) -> Self {
        Self { stored: inbox.sent, backlog: inbox.backlog(), pending: inbox.pending, dropped: inbox.dropped }
    }
}

/// A hook with its definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct HookView {
    pub name: String,
    #[serde(flatten)]
    pub spec: HookSpec,
}

impl HookView {
    pub fn new(name: String, spec: HookSpec) -> Self {
        Self { name, spec }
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
