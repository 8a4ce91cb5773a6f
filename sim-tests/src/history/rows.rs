//! Rows of the nodes' states, as far as checkers ask for them.

use campanile_model::{
    AttemptRecord, Next, NodeId, OccurrenceId, Origin, RunId, RunState, Tally, TaskId, TaskStatus, Timestamp, Token,
};
use serde::{Deserialize, Serialize};

/// How many rows there are of what.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rows {
    pub node: NodeId,
    pub index: u64,
    /// Every task that has a row, those that were deleted too.
    pub tasks: Vec<TaskRows>,
    /// Runs that have finished.
    pub runs: u64,
    /// When the first idempotency key runs out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_key: Option<Timestamp>,
    /// The first row of the time index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_timer: Option<Timestamp>,
    /// Whether leases end at that instant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lease_first: bool,
    /// How many shards each node owns.
    #[serde(default)]
    pub shards: Vec<(NodeId, u64)>,
    /// Rows that contradict each other, in words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contradictions: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRows {
    pub task: TaskId,
    /// Ledger lines of runs, and other ones.
    pub fired: u64,
    pub ranges: u64,
    /// Definitions.
    pub versions: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TaskRow {
    pub index: u64,
    pub task: TaskId,
    pub name: String,
    pub version: u32,
    pub status: TaskStatus,
    pub next: Option<NextAt>,
    pub decided_until: Timestamp,
    pub remaining: Option<u32>,
    pub tally: Tally,
}

/// [`Next`], as JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextAt {
    pub scheduled_at: Timestamp,
    pub due_at: Timestamp,
}

impl From<Next> for NextAt {
    fn from(next: Next) -> Self {
        Self { scheduled_at: next.scheduled_at, due_at: next.due_at }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RunRow {
    pub index: u64,
    pub run: RunId,
    pub occurrence: OccurrenceId,
    pub version: u32,
    pub due_at: Timestamp,
    pub fired_at: Timestamp,
    pub state: RunState,
    pub attempt: u32,
    pub token: Token,
    pub owner: NodeId,
    pub epoch: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Timestamp>,
    /// The record of the attempt that ended last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<AttemptRecord>,
}

impl RunRow {
    /// Whether a schedule made it due, and not a client.
    pub fn is_scheduled(&self) -> bool {
        self.occurrence.origin == Origin::Schedule
    }

    /// Whether its attempt was handed out while its shard had no owner.
    pub fn is_unowned(&self) -> bool {
        self.state == RunState::Running && self.owner == NodeId::default()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RaftState {
    pub node: NodeId,
    pub term: u64,
    /// Whom it has voted for in the term, if anybody, or follows.
    pub voted_for: Option<NodeId>,
    /// Whether it knows that that node was elected.
    #[serde(default)]
    pub elected: bool,
    /// Whether it believes to lead the term.
    pub leads: bool,
    pub last: u64,
    pub committed: u64,
    pub applied: u64,
    pub snapshot: u64,
    pub purged: u64,
}
