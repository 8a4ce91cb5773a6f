//! Checks when tasks finish, pause and expire, by replaying the log's task and run rows.
//!
//! - `remaining` starts at the definition's value and drops by one for each scheduled fire and for nothing else. At 0
//!   the task is finished. A version with the same times and the same `remaining` keeps the count.
//! - A task finishes only when `remaining` is used up or the schedule oracle finds no further occurrence.
//! - A task pauses in the entry that records a 410, or the last of `pause_on_failure` consecutive failures. Otherwise
//!   only a client pauses it.
//! - A finished task stays forever, or for its retention period (a day by default) if it expires. The `housekeeping`
//!   checker verifies that it is then removed.

use std::collections::BTreeMap;

use campanile_model::{FINISHED_KEPT, Millis, OnFinish, RunId, RunState, TaskId, TaskSpec, TaskStatus, Timestamp};
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use super::support::task_timeline::coverage::{keeps_one_time_schedule, keeps_schedule};
use crate::history::{Action, Event, RunRow, TaskRow};
use crate::oracle::{self, Anchors};
use crate::verdict::Finding;

/// How far ahead the oracle looks for a remaining occurrence of a finished task.
const HORIZON: Millis = Millis::from_hours(1);

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("task_ends");
    let pauses = request_windows(facts, |action| matches!(action, Action::Pause { .. }));
    let restored = request_windows(facts, |action| {
        matches!(action, Action::Put { initial_state: Some(TaskStatus::Finished), .. })
    });
    let mut replay = Replay { facts, pauses, restored, tasks: BTreeMap::new(), pending_pauses: Vec::new() };
    for timed in &facts.history.events {
        match &timed.event {
            Event::Entry { .. } => replay.finish_entry(&mut report),
            Event::Run(row) => replay.on_run_row(timed.t, row),
            Event::Task(row) => replay.on_task_row(timed.t, row, &mut report),
            _ => {}
        }
    }
    replay.finish_entry(&mut report);
    check_final_state(facts, &replay, &mut report);
    report.finish_if_any("task rows")
}

/// For each task name, the intervals during which certain client requests may have taken effect.
type RequestWindows<'h> = BTreeMap<&'h str, Vec<(u64, u64)>>;

fn request_windows<'h>(facts: &Facts<'h>, is_match: impl Fn(&Action) -> bool) -> RequestWindows<'h> {
    let mut found: RequestWindows = BTreeMap::new();
    for operation in facts.operations.iter().filter(|operation| operation.may_have_happened()) {
        if let Some(name) = operation.action.task_name().filter(|_| is_match(operation.action)) {
            found.entry(name).or_default().push((operation.invoked, operation.latest_effect()));
        }
    }
    found
}

fn may_apply_at(windows: &RequestWindows, name: &str, t: u64) -> bool {
    windows.get(name).into_iter().flatten().any(|(from, to)| *from <= t && t <= *to)
}

fn next_occurrence(row: &TaskRow) -> Option<Timestamp> {
    row.next.map(|next| next.scheduled_at)
}

/// The state of the log replay.
struct Replay<'f, 'h> {
    facts: &'f Facts<'h>,
    pauses: RequestWindows<'h>,
    /// Requests that restore a task as finished.
    restored: RequestWindows<'h>,
    tasks: BTreeMap<TaskId, TaskState<'h>>,
    /// The tasks that the current entry must pause, each with the time and the reason.
    pending_pauses: Vec<(u64, TaskId, String)>,
}

/// A task's state after the rows replayed so far.
struct TaskState<'h> {
    row: &'h TaskRow,
    t: u64,
    created_at: Timestamp,
    version_at: Timestamp,
    /// See [`Anchors::since`]. If there are two candidates, this is the earlier one.
    since: Timestamp,
    /// The current version's initial `remaining`, from the definition if known and otherwise from its first row.
    initial_remaining: Option<u32>,
    /// The number of scheduled fires of the current version.
    fires: u32,
    /// The number of consecutive failed runs.
    failures: u32,
    /// The entry in which a run got a 410 or reached the limit on failures.
    auto_paused_at: Option<u64>,
    live: BTreeMap<RunId, ()>,
    last_end: Timestamp,
    finished_at: Option<Timestamp>,
}

