//! Decides how many messages a source may take from its broker.

use campanile_model::{SourceRow, limits};
use campanile_seam::knob;
use campanile_store::{StoreResult, View};

/// How many events a namespace can take now, and the quota that limits them, if one does.
pub(super) type Room = (u64, Option<&'static str>);

pub(super) fn room(view: &View, namespace: &str) -> StoreResult<Room> {
    let Some(row) = view.namespace(namespace)? else { return Ok((0, None)) };
    let quota = row.quota();
    let inbox = view.inbox(namespace)?;
    let runs = quota.live_runs.unwrap_or(u64::MAX).saturating_sub(row.counts.live_runs + inbox.waiting.count);
    let kept = quota.pending_events.unwrap_or(limits::EVENTS_PENDING);
    let has_waiters = || view.has_event_waiters(namespace);
    let pending = kept.saturating_sub(inbox.pending);
    let unfired = kept.saturating_sub(inbox.unfired.count);
    let (matches, name) = match [(runs, "live runs"), (pending, "pending events")].into_iter().min().unwrap_or_default()
    {
        _ if unfired == 0 => (0, "pending events, with unfired ones to replay or cancel,"),
        // What is awaited may be behind messages that need room. Their matches then wait here, or are kept unfired.
        (0, _) if has_waiters()? => (unfired, "pending events"),
        (room, name) => (room.min(unfired), name),
    };
    let limits = [
        (quota.events.unwrap_or(limits::EVENTS_KEPT).saturating_sub(inbox.sent), Some("events")),
        (matches, Some(name)),
        (matches.saturating_sub(inbox.backlog()), None),
        (knob!(EventBacklog, limits::EVENT_BACKLOG).saturating_sub(inbox.backlog()), None),
    ];
    Ok(limits.into_iter().fold((u64::MAX, None), |least, limit| if limit.0 < least.0 { limit } else { least }))
}

/// Returns whether another batch could push out a rejected message that is recent, and that the broker no longer has.
pub(super) fn is_full_of_rejects(view: &View, namespace: &str, name: &str, row: &SourceRow) -> StoreResult<bool> {
    let kept = row.details.kept;
    let is_full = kept.count + limits::EVENT_BATCH as u64 > limits::KEPT_MESSAGES
        || kept.bytes + 2 * limits::KEPT_MESSAGE_BYTES as u64 > limits::KEPT_MESSAGES_BYTES;
    if !is_full || row.position.as_ref().is_some_and(|position| !position.stream.is_empty()) {
        return Ok(false);
    }
    let oldest = view.kept_messages(namespace, name, kept.first).next().transpose()?;
    Ok(oldest.is_some_and(|oldest| view.time().since(oldest.rejection.at) < limits::UNFIRED_KEPT))
}
