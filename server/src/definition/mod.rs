//! Parses and validates task definitions. An error names the field, and the rule or limit that it breaks.

mod alerts;
mod ambiguities;
mod ancestors;
mod brokers;
mod calendar_cache;
mod exec;
mod expressions;
pub(crate) mod json_errors;
mod legacy;
mod placeholders;
pub(crate) mod plan_cache;
mod plugins;
mod policies;
mod scripts;
pub(crate) mod spec_cache;
mod triggers;
mod warnings;
mod webhook;
mod workflow;

use campanile_model::api::{READ_ONLY_FIELDS, Warning};
use campanile_model::json::{Fields, MAX_DEPTH, Text, check as check_json, object};
use campanile_model::secrets::has_malformed_reference;
use campanile_model::{
    BackupTarget, Code, Defaults, Labels, Level, Millis, NODE_LABEL, OnFinish, Rejection, Schedule, Target, TaskId,
    TaskSpec, TaskStatus, Timestamp, limits,
};
use campanile_timer::{Anchors, Plan, unify_zone};

use crate::auth::check_no_token;
use crate::secrets::vault::is_sealed;
pub use alerts::{ANOMALY_MIN_RUNS, alert_placeholder, check_alert};
pub use ambiguities::{Ambiguity, ambiguities};
pub use brokers::{check_broker, check_source};
use exec::check_exec;
use json_errors::{invalid_body, invalid_json};
pub use plugins::{hook_task, read_plugin};
use policies::check_policies;
pub use triggers::check_hook;
pub use warnings::calendar_warnings;
pub use warnings::{PastInstants, spent_delays, warnings};
use webhook::check_http;
pub use webhook::{check_url, unify_urls};

/// A definition as a client sent it.
#[derive(Clone, Debug)]
pub struct Definition {
    pub name: Option<String>,
    /// The `id` field, which a definition has if it was read back from a cluster.
    pub id: Option<TaskId>,
    /// Private, so that only [`read`] can build a definition.
    spec: TaskSpec,
    /// The size of the text that it was read from.
    pub bytes: usize,
    /// The task's initial status, taken from the `state` field of a definition that was read back.
    pub initial_status: TaskStatus,
    /// The schedule watermark of a definition that was read back. The new task skips the occurrences up to it.
    pub decided_until: Option<Timestamp>,
    pub warnings: Vec<Warning>,
    pub ambiguities: Vec<Ambiguity>,
}

impl Definition {
    /// Wraps a definition that was read from the state, and so has been validated.
    pub fn stored(spec: TaskSpec) -> Self {
        Self {
            name: None,
            id: None,
            bytes: spec.bytes(),
            spec,
            initial_status: TaskStatus::Active,
            decided_until: None,
            warnings: Vec::new(),
            ambiguities: Vec::new(),
        }
    }

    pub(crate) fn spec(&self) -> &TaskSpec {
        &self.spec
    }

    /// Adds a label, and checks the limits of the labels again.
    pub(crate) fn add_label(&mut self, key: &str, value: &str) -> Result<(), Rejection> {
        self.spec.labels.insert(key.to_owned(), value.to_owned());
        check_labels("labels", &self.spec.labels)
    }

    /// Makes a renamed task share its limits with the runs of its first name, and keep that name's spread.
    pub(crate) fn keep_first_name(&mut self, name: &str) -> Result<(), Rejection> {
        let concurrency = self.spec.concurrency.as_mut().map(|policy| &mut policy.key);
        let rate = self.spec.rate_limit.as_mut().map(|policy| &mut policy.key);
        for key in concurrency.into_iter().chain(rate) {
            *key = campanile_model::templates::with_task_name(key, name);
        }
        self.add_label(campanile_model::FIRST_NAME_LABEL, name)
    }

    pub(crate) fn is_in_set(&self) -> bool {
        self.spec.labels.contains_key(campanile_model::SET_LABEL)
    }

