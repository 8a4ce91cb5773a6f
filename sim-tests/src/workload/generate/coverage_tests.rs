//! Checks that generated plans cover the OpenAPI schema. Every route, query parameter and task field must be generated
//! or listed here as an exception. Each field must also be followed by an update, a pause, a delete, a leader change
//! and a restart.

use std::collections::{BTreeMap, BTreeSet};

use campanile_seam::sim::Mark;
use serde_json::Value;

use super::*;
use crate::plan::Fault;
use crate::scenario;
use crate::workload::workers::definitions;

/// The number of seeds in a sweep that validates a build.
const SEEDS: u64 = 500;

/// Routes that no plan uses, each with the reason or with the workload that covers it.
const UNPLANNED_ROUTES: [(&str, &str); 44] = [
    ("get /v1/namespaces/{ns}/secrets", "no checker asks for them"),
    ("put /v1/namespaces/{ns}/secrets/{name}", "the porter's guests'"),
    ("delete /v1/namespaces/{ns}/secrets/{name}", "secrets go with their namespace"),
    ("get /v1/whoami", "tells what the caller knows"),
    ("get /v1/tokens", "reads what a token's own read does"),
    ("post /v1/tokens", "the porter's"),
    ("get /v1/tokens/{name}", "no checker asks for one"),
    ("delete /v1/tokens/{name}", "the porter's"),
    ("delete /v1/tokens", "revokes tokens one by one, as the route above does"),
    ("post /v1/tokens/{name}/replace", "tried with real processes"),
    ("get /v1/roles", "no checker asks for them"),
    ("put /v1/roles/{name}", "the porter's staff"),
    ("delete /v1/roles/{name}", "as its put"),
    ("get /v1/audit", "the porter's"),
    ("get /v1/namespaces/{ns}/events", "the workshop's"),
    ("post /v1/namespaces/{ns}/runs/{id}/priority", "the workshop's"),
    ("get /v1/namespaces", "reads what a namespace's own read does"),
    ("get /v1/namespaces/{ns}", "the world's, when it ends"),
    ("put /v1/namespaces/{ns}", "the world's, when it begins"),
    ("delete /v1/namespaces/{ns}", "the world's, when it ends"),
    ("get /v1/cluster", "asked by the nemesis and when a cluster is to converge"),
    ("get /v1/cluster/digest", "computed by the simulator at every node"),
    ("post /v1/cluster/nodes", "the nemesis's: add_node"),
    ("delete /v1/cluster/nodes/{id}", "the nemesis's: remove_node"),
    ("post /v1/cluster/leader", "the nemesis's: transfer_leader"),
    ("post /v1/namespaces/{ns}/claims", "the workshop's"),
    ("post /v1/namespaces/{ns}/beats", "the workshop's"),
    ("post /v1/namespaces/{ns}/completions", "the workshop's"),
    ("put /v1/namespaces/{ns}/queues/{name}", "the workshop's"),
    ("get /v1/namespaces/{ns}/queues/{name}", "answers a put of the workshop's"),
    ("get /v1/namespaces/{ns}/queues", "reads what a queue's own read does"),
    ("delete /v1/namespaces/{ns}/queues/{name}", "the workshop's"),
    ("get /v1/namespaces/{ns}/workers", "no checker knows when a worker was heard"),
    ("get /v1/namespaces/{ns}/runs/{id}/parts", "the workshop reads them as the tasks that they are"),
    ("get /v1/namespaces/{ns}/runs/{id}/logs", "simulated commands print nothing, and it is no part of the state"),
    ("get /v1/namespaces/{ns}/runs/{id}/why", "the workshop's"),
    ("get /v1/namespaces/{ns}/queues/{name}/runs", "reads what the runs of tasks do"),
    ("get /v1/namespaces/{ns}/queues/{name}/dead", "read by the workshop's replays"),
    ("post /v1/namespaces/{ns}/queues/{name}/dead/replay", "the workshop's"),
    ("post /v1/namespaces/{ns}/queues/{name}/dead/purge", "the workshop's"),
    ("post /v1/namespaces/{ns}/runs/{id}/retry", "the workshop's"),
    ("post /v1/namespaces/{ns}/workers/{name}/pause", "the workshop's"),
    ("post /v1/namespaces/{ns}/workers/{name}/drain", "pauses, and tells the worker"),
    ("post /v1/namespaces/{ns}/workers/{name}/resume", "the workshop's"),
];

