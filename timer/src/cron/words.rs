//! Describes a cron expression in plain words.
//!
//! croner has a describer too, but it knows neither `L-n` nor the rule that decides whether both day fields must match.

use std::collections::BTreeSet;

use super::pattern::Pattern;
use super::syntax::{self, DAY, Fields, HOUR, MINUTE, MONTH, SECOND, WEEKDAY, YEAR};

/// From Sunday, which is both 0 and 7.
const WEEKDAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
/// The most times of day that are listed one by one.
const LISTED_TIMES: usize = 6;

/// Describes an expression without its zone. Returns `None` if it is invalid.
pub(crate) fn describe(expression: &str) -> Option<String> {
    let (_, expression) = syntax::split_zone(expression);
    Pattern::parse(expression, 0).ok()?;
    let fields = syntax::fields(expression, 0).ok()?;
    let of_field = |index: usize| values(index, fields.texts[index].split(','));
    let hours = of_field(HOUR)?;
    let minutes = of_field(MINUTE)?;
    let seconds = of_field(SECOND)?;
    let mut text = times(&hours, &minutes, &seconds);
    match days(&fields)? {
        Some(days) => text += &format!(" on {days}"),
        None if hours.len() * minutes.len() * seconds.len() <= LISTED_TIMES => text += " every day",
        None => {}
    }
    let months = of_field(MONTH)?;
    if months.len() < MONTHS.len() {
        text += &format!(" in {}", list(&months, |month| MONTHS[usize::from(month) - 1].to_owned()));
    }
    if fields.texts[YEAR] != "*" {
        let years = of_field(YEAR)?;
        text += &match step(&years).filter(|step| *step > 1) {
            Some(step) => format!(", every {step} years from {} to {}", years[0], years[years.len() - 1]),
            None => format!(" in {}", list(&years, |year| year.to_string())),
        };
    }
    Some(text)
}

/// Returns the sorted values of elements such as `5`, `1-5` and `*/2`.
fn values<'a>(index: usize, elements: impl IntoIterator<Item = &'a str>) -> Option<Vec<u16>> {
    let all = syntax::full_range(index);
    let mut values = BTreeSet::new();
    for element in elements {
        let (range, step) = element.split_once('/').unwrap_or((element, "1"));
        let range = if range == "*" { all.as_str() } else { range };
        let (low, high) = range.split_once('-').unwrap_or((range, range));
        let step = step.parse::<usize>().ok().filter(|step| *step > 0)?;
        values.extend((low.parse::<u16>().ok()?..=high.parse::<u16>().ok()?).step_by(step));
    }
    Some(values.into_iter().collect())
}

/// Returns the distance between three or more evenly spaced values.
fn step(values: &[u16]) -> Option<u16> {
    let [first, second, _, ..] = values[..] else { return None };
    Some(second - first).filter(|step| values.windows(2).all(|pair| pair[1] - pair[0] == *step))
}

fn every(step: u16, unit: &str) -> String {
    if step == 1 { format!("every {unit}") } else { format!("every {step} {unit}s") }
}

fn times(hours: &[u16], minutes: &[u16], seconds: &[u16]) -> String {
    let clock = |hour: u16, minute: u16, second: u16| match seconds {
        [0] => format!("{hour:02}:{minute:02}"),
        _ => format!("{hour:02}:{minute:02}:{second:02}"),
    };
    if hours.len() * minutes.len() * seconds.len() <= LISTED_TIMES {
        let mut all = Vec::new();
        for hour in hours {
            for minute in minutes {
                all.extend(seconds.iter().map(|second| clock(*hour, *minute, *second)));
            }
        }
        return format!("at {}", join(&all, "and"));
    }
    let is_all_day = hours.len() == 24;
    if let (&[minute], &[second], Some(step)) = (minutes, seconds, step(hours)) {
        let first = clock(hours[0], minute, second);
        let last = clock(hours[hours.len() - 1], minute, second);
        return match (is_all_day, minute, second) {
            (true, 0, 0) => "every hour, on the hour".into(),
            (true, _, 0) => format!("every hour at minute {minute}"),
            _ => format!("{} from {first} to {last}", every(step, "hour")),
        };
    }
    let of_seconds = sixtieths(seconds, "second");
    let of_minutes = sixtieths(minutes, "minute");
    let mut text = match seconds {
        [0] => of_minutes,
        _ if minutes.len() == 60 && of_seconds.starts_with("every") => of_seconds,
        _ => format!("{of_seconds} of {}", of_minutes.trim_start_matches("at ")),
    };
    if !sixtieths(minutes, "minute").starts_with("every") {
        text += " of every hour";
    }
    if !is_all_day {
        let span = |run: &[u16]| format!("from {:02}:00 to {:02}:59", run[0], run[run.len() - 1]);
        let spans: Vec<String> = hours.chunk_by(|a, b| a + 1 == *b).map(span).collect();
        let hours = if spans.len() > 3 { format!("in {}", numbered(hours, "hour")) } else { join(&spans, "and") };
        text += &format!(" {hours}");
    }
    text
}

