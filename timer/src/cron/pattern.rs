//! The local times that a cron expression matches, and the search for the next one.
//!
//! croner parses the fields, and this module stores the result as bit sets and searches them. It knows nothing about
//! time zones.

use campanile_model::Rejection;
use croner::errors::CronError;
use croner::parser::CronParser;
use croner::{Cron, CronComponent, Weekday};
use jiff::civil::{Date, DateTime, Time};

use super::syntax::{self, DAY, Fields, HOUR, MINUTE, WEEKDAY, YEAR};

/// The calendar, including weekdays, repeats every 400 years: an expression with no match in that time never matches.
const CYCLE_YEARS: i16 = 400;
/// Replaces `*` in the year field for croner, which would otherwise spend most of its time setting 5000 bits.
const ANY_YEAR: &str = "2000";

/// A compiled expression. Each field is a bit set in which bit `n` stands for the value `n`.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    seconds: u64,
    minutes: u64,
    hours: u64,
    months: u64,
    days: DayTable,
    /// In ascending order; `None` is every year.
    years: Option<Vec<i16>>,
    /// Whether the minute or hour field starts with `*`. Debian's cron then treats the schedule as following the clock
    /// through a change, not as a fixed time of day.
    pub follows_clock: bool,
}

impl Pattern {
    /// Compiles an expression without zone prefix. `spread` chooses the values of `~`.
    pub fn parse(expression: &str, spread: u64) -> Result<Self, Rejection> {
        let fields = syntax::fields(expression, spread)?;
        let mut texts = fields.texts.each_ref().map(String::as_str);
        let any_year = texts[YEAR] == "*";
        if any_year {
            texts[YEAR] = ANY_YEAR;
        }
        // `DayTable` combines the two day fields, so croner parses them separately.
        let weekday = std::mem::replace(&mut texts[WEEKDAY], "*");
        if texts[DAY].is_empty() {
            texts[DAY] = "*";
        }
        let cron = parse_fields(expression, texts)?;
        let weekday_cron = parse_fields(expression, ["0", "0", "0", "*", "*", weekday, ANY_YEAR])?;
        let pattern = &cron.pattern;
        Ok(Self {
            seconds: bits(&pattern.seconds),
            minutes: bits(&pattern.minutes),
            hours: bits(&pattern.hours),
            months: bits(&pattern.months),
            days: DayTable::new(&cron, &weekday_cron, &fields),
            years: (!any_year).then(|| pattern.years.values().into_iter().map(u16::cast_signed).collect()),
            follows_clock: [MINUTE, HOUR].iter().any(|&field| fields.starred[field]),
        })
    }

    /// Returns the first matching local time at or after `from` (whole seconds), up to the end of `last_year`.
    pub fn next(&self, from: DateTime, last_year: i16) -> Option<DateTime> {
        if self.matches_day(from.date())
            && let Some(time) = self.next_time(from.time())
        {
            return (from.year() <= last_year).then(|| from.date().to_datetime(time));
        }
        let date = self.next_date(from.date().tomorrow().ok()?, last_year)?;
        Some(date.to_datetime(self.next_time(Time::midnight())?))
    }

    pub fn has_every_hour(&self) -> bool {
        self.hours.count_ones() == 24
    }

    /// Returns the last year that a search starting in `year` needs to cover.
    pub fn last_year(&self, year: i16) -> i16 {
        match &self.years {
            None => year.saturating_add(CYCLE_YEARS),
            Some(years) => years.last().copied().unwrap_or(year),
        }
    }

    fn matches_day(&self, date: Date) -> bool {
        self.years.as_ref().is_none_or(|years| years.binary_search(&date.year()).is_ok())
            && self.months >> date.month() & 1 == 1
            && self.days.of_month(date.first_of_month()) >> date.day() & 1 == 1
    }

    fn next_time(&self, from: Time) -> Option<Time> {
        let hour = from.hour() as u32;
        let minute = from.minute() as u32;
        let second = from.second() as u32;
        let first_minute = self.minutes.trailing_zeros();
        let first_second = self.seconds.trailing_zeros();
        let same_hour = self.hours >> hour & 1 == 1;
        if same_hour
            && self.minutes >> minute & 1 == 1
            && let Some(second) = next_bit(self.seconds, second)
        {
            return time(hour, minute, second);
        }
        if same_hour && let Some(minute) = next_bit(self.minutes, minute + 1) {
            return time(hour, minute, first_second);
        }
        time(next_bit(self.hours, hour + 1)?, first_minute, first_second)
    }

    fn next_date(&self, from: Date, last_year: i16) -> Option<Date> {
        let mut year = from.year();
        let mut from = Some(from);
        loop {
            year = self.next_year(year).filter(|&year| year <= last_year)?;
            // The start day applies only to the first year and month searched.
            let start = from.take().filter(|from| from.year() == year);
            let mut month = start.map_or(1, |start| start.month() as u32);
            while let Some(found) = next_bit(self.months, month) {
                let first = Date::new(year, found as i8, 1).ok()?;
                let day = start.filter(|start| start.month() as u32 == found).map_or(1, |start| start.day() as u32);
                if let Some(day) = next_bit(u64::from(self.days.of_month(first)), day) {
                    return Date::new(year, found as i8, day as i8).ok();
                }
                month = found + 1;
            }
            year = year.checked_add(1)?;
        }
    }

