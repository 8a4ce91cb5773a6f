//! Tasks with shared limits, successors and callbacks, and tasks that nodes execute: commands, handlers, webhooks and
//! fan-outs.
//!
//! Three tasks share one concurrency limit of 1. Two others share a rate limit: one deduplicates triggers with the same
//! payload, and the other replaces its previous run unless that has started.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use campanile_client::{Client, Condition, Error, NamedTask, SubmitOptions, TaskQuery};
use campanile_model::api::{JobRequest, Page, RunView, TaskView};
use campanile_model::{
    Broadcast, CatchUp, Dedup, DedupMode, ExecTarget, HTTP_QUEUE, HandlerTarget, HttpMethod, HttpTarget, Json, Labels,
    Millis, NodeId, QueueTarget, RateLimit, Ratio, Retry, RunId, Schedule, Target, TaskId, TaskSpec,
};
use rand::RngExt;
use rand::rngs::SmallRng;

use super::shared_limits::{
    MAX_SHARED_LIMIT, ON_END_TASK, SHARED_LIMIT_QUEUE, SHARED_RATE_QUEUE, START_BY_TASK, SUCCESSOR_TASK,
    shared_limit_tasks, unreachable_target,
};
use super::{ActiveWindow, CONCURRENCY_QUEUE, GRACE, Nodes, queue_task};
use crate::history::{Event, FanOutResult, WorkEvent};
use crate::workload::recorder::Recorder;

/// Queues that runs enter when their limit keys admit them. The queues have no limits of their own.
pub const KEY_LIMITED_QUEUES: [&str; 2] = [SHARED_LIMIT_QUEUE, SHARED_RATE_QUEUE];

const PAYLOAD_DEDUP_TASK: &str = "letter";
const REPLACEABLE_TASK: &str = "draft";
/// A task that only workers with `REQUIRED_LABEL` may claim.
pub const LABELED_TASK: &str = "turning";
const REQUIRED_LABEL: (&str, &str) = ("tool", "lathe");
pub(super) const WORKER_TASKS: [&str; 6] =
    [ON_END_TASK, SUCCESSOR_TASK, START_BY_TASK, PAYLOAD_DEDUP_TASK, REPLACEABLE_TASK, LABELED_TASK];

/// Tasks that nodes execute: a command, and a handler of the embedding service. Standalone node processes have no
/// handlers.
pub(super) const EXEC_TASK: &str = "mill";
pub const HANDLER_TASK: &str = "press";
/// How long the command and the handler take, in milliseconds.
const EXEC_MS: u64 = 5000;
pub const HANDLER_MS: u64 = 2000;
/// A command that no node can run.
pub(super) const UNRUNNABLE_TASK: &str = "quern";
/// A command that exits with 3.
const FAILING_TASK: &str = "failing";
/// A queue that is created and deleted.
const TEMPORARY_QUEUE: &str = "temporary";
/// The task and queue for workers that run as separate processes, next to real nodes.
pub const PROCESS_QUEUE: &str = "forge";
/// A webhook to a node of the cluster, which the egress policy must block. Only in simulation, where node addresses are
/// known.
const BLOCKED_WEBHOOK_TASK: &str = "prank";
/// Tasks that this workload's own workers do not run. The final state of their runs is recorded too.
pub(super) const EXTERNAL_TASKS: &[&str] = if cfg!(madsim) {
    &[BLOCKED_WEBHOOK_TASK, EXEC_TASK, HANDLER_TASK, ZONE_TASK]
} else {
    &[EXEC_TASK, PROCESS_QUEUE]
};
/// Tasks triggered in every round, so that some run is in progress whenever a fault hits a real process.
const STEADY_TASKS: &[&str] =
    if cfg!(madsim) { &[] } else { &[EXEC_TASK, EXEC_TASK, EXEC_TASK, PROCESS_QUEUE, PROCESS_QUEUE] };
