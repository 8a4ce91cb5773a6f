//! The `event` command: sends CloudEvents, shows the recent ones, and deals with those that have no run.

use campanile_client::{Client, CloudEventQuery};
use campanile_model::api::{EVENT_ACCEPTED_AT, EventResult};
use campanile_model::json::Text;
use campanile_model::{CloudEvent, Code, Json, limits};
use clap::{Args, Subcommand};
use rand::Rng;

use super::definition::parse_json;
use super::failure::Failure;
use super::matches;
use super::output::{Output, excerpt, or_dash, table};
use super::words::{self, plural};
use campanile_definitions::documents;

#[derive(Debug, Subcommand)]
pub enum Event {
    /// Send an event, or the events of a file
    Send(Box<Send>),
    /// List the latest events, newest first
    List(Filter),
    /// Print the latest events, and then each new one
    Tail(Filter),
    /// Show the runs that a recent event has started, and why other tasks have none
    Matches(matches::OfEvent),
    /// List the events that wait to fire a task, and those that did not fire it
    Pending(matches::Pending),
    /// Fire a task for the events that a pause, a filter's error or a quota left unfired
    Replay(matches::Replay),
    /// Discard events that wait to fire a task, or did not fire it
    Cancel(matches::Cancel),
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("what").required(true))]
pub struct Send {
    /// Type of the event, such as shop.order.placed
    #[arg(value_name = "TYPE", group = "what")]
    kind: Option<String>,
    /// The same as TYPE
    #[arg(long = "type", value_name = "TYPE", group = "what", hide = true)]
    kind_flag: Option<String>,
    /// Send the CloudEvents of a JSON, JSON Lines or YAML file, or of standard input (-)
    #[arg(short, long, value_name = "FILE", group = "what", conflicts_with_all = ["data", "id", "source", "subject", "attribute"])]
    file: Option<String>,
    /// Data of the event, which becomes the payload of its runs
    #[arg(long, value_name = "JSON")]
    data: Option<String>,
    /// Id of the event; a second event with the same source and id is a duplicate [default: random]
    #[arg(long)]
    id: Option<String>,
    /// Source of the event
    #[arg(long, default_value = "/cli")]
    source: String,
    /// What the event is about
    #[arg(long)]
    subject: Option<String>,
    /// Set an extension attribute; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = words::pair)]
    attribute: Vec<(String, String)>,
}

#[derive(Debug, Args)]
pub struct Filter {
    /// Only events of this type, which may end in .*
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// Only events of this source
    #[arg(long)]
    source: Option<String>,
    /// How many of the latest events to show
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u16).range(..=1000))]
    limit: u16,
}

impl Event {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        match self {
            Self::Send(send) => send.run(client, output).await,
            Self::Matches(matches) => matches.run(client, output).await,
            Self::Pending(pending) => pending.run(client, output).await,
            Self::Replay(replay) => replay.run(client, output).await,
            Self::Cancel(cancel) => cancel.run(client, output).await,
            Self::List(filter) => {
                let (events, _) = filter.latest(client).await?;
                output.print(&events, |events| {
                    table(&["ACCEPTED", "TYPE", "SOURCE", "ID", "DATA"], events.iter().map(columns))
                })
            }
            Self::Tail(filter) => {
                let (mut events, next) = filter.latest(client).await?;
                events.reverse();
                let mut query = filter.query();
                query.from = Some(next);
                query.wait = Some(limits::CLAIM_WAIT);
                loop {
                    events.iter().try_for_each(|event| output.line(event, |event| columns(event).join("  ")))?;
                    let page = client.list_cloud_events(&query).await?;
                    events = page.items;
                    query.from = Some(page.next);
                }
            }
        }
    }
}

fn columns(event: &CloudEvent) -> Vec<String> {
    let accepted_at = event.attribute(EVENT_ACCEPTED_AT);
    let data = event.data.as_ref().map(|data| excerpt(data.as_str()));
    vec![or_dash(accepted_at), event.kind.clone(), excerpt(&event.source), excerpt(&event.id), or_dash(data)]
}

