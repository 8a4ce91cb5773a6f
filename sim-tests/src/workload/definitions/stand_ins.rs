//! The worker and the webhook receiver of a scenario's definitions. They do every run at once and return its sample
//! output, unless a job makes them fail it, hold it or lose its result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use campanile_client::Client;
use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, ClaimedAttempt, CompleteRequest, Holding, RetryAsked, RunReport, WorkResult,
};
use campanile_model::{Json, Labels, Millis, RunId, TaskId};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use tokio::time::{Instant, sleep};

use super::setup::{Setup, TOKEN_PATH};
use crate::history::{DefinitionEvent, Event};
use crate::scenario::jobs::{Job, step_label};
use crate::workload::nodes::{Nodes, RETRY_DELAY};
use crate::workload::receiver::Receiver;
use crate::workload::receiver_responses::Reaction;
use crate::workload::recorder::Recorder;

/// The error of an attempt that a job makes fail.
pub const FAILURE: &str = "the simulator made this fail";
/// How long an attempt takes: long enough for a fault to interrupt it.
const WORK_TIME: Duration = Duration::from_millis(40);
/// How long an attempt takes whose run is to be cancelled.
const HOLD_TIME: Duration = Duration::from_secs(3);
const LEASE: Millis = Millis::from_secs(8);
const CLAIM_WAIT: Millis = Millis::from_secs(2);
const RUNS_PER_CLAIM: u32 = 64;
const QUEUES_PER_CLAIM: usize = 8;
/// How many runs of each task are read after their end.
const INSPECTED_RUNS: usize = 20;

/// Clones share their state.
#[derive(Clone)]
pub struct StandIns {
    pub(super) setup: Arc<Setup>,
    pub(super) recorder: Recorder,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    arrivals: u64,
    /// The jobs whose runs have not ended.
    jobs: Vec<Job>,
    /// The tasks and steps that have begun while a job waited for them.
    begun: BTreeSet<String>,
    /// The label of each step's run that goes to a broker, whose messages do not name their step.
    step_runs: BTreeMap<RunId, String>,
    /// The tasks and steps whose result a job has had lost.
    lost: BTreeSet<String>,
    /// How many runs of each task have ended, and the runs that are still to be read.
    ends: BTreeMap<TaskId, usize>,
    uninspected: Vec<RunId>,
}

/// What the jobs want of a task or step.
#[derive(Clone, Copy, Default)]
pub struct Trouble {
    pub fails: bool,
    pub is_held: bool,
    pub is_withheld: bool,
}

/// Ends a job's trouble when it is dropped.
pub struct TroubleGuard<'j>(StandIns, &'j Job);

impl Drop for TroubleGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.jobs.retain(|job| job != self.1);
        state.begun.retain(|label| Some(label) != self.1.cancel.as_ref());
        state.lost.retain(|label| Some(label) != self.1.lose.as_ref());
    }
}

/// An attempt that has arrived.
pub(super) struct Attempt {
    arrival: u64,
    pub takes: Duration,
    pub fails: bool,
    /// The work is done, and the cluster hears nothing of it.
    pub is_lost: bool,
    pub output: Option<Json>,
}

/// The step that a run belongs to, and whether the run is its undo.
type StepOf = Option<(String, bool)>;

impl StandIns {
    pub fn new(setup: Setup, recorder: Recorder) -> Self {
        Self { setup: Arc::new(setup), recorder, state: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record(&self, event: DefinitionEvent) {
        self.recorder.record(Event::Definition(event));
    }

    pub(super) fn make_trouble<'j>(&self, job: &'j Job) -> TroubleGuard<'j> {
        self.state().jobs.push(job.clone());
        TroubleGuard(self.clone(), job)
    }

