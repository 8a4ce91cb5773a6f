//! Measures how long firing stops when the leader is killed with SIGKILL under load: from the kill to the first
//! delivery of an occurrence that came due after it. No occurrence may be lost or fire twice.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use campanile_model::{Millis, Timestamp};
use tokio::time::{Instant, sleep_until};

use super::BenchOptions;
use super::tasks::submit_due;
use crate::check::{check_history, redelivered_runs};
use crate::clock::{self, Micros};
use crate::cluster::ProcessCluster;
use crate::committed::{self, RunDetail};
use crate::latency::Latencies;
use crate::receiver::Receiver;
use crate::report::{Floor, Row};
use crate::settle;

pub const NAME: &str = "failover";
const PER_SECOND: u64 = 1000;
/// The first task is due this long after submission starts; tasks then come due for the length of `ROUND`.
const AHEAD: Duration = Duration::from_secs(4);
const ROUND: Duration = Duration::from_secs(6);
/// The leader is killed this long after the first task is due.
const KILL_AFTER: Duration = Duration::from_secs(2);
const SETTLE: Duration = Duration::from_secs(30);
const READY: Duration = Duration::from_secs(30);

pub async fn measure(options: &BenchOptions) -> Result<Vec<Row>> {
    let kills: u32 = options.size(30, 2);
    let mut cluster = options.cluster().await?;
    let mut takeovers = Latencies::default();
    let mut repeats = 0;
    for n in 1..=kills {
        let (takeover_us, new_repeats) = kill_once(&mut cluster).await.with_context(|| format!("kill {n}"))?;
        takeovers.record_us(takeover_us);
        repeats += new_repeats;
    }
    let row = Row::new(NAME, takeovers.p99_ms() / 1000.0, "s (p99)").latencies(&takeovers).floor(Floor::AtMost(1.5));
    Ok(vec![
        row.detail(format!(
            "{kills} kills at {PER_SECOND} fires/s; none lost, none fired twice, {repeats} redelivered"
        )),
    ])
}

/// Runs one round with one kill. Returns the microseconds until the next on-time fire, and the number of redeliveries.
pub async fn kill_once(cluster: &mut ProcessCluster) -> Result<(i64, usize)> {
    // Each round has its own receiver, so that it is checked on its own.
    let receiver = Receiver::start()?;
    let start = clock::now().saturating_add(AHEAD.into());
    let kill_at = Instant::now() + AHEAD + KILL_AFTER;
    let count = ROUND.as_secs() * PER_SECOND;
    let times: Vec<Timestamp> = (0..count).map(|n| start.saturating_add(Millis(n * 1000 / PER_SECOND))).collect();
    let placed = submit_due(cluster, &receiver.url(), times, AHEAD).await?;
    ensure!(clock::now() < start, "submitting {count} tasks took longer than {} s", AHEAD.as_secs());

    sleep_until(kill_at).await;
    let leader = cluster.leader(READY).await?;
    cluster.kill9(leader)?;
    let killed = Micros::now();
    receiver.wait_occurrences(placed.tasks.len(), ROUND + SETTLE).await;
    settle::runs_ended(cluster, SETTLE).await?;
    cluster.restart(leader, READY).await?;

    let received = receiver.received();
    let detail = RunDetail::Only(redelivered_runs(&received));
    let committed = committed::read(&cluster.client()?, &placed.tasks, &detail).await?;
    let verdict = check_history(&placed.expected, &committed, &received);
    ensure!(verdict.passed(), "guarantees violated:\n{verdict}");
    // Only the next leader can have fired what came due after the kill.
    let after = received.deliveries.iter().filter(|delivery| killed.after(delivery.scheduled_at) < 0);
    let first = after.map(|delivery| delivery.received_at).min().context("nothing was due after the kill")?;
    Ok((first.0 - killed.0, verdict.repeats))
}
