//! Compares a task's decided occurrences with those that its definitions produce, and finds missing, invented and
//! duplicate ones. Several checkers share this; it is not a checker itself.

use campanile_model::{Millis, Schedule, TaskSpec, Timestamp};

use super::{Decision, Since, TaskTimeline, Version};
use crate::oracle::{self, Anchors};

/// A difference between the ledger and the definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gap {
    /// Occurrences of the definition that no ledger entry covers.
    Missing { version: u32, first: Timestamp, last: Timestamp, count: u64, t: u64 },
    /// A ledger entry that starts or ends where the definition has no occurrence.
    Invented { version: u32, at: Timestamp, t: u64 },
    /// A ledger entry whose count differs from the definition's.
    Miscounted { version: u32, first: Timestamp, last: Timestamp, count: u64, expected: u64, t: u64 },
    /// An occurrence in two ledger entries.
    Twice { at: Timestamp, t: u64 },
    /// A run whose due time differs from its occurrence's.
    Due { at: Timestamp, due_at: Timestamp, expected: Timestamp, t: u64 },
    /// The definition is unknown, or the oracle cannot read it.
    Unknown { version: u32, why: String, t: u64 },
}

impl Gap {
    pub fn t(&self) -> u64 {
        match self {
            Self::Missing { t, .. }
            | Self::Invented { t, .. }
            | Self::Miscounted { t, .. }
            | Self::Twice { t, .. }
            | Self::Due { t, .. }
            | Self::Unknown { t, .. } => *t,
        }
    }

    /// Describes the gap for a violation message.
    pub fn describe(&self, timeline: &TaskTimeline) -> String {
        let task = format!("task {} ({})", timeline.id, timeline.name);
        match self {
            Self::Missing { version, first, count: 1, .. } => {
                format!("{task} has an occurrence at {first} under version {version} that is in no ledger entry")
            }
            Self::Missing { version, first, last, count, .. } => format!(
                "{task} has {count} occurrences from {first} to {last} under version {version} that are in no \
                 ledger entry"
            ),
            Self::Invented { version, at, .. } => {
                format!("{task} has a ledger entry at {at} where version {version} has no occurrence")
            }
            Self::Miscounted { version, first, last, count, expected, .. } => format!(
                "{task} counts {count} occurrences from {first} to {last}, and version {version} has {expected}"
            ),
            Self::Twice { at, .. } => format!("{task} decided its occurrence at {at} twice"),
            Self::Due { at, due_at, expected, .. } => {
                format!("{task} made its occurrence at {at} due at {due_at} instead of {expected}")
            }
            Self::Unknown { version, why, .. } => format!("{task}, version {version}: {why}"),
        }
    }
}

/// An occurrence of a task version, and whether it must have been decided by the end of the history.
pub struct Expected {
    pub at: Timestamp,
    /// The earliest and latest due time, including jitter. They differ when the task's hash is not known.
    pub due: (Timestamp, Timestamp),
    pub required: bool,
}

/// Returns the earliest and latest due time of an occurrence.
fn due(timeline: &TaskTimeline, version: &Version, spec: &TaskSpec, at: Timestamp) -> (Timestamp, Timestamp) {
    let anchors = timeline.anchors(version, spec);
    if timeline.is_named() {
        let due_at = oracle::due_at(spec, anchors, at);
        return (due_at, due_at);
    }
    let from = at.max(anchors.since);
    let max_jitter = Millis(spec.jitter.0.saturating_sub(1));
    (from.max(version.at), from.saturating_add(max_jitter).max(version.at))
}

/// Returns when a version's occurrences begin. That is when it was written, or earlier if it kept the schedules while a
/// delay was running or jitter was delaying an occurrence.
pub fn since(timeline: &TaskTimeline, position: usize, spec: &TaskSpec) -> Since {
    let version = &timeline.versions[position];
    let written = Since { at: version.at, certain: true };
    let Some(previous) = position.checked_sub(1) else { return written };
    let before = &timeline.versions[previous];
    let same = |old: &&TaskSpec| old.schedules == spec.schedules && old.start_at == spec.start_at;
    if before.is_exhausted || before.starts_finished || !before.specs.iter().any(same) {
        return written;
    }
    let Some(old) = before.specs.iter().copied().find(same) else { return written };
    if spec.schedules.iter().any(|schedule| matches!(schedule, Schedule::Delay(_))) && keeps_schedule(old, spec) {
        return delays_since(timeline, position, old, spec);
    }
    let decided = decided_before(timeline, position);
    let Ok(all) = expected(timeline, previous, old, version.at) else { return written };
    match all.iter().find(|expected| expected.at > decided) {
        Some(delayed) => {
            let certain = before.specs.len() == 1 && before.since.iter().all(|since| since.certain);
            Since { at: Timestamp::from_millis(delayed.at.as_millis() - 1), certain }
        }
        None => written,
    }
}

