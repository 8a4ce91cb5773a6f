//! Applies calendars to one schedule: which instants they allow, and where `shift` moves an excluded occurrence.
//!
//! A working day is a day that the calendars allow at least in part. An occurrence on any other day stays an
//! occurrence, which does not fire. With `shift`, it also adds an occurrence on the nearest working day, at the time of
//! day that the schedule names.

use std::collections::BTreeMap;
use std::sync::Arc;

use campanile_model::{CalendarChange, CalendarRules, Code, Millis, Rejection, Shift, Timestamp, limits};
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;

use crate::calendar::Calendar;

/// No clock change is larger than this.
const CLOCK_CHANGE_MAX: Millis = Millis::from_hours(2);
/// The step of a search around a clock change. Every clock change is more than twice as large.
const STRIDE: Millis = Millis::from_mins(2);

/// The calendars that a definition names, as they were after one change.
#[derive(Clone, Debug, Default)]
pub struct Calendars {
    pub by_name: BTreeMap<String, Arc<Calendar>>,
    pub change: CalendarChange,
}

/// A schedule without its calendars.
pub(crate) trait Nominal {
    /// Returns the first occurrence after an instant.
    fn next_after(&self, after: Timestamp) -> Option<Timestamp>;

    /// Returns the local time that the schedule names for an occurrence, even if a clock change skips that time.
    fn local_time(&self, at: Timestamp) -> Option<DateTime>;

    /// Returns the instant at which the schedule fires for a local time.
    fn instant(&self, local: DateTime) -> Option<Timestamp>;
}

#[derive(Clone, Debug)]
pub(crate) struct Filter {
    only_in: Vec<Arc<Calendar>>,
    except_in: Vec<Arc<Calendar>>,
    pub shift: Option<Shift>,
    /// The schedule's zone.
    zone: TimeZone,
    /// The zone of the days that `shift` counts: that of the first calendar that has one, or else the schedule's.
    day_zone: TimeZone,
}

impl Filter {
    pub fn new(rules: &CalendarRules, zone: TimeZone, calendars: &Calendars) -> Result<Self, Rejection> {
        let find = |field: &str, names: &[String]| {
            let find = |name: &String| {
                let message = || format!("there is no calendar {name:?}; create it first");
                let missing = || Rejection::new(Code::InvalidSchedule, message()).with_field(field);
                calendars.by_name.get(name).cloned().ok_or_else(missing)
            };
            names.iter().map(find).collect::<Result<Vec<_>, _>>()
        };
        let only_in = find("only_in", &rules.only_in)?;
        let except_in = find("except_in", &rules.except_in)?;
        let day_zone = only_in.iter().chain(&except_in).find_map(|calendar| calendar.zone()).unwrap_or(&zone).clone();
        Ok(Self { only_in, except_in, shift: rules.shift, zone, day_zone })
    }

    pub fn allows(&self, at: Timestamp) -> bool {
        let contains = |calendar: &Arc<Calendar>| calendar.contains(at, &self.zone);
        (self.only_in.is_empty() || self.only_in.iter().any(contains)) && !self.except_in.iter().any(contains)
    }

    /// Returns an instant after `at` before which [`Self::allows`] does not change.
    pub fn next_boundary(&self, at: Timestamp) -> Timestamp {
        let boundaries =
            self.only_in.iter().chain(&self.except_in).map(|calendar| calendar.next_boundary(at, &self.zone));
        boundaries.min().unwrap_or(Timestamp::LAST)
    }

    /// Returns the first occurrence after `after`, whether it is the schedule's own or a shifted one.
    pub fn next_after(&self, after: Timestamp, own: &impl Nominal) -> Option<Timestamp> {
        let next_own = own.next_after(after);
        let shifted = self.shift.and_then(|shift| self.next_shifted(shift, after, next_own, own));
        next_own.into_iter().chain(shifted).min()
    }

