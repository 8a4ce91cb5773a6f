//! [`Chains`], and how it finds the runs of a chain. The other files of this folder add its methods.

use campanile_model::{Phase, Run, RunId, RunState, WorkflowRun};

use crate::engine::Read;
use crate::error::StoreResult;
use crate::{lookups, schema};

#[derive(Clone, Copy)]
pub struct Chains<'a>(pub(crate) &'a dyn Read);

impl Chains<'_> {
    /// The most retries that are followed to find the newest run of a chain.
    pub(crate) const MAX_RETRIES: usize = 256;

    /// Returns the id of the newest run of a chain, and that run unless retention has removed it.
    pub fn newest(self, mut id: RunId) -> StoreResult<(RunId, Option<Run>)> {
        for _ in 0..Self::MAX_RETRIES {
            let Some(run) = lookups::run_or_delayed(self.0, id)? else { break };
            match lookups::retried_as(self.0, &run)? {
                Some(retry) => id = retry,
                None => return Ok((id, Some(run))),
            }
        }
        Ok((id, None))
    }

    /// Returns the state of a workflow run, unless retention has begun to remove it.
    pub fn workflow(self, id: RunId) -> StoreResult<Option<WorkflowRun>> {
        Ok(schema::workflow_run(self.0, id)?.filter(|run| run.phase <= Phase::Done))
    }

    /// Returns how the retry of a top-level run names a step of this run.
    pub fn path(self, run: &WorkflowRun, mut name: String) -> StoreResult<String> {
        for id in run.ancestors.iter().chain([&run.id]).rev().take(run.ancestors.len()) {
            if let Some(link) = lookups::run(self.0, *id)?.as_ref().and_then(Run::step) {
                name = format!("{}/{name}", link.step);
            }
        }
        Ok(name)
    }

    /// Returns the newest run of the top-level chain that a run works for.
    pub(crate) fn top(self, run: &Run) -> StoreResult<RunId> {
        let above = run.for_step().map(|(id, _)| self.newest(id)).transpose()?.and_then(|(_, above)| above);
        above.map_or(Ok(run.id), |above| self.top(&above))
    }

    /// Returns whether a later run of a workflow's chain may still undo a result with this run's outputs.
    pub(crate) fn is_needed_for_undos(self, run: &Run) -> StoreResult<bool> {
        let Some(retry) = run.details.retried_as else { return Ok(false) };
        let newest = self.workflow(self.newest(retry)?.0)?.filter(WorkflowRun::has_records);
        Ok(newest.is_some_and(|newest| {
            let may_be_undone = newest.outcome != Some(RunState::Succeeded) || newest.holders > 0;
            newest.phase < Phase::Done || (may_be_undone && (newest.has_undos || newest.recovery.in_doubt > 0))
        }))
    }
}
