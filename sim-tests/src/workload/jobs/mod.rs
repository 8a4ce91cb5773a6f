//! The job workload. In a namespace of its own, one client submits jobs, alone and in batches, at once and with delays.
//! It reschedules, cancels, moves and retries some, and updates their tasks, which keep very few runs. Two workers do
//! the jobs, and one of the Rust SDK does short ones. At the end the client waits until none is live, lists the dead letters, and deletes the namespace.
//!
//! The history has only what the client and the workers saw, as [`JobEvent`]s.

mod sdk_worker;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Condition, Error, SubmitOptions};
use campanile_model::api::{JobLine, JobRequest, PutNamespace, RescheduleRequest, RunSelection, RunView};
use campanile_model::{Json, Millis, NodeId, QueueSettings, Quota, RunId, TaskSpec, TaskStatus, limits};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::sdk_worker::SHORT;
use self::worker::Worker;
use super::clients::MASTER_KEY;
use super::generate::QUEUE;
use super::nodes::{Nodes, RETRY_DELAY, is_transient, unless};
use super::recorder::Recorder;
use crate::history::{Event, Job, JobEvent};

pub const NAMESPACE: &str = "jobs";
/// Tasks whose jobs run in any order, in order for each key, and all in order.
const TASKS: [&str; 3] = ["plain", "ordered", "serial"];
const MAX_ATTEMPTS: u32 = 3;
const SDK_LEASE: Duration = Duration::from_secs(5);
/// A delay that outlasts the simulation and its clock faults.
const FAR: Millis = Millis::from_days(300);
/// The label of a run that has its job's number. The name of a one-time task ends in it.
const NUMBER_LABEL: &str = "job";

/// Runs until `stop` is set and all jobs have ended.
pub async fn run(
    addresses: Vec<String>,
    mut rng: SmallRng,
    payload_bytes: usize,
    confirm: bool,
    recorder: Recorder,
    stop: Arc<AtomicBool>,
) {
    let nodes = Nodes::new(addresses.clone(), NAMESPACE);
    let worker_rng = SmallRng::from_rng(&mut rng);
    let working = async {
        let remote = || Client::builder(addresses).namespace(NAMESPACE).token(MASTER_KEY)?.build();
        let client = super::in_process::client(NAMESPACE).map_or_else(remote, Ok)?;
        sdk_worker::run(client, SDK_LEASE, worker_rng, recorder.clone()).await
    };
    let driver = Driver {
        nodes,
        rng,
        payload_bytes,
        confirm,
        recorder: recorder.clone(),
        submitted: 0,
        far: Vec::new(),
        one_shots: Vec::new(),
        has_old_queue: false,
    };
    let result = tokio::select! {
        biased;
        result = driver.run(&stop) => result,
        result = working => result,
    };
    if let Err(error) = result {
        let what = "the result of the job workload".to_owned();
        let error = error.to_string();
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
    }
}

/// Returns the definition of a task, with these further fields.
fn task(name: &str, fields: Value) -> TaskSpec {
    let mut spec = json!({
        "target": {"queue": {"name": if name == SHORT { SHORT } else { QUEUE }}},
        "overlap": if name == "serial" { "buffer_all" } else { "allow" },
        "concurrency": (name == "ordered").then(|| json!({"key": "{{ payload.line }}", "limit": 1, "ordered": true})),
        "retry": {"max_attempts": MAX_ATTEMPTS, "initial": "100ms"},
        "retention": {"runs": 2, "age": "0s"},
    });
    fields.as_object().into_iter().flatten().for_each(|(field, value)| spec[field] = value.clone());
    serde_json::from_str(&spec.to_string()).expect("the definition is valid")
}

struct Driver {
    nodes: Nodes,
    rng: SmallRng,
    recorder: Recorder,
    payload_bytes: usize,
    /// Whether the workers claim with `confirm`.
    confirm: bool,
    submitted: u64,
    /// The jobs that are still delayed by [`FAR`].
    far: Vec<(u64, RunId)>,
    one_shots: Vec<String>,
    has_old_queue: bool,
}

