//! Checks previews against the schedule oracle: consecutive occurrences, each with the due time that its jitter gives.
//!
//! A node computes a preview from its own clock or its leader's, which the checker knows only to within the request's
//! duration and the clock error. A preview passes if it is correct for any such clock reading.

use campanile_model::api::NextView;
use campanile_model::{Millis, Schedule, TaskSpec, TaskStatus, Timestamp};

use super::{CheckResult, CompletedRead, check_any_state};
use crate::checks::support::task_timeline::{TaskTimeline, Version};
use crate::history::{Event, NodeEvent};
use crate::oracle::{self, Anchors};

/// How far the oracle looks ahead for occurrences that a short preview may have omitted.
const HORIZON: Millis = Millis::from_days(400);
/// A leader answers other nodes for up to this many microseconds before the history notes that it leads.
const LEADER_NOTED_WITHIN: u64 = 500_000;
/// A node measures its leader's clock to within half a round trip, and ignores round trips above `max_clock_skew`.
const MEASUREMENT_ERROR_MS: u64 = 250;
/// The most periods of an interval schedule that are tried within the clock's error.
const MAX_PERIODS: u64 = 100;

/// Checks the preview of an unsaved definition, as if an unnamed task were created at the node's current time.
pub fn check_spec_preview(
    read: &CompletedRead,
    spec: &TaskSpec,
    count: u32,
    after: Option<Timestamp>,
    items: &[NextView],
) -> CheckResult {
    let (from, to) = clock_range(read);
    let spread = oracle::spread_of(&read.tables.facts.history.header.namespace, "");
    let after = after.unwrap_or(Timestamp::MIN);
    let count = cap_count(count, spec.remaining);
    let mut mismatch = String::new();
    for now in candidate_readings(spec, spread, items, from, to) {
        let anchors = Anchors { created_at: now, version_at: now, since: now, spread };
        match check_preview(spec, anchors, after, after, count, items, true) {
            Ok(()) => return Ok(()),
            Err(why) => mismatch = format!("if the node's clock read {now}, {why}"),
        }
    }
    Err(mismatch)
}

/// Returns the range of times that the responding node's clock may have shown during the request.
fn clock_range(read: &CompletedRead) -> (Timestamp, Timestamp) {
    let facts = read.tables.facts;
    let own = facts.clock_skew_ms(read.operation.node, read.operation.invoked, read.t);
    // A node takes its leader's time once either clock is wrong, and keeps it for as long as it is cut off.
    let leaders = leaders_skew_ms(read);
    let may_follow_leader = leaders > 0 || facts.clock_skew_ms(read.operation.node, 0, read.t) > 0;
    let error = Millis(if may_follow_leader { own.max(leaders + MEASUREMENT_ERROR_MS) } else { 0 });
    let at = |t: u64| Timestamp::from_millis(facts.history.wall_ms(t));
    (at(read.operation.invoked).saturating_sub(error), at(read.t).saturating_add(error))
}

/// Returns the largest error of a leader's clock that the responding node may have taken in place of its own.
fn leaders_skew_ms(read: &CompletedRead) -> u64 {
    let (facts, mut error) = (read.tables.facts, 0);
    // A node keeps a leader's time until it hears from the next.
    let from = read.operation.invoked.saturating_sub(facts.lateness_bound());
    for timed in facts.history.events.iter().take_while(|timed| timed.t <= read.t + LEADER_NOTED_WITHIN) {
        if let Event::Node { node, what: NodeEvent::Leads { .. } } = timed.event {
            error = facts.clock_skew_ms(node, timed.t.clamp(from, read.t), read.t).max(if timed.t > from {
                error
            } else {
                0
            });
        }
    }
    error
}

/// Returns the clock readings in `from..=to` at which the preview can change: both ends, each listed time and the
/// millisecond before it, and the readings from which a delay, a period or jitter leads to a listed time.
fn candidate_readings(
    spec: &TaskSpec,
    spread: u64,
    items: &[NextView],
    from: Timestamp,
    to: Timestamp,
) -> Vec<Timestamp> {
    let mut found = vec![from, to];
    for NextView { scheduled_at: at, due_at } in items.iter().copied() {
        found.extend([at, at.saturating_sub(Millis(1))]);
        // An occurrence in the past is due from the current time.
        found.extend([due_at, due_at.saturating_sub(oracle::jitter(spec, spread))]);
        for schedule in &spec.schedules {
            match schedule {
                Schedule::Delay(delay) => found.push(at.saturating_sub(Millis(delay.0.max(1)))),
                Schedule::Every(period) if spec.start_at.is_none() => {
                    let fewest = at.since(to).0 / period.0.max(1);
                    let most = (at.since(from).0 / period.0.max(1)).min(fewest + MAX_PERIODS);
                    let back = |periods: u64| at.saturating_sub(Millis(period.0.saturating_mul(periods)));
                    found.extend((fewest..=most).map(back));
                }
                _ => {}
            }
        }
    }
    // The preview also changes at each occurrence that has just passed.
    let passed = items.first().map_or(to, |first| first.scheduled_at.min(to));
    let anchors = Anchors { created_at: from, version_at: from, since: from, spread };
    found.extend(oracle::occurrences(spec, anchors, from, passed).unwrap_or_default());
    found.retain(|at| *at >= from && *at <= to);
    found.sort_unstable();
    found.dedup();
    found
}

