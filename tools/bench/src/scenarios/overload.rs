//! Submits three times as many tasks as the cluster can take, while other tasks come due. Measures how many are
//! accepted, how fast the rest are rejected, whether fires stay on time, and how fast the cluster recovers.
//!
//! The peak rate is the mean of a closed loop before the flood and one after it. Tasks come due and a worker claims during
//! all three. Throughput falls as the store grows, with or without a flood.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use campanile_model::{Millis, Timestamp};
use tokio::time::sleep;

use super::tasks::{BATCH, batch_json, far_future, submit_due, task_json};
use super::worker::BenchWorker;
use super::{BenchOptions, jobs};
use crate::clock;
use crate::cluster::ProcessCluster;
use crate::latency::Latencies;
use crate::load::{Connection, Endpoint, Flood, Load, Submitted};
use crate::receiver::Receiver;
use crate::report::{Floor, Row};

pub const THROUGHPUT: &str = "overload_throughput";
pub const REFUSAL: &str = "overload_refusal";
pub const CLAIM: &str = "overload_claim";
pub const LATENESS: &str = "overload_lateness";
pub const RECOVERY: &str = "overload_recovery";
/// Never called: the flood's tasks are due in days.
const URL: &str = "http://127.0.0.1:9000/hook";
const BODIES: u64 = 16;
/// Enough connections that the flood is not slowed by waiting for responses.
const CONNECTIONS: usize = 384;
const PEAK_CONNECTIONS: usize = 12;
const CLAIM_INTERVAL: Duration = Duration::from_millis(100);
const OVERLOAD_FACTOR: f64 = 3.0;
/// The rate at which tasks come due.
const DUE_PER_SECOND: u64 = 200;
const AHEAD: Duration = Duration::from_secs(3);
const SETTLE: Duration = Duration::from_secs(30);
/// A node has recovered when a submit takes less than this.
const RECOVERED_LATENCY: Duration = Duration::from_millis(50);

pub async fn measure(options: &BenchOptions) -> Result<Vec<Row>> {
    let within = options.size(Duration::from_secs(10), Duration::from_secs(4));
    let cluster = jobs::cluster_with_task(options).await?;
    jobs::submit_batches(&cluster, BATCH as u64, "").await?;
    let now = clock::now();
    let batch = |n| batch_json(URL, (0..BATCH as u64).map(|task| far_future(now, n * BATCH as u64 + task)));
    let bodies: Vec<Bytes> = (0..BODIES).map(batch).collect();
    let body = move |n: u64| bodies[(n % BODIES) as usize].clone();
    let closed_loop = Load::closed(Endpoint::Batch, PEAK_CONNECTIONS, u64::MAX, within);
    let before = beside_other_work(&cluster, &closed_loop, within, body.clone()).await?.submitted.per_second();

    let flood = Flood { per_second: OVERLOAD_FACTOR * before / BATCH as f64 };
    let load = Load { flood: Some(flood), ..Load::closed(Endpoint::Batch, CONNECTIONS, u64::MAX, within) };
    let Phase { submitted: flooded, lateness, claims, recovery } =
        beside_other_work(&cluster, &load, within, body.clone()).await?;

    let after = beside_other_work(&cluster, &closed_loop, within, body).await?.submitted.per_second();

    let flooded_rate = flooded.per_second();
    let share = Row::new(THROUGHPUT, 2.0 * flooded_rate / (before + after), "of the peak");
    let refused = Row::new(REFUSAL, flooded.rejections.p99_ms(), "ms (p99)").latencies(&flooded.rejections);
    let late = Row::new(LATENESS, lateness.p99_ms(), "ms (p99)").latencies(&lateness);
    let recovery_row = Row::new(RECOVERY, recovery.as_secs_f64(), "s");
    let accepted = flooded.requests;
    let rejections = flooded.rejections.len();
    let detail = format!(
        "{CONNECTIONS} connections offer {OVERLOAD_FACTOR:.0} times the peak rate: {flooded_rate:.0} tasks/s \
         accepted; a closed loop reached {before:.0} before and {after:.0} after; {accepted} batches accepted, \
         {rejections} rejected"
    );
    Ok(vec![
        options.floor(share, Floor::AtLeast(0.8)).detail(detail),
        options.floor(refused, Floor::AtMost(200.0)).detail("latency of 429 and 503 responses"),
        options
            .floor(Row::new(CLAIM, claims.p50_ms(), "ms (median)").latencies(&claims), Floor::AtMost(200.0))
            .detail("a claim of one job in the flooded namespace, at each node in turn"),
        late.detail(format!("{DUE_PER_SECOND}/s due during the flood, received minus due")),
        options
            .floor(recovery_row, Floor::AtMost(5.0))
            .detail("until a submit takes less than 50 ms again, on every node"),
    ])
}

