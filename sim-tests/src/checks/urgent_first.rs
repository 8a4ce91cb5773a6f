//! Checks that workers get the most urgent run in a queue first, where urgency combines priority and waiting time.
//!
//! The checker replays each queue entry by entry. Within one priority, tasks take turns (see [`super::queue_fairness`]). So
//! a run may overtake a more urgent run if that run's priority also has a less urgent one, whose turn it may have been.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::RunId;

use super::concurrency_order::effective_since;
use super::index::Facts;
use super::report::Report;
use crate::history::{Event, RunStage, StageChange, WorkEvent};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("urgent_first");
    let mut queues: BTreeMap<&str, Queue> = BTreeMap::new();
    for timed in &facts.history.events {
        match &timed.event {
            Event::Entry { .. } => queues.values_mut().for_each(|queue| queue.finish_entry(timed.t, &mut report)),
            Event::Work(WorkEvent::StageChanged(moved)) => queues.entry(&moved.queue).or_default().on_move(moved),
            _ => {}
        }
    }
    report.finish_if_any("runs that wait in a queue")
}

/// A run's priority, and the time since which a run of priority 0 would have had to wait to be equally urgent.
type Urgency = (i8, i64);

#[derive(Default)]
struct Queue {
    waiting: BTreeMap<RunId, Urgency>,
    /// The runs that entered the queue in the current entry. `departed` has the urgencies of all that moved, and
    /// `claimed` the runs that went to a worker.
    entered: BTreeSet<RunId>,
    departed: Vec<Urgency>,
    claimed: Vec<(RunId, Urgency)>,
}

impl Queue {
    fn on_move(&mut self, moved: &StageChange) {
        let now = (moved.priority, effective_since(moved.priority, moved.at));
        let before = self.waiting.remove(&moved.run);
        self.departed.push(before.unwrap_or(now));
        // If the same entry changed the run's priority, the change may have come before or after the claim.
        if let Some(before) = before.filter(|before| moved.to == RunStage::Worker && before.0 == moved.priority) {
            self.claimed.push((moved.run, before));
        }
        if let (RunStage::Queue, Some(since)) = (moved.to, moved.since) {
            self.waiting.insert(moved.run, (moved.priority, effective_since(moved.priority, since)));
            self.entered.insert(moved.run);
        }
    }

    /// Checks the claims of the entry that has just ended.
    fn finish_entry(&mut self, t: u64, report: &mut Report) {
        let (entered, departed) = (std::mem::take(&mut self.entered), std::mem::take(&mut self.departed));
        let claimed = std::mem::take(&mut self.claimed);
        if claimed.is_empty() {
            return;
        }
        // The least urgent run of each priority.
        let mut least_urgent: BTreeMap<i8, i64> = BTreeMap::new();
        for (priority, since) in self.waiting.values().chain(&departed) {
            let least_urgent = least_urgent.entry(*priority).or_insert(*since);
            *least_urgent = (*least_urgent).max(*since);
        }
        for (run, (priority, since)) in claimed {
            let is_passed_over = |(other, (other_priority, _)): &(&RunId, &Urgency)| {
                *other_priority != priority && !entered.contains(*other) && least_urgent[other_priority] < since
            };
            let first = self.waiting.iter().find(is_passed_over).map(|(other, _)| *other);
            report.check(first.is_none(), t, || {
                format!("run {run} went to a worker before run {}, which is more urgent", first.unwrap_or_default())
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::RunStage;

    const NAME: &str = "urgent_first";

    /// Queues run 3 at time 0, and run 4 with this priority at `came_ms`.
    fn queue(priority: i8, came_ms: u64) -> Script {
        Script::new().moved(3, 0, RunStage::Queue).entry(7).at(came_ms).moved(4, priority, RunStage::Queue).entry(8)
    }

    #[test]
    fn five_seconds_of_waiting_equal_one_priority_point() {
        let claimed = |came_ms, run, priority| queue(1, came_ms).moved(run, priority, RunStage::Worker).entry(9);
        accepts(NAME, claimed(4_999, 4, 1));
        refuses(NAME, claimed(4_999, 3, 0));
        accepts(NAME, claimed(5_001, 3, 0));
        refuses(NAME, claimed(5_001, 4, 1));
        not_applicable(NAME, queue(1, 0));
    }

    #[test]
    fn runs_of_one_priority_may_be_claimed_in_any_order() {
        accepts(NAME, queue(0, 1000).moved(4, 0, RunStage::Worker).entry(9));
        // It may have been the turn of run 5, which is the least urgent of all.
        let third = || queue(1, 1000).at(8000).moved(5, 1, RunStage::Queue).entry(9);
        accepts(NAME, third().moved(3, 0, RunStage::Worker).entry(10));
        refuses(NAME, third().moved(5, 1, RunStage::Inactive).entry(10).moved(3, 0, RunStage::Worker).entry(11));
    }

    #[test]
    fn moves_within_one_entry_are_unordered() {
        let first = || Script::new().moved(3, 0, RunStage::Queue).entry(7);
        accepts(NAME, first().moved(4, 9, RunStage::Queue).moved(3, 0, RunStage::Worker).entry(8));
        refuses(NAME, first().moved(4, 9, RunStage::Queue).entry(8).moved(3, 0, RunStage::Worker).entry(9));
        accepts(NAME, queue(9, 1000).moved(3, 0, RunStage::Worker).moved(4, 9, RunStage::Worker).entry(9));
    }
}
