//! Generates task definitions that cover every field and variant, and small updates to earlier definitions.
//!
//! Definitions are built as JSON, field by field, as a client would write them. An omitted field has its default.

use campanile_model::{Millis, TaskSpec, Timestamp};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::{Map, Value, json};

use crate::scenario::TimeScale;
use crate::scenario::receiver_paths::{OTHER_HOST_REDIRECT, SAME_HOST_REDIRECT};

/// The time scale and the workload's start time, which generated definitions depend on.
#[derive(Clone, Copy)]
pub struct TimeContext {
    pub time_scale: TimeScale,
    pub start: Timestamp,
}

impl TimeContext {
    fn after(self, seconds: u64) -> String {
        self.start.saturating_add(Millis::from_secs(seconds)).to_string()
    }
}

/// The fields of a definition, in the order in which they are generated.
const FIELDS: [&str; 18] = [
    "schedules",
    "target",
    "payload",
    "labels",
    "priority",
    "timeout",
    "deadline",
    "overlap",
    "catch_up",
    "retry",
    "delivery",
    "jitter",
    "start_at",
    "end_at",
    "remaining",
    "pause_on_failure",
    "retention",
    "on_finish",
];

/// Time zones with a daylight-saving change at one of the scenario start times, and some with no change or an offset
/// that is not a whole hour.
const ZONES: [&str; 7] = [
    "Europe/Berlin",
    "Europe/Berlin",
    "America/New_York",
    "Australia/Lord_Howe",
    "Asia/Kolkata",
    "Pacific/Chatham",
    "UTC",
];

/// A header whose value the API redacts.
pub const HIDDEN_HEADER: &str = "X-Api-Key";

/// Signing secrets for tasks.
pub const SECRETS: [&str; 3] = [
    "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
    "whsec_QUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUFBQUE=",
    "whsec_c2ltdWxhdGVkIHJlY2VpdmVycyBrbm93IHRoaXM=",
];

/// Generates a valid definition.
pub fn spec(rng: &mut SmallRng, timing: TimeContext) -> TaskSpec {
    let mut fields = Map::new();
    for name in FIELDS {
        regenerate_field(&mut fields, name, rng, timing);
    }
    parse_spec(fields)
}

/// Returns `before` with one field regenerated. About half of the changes do not affect when the task is due.
pub fn mutated_spec(before: &TaskSpec, rng: &mut SmallRng, timing: TimeContext) -> TaskSpec {
    let Ok(Value::Object(mut fields)) = serde_json::to_value(before) else { return before.clone() };
    let name = match rng.random_range(0..10) {
        0..3 => "labels",
        3 => "payload",
        4 => "jitter",
        _ => FIELDS[rng.random_range(0..FIELDS.len())],
    };
    regenerate_field(&mut fields, name, rng, timing);
    parse_spec(fields)
}

/// Generates a definition that must be rejected.
pub fn invalid_spec(rng: &mut SmallRng, timing: TimeContext) -> TaskSpec {
    let mut spec = spec(rng, timing);
    match rng.random_range(0..6) {
        0 => spec.timeout = Millis(0),
        1 => spec.remaining = Some(0),
        2 => spec.priority = 101,
        3 => spec.retry.max_attempts = 0,
        4 => {
            spec.start_at = Some(timing.start);
            spec.end_at = Some(timing.start);
        }
        _ => spec.schedules = vec![campanile_model::Schedule::Every(Millis(1))],
    }
    spec
}

fn regenerate_field(fields: &mut Map<String, Value>, name: &str, rng: &mut SmallRng, timing: TimeContext) {
    match field(name, rng, timing) {
        Some(value) => fields.insert(name.to_owned(), value),
        None => fields.remove(name),
    };
    // Only the default number of attempts is accepted with `at_most_once`, and it must have no effect.
    if fields.get("delivery").is_some_and(|delivery| delivery == "at_most_once")
        && let Some(retry) = fields.get_mut("retry").and_then(Value::as_object_mut)
    {
        retry.remove("max_attempts");
    }
    // The two are generated independently, so the end may not be after the start.
    if let (Some(start), Some(end)) = (instant(fields, "start_at"), instant(fields, "end_at"))
        && end <= start
    {
        fields.remove(if name == "start_at" { "end_at" } else { "start_at" });
    }
}

