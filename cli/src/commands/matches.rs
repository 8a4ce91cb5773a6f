//! The verbs of `event` about the events that have matched a task.

use campanile_client::{Client, CloudEventQuery};
use campanile_model::api::{EVENT_NUMBER, EventMatch, MatchSelection, MatchState, MatchView, Settled, TaskView};
use campanile_model::{Reason, limits};
use clap::Args;

use super::failure::Failure;
use super::output::{Output, excerpt, json_name, or_dash, table};
use super::words::{plural, words};

/// The most matches that a summary counts.
const MAX_COUNTED: usize = 1000;

#[derive(Debug, Args)]
pub struct OfEvent {
    /// Id of the event
    #[arg(value_name = "ID")]
    id: String,
    /// Source of the event [default: that of the latest event with this id]
    #[arg(long)]
    source: Option<String>,
}

#[derive(Debug, Args)]
pub struct Pending {
    #[arg(value_name = "TASK")]
    task: String,
    /// How many events to show at most
    #[arg(long, value_name = "COUNT", default_value_t = 1000)]
    limit: usize,
}

#[derive(Debug, Args)]
pub struct Replay {
    #[arg(value_name = "TASK")]
    task: String,
    /// Only the event with this id
    #[arg(long)]
    id: Option<String>,
    /// Only events that did not fire for this reason
    #[arg(long, value_name = "REASON", value_parser = words::<Reason>(&["paused", "filter_error", "rejected", "chain_too_deep"]))]
    because: Option<Reason>,
    /// Also replay events that the trigger's `unless` withdraws, or may have withdrawn
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("which").required(true).multiple(true))]
pub struct Cancel {
    #[arg(value_name = "TASK")]
    task: String,
    /// Only the event with this id
    #[arg(long, group = "which")]
    id: Option<String>,
    /// Only events in this state
    #[arg(long, group = "which", value_parser = words::<MatchState>(&["delayed", "waiting", "unfired"]))]
    state: Option<MatchState>,
    /// All of the task's events that have no run
    #[arg(long, group = "which", conflicts_with_all = ["id", "state"])]
    all: bool,
}

/// Returns the first `limit` of a task's matches, and whether it may have more.
async fn read(client: &Client, task: &str, limit: usize) -> Result<(Vec<MatchView>, bool), Failure> {
    let mut matches = Vec::new();
    let mut token = None;
    loop {
        let page = client.list_matches(task, token.as_deref()).await?;
        matches.extend(page.items);
        token = page.next_page_token;
        if token.is_none() || matches.len() > limit {
            let has_more = matches.len() > limit;
            matches.truncate(limit);
            return Ok((matches, has_more));
        }
    }
}

/// Counts a task's matches in words, if it has any.
pub async fn summary(client: &Client, task: &TaskView) -> Result<Option<String>, Failure> {
    if task.spec.triggers.is_empty() && task.tally.events == 0 {
        return Ok(None);
    }
    let (matches, has_more) = read(client, &task.id.to_string(), MAX_COUNTED).await?;
    let counts = matches.chunk_by(|first, second| first.state == second.state);
    let counts: Vec<_> =
        counts.map(|of_state| format!("{} {}", of_state.len(), json_name(of_state[0].state))).collect();
    let more = if has_more { " and more" } else { "" };
    Ok((!counts.is_empty())
        .then(|| format!("{}{more}; see `campanile event pending {}`", counts.join(", "), task.name)))
}

/// Asks for one page after another, and prints the sum. Fails if some of the selected items are left.
pub async fn settle(
    output: &mut Output,
    verb: &str,
    noun: &str,
    page: impl AsyncFn(Option<String>) -> Result<Settled, campanile_client::Error>,
) -> Result<(), Failure> {
    let mut total = Settled::default();
    let ended = loop {
        let settled = match page(total.next_page_token.take()).await {
            Ok(settled) => settled,
            Err(error) if total.done == 0 => return Err(error.into()),
            Err(error) => break Err(error),
        };
        total.done += settled.done;
        total.next_page_token = settled.next_page_token;
        settled.left.into_iter().for_each(|(why, count)| *total.left.entry(why).or_default() += count);
        if total.next_page_token.is_none() {
            break Ok(());
        }
    };
    output.print(&total, |total| {
        let left = total.left.iter().map(|(why, count)| format!("kept {}: {why}\n", plural(*count, noun)));
        format!("{verb} {}\n{}", plural(total.done, noun), left.collect::<String>())
    })?;
    output.flush()?;
    ended?;
    match total.left.values().sum() {
        0 => Ok(()),
        left => Err(Failure::failed(format!("{} could not be {verb}", plural(left, noun)))),
    }
}

fn why(reason: Option<Reason>, detail: Option<&str>) -> String {
    let parts: Vec<_> = reason.map(json_name).into_iter().chain(detail.map(excerpt)).collect();
    or_dash((!parts.is_empty()).then(|| parts.join(": ")))
}

impl OfEvent {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let number = self.find_number(client).await?;
        let mut page = client.list_event_matches(number, None).await?;
        let mut matches = page.items;
        while let Some(token) = page.next_page_token {
            page = client.list_event_matches(number, Some(&token)).await?;
            matches.extend(page.items);
        }
        let row = |found: &EventMatch| {
            vec![
                found.task.clone(),
                or_dash(found.run),
                or_dash(found.run_state.map(json_name).or(found.state.map(json_name))),
                or_dash(found.due_at),
                why(found.reason, found.detail.as_deref()),
            ]
        };
        output.print(&matches, |matches| table(&["TASK", "RUN", "STATE", "DUE", "REASON"], matches.iter().map(row)))
    }

    async fn find_number(&self, client: &Client) -> Result<u64, Failure> {
        let mut query = CloudEventQuery::default();
        query.source.clone_from(&self.source);
        query.limit = Some(limits::PAGE_ITEMS);
        loop {
            let page = client.list_cloud_events(&query).await?;
            let event = page.items.iter().find(|event| event.id == self.id);
            if let Some(number) = event.and_then(|event| event.attribute(EVENT_NUMBER)?.parse().ok()) {
                return Ok(number);
            }
            query.page_token = page.next_page_token;
            if query.page_token.is_none() {
                return Err(Failure::failed(format!("no recent event has the id {:?}", self.id)));
            }
        }
    }
}

impl Pending {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let (matches, has_more) = read(client, &self.task, self.limit).await?;
        let row = |found: &MatchView| {
            let event = &found.event;
            let accepted_at = found.accepted_at.to_string();
            vec![
                json_name(found.state),
                accepted_at,
                or_dash(found.due_at),
                event.kind.clone(),
                excerpt(&event.id),
                why(found.reason, found.detail.as_deref()),
            ]
        };
        output.print(&matches, |matches| {
            table(&["STATE", "ACCEPTED", "DUE", "TYPE", "ID", "REASON"], matches.iter().map(row))
        })?;
        if has_more {
            output.flush()?;
            output.note("there are more; raise --limit");
        }
        Ok(())
    }
}

impl Replay {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let page = async |token| {
            let mut selection = MatchSelection::default();
            selection.id = self.id.clone();
            selection.reason = self.because;
            selection.force = self.force;
            selection.page_token = token;
            client.replay_matches(&self.task, &selection).await
        };
        settle(output, "replayed", "event", page).await
    }
}

impl Cancel {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let page = async |token| {
            let mut selection = MatchSelection::default();
            selection.id = self.id.clone();
            selection.state = self.state;
            selection.page_token = token;
            client.cancel_matches(&self.task, &selection).await
        };
        settle(output, "cancelled", "event", page).await
    }
}
