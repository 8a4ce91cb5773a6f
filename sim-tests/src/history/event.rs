//! The lines of a history.

use std::collections::BTreeMap;

use campanile_model::api::{LedgerView, RunView, TaskView};
use campanile_model::{Millis, NodeId, OccurrenceId, Reason, RunId, TaskId, Timestamp, Token};
use campanile_seam::sim::Bound;
use serde::{Deserialize, Serialize};

use super::access::AuthEvent;
use super::action::{Action, Outcome};
use super::operator::{ChangeOutcome, ClusterChange, Members};
use super::rows::{RaftState, Rows, RunRow, TaskRow};
use super::work::WorkEvent;
use crate::plan::{Bounds, PlannedFault};

/// Format of the lines; a reader refuses any other by name.
pub const FORMAT: u32 = 1;

/// Deliveries that a simulated node has in flight, and those of them to one host, unless they are drawn small.
pub const CONNECTIONS: u64 = 512;
pub const CONNECTIONS_PER_HOST: u64 = 64;
/// Overdue tasks that a simulated leader decides in a second, unless that is drawn small.
pub const CATCH_UP_RATE: u64 = 2000;

/// The first line.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Header {
    pub format: u32,
    /// Version of Campanile that was run.
    pub version: String,
    pub source: Source,
    /// Name of the scenario.
    pub scenario: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// Sabotage that was switched on, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planted: Option<String>,
    /// True wall clock at `t = 0`, in milliseconds since 1970.
    pub epoch_ms: i64,
    /// Nodes at the start.
    pub nodes: Vec<NodeId>,
    /// How far a leader's clock may be off in this history; 0 without clock faults.
    pub clock_error_ms: i64,
    /// After the faults have ended, what is due fires within this time.
    pub lateness_bound_ms: i64,
    /// Bounds of the product that were other than usual: a checker that judges by a bound asks [`Header::bound`].
    #[serde(default, skip_serializing_if = "Bounds::is_empty")]
    pub bounds: Bounds,
    /// What nodes sign with for tasks that have no secret of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook_secret: Option<String>,
    /// Where clients have their tasks.
    #[serde(default = "default_namespace")]
    pub namespace: String,
    /// Faults that were asked for and could not be done, or not as asked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<OmittedFault>,
}

fn default_namespace() -> String {
    campanile_model::DEFAULT_NAMESPACE.to_owned()
}

impl Header {
    /// A bound as it was in this history, where it is usually `usual`.
    pub fn bound(&self, bound: Bound, default: u64) -> u64 {
        self.bounds.get(bound.name()).copied().unwrap_or(default)
    }

    /// A time that is a bound.
    pub fn time(&self, bound: Bound, default: Millis) -> Millis {
        Millis(self.bound(bound, default.0))
    }
}

/// A kind of fault that a history lacks although it was asked for, or has in another form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedFault {
    pub fault: String,
    /// Planned faults it concerns; 0 where the kind was not drawn at all.
    pub count: u64,
    pub why: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    Simulated,
    RealProcesses,
}

/// An event and its true time, in microseconds since the start.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Timed {
    pub t: u64,
    #[serde(flatten)]
    pub event: Event,
}

/// A call between nodes before it is an event: they are many, and few become one.
#[derive(Clone, Copy, Debug)]
pub struct Message {
    /// Microseconds since the start.
    pub t: u64,
    pub from: NodeId,
    pub to: NodeId,
    pub what: &'static str,
    pub dropped: bool,
}

