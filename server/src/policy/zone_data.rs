//! Continues a task whose stored next occurrence comes from other zone data, so that none is repeated or dropped.
//!
//! The offsets that are recorded with the occurrence show a move. Without them, the occurrence before it does. Both speak
//! of the stored instant, so a later occurrence first only becomes due later, and gets its new instant in the entry that
//! decides it.

use campanile_model::{Decision, FireItem, Millis, Next, Restored, TaskState, Timestamp};
use campanile_timer::{Decided, Moves, Plan};

/// Returns the offsets to record with an occurrence that this node has computed.
pub fn offsets(plan: &Plan, next: Option<Next>) -> Vec<i32> {
    plan.offsets(next, &Moves::default())
}

/// Returns whether a task has offsets, or a next occurrence, from other zone data.
pub fn is_moving(task: &TaskState, plan: &Plan, restored: Option<Restored>) -> bool {
    recorded_moves(task, plan).map_or_else(|| moved(task, plan, restored).is_some(), |moves| !moves.is_empty())
}

/// Returns a task's next occurrence and its offsets after the `settled` items, if the offsets come from other zone data.
/// An update that keeps the task's times keeps both.
pub fn kept_by_update(task: &TaskState, plan: &Plan, settled: &[FireItem]) -> Option<(Next, Vec<i32>)> {
    let decided = settled.iter().rfind(|item| item.task == task.id && item.decision != Decision::Rearm);
    let (next, offsets) = match decided {
        Some(item) => (item.next?, item.offsets.clone()),
        None => (task.next?, recorded_offsets(task, plan)?),
    };
    let has_moved = !plan.moves(next.scheduled_at, &offsets).is_empty();
    has_moved.then_some((next, offsets))
}

fn recorded_offsets(task: &TaskState, plan: &Plan) -> Option<Vec<i32>> {
    let at = task.next?.scheduled_at;
    match &task.details.zone_offsets {
        Some(offsets) => (offsets.at == at).then(|| offsets.seconds.to_vec()),
        None => plan.known_offsets(at),
    }
}

fn recorded_moves(task: &TaskState, plan: &Plan) -> Option<Moves> {
    Some(plan.moves(task.next?.scheduled_at, &recorded_offsets(task, plan)?))
}

/// Returns the occurrence that a task's stored next one stands for, if that is at another instant.
pub fn moved(task: &TaskState, plan: &Plan, restored: Option<Restored>) -> Option<Next> {
    moved_with_rest(task, plan, restored).0
}

/// Returns whether a change of calendars may have shifted another occurrence into the place of the stored one.
pub fn is_stale(task: &TaskState, plan: &Plan) -> bool {
    let until = task.decided_until;
    let change = plan.calendar_change().filter(|change| plan.has_shift() && until <= change.at);
    let Some((change, stored)) = change.zip(task.next) else { return false };
    let Some(moves) = recorded_moves(task, plan).filter(|moves| !moves.is_empty()) else { return true };
    let before_stored = stored.scheduled_at.saturating_sub(Millis(1));
    plan.next_moved(until, change.at.min(before_stored), &moves).0 != plan.next_moved(until, before_stored, &moves).0
}

/// Like [`moved`], and also returns the moves that remain with the occurrence.
fn moved_with_rest(task: &TaskState, plan: &Plan, restored: Option<Restored>) -> (Option<Next>, Moves) {
    let until = task.decided_until;
    let Some(stored) = task.next.filter(|_| !is_stale(task, plan)).map(|next| next.scheduled_at) else {
        return Default::default();
    };
    match recorded_moves(task, plan) {
        Some(moves) if moves.is_empty() => Default::default(),
        Some(moves) => {
            let (next, rest) = plan.next_moved(until, stored.saturating_sub(Millis(1)), &moves);
            (next.filter(|next| next.scheduled_at != stored), rest)
        }
        None => {
            // A restore can set the time back to any instant.
            let is_occurrence = until > task.since.max(task.version_at) && !restored.is_some_and(|it| it.covers(until));
            (plan.moved(Decided { until, is_occurrence }, stored), Moves::default())
        }
    }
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
    /// For a task with recorded offsets: the moves that remain with the last occurrence that was returned.
    moves: Moves,
    /// The moves of the first occurrence. None of the later ones has others.
    first_moves: Moves,
}

impl<'p> Occurrences<'p> {
    pub fn new(task: &TaskState, plan: &'p Plan, now: Timestamp, restored: Option<Restored>) -> Self {
        let (right, moves) = moved_with_rest(task, plan, restored);
        let first_moves = moves.clone();
        let unchanged = Self { plan, correction: None, due_from: Timestamp::MIN, ahead_ms: 0, moves, first_moves };
        let (Some(stored), Some(right)) = (task.next, right) else { return unchanged };
        if right.scheduled_at <= task.decided_until {
            return Self { ahead_ms: right.scheduled_at.millis_from(stored.scheduled_at), ..unchanged };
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

    /// Returns the occurrence after `at`, which must be the first one, or the last that was returned.
    pub fn after(&mut self, at: Timestamp) -> Option<Next> {
        if !self.moves.is_empty() {
            let (next, moves) = self.plan.next_moved(at, at, &self.moves);
            self.moves = moves;
            return next.map(|next| Next { due_at: next.due_at.max(self.due_from), ..next });
        }
        let next = self.plan.next(shifted(at, self.ahead_ms))?;
        let scheduled_at = shifted(next.scheduled_at, -self.ahead_ms);
        Some(Next { scheduled_at, due_at: shifted(next.due_at, -self.ahead_ms).max(self.due_from) })
    }

    /// Returns the offsets to record with the last occurrence that was returned.
    pub fn offsets(&self, next: Option<Next>) -> Vec<i32> {
        if self.ahead_ms == 0 { self.plan.offsets(next, &self.moves) } else { Vec::new() }
    }

    /// Returns whether calendars exclude an occurrence.
    pub fn excludes(&self, at: Timestamp) -> bool {
        self.plan.excludes_moved(shifted(at, self.ahead_ms), &self.first_moves)
    }
}

fn shifted(at: Timestamp, millis: i64) -> Timestamp {
    Timestamp::from_millis(at.as_millis().saturating_add(millis))
}
