//! Looks at all expressions of a definition, wherever they stand.

use campanile_model::{Json, TaskSpec, Workflow};

use crate::expression::Template;

/// Returns the templates of a definition that can be parsed, each with its field.
pub(super) fn templates(spec: &TaskSpec) -> Vec<(String, Template)> {
    let mut found: Vec<(String, Json)> = Vec::new();
    let text = |expression: &String| Json::from_value(&expression.as_str().into());
    for (position, trigger) in spec.triggers.iter().enumerate() {
        let unless = trigger.unless.iter().flat_map(|wait| wait.key.iter().chain(&wait.matcher));
        let debounce = trigger.debounce.iter().flat_map(|debounce| &debounce.key);
        let all = trigger.event.condition.iter().chain(unless).chain(debounce);
        found.extend(all.map(|expression| (format!("triggers[{position}]"), text(expression))));
    }
    if let Some(workflow) = spec.target.workflow() {
        found.extend(workflow.output.clone().map(|output| ("target.workflow.output".to_owned(), output)));
        for (position, (name, step)) in workflow.all_steps().enumerate() {
            let fields = [
                ("with", step.with.clone()),
                ("for_each.items", step.for_each.as_ref().map(|for_each| for_each.items.clone())),
                ("undo.with", step.undo.as_ref().and_then(|undo| undo.with.clone())),
                ("if", step.condition.as_ref().map(text)),
                ("sleep_until", step.sleep_until.as_ref().map(text)),
                ("signal.fail_unless", step.signal.as_ref().and_then(|signal| signal.fail_unless.as_ref()).map(text)),
                ("event.key", step.event.as_ref().and_then(|event| event.key.as_ref()).map(text)),
                ("event.match", step.event.as_ref().and_then(|event| event.matcher.as_ref()).map(text)),
            ];
            let path = || Workflow::step_path(name, position >= workflow.steps.len());
            found.extend(
                fields.into_iter().filter_map(|(field, json)| json.map(|json| (format!("{}.{field}", path()), json))),
            );
        }
    }
    found.into_iter().filter_map(|(field, json)| Some((field, Template::parse(&json).ok()?))).collect()
}
