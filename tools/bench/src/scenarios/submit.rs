//! Measures submit throughput and latency. A submit is acknowledged once it is durable on a majority. The tasks are due
//! far ahead, so that nothing fires meanwhile.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;

use super::BenchOptions;
use super::tasks::{BATCH, batch_json, far_future, task_json};
use crate::baselines::etcd::Etcd;
use crate::baselines::redis;
use crate::cluster::ProcessCluster;
use crate::cost::Meter;
use crate::latency::Latencies;
use crate::load::{Endpoint, Load, Submitted};
use crate::report::{Floor, Row};
use crate::{clock, grpc};

/// Never called: the tasks are due in days.
const URL: &str = "http://127.0.0.1:9000/hook";
/// The number of distinct bodies, so that due times differ.
const SINGLE_BODIES: u64 = 4096;
const BATCH_BODIES: u64 = 16;
/// A batch run ends after this many tasks, so that a faster run does not meet a larger store.
const BATCH_TASKS: u64 = 600_000;

/// How long a row is measured.
const FULL_TIME: Duration = Duration::from_secs(8);
const QUICK_TIME: Duration = Duration::from_secs(3);

pub fn single_name(connections: usize) -> String {
    format!("submit_single_{connections}")
}

/// Returns the row name. The headline figure, at 64 connections, has no suffix.
pub fn batch_name(connections: usize) -> String {
    if connections == 64 { "submit_batch".into() } else { format!("submit_batch_{connections}") }
}

/// The row for the cost of authentication and TLS.
pub const SECURED: &str = "secured_submit";
pub const ONE_NODE: &str = "one_node_submit";
pub const GRPC: &str = "grpc_submit";
pub const ETCD: &str = "etcd_submit";
/// How often each side of a comparison is measured.
const TURNS: u32 = 4;

pub async fn single(options: &BenchOptions, connections: usize) -> Result<Vec<Row>> {
    let row = measure_single(options, &options.cluster().await?, single_name(connections), connections).await?;
    Ok(vec![if connections == 64 { row.floor(Floor::AtLeast(10_000.0)) } else { row }])
}

/// Measures single submits on one node, which like Redis has no replica.
pub async fn one_node(options: &BenchOptions) -> Result<Vec<Row>> {
    let row = measure_single(options, &options.one_node().await?, ONE_NODE.into(), 64).await?;
    let comparison = match redis::measure(&options.scratch, QUICK_TIME).await? {
        Some(peer) => format!("{:.2} times the rate of Redis", row.value / peer.value),
        None => "Redis is not installed".into(),
    };
    Ok(vec![row.detail(format!("64 connections; {comparison}"))])
}

async fn measure_single(
    options: &BenchOptions,
    cluster: &ProcessCluster,
    name: String,
    connections: usize,
) -> Result<Row> {
    let meter = Meter::read(cluster).await?;
    let submitted = submit(cluster, connections, options.size(FULL_TIME, QUICK_TIME)).await?;
    let row = Row::new(name, submitted.per_second(), "tasks/s").latencies(&submitted.latencies);
    Ok(row.cost(meter.cost(cluster, submitted.tasks).await?))
}

pub async fn secured(options: &BenchOptions) -> Result<Vec<Row>> {
    let clusters = [options.cluster().await?, options.secured_cluster().await?];
    Ok(vec![compare(options, &clusters, SECURED, "tokens and TLS").await?.floor(Floor::AtLeast(0.85))])
}

/// Compares single submits over gRPC with those over HTTP.
pub async fn over_grpc(options: &BenchOptions) -> Result<Vec<Row>> {
    let plain = options.cluster().await?;
    let other = options.cluster().await?;
    let now = clock::now();
    let nodes = other.endpoints();
    let request = |n| grpc::message(&[(3, task_json(URL, far_future(now, n)).as_bytes())]);
    let requests: Vec<Bytes> = (0..SINGLE_BODIES).map(request).collect();
    let over_grpc = |_, within| {
        let requests = requests.clone();
        let request = move |n| requests[(n % SINGLE_BODIES) as usize].clone();
        grpc::closed_loop(&nodes, "/campanile.v1.Tasks/Create", 64, within, request)
    };
    let [(http, _), (rate, latencies)] = in_turns(options, &plain, over_grpc).await?;
    let detail = format!("{rate:.0} tasks/s over gRPC, {http:.0} over HTTP, measured alternately");
    Ok(vec![Row::new(GRPC, rate / http, "of HTTP").latencies(&latencies).detail(detail).floor(Floor::AtLeast(1.0))])
}