    /// Returns when one of the schedule's own occurrences fires, if it does.
    pub fn firing_of(&self, at: Timestamp, own: &impl Nominal) -> Option<Timestamp> {
        if self.allows(at) {
            return Some(at);
        }
        let day = self.local(at)?.0;
        let target =
            days_from(day, self.shift?).find(|day| self.is_working_day(*day)).filter(|target| *target != day)?;
        self.moved(at, target, own).filter(|moved| self.allows(*moved))
    }

    /// Returns the schedule's own occurrences that are shifted to `at`.
    pub fn shifted_to(&self, at: Timestamp, own: &impl Nominal) -> Vec<Timestamp> {
        let Some((shift, (target, _))) = self.shift.zip(self.local(at)) else { return Vec::new() };
        let on_day = |day| {
            let moves = self.moves_from(day, target, just_before(at), own)?;
            let margin = self.margin(day, target)?;
            let near = moves.take_while(move |(_, moved)| *moved <= at.saturating_add(margin));
            Some(near.filter(move |(_, moved)| *moved == at).map(|(nominal, _)| nominal))
        };
        self.days_moving_to(target, shift).filter_map(on_day).flatten().collect()
    }

    /// Returns the days off whose occurrences move to a working day.
    fn days_moving_to(&self, target: Date, shift: Shift) -> impl Iterator<Item = Date> {
        let opposite = if shift == Shift::Next { Shift::Previous } else { Shift::Next };
        days_from(target, opposite).skip(1).take_while(|day| !self.is_working_day(*day))
    }

    /// Returns the first shifted occurrence after `after`, unless it comes after `next_own` anyway.
    ///
    /// Only one working day can have such an occurrence. One that moved forwards came before `after`, so it is on the
    /// first working day from then. One that moved backwards came at or after `next_own`, so it is on the last working
    /// day up to then.
    fn next_shifted(
        &self,
        shift: Shift,
        after: Timestamp,
        next_own: Option<Timestamp>,
        own: &impl Nominal,
    ) -> Option<Timestamp> {
        let today = self.local(after)?.0;
        let own_day = next_own.and_then(|at| self.local(at)).map(|(day, _)| day);
        let search_from = if shift == Shift::Next { today } else { own_day? };
        let is_between = |day: &Date| *day >= today && own_day.is_none_or(|own_day| *day <= own_day);
        let target = days_from(search_from, shift).take_while(is_between).find(|day| self.is_working_day(*day))?;
        self.days_moving_to(target, shift).filter_map(|day| self.first_moved(day, target, after, own)).min()
    }

    /// Returns the first instant after `after` that an occurrence on `day` has when it moves to `target`.
    fn first_moved(&self, day: Date, target: Date, after: Timestamp, own: &impl Nominal) -> Option<Timestamp> {
        let margin = self.margin(day, target)?;
        let mut first: Option<Timestamp> = None;
        for (_, moved) in self.moves_from(day, target, after, own)? {
            first = first.into_iter().chain(Some(moved).filter(|moved| *moved > after)).min();
            if first.is_some_and(|first| moved >= first.saturating_add(margin)) {
                break;
            }
        }
        first
    }

    /// Returns how far moving may change the order of nearby occurrences, because a clock changes.
    fn margin(&self, day: Date, target: Date) -> Option<Millis> {
        let (start, end) = self.span(day)?;
        let (target_start, target_end) = self.span(target)?;
        let difference = |at: Timestamp| {
            at.to_jiff().map(|at| self.zone.to_offset(at).seconds() - self.day_zone.to_offset(at).seconds())
        };
        let is_plain = [end.since(start), target_end.since(target_start)] == [Millis::from_days(1); 2]
            && [end, target_start, target_end].into_iter().all(|at| difference(at) == difference(start));
        Some(if is_plain { Millis(0) } else { CLOCK_CHANGE_MAX })
    }

