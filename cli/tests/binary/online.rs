//! Tests of the binary against a scripted API: which requests it sends, in which order, and what it prints.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

/// A mock API that answers each request with the next scripted response, and records the requests. It serves one
/// request per connection.
struct MockApi {
    endpoint: String,
    requests: Arc<Mutex<Vec<Request>>>,
}

#[derive(Clone, Debug)]
struct Request {
    /// Method, path and query.
    line: String,
    headers: String,
    body: Value,
}

impl MockApi {
    fn start(script: Vec<(u16, Value)>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = requests.clone();
        let mut script: VecDeque<_> = script.into();
        std::thread::spawn(move || {
            for socket in listener.incoming() {
                let mut socket = socket.unwrap();
                let request = read_request(&mut socket);
                // A write asks for the level, which the scripts leave out.
                let has_level = script.front().is_some_and(|(_, body)| body.get("level").is_some());
                let (status, body) = if request.line == "GET /v1/cluster" && !has_level {
                    problem(403, "forbidden")
                } else {
                    recorded.lock().unwrap().push(request);
                    script.pop_front().unwrap_or((500, json!("the script has ended")))
                };
                // A JSON string is sent as the raw body.
                let body = body.as_str().map_or_else(|| body.to_string(), str::to_owned);
                let length = body.len();
                write!(socket, "HTTP/1.1 {status} X\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}")
                    .unwrap();
            }
        });
        Self { endpoint, requests }
    }

    fn run(&self, args: &[&str]) -> Output {
        Command::new(env!("CARGO_BIN_EXE_campanile"))
            .args(args)
            .env("CAMPANILE_ENDPOINT", &self.endpoint)
            .env_remove("CAMPANILE_NAMESPACE")
            .stdin(Stdio::null())
            .output()
            .unwrap()
    }

    #[track_caller]
    fn succeeds(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }

    fn request_lines(&self) -> Vec<String> {
        self.requests().into_iter().map(|request| request.line).collect()
    }
}

fn read_request(socket: &mut TcpStream) -> Request {
    let mut reader = BufReader::new(socket);
    let mut line = String::new();
    reader.read_line(&mut line).unwrap();
    let mut headers = String::new();
    while !headers.ends_with("\r\n\r\n") && reader.read_line(&mut headers).unwrap() > 2 {}
    let headers = headers.to_ascii_lowercase();
    let length = headers.lines().find_map(|header| header.strip_prefix("content-length: ")?.parse().ok()).unwrap_or(0);
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    let line = line.trim().trim_end_matches(" HTTP/1.1").to_owned();
    let values = serde_json::Deserializer::from_slice(&body).into_iter();
    let mut values: Vec<Value> = values.map_while(Result::ok).collect();
    // A body of several JSON lines becomes an array.
    let body = if values.len() > 1 { values.into() } else { values.pop().unwrap_or_default() };
    Request { line, headers, body }
}

fn task_view(name: &str, version: u32) -> Value {
    json!({
        "id": "t65536", "namespace": "default", "name": name, "version": version, "state": "active",
        "created_at": "2026-01-01T00:00:00Z", "updated_at": "2026-01-01T00:00:00Z", "decided_until": null,
        "next": {"scheduled_at": "2026-01-01T00:01:00Z", "due_at": "2026-01-01T00:01:00Z"},
        "tally": {"fired": 2, "triggered": 0, "overlap": 1, "buffer_full": 0, "beyond_window": 0, "policy_skip": 0,
            "coalesced": 0, "paused": 0},
        "schedules": [{"cron": "* * * * *", "time_zone": "UTC", "dst": "vixie"}],
        "target": {"http": {"url": "http://127.0.0.1:9000/a", "method": "GET"}},
        "payload": {"kept": true}, "priority": 3,
    })
}

/// Returns the view of a task that was imported from a crontab named `crontab`.
fn imported(name: &str, version: u32) -> Value {
    let mut view = task_view(name, version);
    view["labels"] = json!({"crontab": "crontab"});
    view
}

fn written(name: &str, change: &str) -> Value {
    json!({
        "id": "t65536", "namespace": "default", "name": name, "version": 1, "state": "active", "change": change,
        "next": {"scheduled_at": "2026-01-01T00:01:00Z", "due_at": "2026-01-01T00:01:00Z"},
        "warnings": [{"code": "past_at", "message": "fires at once"}],
    })
}

fn problem(status: u16, code: &str) -> (u16, Value) {
    let detail = format!("{code} as scripted");
    let problem = json!({"type": format!("/v1/errors/{code}"), "title": code, "status": status, "code": code,
        "detail": detail, "retryable": false, "field": "schedules[0].cron"});
    (status, problem)
}

#[test]
fn create_posts_the_definition_with_an_idempotency_key() {
    let api = MockApi::start(vec![(201, written("a", "created"))]);
    let output = api.run(&["task", "create", "a", "--every", "1m", "--url", "http://127.0.0.1:9000/", "-n", "ops"]);
    assert!(output.status.success());
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(text, "created a (t65536), version 1, active, next at 2026-01-01T00:01:00.000Z\n");
    assert_eq!(String::from_utf8(output.stderr).unwrap(), "warning: past_at: fires at once\n");
    let request = &api.requests()[0];
    assert_eq!(request.line, "POST /v1/namespaces/ops/tasks");
    assert!(request.headers.contains("idempotency-key: cli-"), "{}", request.headers);
    assert_eq!((&request.body["name"], &request.body["schedules"]), (&json!("a"), &json!([{"every": "1m"}])));
}

