//! API types for the worker protocol (claims, heartbeats, completions), workers, dead letters and manual actions on
//! runs.

use serde::{Deserialize, Serialize};

use super::attempts::ClaimedAttempt;
use crate::{AboutWorker, Code, Json, Labels, Millis, Ratio, RunId, RunState, Timestamp, Token, WorkerOrder};

/// The body of `POST …/claims`: a worker's request for runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClaimRequest {
    /// The worker's unique name.
    pub worker: String,
    /// Makes the claim idempotent: repeating it returns the same runs. Use a new id for each claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_id: Option<String>,
    /// The queues to claim from, in order.
    pub queues: Vec<String>,
    /// The maximum number of runs to return for free slots. It may be 0 with `ahead`, and the claim then never waits.
    #[serde(default = "default_max")]
    pub max: u32,
    /// With `confirm`: the maximum number of further runs, which wait in the worker for a slot. The node adds only runs
    /// that lose no more than their first attempt if the worker is killed.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub ahead: u32,
    /// How long to wait if no run is available.
    #[serde(default)]
    pub wait: Millis,
    /// How long the lease lasts after each heartbeat.
    #[serde(default = "default_lease")]
    pub lease: Millis,
    /// How many runs the worker can execute at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u32>,
    /// The worker's labels, which tasks can require.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Identifies the worker's set of handlers, in at most 16 letters and digits. A run that it declines as `unhandled`
    /// then waits for a worker with another set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handlers: Option<String>,
    /// For a worker that stops an attempt at its timeout: the lease may last this much longer, at most an hour. The
    /// response then has `timeouts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace: Option<Millis>,
    /// Why the worker has no room for runs. The claim then gets none, and the reason is shown with the worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub busy: Option<String>,
    /// Asks to start runs without a first heartbeat: see their `confirmed`. If the worker never gets the response,
    /// they wait for their leases to end, and lose an attempt.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirm: bool,
    /// The worker can run durable functions. Only such a claim gets a run that has stored steps.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub durable: bool,
    /// Results to report, as in `POST …/completions`. A claim that has completions or heartbeats waits only with
    /// `confirm`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub completions: Vec<RunReport>,
    /// Leases to confirm or renew, as in `POST …/heartbeats`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub heartbeats: Vec<BeatRun>,
}

fn default_max() -> u32 {
    1
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

fn default_lease() -> Millis {
    Millis::from_secs(30)
}

impl ClaimRequest {
    /// Creates a claim for one run that does not wait.
    pub fn new(worker: impl Into<String>, queues: Vec<String>) -> Self {
        Self {
            worker: worker.into(),
            claim_id: None,
            queues,
            max: default_max(),
            ahead: 0,
            wait: Millis(0),
            lease: default_lease(),
            capacity: None,
            labels: Labels::new(),
            zone: None,
            version: None,
            handlers: None,
            grace: None,
            busy: None,
            confirm: false,
            durable: false,
            completions: Vec::new(),
            heartbeats: Vec::new(),
        }
    }

    pub fn worker_info(&self) -> AboutWorker {
        AboutWorker {
            capacity: self.capacity,
            labels: self.labels.clone(),
            zone: self.zone.clone(),
            version: self.version.clone(),
            queues: self.queues.clone(),
        }
    }
}

impl ClaimResponse {
    pub fn new(runs: Vec<ClaimedAttempt>, beat_within: Millis) -> Self {
        Self {
            runs,
            beat_within,
            cancelled: Vec::new(),
            order: WorkerOrder::Work,
            refused: Vec::new(),
            timeouts: Vec::new(),
            completions: Vec::new(),
            heartbeats: Vec::new(),
            cluster_tag: None,
        }
    }
}

/// The response to a claim. `runs` is empty if none became available in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = Claimed))]
#[non_exhaustive]
pub struct ClaimResponse {
    pub runs: Vec<ClaimedAttempt>,
    /// The first heartbeat must arrive within this time. It confirms that the worker received this response; without it
    /// the runs return to their queues.
    pub beat_within: Millis,
    /// This worker's runs that were cancelled while the claim waited.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cancelled: Vec<Held>,
    /// `pause` or `drain`, if an operator has set that mode. The worker then gets no runs.
    #[serde(default, skip_serializing_if = "is_default_order")]
    pub order: WorkerOrder,
    /// Requested queues that were skipped because they do not exist or the caller may not claim from them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<RefusedQueue>,
    /// The timeout of each run, if the claim has a `grace` and the cluster has granted it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub timeouts: Vec<Millis>,
    /// One item for each of the request's completions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub completions: Vec<CompletedRun>,
    /// One item for each of the request's heartbeats.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub heartbeats: Vec<BeatenRun>,
    /// The first 8 digits of the cluster's id, which a restore keeps. They tell equal occurrence ids of two clusters
    /// apart. Present if there are runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_tag: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RefusedQueue {
    pub queue: String,
    /// The error code; see `docs/errors/`.
    pub code: String,
    pub detail: String,
}

fn is_default_order(order: &WorkerOrder) -> bool {
    *order == WorkerOrder::Work
}

/// A leased run and its fencing token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Held {
    pub run: RunId,
    pub token: Token,
}

