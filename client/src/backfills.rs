//! Client methods for backfills, which run a task's past occurrences.

use campanile_model::api::{BackfillPreview, BackfillRequest, BackfillView, Page};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;

impl Client {
    /// Returns the occurrences that a backfill would run, without starting it.
    pub async fn preview_backfill(&self, task: &str, request: &BackfillRequest) -> Result<BackfillPreview> {
        let target = self.task_path(task).literal("/backfills/preview").finish();
        self.send(Call::new(Method::POST, target, Idempotency::ReadOnly).json(request)?).await?.json()
    }

    /// Starts a backfill. With an idempotency key, the call is retried if its response is lost.
    pub async fn start_backfill(
        &self,
        task: &str,
        request: &BackfillRequest,
        idempotency_key: Option<&str>,
    ) -> Result<BackfillView> {
        let call =
            Call::new(Method::POST, self.task_path(task).literal("/backfills").finish(), Idempotency::NonIdempotent);
        self.send(call.json(request)?.idempotency_key(idempotency_key)?).await?.json()
    }

    /// Returns a task's latest backfills, newest first.
    pub async fn list_backfills(&self, task: &str) -> Result<Vec<BackfillView>> {
        let reply = self.send(Call::get(self.task_path(task).literal("/backfills").finish())).await?;
        Ok(reply.json::<Page<_>>()?.items)
    }

    /// Stops a backfill from starting more runs. Those that have started continue.
    pub async fn cancel_backfill(&self, task: &str, id: u32) -> Result<BackfillView> {
        let target = self.task_path(task).literal("/backfills").segment(&id.to_string()).literal("/cancel").finish();
        self.send(Call::new(Method::POST, target, Idempotency::Idempotent)).await?.json()
    }
}
