//! Checks that the runs that reached receivers match the task definitions, like Jepsen's checker for Chronos. It
//! ignores which occurrence a run claims to be for, and uses only arrival times.
//!
//! Each occurrence is a *window*, from its due time to the latest time at which its run may arrive. Each run is a
//! *point*, the time of its first delivery; later attempts do not count. A lost fire leaves a window without a point,
//! and an extra fire leaves a point without a window.
//!
//! Some windows are *owed* a run. Others only *allow* one: jitter delayed it, its run was cancelled, or it may come
//! after the history ends. An occurrence that the ledger records as not fired has no window. So each point needs its
//! own window, and each owed window its own point. These can be checked separately: if one matching covers all points,
//! and another covers all owed windows, then some matching does both (Mendelsohn and Dulmage, 1958).
//!
//! Both are matchings of points to intervals, where the greedy one is maximum: take the points in time order, and give
//! each the free open window that closes first.
//!
//! Proof: take the maximum matching M that agrees with the greedy one on the longest prefix of points. At the first
//! point p where they differ, greedy takes window w. (If greedy takes none, no window is open and free, so M takes none
//! either.)
//!
//! - If M leaves both p and w unmatched, it is not maximum.
//! - If M leaves p unmatched and gives w to a later point q, give w to p instead.
//! - If M gives p another window v and leaves w free, give p w instead.
//! - If M gives p v and gives w to a later q, swap them: v was open before q and closes no sooner than w.
//!
//! Each change keeps the size of M and agrees on one more point, so the greedy matching is maximum.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use campanile_model::{Millis, Overlap, RunId, RunState, TaskId, TaskSpec, TaskStatus, Timestamp};
use campanile_seam::sim::Bound;

use super::no_lost_fire::healed_at;
use super::operations::operations;
use super::support::task_timeline::coverage;
use super::support::task_timeline::{DecisionKind, TaskTimeline, build_timelines};
use super::{finding, violation};
use crate::history::{Action, Event, History, Outcome};
use crate::verdict::{Finding, Violation};

pub const NAME: &str = "chronos";

/// When a run may arrive, in microseconds since the start of the history, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Window {
    opens: i64,
    closes: i64,
    owed: bool,
}

/// The end of a window whose run may arrive arbitrarily late.
const NEVER_CLOSES: i64 = i64::MAX;

pub fn check(history: &History) -> Finding {
    let timelines = build_timelines(history);
    if timelines.is_empty() {
        return Finding::NotApplicable { needs: "task rows, or final tasks with their ledgers" };
    }
    let arrivals = Arrivals::gather(history);
    let connection_wait_ms = connection_wait(history, &timelines);
    let mut violations = arrivals.duplicates.clone();
    let mut checked = 0;
    for timeline in &timelines {
        let points = arrivals.points.get(&timeline.id).map_or(&[][..], Vec::as_slice);
        checked += points.len() as u64;
        // Skip a task whose definitions are not known for certain.
        let Some(windows) = windows(history, timeline, &arrivals, connection_wait_ms) else { continue };
        checked += windows.len() as u64;
        check_task(history, timeline, &windows, points, &mut violations);
    }
    finding(checked, violations)
}

fn check_task(
    history: &History,
    timeline: &TaskTimeline,
    windows: &[Window],
    points: &[i64],
    violations: &mut Vec<Violation>,
) {
    let describe = |message: String| format!("task {} ({}): {message}", timeline.id, timeline.name);
    for point in unmatched(windows, points).1 {
        let at = instant(history, points[point]);
        let message = describe(format!("a run arrived at {at} that matches no occurrence"));
        violations.push(violation(NAME, points[point].unsigned_abs(), message));
    }
    let owed: Vec<Window> = windows.iter().copied().filter(|window| window.owed).collect();
    for window in unmatched(&owed, points).0 {
        let Window { opens, closes, .. } = owed[window];
        let opens = instant(history, opens);
        let by = instant(history, closes);
        let message = describe(format!("no run arrived by {by} for the occurrence due at {opens}"));
        violations.push(violation(NAME, closes.unsigned_abs(), message));
    }
}

fn instant(history: &History, t: i64) -> Timestamp {
    Timestamp::from_millis(history.header.epoch_ms + t / 1000)
}

/// Returns the indexes of the windows and points that a maximum matching leaves unmatched. `points` must be ascending.
fn unmatched(windows: &[Window], points: &[i64]) -> (Vec<usize>, Vec<usize>) {
    let mut by_opening: Vec<usize> = (0..windows.len()).collect();
    by_opening.sort_by_key(|index| windows[*index].opens);
    let mut to_open = by_opening.into_iter().peekable();
    let mut open = BinaryHeap::new();
    let mut windows_left = Vec::new();
    let mut points_left = Vec::new();
    for (index, point) in points.iter().enumerate() {
        while let Some(window) = to_open.next_if(|window| windows[*window].opens <= *point) {
            open.push(Reverse((windows[window].closes, window)));
        }
        loop {
            match open.pop() {
                Some(Reverse((closes, window))) if closes < *point => windows_left.push(window),
                Some(_) => break,
                None => {
                    points_left.push(index);
                    break;
                }
            }
        }
    }
    windows_left.extend(open.into_iter().map(|Reverse((_, window))| window));
    windows_left.extend(to_open);
    windows_left.sort_unstable();
    (windows_left, points_left)
}

