//! This machine's wall clock, which its nodes share. All wall-clock reads in this crate go through this module.

use std::time::{SystemTime, UNIX_EPOCH};

use campanile_model::Timestamp;

/// Microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Micros(pub i64);

impl Micros {
    pub fn now() -> Self {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(i64::try_from(since_epoch.as_micros()).unwrap_or(i64::MAX))
    }

    /// Returns the microseconds from `instant` to this time; negative if this time is earlier.
    pub fn after(self, instant: Timestamp) -> i64 {
        self.0.saturating_sub(instant.as_millis().saturating_mul(1000))
    }

    pub fn seconds_since(self, earlier: Self) -> f64 {
        (self.0 - earlier.0) as f64 / 1e6
    }
}

/// Returns the current time, rounded down to a millisecond.
pub fn now() -> Timestamp {
    Timestamp::from_millis(Micros::now().0.div_euclid(1000))
}
