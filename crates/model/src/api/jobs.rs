//! API types for jobs: triggers with options, batches of them, and changes of many runs at once.

use serde::{Deserialize, Serialize};

use super::{Problem, Triggered};
use crate::{Code, Due, Json, Labels, Millis, Rejection, RunId, RunState, Timestamp, limits};

/// The body of `POST …/tasks/{name}/trigger`, and a line of `…/trigger:batch`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = TriggerRequest))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct JobRequest {
    /// Overrides the task's payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
    /// The job is due this long from now, at most 366 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<Millis>,
    /// The job is due at this time, or now if that has passed. It excludes `delay`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// Overrides the task's priority: -100 to 100.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<i8>,
    /// The run's own labels, by which it can be found.
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The job's idempotency key, like the header `Idempotency-Key` of a single trigger.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// For a job whose `key` is made from its position in a list: a second key, made from the list's key, the job's
    /// content and its count among equal jobs. If the list is sent again, a job that has moved gets its first run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_key: Option<String>,
    /// The name or id of the job's task. Only for the lines of a batch whose path has `-` in place of a task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
}

impl JobRequest {
    pub fn new(payload: Option<Json>) -> Self {
        Self { payload, ..Self::default() }
    }
}

/// The body of `POST …/runs/{id}/reschedule`. It has one of the two fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RescheduleRequest {
    /// The job is due this long from now, at most 366 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<Millis>,
    /// The job is due at this time, or now if that has passed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
}

impl RescheduleRequest {
    pub fn new(delay: Option<Millis>, at: Option<Timestamp>) -> Self {
        Self { delay, at }
    }

    /// Checks the fields at `now`, and returns the one that is set.
    #[doc(hidden)]
    pub fn due(self, now: Timestamp) -> Result<Option<Due>, Rejection> {
        let (field, due) = match (self.delay, self.at) {
            (None, None) => return Ok(None),
            (Some(delay), None) => ("delay", Due::After(delay)),
            (None, Some(at)) => ("at", Due::At(at)),
            (Some(_), Some(_)) => {
                return Err(Rejection::new(Code::InvalidField, "give either at or delay, not both").with_field("at"));
            }
        };
        if due.resolve(now).since(now) > limits::JOB_DELAY_MAX {
            let message = format!("a job may be due at most {} from now", limits::JOB_DELAY_MAX);
            return Err(Rejection::new(Code::LimitExceeded, message).with_field(field));
        }
        Ok(Some(due))
    }
}

/// The result for one line of a batch of jobs. Results are in the order of the request's lines.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged)]
#[non_exhaustive]
pub enum JobLine {
    Accepted { line: usize, status: u16, job: Triggered },
    Refused { line: usize, status: u16, error: Problem },
}

/// The body of `POST …/runs:cancel`, `…/runs:retry` and `…/runs:move`: selects the runs that meet all given conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RunSelection {
    /// The name or id of the runs' task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Default: to cancel or move, all that have not ended; to retry, `failed`, `timed_out` and `missed`. A retry may
    /// also name `cancelled`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub states: Vec<RunState>,
    /// The runs' own labels.
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub run_labels: Labels,
    /// The labels of the runs' tasks.
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// Only jobs that are not due yet, or only other runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delayed: Option<bool>,
    /// The run ended, or if it is live was created, at or after this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
    /// Likewise, before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// Confirms that a selection without any condition is meant.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
    /// The most runs to look at, from 1 to 1000. Default: 1000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// Reports the selection without changing anything.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// `next_page_token` of the previous response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub page_token: Option<String>,
}

/// The result of cancelling, retrying or moving one page of selected runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SelectedRuns {
    pub runs: Vec<SelectedRun>,
    /// More runs may match, even if this page is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct SelectedRun {
    pub run: RunId,
    /// The new run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retried_as: Option<RunId>,
    /// The error code, if the run was left as it is; see `docs/errors/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// With `code`: the run was left to the retry of the run that it belongs to. That is no failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skipped: bool,
}

impl SelectedRun {
    pub fn new(run: RunId) -> Self {
        Self { run, retried_as: None, code: None, detail: None, skipped: false }
    }
}