/// Fan-outs of the handler, which permanently fails the first child run. The first task's success ratio tolerates that;
/// the second task fails.
const TOLERANT_FAN_OUT_TASK: &str = "harvest";
const STRICT_FAN_OUT_TASK: &str = "gleaning";
pub(super) const FAN_OUT_TASKS: &[&str] = if cfg!(madsim) {
    &[WORKER_BROADCAST_TASK, TOLERANT_FAN_OUT_TASK, STRICT_FAN_OUT_TASK, NODE_BROADCAST_TASK, ZONE_BROADCAST_TASK]
} else {
    &[WORKER_BROADCAST_TASK]
};
const FAN_OUT: u32 = 3;
/// The error with which the handler fails the first child run.
pub const FIRST_CHILD_ERROR: &str = "the first field is bare";
/// Broadcasts: to every worker, to every node, and to the nodes of one zone.
pub const WORKER_BROADCAST_TASK: &str = "stocktaking";
const NODE_BROADCAST_TASK: &str = "drill";
const ZONE_BROADCAST_TASK: &str = "patrol";
/// A task for any one node of the other zone.
const ZONE_TASK: &str = "sentry";
/// The node label that names a zone. `ZONE_BROADCAST_TASK` runs in `WEST`, and `ZONE_TASK` in `EAST`.
pub const ZONE_LABEL: &str = "wing";
const WEST: &str = "west";
pub const EAST: &str = "east";
/// The file in which a command reports that another process is executing the same run.
pub const COLLISIONS_FILE: &str = "complaints";
/// The prefix of the error of an attempt that no node could execute.
const UNRUNNABLE_ERROR: &str = "no node can run it";

/// Returns a node's zone.
pub fn zone(node: NodeId) -> &'static str {
    if node.0.is_multiple_of(2) { WEST } else { EAST }
}

/// Returns whether a node can run the program of `EXEC_TASK`. Every third node cannot.
pub fn has_exec_program(node: NodeId) -> bool {
    !node.0.is_multiple_of(3)
}

/// Returns how long ago a handler stopped working, when it is dropped `began_ago` after its start. A handler that is
/// overdue and not done was frozen with its node, and has done nothing since it should have finished.
pub fn handler_ended_ago(began_ago: Duration, is_done: bool) -> Duration {
    if is_done { Duration::ZERO } else { began_ago.saturating_sub(Duration::from_millis(HANDLER_MS)) }
}

/// Builds the final-state event of a run that this workload's workers did not execute.
pub(super) fn external_run_event(view: &RunView) -> WorkEvent {
    let takes_ms = match view.task.as_deref() {
        Some(EXEC_TASK) => EXEC_MS,
        // The first is a webhook, and the second never executes.
        Some(BLOCKED_WEBHOOK_TASK | UNRUNNABLE_TASK) => 0,
        _ => HANDLER_MS,
    };
    let unrunnable_at = view.attempts.iter().filter(|attempt| attempt.error.starts_with(UNRUNNABLE_ERROR));
    // These errors are expected for the command that no node can run.
    let unrunnable_at = unrunnable_at
        .filter(|_| view.task.as_deref() != Some(UNRUNNABLE_TASK))
        .map(|attempt| attempt.ended_at)
        .collect();
    let permanent_failure = view.attempts.iter().position(|attempt| attempt.error.starts_with(FIRST_CHILD_ERROR));
    let retried_after_fatal = permanent_failure.is_some_and(|index| index + 1 < view.attempts.len());
    WorkEvent::ExternalRun {
        run: view.id,
        state: view.state,
        takes_ms: if cfg!(madsim) { takes_ms } else { 0 },
        unrunnable_at,
        retried_after_fatal,
    }
}

/// Returns a worker's labels.
pub(super) fn worker_labels(has_required_label: bool) -> Labels {
    let label = if has_required_label { REQUIRED_LABEL } else { ("tool", "file") };
    [(label.0.to_owned(), label.1.to_owned())].into()
}

/// The interval between runs under the shared rate limit.
pub const SHARED_RATE_SPACING: Millis = Millis(500);

