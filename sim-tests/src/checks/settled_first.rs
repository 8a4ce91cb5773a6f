//! Checks that a change to a task never overtakes an occurrence that is due.
//!
//! When a task is updated, paused, resumed or deleted, every occurrence due by that entry's timestamp must have been
//! decided under the old definition, in the same entry at the latest. The checker compares each change with the next
//! occurrence in the task's previous row.
//!
//! A task that pauses itself, after failed runs or a 410, is exempt: it may do so between any two occurrences.

use std::collections::BTreeSet;

use campanile_model::{RunState, TaskId, TaskStatus};

use super::index::Facts;
use super::report::Report;
use super::support::task_timeline::Specs;
use crate::history::Event;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("settled_first");
    let failures: BTreeSet<(TaskId, u64)> = facts
        .runs
        .values()
        .flat_map(|run| &run.rows)
        .filter(|row| matches!(row.value.state, RunState::Failed | RunState::TimedOut))
        .map(|row| (row.value.occurrence.task, row.value.index))
        .collect();
    let skipped: BTreeSet<_> = (facts.history.events.iter())
        .filter_map(|timed| match timed.event {
            Event::Skipped { task, index, first, .. } => Some((task, index, first)),
            _ => None,
        })
        .collect();
    let specs = Specs::gather(facts.history);
    for (id, task) in &facts.tasks {
        for change in task.rows.windows(2) {
            let [before, after] = [change[0].value, change[1].value];
            let is_change = (before.version, before.status) != (after.version, after.status);
            let is_automatic = before.version == after.version
                && (after.status == TaskStatus::Finished || failures.contains(&(*id, after.index)));
            let (Some(next), Some(time)) = (before.next, facts.entry_time(after.index)) else { continue };
            // A paused one-time task keeps its occurrence until it is resumed.
            let candidates = || specs.candidates(*id, before.version, &before.name, change[0].t);
            let is_held = before.status == TaskStatus::Paused && candidates().iter().any(|spec| spec.is_one_shot());
            let is_last_skipped = skipped.contains(&(*id, after.index, next.scheduled_at))
                && facts.spec(*id, before.version).is_none_or(|spec| spec.is_one_shot());
            report.check(
                !is_change || is_automatic || is_held || is_last_skipped || next.due_at > time,
                change[1].t,
                || {
                    format!(
                        "task {id} was changed at {time} before its occurrence {}, due at {}, was decided",
                        next.scheduled_at, next.due_at
                    )
                },
            );
        }
    }
    report.finish_if_any("rows of tasks with an upcoming occurrence")
}

#[cfg(test)]
mod tests {
    use campanile_model::RunState;

    use super::super::testing::*;
    use super::*;

    const NAME: &str = "settled_first";

    /// Builds a task that is due at second 10, and writes another row for it at second `at`.
    fn changed_at(at: u64, version: u32, status: TaskStatus) -> Script {
        let script = Script::new().entry(3).task_row(3, 1, TaskStatus::Active, 0, Some(10));
        script.at(at * 1000).entry(4).task_row(4, version, status, 0, Some(20))
    }

    #[test]
    fn due_occurrence_is_decided_before_a_change() {
        for (version, status) in [(2, TaskStatus::Active), (1, TaskStatus::Paused), (1, TaskStatus::Deleted)] {
            accepts(NAME, changed_at(9, version, status));
            refuses(NAME, changed_at(10, version, status));
        }
        // A fire does not count as a change.
        accepts(NAME, changed_at(10, 1, TaskStatus::Active));
        accepts(NAME, changed_at(10, 1, TaskStatus::Finished));
    }

    #[test]
    fn pause_on_failure_may_happen_at_any_time() {
        let run = ended(&fired(3, 5), 4, RunState::Failed);
        accepts(NAME, changed_at(10, 1, TaskStatus::Paused).row(&run));
    }
}
