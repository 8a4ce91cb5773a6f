//! A workshop on the same cluster: workers that claim, beat and complete in a namespace of their own, whatever is broken
//! meanwhile, and customers who order. Its rows are no part of the history; what workers and customers were told is.
//!
//! When the faults have ended the customers stay away, and the workers finish what there is. Simulated customers come
//! once more when all is calm, for checkers that judge only what nothing has disturbed. Then the workers leave.

mod clerk;
mod errands;
mod gatekeeper;
mod office;
mod papers;
mod watcher;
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

use self::clerk::Clerk;
pub use self::clerk::{COUNTER, DESK, FRANKED_APART, GOOD_FOR, SCALES, TICKET_MISSED_AFTER};
pub use self::errands::{
    BARE, COMPLAINTS, EAST, FORGE, LETTERS_APART, LINED, PRESS, PRESSES_MS, STOCKTAKING, TURNING, WING, has_mill,
    pressed_ago, wing,
};
use self::gatekeeper::Gatekeeper;
pub use self::papers::RACK;
use self::worker::Worker;
use super::clients::connect;
use super::recorder::Recorder;
use crate::history::{Event, Work};

pub const NAMESPACE: &str = "workshop";

/// One queue lets few runs go at one time, the other few in a second.
const NARROW: &str = "narrow";
pub const SLOW: &str = "slow";
/// Nothing ever comes into this one.
const EMPTY: &str = "empty";
const CONCURRENCY: u32 = 2;
const RATE: &str = "4/s";

/// By schedule, in the narrow queue.
const TICKING: &str = "ticking";
/// By hand, in the slow one: of the first many are ordered together, of the second one at a time. They take turns. What was
/// begun of the second is not begun again.
const MANY: &str = "many";
pub const FEW: &str = "few";
/// Its share comes behind that of tasks without a key: who forgets whose turn it is lets the many go first.
const KEY_OF_FEW: &str = "a";

/// How long a worker has at most to end what a customer does not want any more.
pub const GRACE: Millis = Millis(1500);

/// After a node that cannot tell.
const PAUSE: Duration = Duration::from_millis(400);
/// So often it looks whether all is done: for a minute and a half. A command waits for a minute for a node that has gone.
const LOOKS: usize = 225;
/// So long after the faults nothing excuses anybody, not even with clocks that were wrong.
const CALM_AFTER: Duration = Duration::from_secs(25);
/// Ordered together then: more than leave the slow queue before the one of the other kind comes.
const IN_CALM: usize = 16;
/// By so much the last of them is more urgent.
const URGENT: i8 = 10;
/// Runs on one page of what is left.
const PAGE: usize = 100;
/// Of so many runs of a task it is read what they have left.
const OUTPUTS: usize = 2;

/// When the workshop is open.
#[derive(Default)]
pub struct Hours {
    no_orders: AtomicBool,
    over: AtomicBool,
}

impl Hours {
    /// Nobody orders any more, and every worker does its best.
    pub fn take_no_orders(&self) {
        self.no_orders.store(true, Ordering::Relaxed);
    }

    fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    pub fn has_orders(&self) -> bool {
        !self.no_orders.load(Ordering::Relaxed)
    }

    pub fn are_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }
}

