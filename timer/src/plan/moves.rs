//! Continues a plan whose recorded UTC offsets differ from those of this build's zone data.
//!
//! Each schedule goes on with its first local time that is not decided. It takes the new offset as soon as that repeats
//! and drops nothing. If `0 9-17 * * *` moves an hour earlier after 11:00 has fired, 12:00 would have the instant of that
//! fire. So the schedule keeps its old offset until 17:00.

use campanile_model::{Next, Timestamp};
use jiff::tz::TimeZone;

use super::{Plan, Rule};
use crate::filter::just_before;

const HOUR_SECONDS: i32 = 3600;

/// For each schedule: how many seconds later this zone data puts its occurrences than the task has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Moves(Vec<i32>);

impl Moves {
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|seconds| *seconds == 0)
    }

    fn of(&self, schedule: usize) -> i32 {
        self.0.get(schedule).copied().unwrap_or(0)
    }
}

impl Rule {
    /// Returns the zone, if the occurrences depend on the zone data.
    pub(super) fn zone(&self) -> Option<&TimeZone> {
        let zone = match self {
            Self::Cron(cron) => cron.zone(),
            Self::Repeat(repeat) if repeat.period().is_none() => repeat.zone(),
            Self::Repeat(_) | Self::Once(_) | Self::Every { .. } => return None,
        };
        zone.to_fixed_offset().is_err().then_some(zone)
    }

    pub(super) fn offset_at(&self, at: Timestamp) -> i32 {
        self.zone().zip(at.to_jiff()).map_or(0, |(zone, at)| zone.to_offset(at).seconds())
    }
}

impl Plan {
    /// Returns the offsets to record with `next`, or none if no schedule depends on the zone data.
    pub fn offsets(&self, next: Option<Next>, moves: &Moves) -> Vec<i32> {
        let Some(next) = next.filter(|_| self.has_zone()) else { return Vec::new() };
        self.rules.iter().enumerate().map(|(index, rule)| rule.offset_at(next.scheduled_at) + moves.of(index)).collect()
    }

    /// Compares the offsets that were recorded with the occurrence `at` with those of this zone data.
    pub fn moves(&self, at: Timestamp, recorded: &[i32]) -> Moves {
        let moved = self.rules.iter().zip(recorded).map(|(rule, recorded)| {
            let seconds = recorded - rule.offset_at(at);
            // Such a schedule follows the clock, as it does when daylight saving time begins.
            let has_every_hour = matches!(rule, Rule::Cron(cron) if cron.has_every_hour());
            if has_every_hour { seconds % HOUR_SECONDS } else { seconds }
        });
        Moves(moved.collect())
    }

    /// Returns the first occurrence that the old offsets put after `after`, and the moves that remain with it. Its
    /// instant is after `decided_until`.
    pub fn next_moved(&self, decided_until: Timestamp, after: Timestamp, moves: &Moves) -> (Option<Next>, Moves) {
        let schedules = 0..self.rules.len();
        let moved = self.with_covered_moved(moves);
        let new: Vec<_> =
            schedules.clone().map(|it| moved.undecided_of(it, later_by(after, moves.of(it)), moves)).collect();
        let old: Vec<_> = schedules.clone().map(|it| new[it].map(|at| later_by(at, -moves.of(it)))).collect();
        let Some(first) = new.iter().flatten().copied().min() else { return (None, Moves::default()) };
        let remaining = schedules.map(|it| {
            if self.undecided_of(it, just_before(first), moves) == new[it] {
                Some(0)
            } else {
                // Decided occurrences come again, so the schedule must be able to wait with its old offset.
                old[it].is_none_or(|at| at >= first).then_some(moves.of(it))
            }
        });
        match remaining.collect() {
            Some(remaining) if first > decided_until => (Some(self.with_due_time(first)), Moves(remaining)),
            _ => (old.into_iter().flatten().min().map(|at| self.with_due_time(at)), moves.clone()),
        }
    }

    /// Returns whether calendars exclude an occurrence that may have an old offset.
    pub fn excludes_moved(&self, at: Timestamp, moves: &Moves) -> bool {
        self.excludes(at)
            && moves.0.iter().all(|seconds| self.with_covered_moved(moves).excludes(later_by(at, *seconds)))
    }

    /// Gives the occurrences that have run their new instants. Their old ones may now be those of undecided occurrences.
    fn with_covered_moved(&self, moves: &Moves) -> Self {
        let mut plan = self.clone();
        for range in plan.calendars.iter_mut().flat_map(|calendars| &mut calendars.covered.0) {
            let seconds = moves.of(range.schedule as usize);
            range.first = later_by(range.first, seconds);
            range.last = later_by(range.last, seconds);
        }
        plan
    }

    /// Returns a schedule's next occurrence. One that has moved may now lie before the version was written.
    fn undecided_of(&self, index: usize, after: Timestamp, moves: &Moves) -> Option<Timestamp> {
        let after = after.max(just_before(self.start_at));
        let next = match self.calendars {
            None => self.rules[index].next_after(after, later_by(self.since, moves.of(index).min(0))),
            Some(_) => self.next_of_rule(index, after),
        };
        next.filter(|next| *next < self.end_at)
    }
}

pub(super) fn later_by(at: Timestamp, seconds: i32) -> Timestamp {
    Timestamp::from_millis(at.as_millis().saturating_add(i64::from(seconds) * 1000))
}
