//! What the rest of `apply` tells workflow runs.

use std::collections::BTreeMap;

use campanile_model::{
    AttemptResult, Evaluation, Json, RetrySource, Run, RunId, RunState, StepKey, StepState, Timestamp, Token,
};

use crate::engine::Read;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};

/// The notices of one entry, by workflow run. They are never stored.
pub(crate) type Notices = BTreeMap<RunId, Vec<Notice>>;

/// Something that has happened to a workflow run.
#[derive(Debug)]
pub(crate) enum Notice {
    /// The run may have work to do.
    Wake,
    /// The run has started, with this token.
    Started(Token),
    /// The run is to stop its steps, undo them and run its `finally` steps. Workers get until `stop_by`.
    Cancel {
        stop_by: Option<Timestamp>,
    },
    /// The run, or a run above it, is no longer paused.
    Resumed,
    /// The run itself has ended.
    Ended,
    /// A run that a step waits for has ended.
    RunEnded(StepKey, RunResult),
    /// The step has received its signal.
    Signalled(u32),
    /// The event that the step waits for has arrived, with this data.
    Event(u32, Json),
    Evaluated(Evaluation),
}

/// How a workflow run differs from a new root run.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkflowStart {
    pub ancestors: Vec<RunId>,
    pub starters: Vec<String>,
    pub retry: Option<RetrySource>,
    /// The first event that the run's steps see. Default: the next to arrive.
    pub events_from: Option<u64>,
}

/// What a step takes from a finished run.
#[derive(Debug)]
pub(crate) struct RunResult {
    pub run: RunId,
    pub state: StepState,
    pub detail: String,
    pub output: Option<Json>,
}

impl RunResult {
    pub fn of(read: &dyn Read, run: &Run) -> StoreResult<Self> {
        if run.state == RunState::Succeeded {
            let output = if run.may_have_output() { schema::run_blob(read, run.id, RunBlob::Output)? } else { None };
            return Ok(Self { run: run.id, state: StepState::Succeeded, detail: String::new(), output });
        }
        let is_cancelled = run.state == RunState::Cancelled;
        let detail = match (run.no_attempt_reason(), run.attempts.last()) {
            (Some(reason), _) => reason,
            _ if is_cancelled => "its run was cancelled",
            (None, Some(last)) if !last.error.is_empty() => &last.error,
            (None, Some(last)) if last.result == AttemptResult::OutcomeUnknown => {
                "the outcome of its last attempt is unknown, because a node or a worker was lost"
            }
            _ => "its run failed",
        };
        let state = if is_cancelled { StepState::Cancelled } else { StepState::Failed };
        Ok(Self { run: run.id, state, detail: detail.to_owned(), output: None })
    }
}
