//! Measures how fast fires are committed and applied on all nodes, and how late. Delivery is kept out of the
//! measurement: the receiver never responds, and each node may open only one connection to it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use campanile_client::Client;
use campanile_model::{Millis, Timestamp, limits};
use tokio::time::sleep;

use super::BenchOptions;
use super::tasks::{BATCH, batch_json, repeating_json, task_json};
use crate::clock;
use crate::cluster::{ClusterOptions, ProcessCluster};
use crate::cost::{Cost, Meter};
use crate::exposition::Exposition;
use crate::load::{Endpoint, Load as Submit};
use crate::receiver::{Behaviour, Receiver};
use crate::report::{Floor, Row};

pub const BURST: &str = "fire_commit_burst";
pub const SCATTERED: &str = "fire_commit_scattered";
pub const ONE_NODE: &str = "fire_one_node";
pub const ONE_NODE_LATENESS: &str = "fire_one_node_lateness";
pub const LATE: &str = "fire_late_cost";
const CONNECTIONS: usize = 6;
/// The submit rate assumed when choosing the first due time: a third of the target for batches.
const SETUP_PER_SECOND: u64 = 10_000;
const SETTLE: Duration = Duration::from_secs(60);
/// The benchmark fails if a fire is later than this.
const MAX_LATENESS: Duration = Duration::from_secs(600);
/// A response delay that outlasts the measurement.
const NEVER: Duration = Duration::from_secs(3600);
const POLL: Duration = Duration::from_millis(50);

/// Fires one-time tasks that were submitted in the order of their due times.
pub async fn burst(options: &BenchOptions) -> Result<Vec<Row>> {
    let (count, within) = options.size((1_000_000, Millis(10_000)), (100_000, Millis(2000)));
    let load = Load { count, within, nodes: 3 };
    let row = fire_in_order(options, load).await?.row(BURST, load, IN_ORDER);
    Ok(vec![options.floor(row, Floor::AtLeast(60_000.0))])
}

/// Offers a single node 250,000 fires a second to find its limit, and then 100,000 a second to see how late they are.
pub async fn one_node(options: &BenchOptions) -> Result<Vec<Row>> {
    let within = options.size(Millis(4000), Millis(1000));
    let [limit, steady] = [250, 100].map(|per_milli| Load { count: per_milli * within.0, within, nodes: 1 });
    let rate = fire_in_order(options, limit).await?.row(ONE_NODE, limit, IN_ORDER);
    let fired = fire_in_order(options, steady).await?;
    let lateness = Row { value: fired.p99_ms, unit: "ms (p99)", ..fired.row(ONE_NODE_LATENESS, steady, IN_ORDER) };
    Ok(vec![options.floor(rate, Floor::AtLeast(245_000.0)), options.floor(lateness, Floor::AtMost(50.0))])
}

