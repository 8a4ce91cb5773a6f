//! Checks that no occurrence is lost.
//!
//! Each occurrence of an acknowledged task must fire, or appear in the ledger with a reason that the task's policies
//! allow. Once all faults have ended, no overdue occurrence may stay undecided. The checker compares each task's
//! timeline with the schedule oracle, and replays the log to verify the reasons.
//!
//! A reason is checked at the timestamp of the entry that recorded it. The leader decided slightly earlier, so a reason
//! is a violation only if it was false both at that timestamp and before.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::Change;
use campanile_model::{CatchUpPolicy, Millis, Overlap, Reason, RunId, TaskId, TaskSpec, TaskStatus, Timestamp, limits};
use campanile_seam::sim::Bound;

use super::operations::operations;
use super::support::task_timeline::coverage::{self, Gap, gaps};
use super::support::task_timeline::{DecisionKind, TaskTimeline, build_timelines};
use super::{finding, violation};
use crate::history::{Action, Event, History, Outcome};
use crate::verdict::{Finding, Violation};

pub const NAME: &str = "no_lost_fire";

/// How long the ledger of a paused task may lag, or the length of the pause so far if that is longer.
const PAUSED_LEDGER_LAG: Millis = Millis::from_secs(5);

pub fn check(history: &History) -> Finding {
    let timelines = build_timelines(history);
    if timelines.is_empty() {
        return Finding::NotApplicable { needs: "task rows, or final tasks with their ledgers" };
    }
    let mut violations = Vec::new();
    let mut checked = 0;
    let settled_until = settled_until(history);
    for timeline in &timelines {
        let (gaps, compared) = gaps(timeline);
        checked += compared;
        let lost = gaps.iter().filter(|gap| matches!(gap, Gap::Missing { .. }));
        violations.extend(lost.map(|gap| violation(NAME, gap.t(), gap.describe(timeline))));
        violations.extend(settled_until.and_then(|until| check_undecided(history, timeline, until)));
        if !timeline.from_log {
            check_final_reasons(timeline, &mut violations);
        }
    }
    if timelines.iter().any(|timeline| timeline.from_log) {
        checked += check_acknowledged_writes(history, &timelines, &mut violations);
        checked += ReasonChecker::new(history, &timelines).run(&mut violations);
    }
    finding(checked, violations)
}

/// Returns the true time up to which every due occurrence must be decided by the end of the history. Returns `None` if
/// a fault is still active, or ended too recently.
pub(super) fn settled_until(history: &History) -> Option<Timestamp> {
    let healed = healed_at(history)?;
    let converged = history.events.iter().rev().find(|timed| matches!(timed.event, Event::Converged));
    let end = history.wall_ms(converged.map_or(history.end(), |timed| timed.t));
    let until = end - history.header.lateness_bound_ms - history.header.clock_error_ms;
    // Occurrences that were due during a fault get the full lateness bound too, counted from the end of the fault.
    (until >= history.wall_ms(healed)).then(|| Timestamp::from_millis(until))
}

/// Returns when the last fault ended, or `None` if a fault is still active.
pub(super) fn healed_at(history: &History) -> Option<u64> {
    let mut active = BTreeSet::new();
    let mut healed = 0;
    for timed in &history.events {
        match &timed.event {
            Event::FaultBegins { id, .. } => {
                active.insert(*id);
            }
            Event::FaultEnds { id } => {
                active.remove(id);
                healed = timed.t;
            }
            Event::Healed { .. } => {
                active.clear();
                healed = timed.t;
            }
            _ => {}
        }
    }
    active.is_empty().then_some(healed)
}