/// Describes the seconds of a minute, or the minutes of an hour.
fn sixtieths(values: &[u16], unit: &str) -> String {
    let even_step = if values == [0, 30] { Some(30) } else { step(values) };
    match even_step.filter(|step| values[0] == 0 && usize::from(*step) * values.len() == 60) {
        Some(step) => every(step, unit),
        None => format!("at {}", numbered(values, unit)),
    }
}

/// Describes the two day fields together. The inner `None` stands for every day.
fn days(fields: &Fields) -> Option<Option<String>> {
    let must_match_both = fields.starred[DAY] || fields.starred[WEEKDAY];
    Some(match (days_of_month(fields)?, weekdays(&fields.texts[WEEKDAY])?) {
        (Some(days), Some(weekdays)) if must_match_both => Some(format!("{days}, but only on {weekdays}")),
        (Some(days), Some(weekdays)) => Some(format!("{days}, and also on {weekdays}")),
        (days, weekdays) => days.or(weekdays).filter(|_| must_match_both),
    })
}

fn days_of_month(fields: &Fields) -> Option<Option<String>> {
    let elements = fields.texts[DAY].split(',').filter(|element| !element.is_empty());
    let (special, plain): (Vec<&str>, Vec<&str>) = elements.partition(|element| element.contains(['L', 'W']));
    let days = values(DAY, plain)?;
    if days.len() == 31 {
        return Some(None);
    }
    let mut parts = Vec::new();
    match step(&days).filter(|step| *step > 1 && days.len() > 4) {
        Some(step) => parts.push(format!("days {} to {} in steps of {step}", days[0], days[days.len() - 1])),
        None => parts.extend((!days.is_empty()).then(|| numbered(&days, "day"))),
    }
    for element in special {
        parts.push(match element {
            "L" => "the last day".to_owned(),
            "LW" => "the last weekday".to_owned(),
            _ => format!("the weekday nearest to day {}", element.strip_suffix('W')?.parse::<u16>().ok()?),
        });
    }
    parts.extend(fields.before_last.iter().map(|days| match days {
        0 => "the last day".to_owned(),
        1 => "the day before the last day".to_owned(),
        _ => format!("the day {days} days before the last day"),
    }));
    Some(Some(format!("{} of the month", join(&parts, "and"))))
}

fn weekdays(text: &str) -> Option<Option<String>> {
    let name = |day: u16| WEEKDAYS[usize::from(day % 7)].to_owned();
    let from_monday = |days: Vec<u16>| -> Vec<u16> {
        (1..=7).filter(|day: &u16| days.contains(day) || days.contains(&(day % 7))).collect()
    };
    let (special, plain): (Vec<&str>, Vec<&str>) = text.split(',').partition(|element| element.contains(['L', '#']));
    let days = from_monday(values(WEEKDAY, plain)?);
    if days.len() == WEEKDAYS.len() {
        return Some(None);
    }
    let mut parts = Vec::new();
    parts.extend((!days.is_empty()).then(|| list(&days, name)));
    for element in special {
        let (days, nth) = element.split_once('#').or_else(|| Some((element.strip_suffix('L')?, "L")))?;
        let position = ["1", "2", "3", "4", "5", "L"].iter().position(|known| *known == nth)?;
        let nth = ["first", "second", "third", "fourth", "fifth", "last"][position];
        parts.push(format!("the {nth} {} of the month", list(&from_monday(values(WEEKDAY, [days])?), name)));
    }
    Some(Some(join(&parts, "and")))
}

/// Returns a text such as `day 1` or `days 1 and 15`.
fn numbered(values: &[u16], unit: &str) -> String {
    format!("{unit}{} {}", if values.len() == 1 { "" } else { "s" }, list(values, |value| value.to_string()))
}

/// Lists sorted values. Three or more in a row become a range.
fn list(values: &[u16], name: impl Fn(u16) -> String) -> String {
    let mut parts = Vec::new();
    for run in values.chunk_by(|a, b| a + 1 == *b) {
        match run {
            [first, _, .., last] => parts.push(format!("{} to {}", name(*first), name(*last))),
            _ => parts.extend(run.iter().map(|value| name(*value))),
        }
    }
    join(&parts, "and")
}

/// Joins parts as in `a, b and c`.
pub(crate) fn join(parts: &[String], conjunction: &str) -> String {
    match parts.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} {conjunction} {last}", others.join(", ")),
        _ => parts.concat(),
    }
}
