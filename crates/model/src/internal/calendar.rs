//! The stored form of calendars.

use bincode::{Decode, Encode};

use super::codec::Versioned;
use crate::{CalendarSpec, LogPosition, Timestamp};

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CalendarRow {
    pub spec: CalendarSpec,
    /// Counts the calendar's changes, from 1.
    pub version: u32,
    pub updated_at: Timestamp,
}

impl Versioned for CalendarRow {
    const NAME: &'static str = "calendar";
}

/// The recent occurrences of a task's schedules with calendars that have run, at their own times or shifted. A change of
/// the calendars must not make them run again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Covered(pub Vec<CoveredRange>);

/// Consecutive occurrences of one schedule, by their times before any shift.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct CoveredRange {
    /// The position among the task's schedules.
    pub schedule: u32,
    pub first: Timestamp,
    pub last: Timestamp,
}

/// The last change to any calendar of a namespace. A proposal that was computed from calendars names its revision, and
/// is refused once there is another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CalendarChange {
    pub revision: LogPosition,
    pub at: Timestamp,
}

impl Versioned for CalendarChange {
    const NAME: &'static str = "calendar change";
}