/// The body of `POST …/heartbeats`: one heartbeat for all runs that the worker holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BeatRequest {
    pub worker: String,
    pub runs: Vec<BeatRun>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct BeatRun {
    pub run: RunId,
    pub token: Token,
    /// The run's progress, from 0 to 1.
    #[serde(default, deserialize_with = "Ratio::nearest", skip_serializing_if = "Option::is_none")]
    pub progress: Option<Ratio>,
    /// What else a user interface should show of the progress, in at most 1 KiB. The latest is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress_data: Option<Json>,
    /// State to pass to the next attempt, if there is one. The latest checkpoint is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<Json>,
}

impl BeatRun {
    /// Creates an item that only renews a lease.
    pub fn new(run: RunId, token: Token) -> Self {
        Self { run, token, progress: None, progress_data: None, checkpoint: None }
    }
}

/// The response to a heartbeat: one item per run, in the order of the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Beaten {
    pub runs: Vec<BeatenRun>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BeatenRun {
    /// `r0` if the request's item names no run.
    pub run: RunId,
    pub state: Holding,
    /// The time left on the lease, counted from when the request was sent. With `cancel`, present only if the worker
    /// still has time to end the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<Millis>,
    /// With `cancel` and `expires_in`: the handler must stop at once. The run ends as cancelled with the worker's report,
    /// whatever that says, and holds its permits until then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stop_now: bool,
    /// Why the worker must stop, or what is wrong with the item, or both.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The error code, if the item or part of it was rejected; see `docs/errors/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

impl BeatenRun {
    pub fn refused(run: RunId, code: Code, reason: String) -> Self {
        let code = Some(code.as_str().to_owned());
        let reason = Some(reason);
        Self { run, state: Holding::Refused, expires_in: None, stop_now: false, reason, code }
    }

    /// Returns the response for a run that has ended in this state.
    #[doc(hidden)]
    pub fn ended(run: RunId, state: RunState) -> Self {
        let reason = Some(format!("the run has ended ({})", state.as_str()));
        Self { run, state: Holding::Cancel, expires_in: None, stop_now: false, reason, code: None }
    }

    /// Returns whether the run has failed, as an at-most-once run does at the end of its lease.
    #[doc(hidden)]
    pub fn has_failed(&self) -> bool {
        *self == Self::ended(self.run, RunState::Failed)
    }

    /// Adds an error to the response for an item that was only partly accepted.
    pub fn with_error(self, code: Code, message: String) -> Self {
        // Keep the reason to stop: the worker still needs it.
        let reason = match self.reason {
            Some(reason) => format!("{reason}; {message}"),
            None => message,
        };
        Self { reason: Some(reason), code: Some(code.as_str().to_owned()), ..self }
    }
}

/// The status of a worker's lease on a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Holding {
    /// The worker holds the lease.
    Ok,
    /// The run was cancelled. The worker must stop: at once, unless `expires_in` gives it time to end the run.
    Cancel,
    /// The worker does not hold the lease, or no longer does.
    Lost,
    /// The item was rejected, and the lease was not renewed.
    Refused,
}

/// The body of `POST …/completions`: the results of runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CompleteRequest {
    pub worker: String,
    pub runs: Vec<RunReport>,
}

/// What a worker reports about a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = CompleteRun))]
#[serde(deny_unknown_fields, expecting = "struct CompleteRun")]
pub struct RunReport {
    pub run: RunId,
    pub token: Token,
    pub result: WorkResult,
    /// With `succeed`: the output to store with the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Json>,
    /// With `fail`: what went wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// With `fail`: `auto` (follow the task's retry policy), `never`, `timed_out` (like `auto`, and the attempt counts
    /// as timed out), or the delay before the next attempt, such as `5s`. With `release`: the delay before the run can
    /// be claimed again. `delay` is another name for this field.
    #[serde(default, alias = "delay", skip_serializing_if = "Option::is_none")]
    pub retry: Option<RetryAsked>,
    /// With `release` and a delay: the run's `breaker` also holds the other runs with its key for that long.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub throttled: bool,
    /// The run's last progress, as in a heartbeat.
    #[serde(default, deserialize_with = "Ratio::nearest", skip_serializing_if = "Option::is_none")]
    pub progress: Option<Ratio>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress_data: Option<Json>,
    /// With `fail`: the stack trace. The first 16 KiB are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// With `fail`: the end of the attempt's log. The last 4 KiB are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_tail: Option<String>,
    /// With `decline`: the worker has no handler for the run. See `handlers` in the claim.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unhandled: bool,
    /// With `fail`: the worker cannot read the payload, and has not started the run. The run is left to the queue's
    /// other workers, and fails without a retry once all have refused it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unreadable: bool,
    /// With `succeed` or `fail`, for a run that `may_outlast`: if the lease has ended, the result settles the run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outlasts: bool,
    /// With `fail`: what is known of the work. Without it, a node goes by the errors of earlier SDKs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<FailureKind>,
}