impl Driver {
    async fn run(mut self, stop: &AtomicBool) -> Result<(), Error> {
        self.nodes.call_with_retry(|client| async move { client.create_namespace(NAMESPACE).await }).await?;
        self.start_workers().await?;
        self.set_up().await?;
        while !stop.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(self.rng.random_range(0..900))).await;
            self.act().await?;
        }
        self.finish().await
    }

    fn record(&self, event: JobEvent) {
        self.recorder.record(Event::Job(event));
    }

    async fn set_up(&mut self) -> Result<(), Error> {
        let quota = Some(Quota { dead_letters: self.rng.random_bool(0.5).then_some(3), ..Quota::default() });
        let put = &PutNamespace { quota, networks: None };
        self.nodes.call_with_retry(|client| async move { client.put_namespace(NAMESPACE, put).await }).await?;
        for name in TASKS.into_iter().chain([SHORT]) {
            self.put_task(name, json!({})).await?;
        }
        Ok(())
    }

    async fn start_workers(&mut self) -> Result<(), Error> {
        let retention = self.rng.random_bool(0.3).then_some(Millis::from_secs(10));
        let settings = &QueueSettings { retention, ..QueueSettings::default() };
        self.nodes.call_with_retry(|client| async move { client.put_queue(QUEUE, settings).await }).await?;
        for (name, unknown_task, unreadable) in [("old", Some("ordered"), 3), ("new", None, 3)] {
            let rng = SmallRng::from_rng(&mut self.rng);
            let recorder = self.recorder.clone();
            let worker = Worker { name, unknown_task, unreadable, confirm: self.confirm, rng, recorder };
            campanile_seam::spawn(worker.run(self.nodes.clone()));
        }
        Ok(())
    }

    async fn put_task(&mut self, name: &str, fields: Value) -> Result<(), Error> {
        let spec = &task(name, fields);
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        self.nodes.call_with_retry(put).await.map(drop)
    }

    /// Does one random thing.
    async fn act(&mut self) -> Result<(), Error> {
        let task = *TASKS.choose(&mut self.rng).expect("there are tasks");
        match self.rng.random_range(0..22) {
            0 => self.submit_to_old_queue(task).await,
            1 => self.submit_list_again().await,
            2..9 => self.submit(task, 1).await,
            9..12 => self.submit(task, 4).await,
            12..14 => self.put_task(task, json!({ "description": self.submitted.to_string() })).await,
            14..16 => self.create_one_shot().await,
            16 => {
                let mut selection = RunSelection::default();
                selection.all = true;
                selection.max = Some(2);
                let selection = &selection;
                let retried = self.nodes.call_once(|client| async move { client.retry_runs(selection).await }).await;
                retried.map(drop).or_else(|error| if is_transient(&error) { Ok(()) } else { Err(error) })
            }
            17 => self.cancel_far_job().await,
            18..20 => self.reschedule_far_job().await,
            _ => self.submit(SHORT, 16).await,
        }
    }

    fn next_job(&mut self, task: &str, is_delayed: bool) -> Job {
        self.submitted += 1;
        let line = match task {
            "ordered" => Some(format!("key-{}", self.rng.random_range(0..3))),
            "serial" => Some(task.to_owned()),
            _ => None,
        };
        let failures = *[0, 0, 0, 1, MAX_ATTEMPTS].choose(&mut self.rng).expect("there are choices");
        Job { number: self.submitted, line, is_delayed, failures }
    }

    /// Pads some payloads to the size that the world has.
    fn payload(&self, job: &Job) -> Option<Json> {
        if self.payload_bytes == 0 || !job.number.is_multiple_of(16) {
            return Json::of(job).ok();
        }
        let mut padded = json!(job);
        padded["padding"] = "".into();
        padded["padding"] = "x".repeat(self.payload_bytes.saturating_sub(padded.to_string().len())).into();
        Json::of(&padded).ok()
    }

    /// Submits jobs, and repeats each with its key until it is accepted.
    async fn submit(&mut self, task: &str, count: usize) -> Result<(), Error> {
        let mut waiting = Vec::new();
        for _ in 0..count {
            let near = Some(Millis(self.rng.random_range(1..6000)));
            let delay = *[None, None, None, near, near, Some(FAR)].choose(&mut self.rng).expect("there are choices");
            let job = self.next_job(task, delay.is_some());
            let mut request = self.request(&job);
            request.delay = delay;
            request.key = Some(job.number.to_string());
            request.priority = self.rng.random_bool(0.2).then_some(5);
            waiting.push((job.number, request));
        }
        while !waiting.is_empty() {
            let requests: Vec<JobRequest> = waiting.iter().map(|(_, request)| request.clone()).collect();
            let runs = self.nodes.call_with_retry(|client| send(client, task, &requests)).await?;
            for ((job, request), run) in std::mem::take(&mut waiting).into_iter().zip(runs) {
                let Some(run) = run else {
                    waiting.push((job, request));
                    // A job that is stranded in the old queue may have filled the task's buffer.
                    if self.has_old_queue {
                        self.move_back(task).await?;
                    }
                    self.nodes.rotate();
                    sleep(RETRY_DELAY).await;
                    continue;
                };
                self.record(JobEvent::Accepted { job, run: Some(run) });
                self.far.extend((request.delay == Some(FAR)).then_some((job, run)));
            }
        }
        Ok(())
    }

    /// Submits jobs while their task has a queue without workers, and then moves them.
    async fn submit_to_old_queue(&mut self, task: &str) -> Result<(), Error> {
        self.has_old_queue = true;
        self.put_task(task, json!({"target": {"queue": {"name": "old"}}})).await?;
        self.submit(task, 2).await?;
        self.move_back(task).await
    }

    async fn move_back(&mut self, task: &str) -> Result<(), Error> {
        let stored = self.nodes.call_with_retry(|client| async move { client.get_task(task).await }).await?;
        if json!(stored)["target"]["queue"]["name"] == "old" {
            self.put_task(task, json!({})).await?;
        }
        let mut selection = RunSelection::default();
        selection.task = Some(task.to_owned());
        loop {
            let asked = &selection;
            let page = self.nodes.call_with_retry(|client| async move { client.move_runs(asked).await }).await?;
            selection.page_token = page.next_page_token;
            if selection.page_token.is_none() {
                return Ok(());
            }
        }
    }

    /// Submits a list under one key, and then the same list with another job in front.
    async fn submit_list_again(&mut self) -> Result<(), Error> {
        let jobs = [(); 3].map(|()| self.next_job(TASKS[0], false));
        let mut options = SubmitOptions::default();
        options.idempotency_key = Some(format!("list-{}", self.submitted));
        options.idempotency_ttl = Some(limits::IDEMPOTENCY_TTL_MAX);
        let options = &options;
        for jobs in [&jobs[1..], &jobs[..]] {
            let requests: &Vec<_> = &jobs.iter().map(|job| self.request(job)).collect();
            let submit = |client: Client| async move { client.submit_jobs(TASKS[0], requests, options).await };
            for (job, line) in jobs.iter().zip(self.nodes.call_with_retry(submit).await?) {
                if let JobLine::Accepted { job: started, .. } = line {
                    self.record(JobEvent::Accepted { job: job.number, run: Some(started.run) });
                }
            }
        }
        Ok(())
    }

    fn request(&self, job: &Job) -> JobRequest {
        let mut request = JobRequest::new(self.payload(job));
        request.labels.insert(NUMBER_LABEL.to_owned(), job.number.to_string());
        request
    }

    /// Creates a one-time task that any outage makes miss its time.
    async fn create_one_shot(&mut self) -> Result<(), Error> {
        let job = self.next_job("", false);
        let name = format!("{NUMBER_LABEL}-{}", job.number);
        let catch_up = json!({ "window": "0s", "grace": "1s" });
        self.put_task(&name, json!({ "schedules": [{ "delay": "3s" }], "catch_up": catch_up, "payload": job })).await?;
        self.record(JobEvent::Accepted { job: job.number, run: None });
        self.one_shots.push(name);
        Ok(())
    }

    async fn cancel_far_job(&mut self) -> Result<(), Error> {
        let Some((job, _)) = self.far.pop() else { return Ok(()) };
        self.record(JobEvent::CancelRequested { job });
        let mut selection = RunSelection::default();
        selection.run_labels.insert(NUMBER_LABEL.to_owned(), job.to_string());
        loop {
            let request = &selection;
            let page = self.nodes.call_with_retry(|client| async move { client.cancel_runs(request).await }).await?;
            // A job that could not be cancelled is selected again.
            if page.runs.iter().all(|run| run.code.is_none()) {
                let Some(token) = page.next_page_token else { return Ok(()) };
                selection.page_token = Some(token);
            }
        }
    }

    async fn reschedule_far_job(&mut self) -> Result<(), Error> {
        let Some((_, run)) = self.far.pop() else { return Ok(()) };
        let request = &RescheduleRequest::new(Some(Millis(self.rng.random_range(0..2000))), None);
        match self.nodes.call_with_retry(|client| async move { client.reschedule_run(run, request).await }).await {
            // An earlier try has taken effect.
            Err(error) if matches!(error.code(), Some("run_live" | "run_finished" | "run_not_found")) => Ok(()),
            result => result.map(drop),
        }
    }

    async fn finish(mut self) -> Result<(), Error> {
        for name in &std::mem::take(&mut self.one_shots) {
            let read = |client: Client| async move { client.get_task(name).await };
            while unless("task_not_found", self.nodes.call_with_retry(read).await)?
                .is_some_and(|task| task.state != TaskStatus::Finished)
            {
                sleep(RETRY_DELAY).await;
            }
        }
        let read_counts = |client: Client| async move { client.get_namespace(NAMESPACE).await };
        loop {
            let counts = self.nodes.call_with_retry(read_counts).await?;
            if (counts.live_runs, counts.delayed_runs) == (0, self.far.len() as u64) {
                break;
            }
            // A write that had timed out may have taken effect after a move.
            if self.has_old_queue {
                for task in TASKS {
                    self.move_back(task).await?;
                }
            }
            sleep(RETRY_DELAY).await;
        }
        // Deleting the namespace cancels them.
        self.far.iter().for_each(|(job, _)| self.record(JobEvent::CancelRequested { job: *job }));
        let mut failed = self.dead_letters(QUEUE).await?;
        failed.extend(self.dead_letters(SHORT).await?);
        let counts = self.nodes.call_with_retry(read_counts).await?;
        let evicted = counts.dead_letters_evicted;
        let expired = counts.dead_letters_expired;
        self.record(JobEvent::Drained { failed, evicted, expired });
        let delete = |client: Client| async move { client.delete_namespace(NAMESPACE, true).await };
        unless("namespace_not_found", self.nodes.call_with_retry(delete).await).map(drop)
    }

    /// Returns the numbers of the jobs that are listed as dead letters.
    async fn dead_letters(&mut self, queue: &str) -> Result<Vec<u64>, Error> {
        let number = |run: &RunView| {
            let of_task = || run.task.as_deref()?.rsplit('-').next();
            run.labels.get(NUMBER_LABEL).map(String::as_str).or_else(of_task)?.parse::<u64>().ok()
        };
        let mut numbers = Vec::new();
        let mut page_token = None::<String>;
        loop {
            let token = page_token.as_deref();
            let page = self.nodes.call_with_retry(|client| async move { client.list_dead(queue, None, token).await });
            let page = page.await?;
            numbers.extend(page.items.iter().filter_map(number));
            page_token = page.next_page_token;
            if page_token.is_none() {
                return Ok(numbers);
            }
        }
    }
}

/// Sends one job or a batch, and returns the run of each job that was accepted.
async fn send(client: Client, task: &str, requests: &[JobRequest]) -> Result<Vec<Option<RunId>>, Error> {
    let mut options = SubmitOptions::default();
    options.idempotency_ttl = Some(limits::IDEMPOTENCY_TTL_MAX);
    if let [request] = requests {
        options.wait = request.priority.map(|_| Millis(500));
        return Ok(vec![Some(client.submit_job(task, request, &options).await?.run)]);
    }
    let run_of = |line| if let JobLine::Accepted { job, .. } = line { Some(job.run) } else { None };
    Ok(client.submit_jobs(task, requests, &options).await?.into_iter().map(run_of).collect())
}
