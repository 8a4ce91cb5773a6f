//! Checks that each client mistake gets the right status, error code and field, and that the node keeps serving. The
//! cases run against a real node in this process.

use std::net::SocketAddr;

use crate::common;
use crate::common::http::{self, Response};
use campanile_model::limits;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TASK: &str = "/v1/namespaces/default/tasks/t";
const TASKS: &str = "/v1/namespaces/default/tasks";

/// Returns a valid definition with one field changed.
fn with_field(field: &str, value: Value) -> String {
    let mut task = json!({
        "schedules": [{"at": "2099-01-01T00:00:00Z"}],
        "target": {"http": {"url": "http://127.0.0.1:9/hook"}},
    });
    task[field] = value;
    task.to_string()
}

fn schedule(schedule: Value) -> String {
    with_field("schedules", json!([schedule]))
}

fn target(http: Value) -> String {
    with_field("target", json!({ "http": http }))
}

struct Case {
    name: &'static str,
    method: &'static str,
    path: String,
    headers: Vec<(&'static str, &'static str)>,
    body: String,
    status: u16,
    code: &'static str,
    field: Option<&'static str>,
}

fn put(name: &'static str, body: String, code: &'static str, field: &'static str) -> Case {
    let field = (!field.is_empty()).then_some(field);
    Case { name, method: "PUT", path: TASK.into(), headers: Vec::new(), body, status: 400, code, field }
}

fn get(name: &'static str, path: &str, status: u16, code: &'static str, field: &'static str) -> Case {
    let field = (!field.is_empty()).then_some(field);
    Case { name, method: "GET", path: path.into(), headers: Vec::new(), body: String::new(), status, code, field }
}

