//! The items of batched commands: decisions about occurrences, outcomes of attempts, and actions on runs.

use bincode::{Decode, Encode};

use crate::{Millis, Next, Reason, RunId, TaskId, Timestamp, Token};

/// A decision about a task's next occurrence. The item is a no-op unless the task is live, has this version, and its
/// next occurrence is `scheduled_at`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FireItem {
    pub task: TaskId,
    pub version: u32,
    pub scheduled_at: Timestamp,
    pub decision: Decision,
    /// The following occurrence (after `last`, for a range). `None` finishes the task.
    pub next: Option<Next>,
    /// For a task that uses calendars: the [`crate::CalendarChange::revision`] that the decision was made from.
    pub calendars: crate::LogPosition,
    /// Unless it is empty: the task's [`crate::TaskDetails::covered`] if the occurrence fires.
    pub covered: crate::Covered,
    /// The [`crate::ZoneOffsets::seconds`] of `next`. Needs [`crate::Rule::ZoneOffsets`].
    pub offsets: Vec<i32>,
}

crate::internal::codec::extended_layout! {
    FireItem, [task, version, scheduled_at, decision, next], [calendars], [covered], [offsets]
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
    /// Nothing is decided. A calendar or the zone data has changed, and the item's `next` replaces the task's next occurrence.
    Rearm,
}

/// The outcome of an attempt. Rejected unless the attempt is the run's current one, is still running, and has this
/// token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutcomeItem {
    pub run: RunId,
    pub token: Token,
    pub result: Outcome,
    /// See [`crate::AttemptRecord::status`].
    pub status: Option<i32>,
    /// At most [`crate::base::limits::ERROR_BYTES`].
    pub error: String,
    /// The response body of a webhook with `capture`.
    pub output: Option<crate::Json>,
    /// Needs [`crate::Rule::TypedFailures`].
    pub failure: Option<crate::api::FailureKind>,
    /// Set for a failure that the run's breaker counts: the receiver's `Retry-After`, or zero.
    pub breaker_delay: Option<Millis>,
}

crate::internal::codec::extended_layout! {
    OutcomeItem, [run, token, result, status, error], [output], [failure], [breaker_delay]
}

impl OutcomeItem {
    pub fn new(run: RunId, token: Token, result: Outcome) -> Self {
        Self {
            run,
            token,
            result,
            status: None,
            error: String::new(),
            output: None,
            failure: None,
            breaker_delay: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Outcome {
    Succeeded,
    /// The attempt failed or timed out. The next one is due `after` the entry's time.
    Retry {
        after: crate::Millis,
        timed_out: bool,
    },
    Failed,
    TimedOut,
    /// The receiver responded with HTTP 410: the run fails and the task is paused.
    Gone,
    /// The node had not sent the webhook by the run's `start_by`, so the run never starts.
    Missed,
}

/// An action on a run after its fire, such as a retry. A no-op unless the run's token is still `expected`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct AttemptItem {
    pub run: RunId,
    pub expected: Token,
    pub action: AttemptAction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum AttemptAction {
    /// The run's retry is due.
    Retry,
    /// The attempt's owner was lost: the attempt counts, with outcome unknown, and the next one starts now.
    Repeat,
    /// The owner was lost and policy allows no further attempt: the run fails, outcome unknown.
    GiveUp,
    /// The run's deadline has passed while it waited for its retry.
    Expire,
    /// The run is requeued without counting an attempt: either a lease ended before the worker's first heartbeat, or
    /// the attempt was assigned while its shard had no owner.
    Return,
    /// A lease ended while there was no leader to receive heartbeats: the worker gets a new lease.
    Extend,
    /// A worker's attempt timed out. The next one is due after `retry_after`, if that is set.
    TimeOut { retry_after: Option<Millis> },
    /// The run was cancelled, and its worker did not end it within the grace period.
    Cancel,
    /// The run has ended, and its successors and callback must be started.
    Follow,
    /// The run's parts must be created, notified of its cancellation, or withdrawn because the run has ended.
    Parts,
    /// The workflow run has a timer that is due, or work that did not fit into an earlier entry.
    Steps,
}

impl AttemptAction {
    /// See [`super::Command::weight`].
    pub(super) fn weight(self) -> usize {
        match self {
            // A run for each part, and one that it may promote.
            Self::Parts => 2 * crate::PARTS_AT_ONCE as usize,
            // A run's end may start up to four other runs.
            _ => 4,
        }
    }
}
