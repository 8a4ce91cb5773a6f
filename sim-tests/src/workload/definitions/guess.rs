//! Guesses sample data from the expressions and placeholders that read it: `output.state == 'done'` needs
//! `{"state": "done"}`. A wrong guess fails the run, and the user then gives a sample.

use campanile_model::{Json, TaskSpec};
use serde::Serialize;
use serde_json::{Value, json};

use crate::scenario::definitions::Definitions;
use crate::scenario::jobs::steps_of;

/// The guess for a value whose type nothing tells.
const ANY: &str = "sample";
/// The fields that hold conditions. Those that can fail a step come first, because the first guess counts.
const CONDITIONS: [&str; 3] = ["fail_unless", "until", "if"];
const LIST_MACROS: [&str; 5] = [".filter(", ".map(", ".all(", ".exists(", ".exists_one("];

/// Returns a payload for a task's jobs, if its definition reads one.
pub fn payload(all: &Definitions, task: &str) -> Option<Json> {
    Some(payload_value(all, task)).filter(|value| !value.is_null()).map(|value| Json::from_value(&value))
}

/// Returns the data of an event that triggers a task. It also becomes the run's payload.
pub fn event_data(all: &Definitions, task: &str) -> Json {
    let mut value = read_by(&all.tasks[task], "event.data");
    merge(&mut value, payload_value(all, task));
    or_any(value)
}

pub fn event_subject(all: &Definitions, task: &str) -> Json {
    or_any(read_by(&all.tasks[task], "event.subject"))
}

/// Returns the output of a task that is no workflow.
pub fn output(all: &Definitions, task: &str) -> Json {
    or_any(read_by_successors(all, &all.tasks[task], "output"))
}

/// Returns the output of a step, or of each of its items.
pub fn step_output(all: &Definitions, workflow: &str, name: &str) -> Json {
    let spec = &all.tasks[workflow];
    let mut value = Value::Null;
    for (_, step) in steps_of(spec).filter(|(other, _)| other == name) {
        let whole = read_in_workflow(all, spec, &format!("steps.{name}.output"));
        value = read_by(step, "output");
        merge(&mut value, if step.for_each.is_some() { whole[0].clone() } else { whole });
    }
    for (_, later) in steps_of(spec).filter(|(_, later)| later.needs.iter().any(|need| need == name)) {
        merge(&mut value, read_by(later, "first.output"));
    }
    or_any(value)
}

fn or_any(value: Value) -> Json {
    Json::from_value(&if value.is_null() { ANY.into() } else { value })
}

fn payload_value(all: &Definitions, task: &str) -> Value {
    let Some(spec) = all.tasks.get(task) else { return Value::Null };
    let mut value = read_in_workflow(all, spec, "payload");
    // A step without `with` passes the payload on.
    for (_, step) in steps_of(spec).filter(|(_, step)| step.with.is_none()) {
        step.task.iter().for_each(|child| merge(&mut value, payload_value(all, child)));
    }
    merge(&mut value, read_by_successors(all, spec, "payload"));
    value
}

/// Returns what a task's successors read from a field of its outcome.
fn read_by_successors(all: &Definitions, spec: &TaskSpec, field: &str) -> Value {
    let mut value = Value::Null;
    spec.successors().for_each(|(_, name)| merge(&mut value, payload_value(all, name)[field].clone()));
    value
}

/// Like [`read_by`], and follows the value into a `for_each`, and through `with` into a step's target or task.
fn read_in_workflow(all: &Definitions, spec: &TaskSpec, root: &str) -> Value {
    let mut value = read_by(spec, root);
    for (_, step) in steps_of(spec) {
        let mut input = read_by(&step.target, "payload");
        step.task.iter().for_each(|child| merge(&mut input, payload_value(all, child)));
        let with =
            step.with.as_ref().map_or(Value::Null, |with| serde_json::from_str(with.as_str()).unwrap_or_default());
        merge(&mut value, passed_on(&with, &input, root));
        if let Some(for_each) = &step.for_each {
            let mut item = read_by(step, "item");
            merge(&mut item, passed_on(&with, &input, "item"));
            let items = serde_json::from_str(for_each.items.as_str()).unwrap_or_default();
            merge(&mut value, passed_on(&items, &json!([if item.is_null() { ANY.into() } else { item }]), root));
        }
    }
    value
}

