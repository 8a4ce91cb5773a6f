//! Checks the wait queues of limit keys: runs are admitted by priority and waiting time, as soon as a permit is free
//! and no sooner.
//!
//! The checker replays each wait queue from the log, entry by entry. Runs that wait for a rate are admitted in the same
//! order; [`super::rate_limit_order`] checks the rate itself. A run that needs both a rate slot and a permit holds no permit
//! while it waits.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Millis, RunId, TaskId, Timestamp};

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, RunStage, StageChange, WorkEvent};
use crate::verdict::Finding;

/// Waiting this long is worth one point of priority.
const WAIT_PER_PRIORITY_POINT: Millis = Millis::from_secs(5);

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("fair_lines");
    let mut wait_queues: BTreeMap<&str, WaitQueue> = BTreeMap::new();
    for entry in facts.history.events.split_inclusive(|timed| matches!(timed.event, Event::Entry { .. })) {
        // Within an entry, the next run may be admitted before the departure of its predecessor is recorded.
        let leaving: BTreeSet<RunId> = entry.iter().filter_map(|timed| leaving_run(&timed.event)).collect();
        for timed in entry {
            match &timed.event {
                Event::Entry { .. } => {
                    wait_queues.values_mut().for_each(|wait_queue| wait_queue.check_entry(timed.t, &mut report))
                }
                Event::Work(WorkEvent::TaskLimit { task, queue, limit }) => {
                    let wait_queue = wait_queues.entry(queue).or_default();
                    let before = wait_queue.limits.insert(*task, *limit);
                    wait_queue.replaced = wait_queue.replaced.max(before.filter(|_| wait_queue.has_admitted));
                    wait_queue.has_changed = true;
                }
                Event::Work(WorkEvent::StageChanged(moved)) => {
                    wait_queues.entry(&moved.queue).or_default().on_move(timed.t, moved, &leaving, &mut report);
                }
                _ => {}
            }
        }
    }
    report.finish_if_any("runs that wait for a limit")
}

fn leaving_run(event: &Event) -> Option<RunId> {
    match event {
        Event::Work(WorkEvent::StageChanged(StageChange {
            run, to: RunStage::Inactive | RunStage::RateWait, ..
        })) => Some(*run),
        _ => None,
    }
}

/// The runs that wait for one limit key, and those that were admitted.
#[derive(Default)]
struct WaitQueue {
    /// The concurrency limit of each task that uses the key. If they differ, each run obeys its own task's.
    limits: BTreeMap<TaskId, u32>,
    /// The largest limit that the current entry replaced after admitting a run.
    replaced: Option<u32>,
    /// The waiting runs, with their priority and the start of their wait.
    waiting: BTreeMap<RunId, (i8, Timestamp)>,
    admitted: BTreeSet<RunId>,
    /// Whether the current entry changed anything, and whether it admitted a run.
    has_changed: bool,
    has_admitted: bool,
}

impl WaitQueue {
    fn on_move(&mut self, t: u64, moved: &StageChange, leaving: &BTreeSet<RunId>, report: &mut Report) {
        let waited = self.waiting.remove(&moved.run);
        self.has_changed = true;
        match moved.to {
            RunStage::Queue | RunStage::Worker => {
                // A run that its worker released still holds its permit.
                let is_new = self.admitted.insert(moved.run);
                // With only a rate limit, older feature levels gave some runs a reserved slot outside the queue.
                if is_new && (!self.limits.is_empty() || waited.is_some()) {
                    self.has_admitted = true;
                    let first = self.run_ahead_of(moved.run, waited.map(|(_, since)| (moved.priority, since)));
                    let first = first.filter(|first| !leaving.contains(first));
                    report.check(first.is_none(), t, || {
                        format!("run {} was admitted ahead of run {}", moved.run, first.unwrap_or_default())
                    });
                }
            }
            RunStage::WaitQueue => {
                self.admitted.remove(&moved.run);
                self.waiting.insert(moved.run, (moved.priority, waited.map_or(moved.at, |(_, since)| since)));
            }
            RunStage::Inactive | RunStage::RateWait => {
                self.admitted.remove(&moved.run);
            }
        }
    }