impl<'h> Replay<'_, 'h> {
    fn spec(&self, task: TaskId, version: u32) -> Option<&'h TaskSpec> {
        self.facts.spec(task, version)
    }

    /// Reports the pauses that the finished entry should have made but did not.
    fn finish_entry(&mut self, report: &mut Report) {
        for (t, task, why) in std::mem::take(&mut self.pending_pauses) {
            report.violated(t, format!("task {task} is still active although {why}"));
        }
    }

    fn on_run_row(&mut self, t: u64, row: &'h RunRow) {
        let id = row.occurrence.task;
        let limit = self.spec(id, row.version).and_then(|spec| spec.pause_on_failure);
        let stamp = self.facts.entry_time(row.index);
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let is_first = row.index == row.run.place().index();
        let is_new = is_first && !task.live.contains_key(&row.run);
        if is_new && row.is_scheduled() && row.version == task.row.version {
            task.fires += 1;
        }
        if !row.state.is_finished() {
            task.live.insert(row.run, ());
            return;
        }
        if task.live.remove(&row.run).is_none() && !is_new {
            return;
        }
        task.last_end = stamp.unwrap_or(task.last_end).max(task.last_end);
        if row.version != task.row.version {
            return;
        }
        match row.state {
            RunState::Succeeded => task.failures = 0,
            RunState::Failed | RunState::TimedOut => task.failures += 1,
            _ => return,
        }
        let got_410 = row.state == RunState::Failed && row.last.as_ref().is_some_and(|last| last.status == Some(410));
        let limit_met = limit.is_some_and(|limit| task.failures >= limit);
        if got_410 || limit_met {
            task.auto_paused_at = Some(row.index);
            if task.row.status == TaskStatus::Active {
                let failures = task.failures;
                self.pending_pauses.push((
                    t,
                    id,
                    format!(
                        "entry {} recorded a 410 or consecutive failure {failures} (pause_on_failure is {limit:?})",
                        row.index
                    ),
                ));
            }
        }
    }

    fn on_task_row(&mut self, t: u64, row: &'h TaskRow, report: &mut Report) {
        let stamp =
            self.facts.entry_time(row.index).unwrap_or_else(|| Timestamp::from_millis(self.facts.history.wall_ms(t)));
        let spec = self.spec(row.task, row.version);
        let before = self.tasks.get(&row.task).map(|task| task.row);
        let is_new = before.is_none_or(|before| before.version != row.version);
        let stays_finished = before.filter(|_| is_new).is_some_and(|before| {
            let was_due = before.next.is_none_or(|next| next.due_at <= stamp);
            let specs = self.spec(row.task, before.version).zip(spec);
            was_due && specs.is_none_or(|(old, new)| keeps_one_time_schedule(old, new))
        });
        // `None` if a definition is unknown.
        let keeps_count = before.map_or(Some(false), |before| {
            let specs = self.spec(row.task, before.version).zip(spec);
            specs.map(|(old, new)| keeps_schedule(old, new) && old.remaining == new.remaining)
        });
        let keeps_schedule = before.filter(|_| is_new).is_some_and(|before| {
            let specs = self.spec(row.task, before.version).zip(spec);
            before.remaining != Some(0) && specs.is_none_or(|(old, new)| keeps_schedule(old, new))
        });
        let task = self.tasks.entry(row.task).or_insert_with(|| TaskState {
            row,
            t,
            created_at: stamp,
            version_at: stamp,
            since: stamp,
            initial_remaining: None,
            fires: 0,
            failures: 0,
            auto_paused_at: None,
            live: BTreeMap::new(),
            last_end: stamp,
            finished_at: None,
        });
        if is_new {
            let left = task.initial_remaining.map(|initial| initial.saturating_sub(task.fires));
            (task.version_at, task.fires, task.failures, task.auto_paused_at) = (stamp, 0, 0, None);
            // An occurrence that jitter is delaying passes to the new version, which then begins just before it.
            let delayed = before.and_then(next_occurrence).filter(|at| Some(*at) == next_occurrence(row));
            let begins = delayed.map_or(stamp, |at| stamp.min(at.saturating_sub(Millis(1))));
            task.since = if keeps_schedule { task.since } else { begins };
            task.initial_remaining = match spec.zip(keeps_count) {
                Some((_, true)) => left,
                Some((spec, false)) => spec.remaining,
                None => row.remaining,
            };
        }
        let resumed = !is_new && before.is_some_and(|before| before.status == TaskStatus::Paused);
        if resumed && row.status == TaskStatus::Active {
            task.failures = 0;
        }
        if row.status != TaskStatus::Active {
            self.pending_pauses.retain(|(_, pending, _)| *pending != row.task);
        }
        let expected_remaining = task.initial_remaining.map(|initial| i64::from(initial) - i64::from(task.fires));
        report.check(row.remaining.map(i64::from) == expected_remaining, t, || {
            format!(
                "entry {} left task {} with {:?} fires remaining, but it started with {:?} and version {} has \
                 fired {} times",
                row.index, row.task, row.remaining, task.initial_remaining, row.version, task.fires
            )
        });
        let ended = matches!(row.status, TaskStatus::Finished | TaskStatus::Deleted);
        report.check(row.remaining != Some(0) || ended, t, || {
            format!("entry {} left task {} {:?} with no fire remaining", row.index, row.task, row.status)
        });
        let is_idle = row.status == TaskStatus::Active && row.next.is_none();
        report.check(!is_idle || spec.is_none_or(|spec| spec.schedules.is_empty()), t, || {
            format!("entry {} left task {} active, with schedules and no next occurrence", row.index, row.task)
        });
        let was = before.map(|before| before.status);
        if row.status == TaskStatus::Paused && was == Some(TaskStatus::Active) {
            let stopped = task.auto_paused_at == Some(row.index);
            let name = if row.name.is_empty() { row.task.to_string() } else { row.name.clone() };
            let by_client = may_apply_at(&self.pauses, &name, t);
            // A version whose definition is unknown may have `pause_on_failure` set.
            let may_pause_on_failure = spec.is_none() && task.failures > 0;
            report.check(stopped || by_client || may_pause_on_failure, t, || {
                format!(
                    "entry {} paused task {} after {} consecutive failures, although neither its policy nor a \
                     client required it",
                    row.index, row.task, task.failures
                )
            });
        }
        if row.status == TaskStatus::Finished && (is_new || was != Some(TaskStatus::Finished)) {
            task.finished_at = Some(stamp);
            let is_restored = before.is_none() && may_apply_at(&self.restored, &row.name, t);
            if row.remaining != Some(0)
                && !is_restored
                && !stays_finished
                && let Some(spec) = spec
            {
                let anchors = Anchors {
                    created_at: task.created_at,
                    version_at: task.version_at,
                    since: task.since,
                    spread: oracle::spread_of(&self.facts.history.header.namespace, &row.name),
                };
                let until = row.decided_until.max(stamp).saturating_add(HORIZON);
                let expected = oracle::occurrences(spec, anchors, row.decided_until, until);
                let next = expected.ok().and_then(|expected| expected.first().copied());
                report.check(next.is_none(), t, || {
                    format!("entry {} finished task {}, which is still due at {next:?}", row.index, row.task)
                });
            }
        }
        if row.status != TaskStatus::Finished {
            task.finished_at = None;
        }
        (task.row, task.t) = (row, t);
    }
}

