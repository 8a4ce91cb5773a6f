//! Blocks runs behind a `concurrency` limit, a `rate_limit` or both, each of which admits one run. It then raises or
//! removes the limits, together or one after the other, counts the admitted runs, and deletes the task once all are
//! admitted.
//!
//! Some limit keys are templates of the payload. A task update cannot find their wait queues, so the leader has to.
//!
//! Each round takes one step and does not retry, so faults can fall between any two steps.

use campanile_client::{Condition, DeleteTask, Error, RunsOnDelete, SubmitOptions};
use campanile_model::api::{BeatRequest, BeatRun, ClaimRequest, JobRequest};
use campanile_model::{Concurrency, Json, Labels, QueueTarget, RateLimit, Target, TaskSpec, limits};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::{Nodes, RETRY_DELAY, is_transient, queue_task};
use crate::history::{Event, WorkEvent};
use crate::workload::recorder::Recorder;

/// The number of runs triggered in each trial.
const RUNS_PER_TRIAL: u32 = 3;
/// The low rate admits one run in a whole simulation; the high rate admits all of them at once.
const LOW_RATE: &str = "1/h";
const HIGH_RATE: &str = "100/s";
const WORKER: &str = "gatekeeper";

pub(super) struct LimitRaiser {
    rng: SmallRng,
    /// How many trials have been started.
    trials_started: u32,
    trial: Option<Trial>,
}

/// One task whose limits block its runs and are then raised.
struct Trial {
    /// The name of the task and of its queue.
    name: String,
    /// The remaining updates of the task, in reverse order. After the final update, the limits admit every run.
    changes: Vec<TaskSpec>,
    /// The number of acknowledged triggers.
    runs: u64,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    Limited,
    /// The final update was sent, but its outcome is unknown.
    Raising,
    /// The limits were raised at this time, in microseconds.
    Raised(u64),
    /// All runs were admitted.
    Done,
}

impl LimitRaiser {
    pub fn new(rng: &mut SmallRng) -> Self {
        Self { rng: SmallRng::from_rng(rng), trials_started: 0, trial: None }
    }

    /// Advances the current trial by one step, and starts a new one if none is left.
    pub async fn step(&mut self, nodes: &mut Nodes, recorder: &Recorder) {
        self.advance(nodes, recorder).await;
        if self.trial.is_none() {
            self.trial = self.start_trial(nodes).await.ok();
        }
    }

