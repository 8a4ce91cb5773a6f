//! Lists the steps of a namespace that wait for a signal.

use campanile_model::api::ApprovalView;
use campanile_model::{Code, Json, Phase, RunId, StepKey, WorkflowRun, limits};
use campanile_seam::knob;
use campanile_store::{StoreResult, View, approval_position};

use super::admission::check_page_size;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, journals, op};

/// How many earlier runs of a chain of retries are searched for a rejection.
const MAX_RETRIES_READ: usize = 20;

/// Selects a page of approvals.
pub struct ApprovalQuery {
    /// The name of the workflow's task, or of one above it.
    pub task: Option<String>,
    pub max: usize,
    /// The position that the previous page returned.
    pub after: Option<Vec<u8>>,
}

impl Service {
    /// Lists the steps that wait for a signal, oldest run first.
    pub async fn list_approvals(
        &self,
        by: &Principal,
        namespace: String,
        query: ApprovalQuery,
        consistency: Consistency,
    ) -> ServiceResult<Listed<ApprovalView>> {
        self.authorize(&op::LIST_APPROVALS, by, Some(&namespace)).await?;
        check_page_size(query.max)?;
        self.barrier(consistency).await?;
        self.read(&namespace.clone(), move |view| page(view, &namespace, &query)).await
    }
}

fn page(view: &View, namespace: &str, query: &ApprovalQuery) -> ServiceResult<Listed<ApprovalView>> {
    check_namespace(view, namespace)?;
    if view.has_approvals_to_index()? {
        let message = "the approvals from before the upgrade are not all listed yet; try again shortly, or after a \
                       restored cluster is resumed";
        return Err(ServiceError::new(Code::NotReady, message));
    }
    let mut items = Vec::new();
    let mut bytes = 0;
    let mut last = None;
    for (scanned, row) in view.approvals(namespace, query.after.as_deref().unwrap_or_default()).enumerate() {
        let is_full = items.len() == query.max || bytes >= knob!(PageBytes, limits::PAGE_BYTES);
        if is_full || scanned == knob!(ScanRows, limits::SCAN_ROWS) {
            return Ok((items, last));
        }
        let (id, step) = row?;
        last = Some(approval_position(id, step));
        let run = view.workflow_run(id)?;
        let parents = journals::parents(view, id)?;
        let is_wanted = |own: &String| {
            query.task.as_ref().is_none_or(|task| own == task || parents.iter().any(|it| it.task == *task))
        };
        let approval = match run {
            Some(run) if run.is_stopping() || !is_wanted(&run.context.name) => None,
            Some(run) => Some(describe(view, &run, step)?),
            None => journals::approval(view, id)?.filter(|approval| is_wanted(&approval.task)),
        };
        if let Some(mut approval) = approval {
            approval.parents = parents;
            let stale = approval.stale.iter().filter_map(|stale| stale.input.as_ref());
            bytes += approval.data.iter().chain(stale).map(Json::len).sum::<usize>()
                + approval.prompt.as_ref().map_or(0, String::len);
            items.push(approval);
        }
    }
    Ok((items, None))
}

fn describe(view: &View, run: &WorkflowRun, step: u32) -> StoreResult<ApprovalView> {
    let definition = view.compiled_step(run, step)?;
    let row = view.step_row(run.id, StepKey::whole(step))?;
    let signal = definition.signal().cloned().unwrap_or_default();
    let mut approval = ApprovalView::default();
    approval.task = run.context.name.clone();
    approval.run = run.id;
    approval.step = definition.name;
    approval.since = row.started_at.unwrap_or_default();
    approval.until = row.until;
    approval.prompt = signal.prompt;
    approval.fail_unless = signal.fail_unless;
    approval.data =
        if definition.action.with.is_some() { view.step_input(run.id, step)? } else { view.workflow_payload(run)? };
    let parents = run.ancestors.iter().filter_map(|id| view.workflow_run(*id).transpose());
    let parents = parents.collect::<StoreResult<Vec<_>>>()?;
    for run in parents.iter().chain([run]) {
        approval.paused |= run.paused;
        approval.failure =
            (run.phase == Phase::Steps && run.outcome.is_some()).then(|| run.error.clone()).or(approval.failure);
        approval.not_by.extend(run.context.starters.iter().filter(|_| signal.not_by_starter).cloned());
        approval.rejected_before = earlier_rejection(view, run.id)?.or(approval.rejected_before);
    }
    approval.stale = crate::workflows::stale::read_behind(view, run, step)?;
    approval.not_by.sort_unstable();
    approval.not_by.dedup();
    Ok(approval)
}

/// Describes the latest rejection among the runs that a run retries, as far as retention has kept them.
fn earlier_rejection(view: &View, mut id: RunId) -> StoreResult<Option<String>> {
    for _ in 0..MAX_RETRIES_READ {
        let Some(earlier) = view.run(id)?.and_then(|run| run.retry_of) else { break };
        if let Some(rejected) = view.workflow_run(earlier)?.filter(|run| !run.rejection.is_empty()) {
            return Ok(Some(format!("in run {earlier}, {}", rejected.rejection)));
        }
        id = earlier;
    }
    Ok(None)
}
