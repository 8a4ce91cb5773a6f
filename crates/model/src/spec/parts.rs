//! Fan-out: a run that is split into parts (child runs), and whose result depends on how many of them succeed.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{Labels, Ratio, RunId, TaskId, TaskSpec};

/// A task's role in a fan-out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum FanOut {
    /// Each run is split into `parts` parts, of which `needed` must succeed.
    Whole { parts: u32, needed: u32 },
    /// The task's run is a part of another run.
    Part(Part),
    /// A broadcast: each run has one part per worker, and this ratio of them must succeed. The workers are counted when
    /// the run starts.
    Each(Ratio),
}

/// Executes each run once on every worker that claims from the target's queue and has these labels when the run starts.
/// A command or handler runs on every node that can run it and has these labels. A node's labels are its configured
/// ones, plus `node` with its id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Broadcast {
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}

/// What a broadcast does about matching workers that are lost, signed off, paused or draining.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum AbsentWorkers {
    /// Workers that have signed off or gone get no part, and the run names them. The part of a machine that is lost or
    /// draining, or of a paused worker, is missed at once.
    #[default]
    LeaveOut,
    /// Their parts wait for them, until `start_by` or for 10 minutes.
    Wait,
    /// Their parts are missed at once.
    Fail,
}

/// Identifies one part of a run that fans out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Part {
    /// The parent run.
    pub of: RunId,
    /// The part's index, from 0.
    pub index: u32,
    /// The number of parts.
    pub total: u32,
}

/// The progress of a run's parts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Parts {
    /// The parts' tasks in creation order, as ranges of consecutive ids: the first id and a count. Empty once all parts
    /// have ended or been withdrawn.
    pub tasks: Vec<(TaskId, u32)>,
    /// How many parts have been created or, during a cancellation's grace period, how many have been notified of it.
    pub made: u32,
    pub succeeded: u32,
    pub failed: u32,
    /// See [`crate::RunContext::fair`].
    pub fair: Option<String>,
}

/// The number of parts that one item of a log entry creates or withdraws.
pub const PARTS_AT_ONCE: u32 = 32;

impl FanOut {
    pub(crate) fn of(spec: &TaskSpec) -> Option<Self> {
        let ratio = spec.success_ratio.unwrap_or(Ratio::ONE);
        let broadcast = spec.broadcast.as_ref().map(|_| Self::Each(ratio));
        spec.part.map(Self::Part).or(spec.shards.map(|parts| Self::whole(parts, ratio))).or(broadcast)
    }

    /// Returns a fan-out into `parts` parts, of which `ratio` must succeed.
    pub fn whole(parts: u32, ratio: Ratio) -> Self {
        Self::Whole { parts, needed: needed(parts, ratio) }
    }
}

/// Returns `ratio` of `parts`, rounded up.
fn needed(parts: u32, ratio: Ratio) -> u32 {
    let thousandths = u64::from(parts) * u64::from(ratio.0);
    u32::try_from(thousandths.div_ceil(u64::from(Ratio::ONE.0))).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_needed_parts_is_rounded_up() {
        let cases = [(3, 1000, 3), (3, 500, 2), (3, 334, 2), (3, 333, 1), (1000, 999, 999), (7, 0, 0)];
        for (parts, ratio, expected) in cases {
            assert_eq!(needed(parts, Ratio(ratio)), expected, "{ratio} of {parts}");
        }
    }
}
