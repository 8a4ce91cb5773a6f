//! The soak test, an hour at half load: recurring tasks fire continuously, tasks are created and deleted at the same
//! rate, and retention removes old runs. Memory, disk use and latencies must stay flat; the rows report their growth
//! per hour.
//!
//! Every delivery must be its task's next occurrence. A gap or a repeat fails the test.

use std::collections::{HashMap, VecDeque};
use std::fmt::Write;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use campanile_client::{Client, DeleteTask};
use campanile_model::api::BatchLine;
use campanile_model::{Millis, TaskId, Timestamp};
use futures::stream::{self, StreamExt, TryStreamExt};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::BenchOptions;
use super::pending::{largest_disk_mib, largest_log_mib, largest_rss_mib};
use super::tasks::PAYLOAD;
use crate::clock;
use crate::latency::Latencies;
use crate::receiver::Receiver;
use crate::report::Row;

pub const RSS: &str = "soak_rss";
pub const DISK: &str = "soak_disk";
pub const LOG: &str = "soak_disk_log";
pub const LATENESS: &str = "soak_lateness";
pub const SUBMIT: &str = "soak_submit";
/// The number of recurring tasks, each of which fires once in a `PERIOD`.
const TASKS: u64 = 20_000;
const PERIOD: Millis = Millis(10_000);
/// Tasks created and deleted each second.
const TURNOVER: u64 = 50;
/// The delay from creating a task to its first occurrence.
const AHEAD: Millis = Millis(15_000);
/// The limit on concurrent deletes.
const PARALLEL: usize = 16;
/// The number of samples in a soak. The first quarter is warm-up.
const SAMPLES: u32 = 120;
/// How long deliveries in flight at the end have to arrive.
const SETTLE: Duration = Duration::from_secs(15);
const MAX_LATENESS: Millis = Millis(10_000);
/// A shorter soak has too few samples for a slope.
pub const SHORTEST: Duration = Duration::from_secs(60);

pub async fn measure(options: &BenchOptions) -> Result<Vec<Row>> {
    let cluster = options.cluster().await?;
    let receiver = Receiver::start()?;
    let mut soak = Soak {
        client: cluster.client()?,
        url: receiver.url(),
        tasks: VecDeque::new(),
        due: NextDue::default(),
        submits: Latencies::default(),
    };
    let tasks = options.size(TASKS, TASKS / 10);
    while (soak.tasks.len() as u64) < tasks {
        soak.insert(1000.min(tasks - soak.tasks.len() as u64)).await?;
    }
    sleep(AHEAD.to_std()).await;
    // Discard the latencies of the initial load.
    soak.submits = Latencies::default();
    let started = Instant::now();
    let cpu_before = cluster.cpu()?;
    let mut samples: Vec<Sample> = Vec::new();
    let mut fires = 0;
    let mut lateness = Latencies::default();
    let mut submits = Latencies::default();
    let mut late = Latencies::default();
    let mut second = interval(Duration::from_secs(1));
    second.set_missed_tick_behavior(MissedTickBehavior::Skip);
    while started.elapsed() < options.soak {
        second.tick().await;
        soak.insert(TURNOVER).await?;
        late.add(&soak.check_deliveries(&receiver)?);
        soak.delete(TURNOVER).await?;
        if started.elapsed() >= options.soak * (samples.len() as u32 + 1) / SAMPLES {
            let late = std::mem::take(&mut late);
            let submitted = std::mem::take(&mut soak.submits);
            samples.push(Sample {
                hours: started.elapsed().as_secs_f64() / 3600.0,
                rss_mib: largest_rss_mib(&cluster)?,
                disk_mib: largest_disk_mib(&cluster)?,
                log_mib: largest_log_mib(&cluster)?,
                lateness_ms: late.p99_ms(),
                submit_ms: submitted.p99_ms(),
            });
            fires += late.len();
            lateness.add(&late);
            submits.add(&submitted);
        }
    }
    let took = started.elapsed();
    let cores = cluster.cpu()?.saturating_sub(cpu_before).as_secs_f64() / took.as_secs_f64();
    sleep(SETTLE).await;
    soak.check_deliveries(&receiver)?;
    soak.due.check_none_missing(clock::now(), MAX_LATENESS)?;

    let load = format!(
        "{fires} fires in {:.0} s, {TURNOVER} tasks created and {TURNOVER} deleted a second, nodes using \
         {cores:.2} cores",
        took.as_secs_f64()
    );
    let row = |name: &str, unit, what: &str, of: fn(&Sample) -> f64| {
        let steady = &samples[samples.len() / 4..];
        let first = steady.first().map_or(0.0, of);
        let last = steady.last().map_or(0.0, of);
        let points: Vec<(f64, f64)> = steady.iter().map(|sample| (sample.hours, of(sample))).collect();
        Row::new(name, slope(&points), unit).detail(format!("{what}: {first:.1} after warm-up, {last:.1} at the end"))
    };
    Ok(vec![
        row(RSS, "MiB/h", "largest node's memory", |sample| sample.rss_mib),
        row(DISK, "MiB/h", "largest node's disk", |sample| sample.disk_mib),
        row(LOG, "MiB/h", "the Raft log's part of the disk, which varies between snapshots", |sample| sample.log_mib),
        row(LATENESS, "ms/h (p99)", &load, |sample| sample.lateness_ms).latencies(&lateness),
        row(SUBMIT, "ms/h (p99)", "a batch of 50", |sample| sample.submit_ms).latencies(&submits),
    ])
}

