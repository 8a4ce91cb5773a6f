//! Instants and durations in milliseconds, each with its own type so that no bare integer is used as a time. Nothing
//! here reads a clock.

use std::fmt;
use std::str::FromStr;

use bincode::{Decode, Encode};
use jiff::SpanRelativeTo;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An instant: milliseconds since the Unix epoch, UTC. JSON form: RFC 3339 with offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Timestamp(i64);

impl Timestamp {
    /// Before every instant a schedule can name.
    pub const MIN: Self = Self(i64::MIN);
    /// The last instant that can be printed and scheduled: 9999-12-30T22:00:00Z, jiff's own bound.
    pub const LAST: Self = Self(253_402_207_200_000);

    pub const fn from_millis(millis: i64) -> Self {
        Self(millis)
    }

    pub const fn as_millis(self) -> i64 {
        self.0
    }

    pub fn saturating_add(self, span: Millis) -> Self {
        Self(self.0.saturating_add_unsigned(span.0))
    }

    pub fn saturating_sub(self, span: Millis) -> Self {
        Self(self.0.saturating_sub_unsigned(span.0))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Millis {
        Millis(self.0.saturating_sub(earlier.0).max(0) as u64)
    }

    /// Rounds down to the start of the minute.
    pub fn minute(self) -> Self {
        Self(self.0.saturating_sub(self.0.rem_euclid(60_000)))
    }

    /// Signed distance `self - other` in milliseconds.
    pub fn millis_from(self, other: Self) -> i64 {
        self.0.saturating_sub(other.0)
    }

    /// Converts to a jiff timestamp. Returns `None` outside jiff's range (years -9999 to 9999).
    pub fn to_jiff(self) -> Option<jiff::Timestamp> {
        jiff::Timestamp::from_millisecond(self.0).ok()
    }

    /// Rounds down to the millisecond.
    pub fn from_jiff(instant: jiff::Timestamp) -> Self {
        Self(instant.as_nanosecond().div_euclid(1_000_000) as i64)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.to_jiff() {
            Some(instant) => write!(f, "{instant:.3}"),
            None => write!(f, "{}ms", self.0),
        }
    }
}

impl FromStr for Timestamp {
    type Err = ParseTimeError;

    fn from_str(text: &str) -> Result<Self, ParseTimeError> {
        let error = |why: &str| ParseTimeError(format!("{text:?} {why}"));
        let normalized = normalize_rfc3339(text).map_err(error)?;
        let too_late = format!("is after {}, the last instant that can be scheduled", Self::LAST);
        let instant: jiff::Timestamp = normalized.parse().map_err(|_| {
            error(if text.starts_with("9999-12-3") { &too_late } else { "is not an existing date or time" })
        })?;
        let instant = Self::from_jiff(instant);
        if instant > Self::LAST { Err(error(&too_late)) } else { Ok(instant) }
    }
}

/// Validates an RFC 3339 instant (section 5.6), and rounds it down to the millisecond.
///
/// Rejects input that jiff would misread: it turns a leap second into the second before, and accepts offsets of more
/// than a day.
fn normalize_rfc3339(text: &str) -> Result<String, &'static str> {
    const BAD_FORMAT: &str = "is not an RFC 3339 instant with offset, such as 2026-12-01T09:00:00Z";
    let matches = |text: &str, form: &str| {
        let byte_matches = |(byte, form): (u8, u8)| match form {
            b'0' => byte.is_ascii_digit(),
            b'T' => matches!(byte, b'T' | b't' | b' '),
            _ => byte == form,
        };
        text.len() == form.len() && text.bytes().zip(form.bytes()).all(byte_matches)
    };
    let (time, rest) = text.split_at_checked("0000-00-00T00:00:00".len()).ok_or(BAD_FORMAT)?;
    let offset = rest.find(['Z', 'z', '+', '-']).ok_or(BAD_FORMAT)?;
    let (fraction, offset) = rest.split_at(offset);
    let digits = fraction.strip_prefix('.').unwrap_or("0");
    let is_fraction = (fraction.is_empty() || fraction.starts_with('.')) && !digits.is_empty();
    let is_offset = matches!(offset, "Z" | "z") || matches(&offset[1..], "00:00");
    if !matches(time, "0000-00-00T00:00:00")
        || !is_fraction
        || !is_offset
        || !digits.bytes().all(|b| b.is_ascii_digit())
    {
        return Err(BAD_FORMAT);
    }
    if &time[17..] == "60" {
        return Err("is a leap second, which is not supported");
    }
    if offset.len() > 1 && (&offset[1..3] > "23" || &offset[4..] > "59") {
        return Err("has an offset beyond 23:59");
    }
    Ok(format!("{time}{}{offset}", &fraction[..fraction.len().min(".000".len())]))
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = deserializer.deserialize_str(StringVisitor("an instant such as \"2026-12-01T09:00:00Z\""))?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// A visitor for a string. For any other type, the error names the format that this holds.
struct StringVisitor(&'static str);

impl Visitor<'_> for StringVisitor {
    type Value = String;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<String, E> {
        Ok(text.to_owned())
    }
}

/// A duration in milliseconds. JSON form: `"500ms"`, `"1.5s"`, `"1h30m"`, `"7d"` (a day is 24 hours), or ISO 8601.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct Millis(pub u64);

impl Millis {
    pub const fn from_secs(secs: u64) -> Self {
        Self(secs * 1000)
    }

