//! An in-memory mock cluster with one queue, which serves claims, heartbeats and completions. Tests wait for a
//! condition on its state, never for time to pass.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use campanile_client::Client;
use campanile_client::model::api::{
    BeatRequest, Beaten, BeatenRun, ClaimRequest, ClaimResponse, ClaimedAttempt, CompleteRequest, Completed,
    CompletedRun, Holding, RefusedQueue, RunReport, WorkResult,
};
use campanile_client::model::{
    Code, Json, Labels, Millis, OccurrenceId, Origin, RunId, RunState, TaskId, Timestamp, Token,
};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use serde_json::Value;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::Instant;

/// The `traceparent` of every run.
pub const TRACE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
/// Longer than any test takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct State {
    pub lease: Millis,
    pub waiting: VecDeque<ClaimedAttempt>,
    pub leased: BTreeMap<RunId, ClaimedAttempt>,
    /// The accepted completions, in order.
    pub completions: Vec<RunReport>,
    /// Each claim, with the number of runs that were leased when it arrived.
    pub claims: Vec<(ClaimRequest, usize)>,
    pub cancelled: BTreeSet<RunId>,
    /// When the last heartbeat that got a response arrived.
    pub last_heartbeat_at: Option<Instant>,
    /// Whether heartbeats get no response.
    pub heartbeats_hang: bool,
    /// A request that contains this text is rejected as too large.
    pub too_large_marker: Option<&'static str>,
    /// The name of a queue that does not exist.
    pub missing_queue: Option<&'static str>,
    /// The runs given to each claim, by claim id.
    runs_by_claim: BTreeMap<Option<String>, Vec<RunId>>,
    tokens: u64,
}

pub struct Queue {
    endpoint: String,
    pub state: watch::Sender<State>,
}

impl Queue {
    pub async fn start(lease: Millis) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let state = watch::Sender::new(State { lease, ..State::default() });
        let queue = Self { endpoint, state: state.clone() };
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let state = state.clone();
                tokio::spawn(async move {
                    let service = service_fn(move |request| respond(state.clone(), request));
                    // A worker that abandons a call ends the connection with an error.
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(socket), service)
                        .await;
                });
            }
        });
        queue
    }

    /// Returns a client that does not retry, so that tests see the worker's own retries.
    pub fn client(&self) -> Client {
        Client::builder([self.endpoint.as_str()]).retries(0).build().unwrap()
    }

    /// Puts a run with this payload into the queue.
    pub fn add(&self, payload: impl Into<Value>) -> RunId {
        let mut id = RunId(0);
        self.state.send_modify(|state| {
            state.tokens += 1;
            id = RunId(state.tokens << 16);
            let scheduled_at = Timestamp::from_millis(0);
            state.waiting.push_back(ClaimedAttempt {
                traceparent: Some(TRACE.into()),
                tracestate: None,
                part: None,
                run: id,
                token: Token(0),
                task: "post".into(),
                queue: "mail".into(),
                attempt: 0,
                scheduled_at,
                occurrence: OccurrenceId { task: TaskId(65536), scheduled_at, origin: Origin::Schedule },
                payload: Some(Json::from_value(&payload.into())),
                checkpoint: None,
                expires_in: state.lease,
                workflow: None,
                event: None,
                labels: Labels::new(),
                last_attempt: false,
                times_out_in: None,
                app: None,
                may_outlast: false,
                confirmed: false,
                journal: None,
            });
        });
        id
    }

    pub async fn wait_until(&self, what: &str, condition: impl FnMut(&State) -> bool) {
        let mut state = self.state.subscribe();
        let waited = tokio::time::timeout(TIMEOUT, state.wait_for(condition)).await;
        assert!(waited.is_ok(), "timed out waiting until {what}");
    }
}

async fn respond(
    state: watch::Sender<State>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, &'static str> {
    let path = request.uri().path().to_owned();
    let body = request.into_body().collect().await.map_err(|_| "cannot read the request body")?.to_bytes();
    let marker = state.borrow().too_large_marker;
    if marker.is_some_and(|text| String::from_utf8_lossy(&body).contains(text)) {
        return Ok(problem(413, "body_too_large"));
    }
    match path.as_str() {
        "/v1/namespaces/default/claims" => Ok(claim(state, serde_json::from_slice(&body).unwrap()).await),
        "/v1/namespaces/default/heartbeats" => heartbeat(state, serde_json::from_slice(&body).unwrap()).await,
        "/v1/namespaces/default/completions" => Ok(json(&complete(&state, serde_json::from_slice(&body).unwrap()))),
        other => panic!("unexpected request for {other}"),
    }
}

