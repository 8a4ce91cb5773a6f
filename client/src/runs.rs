//! Calls on runs and ledgers.

use campanile_model::api::{EventId, LedgerView, Page, PriorityRequest, RunEventPage, RunLog, RunView};
use campanile_model::{Millis, RunId, RunState, Timestamp};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;

/// Which runs of a task to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunQuery {
    pub state: Option<RunState>,
    pub limit: Option<usize>,
    /// Of the page before.
    pub page_token: Option<String>,
}

/// Which part of a task's ledger to read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerQuery {
    /// Inclusive.
    pub after: Option<Timestamp>,
    /// Exclusive.
    pub before: Option<Timestamp>,
    pub limit: Option<usize>,
    /// Of the page before.
    pub page_token: Option<String>,
}

/// Which events of runs to follow.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventQuery {
    /// Of this task.
    pub task: Option<String>,
    /// By which a run has come to this state.
    pub state: Option<RunState>,
    /// After this one. Without it, from now on.
    pub after: Option<EventId>,
}

impl Client {
    /// What happens to runs: the next events, or none if nothing happens in this time. Go on from the answer's `next`, on any
    /// node. If no node remembers so much, or `after` is from another cluster, the refusal has the code `events_gone`: list
    /// the runs, and begin without `after`.
    pub async fn run_events(&self, query: &EventQuery, wait: Millis) -> Result<RunEventPage> {
        let target = self.namespace_path().literal("/events");
        let target = target
            .query("after", query.after)
            .query("task", query.task.as_ref())
            .query("state", query.state.map(RunState::as_str))
            .query("wait", Some(wait));
        self.send(Call::get(target.finish()).long_poll(wait.to_std())).await?.json()
    }

    /// What the latest attempt of a command has printed from a line on. If there is nothing more yet, the answer waits so
    /// long for it.
    pub async fn run_logs(&self, run: RunId, from: u64, wait: Millis) -> Result<RunLog> {
        self.attempt_logs(run, None, from, wait).await
    }

    /// The same of one attempt, counted from 1; by default of the latest.
    pub async fn attempt_logs(&self, run: RunId, attempt: Option<u32>, from: u64, wait: Millis) -> Result<RunLog> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/logs");
        let target = target.query("attempt", attempt).query("from", Some(from)).query("wait", Some(wait));
        self.send(Call::get(target.finish()).long_poll(wait.to_std())).await?.json()
    }

    /// A task's runs, newest first.
    pub async fn list_runs(&self, task: &str, query: &RunQuery) -> Result<Page<RunView>> {
        let target = self.namespace_path().literal("/tasks").segment(task).literal("/runs");
        let target = target
            .query("state", query.state.map(RunState::as_str))
            .query("limit", query.limit)
            .query("page_token", query.page_token.as_ref());
        self.send(Call::get(target.finish())).await?.json()
    }

    /// A task's ledger, oldest line first.
    pub async fn ledger(&self, task: &str, query: &LedgerQuery) -> Result<LedgerView> {
        let target = self.namespace_path().literal("/tasks").segment(task).literal("/ledger");
        let target = target
            .query("after", query.after)
            .query("before", query.before)
            .query("limit", query.limit)
            .query("page_token", query.page_token.as_ref());
        self.send(Call::get(target.finish())).await?.json()
    }

    pub async fn get_run(&self, id: RunId) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string());
        self.send(Call::get(target.finish())).await?.json()
    }

    /// The runs of the parts that a run is done in, in their order, each with what it left: a page at a time.
    pub async fn run_parts(&self, id: RunId, page_token: Option<&str>) -> Result<Page<RunView>> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string()).literal("/parts");
        self.send(Call::get(target.query("page_token", page_token).finish())).await?.json()
    }

    /// Ends a live run. An attempt that was already sent cannot be recalled. Not repeated when its answer is lost: a
    /// second cancel would be refused as if the run had ended by itself.
    pub async fn cancel_run(&self, id: RunId) -> Result<RunView> {
        self.cancel_run_within(id, Millis(0)).await
    }

    /// The same. A worker that has the run is told, and may end it by itself within this time.
    pub async fn cancel_run_within(&self, id: RunId, grace: Millis) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string()).literal("/cancel");
        let target = target.query("grace", (grace > Millis(0)).then_some(grace));
        self.send(Call::new(Method::POST, target.finish(), Idempotency::NonIdempotent)).await?.json()
    }

    /// Begins the next attempt of a run that waits for it after a failed one. Not repeated when its answer is lost: by then that
    /// attempt may have failed, too.
    pub async fn retry_run_now(&self, id: RunId) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string()).literal("/retry-now");
        self.send(Call::new(Method::POST, target.finish(), Idempotency::NonIdempotent)).await?.json()
    }

    /// Changes who goes before a run that waits, and whom it goes before: -100 to 100.
    pub async fn prioritize_run(&self, id: RunId, priority: i8) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string()).literal("/priority");
        let call = Call::new(Method::POST, target.finish(), Idempotency::Idempotent);
        self.send(call.json(&PriorityRequest { priority })?).await?.json()
    }
}
