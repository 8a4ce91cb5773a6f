//! Parses a recurrence rule (`RRULE`), and lists the days on which it repeats an event.

use std::ops::RangeInclusive;

use jiff::civil::{Date, date};

use super::syntax::{Moment, Property};

/// Rules are expanded up to a fixed day, so that a file always gives the same calendar.
const HORIZON: Date = date(2099, 12, 31);
/// The horizon of a daily or weekly rule without an end, which would otherwise exceed the size of a calendar.
const NEAR_HORIZON: Date = date(2040, 12, 31);
pub const WEEKDAYS: [&str; 7] = ["MO", "TU", "WE", "TH", "FR", "SA", "SU"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Frequency {
    #[default]
    Daily,
    Weekly,
    Monthly,
    Yearly,
}

/// A negative day or position counts from the end. Weekdays count from Monday, which is 0.
#[derive(Debug, Default)]
pub struct Rule {
    frequency: Frequency,
    interval: i32,
    count: Option<usize>,
    pub until: Option<Moment>,
    months: Vec<i32>,
    month_days: Vec<i32>,
    /// Each weekday after its position in the month or year, or after 0 for all of them.
    weekdays: Vec<(i32, i32)>,
    /// Which of the matching days of each period count.
    positions: Vec<i32>,
    week_start: i32,
}

impl Rule {
    /// Parses the rule of an event that starts on `start`.
    pub fn parse(property: &Property, start: Date) -> Result<Self, String> {
        let mut rule = Self { interval: 1, ..Self::default() };
        let text = property.value.to_ascii_uppercase();
        if !text.contains("FREQ=") {
            return Err(property.error("FREQ is missing"));
        }
        for part in text.split(';').filter(|part| !part.is_empty()) {
            match part.split_once('=').unwrap_or((part, "")) {
                ("UNTIL", value) => rule.until = Some(property.moment(value)?),
                (name, value) => rule.set(name, value).ok_or_else(|| {
                    property.error(&format!(
                        "{part} is invalid or not supported; a rule may have FREQ (DAILY, WEEKLY, MONTHLY or YEARLY), \
                         INTERVAL, COUNT, UNTIL, BYMONTH, BYMONTHDAY, BYDAY, BYSETPOS and WKST"
                    ))
                })?,
            }
        }
        let has_no_day = rule.weekdays.is_empty() && rule.month_days.is_empty();
        if has_no_day && rule.frequency == Frequency::Yearly && rule.months.is_empty() {
            rule.months.push(i32::from(start.month()));
        }
        match rule.frequency {
            Frequency::Daily | Frequency::Weekly if rule.weekdays.iter().any(|(position, _)| *position != 0) => {
                return Err(property.error("a number in BYDAY needs FREQ=MONTHLY or FREQ=YEARLY"));
            }
            Frequency::Weekly if has_no_day => rule.weekdays.push((0, weekday_of(start))),
            Frequency::Monthly | Frequency::Yearly if has_no_day => rule.month_days.push(i32::from(start.day())),
            _ => {}
        }
        Ok(rule)
    }

    fn set(&mut self, name: &str, value: &str) -> Option<()> {
        let numbers = |range: RangeInclusive<i32>| {
            value.split(',').map(|text| parse_number(text, &range)).collect::<Option<Vec<i32>>>()
        };
        match (name, value) {
            ("FREQ", "DAILY") => self.frequency = Frequency::Daily,
            ("FREQ", "WEEKLY") => self.frequency = Frequency::Weekly,
            ("FREQ", "MONTHLY") => self.frequency = Frequency::Monthly,
            ("FREQ", "YEARLY") => self.frequency = Frequency::Yearly,
            ("INTERVAL", _) => self.interval = parse_number(value, &(1..=i32::MAX))?,
            ("COUNT", _) => self.count = Some(value.parse::<usize>().ok().filter(|count| *count > 0)?),
            ("BYMONTH", _) => self.months = numbers(1..=12)?,
            ("BYMONTHDAY", _) => self.month_days = numbers(-31..=31)?,
            ("BYSETPOS", _) => self.positions = numbers(-366..=366)?,
            ("BYDAY", _) => self.weekdays = value.split(',').map(parse_weekday).collect::<Option<Vec<_>>>()?,
            ("WKST", _) => self.week_start = parse_weekday(value)?.1,
            _ => return None,
        }
        Some(())
    }

    fn has_end(&self) -> bool {
        self.count.is_some() || self.until.is_some()
    }

    /// Returns whether the rule repeats exactly the month and day of `start`, every year and without end.
    pub fn is_anniversary_of(&self, start: Date) -> bool {
        (self.frequency, self.interval, self.has_end()) == (Frequency::Yearly, 1, false)
            && self.months == [i32::from(start.month())]
            && self.month_days == [i32::from(start.day())]
            && self.weekdays.is_empty()
            && self.positions.is_empty()
    }

    /// Returns the days after `start` on which the event repeats. The caller applies [`Rule::until`], which may be a
    /// time.
    pub fn days_after(&self, start: Date) -> Vec<Date> {
        let is_frequent = matches!(self.frequency, Frequency::Daily | Frequency::Weekly);
        let horizon = if is_frequent && !self.has_end() { NEAR_HORIZON } else { HORIZON };
        // Positions count from the beginning of the first period, which is at most a year before the start.
        let first = start.saturating_sub(jiff::Span::new().years(1));
        let all = std::iter::successors(Some(first), |day| day.tomorrow().ok()).take_while(|day| *day <= horizon);
        let matching: Vec<(i32, Date)> = all
            .filter(|day| self.matches(*day))
            .map(|day| (self.period_of(day) - self.period_of(start), day))
            .filter(|(period, _)| period % self.interval == 0)
            .collect();
        let mut days = Vec::new();
        for period in matching.chunk_by(|a, b| a.0 == b.0) {
            let length = period.len() as i32;
            let chosen = (1..).zip(period).filter(|(position, _)| is_listed(&self.positions, *position, length));
            days.extend(chosen.map(|(_, (_, day))| *day).filter(|day| *day > start));
        }
        // The start counts as the first instance.
        days.truncate(self.count.map_or(usize::MAX, |count| count - 1));
        days
    }

    /// Numbers the days, weeks, months or years.
    fn period_of(&self, day: Date) -> i32 {
        let days_since_a_monday = || (day.duration_since(date(2024, 1, 1)).as_secs() / 86_400) as i32;
        match self.frequency {
            Frequency::Daily => days_since_a_monday(),
            Frequency::Weekly => (days_since_a_monday() - self.week_start).div_euclid(7),
            Frequency::Monthly => i32::from(day.year()) * 12 + i32::from(day.month()),
            Frequency::Yearly => i32::from(day.year()),
        }
    }

    fn matches(&self, day: Date) -> bool {
        let in_month = (i32::from(day.day()), i32::from(day.days_in_month()));
        let is_weekday = |&(position, weekday): &(i32, i32)| {
            let (number, length) = if self.frequency == Frequency::Yearly && self.months.is_empty() {
                (i32::from(day.day_of_year()), i32::from(day.days_in_year()))
            } else {
                in_month
            };
            weekday == weekday_of(day) && [0, (number + 6) / 7, -((length - number) / 7 + 1)].contains(&position)
        };
        is_listed(&self.months, i32::from(day.month()), 12)
            && is_listed(&self.month_days, in_month.0, in_month.1)
            && (self.weekdays.is_empty() || self.weekdays.iter().any(is_weekday))
    }
}

/// Returns whether a list is empty or has a position from 1 to `length`, counted from either end.
fn is_listed(list: &[i32], position: i32, length: i32) -> bool {
    list.is_empty() || list.contains(&position) || list.contains(&(position - length - 1))
}

fn weekday_of(day: Date) -> i32 {
    i32::from(day.weekday().to_monday_zero_offset())
}

fn parse_number(text: &str, range: &RangeInclusive<i32>) -> Option<i32> {
    text.parse::<i32>().ok().filter(|number| *number != 0 && range.contains(number))
}

/// Parses a weekday with an optional position, such as `MO` or `-1FR`.
fn parse_weekday(text: &str) -> Option<(i32, i32)> {
    let (position, weekday) = (0..).zip(WEEKDAYS).find_map(|(day, name)| Some((text.strip_suffix(name)?, day)))?;
    Some((if position.is_empty() { 0 } else { parse_number(position, &(-53..=53))? }, weekday))
}
