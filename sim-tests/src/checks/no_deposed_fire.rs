//! Checks that the cluster accepts nothing from a deposed leader or a fenced node.
//!
//! Terms and timestamps must never decrease along the log, and no entry may record the outcome of an attempt whose node
//! was fenced by an earlier entry.

use campanile_model::{AttemptResult, RunState};

use super::index::{Facts, RunFacts};
use super::report::Report;
use crate::history::RunRow;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("no_deposed_fire");
    let mut entries: Vec<_> = facts.entries.iter().collect();
    entries.sort_by_key(|entry| entry.index);
    if !entries.is_empty() {
        report.count_check();
    }
    for pair in entries.windows(2) {
        let before = pair[0];
        let after = pair[1];
        report.check(after.term >= before.term, after.t, || {
            format!("entry {} of term {} follows an entry of term {}", after.index, after.term, before.term)
        });
        report.check(after.time >= before.time, after.t, || {
            format!(
                "entry {} has timestamp {}, earlier than the previous entry's {}",
                after.index, after.time, before.time
            )
        });
    }
    for (id, run) in &facts.runs {
        for pair in run.rows.windows(2) {
            let before = pair[0].value;
            let after = pair[1].value;
            if !is_outcome(run, before, after) {
                continue;
            }
            let fence = facts.fence_before(before.owner, after.index);
            report.check(before.token >= fence && before.owner.0 != 0, pair[1].t, || {
                format!(
                    "entry {} moved run {id} to {} on the outcome of attempt {} from node {} with token {}, but \
                     the node's fence is {fence}",
                    after.index,
                    after.state.as_str(),
                    before.attempt,
                    before.owner,
                    before.token
                )
            });
        }
    }
    report.finish_if_any("log entries")
}

/// Returns whether the change from `before` to `after` is an outcome reported by the attempt's node. A run also fails
/// when its node is lost for good; the run's final state distinguishes the two.
fn is_outcome(run: &RunFacts, before: &RunRow, after: &RunRow) -> bool {
    let reported = match after.state {
        RunState::Succeeded | RunState::TimedOut | RunState::Retrying => true,
        RunState::Failed => run.final_view.is_some_and(|view| {
            view.value.attempts.last().is_some_and(|last| last.result != AttemptResult::OutcomeUnknown)
        }),
        _ => false,
    };
    reported && before.state == RunState::Running && after.token == before.token
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use campanile_model::{AttemptResult, NodeId, RunState};

    const NAME: &str = "no_deposed_fire";

    #[test]
    fn log_terms_and_timestamps_never_decrease() {
        accepts(NAME, Script::new().entry_of(5, 1).at(1).entry_of(6, 2));
        refuses(NAME, Script::new().entry_of(5, 2).entry_of(6, 1));
        refuses(NAME, Script::new().at(10).entry_of(6, 1).at(20).entry_of(5, 1));
    }

    #[test]
    fn outcome_from_a_fenced_node_is_a_violation() {
        let run = fired(5, 10);
        let fenced = |index| Script::new().entry(5).row(&run).node_row(index, 1, 1, index, false);
        for state in [RunState::Succeeded, RunState::TimedOut] {
            refuses(NAME, fenced(6).row(&ended(&run, 7, state)));
            accepts(NAME, fenced(8).row(&ended(&run, 7, state)));
        }
        refuses(NAME, fenced(6).row(&retrying(&run, 7, 20)));
        let unowned = changed(&run, |row| row.owner = NodeId(0));
        refuses(NAME, Script::new().row(&unowned).row(&ended(&unowned, 7, RunState::Succeeded)));
    }

    #[test]
    fn run_may_fail_because_its_node_is_lost() {
        let run = fired(5, 10);
        let failed = ended(&run, 7, RunState::Failed);
        let lost = || Script::new().entry(5).row(&run).node_row(6, 1, 1, 6, false).row(&failed);
        accepts(NAME, lost());
        accepts(NAME, lost().final_view(&failed, |view| view.attempts[0].result = AttemptResult::OutcomeUnknown));
        refuses(NAME, lost().final_run(&failed));
    }
}