/// Returns the tasks of this module and of the probes.
pub(super) fn tasks(locks: Option<&Path>) -> Vec<(&'static str, TaskSpec)> {
    let rate_limited = |key: &str, mode| TaskSpec {
        dedup: Some(Dedup { key: key.into(), ttl: Millis::from_hours(1), mode }),
        rate_limit: Some(RateLimit { key: "{{ queue }}".into(), rate: "2/s".parse().expect("a rate") }),
        ..queue_task(Vec::new(), SHARED_RATE_QUEUE, None)
    };
    let mut tasks = Vec::from(shared_limit_tasks(1));
    tasks.extend([
        (PAYLOAD_DEDUP_TASK, rate_limited("letter-{{ payload }}", DedupMode::Extend)),
        (REPLACEABLE_TASK, rate_limited("draft", DedupMode::Replace)),
        (LABELED_TASK, labeled_task()),
        (EXEC_TASK, node_task(Target::Exec(exec_target(locks)))),
        (UNRUNNABLE_TASK, unrunnable_task()),
        (
            FAILING_TASK,
            TaskSpec {
                target: Target::Exec(ExecTarget::new(["/bin/sleep", "0", "3"].map(String::from).into())),
                ..unrunnable_task()
            },
        ),
        (HANDLER_TASK, handler_task()),
        (BLOCKED_WEBHOOK_TASK, blocked_webhook_task()),
        (TOLERANT_FAN_OUT_TASK, TaskSpec { shards: Some(FAN_OUT), success_ratio: Some(Ratio(600)), ..handler_task() }),
        (STRICT_FAN_OUT_TASK, TaskSpec { shards: Some(FAN_OUT), ..handler_task() }),
        (WORKER_BROADCAST_TASK, as_broadcast(queue_task(Vec::new(), CONCURRENCY_QUEUE, None))),
        (NODE_BROADCAST_TASK, as_broadcast(handler_task())),
        (
            ZONE_BROADCAST_TASK,
            TaskSpec { broadcast: Some(Broadcast { labels: zone_labels(WEST) }), ..as_broadcast(handler_task()) },
        ),
        (ZONE_TASK, zone_task()),
    ]);
    if !cfg!(madsim) {
        tasks.push((PROCESS_QUEUE, queue_task(Vec::new(), PROCESS_QUEUE, None)));
    }
    tasks
}

pub(super) async fn set_up(nodes: &mut Nodes, locks: Option<&Path>, recorder: &Recorder) {
    let mut all_created = true;
    for (name, spec) in &tasks(locks) {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await.map(drop) };
        all_created &= nodes.call_with_retry(put).await.is_ok();
    }
    if all_created {
        recorder.record(Event::Work(WorkEvent::ConcurrencyLimit {
            queue: SHARED_LIMIT_QUEUE.to_owned(),
            concurrency: MAX_SHARED_LIMIT,
        }));
    }
    if all_created && cfg!(madsim) {
        // Make a broadcast the first thing that any node executes here. Then trigger the longest command, and those
        // that cannot succeed.
        for task in [NODE_BROADCAST_TASK, ZONE_BROADCAST_TASK, EXEC_TASK, UNRUNNABLE_TASK, FAILING_TASK] {
            let _ =
                nodes.call_with_retry(|client| async move { client.trigger_task(task, None).await.map(drop) }).await;
        }
        let _ =
            nodes.call_once(|client| async move { client.put_queue(TEMPORARY_QUEUE, &Default::default()).await }).await;
        let _ = nodes.call_once(|client| async move { client.delete_queue(TEMPORARY_QUEUE).await }).await;
    }
}

/// Returns a command that takes a few seconds.
fn exec_target(locks: Option<&Path>) -> ExecTarget {
    let Some(locks) = locks else { return ExecTarget::new(vec!["/bin/sleep".into(), (EXEC_MS / 1000).to_string()]) };
    let argv = vec![LOCKING_SCRIPT.into(), locks.display().to_string(), COLLISIONS_FILE.into()];
    ExecTarget { shell: true, ..ExecTarget::new(argv) }
}

/// A script that detects two processes executing one run. It locks the run's file in the directory `$1`. The child that
/// does the work leaves the session, inherits the lock, and outlasts a lease if its parent dies. If the lock is taken,
/// the script appends the run id to the file `$2` in that directory; otherwise it writes its fencing token to the run's
/// file.
const LOCKING_SCRIPT: &str = r#"exec 9>>"$1/$CAMPANILE_RUN_ID"
flock -n -E 75 9
case $? in
    0) echo "$CAMPANILE_FENCING_TOKEN" >&9 ;;
    75) echo "$CAMPANILE_RUN_ID" >>"$1/$2" ;;
    *) exit 9 ;;
esac
setsid sh -c 'sleep 3; kill -0 $0 || sleep 20' $$ &
wait"#;

fn node_task(target: Target) -> TaskSpec {
    TaskSpec { target, ..queue_task(Vec::new(), CONCURRENCY_QUEUE, None) }
}

fn unrunnable_task() -> TaskSpec {
    let retry = Retry { max_attempts: 1, ..Retry::default() };
    TaskSpec { retry, ..node_task(Target::Exec(ExecTarget::new(vec!["/bin/quern".into()]))) }
}

fn blocked_webhook_task() -> TaskSpec {
    node_task(Target::Http(HttpTarget { method: HttpMethod::Get, ..HttpTarget::new("http://10.0.0.1:7701/livez") }))
}