/// Returns the item of a batch response for a created task.
fn created_item(line: usize, name: &str) -> Value {
    json!({"line": line, "status": 201, "task": written(name, "created")})
}

#[test]
fn create_accepts_the_output_of_task_list() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tasks.json");
    let tasks = ["a", "b", "c"].map(|name| task_view(name, 7));
    std::fs::write(&file, json!({"items": tasks}).to_string()).unwrap();
    let rejected = |code| json!({"line": 2, "status": 409, "error": problem(409, code).1});
    let mut transient = rejected("overloaded");
    transient["error"]["retryable"] = json!(true);
    let answer = |second: Value| json!(format!("{}\n{second}\n{}\n", created_item(1, "a"), created_item(3, "c")));
    let api = MockApi::start(vec![(200, answer(transient)), (200, answer(rejected("task_exists")))]);
    let output = api.run(&["task", "create", "-f", file.to_str().unwrap()]);
    assert_eq!((output.status.code(), String::from_utf8(output.stdout).unwrap().lines().count()), (Some(1), 2));
    let printed = String::from_utf8(output.stderr).unwrap();
    let column = std::fs::read_to_string(&file).unwrap().match_indices("\"* * *").nth(1).unwrap().0 + 1;
    let rejection = format!("{}:1:{column}: b: schedules[0].cron: task_exists as scripted", file.display());
    assert!(printed.contains(&format!("1 of 3 tasks were rejected\n  {rejection}")), "{printed}");
    let requests = api.requests();
    assert_eq!(requests[0].line, "POST /v1/namespaces/default/tasks:batch");
    assert_eq!([0, 1, 2].map(|line| requests[0].body[line]["name"].clone()), ["a", "b", "c"]);
    // After a transient error, the whole batch is resent with the same key.
    let key = |index: usize| {
        let mut headers = requests[index].headers.lines();
        headers.find(|header| header.starts_with("idempotency-key: cli-")).unwrap().to_owned()
    };
    assert_eq!((requests.len(), &requests[0].body, key(0)), (2, &requests[1].body, key(1)));
    // Each batch has its own key, derived from the key in the hint.
    let (_, hinted_key) = printed.split_once("--idempotency-key ").expect("the hint has the key");
    assert_eq!(key(0), format!("idempotency-key: {}-0", hinted_key.trim()));
}

#[test]
fn creating_a_list_prints_one_json_document() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tasks.json");
    std::fs::write(&file, json!(["a", "b"].map(|name| task_view(name, 7))).to_string()).unwrap();
    let api = MockApi::start(vec![(200, json!(format!("{}\n{}\n", created_item(1, "a"), created_item(2, "b"))))]);
    let output = api.run(&["--json", "task", "create", "-f", file.to_str().unwrap()]);
    let document: Value = serde_json::from_slice(&output.stdout).expect("one document");
    assert_eq!((output.status.code(), document.as_array().map(Vec::len)), (Some(0), Some(2)));
}

#[test]
fn creating_an_empty_list_prints_a_note() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tasks.json");
    std::fs::write(&file, "[]").unwrap();
    let api = MockApi::start(Vec::new());
    let output = api.run(&["task", "create", "-f", file.to_str().unwrap()]);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && printed.contains("nothing to create"), "{printed}");
    assert_eq!(api.succeeds(&["--json", "task", "create", "-f", file.to_str().unwrap()]), "[]\n");
    assert!(api.requests().is_empty());
}

#[test]
fn update_is_conditional_on_the_version_it_read() {
    let api = MockApi::start(vec![(200, task_view("a", 7)), (200, written("a", "updated"))]);
    api.succeeds(&["task", "update", "a", "--priority", "9"]);
    let requests = api.requests();
    assert_eq!(requests[1].line, "PUT /v1/namespaces/default/tasks/a");
    assert!(requests[1].headers.contains("if-match: \"7\""), "{}", requests[1].headers);
    assert_eq!((&requests[1].body["priority"], &requests[1].body["payload"]), (&json!(9), &json!({"kept": true})));
    assert_eq!(requests[1].body.get("version"), None);
}

#[test]
fn update_replaces_a_target_of_another_kind() {
    let api = MockApi::start(vec![(200, task_view("a", 7)), (200, written("a", "updated"))]);
    let output = api.run(&["task", "update", "a", "--queue", "mail", "--fair-key", "b"]);
    assert!(output.status.success());
    let body = &api.requests()[1].body;
    assert_eq!(body["target"], json!({"queue": {"name": "mail", "fair_key": "b"}}));
    assert_eq!((&body["timeout"], &body["priority"]), (&json!("1d"), &json!(3)));
    let printed = String::from_utf8(output.stderr).unwrap();
    for difference in ["target.queue.name: (nothing) -> \"mail\"", "timeout: \"30s\" -> \"1d\""] {
        assert!(printed.contains(difference), "{printed}");
    }
}