/// Query parameters that no plan uses, each with the reason.
const UNPLANNED_PARAMETERS: [(&str, &str, &str); 36] = [
    ("delete /v1/tokens", "made_by", "as the route"),
    ("get /v1/namespaces/{ns}/runs/{id}/logs", "attempt", "as the route"),
    ("post /v1/namespaces/{ns}/tasks/{name}/resume", "skip", "tried with real processes"),
    ("get /v1/namespaces/{ns}/secrets", "consistency", "as the route"),
    ("get /v1/tokens", "consistency", "as the route"),
    ("get /v1/tokens/{name}", "consistency", "as the route"),
    ("get /v1/roles", "consistency", "as the route"),
    ("get /v1/audit", "by", "as the route"),
    ("get /v1/audit", "namespace", "as the route"),
    ("get /v1/audit", "to", "as the route"),
    ("get /v1/audit", "after", "as the route"),
    ("get /v1/audit", "before", "as the route"),
    ("get /v1/audit", "refused", "as the route"),
    ("get /v1/audit", "limit", "as the route"),
    ("get /v1/audit", "page_token", "as the route"),
    ("get /v1/audit", "consistency", "as the route"),
    ("get /v1/namespaces/{ns}/events", "after", "the workshop's"),
    ("get /v1/namespaces/{ns}/events", "wait", "the workshop's"),
    ("get /v1/namespaces/{ns}/events", "task", "leaves out events that are there"),
    ("get /v1/namespaces/{ns}/events", "state", "leaves out events that are there"),
    ("post /v1/namespaces/{ns}/runs/{id}/cancel", "grace", "the workshop's: only workers have time to end a run"),
    ("get /v1/namespaces/{ns}/tasks/{name}", "consistency", "clients have no stale reads of one task"),
    ("get /v1/namespaces", "consistency", "as the route"),
    ("get /v1/namespaces/{ns}", "consistency", "as the route"),
    ("delete /v1/namespaces/{ns}", "force", "as the route"),
    ("get /v1/namespaces/{ns}/workers", "limit", "as the route"),
    ("get /v1/namespaces/{ns}/workers", "page_token", "as the route"),
    ("get /v1/namespaces/{ns}/runs/{id}/parts", "limit", "as the route"),
    ("get /v1/namespaces/{ns}/runs/{id}/parts", "page_token", "as the route"),
    ("get /v1/namespaces/{ns}/runs/{id}/logs", "from", "as the route"),
    ("get /v1/namespaces/{ns}/runs/{id}/logs", "wait", "as the route"),
    ("get /v1/namespaces/{ns}/queues/{name}/runs", "limit", "as the route"),
    ("get /v1/namespaces/{ns}/queues/{name}/runs", "page_token", "as the route"),
    ("get /v1/namespaces/{ns}/queues/{name}/dead", "task", "as the route"),
    ("get /v1/namespaces/{ns}/queues/{name}/dead", "limit", "as the route"),
    ("get /v1/namespaces/{ns}/queues/{name}/dead", "page_token", "as the route"),
];

/// Task fields that only the worker workload uses, and other checkers verify. In a plan, runs for workers would wait
/// forever, and runs that share a key cannot be checked task by task.
const WORKER_WORKLOAD_FIELDS: [&str; 14] = [
    "shards",
    "broadcast",
    "success_ratio",
    "target.queue",
    "target.exec",
    "target.handler",
    "concurrency",
    "rate_limit",
    "dedup",
    "start_by",
    "on_success",
    "on_failure",
    "on_end",
    "callback",
];

/// Prefixes of task fields that the worker workload does not use either, each with the reason.
const UNUSED_FIELDS: [(&str, &str); 10] = [
    ("callback.", "a callback is a webhook, and plans draw those"),
    ("target.exec.shell", "simulated programs are arithmetic: the runner's tests try what real ones are given"),
    ("target.exec.env", "as shell"),
    ("target.exec.cwd", "as shell"),
    ("target.exec.user", "as shell"),
    ("target.exec.umask", "as shell"),
    ("target.exec.limits", "as shell"),
    ("target.exec.success", "simulated programs that end by themselves have succeeded"),
    ("target.exec.retry", "as success"),
    ("target.exec.labels", "nodes are chosen for a command as for a handler"),
];

