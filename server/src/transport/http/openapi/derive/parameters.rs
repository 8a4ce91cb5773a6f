//! Completes the parameters of an operation. Those of the path come from its route. Those of the query come from the
//! struct that its handler names, where a field's doc comment is the description.
//!
//! Adds allowed values, ranges and patterns too. The derived schemas only say string or number, which is not enough for
//! a program that generates requests from the document.

use campanile_model::{Millis, ROLES, limits};
use serde_json::{Map, Value, json};

use super::bodies::{ACCESS_NAME, INSTANT, NAME, duration_pattern};

const RUN_STATES: [&str; 8] =
    ["pending", "running", "retrying", "succeeded", "failed", "cancelled", "timed_out", "missed"];

/// Puts the parameters of `route` before those that the handler declares, and describes and constrains them all.
pub fn complete(id: &str, route: &str, operation: &mut Map<String, Value>) {
    let mut parameters = path_parameters(id, route);
    if let Some(Value::Array(declared)) = operation.shift_remove("parameters") {
        parameters.extend(declared.into_iter().filter_map(described));
    }
    for parameter in &mut parameters {
        add_constraints(id, parameter);
    }
    if !parameters.is_empty() {
        let position = operation.keys().position(|key| key == "operationId").unwrap() + 1;
        operation.shift_insert(position, "parameters".to_owned(), Value::Array(parameters));
    }
}

fn path_parameters(operation: &str, route: &str) -> Vec<Value> {
    let mut parameters = Vec::new();
    for (collection, segment) in route.split('/').zip(route.split('/').skip(1)) {
        let Some(name) = segment.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) else { continue };
        let description = path_description(operation, collection);
        let schema = match collection {
            "backfills" | "versions" => json!({"type": "integer", "minimum": 0, "maximum": u32::MAX}),
            "cloudevents" | "nodes" => json!({"type": "integer", "minimum": 0, "maximum": u64::MAX}),
            _ => json!({"type": "string"}),
        };
        let parameter =
            json!({"name": name, "in": "path", "description": description, "required": true, "schema": schema});
        parameters.push(parameter);
    }
    parameters
}

/// Describes the path parameter that follows the segment `collection`.
fn path_description(operation: &str, collection: &str) -> &'static str {
    match collection {
        "alerts" => "Alert rule",
        "backfills" => "Backfill id",
        "brokers" => "Broker",
        "calendars" => "Calendar",
        "cloudevents" => "The event's `campanilenumber`",
        "dumps" => "Dump",
        "hooks" => "Hook",
        "namespaces" if operation == "create_namespace" => "Namespace: a-z, 0-9 and -, at most 64 bytes",
        "namespaces" => "Namespace",
        "nodes" => "Node id",
        "plugins" => "Plug-in",
        "queues" => "Queue",
        "roles" => "Role name",
        "runs" => "Run id",
        "secrets" => "Secret name",
        "sources" => "Source",
        "steps" => "Step name",
        "tasks" if operation == "put_task" => "Task name",
        "tasks" if operation == "trigger_batch" => "Task name or id, or `-` if each line has a `task`",
        "tasks" => "Task name or id",
        "tokens" if operation == "replace_file_token" => "The token's name in the `--tokens` file",
        "tokens" => "Token name",
        "versions" => "Version number",
        "workers" => "Worker",
        _ => panic!("{operation}: describe the path parameter after /{collection}"),
    }
}

/// Handles the fields that need no doc comment. Those for paging get the usual description, and `consistency` is left
/// out of the document.
fn described(mut parameter: Value) -> Option<Value> {
    if parameter.get("description").is_some() {
        return Some(parameter);
    }
    let description = match parameter["name"].as_str().unwrap() {
        "limit" => "Page size, 1 to 1000",
        "page_token" => "`next_page_token` of the previous page",
        "consistency" => return None,
        name => panic!("the query parameter {name} needs a doc comment"),
    };
    // It follows `name` and `in`, as a derived description does.
    parameter.as_object_mut().unwrap().shift_insert(2, "description".to_owned(), json!(description));
    Some(parameter)
}

/// Replaces the schema of an operation's parameter with a more precise one, if there is one.
fn add_constraints(operation: &str, parameter: &mut Value) {
    let text = |part: &Value| part.as_str().unwrap_or_default().to_owned();
    let location = text(&parameter["in"]);
    let name = text(&parameter["name"]);
    if let Some(schema) = schema(operation, &location, &name) {
        parameter["schema"] = schema;
    }
}