#[test]
fn namespace_update_keeps_other_settings() {
    let namespace = |quota: &Value, networks: &Value| {
        json!({"name": "a", "state": "active", "tasks": 0, "live_runs": 0, "idempotency_keys": 0, "quota": quota,
            "networks": networks})
    };
    let quota = json!({"tasks": 5, "live_runs": 9});
    let networks = json!({"allow": ["10.1.0.0/16"], "deny": ["10.0.0.0/8"]});
    let proxied = json!({"allow": ["10.1.0.0/16"], "deny": ["10.0.0.0/8"], "proxy": "http://p:1"});
    for (args, put) in [
        (&["quota", "a"][..], None),
        (&["quota", "a", "--tasks", "7"], Some(json!({"quota": {"tasks": 7, "live_runs": 9}}))),
        (&["quota", "a", "--tasks", "none"], Some(json!({"quota": {"live_runs": 9}}))),
        (&["networks", "a"], None),
        (&["networks", "a", "--proxy", "http://p:1"], Some(json!({"networks": proxied}))),
        (&["networks", "a", "--deny", "none"], Some(json!({"networks": {"allow": ["10.1.0.0/16"]}}))),
        (
            &["networks", "a", "--allow", "fd00::/8,10.2.0.0/16", "--deny", "none"],
            Some(json!({"networks": {"allow": ["10.1.0.0/16", "fd00::/8", "10.2.0.0/16"]}})),
        ),
        (
            &["networks", "a", "--deny", "192.168.0.0/16,10.0.0.0/8"],
            Some(json!({"networks": {"allow": ["10.1.0.0/16"], "deny": ["10.0.0.0/8", "192.168.0.0/16"]}})),
        ),
        (&["networks", "a", "--remove", "10.1.0.0/16"], Some(json!({"networks": {"deny": ["10.0.0.0/8"]}}))),
        (
            &["networks", "a", "--deny", "none,10.0.0.0/9"],
            Some(json!({"networks": {"allow": ["10.1.0.0/16"], "deny": ["10.0.0.0/9"]}})),
        ),
    ] {
        let answer = || (200, namespace(&quota, &networks));
        let api = MockApi::start(vec![answer(), answer()]);
        assert!(api.succeeds(&[&["namespace"], args].concat()).contains("10.0.0.0/8"), "the rules are printed");
        let bodies: Vec<Value> = api.requests().into_iter().skip(1).map(|request| request.body).collect();
        assert_eq!(bodies, put.into_iter().collect::<Vec<_>>(), "{args:?}");
    }
    let api = MockApi::start(vec![(200, namespace(&quota, &networks))]);
    let output = api.run(&["namespace", "networks", "a", "--remove", "10.0.0.0/9"]);
    assert_eq!((output.status.code(), api.request_lines().len()), (Some(2), 1), "the network is in neither list");
    let api = MockApi::start(vec![problem(404, "namespace_not_found")]);
    let output = api.run(&["namespace", "quota", "biling", "--tasks", "1"]);
    assert_eq!(
        (output.status.code(), api.request_lines().len()),
        (Some(1), 1),
        "a misspelled namespace is not created"
    );
    assert!(String::from_utf8(output.stderr).unwrap().contains("`campanile namespace create`"));
}

#[test]
fn updates_print_old_and_new_values() {
    let rules = |rules: Value| {
        let mut view = namespace(json!({}));
        view.as_object_mut().unwrap().extend(rules.as_object().unwrap().clone());
        view
    };
    let role = |rights: &[&str]| json!({"name": "ci", "rights": rights, "built_in": false});
    for (args, before, after, change) in [
        (
            &["namespace", "networks", "default", "--deny", "10.0.0.0/8"][..],
            rules(json!({"networks": {"deny": ["fd00::/8"]}})),
            rules(json!({"networks": {"deny": ["fd00::/8", "10.0.0.0/8"]}})),
            r#"networks.deny: ["fd00::/8"] -> ["fd00::/8","10.0.0.0/8"]"#,
        ),
        (
            &["namespace", "quota", "default", "--tasks", "7"],
            rules(json!({"quota": {"tasks": 5}})),
            rules(json!({"quota": {"tasks": 7}})),
            "quota.tasks: 5 -> 7",
        ),
        (
            &["queue", "set", "mail", "--rate", "5/15m"],
            queue(json!({"rate": "10/s"})),
            queue(json!({"rate": "5/15m"})),
            r#"rate: "10/s" -> "5/15m""#,
        ),
        (
            &["role", "set", "ci", "read", "write"],
            json!({"items": [role(&["read"])]}),
            role(&["read", "write"]),
            r#"rights: ["read"] -> ["read","write"]"#,
        ),
    ] {
        let output = MockApi::start(vec![(200, before), (200, after)]).run(args);
        assert_eq!(String::from_utf8(output.stderr).unwrap(), format!("{change}\n"), "{args:?}");
    }
}

fn queue(settings: Value) -> Value {
    let mut queue =
        json!({"name": "mail", "paused": false, "created_at": "2026-01-01T00:00:00Z", "waiting": 3, "leased": 1});
    queue.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    queue
}