/// Returns what `root` must be for a template of plain paths to give `wanted`.
fn passed_on(template: &Value, wanted: &Value, root: &str) -> Value {
    let mut value = Value::Null;
    match template {
        Value::String(text) if !wanted.is_null() => {
            if let Some((path, rest)) = dotted(text.trim()).strip_prefix(root).map(split_path)
                && (rest.is_empty() || rest.starts_with(".filter(") && !rest.contains(".map("))
            {
                value = nest(&path, wanted.clone());
            }
        }
        Value::Object(fields) => {
            fields.iter().for_each(|(name, it)| merge(&mut value, passed_on(it, &wanted[name], root)))
        }
        _ => {}
    }
    value
}

/// Returns the value that the texts in a definition expect at `root`, or null if none reads it.
fn read_by(definition: &impl Serialize, root: &str) -> Value {
    fn collect<'v>(value: &'v Value, field: &'v str, texts: &mut Vec<(&'v str, &'v str)>) {
        match value {
            Value::String(text) => texts.push((field, text)),
            Value::Array(items) => items.iter().for_each(|item| collect(item, field, texts)),
            Value::Object(fields) => fields.iter().for_each(|(name, value)| collect(value, name, texts)),
            _ => {}
        }
    }
    let definition = serde_json::to_value(definition).unwrap_or_default();
    let mut texts = Vec::new();
    collect(&definition, "", &mut texts);
    texts.retain(|(field, _)| *field != "description");
    texts.sort_by_key(|(field, _)| CONDITIONS.iter().position(|other| other == field).unwrap_or(CONDITIONS.len()));
    let mut value = Value::Null;
    texts.iter().for_each(|(field, text)| merge(&mut value, read_in(&dotted(text), root, CONDITIONS.contains(field))));
    value
}

/// Writes `a['b']` as `a.b`.
fn dotted(text: &str) -> String {
    let mut rest = text.replace('"', "'");
    let mut from = 0;
    while let Some(at) = rest[from..].find("['").map(|at| from + at) {
        from = at + 1;
        let name = rest[at + 2..].split_once("']").map(|(name, _)| name.to_owned());
        if let Some(name) = name.filter(|name| rest[..at].ends_with(is_name_char) && !name.contains('\'')) {
            rest.replace_range(at..at + name.len() + 4, &format!(".{name}"));
        }
    }
    rest
}

fn is_name_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn read_in(text: &str, root: &str, is_condition: bool) -> Value {
    let mut value = Value::Null;
    for (at, _) in text.match_indices(root) {
        let before = &text[..at];
        let after = &text[at + root.len()..];
        if !before.ends_with(|c| is_name_char(c) || c == '.') && !after.starts_with(is_name_char) {
            let (path, rest) = split_path(after);
            merge(&mut value, nest(&path, leaf(before.trim_end(), rest.trim_start(), is_condition)));
        }
    }
    value
}

/// Splits off the fields and indices at the start of a text. An index is `None`.
fn split_path(mut text: &str) -> (Vec<Option<&str>>, &str) {
    let mut path = Vec::new();
    loop {
        let name =
            text.strip_prefix('.').map(|rest| rest.split(|c| !is_name_char(c) && c != '-').next().unwrap_or(rest));
        let index = text.strip_prefix('[').and_then(|rest| rest.split_once(']'));
        match (name, index) {
            (Some(name), _) if !name.is_empty() && !text[name.len() + 1..].starts_with('(') => {
                path.push(Some(name));
                text = &text[name.len() + 1..];
            }
            (_, Some((_, rest))) => {
                path.push(None);
                text = rest;
            }
            _ => return (path, text),
        }
    }
}

fn nest(path: &[Option<&str>], leaf: Value) -> Value {
    path.iter().rev().fold(leaf, |inner, field| field.map_or_else(|| json!([inner]), |field| json!({field: inner})))
}

