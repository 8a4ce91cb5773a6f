//! Orders events by when they were sent, for `unless`. Sources that catch up deliver in any order.

use campanile_model::Timestamp;

use crate::history::SourceTiming;

#[derive(Clone, Copy, Debug)]
pub enum Arrival<'h> {
    /// From a client, or from the cluster itself.
    Direct,
    /// From a source that had caught up.
    Prompt,
    Late(&'h SourceTiming),
    /// From a source, in a history without times.
    Unknown,
}

impl<'h> Arrival<'h> {
    pub fn new(is_from_source: bool, timing: Option<&'h SourceTiming>) -> Self {
        match timing {
            Some(timing) if timing.is_late => Self::Late(timing),
            Some(_) => Self::Prompt,
            None if is_from_source => Self::Unknown,
            None => Self::Direct,
        }
    }

    /// Returns whether this event was sent before another, although the cluster accepted that one first.
    pub fn was_overtaken_by(self, other: Self, accepted_at: Timestamp) -> bool {
        let Self::Late(own) = self else { return false };
        match other {
            // The workload's sources have one partition, so each is taken to keep its order.
            Self::Late(other) => other.source != own.source && other.latest >= own.earliest,
            _ => accepted_at >= own.earliest,
        }
    }
}
