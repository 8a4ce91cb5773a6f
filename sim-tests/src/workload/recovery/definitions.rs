//! The tasks of the recovery workload. Each step names the pieces of work that it does, and returns the first.

use campanile_model::{Json, TaskSpec};
use serde_json::{Value, json};

use crate::workload::generate::QUEUE;

/// The workflows that the client starts. The second has a deadline and `fail_fast`.
pub const ORDERS: [&str; 2] = ["order", "hurried"];

/// A short workflow with an approval, an amount, a fan-out and a fallback.
pub const BILLED: &str = "billed";
pub const APPROVAL: &str = "approve";
pub const FAN_OUT: &str = "stock";
pub const CARD: &str = "card";
pub const FALLBACK: &str = "invoice";
/// A task that is `at_most_once`, because its receiver ignores ids.
pub const TEXT: &str = "text";
/// The tasks that also get jobs of their own.
pub const JOBS: [&str; 3] = ["pay", TEXT, FAN_OUT];
/// The piece that both the card and its fallback do.
pub const PAYMENT: &str = "payment";
const ALL_SEATS: [u32; 4] = [1, 2, 3, 4];

/// An order as its newest run has it. The total only grows.
#[derive(Clone)]
pub struct Order {
    pub number: u64,
    pub is_billed: bool,
    pub seats: Vec<u32>,
    pub total: u32,
    /// No deadline or other payload gives a retry a reason to fail.
    pub can_succeed: bool,
}

impl Order {
    pub const FIRST_TOTAL: u32 = 900;

    pub fn payload(&self) -> Json {
        Json::from_value(&json!({"order": self.number, "seats": self.seats, "total": self.total}))
    }

    pub fn charge(&self) -> String {
        format!("charge-{}", self.total)
    }

    /// Returns the pieces of a success that have an undo.
    pub fn undoable(&self) -> Vec<String> {
        if self.is_billed {
            pieces(&["stock-0", "stock-1"], &["hold"], &[self.total])
        } else {
            pieces(&["lock", "charge"], &["book", "meal", "wrap"], &self.seats)
        }
    }

    /// Returns the other pieces of a success.
    pub fn others(&self) -> Vec<String> {
        if self.is_billed {
            pieces(&[PAYMENT, TEXT, "ship"], &[], &[])
        } else {
            pieces(&["note"], &["label"], &self.seats)
        }
    }

    /// Returns the pieces with an undo that any run of the chain may have done.
    pub fn all_undoable(&self) -> Vec<String> {
        let with_all_seats = Self { seats: ALL_SEATS.into(), ..*self };
        [with_all_seats.undoable(), self.for_other_totals(), vec![self.charge()]].concat()
    }

    pub fn for_other_totals(&self) -> Vec<String> {
        pieces(&[], &["hold", "charge"], &Vec::from_iter(Self::FIRST_TOTAL..self.total))
    }

    pub fn repeated_by_force(&self) -> Vec<String> {
        [Self { seats: ALL_SEATS.into(), ..*self }.others(), vec![FALLBACK.to_owned()]].concat()
    }
}

/// Returns whether a step with an undo does this piece.
pub fn is_piece_of(piece: &str, step: &str) -> bool {
    piece.starts_with(if step == CARD { "charge" } else { step })
}

/// Returns the pieces in `whole`, and those in `each` with each of the numbers.
fn pieces(whole: &[&str], each: &[&str], numbers: &[u32]) -> Vec<String> {
    let numbered = each.iter().flat_map(|name| numbers.iter().map(move |number| format!("{name}-{number}")));
    whole.iter().map(ToString::to_string).chain(numbered).collect()
}

/// Returns a step that does the pieces that the expression lists.
fn work(pieces: &str) -> Value {
    json!({"target": {"queue": {"name": QUEUE}}, "with": {"order": "payload.order", "pieces": pieces}})
}

fn with(mut value: Value, fields: &Value) -> Value {
    fields.as_object().into_iter().flatten().for_each(|(field, other)| value[field] = other.clone());
    value
}

fn billed(retry: &Value) -> Value {
    let hold = work("['hold-' + string(payload.total)]");
    let parts = work("['stock-0', 'stock-1']");
    let charge = work("['charge-' + string(payload.total), 'payment']");
    let refund = work("[steps.card.output, 'payment']");
    json!({"defaults": {"retry": retry}, "steps": {
        APPROVAL: {"signal": {}, "timeout": "10s", "with": {"total": "payload.total"}},
        "hold": with(hold.clone(), &json!({"undo": hold})),
        FAN_OUT: {"needs": ["hold"], "task": FAN_OUT, "with": parts["with"], "undo": parts},
        CARD: {
            "needs": [APPROVAL, FAN_OUT], "task": "charge", "optional": true, "undo": refund,
            "with": with(charge["with"].clone(), &json!({"needs_approval": "true"})),
        },
        TEXT: {
            "needs": ["hold"], "task": TEXT, "retry": retry,
            "with": with(work("['text']")["with"].clone(), &json!({"ignores_id": "true"})),
        },
        FALLBACK: with(work("['payment', 'invoice']"), &json!({"needs": [CARD], "if": "steps.card.state == 'failed'"})),
        "ship": {"needs": [CARD, FALLBACK], "task": "ship", "with": work("['ship']")["with"]},
        "mail": with(work("[]"), &json!({"needs": ["ship"]})),
    }})
}

pub fn all() -> Vec<(&'static str, TaskSpec)> {
    let retry = json!({"max_attempts": 2, "initial": "50ms"});
    let limit = json!({"key": "shop", "limit": 1});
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
        (FAN_OUT, json!({"target": {"queue": {"name": QUEUE}}, "shards": 2, "retry": retry})),
        ("ship", json!({"target": {"queue": {"name": QUEUE}}, "retry": {"max_attempts": 1}})),
        ("pay", json!({"target": {"queue": {"name": QUEUE}}, "retry": retry})),
        (TEXT, json!({"target": {"queue": {"name": QUEUE}}, "delivery": "at_most_once"})),
        (BILLED, json!({"target": {"workflow": billed(&retry)}})),
        ("parcel", json!({"target": {"workflow": parcel}, "retention": {"runs": 1, "age": "0s"}})),
        ("order", json!({"target": {"workflow": order}, "concurrency": limit})),
        ("hurried", json!({"target": {"workflow": hurried}, "deadline": "1500ms"})),
    ];
    specs.map(|(name, spec)| (name, serde_json::from_str(&spec.to_string()).expect("the definition is valid"))).into()
}
