//! Tests the client against scripted nodes: endpoint failover, retries and errors.

use std::time::Duration;

use crate::node::{Node, Step, problem};
use campanile_client::model::{Millis, RunId, TaskSpec};
use campanile_client::{Client, ClientBuilder, Condition, DeleteTask, ErrorKind, EventQuery, NamedTask, TaskQuery};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

fn client(nodes: &[&Node]) -> ClientBuilder {
    Client::builder(nodes.iter().map(|node| node.endpoint()))
        .back_off(Duration::from_millis(1), Duration::from_millis(5))
        .retries(2)
}

fn spec() -> TaskSpec {
    serde_json::from_str(r#"{"schedules":[{"every":"1m"}],"target":{"http":{"url":"http://127.0.0.1:9/"}}}"#).unwrap()
}

const WRITTEN: &str = r#"{"id":"t65536","namespace":"default","name":"a","version":1,"state":"active",
    "change":"created","next":null}"#;

fn written() -> Step {
    Step::new(200, WRITTEN)
}

#[tokio::test]
async fn a_put_sends_the_expected_path_headers_and_body() {
    let node = Node::start(vec![written()]).await;
    let client = client(&[&node]).namespace("ops").build().unwrap();
    let response = client.put_task("eu/nightly", &spec(), Condition::Version(3)).await.unwrap();
    assert_eq!((response.name.as_str(), response.version), ("a", 1));
    let seen = node.requests();
    assert_eq!(seen[0].line, "PUT /v1/namespaces/ops/tasks/eu%2Fnightly");
    assert_eq!(seen[0].header("if-match"), Some("\"3\""));
    assert_eq!(seen[0].header("content-type"), Some("application/json"));
    assert_eq!(serde_json::from_str::<TaskSpec>(&seen[0].body).unwrap(), spec());
}

#[tokio::test]
async fn only_the_traced_client_sends_traceparent() {
    let node = Node::start(vec![written(), written()]).await;
    let client = client(&[&node]).build().unwrap();
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    client.with_trace(trace).unwrap().with_namespace("ops").pause_task("a", None).await.unwrap();
    client.pause_task("a", None).await.unwrap();
    let seen = node.requests();
    assert_eq!([seen[0].header("traceparent"), seen[1].header("traceparent")], [Some(trace), None]);
    assert!(client.with_trace("a\nb").is_err());
}

#[tokio::test]
async fn connections_are_reused() {
    let node = Node::start(vec![written(), written(), written()]).await;
    let client = client(&[&node]).build().unwrap();
    for _ in 0..3 {
        client.pause_task("a", None).await.unwrap();
    }
    assert_eq!(node.connections(), 1);
}

#[tokio::test]
async fn non_idempotent_writes_skip_a_dead_endpoint() {
    let dead = Node::dead().await;
    let alive = Node::start(vec![written(), written()]).await;
    let client = client(&[&dead, &alive]).build().unwrap();
    let task = NamedTask { name: None, state: None, decided_until: None, spec: spec() };
    client.create_task(&task, None).await.unwrap();
    client.create_task(&task, None).await.unwrap();
    assert_eq!(alive.requests().len(), 2);
}