/// Compares single submits with writes of the same bytes to etcd. There is no row if etcd is not installed.
pub async fn beside_etcd(options: &BenchOptions) -> Result<Vec<Row>> {
    let Some(etcd) = Etcd::start(&options.scratch).await? else { return Ok(Vec::new()) };
    let cluster = options.cluster().await?;
    let task = task_json(URL, far_future(clock::now(), 0));
    let write = |turn, within| etcd.write(turn, task.clone(), 64, within);
    let [(rate, latencies), (writes, _)] = in_turns(options, &cluster, write).await?;
    let detail = format!("{rate:.0} tasks/s, {writes:.0} writes/s to three members of etcd, measured alternately");
    Ok(vec![Row::new(ETCD, rate / writes, "of etcd").latencies(&latencies).detail(detail).floor(Floor::AtLeast(2.0))])
}

/// Compares single submits on a plain cluster and on a second with a `feature`.
pub async fn compare(options: &BenchOptions, clusters: &[ProcessCluster; 2], name: &str, feature: &str) -> Result<Row> {
    let with_feature = |_, within| submit(&clusters[1], 64, within);
    let [(plain, _), (rate, latencies)] = in_turns(options, &clusters[0], with_feature).await?;
    let detail = format!("{rate:.0} tasks/s with {feature}, {plain:.0} without, measured alternately");
    Ok(Row::new(name, rate / plain, "of plain").latencies(&latencies).detail(detail))
}

/// Returns the rates and latencies of single submits at 64 connections and of another load, which gets the number and
/// the length of its turn. The two alternate, so that a temporary slowdown of the machine affects both.
async fn in_turns<F: Future<Output = Result<Submitted>>>(
    options: &BenchOptions,
    cluster: &ProcessCluster,
    other: impl Fn(u32, Duration) -> F,
) -> Result<[(f64, Latencies); 2]> {
    let within = options.size(FULL_TIME, QUICK_TIME) / TURNS;
    let mut results: [(f64, Latencies); 2] = Default::default();
    for turn in 0..TURNS {
        let loads = [submit(cluster, 64, within).await?, other(turn, within).await?];
        for (submitted, (rate, latencies)) in loads.iter().zip(&mut results) {
            *rate += submitted.per_second() / f64::from(TURNS);
            latencies.add(&submitted.latencies);
        }
    }
    Ok(results)
}

async fn submit(cluster: &ProcessCluster, connections: usize, within: Duration) -> Result<Submitted> {
    let now = clock::now();
    let bodies: Vec<Bytes> = (0..SINGLE_BODIES).map(|n| task_json(URL, far_future(now, n)).into()).collect();
    let load =
        Load { credentials: cluster.credentials()?, ..Load::closed(Endpoint::Single, connections, u64::MAX, within) };
    load.run(&cluster.endpoints(), move |n| bodies[(n % SINGLE_BODIES) as usize].clone()).await
}

pub async fn batch(options: &BenchOptions, connections: usize) -> Result<Vec<Row>> {
    let now = clock::now();
    let batch = |n| batch_json(URL, (0..BATCH as u64).map(|task| far_future(now, n * BATCH as u64 + task)));
    let bodies: Vec<Bytes> = (0..BATCH_BODIES).map(batch).collect();
    let requests = options.size(BATCH_TASKS, BATCH_TASKS / 4) / BATCH as u64;
    let within = options.size(FULL_TIME, QUICK_TIME);
    let load = Load::closed(Endpoint::Batch, connections, requests, within);
    let cluster = options.cluster().await?;
    let meter = Meter::read(&cluster).await?;
    let submitted = load.run(&cluster.endpoints(), move |n| bodies[(n % BATCH_BODIES) as usize].clone()).await?;
    let detail = format!("{BATCH} tasks per request over {connections} connections; latencies are per request");
    let row = Row::new(batch_name(connections), submitted.per_second(), "tasks/s");
    let row = row.latencies(&submitted.latencies).cost(meter.cost(&cluster, submitted.tasks).await?).detail(detail);
    Ok(vec![if connections == 64 { row.floor(Floor::AtLeast(60_000.0)) } else { row }])
}
