//! Parses TOML. Dates and times become strings, and numbers keep their digits.

use serde::de::IgnoredAny;
use toml::de::{DeTable, DeValue};

use super::SyntaxError;
use super::tree::{Node, Value, quoted};

/// Parses the one document of a TOML file.
pub(super) fn parse(text: &str) -> Result<Vec<Node>, SyntaxError> {
    let root = DeTable::parse(text)
        .map_err(|error| SyntaxError::new(error.span().map_or(0, |span| span.start), error.message()))?;
    Ok(vec![node(0, &DeValue::Table(root.into_inner()))?])
}

fn node(offset: usize, value: &DeValue<'_>) -> Result<Node, SyntaxError> {
    let number = |json: Option<String>| {
        json.map(Value::Scalar).ok_or_else(|| SyntaxError::new(offset, "JSON cannot represent this number"))
    };
    let value = match value {
        DeValue::String(text) => Value::Scalar(quoted(text)),
        DeValue::Datetime(instant) => Value::Scalar(quoted(&instant.to_string())),
        DeValue::Boolean(flag) => Value::Scalar(flag.to_string()),
        DeValue::Integer(integer) if integer.radix() != 10 => {
            number(u128::from_str_radix(integer.as_str(), integer.radix()).ok().map(|integer| integer.to_string()))?
        }
        DeValue::Integer(integer) => number(decimal(integer.as_str()))?,
        DeValue::Float(float) => number(decimal(float.as_str()))?,
        DeValue::Array(items) => {
            Value::List(items.iter().map(|item| node(item.span().start, item.get_ref())).collect::<Result<_, _>>()?)
        }
        DeValue::Table(table) => {
            let mut fields = Vec::new();
            for (key, field) in table.iter() {
                fields.push((key.get_ref().to_string(), node(key.span().start, field.get_ref())?));
            }
            // The parser sorts keys by name, but the order of a workflow's steps matters.
            fields.sort_by_key(|(_, field)| field.offset);
            Value::Object(fields)
        }
    };
    Ok(Node::new(offset, value))
}

/// Converts a decimal number, dropping a leading `+`, which JSON does not allow. Returns `None` for nan and inf.
fn decimal(number: &str) -> Option<String> {
    let number = number.strip_prefix('+').unwrap_or(number);
    serde_json::from_str::<IgnoredAny>(number).ok().map(|_| number.to_owned())
}
