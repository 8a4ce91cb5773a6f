//! A log at rest stays at rest. Entries that leave every row as it was are few: housekeeping looks now and then, a client
//! is refused, a timer was stale. A part that proposes in a circle harms nobody and wears every disk.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::Millis;
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, Work};
use crate::verdict::Finding;

/// Judged is every stretch of so long in which nothing was wrong.
const STRETCH: u64 = 10_000_000;
/// Between two looks of housekeeping, usually.
const EVERY: Millis = Millis::from_secs(10);
/// What each look may come to: keys, timers, ledgers, each in a few steps.
const OF_A_LOOK: u64 = 6;
/// Requests that it takes to delete a namespace with all that is in it: some find that it has gone already.
const OF_A_NAMESPACE: u64 = 10;
/// Stale timers and the like.
const OTHERS: u64 = 20;
/// In a workshop one request of so many at most says again what was said, or is refused.
const REFUSED: u64 = 20;
/// For so long after a workshop has closed its namespace goes, in many small steps that no row shows.
const GOES: u64 = 5_000_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("idle_log");
    let (mut wrote, mut closed, mut has_workshop) = (BTreeSet::new(), None, false);
    for timed in &facts.history.events {
        match &timed.event {
            Event::Task(row) => drop(wrote.insert(row.index)),
            Event::Run(row) => drop(wrote.insert(row.index)),
            Event::Lapse { index, .. } | Event::NodeRow { index, .. } | Event::Neighbour { index } => {
                wrote.insert(*index);
            }
            Event::Work(Work::Closed) => closed = Some(timed.t),
            Event::Work(_) => has_workshop = true,
            _ => {}
        }
    }
    // By stretch: entries for nothing, requests, each of which may cause one, and entries for something.
    let mut stretches: BTreeMap<u64, (u64, u64, u64)> = BTreeMap::new();
    for entry in &facts.entries {
        let stretch = stretches.entry(entry.t / STRETCH).or_default();
        let count = if wrote.contains(&entry.index) { &mut stretch.2 } else { &mut stretch.0 };
        *count += 1;
    }
    for timed in facts.history.events.iter().filter(|timed| matches!(timed.event, Event::Emptied(_))) {
        stretches.entry(timed.t / STRETCH).or_default().1 += OF_A_NAMESPACE;
    }
    for operation in &facts.operations {
        stretches.entry(operation.invoked / STRETCH).or_default().1 += 1;
    }
    let every = facts.history.header.time(Bound::HousekeepingEvery, EVERY).0.max(1) * 1000;
    for (stretch, (idle, asked, others)) in stretches {
        let (from, to) = (stretch * STRETCH, (stretch + 1) * STRETCH);
        if facts.is_calm(from, to) && closed.is_none_or(|t| t >= to || t + GOES <= from) {
            let refused = if has_workshop { others / REFUSED } else { 0 };
            let most = (STRETCH / every + 1) * OF_A_LOOK + 2 * asked + OTHERS + refused;
            report.hold(idle <= most, to, || format!("{idle} entries changed nothing in ten seconds; {most} may"));
        }
    }
    report.finish_if_any("ten seconds in which nothing was wrong")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::plan::Fault;

    const NAME: &str = "idle_log";

    fn entries(script: Script, count: u64) -> Script {
        (0..count).fold(script.at(30_000), |script, nth| script.entry(10 + nth))
    }

    #[test]
    fn entries_for_nothing_are_few() {
        let most = 2 * OF_A_LOOK + OTHERS;
        accepts(NAME, entries(Script::new(), most));
        refuses(NAME, entries(Script::new(), most + 1));
        accepts(NAME, entries(Script::new().small(Bound::HousekeepingEvery, 5000), most + 1));
        let written = entries(Script::new(), most + 1);
        accepts(NAME, written.task(10, 1, 0));
        not_applicable(NAME, entries(Script::new().begin(0, Fault::LeaderInMinority), most + 1));
        not_applicable(NAME, entries(Script::new(), most + 1).work(Work::Closed));
    }

    #[test]
    fn only_workers_may_say_things_twice() {
        let busy = || {
            let all = entries(Script::new(), 2 * OF_A_LOOK + OTHERS + 1 + REFUSED);
            (0..REFUSED).fold(all, |script, nth| script.task(10 + nth, 1, 0))
        };
        refuses(NAME, busy());
        accepts(NAME, busy().work(Work::Limited { queue: "q".into(), concurrency: 1 }));
    }
}
