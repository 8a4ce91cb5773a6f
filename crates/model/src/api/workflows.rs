//! API types for workflow runs: their steps, signals and retries.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Json, RunId, StepCounts, StepLink, StepState, Timestamp};

/// The workflow step that a run belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct StepContext {
    /// The name of the workflow's task.
    pub task: String,
    /// The workflow's run.
    pub run: RunId,
    /// The step's name.
    pub step: String,
    /// For a step with `for_each`: the item's index, from 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<u32>,
    /// The run is the step's undo.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo: bool,
}

impl StepContext {
    /// Returns the headers that tell a webhook about its step. A command's variables have the same names.
    pub fn fields(self) -> impl Iterator<Item = (&'static str, String)> {
        let undo = self.undo.then(|| ("campanile-undo", "true".to_owned()));
        let item = self.item.map(|item| ("campanile-item", item.to_string()));
        let Self { task, run, step, .. } = self;
        [("campanile-workflow", task), ("campanile-workflow-run-id", run.to_string()), ("campanile-step", step)]
            .into_iter()
            .chain(undo)
            .chain(item)
    }
}

impl From<&StepLink> for StepContext {
    fn from(link: &StepLink) -> Self {
        Self {
            task: link.workflow.clone(),
            run: link.run,
            step: link.step.clone(),
            item: link.key.item_index(),
            undo: link.key.is_undo(),
        }
    }
}

/// A step of a workflow run, one of its items, or its undo. Also a step of a durable function.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct StepView {
    /// The step's name.
    pub step: String,
    /// The item's index, in a list of items.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub item: Option<u32>,
    pub state: StepState,
    /// What the step waits for, or why it did not succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The run that the step started or waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunId>,
    /// For a step with `for_each`, the outputs of the items that succeeded. That list is omitted if it exceeds 4 MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Json>,
    /// The states of the step's items, once its `for_each` is evaluated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<StepCounts>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Timestamp>,
    /// When the step's sleep ends, or its wait times out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// The step waits for a signal now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_signal: bool,
    /// The caller that sent the step's signal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signalled_by: Option<String>,
    /// What that caller has said about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// The question that the step's `signal` asks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prompt: Option<String>,
    /// The condition that the step's `signal` has.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fail_unless: Option<String>,
    /// For a step with `signal` and `with`: its payload, once it waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Json>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub optional: bool,
    /// The step is one of the workflow's `finally` steps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub finally: bool,
    /// The result was copied from the run that this run retries.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub kept: bool,
    /// That result was made from another input than the step would get now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
    /// The id that the step's target has received.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work_id: Option<crate::OccurrenceId>,
    /// The step did not succeed, but an attempt gave no answer and may have had its effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outcome_unknown: bool,
    /// For a step with `repeat`: how many rounds have ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rounds: Option<u32>,
    /// The step's undo, once its turn has come.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(no_recursion))]
    pub undo: Option<Box<StepView>>,
    /// The undo of its earlier result, which a retry has finished before its steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(no_recursion))]
    pub undone_first: Option<Box<StepView>>,
    /// For a durable function: `run`, `sleep`, `wait` or `call`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// For a durable function: the step's idempotency key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The function has gone on after this failure, so a retry keeps it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub handled: bool,
    /// A function's wait has failed because no signal came in time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub timed_out: bool,
}

impl StepView {
    /// Creates the view of a step about which nothing else is known.
    pub fn new(step: impl Into<String>, state: StepState) -> Self {
        Self {
            step: step.into(),
            item: None,
            state,
            why: None,
            run: None,
            output: None,
            items: None,
            needs: Vec::new(),
            started_at: None,
            finished_at: None,
            until: None,
            awaits_signal: false,
            signalled_by: None,
            comment: None,
            prompt: None,
            fail_unless: None,
            data: None,
            optional: false,
            finally: false,
            kept: false,
            outcome_unknown: false,
            rounds: None,
            undo: None,
            undone_first: None,
            kind: None,
            key: None,
            handled: false,
            timed_out: false,
            stale: false,
            work_id: None,
        }
    }
}

/// The body of `POST …/runs/{id}/steps/{step}/signal`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct SignalRequest {
    /// The step's output.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output: Option<Json>,
    /// Is kept with the step, beside the caller's name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub comment: String,
    /// Names a message for a function's queue. A repeat with the same key is dropped; without a key, an equal one is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

impl SignalRequest {
    pub fn new(output: Option<Json>) -> Self {
        Self { output, ..Self::default() }
    }

    /// Sets the comment.
    #[must_use]
    pub fn comment(self, comment: impl Into<String>) -> Self {
        Self { comment: comment.into(), ..self }
    }

    /// Sets the key.
    #[must_use]
    pub fn key(self, key: impl Into<String>) -> Self {
        Self { key: Some(key.into()), ..self }
    }
}

/// A step that waits for a signal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ApprovalView {
    /// The name of the workflow's task.
    pub task: String,
    /// The workflow's run.
    pub run: RunId,
    /// The step's name.
    pub step: String,
    /// The question that the step asks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prompt: Option<String>,
    /// The step's payload: the result of its `with`, or else the run's payload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Json>,
    /// When the step began to wait.
    pub since: Timestamp,
    /// When the step times out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// The step fails if this expression is false for the signal's `output`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fail_unless: Option<String>,
    /// The callers whose signal `not_by_starter` refuses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_by: Vec<String>,
    /// For a child workflow: the runs above it, from the top down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parents: Vec<ParentRun>,
    /// The run or one above it is paused, so no step starts after the signal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// The run or one above it retries a run that a person has rejected. This says which, who and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected_before: Option<String>,
    /// Why the run, or one above it, is going to fail whatever the answer is. A rejection lets its undos begin.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The results from another input that the step, or one behind it, reads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stale: Vec<super::recovery::StaleResult>,
}

/// A workflow run that has started a child workflow.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ParentRun {
    /// The name of the workflow's task.
    pub task: String,
    pub run: RunId,
}

impl ParentRun {
    pub fn new(task: String, run: RunId) -> Self {
        Self { task, run }
    }
}

/// The body of `POST …/runs/{id}/steps/{step}/reject`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RejectRequest {
    /// Becomes part of the step's error.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

impl RejectRequest {
    pub fn new(reason: impl Into<String>) -> Self {
        Self { reason: reason.into() }
    }
}

/// The steps from which a workflow run is retried. They run again with their descendants, and so does every step that
/// has no result or was undone.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RetryFrom {
    Failed,
    Steps(Vec<String>),
    /// No step runs. The undos that failed, or never ran, are tried again.
    Undo,
}

impl Serialize for RetryFrom {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Failed => serializer.serialize_str("failed"),
            Self::Undo => serializer.serialize_str("undo"),
            Self::Steps(steps) => steps.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for RetryFrom {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = serde_json::Value::deserialize(deserializer)?;
        match value.as_str() {
            Some("failed") => return Ok(Self::Failed),
            Some("undo") => return Ok(Self::Undo),
            _ => {}
        }
        let steps = serde_json::from_value(value).ok().filter(|steps: &Vec<String>| !steps.is_empty());
        steps
            .map(Self::Steps)
            .ok_or_else(|| Error::custom(r#"expected "failed", "undo", or a list of one or more steps"#))
    }
}

/// The version of a workflow that a retry uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum RetryVersion {
    /// The version of the run that is retried.
    #[default]
    Same,
    /// The task's current version. Steps are matched by name.
    Latest,
}