    fn next_year(&self, from: i16) -> Option<i16> {
        match &self.years {
            None => Some(from),
            Some(years) => years.get(years.partition_point(|&year| year < from)).copied(),
        }
    }
}

fn time(hour: u32, minute: u32, second: u32) -> Option<Time> {
    Time::new(hour as i8, minute as i8, second as i8, 0).ok()
}

/// Returns the lowest set bit at or above `from`.
fn next_bit(set: u64, from: u32) -> Option<u32> {
    let remaining = set.checked_shr(from)?;
    (remaining != 0).then(|| from + remaining.trailing_zeros())
}

fn bits(component: &CronComponent) -> u64 {
    component.values().into_iter().fold(0, |bits, value| bits | 1 << value)
}

fn parse_fields(expression: &str, fields: [&str; 7]) -> Result<Cron, Rejection> {
    let parse = |fields: [&str; 7]| CronParser::new().parse(&fields.join(" "));
    parse(fields).map_err(|error| {
        // croner's error does not name the field, so parse each field alone to find it.
        let mut alone = ["*"; 7];
        alone[YEAR] = ANY_YEAR;
        for (index, text) in fields.iter().enumerate() {
            let wildcard = std::mem::replace(&mut alone[index], text);
            if let Err(error) = parse(alone) {
                return syntax::parse_error(expression, index, reason(&error));
            }
            alone[index] = wildcard;
        }
        syntax::invalid(reason(&error))
    })
}

/// Rewrites croner's error as a sentence fragment.
fn reason(error: &CronError) -> String {
    let text = match error {
        CronError::IllegalCharacters(_) => return "contains a character that this field does not allow".into(),
        CronError::ComponentError(text) | CronError::InvalidPattern(text) => text.clone(),
        other => other.to_string(),
    };
    let mut letters = text.trim_end_matches('.').chars();
    letters.next().map_or(String::new(), |first| first.to_lowercase().chain(letters).collect())
}

/// The days that match, for each of the 28 shapes a month can have: its length and the weekday it begins with.
#[derive(Clone, Debug)]
struct DayTable {
    /// Indexed by the month's length minus 28, then by the weekday of its first day (Sunday is 0). Bit `n` is day `n`.
    days: [[u32; 7]; 4],
}

impl DayTable {
    /// Evaluates every day of every month shape with croner. This is enough because none of its rules (`L`, `W`, `#`)
    /// depends on other months.
    ///
    /// If both day fields are restricted, either may match. As in Debian's cron, a field that begins with `*` counts as
    /// unrestricted even with a step, and then both must match.
    fn new(day_cron: &Cron, weekday_cron: &Cron, fields: &Fields) -> Self {
        let both = fields.starred[DAY] || fields.starred[WEEKDAY];
        // croner uses the year and month only to get the month's length.
        const MONTH_OF_LENGTH: [(i32, u32); 4] = [(2023, 2), (2024, 2), (2023, 4), (2023, 1)];
        const WEEKDAYS: [Weekday; 7] = [
            Weekday::Sunday,
            Weekday::Monday,
            Weekday::Tuesday,
            Weekday::Wednesday,
            Weekday::Thursday,
            Weekday::Friday,
            Weekday::Saturday,
        ];
        // Most expressions leave a day field at `*`, and asking croner is most of the cost of compiling.
        let [every_day, every_weekday] = [DAY, WEEKDAY].map(|field| fields.texts[field] == "*");
        if every_day && every_weekday {
            return Self { days: [28, 29, 30, 31].map(|length| [u32::MAX >> (32 - length) << 1; 7]) };
        }
        let mut days = [[0; 7]; 4];
        for (extra_days, (year, month)) in MONTH_OF_LENGTH.into_iter().enumerate() {
            for (first, days) in days[extra_days].iter_mut().enumerate() {
                for day in 1..=28 + extra_days {
                    let weekday = WEEKDAYS[(first + day - 1) % 7];
                    // croner fails only for days that the month does not have.
                    let day_matches =
                        |cron: &Cron| cron.pattern.day_match(year, month, day as u32, weekday).unwrap_or(false);
                    let before_last = fields.before_last.contains(&((28 + extra_days - day) as u32));
                    let in_month = every_day || before_last || (!fields.texts[DAY].is_empty() && day_matches(day_cron));
                    let in_week = every_weekday || day_matches(weekday_cron);
                    let matches = if both { in_month && in_week } else { in_month || in_week };
                    *days |= u32::from(matches) << day;
                }
            }
        }
        Self { days }
    }

    fn of_month(&self, first: Date) -> u32 {
        let extra_days = first.days_in_month() as usize - 28;
        self.days[extra_days][first.weekday().to_sunday_zero_offset() as usize]
    }
}
