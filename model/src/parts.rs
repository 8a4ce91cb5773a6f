//! Fan-out: a run that is done in parts, and what becomes of it by what becomes of them.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::{Labels, Ratio, RunId, TaskId, TaskSpec};

/// What a definition has to do with parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum FanOut {
    /// Its runs are done in so many parts, and so many of them have to succeed.
    Whole { parts: u32, needed: u32 },
    /// Its run is one of them.
    Part(Part),
    /// Its runs are done by each worker, of which so many have to succeed. How many there are is known when a run begins.
    Each(Ratio),
}

/// Each run is done once by every worker that looks into the target's queue and has these labels, as it is when the run begins. A command
/// or a handler by every node that can and has them: those of its configuration, and `node`, its id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct Broadcast {
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}

/// Which part of which run it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Part {
    pub of: RunId,
    /// From 0.
    pub index: u32,
    /// How many there are.
    pub total: u32,
}

/// How far the parts of a run are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Parts {
    /// The tasks that are its parts, as they were made: the first of some neighbours, and how many. None, once all have ended
    /// or been taken back.
    pub tasks: Vec<(TaskId, u32)>,
    /// How many have been made; or, once the run is cancelled and its parts have time to end, how many know of that.
    pub made: u32,
    pub succeeded: u32,
    pub failed: u32,
    /// See [`crate::RunContext::fair`].
    pub fair: Option<String>,
}

/// Parts that are made, or taken back, by one line of an entry.
pub const PARTS_AT_ONCE: u32 = 32;

impl FanOut {
    pub(crate) fn of(spec: &TaskSpec) -> Option<Self> {
        let ratio = spec.success_ratio.unwrap_or(Ratio::ONE);
        let broadcast = spec.broadcast.as_ref().map(|_| Self::Each(ratio));
        spec.part.map(Self::Part).or(spec.shards.map(|parts| Self::whole(parts, ratio))).or(broadcast)
    }

    /// So many parts, of which this share has to succeed.
    pub fn whole(parts: u32, ratio: Ratio) -> Self {
        Self::Whole { parts, needed: needed(parts, ratio) }
    }
}

/// How many of the parts come to this share of them, at least.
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
