//! Client methods for tasks.

use bytes::Bytes;
use campanile_model::api::{BatchLine, Page, Preview, TaskView, TaskWritten, Triggered};
use campanile_model::{TaskId, TaskSpec, TaskStatus, Timestamp};
use http::Method;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use serde::Serialize;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::path::PathBuilder;

/// A precondition for writing a task. If it does not hold, the write is rejected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// No precondition.
    #[default]
    None,
    /// The task must not exist.
    Absent,
    /// The task must exist and be at this version.
    Version(u32),
    /// The task must exist, at any version.
    Present,
}

impl Condition {
    pub(crate) fn apply(self, call: Call) -> Result<Call> {
        // A resent conditional write would conflict with its own first execution, so it is not idempotent.
        match self {
            Self::None => Ok(call),
            Self::Absent => Ok(Call { idempotency: Idempotency::NonIdempotent, ..call.header(IF_NONE_MATCH, "*")? }),
            // An updated task still exists, so this condition is safe to resend.
            Self::Present => call.header(IF_MATCH, "*"),
            Self::Version(version) => Ok(Call {
                idempotency: Idempotency::NonIdempotent,
                ..call.header(IF_MATCH, &format!("\"{version}\""))?
            }),
        }
    }
}

/// A task definition with an optional name, for [`Client::create_task`] and [`Client::create_batch`].
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NamedTask {
    /// The task's name. Without one, the task is known only by the id that the cluster assigns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The initial state, for restoring a task. Default: active.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<TaskStatus>,
    /// The schedule's watermark, for restoring a task: occurrences up to this time were already processed, and do not
    /// fire again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided_until: Option<Timestamp>,
    /// The task's definition.
    #[serde(flatten)]
    pub spec: TaskSpec,
}

/// Filters for [`Client::list_tasks`]. The default matches every task.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskQuery {
    /// Only tasks whose name starts with this prefix.
    pub prefix: Option<String>,
    /// Only tasks in this state. Deleted tasks cannot be listed.
    pub state: Option<TaskStatus>,
    /// Only tasks that are next due at or after this time.
    pub due_after: Option<Timestamp>,
    /// Only tasks that are next due before this time.
    pub due_before: Option<Timestamp>,
    /// Only tasks with this label, given as key and value.
    pub label: Option<(String, String)>,
    /// The maximum number of tasks in a page.
    pub limit: Option<usize>,
    /// The `next_page_token` of the previous page.
    pub page_token: Option<String>,
    /// Read from the responding node's local state, which may be slightly out of date.
    pub stale: bool,
}

impl TaskQuery {
    fn append(&self, target: PathBuilder) -> Result<PathBuilder> {
        let state = self.state.map(state_text).transpose()?;
        Ok(target
            .query("prefix", self.prefix.as_ref())
            .query("state", state)
            .query("due_after", self.due_after)
            .query("due_before", self.due_before)
            .query("label", self.label.as_ref().map(|(key, value)| format!("{key}={value}")))
            .query("limit", self.limit)
            .query("page_token", self.page_token.as_ref())
            .query("consistency", self.stale.then_some("stale")))
    }
}

/// Further filters for [`Client::find_tasks`]. The default matches every task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskFilter {
    /// Only tasks with all these labels, given as keys and values.
    pub labels: Vec<(String, String)>,
    /// Only tasks whose name contains this, in any case.
    pub search: Option<String>,
    /// Only tasks with a failed run and no success since.
    pub failing: bool,
    /// Fills in [`TaskView::status`].
    pub with_status: bool,
}

/// What [`Client::write_batch_raw`] does with its tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum BatchMode {
    /// Creates or updates each task.
    Upsert,
    /// Reports what `Upsert` would do, and changes nothing.
    DryRun,
}

fn state_text(state: TaskStatus) -> Result<&'static str> {
    match state {
        TaskStatus::Active => Ok("active"),
        TaskStatus::Paused => Ok("paused"),
        TaskStatus::Finished => Ok("finished"),
        TaskStatus::Deleted => Err(Error::new(ErrorKind::InvalidRequest, "deleted tasks cannot be listed")),
    }
}

/// Options for [`Client::delete_task`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeleteTask {
    /// What happens to the task's unfinished runs.
    pub runs: RunsOnDelete,
    /// Delete the task only if it is at this version.
    pub version: Option<u32>,
}

/// What happens to the unfinished runs of a deleted task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RunsOnDelete {
    /// The runs continue.
    #[default]
    Keep,
    /// The runs are cancelled.
    Cancel,
}

