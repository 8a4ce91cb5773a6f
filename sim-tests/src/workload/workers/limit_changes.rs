//! Probes that run between the producers' batches. They:
//!
//! - change or remove a concurrency limit while runs wait for it;
//! - prioritize one run and cancel another while both wait for a rate limit;
//! - mix runs that need a permit with runs that also need a rate slot;
//! - restore tasks from an export, whose decided occurrences must not fire again;
//! - trigger tasks with each dedup mode, and repeat a trigger with the same idempotency key.

use campanile_client::{Client, Condition, Error, NamedTask, SubmitOptions};
use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, CompleteRequest, Holding, JobRequest, RunReport, RunView, WorkResult,
};
use campanile_model::{
    Concurrency, Dedup, DedupMode, Json, Millis, RateLimit, RunId, Schedule, TaskSpec, TaskStatus, Timestamp, limits,
};
use campanile_seam::knob;

use super::queue_probes::PROBE_START_BY;
use super::shared_limits::{MAX_SHARED_LIMIT, SHARED_RATE_QUEUE, shared_limit_tasks};
use super::{ActiveWindow, Nodes, queue_probes, queue_task, retry_while_producing, runs_of};
use crate::history::{Event, WorkEvent};
use crate::workload::recorder::Recorder;

/// The first occurrence of a restored task, which is already decided. The second, after `FUTURE_DELAY`, is due after
/// the test ends.
const DECIDED_AT: Timestamp = Timestamp::from_millis(1_000_000_000_000);
const FUTURE_DELAY: Millis = Millis::from_days(1);

/// The queue of the task whose concurrency limit is removed. No worker claims from it, so its runs soon miss their
/// `start_by` and do not affect the workers of other queues.
pub const LIMIT_REMOVAL_QUEUE: &str = "desk";
const LIMIT_REMOVAL_TASK: &str = "stamp";
const LIMIT_REMOVAL_START_BY: Millis = Millis(300);
/// The `start_by` of the `reject` and `extend` dedup tasks. A missed run frees its key.
pub const DEDUP_START_BY: Millis = Millis::from_secs(10);

/// The queue and rate key of the task whose waiting runs are reordered. Runs enter it `REORDER_SPACING` apart. No
/// worker claims them, so they soon miss their `start_by`.
pub const REORDER_QUEUE: &str = "counter";
pub const REORDER_SPACING: Millis = Millis(500);
const REORDER_TASK: &str = "franking";

/// The queue and limit key of two tasks that share a concurrency limit of 1. The second is also limited to one run a
/// minute. No worker claims their runs.
pub const COMBINED_LIMITS_QUEUE: &str = "scales";
const CONCURRENCY_ONLY_TASK: &str = "card";
const BOTH_LIMITS_TASK: &str = "parcel";

/// The lifetime of a dedup key; in mode `extend` it counts from the last trigger. It is usually longer than one
/// interval between probes, and shorter than two.
pub const DEDUP_TTL: Millis = Millis::from_secs(6);
const DEDUP_REJECT_TASK: &str = "ticket";
const DEDUP_EXTEND_TASK: &str = "pass";
/// No worker claims from this queue.
const DEDUP_QUEUE: &str = "booth";
/// The task with dedup mode `replace`. Its `start_by` is longer than `DEDUP_TTL`, so a run outlives its key.
const DEDUP_REPLACE_TASK: &str = "seat";
const DEDUP_REPLACE_START_BY: Millis = Millis::from_secs(10);
/// A `replace` task whose run is started and released, after which it must not be replaced. It has its own queue and
/// worker, and its deadline equals `DEDUP_TTL`.
const STARTED_REPLACE_TASK: &str = "bench";
const STARTED_REPLACE_QUEUE: &str = "park";
const STARTED_REPLACE_WORKER: &str = "walker";
/// Long enough for a run that was just triggered to reach its queue.
const CLAIM_WAIT: Millis = Millis(300);

pub(super) fn started_replace_task() -> (&'static str, TaskSpec) {
    let dedup = Some(Dedup { key: STARTED_REPLACE_TASK.into(), ttl: DEDUP_TTL, mode: DedupMode::Replace });
    (
        STARTED_REPLACE_TASK,
        TaskSpec { dedup, deadline: Some(DEDUP_TTL), ..queue_task(Vec::new(), STARTED_REPLACE_QUEUE, None) },
    )
}