    pub const fn from_mins(mins: u64) -> Self {
        Self::from_secs(mins * 60)
    }

    pub const fn from_hours(hours: u64) -> Self {
        Self::from_mins(hours * 60)
    }

    pub const fn from_days(days: u64) -> Self {
        Self::from_hours(days * 24)
    }

    pub const fn to_std(self) -> std::time::Duration {
        std::time::Duration::from_millis(self.0)
    }
}

impl From<std::time::Duration> for Millis {
    /// Rounds down to the millisecond.
    fn from(span: std::time::Duration) -> Self {
        Self(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
    }
}

impl fmt::Display for Millis {
    /// Uses the largest unit that divides the duration, so that equal durations, and so equal definitions, print the
    /// same.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const UNITS: [(u64, &str); 4] = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s")];
        match UNITS.iter().find(|(size, _)| self.0 >= *size && self.0.is_multiple_of(*size)) {
            Some((size, unit)) => write!(f, "{}{unit}", self.0 / size),
            None if self.0 == 0 => write!(f, "0s"),
            None => write!(f, "{}ms", self.0),
        }
    }
}

impl FromStr for Millis {
    type Err = ParseTimeError;

    fn from_str(text: &str) -> Result<Self, ParseTimeError> {
        let error = |why: &str| ParseTimeError(format!("{text:?} {why}"));
        let span: jiff::Span = text.parse().map_err(|_| error("is not a duration such as 60s, 1h30m or PT15M"))?;
        if span.is_negative() {
            return Err(error("is negative"));
        }
        if span.get_months() != 0 || span.get_years() != 0 {
            return Err(error("has months or years, which have no fixed length; use a repeat schedule"));
        }
        // Uses integers, because a float loses sub-millisecond precision over months.
        let exact = span.to_duration(SpanRelativeTo::days_are_24_hours()).map_err(|_| error("is too long"))?;
        if exact.subsec_nanos() % 1_000_000 != 0 {
            return Err(error("is finer than a millisecond"));
        }
        if !is_plain(text) {
            return Err(error("is not in a supported duration format; use 60s, 1.5s, 1h30m or PT15M"));
        }
        u64::try_from(exact.as_millis()).map(Self).map_err(|_| error("is too long"))
    }
}

/// Returns whether a duration uses only numbers and units from weeks to milliseconds, which every tool that reads
/// definitions understands. jiff also accepts words, clock times and signs.
fn is_plain(span: &str) -> bool {
    let (units, text) = match span.strip_prefix('P') {
        Some(text) => (["W", "D", "H", "M", "S", "S"], text.replacen('T', "", 1)),
        None => (["w", "d", "h", "m", "s", "ms"], span.to_owned()),
    };
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let unit_at = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, after) = rest.split_at(unit_at);
        let next_at = after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len());
        let (unit, after) = after.split_at(next_at);
        // Three decimals of a second are milliseconds.
        let is_short = number.split_once('.').is_none_or(|(_, fraction)| fraction.len() <= 3 && unit != "ms");
        if !units.contains(&unit) || !is_short {
            return false;
        }
        rest = after;
    }
    true
}