#[test]
fn queue_update_keeps_other_settings() {
    let current = json!({"paused": true, "rate": "10/s", "concurrency": 5});
    for (args, settings) in [
        (&["set", "mail"][..], json!({"paused": true, "rate": "10/s", "concurrency": 5})),
        (&["set", "mail", "--rate", "5/15m"], json!({"paused": true, "rate": "5/15m", "concurrency": 5})),
        (&["set", "mail", "--rate", "none", "--resume"], json!({"paused": false, "concurrency": 5})),
        (&["set", "mail", "--concurrency", "none"], json!({"paused": true, "rate": "10/s"})),
        (
            &["set", "mail", "--retention", "30d"],
            json!({"paused": true, "rate": "10/s", "concurrency": 5, "retention": "30d"}),
        ),
        (
            &["set", "mail", "--lost-after", "20s", "--weak-after", "5s"],
            json!({"paused": true, "rate": "10/s", "concurrency": 5, "lost_after": "20s", "weak_after": "5s"}),
        ),
        (&["pause", "mail"], json!({"paused": true, "rate": "10/s", "concurrency": 5})),
        (&["resume", "mail"], json!({"paused": false, "rate": "10/s", "concurrency": 5})),
    ] {
        let api = MockApi::start(vec![(200, queue(current.clone())), (200, queue(settings.clone()))]);
        api.succeeds(&[&["queue"], args].concat());
        let path = "/v1/namespaces/default/queues/mail";
        assert_eq!(api.request_lines(), [format!("GET {path}"), format!("PUT {path}")]);
        assert_eq!(api.requests()[1].body, settings, "{args:?}");
    }
}

#[test]
fn only_set_creates_a_queue() {
    let api = MockApi::start(vec![problem(404, "queue_not_found"), (200, queue(json!({"paused": true})))]);
    let table = api.succeeds(&["queue", "set", "mail", "--pause"]);
    assert_eq!(
        table,
        "NAME  STATE   WAITING  LEASED  RATE  CONCURRENCY  WEAK AFTER  LOST AFTER  RETENTION\n\
         mail  paused  3        1       -     -            -           -           -\n"
    );
    assert_eq!(api.requests()[1].body, json!({"paused": true}));

    let api = MockApi::start(vec![problem(404, "queue_not_found")]);
    let output = api.run(&["queue", "pause", "mial"]);
    assert_eq!((output.status.code(), api.request_lines().len()), (Some(1), 1));
    assert!(String::from_utf8(output.stderr).unwrap().contains("`campanile queue list`"));
}

#[test]
fn queue_runs_skips_empty_pages() {
    let api = MockApi::start(vec![(200, json!({"items": [], "next_page_token": "two"})), (200, json!({"items": []}))]);
    api.succeeds(&["queue", "runs", "mail"]);
    let expected = ["", "?page_token=two"].map(|query| format!("GET /v1/namespaces/default/queues/mail/runs{query}"));
    assert_eq!(api.request_lines(), expected);
}

#[test]
fn worker_list_fetches_all_pages() {
    let worker = |name: &str| {
        json!({"name": name, "state": "alive", "since": "2026-01-01T00:00:00Z", "heard_at": "2026-01-01T00:01:00Z",
            "capacity": 4, "labels": {"disk": "fast", "rack": "7"}})
    };
    let pages = || {
        vec![(200, json!({"items": [worker("a")], "next_page_token": "two"})), (200, json!({"items": [worker("b")]}))]
    };
    let api = MockApi::start(pages());
    let all: Value = serde_json::from_str(&api.succeeds(&["worker", "list", "--json"])).unwrap();
    assert_eq!((&all["items"][0]["name"], &all["items"][1]["name"]), (&json!("a"), &json!("b")));
    assert_eq!(all.get("next_page_token"), None);
    assert_eq!(
        api.request_lines(),
        ["", "?page_token=two"].map(|query| format!("GET /v1/namespaces/default/workers{query}"))
    );
    let table = MockApi::start(pages()).succeeds(&["worker", "list"]);
    assert!(
        table.contains("b     alive  work   2026-01-01T00:01:00.000Z  4         -        -       disk=fast, rack=7"),
        "{table}"
    );
}

#[test]
fn all_flag_merges_pages_into_one_document() {
    let pages = || {
        vec![
            (200, json!({"items": [task_view("a", 1)], "next_page_token": "two"})),
            (200, json!({"items": [], "next_page_token": "three"})),
            (200, json!({"items": [task_view("b", 1)]})),
        ]
    };
    let api = MockApi::start(pages());
    let all: Value = serde_json::from_str(&api.succeeds(&["task", "list", "--all", "--json"])).unwrap();
    assert_eq!(all["items"].as_array().unwrap().len(), 2);
    assert_eq!(all.get("next_page_token"), None);
    assert_eq!(all["items"][0]["next"]["due_at"], "2026-01-01T00:01:00.000Z");
    assert_eq!(
        api.request_lines(),
        ["", "?page_token=two", "?page_token=three"].map(|query| format!("GET /v1/namespaces/default/tasks{query}"))
    );

    let api = MockApi::start(pages());
    let output = api.run(&["task", "list"]);
    let table = String::from_utf8(output.stdout).unwrap();
    assert!(table.starts_with("NAME  STATE   SCHEDULE") && table.contains("* * * * * UTC"), "{table}");
    assert!(String::from_utf8(output.stderr).unwrap().contains("--page-token two"));
    assert_eq!(api.request_lines().len(), 1);
}

#[test]
fn api_error_shows_code_detail_field_and_hint() {
    let api = MockApi::start(vec![problem(400, "never_occurs"), problem(404, "task_not_found")]);
    let output = api.run(&["task", "create", "a", "--cron", "30 2 31 2 *", "--url", "http://127.0.0.1:9000/"]);
    assert_eq!(output.status.code(), Some(1));
    let printed = String::from_utf8(output.stderr).unwrap();
    for text in ["error: never_occurs: never_occurs as scripted\n", "  field: schedules[0].cron\n", "  hint: "] {
        assert!(printed.contains(text), "{printed}");
    }
    assert_eq!(api.run(&["task", "get", "a"]).status.code(), Some(1));
}

