//! Describes the journal of a durable function to people: its steps, its approval, its doubts, and the plan of a retry.

use campanile_model::api::{ApprovalView, ParentRun, RetryPlan, StepView, UnsettledWork, Warning};
use campanile_model::{
    Code, Journal, JournalKind, JournalRow, Run, RunId, RunState, SentSignal, StepState, WorkState, limits,
};
use campanile_seam::knob;
use campanile_store::{StoreResult, View};

use super::steps::StepQuery;
use super::{ServiceError, ServiceResult};
use crate::workflows::retry_plan::planned_step;

fn journal_of(view: &View, run: &Run) -> ServiceResult<Journal> {
    match view.chains().journal(run)? {
        None if run.details.journal.is_some() => {
            Err(ServiceError::new(Code::RunNotFound, format!("retention has removed the steps of run {}", run.id)))
        }
        journal => Ok(journal.unwrap_or_default()),
    }
}

fn describe(row: JournalRow, run: &Run) -> StepView {
    let is_skipped = row.is_early_signal() && run.state == RunState::Succeeded;
    let mut view = row.view(run.id);
    if is_skipped {
        view.state = StepState::Skipped;
    }
    view
}

pub(super) fn step(view: &View, run: &Run, name: &str) -> ServiceResult<StepView> {
    let missing = || ServiceError::new(Code::StepNotFound, format!("run {} has stored no step {name:?}", run.id));
    Ok(describe(view.chains().find_row(&journal_of(view, run)?, name)?.ok_or_else(missing)?, run))
}

/// Describes the message or the step that a signal has gone to.
pub(super) fn signalled(view: &View, run: &Run, signal: SentSignal<'_>) -> ServiceResult<StepView> {
    match view.chains().find_row(&journal_of(view, run)?, &signal.message_name(run.id))? {
        Some(message) => Ok(describe(message, run)),
        None => step(view, run, signal.name),
    }
}

/// Returns whether a rejection would be for the step of a function that has ended, and is no repeat of an earlier one.
pub(super) fn has_ended_without_answer(view: &View, run: &Run, name: &str) -> StoreResult<bool> {
    if !run.state.is_finished() {
        return Ok(false);
    }
    let row = view.chains().journal(run)?.map(|journal| view.chains().find_row(&journal, name)).transpose()?.flatten();
    Ok(row.is_some_and(|row| row.answer.is_none()))
}

/// Reads a page of steps, in the order of their first writes.
pub(super) fn page(view: &View, run: &Run, query: &StepQuery) -> ServiceResult<(Vec<StepView>, Option<Vec<u8>>)> {
    if let Some(name) = &query.step {
        return Ok((vec![step(view, run, name)?], None));
    }
    let mut page = Vec::new();
    let mut bytes = 0;
    for row in view.chains().rows(&journal_of(view, run)?, query.first()?) {
        let row = row?;
        if page.len() == query.max || bytes >= knob!(PageBytes, limits::PAGE_BYTES) {
            return Ok((page, Some(row.position.to_be_bytes().to_vec())));
        }
        bytes += row.bytes() as usize;
        // The wait that has taken a message shows it.
        if !row.is_message() || row.is_early_signal() {
            page.push(describe(row, run));
        }
    }
    Ok((page, None))
}

/// Returns the runs above a run, outermost first.
pub(super) fn parents(view: &View, run: RunId) -> StoreResult<Vec<ParentRun>> {
    let runs = view.run(run)?.map(|run| view.chains().with_ancestors(run)).transpose()?.unwrap_or_default();
    runs.iter().skip(1).rev().map(|run| Ok(ParentRun::new(task_name(view, run)?, run.id))).collect()
}

fn task_name(view: &View, run: &Run) -> StoreResult<String> {
    Ok(view.task(run.task)?.map_or_else(|| run.task.to_string(), |task| task.display_name()))
}

pub(super) fn approval(view: &View, id: RunId) -> StoreResult<Option<ApprovalView>> {
    let Some(run) = view.run(id)? else { return Ok(None) };
    let Some(row) = view.chains().open_wait(&run)? else { return Ok(None) };
    Ok(Some(row.approval(task_name(view, &run)?, view.chains().payload(&run)?)))
}

/// Lists the first steps in doubt of a finished run.
pub(super) fn unsettled(view: &View, run: &Run) -> StoreResult<Vec<UnsettledWork>> {
    let journal = view.chains().journal(run)?.filter(|_| run.in_doubt() > 0).unwrap_or_default();
    let rows = view.chains().rows(&journal, 0).filter(|row| row.as_ref().map_or(true, |row| row.is_in_doubt));
    let describe = |row: StoreResult<JournalRow>| {
        let mut work = UnsettledWork::default();
        work.run = run.id;
        work.step = row?.name;
        work.in_doubt = true;
        Ok(work)
    };
    rows.take(limits::PAGE_ITEMS_DEFAULT.min(journal.in_doubt as usize)).map(describe).collect()
}

/// Says what a retry does with each stored step.
pub(super) fn plan(view: &View, run: &Run, is_forced: bool) -> StoreResult<RetryPlan> {
    let mut plan = RetryPlan::default();
    let starts_afresh = is_forced || run.work_state() == WorkState::Made;
    for row in view.chains().rows(&view.chains().journal(run)?.unwrap_or_default(), 0) {
        let row = row?;
        let (action, why) = match row.kind {
            JournalKind::Message => continue,
            _ if starts_afresh => ("run", "the function starts afresh, with new keys"),
            _ if row.is_handled => ("keep", "the function has gone on after its failure"),
            _ if row.is_final() => ("keep", ""),
            _ if row.is_in_doubt => ("resend", "it is in doubt, and keeps its key"),
            _ if row.is_early_signal() => ("keep", "its signal has come"),
            JournalKind::Sleep => ("keep", "it ends at the same time"),
            _ => ("run", ""),
        };
        plan.steps.push(planned_step(row.name, action, why));
    }
    if starts_afresh && (run.has_begun() || run.retry_of.is_some()) {
        let message = "every step runs again under a new key, also those that have succeeded or are in doubt";
        plan.warnings.push(Warning::new("steps_repeated", message));
    }
    Ok(plan)
}
