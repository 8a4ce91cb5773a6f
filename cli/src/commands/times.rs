//! Times as people write and read them: options that take `1h` or a plain date, and instants shown in a task's time
//! zone and relative to now.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use campanile_client::Client;
use campanile_model::{Millis, TaskSpec, Timestamp};
use futures::{StreamExt, stream};
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;

use super::failure::Failure;

/// The most tasks whose zones are read for one table. The times of further tasks are shown in UTC.
const MAX_ZONE_LOOKUPS: usize = 200;
const CONCURRENT_LOOKUPS: usize = 16;

/// The value of an option that takes a time. A [`Clock`] turns it into an instant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    Instant(Timestamp),
    /// A distance from now. The option decides the direction.
    Span(Millis),
    Day(Date),
    Local(DateTime),
}

impl FromStr for When {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let has_form = |form: &str| {
            let matches = |(byte, form): (u8, u8)| match form {
                b'0' => byte.is_ascii_digit(),
                b'T' => matches!(byte, b'T' | b't' | b' '),
                _ => byte == form,
            };
            text.len() == form.len() && text.bytes().zip(form.bytes()).all(matches)
        };
        let missing = |_: jiff::Error| format!("{text:?} is not an existing date or time");
        if text == "now" {
            Ok(Self::Span(Millis(0)))
        } else if has_form("0000-00-00") {
            text.parse::<Date>().map(Self::Day).map_err(missing)
        } else if has_form("0000-00-00T00:00") || has_form("0000-00-00T00:00:00") {
            text.parse::<DateTime>().map(Self::Local).map_err(missing)
        } else if text.len() > "0000-00-00T00:00:00".len() {
            text.parse::<Timestamp>().map(Self::Instant).map_err(|error| error.to_string())
        } else {
            let forms = "a duration (1h, 7d), a date (2026-12-01), a date and time (2026-12-01T09:00), or RFC 3339";
            text.parse::<Millis>().map(Self::Span).map_err(|_| format!("expected {forms}"))
        }
    }
}

/// The current time, and the zone in which times are read and shown.
#[derive(Clone, Debug)]
pub struct Clock {
    pub now: Timestamp,
    zone: TimeZone,
}

impl Clock {
    pub fn new(zone: TimeZone) -> Self {
        Self { now: Timestamp::from_jiff(jiff::Timestamp::now()), zone }
    }

    pub fn utc() -> Self {
        Self::new(TimeZone::UTC)
    }

    /// Uses the first zone other than UTC among a task's schedules.
    pub fn of(spec: &TaskSpec) -> Self {
        let mut zones = spec.schedules.iter().map(campanile_timer::zone_of);
        Self::new(zones.find(|zone| *zone != TimeZone::UTC).unwrap_or(TimeZone::UTC))
    }

