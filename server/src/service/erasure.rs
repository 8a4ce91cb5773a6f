//! Erases the data of the runs with given labels, a page at a time. Repeating a request is safe.

use campanile_model::api::{EraseRequest, ErasedRuns, RemainingReason, RemainingRun};
use campanile_model::{Code, Command, Erasure, Labels, Reply, Run, RunId};
use campanile_store::{RunFilter, View};

use super::selections::is_cancelled_by;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, op};
use crate::definition::check_labels;
use crate::error::unexpected_reply;

/// What a page of runs needs.
#[derive(Default)]
struct Selection {
    /// The result, if nothing is changed. It counts the runs in `erase` as erased.
    result: ErasedRuns,
    cancel: Vec<RunId>,
    erase: Vec<RunId>,
    next: Option<RunId>,
}

impl Service {
    /// Erases the finished runs of one page, and cancels its live ones. Also returns the run after which the next page
    /// begins.
    pub async fn erase_runs(
        &self,
        by: &Principal,
        namespace: String,
        request: EraseRequest,
        after: RunId,
    ) -> ServiceResult<(ErasedRuns, Option<RunId>)> {
        self.authorize(&op::ERASE_RUNS, by, Some(&namespace)).await?;
        let EraseRequest { run_labels, dry_run, .. } = request;
        if run_labels.is_empty() {
            return Err(ServiceError::field(Code::InvalidField, "run_labels", "give at least one label"));
        }
        check_labels("run_labels", &run_labels)?;
        self.barrier(Consistency::Linearizable).await?;
        let name = namespace.clone();
        let Selection { mut result, cancel, erase, next } =
            self.read(&namespace, move |view| select(view, &name, &run_labels, after)).await?;
        if dry_run || (cancel.is_empty() && erase.is_empty()) {
            return Ok((result, next));
        }
        self.commit_erasure(by, &namespace, cancel, &erase).await?;
        // A retry may have come first.
        let unread =
            |_| ServiceError::new(Code::OutcomeUnknown, "the erasure was accepted, but its runs cannot be read");
        self.barrier(Consistency::Linearizable).await.map_err(unread)?;
        let skipped = self.read(&namespace, move |view| not_erased(view, erase)).await.map_err(unread)?;
        result.erased -= skipped.len() as u64;
        result.remaining.extend(skipped.into_iter().map(|run| RemainingRun { run, reason: RemainingReason::Live }));
        Ok((result, next))
    }

    /// Writes as many commands as the runs need, and at least one.
    async fn commit_erasure(
        &self,
        by: &Principal,
        namespace: &str,
        mut cancel: Vec<RunId>,
        mut erase: &[RunId],
    ) -> ServiceResult<()> {
        loop {
            let cancel = std::mem::take(&mut cancel);
            let command = Command::EraseRuns { namespace: namespace.to_owned(), cancel, erase: erase.to_vec() };
            match self.write(by, command).await? {
                Reply::Lines { done } if done as usize == erase.len() => return Ok(()),
                Reply::Lines { done } => erase = &erase[done as usize..],
                other => return Err(unexpected_reply(&other, "an erasure")),
            }
        }
    }
}

fn select(view: &View, namespace: &str, labels: &Labels, after: RunId) -> ServiceResult<Selection> {
    check_namespace(view, namespace)?;
    let filter = RunFilter { run_labels: labels.clone().into_iter().collect(), ..RunFilter::default() };
    let (runs, next) = view.runs_with_labels(namespace, labels, after)?;
    let mut selection = Selection { next, ..Selection::default() };
    for run in runs {
        let obstacle = if run.is_erased() { None } else { view.erasure_obstacle(&run, namespace)? };
        let Some(reason) = obstacle else {
            selection.result.erased += 1;
            selection.erase.extend((!is_done(&run)).then_some(run.id));
            continue;
        };
        selection.result.remaining.push(RemainingRun { run: run.id, reason });
        if !run.state.is_finished() && run.is_listed() && is_cancelled_by(view, &filter, &run)? {
            selection.cancel.push(run.id);
        }
    }
    // The newest go first, so that a cancel lets no waiting run start.
    selection.cancel.reverse();
    Ok(selection)
}

fn is_done(run: &Run) -> bool {
    run.details.erasure == Some(Erasure::Done)
}

fn not_erased(view: &View, runs: Vec<RunId>) -> ServiceResult<Vec<RunId>> {
    let mut found = Vec::new();
    for id in runs {
        found.extend(view.run(id)?.filter(|run| !is_done(run)).map(|run| run.id));
    }
    Ok(found)
}
