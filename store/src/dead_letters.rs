//! Decides which runs are dead letters, in which queue, and for how long. `apply`, which writes their rows, and `view`,
//! which reads them, share these rules.

use campanile_model::{
    HTTP_QUEUE, Level, Millis, Origin, QueueSettings, Rule, Run, RunState, TaskState, TaskStatus, Timestamp, limits,
};
use campanile_seam::knob;

use crate::engine::Read;
use crate::error::StoreResult;
use crate::{legacy, schema};

/// Returns whether a finished run is failed work, which stays until somebody deals with it.
pub(crate) fn is_failure(run: &Run, level: Level) -> bool {
    let has_failed = match run.state {
        RunState::Failed | RunState::TimedOut => true,
        // The next occurrence of a recurring schedule makes up for a missed one.
        RunState::Missed => {
            level.has(Rule::KeptFailures) && !(run.origin == Origin::Schedule && run.details.is_counted)
        }
        _ => false,
    };
    // A step is run again by retrying its workflow run, and a call by retrying its function.
    has_failed && run.owned_step().is_none() && run.details.called_by.is_none()
}

/// Returns whether a finished run has left work in doubt or an undo, and no other run speaks for it. A person who cancels
/// a job knows of its doubt, and the next occurrence of a schedule makes up for one that has no steps.
pub(crate) fn needs_person(run: &Run) -> bool {
    let is_job = run.state != RunState::Cancelled && !(run.origin == Origin::Schedule && run.details.is_counted);
    (run.in_doubt() > 0 || run.owes_undo())
        && (has_steps(run) || is_job)
        && run.for_step().is_none()
        && run.part().is_none()
}

fn has_steps(run: &Run) -> bool {
    run.is_workflow() || run.details.journal.is_some()
}

/// Returns the queue in which the run is a dead letter, if it has failed permanently. A fan-out parent is never a dead
/// letter; its parts are.
pub(crate) fn queue_of(run: &Run, level: Level) -> Option<&str> {
    match &run.work {
        _ if !is_failure(run, level) => None,
        Some(work) => Some(&work.route.queue),
        None => (!run.is_parent() && legacy::has_webhook_dead_letters(level)).then_some(HTTP_QUEUE),
    }
}

/// Returns whether the deletion of its task has put an end to the retries of a run. It has not for failed work that the
/// deletion was not asked to discard.
pub(crate) fn is_discarded(read: &dyn Read, run: &Run, task: &TaskState) -> StoreResult<bool> {
    Ok(task.status == TaskStatus::Deleted
        && !(task.details.keeps_failures && schema::failure(read, &task.namespace, run)?.is_some()))
}

/// Returns whether a queue, given by its key, has a dead letter that can be replayed.
pub(crate) fn has_any(read: &dyn Read, queue: &[u8]) -> StoreResult<bool> {
    let prefix = schema::dead_letter_prefix(queue);
    for row in schema::scan_names(read, &prefix).take(limits::SCAN_ROWS) {
        let Some(id) = schema::parse_dead_letter_key(&row?.0) else { continue };
        let run = schema::required_finished_run(read, id)?;
        if !is_discarded(read, &run, &schema::required_task(read, run.task)?)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether the run is failed work that nobody has dealt with, and that is too young at `now` for its task's
/// retention to apply. This is the rule from level 17 on. `retention_of` reads the setting of the queue with a key.
pub(crate) fn is_kept(
    read: &dyn Read,
    run: &Run,
    task: &TaskState,
    now: Timestamp,
    retention_of: impl FnOnce(&[u8]) -> StoreResult<Option<Millis>>,
) -> StoreResult<bool> {
    let is_unsettled = has_steps(run) && needs_person(run) && schema::is_unsettled(read, &task.namespace, run)?;
    if !(is_unsettled || is_failure(run, Rule::KeptFailures.since())) || is_discarded(read, run, task)? {
        return Ok(false);
    }
    let key_of = |queue| schema::queue_key(&task.namespace, queue);
    let (age, is_open) = match queue_of(run, Rule::KeptFailures.since()).map(key_of) {
        Some(queue) => {
            (retention_of(&queue)?, read.get(schema::NAMES, &schema::dead_letter_key(&queue, run.id))?.is_some())
        }
        None => (None, is_unsettled || schema::failure(read, &task.namespace, run)?.is_some()),
    };
    let age = age.unwrap_or(knob!(DeadLetterAge, limits::DEAD_LETTER_AGE));
    Ok(is_open && run.finished_at.is_some_and(|ended| ended.saturating_add(age) > now))
}

/// The rule before level 17: returns whether the run is a dead letter that its queue's `retention` keeps at `now`.
pub(crate) fn is_retained(
    read: &dyn Read,
    queue_key: &[u8],
    settings: &QueueSettings,
    run: &Run,
    now: Timestamp,
) -> StoreResult<bool> {
    let ended = run.finished_at.unwrap_or(Timestamp::MIN);
    let within_retention = settings.retention.is_some_and(|retention| ended.saturating_add(retention) > now);
    // The dead letter may have been replayed or purged.
    Ok(within_retention && read.get(schema::NAMES, &schema::dead_letter_key(queue_key, run.id))?.is_some())
}

/// Returns whether a run was cancelled, and no other run stands for it: no retry, no run with the same `dedup` key, and
/// no dead letter that it was to replay.
pub(crate) fn is_open_cancellation(run: &Run) -> bool {
    let has_restored = run.retry_of.is_some() && run.never_began() && !run.is_workflow();
    let has_another = run.replaced_by().or(run.details.retried_as).is_some() || run.details.error.is_some();
    run.state == RunState::Cancelled
        && run.shards().is_none()
        && run.owned_step().is_none()
        && !has_another
        && !has_restored
}
