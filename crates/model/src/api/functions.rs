//! API types for durable functions: a worker stores and reads the steps of the runs that it holds.

use serde::{Deserialize, Serialize};

use super::workflows::{ApprovalView, StepView};
use crate::{JournalKind, JournalRow, Json, Millis, RunId, StepState, Token};

/// What a worker needs to run a durable function.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ClaimedJournal {
    /// Goes into the key of each step. Retries and restores keep it.
    pub seed: String,
    /// The run that has begun the journal. Signals to it reach every retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_run: Option<RunId>,
    /// How many steps are stored.
    pub rows: u32,
    /// The attempts that may follow this one, unless a step is stored.
    pub attempts_left: u32,
    /// The worker is to store a `doubt` for the next step before it runs that step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub announce: bool,
}

/// The step of a durable function that has started a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct CalledBy {
    pub run: RunId,
    pub step: String,
}

/// The body of `POST …/steps`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StepsRequest {
    pub worker: String,
    pub runs: Vec<RunSteps>,
}

impl StepsRequest {
    pub fn new(worker: impl Into<String>, runs: Vec<RunSteps>) -> Self {
        Self { worker: worker.into(), runs }
    }
}

/// The steps to store for one run, or the page of its steps to read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RunSteps {
    pub run: RunId,
    pub token: Token,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepReport>,
    /// Reads a page: 0 for the first, and then the `next` of the page before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u32>,
}

impl RunSteps {
    pub fn store(run: RunId, token: Token, steps: Vec<StepReport>) -> Self {
        Self { run, token, steps, after: None }
    }

    pub fn read(run: RunId, token: Token, after: u32) -> Self {
        Self { run, token, steps: Vec::new(), after: Some(after) }
    }
}

/// One step to store. It has at most one of `output`, `error`, `doubt`, `sleep`, `signal` and `task`. With none, it is
/// a success without an output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct StepReport {
    pub step: String,
    /// A hash of the seed, and of the step's name, kind and input.
    pub key: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Json>,
    /// The step has failed, and the function goes on. That makes the failure final.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Why the step has no result, although it may have had its effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub doubt: Option<String>,
    /// How long the worker has spent on the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleep: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<SignalWait>,
    /// With `signal`: the step fails after this long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Millis>,
    /// The task to call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// With `task`: the payload of its run. With `signal`: the data that the approver sees.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
}

impl StepReport {
    pub fn new(step: impl Into<String>, key: impl Into<String>) -> Self {
        Self { step: step.into(), key: key.into(), ..Self::default() }
    }
}

/// A wait for a signal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct SignalWait {
    /// The question for the approver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prompt: Option<String>,
    /// Takes the next signal of this name, for which several waits may listen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
}

/// The response to `POST …/steps`: one item per run, in the order of the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct StepsResponse {
    pub runs: Vec<RunStepsResult>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RunStepsResult {
    /// `r0` if the request's item names no run.
    pub run: RunId,
    /// 200, or the HTTP status of the first step that was refused. The steps before that one are stored.
    pub status: u16,
    /// The error code; see `docs/errors/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The page, or each step as it is stored now.
    pub steps: Vec<StepView>,
    /// The `after` of the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u32>,
    /// The attempts that may follow this one, unless another step is stored.
    pub attempts_left: u32,
    /// The journal has reached a limit. Start no further step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub full: bool,
    /// The run was cancelled. Start no further step, and release it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cancelled: bool,
    /// Store a `doubt` for the next step before running that step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub announce: bool,
}

impl JournalRow {
    /// Describes the step as a live run sees it.
    pub fn view(self, run: RunId) -> StepView {
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let why = match self.kind {
            _ if self.is_early_signal() => "its signal has come, and the function has not waited for it",
            JournalKind::Sleep if self.is_open() => "it sleeps",
            JournalKind::Wait if self.is_open() => "it waits for a signal",
            _ => &self.error,
        };
        let name = match &self.queue {
            Some(queue) if self.is_message() => queue.clone(),
            _ => self.name.clone(),
        };
        StepView {
            why: text(why.to_owned()),
            awaits_signal: self.awaits_signal() && self.run == run,
            kept: self.is_final() && self.run < run,
            until: self.until.filter(|_| self.is_open()),
            kind: Some(<&str>::from(self.kind).to_owned()),
            key: text(self.key),
            handled: self.is_handled,
            timed_out: self.kind == JournalKind::Wait && self.state == StepState::Failed && self.answer.is_none(),
            outcome_unknown: self.is_in_doubt,
            run: self.child,
            output: self.output,
            started_at: Some(self.started_at),
            finished_at: self.finished_at,
            signalled_by: self.answer.as_ref().and_then(|answer| text(answer.by.clone())),
            comment: self.answer.filter(|answer| !answer.is_rejection).and_then(|answer| text(answer.text)),
            prompt: self.prompt,
            data: self.data,
            ..StepView::new(name, self.state)
        }
    }

    /// Describes an open wait. The approver sees the run's payload if the wait has no data.
    pub fn approval(self, task: String, payload: Option<Json>) -> ApprovalView {
        let Self { run, name, prompt, data, started_at, until, rejected_before, .. } = self;
        let data = data.or(payload);
        ApprovalView {
            task,
            run,
            step: name,
            prompt,
            data,
            since: started_at,
            until,
            rejected_before,
            ..Default::default()
        }
    }
}
