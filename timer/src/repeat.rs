//! ISO 8601 repeating intervals, `R[n]/start/period`: an occurrence at the start, and one every period after it.
//!
//! With `R[n]/start/end`, the period is the exact time from the start to the end. An interval without `R` occurs once,
//! at its start.
//!
//! The k-th occurrence is `start + k × period`, always computed from the start and never from the previous occurrence.
//! With a period of one month, a start on the 31st therefore falls on the last day of shorter months and returns to the
//! 31st in longer ones. Years, months, weeks and days follow the calendar in the start's zone (`[Asia/Shanghai]` after
//! the offset) or at its fixed offset. Hours and smaller units are exact.

use campanile_model::{Code, Millis, Rejection, Timestamp, limits};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Unit, ZonedDateTime};

use crate::zone;

#[derive(Clone, Debug)]
pub(crate) struct Repeat {
    pub start: ZonedDateTime,
    pub period: Span,
    /// The period's approximate length.
    period_millis: i64,
    /// The total number of occurrences, or `None` for no limit.
    pub count: Option<u64>,
    /// Set if the start's offset is not that of its zone.
    wrong_offset: Option<String>,
}

impl Repeat {
    pub fn compile(text: &str) -> Result<Self, Rejection> {
        let (count, start, rest) = match split_parts(text)[..] {
            [repetitions, start, rest] => (parse_count(repetitions)?, start, rest),
            [start, rest] if !start.starts_with('R') => (Some(1), start, rest),
            _ => {
                let forms = "R[n]/start/period, R[n]/start/end or start/end";
                return Err(invalid(format!("{text:?} is not of the form {forms}")));
            }
        };
        let (start, wrong_offset) = parse_start(start)?;
        let is_end = rest.get(..5).is_some_and(|year| year.ends_with('-'));
        let (period, period_millis) = if is_end { period_until(&start, rest)? } else { parse_period(rest)? };
        Ok(Self { start, period, period_millis, count, wrong_offset })
    }

    /// Rejects a new schedule whose start has another offset than its zone. An accepted one can come to have that through
    /// new zone data, and then keeps its local time.
    pub fn check_offset(&self) -> Result<(), Rejection> {
        self.wrong_offset.clone().map_or(Ok(()), |why| Err(invalid(why)))
    }

    /// Returns the first occurrence strictly after an instant.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        // Start from an estimate, double the stride until an occurrence is late enough, then use binary search.
        let ahead = after.millis_from(Timestamp::from_jiff(self.start.timestamp())).max(0);
        let guess = ahead / self.period_millis;
        let is_after = |k: i64| self.nth(k).is_none_or(|at| at > after);
        let mut high = guess;
        let mut stride = 1;
        while !is_after(high) {
            high = guess.saturating_add(stride);
            stride *= 2;
        }
        let mut low = 0;
        while low < high {
            let middle = low + (high - low) / 2;
            if is_after(middle) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        if self.count.is_some_and(|count| high.cast_unsigned() >= count) {
            return None;
        }
        self.nth(high)
    }

    /// Returns the interval between occurrences, if the repeat has no end and no calendar unit of varying length.
    pub fn period(&self) -> Option<Millis> {
        let exact = self.period.years(0).months(0).weeks(0).days(0);
        let is_exact = self.count.is_none() && exact.fieldwise() == self.period.fieldwise();
        is_exact.then_some(Millis(self.period_millis.cast_unsigned()))
    }

    /// Returns the k-th occurrence, counting the start as 0, or `None` beyond the end of the calendar.
    fn nth(&self, k: i64) -> Option<Timestamp> {
        let at = self.start.checked_add(self.period.checked_mul(k).ok()?).ok()?;
        Some(Timestamp::from_jiff(at.timestamp()))
    }

    /// Returns the local time that an occurrence stands for. A gap may have moved it from the start's time of day.
    pub fn local_time(&self, at: jiff::Timestamp) -> DateTime {
        let local = self.zone().to_datetime(at);
        let named = local.date().to_datetime(self.start.time());
        let counts_days = self.period.years(0).months(0).weeks(0).days(0).is_zero();
        if counts_days && self.zone().to_timestamp(named).is_ok_and(|moved| moved == at) { named } else { local }
    }

    pub fn zone(&self) -> &TimeZone {
        self.start.time_zone()
    }
}

/// Splits a text at its slashes, except those of a zone's name in brackets.
fn split_parts(text: &str) -> Vec<&str> {
    let mut in_brackets = false;
    let is_separator = |letter: char| {
        in_brackets = letter == '[' || (in_brackets && letter != ']');
        letter == '/' && !in_brackets
    };
    text.split(is_separator).collect()
}

