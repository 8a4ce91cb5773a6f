//! Those who stand in line for a key go by their priority and by how long they have stood there, as soon as there is a place,
//! and no sooner. By the log, entry for entry. Who waits for a rate goes in the same order: see [`super::paced_lines`]. One that
//! has to have a place as well holds none meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{Millis, RunId, TaskId, Timestamp};

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, Moved, Stop, Work};
use crate::verdict::Finding;

/// So long a wait is worth one point of priority (docs/guide/flow.md).
const POINT: Millis = Millis::from_secs(5);

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("fair_lines");
    let mut lines: BTreeMap<&str, Line> = BTreeMap::new();
    for entry in facts.history.events.split_inclusive(|timed| matches!(timed.event, Event::Entry { .. })) {
        // Who leaves a line may let in the next one before the log says that it has left.
        let leaving: BTreeSet<RunId> = entry.iter().filter_map(|timed| who_leaves(&timed.event)).collect();
        for timed in entry {
            match &timed.event {
                Event::Entry { .. } => lines.values_mut().for_each(|line| line.judge(timed.t, &mut report)),
                Event::Work(Work::Width { task, queue, limit }) => {
                    let line = lines.entry(queue).or_default();
                    let before = line.limits.insert(*task, *limit);
                    line.replaced = line.replaced.max(before.filter(|_| line.has_let_in));
                    line.has_changed = true;
                }
                Event::Work(Work::Moved(moved)) => {
                    lines.entry(&moved.queue).or_default().take(timed.t, moved, &leaving, &mut report);
                }
                _ => {}
            }
        }
    }
    report.finish_if_any("runs that stand in line")
}

fn who_leaves(event: &Event) -> Option<RunId> {
    match event {
        Event::Work(Work::Moved(Moved { run, to: Stop::Away | Stop::Slowed, .. })) => Some(*run),
        _ => None,
    }
}

/// Who stands in a line, and who has left it and is under way.
#[derive(Default)]
struct Line {
    /// Of each task whose runs stand there. Where they differ, each run goes by its own.
    limits: BTreeMap<TaskId, u32>,
    /// The largest limit that this entry has changed after a run had gone by it.
    replaced: Option<u32>,
    /// With their priorities, and since when.
    waiting: BTreeMap<RunId, (i8, Timestamp)>,
    under_way: BTreeSet<RunId>,
    /// Since the last entry: anything, and that somebody went.
    has_changed: bool,
    has_let_in: bool,
}

impl Line {
    fn take(&mut self, t: u64, moved: &Moved, leaving: &BTreeSet<RunId>, report: &mut Report) {
        let stood = self.waiting.remove(&moved.run);
        self.has_changed = true;
        match moved.to {
            Stop::Queue | Stop::Worker => {
                // One that its worker gives back has kept its place.
                let goes = self.under_way.insert(moved.run);
                // Where there is only a rate, builds before a feature level have given some a time of their own.
                if goes && (!self.limits.is_empty() || stood.is_some()) {
                    self.has_let_in = true;
                    let first = self.in_front_of(moved.run, stood.map(|(_, since)| (moved.priority, since)));
                    let first = first.filter(|first| !leaving.contains(first));
                    report.hold(first.is_none(), t, || {
                        format!("run {} went, and it was the turn of run {}", moved.run, first.unwrap_or_default())
                    });
                }
            }
            Stop::Line => {
                self.under_way.remove(&moved.run);
                self.waiting.insert(moved.run, (moved.priority, stood.map_or(moved.at, |(_, since)| since)));
            }
            Stop::Away | Stop::Slowed => {
                self.under_way.remove(&moved.run);
            }
        }
    }

    /// Somebody who should have gone before this run, which has stood in line like that, or not at all.
    fn in_front_of(&self, run: RunId, stood: Option<(i8, Timestamp)>) -> Option<RunId> {
        let Some((priority, since)) = stood else { return self.waiting.keys().next().copied() };
        // Of one priority the oldest goes first. Of several, the first of each are compared.
        let mut firsts: BTreeMap<i8, (RunId, Timestamp)> = BTreeMap::new();
        for (other, (of, since)) in &self.waiting {
            firsts.entry(*of).or_insert((*other, *since));
        }
        let goes_first = |of: i8, other: RunId, other_since: Timestamp| {
            if of == priority { other < run } else { as_if_since(of, other_since) < as_if_since(priority, since) }
        };
        firsts.into_iter().find(|(of, (other, since))| goes_first(*of, *other, *since)).map(|(_, (other, _))| other)
    }

    /// An entry is over.
    fn judge(&mut self, t: u64, report: &mut Report) {
        let (has_changed, has_let_in) = (self.has_changed, self.has_let_in);
        (self.has_changed, self.has_let_in) = (false, false);
        let limits = self.limits.values().min().zip(self.limits.values().copied().chain(self.replaced.take()).max());
        let Some((least, most)) = limits.filter(|_| has_changed) else { return };
        let (waiting, under_way) = (self.waiting.len(), self.under_way.len());
        report.hold(waiting == 0 || under_way >= *least as usize, t, || {
            format!("{waiting} runs stand in line, where {least} may go and {under_way} have")
        });
        report.hold(!has_let_in || under_way <= most as usize, t, || {
            format!("a run went as the {under_way}th at one time, and {most} may")
        });
    }
}

