//! Checks the stream of run events: a subscriber gets each event once, in log order, whichever nodes it asks, or is
//! notified of a gap.
//!
//! The checker replays what the workload's subscriber received. The first event of each new run must come from the
//! entry in the run's id, and the last must match the run's final state. No node may answer while it is behind the
//! subscriber's position.

use std::collections::BTreeMap;

use campanile_model::{RunId, RunState};
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use super::support::lease_intervals::WorkerRuns;
use crate::history::{Event, WorkEvent};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("events_seen");
    let mut last: Option<(u64, u32)> = None;
    let mut states: BTreeMap<RunId, RunState> = BTreeMap::new();
    // Since when the subscriber has had no gap, and the first log index from which it got an event.
    let mut gapless_since = None;
    let mut first = None;
    for timed in &facts.history.events {
        match &timed.event {
            Event::Work(WorkEvent::EventReceived { index, number, run, state }) => {
                let id = (*index, *number);
                report.check(last.is_none_or(|last| last < id), timed.t, || {
                    format!("event {index}-{number} of run {run} comes after {last:?}")
                });
                last = Some(id);
                let before = states.insert(*run, *state);
                let begun = run.place().index();
                let is_new = before.is_none() && begun > *first.get_or_insert(*index);
                report.check(!is_new || begun == *index, timed.t, || {
                    format!("run {run} began in entry {begun}, and is first seen in event {index}-{number}")
                });
                report.check(before.is_none_or(|before| !before.is_finished()), timed.t, || {
                    format!("run {run} had finished, but a later event reports it as {}", state.as_str())
                });
            }
            Event::Work(WorkEvent::Subscribed) => gapless_since = Some(timed.t),
            Event::Work(WorkEvent::EventsMissed) => {
                last = None;
                gapless_since = None;
                first = None;
            }
            Event::Work(WorkEvent::PositionAhead) => {
                report.check(false, timed.t, || "a node answered while it was behind the subscriber's position");
                last = None;
                gapless_since = None;
                first = None;
            }
            _ => {}
        }
    }
    let work_log = WorkerRuns::new(facts);
    // With a small ledger limit, a task may be removed before its last event is read.
    let runs_are_kept = !facts.history.header.bounds.contains_key(Bound::LedgerEntries.name());
    if let (Some(closed), Some(since)) = (work_log.closed.filter(|_| runs_are_kept), gapless_since) {
        // The subscription may have started after a run had ended.
        let since = since.saturating_add(facts.clock_error());
        let ended_earlier = |run: &RunId| work_log.ended.get(run).is_some_and(|at| facts.since_start(*at) < since);
        for (run, state) in work_log.final_states.iter().filter(|(run, _)| !ended_earlier(run)) {
            report.check(states.get(run) == Some(state), closed, || {
                format!("run {run} is {}, but its last event reported {:?}", state.as_str(), states.get(run))
            });
        }
    }
    report.finish_if_any("an event subscriber")
}

#[cfg(test)]
mod tests {
    use campanile_model::RunState::{self, Running, Succeeded};

    use super::super::testing::*;
    use crate::history::WorkEvent;

    const NAME: &str = "events_seen";

    fn seen(index: u64, number: u32, state: RunState) -> WorkEvent {
        WorkEvent::EventReceived { index, number, run: run(3), state }
    }

    fn script_of(events: &[WorkEvent]) -> Script {
        events.iter().cloned().fold(Script::new(), Script::work)
    }

    #[test]
    fn events_come_once_and_in_order() {
        accepts(NAME, script_of(&[seen(5, 0, Running), seen(5, 1, Running), seen(7, 0, Succeeded)]));
        refuses(NAME, script_of(&[seen(5, 0, Running), seen(5, 0, Running)]));
        refuses(NAME, script_of(&[seen(5, 1, Running), seen(5, 0, Running)]));
        refuses(NAME, script_of(&[seen(5, 1, Succeeded), seen(6, 0, Running)]));
        accepts(NAME, script_of(&[seen(5, 1, Running), WorkEvent::EventsMissed, seen(5, 0, Running)]));
        not_applicable(NAME, Script::new());
    }

    #[test]
    fn first_event_of_a_run_is_its_start() {
        let of = |index, begun, state| WorkEvent::EventReceived { index, number: 0, run: run(begun), state };
        accepts(NAME, script_of(&[of(5, 3, Succeeded), of(7, 7, Running), of(9, 7, Succeeded)]));
        refuses(NAME, script_of(&[of(5, 3, Succeeded), of(9, 7, Succeeded)]));
        // The run began before the subscription, or during a gap.
        accepts(NAME, script_of(&[of(5, 3, Succeeded), of(6, 4, Succeeded)]));
        accepts(NAME, script_of(&[of(5, 3, Succeeded), WorkEvent::EventsMissed, of(9, 7, Succeeded)]));
    }

    #[test]
    fn no_node_answers_before_it_has_caught_up() {
        refuses(NAME, script_of(&[seen(5, 0, Running), WorkEvent::PositionAhead]));
    }

    #[test]
    fn last_event_matches_the_final_state() {
        let left = |ended| {
            let ended = Some(second(ended));
            WorkEvent::FinalRun { run: run(3), state: Succeeded, ended }
        };
        let watches = || Script::new().at(5000).work(WorkEvent::Subscribed);
        let end = |events: &[WorkEvent]| {
            let seen = events.iter().cloned().fold(watches(), Script::work);
            seen.work(left(6)).work(WorkEvent::Finished)
        };
        accepts(NAME, end(&[seen(5, 0, Running), seen(7, 0, Succeeded)]));
        refuses(NAME, end(&[seen(5, 0, Running)]));
        refuses(NAME, end(&[]));
        accepts(NAME, end(&[seen(5, 0, Running), WorkEvent::EventsMissed]));
        refuses(NAME, end(&[WorkEvent::EventsMissed, WorkEvent::Subscribed, seen(5, 0, Running)]));
        let other = WorkEvent::EventReceived { index: 5, number: 0, run: run(2), state: Running };
        let seen_of_other = |ended| watches().work(other.clone()).work(left(ended)).work(WorkEvent::Finished);
        accepts(NAME, seen_of_other(4));
        refuses(NAME, seen_of_other(6));
    }
}