/// Combinations that workloads and simulated machines produce together, each with the coverage mark that proves it in a
/// sweep.
const COMBINATIONS: [(&str, &str, Mark); 8] = [
    ("dedup.mode=replace", "a quota that is reached", Mark::ReplacedAtQuota),
    ("target.exec", "nodes that have no such program", Mark::RunReassigned),
    ("target.exec", "a node that is told to stop, and does not wait for it", Mark::CommandStopped),
    ("broadcast.labels", "nodes with different labels", Mark::NodeNotSelected),
    ("delete /v1/cluster/nodes/{id}", "somebody who has the papers of the node", Mark::RemovedRefused),
    ("get /v1/namespaces/{ns}/events", "a namespace that is deleted and made again", Mark::OldNamespaceEventsHidden),
    ("get /v1/namespaces/{ns}/events", "somebody who follows as many as he may", Mark::SubscriberRefused),
    ("get /v1/namespaces/{ns}/workers", "many more lists of another namespace", Mark::ListsTookTurns),
];

/// Collects every field of a schema as `a.b`, and every enum value as `a.b=variant`.
fn collect_schema_fields(document: &Value, schema: &Value, path: &str, found: &mut BTreeSet<String>) {
    if let Some(reference) = schema["$ref"].as_str() {
        let name = reference.rsplit('/').next().unwrap_or_default();
        return collect_schema_fields(document, &document["components"]["schemas"][name], path, found);
    }
    for keyword in ["oneOf", "allOf", "anyOf"] {
        for subschema in schema[keyword].as_array().into_iter().flatten() {
            collect_schema_fields(document, subschema, path, found);
        }
    }
    for variant in schema["enum"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        found.insert(format!("{path}={variant}"));
    }
    if schema["items"].is_object() {
        collect_schema_fields(document, &schema["items"], path, found);
    }
    for (name, subschema) in schema["properties"].as_object().into_iter().flatten() {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        found.insert(path.clone());
        collect_schema_fields(document, subschema, &path, found);
    }
}

/// Collects the fields and string values of a task definition, in the notation of `collect_schema_fields`.
fn collect_value_fields(value: &Value, path: &str, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(members) => {
            for (name, field) in members {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                found.insert(path.clone());
                collect_value_fields(field, &path, found);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| collect_value_fields(item, path, found)),
        Value::String(text) => {
            found.insert(format!("{path}={text}"));
        }
        _ => {}
    }
}

/// Returns the routes that an action may call.
fn routes(action: &Action) -> &'static [&'static str] {
    match action {
        Action::Put { name, idempotency_key, .. } if name.is_empty() || idempotency_key.is_some() => {
            &["post /v1/namespaces/{ns}/tasks"]
        }
        Action::Put { .. } | Action::PutInvalid { .. } => &["put /v1/namespaces/{ns}/tasks/{name}"],
        Action::Batch { .. } => &["post /v1/namespaces/{ns}/tasks:batch"],
        Action::Pause { .. } => &["post /v1/namespaces/{ns}/tasks/{name}/pause"],
        Action::Resume { .. } => &["post /v1/namespaces/{ns}/tasks/{name}/resume"],
        Action::Delete { .. } => &["delete /v1/namespaces/{ns}/tasks/{name}"],
        Action::Trigger { .. } => &["post /v1/namespaces/{ns}/tasks/{name}/trigger"],
        Action::Get { .. } => &["get /v1/namespaces/{ns}/tasks/{name}"],
        // A client that does not know a run's id lists the runs to find one.
        Action::CancelRun { .. } | Action::CancelRunOf { .. } => {
            &["post /v1/namespaces/{ns}/runs/{id}/cancel", "get /v1/namespaces/{ns}/tasks/{name}/runs"]
        }
        Action::RetryNow { .. } | Action::RetryNowOf { .. } => {
            &["post /v1/namespaces/{ns}/runs/{id}/retry-now", "get /v1/namespaces/{ns}/tasks/{name}/runs"]
        }
        Action::ListTasks { .. } => &["get /v1/namespaces/{ns}/tasks"],
        Action::ListRuns { .. } => &["get /v1/namespaces/{ns}/tasks/{name}/runs"],
        Action::Ledger { .. } => &["get /v1/namespaces/{ns}/tasks/{name}/ledger"],
        Action::Preview { .. } => &["get /v1/namespaces/{ns}/tasks/{name}/preview"],
        Action::PreviewSpec { .. } => &["post /v1/namespaces/{ns}/preview"],
        Action::GetRun { .. } | Action::GetRunOf { .. } => {
            &["get /v1/namespaces/{ns}/runs/{id}", "get /v1/namespaces/{ns}/tasks/{name}/runs"]
        }
    }
}

