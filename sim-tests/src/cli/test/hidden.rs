//! Finds the work that a run without faults has left undone, although it succeeded.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::StepView;
use campanile_model::{RunState, Step, StepState};

use crate::history::EndedRun;
use crate::report::Summary;
use crate::scenario::definitions::Definitions;
use crate::scenario::jobs::{step_label, steps_of};

/// Returns the label, the definition and the end of each step of the runs that succeeded.
fn steps<'a>(all: &'a Definitions, runs: &'a [EndedRun]) -> impl Iterator<Item = (String, &'a Step, &'a StepView)> {
    runs.iter().filter(|run| run.state == RunState::Succeeded).flat_map(|run| {
        let steps = all.tasks.get(&run.task).into_iter().flat_map(steps_of);
        steps.filter_map(|(name, step)| Some((step_label(&run.task, name), step, run.step(name)?)))
    })
}

/// Describes the work that has failed, and that `optional` or `max_failures` has excused.
pub fn failures(all: &Definitions, runs: &[EndedRun]) -> BTreeSet<String> {
    let work = steps(all, runs).filter(|(_, step, _)| step.target.is_some() || step.task.is_some());
    work.filter_map(|(label, _, view)| {
        let why = match view.items.filter(|items| items.failed > 0) {
            Some(items) => format!("{} of its {} items failed", items.failed, items.total),
            None => view.why.clone().filter(|_| view.state == StepState::Failed)?,
        };
        Some(format!("{label} fails without any fault, although its run succeeds: {why}"))
    })
    .collect()
}

/// Describes the tasks whose `dedup` key has merged the work of several steps or items.
pub fn merges(all: &Definitions, summary: &Summary) -> Vec<String> {
    let mut calls = BTreeMap::<&String, u64>::new();
    for (_, step, view) in steps(all, &summary.runs).filter(|(.., view)| view.state == StepState::Succeeded) {
        if let Some(task) = step.task.as_ref().filter(|task| all.tasks.get(*task).is_some_and(|it| it.dedup.is_some()))
        {
            *calls.entry(task).or_default() += u64::from(view.items.map_or(1, |items| items.succeeded));
        }
    }
    let merged = summary.tasks.iter().filter(|line| calls.get(&line.name) > Some(&line.fired));
    merged
        .map(|line| {
            format!("steps or items share a run of {} by its `dedup` key, so only one payload is worked on", line.name)
        })
        .collect()
}
