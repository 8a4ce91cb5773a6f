//! Checks that an occurrence becomes at most one run, and that a run belongs to one occurrence.
//!
//! The checker compares all sources: the log, webhook receivers, API responses and the final state. Each attempt must
//! also arrive at most once: a node never resends a request, even after reloading its tables, and the test networks do
//! not duplicate requests.

use std::collections::BTreeMap;

use super::index::{Facts, run_occurrences};
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("unique_fire");
    let mut run_of = BTreeMap::new();
    let mut occurrence_of = BTreeMap::new();
    for (t, run, occurrence) in run_occurrences(facts) {
        let first = *run_of.entry(occurrence).or_insert(run);
        report
            .check(first == run, t, || format!("occurrence {occurrence} fired twice, as run {first} and as run {run}"));
        let first_occurrence = *occurrence_of.entry(run).or_insert(occurrence);
        report.check(first_occurrence == occurrence, t, || {
            format!("run {run} belongs to both occurrence {first_occurrence} and occurrence {occurrence}")
        });
    }
    for (id, run) in &facts.runs {
        let mut arrived = BTreeMap::new();
        for delivered in &run.deliveries {
            let attempt = delivered.event.attempt;
            let first = *arrived.entry(attempt).or_insert(delivered.event.delivery);
            report.check(first == delivered.event.delivery, delivered.t, || {
                format!(
                    "attempt {attempt} of run {id} arrived twice, as deliveries {first} and {}",
                    delivered.event.delivery
                )
            });
        }
    }
    report.finish_if_any("runs")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use campanile_model::RunId;

    const NAME: &str = "unique_fire";

    #[test]
    fn two_runs_of_one_occurrence_are_a_violation() {
        let one = fired(5, 10);
        let two = fired(6, 10);
        refuses(NAME, Script::new().entry(5).row(&one).entry(6).row(&two));
        // With real processes, the duplicate shows in deliveries and in the final state.
        refuses(NAME, Script::new().real().deliver(1, &one).deliver(2, &two));
        refuses(NAME, Script::new().real().final_run(&one).final_run(&two));
        accepts(NAME, Script::new().real().deliver(1, &one).final_run(&one).final_run(&fired(6, 20)));
    }

    #[test]
    fn reused_run_id_is_a_violation() {
        let other = changed(&fired(5, 10), |row| row.occurrence = fired(6, 20).occurrence);
        refuses(NAME, Script::new().row(&fired(5, 10)).row(&other));
        assert_eq!(other.run, RunId(5 << 16));
    }

    #[test]
    fn attempt_delivered_twice_is_a_violation() {
        let run = fired(5, 10);
        refuses(NAME, Script::new().deliver(1, &run).deliver(2, &run));
        accepts(NAME, Script::new().deliver(1, &run).deliver(2, &attempt(&run, 2, 7)));
    }
}
