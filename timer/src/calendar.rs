//! Compiles a calendar, and answers whether an instant or a day belongs to it.

use std::collections::BTreeSet;

use campanile_model::{CalendarSpec, Code, Millis, Rejection, Timestamp, limits};
use jiff::civil::{Date, date};
use jiff::tz::TimeZone;

use crate::zone;

const DAY: u32 = 86_400_000;
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
/// The days of 28 years, after which dates fall on the same weekdays again.
const CYCLE_DAYS: usize = 10_227;

/// A compiled calendar.
#[derive(Clone, Debug)]
pub struct Calendar {
    zone: Option<TimeZone>,
    /// From Monday.
    weekdays: [bool; 7],
    dates: Dates,
    except_dates: Dates,
    /// Starts and ends in milliseconds after midnight. An end beyond [`DAY`] is on the next day. Never empty.
    hours: Vec<(u32, u32)>,
    /// Sorted, and without overlaps.
    windows: Vec<(Timestamp, Timestamp)>,
}

#[derive(Clone, Debug, Default)]
struct Dates {
    /// First and last days. Sorted, and without overlaps.
    ranges: Vec<(Date, Date)>,
    /// Months and days.
    yearly: BTreeSet<(i8, i8)>,
}

impl Calendar {
    /// Validates and compiles a calendar. A rejection names the field, such as `dates[2]`.
    pub fn compile(spec: &CalendarSpec) -> Result<Self, Rejection> {
        check_size(spec)?;
        let zone = spec.time_zone.as_deref().map(zone::find).transpose().map_err(|e| e.with_field("time_zone"))?;
        let is_every_day = spec.weekdays.is_empty() && spec.dates.is_empty() && !spec.hours.is_empty();
        let mut weekdays = [is_every_day; 7];
        for (first, last) in parse_each("weekdays", &spec.weekdays, "a weekday such as mon or mon-fri", parse_weekdays)?
        {
            (0..=(last + 7 - first) % 7).for_each(|offset| weekdays[(first + offset) % 7] = true);
        }
        let hours = parse_each("hours", &spec.hours, "a range of hours such as 09:00-17:00", parse_hours)?;
        if let Some(index) = spec.windows.iter().position(|window| window.until <= window.from) {
            return Err(invalid(format!("windows[{index}].until"), "the window must end after it starts".into()));
        }
        let calendar = Self {
            zone,
            weekdays,
            dates: Dates::parse("dates", &spec.dates)?,
            except_dates: Dates::parse("except_dates", &spec.except_dates)?,
            hours: if hours.is_empty() { vec![(0, DAY)] } else { hours },
            windows: merged(spec.windows.iter().map(|window| (window.from, window.until)).collect()),
        };
        if calendar.windows.is_empty() && !calendar.has_any_day() {
            let message = "the calendar has no day and no window; give it weekdays, dates, hours or windows that \
                           except_dates does not take out again";
            return Err(Rejection::new(Code::NeverOccurs, message));
        }
        Ok(calendar)
    }

    /// Returns the lists of dated entries that have nothing from `at` on, each with its last day. The lists of a holiday
    /// file end some day, and later holidays are then working days.
    pub fn lists_ending_before(&self, at: Timestamp) -> Vec<(&'static str, Date)> {
        let day = |at: Timestamp| local(at, self.zone().unwrap_or(&TimeZone::UTC)).map(|(day, _)| day);
        let last_day = |dates: &Dates| dates.ranges.last().map(|(_, last)| *last);
        // A single window is a freeze or an outage, and is meant to pass.
        let last_window = self.windows.last().filter(|_| self.windows.len() > 1).and_then(|(_, until)| day(*until));
        let listed = if last_window > last_day(&self.dates) {
            ("windows", last_window)
        } else {
            ("dates", last_day(&self.dates))
        };
        let lists = [listed, ("except_dates", last_day(&self.except_dates))].into_iter();
        lists.filter_map(|(field, last)| Some((field, last.filter(|last| Some(*last) < day(at))?))).collect()
    }

