//! Warns about the tasks that the steps and undos of a workflow trigger, where they will not behave as expected.

use std::collections::BTreeMap;

use campanile_model::api::Warning;
use campanile_model::{Overlap, TaskName, TaskState, TaskStatus, Workflow};
use campanile_store::View;

use super::ServiceResult;

/// The most warnings of one kind, and the most tasks that one of them names.
const MAX_LISTED: usize = 3;

/// How a workflow triggers a task.
#[derive(Clone, Copy, Default)]
pub(super) struct Call {
    /// A step has no `with`, so it passes on the workflow's payload.
    lacks_with: bool,
}

/// Returns the tasks that a workflow triggers.
pub(super) fn of(workflow: &Workflow) -> BTreeMap<String, Call> {
    let mut calls = BTreeMap::<String, Call>::new();
    for (_, step) in workflow.all_steps() {
        let undo = step.undo.iter().map(|undo| (&undo.task, &undo.with));
        for (task, with) in [(&step.task, &step.with)].into_iter().chain(undo) {
            if let Some(task) = task {
                calls.entry(task.clone()).or_default().lacks_with |= with.is_none();
            }
        }
    }
    calls
}

pub(super) fn warnings(view: &View, namespace: &str, calls: &BTreeMap<String, Call>) -> ServiceResult<Vec<Warning>> {
    let mut warnings = Vec::<Warning>::new();
    for (name, call) in calls {
        let task = view.find_task(&TaskName { namespace: namespace.to_owned(), name: name.clone() })?;
        let Some(task) = task else { continue };
        for (code, problem) in problems(view, &task, *call)? {
            if warnings.iter().filter(|warning| warning.code == code).count() < MAX_LISTED {
                warnings.push(Warning::new(code, format!("task {name:?} {problem}")).with_field("target.workflow"));
            }
        }
    }
    Ok(warnings)
}

fn problems(view: &View, task: &TaskState, call: Call) -> ServiceResult<Vec<(&'static str, &'static str)>> {
    let Some(spec) = view.spec(task.id, task.version)? else { return Ok(Vec::new()) };
    let overlap = match task.overlap {
        Overlap::Skip => Some("has `overlap: skip`, but a step or an item triggers it even beside a live run"),
        Overlap::BufferOne | Overlap::CancelOther => {
            Some("has an `overlap` by which one step or item cancels another; use `buffer_all` or `concurrency`")
        }
        Overlap::Allow | Overlap::BufferAll => None,
    };
    let when = |holds: bool, problem| holds.then_some(problem);
    let found = [
        ("step_task_overlaps", overlap),
        ("step_task_paused", when(task.status == TaskStatus::Paused, "is paused, but a step triggers it all the same")),
        (
            "step_replaces_payload",
            when(
                call.lacks_with && spec.payload.is_some(),
                "has a payload, which a step without `with` replaces whenever the workflow run has one",
            ),
        ),
        (
            "step_without_output",
            when(spec.shards.is_some() || spec.broadcast.is_some(), "runs in parts, so the output of its step is null"),
        ),
    ];
    Ok(found.into_iter().filter_map(|(code, problem)| Some((code, problem?))).collect())
}
