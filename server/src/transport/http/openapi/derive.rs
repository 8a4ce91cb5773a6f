//! Derives the OpenAPI document from the handlers and the API's types. Nodes serve the committed copy, because the
//! derivation takes long to compile. `make generate` writes it.

mod bodies;
mod parameters;

use campanile_model::api::{
    AddNode, AuditPage, AuditView, BatchLine, ClusterView, CreateToken, DigestView, EndedRun, EventId, LedgerView,
    NamespaceView, Namespaces, Page, Preview, Problem, PutNamespace, RetryAsked, RoleBody, RoleView, RunView,
    SecretBody, SecretView, TaskView, TaskWritten, TokenCreated, TokenView, TransferLeader, Triggered, Whoami,
};
use campanile_model::{
    Grant, Level, Millis, NetworkRules, NodeId, OccurrenceId, Quota, Rate, Ratio, Right, RunId, Schedule, TaskId,
    TaskSpec, Timestamp, Token,
};
use serde_json::{Value, json};
use utoipa::OpenApi;

use super::COMMITTED;
use crate::service::operations as op;
use crate::transport::http::routes::Paths;

#[derive(OpenApi)]
#[openapi(
    info(title = "Campanile", description = "A job scheduler cluster with no external dependencies. Errors are RFC 9457 problem details with a stable `code`, explained at `/v1/errors/{code}`."),
    components(schemas(
        NetworkRules, PutNamespace, SecretBody, Quota, SecretView, Page<SecretView>, AuditPage, AuditView, CreateToken, Grant, RoleBody, Right, RoleView, TokenCreated, TokenView, Whoami, Page<TokenView>, Page<RoleView>,
        AddNode, BatchLine, ClusterView, DigestView, EndedRun, EventId, LedgerView, NamespaceView, Namespaces, Page<RunView>, Page<TaskView>, Preview, Problem, RunView,
        TaskView, TaskWritten, TransferLeader, Triggered, TaskSpec, Schedule, Timestamp, Millis, Ratio, TaskId, RunId,
        OccurrenceId, Token, NodeId, Level, Rate, RetryAsked,
    ))
)]
struct Document;

/// Builds the document from the handlers.
fn derive_document() -> serde_json::Result<Value> {
    let mut document = serde_json::to_value(Document::openapi().merge_from(Paths::openapi()))?;
    bodies::add_constraints(&mut document["components"]["schemas"]);
    // The default depends on the policy.
    if let Some(Value::Object(window)) = document.pointer_mut("/components/schemas/CatchUp/properties/window") {
        window.shift_remove("default");
    }
    let schemas = document["components"]["schemas"].clone();
    fix_schemas(&mut document, &schemas);
    bodies::add_request_schemas(&mut document["components"]["schemas"]);
    let paths = document["paths"].as_object_mut().unwrap().iter_mut();
    let operations = paths.flat_map(|(route, methods)| {
        methods.as_object_mut().unwrap().values_mut().map(move |operation| (route, operation))
    });
    for (route, operation) in operations {
        let id = operation["operationId"].as_str().unwrap_or_default().to_owned();
        operation["x-resend"] = json!(op::ALL.iter().find(|known| known.name == id).map(|known| known.resend));
        parameters::complete(&id, route, operation.as_object_mut().unwrap());
        // An optional body may be omitted, but may not be `null`.
        if let Some(schema) = operation.pointer_mut("/requestBody/content/application~1json/schema")
            && let Some(parts) = schema["anyOf"].as_array()
            && let Some(body) = parts.iter().find(|part| part["$ref"].is_string()).cloned()
        {
            *schema = body;
        }
        if let Some(body) = operation.pointer_mut("/requestBody/content/application~1json/schema/$ref") {
            bodies::use_request_schema(&id, body);
        }
        // Any request can fail, so every unlisted status is a problem response.
        operation["responses"]["default"] = json!({
            "description": "The request was rejected or failed: see `code`",
            "content": {"application/json": {"schema": {"$ref": PROBLEM}}},
        });
        for response in operation["responses"].as_object_mut().into_iter().flat_map(|responses| responses.values_mut())
        {
            // OpenAPI 3.1 requires a description.
            if response.get("description").is_none() {
                response["description"] = json!("");
            }
            if response["content"]["application/json"]["schema"]["$ref"] == PROBLEM {
                response["content"] = json!({"application/problem+json": {"schema": {"$ref": PROBLEM}}});
            }
        }
    }
    // Assume that authentication is on. An operation that needs no token says so itself.
    document["components"]["securitySchemes"] = json!({"token": {"type": "http", "scheme": "bearer"}});
    document["security"] = json!([{"token": []}]);
    Ok(document)
}

const PROBLEM: &str = "#/components/schemas/Problem";

/// Corrects the derived schemas, recursively, where they do not match what the types accept.
fn fix_schemas(value: &mut Value, schemas: &Value) {
    match value {
        Value::Object(schema) => {
            // A task definition allows no additional properties, so `allOf` cannot extend it. Merge the parts into one
            // object.
            if let Some(Value::Array(parts)) = schema.remove("allOf") {
                let mut merged = json!({"type": "object", "properties": {}, "required": []});
                for part in &parts {
                    let part = part["$ref"]
                        .as_str()
                        .and_then(|path| path.rsplit('/').next())
                        .map_or(part, |name| &schemas[name]);
                    let fields = part["properties"].as_object().into_iter().flatten();
                    fields.for_each(|(name, field)| merged["properties"][name] = field.clone());
                    let required = part["required"].as_array().into_iter().flatten().cloned();
                    merged["required"].as_array_mut().into_iter().for_each(|all| all.extend(required.clone()));
                }
                schema.extend(merged.as_object().cloned().unwrap_or_default());
            }
            // `null` may match more than one variant, which `oneOf` would reject.
            if schema
                .get("oneOf")
                .and_then(Value::as_array)
                .is_some_and(|variants| variants.contains(&json!({"type": "null"})))
                && let Some(variants) = schema.remove("oneOf")
            {
                schema.insert("anyOf".into(), variants);
            }
            // `int32` and `int64` are signed. For an unsigned type, state the maximum instead.
            if schema.get("minimum").is_some_and(|min| min.as_i64() >= Some(0))
                && let Some(format) = schema.remove("format")
            {
                let max = if format == "int32" { u32::MAX.into() } else { u64::MAX };
                schema.entry("maximum").or_insert_with(|| max.into());
            }
            schema.values_mut().for_each(|part| fix_schemas(part, schemas));
        }
        Value::Array(parts) => parts.iter_mut().for_each(|part| fix_schemas(part, schemas)),
        _ => {}
    }
}

#[test]
fn the_committed_document_is_current() {
    let derived = serde_json::to_string_pretty(&derive_document().unwrap()).unwrap() + "\n";
    if derived != COMMITTED {
        assert!(std::env::var_os("UPDATE_GOLDEN").is_some(), "server/openapi.json is out of date: run `make generate`");
        std::fs::write("openapi.json", derived).unwrap();
    }
}