impl Client {
    pub(crate) fn task_path(&self, name: &str) -> PathBuilder {
        self.namespace_path().literal("/tasks").segment(name)
    }

    /// Creates or updates a task. Writing a definition that equals the current one changes nothing.
    pub async fn put_task(&self, name: &str, spec: &TaskSpec, condition: Condition) -> Result<TaskWritten> {
        let call = Call::new(Method::PUT, self.task_path(name).finish(), Idempotency::Idempotent).json(spec)?;
        self.send(condition.apply(call)?).await?.json()
    }

    /// Creates a task, with or without a name. With an idempotency key, the call is retried if its response is lost.
    pub async fn create_task(&self, task: &NamedTask, idempotency_key: Option<&str>) -> Result<TaskWritten> {
        let target = self.namespace_path().literal("/tasks").finish();
        let call =
            Call::new(Method::POST, target, Idempotency::NonIdempotent).json(task)?.idempotency_key(idempotency_key)?;
        self.send(call).await?.json()
    }

    /// Creates up to [`campanile_model::limits::BATCH_TASKS`] tasks in one request. Returns one result for each task,
    /// in order; some tasks may be rejected while others are created.
    ///
    /// With an idempotency key, the same batch can be sent again after a lost response, or to retry tasks that were
    /// rejected temporarily. Tasks that were already created stay unchanged, and their results are returned again.
    pub async fn create_batch(&self, tasks: &[NamedTask], idempotency_key: Option<&str>) -> Result<Vec<BatchLine>> {
        let call =
            Call::new(Method::POST, self.namespace_path().literal("/tasks:batch").finish(), Idempotency::NonIdempotent);
        self.send(call.json_lines(tasks)?.idempotency_key(idempotency_key)?).await?.json_lines()
    }

    /// Like [`create_batch`](Self::create_batch), for tasks that are already serialized: one JSON object on each line,
    /// each ending in a newline.
    pub async fn create_batch_raw(&self, lines: Bytes, idempotency_key: Option<&str>) -> Result<Vec<BatchLine>> {
        let target = self.namespace_path().literal("/tasks:batch").finish();
        let call = Call::new(Method::POST, target, Idempotency::NonIdempotent).raw("application/x-ndjson", lines);
        self.send(call.idempotency_key(idempotency_key)?).await?.json_lines()
    }

    /// Like [`create_batch_raw`](Self::create_batch_raw), but existing tasks are updated. Every task needs a name, so
    /// that the call is safe to retry.
    pub async fn write_batch_raw(&self, lines: Bytes, mode: BatchMode) -> Result<Vec<BatchLine>> {
        let (mode, idempotency) = match mode {
            BatchMode::Upsert => ("upsert", Idempotency::Idempotent),
            BatchMode::DryRun => ("dry_run", Idempotency::ReadOnly),
        };
        let target = self.namespace_path().literal("/tasks:batch").query("mode", Some(mode)).finish();
        self.send(Call::new(Method::POST, target, idempotency).raw("application/x-ndjson", lines)).await?.json_lines()
    }

    /// Returns a task, by name or id.
    pub async fn get_task(&self, name: &str) -> Result<TaskView> {
        self.send(Call::get(self.task_path(name).finish())).await?.json()
    }

    /// Returns one page of the tasks that match the query.
    pub async fn list_tasks(&self, query: &TaskQuery) -> Result<Page<TaskView>> {
        self.find_tasks(query, &TaskFilter::default()).await
    }

    /// Like [`list_tasks`](Self::list_tasks), with further filters.
    pub async fn find_tasks(&self, query: &TaskQuery, filter: &TaskFilter) -> Result<Page<TaskView>> {
        let target = query
            .append(self.namespace_path().literal("/tasks"))?
            .labels(&filter.labels)
            .query("search", filter.search.as_ref())
            .query("failing", filter.failing.then_some(true))
            .query("include", filter.with_status.then_some("status"));
        self.send(Call::get(target.finish())).await?.json()
    }

    /// Like [`get_task`](Self::get_task), with [`TaskView::status`].
    pub async fn get_task_with_status(&self, name: &str) -> Result<TaskView> {
        self.send(Call::get(self.task_path(name).query("include", Some("status")).finish())).await?.json()
    }

