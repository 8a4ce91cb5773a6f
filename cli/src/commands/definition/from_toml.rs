//! Converts a TOML definition to JSON. Dates and times become strings, and numbers keep their digits.

use campanile_model::{Code, Rejection};
use serde::de::IgnoredAny;
use serde_json::Value;
use toml::de::{DeTable, DeValue};

/// Converts TOML text to JSON text. An error about a value names its top-level field.
pub fn to_json(text: &str) -> Result<String, Rejection> {
    let invalid = |why: String| Rejection::new(Code::InvalidField, why);
    let table = DeTable::parse(text).map_err(|error| invalid(error.to_string()))?;
    let mut fields = Vec::new();
    for (name, value) in table.get_ref().iter() {
        let converted = field(name.get_ref(), value.get_ref());
        let not_finite = || invalid("JSON cannot represent nan or inf".into()).with_field(name.get_ref().to_string());
        fields.push(converted.ok_or_else(not_finite)?);
    }
    Ok(format!("{{{}}}", fields.join(",")))
}

fn field(name: &str, value: &DeValue<'_>) -> Option<String> {
    Some(format!("{}:{}", quoted(name), json_value(value)?))
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

/// Converts one value. Returns `None` for a number that JSON cannot represent.
fn json_value(value: &DeValue<'_>) -> Option<String> {
    Some(match value {
        DeValue::String(text) => quoted(text),
        DeValue::Datetime(instant) => quoted(&instant.to_string()),
        DeValue::Boolean(flag) => flag.to_string(),
        DeValue::Integer(number) if number.radix() != 10 => {
            u128::from_str_radix(number.as_str(), number.radix()).ok()?.to_string()
        }
        DeValue::Integer(number) => decimal(number.as_str())?,
        DeValue::Float(number) => decimal(number.as_str())?,
        DeValue::Array(items) => {
            let items: Option<Vec<String>> = items.iter().map(|item| json_value(item.get_ref())).collect();
            format!("[{}]", items?.join(","))
        }
        DeValue::Table(fields) => {
            let fields = fields.iter().map(|(name, value)| field(name.get_ref(), value.get_ref()));
            format!("{{{}}}", fields.collect::<Option<Vec<String>>>()?.join(","))
        }
    })
}

/// Converts a decimal number, dropping a leading `+`, which JSON does not allow.
fn decimal(number: &str) -> Option<String> {
    let number = number.strip_prefix('+').unwrap_or(number);
    serde_json::from_str::<IgnoredAny>(number).ok().map(|_| number.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_each_kind_of_value() {
        for (value, expected) in [
            ("2026-12-01T09:00:00Z", r#""2026-12-01T09:00:00Z""#),
            ("18446744073709551616", "18446744073709551616"),
            ("0xff", "255"),
            ("[+1_000.50, 1e2, -0.0]", "[1000.50,1e2,-0.0]"),
            (r#"{ "a b" = "c\"" , d = true }"#, r#"{"a b":"c\"","d":true}"#),
        ] {
            assert_eq!(to_json(&format!("a = {value}")).unwrap(), format!(r#"{{"a":{expected}}}"#));
        }
        let error = to_json("a = 1\nb = [inf]").unwrap_err();
        assert_eq!(error.field.as_deref(), Some("b"));
        assert!(to_json("a = ").is_err());
    }
}
