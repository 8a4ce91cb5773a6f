//! Measures work placement: how fast a node runs commands, and what happens to deliveries when a node fails or joins.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use campanile_model::{Millis, NodeId, Timestamp};
use rustix::process::Pid;
use tokio::time::sleep;

use super::neighbours::steady;
use super::tasks::{BATCH, submit_due};
use super::{BenchOptions, raise_file_limit};
use crate::check::{check_history, redelivered_runs};
use crate::clock;
use crate::cluster::{ClusterOptions, ProcessCluster};
use crate::committed::{self, RunDetail};
use crate::cost::Meter;
use crate::latency::Latencies;
use crate::load::{Endpoint, Load};
use crate::receiver::{Behaviour, Receiver};
use crate::report::{Floor, Row};
use crate::settle;

pub const COMMANDS: &str = "exec_rate";
pub const COMMANDS_BESIDE: &str = "exec_rate_lateness";
pub const MOVE: &str = "shard_move";
pub const REBALANCE: &str = "rebalance";
pub const REBALANCE_NODES: &str = "rebalance_nodes";

const SETTLE: Duration = Duration::from_secs(120);
const READY: Duration = Duration::from_secs(30);

/// Measures how fast one node runs `/bin/true`, and how that delays its webhooks.
pub async fn commands(options: &BenchOptions) -> Result<Vec<Row>> {
    let (count, seconds) = options.size((20_000, 10), (2_000, 3));
    let serve_args = vec!["--exec-allow=/bin/true".to_owned()];
    let scratch = options.scratch.clone();
    let single_node = ClusterOptions { nodes: 1, scratch, serve_args, ..ClusterOptions::new(&options.binary) };
    let cluster = ProcessCluster::start(single_node).await?;
    let idle = steady(&cluster, Duration::from_secs(3), seconds).await?;
    // Warm up: the first commands create resources that later ones share.
    run_commands(&cluster, BATCH as u64).await?;
    let before = Leftovers::of(&cluster)?;
    let meter = Meter::read(&cluster).await?;
    let took = run_commands(&cluster, count).await?;
    let cost = meter.cost(&cluster, count).await?;
    let after = Leftovers::of(&cluster)?;
    ensure!(after.zombies == 0, "{} commands were left as zombie processes", after.zombies);
    ensure!(after.files <= before.files + 8, "open files grew from {} to {}", before.files, after.files);
    let (flood, loaded) =
        tokio::join!(run_commands(&cluster, count), steady(&cluster, Duration::from_secs(1), seconds));
    flood?;
    let loaded = loaded?;
    let rate = Row::new(COMMANDS, count as f64 / took.as_secs_f64(), "commands/s").cost(cost);
    let rate =
        rate.detail(format!("{count} runs of /bin/true on one node, from the first request until the last run ended"));
    let late = Row::new(COMMANDS_BESIDE, loaded.p99_ms() / idle.p99_ms(), "times alone (p99)").latencies(&loaded);
    let late = late.detail(format!("webhook lateness while commands run; alone {:.1} ms (p99)", idle.p99_ms()));
    Ok(vec![options.floor(rate, Floor::AtLeast(200.0)), options.floor(late, Floor::AtMost(2.0))])
}

async fn run_commands(cluster: &ProcessCluster, count: u64) -> Result<Duration> {
    let batch = BATCH as u64;
    let line = "{\"schedules\":[{\"delay\":\"0s\"}],\"target\":{\"exec\":{\"argv\":[\"/bin/true\"]}}}\n";
    let begun = Instant::now();
    let load = Load::closed(Endpoint::Batch, 2, count / batch, SETTLE);
    let submitted = load.run(&cluster.endpoints(), move |_| line.repeat(BATCH).into()).await?;
    ensure!(submitted.tasks == count, "only {} of {count} tasks were created", submitted.tasks);
    // Tasks that are due immediately may not have fired yet.
    sleep(Duration::from_millis(100)).await;
    settle::runs_ended(cluster, SETTLE).await?;
    Ok(begun.elapsed())
}

/// Resources that commands could leak in a node and its descendants.
struct Leftovers {
    files: usize,
    zombies: usize,
}

