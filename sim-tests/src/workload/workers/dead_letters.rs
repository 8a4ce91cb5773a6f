//! Operator actions in the worker workload: replaying and purging dead letters, retrying and prioritizing runs, and
//! pausing workers. It also tries to release runs that other workers hold.

use std::time::Duration;

use campanile_client::{Client, RunQuery};
use campanile_model::api::{CompleteRequest, DeadRequest, RetryRequest, RunReport, WorkResult};
use campanile_model::{Json, RunId, RunState, WorkerOrder};
use rand::RngExt;
use rand::rngs::SmallRng;

use super::limited_runs::EXEC_TASK;
use super::{BULK_TASK, CONCURRENCY_QUEUE, Nodes, RATE_QUEUE};
use crate::history::{Event, WorkEvent};
use crate::workload::in_process;
use crate::workload::recorder::Recorder;

/// The caller's name when authentication is off.
const ANONYMOUS: &str = "anonymous";

/// Performs one random action. Failed requests are not retried.
pub(super) async fn step(
    nodes: &mut Nodes,
    workers: &[String],
    last_run: Option<RunId>,
    rng: &mut SmallRng,
    recorder: &Recorder,
) {
    let queue = if rng.random_bool(0.5) { CONCURRENCY_QUEUE } else { RATE_QUEUE };
    let dead_request = DeadRequest { max: rng.random_range(1..4), ..DeadRequest::default() };
    let new_runs = match rng.random_range(0..8) {
        0 => {
            let replayed =
                nodes.call_once(|client| async move { client.replay_dead(queue, &dead_request).await }).await;
            replayed
                .map(|response| response.runs.iter().filter_map(|run| run.replayed_as).collect())
                .unwrap_or_default()
        }
        1 => {
            let _ = nodes.call_once(|client| async move { client.purge_dead(queue, &dead_request).await }).await;
            Vec::new()
        }
        2 => {
            let Some(run) = last_run else { return };
            let request = RetryRequest {
                payload: Some(Json::from_value(&"once more".into())),
                force: rng.random_bool(0.5),
                ..RetryRequest::default()
            };
            let retry = |client: Client| async move { client.retry_run(run, &request, None).await };
            nodes.call_once(retry).await.map(|triggered| vec![triggered.run]).unwrap_or_default()
        }
        3 => {
            let worker = &workers[rng.random_range(0..workers.len())];
            let pause = |client: Client| async move { client.order_worker(worker, WorkerOrder::Pause).await };
            let is_paused = nodes.call_once(pause).await.is_ok();
            let since = recorder.now();
            tokio::time::sleep(Duration::from_millis(rng.random_range(500..3000))).await;
            if is_paused {
                recorder.record(Event::Work(WorkEvent::Paused { worker: worker.clone(), since }));
            }
            resume_worker(nodes, worker).await;
            Vec::new()
        }
        4 => {
            let (Some(run), priority) = (last_run, if rng.random_bool(0.5) { 2 } else { -2 }) else { return };
            // The run may already have finished.
            let _ = nodes.call_once(|client| async move { client.prioritize_run(run, priority).await }).await;
            Vec::new()
        }
        5 => {
            release_foreign_runs(nodes).await;
            Vec::new()
        }
        6 => {
            let Some(run) = last_run else { return };
            // This usually fails, because few runs are waiting for a retry at this moment.
            let _ = nodes.call_once(|client| async move { client.retry_run_now(run).await }).await;
            Vec::new()
        }
        _ => Vec::new(),
    };
    new_runs.into_iter().for_each(|run| recorder.record(Event::Work(WorkEvent::Triggered { run })));
}

/// Resumes a worker, retrying until that succeeds or the worker is unknown.
pub(super) async fn resume_worker(nodes: &mut Nodes, worker: &str) {
    let resume = |client: Client| async move { client.order_worker(worker, WorkerOrder::Work).await };
    let _ = nodes.call_with_retry(resume).await;
}

/// Tries to release other workers' runs, using fencing tokens that any reader can see. Does nothing when authentication
/// is off, because then only the receiving node rejects this, and not the log.
async fn release_foreign_runs(nodes: &mut Nodes) {
    let identity = nodes.call_once(|client| async move { client.whoami().await }).await;
    let is_authenticated = identity.is_ok_and(|identity| identity.name != ANONYMOUS);
    // In a rule seed, every caller is the node itself.
    if !is_authenticated || in_process::replica().is_some() {
        return;
    }
    for task in [BULK_TASK, EXEC_TASK] {
        let running = RunQuery { state: Some(RunState::Running), limit: Some(1), ..RunQuery::default() };
        let list = |client: Client| async move { client.list_runs(task, &running).await };
        let Some(run) = nodes.call_once(list).await.ok().and_then(|mut page| page.items.pop()) else { continue };
        let token = run.fencing_token;
        let run = run.id;
        let result = WorkResult::Release;
        let runs = vec![RunReport::new(run, token, result)];
        let request = CompleteRequest { worker: "meddler".into(), runs };
        let _ = nodes.call_once(|client| async move { client.complete(&request).await }).await;
    }
}
