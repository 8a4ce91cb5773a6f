//! Evaluates the expressions that read events on the user's samples. A cluster ignores an event for which they fail, so
//! no simulation would.

use campanile_model::{CloudEvent, EventKey, Json};
use campanile_server::Variable;

use super::data::{RunData, evaluate_with};
use crate::history::EndedRun;
use crate::scenario::definitions::{Definitions, is_for_own_events};
use crate::scenario::jobs::{Samples, step_label, steps_of};
use crate::workload::definitions::{event, guess};

#[derive(Default)]
pub struct EventFindings {
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
    pub gaps: Vec<String>,
}

/// Returns `None` if the expression reads an attribute that the event lacks, because a sample has only the data.
fn evaluate(expression: &str, event: &CloudEvent) -> Option<Result<Json, String>> {
    let known = || ["data", "type", "source", "id"].into_iter().chain(event.attributes.keys().map(String::as_str));
    let is_known = expression.split("event.").skip(1).all(|rest| known().any(|name| rest.starts_with(name)));
    Some(evaluate_with(expression, Variable::Event, Json::of(event).ok().filter(|_| is_known)?))
}

/// `runs` begin with those that had the samples unchanged.
pub fn check(all: &Definitions, samples: &Samples, runs: &[EndedRun]) -> EventFindings {
    let mut found = EventFindings::default();
    for (task, spec) in &all.tasks {
        let sample = samples.0.get(task).cloned().unwrap_or_default();
        let triggers = spec.triggers.iter().enumerate();
        for (index, trigger) in triggers.filter(|(_, it)| sample.event.is_some() && !is_for_own_events(it)) {
            let mut event = event(&trigger.event.kind, "sample".into(), sample.event.clone());
            event.source = trigger.event.source.clone().unwrap_or(event.source);
            event.attributes.insert("subject".into(), guess::event_subject(all, task));
            let keys = trigger.debounce.iter().map(|it| &it.key).chain(trigger.unless.iter().map(|it| &it.key));
            let results = trigger.event.condition.iter().chain(keys.flatten()).filter_map(|it| evaluate(it, &event));
            let error =
                results.take_while(|result| !matches!(result, Ok(it) if it.as_str() == "false")).find_map(Result::err);
            found
                .errors
                .extend(error.map(|error| format!("triggers[{index}] of task {task:?} fails on its sample: {error}")));
        }
        let has_payload = sample.payload.is_some() || sample.event.is_some() || spec.payload.is_some();
        for (name, step) in steps_of(spec) {
            let Some(wait) = &step.event else { continue };
            let (Some(key), Some(matcher)) = (&wait.key, &wait.matcher) else { continue };
            let label = step_label(task, name);
            let given = sample.steps.get(name).map(|data| event(&wait.kind, "sample".into(), Some(data.clone())));
            match given.map(|event| evaluate(matcher, &event)) {
                None => found.gaps.push(format!("the `match` of {label}; give the event's data as the step's sample")),
                Some(None) => {
                    found.gaps.push(format!("the `match` of {label}, which reads more than the event's data"))
                }
                Some(Some(Err(error))) => {
                    found.errors.push(format!("the `match` of {label} fails on its sample: {error}"))
                }
                Some(Some(Ok(value))) => {
                    let is_guessed = |name: &String| key.contains(name) && !sample.steps.contains_key(name);
                    let reads_a_guess = key.contains("payload") && !has_payload
                        || key.contains("steps") && steps_of(spec).any(|(name, _)| is_guessed(name));
                    let run = runs.iter().find(|run| run.task == *task && !reads_a_guess);
                    let key = run.and_then(|run| RunData::new(all, run).evaluate(step, key));
                    if let Some(key) = key.filter(|key| EventKey::of(Some(key)) != EventKey::of(Some(&value))) {
                        let key = key.as_str();
                        let value = value.as_str();
                        found.warnings.push(format!(
                            "{label} would ignore its sample event: its `key` is {key}, and its `match` gives {value}"
                        ));
                    }
                }
            }
        }
    }
    found
}