/// The deliveries, triggers and run outcomes of a history.
#[derive(Default)]
struct Arrivals {
    /// The time of each run's first delivery, by task, ascending.
    points: BTreeMap<TaskId, Vec<i64>>,
    /// Violations for attempts that arrived twice.
    duplicates: Vec<Violation>,
    /// When trigger requests were sent, by task name.
    triggers: BTreeMap<String, Vec<i64>>,
    /// Runs that have not succeeded, and so need not have arrived.
    excused: BTreeSet<RunId>,
}

impl Arrivals {
    fn gather(history: &History) -> Self {
        let mut arrivals = Self::default();
        let mut seen: BTreeSet<(RunId, u32)> = BTreeSet::new();
        let mut runs: BTreeSet<RunId> = BTreeSet::new();
        let mut excuse = |run: RunId, state: RunState| {
            if state == RunState::Succeeded {
                arrivals.excused.remove(&run)
            } else {
                arrivals.excused.insert(run)
            };
        };
        for timed in &history.events {
            match &timed.event {
                Event::Deliver(delivery) => {
                    if runs.insert(delivery.run) {
                        arrivals.points.entry(delivery.task).or_default().push(timed.t.cast_signed());
                    }
                    if !seen.insert((delivery.run, delivery.attempt)) {
                        let message = format!("attempt {} of run {} arrived twice", delivery.attempt, delivery.run);
                        arrivals.duplicates.push(violation(NAME, timed.t, message));
                    }
                }
                Event::Run(row) => excuse(row.run, row.state),
                Event::FinalRun { run } => excuse(run.id, run.state),
                Event::FinalLedger { ledger } => {
                    for entry in &ledger.items {
                        if let (Some(run), Some(state)) = (entry.run, entry.run_state) {
                            excuse(run, state);
                        }
                    }
                }
                _ => {}
            }
        }
        for operation in operations(history) {
            if let Action::Trigger { name, .. } = operation.action
                && matches!(operation.outcome, None | Some(Outcome::Triggered { .. }))
            {
                arrivals.triggers.entry(name.clone()).or_default().push(operation.invoked.cast_signed());
            }
        }
        arrivals
    }
}

/// Returns how long an attempt may wait for a connection after receivers recover, in milliseconds. With small
/// connection limits that is the longest timeout; otherwise it is zero.
fn connection_wait(history: &History, timelines: &[TaskTimeline]) -> i64 {
    let limits = [Bound::Connections, Bound::ConnectionsPerHost].map(Bound::name);
    if !limits.iter().any(|name| history.header.bounds.contains_key(*name)) {
        return 0;
    }
    let specs = timelines.iter().flat_map(|timeline| &timeline.versions).flat_map(|version| &version.specs);
    specs.map(|spec| spec.timeout.0.cast_signed()).max().unwrap_or_default()
}

/// Returns a task's windows, or `None` if its definitions are not known for certain.
fn windows(
    history: &History,
    timeline: &TaskTimeline,
    arrivals: &Arrivals,
    connection_wait_ms: i64,
) -> Option<Vec<Window>> {
    if timeline.checkable_after > Timestamp::MIN {
        // Earlier runs arrived too, and their occurrences are unknown.
        return None;
    }
    let header = &history.header;
    let healed = healed_at(history);
    let faults = history.events.iter().any(|timed| matches!(timed.event, Event::FaultBegins { .. }));
    // Clocks that are ahead fire occurrences from beyond the end.
    let end = Timestamp::from_millis(history.wall_ms(history.end()) + header.clock_error_ms);
    let to_t = |at: Timestamp| at.as_millis().saturating_sub(header.epoch_ms).saturating_mul(1000);
    // A paused task records its skipped occurrences late; `no_lost_fire` checks how late.
    let is_paused_at = |at: Timestamp| timeline.last.status == TaskStatus::Paused && at > timeline.last.decided_until;
    let mut windows = Vec::new();
    for (index, version) in timeline.versions.iter().enumerate() {
        let [spec] = version.specs[..] else { return None };
        let decisions = timeline.decisions_of(version.number);
        let slack = header.lateness_bound_ms + if faults { max_retry_time(spec) } else { 0 } + connection_wait_ms;
        for expected in coverage::expected(timeline, index, spec, end).ok()? {
            // The ledger entry that covers this occurrence, if any.
            let upto = decisions.partition_point(|decision| decision.first <= expected.at);
            let entry = decisions[..upto].last().filter(|decision| expected.at <= decision.last);
            let excused = match entry.map(|entry| entry.kind) {
                Some(DecisionKind::Skipped(_)) => continue,
                Some(DecisionKind::Fired(run)) => arrivals.excused.contains(&run),
                None => false,
            };
            let due = to_t(expected.due.0);
            let latest = to_t(expected.due.1);
            let healed = healed.map(|t| t.cast_signed());
            let closes =
                healed.map_or(NEVER_CLOSES, |healed| latest.max(healed) + (slack + header.clock_error_ms) * 1000);
            let open_ended = spec.overlap != Overlap::Allow || closes > history.end().cast_signed();
            let is_open = version.ended_at.is_none() && !version.is_exhausted && !version.starts_finished;
            let certain = expected.required || is_open;
            let may_be_absent = excused || is_paused_at(expected.at) || open_ended || faults && at_most_once(spec);
            let owed = certain && !may_be_absent;
            let opens = due - header.clock_error_ms * 1000;
            windows.push(Window { opens, closes: if owed { closes } else { NEVER_CLOSES }, owed });
        }
    }
    for sent in arrivals.triggers.get(&timeline.name).into_iter().flatten() {
        windows.push(Window { opens: *sent, closes: NEVER_CLOSES, owed: false });
    }
    Some(windows)
}

