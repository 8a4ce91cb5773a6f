//! Rewrites a cron expression for croner, handling the syntax that croner lacks or checks too loosely.
//!
//! This module strips the zone prefix, expands nicknames such as `@daily`, counts the fields, converts names to numbers
//! (each only in its own field), chooses the values of `~`, expands wrapping ranges and oversized steps, extracts
//! `L-n`, and rejects text that croner would misread. croner validates the rest: ranges, steps, bounds, `L`, `W` and
//! `#`.

use std::cmp::Ordering;

use campanile_model::{Code, Rejection};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The values that a field allows.
struct FieldRule {
    name: &'static str,
    min: u16,
    max: u16,
    /// The upper bound of an open `~`: a day that every month has, or a weekday other than 7 (Sunday's second number).
    spread_max: u16,
    /// Three-letter names, the first standing for `min`.
    names: &'static [&'static str],
    /// The special letter sequences that the field allows.
    letters: &'static [&'static str],
}

// Indexes into [`FIELDS`].
pub(super) const SECOND: usize = 0;
pub(super) const MINUTE: usize = 1;
pub(super) const HOUR: usize = 2;
pub(super) const DAY: usize = 3;
pub(super) const MONTH: usize = 4;
pub(super) const WEEKDAY: usize = 5;
pub(super) const YEAR: usize = 6;

const fn plain(name: &'static str, max: u16) -> FieldRule {
    FieldRule { name, min: 0, max, spread_max: max, names: &[], letters: &[] }
}

const FIELDS: [FieldRule; 7] = [
    plain("second", 59),
    plain("minute", 59),
    plain("hour", 23),
    FieldRule { name: "day-of-month", min: 1, max: 31, spread_max: 28, names: &[], letters: &["L", "W", "LW"] },
    FieldRule {
        name: "month",
        min: 1,
        max: 12,
        spread_max: 12,
        names: &["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"],
        letters: &[],
    },
    FieldRule {
        name: "day-of-week",
        min: 0,
        max: 7,
        spread_max: 6,
        names: &["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"],
        letters: &["L"],
    },
    FieldRule { name: "year", min: 1, max: 5000, spread_max: 5000, names: &[], letters: &[] },
];

/// Splits `CRON_TZ=Zone ` or `TZ=Zone ` off the front.
pub(super) fn split_zone(text: &str) -> (Option<&str>, &str) {
    let text = text.trim();
    let Some(rest) = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ=")) else {
        return (None, text);
    };
    let (zone, expression) = rest.split_once(|c: char| c.is_ascii_whitespace()).unwrap_or((rest, ""));
    (Some(zone), expression.trim_start())
}

/// The seven fields of an expression, second first, year last.
pub(super) struct Fields {
    /// The fields in croner's syntax. Day-of-month is empty if it has only `L-n` elements.
    pub texts: [String; 7],
    /// Whether each field begins with `*` or is `?`. Cron counts such a field as unrestricted, even with a step.
    pub starred: [bool; 7],
    /// The `n` of each `L-n`: days before the last day of the month.
    pub before_last: Vec<u32>,
    /// Elements whose step is wider than their field, as written. Only their first value matches.
    pub wide_steps: Vec<String>,
    /// Ranges that end before they begin, as written.
    pub wrapping: Vec<String>,
}

/// A hint for error messages, because many users expect the last of six fields to be the year.
pub(super) const SIX_FIELDS_HINT: &str = "; there are 6 fields, so the first is for seconds";

pub(super) fn fields(expression: &str, spread: u64) -> Result<Fields, Rejection> {
    let expression = if expression.starts_with('@') { nickname(expression)? } else { expression };
    let given: Vec<&str> = expression.split_ascii_whitespace().collect();
    let first = match given.len() {
        5 => MINUTE,
        6 | 7 => SECOND,
        count => {
            return Err(invalid(format!(
                "a cron expression has 5 fields, 6 (seconds first) or 7 (years last), and {expression:?} has {count}"
            )));
        }
    };
    let mut fields = Fields {
        texts: ["0", "", "", "", "", "", "*"].map(str::to_string),
        starred: [false; 7],
        before_last: Vec::new(),
        wide_steps: Vec::new(),
        wrapping: Vec::new(),
    };
    let count = given.len();
    for (index, text) in (first..).zip(given) {
        fields.starred[index] = text.starts_with('*') || text == "?";
        fields.texts[index] = field(index, text, spread, &mut fields).map_err(|mut rejection| {
            if count == 6 {
                rejection.message.push_str(SIX_FIELDS_HINT);
            }
            rejection
        })?;
    }
    Ok(fields)
}

