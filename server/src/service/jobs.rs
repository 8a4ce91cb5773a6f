//! Operations on jobs, which are triggered runs: submit one or many, reschedule one, and wait for one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use campanile_model::api::{EndedRun, JobRequest, RescheduleRequest, RunView, Triggered};
use campanile_model::{
    APP_NAME_LABEL, Code, Command, ContentKey, Idempotency, JobOptions, Level, Millis, Rejection, Right, RunContext,
    RunId, RunSource, RunState, StartRun, TaskName, TaskState, Timestamp, TriggerTask, limits,
};
use campanile_seam as seam;
use futures::future::join;

use super::definitions::{CHUNK_BYTES, CHUNK_ITEMS, batch_too_long};
use super::field_checks::check_json_bytes;
use super::runs::{check_priority, find_run, output_of};
use super::tasks::triggered;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, find_task, op};
use crate::definition::check_labels;

/// Proxies commonly give up after a minute, and may then take the node for dead.
const LONGEST_WAIT: Millis = Millis::from_secs(55);
/// How long a wait goes on after its time is up, for this node to catch up with the run.
const CATCH_UP: Duration = Duration::from_millis(250);
/// Stands for the task of a batch whose jobs each name their own. No task can have this name. Under any other path a
/// job cannot name a task, so a proxy that allows only some tasks' paths stays effective.
const ANY_TASK: &str = "-";

/// A request for one job. Its key, if any, is in the request.
pub struct Job {
    pub request: JobRequest,
    /// The hash of the request's bytes, by which release 0.3 recognises a repeated request.
    pub released_fingerprint: u128,
}

/// What the jobs of one request share.
pub struct JobContext {
    pub task: TaskName,
    pub trace: Option<String>,
    /// How long their idempotency keys are remembered.
    pub key_ttl: Option<Millis>,
    /// The name of the app that takes the task for its own.
    pub app: Option<String>,
}

impl JobContext {
    fn check(&self) -> ServiceResult<()> {
        match self.key_ttl.filter(|ttl| !(Millis::from_secs(1)..=limits::IDEMPOTENCY_TTL_MAX).contains(ttl)) {
            Some(ttl) => {
                let message = format!("{ttl} is not between 1s and {}", limits::IDEMPOTENCY_TTL_MAX);
                Err(ServiceError::field(Code::LimitExceeded, "Idempotency-TTL", message))
            }
            None => Ok(()),
        }
    }

    /// Checks that a job names its task if, and only if, its request does not.
    fn check_task(request: &JobRequest, is_mixed: bool) -> Result<(), Rejection> {
        let (code, message) = match (request.task.as_ref().map(String::len), is_mixed) {
            (None, false) | (Some(1..=limits::NAME_BYTES), true) => return Ok(()),
            (Some(_), false) => (Code::UnknownField, "only a line of tasks/-/trigger:batch can name a task".to_owned()),
            (_, true) => {
                (Code::InvalidField, format!("give a task's name or id, of 1 to {} bytes", limits::NAME_BYTES))
            }
        };
        Err(Rejection::new(code, message).with_field("task"))
    }

    fn task_of<'a>(&'a self, request: &'a JobRequest) -> &'a str {
        request.task.as_deref().unwrap_or(&self.task.name)
    }

    /// Hashes what a request means, so that a batch's line and a single trigger are the same job.
    ///
    /// The hash is stored. It is that of a JSON array, which is fed in parts because serializing a payload parses it.
    fn fingerprint(&self, request: &JobRequest) -> u128 {
        let JobRequest { payload, delay, at, priority, labels, .. } = request;
        let task = serde_json::to_string(self.task_of(request)).unwrap_or_default();
        let payload = payload.as_ref().map_or("null", |payload| payload.as_str());
        let options = serde_json::to_string(&(delay, at, priority, labels)).unwrap_or_default();
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        for part in ["[", task.as_str(), ",", payload, ",", options.strip_prefix('[').unwrap_or_default()] {
            hash.update(part.as_bytes());
        }
        hash.digest128()
    }

