//! Measures webhook delivery from due time to arrival, for a burst due within one second and for a steady rate.
//! Webhooks go to a local receiver, and a result counts only if the ledger matches what arrived.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use campanile_model::{Millis, Timestamp};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::BenchOptions;
use super::tasks::{CreatedTasks, submit_due};
use crate::check::{check_history, redelivered_runs};
use crate::clock;
use crate::cluster::ProcessCluster;
use crate::committed::{self, RunDetail};
use crate::cost::{Cost, Meter};
use crate::latency::Latencies;
use crate::receiver::{Delivery, Receiver};
use crate::report::{Floor, Row};
use crate::settle;

pub const BURST: &str = "deliver_http_20k";
pub const LARGE_BURST: &str = "deliver_http_100k";
pub const PACED: &str = "paced_lateness";
pub const SECURED: &str = "secured_lateness";
pub const GUESSED: &str = "guessed_lateness";
/// The submit rate assumed when choosing the first due time, far below the target for batches.
const SETUP_PER_SECOND: u64 = 3000;
const SETTLE: Duration = Duration::from_secs(60);

pub async fn burst(options: &BenchOptions) -> Result<Vec<Row>> {
    burst_of(options, BURST, options.size(20_000, 5_000)).await
}

pub async fn large_burst(options: &BenchOptions) -> Result<Vec<Row>> {
    burst_of(options, LARGE_BURST, options.size(100_000, 20_000)).await
}

async fn burst_of(options: &BenchOptions, name: &str, count: u64) -> Result<Vec<Row>> {
    // Spread evenly over one second.
    let outcome = fire(options, count, |n| Millis(n * 1000 / count)).await?;
    let seconds = outcome.last_us as f64 / 1e6;
    let row = Row::new(name, count as f64 / seconds, "deliveries/s").latencies(&outcome.lateness);
    let row = row.cost(outcome.cost);
    let row = options.floor(row, Floor::AtLeast(8000.0));
    Ok(vec![row.detail(format!(
        "{count} due within one second; the last was delivered {seconds:.2} s after the first was due"
    ))])
}

/// The rate of the steady benchmarks.
const PER_SECOND: u64 = 1000;

/// Compares steady-rate lateness on a secure cluster with an insecure one, then measures it under a flood of invalid
/// tokens.
pub async fn secured(options: &BenchOptions) -> Result<Vec<Row>> {
    let count = PER_SECOND * options.size(15, 5);
    let even = |n| Millis(n * 1000 / PER_SECOND);
    let plain = fire_on(&options.cluster().await?, count, even).await?.lateness.p99_ms();
    let lateness = fire_on(&options.secured_cluster().await?, count, even).await?.lateness;
    let detail = format!("p99 {:.1} ms with tokens and TLS, {plain:.1} ms without", lateness.p99_ms());
    let row = Row::new(SECURED, lateness.p99_ms() / plain, "of plain (p99)").latencies(&lateness);
    let row = row.detail(detail).floor(Floor::AtMost(1.3));

    let cluster = options.secured_cluster().await?;
    let flood = start_invalid_token_flood(&cluster)?;
    let flood_lateness = fire_on(&cluster, count, even).await?.lateness;
    let rejected = flood.rejected.load(Ordering::Relaxed);
    let detail =
        format!("during {rejected} requests with invalid tokens, at {} a second", GUESSERS * GUESSES_PER_SECOND);
    let flood_row = Row::new(GUESSED, flood_lateness.p99_ms(), "ms (p99)").latencies(&flood_lateness).detail(detail);
    Ok(vec![row, flood_row.floor(Floor::AtMost(100.0))])
}

/// The number of clients that send invalid tokens, and the rate of each: about 100,000 requests a minute in all.
const GUESSERS: u64 = 17;
const GUESSES_PER_SECOND: u64 = 100;

/// Clients that send invalid tokens until this value is dropped.
struct InvalidTokenFlood {
    rejected: Arc<AtomicU64>,
    _tasks: JoinSet<()>,
}

