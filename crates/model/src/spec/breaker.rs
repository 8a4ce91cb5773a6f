//! The circuit breaker: a task's settings, and what is stored about each key.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{Millis, Timestamp, limits};

/// Holds back the runs with a key while their attempts keep failing, and lets one through at intervals.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, expecting = "an object with after, probe and key")]
#[non_exhaustive]
pub struct Breaker {
    /// The breaker opens after this many retryable failures in a row.
    pub after: u32,
    /// While it is open, one attempt starts in each such interval. A success closes it. Default: 30 s.
    #[serde(default = "default_probe")]
    pub probe: Millis,
    /// A template: `customer-{{ payload.customer }}`. Tasks with the same key share the breaker. Default: `{{ task }}`.
    #[serde(default = "default_key")]
    pub key: String,
}

fn default_probe() -> Millis {
    Millis::from_secs(30)
}

fn default_key() -> String {
    "{{ task }}".to_owned()
}

impl Breaker {
    /// Creates a breaker for a whole task, which opens after this many failures in a row.
    pub fn after(failures: u32) -> Self {
        Self { after: failures, probe: default_probe(), key: default_key() }
    }

    pub fn probe(self, interval: Millis) -> Self {
        Self { probe: interval, ..self }
    }

    pub fn key(self, template: impl Into<String>) -> Self {
        Self { key: template.into(), ..self }
    }
}

/// The state of a breaker's key. A missing row equals the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct BreakerState {
    /// The failures since the last success.
    pub failures: u32,
    /// Set while the breaker is open: when the next probe may start.
    pub probe_at: Option<Timestamp>,
    /// Until when a receiver or a handler has asked for no further attempt. A success does not shorten this.
    pub throttled_until: Option<Timestamp>,
}

impl BreakerState {
    /// Returns when the next attempt may start, unless it may at `now`.
    pub fn holds_until(self, now: Timestamp) -> Option<Timestamp> {
        self.probe_at.max(self.throttled_until).filter(|until| *until > now)
    }

    /// Returns when the state may be forgotten, if it does not change after `now`.
    pub fn expires_at(self, now: Timestamp) -> Timestamp {
        let free_at = self.holds_until(now).unwrap_or(now);
        if self.failures == 0 { free_at } else { free_at.saturating_add(limits::BREAKER_KEPT) }
    }
}
