//! The replies of `apply`.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::internal::codec::Extended;
use crate::{Millis, Next, Rejection, RunId, RunState, TaskId, TaskStatus, Token};

/// The reply to one command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Reply {
    Task(TaskReply),
    Run(RunReply),
    /// How many items of a batched command took effect. The others were no-ops.
    Lines {
        done: u32,
    },
    /// Whether each outcome was accepted, in the order of the items.
    Outcomes {
        accepted: Vec<bool>,
    },
    Done,
    Rejected(Rejection),
    Namespace(NamespaceChange),
    Claimed(ClaimReply),
    /// The result of each heartbeat item.
    Beaten {
        lines: Vec<HeartbeatReply>,
    },
    /// The result of each completion item.
    Completed {
        lines: Vec<CompleteReply>,
    },
    /// No run was started, because this existing run has the same dedup key.
    Deduplicated(RunReply),
    /// What became of each event.
    Events(Vec<Result<super::event::Intake, Rejection>>),
    Stored(super::event::Stored),
    /// The source's revision after a read.
    Revision(crate::LogPosition),
    /// A job was stored, and is due at this time.
    Delayed(RunReply, crate::Timestamp),
    Steps(Box<super::steps::StepsReply>),
    /// The request's idempotency key was used before, and nothing was started. Holds the first reply, which names a
    /// run.
    Repeated(Box<Reply>),
}

/// The result of a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ClaimReply {
    pub runs: Vec<LeasedRun>,
    /// Set if more runs are waiting, but a queue's rate limit allows none for this long.
    pub again_in: Option<Millis>,
}

/// A run that a claim has leased to the worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LeasedRun {
    pub run: RunId,
    pub token: Token,
    pub task: TaskId,
    pub version: u32,
}

/// The result of one completion item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CompleteReply {
    /// The completion was accepted, now or earlier. Holds the run's current state.
    Taken(RunState),
    /// The worker has already reported a different result for this attempt.
    Otherwise(RunState),
    /// The worker does not hold the lease.
    Lost,
    /// A durable function cannot succeed while a step is open. The worker still holds the run.
    HasOpenSteps,
    /// A durable function has succeeded, and no wait has taken this many of its messages.
    LeftMessages(u32),
}

/// The result of one heartbeat item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum HeartbeatReply {
    /// The lease is renewed for this long.
    Leased(Millis),
    /// The run has ended in this state, without a completion from the worker.
    Ended(RunState),
    /// The worker does not hold the lease.
    Lost,
    /// The run was cancelled, and the worker has this long to end it.
    ToStop(Millis),
    /// Like `ToStop`, but the run ends as cancelled whatever the worker reports.
    ToStopNow(Millis),
}

/// The effect of a command on a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum NamespaceChange {
    Created,
    Unchanged,
    /// The namespace accepts no new tasks, but is not empty yet.
    Closing,
    Deleted,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskReply {
    pub id: TaskId,
    pub version: u32,
    pub change: TaskChange,
    pub status: TaskStatus,
    pub next: Option<Next>,
    /// How many buffered runs the change cancelled. Always 0 below [`crate::Level::V16`].
    pub cancelled: u32,
}

impl Encode for TaskReply {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { id, version, change, status, next, cancelled } = self;
        (id, version, change, status, Extended(next, (*cancelled > 0).then_some(cancelled))).encode(encoder)
    }
}

impl<Context> Decode<Context> for TaskReply {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (id, version, change, status, Extended(next, cancelled)) = Decode::decode(decoder)?;
        Ok(Self { id, version, change, status, next, cancelled: cancelled.unwrap_or(0) })
    }
}

bincode::impl_borrow_decode!(TaskReply);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TaskChange {
    Created,
    Updated,
    Unchanged,
    Paused,
    Resumed,
    Deleted,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RunReply {
    pub run: RunId,
    pub occurrence: crate::OccurrenceId,
}
