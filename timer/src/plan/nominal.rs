//! Follows a schedule's own (nominal) occurrences through shifts, so that each runs at most once when calendars change.

use campanile_model::{CalendarChange, Covered, CoveredRange, Millis, Shift, Timestamp, limits};
use jiff::ToSpan;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::{Plan, PlanCalendars, Rule};
use crate::filter::{Nominal, just_before};

/// No occurrence is shifted this far.
const SHIFT_MAX: Millis = Millis::from_days(limits::SHIFT_DAYS as u64 + 2);
/// The most ranges that a task remembers. The oldest go first.
const MAX_RANGES: usize = 32;
/// The most firings that are compared after a change of calendars.
const MAX_COMPARED: usize = 500;
/// The most of those that follow another within ten seconds. On the day of a clock change, finding one takes a search
/// through four hours of occurrences.
const MAX_DENSE: usize = 5;

/// One schedule of a plan without its calendars, and without the occurrences that have run.
pub(super) struct OwnOccurrences<'p> {
    plan: &'p Plan,
    index: usize,
    covered: &'p [CoveredRange],
}

impl OwnOccurrences<'_> {
    pub fn has_covered(&self) -> bool {
        self.covered.iter().any(|range| range.schedule as usize == self.index)
    }
}

impl Nominal for OwnOccurrences<'_> {
    /// An occurrence from before this version may shift to a time after it, but none from outside the task's bounds.
    fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        let mut after = after.max(just_before(self.plan.start_at));
        loop {
            let at =
                self.plan.rules[self.index].next_after(after, Timestamp::MIN).filter(|at| *at < self.plan.end_at)?;
            let covers = |range: &&CoveredRange| {
                range.schedule as usize == self.index && (range.first..=range.last).contains(&at)
            };
            match self.covered.iter().find(covers) {
                Some(range) => after = range.last,
                None => return Some(at),
            }
        }
    }

    fn local_time(&self, at: Timestamp) -> Option<DateTime> {
        let at = at.to_jiff()?;
        match &self.plan.rules[self.index] {
            Rule::Cron(cron) => cron.local_time(at),
            Rule::Repeat(repeat) => Some(repeat.local_time(at)),
            Rule::Once(_) | Rule::Every { .. } => Some(TimeZone::UTC.to_datetime(at)),
        }
    }

    fn instant(&self, local: DateTime) -> Option<Timestamp> {
        let at = match &self.plan.rules[self.index] {
            Rule::Cron(cron) => cron.instant(local),
            Rule::Repeat(repeat) => repeat.zone().to_timestamp(local).ok(),
            Rule::Once(_) | Rule::Every { .. } => TimeZone::UTC.to_timestamp(local).ok(),
        };
        at.map(Timestamp::from_jiff)
    }
}

impl Plan {
    /// Makes the plan exclude the occurrences that have run, wherever its calendars would put them.
    #[must_use]
    pub fn with_covered(mut self, covered: &Covered) -> Self {
        if self.calendars.is_none() && !covered.0.is_empty() {
            let filters = vec![None; self.rules.len()];
            let change = CalendarChange::default();
            self.calendars = Some(Box::new(PlanCalendars { filters, change, covered: Covered::default() }));
        }
        self.calendars.iter_mut().for_each(|calendars| calendars.covered.clone_from(covered));
        self
    }

