//! Finds the text in steps' outputs in which a hidden value was masked. An expression must not depend on it.

use std::collections::BTreeSet;

use campanile_model::{ActionKind, Json, Target, TaskName, WorkflowRun};
use campanile_store::{StoreResult, View};
use serde_json::Value;

use crate::executor::output::MASK;

/// Returns whether the target of a step, or of the task that it triggers, masks hidden values in its output.
pub fn masks_output(view: &View, run: &WorkflowRun, step: &str) -> StoreResult<bool> {
    let Some(number) = view.step_number(run, step)? else { return Ok(false) };
    let mut pending = match view.compiled_step(run, number)?.action.kind {
        ActionKind::Target(spec) => return Ok(spec.target.masks_output()),
        ActionKind::Task(name) => vec![name],
        _ => return Ok(false),
    };
    let mut seen = BTreeSet::new();
    while let Some(name) = pending.pop() {
        if !seen.insert(name.clone()) {
            continue;
        }
        let name = TaskName { namespace: run.context.namespace.clone(), name };
        let Some(task) = view.find_task(&name)? else { continue };
        let Some(spec) = view.spec(task.id, task.version)? else { continue };
        if spec.target.masks_output() {
            return Ok(true);
        }
        // A workflow's output may pass on that of any step.
        let Target::Workflow(workflow) = &spec.target else { continue };
        for (_, step) in workflow.steps.iter().chain(workflow.finally.iter()) {
            if step.target.as_ref().is_some_and(Target::masks_output) {
                return Ok(true);
            }
            pending.extend(step.task.clone());
        }
    }
    Ok(false)
}

/// Returns the value of `steps.NAME` without the fields that have masked text.
pub fn without_masked_fields(step: &Json) -> Json {
    let Ok(mut value) = serde_json::from_str::<Value>(step.as_str()) else { return step.clone() };
    let error = value["error"].take();
    remove_masked(&mut value);
    value["error"] = error;
    Json::from_value(&value)
}

/// Returns whether the value itself must go: it is masked text, or a list that has some.
fn remove_masked(value: &mut Value) -> bool {
    match value {
        Value::String(text) => text.contains(MASK),
        Value::Array(items) => items.iter_mut().any(remove_masked),
        Value::Object(fields) => {
            fields.retain(|name, field| !name.contains(MASK) && !remove_masked(field));
            false
        }
        _ => false,
    }
}
