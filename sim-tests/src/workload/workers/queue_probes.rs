//! What the clerk does himself, as a worker: he takes leaflets from a rack, as many as he gets, and copies the first of two
//! pages twice. He asks why he does not get a file that is locked away, and why a leaflet is still there.

use campanile_model::api::{ClaimRequest, ClaimedRun, CompleteRequest, CompleteRun, RetryRequest, WorkResult};
use campanile_model::{Millis, RunId, TaskSpec};

use super::limit_changes::PROBE_START_BY;
use super::{ActiveWindow, Nodes, queue_task, retry_while_producing};
use crate::history::{Event, WorkEvent};
use crate::workload::recorder::Recorder;

/// Where leaflets are, and how fast they may be taken: some together. He reads none of them.
pub const BURST_QUEUE: &str = "rack";
pub(super) const BURST_RATE: &str = "12/s";
const BURST_TASK: &str = "leaflet";
/// More than may be taken together.
const BURST_RUNS: usize = 5;

/// Each has two pages. Nobody copies the second one, and soon it is not worth it any more.
pub(super) const RETRIED_CHILD_TASK: &str = "copy";
const FAN_OUT: u32 = 2;
const RETRIED_CHILD_QUEUE: &str = "copier";

/// It is locked, and nobody gets anything out of it: the queue is paused.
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

/// He takes what he gets, and asks for more at once.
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

/// Asks why a run is where it is that came into this queue.
async fn explain(run: RunId, queue: &str, nodes: &mut Nodes, recorder: &Recorder) {
    if let Ok(explanation) = nodes.call_once(|client| async move { client.why(run).await }).await {
        recorder.record(Event::Work(WorkEvent::Explained { run, queue: queue.to_owned(), why: explanation.why }));
    }
}

/// He copies the first page, and then again, while the second one waits. There may be some of an earlier visit, too.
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

/// What nobody answers he does not have.
async fn claim(nodes: &mut Nodes, queue: &str) -> Vec<ClaimedRun> {
    // The parts of a run come a moment later.
    let (max, wait) = (MAX_CLAIMED, Millis(500));
    let request = ClaimRequest { max, wait, ..ClaimRequest::new(WORKER, vec![queue.to_owned()]) };
    let claimed = nodes.call_once(|client| async move { client.claim(&request).await }).await;
    claimed.map(|claimed| claimed.runs).unwrap_or_default()
}

async fn complete(nodes: &mut Nodes, child: &ClaimedRun) {
    let (run, token, result) = (child.run, child.token, WorkResult::Succeed);
    let runs = vec![CompleteRun { run, token, result, output: None, error: None, retry: None }];
    let request = CompleteRequest { worker: WORKER.into(), runs };
    let _ = nodes.call_once(|client| async move { client.complete(&request).await }).await;
}
