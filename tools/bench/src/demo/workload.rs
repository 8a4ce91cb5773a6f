//! The demo's workload: a crontab imported through the command line, repeating tasks, and one-time tasks submitted at a
//! steady rate. It records the occurrences that they must fire.

use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use campanile_client::{Client, Condition, TaskQuery};
use campanile_model::api::{Change, TaskWritten};
use campanile_model::limits::PAGE_ITEMS;
use campanile_model::{
    CatchUp, CatchUpPolicy, HttpTarget, Json, Millis, Schedule, Target, TaskId, TaskSpec, Timestamp,
};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::oracle::{self, ActiveWindow};
use crate::check::{Expectation, Expected};
use crate::clock;
use crate::cluster::ProcessCluster;

const ONE_SHOTS_PER_SECOND: u64 = 100;
/// The range of delays between submitting a one-time task and its due time.
const ONE_SHOT_MIN: Millis = Millis(200);
pub const ONE_SHOT_MAX: Millis = Millis(3000);
/// The limit on concurrent submits. Submitting stalls at the limit, for example while there is no leader.
const SUBMITS_IN_FLIGHT: usize = 256;
/// Periods of the tasks that repeat until the end.
const PERIODS: [Millis; 4] = [Millis(200), Millis(500), Millis(1000), Millis(3000)];
/// How many times the task with a limited count fires.
const REMAINING: u32 = 7;

/// The tasks submitted so far, and their expected occurrences.
#[derive(Debug, Default)]
pub struct Submissions {
    pub tasks: Vec<TaskId>,
    /// The ids and names of the repeating tasks.
    repeating: Vec<(TaskId, String)>,
    pub expected: Expected,
    /// Submits that got no response. Their outcome is looked up at the end.
    pub unanswered: Vec<(String, TaskSpec)>,
    /// The errors of submits that failed.
    pub refused: Vec<String>,
}

/// Shared between the submitter and the progress display.
pub type SharedSubmissions = Arc<Mutex<Submissions>>;

pub fn with<T>(submissions: &SharedSubmissions, act: impl FnOnce(&mut Submissions) -> T) -> T {
    act(&mut submissions.lock().unwrap_or_else(PoisonError::into_inner))
}

fn target(url: &str) -> Target {
    Target::Http(HttpTarget::new(url))
}

fn spec(url: &str, schedule: Schedule) -> TaskSpec {
    // Occurrences missed during an outage must still fire, so that the expected set is exact.
    let catch_up = CatchUp { policy: CatchUpPolicy::FireAll, ..CatchUp::default() };
    TaskSpec { catch_up, ..TaskSpec::plain(vec![schedule], target(url)) }
}

/// The tasks imported from a crontab, and when the import was sent and acknowledged.
#[derive(Debug)]
pub struct Imported {
    tasks: Vec<(TaskId, String, Schedule)>,
    sent: Timestamp,
    acknowledged: Timestamp,
}

/// Imports a crontab with the `campanile` binary, redirecting its webhooks from 127.0.0.1:9000 to `receiver`.
pub async fn import_crontab(cluster: &ProcessCluster, crontab: &str, receiver: &str) -> Result<Imported> {
    let path = cluster.directory().join("crontab");
    std::fs::write(&path, crontab.replace("127.0.0.1:9000", receiver))?;
    let sent = clock::now();
    run_import(cluster, &path).await?;
    let acknowledged = clock::now();
    let client = cluster.client()?;
    let query = TaskQuery { limit: Some(PAGE_ITEMS), ..TaskQuery::default() };
    let page = client.list_tasks(&query).await.context("listing the imported tasks")?;
    ensure!(page.next_page_token.is_none(), "the crontab has more than {PAGE_ITEMS} tasks");
    let mut tasks = Vec::new();
    for task in page.items {
        for schedule in task.spec.schedules {
            tasks.push((task.id, task.name.clone(), schedule));
        }
    }
    Ok(Imported { tasks, sent, acknowledged })
}

