//! Operations on runs and the ledger, which records whether each occurrence fired, and if not, why.

use campanile_model::api::{LedgerLineView, LedgerView, RunView};
use campanile_model::{
    CloudEvent, Code, Command, Json, Millis, OccurrenceId, Origin, Reason, Run, RunId, RunState, TaskId, TaskName,
    TaskState, Timestamp, limits,
};
use campanile_seam::knob;
use campanile_store::{LedgerQuery, LedgerRecord, RunBlob, RunQuery, View};

use super::admission::check_page_size;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, check_namespace, find_task, op};

/// How long the answer to a cancel waits for the run's worker.
const STOP_WAIT: Millis = Millis::from_secs(1);

impl Service {
    /// Lists a task's runs, newest first.
    pub async fn list_runs(
        &self,
        by: &Principal,
        task: TaskName,
        query: RunQuery,
        consistency: Consistency,
    ) -> ServiceResult<Listed<RunView>> {
        self.authorize(&op::LIST_RUNS, by, Some(&task.namespace)).await?;
        check_page_size(query.max)?;
        self.barrier(consistency).await?;
        let namespace = task.namespace.clone();
        let page = self.read(&namespace, move |view| {
            let task = find_task(view, &task)?;
            let page = view.runs_and_jobs_of(&task, &query)?;
            let name = task.display_name();
            let items = page.items.into_iter().map(|run| summary(view, run, name.clone()));
            Ok((items.collect::<ServiceResult<_>>()?, page.next))
        });
        page.await
    }

    /// Lists one page of a fan-out's child runs, in order, with their outputs.
    pub async fn list_parts(
        &self,
        by: &Principal,
        namespace: String,
        run: RunId,
        max: usize,
        after: Option<Vec<u8>>,
        consistency: Consistency,
    ) -> ServiceResult<Listed<RunView>> {
        self.authorize(&op::RUN_PARTS, by, Some(&namespace)).await?;
        check_page_size(max)?;
        self.barrier(consistency).await?;
        self.read(&namespace.clone(), move |view| parts_of(view, &find_run(view, &namespace, run)?.0, max, after)).await
    }

    /// Cancels a run. `grace` gives its worker time to end it first. An attempt already sent cannot be recalled, but
    /// its outcome is rejected.
    pub async fn cancel_run(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        grace: Millis,
    ) -> ServiceResult<RunView> {
        self.authorize(&op::CANCEL_RUN, by, Some(namespace)).await?;
        if grace > limits::CANCEL_GRACE_MAX {
            let message = format!("{grace} is more than {}", limits::CANCEL_GRACE_MAX);
            return Err(ServiceError::field(Code::LimitExceeded, "grace", message));
        }
        let owned_namespace = namespace.to_owned();
        let command = if grace == Millis(0) {
            Command::CancelRun { namespace: owned_namespace, run }
        } else {
            Command::StopRun { namespace: owned_namespace, run, within: grace }
        };
        self.write(by, command).await?;
        // A run that holds a permit ends when its worker has stopped it, which most do at once.
        if grace == Millis(0)
            && self.barrier(Consistency::Linearizable).await.is_ok()
            && self.view().run(run).is_ok_and(|run| run.is_some_and(|run| run.lease().is_some()))
        {
            self.wait_for_end(run, STOP_WAIT).await;
        }
        self.cancelled_run(by, namespace, run).await
    }

    /// Reads a run whose cancel was accepted.
    pub(super) async fn cancelled_run(&self, by: &Principal, namespace: &str, run: RunId) -> ServiceResult<RunView> {
        // The cancellation is committed, so a failed read must not look like a rejection.
        let outcome_unknown =
            |_| ServiceError::new(Code::OutcomeUnknown, "the cancellation was accepted, but the run cannot be read");
        // The run may have been deleted with its task meanwhile.
        self.changed_run(by, namespace, run).await.map_err(outcome_unknown)
    }

    /// Sets the priority of a run that has not ended.
    pub async fn prioritize_run(
        &self,
        by: &Principal,
        namespace: &str,
        run: RunId,
        priority: i8,
    ) -> ServiceResult<RunView> {
        self.authorize(&op::PRIORITIZE_RUN, by, Some(namespace)).await?;
        check_priority(priority)?;
        self.write(by, Command::PrioritizeRun { namespace: namespace.to_owned(), run, priority }).await?;
        self.changed_run(by, namespace, run).await
    }

