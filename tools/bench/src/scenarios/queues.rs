//! Benchmarks of queues and workers: throughput from claim to completion, latency to a waiting worker, the cost of idle
//! workers, and whether a queue keeps its rate limit and its fairness.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use campanile_client::Client;
use campanile_model::api::ClaimedAttempt;
use campanile_model::{Millis, QueueSettings};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::pending::largest_rss_mib;
use super::tasks::{BATCH, PAYLOAD};
use super::worker::{BenchWorker, QUEUE};
use super::{BenchOptions, raise_file_limit};
use crate::baselines::beanstalkd;
use crate::clock;
use crate::cluster::ProcessCluster;
use crate::cost::Meter;
use crate::latency::Latencies;
use crate::load::{Endpoint, Load};
use crate::report::{Floor, Row};

pub const BATCHES: &str = "queue_throughput";
pub const SINGLE: &str = "queue_throughput_single";
pub const ONE_NODE: &str = "one_node_queue";
pub const WAITING: &str = "fire_to_worker";
pub const IDLE: &str = "idle_workers";
pub const IDLE_RSS: &str = "idle_workers_rss";
pub const RATE: &str = "rate_limited";
pub const RATE_CPU: &str = "rate_limited_cpu";
pub const FAIRNESS: &str = "fairness";

const SETTLE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);

/// Pauses the queue and adds `count` runs, each from its own immediately due task. Waits until all are queued.
async fn fill(
    cluster: &ProcessCluster,
    count: u64,
    fair_key: impl Fn(u64) -> String + Send + Sync + 'static,
) -> Result<()> {
    let client = cluster.client()?;
    let before = client.put_queue(QUEUE, &QueueSettings { paused: true, ..QueueSettings::default() }).await?.waiting;
    let batch = BATCH.min(count as usize) as u64;
    let body = move |n: u64| {
        let line = |n| {
            let key = fair_key(n);
            format!(
                r#"{{"schedules":[{{"delay":"0s"}}],"target":{{"queue":{{"name":"{QUEUE}","fair_key":"of-{key}"}}}},"payload":"{PAYLOAD}{key}"}}"#
            )
        };
        (n * batch..(n + 1) * batch).map(|n| line(n) + "\n").collect::<String>().into()
    };
    let submitted = Load::closed(Endpoint::Batch, 4, count / batch, SETTLE).run(&cluster.endpoints(), body).await?;
    ensure!(submitted.tasks == count, "only {} of {count} tasks were created", submitted.tasks);
    let deadline = Instant::now() + SETTLE;
    while client.get_queue(QUEUE).await?.waiting < before + count {
        ensure!(Instant::now() < deadline, "timed out waiting for the runs to be queued");
        sleep(POLL).await;
    }
    Ok(())
}

async fn put_queue(cluster: &ProcessCluster, settings: QueueSettings) -> Result<Client> {
    let client = cluster.client()?;
    client.put_queue(QUEUE, &settings).await?;
    Ok(client)
}

/// Resumes the queue, and runs workers until it is empty. Returns the elapsed time and the number of completed runs.
async fn drain_queue(
    cluster: &ProcessCluster,
    workers: usize,
    max: u32,
    fails_one_in: Option<usize>,
) -> Result<(Duration, u64)> {
    let done = Arc::new(AtomicU64::new(0));
    let nodes = cluster.endpoints();
    let mut connected = Vec::new();
    for number in 0..workers {
        let mut worker = BenchWorker::connect(&nodes, number).await?;
        worker.fails_one_in = fails_one_in;
        connected.push(worker);
    }
    put_queue(cluster, QueueSettings::default()).await?;
    let started = Instant::now();
    let mut work = JoinSet::new();
    for mut worker in connected {
        let done = done.clone();
        work.spawn(async move {
            loop {
                let runs = worker.claim(max, Millis(0)).await?;
                if runs.is_empty() {
                    return Ok::<_, anyhow::Error>(());
                }
                worker.complete(&runs).await?;
                done.fetch_add(runs.len() as u64, Ordering::Relaxed);
            }
        });
    }
    while let Some(ended) = work.join_next().await {
        ended??;
    }
    Ok((started.elapsed(), done.load(Ordering::Relaxed)))
}

