//! Finds the results from another input that an approval would let through.

use std::collections::BTreeSet;

use campanile_model::api::StaleResult;
use campanile_model::{CompiledStep, Json, NumberedStep, StepKey, StepRow, StepSet, TaskName, WorkflowRun};
use campanile_store::{StoreResult, View};

use crate::expression::{Template, Variable};

/// The most results that an approval shows.
const MAX_SHOWN: usize = 10;

/// Returns the stale results that a step or one behind it reads, directly or through others, also in its parents.
/// One that `keep` has accepted counts even if nothing reads it.
pub fn read_behind(view: &View, run: &WorkflowRun, step: u32) -> StoreResult<Vec<StaleResult>> {
    let mut found = Vec::new();
    if let Some(link) = view.run(run.id)?.as_ref().and_then(|run| run.step())
        && let Some(parent) = view.chains().workflow(link.run)?
    {
        found = read_behind(view, &parent, link.key.step)?;
    }
    if run.retry.is_none() {
        return Ok(found);
    }
    let successors = |step| Ok(view.step_edges(run, step)?.successors.iter().map(|next| next.step).collect());
    let behind = closure(vec![step], successors)?;
    let mut read = Vec::new();
    for step in behind.iter() {
        read.extend(reads(view, run, step)?);
    }
    for step in ancestors(view, run, step)?.iter() {
        read.extend(view.step_row(run.id, StepKey::whole(step))?.history.accepted.map(|_| step));
    }
    for step in closure(read, |step| reads(view, run, step))?.iter() {
        let definition = view.compiled_step(run, step)?;
        let whole = view.step_row(run.id, StepKey::whole(step))?;
        let items = (0..whole.item_rows()).map(|position| view.step_row(run.id, whole.item_key(step, position)));
        for row in items.chain([Ok(whole.clone())]) {
            let row = row?;
            if found.len() < MAX_SHOWN && may_be_stale(run, definition.numbered(step), &row) {
                let mut result = StaleResult::default();
                result.step.clone_from(&definition.name);
                result.input = input_of(view, run, &row)?;
                found.push(result);
                break;
            }
        }
    }
    Ok(found)
}

/// Returns whether skipping a `task` step would let a stale result past an approval in its child workflows.
pub fn skips_approval(view: &View, run: &WorkflowRun, step: NumberedStep<'_>) -> StoreResult<bool> {
    let mut names = Vec::from_iter(step.task().filter(|_| run.recovery.options.may_be_stale).map(str::to_owned));
    let mut seen = BTreeSet::new();
    while let Some(name) = names.pop() {
        let task = view.find_task(&TaskName { namespace: run.context.namespace.clone(), name })?;
        let Some(task) = task.filter(|it| it.flow.iter().any(|flow| flow.is_workflow) && seen.insert(it.id)) else {
            continue;
        };
        if view.graph_header(task.id, task.version)?.has_signals {
            return Ok(!read_behind(view, run, step.number)?.is_empty());
        }
        names.extend(view.calls_of(&task)?);
    }
    Ok(false)
}

/// Returns whether a result is kept from another input, or may be when its step has its turn.
fn may_be_stale(run: &WorkflowRun, step: NumberedStep<'_>, row: &StepRow) -> bool {
    if row.stage.state().has_ended() {
        return row.history.is_stale && row.stands();
    }
    let options = &run.recovery.options;
    let is_accepted = options.keep.contains(step.number) || options.child_keep.iter().any(|(of, _)| *of == step.number);
    let has_other_payload = run.chain.is_some_and(|chain| chain.had_other_payload);
    let is_unchecked = row.record.made_by.is_some() && (step.action.with.is_none() || row.work.input.is_none());
    if row.record.holds_latest {
        return is_accepted || has_other_payload || row.history.is_stale;
    }
    row.stands() && step.does_work() && (is_accepted || is_unchecked || row.history.is_stale)
}

fn input_of(view: &View, run: &WorkflowRun, row: &StepRow) -> StoreResult<Option<Json>> {
    if let Some(child) = row.record.latest.map(|id| view.chains().workflow(id)).transpose()?.flatten() {
        for step in 0..child.graph.steps {
            let row = view.step_row(child.id, StepKey::whole(step))?;
            if row.history.is_stale {
                return input_of(view, &child, &row);
            }
        }
    }
    match row.record.run.map(|id| view.run(id)).transpose()?.flatten() {
        Some(made) => view.own_payload(&made),
        None => row.record.made_by.map_or(Ok(None), |earlier| view.earlier_payload(run.id, earlier)),
    }
}

/// Returns the steps that a step's `if`, `for_each` and `with` read.
pub(super) fn reads(view: &View, run: &WorkflowRun, step: u32) -> StoreResult<Vec<u32>> {
    let CompiledStep { condition, for_each, action, .. } = view.compiled_step(run, step)?;
    let texts = [condition.map(|text| Json::from_value(&text.into())), for_each.map(|it| it.items), action.with];
    let mut names = Vec::new();
    for references in texts.iter().flatten().filter_map(|text| Some(Template::parse(text).ok()?.references())) {
        if references.variables.contains(&Variable::First) {
            names.extend(view.step_edges(run, step)?.needs);
        }
        names.extend(references.steps);
    }
    names.iter().filter_map(|name| view.step_number(run, name).transpose()).collect()
}

/// Returns a step and all that it needs, directly or through others.
pub fn ancestors(view: &View, run: &WorkflowRun, step: u32) -> StoreResult<StepSet> {
    closure(vec![step], |step| {
        view.step_edges(run, step)?.needs.iter().filter_map(|name| view.step_number(run, name).transpose()).collect()
    })
}

/// Returns these steps, and all that `next` leads to from them.
fn closure(mut steps: Vec<u32>, next: impl Fn(u32) -> StoreResult<Vec<u32>>) -> StoreResult<StepSet> {
    let mut found = StepSet::default();
    while let Some(step) = steps.pop() {
        if !found.contains(step) {
            found.insert(step);
            steps.extend(next(step)?);
        }
    }
    Ok(found)
}
