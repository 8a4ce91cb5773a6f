//! Generates the calendars, tasks and backfills of the calendar workload.
//!
//! Windows and hours last seconds, so that they begin and end during a simulation. Yesterday and tomorrow may be days
//! off, so that `shift` moves their occurrences to today.

use campanile_model::api::BackfillRequest;
use campanile_model::{CalendarSpec, Millis, Rate, TaskSpec, Timestamp};
use chrono::{Datelike, NaiveDate, NaiveTime};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::{Value, json};

use super::QUEUE;
use crate::oracle::calendars::local_time;

/// The calendar for `only_in`, and the two for `except_in`.
pub const CALENDARS: [&str; 3] = ["open", "closed", "holidays"];

/// Some seeds start just before a clock change in one of these zones.
const ZONES: [&str; 4] = ["UTC", "Europe/Berlin", "America/New_York", "Australia/Lord_Howe"];
/// None divides a day, so a shifted occurrence differs from the schedule's own.
const PERIODS: [&str; 4] = ["1100ms", "1300ms", "1900ms", "7s"];

pub struct Generator {
    pub rng: SmallRng,
    zone: &'static str,
}

impl Generator {
    pub fn new(mut rng: SmallRng) -> Self {
        Self { zone: ZONES[rng.random_range(0..ZONES.len())], rng }
    }

    fn pick<T: Copy, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.rng.random_range(0..N)]
    }

    fn local(&self, at: Timestamp) -> (NaiveDate, NaiveTime) {
        local_time(self.zone, at).expect("the zone exists")
    }

    /// Returns the date of yesterday or tomorrow.
    fn other_day(&self, now: Timestamp, is_tomorrow: bool) -> NaiveDate {
        let today = self.local(now).0;
        (if is_tomorrow { today.succ_opt() } else { today.pred_opt() }).unwrap_or(today)
    }

    /// Returns one to three spans of a few seconds around `now`.
    fn spans(&mut self, now: Timestamp) -> Vec<(Timestamp, Timestamp)> {
        let mut spans = Vec::new();
        let mut until = now.saturating_sub(Millis::from_secs(5));
        for _ in 0..self.rng.random_range(1..=3) {
            let from = until.saturating_add(Millis(100 * self.rng.random_range(1..50)));
            until = from.saturating_add(Millis(100 * self.rng.random_range(10..60)));
            spans.push((from, until));
        }
        spans
    }

    /// Generates one of [`CALENDARS`].
    pub fn calendar(&mut self, name: &str, now: Timestamp) -> CalendarSpec {
        let is_tomorrow = self.rng.random_bool(0.6);
        let day = self.other_day(now, is_tomorrow);
        let spans = self.spans(now);
        let hours = |(from, until): &(_, _)| format!("{}-{}", self.local(*from).1, self.local(*until).1);
        let hours: Vec<String> = spans.iter().map(hours).collect();
        let window = |(from, until): (Timestamp, Timestamp)| json!({"from": from, "until": until});
        let windows: Vec<Value> = self.spans(now).into_iter().map(window).collect();
        let near = Millis::from_secs(1800);
        let far = Millis::from_hours(49);
        let whole_day = window(match is_tomorrow {
            true => (now.saturating_add(near), now.saturating_add(far)),
            false => (now.saturating_sub(far), now.saturating_sub(near)),
        });
        let date = day.to_string();
        let weekday = day.weekday().to_string();
        let mut calendar = match (name, self.rng.random_range(0..4)) {
            ("open", 0) => json!({"weekdays": ["mon-sun"], "except_dates": [date]}),
            ("open", 1) => json!({"weekdays": [format!("{}-{}", day.weekday().succ(), day.weekday().pred())]}),
            ("open", _) => json!({"hours": hours, "windows": windows}),
            ("closed", 0) => json!({"hours": hours}),
            (_, 3) | ("closed", _) => json!({"windows": windows}),
            (_, 0) => json!({"windows": [whole_day]}),
            (_, 1) => json!({"weekdays": [weekday]}),
            _ => json!({"dates": [self.pick([&date[..], &date[5..]])]}),
        };
        if self.rng.random_bool(0.7) {
            calendar["time_zone"] = json!(self.zone);
        }
        serde_json::from_value(calendar).expect("a generated calendar is valid")
    }

    pub fn task(&mut self, now: Timestamp) -> TaskSpec {
        let count = self.pick([1, 1, 1, 2]);
        let schedules: Vec<Value> = (0..count).map(|_| self.schedule(now)).collect();
        let spec = json!({
            "schedules": schedules,
            "target": {"queue": {"name": QUEUE}},
            "overlap": self.pick(["allow", "allow", "skip", "buffer_one", "buffer_all", "cancel_other"]),
            "catch_up": {"policy": self.pick(["fire_once", "fire_all", "skip"]), "grace": "2s"},
            "retry": {"max_attempts": 2, "initial": "100ms"},
            "retention": {"runs": self.pick([5, 100]), "age": "1s"},
            "keep_versions": self.pick([None, Some(1), Some(3)]),
        });
        serde_json::from_str(&spec.to_string()).expect("a generated task is valid")
    }

    fn schedule(&mut self, now: Timestamp) -> Value {
        let shift = self.pick([None, Some("next"), Some("previous"), Some("previous")]);
        let weekday = self.other_day(now, shift == Some("previous")).weekday().num_days_from_sunday();
        let mut schedule = match self.rng.random_range(0..4) {
            // Today it has only shifted occurrences, so it fires only if a change of its calendars re-arms it.
            0 | 1 if shift.is_some() => json!({"cron": format!("*/2 * * * * {weekday}"), "time_zone": self.zone}),
            0 => json!({"cron": "*/2 * * * * *", "time_zone": self.zone}),
            _ => json!({"every": self.pick(PERIODS)}),
        };
        let (only_in, except_in) = self.pick([
            (Some("open"), &[][..]),
            (Some("open"), &["holidays"][..]),
            (None, &["holidays"][..]),
            (None, &["closed", "holidays"][..]),
        ]);
        schedule["only_in"] = json!(only_in);
        schedule["except_in"] = json!(except_in);
        schedule["shift"] = json!(shift);
        schedule
    }

    /// Generates a backfill of a few seconds. It may begin before the task's creation, and end in the future. Some are
    /// long enough to have the ledger trimmed, so that later ones find their times compacted.
    pub fn backfill(&mut self, now: Timestamp) -> BackfillRequest {
        if self.rng.random_bool(0.15) {
            let mut request = BackfillRequest::new(now.saturating_sub(Millis::from_secs(80)), Some(now));
            request.rate = Some(Rate { count: 100, per: Millis::from_secs(1) });
            return request;
        }
        let from = now.saturating_sub(Millis(self.rng.random_range(2000..25_000)));
        let to = from.saturating_add(Millis(self.rng.random_range(1000..12_000)));
        let mut request = BackfillRequest::new(from, Some(to));
        request.again = self.rng.random_bool(0.5);
        request.rate = Some(Rate { count: self.pick([1, 3, 100]), per: Millis::from_secs(1) });
        request
    }
}

#[cfg(test)]
mod tests {
    use campanile_server::{check_calendar, check_definition};
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn generated_calendars_and_tasks_are_valid() {
        let now = crate::scenario::Scenario::default().start;
        for seed in 0..200 {
            let mut generator = Generator::new(SmallRng::seed_from_u64(seed));
            for name in CALENDARS {
                check_calendar(name, &generator.calendar(name, now)).unwrap();
            }
            let spec = generator.task(now);
            assert!(check_definition("a", &spec, now).is_ok(), "{spec:?}");
        }
    }
}
