//! Renders and validates the key templates of a definition, such as `customer-{{ payload.customer }}`.
//!
//! A template is text with placeholders for `payload`, `labels`, `task`, `namespace`, and a webhook's `host` or the
//! `queue`. There are no expressions, so that a user can tell from the definition what a key will be.

use serde_json::{Value, json};

use crate::base::json::map_numbers;
use crate::base::limits;
use crate::{Code, Json, Level, Rejection, RunContext, Target, TaskName, TaskSpec};

/// Returns the path and value of each field that may be a template.
fn templates(spec: &TaskSpec) -> [(&'static str, Option<&String>); 5] {
    let fair = if let Target::Queue(queue) = &spec.target { queue.fair_key.as_ref() } else { None };
    [
        ("concurrency.key", spec.concurrency.as_ref().map(|policy| &policy.key)),
        ("rate_limit.key", spec.rate_limit.as_ref().map(|policy| &policy.key)),
        ("breaker.key", spec.breaker.as_ref().map(|policy| &policy.key)),
        ("dedup.key", spec.dedup.as_ref().map(|policy| &policy.key)),
        ("target.queue.fair_key", fair),
    ]
}

/// Returns whether any key of the definition has a placeholder.
pub fn has_placeholders(spec: &TaskSpec) -> bool {
    templates(spec).iter().any(|(_, text)| text.is_some_and(|text| text.contains("{{")))
}

/// Returns whether a key names the namespace, which shares a `dedup` key among its tasks.
#[doc(hidden)]
pub fn names_namespace(template: &str) -> bool {
    paths(template).any(|path| path == "namespace")
}

/// Returns a template with a name in place of `{{ task }}`.
#[doc(hidden)]
pub fn with_task_name(template: &str, name: &str) -> String {
    let mut parts = template.split("{{");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_once("}}") {
            Some((path, rest)) if path.trim() == "task" => text.extend([name, rest]),
            _ => text.extend(["{{", part]),
        }
    }
    text
}

/// Renders the keys that contain placeholders. `payload` is the run's own payload, if it has one. The result is the
/// same at every supported level.
pub fn keys(spec: &TaskSpec, task: &TaskName, payload: Option<&Json>, _level: Level) -> Result<RunContext, Rejection> {
    let templates = templates(spec);
    let has_placeholder = |text: &&String| text.contains("{{");
    let mut rendered = [None, None, None, None, None];
    if has_placeholders(spec) {
        let values = values(spec, task, payload.or(spec.payload.as_ref()));
        for (slot, (field, text)) in rendered.iter_mut().zip(templates) {
            let Some(text) = text.filter(has_placeholder) else { continue };
            let key = render(text, &values).and_then(check_key);
            *slot = Some(key.map_err(|message| Rejection::new(Code::InvalidField, message).with_field(field))?);
        }
    }
    let [concurrency, rate, breaker, dedup, fair] = rendered;
    Ok(RunContext { concurrency, breaker, rate, dedup, fair, ..RunContext::default() })
}

/// Rejects placeholders that no payload could fill, such as a label that the task does not have.
pub fn check_static_placeholders(spec: &TaskSpec, task: &TaskName) -> Result<(), Rejection> {
    let values = values(spec, task, None);
    for (field, text) in templates(spec) {
        let static_paths = text.into_iter().flat_map(|text| paths(text)).filter(|path| root(path) != "payload");
        for path in static_paths {
            lookup(path, &values).map_err(|message| Rejection::new(Code::InvalidField, message).with_field(field))?;
        }
    }
    Ok(())
}

/// The fields of [`crate::api::EndedRun`].
const OUTCOME_FIELDS: [&str; 11] = [
    "run",
    "task",
    "occurrence",
    "state",
    "attempts",
    "scheduled_at",
    "finished_at",
    "status",
    "error",
    "output",
    "payload",
];

/// Describes a key that reads a field which the payload of a successor never has.
#[doc(hidden)]
pub fn not_in_outcome(spec: &TaskSpec) -> Option<String> {
    templates(spec).into_iter().find_map(|(field, text)| {
        let is_missing =
            |path: &&str| path.strip_prefix("payload.").is_some_and(|rest| !OUTCOME_FIELDS.contains(&root(rest)));
        let path = paths(text?).find(is_missing)?;
        Some(format!(
            "its {field} reads `{path}`, but a successor's payload is the outcome of a run; use `payload.{path}`"
        ))
    })
}

/// Returns the paths inside a well-formed template's placeholders.
fn paths(template: &str) -> impl Iterator<Item = &str> {
    template.split("{{").skip(1).filter_map(|placeholder| placeholder.split_once("}}")).map(|(path, _)| path.trim())
}

