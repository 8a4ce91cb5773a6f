//! Measures the effect of noisy neighbours: a receiver that never responds, and readers that never stop. Each runs
//! alongside tasks that come due at a steady rate, whose lateness is first measured alone.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use campanile_client::Client;
use campanile_model::{Millis, Timestamp};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::BenchOptions;
use super::pending::{URL, fill, largest_rss_mib};
use super::tasks::{batch_json, far_future, submit_due};
use crate::clock;
use crate::cluster::ProcessCluster;
use crate::exposition::{Exposition, Histogram};
use crate::latency::Latencies;
use crate::load::{Connection, Endpoint, Flood, Load};
use crate::receiver::{Delivery, Receiver};
use crate::report::{Floor, Row};

pub const DEAD_RECEIVER: &str = "dead_receiver";
pub const DEAD_RECEIVER_RSS: &str = "dead_receiver_rss";
pub const READS: &str = "election_under_reads";
pub const READS_LATENESS: &str = "election_under_reads_lateness";
pub const READS_HEARTBEATS: &str = "election_under_reads_heartbeats";
/// The rate of the steady tasks.
const PER_SECOND: u64 = 20;
const SETTLE: Duration = Duration::from_secs(60);
const READY: Duration = Duration::from_secs(30);
/// The submit rate assumed when choosing the first due time.
const SETUP_PER_SECOND: u64 = 3000;

/// Checks that many attempts stuck on a receiver that never responds do not delay other deliveries.
pub async fn dead_receiver(options: &BenchOptions) -> Result<Vec<Row>> {
    let (dead, seconds) = options.size((300_000, 30), (20_000, 5));
    let cluster = options.cluster().await?;
    let alone = steady(&cluster, Duration::from_secs(3), seconds).await?;
    // Accepts connections and holds them open without responding.
    let listener = TcpListener::bind("127.0.0.1:0").await.context("binding the dead receiver")?;
    let url = format!("http://{}/", listener.local_addr()?);
    let mut stuck = JoinSet::new();
    stuck.spawn(async move {
        let mut connections = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.push(stream);
        }
    });
    let setup_time = Duration::from_secs(3 + dead / SETUP_PER_SECOND);
    let due = clock::now().saturating_add(setup_time.into());
    submit_due(&cluster, &url, vec![due; dead as usize], setup_time).await?;
    let left = due.since(clock::now()).to_std();
    let loaded = steady_deliveries(&cluster, left + Duration::from_secs(1), seconds).await?;
    let most_delayed = due_times_of_most_delayed(&loaded, due);
    let loaded = lateness(&loaded);
    let rss = largest_rss_mib(&cluster)?;
    let times = loaded.p99_ms() / alone.p99_ms();
    let detail = format!(
        "{dead} due at once to a receiver that never responds; alone {:.1} ms (p99); the most delayed were due \
         {most_delayed} s after the burst",
        alone.p99_ms()
    );
    let late = Row::new(DEAD_RECEIVER, times, "times alone (p99)").latencies(&loaded).detail(detail);
    let rss = Row::new(DEAD_RECEIVER_RSS, rss, "MiB").detail("memory of the largest node");
    Ok(vec![options.floor(late, Floor::AtMost(2.0)), options.floor(rss, Floor::AtMost(300.0))])
}