    pub(crate) fn leave_set(&mut self) {
        self.spec.labels.remove(campanile_model::SET_LABEL);
    }

    pub fn into_spec(self) -> TaskSpec {
        self.spec
    }
}

/// Maximum nesting of a definition. A task list wraps it in two more levels.
const MAX_DEFINITION_DEPTH: usize = MAX_DEPTH - 2;

/// Parses and validates a definition for a cluster at `level`. Does not check that it has a future occurrence.
pub fn read(body: &[u8], now: Timestamp, level: Level) -> Result<Definition, Rejection> {
    if body.len() > limits::BODY_BYTES && !defines_workflow(body) {
        return Err(Rejection::new(
            Code::BodyTooLarge,
            format!("the body is larger than {} bytes", limits::BODY_BYTES),
        ));
    }
    let Some(mut fields) = check_json(body, MAX_DEFINITION_DEPTH).map_err(invalid_json)?.fields() else {
        return Err(Rejection::new(Code::InvalidField, "a task definition must be a JSON object"));
    };
    // An unnamed task is read back with its id as its name, so drop such a name. Ignore an `id` that is not a task id.
    let id = fields.get("id").and_then(|id| id.read::<TaskId>().ok());
    let name = take_name(&mut fields)?.filter(|name| id.is_none() || name.parse::<TaskId>().ok() != id);
    let state: Option<String> = fields.get("state").map(|state| state.read().unwrap_or_default());
    let initial_status = match state.as_deref() {
        None | Some("active") => TaskStatus::Active,
        Some("paused") => TaskStatus::Paused,
        Some("finished") => TaskStatus::Finished,
        Some(_) => return Err(invalid("state", "the state must be active, paused or finished")),
    };
    let decided_until = fields.get("decided_until").and_then(|until| until.read().ok());
    for field in READ_ONLY_FIELDS {
        fields.remove(field);
    }
    let schedules = fields.get("schedules").copied();
    let mut spec = parse(fields, level)?;
    check_limits(&spec)?;
    placeholders::check_scheduled_values(&spec, now)?;
    if let Some((field, _)) = spec.secrets_mut(Level::NEWEST).into_iter().find(|(_, text)| is_sealed(text)) {
        // A node without keys would store the text unchanged, and other nodes would then decrypt a ciphertext copied
        // from a backup.
        return Err(invalid(field, "this looks like a secret that is already sealed: send the plain value"));
    }
    // The leader checks whether an occurrence must remain: a finished task needs none.
    Plan::compile_existing(&spec, Anchors::new(now, 0))?;
    let warnings = [warnings(&spec), warnings::overridden_zones(schedules)].concat();
    let ambiguities = ambiguities(&mut spec);
    Ok(Definition { name, id, spec, bytes: body.len(), initial_status, decided_until, warnings, ambiguities })
}

