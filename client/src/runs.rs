//! Client methods for runs and ledgers.

use campanile_model::api::{EventId, LedgerView, Page, PriorityRequest, RunEventPage, RunLog, RunView};
use campanile_model::{Millis, RunId, RunState, Timestamp};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;

/// Filters for [`Client::list_runs`]. The default matches every run of the task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunQuery {
    /// Only runs in this state.
    pub state: Option<RunState>,
    /// The maximum number of runs in a page.
    pub limit: Option<usize>,
    /// The `next_page_token` of the previous page.
    pub page_token: Option<String>,
}

/// Filters for [`Client::ledger`]. The default matches the whole ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerQuery {
    /// The start of the time range, inclusive.
    pub after: Option<Timestamp>,
    /// The end of the time range, exclusive.
    pub before: Option<Timestamp>,
    /// The maximum number of entries in a page.
    pub limit: Option<usize>,
    /// The `next_page_token` of the previous page.
    pub page_token: Option<String>,
}

/// Filters for [`Client::run_events`]. The default matches every run event from now on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventQuery {
    /// Only events of this task's runs.
    pub task: Option<String>,
    /// Only events in which a run enters this state.
    pub state: Option<RunState>,
    /// Start after this event. `None` starts from now.
    pub after: Option<EventId>,
}

impl Client {
    /// Long-polls for run events. Returns the next events, or an empty page if none occurs within `wait`.
    ///
    /// To continue, on any node, pass the page's `next` as [`EventQuery::after`]. The call fails with the code
    /// `events_gone` if no node still has that event, or if the id is from another cluster. In that case, list the runs
    /// and start again without `after`.
    pub async fn run_events(&self, query: &EventQuery, wait: Millis) -> Result<RunEventPage> {
        let target = self.namespace_path().literal("/events");
        let target = target
            .query("after", query.after)
            .query("task", query.task.as_ref())
            .query("state", query.state.map(RunState::as_str))
            .query("wait", Some(wait));
        self.send(Call::get(target.finish()).long_poll(wait.to_std())).await?.json()
    }

    /// Returns the log of a run's latest attempt, starting at line `from`. If there is no new output
    /// yet, waits up to `wait` for some.
    pub async fn run_logs(&self, run: RunId, from: u64, wait: Millis) -> Result<RunLog> {
        self.attempt_logs(run, None, from, wait).await
    }

    /// Like [`run_logs`](Self::run_logs), for one attempt. Attempts are numbered from 1, and `None` selects the latest.
    pub async fn attempt_logs(&self, run: RunId, attempt: Option<u32>, from: u64, wait: Millis) -> Result<RunLog> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/logs");
        let target = target.query("attempt", attempt).query("from", Some(from)).query("wait", Some(wait));
        self.send(Call::get(target.finish()).long_poll(wait.to_std())).await?.json()
    }

    /// Returns one page of a task's runs, newest first.
    pub async fn list_runs(&self, task: &str, query: &RunQuery) -> Result<Page<RunView>> {
        let target = self.namespace_path().literal("/tasks").segment(task).literal("/runs");
        let target = target
            .query("state", query.state.map(RunState::as_str))
            .query("limit", query.limit)
            .query("page_token", query.page_token.as_ref());
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Returns one page of a task's ledger, oldest entry first. The ledger records every occurrence: fired, or not
    /// fired and why.
    pub async fn ledger(&self, task: &str, query: &LedgerQuery) -> Result<LedgerView> {
        let target = self.namespace_path().literal("/tasks").segment(task).literal("/ledger");
        let target = target
            .query("after", query.after)
            .query("before", query.before)
            .query("limit", query.limit)
            .query("page_token", query.page_token.as_ref());
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Returns a run.
    pub async fn get_run(&self, id: RunId) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string());
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Returns one page of the child runs (parts) of a run that fans out, in order, each with its output.
    pub async fn run_parts(&self, id: RunId, page_token: Option<&str>) -> Result<Page<RunView>> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string()).literal("/parts");
        self.send(Call::get(target.query("page_token", page_token).finish())).await?.json()
    }

    /// Cancels a run that has not ended. An attempt that was already sent cannot be recalled.
    ///
    /// The call is not retried if its response is lost, because a second cancel would be rejected as if the run had
    /// ended by itself.
    pub async fn cancel_run(&self, id: RunId) -> Result<RunView> {
        self.cancel_run_within(id, Millis(0)).await
    }

    /// Like [`cancel_run`](Self::cancel_run), but a worker that holds the run is notified and has `grace` to end it.
    pub async fn cancel_run_within(&self, id: RunId, grace: Millis) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string()).literal("/cancel");
        let target = target.query("grace", (grace > Millis(0)).then_some(grace));
        self.send(Call::new(Method::POST, target.finish(), Idempotency::NonIdempotent)).await?.json()
    }

    /// Starts the next attempt of a run now, instead of waiting out its retry delay.
    ///
    /// The call is not retried if its response is lost, because that attempt may have failed by then, and a retry would
    /// start yet another.
    pub async fn retry_run_now(&self, id: RunId) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string()).literal("/retry-now");
        self.send(Call::new(Method::POST, target.finish(), Idempotency::NonIdempotent)).await?.json()
    }

    /// Sets the priority of a waiting run, from -100 to 100. Runs with a higher priority start first.
    pub async fn prioritize_run(&self, id: RunId, priority: i8) -> Result<RunView> {
        let target = self.namespace_path().literal("/runs").segment(&id.to_string()).literal("/priority");
        let call = Call::new(Method::POST, target.finish(), Idempotency::Idempotent);
        self.send(call.json(&PriorityRequest { priority })?).await?.json()
    }
}
