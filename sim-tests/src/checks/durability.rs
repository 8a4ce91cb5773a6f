//! Checks that acknowledged writes, and the results of linearizable reads, are never lost.
//!
//! For each response, the checker finds the task version or run in the log by the time of the response, and in the
//! final state unless a delete or retention may have removed it. A refused or unanswered write requires nothing.

use std::collections::BTreeMap;

use campanile_model::api::Change;
use campanile_model::{FINISHED_KEPT, RunId, RunState, TaskId, TaskStatus};
use campanile_seam::sim::Bound;

use super::index::{Facts, Operation, TaskFacts};
use super::operations::same_response;
use super::report::Report;
use crate::history::{Action, Outcome};
use crate::verdict::Finding;
use crate::workload::unfired::is_unfired;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("durability");
    let deletes = Deletes::new(facts);
    for operation in &facts.operations {
        let Some((t, outcome)) = operation.acknowledged() else { continue };
        match outcome {
            Outcome::Written { task } => {
                let acked = AckedVersion { task: task.id, name: &task.name, version: task.version };
                if task.change == Change::Deleted {
                    check_deleted(facts, t, task.id, &mut report);
                } else {
                    acked.check_present(facts, t, operation, &deletes, &mut report);
                }
                if task.change != Change::Unchanged {
                    check_written(facts, t, operation, task.id, &mut report);
                }
            }
            Outcome::Read { task } => {
                let acked = AckedVersion { task: task.id, name: &task.name, version: task.version };
                acked.check_present(facts, t, operation, &deletes, &mut report);
            }
            Outcome::Triggered { triggered } => {
                check_run_present(facts, t, triggered.run, triggered.occurrence_id.task, &mut report);
            }
            // A missed one-time occurrence is shown as a run, but has only a ledger entry.
            Outcome::Run { run } if is_unfired(run) => {}
            Outcome::Run { run } => {
                check_run_present(facts, t, run.id, run.task_id, &mut report);
                if run.state.is_finished() {
                    check_state_kept(facts, t, run.id, run.state, &mut report);
                }
            }
            // A stale read may show deleted tasks.
            Outcome::Tasks { items, .. } if !operation.is_stale() => {
                for task in items {
                    let acked = AckedVersion { task: task.id, name: &task.name, version: task.version };
                    acked.check_present(facts, t, operation, &deletes, &mut report);
                }
            }
            Outcome::Runs { items, .. } => {
                for run in items.iter().filter(|run| !is_unfired(run)) {
                    check_run_present(facts, t, run.id, run.task_id, &mut report);
                    if run.state.is_finished() {
                        check_state_kept(facts, t, run.id, run.state, &mut report);
                    }
                }
            }
            // Batch items are separate operations.
            Outcome::Batch { .. }
            | Outcome::Tasks { .. }
            | Outcome::Ledger { .. }
            | Outcome::Preview { .. }
            | Outcome::Refused { .. }
            | Outcome::Unknown { .. } => {}
        }
    }
    report.finish_if_any("acknowledged writes")
}

/// A task version that a response reported.
struct AckedVersion<'s> {
    task: TaskId,
    name: &'s str,
    version: u32,
}

impl AckedVersion<'_> {
    fn check_present(&self, facts: &Facts, t: u64, operation: &Operation, deletes: &Deletes, report: &mut Report) {
        let AckedVersion { task: id, version, .. } = *self;
        let task = facts.tasks.get(&id);
        if facts.has_log() {
            // Versions increase along the log, so this finds the earliest row with at least this version.
            let row = task.and_then(|task| task.rows.get(task.rows.partition_point(|row| row.value.version < version)));
            report.check(row.is_some_and(|row| row.t <= t), t, || {
                format!("version {version} of task {id} was acknowledged, but is not in the log")
            });
        }
        if !facts.has_final || deletes.may_have_removed(self, first_invoked(facts, operation)) {
            return;
        }
        match task.and_then(|task| task.final_view) {
            Some(view) => report.check(view.version >= version, t, || {
                format!(
                    "version {version} of task {id} was acknowledged, but the final state has version {}",
                    view.version
                )
            }),
            None => report.check(may_be_gone(facts, task), t, || {
                format!("version {version} of task {id} was acknowledged, but the final state has no such task")
            }),
        }
    }
}

/// Returns the earliest time at which the operation may have taken effect. A put repeated under its idempotency key
/// gets the original response, even if the task was deleted in between.
fn first_invoked(facts: &Facts, operation: &Operation) -> u64 {
    if !matches!(operation.action, Action::Put { idempotency_key: Some(_), .. }) {
        return operation.invoked;
    }
    let may_be_the_first = |other: &&Operation| {
        let answers = other.acknowledged().zip(operation.acknowledged());
        other.action == operation.action
            && other.may_have_happened()
            && answers.is_none_or(|((_, before), (_, again))| same_response(before, again))
    };
    let invoked = facts.operations.iter().filter(may_be_the_first).map(|other| other.invoked);
    invoked.fold(operation.invoked, u64::min)
}

