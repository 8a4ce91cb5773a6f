//! The tasks of the recovery workload. Each step names the pieces of work that it does, and returns the first.

use campanile_model::TaskSpec;
use serde_json::{Value, json};

use crate::workload::generate::QUEUE;

/// The workflows that the client starts. The second has a deadline and `fail_fast`.
pub const ORDERS: [&str; 2] = ["order", "hurried"];

/// Returns the pieces of an order with these seats: those that have an undo, and the others.
pub fn pieces(seats: &[u32]) -> (Vec<String>, Vec<String>) {
    let of = |whole: &[&str], each: &[&str]| {
        let for_seats = each.iter().flat_map(|name| seats.iter().map(move |seat| format!("{name}-{seat}")));
        whole.iter().map(ToString::to_string).chain(for_seats).collect()
    };
    (of(&["lock", "charge"], &["book", "meal", "wrap"]), of(&["note"], &["label"]))
}

/// Returns a step that does the pieces that the expression lists.
fn work(pieces: &str) -> Value {
    json!({"target": {"queue": {"name": QUEUE}}, "with": {"order": "payload.order", "pieces": pieces}})
}

fn with(mut value: Value, fields: &Value) -> Value {
    fields.as_object().into_iter().flatten().for_each(|(field, other)| value[field] = other.clone());
    value
}

pub fn all() -> Vec<(&'static str, TaskSpec)> {
    let (retry, limit) = (json!({"max_attempts": 2, "initial": "50ms"}), json!({"key": "shop", "limit": 1}));
    let seats = json!({"items": "payload.seats", "parallel": 2});
    let steps = json!({
        "lock": with(work("['lock']"), &json!({"undo": work("[steps.lock.output]")})),
        "note": with(work("['note']"), &json!({"needs": ["lock"], "concurrency": limit})),
        "book": with(work("['book-' + string(item)]"), &json!({"needs": ["lock"], "for_each": seats, "undo": work("steps.book.output")})),
        "meal": with(work("['meal-' + string(item)]"), &json!({"for_each": seats, "undo": with(work("[output]"), &json!({"per_item": true}))})),
        "pack": {"needs": ["note"], "for_each": seats, "task": "parcel", "with": {"order": "payload.order", "seat": "item"}, "retry": retry},
        "charge": {"needs": ["book"], "task": "charge", "with": work("['charge']")["with"], "undo": work("['charge']")},
        "poll": with(work("[]"), &json!({"repeat": {"until": "output == 'ready'", "every": "100ms", "max": 5}})),
        "wait": {"sleep_until": "timestamp(run.scheduled_at) + duration('400ms')"},
        "call": {"event": {"type": "never"}},
        "ask": with(work("[]"), &json!({"needs": ["poll", "wait", "call"], "join": "first", "for_each": {"items": [1, 2], "max_failures": 1}})),
        "mail": with(work("[]"), &json!({"needs": ["pack", "charge", "meal", "ask"]})),
    });
    let order = json!({"steps": steps, "finally": {"report": with(work("[]"), &json!({"optional": true}))}, "defaults": {"retry": retry}});
    let hurried = with(order.clone(), &json!({"fail_fast": true, "cleanup_timeout": "3s"}));
    let parcel = json!({"defaults": {"retry": retry}, "steps": {
        "wrap": with(work("['wrap-' + string(payload.seat)]"), &json!({"undo": work("[steps.wrap.output]")})),
        "label": with(work("['label-' + string(payload.seat)]"), &json!({"needs": ["wrap"]})),
    }});
    // With a small bound on keys, a step waits until one expires.
    let dedup = json!({"key": "{{ payload.order }}", "ttl": "30s"});
    let specs = [
        ("charge", json!({"target": {"queue": {"name": QUEUE}}, "retry": retry, "dedup": dedup, "concurrency": limit})),
        ("parcel", json!({"target": {"workflow": parcel}, "retention": {"runs": 1, "age": "0s"}})),
        ("order", json!({"target": {"workflow": order}, "concurrency": limit})),
        ("hurried", json!({"target": {"workflow": hurried}, "deadline": "1500ms"})),
    ];
    specs.map(|(name, spec)| (name, serde_json::from_str(&spec.to_string()).expect("the definition is valid"))).into()
}
