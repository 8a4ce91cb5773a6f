//! A log at rest stays at rest. Entries that leave every row as it was are few: housekeeping looks now and then, a client
//! is refused, a timer was stale. A part that proposes in a circle harms nobody and wears every disk.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::Millis;
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use crate::history::{Event, WorkEvent};
use crate::verdict::Finding;

/// Judged is every stretch of so long in which nothing was wrong.
const WINDOW: u64 = 10_000_000;
/// Between two looks of housekeeping, usually.
const GC_INTERVAL: Millis = Millis::from_secs(10);
/// What each look may come to: keys, timers, ledgers, each in a few steps.
const PER_GC_PASS: u64 = 6;
/// Requests that it takes to delete a namespace with all that is in it: some find that it has gone already.
const PER_NAMESPACE_DELETE: u64 = 10;
/// Stale timers and the like.
const SLACK: u64 = 20;
/// In a workshop one request of so many at most says again what was said, or is refused.
const WORKER_NOOP_RATIO: u64 = 20;
/// For so long after a workshop has closed its namespace goes, in many small steps that no row shows.
const TEARDOWN: u64 = 5_000_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("idle_log");
    let (mut wrote, mut closed, mut has_workers) = (BTreeSet::new(), None, false);
    for timed in &facts.history.events {
        match &timed.event {
            Event::Task(row) => drop(wrote.insert(row.index)),
            Event::Run(row) => drop(wrote.insert(row.index)),
            Event::Skipped { index, .. } | Event::NodeRow { index, .. } | Event::UnrecordedRows { index } => {
                wrote.insert(*index);
            }
            Event::Work(WorkEvent::Finished) => closed = Some(timed.t),
            Event::Work(_) => has_workers = true,
            _ => {}
        }
    }
    // By stretch: entries for nothing, requests, each of which may cause one, and entries for something.
    let mut windows: BTreeMap<u64, (u64, u64, u64)> = BTreeMap::new();
    for entry in &facts.entries {
        let window = windows.entry(entry.t / WINDOW).or_default();
        let count = if wrote.contains(&entry.index) { &mut window.2 } else { &mut window.0 };
        *count += 1;
    }
    for timed in facts.history.events.iter().filter(|timed| matches!(timed.event, Event::NamespaceDeleted(_))) {
        windows.entry(timed.t / WINDOW).or_default().1 += PER_NAMESPACE_DELETE;
    }
    for operation in &facts.operations {
        windows.entry(operation.invoked / WINDOW).or_default().1 += 1;
    }
    let every = facts.history.header.time(Bound::GcInterval, GC_INTERVAL).0.max(1) * 1000;
    for (window, (idle, requests, useful)) in windows {
        let (from, to) = (window * WINDOW, (window + 1) * WINDOW);
        if facts.is_calm(from, to) && closed.is_none_or(|t| t >= to || t + TEARDOWN <= from) {
            let refused = if has_workers { useful / WORKER_NOOP_RATIO } else { 0 };
            let budget = (WINDOW / every + 1) * PER_GC_PASS + 2 * requests + SLACK + refused;
            report.check(idle <= budget, to, || format!("{idle} entries changed nothing in ten seconds; {budget} may"));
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
    fn no_op_entries_are_limited() {
        let most = 2 * PER_GC_PASS + SLACK;
        accepts(NAME, entries(Script::new(), most));
        refuses(NAME, entries(Script::new(), most + 1));
        accepts(NAME, entries(Script::new().with_bound(Bound::GcInterval, 5000), most + 1));
        let written = entries(Script::new(), most + 1);
        accepts(NAME, written.task(10, 1, 0));
        not_applicable(NAME, entries(Script::new().begin(0, Fault::LeaderInMinority), most + 1));
        not_applicable(NAME, entries(Script::new(), most + 1).work(WorkEvent::Finished));
    }

    #[test]
    fn workers_raise_the_budget() {
        let busy = || {
            let all = entries(Script::new(), 2 * PER_GC_PASS + SLACK + 1 + WORKER_NOOP_RATIO);
            (0..WORKER_NOOP_RATIO).fold(all, |script, nth| script.task(10 + nth, 1, 0))
        };
        refuses(NAME, busy());
        accepts(NAME, busy().work(WorkEvent::ConcurrencyLimit { queue: "q".into(), concurrency: 1 }));
    }
}
