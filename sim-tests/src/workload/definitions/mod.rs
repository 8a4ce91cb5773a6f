//! The workload of a scenario's definitions. It creates them in a namespace of its own, with [`StandIns`] for all that
//! is outside the cluster, and submits the scenario's jobs. At the end it lets the runs finish, records those that
//! still wait, and deletes the namespace.
//!
//! The history has this namespace's tasks and runs only as [`DefinitionEvent`]s.

mod broker;
mod commands;
mod fast_forward;
pub mod guess;
mod setup;
mod stand_ins;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Error, RunFilter, SubmitOptions};
use campanile_model::api::{JobRequest, RetryRequest, RunView, SecretBody, StepView};
use campanile_model::{Json, Millis, NodeId, RunId, RunState, StepState, TaskStatus, Timestamp, limits};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep, sleep_until};

pub use self::fast_forward::FastForward;
use self::setup::Answer;
pub use self::setup::{Setup, event};
pub use self::stand_ins::StandIns;
use self::stand_ins::TroubleGuard;
use super::nodes::{Nodes, retry_keeping_results, unless};
use crate::history::{DefinitionEvent, EndedRun, Event};
pub use crate::scenario::definitions::{NAMESPACE, SECRET};
use crate::scenario::jobs::{Job, step_label};
pub use broker::Brokers;

const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// How long the tasks go on after the cluster has converged, so that all that was due has fired.
const SETTLE_TIME: Duration = Duration::from_secs(16);
/// How long their runs then get to end, and how often that is checked.
const DRAIN_TIME: Duration = Duration::from_secs(120);
const DRAIN_INTERVAL: Duration = Duration::from_secs(2);
/// A wait is skipped only if the log has stood still for this long, in which every job has had its turn.
const QUIET_TIME: Duration = Duration::from_millis(600);
/// The end of a wait that is not skipped. Nodes look at their clocks within that time, and workers claim again.
const SKIP_MARGIN: Millis = Millis(2100);
/// The same before a broadcast, which reaches only the workers that have been heard since the skip.
const BROADCAST_MARGIN: Millis = Millis::from_secs(35);
/// Old timers are trimmed only up to the log's time, so a write moves that on while runs only wait.
const WRITE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until `stop` is set and the runs have ended.
pub async fn run(
    nodes: Vec<String>,
    jobs: Vec<Job>,
    stand_ins: StandIns,
    time: Option<FastForward>,
    stop: Arc<AtomicBool>,
) {
    let recorder = stand_ins.recorder.clone();
    let driver = Driver { nodes: Nodes::new(nodes, NAMESPACE), stand_ins, time };
    if let Err(error) = driver.run(&jobs, &stop).await {
        let what = "the result of the definitions".to_owned();
        let error = error.to_string();
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
    }
}

#[derive(Clone)]
struct Driver {
    nodes: Nodes,
    stand_ins: StandIns,
    time: Option<FastForward>,
}

impl Driver {
    async fn run(mut self, jobs: &[Job], stop: &AtomicBool) -> Result<(), Error> {
        let start = Instant::now();
        self.create().await?;
        let jobs = try_join_all(jobs.iter().enumerate().map(|(i, job)| self.clone().follow(i, job, start)));
        let work = futures::future::try_join(jobs, self.clone().attend());
        tokio::select! {
            biased;
            Err(error) = work => return Err(error),
            drained = self.drain(stop) => drained?,
        }
        self.stand_ins.record(DefinitionEvent::Finished);
        let delete = |client: Client| async move { client.delete_namespace(NAMESPACE, true).await };
        while unless("namespace_not_found", self.nodes.call_with_retry(delete).await)?.is_some() {
            sleep(DRAIN_INTERVAL).await;
        }
        Ok(())
    }

