//! The commands that look at the runs of all tasks: `run list` and `run counts`.

use std::collections::BTreeMap;

use campanile_client::{Client, RunFilter};
use campanile_model::api::{Page, RunCounts, RunView};
use campanile_model::{Millis, Timestamp, limits};
use clap::Args;

use super::super::failure::Failure;
use super::super::output::{Output, excerpt, table};
use super::super::task::{note_more, origin};
use super::super::times::{Clock, Clocks, When};
use super::selection::Filter;

#[derive(Debug, Args)]
pub struct List {
    #[command(flatten)]
    filter: Filter,
    /// Only runs of this queue
    #[arg(long, value_name = "NAME")]
    queue: Option<String>,
    /// Maximum number of runs
    #[arg(long, value_name = "COUNT", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// List all matching runs
    #[arg(long, conflicts_with = "limit")]
    all: bool,
    /// Continue a previous listing from this token
    #[arg(long, value_name = "TOKEN", allow_hyphen_values = true)]
    page_token: Option<String>,
}

impl List {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let mut filter = RunFilter::default();
        (filter.since, filter.until) = self.filter.times()?;
        let Filter { task, state, delayed, label, run_label, .. } = self.filter;
        filter.task = task;
        filter.states = state;
        filter.delayed = delayed.then_some(true);
        filter.labels = label;
        filter.run_labels = run_label;
        filter.page_token = self.page_token;
        let wanted = if self.all { usize::MAX } else { self.limit as usize };
        let mut items = Vec::new();
        // A node ends a page after a bounded scan, so a page may be short or empty.
        loop {
            filter.limit = Some((wanted - items.len()).min(limits::PAGE_ITEMS));
            let page = client.find_runs(&filter).await?;
            items.extend(page.items.into_iter().filter(|run| self.queue.is_none() || run.queue == self.queue));
            filter.page_token = page.next_page_token;
            if filter.page_token.is_none() || items.len() >= wanted {
                break;
            }
        }
        let page = Page { items, next_page_token: filter.page_token };
        note_more(output, page.next_page_token.as_deref());
        let is_text = !output.is_json();
        let tasks = page.items.iter().filter(|_| is_text).filter_map(|run| run.task.as_deref());
        let clocks = Clocks::read(client, tasks).await;
        output.print(&page, |page| {
            let rows = page.items.iter().map(|run| row(run, &clocks));
            table(&["RUN", "TASK", "STATE", "SCHEDULED", "ORIGIN", "ATTEMPT", "WHEN", "ERROR"], rows)
        })
    }
}

fn row(run: &RunView, clocks: &Clocks) -> Vec<String> {
    let task = run.task.clone().unwrap_or_else(|| run.task_id.to_string());
    let clock = clocks.of(&task);
    let mut state =
        if run.delayed { "pending (delayed)".into() } else { crate::commands::steps::state_with_doubt(run) };
    if run.retried_as.is_some() && run.state != campanile_model::RunState::Succeeded {
        state += ", retried";
    }
    vec![
        run.id.to_string(),
        crate::commands::steps::task_with_parent(run),
        state,
        clock.local(run.scheduled_at),
        origin(run),
        run.attempt.to_string(),
        clock.relative(run.finished_at.unwrap_or(if run.delayed { run.scheduled_at } else { run.fired_at })),
        run.attempts
            .last()
            .map(|attempt| &attempt.error)
            .or(run.error.as_ref())
            .map_or_else(String::new, |error| excerpt(error)),
    ]
}

#[derive(Debug, Args)]
pub struct Counts {
    /// Start at this time, at most a day ago: a duration before now, a date (UTC) or an instant
    #[arg(long, value_name = "TIME", default_value = "24h")]
    since: When,
    /// The time that one row covers, in whole minutes; --json always lists minutes
    #[arg(long, value_name = "SPAN", default_value = "1h")]
    by: Millis,
}

impl Counts {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let minute = Millis::from_mins(1);
        let day = Millis::from_days(1);
        if !(minute..=day).contains(&self.by) || !self.by.0.is_multiple_of(minute.0) {
            return Err(Failure::usage("--by must be a whole number of minutes, from 1m to 1d"));
        }
        let clock = Clock::utc();
        let since = clock.past(self.since);
        if clock.now.since(since) > day {
            output.note("counts are kept for one day only");
        }
        let page = Page { items: client.count_runs(Some(since.minute())).await?, next_page_token: None };
        output.print(&page, |page| describe_counts(&page.items, self.by, &clock))
    }
}

fn describe_counts(minutes: &[RunCounts], by: Millis, clock: &Clock) -> String {
    let mut periods = BTreeMap::<Timestamp, [u64; 5]>::new();
    let mut total = [0; 5];
    for minute in minutes {
        let start = minute.minute.saturating_sub(Millis(minute.minute.as_millis().unsigned_abs() % by.0));
        let period = periods.entry(start).or_default();
        let counts = [minute.succeeded, minute.failed, minute.timed_out, minute.missed, minute.cancelled];
        for (column, count) in counts.into_iter().enumerate() {
            period[column] += u64::from(count);
            total[column] += u64::from(count);
        }
    }
    let labelled = periods.into_iter().map(|(start, counts)| (clock.show(start), counts));
    let rows = labelled
        .chain([("total".to_owned(), total)])
        .map(|(label, counts)| std::iter::once(label).chain(counts.map(|count| count.to_string())).collect::<Vec<_>>());
    table(&["FROM", "SUCCEEDED", "FAILED", "TIMED OUT", "MISSED", "CANCELLED"], rows)
}
