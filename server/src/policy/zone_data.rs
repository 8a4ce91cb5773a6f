//! Continues a task whose stored next occurrence comes from other zone data, so that none is repeated or dropped.
//!
//! The stored occurrence and the one before it always come from the same data, because that is how a move is found. So a
//! later occurrence first only becomes due later, and gets its new instant in the entry that decides it.

use campanile_model::{Level, Next, Restored, Rule, TaskState, Timestamp};
use campanile_timer::{Decided, Plan};

/// Returns the occurrence that a task's stored next one stands for, if that is at another instant.
pub fn moved(task: &TaskState, plan: &Plan, restored: Option<Restored>) -> Option<Next> {
    let until = task.decided_until;
    // The stored occurrence may come from earlier calendars.
    if plan.calendar_change().is_some_and(|change| until <= change.at) {
        return None;
    }
    // A restore can set the time back to any instant.
    let is_occurrence = until > task.since.max(task.version_at) && !restored.is_some_and(|it| it.covers(until));
    plan.moved(Decided { until, is_occurrence }, task.next?.scheduled_at)
}

/// The occurrences of a task from its stored next one on.
pub struct Occurrences<'p> {
    plan: &'p Plan,
    /// What replaces the stored occurrence first.
    pub correction: Option<Next>,
    /// An occurrence that has moved to an earlier time is not late before the stored one was due.
    due_from: Timestamp,
    /// What the plan's instants are ahead of the task's. It keeps its old offset while the new instants are before those
    /// that it has decided.
    ahead_ms: i64,
}

impl<'p> Occurrences<'p> {
    pub fn new(task: &TaskState, plan: &'p Plan, now: Timestamp, restored: Option<Restored>, level: Level) -> Self {
        let unchanged = Self { plan, correction: None, due_from: Timestamp::MIN, ahead_ms: 0 };
        let (Some(stored), Some(right)) = (task.next, moved(task, plan, restored)) else { return unchanged };
        if right.scheduled_at <= task.decided_until {
            return Self { ahead_ms: right.scheduled_at.millis_from(stored.scheduled_at), ..unchanged };
        }
        // An earlier level has no item that corrects an occurrence.
        if !level.has(Rule::CalendarsAndEvents) {
            return unchanged;
        }
        if right.due_at <= now {
            let due_from = stored.due_at.min(now);
            let correction = Some(Next { due_at: right.due_at.max(due_from), ..right });
            Self { correction, due_from, ..unchanged }
        } else if stored.due_at <= now {
            Self { correction: Some(Next { due_at: right.due_at, ..stored }), ..unchanged }
        } else {
            unchanged
        }
    }

    pub fn after(&self, at: Timestamp) -> Option<Next> {
        let next = self.plan.next(shifted(at, self.ahead_ms))?;
        let scheduled_at = shifted(next.scheduled_at, -self.ahead_ms);
        Some(Next { scheduled_at, due_at: shifted(next.due_at, -self.ahead_ms).max(self.due_from) })
    }

    /// Returns whether calendars exclude an occurrence.
    pub fn excludes(&self, at: Timestamp) -> bool {
        self.plan.excludes(shifted(at, self.ahead_ms))
    }
}

fn shifted(at: Timestamp, millis: i64) -> Timestamp {
    Timestamp::from_millis(at.as_millis().saturating_add(millis))
}
