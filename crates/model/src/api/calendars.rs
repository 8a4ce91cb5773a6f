//! API types for calendars.

use serde::{Deserialize, Deserializer, Serialize};

use super::tasks::{Change, deserialize_split};
use crate::{CalendarRow, CalendarSpec, Timestamp};

/// The fields of a [`CalendarView`] that the cluster sets. They are ignored when a client sends them back.
pub const CALENDAR_READ_ONLY_FIELDS: &[&str] = &["name", "version", "updated_at"];

/// A calendar with its definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct CalendarView {
    pub name: String,
    /// Counts the calendar's changes, from 1.
    pub version: u32,
    pub updated_at: Timestamp,
    #[serde(flatten)]
    pub spec: CalendarSpec,
}

impl CalendarView {
    pub fn new(name: String, CalendarRow { spec, version, updated_at }: CalendarRow) -> Self {
        Self { name, version, updated_at, spec }
    }
}

impl<'de> Deserialize<'de> for CalendarView {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Head {
            name: String,
            version: u32,
            updated_at: Timestamp,
        }
        let (Head { name, version, updated_at }, spec) = deserialize_split(deserializer, CALENDAR_READ_ONLY_FIELDS)?;
        Ok(Self { name, version, updated_at, spec })
    }
}

/// The response to a write of a calendar.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct CalendarWritten {
    pub name: String,
    pub change: Change,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<super::Warning>,
}

impl CalendarWritten {
    pub fn new(name: String, change: Change) -> Self {
        Self { name, change, warnings: Vec::new() }
    }
}
