//! The commands of clients on workflow runs.

use bincode::{Decode, Encode};

use super::task::Idempotency;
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
}

/// Starts a new run that keeps the results of a finished one, except for failed steps and their descendants.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RetrySteps {
    /// Further steps that run again, with their descendants.
    pub from: Vec<String>,
    /// Uses the task's current version instead of the run's.
    pub latest: bool,
    /// Overrides the run's payload.
    pub payload: Option<Json>,
    pub idempotency: Option<Idempotency>,
}
