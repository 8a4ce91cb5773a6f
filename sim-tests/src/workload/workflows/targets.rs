//! The worker and the webhook that execute the steps of workflows, as their scripts say.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use campanile_client::Client;
use campanile_model::api::{
    BeatRequest, BeatRun, ClaimRequest, ClaimedAttempt, CompleteRequest, RunReport, StepContext, WorkResult,
};
use campanile_model::{HttpTarget, Json, Millis, QueueTarget, RunId, Target, Workflow};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, sleep_until};

use crate::history::{Event, WorkflowEvent};
use crate::scenario::workflows::{Script, label};
use crate::workload::nodes::{Nodes, RETRY_DELAY};
use crate::workload::recorder::Recorder;

pub const QUEUE: &str = "steps";
const WORKER: &str = "steps";
const LEASE: Millis = Millis::from_secs(4);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
const CLAIM_WAIT: Millis = Millis::from_secs(2);
const RUNS_PER_CLAIM: u32 = 8;

/// Executes steps. Clones share their state.
#[derive(Clone)]
pub struct Targets {
    /// The `host:port` at which [`Self::respond`] is served.
    webhook_address: &'static str,
    pub(super) recorder: Recorder,
    scripts: Arc<Mutex<BTreeMap<String, ScriptState>>>,
}

/// The script of a workflow, and the first of its runs that had a step executed.
type ScriptState = (Script, Option<RunId>);

/// What one attempt does.
struct Attempt {
    takes: Duration,
    /// `None` if the attempt fails.
    output: Option<Json>,
}

impl Targets {
    pub fn new(webhook_address: &'static str, recorder: Recorder) -> Self {
        Self { webhook_address, recorder, scripts: Arc::default() }
    }

    pub(super) fn add(&self, name: &str, script: &Script) {
        self.scripts.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), (script.clone(), None));
    }

    /// Returns a workflow whose webhooks go to [`Self::respond`], and whose other targets go to [`Self::work`].
    pub(super) fn redirect(&self, workflow: &Workflow) -> Workflow {
        let mut workflow = workflow.clone();
        for (_, target) in workflow.targets_mut() {
            *target = match target {
                Target::Http(_) => {
                    let url = format!("http://{}/", self.webhook_address);
                    Target::Http(HttpTarget { capture: true, ..HttpTarget::new(url) })
                }
                _ => Target::Queue(QueueTarget::new(QUEUE)),
            };
        }
        workflow
    }

    /// Records that an attempt has arrived, and decides what it does.
    fn receive(&self, run: RunId, step: &StepContext, attempt: u32, payload: Option<Json>) -> Option<Attempt> {
        let mut scripts = self.scripts.lock().unwrap_or_else(PoisonError::into_inner);
        let (script, first_run) = scripts.get_mut(&step.task)?;
        // The name of a step also stands for each of its items.
        let labels = [label(&step.step, step.item, step.undo), label(&step.step, None, step.undo)];
        let is_in = |listed: &[String]| labels.iter().any(|label| listed.contains(label));
        let fails = *first_run.get_or_insert(step.run) == step.run
            && (is_in(&script.fail) || (attempt == 1 && is_in(&script.fail_once)));
        let output = labels.iter().find_map(|label| script.outputs.get(label)).or(payload.as_ref()).cloned();
        let output = output.unwrap_or_else(|| Json::from_value(&serde_json::Value::Null));
        let received = WorkflowEvent::Received { run, payload, output: output.clone(), is_refused: fails };
        self.recorder.record(Event::Workflow(received));
        Some(Attempt { takes: script.step_time.to_std(), output: (!fails).then_some(output) })
    }

    /// Claims and executes runs forever. The claims also keep the log's time moving, without which the cluster would
    /// not trim its last timers.
    pub(super) async fn work(self, mut nodes: Nodes) {
        let queues = vec![QUEUE.to_owned()];
        let base =
            ClaimRequest { max: RUNS_PER_CLAIM, wait: CLAIM_WAIT, lease: LEASE, ..ClaimRequest::new(WORKER, queues) };
        for number in 0..u64::MAX {
            let request = &ClaimRequest { claim_id: Some(number.to_string()), ..base.clone() };
            match nodes.call_with_retry(|client| async move { client.claim(request).await }).await {
                Ok(claimed) => {
                    for run in claimed.runs {
                        campanile_seam::spawn(self.clone().execute(nodes.clone(), run));
                    }
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Executes one attempt. If a request fails, the lease expires and the cluster decides what happens to the run.
    async fn execute(self, mut nodes: Nodes, claimed: ClaimedAttempt) {
        let ClaimedAttempt { run, token, attempt, payload, workflow, .. } = claimed;
        let Some(Attempt { takes, output }) = workflow.and_then(|step| self.receive(run, &step, attempt, payload))
        else {
            return;
        };
        let end = Instant::now() + takes;
        let runs = vec![BeatRun::new(run, token)];
        let heartbeat = &BeatRequest { worker: WORKER.to_owned(), runs };
        while Instant::now() < end {
            nodes.call_once(|client| async move { client.heartbeat(heartbeat).await }).await.ok();
            sleep_until(end.min(Instant::now() + HEARTBEAT_INTERVAL)).await;
        }
        let result = if output.is_some() { WorkResult::Succeed } else { WorkResult::Fail };
        let runs = vec![RunReport { output, ..RunReport::new(run, token, result) }];
        let completion = &CompleteRequest { worker: WORKER.to_owned(), runs };
        nodes.call_with_retry(|client: Client| async move { client.complete(completion).await }).await.ok();
    }

    /// Responds to the webhook of a step. It responds at once, so that it holds no connection that other webhooks need.
    pub async fn respond(&self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, String> {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(|error| error.to_string())?.to_bytes();
        let payload = String::from_utf8_lossy(&body).parse().ok();
        let attempt = parse_headers(&head.headers).and_then(|(run, step, nth)| self.receive(run, &step, nth, payload));
        let output = attempt.ok_or("the webhook names no known step")?.output;
        let status = if output.is_some() { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR };
        let body = output.map(|output| Bytes::from(output.as_str().to_owned())).unwrap_or_default();
        Response::builder().status(status).body(Full::new(body)).map_err(|error| error.to_string())
    }
}

/// Returns a webhook's run, step and attempt.
fn parse_headers(headers: &HeaderMap) -> Option<(RunId, StepContext, u32)> {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    let mut step = StepContext::default();
    step.task = text("campanile-workflow")?.to_owned();
    step.run = text("campanile-workflow-run-id")?.parse().ok()?;
    step.step = text("campanile-step")?.to_owned();
    step.item = text("campanile-item").and_then(|item| item.parse().ok());
    step.undo = text("campanile-undo").is_some();
    Some((text("campanile-run-id")?.parse().ok()?, step, text("campanile-attempt")?.parse().ok()?))
}