pub(super) fn dedup_tasks() -> [(&'static str, TaskSpec); 3] {
    let (reject, extend) = (
        (DEDUP_REJECT_TASK, DedupMode::Reject, DEDUP_START_BY),
        (DEDUP_EXTEND_TASK, DedupMode::Extend, DEDUP_START_BY),
    );
    [reject, extend, (DEDUP_REPLACE_TASK, DedupMode::Replace, DEDUP_REPLACE_START_BY)].map(|(name, mode, start_by)| {
        let dedup = Some(Dedup { key: name.into(), ttl: DEDUP_TTL, mode });
        (name, TaskSpec { dedup, start_by: Some(start_by), ..queue_task(Vec::new(), DEDUP_QUEUE, None) })
    })
}

/// The state of the probes. They use no randomness, so the producers' requests are the same with or without them.
#[derive(Default)]
pub(super) struct Probes {
    rounds: u32,
    /// The names of the restored tasks.
    restored: Vec<String>,
}

impl Probes {
    /// Runs the probes of the next round.
    pub async fn step(&mut self, nodes: &mut Nodes, window: &ActiveWindow, recorder: &Recorder) {
        if cfg!(madsim) {
            trigger_deduplicated(self.rounds / 3 % 2 == 1, nodes, window, recorder).await;
            trigger_replace_twice(self.rounds, nodes, window, recorder).await;
            if self.rounds.is_multiple_of(3) {
                replace_started_run(nodes, window, recorder).await;
            }
        }
        self.rounds += 1;
        match self.rounds % 3 {
            0 if cfg!(madsim) => queue_probes::claim_burst(nodes, window, recorder).await,
            1 if cfg!(madsim) => queue_probes::explain_paused_run(nodes, window, recorder).await,
            2 if cfg!(madsim) => queue_probes::complete_child_twice(nodes, window).await,
            _ => {}
        }
        match self.rounds % 6 {
            1 => self.restore(nodes, window).await,
            2 if cfg!(madsim) => {
                remove_concurrency_limit(nodes, window).await;
                mix_concurrency_and_rate(nodes, window).await;
            }
            3 if cfg!(madsim) => reorder_rate_limited_runs(nodes, window).await,
            4 if cfg!(madsim) => set_shared_limit(MAX_SHARED_LIMIT, nodes, window).await,
            5 if cfg!(madsim) => set_shared_limit(1, nodes, window).await,
            _ => {}
        }
    }

    async fn restore(&mut self, nodes: &mut Nodes, window: &ActiveWindow) {
        let name = format!("reminder-{}", self.rounds);
        let task = NamedTask {
            name: Some(name.clone()),
            state: Some(TaskStatus::Active),
            decided_until: Some(DECIDED_AT),
            spec: queue_task(vec![Schedule::At(DECIDED_AT), Schedule::Delay(FUTURE_DELAY)], SHARED_RATE_QUEUE, None),
        };
        let create = |client: Client| {
            let task = task.clone();
            async move { client.create_task(&task, None).await }
        };
        // If a create applied but its response was lost, the retry is rejected, and the task is not checked at the end.
        if retry_while_producing(nodes, window, create).await.is_some() {
            self.restored.push(name);
        }
    }

    /// Records the final runs of the restored tasks, of `DEDUP_REPLACE_TASK` and of the fan-out whose child run is
    /// retried.
    pub async fn record_final_state(&self, nodes: &mut Nodes, recorder: &Recorder) -> Result<(), Error> {
        for task in &self.restored {
            let runs = runs_of(nodes, task).await?;
            recorder.record(Event::Work(WorkEvent::Restored { runs: runs.len() as u32 }));
            for RunView { id: run, state, finished_at: ended, .. } in runs {
                recorder.record(Event::Work(WorkEvent::FinalRun {
                    run,
                    state,
                    expects_successor: false,
                    caused_by: None,
                    ended,
                }));
            }
        }
        for RunView { id: run, fired_at: at, state, replaced_by, .. } in runs_of(nodes, DEDUP_REPLACE_TASK).await? {
            recorder.record(Event::Work(WorkEvent::ReplaceableRun { run, at, state, replaced_by }));
        }
        for RunView { id: run, parts, .. } in runs_of(nodes, queue_probes::RETRIED_CHILD_TASK).await? {
            parts.into_iter().for_each(|parts| recorder.record(Event::Work(WorkEvent::RetriedChild { run, parts })));
        }
        Ok(())
    }
}

/// Triggers the `extend` or the `reject` dedup task, and records whether the trigger was deduplicated.
async fn trigger_deduplicated(is_extended: bool, nodes: &mut Nodes, window: &ActiveWindow, recorder: &Recorder) {
    let (task, sent_at) = (if is_extended { DEDUP_EXTEND_TASK } else { DEDUP_REJECT_TASK }, recorder.now());
    let trigger = |client: Client| async move { client.trigger_task(task, None).await };
    if let Some(triggered) = retry_while_producing(nodes, window, trigger).await {
        let (run, deduplicated) = (triggered.run, triggered.deduplicated);
        recorder.record(Event::Work(WorkEvent::DedupTrigger { run, is_extended, sent_at, deduplicated }));
    }
}

/// Triggers `DEDUP_REPLACE_TASK` twice with one idempotency key. Both responses must name the same run.
async fn trigger_replace_twice(round: u32, nodes: &mut Nodes, window: &ActiveWindow, recorder: &Recorder) {
    let (key, payload) = (format!("seat-{round}"), Some(Json::from_value(&round.into())));
    let trigger = |client: Client| {
        let (key, request) = (key.clone(), JobRequest::new(payload.clone()));
        async move { client.submit_job(DEDUP_REPLACE_TASK, &request, &SubmitOptions::with_key(key)).await }
    };
    let Some(first) = retry_while_producing(nodes, window, trigger).await else { return };
    if let Some(again) = retry_while_producing(nodes, window, trigger).await {
        let ttl: Millis = knob!(IdempotencyTtl, limits::IDEMPOTENCY_TTL);
        let (run, returned) = (first.run, again.run);
        recorder.record(Event::Work(WorkEvent::RepeatedRequest { run, returned, lasts_ms: ttl.0 }));
    }
}

/// Starts a run and releases it, then triggers the task again. The trigger must return that run instead of replacing
/// it.
async fn replace_started_run(nodes: &mut Nodes, window: &ActiveWindow, recorder: &Recorder) {
    let trigger = |client: Client| async move { client.trigger_task(STARTED_REPLACE_TASK, None).await };
    let Some(first) = retry_while_producing(nodes, window, trigger).await else { return };
    if !start_and_release(first.run, nodes).await.unwrap_or_default() {
        return;
    }
    if let Some(again) = retry_while_producing(nodes, window, trigger).await {
        let (run, returned) = (first.run, again.run);
        recorder.record(Event::Work(WorkEvent::RepeatedRequest { run, returned, lasts_ms: DEDUP_TTL.0 }));
    }
}

/// Claims, starts and releases a run. Returns whether all three are known to have succeeded.
async fn start_and_release(run: RunId, nodes: &mut Nodes) -> Result<bool, Error> {
    let claim = ClaimRequest {
        wait: CLAIM_WAIT,
        ..ClaimRequest::new(STARTED_REPLACE_WORKER, vec![STARTED_REPLACE_QUEUE.to_owned()])
    };
    let claimed = nodes.call_once(|client| async move { client.claim(&claim).await }).await?;
    let Some(token) = claimed.runs.iter().find(|claimed| claimed.run == run).map(|claimed| claimed.token) else {
        return Ok(false);
    };
    // A checkpoint forces the heartbeat into the log, which records that the run has started.
    let item = BeatRun { run, token, progress: None, checkpoint: Some(Json::from_value(&"a hat".into())) };
    let heartbeat = BeatRequest { worker: STARTED_REPLACE_WORKER.into(), runs: vec![item] };
    let renewed = nodes.call_once(|client| async move { client.heartbeat(&heartbeat).await }).await?;
    let item = RunReport::new(run, token, WorkResult::Release);
    let release = CompleteRequest { worker: STARTED_REPLACE_WORKER.into(), runs: vec![item] };
    let released = nodes.call_once(|client| async move { client.complete(&release).await }).await?;
    let has_begun = renewed.runs.iter().all(|item| item.state == Holding::Ok);
    Ok(has_begun && released.runs.iter().all(|item| item.status == 200))
}

/// Triggers two runs under a concurrency limit of 1, then removes the limit. The second run must stop waiting.
async fn remove_concurrency_limit(nodes: &mut Nodes, window: &ActiveWindow) {
    for (limit, triggers) in [(Some(1), 2), (None, 0)] {
        let concurrency = limit.map(|limit| Concurrency { key: LIMIT_REMOVAL_TASK.into(), limit });
        let spec = &TaskSpec {
            concurrency,
            start_by: Some(LIMIT_REMOVAL_START_BY),
            ..queue_task(Vec::new(), LIMIT_REMOVAL_QUEUE, None)
        };
        let put = |client: Client| async move { client.put_task(LIMIT_REMOVAL_TASK, spec, Condition::None).await };
        if retry_while_producing(nodes, window, put).await.is_none() {
            return;
        }
        for _ in 0..triggers {
            let trigger = |client: Client| async move { client.trigger_task(LIMIT_REMOVAL_TASK, None).await };
            retry_while_producing(nodes, window, trigger).await;
        }
    }
}

/// Triggers five rate-limited runs, moves the last to the front of the wait queue, and cancels the one that was next.
async fn reorder_rate_limited_runs(nodes: &mut Nodes, window: &ActiveWindow) {
    let rate_limit = Some(RateLimit { key: REORDER_QUEUE.into(), rate: "2/s".parse().expect("a rate") });
    let spec = &TaskSpec { rate_limit, start_by: Some(PROBE_START_BY), ..queue_task(Vec::new(), REORDER_QUEUE, None) };
    let put = |client: Client| async move { client.put_task(REORDER_TASK, spec, Condition::None).await };
    if retry_while_producing(nodes, window, put).await.is_none() {
        return;
    }
    let mut runs: Vec<RunId> = Vec::new();
    for _ in 0..5 {
        let trigger = |client: Client| async move { client.trigger_task(REORDER_TASK, None).await };
        runs.extend(retry_while_producing(nodes, window, trigger).await.map(|started| started.run));
    }
    if let [_, next, .., last] = runs[..] {
        // Either request may come too late.
        let _ = nodes.call_once(|client| async move { client.prioritize_run(last, 50).await }).await;
        let _ = nodes.call_once(|client| async move { client.cancel_run(next).await }).await;
    }
}

/// Triggers four runs that share one permit. The middle two also need a rate slot. After the first two are cancelled,
/// the fourth must get the permit, although the third is ahead of it and still waits for its slot.
async fn mix_concurrency_and_rate(nodes: &mut Nodes, window: &ActiveWindow) {
    let concurrency = Some(Concurrency { key: COMBINED_LIMITS_QUEUE.into(), limit: 1 });
    let rate_limit = Some(RateLimit { key: COMBINED_LIMITS_QUEUE.into(), rate: "1/m".parse().expect("a rate") });
    let concurrency_only = &TaskSpec {
        concurrency,
        start_by: Some(PROBE_START_BY),
        ..queue_task(Vec::new(), COMBINED_LIMITS_QUEUE, None)
    };
    let both_limits = &TaskSpec { rate_limit, ..concurrency_only.clone() };
    for (name, spec) in [(CONCURRENCY_ONLY_TASK, concurrency_only), (BOTH_LIMITS_TASK, both_limits)] {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        if retry_while_producing(nodes, window, put).await.is_none() {
            return;
        }
    }
    let mut runs: Vec<RunId> = Vec::new();
    for task in [CONCURRENCY_ONLY_TASK, BOTH_LIMITS_TASK, BOTH_LIMITS_TASK, CONCURRENCY_ONLY_TASK] {
        let trigger = |client: Client| async move { client.trigger_task(task, None).await };
        runs.extend(retry_while_producing(nodes, window, trigger).await.map(|started| started.run));
    }
    for run in runs.into_iter().take(2) {
        // The run may already have ended.
        let _ = nodes.call_once(|client| async move { client.cancel_run(run).await }).await;
    }
}

/// Sets the concurrency limit of the tasks that share one key. The new limit must also apply to runs that already wait.
async fn set_shared_limit(limit: u32, nodes: &mut Nodes, window: &ActiveWindow) {
    for (name, spec) in &shared_limit_tasks(limit) {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        if retry_while_producing(nodes, window, put).await.is_none() {
            return;
        }
    }
}
