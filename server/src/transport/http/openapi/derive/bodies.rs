//! Adds constraints (ranges, lengths, patterns) to the schemas of request bodies, as [`super::parameters`] does for
//! parameters. Most rules that depend on other fields, and all that depend on stored state, are left out.

use campanile_model::api::{
    NAMESPACE_READ_ONLY_FIELDS, QUEUE_READ_ONLY_FIELDS, READ_ONLY_FIELDS, ROLE_READ_ONLY_FIELDS,
};
use campanile_model::{Millis, limits};
use serde_json::{Value, json};

/// Names of tasks and queues.
pub const NAME: &str = "^[A-Za-z0-9][A-Za-z0-9._:/-]*$";
/// Names of tokens, roles and secrets.
pub const ACCESS_NAME: &str = "^[a-z0-9][a-z0-9.-]*$";
/// An RFC 3339 timestamp. It is rounded down to the millisecond.
pub const INSTANT: &str = r"^\d{4}-\d\d-\d\d[Tt ]\d\d:\d\d:[0-5]\d(\.\d+)?([Zz]|[+-]([01]\d|2[0-3]):[0-5]\d)$";
const PRINTABLE: &str = "^[^\\u0000-\\u001f\\u007f-\\u009f]*$";
/// A duration in units from weeks to milliseconds, or in ISO 8601. Only the last number may have a fraction.
const DURATION: &str = "^(([0-9]{1,4}w)?([0-9]{1,5}d)?(([0-9]{1,6}h)?(([0-9]{1,7}m)?(([0-9]{1,9}s)?([0-9]{1,12}ms)?|\
                    [0-9]{1,9}[.][0-9]{1,3}s)|[0-9]{1,7}[.][0-9]{1,3}m)|[0-9]{1,6}[.][0-9]{1,3}h)|\
                    P([0-9]{1,4}W)?([0-9]{1,5}D)?(T([0-9]{1,6}([.][0-9]{1,3})?H|([0-9]{1,6}H)?\
                    ([0-9]{1,7}([.][0-9]{1,3})?M|([0-9]{1,7}M)?[0-9]{1,9}([.][0-9]{1,3})?S)))?)$";
/// Matches a duration that is not zero.
const NON_ZERO: &str = "[1-9]";
/// An absolute path without `..` segments.
const PROGRAM: &str = "^(/([^./\\u0000][^/\\u0000]*|[.][^./\\u0000][^/\\u0000]*|[.][.][^/\\u0000]+|[.])?)+$";
const NO_ZERO_BYTE: &str = "^[^\\u0000]*$";

/// A duration in several units. No pattern can add them up, so only the node checks its bounds.
const SEVERAL_UNITS: &str = "^(PT?)?([0-9.]+([wdhmsWDHMS]|ms)T?){2,}$";

/// Builds a pattern that every duration from `min` to `max` matches. `min` must be zero, or a power of ten milliseconds
/// up to a second.
pub fn duration_pattern(min: Millis, max: Millis) -> String {
    format!("^({})$|{SEVERAL_UNITS}", one_unit_pattern(min, max))
}

