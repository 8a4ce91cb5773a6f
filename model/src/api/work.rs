//! What workers and nodes say to each other, and how workers read.

use serde::{Deserialize, Serialize};

use crate::{
    AboutWorker, Code, EXCLUDED_NODES_LABEL, Json, Labels, Millis, OccurrenceId, Part, Ratio, RunId, RunState,
    Timestamp, Token, WorkerOrder,
};

/// `POST …/claims`: a worker asks for runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ClaimRequest {
    /// Its name, which is its own.
    pub worker: String,
    /// Names this claim: asked again, it gets the same runs. A worker gives each of its claims another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_id: Option<String>,
    /// Where to look, in this order.
    pub queues: Vec<String>,
    /// Runs, at most.
    #[serde(default = "default_max")]
    pub max: u32,
    /// How long to wait if there are none.
    #[serde(default)]
    pub wait: Millis,
    /// How long they are the worker's after each beat.
    #[serde(default = "default_lease")]
    pub lease: Millis,
    /// Runs that the worker works on at one time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capacity: Option<u32>,
    /// Some tasks want workers with certain labels.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

fn default_max() -> u32 {
    1
}

fn default_lease() -> Millis {
    Millis::from_secs(30)
}

impl ClaimRequest {
    /// For one run, without waiting.
    pub fn new(worker: impl Into<String>, queues: Vec<String>) -> Self {
        Self {
            worker: worker.into(),
            claim_id: None,
            queues,
            max: default_max(),
            wait: Millis(0),
            lease: default_lease(),
            capacity: None,
            labels: Labels::new(),
            zone: None,
            version: None,
        }
    }

    pub fn worker_info(&self) -> AboutWorker {
        let Self { capacity, labels, zone, version, queues, .. } = self.clone();
        AboutWorker { capacity, labels, zone, version, queues }
    }
}

/// The answer to a claim: no runs, if there were none in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Claimed {
    pub runs: Vec<ClaimedRun>,
    /// The first beat has to come within this time: without one nobody knows that the answer arrived, and the runs go back.
    pub beat_within: Millis,
    /// Runs of this worker that were cancelled while it waited here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cancelled: Vec<Held>,
    /// `pause` or `drain`, if an operator has said so: then there are no runs for this worker.
    #[serde(default, skip_serializing_if = "is_default_order")]
    pub order: WorkerOrder,
    /// Queues of the request that were left out: those that are not there, and those for which the caller may not work.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused: Vec<RefusedQueue>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RefusedQueue {
    pub queue: String,
    /// See `docs/errors/`.
    pub code: String,
    pub detail: String,
}

fn is_default_order(order: &WorkerOrder) -> bool {
    *order == WorkerOrder::Work
}

/// A run that the worker has now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClaimedRun {
    pub run: RunId,
    /// Goes with every call about the run, and to whatever the run changes.
    pub token: Token,
    /// The task's name.
    pub task: String,
    pub queue: String,
    pub attempt: u32,
    pub scheduled_at: Timestamp,
    /// Names the effect that the run is to have, over all attempts.
    pub occurrence: OccurrenceId,
    pub payload: Option<Json>,
    /// What the attempt before this one left.
    pub checkpoint: Option<Json>,
    /// Counted from when the request was sent.
    pub expires_in: Millis,
    /// Of the request that the run came from (W3C Trace Context).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
    /// The `tracestate` that came with it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tracestate: Option<String>,
    /// Which part of another run it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<Part>,
}

/// A run as a worker knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Held {
    pub run: RunId,
    pub token: Token,
}

/// `POST …/beats`: the one sign of life, for all runs that the worker has.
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
    /// How much is done, from 0 to 1.
    #[serde(default, deserialize_with = "Ratio::nearest", skip_serializing_if = "Option::is_none")]
    pub progress: Option<Ratio>,
    /// What the next attempt gets, if there has to be one. The last one given stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<Json>,
}

/// The answer to a beat, run by run in the order of the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Beaten {
    pub runs: Vec<BeatenRun>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct BeatenRun {
    /// `r0` if the line names none.
    pub run: RunId,
    pub state: Holding,
    /// Counted from when the request was sent. With `cancel` only where the worker may still end the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in: Option<Millis>,
    /// Why the worker is to stop, and what is wrong with the line.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Why the line, or a part of it, was not taken: see `docs/errors/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

impl BeatenRun {
    pub fn refused(run: RunId, code: Code, reason: String) -> Self {
        let (code, reason) = (Some(code.as_str().to_owned()), Some(reason));
        Self { run, state: Holding::Refused, expires_in: None, reason, code }
    }

    /// The same answer to a line of which a part was not taken.
    pub fn with_error(self, code: Code, message: String) -> Self {
        // Why the worker is to stop, it has to hear all the same.
        let reason = match self.reason {
            Some(reason) => format!("{reason}; {message}"),
            None => message,
        };
        Self { reason: Some(reason), code: Some(code.as_str().to_owned()), ..self }
    }
}

/// What a run is to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Holding {
    /// It is the worker's.
    Ok,
    /// Somebody has cancelled it, and the worker is to stop: at once, unless it has time to end the run.
    Cancel,
    /// It is not the worker's, or not any more.
    Lost,
    /// The line was not taken, and renews no lease.
    Refused,
}