impl Leftovers {
    fn of(cluster: &ProcessCluster) -> Result<Self> {
        let mut processes: Vec<Pid> = Vec::new();
        for id in cluster.ids() {
            let pid = cluster.node(id).pid().and_then(|pid| Pid::from_raw(pid.cast_signed()));
            processes.push(pid.with_context(|| format!("node {id} is not running"))?);
        }
        let mut files = 0;
        let mut zombies = 0;
        let mut next = 0;
        while let Some(pid) = processes.get(next).copied() {
            next += 1;
            let proc = format!("/proc/{}", pid.as_raw_nonzero());
            files += std::fs::read_dir(format!("{proc}/fd")).map_or(0, Iterator::count);
            let state = std::fs::read_to_string(format!("{proc}/stat")).unwrap_or_default();
            zombies += usize::from(state.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('Z')));
            for thread in std::fs::read_dir(format!("{proc}/task")).into_iter().flatten().flatten() {
                let children = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
                processes.extend(children.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().ok()?)));
            }
        }
        Ok(Self { files, zombies })
    }
}

/// Kills one of three nodes while it has deliveries in flight, and measures how much they are delayed.
pub async fn shard_move(options: &BenchOptions) -> Result<Vec<Row>> {
    let count = options.size(10_000, 2_000);
    // Allow all deliveries at once. Otherwise two nodes would have fewer connections than three, and that queueing
    // would distort the result.
    raise_file_limit()?;
    let all = ["--http-connections", "--http-connections-per-host"].map(|bound| format!("{bound}={count}"));
    let mut cluster = options.cluster_with(&all.each_ref().map(String::as_str)).await?;
    let baseline = slow_burst(&mut cluster, count, false).await?;
    let killed = slow_burst(&mut cluster, count, true).await?;
    let delayed = (killed.max_ms() - baseline.max_ms()).max(0.0) / 1000.0;
    let row = Row::new(MOVE, delayed, "s later, at most").latencies(&killed);
    let row =
        row.detail(format!("{count} in flight, none lost; without a kill {:.1} s at most", baseline.max_ms() / 1000.0));
    // A node's lease is 1.5 s.
    Ok(vec![options.floor(row, Floor::AtMost(2.5))])
}

/// Sends a burst to a slow receiver, optionally killing a follower. Returns the lateness of each run's last attempt.
async fn slow_burst(cluster: &mut ProcessCluster, count: usize, kill: bool) -> Result<Latencies> {
    let receiver = Receiver::start()?;
    receiver.set_behaviour(Behaviour { delay: Duration::from_secs(1), ..Behaviour::default() });
    let ahead = Duration::from_secs(5);
    let due = clock::now().saturating_add(ahead.into());
    let placed = submit_due(cluster, &receiver.url(), vec![due; count], ahead).await?;
    sleep(due.since(clock::now()).to_std() + Duration::from_millis(700)).await;
    let leader = cluster.leader(READY).await?;
    let victim = cluster.ids().into_iter().find(|id| *id != leader).filter(|_| kill);
    if let Some(victim) = victim {
        cluster.kill9(victim)?;
    }
    receiver.wait_occurrences(placed.tasks.len(), SETTLE).await;
    settle::runs_ended(cluster, SETTLE).await?;
    let received = receiver.received();
    let detail = RunDetail::Only(redelivered_runs(&received));
    let committed = committed::read(&cluster.client()?, &placed.tasks, &detail).await?;
    let verdict = check_history(&placed.expected, &committed, &received);
    ensure!(verdict.passed(), "guarantees violated:\n{verdict}");
    // Only the last attempt of each run has a committed outcome.
    let mut last = std::collections::BTreeMap::new();
    for delivery in &received.deliveries {
        last.insert(delivery.run, delivery.lateness_us());
    }
    let mut delays = Latencies::default();
    last.into_values().for_each(|late| delays.record_us(late));
    if let Some(victim) = victim {
        cluster.restart(victim, READY).await?;
    }
    Ok(delays)
}

/// Measures lateness while a fourth node joins under a high delivery rate.
pub async fn rebalance(options: &BenchOptions) -> Result<Vec<Row>> {
    let (per_second, seconds) = options.size((5_000, 20), (500, 5));
    let mut cluster = options.cluster().await?;
    let before = paced(&cluster, per_second, seconds).await?;
    let joining = cluster.spawn_joining()?;
    let (added, loaded) = {
        let deliveries = paced(&cluster, per_second, seconds);
        let client = cluster.client()?;
        let node = campanile_model::api::AddNode { id: joining, peer: cluster.node(joining).peer.clone(), votes: true };
        let join = async {
            sleep(ahead(per_second * seconds) + Duration::from_secs(1)).await;
            client.add_node(&node).await
        };
        tokio::join!(join, deliveries)
    };
    added.context("adding a node")?;
    let loaded = loaded?;
    let shards = wait_for_shards(&cluster, joining).await?;
    let row = Row::new(REBALANCE, loaded.p99_ms() / before.p99_ms(), "times before (p99)").latencies(&loaded);
    let row = row.detail(format!(
        "{per_second} deliveries a second; the fourth node has {shards} of 256 shards; before {:.1} ms (p99)",
        before.p99_ms()
    ));
    Ok(vec![options.floor(row, Floor::AtMost(3.0))])
}