fn definition_cases() -> Vec<Case> {
    let long = |length: usize| "x".repeat(length);
    vec![
        put("malformed JSON", "{\"schedules\": [".into(), "malformed_json", ""),
        put("not UTF-8 JSON", "\u{0}".into(), "malformed_json", ""),
        put("empty body", String::new(), "malformed_json", ""),
        put("an array", "[]".into(), "invalid_field", ""),
        put("no target", "{}".into(), "invalid_field", "target"),
        put("no url", target(json!({"method": "PUT"})), "invalid_field", "target.http.url"),
        put("unknown field", with_field("scheduels", json!([])), "unknown_field", "scheduels"),
        put("unknown nested field", with_field("retry", json!({"attempts": 3})), "unknown_field", "retry.attempts"),
        put("unknown target", with_field("target", json!({"smtp": {}})), "invalid_field", "target"),
        put("wrong type", with_field("timeout", json!(30)), "invalid_field", "timeout"),
        put("name of another task in the body", with_field("name", json!("other")), "invalid_field", "name"),
        put("name of a wrong type", with_field("name", json!(7)), "invalid_field", "name"),
        put("empty name", with_field("name", json!("")), "invalid_field", "name"),
        put("unknown state", with_field("state", json!("bogus")), "invalid_field", "state"),
        put("null target", with_field("target", json!(null)), "invalid_field", "target"),
        put(
            "payload nested too deeply",
            with_field("payload", (0..125).fold(json!(1), |inner, _| json!([inner]))),
            "limit_exceeded",
            "",
        ),
        put(
            "two kinds in one schedule",
            schedule(json!({"every": "1m", "delay": "1m"})),
            "invalid_field",
            "schedules[0]",
        ),
        put("no kind in a schedule", schedule(json!({})), "invalid_field", "schedules[0]"),
        put("cron with words", schedule(json!({"cron": "every day"})), "invalid_schedule", "schedules[0].cron"),
        put("cron out of range", schedule(json!({"cron": "61 * * * *"})), "invalid_schedule", "schedules[0].cron"),
        put("cron that never occurs", schedule(json!({"cron": "30 2 31 2 *"})), "never_occurs", "schedules[0].cron"),
        put(
            "unknown zone",
            schedule(json!({"cron": "0 2 * * *", "time_zone": "Mars/Olympus"})),
            "unknown_time_zone",
            "schedules[0].time_zone",
        ),
        put("zone without cron", schedule(json!({"every": "1m", "time_zone": "UTC"})), "invalid_field", "schedules[0]"),
        put(
            "instant without offset",
            schedule(json!({"at": "2099-01-01T00:00:00"})),
            "invalid_field",
            "schedules[0].at",
        ),
        put("an array for an object", with_field("retry", json!([])), "invalid_field", "retry"),
        put("an array for a schedule", schedule(json!(["2099-01-01T00:00:00Z"])), "invalid_field", "schedules[0]"),
        put("negative delay", schedule(json!({"delay": "-5s"})), "invalid_field", "schedules[0].delay"),
        put("interval below the limit", schedule(json!({"every": "1ms"})), "limit_exceeded", "schedules[0].every"),
        put(
            "ISO 8601 without period",
            schedule(json!({"repeat": "R3/2026-01-31T09:00:00Z"})),
            "invalid_schedule",
            "schedules[0].repeat",
        ),
        put(
            "too many schedules",
            with_field("schedules", json!(vec![json!({"every": "1m"}); limits::SCHEDULES + 1])),
            "limit_exceeded",
            "schedules",
        ),
        put(
            "cron too long",
            schedule(json!({"cron": long(limits::SCHEDULE_BYTES + 1)})),
            "limit_exceeded",
            "schedules[0].cron",
        ),
        put(
            "payload over the limit",
            with_field("payload", json!(long(limits::PAYLOAD_BYTES))),
            "limit_exceeded",
            "payload",
        ),
        put("malformed URL", target(json!({"url": "not a url"})), "invalid_field", "target.http.url"),
        put("URL of another scheme", target(json!({"url": "ftp://a/b"})), "invalid_field", "target.http.url"),
        put("URL without host", target(json!({"url": "http:///b"})), "invalid_field", "target.http.url"),
        put(
            "header with a line break",
            target(json!({"url": "http://a/", "headers": {"x": "a\r\nb: c"}})),
            "invalid_field",
            "target.http.headers.x",
        ),
        put(
            "reserved header",
            target(json!({"url": "http://a/", "headers": {"Campanile-Attempt": "7"}})),
            "invalid_field",
            "target.http.headers.Campanile-Attempt",
        ),
        put(
            "duplicate header",
            target(json!({"url": "http://a/", "headers": {"Authorization": "new", "authorization": "old"}})),
            "invalid_field",
            "target.http.headers.Authorization",
        ),
        put(
            "unknown method",
            target(json!({"url": "http://a/", "method": "BREW"})),
            "invalid_field",
            "target.http.method",
        ),
        put(
            "secret too short",
            target(json!({"url": "http://a/", "signing_secret": "whsec_YQ=="})),
            "invalid_field",
            "target.http.signing_secret",
        ),
        put(
            "redacted secret of a new task",
            target(json!({"url": "http://a/", "signing_secret": "whsec_***"})),
            "invalid_field",
            "target.http.signing_secret",
        ),
        put(
            "redacted header of a new task",
            target(json!({"url": "http://a/", "headers": {"Authorization": "whsec_***"}})),
            "invalid_field",
            "target.http.headers.Authorization",
        ),
        put(
            "header that looks sealed",
            target(json!({"url": "http://a/", "headers": {"X-Api-Key": "sealed:a:AAAA"}})),
            "invalid_field",
            "target.http.headers.X-Api-Key",
        ),
        put(
            "secret named by a number",
            target(json!({"url": "http://a/", "signing_secret": {"secret": 7}})),
            "invalid_field",
            "target.http.signing_secret.secret",
        ),
        put(
            "secret without a name",
            target(json!({"url": "http://a/", "headers": {"x": {}}})),
            "invalid_field",
            "target.http.headers.x.secret",
        ),
        put(
            "secret with a value",
            target(json!({"url": "http://a/", "headers": {"x": {"secret": "a", "value": "b"}}})),
            "unknown_field",
            "target.http.headers.x.value",
        ),
        put(
            "invalid secret name",
            with_field("target", json!({"exec": {"argv": ["/bin/true"], "env": {"KEY": {"secret": "a b"}}}})),
            "invalid_field",
            "target.exec.env.KEY",
        ),
        put("priority out of range", with_field("priority", json!(101)), "limit_exceeded", "priority"),
        put("no attempts", with_field("retry", json!({"max_attempts": 0})), "limit_exceeded", "retry.max_attempts"),
        put("jitter above one", with_field("retry", json!({"jitter": 1.5})), "limit_exceeded", "retry.jitter"),
        put("grace too short", with_field("catch_up", json!({"grace": "0s"})), "limit_exceeded", "catch_up.grace"),
        put(
            "unknown policy",
            with_field("catch_up", json!({"policy": "fire_twice"})),
            "invalid_field",
            "catch_up.policy",
        ),
        put("unknown overlap", with_field("overlap", json!("maybe")), "invalid_field", "overlap"),
        put("timeout too long", with_field("timeout", json!("2h")), "limit_exceeded", "timeout"),
        put("zero remaining", with_field("remaining", json!(0)), "invalid_field", "remaining"),
        put(
            "label key too long",
            with_field("labels", json!({"k".repeat(limits::LABEL_BYTES + 1): "v"})),
            "limit_exceeded",
            "",
        ),
    ]
}

