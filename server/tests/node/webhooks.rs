//! Tests webhook delivery against receivers that close idle connections, hang, or send unusual responses.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use campanile_model::NodeId;
use campanile_raft::ReplicaConfig;
use campanile_seam::Clock;
use campanile_server::{Node, NodeConfig};
use campanile_store::engine::mem::MemDisk;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::common::{self, http};

const TASKS: &str = "/v1/namespaces/default/tasks";

/// Starts a receiver that responds to the first request on each connection, and closes it at the second.
async fn receiver(response: &str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let response = response.to_owned();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond_once(stream, response.clone()));
        }
    });
    address
}

async fn respond_once(mut stream: TcpStream, response: String) {
    read_head(&mut stream).await;
    // The node may have disconnected.
    let _ = stream.write_all(response.as_bytes()).await;
    read_head(&mut stream).await;
}

/// Reads a request's head. The requests in these tests have no body.
async fn read_head(stream: &mut TcpStream) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else { return };
        head.push(byte);
    }
}

/// Creates a webhook task with the `extra` fields.
async fn put(api: SocketAddr, name: &str, receiver: SocketAddr, extra: &Value) {
    let mut task = json!({"target": {"http": {"url": format!("http://{receiver}/")}}});
    task.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    let response = http::send(api, "PUT", &format!("{TASKS}/{name}"), &[], task.to_string().as_bytes()).await;
    assert_eq!(response.status, 201, "{}", response.json());
}

/// Triggers a task, and waits for its run to finish.
async fn run_to_end(api: SocketAddr, name: &str) -> Value {
    let path = trigger(api, name).await;
    poll_until(api, &path, |run| !run["finished_at"].is_null()).await
}

/// Triggers a task, and returns the path of its run.
async fn trigger(api: SocketAddr, name: &str) -> String {
    let triggered = http::send(api, "POST", &format!("{TASKS}/{name}/trigger"), &[], b"").await.json();
    format!("/v1/namespaces/default/runs/{}", triggered["run"].as_str().expect("a run"))
}