    fn has_any_day(&self) -> bool {
        let days_from = |first: Date| std::iter::successors(Some(first), |day| day.tomorrow().ok());
        let listed =
            self.dates.ranges.iter().flat_map(|(first, last)| days_from(*first).take_while(move |day| day <= last));
        let recurring = days_from(date(2030, 1, 1)).take(CYCLE_DAYS);
        listed.take(4 * CYCLE_DAYS).chain(recurring).any(|day| self.has_day(day))
    }

    pub(crate) fn zone(&self) -> Option<&TimeZone> {
        self.zone.as_ref()
    }

    fn has_day(&self, day: Date) -> bool {
        let weekday = day.weekday().to_monday_zero_offset().unsigned_abs();
        (self.weekdays[usize::from(weekday)] || self.dates.contains(day)) && !self.except_dates.contains(day)
    }

    /// Returns whether the hours of the day before `day` reach past `time` on `day`.
    fn continues_from_yesterday(&self, day: Date, time: u32) -> bool {
        self.hours.iter().any(|(_, end)| *end > DAY + time) && day.yesterday().is_ok_and(|day| self.has_day(day))
    }

    /// Returns the first window that ends after `at`.
    fn window_after(&self, at: Timestamp) -> Option<(Timestamp, Timestamp)> {
        self.windows.get(self.windows.partition_point(|(_, until)| *until <= at)).copied()
    }

    /// Returns whether an instant belongs to the calendar. `zone` applies unless the calendar has its own.
    pub(crate) fn contains(&self, at: Timestamp, zone: &TimeZone) -> bool {
        let in_hours = |(day, time): (Date, u32)| {
            (self.has_day(day) && self.hours.iter().any(|(start, end)| (*start..*end).contains(&time)))
                || self.continues_from_yesterday(day, time)
        };
        self.window_after(at).is_some_and(|(from, _)| from <= at)
            || local(at, self.zone().unwrap_or(zone)).is_some_and(in_hours)
    }

    /// Returns whether any part of a day belongs to the calendar. The day lasts from `start` to `end`.
    pub(crate) fn touches(&self, day: Date, start: Timestamp, end: Timestamp) -> bool {
        self.has_day(day)
            || self.continues_from_yesterday(day, 0)
            || self.window_after(start).is_some_and(|(from, _)| from < end)
    }

    /// Like [`Self::touches`], for the whole day.
    pub(crate) fn covers(&self, day: Date, start: Timestamp, end: Timestamp) -> bool {
        (self.has_day(day) && self.hours.contains(&(0, DAY)))
            || self.window_after(start).is_some_and(|(from, until)| from <= start && end <= until)
    }

    /// Returns an instant after `at` before which [`Self::contains`] does not change.
    pub(crate) fn next_boundary(&self, at: Timestamp, zone: &TimeZone) -> Timestamp {
        let zone = self.zone().unwrap_or(zone);
        let time = local(at, zone).map_or(0, |(_, time)| time);
        let edges = self.hours.iter().flat_map(|(start, end)| [*start, end % DAY]);
        let edge = edges.filter(|edge| *edge > time).min().unwrap_or(DAY);
        let clock_change = at.to_jiff().and_then(|at| zone.following(at).next());
        let clock_change = clock_change.map(|change| Timestamp::from_jiff(change.timestamp()));
        let window = self.window_after(at).map(|(from, until)| if from > at { from } else { until });
        let others = clock_change.into_iter().chain(window).filter(|boundary| *boundary > at);
        others.fold(at.saturating_add(Millis(u64::from(edge - time))), Timestamp::min)
    }
}

impl Dates {
    fn parse(field: &str, texts: &[String]) -> Result<Self, Rejection> {
        let day = |text: &str| text.parse::<Date>().ok().filter(|_| text.len() == "2026-12-25".len());
        let parse = |text: &str| match text.split_once('/') {
            Some((first, last)) => {
                day(first).zip(day(last)).filter(|(first, last)| first <= last).map(|days| (days, false))
            }
            // 2000 is a leap year.
            None => day(text)
                .map(|day| ((day, day), false))
                .or_else(|| day(&format!("2000-{text}")).map(|day| ((day, day), true))),
        };
        let expected = "a day such as 2026-12-25, a range such as 2026-12-24/2026-12-31, or a yearly day such as 12-25";
        let mut dates = Self::default();
        for ((first, last), is_yearly) in parse_each(field, texts, expected, parse)? {
            if is_yearly {
                dates.yearly.insert((first.month(), first.day()));
            } else {
                dates.ranges.push((first, last));
            }
        }
        Ok(Self { ranges: merged(dates.ranges), ..dates })
    }