/// Checks that the final state still has every finished task whose retention has not ended.
fn check_final_state(facts: &Facts, replay: &Replay, report: &mut Report) {
    let reads = facts.history.events.iter().filter(|timed| matches!(timed.event, Event::FinalTask { .. }));
    let reads: Vec<u64> = reads.map(|timed| timed.t).collect();
    let (Some(&first), Some(&last)) = (reads.first(), reads.last()) else { return };
    let first = facts.final_begun.unwrap_or(first);
    let retention = facts.history.header.time(Bound::FinishedKept, FINISHED_KEPT);
    let now = facts.latest_clock(last);
    for (id, task) in &replay.tasks {
        let (Some(finished_at), Some(spec)) = (task.finished_at, replay.spec(*id, task.row.version)) else { continue };
        // A task that changed while the final state was being read cannot be checked.
        if task.t >= first {
            continue;
        }
        // A one-time task's retention counts from its decision, and any other task's from the end of its last run.
        let since = if spec.is_one_shot() { finished_at } else { finished_at.max(task.last_end) };
        let expires = spec.is_one_shot() || spec.on_finish == OnFinish::Delete;
        let must_exist = !expires || since.saturating_add(retention) > now || !task.live.is_empty();
        let exists = facts.tasks.get(id).is_some_and(|facts| facts.final_view.is_some());
        report.check(!must_exist || exists, last, || {
            let on_finish = spec.on_finish;
            format!("task {id} finished at {finished_at} and is gone at {now}; on_finish is {on_finish:?}")
        });
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::Change;
    use campanile_model::{AttemptRecord, AttemptResult, Origin, Schedule};

    use super::super::testing::*;
    use super::*;
    use crate::history::NextAt;

    const NAME: &str = "task_ends";

    fn created(change: impl FnOnce(&mut TaskSpec)) -> Script {
        Script::new().invoke(1, put_with(change)).wrote(1, Change::Created, 1)
    }

    fn row(index: u64, status: TaskStatus, remaining: Option<u32>) -> TaskRow {
        let due = |at| NextAt { scheduled_at: second(at), due_at: second(at) };
        TaskRow {
            index,
            task: TASK,
            name: "a".into(),
            version: 1,
            status,
            next: (status != TaskStatus::Finished).then(|| due(100)),
            decided_until: second(0),
            remaining,
            tally: Default::default(),
        }
    }

    fn with_task_row(script: Script, index: u64, status: TaskStatus, remaining: Option<u32>) -> Script {
        script.event(Event::Task(row(index, status, remaining)))
    }

    use TaskStatus::{Active, Finished, Paused};

    #[test]
    fn remaining_is_used_up_by_scheduled_fires_alone() {
        let limited = || with_task_row(created(|spec| spec.remaining = Some(2)).entry(3), 3, Active, Some(2));
        let fires = |nth: u64| fired(4 + nth, 10);
        let by_client = changed(&fires(0), |row| row.occurrence.origin = Origin::Manual(1));
        accepts(NAME, with_task_row(limited().entry(4).row(&fires(0)), 4, Active, Some(1)));
        refuses(NAME, with_task_row(limited().entry(4).row(&fires(0)), 4, Active, Some(2)));
        refuses(NAME, with_task_row(limited().entry(4).row(&fires(0)), 4, Active, Some(0)));
        accepts(NAME, with_task_row(limited().entry(4).row(&by_client), 4, Active, Some(2)));
        refuses(NAME, with_task_row(limited().entry(4).row(&by_client), 4, Active, Some(1)));
        let once = || with_task_row(limited().entry(4).row(&fires(0)), 4, Active, Some(1)).entry(5).row(&fires(1));
        accepts(NAME, with_task_row(once(), 5, Finished, Some(0)));
        refuses(NAME, with_task_row(once(), 5, Active, Some(0)));
        refuses(NAME, with_task_row(created(|spec| spec.remaining = Some(2)).entry(3), 3, Active, Some(3)));
        refuses(NAME, with_task_row(created(|spec| spec.remaining = Some(2)).entry(3), 3, Active, None));
    }

    #[test]
    fn task_finishes_only_when_no_occurrence_is_left() {
        let at = |at_s: i64| move |spec: &mut TaskSpec| spec.schedules = vec![Schedule::At(second(at_s))];
        let ends = |script: Script| {
            let decided = TaskRow { decided_until: second(10), ..row(4, Finished, None) };
            with_task_row(script.entry(3), 3, Active, None).entry(4).row(&fired(4, 10)).event(Event::Task(decided))
        };
        accepts(NAME, ends(created(at(10))));
        refuses(NAME, ends(created(at(20))));
        refuses(NAME, ends(created(|_| {})));
        accepts(NAME, ends(created(|spec| spec.end_at = Some(second(20)))));
        let idle = TaskRow { next: None, ..row(4, Active, None) };
        refuses(NAME, created(|_| {}).entry(4).event(Event::Task(idle.clone())));
        accepts(NAME, created(|spec| spec.schedules.clear()).entry(4).event(Event::Task(idle)));
    }

    #[test]
    fn version_begins_before_an_occurrence_that_jitter_delays() {
        let due = |at| Some(NextAt { scheduled_at: second(at), due_at: second(30) });
        let changed = put_with(|spec| spec.schedules = vec![Schedule::At(second(10)), Schedule::Delay(Millis(3000))]);
        let ends = |next| {
            let script = created(|spec| spec.schedules = vec![Schedule::At(second(10))]).entry(3);
            let script = script.event(Event::Task(TaskRow { next: due(10), ..row(3, Active, None) }));
            let script = script.at(15_000).invoke(2, changed.clone()).entry(4);
            let script = script.event(Event::Task(TaskRow { version: 2, next, ..row(4, Active, None) }));
            let finished = TaskRow { version: 2, decided_until: second(13), ..row(5, Finished, None) };
            script.wrote(2, Change::Updated, 2).at(30_000).entry(5).event(Event::Task(finished))
        };
        accepts(NAME, ends(due(10)));
        refuses(NAME, ends(due(18)));
    }

    #[test]
    fn only_a_restored_task_may_start_finished() {
        let invoked = |begins| {
            let mut action = put();
            if let Action::Put { initial_state: to, .. } = &mut action {
                *to = begins;
            }
            Script::new().invoke(1, action)
        };
        let created = |script: Script| with_task_row(script.entry(3), 3, Finished, None);
        let begun = |begins| created(invoked(begins)).wrote(1, Change::Created, 1);
        let after = |code: &str| {
            let refused = crate::history::Outcome::Refused { status: 503, code: code.into() };
            created(invoked(Some(Finished)).returned(1, refused).at(1000))
                .invoke(2, Action::Get { name: "a".into() })
                .read(2, |_| {})
        };
        accepts(NAME, after("outcome_unknown"));
        refuses(NAME, after("no_leader"));
        accepts(NAME, begun(Some(Finished)));
        refuses(NAME, begun(None));
        refuses(NAME, begun(Some(Paused)));
    }

    /// Fires and ends one run for each pair, in separate entries. A pair gives the run's final state and the task's
    /// status afterwards.
    fn failing(script: Script, states: &[(RunState, TaskStatus)]) -> Script {
        let mut script = with_task_row(script.entry(3), 3, Active, None);
        for (nth, (state, status)) in states.iter().enumerate() {
            let index = 10 + 2 * nth as u64;
            let run = fired(index, 10);
            let end = ended(&run, index + 1, *state);
            script = with_task_row(script.entry(index).row(&run), index, Active, None).entry(index + 1).row(&end);
            script = with_task_row(script, index + 1, *status, None);
        }
        script.entry(1000)
    }

    #[test]
    fn consecutive_failures_pause_the_task() {
        use RunState::{Cancelled, Failed, Succeeded, TimedOut};
        let twice = || created(|spec| spec.pause_on_failure = Some(2));
        accepts(NAME, failing(twice(), &[(Failed, Active), (TimedOut, Paused)]));
        accepts(NAME, failing(twice(), &[(Failed, Active), (Succeeded, Active), (Failed, Active)]));
        accepts(NAME, failing(twice(), &[(Failed, Active), (Cancelled, Active), (Failed, Paused)]));
        refuses(NAME, failing(twice(), &[(Failed, Active), (Failed, Active)]));
        refuses(NAME, failing(twice(), &[(Failed, Paused)]));
        refuses(NAME, failing(twice(), &[(Failed, Active), (Succeeded, Active), (Failed, Paused)]));
        // Resuming the task resets the count of failures.
        let resumed = |then| failing(twice(), &[(Failed, Active), (Failed, Paused), (Failed, then)]);
        accepts(NAME, resumed(Active));
        refuses(NAME, resumed(Paused));
        refuses(NAME, failing(created(|_| {}), &[(Failed, Paused)]));
        let by_client = || twice().invoke(2, Action::Pause { name: "a".into(), if_version: None });
        accepts(NAME, failing(by_client(), &[(Failed, Paused)]));
        refuses(NAME, failing(by_client().refused(2), &[(Failed, Paused)]));
        // With an unknown definition, a failure may pause the task, but a success may not.
        accepts(NAME, failing(Script::new(), &[(Failed, Paused)]));
        refuses(NAME, failing(Script::new(), &[(Succeeded, Paused)]));
    }

    #[test]
    fn status_410_pauses_the_task() {
        let gone = |status| {
            let run = fired(5, 10);
            let end = changed(&ended(&run, 6, RunState::Failed), |row| {
                row.last = Some(AttemptRecord { status: Some(410), ..record(&run, AttemptResult::Failed) });
            });
            let seen = with_task_row(created(|_| {}).entry(3), 3, Active, None).entry(5).row(&run).entry(6).row(&end);
            with_task_row(seen, 6, status, None).entry(7)
        };
        accepts(NAME, gone(Paused));
        refuses(NAME, gone(Active));
    }

    #[test]
    fn finished_task_is_kept_until_it_expires() {
        let day_s = 86_400;
        let finished = |one_shot: bool, on_finish| {
            let define = move |spec: &mut TaskSpec| {
                spec.on_finish = on_finish;
                spec.remaining = (!one_shot).then_some(1);
                if one_shot {
                    spec.schedules = vec![Schedule::At(second(1))];
                }
            };
            let left = |left| (!one_shot).then_some(left);
            let script = with_task_row(created(define).entry(3), 3, Active, left(1)).at(1000).entry(4);
            let decided = TaskRow { decided_until: second(1), ..row(4, Finished, left(0)) };
            let script = script.row(&fired(4, 1)).event(Event::Task(decided)).at(2000).entry(5);
            script.row(&ended(&fired(4, 1), 5, RunState::Succeeded)).converged()
        };
        let gone = |script: Script, at_s: u64| script.at(at_s * 1000).final_task(2, |_| {});
        let there = |script: Script, at_s: u64| script.at(at_s * 1000).final_task(1, |_| {});
        for (one_shot, on_finish) in [(true, OnFinish::Keep), (false, OnFinish::Delete)] {
            let finished = || finished(one_shot, on_finish);
            accepts(NAME, there(finished(), 100));
            refuses(NAME, gone(finished(), 100));
            accepts(NAME, gone(finished(), day_s + 2));
        }
        refuses(NAME, gone(finished(false, OnFinish::Keep), 10 * day_s));
        accepts(NAME, there(finished(false, OnFinish::Keep), 10 * day_s));
    }
}
