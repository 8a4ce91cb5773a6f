//! Cancels, retries or moves the runs that match a filter, a page at a time.
//!
//! Repeating a request is safe: a cancelled run no longer matches, and a run is retried only while nobody has done so.

use campanile_model::api::{RunSelection, SelectedRun};
use campanile_model::{
    Code, Command, Rejection, Reply, RetrySteps, Run, RunContext, RunSource, RunState, StartRun, TaskName,
    WorkflowAction, limits,
};
use campanile_store::{RunFilter, View};

use super::activity::check_run_filter;
use super::tasks::Listed;
use super::{Consistency, Principal, Service, ServiceError, ServiceResult, find_task, op};
use crate::error::unexpected_reply;

/// What is done with the selected runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunAction {
    Cancel,
    Retry,
    /// Moves them to the queue that their task has now.
    Move,
}

impl RunAction {
    /// Returns the states to select, after checking those that were asked for.
    fn states(self, asked: &[RunState]) -> ServiceResult<Vec<RunState>> {
        use RunState::{Cancelled, Failed, Missed, Pending, Retrying, Running, TimedOut};
        let (default, verb) = match self {
            Self::Cancel => ([Pending, Running, Retrying], "cancelled"),
            Self::Move => ([Pending, Running, Retrying], "moved"),
            Self::Retry => ([Failed, TimedOut, Missed], "retried by a filter"),
        };
        match asked.iter().find(|state| !default.contains(state) && (self, **state) != (Self::Retry, Cancelled)) {
            Some(state) => {
                let message = format!("a run in the state {} cannot be {verb}", state.as_str());
                Err(ServiceError::field(Code::InvalidField, "states", message))
            }
            None => Ok(if asked.is_empty() { &default } else { asked }.to_vec()),
        }
    }

    fn command(self, namespace: &str, item: &SelectedRun) -> Command {
        let namespace = namespace.to_owned();
        let run = item.run;
        match self {
            Self::Cancel => Command::CancelRun { namespace, run },
            Self::Move => Command::MoveRun { namespace, run },
            Self::Retry => Command::StartRun(Box::new(StartRun {
                namespace,
                what: RunSource::Letter(run),
                payload: None,
                carried: RunContext::default(),
                idempotency: None,
                options: None,
            })),
        }
    }
}

impl Service {
    /// Cancels, retries or moves one page of the selected runs, from the cursor `after`.
    pub async fn change_runs(
        &self,
        by: &Principal,
        namespace: String,
        action: RunAction,
        selection: RunSelection,
        after: Option<Vec<u8>>,
    ) -> ServiceResult<Listed<SelectedRun>> {
        let operation = match action {
            RunAction::Cancel => &op::CANCEL_RUNS,
            RunAction::Retry => &op::RETRY_RUNS,
            RunAction::Move => &op::MOVE_RUNS,
        };
        self.authorize(operation, by, Some(&namespace)).await?;
        let dry_run = selection.dry_run;
        let filter = filter_of(namespace.clone(), action, selection, after)?;
        self.barrier(Consistency::Linearizable).await?;
        let ((mut items, next), commands) = self.read(&namespace, move |view| select(view, action, &filter)).await?;
        let replies =
            if dry_run || commands.is_empty() { Vec::new() } else { self.write_in_steps(by, commands).await? };
        for (item, reply) in items.iter_mut().filter(|item| item.code.is_none()).zip(replies) {
            match reply {
                Reply::Run(started) | Reply::Delayed(started, _) => {
                    item.retried_as = (action == RunAction::Retry).then_some(started.run)
                }
                Reply::Deduplicated(holder) => {
                    leave(item, Rejection::new(Code::Deduplicated, format!("run {} holds its dedup key", holder.run)));
                }
                Reply::Rejected(rejection) => leave(item, rejection),
                other => return Err(unexpected_reply(&other, "a change of a run")),
            }
        }
        if action == RunAction::Retry && items.iter().any(|item| item.code.is_some()) {
            // A retry on this page may have taken over the runs of its steps. Without the barrier they count as failures.
            let _ = self.barrier(Consistency::Linearizable).await;
            mark_skipped(&self.view(), &mut items)?;
        }
        Ok((items, next))
    }
}