struct Sample {
    hours: f64,
    rss_mib: f64,
    disk_mib: f64,
    log_mib: f64,
    lateness_ms: f64,
    submit_ms: f64,
}

/// Returns the slope of the least-squares line, or 0 for fewer than two points.
fn slope(points: &[(f64, f64)]) -> f64 {
    let count = points.len() as f64;
    let mean = |of: fn(&(f64, f64)) -> f64| points.iter().map(of).sum::<f64>() / count;
    let x = mean(|point| point.0);
    let y = mean(|point| point.1);
    let spread: f64 = points.iter().map(|point| (point.0 - x).powi(2)).sum();
    if points.len() < 2 || spread == 0.0 {
        return 0.0;
    }
    points.iter().map(|point| (point.0 - x) * (point.1 - y)).sum::<f64>() / spread
}

/// The next expected occurrence of each task.
#[derive(Default)]
struct NextDue(HashMap<TaskId, Timestamp>);

impl NextDue {
    /// Checks that a delivery is its task's next occurrence. Ignores unknown tasks.
    fn on_delivery(&mut self, task: TaskId, at: Timestamp) -> Result<()> {
        let Some(next) = self.0.get_mut(&task) else { return Ok(()) };
        ensure!(at == *next, "{task} fired for {at}, expected {next}");
        *next = next.saturating_add(PERIOD);
        Ok(())
    }

    /// Fails if an undelivered occurrence has been due for longer than `max_lateness`.
    fn check_none_missing(&self, now: Timestamp, max_lateness: Millis) -> Result<()> {
        match self.0.iter().find(|(_, next)| next.saturating_add(max_lateness) < now) {
            Some((task, next)) => bail!("{task} has not fired for {next}"),
            None => Ok(()),
        }
    }
}

struct Soak {
    client: Client,
    url: String,
    /// The live tasks, oldest first.
    tasks: VecDeque<TaskId>,
    due: NextDue,
    /// The latencies of batch submits.
    submits: Latencies,
}

impl Soak {
    async fn insert(&mut self, count: u64) -> Result<()> {
        let start = clock::now().saturating_add(AHEAD);
        let lines = batch(&self.url, count, |n| start.saturating_add(Millis(n * PERIOD.0 / count)));
        let sent = Instant::now();
        for line in self.client.create_batch_raw(lines, None).await? {
            match line {
                BatchLine::Written { task, .. } => {
                    self.tasks.push_back(task.id);
                    let next = task.next.with_context(|| format!("{} is never due", task.id))?;
                    self.due.0.insert(task.id, next.scheduled_at);
                }
                BatchLine::Refused { error, .. } => bail!("a task was rejected: {}: {}", error.code, error.detail),
            }
        }
        self.submits.record(sent.elapsed());
        Ok(())
    }