    /// Advances the last trial until it is done or `until` passes, then deletes its task. Runs that are still blocked
    /// have already been recorded as such.
    pub async fn finish(&mut self, until: Instant, nodes: &mut Nodes, recorder: &Recorder) {
        while self.trial.is_some() && Instant::now() < until {
            self.advance(nodes, recorder).await;
            tokio::time::sleep(RETRY_DELAY).await;
        }
        if let Some(trial) = self.trial.take() {
            while trial.delete_task(nodes).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn advance(&mut self, nodes: &mut Nodes, recorder: &Recorder) {
        if let Some(trial) = &mut self.trial
            && trial.advance(nodes, recorder).await.is_ok_and(|is_gone| is_gone)
        {
            self.trial = None;
        }
    }

    async fn start_trial(&mut self, nodes: &mut Nodes) -> Result<Trial, Error> {
        self.trials_started += 1;
        let name = format!("gate-{}", self.trials_started);
        let (limited, changes) = versions(&name, &mut self.rng);
        let task = name.as_str();
        let limited = &limited;
        nodes.call_once(|client| async move { client.put_task(task, limited, Condition::Absent).await }).await?;
        let request = &JobRequest::new(Some(Json::from_value(&"north".into())));
        let mut runs = 0;
        for _ in 0..RUNS_PER_TRIAL {
            let triggered = nodes
                .call_once(|client| async move { client.submit_job(task, request, &SubmitOptions::default()).await })
                .await;
            runs += u64::from(triggered.is_ok());
        }
        if self.rng.random_bool(0.3) {
            // If this fails, the run simply keeps its permit.
            let _ = abandon(task, nodes).await;
        }
        Ok(Trial { name, changes, runs, stage: Stage::Limited })
    }
}

impl Trial {
    /// Takes the next step. Returns whether the trial is done and its task deleted.
    async fn advance(&mut self, nodes: &mut Nodes, recorder: &Recorder) -> Result<bool, Error> {
        match self.stage {
            Stage::Limited => {
                self.count_admitted(None, nodes, recorder).await?;
                self.apply_next_update(nodes, recorder).await?;
            }
            Stage::Raising => self.apply_next_update(nodes, recorder).await?,
            Stage::Raised(since) if self.count_admitted(Some(since), nodes, recorder).await? >= self.runs => {
                self.stage = Stage::Done;
            }
            Stage::Raised(_) | Stage::Done => {}
        }
        let is_over = matches!(self.stage, Stage::Done);
        if is_over {
            self.delete_task(nodes).await?;
        }
        Ok(is_over)
    }

    /// Records and returns how many runs the limits have admitted to the queue.
    async fn count_admitted(
        &self,
        raised_at: Option<u64>,
        nodes: &mut Nodes,
        recorder: &Recorder,
    ) -> Result<u64, Error> {
        let name = self.name.as_str();
        let sent_at = recorder.now();
        let queue = nodes.call_once(|client| async move { client.get_queue(name).await }).await?;
        let runs = self.runs;
        let admitted = queue.waiting + queue.leased;
        recorder.record(Event::Work(WorkEvent::AdmittedCount {
            task: name.to_owned(),
            runs,
            admitted,
            raised_at,
            sent_at,
        }));
        Ok(admitted)
    }

    async fn apply_next_update(&mut self, nodes: &mut Nodes, recorder: &Recorder) -> Result<(), Error> {
        let Some(next) = self.changes.pop() else { return Ok(()) };
        let task = self.name.as_str();
        let spec = &next;
        let is_final = self.changes.is_empty();
        // An unanswered put may apply at any time. The condition stops it from lowering raised limits or re-creating
        // the deleted task.
        let condition = if is_final { Condition::Present } else { Condition::Version(1) };
        let put = nodes.call_once(|client| async move { client.put_task(task, spec, condition).await }).await;
        match put {
            Ok(_) if is_final => self.stage = Stage::Raised(recorder.now()),
            Err(_) if is_final => {
                self.stage = Stage::Raising;
                self.changes = vec![next];
            }
            _ => {}
        }
        put.map(drop)
    }

    /// Deletes the task. Fails only if the task may still exist.
    async fn delete_task(&self, nodes: &mut Nodes) -> Result<(), Error> {
        let task = self.name.as_str();
        let options = DeleteTask { runs: RunsOnDelete::Cancel, version: None };
        match nodes.call_once(|client| async move { client.delete_task(task, options).await }).await {
            Err(error) if is_transient(&error) => Err(error),
            _ => Ok(()),
        }
    }
}

/// Generates the initial definition, whose limits block runs, and [`Trial::changes`].
fn versions(name: &str, rng: &mut SmallRng) -> (TaskSpec, Vec<TaskSpec>) {
    let key = if rng.random_bool(0.5) { name.to_owned() } else { format!("{name}-{{{{ payload }}}}") };
    let labels = if rng.random_bool(0.5) { worker_labels() } else { Labels::new() };
    let with = |limit: Option<u32>, rate: Option<&str>| TaskSpec {
        concurrency: limit.map(|limit| Concurrency { key: key.clone(), limit }),
        rate_limit: rate.map(|rate| RateLimit { key: key.clone(), rate: rate.parse().expect("a rate") }),
        target: Target::Queue(QueueTarget { labels: labels.clone(), ..QueueTarget::new(name) }),
        ..queue_task(Vec::new(), name, None)
    };
    let low_limit = Some(1);
    let low_rate = Some(LOW_RATE);
    let high_limit = rng.random_bool(0.5).then_some(RUNS_PER_TRIAL);
    let high_rate = rng.random_bool(0.5).then_some(HIGH_RATE);
    match rng.random_range(0..5) {
        0 => (with(low_limit, None), vec![with(high_limit, None)]),
        1 => (with(None, low_rate), vec![with(None, high_rate)]),
        2 => (with(low_limit, low_rate), vec![with(high_limit, high_rate)]),
        3 => (with(low_limit, low_rate), vec![with(high_limit, high_rate), with(high_limit, low_rate)]),
        _ => (with(low_limit, low_rate), vec![with(high_limit, high_rate), with(low_limit, high_rate)]),
    }
}

/// Returns the worker labels that some trials require.
fn worker_labels() -> Labels {
    [("badge".to_owned(), WORKER.to_owned())].into()
}

/// Claims and starts the admitted run, then lets its lease expire. The next attempt must pass the limits again.
async fn abandon(queue: &str, nodes: &mut Nodes) -> Result<(), Error> {
    let claim = &ClaimRequest {
        lease: limits::LEASE_MIN,
        labels: worker_labels(),
        ..ClaimRequest::new(WORKER, vec![queue.to_owned()])
    };
    let claimed = nodes.call_once(|client| async move { client.claim(claim).await }).await?;
    let begun = claimed.runs.iter().map(|claimed_run| BeatRun {
        run: claimed_run.run,
        token: claimed_run.token,
        progress: None,
        checkpoint: None,
        progress_data: None,
    });
    let heartbeat = &BeatRequest { worker: WORKER.into(), runs: begun.collect() };
    nodes.call_once(|client| async move { client.heartbeat(heartbeat).await }).await.map(drop)
}
