//! Describes what has gone wrong with sources and hooks, for findings and for alerts.

use campanile_model::{HookCounts, SourceRow, Timestamp};

/// Describes a source's latest gap, if it was after `since`.
pub fn gap(source: &SourceRow, since: Timestamp) -> Option<String> {
    let details = &source.details;
    let last = source.details.gaps.last().filter(|last| last.at > since)?;
    let count = last.messages.map(|count| format!(" of {count} messages")).unwrap_or_default();
    let earlier = if details.gap_count > 1 { format!(" (one of {} gaps)", details.gap_count) } else { String::new() };
    Some(format!("it had a gap{count} at {}{earlier}: {}", last.at, last.detail))
}

/// Describes the worst of what is wrong with a source now, or was after `since`.
pub fn of_source(source: &SourceRow, since: Timestamp) -> Option<String> {
    let reject = source.rejects.last().filter(|last| last.at > since);
    gap(source, since)
        .or_else(|| source.error.as_ref().map(|(error, _)| format!("it is failing: {error}")))
        .or_else(|| source.details.warning.clone())
        .or_else(|| reject.map(|last| format!("it rejected message {} at {}: {}", last.id, last.at, last.detail)))
}

/// Describes a hook's latest refusal, if it was after `since`.
pub fn of_hook(counts: &HookCounts, since: Timestamp) -> Option<String> {
    let last = counts.refusals.last().filter(|last| last.at > since)?;
    Some(format!("it has refused {} of its requests, the last at {} because {}", counts.refused, last.at, last.detail))
}