    /// Returns a waiting run that should be admitted before `run`. `waited` is the priority and wait start of `run`, or
    /// `None` if it did not wait.
    fn run_ahead_of(&self, run: RunId, waited: Option<(i8, Timestamp)>) -> Option<RunId> {
        let Some((priority, since)) = waited else { return self.waiting.keys().next().copied() };
        // Within a priority the oldest run goes first. Across priorities, only the first run of each is compared.
        let mut heads: BTreeMap<i8, (RunId, Timestamp)> = BTreeMap::new();
        for (other, (other_priority, since)) in &self.waiting {
            heads.entry(*other_priority).or_insert((*other, *since));
        }
        let goes_first = |other_priority: i8, other: RunId, other_since: Timestamp| {
            if other_priority == priority {
                other < run
            } else {
                effective_since(other_priority, other_since) < effective_since(priority, since)
            }
        };
        heads
            .into_iter()
            .find(|(other_priority, (other, since))| goes_first(*other_priority, *other, *since))
            .map(|(_, (other, _))| other)
    }

    /// Checks, at the end of an entry, that no permit is idle and that no limit is exceeded.
    fn check_entry(&mut self, t: u64, report: &mut Report) {
        let (has_changed, has_admitted) = (self.has_changed, self.has_admitted);
        (self.has_changed, self.has_admitted) = (false, false);
        let limits = self.limits.values().min().zip(self.limits.values().copied().chain(self.replaced.take()).max());
        let Some((min_limit, max_limit)) = limits.filter(|_| has_changed) else { return };
        let (waiting, admitted) = (self.waiting.len(), self.admitted.len());
        report.check(waiting == 0 || admitted >= *min_limit as usize, t, || {
            format!("{waiting} runs are waiting, but only {admitted} of {min_limit} permits are in use")
        });
        report.check(!has_admitted || admitted <= max_limit as usize, t, || {
            format!("a run was admitted with {admitted} permits in use; the limit is {max_limit}")
        });
    }
}