impl RunReport {
    pub fn new(run: RunId, token: Token, result: WorkResult) -> Self {
        Self {
            run,
            token,
            result,
            output: None,
            error: None,
            retry: None,
            throttled: false,
            progress: None,
            progress_data: None,
            stack: None,
            output_tail: None,
            unhandled: false,
            unreadable: false,
            outlasts: false,
            failure: None,
        }
    }
}

/// What is known of the work of an attempt that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, bincode::Encode, bincode::Decode)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FailureKind {
    /// Its own code has reported an error.
    Error,
    /// It certainly had no effect: it never began, or it was refused.
    Refused,
    /// It may have had its effect: its process died, or its result was lost or unusable.
    Unknown,
    /// An SDK has ended a durable function for good, and the function's code could not react.
    Stopped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WorkResult {
    Succeed,
    Fail,
    /// Returns the run without counting an attempt. A run that had a heartbeat counts as started, so an at-most-once
    /// run then fails.
    Release,
    /// Like `release`, for a run that the worker has not started even though it sent a heartbeat for it.
    Decline,
}

/// A worker's hint on whether and when to retry a failed run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum RetryAsked {
    #[default]
    Auto,
    Never,
    After(Millis),
    /// Follow the task's policy for an attempt that timed out.
    TimedOut,
    /// This node cannot execute the run, but another might. No attempt is counted while a node remains to be tried.
    /// Only nodes send this.
    Elsewhere,
    /// Like `Never`, for a report that is [`RunReport::unreadable`].
    Unreadable,
}

impl Serialize for RetryAsked {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Auto => serializer.serialize_str("auto"),
            Self::Never | Self::Unreadable => serializer.serialize_str("never"),
            Self::After(after) => after.serialize(serializer),
            Self::TimedOut => serializer.serialize_str("timed_out"),
            Self::Elsewhere => serializer.serialize_str("elsewhere"),
        }
    }
}

impl<'de> Deserialize<'de> for RetryAsked {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match String::deserialize(deserializer)?.as_str() {
            "auto" => Ok(Self::Auto),
            "never" => Ok(Self::Never),
            "timed_out" => Ok(Self::TimedOut),
            after => after.parse().map(Self::After).map_err(|error| {
                serde::de::Error::custom(format!("{error}; retry must be auto, never or a delay such as 5s"))
            }),
        }
    }
}

/// The response to a completion: one item per run, in the order of the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Completed {
    pub runs: Vec<CompletedRun>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CompletedRun {
    /// `r0` if the request's item names no run.
    pub run: RunId,
    /// 200 if the completion was accepted or is a repeat; otherwise the HTTP status that a request for this run alone
    /// would get.
    pub status: u16,
    /// The run's state, or `lease_lost`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// The error code, if the item was rejected; see `docs/errors/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// For a durable function that has succeeded: how many of its messages and signals no wait has taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub untaken_messages: Option<u32>,
}

impl CompletedRun {
    pub fn accepted(run: RunId, state: RunState) -> Self {
        Self {
            run,
            status: 200,
            state: Some(state.as_str().to_owned()),
            code: None,
            detail: None,
            untaken_messages: None,
        }
    }

    pub fn refused(run: RunId, status: u16, code: Code, detail: String) -> Self {
        let state = (code == Code::LeaseLost).then(|| code.as_str().to_owned());
        Self { run, status, state, code: Some(code.as_str().to_owned()), detail: Some(detail), untaken_messages: None }
    }
}

