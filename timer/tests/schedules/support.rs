//! Helpers for the table-driven tests: compile one schedule, and list its next times in its own zone.

use std::sync::Arc;

use campanile_model::{
    CalendarRules, CalendarSpec, Dst, HttpTarget, Rejection, Schedule, Shift, Target, TaskSpec, Timestamp,
};
use campanile_timer::{Anchors, Calendar, Calendars, Plan, render};

pub fn instant(text: &str) -> Timestamp {
    text.parse().unwrap_or_else(|error| panic!("{error}"))
}

pub fn cron(expression: &str, time_zone: &str, dst: Dst) -> Schedule {
    Schedule::Cron { expression: expression.into(), time_zone: time_zone.into(), dst }
}

pub fn spec(schedules: Vec<Schedule>) -> TaskSpec {
    let target = HttpTarget::new("http://127.0.0.1:9000/hook");
    TaskSpec::plain(schedules, Target::Http(target))
}

/// Returns the anchors of a task that was created and last written at one instant.
pub fn anchors(at: &str) -> Anchors {
    Anchors::new(instant(at), 7)
}

pub fn compile(schedule: Schedule, at: &str) -> Result<Plan, Rejection> {
    Plan::of(&[schedule], anchors(at))
}

/// Builds a calendar from words such as `weekdays=mon-fri hours=09:00-17:00`.
pub fn calendar(text: &str) -> Result<Calendar, Rejection> {
    let mut spec = CalendarSpec::default();
    for word in text.split_whitespace() {
        match word.split_once('=').unwrap() {
            ("time_zone", zone) => spec.time_zone = Some(zone.into()),
            ("weekdays", days) => spec.weekdays.push(days.into()),
            ("dates", days) => spec.dates.push(days.into()),
            ("except_dates", days) => spec.except_dates.push(days.into()),
            ("hours", hours) => spec.hours.push(hours.into()),
            ("window", window) => {
                let (from, until) = window.split_once('/').unwrap();
                spec.windows.push(campanile_model::TimeWindow { from: instant(from), until: instant(until) });
            }
            other => panic!("{other:?}"),
        }
    }
    Calendar::compile(&spec)
}

/// Limits a schedule by calendars, each named by the text that [`calendar`] builds it from.
pub fn limited(schedule: Schedule, only_in: &[&str], except_in: &[&str], shift: Option<Shift>) -> Schedule {
    let names = |texts: &[&str]| -> Vec<String> { texts.iter().map(|text| text.to_string()).collect() };
    schedule.with_calendars(CalendarRules::new(names(only_in), names(except_in), shift))
}

/// Compiles a definition whose schedules come from [`limited`].
pub fn with_calendars(spec: &TaskSpec, created_at: &str) -> Plan {
    let compiled = |text: &str| (text.to_owned(), Arc::new(calendar(text).unwrap()));
    let calendars = Calendars { by_name: spec.calendars().into_iter().map(compiled).collect(), ..Calendars::default() };
    Plan::compile(spec, anchors(created_at)).unwrap().with_calendars(&spec.schedules, &calendars).unwrap()
}

/// Returns the first `count` occurrences after an instant, as text.
pub fn next_times(schedule: &Schedule, after: &str, count: usize) -> Vec<String> {
    let plan = compile(schedule.clone(), after).unwrap_or_else(|rejection| panic!("{schedule:?}: {rejection}"));
    let mut at = instant(after);
    let mut times = Vec::new();
    while times.len() < count
        && let Some(next) = plan.next_after(at)
    {
        assert!(next > at, "{schedule:?}: {next} is not after {at}");
        times.push(render(schedule, next));
        at = next;
    }
    times
}
