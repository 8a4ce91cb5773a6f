//! Measures submit throughput and latency. A submit is acknowledged once it is durable on a majority. The tasks are due
//! far ahead, so that nothing fires meanwhile.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;

use super::BenchOptions;
use super::tasks::{BATCH, batch_json, far_future, task_json};
use crate::clock;
use crate::cluster::ProcessCluster;
use crate::latency::Latencies;
use crate::load::{Endpoint, Load, Submitted};
use crate::report::{Floor, Row};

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

pub async fn single(options: &BenchOptions, connections: usize) -> Result<Vec<Row>> {
    let submitted = submit(&options.cluster().await?, connections, options.size(FULL_TIME, QUICK_TIME)).await?;
    let row = Row::new(single_name(connections), submitted.per_second(), "tasks/s").latencies(&submitted.latencies);
    Ok(vec![if connections == 64 { row.floor(Floor::AtLeast(10_000.0)) } else { row }])
}

pub async fn secured(options: &BenchOptions) -> Result<Vec<Row>> {
    let clusters = [options.cluster().await?, options.secured_cluster().await?];
    Ok(vec![compare(options, &clusters, SECURED, "tokens and TLS").await?.floor(Floor::AtLeast(0.85))])
}

/// Compares single submits at 64 connections on a plain cluster and on a second with a `feature`. The two alternate, so
/// that a temporary slowdown of the machine affects both.
pub async fn compare(options: &BenchOptions, clusters: &[ProcessCluster; 2], name: &str, feature: &str) -> Result<Row> {
    const TURNS: u32 = 4;
    let mut results: [(f64, Latencies); 2] = Default::default();
    for _ in 0..TURNS {
        for (cluster, (rate, latencies)) in clusters.iter().zip(&mut results) {
            let submitted = submit(cluster, 64, options.size(FULL_TIME, QUICK_TIME) / TURNS).await?;
            *rate += submitted.per_second() / f64::from(TURNS);
            latencies.add(&submitted.latencies);
        }
    }
    let [(plain, _), (rate, latencies)] = results;
    let detail = format!("{rate:.0} tasks/s with {feature}, {plain:.0} without, measured alternately");
    Ok(Row::new(name, rate / plain, "of plain").latencies(&latencies).detail(detail))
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
    let submitted = load.run(&cluster.endpoints(), move |n| bodies[(n % BATCH_BODIES) as usize].clone()).await?;
    let detail = format!("{BATCH} tasks per request over {connections} connections; latencies are per request");
    let row = Row::new(batch_name(connections), submitted.per_second(), "tasks/s");
    let row = row.latencies(&submitted.latencies).detail(detail);
    Ok(vec![if connections == 64 { row.floor(Floor::AtLeast(60_000.0)) } else { row }])
}