/// Compares the processor time of fires that are past their grace with that of fires within it.
pub async fn late(options: &BenchOptions) -> Result<Vec<Row>> {
    let load = Load { count: options.size(600_000, 50_000), within: Millis(0), nodes: 1 };
    let mut costs = Vec::new();
    for grace in [Millis::from_hours(1), limits::GRACE_MIN] {
        let batch = move |url: &str, start, _| {
            let task = task_json(url, start).replacen('{', &format!(r#"{{"catch_up":{{"grace":"{grace}"}},"#), 1);
            format!("{task}\n").repeat(BATCH).into()
        };
        costs.push(fire(options, load, batch).await?.cost.cpu_us);
    }
    let detail = format!(
        "{} one-time tasks at one instant: {:.1} µs within their grace, {:.1} µs with a grace of {}",
        load.count,
        costs[0],
        costs[1],
        limits::GRACE_MIN
    );
    Ok(vec![options.floor(Row::new(LATE, costs[1] / costs[0], "times").detail(detail), Floor::AtMost(1.2))])
}

const IN_ORDER: &str = "one-time tasks in order";

async fn fire_in_order(options: &BenchOptions, load: Load) -> Result<FireResult> {
    let due = move |start: Timestamp, n: u64| start.saturating_add(Millis(n * load.within.0 / load.count));
    fire(options, load, move |url, start, first| batch_json(url, (first..first + BATCH as u64).map(|n| due(start, n))))
        .await
}

/// Fires recurring tasks whose due times are unrelated to their submission order.
pub async fn scattered(options: &BenchOptions) -> Result<Vec<Row>> {
    let (count, within) = options.size((500_000, Millis(10_000)), (60_000, Millis(2000)));
    let load = Load { count, within, nodes: 3 };
    let fired = fire(options, load, move |url, start, first| {
        let offset = |n: u64| Millis((n.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20) % within.0);
        repeating_json(url, (first..first + BATCH as u64).map(|n| start.saturating_add(offset(n))))
    });
    let row = fired.await?.row(SCATTERED, load, "recurring tasks with scattered ids");
    Ok(vec![options.floor(row, Floor::AtLeast(30_000.0))])
}

/// A number of fires, due evenly within a time span.
#[derive(Clone, Copy)]
struct Load {
    count: u64,
    within: Millis,
    nodes: u64,
}

struct FireResult {
    /// The time from the first due time until all fires were applied on all nodes.
    took: Duration,
    p50_ms: f64,
    p99_ms: f64,
    max_ms: f64,
    cost: Cost,
}

impl FireResult {
    fn row(&self, name: &str, load: Load, what: &str) -> Row {
        let p50_ms = Some(self.p50_ms);
        let p99_ms = Some(self.p99_ms);
        let max_ms = Some(self.max_ms);
        let took = self.took.as_secs_f64();
        let row = Row { p50_ms, p99_ms, max_ms, ..Row::new(name, load.count as f64 / took, "fires/s") };
        let within = load.within.to_std().as_secs();
        row.cost(self.cost).detail(format!(
            "{} {what}, due over {within} s, applied on all nodes after {took:.2} s; latencies are commit \
             lateness, from a histogram",
            load.count
        ))
    }
}

async fn fire<F>(options: &BenchOptions, load: Load, batch: F) -> Result<FireResult>
where
    F: Fn(&str, Timestamp, u64) -> Bytes + Send + Sync + 'static,
{
    let scratch = options.scratch.clone();
    let serve_args = vec!["--http-connections-per-host=1".to_owned()];
    let settings = ClusterOptions { nodes: load.nodes, scratch, serve_args, ..ClusterOptions::new(&options.binary) };
    let cluster = ProcessCluster::start(settings).await?;
    let receiver = Receiver::start()?;
    receiver.set_behaviour(Behaviour { delay: NEVER, ..Behaviour::default() });
    let setup_time = Duration::from_secs(2 + load.count / SETUP_PER_SECOND);
    let start = clock::now().saturating_add(setup_time.into());
    let url = receiver.url();
    let requests = load.count / BATCH as u64;
    let submit = Submit::closed(Endpoint::Batch, CONNECTIONS, requests, setup_time);
    let body = move |n: u64| batch(&url, start, n * BATCH as u64);
    let submitted = submit.run(&cluster.endpoints(), body).await?;
    let submitted_in_time = submitted.requests == requests && clock::now() < start;
    ensure!(submitted_in_time, "submitting {} tasks took longer than {} s", load.count, setup_time.as_secs());

    let leader = cluster.leader(SETTLE).await?;
    let nodes = cluster.ids().into_iter().map(|id| cluster.patient_client(id)).collect::<Result<Vec<Client>>>()?;
    sleep(start.since(clock::now()).to_std()).await;
    let meter = Meter::read(&cluster).await?;
    sleep(start.saturating_add(load.within).since(clock::now()).to_std()).await;
    let deadline = Instant::now() + MAX_LATENESS;
    let leader = cluster.patient_client(leader)?;
    while decisions(&exposition(&leader).await?)? < load.count {
        ensure!(Instant::now() < deadline, "some fires are more than {} s late", MAX_LATENESS.as_secs());
        sleep(POLL).await;
    }
    // A linearizable read waits until its node has applied what is committed.
    for node in &nodes {
        while let Err(error) = node.get_namespace("default").await {
            ensure!(Instant::now() < deadline, "a node has not applied the fires: {error}");
        }
    }
    let took = clock::now().since(start).to_std();
    read_result(&leader, load.count, took, meter.cost(&cluster, load.count).await?).await
}

fn decisions(metrics: &Exposition) -> Result<u64> {
    Ok(metrics.value("campanile_decisions_total")? as u64)
}

async fn read_result(leader: &Client, count: u64, took: Duration, cost: Cost) -> Result<FireResult> {
    let metrics = exposition(leader).await?;
    let decisions = decisions(&metrics)?;
    ensure!(
        decisions <= count,
        "the leader committed {decisions} decisions for {count} occurrences: an occurrence fired twice"
    );
    let lateness = metrics.histogram("campanile_commit_lateness_seconds")?;
    let at = |quantile: f64| {
        // The last buckets are wider than the whole measurement.
        let seconds = lateness.quantile(quantile).context("the lateness histogram is empty")?;
        anyhow::Ok(seconds.min(took.as_secs_f64()) * 1000.0)
    };
    Ok(FireResult { took, p50_ms: at(0.5)?, p99_ms: at(0.99)?, max_ms: at(1.0)?, cost })
}

async fn exposition(node: &Client) -> Result<Exposition> {
    Ok(Exposition::new(node.metrics().await?))
}
