//! What the workers of the workshop were told, and what they said: see [`crate::drive::workshop`].
//!
//! An event stands at the time at which its answer came; `asked` is when the request was sent, in microseconds since the
//! start. A worker counts its leases from then on.

use campanile_model::api::{PartsView, Why, WorkResult};
use campanile_model::{NodeId, QueueSettings, RunId, RunState, TaskId, Timestamp, Token};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "did", rename_all = "snake_case")]
pub enum WorkEvent {
    /// From now on, workers have so many runs of this queue at one time, at most.
    #[serde(rename = "limited")]
    ConcurrencyLimit { queue: String, concurrency: u32 },
    /// From now on this queue has these settings.
    #[serde(rename = "ruled")]
    QueueConfigured { queue: String, settings: QueueSettings },
    /// Runs come into this queue one after another, as their keys allow, and not when they have fired.
    #[serde(rename = "lined")]
    KeyLimitedQueue { queue: String },
    /// In such a queue a run comes somewhere else.
    #[serde(rename = "moved")]
    StageChanged(StageChange),
    /// So many of those who stand in line for such a queue may go at one time, as this task says.
    #[serde(rename = "width")]
    TaskLimit { task: TaskId, queue: String, limit: u32 },
    /// This worker has a lathe.
    #[serde(rename = "equipped")]
    HasRequiredLabel { worker: String },
    /// A customer was told which run has its letter.
    #[serde(rename = "posted")]
    PayloadDedupTrigger {
        run: RunId,
        number: u64,
        #[serde(rename = "asked")]
        sent_at: u64,
    },
    /// A customer was told which run its ticket is, and whether it was there. It is good for a moment from when it was sold, or from
    /// when it was last shown.
    #[serde(rename = "ticket")]
    DedupTrigger {
        run: RunId,
        is_extended: bool,
        #[serde(rename = "asked")]
        sent_at: u64,
        deduplicated: bool,
    },
    /// When a seat was reserved, by the log, and what has become of it in the end: which one took its place, if any.
    #[serde(rename = "reserved")]
    ReplaceableRun { run: RunId, at: Timestamp, state: RunState, replaced_by: Option<RunId> },
    /// Somebody had a run, asked again for what stands for it for so long, and was told of this one.
    #[serde(rename = "again")]
    RepeatedRequest {
        run: RunId,
        #[serde(rename = "told")]
        returned: RunId,
        lasts_ms: u64,
    },
    /// A customer was told that its order is a run.
    #[serde(rename = "ordered")]
    Triggered { run: RunId },
    /// Somebody was told why a run is where it is that has come into this queue.
    Explained { run: RunId, queue: String, why: Why },
    /// Of so many runs that have come to a gate, so many were through when somebody asked. It is shut, or has been open since then.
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
    /// A customer is about to cancel a run.
    #[serde(rename = "revoked")]
    CancelRequested { run: RunId },
    /// A run says in the end that this one took its place.
    #[serde(rename = "gave_way")]
    Replaced { run: RunId, to: RunId },
    /// Somebody is about to change who goes before a run, and whom it goes before.
    Prioritized { run: RunId },
    /// An operator was told, at `since`, that this worker is given nothing more, and is about to let it work again.
    Paused { worker: String, since: u64 },
    /// A worker asked for runs at that time, and has been given none since.
    #[serde(rename = "waited")]
    EmptyClaim {
        worker: String,
        #[serde(rename = "asked")]
        sent_at: u64,
    },
    /// A worker was refused a whole claim or beat, for this reason: a problem's code.
    Refused { worker: String, code: String },
    /// A worker was told that it has a run.
    Claimed(Claimed),
    /// It has one that follows another, and was told of which it is, and how that has ended.
    #[serde(rename = "reported")]
    SuccessorClaimed { run: RunId, outcome: Option<(RunId, RunState)> },
    /// A worker said that it has a run.
    #[serde(rename = "beat")]
    Heartbeat {
        run: RunId,
        token: Token,
        #[serde(rename = "asked")]
        sent_at: u64,
        #[serde(rename = "told")]
        outcome: HeartbeatOutcome,
        /// It left a checkpoint: `asked`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        saves: bool,
    },
    /// A worker was told that a run of its own is cancelled, and how long it may take to end it.
    #[serde(rename = "to_stop")]
    CancelNotified { run: RunId, lasts_ms: u64 },
    /// A worker said how a run ended.
    Completed {
        run: RunId,
        token: Token,
        #[serde(rename = "asked")]
        sent_at: u64,
        #[serde(rename = "said")]
        result: WorkResult,
        #[serde(rename = "told")]
        outcome: CompletionOutcome,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        output: Option<u64>,
    },
    /// A node began to do a run itself, or it ended at that time.
    #[serde(rename = "ran")]
    NodeExecuted { run: RunId, token: Token, ended: Option<u64> },
    /// A program found that another one did the same run.
    Collided { run: RunId },
    /// A worker that is a process of its own was at a run.
    #[serde(rename = "served")]
    ProcessAttempt(ProcessAttempt),
    /// Such a worker lost a run half way, and said afterwards that it had failed.
    #[serde(rename = "came_late")]
    LateCompletion(LateCompletion),
    /// Such a worker was killed at `since`, or stood still from then on, and goes on.
    #[serde(rename = "struck")]
    WorkerFault { worker: String, killed: bool, since: u64 },
    /// Such a run in the end.
    #[serde(rename = "made")]
    ExternalRun {
        run: RunId,
        state: RunState,
        /// So long it takes whoever does it, in milliseconds; 0 where that is not known.
        #[serde(default)]
        takes_ms: u64,
        /// When attempts have failed because no node could make them, by the log.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        #[serde(rename = "unable")]
        unrunnable_at: Vec<Timestamp>,
        /// Whoever does it had refused it for good, and it was tried again.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        #[serde(rename = "went_on")]
        retried_after_fatal: bool,
    },
    /// An attempt of a command ended, by the log's clock. It takes `takes_ms`, and is set up to succeed or to fail.
    Attempted { run: RunId, ended: Timestamp, takes_ms: u64, succeeded: bool, should_succeed: bool },
    /// A worker failed this attempt at `asked`, and asked for a retry after `wait_ms`. The answer said that it was accepted.
    #[serde(rename = "deferred")]
    RetryDeferred {
        run: RunId,
        token: Token,
        #[serde(rename = "asked")]
        sent_at: u64,
        wait_ms: u64,
    },
    /// An operator is about to end a run's wait for its next attempt.
    #[serde(rename = "hurried")]
    RetryNowRequested { run: RunId },
    /// A token that was created at `since` was used well after its expiry.
    UsedExpired { since: u64, accepted: bool },
    /// How a webhook has ended, and whether it is a dead letter.
    #[serde(rename = "sent")]
    WebhookEnded { run: RunId, state: RunState, is_dead: bool },
    /// Whether the webhook of this one-shot is a dead letter. It went to somebody who never answers.
    #[serde(rename = "dared")]
    FailedOneShot { task: TaskId, is_dead: bool },
    /// How far a call has come of what became of a run. It goes to somebody who never answers.
    #[serde(rename = "called")]
    Callback { run: RunId, state: RunState, attempt: u32 },
    /// A run that is for the nodes of one wing was done by this one.
    #[serde(rename = "stood")]
    ZoneAttempt { run: RunId, node: NodeId },
    /// A run that is done in parts, in the end.
    #[serde(rename = "joined")]
    FanOut(FanOutResult),
    /// So many parts of a run count in the end. The first of them was done, perhaps again by hand, and no other.
    #[serde(rename = "copied")]
    RetriedChild { run: RunId, parts: PartsView },
    /// Somebody begins to watch all that happens, or does so again after [`Self::EventsMissed`].
    #[serde(rename = "watches")]
    Subscribed,
    /// Somebody who watches was told of an event.
    #[serde(rename = "seen")]
    EventReceived { index: u64, number: u32, run: RunId, state: RunState },
    /// It was told that it has missed some, and goes on from there.
    #[serde(rename = "unseen")]
    EventsMissed,
    /// A node told it that there is nothing yet where another one had told it to go on: it goes on from there.
    #[serde(rename = "outrun")]
    PositionAhead,
    /// A run in the end, when nobody works any more.
    #[serde(rename = "left")]
    FinalRun {
        run: RunId,
        state: RunState,
        /// Another one is to follow.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        #[serde(rename = "is_followed")]
        expects_successor: bool,
        /// The run that it follows.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        caused_by: Option<RunId>,
        /// When it ended, by the log.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ended: Option<Timestamp>,
    },
    /// The output that a run which has succeeded has in the end.
    Output { run: RunId, output: Option<u64> },
    /// A task that was written back as it had been read, with all that had been due decided, has so many runs in the end.
    Restored { runs: u32 },
    /// All that there are have been told.
    #[serde(rename = "closed")]
    Finished,
}