#[test]
fn unknown_outcome_exits_with_4() {
    let api = MockApi::start(vec![problem(503, "outcome_unknown")]);
    assert_eq!(api.run(&["cluster", "add", "4", "127.0.0.1:7804"]).status.code(), Some(4));
    assert_eq!(api.requests()[0].body, json!({"id": 4, "peer": "127.0.0.1:7804"}));
}

#[test]
fn import_creates_updates_skips_and_prunes() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("crontab");
    let crontab = "# name: new\n@daily http://127.0.0.1:9000/new\n\
                   # name: same\n* * * * * GET http://127.0.0.1:9000/a\n\
                   # name: moved\n0 * * * * GET http://127.0.0.1:9000/a\n\
                   # name: bad\n0 0 * * * http://127.0.0.1:9000/bad\n";
    std::fs::write(&file, crontab).unwrap();
    let api = MockApi::start(vec![
        problem(404, "task_not_found"),
        (200, imported("same", 1)),
        (200, imported("moved", 5)),
        problem(404, "task_not_found"),
        (200, namespace(json!({"live_runs": 9}))),
        (201, written("new", "created")),
        (200, written("moved", "updated")),
        problem(429, "quota_exceeded"),
    ]);
    let output = api.run(&["import", "crontab", "--tz=UTC", "--source", "crontab", file.to_str().unwrap(), "--json"]);
    assert_eq!(output.status.code(), Some(1));
    let lines: Value = serde_json::from_slice(&output.stdout).unwrap();
    let results: Vec<_> = lines.as_array().unwrap().iter().map(|line| (&line["line"], &line["result"])).collect();
    assert_eq!(json!(results), json!([[2, "created"], [4, "unchanged"], [6, "updated"], [8, "failed"]]));
    assert_eq!(lines[3]["error"]["code"], "quota_exceeded");

    let requests = api.requests();
    assert_eq!(requests.len(), 8);
    assert!(requests[5].headers.contains("if-none-match: *"));
    assert!(requests[6].headers.contains("if-match: \"5\""));
    // Fields that a crontab cannot express are kept.
    assert_eq!((&requests[6].body["payload"], &requests[6].body["priority"]), (&json!({"kept": true}), &json!(3)));
    assert_eq!(requests[6].body["schedules"][0]["cron"], "0 * * * *");

    // In the next import, only one line is left.
    std::fs::write(&file, "# name: same\n* * * * * GET http://127.0.0.1:9000/a\n").unwrap();
    let page = json!({"items": [imported("same", 1), imported("gone", 1)]});
    let answers = vec![(200, imported("same", 1)), (200, page.clone())];
    let left = MockApi::start(answers).succeeds(&[
        "import",
        "crontab",
        "--tz=UTC",
        "--source",
        "crontab",
        file.to_str().unwrap(),
    ]);
    assert!(left.contains("1 unchanged, 1 left_over") && left.contains("--prune"), "{left}");
    let api = MockApi::start(vec![(200, page), (200, written("gone", "deleted"))]);
    assert!(
        api.succeeds(&["import", "crontab", "--tz=UTC", "--source", "crontab", file.to_str().unwrap(), "--prune"])
            .contains("1 deleted")
    );
    let expected =
        ["GET /v1/namespaces/default/tasks?label=crontab%3Dcrontab", "DELETE /v1/namespaces/default/tasks/t65536"];
    assert_eq!(api.request_lines(), expected);
}

#[test]
fn import_dry_run_reports_changes_and_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("crontab");
    let crontab = "# name: new\n@daily http://127.0.0.1:9000/new\n\
                   # name: same\n* * * * * GET http://127.0.0.1:9000/a\n\
                   # name: moved\n0 * * * * GET http://127.0.0.1:9000/a\n";
    std::fs::write(&file, crontab).unwrap();
    let dry_run =
        ["import", "crontab", "--tz=UTC", "--source", "crontab", file.to_str().unwrap(), "--dry-run", "--json"];
    let existing = || vec![problem(404, "task_not_found"), (200, imported("same", 1)), (200, imported("moved", 5))];
    let page = (200, json!({"items": [imported("same", 1), imported("moved", 5), imported("gone", 1)]}));
    let quota = (200, namespace(json!({})));
    for (prune, answers, gone) in [
        (&[][..], [existing(), vec![quota.clone(), page.clone()]].concat(), "left_over"),
        (&["--prune"][..], vec![page, problem(404, "task_not_found"), quota], "would_delete"),
    ] {
        let api = MockApi::start(answers);
        let lines: Value = serde_json::from_str(&api.succeeds(&[&dry_run[..], prune].concat())).unwrap();
        let results: Vec<_> = lines.as_array().unwrap().iter().map(|line| &line["result"]).collect();
        assert_eq!(json!(results), json!(["would_create", "unchanged", "would_update", gone]));
        assert!(api.request_lines().iter().all(|line| line.starts_with("GET ")), "{:?}", api.request_lines());
    }
    // A dry run reports a name conflict just as a real import does.
    let mut answers = existing();
    answers[1] = (200, task_view("same", 1));
    let output = MockApi::start(answers).run(&dry_run);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && printed.contains("task_exists"), "{printed}");
}

