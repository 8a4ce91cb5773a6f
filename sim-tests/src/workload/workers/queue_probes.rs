//! Probes that act as a worker. They claim as much as a rate-limited queue allows, complete one child run of a fan-out
//! twice, and ask why a run waits in a rate-limited or paused queue.

use campanile_model::api::{ClaimRequest, ClaimedAttempt, CompleteRequest, RetryRequest, RunReport, WorkResult};
use campanile_model::{Millis, RunId, TaskSpec};

use super::{ActiveWindow, Nodes, queue_task, retry_while_producing};
use crate::history::{Event, WorkEvent};
use crate::workload::recorder::Recorder;

pub(super) const PROBE_START_BY: Millis = Millis::from_secs(4);

/// A queue whose rate, `BURST_RATE`, allows a small burst. Runs claimed from it are never started.
pub const BURST_QUEUE: &str = "rack";
pub(super) const BURST_RATE: &str = "12/s";
const BURST_TASK: &str = "leaflet";
/// More runs than one burst allows.
const BURST_RUNS: usize = 5;

/// A fan-out with two child runs. The second is never completed, and soon misses its `start_by`.
pub(super) const RETRIED_CHILD_TASK: &str = "copy";
const FAN_OUT: u32 = 2;
const RETRIED_CHILD_QUEUE: &str = "copier";

/// A queue that is always paused.
pub(super) const PAUSED_QUEUE: &str = "cabinet";
const PAUSED_QUEUE_TASK: &str = "file";

const WORKER: &str = "clerk";
const MAX_CLAIMED: u32 = 10;

pub(super) fn tasks() -> [(&'static str, TaskSpec); 3] {
    let expiring = |queue| TaskSpec { start_by: Some(PROBE_START_BY), ..queue_task(Vec::new(), queue, None) };
    [
        (BURST_TASK, expiring(BURST_QUEUE)),
        (RETRIED_CHILD_TASK, TaskSpec { shards: Some(FAN_OUT), ..expiring(RETRIED_CHILD_QUEUE) }),
        (PAUSED_QUEUE_TASK, expiring(PAUSED_QUEUE)),
    ]
}

/// Triggers more runs than a burst allows, claims twice in a row, and asks why the last run waits.
pub(super) async fn claim_burst(nodes: &mut Nodes, window: &ActiveWindow, recorder: &Recorder) {
    let mut last = None;
    for _ in 0..BURST_RUNS {
        last =
            retry_while_producing(nodes, window, |client| async move { client.trigger_task(BURST_TASK, None).await })
                .await;
    }
    for _ in 0..2 {
        claim(nodes, BURST_QUEUE).await;
    }
    if let Some(triggered) = last {
        explain(triggered.run, BURST_QUEUE, nodes, recorder).await;
    }
}

pub(super) async fn explain_paused_run(nodes: &mut Nodes, window: &ActiveWindow, recorder: &Recorder) {
    let response =
        retry_while_producing(
            nodes,
            window,
            |client| async move { client.trigger_task(PAUSED_QUEUE_TASK, None).await },
        )
        .await;
    if let Some(triggered) = response {
        explain(triggered.run, PAUSED_QUEUE, nodes, recorder).await;
    }
}

/// Records the explanation of the state of a run in `queue`.
async fn explain(run: RunId, queue: &str, nodes: &mut Nodes, recorder: &Recorder) {
    if let Ok(explanation) = nodes.call_once(|client| async move { client.why(run).await }).await {
        recorder.record(Event::Work(WorkEvent::Explained { run, queue: queue.to_owned(), why: explanation.why }));
    }
}

/// Completes the first child run, retries it and completes it again, while the second is unfinished. A claim may also
/// return child runs of earlier rounds.
pub(super) async fn complete_child_twice(nodes: &mut Nodes, window: &ActiveWindow) {
    retry_while_producing(nodes, window, |client| async move { client.trigger_task(RETRIED_CHILD_TASK, None).await })
        .await;
    let children = claim(nodes, RETRIED_CHILD_QUEUE).await;
    let first = children.iter().find(|child| child.part.is_some_and(|part| part.index == 0));
    let Some(child) = first else { return };
    complete(nodes, child).await;
    let (run, request) = (child.run, RetryRequest::default());
    let retried = nodes.call_once(|client| async move { client.retry_run(run, &request, None).await }).await;
    let Ok(again) = retried.map(|retried| retried.run) else { return };
    let children = claim(nodes, RETRIED_CHILD_QUEUE).await;
    if let Some(child) = children.iter().find(|child| child.run == again) {
        complete(nodes, child).await;
    }
}

/// Claims runs from a queue. Returns none if the request fails.
async fn claim(nodes: &mut Nodes, queue: &str) -> Vec<ClaimedAttempt> {
    // Child runs are created a moment after their parent.
    let (max, wait) = (MAX_CLAIMED, Millis(500));
    let request = ClaimRequest { max, wait, ..ClaimRequest::new(WORKER, vec![queue.to_owned()]) };
    let claimed = nodes.call_once(|client| async move { client.claim(&request).await }).await;
    claimed.map(|claimed| claimed.runs).unwrap_or_default()
}

async fn complete(nodes: &mut Nodes, child: &ClaimedAttempt) {
    let (run, token, result) = (child.run, child.token, WorkResult::Succeed);
    let runs = vec![RunReport::new(run, token, result)];
    let request = CompleteRequest { worker: WORKER.into(), runs };
    let _ = nodes.call_once(|client| async move { client.complete(&request).await }).await;
}