    /// Sends a request, and records it if the cluster refuses it.
    async fn ask<T, F>(&mut self, what: impl FnOnce() -> String, call: impl Fn(Client) -> F) -> Option<T>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let refuse = |error: Error| DefinitionEvent::Refused { what: what(), error: error.to_string() };
        self.nodes.call_with_retry(call).await.map_err(|error| self.stand_ins.record(refuse(error))).ok()
    }

    /// Creates the definitions, each after those that it refers to.
    async fn create(&mut self) -> Result<(), Error> {
        let setup = self.stand_ins.setup.clone();
        self.nodes.call_with_retry(|client| async move { client.create_namespace(NAMESPACE).await }).await?;
        let secret = &SecretBody::new(SECRET.to_owned());
        for name in &setup.secrets {
            self.ask(|| format!("secret {name:?}"), |client| async move { client.put_secret(name, secret).await })
                .await;
        }
        for (name, queue) in &setup.definitions.queues {
            self.ask(|| format!("queue {name:?}"), |client| async move { client.put_queue(name, queue).await }).await;
        }
        for (number, (labels, queues)) in setup.workers.iter().enumerate() {
            self.stand_ins.start_worker(&self.nodes, number, labels, queues);
        }
        for (name, spec) in &setup.definitions.calendars {
            self.stand_ins.record(DefinitionEvent::Calendar { name: name.clone(), spec: Box::new(spec.clone()) });
            let put = |client: Client| async move { client.put_calendar(name, spec).await };
            self.ask(|| format!("calendar {name:?}"), put).await;
        }
        for ((kind, name), resource) in &setup.definitions.resources {
            self.ask(|| format!("{kind} {name:?}"), |client| async move { resource.put(&client, name).await }).await;
        }
        for (name, task) in &setup.tasks_in_order() {
            // Faults may delay the request until the task's last occurrence has passed. It then never runs.
            let create = |client: Client| async move {
                unless("never_occurs", unless("task_exists", client.create_task(task, None).await))
            };
            self.ask(|| format!("task {name:?}"), create).await;
        }
        Ok(())
    }

    /// Submits a job, and fails, cancels and retries its run as the job says.
    async fn follow(mut self, number: usize, job: &Job, start: Instant) -> Result<(), Error> {
        sleep_until(start + job.at.to_std()).await;
        let setup = self.stand_ins.setup.clone();
        let task = &job.task;
        let key = format!("job-{number}");
        if let Some(trigger) = job.trigger {
            let event = &setup.trigger_event(task, trigger, key);
            let send = |client: Client| async move { client.send_event(event).await };
            self.ask(|| format!("an event for task {task:?}"), send).await;
            return Ok(());
        }
        let mut request = JobRequest::default();
        let mut options = SubmitOptions::default();
        request.payload = setup.payloads.get(task).cloned();
        request.key = Some(key.clone());
        options.idempotency_ttl = Some(limits::IDEMPOTENCY_TTL_MAX);
        let request = &request;
        let options = &options;
        let key = &format!("{key}-retry");
        let trouble = self.stand_ins.make_trouble(job);
        let submit = |client: Client| async move { client.submit_job(task, request, options).await };
        let Some(submitted) = self.ask(|| format!("a job for task {task:?}"), submit).await else { return Ok(()) };
        let run = submitted.run;
        self.stand_ins.record(DefinitionEvent::Accepted { job: job.clone(), run });
        if !job.steers_its_run() && self.time.is_none() {
            return Ok(());
        }
        let state = self.finish(run, job, trouble).await?;
        if job.retry && state.is_some_and(|state| state != RunState::Succeeded) {
            // The retry stays on the job's path. On another, it would stop at work in doubt that it leaves out.
            let mut again = Job { fail: None, cancel: None, lose: None, ..job.clone() };
            again.withhold.retain(|label| Some(label) != job.fail.as_ref());
            let trouble = self.stand_ins.make_trouble(&again);
            let request = &RetryRequest::default();
            // Work in doubt that is `at_most_once` waits for a person.
            let retry = |client: Client| async move {
                unless("retry_refused", retry_keeping_results(client, run, request, Some(key)).await)
            };
            if let Some(retry) = self.ask(|| format!("the retry of run {run}"), retry).await.flatten() {
                self.finish(retry.run, &again, trouble).await?;
            }
        }
        Ok(())
    }

    /// Waits for the end of a run. It has the job's trouble until then, or until it is cancelled.
    async fn finish(&mut self, run: RunId, job: &Job, trouble: TroubleGuard<'_>) -> Result<Option<RunState>, Error> {
        let cancel_at = job.cancel.as_ref();
        let mut trouble = Some(trouble);
        loop {
            if let Some(_held) = trouble.take_if(|_| cancel_at.is_some_and(|label| self.stand_ins.has_begun(label))) {
                let cancel = |client: Client| async move { client.cancel_run(run).await };
                unless("run_not_found", unless("run_finished", self.nodes.call_with_retry(cancel).await))?;
            }
            let read = self.nodes.call_with_retry(|client| async move { client.get_run(run).await }).await;
            // Retention may have removed the run.
            let Some(view) = unless("run_not_found", read)? else { return Ok(None) };
            if view.state.is_finished() {
                let steps = if view.steps.is_some() { self.steps(run).await? } else { Vec::new() };
                let is_done = |step: &StepView| matches!(step.state, StepState::Succeeded | StepState::Skipped);
                let has_failed_finally = steps.iter().any(|step| step.finally && !is_done(step));
                let errors = self.stand_ins.setup.hidden_errors(view.task.as_deref().unwrap_or_default(), &steps, job);
                self.stand_ins.record(DefinitionEvent::Read {
                    run,
                    failed_undos: view.failed_undos,
                    errors,
                    has_failed_finally,
                });
                return Ok(Some(view.state));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Plays the people and systems that steps wait for, reads the runs that have ended, and skips waits, forever.
    async fn attend(mut self) -> Result<Infallible, Error> {
        let setup = self.stand_ins.setup.clone();
        let has_broadcast = setup.definitions.tasks.values().any(|spec| spec.broadcast.is_some());
        let margin = if has_broadcast { BROADCAST_MARGIN } else { SKIP_MARGIN };
        let mut sent = 0;
        let mut written_at = Instant::now();
        loop {
            if self.time.is_some() && written_at.elapsed() >= WRITE_INTERVAL {
                self.nodes.call_with_retry(|client| async move { client.create_namespace(NAMESPACE).await }).await?;
                written_at = Instant::now();
            }
            let index = self.time.as_ref().and_then(FastForward::log_index);
            let live = if setup.answers.is_empty() { Vec::new() } else { self.live_runs().await? };
            for run in live.into_iter().filter(|run| run.steps.is_some()) {
                for step in self.steps(run.id).await?.iter().filter(|step| step.state == StepState::Running) {
                    sent += 1;
                    self.answer(&run, step, sent).await?;
                }
            }
            for run in self.stand_ins.take_uninspected() {
                self.inspect(run).await?;
            }
            sleep(if index.is_some() { QUIET_TIME } else { POLL_INTERVAL }).await;
            if let Some(time) = &self.time {
                time.skip(index, margin, &self.stand_ins.recorder).await;
            }
        }
    }

    async fn inspect(&mut self, run: RunId) -> Result<(), Error> {
        let read = self.nodes.call_with_retry(|client| async move { client.get_run(run).await }).await;
        let Some(view) = unless("run_not_found", read)? else { return Ok(()) };
        let steps = if view.steps.is_some() { self.steps(run).await? } else { Vec::new() };
        let Some(task) = view.task else { return Ok(()) };
        let payload = view.payload.or_else(|| self.stand_ins.setup.definitions.tasks.get(&task)?.payload.clone());
        let ended = EndedRun { run, task, state: view.state, parent: view.workflow, payload, steps };
        self.stand_ins.record(DefinitionEvent::Inspected(Box::new(ended)));
        Ok(())
    }

    /// Sends what a running step waits for, unless a job withholds it, or holds the step in order to cancel it.
    async fn answer(&mut self, view: &RunView, step: &StepView, number: u64) -> Result<(), Error> {
        let setup = self.stand_ins.setup.clone();
        let run = view.id;
        let name = &step.step;
        let label = step_label(view.task.as_deref().unwrap_or_default(), name);
        let Some(answer) = setup.answers.get(&label) else { return Ok(()) };
        let trouble = self.stand_ins.begin(run, &[&label]);
        let output = &setup.outputs.get(&label).cloned();
        let fails = trouble.fails;
        let subject = &Json::from_value(&label.as_str().into());
        let send = |client: Client| async move {
            match answer {
                _ if trouble.is_held || trouble.is_withheld => Ok(()),
                Answer::Signal if fails => client.reject_step(run, name, stand_ins::FAILURE).await.map(drop),
                Answer::Signal => client.signal_step(run, name, output.clone()).await.map(drop),
                Answer::Event(kind) => {
                    let mut event = event(kind, format!("wait-{number}"), output.clone());
                    event.attributes.insert("subject".into(), subject.clone());
                    client.send_event(&event).await.map(drop)
                }
                Answer::Time => Ok(()),
            }
        };
        // The run or the step may have ended meanwhile.
        const TOO_LATE: [&str; 3] = ["run_finished", "run_not_found", "signal_refused"];
        match self.nodes.call_with_retry(send).await {
            Err(error) if error.code().is_some_and(|code| TOO_LATE.contains(&code)) => Ok(()),
            result => result,
        }
    }

    /// Waits for `stop`, pauses the tasks that fire by themselves, and waits for the runs to end.
    async fn drain(&mut self, stop: &AtomicBool) -> Result<(), Error> {
        while !stop.load(Ordering::Relaxed) {
            sleep(DRAIN_INTERVAL).await;
        }
        sleep(SETTLE_TIME).await;
        let last_end = Instant::now() + FastForward::LONGEST_RUN;
        let time = self.time.clone();
        // Each skip gives the runs more time.
        let is_over = |since: Instant| {
            let since = time.as_ref().and_then(FastForward::skipped_at).map_or(since, |at| at.max(since));
            Instant::now() >= last_end.min(since + DRAIN_TIME)
        };
        if let Some(time) = &time {
            let since = Instant::now();
            let until = time.now().saturating_add(time.span);
            time.allow_until(until);
            while time.now() < until && !is_over(since) {
                sleep(POLL_INTERVAL).await;
            }
            if time.now() < until {
                self.stand_ins.record(DefinitionEvent::CutShort { by: until.since(time.now()) });
            }
        }
        self.stand_ins.record(DefinitionEvent::Draining);
        let setup = self.stand_ins.setup.clone();
        for (name, spec) in &setup.definitions.tasks {
            if !spec.schedules.is_empty() && setup.definitions.states.get(name) != Some(&TaskStatus::Finished) {
                let pause = |client: Client| async move { client.pause_task(name, None).await };
                unless("task_not_found", unless("task_finished", self.nodes.call_with_retry(pause).await))?;
            }
        }
        time.iter().for_each(|time| time.allow_until(Timestamp::LAST));
        // The end of a run may start another one, so the namespace must be idle twice.
        let since = Instant::now();
        let mut was_idle = false;
        let live = loop {
            let live = self.live_runs().await?;
            let is_idle = live.is_empty() && !time.as_ref().is_some_and(FastForward::has_delayed_match);
            if std::mem::replace(&mut was_idle, is_idle) && is_idle || is_over(since) {
                break live;
            }
            sleep(DRAIN_INTERVAL).await;
        };
        if !live.is_empty() && time.as_ref().is_some_and(FastForward::waits_for_a_timer) {
            self.stand_ins.record(DefinitionEvent::NotSkipped);
        }
        for RunView { id: run, task, .. } in live {
            let why = self.nodes.call_with_retry(|client| async move { client.why(run).await }).await;
            let why = unless("run_not_found", why)?.map(|why| why.detail).unwrap_or_default();
            let may_wait = task.is_some_and(|task| setup.may_wait(&task));
            self.stand_ins.record(DefinitionEvent::Waiting { run, why, may_wait });
        }
        Ok(())
    }

    async fn steps(&mut self, run: RunId) -> Result<Vec<StepView>, Error> {
        let steps = self.nodes.call_with_retry(|client| async move { client.all_steps(run, None).await }).await;
        Ok(unless("run_not_found", steps)?.unwrap_or_default())
    }

    async fn live_runs(&mut self) -> Result<Vec<RunView>, Error> {
        let mut filter = RunFilter::default();
        let mut runs = Vec::new();
        filter.states = vec![RunState::Pending, RunState::Running, RunState::Retrying];
        loop {
            let query = &filter;
            let page = self.nodes.call_with_retry(|client| async move { client.find_runs(query).await }).await?;
            runs.extend(page.items);
            let Some(token) = page.next_page_token else { return Ok(runs) };
            filter.page_token = Some(token);
        }
    }
}
