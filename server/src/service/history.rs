//! Operations on a task's history: its versions, a rollback to one of them, and its pauses.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::{PauseView, TaskWritten, VersionInfo, VersionView, Warning};
use campanile_model::secrets::has_only_references;
use campanile_model::{Code, Level, PutMode, SET_LABEL, TaskName, TaskSpec, TaskState};
use campanile_store::View;

use super::definitions::Put;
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
    /// of that definition. A dry run only reports what that would do.
    pub async fn rollback_task(
        &self,
        by: &Principal,
        task: &TaskName,
        version: u32,
        if_version: Option<u32>,
        dry_run: bool,
    ) -> ServiceResult<TaskWritten> {
        self.authorize(&op::ROLLBACK_TASK, by, Some(&task.namespace)).await?;
        self.barrier(Consistency::Linearizable).await?;
        let (request, hidden_changes) = self.plan_rollback(task, version, if_version)?;
        let mut written = if dry_run {
            let put = Put::new(request, self.clock.now());
            self.dry_run(by, &task.namespace, vec![Ok(put)], &BTreeSet::new()).await?.remove(0)?
        } else {
            self.put_after(by, Vec::new(), request).await?
        };
        written.warnings.extend(hidden_changes);
        Ok(written)
    }

    /// Returns the write that restores a version, and a warning for each hidden value that it changes.
    fn plan_rollback(
        &self,
        task: &TaskName,
        version: u32,
        if_version: Option<u32>,
    ) -> ServiceResult<(PutRequest, Vec<Warning>)> {
        let view = self.view();
        let current = find_task(&view, task)?;
        check_version(&current, if_version)?;
        let mut current_spec = find_version(&view, &current, current.version)?.spec;
        let mut spec = find_version(&view, &current, version)?.spec;
        // The task stays in its set. Its earlier set would prune it.
        spec.labels.remove(SET_LABEL);
        spec.labels.extend(current_spec.labels.remove_entry(SET_LABEL));
        let current_values = self.hidden_values(&mut current_spec);
        let mut warnings = Vec::new();
        for (field, value) in self.hidden_values(&mut spec) {
            if current_values.get(&field) != Some(&value) {
                let message = format!("{field} is hidden, and goes back to its value in version {version}");
                warnings.push(Warning::new("hidden_value_changes", message).with_field(field));
            }
        }
        let request = PutRequest {
            definition: Definition::stored(spec),
            mode: PutMode::UpdateVersion(current.version),
            task: TaskName { name: current.display_name(), namespace: current.namespace },
            idempotency: None,
            trace: None,
            rollback_of: Some(version),
        };
        Ok((request, warnings))
    }

    /// Returns the values that responses redact, by their fields. One that this node cannot open stays sealed.
    fn hidden_values(&self, spec: &mut TaskSpec) -> BTreeMap<String, String> {
        let hidden = spec.secrets_mut(Level::NEWEST).into_iter().filter(|(_, text)| !has_only_references(text));
        hidden.map(|(field, text)| (field, self.vault.open(text).unwrap_or_else(|_| text.clone()))).collect()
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

pub(super) fn check_version(task: &TaskState, expected: Option<u32>) -> ServiceResult<()> {
    match expected.filter(|expected| *expected != task.version) {
        Some(expected) => {
            let message = format!("the task is at version {}, not {expected}", task.version);
            Err(ServiceError::new(Code::VersionMismatch, message))
        }
        None => Ok(()),
    }
}

fn oldest_version(task: &TaskState) -> u32 {
    if task.history.keeps(task.version) { task.history.oldest_version } else { task.version }
}

fn find_version(view: &View, task: &TaskState, version: u32) -> ServiceResult<VersionView> {
    if let Some((record, spec)) = view.version_record(task, version)?.zip(view.spec(task.id, version)?) {
        return Ok(VersionView::new(VersionInfo::new(version, record), spec));
    }
    let name = task.display_name();
    let oldest = oldest_version(task);
    let current = task.version;
    let problem = if (1..oldest).contains(&version) { "no longer has" } else { "has no" };
    let kept = if oldest == current { format!("version {current}") } else { format!("versions {oldest} to {current}") };
    let message = format!("task {name:?} {problem} version {version}; its history has {kept}");
    Err(ServiceError::new(Code::VersionNotFound, message))
}
