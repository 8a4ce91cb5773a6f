//! The `source` command: subscriptions that read events from brokers.

use campanile_client::Client;
use campanile_model::api::SourceView;
use campanile_model::{RejectedMessage, SourcePartition, SourceSpec, SourceStart};
use clap::{Args, Subcommand};

use super::failure::Failure;
use super::output::{Output, excerpt, json_name, key_values, or_dash, pairs, table};
use super::words::{self, words};

#[derive(Debug, Subcommand)]
pub enum Source {
    /// Create a source, or replace all of it; it keeps its position unless its broker or topic changes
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
    /// Delete a source and its position
    Delete(Name),
}

#[derive(Debug, Args)]
pub struct Name {
    #[arg(value_name = "NAME")]
    name: String,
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
    /// Where to begin in a NATS stream or a Kafka topic
    #[arg(long, value_name = "PLACE", default_value = "earliest", value_parser = words::<SourceStart>(&["earliest", "latest"]))]
    start: SourceStart,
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
        match self {
            Self::Put(put) => {
                let mut spec = SourceSpec::new(put.broker, put.topic);
                (spec.kind, spec.start, spec.content_type) = (put.kind, put.start, put.content_type);
                spec.labels.extend(put.label);
                output.written("source", &client.put_source(&put.name, &spec).await?)
            }
            Self::Get(Name { name }) => output.print(&client.get_source(&name).await?, describe),
            Self::List => output.print(client.list_sources().await?.as_slice(), describe_all),
            Self::Pause(Name { name }) | Self::Resume(Name { name }) => {
                let mut spec = client.get_source(&name).await?.spec;
                spec.paused = is_pause;
                let done = if is_pause { "paused" } else { "resumed" };
                output.print(&client.put_source(&name, &spec).await?, |_| format!("{done} source {name}"))
            }
            Self::Delete(Name { name }) => {
                client.delete_source(&name).await?;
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
        ("broker", spec.broker.clone()),
        ("topic", spec.topic.clone()),
        ("type", spec.kind.clone().unwrap_or_default()),
        ("content type", spec.content_type.clone().unwrap_or_default()),
        ("start", json_name(spec.start)),
        ("node", source.node.to_string()),
        ("partitions", source.partitions.iter().map(partition).collect::<Vec<_>>().join("\n")),
        (
            "messages",
            format!("{} accepted, {} duplicates, {} rejected", source.accepted, source.duplicates, source.rejected),
        ),
        ("labels", pairs(&spec.labels, "=")),
    ]);
    if !source.rejects.is_empty() {
        let row = |RejectedMessage { id, at, code, detail }: &RejectedMessage| {
            vec![at.to_string(), excerpt(id), code.clone(), excerpt(detail)]
        };
        text += &format!("\n{}", table(&["REJECTED", "MESSAGE", "CODE", "DETAIL"], source.rejects.iter().map(row)));
    }
    text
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
