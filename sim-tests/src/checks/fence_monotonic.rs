//! Checks that fencing tokens only increase.
//!
//! Each token is the log position that issued it, and is issued once. A later attempt of a run has a larger token, and
//! a node's fence never decreases. The checker verifies this in the log's rows, in deliveries and in the final state.
//!
//! The network may deliver a smaller token after a larger one. That is allowed, but the recorded outcome must belong to
//! the largest.

use std::collections::BTreeSet;

use campanile_model::{AttemptResult, Token};

use super::index::{At, Facts, RunFacts, index_of};
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("fence_monotonic");
    let mut issued = BTreeSet::new();
    for (id, run) in &facts.runs {
        let mut attempt = 0;
        let mut token = Token::default();
        let mut is_unowned = false;
        for row in &run.rows {
            // An attempt that had no owner restarts under the same number, with a new token.
            let new = row.value.attempt > attempt || (is_unowned && row.value.token != token);
            let fits = if new { row.value.token > token } else { row.value.token == token };
            report.check(fits, row.t, || {
                format!(
                    "entry {} has run {id} in attempt {} under token {}, after attempt {attempt} under {token}",
                    row.value.index, row.value.attempt, row.value.token
                )
            });
            if new {
                let is_fresh = index_of(row.value.token) == row.value.index && issued.insert(row.value.token);
                report.check(is_fresh, row.t, || {
                    format!(
                        "entry {} issued token {}, which belongs to another entry or was already issued",
                        row.value.index, row.value.token
                    )
                });
            }
            attempt = row.value.attempt;
            token = row.value.token;
            is_unowned = row.value.is_unowned();
        }
        check_deliveries(run, &mut report);
        check_records(run, &mut report);
    }
    for (node, rows) in &facts.fences {
        for pair in rows.windows(2) {
            report.check(pair[1].fence >= pair[0].fence, pair[1].t, || {
                format!("the fence of node {node} fell from {} to {}", pair[0].fence, pair[1].fence)
            });
            let renewed = pair[1].incarnation != pair[0].incarnation || (pair[0].up && !pair[1].up);
            report.check(!renewed || index_of(pair[1].fence) == pair[1].index, pair[1].t, || {
                format!("node {node} was lost or restarted in entry {}, but that entry did not fence it", pair[1].index)
            });
        }
    }
    report.finish_if_any("fencing tokens")
}

/// Checks that deliveries with higher attempt numbers have larger tokens, in whatever order they arrive.
fn check_deliveries(run: &RunFacts, report: &mut Report) {
    let mut by_attempt: Vec<_> = run.deliveries.iter().collect();
    by_attempt.sort_by_key(|delivered| delivered.event.attempt);
    for pair in by_attempt.windows(2) {
        let earlier = pair[0].event;
        let later = pair[1].event;
        let fits =
            if earlier.attempt == later.attempt { earlier.token == later.token } else { earlier.token < later.token };
        report.check(fits, pair[1].t, || {
            format!(
                "run {} arrived as attempt {} under token {} and as attempt {} under token {}",
                later.run, earlier.attempt, earlier.token, later.attempt, later.token
            )
        });
    }
}

/// Checks the tokens of the final state's attempt records.
fn check_records(run: &RunFacts, report: &mut Report) {
    let Some(At { t, value: view }) = run.final_view else { return };
    // The final read need not reflect later deliveries.
    for delivered in run.deliveries.iter().filter(|delivered| delivered.t <= t) {
        report.check(delivered.event.token <= view.fencing_token, delivered.t, || {
            format!("run {} ended under token {}, but {} arrived", view.id, view.fencing_token, delivered.event.token)
        });
    }
    for pair in view.attempts.windows(2) {
        report.check(pair[0].token < pair[1].token && pair[0].number < pair[1].number, t, || {
            format!("attempts {} and {} of run {} are out of order", pair[0].number, pair[1].number, view.id)
        });
    }
    for record in view.attempts.iter().filter(|record| record.result == AttemptResult::Succeeded) {
        report.check(record.token == view.fencing_token, t, || {
            format!(
                "run {} succeeded under token {}, which is not its latest, {}",
                view.id, record.token, view.fencing_token
            )
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use campanile_model::{NodeId, RunState, Token};

    const NAME: &str = "fence_monotonic";

    #[test]
    fn tokens_rise_with_attempts() {
        let run = fired(5, 10);
        let second = attempt(&run, 2, 7);
        accepts(NAME, Script::new().row(&run).row(&second).row(&ended(&second, 8, RunState::Succeeded)));
        refuses(NAME, Script::new().row(&run).row(&changed(&second, |row| row.token = run.token)));
        refuses(NAME, Script::new().row(&run).row(&changed(&second, |row| row.token = Token(6 << 16))));
        let of_the_first = changed(&ended(&second, 8, RunState::Succeeded), |row| row.token = run.token);
        refuses(NAME, Script::new().row(&run).row(&second).row(&of_the_first));
        refuses(NAME, Script::new().row(&run).row(&changed(&fired(5, 20), |row| row.run.0 += 1)));
        let unowned = changed(&run, |row| row.owner = NodeId(0));
        accepts(NAME, Script::new().row(&unowned).row(&attempt(&run, 1, 7)));
        refuses(NAME, Script::new().row(&unowned).row(&attempt(&run, 1, 4)));
        refuses(NAME, Script::new().row(&run).row(&attempt(&run, 1, 7)));
    }

    #[test]
    fn fence_never_falls_and_rises_on_loss_or_restart() {
        accepts(NAME, Script::new().node_row(2, 1, 1, 2, true).node_row(6, 1, 1, 6, false).node_row(7, 1, 1, 6, true));
        refuses(NAME, Script::new().node_row(6, 1, 1, 6, false).node_row(7, 1, 2, 5, true));
        refuses(NAME, Script::new().node_row(6, 1, 1, 6, true).node_row(7, 1, 1, 5, true));
        refuses(NAME, Script::new().node_row(2, 1, 1, 2, true).node_row(6, 1, 1, 2, false));
        refuses(NAME, Script::new().node_row(2, 1, 1, 2, true).node_row(6, 1, 2, 2, true));
    }

    #[test]
    fn tokens_are_checked_in_deliveries_and_the_final_state() {
        let run = fired(5, 10);
        let second = attempt(&run, 2, 7);
        let end = ended(&second, 8, RunState::Succeeded);
        let late = || Script::new().real().deliver(1, &second).deliver(2, &run);
        accepts(NAME, late().final_run(&end));
        refuses(NAME, late().final_run(&ended(&run, 8, RunState::Succeeded)));
        refuses(NAME, late().deliver(3, &attempt(&run, 3, 6)));
        let swapped = |view: &mut campanile_model::api::RunView| {
            let later = attempt(&run, 1, 8);
            view.attempts.insert(0, record(&later, campanile_model::AttemptResult::Failed));
        };
        refuses(NAME, Script::new().real().final_view(&end, swapped));
        let stale = |view: &mut campanile_model::api::RunView| view.attempts[0].token = run.token;
        refuses(NAME, Script::new().real().final_view(&end, stale));
    }
}