/// Returns a run's sort key in milliseconds: when a run of priority 0 would have had to start waiting to be equally
/// urgent.
pub fn effective_since(priority: i8, since: Timestamp) -> i64 {
    since.as_millis() - i64::from(priority) * WAIT_PER_PRIORITY_POINT.0.cast_signed()
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{RunStage, WorkEvent};

    const NAME: &str = "fair_lines";

    fn with_limit(script: Script, limit: u32) -> Script {
        script.work(WorkEvent::TaskLimit { task: TASK, queue: "mail".into(), limit })
    }

    /// The limit is one. Run 3 is admitted, and run 4 waits.
    fn one_waiting() -> Script {
        with_limit(Script::new(), 1).moved(3, 0, RunStage::Queue).moved(4, 0, RunStage::WaitQueue)
    }

    #[test]
    fn five_seconds_are_worth_a_point() {
        // Run 5 has a higher priority and arrives at `came_ms`. Run 6 has the priority of run 4.
        let admits = |came_ms, next, priority| {
            let script = one_waiting()
                .moved(6, 0, RunStage::WaitQueue)
                .at(came_ms)
                .moved(5, 1, RunStage::WaitQueue)
                .at(30_000)
                .entry(7);
            script.moved(next, priority, RunStage::Queue).moved(3, 0, RunStage::Inactive).entry(8)
        };
        accepts(NAME, admits(4_999, 5, 1));
        refuses(NAME, admits(4_999, 4, 0));
        refuses(NAME, admits(5_001, 5, 1));
        accepts(NAME, admits(5_001, 4, 0));
        refuses(NAME, admits(5_001, 6, 0));
    }

    #[test]
    fn free_permit_goes_to_a_waiting_run_at_once() {
        accepts(NAME, one_waiting().entry(7));
        refuses(NAME, one_waiting().moved(3, 0, RunStage::Inactive).entry(7));
        refuses(NAME, one_waiting().moved(4, 0, RunStage::Queue).entry(7));
        refuses(NAME, one_waiting().moved(3, 0, RunStage::Inactive).moved(5, 0, RunStage::Queue).entry(7));
        accepts(NAME, one_waiting().moved(3, 0, RunStage::Worker).moved(3, 0, RunStage::Queue).entry(7));
        not_applicable(NAME, Script::new().moved(3, 0, RunStage::Queue).entry(7));
    }

    #[test]
    fn run_may_be_admitted_in_the_entry_that_lowers_the_limit() {
        let one_of_two = || with_limit(Script::new(), 2).moved(3, 0, RunStage::Queue).entry(7);
        accepts(NAME, with_limit(one_of_two().moved(4, 0, RunStage::Queue), 1).entry(8));
        refuses(NAME, with_limit(one_of_two(), 1).entry(8).moved(4, 0, RunStage::Queue).entry(9));
    }

    #[test]
    fn rate_waiters_are_ordered_by_current_priority() {
        // No concurrency limit.
        let two_waiting = || {
            Script::new().moved(3, 0, RunStage::Queue).moved(4, 0, RunStage::WaitQueue).moved(5, 0, RunStage::WaitQueue)
        };
        accepts(NAME, two_waiting().moved(4, 0, RunStage::Queue));
        refuses(NAME, two_waiting().moved(5, 0, RunStage::Queue));
        accepts(NAME, two_waiting().moved(5, 9, RunStage::WaitQueue).moved(5, 9, RunStage::Queue));
        accepts(NAME, two_waiting().moved(5, 9, RunStage::Queue));
        refuses(NAME, two_waiting().moved(5, 9, RunStage::WaitQueue).moved(4, 0, RunStage::Queue));
        accepts(NAME, two_waiting().moved(4, 0, RunStage::Queue).moved(6, 0, RunStage::Queue));
        // An abandoned run lets the next one in.
        accepts(NAME, two_waiting().entry(7).moved(5, 0, RunStage::Queue).moved(4, 0, RunStage::Inactive).entry(8));
        refuses(NAME, two_waiting().entry(7).moved(5, 0, RunStage::Queue).entry(8).moved(4, 0, RunStage::Inactive));
    }

    #[test]
    fn run_waiting_for_a_rate_slot_blocks_no_other() {
        let slowed = || with_limit(Script::new(), 1).moved(3, 0, RunStage::RateWait);
        accepts(NAME, slowed().moved(4, 0, RunStage::Queue).entry(7));
        refuses(NAME, slowed().moved(4, 0, RunStage::WaitQueue).entry(7));
        // Run 4 is next, but waits for its rate slot and leaves the permit to run 5.
        let two = || one_waiting().moved(5, 0, RunStage::WaitQueue).entry(7).moved(3, 0, RunStage::Inactive);
        accepts(NAME, two().moved(5, 0, RunStage::Queue).moved(4, 0, RunStage::RateWait).entry(8));
        refuses(NAME, two().moved(5, 0, RunStage::Queue).entry(8));
    }

    #[test]
    fn changed_limit_applies_to_waiting_runs() {
        refuses(NAME, with_limit(one_waiting(), 2).entry(7));
        accepts(NAME, with_limit(one_waiting(), 2).moved(4, 0, RunStage::Queue).entry(7));
        // Runs that were already admitted continue.
        let two =
            || with_limit(one_waiting(), 2).moved(4, 0, RunStage::Queue).moved(5, 0, RunStage::WaitQueue).entry(7);
        accepts(NAME, with_limit(two(), 1).entry(8));
        refuses(NAME, with_limit(two(), 1).moved(3, 0, RunStage::Inactive).moved(5, 0, RunStage::Queue).entry(8));
    }
}