#[tokio::test]
async fn a_leaderless_node_is_skipped() {
    let leaderless = Node::start(vec![problem(503, "no_leader")]).await;
    let triggered = Step::new(202, r#"{"run":"r65536","occurrence_id":"t65536-0-m1"}"#);
    let leader = Node::start(vec![triggered, written()]).await;
    let client = client(&[&leaderless, &leader]).build().unwrap();
    client.trigger_task("a", None).await.unwrap();
    assert_eq!((leaderless.requests().len(), leader.requests().len()), (1, 1));
    // Later calls start at the node that responded.
    client.pause_task("a", None).await.unwrap();
    assert_eq!((leaderless.requests().len(), leader.requests().len()), (1, 2));
}

#[tokio::test]
async fn only_idempotent_calls_are_retried_after_a_lost_response() {
    for idempotent in [false, true] {
        let node = Node::start(vec![Step::Disconnect, written()]).await;
        let client = client(&[&node]).build().unwrap();
        let task = NamedTask { name: None, state: None, decided_until: None, spec: spec() };
        let result = client.create_task(&task, idempotent.then_some("key-1")).await;
        match idempotent {
            true => {
                result.unwrap();
                let seen = node.requests();
                assert_eq!(seen.len(), 2);
                assert!(seen.iter().all(|request| request.header("idempotency-key") == Some("key-1")));
            }
            false => {
                assert_eq!(result.unwrap_err().kind(), ErrorKind::OutcomeUnknown);
                assert_eq!(node.requests().len(), 1);
            }
        }
    }
}

#[tokio::test]
async fn conditional_writes_and_cancels_are_not_repeated() {
    let node = Node::start(vec![Step::Disconnect, Step::Disconnect, Step::Disconnect, Step::Disconnect]).await;
    let client = client(&[&node]).build().unwrap();
    let errors = [
        client.put_task("a", &spec(), Condition::Absent).await.unwrap_err(),
        client.put_task("a", &spec(), Condition::Version(1)).await.unwrap_err(),
        client.delete_task("a", DeleteTask { version: Some(1), ..DeleteTask::default() }).await.unwrap_err(),
        client.cancel_run(RunId(65536)).await.unwrap_err(),
    ];
    assert!(errors.iter().all(|error| error.kind() == ErrorKind::OutcomeUnknown), "{errors:?}");
    assert_eq!(node.requests().len(), 4);
}

#[tokio::test]
async fn an_outcome_unknown_to_the_cluster_is_unknown_to_the_caller() {
    let node = Node::start(vec![problem(503, "outcome_unknown")]).await;
    let client = client(&[&node]).build().unwrap();
    let error = client.trigger_task("a", None).await.unwrap_err();
    assert_eq!((error.kind(), error.code()), (ErrorKind::OutcomeUnknown, Some("outcome_unknown")));
    assert_eq!(node.requests().len(), 1);

    let node = Node::start(vec![problem(503, "outcome_unknown"), written()]).await;
    let client = self::client(&[&node]).build().unwrap();
    client.put_task("a", &spec(), Condition::None).await.unwrap();
    assert_eq!(node.requests().len(), 2);
}

#[tokio::test]
async fn a_rejection_returns_its_problem_without_a_retry() {
    let node = Node::start(vec![Step::new(
        412,
        r#"{"type":"/v1/errors/version_mismatch","title":"Version mismatch","status":412,"code":"version_mismatch",
            "detail":"the task is at version 4","retryable":false,"field":"If-Match","current":4}"#,
    )])
    .await;
    let client = client(&[&node]).build().unwrap();
    let error = client.put_task("a", &spec(), Condition::Version(3)).await.unwrap_err();
    let problem = error.problem().unwrap();
    assert_eq!((error.kind(), problem.status), (ErrorKind::Refused, 412));
    assert_eq!(problem.field.as_deref(), Some("If-Match"));
    assert_eq!(problem.extra["current"], 4);
    assert_eq!(error.to_string(), "version_mismatch: the task is at version 4");
    assert!(!error.is_retryable());
    assert_eq!(node.requests().len(), 1);
}

#[tokio::test]
async fn retries_are_bounded() {
    let node = Node::start((0..9).map(|_| problem(503, "no_leader")).collect()).await;
    let client = client(&[&node]).build().unwrap();
    let error = client.get_task("a").await.unwrap_err();
    assert_eq!((error.kind(), error.code()), (ErrorKind::Refused, Some("no_leader")));
    assert_eq!(node.requests().len(), 3);
}

#[tokio::test]
async fn a_back_off_past_the_deadline_fails_immediately() {
    let node = Node::start(vec![problem(429, "overloaded").retry_after(60), written()]).await;
    let client = client(&[&node]).back_off(Duration::from_millis(1), Duration::from_secs(120)).build().unwrap();
    let begun = Instant::now();
    let error = client.pause_task("a", None).await.unwrap_err();
    assert_eq!((error.code(), error.is_retryable()), (Some("overloaded"), true));
    assert!(begun.elapsed() < Duration::from_secs(10));
    assert_eq!(node.requests().len(), 1);
}

