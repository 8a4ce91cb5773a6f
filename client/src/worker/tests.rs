//! Tests the calls of a worker with one slot. Each test plays the node, and a call that it does not take stays open.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use campanile_model::api::{ClaimRequest, CompletedRun};
use campanile_model::{Millis, OccurrenceId, Origin, RunId, RunState, TaskId, Timestamp, Token};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::{Job, JobError, Worker, WorkerHandle};
use crate::client::Client;

const FIRST: RunId = RunId(1 << 16);
const SECOND: RunId = RunId(2 << 16);

struct Call {
    body: Value,
    reply: oneshot::Sender<(u16, Value)>,
}

impl Call {
    fn claim(&self) -> ClaimRequest {
        serde_json::from_str(&self.body.to_string()).unwrap()
    }

    fn reported(&self) -> Vec<RunId> {
        self.claim().completions.iter().map(|report| report.run).collect()
    }

    /// Answers a claim with these runs, and accepts its completions.
    fn grant(self, runs: &[Value]) {
        let completions: Vec<_> = self.reported().into_iter().map(accepted).collect();
        let body = json!({"runs": runs, "beat_within": "1m", "completions": completions, "cluster_tag": "0a1b2c3d"});
        self.reply.send((200, body)).unwrap();
    }

    fn refuse(self, status: u16, code: &str) {
        let body =
            json!({"type": "t", "title": "t", "status": status, "code": code, "detail": "d", "retryable": false});
        self.reply.send((status, body)).unwrap();
    }
}

fn accepted(run: RunId) -> CompletedRun {
    CompletedRun::accepted(run, RunState::Succeeded)
}

fn claimed(run: RunId, confirmed_for: Option<&str>) -> Value {
    let scheduled_at = Timestamp::from_millis(0);
    let occurrence = OccurrenceId { task: TaskId(1 << 16), scheduled_at, origin: Origin::Schedule };
    json!({
        "run": run, "token": Token(run.0), "task": "post", "queue": "mail", "attempt": 1, "scheduled_at": scheduled_at,
        "occurrence": occurrence, "expires_in": confirmed_for.unwrap_or("1m"), "confirmed": confirmed_for.is_some(),
    })
}

async fn next<T>(receiver: &mut mpsc::UnboundedReceiver<T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), receiver.recv()).await.expect("the worker did nothing").unwrap()
}

struct Node {
    claims: mpsc::UnboundedReceiver<Call>,
    heartbeats: mpsc::UnboundedReceiver<Call>,
    completions: mpsc::UnboundedReceiver<Call>,
    /// An item for each handler that has started. The handler succeeds when that is dropped.
    started: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
    worker: WorkerHandle,
    running: JoinHandle<()>,
}

impl Node {
    /// Starts a worker, and gives it a first job, which takes three calls.
    async fn with_healthy_worker() -> Self {
        let (claim, claims) = mpsc::unbounded_channel::<Call>();
        let (heartbeat, heartbeats) = mpsc::unbounded_channel::<Call>();
        let (completion, completions) = mpsc::unbounded_channel::<Call>();
        let client = Client::in_process(tower::service_fn(move |request: Request<Full<Bytes>>| {
            let calls = match request.uri().path().rsplit('/').next() {
                Some("claims") => claim.clone(),
                Some("heartbeats") => heartbeat.clone(),
                _ => completion.clone(),
            };
            async move {
                let bytes = request.into_body().collect().await.unwrap().to_bytes();
                let (reply, replied) = oneshot::channel();
                let _ = calls.send(Call { body: serde_json::from_slice(&bytes).unwrap(), reply });
                let (status, body) = replied.await.unwrap_or((500, Value::Null));
                let body = Full::new(Bytes::from(body.to_string()));
                Ok::<_, Infallible>(Response::builder().status(status).body(body).unwrap())
            }
        }));
        let (start, started) = mpsc::unbounded_channel();
        let handler = move |_: Job| {
            let (finish, finished) = oneshot::channel::<()>();
            let _ = start.send(finish);
            async move {
                let _ = finished.await;
                Ok::<(), JobError>(())
            }
        };
        let worker = Worker::builder(client, "w").on_queue("mail", handler).build().unwrap();
        let handle = worker.handle();
        let running = tokio::spawn(worker.run());
        let mut node = Self { claims, heartbeats, completions, started, worker: handle, running };
        let call = next(&mut node.claims).await;
        assert!(!call.claim().confirm);
        let run = RunId(9 << 16);
        call.grant(&[claimed(run, None)]);
        node.confirm_and_finish(run).await;
        node.complete(run, "succeed").await;
        node
    }

