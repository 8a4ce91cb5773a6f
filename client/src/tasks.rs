//! Calls on tasks.

use bytes::Bytes;
use campanile_model::api::{BatchLine, Page, Preview, TaskView, TaskWritten, TriggerRequest, Triggered};
use campanile_model::{TaskSpec, TaskStatus, Timestamp};
use http::Method;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use serde::Serialize;

use crate::call::{Call, Idempotency};
use crate::client::Client;
use crate::error::{Error, ErrorKind, Result};
use crate::path::PathBuilder;

/// What must hold for a write to take place.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    #[default]
    None,
    /// The task does not exist yet.
    Absent,
    /// The task exists, in this version.
    Version(u32),
    /// The task exists, in whatever version.
    Present,
}

impl Condition {
    fn apply(self, call: Call) -> Result<Call> {
        // A repeated conditional write would meet its own first effect and call it somebody else's.
        match self {
            Self::None => Ok(call),
            Self::Absent => Ok(Call { idempotency: Idempotency::NonIdempotent, ..call.header(IF_NONE_MATCH, "*")? }),
            // What was updated is there a second time, too.
            Self::Present => call.header(IF_MATCH, "*"),
            Self::Version(version) => Ok(Call {
                idempotency: Idempotency::NonIdempotent,
                ..call.header(IF_MATCH, &format!("\"{version}\""))?
            }),
        }
    }
}

/// A definition beside the name it is created under; without one the cluster gives an id only.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NamedTask {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The state it begins in: for one that is restored. Without it, active.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<TaskStatus>,
    /// Instants up to this one were decided, of one that is restored: they do not fire again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided_until: Option<Timestamp>,
    #[serde(flatten)]
    pub spec: TaskSpec,
}

/// Which tasks to list; the default is all, a page at a time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskQuery {
    pub prefix: Option<String>,
    pub state: Option<TaskStatus>,
    /// Inclusive.
    pub due_after: Option<Timestamp>,
    /// Exclusive.
    pub due_before: Option<Timestamp>,
    /// Key and value.
    pub label: Option<(String, String)>,
    pub limit: Option<usize>,
    /// Of the page before.
    pub page_token: Option<String>,
    /// Answer from what the node has, which may be a little old.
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

fn state_text(state: TaskStatus) -> Result<&'static str> {
    match state {
        TaskStatus::Active => Ok("active"),
        TaskStatus::Paused => Ok("paused"),
        TaskStatus::Finished => Ok("finished"),
        TaskStatus::Deleted => Err(Error::new(ErrorKind::InvalidRequest, "deleted tasks cannot be listed")),
    }
}

/// How to delete a task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeleteTask {
    pub runs: RunsOnDelete,
    /// Only this version.
    pub version: Option<u32>,
}

/// What becomes of the live runs of a deleted task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RunsOnDelete {
    #[default]
    Keep,
    Cancel,
}

impl Client {
    fn task_path(&self, name: &str) -> PathBuilder {
        self.namespace_path().literal("/tasks").segment(name)
    }

    /// Creates or updates a task. A definition equal to the current one changes nothing.
    pub async fn put_task(&self, name: &str, spec: &TaskSpec, condition: Condition) -> Result<TaskWritten> {
        let call = Call::new(Method::PUT, self.task_path(name).finish(), Idempotency::Idempotent).json(spec)?;
        self.send(condition.apply(call)?).await?.json()
    }

    /// Creates a task, named or not. With an idempotency key a lost answer is safe to ask for again.
    pub async fn create_task(&self, task: &NamedTask, idempotency_key: Option<&str>) -> Result<TaskWritten> {
        let target = self.namespace_path().literal("/tasks").finish();
        let call =
            Call::new(Method::POST, target, Idempotency::NonIdempotent).json(task)?.idempotency_key(idempotency_key)?;
        self.send(call).await?.json()
    }

    /// Creates many tasks, up to [`campanile_model::limits::BATCH_TASKS`] at once. The answer has a line for each, in
    /// order; some may be refused while others are written. With an idempotency key the same batch can be sent again: when an
    /// answer was lost, or for lines that were refused for now. What was created stays as it is, and is answered again.
    pub async fn create_batch(&self, tasks: &[NamedTask], idempotency_key: Option<&str>) -> Result<Vec<BatchLine>> {
        let mut body = Vec::new();
        for task in tasks {
            serde_json::to_writer(&mut body, task).map_err(|error| {
                Error::new(ErrorKind::InvalidRequest, "a definition is not JSON").with_source(error)
            })?;
            body.push(b'\n');
        }
        self.create_batch_raw(body.into(), idempotency_key).await
    }