/// Checks that heavy reads (filtered lists and digests on many connections), with a few batch writers, cause no
/// election.
pub async fn reads(options: &BenchOptions) -> Result<Vec<Row>> {
    const CONNECTIONS: usize = 256;
    const WRITERS: usize = 4;
    const BATCHES: Flood = Flood { per_second: 10.0 };
    const BATCH_TASKS: u64 = 100;
    let (tasks, seconds) = options.size((1_000_000, 60), (50_000, 5));
    let cluster = options.cluster().await?;
    fill(&cluster, 0, tasks).await?;
    let alone = steady(&cluster, Duration::from_secs(3), seconds).await?;
    let before = cluster.leader_view(READY).await?.term;
    let idle = heartbeats(&cluster).await?;
    let responses = Arc::new(AtomicU64::new(0));
    let nodes = cluster.endpoints();
    let mut readers = JoinSet::new();
    for n in 0..CONNECTIONS {
        let mut connection = Connection::open(&nodes[n % nodes.len()], Endpoint::Single).await?;
        let responses = responses.clone();
        readers.spawn(async move {
            const PATHS: [&str; 4] = [
                "/v1/namespaces/default/tasks?limit=1000",
                "/v1/namespaces/default/tasks?label=team%3Dnone",
                "/v1/namespaces/default/tasks?state=paused&limit=100",
                "/v1/cluster/digest",
            ];
            for path in PATHS.into_iter().cycle().skip(n) {
                // Rejections count as responses: there are more readers than the nodes admit at once.
                if connection.get(path).await.is_err() {
                    return;
                }
                responses.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    let ahead = Duration::from_secs(3);
    let now = clock::now();
    let batches = Load::closed(Endpoint::Batch, WRITERS, u64::MAX, ahead + Duration::from_secs(seconds));
    // Use a flood, so that rejections are not errors.
    let batches = Load { flood: Some(BATCHES), ..batches };
    let batch = move |n: u64| {
        batch_json(URL, (n * BATCH_TASKS..(n + 1) * BATCH_TASKS).map(|task| far_future(now, tasks + task)))
    };
    let (loaded, written) = tokio::try_join!(steady(&cluster, ahead, seconds), batches.run(&nodes, batch))?;
    readers.shutdown().await;
    let elections = cluster.leader_view(READY).await?.term - before;
    let responses = responses.load(Ordering::Relaxed);
    let detail = format!(
        "{CONNECTIONS} connections reading {tasks} tasks got {responses} responses in {seconds} s; {} more \
         tasks were written meanwhile",
        written.tasks
    );
    let election_row = Row::new(READS, elections as f64, "elections").floor(Floor::AtMost(0.0)).detail(detail);
    let times = loaded.p99_ms() / alone.p99_ms();
    let late = Row::new(READS_LATENESS, times, "times idle (p99)").latencies(&loaded);
    let late = late.detail(format!("idle {:.1} ms (p99)", alone.p99_ms()));
    // A newly elected leader has no earlier samples to subtract.
    let busy = heartbeats(&cluster).await?;
    let busy = if elections == 0 { busy.since(&idle) } else { busy };
    let heartbeat_ms = busy.quantile(0.99).context("the leader has sent no heartbeat")? * 1000.0;
    let heartbeat_row = Row::new(READS_HEARTBEATS, heartbeat_ms, "ms (p99)")
        .detail("heartbeat round trips to followers, from a histogram");
    Ok(vec![election_row, options.floor(late, Floor::AtMost(3.0)), options.floor(heartbeat_row, Floor::AtMost(20.0))])
}

/// Returns the leader's histogram of heartbeat round trips.
async fn heartbeats(cluster: &ProcessCluster) -> Result<Histogram> {
    let leader = cluster.leader(READY).await?;
    let leader = Client::builder([cluster.node(leader).api.as_str()]).build()?;
    Exposition::new(leader.metrics().await?).histogram("campanile_raft_heartbeat_seconds")
}

/// Measures the lateness of tasks that come due at a steady rate, starting after `ahead`. Fails unless all are
/// delivered.
pub async fn steady(cluster: &ProcessCluster, ahead: Duration, seconds: u64) -> Result<Latencies> {
    Ok(lateness(&steady_deliveries(cluster, ahead, seconds).await?))
}

async fn steady_deliveries(cluster: &ProcessCluster, ahead: Duration, seconds: u64) -> Result<Vec<Delivery>> {
    let receiver = Receiver::start()?;
    let start = clock::now().saturating_add(ahead.into());
    let count = PER_SECOND * seconds;
    let times: Vec<Timestamp> = (0..count).map(|n| start.saturating_add(Millis(n * 1000 / PER_SECOND))).collect();
    let placed = submit_due(cluster, &receiver.url(), times, ahead).await?;
    let within = ahead + Duration::from_secs(seconds) + SETTLE;
    ensure!(receiver.wait_occurrences(placed.tasks.len(), within).await, "some due occurrences were not delivered");
    Ok(receiver.received().deliveries)
}

fn lateness(deliveries: &[Delivery]) -> Latencies {
    let mut lateness = Latencies::default();
    for delivery in deliveries {
        lateness.record_us(delivery.lateness_us());
    }
    lateness
}

/// Lists when the ten most delayed deliveries were due, in seconds after `start` and in order. Times that are close
/// together point to a single stall.
fn due_times_of_most_delayed(deliveries: &[Delivery], start: Timestamp) -> String {
    const COUNT: usize = 10;
    let mut most_delayed: Vec<&Delivery> = deliveries.iter().collect();
    most_delayed.sort_by_key(|delivery| Reverse(delivery.lateness_us()));
    most_delayed.truncate(COUNT);
    most_delayed.sort_by_key(|delivery| delivery.scheduled_at);
    let seconds = |delivery: &&Delivery| format!("{:.1}", delivery.scheduled_at.since(start).to_std().as_secs_f64());
    most_delayed.iter().map(seconds).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use campanile_model::{OccurrenceId, Origin, RunId, TaskId, Token};

    use super::*;
    use crate::clock::Micros;

    #[test]
    fn the_most_delayed_deliveries_are_listed_by_due_time() {
        let start = Timestamp::from_millis(5000);
        let delivery = |(due_ms, late_ms): (u64, i64)| {
            let scheduled_at = start.saturating_add(Millis(due_ms));
            Delivery {
                occurrence: OccurrenceId { task: TaskId(due_ms), scheduled_at, origin: Origin::Schedule },
                run: RunId(due_ms),
                attempt: 1,
                token: Token(1),
                scheduled_at,
                received_at: Micros((scheduled_at.as_millis() + late_ms) * 1000),
                status: 200,
                task: String::new(),
            }
        };
        let on_time = (0..20).map(|n| (n * 100, 5));
        let late = [(30_060, 40), (30_000, 41), (7449, 6)];
        let deliveries: Vec<Delivery> = late.into_iter().chain(on_time).map(delivery).collect();
        let listed = due_times_of_most_delayed(&deliveries, start);
        assert!(listed.ends_with(" 7.4 30.0 30.1"), "{listed}");
        assert_eq!(listed.split(' ').count(), 10);
    }
}
