//! Checks that the OpenAPI document matches the node. The tests generate valid and invalid requests from the document,
//! and validate every response against it.

use std::net::SocketAddr;

use serde_json::{Map, Value, json};

use crate::common::{self, http};

/// Values to substitute for any value. Most of them are invalid everywhere.
fn junk() -> Vec<Value> {
    vec![
        json!(null),
        json!(true),
        json!(0),
        json!(-1),
        json!(1e300),
        json!(""),
        json!("0"),
        json!("\u{0}"),
        json!("x".repeat(300)),
        json!("1s"),
        json!("2099-01-01T00:00:00Z"),
        json!([]),
        json!([null]),
        json!({}),
        json!({"": 0}),
    ]
}

struct Document(Value);

impl Document {
    /// Returns the first way in which a value violates a schema. Supports only the JSON Schema keywords that the
    /// document uses.
    fn violation(&self, schema: &Value, value: &Value) -> Option<String> {
        let schema = schema.as_object()?;
        let report = |message: &str| Some(format!("{value} {message}"));
        let fits = |schema: &&Value| self.violation(schema, value).is_none();
        for (keyword, argument) in schema {
            let parts = argument.as_array().map_or(std::slice::from_ref(argument), Vec::as_slice);
            let violation = match keyword.as_str() {
                "$ref" => {
                    let path = argument.as_str().and_then(|path| path.strip_prefix('#')).expect("a reference");
                    self.violation(self.0.pointer(path).expect("a component"), value)
                }
                "type" if !parts.iter().any(|name| is_of_type(value, name)) => {
                    report(&format!("is not of type {argument}"))
                }
                "enum" if !parts.contains(value) => report(&format!("is none of {argument}")),
                "minimum" if value.as_f64() < argument.as_f64() && value.is_number() => report("is too small"),
                "maximum" if value.as_f64() > argument.as_f64() && value.is_number() => report("is too large"),
                "minLength" if length(value.as_str()) < argument.as_u64() && value.is_string() => {
                    report("is too short")
                }
                "maxLength" if length(value.as_str()) > argument.as_u64() && value.is_string() => report("is too long"),
                "minItems" if value.as_array().map(Vec::len) < size(argument) && value.is_array() => {
                    report("has too few items")
                }
                "maxItems" if value.as_array().map(Vec::len) > size(argument) && value.is_array() => {
                    report("has too many items")
                }
                "maxProperties" if value.as_object().map(Map::len) > size(argument) && value.is_object() => {
                    report("has too many fields")
                }
                "anyOf" if !parts.iter().any(|part| fits(&part)) => report("matches no variant of anyOf"),
                "oneOf" if parts.iter().filter(fits).count() != 1 => {
                    report("does not match exactly one variant of oneOf")
                }
                "required" if value.is_object() => {
                    let missing = parts.iter().find(|name| value.get(name.as_str().expect("a name")).is_none());
                    missing.and_then(|name| report(&format!("lacks {name}")))
                }
                "items" => value.as_array().into_iter().flatten().find_map(|item| self.violation(argument, item)),
                "if" => {
                    let branch = schema.get(if fits(&argument) { "then" } else { "else" });
                    branch.and_then(|schema| self.violation(schema, value))
                }
                "prefixItems" => {
                    let items = value.as_array().into_iter().flatten();
                    items.zip(parts).find_map(|(item, schema)| self.violation(schema, item))
                }
                "properties" => {
                    let fields = value.as_object().into_iter().flatten();
                    fields
                        .filter_map(|(name, field)| Some((argument.get(name)?, field)))
                        .find_map(|(schema, field)| self.violation(schema, field))
                }
                "additionalProperties" => {
                    let others = value.as_object().into_iter().flatten();
                    let mut others = others.filter(|(name, _)| {
                        schema.get("properties").is_none_or(|declared| declared.get(name).is_none())
                    });
                    if *argument == json!(false) {
                        others.next().and_then(|(name, _)| report(&format!("has {name}")))
                    } else {
                        others.find_map(|(_, field)| self.violation(argument, field))
                    }
                }
                "type" | "enum" | "minimum" | "maximum" | "minLength" | "maxLength" | "minItems" | "maxItems"
                | "maxProperties" | "anyOf" | "oneOf" | "required" | "description" | "default" | "examples"
                | "title" | "format" | "pattern" | "propertyNames" | "then" | "else" => None,
                unknown => panic!("the document uses {unknown}, which this validator does not support"),
            };
            if violation.is_some() {
                return violation;
            }
        }
        None
    }