    /// Starts the next attempt of a run that is waiting to retry.
    pub async fn retry_now(&self, by: &Principal, namespace: &str, run: RunId) -> ServiceResult<RunView> {
        self.authorize(&op::RETRY_RUN_NOW, by, Some(namespace)).await?;
        if let Err(error) = self.write(by, Command::RetryNow { namespace: namespace.to_owned(), run }).await {
            let is_active = |state: RunState| !state.is_finished() && state != RunState::Retrying;
            return Err(self.add_explanation(by, namespace, run, error, is_active).await);
        }
        // The retry is committed, so a failed read must not look like a rejection.
        let outcome_unknown =
            |_| ServiceError::new(Code::OutcomeUnknown, "the retry was accepted, but the run cannot be read");
        self.changed_run(by, namespace, run).await.map_err(outcome_unknown)
    }

    /// Reads a run after a change. Omits its payload, output and attempts if the caller may not read the namespace.
    pub(super) async fn changed_run(&self, by: &Principal, namespace: &str, run: RunId) -> ServiceResult<RunView> {
        self.barrier(Consistency::Linearizable).await?;
        let view = self.run_with_webhook_ids(namespace, run)?;
        if by.may_read(namespace) {
            return Ok(view);
        }
        Ok(RunView {
            payload: None,
            output: None,
            stack: None,
            output_tail: None,
            progress_data: None,
            error: None,
            attempts: Vec::new(),
            ..view
        })
    }

    /// Returns a page of a task's ledger, oldest first, and the cursor of the next page.
    pub async fn ledger(
        &self,
        by: &Principal,
        task: TaskName,
        query: LedgerQuery,
        consistency: Consistency,
    ) -> ServiceResult<(LedgerView, Option<Vec<u8>>)> {
        self.authorize(&op::GET_LEDGER, by, Some(&task.namespace)).await?;
        check_page_size(query.max)?;
        self.barrier(consistency).await?;
        self.read(&task.namespace.clone(), move |view| ledger_of(view, &task, &query)).await
    }
}

pub(super) fn check_priority(priority: i8) -> ServiceResult<()> {
    if (-100..=100).contains(&priority) {
        return Ok(());
    }
    Err(ServiceError::field(Code::LimitExceeded, "priority", format!("{priority} is not between -100 and 100")))
}

/// Returns a run of this namespace, with its payload and output.
pub fn run_view(view: &View, namespace: &str, id: RunId) -> ServiceResult<RunView> {
    let (run, task) = find_run(view, namespace, id)?;
    // Include the task's payload, so that the caller can see it before retrying with a different one.
    let payload = match (view.own_payload(&run)?, if run.is_workflow() { view.workflow_run(id)? } else { None }) {
        (Some(payload), _) => Some(payload),
        (None, Some(workflow)) => view.workflow_payload(&workflow)?,
        (None, None) => view.run_spec(&run)?.and_then(|spec| spec.payload),
    };
    let text = |is_stored: bool, kind| -> ServiceResult<Option<String>> {
        let json = if is_stored { view.run_blob(id, kind)? } else { None };
        Ok(json.and_then(|json| serde_json::from_str(json.as_str()).ok()).filter(|text: &String| !text.is_empty()))
    };
    let stack = text(run.details.has_stack, RunBlob::Stack)?;
    let output_tail = text(run.details.has_output_tail, RunBlob::OutputTail)?;
    let left = if run.in_doubt() > 0 || run.owes_undo() { view.chains().workflow(id)? } else { None };
    let unsettled = match left {
        Some(left) => view.chains().unsettled(&left, limits::PAGE_ITEMS_DEFAULT)?,
        None => super::journals::unsettled(view, &run)?,
    };
    let progress_data = if run.details.has_progress_data { view.run_blob(id, RunBlob::Progress)? } else { None };
    let payload = payload.filter(|_| !run.is_erased());
    Ok(RunView { payload, stack, output_tail, progress_data, unsettled, ..with_output(view, run, task)? })
}

/// Returns a run of this namespace, and the name of its task.
pub fn find_run(view: &View, namespace: &str, id: RunId) -> ServiceResult<(Run, String)> {
    check_namespace(view, namespace)?;
    let missing = || {
        ServiceError::new(
            Code::RunNotFound,
            format!("there is no run {id}; if it has ended, its task's retention may have removed it"),
        )
    };
    let run = view.run_or_delayed(id)?.ok_or_else(missing)?;
    // A leftover task may belong to an earlier namespace of the same name.
    let current = view.namespace(namespace)?;
    let is_current = |task: &TaskState| current.as_ref().is_none_or(|current| current.owns(task));
    let in_namespace = |task: &TaskState| task.namespace == namespace && is_current(task);
    let task = view.task(run.task)?.filter(|task| in_namespace(task));
    Ok((run, task.ok_or_else(missing)?.display_name()))
}