fn nickname(text: &str) -> Result<&'static str, Rejection> {
    Ok(match text.trim_end().to_ascii_lowercase().as_str() {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        "@reboot" => return Err(invalid("@reboot is not supported: a cluster has no boot time")),
        every if every.starts_with("@every") => {
            return Err(invalid("@every is not a cron expression: use an `every` schedule"));
        }
        _ => {
            return Err(invalid(format!(
                "{text:?} is not one of @hourly, @daily, @midnight, @weekly, @monthly, @yearly, @annually"
            )));
        }
    })
}

/// Converts one field to croner's syntax. Records in `fields` what croner does not support.
fn field(index: usize, text: &str, spread: u64, fields: &mut Fields) -> Result<String, Rejection> {
    let rule = &FIELDS[index];
    if text == "?" && (index == DAY || index == WEEKDAY) {
        return Ok("*".into());
    }
    if let Some(invalid_char) = text.chars().find(|c| !(c.is_ascii_alphanumeric() || "*/,-~#".contains(*c))) {
        return Err(field_error(index, text, format!("{invalid_char:?} is not allowed here")));
    }
    let mut items = Vec::new();
    for (position, item) in text.split(',').enumerate() {
        if item.is_empty() {
            return Err(field_error(index, text, "an element of the list is empty"));
        }
        if index == DAY
            && let Some(days) = before_last(text, item)?
        {
            fields.before_last.push(days);
            continue;
        }
        let step = item.split_once('/').map(|(_, step)| compare_step(index, text, step)).transpose()?;
        let is_wide = step.is_some_and(Ordering::is_ge);
        let numbered = replace_names(index, text, item)?;
        if let Some((_, nth)) = numbered.split_once('#').filter(|_| index == WEEKDAY)
            && !matches!(nth, "1" | "2" | "3" | "4" | "5" | "L")
        {
            return Err(field_error(index, text, format!("{nth:?} after # must be 1 to 5, or L")));
        }
        let mut ends = numbered.split(['/', '#']).next().unwrap_or_default().split('-').map(str::parse::<u16>);
        if matches!((ends.next(), ends.next()), (Some(Ok(low)), Some(Ok(high))) if low > high) {
            fields.wrapping.push(item.to_owned());
        }
        items.push(match numbered.split_once('~') {
            Some((low, high)) => spread_value(index, text, low, high, hash(spread, index, position))?,
            None if is_wide => first_value(index, &numbered),
            // croner accepts `*` only as a whole field, not in a list.
            None if numbered == "*" && text != "*" => full_range(index),
            None => expand_wrapping_range(index, text, expand_step(index, numbered))?,
        });
        if step.is_some_and(Ordering::is_gt) {
            fields.wide_steps.push(item.to_owned());
        }
    }
    if index == WEEKDAY && items.iter().any(|item| item == "L") {
        return Err(field_error(index, text, "L needs a weekday before it, as in 5L"));
    }
    if index == DAY && items.iter().any(|item| item == "L") && items.iter().any(|item| item == "LW") {
        return Err(field_error(index, text, format!("L and LW cannot share a {} field", rule.name)));
    }
    Ok(items.join(","))
}

