//! The worker workload. Producers trigger runs, and workers claim, heartbeat and complete them, in a dedicated
//! namespace and while faults are injected. The history records the responses that both get, but not the namespace's
//! rows.
//!
//! When the faults end, the producers stop and the workers finish the remaining runs. In simulation, producers trigger
//! one more batch after the cluster has settled, for checkers that need an undisturbed period. Then the workers exit.

mod dead_letters;
mod event_subscriber;
mod limit_raising;
mod limited_runs;
mod shared_limits;
mod worker;

use std::collections::BTreeSet;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Condition, Error, ErrorKind, RunQuery};
use campanile_model::api::{Page, RunView};
use campanile_model::{
    Delivery, HTTP_QUEUE, Millis, QueueSettings, QueueTarget, Retention, Retry, RunId, Schedule, Target, TaskId,
    TaskSpec, limits,
};
use rand::RngExt;
use rand::rngs::SmallRng;

use self::limit_raising::LimitRaiser;
pub use self::limited_runs::{
    COLLISIONS_FILE, EAST, FIRST_CHILD_ERROR, HANDLER_MS, HANDLER_TASK, KEY_LIMITED_QUEUES, LABELED_TASK,
    PROCESS_QUEUE, SHARED_RATE_SPACING, WORKER_BROADCAST_TASK, ZONE_LABEL, handler_ended_ago, has_exec_program, zone,
};
use self::worker::Worker;
use super::nodes::{Nodes, RETRY_DELAY, is_transient};
use super::recorder::Recorder;
use crate::history::{Event, WorkEvent};

pub const NAMESPACE: &str = "workshop";

/// A queue with a low concurrency limit.
const CONCURRENCY_QUEUE: &str = "narrow";
/// A queue with a low rate limit.
pub const RATE_QUEUE: &str = "slow";
/// A queue that never gets a run.
const EMPTY_QUEUE: &str = "empty";
const CONCURRENCY: u32 = 2;
const RATE: &str = "4/s";

/// A scheduled task in `CONCURRENCY_QUEUE`.
const SCHEDULED_TASK: &str = "ticking";
/// Two manually triggered tasks that must share `RATE_QUEUE` fairly. The first is triggered in bulk. The second is
/// triggered one run at a time, and has at-most-once delivery.
const BULK_TASK: &str = "many";
pub const SINGLE_TASK: &str = "few";
/// The fairness bucket of this key sorts after that of tasks without a key, so a queue that loses its round-robin
/// position serves `BULK_TASK` first.
const SINGLE_TASK_FAIR_KEY: &str = "a";

/// The longest time that a worker gets to stop a cancelled run.
pub const GRACE: Millis = Millis(1500);

/// How many times to poll for all runs to finish: 90 seconds in all, because a command waits up to a minute for a lost
/// node.
const MAX_POLLS: usize = 225;
/// This long after the faults end, no delay is excused, not even by earlier clock errors.
const SETTLE_TIME: Duration = Duration::from_secs(25);
/// Runs of `BULK_TASK` in the batch after settling: more than leave the queue before the run of `SINGLE_TASK` arrives.
const SETTLED_BATCH: usize = 16;
/// The priority given to the last run of that batch.
const URGENT_PRIORITY: i8 = 10;
/// The page size for listing runs.
const PAGE_SIZE: usize = 100;

/// The phase of the worker workload: producing, draining, or over.
#[derive(Default)]
pub struct ActiveWindow {
    has_produced: AtomicBool,
    draining: AtomicBool,
    over: AtomicBool,
}