/// Creates `count` one-time tasks and ends their runs, of which about one in `fails_one_in` fails.
pub async fn finish_runs(cluster: &ProcessCluster, count: u64, fails_one_in: usize) -> Result<()> {
    fill(cluster, count, |_| String::new()).await?;
    let (_, done) = drain_queue(cluster, 8, 200, Some(fails_one_in)).await?;
    ensure!(done == count, "only {done} of {count} runs were completed");
    Ok(())
}

async fn throughput(cluster: ProcessCluster, name: &str, count: u64, workers: usize, max: u32) -> Result<Row> {
    fill(&cluster, count, |_| String::new()).await?;
    let meter = Meter::read(&cluster).await?;
    let (took, done) = drain_queue(&cluster, workers, max, None).await?;
    ensure!(done == count, "only {done} of {count} runs were completed");
    let detail = format!("{count} queued runs, {workers} workers, {max} at a time, from claim to completion");
    let row = Row::new(name, done as f64 / took.as_secs_f64(), "runs/s");
    Ok(row.cost(meter.cost(&cluster, count).await?).detail(detail))
}

pub async fn batches(options: &BenchOptions) -> Result<Vec<Row>> {
    let row = throughput(options.cluster().await?, BATCHES, options.size(100_000, 20_000), 8, 256).await?;
    Ok(vec![options.floor(row, Floor::AtLeast(10_000.0))])
}

pub async fn single(options: &BenchOptions) -> Result<Vec<Row>> {
    let (row, peer) = beside_beanstalkd(options, options.cluster().await?, SINGLE).await?;
    Ok([options.floor(row, Floor::AtLeast(2000.0))].into_iter().chain(peer).collect())
}

/// Like [`single`], on one node, which like beanstalkd has no replica.
pub async fn one_node(options: &BenchOptions) -> Result<Vec<Row>> {
    Ok(vec![beside_beanstalkd(options, options.one_node().await?, ONE_NODE).await?.0])
}

/// Measures throughput with one run in each claim, and that of beanstalkd if it is installed.
async fn beside_beanstalkd(options: &BenchOptions, cluster: ProcessCluster, name: &str) -> Result<(Row, Option<Row>)> {
    const WORKERS: usize = 64;
    let row = throughput(cluster, name, options.size(30_000, 5000), WORKERS, 1).await?;
    let peer = beanstalkd::measure(&options.scratch, options.size(10_000, 1000), WORKERS, PAYLOAD).await?;
    let comparison = match &peer {
        Some(peer) => format!("{:.2} times the rate of beanstalkd", row.value / peer.value),
        None => "beanstalkd is not installed".into(),
    };
    let detail = format!("{}; {comparison}", row.detail);
    Ok((row.detail(detail), peer))
}

/// Measures the latency from a run's due time until a waiting worker has it.
pub async fn waiting(options: &BenchOptions) -> Result<Vec<Row>> {
    const WORKERS: usize = 100;
    const PER_SECOND: u64 = 500;
    let seconds = options.size(20, 3);
    let cluster = options.cluster().await?;
    put_queue(&cluster, QueueSettings::default()).await?;
    let count = PER_SECOND * seconds;
    let start = clock::now().saturating_add(Millis(5000));
    let body = move |n: u64| {
        let line = |n: u64| {
            let at = start.saturating_add(Millis(n * 1000 / PER_SECOND));
            format!("{{\"schedules\":[{{\"at\":\"{at}\"}}],\"target\":{{\"queue\":{{\"name\":\"{QUEUE}\"}}}}}}\n")
        };
        (n * PER_SECOND..(n + 1) * PER_SECOND).map(line).collect::<String>().into()
    };
    let placed =
        Load::closed(Endpoint::Batch, 2, seconds, Duration::from_secs(4)).run(&cluster.endpoints(), body).await?;
    ensure!(
        placed.tasks == count && clock::now() < start,
        "tasks were not all submitted before the first was due ({} created)",
        placed.tasks
    );
    let left = Arc::new(AtomicU64::new(count));
    let nodes = cluster.endpoints();
    let mut work = JoinSet::new();
    for number in 0..WORKERS {
        let mut worker = BenchWorker::connect(&nodes, number).await?;
        let left = left.clone();
        work.spawn(async move {
            let mut late = Latencies::default();
            while left.load(Ordering::Relaxed) > 0 {
                let runs = worker.claim(1, Millis(2000)).await?;
                let now = clock::now();
                runs.iter().for_each(|run| late.record_us(now.millis_from(run.scheduled_at) * 1000));
                if !runs.is_empty() {
                    worker.complete(&runs).await?;
                    left.fetch_sub(runs.len() as u64, Ordering::Relaxed);
                }
            }
            Ok::<_, anyhow::Error>(late)
        });
    }
    let mut latencies = Latencies::default();
    while let Some(ended) = work.join_next().await {
        latencies.add(&ended??);
    }
    ensure!(latencies.len() == count, "only {} of {count} runs were completed", latencies.len());
    let detail = format!("{PER_SECOND} runs a second for {seconds} s, {WORKERS} waiting workers");
    let row = Row::new(WAITING, latencies.p99_ms(), "ms (p99)").latencies(&latencies).detail(detail);
    Ok(vec![options.floor(row, Floor::AtMost(25.0))])
}