async fn run_import(cluster: &ProcessCluster, crontab: &Path) -> Result<()> {
    let mut command = std::process::Command::new(cluster.binary());
    command.args(["--endpoint", &cluster.urls().join(","), "import", "crontab", "--tz", "UTC", "--source", "demo"]);
    command.arg(crontab).stdin(Stdio::null()).env_remove("CAMPANILE_PROXY");
    if let Some(keys) = cluster.keys_dir() {
        command.env("CAMPANILE_CA", keys.join("ca.pem"));
        command.env("CAMPANILE_TOKEN", std::fs::read_to_string(keys.join("admin.token"))?.trim());
    }
    let output = tokio::task::spawn_blocking(move || command.output()).await?.context("running the import")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "campanile import crontab failed: {}", errors.trim_end());
    Ok(())
}

impl Imported {
    pub fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Pauses the imported tasks, and records the occurrences that they had to fire until then.
    pub async fn stop(&self, client: &Client, submissions: &SharedSubmissions) -> Result<()> {
        for (task, name, schedule) in &self.tasks {
            let pause_sent = clock::now();
            client.pause_task(name, None).await.with_context(|| format!("pausing {name}"))?;
            let sent = self.sent;
            let acknowledged = self.acknowledged;
            let active = ActiveWindow { sent, acknowledged, pause_sent, pause_acknowledged: clock::now() };
            let occurrences =
                active.occurrences(schedule).with_context(|| format!("computing the occurrences of {name}"))?;
            with(submissions, |submissions| {
                submissions.tasks.push(*task);
                for (at, expectation) in occurrences {
                    submissions.expected.scheduled(*task, at, expectation);
                }
            });
        }
        Ok(())
    }
}

/// Creates the repeating tasks, which fire from `start` up to but excluding `end`. Returns their number.
pub async fn create_repeating(
    client: &Client,
    url: &str,
    start: Timestamp,
    end: Timestamp,
    submissions: &SharedSubmissions,
) -> Result<usize> {
    let mut tasks: Vec<(String, TaskSpec, Vec<Timestamp>)> = PERIODS
        .into_iter()
        .map(|period| {
            let repeating = spec(url, Schedule::Every(period));
            let repeating = TaskSpec { start_at: Some(start), end_at: Some(end), ..repeating };
            (format!("every-{period}"), repeating, oracle::every(start, period, end).collect())
        })
        .collect();
    let second = Millis::from_secs(1);
    let counted = spec(url, Schedule::Every(second));
    let counted = TaskSpec { start_at: Some(start), end_at: Some(end), remaining: Some(REMAINING), ..counted };
    tasks.push(("counted".into(), counted, oracle::every(start, second, end).take(REMAINING as usize).collect()));
    let iso = spec(url, Schedule::Repeat(format!("R3/{start}/PT2S")));
    let iso = TaskSpec { end_at: Some(end), ..iso };
    tasks.push(("iso-8601".into(), iso, oracle::every(start, Millis::from_secs(2), end).take(3).collect()));
    let count = tasks.len();
    for (name, spec, times) in tasks {
        let written =
            client.put_task(&name, &spec, Condition::None).await.with_context(|| format!("creating {name}"))?;
        with(submissions, |submissions| {
            submissions.tasks.push(written.id);
            submissions.repeating.push((written.id, name));
            for at in times {
                submissions.expected.scheduled(written.id, at, Expectation::Fire);
            }
        });
    }
    ensure!(clock::now() < start, "creating {count} tasks took until after their start time");
    Ok(count)
}

/// Pauses the repeating tasks early. Later occurrences are no longer expected, and those due while the pause is in
/// flight become optional.
pub async fn stop_repeating(client: &Client, submissions: &SharedSubmissions) -> Result<()> {
    for (task, name) in with(submissions, |submissions| submissions.repeating.clone()) {
        let sent = clock::now();
        match client.pause_task(&name, None).await {
            Ok(_) => {}
            // The task has used up its limited number of fires.
            Err(error) if error.code() == Some("task_finished") => continue,
            Err(error) => return Err(error).with_context(|| format!("pausing {name}")),
        }
        let acknowledged = clock::now();
        with(submissions, |submissions| submissions.expected.stop_task(task, sent, acknowledged));
    }
    Ok(())
}

