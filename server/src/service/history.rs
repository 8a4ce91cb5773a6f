//! Operations on a task's history: its versions, a rollback to one of them, and its pauses.

use campanile_model::api::{PauseView, TaskWritten, VersionInfo, VersionView};
use campanile_model::{Code, PutMode, SET_LABEL, TaskName, TaskState};
use campanile_store::View;

use super::{Consistency, Principal, PutRequest, Service, ServiceError, ServiceResult, find_task, op};
use crate::definition::Definition;
use crate::secrets::redact;

impl Service {
    /// Lists the versions that a task's history keeps, newest first.
    pub async fn list_versions(
        &self,
        by: &Principal,
        task: &TaskName,
        consistency: Consistency,
    ) -> ServiceResult<Vec<VersionInfo>> {
        self.authorize(&op::LIST_VERSIONS, by, Some(&task.namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        let task = find_task(&view, task)?;
        let mut versions = Vec::new();
        for version in (oldest_version(&task)..=task.version).rev() {
            versions.extend(view.version_record(&task, version)?.map(|record| VersionInfo::new(version, record)));
        }
        Ok(versions)
    }

    /// Reads a version of a task, with its secrets redacted.
    pub async fn get_version(
        &self,
        by: &Principal,
        task: &TaskName,
        version: u32,
        consistency: Consistency,
    ) -> ServiceResult<VersionView> {
        self.authorize(&op::GET_VERSION, by, Some(&task.namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        let mut found = find_version(&view, &find_task(&view, task)?, version)?;
        redact::redact(&mut found.spec, view.level());
        Ok(found)
    }

    /// Writes the definition of an earlier version as a new version. It needs the same permissions as any other write
    /// of that definition.
    pub async fn rollback_task(
        &self,
        by: &Principal,
        task: &TaskName,
        version: u32,
        if_version: Option<u32>,
    ) -> ServiceResult<TaskWritten> {
        self.authorize(&op::ROLLBACK_TASK, by, Some(&task.namespace)).await?;
        self.barrier(Consistency::Linearizable).await?;
        let request = {
            let view = self.view();
            let current = find_task(&view, task)?;
            let mut spec = find_version(&view, &current, version)?.spec;
            // The task stays in its set. Its earlier set would prune it.
            let set = view.spec(current.id, current.version)?.and_then(|mut now| now.labels.remove(SET_LABEL));
            spec.labels.remove(SET_LABEL);
            spec.labels.extend(set.map(|set| (SET_LABEL.to_owned(), set)));
            PutRequest {
                definition: Definition::stored(spec),
                mode: PutMode::UpdateVersion(if_version.unwrap_or(current.version)),
                task: TaskName { name: current.display_name(), namespace: current.namespace },
                idempotency: None,
                trace: None,
                rollback_of: Some(version),
            }
        };
        self.put_authorized(by, request).await
    }

    /// Lists a task's latest pauses, newest first.
    pub async fn list_pauses(
        &self,
        by: &Principal,
        task: &TaskName,
        consistency: Consistency,
    ) -> ServiceResult<Vec<PauseView>> {
        self.authorize(&op::LIST_PAUSES, by, Some(&task.namespace)).await?;
        self.barrier(consistency).await?;
        let view = self.view();
        let pauses = view.pauses(find_task(&view, task)?.id)?;
        Ok(pauses.0.into_iter().rev().map(|(pause, resume)| PauseView::new(pause, resume)).collect())
    }
}

fn oldest_version(task: &TaskState) -> u32 {
    if task.history.keeps(task.version) { task.history.oldest_version } else { task.version }
}

fn find_version(view: &View, task: &TaskState, version: u32) -> ServiceResult<VersionView> {
    if let Some((record, spec)) = view.version_record(task, version)?.zip(view.spec(task.id, version)?) {
        return Ok(VersionView::new(VersionInfo::new(version, record), spec));
    }
    let (name, oldest, current) = (task.display_name(), oldest_version(task), task.version);
    let problem = if (1..oldest).contains(&version) { "no longer has" } else { "has no" };
    let kept = if oldest == current { format!("version {current}") } else { format!("versions {oldest} to {current}") };
    let message = format!("task {name:?} {problem} version {version}; its history has {kept}");
    Err(ServiceError::new(Code::VersionNotFound, message))
}