impl Filter {
    fn query(&self) -> CloudEventQuery {
        let mut query = CloudEventQuery::default();
        query.kind = self.kind.clone();
        query.source = self.source.clone();
        query.limit = Some(limits::PAGE_ITEMS);
        query
    }

    /// Returns the latest events, newest first, and the number of the next one.
    async fn latest(&self, client: &Client) -> Result<(Vec<CloudEvent>, u64), Failure> {
        let mut query = self.query();
        let mut events = Vec::new();
        let mut next = None;
        let limit = usize::from(self.limit);
        query.limit = Some(limit.max(1));
        loop {
            let page = client.list_cloud_events(&query).await?;
            let next = *next.get_or_insert(page.next);
            events.extend(page.items);
            query.page_token = page.next_page_token;
            if events.len() >= limit || query.page_token.is_none() {
                events.truncate(limit);
                return Ok((events, next));
            }
        }
    }
}

impl Send {
    async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let Some(kind) = self.kind.or(self.kind_flag) else {
            return send_file(client, &self.file.unwrap_or_default(), output).await;
        };
        let mut rng = campanile_seam::rng();
        let id = self.id.unwrap_or_else(|| format!("{:016x}{:016x}", rng.next_u64(), rng.next_u64()));
        let attributes = self.subject.map(|subject| ("subject".to_owned(), subject)).into_iter().chain(self.attribute);
        let mut event = attributes
            .fold(CloudEvent::new(kind, self.source, id), |event, (name, value)| event.with_attribute(name, &value));
        event.data = self.data.map(|data| parse_json("--data", &data)).transpose()?;
        event.check()?;
        output.print(&client.send_event(&event).await?, describe)
    }
}

fn describe(result: &EventResult) -> String {
    let id = or_dash(result.id.as_ref());
    match (&result.code, &result.detail) {
        (Some(code), detail) => format!("refused event {id}: {code}: {}\n", detail.as_deref().unwrap_or_default()),
        _ if result.duplicate => format!("event {id} is a duplicate, and fires nothing\n"),
        _ => format!("accepted event {id}; its type has triggers in {}\n", plural(result.matched, "task")),
    }
}

/// Sends a file's events in batches. The cluster judges each, so that a bad one is refused alone.
async fn send_file(client: &Client, file: &str, output: &mut Output) -> Result<(), Failure> {
    let events = read_events(file)?;
    let mut results = Vec::new();
    let mut rest = &events[..];
    let mut sent = Ok(());
    while !rest.is_empty() && sent.is_ok() {
        let sizes = rest.iter().scan(0, |bytes, event| {
            *bytes += event.len() + 1;
            Some(*bytes)
        });
        let count = sizes.take(limits::EVENT_BATCH).take_while(|bytes| *bytes < limits::EVENT_BATCH_BYTES).count();
        let batch;
        (batch, rest) = rest.split_at(count.max(1));
        sent = client.send_events(batch).await.map(|batch| results.extend(batch));
    }
    output.print(&results, |results| results.iter().map(describe).collect())?;
    output.flush()?;
    sent?;
    match results.iter().filter(|result| result.code.is_some()).count() {
        0 => Ok(()),
        refused => Err(Failure::failed(format!("{refused} of {} were refused", plural(results.len() as u64, "event")))),
    }
}

fn read_events(file: &str) -> Result<Vec<Json>, Failure> {
    let text = documents::read_text(file)?;
    let lines: Result<Vec<Json>, _> = text.lines().filter(|line| !line.trim().is_empty()).map(str::parse).collect();
    let documents = match lines {
        Ok(lines) => lines,
        Err(_) => {
            let (documents, failures) = documents::parse_all(file, text, documents::Content::Any);
            failures.into_iter().next().map_or(Ok(()), Err)?;
            documents.iter().filter_map(|document| document.json().as_str().parse().ok()).collect()
        }
    };
    let items = |json: &Json| match Text::from(json).items() {
        Some(items) => items.into_iter().filter_map(|item| item.as_str().parse().ok()).collect(),
        None => vec![json.clone()],
    };
    let events: Vec<Json> = documents.iter().flat_map(items).collect();
    if events.is_empty() {
        return Err(Failure::rejected(Code::InvalidField, "there are no events").at(file));
    }
    Ok(events)
}