fn schema(operation: &str, location: &str, name: &str) -> Option<Value> {
    let one_of = |words: &[&str]| json!({"type": "string", "enum": words});
    let matching = |pattern: &str| json!({"type": "string", "pattern": pattern});
    let up_to = |max: usize| json!({"type": "integer", "minimum": 1, "maximum": max});
    Some(match (location, name) {
        ("query", "consistency") => one_of(&["linearizable", "stale"]),
        ("query", "runs") => one_of(&["keep", "cancel"]),
        ("query", "state") if operation == "list_tasks" => one_of(&["active", "paused", "finished"]),
        ("query", "state") if operation == "find_runs" => matching(&format!("^({0})(,({0}))*$", RUN_STATES.join("|"))),
        ("query", "state") => one_of(&RUN_STATES),
        ("query", "include") if operation == "list_queues" => one_of(&["age"]),
        ("query", "include") if matches!(operation, "list_calendars" | "get_calendar") => one_of(&["titles"]),
        ("query", "include") => one_of(&["status", "summary"]),
        ("query", "mode") => one_of(&["create", "upsert", "dry_run"]),
        ("query", "set") => json!({"type": "string", "pattern": NAME, "maxLength": limits::NAME_BYTES}),
        ("query", "since" | "until") => {
            matching(&format!("{INSTANT}|{}", duration_pattern(Millis(0), Millis::from_days(36_500))))
        }
        ("query", "within") => matching(&duration_pattern(Millis(0), limits::FORECAST_MAX)),
        ("query", "limit") => up_to(limits::PAGE_ITEMS),
        ("query", "count") => up_to(limits::PREVIEW_COUNT),
        ("query", "after") if operation == "run_events" => matching(r"^\d{1,18}(-\d{1,9})?$"),
        ("query", "after" | "before" | "due_after" | "due_before") => {
            json!({"type": "string", "format": "date-time", "pattern": INSTANT})
        }
        // The pattern only gives the shape. A token that no list issued is still rejected.
        ("query", "page_token") => matching("^[A-Za-z0-9_-]{6,}$"),
        ("query", "wait") if matches!(operation, "trigger_task" | "get_run") => {
            matching(&duration_pattern(Millis(0), limits::RUN_WAIT))
        }
        ("header", "Idempotency-TTL") => matching(&duration_pattern(Millis::from_secs(1), limits::IDEMPOTENCY_TTL_MAX)),
        ("query", "wait") => matching(&duration_pattern(Millis(0), limits::CLAIM_WAIT)),
        ("query", "grace") => matching(&duration_pattern(Millis(0), limits::CANCEL_GRACE_MAX)),
        ("query", "label" | "run_label") => matching("^[^=]*=.*$"),
        ("header", "If-Match") => matching("^(\"[0-9]{1,9}\"|[*])$"),
        ("header", "If-None-Match") => one_of(&["*"]),
        ("header", "Idempotency-Key") => {
            json!({"type": "string", "pattern": "^[ -~]+$", "maxLength": limits::IDEMPOTENCY_KEY_BYTES})
        }
        ("path", "name") if matches!(operation, "put_task" | "put_calendar") => {
            json!({"type": "string", "pattern": NAME, "maxLength": limits::NAME_BYTES})
        }
        ("path", "name") if operation == "put_queue" => {
            json!({"type": "string", "pattern": NAME, "maxLength": limits::QUEUE_BYTES})
        }
        ("path", "name") if operation == "put_secret" => {
            json!({"type": "string", "pattern": ACCESS_NAME, "maxLength": limits::ACCESS_NAME_BYTES})
        }
        // Built-in roles cannot be changed or deleted.
        ("path", "name") if matches!(operation, "put_role" | "delete_role") => {
            let built_in = ROLES.map(|(name, _)| name);
            let max = limits::ACCESS_NAME_BYTES;
            json!({"type": "string", "pattern": ACCESS_NAME, "maxLength": max, "not": {"enum": built_in}})
        }
        ("path", "ns") => matching(&format!("^[a-z0-9-]{{1,{}}}$", limits::NAMESPACE_BYTES)),
        ("path", "id") if operation != "remove_node" => matching("^r[0-9]+$"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameter_schemas_include_their_constraints() {
        let schema_of = |operation: &str, location: &str, name: &str| {
            let mut parameter = json!({"in": location, "name": name, "schema": {"type": "string"}});
            add_constraints(operation, &mut parameter);
            parameter["schema"].take()
        };
        assert_eq!(schema_of("list_tasks", "query", "limit")["maximum"], 1000);
        assert_eq!(schema_of("list_tasks", "query", "state")["enum"], json!(["active", "paused", "finished"]));
        assert_eq!(schema_of("list_runs", "query", "state")["enum"][7], "missed");
        assert!(schema_of("run_events", "query", "after")["format"].is_null(), "an event id is not a timestamp");
        assert_eq!(schema_of("list_tasks", "query", "prefix"), json!({"type": "string"}), "a prefix is unconstrained");
    }
}
