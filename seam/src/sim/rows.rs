//! What the simulator is told of an entry of the log while it is applied. Only types: what judges them builds everywhere.

use campanile_model::{
    Labels, NodeId, NodeState, Reason, Run, RunId, RunState, TaskId, TaskSpec, TaskState, Timestamp, Token, WorkerName,
    WorkerState,
};

/// A row as a log entry left it.
#[derive(Clone, Debug)]
pub enum Row {
    Task(Box<TaskState>),
    Run(Box<Run>),
    Lapse(Lapse),
    Node(NodeState),
    /// A task whose row the entry took away.
    TaskDeleted(TaskId),
    /// What no history has. It is judged on the spot.
    Detail(Detail),
}

/// Occurrences of a task that did not fire.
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
    /// A worker's row, or that it was taken away.
    Worker(WorkerName, Option<Box<WorkerState>>),
    /// The row of a run that had ended before.
    Ended(Box<Run>),
    /// Any other row as the disk has it, or that it was taken away: its family, its key, its value.
    Stored(&'static str, Vec<u8>, Option<Vec<u8>>),
    Hint(Hint),
    /// All since the last of these was done by one command.
    CommandEnd,
}

/// What an effect of `apply` is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hint {
    TaskArmed(TaskId, Timestamp),
    TaskDisarmed(TaskId),
    RunTimerArmed(RunId, Token, Timestamp),
    ExpiryArmed(TaskId, Timestamp),
    LeasesArmed(Timestamp),
    AttemptReady(RunId, Token),
    /// With the number of its attempt.
    RunChanged(RunId, RunState, u32),
    RunEnded(RunId),
    /// Namespace and queue; and the sets of labels of which a worker has to have one, if any.
    QueueReady(String, String, Vec<Labels>),
    WorkCancelled(RunId),
    WorkerModeSet,
    LimitRaised,
    TrimDue(TaskId),
    NodeFenced(NodeId, Token),
    ShardsMoved,
}
