//! Benchmarks of jobs on one task: the whole job from its trigger to its completion, batches of triggers, the memory of
//! delayed jobs, and waiting for a result.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bytes::Bytes;
use campanile_client::Condition;
use campanile_model::api::Triggered;
use campanile_model::{Millis, QueueTarget, RunState, Target, TaskSpec};
use http::StatusCode;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::BenchOptions;
use super::pending::{largest_rss_mib, settle};
use super::tasks::{BATCH, PAYLOAD};
use super::worker::{BenchWorker, QUEUE};
use crate::cluster::ProcessCluster;
use crate::cost::Meter;
use crate::latency::Latencies;
use crate::load::{Connection, Endpoint, waits_for_room};
use crate::report::{Floor, Row};

pub const WHOLE: &str = "job_throughput";
pub const SINGLE: &str = "job_single";
pub const BATCHES: &str = "trigger_batch";
pub const DELAYED_RSS: &str = "delayed_rss";
pub const WAIT: &str = "trigger_wait";

const TRIGGER: &str = "/v1/namespaces/default/tasks/job/trigger";
const TRIGGER_AND_WAIT: &str = "/v1/namespaces/default/tasks/job/trigger?wait=30s";
pub const TRIGGER_BATCH: &str = "/v1/namespaces/default/tasks/job/trigger:batch";
const POLL: Duration = Duration::from_millis(10);
/// The longest time without a completed job.
const STALL: Duration = Duration::from_secs(60);

pub async fn cluster_with_task(options: &BenchOptions) -> Result<ProcessCluster> {
    with_task(options.cluster().await?).await
}

pub async fn with_task(cluster: ProcessCluster) -> Result<ProcessCluster> {
    let spec = TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new(QUEUE)));
    cluster.client()?.put_task("job", &spec, Condition::None).await?;
    Ok(cluster)
}

/// Starts workers that count their completed runs in `done`.
pub async fn start_workers(
    cluster: &ProcessCluster,
    count: usize,
    done: &Arc<AtomicU64>,
) -> Result<JoinSet<Result<()>>> {
    let mut workers = JoinSet::new();
    for number in 0..count {
        let mut worker = BenchWorker::connect(&cluster.endpoints(), number).await?;
        let done = done.clone();
        workers.spawn(async move {
            loop {
                let runs = worker.claim(256, Millis::from_secs(10)).await?;
                if !runs.is_empty() {
                    worker.complete(&runs).await?;
                    done.fetch_add(runs.len() as u64, Ordering::Relaxed);
                }
            }
        });
    }
    Ok(workers)
}

/// Sends the requests with these numbers over several connections, and fails unless every job is accepted.
/// `request` returns a body and its idempotency key.
pub async fn send_all(
    cluster: &ProcessCluster,
    path: &'static str,
    connections: usize,
    numbers: std::ops::Range<u64>,
    request: impl Fn(u64) -> (Bytes, Option<String>) + Clone + Send + 'static,
) -> Result<()> {
    let next = Arc::new(AtomicU64::new(numbers.start));
    let nodes = cluster.endpoints();
    let mut clients = JoinSet::new();
    for node in nodes.iter().cycle().take(connections) {
        let mut connection = Connection::open(node, Endpoint::Single).await?;
        let next = next.clone();
        let request = request.clone();
        clients.spawn(async move {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= numbers.end {
                    return Ok(());
                }
                let (body, key) = request(number);
                let sent = Instant::now();
                let (mut status, mut answer) = connection.post_with_key(path, body.clone(), key.clone()).await?;
                while waits_for_room(&answer, sent).await {
                    (status, answer) = connection.post_with_key(path, body.clone(), key.clone()).await?;
                }
                let answer = String::from_utf8_lossy(&answer);
                ensure!(status.is_success() && !answer.contains("\"error\""), "a job was refused: {answer:.300}");
            }
        });
    }
    clients.join_all().await.into_iter().collect()
}

/// Measures jobs that 64 clients submit singly, each with a key, while four workers do them.
pub async fn whole(options: &BenchOptions) -> Result<Vec<Row>> {
    let total = options.size(300_000, 50_000);
    let cluster = cluster_with_task(options).await?;
    let done = Arc::default();
    let mut workers = start_workers(&cluster, 4, &done).await?;
    let meter = Meter::read(&cluster).await?;
    let started = Instant::now();
    submit_and_wait(&cluster, 0..total, &mut workers, &done).await?;
    let rate = Row::new(WHOLE, total as f64 / started.elapsed().as_secs_f64(), "jobs/s");
    let rate = rate.cost(meter.cost(&cluster, total).await?);
    Ok(vec![rate.detail(format!("{total} jobs on one task, from 64 clients' triggers to 4 workers' completions"))])
}

