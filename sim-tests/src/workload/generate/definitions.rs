//! Generates healthy definitions that combine every field of a task, with a job for each task without a schedule.

use std::collections::BTreeMap;

use campanile_model::{Code, Millis, TaskSpec, Timestamp};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use serde_json::{Map, Value, json};

use crate::scenario::definitions::Definitions;
use crate::scenario::jobs::{Job, step_label, steps_of};

const TASKS: usize = 6;
/// The chance that a task has each optional field.
const FIELD_CHANCE: f64 = 0.2;

/// Returns the values that each field of a task can have.
fn fields(start: Timestamp) -> Map<String, Value> {
    let after = |seconds| start.saturating_add(Millis::from_secs(seconds)).to_string();
    let key = "{{ payload.id }}";
    let Value::Object(fields) = json!({
        "description": ["A generated task."],
        "schedules": [
            [], [{"every": "3s"}], [{"at": after(12)}], [{"delay": "4s"}],
            [{"repeat": format!("R4/{}/PT3S", after(8))}],
            [{"cron": "~/5 * * * * *", "time_zone": "Europe/Berlin", "dst": "twice"}, {"every": "7s"}],
            [{"cron": "*/4 * * * * *", "only_in": "always", "except_in": "never", "shift": "next"}],
            [{"every": "2s", "only_in": "never"}, {"repeat": format!("R/{}/PT5S", after(3)), "only_in": "always"}],
        ],
        "triggers": [
            [{"event": {"type": "shop.*", "source": "/shop", "if": "event.data.id > 3"}, "delay": "1s",
              "unless": {"type": "shop.undone", "key": "event.data.id", "match": "event.data.id"}}],
            [{"event": {"type": "file.saved"}, "debounce": {"key": "event.data.id", "wait": "1s"}}],
        ],
        "target": targets(),
        "payload": [{"id": 7, "note": null, "large": 18_446_744_073_709_551_615_u64}],
        "labels": [{"team": "night"}],
        "run_labels": [{"tenant": "acme"}],
        "priority": [-5, 40],
        "timeout": ["2s", "1h"],
        "deadline": ["20s", "7d"],
        "overlap": ["skip", "buffer_one", "buffer_all", "cancel_other"],
        "catch_up": [{"grace": "1s", "window": "4s", "policy": "fire_all"}, {"policy": "skip"}],
        "retry": [{"max_attempts": 1},
                  {"max_attempts": 4, "initial": "200ms", "factor": 2, "max": "1h", "jitter": 0.5}],
        "delivery": ["at_most_once"],
        "jitter": ["1500ms"],
        "start_at": [after(6)],
        "end_at": [after(25)],
        "remaining": [3],
        "pause_on_failure": [1],
        "retention": [{"runs": 2, "age": "1s"}],
        "on_finish": ["delete"],
        "concurrency": [{"key": key, "limit": 2}, {"key": "one", "limit": 1, "ordered": true}],
        "rate_limit": [{"key": "all", "rate": "1/s"}],
        "breaker": [{"after": 1, "probe": "1s", "key": key}],
        "dedup": (["reject", "replace", "extend"].map(|mode| json!({"key": key, "ttl": "5s", "mode": mode}))),
        "start_by": ["3s"],
        "on_success": ["next"],
        "on_failure": ["next"],
        "on_end": ["next", "elsewhere"],
        "callback": [{"url": "https://example.com/done", "signing_secret": "whsec_***"}],
        "shards": [3],
        "broadcast": [{"labels": {"disk": "ssd"}}],
        "absent_workers": ["wait", "fail"],
        "coalesce": [true],
        "durable": [{}],
        "success_ratio": [0.5],
        "keep_versions": [2],
    }) else {
        unreachable!("the table is an object")
    };
    fields
}

