//! Measures catch-up after millions of tasks came due while no node was running: how long it takes, how much memory it
//! needs, and how it delays on-time tasks. The overdue tasks are not delivered: their receiver never responds, and each
//! node may open only one connection to it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use campanile_client::{Condition, RunQuery};
use campanile_model::{Millis, TaskSpec, Timestamp};
use tokio::time::sleep;

use super::BenchOptions;
use super::neighbours::steady;
use super::pending::largest_rss_mib;
use super::tasks::{BATCH, batch_json, task_json};
use crate::clock;
use crate::cluster::ProcessCluster;
use crate::load::{Endpoint, Load};
use crate::receiver::{Behaviour, Receiver};
use crate::report::{Floor, Row};

pub const OVERDUE: &str = "overdue";
pub const RSS: &str = "overdue_rss";
pub const LATENESS: &str = "overdue_lateness";
/// The maximum number of overdue occurrences processed in a second.
const CATCH_UP_RATE: &str = "20000";
/// The benchmark times out if catch-up is slower than this.
const SLOWEST_PER_SECOND: u64 = 1000;
const CONNECTIONS: usize = 6;
/// The submit rate assumed when choosing the first due time: a third of the target for batches.
const SETUP_PER_SECOND: u64 = 20_000;
/// How overdue the last task is when the nodes restart: longer than what still counts as on time.
const OVERDUE_BY: Duration = Duration::from_secs(11);
/// The number of named tasks, spread evenly among the others, that show the order of firing.
const MARKERS: u64 = 20;
/// A response delay that outlasts the measurement.
const NEVER: Duration = Duration::from_secs(36_000);
/// The delay before the first on-time task is due.
const AHEAD: Duration = Duration::from_secs(5);
const READY: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(200);

pub async fn measure(options: &BenchOptions) -> Result<Vec<Row>> {
    let count = if options.full { 10_000_000 } else { options.size(1_000_000, 50_000) };
    let (within, seconds) = options.size((Millis(60_000), 20), (Millis(2000), 5));
    let mut cluster =
        options.cluster_with(&["--http-connections-per-host", "1", "--catch-up-rate", CATCH_UP_RATE]).await?;
    let receiver = Receiver::start()?;
    receiver.set_behaviour(Behaviour { delay: NEVER, ..Behaviour::default() });
    let setup_time = Duration::from_secs(5 + count / SETUP_PER_SECOND);
    let start = clock::now().saturating_add(setup_time.into());
    let due = move |n: u64| start.saturating_add(Millis(n * within.0 / count));
    submit_tasks(&cluster, &receiver.url(), count, setup_time, due).await?;
    ensure!(clock::now() < start, "submitting {count} tasks took longer than {} s", setup_time.as_secs());

    for id in cluster.ids() {
        cluster.kill9(id)?;
    }
    sleep(due(count).since(clock::now()).to_std() + OVERDUE_BY).await;
    let began = Instant::now();
    for id in cluster.ids() {
        cluster.spawn(id)?;
    }
    cluster.wait_all_ready(READY).await?;
    let all = count + MARKERS;
    let (caught_up, on_time) = tokio::join!(catch_up(&cluster, all, began), steady(&cluster, AHEAD, seconds));
    let (took, rss_mib) = caught_up?;
    let on_time = on_time?;
    let fired = cluster.leader_view(READY).await?.live_runs;
    ensure!(fired >= all, "only {fired} of {all} tasks have fired");
    check_order(&cluster).await?;

    let detail = format!(
        "{count} one-time tasks came due within {} s while no node was running; all fired, oldest first, at \
         most {CATCH_UP_RATE} a second",
        within.to_std().as_secs()
    );
    let rss = Row::new(RSS, rss_mib, "MiB").detail("peak memory of the largest node");
    let late = Row::new(LATENESS, on_time.p99_ms(), "ms (p99)").latencies(&on_time);
    Ok(vec![
        Row::new(OVERDUE, took.as_secs_f64(), "s").detail(detail),
        options.floor(rss, Floor::AtMost(if options.full { 512.0 } else { 300.0 })),
        late.detail("lateness of on-time tasks during the catch-up"),
    ])
}

/// Submits `count` tasks and the markers.
async fn submit_tasks(
    cluster: &ProcessCluster,
    url: &str,
    count: u64,
    within: Duration,
    due: impl Fn(u64) -> Timestamp + Copy + Send + Sync + 'static,
) -> Result<()> {
    let client = cluster.client()?;
    for marker in 0..MARKERS {
        let spec: TaskSpec = serde_json::from_str(&task_json(url, due(marker * count / MARKERS)))?;
        client.put_task(&name(marker), &spec, Condition::None).await.context("submitting a marker task")?;
    }
    let url = url.to_owned();
    let requests = count / BATCH as u64;
    let load = Load::closed(Endpoint::Batch, CONNECTIONS, requests, within);
    let body = move |n: u64| batch_json(&url, (n * BATCH as u64..(n + 1) * BATCH as u64).map(due));
    let submitted = load.run(&cluster.endpoints(), body).await?;
    ensure!(submitted.requests == requests, "submitting {count} tasks took longer than {} s", within.as_secs());
    Ok(())
}

fn name(marker: u64) -> String {
    format!("marker-{marker}")
}

/// Waits until `count` tasks have fired. Returns the elapsed time and the peak memory of the largest node in MiB.
async fn catch_up(cluster: &ProcessCluster, count: u64, began: Instant) -> Result<(Duration, f64)> {
    let deadline = began + READY + Duration::from_secs(count / SLOWEST_PER_SECOND);
    let mut rss_mib: f64 = 0.0;
    loop {
        rss_mib = rss_mib.max(largest_rss_mib(cluster)?);
        let fired = cluster.leader_view(READY).await?.live_runs;
        if fired >= count {
            return Ok((began.elapsed(), rss_mib));
        }
        ensure!(Instant::now() < deadline, "only {fired} of {count} tasks fired in {} s", began.elapsed().as_secs());
        sleep(POLL).await;
    }
}

/// Checks that the markers fired in the order of their due times.
async fn check_order(cluster: &ProcessCluster) -> Result<()> {
    let client = cluster.client()?;
    let mut fired = Vec::new();
    for marker in 0..MARKERS {
        let runs = client.list_runs(&name(marker), &RunQuery::default()).await?;
        fired.push(runs.items.first().context("a marker has not fired")?.fired_at);
    }
    ensure!(fired.is_sorted(), "later tasks fired before earlier ones: {fired:?}");
    Ok(())
}
