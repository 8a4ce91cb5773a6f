//! The oracle's own implementation of calendars: which occurrences they allow, and which ones `shift` adds.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{CalendarRules, CalendarSpec, Millis, Schedule, Shift, TaskSpec, Timestamp, limits};
use chrono::{Datelike, NaiveDate, NaiveTime, Timelike, Weekday};

use super::zone::Zone;
use super::{Anchors, ParseError};

const DAY: i64 = 86_400_000;
/// No clock change is larger than this many milliseconds.
const LONGEST_CHANGE: i64 = 3 * 3_600_000;

/// A namespace's calendars, by name.
pub type Calendars<'a> = BTreeMap<&'a str, &'a CalendarSpec>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Occurrence {
    /// A schedule has it without `shift`, so it exists whatever the calendars are.
    pub is_own: bool,
    /// The calendars let it fire.
    pub is_allowed: bool,
}

/// Where an `every` schedule begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// One period after the task's creation.
    Creation,
    /// It has always run in the same phase, as a backfill assumes.
    Past,
}

/// Lists a task's occurrences after [`Anchors::since`], up to and including `until`.
pub fn occurrences(
    spec: &TaskSpec,
    anchors: Anchors,
    reach: Reach,
    calendars: &Calendars,
    until: Timestamp,
) -> Result<BTreeMap<Timestamp, Occurrence>, ParseError> {
    let mut found = BTreeMap::<_, Occurrence>::new();
    let start = anchors.since.as_millis();
    let end = until.as_millis();
    for schedule in &spec.schedules {
        let rules = Rules::new(schedule, calendars)?;
        let own = OwnTimes::new(spec, schedule.base(), anchors, reach);
        for (times, is_own) in [(own.between(start, end)?, true), (rules.shifted(&own, start, end)?, false)] {
            for at in times {
                let occurrence = found.entry(Timestamp::from_millis(at)).or_default();
                occurrence.is_own |= is_own;
                occurrence.is_allowed |= rules.allows(at);
            }
        }
    }
    Ok(found)
}

/// Returns an instant's date and time of day in a zone.
pub fn local_time(zone: &str, at: Timestamp) -> Result<(NaiveDate, NaiveTime), ParseError> {
    let (day, time) = local(&Zone::find(zone)?, at.as_millis());
    Ok((date(day), NaiveTime::from_num_seconds_from_midnight_opt((time / 1000) as u32, 0).unwrap_or_default()))
}

fn zone_of(schedule: &Schedule) -> Result<Zone, ParseError> {
    Ok(match schedule.base() {
        Schedule::Cron { expression, time_zone, .. } => {
            Zone::find(super::cron::split_zone(expression).0.unwrap_or(time_zone))?
        }
        Schedule::Repeat(text) => super::repeat::zone(text)?,
        Schedule::Every(_) => Zone::find("UTC")?,
        other => return Err(ParseError(format!("{other:?} with calendars"))),
    })
}

/// Returns a function that gives an instant's day in the zone of a schedule.
pub fn days_of(schedule: &Schedule) -> Result<impl Fn(Timestamp) -> i64, ParseError> {
    let zone = zone_of(schedule)?;
    Ok(move |at: Timestamp| local(&zone, at.as_millis()).0)
}

/// One schedule without its calendars.
struct OwnTimes {
    spec: TaskSpec,
    anchors: Anchors,
}

impl OwnTimes {
    fn new(spec: &TaskSpec, schedule: &Schedule, mut anchors: Anchors, reach: Reach) -> Self {
        if let (Schedule::Every(period), Reach::Past) = (schedule, reach) {
            // No shift is as long as a year.
            let periods = (anchors.created_at.since(anchors.since).0 + Millis::from_days(365).0) / period.0 + 2;
            anchors.created_at = anchors.created_at.saturating_sub(Millis(periods * period.0));
        }
        // An occurrence from before `since` may shift to a time after it.
        let anchors = Anchors { since: Timestamp::MIN, ..anchors };
        Self { spec: TaskSpec { schedules: vec![schedule.clone()], ..spec.clone() }, anchors }
    }

    fn between(&self, after: i64, until: i64) -> Result<Vec<i64>, ParseError> {
        let after = Timestamp::from_millis(after);
        let until = Timestamp::from_millis(until);
        Ok(super::occurrences(&self.spec, self.anchors, after, until)?.into_iter().map(Timestamp::as_millis).collect())
    }
}

/// The calendars of one schedule. Instants are Unix milliseconds, and days count from 1970-01-01.
struct Rules<'a> {
    only_in: Vec<Calendar<'a>>,
    except_in: Vec<Calendar<'a>>,
    shift: Option<Shift>,
    /// The zone of the days that `shift` counts.
    day_zone: Zone,
    /// The schedule's zone.
    zone: Zone,
}