fn handler_task() -> TaskSpec {
    node_task(Target::Handler(HandlerTarget::new(HANDLER_TASK)))
}

/// Makes a task a broadcast that needs half of its child runs to succeed, because some workers are silent and some
/// nodes are gone.
fn as_broadcast(spec: TaskSpec) -> TaskSpec {
    let broadcast = Some(Broadcast::default());
    TaskSpec { broadcast, success_ratio: Some(Ratio(500)), start_by: Some(Millis::from_secs(5)), ..spec }
}

fn zone_labels(zone_name: &str) -> Labels {
    [(ZONE_LABEL.to_owned(), zone_name.to_owned())].into()
}

/// The zone may have no nodes, or lose its last one during a run. `start_by` does not end a started run, so the task
/// also has a deadline.
fn zone_task() -> TaskSpec {
    let target = HandlerTarget { labels: zone_labels(EAST), ..HandlerTarget::new(HANDLER_TASK) };
    let start_by = Some(Millis::from_secs(5));
    let deadline = Some(Millis::from_secs(30));
    TaskSpec { start_by, deadline, ..node_task(Target::Handler(target)) }
}

fn labeled_task() -> TaskSpec {
    let target = Target::Queue(QueueTarget { labels: worker_labels(true), ..QueueTarget::new(CONCURRENCY_QUEUE) });
    TaskSpec { target, on_success: Some(SUCCESSOR_TASK.to_owned()), ..queue_task(Vec::new(), CONCURRENCY_QUEUE, None) }
}

/// Triggers a random selection of this module's tasks, and cancels some of the runs.
pub(super) async fn trigger_batch(
    nodes: &mut Nodes,
    window: &ActiveWindow,
    last_replaceable: &mut Option<RunId>,
    rng: &mut SmallRng,
    recorder: &Recorder,
) {
    for task in STEADY_TASKS {
        trigger(nodes, window, task, None, rng, recorder).await;
    }
    for task in
        [ON_END_TASK, START_BY_TASK, ON_END_TASK, LABELED_TASK].into_iter().chain(EXTERNAL_TASKS.iter().copied())
    {
        let run = if rng.random_bool(0.3) { trigger(nodes, window, task, None, rng, recorder).await } else { None };
        // A cancelled run must not trigger its `on_failure` successor.
        if let Some(run) = run.filter(|_| task == START_BY_TASK && rng.random_bool(0.5)) {
            super::cancel(nodes, run, Millis(0), recorder).await;
        }
    }
    for task in FAN_OUT_TASKS {
        let run = if rng.random_bool(0.2) { trigger(nodes, window, task, None, rng, recorder).await } else { None };
        if let Some(run) = run.filter(|_| rng.random_bool(0.3)) {
            // A short delay cancels the run while its child runs are still being created.
            let within_ms = if rng.random_bool(0.5) { 10 } else { 2500 };
            tokio::time::sleep(Duration::from_millis(rng.random_range(0..within_ms))).await;
            super::cancel(nodes, run, Millis(rng.random_range(0..2) * GRACE.0), recorder).await;
        }
    }
    for _ in 0..rng.random_range(0..4) {
        let number = rng.random_range(0..1_000_000_000_u64);
        for _ in 0..2 {
            let payload = Some(Json::from_value(&number.into()));
            trigger(nodes, window, PAYLOAD_DEDUP_TASK, payload, rng, recorder).await;
        }
    }
    if rng.random_bool(0.4) {
        // This trigger may replace the previous run, whatever its response is.
        last_replaceable.iter().for_each(|run| recorder.record(Event::Work(WorkEvent::CancelRequested { run: *run })));
        *last_replaceable = trigger(nodes, window, REPLACEABLE_TASK, None, rng, recorder).await.or(*last_replaceable);
    }
}

/// Sometimes creates a one-shot task whose webhook goes to an address that never responds. The run fails permanently,
/// and the task would soon be removed if the queue did not keep its dead letter.
pub(super) async fn create_failing_one_shot(
    nodes: &mut Nodes,
    window: &ActiveWindow,
    rng: &mut SmallRng,
) -> Option<TaskId> {
    let should_create = rng.random_bool(0.3);
    let key = format!("{:016x}", rng.random::<u64>());
    let spec = TaskSpec {
        retry: Retry { max_attempts: 1, ..Retry::default() },
        // The occurrence must fire despite any clock fault.
        catch_up: CatchUp { window: Millis::from_days(366), ..CatchUp::default() },
        timeout: Millis::from_secs(2),
        ..TaskSpec::plain(vec![Schedule::Delay(Millis(0))], Target::Http(unreachable_target()))
    };
    let task = NamedTask { name: None, state: None, decided_until: None, spec };
    let create = |client: Client| {
        let task = task.clone();
        let key = key.clone();
        async move { client.create_task(&task, Some(&key)).await }
    };
    if should_create {
        super::retry_while_producing(nodes, window, create).await.map(|created| created.id)
    } else {
        None
    }
}

