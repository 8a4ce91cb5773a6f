//! Tests the worker protocol over plain HTTP, from creating a task to reading its output.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use campanile_server::Handlers;
use serde_json::{Value, json};

use crate::common::{self, http, within};

pub async fn call_api(api: SocketAddr, method: &str, path: &str, body: Value) -> (u16, Value) {
    let text = if body.is_null() { String::new() } else { body.to_string() };
    let response = http::send(api, method, &format!("/v1/namespaces/default/{path}"), &[], text.as_bytes()).await;
    let body = if response.body.is_empty() { Value::Null } else { response.json() };
    (response.status, body)
}

pub async fn claim(api: SocketAddr, extra: Value) -> Value {
    let mut claim = json!({"worker": "w1", "queues": ["mail"], "wait": "20s"});
    claim.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    let (status, response) = within("a response to a claim", call_api(api, "POST", "claims", claim)).await;
    assert_eq!(status, 200, "{response}");
    response
}

async fn trigger(api: SocketAddr) -> String {
    let (status, response) = call_api(api, "POST", "tasks/welcome/trigger", Value::Null).await;
    assert_eq!(status, 202, "{response}");
    response["run"].as_str().expect("a run").to_owned()
}

async fn complete_with(api: SocketAddr, run: &str, token: &Value, output: Value) -> (u16, Value) {
    let item = json!({"run": run, "token": token, "result": "succeed", "output": output});
    call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item]})).await
}

async fn create(api: SocketAddr, extra: Value) {
    let mut task = json!({"target": {"queue": {"name": "mail"}}, "payload": {"to": "a@b.example"}});
    task.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    let (status, response) = call_api(api, "PUT", "tasks/welcome", task).await;
    assert!(status < 300, "{response}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_claims_heartbeats_and_completes_a_run() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    let waiting = tokio::spawn(claim(api, json!({"claim_id": "1", "capacity": 4})));
    let responding = async {
        // A waiting worker is not registered at once, but only when its claim returns.
        while http::send(api, "GET", "/metrics", &[], b"").await.status != 200 {}
    };
    within("the node answers", responding).await;
    let run = trigger(api).await;
    let claimed = waiting.await.unwrap();
    let first = &claimed["runs"][0];
    assert_eq!((&first["run"], &first["attempt"], &first["queue"]), (&json!(run), &json!(1), &json!("mail")));
    assert_eq!((&first["payload"]["to"], &first["checkpoint"]), (&json!("a@b.example"), &Value::Null));
    assert_eq!(
        claim(api, json!({"claim_id": "1"})).await["runs"],
        claimed["runs"],
        "a repeated claim returns the same runs"
    );

    let token = &first["token"];
    let lease = json!({"run": run, "token": token, "progress": 0.4, "checkpoint": {"sent": 3}});
    let heartbeat = json!({"worker": "w1", "runs": [lease, {"run": run, "token": 7}]});
    let (_, renewed) = call_api(api, "POST", "beats", heartbeat).await;
    assert_eq!((&renewed["runs"][0]["state"], &renewed["runs"][0]["expires_in"]), (&json!("ok"), &json!("30s")));
    assert_eq!(renewed["runs"][1]["state"], "lost");
    let further = json!({"worker": "w1", "runs": [{"run": run, "token": token, "progress": 0.7}]});
    assert_eq!(call_api(api, "POST", "beats", further).await.1["runs"][0]["state"], "ok");
    let (_, view) = call_api(api, "GET", &format!("runs/{run}"), Value::Null).await;
    assert_eq!(view["progress"], json!(0.7), "progress is stored even if the lease needs no renewal");
    let (_, why) = call_api(api, "GET", &format!("runs/{run}/why"), Value::Null).await;
    assert_eq!((&why["why"], &why["state"]), (&json!("running"), &json!("running")));

    let end = |result: &str, extra: Value| {
        let mut item = json!({"run": run, "token": token, "result": result});
        item.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item]}))
    };
    let (_, again) = end("fail", json!({"error": "no route", "retry": "0s"})).await;
    assert_eq!((&again["runs"][0]["status"], &again["runs"][0]["state"]), (&json!(200), &json!("retrying")));
    let second = claim(api, json!({})).await;
    assert_eq!((&second["runs"][0]["attempt"], &second["runs"][0]["checkpoint"]), (&json!(2), &json!({"sent": 3})));
    let (_, stale) = end("succeed", json!({})).await;
    assert_eq!((&stale["runs"][0]["status"], &stale["runs"][0]["state"]), (&json!(409), &json!("lease_lost")));
    let token = &second["runs"][0]["token"];
    for _ in 0..2 {
        let (_, done) = complete_with(api, &run, token, json!([1])).await;
        assert_eq!((&done["runs"][0]["status"], &done["runs"][0]["state"]), (&json!(200), &json!("succeeded")));
    }
    let (_, another) = complete_with(api, &run, token, json!([2])).await;
    assert_eq!((&another["runs"][0]["status"], &another["runs"][0]["code"]), (&json!(409), &json!("run_finished")));
    let (_, view) = call_api(api, "GET", &format!("runs/{run}"), Value::Null).await;
    assert_eq!((&view["state"], &view["output"], &view["worker"]), (&json!("succeeded"), &json!([1]), &json!("w1")));
    let (_, workers) = call_api(api, "GET", "workers", Value::Null).await;
    assert_eq!((&workers["items"][0]["name"], &workers["items"][0]["state"]), (&json!("w1"), &json!("alive")));
    let (_, queue) = call_api(api, "GET", "queues/mail", Value::Null).await;
    assert_eq!((&queue["waiting"], &queue["leased"]), (&json!(0), &json!(0)));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_now_makes_a_run_claimable() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    let run = trigger(api).await;
    let first = claim(api, json!({})).await;
    let path = format!("runs/{run}/retry-now");
    let now = || call_api(api, "POST", &path, Value::Null);
    let (status, rejected) = now().await;
    let detail = rejected["detail"].as_str().unwrap_or_default();
    assert!(
        status == 409 && rejected["code"] == "run_live" && detail.contains("worker \"w1\" is running it"),
        "{rejected}"
    );
    let item = json!({"run": run, "token": first["runs"][0]["token"], "result": "fail", "error": "no", "retry": "1h"});
    let (_, failed) = call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item]})).await;
    assert_eq!(failed["runs"][0]["state"], "retrying", "{failed}");
    let (status, pending) = now().await;
    assert_eq!((status, &pending["state"]), (200, &json!("pending")), "{pending}");
    let second = claim(api, json!({})).await;
    assert_eq!((&second["runs"][0]["run"], &second["runs"][0]["attempt"]), (&json!(run), &json!(2)));
    node.shutdown(common::DRAIN).await.unwrap();
}