/// Parses a definition that has no read-only fields, and fills in the defaults of `level`. Does not check limits.
pub fn parse(fields: Fields<'_>, level: Level) -> Result<TaskSpec, Rejection> {
    match fields.get("target").map(|target| target.fields().map_or(0, |kinds| kinds.len())) {
        None | Some(1) => {}
        Some(0) => {
            return Err(invalid("target", r#"a target is an object such as {"http": {"url": "https://a.example/"}}"#));
        }
        Some(_) => {
            return Err(invalid(
                "target",
                "a target must be exactly one of http, queue, exec, handler, workflow, publish, backup and plugin, not several",
            ));
        }
    }
    if fields.get("on_finish").is_some_and(|value| value.read::<OnFinish>().is_err()) {
        let message = "on_finish must be keep or delete; to trigger a task after each run, use on_end";
        return Err(invalid("on_finish", message));
    }
    let has_timeout = fields.contains_key("timeout");
    let has_retry = fields.contains_key("retry");
    let catch_up = fields.get("catch_up").and_then(|catch_up| catch_up.fields());
    let has_window = catch_up.is_some_and(|catch_up| catch_up.contains_key("window"));
    let mut spec: TaskSpec = serde_path_to_error::deserialize(object(fields)).map_err(invalid_body)?;
    let defaults = Defaults::of(&spec, level);
    if !has_timeout {
        spec.timeout = defaults.timeout;
    }
    if !has_retry {
        spec.retry = defaults.retry;
    }
    if !has_window {
        spec.catch_up.window = defaults.window;
    }
    spec.fill_in_steps(level);
    unify_urls(&mut spec);
    spec.schedules.iter_mut().for_each(unify_zone);
    Ok(spec)
}

fn take_name(fields: &mut Fields<'_>) -> Result<Option<String>, Rejection> {
    match fields.remove("name").map(Text::read::<String>) {
        None => Ok(None),
        Some(Ok(name)) if name.is_empty() => {
            Err(invalid("name", "the name must not be empty; omit it to let the cluster assign an id"))
        }
        Some(Ok(name)) => Ok(Some(name)),
        Some(Err(_)) => Err(invalid("name", "the name must be a string")),
    }
}

/// Returns whether a body has a workflow as its target, which allows it to be larger.
fn defines_workflow(body: &[u8]) -> bool {
    let target = std::str::from_utf8(body).ok().and_then(|body| Text::of(body).fields()?.get("target")?.fields());
    target.is_some_and(|target| target.contains_key("workflow"))
}

fn invalid(field: impl Into<String>, message: impl Into<String>) -> Rejection {
    Rejection::new(Code::InvalidField, message).with_field(field)
}

fn limit(field: impl Into<String>, message: impl Into<String>) -> Rejection {
    Rejection::new(Code::LimitExceeded, message).with_field(field)
}

/// Rejects a `length` above `max`, with a message that names both.
fn check_max(field: &str, value: &str, length: usize, max: usize) -> Result<(), Rejection> {
    if length > max {
        return Err(limit(field, format!("{value} is {length}, the limit is {max}")));
    }
    Ok(())
}

/// Validates a task name. It must be safe in a path, a header and a log line, and must not look like an id or a token.
pub fn check_name(name: &str) -> Result<(), Rejection> {
    if name.is_empty() {
        return Err(invalid("name", "the name must not be empty"));
    }
    check_max("name", "the name's length in bytes", name.len(), limits::NAME_BYTES)?;
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-:/".contains(c);
    if !name.chars().all(allowed) || !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Err(invalid(
            "name",
            format!("{name:?} is not a valid name: use letters, digits and . _ - : / and start with a letter or digit"),
        ));
    }
    if name.parse::<TaskId>().is_ok() {
        return Err(invalid("name", format!("{name:?} has the form of a task id, which only the cluster assigns")));
    }
    check_no_token(name).map_err(|rejection| rejection.with_field("name"))
}

/// Validates the name of a calendar or a set, which follows the rules for a task's. Errors point to `field`.
pub fn check_name_in(field: &str, name: &str) -> Result<(), Rejection> {
    check_name(name).map_err(|rejection| rejection.with_field(field))
}

pub fn check_calendar(name: &str, spec: &campanile_model::CalendarSpec) -> Result<(), Rejection> {
    check_name(name)?;
    check_labels("labels", &spec.labels)?;
    campanile_timer::Calendar::compile(spec).map(drop)
}

/// Validates the name of a queue or handler. Errors point to `field`.
pub fn check_queue_name(field: &str, name: &str) -> Result<(), Rejection> {
    check_max(field, "the name's length in bytes", name.len(), limits::QUEUE_BYTES)?;
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-:/".contains(c);
    if !name.chars().all(allowed) || !name.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        let allowed = "use letters, digits and . _ - : / and start with a letter or digit";
        let message = format!("{name:?} is not a valid queue or handler name: {allowed}");
        return Err(invalid(field, message));
    }
    Ok(())
}