fn instant(fields: &Map<String, Value>, name: &str) -> Option<Timestamp> {
    fields.get(name)?.as_str()?.parse().ok()
}

pub(super) fn parse_spec(fields: Map<String, Value>) -> TaskSpec {
    serde_json::from_value(Value::Object(fields)).expect("generated definitions are well formed")
}

fn millis(rng: &mut SmallRng, range: std::ops::Range<u64>) -> Value {
    json!(format!("{}ms", rng.random_range(range)))
}

fn one_of(rng: &mut SmallRng, words: &[&str]) -> Value {
    json!(words[rng.random_range(0..words.len())])
}

/// Generates a value for a field; `None` leaves it at its default.
fn field(name: &str, rng: &mut SmallRng, timing: TimeContext) -> Option<Value> {
    let mut chance = |share: f64| rng.random_bool(share);
    Some(match name {
        "schedules" if chance(0.03) => json!([]),
        "schedules" => {
            let count = if chance(0.8) { 1 } else { 2 };
            (0..count).map(|_| schedule(rng, timing)).collect()
        }
        "target" => json!({"http": http(rng)}),
        "payload" => payload(rng)?,
        "labels" if chance(0.6) => json!({"rev": format!("{}", rng.random_range(0..1000)), "team": "night"}),
        "priority" if chance(0.15) => json!(rng.random_range(-100..=100)),
        "timeout" if chance(0.97) => millis(rng, 800..4000),
        "deadline" if chance(0.12) => millis(rng, 500..12_000),
        "overlap" => one_of(rng, &["allow", "allow", "allow", "skip", "buffer_one", "buffer_all", "cancel_other"]),
        // Shorter than a typical time without a leader.
        "catch_up" if chance(0.4) => json!({
            "grace": millis(rng, 1000..1500),
            "window": format!("{}s", rng.random_range(2..5)),
            "policy": one_of(rng, &["fire_once", "fire_all"]),
        }),
        "catch_up" if chance(0.9) => json!({
            "grace": millis(rng, 1000..10_000),
            "window": format!("{}s", rng.random_range(3..90)),
            "policy": one_of(rng, &["fire_once", "fire_all", "skip"]),
        }),
        "retry" if chance(0.9) => retry(rng),
        "delivery" if chance(0.1) => json!("at_most_once"),
        "jitter" => match rng.random_range(0..20) {
            0..2 => millis(rng, 1..900),
            // Longer than most periods, so that several occurrences are delayed at once.
            2..4 => millis(rng, 1000..15_000),
            _ => return None,
        },
        "start_at" if chance(0.1) => json!(timing.after(rng.random_range(0..40))),
        "end_at" if chance(0.1) => json!(timing.after(rng.random_range(10..65))),
        "remaining" if chance(0.15) => json!(rng.random_range(1..8)),
        "pause_on_failure" if chance(0.12) => json!(rng.random_range(1..4)),
        "retention" if chance(0.15) => {
            json!({"runs": rng.random_range(0..8), "age": millis(rng, 0..20_000)})
        }
        "on_finish" if chance(0.15) => json!("delete"),
        _ => return None,
    })
}

fn schedule(rng: &mut SmallRng, timing: TimeContext) -> Value {
    let slow = if timing.time_scale == TimeScale::Coarse { 3600 } else { 1 };
    match rng.random_range(0..11) {
        0 => json!({"delay": format!("{}ms", rng.random_range(0..8000) * slow)}),
        1 => json!({"at": timing.after(rng.random_range(0..60))}),
        2..5 => json!({"every": format!("{}ms", rng.random_range(700..6000) * slow)}),
        5 => {
            let first = timing.after(rng.random_range(0..50));
            let period = rng.random_range(1..5);
            match rng.random_range(0..4) {
                0 => json!({"repeat": format!("R/{first}/PT{period}S")}),
                1 => json!({"repeat": format!("R{}/{first}/P{period}D", rng.random_range(1..3))}),
                _ => json!({"repeat": format!("R{}/{first}/PT{period}S", rng.random_range(1..6))}),
            }
        }
        6..8 => {
            let expression = dst_expression(rng);
            cron(rng, &expression)
        }
        8 => {
            let first = rng.random_range(0..9);
            let step = rng.random_range(1..6);
            cron(rng, &format!("{first}-59/{step} * * * * *"))
        }
        9 if rng.random_bool(0.3) => cron(rng, "*/4 * * * * * 2026-2030"),
        9 if rng.random_bool(0.3) => json!({"cron": "* * * * *"}),
        9 if rng.random_bool(0.3) => {
            // A range that wraps, a step wider than its field, and days counted from the end of the month.
            let odd = ["50-10/4 * * * * *", "*/7 * 20-4 */2 * *", "*/90 * * L-3,1-31 * fri-thu"];
            let expression = odd[rng.random_range(0..odd.len())];
            cron(rng, expression)
        }
        _ => json!({"cron": format!("*/{} * * * * *", rng.random_range(1..8))}),
    }
}