impl From<Message> for Timed {
    fn from(message: Message) -> Self {
        let Message { t, from, to, what, dropped } = message;
        Self { t, event: Event::Message { from, to, what: what.to_owned(), dropped } }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum Event {
    /// A client sends a request to a node.
    Invoke {
        op: u64,
        client: u32,
        node: NodeId,
        action: Action,
    },
    /// It knows, or gives up. An operation without a return is as one with `unknown`.
    Return {
        op: u64,
        outcome: Outcome,
    },
    /// A planned request that was not sent, because nobody could say what it would have been about.
    NotSent {
        client: u32,
        node: NodeId,
        action: Action,
        reason: String,
    },

    /// An operator asks a node for a change. All tries of one change have its number.
    #[serde(rename = "ask")]
    ChangeRequested {
        call: u64,
        change: u64,
        node: NodeId,
        #[serde(rename = "wanted")]
        request: ClusterChange,
    },
    /// What came of it. A call without it is as one with `unknown`.
    #[serde(rename = "told")]
    ChangeReturned {
        call: u64,
        #[serde(rename = "answer")]
        outcome: ChangeOutcome,
    },
    /// The operator does not try this change again: it is not made, as far as he knows.
    #[serde(rename = "gave_up")]
    ChangeAbandoned {
        change: u64,
    },
    /// The members as a node knows them, whenever that changes.
    Members(Members),

    /// A log entry, when the first node applied it. `time` is the stamp of the leader that proposed it.
    Entry {
        index: u64,
        term: u64,
        time: Timestamp,
    },
    /// Rows as the entry `index` left them; several rows of one kind may come from one entry, in log order.
    Task(TaskRow),
    Run(RunRow),
    /// Occurrences that the entry decided not to fire.
    #[serde(rename = "lapse")]
    Skipped {
        index: u64,
        task: TaskId,
        version: u32,
        first: Timestamp,
        last: Timestamp,
        count: u64,
        reason: Reason,
    },
    /// A node's row: outcomes of its attempts with a token below `fence` are refused.
    NodeRow {
        index: u64,
        node: NodeId,
        incarnation: u64,
        fence: Token,
        up: bool,
    },
    /// A leader gives a node a lease to deliver under, or counts one for itself, or gives that up (0); how long by its
    /// own monotonic clock.
    Lease {
        node: NodeId,
        incarnation: u64,
        by: NodeId,
        term: u64,
        lasts_us: u64,
    },
    /// A node has applied an entry; `hash` is over everything it wrote for it.
    Apply {
        node: NodeId,
        index: u64,
        hash: u64,
    },
    /// The digest of a node's whole state at an index.
    Digest {
        node: NodeId,
        index: u64,
        digest: String,
    },
    /// The rows a leader has at an index, now and then: for the checker that sees that nothing grows.
    Rows(Rows),
    /// A node's Raft state, whenever it changes (terms, votes, leadership, log and snapshot positions).
    Raft(RaftState),

    /// A webhook arrives at the receiver.
    Deliver(Delivery),
    /// A webhook arrives that does not say what it is about.
    Stray {
        node: NodeId,
        request: Box<Request>,
    },
    /// The receiver answers it.
    Answer {
        delivery: u64,
        status: u16,
        /// As it stood in the header.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        retry_after: Option<String>,
    },
    /// The receiver ends the connection in place of an answer. One that stays silent has no event.
    Reset {
        delivery: u64,
    },

    /// A fault begins; `id` is its place in the plan. `nodes` are those it strikes.
    FaultBegins {
        id: usize,
        planned: PlannedFault,
        nodes: Vec<NodeId>,
    },
    FaultEnds {
        id: usize,
    },
    /// The links between nodes, from and to, on which nothing arrives from now on that the sender begins.
    Links {
        silent: Vec<(NodeId, NodeId)>,
    },
    Node {
        node: NodeId,
        what: NodeEvent,
    },
    /// The faults are over for these nodes, for good.
    Healed {
        nodes: Vec<NodeId>,
    },
    /// The healed nodes have one leader and equal states, and nothing is due.
    Converged,
    /// Nothing is wrong any more, and the closing round begins.
    #[serde(rename = "closing")]
    FinalPhase,
    /// The load has ended and what was due has been decided: the final state follows.
    FinalTask {
        task: Box<TaskView>,
    },
    FinalRun {
        run: Box<RunView>,
    },
    /// All pages of a task's ledger as one.
    FinalLedger {
        ledger: LedgerView,
    },
    /// How the reading of the final state goes: recorded when it begins, and when it has ended, after what it found.
    FinalState {
        node: NodeId,
        read: FinalRead,
    },
    /// What workers were told, in a namespace of their own.
    Work(WorkEvent),
    /// What those were told who had tokens.
    Access(AuthEvent),
    /// The entry wrote rows of somebody else's tasks, or took away a task's: neither is told.
    #[serde(rename = "neighbour")]
    UnrecordedRows {
        index: u64,
    },
    /// A namespace that is not the default one was deleted: the clients', after all that, or a neighbour's.
    #[serde(rename = "emptied")]
    NamespaceDeleted(NamespaceDeletion),
    /// A node did not tell an observer what it was asked for.
    #[serde(rename = "untold")]
    ObservationFailed {
        node: NodeId,
        what: String,
        error: String,
    },
    /// The highest that a bounded thing has been.
    Bound {
        node: NodeId,
        name: String,
        most: u64,
        limit: u64,
    },
    /// How many commands of a kind were written to the log.
    #[serde(rename = "commanded")]
    CommandCount {
        command: String,
        count: u64,
    },
    /// A command of this entry has not done what it says: see [`crate::postconditions`].
    #[serde(rename = "unmet")]
    PostconditionFailed {
        index: u64,
        what: String,
    },
    /// How many postconditions of commands have held.
    #[serde(rename = "met")]
    PostconditionsHeld {
        count: u64,
    },
    /// How often a rare thing has happened.
    Sometimes {
        mark: String,
        count: u64,
    },
    /// A message between nodes, as it is sent. For pictures, not for checkers: a history may have those around a
    /// failure only, or none.
    Message {
        from: NodeId,
        to: NodeId,
        what: String,
        dropped: bool,
    },
}

/// How a namespace went.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceDeletion {
    /// That were in it.
    pub tasks: u64,
    /// The answer's code to a delete, and then to one with `force`: `deleted`, where it was.
    #[serde(rename = "asked")]
    pub unforced: String,
    pub forced: String,
    /// Tasks and live runs that the cluster counts afterwards.
    pub left: (u64, u64),
    /// What had happened in it that somebody was told who follows the next one of its name.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "told")]
    pub leaked_events: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// How the reading of the final state went.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum FinalRead {
    /// What it finds is at least as new as this.
    Begun,
    #[serde(rename = "whole")]
    Complete,
    Failed {
        error: String,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Delivery {
    /// Counted from 1, over all receivers.
    pub delivery: u64,
    /// The node it came from.
    pub node: NodeId,
    pub task: TaskId,
    pub run: RunId,
    pub occurrence: OccurrenceId,
    pub scheduled_at: Timestamp,
    pub attempt: u32,
    pub token: Token,
    /// Whether the signature was right; `None` if the task has no secret.
    pub signed: Option<bool>,
    /// The request as it came. Histories of earlier builds do not have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<Box<Request>>,
}

/// A webhook as the receiver got it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Request {
    pub method: String,
    /// With the query.
    pub path: String,
    /// By lower-case name; those of the protocol itself (`host`, `content-length`) are left out.
    pub headers: BTreeMap<String, String>,
    pub body: String,
}

/// Why a simulated node has stopped that was told to.
pub const STOP_REQUESTED: &str = "asked to";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum NodeEvent {
    Started,
    Killed,
    PowerCut,
    Paused,
    Resumed,
    /// It ended itself, and why.
    Stopped {
        reason: String,
    },
    /// A part of it panicked, or its process died of what nobody did to it.
    #[serde(rename = "broke")]
    Crashed {
        how: String,
    },
    /// A new leader is ready to conduct.
    Leads {
        term: u64,
    },
}