fn root(path: &str) -> &str {
    path.split('.').next().unwrap_or_default()
}

/// Checks the length and syntax of every template, and the roots of its placeholders, without needing a payload.
pub fn check_templates(spec: &TaskSpec) -> Result<(), Rejection> {
    for (field, text) in templates(spec) {
        let Some(text) = text else { continue };
        let mut placeholders = text.split("{{").skip(1);
        let is_path = |path: &str| !path.trim().is_empty() && path.matches('"').count().is_multiple_of(2);
        let is_well_formed = |placeholder: &str| placeholder.split_once("}}").is_some_and(|(path, _)| is_path(path));
        let reject = |code, message: String| Err(Rejection::new(code, message).with_field(field));
        if text.is_empty() {
            return reject(Code::InvalidField, "the key must not be empty".into());
        }
        if text.len() > limits::KEY_BYTES {
            let message = format!("the key has {} bytes, but the limit is {}", text.len(), limits::KEY_BYTES);
            return reject(Code::LimitExceeded, message);
        }
        if text.contains(char::is_control) || !placeholders.all(is_well_formed) {
            let message = format!(
                "{text:?} is not a valid key; use text without control characters, with placeholders such as \
                 {{{{ payload.customer }}}}"
            );
            return reject(Code::InvalidField, message);
        }
        for path in paths(text) {
            let target_root = match &spec.target {
                Target::Http(_) => "host",
                Target::Queue(_) => "queue",
                Target::Exec(_)
                | Target::Handler(_)
                | Target::Workflow(_)
                | Target::Publish(_)
                | Target::Backup(_)
                | Target::Plugin(_) => "task",
            };
            if !["payload", "labels", "task", "namespace", target_root].contains(&root(path)) {
                let known = "payload, labels, task, namespace, host (for a webhook) or queue (for a queue target)";
                return reject(Code::InvalidField, format!("unknown placeholder {path:?}; use {known}"));
            }
        }
    }
    Ok(())
}

/// Parses a URL up to its first placeholder, which comes after the host.
pub fn parse_url(url: &str) -> Option<http::Uri> {
    url.split("{{").next()?.parse().ok()
}

/// Returns the object in which [`lookup`] finds the values of placeholders.
pub fn values(spec: &TaskSpec, task: &TaskName, payload: Option<&Json>) -> Value {
    let read = |json: &Json| {
        // Numbers are kept as text, so that two long numeric ids never round to the same key.
        let as_text = |number: &str| format!("\"{number}\"");
        // A payload is always valid JSON.
        serde_json::from_str(&map_numbers(json.as_str(), as_text)).unwrap_or_default()
    };
    let payload: Value = payload.map_or(Value::Null, read);
    let (host, queue) = match &spec.target {
        Target::Http(http) => (parse_url(&http.url).and_then(|uri| Some(uri.authority()?.to_string())), None),
        Target::Queue(queue) => (None, Some(&queue.name)),
        Target::Exec(_)
        | Target::Handler(_)
        | Target::Workflow(_)
        | Target::Publish(_)
        | Target::Backup(_)
        | Target::Plugin(_) => (None, None),
    };
    json!({
        "payload": payload,
        "labels": spec.labels,
        "task": task.name,
        "namespace": task.namespace,
        "host": host,
        "queue": queue,
    })
}

fn render(template: &str, values: &Value) -> Result<String, String> {
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, inside)) = rest.split_once("{{") {
        let (path, after) = inside.split_once("}}").ok_or("a placeholder has no closing }}")?;
        text.push_str(before);
        text.push_str(&lookup(path.trim(), values)?);
        rest = after;
    }
    text.push_str(rest);
    Ok(text)
}

/// Returns the text for the placeholder `{{ path }}`.
pub fn lookup(path: &str, values: &Value) -> Result<String, String> {
    match values.pointer(&pointer(path)) {
        Some(Value::String(value)) => Ok(value.clone()),
        Some(value @ (Value::Number(_) | Value::Bool(_))) => Ok(value.to_string()),
        Some(Value::Null) | None => Err(format!("{path} is missing from both the task and the run")),
        Some(Value::Array(_) | Value::Object(_)) => Err(format!("{path} must be a string, a number or a boolean")),
    }
}

/// Converts a path to an RFC 6901 JSON pointer: `labels."a.example/team"` becomes `/labels/a.example~1team`.
fn pointer(path: &str) -> String {
    let mut pointer = "/".to_owned();
    let mut is_quoted = false;
    for c in path.chars() {
        match c {
            '"' => is_quoted = !is_quoted,
            '.' if !is_quoted => pointer.push('/'),
            '~' if is_quoted => pointer.push_str("~0"),
            '/' if is_quoted => pointer.push_str("~1"),
            c => pointer.push(c),
        }
    }
    pointer
}

