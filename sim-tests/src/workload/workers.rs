//! A workshop on the same cluster: workers that claim, beat and complete in a namespace of their own, whatever is broken
//! meanwhile, and customers who order. Its rows are no part of the history; what workers and customers were told is.
//!
//! When the faults have ended the customers stay away, and the workers finish what there is. Simulated customers come
//! once more when all is calm, for checkers that judge only what nothing has disturbed. Then the workers leave.

mod dead_letters;
mod event_subscriber;
mod limit_changes;
mod limit_raising;
mod limited_runs;
mod queue_probes;
mod worker;

use std::collections::{BTreeSet, VecDeque};
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Condition, Error, ErrorKind, RunQuery};
use campanile_model::api::{Page, RunView};
use campanile_model::{
    Delivery, HTTP_QUEUE, Level, Millis, QueueSettings, QueueTarget, Retention, Retry, RunId, RunState, Schedule,
    Target, TaskId, TaskSpec, limits,
};
use rand::RngExt;
use rand::rngs::SmallRng;

use self::limit_changes::Probes;
pub use self::limit_changes::{
    COMBINED_LIMITS_QUEUE, DEDUP_START_BY, DEDUP_TTL, LIMIT_REMOVAL_QUEUE, REORDER_QUEUE, REORDER_SPACING,
};
use self::limit_raising::LimitRaiser;
pub use self::limited_runs::{
    COLLISIONS_FILE, EAST, FIRST_CHILD_ERROR, HANDLER_MS, HANDLER_TASK, KEY_LIMITED_QUEUES, LABELED_TASK,
    PROCESS_QUEUE, SHARED_RATE_SPACING, WORKER_BROADCAST_TASK, ZONE_LABEL, handler_ended_ago, has_exec_program, zone,
};
pub use self::queue_probes::BURST_QUEUE;
use self::worker::Worker;
use super::clients::connect;
use super::recorder::Recorder;
use crate::history::{Event, WorkEvent};

pub const NAMESPACE: &str = "workshop";

/// One queue lets few runs go at one time, the other few in a second.
const CONCURRENCY_QUEUE: &str = "narrow";
pub const RATE_QUEUE: &str = "slow";
/// Nothing ever comes into this one.
const EMPTY_QUEUE: &str = "empty";
const CONCURRENCY: u32 = 2;
const RATE: &str = "4/s";

/// By schedule, in the narrow queue.
const SCHEDULED_TASK: &str = "ticking";
/// By hand, in the slow one: of the first many are ordered together, of the second one at a time. They take turns. What was
/// begun of the second is not begun again.
const BULK_TASK: &str = "many";
pub const SINGLE_TASK: &str = "few";
/// Its share comes behind that of tasks without a key: who forgets whose turn it is lets the many go first.
const SINGLE_TASK_FAIR_KEY: &str = "a";

/// How long a worker has at most to end what a customer does not want any more.
pub const GRACE: Millis = Millis(1500);

/// After a node that cannot tell.
const RETRY_DELAY: Duration = Duration::from_millis(400);
/// So often it looks whether all is done: for a minute and a half. A command waits for a minute for a node that has gone.
const MAX_POLLS: usize = 225;
/// So long after the faults nothing excuses anybody, not even with clocks that were wrong.
const SETTLE_TIME: Duration = Duration::from_secs(25);
/// Ordered together then: more than leave the slow queue before the one of the other kind comes.
const SETTLED_BATCH: usize = 16;
/// By so much the last of them is more urgent.
const URGENT_PRIORITY: i8 = 10;
/// Runs on one page of what is left.
const PAGE_SIZE: usize = 100;
/// Of so many runs of a task it is read what they have left.
const OUTPUTS_READ: usize = 2;

/// When the workshop is open.
#[derive(Default)]
pub struct ActiveWindow {
    draining: AtomicBool,
    over: AtomicBool,
}

