//! Decides whether the data of a run is still needed. `apply` and `view` share this rule.

use campanile_model::api::RemainingReason;
use campanile_model::{OnEndState, Phase, Run};

use crate::chains::Chains;
use crate::engine::Read;
use crate::error::StoreResult;
use crate::{lookups, schema};

/// Returns why a run of this namespace cannot be erased yet. The runs above it and their retries may read its data.
pub(crate) fn obstacle(read: &dyn Read, run: &Run, namespace: &str) -> StoreResult<Option<RemainingReason>> {
    let mut found = None;
    let mut next = Some(run.clone());
    while let Some(current) = next {
        let newest = Chains(read).newest(current.id)?.1.filter(|newest| newest.id != current.id);
        for run in newest.iter().chain([&current]) {
            if is_at_work(read, run)? {
                return Ok(Some(RemainingReason::Live));
            }
            if schema::is_unsettled(read, namespace, run)? {
                found = Some(RemainingReason::Unsettled);
            }
        }
        let above = current.part().map(|part| part.of).or(current.started_by());
        next = above.map(|id| lookups::run(read, id)).transpose()?.flatten();
    }
    Ok(found)
}

/// Returns whether a run is live, or has yet to stop its steps or to pass its data on.
fn is_at_work(read: &dyn Read, run: &Run) -> StoreResult<bool> {
    if !run.state.is_finished() || run.is_on_end_due() {
        return Ok(true);
    }
    // A callback has a copy of the outcome, and no run with the labels until it fires.
    if let Some(OnEndState::Done { callback: Some(task), .. }) = run.flow.as_ref().map(|flow| &flow.followed)
        && schema::task(read, *task)?.is_some_and(|task| task.next.is_some())
    {
        return Ok(true);
    }
    if let Some(journal) = Chains(read).journal(run)? {
        return Ok(!journal.open.is_empty() || schema::is_live(read, journal.run)?);
    }
    let workflow = if run.is_workflow() { schema::workflow_run(read, run.id)? } else { None };
    Ok(workflow.is_some_and(|workflow| workflow.phase < Phase::Done || workflow.readers > 0))
}
