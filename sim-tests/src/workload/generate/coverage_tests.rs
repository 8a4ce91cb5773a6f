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
const UNPLANNED_ROUTES: [(&str, &str); 130] = [
    ("post /v1/namespaces/{ns}/tasks:sync", "tested with real processes"),
    ("get /v1/namespaces/{ns}/plugins", "the simulated build has no sandbox"),
    ("get /v1/namespaces/{ns}/plugins/{name}", "the simulated build has no sandbox"),
    ("put /v1/namespaces/{ns}/plugins/{name}", "the simulated build has no sandbox"),
    ("delete /v1/namespaces/{ns}/plugins/{name}", "the simulated build has no sandbox"),
    ("get /v1/namespaces/{ns}/alerts", "tested with real processes"),
    ("get /v1/namespaces/{ns}/alerts/{name}", "tested with real processes"),
    ("put /v1/namespaces/{ns}/alerts/{name}", "event workload"),
    ("delete /v1/namespaces/{ns}/alerts/{name}", "rules are deleted with their namespace"),
    ("post /v1/namespaces/{ns}/alerts/{name}/silence", "tested with real processes"),
    ("delete /v1/namespaces/{ns}/alerts/{name}/silence", "tested with real processes"),
    ("post /v1/namespaces/{ns}/alerts/{name}/test", "tested with real processes"),
    ("get /v1/namespaces/{ns}/findings", "tested with real processes"),
    ("get /v1/cluster/resume/preview", "tested with real processes"),
    ("post /v1/cluster/resume", "restore workload"),
    ("post /v1/cluster/dumps", "a backup needs real files"),
    ("get /v1/cluster/dumps/{id}", "a backup needs real files"),
    ("delete /v1/cluster/dumps/{id}", "a backup needs real files"),
    ("post /v1/namespaces/{ns}/cloudevents", "event workload"),
    ("get /v1/namespaces/{ns}/cloudevents", "event workload"),
    ("get /v1/namespaces/{ns}/cloudevents/{number}/matches", "tested with real processes"),
    ("get /v1/namespaces/{ns}/tasks/{name}/matches", "event workload"),
    ("post /v1/namespaces/{ns}/tasks/{name}/matches/cancel", "event workload"),
    ("post /v1/namespaces/{ns}/tasks/{name}/matches/replay", "event workload"),
    ("post /v1/namespaces/{ns}/sources/{name}/seek", "tested with real brokers"),
    ("get /v1/namespaces/{ns}/sources/{name}/rejected", "tested with real brokers"),
    ("post /v1/namespaces/{ns}/sources/{name}/rejected/replay", "tested with real brokers"),
    ("post /v1/namespaces/{ns}/sources/{name}/rejected/purge", "tested with real brokers"),
    ("get /v1/namespaces/{ns}/hooks", "tested with real processes"),
    ("get /v1/namespaces/{ns}/hooks/{name}", "tested with real processes"),
    ("put /v1/namespaces/{ns}/hooks/{name}", "tested with real processes"),
    ("delete /v1/namespaces/{ns}/hooks/{name}", "tested with real processes"),
    ("post /v1/namespaces/{ns}/hooks/{name}", "sends an event, as the event workload does"),
    ("get /v1/namespaces/{ns}/sources", "tested with real brokers"),
    ("get /v1/namespaces/{ns}/sources/{name}", "tested with real brokers"),
    ("put /v1/namespaces/{ns}/sources/{name}", "event workload"),
    ("delete /v1/namespaces/{ns}/sources/{name}", "sources are deleted with their namespace"),
    ("get /v1/brokers", "tested with real brokers"),
    ("get /v1/brokers/{name}", "tested with real brokers"),
    ("put /v1/brokers/{name}", "event workload"),
    ("delete /v1/brokers/{name}", "tested with real brokers"),
    ("get /v1/namespaces/{ns}/secrets", "no checker needs the list"),
    ("put /v1/namespaces/{ns}/secrets/{name}", "auth workload"),
    ("delete /v1/namespaces/{ns}/secrets/{name}", "secrets are deleted with their namespace"),
    ("get /v1/whoami", "only returns the caller's identity"),
    ("get /v1/tokens", "returns the same data as reading one token"),
    ("post /v1/tokens", "auth workload"),
    ("get /v1/tokens/{name}", "no checker reads a token"),
    ("delete /v1/tokens/{name}", "auth workload"),
    ("delete /v1/tokens", "revokes tokens one by one, as the route above does"),
    ("post /v1/tokens/{name}/replace", "tested with real processes"),
    ("get /v1/roles", "no checker needs the list"),
    ("put /v1/roles/{name}", "auth workload: restricted roles"),
    ("delete /v1/roles/{name}", "auth workload: restricted roles"),
    ("get /v1/audit", "auth workload"),
    ("get /v1/namespaces/{ns}/events", "worker workload"),
    ("post /v1/namespaces/{ns}/runs/{id}/priority", "worker workload"),
    ("get /v1/namespaces", "returns the same data as reading one namespace"),
    ("get /v1/namespaces/{ns}", "called at the end of a simulation"),
    ("put /v1/namespaces/{ns}", "called at the start of a simulation"),
    ("delete /v1/namespaces/{ns}", "called at the end of a simulation"),
    ("get /v1/cluster", "called by the nemesis, and while waiting for convergence"),
    ("get /v1/cluster/digest", "computed by the simulator at every node"),
    ("get /v1/cluster/load", "reads no replicated state"),
    ("get /v1/cluster/storage", "it only adds up the sizes of rows"),
    ("post /v1/namespaces/{ns}/tasks/{name}/purge", "it makes the search and the entries of a trim"),
    ("get /v1/cluster/shards", "the simulator reads the shard table at every node"),
    ("get /v1/session", "returns the permissions that the auth workload exercises"),
    ("post /v1/session", "only sets a cookie"),
    ("delete /v1/session", "only deletes a cookie"),
    ("get /v1/session:providers", "tested with a real identity provider"),
    ("post /v1/session:start", "tested with a real identity provider"),
    ("post /v1/session:finish", "tested with a real identity provider"),
    ("post /v1/session:renew", "tested with a real identity provider"),
    ("post /v1/cluster/nodes", "nemesis: add_node"),
    ("delete /v1/cluster/nodes/{id}", "nemesis: remove_node"),
    ("post /v1/cluster/leader", "nemesis: transfer_leader"),
    ("post /v1/namespaces/{ns}/claims", "worker workload"),
    ("post /v1/namespaces/{ns}/heartbeats", "worker workload"),
    ("post /v1/namespaces/{ns}/completions", "worker workload"),
    ("post /v1/namespaces/{ns}/logs", "logs are not replicated; tested with real processes"),
    ("put /v1/namespaces/{ns}/queues/{name}", "worker workload"),
    ("get /v1/namespaces/{ns}/queues/{name}", "returns the same data as a put in the worker workload"),
    ("get /v1/namespaces/{ns}/queues", "returns the same data as reading one queue"),
    ("delete /v1/namespaces/{ns}/queues/{name}", "worker workload"),
    ("get /v1/namespaces/{ns}/workers", "no checker knows when a worker was last seen"),
    ("get /v1/namespaces/{ns}/runs/{id}/parts", "the worker workload reads child runs through their tasks"),
    ("get /v1/namespaces/{ns}/runs/{id}/logs", "simulated commands print nothing; output is not replicated"),
    ("get /v1/namespaces/{ns}/runs/{id}/why", "worker workload"),
    ("get /v1/namespaces/{ns}/queues/{name}/runs", "returns the same data as listing a task's runs"),
    ("get /v1/namespaces/{ns}/queues/{name}/dead", "worker workload: dead letters"),
    ("post /v1/namespaces/{ns}/queues/{name}/dead/replay", "worker workload"),
    ("post /v1/namespaces/{ns}/queues/{name}/dead/purge", "worker workload"),
    ("post /v1/namespaces/{ns}/runs/{id}/retry", "worker workload"),
    ("post /v1/namespaces/{ns}/workers/{name}/pause", "worker workload"),
    ("post /v1/namespaces/{ns}/workers/{name}/drain", "a pause that also notifies the worker"),
    ("post /v1/namespaces/{ns}/workers/{name}/resume", "worker workload"),
    ("put /v1/namespaces/{ns}/workers/{name}/machine", "machine workload"),
    ("delete /v1/namespaces/{ns}/workers/{name}", "machine workload"),
    ("get /v1/namespaces/{ns}/approvals", "the integrity check compares its table with the steps"),
    ("get /v1/namespaces/{ns}/runs/{id}/steps", "workflow workload"),
    ("post /v1/namespaces/{ns}/runs/{id}/steps/{step}/signal", "workflow workload"),
    ("post /v1/namespaces/{ns}/steps", "function workload"),
    ("post /v1/namespaces/{ns}/runs/{id}/settle", "recovery workload"),
    ("post /v1/namespaces/{ns}/runs/{id}/retry-plan", "compared with every history of the receiver's books"),
    ("post /v1/namespaces/{ns}/runs/{id}/steps/{step}/reject", "workflow workload"),
    ("post /v1/namespaces/{ns}/runs/{id}/pause", "workflow workload"),
    ("post /v1/namespaces/{ns}/runs/{id}/resume", "workflow workload"),
    ("get /v1/namespaces/{ns}/tasks/{name}/versions", "tested with real processes"),
    ("get /v1/namespaces/{ns}/tasks/{name}/versions/{version}", "tested with real processes"),
    ("post /v1/namespaces/{ns}/tasks/{name}/rollback", "calendar workload"),
    ("get /v1/namespaces/{ns}/tasks/{name}/pauses", "tested with real processes"),
    ("get /v1/namespaces/{ns}/tasks/{name}/backfills", "calendar workload"),
    ("post /v1/namespaces/{ns}/tasks/{name}/backfills", "calendar workload"),
    ("post /v1/namespaces/{ns}/tasks/{name}/backfills/preview", "selects the same times as the start of a backfill"),
    ("post /v1/namespaces/{ns}/tasks/{name}/backfills/{backfill}/cancel", "calendar workload"),
    ("get /v1/namespaces/{ns}/calendars", "tested with real processes"),
    ("get /v1/namespaces/{ns}/calendars/{name}", "tested with real processes"),
    ("put /v1/namespaces/{ns}/calendars/{name}", "calendar workload"),
    ("delete /v1/namespaces/{ns}/calendars/{name}", "calendar workload"),
    ("get /v1/namespaces/{ns}/forecast", "tested with real processes"),
    ("get /v1/namespaces/{ns}/outages", "tested with real processes"),
    ("get /v1/namespaces/{ns}/runs", "the `integrity` checker examines the index that it reads"),
    ("get /v1/namespaces/{ns}/run-counts", "tested with real processes"),
    ("post /v1/namespaces/{ns}/tasks/{name}/trigger:batch", "job workload"),
    ("post /v1/namespaces/{ns}/runs/{id}/reschedule", "job workload"),
    ("post /v1/namespaces/{ns}/runs:cancel", "job workload"),
    ("post /v1/namespaces/{ns}/runs:retry", "job workload"),
    ("post /v1/namespaces/{ns}/runs:move", "job workload"),
    ("post /v1/namespaces/{ns}/runs:erase", "the generator of `apply` sends its command"),
];