/// Checks that a definition is within all limits, and that a new task with it would have an occurrence.
pub fn check(spec: &TaskSpec, now: Timestamp) -> Result<(), Rejection> {
    check_limits(spec)?;
    Plan::compile(spec, Anchors::new(now, 0))?;
    Ok(())
}

fn check_limits(spec: &TaskSpec) -> Result<(), Rejection> {
    check_schedules(&spec.schedules)?;
    triggers::check_triggers(spec)?;
    let max_timeout = match &spec.target {
        Target::Http(http) => {
            check_http("target.http", http)?;
            limits::TIMEOUT_MAX
        }
        Target::Queue(queue) => {
            check_queue_name("target.queue.name", &queue.name)?;
            check_labels("target.queue.labels", &queue.labels)?;
            limits::WORK_TIMEOUT_MAX
        }
        Target::Exec(exec) => {
            check_exec(exec)?;
            placeholders::check_exec(exec)?;
            check_labels("target.exec.labels", &exec.labels)?;
            limits::WORK_TIMEOUT_MAX
        }
        Target::Handler(handler) => {
            check_queue_name("target.handler.name", &handler.name)?;
            check_labels("target.handler.labels", &handler.labels)?;
            limits::WORK_TIMEOUT_MAX
        }
        Target::Publish(publish) => {
            brokers::check_publish(publish)?;
            limits::TIMEOUT_MAX
        }
        Target::Backup(backup) => {
            check_backup(backup)?;
            limits::WORK_TIMEOUT_MAX
        }
        Target::Plugin(plugin) => {
            plugins::check_plugin_target(plugin)?;
            limits::WORK_TIMEOUT_MAX
        }
        Target::Workflow(workflow) => {
            workflow::check_workflow(spec, workflow)?;
            limits::WORK_TIMEOUT_MAX
        }
    };
    if let Some(payload) = &spec.payload {
        check_max("payload", "the payload's length in bytes", payload.len(), limits::PAYLOAD_BYTES)?;
    }
    check_labels("labels", &spec.labels)?;
    if !(-100..=100).contains(&spec.priority) {
        return Err(limit("priority", format!("{} is not between -100 and 100", spec.priority)));
    }
    check_range("timeout", spec.timeout, Millis(1), max_timeout)?;
    if let Some(deadline) = spec.deadline {
        check_range("deadline", deadline, Millis(1), Millis::from_days(365))?;
    }
    check_range("jitter", spec.jitter, Millis(0), Millis::from_days(1))?;
    check_policies(spec)
}

/// Rejects a mistyped secret placeholder, which would otherwise be sent literally.
fn check_secret_placeholders(field: &str, text: &str) -> Result<(), Rejection> {
    if has_malformed_reference(text) {
        // Do not echo the text: it may contain a password.
        return Err(invalid(field, "invalid secret placeholder: write it as {{ secrets.NAME }}"));
    }
    Ok(())
}

fn check_backup(BackupTarget { to, keep, labels, .. }: &BackupTarget) -> Result<(), Rejection> {
    check_max("target.backup.to", "the length in bytes", to.len(), limits::URL_BYTES)?;
    let is_bucket = to.strip_prefix("s3://").is_some_and(|path| path.starts_with(|c: char| c.is_ascii_alphanumeric()));
    if !(is_bucket || to.starts_with('/')) || to.contains(char::is_control) {
        return Err(invalid("target.backup.to", format!("{to:?} is neither an absolute path nor s3://BUCKET/PREFIX")));
    }
    if !(1..=limits::BACKUPS_KEPT_MAX).contains(keep) {
        return Err(limit("target.backup.keep", format!("{keep} is not between 1 and {}", limits::BACKUPS_KEPT_MAX)));
    }
    check_labels("target.backup.labels", labels)
}