fn targets() -> Value {
    let queue = json!({"queue": {"name": "mail"}});
    let oauth2 =
        json!({"token_url": "https://example.com/token", "client_id": "a", "client_secret": {"secret": "key"}});
    let saga = json!({"parallel": 2, "fail_fast": true, "cleanup_timeout": "1m",
                      "defaults": {"timeout": "20s"}, "steps": {
        "list": {"target": queue, "priority": 3, "undo": {"task": "next", "with": {"id": "steps.list.output.id"}}},
        "each": {"needs": ["list"], "for_each": {"items": "steps.list.output.rows"}, "target": queue, "with": "item.id",
                 "concurrency": {"key": "steps", "limit": 1}, "undo": {"target": queue, "per_item": true}},
        "child": {"needs": ["list"], "task": "child", "retry": {"max_attempts": 2}},
        "tell": {"needs": ["each", "child"], "join": "strict", "target": {"publish": {"broker": "b", "topic": "told"}}},
    }, "finally": {"last": {"target": queue, "optional": true}}, "output": "steps.list.output"});
    let waits = json!({"steps": {
        "nap": {"sleep": "1s"},
        "then": {"needs": ["nap"], "sleep_until": "timestamp(run.scheduled_at) + duration('2s')"},
        "ask": {"if": "payload.id > 3", "signal": {"fail_unless": "output.ok", "not_by_starter": true, "prompt": "Pay?"},
                "timeout": "1d"},
        "paid": {"event": {"type": "bank.*", "key": "payload.id", "match": "event.data.id"}},
        "poll": {"needs": ["then", "ask", "paid"], "target": {"http": {"url": "https://example.com/", "capture": true}},
                 "rate_limit": {"key": "polls", "rate": "5/s"},
                 "repeat": {"until": "output.n >= 2", "every": "1s", "max": 3}, "repeatable": true},
    }});
    json!([
        {"http": {"url": "https://example.com/hook?a=1", "method": "PUT", "follow_redirects": true}},
        {"http": {"url": "https://example.com/{{ payload.id }}", "templates": true, "format": "cloudevents",
                  "headers": {"X-Api-Key": "{{ secrets.key }}"}, "signing_secret": {"secret": "hook"}}},
        {"http": {"url": "https://example.com", "body": "text", "capture": true, "capture_text": true,
                  "reach_denied": true, "oauth2": oauth2}},
        queue,
        {"queue": {"name": "slow", "fair_key": "{{ payload.id }}", "labels": {"gpu": "yes"}}},
        {"exec": {"argv": ["/usr/bin/report"], "env": {"PASSWORD": "whsec_***"}, "capture": true}},
        {"handler": {"name": "resize"}},
        {"plugin": {"name": "count"}},
        {"backup": {"to": "/var/backups"}},
        {"publish": {"broker": "b", "topic": "a/b"}},
        {"workflow": saga},
        {"workflow": waits},
    ])
}

/// Returns what the generated tasks refer to.
fn others() -> Vec<Value> {
    let queue = json!({"queue": {"name": "mail"}});
    let child = json!({"steps": {
        "wrap": {"target": queue, "undo": {"target": queue}},
        "send": {"needs": ["wrap"], "task": "next"},
    }});
    vec![
        json!({"name": "next", "target": queue}),
        json!({"name": "child", "target": {"workflow": child}}),
        json!({"kind": "queue", "name": "slow", "concurrency": 1, "rate": "2/s"}),
        json!({"kind": "calendar", "name": "always", "weekdays": ["mon-sun"]}),
        json!({"kind": "calendar", "name": "never", "dates": ["2020-02-29"]}),
        json!({"kind": "source", "name": "told", "broker": "b", "topic": "told", "type": "file.saved"}),
        json!({"kind": "hook", "name": "shop", "type": "shop.paid", "secret": "hook"}),
        json!({"kind": "alert", "name": "failing", "when": {"consecutive_failures": 1},
               "notify": {"url": "https://example.com/"}}),
    ]
}

fn read(documents: &[Value], start: Timestamp) -> Result<Definitions, String> {
    let text = Value::from(documents).to_string();
    let all: Definitions = serde_json::from_value(text.into()).map_err(|error| error.to_string())?;
    all.check(start).map_err(|(name, why)| format!("{name}: {why}"))?;
    let mut warnings = all.tasks.values().flat_map(campanile_server::definition_warnings);
    if let Some(ambiguity) = warnings.find(|warning| warning.code == Code::InvalidField.as_str()) {
        return Err(ambiguity.message);
    }
    Ok(all)
}