/// Returns the node's applied index.
async fn applied(api: SocketAddr) -> u64 {
    http::send(api, "GET", "/v1/cluster", &[], b"").await.json()["applied"].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_completion_writes_no_log_entry() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    let run = trigger(api).await;
    let claimed = claim(api, json!({})).await;
    let token = &claimed["runs"][0]["token"];
    let first = complete_with(api, &run, token, json!([1])).await;
    assert_eq!(first.1["runs"][0]["state"], "succeeded");
    let before = applied(api).await;
    for _ in 0..60 {
        assert_eq!(complete_with(api, &run, token, json!([1])).await, first);
    }
    let written = applied(api).await - before;
    assert!(written < 30, "{written} entries for sixty requests");
    let (_, another) = complete_with(api, &run, token, json!([2])).await;
    assert_eq!(another["runs"][0]["code"], "run_finished");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_on_unknown_runs_write_no_log_entry() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let runs: Vec<Value> = (1..500).map(|number| json!({"run": format!("r{number}"), "token": number})).collect();
    let mut ended = runs.clone();
    ended.iter_mut().for_each(|run| run["result"] = json!("succeed"));
    let before = applied(api).await;
    for _ in 0..30 {
        let (_, renewed) = call_api(api, "POST", "beats", json!({"worker": "w1", "runs": runs})).await;
        assert_eq!(renewed["runs"][498]["state"], "lost", "{renewed}");
        let (_, completed) = call_api(api, "POST", "completions", json!({"worker": "w1", "runs": ended})).await;
        assert_eq!(completed["runs"][498]["code"], "lease_lost", "{completed}");
    }
    let written = applied(api).await - before;
    assert!(written < 30, "{written} entries for sixty requests");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn payloads_checkpoints_and_outputs_keep_their_json_text() {
    // Parsing into JSON values would round the first number, and change the spelling of all these values.
    const TEXT: &str = r#"{"id":18446744073709551616,"n":[1E+2,-0,1.00],"a":"\u00e4\/"}"#;
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let send = async |method: &str, path: &str, body: &str| {
        let response = http::send(api, method, &format!("/v1/namespaces/default/{path}"), &[], body.as_bytes()).await;
        assert!(response.status < 300, "{}", response.json());
        response
    };
    let has = |response: &http::Response, field: &str| {
        let text = String::from_utf8_lossy(&response.body);
        assert!(text.contains(&format!(r#""{field}":{TEXT}"#)), "{text}");
    };
    let item = |claimed: &http::Response, extra: &str| {
        let run = &claimed.json()["runs"][0];
        format!(r#"{{"worker": "w1", "runs": [{{"run": {}, "token": {}, {extra}}}]}}"#, run["run"], run["token"])
    };
    let claim = r#"{"worker": "w1", "queues": ["mail"], "wait": "20s"}"#;
    let payload = format!(r#"{{"payload": {TEXT}}}"#);
    let task = format!(r#"{{"target": {{"queue": {{"name": "mail"}}}}, "payload": {TEXT}}}"#);
    send("PUT", "tasks/welcome", &task).await;
    has(&send("GET", "tasks/welcome", "").await, "payload");
    has(&send("GET", "tasks", "").await, "payload");

    send("POST", "tasks/welcome/trigger", "").await;
    let first = send("POST", "claims", claim).await;
    has(&first, "payload");
    send("POST", "beats", &item(&first, &format!(r#""checkpoint": {TEXT}"#))).await;
    send("POST", "completions", &item(&first, r#""result": "fail", "retry": "0s""#)).await;
    let second = send("POST", "claims", claim).await;
    has(&second, "checkpoint");
    send("POST", "completions", &item(&second, &format!(r#""result": "succeed", "output": {TEXT}"#))).await;
    let run = format!("runs/{}", second.json()["runs"][0]["run"].as_str().unwrap());
    let ended = send("GET", &run, "").await;
    has(&ended, "output");
    has(&ended, "payload");

    for again in ["tasks/welcome/trigger", &format!("{run}/retry")] {
        send("POST", again, &payload).await;
        let claimed = send("POST", "claims", claim).await;
        has(&claimed, "payload");
        has(&send("GET", &format!("runs/{}", claimed.json()["runs"][0]["run"].as_str().unwrap()), "").await, "payload");
        send("POST", "completions", &item(&claimed, r#""result": "succeed""#)).await;
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn selected_dead_letters_are_replayed_with_a_new_payload() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    let runs = [trigger(api).await, trigger(api).await, trigger(api).await];
    for run in claim(api, json!({"max": 3})).await["runs"].as_array().unwrap() {
        let item = json!({"run": run["run"], "token": run["token"], "result": "fail", "retry": "never"});
        let (_, ended) = call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item]})).await;
        assert_eq!(ended["runs"][0]["state"], "failed");
    }
    let replay = json!({"runs": [runs[1], "r5"], "payload": {"to": "b@b.example"}});
    let (_, replayed) = call_api(api, "POST", "queues/mail/dead/replay", replay).await;
    assert_eq!(replayed["runs"][0], json!({"run": "r5", "code": "run_not_found"}));
    let again = claim(api, json!({})).await["runs"][0].clone();
    assert_eq!((&again["run"], &again["payload"]["to"]), (&replayed["runs"][1]["replayed_as"], &json!("b@b.example")));
    let (_, purged) = call_api(api, "POST", "queues/mail/dead/purge", json!({"runs": [runs[2]]})).await;
    assert_eq!(purged["runs"], json!([{"run": runs[2]}]));
    let (_, purged) = call_api(api, "POST", "queues/mail/dead/purge", json!({"runs": []})).await;
    assert_eq!(purged["runs"], json!([]), "an empty list selects no runs");
    let (_, dead) = call_api(api, "GET", "queues/mail/dead", Value::Null).await;
    assert_eq!((dead["items"].as_array().map(Vec::len), &dead["items"][0]["id"]), (Some(1), &json!(runs[0])));
    for invalid in [json!({"runs": [runs[0]], "task": "welcome"}), json!({"payload": 1})] {
        assert_eq!(call_api(api, "POST", "queues/mail/dead/purge", invalid).await.0, 400);
    }
    // Each run would get its own copy of the payload.
    let many: Vec<String> = (1..=100).map(|run| format!("r{run}")).collect();
    let copies = json!({"runs": many, "payload": "x".repeat(50_000)});
    let (status, rejected) = call_api(api, "POST", "queues/mail/dead/replay", copies).await;
    assert_eq!((status, &rejected["code"], &rejected["field"]), (400, &json!("limit_exceeded"), &json!("runs")));
    let (_, purged) = call_api(api, "POST", "queues/mail/dead/purge", Value::Null).await;
    assert_eq!(purged["runs"], json!([{"run": runs[0]}]), "the body is optional");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_dead_letter_per_dedup_key_is_replayed() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({"dedup": {"key": "{{ payload.to }}", "ttl": "1h"}})).await;
    for to in ["b", "c"] {
        assert_eq!(call_api(api, "POST", "tasks/welcome/trigger", json!({"payload": {"to": to}})).await.0, 202);
    }
    for run in claim(api, json!({"max": 2})).await["runs"].as_array().unwrap() {
        let item = json!({"run": run["run"], "token": run["token"], "result": "fail", "retry": "never"});
        call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item]})).await;
    }
    let (_, replayed) = call_api(api, "POST", "queues/mail/dead/replay", json!({"payload": {"to": "d"}})).await;
    let [first, second] = [0, 1].map(|index| &replayed["runs"][index]);
    assert!(first["replayed_as"].is_string() && first["code"].is_null(), "{replayed}");
    assert_eq!(second, &json!({"run": second["run"], "code": "deduplicated"}));
    let (_, dead) = call_api(api, "GET", "queues/mail/dead", Value::Null).await;
    assert_eq!((dead["items"].as_array().map(Vec::len), &dead["items"][0]["id"]), (Some(1), &second["run"]));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_releases_and_replays_return_the_first_result() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    let run = trigger(api).await;
    let end = async |worker: &str, token: &Value, extra: Value| {
        let mut item = json!({"run": run, "token": token});
        item.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        call_api(api, "POST", "completions", json!({"worker": worker, "runs": [item]})).await.1["runs"][0].clone()
    };
    let token = claim(api, json!({})).await["runs"][0]["token"].clone();
    let released = end("w1", &token, json!({"result": "release"})).await;
    assert_eq!(released, json!({"run": run, "status": 200, "state": "pending"}));
    let next = claim(api, json!({"worker": "w2"})).await["runs"][0]["token"].clone();
    assert_eq!(end("w1", &token, json!({"result": "release"})).await, released, "although another worker has it");
    assert_eq!(end("w2", &next, json!({"result": "fail", "retry": "never"})).await["state"], "failed");

    let path = "/v1/namespaces/default/queues/mail/dead/replay";
    let named = json!({"runs": [run]}).to_string();
    let replay = async || http::send(api, "POST", path, &[("idempotency-key", "once")], named.as_bytes()).await.json();
    let (first, second) = tokio::join!(replay(), replay());
    let again = &first["runs"][0]["replayed_as"];
    assert!(again.is_string() && first == second, "{first} {second}");
    assert_eq!(
        call_api(api, "POST", "queues/mail/dead/replay", json!({"runs": [run]})).await.1,
        first,
        "without a key, too"
    );
    let otherwise = json!({"runs": [run, again], "payload": 7});
    let replaced = json!({"run": run, "replayed_as": again, "code": "no_dead_letter"});
    let (_, reply) = call_api(api, "POST", "queues/mail/dead/replay", otherwise).await;
    assert_eq!(reply["runs"], json!([replaced, {"run": again, "code": "run_live"}]));
    let (_, reply) = call_api(api, "POST", "queues/mail/dead/purge", json!({"runs": [run]})).await;
    assert_eq!(reply["runs"], json!([replaced]));
    let rejected = http::send(api, "POST", path, &[("idempotency-key", "all")], b"").await;
    assert_eq!((rejected.status, &rejected.json()["field"]), (400, &json!("Idempotency-Key")));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_at_most_once_run_is_requeued_only_if_declined() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({"delivery": "at_most_once"})).await;
    let run = trigger(api).await;
    for (result, state) in [("decline", "pending"), ("release", "failed")] {
        let token = claim(api, json!({})).await["runs"][0]["token"].clone();
        let lease = json!({"worker": "w1", "runs": [{"run": run, "token": token}]});
        assert_eq!(call_api(api, "POST", "beats", lease).await.1["runs"][0]["state"], "ok");
        let item = json!({"run": run, "token": token, "result": result});
        let (_, ended) = call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item]})).await;
        assert_eq!(ended["runs"][0]["state"], state, "{ended}");
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_replays_start_each_dead_letter_once() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    for _ in 0..3 {
        let run = trigger(api).await;
        let token = claim(api, json!({})).await["runs"][0]["token"].clone();
        let item = json!({"run": run, "token": token, "result": "fail", "retry": "never"});
        call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item]})).await;
    }
    let replay = || call_api(api, "POST", "queues/mail/dead/replay", json!({}));
    let ((_, first), (_, second)) = tokio::join!(replay(), replay());
    // A replay that starts after the other has finished finds no runs.
    let lists = [&first, &second].map(|response| response["runs"].as_array().unwrap());
    assert!(lists.iter().all(|runs| runs.iter().all(|run| run["replayed_as"].is_string())), "{first} {second}");
    let again = claim(api, json!({"max": 9})).await;
    assert_eq!(again["runs"].as_array().map(Vec::len), Some(3), "{again}");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retry_needs_a_payload_that_resolves_its_keys() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let put = async |extra: Value| {
        let mut task = json!({"target": {"queue": {"name": "mail"}}});
        task.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        call_api(api, "PUT", "tasks/welcome", task).await.0
    };
    assert_eq!(put(json!({})).await, 201);
    let runs = [trigger(api).await, trigger(api).await];
    for run in claim(api, json!({"max": 2})).await["runs"].as_array().unwrap() {
        let item = json!({"run": run["run"], "token": run["token"], "result": "fail", "retry": "never"});
        call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item]})).await;
    }
    let replay = async |request: Value| call_api(api, "POST", "queues/mail/dead/replay", request).await.1;
    let dry_run_result = replay(json!({"dry_run": true, "max": 1})).await;
    assert_eq!(dry_run_result, json!({"runs": [{"run": runs[0]}], "more": true}));
    assert_eq!(
        replay(json!({"dry_run": true, "max": 2})).await["more"],
        json!(false),
        "there are no more dead letters"
    );
    let path = "/v1/namespaces/default/tasks/welcome/trigger";
    let once = async || http::send(api, "POST", path, &[("idempotency-key", "once")], b"").await.json();
    let first = once().await;

    assert_eq!(put(json!({"concurrency": {"key": "customer-{{ payload.customer }}", "limit": 1}})).await, 200);
    assert_eq!(once().await["run"], first["run"], "the idempotency key names the first run");
    let (status, rejected) = call_api(api, "POST", &format!("runs/{}/retry", runs[0]), Value::Null).await;
    assert_eq!((status, &rejected["field"]), (400, &json!("concurrency.key")), "{rejected}");
    let rejected = runs.each_ref().map(|run| json!({"run": run, "code": "invalid_field"}));
    for dry_run in [true, false] {
        assert_eq!(replay(json!({"dry_run": dry_run})).await["runs"], json!(rejected), "{dry_run}");
    }
    assert_eq!(
        replay(json!({"runs": [runs[0]]})).await["runs"],
        json!([rejected[0]]),
        "a run selected by id is rejected too"
    );
    let dry_run_result = replay(json!({"dry_run": true, "payload": {"customer": 7}})).await;
    assert_eq!(dry_run_result["runs"], json!(runs.each_ref().map(|run| json!({"run": run}))));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_webhooks_share_one_dead_letter_queue() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let (status, none) = call_api(api, "GET", "queues/@http/dead", Value::Null).await;
    assert_eq!((status, &none["items"]), (200, &json!([])), "the queue need not exist");
    let unreachable = json!({"http": {"url": format!("http://{}/", common::free_address())}});
    for task in ["a", "b"] {
        let (_, put) = call_api(
            api,
            "PUT",
            &format!("tasks/{task}"),
            json!({"target": unreachable, "retry": {"max_attempts": 1}}),
        )
        .await;
        assert_eq!(put["code"], Value::Null, "{put}");
        call_api(api, "POST", &format!("tasks/{task}/trigger"), Value::Null).await;
    }
    let dead = async |count: usize| loop {
        let (_, dead) = call_api(api, "GET", "queues/@http/dead", Value::Null).await;
        let dead = dead["items"].as_array().expect("a list").clone();
        if dead.len() == count {
            return dead;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    let both = within("both have failed", dead(2)).await;
    let of_b = both.iter().find(|run| run["task"] == "b").expect("a run of b")["id"].clone();
    let (_, dry_run_result) =
        call_api(api, "POST", "queues/@http/dead/replay", json!({"task": "b", "dry_run": true})).await;
    assert_eq!(dry_run_result["runs"], json!([{"run": of_b}]));
    let (_, purged) = call_api(api, "POST", "queues/@http/dead/purge", json!({"task": "b"})).await;
    assert_eq!(purged["runs"], json!([{"run": of_b}]));
    let first = within("the other is left", dead(1)).await[0]["id"].clone();
    let (_, replayed) = call_api(api, "POST", "queues/@http/dead/replay", json!({"payload": 7})).await;
    assert_eq!(replayed["runs"][0]["run"], first);
    let again = within("the replayed run fails", async {
        loop {
            let dead = dead(1).await;
            if dead[0]["id"] != first {
                return dead[0].clone();
            }
        }
    });
    assert_eq!(again.await["id"], replayed["runs"][0]["replayed_as"]);
    // No run waits in this queue, so it cannot be paused, claimed from or deleted.
    for (method, path, body, expected) in [
        ("PUT", "queues/@http", json!({"paused": true}), (400, "invalid_field")),
        ("PUT", "queues/@http", json!({"retention": "400d"}), (400, "limit_exceeded")),
        ("POST", "claims", json!({"worker": "w", "queues": ["@http"]}), (400, "invalid_field")),
        ("DELETE", "queues/@http", Value::Null, (404, "queue_not_found")),
        ("GET", "queues/@http", Value::Null, (404, "queue_not_found")),
    ] {
        let (status, rejected) = call_api(api, method, path, body).await;
        assert_eq!((status, rejected["code"].as_str().unwrap_or_default()), expected, "{method} {path}: {rejected}");
    }
    assert_eq!(call_api(api, "GET", "queues", Value::Null).await.1["items"], json!([]));
    let (status, queue) = call_api(api, "PUT", "queues/@http", json!({"retention": "30d"})).await;
    assert_eq!((status, &queue["retention"]), (200, &json!("30d")), "the retention of its dead letters can be set");
    assert_eq!(call_api(api, "DELETE", "queues/@http", Value::Null).await.1["code"], "queue_not_empty");
    call_api(api, "POST", "queues/@http/dead/purge", json!({})).await;
    assert_eq!(call_api(api, "DELETE", "queues/@http", Value::Null).await.0, 204);
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_workers_run_goes_to_the_next_worker() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    let run = trigger(api).await;
    assert_eq!(claim(api, json!({"lease": "1s"})).await["runs"][0]["run"], json!(run));
    // The first heartbeat never arrives, so the attempt is not counted.
    let next = claim(api, json!({"worker": "w2"})).await;
    assert_eq!((&next["runs"][0]["run"], &next["runs"][0]["attempt"]), (&json!(run), &json!(1)));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_run_reports_that_its_workers_are_paused() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    claim(api, json!({"wait": "0s"})).await;
    let why = format!("runs/{}/why", trigger(api).await);
    let wait_for_detail = async |expected: &str| {
        // A new worker is registered shortly after its first claim.
        while !call_api(api, "GET", &why, Value::Null).await.1["detail"].as_str().unwrap().contains(expected) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    within("the worker is registered", wait_for_detail("including this one")).await;
    call_api(api, "POST", "workers/w1/pause", Value::Null).await;
    within("the worker is paused", wait_for_detail("paused or drained")).await;
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn labels_that_match_no_worker_give_a_warning() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let warned = async |extra: Value| {
        let (status, task) = call_api(api, "PUT", "tasks/picky", extra).await;
        assert!(status < 300, "{task}");
        let warning = &task["warnings"][0];
        (warning["code"] == "no_workers").then(|| warning["field"].as_str().unwrap().to_owned())
    };
    let wants = |gpu: &str| json!({"target": {"queue": {"name": "mail", "labels": {"gpu": gpu}}}});
    assert_eq!(warned(wants("yes")).await, None, "no warning while the queue has no workers");
    claim(api, json!({"wait": "0s", "labels": {"gpu": "yes"}})).await;
    let registered = async {
        // A new worker is registered shortly after its first claim.
        while warned(wants("no")).await.is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    within("the worker is registered", registered).await;
    assert_eq!(warned(wants("no")).await.as_deref(), Some("target.queue.labels"));
    assert_eq!(warned(wants("yes")).await, None);
    let all = json!({"target": {"queue": {"name": "mail"}}, "broadcast": {"labels": {"zone": "eu"}}});
    assert_eq!(warned(all).await.as_deref(), Some("broadcast.labels"));
    let on = |node: &str| json!({"target": {"exec": {"argv": ["/bin/true"], "labels": {"node": node}}}});
    assert_eq!(warned(on("99")).await.as_deref(), Some("target.exec.labels"));
    assert_eq!(warned(on("1")).await, None);
    let batch_body = format!("{}\n{}\n", wants("yes"), wants("no"));
    let batch = http::send(api, "POST", "/v1/namespaces/default/tasks:batch", &[], batch_body.as_bytes()).await;
    let text = String::from_utf8(batch.body).unwrap();
    let warned: Vec<bool> = text.lines().map(|line| line.contains("no_workers")).collect();
    assert_eq!(warned, [false, true], "{text}");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_never_heartbeats_gets_one_run_at_a_time() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    for _ in 0..3 {
        trigger(api).await;
    }
    let runs = async || {
        let claimed = claim(api, json!({"max": 9, "lease": "1s"})).await;
        claimed["runs"].as_array().expect("a list").clone()
    };
    assert_eq!(runs().await.len(), 3);
    let single = runs().await;
    assert_eq!(single.len(), 1, "the first runs were requeued without a heartbeat");
    let heartbeat = json!({"worker": "w1", "runs": [{"run": single[0]["run"], "token": single[0]["token"]}]});
    assert_eq!(call_api(api, "POST", "beats", heartbeat).await.1["runs"][0]["state"], "ok");
    assert_eq!(runs().await.len(), 2, "a heartbeat ends the probation");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn completing_or_releasing_runs_avoids_probation() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    for (new_runs, result) in [(2, "succeed"), (2, "release"), (0, "succeed")] {
        for _ in 0..new_runs {
            trigger(api).await;
        }
        let claimed = claim(api, json!({"max": 9})).await;
        let runs = claimed["runs"].as_array().expect("a list");
        assert_eq!(runs.len(), 2, "the worker is not on probation");
        let item = |run: &Value| json!({"run": run["run"], "token": run["token"], "result": result});
        let ends = json!({"worker": "w1", "runs": runs.iter().map(item).collect::<Vec<_>>()});
        assert_eq!(call_api(api, "POST", "completions", ends).await.0, 200);
        // The node checks the outcome of a claim only after this delay.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn another_worker_cannot_use_a_fencing_token() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    let run = trigger(api).await;
    let token = claim(api, json!({})).await["runs"][0]["token"].clone();
    let heartbeat = json!({"worker": "w2", "runs": [{"run": run, "token": token}]});
    assert_eq!(call_api(api, "POST", "beats", heartbeat).await.1["runs"][0]["state"], "lost");
    let released = json!({"worker": "w2", "runs": [{"run": run, "token": token, "result": "release"}]});
    assert_eq!(call_api(api, "POST", "completions", released).await.1["runs"][0]["code"], "lease_lost");
    assert_eq!(complete_with(api, &run, &token, json!(1)).await.1["runs"][0]["state"], "succeeded");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_node_runs_waiting_handlers_after_resume() {
    let handlers = Handlers::default();
    handlers.register("greet", |_, _: Value| async { Ok(()) });
    let node = common::single_node(|config| config.handlers = handlers).await;
    let api = node.api_address().unwrap();
    create(api, json!({"target": {"handler": {"name": "greet"}}})).await;
    let succeeds = async |run: String| {
        while call_api(api, "GET", &format!("runs/{run}"), Value::Null).await.1["state"] != "succeeded" {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    within("the node runs the handler", succeeds(trigger(api).await)).await;
    assert_eq!(call_api(api, "POST", "workers/node-1/drain", Value::Null).await.0, 200);
    let run = trigger(api).await;
    // The node's executor claims meanwhile, and gets nothing.
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(call_api(api, "POST", "workers/node-1/resume", Value::Null).await.0, 200);
    within("the waiting run succeeds", succeeds(run)).await;
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancel_or_a_shutdown_ends_a_waiting_claim() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    let run = trigger(api).await;
    let token = claim(api, json!({})).await["runs"][0]["token"].clone();
    let begun = Instant::now();
    let waiting = tokio::spawn(claim(api, json!({})));
    // If the claim arrives after the cancel, it waits, and the next cancel ends it.
    let cancelling = async {
        let (status, _) = call_api(api, "POST", &format!("runs/{run}/cancel"), Value::Null).await;
        assert_eq!(status, 200);
        while !waiting.is_finished() {
            let run = trigger(api).await;
            call_api(api, "POST", &format!("runs/{run}/cancel"), Value::Null).await;
        }
        waiting.await.unwrap()
    };
    let response = within("the claim is answered", cancelling).await;
    assert!(begun.elapsed() < Duration::from_secs(15));
    // The claim may also have taken one of the later runs, just before that was cancelled.
    let reports_cancel = response["cancelled"][0] == json!({"run": run, "token": token});
    assert!(reports_cancel || response["runs"][0]["run"].is_string(), "{response}");
    let heartbeat = json!({"worker": "w1", "runs": [{"run": run, "token": token}]});
    let (_, renewed) = call_api(api, "POST", "beats", heartbeat).await;
    assert_eq!(renewed["runs"][0]["state"], "cancel");

    let waiting = tokio::spawn(claim(api, json!({"queues": ["mail"], "worker": "w9"})));
    let stopping = Instant::now();
    node.shutdown(common::DRAIN).await.unwrap();
    assert!(stopping.elapsed() < Duration::from_secs(8), "a waiting claim does not delay shutdown");
    // The claim may not have been accepted before the node stopped listening.
    drop(waiting.await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_honours_its_pause_and_concurrency_settings() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    for _ in 0..3 {
        trigger(api).await;
    }
    let (status, queue) = call_api(api, "PUT", "queues/mail", json!({"paused": true})).await;
    assert_eq!((status, &queue["paused"], &queue["waiting"]), (200, &json!(true), &json!(3)));
    assert_eq!(claim(api, json!({"max": 9, "wait": "0s"})).await["runs"], json!([]));
    // Send the queue back as it was read, with changed settings.
    let mut settings = queue;
    settings["paused"] = json!(false);
    settings["concurrency"] = json!(2);
    assert_eq!(call_api(api, "PUT", "queues/mail", settings).await.0, 200);
    let two = claim(api, json!({"max": 9})).await;
    assert_eq!(two["runs"].as_array().map(Vec::len), Some(2));
    let (_, all) = call_api(api, "GET", "queues/mail/runs", Value::Null).await;
    let states: Vec<_> = all["items"].as_array().unwrap().iter().map(|run| run["state"].clone()).collect();
    assert_eq!(states, ["running", "running", "pending"]);
    let (_, first) = call_api(api, "GET", "queues/mail/runs?limit=2", Value::Null).await;
    let token = first["next_page_token"].as_str().expect("there is another page");
    let (_, second) = call_api(api, "GET", &format!("queues/mail/runs?page_token={token}"), Value::Null).await;
    assert_eq!((&second["items"][0], second["items"].as_array().map(Vec::len)), (&all["items"][2], Some(1)));
    assert_eq!(call_api(api, "GET", "queues/absent/runs", Value::Null).await.1["code"], "queue_not_found");
    let waiting = tokio::spawn(claim(api, json!({"worker": "w2"})));
    let item = |index: usize| json!({"run": two["runs"][index]["run"], "token": two["runs"][index]["token"], "result": "succeed"});
    let (_, done) = call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item(0)]})).await;
    assert_eq!(done["runs"][0]["status"], 200);
    assert_eq!(waiting.await.unwrap()["runs"].as_array().map(Vec::len), Some(1), "the completion frees a permit");
    assert_eq!(call_api(api, "DELETE", "queues/mail", Value::Null).await.1["code"], "queue_not_empty");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_run_or_queue_does_not_fail_the_others() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    trigger(api).await;
    trigger(api).await;
    let claimed = claim(api, json!({"queues": ["nope", "mail", "neither"], "max": 2})).await;
    assert_eq!(claimed["runs"].as_array().map(Vec::len), Some(2), "{claimed}");
    let rejected: Vec<_> =
        claimed["refused"].as_array().unwrap().iter().map(|item| (&item["queue"], &item["code"])).collect();
    let code = json!("queue_not_found");
    assert_eq!(rejected, [(&json!("nope"), &code), (&json!("neither"), &code)]);
    let lease = |index: usize| json!({"run": claimed["runs"][index]["run"], "token": claimed["runs"][index]["token"]});
    for (extra, state, code) in [
        (json!({"progress": 1.01}), "ok", "limit_exceeded"),
        (json!({"progress": -0.1}), "ok", "invalid_field"),
        (json!({"progress": "x"}), "ok", "invalid_field"),
        (json!({"more": 1}), "ok", "unknown_field"),
        (json!({"token": "5"}), "refused", "invalid_field"),
    ] {
        let mut invalid = lease(1);
        invalid.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        let (status, renewed) =
            call_api(api, "POST", "beats", json!({"worker": "w1", "runs": [lease(0), invalid]})).await;
        assert_eq!((status, &renewed["runs"][0]["state"]), (200, &json!("ok")), "{extra}: {renewed}");
        let reply = &renewed["runs"][1];
        let run = &claimed["runs"][1]["run"];
        assert_eq!(
            (&reply["run"], &reply["state"], &reply["code"]),
            (run, &json!(state), &json!(code)),
            "{extra}: {renewed}"
        );
        assert_eq!(reply["expires_in"].is_null(), state == "refused", "{extra}: {renewed}");
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_worker_requests_name_the_field() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    create(api, json!({})).await;
    let long = "x".repeat(101);
    let oversized = "y".repeat(530_000);
    let many = vec!["mail"; 17];
    let claims = [
        (json!({"queues": ["mial"]}), 404, "queue_not_found", "queues[0]"),
        (json!({"queues": []}), 400, "invalid_field", "queues"),
        (json!({"queues": many}), 400, "limit_exceeded", "queues"),
        (json!({"queues": ["ma il"]}), 400, "invalid_field", "queues[0]"),
        (json!({"max": 0}), 400, "limit_exceeded", "max"),
        (json!({"max": 1001}), 400, "limit_exceeded", "max"),
        (json!({"max": -1}), 400, "limit_exceeded", "max"),
        (json!({"capacity": 0}), 400, "invalid_field", "capacity"),
        (json!({"wait": "31s"}), 400, "limit_exceeded", "wait"),
        (json!({"lease": "10ms"}), 400, "limit_exceeded", "lease"),
        (json!({"worker": ""}), 400, "invalid_field", "worker"),
        (json!({"worker": long}), 400, "limit_exceeded", "worker"),
        (json!({"worker": "node-1"}), 400, "invalid_field", "worker"),
        (json!({"que": 1}), 400, "unknown_field", "que"),
        (json!({"zone": "x".repeat(129)}), 400, "limit_exceeded", "zone"),
        (json!({"labels": {"a": "x".repeat(129)}}), 400, "limit_exceeded", "labels.a"),
        (json!({"labels": {"gpu=yes": ""}}), 400, "invalid_field", "labels.gpu=yes"),
    ];
    for (change, status, code, field) in claims {
        let mut claim = json!({"worker": "w1", "queues": ["mail"]});
        claim.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        let (got, problem) = call_api(api, "POST", "claims", claim).await;
        assert_eq!(
            (got, &problem["code"], &problem["field"]),
            (status, &json!(code), &json!(field)),
            "{change}: {problem}"
        );
    }
    let item = |extra: Value| {
        let mut item = json!({"run": "r1", "token": 1, "result": "succeed"});
        item.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        item
    };
    let items = [
        item(json!({})),
        item(json!({"output": oversized})),
        item(json!({"error": "why"})),
        item(json!({"result": "fail", "output": 1})),
        item(json!({"result": "fail", "retry": "x"})),
        item(json!({"result": "perhaps"})),
        item(json!({"more": 1})),
        json!(7),
        item(json!({})),
    ];
    let (status, response) = call_api(api, "POST", "completions", json!({"worker": "w1", "runs": items})).await;
    assert_eq!(status, 200, "{response}");
    let codes: Vec<_> = response["runs"].as_array().unwrap().iter().map(|run| run["code"].as_str().unwrap()).collect();
    let [too_much, invalid, unknown, lost] = ["limit_exceeded", "invalid_field", "unknown_field", "lease_lost"];
    assert_eq!(codes, [lost, too_much, invalid, invalid, invalid, invalid, unknown, invalid, lost]);
    let retry = &response["runs"][4];
    let nameless = &response["runs"][7];
    assert_eq!((&retry["run"], &retry["status"], &nameless["run"]), (&json!("r1"), &json!(400), &json!("r0")));
    assert!(retry["detail"].as_str().unwrap().starts_with("retry: "), "{retry}");
    let heartbeat = json!({"worker": "w1", "runs": [{"run": "r1", "token": 1, "checkpoint": oversized}]});
    let (_, response) = call_api(api, "POST", "beats", heartbeat).await;
    assert!(response["runs"][0]["reason"].as_str().unwrap().contains("530002 bytes"), "{response}");
    assert_eq!(response["runs"][0]["code"], "limit_exceeded", "{response}");
    for call in ["beats", "completions"] {
        let (status, rejected) = call_api(api, "POST", call, json!({"worker": "node-1", "runs": []})).await;
        assert_eq!((status, &rejected["field"]), (400, &json!("worker")), "{call}: a worker cannot use a node's name");
    }
    for (settings, field) in [
        (json!({"rate": "0/s"}), "rate"),
        (json!({"concurrency": 0}), "concurrency"),
        (json!({"paused": "yes"}), "paused"),
        (json!({"weak_after": "2h"}), "weak_after"),
        (json!({"weak_after": "1m"}), "weak_after"),
        (json!({"weak_after": "9s", "lost_after": "9s"}), "weak_after"),
    ] {
        let (status, problem) = call_api(api, "PUT", "queues/mail", settings).await;
        assert_eq!((status, &problem["field"]), (400, &json!(field)), "{problem}");
    }
    let settings = json!({"weak_after": "8s", "lost_after": "9s"});
    let (status, queue) = call_api(api, "PUT", "queues/mail", settings).await;
    assert_eq!((status, &queue["weak_after"]), (200, &json!("8s")), "{queue}");
    let task = |target: Value| json!({"target": {"queue": target}});
    for target in
        [json!({}), json!({"name": ""}), json!({"name": "a b"}), json!({"name": "mail", "fair_key": oversized})]
    {
        let (status, problem) = call_api(api, "PUT", "tasks/other", task(target.clone())).await;
        assert_eq!(status, 400, "{target}: {problem}");
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_finishes_a_deletion_that_its_request_has_left() {
    use campanile_model::{Command, DELETION_STEP, DeleteTask, TaskName};

    const TASK: &str = "/v1/namespaces/default/tasks/job";
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let send = async |method, path: &str, body: &str| {
        let kind = if path.ends_with(":batch") { "application/x-ndjson" } else { "application/json" };
        common::http::send(api, method, path, &[("content-type", kind)], body.as_bytes()).await
    };
    assert_eq!(send("PUT", TASK, r#"{"target":{"queue":{"name":"mail"}}}"#).await.status, 201);
    assert_eq!(send("POST", &format!("{TASK}/trigger:batch"), &"{}\n".repeat(DELETION_STEP + 1)).await.status, 200);
    let task = TaskName { namespace: "default".into(), name: "job".into() };
    let delete = Command::DeleteTask(DeleteTask { task, if_version: None, cancel_runs: true, only_closes: false });
    node.replica().propose(campanile_raft::Lane::Api, vec![delete]).await.unwrap();
    let is_gone = async {
        while let response = send("GET", TASK, "").await
            && response.status != 404
        {
            let task = response.json();
            assert_eq!(task["state"], "deleted");
            assert!(task["problem"].as_str().unwrap().starts_with("it is being deleted"), "{task}");
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    common::within("the task is gone", is_gone).await;
    assert_eq!(send("GET", "/v1/namespaces/default", "").await.json()["live_runs"], 0);
    node.shutdown(common::DRAIN).await.unwrap();
}