    /// Notes that a task or step with these labels has begun.
    pub(super) fn begin(&self, run: RunId, labels: &[&str]) -> Trouble {
        let State { jobs, begun, .. } = &mut *self.state();
        let mut trouble = Trouble::default();
        let is_named = |label: &&String| labels.contains(&label.as_str());
        for job in jobs {
            let held = job.cancel.as_ref().filter(is_named);
            let failed = job.fail.as_ref().filter(is_named);
            failed
                .or(held)
                .into_iter()
                .for_each(|label| self.record(DefinitionEvent::Stopped { label: label.clone(), run }));
            trouble.fails |= failed.is_some();
            trouble.is_held |= held.is_some();
            trouble.is_withheld |= job.withhold.iter().any(|label| is_named(&label));
            begun.extend(held.cloned());
        }
        trouble
    }

    pub(super) fn has_begun(&self, label: &str) -> bool {
        self.state().begun.contains(label)
    }

    pub fn note_end(&self, task: TaskId, run: RunId) {
        let State { ends, uninspected, .. } = &mut *self.state();
        let count = ends.entry(task).or_default();
        *count += 1;
        uninspected.extend((*count <= INSPECTED_RUNS).then_some(run));
    }

    pub(super) fn take_uninspected(&self) -> Vec<RunId> {
        std::mem::take(&mut self.state().uninspected)
    }

    /// Returns whether a job wants the result of this attempt lost.
    fn loses(&self, task: &str, step: &StepOf) -> bool {
        let State { jobs, lost, .. } = &mut *self.state();
        let (own, is_undo) = step.as_ref().map_or((task, false), |(label, is_undo)| (label.as_str(), *is_undo));
        let mut labels = jobs.iter().filter(|job| job.stops_at().is_some() == is_undo).flat_map(|job| &job.lose);
        labels.any(|label| (label == own || label == task) && lost.insert(label.clone()))
    }

    /// Notes the step of a run that publishes a message.
    pub fn note_step(&self, run: RunId, label: String) {
        self.state().step_runs.insert(run, label);
    }

    pub(super) fn step_of(&self, run: RunId) -> StepOf {
        self.state().step_runs.get(&run).map(|label| (label.clone(), false))
    }

    /// Records that an attempt has arrived, and decides what it does.
    pub(super) fn arrive(&self, run: RunId, key: String, task: &str, step: StepOf) -> Attempt {
        let arrival = {
            let mut state = self.state();
            state.arrivals += 1;
            state.arrivals
        };
        self.record(DefinitionEvent::Arrived { arrival, run, key });
        let labels: Vec<&str> = match &step {
            Some((_, true)) => Vec::new(),
            Some((label, false)) => vec![label, task],
            None => vec![task],
        };
        let Trouble { fails, is_held, is_withheld } = self.begin(run, &labels);
        let is_lost = self.loses(task, &step);
        let output = labels.iter().find_map(|label| self.setup.outputs.get(*label)).cloned();
        Attempt {
            arrival,
            takes: if is_held { HOLD_TIME } else { WORK_TIME },
            fails: fails || is_withheld,
            is_lost,
            output,
        }
    }

    pub(super) fn answer(&self, attempt: &Attempt, is_done: bool) {
        self.record(DefinitionEvent::Answered { arrival: attempt.arrival, is_done });
    }

    /// Starts a worker that claims and executes runs forever.
    pub(super) fn start_worker(&self, nodes: &Nodes, number: usize, labels: &Labels, queues: &BTreeSet<String>) {
        for (part, queues) in Vec::from_iter(queues.clone()).chunks(QUEUES_PER_CLAIM).enumerate() {
            let new = ClaimRequest::new(format!("stand-in-{number}-{part}"), queues.to_vec());
            let max = RUNS_PER_CLAIM;
            let labels = labels.clone();
            let request = ClaimRequest { max, wait: CLAIM_WAIT, lease: LEASE, labels, ..new };
            campanile_seam::spawn(self.clone().work(nodes.clone(), request));
        }
    }