/// Returns the view of a namespace with three tasks.
fn namespace(quota: Value) -> Value {
    json!({"name": "default", "state": "active", "tasks": 3, "live_runs": 0, "idempotency_keys": 0, "quota": quota})
}

#[test]
fn import_over_quota_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("crontab");
    std::fs::write(&file, "@daily http://127.0.0.1:9000/a\n@daily http://127.0.0.1:9000/b\n").unwrap();
    let new = || problem(404, "task_not_found");
    let none = || (200, json!({"items": []}));
    let api = MockApi::start(vec![none(), new(), new(), (200, namespace(json!({"tasks": 4})))]);
    let output = api.run(&["import", "crontab", "--tz=UTC", "--source", "crontab", file.to_str().unwrap()]);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), api.request_lines().len()), (Some(1), 4), "nothing is written: {printed}");
    assert!(printed.contains("nothing was imported") && printed.contains("has 3 tasks and 2 more"), "{printed}");

    std::fs::write(&file, "* * * * * x\n* * * * * cat%long text\n* * * * * y\n").unwrap();
    for dry_run in [&[][..], &["--dry-run"]] {
        let api = MockApi::start(vec![none(), new(), new(), new(), (200, namespace(json!({"payload_bytes": 5})))]);
        let output = api.run(
            &[&["import", "crontab", "--tz=UTC", "--source", "crontab", "--exec", file.to_str().unwrap()], dry_run]
                .concat(),
        );
        let printed = String::from_utf8(output.stderr).unwrap();
        assert_eq!((output.status.code(), api.request_lines().len()), (Some(1), 5), "nothing is written: {printed}");
        assert!(printed.contains("nothing was imported") && printed.contains("line 2: the payload has"), "{printed}");
    }
}

/// Returns the view of an imported task that runs a command.
fn imported_command(exec: Value) -> Value {
    let mut task = imported("job", 1);
    task["target"] = json!({ "exec": exec });
    task.as_object_mut().unwrap().remove("payload");
    task
}

#[test]
fn import_dry_run_ignores_secrets_and_url_spelling() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("crontab");
    let crontab = "BACKUP_DIR=/srv\n# name: job\n* * * * * x\n# name: hook\n* * * * * GET http://A:80/\n";
    std::fs::write(&file, crontab).unwrap();
    let job = imported_command(json!({"argv": ["x"], "shell": true, "env": {"BACKUP_DIR": "whsec_***"}}));
    let mut hook = imported("hook", 1);
    hook["target"]["http"]["url"] = json!("http://a/");
    let answers = || vec![(200, job.clone()), (200, hook.clone()), (200, json!({"items": []}))];
    let dry_run =
        ["import", "crontab", "--source", "crontab", "--tz", "UTC", "--exec", "--dry-run", file.to_str().unwrap()];
    let lines = MockApi::start(answers()).succeeds(&[&dry_run[..], &["--json"]].concat());
    let lines: Value = serde_json::from_str(&lines).unwrap();
    assert_eq!((&lines[0]["result"], &lines[1]["result"]), (&json!("unchanged"), &json!("unchanged")), "{lines}");
    assert!(lines[0]["warnings"][0].as_str().unwrap().starts_with("hidden values are not compared"), "{lines}");
    assert_eq!(lines[1].get("warnings"), None);
    let printed = MockApi::start(answers()).succeeds(&dry_run);
    assert!(printed.contains("2 unchanged") && printed.contains("hidden values are not compared"), "{printed}");
}

#[test]
fn import_keeps_command_fields_that_a_crontab_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("crontab");
    std::fs::write(&file, "HOME=/srv\n# name: job\n* * * * * new\n").unwrap();
    let existing = json!({"argv": ["old"], "shell": true, "env": {"A": "whsec_***"}, "umask": "027", "success": [0, 3],
        "retry": [75], "limits": {"files": 9}, "labels": {"zone": "eu"}});
    let api = MockApi::start(vec![
        (200, imported_command(existing.clone())),
        (200, namespace(json!({}))),
        (200, written("job", "updated")),
        (200, json!({"items": []})),
    ]);
    api.succeeds(&["import", "crontab", "--tz=UTC", "--source", "crontab", "--exec", file.to_str().unwrap()]);
    let mut expected = existing;
    expected["argv"] = json!(["new"]);
    expected["env"] = json!({"HOME": "/srv"});
    expected["cwd"] = json!("/srv");
    assert_eq!(api.requests()[2].body["target"]["exec"], expected);
}

#[test]
fn import_without_exec_permission_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("crontab");
    std::fs::write(&file, "@daily http://127.0.0.1:9000/a\n# name: b\n@daily /bin/true\n").unwrap();
    let new = || problem(404, "task_not_found");
    let none = (200, json!({"items": []}));
    let api = MockApi::start(vec![none, new(), new(), (200, namespace(json!({}))), problem(403, "forbidden")]);
    let output = api.run(&["import", "crontab", "--tz=UTC", "--source", "crontab", "--exec", file.to_str().unwrap()]);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{printed}");
    assert_eq!(api.request_lines()[4..], ["PUT /v1/namespaces/default/tasks/b"], "nothing is written");
    assert!(printed.contains("nothing was imported") && printed.contains("line 3: forbidden as scripted"), "{printed}");
}