/// Generates definitions and jobs for a workload that begins at `start`.
pub fn definitions(start: Timestamp, span: Millis, rng: &mut SmallRng) -> (Definitions, Vec<Job>) {
    let fields = fields(start);
    let mut documents = others();
    let mut all = read(&documents, start).expect("the fixed definitions are valid");
    let mut names = Vec::new();
    // Some combinations are invalid, such as a broadcast of a webhook.
    while names.len() < TASKS {
        let name = format!("generated-{}", names.len());
        let mut task = json!({"name": name});
        for (field, values) in &fields {
            if ["schedules", "target", "payload"].contains(&field.as_str()) || rng.random_bool(FIELD_CHANCE) {
                task[field] = values.as_array().and_then(|values| values.choose(rng)).cloned().unwrap_or_default();
            }
        }
        documents.push(task);
        match read(&documents, start) {
            Ok(valid) => {
                all = valid;
                names.push(name);
            }
            Err(_) => drop(documents.pop()),
        }
    }
    let jobs = names.iter().flat_map(|name| jobs(name, &all.tasks, span, rng)).collect();
    (all, jobs)
}

fn jobs(name: &str, tasks: &BTreeMap<String, TaskSpec>, span: Millis, rng: &mut SmallRng) -> Vec<Job> {
    let spec = &tasks[name];
    let mut new = || Job { task: name.to_owned(), at: Millis(rng.random_range(0..span.0)), ..Job::default() };
    let mut jobs: Vec<Job> = (0..spec.triggers.len()).map(|index| Job { trigger: Some(index), ..new() }).collect();
    if spec.schedules.is_empty() {
        let job = new();
        let labels: Vec<String> = steps_of(spec).map(|(step, _)| step_label(name, step)).collect();
        jobs.push(Job { cancel: labels.choose(rng).cloned(), retry: !labels.is_empty(), ..job });
    }
    jobs
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;
    use crate::scenario::Scenario;

    /// Collects the names of all fields in a value, at any depth.
    fn field_names(value: &Value, names: &mut BTreeSet<String>) {
        names.extend(value.as_object().into_iter().flat_map(|fields| fields.keys().cloned()));
        let inner = value.as_array().into_iter().flatten().chain(value.as_object().into_iter().flat_map(Map::values));
        inner.for_each(|value| field_names(value, names));
    }

    /// The fields are read from the published schema, so a new one fails this test until it is generated.
    #[test]
    fn every_field_of_a_task_is_generated() {
        let Scenario { start, span, .. } = Scenario::default();
        let mut generated = BTreeSet::new();
        for seed in 0..40 {
            let (all, _) = definitions(start, span, &mut SmallRng::seed_from_u64(seed));
            field_names(&serde_json::to_value(&all.tasks).unwrap(), &mut generated);
        }
        let schema = std::fs::read_to_string("../docs/reference/definitions.schema.json").unwrap();
        let schema: Value = serde_json::from_str(&schema).unwrap();
        let mut wanted = BTreeSet::new();
        for name in ["task", "Target", "HttpTarget", "QueueTarget", "Workflow", "Step", "Trigger"] {
            let definition = &schema["$defs"][name];
            let variants = definition["oneOf"].as_array().into_iter().flatten().chain([definition]);
            let fields: Vec<_> = variants.filter_map(|it| it["properties"].as_object()).flat_map(Map::keys).collect();
            assert!(!fields.is_empty(), "the schema has no {name}");
            wanted.extend(fields.into_iter().cloned());
        }
        // These belong to a file or a response, and not to the definition.
        let others = ["$schema", "kind", "state"].iter().chain(&campanile_model::api::READ_ONLY_FIELDS);
        others.for_each(|field| _ = wanted.remove(*field));
        assert_eq!(wanted.difference(&generated).collect::<Vec<_>>(), Vec::<&String>::new());
    }
}