/// Returns when the delay of a version began. An update that keeps the schedules, such as a new label, does not restart
/// a delay.
fn delays_since(timeline: &TaskTimeline, position: usize, old: &TaskSpec, spec: &TaskSpec) -> Since {
    let version = &timeline.versions[position];
    let before = &timeline.versions[position - 1];
    let began = timeline.anchors(before, old).since;
    let is_known = before.specs.iter().all(|old| keeps_schedule(old, spec));
    // If the previous definition is uncertain, the next occurrence in the log shows whether the delay continued.
    let anchors = Anchors { since: began, ..timeline.anchors(version, spec) };
    let is_occurrence = |next: Timestamp| {
        let just_before = next.saturating_sub(Millis(1));
        oracle::occurrences(spec, anchors, just_before, next).is_ok_and(|found| !found.is_empty())
    };
    let continues = is_known || version.next.is_none_or(is_occurrence);
    let certain = is_known && before.since.iter().all(|since| since.certain);
    Since { at: if continues { began } else { version.at }, certain }
}

/// Returns whether the new definition keeps the schedules, start and end of the old one.
pub fn keeps_schedule(old: &TaskSpec, new: &TaskSpec) -> bool {
    old.schedules == new.schedules && old.start_at == new.start_at && old.end_at == new.end_at
}

/// Returns whether the new definition keeps a one-time schedule, so that an occurrence that has passed does not come
/// again.
pub fn keeps_one_time_schedule(old: &TaskSpec, new: &TaskSpec) -> bool {
    keeps_schedule(old, new) && old.has_only_one_time_schedules()
}

/// Returns whether the version at `position` keeps a one-time schedule whose occurrences have all passed.
pub fn stays_exhausted(timeline: &TaskTimeline, position: usize) -> bool {
    let Some(previous) = position.checked_sub(1) else { return false };
    let version = &timeline.versions[position];
    let before = &timeline.versions[previous];
    let is_exhausted = |old: &TaskSpec| {
        let decided = decided_before(timeline, position);
        let remaining = oracle::occurrences(old, timeline.anchors(before, old), decided, Timestamp::LAST);
        before.starts_finished || remaining.is_ok_and(|remaining| remaining.is_empty())
    };
    let inherits =
        |new: &TaskSpec| before.specs.iter().copied().any(|old| keeps_one_time_schedule(old, new) && is_exhausted(old));
    // If the definitions are uncertain, the log shows whether a next occurrence exists.
    let is_known = version.specs.len() == 1 && before.specs.len() == 1;
    (is_known || version.next.is_none()) && version.specs.iter().copied().any(inherits)
}

/// Returns whether a version has inherited a count of `remaining` that is used up.
fn keeps_used_count(timeline: &TaskTimeline, position: usize, spec: &TaskSpec) -> bool {
    let Some(previous) = position.checked_sub(1) else { return false };
    let version = &timeline.versions[position];
    let before = &timeline.versions[previous];
    let keeps_count = |old: &&TaskSpec| keeps_schedule(old, spec) && old.remaining == spec.remaining;
    before.is_exhausted && version.is_exhausted && version.next.is_none() && before.specs.iter().any(keeps_count)
}

/// Returns the occurrences of one version of a task. `open_until` limits them for a version that has not ended.
pub fn expected(
    timeline: &TaskTimeline,
    position: usize,
    spec: &TaskSpec,
    open_until: Timestamp,
) -> Result<Vec<Expected>, oracle::ParseError> {
    let version = &timeline.versions[position];
    if version.starts_finished || keeps_used_count(timeline, position, spec) {
        return Ok(Vec::new());
    }
    let after = decided_before(timeline, position).max(timeline.checkable_after);
    let until = match version.ended_at {
        _ if version.is_exhausted => version.decided_until,
        Some(ended_at) => ended_at,
        None => open_until,
    };
    let found = oracle::occurrences(spec, timeline.anchors(version, spec), after, until)?;
    let certain = version.since.iter().all(|since| since.certain);
    let expected = |at: Timestamp| {
        let mut due = due(timeline, version, spec, at);
        // A paused one-time task is held: it is due when it is resumed, or passes to the next version.
        let is_held = spec.is_one_shot() && version.is_paused;
        if let Some(resumed_at) = version.resumed_at.filter(|at| spec.is_one_shot() && *at < Timestamp::LAST) {
            due.1 = due.1.max(resumed_at);
        } else if spec.is_one_shot() && version.resumed_at.is_some() {
            due.1 = due.1.max(timeline.decisions.iter().filter_map(|decision| decision.due_at).max().unwrap_or(due.1));
        }
        // Due occurrences are decided before a definition changes. One that jitter still delays passes to the next
        // version if the schedules are the same, and is dropped otherwise.
        let is_past = at <= version.decided_until || (!is_held && version.ended_at.is_some_and(|end| due.1 <= end));
        Expected { at, due, required: is_past && (certain || at > version.at) }
    };
    Ok(found.into_iter().map(expected).collect())
}

