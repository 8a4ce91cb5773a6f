//! Client methods for queues, workers, claims and dead letters.

use std::time::Duration;

use campanile_model::api::{
    AppendLogsRequest, BeatRequest, Beaten, ClaimRequest, ClaimResponse, CompleteRequest, Completed, DeadAnswer,
    DeadRequest, LogsAppended, MachineReport, MachineStatus, Page, QueueView, RetryRequest, RunReport, RunView,
    StepsRequest, StepsResponse, Triggered, WhyView, WorkerView,
};
use campanile_model::{QueueSettings, RunId, WorkerOrder};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;

/// How long a claim's response may take beyond the claim's wait time.
const CLAIM_RESPONSE_MARGIN: Duration = Duration::from_secs(10);
/// Leaves time to try other nodes, while an attempt that has ended may still send lines.
const LOGS_TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// Claims runs from queues, waiting for them as long as the request allows. With a `claim_id`, the call is retried
    /// if its response is lost.
    ///
    /// Most programs should use a [`Worker`](crate::Worker), which claims, sends heartbeats and completes runs for
    /// them.
    pub async fn claim(&self, request: &ClaimRequest) -> Result<ClaimResponse> {
        self.claim_within(request, Duration::MAX).await
    }

    pub(crate) async fn claim_within(&self, request: &ClaimRequest, limit: Duration) -> Result<ClaimResponse> {
        let idempotency = if request.claim_id.is_some() { Idempotency::Idempotent } else { Idempotency::NonIdempotent };
        let call =
            Call::new(Method::POST, self.namespace_path().literal("/claims").finish(), idempotency).json(request)?;
        self.send(call.min_timeout(request.wait.to_std() + CLAIM_RESPONSE_MARGIN).max_timeout(limit)).await?.json()
    }

    /// Sends a heartbeat, which renews the worker's leases on the listed runs.
    pub async fn heartbeat(&self, request: &BeatRequest) -> Result<Beaten> {
        self.heartbeat_within(request, Duration::MAX).await
    }

    /// Sends a heartbeat that times out after `limit`, so that the next one can go to another node.
    pub(crate) async fn heartbeat_within(&self, request: &BeatRequest, limit: Duration) -> Result<Beaten> {
        let target = self.namespace_path().literal("/heartbeats").finish();
        let call = Call::new(Method::POST, target, Idempotency::Idempotent).json(request)?;
        self.send(call.max_timeout(limit)).await?.json()
    }

    /// Reports the results of runs. Safe to repeat: a duplicate gets the same response.
    pub async fn complete(&self, request: &CompleteRequest) -> Result<Completed> {
        self.complete_within(&request.worker, &request.runs, Duration::MAX).await
    }

    pub(crate) async fn complete_within(&self, worker: &str, runs: &[RunReport], limit: Duration) -> Result<Completed> {
        #[derive(serde::Serialize)]
        struct Request<'a> {
            worker: &'a str,
            runs: &'a [RunReport],
        }
        let request = &Request { worker, runs };
        let target = self.namespace_path().literal("/completions").finish();
        self.send(Call::new(Method::POST, target, Idempotency::Idempotent).json(request)?.max_timeout(limit))
            .await?
            .json()
    }

    /// Stores or reads the steps of the durable functions that a worker holds. Safe to repeat.
    pub async fn store_steps(&self, request: &StepsRequest) -> Result<StepsResponse> {
        self.store_steps_within(request, Duration::MAX).await
    }

    pub(crate) async fn store_steps_within(&self, request: &StepsRequest, limit: Duration) -> Result<StepsResponse> {
        let call = Call::new(Method::POST, self.namespace_path().literal("/steps").finish(), Idempotency::Idempotent);
        self.send(call.json(request)?.max_timeout(limit)).await?.json()
    }

    /// Adds lines to the logs of a worker's runs. Safe to repeat.
    pub async fn append_logs(&self, request: &AppendLogsRequest) -> Result<LogsAppended> {
        let call = Call::new(Method::POST, self.namespace_path().literal("/logs").finish(), Idempotency::Idempotent);
        self.send(call.json(request)?.max_timeout(LOGS_TIMEOUT)).await?.json()
    }

    /// Lists all queues of the namespace, sorted by name.
    pub async fn list_queues(&self) -> Result<Vec<QueueView>> {
        let page: Page<QueueView> =
            self.send(Call::get(self.namespace_path().literal("/queues").finish())).await?.json()?;
        Ok(page.items)
    }

    /// Returns a queue.
    pub async fn get_queue(&self, name: &str) -> Result<QueueView> {
        self.send(Call::get(self.namespace_path().literal("/queues").segment(name).finish())).await?.json()
    }

    /// Creates a queue, or replaces its settings.
    pub async fn put_queue(&self, name: &str, settings: &QueueSettings) -> Result<QueueView> {
        let target = self.namespace_path().literal("/queues").segment(name).finish();
        self.send(Call::new(Method::PUT, target, Idempotency::Idempotent).json(settings)?).await?.json()
    }

    /// Like [`put_queue`](Self::put_queue), and adds the queue to a set of definition files.
    pub async fn put_queue_in_set(&self, name: &str, settings: &QueueSettings, set: &str) -> Result<QueueView> {
        let target = self.namespace_path().literal("/queues").segment(name).query("set", Some(set)).finish();
        self.send(Call::new(Method::PUT, target, Idempotency::Idempotent).json(settings)?).await?.json()
    }

    /// Deletes a queue that has no waiting or leased runs.
    pub async fn delete_queue(&self, name: &str) -> Result<()> {
        let target = self.namespace_path().literal("/queues").segment(name).finish();
        // A retry would fail because the queue is already gone.
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }

    /// Returns one page of workers, sorted by name.
    pub async fn list_workers(&self, page_token: Option<&str>) -> Result<Page<WorkerView>> {
        let target = self.namespace_path().literal("/workers").query("page_token", page_token).finish();
        self.send(Call::get(target)).await?.json()
    }

    /// Sets a worker's mode: pauses, drains or resumes it.
    pub async fn order_worker(&self, name: &str, order: WorkerOrder) -> Result<WorkerView> {
        let verb = match order {
            WorkerOrder::Work => "/resume",
            WorkerOrder::Pause => "/pause",
            WorkerOrder::Drain => "/drain",
        };
        let target = self.namespace_path().literal("/workers").segment(name).literal(verb).finish();
        self.send(Call::new(Method::POST, target, Idempotency::Idempotent)).await?.json()
    }

    /// Forgets a worker that is lost or has signed off.
    pub async fn forget_worker(&self, name: &str) -> Result<()> {
        let target = self.namespace_path().literal("/workers").segment(name).finish();
        // A retry would fail because the worker is already gone.
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }

    /// Reports that a worker is a machine with a lasting name, or signs it off.
    pub async fn report_machine(&self, name: &str, report: &MachineReport) -> Result<MachineStatus> {
        let target = self.namespace_path().literal("/workers").segment(name).literal("/machine").finish();
        self.send(Call::new(Method::PUT, target, Idempotency::Idempotent).json(report)?).await?.json()
    }

    /// Returns one page of a queue's unfinished runs, both waiting and leased, oldest first.
    pub async fn list_queued(&self, queue: &str, page_token: Option<&str>) -> Result<Page<RunView>> {
        let target =
            self.namespace_path().literal("/queues").segment(queue).literal("/runs").query("page_token", page_token);
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Returns one page of a queue's dead letters (runs that failed permanently), oldest first. With `task`, only those
    /// of that task.
    pub async fn list_dead(&self, queue: &str, task: Option<&str>, page_token: Option<&str>) -> Result<Page<RunView>> {
        let target = self.namespace_path().literal("/queues").segment(queue).literal("/dead");
        let target = target.query("task", task).query("page_token", page_token);
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Runs the selected dead letters of a queue again.
    pub async fn replay_dead(&self, queue: &str, request: &DeadRequest) -> Result<DeadAnswer> {
        let target = self.namespace_path().literal("/queues").segment(queue).literal("/dead/replay").finish();
        self.send(Call::new(Method::POST, target, Idempotency::NonIdempotent).json(request)?).await?.json()
    }

    /// Removes the selected runs from a queue's dead letters.
    pub async fn purge_dead(&self, queue: &str, request: &DeadRequest) -> Result<DeadAnswer> {
        let target = self.namespace_path().literal("/queues").segment(queue).literal("/dead/purge").finish();
        self.send(Call::new(Method::POST, target, Idempotency::NonIdempotent).json(request)?).await?.json()
    }

    /// Repeats a finished run as a new run, with another payload if the request has one.
    pub async fn retry_run(
        &self,
        run: RunId,
        request: &RetryRequest,
        idempotency_key: Option<&str>,
    ) -> Result<Triggered> {
        let target = self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/retry").finish();
        let call = Call::new(Method::POST, target, Idempotency::NonIdempotent).idempotency_key(idempotency_key)?;
        self.send(call.json(request)?).await?.json()
    }

    /// Explains what a run is waiting for.
    pub async fn why(&self, run: RunId) -> Result<WhyView> {
        self.send(Call::get(self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/why").finish()))
            .await?
            .json()
    }
}
