//! The schedule oracle: an independent implementation that lists a task's occurrences in an interval by brute force.
//!
//! It shares only the task definition types with the product: it uses no code from `campanile-timer`, croner or jiff,
//! and reads the same time zone data with a different library. It is deliberately slow and simple, and never computes
//! "the next occurrence". The product must never call it. Never change it to agree with the product where the
//! documented behavior differs.

pub mod calendars;
mod cron;
mod repeat;
mod zone;

use campanile_model::{Dst, Millis, Schedule, TaskSpec, Timestamp};

/// The reference times from which a task's schedules are computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchors {
    pub created_at: Timestamp,
    pub version_at: Timestamp,
    /// Occurrences come after this time, and a delay counts from it. It is the time that the version was written, or
    /// earlier if the update left the schedules unchanged while a delay was running or jitter was holding back an
    /// occurrence.
    pub since: Timestamp,
    /// The task's hash. It selects the values of cron's `~` and the length of the jitter.
    pub spread: u64,
}

/// Returns the jitter of a task whose hash is `spread`.
pub fn jitter(spec: &TaskSpec, spread: u64) -> Millis {
    Millis(match spec.jitter.0 {
        0 => 0,
        max => xxhash_rust::xxh3::xxh3_64_with_seed(b"jitter", spread) % max,
    })
}

/// Returns the time at which the occurrence scheduled for `at` is due, including the jitter that fits before `end_at`.
pub fn due_at(spec: &TaskSpec, anchors: Anchors, at: Timestamp) -> Timestamp {
    let undelayed = at.max(anchors.since);
    let room = spec.end_at.map_or(Millis(u64::MAX), |end| Millis(end.since(undelayed).0.saturating_sub(1)));
    undelayed.saturating_add(jitter(spec, anchors.spread).min(room)).max(anchors.version_at)
}

/// A schedule that the oracle cannot parse, although the product may accept it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the oracle cannot parse {0}")]
pub struct ParseError(String);

/// Returns the stable hash of a named task.
pub fn spread_of(namespace: &str, name: &str) -> u64 {
    let mut text = namespace.as_bytes().to_vec();
    text.push(0);
    text.extend_from_slice(name.as_bytes());
    xxhash_rust::xxh3::xxh3_64(&text)
}

/// Lists the occurrences in `(after, until]` in ascending order. Schedules that coincide produce one occurrence.
///
/// Only an `at` schedule can have an occurrence at or before [`Anchors::since`].
pub fn occurrences(
    spec: &TaskSpec,
    anchors: Anchors,
    after: Timestamp,
    until: Timestamp,
) -> Result<Vec<Timestamp>, ParseError> {
    let until = until.min(Timestamp::LAST).as_millis();
    let after = after.as_millis();
    let after_version = after.max(anchors.since.as_millis());
    let mut times = Vec::new();
    for schedule in &spec.schedules {
        match schedule {
            Schedule::At(at) => times.extend(Some(at.as_millis()).filter(|at| *at > after && *at <= until)),
            Schedule::Delay(delay) => {
                let at = anchors.since.saturating_add(*delay).as_millis();
                // Even a zero delay ends strictly after `since`.
                let at = at.max(anchors.since.as_millis() + 1);
                times.extend(Some(at).filter(|at| *at > after && *at <= until));
            }
            Schedule::Every(period) => {
                let first = spec.start_at.unwrap_or_else(|| anchors.created_at.saturating_add(*period)).as_millis();
                let period = period.0.max(1).cast_signed();
                let elapsed_periods = (after_version - first).div_euclid(period).max(-1) + 1;
                let mut at = first + elapsed_periods * period;
                while at <= until {
                    times.extend(Some(at).filter(|at| *at > after_version));
                    at += period;
                }
            }
            Schedule::Cron { expression, time_zone, dst } => {
                times.extend(cron_occurrences(expression, time_zone, *dst, anchors.spread, after_version, until)?);
            }
            Schedule::Repeat(text) => times.extend(repeat::occurrences(text, after_version, until)?),
            Schedule::OnCalendars(..) => return Err(ParseError("a schedule without its calendars".into())),
        }
    }
    let start = spec.start_at.map_or(i64::MIN, Timestamp::as_millis);
    let end = spec.end_at.map_or(i64::MAX, Timestamp::as_millis);
    times.retain(|at| *at >= start && *at < end);
    times.sort_unstable();
    times.dedup();
    Ok(times.into_iter().map(Timestamp::from_millis).collect())
}

fn cron_occurrences(
    expression: &str,
    time_zone: &str,
    dst: Dst,
    spread: u64,
    after: i64,
    until: i64,
) -> Result<Vec<i64>, ParseError> {
    let (prefix, rest) = cron::split_zone(expression);
    let zone = zone::Zone::find(prefix.unwrap_or(time_zone))?;
    let cron = cron::Cron::parse(rest, spread)?;
    if until <= after {
        return Ok(Vec::new());
    }
    let seconds = zone::scan(&cron, &zone, dst, after.div_euclid(1000), until.div_euclid(1000));
    Ok(seconds.into_iter().map(|second| second * 1000).collect())
}

/// Returns whether a schedule has no last occurrence.
pub fn is_endless(schedule: &Schedule) -> bool {
    match schedule {
        Schedule::At(_) | Schedule::Delay(_) => false,
        Schedule::Every(_) => true,
        Schedule::Cron { expression, .. } => cron::split_zone(expression).1.split_ascii_whitespace().count() != 7,
        Schedule::Repeat(text) => text.starts_with("R/"),
        Schedule::OnCalendars(base, _) => is_endless(base),
    }
}