/// Returns the last instant that the previous version decided. Nothing at or before it belongs to this version.
fn decided_before(timeline: &TaskTimeline, position: usize) -> Timestamp {
    let Some(before) = position.checked_sub(1).map(|position| &timeline.versions[position]) else {
        return Timestamp::MIN;
    };
    let last_decided = timeline.decisions_of(before.number).iter().map(|decision| decision.last).max();
    before.decided_until.max(last_decided.unwrap_or(Timestamp::MIN))
}

/// Returns all gaps of a task, and the number of occurrences compared.
pub fn gaps(timeline: &TaskTimeline) -> (Vec<Gap>, u64) {
    let mut gaps = Vec::new();
    let mut compared = 0;
    for (position, version) in timeline.versions.iter().enumerate() {
        let t = timeline.last.t;
        let unknown = |why: String| Gap::Unknown { version: version.number, why, t };
        let candidates = version.specs.iter().map(|spec| expected(timeline, position, spec, version.decided_until));
        let candidates = candidates.map(|expected| match expected {
            Ok(expected) => (compare(timeline, version, &expected), expected.len() as u64),
            Err(error) => (vec![unknown(error.to_string())], 0),
        });
        // If several definitions may have been written, one of them must match.
        let best = candidates.min_by_key(|(gaps, _)| gaps.len());
        let (found, count) = best.unwrap_or_else(|| (vec![unknown("no request wrote this definition".into())], 0));
        gaps.extend(found);
        compared += count;
    }
    if are_compacted(timeline, &gaps) {
        gaps.retain(|gap| !matches!(gap, Gap::Missing { .. }));
    }
    (gaps, compared)
}

/// Returns whether the final ledger's compacted count covers the missing occurrences. A dead letter or a live run keeps
/// its entry while retention removes later ones. `ledger_balance` checks the total.
fn are_compacted(timeline: &TaskTimeline, gaps: &[Gap]) -> bool {
    let Some(ledger) = timeline.ledger.filter(|_| !timeline.from_log) else { return false };
    let missing: u64 = gaps.iter().map(|gap| if let Gap::Missing { count, .. } = gap { *count } else { 0 }).sum();
    missing + compacted_before_oldest(timeline) + ledger.folded.triggered <= ledger.folded.total()
}

/// Counts the occurrences of the final version that precede the oldest entry of its ledger.
fn compacted_before_oldest(timeline: &TaskTimeline) -> u64 {
    let [version] = &timeline.versions[..] else { return 0 };
    let after = if version.number == 1 { Timestamp::MIN } else { version.at };
    let until = timeline.checkable_after.min(version.decided_until);
    let Some(spec) = version.specs.first().filter(|_| after < until) else { return 0 };
    oracle::occurrences(spec, timeline.anchors(version, spec), after, until).map_or(0, |found| found.len() as u64)
}

fn compare(timeline: &TaskTimeline, version: &Version, expected: &[Expected]) -> Vec<Gap> {
    let mut gaps = Vec::new();
    let number = version.number;
    let mut rest = expected;
    let mut decided: Option<Timestamp> = None;
    let missing = |skipped: &[Expected], gaps: &mut Vec<Gap>, t: u64| {
        let mut lost = skipped.iter().filter(|expected| expected.required).map(|expected| expected.at);
        if let Some(first) = lost.next() {
            let (last, more) = lost.fold((first, 0), |(_, more), at| (at, more + 1));
            gaps.push(Gap::Missing { version: number, first, last, count: more + 1, t });
        }
    };
    for Decision { first, last, count, due_at, t, .. } in timeline.decisions_of(number).iter().copied() {
        if decided.is_some_and(|decided| first <= decided) {
            gaps.push(Gap::Twice { at: first, t });
            continue;
        }
        decided = Some(last);
        let (skipped, from) = rest.split_at(rest.partition_point(|expected| expected.at < first));
        missing(skipped, &mut gaps, t);
        let (inside, after) = from.split_at(from.partition_point(|expected| expected.at <= last));
        rest = after;
        if inside.first().is_none_or(|expected| expected.at != first) {
            gaps.push(Gap::Invented { version: number, at: first, t });
        } else if inside.last().is_none_or(|expected| expected.at != last) {
            gaps.push(Gap::Invented { version: number, at: last, t });
        } else if inside.len() as u64 != count {
            let expected = inside.len() as u64;
            gaps.push(Gap::Miscounted { version: number, first, last, count, expected, t });
        } else if let (Some(due_at), Some(Expected { at, due: (earliest, latest), .. })) = (due_at, inside.first())
            && (due_at < *earliest || due_at > *latest)
        {
            gaps.push(Gap::Due { at: *at, due_at, expected: *latest, t });
        }
    }
    missing(rest, &mut gaps, timeline.last.t);
    gaps
}