    /// Deletes the oldest tasks. Their last deliveries may still arrive, and are not checked.
    async fn delete(&mut self, count: u64) -> Result<()> {
        let gone: Vec<TaskId> = self.tasks.drain(..(count as usize).min(self.tasks.len())).collect();
        let deletes = gone.into_iter().map(|task| delete(&self.client, task, self.due.0.remove(&task)));
        stream::iter(deletes).buffer_unordered(PARALLEL).try_collect::<Vec<_>>().await?;
        Ok(())
    }

    /// Checks the deliveries since the last call, and returns their lateness.
    fn check_deliveries(&mut self, receiver: &Receiver) -> Result<Latencies> {
        let received = receiver.drain();
        ensure!(received.malformed.is_empty(), "malformed webhook: {}", received.malformed[0]);
        let mut lateness = Latencies::default();
        for delivery in received.deliveries {
            lateness.record_us(delivery.lateness_us());
            self.due.on_delivery(delivery.occurrence.task, delivery.scheduled_at)?;
        }
        Ok(lateness)
    }
}

/// Deletes a task. The client retries a delete whose response was lost, and then gets `task_not_found`. That is
/// accepted if the task was firing until now, which a recent `next` shows.
async fn delete(client: &Client, task: TaskId, next: Option<Timestamp>) -> Result<()> {
    match client.delete_task(&task.to_string(), DeleteTask::default()).await {
        Err(error) if error.code() == Some("task_not_found") => {
            let is_fresh = next.is_some_and(|next| next.saturating_add(MAX_LATENESS) >= clock::now());
            ensure!(is_fresh, "{task} does not exist, and has not fired for {next:?}");
            Ok(())
        }
        result => Ok(result.map(drop)?),
    }
}

/// Builds a batch of tasks that recur from `at(n)` on, and retain finished runs for a minute.
fn batch(url: &str, count: u64, at: impl Fn(u64) -> Timestamp) -> Bytes {
    let mut lines = String::new();
    let period = PERIOD.0 / 1000;
    for n in 0..count {
        let start = at(n);
        // Writing into a string cannot fail.
        let _ = writeln!(
            lines,
            r#"{{"schedules":[{{"repeat":"R/{start}/PT{period}S"}}],"target":{{"http":{{"url":"{url}"}}}},"payload":"{PAYLOAD}","retention":{{"runs":1,"age":"1m"}}}}"#
        );
    }
    lines.into()
}

#[cfg(test)]
mod tests {
    use campanile_model::TaskSpec;

    use super::*;

    #[test]
    fn slope_is_the_least_squares_slope() {
        assert_eq!(slope(&[(0.0, 5.0), (1.0, 7.0), (2.0, 9.0)]), 2.0);
        assert_eq!(slope(&[(0.0, 4.0), (1.0, 4.0)]), 0.0);
        assert_eq!([slope(&[]), slope(&[(1.0, 3.0)])], [0.0, 0.0]);
    }

    #[test]
    fn gaps_repeats_and_missing_deliveries_are_detected() {
        let at = |periods: u64| Timestamp::from_millis(0).saturating_add(Millis(periods * PERIOD.0));
        let mut due = NextDue(HashMap::from([(TaskId(1), at(1))]));
        assert!(due.on_delivery(TaskId(1), at(2)).is_err(), "the first occurrence is missing");
        due.on_delivery(TaskId(1), at(1)).unwrap();
        assert!(due.on_delivery(TaskId(1), at(1)).is_err(), "a repeat");
        assert!(due.on_delivery(TaskId(1), at(3)).is_err(), "a gap");
        due.on_delivery(TaskId(2), at(7)).unwrap();
        due.check_none_missing(at(3), PERIOD).unwrap();
        assert!(due.check_none_missing(at(4), PERIOD).is_err(), "the occurrence at period 2 was never delivered");
    }

    #[test]
    fn the_batch_contains_valid_definitions() {
        let lines = batch("http://127.0.0.1:9000/hook", 2, |n| Timestamp::from_millis(n as i64));
        let specs: Vec<TaskSpec> =
            serde_json::Deserializer::from_slice(&lines).into_iter().collect::<Result<_, _>>().unwrap();
        assert_eq!(specs.len(), 2);
        assert_eq!(specs[0].retention.runs, 1);
    }
}