/// Query parameters that no plan uses, each with the reason.
const UNPLANNED_PARAMETERS: [(&str, &str, &str); 90] = [
    ("get /v1/namespaces/{ns}/cloudevents/{number}/matches", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/cloudevents/{number}/matches", "page_token", "route not planned"),
    ("post /v1/namespaces/{ns}/tasks/{name}/rollback", "dry_run", "tested with real processes"),
    ("post /v1/namespaces/{ns}/tasks/{name}/resume", "dry_run", "tested with real processes"),
    ("get /v1/cluster/storage", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/findings", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/calendars", "include", "route not planned"),
    ("get /v1/namespaces/{ns}/calendars/{name}", "include", "route not planned"),
    ("put /v1/namespaces/{ns}/calendars/{name}", "dry_run", "tested with real processes"),
    ("get /v1/cluster/dumps/{id}", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/tasks/{name}/matches", "state", "route not planned"),
    ("get /v1/namespaces/{ns}/tasks/{name}/matches", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/tasks/{name}/matches", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/sources/{name}/rejected", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/sources/{name}/rejected", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/cloudevents", "type", "route not planned"),
    ("get /v1/namespaces/{ns}/cloudevents", "source", "route not planned"),
    ("get /v1/namespaces/{ns}/cloudevents", "from", "route not planned"),
    ("get /v1/namespaces/{ns}/cloudevents", "wait", "route not planned"),
    ("get /v1/namespaces/{ns}/cloudevents", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/cloudevents", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/approvals", "task", "route not planned"),
    ("get /v1/namespaces/{ns}/approvals", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/approvals", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/runs/{id}/steps", "step", "workflow workload"),
    ("get /v1/namespaces/{ns}/runs/{id}/steps", "limit", "workflow workload"),
    ("get /v1/namespaces/{ns}/runs/{id}/steps", "page_token", "workflow workload"),
    ("post /v1/namespaces/{ns}/runs/{id}/cancel", "force", "workflow workload"),
    ("delete /v1/tokens", "made_by", "route not planned"),
    ("get /v1/session", "namespace", "route not planned"),
    ("get /v1/namespaces/{ns}/runs/{id}/logs", "attempt", "route not planned"),
    ("post /v1/namespaces/{ns}/tasks/{name}/resume", "skip", "tested with real processes"),
    ("get /v1/namespaces/{ns}/secrets", "consistency", "route not planned"),
    ("get /v1/tokens", "consistency", "route not planned"),
    ("get /v1/tokens/{name}", "consistency", "route not planned"),
    ("get /v1/roles", "consistency", "route not planned"),
    ("get /v1/audit", "by", "route not planned"),
    ("get /v1/audit", "namespace", "route not planned"),
    ("get /v1/audit", "to", "route not planned"),
    ("get /v1/audit", "after", "route not planned"),
    ("get /v1/audit", "before", "route not planned"),
    ("get /v1/audit", "refused", "route not planned"),
    ("get /v1/audit", "limit", "route not planned"),
    ("get /v1/audit", "page_token", "route not planned"),
    ("get /v1/audit", "consistency", "route not planned"),
    ("get /v1/namespaces/{ns}/events", "after", "worker workload"),
    ("get /v1/namespaces/{ns}/events", "wait", "worker workload"),
    ("get /v1/namespaces/{ns}/events", "task", "only filters events"),
    ("get /v1/namespaces/{ns}/events", "state", "only filters events"),
    ("post /v1/namespaces/{ns}/runs/{id}/cancel", "grace", "worker workload: only workers get a grace period"),
    ("get /v1/namespaces/{ns}/tasks/{name}", "consistency", "clients make no stale reads of a single task"),
    ("get /v1/namespaces", "consistency", "route not planned"),
    ("get /v1/namespaces/{ns}", "consistency", "route not planned"),
    ("delete /v1/namespaces/{ns}", "force", "route not planned"),
    ("get /v1/namespaces/{ns}/workers", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/workers", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/runs/{id}/parts", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/runs/{id}/parts", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/runs/{id}/logs", "from", "route not planned"),
    ("get /v1/namespaces/{ns}/runs/{id}/logs", "wait", "route not planned"),
    ("get /v1/namespaces/{ns}/queues/{name}/runs", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/queues/{name}/runs", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/queues/{name}/dead", "task", "route not planned"),
    ("get /v1/namespaces/{ns}/queues/{name}/dead", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/queues/{name}/dead", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/runs", "state", "route not planned"),
    ("get /v1/namespaces/{ns}/runs", "since", "route not planned"),
    ("get /v1/namespaces/{ns}/runs", "until", "route not planned"),
    ("get /v1/namespaces/{ns}/runs", "label", "route not planned"),
    ("get /v1/namespaces/{ns}/runs", "run_label", "route not planned"),
    ("get /v1/namespaces/{ns}/runs", "task", "route not planned"),
    ("get /v1/namespaces/{ns}/runs", "delayed", "route not planned"),
    ("get /v1/namespaces/{ns}/runs/{id}", "wait", "a trigger of the job workload waits in the same way"),
    ("post /v1/namespaces/{ns}/tasks/{name}/trigger", "wait", "job workload"),
    ("get /v1/namespaces/{ns}/runs", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/runs", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/run-counts", "since", "route not planned"),
    ("get /v1/namespaces/{ns}/forecast", "within", "route not planned"),
    ("get /v1/namespaces/{ns}/forecast", "label", "route not planned"),
    ("get /v1/namespaces/{ns}/forecast", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/calendars", "limit", "route not planned"),
    ("get /v1/namespaces/{ns}/calendars", "page_token", "route not planned"),
    ("get /v1/namespaces/{ns}/tasks", "search", "tested with real processes"),
    ("get /v1/namespaces/{ns}/tasks", "failing", "tested with real processes"),
    ("get /v1/namespaces/{ns}/tasks", "include", "tested with real processes"),
    ("get /v1/namespaces/{ns}/tasks/{name}", "include", "tested with real processes"),
    ("get /v1/namespaces/{ns}/tasks/{name}/ledger", "newest_first", "tested with real processes"),
    ("get /v1/namespaces/{ns}/queues", "include", "route not planned"),
    ("post /v1/namespaces/{ns}/tasks:batch", "mode", "tested with real processes"),
    ("put /v1/namespaces/{ns}/queues/{name}", "set", "calendar workload"),
];

/// Task fields that only the worker workload uses, and other checkers verify. In a plan, runs for workers would wait
/// forever, and runs that share a key cannot be checked task by task.
const WORKER_WORKLOAD_FIELDS: [&str; 18] = [
    "target.backup",
    "target.plugin",
    "shards",
    "broadcast",
    "success_ratio",
    "target.queue",
    "target.exec",
    "target.handler",
    "concurrency",
    "rate_limit",
    "breaker",
    "run_labels",
    "dedup",
    "start_by",
    "on_success",
    "on_failure",
    "on_end",
    "callback",
];

/// Task fields that only the calendar workload uses.
const CALENDAR_WORKLOAD_FIELDS: [&str; 4] =
    ["schedules.only_in", "schedules.except_in", "schedules.shift", "keep_versions"];

/// Task fields that only the event workload uses.
const EVENT_WORKLOAD_FIELDS: [&str; 2] = ["triggers", "target.publish"];

/// Prefixes of task fields that the worker workload does not use either, each with the reason.
const UNUSED_FIELDS: [(&str, &str); 19] = [
    ("breaker", "the generator of `apply` and the generated definitions set it"),
    ("run_labels", "as breaker"),
    ("dedup.mode=reject", "the generator of `apply` sets it"),
    ("target.exec.vars", "they change only the environment of a real process"),
    ("target.backup", "a backup needs real files"),
    ("target.plugin", "the simulated build has no sandbox"),
    ("concurrency.ordered", "the job workload sets it"),
    ("target.exec.templates", "it changes only the arguments of a real process"),
    ("target.exec.capture", "simulated programs print nothing"),
    ("callback.", "a callback is a webhook, and plans generate those"),
    ("target.exec.shell", "simulated programs are not processes; the runner's tests cover real ones"),
    ("target.exec.env", "as shell"),
    ("target.exec.cwd", "as shell"),
    ("target.exec.user", "as shell"),
    ("target.exec.umask", "as shell"),
    ("target.exec.limits", "as shell"),
    ("target.exec.success", "no simulated program needs other exit codes than the default"),
    ("target.exec.retry", "as success"),
    ("target.exec.labels", "labels select nodes for a command as they do for a handler"),
];

/// Prefixes of the fields of a workflow and of a step that no generated workflow uses, each with the reason.
const UNUSED_WORKFLOW_FIELDS: [(&str, &str); 17] = [
    ("signal.prompt", "it is only shown"),
    ("cleanup_timeout", "the recovery workload sets it"),
    ("repeatable", "it changes only the plan of a retry, which is tested with real processes"),
    ("repeat.fail_unless", "it is evaluated like the `fail_unless` of a signal"),
    ("repeat.while_status", "the webhook of these steps has only one status for a failure"),
    ("sleep_until", "the recovery workload sets it"),
    ("undo.per_item", "the recovery workload sets it"),
    ("event", "the event workload has a step that waits for an event"),
    ("target.", "a step's target is that of a task, and the workload replaces it with its own"),
    ("undo.target.", "as target"),
    ("concurrency", "a step's run is admitted like any other; the worker workload covers that"),
    ("rate_limit", "as concurrency"),
    ("defaults.", "defaults become fields of steps when a workflow is written"),
    ("signal.not_by_starter", "the workload has one caller"),
    ("undo.retry", "an undo is executed like a step"),
    ("undo.task", "as undo.retry"),
    ("undo.timeout", "as undo.retry"),
];

/// Combinations that workloads and simulated machines produce together, each with the coverage mark that proves it in a
/// sweep.
const COMBINATIONS: [(&str, &str, Mark); 8] = [
    ("dedup.mode=replace", "a quota that is reached", Mark::ReplacedAtQuota),
    ("target.exec", "nodes that have no such program", Mark::RunReassigned),
    ("target.exec", "a node that shuts down without waiting for the command", Mark::CommandStopped),
    ("broadcast.labels", "nodes with different labels", Mark::NodeNotSelected),
    ("delete /v1/cluster/nodes/{id}", "a caller that holds the removed node's certificate", Mark::RemovedRefused),
    ("get /v1/namespaces/{ns}/events", "a namespace that is deleted and re-created", Mark::OldNamespaceEventsHidden),
    ("get /v1/namespaces/{ns}/events", "a subscriber at its limit of event streams", Mark::SubscriberRefused),
    ("get /v1/namespaces/{ns}/workers", "many concurrent list requests in another namespace", Mark::ListsTookTurns),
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
    let mut generated = BTreeSet::new();
    let mut followed = BTreeSet::new();
    let mut called = BTreeSet::new();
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
        assert!(
            missing.iter().any(|field| field.starts_with(prefix)),
            "{prefix} is now used or no longer exists; remove it from UNUSED_FIELDS"
        );
        missing.retain(|field| !field.starts_with(prefix));
    }
    assert!(missing.is_empty(), "no workload uses {missing:?}");
}

#[test]
fn generated_workflows_use_every_field() {
    let document = campanile_server::openapi().unwrap();
    let mut all = BTreeSet::new();
    let mut used = BTreeSet::new();
    for name in ["Workflow", "Step"] {
        let schema = &document["components"]["schemas"][name];
        assert!(schema["properties"].is_object(), "there is no schema {name}");
        collect_schema_fields(&document, schema, "", &mut all);
    }
    for script in (0..SEEDS).flat_map(|seed| workflow_scripts("w", &mut SmallRng::seed_from_u64(seed)).into_values()) {
        collect_value_fields(&serde_json::to_value(&script.definition).unwrap(), "", &mut used);
        for (_, step) in script.definition.all_steps() {
            collect_value_fields(&serde_json::to_value(step).unwrap(), "", &mut used);
        }
    }
    // The default join is not written.
    used.insert("join=all".into());
    let mut missing: Vec<&String> = all.difference(&used).collect();
    missing.retain(|field| !UNUSED_WORKFLOW_FIELDS.iter().any(|(prefix, _)| field.starts_with(prefix)));
    assert!(missing.is_empty(), "no generated workflow uses {missing:?}");
}

#[test]
fn some_seeds_generate_workflows() {
    let scenario = scenario::read_str(scenario::DEFAULT, "default".as_ref()).unwrap();
    let has_workflows = |seed: &u64| workflow_rng(&scenario, *seed).is_some();
    assert!((8..25).contains(&(0..60).filter(has_workflows).count()));
}

#[test]
fn calendar_workload_uses_every_field_of_calendars() {
    let document = campanile_server::openapi().unwrap();
    let now = Scenario::default().start;
    let mut all = all_fields(&document);
    let mut used = BTreeSet::new();
    all.retain(|field| CALENDAR_WORKLOAD_FIELDS.iter().any(|prefix| field.starts_with(prefix)));
    collect_schema_fields(&document, &document["components"]["schemas"]["CalendarSpec"], "", &mut all);
    for field in ["labels", "titles"] {
        assert!(all.remove(field), "{field} no longer exists; it was excepted because it changes no occurrence");
    }
    for seed in 0..SEEDS {
        let mut generator = calendars::Generator::new(SmallRng::seed_from_u64(seed));
        collect_value_fields(&serde_json::to_value(generator.task(now)).unwrap(), "", &mut used);
        for name in calendars::CALENDARS {
            collect_value_fields(&serde_json::to_value(generator.calendar(name, now)).unwrap(), "", &mut used);
        }
    }
    assert_eq!(all.difference(&used).next(), None);
}

#[test]
fn event_workload_uses_every_field_of_triggers() {
    let mut all = all_fields(&campanile_server::openapi().unwrap());
    let mut used = BTreeSet::new();
    all.retain(|field| EVENT_WORKLOAD_FIELDS.iter().any(|prefix| field.starts_with(prefix)));
    for (field, why) in [
        ("target.publish.templates", "it changes only the topic, which real brokers test"),
        ("target.publish.exchange", "only RabbitMQ has exchanges"),
        ("target.publish.format=payload", "the default is not written"),
    ] {
        assert!(all.remove(field), "{field} no longer exists; it was excepted because {why}");
    }
    let mut generator = events::Generator::new(SmallRng::seed_from_u64(1));
    for spec in events::fixed_tasks().map(|(_, spec)| spec).into_iter().chain((0..SEEDS).map(|_| generator.task())) {
        collect_value_fields(&serde_json::to_value(spec).unwrap(), "", &mut used);
    }
    assert_eq!(all.difference(&used).next(), None);
}

#[test]
#[ignore = "has volume; `make test-long` runs it"]
fn plans_cover_every_route_parameter_and_field() {
    let document = campanile_server::openapi().unwrap();
    let mut all = all_fields(&document);
    for (feature, with, mark) in COMBINATIONS {
        let exists = all.contains(feature) || UNPLANNED_ROUTES.iter().any(|(route, _)| *route == feature);
        assert!(exists, "{feature} (with {with}) no longer exists, but the coverage mark {} refers to it", mark.name());
    }
    all.retain(|field| !WORKER_WORKLOAD_FIELDS.iter().any(|prefix| field.starts_with(prefix)));
    all.retain(|field| !CALENDAR_WORKLOAD_FIELDS.iter().any(|prefix| field.starts_with(prefix)));
    all.retain(|field| !EVENT_WORKLOAD_FIELDS.iter().any(|prefix| field.starts_with(prefix)));
    // These change only what a request contains, which real processes test.
    for name in ["format", "body", "templates", "oauth2", "capture_text"] {
        all.retain(|field| !field.starts_with(&format!("target.http.{name}")));
    }
    // The machine and function workloads set these.
    all.retain(|field| !["coalesce", "absent_workers", "durable"].iter().any(|prefix| field.starts_with(prefix)));
    // Another test covers the fields of workflows.
    all.retain(|field| !field.starts_with("target.workflow"));
    for (field, why) in [
        ("description", "the job workload sets it"),
        ("target.http.capture", "the workflow workload sets it"),
        ("target.http.signing_secret.secret", "it is another way to write a string"),
        ("target.http.reach_denied", "the auth workload sets it without the permission"),
    ] {
        assert!(all.remove(field), "{field} no longer exists; it was excepted because {why}");
    }
    assert!(all.len() > 50 && all.contains("schedules.dst=twice"), "the schema was not parsed as expected: {all:?}");
    let (generated, followed, called) = sweep();
    let missing: Vec<&String> = all.iter().filter(|field| !generated.contains(*field)).collect();
    assert!(missing.is_empty(), "none of {SEEDS} seeds generates {missing:?}");
    for event in EVENTS {
        let missing: Vec<&String> = all.iter().filter(|field| !followed.contains(&(event, (*field).clone()))).collect();
        assert!(missing.is_empty(), "none of {SEEDS} seeds generates {missing:?} followed by the event {event}");
    }
    let excepted: BTreeSet<&str> = UNPLANNED_ROUTES.iter().map(|(route, _)| *route).collect();
    let mut known = BTreeSet::new();
    for (path, verbs) in document["paths"].as_object().unwrap() {
        for verb in verbs.as_object().unwrap().keys() {
            let route = format!("{verb} {path}");
            let is_planned = called.contains(route.as_str());
            assert!(
                is_planned != excepted.contains(route.as_str()),
                "{route} must be either planned or in UNPLANNED_ROUTES (planned: {is_planned})"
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
                assert!(
                    is_planned != excepted,
                    "{route}: {name} must be either planned or in UNPLANNED_PARAMETERS (planned: {is_planned})"
                );
            }
        }
    }
    let unknown: Vec<&&str> = excepted.iter().chain(&called).filter(|route| !known.contains(**route)).collect();
    assert!(unknown.is_empty(), "there are no such routes: {unknown:?}");
}
