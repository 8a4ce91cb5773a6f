//! Schedules in plain words.

use campanile_model::{Dst, Millis, Schedule, Shift};
use campanile_timer::describe;

use super::support::{cron, instant, limited};

#[test]
fn cron_expressions_are_described() {
    for (expression, expected) in [
        ("@daily", "at 00:00 every day"),
        ("@hourly", "every hour, on the hour"),
        ("* * * * *", "every minute"),
        ("*/10 * * * * *", "every 10 seconds"),
        ("*/15 9-17 * * 1-5", "every 15 minutes from 09:00 to 17:59 on Monday to Friday"),
        ("*/25 * * * *", "at minutes 0, 25 and 50 of every hour"),
        ("*/5 */6 * * *", "every 5 minutes in hours 0, 6, 12 and 18"),
        ("30 */2 * * *", "every 2 hours from 00:30 to 22:30"),
        ("0 9,17 * * fri-mon", "at 09:00 and 17:00 on Monday and Friday to Sunday"),
        ("0 0 1,15 * mon", "at 00:00 on days 1 and 15 of the month, and also on Monday"),
        ("0 0 */2 * mon", "at 00:00 on days 1 to 31 in steps of 2 of the month, but only on Monday"),
        ("0 0 1-31 * mon", "at 00:00 every day"),
        (
            "0 0 L,15W 1-3 *",
            "at 00:00 on the last day and the weekday nearest to day 15 of the month in January to March",
        ),
        ("0 0 L-1 * *", "at 00:00 on the day before the last day of the month"),
        ("0 0 * * FRIL", "at 00:00 on the last Friday of the month"),
        ("5 0 0 * 11 thu#4 2030", "at 00:00:05 on the fourth Thursday of the month in November in 2030"),
        ("61 * * * *", "cron \"61 * * * *\""),
    ] {
        assert_eq!(describe(&cron(expression, "UTC", Dst::Vixie)), format!("{expected} (UTC)"));
    }
}

#[test]
fn other_schedules_and_calendar_rules_are_described() {
    let daily = cron("CRON_TZ=Asia/Tokyo 30 2 * * *", "UTC", Dst::Vixie);
    for (schedule, expected) in [
        (Schedule::At(instant("2027-01-01T00:00:00Z")), "once, at 2027-01-01T00:00:00Z"),
        (Schedule::Delay(Millis::from_mins(1)), "once, 1 minute after the schedule is set"),
        (Schedule::Every(Millis::from_hours(1)), "every hour"),
        (Schedule::Every(Millis::from_mins(90)), "every 1 hour and 30 minutes"),
        (Schedule::Repeat("2027-01-01T00:00:00Z/2027-01-02T00:00:00Z".into()), "once, at 2027-01-01T00:00:00Z"),
        (
            Schedule::Repeat("R3/2027-01-01T00:00:00Z/2027-01-01T02:00:00Z".into()),
            "every 2 hours from 2027-01-01T00:00:00Z, 3 times",
        ),
        (
            limited(daily, &["a", "b"], &["c"], Some(Shift::Next)),
            "at 02:30 every day (Asia/Tokyo), only in the calendar a or b, except in the calendar c; an occurrence on \
             an excluded day moves to the next working day",
        ),
    ] {
        assert_eq!(describe(&schedule), expected);
    }
}