/// Marks the runs that were left because another run decides about them.
fn mark_skipped(view: &View, items: &mut [SelectedRun]) -> ServiceResult<()> {
    for item in items.iter_mut().filter(|item| item.code.is_some()) {
        let Some(run) = view.run(item.run)? else { continue };
        item.skipped = run.details.retried_as.is_some() || view.chains().objection(&run, None)?.is_some();
    }
    Ok(())
}

/// Validates a selection, and converts it.
fn filter_of(
    namespace: String,
    action: RunAction,
    selection: RunSelection,
    after: Option<Vec<u8>>,
) -> ServiceResult<RunFilter> {
    let RunSelection { task, states, run_labels, labels, delayed, since, until, all, max, .. } = selection;
    let has_labels = !run_labels.is_empty() || !labels.is_empty();
    if !(all || has_labels || task.is_some() || !states.is_empty() || delayed.is_some() || since.or(until).is_some()) {
        let message = "the selection has no condition; give one, or set all to true to mean every run of the namespace";
        return Err(ServiceError::field(Code::InvalidField, "all", message));
    }
    let max = max.map_or(limits::PAGE_ITEMS, |max| max as usize);
    if !(1..=limits::PAGE_ITEMS).contains(&max) {
        let message = format!("{max} is not between 1 and {}", limits::PAGE_ITEMS);
        return Err(ServiceError::field(Code::LimitExceeded, "max", message));
    }
    let labels = labels.into_iter().collect();
    let run_labels = run_labels.into_iter().collect();
    Ok(RunFilter {
        namespace,
        states: action.states(&states)?,
        since,
        until,
        labels,
        run_labels,
        task,
        // A delayed job is in no queue yet.
        delayed: delayed.or((action == RunAction::Move).then_some(false)),
        after,
        max,
    })
}

/// Returns a page of runs, and a command for each that is not left as it is.
fn select(view: &View, action: RunAction, filter: &RunFilter) -> ServiceResult<(Listed<SelectedRun>, Vec<Command>)> {
    check_run_filter(view, filter)?;
    // Retries and moves keep the order of their runs. A cancel begins with the newest, and so lets no waiting run start.
    let (runs, next) = if action != RunAction::Cancel {
        let mut page = view.list_oldest_runs(filter)?;
        if action == RunAction::Retry
            && let Some(max) = runs_within_bytes(view, &filter.namespace, &page.items)?
        {
            page = view.list_oldest_runs(&RunFilter { max, ..filter.clone() })?;
        }
        page.items.sort_by_key(Run::turn);
        (page.items, page.next)
    } else {
        let page = view.list_runs(filter)?;
        (page.items.into_iter().map(|(run, _)| run).collect(), page.next)
    };
    // A misspelt name must not look like a task without such runs. The runs of a deleted task can still be cancelled.
    let may_be_deleted = action == RunAction::Cancel && (filter.after.is_some() || !runs.is_empty());
    if let Some(name) = filter.task.clone().filter(|_| !may_be_deleted) {
        find_task(view, &TaskName { namespace: filter.namespace.clone(), name })?;
    }
    if runs.is_empty() && next.is_none() && filter.after.is_none() {
        check_task_labels(view, filter)?;
    }
    let mut items = Vec::new();
    let mut commands = Vec::new();
    for run in runs {
        let is_selected = match action {
            RunAction::Cancel => is_cancelled_by(view, filter, &run)?,
            RunAction::Retry => view.awaits_retry(&filter.namespace, &run)?,
            RunAction::Move => view.task(run.task)?.and_then(|task| run.old_queue(&task.route?.queue)).is_some(),
        };
        if is_selected {
            let mut item = SelectedRun::new(run.id);
            let has_failed = run.is_workflow() && run.state == RunState::Failed;
            let was_cancelled =
                has_failed && view.workflow_run(run.id)?.is_some_and(|state| state.only_undoes_on_replay());
            match refusal(view, action, &run)? {
                Some(rejection) => leave(&mut item, rejection),
                None if was_cancelled && filter.states.contains(&RunState::Cancelled) => {
                    let retry = RetrySteps { latest: true, is_replay: true, ..RetrySteps::default() };
                    commands.push(super::workflows::command(&filter.namespace, run.id, WorkflowAction::Retry(retry)));
                }
                None => {
                    item.detail = was_cancelled.then(|| "it was cancelled, so only its undos run".to_owned());
                    commands.push(action.command(&filter.namespace, &item));
                }
            }
            items.push(item);
        }
    }
    Ok(((items, next), commands))
}

