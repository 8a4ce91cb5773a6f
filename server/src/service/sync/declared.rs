//! Writes one task of an app's code, and takes over from its former names.

use campanile_model::api::{Change, RunSelection, TaskWritten, Warning};
use campanile_model::{APP_LABEL, APP_NAME_LABEL, Code, Overlap, PutMode, ResumeTask, Schedule, TaskSpec, TaskStatus};

use super::{Declared, RENAMED_LABEL, Stored, Syncer, about_task, may_repeat, warning_about};
use crate::definition::Definition;
use crate::service::definitions::Put;
use crate::service::{PutRequest, RunAction, ServiceResult};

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
        loop {
            match self.try_sync_task(&task).await {
                Ok(outcome) => return Ok((task.name, outcome)),
                Err(error) if may_repeat(&error, &mut attempts) => {}
                Err(error) => return Err(about_task(&task.name, error)),
            }
        }
    }

    async fn try_sync_task(&self, task: &Declared) -> ServiceResult<Outcome> {
        let mut warnings = Vec::new();
        let current = self.find(&task.name).await?;
        if current.as_ref().is_some_and(|current| !self.may_write(current, &mut warnings)) {
            return Ok(Outcome { change: None, warnings });
        }
        let mut formers = Vec::new();
        for name in &task.former_names {
            formers.extend(self.find(name).await?.filter(|former| self.may_write(former, &mut warnings)));
        }
        if !formers.is_empty() || current.as_ref().is_some_and(|current| current.label(RENAMED_LABEL).is_some()) {
            // A definition that is refused must not stop the schedules of another name.
            self.dry_run(self.put_request(&task.name, task.definition.clone(), current.as_ref())).await?;
        }
        let mut definition = task.definition.clone();
        for former in formers.iter().filter(|_| current.is_none()) {
            let is_paused_by_person = former.state.status == TaskStatus::Paused && !former.is_paused_by_sync;
            if would_repeat(task, former, &mut warnings) || is_paused_by_person {
                definition.initial_status = TaskStatus::Paused;
            }
        }
        // Other names stop firing first, so that nothing fires twice.
        for replaced in current.iter().chain(&formers) {
            warnings.extend(self.pause_newer_name(replaced).await?);
        }
        for former in &formers {
            self.write(&former.state.name, former_definition(task)?, Some(former), &mut warnings).await?;
        }
        let change = self.write(&task.name, definition, current.as_ref(), &mut warnings).await?;
        Ok(Outcome { change: Some(change), warnings })
    }

    /// Warns if the task is not this app's to write.
    fn may_write(&self, task: &Stored, warnings: &mut Vec<Warning>) -> bool {
        let Some(why) = self.objection(task, self.request.force) else { return true };
        warnings.push(Warning::new("task_skipped", format!("sync skips the task {:?}: {why}", task.state.name)));
        false
    }

    fn put_request(&self, name: &str, definition: Definition, current: Option<&Stored>) -> PutRequest {
        let mode = current.map_or(PutMode::Create, |current| PutMode::UpdateVersion(current.state.version));
        PutRequest { task: self.task_name(name), definition, mode, idempotency: None, trace: None, rollback_of: None }
    }

    async fn dry_run(&self, request: PutRequest) -> ServiceResult<TaskWritten> {
        self.service.check_new_text(self.by, &request.task, &request.definition)?;
        let put = Put::new(PutRequest { mode: PutMode::Upsert, ..request }, self.service.clock.now());
        Ok(self.service.dry_run(self.by, self.namespace, vec![Ok(put)], &self.names).await?.remove(0)?)
    }

    async fn write(
        &self,
        name: &str,
        definition: Definition,
        current: Option<&Stored>,
        warnings: &mut Vec<Warning>,
    ) -> ServiceResult<Change> {
        warnings.extend(current.and_then(|current| queue_warning(current, definition.spec())));
        let request = self.put_request(name, definition, current);
        let written = if self.request.dry_run {
            self.dry_run(request).await?
        } else {
            self.service.put_authorized(self.by, request).await?
        };
        // The resume comes second, so that the task fires only as the code has it now.
        if let Some(paused) = current.filter(|current| current.is_paused_by_sync && !self.request.dry_run)
            && written.state == TaskStatus::Paused
        {
            let resume = ResumeTask { task: paused.by_id(), if_version: Some(written.version), author: None };
            self.service.resume_task(self.by, resume, false).await?;
        }
        for mut warning in written.warnings {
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
        Ok(written.change)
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

/// Returns the definition for a former name, which still takes jobs and never fires by itself.
fn former_definition(task: &Declared) -> ServiceResult<Definition> {
    let mut definition = Definition::stored(TaskSpec {
        schedules: Vec::new(),
        triggers: Vec::new(),
        start_at: None,
        end_at: None,
        remaining: None,
        ..task.definition.spec().clone()
    });
    definition.add_label(RENAMED_LABEL, &task.name)?;
    Ok(definition)
}

/// Warns of what a new name does not take over. Returns whether it would repeat a limited number of runs.
fn would_repeat(task: &Declared, former: &Stored, warnings: &mut Vec<Warning>) -> bool {
    let spec = task.definition.spec();
    let is_limited = spec.remaining.is_some() || spec.schedules.iter().any(Schedule::is_once);
    let repeats = is_limited && former.state.tally.fired > 0;
    let has_interval = spec.schedules.iter().any(|schedule| matches!(schedule.base(), Schedule::Every(_)));
    let effects = [
        (repeats, "would repeat its limited runs, so it is created paused"),
        (has_interval, "starts its interval again"),
        (spec.overlap != Overlap::Allow, "may run beside the runs of its former name, despite its overlap"),
    ];
    for (_, effect) in effects.into_iter().filter(|(applies, _)| *applies) {
        let message = format!("the task {:?}, formerly {:?}, {effect}", task.name, former.state.name);
        warnings.push(Warning::new("task_renamed", message));
    }
    repeats
}

/// Warns if an unnamed app's task changes its queue, because two apps may have a task of this name.
fn queue_warning(current: &Stored, spec: &TaskSpec) -> Option<Warning> {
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