/// Checks the preview of an existing task. Returns `None` if a mismatch may be due to an unknown definition.
pub fn check_task_preview(
    read: &CompletedRead,
    timelines: &[TaskTimeline],
    name: &str,
    count: u32,
    after: Option<Timestamp>,
    items: &[NextView],
) -> Option<CheckResult> {
    let (tables, window) = (read.tables, read.window);
    let (from, to) = clock_range(read);
    let requested_after = (after.unwrap_or(from), after.unwrap_or(to));
    let mut unknown = false;
    let result = check_any_state(tables.name_states(name, window), |index| {
        let Some(row) = tables.find(name, index).task() else { return Err(format!("there is no task {name:?}")) };
        let timeline = timelines.iter().find(|timeline| timeline.id == row.task);
        let version =
            timeline.and_then(|timeline| timeline.versions.iter().find(|version| version.number == row.version));
        let (Some(timeline), Some(version)) = (timeline, version.filter(|version| !version.specs.is_empty())) else {
            unknown = true;
            return Err("the task's definition is unknown".into());
        };
        if version.starts_finished && items.is_empty() {
            return Ok(());
        }
        if row.status == TaskStatus::Finished && !items.is_empty() {
            return Err("the task has finished, but the preview lists occurrences".into());
        }
        let count = cap_count(count, row.remaining);
        let between = (requested_after.0.max(row.decided_until), requested_after.1.max(row.decided_until));
        let mut mismatch = String::new();
        for (spec, anchors) in version.specs.iter().flat_map(|spec| candidate_anchors(timeline, version, spec)) {
            match check_preview(spec, anchors, between.0, between.1, count, items, timeline.is_named()) {
                Ok(()) => return Ok(()),
                Err(why) => mismatch = why,
            }
        }
        Err(format!("version {}: {mismatch}", version.number))
    });
    if result.is_err() && unknown { None } else { Some(result) }
}

/// Returns the times from which a version's schedules are counted. There are two candidates if the previous version is
/// unknown.
fn candidate_anchors<'h>(
    timeline: &TaskTimeline<'h>,
    version: &Version<'h>,
    spec: &'h TaskSpec,
) -> Vec<(&'h TaskSpec, Anchors)> {
    let known = timeline.anchors(version, spec);
    let mut found = vec![(spec, known)];
    let position = version.specs.iter().position(|other| std::ptr::eq(*other, spec));
    if position.and_then(|position| version.since.get(position)).is_none_or(|since| !since.certain) {
        found.push((spec, Anchors { since: version.at, ..known }));
    }
    found
}

/// Caps the requested count at the number of remaining fires.
fn cap_count(count: u32, remaining: Option<u32>) -> u32 {
    remaining.map_or(count, |remaining| count.min(remaining))
}

/// Checks that `items` are the first `count` occurrences after some instant in `from..=to`.
fn check_preview(
    spec: &TaskSpec,
    anchors: Anchors,
    from: Timestamp,
    to: Timestamp,
    count: u32,
    items: &[NextView],
    knows_hash: bool,
) -> CheckResult {
    if items.len() > count as usize {
        return Err(format!("the preview may list at most {count} occurrences, but lists {}", items.len()));
    }
    if count == 0 {
        return Ok(());
    }
    let is_full = items.len() == count as usize;
    let last = items.last().map(|item| item.scheduled_at);
    let until = match (last, spec.end_at) {
        (Some(last), _) if is_full => last,
        (_, Some(end)) => end,
        (_, None) if is_endless(spec) => return Err(format!("the preview stops early, after {last:?}")),
        (last, None) => last.unwrap_or(to).max(to).max(anchors.version_at).saturating_add(HORIZON),
    };
    let expected = match oracle::occurrences(spec, anchors, from, until) {
        Ok(expected) => expected,
        Err(unreadable) => return Err(unreadable.to_string()),
    };
    // An occurrence between `from` and `to` may or may not have passed already.
    let skipped = expected.len().saturating_sub(items.len());
    let (omitted, listed) = expected.split_at(skipped);
    if let Some(at) = omitted.iter().find(|at| **at > to) {
        return Err(format!("the occurrence at {at} is missing"));
    }
    if listed.len() < items.len() {
        return Err(format!("the preview lists {} occurrences, but there are only {}", items.len(), listed.len()));
    }
    for (item, at) in items.iter().zip(listed) {
        super::check_equal("an occurrence", &item.scheduled_at, at)?;
        if knows_hash {
            super::check_equal("the due time", &item.due_at, &oracle::due_at(spec, anchors, *at))?;
        }
    }
    Ok(())
}

/// Returns whether a definition has occurrences forever.
fn is_endless(spec: &TaskSpec) -> bool {
    !spec.schedules.is_empty() && spec.end_at.is_none() && spec.schedules.iter().any(oracle::is_endless)
}