/// The body of `POST …/runs/{id}/retry`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct RetryRequest {
    /// Overrides the task's payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
    /// For a workflow run: the steps that run again. Without it, a run that did not succeed continues in the current
    /// version, and one that succeeded runs again as a whole. For a fan-out, `"failed"` runs only its failed parts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<super::workflows::RetryFrom>,
    /// With `from`: the version of the workflow to use. Default: `same`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<super::workflows::RetryVersion>,
    /// Repeats work on purpose: also retries a run that has been retried before and, without `from`, runs every step of
    /// a workflow again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// For a workflow run: the steps whose results are accepted although their input has changed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub keep: Vec<String>,
    /// For a workflow run: sends work in doubt again even if it is `at_most_once`. With `from: "undo"`, sends the work
    /// in doubt that has an undo again, and then undoes it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub resend: bool,
}

/// The body of `POST …/runs/{id}/priority`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PriorityRequest {
    /// -100 to 100.
    pub priority: i8,
}

/// The body of `POST …/queues/{name}/dead/replay` and `…/purge`: selects dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct DeadRequest {
    /// Selects only this task's dead letters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Selects exactly these runs instead of the oldest ones. An empty list selects none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs: Option<Vec<RunId>>,
    /// The maximum number to select, oldest first.
    pub max: u32,
    /// Reports the selection without changing anything.
    pub dry_run: bool,
    /// For a replay: overrides the runs' payloads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
}

impl Default for DeadRequest {
    fn default() -> Self {
        Self { task: None, runs: None, max: 100, dry_run: false, payload: None }
    }
}

/// The result of replaying or purging dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeadAnswer {
    pub runs: Vec<DeadRun>,
    /// More dead letters match the request.
    pub more: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeadRun {
    pub run: RunId,
    /// The new run, if this request or an earlier one replayed the dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replayed_as: Option<RunId>,
    /// The error code, if the dead letter was not processed or, in a dry run, would not be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The message that goes with `retry_refused`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

/// A worker and its status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkerView {
    pub name: String,
    pub state: WorkerLife,
    /// When the worker was first seen.
    pub since: Timestamp,
    /// When the worker was last seen, accurate to a few seconds.
    pub heard_at: Timestamp,
    /// `pause` or `drain`, if an operator has set that mode.
    #[serde(default, skip_serializing_if = "is_default_order")]
    pub order: WorkerOrder,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u32>,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The queues that the worker claims from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<String>,
    /// Why the worker claims no runs for now, such as the load of its machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub busy: Option<String>,
    /// Present if the worker is a machine: an agent that reports under this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<super::MachineView>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WorkerLife {
    Alive,
    /// Suspected to be dead: silent for its queues' `weak_after` (by default three quarters of `lost_after`, or 45 s).
    /// If it holds runs, its next claim returns at most one.
    Weak,
    /// Silent for its queues' `lost_after` (by default one minute), or signed off. Its leases have ended.
    Lost,
}

impl WorkerView {
    pub fn new(name: String, row: crate::WorkerState, now: Timestamp) -> Self {
        let state = match row.is_weak(now) {
            _ if row.is_gone(now) => WorkerLife::Lost,
            true => WorkerLife::Weak,
            false => WorkerLife::Alive,
        };
        let machine = row.machine.0.map(|machine| super::MachineView {
            duplicate: machine.is_shared(now),
            tasks: machine.report.tasks,
            more_tasks: machine.report.more_tasks,
            any_task: machine.report.any_task,
            running: machine.report.running,
            signed_off_at: machine.signed_off_at,
            last_runs: Vec::new(),
        });
        let labels = row.about.own_labels();
        let busy = row.about.busy().map(str::to_owned);
        let AboutWorker { capacity, zone, version, queues, .. } = row.about;
        let crate::WorkerState { since, heard_at, order, .. } = row;
        Self { name, state, since, heard_at, order, capacity, labels, zone, version, queues, busy, machine }
    }
}

/// The response of `GET …/runs/{id}/why`: what a run is waiting for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WhyView {
    pub state: RunState,
    pub why: Why,
    /// A human-readable explanation.
    pub detail: String,
    /// When the wait ends, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
}

/// The reason for a run's current state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Why {
    /// The run has ended.
    Finished,
    /// A node is delivering the run, or a worker is executing it.
    Running,
    /// An attempt failed, and the next one is due later.
    Retrying,
    /// An earlier run of its task is live (`overlap: buffer_*`).
    EarlierRun,
    QueuePaused,
    /// The limit on the queue's leased runs, or on webhooks in flight, is reached.
    ConcurrencyReached,
    /// The queue's rate limit is reached.
    RateReached,
    /// No worker with the labels that the task requires has asked for runs in the last minute.
    NoWorkers,
    /// Other runs are ahead of this one, or a worker is about to claim it.
    InLine,
    /// The workflow run is paused.
    Paused,
    /// A step of the workflow run waits for a signal.
    AwaitingSignal,
    /// The run's breaker holds its key, after failures in a row or because a receiver has asked for that.
    BreakerOpen,
}
