//! Events of the worker workload ([`crate::workload::workers`]).
//!
//! An event is stamped with the time of its response. `sent_at` is when the request was sent, in microseconds since the
//! start; a worker counts its lease from then.

use campanile_model::api::{PartsView, WorkResult};
use campanile_model::{QueueSettings, RunId, RunState, TaskId, Timestamp, Token};
use serde::{Deserialize, Serialize};

/// An observation by a worker, producer, operator or subscriber of the worker workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "did", rename_all = "snake_case")]
pub enum WorkEvent {
    /// From now on, workers hold at most this many runs of this queue at once.
    #[serde(rename = "limited")]
    ConcurrencyLimit { queue: String, concurrency: u32 },
    /// From now on this queue has these settings.
    #[serde(rename = "ruled")]
    QueueConfigured { queue: String, settings: QueueSettings },
    /// A run of a key-limited queue moved to another stage.
    #[serde(rename = "moved")]
    StageChanged { run: RunId, queue: String, to: RunStage },
    /// A trigger, retry or replay returned this run.
    #[serde(rename = "ordered")]
    Triggered { run: RunId },
    /// Of the `runs` runs of the task `task`, its limits had admitted `admitted`. `raised_at` is when the limits were
    /// raised, if they were.
    #[serde(rename = "counted")]
    AdmittedCount {
        #[serde(rename = "gate")]
        task: String,
        runs: u64,
        #[serde(rename = "through")]
        admitted: u64,
        #[serde(rename = "open_since")]
        raised_at: Option<u64>,
        #[serde(rename = "asked")]
        sent_at: u64,
    },
    /// A producer is about to cancel or replace a run.
    #[serde(rename = "revoked")]
    CancelRequested { run: RunId },
    /// The final state of `run` says that `to` replaced it.
    #[serde(rename = "gave_way")]
    Replaced { run: RunId, to: RunId },
    /// The pause of this worker was acknowledged at `since`, and the operator is about to resume it.
    Paused { worker: String, since: u64 },
    /// A worker's claim returned no runs.
    #[serde(rename = "waited")]
    EmptyClaim {
        worker: String,
        #[serde(rename = "asked")]
        sent_at: u64,
    },
    /// A claim returned a run.
    Claimed(Claimed),
    /// A worker sent a heartbeat for a run.
    #[serde(rename = "beat")]
    Heartbeat {
        run: RunId,
        token: Token,
        #[serde(rename = "asked")]
        sent_at: u64,
        #[serde(rename = "told")]
        outcome: HeartbeatOutcome,
        /// Whether the heartbeat carried a checkpoint, whose value is `sent_at`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        saves: bool,
    },
    /// A worker sent a completion.
    Completed {
        run: RunId,
        token: Token,
        #[serde(rename = "asked")]
        sent_at: u64,
        #[serde(rename = "said")]
        result: WorkResult,
        #[serde(rename = "told")]
        outcome: CompletionOutcome,
    },
    /// A node began to execute a run, or finished at `ended`.
    #[serde(rename = "ran")]
    NodeExecuted { run: RunId, token: Token, ended: Option<u64> },
    /// A command found another process executing the same run.
    Collided { run: RunId },
    /// A worker process worked on an attempt.
    #[serde(rename = "served")]
    ProcessAttempt(ProcessAttempt),
    /// A worker process lost a run midway, and reported a failure afterwards.
    #[serde(rename = "came_late")]
    LateCompletion(LateCompletion),
    /// A worker process was killed or frozen at `since`, and is running again.
    #[serde(rename = "struck")]
    WorkerFault { worker: String, killed: bool, since: u64 },
    /// The final state of a run that nodes or worker processes executed.
    #[serde(rename = "made")]
    ExternalRun {
        run: RunId,
        state: RunState,
        /// How long an attempt takes, in milliseconds; 0 if unknown.
        #[serde(default)]
        takes_ms: u64,
        /// The log times of attempts that failed because no node could execute them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        #[serde(rename = "unable")]
        unrunnable_at: Vec<Timestamp>,
        /// Whether the run was retried although its handler had failed it permanently.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        #[serde(rename = "went_on")]
        retried_after_fatal: bool,
    },
    /// An attempt of a command ended, by the log's clock. It takes `takes_ms`, and is set up to succeed or to fail.
    Attempted { run: RunId, ended: Timestamp, takes_ms: u64, succeeded: bool, should_succeed: bool },
    /// A token that was created at `since` was used well after its expiry.
    UsedExpired { since: u64, accepted: bool },
    /// How a webhook has ended, and whether it is a dead letter.
    #[serde(rename = "sent")]
    WebhookEnded { run: RunId, state: RunState, is_dead: bool },
    /// Whether the webhook of this one-shot task, sent to an address that never responds, is a dead letter.
    #[serde(rename = "dared")]
    FailedOneShot { task: TaskId, is_dead: bool },
    /// The progress of a callback to an address that never responds.
    #[serde(rename = "called")]
    Callback { run: RunId, state: RunState, attempt: u32 },
    /// The final state of a fan-out run.
    #[serde(rename = "joined")]
    FanOut(FanOutResult),
    /// The subscriber begins to receive all events, or does so again after [`Self::EventsMissed`].
    #[serde(rename = "watches")]
    Subscribed,
    /// The subscriber received an event.
    #[serde(rename = "seen")]
    EventReceived { index: u64, number: u32, run: RunId, state: RunState },
    /// A node reported that the subscriber has missed events. The subscriber starts again from the current position.
    #[serde(rename = "unseen")]
    EventsMissed,
    /// A node's log ends before the position that another node returned. The subscriber starts again from the current
    /// position.
    #[serde(rename = "outrun")]
    PositionAhead,
    /// The final state of a run, after the workers have stopped.
    #[serde(rename = "left")]
    FinalRun {
        run: RunId,
        state: RunState,
        /// When the run ended, in log time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ended: Option<Timestamp>,
    },
    /// The final state of every run has been recorded.
    #[serde(rename = "closed")]
    Finished,
    /// An event in a stored history that no checker of this build reads.
    #[serde(other)]
    Retired,
}