/// Measures how the delivery rate scales from two nodes to five (three of them learners), with a slow receiver and few
/// connections on each node.
pub async fn rebalance_nodes(options: &BenchOptions) -> Result<Vec<Row>> {
    let count = options.size(10_000, 2_000);
    let serve_args = vec!["--http-connections-per-host=50".to_owned()];
    let scratch = options.scratch.clone();
    let two = ClusterOptions { nodes: 2, scratch, serve_args, ..ClusterOptions::new(&options.binary) };
    let mut cluster = ProcessCluster::start(two).await?;
    let mut rates = vec![slow_rate(&cluster, count).await?];
    for nodes in 3..=5 {
        let id = cluster.spawn_joining()?;
        let learner = campanile_model::api::AddNode { id, peer: cluster.node(id).peer.clone(), votes: false };
        cluster.client()?.add_node(&learner).await.context("adding a node")?;
        wait_for_even_shards(&cluster, nodes).await?;
        rates.push(slow_rate(&cluster, count).await?);
    }
    let row = Row::new(REBALANCE_NODES, rates[3] / rates[0], "times as many by five nodes as by two");
    let rates: Vec<String> = rates.iter().map(|rate| format!("{rate:.0}")).collect();
    let row = row.detail(format!("deliveries/s of 2 to 5 nodes to a receiver that takes 0.2 s: {}", rates.join(", ")));
    Ok(vec![options.floor(row, Floor::AtLeast(2.0))])
}

/// Measures deliveries per second for a burst to a slow receiver.
async fn slow_rate(cluster: &ProcessCluster, count: usize) -> Result<f64> {
    let receiver = Receiver::start()?;
    receiver.set_behaviour(Behaviour { delay: Duration::from_millis(200), ..Behaviour::default() });
    let ahead = Duration::from_secs(3);
    let due = clock::now().saturating_add(ahead.into());
    let placed = submit_due(cluster, &receiver.url(), vec![due; count], ahead).await?;
    ensure!(receiver.wait_occurrences(placed.tasks.len(), SETTLE).await, "some due occurrences were not delivered");
    settle::runs_ended(cluster, SETTLE).await?;
    let last_us = receiver.received().deliveries.iter().map(|delivery| delivery.lateness_us()).max();
    Ok(count as f64 * 1e6 / last_us.unwrap_or(1).max(1) as f64)
}

/// Waits until the shards are spread evenly over `nodes` nodes.
async fn wait_for_even_shards(cluster: &ProcessCluster, nodes: usize) -> Result<()> {
    let deadline = Instant::now() + READY;
    let expected = 256 / nodes as u32;
    loop {
        let view = cluster.leader_view(READY).await?;
        let counts: Vec<u32> = view.nodes.iter().map(|node| node.shards).collect();
        if counts.len() == nodes && counts.iter().all(|shards| shards.abs_diff(expected) <= 1) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "shards are not spread evenly over {nodes} nodes: {counts:?}");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until the fourth node owns a quarter of the shards, and returns their number.
async fn wait_for_shards(cluster: &ProcessCluster, id: NodeId) -> Result<u32> {
    let deadline = Instant::now() + READY;
    loop {
        let view = cluster.leader_view(READY).await?;
        let shards = view.nodes.iter().find(|node| node.id == id).map_or(0, |node| node.shards);
        if shards == 64 {
            return Ok(shards);
        }
        ensure!(Instant::now() < deadline, "node {id} has {shards} shards, expected 64");
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the time allowed for submitting `count` tasks before the first is due.
fn ahead(count: u64) -> Duration {
    Duration::from_secs(3 + count / 3000)
}

/// Measures the lateness of deliveries at a steady rate.
async fn paced(cluster: &ProcessCluster, per_second: u64, seconds: u64) -> Result<Latencies> {
    let receiver = Receiver::start()?;
    let count = per_second * seconds;
    let ahead = ahead(per_second * seconds);
    let start = clock::now().saturating_add(ahead.into());
    let times: Vec<Timestamp> = (0..count).map(|n| start.saturating_add(Millis(n * 1000 / per_second))).collect();
    let placed = submit_due(cluster, &receiver.url(), times, ahead).await?;
    let within = ahead + Duration::from_secs(seconds) + SETTLE;
    ensure!(receiver.wait_occurrences(placed.tasks.len(), within).await, "some due occurrences were not delivered");
    let mut lateness = Latencies::default();
    receiver.received().deliveries.iter().for_each(|delivery| lateness.record_us(delivery.lateness_us()));
    Ok(lateness)
}
