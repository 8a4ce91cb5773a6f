//! What `apply` must still do exactly as earlier releases do.
//!
//! - **Level 1.** A cluster of that release starts at level 1, and may write node commands and plain webhook tasks,
//!   with their runs, before one entry raises it to level 15. Restarted and joining nodes replay those entries.
//! - **Level 15.** Some texts are stored in rows, so they keep their released wording until the level is raised to 16.
//! - **Level 16.** Limits that were raised later keep their released values.
//!
//! Nothing here may change: replicas of different builds must write the same bytes. No other module compares with a
//! level below 15.

use bincode::{Decode, Encode};
use campanile_model::api::EndedRun;
use campanile_model::{
    Counts, EXEC_QUEUE, HANDLER_QUEUE, Level, Millis, Namespace, Quota, Rule, Run, RunState, Timestamp, limits,
};

use crate::attempt_error::AttemptError;

/// The encoding of the globals at level 1, which does not store the level.
#[derive(Encode, Decode)]
pub(crate) struct GlobalsV1 {
    pub time: Timestamp,
    pub timers_trimmed_until: Timestamp,
    pub counts: Counts,
}

/// Returns whether namespaces are stored. At level 1 there is only [`default_namespace`], which has no row.
pub(crate) fn has_namespace_rows(level: Level) -> bool {
    level > Level::FIRST
}

/// Builds the default namespace of level 1 from the global counts.
pub(crate) fn default_namespace(counts: Counts) -> Namespace {
    Namespace::new(Timestamp::MIN, counts)
}

/// Returns whether a failed webhook run is a dead letter. At level 1 it is not.
pub(crate) fn has_webhook_dead_letters(level: Level) -> bool {
    level > Level::FIRST
}

/// Returns whether an attempt that no node ever owned can restart without being counted. At level 1 it cannot.
pub(crate) fn restarts_unowned_attempts(level: Level) -> bool {
    level > Level::FIRST
}

/// Returns how many idempotency keys a namespace may have at this level.
pub(crate) fn idempotency_keys(level: Level) -> u64 {
    if level.has(Rule::Jobs) { limits::IDEMPOTENCY_KEYS } else { 1_000_000 }
}

/// Returns when a paused task wakes at level 1, where each wakes on its own. `None` at any other level.
pub(crate) fn paused_wake_at(level: Level, due_at: Timestamp, now: Timestamp) -> Option<Timestamp> {
    (level == Level::FIRST).then(|| due_at.max(now.saturating_add(Millis::from_secs(5))))
}

/// Returns the text that an attempt record stores for `error` at this level.
pub(crate) fn attempt_error(level: Level, error: AttemptError<'_>) -> String {
    if level.has(Rule::PlainErrorTexts) {
        return error.to_string();
    }
    match error {
        AttemptError::DeadlinePassed => "the run's deadline had come".to_owned(),
        AttemptError::TimedOut => "it took longer than its timeout".to_owned(),
        AttemptError::ReleasedAfterStart => {
            "its worker gave it back after it had begun, and it is delivered at most once".to_owned()
        }
        AttemptError::NodeLost { worker } => format!("{worker} was lost before it began"),
        AttemptError::TooFewPartsSucceeded { succeeded, total, needed } => {
            format!("{succeeded} of {total} parts have succeeded, and {needed} had to")
        }
        AttemptError::BroadcastUnsupported => "no worker does what it wants".to_owned(),
        AttemptError::NoWorkers { queue, has_labels } => {
            let with = if has_labels { " with the labels wanted" } else { "" };
            if let Some(handler) = queue.strip_prefix(HANDLER_QUEUE) {
                format!("no node{with} has a handler {handler:?}, or all that do are down or paused")
            } else if queue == EXEC_QUEUE {
                format!("no node{with} runs commands (exec_allow), or all that do are down or paused")
            } else {
                format!("no worker of queue {queue:?}{with} was heard in the last minute, or all are paused")
            }
        }
        AttemptError::TooManyWorkersToScan { count } => {
            format!("the namespace remembers {count} workers, and {} can be looked at", limits::BROADCAST_WORKERS)
        }
        AttemptError::TooManyParts { count } => {
            format!("{count} workers are to do it, and a run has at most {} parts", limits::SHARDS)
        }
    }
}

/// Like [`Quota::exceeded`], with the text that an attempt record stores at this level.
pub(crate) fn quota_error(level: Level, quota: Quota, name: &str, counts: Counts, added: Counts) -> Option<String> {
    if level.has(Rule::PlainErrorTexts) {
        return quota.exceeded(name, counts, added);
    }
    let tasks = ("tasks", counts.tasks, added.tasks, quota.tasks);
    let runs = ("live runs", counts.live_runs, added.live_runs, quota.live_runs);
    [tasks, runs].into_iter().find_map(|(resource, current, added, allowed)| {
        let allowed = allowed.filter(|allowed| added > 0 && current.saturating_add(added) > *allowed)?;
        let added = if added == 1 { String::new() } else { format!(", {added} more are asked for") };
        Some(format!("namespace {name:?} has {current} {resource}{added}, and {allowed} are allowed"))
    })
}

/// Returns the outcome of `run` that successors and callbacks store at this level. The levels differ in the wording of
/// [`Run::no_attempt_reason`].
pub(crate) fn ended_run(level: Level, run: &Run, ended: EndedRun) -> EndedRun {
    if level.has(Rule::PlainErrorTexts) || run.attempts.last().is_some_and(|last| !last.error.is_empty()) {
        return ended;
    }
    let reason = match run.state {
        RunState::Cancelled if run.replaced_by().is_some() => Some("another run of its dedup key took its place"),
        RunState::Missed => Some("it was not begun by its start_by"),
        RunState::Failed if !run.has_begun() => Some("it was not begun before its deadline"),
        RunState::Failed if run.attempt == 0 => Some("it was given back, and not begun again before its deadline"),
        _ => None,
    };
    EndedRun { error: reason.map(str::to_owned), ..ended }
}
