//! What clients ask for, and what comes of it.

use campanile_model::api::{LedgerView, NextView, RunView, TaskView, TaskWritten, Triggered};
use campanile_model::{RunId, RunState, TaskSpec, TaskStatus, Timestamp};
use serde::{Deserialize, Serialize};

use super::paging::{LedgerFilter, Paging, TaskFilter};

/// In a plan: the latest task without a name that the client has heard of. In a history stands the task's id, by which
/// it is addressed.
pub const UNNAMED: &str = "?";

/// What a client asks for. Tasks are of the namespace `default`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum Action {
    Put {
        /// Empty: the cluster gives the task its id for a name.
        name: String,
        spec: Box<TaskSpec>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        if_version: Option<u32>,
        #[serde(default)]
        create_only: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        idempotency_key: Option<String>,
        /// The state in which it begins, as of a task that is restored. Only of one that is `create_only`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "begins")]
        initial_state: Option<TaskStatus>,
    },
    /// A put that has to be refused for what it says.
    #[serde(rename = "put_bad")]
    PutInvalid {
        name: String,
        spec: Box<TaskSpec>,
    },
    /// `POST tasks:batch`: each line a [`Action::Put`] that only creates, or an [`Action::PutInvalid`].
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
    /// The next attempt of a run that waits for it.
    RetryNow {
        run: RunId,
    },
    /// A page of the tasks; in a plan, some pages of them.
    ListTasks {
        filter: TaskFilter,
        page: Paging,
    },
    /// A page of a task's runs, of one state if that is given; in a plan, some pages of them.
    ListRuns {
        name: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        state: Option<RunState>,
        page: Paging,
    },
    /// A page of a task's ledger; in a plan, some pages of it.
    Ledger {
        name: String,
        filter: LedgerFilter,
        page: Paging,
    },
    /// The occurrences to come of a task.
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
    /// In a plan: a [`Action::CancelRun`] of a run of this task that the client has heard of by then.
    CancelRunOf {
        name: String,
    },
    /// In a plan, likewise.
    GetRunOf {
        name: String,
    },
    /// In a plan: a [`Action::RetryNow`] of a run of this task that waits for its next attempt by then.
    RetryNowOf {
        name: String,
    },
}

impl Action {
    /// The task's name, for what is about a task.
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

    /// The same about another task.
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

    /// Whether it can have no effect.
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

    /// Which page it asks for, of what has pages.
    pub fn page(&self) -> Option<&Paging> {
        match self {
            Self::ListTasks { page, .. } | Self::ListRuns { page, .. } | Self::Ledger { page, .. } => Some(page),
            _ => None,
        }
    }

    /// The same, for the page after that of an operation.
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

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum Outcome {
    Written {
        task: TaskWritten,
    },
    /// The answer to a batch, line by line: each [`Outcome::Written`] or [`Outcome::Refused`].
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
    /// Refused, with no effect: the HTTP status and the problem's code.
    Refused {
        status: u16,
        code: String,
    },
    /// It may have happened, may happen yet, or never.
    Unknown {
        reason: String,
    },
}

impl Outcome {
    /// What asks for the next page, if there is one.
    pub fn next_page_token(&self) -> Option<&str> {
        match self {
            Self::Tasks { next_page_token, .. } | Self::Runs { next_page_token, .. } => next_page_token.as_deref(),
            Self::Ledger { ledger } => ledger.next_page_token.as_deref(),
            _ => None,
        }
    }
}
