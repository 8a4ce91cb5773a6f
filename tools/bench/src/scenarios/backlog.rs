//! Benchmarks of one node whose store is full and flushed: reads beside a backlog, its drain, and millions of jobs.

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, ensure};
use bytes::Bytes;
use campanile_client::Condition;
use campanile_model::{Millis, QueueTarget, Target, TaskSpec};

use super::BenchOptions;
use super::jobs::{TRIGGER_BATCH, scatter, send_all, start_workers, submit_batches, wait_until_done, with_task};
use super::tasks::{BATCH, PAYLOAD};
use super::worker::BenchWorker;
use crate::cluster::ProcessCluster;
use crate::cost::Meter;
use crate::latency::Latencies;
use crate::load::{Connection, Endpoint};
use crate::report::{Floor, Row};

pub const PAGE: &str = "backlog_page";
pub const DRAIN: &str = "backlog_drain";
pub const GROWTH: &str = "job_cost_growth";

/// Reads, each with its body if it is a `POST`. The first three are about a queue and a task with a single job.
const READS: [(&str, Option<&str>); 5] = [
    ("/v1/namespaces/default/queues/other/runs", None),
    ("/v1/namespaces/default/runs?task=other", None),
    ("/v1/namespaces/default/runs:cancel", Some(r#"{"task":"other","dry_run":true}"#)),
    ("/v1/namespaces/default/runs?state=running", None),
    ("/v1/namespaces/default/runs:move", Some(r#"{"task":"job","dry_run":true}"#)),
];
const REPEATS: usize = 9;
const CLAIM_RUNS: u32 = 250;

/// Fills a queue and reads beside it, at a tenth of the backlog and at all of it. Then drains it.
pub async fn fill_and_drain(options: &BenchOptions) -> Result<Vec<Row>> {
    let cluster = with_task(options.one_node().await?).await?;
    let tenth = options.size(99_000, 10_000);
    let other = TaskSpec::plain(Vec::new(), Target::Queue(QueueTarget::new("other")));
    cluster.client()?.put_task("other", &other, Condition::None).await?;
    cluster.client()?.trigger_task("other", None).await?;
    submit_batches(&cluster, tenth, "").await?;
    let short = time_reads(&cluster).await?;
    submit_batches(&cluster, 9 * tenth, "").await?;
    let long = time_reads(&cluster).await?;
    let detail = format!(
        "{} reads take {short:.1} ms beside {tenth} jobs, and {long:.1} ms beside ten times as many",
        READS.len()
    );
    let page = options.floor(Row::new(PAGE, long / short, "times").detail(detail), Floor::AtMost(1.5));

    let mut worker = BenchWorker::connect(&cluster.endpoints(), 0).await?;
    let mut costs = Vec::new();
    for _ in 0..10 {
        let meter = Meter::read(&cluster).await?;
        let mut done = 0;
        while done < tenth {
            let runs = worker.claim(CLAIM_RUNS.min((tenth - done) as u32), Millis::from_secs(10)).await?;
            ensure!(!runs.is_empty(), "the queue has lost jobs");
            worker.complete(&runs).await?;
            done += runs.len() as u64;
        }
        costs.push(meter.cost(&cluster, tenth).await?.cpu_us);
    }
    let first = costs[0];
    let late = costs[5..].iter().sum::<f64>() / 5.0;
    let detail =
        format!("a job costs {first:.0} µs in the first tenth of the drain, and {late:.0} µs in its second half");
    Ok(vec![page, options.floor(Row::new(DRAIN, late / first, "times").detail(detail), Floor::AtMost(1.5))])
}

/// Returns the sum of the median times of [`READS`], in milliseconds.
async fn time_reads(cluster: &ProcessCluster) -> Result<f64> {
    let mut connection = Connection::open(&cluster.endpoints()[0], Endpoint::Single).await?;
    let mut sum = 0.0;
    for (path, body) in READS {
        let mut latencies = Latencies::default();
        for _ in 0..REPEATS {
            let started = Instant::now();
            let (status, _) = match body {
                Some(body) => connection.post_to(path, body.into()).await?,
                None => connection.get(path).await?,
            };
            latencies.record(started.elapsed());
            ensure!(status.is_success(), "{path} returned {status}");
        }
        sum += latencies.p50_ms();
    }
    Ok(sum)
}

/// Compares the processor time for a job after three million with that after 300,000. Retention and flushes have begun
/// by then, so this shows a slope, and not the step that they cause.
pub async fn growth(options: &BenchOptions) -> Result<Vec<Row>> {
    let (early, sample) = options.size((300_000, 150_000), (10_000, 10_000));
    let cluster = with_task(options.one_node().await?).await?;
    let done = Arc::default();
    let mut workers = start_workers(&cluster, 2, &done).await?;
    let body = Bytes::from(format!("{{\"payload\":\"{PAYLOAD}\"}}\n").repeat(BATCH));
    let mut batches = 0;
    let mut costs = Vec::new();
    for end in [early, early + sample, 10 * early, 10 * early + sample] {
        let meter = Meter::read(&cluster).await?;
        let first = batches * BATCH as u64;
        while batches * (BATCH as u64) < end {
            let body = body.clone();
            let request = move |number| (body.clone(), Some(format!("{:016x}", scatter(number))));
            send_all(&cluster, TRIGGER_BATCH, 2, batches..batches + 10, request).await?;
            batches += 10;
            wait_until_done(batches * BATCH as u64, &mut workers, &done).await?;
        }
        costs.push(meter.cost(&cluster, (end - first).max(1)).await?.cpu_us);
    }
    let detail = format!(
        "jobs with keys, in batches: {:.0} µs after {early}, {:.0} µs after ten times as many",
        costs[1], costs[3]
    );
    Ok(vec![options.floor(Row::new(GROWTH, costs[3] / costs[1], "times").detail(detail), Floor::AtMost(1.1))])
}
