//! Cancels, retries or moves all runs that match a filter, after a preview and a confirmation.

use std::io::{self, IsTerminal};

use campanile_client::Client;
use campanile_model::api::{Page, RunSelection, SelectedRun};
use campanile_model::{RunState, Timestamp};
use clap::Args;

use super::super::failure::Failure;
use super::super::output::{Output, or_dash, table};
use super::super::terminal::confirm;
use super::super::times::{Clock, When};
use super::super::words::{self, plural, words};

/// The most runs that the text output lists.
const MAX_LISTED: usize = 20;

/// The conditions on runs that `list`, `cancel`, `retry` and `move` share.
#[derive(Debug, Args)]
#[group(id = "filter", multiple = true)]
pub struct Filter {
    /// Only runs of this task
    #[arg(long, value_name = "NAME")]
    pub task: Option<String>,
    /// Only runs in one of these states, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = words::<RunState>(words::RUN_STATES))]
    pub state: Vec<RunState>,
    /// Only jobs that are not due yet
    #[arg(long)]
    pub delayed: bool,
    /// Only runs that ended (if live: were created) since this time: a duration before now, a date (UTC) or an instant
    #[arg(long, value_name = "TIME")]
    since: Option<When>,
    /// Only runs that ended before this time; a date includes that whole day
    #[arg(long, value_name = "TIME")]
    until: Option<When>,
    /// Only runs of tasks with this label; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    pub label: Vec<(String, String)>,
    /// Only runs that have this label themselves; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    pub run_label: Vec<(String, String)>,
}

impl Filter {
    /// Returns the instants of `--since` and `--until`.
    pub fn times(&self) -> Result<(Option<Timestamp>, Option<Timestamp>), Failure> {
        let clock = Clock::utc();
        let since = self.since.map(|since| clock.past(since));
        let until = self.until.map(|until| clock.past(clock.end_of(until)));
        if since.zip(until).is_some_and(|(since, until)| since > until) {
            return Err(Failure::usage("--since is after --until"));
        }
        Ok((since, until))
    }
}

/// The runs that a command acts on if it is given no id.
#[derive(Debug, Args)]
#[command(next_help_heading = "By a filter")]
pub struct Selection {
    #[command(flatten)]
    filter: Filter,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
    /// List the runs, or print the plan for the retry of one run, and change nothing
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Cancel,
    Retry,
    Move,
}

impl Selection {
    pub async fn apply(self, action: Action, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let (verb, past) = match action {
            Action::Cancel => ("cancel", "cancelled"),
            Action::Retry => ("retry", "retried"),
            Action::Move => ("move", "moved"),
        };
        let mut selection = RunSelection::default();
        (selection.since, selection.until) = self.filter.times()?;
        let Filter { task, state, delayed, label, run_label, .. } = self.filter;
        selection.task = task;
        selection.states = state;
        selection.delayed = delayed.then_some(true);
        selection.labels = labels_of(label)?;
        selection.run_labels = labels_of(run_label)?;
        if self.dry_run || !self.yes {
            let mut preview = selection.clone();
            preview.dry_run = true;
            let mut items = Vec::new();
            action.apply_to_all(client, preview, &mut items).await?;
            let summary = format!("{verb} {}", plural(count_done(&items), "run"));
            if self.dry_run || items.is_empty() {
                return print(output, items, &format!("would {summary}"));
            }
            if !io::stdin().is_terminal() {
                let failure = Failure::usage(format!("this would {summary}, and there is no terminal to ask on"));
                return Err(failure.with_hint("list them with --dry-run, and confirm with --yes"));
            }
            if !confirm(&format!("{}\n{summary}?", describe(&items))) {
                return Err(Failure::failed("not confirmed; nothing was changed"));
            }
        }
        let mut items = Vec::new();
        let result = action.apply_to_all(client, selection, &mut items).await;
        let done = count_done(&items);
        let total = items.len() as u64;
        let failed = items.iter().filter(|item| item.code.is_some() && !item.skipped).count() as u64;
        if result.is_ok() || total > 0 {
            print(output, items, &format!("{past} {done} of {}", plural(total, "run")))?;
        }
        result?;
        if failed == 0 { Ok(()) } else { Err(Failure::failed(format!("could not {verb} {}", plural(failed, "run")))) }
    }
}

/// Refuses two values for one key. Keeping either would select runs that the filter does not match.
pub fn labels_of(pairs: Vec<(String, String)>) -> Result<campanile_model::Labels, Failure> {
    let labels: campanile_model::Labels = pairs.iter().cloned().collect();
    match pairs.iter().find(|(key, value)| labels[key] != *value) {
        Some((key, _)) => Err(Failure::usage(format!("the label {key} is given twice, and no run has both values"))),
        None => Ok(labels),
    }
}

impl Action {
    /// Goes through all pages. `items` has the results so far even if one fails.
    async fn apply_to_all(
        self,
        client: &Client,
        mut selection: RunSelection,
        items: &mut Vec<SelectedRun>,
    ) -> Result<(), Failure> {
        loop {
            let page = match self {
                Self::Cancel => client.cancel_runs(&selection).await?,
                Self::Retry => client.retry_runs(&selection).await?,
                Self::Move => client.move_runs(&selection).await?,
            };
            items.extend(page.runs);
            selection.page_token = page.next_page_token;
            if selection.page_token.is_none() {
                return Ok(());
            }
        }
    }
}

fn count_done(items: &[SelectedRun]) -> u64 {
    items.iter().filter(|item| item.code.is_none()).count() as u64
}

fn print(output: &mut Output, items: Vec<SelectedRun>, summary: &str) -> Result<(), Failure> {
    output.print(&Page { items, next_page_token: None }, |page| format!("{}{summary}", describe(&page.items)))
}

/// Lists some of the runs, and first those that were left as they are.
fn describe(items: &[SelectedRun]) -> String {
    if items.is_empty() {
        return String::new();
    }
    let (left, done): (Vec<_>, Vec<_>) = items.iter().partition(|item| item.code.is_some());
    let rows = left.into_iter().chain(done).take(MAX_LISTED);
    let has_retries = items.iter().any(|item| item.retried_as.is_some());
    let rows = rows.map(|item| {
        let retry = has_retries.then(|| or_dash(item.retried_as));
        [Some(item.run.to_string()), retry, Some(item.detail.clone().unwrap_or_default())]
            .into_iter()
            .flatten()
            .collect()
    });
    let more = items.len().checked_sub(MAX_LISTED).filter(|more| *more > 0).map(|more| format!("and {more} more\n"));
    table(if has_retries { &["RUN", "RETRIED AS", "ERROR"] } else { &["RUN", "ERROR"] }, rows)
        + &more.unwrap_or_default()
}
