//! Calendars as the user wrote them, and the rules by which a schedule uses them. The `timer` crate interprets both.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::Timestamp;

/// A named set of days and windows. Its days are `weekdays` and `dates`, without `except_dates`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct CalendarSpec {
    /// The zone of the days and hours. Default: the zone of the schedule that uses the calendar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Days of the week, such as `sat` or `mon-fri`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub weekdays: Vec<String>,
    /// Days (`2026-12-25`), ranges of days (`2026-12-24/2026-12-31`) and days of every year (`12-25`).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dates: Vec<String>,
    /// Days that are taken out, written like `dates`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub except_dates: Vec<String>,
    /// Limits the days to these hours, such as `09:00-17:00`. Without `weekdays` and `dates`, they apply to every day.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hours: Vec<String>,
    /// Spans of time that belong to the calendar, whatever its days are.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub windows: Vec<TimeWindow>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Names for the entries of `dates` and `except_dates`. A response has them only with `include=titles`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub titles: BTreeMap<String, String>,
}

crate::internal::codec::extended_layout! {
    CalendarSpec, [time_zone, weekdays, dates, except_dates, hours, windows, labels], [titles]
}

/// The time from `from` up to, but not including, `until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TimeWindow {
    pub from: Timestamp,
    pub until: Timestamp,
}

/// The calendars that limit a schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
#[non_exhaustive]
pub struct CalendarRules {
    /// An occurrence fires only if it is in at least one of these calendars.
    pub only_in: Vec<String>,
    /// An occurrence does not fire if it is in any of these calendars.
    pub except_in: Vec<String>,
    pub shift: Option<Shift>,
}

impl CalendarRules {
    pub fn new(only_in: Vec<String>, except_in: Vec<String>, shift: Option<Shift>) -> Self {
        Self { only_in, except_in, shift }
    }

    /// Returns the names of the calendars.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.only_in.iter().chain(&self.except_in).map(String::as_str)
    }
}

/// Where an occurrence on an excluded day moves. It keeps its time of day.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Shift {
    /// To the next working day.
    Next,
    /// To the previous working day.
    Previous,
}
