//! The functions on times and dates. They find zones in the database that schedules use, never in the CEL library's.

use campanile_timer::zone;
use cel::Value;
use chrono::{DateTime, FixedOffset};
use jiff::civil;
use jiff::tz::{Offset, TimeZone};

/// Finds a zone by its name, or by an offset such as `+02:00`.
pub(super) fn find_zone(name: &str) -> Result<TimeZone, String> {
    let Some((hours, minutes)) = name.split_once(':') else {
        return zone::find(if name.is_empty() { "UTC" } else { name }).map_err(|rejection| rejection.message);
    };
    let offset = hours.parse::<i8>().ok().zip(minutes.parse::<u8>().ok().filter(|minutes| *minutes < 60));
    let sign = if hours.starts_with('-') { -1 } else { 1 };
    let seconds = offset.map(|(hours, minutes)| i32::from(hours) * 3600 + sign * i32::from(minutes) * 60);
    let offset =
        seconds.filter(|seconds| seconds.abs() < 86_400).and_then(|seconds| Offset::from_seconds(seconds).ok());
    offset.map(TimeZone::fixed).ok_or_else(|| format!("{name:?} is not an offset such as +02:00"))
}

/// Reads a timestamp, or RFC 3339 text such as `run.scheduled_at`.
fn instant(value: &Value) -> Result<DateTime<FixedOffset>, String> {
    match value {
        Value::Timestamp(time) => Ok(*time),
        Value::String(text) => DateTime::parse_from_rfc3339(text).map_err(|_| not_a_time(text)),
        other => Err(format!("a value of type {} is not a time", other.type_of())),
    }
}

fn not_a_time(text: &str) -> String {
    format!("{text:?} is not a time such as \"2026-12-01T09:00:00Z\"")
}

/// Returns a time with the offset that a zone has then.
pub(super) fn in_zone(time: &Value, zone: &str) -> Result<DateTime<FixedOffset>, String> {
    let time = instant(time)?;
    // CEL's last day is beyond the range of the zone database.
    let at = jiff::Timestamp::from_second(time.timestamp()).unwrap_or(jiff::Timestamp::MAX);
    let offset = FixedOffset::east_opt(find_zone(zone)?.to_offset(at).seconds());
    Ok(offset.map_or(time, |offset| time.with_timezone(&offset)))
}

/// Formats a time in a zone, by a pattern as for `strftime`.
pub(super) fn format(time: &Value, pattern: &str, zone: &str) -> Result<String, String> {
    let time = instant(time)?;
    let at = jiff::Timestamp::new(time.timestamp(), time.timestamp_subsec_nanos() as i32);
    let zoned = at.map_err(|error| error.to_string())?.to_zoned_datetime(find_zone(zone)?);
    jiff::fmt::strtime::format(pattern, &zoned)
        .map_err(|error| format!("the pattern {pattern:?} is not valid: {error}"))
}

/// Returns the instant of a date, or of a date and a time of day, in a zone. A time that the zone skips is moved
/// forward, and one that it has twice is the first.
pub(super) fn local_time(text: &str, zone: &str) -> Result<Value, String> {
    let local: civil::DateTime =
        text.parse().map_err(|_| format!("{text:?} is not a local time such as \"2026-12-01T09:00\""))?;
    let at = local.to_zoned_datetime(find_zone(zone)?).map_err(|error| error.to_string())?.timestamp();
    instant(&at.to_string().into()).map(Value::Timestamp)
}

pub(super) fn add_days(date: &str, days: i64) -> Result<String, String> {
    let day = date.parse::<civil::Date>().ok().filter(|day| day.to_string() == date);
    let day = day.ok_or_else(|| format!("{date:?} is not a date such as \"2026-12-01\""))?;
    let sum = jiff::Span::new().try_days(days).and_then(|span| day.checked_add(span));
    sum.map(|day| day.to_string()).map_err(|_| format!("{date} plus {days} days is out of range"))
}

/// Checks the text of a duration, of which the library would ignore an end that it cannot read.
pub(super) fn check_duration(text: &str) -> Result<(), String> {
    let is_digit = |c: char| c.is_ascii_digit() || c == '.';
    let number = text.strip_prefix(['-', '+']).unwrap_or(text);
    let mut units = number.split(is_digit).filter(|unit| !unit.is_empty());
    let is_valid = number.starts_with(is_digit)
        && !number.ends_with(is_digit)
        && units.all(|unit| ["h", "m", "s", "ms", "us", "ns"].contains(&unit));
    if is_valid || number == "0" {
        return Ok(());
    }
    Err(format!("{text:?} is not a duration such as \"1h30m\"; the units are h, m, s, ms, us and ns"))
}