    /// Validates a request, and builds its command.
    fn command(&self, request: &JobRequest, fingerprint: u128, now: Timestamp, level: Level) -> ServiceResult<Command> {
        let JobRequest { payload, delay, at, priority, labels, key, content_key, .. } = request.clone();
        check_json_bytes("payload", payload.as_ref(), level.payload_bytes())?;
        check_labels("labels", &labels)?;
        priority.map_or(Ok(()), check_priority)?;
        if key.is_none() && self.key_ttl.is_some() {
            return Err(ServiceError::field(
                Code::InvalidField,
                "Idempotency-TTL",
                "there is no idempotency key to keep",
            ));
        }
        if key.is_none() && content_key.is_some() {
            return Err(ServiceError::field(Code::InvalidField, "content_key", "it needs a `key` as well"));
        }
        let task = TaskName { namespace: self.task.namespace.clone(), name: self.task_of(request).to_owned() };
        let hash = |text: &str| xxhash_rust::xxh3::xxh3_128(text.as_bytes());
        let content_key = content_key.map(|key| ContentKey { key: hash(&key), task: hash(&task.name) });
        let options = JobOptions {
            due: RescheduleRequest::new(delay, at).due(now)?,
            priority,
            labels,
            key_ttl: self.key_ttl,
            content_key,
        };
        let options = (options != JobOptions::default()).then(|| Box::new(options));
        let idempotency = key.map(|key| Idempotency { key, fingerprint });
        if payload.is_none() && self.trace.is_none() && options.is_none() {
            return Ok(Command::TriggerTask(TriggerTask { task, idempotency }));
        }
        Ok(Command::StartRun(Box::new(StartRun {
            namespace: task.namespace,
            what: RunSource::Task(task.name),
            payload,
            carried: RunContext { trace: self.trace.clone(), ..RunContext::default() },
            idempotency,
            options,
        })))
    }
}

impl Service {
    /// Starts a run of a task, now or later, regardless of its schedules and even if it is paused. With `wait`, waits
    /// that long for the run to end.
    ///
    /// Once the job is stored, this does not fail: an error would invite the caller to submit it again.
    pub async fn trigger_task(
        &self,
        by: &Principal,
        context: JobContext,
        job: Job,
        wait: Option<Millis>,
    ) -> ServiceResult<Triggered> {
        let namespace = &context.task.namespace;
        self.authorize(&op::TRIGGER_TASK, by, Some(namespace)).await?;
        context.check()?;
        JobContext::check_task(&job.request, false)?;
        self.check_app(&context).await?;
        wait.map_or(Ok(()), check_wait)?;
        let submit = async |fingerprint| {
            self.write(by, context.command(&job.request, fingerprint, self.clock.now(), self.level())?).await
        };
        let fingerprint = context.fingerprint(&job.request);
        // In this order, so that the job is queued for the log before a claim is.
        let (reply, ()) = join(submit(fingerprint), async { self.announce(&context.task, &job.request) }).await;
        let reply = match reply {
            // The key may have been stored by release 0.3.
            Err(error) if error.0.code == Code::IdempotencyMismatch => submit(job.released_fingerprint).await?,
            reply => reply?,
        };
        let mut started = triggered(reply, "a trigger")?;
        self.add_standing_states(namespace, [&mut started]).await;
        if let Some(wait) = wait {
            self.wait_for_end(started.run, wait).await;
            if let Err(ServiceError(rejection)) = self.add_result(by, namespace, &mut started) {
                tracing::debug!(%rejection, run = %started.run, "cannot read the run that a trigger waited for");
            }
        }
        Ok(started)
    }

    /// Tells a waiting worker of a job that is being proposed, so that its claim can share the job's log entry.
    fn announce(&self, task: &TaskName, job: &JobRequest) {
        if job.delay.is_none()
            && job.at.is_none()
            && self.waiters.has_any(&task.namespace)
            && let Ok(Some(TaskState { route: Some(route), .. })) = self.view().find_task(task)
        {
            self.waiters.announce(&(route.namespace, route.queue), &route.labels);
        }
    }

    /// Refuses the jobs of an app if another app has a task of that name, because its function would do them.
    async fn check_app(&self, context: &JobContext) -> ServiceResult<()> {
        let mut refusals = self.app_refusals(context, std::slice::from_ref(&context.task.name)).await?;
        refusals.pop_first().map_or(Ok(()), |(_, refusal)| Err(ServiceError(refusal)))
    }

    /// Returns the refusal for each of these tasks that belongs to another app than the caller.
    async fn app_refusals(&self, context: &JobContext, tasks: &[String]) -> ServiceResult<BTreeMap<String, Rejection>> {
        let mut refusals = BTreeMap::new();
        let Some(app) = &context.app else { return Ok(refusals) };
        // `None` if there is no such task.
        let other_app = |name: &str| -> ServiceResult<Option<Option<String>>> {
            let view = self.view();
            let task = TaskName { namespace: context.task.namespace.clone(), name: name.to_owned() };
            let spec = view.find_task(&task)?.map(|task| view.spec(task.id, task.version)).transpose()?.flatten();
            Ok(spec.map(|mut spec| spec.labels.remove(APP_NAME_LABEL).filter(|owner| owner != app)))
        };
        if tasks.iter().all(|name| matches!(other_app(name), Ok(Some(None)))) {
            return Ok(refusals);
        }
        // This node may be behind.
        self.barrier(Consistency::Linearizable).await?;
        for name in tasks {
            let Some(owner) = other_app(name)?.flatten() else { continue };
            let message = format!(
                "task {name:?} belongs to the app {owner:?}, not to {app:?}; give one of the two tasks another name"
            );
            refusals.insert(name.clone(), ServiceError::field(Code::InvalidField, "Campanile-App", message).0);
        }
        Ok(refusals)
    }

