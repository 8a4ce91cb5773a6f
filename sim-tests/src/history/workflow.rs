//! Events of the workflow workload ([`crate::workload::workflows`]). Those that come from the log are in log order.

use campanile_model::api::{RunView, StepContext, StepView};
use campanile_model::{Json, RunId, RunState, TaskId, Workflow};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum WorkflowEvent {
    /// The log stored a version of a workflow.
    Defined { task: TaskId, version: u32, workflow: Box<Workflow>, has_deadline: bool },
    /// The log marked a workflow's task as deleted.
    Deleted { task: TaskId },
    /// The log created a run of a workflow. A child workflow's run has a `step`.
    WorkflowStarted { run: RunId, task: TaskId, version: u32, step: Option<StepContext> },
    /// The log created the run of a step that has a `target`.
    StepStarted { run: RunId, step: StepContext },
    /// The entry `index` ended a run of either kind.
    Ended { index: u64, run: RunId, state: RunState },
    /// The entry `index` removed the finished run of a step that has a `target`.
    StepRemoved { index: u64, run: RunId },
    /// The log accepted a client's request. For a retry, `run` is the new run.
    Accepted { run: RunId, request: RunRequest },
    /// The entry `index` advanced a workflow run.
    Advanced { index: u64 },
    /// A worker or a webhook received a step's run. An attempt that succeeds has this output.
    Received {
        run: RunId,
        payload: Option<Json>,
        output: Json,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_refused: bool,
    },
    /// A client read a finished workflow run, with its steps and their items.
    Read { run: Box<RunView>, steps: Vec<StepView> },
}

/// A client's request about a workflow run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "to", rename_all = "snake_case")]
pub enum RunRequest {
    Pause,
    Resume,
    Cancel,
    ForceCancel,
    Signal { step: String, output: Option<Json> },
    Reject { step: String },
    Retry { from: Vec<String> },
}
