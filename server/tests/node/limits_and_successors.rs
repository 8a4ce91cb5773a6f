//! Tests concurrency and rate limits, deduplication, successors and fan-out through the HTTP API.

use std::net::SocketAddr;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::common::{self, http, within};
use crate::work::{call_api, claim};

async fn put(api: SocketAddr, name: &str, extra: Value) {
    let mut task = json!({"target": {"queue": {"name": "mail"}}});
    task.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    let (status, response) = call_api(api, "PUT", &format!("tasks/{name}"), task).await;
    assert!(status < 300, "{response}");
}

async fn trigger(api: SocketAddr, name: &str, payload: Value) -> Value {
    let body = if payload.is_null() { Value::Null } else { json!({ "payload": payload }) };
    let (status, response) = call_api(api, "POST", &format!("tasks/{name}/trigger"), body).await;
    assert_eq!(status, 202, "{response}");
    response["run"].clone()
}

async fn view(api: SocketAddr, run: &Value) -> Value {
    call_api(api, "GET", &format!("runs/{}", run.as_str().unwrap()), Value::Null).await.1
}

async fn complete(api: SocketAddr, run: &Value, extra: Value) -> Value {
    let mut item = json!({"run": run["run"], "token": run["token"], "result": "succeed"});
    item.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    let (_, response) = call_api(api, "POST", "completions", json!({"worker": "w1", "runs": [item]})).await;
    response["runs"][0].clone()
}

