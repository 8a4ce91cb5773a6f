//! Postconditions of calendars and backfills: the leader learns of the work that they cause, and a step of a backfill
//! stays within its bound. The `calendars` and `backfills` checkers examine what fires.

use campanile_model::{BACKFILL_STEP, Command, LogPosition, Reply, TaskName};
use campanile_seam::knob;
use campanile_seam::sim::Hint;

use super::{Step, Tracker, Writes};

pub(super) fn check(step: &Step) {
    let is_announced = || step.written.effects.contains(&Hint::BackgroundWork);
    match (step.command, step.reply) {
        (Command::PutCalendar { .. }, Reply::Lines { done: 2.. }) => {
            step.require_all([("the leader is told to re-arm the calendar's tasks", is_announced())]);
        }
        (Command::StartBackfill(start), _) => {
            step.require_all([(
                "the leader is told to advance the backfill",
                start.times.is_empty() || is_announced(),
            )]);
        }
        (Command::AdvanceBackfill { .. }, _) => {
            let runs = step.new_runs().count();
            step.require_all([
                ("the reply counts the runs that were started", step.reply_counts(runs)),
                ("a step starts a limited number of runs", runs <= knob!(BackfillStep, BACKFILL_STEP)),
            ]);
        }
        _ => {}
    }
}

impl Tracker {
    /// Tracks changes of calendars and the progress of backfills, whose rows the simulator does not receive.
    pub(super) fn track_background_work(&mut self, index: u64, command: &Command, reply: &Reply, written: &Writes) {
        match (command, reply) {
            (Command::PutCalendar { namespace, .. }, Reply::Lines { done: 1.. })
            | (Command::DeleteCalendar { namespace, .. }, Reply::Done) => {
                self.calendar_changes.insert(namespace.clone(), index);
            }
            (Command::StartBackfill(start), Reply::Lines { done: id }) => {
                self.backfills.extend(written.tasks.iter().map(|task| (task.id, (*id, start.times.len()))));
            }
            (Command::AdvanceBackfill { task }, Reply::Lines { done }) => {
                self.backfills.entry(*task).and_modify(|(_, left)| *left = left.saturating_sub(*done as usize));
            }
            (Command::CancelBackfill { task, id }, Reply::Done) => {
                let task = self.find_task(task).map(|task| task.id);
                self.backfills.retain(|other, (running, _)| (Some(*other), *running) != (task, *id));
            }
            _ => {}
        }
    }

    pub(super) fn is_backfill_running(&self, task: &TaskName, id: u32) -> bool {
        let backfill = self.find_task(task).and_then(|task| self.backfills.get(&task.id));
        backfill.is_some_and(|(running, left)| *running == id && *left > 0)
    }

    /// Returns whether a proposal was computed from the namespace's current calendars, or from none.
    pub(super) fn has_calendars(&self, namespace: &str, revision: LogPosition) -> bool {
        revision == LogPosition::default() || self.calendar_changes.get(namespace) == Some(&revision.index())
    }
}
