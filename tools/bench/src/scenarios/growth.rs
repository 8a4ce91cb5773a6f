//! Measures the cost of each operation as the number of pending tasks grows from ten thousand to ten million. Every
//! cost except disk space must stay flat, so each operation's last row is its cost at the largest size divided by its
//! cost at the reference size.
//!
//! Writes are reported in CPU time of all nodes, which is more stable than a rate on a shared machine. Reads are
//! reported in milliseconds.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use campanile_client::{Client, TaskQuery};
use campanile_model::Millis;
use tokio::time::sleep;

use super::BenchOptions;
use super::pending::{MAX_GROWTH, fill, largest_rss_mib, restart, settle};
use super::tasks::{far_future, task_json};
use super::{deliver, failover};
use crate::clock;
use crate::cluster::ProcessCluster;
use crate::exposition::Exposition;
use crate::latency::Latencies;
use crate::load::{Endpoint, Load};
use crate::report::{Floor, Row};

/// The operations, and the unit of their cost.
const OPERATIONS: [(&str, &str); 8] = [
    ("submit", "CPU us/task"),
    ("fire", "CPU us/task"),
    ("list", "ms (p50)"),
    ("read", "ms (p50)"),
    ("memory", "MiB"),
    ("start_up", "s (mean)"),
    ("snapshot", "s (p50)"),
    ("failover", "s (p50)"),
];
/// Never called: these tasks are due in days.
const URL: &str = "http://127.0.0.1:9000/hook";
const PER_SECOND: u64 = 1000;
/// The snapshot interval, short enough that the benchmark can wait for snapshots. A node takes one only if something
/// was written.
const SNAPSHOT_INTERVAL: &str = "20s";
const SNAPSHOT_WITHIN: Duration = Duration::from_secs(180);
const WITHIN: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(200);
const START_UPS: u64 = 20;

/// Returns the row name of each operation.
pub fn names() -> Vec<String> {
    OPERATIONS.iter().map(|(operation, _)| name(operation)).collect()
}

fn name(operation: &str) -> String {
    format!("growth_{operation}")
}

pub async fn measure(options: &BenchOptions) -> Result<Vec<Row>> {
    let sizes: &[u64] = options.size(&[10_000, 100_000, 1_000_000, 10_000_000], &[2000, 10_000, 50_000]);
    let reference = sizes[1];
    let mut cluster = options.cluster_with(&["--snapshot-interval", SNAPSHOT_INTERVAL]).await?;
    let mut placed = 0;
    let mut costs: BTreeMap<u64, BTreeMap<&str, Cost>> = BTreeMap::new();
    for size in sizes.iter().copied() {
        fill(&cluster, placed, size).await?;
        placed = size;
        settle(&cluster).await?;
        costs.insert(size, costs_of(options, &mut cluster).await.with_context(|| format!("{size} tasks pending"))?);
    }
    let mut rows = Vec::new();
    for (operation, unit) in OPERATIONS {
        for (size, costs) in &costs {
            let cost = costs.get(operation).with_context(|| format!("{operation} was not measured"))?;
            let row = Row::new(format!("{}_{}k", name(operation), size / 1000), cost.value, unit);
            rows.push(row.latencies(&cost.latencies));
        }
        let of = |size: u64| costs[&size][operation].value;
        let largest = sizes[sizes.len() - 1];
        let row = Row::new(name(operation), of(largest) / of(reference), "times");
        let row = row.detail(format!("cost at {largest} pending tasks divided by cost at {reference}, in {unit}"));
        rows.push(options.floor(row, Floor::AtMost(MAX_GROWTH)));
    }
    Ok(rows)
}

struct Cost {
    value: f64,
    latencies: Latencies,
}

impl From<f64> for Cost {
    fn from(value: f64) -> Self {
        Self { value, latencies: Latencies::default() }
    }
}

impl From<Latencies> for Cost {
    /// Uses the median as the cost.
    fn from(latencies: Latencies) -> Self {
        Self { value: latencies.p50_ms(), latencies }
    }
}

async fn costs_of(options: &BenchOptions, cluster: &mut ProcessCluster) -> Result<BTreeMap<&'static str, Cost>> {
    let submit = submit(options, cluster).await?;
    let fire = fire(options, cluster).await?;
    let snapshot = snapshot(options, cluster).await?;
    // The nodes are idle now: the memory used for submitting and firing was released during the wait for snapshots.
    let memory = largest_rss_mib(cluster)?;
    let list = list(options, cluster).await?;
    let read = read(options, cluster).await?;
    let start_up = start_up(options, cluster).await?;
    let failover = failover(options, cluster).await?;
    Ok(BTreeMap::from([
        ("submit", submit),
        ("fire", fire),
        ("list", list),
        ("read", read),
        ("memory", memory.into()),
        ("start_up", start_up),
        ("snapshot", snapshot),
        ("failover", failover),
    ]))
}

