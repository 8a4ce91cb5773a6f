//! The gatekeeper: he has runs stand in line at a gate that lets one through, by a `concurrency`, a `rate_limit` or both, and then
//! opens it: each limit is raised or taken away, together or one after the other. Some keys are made of the payload: then no
//! change of the task finds the line, and the leader has to. He counts who is through, and takes the gate down when all are.
//!
//! He asks each thing once, and goes on at his next visit: so faults come between any two steps.

use campanile_client::{Condition, DeleteTask, Error, RunsOnDelete};
use campanile_model::api::{BeatRequest, BeatRun, ClaimRequest, TriggerRequest};
use campanile_model::{Concurrency, Json, Labels, QueueTarget, RateLimit, Target, TaskSpec, limits};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::{Nodes, RETRY_DELAY, is_transient, queue_task};
use crate::history::{Event, WorkEvent};
use crate::workload::recorder::Recorder;

/// So many come to a gate.
const RUNS_PER_TRIAL: u32 = 3;
/// One goes for as long as a simulation lasts, and then all in a moment.
const LOW_RATE: &str = "1/h";
const HIGH_RATE: &str = "100/s";
const WORKER: &str = "gatekeeper";

pub(super) struct LimitRaiser {
    rng: SmallRng,
    /// How many he has put up.
    trials_started: u32,
    trial: Option<Trial>,
}

struct Trial {
    /// Of its task, and of the queue behind it.
    name: String,
    /// The versions that the task has yet to get, the next one last. With the last of them the gate is open.
    changes: Vec<TaskSpec>,
    /// Runs that are sure to have come.
    runs: u64,
    stage: Stage,
}

#[derive(Clone, Copy)]
enum Stage {
    Limited,
    /// Nobody has said yet whether it is open.
    Raising,
    /// Since then, in microseconds.
    Raised(u64),
    /// All are through.
    Done,
}

impl LimitRaiser {
    pub fn new(rng: &mut SmallRng) -> Self {
        Self { rng: SmallRng::from_rng(rng), trials_started: 0, trial: None }
    }

    /// Looks in between two orders.
    pub async fn step(&mut self, nodes: &mut Nodes, recorder: &Recorder) {
        self.advance(nodes, recorder).await;
        if self.trial.is_none() {
            self.trial = self.start_trial(nodes).await.ok();
        }
    }

    /// Sees the last gate through. Who is not through by then has been counted so, and goes with the gate.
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
        let (task, limited) = (name.as_str(), &limited);
        nodes.call_once(|client| async move { client.put_task(task, limited, Condition::Absent).await }).await?;
        let (request, mut runs) = (&TriggerRequest { payload: Some(Json::from_value(&"north".into())) }, 0);
        for _ in 0..RUNS_PER_TRIAL {
            let triggered =
                nodes.call_once(|client| async move { client.trigger_task_with(task, request, None).await }).await;
            runs += u64::from(triggered.is_ok());
        }
        if self.rng.random_bool(0.3) {
            // Else it has its attempt still.
            let _ = abandon(task, nodes).await;
        }
        Ok(Trial { name, changes, runs, stage: Stage::Limited })
    }
}

impl Trial {
    /// Takes the next step, and answers whether the gate is gone.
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

    /// How many are through.
    async fn count_admitted(
        &self,
        raised_at: Option<u64>,
        nodes: &mut Nodes,
        recorder: &Recorder,
    ) -> Result<u64, Error> {
        let (name, sent_at) = (self.name.as_str(), recorder.now());
        let queue = nodes.call_once(|client| async move { client.get_queue(name).await }).await?;
        let (runs, admitted) = (self.runs, queue.waiting + queue.leased);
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
        let (task, spec, is_final) = (self.name.as_str(), &next, self.changes.is_empty());
        // What is not answered may come at any time: it must not shut what is open, nor put up what is down.
        let condition = if is_final { Condition::Present } else { Condition::Version(1) };
        let put = nodes.call_once(|client| async move { client.put_task(task, spec, condition).await }).await;
        match put {
            Ok(_) if is_final => self.stage = Stage::Raised(recorder.now()),
            Err(_) if is_final => (self.stage, self.changes) = (Stage::Raising, vec![next]),
            _ => {}
        }
        put.map(drop)
    }

    /// Fails only if it may be there still.
    async fn delete_task(&self, nodes: &mut Nodes) -> Result<(), Error> {
        let (task, options) = (self.name.as_str(), DeleteTask { runs: RunsOnDelete::Cancel, version: None });
        match nodes.call_once(|client| async move { client.delete_task(task, options).await }).await {
            Err(error) if is_transient(&error) => Err(error),
            _ => Ok(()),
        }
    }
}

/// A gate that is shut, and [`Trial::changes`].
fn versions(name: &str, rng: &mut SmallRng) -> (TaskSpec, Vec<TaskSpec>) {
    let key = if rng.random_bool(0.5) { name.to_owned() } else { format!("{name}-{{{{ payload }}}}") };
    let labels = if rng.random_bool(0.5) { worker_labels() } else { Labels::new() };
    let with = |limit: Option<u32>, rate: Option<&str>| TaskSpec {
        concurrency: limit.map(|limit| Concurrency { key: key.clone(), limit }),
        rate_limit: rate.map(|rate| RateLimit { key: key.clone(), rate: rate.parse().expect("a rate") }),
        target: Target::Queue(QueueTarget { labels: labels.clone(), ..QueueTarget::new(name) }),
        ..queue_task(Vec::new(), name, None)
    };
    let (low_limit, low_rate) = (Some(1), Some(LOW_RATE));
    let (high_limit, high_rate) =
        (rng.random_bool(0.5).then_some(RUNS_PER_TRIAL), rng.random_bool(0.5).then_some(HIGH_RATE));
    match rng.random_range(0..5) {
        0 => (with(low_limit, None), vec![with(high_limit, None)]),
        1 => (with(None, low_rate), vec![with(None, high_rate)]),
        2 => (with(low_limit, low_rate), vec![with(high_limit, high_rate)]),
        3 => (with(low_limit, low_rate), vec![with(high_limit, high_rate), with(high_limit, low_rate)]),
        _ => (with(low_limit, low_rate), vec![with(high_limit, high_rate), with(low_limit, high_rate)]),
    }
}

/// Behind some gates the runs are only for workers who have it.
fn worker_labels() -> Labels {
    [("badge".to_owned(), WORKER.to_owned())].into()
}

/// Begins with the one that is through, and is heard no more: its next attempt has to come through the gate anew.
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
    });
    let heartbeat = &BeatRequest { worker: WORKER.into(), runs: begun.collect() };
    nodes.call_once(|client| async move { client.beat(heartbeat).await }).await.map(drop)
}