/// Submits one-time tasks at a steady rate until `stop` is set, then waits for the submits in flight.
pub async fn submit_one_shots(
    client: Client,
    url: String,
    submissions: SharedSubmissions,
    mut stop: watch::Receiver<bool>,
) {
    let permits = Arc::new(Semaphore::new(SUBMITS_IN_FLIGHT));
    let mut ticks = interval(Duration::from_micros(1_000_000 / ONE_SHOTS_PER_SECOND));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut tasks = Vec::new();
    for n in 0_u64.. {
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            _ = ticks.tick() => {}
        }
        let Ok(permit) = permits.clone().acquire_owned().await else { break };
        // Spread the delays over the range, with a stride that is coprime to its length.
        let delay = Millis(ONE_SHOT_MIN.0 + n * 7919 % (ONE_SHOT_MAX.0 - ONE_SHOT_MIN.0));
        let schedule =
            if n.is_multiple_of(2) { Schedule::Delay(delay) } else { Schedule::At(clock::now().saturating_add(delay)) };
        let payload = Json::from_value(&serde_json::json!({ "order": n }));
        let task = TaskSpec { payload: Some(payload), ..spec(&url, schedule) };
        let client = client.clone();
        let submissions = submissions.clone();
        tasks.push(tokio::spawn(async move {
            submit(&client, format!("order-{n}"), task, &submissions).await;
            drop(permit);
        }));
    }
    for outcome in futures::future::join_all(tasks).await {
        if let Err(error) = outcome {
            with(&submissions, |submissions| submissions.refused.push(format!("a submit panicked: {error}")));
        }
    }
}

async fn submit(client: &Client, name: String, spec: TaskSpec, submissions: &SharedSubmissions) {
    match client.put_task(&name, &spec, Condition::None).await {
        Ok(written) => match due_time(client, &spec, &written).await {
            Ok(due) => with(submissions, |submissions| {
                submissions.tasks.push(written.id);
                submissions.expected.scheduled(written.id, due, Expectation::Fire);
            }),
            Err(error) => with(submissions, |submissions| submissions.refused.push(format!("{name}: {error:#}"))),
        },
        Err(error) if error.is_retryable() => {
            with(submissions, |submissions| submissions.unanswered.push((name, spec)))
        }
        Err(error) => with(submissions, |submissions| submissions.refused.push(format!("{name}: {error}"))),
    }
}

/// Returns when an acknowledged one-time task is due. A delay counts from the time at which the cluster wrote the task.
async fn due_time(client: &Client, spec: &TaskSpec, written: &TaskWritten) -> Result<Timestamp> {
    match (&spec.schedules[..], written.next) {
        ([Schedule::At(at)], _) => Ok(*at),
        (_, Some(next)) if written.change == Change::Created => Ok(next.scheduled_at),
        ([Schedule::Delay(delay)], _) => {
            let view = client.get_task(&written.id.to_string()).await.context("reading the task back")?;
            Ok(view.updated_at.saturating_add(*delay))
        }
        (other, _) => anyhow::bail!("{other:?} is not a one-time schedule"),
    }
}

/// Looks up the submits that got no response. A task that was created anyway may fire, but is not required to.
pub async fn resolve_unanswered(client: &Client, submissions: &SharedSubmissions, within: Duration) -> Result<()> {
    let deadline = Instant::now() + within;
    for (name, spec) in with(submissions, |submissions| std::mem::take(&mut submissions.unanswered)) {
        ensure!(Instant::now() < deadline, "timed out looking up the submits that got no response");
        let view = match client.get_task(&name).await {
            Ok(view) => view,
            Err(error) if error.code() == Some("task_not_found") => continue,
            Err(error) => return Err(error).with_context(|| format!("looking up {name}")),
        };
        let due = match &spec.schedules[..] {
            [Schedule::Delay(delay)] => view.updated_at.saturating_add(*delay),
            [Schedule::At(at)] => *at,
            other => anyhow::bail!("{other:?} is not a one-time schedule"),
        };
        with(submissions, |submissions| {
            submissions.tasks.push(view.id);
            submissions.expected.scheduled(view.id, due, Expectation::Optional);
        });
    }
    Ok(())
}