impl<'a> Rules<'a> {
    fn new(schedule: &Schedule, calendars: &Calendars<'a>) -> Result<Self, ParseError> {
        let zone = zone_of(schedule)?;
        let find = |name: &String| match calendars.get(name.as_str()).copied() {
            Some(spec) => Calendar::new(spec, &zone),
            None => Err(ParseError(format!("the missing calendar {name:?}"))),
        };
        let rules: CalendarRules = schedule.calendars().cloned().unwrap_or_default();
        let only_in: Vec<_> = rules.only_in.iter().map(find).collect::<Result<_, _>>()?;
        let except_in: Vec<_> = rules.except_in.iter().map(find).collect::<Result<_, _>>()?;
        let day_zone = only_in.iter().chain(&except_in).find_map(|calendar| calendar.spec.time_zone.as_deref());
        let day_zone = day_zone.map_or(Ok(zone.clone()), Zone::find)?;
        Ok(Self { only_in, except_in, shift: rules.shift, day_zone, zone })
    }

    fn allows(&self, at: i64) -> bool {
        let contains = |calendar: &Calendar| calendar.contains(at);
        (self.only_in.is_empty() || self.only_in.iter().any(contains)) && !self.except_in.iter().any(contains)
    }

    /// Returns whether `only_in` has a part of a day, and `except_in` does not have all of it.
    fn is_working_day(&self, day: i64) -> bool {
        let start = instant(&self.day_zone, day, 0);
        let end = instant(&self.day_zone, day + 1, 0);
        let has_part = |calendar: &Calendar| {
            calendar.has_day(day)
                || calendar.has_hour(day - 1, DAY)
                || calendar.windows().any(|(from, until)| from < end && start < until)
        };
        let has_all = |calendar: &Calendar| {
            (calendar.has_day(day) && calendar.spec.hours.is_empty())
                || calendar.windows().any(|(from, until)| from <= start && end <= until)
        };
        (self.only_in.is_empty() || self.only_in.iter().any(has_part)) && !self.except_in.iter().any(has_all)
    }

    /// Lists the occurrences that `shift` moves into `(after, until]`.
    fn shifted(&self, own: &OwnTimes, after: i64, until: i64) -> Result<Vec<i64>, ParseError> {
        let Some(shift) = self.shift else { return Ok(Vec::new()) };
        let step = if shift == Shift::Next { -1 } else { 1 };
        let mut times = Vec::new();
        let days = local(&self.day_zone, after).0..=local(&self.day_zone, until).0;
        for day in days.filter(|day| self.is_working_day(*day)) {
            let others = (1..=limits::SHIFT_DAYS as i64).map(|distance| day + distance * step);
            for other in others.take_while(|other| !self.is_working_day(*other)) {
                for distance in self.distances(after, until, (other - day) * DAY) {
                    let candidates = own.between(after + distance, until + distance)?;
                    // A calendar in another zone may allow a part of a day off. Only excluded occurrences move.
                    let candidates = candidates.into_iter().filter(|at| !self.allows(*at));
                    let moved = candidates.filter(|at| local(&self.day_zone, *at).0 == other);
                    let moved = moved.map(|at| self.moved(at, day - other));
                    times.extend(moved.filter(|at| after < *at && *at <= until));
                }
            }
        }
        Ok(times)
    }

    /// Moves an instant by whole days on the schedule's clock, or on the calendars' if that misses their day.
    fn moved(&self, at: i64, days: i64) -> i64 {
        let [own, other] = [&self.zone, &self.day_zone].map(|zone| {
            let (day, time) = local(zone, at);
            instant(zone, day + days, time)
        });
        if local(&self.day_zone, own).0 == local(&self.day_zone, at).0 + days { own } else { other }
    }

    /// Returns how much time may pass between an instant in a short span and the local time that is `apart` later.
    fn distances(&self, after: i64, until: i64, apart: i64) -> BTreeSet<i64> {
        let in_zone = |zone: &Zone| {
            let offsets = |by: i64| {
                [after + by - LONGEST_CHANGE, until + by + LONGEST_CHANGE].map(|at| zone.offset_at(at / 1000))
            };
            offsets(0).map(|here| offsets(apart).map(|there| apart + (here - there) * 1000))
        };
        [&self.zone, &self.day_zone].into_iter().flat_map(in_zone).flatten().collect()
    }
}

fn instant(zone: &Zone, day: i64, time: i64) -> i64 {
    zone.instant_of(day * (DAY / 1000) + time / 1000) * 1000 + time % 1000
}

struct Calendar<'a> {
    spec: &'a CalendarSpec,
    zone: Zone,
    weekdays: Vec<Weekday>,
    /// Starts and ends in milliseconds after midnight. An end may be on the next day.
    hours: Vec<(i64, i64)>,
}

impl<'a> Calendar<'a> {
    fn new(spec: &'a CalendarSpec, schedule_zone: &Zone) -> Result<Self, ParseError> {
        let weekdays: Option<Vec<_>> = spec.weekdays.iter().map(|text| parse_weekdays(text)).collect();
        let hours: Option<Vec<_>> = spec.hours.iter().map(|text| parse_hours(text)).collect();
        let (weekdays, hours) = weekdays.zip(hours).ok_or_else(|| ParseError(format!("the calendar {spec:?}")))?;
        let zone = spec.time_zone.as_deref().map_or(Ok(schedule_zone.clone()), Zone::find)?;
        let hours = if hours.is_empty() { vec![(0, DAY)] } else { hours };
        Ok(Self { spec, zone, weekdays: weekdays.concat(), hours })
    }

