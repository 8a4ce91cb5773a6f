//! Identifiers. Every id that `apply` allocates is a position in the Raft log, so ids are ordered by time, never
//! reused, and the same on every replica without any randomness.

use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Timestamp;

/// A node's id. Never reused: a node that comes back with an empty disk needs a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A Raft group with its own log, scheduler and tables.
///
/// A cluster has one. Ids, keys and peer messages contain its number, so a second would need no new format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Partition(pub u8);

impl Partition {
    pub const FIRST: Self = Self(0);
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A position in a Raft log: the partition, the entry's index and the position inside that entry. Packed as `partition
/// << 56 | index << 16 | position`, so the integers of one partition sort in log order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct LogPosition(pub u64);

impl LogPosition {
    /// The number of ids that one log entry can allocate. The code that builds entries stays below it.
    pub const POSITIONS_PER_ENTRY: u32 = 1 << 16;
    /// Masks out the partition.
    const LOCAL_MASK: u64 = (1 << 56) - 1;

    pub fn new(index: u64, position: u32) -> Self {
        assert!(position < Self::POSITIONS_PER_ENTRY, "log entry {index} allocates more than 65536 ids");
        assert!(index < 1 << 40, "log index {index} does not fit an id");
        Self(index << 16 | u64::from(position))
    }

    pub fn index(self) -> u64 {
        (self.0 & Self::LOCAL_MASK) >> 16
    }

    pub fn position(self) -> u32 {
        (self.0 & 0xffff) as u32
    }
}

/// Defines an id that is a [`LogPosition`] with a one-letter prefix in its text form (`t81923`).
macro_rules! log_position_id {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
        pub struct $name(pub u64);

        impl $name {
            pub fn at(place: LogPosition) -> Self {
                Self(place.0)
            }

            /// Returns the log position at which this id was allocated.
            pub fn place(self) -> LogPosition {
                LogPosition(self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                text.strip_prefix($prefix)
                    .filter(|digits| is_canonical_number(digits))
                    .and_then(|digits| digits.parse().ok())
                    .map(Self)
                    .ok_or(ParseIdError { expected: concat!($prefix, "<number>") })
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

log_position_id!(
    /// A task's id, the same for all its versions: the log position at which the task was created.
    TaskId,
    "t"
);
log_position_id!(
    /// A run's id and the key of its row: the log position of the fire that created it.
    RunId,
    "r"
);

/// Accepts decimal digits with no sign and no leading zero, so that each id has exactly one text form.
fn is_canonical_number(digits: &str) -> bool {
    !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit()) && (digits == "0" || !digits.starts_with('0'))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not an id of the form {expected}")]
pub struct ParseIdError {
    expected: &'static str,
}

/// The fencing token of an attempt: a receiver that has seen a token rejects every smaller one *of the same run*.
///
/// It is the log position without its partition. Headers and JSON carry it as a plain number, so that any language can
/// compare it; a double represents it exactly up to log index 2^37.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Token(pub u64);

impl Token {
    pub fn at(position: LogPosition) -> Self {
        Self(position.0 & LogPosition::LOCAL_MASK)
    }

    /// Returns the index of the log entry that issued the token.
    pub fn index(self) -> u64 {
        LogPosition(self.0).index()
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A slot of the task-hash space; its owner delivers the runs of the tasks in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ShardId(pub u16);

impl ShardId {
    /// Number of shards of a cluster.
    pub const COUNT: u16 = 256;

    /// Returns a task's shard. Uses a multiplicative (Fibonacci) hash, because ids are sequential and would otherwise
    /// cluster by the batch that created them.
    pub fn of(task: TaskId) -> Self {
        Self((task.0.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 56) as u16)
    }
}

/// What made an occurrence due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub enum Origin {
    /// One of the task's schedules.
    Schedule,
    /// The task's *n*-th manual trigger, counted from 1.
    Manual(u32),
    /// An event. Events and manual triggers share one count, so an [`OccurrenceId`] calls both `Manual`.
    Event(u32),
}

impl Origin {
    /// Returns the origin as an [`OccurrenceId`] has it.
    pub fn in_id(self) -> Self {
        if let Self::Event(number) = self { Self::Manual(number) } else { self }
    }
}

/// One time a task is due; the unit of exactly-once and the idempotency key of its run.
/// Text form: `t81923-1763697600000`, or `t81923-1763697600000-m1` for a manual trigger. For work that other work or an
/// event has caused, both numbers after the task are a hash of that cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct OccurrenceId {
    pub task: TaskId,
    /// Nominal instant, before jitter.
    pub scheduled_at: Timestamp,
    pub origin: Origin,
}

impl fmt::Display for OccurrenceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.task, self.scheduled_at.as_millis())?;
        match self.origin {
            Origin::Schedule => Ok(()),
            Origin::Manual(n) | Origin::Event(n) => write!(f, "-m{n}"),
        }
    }
}

impl OccurrenceId {
    /// Parses an id that may end in its cluster's tag, as a `webhook-id` does.
    #[doc(hidden)]
    pub fn from_webhook_id(text: &str) -> Result<Self, ParseIdError> {
        text.split_once('_').map_or(text, |(id, _tag)| id).parse()
    }
}

impl FromStr for OccurrenceId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        const ERROR: ParseIdError = ParseIdError { expected: "t<number>-<milliseconds>[-m<number>]" };
        let (task, rest) = text.split_once('-').ok_or(ERROR)?;
        let task = task.parse().map_err(|_| ERROR)?;
        // An instant before 1970 starts with its own minus sign.
        let negative = rest.starts_with('-');
        let rest = if negative { &rest[1..] } else { rest };
        let (millis, origin) = match rest.split_once("-m") {
            None => (rest, Origin::Schedule),
            Some((millis, n)) if is_canonical_number(n) => (millis, Origin::Manual(n.parse().map_err(|_| ERROR)?)),
            Some(_) => return Err(ERROR),
        };
        if !is_canonical_number(millis) || (negative && millis == "0") {
            return Err(ERROR);
        }
        let millis: i64 = millis.parse().map_err(|_| ERROR)?;
        let scheduled_at = Timestamp::from_millis(if negative { -millis } else { millis });
        Ok(Self { task, scheduled_at, origin })
    }
}

