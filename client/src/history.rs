//! Client methods for a task's history: versions, rollback and pauses.

use campanile_model::api::{Page, PauseView, RollbackRequest, TaskWritten, VersionInfo, VersionView};
use http::Method;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::Result;
use crate::tasks::Condition;

impl Client {
    /// Returns the versions that a task's history keeps, newest first.
    pub async fn list_versions(&self, task: &str) -> Result<Vec<VersionInfo>> {
        let reply = self.send(Call::get(self.task_path(task).literal("/versions").finish())).await?;
        Ok(reply.json::<Page<_>>()?.items)
    }

    /// Returns a version of a task, with its definition.
    pub async fn get_version(&self, task: &str, version: u32) -> Result<VersionView> {
        self.send(Call::get(self.task_path(task).literal("/versions").segment(&version.to_string()).finish()))
            .await?
            .json()
    }

    /// Writes the definition of an earlier version as a new version, unless it equals the current one. With
    /// `if_version`, only if the task is at that version.
    pub async fn rollback_task(&self, task: &str, version: u32, if_version: Option<u32>) -> Result<TaskWritten> {
        // The new version may push the restored one out of the history, so that a retry would be rejected.
        let call =
            Call::new(Method::POST, self.task_path(task).literal("/rollback").finish(), Idempotency::NonIdempotent);
        let call = if_version.map_or(Condition::None, Condition::Version).apply(call)?;
        self.send(call.json(&RollbackRequest::new(version))?).await?.json()
    }

    /// Returns what [`Self::rollback_task`] would do, and changes nothing.
    pub async fn plan_rollback(&self, task: &str, version: u32, if_version: Option<u32>) -> Result<TaskWritten> {
        let path = self.task_path(task).literal("/rollback").query("dry_run", Some(true)).finish();
        let call = Call::new(Method::POST, path, Idempotency::Idempotent);
        let call = if_version.map_or(Condition::None, Condition::Version).apply(call)?;
        self.send(call.json(&RollbackRequest::new(version))?).await?.json()
    }

    /// Returns a task's latest pauses, newest first.
    pub async fn list_pauses(&self, task: &str) -> Result<Vec<PauseView>> {
        let reply = self.send(Call::get(self.task_path(task).literal("/pauses").finish())).await?;
        Ok(reply.json::<Page<_>>()?.items)
    }
}