    /// Returns how a response violates the operation's description, if it does.
    fn response_violation(&self, operation: &Value, response: &http::Response) -> Option<String> {
        let responses = &operation["responses"];
        let expected = responses.get(response.status.to_string()).unwrap_or(&responses["default"]);
        if response.status >= 500 && response.code() != "overloaded" {
            return Some("a client mistake caused a server error".into());
        }
        let Some(content) = expected["content"].as_object() else {
            return (!response.body.is_empty()).then(|| "the document allows no body".into());
        };
        let content_type = response.headers.get("content-type").map_or("", String::as_str);
        let Some(described) = content.get(content_type) else {
            return Some(format!("{content_type:?} is not among {:?}", content.keys().collect::<Vec<_>>()));
        };
        let text = String::from_utf8_lossy(&response.body);
        let parts: Vec<&str> = if content_type.ends_with("ndjson") { text.lines().collect() } else { vec![&*text] };
        let schema = described.get("x-itemSchema").unwrap_or(&described["schema"]);
        parts.into_iter().find_map(|part| self.violation(schema, &serde_json::from_str(part).expect("JSON")))
    }
}

fn length(text: Option<&str>) -> Option<u64> {
    text.map(|text| text.chars().count() as u64)
}

fn size(argument: &Value) -> Option<usize> {
    argument.as_u64().map(|size| size as usize)
}

fn is_of_type(value: &Value, name: &Value) -> bool {
    match name.as_str() {
        Some("null") => value.is_null(),
        Some("boolean") => value.is_boolean(),
        Some("string") => value.is_string(),
        Some("array") => value.is_array(),
        Some("object") => value.is_object(),
        Some("number") => value.is_number(),
        Some("integer") => value.is_number() && value.as_f64().is_some_and(|number| number.fract() == 0.0),
        _ => panic!("{name} is not a JSON Schema type"),
    }
}

/// Returns copies of a body, each with one value replaced by junk.
fn mutants(valid: &Value) -> Vec<Value> {
    fn collect_pointers(value: &Value, at: &str, found: &mut Vec<String>) {
        found.push(at.to_owned());
        match value {
            Value::Object(fields) => {
                fields.iter().for_each(|(name, value)| collect_pointers(value, &format!("{at}/{name}"), found))
            }
            Value::Array(items) => {
                items.iter().enumerate().for_each(|(n, item)| collect_pointers(item, &format!("{at}/{n}"), found))
            }
            _ => {}
        }
    }
    let mut found = Vec::new();
    collect_pointers(valid, "", &mut found);
    let replacements = found.iter().flat_map(|at| junk().into_iter().map(move |junk| (at, junk)));
    replacements
        .map(|(at, junk)| {
            let mut mutant = valid.clone();
            *mutant.pointer_mut(at).expect("a valid pointer") = junk;
            mutant
        })
        .collect()
}

fn definition() -> Value {
    json!({
        "schedules": [{"cron": "0 2 * * *", "time_zone": "Europe/Berlin", "dst": "skip"}, {"every": "1h"}],
        "target": {"http": {"url": "http://127.0.0.1:9/hook", "method": "PUT", "headers": {"x-a": "b", "x-b": {"secret": "hook"}}}},
        "payload": {"a": [1, 2]}, "labels": {"team": "night"}, "priority": 3, "timeout": "5s", "overlap": "skip",
        "catch_up": {"grace": "2s", "window": "1h", "policy": "skip"}, "jitter": "1s", "remaining": 7, "deadline": "1h",
        "retry": {"max_attempts": 1, "initial": "1s", "factor": 2, "max": "1m", "jitter": 0.1},
        "retention": {"runs": 5, "age": "1d"}, "delivery": "at_most_once", "on_finish": "keep", "pause_on_failure": 3,
        "start_at": "2099-01-01T00:00:00Z", "end_at": "2100-01-01T00:00:00Z",
    })
}