/// Measures the CPU and memory that idle, long-polling workers cost.
pub async fn idle(options: &BenchOptions) -> Result<Vec<Row>> {
    let workers = options.size(10_000, 1000);
    let watched = Duration::from_secs(options.size(25, 5));
    // Each worker has its own connection.
    raise_file_limit()?;
    let cluster = options.cluster().await?;
    put_queue(&cluster, QueueSettings::default()).await?;
    sleep(Duration::from_secs(2)).await;
    let before_mib = largest_rss_mib(&cluster)?;
    let cpu = cluster.cpu()?;
    sleep(watched).await;
    let alone = cluster.cpu()? - cpu;
    let nodes = cluster.endpoints();
    let mut waiting = JoinSet::new();
    for number in 0..workers {
        let mut worker = BenchWorker::connect(&nodes, number).await?;
        waiting.spawn(async move {
            while worker.claim(1, Millis(30_000)).await?.is_empty() {}
            Ok::<_, anyhow::Error>(())
        });
    }
    sleep(Duration::from_secs(3)).await;
    let cpu = cluster.cpu()?;
    sleep(watched).await;
    let loaded = cluster.cpu()? - cpu;
    let more_mib = largest_rss_mib(&cluster)? - before_mib;
    ensure!(waiting.try_join_next().is_none(), "an idle worker stopped waiting");
    let per_cent = (loaded.as_secs_f64() - alone.as_secs_f64()) / watched.as_secs_f64() * 100.0;
    let detail = format!("{workers} waiting claims; extra CPU of all three nodes, compared with no claims");
    let cpu = Row::new(IDLE, per_cent.max(0.0), "% of a core").detail(detail);
    let rss = Row::new(IDLE_RSS, more_mib, "MiB").detail("extra memory of the largest node");
    Ok(vec![options.floor(cpu, Floor::AtMost(3.0)), options.floor(rss, Floor::AtMost(100.0))])
}

/// Measures how closely a queue keeps its rate limit, with far more runs and workers than the limit allows.
pub async fn rate(options: &BenchOptions) -> Result<Vec<Row>> {
    const PER_SECOND: u32 = 1000;
    let (count, watched) = options.size((100_000, Duration::from_secs(30)), (10_000, Duration::from_secs(5)));
    let cluster = options.cluster().await?;
    fill(&cluster, count, |n| format!("key-{}", n % 200)).await?;
    let claims = Arc::new(Mutex::new(Vec::new()));
    let nodes = cluster.endpoints();
    let rate = format!("{PER_SECOND}/s").parse().ok();
    put_queue(&cluster, QueueSettings { rate, ..QueueSettings::default() }).await?;
    let mut work = JoinSet::new();
    for number in 0..16 {
        work.spawn(work_forever(BenchWorker::connect(&nodes, number).await?, claims.clone()));
    }
    // Let the initial burst allowance drain.
    sleep(Duration::from_secs(1)).await;
    let begun = Instant::now();
    let cpu = cluster.cpu()?;
    sleep(watched).await;
    let cpu = (cluster.cpu()? - cpu).as_secs_f64() / begun.elapsed().as_secs_f64() * 100.0;
    ensure!(work.try_join_next().is_none(), "a worker failed");
    let claimed = claimed_per_second(&lock(&claims), begun).context("too few claims to measure a rate")?;
    let off = (claimed / f64::from(PER_SECOND) - 1.0).abs() * 100.0;
    let detail = format!("{count} runs of 200 keys, {PER_SECOND} a second allowed, {claimed:.0} claimed");
    let off = Row::new(RATE, off, "% off the rate").detail(detail);
    let cpu = Row::new(RATE_CPU, cpu, "% of a core").detail("three nodes together, completions included");
    Ok(vec![options.floor(off, Floor::AtMost(1.0)), options.floor(cpu, Floor::AtMost(20.0))])
}

