//! Runs by hand, and what workers say: claims, beats, completions.

use bincode::{Decode, Encode};

use super::{Idempotency, Outcome};
use crate::api::RetryAsked;
use crate::{AboutWorker, Json, Millis, RunContext, RunId, Token, WorkerName};

/// Somebody starts a run by hand, and gives it something: a payload, or a trace.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StartRun {
    pub namespace: String,
    pub what: RunSource,
    /// In the place of the task's.
    pub payload: Option<Json>,
    /// The leader adds the keys that the payload makes.
    pub carried: RunContext,
    pub idempotency: Option<Idempotency>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RunSource {
    /// A run of this task.
    Task(String),
    /// Another run in the place of this one, which has finished: of its task as it is now.
    Again(RunId),
    /// The same of a dead letter, if it is still one: two that replay a queue at one time start each of its letters once.
    Letter(RunId),
}

/// Somebody wants a finished run again: as a new one, of the task as it is now.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RetryRun {
    pub namespace: String,
    pub run: RunId,
    /// In the place of the task's.
    pub payload: Option<Json>,
    pub idempotency: Option<Idempotency>,
}

/// A worker asks for runs. `apply` chooses them: those that are most urgent by priority and the time they have waited, and
/// of these one of each share in turn.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Claim {
    pub worker: WorkerName,
    /// What it is answered by a second time.
    pub id: Option<String>,
    pub queues: Vec<String>,
    pub max: u32,
    pub lease: Millis,
    pub about: AboutWorker,
}

/// A worker's sign of life.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Beat {
    pub worker: WorkerName,
    pub lines: Vec<HeartbeatItem>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct HeartbeatItem {
    pub run: RunId,
    pub token: Token,
    /// See [`crate::Lease::progress`].
    pub progress: Option<u16>,
    pub checkpoint: Option<Json>,
}

/// How runs ended that a worker had.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Complete {
    pub worker: WorkerName,
    pub lines: Vec<CompleteItem>,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CompleteItem {
    pub run: RunId,
    pub token: Token,
    pub result: Completion,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Completion {
    Succeeded {
        output: Option<Json>,
    },
    Failed {
        /// At most [`crate::limits::ERROR_BYTES`].
        error: String,
        retry: RetryAsked,
        /// What follows by the task's policy. None, if the run was not the worker's any more.
        prepared: Option<Outcome>,
    },
    /// No attempt counts. If the worker had begun, somebody else begins again, unless that may happen once only.
    Released,
    /// The same, of a run that its worker had not begun, though it had beaten for it.
    Declined,
}

impl Completion {
    /// The worker does not want the run any more.
    pub fn gives_back(&self) -> bool {
        matches!(self, Self::Released | Self::Declined)
    }

    /// A node cannot do the run.
    pub(super) fn is_unrunnable(&self) -> bool {
        matches!(self, Self::Failed { retry: RetryAsked::Elsewhere, .. })
    }
}
