//! Calendars, the schedules that they limit, and plans that reach back for a backfill.

use campanile_model::{Code, Dst, Millis, Schedule, Shift, TaskSpec};
use campanile_timer::{Calendars, Plan, render};

use super::support::{anchors, calendar, compile, cron, instant, limited, spec, with_calendars};

/// A Thursday.
const NOW: &str = "2026-12-24T00:00:00Z";
const WORKDAYS: &str = "weekdays=mon-fri except_dates=12-25";

fn utc(expression: &str) -> Schedule {
    cron(expression, "UTC", Dst::Vixie)
}

/// Checks the first firings, which are written as month, day and local time.
#[track_caller]
fn check(schedule: Schedule, expected: &[&str]) {
    let plan = with_calendars(&spec(vec![schedule.clone()]), NOW);
    let firings = plan.firings(instant(NOW)).take(expected.len());
    let times: Vec<String> = firings.map(|next| render(&schedule, next.scheduled_at)[5..16].to_owned()).collect();
    assert_eq!(times, expected);
}

#[test]
fn days_are_weekdays_and_dates_without_the_exceptions() {
    let days = "weekdays=sun-mon dates=2026-12-24/2026-12-26 dates=01-01 except_dates=2026-12-25 except_dates=12-28";
    check(
        limited(utc("0 9 * * *"), &[days], &[], None),
        &["12-24T09:00", "12-26T09:00", "12-27T09:00", "01-01T09:00", "01-03T09:00"],
    );
}

#[test]
fn hours_and_windows_include_their_start_but_not_their_end() {
    let hourly = |only_in| limited(utc("0 * * * *"), &[only_in], &[], None);
    check(hourly("hours=09:00-11:00"), &["12-24T09:00", "12-24T10:00", "12-25T09:00"]);
    check(hourly("weekdays=fri hours=23:00-01:00"), &["12-25T23:00", "12-26T00:00", "01-01T23:00"]);
    let window = "window=2026-12-24T02:00:00Z/2026-12-24T04:00:00Z";
    check(limited(utc("0 * * * *"), &[], &[window], None), &["12-24T01:00", "12-24T04:00"]);
}

#[test]
fn a_calendar_is_in_the_zone_of_the_schedule_unless_it_has_its_own() {
    let tokyo = |only_in| limited(cron("0 8 * * *", "Asia/Tokyo", Dst::Vixie), &[only_in], &[], None);
    check(tokyo("weekdays=mon"), &["12-28T08:00"]);
    check(tokyo("weekdays=mon time_zone=UTC"), &["12-29T08:00"]);
}

#[test]
fn an_occurrence_must_be_in_one_only_in_and_in_no_except_in() {
    let schedule = limited(utc("0 9 * * *"), &["weekdays=fri", "weekdays=sat"], &["dates=12-25", "dates=01-02"], None);
    check(schedule, &["12-26T09:00", "01-01T09:00", "01-08T09:00"]);
}

#[test]
fn an_excluded_occurrence_remains_and_another_schedule_can_fire_it() {
    let plan = with_calendars(&spec(vec![limited(utc("0 9 * * *"), &[WORKDAYS], &[], None), utc("0 9 * * sat")]), NOW);
    let friday = instant("2026-12-25T09:00:00Z");
    let saturday = instant("2026-12-26T09:00:00Z");
    assert_eq!(plan.next_after(instant("2026-12-24T09:00:00Z")), Some(friday));
    assert_eq!((plan.excludes(friday), plan.excludes(saturday)), (true, false));
}

#[test]
fn shift_keeps_the_time_of_day_and_merges_equal_instants() {
    let shifted = |expression, shift| limited(utc(expression), &[WORKDAYS], &[], Some(shift));
    check(shifted("0 9 25 * *", Shift::Next), &["12-28T09:00", "01-25T09:00"]);
    check(shifted("0 9 27 * *", Shift::Previous), &["12-24T09:00", "01-27T09:00", "02-26T09:00"]);
    check(shifted("0 9 * * *", Shift::Next), &["12-24T09:00", "12-28T09:00", "12-29T09:00"]);
}

#[test]
fn an_occurrence_that_fires_is_not_shifted_too() {
    // Friday evening in New York is Saturday in Berlin, whose days the shift counts.
    let friday = cron("0 20 * * fri", "America/New_York", Dst::Vixie);
    let schedule = limited(friday, &["weekdays=mon-fri"], &["dates=10-03 time_zone=Europe/Berlin"], Some(Shift::Next));
    check(schedule, &["12-25T20:00", "01-01T20:00"]);
}