/// Returns whether the task finished long enough ago for garbage collection to have removed it (a day by default).
fn may_be_gone(facts: &Facts, task: Option<&TaskFacts>) -> bool {
    // Incremental removal rewrites the row, so the finish time is that of the first of the trailing `Finished` rows.
    let finished_rows =
        task.map(|task| task.rows.iter().rev().take_while(|row| row.value.status == TaskStatus::Finished));
    let finished = if facts.has_log() { finished_rows.and_then(|rows| rows.last()).map(|row| row.t) } else { Some(0) };
    // The clocks that finished and removed the task may be off in opposite directions.
    let retention = facts.history.header.time(Bound::FinishedKept, FINISHED_KEPT).0 * 1000;
    let min_retention = retention.saturating_sub(2 * facts.clock_error());
    finished.is_some_and(|t| facts.history.end() - t >= min_retention)
}

/// Checks that an entry wrote the task between the request and its acknowledgement. Skips puts with an idempotency key,
/// whose response may be a replay.
fn check_written(facts: &Facts, t: u64, operation: &Operation, id: TaskId, report: &mut Report) {
    if !facts.has_log() || matches!(operation.action, Action::Put { idempotency_key: Some(_), .. }) {
        return;
    }
    let written = facts.tasks.get(&id).is_some_and(|task| {
        let first_later = task.rows.partition_point(|row| row.t < operation.invoked);
        task.rows.get(first_later).is_some_and(|row| row.t <= t)
    });
    report.check(written, t, || {
        format!("a change of task {id} was acknowledged, but no entry wrote the task during the request")
    });
}

fn check_deleted(facts: &Facts, t: u64, id: TaskId, report: &mut Report) {
    let task = facts.tasks.get(&id);
    if facts.has_log() {
        let row = task.and_then(|task| task.rows.iter().find(|row| row.value.status == TaskStatus::Deleted));
        report.check(row.is_some_and(|row| row.t <= t), t, || {
            format!("the delete of task {id} was acknowledged, but is not in the log")
        });
    }
    report.check(task.is_none_or(|task| task.final_view.is_none()), t, || {
        format!("the delete of task {id} was acknowledged, but the final state has the task")
    });
}

fn check_run_present(facts: &Facts, t: u64, id: RunId, task: TaskId, report: &mut Report) {
    let run = facts.runs.get(&id);
    if facts.has_log() {
        report.check(run.and_then(|run| run.rows.first()).is_some_and(|row| row.t <= t), t, || {
            format!("run {id} was acknowledged, but is not in the log")
        });
    }
    // Runs are removed with their task, and when retention compacts their ledger entries.
    let kept = facts.tasks.get(&task).is_some_and(|task| task.final_view.is_some() && !task.is_compacted());
    if facts.has_final && kept {
        report.check(run.is_some_and(|run| run.final_view.is_some()), t, || {
            format!("run {id} was acknowledged, but the final state has no such run")
        });
    }
}

/// Checks that a run keeps the finished state that a response reported.
fn check_state_kept(facts: &Facts, t: u64, id: RunId, reported: RunState, report: &mut Report) {
    let Some(run) = facts.runs.get(&id) else { return };
    let final_state = run.final_view.map(|end| end.value.state).or(run.rows.last().map(|row| row.value.state));
    report.check(final_state.is_none_or(|state| state == reported), t, || {
        let state = final_state.unwrap_or(reported).as_str();
        format!("run {id} was acknowledged as {}, but ends up {state}", reported.as_str())
    });
}

/// The latest time at which a delete may have taken effect, by the task name or id in the request.
struct Deletes<'f>(BTreeMap<&'f str, u64>);

impl<'f> Deletes<'f> {
    fn new(facts: &'f Facts) -> Self {
        let mut deletes = BTreeMap::new();
        for operation in facts.operations.iter().filter(|operation| operation.may_have_happened()) {
            if let Action::Delete { name, .. } = operation.action {
                let until = deletes.entry(name.as_str()).or_insert(0);
                *until = operation.latest_effect().max(*until);
            }
        }
        Self(deletes)
    }