/// Validates the labels by which tasks select a node.
pub fn check_node_labels(labels: &Labels) -> Result<(), Rejection> {
    check_labels("labels", labels)?;
    if labels.contains_key(NODE_LABEL) {
        let message = format!("the label {NODE_LABEL:?} is reserved: every node sets it to its own id");
        return Err(invalid(format!("labels.{NODE_LABEL}"), message));
    }
    Ok(())
}

pub fn check_labels(path: &str, labels: &Labels) -> Result<(), Rejection> {
    check_max(path, "the number of labels", labels.len(), limits::LABELS)?;
    for (key, value) in labels {
        let field = format!("{path}.{key}");
        check_max(&field, "the length of the label's key in bytes", key.len(), limits::LABEL_BYTES)?;
        check_max(&field, "the length of the label's value in bytes", value.len(), limits::LABEL_BYTES)?;
        if key.is_empty() || key.contains('=') {
            return Err(invalid(field, "a label key must not be empty or contain ="));
        }
    }
    Ok(())
}

fn check_schedules(schedules: &[Schedule]) -> Result<(), Rejection> {
    check_max("schedules", "the number of schedules", schedules.len(), limits::SCHEDULES)?;
    for (position, schedule) in schedules.iter().enumerate() {
        let field = |name: &str| format!("schedules[{position}].{name}");
        if let Some(rules) = schedule.calendars() {
            rules.only_in.iter().try_for_each(|name| check_name_in(&field("only_in"), name))?;
            rules.except_in.iter().try_for_each(|name| check_name_in(&field("except_in"), name))?;
        }
        match schedule.base() {
            Schedule::Cron { expression, time_zone, .. } => {
                check_max(&field("cron"), "the expression's length", expression.len(), limits::SCHEDULE_BYTES)?;
                check_max(&field("time_zone"), "the zone's length", time_zone.len(), limits::SCHEDULE_BYTES)?;
            }
            Schedule::Repeat(text) => {
                check_max(&field("repeat"), "the text's length", text.len(), limits::SCHEDULE_BYTES)?;
            }
            Schedule::Every(every) => {
                check_range(&field("every"), *every, limits::EVERY_MIN, Millis::from_days(36_500))?
            }
            Schedule::Delay(delay) => check_range(&field("delay"), *delay, Millis(0), Millis::from_days(36_500))?,
            Schedule::At(_) | Schedule::OnCalendars(..) => {}
        }
    }
    Ok(())
}

