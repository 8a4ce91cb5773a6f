//! Finds the text in steps' outputs in which a hidden value was masked. An expression must not depend on it.

use campanile_model::{ActionKind, Json, TaskName, WorkflowRun};
use campanile_store::{StoreResult, View};
use serde_json::Value;

use crate::executor::output::MASK;

/// Returns whether the target of a step, or of the task that it triggers, masks hidden values in its output.
pub fn masks_output(view: &View, run: &WorkflowRun, step: &str) -> StoreResult<bool> {
    let Some(number) = view.step_number(run, step)? else { return Ok(false) };
    match view.compiled_step(run, number)?.action.kind {
        ActionKind::Target(spec) => Ok(spec.target.masks_output()),
        ActionKind::Task(name) => {
            let name = TaskName { namespace: run.context.namespace.clone(), name };
            let Some(task) = view.find_task(&name)? else { return Ok(false) };
            Ok(view.spec(task.id, task.version)?.is_some_and(|spec| spec.target.masks_output()))
        }
        _ => Ok(false),
    }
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
