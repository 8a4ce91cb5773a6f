//! The header and events of a history.

use std::collections::BTreeMap;

use campanile_model::api::{LedgerView, RunView, TaskView};
use campanile_model::{Level, Millis, NodeId, OccurrenceId, Reason, RunId, TaskId, Timestamp, Token};
use campanile_seam::sim::Bound;
use serde::{Deserialize, Serialize};

use super::access::AuthEvent;
use super::calendar::CalendarEvent;
use super::definition::DefinitionEvent;
use super::inbox::InboxEvent;
use super::job::JobEvent;
use super::operator::{ChangeOutcome, ClusterChange, Members};
use super::order::OrderEvent;
use super::rows::{RaftState, Rows, RunRow, TaskRow};
use super::work::WorkEvent;
use super::workflow::WorkflowEvent;
use super::{Action, Outcome};
use crate::plan::{Bounds, PlannedFault};
use crate::scenario::world::World;
use crate::scenario::{Expect, Scenario, TimeScale};

/// The version of the file format. A reader rejects any other.
pub const FORMAT: u32 = 1;

/// A simulated node's default limits on deliveries in flight, in total and to one host. Some seeds lower them.
pub const CONNECTIONS: u64 = 512;
pub const CONNECTIONS_PER_HOST: u64 = 64;
/// The default number of overdue tasks that a simulated leader decides per second. Some seeds lower it.
pub const CATCH_UP_RATE: u64 = 2000;

/// The first line of a history file.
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
    /// The planted bug that was enabled, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub planted: Option<String>,
    /// True wall clock at `t = 0`, in milliseconds since 1970.
    pub epoch_ms: i64,
    /// The steps by which the true wall clock skipped waits, in order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clock_steps: Vec<ClockStep>,
    /// Nodes at the start.
    pub nodes: Vec<NodeId>,
    /// How far a leader's clock may be off in this history; 0 without clock faults.
    pub clock_error_ms: i64,
    /// After the faults have ended, what is due fires within this time.
    pub lateness_bound_ms: i64,
    #[serde(default, skip_serializing_if = "World::is_default")]
    pub world: World,
    /// Product bounds that differ from their defaults. Checkers read them through [`Header::bound`].
    #[serde(default, skip_serializing_if = "Bounds::is_empty")]
    pub bounds: Bounds,
    /// The nodes' signing secret for tasks that have none of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook_secret: Option<String>,
    /// The namespace of the clients' tasks.
    #[serde(default = "default_namespace")]
    pub namespace: String,
    /// Requested faults that could not be injected, or not as requested.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<OmittedFault>,
    /// Histories of earlier builds do not have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked: Option<Asked>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStep {
    pub t: u64,
    pub by_ms: i64,
}

/// What the scenario asked for, so that its history can be judged without it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Asked {
    pub expect: Expect,
    pub final_phase: bool,
    pub time_scale: TimeScale,
    /// The faults that the scenario lists.
    pub faults: Vec<PlannedFault>,
    /// The names of the scenario's own tasks and workflows.
    pub tasks: Vec<String>,
    /// The labels that tasks require of a node, and that no simulated node has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_labels: Vec<String>,
}

impl Asked {
    pub fn of(scenario: &Scenario) -> Self {
        let ignored_labels = crate::scenario::labels::ignored_labels(&scenario.workload.definitions, scenario.nodes);
        let Scenario { expect, final_phase, time_scale, faults, workload, .. } = scenario.clone();
        let tasks = workload.tasks.into_keys().chain(workload.definitions.tasks.into_keys());
        Self {
            expect,
            final_phase,
            time_scale,
            faults,
            ignored_labels,
            tasks: tasks.chain(workload.workflows.into_keys()).collect(),
        }
    }
}

fn default_namespace() -> String {
    campanile_model::DEFAULT_NAMESPACE.to_owned()
}

impl Header {
    /// Returns the value of a bound in this history, or `default` if it was not changed.
    pub fn bound(&self, bound: Bound, default: u64) -> u64 {
        self.bounds.get(bound.name()).copied().unwrap_or(default)
    }

    /// Returns a bound that is a duration.
    pub fn time(&self, bound: Bound, default: Millis) -> Millis {
        Millis(self.bound(bound, default.0))
    }
}

/// A kind of fault that was requested but omitted, or injected in another form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OmittedFault {
    pub fault: String,
    /// The number of planned faults affected; 0 if the kind was excluded from generation.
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

