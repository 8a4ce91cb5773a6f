//! Workflows whose steps call the generator's tasks, and so meet their limits, `dedup` keys, parts and functions.

use campanile_model::{Command, PutMode, QueueTarget, Target, TaskName};
use rand::RngExt;
use serde_json::{Value, json};

use super::Generator;
use super::definitions::{FUNCTION, QUEUES, TASKS, WORKFLOW, put};
use crate::workload::generate;

impl Generator {
    /// Puts a generated workflow, or one of the child workflows that it may call.
    pub(super) fn put_workflow(&mut self) -> Option<Command> {
        let scripts: Vec<_> = generate::workflow_scripts(WORKFLOW, &mut self.rng).into_iter().collect();
        let (name, script) = self.pick(&scripts);
        let mut workflow = script.definition.clone();
        for (_, target) in workflow.targets_mut() {
            *target = Target::Queue(QueueTarget::new(QUEUES[0]));
        }
        let mut fields = serde_json::to_value(script.spec(&workflow)).ok()?;
        for step in fields["target"]["workflow"]["steps"].as_object_mut()?.values_mut() {
            self.vary_step(step);
        }
        if self.chance(15) {
            fields["concurrency"] = json!({"key": "one", "limit": 1});
        }
        if self.chance(30) {
            fields["retention"] = json!({"runs": 2, "age": "1s"});
        }
        if self.chance(20) {
            fields["target"]["workflow"]["cleanup_timeout"] = "1s".into();
        }
        let spec = campanile_server::read_definition(fields.to_string().as_bytes(), self.now()).ok()?;
        Some(put(TaskName { namespace: self.namespace().into(), name }, spec, PutMode::Upsert))
    }

    fn vary_step(&mut self, step: &mut Value) {
        let Some(fields) = step.as_object_mut().filter(|fields| fields.contains_key("target")) else { return };
        let is_plain = !fields.contains_key("for_each") && !fields.contains_key("repeat");
        match self.rng.random_range(0..10) {
            0..=2 => {
                fields.remove("target");
                step["task"] = self.pick(&[TASKS[0], TASKS[1], FUNCTION]).into();
            }
            3 if is_plain => {
                fields.retain(|field, _| !["target", "with", "retry", "priority"].contains(&field.as_str()));
                step["event"] = json!({"type": "note"});
                step["timeout"] = "1s".into();
            }
            4 => step["concurrency"] = json!({"key": "one", "limit": 1}),
            _ => {}
        }
        if self.chance(25) {
            step["undo"] = json!({"task": TASKS[2], "with": {"n": "payload.n", "list": []}});
        }
        if step.get("for_each").is_some() && step.get("undo").is_some() && self.chance(50) {
            step["undo"]["per_item"] = true.into();
            step["undo"]["with"] = json!({"n": "payload.n", "list": []});
        }
    }
}