#[test]
fn an_occurrence_outside_start_at_and_end_at_does_not_shift_inside() {
    let first = |shift, start_at, end_at| {
        let mut spec = spec(vec![limited(utc("0 9 * * sun"), &["weekdays=mon-fri"], &[], Some(shift))]);
        spec.start_at = Some(instant(start_at));
        spec.end_at = Some(instant(end_at));
        with_calendars(&spec, NOW).next_firing(instant(NOW)).map(|next| next.scheduled_at)
    };
    let monday = Some(instant("2027-01-04T09:00:00Z"));
    assert_eq!(first(Shift::Next, "2026-12-28T00:00:00Z", "2027-02-01T00:00:00Z"), monday);
    assert_eq!(first(Shift::Previous, "2026-12-26T00:00:00Z", "2027-01-02T00:00:00Z"), None);
}

#[test]
fn shift_reaches_a_limited_number_of_days() {
    let shifted = |closed| limited(utc("0 9 1 1 *"), &[], &[closed], Some(Shift::Next));
    check(shifted("dates=2027-01-01/2027-04-10"), &["04-11T09:00"]);
    check(shifted("dates=2027-01-01/2027-04-11"), &["01-01T09:00"]);
}

#[test]
fn a_schedule_without_a_working_day_is_rejected() {
    for shift in [None, Some(Shift::Next), Some(Shift::Previous)] {
        let schedule = limited(utc("* * * * * *"), &[], &["weekdays=mon-sun"], shift);
        let rejection = with_calendars(&spec(vec![schedule]), NOW).require_firing().unwrap_err();
        assert_eq!(rejection.code, Code::NeverOccurs);
    }
}

#[test]
fn an_invalid_calendar_is_rejected_with_its_field() {
    for (text, field) in [
        ("weekdays=mon weekdays=funday", "weekdays[1]"),
        ("dates=2027-02-29", "dates[0]"),
        ("dates=2027-02-02/2027-02-01", "dates[0]"),
        ("weekdays=mon except_dates=13-01", "except_dates[0]"),
        ("hours=09:00-25:00", "hours[0]"),
        ("window=2027-01-02T00:00:00Z/2027-01-01T00:00:00Z", "windows[0].until"),
        ("weekdays=mon time_zone=Mars", "time_zone"),
    ] {
        assert_eq!(calendar(text).unwrap_err().field.as_deref(), Some(field), "{text}");
    }
    for text in ["", "except_dates=12-25", "dates=2027-12-25 except_dates=12-25"] {
        assert_eq!(calendar(text).unwrap_err().code, Code::NeverOccurs, "{text}");
    }
}

#[test]
fn invalid_calendar_rules_are_rejected() {
    let once = limited(Schedule::Delay(Millis::from_secs(1)), &["a"], &[], None);
    assert_eq!(compile(once, NOW).unwrap_err().code, Code::InvalidSchedule);
    let rejection = compile(limited(utc("@daily"), &[], &[], Some(Shift::Next)), NOW).unwrap_err();
    assert_eq!(rejection.field.as_deref(), Some("schedules[0].shift"));
    let schedules = [limited(utc("@daily"), &[], &["missing"], None)];
    let plan = Plan::of(&schedules, anchors(NOW)).unwrap();
    let rejection = plan.with_calendars(&schedules, &Calendars::default()).unwrap_err();
    assert_eq!(rejection.field.as_deref(), Some("schedules[0].except_in"));
}

fn first_since(spec: &TaskSpec, from: &str) -> String {
    let plan = with_calendars(spec, NOW).reaching_back_to(instant(from));
    let first = plan.next_firing(instant(from).saturating_sub(Millis(1))).unwrap();
    render(&spec.schedules[0], first.scheduled_at)
}

#[test]
fn a_plan_reaches_back_before_its_creation_but_not_before_start_at() {
    assert_eq!(first_since(&spec(vec![utc("0 9 * * *")]), "2026-01-01T09:00:00Z"), "2026-01-01T09:00:00Z");
    let mut weekly = spec(vec![Schedule::Every(Millis::from_days(7))]);
    assert_eq!(first_since(&weekly, "2026-12-03T00:00:00Z"), "2026-12-03T00:00:00Z");
    assert_eq!(first_since(&weekly, "2026-12-03T00:00:01Z"), "2026-12-10T00:00:00Z");
    weekly.start_at = Some(instant("2026-12-15T00:00:00Z"));
    assert_eq!(first_since(&weekly, "2026-12-01T00:00:00Z"), "2026-12-15T00:00:00Z");
}

#[test]
fn an_earlier_occurrence_shifts_into_the_range_of_a_backfill() {
    let weekly = limited(Schedule::Every(Millis::from_days(7)), &["weekdays=sat"], &[], Some(Shift::Next));
    assert_eq!(first_since(&spec(vec![weekly]), "2026-12-04T00:00:00Z"), "2026-12-05T00:00:00Z");
}