#[tokio::test]
async fn a_read_fails_over_after_the_attempt_timeout() {
    let silent = Node::start(vec![Step::Hang]).await;
    let alive = Node::start(vec![Step::new(200, r#"{"items":[]}"#)]).await;
    let client = client(&[&silent, &alive]).attempt_timeout(Duration::from_millis(50)).build().unwrap();
    let page = client.list_tasks(&TaskQuery { prefix: Some("a b".into()), ..TaskQuery::default() }).await.unwrap();
    assert!(page.items.is_empty() && page.next_page_token.is_none());
    assert_eq!(alive.requests()[0].line, "GET /v1/namespaces/default/tasks?prefix=a%20b");
}

#[tokio::test]
async fn the_next_call_skips_an_unresponsive_node() {
    let silent = Node::start(vec![Step::Hang]).await;
    let alive = Node::start(vec![written()]).await;
    let client = client(&[&silent, &alive]).attempt_timeout(Duration::from_millis(50)).build().unwrap();
    assert_eq!(client.trigger_task("a", None).await.unwrap_err().kind(), ErrorKind::OutcomeUnknown);
    client.pause_task("a", None).await.unwrap();
    assert_eq!((silent.requests().len(), alive.requests().len()), (1, 1));
}

#[tokio::test]
async fn a_long_poll_fails_over_from_an_unresponsive_node() {
    let silent = Node::start(vec![Step::Hang]).await;
    let alive = Node::start(vec![Step::new(200, r#"{"items":[],"next":"5-0"}"#)]).await;
    let client = client(&[&silent, &alive]).attempt_timeout(Duration::from_millis(50)).build().unwrap();
    let began = Instant::now();
    client.run_events(&EventQuery::default(), Millis(200)).await.unwrap();
    let took = began.elapsed();
    assert!((Duration::from_millis(250)..Duration::from_secs(5)).contains(&took), "{took:?}");
    assert_eq!((silent.requests().len(), alive.requests().len()), (1, 1));
}

#[tokio::test]
async fn the_deadline_ends_a_call() {
    let silent = Node::start(vec![Step::Hang, Step::Hang]).await;
    let build = || client(&[&silent]).deadline(Duration::from_millis(50)).build().unwrap();
    let read = build().get_task("a").await.unwrap_err();
    assert_eq!(read.kind(), ErrorKind::Unreachable);
    let write = build().put_task("a", &spec(), Condition::None).await.unwrap_err();
    assert_eq!(write.kind(), ErrorKind::OutcomeUnknown);
}

#[tokio::test]
async fn a_node_error_is_preferred_to_a_connection_error() {
    let leaderless = Node::start((0..9).map(|_| problem(503, "no_leader")).collect()).await;
    let client = client(&[&leaderless, &Node::dead().await]).build().unwrap();
    assert_eq!(client.get_task("a").await.unwrap_err().code(), Some("no_leader"));
}

#[tokio::test]
async fn http_to_a_tls_node_suggests_https() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            // Respond as a TLS server does to plain text: with an alert (RFC 8446, section 6).
            let _ = stream.read(&mut [0; 1024]).await;
            let _ = stream.write_all(&[21, 3, 3, 0, 2, 2, 70]).await;
        }
    });
    let client = Client::builder([&endpoint]).retries(0).build().unwrap();
    let error = client.get_task("a").await.unwrap_err().to_string();
    assert!(error.contains(&format!("https://{endpoint}")), "{error}");
}

#[tokio::test]
async fn https_to_a_plain_node_suggests_http() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n").await;
        }
    });
    let client = Client::builder([format!("https://{endpoint}")]).retries(0).build().unwrap();
    let error = client.get_task("a").await.unwrap_err().to_string();
    assert!(error.contains(&endpoint) && error.contains("use http://"), "{error}");
}

#[tokio::test]
async fn another_program_on_the_port_gives_invalid_answer() {
    let other = Node::start(vec![Step::new(404, "<html>not here</html>"), Step::new(200, "hello")]).await;
    let client = client(&[&other]).build().unwrap();
    for _ in 0..2 {
        assert_eq!(client.get_task("a").await.unwrap_err().kind(), ErrorKind::InvalidAnswer);
    }
}

#[tokio::test]
async fn a_batch_is_sent_and_received_as_json_lines() {
    let line = format!(r#"{{"line":1,"status":201,"task":{}}}"#, WRITTEN.replace('\n', " "));
    let refused = r#"{"line":2,"status":422,"error":{"type":"t","title":"t","status":422,"code":"invalid_field","detail":"d","retryable":false}}"#;
    let node = Node::start(vec![Step::new(200, &format!("{line}\n{refused}\n"))]).await;
    let client = client(&[&node]).build().unwrap();
    let tasks = [
        NamedTask { name: Some("a".into()), state: None, decided_until: None, spec: spec() },
        NamedTask { name: None, state: None, decided_until: None, spec: spec() },
    ];
    let lines = client.create_batch(&tasks, Some("k")).await.unwrap();
    assert_eq!(lines.len(), 2);
    let seen = node.requests();
    assert_eq!(seen[0].line, "POST /v1/namespaces/default/tasks:batch");
    assert_eq!(seen[0].header("idempotency-key"), Some("k"));
    let sent: Vec<&str> = seen[0].body.lines().collect();
    assert!(sent.len() == 2 && sent[0].contains(r#""name":"a""#) && !sent[1].contains("name"), "{sent:?}");
}

#[tokio::test]
async fn the_token_source_is_called_for_each_request() {
    let node = Node::start(vec![written(), written()]).await;
    let issued = std::sync::atomic::AtomicU32::new(0);
    let source = move || {
        let number = issued.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        async move { Ok::<_, std::io::Error>(format!("token-{number}")) }
    };
    let client = client(&[&node]).token_source(source).build().unwrap();
    for expected in ["Bearer token-0", "Bearer token-1"] {
        client.put_task("a", &spec(), Condition::None).await.unwrap();
        assert_eq!(node.requests().last().unwrap().header("authorization"), Some(expected));
    }
}