/// Polls until a run is in `state`.
async fn wait_for_state(api: SocketAddr, run: &Value, state: &str) -> Value {
    let poll = async {
        loop {
            let view = view(api, run).await;
            if view["state"] == state {
                return view;
            }
            tokio::task::yield_now().await;
        }
    };
    within(&format!("run {run} is {state}"), poll).await
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limited_runs_follow_priority_cancel_and_rate_changes() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let rate_limited = |rate: &str| json!({"rate_limit": {"key": "post", "rate": rate}});
    put(api, "post", rate_limited("1/h")).await;
    let mut runs = Vec::new();
    for _ in 0..4 {
        runs.push(trigger(api, "post", Value::Null).await);
    }
    let path = |run: usize, action: &str| format!("runs/{}/{action}", runs[run].as_str().unwrap());
    let (_, why) = call_api(api, "GET", &path(2, "why"), Value::Null).await;
    assert_eq!(why["why"], "rate_reached", "{why}");
    let detail = why["detail"].as_str().unwrap();
    assert!(
        detail.starts_with("attempts are limited to 1/h for key \"post\"; 3 are waiting, including this one"),
        "{why}"
    );
    let (_, moved) = call_api(api, "POST", &path(3, "priority"), json!({"priority": 9})).await;
    assert_eq!(moved["priority"], 9, "{moved}");
    let (_, cancelled) = call_api(api, "POST", &path(1, "cancel"), Value::Null).await;
    assert_eq!(cancelled["state"], "cancelled", "{cancelled}");
    assert_eq!(claim(api, json!({"max": 9})).await["runs"].as_array().unwrap().len(), 1);
    put(api, "post", rate_limited("1000/s")).await;
    let claimed = claim(api, json!({"max": 9, "claim_id": "2"})).await;
    let claimed: Vec<&Value> = claimed["runs"].as_array().unwrap().iter().map(|run| &run["run"]).collect();
    assert_eq!(claimed, [&runs[3], &runs[2]]);
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limited_run_holds_no_concurrency_permit() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let concurrency = json!({"key": "shared", "limit": 1});
    put(api, "daily", json!({"concurrency": concurrency, "rate_limit": {"key": "day", "rate": "1/1d"}})).await;
    put(api, "other", json!({ "concurrency": concurrency })).await;
    trigger(api, "daily", Value::Null).await;
    let claimed = claim(api, json!({"max": 9})).await;
    complete(api, &claimed["runs"][0], json!({})).await;
    let waiting = trigger(api, "daily", Value::Null).await;
    let behind = trigger(api, "daily", Value::Null).await;
    let other = trigger(api, "other", Value::Null).await;
    let claimed = claim(api, json!({"max": 9, "claim_id": "2"})).await;
    let runs: Vec<&Value> = claimed["runs"].as_array().unwrap().iter().map(|run| &run["run"]).collect();
    assert_eq!(runs, [&other]);
    let before = format!("run {} has the same keys and is ahead of it: ", waiting.as_str().unwrap());
    for (run, before) in [(&waiting, ""), (&behind, before.as_str())] {
        let (_, why) = call_api(api, "GET", &format!("runs/{}/why", run.as_str().unwrap()), Value::Null).await;
        assert_eq!(why["why"], "rate_reached", "{why}");
        let expected = format!("{before}attempts are limited to ");
        assert!(why["detail"].as_str().unwrap().starts_with(&expected), "{why}");
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_concurrency_key_is_shared_across_tasks() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let concurrency = json!({"key": "customer-{{ payload.customer }}", "limit": 1});
    for task in ["bill", "remind"] {
        put(api, task, json!({ "concurrency": concurrency })).await;
    }
    let first = trigger(api, "bill", json!({"customer": 7})).await;
    let second = trigger(api, "remind", json!({"customer": 7})).await;
    let third = trigger(api, "remind", json!({"customer": 7})).await;
    let other = trigger(api, "remind", json!({"customer": 8})).await;
    let claimed = claim(api, json!({"max": 9})).await;
    let runs: Vec<&Value> = claimed["runs"].as_array().unwrap().iter().map(|run| &run["run"]).collect();
    assert_eq!(runs, [&first, &other]);
    assert_eq!(claimed["runs"][0]["payload"], json!({"customer": 7}));
    let (_, why) = call_api(api, "GET", &format!("runs/{}/why", second.as_str().unwrap()), Value::Null).await;
    assert_eq!(why["why"], "concurrency_reached", "{why}");
    let expected = format!("1 runs with key \"customer-7\" are active ({})", first.as_str().unwrap());
    assert!(why["detail"].as_str().unwrap().contains(&expected), "{why}");

    let urgent = format!("runs/{}/priority", third.as_str().unwrap());
    assert_eq!(call_api(api, "POST", &urgent, json!({"priority": 9})).await.0, 200);
    let (_, rejected) = call_api(api, "POST", &urgent, json!({"priority": 101})).await;
    assert_eq!((&rejected["code"], &rejected["field"]), (&json!("limit_exceeded"), &json!("priority")));
    complete(api, &claimed["runs"][0], json!({})).await;
    assert_eq!(claim(api, json!({"max": 9})).await["runs"][0]["run"], third, "the higher priority goes first");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_run_names_the_run_that_blocks_it() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    for (name, limit) in [("few", 1), ("many", 9)] {
        put(api, name, json!({"concurrency": {"key": "shared", "limit": limit}})).await;
    }
    trigger(api, "few", Value::Null).await;
    let before = trigger(api, "few", Value::Null).await;
    let behind = trigger(api, "many", Value::Null).await;
    // This run waits too, but blocks no other run.
    trigger(api, "few", Value::Null).await;
    let reason = async |run: &Value| {
        let (_, why) = call_api(api, "GET", &format!("runs/{}/why", run.as_str().unwrap()), Value::Null).await;
        why["detail"].as_str().unwrap().to_owned()
    };
    let held_up = format!("behind runs whose tasks have a lower limit ({})", before.as_str().unwrap());
    let of_before = reason(&before).await;
    let of_behind = reason(&behind).await;
    assert!(of_behind.ends_with(&held_up), "{of_behind}");
    assert!(of_before.ends_with("including this one"), "{of_before}");
    put(api, "in-turn", json!({"overlap": "buffer_all"})).await;
    let first = trigger(api, "in-turn", Value::Null).await;
    let next = trigger(api, "in-turn", Value::Null).await;
    let first = format!("an earlier run of its task is live ({})", first.as_str().unwrap());
    assert_eq!(reason(&next).await, first);
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_that_cannot_start_is_explained() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    put(api, "keyed", json!({"concurrency": {"key": "{{ payload.customer }}", "limit": 1}})).await;
    put(api, "work", json!({"on_success": "keyed", "on_end": "nobody"})).await;
    let run = trigger(api, "work", Value::Null).await;
    let claimed = claim(api, json!({})).await;
    complete(api, &claimed["runs"][0], json!({})).await;
    let explanation = async {
        loop {
            let (_, why) = call_api(api, "GET", &format!("runs/{}/why", run.as_str().unwrap()), Value::Null).await;
            let detail = why["detail"].as_str().unwrap().to_owned();
            // Successors start shortly after the run ends.
            if detail.contains("was not triggered") {
                return detail;
            }
            tokio::task::yield_now().await;
        }
    };
    let detail = within("the failure is explained", explanation).await;
    assert!(detail.contains("\"keyed\" was not triggered: payload.customer is missing"), "{detail}");
    assert!(detail.contains("\"nobody\" was not triggered: there is no such task"), "{detail}");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_finished_run_triggers_successors_and_its_callback() {
    let receiver = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/called", receiver.local_addr().unwrap());
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    put(api, "report", json!({"target": {"queue": {"name": "reports"}}})).await;
    put(api, "clean", json!({"target": {"queue": {"name": "reports"}}})).await;
    let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let callback = json!({"url": url, "signing_secret": secret});
    put(
        api,
        "work",
        json!({"on_success": "report", "on_failure": "work-failed", "on_end": "clean", "callback": callback}),
    )
    .await;
    let (_, stored) = call_api(api, "GET", "tasks/work", Value::Null).await;
    assert_eq!(stored["callback"]["signing_secret"], "whsec_***");

    let run = trigger(api, "work", Value::Null).await;
    let claimed = claim(api, json!({})).await;
    complete(api, &claimed["runs"][0], json!({"output": {"rows": 3}})).await;
    let successors = async {
        let mut found = Vec::new();
        while found.len() < 2 {
            let claimed = claim(api, json!({"queues": ["reports"], "max": 9})).await;
            found.extend(claimed["runs"].as_array().unwrap().clone());
        }
        found
    };
    let successors = within("two successors start", successors).await;
    for successor in &successors {
        let payload = &successor["payload"];
        assert_eq!((&payload["run"], &payload["state"]), (&run, &json!("succeeded")), "{successor}");
        assert_eq!((&payload["task"], &payload["output"]), (&json!("work"), &json!({"rows": 3})));
        assert_eq!(view(api, &successor["run"]).await["caused_by"], run);
    }
    let ended = view(api, &run).await;
    assert_eq!(ended["followed_by"].as_array().map(Vec::len), Some(2), "{ended}");

    let (mut stream, _) = within("the callback connects", receiver.accept()).await.unwrap();
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains("\"output\":{\"rows\":3}}") {
        let mut chunk = [0; 4096];
        let length = within("the callback sends data", stream.read(&mut chunk)).await.unwrap();
        assert!(length > 0, "{}", String::from_utf8_lossy(&received));
        received.extend_from_slice(&chunk[..length]);
    }
    assert!(String::from_utf8_lossy(&received).contains("webhook-signature: v1,"));
    stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
    let task = ended["callback"].as_str().expect("the callback's task");
    let called = async {
        loop {
            let (_, runs) = call_api(api, "GET", &format!("tasks/{task}/runs"), Value::Null).await;
            if runs["items"][0]["state"] == "succeeded" {
                return runs["items"].as_array().map(Vec::len);
            }
            tokio::task::yield_now().await;
        }
    };
    assert_eq!(within("the callback is recorded", called).await, Some(1));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fanned_out_run_has_one_result() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    put(api, "report", json!({"target": {"queue": {"name": "reports"}}})).await;
    put(api, "sweep", json!({"shards": 3, "success_ratio": 0.6, "on_success": "report", "retry": {"max_attempts": 1}}))
        .await;
    let run = trigger(api, "sweep", json!({"fields": 9})).await;
    let parts = async {
        let mut found = Vec::new();
        while found.len() < 3 {
            found.extend(claim(api, json!({"max": 9})).await["runs"].as_array().unwrap().clone());
        }
        found
    };
    let mut parts = within("the parts wait for workers", parts).await;
    parts.sort_by_key(|part| part["part"]["index"].as_u64());
    let (_, why) = call_api(api, "GET", &format!("runs/{}/why", run.as_str().unwrap()), Value::Null).await;
    assert!(why["detail"].as_str().unwrap().starts_with("0 of its 3 parts have ended"), "{why}");
    for (index, part) in parts.iter().enumerate() {
        assert_eq!(part["part"], json!({"of": run, "index": index, "total": 3}));
        assert_eq!(part["payload"], json!({"fields": 9}));
        assert_eq!(view(api, &run).await["state"], "running");
        let result = if index == 0 { json!({"result": "fail", "error": "stony"}) } else { json!({"output": index}) };
        assert_eq!(complete(api, part, result).await["status"], 200);
    }
    let parent = wait_for_state(api, &run, "succeeded").await;
    assert_eq!(parent["parts"], json!({"total": 3, "needed": 2, "succeeded": 2, "failed": 1}), "{parent}");
    let path = format!("runs/{}/parts", run.as_str().unwrap());
    let (_, first) = call_api(api, "GET", &format!("{path}?limit=2"), Value::Null).await;
    let next_page = format!("{path}?page_token={}", first["next_page_token"].as_str().unwrap());
    let (_, last) = call_api(api, "GET", &next_page, Value::Null).await;
    let outputs = [&first, &last].into_iter().flat_map(|page| page["items"].as_array().unwrap());
    let outputs: Vec<_> = outputs.map(|part| (part["part"]["index"].as_u64(), part["output"].clone())).collect();
    assert_eq!(outputs, [(Some(0), Value::Null), (Some(1), json!(1)), (Some(2), json!(2))]);
    assert!(last["next_page_token"].is_null(), "{last}");
    let label = format!("tasks?label=campanile%2Fpart-of%3D{}", run.as_str().unwrap());
    assert_eq!(call_api(api, "GET", &label, Value::Null).await.1["items"].as_array().map(Vec::len), Some(3));
    let report = within("the successor starts", async {
        loop {
            if let Some(run) = claim(api, json!({"queues": ["reports"]})).await["runs"].get(0) {
                return run.clone();
            }
        }
    });
    assert_eq!(report.await["payload"]["run"], run, "the successor follows the parent run");

    for (bad, field, code) in [
        (json!({"shards": 0}), "shards", "limit_exceeded"),
        (json!({"shards": 1001}), "shards", "limit_exceeded"),
        (json!({"shards": 2, "success_ratio": 1.5}), "success_ratio", "limit_exceeded"),
        (json!({"success_ratio": 0.5}), "success_ratio", "invalid_field"),
        (json!({"shards": 2, "broadcast": {}}), "broadcast", "invalid_field"),
        (json!({"broadcast": {}, "target": {"http": {"url": "http://h/"}}}), "broadcast", "invalid_field"),
        (
            json!({"broadcast": {"labels": {"node!=": "2"}}, "target": {"exec": {"argv": ["/x"]}}}),
            "broadcast.labels.node!=",
            "invalid_field",
        ),
    ] {
        let mut task = json!({"target": {"queue": {"name": "mail"}}});
        task.as_object_mut().unwrap().extend(bad.as_object().unwrap().clone());
        let (_, rejected) = call_api(api, "PUT", "tasks/bad", task).await;
        assert_eq!((&rejected["field"], &rejected["code"]), (&json!(field), &json!(code)), "{rejected}");
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broadcast_runs_once_on_every_worker() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    put(api, "flush", json!({"broadcast": {"labels": {"cache": "yes"}}, "retry": {"max_attempts": 1}})).await;
    let unmatched = trigger(api, "flush", Value::Null).await;
    let rejected = wait_for_state(api, &unmatched, "failed").await;
    assert!(
        rejected["attempts"][0]["error"].as_str().unwrap().starts_with("no worker of queue \"mail\""),
        "{rejected}"
    );
    put(api, "later", json!({"target": {"queue": {"name": "nobody"}}, "broadcast": {}})).await;
    let retrying = trigger(api, "later", Value::Null).await;
    wait_for_state(api, &retrying, "retrying").await;
    let path = format!("runs/{}/why", retrying.as_str().unwrap());
    let (_, why) = call_api(api, "GET", &path, Value::Null).await;
    assert!(why["detail"].as_str().unwrap().contains("no worker of queue \"nobody\""), "{why}");
    let run_worker = async |name: &str| {
        let request = json!({"worker": name, "labels": {"cache": "yes", "name": name}, "wait": "20s", "max": 9});
        let claimed = claim(api, request).await["runs"].as_array().unwrap().clone();
        assert_eq!((claimed.len(), &claimed[0]["queue"]), (1, &json!("mail")), "{name}: {claimed:?}");
        let run = &claimed[0]["run"];
        let token = &claimed[0]["token"];
        let done = json!({"worker": name, "runs": [{"run": run, "token": token, "result": "succeed"}]});
        call_api(api, "POST", "completions", done).await;
        claimed[0]["part"]["of"].clone()
    };
    let broadcast = async {
        while call_api(api, "GET", "workers", Value::Null).await.1["items"].as_array().map(Vec::len) != Some(2) {
            tokio::task::yield_now().await;
        }
        trigger(api, "flush", Value::Null).await
    };
    let (a, b, run) =
        within("both workers run the broadcast", async { tokio::join!(run_worker("a"), run_worker("b"), broadcast) })
            .await;
    assert_eq!((&a, &b), (&run, &run));
    let parent = wait_for_state(api, &run, "succeeded").await;
    assert_eq!(parent["parts"], json!({"total": 2, "needed": 2, "succeeded": 2, "failed": 0}), "{parent}");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_and_late_runs_do_not_start() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    put(api, "invoice", json!({"dedup": {"key": "{{ namespace }}-{{ payload.id }}", "ttl": "10m"}})).await;
    let first = trigger(api, "invoice", json!({"id": 5})).await;
    let (_, again) = call_api(api, "POST", "tasks/invoice/trigger", json!({"payload": {"id": 5}})).await;
    assert_eq!((&again["run"], &again["deduplicated"]), (&first, &json!(true)), "the existing run is returned");
    assert_ne!(trigger(api, "invoice", json!({"id": 6})).await, first);
    let dedup = json!({"key": "{{ namespace }}-5", "ttl": "10m"});
    put(api, "again", json!({"schedules": [{"delay": "0s"}], "dedup": dedup})).await;
    let ledger = async {
        loop {
            let (_, ledger) = call_api(api, "GET", "tasks/again/ledger", Value::Null).await;
            if let Some(entry) = ledger["items"].get(0) {
                return (entry.clone(), ledger["tally"].clone());
            }
            tokio::task::yield_now().await;
        }
    };
    let (entry, tally) = within("the occurrence is decided", ledger).await;
    assert_eq!((&entry["kind"], &entry["reason"]), (&json!("deduplicated"), &json!("deduplicated")), "{entry}");
    assert_eq!((&tally["deduplicated"], &tally["fired"]), (&json!(1), &json!(0)));

    put(api, "soon", json!({"target": {"queue": {"name": "nobody"}}, "start_by": "200ms"})).await;
    let late = trigger(api, "soon", Value::Null).await;
    wait_for_state(api, &late, "missed").await;
    let (_, ledger) = call_api(api, "GET", "tasks/soon/ledger", Value::Null).await;
    let entry = &ledger["items"][0];
    assert_eq!((&entry["kind"], &entry["reason"], &entry["run"]), (&json!("missed"), &json!("not_started"), &late));
    assert_eq!(ledger["tally"]["not_started"], 1);

    let dedup = json!({"key": "seat", "ttl": "10m", "mode": "replace"});
    put(api, "seat", json!({"target": {"queue": {"name": "nobody"}}, "dedup": dedup})).await;
    let [first, second] = [trigger(api, "seat", Value::Null).await, trigger(api, "seat", Value::Null).await];
    let (_, ledger) = call_api(api, "GET", "tasks/seat/ledger", Value::Null).await;
    let entry = &ledger["items"][0];
    assert_eq!((&entry["kind"], &entry["reason"], &entry["run"]), (&json!("fired"), &json!("replaced"), &first));
    let (_, why) = call_api(api, "GET", &format!("runs/{}/why", first.as_str().unwrap()), Value::Null).await;
    let expected = format!("same dedup key ({})", second.as_str().unwrap());
    assert!(why["detail"].as_str().unwrap().contains(&expected), "{why}");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_paused_by_failures_reports_the_reason() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    put(api, "bill", json!({"pause_on_failure": 1})).await;
    trigger(api, "bill", Value::Null).await;
    let claimed = claim(api, json!({})).await;
    complete(api, &claimed["runs"][0], json!({"result": "fail", "retry": "never"})).await;
    let (_, paused) = call_api(api, "GET", "tasks/bill", Value::Null).await;
    assert_eq!(paused["state"], "paused");
    assert!(paused["problem"].as_str().expect("a reason").contains("pause_on_failure"), "{paused}");
    call_api(api, "POST", "tasks/bill/resume", Value::Null).await;
    let (_, resumed) = call_api(api, "GET", "tasks/bill", Value::Null).await;
    assert_eq!((&resumed["state"], &resumed["problem"]), (&json!("active"), &Value::Null));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancel_with_grace_asks_the_worker_then_ends_the_run() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    put(api, "long", json!({})).await;
    for (grace, completes) in [("20s", true), ("1s", false)] {
        let run = trigger(api, "long", Value::Null).await;
        let claimed = claim(api, json!({})).await;
        let lease = json!({"run": run, "token": claimed["runs"][0]["token"]});
        let heartbeat = || call_api(api, "POST", "beats", json!({"worker": "w1", "runs": [lease]}));
        assert_eq!(heartbeat().await.1["runs"][0]["state"], "ok");
        let cancel = format!("runs/{}/cancel?grace={grace}", run.as_str().unwrap());
        let (_, cancelling) = call_api(api, "POST", &cancel, Value::Null).await;
        assert!(cancelling["state"] == "running" && cancelling["cancelled_by"].is_string(), "{cancelling}");
        let (_, reply) = heartbeat().await;
        assert!(reply["runs"][0]["state"] == "cancel" && reply["runs"][0]["expires_in"].is_string(), "{reply}");
        let mut oversized = lease.clone();
        oversized["checkpoint"] = json!("x".repeat(70_000));
        let (_, reply) = call_api(api, "POST", "beats", json!({"worker": "w1", "runs": [oversized]})).await;
        let item = &reply["runs"][0];
        let why = reply["runs"][0]["reason"].as_str().unwrap_or_default();
        assert_eq!((&item["state"], &item["code"]), (&json!("cancel"), &json!("limit_exceeded")), "{reply}");
        assert!(why.contains("run was cancelled") && why.contains("ignored: checkpoint"), "{reply}");
        if completes {
            let ended = complete(api, &claimed["runs"][0], json!({"result": "fail", "error": "stopped"})).await;
            assert_eq!((&ended["status"], &ended["state"]), (&json!(200), &json!("cancelled")), "{ended}");
        }
        wait_for_state(api, &run, "cancelled").await;
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn traces_reach_runs_and_invalid_policies_are_rejected() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    put(api, "traced", json!({"on_success": "next"})).await;
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    let path = "/v1/namespaces/default/tasks/traced/trigger";
    for (sent, expected) in [(trace, json!(trace)), ("00-XY", Value::Null)] {
        assert_eq!(http::send(api, "POST", path, &[("traceparent", sent)], b"").await.status, 202);
        assert_eq!(claim(api, json!({})).await["runs"][0]["traceparent"], expected);
    }
    let task = br#"{"name": "once", "target": {"queue": {"name": "other"}}}"#;
    let created = http::send(api, "POST", "/v1/namespaces/default/tasks", &[("traceparent", trace)], task).await;
    assert_eq!(created.status, 201);
    let (_, same) = call_api(api, "PUT", "tasks/once", json!({"target": {"queue": {"name": "other"}}})).await;
    assert_eq!(same["change"], "unchanged", "the trace is not part of the definition");
    let other = trace.replace("4bf9", "5bf9");
    for (method, path, name, sent) in [
        ("PUT", "tasks/put", "put", trace),
        ("PUT", "tasks/put", "put", other.as_str()),
        ("POST", "tasks:batch", "one-of-many", trace),
    ] {
        let target = json!({"queue": {"name": "mail"}});
        let task = json!({"name": name, "target": target, "payload": sent}).to_string();
        let path = format!("/v1/namespaces/default/{path}");
        assert!(http::send(api, method, &path, &[("traceparent", sent)], task.as_bytes()).await.status < 300);
        trigger(api, name, Value::Null).await;
        assert_eq!(claim(api, json!({})).await["runs"][0]["traceparent"], sent, "{method} {name}");
    }
    put(api, "next", json!({"on_failure": "last"})).await;
    let task = |extra: Value| {
        let mut task = json!({"target": {"queue": {"name": "mail"}}, "payload": {"a": [1]}});
        task.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
        call_api(api, "PUT", "tasks/last", task)
    };
    let key = |key: &str| json!({"concurrency": {"key": key, "limit": 1}});
    let mut no_limit = key("k");
    no_limit["concurrency"]["limit"] = json!(0);
    for (extra, field) in [
        (json!({"on_end": "traced"}), "on_end"),
        (json!({"on_success": "last"}), "on_success"),
        (json!({"on_success": "no name"}), "on_success"),
        (key("{{ payload.b }}"), "concurrency.key"),
        (key("{{ payload.a }}"), "concurrency.key"),
        (key("{{ customer }}"), "concurrency.key"),
        (key(""), "concurrency.key"),
        (no_limit, "concurrency.limit"),
        (json!({"rate_limit": {"key": "k", "rate": "often"}}), "rate_limit.rate"),
        (json!({"dedup": {"key": "k", "ttl": "8d"}}), "dedup.ttl"),
        (json!({"dedup": {"key": "k", "ttl": "8d", "mode": "both"}}), "dedup.mode"),
        (json!({"callback": {"url": "ftp://a/"}}), "callback.url"),
        (json!({"callback": {"url": "http://a/", "signing_secret": "whsec_***"}}), "callback.signing_secret"),
        (json!({"start_by": "0s"}), "start_by"),
    ] {
        let (status, problem) = task(extra.clone()).await;
        assert_eq!((status, &problem["field"]), (400, &json!(field)), "{extra}: {problem}");
    }
    assert_eq!(task(json!({"on_end": "nobody-yet"})).await.0, 201, "the successor may be created later");
    // A trigger can supply a payload, but not labels.
    let open = |key: &str| json!({"target": {"queue": {"name": "mail"}}, "dedup": {"key": key, "ttl": "1m"}});
    let (status, problem) = call_api(api, "PUT", "tasks/open", open("{{ payload.b }}-{{ labels.team }}")).await;
    assert_eq!((status, &problem["field"]), (400, &json!("dedup.key")), "{problem}");
    assert_eq!(call_api(api, "PUT", "tasks/open", open("{{ payload.b }}-{{ queue }}")).await.0, 201);
    node.shutdown(common::DRAIN).await.unwrap();
}
