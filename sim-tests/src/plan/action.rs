//! Client operations and their outcomes.

use campanile_model::api::{LedgerView, NextView, RunView, TaskView, TaskWritten, Triggered};
use campanile_model::{RunId, RunState, TaskSpec, TaskStatus, Timestamp};
use serde::{Deserialize, Serialize};

use super::paging::{LedgerFilter, Paging, TaskFilter};

/// In a plan, a placeholder for the client's latest unnamed task. The history has that task's id instead.
pub const UNNAMED: &str = "?";

/// A client operation, in the namespace that the history's header names.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Action {
    Put {
        /// If empty, the cluster names the task after its id.
        name: String,
        spec: Box<TaskSpec>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        if_version: Option<u32>,
        #[serde(default)]
        create_only: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        idempotency_key: Option<String>,
        /// The initial state of a restored task. Only valid with `create_only`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "begins")]
        initial_state: Option<TaskStatus>,
    },
    /// A put with an invalid definition, which must be rejected.
    #[serde(rename = "put_bad")]
    PutInvalid {
        name: String,
        spec: Box<TaskSpec>,
    },
    /// `POST tasks:batch`. Each item is an [`Action::Put`] that only creates, or an [`Action::PutInvalid`].
    Batch {
        #[serde(rename = "lines")]
        items: Vec<Action>,
    },
    Pause {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        if_version: Option<u32>,
    },
    Resume {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        if_version: Option<u32>,
    },
    Delete {
        name: String,
        cancel_runs: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        if_version: Option<u32>,
    },
    Trigger {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        idempotency_key: Option<String>,
    },
    /// A linearizable read.
    Get {
        name: String,
    },
    CancelRun {
        run: RunId,
    },
    GetRun {
        run: RunId,
    },
    /// Starts the next attempt of a run that waits for a retry.
    RetryNow {
        run: RunId,
    },
    /// Reads a page of tasks; in a plan, several pages.
    ListTasks {
        filter: TaskFilter,
        page: Paging,
    },
    /// Reads a page of a task's runs, optionally filtered by state; in a plan, several pages.
    ListRuns {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        state: Option<RunState>,
        page: Paging,
    },
    /// Reads a page of a task's ledger; in a plan, several pages.
    Ledger {
        name: String,
        filter: LedgerFilter,
        page: Paging,
    },
    /// Reads a task's upcoming occurrences.
    Preview {
        name: String,
        count: u32,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        after: Option<Timestamp>,
    },
    /// The occurrences that a definition would have.
    PreviewSpec {
        spec: Box<TaskSpec>,
        count: u32,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        after: Option<Timestamp>,
    },
    /// Only in a plan: an [`Action::CancelRun`] of a run of this task, chosen when the operation executes.
    CancelRunOf {
        name: String,
    },
    /// Only in a plan: an [`Action::GetRun`] of a run of this task, chosen when the operation executes.
    GetRunOf {
        name: String,
    },
    /// Only in a plan: an [`Action::RetryNow`] of a run of this task that waits for a retry when the operation
    /// executes.
    RetryNowOf {
        name: String,
    },
}

impl Action {
    /// Returns the name of the task that this action addresses, if any.
    pub fn task_name(&self) -> Option<&str> {
        match self {
            Self::Put { name, .. }
            | Self::PutInvalid { name, .. }
            | Self::CancelRunOf { name }
            | Self::GetRunOf { name }
            | Self::RetryNowOf { name }
            | Self::Pause { name, .. }
            | Self::Resume { name, .. }
            | Self::Delete { name, .. }
            | Self::Trigger { name, .. }
            | Self::ListRuns { name, .. }
            | Self::Ledger { name, .. }
            | Self::Preview { name, .. }
            | Self::Get { name } => Some(name),
            Self::Batch { .. }
            | Self::CancelRun { .. }
            | Self::GetRun { .. }
            | Self::RetryNow { .. }
            | Self::ListTasks { .. }
            | Self::PreviewSpec { .. } => None,
        }
    }

    /// Returns the same action for another task.
    pub fn with_task(mut self, other: String) -> Self {
        match &mut self {
            Self::Put { name, .. }
            | Self::PutInvalid { name, .. }
            | Self::CancelRunOf { name }
            | Self::GetRunOf { name }
            | Self::RetryNowOf { name }
            | Self::Pause { name, .. }
            | Self::Resume { name, .. }
            | Self::Delete { name, .. }
            | Self::Trigger { name, .. }
            | Self::ListRuns { name, .. }
            | Self::Ledger { name, .. }
            | Self::Preview { name, .. }
            | Self::Get { name } => *name = other,
            Self::Batch { .. }
            | Self::CancelRun { .. }
            | Self::GetRun { .. }
            | Self::RetryNow { .. }
            | Self::ListTasks { .. }
            | Self::PreviewSpec { .. } => {}
        }
        self
    }

    /// Returns whether this action is read-only.
    pub fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Get { .. }
                | Self::GetRun { .. }
                | Self::GetRunOf { .. }
                | Self::ListTasks { .. }
                | Self::ListRuns { .. }
                | Self::Ledger { .. }
                | Self::Preview { .. }
                | Self::PreviewSpec { .. }
        )
    }

    /// Returns the paging of a paged read.
    pub fn page(&self) -> Option<&Paging> {
        match self {
            Self::ListTasks { page, .. } | Self::ListRuns { page, .. } | Self::Ledger { page, .. } => Some(page),
            _ => None,
        }
    }

    /// Returns the same action for the page after the one that operation `op` read.
    pub fn with_page_after(mut self, op: u64) -> Self {
        match &mut self {
            Self::ListTasks { page, .. } | Self::ListRuns { page, .. } | Self::Ledger { page, .. } => {
                page.follows = Some(op);
            }
            _ => {}
        }
        self
    }
}

/// The outcome of a client operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum Outcome {
    Written {
        task: TaskWritten,
    },
    /// The response to a batch. Each item is [`Outcome::Written`] or [`Outcome::Refused`].
    Batch {
        #[serde(rename = "lines")]
        items: Vec<Outcome>,
    },
    Triggered {
        triggered: Triggered,
    },
    Read {
        task: Box<TaskView>,
    },
    Run {
        run: Box<RunView>,
    },
    Tasks {
        items: Vec<TaskView>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        next_page_token: Option<String>,
    },
    Runs {
        items: Vec<RunView>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        next_page_token: Option<String>,
    },
    Ledger {
        ledger: Box<LedgerView>,
    },
    Preview {
        items: Vec<NextView>,
    },
    /// Rejected, with no effect: the HTTP status and the error code.
    Refused {
        status: u16,
        code: String,
    },
    /// The operation may have taken effect, may do so later, or never will.
    Unknown {
        reason: String,
    },
}

impl Outcome {
    /// Returns the token of the next page, if there is one.
    pub fn next_page_token(&self) -> Option<&str> {
        match self {
            Self::Tasks { next_page_token, .. } | Self::Runs { next_page_token, .. } => next_page_token.as_deref(),
            Self::Ledger { ledger } => ledger.next_page_token.as_deref(),
            _ => None,
        }
    }
}
