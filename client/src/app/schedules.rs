//! The schedules that a program gives a task, such as one for each customer.
//!
//! Each is a workflow whose only step triggers the task, so the task's handler and policies apply. It lacks the label of
//! an app's tasks, so no sync prunes it.

use std::sync::{Arc, PoisonError};

use campanile_model::api::{JobRequest, TaskView};
use campanile_model::{
    Dst, Json, Labels, SCHEDULE_APP_LABEL, SCHEDULE_LABEL, Schedule, Target, TaskSpec, TaskStatus, Timestamp, limits,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::middleware::{BoxFuture, Next};
use super::task::{EnqueueCall, Producer, Task};
use crate::error::{Error, ErrorKind, Result};
use crate::tasks::{Condition, DeleteTask, TaskQuery};

/// A schedule that is stored when this is awaited.
#[must_use = "nothing is stored until this is awaited"]
pub struct NewSchedule {
    producer: Arc<Producer>,
    task: String,
    id: String,
    payload: Result<Json>,
    cron: String,
    time_zone: String,
    labels: Labels,
}

/// A schedule that [`Task::schedule`] has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredSchedule<P> {
    pub id: String,
    pub cron: String,
    pub time_zone: String,
    pub payload: P,
    /// The time of the next occurrence, if there is one.
    pub next_at: Option<Timestamp>,
}

impl<P: Serialize + DeserializeOwned + PartialEq, R> Task<P, R> {
    /// Runs the task with this payload at each occurrence of a cron expression. Replaces the task's schedule with the
    /// same id, which has only letters, digits and `._:-`. It needs the permission to write.
    ///
    /// The middleware of enqueue calls sees the job once, and gets no answer for it. Its payload and labels are kept.
    pub fn schedule(&self, id: &str, payload: &P, cron: &str, time_zone: &str) -> NewSchedule {
        NewSchedule {
            producer: self.producer.clone(),
            task: self.name.to_string(),
            id: id.to_owned(),
            payload: self.job_payload(payload),
            cron: cron.to_owned(),
            time_zone: time_zone.to_owned(),
            labels: Labels::new(),
        }
    }

    /// Returns all the task's schedules, in the order of their ids.
    pub async fn schedules(&self) -> Result<Vec<StoredSchedule<P>>> {
        let prefix = name_prefix(&self.name);
        let mut query =
            TaskQuery { prefix: Some(prefix.clone()), limit: Some(limits::PAGE_ITEMS), ..TaskQuery::default() };
        let mut schedules = Vec::new();
        loop {
            let page = self.producer.client.list_tasks(&query).await?;
            for stored in &page.items {
                let id = stored.name.strip_prefix(&prefix).filter(|id| is_id(id));
                let Some((id, (cron, time_zone))) = id.zip(cron_of(stored)) else { continue };
                let payload = serde_json::from_str(stored.spec.payload.as_ref().map_or("null", Json::as_str));
                let payload = payload.map_err(|error| {
                    Error::new(ErrorKind::InvalidAnswer, format!("cannot read the payload of schedule {id:?}: {error}"))
                })?;
                schedules.push(StoredSchedule {
                    id: id.to_owned(),
                    cron: cron.to_owned(),
                    time_zone: time_zone.to_owned(),
                    payload,
                    next_at: stored.next.as_ref().map(|next| next.scheduled_at),
                });
            }
            query.page_token = page.next_page_token;
            if query.page_token.is_none() {
                return Ok(schedules);
            }
        }
    }

    /// Removes a schedule, and returns whether it existed. The runs that it has started go on.
    pub async fn unschedule(&self, id: &str) -> Result<bool> {
        let client = &self.producer.client;
        let name = schedule_name(&self.name, id)?;
        let stored = match client.get_task(&name).await {
            Ok(stored) if cron_of(&stored).is_some() => stored,
            Err(error) if error.code() != Some("task_not_found") => return Err(error),
            _ => return Ok(false),
        };
        if let Some(owner) = stored.spec.labels.get(SCHEDULE_APP_LABEL).filter(|owner| **owner != self.producer.app) {
            return Err(Error::new(
                ErrorKind::InvalidRequest,
                format!("schedule {name:?} belongs to the app {owner:?}"),
            ));
        }
        // Only a deletion by id can be repeated after a lost response.
        match client.delete_task(&stored.id.to_string(), DeleteTask::default()).await {
            // A task with failed runs can be deleted only if its live ones are cancelled too.
            Err(error) if error.code() == Some("run_live") => {
                let mut emptied = workflow_for(&self.name)?;
                // Its history must not keep the customer's payload.
                emptied.keep_versions = Some(1);
                client.put_task(&name, &emptied, Condition::None).await?;
            }
            Err(error) if error.code() != Some("task_not_found") => return Err(error),
            _ => {}
        }
        Ok(true)
    }
}