    fn windows(&self) -> impl Iterator<Item = (i64, i64)> {
        self.spec.windows.iter().map(|window| (window.from.as_millis(), window.until.as_millis()))
    }

    fn has_day(&self, day: i64) -> bool {
        let spec = self.spec;
        let text = date(day).to_string();
        let is_listed = |entry: &String| match entry.split_once('/') {
            Some((first, last)) => first <= text.as_str() && text.as_str() <= last,
            None => text.ends_with(entry.as_str()),
        };
        let is_every_day = spec.weekdays.is_empty() && spec.dates.is_empty() && !spec.hours.is_empty();
        (is_every_day || self.weekdays.contains(&date(day).weekday()) || spec.dates.iter().any(is_listed))
            && !spec.except_dates.iter().any(is_listed)
    }

    /// Returns whether the hours of a day include a time, counted from that day's midnight.
    fn has_hour(&self, day: i64, time: i64) -> bool {
        self.hours.iter().any(|(start, end)| *start <= time && time < *end) && self.has_day(day)
    }

    fn contains(&self, at: i64) -> bool {
        let (day, time) = local(&self.zone, at);
        self.windows().any(|(from, until)| from <= at && at < until)
            || self.has_hour(day, time)
            || self.has_hour(day - 1, time + DAY)
    }
}

/// Returns an instant's day in a zone, and its time in milliseconds after midnight.
fn local(zone: &Zone, at: i64) -> (i64, i64) {
    let local = at + zone.offset_at(at.div_euclid(1000)) * 1000;
    (local.div_euclid(DAY), local.rem_euclid(DAY))
}

fn date(day: i64) -> NaiveDate {
    i32::try_from(day).ok().and_then(NaiveDate::from_epoch_days).unwrap_or_default()
}

fn parse_weekdays(text: &str) -> Option<Vec<Weekday>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first = first.parse::<Weekday>().ok()?;
    let last = last.parse::<Weekday>().ok()?;
    Some(std::iter::successors(Some(first), |day| (*day != last).then(|| day.succ())).collect())
}

fn parse_hours(text: &str) -> Option<(i64, i64)> {
    let time = |text: &str| Some(i64::from(text.parse::<NaiveTime>().ok()?.num_seconds_from_midnight()) * 1000);
    let (start, end) = text.split_once('-')?;
    let start = time(start)?;
    let end = time(end)?;
    Some((start, if end < start { end + DAY } else { end }))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Lists a schedule's occurrences from Friday, 2026-03-27, to Monday as `day hour:minute` in UTC. An excluded one
    /// is in parentheses. On that Sunday, Berlin's clocks go forward.
    fn listed(schedule: Value, calendar: Value) -> Vec<String> {
        let spec = json!({"schedules": [schedule], "target": {"http": {"url": "http://receiver/"}}});
        let spec: TaskSpec = serde_json::from_str(&spec.to_string()).unwrap();
        let calendar: CalendarSpec = serde_json::from_value(calendar).unwrap();
        let anchors = |since| Anchors { created_at: since, version_at: since, since, spread: 0 };
        let friday: Timestamp = "2026-03-27T00:00:00Z".parse().unwrap();
        let hours = (0..96).map(|hour| friday.saturating_add(Millis::from_hours(hour)));
        let found = hours.flat_map(|since| {
            let until = since.saturating_add(Millis::from_hours(1));
            occurrences(&spec, anchors(since), Reach::Creation, &Calendars::from([("c", &calendar)]), until).unwrap()
        });
        let show = |(at, occurrence): (Timestamp, Occurrence)| {
            let text = at.to_string()[8..16].replace('T', " ");
            if occurrence.is_allowed { text } else { format!("({text})") }
        };
        found.map(show).collect()
    }

    #[test]
    fn calendars_exclude_days_and_hours() {
        let days = json!({"weekdays": ["mon-fri"], "dates": ["03-28"], "except_dates": ["2026-03-30/2026-03-31"]});
        let daily = json!({"cron": "0 9 * * *", "only_in": "c"});
        assert_eq!(listed(daily, days), ["27 09:00", "28 09:00", "(29 09:00)", "(30 09:00)"]);
        let night = json!({"weekdays": ["fri"], "hours": ["22:00-06:00"]});
        let twice = json!({"cron": "0 5,6 * * 5,6", "except_in": "c"});
        assert_eq!(listed(twice, night), ["27 05:00", "27 06:00", "(28 05:00)", "28 06:00"]);
    }

    #[test]
    fn a_shifted_occurrence_keeps_its_local_time() {
        let shifted = |day, shift| {
            let cron = format!("0 9 * * {day}");
            let schedule = json!({"cron": cron, "time_zone": "Europe/Berlin", "except_in": "c", "shift": shift});
            listed(schedule, json!({"weekdays": ["sat", "sun"]}))
        };
        assert_eq!(shifted(6, "next"), ["(28 08:00)", "30 07:00"]);
        assert_eq!(shifted(0, "previous"), ["27 08:00", "(29 07:00)"]);
    }
}
