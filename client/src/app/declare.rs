//! Declares an app's task: its definition, and its function as a handler of the worker.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_model::{Dst, Durable, Json, QueueTarget, Schedule, Target, TaskSpec};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::middleware::BoxFuture;
use super::task::{Producer, Task};
use crate::worker::{Handler, Job, JobError, to_function, to_output};

/// The most ignored fields that a task warns of. The keys of a map could make their paths differ in every job.
const MAX_IGNORED_FIELDS: usize = 32;

/// How an attempt ends: with the run's output, or with an error.
pub type JobResult = Result<Option<Json>, JobError>;

/// What an app's handler gets beside its payload: the methods of [`Job`], and the app's state.
pub struct Context<S = ()> {
    job: Job,
    state: Arc<S>,
}

impl<S> Context<S> {
    pub fn state(&self) -> &S {
        &self.state
    }
}

impl<S> Deref for Context<S> {
    type Target = Job;

    fn deref(&self) -> &Job {
        &self.job
    }
}

pub(super) struct Declared {
    pub name: String,
    pub former_names: Vec<String>,
    pub spec: TaskSpec,
    pub handler: Handler,
    pub changed: Vec<String>,
    pub is_blocking: bool,
    /// Why the declaration cannot work.
    pub problem: Option<String>,
}

impl Declared {
    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.former_names.iter().chain([&self.name])
    }
}

/// Declares a task. Created by [`App::task`](crate::App::task).
#[must_use = "a task is declared by `handler` or `blocking_handler`"]
pub struct TaskBuilder<'a, S> {
    producer: Arc<Producer>,
    state: Arc<S>,
    tasks: &'a mut Vec<Declared>,
    name: String,
    former_names: Vec<String>,
    changed: Vec<String>,
    spec: TaskSpec,
    is_blocking: bool,
}

impl<'a, S: Send + Sync + 'static> TaskBuilder<'a, S> {
    pub(super) fn new(producer: Arc<Producer>, state: Arc<S>, tasks: &'a mut Vec<Declared>, name: String) -> Self {
        let spec = TaskSpec::new(Vec::new(), Target::Queue(QueueTarget::new(producer.app.as_str())));
        Self { producer, state, tasks, name, former_names: Vec::new(), changed: Vec::new(), spec, is_blocking: false }
    }

    /// Sets the task's queue. Default: the app's name.
    pub fn queue(mut self, name: &str) -> Self {
        if let Target::Queue(queue) = &mut self.spec.target {
            name.clone_into(&mut queue.name);
        }
        self
    }

    /// Adds a cron schedule in a time zone such as `UTC` or `Europe/Berlin`.
    pub fn cron(self, expression: &str, time_zone: &str) -> Self {
        let cron = Schedule::Cron { expression: expression.into(), time_zone: time_zone.into(), dst: Dst::default() };
        self.configure(|spec| spec.schedules.push(cron))
    }

    /// Adds a schedule with a fixed interval.
    pub fn every(self, interval: Duration) -> Self {
        self.configure(|spec| spec.schedules.push(Schedule::Every(interval.into())))
    }

    /// Adds a name that the task had before. The handler also does that task's runs, and a sync removes its schedules.
    pub fn former_name(mut self, name: impl Into<String>) -> Self {
        self.former_names.push(name.into());
        self
    }

    /// Makes the task a durable function, which may call these tasks. Its handler has [`Job::steps`].
    pub fn durable(self, calls: &[&str]) -> Self {
        self.configure(|spec| spec.durable = Some(Durable::calling(calls.iter().copied())))
    }

    /// Names steps of a durable function that were inserted, removed or given another input while runs were live.
    pub fn changed(mut self, steps: &[&str]) -> Self {
        self.changed.extend(steps.iter().copied().map(String::from));
        self
    }

    /// Changes any other field of the definition, such as `timeout`, `retry` or `concurrency`.
    pub fn configure(mut self, change: impl FnOnce(&mut TaskSpec)) -> Self {
        change(&mut self.spec);
        self
    }

    /// Declares the task with this function. A payload that is no `P` is left to workers with other code.
    pub fn handler<P, R, F>(self, function: impl Fn(Context<S>, P) -> F + Send + Sync + 'static) -> Task<P, R>
    where
        P: DeserializeOwned,
        R: Serialize + 'static,
        F: Future<Output = Result<R, JobError>> + Send + 'static,
    {
        let Self { producer, state, tasks, name, former_names, changed, spec, is_blocking } = self;
        let ignored = Mutex::default();
        let handler: Handler = Arc::new(move |job: Job| -> BoxFuture<JobResult> {
            warn_of_ignored_fields::<P>(&job, &ignored);
            let work =
                job.payload().map(|payload| function(Context { job: job.clone(), state: state.clone() }, payload));
            Box::pin(async move {
                let output = work.map_err(|error| JobError::unreadable(format!("cannot read the payload: {error}")))?;
                to_output(&output.await?)
            })
        });
        let handler = if spec.durable.is_some() { to_function(handler) } else { handler };
        let problem = match serde_json::from_str::<P>(spec.payload.as_ref().map_or("null", Json::as_str)) {
            _ if !matches!(spec.target, Target::Queue(_)) => {
                Some(format!("the target of task {name:?} must be a queue"))
            }
            _ if is_blocking && spec.durable.is_some() => {
                Some(format!("task {name:?} is durable, so its handler must be async; use `Job::blocking` in a step"))
            }
            Err(error) if !spec.schedules.is_empty() => {
                Some(format!("task {name:?} has a schedule, so its definition needs a payload of its type: {error}"))
            }
            _ => None,
        };
        let task = Task::new(producer, &name, spec.payload.is_some());
        tasks.push(Declared { name, former_names, spec, handler, changed, is_blocking, problem });
        task
    }

    /// Like [`Self::handler`], for a function that blocks its thread. See [`Job::blocking`].
    pub fn blocking_handler<P, R>(
        self,
        function: impl Fn(Context<S>, P) -> Result<R, JobError> + Send + Sync + 'static,
    ) -> Task<P, R>
    where
        P: DeserializeOwned + Send + 'static,
        R: Serialize + Send + 'static,
    {
        let function = Arc::new(function);
        Self { is_blocking: true, ..self }.handler(move |context, payload| {
            let function = function.clone();
            async move { context.job.clone().blocking(move || function(context, payload)).await? }
        })
    }
}

/// Warns once of each field of a payload that `P` lacks. Serde drops it, so a newer producer's job would silently run
/// without it.
fn warn_of_ignored_fields<P: DeserializeOwned>(job: &Job, warned: &Mutex<BTreeSet<String>>) {
    let Some(payload) = job.claimed().payload.as_ref().map(Json::as_str).filter(|text| text.contains('{')) else {
        return;
    };
    let mut fields = Vec::new();
    let mut json = serde_json::Deserializer::from_str(payload);
    if serde_ignored::deserialize::<_, _, P>(&mut json, |path| fields.push(path.to_string())).is_err() {
        return;
    }
    for field in fields {
        let mut warned = warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.len() < MAX_IGNORED_FIELDS && warned.insert(field.clone()) {
            let advice = "with #[serde(deny_unknown_fields)], such jobs wait for a worker that knows it";
            tracing::warn!(task = job.task(), field, "the payload has a field that this code ignores; {advice}");
        }
    }
}
