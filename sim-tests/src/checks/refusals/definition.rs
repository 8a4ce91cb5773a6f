//! An independent validator of requests. It finds the defects that the simulator's clients put into definitions on
//! purpose, those that a generated definition acquires as time passes, and item counts that are out of range.

use campanile_model::{Millis, Schedule, TaskSpec, Timestamp, limits};

use super::{CheckResult, ensure};
use crate::history::Action;
use crate::oracle::{self, Anchors};

/// How far the oracle looks ahead for an occurrence.
const HORIZON: Millis = Millis::from_days(400);

/// Returns whether a request must be refused in every state.
pub fn must_be_refused(action: &Action) -> bool {
    matches!(action, Action::PutInvalid { .. }) || requested_items(action).is_some_and(|items| !is_valid_count(items))
}

/// Returns the number of items requested, if the request specifies one.
fn requested_items(action: &Action) -> Option<u32> {
    match action {
        Action::Preview { count, .. } | Action::PreviewSpec { count, .. } => Some(*count),
        _ => action.page()?.limit,
    }
}

fn is_valid_count(items: u32) -> bool {
    (1..=limits::PAGE_ITEMS.min(limits::PREVIEW_COUNT)).contains(&(items as usize))
}

/// Checks that `code` names the request's defect, for a clock reading in `from..=to`.
pub fn check_refusal(action: &Action, code: &str, from: Timestamp, to: Timestamp) -> CheckResult {
    if requested_items(action).is_some_and(|items| !is_valid_count(items)) {
        return ensure(code == "limit_exceeded", || {
            "an item count out of range must be refused with limit_exceeded".into()
        });
    }
    let (Action::Put { spec, .. } | Action::PutInvalid { spec, .. } | Action::PreviewSpec { spec, .. }) = action else {
        return Err("the request has no definition".into());
    };
    match (first_defect(spec), action) {
        (Some(defect), _) => ensure(code == defect, || format!("the definition's defect is {defect}")),
        // A scenario may use defects that this validator does not know.
        (None, Action::PutInvalid { .. }) => Ok(()),
        (None, _) if code == "never_occurs" => check_never_occurs(spec, candidate_readings(spec, from, to)),
        (None, _) => Err("the definition is valid".into()),
    }
}

/// Returns the error code of the definition's first defect, in validation order.
fn first_defect(spec: &TaskSpec) -> Option<&'static str> {
    let too_short = |schedule: &Schedule| matches!(schedule, Schedule::Every(every) if *every < limits::EVERY_MIN);
    let ends_early = spec.start_at.zip(spec.end_at).is_some_and(|(start, end)| end <= start);
    let defects = [
        (spec.schedules.iter().any(too_short), "limit_exceeded"),
        (!(-100..=100).contains(&spec.priority), "limit_exceeded"),
        (spec.timeout == Millis(0) || spec.timeout > limits::TIMEOUT_MAX, "limit_exceeded"),
        (!(1..=limits::MAX_ATTEMPTS).contains(&spec.retry.max_attempts), "limit_exceeded"),
        (spec.remaining == Some(0) || spec.pause_on_failure == Some(0) || ends_early, "invalid_field"),
    ];
    defects.into_iter().find(|(is_present, _)| *is_present).map(|(_, code)| code)
}

/// Checks that the definition has no occurrence for at least one of these clock readings.
fn check_never_occurs(spec: &TaskSpec, readings: Vec<Timestamp>) -> CheckResult {
    let mut occurrence = None;
    for now in readings {
        match first_occurrence(spec, now) {
            Ok(Some(at)) => occurrence = Some(at),
            Ok(None) => return Ok(()),
            Err(unreadable) => return Err(unreadable.to_string()),
        }
    }
    Err(format!("the definition has an occurrence at {occurrence:?}"))
}

/// Returns the clock readings in `from..=to` at which the definition can gain or lose its occurrences: both ends, and
/// the readings from which a delay lands just before `start_at` or on `end_at`.
fn candidate_readings(spec: &TaskSpec, from: Timestamp, to: Timestamp) -> Vec<Timestamp> {
    let mut found = vec![from, to];
    for schedule in &spec.schedules {
        if let Schedule::Delay(delay) = schedule {
            let before = spec.start_at.map(|start| start.saturating_sub(*delay).saturating_sub(Millis(1)));
            found.extend(before.into_iter().chain(spec.end_at.map(|end| end.saturating_sub(*delay))));
        }
    }
    found.retain(|at| *at >= from && *at <= to);
    found
}

/// Returns the first occurrence of a task created at `now`.
fn first_occurrence(spec: &TaskSpec, now: Timestamp) -> Result<Option<Timestamp>, oracle::ParseError> {
    let anchors = Anchors { created_at: now, version_at: now, since: now, spread: 0 };
    let end = spec.end_at.unwrap_or(Timestamp::LAST).min(now.saturating_add(HORIZON));
    // Double the search range until it holds an occurrence or reaches the end.
    let mut ahead = Millis::from_mins(1);
    loop {
        let until = now.saturating_add(ahead).min(end);
        if let Some(at) = oracle::occurrences(spec, anchors, Timestamp::MIN, until)?.first() {
            return Ok(Some(*at));
        }
        if until >= end {
            return Ok(None);
        }
        ahead = Millis(ahead.0 * 2);
    }
}