fn json(body: &impl Serialize) -> Response<Full<Bytes>> {
    Response::new(Full::new(serde_json::to_vec(body).unwrap().into()))
}

fn problem(status: u16, code: &str) -> Response<Full<Bytes>> {
    let kind = format!("/v1/errors/{code}");
    let detail = "as scripted";
    let problem = serde_json::json!({
        "type": kind, "title": code, "status": status, "code": code, "detail": detail, "retryable": false,
    });
    let mut response = json(&problem);
    *response.status_mut() = StatusCode::from_u16(status).unwrap();
    response
}

async fn claim(state: watch::Sender<State>, request: ClaimRequest) -> Response<Full<Bytes>> {
    let absent = state.borrow().missing_queue;
    let refused = request.queues.iter().filter(|queue| Some(queue.as_str()) == absent).map(|queue| RefusedQueue {
        queue: queue.clone(),
        code: "queue_not_found".into(),
        detail: "as scripted".into(),
    });
    let refused = refused.collect();
    let completed =
        complete(&state, CompleteRequest { worker: request.worker.clone(), runs: request.completions.clone() });
    state.send_modify(|state| state.claims.push((request.clone(), state.leased.len())));
    let mut waiting = state.subscribe();
    let can_respond = |state: &State| !state.waiting.is_empty() || state.runs_by_claim.contains_key(&request.claim_id);
    let _ = tokio::time::timeout(request.wait.to_std(), waiting.wait_for(can_respond)).await;
    let mut runs = Vec::new();
    state.send_modify(|state| {
        let ids = state.runs_by_claim.get(&request.claim_id).cloned().unwrap_or_else(|| {
            let count = state.waiting.len().min(request.max as usize);
            let taken: Vec<ClaimedAttempt> = state.waiting.drain(..count).collect();
            let grant_lease = |run: ClaimedAttempt| {
                state.tokens += 1;
                let run = ClaimedAttempt { token: Token(state.tokens), attempt: run.attempt + 1, ..run };
                let id = run.run;
                state.leased.insert(id, run);
                id
            };
            taken.into_iter().map(grant_lease).collect()
        });
        runs = ids.iter().filter_map(|id| state.leased.get(id).cloned()).collect();
        if !ids.is_empty() {
            state.runs_by_claim.insert(request.claim_id.clone(), ids);
        }
    });
    let mut claimed = ClaimResponse::new(runs, Millis::from_secs(5));
    claimed.refused = refused;
    claimed.completions = completed.runs;
    json(&claimed)
}

async fn heartbeat(state: watch::Sender<State>, request: BeatRequest) -> Result<Response<Full<Bytes>>, &'static str> {
    let came_at = Instant::now();
    if state.borrow().heartbeats_hang {
        std::future::pending::<()>().await;
    }
    let mut runs = Vec::new();
    state.send_modify(|state| {
        state.last_heartbeat_at = Some(came_at);
        for item in request.runs {
            let leased = state.leased.get_mut(&item.run).filter(|run| run.token == item.token);
            let holding = match leased {
                _ if state.cancelled.contains(&item.run) => Holding::Cancel,
                None => Holding::Lost,
                Some(run) => {
                    run.checkpoint = item.checkpoint.or(run.checkpoint.take());
                    Holding::Ok
                }
            };
            let expires_in = (holding == Holding::Ok).then_some(state.lease);
            runs.push(BeatenRun {
                run: item.run,
                state: holding,
                expires_in,
                stop_now: false,
                reason: None,
                code: None,
            });
        }
    });
    Ok(json(&Beaten { runs }))
}

/// Applies completions. A run that failed, or was released or declined, returns to the queue.
fn complete(state: &watch::Sender<State>, request: CompleteRequest) -> Completed {
    let mut runs = Vec::new();
    state.send_modify(|state| {
        for completion in request.runs {
            let Some(run) = state.leased.remove(&completion.run).filter(|run| run.token == completion.token) else {
                runs.push(CompletedRun::refused(completion.run, 409, Code::LeaseLost, "as scripted".into()));
                continue;
            };
            let run_state = match completion.result {
                WorkResult::Succeed => RunState::Succeeded,
                WorkResult::Fail | WorkResult::Release | WorkResult::Decline => {
                    let attempt = run.attempt - u32::from(completion.result != WorkResult::Fail);
                    state.waiting.push_back(ClaimedAttempt { attempt, ..run });
                    RunState::Pending
                }
            };
            runs.push(CompletedRun::accepted(completion.run, run_state));
            state.completions.push(completion);
        }
    });
    Completed { runs }
}
