//! Moves a task's schedules and triggers from one of its names to another, in a rename and in its rollback.
//!
//! Exactly one name must fire afterwards, unless a person has paused the task, or it would repeat a limited number of runs.

use std::collections::BTreeSet;
use std::sync::PoisonError;

use campanile_model::api::{Change, Warning};
use campanile_model::{
    APP_NAME_LABEL, Code, Command, FIRST_NAME_LABEL, Millis, Overlap, Schedule, TaskSpec, TaskStatus,
};

use super::declared::{RESUMED, queue_warning};
use super::removed::REMOVED;
use super::{Declared, PAUSE_REASON, Stored, Syncer};
use crate::definition::Definition;
use crate::service::definitions::Put;
use crate::service::{Consistency, ServiceError, ServiceResult};

/// Names the task that has taken over the schedules of a former one.
const RENAMED_LABEL: &str = "campanile/app-renamed-to";
/// The reason of a pause that no sync ends.
const ROLLBACK_REASON: &str = "the rollback of a rename must not start the task again";

/// The other names of a task that the cluster has.
#[derive(Default)]
pub(super) struct OtherNames {
    formers: Vec<Stored>,
    /// Those that newer code has given it.
    newer: Vec<Stored>,
    /// The names of those, also if a sync of the newer code is about to create them.
    newer_names: BTreeSet<String>,
    /// The task is a former name in newer code.
    is_rollback: bool,
}

impl OtherNames {
    pub fn is_empty(&self) -> bool {
        self.formers.is_empty() && self.newer_names.is_empty() && !self.is_rollback
    }

    fn any_to_stop(&self) -> bool {
        self.formers.iter().any(Stored::fires)
            || self.newer.iter().any(|newer| newer.state.status == TaskStatus::Active)
    }

    /// Returns the name that the task had before its renames, if it had any.
    pub fn first_name<'a>(&'a self, current: Option<&'a Stored>) -> Option<&'a str> {
        if let Some(current) = current {
            return current.label(FIRST_NAME_LABEL);
        }
        let latest = self.formers.iter().min_by_key(|former| former.label(RENAMED_LABEL).is_some())?;
        latest.label(FIRST_NAME_LABEL).or(Some(&latest.state.name))
    }
}