/// What happened during one load.
struct Phase {
    submitted: Submitted,
    lateness: Latencies,
    claims: Latencies,
    recovery: Duration,
}

/// Runs a load that lasts for `within`, while tasks come due and workers claim.
async fn beside_other_work(
    cluster: &ProcessCluster,
    load: &Load,
    within: Duration,
    body: impl Fn(u64) -> Bytes + Send + Sync + 'static,
) -> Result<Phase> {
    let nodes = cluster.endpoints();
    let receiver = Receiver::start()?;
    let start = clock::now().saturating_add(AHEAD.into());
    let count = within.as_secs() * DUE_PER_SECOND;
    let times: Vec<Timestamp> = (0..count).map(|n| start.saturating_add(Millis(n * 1000 / DUE_PER_SECOND))).collect();
    let placed = submit_due(cluster, &receiver.url(), times, AHEAD).await?;
    sleep(start.since(clock::now()).to_std()).await;
    let (submitted, claims) = tokio::try_join!(load.run(&nodes, body), time_claims(&nodes, within))?;
    // Count from the end of the load, including the wait for its last responses.
    let recovery = submitted.took.saturating_sub(within) + recovery(&nodes).await?;
    ensure!(receiver.wait_occurrences(placed.tasks.len(), SETTLE).await, "some due occurrences were not delivered");
    let mut lateness = Latencies::default();
    for delivery in &receiver.received().deliveries {
        lateness.record_us(delivery.lateness_us());
    }
    Ok(Phase { submitted, lateness, claims, recovery })
}

/// Times claims at each node in turn. One that is refused counts with the time that its refusal took.
async fn time_claims(nodes: &[String], within: Duration) -> Result<Latencies> {
    let mut latencies = Latencies::default();
    let end = Instant::now() + within;
    for number in (0..nodes.len()).cycle().take_while(|_| Instant::now() < end) {
        let mut worker = BenchWorker::connect(nodes, number).await?;
        let started = Instant::now();
        let claimed = worker.claim(1, Millis(0)).await;
        latencies.record(started.elapsed());
        if let Ok(runs) = claimed {
            worker.complete(&runs).await?;
        }
        sleep(CLAIM_INTERVAL).await;
    }
    Ok(latencies)
}

/// Measures how long it takes until every node accepts a submit at normal latency.
async fn recovery(nodes: &[String]) -> Result<Duration> {
    let ended = Instant::now();
    let mut recovered = Duration::ZERO;
    for node in nodes {
        let mut connection = Connection::open(node, Endpoint::Single).await?;
        loop {
            let sent = Instant::now();
            let (status, _) = connection.post(task_json(URL, far_future(clock::now(), 0)).into()).await?;
            if status.is_success() && sent.elapsed() < RECOVERED_LATENCY {
                recovered = recovered.max(sent.duration_since(ended));
                break;
            }
            ensure!(ended.elapsed() < SETTLE, "{node} has not recovered after {} s", SETTLE.as_secs());
        }
    }
    Ok(recovered)
}
