//! Makes a namespace's tasks match an app's code.
//!
//! It must never take another app's task unasked, delete a task that has work, or undo a person's pause. Other syncs
//! may run at the same time, and any may stop between two writes. So each write names the version that was read.

mod declared;
mod removed;
mod renames;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use campanile_model::api::{AppTask, Removed, SyncRequest, Synced, SyncedTask, Warning};
use campanile_model::{
    APP_LABEL, APP_NAME_LABEL, Code, Command, Level, PauseTask, Rejection, Right, SET_LABEL, StatusChange, TaskId,
    TaskName, TaskSpec, TaskState, TaskStatus, Timestamp, limits,
};
use campanile_store::{TaskQuery, View};
use futures::{StreamExt, TryStreamExt, stream};

use super::field_checks::check_count;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};
use crate::definition::{self, Definition};

/// Marks a pause as a sync's, so that the sync of a rollback ends it.
const PAUSE_REASON: &str = "the task is no longer in its app's code";
/// How often a task is tried while other writers change it.
const ATTEMPTS: u32 = 5;
const CONCURRENT_TASKS: usize = 32;

impl Service {
    /// Creates and updates an app's tasks, and deals with those that have left its code. An invalid definition fails the
    /// request before anything is written.
    pub async fn sync_tasks(&self, by: &Principal, namespace: &str, mut request: SyncRequest) -> ServiceResult<Synced> {
        self.authorize(&op::SYNC_TASKS, by, Some(namespace)).await?;
        by.check(Right::Read, Some(namespace))?;
        check_request(&request)?;
        self.check_namespace(namespace).await?;
        let tasks = std::mem::take(&mut request.tasks);
        let order: Vec<String> = tasks.iter().map(|task| task.name.clone()).collect();
        let names = distinct_names(&tasks)?;
        let mut left = self.read_app_tasks(tasks, request.app.clone()).await?;
        request.queues.extend(left.iter().filter_map(|task| task.definition.spec().target.queue()));
        let calls = left.iter().flat_map(Declared::names_with_calls).collect();
        let sync = Syncer { service: self, by, namespace, request, names, calls, rolled_back: Mutex::default() };

        let mut changes = BTreeMap::new();
        let mut warnings = Vec::new();
        while !left.is_empty() {
            let results = stream::iter(take_callees(&mut left)).map(|task| sync.sync_task(task));
            for (name, outcome) in results.buffered(CONCURRENT_TASKS).try_collect::<Vec<_>>().await? {
                changes.insert(name, outcome.change);
                warnings.extend(outcome.warnings);
            }
        }
        warnings.extend(sync.handle_removed_tasks().await?);
        let tasks = order.into_iter().map(|name| SyncedTask { change: changes[&name], name }).collect();
        Ok(Synced { tasks, warnings })
    }

    async fn read_app_tasks(&self, tasks: Vec<AppTask>, app: Option<String>) -> ServiceResult<Vec<Declared>> {
        let now = self.clock.now();
        let level = self.level();
        let read_one = move |task: AppTask| {
            let definition = read_definition(&task, app.as_deref(), now, level);
            let definition = definition.map_err(|rejection| about_task(&task.name, rejection.into()))?;
            Ok(Declared { name: task.name, former_names: task.former_names, definition })
        };
        let tasks = campanile_seam::run_blocking(move || tasks.into_iter().map(read_one).collect()).await;
        tasks.map_err(|error| ServiceError::new(Code::Internal, error.to_string()))?
    }
}

/// A task in the app's code.
#[derive(Clone)]
struct Declared {
    name: String,
    former_names: Vec<String>,
    definition: Definition,
}

impl Declared {
    /// Returns each of its names with the tasks that it triggers.
    fn names_with_calls(&self) -> impl Iterator<Item = (String, Vec<String>)> {
        let names = self.former_names.iter().chain([&self.name]);
        names.map(|name| (name.clone(), users::calls(self.definition.spec())))
    }
}