    /// Returns whether a delete may have taken effect after a write that was sent at `invoked`.
    fn may_have_removed(&self, acked: &AckedVersion, invoked: u64) -> bool {
        let by_id = acked.task.to_string();
        [acked.name, &by_id].into_iter().any(|name| self.0.get(name).is_some_and(|until| *until >= invoked))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    const NAME: &str = "durability";

    fn delete() -> Action {
        Action::Delete { name: "a".into(), cancel_runs: false, if_version: None }
    }

    fn written() -> Script {
        Script::new().at(100).invoke(1, put()).entry(3).task(3, 1, 0).at(200).wrote(1, Change::Created, 1)
    }

    #[test]
    fn acknowledged_write_must_be_in_the_log() {
        accepts(NAME, written());
        refuses(NAME, Script::new().entry(3).invoke(1, put()).wrote(1, Change::Created, 1).at(1).task(3, 1, 0));
        refuses(NAME, written().invoke(2, put()).wrote(2, Change::Updated, 2));
        refuses(NAME, written().invoke(2, delete()).wrote(2, Change::Deleted, 1));
        accepts(NAME, written().invoke(2, delete()).task_is(4, 1, TaskStatus::Deleted).wrote(2, Change::Deleted, 1));
        refuses(NAME, written().invoke(2, put()).wrote(2, Change::Unchanged, 2));
        refuses(NAME, written().invoke(2, delete()).task(4, 1, 0).wrote(2, Change::Deleted, 1));
        let pause = || Action::Pause { name: "a".into(), if_version: None };
        refuses(NAME, written().at(300).invoke(2, pause()).wrote(2, Change::Paused, 1));
        accepts(NAME, written().at(300).invoke(2, pause()).wrote(2, Change::Unchanged, 1));
        let paused = || written().at(300).invoke(2, pause()).task_is(4, 1, TaskStatus::Paused);
        accepts(NAME, paused().wrote(2, Change::Paused, 1));
        let lost = Outcome::Unknown { reason: "lost".into() };
        accepts(NAME, written().invoke(2, put()).returned(2, lost));
    }

    #[test]
    fn acknowledged_write_must_be_in_the_final_state() {
        accepts(NAME, written().final_task(1, |_| {}));
        refuses(NAME, written().final_task(2, |_| {}));
        let updated = || written().entry(4).invoke(2, put()).task(4, 2, 0).wrote(2, Change::Updated, 2);
        refuses(NAME, updated().final_task(1, |_| {}));
        accepts(NAME, updated().final_task(1, |task| task.version = 3));
        // An unanswered delete explains the loss; a refused earlier one does not.
        accepts(NAME, written().invoke(2, delete()).final_task(2, |_| {}));
        let before = Script::new().invoke(2, delete()).at(50).refused(2);
        refuses(NAME, before.real().at(100).invoke(1, put()).wrote(1, Change::Created, 1).final_task(2, |_| {}));
    }

    #[test]
    fn repeat_after_a_delete_gets_the_original_response() {
        let keyed = |key: &str| {
            let mut action = put();
            if let Action::Put { idempotency_key, .. } = &mut action {
                *idempotency_key = Some(key.into());
            }
            action
        };
        let repeated = |key: &str, first: fn(Script) -> Script| {
            let script = Script::new().at(100).invoke(1, keyed("k")).entry(3).task(3, 1, 0).at(200);
            let deleted = first(script).at(300).invoke(2, delete()).entry(4).task_is(4, 1, TaskStatus::Deleted);
            let again = deleted.at(400).wrote(2, Change::Deleted, 1).at(500).invoke(3, keyed(key));
            again.at(600).wrote(3, Change::Created, 1).final_task(2, |_| {})
        };
        accepts(NAME, repeated("k", |script| script.wrote(1, Change::Created, 1)));
        accepts(NAME, repeated("k", |script| script.returned(1, Outcome::Unknown { reason: "lost".into() })));
        refuses(NAME, repeated("k", |script| script.refused(1)));
        refuses(NAME, repeated("another", |script| script.wrote(1, Change::Created, 1)));
    }

    #[test]
    fn deleted_task_must_not_be_in_the_final_state() {
        let deleted = || Script::new().real().invoke(2, delete()).wrote(2, Change::Deleted, 1);
        refuses(NAME, deleted().final_task(1, |_| {}));
        accepts(NAME, deleted().final_task(2, |_| {}));
    }

    #[test]
    fn finished_task_may_be_removed_after_a_day() {
        let finished = |after| written().task_is(4, 1, TaskStatus::Finished).at(after).final_task(2, |_| {});
        refuses(NAME, finished(3_600_000));
        accepts(NAME, finished(90_000_000));
    }

    #[test]
    fn acknowledged_run_must_exist() {
        let run = triggered(5);
        let script = || Script::new().real().invoke(1, Action::Trigger { name: "a".into(), idempotency_key: None });
        accepts(NAME, script().triggered(1, &run).final_task(1, |_| {}).final_run(&run));
        refuses(NAME, script().triggered(1, &run).final_task(1, |_| {}));
        permits(NAME, script().triggered(1, &run).final_task(1, |_| {}).compacted_ledger(1));
        refuses(NAME, script().entry(5).triggered(1, &run));
    }

    #[test]
    fn a_cancelled_run_stays_cancelled() {
        let run = fired(5, 10);
        let cancelled = ended(&run, 6, RunState::Cancelled);
        let script = || Script::new().real().invoke(1, Action::CancelRun { run: run.run }).read_run(1, &cancelled);
        accepts(NAME, script().final_run(&cancelled));
        refuses(NAME, script().final_run(&ended(&run, 6, RunState::Succeeded)));
    }
}
