//! Compiles a cron expression and a time zone, and finds the next occurrence.
//!
//! An expression has five fields, six (seconds first) or seven (years last). It may use names, ranges, steps, lists,
//! `L`, `W`, `#`, `?`, `~`, nicknames such as `@daily`, and a `CRON_TZ=Zone` prefix. If day-of-month and day-of-week
//! are both restricted, either may match. As in Debian's cron, a field that begins with `*` counts as unrestricted, so
//! in `0 0 */2 * 1` both must match.
//!
//! [`syntax`] rewrites the text for croner, [`pattern`] stores croner's result and searches local times, and [`dst`]
//! converts those to instants. [`words`] describes an expression.

mod dst;
mod eventbridge;
mod pattern;
mod syntax;
mod words;

use campanile_model::{Code, Dst, Rejection, Schedule, Timestamp};
use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};

use crate::zone;
use pattern::Pattern;
use syntax::{DAY, WEEKDAY};
pub(crate) use words::{describe, join};

/// A compiled cron schedule.
#[derive(Clone, Debug)]
pub(crate) struct Cron {
    pattern: Pattern,
    zone: TimeZone,
    dst: Dst,
}

impl Cron {
    /// Compiles an expression. `spread` chooses the values of `~`. A rejection names the field `cron` or `time_zone`.
    pub fn compile(expression: &str, time_zone: &str, dst: Dst, spread: u64) -> Result<Self, Rejection> {
        let in_cron = |rejection: Rejection| rejection.with_field("cron");
        let (zone, expression) = split_zone(expression, time_zone)?;
        let explain = |rejection| {
            eventbridge::hint(expression).unwrap_or_else(|| with_extra_field_hint(rejection, expression, spread))
        };
        let pattern = Pattern::parse(expression, spread).map_err(|rejection| in_cron(explain(rejection)))?;
        let cron = Self { pattern, zone, dst };
        if cron.next_after(YEAR_ONE).is_none() {
            return Err(in_cron(Rejection::new(Code::NeverOccurs, format!("{expression:?} never occurs"))));
        }
        Ok(cron)
    }

    pub fn zone(&self) -> &TimeZone {
        &self.zone
    }

    pub fn has_every_hour(&self) -> bool {
        self.pattern.has_every_hour()
    }

    /// Returns the first occurrence strictly after an instant.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        let second = after.max(YEAR_ONE).as_millis().div_euclid(1000);
        let after = jiff::Timestamp::from_second(second).ok()?;
        dst::next_after(&self.pattern, &self.zone, self.dst, after).map(Timestamp::from_jiff)
    }

    /// Returns the local time that an occurrence stands for. One at the end of a gap may stand for a time in the gap.
    pub fn local_time(&self, at: jiff::Timestamp) -> Option<DateTime> {
        let before = at.checked_sub(SignedDuration::from_secs(1)).ok()?;
        let local = self.zone.to_datetime(at);
        let gap_start = self.zone.to_offset(before).to_datetime(at);
        let is_moved = gap_start < local && dst::fires_after_gap(&self.pattern, self.dst);
        let skipped = is_moved.then(|| self.pattern.next(gap_start, local.year())).flatten();
        Some(skipped.map_or(local, |skipped| skipped.min(local)))
    }

    /// Returns the instant of a local time: the end of its gap, or the first pass of its fold.
    pub fn instant(&self, local: DateTime) -> Option<jiff::Timestamp> {
        let instants = self.zone.to_ambiguous_timestamp(local);
        let earlier = instants.earlier().ok()?;
        match instants.offset() {
            AmbiguousOffset::Gap { .. } => self.zone.following(earlier).next().map(|change| change.timestamp()),
            _ => Some(earlier),
        }
    }
}

/// Adds to the error of six fields whose first five are a valid expression. The author may not know that the first of
/// six is the seconds field, or may know it and have made another mistake.
fn with_extra_field_hint(rejection: Rejection, expression: &str, spread: u64) -> Rejection {
    match expression.trim_end().rsplit_once(|c: char| c.is_ascii_whitespace()) {
        Some((five, last)) if five.split_ascii_whitespace().count() == 5 && Pattern::parse(five, spread).is_ok() => {
            let hint = syntax::SIX_FIELDS_HINT;
            let five = five.trim_end();
            let why = rejection.message.trim_end_matches(hint);
            syntax::invalid(format!("{last:?} is one field too many after {five:?}{hint}, and the {why}"))
        }
        _ => rejection,
    }
}