/// Returns a valid body for an operation.
fn valid_body(operation: &str, run: &str) -> Value {
    let lease = json!({"run": run, "token": 5});
    match operation {
        "claim" => json!({"worker": "w", "claim_id": "1", "queues": ["mail"], "max": 2, "lease": "2s", "capacity": 3,
            "labels": {"a": "b"}, "zone": "z", "version": "1"}),
        "beat" => {
            json!({"worker": "w", "runs": [{"run": run, "token": 5, "progress": 0.5, "checkpoint": {"n": 1}}, lease]})
        }
        "complete" => json!({"worker": "w", "runs": [
            {"run": run, "token": 5, "result": "succeed", "output": 1},
            {"run": run, "token": 5, "result": "fail", "error": "why", "retry": "5s"}]}),
        "put_queue" => json!({"paused": false, "rate": "1000/s", "concurrency": 3, "retention": "30d"}),
        "retry_run" => json!({"payload": {"n": 1}}),
        "replay_dead" => json!({"runs": [run], "payload": {"n": 1}}),
        "purge_dead" => json!({"task": "t", "max": 5, "dry_run": false}),
        _ => definition(),
    }
}

/// Fills in a path template.
fn path(template: &str, segments: &[(&str, &str)]) -> String {
    segments.iter().fold(template.to_owned(), |path, (name, value)| path.replace(&format!("{{{name}}}"), value))
}

/// Returns query strings that set each parameter alone to each junk value.
fn queries(operation: &Value) -> Vec<String> {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let names =
        parameters.filter(|parameter| parameter["in"] == "query").filter_map(|parameter| parameter["name"].as_str());
    let values =
        ["", "0", "1", "-1", "true", "stale", "active", "a=b", "2099-01-01T00:00:00Z", "%00", "99999999999999999999"];
    let all = names.flat_map(|name| values.into_iter().map(move |value| format!("?{name}={value}")));
    std::iter::once(String::new()).chain(all).chain(["?unheard=of".to_owned()]).collect()
}

