//! The `source` command: subscriptions that read events from brokers.

use campanile_client::Client;
use campanile_model::api::{KeptMessageView, MessageSelection, SourceView};
use campanile_model::{RejectedMessage, SourceGap, SourcePartition, SourceSeek, SourceSpec, SourceStart};
use clap::{Args, Subcommand};

use super::failure::Failure;
use super::matches::settle;
use super::output::{Output, excerpt, json_name, key_values, or_dash, pairs, table};
use super::words::{self, plural, words};

#[derive(Debug, Subcommand)]
pub enum Source {
    /// Create a source, or replace all of it
    #[command(visible_alias = "set", aliases = ["create", "add"])]
    Put(Box<Put>),
    /// Show a source with its position, its lag and its latest rejected messages
    #[command(visible_alias = "show")]
    Get(Name),
    /// List sources
    List,
    /// Stop reading, and keep the position
    Pause(Name),
    /// Read on from the position
    Resume(Name),
    /// Go on reading at another place in a stream or a Kafka topic
    Seek(Seek),
    /// List the rejected messages that a source keeps
    Rejected(Name),
    /// Read the rejected messages again, with the source's current definition
    Replay(Selection),
    /// Discard the rejected messages
    Purge(Selection),
    /// Delete a source with its position and the rejected messages that it keeps
    Delete(Name),
}

#[derive(Debug, Args)]
pub struct Name {
    #[arg(value_name = "NAME")]
    name: String,
}

#[derive(Debug, Args)]
pub struct Selection {
    #[arg(value_name = "NAME")]
    name: String,
    /// Only the message with this id
    #[arg(long)]
    id: Option<String>,
}

#[derive(Debug, Args)]
pub struct Seek {
    #[arg(value_name = "NAME")]
    name: String,
    /// earliest, latest, the offset or sequence number of the next message, or an RFC 3339 time
    #[arg(long, value_name = "PLACE", value_parser = place)]
    to: SourceSeek,
    /// For Kafka: only this partition
    #[arg(long, value_name = "NUMBER")]
    partition: Option<u32>,
}

fn place(text: &str) -> Result<SourceSeek, String> {
    let mut seek = SourceSeek::default();
    seek.to = serde_json::from_value(text.into()).ok();
    seek.next = text.parse().ok();
    if seek.to.is_none() && seek.next.is_none() {
        seek.time =
            Some(text.parse().map_err(|_| "write earliest, latest, a number, or a time such as 2026-12-01T09:00:00Z")?);
    }
    Ok(seek)
}

#[derive(Debug, Args)]
pub struct Put {
    #[arg(value_name = "NAME")]
    name: String,
    /// Broker to read from
    #[arg(long, value_name = "NAME")]
    broker: String,
    /// NATS subject, Kafka topic, AMQP queue or MQTT topic filter
    #[arg(long)]
    topic: String,
    /// Type of the events that are made from messages that are not CloudEvents
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// For NATS: stream to read; a mirror needs it, and so does a subject that several streams store
    #[arg(long, value_name = "NAME")]
    stream: Option<String>,
    /// Where to begin in a stream or a Kafka topic; required to move a source to another broker [default: earliest]
    #[arg(long, value_name = "PLACE", value_parser = words::<SourceStart>(&["earliest", "latest"]))]
    start: Option<SourceStart>,
    /// Media type of messages that declare none, such as text/plain [default: JSON]
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    /// Label the source; repeatable
    #[arg(long, value_name = "KEY=VALUE", value_parser = words::pair)]
    label: Vec<(String, String)>,
}

impl Source {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let is_pause = matches!(self, Self::Pause(_));
        let is_replay = matches!(self, Self::Replay(_));
        match self {
            Self::Put(put) => {
                let mut spec = SourceSpec::new(put.broker, put.topic);
                spec.kind = put.kind;
                spec.start = put.start.unwrap_or_default();
                spec.content_type = put.content_type;
                spec.stream = put.stream;
                spec.labels.extend(put.label);
                let written = match put.start {
                    Some(_) => client.put_source(&put.name, &spec).await?,
                    None => client.put_source_without_start(&put.name, &spec).await?,
                };
                output.written("source", &written)
            }
            Self::Get(Name { name }) => output.print(&client.get_source(&name).await?, describe),
            Self::List => output.print(client.list_sources().await?.as_slice(), describe_all),
            Self::Pause(Name { name }) | Self::Resume(Name { name }) => {
                let mut spec = client.get_source(&name).await?.spec;
                spec.paused = is_pause;
                let done = if is_pause { "paused" } else { "resumed" };
                output.print(&client.put_source(&name, &spec).await?, |_| format!("{done} source {name}"))
            }
            Self::Seek(Seek { name, mut to, partition }) => {
                to.partition = partition;
                output.written("source", &client.seek_source(&name, &to).await?)
            }
            Self::Rejected(Name { name }) => {
                let mut page = client.list_rejected(&name, None).await?;
                while let Some(token) = page.next_page_token.take() {
                    let next = client.list_rejected(&name, Some(&token)).await?;
                    page.items.extend(next.items);
                    page.next_page_token = next.next_page_token;
                }
                output.print(page.items.as_slice(), describe_kept)
            }
            Self::Replay(Selection { name, id }) | Self::Purge(Selection { name, id }) => {
                let page = async |token| {
                    let mut selection = MessageSelection::default();
                    selection.id = id.clone();
                    selection.page_token = token;
                    match is_replay {
                        true => client.replay_rejected(&name, &selection).await,
                        false => client.purge_rejected(&name, &selection).await,
                    }
                };
                settle(output, if is_replay { "replayed" } else { "purged" }, "message", page).await
            }
            Self::Delete(Name { name }) => {
                let kept = client.get_source(&name).await.map_or(0, |source| source.kept);
                client.delete_source(&name).await?;
                if kept > 0 {
                    output.note(&format!("warning: this discarded {}", plural(kept, "rejected message")));
                }
                output.note(&format!("deleted source {name}"));
                Ok(())
            }
        }
    }
}

