//! What a person needs to settle work: the id that its receiver has seen, and what was undone meanwhile.

use campanile_model::api::{RunView, UnsettledWork, Warning};
use campanile_model::{Run, RunId, Target, TaskSpec, WorkState};
use campanile_store::{StoreResult, View};

use super::{Service, ServiceResult};
use crate::workflows::plan_warnings::list;
use crate::workflows::stale::ancestors;

impl Service {
    /// Reads a run with the `webhook-id`s of its unsettled work.
    pub(super) fn run_with_webhook_ids(&self, namespace: &str, id: RunId) -> ServiceResult<RunView> {
        let view = self.view();
        let mut shown = super::runs::run_view(&view, namespace, id)?;
        let Some(cluster) = self.replica.cluster_id() else { return Ok(shown) };
        if shown.in_doubt > 0
            && let Some(run) = view.run(id)?
            && is_webhook(view.run_spec(&run)?.as_ref())
        {
            shown.webhook_id = Some(cluster.webhook_id(run.work_id()));
        }
        for work in &mut shown.unsettled {
            if is_webhook(spec_of(&view, work)?.as_ref()) {
                work.webhook_id = work.work_id.map(|id| cluster.webhook_id(id));
            }
        }
        Ok(shown)
    }
}

fn is_webhook(spec: Option<&TaskSpec>) -> bool {
    spec.is_some_and(|spec| matches!(spec.target, Target::Http(_)))
}

/// Returns the definition by which the work of a workflow's step is sent.
fn spec_of(view: &View, work: &UnsettledWork) -> StoreResult<Option<TaskSpec>> {
    let Some(run) = view.chains().workflow(work.run)? else { return Ok(None) };
    let Some(number) = view.step_number(&run, &work.step)? else { return Ok(None) };
    let step = view.compiled_step(&run, number)?;
    let action = step.action(work.undo);
    match view.chains().task_of(&run.context.namespace, action)? {
        Some(task) => view.spec(task.id, task.version),
        None => Ok(action.spec().cloned()),
    }
}

/// Warns if steps before one that is now settled as made were undone, also in the parents of its run.
pub(super) fn undone_before(view: &View, id: RunId, step: &str) -> StoreResult<Option<Warning>> {
    let Some(run) = view.chains().workflow(id)? else { return Ok(None) };
    let mut next = view.step_number(&run, step)?.map(|number| (run, number));
    let mut names = Vec::new();
    let mut top = id;
    while let Some((run, number)) = next.take() {
        for before in ancestors(view, &run, number)?.iter().filter(|before| *before != number) {
            let definition = view.compiled_step(&run, before)?;
            let is_undone = view.chains().records(&run, definition.numbered(before))?.iter().any(|(_, found)| {
                let has_undone_child = found.child.as_ref().is_some_and(|child| child.only_undoes());
                has_undone_child || (found.row.work.state == WorkState::Undone && definition.undo.is_some())
            });
            names.extend(is_undone.then_some(definition.name));
        }
        top = view.chains().newest(run.id)?.0;
        if let Some((parent, key)) = view.run(run.id)?.as_ref().and_then(Run::for_step) {
            next = view.chains().workflow(parent)?.map(|parent| (parent, key.step));
        }
    }
    Ok((!names.is_empty()).then(|| {
        let message = format!(
            "step {step:?} is made, but these steps before it were undone: {}; `campanile workflow retry {top}` runs them \
             again, and keeps it",
            list(names)
        );
        Warning::new("undone_before", message)
    }))
}

/// Warns if a later step has decided by the failure of one that is now settled as made, and has had an effect.
pub(super) fn replaced_meanwhile(view: &View, id: RunId, step: &str) -> StoreResult<Option<Warning>> {
    let Some(run) = view.chains().workflow(id)? else { return Ok(None) };
    let Some(number) = view.step_number(&run, step)? else { return Ok(None) };
    let is_replaced = view.chains().is_relied_on(&run, number, |later| later.may_read(step, true))?;
    Ok(is_replaced.then(|| {
        let message = format!(
            "step {step:?} is made, but later steps have run because it seemed to have failed; if they did the same work, \
             take one of the two back at its receiver. `campanile workflow show {id}` lists them"
        );
        Warning::new("made_twice", message)
    }))
}
