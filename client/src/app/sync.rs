//! Makes the cluster's tasks match an app's code. It must never take another app's task, or drop a run, unasked.

use std::collections::BTreeMap;

use campanile_model::api::{BatchLine, Change, RunSelection, TaskView, TaskWritten};
use campanile_model::{
    APP_LABEL, APP_NAME_LABEL, Code, Overlap, RunState, SET_LABEL, Schedule, TaskSpec, TaskStatus, limits,
};
use http::{HeaderName, Method};

use super::declare::Declared;
use super::task::Producer;
use crate::activity::RunFilter;
use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::tasks::{BatchMode, Condition, DeleteTask, NamedTask, TaskQuery};

const DELETION_POLL: std::time::Duration = std::time::Duration::from_millis(500);
/// Names the task that has taken over the schedules of a former one.
const RENAMED_LABEL: &str = "campanile/app-renamed-to";
/// Marks a pause as a sync's, so that a rollback ends it.
const PAUSE_REASON: &str = "the task is no longer in its app's code";
/// How often a task is tried while other processes change it.
const ATTEMPTS: u32 = 5;

/// Options for [`App::sync`](crate::App::sync), as in `SyncOptions::default().removed(Removed::Pause)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SyncOptions {
    /// Also takes over the tasks that another app or a person has written, unless they are in a set.
    pub force: bool,
    /// Reports what would happen, and changes nothing.
    pub dry_run: bool,
    /// Moves live runs out of the queues that their tasks have left.
    pub move_runs: bool,
    pub removed: Removed,
}

impl SyncOptions {
    pub fn force(self, force: bool) -> Self {
        Self { force, ..self }
    }

    pub fn dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    pub fn move_runs(self, move_runs: bool) -> Self {
        Self { move_runs, ..self }
    }

    pub fn removed(self, removed: Removed) -> Self {
        Self { removed, ..self }
    }
}

/// What a sync does with the app's tasks that are no longer in its code. It always warns of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Removed {
    #[default]
    Keep,
    /// Pauses them, until a sync has them again.
    Pause,
    /// Deletes those without live runs and dead letters, and pauses the others.
    Prune,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SyncReport {
    /// What happened to each task of the code. `None` if it was skipped, because it is not this app's.
    pub tasks: BTreeMap<String, Option<Change>>,
    pub warnings: Vec<String>,
}

pub(super) async fn run(producer: &Producer, tasks: &[Declared], options: SyncOptions) -> Result<SyncReport> {
    if tasks.is_empty() && options.removed != Removed::Keep {
        return Err(Error::new(ErrorKind::InvalidRequest, "the app has no tasks, so this would stop all of them"));
    }
    let mut sync = Syncer { client: &producer.client, app: &producer.app, options, report: SyncReport::default() };
    for task in tasks {
        let mut attempts = 1;
        let change = loop {
            match sync.task(task, tasks).await {
                Err(error) if has_lost_race(&error) && attempts < ATTEMPTS => attempts += 1,
                result => break result?,
            }
        };
        sync.report.tasks.insert(task.name.clone(), change);
    }
    match sync.removed_tasks(tasks).await {
        Err(error) if options.removed == Removed::Keep => sync.warn(format!("cannot look for removed tasks: {error}")),
        result => result?,
    }
    Ok(sync.report)
}

fn has_lost_race(error: &Error) -> bool {
    let codes = [Code::TaskExists, Code::TaskNotFound, Code::VersionMismatch, Code::Conflict];
    error.kind() == ErrorKind::OutcomeUnknown || codes.iter().any(|code| error.code() == Some(code.as_str()))
}

struct Syncer<'a> {
    client: &'a Client,
    app: &'a str,
    options: SyncOptions,
    report: SyncReport,
}

