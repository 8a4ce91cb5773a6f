//! Describes a schedule in plain words.

use campanile_model::{CalendarRules, Dst, Millis, Schedule, Shift, Timestamp};
use jiff::tz::TimeZone;

use crate::cron::{self, join};
use crate::repeat::Repeat;
use crate::zone;

/// Describes a schedule, such as `at 02:30 on Monday to Friday (Europe/Berlin)`. An invalid expression is quoted.
pub fn describe(schedule: &Schedule) -> String {
    match schedule {
        Schedule::At(at) => format!("once, at {}", zone::render(*at, &TimeZone::UTC)),
        Schedule::Delay(Millis(0)) => "once, when the schedule is set".into(),
        Schedule::Delay(delay) => format!("once, {} after the schedule is set", amounts(&units_of(*delay))),
        Schedule::Every(period) => every(&units_of(*period)),
        Schedule::Cron { expression, time_zone, dst } => describe_cron(expression, time_zone, *dst),
        Schedule::Repeat(text) => match Repeat::compile(text) {
            Ok(repeat) => describe_repeat(&repeat),
            Err(_) => format!("repeat {text:?}"),
        },
        Schedule::OnCalendars(base, rules) => describe(base) + describe_rules(rules).as_str(),
    }
}

fn describe_cron(expression: &str, time_zone: &str, dst: Dst) -> String {
    let times = cron::describe(expression).unwrap_or_else(|| format!("cron {expression:?}"));
    let zone = cron::zone_in(expression).unwrap_or(time_zone);
    let spread = if expression.contains('~') { "; each task gets its own value for ~" } else { "" };
    let dst = match dst {
        Dst::Vixie => "",
        Dst::Skip => "; a time that a clock change skips does not run",
        Dst::Twice => "; a time that a clock change skips does not run, and one that it repeats runs twice",
    };
    format!("{times} ({zone}){spread}{dst}")
}

fn describe_repeat(repeat: &Repeat) -> String {
    let mut start = zone::render(Timestamp::from_jiff(repeat.start.timestamp()), repeat.zone());
    if let Some(name) = repeat.zone().iana_name().filter(|name| *name != "UTC") {
        start += &format!(" ({name})");
    }
    let period = repeat.period;
    let every = every(&[
        (i64::from(period.get_years()), "year"),
        (i64::from(period.get_months()), "month"),
        (i64::from(period.get_weeks()), "week"),
        (i64::from(period.get_days()), "day"),
        (i64::from(period.get_hours()), "hour"),
        (period.get_minutes(), "minute"),
        (period.get_seconds(), "second"),
        (period.get_milliseconds(), "millisecond"),
    ]);
    match repeat.count {
        Some(1) => format!("once, at {start}"),
        Some(count) => format!("{every} from {start}, {count} times"),
        None => format!("{every} from {start}"),
    }
}

fn describe_rules(rules: &CalendarRules) -> String {
    let mut text = String::new();
    for (rule, names) in [("only", &rules.only_in), ("except", &rules.except_in)] {
        if !names.is_empty() {
            text += &format!(", {rule} in the calendar {}", join(names, "or"));
        }
    }
    if let Some(shift) = rules.shift {
        let direction = if shift == Shift::Next { "next" } else { "previous" };
        text += &format!("; an occurrence on an excluded day moves to the {direction} working day");
    }
    text
}

fn units_of(span: Millis) -> [(i64, &'static str); 5] {
    let millis = i64::try_from(span.0).unwrap_or(i64::MAX);
    [
        (millis / 86_400_000, "day"),
        (millis / 3_600_000 % 24, "hour"),
        (millis / 60_000 % 60, "minute"),
        (millis / 1000 % 60, "second"),
        (millis % 1000, "millisecond"),
    ]
}

/// Returns a text such as `1 hour and 30 minutes`.
fn amounts(units: &[(i64, &str)]) -> String {
    let amount = |(count, unit): &(i64, &str)| format!("{count} {unit}{}", if *count == 1 { "" } else { "s" });
    let parts: Vec<String> = units.iter().filter(|(count, _)| *count != 0).map(amount).collect();
    join(&parts, "and")
}

fn every(units: &[(i64, &str)]) -> String {
    let text = amounts(units);
    format!("every {}", text.strip_prefix("1 ").filter(|unit| !unit.contains(' ')).unwrap_or(&text))
}
