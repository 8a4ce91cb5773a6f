//! When to trim the ledgers of quiet tasks, which no new entry reports.
//!
//! A new leader reads all tasks once, slowly. After that it looks at a task only when its last trim has said that more
//! would be due. It remembers the soonest of those times, and reads all tasks again when the others come.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Millis, TaskId, Timestamp};

const MAX_SCHEDULED: usize = 10_000;
/// The least time between two readings of all tasks.
const SWEEP_INTERVAL: Millis = Millis::from_hours(1);

pub(super) struct TrimSchedule {
    due: BTreeSet<(Timestamp, TaskId)>,
    times: BTreeMap<TaskId, Timestamp>,
    /// The task after which the current reading continues.
    pub sweep: Option<TaskId>,
    next_sweep: Option<Timestamp>,
}

impl Default for TrimSchedule {
    fn default() -> Self {
        Self { due: BTreeSet::new(), times: BTreeMap::new(), sweep: Some(TaskId::default()), next_sweep: None }
    }
}

impl TrimSchedule {
    /// Sets when a task is trimmed next, if ever.
    pub fn set(&mut self, task: TaskId, at: Option<Timestamp>, now: Timestamp) {
        if let Some(before) = self.times.remove(&task) {
            self.due.remove(&(before, task));
        }
        self.times.extend(at.map(|at| (task, at)));
        self.due.extend(at.map(|at| (at, task)));
        if self.due.len() > MAX_SCHEDULED
            && let Some((at, task)) = self.due.pop_last()
        {
            self.times.remove(&task);
            self.sweep_by(at, now);
        }
    }

    /// Has all tasks read again, because one that is due at `at` was forgotten.
    pub fn sweep_by(&mut self, at: Timestamp, now: Timestamp) {
        let at = at.max(now.saturating_add(SWEEP_INTERVAL));
        self.next_sweep = Some(self.next_sweep.map_or(at, |planned| planned.min(at)));
    }

    /// Returns at most `max` of the tasks that are due. Each stays due until it is set again.
    pub fn due(&mut self, now: Timestamp, max: usize) -> Vec<TaskId> {
        if self.sweep.is_none() && self.next_sweep.take_if(|at| *at <= now).is_some() {
            self.sweep = Some(TaskId::default());
        }
        self.due.iter().take_while(|(at, _)| *at <= now).take(max).map(|(_, task)| *task).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_that_does_not_fit_is_found_by_a_sweep_when_it_is_due() {
        let minute = |count: u64| Timestamp::from_millis(0).saturating_add(Millis::from_mins(count));
        let mut schedule = TrimSchedule { sweep: None, ..TrimSchedule::default() };
        let last = MAX_SCHEDULED as u64 + 1;
        (1..=last).rev().for_each(|task| schedule.set(TaskId(task), Some(minute(task)), minute(0)));
        schedule.set(TaskId(1), None, minute(0));
        assert_eq!(schedule.due(minute(3), 9), [TaskId(2), TaskId(3)]);
        assert_eq!((schedule.due(minute(last - 1), 1).len(), schedule.sweep), (1, None));
        assert_eq!((schedule.due(minute(last), 1).len(), schedule.sweep), (1, Some(TaskId::default())));
    }
}