fn request_cases() -> Vec<Case> {
    let definition = schedule(json!({"every": "1h"}));
    let case = |name, method, path: &str, headers, body: &str, status, code, field| Case {
        name,
        method,
        path: path.into(),
        headers,
        body: body.into(),
        status,
        code,
        field,
    };
    let long_name = format!("{TASKS}/{}", "n".repeat(limits::NAME_BYTES + 1));
    let named_as_id = with_field("name", json!("t12345"));
    let batch = format!("{TASKS}:batch");
    let too_many = "{}\n".repeat(limits::BATCH_TASKS + 1);
    vec![
        case("name over the limit", "PUT", &long_name, vec![], &definition, 400, "limit_exceeded", Some("name")),
        case(
            "name with a space",
            "PUT",
            &format!("{TASKS}/a%20b"),
            vec![],
            &definition,
            400,
            "invalid_field",
            Some("name"),
        ),
        case("name that is an id", "PUT", &format!("{TASKS}/t12345"), vec![], &definition, 404, "task_not_found", None),
        case("new name that is an id", "POST", TASKS, vec![], &named_as_id, 400, "invalid_field", Some("name")),
        case(
            "unknown namespace",
            "PUT",
            "/v1/namespaces/nope/tasks/t",
            vec![],
            &definition,
            404,
            "namespace_not_found",
            None,
        ),
        case(
            "version of a missing task",
            "PUT",
            &format!("{TASKS}/absent"),
            vec![("if-match", "\"3\"")],
            &definition,
            404,
            "task_not_found",
            None,
        ),
        case(
            "malformed version",
            "PUT",
            TASK,
            vec![("if-match", "three")],
            &definition,
            400,
            "invalid_field",
            Some("If-Match"),
        ),
        case(
            "idempotency key too long",
            "POST",
            TASKS,
            vec![("idempotency-key", "k".repeat(limits::IDEMPOTENCY_KEY_BYTES + 1).leak())],
            &definition,
            400,
            "limit_exceeded",
            Some("Idempotency-Key"),
        ),
        case(
            "cross-origin request",
            "POST",
            TASKS,
            vec![("origin", "http://a.example")],
            &definition,
            403,
            "forbidden",
            None,
        ),
        case("batch over the limit", "POST", &batch, vec![], &too_many, 400, "limit_exceeded", None),
        case("empty batch", "POST", &batch, vec![], "\n\n", 400, "malformed_json", None),
        case("delete a missing task", "DELETE", &format!("{TASKS}/absent"), vec![], "", 404, "task_not_found", None),
        case(
            "trigger a missing task",
            "POST",
            &format!("{TASKS}/absent/trigger"),
            vec![],
            "",
            404,
            "task_not_found",
            None,
        ),
        case(
            "cancel a missing run",
            "POST",
            "/v1/namespaces/default/runs/r77/cancel",
            vec![],
            "",
            404,
            "run_not_found",
            None,
        ),
        case(
            "heartbeat in a missing namespace",
            "POST",
            "/v1/namespaces/nope/heartbeats",
            vec![],
            r#"{"worker": "w", "runs": []}"#,
            404,
            "namespace_not_found",
            None,
        ),
        case(
            "completion in a missing namespace",
            "POST",
            "/v1/namespaces/nope/completions",
            vec![],
            r#"{"worker": "w", "runs": []}"#,
            404,
            "namespace_not_found",
            None,
        ),
        case(
            "pause until some time",
            "POST",
            &format!("{TASKS}/absent/pause"),
            vec![],
            r#"{"until": "2099-01-01T00:00:00Z"}"#,
            400,
            "unknown_field",
            Some("until"),
        ),
        case(
            "resume with a non-JSON body",
            "POST",
            &format!("{TASKS}/absent/resume"),
            vec![],
            "now",
            400,
            "malformed_json",
            None,
        ),
        case(
            "delete with its option in the body",
            "DELETE",
            &format!("{TASKS}/absent"),
            vec![],
            r#"{"runs": "cancel"}"#,
            400,
            "unknown_field",
            Some("runs"),
        ),
        case("unknown choice", "DELETE", &format!("{TASKS}/absent?runs=maybe"), vec![], "", 400, "invalid_field", None),
        case("method not allowed", "PATCH", TASK, vec![], "", 405, "method_not_allowed", None),
        case(
            "preview of a bad definition",
            "POST",
            "/v1/namespaces/default/preview",
            vec![],
            "{}",
            400,
            "invalid_field",
            None,
        ),
        case(
            "add node zero",
            "POST",
            "/v1/cluster/nodes",
            vec![],
            r#"{"id": 0, "peer": "a:1"}"#,
            400,
            "invalid_field",
            Some("id"),
        ),
        case(
            "add a node without a port",
            "POST",
            "/v1/cluster/nodes",
            vec![],
            r#"{"id": 9, "peer": "a"}"#,
            400,
            "invalid_field",
            Some("peer"),
        ),
        case("remove a missing node", "DELETE", "/v1/cluster/nodes/9", vec![], "", 404, "node_not_found", None),
        get("unknown path", "/v1/nothing", 404, "not_found", ""),
        get("missing task", &format!("{TASKS}/absent"), 404, "task_not_found", ""),
        get("malformed run id", "/v1/namespaces/default/runs/seven", 404, "run_not_found", ""),
        get("ledger of a missing task", &format!("{TASKS}/absent/ledger"), 404, "task_not_found", ""),
        get("unknown parameter", &format!("{TASKS}?stat=active"), 400, "unknown_field", ""),
        get("parameter that is not UTF-8", &format!("{TASKS}?prefix=%ff"), 400, "invalid_field", ""),
        get("unknown state", &format!("{TASKS}?state=asleep"), 400, "invalid_field", ""),
        get("a filter twice", &format!("{TASKS}?limit=1&limit=2"), 400, "invalid_field", "limit"),
        get("page too large", &format!("{TASKS}?limit=1001"), 400, "limit_exceeded", "limit"),
        get("empty page", &format!("{TASKS}?limit=0"), 400, "limit_exceeded", "limit"),
        get("malformed page token", &format!("{TASKS}?page_token=AAAAAAAA"), 400, "invalid_page_token", "page_token"),
        get("malformed label filter", &format!("{TASKS}?label=team"), 400, "invalid_field", "label"),
        get("unknown consistency", &format!("{TASKS}?consistency=maybe"), 400, "invalid_field", ""),
        get("unknown error page", "/v1/errors/nope", 404, "not_found", ""),
    ]
}