/// Lives until nobody orders any more and all is done, tells what became of all runs, and leaves nothing behind.
/// Real programs lock their runs in the directory `locks`, and somebody has to work at the [`FORGE`].
pub async fn live(
    nodes: Vec<String>,
    locks: Option<PathBuf>,
    hours: Arc<Hours>,
    mut rng: SmallRng,
    recorder: Recorder,
) {
    let mut nodes = Nodes(nodes.into());
    while let Err(error) = nodes.ask(|client| async move { client.create_namespace(NAMESPACE).await }).await {
        if !is_passing(&error) {
            break;
        }
        // It never opens: a voter that was lost and not taken out holds up an upgrade for ever.
        if !hours.has_orders() {
            return hours.end();
        }
        tokio::time::sleep(PAUSE).await;
    }
    open(&mut nodes, locks.as_deref(), &recorder).await;
    until_known(&mut nodes, &hours).await;
    let workers = worker::hire(&nodes, &hours, &mut rng, &recorder);
    let names: Vec<String> = workers.iter().map(Worker::name).collect();
    let workers: Vec<_> = workers.into_iter().map(|worker| tokio::spawn(worker.work())).collect();
    let watcher = tokio::spawn(watcher::watch(nodes.clone(), hours.clone(), recorder.clone()));
    let (mut ordered, mut draft, mut dared, mut clerk) = (None, None, Vec::new(), Clerk::default());
    let mut gatekeeper = Gatekeeper::new(&mut rng);
    while hours.has_orders() {
        office::look_in(&mut nodes, &names, ordered, &mut rng, &recorder).await;
        ordered = order(&mut nodes, &hours, &mut rng, &recorder).await.or(ordered);
        errands::order(&mut nodes, &hours, &mut draft, &mut rng, &recorder).await;
        dared.extend(errands::dare(&mut nodes, &hours, &mut rng).await);
        clerk.look_in(&mut nodes, &hours, &recorder).await;
        if cfg!(madsim) {
            gatekeeper.look_in(&mut nodes, &recorder).await;
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(1000..5000))).await;
    }
    let closed = tokio::time::Instant::now();
    // What it has fired is finished with the rest.
    let paused = nodes.insist(|client| async move { client.pause_task(TICKING, None).await.map(drop) }).await;
    // A pause that nobody answered may have come after the word that ended it.
    for name in &names {
        office::let_work(&mut nodes, name).await;
    }
    gatekeeper.leave(closed + CALM_AFTER, &mut nodes, &recorder).await;
    if finish(&mut nodes, &recorder).await && cfg!(madsim) {
        tokio::time::sleep(CALM_AFTER.saturating_sub(closed.elapsed())).await;
        order_in_calm(&mut nodes, &recorder).await;
        finish(&mut nodes, &recorder).await;
    }
    hours.end();
    for living in workers.into_iter().chain([watcher]) {
        // Where one of them panicked nobody is to tell that all went well.
        living.await.expect("nobody here panics");
    }
    if paused.is_ok() && tell(&mut nodes, &clerk, &dared, &recorder).await.is_ok() {
        recorder.record(Event::Work(Work::Closed));
        if cfg!(madsim) {
            errands::send_again(&mut nodes, &recorder).await;
        }
    }
    // A refusal says that it is gone.
    let _ = nodes.insist(|client| async move { client.delete_namespace(NAMESPACE, true).await }).await;
}