/// Polls `path` until the response satisfies `condition`.
async fn poll_until(api: SocketAddr, path: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let poll = async {
        loop {
            let run = http::send(api, "GET", path, &[], b"").await.json();
            if condition(&run) {
                return run;
            }
            tokio::task::yield_now().await;
        }
    };
    common::within("the run meets the condition", poll).await
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_now_skips_the_backoff_of_a_webhook() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let busy = receiver("HTTP/1.1 503 Busy\r\ncontent-length: 0\r\n\r\n").await;
    put(api, "busy", busy, &json!({"retry": {"max_attempts": 2, "initial": "1h", "max": "1h"}})).await;
    let path = trigger(api, "busy").await;
    poll_until(api, &path, |run| run["state"] == "retrying").await;
    let again = http::send(api, "POST", &format!("{path}/retry"), &[], b"").await;
    let detail = again.json()["detail"].as_str().unwrap_or_default().to_owned();
    assert!(again.status == 409 && detail.contains("retry-now"), "{detail}");
    let now = http::send(api, "POST", &format!("{path}/retry-now"), &[], b"").await;
    assert_eq!((now.status, &now.json()["attempt"]), (200, &json!(2)));
    let run = poll_until(api, &path, |run| !run["finished_at"].is_null()).await;
    assert_eq!((&run["state"], run["attempts"].as_array().map(Vec::len)), (&json!("failed"), Some(2)), "{run}");
    let finished = http::send(api, "POST", &format!("{path}/retry-now"), &[], b"").await;
    assert_eq!((finished.status, &finished.json()["code"]), (409, &json!("run_finished")));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn deadlines_apply_while_a_webhook_waits_for_a_connection() {
    let node = common::single_node(|config| config.http_connections_per_host = 1).await;
    let api = node.api_address().unwrap();
    // Accepts connections and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let receiver = silent.local_addr().unwrap();
    for (name, extra) in [
        ("patient", json!({"timeout": "10s"})),
        ("until", json!({"deadline": "300ms"})),
        ("soon", json!({"start_by": "300ms"})),
    ] {
        put(api, name, receiver, &extra).await;
    }
    trigger(api, "patient").await;
    let waiting = trigger(api, "patient").await;
    let why = poll_until(api, &format!("{waiting}/why"), |why| why["why"] == "concurrency_reached").await;
    let limit = format!("1 to {receiver} (`--http-connections-per-host`)");
    assert!(why["detail"].as_str().is_some_and(|detail| detail.ends_with(&limit)), "{why}");
    for (name, state, cause) in [("until", "failed", "deadline"), ("soon", "missed", "start_by")] {
        let run = run_to_end(api, name).await;
        let error = run["attempts"][0]["error"].as_str().unwrap_or_default();
        assert!(run["state"] == state && error.contains(cause), "{run}");
    }
    let ledger = http::send(api, "GET", &format!("{TASKS}/soon/ledger"), &[], b"").await.json();
    assert_eq!((&ledger["items"][0]["reason"], &ledger["tally"]["not_started"]), (&json!("not_started"), &json!(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_explains_webhooks_waiting_on_any_node() {
    let peers: BTreeMap<NodeId, String> = (1..=3).map(|id| (NodeId(id), common::free_address())).collect();
    let mut nodes = Vec::new();
    for (id, peer) in &peers {
        let mut config = NodeConfig::new(ReplicaConfig::new(*id, peers.clone(), peer.clone(), String::new()));
        config.listen = Some("127.0.0.1:0".into());
        config.min_free_disk_bytes = 0;
        config.http_connections_per_host = 1;
        nodes.push(Node::start(config, MemDisk::new().attach(), Clock::system()).await.unwrap());
    }
    for node in &nodes {
        common::within("the node is ready", node.ready()).await.unwrap();
    }
    // Accepts connections and never responds.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let api = nodes[0].api_address().unwrap();
    put(api, "patient", silent.local_addr().unwrap(), &json!({"timeout": "1m"})).await;
    let mut runs = Vec::new();
    for _ in 0..6 {
        runs.push(trigger(api, "patient").await);
    }
    for node in &nodes {
        let api = node.api_address().unwrap();
        let all_explained = async {
            let mut waiting = 0;
            // Each node has at most one webhook in flight.
            while waiting < runs.len() - nodes.len() {
                waiting = 0;
                for run in &runs {
                    let why = http::send(api, "GET", &format!("{run}/why"), &[], b"").await.json();
                    waiting += usize::from(why["why"] == "concurrency_reached");
                }
            }
        };
        common::within("the node explains every waiting run", all_explained).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_attempt_never_uses_a_stale_connection() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let receiver = receiver("HTTP/1.1 204 No Content\r\n\r\n").await;
    let once = json!({"delivery": "at_most_once"});
    let alone = json!({"retry": {"max_attempts": 1}});
    for (name, extra) in [("once", once), ("alone", alone)] {
        put(api, name, receiver, &extra).await;
        for _ in 0..3 {
            let run = run_to_end(api, name).await;
            assert_eq!(run["state"], "succeeded", "{run}");
        }
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_decides_despite_malformed_response_headers() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let many = "set-cookie: a=b\r\n".repeat(2000);
    // Larger than the limit on a response head.
    let large = format!("x-a: {}\r\n", "x".repeat(9000)).repeat(60);
    let length = "content-length: 18446744073709551616\r\n";
    let lines = [
        "x-a : 1\r\n",
        "x-a: 1\r\n 2\r\n",
        "no header at all\r\n",
        "x a: 1\r\n",
        "x-a: caf\u{e9}\r\n",
        &many,
        &large,
        length,
    ];
    for (number, odd) in lines.into_iter().enumerate() {
        let receiver = receiver(&format!("HTTP/1.1 200 Fine\r\n{odd}content-length: 0\r\n\r\n")).await;
        let name = format!("odd-{number}");
        put(api, &name, receiver, &json!({"retry": {"max_attempts": 1}})).await;
        let run = run_to_end(api, &name).await;
        let outcome = (run["state"].as_str(), run["attempts"][0]["status"].as_u64());
        assert_eq!(outcome, (Some("succeeded"), Some(200)), "{odd:?}: {run}");
    }
    for (name, head) in [
        ("later", "HTTP/1.2 200 Fine\r\ncontent-length: 0"),
        ("old", "HTTP/1.0 200 Fine\r\ntransfer-encoding: chunked"),
    ] {
        put(api, name, receiver(&format!("{head}\r\n\r\n")).await, &json!({})).await;
        let run = run_to_end(api, name).await;
        assert_eq!((&run["state"], run["attempts"].as_array().map(Vec::len)), (&json!("succeeded"), Some(1)), "{run}");
    }
    // A reply that is not HTTP gives a readable error.
    put(api, "tls", receiver("\u{15}\u{3}\u{1}\r\n\r\n").await, &json!({"retry": {"max_attempts": 1}})).await;
    let run = run_to_end(api, "tls").await;
    let error = run["attempts"][0]["error"].as_str().unwrap_or_default();
    assert!(error.starts_with("cannot parse the receiver's response headers"), "{run}");
    node.shutdown(common::DRAIN).await.unwrap();
}
