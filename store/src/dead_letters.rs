//! Which runs are dead letters, of which queue, and for how long: one rule for `apply`, which writes their rows, and
//! for `view`, which reads them.

use campanile_model::{HTTP_QUEUE, Level, QueueSettings, Run, RunState, Timestamp};

use crate::engine::Read;
use crate::error::StoreResult;
use crate::keys;

/// The queue whose dead letter a run is, if it has failed for good. One that was done in parts is none: they are.
pub(crate) fn queue_of(run: &Run, level: Level) -> Option<&str> {
    match &run.work {
        _ if !matches!(run.state, RunState::Failed | RunState::TimedOut) => None,
        Some(work) => Some(&work.route.queue),
        None => (run.shards().is_none() && level >= Level::LETTERS).then_some(HTTP_QUEUE),
    }
}

/// Whether a run is a dead letter that its queue, which has this key, keeps at this time although its task may not.
pub(crate) fn is_retained(
    read: &dyn Read,
    (queue_key, settings): (&[u8], &QueueSettings),
    run: &Run,
    now: Timestamp,
) -> StoreResult<bool> {
    let ended = run.finished_at.unwrap_or(Timestamp::MIN);
    let within_retention = settings.retention.is_some_and(|retention| ended.saturating_add(retention) > now);
    // Somebody may have started it again, or purged it.
    Ok(within_retention && read.get(keys::NAMES, &keys::dead_letter_key(queue_key, run.id))?.is_some())
}
