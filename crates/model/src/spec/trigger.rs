//! What reacts to events: a task's triggers, and waits for a later event.

use bincode::{Decode, Encode};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::workflow::condition;
use crate::codec::{extended_layout, is_default};
use crate::{CloudEvent, Millis, limits};

/// Fires a task when an event arrives. The run's payload is the event's data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Trigger {
    pub event: EventFilter,
    /// The task fires this long after the event was accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub debounce: Option<Debounce>,
    /// A later event that withdraws the occurrence while it is delayed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unless: Option<EventWait>,
}

impl Trigger {
    /// Creates a trigger for every event of a type, which may end in `.*`.
    pub fn on(kind: impl Into<String>) -> Self {
        Self { event: EventFilter { kind: kind.into(), source: None, condition: None }, ..Self::default() }
    }

    /// Sets the trigger's `if`.
    #[must_use]
    pub fn only_if(mut self, expression: impl Into<String>) -> Self {
        self.event.condition = Some(expression.into());
        self
    }

    /// Returns how long after its event the task fires, if it does not fire at once.
    pub fn wait(&self) -> Option<Millis> {
        let waits = self.delay.into_iter().chain(self.debounce.as_ref().map(|debounce| debounce.wait));
        waits.reduce(|first, second| Millis(first.0.saturating_add(second.0)))
    }

    /// Returns whether an event has the source that the trigger asks for.
    pub fn takes_source_of(&self, event: &CloudEvent) -> bool {
        self.event.source.as_ref().is_none_or(|source| *source == event.source)
    }
}

impl<'de> Deserialize<'de> for Trigger {
    /// Also accepts `delay`, `debounce` and `unless` inside `event`, where an indentation easily puts them.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Event {
            #[serde(rename = "type")]
            kind: String,
            source: Option<String>,
            #[serde(rename = "if", default, deserialize_with = "condition")]
            condition: Option<String>,
            delay: Option<Millis>,
            debounce: Option<Debounce>,
            unless: Option<EventWait>,
        }

        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Written {
            event: Event,
            delay: Option<Millis>,
            debounce: Option<Debounce>,
            unless: Option<EventWait>,
        }

        fn either<T>(name: &str, beside: Option<T>, inside: Option<T>) -> Result<Option<T>, String> {
            match (beside, inside) {
                (Some(_), Some(_)) => Err(format!("{name} is set both in the trigger and in its event")),
                (beside, inside) => Ok(beside.or(inside)),
            }
        }

        let Written { event, delay, debounce, unless } = Written::deserialize(deserializer)?;
        Ok(Self {
            delay: either("delay", delay, event.delay).map_err(D::Error::custom)?,
            debounce: either("debounce", debounce, event.debounce).map_err(D::Error::custom)?,
            unless: either("unless", unless, event.unless).map_err(D::Error::custom)?,
            event: EventFilter { kind: event.kind, source: event.source, condition: event.condition },
        })
    }
}

/// Selects events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct EventFilter {
    /// The event's type. `shop.*` selects every type that starts with `shop.`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The event's source, exactly. Default: any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// A CEL expression over `event`, such as `event.data.total > 1000`.
    #[serde(rename = "if", skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
}

/// Fires only for the last event of a key, once no other has followed for a time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Debounce {
    /// A CEL expression over `event`. Default: all events of the task have one key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    pub wait: Millis,
    /// The task fires at the latest this long after the first event of a series, even if events keep coming.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_wait: Option<Millis>,
    /// Makes equal keys one key among the task's triggers that set this. Otherwise each trigger has its own keys.
    #[serde(default, skip_serializing_if = "is_default")]
    pub shared: bool,
}

extended_layout! { Debounce, [key, wait], [max_wait, shared] }

/// Describes a later event: one of this type whose `match` equals the `key`. Without both, any event of the type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct EventWait {
    /// The later event's type, which may end in `.*`.
    #[serde(rename = "type")]
    pub kind: String,
    /// A CEL expression: in a trigger over its `event`, and in a step over `payload`, `steps` and `run`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// A CEL expression over the later `event`.
    #[serde(rename = "match", default, skip_serializing_if = "Option::is_none")]
    pub matcher: Option<String>,
}

impl EventWait {
    /// Describes any event of a type.
    pub fn on(kind: impl Into<String>) -> Self {
        Self { kind: kind.into(), key: None, matcher: None }
    }

    /// Narrows the wait to an event whose `matcher` equals `key`.
    #[must_use]
    pub fn matching(self, key: impl Into<String>, matcher: impl Into<String>) -> Self {
        Self { key: Some(key.into()), matcher: Some(matcher.into()), ..self }
    }
}

/// Returns the patterns that select a type: the type itself, and `a.*` and `a.b.*` for `a.b.c`.
pub fn patterns_of(kind: &str) -> impl Iterator<Item = String> {
    let prefixes = kind.match_indices('.').take(limits::WILDCARD_SEGMENTS).map(|(at, _)| format!("{}*", &kind[..=at]));
    std::iter::once(kind.to_owned()).chain(prefixes)
}
