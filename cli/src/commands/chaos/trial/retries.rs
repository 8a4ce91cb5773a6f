//! Retries the run that a fault has failed. A retry is a new run, so it catches keys that last only for one.

use campanile_model::api::{RetryFrom, RetryRequest};
use campanile_model::{Delivery, Join, RunId, Step};

use super::{FAILED, Trial};
use crate::commands::chaos::faults::{Kind, Moment};
use crate::commands::failure::Failure;
use crate::commands::task::random_key;

impl Trial<'_> {
    /// Retries the top-level runs that a fault has failed, as a person would. Returns whether there was one.
    pub(super) async fn retry_runs(&self) -> Result<bool, Failure> {
        let faults: Vec<_> = self.proxy.state().faults.iter().map(|it| (it.fault.clone(), it.hit.clone())).collect();
        let mut has_retried = false;
        for (fault, hit) in faults {
            let Some(run) = hit.first().filter(|_| fault.kind == Kind::Fail || fault.moment == Moment::Last) else {
                continue;
            };
            let Some(top) = self.with_parents(*run).await.pop() else { continue };
            let has_pieces = top.steps.is_some() || top.parts.is_some();
            // A plain job that was failed before it began has nothing to get wrong.
            let has_work = has_pieces || top.durable || fault.kind == Kind::Lost;
            if !has_work || !FAILED.contains(&top.state) || top.retried_as.is_some() {
                continue;
            }
            let request = RetryRequest { from: has_pieces.then_some(RetryFrom::Failed), ..RetryRequest::default() };
            match self.proxy.client.retry_run(top.id, &request, Some(&random_key())).await {
                Err(refusal) if refusal.code() == Some("retry_refused") => {}
                started => has_retried |= !started?.deduplicated,
            }
        }
        Ok(has_retried)
    }

    /// Returns whether a run can fail and be retried without other work being done for its failure.
    pub(super) async fn may_be_retried(&self, run: RunId) -> bool {
        for run in self.with_parents(run).await {
            let spec = run.task.as_ref().and_then(|task| self.proxy.state().tasks.get(task).cloned());
            let Some(spec) = spec else { return false };
            let has_other_path = spec.target.workflow().is_some_and(|workflow| {
                let is_special = |step: &Step| step.optional || step.join != Join::default();
                !workflow.finally.is_empty() || workflow.steps.iter().any(|(_, step)| is_special(step))
            });
            let has_successor = spec.on_failure.is_some() || spec.on_end.is_some();
            if has_other_path || has_successor || run.called_by.is_some() || spec.delivery == Delivery::AtMostOnce {
                return false;
            }
        }
        true
    }
}