fn check_key(key: String) -> Result<String, String> {
    if key.is_empty() || key.len() > limits::KEY_BYTES || key.contains(char::is_control) {
        return Err(format!(
            "the template renders as {key:?}, but a key must have 1 to {} bytes and no control characters",
            limits::KEY_BYTES
        ));
    }
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Concurrency, HttpTarget};

    fn limited_by(key: &str) -> TaskSpec {
        let target = Target::Http(HttpTarget::new("https://a.example:8443/hook"));
        let mut spec = TaskSpec::plain(Vec::new(), target);
        let labels = [("team", "billing"), ("a.example/team", "sales")];
        spec.labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        spec.payload = Some(Json::from_value(&json!({"customer": {"id": 7}, "of": ["x", true]})));
        spec.concurrency = Some(Concurrency { key: key.to_owned(), limit: 1 });
        spec
    }

    fn key(template: &str, payload: Option<Value>) -> Result<Option<String>, Rejection> {
        let task = TaskName { namespace: "default".into(), name: "mail".into() };
        let payload = payload.map(|value| Json::from_value(&value));
        keys(&limited_by(template), &task, payload.as_ref(), Level::NEWEST).map(|keys| keys.concurrency)
    }

    #[test]
    fn numbers_render_as_written() {
        let task = TaskName { namespace: "default".into(), name: "mail".into() };
        let key = |payload: &str| {
            let payload = payload.parse().unwrap();
            keys(&limited_by("{{ payload.id }}"), &task, Some(&payload), Level::NEWEST).unwrap().concurrency.unwrap()
        };
        for id in ["18446744073709551617", "18446744073709551616", "-0", "1E+2", "7"] {
            assert_eq!(key(&format!(r#"{{"id": {id}}}"#)), id);
        }
    }

    #[test]
    fn placeholders_are_filled_from_the_task_and_payload() {
        for (template, expected) in [
            ("c-{{ payload.customer.id }}", "c-7"),
            ("{{payload.of.0}}{{ payload.of.1 }}!", "xtrue!"),
            ("{{ namespace }}/{{ task }}/{{ labels.team }}", "default/mail/billing"),
            ("{{ host }}", "a.example:8443"),
            ("{{ labels.\"a.example/team\" }}-{{ payload.\"customer\".id }}", "sales-7"),
        ] {
            assert_eq!(key(template, None), Ok(Some(expected.into())), "{template}");
            assert_eq!(check_templates(&limited_by(template)), Ok(()));
        }
        assert_eq!(key("all", None), Ok(None), "a key without placeholders is not rendered");
        assert_eq!(key("{{ payload }}", Some(json!("own"))), Ok(Some("own".into())));
    }

    #[test]
    fn only_payload_placeholders_may_be_unresolved() {
        let task = TaskName { namespace: "default".into(), name: "mail".into() };
        let check = |template: &str| {
            let rejected = check_static_placeholders(&limited_by(template), &task);
            rejected.map_err(|rejected| rejected.field.unwrap())
        };
        for template in ["all", "{{ payload.nobody.knows }}-{{ labels.team }}", "{{ host }}/{{ task }}"] {
            assert_eq!(check(template), Ok(()), "{template}");
        }
        for template in ["{{ payload.a }}-{{ labels.tema }}", "{{ task.name }}", "{{ labels }}", "{{ queue }}"] {
            assert_eq!(check(template), Err("concurrency.key".into()), "{template}");
        }
    }

    #[test]
    fn invalid_keys_are_rejected_with_their_field() {
        for (template, payload) in [
            ("{{ payload.custom }}", None),
            ("{{ payload.customer }}", None),
            ("{{ payload.customer.id }}", Some(json!({}))),
            ("{{ queue }}", None),
            ("{{ payload }}", Some(json!(""))),
            ("{{ payload }}", Some(json!("a\u{1}b"))),
            ("{{ payload }}", Some(json!("x".repeat(limits::KEY_BYTES + 1)))),
        ] {
            let rejected = key(template, payload).expect_err(template);
            assert_eq!((rejected.code, rejected.field.as_deref()), (Code::InvalidField, Some("concurrency.key")));
        }
        let long = "x".repeat(201);
        for template in
            ["", "{{ payload.a", "{{ }}", "{{ customer.id }}", "{{ queue }}", "{{ labels.\"a }}", "a\u{0}b", &long]
        {
            assert!(check_templates(&limited_by(template)).is_err(), "{template}");
        }
    }
}