/// Reports a task's occurrences that were due by `until` but are still undecided at the end.
fn check_undecided(history: &History, timeline: &TaskTimeline, until: Timestamp) -> Option<Violation> {
    let position = timeline.versions.len().checked_sub(1)?;
    let version = &timeline.versions[position];
    if timeline.last.status == TaskStatus::Deleted || version.is_exhausted || version.starts_finished {
        return None;
    }
    // A paused one-time task keeps its occurrence until it is resumed.
    if version.is_paused && version.specs.iter().any(|spec| spec.is_one_shot()) {
        return None;
    }
    // The final state says nothing about the time after it was read.
    let observed_until = Timestamp::from_millis(history.wall_ms(timeline.last.t) - history.header.lateness_bound_ms);
    let until = if timeline.from_log { until } else { until.min(observed_until) };
    // A paused task's skipped occurrences are recorded in batches, less often the longer the pause lasts.
    let is_paused = timeline.last.status == TaskStatus::Paused;
    let since = paused_since(timeline);
    let recorded_by = |due: Timestamp| {
        let lag = since.map_or(PAUSED_LEDGER_LAG, |since| due.since(since).max(PAUSED_LEDGER_LAG));
        if is_paused { due.saturating_add(lag) } else { due }
    };
    let mut late: Option<(Timestamp, usize)> = None;
    for spec in &version.specs {
        let expected = coverage::expected(timeline, position, spec, until).ok()?;
        let mut undecided = expected
            .iter()
            .filter(|expected| expected.at > timeline.last.decided_until && recorded_by(expected.due.1) <= until)
            .map(|expected| expected.at);
        // If the version has several candidate definitions, it is enough that one has nothing undecided.
        let first = undecided.next()?;
        late = Some((first, undecided.count() + 1));
    }
    let (first, count) = late?;
    let message = format!(
        "task {} ({}) is {:?} and decided until {}, but {count} occurrences from {first} on were due by {until}",
        timeline.id, timeline.name, timeline.last.status, timeline.last.decided_until
    );
    Some(violation(NAME, history.end(), message))
}

/// Returns the first occurrence known to be skipped because of the current pause. Two pauses with no other decision
/// between them count as one.
fn paused_since(timeline: &TaskTimeline) -> Option<Timestamp> {
    let version = timeline.versions.last()?.number;
    let is_paused = |what: DecisionKind| what == DecisionKind::Skipped(Reason::Paused);
    let skipped = timeline.decisions_of(version).iter().rev().take_while(|decision| is_paused(decision.kind));
    skipped.last().map(|decision| decision.first)
}

/// Checks that every acknowledged task version is in the log. Returns the number of writes checked.
fn check_acknowledged_writes(history: &History, timelines: &[TaskTimeline], violations: &mut Vec<Violation>) -> u64 {
    let written: BTreeSet<(TaskId, u32)> = timelines
        .iter()
        .flat_map(|timeline| timeline.versions.iter().map(|version| (timeline.id, version.number)))
        .collect();
    let mut checked = 0;
    for operation in operations(history) {
        let (Action::Put { name, .. }, Some(Outcome::Written { task })) = (operation.action, operation.outcome) else {
            continue;
        };
        checked += 1;
        if matches!(task.change, Change::Created | Change::Updated) && !written.contains(&(task.id, task.version)) {
            let message = format!(
                "operation {} was acknowledged for task {} ({name}) at version {}, but no entry wrote it",
                operation.id, task.id, task.version
            );
            violations.push(violation(NAME, operation.returned.unwrap_or(operation.invoked), message));
        }
    }
    checked
}

/// Checks reasons in a history without a log, where the only test is whether the definition's policies can produce
/// them.
fn check_final_reasons(timeline: &TaskTimeline, violations: &mut Vec<Violation>) {
    let Some(spec) = timeline.versions.first().and_then(|version| version.specs.first()) else { return };
    for decision in &timeline.decisions {
        if let DecisionKind::Skipped(reason) = decision.kind
            && let Some(why) = policy_mismatch(spec, reason)
        {
            let message =
                format!("task {} ({}) skipped {} as {reason:?}, but {why}", timeline.id, timeline.name, decision.first);
            violations.push(violation(NAME, decision.t, message));
        }
    }
}

/// Returns an explanation if the definition's policies can never produce `reason`.
fn policy_mismatch(spec: &TaskSpec, reason: Reason) -> Option<String> {
    let possible = match reason {
        Reason::Overlap => spec.overlap == Overlap::Skip,
        Reason::BufferFull => spec.overlap == Overlap::BufferAll,
        Reason::PolicySkip => spec.catch_up.policy == CatchUpPolicy::Skip,
        Reason::Coalesced => spec.catch_up.policy == CatchUpPolicy::FireOnce,
        Reason::BeyondWindow | Reason::Paused => true,
        Reason::Deduplicated => spec.dedup.is_some(),
        Reason::Calendar => !spec.calendars().is_empty(),
        // These reasons belong to occurrences that fired, never to skipped ones.
        Reason::NotStarted | Reason::Replaced => false,
        // These belong to events, never to schedules.
        Reason::Debounced | Reason::Withdrawn | Reason::FilterError | Reason::ChainTooDeep | Reason::Rejected => false,
    };
    (!possible).then(|| format!("its policies are overlap {:?} and catch-up {:?}", spec.overlap, spec.catch_up.policy))
}

