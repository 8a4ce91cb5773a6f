//! Checks the occurrences of tasks with calendars against the oracle.
//!
//! - Every occurrence is decided exactly once, in order.
//! - It has the reason `calendar` exactly if the calendars in force at its commit exclude it, unless it is paused.
//! - An occurrence that `shift` adds is not lost if it comes after the last change of the calendars, or once it is the
//!   task's next occurrence.
//! - Without faults, and in the final phase, an occurrence fires on time, so a change re-arms its tasks promptly.

use std::collections::BTreeSet;

use campanile_model::{Millis, Reason, Schedule, TaskId, Timestamp};

use super::tasks::{Task, Tasks, events};
use crate::checks::allowances;
use crate::checks::index::Facts;
use crate::checks::report::Report;
use crate::history::CalendarEvent;
use crate::oracle::ParseError;
use crate::verdict::Finding;

/// A task's next occurrence is compared with the oracle if it is this close to the task's last change or decision.
const HORIZON: Millis = Millis::from_secs(60);

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("calendars");
    let mut tasks = Tasks::default();
    let all: Vec<_> = events(facts.history).collect();
    // Such a fire stands for later occurrences, and the history does not say for which.
    let mut has_fired_early = BTreeSet::new();
    for (position, &(t, event)) in all.iter().enumerate() {
        if let Some((id, task)) = task_of(event).and_then(|id| Some((id, tasks.get(&id)?))) {
            has_fired_early.extend(fires_early(task, &all[position..]).then_some(id));
        }
        let judged = task_of(event).filter(|id| !has_fired_early.contains(id));
        if let Some((id, task)) = judged.and_then(|id| Some((id, tasks.get(&id)?))) {
            let fault = find_fault(task, event).unwrap_or_else(|error| Some(error.to_string()));
            report.check(fault.is_none(), t, || format!("task {id}: {}", fault.unwrap_or_default()));
        }
        if let CalendarEvent::Decided { at, task, first, reason: None, .. } = event {
            let late = at.since(*first);
            let is_judged = !facts.has_faults() || facts.final_phase.is_some_and(|from| from + late.0 * 1000 <= t);
            report.check(
                at >= first && (late.0 * 1000 <= facts.allow(allowances::FIRE_WITH_CALENDAR) || !is_judged),
                t,
                || format!("task {task} fired its occurrence {first} at {at}"),
            );
        }
        tasks.apply(event);
    }
    report.finish_if_any("tasks with calendars")
}

/// Returns whether the first of the events arms a task for a time that is no occurrence, and the same entry decides
/// that time. That is how an occurrence fires which a change of a calendar is about to shift into the past.
fn fires_early(task: &Task, events: &[(u64, &CalendarEvent)]) -> bool {
    let (t, &CalendarEvent::Armed { task: id, next: Some(next) }) = events[0] else { return false };
    let shifts = task.current().spec.schedules.iter().filter_map(Schedule::calendars).any(|it| it.shift.is_some());
    let is_decided = events
        .iter()
        .take_while(|(at, _)| *at == t)
        .any(|(_, event)| matches!(event, CalendarEvent::Decided { task, first, .. } if (*task, *first) == (id, next)));
    let is_extra = || task.current().occurrences(next.saturating_sub(Millis(1)), next).is_ok_and(|it| it.is_empty());
    shifts && is_decided && is_extra()
}

fn task_of(event: &CalendarEvent) -> Option<TaskId> {
    use CalendarEvent::{Armed, Decided, Defined, Deleted};
    match event {
        Armed { task, .. } | Decided { task, .. } | Defined { task, .. } | Deleted { task, .. } => Some(*task),
        _ => None,
    }
}

/// Describes what is wrong with an event, given the task's state before it.
fn find_fault(task: &Task, event: &CalendarEvent) -> Result<Option<String>, ParseError> {
    match *event {
        CalendarEvent::Armed { next, .. } => {
            let horizon = task.decided_until.max(task.current().changed_at).saturating_add(HORIZON);
            let next = next.filter(|next| *next <= horizon);
            let until = next.map_or(horizon, |next| next.saturating_sub(Millis(1)));
            if let Some(next) = next
                && task.current().occurrences(until, next)?.is_empty()
            {
                return Ok(Some(format!("it is armed for {next}, which is not an occurrence")));
            }
            find_lost(task, until, task.current().changed_at)
        }
        CalendarEvent::Decided { first, last, count, reason, .. } => {
            let lost = find_lost(task, first.saturating_sub(Millis(1)), task.current().changed_at)?;
            Ok(lost.or(find_wrong_decision(task, first, last, count, reason)?))
        }
        // A change of the task may come before it is re-armed.
        CalendarEvent::Defined { at, .. } | CalendarEvent::Deleted { at, .. } => find_lost(task, at, at),
        _ => Ok(None),
    }
}

/// Looks for an undecided occurrence up to `until`. A shifted one counts if the task is armed for it, or if it comes
/// after `shifted_after`.
fn find_lost(task: &Task, until: Timestamp, shifted_after: Timestamp) -> Result<Option<String>, ParseError> {
    let mut undecided = task.current().occurrences(task.decided_until, until)?.into_iter();
    let lost = undecided.find(|(at, occurrence)| occurrence.is_own || *at > shifted_after || Some(*at) == task.next);
    Ok(lost.map(|(at, _)| format!("its occurrence at {at} is passed over")))
}

fn find_wrong_decision(
    task: &Task,
    first: Timestamp,
    last: Timestamp,
    count: u64,
    reason: Option<Reason>,
) -> Result<Option<String>, ParseError> {
    if first <= task.decided_until {
        return Ok(Some(format!("{first} is decided, although all occurrences until {} were", task.decided_until)));
    }
    let mut expected = task.current().occurrences(first.saturating_sub(Millis(1)), last)?;
    // A shifted occurrence that was due before a change took it away is recorded as excluded.
    if Some(first) == task.next && first <= task.current().changed_at {
        expected.entry(first).or_default();
    }
    if expected.len() as u64 != count || !expected.contains_key(&first) || !expected.contains_key(&last) {
        return Ok(Some(format!(
            "it counts {count} occurrences from {first} to {last}, but has {:?}",
            expected.keys()
        )));
    }
    let is_excluded = reason == Some(Reason::Calendar);
    let wrong = expected.iter().find(|(_, found)| reason != Some(Reason::Paused) && found.is_allowed == is_excluded);
    Ok(wrong.map(|(at, found)| format!("its occurrence at {at} has the reason {reason:?}, but is {found:?}")))
}