fn at_most_once(spec: &TaskSpec) -> bool {
    spec.delivery == campanile_model::Delivery::AtMostOnce
}

/// Returns how long early attempts may fail without arriving, in milliseconds: the sum of all backoffs and timeouts.
fn max_retry_time(spec: &TaskSpec) -> i64 {
    let retry = &spec.retry;
    let mut total = 0u64;
    let mut delay = retry.initial.0;
    for _ in 1..retry.max_attempts {
        let jittered = Millis(delay.min(retry.max.0).saturating_mul(1000 + u64::from(retry.jitter.0)) / 1000);
        total = total.saturating_add(jittered.0).saturating_add(spec.timeout.0);
        delay = delay.saturating_mul(u64::from(retry.factor.0)) / 1000;
    }
    i64::try_from(total).unwrap_or(i64::MAX / 2000)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::checks::support::fixtures::*;

    #[test]
    fn matching_runs_are_accepted() {
        let finding = check(&minutely(|_| {}));
        assert!(matches!(finding, Finding::Held { checked } if checked >= 10), "{finding:?}");
    }

    #[test]
    fn missing_run_is_a_violation() {
        let finding = check(&minutely(|script| script.undelivered = Some(3)));
        assert!(violation_text(&finding).contains("no run arrived"), "{finding:?}");
    }

    #[test]
    fn extra_run_is_a_violation() {
        let finding = check(&minutely(|script| script.twice = Some(3)));
        assert!(violation_text(&finding).contains("matches no occurrence"), "{finding:?}");
    }

    #[test]
    fn late_run_is_a_violation() {
        let finding = check(&minutely(|script| script.delivery_late_ms = 50_000));
        assert!(violation_text(&finding).contains("no run arrived"), "{finding:?}");
    }

    #[test]
    fn early_run_is_a_violation() {
        let finding = check(&minutely(|script| script.delivery_late_ms = -5_000));
        assert!(violation_text(&finding).contains("matches no occurrence"), "{finding:?}");
    }

    #[test]
    fn retry_is_accepted_but_a_duplicate_attempt_is_not() {
        assert!(matches!(check(&minutely(|script| script.repeat = Some((3, 2)))), Finding::Held { .. }));
        assert!(violation_text(&check(&minutely(|script| script.repeat = Some((3, 1))))).contains("arrived twice"));
    }

    /// Returns the size of a maximum matching, by brute force.
    fn largest(windows: &[Window], points: &[i64]) -> usize {
        let Some((point, rest)) = points.split_first() else { return 0 };
        let mut best = largest(windows, rest);
        for index in 0..windows.len() {
            if (windows[index].opens..=windows[index].closes).contains(point) {
                let mut others = windows.to_vec();
                others.remove(index);
                best = best.max(1 + largest(&others, rest));
            }
        }
        best
    }

    proptest! {
        #[test]
        fn greedy_is_a_largest_matching(
            windows in prop::collection::vec((0i64..20, 0i64..10), 0..5),
            mut points in prop::collection::vec(0i64..30, 0..5),
        ) {
            points.sort_unstable();
            let windows: Vec<Window> =
                windows.iter().map(|(opens, long)| Window { opens: *opens, closes: opens + long, owed: true }).collect();
            let (windows_left, points_left) = unmatched(&windows, &points);
            let matched = largest(&windows, &points);
            prop_assert_eq!(windows.len() - windows_left.len(), matched);
            prop_assert_eq!(points.len() - points_left.len(), matched);
        }
    }
}
