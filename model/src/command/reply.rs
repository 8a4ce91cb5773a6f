//! What `apply` answers.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::codec::Extended;
use crate::{Millis, Next, Rejection, RunId, RunState, TaskId, TaskStatus, Token};

/// The answer to one command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Reply {
    Task(TaskReply),
    Run(RunReply),
    /// Lines that took effect; the others were no-ops.
    Lines {
        done: u32,
    },
    /// Outcomes line by line: whether each was accepted.
    Outcomes {
        accepted: Vec<bool>,
    },
    Done,
    Rejected(Rejection),
    Namespace(NamespaceChange),
    Claimed(ClaimReply),
    /// Beats line by line.
    Beaten {
        lines: Vec<HeartbeatReply>,
    },
    /// Completions line by line.
    Completed {
        lines: Vec<CompleteReply>,
    },
    /// No run was started: this one has the dedup key.
    Deduplicated(RunReply),
}

/// What a worker got.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ClaimReply {
    pub runs: Vec<LeasedRun>,
    /// There is more, and a queue's rate allows none of it for this long.
    pub again_in: Option<Millis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LeasedRun {
    pub run: RunId,
    pub token: Token,
    pub task: TaskId,
    pub version: u32,
}

/// What a completion came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CompleteReply {
    /// It counts, or did so before; the run's state by now.
    Taken(RunState),
    /// The worker has said before that the attempt ended in another way.
    Otherwise(RunState),
    Lost,
}

/// What a beat came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum HeartbeatReply {
    /// The run is the worker's for this long.
    Leased(Millis),
    /// It has ended so, and not by the worker.
    Ended(RunState),
    Lost,
    /// It was cancelled, and the worker may end it by itself within this time.
    ToStop(Millis),
}

/// What became of a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum NamespaceChange {
    Created,
    Unchanged,
    /// It takes no new tasks, and is not empty yet.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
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
