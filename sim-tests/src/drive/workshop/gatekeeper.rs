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

use super::{Nodes, PAUSE, is_passing, spec};
use crate::drive::recorder::Recorder;
use crate::history::{Event, Work};

/// So many come to a gate.
const COMERS: u32 = 3;
/// One goes for as long as a simulation lasts, and then all in a moment.
const SELDOM: &str = "1/h";
const OFTEN: &str = "100/s";
const WORKER: &str = "gatekeeper";

pub(super) struct Gatekeeper {
    rng: SmallRng,
    /// How many he has put up.
    built: u32,
    gate: Option<Gate>,
}

struct Gate {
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
    Shut,
    /// Nobody has said yet whether it is open.
    Opening,
    /// Since then, in microseconds.
    Open(u64),
    /// All are through.
    Over,
}

impl Gatekeeper {
    pub fn new(rng: &mut SmallRng) -> Self {
        Self { rng: SmallRng::from_rng(rng), built: 0, gate: None }
    }

    /// Looks in between two orders.
    pub async fn look_in(&mut self, nodes: &mut Nodes, recorder: &Recorder) {
        self.go_on(nodes, recorder).await;
        if self.gate.is_none() {
            self.gate = self.build(nodes).await.ok();
        }
    }

    /// Sees the last gate through. Who is not through by then has been counted so, and goes with the gate.
    pub async fn leave(&mut self, until: Instant, nodes: &mut Nodes, recorder: &Recorder) {
        while self.gate.is_some() && Instant::now() < until {
            self.go_on(nodes, recorder).await;
            tokio::time::sleep(PAUSE).await;
        }
        if let Some(gate) = self.gate.take() {
            while gate.take_down(nodes).await.is_err() {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn go_on(&mut self, nodes: &mut Nodes, recorder: &Recorder) {
        if let Some(gate) = &mut self.gate
            && gate.go_on(nodes, recorder).await.is_ok_and(|is_gone| is_gone)
        {
            self.gate = None;
        }
    }

    async fn build(&mut self, nodes: &mut Nodes) -> Result<Gate, Error> {
        self.built += 1;
        let name = format!("gate-{}", self.built);
        let (shut, changes) = versions(&name, &mut self.rng);
        let (task, shut) = (name.as_str(), &shut);
        nodes.ask(|client| async move { client.put_task(task, shut, Condition::Absent).await }).await?;
        let (request, mut runs) = (&TriggerRequest { payload: Some(Json::from_value(&"north".into())) }, 0);
        for _ in 0..COMERS {
            let came = nodes.ask(|client| async move { client.trigger_task_with(task, request, None).await }).await;
            runs += u64::from(came.is_ok());
        }
        if self.rng.random_bool(0.3) {
            // Else it has its attempt still.
            let _ = abandon(task, nodes).await;
        }
        Ok(Gate { name, changes, runs, stage: Stage::Shut })
    }
}

impl Gate {
    /// Takes the next step, and answers whether the gate is gone.
    async fn go_on(&mut self, nodes: &mut Nodes, recorder: &Recorder) -> Result<bool, Error> {
        match self.stage {
            Stage::Shut => {
                self.count(None, nodes, recorder).await?;
                self.change(nodes, recorder).await?;
            }
            Stage::Opening => self.change(nodes, recorder).await?,
            Stage::Open(since) if self.count(Some(since), nodes, recorder).await? >= self.runs => {
                self.stage = Stage::Over;
            }
            Stage::Open(_) | Stage::Over => {}
        }
        let is_over = matches!(self.stage, Stage::Over);
        if is_over {
            self.take_down(nodes).await?;
        }
        Ok(is_over)
    }

    /// How many are through.
    async fn count(&self, open_since: Option<u64>, nodes: &mut Nodes, recorder: &Recorder) -> Result<u64, Error> {
        let (gate, asked) = (self.name.as_str(), recorder.now());
        let queue = nodes.ask(|client| async move { client.get_queue(gate).await }).await?;
        let (runs, through) = (self.runs, queue.waiting + queue.leased);
        recorder.record(Event::Work(Work::Counted { gate: gate.to_owned(), runs, through, open_since, asked }));
        Ok(through)
    }

    async fn change(&mut self, nodes: &mut Nodes, recorder: &Recorder) -> Result<(), Error> {
        let Some(next) = self.changes.pop() else { return Ok(()) };
        let (task, spec, opens) = (self.name.as_str(), &next, self.changes.is_empty());
        // What is not answered may come at any time: it must not shut what is open, nor put up what is down.
        let condition = if opens { Condition::Present } else { Condition::Version(1) };
        let put = nodes.ask(|client| async move { client.put_task(task, spec, condition).await }).await;
        match put {
            Ok(_) if opens => self.stage = Stage::Open(recorder.now()),
            Err(_) if opens => (self.stage, self.changes) = (Stage::Opening, vec![next]),
            _ => {}
        }
        put.map(drop)
    }

    /// Fails only if it may be there still.
    async fn take_down(&self, nodes: &mut Nodes) -> Result<(), Error> {
        let (task, how) = (self.name.as_str(), DeleteTask { runs: RunsOnDelete::Cancel, version: None });
        match nodes.ask(|client| async move { client.delete_task(task, how).await }).await {
            Err(error) if is_passing(&error) => Err(error),
            _ => Ok(()),
        }
    }
}

/// A gate that is shut, and [`Gate::changes`].
fn versions(name: &str, rng: &mut SmallRng) -> (TaskSpec, Vec<TaskSpec>) {
    let key = if rng.random_bool(0.5) { name.to_owned() } else { format!("{name}-{{{{ payload }}}}") };
    let labels = if rng.random_bool(0.5) { badge() } else { Labels::new() };
    let with = |limit: Option<u32>, rate: Option<&str>| TaskSpec {
        concurrency: limit.map(|limit| Concurrency { key: key.clone(), limit }),
        rate_limit: rate.map(|rate| RateLimit { key: key.clone(), rate: rate.parse().expect("a rate") }),
        target: Target::Queue(QueueTarget { labels: labels.clone(), ..QueueTarget::new(name) }),
        ..spec(Vec::new(), name, None)
    };
    let (narrow, seldom) = (Some(1), Some(SELDOM));
    let (wide, often) = (rng.random_bool(0.5).then_some(COMERS), rng.random_bool(0.5).then_some(OFTEN));
    match rng.random_range(0..5) {
        0 => (with(narrow, None), vec![with(wide, None)]),
        1 => (with(None, seldom), vec![with(None, often)]),
        2 => (with(narrow, seldom), vec![with(wide, often)]),
        3 => (with(narrow, seldom), vec![with(wide, often), with(wide, seldom)]),
        _ => (with(narrow, seldom), vec![with(wide, often), with(narrow, often)]),
    }
}

/// Behind some gates the runs are only for workers who have it.
fn badge() -> Labels {
    [("badge".to_owned(), WORKER.to_owned())].into()
}

/// Begins with the one that is through, and is heard no more: its next attempt has to come through the gate anew.
async fn abandon(queue: &str, nodes: &mut Nodes) -> Result<(), Error> {
    let claim = &ClaimRequest {
        lease: limits::LEASE_MIN,
        labels: badge(),
        ..ClaimRequest::new(WORKER, vec![queue.to_owned()])
    };
    let claimed = nodes.ask(|client| async move { client.claim(claim).await }).await?;
    let begun =
        claimed.runs.iter().map(|it| BeatRun { run: it.run, token: it.token, progress: None, checkpoint: None });
    let beat = &BeatRequest { worker: WORKER.into(), runs: begun.collect() };
    nodes.ask(|client| async move { client.beat(beat).await }).await.map(drop)
}