/// Returns the period of an interval that has an end.
fn period_until(start: &ZonedDateTime, end: &str) -> Result<(Span, i64), Rejection> {
    let millis = parse_start(end)?.0.timestamp().as_millisecond() - start.timestamp().as_millisecond();
    if millis <= 0 {
        return Err(invalid(format!("the interval's end, {end}, is not after its start")));
    }
    let hours = millis / 3_600_000;
    let minutes = millis / 60_000 % 60;
    let seconds = millis / 1000 % 60;
    parse_period(&format!("PT{hours}H{minutes}M{seconds}.{:03}S", millis % 1000))
}

/// Parses `R` with an optional number of occurrences.
fn parse_count(text: &str) -> Result<Option<u64>, Rejection> {
    let count =
        text.strip_prefix('R').ok_or_else(|| invalid(format!("{text:?} is not R followed by an optional number")))?;
    match count {
        "" => Ok(None),
        _ if !count.bytes().all(|b| b.is_ascii_digit()) => {
            Err(invalid(format!("{count:?} is not a number of occurrences; leave it out to repeat forever")))
        }
        _ => match count.parse() {
            Ok(0) => Err(Rejection::new(Code::NeverOccurs, "R0 has no occurrences")),
            Ok(count) => Ok(Some(count)),
            Err(_) => Err(invalid(format!("{count} occurrences are too many"))),
        },
    }
}

/// Parses an instant with an offset, and an optional zone name in brackets. Also says if the two disagree.
fn parse_start(text: &str) -> Result<(ZonedDateTime, Option<String>), Rejection> {
    let parse_error = || {
        invalid(format!(
            "{text:?} is not an RFC 3339 instant with offset, such as 2026-01-31T09:00:00+08:00 or the same with \
             [Asia/Shanghai] after it"
        ))
    };
    let (instant, name) = match text.split_once('[') {
        None => (text, None),
        Some((instant, name)) => (instant, Some(name.strip_suffix(']').ok_or_else(parse_error)?)),
    };
    let pieces = jiff::fmt::temporal::Pieces::parse(instant).map_err(|_| parse_error())?;
    let at: Timestamp = instant.parse().map_err(|_| parse_error())?;
    let at = at.to_jiff().ok_or_else(parse_error)?;
    let offset = pieces.to_numeric_offset().unwrap_or(jiff::tz::Offset::UTC);
    let zone = match name {
        None if offset == jiff::tz::Offset::UTC => TimeZone::UTC,
        None => TimeZone::fixed(offset),
        Some(name) => {
            let zone = zone::find(name)?;
            if zone.to_offset(at) != offset {
                let local = offset.to_datetime(at).to_zoned_datetime(zone).map_err(|_| parse_error())?;
                return Ok((local, Some(format!("the offset of {name} at {instant} is not {offset}"))));
            }
            zone
        }
    };
    Ok((at.to_zoned_datetime(zone), None))
}

/// Parses an ISO 8601 duration. Also returns its approximate length in milliseconds.
fn parse_period(text: &str) -> Result<(Span, i64), Rejection> {
    let parse_error = || invalid(format!("{text:?} is not an ISO 8601 duration such as P1M, P1W or PT15M"));
    // jiff also accepts other notations, so require the `P`.
    let period: Span = text.starts_with('P').then(|| text.parse().ok()).flatten().ok_or_else(parse_error)?;
    if period.is_zero() || period.is_negative() {
        return Err(invalid(format!("a period of {text} is not positive")));
    }
    if period.get_microseconds() % 1000 != 0 || period.get_nanoseconds() % 1_000_000 != 0 {
        return Err(invalid(format!("a period of {text} is finer than a millisecond")));
    }
    let average_year = 365.2425;
    let calendar_days =
        f64::from(i32::from(period.get_years())) * average_year + f64::from(period.get_months()) * average_year / 12.0;
    let fixed = period.years(0).months(0);
    let fixed = fixed
        .total((Unit::Millisecond, SpanRelativeTo::days_are_24_hours()))
        .map_err(|_| invalid(format!("a period of {text} is too long")))?;
    let millis = (calendar_days * 86_400_000.0 + fixed) as i64;
    if millis < limits::EVERY_MIN.0.cast_signed() {
        return Err(Rejection::new(
            Code::LimitExceeded,
            format!("a period of {} is shorter than {}", Millis(millis.cast_unsigned()), limits::EVERY_MIN),
        ));
    }
    Ok((period, millis))
}

fn invalid(message: impl Into<String>) -> Rejection {
    Rejection::new(Code::InvalidSchedule, message)
}
