//! The node settings that a scenario can choose. They have the names and the rules of `campanile serve`.

use campanile_model::Millis;
use serde::{Deserialize, Serialize};

use super::validation::ValidationError;

const MIN_HEARTBEAT: Millis = Millis(10);
const MAX_ELECTION: Millis = Millis::from_secs(60);
/// A failover takes up to two election timeouts, and each failed election takes more. A cluster gets this many.
const TIMEOUTS_TO_RECOVER: u64 = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    pub heartbeat: Millis,
    pub election_min: Millis,
    pub election_max: Millis,
}

impl Default for Settings {
    fn default() -> Self {
        Self { heartbeat: Millis(60), election_min: Millis(200), election_max: Millis(400) }
    }
}

impl Settings {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns how much longer than with the defaults a cluster may take to have a leader again.
    pub fn extra_recovery_time(&self) -> Millis {
        let slower_by = self.election_max.0.saturating_sub(Self::default().election_max.0);
        Millis(TIMEOUTS_TO_RECOVER * slower_by)
    }

    /// Returns the flags that give a real node these settings.
    pub fn flags(&self) -> [String; 3] {
        [
            format!("--heartbeat={}", self.heartbeat),
            format!("--election-min={}", self.election_min),
            format!("--election-max={}", self.election_max),
        ]
    }

    pub(super) fn check(&self) -> Result<(), ValidationError> {
        let Self { heartbeat, election_min, election_max } = *self;
        let refuse = |key: &str, message: String| Err(ValidationError::new(["settings", key], message));
        if heartbeat < MIN_HEARTBEAT {
            return refuse("heartbeat", format!("`heartbeat` is {heartbeat}; the minimum is {MIN_HEARTBEAT}"));
        }
        if election_min.0 < heartbeat.0.saturating_mul(2) {
            let message =
                format!("`election_min` is {election_min}; it must be at least two heartbeats of {heartbeat}");
            return refuse("election_min", message);
        }
        if election_max <= election_min {
            let message = format!("`election_max` is {election_max}; it must be above `election_min`, {election_min}");
            return refuse("election_max", message);
        }
        if election_max > MAX_ELECTION {
            return refuse("election_max", format!("`election_max` is {election_max}; the maximum is {MAX_ELECTION}"));
        }
        Ok(())
    }
}
