//! Checks that a run that should have a successor gets exactly one, and that no other run gets any.
//!
//! The checker counts successors in the workload's final listing of runs. Each successor must also receive its parent's
//! id and final state.

use std::collections::BTreeMap;

use campanile_model::RunId;
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use super::support::lease_intervals::WorkerRuns;
use crate::history::{Event, WorkEvent};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("followed_once");
    let work_log = WorkerRuns::new(facts);
    for timed in &facts.history.events {
        let Event::Work(WorkEvent::SuccessorClaimed { run, outcome }) = &timed.event else { continue };
        let Some(parent) = work_log.predecessors.get(run) else { continue };
        // The parent's state is unknown if it was removed, or was read before it finished.
        let ended = work_log.final_states.get(parent).filter(|state| state.is_finished());
        let is_correct = outcome.is_some_and(|(of, state)| of == *parent && ended.is_none_or(|ended| *ended == state));
        report.check(is_correct, timed.t, || {
            format!(
                "run {run} is the successor of run {parent}, which is {ended:?}, but received the outcome \
                 {outcome:?}"
            )
        });
    }
    let Some(closed) = work_log.closed else { return report.finish_if_any("runs with successors") };
    for (run, parent) in &work_log.predecessors {
        let ended = work_log.final_states.get(parent).filter(|state| state.is_finished());
        report.check(ended.is_none() || work_log.expect_successor.contains(parent), closed, || {
            format!("run {run} is a successor of run {parent}, which is {ended:?} and should have none")
        });
    }
    // With a small ledger limit, runs may have been removed, so successors cannot be counted.
    if facts.history.header.bounds.contains_key(Bound::LedgerEntries.name()) {
        return report.finish_if_any("runs with successors");
    }
    let mut successors: BTreeMap<RunId, u32> = BTreeMap::new();
    for run in work_log.predecessors.values() {
        *successors.entry(*run).or_default() += 1;
    }
    for run in &work_log.expect_successor {
        let count = successors.remove(run).unwrap_or_default();
        report.check(count == 1, closed, || format!("run {run} has {count} successors instead of one"));
    }
    report.check(successors.is_empty(), closed, || {
        format!("runs that should have no successor have some: {successors:?}")
    });
    report.finish_if_any("runs with successors")
}

#[cfg(test)]
mod tests {
    use campanile_model::RunState;
    use campanile_seam::sim::Bound;

    use super::super::testing::*;
    use crate::history::WorkEvent;

    const NAME: &str = "followed_once";

    fn final_run(fire: u64, is_followed: bool, after: Option<u64>) -> WorkEvent {
        WorkEvent::FinalRun {
            run: run(fire),
            state: RunState::Succeeded,
            expects_successor: is_followed,
            caused_by: after.map(run),
            ended: None,
        }
    }

    #[test]
    fn run_has_exactly_one_successor() {
        let end =
            |events: &[WorkEvent]| events.iter().cloned().fold(Script::new(), Script::work).work(WorkEvent::Finished);
        accepts(NAME, end(&[final_run(3, true, None), final_run(4, false, Some(3)), final_run(5, false, None)]));
        refuses(NAME, end(&[final_run(3, true, None)]));
        refuses(NAME, end(&[final_run(3, true, None), final_run(4, false, Some(3)), final_run(5, false, Some(3))]));
        refuses(NAME, end(&[final_run(3, false, None), final_run(4, false, Some(3))]));
        not_applicable(NAME, Script::new());
    }

    #[test]
    fn unexpected_successor_is_found_with_a_small_ledger() {
        let few = |first: WorkEvent| {
            let script = Script::new().with_bound(Bound::LedgerEntries, 5).work(first);
            script.work(final_run(4, false, Some(3))).work(final_run(5, true, None)).work(WorkEvent::Finished)
        };
        accepts(NAME, few(final_run(3, true, None)));
        refuses(NAME, few(final_run(3, false, None)));
        // The parent had not finished when it was read.
        let (state, is_followed) = (RunState::Running, false);
        accepts(
            NAME,
            few(WorkEvent::FinalRun {
                run: run(3),
                state,
                expects_successor: is_followed,
                caused_by: None,
                ended: None,
            }),
        );
    }

    #[test]
    fn successor_receives_its_parents_outcome() {
        let received = |outcome| {
            let script = Script::new().work(WorkEvent::SuccessorClaimed { run: run(4), outcome });
            script.work(final_run(3, true, None)).work(final_run(4, false, Some(3))).work(WorkEvent::Finished)
        };
        accepts(NAME, received(Some((run(3), RunState::Succeeded))));
        refuses(NAME, received(Some((run(3), RunState::Failed))));
        refuses(NAME, received(Some((run(5), RunState::Succeeded))));
        refuses(NAME, received(None));
    }
}