/// Replays the log to verify skip reasons, tracking the live runs and paused tasks at each entry.
struct ReasonChecker<'h> {
    history: &'h History,
    timelines: BTreeMap<TaskId, &'h TaskTimeline<'h>>,
    paused: BTreeSet<TaskId>,
    live: BTreeMap<TaskId, BTreeSet<RunId>>,
    entry: EntryChanges,
}

/// The changes made by one log entry. The order between its rows of different kinds is unknown, so a run that it ends
/// counts as live, and a task that it resumes as paused, until the end of the entry.
#[derive(Default)]
struct EntryChanges {
    index: u64,
    time: Option<Timestamp>,
    ended: Vec<(TaskId, RunId)>,
    /// Whether each written task is paused, in row order.
    pause_states: Vec<(TaskId, bool)>,
    skips: Vec<SkippedRange>,
}

/// A range of occurrences that an entry recorded as not fired.
struct SkippedRange {
    task: TaskId,
    version: u32,
    last: Timestamp,
    reason: Reason,
    t: u64,
}

impl<'h> ReasonChecker<'h> {
    fn new(history: &'h History, timelines: &'h [TaskTimeline<'h>]) -> Self {
        let timelines = timelines.iter().map(|timeline| (timeline.id, timeline)).collect();
        Self { history, timelines, paused: BTreeSet::new(), live: BTreeMap::new(), entry: EntryChanges::default() }
    }

    fn run(mut self, violations: &mut Vec<Violation>) -> u64 {
        let mut checked = 0;
        let mut times = BTreeMap::new();
        for timed in &self.history.events {
            let index = match &timed.event {
                Event::Entry { index, time, .. } => {
                    times.insert(*index, *time);
                    continue;
                }
                Event::Task(row) => row.index,
                Event::Run(row) => row.index,
                Event::Skipped { index, .. } => *index,
                _ => continue,
            };
            if index != self.entry.index {
                self.finish_entry(violations);
                self.entry = EntryChanges { index, time: times.get(&index).copied(), ..EntryChanges::default() };
            }
            match &timed.event {
                Event::Task(row) => {
                    let is_paused = row.status == TaskStatus::Paused;
                    self.entry.pause_states.push((row.task, is_paused));
                    if is_paused {
                        self.paused.insert(row.task);
                    }
                }
                Event::Run(row) => {
                    self.live.entry(row.occurrence.task).or_default().insert(row.run);
                    if row.state.is_finished() {
                        self.entry.ended.push((row.occurrence.task, row.run));
                    }
                }
                Event::Skipped { task, version, last, reason, .. } => {
                    checked += 1;
                    let task = *task;
                    let version = *version;
                    let last = *last;
                    let reason = *reason;
                    self.entry.skips.push(SkippedRange { task, version, last, reason, t: timed.t });
                }
                _ => {}
            }
        }
        self.finish_entry(violations);
        checked
    }

    fn finish_entry(&mut self, violations: &mut Vec<Violation>) {
        let entry = std::mem::take(&mut self.entry);
        for skip in &entry.skips {
            if let Some(why) = self.refute_reason(skip, entry.time) {
                let SkippedRange { task, last, reason, t, .. } = skip;
                let message =
                    format!("entry {} skipped task {task} up to {last} as {reason:?}, but {why}", entry.index);
                violations.push(violation(NAME, *t, message));
            }
        }
        for (task, run) in entry.ended {
            if let Some(live) = self.live.get_mut(&task) {
                live.remove(&run);
            }
        }
        for (task, is_paused) in entry.pause_states {
            if is_paused {
                self.paused.insert(task);
            } else {
                self.paused.remove(&task);
            }
        }
    }

    /// Returns an explanation if the reason of a skip was false at `time`.
    fn refute_reason(&self, skip: &SkippedRange, time: Option<Timestamp>) -> Option<String> {
        let timeline = self.timelines.get(&skip.task)?;
        let position = timeline.versions.iter().position(|version| version.number == skip.version)?;
        let version = &timeline.versions[position];
        let live = self.live.get(&skip.task).map_or(0, BTreeSet::len);
        let buffered = self.history.header.bound(Bound::BufferedRuns, limits::BUFFERED_RUNS as u64) as usize;
        let mut why = None;
        for spec in &version.specs {
            why = policy_mismatch(spec, skip.reason).or_else(|| {
                let overdue = time.map(|time| {
                    let due = skip.last.max(version.at);
                    Millis(time.since(due).0 + self.history.header.clock_error_ms.unsigned_abs())
                });
                match skip.reason {
                    Reason::Overlap => (live == 0).then(|| "the task had no live run".into()),
                    Reason::BufferFull => (live < buffered).then(|| format!("only {live} runs were live")),
                    Reason::Paused => (!self.paused.contains(&skip.task)).then(|| "the task was not paused".into()),
                    // Only the worker workload uses deduplication keys, and `shared_keys` checks them.
                    Reason::Deduplicated | Reason::NotStarted | Reason::Replaced | Reason::Calendar => None,
                    // `policy_mismatch` reports these.
                    Reason::Debounced
                    | Reason::Withdrawn
                    | Reason::FilterError
                    | Reason::ChainTooDeep
                    | Reason::Rejected => None,
                    Reason::BeyondWindow => refute_overdue(overdue, spec.catch_up.window, "window"),
                    Reason::PolicySkip => refute_overdue(overdue, spec.catch_up.grace, "grace"),
                    Reason::Coalesced => refute_overdue(overdue, spec.catch_up.grace, "grace")
                        .or_else(|| self.refute_coalescing(skip, timeline, position, spec, time?)),
                }
            });
            // If the version has several candidate definitions, it is enough that one allows the reason.
            why.as_ref()?;
        }
        why
    }

    /// Returns an explanation if the skip includes the latest occurrence that is overdue beyond the grace period. Under
    /// `fire_once` that occurrence must fire.
    fn refute_coalescing(
        &self,
        skip: &SkippedRange,
        timeline: &TaskTimeline,
        position: usize,
        spec: &TaskSpec,
        time: Timestamp,
    ) -> Option<String> {
        let error = Millis(self.history.header.clock_error_ms.unsigned_abs());
        let until = time.saturating_add(error).saturating_sub(spec.catch_up.grace);
        let expected = coverage::expected(timeline, position, spec, until).ok()?;
        let later = expected.iter().any(|expected| expected.at > skip.last && expected.at <= until);
        (!later).then(|| "no later occurrence was overdue by more than the grace period".into())
    }
}

/// Returns an explanation if the occurrence was not overdue by more than `limit`.
fn refute_overdue(overdue: Option<Millis>, limit: Millis, name: &str) -> Option<String> {
    let overdue = overdue.filter(|overdue| *overdue <= limit)?;
    Some(format!("it was overdue by {overdue} at most, which is within the {name} of {limit}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::support::fixtures::*;

    fn check_skip(policy: CatchUpPolicy, late_s: i64, reason: Reason) -> Finding {
        check(&minutely(|script| {
            script.policy = policy;
            script.lapse = Some((3, 2, 2, reason));
            script.late_ms = late_s * 1000;
        }))
    }

    #[test]
    fn timely_fires_are_accepted() {
        let finding = check(&minutely(|_| {}));
        assert!(matches!(finding, Finding::Held { checked } if checked >= 5), "{finding:?}");
    }

    #[test]
    fn lost_fire_is_a_violation() {
        assert!(violation_text(&check(&minutely(|script| script.skip = Some(2)))).contains("in no ledger entry"));
    }

    #[test]
    fn acknowledged_version_must_be_in_the_log() {
        let mut history = minutely(|_| {});
        history.events.retain(|timed| !matches!(&timed.event, Event::Task(row) if row.version == 2));
        let history = with_second_version(history);
        assert!(violation_text(&check(&history)).contains("no entry wrote it"));
    }

    #[test]
    fn overdue_undecided_occurrence_is_a_violation() {
        let finding = check(&minutely(|script| script.idle_s = 600));
        assert!(violation_text(&finding).contains("were due by"), "{finding:?}");
        let unhealed = minutely(|script| {
            script.idle_s = 600;
            script.broken = true;
        });
        assert!(matches!(check(&unhealed), Finding::Held { .. }), "no decision is required while a fault is active");
    }

    #[test]
    fn ledger_lag_grows_with_the_length_of_a_pause() {
        use super::super::testing::{Script, put};

        // The task is due every ten seconds and was last updated at second 22. The occurrence at second 30 may stay
        // unrecorded until second 50, because by then the task has skipped occurrences for 20 seconds.
        let until_s = |end_s: u64| {
            let script = Script::new().invoke(1, put()).entry(3).task_row(3, 1, TaskStatus::Active, 0, Some(10));
            let script = script.wrote(1, Change::Created, 1).at(5000).entry(4);
            let script = script.task_row(4, 1, TaskStatus::Paused, 0, Some(10)).at(12_000).entry(5);
            let script = script.skip(5, 10, 10, Reason::Paused).task_row(5, 1, TaskStatus::Paused, 10, Some(20));
            let script = script.at(22_000).entry(6).skip(6, 20, 20, Reason::Paused);
            let script = script.task_row(6, 1, TaskStatus::Paused, 20, Some(30));
            check(&script.at(end_s * 1000).event(Event::Converged).done())
        };
        assert!(matches!(until_s(51), Finding::Held { .. }), "{:?}", until_s(51));
        assert!(violation_text(&until_s(53)).contains("were due by"));
    }

    #[test]
    fn skip_reason_must_match_policy_and_lateness() {
        use CatchUpPolicy::{FireAll, FireOnce, Skip};
        // Two occurrences a minute apart are skipped; `late_s` counts from the second one.
        assert!(matches!(check_skip(FireAll, 3601, Reason::BeyondWindow), Finding::Held { .. }));
        assert!(violation_text(&check_skip(FireAll, 3600, Reason::BeyondWindow)).contains("within the window"));
        assert!(matches!(check_skip(Skip, 11, Reason::PolicySkip), Finding::Held { .. }));
        assert!(violation_text(&check_skip(Skip, 10, Reason::PolicySkip)).contains("within the grace"));
        assert!(violation_text(&check_skip(FireOnce, 11, Reason::PolicySkip)).contains("its policies are"));
        assert!(matches!(check_skip(FireOnce, 71, Reason::Coalesced), Finding::Held { .. }));
        assert!(violation_text(&check_skip(FireOnce, 69, Reason::Coalesced)).contains("no later occurrence"));
        assert!(violation_text(&check_skip(FireOnce, 11, Reason::Paused)).contains("not paused"));
        assert!(violation_text(&check_skip(FireOnce, 11, Reason::Overlap)).contains("its policies are"));
    }

    #[test]
    fn overlap_skip_needs_a_live_run() {
        let overlap = |live: bool| {
            check(&minutely(|script| {
                script.overlap = Overlap::Skip;
                script.keep_live = live;
                script.lapse = Some((3, 1, 1, Reason::Overlap));
            }))
        };
        assert!(matches!(overlap(true), Finding::Held { .. }), "{:?}", overlap(true));
        assert!(violation_text(&overlap(false)).contains("had no live run"));
    }

    #[test]
    fn final_state_alone_is_enough() {
        assert!(matches!(check(&final_only(5, 0)), Finding::Held { .. }));
        assert!(violation_text(&check(&final_only(4, 0))).contains("in no ledger entry"));
        let mut missed = final_only(5, 0);
        for timed in &mut missed.events {
            if let Event::FinalLedger { ledger } = &mut timed.event {
                ledger.items[2].reason = Some(Reason::NotStarted);
                ledger.items[2].kind = Reason::NotStarted.kind();
            }
        }
        assert!(matches!(check(&missed), Finding::Held { .. }), "{:?}", check(&missed));
    }

    #[test]
    fn task_created_finished_has_no_occurrences() {
        let mut empty_ledger = final_only_folded(0, 0, 0);
        assert!(violation_text(&check(&empty_ledger)).contains("in no ledger entry"));
        for timed in &mut empty_ledger.events {
            if let Event::FinalTask { task } = &mut timed.event {
                task.state = TaskStatus::Finished;
            }
        }
        assert!(matches!(check(&empty_ledger), Finding::Held { .. }));
    }
}
