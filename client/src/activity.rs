//! Client methods that look across a namespace's tasks: runs, their counts, the forecast and outages.

use campanile_model::api::{Forecast, Outage, Page, RunCounts, RunView};
use campanile_model::{Millis, RunState, Timestamp};

use crate::call::Call;
use crate::client::Client;
use crate::error::Result;

/// Filters for [`Client::find_runs`]. The default matches every run of the namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunFilter {
    /// Only runs in one of these states.
    pub states: Vec<RunState>,
    /// Only runs that ended at or after this time. For a live run, the time that it fired counts.
    pub since: Option<Timestamp>,
    /// Like `since`, for runs before this time.
    pub until: Option<Timestamp>,
    /// Only runs of tasks with all these labels, given as keys and values.
    pub labels: Vec<(String, String)>,
    /// Only runs that have all these labels themselves.
    pub run_labels: Vec<(String, String)>,
    /// Only runs of the task with this name or id.
    pub task: Option<String>,
    /// Only jobs that are not due yet, or only other runs.
    pub delayed: Option<bool>,
    /// The maximum number of runs in a page.
    pub limit: Option<usize>,
    /// The `next_page_token` of the previous page.
    pub page_token: Option<String>,
}

/// Options for [`Client::forecast`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ForecastQuery {
    /// How far to look ahead. Default: six hours.
    pub within: Option<Millis>,
    /// Only tasks with all these labels, given as keys and values.
    pub labels: Vec<(String, String)>,
    /// The maximum number of occurrences to list. All are counted.
    pub limit: Option<usize>,
}

impl Client {
    /// Returns one page of the runs of all tasks, newest first. A page may be short or empty and still have a next one.
    pub async fn find_runs(&self, filter: &RunFilter) -> Result<Page<RunView>> {
        let states: Vec<_> = filter.states.iter().map(|state| state.as_str()).collect();
        let target = self
            .namespace_path()
            .literal("/runs")
            .query("state", (!states.is_empty()).then(|| states.join(",")))
            .query("since", filter.since)
            .query("until", filter.until)
            .labels(&filter.labels)
            .pairs("run_label", &filter.run_labels)
            .query("task", filter.task.as_ref())
            .query("delayed", filter.delayed)
            .query("limit", filter.limit)
            .query("page_token", filter.page_token.as_ref());
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Returns how many runs ended in each minute of the last day, or since `since`, oldest first. Minutes in which
    /// none ended are left out.
    pub async fn count_runs(&self, since: Option<Timestamp>) -> Result<Vec<RunCounts>> {
        let reply =
            self.send(Call::get(self.namespace_path().literal("/run-counts").query("since", since).finish())).await?;
        Ok(reply.json::<Page<_>>()?.items)
    }

    /// Returns the occurrences of active tasks that are due next.
    pub async fn forecast(&self, query: &ForecastQuery) -> Result<Forecast> {
        let target = self.namespace_path().literal("/forecast").query("within", query.within);
        self.send(Call::get(target.labels(&query.labels).query("limit", query.limit).finish())).await?.json()
    }

    /// Returns the latest times in which the cluster decided nothing although a task was due, newest first.
    pub async fn list_outages(&self) -> Result<Vec<Outage>> {
        let reply = self.send(Call::get(self.namespace_path().literal("/outages").finish())).await?;
        Ok(reply.json::<Page<_>>()?.items)
    }
}
