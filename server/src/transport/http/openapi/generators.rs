//! Adapts the OpenAPI document to client generators.
//!
//! A document can be valid and still give a broken client. Each step here says which generator needs it. No step adds,
//! renames or removes a component, because components are the type names in users' code. `tests/openapi` generates
//! a Python client from the result and calls a node with it.

use serde_json::{Map, Value, json};

type Object = Map<String, Value>;

/// Rewrites the finished document. Applying it twice changes nothing more.
pub(super) fn adapt(document: &mut Value) {
    if let Some(schemas) = document.pointer_mut("/components/schemas").and_then(Value::as_object_mut) {
        reference_page_items(schemas);
        for (name, schema) in schemas {
            title_variants(name, schema);
        }
    }
    for step in [set_integer_format, remove_object_default, title_inline_object, describe_ndjson_as_bytes] {
        for_each_object(document, step);
    }
}

/// Calls `step` on every JSON object. Not all of them are schemas, so each step checks the shape that it expects.
fn for_each_object(value: &mut Value, step: fn(&mut Object)) {
    match value {
        Value::Object(object) => {
            step(object);
            object.values_mut().for_each(|child| for_each_object(child, step));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| for_each_object(item, step)),
        _ => {}
    }
}

/// utoipa copies the schema of `T` into `Page_T`. The Python generator makes a second class of the copy, so a listed
/// task would not be a `TaskView`.
fn reference_page_items(schemas: &mut Object) {
    const ITEM: &str = "/properties/items/items";
    let names: Vec<String> = schemas.keys().filter_map(|name| name.strip_prefix("Page_")).map(str::to_owned).collect();
    for name in names {
        let component = schemas.get(&name).cloned();
        if let Some(item) = schemas.get_mut(&format!("Page_{name}")).and_then(|page| page.pointer_mut(ITEM))
            && component.as_ref() == Some(&*item)
        {
            *item = json!({"$ref": format!("#/components/schemas/{name}")});
        }
    }
}

/// Generators number the variants of a `oneOf` that have no title: `ScheduleType3`. This names each after the first
/// field that no other variant requires: `ScheduleCron`. The component's name comes first, because `HttpTarget` is
/// taken.
fn title_variants(component: &str, schema: &mut Value) {
    let Some(variants) = schema.get_mut("oneOf").and_then(Value::as_array_mut) else { return };
    let required = |variant: &Value| variant["required"].as_array().cloned().unwrap_or_default();
    let all: Vec<Value> = variants.iter().flat_map(required).collect();
    for variant in variants {
        let unique =
            required(variant).into_iter().find(|field| all.iter().filter(|other| *other == field).count() == 1);
        if let Some(Value::String(field)) = unique
            && let Some(variant) = variant.as_object_mut()
        {
            variant.entry("title").or_insert_with(|| format!("{component}{}", pascal_case(&field)).into());
        }
    }
}

/// The Python generator also numbers the object in `"type": ["string", "object"]`. This names it after its first
/// required field, and the generator puts the parent's name in front: `HttpTargetSecret`.
fn title_inline_object(schema: &mut Object) {
    if schema.get("type").is_some_and(Value::is_array)
        && has_type(schema, "object")
        && let Some(title) = schema.get("required").and_then(|fields| fields[0].as_str()).map(pascal_case)
    {
        schema.entry("title").or_insert(Value::String(title));
    }
}

/// Go and Java generators choose an integer's width by `format` alone, and take 32 bits when there is none. Both
/// formats are signed: a `u32` needs `int64`, and a `u64` is offered only up to `i64::MAX`.
fn set_integer_format(schema: &mut Object) {
    if !has_type(schema, "integer") {
        return;
    }
    if let Some(maximum) = schema.get_mut("maximum")
        && maximum.is_u64()
        && !maximum.is_i64()
    {
        *maximum = json!(i64::MAX);
    }
    let fits = |bound: &Value| bound.as_i64().is_some_and(|number| i32::try_from(number).is_ok());
    let is_narrow = match (schema.get("minimum"), schema.get("maximum")) {
        (Some(minimum), Some(maximum)) => fits(minimum) && fits(maximum),
        (None, None) => schema.get("format").and_then(Value::as_str) == Some("int32"),
        _ => false,
    };
    let format = if is_narrow { "int32" } else { "int64" };
    schema.insert("format".to_owned(), format.into());
}

