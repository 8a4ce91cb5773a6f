//! Tests run events, as pages and as a stream.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::http::send;
use crate::common::{self, within};
use crate::work::{call_api, claim};

async fn finished_run(api: SocketAddr) -> Value {
    let (status, started) = call_api(api, "POST", "tasks/seen/trigger", Value::Null).await;
    assert_eq!(status, 202, "{started}");
    let run = claim(api, json!({})).await["runs"][0].clone();
    let item = json!({"run": run["run"], "token": run["token"], "result": "succeed"});
    call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item]})).await;
    run["run"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn events_come_in_order_as_pages_and_as_a_stream() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    for task in ["seen", "other"] {
        let (status, _) =
            call_api(api, "PUT", &format!("tasks/{task}"), json!({"target": {"queue": {"name": "mail"}}})).await;
        assert_eq!(status, 201);
    }
    let (_, start) = call_api(api, "GET", "events", Value::Null).await;
    assert_eq!(start["items"], json!([]), "without `after`, events start now");
    let next = start["next"].as_str().unwrap().to_owned();
    let run = finished_run(api).await;
    let page = async {
        loop {
            let (status, page) = call_api(api, "GET", &format!("events?after={next}&wait=5s"), Value::Null).await;
            assert_eq!(status, 200, "{page}");
            let states = page["items"].as_array().unwrap().iter().map(|event| event["state"].clone());
            let states: Vec<Value> = states.collect();
            if states.contains(&json!("succeeded")) {
                return (page, states);
            }
        }
    };
    let (page, states) = within("the run's events", page).await;
    assert_eq!(states, ["pending", "running", "succeeded"]);
    assert!(page["items"].as_array().unwrap().iter().all(|event| event["run"] == run && event["task"] == "seen"));
    let second = page["items"][1]["id"].as_str().unwrap();
    let (_, rest) = call_api(api, "GET", &format!("events?after={second}"), Value::Null).await;
    assert_eq!(rest["items"], json!([page["items"][2]]));
    let (_, none) = call_api(api, "GET", &format!("events?after={next}&task=other"), Value::Null).await;
    assert_eq!(none["items"], json!([]));

    let mut stream = TcpStream::connect(api).await.unwrap();
    let path = format!("/v1/namespaces/default/events?after={second}&state=succeeded");
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let another = finished_run(api).await;
    let mut received = String::new();
    while !received.contains(another.as_str().unwrap()) {
        let mut chunk = [0; 4096];
        let length = within("the stream sends more data", stream.read(&mut chunk)).await.unwrap();
        assert!(length > 0, "{received}");
        received += &String::from_utf8_lossy(&chunk[..length]);
    }
    assert!(received.contains("content-type: text/event-stream"), "{received}");
    assert!(received.contains("event: succeeded\ndata: {") && !received.contains("event: running"), "{received}");

    for (query, code, field) in [
        ("after=x", "invalid_field", "after"),
        ("after=99999999", "events_gone", "after"),
        ("after=99999999-3&wait=5s", "events_gone", "after"),
        ("wait=31s", "limit_exceeded", "wait"),
        ("state=done", "invalid_field", "state"),
        ("task=nobody", "task_not_found", ""),
        ("since=1", "unknown_field", "since"),
    ] {
        let (_, problem) = call_api(api, "GET", &format!("events?{query}"), Value::Null).await;
        assert_eq!(
            (&problem["code"], problem["field"].as_str().unwrap_or_default()),
            (&json!(code), field),
            "{problem}"
        );
    }
    let headers = [("accept", "text/event-stream"), ("last-event-id", "99999999")];
    let rejected = send(api, "GET", "/v1/namespaces/default/events", &headers, b"").await;
    assert_eq!((rejected.status, &rejected.json()["code"]), (410, &json!("events_gone")), "an id from another cluster");
    within("an open stream does not block shutdown", node.shutdown(common::DRAIN)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_namespace_has_no_old_events() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let call = async |method: &str, path: &str, body: &str| {
        send(api, method, &format!("/v1/namespaces/x{path}"), &[], body.as_bytes()).await
    };
    assert_eq!(call("PUT", "", "").await.status, 201);
    let beginning = call("GET", "/events", "").await.json()["next"].as_str().unwrap().to_owned();
    let since = format!("/events?after={beginning}");
    let events = async || call("GET", since.as_str(), "").await.json()["items"].as_array().unwrap().len();
    assert_eq!(call("PUT", "/tasks/old", r#"{"target": {"queue": {"name": "mail"}}}"#).await.status, 201);
    assert_eq!(call("POST", "/tasks/old/trigger", "").await.status, 202);
    assert!(events().await > 0);
    assert_eq!(call("DELETE", "?force=true", "").await.status, 204);
    assert_eq!(call("PUT", "", "").await.status, 201);
    assert_eq!(events().await, 0);
    node.shutdown(common::DRAIN).await.unwrap();
}