    /// Reads a task to find its zone. A deleted task, whose runs may remain, gets UTC.
    pub async fn of_task(client: &Client, name: &str) -> Result<Self, Failure> {
        match client.get_task(name).await {
            Ok(task) => Ok(Self::of(&task.spec)),
            Err(error) if error.code() == Some("task_not_found") => Ok(Self::utc()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the instant at which `when` starts. A duration counts back from now.
    pub fn past(&self, when: When) -> Timestamp {
        match when {
            When::Instant(at) => at,
            // An earlier instant could not be sent as RFC 3339.
            When::Span(span) => self.now.saturating_sub(span).max(Timestamp::from_millis(0)),
            When::Day(day) => self.resolve(day.to_datetime(Time::midnight())),
            When::Local(time) => self.resolve(time),
        }
    }

    /// Like [`Clock::past`], but a duration counts forward.
    pub fn future(&self, when: When) -> Timestamp {
        match when {
            When::Span(span) => self.now.saturating_add(span).min(Timestamp::LAST),
            _ => self.past(when),
        }
    }

    /// Returns when a job is due. A duration stays one, so that a repeated command is the same request.
    pub fn delay_or_time(&self, at: When) -> (Option<Millis>, Option<Timestamp>) {
        match at {
            When::Span(span) => (Some(span), None),
            _ => (None, Some(self.future(at))),
        }
    }

    /// Replaces a date with its last millisecond, for the end of a range that includes the whole day.
    pub fn end_of(&self, when: When) -> When {
        let When::Day(day) = when else { return when };
        let next_day = day.tomorrow().map_or(Timestamp::LAST, |next| self.past(When::Day(next)));
        When::Instant(next_day.saturating_sub(Millis(1)))
    }

    /// A time that a clock change skips moves forward, and one that it repeats means the first pass.
    fn resolve(&self, time: DateTime) -> Timestamp {
        self.zone.to_timestamp(time).map_or(Timestamp::LAST, Timestamp::from_jiff)
    }

    /// Formats an instant as RFC 3339 with the zone's offset.
    pub fn local(&self, at: Timestamp) -> String {
        match at.to_jiff().map(|instant| (instant, self.zone.to_offset(instant))) {
            Some((instant, offset)) if offset.seconds() != 0 => format!("{:.3}", instant.display_with_offset(offset)),
            _ => at.to_string(),
        }
    }

    /// Formats an instant as `in 5m` or `2h 10m ago`.
    pub fn relative(&self, at: Timestamp) -> String {
        match at.millis_from(self.now) {
            -999..=999 => "now".into(),
            1000.. => format!("in {}", rounded(at.since(self.now))),
            _ => format!("{} ago", rounded(self.now.since(at))),
        }
    }

    /// Formats an instant both in the zone and relative to now.
    pub fn show(&self, at: Timestamp) -> String {
        format!("{} ({})", self.local(at), self.relative(at))
    }

    /// Like [`Clock::show`], in a form that reads well in a sentence.
    pub fn prose(&self, at: Timestamp) -> String {
        let Some(instant) = at.to_jiff() else { return at.to_string() };
        format!(
            "{} ({})",
            instant.to_zoned_datetime(self.zone.clone()).strftime("%Y-%m-%d %H:%M:%S %Z"),
            self.relative(at)
        )
    }
}

/// Formats a duration in its largest two units, down to seconds.
pub fn rounded(span: Millis) -> String {
    let seconds = span.0 / 1000;
    let parts = [(seconds / 86_400, 'd'), (seconds / 3600 % 24, 'h'), (seconds / 60 % 60, 'm'), (seconds % 60, 's')];
    let largest = parts.iter().skip_while(|(count, _)| *count == 0).take(2).filter(|(count, _)| *count > 0);
    let texts: Vec<_> = largest.map(|(count, unit)| format!("{count}{unit}")).collect();
    if texts.is_empty() { "0s".into() } else { texts.join(" ") }
}

/// The clocks of the tasks in a table.
pub struct Clocks {
    by_task: BTreeMap<String, Clock>,
    utc: Clock,
}

impl Clocks {
    /// Reads the tasks' zones. A task that cannot be read gets UTC.
    pub async fn read(client: &Client, names: impl Iterator<Item = &str>) -> Self {
        let mut seen = BTreeSet::new();
        let names = names.filter(|name| seen.insert(*name)).take(MAX_ZONE_LOOKUPS);
        let lookups =
            names.map(|name| async move { Some((name.to_owned(), Clock::of_task(client, name).await.ok()?)) });
        let found: Vec<_> = stream::iter(lookups).buffer_unordered(CONCURRENT_LOOKUPS).collect().await;
        Self { by_task: found.into_iter().flatten().collect(), utc: Clock::utc() }
    }

    pub fn of(&self, task: &str) -> &Clock {
        self.by_task.get(task).unwrap_or(&self.utc)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn berlin() -> Clock {
        let zone = campanile_timer::zone::find("Europe/Berlin").unwrap();
        Clock { now: "2026-04-01T12:00:00Z".parse().unwrap(), zone }
    }

    #[test]
    fn options_take_durations_dates_and_instants() {
        let clock = berlin();
        for (text, expected) in [
            ("now", "2026-04-01T12:00:00.000Z"),
            ("1h30m", "2026-04-01T10:30:00.000Z"),
            ("2026-03-29", "2026-03-28T23:00:00.000Z"),
            ("2026-03-29 02:30", "2026-03-29T01:30:00.000Z"),
            ("2026-03-29T09:00:00+08:00", "2026-03-29T01:00:00.000Z"),
            ("999999d", "1970-01-01T00:00:00.000Z"),
        ] {
            assert_eq!(clock.past(text.parse().unwrap()).to_string(), expected, "{text}");
        }
        assert_eq!(clock.future("1h".parse().unwrap()).to_string(), "2026-04-01T13:00:00.000Z");
        for text in ["", "5", "soon", "-1h", "2026-02-30", "2026-03-29T25:00", "29.03.2026"] {
            assert!(text.parse::<When>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_range_includes_its_last_day_even_if_the_clock_changes() {
        let clock = berlin();
        let end = clock.past(clock.end_of("2026-03-29".parse().unwrap()));
        assert_eq!(clock.local(end), "2026-03-29T23:59:59.999+02:00");
    }

    #[test]
    fn times_are_shown_in_the_zone_and_relative_to_now() {
        let clock = berlin();
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        assert_eq!(clock.show(at("2026-04-01T14:05:09Z")), "2026-04-01T16:05:09.000+02:00 (in 2h 5m)");
        assert_eq!(clock.prose(at("2026-03-28T11:59:00Z")), "2026-03-28 12:59:00 CET (4d ago)");
        assert_eq!(clock.relative(clock.now), "now");
    }
}