/// Returns whether a per-item result in the response reports invalid input.
fn has_invalid_item(response: &http::Response) -> bool {
    let Ok(response) = serde_json::from_slice::<Value>(&response.body) else { return false };
    let mut items = ["runs", "refused"].into_iter().filter_map(|items| response[items].as_array()).flatten();
    // Check for specific codes: nearly every completion has some code, because the caller does not hold the run.
    items.any(|item| matches!(item["code"].as_str(), Some("invalid_field" | "limit_exceeded" | "unknown_field")))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_response_matches_the_openapi_document() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let document = Document(http::send(address, "GET", "/v1/openapi.json", &[], b"").await.json());
    let empty = Map::new();
    let paths = document.0["paths"].as_object().unwrap_or(&empty);
    let run = create_run(address).await;
    let mut failures = Vec::new();
    let mut requests = 0;
    for (template, operations) in paths {
        for (method, operation) in operations.as_object().unwrap_or(&empty) {
            // This would remove the node from its own cluster.
            if operation["operationId"] == "remove_node" {
                continue;
            }
            let is_write = operation.get("requestBody").is_some();
            let body_schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            let bodies = match (is_write, operation["operationId"].as_str()) {
                (false, _) => vec![Value::Null],
                (true, Some("add_node" | "transfer_leader")) => junk(),
                (true, Some(operation)) => {
                    let valid = valid_body(operation, &run);
                    std::iter::once(valid.clone()).chain(mutants(&valid)).collect()
                }
                (true, None) => panic!("{template}: an operation without a name"),
            };
            for (ns, name, id) in [("default", "t", run.as_str()), ("none", "none", "r1"), ("%00", "%ff", "%2F")] {
                let path = path(template, &[("ns", ns), ("name", name), ("id", id), ("code", "conflict")]);
                let queries = if is_write { vec![String::new()] } else { queries(operation) };
                let bodies = if ns == "default" { &bodies[..] } else { &bodies[..1] };
                for (query, body) in queries.iter().flat_map(|query| bodies.iter().map(move |body| (query, body))) {
                    let text = if is_write { body.to_string() } else { String::new() };
                    let method = method.to_ascii_uppercase();
                    let response = http::send(address, &method, &format!("{path}{query}"), &[], text.as_bytes()).await;
                    requests += 1;
                    let wrongly_accepted = response.status < 300
                        && !has_invalid_item(&response)
                        && document.violation(body_schema, body).is_some();
                    let wrongly_accepted = wrongly_accepted.then(|| "the document does not allow that body".to_owned());
                    if let Some(violation) = document.response_violation(operation, &response).or(wrongly_accepted) {
                        let response = String::from_utf8_lossy(&response.body).into_owned();
                        failures.push(format!("{method} {path}{query} {text}\n  {violation}\n  {response:.300}"));
                    }
                }
            }
        }
    }
    assert!(
        failures.is_empty(),
        "{} of {requests} responses:\n{}",
        failures.len(),
        failures[..failures.len().min(20)].join("\n")
    );
    assert!(requests > 1000, "{requests}");
    node.shutdown(common::DRAIN).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_get_response_is_a_valid_put_body() {
    let node = common::single_node(|_| {}).await;
    let address = node.api_address().unwrap();
    let document = Document(http::send(address, "GET", "/v1/openapi.json", &[], b"").await.json());
    create_run(address).await;
    let example = document.0["components"]["schemas"]["TaskSpec"]["examples"][0].to_string();
    let put = http::send(address, "PUT", "/v1/namespaces/default/tasks/example", &[], example.as_bytes()).await;
    assert_eq!(put.status, 201, "the document's example is accepted: {}", put.json());
    let role = http::send(address, "PUT", "/v1/roles/reader", &[], br#"{"rights": ["read"]}"#).await.json();
    let mut read = vec![("/v1/roles/{name}", "/v1/roles/reader", role)];
    for (template, path) in [
        ("/v1/namespaces/{ns}/tasks/{name}", "/v1/namespaces/default/tasks/t"),
        ("/v1/namespaces/{ns}/queues/{name}", "/v1/namespaces/default/queues/mail"),
        ("/v1/namespaces/{ns}", "/v1/namespaces/default"),
    ] {
        read.push((template, path, http::send(address, "GET", path, &[], b"").await.json()));
    }
    for (template, path, read) in read {
        let body_schema = &document.0["paths"][template]["put"]["requestBody"]["content"]["application/json"]["schema"];
        assert_eq!(document.violation(body_schema, &read), None, "{path}");
        let written = http::send(address, "PUT", path, &[], read.to_string().as_bytes()).await;
        assert_eq!(written.status, 200, "{path}: {}", written.json());
    }
    node.shutdown(common::DRAIN).await.unwrap();
}

/// Creates the test tasks, triggers one, and returns the run's id.
async fn create_run(address: SocketAddr) -> String {
    let task = "/v1/namespaces/default/tasks/t";
    let created = http::send(address, "PUT", task, &[], definition().to_string().as_bytes()).await;
    assert_eq!(created.status, 201, "{}", created.json());
    let mail = json!({"target": {"queue": {"name": "mail", "fair_key": "a"}}}).to_string();
    let created = http::send(address, "PUT", "/v1/namespaces/default/tasks/mails", &[], mail.as_bytes()).await;
    assert_eq!(created.status, 201, "{}", created.json());
    let run = http::send(address, "POST", &format!("{task}/trigger"), &[], b"").await.json();
    run["run"].as_str().expect("a run").to_owned()
}
