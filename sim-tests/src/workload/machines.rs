//! The machine workload. In a namespace of its own, the agents of a small fleet start, sign off, die and are forgotten.
//! One client broadcasts to them. A further machine is mostly away from its schedule, and reports results after their
//! leases. At the end the client deletes the namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_client::{Client, Condition, Error};
use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, ClaimedAttempt, CompleteRequest, Holding, MachineReport, RunReport, RunView,
    WorkResult,
};
use campanile_model::{Millis, NodeId, QueueSettings, RunId, RunState, TaskSpec};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::nodes::{Nodes, RETRY_DELAY, unless};
use super::recorder::Recorder;
use crate::history::{Event, MachineEvent};

pub const NAMESPACE: &str = "machines";
/// The tasks. Each has a queue of its name.
const BROADCAST: &str = "all";
const SCHEDULE: &str = "tick";
const ONCE: &str = "once";
/// The machine of the last two.
const REMOTE: &str = "remote";
const FLEET_SIZE: usize = 3;

/// Runs until `stop` is set.
pub async fn run(nodes: Vec<String>, rng: SmallRng, recorder: Recorder, stop: Arc<AtomicBool>) {
    let nodes = Nodes::new(nodes, NAMESPACE);
    let driver = Driver { nodes, rng, recorder: recorder.clone(), fleet: BTreeMap::new(), processes: 0 };
    if let Err(error) = driver.run(&stop).await {
        let what = "the result of the machine workload".to_owned();
        let error = error.to_string();
        recorder.record(Event::ObservationFailed { node: NodeId(0), what, error });
    }
}

struct Driver {
    nodes: Nodes,
    rng: SmallRng,
    recorder: Recorder,
    /// Each machine, with the number of its process if one runs.
    fleet: BTreeMap<String, Option<u32>>,
    processes: u32,
}

impl Driver {
    async fn run(mut self, stop: &AtomicBool) -> Result<(), Error> {
        self.set_up().await?;
        while !stop.load(Ordering::Relaxed) {
            sleep(Duration::from_millis(self.rng.random_range(200..1500))).await;
            let result = match self.rng.random_range(0..8) {
                _ if self.fleet.len() < FLEET_SIZE => self.start_agent(format!("m{}", self.processes)).await,
                0..3 => self.change_fleet().await,
                3..6 => self.broadcast().await,
                6 => self.report_late().await,
                _ => {
                    let runs = self.work(REMOTE, SCHEDULE).await?.len();
                    self.recorder.record(Event::Machine(MachineEvent::Returned { runs }));
                    Ok(())
                }
            };
            // Retention may remove a run.
            unless("run_not_found", result)?;
        }
        let delete = |client: Client| async move { client.delete_namespace(NAMESPACE, true).await };
        unless("namespace_not_found", self.nodes.call_with_retry(delete).await).map(drop)
    }

    async fn set_up(&mut self) -> Result<(), Error> {
        self.nodes.call_with_retry(|client| async move { client.create_namespace(NAMESPACE).await }).await?;
        let absent = *["leave_out", "leave_out", "wait", "fail"].choose(&mut self.rng).expect("there are choices");
        self.put_task(BROADCAST, json!({"broadcast": {}, "absent_workers": absent, "start_by": "3s"})).await?;
        self.put_task(SCHEDULE, json!({"schedules": [{"every": "2s"}], "coalesce": true})).await?;
        self.put_task(ONCE, json!({"delivery": "at_most_once"})).await
    }

    async fn put_task(&mut self, name: &str, mut spec: Value) -> Result<(), Error> {
        let settings = &QueueSettings { lost_after: Some(Millis::from_secs(10)), ..QueueSettings::default() };
        self.nodes.call_with_retry(|client| async move { client.put_queue(name, settings).await }).await?;
        spec["target"] = json!({"queue": {"name": name}});
        spec["retry"] = json!({"max_attempts": 1});
        let spec: &TaskSpec = &serde_json::from_str(&spec.to_string()).expect("the definition is valid");
        let put = |client: Client| async move { client.put_task(name, spec, Condition::None).await };
        self.nodes.call_with_retry(put).await.map(drop)
    }

    async fn report(&mut self, name: &str, process: u32, signs_off: bool) -> Result<(), Error> {
        let mut report = MachineReport::default();
        report.instance = process.to_string();
        report.queues = vec![BROADCAST.into()];
        report.signs_off = signs_off;
        let report = &report;
        self.nodes.call_with_retry(|client| async move { client.report_machine(name, report).await }).await.map(drop)
    }