    /// Adds the state of the run that stands to each answer that has started nothing. The requests are committed, so a
    /// failed read only leaves the state out.
    pub(super) async fn add_standing_states<'a>(
        &self,
        namespace: &str,
        answers: impl IntoIterator<Item = &'a mut Triggered>,
    ) {
        let answers: Vec<_> = answers.into_iter().filter(|answer| answer.deduplicated || answer.repeated).collect();
        if answers.is_empty() || self.barrier(Consistency::Linearizable).await.is_err() {
            return;
        }
        let view = self.view();
        for answer in answers {
            answer.state = find_run(&view, namespace, answer.run).ok().map(|(run, _)| run.state);
        }
    }

    /// Adds the run's state to the response to its trigger, and its result if the caller may read that.
    fn add_result(&self, by: &Principal, namespace: &str, started: &mut Triggered) -> ServiceResult<()> {
        let view = self.view();
        let (run, task) = find_run(&view, namespace, started.run)?;
        started.state = Some(run.state);
        // The caller may have lost the permission during the wait.
        let may_read = self.auth.reauthorize(&view, self.clock.now(), by, Right::Read, Some(namespace)).is_ok();
        if run.state.is_finished() && by.may_read(namespace) && (may_read || by.is_cluster()) {
            started.output = output_of(&view, &run)?;
            started.error = EndedRun::new(&run, task, None).error.filter(|_| run.state != RunState::Succeeded);
        }
        Ok(())
    }

    /// Waits until this node's state shows that a run has ended or is gone, for at most `wait`. Returns early if too
    /// many callers wait, or the node shuts down.
    pub(super) async fn wait_for_end(&self, id: RunId, wait: Millis) {
        let deadline = self.clock.instant() + wait.min(LONGEST_WAIT).to_std();
        if !self.replica.wait_applied(id.place().index(), wait.to_std().min(CATCH_UP) + CATCH_UP).await {
            // The run is not here yet, but its end will be reported like any other.
            tracing::debug!(run = %id, "this node is behind the run that a caller waits for");
        }
        while let Some(waiter) = self.events.await_end(id) {
            let view = self.view();
            let is_known = view.index() >= id.place().index();
            let is_live =
                view.run_or_delayed(id).is_ok_and(|run| run.map_or(!is_known, |run| !run.state.is_finished()));
            drop(view);
            let left = deadline.saturating_duration_since(self.clock.instant());
            if !is_live || seam::timeout(left, waiter.woken()).await.is_none() {
                return;
            }
        }
    }

    /// Reads a run. With `wait`, first waits that long for it to end.
    pub async fn get_run(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        wait: Option<Millis>,
        consistency: Consistency,
    ) -> ServiceResult<RunView> {
        self.authorize(&op::GET_RUN, by, Some(namespace)).await?;
        wait.map_or(Ok(()), check_wait)?;
        self.barrier(consistency).await?;
        if let Some(wait) = wait {
            find_run(&self.view(), namespace, run)?;
            self.wait_for_end(run, wait).await;
        }
        self.run_with_webhook_ids(namespace, run)
    }

    /// Submits many jobs, in order, and returns a result for each. An invalid one never fails the others.
    pub async fn trigger_batch(
        &self,
        by: &Principal,
        context: JobContext,
        jobs: Vec<Result<JobRequest, Rejection>>,
    ) -> ServiceResult<Vec<Result<Triggered, Rejection>>> {
        self.authorize(&op::TRIGGER_BATCH, by, Some(&context.task.namespace)).await?;
        context.check()?;
        let is_mixed = context.task.name == ANY_TASK;
        let refusals = if is_mixed {
            let tasks = named_tasks(&jobs)?;
            self.app_refusals(&context, &tasks).await?
        } else {
            self.check_app(&context).await?;
            BTreeMap::new()
        };
        if jobs.len() > limits::BATCH_TASKS {
            return Err(batch_too_long());
        }
        let level = self.level();
        let mut results = Vec::with_capacity(jobs.len());
        let mut jobs = jobs.into_iter().peekable();
        // The chunks are committed one after the other, so that the runs have the order of the lines.
        while jobs.peek().is_some() {
            let mut commands = Vec::new();
            let mut checked = Vec::new();
            let mut bytes = 0;
            let now = self.clock.now();
            while let Some(job) = jobs.next_if(|_| commands.len() < CHUNK_ITEMS && bytes < CHUNK_BYTES) {
                checked.push(job.and_then(|job| {
                    JobContext::check_task(&job, is_mixed)?;
                    if let Some(refusal) = refusals.get(context.task_of(&job)) {
                        return Err(refusal.clone());
                    }
                    bytes += job.payload.as_ref().map_or(0, |payload| payload.len());
                    bytes += job.labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
                    commands
                        .push(context.command(&job, context.fingerprint(&job), now, level).map_err(|error| error.0)?);
                    Ok(())
                }));
            }
            let replies = if commands.is_empty() { Ok(Vec::new()) } else { self.write_all(by, commands).await };
            let mut replies = replies.map(Vec::into_iter);
            results.extend(checked.into_iter().map(|checked| {
                checked?;
                let reply = replies.as_mut().map_err(|error| error.0.clone())?.next();
                let reply = reply.ok_or_else(|| Rejection::new(Code::Internal, "the log returned too few replies"))?;
                triggered(reply, "a trigger").map_err(|error| error.0)
            }));
            // After a failure of the cluster, the other lines are not tried: they would overtake these.
            if let Some(ServiceError(failure)) = replies.err().filter(|error| error.0.code.is_retryable()) {
                results.extend(jobs.by_ref().map(|job| Err(job.err().unwrap_or_else(|| failure.clone()))));
            }
        }
        let accepted: Vec<_> = results.iter_mut().flatten().collect();
        self.add_standing_states(&context.task.namespace, accepted).await;
        let lacks_task =
            |result: &Result<_, Rejection>| result.as_ref().is_err_and(|error| error.code == Code::TaskNotFound);
        if !is_mixed && results.iter().all(lacks_task) {
            find_task(&self.view(), &context.task)?;
        }
        Ok(results)
    }

    /// Changes when a delayed job is due.
    pub async fn reschedule_run(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        request: RescheduleRequest,
    ) -> ServiceResult<RunView> {
        self.authorize(&op::RESCHEDULE_RUN, by, Some(namespace)).await?;
        let missing = || ServiceError::field(Code::InvalidField, "delay", "give a delay, or a time in at");
        let due = request.due(self.clock.now())?.ok_or_else(missing)?;
        self.write(by, Command::RescheduleRun { namespace: namespace.to_owned(), run, due }).await?;
        let outcome_unknown =
            |_| ServiceError::new(Code::OutcomeUnknown, "the job was rescheduled, but cannot be read");
        self.changed_run(by, namespace, run).await.map_err(outcome_unknown)
    }
}

