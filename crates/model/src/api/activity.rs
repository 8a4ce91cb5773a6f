//! API types that summarize a namespace over time: how runs ended, what is due, and when the cluster was down.

use serde::{Deserialize, Serialize};

use crate::{MinuteCounts, Timestamp};

/// How many runs ended in one minute, by state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RunCounts {
    /// The start of the minute.
    pub minute: Timestamp,
    pub succeeded: u32,
    pub failed: u32,
    pub cancelled: u32,
    pub timed_out: u32,
    pub missed: u32,
    /// The longest time from due to fired among these runs, in milliseconds.
    pub max_lateness_ms: u64,
}

impl From<MinuteCounts> for RunCounts {
    fn from(MinuteCounts { minute, counts, max_lateness }: MinuteCounts) -> Self {
        let [succeeded, failed, cancelled, timed_out, missed] = counts;
        Self { minute, succeeded, failed, cancelled, timed_out, missed, max_lateness_ms: max_lateness.0 }
    }
}

/// The occurrences of active tasks that are due up to `until`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Forecast {
    pub until: Timestamp,
    pub total: u64,
    /// The first occurrences, soonest first.
    pub items: Vec<ForecastItem>,
    /// The minutes in which something is due, in order.
    pub minutes: Vec<ForecastMinute>,
    /// The namespace has too many tasks or occurrences, and some are not counted.
    pub incomplete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ForecastItem {
    pub due_at: Timestamp,
    pub scheduled_at: Timestamp,
    pub task: String,
}

impl ForecastItem {
    pub fn new(task: String, next: crate::Next) -> Self {
        Self { due_at: next.due_at, scheduled_at: next.scheduled_at, task }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ForecastMinute {
    /// The start of the minute.
    pub minute: Timestamp,
    pub count: u64,
}

impl From<(Timestamp, u64)> for ForecastMinute {
    fn from((minute, count): (Timestamp, u64)) -> Self {
        Self { minute, count }
    }
}

/// A time in which the cluster decided nothing, although a task was due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Outage {
    /// The cluster's last write before the outage. An idle cluster may have gone down later than this.
    pub from: Timestamp,
    /// The cluster's first write after the outage.
    pub until: Timestamp,
}

impl From<(Timestamp, Timestamp)> for Outage {
    fn from((from, until): (Timestamp, Timestamp)) -> Self {
        Self { from, until }
    }
}