/// `POST …/completions`: how runs ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CompleteRequest {
    pub worker: String,
    pub runs: Vec<CompleteRun>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CompleteRun {
    pub run: RunId,
    pub token: Token,
    pub result: WorkResult,
    /// With `succeed`: kept with the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Json>,
    /// With `fail`: what went wrong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// With `fail`: `auto` (as the task's policy says), `never`, or the time until the next attempt, such as `5s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<RetryAsked>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WorkResult {
    Succeed,
    Fail,
    /// The worker gives the run back, and no attempt is counted. If it had beaten for it, it has begun: what is delivered
    /// at most once has failed.
    Release,
    /// The same, of a run that it has not begun, though it had beaten for it.
    Decline,
}

/// When a worker wants a failed run to be tried again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum RetryAsked {
    #[default]
    Auto,
    Never,
    After(Millis),
    /// As the task's policy says for an attempt that took too long. Only nodes say so, of what they run themselves.
    TimedOut,
    /// This node cannot do it, and another one may: no attempt counts while there is one that has yet to be asked. Only nodes say so.
    Elsewhere,
}

impl Serialize for RetryAsked {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Auto => serializer.serialize_str("auto"),
            Self::Never => serializer.serialize_str("never"),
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
            after => after.parse().map(Self::After).map_err(|error| {
                serde::de::Error::custom(format!("{error}; a retry is auto, never, or the time until it"))
            }),
        }
    }
}

/// The answer to a completion, run by run in the order of the request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Completed {
    pub runs: Vec<CompletedRun>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CompletedRun {
    /// `r0` if the line names none.
    pub run: RunId,
    /// 200, also for a completion that is repeated; what a request for this run alone would be answered otherwise.
    pub status: u16,
    /// The run's state, or `lease_lost`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Why it was refused: see `docs/errors/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

impl CompletedRun {
    pub fn accepted(run: RunId, state: RunState) -> Self {
        Self { run, status: 200, state: Some(state.as_str().to_owned()), code: None, detail: None }
    }

    pub fn refused(run: RunId, status: u16, code: Code, detail: String) -> Self {
        let state = (code == Code::LeaseLost).then(|| code.as_str().to_owned());
        Self { run, status, state, code: Some(code.as_str().to_owned()), detail: Some(detail) }
    }
}

/// `POST …/runs/{id}/retry`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct RetryRequest {
    /// In the place of the task's payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
}

/// `POST …/tasks/{name}/trigger`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct TriggerRequest {
    /// In the place of the task's payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
}

/// `POST …/runs/{id}/priority`
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PriorityRequest {
    /// -100 to 100.
    pub priority: i8,
}

/// `POST …/queues/{name}/dead/replay` and `…/purge`: which dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct DeadRequest {
    /// Those of one task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// Just these, instead of the oldest ones. An empty list names none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runs: Option<Vec<RunId>>,
    /// At most so many, the oldest first.
    pub max: u32,
    /// Only tells which.
    pub dry_run: bool,
    /// For a replay: in the place of the payload that they had.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
}

impl Default for DeadRequest {
    fn default() -> Self {
        Self { task: None, runs: None, max: 100, dry_run: false, payload: None }
    }
}

/// What was done with dead letters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeadAnswer {
    pub runs: Vec<DeadRun>,
    /// There are more.
    pub more: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeadRun {
    pub run: RunId,
    /// The run that takes its place, if it was replayed: now, or by an earlier request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replayed_as: Option<RunId>,
    /// Why it was not, or would not be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

/// A worker as it reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WorkerView {
    pub name: String,
    pub state: WorkerLife,
    /// When it was first heard.
    pub since: Timestamp,
    /// When it was last heard, to within some seconds.
    pub heard_at: Timestamp,
    /// `pause` or `drain`, if an operator has said so.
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
    /// Those that it claims from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum WorkerLife {
    Alive,
    /// Not heard for 45 s, or for its queues' `weak_after`: three quarters of `lost_after`, if they do not say it.
    /// If it has runs, it gets no more than one with its next claim.
    Weak,
    /// Not heard for a minute, or for its queues' `lost_after`: its leases have ended.
    Lost,
}

impl WorkerView {
    pub fn new(name: String, row: crate::WorkerState, now: Timestamp) -> Self {
        let state = match now.since(row.heard_at) {
            silence if silence >= row.lost_after() => WorkerLife::Lost,
            _ if row.is_weak(now) => WorkerLife::Weak,
            _ => WorkerLife::Alive,
        };
        let AboutWorker { capacity, mut labels, zone, version, queues } = row.about;
        // What nodes cannot do is between them and the log.
        labels.remove(EXCLUDED_NODES_LABEL);
        let crate::WorkerState { since, heard_at, order, .. } = row;
        Self { name, state, since, heard_at, order, capacity, labels, zone, version, queues }
    }
}

/// `GET …/runs/{id}/why`: what a run is waiting for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct WhyView {
    pub state: RunState,
    pub why: Why,
    /// The same in words.
    pub detail: String,
    /// Until when, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
}

/// Why a run is where it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Why {
    /// It has ended: it waits for nothing.
    Finished,
    /// A node delivers it, or a worker works on it.
    Running,
    /// An attempt failed, and the next one is due later.
    Retrying,
    /// An earlier run of its task is live (`overlap: buffer_*`).
    EarlierRun,
    QueuePaused,
    /// As many runs of the queue as may be are with workers, or as many webhooks as may be are under way.
    ConcurrencyReached,
    /// As many runs of the queue as may be were claimed just now.
    RateReached,
    /// No worker has asked for runs in the last minute, or none that has the labels which the task wants.
    NoWorkers,
    /// Others go before it, or a worker is about to take it.
    InLine,
}