#[test]
fn import_turns_a_queue_target_into_a_webhook() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("crontab");
    std::fs::write(&file, "# name: a\n@daily PUT http://127.0.0.1:9000/a\n").unwrap();
    let mut for_workers = imported("a", 5);
    for_workers["target"] = json!({"queue": {"name": "mail"}});
    let api = MockApi::start(vec![
        (200, for_workers),
        (200, namespace(json!({}))),
        (200, written("a", "updated")),
        (200, json!({"items": []})),
    ]);
    api.succeeds(&["import", "crontab", "--tz=UTC", "--source", "crontab", file.to_str().unwrap()]);
    let body = &api.requests()[2].body;
    assert_eq!(body["target"]["http"]["url"], "http://127.0.0.1:9000/a");
    assert_eq!((&body["target"]["http"]["method"], &body["timeout"]), (&json!("PUT"), &json!("10m")));
}

#[test]
fn import_overwrites_other_tasks_only_with_take_over() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("crontab");
    std::fs::write(&file, "# name: new\n@daily http://127.0.0.1:9000/\n# name: a\n@daily http://127.0.0.1:9000/\n")
        .unwrap();
    let import = ["import", "crontab", "--tz=UTC", "--source", "crontab", file.to_str().unwrap()];
    let mut foreign = task_view("a", 5);
    for labels in [json!({}), json!({"crontab": "of-another-host"})] {
        foreign["labels"] = labels;
        let api = MockApi::start(vec![problem(404, "task_not_found"), (200, foreign.clone())]);
        let output = api.run(&import);
        let printed = String::from_utf8(output.stderr).unwrap();
        assert_eq!((output.status.code(), api.request_lines().len()), (Some(1), 2), "nothing is written: {printed}");
        assert!(printed.contains("line 4: the task \"a\" is not") && printed.contains("--take-over"), "{printed}");
    }
    let api = MockApi::start(vec![
        problem(404, "task_not_found"),
        (200, foreign),
        (200, namespace(json!({}))),
        (201, written("new", "created")),
        (200, written("a", "updated")),
        (200, json!({"items": []})),
    ]);
    api.succeeds(&[&import[..], &["--take-over"]].concat());
    assert_eq!(api.requests()[4].body["labels"], json!({"crontab": "crontab"}));
}

#[test]
fn crontabs_with_the_same_file_name_or_piped_stay_distinct() {
    let dir = tempfile::tempdir().unwrap();
    let [one, other] = ["h1", "h2"].map(|host| {
        std::fs::create_dir(dir.path().join(host)).unwrap();
        let file = dir.path().join(host).join("crontab");
        std::fs::write(&file, "").unwrap();
        file.to_str().unwrap().to_owned()
    });
    // The list request shows which tasks `--prune` would delete.
    let requests_of = |args: &[&str]| {
        let api = MockApi::start(vec![(200, json!({"items": []}))]);
        api.succeeds(&[&["import", "crontab", "--tz=UTC", "--prune"][..], args].concat());
        api.request_lines()
    };
    assert_ne!(requests_of(&[&one]), requests_of(&[&other]));
    for file in ["-", "/dev/null"] {
        let requests = requests_of(&[file, "--exec", "--user", "ann"]);
        assert_eq!(requests, ["GET /v1/namespaces/default/tasks?label=crontab%3Dann"]);
        let output = MockApi::start(Vec::new()).run(&["import", "crontab", "--tz=UTC", file]);
        assert_eq!(output.status.code(), Some(2), "piped input needs --source or --user");
    }
}

#[test]
fn preview_applies_the_given_changes() {
    let next = json!({"items": [{"scheduled_at": "2026-01-01T05:00:00Z", "due_at": "2026-01-01T05:00:00Z"}]});
    let api = MockApi::start(vec![(200, task_view("a", 7)), (200, next.clone())]);
    api.succeeds(&["task", "preview", "a", "--cron", "0 5 * * *"]);
    let request = &api.requests()[1];
    assert!(request.line.starts_with("POST /v1/namespaces/default/preview?"), "{}", request.line);
    assert_eq!((&request.body["name"], &request.body["schedules"][0]["cron"]), (&json!("a"), &json!("0 5 * * *")));
    let api = MockApi::start(vec![(200, task_view("a", 7)), (200, next.clone())]);
    api.succeeds(&["task", "preview", "a"]);
    assert!(
        api.request_lines()[1].starts_with("GET /v1/namespaces/default/tasks/a/preview?"),
        "{:?}",
        api.request_lines()
    );
    MockApi::start(vec![(200, next)]).succeeds(&["task", "preview", "--every", "1h", "--exec", "/bin/true"]);
}

#[test]
fn cluster_add_retries_an_unreachable_node() {
    let rejected = |detail: &str| {
        let (status, mut problem) = problem(409, "members_refused");
        problem["detail"] = json!(detail);
        (status, problem)
    };
    let cluster = json!({"cluster_id": "c1", "node": 1, "leader": 1, "term": 1, "applied": 9, "tzdb": "2026a", "version": "0.1.0",
        "level": 2, "tasks": 0, "live_runs": 0, "nodes": []});
    let unreachable = rejected("node 4 at p:4: unreachable: p:4: Connection refused (os error 111)");
    let api = MockApi::start(vec![unreachable.clone(), unreachable, (200, cluster)]);
    let output = api.run(&["cluster", "add", "4", "p:4"]);
    let printed = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), api.request_lines().len()), (Some(0), 3), "{printed}");
    assert_eq!(printed.lines().count(), 1, "{printed}");
    let api = MockApi::start(vec![rejected("node 4 is a member already")]);
    assert_eq!((api.run(&["cluster", "add", "4", "p:4"]).status.code(), api.request_lines().len()), (Some(1), 1));
}