    fn contains(&self, day: Date) -> bool {
        let range = self.ranges.get(self.ranges.partition_point(|(_, last)| *last < day));
        range.is_some_and(|(first, _)| *first <= day) || self.yearly.contains(&(day.month(), day.day()))
    }
}

/// Returns an instant's day in a zone, and its time in milliseconds after midnight.
fn local(at: Timestamp, zone: &TimeZone) -> Option<(Date, u32)> {
    let local = zone.to_datetime(at.to_jiff()?);
    let time = local.time().duration_since(jiff::civil::Time::midnight()).as_millis();
    Some((local.date(), time as u32))
}

/// Sorts ranges, and joins those that overlap or share an end.
fn merged<T: Ord + Copy>(mut ranges: Vec<(T, T)>) -> Vec<(T, T)> {
    ranges.sort_unstable();
    ranges.dedup_by(|(start, end), (_, previous_end)| {
        let overlaps = *start <= *previous_end;
        if overlaps {
            *previous_end = (*previous_end).max(*end);
        }
        overlaps
    });
    ranges
}

fn check_size(spec: &CalendarSpec) -> Result<(), Rejection> {
    let lists = [&spec.weekdays, &spec.dates, &spec.except_dates, &spec.hours];
    let entries = lists.iter().map(|list| list.len()).sum::<usize>() + spec.windows.len();
    if entries > limits::CALENDAR_ENTRIES {
        let message = format!("the calendar has {entries} entries; the limit is {}", limits::CALENDAR_ENTRIES);
        return Err(Rejection::new(Code::LimitExceeded, message));
    }
    let is_long = |(day, title): (&String, &String)| day.len().max(title.len()) > limits::CALENDAR_TITLE_BYTES;
    if spec.titles.len() > entries || spec.titles.iter().any(is_long) {
        let message = format!("each entry may have one title of up to {} bytes", limits::CALENDAR_TITLE_BYTES);
        return Err(Rejection::new(Code::LimitExceeded, message).with_field("titles"));
    }
    if spec.hours.len() > limits::CALENDAR_HOURS {
        let message = format!("there are {} ranges; the limit is {}", spec.hours.len(), limits::CALENDAR_HOURS);
        return Err(Rejection::new(Code::LimitExceeded, message).with_field("hours"));
    }
    Ok(())
}

fn parse_each<T>(
    field: &str,
    texts: &[String],
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T>, Rejection> {
    let parse_one = |(index, text): (usize, &String)| {
        parse(text).ok_or_else(|| invalid(format!("{field}[{index}]"), format!("{text:?} is not {expected}")))
    };
    texts.iter().enumerate().map(parse_one).collect()
}

/// Parses a weekday or a range of them, and returns the first and the last, counted from Monday.
fn parse_weekdays(text: &str) -> Option<(usize, usize)> {
    let weekday = |text: &str| {
        WEEKDAYS.iter().position(|name| name.eq_ignore_ascii_case(text) || name[..3].eq_ignore_ascii_case(text))
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    weekday(first).zip(weekday(last))
}

/// Parses a range of hours. An end before the start is on the next day.
fn parse_hours(text: &str) -> Option<(u32, u32)> {
    let time = |text: &str| {
        let number = |part: &str| part.parse::<u32>().ok().filter(|number| part.len() <= 2 && *number < 60);
        let seconds = match text.split(':').map(number).collect::<Option<Vec<_>>>()?[..] {
            [hour, minute] => hour * 3600 + minute * 60,
            [hour, minute, second] => hour * 3600 + minute * 60 + second,
            _ => return None,
        };
        Some(seconds * 1000).filter(|time| *time <= DAY)
    };
    let (start, end) = text.split_once('-')?;
    let (start, end) = time(start).zip(time(end)).filter(|(start, end)| start != end && *start < DAY)?;
    Some((start, if end < start { end + DAY } else { end }))
}

fn invalid(field: String, message: String) -> Rejection {
    Rejection::new(Code::InvalidField, message).with_field(field)
}