/// Like [`whole`], with 64 workers that each do one job at a time.
pub async fn single(options: &BenchOptions) -> Result<Vec<Row>> {
    let cluster = cluster_with_task(options).await?;
    let jobs = options.size(20_000, 5000);
    let mut workers = JoinSet::new();
    let done = Arc::default();
    for number in 0..64 {
        workers.spawn(BenchWorker::connect(&cluster.endpoints(), number).await?.work_singly(Arc::clone(&done)));
    }
    let meter = Meter::read(&cluster).await?;
    let started = Instant::now();
    submit_and_wait(&cluster, 0..jobs, &mut workers, &done).await?;
    let row = Row::new(SINGLE, jobs as f64 / started.elapsed().as_secs_f64(), "jobs/s");
    let detail = format!("{jobs} jobs with keys, 64 clients, 64 workers; trigger, claim, heartbeat and completion");
    Ok(vec![row.cost(meter.cost(&cluster, jobs).await?).detail(detail)])
}

/// Has 64 clients submit the jobs with these numbers singly, each with a key, and waits until all are done.
async fn submit_and_wait(
    cluster: &ProcessCluster,
    numbers: std::ops::Range<u64>,
    workers: &mut JoinSet<Result<()>>,
    done: &AtomicU64,
) -> Result<()> {
    let job = Bytes::from(format!(r#"{{"payload":"{PAYLOAD}"}}"#));
    let request = move |number| (job.clone(), Some(format!("{:016x}", scatter(number))));
    send_all(cluster, TRIGGER, 64, numbers.clone(), request).await?;
    wait_until_done(numbers.end, workers, done).await
}

pub async fn wait_until_done(jobs: u64, workers: &mut JoinSet<Result<()>>, done: &AtomicU64) -> Result<()> {
    let deadline = Instant::now() + STALL;
    while done.load(Ordering::Relaxed) < jobs {
        workers.try_join_next().transpose()?.transpose()?;
        ensure!(Instant::now() < deadline, "the workers have not completed all jobs");
        sleep(POLL).await;
    }
    Ok(())
}

/// Makes keys come in no order, as random ones do.
pub fn scatter(number: u64) -> u64 {
    number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Submits jobs in batches. Each has these further fields.
pub async fn submit_batches(cluster: &ProcessCluster, jobs: u64, fields: &str) -> Result<()> {
    let body = Bytes::from(format!("{{{fields}\"payload\":\"{PAYLOAD}\"}}\n").repeat(BATCH));
    send_all(cluster, TRIGGER_BATCH, 6, 0..jobs / BATCH as u64, move |_| (body.clone(), None)).await
}

pub async fn batches(options: &BenchOptions) -> Result<Vec<Row>> {
    let cluster = cluster_with_task(options).await?;
    let jobs = options.size(200_000, 50_000);
    let meter = Meter::read(&cluster).await?;
    let started = Instant::now();
    submit_batches(&cluster, jobs, "").await?;
    let row = Row::new(BATCHES, jobs as f64 / started.elapsed().as_secs_f64(), "jobs/s");
    Ok(vec![row.cost(meter.cost(&cluster, jobs).await?).detail(format!("{jobs} jobs, {BATCH} per request"))])
}

/// Measures the memory that delayed jobs add. The first of them fill the caches, which have fixed sizes.
pub async fn delayed(options: &BenchOptions) -> Result<Vec<Row>> {
    let cluster = cluster_with_task(options).await?;
    let (first, further) = options.size((300_000, 1_000_000), (20_000, 100_000));
    let mut rss = vec![largest_rss_mib(&cluster)?];
    for jobs in [first, further] {
        submit_batches(&cluster, jobs, r#""delay":"30d","#).await?;
        settle(&cluster).await?;
        rss.push(largest_rss_mib(&cluster)?);
    }
    let detail =
        format!("{further} more jobs; the largest node had {:.0} MiB empty, {:.0} with {first}", rss[0], rss[1]);
    Ok(vec![options.floor(Row::new(DELAYED_RSS, rss[2] - rss[1], "MiB").detail(detail), Floor::AtMost(50.0))])
}

/// Measures the time from a trigger to its result, with an idle worker at another node.
pub async fn wait(options: &BenchOptions) -> Result<Vec<Row>> {
    let cluster = cluster_with_task(options).await?;
    let mut latencies = Latencies::default();
    let _worker = start_workers(&cluster, 1, &Arc::default()).await?;
    let mut connection = Connection::open(&cluster.endpoints()[1], Endpoint::Single).await?;
    for _ in 0..options.size(1000, 200) {
        let started = Instant::now();
        let (status, answer) = connection.post_to(TRIGGER_AND_WAIT, Bytes::from_static(b"{}")).await?;
        latencies.record(started.elapsed());
        ensure!(status == StatusCode::ACCEPTED, "a trigger returned {status}");
        let state = serde_json::from_slice::<Triggered>(&answer)?.state;
        ensure!(state == Some(RunState::Succeeded), "a wait ended in the state {state:?}");
    }
    let row = Row::new(WAIT, latencies.p50_ms(), "ms (median)").latencies(&latencies);
    Ok(vec![options.floor(row.detail("one job at a time, and one worker"), Floor::AtMost(25.0))])
}
