//! The commands of clients on workflow runs.

use bincode::{Decode, Encode};

use super::task::Idempotency;
use crate::internal::codec::extended_layout;
use crate::{Json, RunId};

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct WorkflowCommand {
    pub namespace: String,
    pub run: RunId,
    pub action: WorkflowAction,
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum WorkflowAction {
    Pause,
    Resume,
    /// Ends the run at once, without its undos and `finally` steps. Any other run is simply cancelled.
    ForceCancel,
    Signal {
        step: String,
        output: Option<Json>,
    },
    Retry(RetrySteps),
    /// Fails a step that takes a signal, and stops its run.
    Reject {
        step: String,
        reason: String,
    },
    SignalWithComment {
        step: String,
        output: Option<Json>,
        comment: String,
    },
    /// Records whether work was made. The run need not be a workflow's.
    Settle(crate::api::SettleRequest),
    /// A signal that is known by its key, and not by its output.
    SignalWithKey {
        step: String,
        output: Option<Json>,
        comment: String,
        key: String,
    },
    /// Makes the failure of a step final, in a function that has ended. Its retry can then clean up.
    FailStep {
        step: String,
        reason: String,
    },
}

/// Starts a new run that keeps the results of a finished one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetrySteps {
    /// Further steps that run again, with their descendants.
    pub from: Vec<String>,
    /// Uses the task's current version instead of the run's.
    pub latest: bool,
    /// Overrides the run's payload.
    pub payload: Option<Json>,
    pub idempotency: Option<Idempotency>,
    /// Retries the run although it has been retried before.
    pub force: bool,
    /// See [`crate::Chain::only_undoes`].
    pub only_undoes: bool,
    /// See [`crate::api::RetryRequest`].
    pub keep: Vec<String>,
    pub resend: bool,
    /// Every step runs again.
    pub repeats_all: bool,
    /// It is one of many, and must cancel no other run.
    pub is_replay: bool,
}

extended_layout! {
    RetrySteps, [from, latest, payload, idempotency], [force, only_undoes], [keep, resend, repeats_all, is_replay]
}

impl WorkflowAction {}