/// The time of a claim, and its number of runs.
type ClaimSample = (Instant, usize);

fn lock(claims: &Mutex<Vec<ClaimSample>>) -> MutexGuard<'_, Vec<ClaimSample>> {
    claims.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the claim rate from the first claim after `since` to the last. A rate limit releases runs in lots, so a
/// window with arbitrary ends could count one lot too many or too few.
fn claimed_per_second(claims: &[ClaimSample], since: Instant) -> Option<f64> {
    let mut claims: Vec<ClaimSample> = claims.iter().filter(|(at, _)| *at >= since).copied().collect();
    claims.sort();
    let (first, _) = claims.first()?;
    let (last, _) = claims.last()?;
    let runs: usize = claims.iter().skip(1).map(|(_, runs)| runs).sum();
    (last > first).then(|| runs as f64 / (*last - *first).as_secs_f64())
}

/// Claims and completes runs until an error occurs.
async fn work_forever(mut worker: BenchWorker, claims: Arc<Mutex<Vec<ClaimSample>>>) -> Result<Infallible> {
    loop {
        let runs = worker.claim(256, Millis(10_000)).await?;
        if !runs.is_empty() {
            lock(&claims).push((Instant::now(), runs.len()));
            worker.complete(&runs).await?;
        }
    }
}

/// Measures how long 50 fairness keys with ten runs each take, alone and next to one key with 100,000 runs.
pub async fn fairness(options: &BenchOptions) -> Result<Vec<Row>> {
    const SMALL: u64 = 500;
    let flood = options.size(100_000, 10_000);
    let cluster = options.cluster().await?;
    let small = |n: u64| format!("small-{}", n % 50);
    fill(&cluster, SMALL, small).await?;
    let alone = serve_small(&cluster).await?;
    fill(&cluster, flood, |_| "flood".into()).await?;
    fill(&cluster, SMALL, small).await?;
    let loaded = serve_small(&cluster).await?;
    let times = loaded.as_secs_f64() / alone.as_secs_f64();
    let detail = format!(
        "until the last of {SMALL} runs of 50 keys was claimed, next to {flood} runs of one key; alone \
             {alone:.2?}"
    );
    Ok(vec![options.floor(Row::new(FAIRNESS, times, "times alone").detail(detail), Floor::AtMost(2.0))])
}

/// Measures how long one worker, claiming one run at a time, takes to reach the last run of the small keys.
async fn serve_small(cluster: &ProcessCluster) -> Result<Duration> {
    let mut worker = BenchWorker::connect(&cluster.endpoints(), 0).await?;
    put_queue(cluster, QueueSettings::default()).await?;
    let begun = Instant::now();
    let mut left = 500;
    while left > 0 {
        let runs = worker.claim(1, Millis(1000)).await?;
        ensure!(!runs.is_empty(), "{left} runs of small keys were never claimed");
        left -= runs.iter().filter(|run| is_small(run)).count();
        worker.complete(&runs).await?;
    }
    Ok(begun.elapsed())
}

/// Returns whether a run belongs to a small key. Each payload contains its key.
fn is_small(run: &ClaimedAttempt) -> bool {
    run.payload.as_ref().is_some_and(|payload| payload.as_str().contains("small"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_measured_between_the_first_and_last_claim() {
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        let claims = [(at(0), 250), (at(226), 125), (at(101), 125), (at(351), 125), (at(476), 125)];
        assert_eq!(claimed_per_second(&claims, at(50)), Some(1000.0));
        assert_eq!(claimed_per_second(&claims, at(400)), None);
    }
}