impl Syncer<'_> {
    /// Returns `None` if the task must not be created, because it would fire beside a former name that no app owns.
    pub(super) async fn other_names(
        &self,
        task: &Declared,
        current: Option<&Stored>,
        newer_names: &mut BTreeSet<String>,
        warnings: &mut Vec<Warning>,
    ) -> ServiceResult<Option<OtherNames>> {
        let is_rollback = current.is_some_and(|current| current.label(RENAMED_LABEL).is_some());
        let mut others = OtherNames { is_rollback, ..OtherNames::default() };
        for name in &task.former_names {
            let Some(former) = self.find(name).await? else { continue };
            if self.may_write(&former, warnings) {
                others.formers.push(former);
            } else if current.is_none() && former.fires() && former.label(APP_NAME_LABEL).is_none() {
                let message = format!("sync skips the task {:?}: its former name {name:?} still fires", task.name);
                warnings.push(Warning::new("task_skipped", message));
                return Ok(None);
            }
        }
        let renamed_to = current.into_iter().chain(&others.formers).filter_map(|stored| stored.label(RENAMED_LABEL));
        newer_names.extend(renamed_to.filter(|name| !self.names.contains(*name)).map(str::to_owned));
        others.newer_names.clone_from(newer_names);
        for name in newer_names.iter() {
            others.newer.extend(self.find(name).await?.filter(|newer| self.objection(newer, false).is_none()));
        }
        Ok(Some(others))
    }

    /// Stops the other names in the entry that starts the task, so that exactly one of them has each occurrence.
    pub(super) async fn take_over(
        &self,
        task: &Declared,
        mut current: Option<Stored>,
        mut others: OtherNames,
        warnings: &mut Vec<Warning>,
    ) -> ServiceResult<Change> {
        if others.any_to_stop() {
            self.service.require_level(campanile_model::since!(CommandGroups), "a rename or its rollback").await?;
        }
        // A definition that is refused must not stop the schedules of another name.
        self.dry_run(self.put_request(&task.name, task.definition.clone(), current.as_ref())).await?;
        let mut definition = task.definition.clone();
        let hold = reason_to_hold(task, current.as_ref(), &others);
        if let Some(why) = &hold {
            warnings.push(Warning::new("task_renamed", format!("the task {:?} {why}, so it is paused", task.name)));
            definition.initial_status = TaskStatus::Paused;
        }
        if let Some(current) = current.as_mut().filter(|_| hold.is_some()) {
            self.pause(current, ROLLBACK_REASON).await?;
            current.is_paused_by_sync = false;
        }
        for former in others.formers.iter().filter(|_| current.is_none()) {
            warnings.extend(what_starts_again(task, former));
        }
        let mut stops = Vec::new();
        for newer in others.newer.iter_mut().filter(|newer| newer.state.status == TaskStatus::Active) {
            self.end_jitter(newer).await?;
            stops.push(self.pause_command(newer, PAUSE_REASON));
            warnings.push(self.report_newer_name(task, newer));
        }
        let mut stopped = Vec::new();
        for former in &mut others.formers {
            let definition = former_definition(task)?;
            if !former.fires() {
                self.write(&former.state.name, definition, Some(former), Vec::new(), warnings).await?;
                continue;
            }
            warnings.extend(queue_warning(former, definition.spec()));
            self.end_jitter(former).await?;
            let request = || self.put_request(&former.state.name, definition.clone(), Some(former));
            stopped.push(self.dry_run(request()).await?);
            stops.push(Command::PutTask(Box::new(Put::new(request(), self.service.clock.now()).command)));
        }
        let change = self.start(&task.name, definition, current, stops, warnings).await?;
        for former in stopped {
            self.follow_up(&former.name, former.warnings, warnings).await?;
        }
        if !self.request.dry_run {
            self.check_handover(task, &others, hold.is_some()).await?;
        }
        Ok(change)
    }

    /// Writes the name that takes over. A paused task resumes without jitter first. With jitter, it would repeat an
    /// occurrence that another name has already run.
    async fn start(
        &self,
        name: &str,
        definition: Definition,
        current: Option<Stored>,
        stops: Vec<Command>,
        warnings: &mut Vec<Warning>,
    ) -> ServiceResult<Change> {
        let resumes = !stops.is_empty() && current.as_ref().is_some_and(|current| current.is_paused_by_sync);
        let Some(punctual) = self.without_jitter(definition.spec()).filter(|_| resumes) else {
            return self.write(name, definition, current.as_ref(), stops, warnings).await;
        };
        let mut of_resume = Vec::new();
        self.write(name, punctual, current.as_ref(), stops, &mut of_resume).await?;
        warnings.extend(of_resume.into_iter().filter(|warning| warning.code == RESUMED));
        let resumed = self.find(name).await?;
        self.write(name, definition, resumed.as_ref(), Vec::new(), warnings).await
    }

    /// Returns the definition without its jitter, if a handover has to write that.
    fn without_jitter(&self, spec: &TaskSpec) -> Option<Definition> {
        let is_needed = spec.jitter > Millis(0) && !is_limited(spec) && !self.request.dry_run;
        is_needed.then(|| Definition::stored(TaskSpec { jitter: Millis(0), ..spec.clone() }))
    }

    fn report_newer_name(&self, task: &Declared, newer: &Stored) -> Warning {
        self.rolled_back.lock().unwrap_or_else(PoisonError::into_inner).insert(newer.state.id);
        let message = format!(
            "the task {:?}, formerly {:?}, is no longer in the code, and sync pauses it",
            newer.state.name, task.name
        );
        Warning::new(REMOVED, message)
    }

    /// Takes the jitter from a task that is about to stop, so that it holds back no occurrence. The name that takes over
    /// begins with the next one.
    async fn end_jitter(&self, task: &mut Stored) -> ServiceResult<()> {
        if task.fires()
            && let Some(definition) = self.without_jitter(&task.spec)
        {
            let request = self.put_request(&task.state.name, definition, Some(task));
            task.state.version = self.service.put_after(self.by, Vec::new(), request).await?.version;
        }
        Ok(())
    }

    /// Fails if a sync of other code has changed one of the names meanwhile. All are read from one state, so the sync that
    /// passes last leaves them as its code has them.
    async fn check_handover(&self, task: &Declared, others: &OtherNames, is_held: bool) -> ServiceResult<()> {
        self.service.barrier(Consistency::Linearizable).await?;
        let view = self.service.view();
        let read = |name: &str| Stored::read(&view, &self.task_name(name));
        let is_stopped = |own: Stored| own.label(RENAMED_LABEL).is_some() || (own.is_paused_by_sync && !is_held);
        let mut is_changed = read(&task.name)?.is_some_and(is_stopped);
        for former in &others.formers {
            is_changed |= read(&former.state.name)?.is_some_and(|former| former.fires());
        }
        for name in &others.newer_names {
            is_changed |= read(name)?.is_some_and(|newer| newer.fires() && self.objection(&newer, false).is_none());
        }
        if is_changed {
            return Err(ServiceError::new(
                Code::Conflict,
                "a sync of other code renames it at the same time; try again",
            ));
        }
        Ok(())
    }
}

/// Says why a task must be paused when it takes over from its other names.
fn reason_to_hold(task: &Declared, current: Option<&Stored>, others: &OtherNames) -> Option<String> {
    if !others.is_rollback && current.is_some_and(|current| !current.is_paused_by_sync) {
        return None;
    }
    let mut all = others.formers.iter().chain(&others.newer);
    if let Some(paused) = all.clone().find(|other| other.is_paused_by_person()) {
        return Some(format!("takes over the pause of {:?}", paused.state.name));
    }
    let has_fired = |stored: &Stored| stored.state.tally.fired > 0;
    // A former name has lost its own count.
    let has_fired = all.any(has_fired) || (others.is_rollback && current.is_some_and(has_fired));
    (has_fired && is_limited(task.definition.spec())).then(|| "would repeat its limited runs after a rename".to_owned())
}

fn is_limited(spec: &TaskSpec) -> bool {
    spec.remaining.is_some() || spec.schedules.iter().any(Schedule::is_once)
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

/// Warns of what a new name does not take over.
fn what_starts_again(task: &Declared, former: &Stored) -> Vec<Warning> {
    let spec = task.definition.spec();
    let has_interval = spec.schedules.iter().any(|schedule| matches!(schedule.base(), Schedule::Every(_)));
    let effects = [
        (has_interval, "starts its interval again"),
        (spec.overlap != Overlap::Allow, "may run beside the runs of its former name, despite its overlap"),
    ];
    let warn = |(_, effect)| {
        Warning::new("task_renamed", format!("the task {:?}, formerly {:?}, {effect}", task.name, former.state.name))
    };
    effects.into_iter().filter(|(applies, _)| *applies).map(warn).collect()
}