    async fn work(self, mut nodes: Nodes, base: ClaimRequest) {
        for number in 0..u64::MAX {
            let request = &ClaimRequest { claim_id: Some(number.to_string()), ..base.clone() };
            match nodes.call_with_retry(|client| async move { client.claim(request).await }).await {
                Ok(claimed) => {
                    for run in claimed.runs {
                        campanile_seam::spawn(self.clone().execute(nodes.clone(), base.worker.clone(), run));
                    }
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Executes one attempt. As a real worker must, it starts only after its first heartbeat is accepted.
    async fn execute(self, mut nodes: Nodes, worker: String, claimed: ClaimedAttempt) {
        let ClaimedAttempt { run, token, task, occurrence, workflow, .. } = claimed;
        let runs = vec![BeatRun::new(run, token)];
        let heartbeat = &BeatRequest { worker: worker.clone(), runs };
        if !holds_lease(&mut nodes, heartbeat).await {
            return;
        }
        let step = workflow.map(|step| (step_label(&step.task, &step.step), step.undo));
        let attempt = self.arrive(run, occurrence.to_string(), &task, step);
        let end = Instant::now() + attempt.takes;
        let mut is_done = !attempt.fails;
        while is_done && Instant::now() + RETRY_DELAY < end {
            sleep(RETRY_DELAY).await;
            is_done = holds_lease(&mut nodes, heartbeat).await;
        }
        sleep(WORK_TIME).await;
        self.answer(&attempt, is_done);
        if attempt.is_lost {
            return;
        }
        let done = RunReport { output: attempt.output, ..RunReport::new(run, token, WorkResult::Succeed) };
        let error = Some(FAILURE.to_owned());
        let retry = Some(RetryAsked::Never);
        let failed = RunReport { error, retry, ..RunReport::new(run, token, WorkResult::Fail) };
        let completion = &CompleteRequest { worker, runs: vec![if is_done { done } else { failed }] };
        nodes.call_with_retry(|client: Client| async move { client.complete(completion).await }).await.ok();
    }

    /// Responds to a webhook. The faults of `receiver` apply here too.
    pub async fn respond(
        &self,
        request: Request<Incoming>,
        receiver: &Receiver,
    ) -> Result<Response<Full<Bytes>>, String> {
        let (head, body) = request.into_parts();
        body.collect().await.map_err(|error| error.to_string())?;
        if head.uri.path() == TOKEN_PATH {
            return response(200, r#"{"access_token":"stand-in","token_type":"Bearer","expires_in":3600}"#);
        }
        if !receiver.is_up() {
            return Err("the receiver is down".into());
        }
        let text = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        let run = text("campanile-run-id").and_then(|run| run.parse().ok()).ok_or("the webhook names no run")?;
        let step = text("campanile-workflow").zip(text("campanile-step"));
        let step = step.map(|(workflow, step)| (step_label(workflow, step), text("campanile-undo").is_some()));
        let key = text("webhook-id").unwrap_or_default();
        let task = text("campanile-task").unwrap_or_default();
        let attempt = self.arrive(run, key.to_owned(), task, step);
        let (status, delay) = match receiver.pick_reaction("/") {
            Reaction::Hang => std::future::pending().await,
            Reaction::Reset | Reaction::LargeHead => return Err("the receiver closes the connection".into()),
            Reaction::Respond { status, after, .. } => (if attempt.fails { 400 } else { status }, after),
        };
        sleep(delay + attempt.takes).await;
        self.answer(&attempt, status < 300);
        if attempt.is_lost {
            return Err("the answer is lost".into());
        }
        response(status, if attempt.fails { FAILURE } else { attempt.output.as_ref().map_or("", Json::as_str) })
    }
}

async fn holds_lease(nodes: &mut Nodes, heartbeat: &BeatRequest) -> bool {
    let beaten = nodes.call_with_retry(|client| async move { client.heartbeat(heartbeat).await }).await;
    beaten.is_ok_and(|beaten| beaten.runs.iter().all(|run| run.state == Holding::Ok))
}

fn response(status: u16, body: &str) -> Result<Response<Full<Bytes>>, String> {
    Response::builder().status(status).body(Full::new(Bytes::from(body.to_owned()))).map_err(|error| error.to_string())
}
