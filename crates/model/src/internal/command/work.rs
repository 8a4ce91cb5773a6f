//! The commands for manual runs and for the worker protocol: claims, heartbeats and completions.

use bincode::{Decode, Encode};

use super::{Idempotency, Outcome};
use crate::api::{FailureKind, RetryAsked};
use crate::internal::codec::extended_layout;
use crate::{AboutWorker, JobOptions, Json, Millis, RunContext, RunId, Token, WorkerName};

/// Starts a manual run, optionally with its own payload or trace context.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartRun {
    pub namespace: String,
    pub what: RunSource,
    /// Overrides the task's payload.
    pub payload: Option<Json>,
    /// The trace context. The leader adds the keys that it resolves from the payload.
    pub carried: RunContext,
    pub idempotency: Option<Idempotency>,
    pub options: Option<Box<JobOptions>>,
}

extended_layout! { StartRun, [namespace, what, payload, carried, idempotency], [options] }

/// What a manual run is started from.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RunSource {
    /// A run of this task.
    Task(String),
    /// A retry of this finished run, using the task's current version.
    Again(RunId),
    /// A replay of this dead letter. It requires that the run is still a dead letter, so concurrent replays start it
    /// only once. From level 17 on it may also be a cancelled run that has not been retried.
    Letter(RunId),
    /// Like `Again`, but also if the run has been retried before, and a workflow keeps none of its results.
    Forced(RunId),
}

/// Retries a finished run as a new run of the task's current version.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RetryRun {
    pub namespace: String,
    pub run: RunId,
    /// Overrides the task's payload.
    pub payload: Option<Json>,
    pub idempotency: Option<Idempotency>,
}

/// A worker's request for runs. `apply` picks the most urgent ones by priority and waiting time, round-robin over
/// fairness buckets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    pub worker: WorkerName,
    /// The claim id. Repeating a claim with the same id returns the same runs.
    pub id: Option<String>,
    pub queues: Vec<String>,
    pub max: u32,
    pub lease: Millis,
    pub about: AboutWorker,
    /// See [`crate::api::ClaimRequest::confirm`].
    pub confirm: bool,
    /// See [`crate::api::ClaimRequest::ahead`]. It is 0 without `confirm`.
    pub ahead: u32,
}

impl Claim {
    /// Returns a claim for one run of a queue, without an id.
    pub fn new(worker: WorkerName, queue: &str, lease: Millis) -> Self {
        let queues = vec![queue.to_owned()];
        Self { worker, id: None, queues, max: 1, lease, about: AboutWorker::default(), confirm: false, ahead: 0 }
    }
}

extended_layout! { Claim, [worker, id, queues, max, lease, about], [confirm], [ahead] }

/// A worker's heartbeat, which renews its leases.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Beat {
    pub worker: WorkerName,
    pub lines: Vec<HeartbeatItem>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeartbeatItem {
    pub run: RunId,
    pub token: Token,
    /// See [`crate::RunDetails::progress`].
    pub progress: Option<u16>,
    pub checkpoint: Option<Json>,
    pub progress_data: Option<Json>,
}

extended_layout! { HeartbeatItem, [run, token, progress, checkpoint], [progress_data] }

impl HeartbeatItem {
    /// Returns an item that only renews a lease.
    pub fn new(run: RunId, token: Token) -> Self {
        Self { run, token, progress: None, checkpoint: None, progress_data: None }
    }
}

/// The results of runs that a worker held.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Complete {
    pub worker: WorkerName,
    pub lines: Vec<CompleteItem>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompleteItem {
    pub run: RunId,
    pub token: Token,
    pub result: Completion,
    /// The stack trace of a failure, at most [`crate::base::limits::STACK_BYTES`].
    pub stack: Option<String>,
    /// The end of a failed attempt's log, at most [`crate::base::limits::OUTPUT_TAIL_BYTES`].
    pub output_tail: Option<String>,
    /// See [`crate::api::RunReport::outlasts`].
    pub outlasts: bool,
    /// See [`Self::with_failure`].
    pub failure: Option<FailureKind>,
    /// See [`crate::api::RunReport::throttled`].
    pub is_throttled: bool,
    /// As in a [`HeartbeatItem`].
    pub progress: Option<u16>,
    pub progress_data: Option<Json>,
}

extended_layout! {
    CompleteItem, [run, token, result], [stack, output_tail], [outlasts], [failure], [is_throttled, progress, progress_data]
}

impl CompleteItem {
    pub fn new(run: RunId, token: Token, result: Completion) -> Self {
        Self {
            run,
            token,
            result,
            stack: None,
            output_tail: None,
            outlasts: false,
            failure: None,
            is_throttled: false,
            progress: None,
            progress_data: None,
        }
    }

    /// Adds the kind of a failure. Any other result has none.
    pub fn with_failure(self, failure: Option<FailureKind>) -> Self {
        let has_failed = matches!(self.result, Completion::Failed { .. });
        Self { failure: failure.filter(|_| has_failed), ..self }
    }

    /// Returns whether this worker reports the result of a run that has ended for lack of it.
    pub fn is_late_result(&self, run: &crate::Run, worker: &str) -> bool {
        let is_unanswered = |last: &crate::AttemptRecord| {
            last.token == self.token
                && matches!(last.result, crate::AttemptResult::OutcomeUnknown | crate::AttemptResult::TimedOut)
        };
        self.outlasts
            && run.state.is_finished()
            && !run.is_erased()
            && run.owner().is_none()
            && run.attempts.last().is_some_and(is_unanswered)
            && run.details.starts.last().is_some_and(|start| start.worker == worker)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Completion {
    Succeeded {
        output: Option<Json>,
    },
    Failed {
        /// At most [`crate::base::limits::ERROR_BYTES`].
        error: String,
        retry: RetryAsked,
        /// The outcome that the leader derived from the task's retry policy. `None` if the worker no longer held the
        /// run.
        prepared: Option<Outcome>,
    },
    /// The worker returns the run, and no attempt is counted. A run that had started starts again, unless it is
    /// at-most-once.
    Released,
    /// Like `Released`, for a run that the worker has not started even though it sent a heartbeat for it.
    Declined,
    /// Like `Released`, but the run can be claimed again only after this delay.
    Postponed(Millis),
    /// Like `Declined`, because the worker has no handler for the run. It then waits for a worker with other handlers.
    Unhandled,
}

impl Completion {
    /// Returns whether the worker released or declined the run.
    pub fn gives_back(&self) -> bool {
        matches!(self, Self::Released | Self::Declined | Self::Postponed(_) | Self::Unhandled)
    }

    pub fn is_unreadable(&self) -> bool {
        matches!(self, Self::Failed { retry: RetryAsked::Unreadable, .. })
    }

    /// Returns how long a released run must wait.
    pub fn delay(&self) -> Option<Millis> {
        if let Self::Postponed(delay) = self { Some(*delay) } else { None }
    }
}