/// Builds a pattern without anchors for the durations from `min` to `max` that have one unit.
fn one_unit_pattern(min: Millis, max: Millis) -> String {
    let mut alternatives = vec![format!("0{{0,3}}{}ms", integer_pattern(min.0.max(1).to_string().len(), max.0))];
    if min == Millis(0) {
        alternatives.push("0{1,3}(ms|[wd]|([.]0{1,3})?[hms])|P(0[WD]|T0{1,3}([.]0{1,3})?[HMS])".to_owned());
    }
    for (unit, length) in [("w", 604_800_000), ("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)] {
        let max_count = max.0 / length;
        let iso = unit.to_ascii_uppercase();
        let (prefix, fraction) = if length < Millis::from_days(1).0 { ("PT", "([.][0-9]{1,3})?") } else { ("P", "") };
        for (most, fraction) in [(max_count, &*fraction.replace("[0-9]", "0")), (max_count.saturating_sub(1), fraction)]
        {
            if most > 0 {
                let number = format!("0{{0,3}}{}{fraction}", integer_pattern(1, most));
                alternatives.push(format!("{number}{unit}|{prefix}{number}{iso}"));
            }
        }
        // Fractions below one unit, where the smallest value of that form is at least `min`.
        for (thousandths, part) in [(1, "00[1-9]"), (10, "0[1-9][0-9]?"), (100, "[1-9][0-9]{0,2}")] {
            if !fraction.is_empty() && max_count > 0 && length * thousandths / 1000 >= min.0 {
                alternatives.push(format!("0[.]{part}{unit}|PT0[.]{part}{iso}"));
            }
        }
    }
    alternatives.join("|")
}

/// Builds a pattern for a rate whose period is at most one day.
fn rate_pattern() -> String {
    let [hours, mins, secs, millis] = [24, 1440, 86_400, 86_400_000].map(|max| integer_pattern(1, max));
    let count = integer_pattern(1, u32::MAX.into());
    format!("^0*{count}/(ms|[dhms]|0?(1d|{hours}h|{mins}m|{secs}s|{millis}ms))$")
}

/// Builds a pattern for the integers from 1 to `max` that have at least `min_digits` digits.
fn integer_pattern(min_digits: usize, max: u64) -> String {
    let digits = max.to_string();
    let mut alternatives = vec![digits.clone()];
    for (index, digit) in digits.char_indices() {
        // Numbers that share the digits before `index` with `max`, and have a smaller digit there.
        let min = if index == 0 { '1' } else { '0' };
        let smaller: String = (min..digit).collect();
        if !smaller.is_empty() {
            alternatives.push(format!("{}[{smaller}][0-9]{{{}}}", &digits[..index], digits.len() - index - 1));
        }
    }
    if digits.len() > min_digits {
        alternatives.push(format!("[1-9][0-9]{{{},{}}}", min_digits - 1, digits.len() - 2));
    }
    format!("({})", alternatives.join("|"))
}

/// A character of a URL's path or query, or a placeholder.
const URL_TEXT: &str = r"[!#-;=?-Z\[\]_a-z~]|\{\{[^{}]+\}\}";

/// Builds a pattern for a host followed by the `port` pattern, as in a peer address or a webhook URL.
fn host_and_port(port: &str) -> String {
    let label = "[A-Za-z0-9_-]*[A-Za-z_-][A-Za-z0-9_-]*";
    let byte = "(25[0-5]|2[0-4][0-9]|1[0-9]{2}|[1-9]?[0-9])";
    format!("(([A-Za-z0-9_-]+[.])*{label}[.]?|({byte}[.]){{3}}{byte}|\\[[0-9A-Fa-f:.]+\\]){port}")
}

const PORT: &str = ":0*([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])";

/// Lists the constraints as (schema, field, JSON Schema keywords). A field that starts with a slash is a JSON pointer
/// into the schema. An empty field means the schema itself.
fn constraints() -> Vec<(&'static str, &'static str, Value)> {
    let at_least = |min: i64| json!({ "minimum": min });
    let between = |min: i64, max: u64| json!({"minimum": min, "maximum": max});
    let text = |max: usize, pattern: &str| json!({"minLength": 1, "maxLength": max, "pattern": pattern});
    let matching = |pattern: &str| json!({ "pattern": pattern });
    let task = text(limits::NAME_BYTES, NAME);
    let queue = text(limits::QUEUE_BYTES, NAME);
    let key = text(limits::KEY_BYTES, PRINTABLE);
    let worker = text(limits::WORKER_BYTES, PRINTABLE);
    let queues = {
        let mut name = queue.clone();
        name["type"] = json!("string");
        json!({"minItems": 1, "maxItems": limits::CLAIM_QUEUES, "items": name})
    };
    // A string, or a reference to a secret.
    let string_or_secret = |types: &[&str]| {
        let name = json!({"type": "string", "minLength": 1});
        json!({"type": types, "properties": {"secret": name}, "required": ["secret"], "additionalProperties": false})
    };
    let texts = json!({ "additionalProperties": string_or_secret(&["string", "object"]) });
    let mut variables = texts.clone();
    variables["propertyNames"] =
        json!({"type": "string", "pattern": "^[^=\\u0000]+$", "not": {"pattern": "^CAMPANILE_"}});
    let codes = json!({"items": {"type": "integer", "minimum": 0, "maximum": 255}});
    let label = json!({"type": "string", "minLength": 1, "maxLength": limits::LABEL_BYTES, "pattern": "^[^=]*$"});
    let labels = json!({
        "propertyNames": label, "additionalProperties": {"type": "string", "maxLength": limits::LABEL_BYTES},
    });
    let max_labels = json!({ "maxProperties": limits::LABELS });
    let networks = json!({"maxItems": limits::NETWORKS, "items": {"type": "string", "examples": ["10.0.0.0/8"]}});
    let proxy = format!(
        "^[Hh][Tt][Tt][Pp]://([A-Za-z0-9._~%-]+(:[{{]{{2}} *secrets[.][a-z0-9][a-z0-9.-]* *[}}]{{2}})?@)?{}/?$",
        host_and_port(&format!("({PORT})?"))
    );
    let duration_between = |min: Millis, max: Millis| matching(&duration_pattern(min, max));
    let with_example = |mut keywords: Value, example: &str| {
        keywords["examples"] = json!([example]);
        keywords
    };
    let lease = duration_between(limits::LEASE_MIN, limits::LEASE_MAX);
    // With `shell`, `argv` is a command line and need not start with a path.
    let program = json!({
        "if": {"properties": {"shell": {"enum": [true]}}, "required": ["shell"]},
        "else": {"properties": {"argv": {"prefixItems": [{"type": "string", "pattern": PROGRAM}]}}},
        "examples": [{"argv": ["/usr/bin/true"]}],
    });
    // Webhooks have a lower maximum timeout than other targets.
    let task_rules = json!({
        "if": {"properties": {"target": {"required": ["http"]}}, "required": ["target"]},
        "then": {"properties": {"timeout": duration_between(Millis(1), limits::TIMEOUT_MAX)}},
        "examples": [{
            "schedules": [{"cron": "0 9 * * 1-5", "time_zone": "Europe/Berlin"}],
            "target": {"http": {"url": "https://example.com/hook"}}, "payload": {"a": 1}, "labels": {"team": "night"},
        }],
    });
    let url = format!("^[Hh][Tt][Tt][Pp][Ss]?://{}([/?#]({URL_TEXT})*)?$", host_and_port(&format!("({PORT})?")));
    vec![
        ("Timestamp", "", matching(INSTANT)),
        ("Millis", "", json!({"minLength": 2, "pattern": DURATION})),
        ("Rate", "", matching(&rate_pattern())),
        ("RetryAsked", "", matching(&format!("{DURATION}|^(auto|never|timed_out)$"))),
        ("Target", "", json!({ "maxProperties": 1 })),
        ("Ratio", "", at_least(0)),
        ("NodeId", "", at_least(0)),
        ("Token", "", at_least(0)),
        ("RunId", "", matching("^r(0|[1-9][0-9]{0,18})$")),
        ("TaskId", "", matching("^t(0|[1-9][0-9]{0,18})$")),
        ("BTreeMap", "", labels.clone()),
        ("Schedule", "/oneOf/1/properties/delay", duration_between(Millis(0), Millis::from_days(36_500))),
        ("Schedule", "/oneOf/2/properties/every", duration_between(limits::EVERY_MIN, Millis::from_days(36_500))),
        ("TaskSpec", "", task_rules),
        ("TaskSpec", "labels", labels),
        ("TaskSpec", "labels", max_labels.clone()),
        ("TaskSpec", "start_at", json!({ "examples": ["2026-12-01T09:00:00Z"] })),
        ("TaskSpec", "end_at", json!({ "examples": ["2099-01-01T00:00:00Z"] })),
        ("TaskSpec", "jitter", with_example(duration_between(Millis(0), Millis::from_days(1)), "5m")),
        ("TaskSpec", "schedules", json!({ "maxItems": limits::SCHEDULES })),
        ("TaskSpec", "priority", between(-100, 100)),
        ("TaskSpec", "timeout", with_example(duration_between(Millis(1), limits::WORK_TIMEOUT_MAX), "30s")),
        ("TaskSpec", "deadline", with_example(duration_between(Millis(1), Millis::from_days(365)), "2h")),
        ("TaskSpec", "start_by", with_example(duration_between(Millis(1), Millis::from_days(365)), "10m")),
        ("TaskSpec", "remaining", at_least(1)),
        ("TaskSpec", "keep_versions", between(1, limits::VERSIONS_MAX.into())),
        ("CalendarSpec", "", json!({"examples": [{"weekdays": ["mon-fri"], "except_dates": ["12-25"]}]})),
        ("CalendarSpec", "hours", json!({ "maxItems": limits::CALENDAR_HOURS })),
        ("TaskSpec", "pause_on_failure", at_least(1)),
        ("TaskSpec", "shards", between(1, limits::SHARDS.into())),
        ("TaskSpec", "success_ratio", between(0, 1)),
        ("TaskSpec", "on_success", task.clone()),
        ("TaskSpec", "on_failure", task.clone()),
        ("TaskSpec", "on_end", task),
        ("Concurrency", "key", key.clone()),
        ("Concurrency", "limit", at_least(1)),
        ("TaskSpec", "description", json!({"maxLength": limits::DESCRIPTION_BYTES})),
        ("TriggerRequest", "delay", duration_between(Millis(0), limits::JOB_DELAY_MAX)),
        ("TriggerRequest", "priority", json!({"minimum": -100, "maximum": 100})),
        ("TriggerRequest", "labels", max_labels.clone()),
        ("TriggerRequest", "key", json!({"pattern": "^[ -~]+$", "maxLength": limits::IDEMPOTENCY_KEY_BYTES})),
        ("RescheduleRequest", "delay", duration_between(Millis(0), limits::JOB_DELAY_MAX)),
        ("RunSelection", "max", json!({"minimum": 1, "maximum": limits::PAGE_ITEMS})),
        ("ClaimRequest", "handlers", json!({"pattern": "^[A-Za-z0-9]+$", "maxLength": limits::HANDLERS_BYTES})),
        ("Breaker", "after", between(1, limits::BREAKER_FAILURES.into())),
        ("Breaker", "probe", duration_between(limits::PROBE_MIN, limits::PROBE_MAX)),
        ("Breaker", "key", key.clone()),
        ("RateLimit", "key", key.clone()),
        ("Dedup", "key", key),
        ("Dedup", "ttl", duration_between(Millis(1), limits::DEDUP_TTL_MAX)),
        ("CatchUp", "grace", duration_between(limits::GRACE_MIN, Millis::from_days(1))),
        ("CatchUp", "window", duration_between(Millis(0), Millis::from_days(366))),
        ("Retry", "initial", duration_between(Millis(0), Millis::from_days(1))),
        ("Retry", "max", duration_between(Millis(0), Millis::from_days(7))),
        ("Retry", "max_attempts", between(1, limits::MAX_ATTEMPTS.into())),
        ("Retry", "factor", between(1, 100)),
        ("Retry", "jitter", between(0, 1)),
        ("Retention", "runs", between(0, limits::LEDGER_LINES.into())),
        ("HttpTarget", "url", json!({"maxLength": limits::URL_BYTES, "pattern": url})),
        ("ClientCredentials", "client_secret", string_or_secret(&["string", "object"])),
        ("ClientCredentials", "client_secret", json!({"title": "ClientSecret"})),
        ("AlertReceiver", "headers", texts.clone()),
        ("HttpTarget", "headers", texts),
        ("HttpTarget", "signing_secret", string_or_secret(&["string", "object", "null"])),
        ("BrokerSpec", "password", string_or_secret(&["string", "object", "null"])),
        ("BrokerSpec", "token", string_or_secret(&["string", "object", "null"])),
        // Generators name the object after its title, and `password` has the default title.
        ("BrokerSpec", "token", json!({"title": "TokenSecret"})),
        ("BrokerTls", "key", string_or_secret(&["string", "object", "null"])),
        ("TaskSpec", "triggers", json!({ "maxItems": limits::TRIGGERS })),
        ("ExecTarget", "env", variables),
        ("QueueTarget", "name", queue.clone()),
        ("HandlerTarget", "name", queue.clone()),
        ("ExecTarget", "", program),
        ("ExecTarget", "argv", json!({"minItems": 1, "items": {"type": "string", "pattern": NO_ZERO_BYTE}})),
        ("ExecTarget", "labels", max_labels.clone()),
        ("QueueTarget", "labels", max_labels.clone()),
        ("HandlerTarget", "labels", max_labels.clone()),
        ("ExecTarget", "success", codes.clone()),
        ("ExecTarget", "retry", codes),
        ("ExecTarget", "cwd", matching("^/")),
        ("ExecTarget", "user", json!({ "minLength": 1 })),
        ("ExecTarget", "umask", matching("^[0-7]{1,4}$")),
        ("ExecLimits", "memory_mib", at_least(1)),
        ("ExecLimits", "files", at_least(1)),
        ("ExecLimits", "processes", at_least(1)),
        ("ClaimRequest", "worker", worker.clone()),
        ("ClaimRequest", "wait", duration_between(Millis(0), limits::CLAIM_WAIT)),
        ("ClaimRequest", "lease", lease.clone()),
        ("ClaimRequest", "labels", max_labels),
        ("ClaimRequest", "claim_id", json!({ "maxLength": limits::WORKER_BYTES })),
        ("ClaimRequest", "queues", queues.clone()),
        ("ClaimRequest", "max", between(0, limits::CLAIM_RUNS.into())),
        ("ClaimRequest", "ahead", between(0, limits::CLAIM_RUNS.into())),
        ("ClaimRequest", "capacity", at_least(1)),
        ("BeatRequest", "worker", worker.clone()),
        ("BeatRequest", "runs", json!({ "maxItems": limits::BEAT_RUNS })),
        ("BeatRun", "progress", between(0, 1)),
        ("CompleteRun", "progress", between(0, 1)),
        ("AppendLogsRequest", "worker", worker.clone()),
        ("AppendLogsRequest", "runs", json!({ "maxItems": limits::CLAIM_RUNS })),
        ("CompleteRequest", "worker", worker),
        ("CompleteRequest", "runs", json!({ "maxItems": limits::CLAIM_RUNS })),
        ("DeadRequest", "max", between(1, 1000)),
        ("PriorityRequest", "priority", between(-100, 100)),
        ("QueueSettings", "concurrency", at_least(1)),
        ("QueueSettings", "lost_after", lease.clone()),
        ("QueueSettings", "weak_after", lease),
        ("QueueSettings", "retention", duration_between(limits::DEAD_KEPT_MIN, limits::DEAD_KEPT_MAX)),
        ("NetworkRules", "allow", networks.clone()),
        ("NetworkRules", "deny", networks),
        ("NetworkRules", "proxy", matching(&proxy)),
        ("PutSecret", "value", json!({"minLength": 1, "maxLength": limits::SECRET_BYTES})),
        ("CreateToken", "name", text(limits::ACCESS_NAME_BYTES, ACCESS_NAME)),
        ("CreateToken", "grants", json!({"minItems": 1, "maxItems": limits::GRANTS})),
        ("CreateToken", "expires_in", matching(NON_ZERO)),
        ("Grant", "queues", queues),
        ("AddNode", "id", at_least(1)),
        ("AddNode", "peer", matching(&format!("^{}$", host_and_port(PORT)))),
    ]
}

/// Adds the constraints to the document's schemas.
pub fn add_constraints(schemas: &mut Value) {
    for (schema, field, extra) in constraints() {
        if let Some(keywords) = schemas.pointer_mut(&schema_pointer(schema, field)).and_then(Value::as_object_mut) {
            keywords.extend(extra.as_object().cloned().unwrap_or_default());
        }
    }
}

/// The request bodies that accept the result of a `GET` unchanged, with the read-only fields that they ignore.
const ROUND_TRIP_BODIES: [(&str, &[&str]); 9] = [
    ("AlertSpec", campanile_model::api::ALERT_READ_ONLY_FIELDS),
    ("CalendarSpec", campanile_model::api::CALENDAR_READ_ONLY_FIELDS),
    ("HookSpec", campanile_model::api::HOOK_READ_ONLY_FIELDS),
    ("BrokerSpec", &["name"]),
    ("SourceSpec", campanile_model::api::SOURCE_READ_ONLY_FIELDS),
    ("TaskSpec", &READ_ONLY_FIELDS),
    ("QueueSettings", &QUEUE_READ_ONLY_FIELDS),
    ("PutNamespace", &NAMESPACE_READ_ONLY_FIELDS),
    ("PutRole", &ROLE_READ_ONLY_FIELDS),
];

/// Adds a `…SentBack` schema for each of those bodies, which allows any value in the read-only fields. Also adds
/// `PurgeRequest`.
pub fn add_request_schemas(schemas: &mut Value) {
    for (name, fields) in ROUND_TRIP_BODIES {
        let mut schema = schemas[name].clone();
        for field in fields {
            schema["properties"][*field] = json!({"description": "Read-only: ignored in requests"});
        }
        if name == "TaskSpec" {
            // These two are not ignored: they set a new task's name and initial state.
            let name = json!({"type": "string", "minLength": 1});
            let state = ["active", "paused", "finished"];
            schema["properties"]["name"] = name;
            schema["properties"]["state"] = json!({ "enum": state });
        }
        schemas[format!("{name}SentBack")] = schema;
    }
    schemas["CompleteRun"]["properties"]["delay"] = schemas["CompleteRun"]["properties"]["retry"].clone();
    // Only a replay takes a payload.
    let mut purge = schemas["DeadRequest"].clone();
    if let Some(fields) = purge["properties"].as_object_mut() {
        fields.remove("payload");
    }
    schemas["PurgeRequest"] = purge;
}

/// Points an operation's body reference at the schema that [`add_request_schemas`] added for it, if any.
pub fn use_request_schema(operation: &str, reference: &mut Value) {
    let name = reference.as_str().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    if operation == "purge_dead" {
        *reference = json!("#/components/schemas/PurgeRequest");
    } else if ROUND_TRIP_BODIES.iter().any(|(body, _)| *body == name) {
        *reference = json!(format!("#/components/schemas/{name}SentBack"));
    }
}

fn schema_pointer(schema: &str, field: &str) -> String {
    match field {
        "" => format!("/{schema}"),
        _ if field.starts_with('/') => format!("/{schema}{field}"),
        _ => format!("/{schema}/properties/{field}"),
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::Rate;
    use proptest::strategy::{Strategy, ValueTree};
    use proptest::test_runner::TestRunner;
    use regex::Regex;

    use super::*;
    use crate::definition::check_url;

    const BOUNDS: [(Millis, Millis); 6] = [
        (Millis(0), limits::CLAIM_WAIT),
        (Millis(0), Millis::from_days(1)),
        (Millis(1), limits::TIMEOUT_MAX),
        (limits::LEASE_MIN, limits::LEASE_MAX),
        (limits::EVERY_MIN, Millis::from_days(36_500)),
        (limits::DEAD_KEPT_MIN, limits::DEAD_KEPT_MAX),
    ];

    fn is_match(text: &str, pattern: &str) -> bool {
        Regex::new(pattern).unwrap().is_match(text)
    }

    #[test]
    fn a_duration_in_one_unit_matches_only_within_its_bounds() {
        let mut runner = TestRunner::deterministic();
        for (min, max) in BOUNDS {
            let texts = proptest::string::string_regex(&one_unit_pattern(min, max)).unwrap();
            for _ in 0..500 {
                let text = texts.new_tree(&mut runner).unwrap().current();
                let span: Millis = text.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
                assert!((min..=max).contains(&span), "{text} is not between {min} and {max}");
            }
        }
    }

    #[test]
    fn patterns_agree_with_the_parsers() {
        for text in [
            "PT1H30M",
            "PT1M30S",
            "PT0.5S",
            "P1DT12H",
            "P1W2DT3H",
            "PT1.5H",
            "PT90M",
            "0.100s",
            "0.5h",
            "05m",
            "1h05m",
            "1m30.5s",
            "1d1.5h",
            "2h3s4ms",
            "0m",
            "PT0S",
            "1h90m",
            "0h0m5s",
            "P0DT00H05M00S",
            "24.0h",
            "0.000s",
            "007s",
        ] {
            let span: Millis = text.parse().unwrap();
            assert!(is_match(text, DURATION), "{text}");
            for (min, max) in BOUNDS.into_iter().filter(|(min, max)| (*min..=*max).contains(&span)) {
                assert!(is_match(text, &duration_pattern(min, max)), "{text} is between {min} and {max}");
            }
        }
        for text in ["01/s", "4294967295/d", "5/015m", "1/24h", "3/100ms"] {
            assert!(text.parse::<Rate>().is_ok() && is_match(text, &rate_pattern()), "{text}");
        }
        let document = super::super::derive_document().unwrap();
        let url = document["components"]["schemas"]["HttpTarget"]["properties"]["url"]["pattern"].as_str().unwrap();
        for text in ["http://127.0.0.1:20150/[x]", "HTTPS://a.example:00080?a[]=1#[x]", "http://[::1]/a;b='c'"] {
            assert!(check_url(text).is_ok() && is_match(text, url), "{text}");
        }
        for text in ["http://127.0.0.01/", "http://a.example/{x}"] {
            assert!(check_url(text).is_err() && !is_match(text, url), "{text}");
        }
    }

    #[test]
    fn every_constraint_applies_to_an_existing_schema() {
        let document = super::super::derive_document().unwrap();
        let schemas = &document["components"]["schemas"];
        for (schema, field, extra) in constraints() {
            let keywords =
                schemas.pointer(&schema_pointer(schema, field)).unwrap_or_else(|| panic!("{schema} has no {field}"));
            for (keyword, value) in extra.as_object().unwrap() {
                assert_eq!(&keywords[keyword], value, "{schema}.{field}");
            }
        }
        assert_eq!(
            schemas["TaskView"]["properties"]["priority"]["maximum"], 100,
            "response schemas have the constraints too"
        );
    }

    #[test]
    fn schemas_offer_no_field_that_is_always_rejected() {
        let document = super::super::derive_document().unwrap();
        let purge = &document["paths"]["/v1/namespaces/{ns}/queues/{name}/dead/purge"]["post"]["requestBody"];
        assert_eq!(purge["content"]["application/json"]["schema"]["$ref"], "#/components/schemas/PurgeRequest");
        let schemas = &document["components"]["schemas"];
        assert!(schemas["PurgeRequest"]["properties"]["max"].is_object());
        assert!(schemas["PurgeRequest"]["properties"]["payload"].is_null());
        let kinds = schemas["Schedule"]["oneOf"].as_array().unwrap();
        assert!(kinds.iter().all(|kind| kind["additionalProperties"] == false), "{kinds:?}");
    }
}