/// Records how the webhooks ended and which are dead letters. None of them may be replayed or purged before this.
pub(super) async fn record_webhooks(nodes: &mut Nodes, one_shots: &[TaskId], recorder: &Recorder) -> Result<(), Error> {
    let blocked = super::runs_of(nodes, BLOCKED_WEBHOOK_TASK).await?;
    let mut failed = Vec::new();
    for task in one_shots {
        match super::runs_of(nodes, &task.to_string()).await {
            // The task has no finished run yet.
            Ok(runs) if !runs.iter().any(|run| run.state.is_finished()) => {}
            Err(error) if error.code() != Some("task_not_found") => return Err(error),
            _ => failed.push(*task),
        }
    }
    let mut dead = Vec::new();
    let mut token = None::<String>;
    loop {
        let list = |client: Client| {
            let token = token.clone();
            async move { client.list_dead(HTTP_QUEUE, None, token.as_deref()).await }
        };
        let page = nodes.call_with_retry(list).await?;
        dead.extend(page.items);
        token = page.next_page_token;
        if token.is_none() {
            break;
        }
    }
    for RunView { id: run, state, .. } in blocked {
        let is_dead = dead.iter().any(|dead| dead.id == run);
        recorder.record(Event::Work(WorkEvent::WebhookEnded { run, state, is_dead }));
    }
    for task in failed {
        let is_dead = dead.iter().any(|dead| dead.task_id == task);
        recorder.record(Event::Work(WorkEvent::FailedOneShot { task, is_dead }));
    }
    Ok(())
}

/// Records how each attempt of the commands with a known exit code ended.
pub(super) async fn record_commands(nodes: &mut Nodes, recorder: &Recorder) -> Result<(), Error> {
    for (task, takes_ms, should_succeed) in [(EXEC_TASK, EXEC_MS, true), (FAILING_TASK, 0, false)] {
        for run in super::runs_of(nodes, task).await? {
            // Another checker covers nodes that lack the program.
            for attempt in run.attempts.iter().filter(|attempt| !attempt.error.starts_with(UNRUNNABLE_ERROR)) {
                let succeeded = attempt.result == campanile_model::AttemptResult::Succeeded;
                recorder.record(Event::Work(WorkEvent::Attempted {
                    run: run.id,
                    ended: attempt.ended_at,
                    takes_ms,
                    succeeded,
                    should_succeed,
                }));
            }
        }
    }
    Ok(())
}

async fn list_tasks(nodes: &mut Nodes, query: &TaskQuery) -> Result<Page<TaskView>, Error> {
    let list = |client: Client| {
        let query = query.clone();
        async move { client.list_tasks(&query).await }
    };
    nodes.call_with_retry(list).await
}

/// Records the progress of each callback and cancels it. The callbacks go to an address that never responds, and would
/// be retried for a day.
pub(super) async fn cancel_callbacks(
    nodes: &mut Nodes,
    ended: &mut BTreeSet<TaskId>,
    recorder: &Recorder,
) -> Result<(), Error> {
    let mut query = TaskQuery::default();
    loop {
        let page = list_tasks(nodes, &query).await?;
        for task in page.items {
            if !task.spec.labels.contains_key("campanile/callback-of") || ended.contains(&task.id) {
                continue;
            }
            // A task that has not fired yet has a run at the next poll; one that was removed meanwhile has none.
            let runs = super::runs_of(nodes, &task.id.to_string()).await.unwrap_or_default();
            for RunView { id: run, state, attempt, .. } in runs {
                recorder.record(Event::Work(WorkEvent::Callback { run, state, attempt }));
                if !state.is_finished() {
                    let _ = nodes.call_with_retry(|client| async move { client.cancel_run(run).await.map(drop) }).await;
                }
                ended.insert(task.id);
            }
        }
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(());
        }
    }
}