/// Returns a warning for a valid expression that has one reading, but an unusual one.
pub fn cron_warning(expression: &str) -> Option<String> {
    let fields = syntax::fields(syntax::split_zone(expression).1, 0).ok()?;
    let [day, weekday] = [DAY, WEEKDAY].map(|field| (fields.starred[field], fields.texts[field].as_str()));
    let is_stepped = |(starred, text): (bool, &str)| starred && text != "*";
    let needs_both = (is_stepped(day) && weekday.1 != "*") || (is_stepped(weekday) && day.1 != "*");
    needs_both
        .then(|| "a day field begins with *, so a day must match both day-of-month and day-of-week, as in cron".into())
}

/// Describes the two readings of a valid expression that cron reads in one way, and its author may have meant in another.
pub fn cron_ambiguity(expression: &str) -> Option<String> {
    let (_, expression) = syntax::split_zone(expression);
    let fields = syntax::fields(expression, 0).ok()?;
    if let Some(step) = fields.wide_steps.first() {
        return Some(format!(
            "the step in {step:?} is wider than its field, so in cron only the first value matches; write that value, \
             or use an `every` schedule for the interval"
        ));
    }
    let given: Vec<&str> = expression.split_ascii_whitespace().collect();
    // Cron has no seconds. The schedulers that do have them disagree on this.
    if given.len() > 5 && !fields.starred[DAY] && !fields.starred[WEEKDAY] {
        return Some(
            "with both day fields set, Spring fires when both match, and cron when either does; write a weekday such \
             as MON#1 for the first Monday, or two schedules for either day"
                .into(),
        );
    }
    // Only Quartz needs `?` as the day of the month, and it counts weekdays from 1 for Sunday.
    let [.., "?", _, weekday] = given[..given.len().min(6)] else { return None };
    let days = weekday.split(',').map(|part| part.split(['/', '#']).next().unwrap_or_default());
    // Quartz has no day 0.
    let digits: Vec<char> = days.flat_map(str::chars).filter(char::is_ascii_digit).collect();
    (!digits.is_empty() && !digits.contains(&'0')).then(|| {
        format!("in the weekday {weekday:?}, 1 is Monday in cron, but Sunday in Quartz; write names such as MON-FRI")
    })
}

/// Fails if an expression is invalid, or never occurs.
pub fn check_cron(expression: &str, time_zone: &str, dst: Dst) -> Result<(), Rejection> {
    Cron::compile(expression, time_zone, dst, 0).map(drop)
}

/// Returns the ranges of an expression that wrap around the end of their field, such as `22-2`.
pub fn wrapping_ranges(expression: &str) -> Vec<String> {
    syntax::fields(expression, 0).map(|fields| fields.wrapping).unwrap_or_default()
}

/// Returns a warning if the expression's zone prefix overrides a different `time_zone`.
pub fn overridden_zone(expression: &str, time_zone: &str) -> Option<String> {
    let prefix = zone_in(expression).filter(|prefix| !zone::is_same(prefix, time_zone))?;
    Some(format!("the expression's time zone {prefix:?} overrides the time zone {time_zone:?}"))
}

/// Returns the expression's zone prefix, if it has one.
pub fn zone_in(expression: &str) -> Option<&str> {
    syntax::split_zone(expression).0
}

/// Moves a cron expression's zone prefix into the schedule's `time_zone`. Leaves an unknown or conflicting zone as it
/// is, so that the schedule is still rejected.
pub fn unify_zone(schedule: &mut Schedule) {
    if let Schedule::Cron { expression, time_zone, .. } = schedule.base_mut()
        && split_zone(expression, time_zone).is_ok()
        && let (Some(zone), rest) = syntax::split_zone(expression)
    {
        *time_zone = zone.to_owned();
        *expression = rest.to_owned();
    }
}

/// Returns a schedule's zone (its prefix, or else `time_zone`) and the expression without the prefix. The two zones
/// must agree, unless `time_zone` is the default, `UTC`.
pub(crate) fn split_zone<'e>(expression: &'e str, time_zone: &str) -> Result<(TimeZone, &'e str), Rejection> {
    let explicit = zone::find(time_zone).map_err(|rejection| rejection.with_field("time_zone"))?;
    let (prefix, expression) = syntax::split_zone(expression);
    let Some(name) = prefix else { return Ok((explicit, expression)) };
    let prefixed = zone::find(name).map_err(|rejection| rejection.with_field("cron"))?;
    if !zone::is_same(time_zone, "UTC") && !zone::is_same(time_zone, name) {
        let message =
            format!("the expression's time zone {name:?} conflicts with time_zone {time_zone:?}; set only one of them");
        return Err(syntax::invalid(message).with_field("cron"));
    }
    Ok((prefixed, expression))
}

/// Cron years start at 1. This instant is in year 1 in every zone.
const YEAR_ONE: Timestamp = Timestamp::from_millis(-62_135_000_000_000);