/// Guesses a value from the text around it.
fn leaf(before: &str, after: &str, is_condition: bool) -> Value {
    let follows = |ends: &[&str]| ends.iter().any(|end| before.ends_with(end));
    let precedes = |starts: &[&str]| starts.iter().find_map(|start| after.strip_prefix(start));
    if let Some((variable, body)) = precedes(&LIST_MACROS).and_then(|rest| rest.split_once(',')) {
        let item = read_in(body, variable.trim(), !after.starts_with(".map("));
        return json!([if item.is_null() { ANY.into() } else { item }]);
    }
    let equal = ["==", ">=", "<=", "in [", ".startsWith(", ".endsWith(", ".contains("];
    if let Some(value) = precedes(&equal).and_then(literal) {
        return value;
    }
    match precedes(&["!=", ">", "<"]).and_then(literal) {
        Some(Value::Number(number)) => {
            let step = if after.starts_with('<') { -1 } else { 1 };
            return number
                .as_i64()
                .map_or_else(|| json!(number.as_f64().unwrap_or(0.0) + step as f64), |n| json!(n + step));
        }
        Some(Value::Bool(value)) => return json!(!value),
        Some(_) => return ANY.into(),
        None => {}
    }
    let is_sum = precedes(&["+"]).and_then(literal).is_some_and(|other| other.is_number());
    if follows(&["size(", " in"]) || precedes(&[".size(", ".join("]).is_some() {
        json!([ANY])
    } else if follows(&["timestamp("]) {
        "2026-01-05T00:00:00Z".into()
    } else if follows(&["duration("]) {
        "1s".into()
    } else if is_sum
        || follows(&["int(", "double(", "*", " /", " -", ">", "<", ">=", "<="])
        || precedes(&["*", "/ ", "- ", "% ", ">", "<"]).is_some()
    {
        1.into()
    } else if precedes(&["?"]).is_some() && !follows(&["=="]) || is_condition && is_operand_of_logic(before, after) {
        (!before.ends_with('!')).into()
    } else {
        ANY.into()
    }
}

fn is_operand_of_logic(before: &str, after: &str) -> bool {
    let before = before.trim_end_matches(['(', '!', ' ']);
    let after = after.trim_start_matches([')', ' ']);
    (before.is_empty() || before.ends_with(['&', '|', ','])) && (after.is_empty() || after.starts_with(['&', '|']))
}

/// Parses the string, number or boolean at the start of a text.
fn literal(text: &str) -> Option<Value> {
    let text = text.trim_start();
    match text.strip_prefix('\'') {
        Some(rest) => Some(rest.split_once('\'')?.0.into()),
        None => serde_json::from_str(text.split(|c| !is_name_char(c) && c != '.' && c != '-').next()?).ok(),
    }
}

/// Adds what `other` knows. Of two guesses for one value, the first that tells a type counts.
fn merge(value: &mut Value, other: Value) {
    match (value, other) {
        (_, Value::Null) => {}
        (Value::Object(fields), Value::Object(others)) => {
            others.into_iter().for_each(|(name, other)| merge(fields.entry(name).or_insert(Value::Null), other));
        }
        (Value::Array(items), Value::Array(others)) => {
            items.iter_mut().zip(others).for_each(|(it, other)| merge(it, other))
        }
        (value, other) if value.is_null() || value == ANY => *value = other,
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_guessed_from_the_text_around_it() {
        for (text, expected) in [
            ("payload.ok && !payload.late", json!({"ok": true, "late": false})),
            ("payload.total > 1000 && payload.share < 0.5", json!({"total": 1001, "share": -0.5})),
            ("payload.state in ['done', 'failed']", json!({"state": "done"})),
            ("payload['a-b'].c == \"x\"", json!({"a-b": {"c": "x"}})),
            ("payload.rows.exists(row, row.amount >= 3)", json!({"rows": [{"amount": 3}]})),
            ("has(payload.a) && size(payload.list) > payload.n", json!({"a": ANY, "list": [ANY], "n": 1})),
            ("payload.rows[0].id != ''", json!({"rows": [{"id": ANY}]})),
            ("other.payload.a && payloads.b", Value::Null),
        ] {
            assert_eq!(read_by(&json!({"if": text}), "payload"), expected, "{text}");
        }
    }

    #[test]
    fn a_guess_follows_items_and_payloads() {
        let parent = json!({"target": {"workflow": {"steps": {
            "list": {"target": {"queue": {"name": "q"}}},
            "each": {"needs": ["list"], "for_each": {"items": "steps.list.output.rows"}, "task": "child",
                     "with": {"row": "item"}},
        }}}});
        let child = json!({"target": {"queue": {"name": "q", "fair_key": "{{ payload.row.customer }}"}}});
        let tasks = [("parent", parent), ("child", child)];
        let tasks = tasks.map(|(name, spec)| (name.to_owned(), serde_json::from_str(&spec.to_string()).unwrap()));
        let output = step_output(&Definitions::of_tasks(tasks.into()), "parent", "list");
        assert_eq!(output.as_str(), r#"{"rows":[{"customer":"sample"}]}"#);
    }
}
