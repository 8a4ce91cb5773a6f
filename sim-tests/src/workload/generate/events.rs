//! Generates the tasks and events of the event workload.
//!
//! Every `if` is `event.data.passes`, and every key is `event.data.key`, so that the checker needs no interpreter.

use campanile_model::{CloudEvent, Millis, TaskSpec};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::{Value, json};

use super::QUEUE;
use crate::history::Sample;

pub const ORDER: &str = "shop.order";
pub const PAYMENT: &str = "shop.payment";
/// Only one task has a trigger for this type, so its events can fire at intake.
pub const PING: &str = "sensor.ping";
const SOURCES: [&str; 2] = ["/shop", "/app"];

pub const BROKER: &str = "bus";
/// The topic that is read by position, and the one whose messages are acknowledged. Their sources have their names.
pub const LOG_TOPIC: &str = "log";
pub const QUEUE_TOPIC: &str = "queue";

pub const PING_TASK: &str = "ping";
pub const WORKFLOW_TASK: &str = "checkout";
pub const RELAY_TASK: &str = "relay";
/// The tasks whose triggers change.
pub const CHANGING_TASKS: [&str; 4] = ["a", "b", "c", "d"];
/// How long the task `summary` waits for another event with the same key.
pub const DEBOUNCE: Millis = Millis(700);
pub const PAYMENT_TIMEOUT: Millis = Millis::from_secs(2);

const FILTER: &str = "event.data.passes";
const KEY: &str = "event.data.key";

pub struct Generator {
    pub rng: SmallRng,
    /// How many events it has made.
    count: u64,
}

fn task(mut spec: Value) -> TaskSpec {
    if spec.get("target").is_none() {
        spec["target"] = json!({"queue": {"name": QUEUE}});
    }
    spec["retention"] = json!({"runs": 5, "age": "1s"});
    serde_json::from_str(&spec.to_string()).expect("a generated task is valid")
}

/// Returns the tasks that do not change.
pub fn fixed_tasks() -> [(&'static str, TaskSpec); 6] {
    let payment = |key| json!({"type": PAYMENT, "key": key, "match": KEY});
    let after_ping = json!({"type": "campanile.run.succeeded", "if": format!("event.data.task == '{PING_TASK}'")});
    let steps = json!({
        "first": {"target": {"queue": {"name": QUEUE}}, "retry": {"max_attempts": 100, "initial": "100ms", "max": "1s"}},
        "wait": {"needs": ["first"], "event": payment("payload.key"), "timeout": PAYMENT_TIMEOUT},
    });
    let publish = json!({"publish": {"broker": BROKER, "topic": "out", "format": "cloudevents"}});
    [
        ("follower", json!({"event": after_ping}), None),
        (PING_TASK, json!({"event": {"type": PING}}), None),
        ("reminder", json!({"event": {"type": ORDER}, "delay": "1500ms", "unless": payment(KEY)}), None),
        (
            "summary",
            json!({"event": {"type": "shop.*", "if": FILTER}, "debounce": {"key": KEY, "wait": DEBOUNCE, "max_wait": "1800ms", "shared": true}}),
            None,
        ),
        (RELAY_TASK, json!({"event": {"type": PAYMENT}}), Some(publish)),
        (WORKFLOW_TASK, json!({"event": {"type": ORDER, "if": FILTER}}), Some(json!({"workflow": {"steps": steps}}))),
    ]
    .map(|(name, trigger, target)| {
        let mut spec =
            json!({"triggers": [trigger], "overlap": "allow", "retry": {"max_attempts": 3, "initial": "100ms"}});
        if let Some(target) = target {
            spec["target"] = target;
        }
        if name == WORKFLOW_TASK {
            spec["retry"] = json!({"max_attempts": 1});
        }
        (name, task(spec))
    })
}

/// Returns a version of the workflow that has no trigger, and waits for no event.
pub fn idle_workflow() -> TaskSpec {
    task(json!({"target": {"workflow": {"steps": {"first": {"target": {"queue": {"name": QUEUE}}}}}}}))
}

/// Returns what the workload's triggers can see of one of its events.
pub fn sample_of(event: &CloudEvent) -> Sample {
    let data: Value = event.data.as_ref().and_then(|data| serde_json::from_str(data.as_str()).ok()).unwrap_or_default();
    let CloudEvent { id, kind, source, .. } = event.clone();
    Sample { id, kind, source, key: data["key"].as_u64().unwrap_or_default(), passes: data["passes"].as_bool() }
}

impl Generator {
    pub fn new(rng: SmallRng) -> Self {
        Self { rng, count: 0 }
    }

    pub fn pick<T: Copy, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.rng.random_range(0..N)]
    }

    /// Generates one of [`CHANGING_TASKS`].
    pub fn task(&mut self) -> TaskSpec {
        let count = self.pick([0, 1, 1, 1, 2]);
        let triggers: Vec<Value> = (0..count).map(|_| self.trigger()).collect();
        let schedules = self.pick([&[][..], &[], &["3s"]]).iter().map(|every| json!({"every": every}));
        let schedules: Vec<Value> = schedules.collect();
        task(json!({"triggers": triggers, "schedules": schedules, "overlap": self.pick(["allow", "skip"])}))
    }

    fn trigger(&mut self) -> Value {
        let kind = self.pick([ORDER, PAYMENT, "shop.*"]);
        let source = self.pick([None, Some(SOURCES[0])]);
        json!({"event": {"type": kind, "source": source, "if": self.pick([None, Some(FILTER)])}})
    }

    /// Generates events that the task `summary` debounces under one key.
    pub fn debounced_events(&mut self) -> [CloudEvent; 4] {
        let data = json!({"key": self.count / 4, "passes": true});
        std::array::from_fn(|_| {
            self.count += 1;
            CloudEvent::new(PAYMENT, SOURCES[0], format!("e{}", self.count)).with_data(&data)
        })
    }

    /// Generates an event with a new id. A few events in a row share their keys.
    pub fn event(&mut self) -> CloudEvent {
        self.count += 1;
        let mut data = json!({"key": self.count / 4 + self.rng.random_range(0..2)});
        if self.rng.random_bool(0.9) {
            data["passes"] = json!(self.rng.random_bool(0.5));
        }
        let kind = self.pick([ORDER, ORDER, PAYMENT, PAYMENT, PING]);
        let source = self.pick(SOURCES);
        CloudEvent::new(kind, source, format!("e{}", self.count)).with_data(&data)
    }
}

#[cfg(test)]
mod tests {
    use campanile_server::check_definition;
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn generated_tasks_and_events_are_valid() {
        let now = crate::scenario::Scenario::default().start;
        let mut generator = Generator::new(SmallRng::seed_from_u64(1));
        let changing: Vec<_> = (0..100).map(|_| ("a", generator.task())).collect();
        for (name, spec) in fixed_tasks().into_iter().chain(changing) {
            assert_eq!(check_definition(name, &spec, now).err(), None, "{spec:?}");
        }
        (0..100).for_each(|_| generator.event().check().unwrap());
    }
}