async fn submit(options: &BenchOptions, cluster: &ProcessCluster) -> Result<Cost> {
    let count = options.size(10_000, 1000);
    let now = clock::now();
    let load = Load::closed(Endpoint::Single, 64, count, WITHIN);
    let before = cluster.cpu()?;
    let submitted =
        load.run(&cluster.endpoints(), move |n| -> Bytes { task_json(URL, far_future(now, n)).into() }).await?;
    ensure!(submitted.requests == count, "{count} submits took longer than {} s", WITHIN.as_secs());
    let cpu = cluster.cpu()?.saturating_sub(before);
    Ok(Cost { value: cpu_us(cpu, count), latencies: submitted.latencies })
}

/// Measures the cost from due time to recorded outcome, including delivery.
async fn fire(options: &BenchOptions, cluster: &ProcessCluster) -> Result<Cost> {
    let count = options.size(10_000, 1000);
    let outcome = deliver::fire_on(cluster, count, |n| Millis(n * 1000 / PER_SECOND)).await?;
    Ok(Cost { value: outcome.cost.cpu_us, latencies: outcome.lateness })
}

fn cpu_us(cpu: Duration, count: u64) -> f64 {
    cpu.as_secs_f64() * 1e6 / count as f64
}

/// Measures a follower's next snapshots. It takes several, because the first must read the files that compaction has
/// rewritten since the tasks were submitted.
async fn snapshot(options: &BenchOptions, cluster: &ProcessCluster) -> Result<Cost> {
    let leader = cluster.leader(WITHIN).await?;
    let follower = cluster.ids().into_iter().find(|id| *id != leader).context("the cluster has no follower")?;
    let node = &cluster.node(follower).client;
    let mut took = Latencies::default();
    for _ in 0..options.size(5, 1) {
        let (taken, micros) = snapshots(node).await?;
        let deadline = Instant::now() + SNAPSHOT_WITHIN;
        loop {
            let (taken_now, micros_now) = snapshots(node).await?;
            if taken_now > taken {
                took.record_us(((micros_now - micros) / (taken_now - taken)) as i64);
                break;
            }
            ensure!(Instant::now() < deadline, "no snapshot was taken within {} s", SNAPSHOT_WITHIN.as_secs());
            sleep(POLL).await;
        }
    }
    Ok(Cost { value: took.p50_ms() / 1000.0, latencies: took })
}

async fn snapshots(node: &Client) -> Result<(f64, f64)> {
    let metrics = Exposition::new(node.metrics().await?);
    let value = |name: &str| metrics.value(&format!("campanile_raft_{name}_total"));
    Ok((value("snapshots_taken")?, value("snapshot_micros")?))
}

/// Measures listing consecutive pages of a hundred tasks.
async fn list(options: &BenchOptions, cluster: &ProcessCluster) -> Result<Cost> {
    let client = cluster.client()?;
    let mut took = Latencies::default();
    let mut query = TaskQuery::default();
    for _ in 0..options.size(100, 10) {
        let started = Instant::now();
        let page = client.list_tasks(&query).await?;
        took.record(started.elapsed());
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            break;
        }
    }
    Ok(took.into())
}

/// Measures reading single tasks in an order unrelated to their ids. One node lists the tasks and another reads them,
/// so that the reads are not cached. Both are followers, because a leader reads without a round trip and leadership
/// changes between sizes.
async fn read(options: &BenchOptions, cluster: &ProcessCluster) -> Result<Cost> {
    let leader = cluster.leader(WITHIN).await?;
    let mut followers = cluster.ids().into_iter().filter(|id| *id != leader);
    let mut client = || -> Result<Client> {
        let follower = followers.next().context("the cluster needs two followers")?;
        Ok(Client::new(vec![cluster.node(follower).api.clone()])?)
    };
    let finder = client()?;
    let reader = client()?;
    let now = clock::now();
    let mut took = Latencies::default();
    for n in 0..options.size(30, 3) {
        let query = TaskQuery { due_after: Some(far_future(now, n)), ..TaskQuery::default() };
        for task in finder.list_tasks(&query).await?.items {
            let started = Instant::now();
            reader.get_task(&task.id.to_string()).await?;
            took.record(started.elapsed());
        }
    }
    ensure!(!took.is_empty(), "no task was found to read");
    Ok(took.into())
}

/// Measures how long a follower takes from a kill until it is ready. The first restart also replays the log since the
/// last snapshot. Each restart waits for one of the leader's next two heartbeats, and so takes 0.08, 0.18 or 0.26 s;
/// only the mean of many is meaningful.
async fn start_up(options: &BenchOptions, cluster: &mut ProcessCluster) -> Result<Cost> {
    let mut took = Latencies::default();
    for _ in 0..options.size(START_UPS, 1) {
        took.record(Duration::from_secs_f64(restart(cluster).await?));
    }
    Ok(Cost { value: took.mean_ms() / 1000.0, latencies: took })
}

async fn failover(options: &BenchOptions, cluster: &mut ProcessCluster) -> Result<Cost> {
    let kills = options.size(5, 1);
    let mut takeovers = Latencies::default();
    for n in 1..=kills {
        let (takeover_us, _) = failover::kill_once(cluster).await.with_context(|| format!("kill {n}"))?;
        takeovers.record_us(takeover_us);
    }
    Ok(Cost { value: takeovers.p50_ms() / 1000.0, latencies: takeovers })
}