impl Syncer<'_> {
    fn warn(&mut self, warning: String) {
        if !self.report.warnings.contains(&warning) {
            tracing::warn!(app = self.app, "{warning}");
            self.report.warnings.push(warning);
        }
    }

    async fn find(&self, name: &str) -> Result<Option<TaskView>> {
        loop {
            match self.client.get_task(name).await {
                Err(error) if error.code() == Some(Code::TaskNotFound.as_str()) => return Ok(None),
                // The name is free once the deletion has cancelled the task's runs.
                Ok(task) if task.state == TaskStatus::Deleted => tokio::time::sleep(DELETION_POLL).await,
                result => return result.map(Some),
            }
        }
    }

    async fn task(&mut self, task: &Declared, all: &[Declared]) -> Result<Option<Change>> {
        let current = self.find(&task.name).await?;
        if current.as_ref().is_some_and(|current| !self.may_replace(current)) {
            return Ok(None);
        }
        if let Some(current) = &current {
            self.pause_later_name(current, all).await?;
        }
        let mut new =
            NamedTask { name: Some(task.name.clone()), state: None, decided_until: None, spec: task.spec.clone() };
        // The former tasks stop firing first, so that nothing fires twice.
        for name in &task.former_names {
            let Some(former) = self.find(name).await?.filter(|former| self.may_replace(former)) else { continue };
            if current.is_none() {
                // A definition that is refused must not stop the former task.
                self.dry_run(&new).await?;
                if self.is_paused_by_person(&former).await? || self.would_repeat(task, &former) {
                    new.state = Some(TaskStatus::Paused);
                }
            }
            self.pause_later_name(&former, all).await?;
            let mut spec = TaskSpec {
                schedules: Vec::new(),
                triggers: Vec::new(),
                start_at: None,
                end_at: None,
                remaining: None,
                ..task.spec.clone()
            };
            spec.labels.insert(RENAMED_LABEL.to_owned(), task.name.clone());
            self.write(&NamedTask { name: Some(name.clone()), state: None, decided_until: None, spec }, Some(&former))
                .await?;
        }
        self.write(&new, current.as_ref()).await.map(Some)
    }

    /// Pauses the task that this one was renamed to, if the code no longer has that. Only one of the names may fire.
    async fn pause_later_name(&mut self, task: &TaskView, all: &[Declared]) -> Result<()> {
        if let Some(later) = task.spec.labels.get(RENAMED_LABEL)
            && !all.iter().flat_map(Declared::names).any(|name| name == later)
            && let Some(later) = self.find(later).await?
            && later.spec.labels.get(APP_NAME_LABEL).is_some_and(|app| app == self.app)
        {
            self.removed_task(later, Removed::Pause).await?;
        }
        Ok(())
    }

    /// Warns of what a new name does not take over. Returns whether it would repeat a limited number of runs.
    fn would_repeat(&mut self, Declared { name, spec, .. }: &Declared, former: &TaskView) -> bool {
        let is_limited = spec.remaining.is_some() || spec.schedules.iter().any(Schedule::is_once);
        let repeats = is_limited && former.tally.fired > 0;
        let has_interval = spec.schedules.iter().any(|schedule| matches!(schedule.base(), Schedule::Every(_)));
        let effects = [
            (repeats, "would repeat its limited runs, so it is created paused"),
            (has_interval, "starts its interval again"),
            (spec.overlap != Overlap::Allow, "may run beside the runs of its former name"),
        ];
        for (_, effect) in effects.into_iter().filter(|(applies, _)| *applies) {
            self.warn(format!("the task {name:?}, formerly {:?}, {effect}", former.name));
        }
        repeats
    }

    async fn is_paused_by_person(&self, task: &TaskView) -> Result<bool> {
        if task.state != TaskStatus::Paused {
            return Ok(false);
        }
        let pauses = self.client.list_pauses(&task.name).await?;
        Ok(pauses.first().and_then(|pause| pause.reason.as_deref()) != Some(PAUSE_REASON))
    }

    async fn pause(&self, name: &str, version: u32) -> Result<TaskWritten> {
        let call =
            Call::new(Method::POST, self.client.task_path(name).literal("/pause").finish(), Idempotency::Idempotent);
        let call = call.header(HeaderName::from_static("campanile-reason"), PAUSE_REASON)?;
        self.client.send(Condition::Version(version).apply(call)?).await?.json()
    }

    /// Warns if the task is not this app's to replace.
    fn may_replace(&mut self, task: &TaskView) -> bool {
        let labels = &task.spec.labels;
        let why = match (labels.get(SET_LABEL), labels.get(APP_NAME_LABEL)) {
            (Some(set), _) => format!("it is in the set {set:?} of `campanile apply`"),
            _ if self.options.force => return true,
            (_, Some(app)) if app != self.app => {
                format!("it belongs to the app {app:?}, not to {:?}; rename it, or take it over with `force`", self.app)
            }
            _ if !labels.contains_key(APP_LABEL) => "something else wrote it; `force` takes it over".to_owned(),
            _ => return true,
        };
        self.warn(format!("sync skips the task {:?}: {why}", task.name));
        false
    }

    async fn write(&mut self, task: &NamedTask, current: Option<&TaskView>) -> Result<Change> {
        let written = match current {
            _ if self.options.dry_run => self.dry_run(task).await?,
            None => self.client.create_task(task, None).await?,
            Some(current) => {
                let mut version = current.version;
                if current.state == TaskStatus::Paused && !self.is_paused_by_person(current).await? {
                    version = self.client.resume_task(&current.name, Some(version)).await?.version;
                }
                self.client.put_task(&current.name, &task.spec, Condition::Version(version)).await?
            }
        };
        let TaskWritten { name, change, warnings, .. } = written;
        let queue = task.spec.target.queue().unwrap_or_default();
        let old_queue = current.and_then(|current| current.spec.target.queue()).filter(|old| *old != queue);
        if let Some(old) = old_queue.as_ref().filter(|_| current.is_some_and(is_of_unnamed_app)) {
            self.warn(format!(
                "the task {name:?} changes from the queue {old:?} to {queue:?}; if it was another app's, name that app, \
                 and rename one of the tasks"
            ));
        }
        for warning in warnings {
            match warning.code.as_str() {
                "runs_in_old_queue" if self.options.move_runs && !self.options.dry_run => self.move_runs(&name).await?,
                // Every deploy with live runs gets this one.
                "runs_keep_old_version" => {}
                _ => self.warn(format!("the task {name:?}: {}", warning.message)),
            }
        }
        Ok(change)
    }

    async fn dry_run(&self, task: &NamedTask) -> Result<TaskWritten> {
        let line =
            serde_json::to_vec(task).map_err(|error| Error::new(ErrorKind::InvalidRequest, error.to_string()))?;
        match self.client.write_batch_raw(line.into(), BatchMode::DryRun).await?.pop() {
            Some(BatchLine::Written { task, .. }) => Ok(task),
            Some(BatchLine::Refused { error, .. }) => Err(Error::refused(error)),
            None => Err(Error::new(ErrorKind::InvalidAnswer, "the dry run has no result")),
        }
    }

    async fn move_runs(&mut self, name: &str) -> Result<()> {
        let mut selection = RunSelection::default();
        selection.task = Some(name.to_owned());
        loop {
            let page = self.client.move_runs(&selection).await?;
            let left = page.runs.into_iter().filter(|run| run.code.as_deref() != Some(Code::RunFinished.as_str()));
            left.filter_map(|run| run.detail).for_each(|why| self.warn(format!("the task {name:?}: {why}")));
            let Some(token) = page.next_page_token else { return Ok(()) };
            selection.page_token = Some(token);
        }
    }

    async fn removed_tasks(&mut self, declared: &[Declared]) -> Result<()> {
        let label = Some((APP_LABEL.to_owned(), "true".to_owned()));
        let mut query = TaskQuery { label, limit: Some(limits::PAGE_ITEMS), ..TaskQuery::default() };
        loop {
            let page = self.client.list_tasks(&query).await?;
            for task in page.items {
                let is_declared = declared.iter().flat_map(Declared::names).any(|name| *name == task.name);
                // The parts of a run have their task's labels, and no name.
                if is_declared || task.name == task.id.to_string() || task.spec.labels.contains_key(SET_LABEL) {
                    continue;
                }
                let is_on_own_queue = declared.iter().any(|own| own.spec.target.queue() == task.spec.target.queue());
                let action = match task.spec.labels.get(APP_NAME_LABEL) {
                    Some(app) if app == self.app => self.options.removed,
                    None if is_on_own_queue => Removed::Keep,
                    _ => continue,
                };
                let name = task.name.clone();
                match self.removed_task(task, action).await {
                    Err(error) if has_lost_race(&error) => {
                        self.warn(format!("the removed task {name:?} may be as it was: {error}"))
                    }
                    result => result?,
                }
            }
            let Some(token) = page.next_page_token else { return Ok(()) };
            query.page_token = Some(token);
        }
    }

    async fn removed_task(&mut self, mut task: TaskView, action: Removed) -> Result<()> {
        let writes = action != Removed::Keep && !self.options.dry_run;
        // It stops firing before its runs are counted.
        if writes && task.state == TaskStatus::Active {
            task.version = self.pause(&task.name, task.version).await?.version;
        }
        let live = self.count_runs(&task.name, [RunState::Pending, RunState::Running, RunState::Retrying]).await?;
        let failed = [RunState::Failed, RunState::TimedOut, RunState::Missed];
        let is_pruned = action == Removed::Prune
            && live == 0
            && self.count_runs(&task.name, failed).await? == 0
            && self.client.get_task_with_status(&task.name).await?.status.is_none_or(|it| it.needed_for.is_none());
        if is_pruned && writes {
            self.client
                .delete_task(&task.id.to_string(), DeleteTask { version: Some(task.version), ..DeleteTask::default() })
                .await?;
        }
        let fires = task.state == TaskStatus::Active && (task.next.is_some() || !task.spec.triggers.is_empty());
        let result = match action {
            Removed::Keep if fires => "it still fires, unless the sync has `Removed::Pause`",
            Removed::Keep => "it does not fire",
            Removed::Prune if is_pruned => "sync deletes it",
            Removed::Prune => "sync only pauses it while it has live or failed runs, or waiting events",
            Removed::Pause => "sync pauses it",
        };
        let or_more = if live >= limits::PAGE_ITEMS { " or more" } else { "" };
        self.warn(format!("the task {:?} is no longer in the code; {result}; live runs: {live}{or_more}", task.name));
        Ok(())
    }

    /// Counts a task's runs in these states that have no retry, until there is a page of them.
    async fn count_runs(&self, task: &str, states: [RunState; 3]) -> Result<usize> {
        let mut filter = RunFilter {
            task: Some(task.to_owned()),
            states: states.into(),
            limit: Some(limits::PAGE_ITEMS),
            ..RunFilter::default()
        };
        let mut count = 0;
        loop {
            let page = self.client.find_runs(&filter).await?;
            count += page.items.iter().filter(|run| run.retried_as.is_none()).count();
            let Some(token) = page.next_page_token.filter(|_| count < limits::PAGE_ITEMS) else { return Ok(count) };
            filter.page_token = Some(token);
        }
    }
}

fn is_of_unnamed_app(task: &TaskView) -> bool {
    task.spec.labels.contains_key(APP_LABEL) && !task.spec.labels.contains_key(APP_NAME_LABEL)
}