impl ActiveWindow {
    /// Nobody orders any more, and every worker does its best.
    pub fn stop_producing(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    pub fn is_producing(&self) -> bool {
        !self.draining.load(Ordering::Relaxed)
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }
}

/// Lives until nobody orders any more and all is done, tells what became of all runs, and leaves nothing behind.
/// Real programs lock their runs in the directory `locks`, and somebody has to work at the [`PROCESS_QUEUE`].
pub async fn run(
    nodes: Vec<String>,
    locks: Option<PathBuf>,
    window: Arc<ActiveWindow>,
    mut rng: SmallRng,
    recorder: Recorder,
) {
    let mut nodes = Nodes(nodes.into());
    while let Err(error) = nodes.call_once(|client| async move { client.create_namespace(NAMESPACE).await }).await {
        if !is_transient(&error) {
            break;
        }
        // It never opens: a voter that was lost and not taken out holds up an upgrade for ever.
        if !window.is_producing() {
            return window.end();
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    set_up(&mut nodes, locks.as_deref(), &recorder).await;
    wait_for_level(&mut nodes, &window).await;
    let workers = worker::create_workers(&nodes, &window, &mut rng, &recorder);
    let names: Vec<String> = workers.iter().map(Worker::name).collect();
    let workers: Vec<_> = workers.into_iter().map(|worker| tokio::spawn(worker.run())).collect();
    let subscriber = tokio::spawn(event_subscriber::run(nodes.clone(), window.clone(), recorder.clone()));
    let (mut last_run, mut last_replaceable, mut one_shots, mut probes) = (None, None, Vec::new(), Probes::default());
    let mut limit_raiser = LimitRaiser::new(&mut rng);
    while window.is_producing() {
        dead_letters::step(&mut nodes, &names, last_run, &mut rng, &recorder).await;
        last_run = trigger_batch(&mut nodes, &window, &mut rng, &recorder).await.or(last_run);
        limited_runs::trigger_batch(&mut nodes, &window, &mut last_replaceable, &mut rng, &recorder).await;
        one_shots.extend(limited_runs::create_failing_one_shot(&mut nodes, &window, &mut rng).await);
        probes.step(&mut nodes, &window, &recorder).await;
        if cfg!(madsim) {
            limit_raiser.step(&mut nodes, &recorder).await;
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(1000..5000))).await;
    }
    let stopped_at = tokio::time::Instant::now();
    // What it has fired is finished with the rest.
    let paused =
        nodes.call_with_retry(|client| async move { client.pause_task(SCHEDULED_TASK, None).await.map(drop) }).await;
    // A pause that nobody answered may have come after the word that ended it.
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
        // Where one of them panicked nobody is to tell that all went well.
        handle.await.expect("nobody here panics");
    }
    if paused.is_ok() && record_final_state(&mut nodes, &probes, &one_shots, &recorder).await.is_ok() {
        recorder.record(Event::Work(WorkEvent::Finished));
        if cfg!(madsim) {
            limited_runs::replay_dead_letters_twice(&mut nodes, &recorder).await;
        }
    }
    // A refusal says that it is gone.
    let _ = nodes.call_with_retry(|client| async move { client.delete_namespace(NAMESPACE, true).await }).await;
}

/// Until all members know what workers and customers are judged by here.
async fn wait_for_level(nodes: &mut Nodes, window: &ActiveWindow) {
    while window.is_producing() {
        let cluster = nodes.call_once(|client| async move { client.cluster().await }).await;
        if cluster.is_ok_and(|cluster| cluster.level >= Level::ACCOUNTS) {
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Makes the queues, and then what fills them.
async fn set_up(nodes: &mut Nodes, locks: Option<&Path>, recorder: &Recorder) {
    let (lost_after, weak_after) = (Some(Millis::from_secs(2)), Some(Millis::from_secs(1)));
    // When this is taken, who is to be called has a day to answer.
    let low_concurrency =
        QueueSettings { concurrency: Some(CONCURRENCY), lost_after, weak_after, ..QueueSettings::default() };
    let low_rate = QueueSettings { rate: Some(RATE.parse().expect("a rate")), ..QueueSettings::default() };
    // Whatever clocks do. When this is taken, webhooks that fail for good are dead letters.
    let long_retention = QueueSettings { retention: Some(limits::DEAD_KEPT_MAX), ..QueueSettings::default() };
    let bursty =
        QueueSettings { rate: Some(queue_probes::BURST_RATE.parse().expect("a rate")), ..QueueSettings::default() };
    let (empty, paused) = (QueueSettings::default(), QueueSettings { paused: true, ..QueueSettings::default() });
    let for_workers = [(CONCURRENCY_QUEUE, low_concurrency), (RATE_QUEUE, low_rate), (EMPTY_QUEUE, empty)];
    let others = [(HTTP_QUEUE, long_retention), (BURST_QUEUE, bursty), (queue_probes::PAUSED_QUEUE, paused)];
    for (queue, settings) in for_workers.into_iter().chain(others) {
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

/// What fills the first two queues.
fn tasks() -> [(&'static str, TaskSpec); 3] {
    let every = vec![Schedule::Every(Millis::from_secs(2))];
    [
        (SCHEDULED_TASK, queue_task(every, CONCURRENCY_QUEUE, None)),
        (BULK_TASK, queue_task(Vec::new(), RATE_QUEUE, None)),
        (
            SINGLE_TASK,
            TaskSpec {
                delivery: Delivery::AtMostOnce,
                ..queue_task(Vec::new(), RATE_QUEUE, Some(SINGLE_TASK_FAIR_KEY))
            },
        ),
    ]
}

/// All definitions that there are here.
#[cfg(test)]
pub fn definitions() -> Vec<TaskSpec> {
    tasks().into_iter().chain(limited_runs::tasks(None)).map(|(_, spec)| spec).collect()
}

/// Of the tasks that workers do.
pub const MAX_ATTEMPTS: u32 = 6;

fn queue_task(schedules: Vec<Schedule>, queue: &str, fair_key: Option<&str>) -> TaskSpec {
    let target = QueueTarget { fair_key: fair_key.map(str::to_owned), ..QueueTarget::new(queue) };
    TaskSpec {
        // Longer than a claimed run waits for its first beat: what times out has been begun.
        timeout: Millis::from_secs(10),
        retry: Retry {
            max_attempts: MAX_ATTEMPTS,
            initial: Millis(300),
            max: Millis::from_secs(2),
            ..Retry::default()
        },
        // All are asked for in the end, also those of a long day.
        retention: if cfg!(madsim) { Retention::default() } else { Retention { runs: 10_000, ..Retention::default() } },
        ..TaskSpec::new(schedules, Target::Queue(target))
    }
}

/// Many of one kind and then one of another, which is not to wait for them all. Now and then a customer thinks better of it.
/// Answers the last run.
async fn trigger_batch(
    nodes: &mut Nodes,
    window: &ActiveWindow,
    rng: &mut SmallRng,
    recorder: &Recorder,
) -> Option<RunId> {
    let (bulk_runs, mut last) = (rng.random_range(0..5), None);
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

/// Has a run cancelled. It may be over.
async fn cancel(nodes: &mut Nodes, run: RunId, grace: Millis, recorder: &Recorder) {
    recorder.record(Event::Work(WorkEvent::CancelRequested { run }));
    let _ = nodes.call_once(|client| async move { client.cancel_run_within(run, grace).await }).await;
}

/// So many that it shows whose turn it is, and what only some nodes can do. The last of the many is urgent. Who is refused
/// does not insist.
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
        recorder.record(Event::Work(WorkEvent::Prioritized { run }));
        let _ = nodes.call_once(|client| async move { client.prioritize_run(run, URGENT_PRIORITY).await }).await;
    }
}

/// Asks until somebody says what became of it. A customer who is refused, or who comes too late, goes elsewhere: there may be no
/// room for a key for a long time.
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

/// Waits until nothing is left to be done, and answers whether it is so. What takes too long is a finding: it is told as
/// it is.
async fn wait_until_drained(nodes: &mut Nodes, recorder: &Recorder) -> bool {
    let (mut idle_polls, mut cancelled_callbacks) = (0, BTreeSet::new());
    for _ in 0..MAX_POLLS {
        // What was not answered is looked at again.
        let _ = limited_runs::cancel_callbacks(nodes, &mut cancelled_callbacks, recorder).await;
        let view = nodes.call_with_retry(|client| async move { client.get_namespace(NAMESPACE).await }).await;
        let is_idle = view.is_ok_and(|namespace| namespace.live_runs == 0);
        // What follows a run comes a moment after its end.
        idle_polls = if is_idle { idle_polls + 1 } else { 0 };
        if idle_polls == 3 {
            return true;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    false
}

/// Tells how all runs are.
async fn record_final_state(
    nodes: &mut Nodes,
    probes: &Probes,
    one_shots: &[TaskId],
    recorder: &Recorder,
) -> Result<(), Error> {
    for task in [SCHEDULED_TASK, BULK_TASK, SINGLE_TASK].into_iter().chain(limited_runs::WORKER_TASKS) {
        let mut succeeded = Vec::new();
        for RunView { id: run, state, caused_by, replaced_by, finished_at: ended, .. } in runs_of(nodes, task).await? {
            replaced_by.into_iter().for_each(|to| recorder.record(Event::Work(WorkEvent::Replaced { run, to })));
            let expects_successor = limited_runs::expects_successor(task, state);
            recorder.record(Event::Work(WorkEvent::FinalRun { run, state, expects_successor, caused_by, ended }));
            succeeded.extend((state == RunState::Succeeded).then_some(run));
        }
        for run in succeeded.into_iter().take(OUTPUTS_READ) {
            // One that was trimmed meanwhile has left nothing.
            if let Ok(view) = nodes.call_with_retry(|client| async move { client.get_run(run).await }).await {
                recorder.record(Event::Work(WorkEvent::Output {
                    run,
                    output: view.output.as_ref().map(worker::parse_number),
                }));
            }
        }
    }
    for task in limited_runs::EXTERNAL_TASKS.iter().chain([&limited_runs::UNRUNNABLE_TASK]) {
        for run in runs_of(nodes, task).await? {
            recorder.record(Event::Work(limited_runs::external_run_event(&run)));
            limited_runs::zone_attempts(&run).for_each(|attempt| recorder.record(Event::Work(attempt)));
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
    probes.record_final_state(nodes, recorder).await
}

/// All runs of a task that are there.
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

/// API addresses, the next to be asked in front.
#[derive(Clone)]
struct Nodes(VecDeque<String>);

impl Nodes {
    fn rotate(&mut self) {
        self.0.rotate_left(1);
    }

    /// Asks one node once. If it cannot tell, the next call goes to another.
    async fn call_once<T, F>(&mut self, call: impl FnOnce(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let result = match connect(self.0.front().map_or("", String::as_str), NAMESPACE) {
            Ok(client) => call(client).await,
            Err(error) => Err(error),
        };
        if result.as_ref().is_err_and(is_transient) {
            self.rotate();
        }
        result
    }

    /// Asks one node after another until one says what became of it, or refuses for good.
    async fn call_with_retry<T, F>(&mut self, call: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match self.call_once(&call).await {
                Err(error) if is_transient(&error) => tokio::time::sleep(RETRY_DELAY).await,
                result => return result,
            }
        }
    }
}

/// Whether the same request may fare better later, or elsewhere.
fn is_transient(error: &Error) -> bool {
    let problem = error.problem().filter(|_| error.kind() == ErrorKind::Refused);
    problem.is_none_or(|problem| problem.retryable || problem.code == "namespace_closing")
}