/// Rejects labels that no task has. Their author may have meant those of the runs.
fn check_task_labels(view: &View, filter: &RunFilter) -> ServiceResult<()> {
    let namespace = filter.namespace.clone();
    let query = campanile_store::TaskQuery { namespace, labels: filter.labels.clone(), max: 1, ..Default::default() };
    if filter.labels.is_empty() || {
        let page = view.list_tasks(&query)?;
        !page.items.is_empty() || page.next.is_some()
    } {
        return Ok(());
    }
    let message = "no task has these labels; to select runs by their own labels, use run_labels (--run-label)";
    Err(ServiceError::field(Code::InvalidField, "labels", message))
}

/// Returns whether a cancel by this filter applies to a live run that matches it.
pub(super) fn is_cancelled_by(view: &View, filter: &RunFilter, run: &Run) -> ServiceResult<bool> {
    // A second cancel would free its permits, and a repeated request does not mean that.
    Ok(!run.details.has_no_grace && (filter.run_labels.is_empty() || !is_spared(view, filter, run)?))
}

/// Returns whether a cancel by label leaves a run alone that has only inherited its labels. What follows a cancelled
/// run cleans up after it. A step or a call ends with the run that it works for, unless the filter names its task.
fn is_spared(view: &View, filter: &RunFilter, run: &Run) -> ServiceResult<bool> {
    let has_labels =
        |run: &Run| filter.run_labels.iter().all(|(key, value)| run.details.labels.get(key) == Some(value));
    let names_tasks = filter.task.is_some() || !filter.labels.is_empty();
    let mut current = run.clone();
    loop {
        let follows = current.flow.as_ref().and_then(|flow| flow.caused_by).or(view.reported_run(&current)?);
        let Some(cause) = follows.or(current.started_by()).map(|id| view.run(id)).transpose()?.flatten() else {
            return Ok(false);
        };
        let is_cancelled = cause.state == RunState::Cancelled
            || cause.is_stopping()
            || view.workflow_run(cause.id)?.is_some_and(|it| it.outcome == Some(RunState::Cancelled));
        let ends_with_cause = follows.is_none() && !cause.state.is_finished() && !names_tasks && current.id == run.id;
        if !has_labels(&cause) || is_cancelled || ends_with_cause {
            return Ok(has_labels(&cause));
        }
        current = cause;
    }
}

/// Returns how many runs one request retries, if that is not all. Copying more payloads would outlast its timeout.
fn runs_within_bytes(view: &View, namespace: &str, runs: &[Run]) -> ServiceResult<Option<usize>> {
    let mut bytes = 0;
    for (count, run) in runs.iter().enumerate().filter(|(_, run)| run.own_payload) {
        bytes += view.copied_bytes(&RunAction::Retry.command(namespace, &SelectedRun::new(run.id)))?;
        if bytes > 4 * limits::COPIED_BYTES {
            return Ok(Some(count));
        }
    }
    Ok(None)
}

/// Returns why a selected run is left as it is, if it is.
fn refusal(view: &View, action: RunAction, run: &Run) -> ServiceResult<Option<Rejection>> {
    match action {
        RunAction::Cancel | RunAction::Move => Ok(None),
        RunAction::Retry => super::dead_letters::replay_refusal(view, run, None),
    }
}

fn leave(item: &mut SelectedRun, rejection: Rejection) {
    item.code = Some(rejection.code.as_str().to_owned());
    item.detail = Some(rejection.message);
}
