//! The parts of the nodes' rows that checkers need.

use campanile_model::{
    AttemptRecord, Next, NodeId, OccurrenceId, Origin, RunId, RunState, Tally, TaskId, TaskStatus, Timestamp, Token,
};
use serde::{Deserialize, Serialize};

/// Row counts and integrity findings of one node at a log index.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rows {
    pub node: NodeId,
    pub index: u64,
    /// Every task that has a row, including deleted ones.
    pub tasks: Vec<TaskRows>,
    /// Runs that have finished.
    pub runs: u64,
    /// When the first idempotency key expires.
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
    /// Descriptions of rows that contradict each other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contradictions: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskRows {
    pub task: TaskId,
    /// The numbers of ledger entries for runs, and for ranges of skipped occurrences.
    pub fired: u64,
    pub ranges: u64,
    /// The number of stored definitions.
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
    /// Returns whether a schedule created this run, and not a client.
    pub fn is_scheduled(&self) -> bool {
        self.occurrence.origin == Origin::Schedule
    }

    /// Returns whether the attempt was started while its shard had no owner.
    pub fn is_unowned(&self) -> bool {
        self.state == RunState::Running && self.owner == NodeId::default()
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RaftState {
    pub node: NodeId,
    pub term: u64,
    /// The node that this one has voted for in the term, or follows.
    pub voted_for: Option<NodeId>,
    /// Whether this node knows that `voted_for` was elected.
    #[serde(default)]
    pub elected: bool,
    /// Whether this node believes that it leads the term.
    pub leads: bool,
    pub last: u64,
    pub committed: u64,
    pub applied: u64,
    pub snapshot: u64,
    pub purged: u64,
}
