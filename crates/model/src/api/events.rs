//! API types for run events, which report changes of a run's state.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{RunId, RunState, Timestamp};

/// Identifies an event by its log position, which is the same on every node: `1234-2` is the third event of entry 1234.
/// An index alone stands for the last event of that entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventId {
    pub index: u64,
    pub number: u32,
}

impl EventId {
    /// Returns the id that sorts after all events of an entry and before those of the next.
    pub fn last_of(index: u64) -> Self {
        Self { index, number: u32::MAX }
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.number {
            u32::MAX => self.index.fmt(f),
            number => write!(f, "{}-{number}", self.index),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is neither an event id, such as 1234-0, nor a log index")]
pub struct ParseEventIdError(String);

impl FromStr for EventId {
    type Err = ParseEventIdError;

    fn from_str(text: &str) -> Result<Self, ParseEventIdError> {
        let error = |_| ParseEventIdError(text.to_owned());
        match text.split_once('-') {
            Some((index, number)) => {
                Ok(Self { index: index.parse().map_err(error)?, number: number.parse().map_err(error)? })
            }
            None => text.parse().map(Self::last_of).map_err(error),
        }
    }
}

impl Serialize for EventId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for EventId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// A run has entered a state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RunEvent {
    pub id: EventId,
    pub run: RunId,
    /// The task's name.
    pub task: String,
    pub state: RunState,
    /// Number of the current or last attempt; 0 before the first.
    pub attempt: u32,
    pub at: Timestamp,
    /// If the run is that of a workflow's step: the workflow's run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow_run: Option<RunId>,
}

/// A page of events, in log order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RunEventPage {
    pub items: Vec<RunEvent>,
    /// The id to continue from.
    pub next: EventId,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_ids_round_trip() {
        for (text, index, number) in [("12-0", 12, 0), ("12", 12, u32::MAX), ("0-7", 0, 7)] {
            assert_eq!(text.parse(), Ok(EventId { index, number }));
            assert_eq!(EventId { index, number }.to_string(), text);
        }
        for bad in ["", "-1", "a", "1-", "1-2-3"] {
            assert!(bad.parse::<EventId>().is_err(), "{bad}");
        }
    }
}
