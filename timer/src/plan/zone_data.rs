//! Finds the occurrence that a stored instant stands for, after the zone data has changed.
//!
//! A task stores its next occurrence as an instant. With new data, that local time may be another instant. Going on from
//! the stored one would repeat the occurrence if it is later now, and could drop the following one if it is earlier.
//!
//! This module has only the instants to go by. It serves tasks without recorded offsets, and misses a move by a whole
//! hour in the middle of `0 9-17 * * *`. [`super::moves`] serves the others, and [`super::legacy`] that case.

use campanile_model::{Millis, Next, Timestamp};

use super::Plan;
use crate::filter::just_before;

/// No zone's offset has ever changed by more than this.
const MAX_MOVE: Millis = Millis::from_hours(26);
const USUAL_MOVE: Millis = Millis::from_hours(1);

/// What a task has decided before its next occurrence.
#[derive(Clone, Copy, Debug)]
pub struct Decided {
    pub until: Timestamp,
    /// Whether `until` is known to have been an occurrence of the plan, and not just the time of a change.
    pub is_occurrence: bool,
}

impl Plan {
    /// Returns whether the occurrences depend on the zone data.
    pub(super) fn has_zone(&self) -> bool {
        self.rules.iter().any(|rule| rule.zone().is_some())
    }

    fn occurs_at(&self, at: Timestamp) -> bool {
        self.next_after(just_before(at)) == Some(at)
    }

    /// Returns whether an instant alone shows that other zone data has given it.
    pub fn is_from_other_zone_data(&self, stored: Timestamp) -> bool {
        self.has_zone() && !self.occurs_at(stored)
    }

    /// Returns the occurrence that `stored` stands for, if that is at another instant.
    ///
    /// For `0 9,10 * * *`, a stored 09:00 may now read 10:00, which is an occurrence too. The occurrence before it shows
    /// the move: either it reads 10:00 and 09:00 follows it, or it has moved as well and reads 11:00.
    pub fn moved(&self, decided: Decided, stored: Timestamp) -> Option<Next> {
        if !self.has_zone() {
            return None;
        }
        // Calendars shift and remove occurrences, so only the stored one itself can be judged.
        let is_plain = self.calendars.is_none();
        let is_known = decided.is_occurrence && is_plain;
        let follows = |plan: &Self, previous: Timestamp, at: Timestamp| {
            plan.next_after(previous) == Some(at) && (!is_known || plan.occurs_at(previous))
        };
        if follows(self, decided.until, stored) || (!is_plain && self.occurs_at(stored)) {
            return None;
        }
        let previous = decided.until.max(self.since);
        let plan = self.clone().reaching_back_to(previous.min(stored).saturating_sub(MAX_MOVE));
        let near = std::iter::successors(plan.next_after(stored.saturating_sub(MAX_MOVE)), |at| plan.next_after(*at));
        let mut near: Vec<Timestamp> = near.take_while(|at| at.since(stored) <= MAX_MOVE).collect();
        let distance = |at: &Timestamp| at.since(stored).max(stored.since(*at));
        near.sort_by_key(distance);
        let both_moved = |at: &&Timestamp| {
            let moved_alike = Timestamp::from_millis(previous.as_millis().saturating_add(at.millis_from(stored)));
            follows(&plan, moved_alike, **at)
        };
        let fits = |at: &&Timestamp| both_moved(at) || (is_known && follows(&plan, previous, **at));
        // The earlier instant may be an occurrence by chance. And far away, any daily occurrence seems to have moved alike.
        let usual = near.iter().take_while(|at| distance(at) <= USUAL_MOVE).find(both_moved);
        let at = *usual.or_else(|| near.iter().find(fits)).or(near.first())?;
        (at != stored).then(|| self.with_due_time(at))
    }
}