/// Returns whether a task can run out of occurrences: it has a count or an end time, or all of its schedules are
/// finite.
pub fn may_run_out(spec: &TaskSpec) -> bool {
    let ends = spec.remaining.is_some() || spec.end_at.is_some() || !spec.schedules.iter().any(is_endless);
    !spec.schedules.is_empty() && ends
}

#[cfg(test)]
mod tests {
    use campanile_model::{HttpTarget, Target};

    use super::*;

    fn spec(schedules: serde_json::Value) -> TaskSpec {
        let target = HttpTarget::new("http://r/");
        TaskSpec::plain(serde_json::from_value(schedules).unwrap(), Target::Http(target))
    }

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    fn list_occurrences(spec: &TaskSpec, created: &str, after: &str, until: &str) -> Vec<String> {
        let anchors = Anchors { created_at: at(created), version_at: at(created), since: at(created), spread: 0 };
        let found = occurrences(spec, anchors, at(after), at(until)).unwrap();
        found.iter().map(|at| at.to_string().replace(".000Z", "Z")).collect()
    }

    fn cron(expression: &str, dst: &str, after: &str, until: &str) -> Vec<String> {
        let spec = spec(serde_json::json!([{ "cron": expression, "time_zone": "Europe/Berlin", "dst": dst }]));
        list_occurrences(&spec, after, after, until)
    }

    #[test]
    fn dst_policies_handle_gaps_and_folds() {
        let spring = ("2026-03-28T12:00:00Z", "2026-03-29T12:00:00Z");
        let autumn = ("2026-10-24T23:45:00Z", "2026-10-25T02:00:00Z");
        assert_eq!(cron("30 2 * * *", "vixie", spring.0, spring.1), ["2026-03-29T01:00:00Z"]);
        assert!(cron("30 2 * * *", "vixie", spring.0, "2026-03-29T00:59:59Z").is_empty());
        assert!(cron("30 2 * * *", "skip", spring.0, spring.1).is_empty());
        assert!(cron("30 2 * * *", "twice", spring.0, spring.1).is_empty());
        assert_eq!(cron("30 2 * * *", "vixie", autumn.0, autumn.1), ["2026-10-25T00:30:00Z"]);
        assert_eq!(cron("30 2 * * *", "skip", autumn.0, autumn.1), ["2026-10-25T00:30:00Z"]);
        let twice = ["2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z"];
        assert_eq!(cron("30 2 * * *", "twice", autumn.0, autumn.1), twice);
        assert_eq!(cron("*/30 * * * *", "vixie", autumn.0, autumn.1).len(), 5);
        assert_eq!(cron("*/30 * * * *", "skip", autumn.0, autumn.1).len(), 3);
    }

    #[test]
    fn coinciding_schedules_produce_one_occurrence() {
        let both = spec(serde_json::json!([{ "every": "15m" }, { "cron": "0,30 * * * *" }, { "delay": "7m" }]));
        let found = list_occurrences(&both, "2026-01-01T00:00:00Z", "2026-01-01T00:00:00Z", "2026-01-01T01:00:00Z");
        let times: Vec<_> = found.iter().map(|at| &at[11..16]).collect();
        assert_eq!(times, ["00:07", "00:15", "00:30", "00:45", "01:00"]);
    }

    #[test]
    fn start_and_end_limit_and_anchor_a_schedule() {
        let mut bounded = spec(serde_json::json!([{ "every": "10m" }]));
        bounded.start_at = Some(at("2026-01-01T00:05:00Z"));
        bounded.end_at = Some(at("2026-01-01T00:25:00Z"));
        let found = list_occurrences(&bounded, "2026-01-01T00:00:00Z", "2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z");
        assert_eq!(found, ["2026-01-01T00:05:00Z", "2026-01-01T00:15:00Z"]);
        let late = spec(serde_json::json!([{ "at": "2025-01-01T00:00:00Z" }, { "every": "10m" }]));
        let found = list_occurrences(&late, "2026-01-01T00:00:00Z", "2024-01-01T00:00:00Z", "2026-01-01T00:10:00Z");
        assert_eq!(
            found,
            ["2025-01-01T00:00:00Z", "2026-01-01T00:10:00Z"],
            "only an `at` schedule can occur before its version was written"
        );
    }

    #[test]
    fn an_update_does_not_shift_an_every_schedule() {
        let every = spec(serde_json::json!([{ "every": "10m" }]));
        let created_at = at("2026-01-01T00:00:00Z");
        let version_at = created_at.saturating_add(Millis::from_mins(14));
        let anchors = Anchors { created_at, version_at, since: version_at, spread: 0 };
        let found = occurrences(&every, anchors, created_at, at("2026-01-01T00:30:00Z")).unwrap();
        assert_eq!(found, [at("2026-01-01T00:20:00Z"), at("2026-01-01T00:30:00Z")]);
    }

    #[test]
    fn lists_every_minute_of_a_year() {
        let minutely = spec(serde_json::json!([{ "cron": "* * * * *", "time_zone": "Europe/Berlin" }]));
        let found = list_occurrences(&minutely, "2026-01-01T00:00:00Z", "2026-01-01T00:00:00Z", "2027-01-01T00:00:00Z");
        assert_eq!(found.len(), 365 * 1440);
    }
}