pub(super) fn output_of(view: &View, run: &Run) -> ServiceResult<Option<Json>> {
    Ok(if run.may_have_output() { view.run_blob(run.id, RunBlob::Output)? } else { None })
}

fn with_output(view: &View, run: Run, task: String) -> ServiceResult<RunView> {
    Ok(RunView { output: output_of(view, &run)?, ..summary(view, run, task)? })
}

/// Builds a run's view without its payload and output.
pub(super) fn summary(view: &View, run: Run, task: String) -> ServiceResult<RunView> {
    let workflow = if run.is_workflow() { view.workflow_run(run.id)? } else { None };
    let summary = RunView::new(run, Some(task));
    let Some(workflow) = workflow else { return Ok(summary) };
    let ending = workflow.outcome.filter(|_| !summary.state.is_finished());
    let paused = workflow.paused;
    let failed_undos = workflow.failed_undos;
    let error = (ending == Some(RunState::Failed)).then(|| workflow.error.clone()).or(summary.error.clone());
    Ok(RunView { steps: Some(workflow.step_counts()), error, paused, ending, failed_undos, ..summary })
}

/// Reads a page of child runs. The page ends early if their outputs reach the size limit.
fn parts_of(view: &View, parent: &Run, max: usize, after: Option<Vec<u8>>) -> ServiceResult<Listed<RunView>> {
    let page = view.parts_of(parent, after.as_deref(), max)?;
    let full_len = page.items.len();
    let mut next = page.next;
    let mut items = Vec::with_capacity(full_len);
    let mut bytes = 0;
    for run in page.items {
        // The task of a child run has no name but its id.
        let task = run.task.to_string();
        let part = with_output(view, run, task)?;
        bytes += part.output.as_ref().map_or(0, |output| output.len());
        items.push(part);
        if bytes >= knob!(PageBytes, limits::PAGE_BYTES) {
            break;
        }
    }
    if items.len() < full_len {
        // Read the shortened page again to get its cursor.
        next = view.parts_of(parent, after.as_deref(), items.len())?.next;
    }
    Ok((items, next))
}

fn ledger_of(view: &View, task: &TaskName, query: &LedgerQuery) -> ServiceResult<(LedgerView, Option<Vec<u8>>)> {
    let task = find_task(view, task)?;
    let page = view.ledger(task.id, query)?;
    let items =
        page.items.into_iter().map(|entry| ledger_entry_view(view, task.id, entry)).collect::<ServiceResult<_>>()?;
    let ledger = LedgerView {
        task_id: task.id,
        decided_until: (task.decided_until > Timestamp::MIN).then_some(task.decided_until),
        tally: task.tally,
        folded: task.folded,
        items,
        next_page_token: None,
    };
    Ok((ledger, page.next))
}

fn ledger_entry_view(view: &View, task: TaskId, entry: LedgerRecord) -> ServiceResult<LedgerLineView> {
    let run = match entry.run {
        Some(run) => view.run(run)?,
        None => None,
    };
    let id = OccurrenceId { task, scheduled_at: entry.scheduled_at, origin: entry.origin.in_id() };
    let id = run.as_ref().map_or(id, Run::occurrence);
    let (event, detail) = entry.unfired.map(|unfired| (unfired.event, unfired.detail)).unzip();
    let fired_by = run.as_ref().and_then(Run::event).filter(|_| matches!(entry.origin, Origin::Event(_)));
    let event = event.or_else(|| fired_by.map(|event| CloudEvent::new(&event.kind, &event.source, &event.id)));
    let reason = match &run {
        Some(run) if run.state == RunState::Missed && !run.is_unfired() => Some(Reason::NotStarted),
        Some(run) if run.replaced_by().is_some() => Some(Reason::Replaced),
        _ => entry.reason,
    };
    Ok(LedgerLineView {
        kind: reason.map_or(entry.kind, Reason::kind),
        reason,
        origin: entry.origin.into(),
        backfill: run.as_ref().is_some_and(Run::is_backfill),
        scheduled_at: entry.scheduled_at,
        last: entry.last,
        count: entry.count,
        version: entry.version.or(run.as_ref().filter(|run| run.is_unfired()).map(|run| run.version)),
        occurrence_id: (entry.count == 1).then_some(id),
        run: entry.run,
        run_state: run.map(|run| run.state),
        event,
        detail: detail.filter(|detail| !detail.is_empty()),
    })
}