fn describe(source: &SourceView) -> String {
    let spec = &source.spec;
    let partition = |SourcePartition { id, next, lag }: &SourcePartition| format!("{id}: next {next}, lag {lag}");
    let mut text = key_values(vec![
        ("name", source.name.clone()),
        ("state", json_name(source.state)),
        ("error", source.error.clone().unwrap_or_default()),
        ("failing since", source.failing_since.map(|at| at.to_string()).unwrap_or_default()),
        ("warning", source.warning.clone().unwrap_or_default()),
        ("broker", spec.broker.clone()),
        ("topic", spec.topic.clone()),
        ("stream", spec.stream.clone().unwrap_or_default()),
        ("type", spec.kind.clone().unwrap_or_default()),
        ("content type", spec.content_type.clone().unwrap_or_default()),
        ("start", json_name(spec.start)),
        ("node", source.node.to_string()),
        ("partitions", source.partitions.iter().map(partition).collect::<Vec<_>>().join("\n")),
        (
            "messages",
            format!("{} accepted, {} duplicates, {} rejected", source.accepted, source.duplicates, source.rejected),
        ),
        ("kept", if source.kept > 0 { plural(source.kept, "rejected message") } else { String::new() }),
        (
            "lost",
            if source.gap_count > 0 {
                format!("{} counted in {}", plural(source.lost, "message"), plural(source.gap_count, "gap"))
            } else {
                String::new()
            },
        ),
        ("seek", if source.seeks.is_empty() { "" } else { "waits for the next connection" }.to_owned()),
        ("labels", pairs(&spec.labels, "=")),
    ]);
    if !source.gaps.is_empty() {
        let row = |SourceGap { at, messages, detail, .. }: &SourceGap| {
            vec![at.to_string(), or_dash(*messages), detail.clone()]
        };
        text += &format!("\n{}", table(&["GAP", "MESSAGES", "DETAIL"], source.gaps.iter().map(row)));
    }
    text + &describe_rejects(["REJECTED", "MESSAGE"], &source.rejects)
}

/// Returns a table of a source's or a hook's latest rejections after an empty line, or nothing.
pub fn describe_rejects([when, what]: [&str; 2], rejects: &[RejectedMessage]) -> String {
    let row = |RejectedMessage { id, at, code, detail }: &RejectedMessage| {
        vec![at.to_string(), excerpt(id), code.clone(), detail.clone()]
    };
    if rejects.is_empty() {
        String::new()
    } else {
        format!("\n{}", table(&[when, what, "CODE", "DETAIL"], rejects.iter().map(row)))
    }
}

fn describe_kept(messages: &[KeptMessageView]) -> String {
    let row = |kept: &KeptMessageView| {
        vec![kept.at.to_string(), kept.id.clone(), excerpt(&kept.detail), or_dash(kept.body.as_deref().map(excerpt))]
    };
    table(&["REJECTED", "MESSAGE", "DETAIL", "BODY"], messages.iter().map(row))
}

fn describe_all(sources: &[SourceView]) -> String {
    let row = |source: &SourceView| {
        let names =
            [source.name.clone(), source.spec.broker.clone(), source.spec.topic.clone(), json_name(source.state)];
        let counts = [source.node.0, source.lag(), source.accepted, source.rejected].map(|count| count.to_string());
        names.into_iter().chain(counts).chain([or_dash(source.error.as_deref().map(excerpt))]).collect()
    };
    table(
        &["NAME", "BROKER", "TOPIC", "STATE", "NODE", "LAG", "ACCEPTED", "REJECTED", "ERROR"],
        sources.iter().map(row),
    )
}