/// Returns the tasks that the jobs name. Their number is limited, because each one's definition may have to be read.
fn named_tasks(jobs: &[Result<JobRequest, Rejection>]) -> ServiceResult<Vec<String>> {
    let tasks: BTreeSet<&String> = jobs.iter().flatten().filter_map(|job| job.task.as_ref()).collect();
    if tasks.len() > limits::SHORT_BATCH_JOBS {
        let message = format!("the batch names {} tasks, the limit is {}", tasks.len(), limits::SHORT_BATCH_JOBS);
        return Err(ServiceError::field(Code::LimitExceeded, "task", message));
    }
    Ok(tasks.into_iter().cloned().collect())
}

fn check_wait(wait: Millis) -> ServiceResult<()> {
    if wait > limits::RUN_WAIT {
        return Err(ServiceError::field(
            Code::LimitExceeded,
            "wait",
            format!("{wait} is more than {}", limits::RUN_WAIT),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_is_the_one_that_earlier_releases_stored() {
        let task = TaskName { namespace: "default".into(), name: "mail".into() };
        let context = JobContext { task, trace: None, key_ttl: None, app: None };
        let long = format!(r#"{{"payload": ["{}", 1.0]}}"#, "a b".repeat(5000));
        for body in ["{}", r#"{"payload": 1, "delay": "1h", "priority": 3, "labels": {"a": "b"}}"#, long.as_str()] {
            let job: JobRequest = serde_json::from_str(body).unwrap();
            let text = serde_json::to_vec(&("mail", &job.payload, job.delay, job.at, job.priority, &job.labels));
            assert_eq!(context.fingerprint(&job), xxhash_rust::xxh3::xxh3_128(&text.unwrap()));
        }
    }
}