    /// [`create_batch`](Self::create_batch) of lines that are JSON already, each ended by a newline.
    pub async fn create_batch_raw(&self, lines: Bytes, idempotency_key: Option<&str>) -> Result<Vec<BatchLine>> {
        let target = self.namespace_path().literal("/tasks:batch").finish();
        let call = Call::new(Method::POST, target, Idempotency::NonIdempotent).raw("application/x-ndjson", lines);
        let reply = self.send(call.idempotency_key(idempotency_key)?).await?;
        serde_json::Deserializer::from_slice(&reply.body).into_iter().collect::<serde_json::Result<_>>().map_err(
            |error| {
                Error::new(ErrorKind::InvalidAnswer, format!("a line of the batch's answer: {error}"))
                    .with_source(error)
            },
        )
    }

    pub async fn get_task(&self, name: &str) -> Result<TaskView> {
        self.send(Call::get(self.task_path(name).finish())).await?.json()
    }

    pub async fn list_tasks(&self, query: &TaskQuery) -> Result<Page<TaskView>> {
        let target = query.append(self.namespace_path().literal("/tasks"))?.finish();
        self.send(Call::get(target)).await?.json()
    }

    /// Deletes a task. When an answer was lost and the call repeated, a task that is gone by then is reported as
    /// `task_not_found`.
    pub async fn delete_task(&self, name: &str, options: DeleteTask) -> Result<TaskWritten> {
        let runs = (options.runs == RunsOnDelete::Cancel).then_some("cancel");
        let target = self.task_path(name).query("runs", runs).finish();
        let call = Call::new(Method::DELETE, target, Idempotency::Idempotent);
        self.send(options.version.map_or(Condition::None, Condition::Version).apply(call)?).await?.json()
    }

    /// Pauses a task; with a version, only that one.
    pub async fn pause_task(&self, name: &str, version: Option<u32>) -> Result<TaskWritten> {
        let call = Call::new(Method::POST, self.task_path(name).literal("/pause").finish(), Idempotency::Idempotent);
        self.send(version.map_or(Condition::None, Condition::Version).apply(call)?).await?.json()
    }

    /// Resumes a task; with a version, only that one.
    pub async fn resume_task(&self, name: &str, version: Option<u32>) -> Result<TaskWritten> {
        let call = Call::new(Method::POST, self.task_path(name).literal("/resume").finish(), Idempotency::Idempotent);
        self.send(version.map_or(Condition::None, Condition::Version).apply(call)?).await?.json()
    }

    /// Resumes a task. A one-shot that came due during the pause is recorded as paused instead of firing.
    pub async fn resume_task_skipping(&self, name: &str, version: Option<u32>) -> Result<TaskWritten> {
        let target = self.task_path(name).literal("/resume").query("skip", Some(true)).finish();
        // The task may have finished with the first call, and a second call would be refused for that.
        let call = Call::new(Method::POST, target, Idempotency::NonIdempotent);
        self.send(version.map_or(Condition::None, Condition::Version).apply(call)?).await?.json()
    }

    /// Fires a task now, beside its schedules. With an idempotency key a lost answer is safe to ask for again.
    pub async fn trigger_task(&self, name: &str, idempotency_key: Option<&str>) -> Result<Triggered> {
        let target = self.task_path(name).literal("/trigger").finish();
        let call = Call::new(Method::POST, target, Idempotency::NonIdempotent).idempotency_key(idempotency_key)?;
        self.send(call).await?.json()
    }

    /// The same with a payload in the place of the task's.
    pub async fn trigger_task_with(
        &self,
        name: &str,
        request: &TriggerRequest,
        idempotency_key: Option<&str>,
    ) -> Result<Triggered> {
        let target = self.task_path(name).literal("/trigger").finish();
        let call = Call::new(Method::POST, target, Idempotency::NonIdempotent).idempotency_key(idempotency_key)?;
        self.send(call.json(request)?).await?.json()
    }

    /// The occurrences to come of a task, after an instant or from now on.
    pub async fn preview_task(&self, name: &str, count: usize, after: Option<Timestamp>) -> Result<Preview> {
        let target =
            self.task_path(name).literal("/preview").query("count", Some(count)).query("after", after).finish();
        self.send(Call::get(target)).await?.json()
    }

    /// The occurrences that a definition would have. Writes nothing.
    pub async fn preview(&self, spec: &TaskSpec, count: usize, after: Option<Timestamp>) -> Result<Preview> {
        let task = NamedTask { name: None, state: None, decided_until: None, spec: spec.clone() };
        self.preview_named(&task, count, after).await
    }

    /// The same under a name, which chooses the times that `~` and `jitter` leave open.
    pub async fn preview_named(&self, task: &NamedTask, count: usize, after: Option<Timestamp>) -> Result<Preview> {
        let target =
            self.namespace_path().literal("/preview").query("count", Some(count)).query("after", after).finish();
        self.send(Call::new(Method::POST, target, Idempotency::ReadOnly).json(task)?).await?.json()
    }
}