impl Serialize for Millis {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Millis {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = deserializer.deserialize_str(StringVisitor("a duration such as \"60s\""))?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseTimeError(String);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_and_print_canonically() {
        for (text, millis, printed) in [
            ("60s", 60_000, "1m"),
            ("90s", 90_000, "90s"),
            ("1h30m", 5_400_000, "90m"),
            ("7d", 604_800_000, "7d"),
            ("PT15M", 900_000, "15m"),
            ("1.5s", 1500, "1500ms"),
            ("1h0.25m", 3_615_000, "3615s"),
            ("2w", 1_209_600_000, "14d"),
            ("P1DT0.5S", 86_400_500, "86400500ms"),
            ("500ms", 500, "500ms"),
            ("5212w1d4ms", 3_152_304_000_004, "3152304000004ms"),
            ("0s", 0, "0s"),
        ] {
            let span: Millis = text.parse().unwrap();
            assert_eq!((span.0, span.to_string().as_str()), (millis, printed), "{text}");
            assert_eq!(printed.parse(), Ok(span));
        }
        for bad in ["", "60", "-5s", "1mo", "1y", "10us", "soon", "1.5d", "0.0001s", "1m1h"] {
            assert!(bad.parse::<Millis>().is_err(), "{bad}");
        }
        // jiff accepts these, but a validator that uses the OpenAPI document would not.
        for odd in ["1 hour", "5 s", "1h, 30m", "+5s", "00:30:00", "30min", "PT1,5S", "pt15m", "1.5000s", "2.0ms"] {
            assert!(odd.parse::<Millis>().is_err(), "{odd}");
        }
        for too_precise in ["1.0005s", "10us", "PT0.0001S"] {
            assert!(too_precise.parse::<Millis>().is_err_and(|error| error.0.contains("finer")), "{too_precise}");
        }
    }

    #[test]
    fn instants_keep_their_offset_and_need_one() {
        let instant: Timestamp = "2026-12-01T10:00:00.0000+01:00".parse().unwrap();
        assert_eq!(instant.to_string(), "2026-12-01T09:00:00.000Z");
        for bad in ["2026-12-01T09:00:00", "2026-12-01", "tomorrow", "2026-13-01T00:00:00Z"] {
            assert!(bad.parse::<Timestamp>().is_err(), "{bad}");
        }
    }

    #[test]
    fn instants_must_be_rfc_3339_and_are_rounded_down_to_a_millisecond() {
        let read = |text: &str| text.parse::<Timestamp>().map(|instant| instant.to_string()).map_err(|error| error.0);
        for (text, instant) in [
            ("2026-12-01T09:00:00Z", "2026-12-01T09:00:00.000Z"),
            ("2026-12-01t09:00:00.1200z", "2026-12-01T09:00:00.120Z"),
            ("2026-12-01T09:00:00.1230000000000Z", "2026-12-01T09:00:00.123Z"),
            ("2026-12-01T09:00:00.0009Z", "2026-12-01T09:00:00.000Z"),
            ("2026-12-01T09:00:00.5+23:59", "2026-11-30T09:01:00.500Z"),
            ("9999-12-30T22:00:00Z", "9999-12-30T22:00:00.000Z"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(instant), "{text}");
        }
        for (text, why) in [
            ("2026-12-01T09:00Z", "RFC 3339"),
            ("2026-12-01T09:00:00", "RFC 3339"),
            ("2026-12-01T09:00:00.Z", "RFC 3339"),
            ("2026-12-01T09:00:00Z[UTC]", "RFC 3339"),
            ("tomorrow", "RFC 3339"),
            ("", "RFC 3339"),
            ("2026-12-01T09:00:0é", "RFC 3339"),
            ("2026-12-01T09:00:60Z", "leap second"),
            ("2026-12-01T09:00:00+25:59", "offset"),
            ("2026-12-01T09:00:00+00:60", "beyond 23:59"),
            ("2026-02-30T09:00:00Z", "not an existing date"),
            ("9999-12-31T00:00:00Z", "last instant"),
        ] {
            assert!(read(text).is_err_and(|error| error.contains(why)), "{text}: {:?}", read(text));
        }
    }
}