/// Returns the query parameters that an action sets.
fn parameters(action: &Action) -> Vec<&'static str> {
    let given = |candidates: &[(bool, &'static str)]| {
        candidates.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| *name).collect::<Vec<_>>()
    };
    let mut found = match action {
        Action::ListTasks { filter, .. } => given(&[
            (filter.prefix.is_some(), "prefix"),
            (filter.state.is_some(), "state"),
            (filter.due_after.is_some(), "due_after"),
            (filter.due_before.is_some(), "due_before"),
            (filter.label.is_some(), "label"),
            (filter.stale, "consistency"),
        ]),
        Action::ListRuns { state, .. } => given(&[(state.is_some(), "state")]),
        Action::Ledger { filter, .. } => {
            given(&[(filter.after.is_some(), "after"), (filter.before.is_some(), "before")])
        }
        Action::Preview { after, .. } | Action::PreviewSpec { after, .. } => {
            given(&[(true, "count"), (after.is_some(), "after")])
        }
        Action::Delete { cancel_runs, .. } => given(&[(*cancel_runs, "runs")]),
        _ => Vec::new(),
    };
    if let Some(page) = action.page() {
        found.extend(given(&[(page.limit.is_some(), "limit"), (page.pages > 1, "page_token")]));
    }
    found
}

/// Events that must follow each task field in some plan.
const EVENTS: [&str; 5] = ["update", "pause", "delete", "leader change", "restart"];

fn event_of(fault: &Fault) -> Option<&'static str> {
    match fault {
        Fault::TransferLeader | Fault::LeaderInMinority | Fault::Isolate { .. } => Some("leader change"),
        Fault::Panic { .. }
        | Fault::Kill { .. }
        | Fault::PowerCut { .. }
        | Fault::PowerCutAll
        | Fault::RollingRestart { .. } => Some("restart"),
        _ => None,
    }
}

/// Generates the plans of a sweep. Returns the task fields used, the (event, field) pairs, and the routes called.
fn sweep() -> (BTreeSet<String>, BTreeSet<(&'static str, String)>, BTreeSet<&'static str>) {
    let scenario = scenario::read_str(scenario::DEFAULT, "default".as_ref()).unwrap();
    let (mut generated, mut followed, mut called) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for seed in 0..SEEDS {
        let plan = plan(&scenario, start(&scenario, seed), seed);
        let mut put: BTreeMap<String, (Millis, BTreeSet<String>)> = BTreeMap::new();
        for operation in &plan.operations {
            called.extend(routes(&operation.action));
            let event = match &operation.action {
                Action::Put { .. } => "update",
                Action::Pause { .. } => "pause",
                Action::Delete { .. } => "delete",
                _ => continue,
            };
            let Some(name) = operation.action.task_name() else { continue };
            if let Some((_, task_fields)) = put.get(name) {
                followed.extend(task_fields.iter().map(|field| (event, field.clone())));
            }
            if let Action::Put { spec, .. } = &operation.action {
                let mut task_fields = BTreeSet::new();
                collect_value_fields(&serde_json::to_value(spec).unwrap(), "", &mut task_fields);
                generated.extend(task_fields.iter().cloned());
                put.insert(name.to_owned(), (operation.at, task_fields));
            }
        }
        for (at, task_fields) in put.values() {
            let later = plan.faults.iter().filter(|planned| planned.at > *at);
            for event in later.filter_map(|planned| event_of(&planned.fault)).collect::<BTreeSet<_>>() {
                followed.extend(task_fields.iter().map(|field| (event, field.clone())));
            }
        }
    }
    (generated, followed, called)
}

/// Returns the (route, query parameter) pairs that a fifth of a sweep's plans use.
fn planned_parameters() -> BTreeSet<(&'static str, &'static str)> {
    let scenario = scenario::read_str(scenario::DEFAULT, "default".as_ref()).unwrap();
    let plans = (0..SEEDS / 5).map(|seed| plan(&scenario, start(&scenario, seed), seed));
    let operations = plans.flat_map(|plan| plan.operations);
    let given = operations.flat_map(|operation| {
        let routes = routes(&operation.action);
        parameters(&operation.action).into_iter().flat_map(move |name| routes.iter().map(move |route| (*route, name)))
    });
    given.collect()
}

/// Returns every field and enum value of `TaskSpec`.
fn all_fields(document: &Value) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    collect_schema_fields(document, &document["components"]["schemas"]["TaskSpec"], "", &mut all);
    all
}