fn check_range(field: &str, span: Millis, min: Millis, max: Millis) -> Result<(), Rejection> {
    if span < min || span > max {
        return Err(limit(field, format!("{span} is not between {min} and {max}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use campanile_model::Json;
    use serde_json::json;

    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_800_000_000_000);

    fn read(body: &[u8], now: Timestamp) -> Result<Definition, Rejection> {
        super::read(body, now, Level::NEWEST)
    }

    /// Returns a field of a webhook task with the further fields `more`, as a cluster at `level` stores it.
    fn stored(more: serde_json::Value, level: Level, pointer: &str) -> serde_json::Value {
        let mut task = json!({"target": {"http": {"url": "http://a/"}}});
        task.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let spec = super::read(task.to_string().as_bytes(), NOW, level).unwrap().spec;
        json!(spec).pointer(pointer).cloned().unwrap_or_default()
    }

    #[test]
    fn defaults_suit_an_outage_and_a_slow_receiver() {
        let attempts = "/retry/max_attempts";
        let window = "/catch_up/window";
        for (more, pointer, expected, at_level_19) in [
            (json!({}), window, json!("366d"), json!("1h")),
            (json!({"catch_up": {"grace": "5s"}}), window, json!("366d"), json!("1h")),
            (json!({"catch_up": {"policy": "fire_all"}}), window, json!("1d"), json!("1h")),
            (json!({"catch_up": {"window": "1h"}}), window, json!("1h"), json!("1h")),
            (json!({}), "/timeout", json!("10m"), json!("30s")),
            (json!({"timeout": "30s"}), "/timeout", json!("30s"), json!("30s")),
            (json!({"target": {"publish": {"broker": "b", "topic": "t"}}}), "/timeout", json!("30s"), json!("30s")),
            (json!({}), attempts, json!(36), json!(4)),
            (json!({"schedules": [{"delay": "1h"}]}), attempts, json!(36), json!(4)),
            (json!({"concurrency": {"key": "a", "limit": 1}}), attempts, json!(36), json!(4)),
            (json!({"retry": {}}), attempts, json!(4), json!(4)),
            (json!({"schedules": [{"every": "1h"}]}), attempts, json!(4), json!(4)),
            (json!({"concurrency": {"key": "a", "limit": 1, "ordered": true}}), attempts, json!(4), json!(4)),
            (json!({"overlap": "buffer_all"}), attempts, json!(4), json!(4)),
            (json!({"delivery": "at_most_once"}), attempts, json!(4), json!(4)),
            (json!({"target": {"queue": {"name": "q"}}}), attempts, json!(4), json!(4)),
        ] {
            assert_eq!(stored(more.clone(), Level::NEWEST, pointer), expected, "{more}");
            assert_eq!(stored(more.clone(), Level::V19, pointer), at_level_19, "{more}");
        }
    }

    #[test]
    fn steps_get_the_retry_of_their_workflow_and_the_timeout_of_a_webhook() {
        let webhook = json!({"http": {"url": "http://a/"}});
        let steps = json!({"a": {"target": webhook, "undo": {"target": webhook, "timeout": "5s"}}});
        let task = json!({"target": {"workflow": {"steps": steps}}, "retry": {"max_attempts": 1}});
        let field = |level, pointer| stored(task.clone(), level, &format!("/target/workflow/{pointer}"));
        assert_eq!(field(Level::NEWEST, "defaults/retry/max_attempts"), 1);
        assert_eq!(field(Level::NEWEST, "steps/a/timeout"), "10m");
        assert_eq!(field(Level::NEWEST, "steps/a/undo/timeout"), "5s");
        assert!(field(Level::NEWEST, "steps/a/retry").is_null());

        let mut old = super::read(task.to_string().as_bytes(), NOW, Level::V19).unwrap().spec;
        old.spell_out_steps();
        let exported = json!(old);
        assert!(stored(exported.clone(), Level::NEWEST, "/target/workflow/defaults").is_null());
        assert_eq!(stored(exported, Level::NEWEST, "/target/workflow/steps/a/timeout"), "30s");
    }

    #[test]
    fn a_mistyped_secret_placeholder_is_rejected() {
        let read_with = |text: &str| {
            let http = json!({"url": "http://a/", "headers": {"authorization": text}});
            let exec = json!({"argv": ["/bin/true"], "env": {"KEY": text}});
            let bodies = [
                ("target.http.headers.authorization", json!({"target": {"http": http}})),
                ("callback.headers.authorization", json!({"target": {"queue": {"name": "a"}}, "callback": http})),
                ("target.exec.env.KEY", json!({"target": {"exec": exec}})),
            ];
            bodies.map(|(field, body)| (field, read(body.to_string().as_bytes(), NOW).map(drop)))
        };
        for (field, result) in read_with("Bearer {{ secret.hush }}") {
            let rejection = result.unwrap_err();
            assert_eq!(rejection.field.as_deref(), Some(field));
            assert!(!rejection.message.contains("hush"), "{}", rejection.message);
        }
        for fine in ["Bearer {{ secrets.key }}", "{{ name }}"] {
            assert!(read_with(fine).iter().all(|(_, result)| result.is_ok()), "{fine}");
        }
    }

    #[test]
    fn an_error_says_what_is_wrong_and_where() {
        for (extra_fields, field, expected) in [
            (r#""broadcast": true"#, "broadcast", "expected an object with labels"),
            (r#""overlap": "maybe""#, "overlap", "unknown word `maybe`, expected one of `allow`"),
            (r#""overlap": {}"#, "overlap", "expected one of its words"),
            (r#""on_finish": "clean""#, "on_finish", "on_end"),
            (r#""on_finish": {"task": "clean"}"#, "on_finish", "on_end"),
            (r#""timeout": []"#, "timeout", "invalid type: list, expected a duration"),
            (r#""retry": {"factor": 1.23456789012345678}"#, "retry.factor", "cannot be kept exactly"),
            (r#""retry": {"factor": 1.00049}"#, "retry.factor", "cannot be kept exactly"),
            (r#""success_ratio": 0.99999"#, "success_ratio", "cannot be kept exactly"),
            (r#""payload": {"a": [1e400]}"#, "payload", "larger than any"),
            (r#""retry": []"#, "retry", "found an array"),
            (
                r#""callback": {"url": "http://a/", "follow_redirects": true, "reach_denied": true}"#,
                "callback.reach_denied",
                "cannot follow redirects",
            ),
            (r#""priority": 1000"#, "priority", "from -100 to 100"),
            (r#""remaining": -1"#, "remaining", "expected a whole number that is neither negative"),
            (r#""retry": {"max_attempts": 2.5}"#, "retry.max_attempts", "expected a whole number that"),
            (r#""dedup": {"key": "a"}"#, "dedup.ttl", "missing field `ttl`"),
            (r#""retry": {"jitter": -0.1}"#, "retry.jitter", "is negative"),
            (r#""timeout": 30"#, "timeout", "such as \"60s\""),
            (r#""start_at": 1798761600"#, "start_at", "such as \"2026-12-01T09:00:00Z\""),
            (
                r#""payload": {"$serde_json::private::RawValue": "[1]"}"#,
                "$serde_json::private::RawValue",
                "is reserved",
            ),
        ] {
            let body = format!(r#"{{"target": {{"http": {{"url": "http://a/"}}}}, {extra_fields}}}"#);
            let rejection = read(body.as_bytes(), NOW).unwrap_err();
            assert_eq!(rejection.field.as_deref(), Some(field), "{rejection}");
            assert!(rejection.message.contains(expected), "{rejection}");
        }
        let two = r#"{"target": {"http": {"url": "http://a/"}, "queue": {"name": "q"}}}"#;
        assert!(read(two.as_bytes(), NOW).unwrap_err().message.contains("not several"));
    }

    #[test]
    fn a_payload_keeps_its_number_and_string_spelling() {
        for (payload, stored) in [
            ("[1E+2, -0, 1.00, 1e-400]", "[1E+2,-0,1.00,1e-400]"),
            ("18446744073709551616", "18446744073709551616"),
            (r#"{"b": "\u0041", "a": null}"#, r#"{"b":"\u0041","a":null}"#),
        ] {
            let body = format!(r#"{{"payload": {payload}, "target": {{"http": {{"url": "http://a/"}}}}}}"#);
            let spec = read(body.as_bytes(), NOW).unwrap().spec;
            assert_eq!(spec.payload.as_ref().map(Json::as_str), Some(stored));
            let shown = serde_json::to_string(&spec).unwrap();
            assert_eq!(read(shown.as_bytes(), NOW).unwrap().spec, spec);
        }
    }

    #[test]
    fn invalid_commands_are_rejected() {
        for (extra_fields, field) in [
            (r#""success": [0, 256]"#, "target.exec.success"),
            (r#""retry": [-1]"#, "target.exec.retry"),
            (r#""retry": [75, 0]"#, "target.exec.retry"),
            (r#""success": [0, 24], "retry": [24]"#, "target.exec.retry"),
            (r#""user": """#, "target.exec.user"),
            (r#""labels": {"node!=": "1"}"#, "target.exec.labels.node!="),
        ] {
            let body = format!(r#"{{"target": {{"exec": {{"argv": ["/bin/true"], {extra_fields}}}}}}}"#);
            assert_eq!(read(body.as_bytes(), NOW).unwrap_err().field.as_deref(), Some(field));
        }
        for (program, expected) in
            [("/opt/jobs/../a", "contains `..`"), ("../a", "contains `..`"), ("a", "absolute path")]
        {
            let body = format!(r#"{{"target": {{"exec": {{"argv": [{program:?}]}}}}}}"#);
            let rejection = read(body.as_bytes(), NOW).unwrap_err();
            assert_eq!(rejection.field.as_deref(), Some("target.exec.argv[0]"));
            assert!(rejection.message.contains(expected), "{rejection}");
        }
    }

    #[test]
    fn a_delay_is_reported_as_spent_only_if_it_could_fire() {
        let warning_count = |extra_fields: &str| {
            let within_an_hour = r#""target": {"http": {"url": "http://a/"}}, "schedules": [{"delay": "1h"}]"#;
            let body = format!("{{{within_an_hour}{extra_fields}}}");
            spent_delays(&read(body.as_bytes(), NOW).unwrap().spec, NOW).len()
        };
        assert_eq!(warning_count(""), 1);
        let soon = NOW.saturating_add(Millis::from_mins(10));
        assert_eq!(warning_count(&format!(r#", "end_at": "{soon}""#)), 0, "the task ends before the delay");
    }

    #[test]
    fn an_unnamed_task_stays_unnamed_when_read_back() {
        let named = |extra_fields: &str| {
            let body = format!(r#"{{"target": {{"http": {{"url": "http://a/"}}}}, {extra_fields}}}"#);
            read(body.as_bytes(), NOW).unwrap().name
        };
        assert_eq!(named(r#""id": "t7", "name": "t7""#), None);
        assert_eq!(named(r#""id": "t7", "name": "a""#).as_deref(), Some("a"));
        assert_eq!(named(r#""id": "a", "name": "a""#).as_deref(), Some("a"), "not a task id");
        assert!(check_name(&named(r#""name": "t7""#).unwrap()).is_err());
        assert!(check_name(&crate::auth::new_token("a").0).is_err(), "a token is not a valid task name");
    }

    #[test]
    fn webhook_urls_are_normalized() {
        let body = r#"{"target": {"http": {"url": "HTTPS://A.Example:443/B"}}, "callback": {"url": "http://C:80"}}"#;
        let spec = read(body.as_bytes(), NOW).unwrap().spec;
        assert_eq!(spec.receivers().map(|http| http.unwrap().url.as_str()), ["https://a.example/B", "http://c"]);
    }

    #[test]
    fn a_cron_tz_prefix_becomes_the_time_zone() {
        let parse_schedule = |schedule: &str| {
            let body = format!(r#"{{"target": {{"http": {{"url": "http://a/"}}}}, "schedules": [{schedule}]}}"#);
            read(body.as_bytes(), NOW).map(|read| read.spec.schedules)
        };
        let expected = parse_schedule(r#"{"cron": "0 9 * * *", "time_zone": "Europe/Paris"}"#).unwrap();
        assert_eq!(parse_schedule(r#"{"cron": "CRON_TZ=Europe/Paris 0 9 * * *"}"#).unwrap(), expected);
        let both = r#"{"cron": "TZ=Europe/Paris 0 9 * * *", "time_zone": "Asia/Tokyo"}"#;
        assert_eq!(parse_schedule(both).unwrap_err().code, Code::InvalidSchedule, "conflicting time zones");
    }

    #[test]
    fn decided_until_is_read_if_valid() {
        let decided = |extra_fields: &str| {
            let body = format!(r#"{{"target": {{"http": {{"url": "http://a/"}}}}{extra_fields}}}"#);
            read(body.as_bytes(), NOW).unwrap().decided_until
        };
        assert_eq!(decided(r#", "decided_until": "2027-01-15T08:00:00Z""#), Some(NOW));
        assert_eq!((decided(""), decided(r#", "decided_until": 7"#)), (None, None));
    }
}
