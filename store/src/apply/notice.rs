//! What the rest of `apply` tells workflow runs and journals.

use std::collections::BTreeMap;

use campanile_model::{
    AttemptResult, Chain, Evaluation, Gap, Json, Late, OccurrenceId, RetryOptions, RetrySource, Run, RunId, RunState,
    StepKey, StepState, Timestamp, Token, WorkState,
};

use crate::chains::Chains;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::schema::{self, RunBlob};

/// The notices of one entry, by workflow run or journal. They are never stored.
pub(crate) type Notices = BTreeMap<RunId, Vec<Notice>>;

/// Something that has happened to a workflow run or a journal.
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
    /// The cluster is being resumed after a restore.
    Restored {
        gap: Gap,
        fired_at: Timestamp,
    },
    /// The run itself has ended.
    Ended,
    /// A run that a step waits for has ended.
    RunEnded(StepKey, RunResult),
    /// The step has received its signal.
    Signalled(u32),
    /// The event that the step waits for has arrived.
    Event {
        step: u32,
        number: u64,
        data: Json,
    },
    Evaluated(Evaluation),
    /// A caller has retried a run below this one by itself, and that retry has ended.
    RetriedAlone,
    /// The journal may have clean-up to do.
    JournalDue,
    /// The run of the call at this position of the journal has ended.
    CallEnded {
        position: u32,
        result: RunResult,
        is_in_doubt: bool,
        is_partial: bool,
    },
}

/// How a workflow run differs from a new root run.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkflowStart {
    pub ancestors: Vec<RunId>,
    pub starters: Vec<String>,
    pub retry: Option<RetrySource>,
    /// The first event that the run's steps see. Default: the next to arrive.
    pub events_from: Option<u64>,
    /// See [`campanile_model::EventPosition::taken_before`].
    pub events_taken: Vec<u64>,
    /// For a retry: what the caller decides. The rest follows from the retried run.
    pub chain: Chain,
    /// See [`campanile_model::Recovery`].
    pub options: RetryOptions,
    pub newest_before: Option<RunId>,
    pub late: Option<(u64, Late)>,
    /// See [`campanile_model::WorkflowRun::newest_in_parents`].
    pub newest_in_parents: Option<RunId>,
}

/// What a step takes from a finished run.
#[derive(Debug)]
pub(crate) struct RunResult {
    pub run: RunId,
    pub state: StepState,
    pub detail: String,
    pub output: Option<Json>,
    pub is_workflow: bool,
    /// What a workflow run from below level 18 takes for [`WorkState::InDoubt`].
    pub is_unknown: bool,
    pub work_id: OccurrenceId,
    pub work_state: WorkState,
    /// Some parts of a fan-out have succeeded, or some steps of a function that was interrupted.
    pub has_made_parts: bool,
    /// The status of the last attempt.
    pub status: Option<i32>,
}

impl RunResult {
    pub fn of(read: &dyn Read, run: &Run) -> StoreResult<Self> {
        let success = Self {
            run: run.id,
            state: StepState::Succeeded,
            detail: String::new(),
            output: None,
            is_workflow: run.is_workflow(),
            is_unknown: false,
            work_id: run.work_id(),
            work_state: run.work_state(),
            has_made_parts: run.parts().is_some_and(|parts| parts.succeeded > 0)
                || Chains(read).was_interrupted(run)?,
            status: run.attempts.last().and_then(|last| last.status),
        };
        if run.state == RunState::Succeeded {
            let output = if run.may_have_output() { schema::run_blob(read, run.id, RunBlob::Output)? } else { None };
            return Ok(Self { output, ..success });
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
        Ok(Self { state, detail: detail.to_owned(), is_unknown: is_unknown(run), ..success })
    }
}

/// Returns whether an attempt of a run ended without an answer from its target.
fn is_unknown(run: &Run) -> bool {
    let has_stopped_in_time = run.flow.as_ref().is_some_and(|flow| flow.cancelled_by > run.finished_at);
    run.attempts.iter().filter(|_| !run.is_parent()).any(|attempt| match attempt.result {
        AttemptResult::OutcomeUnknown | AttemptResult::TimedOut => true,
        AttemptResult::Cancelled => !has_stopped_in_time,
        AttemptResult::Succeeded | AttemptResult::Failed => false,
    })
}