impl ActiveWindow {
    /// Stops the producers, and makes every worker behave correctly from now on.
    pub fn stop_producing(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    /// Returns whether the producers have triggered their first round of runs.
    pub fn has_produced(&self) -> bool {
        self.has_produced.load(Ordering::Relaxed)
    }

    pub fn is_producing(&self) -> bool {
        !self.draining.load(Ordering::Relaxed)
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }
}

/// Runs the workload until the producers have stopped and all runs have finished. It then records the final state of
/// every run and deletes the namespace.
///
/// With real processes, commands lock their runs in the directory `locks`, and the caller must supply workers for
/// [`PROCESS_QUEUE`]. Claims may have `confirm` only in a simulation, because the checkers then need the log.
pub async fn run(
    nodes: Vec<String>,
    locks: Option<PathBuf>,
    confirm: bool,
    window: Arc<ActiveWindow>,
    mut rng: SmallRng,
    recorder: Recorder,
) {
    let mut nodes = Nodes::new(nodes, NAMESPACE);
    while let Err(error) = nodes.call_once(|client| async move { client.create_namespace(NAMESPACE).await }).await {
        if !is_transient(&error) {
            break;
        }
        // The namespace may never be created: a lost voter that was not removed blocks an upgrade forever.
        if !window.is_producing() {
            return window.end();
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    set_up(&mut nodes, locks.as_deref(), &recorder).await;
    let workers = worker::create_workers(&nodes, confirm, &window, &mut rng, &recorder);
    let names: Vec<String> = workers.iter().map(Worker::name).collect();
    let workers: Vec<_> = workers.into_iter().map(|worker| tokio::spawn(worker.run())).collect();
    let subscriber = tokio::spawn(event_subscriber::run(nodes.clone(), window.clone(), recorder.clone()));
    let mut last_run = None;
    let mut last_replaceable = None;
    let mut one_shots = Vec::new();
    let mut limit_raiser = LimitRaiser::new(&mut rng);
    while window.is_producing() {
        dead_letters::step(&mut nodes, &names, last_run, &mut rng, &recorder).await;
        last_run = trigger_batch(&mut nodes, &window, &mut rng, &recorder).await.or(last_run);
        limited_runs::trigger_batch(&mut nodes, &window, &mut last_replaceable, &mut rng, &recorder).await;
        window.has_produced.store(true, Ordering::Relaxed);
        one_shots.extend(limited_runs::create_failing_one_shot(&mut nodes, &window, &mut rng).await);
        if cfg!(madsim) {
            limit_raiser.step(&mut nodes, &recorder).await;
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(1000..5000))).await;
    }
    let stopped_at = tokio::time::Instant::now();
    // Runs that the scheduled task has already fired finish with the rest.
    let paused =
        nodes.call_with_retry(|client| async move { client.pause_task(SCHEDULED_TASK, None).await.map(drop) }).await;
    // An unanswered pause of a worker may have applied after its resume.
    for name in &names {
        dead_letters::resume_worker(&mut nodes, name).await;
    }
    limit_raiser.finish(stopped_at + SETTLE_TIME, &mut nodes, &recorder).await;
    if wait_until_drained(&mut nodes, &recorder).await && cfg!(madsim) {
        tokio::time::sleep(SETTLE_TIME.saturating_sub(stopped_at.elapsed())).await;
        trigger_settled_batch(&mut nodes, &recorder).await;
        wait_until_drained(&mut nodes, &recorder).await;
    }
    window.end();
    for handle in workers.into_iter().chain([subscriber]) {
        // Propagate panics, so that the workload is not reported as complete.
        handle.await.expect("a worker or the event subscriber panicked");
    }
    if paused.is_ok() && record_final_state(&mut nodes, &one_shots, &recorder).await.is_ok() {
        recorder.record(Event::Work(WorkEvent::Finished));
    }
    // A rejection means that the namespace is already gone.
    let _ = nodes.call_with_retry(|client| async move { client.delete_namespace(NAMESPACE, true).await }).await;
}

/// Creates the queues, and then the tasks.
async fn set_up(nodes: &mut Nodes, locks: Option<&Path>, recorder: &Recorder) {
    let lost_after = Some(Millis::from_secs(2));
    let weak_after = Some(Millis::from_secs(1));
    // The feature level that accepts these settings also retries callbacks for a day.
    let low_concurrency =
        QueueSettings { concurrency: Some(CONCURRENCY), lost_after, weak_after, ..QueueSettings::default() };
    let low_rate = QueueSettings { rate: Some(RATE.parse().expect("a rate")), ..QueueSettings::default() };
    // Long enough to survive any clock fault. The feature level that accepts this keeps failed webhooks as dead
    // letters.
    let long_retention = QueueSettings { retention: Some(limits::DEAD_KEPT_MAX), ..QueueSettings::default() };
    let for_workers =
        [(CONCURRENCY_QUEUE, low_concurrency), (RATE_QUEUE, low_rate), (EMPTY_QUEUE, QueueSettings::default())];
    for (queue, settings) in for_workers.into_iter().chain([(HTTP_QUEUE, long_retention)]) {
        let put =
            nodes.call_with_retry(|client| async move { client.put_queue(queue, &settings).await.map(drop) }).await;
        if put.is_ok() {
            recorder.record(Event::Work(WorkEvent::QueueConfigured { queue: queue.to_owned(), settings }));
        }
        if let Some(concurrency) = settings.concurrency.filter(|_| put.is_ok()) {
            recorder.record(Event::Work(WorkEvent::ConcurrencyLimit { queue: queue.to_owned(), concurrency }));
        }
    }
    for (name, spec) in &tasks() {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await.map(drop) };
        let _ = nodes.call_with_retry(put).await;
    }
    limited_runs::set_up(nodes, locks, recorder).await;
}

/// Returns the tasks of `CONCURRENCY_QUEUE` and `RATE_QUEUE`.
fn tasks() -> [(&'static str, TaskSpec); 3] {
    let every = vec![Schedule::Every(Millis::from_secs(2))];
    [
        (SCHEDULED_TASK, queue_task(every, CONCURRENCY_QUEUE, None)),
        (BULK_TASK, queue_task(Vec::new(), RATE_QUEUE, None)),
        (
            SINGLE_TASK,
            TaskSpec {
                delivery: Delivery::AtMostOnce,
                retry: Retry::default(),
                ..queue_task(Vec::new(), RATE_QUEUE, Some(SINGLE_TASK_FAIR_KEY))
            },
        ),
    ]
}

/// Returns the task definitions that this workload creates at its start.
#[cfg(test)]
pub fn definitions() -> Vec<TaskSpec> {
    tasks().into_iter().chain(limited_runs::tasks(None)).map(|(_, spec)| spec).collect()
}

/// The attempt limit of the tasks that workers run.
pub const MAX_ATTEMPTS: u32 = 6;

fn queue_task(schedules: Vec<Schedule>, queue: &str, fair_key: Option<&str>) -> TaskSpec {
    let target = QueueTarget { fair_key: fair_key.map(str::to_owned), ..QueueTarget::new(queue) };
    TaskSpec {
        // Longer than the wait for a claim's first heartbeat, so that only started runs time out.
        timeout: Millis::from_secs(10),
        retry: Retry {
            max_attempts: MAX_ATTEMPTS,
            initial: Millis(300),
            max: Millis::from_secs(2),
            ..Retry::default()
        },
        // Every run is read at the end, even after a day-long test.
        retention: if cfg!(madsim) { Retention::default() } else { Retention { runs: 10_000, ..Retention::default() } },
        ..TaskSpec::plain(schedules, Target::Queue(target))
    }
}

/// Triggers several runs of `BULK_TASK` and then one of `SINGLE_TASK`, which must not wait for them all. Occasionally
/// cancels one. Returns the last run.
async fn trigger_batch(
    nodes: &mut Nodes,
    window: &ActiveWindow,
    rng: &mut SmallRng,
    recorder: &Recorder,
) -> Option<RunId> {
    let bulk_runs = rng.random_range(0..5);
    let mut last = None;
    for task in std::iter::repeat_n(BULK_TASK, bulk_runs).chain([SINGLE_TASK]) {
        let key = format!("{:016x}", rng.random::<u64>());
        let triggered = retry_while_producing(nodes, window, |client| {
            let key = key.clone();
            async move { client.trigger_task(task, Some(&key)).await }
        });
        let Some(run) = triggered.await.map(|triggered| triggered.run) else { return last };
        recorder.record(Event::Work(WorkEvent::Triggered { run }));
        if rng.random_bool(0.05) {
            cancel(nodes, run, Millis(rng.random_range(0..2) * GRACE.0), recorder).await;
        }
        last = Some(run);
    }
    last
}

/// Requests the cancellation of a run, which may already have finished.
async fn cancel(nodes: &mut Nodes, run: RunId, grace: Millis, recorder: &Recorder) {
    recorder.record(Event::Work(WorkEvent::CancelRequested { run }));
    let _ = nodes.call_once(|client| async move { client.cancel_run_within(run, grace).await }).await;
}

/// Triggers enough runs to expose unfair queueing, and a command that only some nodes can run. The last bulk run gets a
/// higher priority. Failed requests are not retried.
async fn trigger_settled_batch(nodes: &mut Nodes, recorder: &Recorder) {
    let mut last = None;
    for task in std::iter::repeat_n(BULK_TASK, SETTLED_BATCH).chain([
        SINGLE_TASK,
        limited_runs::EXEC_TASK,
        limited_runs::EXEC_TASK,
    ]) {
        if let Ok(triggered) = nodes.call_once(|client| async move { client.trigger_task(task, None).await }).await {
            let run = triggered.run;
            recorder.record(Event::Work(WorkEvent::Triggered { run }));
            last = if task == BULK_TASK { Some(run) } else { last };
        }
    }
    if let Some(run) = last {
        let _ = nodes.call_once(|client| async move { client.prioritize_run(run, URGENT_PRIORITY).await }).await;
    }
}

/// Retries until the call succeeds. Returns `None` if the producers have stopped or the call is rejected, even with a
/// retryable code: a full key quota may last a long time.
async fn retry_while_producing<T, F>(nodes: &mut Nodes, window: &ActiveWindow, call: impl Fn(Client) -> F) -> Option<T>
where
    F: Future<Output = Result<T, Error>>,
{
    loop {
        match nodes.call_once(&call).await {
            Ok(result) => return Some(result),
            Err(error) if error.kind() == ErrorKind::Refused || !window.is_producing() => return None,
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// Waits until no run is live, and returns whether that happened in time. On a timeout the runs are recorded as they
/// are, for the checkers to report.
async fn wait_until_drained(nodes: &mut Nodes, recorder: &Recorder) -> bool {
    let mut idle_polls = 0;
    let mut cancelled_callbacks = BTreeSet::new();
    for _ in 0..MAX_POLLS {
        // A failure is retried at the next poll.
        let _ = limited_runs::cancel_callbacks(nodes, &mut cancelled_callbacks, recorder).await;
        let view = nodes.call_with_retry(|client| async move { client.get_namespace(NAMESPACE).await }).await;
        let is_idle = view.is_ok_and(|namespace| namespace.live_runs == 0);
        // A successor starts a moment after its parent ends, so one idle poll is not enough.
        idle_polls = if is_idle { idle_polls + 1 } else { 0 };
        if idle_polls == 3 {
            return true;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    false
}

/// Records the final state of every run.
async fn record_final_state(nodes: &mut Nodes, one_shots: &[TaskId], recorder: &Recorder) -> Result<(), Error> {
    for task in [SCHEDULED_TASK, BULK_TASK, SINGLE_TASK].into_iter().chain(limited_runs::WORKER_TASKS) {
        for RunView { id: run, state, replaced_by, finished_at: ended, .. } in runs_of(nodes, task).await? {
            replaced_by.into_iter().for_each(|to| recorder.record(Event::Work(WorkEvent::Replaced { run, to })));
            recorder.record(Event::Work(WorkEvent::FinalRun { run, state, ended }));
        }
    }
    for task in limited_runs::EXTERNAL_TASKS.iter().chain([&limited_runs::UNRUNNABLE_TASK]) {
        for run in runs_of(nodes, task).await? {
            recorder.record(Event::Work(limited_runs::external_run_event(&run)));
        }
    }
    if cfg!(madsim) {
        limited_runs::record_commands(nodes, recorder).await?;
    }
    limited_runs::record_webhooks(nodes, one_shots, recorder).await?;
    for task in limited_runs::FAN_OUT_TASKS {
        for run in runs_of(nodes, task).await? {
            limited_runs::record_fan_out(nodes, &run, recorder).await?;
        }
    }
    Ok(())
}

/// Lists all retained runs of a task.
async fn runs_of(nodes: &mut Nodes, task: &str) -> Result<Vec<RunView>, Error> {
    let mut query = RunQuery { limit: Some(PAGE_SIZE), ..RunQuery::default() };
    let mut runs = Vec::new();
    loop {
        let list = |client: Client| {
            let query = query.clone();
            async move { client.list_runs(task, &query).await }
        };
        let Page { items, next_page_token } = nodes.call_with_retry(list).await?;
        runs.extend(items);
        if next_page_token.is_none() {
            return Ok(runs);
        }
        query.page_token = next_page_token;
    }
}