/// Where a run is on its way to a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunStage {
    /// Claimable by any worker.
    Queue,
    /// Waiting for a limit or a time, leased, or finished.
    #[serde(other)]
    Elsewhere,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claimed {
    pub worker: String,
    /// The claim's id, which is unique for this worker.
    pub claim: String,
    pub run: RunId,
    pub token: Token,
    pub attempt: u32,
    pub task: String,
    pub queue: String,
    #[serde(rename = "asked")]
    pub sent_at: u64,
    /// How long the worker may rely on the lease before its first heartbeat.
    pub lasts_ms: u64,
    /// Whether the run may start without a heartbeat.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub confirmed: bool,
    /// The parent run, if this is a child run of a fan-out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part_of: Option<RunId>,
    /// The checkpoint of earlier attempts; 0 for a value that no worker of this workload wrote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<u64>,
}

/// The first and last time at which a worker process was seen to work on an attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessAttempt {
    pub worker: String,
    pub run: RunId,
    pub token: Token,
    pub from: u64,
    pub to: u64,
}

/// A completion that a worker process sent after it had lost the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateCompletion {
    pub run: RunId,
    pub token: Token,
    #[serde(rename = "asked")]
    pub sent_at: u64,
    pub accepted: bool,
}

/// The final state of a fan-out run and its child runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FanOutResult {
    pub run: RunId,
    pub state: RunState,
    /// The parent's counts of its child runs.
    pub parts: PartsView,
    /// The index and state of each child run that is still retained.
    #[serde(rename = "ends")]
    pub child_states: Vec<(u32, RunState)>,
    /// The child runs that were assigned to a specific worker, with that worker's name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "meant")]
    pub assigned: Vec<(RunId, String)>,
    /// Whether this is a broadcast to every node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_nodes: bool,
    /// The zone, if this is a broadcast to exactly the nodes of one zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "by_wing")]
    pub by_zone: Option<String>,
}

/// The outcome of a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum HeartbeatOutcome {
    Renewed {
        lasts_ms: u64,
    },
    /// The worker no longer holds the run: it is lost, cancelled or finished.
    Over,
    Unknown,
}

/// The outcome of a completion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum CompletionOutcome {
    Accepted,
    /// Rejected with this error code, with no effect.
    Refused {
        code: String,
    },
    Unknown,
}
