//! Evaluates a small part of CEL, without the product's code or its library:
//!
//! ```text
//! expression = path | path " " ("==" | "!=" | "<" | ">") " " (integer | "'" text "'")
//! path       = ("payload" | "item" | "output" | "steps." name (".output" | ".state")) ("." name)*
//! ```

use serde_json::Value;

/// Why an expression has no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NoValue {
    /// It reads a field that does not exist.
    Fails,
    /// It is outside the grammar, so any result is accepted.
    Unknown,
}

pub(super) type Evaluated<T = Value> = Result<T, NoValue>;

/// Evaluates every string of a template. `scope` is an object with a field for each variable.
pub(super) fn template(template_value: &Value, scope: &Value) -> Evaluated {
    match template_value {
        Value::String(text) => expression(text, scope),
        Value::Array(items) => items.iter().map(|item| template(item, scope)).collect(),
        Value::Object(fields) => {
            fields.iter().map(|(name, field)| Ok((name.clone(), template(field, scope)?))).collect()
        }
        literal => Ok(literal.clone()),
    }
}

pub(super) fn condition(text: &str, scope: &Value) -> Evaluated<bool> {
    expression(text, scope)?.as_bool().ok_or(NoValue::Fails)
}

fn expression(text: &str, scope: &Value) -> Evaluated {
    let (left, operator, right) = match text.split(' ').collect::<Vec<_>>()[..] {
        [only] => return path(only, scope).cloned(),
        [left, operator @ ("==" | "!=" | "<" | ">"), right] => (left, operator, right),
        _ => return Err(NoValue::Unknown),
    };
    let quoted = right.strip_prefix('\'').and_then(|right| right.strip_suffix('\''));
    let quoted = quoted.filter(|text| !text.contains(['\'', '\\']));
    let order = match (quoted, right.parse::<i64>()) {
        (Some(right), _) => path(left, scope)?.as_str().map(|left| left.cmp(right)),
        (None, Ok(right)) => path(left, scope)?.as_i64().map(|left| left.cmp(&right)),
        (None, Err(_)) => None,
    };
    let order = order.ok_or(NoValue::Unknown)?;
    Ok(Value::Bool(match operator {
        "==" => order.is_eq(),
        "!=" => order.is_ne(),
        "<" => order.is_lt(),
        _ => order.is_gt(),
    }))
}

fn path<'v>(text: &str, scope: &'v Value) -> Evaluated<&'v Value> {
    let names: Vec<&str> = text.split('.').collect();
    let is_plain = names.iter().all(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'));
    if !is_plain || !matches!(names[..], ["payload" | "item" | "output", ..] | ["steps", _, "output" | "state", ..]) {
        return Err(NoValue::Unknown);
    }
    names.into_iter().try_fold(scope, |value, name| value.get(name).ok_or(NoValue::Fails))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn evaluates_its_grammar_and_nothing_else() {
        let scope = json!({"payload": {"n": 2}, "steps": {"a": {"state": "skipped", "output": null}}});
        for (text, expected) in [
            ("payload.n > 1", Ok(true)),
            ("payload.n < 2", Ok(false)),
            ("payload.n != 2", Ok(false)),
            ("steps.a.state == 'skipped'", Ok(true)),
            ("steps.a.output.n > 1", Err(NoValue::Fails)),
            ("payload.n", Err(NoValue::Fails)),
            ("payload.n >= 1", Err(NoValue::Unknown)),
            ("has(payload.n)", Err(NoValue::Unknown)),
            ("run.state == 'failed'", Err(NoValue::Unknown)),
        ] {
            assert_eq!(condition(text, &scope), expected, "{text}");
        }
        assert_eq!(template(&json!({"list": ["payload.n", 7]}), &scope), Ok(json!({"list": [2, 7]})));
    }
}