fn start_invalid_token_flood(cluster: &ProcessCluster) -> Result<InvalidTokenFlood> {
    let rejected = Arc::<AtomicU64>::default();
    let mut tasks = JoinSet::new();
    for _ in 0..GUESSERS {
        let client = cluster.unauthenticated_client()?;
        let rejected = rejected.clone();
        tasks.spawn(async move {
            let mut ticks = tokio::time::interval(Duration::from_secs(1) / GUESSES_PER_SECOND as u32);
            loop {
                ticks.tick().await;
                let is_refused = client.whoami().await.is_err_and(|error| error.problem().is_some());
                rejected.fetch_add(u64::from(is_refused), Ordering::Relaxed);
            }
        });
    }
    Ok(InvalidTokenFlood { rejected, _tasks: tasks })
}

pub async fn paced(options: &BenchOptions) -> Result<Vec<Row>> {
    let seconds: u64 = options.size(30, 5);
    let outcome = fire(options, PER_SECOND * seconds, |n| Millis(n * 1000 / PER_SECOND)).await?;
    let p99_ms = outcome.lateness.p99_ms();
    let row = Row::new(PACED, p99_ms, "ms (p99)").latencies(&outcome.lateness).floor(Floor::AtMost(20.0));
    Ok(vec![row.cost(outcome.cost).detail(format!("{PER_SECOND}/s for {seconds} s, received minus due"))])
}

pub struct Outcome {
    pub lateness: Latencies,
    /// The time from the first due time to the arrival of the last delivery.
    last_us: i64,
    /// From the first due time until every run had ended.
    pub cost: Cost,
}

async fn fire(options: &BenchOptions, count: u64, offset: impl Fn(u64) -> Millis) -> Result<Outcome> {
    fire_on(&options.cluster().await?, count, offset).await
}

/// Submits `count` tasks, the n-th due `offset(n)` after a start time in the near future, and waits until all have
/// fired and ended.
pub async fn fire_on(cluster: &ProcessCluster, count: u64, offset: impl Fn(u64) -> Millis) -> Result<Outcome> {
    let receiver = Receiver::start()?;
    let setup_time = Duration::from_secs(2 + count / SETUP_PER_SECOND);
    let start = clock::now().saturating_add(setup_time.into());
    let times: Vec<Timestamp> = (0..count).map(|n| start.saturating_add(offset(n))).collect();
    let last = times.iter().max().copied().unwrap_or(start);
    let placed = submit_due(cluster, &receiver.url(), times, setup_time).await?;
    ensure!(clock::now() < start, "submitting {count} tasks took longer than {} s", setup_time.as_secs());

    sleep(start.since(clock::now()).to_std()).await;
    let meter = Meter::read(cluster).await?;
    let due_in = last.since(clock::now()).to_std();
    receiver.wait_occurrences(placed.tasks.len(), due_in + SETTLE).await;
    settle::runs_ended(cluster, SETTLE).await?;
    let cost = meter.cost(cluster, count).await?;
    verify(cluster, &receiver, &placed).await?;
    let mut lateness = Latencies::default();
    let deliveries = receiver.received().deliveries;
    for delivery in &deliveries {
        lateness.record_us(delivery.lateness_us());
    }
    let last_us = deliveries.iter().map(|delivery: &Delivery| delivery.received_at.after(start)).max();
    Ok(Outcome { lateness, last_us: last_us.unwrap_or_default(), cost })
}

/// Checks that every occurrence fired exactly once, and that nothing was redelivered, since no fault was injected.
async fn verify(cluster: &ProcessCluster, receiver: &Receiver, placed: &CreatedTasks) -> Result<()> {
    let received = receiver.received();
    let detail = RunDetail::Only(redelivered_runs(&received));
    let committed = committed::read(&cluster.client()?, &placed.tasks, &detail).await?;
    let verdict = check_history(&placed.expected, &committed, &received);
    ensure!(verdict.passed(), "guarantees violated:\n{verdict}");
    ensure!(verdict.repeats == 0, "{} deliveries were repeated without a fault", verdict.repeats);
    Ok(())
}