/// Replaces names by numbers. Upper-cases the special letters.
fn replace_names(index: usize, text: &str, item: &str) -> Result<String, Rejection> {
    let rule = &FIELDS[index];
    let item = item.to_ascii_uppercase();
    let mut numbered = String::with_capacity(item.len());
    let mut rest = item.as_str();
    while let Some(start) = rest.find(|c: char| c.is_ascii_alphabetic()) {
        numbered.push_str(&rest[..start]);
        let run = &rest[start..];
        let end = run.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(run.len());
        let (word, after) = run.split_at(end);
        // `FRIL` is the last Friday of the month.
        let (name, last) = match word.strip_suffix('L') {
            Some(name) if index == WEEKDAY && name.len() == 3 => (name, "L"),
            _ => (word, ""),
        };
        if let Some(position) = rule.names.iter().position(|candidate| *candidate == name) {
            if numbered.ends_with(|c: char| c.is_ascii_digit()) {
                return Err(field_error(index, text, format!("a name follows a number in {item:?}")));
            }
            // Sunday at the end of a range is 7, unless the range also begins with Sunday: `sun-sun` is one day.
            let ends_range = index == WEEKDAY && position == 0 && numbered.ends_with(['-', '~']);
            let starts_on_sunday = matches!(numbered.as_str(), "0-" | "0~");
            let number = if ends_range && !starts_on_sunday { 7 } else { rule.min as usize + position };
            numbered.push_str(&number.to_string());
            numbered.push_str(last);
            if after.starts_with(|c: char| c.is_ascii_digit()) {
                return Err(field_error(index, text, format!("a number follows a name in {item:?}")));
            }
        } else if rule.letters.contains(&word) {
            numbered.push_str(word);
        } else {
            let expected =
                if rule.names.is_empty() { "a number".into() } else { format!("one of {}", rule.names.join(", ")) };
            return Err(field_error(index, text, format!("{word:?} is not {expected}")));
        }
        rest = after;
    }
    numbered.push_str(rest);
    Ok(numbered)
}

/// Expands `5/15` to `5-59/15`, as in Quartz and Go's cron. Weekday ranges end at 6, so that Sunday does not count
/// twice. Year steps count from 1970, as in Quartz, so `*/2` means even years.
fn expand_step(index: usize, item: String) -> String {
    match item.split_once('/') {
        Some(("*", step)) if index == YEAR => format!("1970-{}/{step}", FIELDS[YEAR].max),
        Some((start, step)) if !start.is_empty() && start.bytes().all(|b| b.is_ascii_digit()) => {
            let last = if index == WEEKDAY && start != "7" { 6 } else { FIELDS[index].max };
            format!("{start}-{last}/{step}")
        }
        _ => item,
    }
}

/// Returns the range of all values of a field.
pub(super) fn full_range(index: usize) -> String {
    let rule = &FIELDS[index];
    format!("{}-{}", rule.min, if index == WEEKDAY { 6 } else { rule.max })
}

/// Compares a step with the width of its field. From there on, cron matches only the first value, so `*/90` minutes is hourly.
fn compare_step(index: usize, text: &str, step: &str) -> Result<Ordering, Rejection> {
    let rule = &FIELDS[index];
    let widest = rule.max - rule.min + u16::from(index != WEEKDAY);
    match step.parse::<u64>() {
        Ok(0) | Err(_) => Err(field_error(index, text, format!("a step of {step} is not a positive integer"))),
        Ok(step) => Ok(step.cmp(&u64::from(widest))),
    }
}

/// Returns the first value of `first/step`, `first-last/step` or `*/step`.
fn first_value(index: usize, item: &str) -> String {
    let first = item.split(['/', '-']).next().unwrap_or_default();
    if first == "*" { FIELDS[index].min.to_string() } else { first.to_owned() }
}