/// Generates a cron expression, with fixed or wildcard minutes, for the hours that a daylight-saving change skips or
/// repeats.
fn dst_expression(rng: &mut SmallRng) -> String {
    let first = rng.random_range(0..30);
    match rng.random_range(0..3) {
        0 => format!("{first},{} 0 2 * * *", first + 29),
        1 => format!("{first},{} 0,1,30,59 1,2 * * *", first + 29),
        _ => format!("{first},{} * 1-3 * * *", first + 29),
    }
}

fn cron(rng: &mut SmallRng, expression: &str) -> Value {
    let zone = ZONES[rng.random_range(0..ZONES.len())];
    let mut cron = json!({"cron": expression, "time_zone": zone});
    if rng.random_bool(0.6) {
        cron["dst"] = one_of(rng, &["vixie", "skip", "twice"]);
    }
    cron
}

/// Webhook paths. The `moods/` paths select a receiver behaviour; see [`crate::workload::receiver`].
const PATHS: [&str; 10] = [
    "hook",
    "hook",
    "hook",
    "hook",
    "hook?by=night",
    "moods/flaky",
    "moods/busy",
    "moods/slow",
    "moods/failing",
    "moods/gone",
];

fn http(rng: &mut SmallRng) -> Value {
    let path = PATHS[rng.random_range(0..PATHS.len())];
    let mut http = json!({"url": format!("http://receiver/{path}")});
    if rng.random_bool(0.1) {
        // The receiver redirects to another path, or to another host, which must not see the header.
        let (prefix, headers) = if path.starts_with("moods") {
            (OTHER_HOST_REDIRECT, json!({HIDDEN_HEADER: "n1ght"}))
        } else {
            (SAME_HOST_REDIRECT, json!({}))
        };
        http = json!({"url": format!("http://receiver{prefix}/hook"), "follow_redirects": true, "headers": headers});
    }
    if rng.random_bool(0.2) {
        http["method"] = one_of(rng, &["POST", "GET", "PUT", "PATCH", "DELETE"]);
    }
    if rng.random_bool(0.2) {
        http["headers"] =
            json!({"x-of": "night", "X-Rev": format!("{}", rng.random_range(0..100)), HIDDEN_HEADER: "n1ght"});
    }
    if rng.random_bool(0.2) {
        http["signing_secret"] = one_of(rng, &SECRETS);
    }
    http
}

fn payload(rng: &mut SmallRng) -> Option<Value> {
    Some(match rng.random_range(0..20) {
        0..3 => return None,
        3 => json!("a string"),
        4 if rng.random_bool(0.2) => json!({"large": "x".repeat(rng.random_range(1000..20_000))}),
        _ => json!({"n": rng.random_range(0..1000)}),
    })
}

fn retry(rng: &mut SmallRng) -> Value {
    if rng.random_bool(0.6) {
        let attempts = rng.random_range(1..5);
        return json!({"max_attempts": attempts, "initial": "300ms", "factor": 2, "max": "3s", "jitter": 0.2});
    }
    let factor = [1.0, 1.5, 3.0][rng.random_range(0..3)];
    let jitter = [0.0, 0.5, 1.0][rng.random_range(0..3)];
    json!({
        "max_attempts": rng.random_range(1..8),
        "initial": millis(rng, 0..1500),
        "factor": factor,
        "max": millis(rng, 200..5000),
        "jitter": jitter,
    })
}
