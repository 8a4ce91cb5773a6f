//! Benchmarks of events: intake in batches, the delay until a worker has an event's run, and reading from NATS.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use campanile_client::{Client, Condition};
use campanile_model::{BrokerKind, BrokerSpec, Millis, QueueSettings, SourceSpec, SourceStart};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::BenchOptions;
use super::tasks::PAYLOAD;
use super::worker::{BenchWorker, QUEUE};
use crate::baselines::external::{self, free_address};
use crate::cluster::ProcessCluster;
use crate::cost::Meter;
use crate::latency::Latencies;
use crate::load::{Endpoint, Flood, Load};
use crate::report::{Floor, Row};

pub const INTAKE: &str = "event_intake";
pub const FILTERED: &str = "event_intake_filtered";
pub const OTHER_TRIGGERS: &str = "event_intake_other_triggers";
pub const TO_WORKER: &str = "event_to_worker";
pub const NATS: &str = "event_source_nats";

const TASK: &str = "on-order";
const BATCH: u64 = 500;
const TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a cluster with one task for the events, and `others` tasks with triggers for other types.
async fn cluster(options: &BenchOptions, filter: Option<&str>, others: u64) -> Result<ProcessCluster> {
    let cluster = options.cluster().await?;
    let task = |kind: String, filter: Option<&str>| {
        let triggers = [json!({"event": {"type": kind, "if": filter}})];
        json!({"triggers": triggers, "overlap": "allow", "target": {"queue": {"name": QUEUE}}})
    };
    let client = cluster.client()?;
    client.put_queue(QUEUE, &QueueSettings::default()).await?;
    client.put_task(TASK, &serde_json::from_value(task("shop.order".into(), filter))?, Condition::None).await?;
    let batch = others.min(BATCH);
    let lines =
        move |n: u64| (n * batch..(n + 1) * batch).map(move |n| format!("{}\n", task(format!("shop.t{n}"), None)));
    let load = Load::closed(Endpoint::Batch, 4, others / batch, TIMEOUT);
    let created = load.run(&cluster.endpoints(), move |n| lines(n).collect::<String>().into()).await?.tasks;
    ensure!(created == others, "only {created} of {others} tasks were created");
    Ok(cluster)
}