/// A task in the cluster.
struct Stored {
    state: TaskState,
    spec: TaskSpec,
    is_paused_by_sync: bool,
}

impl Stored {
    fn read(view: &View, name: &TaskName) -> ServiceResult<Option<Self>> {
        let found = view.find_task(name)?;
        let Some(state) = found.filter(|task| task.status != TaskStatus::Deleted) else { return Ok(None) };
        let Some(spec) = view.spec(state.id, state.version)? else { return Ok(None) };
        let pauses = view.pauses(state.id)?;
        let reasons: BTreeSet<_> = pauses.open().map(StatusChange::reason).collect();
        let is_paused_by_sync = state.status == TaskStatus::Paused && reasons == [Some(PAUSE_REASON)].into();
        Ok(Some(Self { state, spec, is_paused_by_sync }))
    }

    fn is_paused_by_person(&self) -> bool {
        self.state.status == TaskStatus::Paused && !self.is_paused_by_sync
    }

    /// Returns whether a schedule or an event can still start a run.
    fn fires(&self) -> bool {
        self.state.status == TaskStatus::Active && (self.state.next.is_some() || !self.spec.triggers.is_empty())
    }

    fn label(&self, key: &str) -> Option<&str> {
        self.spec.labels.get(key).map(String::as_str)
    }

    /// Names the task by its id, because another writer may give its name to a new task.
    fn by_id(&self) -> TaskName {
        TaskName { namespace: self.state.namespace.clone(), name: self.state.id.to_string() }
    }
}

struct Syncer<'a> {
    service: &'a Service,
    by: &'a Principal,
    namespace: &'a str,
    /// Without its tasks.
    request: SyncRequest,
    /// The names in the code, with the former ones.
    names: BTreeSet<String>,
    /// The tasks that each of those triggers.
    calls: BTreeMap<String, Vec<String>>,
    /// The newer names that the rollback of a rename has paused and reported.
    rolled_back: Mutex<BTreeSet<TaskId>>,
}

impl Syncer<'_> {
    fn task_name(&self, name: &str) -> TaskName {
        TaskName { namespace: self.namespace.to_owned(), name: name.to_owned() }
    }

    async fn find(&self, name: &str) -> ServiceResult<Option<Stored>> {
        self.service.barrier(Consistency::Linearizable).await?;
        Stored::read(&self.service.view(), &self.task_name(name))
    }

    /// Returns why the task is not this app's to write.
    fn objection(&self, task: &Stored, force: bool) -> Option<String> {
        let app = self.request.app.as_deref();
        match (task.label(SET_LABEL), task.label(APP_NAME_LABEL)) {
            (Some(set), _) => Some(format!("it is in the set {set:?} of `campanile apply`")),
            _ if force => None,
            (_, Some(owner)) if Some(owner) != app => {
                let this = app.map_or_else(|| "this unnamed app".to_owned(), |app| format!("the app {app:?}"));
                Some(format!(
                    "it belongs to the app {owner:?}, not to {this}; rename one of the tasks, or take it over with `force`"
                ))
            }
            _ if task.label(APP_LABEL).is_none() => Some("something else wrote it; `force` takes it over".to_owned()),
            _ => None,
        }
    }

    /// Pauses a task, unless it is paused or has finished.
    async fn pause(&self, task: &mut Stored, reason: &str) -> ServiceResult<()> {
        if task.state.status != TaskStatus::Active {
            return Ok(());
        }
        if !self.request.dry_run {
            self.service.write(&self.caller_with(reason), self.pause_command(task, reason)).await?;
        }
        task.state.status = TaskStatus::Paused;
        Ok(())
    }

    fn pause_command(&self, task: &Stored, reason: &str) -> Command {
        let author = Some(Box::new(self.caller_with(reason).author()));
        Command::PauseTask(PauseTask { task: task.by_id(), if_version: Some(task.state.version), author })
    }

    fn caller_with(&self, reason: &str) -> Principal {
        let request_id = self.by.actor().request.clone();
        self.by.with_request_info(Some(reason.to_owned()), request_id, Some(self.by.author().name))
    }

    /// Reads all of the namespace's tasks that match, as they are after this sync's writes so far.
    async fn list(&self, query: TaskQuery) -> ServiceResult<Vec<TaskState>> {
        self.service.barrier(Consistency::Linearizable).await?;
        let namespace = self.namespace.to_owned();
        let mut query = TaskQuery { namespace, exclude_parts: true, max: limits::PAGE_ITEMS, ..query };
        let mut tasks = Vec::new();
        loop {
            let page_query = query.clone();
            let page = self.service.read(self.namespace, move |view| Ok(view.list_tasks(&page_query)?)).await?;
            tasks.extend(page.items);
            query.after = page.next;
            if query.after.is_none() {
                return Ok(tasks);
            }
        }
    }
}

