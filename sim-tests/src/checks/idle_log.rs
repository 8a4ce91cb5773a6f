//! Takes one look at the end of the final phase, and checks that few log entries change nothing. A component that
//! proposes in a loop breaks no other promise, but wears out every disk.

use std::collections::BTreeSet;

use super::index::Facts;
use super::report::Report;
use crate::history::Event;
use crate::verdict::Finding;

/// The length of the look, in microseconds.
const WINDOW: u64 = 5_000_000;
/// Garbage collection at its shortest interval writes about half as many. A loop writes ten times as many.
const MAX_IDLE_ENTRIES: usize = 120;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("idle_log");
    let end = facts.history.end();
    if facts.final_phase.is_some_and(|begun| begun + 2 * WINDOW <= end) {
        let wrote = facts.history.events.iter().filter_map(|timed| match &timed.event {
            Event::Task(row) => Some(row.index),
            Event::Run(row) => Some(row.index),
            Event::Skipped { index, .. } | Event::NodeRow { index, .. } | Event::UnrecordedRows { index } => {
                Some(*index)
            }
            _ => None,
        });
        let wrote: BTreeSet<u64> = wrote.collect();
        let idle = facts.entries.iter().filter(|entry| entry.t + WINDOW > end && !wrote.contains(&entry.index)).count();
        report.check(idle <= MAX_IDLE_ENTRIES, end, || {
            format!("{idle} entries changed nothing in the last five seconds")
        });
    }
    report.finish_if_any("a final phase")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    #[test]
    fn a_loop_of_idle_entries_is_found() {
        let entries = |count: u64, each: fn(Script, u64) -> Script| {
            (1..=count).fold(Script::new().event(Event::FinalPhase).at(10_000), each)
        };
        accepts("idle_log", entries(120, Script::entry));
        refuses("idle_log", entries(121, Script::entry));
        accepts("idle_log", entries(500, |script, index| script.entry(index).task(index, 1, 0)));
    }
}
