//! Decides which runs are dead letters, in which queue, and for how long. `apply`, which writes their rows, and `view`,
//! which reads them, share these rules.

use campanile_model::{HTTP_QUEUE, Level, QueueSettings, Run, RunState, Timestamp};

use crate::engine::Read;
use crate::error::StoreResult;
use crate::{legacy, schema};

/// Returns the queue in which the run is a dead letter, if it has failed permanently. A fan-out parent is never a dead
/// letter; its parts are.
pub(crate) fn queue_of(run: &Run, level: Level) -> Option<&str> {
    match &run.work {
        _ if !matches!(run.state, RunState::Failed | RunState::TimedOut) => None,
        // A step is run again by retrying its workflow run.
        _ if run.owned_step().is_some() => None,
        Some(work) => Some(&work.route.queue),
        None => (!run.is_parent() && legacy::has_webhook_dead_letters(level)).then_some(HTTP_QUEUE),
    }
}

/// Returns whether the run is a dead letter that its queue still retains at `now`, even if the task's retention would
/// remove it.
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
