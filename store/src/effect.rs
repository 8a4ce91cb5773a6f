//! Follow-up work that `apply` requests from other components, such as timers to arm and attempts to deliver.
//!
//! Effects are only hints; the tables are authoritative. A component that misses effects (after a leader change, a
//! restart or a full channel) reads the tables instead.

use bincode::{Decode, Encode};
use campanile_model::{
    Labels, LogPosition, Millis, Next, NodeId, Run, RunId, RunState, TaskId, TaskName, TaskState, TaskStatus,
    Timestamp, Token, WorkerName,
};

/// The effects of the entries up to `index`, in log order. Every committed batch produces one, even if it is empty.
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
    /// The task's next occurrence was set. `wake_at` is its time in the time index.
    TaskArmed { task: TaskId, wake_at: Timestamp, timer: TaskTimer },
    /// The task has finished or was deleted, so it has no next occurrence.
    TaskDisarmed { task: TaskId },
    /// A timer was armed for the run: for a retry, a deadline, a rate slot, or a step that the scheduler has to take.
    RunTimerArmed { run: RunId, token: Token, wake_at: Timestamp },
    /// A finished or deleted task is due for removal at `wake_at`.
    ExpiryArmed { task: TaskId, wake_at: Timestamp },
    /// `run.owner` has an attempt to deliver. A first attempt usually comes with its task's name, which saves a read.
    AttemptReady { run: Box<Run>, task: Option<TaskName> },
    /// The run has finished or was cancelled. The node that is delivering it must stop.
    RunEnded { run: RunId, token: Token, owner: NodeId },
    /// The task has more ledger entries than its retention allows.
    TrimDue { task: TaskId },
    /// Attempts of `node` with a token below `fence` are invalid. Those that are still running must be repeated.
    NodeFenced { node: NodeId, fence: Token },
    /// Shards changed owners.
    ShardsMoved,
    /// Worker leases expire at `wake_at`. The row in the time index lists their runs.
    LeasesArmed { position: LogPosition, wake_at: Timestamp },
    /// The queue may have a claimable run: a run was added, or a limit now admits another. A queue that the nodes
    /// themselves serve also gets this effect when it is created.
    ///
    /// If every waiting run requires labels, `selectors` lists the label sets, and a worker has to match one of them.
    QueueReady { namespace: String, queue: String, selectors: Vec<Labels> },
    /// An operator changed the worker's mode or forgot it, or it has signed off.
    WorkerModeChanged { worker: WorkerName },
    /// The run entered a new state or a new attempt.
    RunChanged(RunChange),
    /// A task's `concurrency` limit was raised or removed, so runs in its wait queue may be able to start.
    LimitRaised,
    /// The run was taken from its worker.
    WorkCancelled { worker: WorkerName, run: RunId, token: Token },
    /// The workflow run has expressions for the leader to evaluate.
    EvaluationNeeded { run: RunId },
    /// The leader has a backfill to advance, tasks to re-arm or runs to index.
    BackgroundWork,
    /// A namespace's inbox has changed, so the leader may have events to match or to remove.
    InboxChanged { namespace: String },
    /// A source or a broker was written or deleted.
    SourcesChanged,
    /// A restored cluster has resumed, so waiting runs can be claimed.
    Resumed,
    /// An alert rule, its alerts or its notifications have changed.
    AlertsChanged,
    /// A delayed job has a new due time.
    JobDelayed,
    /// The data of runs may have been erased, so their logs must be deleted.
    RunsErased,
    /// Sums up a batch for one namespace. It comes after the batch's other effects.
    Activity { namespace: String, activity: Box<Activity> },
}

/// What has happened in a namespace, for metrics, traces and alerts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    pub ended: Vec<RunSummary>,
    /// The occurrences that were decided, indexed by [`campanile_model::Kind`].
    pub decided: [u64; 5],
    /// The tasks that have missed occurrences.
    pub missed: Vec<TaskId>,
    /// How many dead letters were evicted to keep within the namespace's quota.
    pub evicted: u64,
}

/// A run that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunSummary {
    pub run: RunId,
    pub task: TaskId,
    pub state: RunState,
    /// See [`Run::target_kind`].
    pub target: &'static str,
    /// From its fire to its end.
    pub duration: Millis,
    /// See [`Run::is_listed`].
    pub is_listed: bool,
    pub is_step: bool,
}

#[cfg(madsim)]
impl Effect {
    /// Converts the effect to the form that the simulator records.
    pub(crate) fn hint(&self) -> campanile_seam::sim::Hint {
        use campanile_seam::sim::Hint;
        match self {
            Self::TaskArmed { task, wake_at, .. } => Hint::TaskArmed(*task, *wake_at),
            Self::TaskDisarmed { task } => Hint::TaskDisarmed(*task),
            Self::RunTimerArmed { run, token, wake_at } => Hint::RunTimerArmed(*run, *token, *wake_at),
            Self::ExpiryArmed { task, wake_at } => Hint::ExpiryArmed(*task, *wake_at),
            Self::LeasesArmed { wake_at, .. } => Hint::LeasesArmed(*wake_at),
            Self::AttemptReady { run, .. } => Hint::AttemptReady(run.id, run.token),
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
            Self::EvaluationNeeded { .. } => Hint::EvaluationNeeded,
            Self::BackgroundWork | Self::InboxChanged { .. } | Self::SourcesChanged => Hint::BackgroundWork,
            Self::RunsErased => Hint::BackgroundWork,
            Self::AlertsChanged | Self::JobDelayed | Self::Resumed | Self::Activity { .. } => Hint::BackgroundWork,
        }
    }
}

/// A run's state after a log entry changed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunChange {
    pub index: u64,
    pub at: Timestamp,
    pub run: RunId,
    pub task: TaskId,
    pub state: RunState,
    pub attempt: u32,
    /// The workflow run whose step started the run.
    pub workflow_run: Option<RunId>,
}

/// A task's next occurrence as stored in the time index. It holds enough to fire most tasks without reading another
/// row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TaskTimer {
    pub version: u32,
    pub next: Next,
    /// The task has only this occurrence, and finishes after it.
    pub one_shot: bool,
    /// See [`campanile_model::PreparedPut::period`].
    pub period: Option<Millis>,
    /// The task is paused, so its occurrences are skipped.
    pub paused: bool,
    /// An occurrence that is overdue by at most this much fires regardless of the task's policies.
    pub grace: Millis,
}

impl TaskTimer {
    pub fn of(task: &TaskState, next: Next) -> Self {
        let paused = task.status == TaskStatus::Paused;
        let one_shot = task.one_shot;
        let period = task.period;
        Self { version: task.version, next, one_shot, period, paused, grace: task.grace }
    }
}