    /// Deletes a task, by name or id. If the response is lost, only a deletion by id is retried, because the name may
    /// belong to a new task by then. The retry fails with `task_not_found` if the first try succeeded.
    pub async fn delete_task(&self, name: &str, options: DeleteTask) -> Result<TaskWritten> {
        let runs = (options.runs == RunsOnDelete::Cancel).then_some("cancel");
        let target = self.task_path(name).query("runs", runs).finish();
        let is_id = name.parse::<TaskId>().is_ok();
        let call =
            Call::new(Method::DELETE, target, if is_id { Idempotency::Idempotent } else { Idempotency::NonIdempotent });
        self.send(options.version.map_or(Condition::None, Condition::Version).apply(call)?).await?.json()
    }

    /// Deletes several tasks, and returns a result for each. The call is not retried if its response is lost.
    pub async fn delete_tasks(
        &self,
        request: &campanile_model::api::DeleteTasks,
    ) -> Result<campanile_model::api::DeletedTasks> {
        let target = self.namespace_path().literal("/tasks:delete").finish();
        self.send(Call::new(Method::POST, target, Idempotency::NonIdempotent).json(request)?).await?.json()
    }

    /// Makes the namespace's tasks match an app's code, as [`crate::App::sync`] does.
    pub async fn sync_tasks(
        &self,
        request: &campanile_model::api::SyncRequest,
    ) -> Result<campanile_model::api::Synced> {
        let target = self.namespace_path().literal("/tasks:sync").finish();
        let call = Call::new(Method::POST, target, Idempotency::Idempotent).json(request)?;
        // The node answers when it has written all tasks, and moved all runs.
        let minutes = if request.move_runs { 10 } else { 1 };
        self.send(call.long_poll(std::time::Duration::from_mins(minutes))).await?.json()
    }

    /// Pauses a task. With `version`, only if the task is at that version.
    pub async fn pause_task(&self, name: &str, version: Option<u32>) -> Result<TaskWritten> {
        let call = Call::new(Method::POST, self.task_path(name).literal("/pause").finish(), Idempotency::Idempotent);
        self.send(version.map_or(Condition::None, Condition::Version).apply(call)?).await?.json()
    }

    /// Resumes a paused task. With `version`, only if the task is at that version.
    pub async fn resume_task(&self, name: &str, version: Option<u32>) -> Result<TaskWritten> {
        let call = Call::new(Method::POST, self.task_path(name).literal("/resume").finish(), Idempotency::Idempotent);
        self.send(version.map_or(Condition::None, Condition::Version).apply(call)?).await?.json()
    }

    /// Like [`resume_task`](Self::resume_task), but a one-time task that came due during the pause is recorded as
    /// paused instead of firing.
    pub async fn resume_task_skipping(&self, name: &str, version: Option<u32>) -> Result<TaskWritten> {
        let target = self.task_path(name).literal("/resume").query("skip", Some(true)).finish();
        // The first call may finish the task, and a retry would then be rejected.
        let call = Call::new(Method::POST, target, Idempotency::NonIdempotent);
        self.send(version.map_or(Condition::None, Condition::Version).apply(call)?).await?.json()
    }

    /// Fires a task now, in addition to its schedules. With an idempotency key, the call is retried if its response is
    /// lost.
    pub async fn trigger_task(&self, name: &str, idempotency_key: Option<&str>) -> Result<Triggered> {
        let target = self.task_path(name).literal("/trigger").finish();
        let call = Call::new(Method::POST, target, Idempotency::NonIdempotent).idempotency_key(idempotency_key)?;
        self.send(call).await?.json()
    }

    /// Returns a task's next `count` occurrences after the time `after`, or from now.
    pub async fn preview_task(&self, name: &str, count: usize, after: Option<Timestamp>) -> Result<Preview> {
        let target =
            self.task_path(name).literal("/preview").query("count", Some(count)).query("after", after).finish();
        self.send(Call::get(target)).await?.json()
    }

    /// Returns the occurrences that a definition would have, without creating a task.
    pub async fn preview(&self, spec: &TaskSpec, count: usize, after: Option<Timestamp>) -> Result<Preview> {
        let task = NamedTask { name: None, state: None, decided_until: None, spec: spec.clone() };
        self.preview_named(&task, count, after).await
    }

    /// Like [`preview`](Self::preview), for a named task. The name determines the times that `~` and `jitter` choose.
    pub async fn preview_named(&self, task: &NamedTask, count: usize, after: Option<Timestamp>) -> Result<Preview> {
        let target =
            self.namespace_path().literal("/preview").query("count", Some(count)).query("after", after).finish();
        self.send(Call::new(Method::POST, target, Idempotency::ReadOnly).json(task)?).await?.json()
    }
}