    pub(super) fn own(&self, index: usize) -> OwnOccurrences<'_> {
        let covered = self.calendars.as_ref().map_or(&[][..], |calendars| &calendars.covered.0);
        OwnOccurrences { plan: self, index, covered }
    }

    /// Like [`Self::own`], with the occurrences that have run.
    pub(super) fn all_own(&self, index: usize) -> OwnOccurrences<'_> {
        OwnOccurrences { plan: self, index, covered: &[] }
    }

    /// Returns whether a schedule has an occurrence at an instant without any shift.
    pub fn is_own(&self, at: Timestamp) -> bool {
        (0..self.rules.len()).any(|index| self.all_own(index).next_after(just_before(at)) == Some(at))
    }

    /// Returns the occurrences of one schedule that a fire at `at` runs. A fire of the schedule's own takes nothing
    /// from the future, so a daily task still runs on a holiday that becomes a working day again.
    fn run_by(&self, index: usize, at: Timestamp) -> Vec<Timestamp> {
        let Some(filter) = self.filter(index).filter(|filter| filter.allows(at)) else { return Vec::new() };
        let own = self.own(index);
        let mut occurrences = filter.shifted_to(at, &own);
        if own.next_after(just_before(at)) == Some(at) {
            occurrences.retain(|shifted| *shifted < at);
            occurrences.push(at);
        }
        occurrences
    }

    /// Returns when this plan fires the occurrence that ran at `at` under earlier calendars, unless it merges with another.
    pub fn firing_instead_of(&self, at: Timestamp) -> Option<Timestamp> {
        (0..self.rules.len()).find_map(|index| {
            let filter = self.filter(index)?;
            let own = self.all_own(index);
            let local = own.local_time(at)?;
            let step = if filter.shift? == Shift::Previous { 1 } else { -1 };
            let is_own = |at: &Timestamp| own.next_after(just_before(*at)) == Some(*at);
            let on_day = |days: i64| own.instant(local.checked_add((days * step).days()).ok()?);
            let occurrence = (0..=limits::SHIFT_DAYS as i64).filter_map(on_day).find(is_own)?;
            filter.firing_of(occurrence, &own).filter(|moved| *moved == occurrence || !is_own(moved))
        })
    }

    /// Adds the occurrences that a fire at `at` runs.
    pub fn cover(&self, at: Timestamp, covered: &mut Covered) {
        let ranges = &mut covered.0;
        for (schedule, index) in (0..).zip(0..self.rules.len()) {
            ranges.extend(self.run_by(index, at).into_iter().map(|at| CoveredRange { schedule, first: at, last: at }));
        }
        ranges.retain(|range| at.since(range.last) < SHIFT_MAX);
        ranges.sort();
        ranges.dedup_by(|range, before| {
            let follows = range.schedule == before.schedule
                && self.all_own(range.schedule as usize).next_after(before.last).is_none_or(|next| range.first <= next);
            if follows {
                before.last = before.last.max(range.last);
            }
            follows
        });
        ranges.sort_by_key(|range| range.last);
        ranges.drain(..ranges.len().saturating_sub(MAX_RANGES));
    }

    /// Returns the occurrences that this plan would fire after `now`, but that `changed` shifts to a time that has
    /// passed. Both plans must have the same schedules. One that would merge with another occurrence there is no loss.
    pub fn dropped_by(&self, changed: &Self, now: Timestamp) -> Vec<CoveredRange> {
        let mut dropped = Vec::new();
        let soon = self.firings(now).map(|next| next.scheduled_at).take_while(|at| at.since(now) < SHIFT_MAX);
        let mut previous = Timestamp::MIN;
        let mut dense = 0;
        let is_affordable = |at: &Timestamp| {
            dense += usize::from(at.since(std::mem::replace(&mut previous, *at)) < Millis::from_secs(10));
            dense <= MAX_DENSE
        };
        for at in soon.take(MAX_COMPARED).take_while(is_affordable) {
            for index in 0..self.rules.len() {
                let (Some(filter), own) = (changed.filter(index), changed.all_own(index)) else { continue };
                let merges =
                    |occurrence, moved| moved != occurrence && own.next_after(just_before(moved)) == Some(moved);
                let is_lost = |occurrence: &Timestamp| {
                    filter.firing_of(*occurrence, &own).is_some_and(|moved| moved <= now && !merges(*occurrence, moved))
                };
                let is_merged = self.own(index).next_after(just_before(at)) == Some(at);
                let run = self.run_by(index, at).into_iter().filter(|occurrence| !is_merged || *occurrence == at);
                let range = |at| CoveredRange { schedule: index as u32, first: at, last: at };
                dropped.extend(run.filter(is_lost).map(range));
            }
        }
        dropped
    }
}