/// Records the final state of a fan-out run and of its child runs.
pub(super) async fn record_fan_out(nodes: &mut Nodes, parent: &RunView, recorder: &Recorder) -> Result<(), Error> {
    let Some(parts) = parent.parts else { return Ok(()) };
    let label = Some(("campanile/part-of".to_owned(), parent.id.to_string()));
    let mut query = TaskQuery { label, ..TaskQuery::default() };
    let mut child_states = Vec::new();
    let mut assigned = Vec::new();
    loop {
        let page = list_tasks(nodes, &query).await?;
        for task in page.items {
            let runs = match super::runs_of(nodes, &task.id.to_string()).await {
                // Retention has removed this finished child task since it was listed.
                Err(error) if error.code() == Some("task_not_found") => continue,
                runs => runs?,
            };
            // Later runs are manual retries, which do not count toward the parent.
            let first = runs.iter().map(|run| run.id).min();
            for run in &runs {
                recorder.record(Event::Work(if parent.task.as_deref() == Some(WORKER_BROADCAST_TASK) {
                    WorkEvent::FinalRun { run: run.id, state: run.state, ended: run.finished_at }
                } else {
                    external_run_event(run)
                }));
                child_states.extend(run.part.filter(|_| Some(run.id) == first).map(|part| (part.index, run.state)));
                assigned.extend(task.spec.labels.get("campanile/worker").map(|worker| (run.id, worker.clone())));
            }
        }
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            break;
        }
    }
    let run = parent.id;
    let state = parent.state;
    let by_nodes = parent.task.as_deref() == Some(NODE_BROADCAST_TASK);
    let by_zone = (parent.task.as_deref() == Some(ZONE_BROADCAST_TASK)).then(|| WEST.to_owned());
    recorder.record(Event::Work(WorkEvent::FanOut(FanOutResult {
        run,
        state,
        parts,
        child_states,
        assigned,
        by_nodes,
        by_zone,
    })));
    Ok(())
}

/// Triggers a task with an idempotency key and records the run. Returns `None` if the producer gives up.
async fn trigger(
    nodes: &mut Nodes,
    window: &ActiveWindow,
    task: &str,
    payload: Option<Json>,
    rng: &mut SmallRng,
    recorder: &Recorder,
) -> Option<RunId> {
    let key = format!("{:016x}", rng.random::<u64>());
    let request = JobRequest::new(payload);
    // Successors, callbacks and child runs of a traced run must keep its trace.
    let trace = &rng.random_bool(0.5).then(|| format!("00-{key}{key}-{key}-01"));
    let run = super::retry_while_producing(nodes, window, |client| {
        let key = key.clone();
        let request = request.clone();
        async move {
            let client = if let Some(trace) = trace { client.with_trace(trace)? } else { client };
            client.submit_job(task, &request, &SubmitOptions::with_key(key)).await
        }
    });
    let run = run.await?.run;
    recorder.record(Event::Work(WorkEvent::Triggered { run }));
    Some(run)
}

#[cfg(test)]
mod tests {
    use super::super::{MAX_POLLS, RETRY_DELAY};
    use super::*;

    #[test]
    fn a_frozen_handler_counts_as_ended_when_it_was_due() {
        let ago = |ms, is_done| handler_ended_ago(Duration::from_millis(ms), is_done).as_millis();
        assert_eq!(ago(500, false), 0, "the handler is dropped while it works");
        assert_eq!(ago(13_000, false), 11_000, "the node was frozen");
        assert_eq!(ago(13_000, true), 0, "the node was frozen, but the handler finished afterwards");
    }

    #[test]
    fn tasks_with_node_labels_have_a_deadline() {
        // Workers stay until the end, so their tasks need no deadline.
        let is_for_nodes = |spec: &TaskSpec| !matches!(spec.target, Target::Queue(_));
        let has_labels = |spec: &TaskSpec| spec.target.labels().is_some_and(|labels| !labels.is_empty());
        let drain_timeout = RETRY_DELAY * u32::try_from(MAX_POLLS).unwrap();
        let mut labeled = tasks(None);
        // A child run for a specific node always has a deadline.
        labeled.retain(|(_, spec)| is_for_nodes(spec) && has_labels(spec) && spec.broadcast.is_none());
        assert!(!labeled.is_empty());
        for (name, spec) in labeled {
            let child_states = spec.deadline.is_some_and(|deadline| deadline.to_std() < drain_timeout);
            assert!(
                child_states,
                "{name} needs a deadline: it could start on a node that is then removed, and wait forever"
            );
        }
    }
}