/// The Python generator cannot write an object as the default of a referenced model. It drops the model that has such
/// a field, and reading a task then fails. A default only annotates, so the node still applies it.
fn remove_object_default(schema: &mut Object) {
    let has_reference = schema.contains_key("$ref")
        || ["oneOf", "anyOf"].into_iter().any(|keyword| {
            let variants = schema.get(keyword).and_then(Value::as_array);
            variants.is_some_and(|variants| variants.iter().any(|variant| variant["$ref"].is_string()))
        });
    if has_reference && schema.get("default").is_some_and(Value::is_object) {
        schema.shift_remove("default");
    }
}

/// In OpenAPI 3.1 `schema` describes the whole body, so a generated client would parse many lines as one JSON value.
/// This hands it the bytes. The schema of one line moves to `x-itemSchema`, after `itemSchema` of OpenAPI 3.2.
fn describe_ndjson_as_bytes(content: &mut Object) {
    let Some(media) = content.get_mut("application/x-ndjson").and_then(Value::as_object_mut) else { return };
    let previous = media.insert("schema".to_owned(), json!({"type": "string", "format": "binary"}));
    if let Some(line) = previous.filter(|schema| schema["$ref"].is_string()) {
        media.insert("x-itemSchema".to_owned(), line);
    }
}

fn has_type(schema: &Object, name: &str) -> bool {
    match schema.get("type") {
        Some(Value::Array(types)) => types.iter().any(|declared| declared.as_str() == Some(name)),
        Some(Value::String(declared)) => declared == name,
        _ => false,
    }
}

fn pascal_case(snake_case: &str) -> String {
    let mut name = String::new();
    for word in snake_case.split('_') {
        let mut letters = word.chars();
        name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        name.push_str(letters.as_str());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adapted(schemas: Value) -> Value {
        let mut document = json!({"components": {"schemas": {}}});
        document["components"]["schemas"] = schemas;
        adapt(&mut document);
        document["components"]["schemas"].take()
    }

    #[test]
    fn integers_get_a_format_that_holds_their_range() {
        let schemas = adapted(json!({
            "U64": {"type": "integer", "minimum": 0, "maximum": u64::MAX},
            "U32": {"type": ["integer", "null"], "minimum": 0, "maximum": u32::MAX},
            "Usize": {"type": "integer", "minimum": 0},
            "I32": {"type": "integer", "format": "int32"},
            "Limit": {"type": "integer", "minimum": 1, "maximum": 1000},
        }));
        for name in ["U64", "U32", "Usize"] {
            assert_eq!(schemas[name]["format"], "int64", "{name}");
        }
        for name in ["I32", "Limit"] {
            assert_eq!(schemas[name]["format"], "int32", "{name}");
        }
        assert_eq!(schemas["U64"]["maximum"], i64::MAX);
    }

    #[test]
    fn variants_are_named_after_the_field_that_only_they_require() {
        let variants = json!([{"required": ["line", "task"]}, {"required": ["line", "last_error"]}, {"type": "null"}]);
        let schemas = adapted(json!({"Line": {"oneOf": variants}}));
        assert_eq!(schemas["Line"]["oneOf"][0]["title"], "LineTask");
        assert_eq!(schemas["Line"]["oneOf"][1]["title"], "LineLastError");
        assert_eq!(schemas["Line"]["oneOf"][2], json!({"type": "null"}));
    }

    #[test]
    fn only_object_defaults_beside_references_are_removed() {
        let schemas = adapted(json!({
            "Labels": {"oneOf": [{"$ref": "#/components/schemas/Map"}], "default": {}},
            "Grace": {"oneOf": [{"$ref": "#/components/schemas/Millis"}], "default": "10s"},
        }));
        assert!(schemas["Labels"].get("default").is_none());
        assert_eq!(schemas["Grace"]["default"], "10s");
    }

    #[test]
    fn the_real_document_is_adapted_and_keeps_its_component_names() {
        let names = |document: &Value| -> Vec<String> {
            document["components"]["schemas"].as_object().unwrap().keys().cloned().collect()
        };
        let original = super::super::read_document().unwrap();
        let mut document = original.clone();
        adapt(&mut document);
        assert_eq!(names(&document), names(&original));
        let schemas = &document["components"]["schemas"];
        assert_eq!(schemas["Token"]["format"], "int64");
        assert_eq!(schemas["Page_TaskView"]["properties"]["items"]["items"]["$ref"], "#/components/schemas/TaskView");
        assert_eq!(schemas["HttpTarget"]["properties"]["signing_secret"]["title"], "Secret");
        let mut again = document.clone();
        adapt(&mut again);
        assert_eq!(again, document);
    }
}
