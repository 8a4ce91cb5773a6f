//! Calls of workers, and on queues.

use std::time::Duration;

use campanile_model::api::{
    BeatRequest, Beaten, ClaimRequest, Claimed, CompleteRequest, Completed, DeadAnswer, DeadRequest, Page, QueueView,
    RetryRequest, RunView, Triggered, WhyView, WorkerView,
};
use campanile_model::{QueueSettings, RunId, WorkerOrder};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;

/// What an answer may take beside the time that a claim waits.
const CLAIM_RESPONSE_MARGIN: Duration = Duration::from_secs(10);

impl Client {
    /// Asks for runs, and waits for them as long as the request says. With a `claim_id` a lost answer is asked for again.
    pub async fn claim(&self, request: &ClaimRequest) -> Result<Claimed> {
        let idempotency = if request.claim_id.is_some() { Idempotency::Idempotent } else { Idempotency::NonIdempotent };
        let call =
            Call::new(Method::POST, self.namespace_path().literal("/claims").finish(), idempotency).json(request)?;
        self.send(call.min_timeout(request.wait.to_std() + CLAIM_RESPONSE_MARGIN)).await?.json()
    }

    /// Says that the worker lives, and has these runs.
    pub async fn beat(&self, request: &BeatRequest) -> Result<Beaten> {
        self.heartbeat_within(request, Duration::MAX).await
    }

    /// A beat that is given up after this time, so that the next one can go to another node.
    pub(crate) async fn heartbeat_within(&self, request: &BeatRequest, limit: Duration) -> Result<Beaten> {
        let target = self.namespace_path().literal("/beats").finish();
        let call = Call::new(Method::POST, target, Idempotency::Idempotent).json(request)?;
        self.send(call.max_timeout(limit)).await?.json()
    }

    /// Says how runs ended. Said again, it is answered again.
    pub async fn complete(&self, request: &CompleteRequest) -> Result<Completed> {
        let target = self.namespace_path().literal("/completions").finish();
        self.send(Call::new(Method::POST, target, Idempotency::Idempotent).json(request)?).await?.json()
    }

    /// All queues, by name.
    pub async fn list_queues(&self) -> Result<Vec<QueueView>> {
        let page: Page<QueueView> =
            self.send(Call::get(self.namespace_path().literal("/queues").finish())).await?.json()?;
        Ok(page.items)
    }

    pub async fn get_queue(&self, name: &str) -> Result<QueueView> {
        self.send(Call::get(self.namespace_path().literal("/queues").segment(name).finish())).await?.json()
    }

    /// Creates a queue, or gives it these settings.
    pub async fn put_queue(&self, name: &str, settings: &QueueSettings) -> Result<QueueView> {
        let target = self.namespace_path().literal("/queues").segment(name).finish();
        self.send(Call::new(Method::PUT, target, Idempotency::Idempotent).json(settings)?).await?.json()
    }

    /// Deletes a queue in which nothing waits, and of which no worker has a run.
    pub async fn delete_queue(&self, name: &str) -> Result<()> {
        let target = self.namespace_path().literal("/queues").segment(name).finish();
        // A second time finds it gone, and says so.
        self.send(Call::new(Method::DELETE, target, Idempotency::NonIdempotent)).await.map(drop)
    }

    /// Workers by name, a page at a time.
    pub async fn list_workers(&self, page_token: Option<&str>) -> Result<Page<WorkerView>> {
        let target = self.namespace_path().literal("/workers").query("page_token", page_token).finish();
        self.send(Call::get(target)).await?.json()
    }

    /// Pauses a worker, has it end, or lets it work again.
    pub async fn order_worker(&self, name: &str, order: WorkerOrder) -> Result<WorkerView> {
        let verb = match order {
            WorkerOrder::Work => "/resume",
            WorkerOrder::Pause => "/pause",
            WorkerOrder::Drain => "/drain",
        };
        let target = self.namespace_path().literal("/workers").segment(name).literal(verb).finish();
        self.send(Call::new(Method::POST, target, Idempotency::Idempotent)).await?.json()
    }

    /// Runs of a queue that have not ended, the oldest first, a page at a time: those that wait, and those that workers
    /// have.
    pub async fn list_queued(&self, queue: &str, page_token: Option<&str>) -> Result<Page<RunView>> {
        let target =
            self.namespace_path().literal("/queues").segment(queue).literal("/runs").query("page_token", page_token);
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Runs of a queue that failed for good, the oldest first, a page at a time; of one task, if that is asked for.
    pub async fn list_dead(&self, queue: &str, task: Option<&str>, page_token: Option<&str>) -> Result<Page<RunView>> {
        let target = self.namespace_path().literal("/queues").segment(queue).literal("/dead");
        let target = target.query("task", task).query("page_token", page_token);
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Starts runs again that failed for good.
    pub async fn replay_dead(&self, queue: &str, request: &DeadRequest) -> Result<DeadAnswer> {
        let target = self.namespace_path().literal("/queues").segment(queue).literal("/dead/replay").finish();
        self.send(Call::new(Method::POST, target, Idempotency::NonIdempotent).json(request)?).await?.json()
    }

    /// Takes runs from the dead letters.
    pub async fn purge_dead(&self, queue: &str, request: &DeadRequest) -> Result<DeadAnswer> {
        let target = self.namespace_path().literal("/queues").segment(queue).literal("/dead/purge").finish();
        self.send(Call::new(Method::POST, target, Idempotency::NonIdempotent).json(request)?).await?.json()
    }

    /// Starts a finished run again, as a new one; with another payload, if one is given.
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

    /// What a run is waiting for.
    pub async fn why(&self, run: RunId) -> Result<WhyView> {
        self.send(Call::get(self.namespace_path().literal("/runs").segment(&run.to_string()).literal("/why").finish()))
            .await?
            .json()
    }
}