/// Returns events as a batch. Their ids are scattered, as random ones would be.
fn batch(numbers: std::ops::Range<u64>, sent_us: u128) -> Bytes {
    let event = |n: u64| {
        let id = n.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let data = format!(r#"{{"sent":{sent_us},"text":"{PAYLOAD}"}}"#);
        format!(r#"{{"specversion":"1.0","type":"shop.order","source":"/bench","id":"{id:x}","data":{data}}}"#)
    };
    format!("[{}]", numbers.map(event).collect::<Vec<_>>().join(",")).into()
}

async fn wait_for_fires(client: &Client, count: u64) -> Result<()> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let fired = client.get_task(TASK).await?.tally.fired;
        ensure!(fired <= count && Instant::now() < deadline, "{count} events fired {fired} runs");
        if fired == count {
            return Ok(());
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Measures the events per second, from the first request until every event has fired.
async fn intake_rate(options: &BenchOptions, name: &str, filter: Option<&str>, others: u64) -> Result<Row> {
    // With a filter, more could exceed the limit of the backlog.
    let count = options.size(100_000, 10_000);
    let cluster = cluster(options, filter, others).await?;
    let meter = Meter::read(&cluster).await?;
    let load = Load::closed(Endpoint::Events, 4, count / BATCH, TIMEOUT);
    let started = Instant::now();
    load.run(&cluster.endpoints(), |n| batch(n * BATCH..(n + 1) * BATCH, 0)).await?;
    wait_for_fires(&cluster.client()?, count).await?;
    let row = Row::new(name, count as f64 / started.elapsed().as_secs_f64(), "events/s");
    Ok(row.cost(meter.cost(&cluster, count).await?))
}

pub async fn intake(options: &BenchOptions) -> Result<Vec<Row>> {
    let few = 10;
    let many = options.size(100_000, 5000);
    let plain = intake_rate(options, INTAKE, None, few).await?;
    let crowded = intake_rate(options, INTAKE, None, many).await?;
    let filtered = intake_rate(options, FILTERED, Some("event.data.sent >= 0"), few).await?;
    let detail = format!("batches of {BATCH} on 4 connections, until each event has fired one task");
    let ratio = Row::new(OTHER_TRIGGERS, crowded.value / plain.value, "times");
    Ok(vec![
        options.floor(plain.detail(detail), Floor::AtLeast(20_000.0)),
        filtered.detail("the same with an `if` in the trigger"),
        options.floor(
            ratio.detail(format!("rate with {many} triggers of other types and with {few}")),
            Floor::AtLeast(0.9),
        ),
    ])
}

/// Measures the time from sending an event until a waiting worker has its run.
pub async fn to_worker(options: &BenchOptions) -> Result<Vec<Row>> {
    const WORKERS: usize = 100;
    const PER_SECOND: u64 = 500;
    let count = PER_SECOND * options.size(20, 3);
    let cluster = cluster(options, None, 10).await?;
    let left = Arc::new(AtomicU64::new(count));
    let nodes = cluster.endpoints();
    let started = Instant::now();
    let mut work = JoinSet::new();
    for number in 0..WORKERS {
        let mut worker = BenchWorker::connect(&nodes, number).await?;
        let left = left.clone();
        work.spawn(async move {
            let mut took = Latencies::default();
            while left.load(Ordering::Relaxed) > 0 {
                let runs = worker.claim(1, Millis(2000)).await?;
                let Some(payload) = runs.first().and_then(|run| run.payload.as_ref()) else { continue };
                let sent = serde_json::from_str::<serde_json::Value>(payload.as_str())?["sent"].as_u64();
                took.record(started.elapsed() - Duration::from_micros(sent.context("a payload has no time")?));
                worker.complete(&runs).await?;
                left.fetch_sub(1, Ordering::Relaxed);
            }
            Ok::<_, anyhow::Error>(took)
        });
    }
    let flood = Some(Flood { per_second: PER_SECOND as f64 });
    let load = Load { flood, ..Load::closed(Endpoint::Events, 64, count, TIMEOUT) };
    let sent = load.run(&nodes, move |n| batch(n..n + 1, started.elapsed().as_micros())).await?.requests;
    ensure!(sent == count, "only {sent} of {count} events were accepted");
    let mut latencies = Latencies::default();
    while let Some(ended) = work.join_next().await {
        latencies.add(&ended??);
    }
    let detail = format!("{count} single events at {PER_SECOND} a second, {WORKERS} waiting workers");
    let row = Row::new(TO_WORKER, latencies.p99_ms(), "ms (p99)").latencies(&latencies).detail(detail);
    Ok(vec![options.floor(row, Floor::AtMost(20.0))])
}

/// Measures how fast a source reads a full stream. Has no row if `nats-server` is not installed.
pub async fn nats(options: &BenchOptions) -> Result<Vec<Row>> {
    let directory = tempfile::Builder::new().prefix("campanile-").tempdir_in(&options.scratch)?;
    let count = options.size(100_000, 10_000);
    let address = free_address()?;
    let mut command = Command::new("nats-server");
    command.args(["-js", "-a", "127.0.0.1", "-p", &address.port().to_string(), "-sd"]).arg(directory.path());
    let Some(_server) = external::start(command, address).await? else { return Ok(Vec::new()) };
    fill_stream(address, count).await?;
    let cluster = cluster(options, None, 10).await?;
    let client = cluster.client()?;
    let mut source = SourceSpec::new("bus", "orders");
    source.start = SourceStart::Earliest;
    source.kind = Some("shop.order".into());
    client.put_broker("bus", &BrokerSpec::new(BrokerKind::Nats, format!("nats://{address}"))).await?;
    let meter = Meter::read(&cluster).await?;
    let started = Instant::now();
    client.put_source("orders", &source).await?;
    wait_for_fires(&client, count).await?;
    let row = Row::new(NATS, count as f64 / started.elapsed().as_secs_f64(), "messages/s");
    let row = row.cost(meter.cost(&cluster, count).await?);
    Ok(vec![
        options.floor(row.detail(format!("{count} stored messages, each firing one task")), Floor::AtLeast(10_000.0)),
    ])
}

/// Creates a JetStream stream with `count` messages, in the text protocol of NATS.
async fn fill_stream(address: SocketAddr, count: u64) -> Result<()> {
    let publish = |subject: &str, body: &str| format!("PUB {subject} reply {}\r\n{body}\r\n", body.len());
    let create = publish("$JS.API.STREAM.CREATE.bench", r#"{"name":"bench","subjects":["orders"]}"#);
    let start = format!("CONNECT {{\"verbose\":false}}\r\nSUB reply 1\r\n{create}");
    let messages = publish("orders", &format!("\"{PAYLOAD}\"")).repeat(BATCH as usize);
    let mut connection = BufReader::new(TcpStream::connect(address).await?);
    for (requests, mut replies) in [(&start, 1)].into_iter().chain((0..count / BATCH).map(|_| (&messages, BATCH))) {
        connection.write_all(requests.as_bytes()).await?;
        while replies > 0 {
            let mut line = String::new();
            let read = connection.read_line(&mut line).await?;
            ensure!(read > 0 && !line.contains("\"error\"") && !line.starts_with("-ERR"), "NATS answered {line:?}");
            replies -= u64::from(line.starts_with('{'));
        }
    }
    Ok(())
}
