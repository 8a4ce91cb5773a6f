//! Writes one task of an app's code.

use std::collections::BTreeSet;

use campanile_model::api::{Change, RunSelection, TaskWritten, Warning};
use campanile_model::{APP_LABEL, APP_NAME_LABEL, Code, Command, PutMode, ResumeTask, TaskSpec};

use super::{Declared, Stored, Syncer, about_task, may_repeat, warning_about};
use crate::definition::Definition;
use crate::service::definitions::Put;
use crate::service::{PutRequest, RunAction, ServiceResult};

pub(super) const RESUMED: &str = "task_resumed";

#[derive(Default)]
pub(super) struct Outcome {
    /// `None` if the task is skipped.
    pub change: Option<Change>,
    pub warnings: Vec<Warning>,
}

impl Syncer<'_> {
    /// Returns the task's name with what happened to it.
    pub(super) async fn sync_task(&self, task: Declared) -> ServiceResult<(String, Outcome)> {
        let mut attempts = 0;
        let mut newer_names = BTreeSet::new();
        loop {
            match self.try_sync_task(&task, &mut newer_names).await {
                Ok(outcome) => return Ok((task.name, outcome)),
                Err(error) if may_repeat(&error, &mut attempts) => {}
                Err(error) => return Err(about_task(&task.name, error)),
            }
        }
    }

    /// `newer_names` collects the names that a rename has given the task. A rollback's write removes their record.
    async fn try_sync_task(&self, task: &Declared, newer_names: &mut BTreeSet<String>) -> ServiceResult<Outcome> {
        let mut warnings = Vec::new();
        let current = self.find(&task.name).await?;
        if current.as_ref().is_some_and(|current| !self.may_write(current, &mut warnings)) {
            return Ok(Outcome { change: None, warnings });
        }
        let Some(others) = self.other_names(task, current.as_ref(), newer_names, &mut warnings).await? else {
            return Ok(Outcome { change: None, warnings });
        };
        let mut task = task.clone();
        if let Some(name) = others.first_name(current.as_ref()).filter(|name| *name != task.name) {
            task.definition.keep_first_name(name)?;
        }
        let change = if others.is_empty() {
            self.write(&task.name, task.definition, current.as_ref(), Vec::new(), &mut warnings).await?
        } else {
            self.take_over(&task, current, others, &mut warnings).await?
        };
        Ok(Outcome { change: Some(change), warnings })
    }

    /// Warns if the task is not this app's to write.
    pub(super) fn may_write(&self, task: &Stored, warnings: &mut Vec<Warning>) -> bool {
        let Some(why) = self.objection(task, self.request.force) else { return true };
        warnings.push(Warning::new("task_skipped", format!("sync skips the task {:?}: {why}", task.state.name)));
        false
    }

    pub(super) fn put_request(&self, name: &str, definition: Definition, current: Option<&Stored>) -> PutRequest {
        let mode = current.map_or(PutMode::Create, |current| PutMode::UpdateVersion(current.state.version));
        PutRequest { task: self.task_name(name), definition, mode, idempotency: None, trace: None, rollback_of: None }
    }

    pub(super) async fn dry_run(&self, request: PutRequest) -> ServiceResult<TaskWritten> {
        self.service.check_new_text(self.by, &request.task, &request.definition)?;
        let put = Put::new(PutRequest { mode: PutMode::Upsert, ..request }, self.service.clock.now());
        Ok(self.service.dry_run(self.by, self.namespace, vec![Ok(put)], &self.names).await?.remove(0)?)
    }

    /// Writes a task, and ends a sync's pause of it. `stops` take effect at the instant at which it starts to fire.
    pub(super) async fn write(
        &self,
        name: &str,
        definition: Definition,
        current: Option<&Stored>,
        mut stops: Vec<Command>,
        warnings: &mut Vec<Warning>,
    ) -> ServiceResult<Change> {
        warnings.extend(current.and_then(|current| queue_warning(current, definition.spec())));
        let request = self.put_request(name, definition, current);
        let paused = current.filter(|current| current.is_paused_by_sync);
        let written = if self.request.dry_run {
            self.dry_run(request).await?
        } else {
            let earlier = if paused.is_some() { Vec::new() } else { std::mem::take(&mut stops) };
            self.service.put_after(self.by, earlier, request).await?
        };
        // The resume comes second, so that the task fires only as the code has it now.
        if let Some(paused) = paused {
            if !self.request.dry_run {
                let resume = ResumeTask { task: paused.by_id(), if_version: Some(written.version), author: None };
                self.service.write_after(self.by, stops, Command::ResumeTask(resume)).await?;
            }
            let message = format!("the task {name:?} is in the code again, and sync resumes it");
            warnings.push(Warning::new(RESUMED, message));
        }
        self.follow_up(name, written.warnings, warnings).await?;
        Ok(written.change)
    }

    /// Acts on the warnings of a task's write, or passes them on.
    pub(super) async fn follow_up(
        &self,
        name: &str,
        of_write: Vec<Warning>,
        warnings: &mut Vec<Warning>,
    ) -> ServiceResult<()> {
        for mut warning in of_write {
            match warning.code.as_str() {
                // Every deploy with live runs gets this one.
                "runs_keep_old_version" => continue,
                "runs_in_old_queue" if self.request.move_runs && !self.request.dry_run => {
                    warnings.extend(self.move_runs(name).await?);
                    continue;
                }
                "runs_in_old_queue" => warning.message += "; a sync with `move` moves them too",
                _ => {}
            }
            warnings.push(warning_about(name, warning));
        }
        Ok(())
    }

    /// Moves a task's live runs to its queue, and warns of those that stay.
    async fn move_runs(&self, name: &str) -> ServiceResult<Option<Warning>> {
        let mut selection = RunSelection::default();
        selection.task = Some(name.to_owned());
        let mut left = Vec::new();
        let mut after = None;
        loop {
            let namespace = self.namespace.to_owned();
            let (runs, next) =
                self.service.change_runs(self.by, namespace, RunAction::Move, selection.clone(), after).await?;
            let has_stayed = |code: &String| code != Code::RunFinished.as_str();
            left.extend(runs.into_iter().filter(|run| run.code.as_ref().is_some_and(has_stayed)));
            after = next;
            if after.is_none() {
                break;
            }
        }
        Ok(left.first().map(|first| {
            let why = first.detail.as_deref().unwrap_or_default();
            let message = format!("sync could not move {} of its runs ({why}); repeat it later", left.len());
            warning_about(name, Warning::new("runs_in_old_queue", message))
        }))
    }
}

/// Warns if an unnamed app's task changes its queue, because two apps may have a task of this name.
pub(super) fn queue_warning(current: &Stored, spec: &TaskSpec) -> Option<Warning> {
    let is_of_unnamed_app = current.label(APP_LABEL).is_some() && current.label(APP_NAME_LABEL).is_none();
    let old = current.spec.target.queue()?;
    let new = spec.target.queue()?;
    let message = format!(
        "sync changes the queue of the task {:?} from {old:?} to {new:?}; if another app has a task of this name, this \
         app now gets its jobs, so name the apps and rename one of the tasks",
        current.state.name
    );
    (is_of_unnamed_app && old != new).then(|| Warning::new("queue_changed", message))
}
