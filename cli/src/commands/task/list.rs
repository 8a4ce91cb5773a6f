//! The commands `task list` and `task get`, which show tasks with the results of their latest runs.
//!
//! JSON output has those results only on request, because it doubles as an export.

use campanile_client::{Client, TaskFilter, TaskQuery};
use campanile_model::api::TaskView;
use campanile_model::{TaskStatus, limits};
use clap::Args;

use super::super::failure::Failure;
use super::super::output::{Output, json_name, or_dash, table};
use super::super::times::{Clock, When};
use super::super::words::{self, words};
use super::{Paging, note_more, show};

#[derive(Debug, Args)]
pub struct List {
    /// Only tasks whose name starts with this
    #[arg(long)]
    prefix: Option<String>,
    /// Only tasks whose name contains this, in any case
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Only tasks in this state
    #[arg(long, value_parser = words::<TaskStatus>(words::TASK_STATES))]
    state: Option<TaskStatus>,
    /// Only tasks whose runs go to this queue
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Only tasks with a failed run and no success since
    #[arg(long)]
    failing: bool,
    /// Only tasks due at or after this time: a duration from now, a date (UTC) or an instant
    #[arg(long, value_name = "TIME")]
    due_after: Option<When>,
    /// Only tasks due before this time
    #[arg(long, value_name = "TIME")]
    due_before: Option<When>,
    /// Only tasks with this label; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    label: Vec<(String, String)>,
    /// With --json, include the results of the latest runs
    #[arg(long)]
    status: bool,
    /// Read from any node, and accept a slightly stale result
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    paging: Paging,
}

impl List {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let clock = Clock::utc();
        let mut query = TaskQuery {
            prefix: self.prefix,
            state: self.state,
            due_after: self.due_after.map(|when| clock.future(when)),
            due_before: self.due_before.map(|when| clock.future(when)),
            label: None,
            limit: self.paging.limit,
            page_token: self.paging.page_token,
            stale: self.stale,
        };
        let mut filter = TaskFilter::default();
        filter.labels = self.label;
        filter.search = self.search;
        filter.failing = self.failing;
        filter.with_status = self.status || self.failing || !output.is_json();
        // A node ends a page after a bounded scan, so a page of rare matches may be short or empty.
        let is_search = filter.failing || filter.search.is_some() || !filter.labels.is_empty() || self.queue.is_some();
        let wanted = self.paging.limit.unwrap_or(limits::PAGE_ITEMS_DEFAULT);

        let is_wanted = |task: &TaskView| self.queue.is_none() || task.spec.target.queue() == self.queue;
        let mut page = client.find_tasks(&query, &filter).await?;
        page.items.retain(is_wanted);
        while page.next_page_token.is_some() && (self.paging.all || (is_search && page.items.len() < wanted)) {
            if !self.paging.all {
                query.limit = Some(wanted - page.items.len());
            } else if page.items.len() >= wanted {
                // A long list needs fewer requests with the largest pages.
                query.limit = self.paging.limit.or(Some(limits::PAGE_ITEMS));
            }
            query.page_token = page.next_page_token.take();
            let next = client.find_tasks(&query, &filter).await?;
            page.items.extend(next.items.into_iter().filter(is_wanted));
            page.next_page_token = next.next_page_token;
        }
        note_more(output, page.next_page_token.as_deref());
        output.print(&page, |page| {
            let header =
                ["NAME", "STATE", "SCHEDULE", "NEXT", "TARGET", "VERSION", "LAST RESULT", "LAST SUCCESS", "FAILURES"];
            table(&header, page.items.iter().map(row))
        })
    }
}

fn row(task: &TaskView) -> Vec<String> {
    let clock = Clock::of(&task.spec);
    let status = task.status.as_ref();
    let last = status.and_then(|status| status.last_result.zip(status.last_finished_at));
    vec![
        task.name.clone(),
        json_name(task.state),
        show::schedules(&task.spec),
        show::next_time(task, &clock),
        show::target(&task.spec),
        task.version.to_string(),
        or_dash(last.map(|(state, at)| format!("{} {}", state.as_str(), clock.relative(at)))),
        or_dash(status.and_then(|status| status.last_success).map(|at| clock.relative(at))),
        or_dash(status.map(|status| status.consecutive_failures)),
    ]
}