/// Expands a range that wraps around its field: `22-2` is 22, 23, 0, 1 and 2, and `fri-mon#2` is the second of each of
/// those weekdays. Years cannot wrap.
fn expand_wrapping_range(index: usize, text: &str, item: String) -> Result<String, Rejection> {
    let (values, nth) = item.split_at(item.find('#').unwrap_or(item.len()));
    let (range, step) = values.split_once('/').unwrap_or((values, "1"));
    let ends = range.split_once('-').and_then(|(low, high)| Some((low.parse().ok()?, high.parse().ok()?)));
    let (Some((low, high)), Ok(step @ 1..)) = (ends, step.parse::<usize>()) else { return Ok(item) };
    let rule = &FIELDS[index];
    // Sunday is both 0 and 7. At the start of a range, use 0.
    let (low, last): (u16, u16) = match index {
        WEEKDAY if low == 7 && high < 7 => (0, 6),
        WEEKDAY => (low, 6),
        _ => (low, rule.max),
    };
    if low <= high {
        return Ok(format!("{low}-{high}/{step}{nth}"));
    }
    if low > last || high < rule.min {
        return Ok(item);
    }
    if index == YEAR {
        return Err(field_error(index, text, format!("{low} comes after {high}")));
    }
    let values = (low..=last).chain(rule.min..=high).step_by(step).map(|value| format!("{value}{nth}"));
    Ok(values.collect::<Vec<_>>().join(","))
}

/// Parses `L-n`, and returns `n`: days before the last day of the month.
fn before_last(text: &str, item: &str) -> Result<Option<u32>, Rejection> {
    let Some(days) = item.strip_prefix("L-").or_else(|| item.strip_prefix("l-")) else { return Ok(None) };
    match days.parse() {
        Ok(days) if days <= 30 => Ok(Some(days)),
        _ => Err(field_error(DAY, text, format!("{days:?} is not a number of days from 0 to 30"))),
    }
}

/// Resolves `~`, `low~high`, `low~` or `~high` to a value chosen by hash. With `/step`, the hash chooses the start
/// within the first step.
fn spread_value(index: usize, text: &str, low: &str, high: &str, hash: u64) -> Result<String, Rejection> {
    let rule = &FIELDS[index];
    let bound = |bound: &str, open: u16| {
        if bound.is_empty() {
            return Ok(open);
        }
        let value = bound.parse::<u16>().ok().filter(|value| (rule.min..=rule.max).contains(value));
        value.ok_or_else(|| {
            field_error(index, text, format!("{bound:?} is not a number from {} to {}", rule.min, rule.max))
        })
    };
    if index == YEAR && (low.is_empty() || high.is_empty()) {
        return Err(field_error(index, text, "`~` in years needs both of its ends"));
    }
    let (high, step) = high.split_once('/').map_or((high, None), |(high, step)| (high, Some(step)));
    let low = bound(low, rule.min)?;
    let high = bound(high, rule.spread_max)?;
    if low > high {
        return Err(field_error(index, text, format!("{low} comes after {high}")));
    }
    let values = u64::from(high - low) + 1;
    let choose = |values: u64| u64::from(low) + hash % values;
    match step {
        None => Ok(choose(values).to_string()),
        Some(step) => match step.parse::<u64>() {
            Ok(step) if step >= values => Ok(choose(values).to_string()),
            Ok(step) => Ok(format!("{}-{high}/{step}", choose(step))),
            Err(_) => Err(field_error(index, text, format!("{step:?} is not a step"))),
        },
    }
}

/// Spreads tasks evenly, and the fields of one task independently of each other.
fn hash(spread: u64, index: usize, position: usize) -> u64 {
    xxh3_64_with_seed(&[index as u8, position as u8], spread)
}

pub(super) fn invalid(message: impl Into<String>) -> Rejection {
    Rejection::new(Code::InvalidSchedule, message)
}

/// Builds the error for a field that croner rejected, with the field's original text and its allowed values.
pub(super) fn parse_error(expression: &str, index: usize, reason: String) -> Rejection {
    let given: Vec<&str> = expression.split_ascii_whitespace().collect();
    let position = index.checked_sub(usize::from(given.len() == 5));
    let text = position.and_then(|position| given.get(position)).copied().unwrap_or(expression);
    let rule = &FIELDS[index];
    let hint = if given.len() == 6 { SIX_FIELDS_HINT } else { "" };
    field_error(index, text, format!("{reason} (values are {} to {}){hint}", rule.min, rule.max))
}

fn field_error(index: usize, text: &str, reason: impl std::fmt::Display) -> Rejection {
    invalid(format!("{} field {text:?}: {reason}", FIELDS[index].name))
}
