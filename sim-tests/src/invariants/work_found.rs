//! In calm, a worker that asks for runs is given what there is: none that he may have waits beside him.
//!
//! Of the queues in which nothing holds a run back. A worker that was not heard of a run comes after others, which takes a
//! moment. One that cannot be doubted is held to less than that moment.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::RunId;

use super::index::Facts;
use super::report::Report;
use super::spans::Span;
use super::tenures::{Tenure, Tenures};
use crate::drive::workshop::{COUNTER, DESK, RACK, SCALES, SLOW};
use crate::history::{Claimed, Event, Moved, Stop, Work};
use crate::verdict::Finding;

/// Until a worker has a run, or knows that it is not to work: entries and answers take a few milliseconds each.
const SOON: u64 = 500_000;
/// The same for a worker that has begun all that it was given, where no fault can have lost an answer. A node that does not
/// call it finds the run by itself within a quarter of a second.
const AT_ONCE: u64 = 100_000;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("work_found");
    let tenures = Tenures::new(facts);
    let first_fault = facts.history.events.iter().find(|timed| matches!(timed.event, Event::FaultBegins { .. }));
    let is_trusted = |worker: &str, asked: Span| {
        let is_earlier = |it: &&Tenure| it.first().it.worker == worker && it.first().t <= asked.from;
        first_fault.is_none_or(|fault| fault.t > asked.to)
            && tenures.all().map(|(_, _, tenure)| tenure).filter(is_earlier).all(Tenure::is_begun)
    };
    // Runs that anybody may have since then, and when each was left for long; who asked, until there was an answer.
    let (mut ready, mut left, mut asking) = (BTreeMap::new(), Vec::new(), BTreeSet::new());
    for timed in &facts.history.events {
        match &timed.event {
            // To the counter, the desk, the rack and the scales no worker comes, and the slow queue has a rate.
            Event::Work(Work::Moved(Moved { run, queue, to: Stop::Queue, .. }))
                if ![COUNTER, DESK, RACK, SCALES, SLOW].contains(&queue.as_str()) =>
            {
                report.looked();
                ready.insert(*run, timed.t);
            }
            Event::Work(Work::Moved(Moved { run, .. })) => {
                left.extend(ready.remove(run).map(|from| (*run, Span { from, to: timed.t })));
            }
            // A worker that is given something late has waited as well. It is told of each run in the answer.
            Event::Work(Work::Waited { worker, asked } | Work::Claimed(Claimed { worker, asked, .. })) => {
                asking.insert((worker.as_str(), Span { from: *asked, to: timed.t }));
            }
            _ => {}
        }
    }
    left.extend(ready.into_iter().map(|(run, from)| (run, Span { from, to: facts.history.end() })));
    left.retain(|(_, span): &(RunId, Span)| span.to - span.from >= AT_ONCE);
    for (run, left) in &left {
        for (worker, asked) in &asking {
            let (from, to) = (left.from.max(asked.from), left.to.min(asked.to));
            let is_paused = tenures.pauses.iter().any(|(paused, pause)| {
                paused == worker && pause.from <= asked.to + SOON && asked.from <= pause.to + facts.bound()
            });
            let is_late = to >= from + SOON || to >= from + AT_ONCE && is_trusted(worker, *asked);
            if is_late && !is_paused && facts.is_calm(from, to) {
                report.violated(to, format!("run {run} was there for {} µs while worker {worker} asked", to - from));
            }
        }
    }
    report.finish_if_any("runs that any worker may have")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{Heard, Stop, Work};
    use crate::plan::Fault;

    const NAME: &str = "work_found";

    /// A run can be had from second 10 on until then; worker `x` asks from second 9 to 12, and gets nothing.
    fn found_at(script: Script, ms: u64) -> Script {
        let script = script.at(10_000).moved(3, 0, Stop::Queue).at(ms).moved(3, 0, Stop::Worker);
        script.at(12_000).work(Work::Waited { worker: "x".into(), asked: 9_000_000 })
    }

    #[test]
    fn no_run_waits_beside_a_worker() {
        accepts(NAME, found_at(Script::new(), 10_099));
        refuses(NAME, found_at(Script::new(), 10_100));
        accepts(NAME, found_at(Script::new().begin(0, Fault::LeaderInMinority), 11_000));
        not_applicable(NAME, Script::new().work(Work::Waited { worker: "x".into(), asked: 0 }));
    }

    #[test]
    fn a_worker_that_was_not_heard_of_a_run_may_come_after_others() {
        let given = |worker| Script::new().at(1000).claimed(worker, 2, 10, 1, 1000);
        accepts(NAME, found_at(given("x"), 10_499));
        refuses(NAME, found_at(given("x"), 10_500));
        refuses(NAME, found_at(given("y"), 10_499));
        refuses(NAME, found_at(given("x").beaten(2, 10, 1000, Heard::Renewed { lasts_ms: 1000 }), 10_499));
    }

    #[test]
    fn what_is_given_late_has_waited_too() {
        let given = |ms, asked_ms| {
            let script = Script::new().at(10_000).moved(3, 0, Stop::Queue).at(ms).moved(3, 0, Stop::Worker);
            script.claimed("x", 3, 20, 1, asked_ms)
        };
        accepts(NAME, given(10_099, 9_000));
        refuses(NAME, given(10_100, 9_000));
        accepts(NAME, given(10_100, 10_001));
    }

    #[test]
    fn a_paused_worker_is_given_nothing() {
        let paused = |worker: &str| {
            let pause = Work::Paused { worker: worker.into(), since: 11_000_000 };
            found_at(Script::new(), 11_000).work(pause)
        };
        accepts(NAME, paused("x"));
        refuses(NAME, paused("y"));
    }
}
