//! What nodes say of many tasks and runs at once, line by line: occurrences that are decided, attempts that have ended, and
//! those that are to begin.

use bincode::{Decode, Encode};

use crate::{Millis, Next, Reason, RunId, TaskId, Timestamp, Token};

/// One decision about a task's next occurrence. The line is a no-op unless the task is live, of this version, and its
/// next occurrence is the one named.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FireItem {
    pub task: TaskId,
    pub version: u32,
    pub scheduled_at: Timestamp,
    pub decision: Decision,
    /// The occurrence after it (after `last`, for a range); `None` ends the task.
    pub next: Option<Next>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Decision {
    Fire,
    /// The `count` occurrences from `scheduled_at` to `last` do not fire.
    /// With [`Reason::Paused`] the task must be paused, with any other it must be active.
    Lapse {
        last: Timestamp,
        count: u64,
        reason: Reason,
    },
}

/// How an attempt ended. Refused unless it is the run's current attempt, still running, under this token.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OutcomeItem {
    pub run: RunId,
    pub token: Token,
    pub result: Outcome,
    /// See [`crate::AttemptRecord::status`].
    pub status: Option<i32>,
    /// At most [`crate::limits::ERROR_BYTES`].
    pub error: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    Succeeded,
    /// The attempt failed, or there was no answer in time; another one is due this long after the entry's time.
    Retry {
        after: crate::Millis,
        timed_out: bool,
    },
    Failed,
    TimedOut,
    /// The receiver asks for no more (HTTP 410): the run fails and the task is paused.
    Gone,
    /// Its node had not sent it by the run's `start_by`: that never begins.
    Missed,
}

/// Start of an attempt after the first. A no-op unless the run's token is still `expected`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AttemptItem {
    pub run: RunId,
    pub expected: Token,
    pub action: AttemptAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AttemptAction {
    /// The run was retrying and its time has come.
    Retry,
    /// The owner of its attempt was lost: the attempt counts, with outcome unknown, and the next one starts now.
    Repeat,
    /// The owner was lost and policy allows no further attempt: the run fails, outcome unknown.
    GiveUp,
    /// The run's deadline has passed while it waited for its retry.
    Expire,
    /// A worker's lease has ended, and it never said that it has the run: it goes back, and no attempt counts. Neither
    /// does one that was handed out while its shard had no owner.
    Return,
    /// A worker's lease has ended, but nobody led who could hear its beats: it gets another one.
    Extend,
    /// A worker has taken as long as it may. Another attempt is due after this time, if there is one.
    TimeOut { retry_after: Option<Millis> },
    /// The run was cancelled, and its worker has not ended it in time.
    Cancel,
    /// The run has ended, and something is to follow.
    Follow,
    /// Parts of the run are to be made, or to be told that it was cancelled; or, as it has ended, to be taken back.
    Parts,
}

impl AttemptAction {
    /// See [`super::Command::weight`].
    pub(super) fn weight(self) -> usize {
        match self {
            // A run for each, and one that takes its place.
            Self::Parts => 2 * crate::PARTS_AT_ONCE as usize,
            // What follows a run may be four others.
            _ => 4,
        }
    }
}
