//! Derives the occurrence id of work that other work or an event has caused.
//!
//! A restored cluster does such work at another time and log position. Its id depends on neither, so a receiver
//! recognises the repeat. Two pieces of work must never share an id, because a receiver would drop the second.

use bincode::Encode;
use xxhash_rust::xxh3::xxh3_128;

use super::codec::encode_body;
use crate::{Json, Millis, OccurrenceId, Origin, RunState, StepPart, TaskId, Timestamp};

/// The bits of the hash that take the place of the time. They keep it below the year 9999.
const TIME_BITS: u32 = 47;
/// The bits that take the place of the trigger's number. The bit above them is set, so no count reaches the result.
const NUMBER_BITS: u32 = 30;

/// What makes a run the same work as another. The encoding is hashed, so it must not change.
#[derive(Clone, Copy, Debug, Encode)]
pub enum WorkCause<'a> {
    /// `payload` is set if it may be other work after a restore: a list may have another item at that position, and a
    /// workflow may get another signal or event.
    Step {
        of: OccurrenceId,
        name: &'a str,
        part: StepPart,
        round: u32,
        payload: Option<&'a Json>,
    },
    Shard {
        of: OccurrenceId,
        index: u32,
        total: u32,
    },
    Broadcast {
        of: OccurrenceId,
        worker: &'a str,
    },
    Successor {
        of: OccurrenceId,
        state: RunState,
    },
    Callback {
        of: OccurrenceId,
        state: RunState,
    },
    /// `earlier` counts the run's retries before this one.
    Retry {
        of: OccurrenceId,
        earlier: u32,
        payload: Option<&'a Json>,
    },
    Event {
        source: &'a str,
        id: &'a str,
        time: &'a str,
    },
    /// Time is divided into periods as long as the window in which duplicates are dropped. An id that comes again
    /// after the window is therefore in another period.
    UntimedEvent {
        source: &'a str,
        id: &'a str,
        window: Millis,
        period: u64,
    },
    OwnEvent {
        kind: &'a str,
        about: OccurrenceId,
    },
    Backfill {
        id: u32,
        created_at: Timestamp,
        at: Timestamp,
    },
    /// `of` is the id of the work that is undone.
    Undo {
        of: OccurrenceId,
    },
    /// See [`crate::StoredEvent::delivery`].
    Delivery {
        source: &'a str,
        id: &'a str,
        delivery: u128,
    },
}

impl WorkCause<'_> {
    /// Returns the id of the work that `task` does for this cause.
    pub fn id(self, task: TaskId) -> OccurrenceId {
        let mut bytes = Vec::new();
        encode_body(&(task, self), &mut bytes);
        let hash = xxh3_128(&bytes);
        let scheduled_at = match self {
            Self::Backfill { at, .. } => at,
            _ => Timestamp::from_millis((hash >> (128 - TIME_BITS)) as i64),
        };
        let number = (hash as u32 % (1 << NUMBER_BITS)) | 1 << NUMBER_BITS;
        OccurrenceId { task, scheduled_at, origin: Origin::Manual(number) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_ids_keep_the_grammar_and_never_change() {
        let id = WorkCause::Event { source: "/shop", id: "1", time: "2026-01-01T00:00:00Z" }.id(TaskId(65536));
        assert_eq!(id.to_string(), "t65536-27860475485972-m1684314163");
        assert_eq!(id.to_string().parse(), Ok(id));
    }
}
