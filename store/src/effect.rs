//! What `apply` would have somebody do: timers to arm, attempts to deliver. Effects are hints, tables are truth: a part that
//! misses some (a new leader, a restarted node, a full channel) reads the tables instead.

use bincode::{Decode, Encode};
use campanile_model::{
    Labels, LogPosition, Millis, Next, NodeId, Run, RunId, RunState, TaskId, TaskState, TaskStatus, Timestamp, Token,
    WorkerName,
};

/// The effects of the entries up to `index`, in log order. Every committed batch yields one, even if empty.
#[derive(Clone, Debug)]
pub struct Effects {
    /// Index of the last entry in the batch.
    pub index: u64,
    /// Time of the last entry in the batch.
    pub time: Timestamp,
    pub list: Vec<Effect>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The task's next occurrence has been set; `wake_at` is its place in the time index.
    TaskArmed { task: TaskId, wake_at: Timestamp, timer: TaskTimer },
    /// The task has no next occurrence any more (finished or deleted).
    TaskDisarmed { task: TaskId },
    /// The run waits for its next attempt.
    RunTimerArmed { run: RunId, token: Token, wake_at: Timestamp },
    /// A finished or deleted task is to be removed at `wake_at`.
    ExpiryArmed { task: TaskId, wake_at: Timestamp },
    /// An attempt is to be delivered by `run.owner`.
    AttemptReady { run: Box<Run> },
    /// The run has finished or been cancelled; the node that is delivering it stops.
    RunEnded { run: RunId, token: Token, owner: NodeId },
    /// The task has more ledger lines than its retention wants.
    TrimDue { task: TaskId },
    /// Attempts of `node` with a token below `fence` are void; those still running must be repeated.
    NodeFenced { node: NodeId, fence: Token },
    /// Shards changed owners.
    ShardsMoved,
    /// Leases of workers end at `wake_at`; which, is in the time index.
    LeasesArmed { position: LogPosition, wake_at: Timestamp },
    /// There may be a run to be claimed from this queue: one has come, or another one may go. Or it is one of the nodes, and has just
    /// begun. Where only workers with certain labels may have what waits, `wanted` are the sets of which one is enough.
    QueueReady { namespace: String, queue: String, selectors: Vec<Labels> },
    /// An operator wants something else of the worker.
    WorkerModeChanged { worker: WorkerName },
    /// The run has come to a state, or to another attempt.
    RunChanged(RunChange),
    /// A task's `concurrency` was raised or taken away: some of those who stand in line for it may go.
    LimitRaised,
    /// The run was taken from its worker.
    WorkCancelled { worker: WorkerName, run: RunId, token: Token },
}

#[cfg(madsim)]
impl Effect {
    /// As the simulator is told of it.
    pub(crate) fn hint(&self) -> campanile_seam::sim::Hint {
        use campanile_seam::sim::Hint;
        match self {
            Self::TaskArmed { task, wake_at, .. } => Hint::TaskArmed(*task, *wake_at),
            Self::TaskDisarmed { task } => Hint::TaskDisarmed(*task),
            Self::RunTimerArmed { run, token, wake_at } => Hint::RunTimerArmed(*run, *token, *wake_at),
            Self::ExpiryArmed { task, wake_at } => Hint::ExpiryArmed(*task, *wake_at),
            Self::LeasesArmed { wake_at, .. } => Hint::LeasesArmed(*wake_at),
            Self::AttemptReady { run } => Hint::AttemptReady(run.id, run.token),
            Self::RunChanged(change) => Hint::RunChanged(change.run, change.state, change.attempt),
            Self::RunEnded { run, .. } => Hint::RunEnded(*run),
            Self::QueueReady { namespace, queue, selectors: wanted } => {
                Hint::QueueReady(namespace.clone(), queue.clone(), wanted.clone())
            }
            Self::WorkCancelled { run, .. } => Hint::WorkCancelled(*run),
            Self::WorkerModeChanged { .. } => Hint::WorkerModeSet,
            Self::LimitRaised => Hint::LimitRaised,
            Self::TrimDue { task } => Hint::TrimDue(*task),
            Self::NodeFenced { node, fence } => Hint::NodeFenced(*node, *fence),
            Self::ShardsMoved => Hint::ShardsMoved,
        }
    }
}

/// A run, as an entry of the log has left it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunChange {
    pub index: u64,
    pub at: Timestamp,
    pub run: RunId,
    pub task: TaskId,
    pub state: RunState,
    pub attempt: u32,
}

/// What the time index holds of a task's next occurrence, so that firing most tasks reads no other row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TaskTimer {
    pub version: u32,
    pub next: Next,
    /// One occurrence only: after it the task is finished.
    pub one_shot: bool,
    /// See [`campanile_model::PreparedPut::period`].
    pub period: Option<Millis>,
    /// Occurrences lapse instead of firing.
    pub paused: bool,
    /// Overdue by at most this it fires, whatever the task's policies say.
    pub grace: Millis,
}

impl TaskTimer {
    pub fn of(task: &TaskState, next: Next) -> Self {
        let paused = task.status == TaskStatus::Paused;
        let (one_shot, period) = (task.one_shot, task.period);
        Self { version: task.version, next, one_shot, period, paused, grace: task.grace }
    }
}