    /// Returns the excluded occurrences of `day`, each with its instant on `target`. Those that are clearly not the
    /// first after `after` there are passed over.
    fn moves_from(
        &self,
        day: Date,
        target: Date,
        after: Timestamp,
        own: &impl Nominal,
    ) -> Option<impl Iterator<Item = (Timestamp, Timestamp)>> {
        let (start, end) = self.span(day)?;
        let (target_start, _) = self.span(target)?;
        let from = if after < target_start { start } else { start.saturating_add(after.since(target_start)) };
        // A calendar in another zone may allow a part of the day. An occurrence in that part fires, and does not move.
        let next_excluded = move |mut after: Timestamp| -> Option<Timestamp> {
            loop {
                let at = own.next_after(after).filter(|at| *at < end)?;
                if !self.allows(at) {
                    return Some(at);
                }
                after = just_before(self.next_boundary(at));
            }
        };
        let margin = self.margin(day, target)?;
        // Passes over a stride whose occurrences keep their order, and all land on one side of `after`.
        let after_stride = move |at: Timestamp| {
            let later = next_excluded(at.saturating_add(STRIDE)).filter(|later| later.since(at).0 < 2 * STRIDE.0)?;
            let first = self.moved(at, target, own)?;
            let last = self.moved(later, target, own)?;
            let keeps_order = first <= last && last.since(first) <= later.since(at);
            (keeps_order && (last <= after || just_before(first) > after)).then_some(later)
        };
        let earliest = next_excluded(just_before(from.saturating_sub(margin).max(start)));
        let excluded = std::iter::successors(earliest, move |at| {
            (margin > Millis(0)).then_some(*at).and_then(after_stride).or_else(|| next_excluded(*at))
        });
        Some(excluded.filter_map(move |at| Some((at, self.moved(at, target, own)?))))
    }

    /// Moves an occurrence by whole days on the schedule's clock, so that it meets the schedule's own occurrence there.
    /// If that misses the day, it moves on the calendar's clock.
    fn moved(&self, at: Timestamp, target: Date, own: &impl Nominal) -> Option<Timestamp> {
        let (day, time) = self.local(at)?;
        let (start, end) = self.span(target)?;
        let moved = own.instant(own.local_time(at)?.checked_add(target.since(day).ok()?).ok()?)?;
        if (start..end).contains(&moved) { Some(moved) } else { self.instant(target, time) }
    }

    fn is_working_day(&self, day: Date) -> bool {
        self.span(day).is_some_and(|(start, end)| {
            (self.only_in.is_empty() || self.only_in.iter().any(|calendar| calendar.touches(day, start, end)))
                && !self.except_in.iter().any(|calendar| calendar.covers(day, start, end))
        })
    }

    fn span(&self, day: Date) -> Option<(Timestamp, Timestamp)> {
        self.instant(day, Time::midnight()).zip(self.instant(day.tomorrow().ok()?, Time::midnight()))
    }

    fn local(&self, at: Timestamp) -> Option<(Date, Time)> {
        let local = self.day_zone.to_datetime(at.to_jiff()?);
        Some((local.date(), local.time()))
    }

    /// Converts a local time. One in a gap moves by the length of the gap, and one in a fold is the first pass.
    fn instant(&self, day: Date, time: Time) -> Option<Timestamp> {
        self.day_zone.to_timestamp(day.to_datetime(time)).ok().map(Timestamp::from_jiff)
    }
}

/// Returns `day`, and then the days after or before it that a shift may reach.
fn days_from(day: Date, direction: Shift) -> impl Iterator<Item = Date> {
    let step = move |day: &Date| if direction == Shift::Next { day.tomorrow().ok() } else { day.yesterday().ok() };
    std::iter::successors(Some(day), step).take(limits::SHIFT_DAYS + 1)
}

pub(crate) fn just_before(instant: Timestamp) -> Timestamp {
    instant.saturating_sub(Millis(1))
}
