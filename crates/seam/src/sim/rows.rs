//! The rows and effects that the store reports to the simulator while it applies a log entry. Every build has these
//! types, because the checkers that read them also compile without madsim.

use campanile_model::{
    Labels, NodeId, NodeState, Reason, Run, RunId, RunState, TaskId, TaskSpec, TaskState, Timestamp, Token, WorkerName,
    WorkerState,
};

/// A row after a log entry was applied.
#[derive(Clone, Debug)]
pub enum Row {
    Task(Box<TaskState>),
    Run(Box<Run>),
    Lapse(Lapse),
    Node(NodeState),
    /// A task whose row the entry deleted.
    TaskDeleted(TaskId),
    /// Data that is checked immediately and not recorded in the history.
    Detail(Detail),
}

/// A range of a task's occurrences that did not fire, and the reason.
#[derive(Clone, Copy, Debug)]
pub struct Lapse {
    pub task: TaskId,
    pub version: u32,
    pub first: Timestamp,
    pub last: Timestamp,
    pub count: u64,
    pub reason: Reason,
}

#[derive(Clone, Debug)]
pub enum Detail {
    /// A version of a task's definition.
    Spec(TaskId, u32, Box<TaskSpec>),
    /// A worker's row, or `None` if it was deleted.
    Worker(WorkerName, Option<Box<WorkerState>>),
    /// The row of a run that had already ended.
    Ended(Box<Run>),
    /// A workflow run's state was written, and whether it has nothing left to do.
    Workflow(RunId, bool),
    /// Any other row as stored: column family, key, and value (`None` if deleted).
    Stored(&'static str, Vec<u8>, Option<Vec<u8>>),
    Hint(Hint),
    /// Ends a command: all rows since the previous marker were written by that command.
    CommandEnd,
}

/// A summary of an effect of `apply`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hint {
    TaskArmed(TaskId, Timestamp),
    TaskDisarmed(TaskId),
    RunTimerArmed(RunId, Token, Timestamp),
    ExpiryArmed(TaskId, Timestamp),
    LeasesArmed(Timestamp),
    AttemptReady(RunId, Token),
    /// The run, its new state and its attempt number.
    RunChanged(RunId, RunState, u32),
    RunEnded(RunId),
    /// The namespace, the queue, and the label selectors (if any) of which a worker must match one.
    QueueReady(String, String, Vec<Labels>),
    WorkCancelled(RunId),
    WorkerModeSet,
    LimitRaised,
    TrimDue(TaskId),
    NodeFenced(NodeId, Token),
    ShardsMoved,
    EvaluationNeeded,
    BackgroundWork,
}