#[test]
fn task_ledger_and_cluster_are_printed_as_text() {
    let cluster = json!({
        "cluster_id": "c1", "node": 1, "leader": 2, "term": 7, "applied": 1234, "tzdb": "2026a", "version": "0.1.0", "level": 2,
        "stands_until": "2026-01-01T00:07:00.000Z", "tasks": 5, "live_runs": 1, "nodes": [
            {"id": 1, "role": "follower", "api": "a:1", "peer": "p:1", "lag": 0, "clock_skew_ms": 0.42, "up": true, "shards": 128},
            {"id": 2, "role": "leader", "api": "a:2", "peer": "p:2", "lag": null, "clock_skew_ms": null, "up": false, "shards": 128}]
    });
    let ledger = json!({
        "task_id": "t65536", "decided_until": "2026-01-01T00:00:00Z", "tally": task_view("a", 1)["tally"],
        "folded": task_view("a", 1)["tally"], "items": [{"kind": "skipped", "reason": "overlap", "origin": "schedule",
            "scheduled_at": "2026-01-01T00:00:00Z", "last": "2026-01-01T00:05:00Z", "count": 6}]
    });
    let mut leaderless = cluster.clone();
    leaderless["leader"] = json!(null);
    leaderless["leaderless_since"] = json!("2026-01-01T00:00:00.000Z");
    for (node, answers) in [(0, true), (1, false)] {
        leaderless["nodes"][node]["up"] = json!(false);
        leaderless["nodes"][node]["answers"] = json!(answers);
    }
    let api = MockApi::start(vec![
        (200, task_view("a", 1)),
        (200, cluster),
        (200, task_view("a", 1)),
        (200, ledger),
        (200, leaderless),
    ]);
    let task = api.succeeds(&["task", "get", "a"]);
    for text in ["* * * * * UTC", "2 fired, 1 skipped by overlap", "GET http://127.0.0.1:9000/a", r#"{"kept":true}"#] {
        assert!(task.contains(text), "{task}");
    }
    let cluster = api.succeeds(&["cluster", "status"]);
    for text in [
        "node 2",
        "nothing fires until 2026-01-01T00:07:00.000Z",
        "1     follower  up     a:1  p:1   0    0.4 ms  128",
        "2     leader    down",
    ] {
        assert!(cluster.contains(text), "{cluster}");
    }
    let ledger = api.succeeds(&["task", "ledger", "a"]);
    for text in ["skipped", "overlap", "2026-01-01T00:05:00.000Z", "of these, compacted into totals: 2 fired"] {
        assert!(ledger.contains(text), "{ledger}");
    }
    let leaderless = api.succeeds(&["cluster", "status"]);
    for text in ["none since 2026-01-01T00:00:00.000Z", "1     follower  answers", "2     leader    silent"] {
        assert!(leaderless.contains(text), "{leaderless}");
    }
}

#[test]
fn paused_task_shows_no_next_time() {
    let mut paused = written("a", "paused");
    paused["state"] = json!("paused");
    let text = MockApi::start(vec![(200, paused)]).succeeds(&["task", "pause", "a"]);
    assert_eq!(text, "paused a (t65536), version 1, paused, fires again when it is resumed\n");
}

/// Returns the status of a leaderless cluster whose nodes have these API addresses.
fn leaderless(apis: impl IntoIterator<Item = String>) -> Value {
    let nodes = (1..).zip(apis).map(|(id, api)| {
        json!({"id": id, "role": "follower", "api": api, "peer": "p:1", "lag": null, "clock_skew_ms": null, "up": false,
            "shards": 64})
    });
    json!({"cluster_id": "c1", "node": 1, "leader": null, "term": 1, "applied": 9, "tzdb": "2026a", "version": "0.1.0",
        "level": 2, "tasks": 0, "live_runs": 0, "nodes": nodes.collect::<Vec<_>>()})
}

#[test]
fn doctor_reports_an_invalid_api_address() {
    let cluster = leaderless(["", "a b"].map(str::to_owned));
    let report = MockApi::start(vec![(200, cluster)]).run(&["doctor"]);
    let report = String::from_utf8_lossy(&report.stdout).into_owned();
    assert!(report.contains("there is no leader") && report.matches("was not checked").count() == 2, "{report}");
}

#[test]
fn doctor_queries_unresponsive_nodes_concurrently() {
    // These listeners accept connections and never respond.
    let silent = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let cluster = leaderless(silent.each_ref().map(|listener| listener.local_addr().unwrap().to_string()));
    let began = std::time::Instant::now();
    let report = MockApi::start(vec![(200, cluster)]).run(&["doctor"]);
    assert!(began.elapsed().as_secs() < 12, "the four timeouts must overlap: {:?}", began.elapsed());
    let report = String::from_utf8_lossy(&report.stdout).into_owned();
    assert_eq!(report.matches("does not answer at 127.0.0.1:").count(), 4, "{report}");
}
