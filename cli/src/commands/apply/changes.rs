//! Compares two JSON documents field by field, and prints the differences in colour.

use std::io::{self, IsTerminal, Write};
use std::sync::LazyLock;

use serde::Serialize;
use serde_json::Value;

use super::super::terminal::sanitize;

/// A field that is added, removed or changed.
#[derive(Debug, Serialize)]
pub struct FieldChange {
    field: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    old: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new: Option<Value>,
}

impl FieldChange {
    /// Returns the change as a line.
    pub fn line(&self, indent: &str) -> String {
        let (sign, values) = match (&self.old, &self.new) {
            (Some(old), Some(new)) => ('~', format!("{old} -> {new}")),
            (Some(old), None) => ('-', old.to_string()),
            (None, new) => ('+', new.as_ref().map(Value::to_string).unwrap_or_default()),
        };
        signed_line(indent, sign, &format!("{}: {values}", self.field))
    }
}

/// Prints the differences to standard output, and returns whether there are any.
pub fn print(old: &Value, new: &Value) -> bool {
    let changes = compare(old, new);
    // As with other output, a reader may stop early.
    let _ = io::stdout().write_all(changes.iter().map(|change| change.line("")).collect::<String>().as_bytes());
    !changes.is_empty()
}

pub fn compare(old: &Value, new: &Value) -> Vec<FieldChange> {
    let mut changes = Vec::new();
    collect(String::new(), Some(old), Some(new), &mut changes);
    changes
}

fn collect(path: String, old: Option<&Value>, new: Option<&Value>, changes: &mut Vec<FieldChange>) {
    let is_object_or_absent = |value: Option<&Value>| value.is_none_or(Value::is_object);
    let old_keys = keys(old);
    let new_keys = keys(new);
    match (old, new) {
        _ if old == new => {}
        (Some(Value::Array(old)), Some(Value::Array(new))) => {
            // Without the equal items at the end, an insertion does not show as a change of all that follows it.
            let equal = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
            let old = &old[..old.len() - equal];
            let new = &new[..new.len() - equal];
            for index in 0..old.len().max(new.len()) {
                collect(format!("{path}[{index}]"), old.get(index), new.get(index), changes);
            }
        }
        _ if is_object_or_absent(old) && is_object_or_absent(new) && old_keys.len() + new_keys.len() > 0 => {
            let added = new_keys.into_iter().filter(|key| old.is_none_or(|old| old.get(key).is_none()));
            for key in old_keys.into_iter().chain(added) {
                let path = if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
                collect(path, old.and_then(|old| old.get(key)), new.and_then(|new| new.get(key)), changes);
            }
        }
        _ => changes.push(FieldChange { field: path, old: old.cloned(), new: new.cloned() }),
    }
}

fn keys(value: Option<&Value>) -> Vec<&str> {
    value.and_then(Value::as_object).into_iter().flat_map(|fields| fields.keys().map(String::as_str)).collect()
}

/// Formats a line in the colour of its sign: green for `+`, red for `-`, and otherwise yellow.
pub fn signed_line(indent: &str, sign: char, text: &str) -> String {
    static HAS_COLOUR: LazyLock<bool> = LazyLock::new(|| {
        let is_set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty() && value != "0");
        let is_terminal = io::stdout().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb");
        !is_set("NO_COLOR") && (is_terminal || is_set("CLICOLOR_FORCE"))
    });
    let text = sanitize(text, false);
    let colour = match sign {
        _ if !*HAS_COLOUR => return format!("{indent}{sign} {text}\n"),
        '+' => 32,
        '-' => 31,
        _ => 33,
    };
    format!("{indent}\x1b[{colour}m{sign} {text}\x1b[0m\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn differences_are_listed_by_path() {
        let old = json!({"a": [{"b": 1}], "list": [1, 3], "gone": {"c": null}, "same": 1});
        let new = json!({"same": 1, "a": [{"b": 2}], "list": [1, 2, 3], "empty": {}});
        assert_eq!(
            json!(compare(&old, &new)),
            json!([
                {"field": "a[0].b", "old": 1, "new": 2},
                {"field": "list[1]", "new": 2},
                {"field": "gone.c", "old": null},
                {"field": "empty", "new": {}},
            ])
        );
        assert!(compare(&old, &old).is_empty());
    }
}
