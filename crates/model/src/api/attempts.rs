//! A claimed run, as the response to a claim has it.

use serde::{Deserialize, Serialize};

use super::workflows::StepContext;
use crate::{CloudEvent, Json, Labels, Millis, OccurrenceId, Part, RunId, Timestamp, Token};

/// A run that is now leased to the worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = ClaimedRun))]
pub struct ClaimedAttempt {
    pub run: RunId,
    /// The fencing token. Send it with every call about the run, and to any system that the run changes.
    pub token: Token,
    /// The task's name.
    pub task: String,
    pub queue: String,
    pub attempt: u32,
    pub scheduled_at: Timestamp,
    /// The run's idempotency key, the same for all attempts.
    pub occurrence: OccurrenceId,
    pub payload: Option<Json>,
    /// The checkpoint that an earlier attempt saved.
    pub checkpoint: Option<Json>,
    /// The time left on the lease, counted from when the request was sent.
    pub expires_in: Millis,
    /// The `traceparent` of the request that caused the run (W3C Trace Context).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// The `tracestate` that came with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tracestate: Option<String>,
    /// If the run is a part of another run, which part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<Part>,
    /// The workflow step that started the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<StepContext>,
    /// The attributes of the event that started the run, or the run that this one descends from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<CloudEvent>,
    /// The run's own labels.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The task allows no further attempt if this one fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub last_attempt: bool,
    /// The time until the attempt's timeout or the run's deadline, counted like `expires_in`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times_out_in: Option<Millis>,
    /// The name of the app that has the task now. The worker of another app declines the run as `unhandled`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// The work may go on after the lease has ended: the run starts at most once, and no limit or other run depends on
    /// its end. Report its result with `outlasts`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_outlast: bool,
    /// The claim has confirmed the run, so it may start without a heartbeat, and `expires_in` applies at once.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirmed: bool,
    /// Present if the claim and the task are `durable`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal: Option<super::functions::ClaimedJournal>,
}
