//! Events about a scenario's own tasks. Those that come from the log are in log order.

use campanile_model::api::{StepContext, StepView};
use campanile_model::{
    CalendarSpec, Json, Millis, OccurrenceId, Reason, RunId, RunState, TaskId, TaskSpec, TaskStatus, Timestamp,
};
use serde::{Deserialize, Serialize};

use crate::scenario::jobs::Job;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum DefinitionEvent {
    /// The log created a task.
    Created(Box<CreatedTask>),
    /// The log paused, resumed, updated or deleted the task.
    Changed {
        task: TaskId,
    },
    Calendar {
        name: String,
        spec: Box<CalendarSpec>,
    },
    /// The log created a run.
    Started(Box<StartedRun>),
    /// The entry `index` removed the finished run of a `target` step.
    StepRemoved {
        index: u64,
        run: RunId,
    },
    /// The log gave a run a time for its next attempt.
    Delayed {
        run: RunId,
    },
    Ended {
        run: RunId,
        state: RunState,
        error: String,
    },
    /// The log decided not to fire occurrences of a task's first version.
    Skipped {
        task: TaskId,
        first: Timestamp,
        last: Timestamp,
        count: u64,
        reason: Reason,
    },
    /// An attempt arrived at a stand-in. `key` is the id by which its receiver would deduplicate.
    Arrived {
        arrival: u64,
        run: RunId,
        key: String,
    },
    /// The stand-in did the work, or refused it.
    Answered {
        arrival: u64,
        is_done: bool,
    },
    /// The cluster accepted a job.
    Accepted {
        job: Job,
        run: RunId,
    },
    /// A job made this task or step fail, or held it in order to cancel it. `run` is its run, or its workflow's.
    Stopped {
        label: String,
        run: RunId,
    },
    /// The cluster refused a definition or a job.
    Refused {
        what: String,
        error: String,
    },
    /// The client read a job's run after its end. `errors` has the failures that no job caused and that the run's state
    /// hides: of undos, `finally` steps and the expressions of optional steps. After a failed `finally` step, the run
    /// may have failed although its work is done.
    Read {
        run: RunId,
        failed_undos: u32,
        errors: Vec<String>,
        has_failed_finally: bool,
    },
    /// The client read one of a task's first runs after its end.
    Inspected(Box<EndedRun>),
    /// The bounds on skipping ended `fast_forward` this much early.
    CutShort {
        by: Millis,
    },
    /// At the end, runs wait for a timer that is beyond the bounds on skipping.
    NotSkipped,
    /// The client is about to pause the tasks, so that their runs can end.
    Draining,
    /// A run has not ended when the observation ends. `may_wait` says whether its definitions have a wait or a limit.
    Waiting {
        run: RunId,
        why: String,
        may_wait: bool,
    },
    /// The observation of the definitions ends. Their namespace is then deleted.
    Finished,
}

/// A run of a task, with the way that it took through its steps.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EndedRun {
    pub run: RunId,
    pub task: String,
    pub state: RunState,
    /// The step that started it.
    pub parent: Option<StepContext>,
    pub payload: Option<Json>,
    pub steps: Vec<StepView>,
}

/// The workload that a task belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Owner {
    /// A plain webhook, which shares the namespace of the clients.
    Clients,
    Definitions,
    /// One of `[workload.workflows]`.
    Workflows,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CreatedTask {
    pub task: TaskId,
    pub name: String,
    pub namespace: String,
    pub owner: Owner,
    pub status: TaskStatus,
    pub at: Timestamp,
    pub spec: TaskSpec,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StartedRun {
    pub run: RunId,
    pub occurrence: OccurrenceId,
    pub version: u32,
    pub due_at: Timestamp,
    pub cause: RunCause,
    /// Other runs do its work: its steps or its parts.
    pub is_parent: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_of: Option<RunId>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunCause {
    Schedule,
    Hand,
    Event,
    SuccessorOf(RunId),
    CallbackOf(RunId),
    PartOf(RunId),
    /// A step or an undo with a `target`, whose run belongs to the workflow's task.
    TargetStep(StepContext),
    /// A step or an undo with a `task`.
    TaskStep(StepContext),
}

impl RunCause {
    pub fn step(&self) -> Option<&StepContext> {
        match self {
            Self::TargetStep(step) | Self::TaskStep(step) => Some(step),
            _ => None,
        }
    }

    /// Returns the run whose work this run does.
    pub fn parent(&self) -> Option<RunId> {
        if let Self::PartOf(run) = self { Some(*run) } else { self.step().map(|step| step.run) }
    }
}

impl EndedRun {
    pub fn step(&self, name: &str) -> Option<&StepView> {
        self.steps.iter().find(|view| view.step == name)
    }
}