    /// Expects a first heartbeat before the handler starts, and lets the handler succeed.
    async fn confirm_and_finish(&mut self, run: RunId) {
        let call = next(&mut self.heartbeats).await;
        assert_eq!(call.body["runs"][0]["run"], json!(run));
        assert!(self.started.try_recv().is_err());
        call.reply.send((200, json!({"runs": [{"run": run, "state": "ok", "expires_in": "1m"}]}))).unwrap();
        drop(next(&mut self.started).await);
    }

    /// Expects this result in a call of its own.
    async fn complete(&mut self, run: RunId, result: &str) {
        let call = next(&mut self.completions).await;
        assert_eq!(call.body["runs"], json!([{"run": run, "token": Token(run.0), "result": result}]));
        call.reply.send((200, json!({"runs": [accepted(run)]}))).unwrap();
    }

    /// Gives the worker a confirmed run, and returns the claim that reports it.
    async fn combined_claim(&mut self) -> Call {
        let call = next(&mut self.claims).await;
        assert!(call.claim().confirm);
        call.grant(&[claimed(FIRST, Some("1m"))]);
        drop(next(&mut self.started).await);
        let call = next(&mut self.claims).await;
        assert_eq!(call.reported(), [FIRST]);
        call
    }

    async fn assert_declines_and_ends(mut self, run: RunId) {
        self.complete(run, "decline").await;
        self.running.await.unwrap();
        assert!(self.started.try_recv().is_err() && self.claims.try_recv().is_err());
    }
}

#[tokio::test]
async fn a_short_job_takes_one_call_and_a_long_poll_follows_the_last() {
    let mut node = Node::with_healthy_worker().await;
    let call = node.combined_claim().await;
    let combined = call.claim();
    assert_eq!((combined.confirm, combined.max, combined.wait), (true, 1, Millis(50)));
    call.grant(&[]);
    let poll = next(&mut node.claims).await.claim();
    assert_eq!((poll.confirm, poll.completions.len(), poll.wait), (true, 0, Millis::from_secs(20)));
    assert_ne!(poll.claim_id, combined.claim_id);
    assert!(node.completions.try_recv().is_err());
}

#[tokio::test]
async fn a_run_that_is_unconfirmed_or_nearly_expired_waits_for_its_heartbeat() {
    let mut node = Node::with_healthy_worker().await;
    for (run, confirmed_for) in [(FIRST, None), (SECOND, Some("900ms"))] {
        next(&mut node.claims).await.grant(&[claimed(run, confirmed_for)]);
        node.confirm_and_finish(run).await;
    }
}

#[tokio::test]
async fn a_failed_combined_claim_is_repeated_in_separate_calls() {
    for (status, code) in [(404, "queue_not_found"), (413, "body_too_large"), (400, "unknown_field")] {
        let mut node = Node::with_healthy_worker().await;
        let call = node.combined_claim().await;
        let id = call.claim().claim_id;
        call.refuse(status, code);
        node.complete(FIRST, "succeed").await;
        let repeat = next(&mut node.claims).await.claim();
        assert_eq!((repeat.claim_id, repeat.confirm, repeat.completions.len()), (id, false, 0));
    }
}

#[tokio::test]
async fn a_drain_awaits_a_combined_claim_and_declines_its_runs() {
    let mut node = Node::with_healthy_worker().await;
    let call = node.combined_claim().await;
    node.worker.drain(Duration::ZERO);
    call.grant(&[claimed(SECOND, Some("1m"))]);
    node.assert_declines_and_ends(SECOND).await;
}

#[tokio::test]
async fn a_drain_repeats_an_aborted_long_poll_and_declines_its_runs() {
    let mut node = Node::with_healthy_worker().await;
    let poll = next(&mut node.claims).await;
    node.worker.drain(Duration::ZERO);
    let call = next(&mut node.claims).await;
    let repeat = call.claim();
    assert_eq!((repeat.claim_id, repeat.confirm, repeat.wait), (poll.claim().claim_id, false, Millis(0)));
    call.grant(&[claimed(FIRST, None)]);
    node.assert_declines_and_ends(FIRST).await;
}
