//! The `schema` command: derives a JSON Schema for definition files from the OpenAPI document.

use campanile_model::api::{CALENDAR_READ_ONLY_FIELDS, QUEUE_READ_ONLY_FIELDS, READ_ONLY_FIELDS};
use serde_json::{Map, Value, json};

use super::super::failure::Failure;
use super::super::output::Output;
use campanile_definitions::{ICAL_FIELDS, Kind};

const OPENAPI_PREFIX: &str = "#/components/schemas/";

pub fn print_schema(output: &mut Output) -> Result<(), Failure> {
    output.bytes(schema().map_err(|error| Failure::failed(error.to_string()))?.as_bytes())
}

fn schema() -> serde_json::Result<String> {
    let openapi = campanile_server::openapi()?;
    let schemas = &openapi["components"]["schemas"];
    let mut definitions = Map::new();
    let kinds: [(Kind, &str, &[&str]); 7] = [
        (Kind::Task, "TaskSpec", &READ_ONLY_FIELDS),
        (Kind::Queue, "QueueSettings", &QUEUE_READ_ONLY_FIELDS),
        (Kind::Calendar, "CalendarSpec", CALENDAR_READ_ONLY_FIELDS),
        (Kind::Broker, "BrokerSpec", &[]),
        (Kind::Source, "SourceSpec", campanile_model::api::SOURCE_READ_ONLY_FIELDS),
        (Kind::Hook, "HookSpec", &[]),
        (Kind::Alert, "AlertSpec", campanile_model::api::ALERT_READ_ONLY_FIELDS),
    ];
    for (kind, source, read_only) in kinds {
        let mut schema = document_schema(kind, schemas[source].clone(), read_only);
        import_references(&mut schema, schemas, &mut definitions);
        definitions.insert(kind.to_string(), schema);
    }
    let has_kind = |kind: Kind| json!({"properties": {"kind": {"const": kind}}, "required": ["kind"]});
    // With conditions instead of `oneOf`, an editor reports only the faults for the document's own kind.
    let of_kind = |kind: Kind| json!({ "$ref": format!("#/$defs/{kind}") });
    let others = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Task).rev();
    let mut definition = others
        .fold(of_kind(Kind::Task), |rest, kind| json!({"if": has_kind(kind), "then": of_kind(kind), "else": rest}));
    definition["type"] = "object".into();
    definitions.insert("definition".into(), definition);
    let list = json!({"type": "array", "items": {"$ref": "#/$defs/definition"}});
    let schema = json!({
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "Campanile definitions",
        "description": "A definition, a list of them, or an object that has the list as `items`.",
        "if": {"type": "array"},
        "then": list,
        "else": {
            "if": {"type": "object", "required": ["items"]},
            "then": {"properties": {"items": list}},
            "else": {"$ref": "#/$defs/definition"},
        },
        "$defs": definitions,
    });
    Ok(serde_json::to_string_pretty(&schema)? + "\n")
}

/// Adds the fields that only a file has to the schema of a request's body.
fn document_schema(kind: Kind, mut schema: Value, read_only: &[&str]) -> Value {
    let fields = &mut schema["properties"];
    for field in read_only {
        fields[*field] = json!({"description": "Set by the cluster, and ignored"});
    }
    fields["kind"] = json!({ "const": kind });
    fields["name"] = json!({"type": "string", "minLength": 1, "description": format!("The name of the {kind}")});
    fields["$schema"] = json!({"type": "string"});
    if kind == Kind::Task {
        let description = "The state in which the task is created. An existing task keeps its own.";
        fields["state"] = json!({"enum": ["active", "paused", "finished"], "description": description});
        let description = "When the task is created, occurrences up to this instant do not fire.";
        fields["decided_until"] = json!({"type": ["string", "null"], "description": description});
    }
    for (field, is_except) in ICAL_FIELDS.into_iter().filter(|_| kind == Kind::Calendar) {
        let effect = if is_except { "taken out" } else { "added" };
        let description = format!("An iCalendar file, relative to this one, whose events are {effect}.");
        fields[field] = json!({"type": "string", "description": description});
    }
    if kind == Kind::Calendar {
        let texts =
            |description: &str| json!({"type": "array", "items": {"type": "string"}, "description": description});
        fields["ical_only_title"] = texts("Only events whose title contains one of these texts count.");
        fields["ical_skip_title"] = texts("Events whose title contains one of these texts are left out.");
        let description = "Events that cannot be used are left out, and are no fault.";
        fields["ical_skip_unsupported"] = json!({"type": "boolean", "description": description});
    }
    let mut required = schema["required"].as_array().cloned().unwrap_or_default();
    required.push("name".into());
    schema["required"] = required.into();
    schema["patternProperties"] = json!({"^x-": {"description": "Ignored; a place for YAML anchors"}});
    // The examples have no `name`.
    if let Some(keywords) = schema.as_object_mut() {
        keywords.shift_remove("examples");
    }
    schema
}

/// Copies the schemas that `value` refers to into `definitions`, and points its references there.
fn import_references(value: &mut Value, schemas: &Value, definitions: &mut Map<String, Value>) {
    match value {
        Value::String(text) => {
            let Some(name) = text.strip_prefix(OPENAPI_PREFIX).map(str::to_owned) else { return };
            *text = format!("#/$defs/{name}");
            if !definitions.contains_key(&name) {
                // The entry comes first, because a schema may refer to itself.
                definitions.insert(name.clone(), Value::Null);
                let mut schema = schemas[&name].clone();
                import_references(&mut schema, schemas, definitions);
                definitions.insert(name, schema);
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| import_references(item, schemas, definitions)),
        Value::Object(fields) => fields.values_mut().for_each(|field| import_references(field, schemas, definitions)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn published_schema_is_current() {
        let path = "../docs/reference/definitions.schema.json";
        crate::config::page::assert_page_is_current(path, &super::schema().unwrap());
    }
}
