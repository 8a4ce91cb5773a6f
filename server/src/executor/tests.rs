//! Tests of the executor's claims, heartbeats and deadlines.

use std::future::pending;

use campanile_model::{AboutWorker, Code, HANDLER_QUEUE, HandlerTarget, TaskSpec};

use super::*;

use crate::testing::OneNode;

fn executor(node: &OneNode) -> Executor {
    let service = Service::new(crate::service::Deps::for_test(node));
    let effects = node.replica.subscribe("a test", EFFECT_BUFFER, is_relevant);
    Executor::new(
        Threads::current(),
        service,
        watch::channel(ExecutorSettings::default()).1,
        Runners::default(),
        effects,
        Arc::default(),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_claim_id_returns_the_same_runs() {
    let node = OneNode::start().await;
    node.put("a", TaskSpec::plain(Vec::new(), Target::Handler(HandlerTarget::new("h")))).await;
    let run = node.trigger("a").await;
    let mut executor = executor(&node);
    let queue = format!("{HANDLER_QUEUE}h");
    executor.claim(("default".to_owned(), queue.clone()), 1);
    let Some(CallResult::Claim { result, .. }) = executor.calls.next().await else { panic!("expected a claim result") };
    let claimed = |result: ServiceResult<(Vec<LocalRun>, Option<Millis>)>| -> Vec<(RunId, Token)> {
        result.expect("an answer").0.iter().map(|claimed| (claimed.run.id, claimed.run.token)).collect()
    };
    let first = claimed(result);
    assert_eq!(first.iter().map(|(run, _)| *run).collect::<Vec<_>>(), [run]);
    let worker = executor.worker("default");
    let row = node.replica.store().view().worker(&worker).expect("a disk").expect("the worker has claimed");
    let id = row.claims.last().cloned();
    let queues = vec![queue];
    let info = AboutWorker::default();
    let retry_at = Claim { worker, id, queues, max: 1, lease: LEASE, about: info, confirm: false, ahead: 0 };
    assert_eq!(claimed(executor.service.claim_local(retry_at).await), first);
    node.stop().await;
}

#[tokio::test]
async fn panic_fails_the_attempt() {
    let ended = catch_panic(async { panic!("on purpose") }).await.expect("an end");
    assert!(matches!(ended.completion, Completion::Failed { retry: RetryAsked::Auto, .. }), "{ended:?}");
    assert_eq!(ended.failure, Some(FailureKind::Unknown));
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_heartbeat_does_not_block_other_namespaces() {
    let timed_out = with_timeout(Duration::from_millis(1), pending::<ServiceResult<()>>()).await;
    assert!(timed_out.is_err_and(|ServiceError(rejection)| rejection.code == Code::OutcomeUnknown));
    let node = OneNode::start().await;
    let mut executor = executor(&node);
    let next_heartbeat = executor.clock.instant();
    for (run, namespace) in [(1, "a"), (2, "b")] {
        let namespace = namespace.to_owned();
        let token = Token(run);
        let deadline = watch::channel(AttemptDeadline::new(next_heartbeat)).0;
        let running = ActiveRun {
            namespace,
            token,
            queue: String::new(),
            slot: SlotKind::Command,
            next_heartbeat,
            deadline,
            completion: None,
        };
        executor.running.insert(RunId(run), running);
    }
    executor.start_due_calls();
    assert_eq!(executor.heartbeating, ["a", "b"].map(str::to_owned).into());
    node.stop().await;
}

#[test]
fn heartbeat_response_renews_or_stops_the_attempt() {
    let sent_at = seam::clock::instant();
    let secs = Duration::from_secs;
    let respond = |holding: Holding, expires_in: Option<u64>| {
        let (deadline, deadline_rx) = watch::channel(AttemptDeadline::new(sent_at + secs(6)));
        let namespace = String::new();
        let token = Token(1);
        let slot = SlotKind::Command;
        let completion = None;
        let mut running =
            ActiveRun { namespace, token, queue: String::new(), slot, next_heartbeat: sent_at, deadline, completion };
        let by = (holding != Holding::Ok).then_some(sent_at + secs(30));
        running.on_heartbeat(sent_at, holding, expires_in.map(secs), by);
        let AttemptDeadline { lease_end: until, stop_by, .. } = *deadline_rx.borrow();
        (stop_by == by, until.saturating_duration_since(sent_at), running.next_heartbeat > sent_at)
    };
    assert_eq!(respond(Holding::Ok, Some(9)), (true, secs(9), true));
    assert_eq!(
        respond(Holding::Ok, Some(0)),
        (true, secs(6), true),
        "the old lease end stays, and the heartbeat is retried"
    );
    assert_eq!(respond(Holding::Cancel, Some(9)), (true, secs(9), true), "the attempt has time to stop");
    assert_eq!(respond(Holding::Cancel, None), (true, secs(6), true));
    assert_eq!(respond(Holding::Lost, None), (true, Duration::ZERO, true), "another node may hold the run");
}

#[test]
fn earliest_stop_deadline_wins() {
    let now = seam::clock::instant();
    let by = |second| now + Duration::from_secs(second);
    let mut deadline = AttemptDeadline::new(now);
    for (requested, expected) in [(60, 60), (3600, 60), (5, 5)] {
        deadline.cancel(by(requested));
        assert_eq!(deadline.stop_by, Some(by(expected)));
    }
    deadline.stop_for_shutdown(by(2));
    assert_eq!(
        (deadline.stop_by, deadline.stop_completion().completion),
        (Some(by(2)), Completion::Released),
        "the attempt was cancelled before the shutdown"
    );
}

#[test]
fn attempt_stopped_by_shutdown_is_retried() {
    let now = seam::clock::instant();
    let mut deadline = AttemptDeadline::new(now);
    deadline.stop_for_shutdown(now);
    assert!(matches!(deadline.stop_completion().completion, Completion::Failed { retry: RetryAsked::Auto, .. }));
    deadline.cancel(now);
    assert_eq!(deadline.stop_completion().completion, Completion::Released, "the attempt was cancelled meanwhile");
}
