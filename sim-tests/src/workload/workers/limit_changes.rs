//! The clerk: while runs stand in line he changes how many of them may go at one time, or lets all go; he moves one to
//! the front, and sends one home. He has things weighed that wait for each other, and one for its time as well. And he
//! writes tasks back as he has read them, as from a list that somebody has kept. What such a task had decided is not to be
//! done again. And he sells tickets: who has one that is still good gets no other. Who reserves a seat gives up the one
//! that is still held for him, and asks again in the same words, to be sure. Who has sat down on the bench keeps it.

use campanile_client::{Client, Condition, Error, NamedTask};
use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, CompleteRequest, CompleteRun, Holding, RunView, TriggerRequest, WorkResult,
};
use campanile_model::{
    Concurrency, Dedup, DedupMode, Json, Millis, RateLimit, RunId, Schedule, TaskSpec, TaskStatus, Timestamp, limits,
};
use campanile_seam::knob;

use super::limited_runs::{MAX_SHARED_LIMIT, SHARED_RATE_QUEUE, shared_limit_tasks};
use super::{ActiveWindow, Nodes, queue_probes, queue_task, retry_while_producing, runs_of};
use crate::history::{Event, WorkEvent};
use crate::workload::recorder::Recorder;

/// When a task that he writes back had its first occurrence. The other one is to come when nobody is here any more.
const DECIDED_AT: Timestamp = Timestamp::from_millis(1_000_000_000_000);
const FUTURE_DELAY: Millis = Millis::from_days(1);

/// Where what is to be stamped waits in vain: nobody is there, and soon it is not worth it any more. Who asks for runs elsewhere does
/// not miss them.
pub const LIMIT_REMOVAL_QUEUE: &str = "desk";
const LIMIT_REMOVAL_TASK: &str = "stamp";
const LIMIT_REMOVAL_START_BY: Millis = Millis(300);
/// The run of a ticket is missed after this time, which frees its key.
pub const DEDUP_START_BY: Millis = Millis::from_secs(10);

/// Where letters are franked, so far apart. Nobody fetches them, and soon they are not worth it any more.
pub const REORDER_QUEUE: &str = "counter";
pub const REORDER_SPACING: Millis = Millis(500);
const REORDER_TASK: &str = "franking";
pub(super) const PROBE_START_BY: Millis = Millis::from_secs(4);

/// Where one thing is weighed at a time, and one parcel in a minute. Nobody takes them away.
pub const COMBINED_LIMITS_QUEUE: &str = "scales";
const CONCURRENCY_ONLY_TASK: &str = "card";
const BOTH_LIMITS_TASK: &str = "parcel";

/// Each is good for so long, a pass from when it was last shown. That is longer than he is away between two visits, as a rule, and
/// shorter than between three. Nobody looks at them.
pub const DEDUP_TTL: Millis = Millis::from_secs(6);
const DEDUP_REJECT_TASK: &str = "ticket";
const DEDUP_EXTEND_TASK: &str = "pass";
const DEDUP_QUEUE: &str = "booth";
/// A seat is held for as long, and it takes longer until it is known that nobody came.
const DEDUP_REPLACE_TASK: &str = "seat";
const DEDUP_REPLACE_START_BY: Millis = Millis::from_secs(10);
/// In a park where one goes for a walk, and nobody else. It is free again when its key is.
const STARTED_REPLACE_TASK: &str = "bench";
const STARTED_REPLACE_QUEUE: &str = "park";
const STARTED_REPLACE_WORKER: &str = "walker";
/// A run that has just come is there by then.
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

/// Nothing that he does is drawn, so that customers order the same whether he comes or not.
#[derive(Default)]
pub(super) struct Probes {
    rounds: u32,
    /// Tasks that he has written back.
    restored: Vec<String>,
}

impl Probes {
    /// Looks in between two orders.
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
        // One that is there although nobody has said so is refused the next time, and not asked for in the end.
        if retry_while_producing(nodes, window, create).await.is_some() {
            self.restored.push(name);
        }
    }

    /// Tells what the tasks have done that he has written back, and what has become of the seats and the copies.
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