/// By an entry of the log, and its time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageChange {
    pub run: RunId,
    pub queue: String,
    pub priority: i8,
    pub at: Timestamp,
    pub to: RunStage,
    /// Since when it waits in its queue: one that is given back has kept its place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
}

/// How far a run has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunStage {
    /// It stands in line, until others of its key have ended, or until its time under a rate has come.
    #[serde(rename = "line")]
    WaitQueue,
    /// It has to have both, and waits for its time. So nobody has to wait for it.
    #[serde(rename = "slowed")]
    RateWait,
    /// Any worker may have it.
    Queue,
    Worker,
    /// It has ended, or waits for its time.
    #[serde(rename = "away")]
    Inactive,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claimed {
    pub worker: String,
    /// The claim's id, which the worker gives to no other.
    pub claim: String,
    pub run: RunId,
    pub token: Token,
    pub attempt: u32,
    pub task: String,
    pub queue: String,
    #[serde(rename = "asked")]
    pub sent_at: u64,
    /// How long the worker may count on it before it has said anything.
    pub lasts_ms: u64,
    /// The run that it is a part of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part_of: Option<RunId>,
    /// What was left by attempts before: 0 for what no worker here has left.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<u64>,
}

/// What a worker was seen to do for an attempt: the first of it, and the last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessAttempt {
    pub worker: String,
    pub run: RunId,
    pub token: Token,
    pub from: u64,
    pub to: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateCompletion {
    pub run: RunId,
    pub token: Token,
    #[serde(rename = "asked")]
    pub sent_at: u64,
    pub accepted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FanOutResult {
    pub run: RunId,
    pub state: RunState,
    /// As the run counts them.
    pub parts: PartsView,
    /// The runs of those that are there: index and state.
    #[serde(rename = "ends")]
    pub child_states: Vec<(u32, RunState)>,
    /// Those that one worker was to do, and which.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "meant")]
    pub assigned: Vec<(RunId, String)>,
    /// Each node was to do one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub by_nodes: bool,
    /// Each node of this wing was, and no other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "by_wing")]
    pub by_zone: Option<String>,
}

/// What came of a beat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum HeartbeatOutcome {
    Renewed {
        lasts_ms: u64,
    },
    /// The run is not the worker's any more: it is lost, or has ended.
    Over,
    Unknown,
}

/// What came of a completion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum CompletionOutcome {
    Accepted,
    /// It had no effect, for this reason: a problem's code.
    Refused {
        code: String,
    },
    Unknown,
}