#[test]
fn worker_workload_uses_the_fields_that_plans_omit() {
    let mut all = all_fields(&campanile_server::openapi().unwrap());
    all.retain(|field| WORKER_WORKLOAD_FIELDS.iter().any(|prefix| field.starts_with(prefix)));
    let mut used = BTreeSet::new();
    for spec in definitions() {
        collect_value_fields(&serde_json::to_value(spec).unwrap(), "", &mut used);
    }
    let mut missing: Vec<&String> = all.iter().filter(|field| !used.contains(*field)).collect();
    for (prefix, _) in UNUSED_FIELDS {
        assert!(missing.iter().any(|field| field.starts_with(prefix)), "{prefix} is ordered, or is no more");
        missing.retain(|field| !field.starts_with(prefix));
    }
    assert!(missing.is_empty(), "nobody orders {missing:?}");
}

#[test]
fn plans_cover_every_route_parameter_and_field() {
    let document = campanile_server::openapi().unwrap();
    let mut all = all_fields(&document);
    for (feature, with, mark) in COMBINATIONS {
        let exists = all.contains(feature) || UNPLANNED_ROUTES.iter().any(|(route, _)| *route == feature);
        assert!(exists, "{feature}, with {with}, is no more; {} says that it was drawn", mark.name());
    }
    all.retain(|field| !WORKER_WORKLOAD_FIELDS.iter().any(|prefix| field.starts_with(prefix)));
    for (field, why) in [
        ("target.http.signing_secret.secret", "it is another way to write a text"),
        ("target.http.reach_denied", "the porter's guests try it, and have no right to"),
    ] {
        assert!(all.remove(field), "{field} is no more: {why}");
    }
    assert!(all.len() > 50 && all.contains("schedules.dst=twice"), "the schema was not understood: {all:?}");
    let (generated, followed, called) = sweep();
    let missing: Vec<&String> = all.iter().filter(|field| !generated.contains(*field)).collect();
    assert!(missing.is_empty(), "no seed of {SEEDS} draws {missing:?}");
    for event in EVENTS {
        let missing: Vec<&String> = all.iter().filter(|field| !followed.contains(&(event, (*field).clone()))).collect();
        assert!(missing.is_empty(), "no seed of {SEEDS} draws, followed by the event {event}, {missing:?}");
    }
    let excepted: BTreeSet<&str> = UNPLANNED_ROUTES.iter().map(|(route, _)| *route).collect();
    let mut known = BTreeSet::new();
    for (path, verbs) in document["paths"].as_object().unwrap() {
        for verb in verbs.as_object().unwrap().keys() {
            let route = format!("{verb} {path}");
            let is_planned = called.contains(route.as_str());
            assert!(
                is_planned != excepted.contains(route.as_str()),
                "{route}: drawn {is_planned}, against NEVER_DRAWN"
            );
            known.insert(route);
        }
    }
    let planned = planned_parameters();
    for (path, verbs) in document["paths"].as_object().unwrap() {
        for (verb, operation) in verbs.as_object().unwrap() {
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            for name in parameters.filter(|field| field["in"] == "query").filter_map(|field| field["name"].as_str()) {
                let route = format!("{verb} {path}");
                let is_planned = planned.contains(&(route.as_str(), name));
                let excepted = UNPLANNED_PARAMETERS
                    .iter()
                    .any(|(listed_route, parameter, _)| (*listed_route, *parameter) == (route.as_str(), name));
                assert!(is_planned != excepted, "{route}, {name}: drawn {is_planned}, against NEVER_ASKED");
            }
        }
    }
    let unknown: Vec<&&str> = excepted.iter().chain(&called).filter(|route| !known.contains(**route)).collect();
    assert!(unknown.is_empty(), "there are no such routes: {unknown:?}");
}
