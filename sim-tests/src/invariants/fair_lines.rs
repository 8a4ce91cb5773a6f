//! Those who stand in line for a key go by their priority and by how long they have stood there, as soon as there is a place,
//! and no sooner. By the log, entry for entry. Who waits for a rate goes in the same order: see [`super::paced_lines`]. One that
//! has to have a place as well holds none meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Millis, RunId, TaskId, Timestamp};

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, RunStage, StageChange, WorkEvent};
use crate::verdict::Finding;

/// So long a wait is worth one point of priority (docs/guide/flow.md).
const WAIT_PER_PRIORITY_POINT: Millis = Millis::from_secs(5);

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("fair_lines");
    let mut wait_queues: BTreeMap<&str, WaitQueue> = BTreeMap::new();
    for entry in facts.history.events.split_inclusive(|timed| matches!(timed.event, Event::Entry { .. })) {
        // Who leaves a line may let in the next one before the log says that it has left.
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
    report.finish_if_any("runs that stand in line")
}

fn leaving_run(event: &Event) -> Option<RunId> {
    match event {
        Event::Work(WorkEvent::StageChanged(StageChange {
            run, to: RunStage::Inactive | RunStage::RateWait, ..
        })) => Some(*run),
        _ => None,
    }
}

/// Who stands in a line, and who has left it and is under way.
#[derive(Default)]
struct WaitQueue {
    /// Of each task whose runs stand there. Where they differ, each run goes by its own.
    limits: BTreeMap<TaskId, u32>,
    /// The largest limit that this entry has changed after a run had gone by it.
    replaced: Option<u32>,
    /// With their priorities, and since when.
    waiting: BTreeMap<RunId, (i8, Timestamp)>,
    admitted: BTreeSet<RunId>,
    /// Since the last entry: anything, and that somebody went.
    has_changed: bool,
    has_admitted: bool,
}

impl WaitQueue {
    fn on_move(&mut self, t: u64, moved: &StageChange, leaving: &BTreeSet<RunId>, report: &mut Report) {
        let waited = self.waiting.remove(&moved.run);
        self.has_changed = true;
        match moved.to {
            RunStage::Queue | RunStage::Worker => {
                // One that its worker gives back has kept its place.
                let is_new = self.admitted.insert(moved.run);
                // Where there is only a rate, builds before a feature level have given some a time of their own.
                if is_new && (!self.limits.is_empty() || waited.is_some()) {
                    self.has_admitted = true;
                    let first = self.run_ahead_of(moved.run, waited.map(|(_, since)| (moved.priority, since)));
                    let first = first.filter(|first| !leaving.contains(first));
                    report.check(first.is_none(), t, || {
                        format!("run {} went, and it was the turn of run {}", moved.run, first.unwrap_or_default())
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

    /// Somebody who should have gone before this run, which has stood in line like that, or not at all.
    fn run_ahead_of(&self, run: RunId, waited: Option<(i8, Timestamp)>) -> Option<RunId> {
        let Some((priority, since)) = waited else { return self.waiting.keys().next().copied() };
        // Of one priority the oldest goes first. Of several, the first of each are compared.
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

    /// An entry is over.
    fn check_entry(&mut self, t: u64, report: &mut Report) {
        let (has_changed, has_admitted) = (self.has_changed, self.has_admitted);
        (self.has_changed, self.has_admitted) = (false, false);
        let limits = self.limits.values().min().zip(self.limits.values().copied().chain(self.replaced.take()).max());
        let Some((min_limit, max_limit)) = limits.filter(|_| has_changed) else { return };
        let (waiting, admitted) = (self.waiting.len(), self.admitted.len());
        report.check(waiting == 0 || admitted >= *min_limit as usize, t, || {
            format!("{waiting} runs stand in line, where {min_limit} may go and {admitted} have")
        });
        report.check(!has_admitted || admitted <= max_limit as usize, t, || {
            format!("a run went as the {admitted}th at one time, and {max_limit} may")
        });
    }
}

/// Since when a run without a priority would have waited that is as urgent, in milliseconds.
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

    /// One goes at a time. Run 3 is under way, and 4 stands in line.
    fn one_waiting() -> Script {
        with_limit(Script::new(), 1).moved(3, 0, RunStage::Queue).moved(4, 0, RunStage::WaitQueue)
    }

    #[test]
    fn five_seconds_are_worth_a_point() {
        // Run 5 is more urgent and comes then, run 6 is as urgent as the first.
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
        // Without a limit.
        let two_waiting = || {
            Script::new().moved(3, 0, RunStage::Queue).moved(4, 0, RunStage::WaitQueue).moved(5, 0, RunStage::WaitQueue)
        };
        accepts(NAME, two_waiting().moved(4, 0, RunStage::Queue));
        refuses(NAME, two_waiting().moved(5, 0, RunStage::Queue));
        accepts(NAME, two_waiting().moved(5, 9, RunStage::WaitQueue).moved(5, 9, RunStage::Queue));
        accepts(NAME, two_waiting().moved(5, 9, RunStage::Queue));
        refuses(NAME, two_waiting().moved(5, 9, RunStage::WaitQueue).moved(4, 0, RunStage::Queue));
        accepts(NAME, two_waiting().moved(4, 0, RunStage::Queue).moved(6, 0, RunStage::Queue));
        // One that is given up lets in the next.
        accepts(NAME, two_waiting().entry(7).moved(5, 0, RunStage::Queue).moved(4, 0, RunStage::Inactive).entry(8));
        refuses(NAME, two_waiting().entry(7).moved(5, 0, RunStage::Queue).entry(8).moved(4, 0, RunStage::Inactive));
    }

    #[test]
    fn run_waiting_for_a_rate_slot_blocks_no_other() {
        let slowed = || with_limit(Script::new(), 1).moved(3, 0, RunStage::RateWait);
        accepts(NAME, slowed().moved(4, 0, RunStage::Queue).entry(7));
        refuses(NAME, slowed().moved(4, 0, RunStage::WaitQueue).entry(7));
        // It was its turn, and it leaves the place to the next.
        let two = || one_waiting().moved(5, 0, RunStage::WaitQueue).entry(7).moved(3, 0, RunStage::Inactive);
        accepts(NAME, two().moved(5, 0, RunStage::Queue).moved(4, 0, RunStage::RateWait).entry(8));
        refuses(NAME, two().moved(5, 0, RunStage::Queue).entry(8));
    }

    #[test]
    fn changed_limit_applies_to_waiting_runs() {
        refuses(NAME, with_limit(one_waiting(), 2).entry(7));
        accepts(NAME, with_limit(one_waiting(), 2).moved(4, 0, RunStage::Queue).entry(7));
        // The run that went before goes on.
        let two =
            || with_limit(one_waiting(), 2).moved(4, 0, RunStage::Queue).moved(5, 0, RunStage::WaitQueue).entry(7);
        accepts(NAME, with_limit(two(), 1).entry(8));
        refuses(NAME, with_limit(two(), 1).moved(3, 0, RunStage::Inactive).moved(5, 0, RunStage::Queue).entry(8));
    }
}
