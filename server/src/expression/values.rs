//! Converts between JSON and CEL values.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use campanile_model::Json;
use cel::Value;
use cel::objects::{Key, Map, OptionalValue};
use serde_json::Value as JsonValue;

/// Converts JSON. A whole number becomes an `int` if it fits, so that it can be used with literals.
pub(super) fn from_json(json: &Json) -> Result<Value, String> {
    serde_json::from_str(json.as_str()).map(convert).map_err(|error| format!("its input cannot be used: {error}"))
}

fn convert(json: JsonValue) -> Value {
    match json {
        JsonValue::Null => Value::Null,
        JsonValue::Bool(value) => Value::Bool(value),
        JsonValue::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(number), _) => Value::Int(number),
            (None, Some(number)) => Value::UInt(number),
            (None, None) => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        JsonValue::String(text) => Value::String(Arc::new(text)),
        JsonValue::Array(items) => Value::List(Arc::new(items.into_iter().map(convert).collect())),
        JsonValue::Object(fields) => object(fields.into_iter().map(|(name, value)| (name, convert(value)))),
    }
}

pub(super) fn object(fields: impl Iterator<Item = (String, Value)>) -> Value {
    let map = fields.map(|(name, value)| (Key::String(Arc::new(name)), value)).collect();
    Value::Map(Map { map: Arc::new(map) })
}

/// Converts a result. The fields of an object are sorted, because CEL's maps have no order.
pub(super) fn to_json(value: &Value) -> Result<JsonValue, String> {
    Ok(match value {
        Value::Null => JsonValue::Null,
        Value::Bool(value) => (*value).into(),
        Value::Int(number) => (*number).into(),
        Value::UInt(number) => (*number).into(),
        Value::Float(number) if number.is_finite() => (*number).into(),
        Value::Float(number) => return Err(format!("its result has the number {number}, which JSON lacks")),
        Value::String(text) => text.as_str().into(),
        Value::List(items) => JsonValue::Array(items.iter().map(to_json).collect::<Result<_, _>>()?),
        Value::Map(map) => {
            let sorted: BTreeMap<&Key, &Value> = map.map.iter().collect();
            let fields = sorted.into_iter().map(|(key, value)| Ok((key.to_string(), to_json(value)?)));
            JsonValue::Object(fields.collect::<Result<_, String>>()?)
        }
        Value::Bytes(bytes) => base64::engine::general_purpose::STANDARD.encode(&**bytes).into(),
        Value::Timestamp(time) => time.to_utc().to_rfc3339_opts(chrono::SecondsFormat::AutoSi, true).into(),
        Value::Duration(duration) => {
            let sign = if duration < &chrono::TimeDelta::zero() { "-" } else { "" };
            let length = duration.abs();
            let seconds = format!("{}.{:09}", length.num_seconds(), length.subsec_nanos());
            format!("{sign}{}s", seconds.trim_end_matches('0').trim_end_matches('.')).into()
        }
        Value::Opaque(value) if let Some(optional) = value.downcast_ref::<OptionalValue>() => {
            optional.value().map_or(Ok(JsonValue::Null), to_json)?
        }
        other => return Err(format!("its result has a value of type {}, which JSON lacks", other.type_of())),
    })
}