impl NewSchedule {
    /// Labels each run of the schedule.
    pub fn label(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.labels.insert(key.into(), value.into());
        self
    }

    async fn store(self) -> Result<()> {
        let Self { producer, task, id, payload, cron, time_zone, labels } = self;
        let name = schedule_name(&task, &id)?;
        let mut job = JobRequest::new(Some(payload?));
        job.labels = labels;
        let client = producer.client.clone();
        let app = producer.app.clone();
        let put = async move |call: EnqueueCall| {
            let job = call.jobs.into_iter().next();
            let job = job.ok_or_else(|| Error::new(ErrorKind::InvalidRequest, "a middleware has removed the job"))?;
            let mut spec = workflow_for(&call.task)?;
            spec.schedules.push(Schedule::Cron { expression: cron, time_zone, dst: Dst::default() });
            // The step passes it on as it is. In a step's `with`, text would be read as an expression.
            spec.payload = job.payload;
            spec.run_labels = job.labels;
            spec.labels.insert(SCHEDULE_APP_LABEL.to_owned(), app);
            client.put_task(&name, &spec, Condition::None).await.map(|_| Vec::new())
        };
        let middleware = producer.middleware.read().unwrap_or_else(PoisonError::into_inner).clone();
        let chain = Next::chain(&middleware, move |call| Box::pin(put(call)));
        chain.run(EnqueueCall { task, jobs: vec![job], traceparent: None }).await.map(drop)
    }
}

impl IntoFuture for NewSchedule {
    type Output = Result<()>;
    type IntoFuture = BoxFuture<Result<()>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.store())
    }
}

/// Returns the definition of a schedule of this task, without its times and its payload.
fn workflow_for(task: &str) -> Result<TaskSpec> {
    let target: Target =
        serde_json::from_value(json!({"workflow": {"steps": {"run": {"task": task}}}})).map_err(|error| {
            Error::new(ErrorKind::InvalidRequest, format!("task {task:?} cannot be scheduled: {error}"))
        })?;
    let mut spec = TaskSpec::new(Vec::new(), target);
    let label = &task[..task.floor_char_boundary(limits::LABEL_BYTES)];
    spec.labels.insert(SCHEDULE_LABEL.to_owned(), label.to_owned());
    Ok(spec)
}

fn name_prefix(task: &str) -> String {
    format!("{task}/schedules/")
}

fn is_id(id: &str) -> bool {
    !id.is_empty() && id.chars().all(|c| c.is_ascii_alphanumeric() || "._:-".contains(c))
}

fn schedule_name(task: &str, id: &str) -> Result<String> {
    let name = name_prefix(task) + id;
    let problem = if !is_id(id) {
        format!("the id of a schedule has only letters, digits and ._:-, not {id:?}")
    } else if name.len() > limits::NAME_BYTES {
        format!("the schedule's name {name:?} has more than {} bytes; use a shorter id", limits::NAME_BYTES)
    } else {
        return Ok(name);
    };
    Err(Error::new(ErrorKind::InvalidRequest, problem))
}

/// Returns the expression and the time zone of a task that is a schedule, and has not been removed.
fn cron_of(stored: &TaskView) -> Option<(&str, &str)> {
    let is_schedule = stored.spec.labels.contains_key(SCHEDULE_LABEL) && stored.state != TaskStatus::Deleted;
    match stored.spec.schedules.first() {
        Some(Schedule::Cron { expression, time_zone, .. }) if is_schedule => Some((expression, time_zone)),
        _ => None,
    }
}
