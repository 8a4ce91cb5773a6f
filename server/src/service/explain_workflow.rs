//! Explains what a running workflow run or a parked durable function waits for.

use std::fmt::Write;

use campanile_model::api::Why;
use campanile_model::{Phase, Run, StepKey, StepState, Timestamp};
use campanile_store::View;

use super::ServiceResult;
use super::steps::StepReader;

/// The most running steps, and the most waiting steps, that an explanation names.
const MAX_LISTED: usize = 3;
/// The most steps or items that are searched for one in a given state.
const MAX_SCANNED: u32 = 1000;

type Reason = (Why, String, Option<Timestamp>);

/// Explains a workflow run by its running and waiting steps. `explain_run` explains the run of a step.
pub(super) fn explain_workflow(
    view: &View,
    run: &Run,
    explain_run: impl Fn(&Run) -> ServiceResult<Reason>,
) -> ServiceResult<Reason> {
    let steps = StepReader::new(view, run)?;
    let workflow = &steps.run;
    let counts = steps.run.step_counts();
    let mut why = steps.is_paused.then_some(Why::Paused);
    let mut until = None;
    let mut detail = format!("{} of its {} steps have ended", counts.ended(), counts.total);
    if steps.is_paused {
        detail.insert_str(0, if workflow.paused { "it is paused; " } else { "a workflow run above it is paused; " });
    }
    if !workflow.error.is_empty() {
        let _ = write!(detail, "; {}", workflow.error);
    }
    if workflow.failed_undos > 0 {
        let _ = write!(detail, "; {}", workflow.undo_error);
    }
    for (position, number) in workflow.active.iter().take(MAX_LISTED).enumerate() {
        let mut step = steps.view(workflow.active_key(number))?;
        let mut label = format!(
            "{} {:?}",
            if matches!(workflow.phase, Phase::Undo(_)) { "the undo of step" } else { "step" },
            step.step
        );
        if let Some(items) = step.items {
            let _ = write!(label, " ({} of its {} items have ended)", items.ended(), items.total);
            let last_started = (0..items.total - items.waiting).rev().take(MAX_SCANNED as usize);
            if let Some(item) = first_in_state(
                view,
                &steps,
                last_started.map(|item| StepKey::item(number, item)),
                StepState::Running,
                1,
            )?
            .pop()
            {
                step = steps.view(item)?;
                let _ = write!(label, ", item {}", step.item.unwrap_or_default());
            }
        }
        // Only one child workflow is followed, so that the explanation stays short.
        let step_run = step.run.map(|run| view.run(run)).transpose()?.flatten();
        let (step_why, text, step_until) = match step_run.filter(|run| position == 0 || !run.is_workflow()) {
            Some(run) => explain_run(&run).map(|(why, text, until)| (why, format!("run {}: {text}", run.id), until))?,
            None => {
                let why = if step.awaits_signal { Why::AwaitingSignal } else { Why::Running };
                let end = step.until.map_or_else(String::new, |until| format!(" until {until}"));
                (why, step.why.unwrap_or_else(|| "it is running".to_owned()) + &end, step.until)
            }
        };
        why = why.or(Some(step_why).filter(|why| !matches!(why, Why::Running | Why::Finished)));
        until = if position == 0 { step_until } else { None };
        let _ = write!(detail, "; {label}: {text}");
    }
    let all = (0..workflow.graph.steps.min(MAX_SCANNED))
        .map(StepKey::whole)
        .filter(|key| !workflow.active.contains(key.step));
    for key in first_in_state(view, &steps, all, StepState::Waiting, MAX_LISTED)? {
        let step = steps.view(key)?;
        let _ = write!(detail, "; step {:?}: {}", step.step, step.why.unwrap_or_default());
    }
    Ok((why.unwrap_or(Why::Running), detail, until))
}

/// Explains a durable function by its first open step, if it has one. `explain_run` explains the run of a call.
pub(super) fn explain_parked(
    view: &View,
    run: &Run,
    explain_run: impl Fn(&Run) -> ServiceResult<Reason>,
) -> ServiceResult<Option<Reason>> {
    let journal = view.chains().journal(run)?.unwrap_or_default();
    let Some(step) = view.chains().first_open(&journal)?.map(|row| row.view(run.id)) else { return Ok(None) };
    let (why, text, until) = match step.run.map(|child| view.run(child)).transpose()?.flatten() {
        Some(child) => {
            explain_run(&child).map(|(why, text, until)| (why, format!("run {}: {text}", child.id), until))?
        }
        None => {
            let why = if step.awaits_signal { Why::AwaitingSignal } else { Why::Retrying };
            let end = step.until.map_or_else(String::new, |until| format!(" until {until}"));
            (why, step.why.unwrap_or_default() + &end, step.until)
        }
    };
    let calls =
        if journal.open.len() > 1 { format!("it waits for {} calls; ", journal.open.len()) } else { String::new() };
    let why = if why == Why::AwaitingSignal { why } else { Why::Retrying };
    let note = if why == Why::Retrying { "; the function has not failed, and goes on afterwards" } else { "" };
    Ok(Some((why, format!("{calls}step {:?}: {text}{note}", step.step), until)))
}

/// Returns the first `max` of `keys` that are in a state.
fn first_in_state(
    view: &View,
    steps: &StepReader<'_>,
    keys: impl Iterator<Item = StepKey>,
    state: StepState,
    max: usize,
) -> ServiceResult<Vec<StepKey>> {
    let mut found = Vec::new();
    for key in keys {
        found.extend((steps.run.state_of(key.step, &view.step_row(steps.run.id, key)?) == state).then_some(key));
        if found.len() == max {
            break;
        }
    }
    Ok(found)
}