impl Serialize for OccurrenceId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for OccurrenceId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn occurrence_ids_round_trip() {
        for (millis, origin) in [
            (0, Origin::Schedule),
            (1763697600000, Origin::Manual(3)),
            (-1, Origin::Manual(1)),
            (-86400000, Origin::Schedule),
        ] {
            let id = OccurrenceId { task: TaskId(81923), scheduled_at: Timestamp::from_millis(millis), origin };
            assert_eq!(id.to_string().parse::<OccurrenceId>(), Ok(id), "{id}");
        }
    }

    #[test]
    fn non_canonical_ids_are_rejected() {
        for text in ["", "t", "81923", "t081923", "t-1", "t+1", "r1", "t1 "] {
            assert!(text.parse::<TaskId>().is_err(), "{text:?}");
        }
        for text in ["t1", "t1-", "t1-01", "t1--0", "t1-1-m", "t1-1-m01", "t1-1-x", "t1-1-m1-m1"] {
            assert!(text.parse::<OccurrenceId>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn positions_sort_in_log_order() {
        let at = |index, position| LogPosition(3 << 56 | LogPosition::new(index, position).0);
        assert!(at(7, 65_535) < at(8, 0));
        let last = at((1 << 40) - 1, 9);
        assert_eq!((last.index(), last.position()), ((1 << 40) - 1, 9));
        assert_eq!(Token::at(at(7, 9)), Token::at(LogPosition::new(7, 9)));
    }

    #[test]
    fn sequential_tasks_spread_over_all_shards() {
        let used: std::collections::BTreeSet<_> =
            (0..4096).map(|n| ShardId::of(TaskId::at(LogPosition::new(n / 64, (n % 64) as u32)))).collect();
        assert!(used.len() > 240, "only {} of 256 shards used", used.len());
    }
}