/// A message between nodes. There are many, and only a few become events.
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
    /// The client gets a response or gives up. An operation without a return counts as `unknown`.
    Return {
        op: u64,
        outcome: Outcome,
    },
    /// A planned request that was not sent, because its task or run could not be determined.
    NotSent {
        client: u32,
        node: NodeId,
        action: Action,
        reason: String,
    },

    /// An operator sends a change to a node. All tries of one change have the same `change` number.
    #[serde(rename = "ask")]
    ChangeRequested {
        call: u64,
        change: u64,
        node: NodeId,
        #[serde(rename = "wanted")]
        request: ClusterChange,
    },
    /// The outcome of that call. A call without this event counts as `unknown`.
    #[serde(rename = "told")]
    ChangeReturned {
        call: u64,
        #[serde(rename = "answer")]
        outcome: ChangeOutcome,
    },
    /// The operator stops trying this change, which it has not seen take effect.
    #[serde(rename = "gave_up")]
    ChangeAbandoned {
        change: u64,
    },
    /// A node's view of the membership, whenever it changes.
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
    /// A leader grants a node a delivery lease, takes one for itself, or gives that up (`lasts_us` is 0). The duration
    /// is by the leader's monotonic clock.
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
    /// A leader's row counts at an index, sampled for the checker that detects unbounded growth.
    Rows(Rows),
    /// A node's Raft state, whenever it changes (terms, votes, leadership, log and snapshot positions).
    Raft(RaftState),

    /// A webhook arrives at the receiver.
    Deliver(Delivery),
    /// A webhook arrives without the headers that identify its run.
    Stray {
        node: NodeId,
        request: Box<Request>,
    },
    /// The receiver responds to a delivery.
    Answer {
        delivery: u64,
        status: u16,
        /// The raw value of the header.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        retry_after: Option<String>,
    },
    /// The receiver closes the connection instead of responding. A receiver that hangs produces no event.
    Reset {
        delivery: u64,
    },

    /// A fault begins. `id` is its index in the plan, and `nodes` are the nodes that it affects.
    FaultBegins {
        id: usize,
        planned: PlannedFault,
        nodes: Vec<NodeId>,
    },
    FaultEnds {
        id: usize,
    },
    /// The (from, to) links on which no call that the sender initiates arrives from now on.
    Links {
        silent: Vec<(NodeId, NodeId)>,
    },
    Node {
        node: NodeId,
        what: NodeEvent,
    },
    /// The faults have ended permanently for these nodes.
    Healed {
        nodes: Vec<NodeId>,
    },
    /// The healed nodes have one leader and equal states, and nothing is due.
    Converged,
    /// All faults have ended, and the final phase begins.
    #[serde(rename = "closing")]
    FinalPhase,
    /// A task of the final state, which is read after the load has ended and every due occurrence is decided.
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
    /// The progress of reading the final state. Recorded at the start, and again after the events that were read.
    FinalState {
        node: NodeId,
        read: FinalRead,
    },
    /// An event of the worker workload.
    Work(WorkEvent),
    /// An event of the auth workload.
    Access(AuthEvent),
    /// An event of the workflow workload.
    Workflow(WorkflowEvent),
    /// An event of the calendar workload.
    Calendar(CalendarEvent),
    /// An event of the event workload.
    Inbox(InboxEvent),
    /// An event of the job workload.
    Job(JobEvent),
    /// An event of the machine workload.
    Machine(super::MachineEvent),
    /// An event of the recovery workload.
    Order(OrderEvent),
    /// An event of the restore workload.
    Restore(super::RestoreEvent),
    /// An event about the scenario's own tasks.
    Definition(DefinitionEvent),
    /// The log raised the feature level.
    LevelRaised {
        level: Level,
    },
    /// The entry wrote rows of another workload's tasks, or removed a task's rows. The history has neither.
    #[serde(rename = "neighbour")]
    UnrecordedRows {
        index: u64,
    },
    /// A namespace other than the default was deleted: the clients' at the very end, or that of the namespace churn
    /// workload.
    #[serde(rename = "emptied")]
    NamespaceDeleted(NamespaceDeletion),
    /// A node failed to give an observer the information described in `what`.
    #[serde(rename = "untold")]
    ObservationFailed {
        node: NodeId,
        what: String,
        error: String,
    },
    /// The peak value of a bounded quantity, and its limit.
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
    /// A command of this entry violated a postcondition; see [`crate::postconditions`].
    #[serde(rename = "unmet")]
    PostconditionFailed {
        index: u64,
        what: String,
    },
    /// The generator of a rule seed sent this invalid input. The answer is recorded if it was not the right refusal.
    Guard {
        input: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        wrong_answer: Option<String>,
    },
    /// How many postconditions of commands have held.
    #[serde(rename = "met")]
    PostconditionsHeld {
        count: u64,
    },
    /// How often a coverage mark was hit.
    Sometimes {
        mark: String,
        count: u64,
    },
    /// A message between nodes, as it is sent. It is for diagrams, not for checkers: a history may have only the
    /// messages around a failure, or none.
    Message {
        from: NodeId,
        to: NodeId,
        what: String,
        dropped: bool,
    },
}

/// The result of deleting a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceDeletion {
    /// The number of tasks that it had.
    pub tasks: u64,
    /// The error code of a delete without `force`, or `deleted` if it succeeded.
    #[serde(rename = "asked")]
    pub unforced: String,
    /// The same for the following delete with `force`.
    pub forced: String,
    /// Tasks and live runs that the cluster counts afterwards.
    pub left: (u64, u64),
    /// Events of the deleted namespace that a subscriber to the re-created one received.
    #[serde(default, skip_serializing_if = "is_zero")]
    #[serde(rename = "told")]
    pub leaked_events: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The progress of reading the final state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum FinalRead {
    /// The read begins. Its results are at least as recent as this event.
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
    /// The request as received. Histories of earlier builds do not have it.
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

/// The stop reason of a simulated node that was asked to shut down.
pub const STOP_REQUESTED: &str = "asked to";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum NodeEvent {
    Started,
    Killed,
    PowerCut,
    Paused,
    Resumed,
    /// The node stopped itself, for this reason.
    Stopped {
        reason: String,
    },
    /// A component panicked, or the process died without an injected fault.
    #[serde(rename = "broke")]
    Crashed {
        how: String,
    },
    /// A new leader is ready to schedule.
    Leads {
        term: u64,
    },
}