    async fn start_agent(&mut self, name: String) -> Result<(), Error> {
        self.processes += 1;
        self.report(&name, self.processes, false).await?;
        self.fleet.insert(name, Some(self.processes));
        Ok(())
    }

    async fn change_fleet(&mut self) -> Result<(), Error> {
        let name = &self.fleet.keys().choose(&mut self.rng).expect("there are machines").clone();
        match (self.fleet.insert(name.clone(), None).flatten(), self.rng.random_bool(0.7)) {
            (Some(process), true) => self.report(name, process, true).await,
            (Some(_), false) => Ok(()),
            (None, true) => self.start_agent(name.clone()).await,
            (None, false) => {
                self.fleet.remove(name);
                let forgotten =
                    self.nodes.call_with_retry(|client| async move { client.forget_worker(name).await }).await;
                // It may not count as lost yet.
                unless("invalid_field", unless("worker_not_found", forgotten)).map(drop)
            }
        }
    }

    async fn trigger(&mut self, task: &str) -> Result<RunId, Error> {
        Ok(self.nodes.call_with_retry(|client| async move { client.trigger_task(task, None).await }).await?.run)
    }

    async fn get(&mut self, run: RunId) -> Result<RunView, Error> {
        self.nodes.call_with_retry(|client| async move { client.get_run(run).await }).await
    }

    async fn claim(&mut self, worker: &str, queue: &str, max: u32) -> Result<Vec<ClaimedAttempt>, Error> {
        let claim = &ClaimRequest { max, lease: Millis::from_secs(3), ..ClaimRequest::new(worker, vec![queue.into()]) };
        Ok(self.nodes.call_with_retry(|client| async move { client.claim(claim).await }).await?.runs)
    }

    async fn complete(&mut self, worker: &str, claimed: &ClaimedAttempt, result: WorkResult) -> Result<(), Error> {
        let ClaimedAttempt { run, token, .. } = *claimed;
        let mut report = RunReport::new(run, token, result);
        report.outlasts = claimed.task == ONCE;
        let request = &CompleteRequest { worker: worker.to_owned(), runs: vec![report] };
        self.nodes.call_with_retry(|client| async move { client.complete(request).await }).await.map(drop)
    }

    /// Does all runs that wait for a worker, and returns them.
    async fn work(&mut self, worker: &str, queue: &str) -> Result<Vec<ClaimedAttempt>, Error> {
        let runs = self.claim(worker, queue, 10).await?;
        for claimed in &runs {
            self.complete(worker, claimed, WorkResult::Succeed).await?;
        }
        Ok(runs)
    }

    async fn broadcast(&mut self) -> Result<(), Error> {
        let run = self.trigger(BROADCAST).await?;
        let mut reached = BTreeSet::new();
        let ended = loop {
            for (name, _) in self.fleet.clone().into_iter().filter(|(_, process)| process.is_some()) {
                if self.work(&name, BROADCAST).await?.iter().any(|it| it.part.is_some_and(|part| part.of == run)) {
                    reached.insert(name);
                }
            }
            match self.get(run).await? {
                view if view.state.is_finished() => break view,
                _ => sleep(RETRY_DELAY).await,
            }
        };
        if ended.state == RunState::Succeeded {
            let fleet = self.fleet.keys().cloned().collect();
            let left_out = ended.left_out.into_iter().flat_map(|it| it.workers).map(|it| it.worker).collect();
            self.recorder.record(Event::Machine(MachineEvent::BroadcastSucceeded { run, fleet, reached, left_out }));
        }
        Ok(())
    }

    async fn report_late(&mut self) -> Result<(), Error> {
        self.trigger(ONCE).await?;
        let Some(claimed) = self.claim(REMOTE, ONCE, 1).await?.pop() else { return Ok(()) };
        let ClaimedAttempt { run, token, .. } = claimed;
        let runs = vec![BeatRun::new(run, token)];
        let beat = &BeatRequest { worker: REMOTE.into(), runs };
        let answer = self.nodes.call_with_retry(|client| async move { client.heartbeat(beat).await }).await?;
        if answer.runs.iter().any(|item| item.state != Holding::Ok) {
            return Ok(());
        }
        while !self.get(run).await?.state.is_finished() {
            sleep(RETRY_DELAY).await;
        }
        let has_succeeded = self.rng.random_bool(0.5);
        self.complete(REMOTE, &claimed, if has_succeeded { WorkResult::Succeed } else { WorkResult::Fail }).await?;
        let view = self.get(run).await?;
        let shown_as_made = (view.in_doubt == 0).then_some(view.settled_as_made);
        self.recorder.record(Event::Machine(MachineEvent::ReportedLate { run, has_succeeded, shown_as_made }));
        Ok(())
    }
}