fn check(case: &Case, response: &Response) -> Result<(), String> {
    let content_type = response.headers.get("content-type").map(String::as_str);
    if response.status != case.status || content_type != Some("application/problem+json") {
        return Err(format!(
            "{}: {} {content_type:?} {}",
            case.name,
            response.status,
            String::from_utf8_lossy(&response.body)
        ));
    }
    let problem = response.json();
    let expected = json!({
        "code": case.code,
        "status": case.status,
        "type": format!("/v1/errors/{}", case.code),
    });
    for (key, value) in expected.as_object().unwrap() {
        if &problem[key] != value {
            return Err(format!("{}: {key} is not {value} in {problem}", case.name));
        }
    }
    if problem["detail"].as_str().is_none_or(str::is_empty) || problem["retryable"] != json!(false) {
        return Err(format!("{}: {problem}", case.name));
    }
    match case.field {
        Some(field) if problem["field"] != json!(field) => {
            Err(format!("{}: field is not {field} in {problem}", case.name))
        }
        _ => Ok(()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_mistake_gets_its_error_and_nothing_is_written() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let mut failures = Vec::new();
    for case in definition_cases().into_iter().chain(request_cases()) {
        let response = http::send(address, case.method, &case.path, &case.headers, case.body.as_bytes()).await;
        failures.extend(check(&case, &response).err());
    }
    assert!(failures.is_empty(), "{} wrong responses:\n{}", failures.len(), failures.join("\n"));
    let list = http::send(address, "GET", TASKS, &[], b"").await.json();
    assert_eq!(list, json!({"items": []}), "something was written");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn conditional_headers_and_idempotency_keys_are_honoured() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let hourly = schedule(json!({"every": "1h"}));
    let daily = schedule(json!({"every": "1d"}));
    let send = |method, path, headers: Vec<(&'static str, &'static str)>, body: String| async move {
        http::send(address, method, path, &headers, body.as_bytes()).await
    };

    let created = send("PUT", TASK, vec![], hourly.clone()).await;
    assert_eq!((created.status, created.headers["etag"].as_str()), (201, "\"1\""));
    let same = send("PUT", TASK, vec![], hourly.clone()).await;
    assert_eq!((same.status, same.json()["change"].as_str()), (200, Some("unchanged")));
    let stale = send("PUT", TASK, vec![("if-match", "\"9\"")], daily.clone()).await;
    assert_eq!((stale.status, stale.code().as_str()), (412, "version_mismatch"));
    let taken = send("PUT", TASK, vec![("if-none-match", "*")], daily.clone()).await;
    assert_eq!((taken.status, taken.code().as_str()), (409, "task_exists"));
    let updated = send("PUT", TASK, vec![("if-match", "\"1\"")], daily.clone()).await;
    assert_eq!((updated.status, updated.json()["version"].as_u64()), (200, Some(2)));
    let absent = send("PUT", "/v1/namespaces/default/tasks/absent", vec![("if-match", "*")], daily.clone()).await;
    assert_eq!((absent.status, absent.code().as_str()), (404, "task_not_found"));
    let present = send("PUT", TASK, vec![("if-match", "*")], daily.clone()).await;
    assert_eq!((present.status, present.json()["change"].as_str()), (200, Some("unchanged")));

    // A task that was read can be written back unchanged, because read-only fields are ignored.
    let read = send("GET", TASK, vec![], String::new()).await;
    let back = send("PUT", TASK, vec![], String::from_utf8(read.body).unwrap()).await;
    assert_eq!((back.status, back.json()["change"].as_str()), (200, Some("unchanged")));

    let key = || vec![("idempotency-key", "k1")];
    let first = send("POST", TASKS, key(), hourly.clone()).await;
    let again = send("POST", TASKS, key(), hourly.clone()).await;
    assert_eq!((first.status, again.status, first.json()["id"].clone()), (201, 201, again.json()["id"].clone()));
    let other = send("POST", TASKS, key(), daily.clone()).await;
    assert_eq!((other.status, other.code().as_str()), (422, "idempotency_mismatch"));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_read_from_one_task_cannot_overwrite_another() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let send = async |method, path: &str, body: String| http::send(address, method, path, &[], body.as_bytes()).await;
    let path = |task: &Value| format!("{TASKS}/{}", task["id"].as_str().unwrap());
    let [hourly, daily] = [json!({"every": "1h"}), json!({"every": "1d"})].map(schedule);
    let hourly = send("POST", TASKS, hourly).await.json();
    let daily = send("POST", TASKS, daily).await.json();
    let read = send("GET", &path(&daily), String::new()).await.json();
    let without = |field: &str| {
        let mut read = read.clone();
        read.as_object_mut().unwrap().remove(field);
        read.to_string()
    };
    for (body, field) in [(read.to_string(), "id"), (without("name"), "id"), (without("id"), "name")] {
        let rejected = send("PUT", &path(&hourly), body).await;
        assert_eq!((rejected.status, &rejected.json()["field"]), (400, &json!(field)));
    }
    assert_eq!(send("PUT", &path(&daily), read.to_string()).await.json()["change"], "unchanged");
    // A batch only creates: an unnamed task is created again, and an id used as a name is rejected.
    let lines = format!("{read}\n{}\n", without("id"));
    let response = send("POST", &format!("{TASKS}:batch"), lines).await;
    let lines = String::from_utf8(response.body).unwrap();
    let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((&lines[0]["status"], &lines[1]["error"]["field"]), (&json!(201), &json!("name")));
    assert_ne!(lines[0]["task"]["id"], daily["id"]);
    assert_eq!(send("GET", &path(&hourly), String::new()).await.json()["version"], 1);
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_in_the_past_fires_at_once_with_a_warning() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let past = schedule(json!({"at": "2020-01-01T00:00:00Z"}));
    let created = http::send(address, "PUT", TASK, &[], past.as_bytes()).await;
    assert_eq!(created.status, 201);
    let warning = &created.json()["warnings"][0];
    assert_eq!((&warning["code"], &warning["field"]), (&json!("past_at"), &json!("schedules[0].at")));
    let batch = http::send(address, "POST", &format!("{TASKS}:batch"), &[], past.as_bytes()).await;
    assert_eq!(batch.json()["task"]["warnings"][0], *warning, "a batch line gets the same warning");
    let mut paused: Value = serde_json::from_str(&past).unwrap();
    paused["state"] = json!("paused");
    let paused = paused.to_string();
    let paused = http::send(address, "PUT", &format!("{TASKS}/paused"), &[], paused.as_bytes()).await.json();
    assert!(paused["warnings"][0]["message"].as_str().unwrap().contains("fires when it is resumed"), "{paused}");
    common::within("the task fires", async {
        loop {
            let ledger = http::send(address, "GET", &format!("{TASK}/ledger"), &[], b"").await.json();
            if ledger["tally"]["fired"] == 1 {
                assert_eq!(ledger["items"][0]["scheduled_at"], "2020-01-01T00:00:00.000Z");
                return;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_preview_stops_at_the_remaining_fires() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let count = |preview: Response| preview.json()["items"].as_array().unwrap().len();
    let mut task: Value = serde_json::from_str(&schedule(json!({"every": "1h"}))).unwrap();
    task["remaining"] = json!(2);
    let preview_path = "/v1/namespaces/default/preview?count=5";
    let preview = http::send(address, "POST", preview_path, &[], task.to_string().as_bytes()).await;
    assert_eq!(count(preview), 2);
    for (state, left) in [("active", 2), ("finished", 0)] {
        task["state"] = json!(state);
        let path = format!("{TASKS}/{state}");
        assert_eq!(http::send(address, "PUT", &path, &[], task.to_string().as_bytes()).await.status, 201);
        let preview = http::send(address, "GET", &format!("{path}/preview?count=5"), &[], b"").await;
        assert_eq!(count(preview), left, "{state}");
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_task_that_has_finished_can_be_written_back() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let put = async |path: &str, task: &Value| http::send(address, "PUT", path, &[], task.to_string().as_bytes()).await;
    let mut expired: Value = serde_json::from_str(&schedule(json!({"every": "1h"}))).unwrap();
    expired["end_at"] = json!("2020-01-01T00:00:00Z");
    let rejected = put(TASK, &expired).await;
    assert_eq!((rejected.status, rejected.code().as_str()), (400, "never_occurs"), "a new task would never fire");
    expired["state"] = json!("finished");
    assert_eq!(put(TASK, &expired).await.status, 201, "a finished task can be restored");

    let mut read = http::send(address, "GET", TASK, &[], b"").await.json();
    assert_eq!(put(TASK, &read).await.json()["change"], "unchanged");
    read["labels"] = json!({"a": "b"});
    read.as_object_mut().unwrap().remove("state");
    let changed = put(TASK, &read).await.json();
    assert_eq!((&changed["change"], &changed["state"]), (&json!("updated"), &json!("finished")));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn location_resolves_and_unsupported_conditions_are_rejected() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let named = with_field("name", json!("a/b"));
    let created = http::send(address, "POST", TASKS, &[], named.as_bytes()).await;
    let read = http::send(address, "GET", &created.headers["location"], &[], b"").await;
    assert_eq!((created.status, read.status, &read.json()["name"]), (201, 200, &json!("a/b")));
    let trigger = format!("{}/trigger", created.headers["location"]);
    let triggered = http::send(address, "POST", &trigger, &[("if-match", "\"9\"")], b"").await;
    assert_eq!((triggered.status, &triggered.json()["field"]), (400, &json!("If-Match")));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_batch_line_fails_alone() {
    let node = common::single_node(|_| {}).await;
    let good = schedule(json!({"every": "1h"}));
    let named = with_field("name", json!("same"));
    let body = format!("{good}\n{{\"schedules\": 7}}\n\nnonsense\n{named}\n{named}\n");
    let response =
        http::send(node.api_address().unwrap(), "POST", &format!("{TASKS}:batch"), &[], body.as_bytes()).await;
    assert_eq!(response.status, 200);
    let lines: Vec<Value> =
        String::from_utf8(response.body).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let results: Vec<_> = lines
        .iter()
        .map(|line| (line["line"].as_u64().unwrap(), line["status"].as_u64().unwrap(), line["error"]["code"].as_str()))
        .collect();
    assert_eq!(
        results,
        [
            (1, 201, None),
            (2, 400, Some("invalid_field")),
            (4, 400, Some("malformed_json")),
            (5, 201, None),
            (6, 409, Some("task_exists")),
        ]
    );
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_with_an_idempotency_key_is_applied_once() {
    let node = common::single_node(|_| {}).await;
    let good = schedule(json!({"every": "1h"}));
    let named = with_field("name", json!("same"));
    let send = async |lines: &[&str]| {
        let path = format!("{TASKS}:batch");
        let headers = [("idempotency-key", "k")];
        let response =
            http::send(node.api_address().unwrap(), "POST", &path, &headers, lines.join("\n").as_bytes()).await;
        let lines = String::from_utf8(response.body).unwrap();
        let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines.map(|line| (line["status"].as_u64().unwrap(), line["task"]["id"].clone())).collect::<Vec<_>>()
    };
    let first = send(&[&good, "nonsense", &named]).await;
    assert_eq!(first.iter().map(|(status, _)| *status).collect::<Vec<_>>(), [201, 400, 201]);
    let again = send(&[&good, &good, &named]).await;
    assert_eq!((&again[0], again[1].0, &again[2]), (&first[0], 201, &first[2]), "only the second is new");
    assert_ne!(again[0].1, again[1].1);
    assert_eq!(send(&[&named]).await[0].0, 422, "the key was used for a different line");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_cannot_call_a_node_that_listens_on_all_addresses() {
    let node = common::single_node(|config| config.listen = Some("0.0.0.0:0".into())).await;
    let address = SocketAddr::from(([127, 0, 0, 1], node.api_address().unwrap().port()));
    let cluster = http::send(address, "GET", "/v1/cluster", &[], b"").await.json();
    assert_eq!(cluster["nodes"][0]["api"], address.to_string(), "the advertised address");
    let task = target(json!({"url": format!("http://{address}/livez")}));
    assert_eq!(http::send(address, "PUT", TASK, &[], task.as_bytes()).await.status, 201);
    let run = http::send(address, "POST", &format!("{TASK}/trigger"), &[], b"").await.json()["run"].clone();
    let path = format!("/v1/namespaces/default/runs/{}", run.as_str().unwrap());
    let run = common::within("the run ends", async {
        loop {
            let run = http::send(address, "GET", &path, &[], b"").await.json();
            if run["finished_at"].is_string() {
                return run;
            }
            tokio::task::yield_now().await;
        }
    });
    let run = run.await.to_string();
    assert!(run.contains("is a node of this cluster"), "{run}");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_rejects_writes_with_retry_after_but_serves_reads() {
    let node = common::single_node(|config| config.min_free_disk_bytes = u64::MAX).await;
    let address = node.api_address().unwrap();
    let rejected = common::within("writes are rejected", async {
        loop {
            let response = http::send(address, "PUT", TASK, &[], schedule(json!({"every": "1h"})).as_bytes()).await;
            if response.status == 503 {
                return response;
            }
            tokio::task::yield_now().await;
        }
    })
    .await;
    assert_eq!(rejected.code(), "disk_full");
    assert_eq!(rejected.headers["retry-after"], "30");
    // A batch fails as a whole if all its lines fail this way. If a line is invalid anyway, each line gets its own
    // result.
    let good = schedule(json!({"every": "1h"}));
    let batch = format!("{TASKS}:batch");
    let rejected = http::send(address, "POST", &batch, &[], format!("{good}\n{good}\n").as_bytes()).await;
    assert_eq!((rejected.status, rejected.code().as_str()), (503, "disk_full"));
    assert_eq!(rejected.headers["retry-after"], "30");
    let mixed = http::send(address, "POST", &batch, &[], format!("{good}\nnonsense\n").as_bytes()).await;
    assert_eq!(mixed.status, 200);
    assert_eq!(http::send(address, "GET", TASKS, &[], b"").await.status, 200);
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_and_broken_requests_leave_the_node_serving() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let oversized = with_field("payload", json!("x".repeat(limits::BODY_BYTES)));
    let response = http::send(address, "PUT", TASK, &[], oversized.as_bytes()).await;
    assert_eq!((response.status, response.code().as_str()), (413, "body_too_large"));
    // A body whose declared length is too large is neither requested nor waited for.
    for expect in ["expect: 100-continue\r\n", ""] {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let head = format!("PUT {TASK} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{expect}");
        let head = format!("{head}content-length: 20000000000\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let response = tokio::time::timeout(limits::REQUEST_READ.to_std() / 2, http::receive(&mut stream)).await;
        let response = response.expect("a response");
        assert_eq!((response.status, response.code().as_str()), (413, "body_too_large"));
    }
    for garbage in [&b"\x16\x03\x01\x02\x00\x01\x00"[..], b"GET\r\n\r\n", b"\0\0\0\0", &[0xff; 70_000]] {
        send_raw(address, garbage).await;
    }
    assert_eq!(http::send(address, "GET", "/livez", &[], b"").await.status, 200);
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_request_head_is_rejected() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let long = "x".repeat(limits::HEAD_BYTES - 200);
    assert_eq!(http::send(address, "GET", "/livez", &[("x-long", &long)], b"").await.status, 200);
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head = format!("GET /livez HTTP/1.1\r\nx-long: {}", "x".repeat(limits::HEAD_BYTES));
    stream.write_all(&head.as_bytes()[..limits::HEAD_BYTES]).await.unwrap();
    let response = common::within("the head is rejected", http::receive(&mut stream)).await;
    assert_eq!(response.status, 431);
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn garbage_on_the_peer_port_leaves_the_node_serving() {
    let mut peer = String::new();
    let node = common::single_node(|config| peer = config.replica.peer_listen.clone()).await;
    let peer: SocketAddr = peer.parse().unwrap();
    let http2_then_garbage = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &[0xff; 4096]].concat();
    for garbage in [&b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"[..], &[0; 1024], &[0xff; 70_000], &http2_then_garbage] {
        send_raw(peer, garbage).await;
    }
    let response =
        http::send(node.api_address().unwrap(), "PUT", TASK, &[], schedule(json!({"every": "1h"})).as_bytes()).await;
    assert_eq!(response.status, 201);
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incomplete_body_times_out() {
    let node = common::single_node(|_| {}).await;
    let mut stream = TcpStream::connect(node.api_address().unwrap()).await.unwrap();
    let head = format!("PUT {TASK} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: 100\r\n\r\n{{");
    stream.write_all(head.as_bytes()).await.unwrap();
    let limit = limits::REQUEST_READ.to_std() + std::time::Duration::from_secs(10);
    let response = tokio::time::timeout(limit, http::receive(&mut stream)).await.expect("a response");
    assert_eq!((response.status, response.code().as_str()), (408, "request_timeout"));
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_batches_over_the_concurrency_limit_are_rejected() {
    let node = common::single_node(|_| {}).await;
    let api = node.api_address().unwrap();
    let path = "/v1/namespaces/default/tasks:batch";
    let line = r#"{"schedules":[{"every":"1h"}],"target":{"http":{"url":"http://127.0.0.1:9/"}}}"#;
    let post = || http::send(api, "POST", path, &[], line.as_bytes());
    const CONTINUE: &[u8; 25] = b"HTTP/1.1 100 Continue\r\n\r\n";
    // Fill the namespace's permits with batches whose body is pending. The node sends `100 Continue` once a batch has
    // its permit.
    let mut held = Vec::new();
    for _ in 0..limits::BATCHES_PER_NAMESPACE {
        let mut stream = TcpStream::connect(api).await.unwrap();
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\nexpect: 100-continue\r\ncontent-length: {}\r\n\r\n",
            line.len()
        );
        stream.write_all(head.as_bytes()).await.unwrap();
        let mut interim = [0; CONTINUE.len()];
        common::within("a request for the body", stream.read_exact(&mut interim)).await.unwrap();
        assert_eq!(interim, *CONTINUE);
        held.push(stream);
    }
    let rejected = post().await;
    assert_eq!((rejected.status, rejected.code().as_str()), (503, "overloaded"));
    assert!(rejected.headers.contains_key("retry-after"), "{rejected:?}");
    let single = http::send(api, "POST", "/v1/namespaces/default/tasks", &[], line.as_bytes()).await;
    assert_eq!(single.status, 201, "other writes do not need a batch permit");
    for mut stream in held {
        stream.write_all(line.as_bytes()).await.unwrap();
        assert_eq!(http::receive(&mut stream).await.status, 200);
    }
    assert_eq!(post().await.status, 200);
    node.shutdown(common::DRAIN).await.unwrap();
}

/// Sends raw bytes, then reads and ignores the reply.
async fn send_raw(address: SocketAddr, bytes: &[u8]) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let _ = stream.write_all(bytes).await;
    let _ = stream.shutdown().await;
    let _ = tokio::time::timeout(std::time::Duration::from_secs(5), stream.read_to_end(&mut Vec::new())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limited_caller_gets_429_but_can_check_liveness() {
    let node = common::single_node(|config| config.requests_per_caller = Some(1)).await;
    let api = node.api_address().unwrap();
    let get = |path| http::send(api, "GET", path, &[], b"");
    let responses = [get("/v1/namespaces").await, get("/v1/namespaces").await, get("/v1/namespaces").await];
    let rejected = responses.iter().find(|response| response.status == 429).expect("three in a second are too many");
    assert_eq!(rejected.code(), "rate_limited");
    assert_eq!(rejected.headers["retry-after"], "1");
    for _ in 0..5 {
        assert_eq!(get("/livez").await.status, 200);
    }
    node.shutdown(common::DRAIN).await.unwrap();
}