/// Since when a run without a priority would have waited that is as urgent, in milliseconds.
pub fn as_if_since(priority: i8, since: Timestamp) -> i64 {
    since.as_millis() - i64::from(priority) * POINT.0.cast_signed()
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{Stop, Work};

    const NAME: &str = "fair_lines";

    fn wide(script: Script, limit: u32) -> Script {
        script.work(Work::Width { task: TASK, queue: "mail".into(), limit })
    }

    /// One goes at a time. Run 3 is under way, and 4 stands in line.
    fn line() -> Script {
        wide(Script::new(), 1).moved(3, 0, Stop::Queue).moved(4, 0, Stop::Line)
    }

    #[test]
    fn five_seconds_are_worth_a_point() {
        // Run 5 is more urgent and comes then, run 6 is as urgent as the first.
        let goes = |came_ms, next, priority| {
            let script = line().moved(6, 0, Stop::Line).at(came_ms).moved(5, 1, Stop::Line).at(30_000).entry(7);
            script.moved(next, priority, Stop::Queue).moved(3, 0, Stop::Away).entry(8)
        };
        accepts(NAME, goes(4_999, 5, 1));
        refuses(NAME, goes(4_999, 4, 0));
        refuses(NAME, goes(5_001, 5, 1));
        accepts(NAME, goes(5_001, 4, 0));
        refuses(NAME, goes(5_001, 6, 0));
    }

    #[test]
    fn a_place_is_taken_at_once_and_by_who_stands_in_line() {
        accepts(NAME, line().entry(7));
        refuses(NAME, line().moved(3, 0, Stop::Away).entry(7));
        refuses(NAME, line().moved(4, 0, Stop::Queue).entry(7));
        refuses(NAME, line().moved(3, 0, Stop::Away).moved(5, 0, Stop::Queue).entry(7));
        accepts(NAME, line().moved(3, 0, Stop::Worker).moved(3, 0, Stop::Queue).entry(7));
        not_applicable(NAME, Script::new().moved(3, 0, Stop::Queue).entry(7));
    }

    #[test]
    fn a_limit_that_is_lowered_may_have_let_one_in_earlier_in_its_entry() {
        let one_of_two = || wide(Script::new(), 2).moved(3, 0, Stop::Queue).entry(7);
        accepts(NAME, wide(one_of_two().moved(4, 0, Stop::Queue), 1).entry(8));
        refuses(NAME, wide(one_of_two(), 1).entry(8).moved(4, 0, Stop::Queue).entry(9));
    }

    #[test]
    fn who_waits_for_a_rate_goes_by_the_priority_that_he_has_then() {
        // Without a limit.
        let line = || Script::new().moved(3, 0, Stop::Queue).moved(4, 0, Stop::Line).moved(5, 0, Stop::Line);
        accepts(NAME, line().moved(4, 0, Stop::Queue));
        refuses(NAME, line().moved(5, 0, Stop::Queue));
        accepts(NAME, line().moved(5, 9, Stop::Line).moved(5, 9, Stop::Queue));
        accepts(NAME, line().moved(5, 9, Stop::Queue));
        refuses(NAME, line().moved(5, 9, Stop::Line).moved(4, 0, Stop::Queue));
        accepts(NAME, line().moved(4, 0, Stop::Queue).moved(6, 0, Stop::Queue));
        // One that is given up lets in the next.
        accepts(NAME, line().entry(7).moved(5, 0, Stop::Queue).moved(4, 0, Stop::Away).entry(8));
        refuses(NAME, line().entry(7).moved(5, 0, Stop::Queue).entry(8).moved(4, 0, Stop::Away));
    }

    #[test]
    fn nobody_waits_for_one_whose_time_has_yet_to_come() {
        let slowed = || wide(Script::new(), 1).moved(3, 0, Stop::Slowed);
        accepts(NAME, slowed().moved(4, 0, Stop::Queue).entry(7));
        refuses(NAME, slowed().moved(4, 0, Stop::Line).entry(7));
        // It was its turn, and it leaves the place to the next.
        let two = || line().moved(5, 0, Stop::Line).entry(7).moved(3, 0, Stop::Away);
        accepts(NAME, two().moved(5, 0, Stop::Queue).moved(4, 0, Stop::Slowed).entry(8));
        refuses(NAME, two().moved(5, 0, Stop::Queue).entry(8));
    }

    #[test]
    fn a_changed_limit_holds_for_those_who_wait() {
        refuses(NAME, wide(line(), 2).entry(7));
        accepts(NAME, wide(line(), 2).moved(4, 0, Stop::Queue).entry(7));
        // The run that went before goes on.
        let two = || wide(line(), 2).moved(4, 0, Stop::Queue).moved(5, 0, Stop::Line).entry(7);
        accepts(NAME, wide(two(), 1).entry(8));
        refuses(NAME, wide(two(), 1).moved(3, 0, Stop::Away).moved(5, 0, Stop::Queue).entry(8));
    }
}