/// Until all members know what workers and customers are judged by here.
async fn until_known(nodes: &mut Nodes, hours: &Hours) {
    while hours.has_orders() {
        let cluster = nodes.ask(|client| async move { client.cluster().await }).await;
        if cluster.is_ok_and(|cluster| cluster.level >= Level::ACCOUNTS) {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Makes the queues, and then what fills them.
async fn open(nodes: &mut Nodes, locks: Option<&Path>, recorder: &Recorder) {
    let (lost_after, weak_after) = (Some(Millis::from_secs(2)), Some(Millis::from_secs(1)));
    // When this is taken, who is to be called has a day to answer.
    let narrow = QueueSettings { concurrency: Some(CONCURRENCY), lost_after, weak_after, ..QueueSettings::default() };
    let slow = QueueSettings { rate: Some(RATE.parse().expect("a rate")), ..QueueSettings::default() };
    // Whatever clocks do. When this is taken, webhooks that fail for good are dead letters.
    let kept = QueueSettings { retention: Some(limits::DEAD_KEPT_MAX), ..QueueSettings::default() };
    let rack = QueueSettings { rate: Some(papers::LEAFLETS.parse().expect("a rate")), ..QueueSettings::default() };
    let (empty, locked) = (QueueSettings::default(), QueueSettings { paused: true, ..QueueSettings::default() });
    let for_workers = [(NARROW, narrow), (SLOW, slow), (EMPTY, empty)];
    let others = [(HTTP_QUEUE, kept), (RACK, rack), (papers::CABINET, locked)];
    for (queue, settings) in for_workers.into_iter().chain(others) {
        let put = nodes.insist(|client| async move { client.put_queue(queue, &settings).await.map(drop) }).await;
        if put.is_ok() {
            recorder.record(Event::Work(Work::Ruled { queue: queue.to_owned(), settings }));
        }
        if let Some(concurrency) = settings.concurrency.filter(|_| put.is_ok()) {
            recorder.record(Event::Work(Work::Limited { queue: queue.to_owned(), concurrency }));
        }
    }
    for (name, spec) in &tasks() {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await.map(drop) };
        let _ = nodes.insist(put).await;
    }
    errands::open(nodes, locks, recorder).await;
}

/// What fills the first two queues.
fn tasks() -> [(&'static str, TaskSpec); 3] {
    let every = vec![Schedule::Every(Millis::from_secs(2))];
    [
        (TICKING, spec(every, NARROW, None)),
        (MANY, spec(Vec::new(), SLOW, None)),
        (FEW, TaskSpec { delivery: Delivery::AtMostOnce, ..spec(Vec::new(), SLOW, Some(KEY_OF_FEW)) }),
    ]
}

/// All definitions that there are here.
#[cfg(test)]
pub fn definitions() -> Vec<TaskSpec> {
    tasks().into_iter().chain(errands::tasks(None)).map(|(_, spec)| spec).collect()
}

/// Of the tasks that workers do.
pub const MAX_ATTEMPTS: u32 = 6;

fn spec(schedules: Vec<Schedule>, queue: &str, fair_key: Option<&str>) -> TaskSpec {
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
async fn order(nodes: &mut Nodes, hours: &Hours, rng: &mut SmallRng, recorder: &Recorder) -> Option<RunId> {
    let (many, mut last) = (rng.random_range(0..5), None);
    for task in std::iter::repeat_n(MANY, many).chain([FEW]) {
        let key = format!("{:016x}", rng.random::<u64>());
        let ordered = until_answered(nodes, hours, |client| {
            let key = key.clone();
            async move { client.trigger_task(task, Some(&key)).await }
        });
        let Some(run) = ordered.await.map(|ordered| ordered.run) else { return last };
        recorder.record(Event::Work(Work::Ordered { run }));
        if rng.random_bool(0.05) {
            revoke(nodes, run, Millis(rng.random_range(0..2) * GRACE.0), recorder).await;
        }
        last = Some(run);
    }
    last
}

/// Has a run cancelled. It may be over.
async fn revoke(nodes: &mut Nodes, run: RunId, grace: Millis, recorder: &Recorder) {
    recorder.record(Event::Work(Work::Revoked { run }));
    let _ = nodes.ask(|client| async move { client.cancel_run_within(run, grace).await }).await;
}

/// So many that it shows whose turn it is, and what only some nodes can do. The last of the many is urgent. Who is refused
/// does not insist.
async fn order_in_calm(nodes: &mut Nodes, recorder: &Recorder) {
    let mut last = None;
    for task in std::iter::repeat_n(MANY, IN_CALM).chain([FEW, errands::MILL, errands::MILL]) {
        if let Ok(ordered) = nodes.ask(|client| async move { client.trigger_task(task, None).await }).await {
            let run = ordered.run;
            recorder.record(Event::Work(Work::Ordered { run }));
            last = if task == MANY { Some(run) } else { last };
        }
    }
    if let Some(run) = last {
        recorder.record(Event::Work(Work::Prioritized { run }));
        let _ = nodes.ask(|client| async move { client.prioritize_run(run, URGENT).await }).await;
    }
}

/// Asks until somebody says what became of it. A customer who is refused, or who comes too late, goes elsewhere: there may be no
/// room for a key for a long time.
async fn until_answered<T, F>(nodes: &mut Nodes, hours: &Hours, call: impl Fn(Client) -> F) -> Option<T>
where
    F: Future<Output = Result<T, Error>>,
{
    loop {
        match nodes.ask(&call).await {
            Ok(answer) => return Some(answer),
            Err(error) if error.kind() == ErrorKind::Refused || !hours.has_orders() => return None,
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Waits until nothing is left to be done, and answers whether it is so. What takes too long is a finding: it is told as
/// it is.
async fn finish(nodes: &mut Nodes, recorder: &Recorder) -> bool {
    let (mut quiet, mut hung_up) = (0, BTreeSet::new());
    for _ in 0..LOOKS {
        // What was not answered is looked at again.
        let _ = errands::hang_up(nodes, &mut hung_up, recorder).await;
        let left = nodes.insist(|client| async move { client.get_namespace(NAMESPACE).await }).await;
        let is_quiet = left.is_ok_and(|namespace| namespace.live_runs == 0);
        // What follows a run comes a moment after its end.
        quiet = if is_quiet { quiet + 1 } else { 0 };
        if quiet == 3 {
            return true;
        }
        tokio::time::sleep(PAUSE).await;
    }
    false
}

/// Tells how all runs are.
async fn tell(nodes: &mut Nodes, clerk: &Clerk, dared: &[TaskId], recorder: &Recorder) -> Result<(), Error> {
    for task in [TICKING, MANY, FEW].into_iter().chain(errands::TASKS) {
        let mut succeeded = Vec::new();
        for RunView { id: run, state, caused_by, replaced_by, finished_at: ended, .. } in runs_of(nodes, task).await? {
            replaced_by.into_iter().for_each(|to| recorder.record(Event::Work(Work::GaveWay { run, to })));
            let is_followed = errands::is_reported(task, state);
            recorder.record(Event::Work(Work::Left { run, state, is_followed, caused_by, ended }));
            succeeded.extend((state == RunState::Succeeded).then_some(run));
        }
        for run in succeeded.into_iter().take(OUTPUTS) {
            // One that was trimmed meanwhile has left nothing.
            if let Ok(view) = nodes.insist(|client| async move { client.get_run(run).await }).await {
                recorder.record(Event::Work(Work::Output { run, output: view.output.as_ref().map(worker::number) }));
            }
        }
    }
    for task in errands::OF_OTHERS.iter().chain([&errands::QUERN]) {
        for run in runs_of(nodes, task).await? {
            recorder.record(Event::Work(errands::made(&run)));
            errands::stood(&run).for_each(|stood| recorder.record(Event::Work(stood)));
        }
    }
    if cfg!(madsim) {
        errands::tell_commands(nodes, recorder).await?;
    }
    errands::tell_webhooks(nodes, dared, recorder).await?;
    for task in errands::IN_PARTS {
        for run in runs_of(nodes, task).await? {
            errands::tell_parts(nodes, &run, recorder).await?;
        }
    }
    clerk.tell(nodes, recorder).await
}

/// All runs of a task that are there.
async fn runs_of(nodes: &mut Nodes, task: &str) -> Result<Vec<RunView>, Error> {
    let mut query = RunQuery { limit: Some(PAGE), ..RunQuery::default() };
    let mut runs = Vec::new();
    loop {
        let list = |client: Client| {
            let query = query.clone();
            async move { client.list_runs(task, &query).await }
        };
        let Page { items, next_page_token } = nodes.insist(list).await?;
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
    fn next(&mut self) {
        self.0.rotate_left(1);
    }

    /// Asks one node once. If it cannot tell, the next call goes to another.
    async fn ask<T, F>(&mut self, call: impl FnOnce(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let answer = match connect(self.0.front().map_or("", String::as_str), NAMESPACE) {
            Ok(client) => call(client).await,
            Err(error) => Err(error),
        };
        if answer.as_ref().is_err_and(is_passing) {
            self.next();
        }
        answer
    }

    /// Asks one node after another until one says what became of it, or refuses for good.
    async fn insist<T, F>(&mut self, call: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match self.ask(&call).await {
                Err(error) if is_passing(&error) => tokio::time::sleep(PAUSE).await,
                answer => return answer,
            }
        }
    }
}

/// Whether the same request may fare better later, or elsewhere.
fn is_passing(error: &Error) -> bool {
    let problem = error.problem().filter(|_| error.kind() == ErrorKind::Refused);
    problem.is_none_or(|problem| problem.retryable || problem.code == "namespace_closing")
}