async fn trigger_deduplicated(is_extended: bool, nodes: &mut Nodes, window: &ActiveWindow, recorder: &Recorder) {
    let (task, sent_at) = (if is_extended { DEDUP_EXTEND_TASK } else { DEDUP_REJECT_TASK }, recorder.now());
    let trigger = |client: Client| async move { client.trigger_task(task, None).await };
    if let Some(triggered) = retry_while_producing(nodes, window, trigger).await {
        let (run, deduplicated) = (triggered.run, triggered.deduplicated);
        recorder.record(Event::Work(WorkEvent::DedupTrigger { run, is_extended, sent_at, deduplicated }));
    }
}

/// Reserves a seat, and asks for it again with the same key: that is one request, whatever was heard of it.
async fn trigger_replace_twice(round: u32, nodes: &mut Nodes, window: &ActiveWindow, recorder: &Recorder) {
    let (key, payload) = (format!("seat-{round}"), Some(Json::from_value(&round.into())));
    let trigger = |client: Client| {
        let (key, request) = (key.clone(), TriggerRequest { payload: payload.clone() });
        async move { client.trigger_task_with(DEDUP_REPLACE_TASK, &request, Some(&key)).await }
    };
    let Some(first) = retry_while_producing(nodes, window, trigger).await else { return };
    if let Some(again) = retry_while_producing(nodes, window, trigger).await {
        let ttl: Millis = knob!(IdempotencyTtl, limits::IDEMPOTENCY_TTL);
        let (run, returned) = (first.run, again.run);
        recorder.record(Event::Work(WorkEvent::RepeatedRequest { run, returned, lasts_ms: ttl.0 }));
    }
}

/// Somebody sits down on the bench, and gets up for a moment. Whoever wants it then hears that it is taken.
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

/// Begins with a run and gives it back. Answers whether that is certain.
async fn start_and_release(run: RunId, nodes: &mut Nodes) -> Result<bool, Error> {
    let claim = ClaimRequest {
        wait: CLAIM_WAIT,
        ..ClaimRequest::new(STARTED_REPLACE_WORKER, vec![STARTED_REPLACE_QUEUE.to_owned()])
    };
    let claimed = nodes.call_once(|client| async move { client.claim(&claim).await }).await?;
    let Some(token) = claimed.runs.iter().find(|claimed| claimed.run == run).map(|claimed| claimed.token) else {
        return Ok(false);
    };
    // What it leaves has to be written down, and so is that it has begun.
    let item = BeatRun { run, token, progress: None, checkpoint: Some(Json::from_value(&"a hat".into())) };
    let heartbeat = BeatRequest { worker: STARTED_REPLACE_WORKER.into(), runs: vec![item] };
    let renewed = nodes.call_once(|client| async move { client.beat(&heartbeat).await }).await?;
    let item = CompleteRun { run, token, result: WorkResult::Release, output: None, error: None, retry: None };
    let release = CompleteRequest { worker: STARTED_REPLACE_WORKER.into(), runs: vec![item] };
    let released = nodes.call_once(|client| async move { client.complete(&release).await }).await?;
    let has_begun = renewed.runs.iter().all(|item| item.state == Holding::Ok);
    Ok(has_begun && released.runs.iter().all(|item| item.status == 200))
}

/// Two are to be stamped one by one, and then, all of a sudden, in whatever order: nobody waits for the other any more.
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

/// Of those who wait for their letters the last is to be the first, and the one whose turn it would have been goes
/// home.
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
        // Either may be too late.
        let _ = nodes.call_once(|client| async move { client.prioritize_run(last, 50).await }).await;
        let _ = nodes.call_once(|client| async move { client.cancel_run(next).await }).await;
    }
}

/// The first parcel waits for a card, and the second one for its time. When the first two are taken back, the last card is to
/// be weighed, although a parcel came before it.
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
        // It may be too late.
        let _ = nodes.call_once(|client| async move { client.cancel_run(run).await }).await;
    }
}

/// From now on so many errands and reports may go at one time. Those who stand in line are to hear of it, too.
async fn set_shared_limit(limit: u32, nodes: &mut Nodes, window: &ActiveWindow) {
    for (name, spec) in &shared_limit_tasks(limit) {
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        if retry_while_producing(nodes, window, put).await.is_none() {
            return;
        }
    }
}