fn check_request(request: &SyncRequest) -> ServiceResult<()> {
    check_count("tasks", request.tasks.len(), limits::BATCH_TASKS)?;
    let invalid = |field, message| Err(ServiceError::field(Code::InvalidField, field, message));
    if request.app.as_deref() == Some("") {
        return invalid("app", "the app's name is empty");
    }
    if request.removed != Removed::Keep && request.app.is_none() {
        return invalid("removed", "only a named app knows its own tasks, and can pause or prune them");
    }
    if request.removed != Removed::Keep && request.tasks.is_empty() {
        return invalid("removed", "the app has no tasks, so this would stop all of them");
    }
    Ok(())
}

fn distinct_names(tasks: &[AppTask]) -> ServiceResult<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for name in tasks.iter().flat_map(|task| task.former_names.iter().chain([&task.name])) {
        definition::check_name(name).map_err(|rejection| about_task(name, rejection.into()))?;
        if !names.insert(name.clone()) {
            return Err(ServiceError::field(Code::InvalidField, "tasks", format!("the name {name:?} is used twice")));
        }
    }
    Ok(names)
}

fn read_definition(task: &AppTask, app: Option<&str>, now: Timestamp, level: Level) -> Result<Definition, Rejection> {
    let mut definition = definition::read(task.definition.as_str().as_bytes(), now, level)?;
    definition.add_label(APP_LABEL, "true")?;
    if let Some(app) = app {
        definition.add_label(APP_NAME_LABEL, app)?;
    }
    Ok(definition)
}

/// Takes the tasks that call none of the others, or all if they call each other. A write warns of a call to a task that
/// does not exist yet.
fn take_callees(tasks: &mut Vec<Declared>) -> Vec<Declared> {
    let names: BTreeSet<String> = tasks.iter().map(|task| task.name.clone()).collect();
    let is_callee = |task: &mut Declared| {
        !users::calls(task.definition.spec()).iter().any(|name| *name != task.name && names.contains(name))
    };
    let callees: Vec<_> = tasks.extract_if(.., is_callee).collect();
    if callees.is_empty() { std::mem::take(tasks) } else { callees }
}

/// Returns whether to read a task again and repeat what has failed. Counts the attempt.
fn may_repeat(error: &ServiceError, attempts: &mut u32) -> bool {
    *attempts += 1;
    has_lost_race(error) && *attempts < ATTEMPTS
}

fn has_lost_race(error: &ServiceError) -> bool {
    matches!(
        error.0.code,
        Code::TaskExists | Code::TaskNotFound | Code::TaskFinished | Code::VersionMismatch | Code::Conflict
    )
}

fn about_task(name: &str, mut error: ServiceError) -> ServiceError {
    error.0.message = format!("the task {name:?}: {}", error.0.message);
    error
}

fn warning_about(name: &str, warning: Warning) -> Warning {
    Warning { message: format!("the task {name:?}: {}", warning.message), ..warning }
}
