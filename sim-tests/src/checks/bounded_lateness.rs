//! Checks that every due occurrence fires within the lateness bound that the history declares.
//!
//! The bound applies after the faults have ended, and earlier wherever the cluster was undisturbed for a whole bound.
//! Receiver faults must not delay fires. The checker compares each scheduled run's fire time, and each active task's
//! next occurrence at the end of the history, with this deadline.
//!
//! The declared bound allows for elections and catch-up. A calm simulated cluster needs only milliseconds, so it gets a
//! tighter bound ([`allowances::FIRE`]). Before the final phase, in which all clocks are right, the clock error is added.

use std::collections::BTreeMap;

use campanile_model::{Origin, TaskId, TaskStatus};

use super::allowances;
use super::index::Facts;
use super::report::Report;
use crate::history::Source;
use crate::verdict::Finding;

/// Returns when, in the final phase, the task had no backlog left. Occurrences are decided in order, so a backlog
/// delays later ones.
fn caught_up_at(facts: &Facts, task: TaskId) -> Option<u64> {
    let phase_start = facts.final_phase?;
    let Some(rows) = facts.tasks.get(&task).map(|task| &task.rows) else { return Some(phase_start) };
    let Some(start) = rows.partition_point(|row| row.t <= phase_start).checked_sub(1) else { return Some(phase_start) };
    let mut since = rows[start..].iter().map(|row| (row.t.max(phase_start), row.value.next));
    since.find(|(t, next)| next.is_none_or(|next| facts.since_start(next.due_at) >= *t)).map(|(t, _)| t)
}

/// Returns the latest time at which an occurrence of `task` that is due at `due` may fire.
fn deadline(facts: &Facts, task: TaskId, due: u64) -> u64 {
    let usual = facts.deadline(due);
    let calm = due + facts.allow(allowances::FIRE);
    let is_caught_up = caught_up_at(facts, task).is_some_and(|since| due >= since);
    match facts.history.header.source {
        Source::Simulated if is_caught_up => usual.min(calm),
        Source::Simulated if facts.is_undisturbed(due, calm) => usual.min(calm + facts.clock_error()),
        _ => usual,
    }
}

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("bounded_lateness");
    let mut same_due = BTreeMap::new();
    for (id, run) in &facts.runs {
        let (fired, due_at, occurrence) = match (run.rows.first(), run.final_view) {
            (Some(fire), _) => (fire.t, fire.value.due_at, fire.value.occurrence),
            (None, Some(view)) => (facts.since_start(view.value.fired_at), view.value.due_at, view.value.occurrence_id),
            (None, None) => continue,
        };
        // A manual run is due when it is written, so it cannot be late.
        if occurrence.origin == Origin::Schedule {
            let before = same_due.entry((occurrence.task, due_at)).or_insert(0);
            let deadline = deadline(facts, occurrence.task, facts.since_start(due_at))
                + *before * facts.allow(allowances::FURTHER_FIRE);
            *before += 1;
            report.check(fired <= deadline, fired, || {
                format!(
                    "run {id} was due at {due_at} and fired {} ms after the lateness bound",
                    (fired - deadline) / 1000
                )
            });
        }
    }
    let end = facts.history.end();
    for (id, task) in &facts.tasks {
        let Some(last) = task.rows.last().map(|row| row.value).filter(|row| row.status == TaskStatus::Active) else {
            continue;
        };
        if let Some(next) = last.next {
            report.check(end <= deadline(facts, *id, facts.since_start(next.due_at)), end, || {
                format!("task {id} had an occurrence due at {} that was never decided", next.due_at)
            });
        }
    }
    report.finish_if_any("runs")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::Event;
    use crate::plan::Fault;
    use campanile_model::Millis;

    const NAME: &str = "bounded_lateness";
    // The bound is 2 s.

    fn cut() -> Fault {
        Fault::LeaderInMinority
    }

    #[test]
    fn late_fire_in_a_calm_cluster_is_a_violation() {
        accepts(NAME, Script::new().at(10_030).row(&fired(5, 10)));
        refuses(NAME, Script::new().at(10_031).row(&fired(5, 10)));
        accepts(NAME, Script::new().at(10_060).row(&fired(5, 10)).slow());
        refuses(NAME, Script::new().at(10_061).row(&fired(5, 10)).slow());
        // Earlier faults are no excuse in the final phase.
        let closing = || Script::new().at(8_000).begin(0, cut()).at(9_500).end(0).event(Event::FinalPhase);
        accepts(NAME, closing().at(10_030).row(&fired(5, 10)));
        refuses(NAME, closing().at(10_031).row(&fired(5, 10)));
        let before = |at| Script::new().at(7_900).begin(0, cut()).at(7_950).end(0).at(at).row(&fired(5, 10));
        accepts(NAME, before(10_030));
        refuses(NAME, before(10_031));
        // Real processes get only the declared bound; benchmarks cover their latency.
        let late = changed(&fired(5, 10), |row| row.fired_at = millis(12_000));
        accepts(NAME, Script::new().real().at(20_000).final_run(&late));
        let late = changed(&fired(5, 10), |row| row.fired_at = second(13));
        refuses(NAME, Script::new().real().at(20_000).final_run(&late));
    }

    #[test]
    fn tight_bound_applies_once_a_task_has_caught_up() {
        let behind = || Script::new().entry(3).task_due(3, 1, 8).at(7_000).begin(0, cut()).at(9_000).end(0);
        let closing = || behind().at(9_500).event(Event::FinalPhase);
        let fire = |script: Script| script.at(10_200).row(&fired(6, 10)).task_due(6, 1, 11);
        accepts(NAME, fire(closing().at(10_100).task_due(5, 1, 10)));
        refuses(NAME, fire(closing().at(9_900).task_due(5, 1, 10)));
        refuses(NAME, fire(behind().task_due(5, 1, 10).at(9_500).event(Event::FinalPhase)));
    }

    #[test]
    fn occurrences_due_together_may_fire_in_sequence() {
        let next = changed(&fired(6, 10), |row| row.occurrence.scheduled_at = second(9));
        let two = |at| Script::new().at(10_020).row(&fired(5, 10)).at(at).row(&next);
        accepts(NAME, two(10_040));
        refuses(NAME, two(10_041));
        accepts(NAME, two(10_080).slow());
        refuses(NAME, two(10_081).slow());
    }

    #[test]
    fn declared_bound_applies_shortly_after_faults() {
        let shortly = || Script::new().at(8_500).begin(0, cut()).at(9_000).end(0);
        accepts(NAME, shortly().at(12_000).row(&fired(5, 10)));
        refuses(NAME, shortly().at(12_001).row(&fired(5, 10)));
    }

    #[test]
    fn faults_excuse_until_the_bound_has_passed_after_them() {
        let faulty = || Script::new().at(10_020).begin(0, cut()).at(15_000).end(0);
        accepts(NAME, faulty().at(17_000).row(&fired(5, 10)));
        refuses(NAME, faulty().at(17_001).row(&fired(5, 10)));
        refuses(NAME, Script::new().at(5_000).begin(0, cut()).at(7_000).end(0).at(12_500).row(&fired(5, 10)));
        let receiver = Fault::ReceiverSlow { by: Millis(5) };
        refuses(NAME, Script::new().at(9_000).begin(0, receiver).at(15_000).end(0).row(&fired(5, 10)));
    }

    #[test]
    fn remaining_faults_are_no_excuse_after_healing() {
        let healed = || Script::new().at(9_000).begin(0, cut()).killed(3).at(15_000).healed();
        accepts(NAME, healed().at(17_000).row(&fired(5, 10)));
        refuses(NAME, healed().at(17_001).row(&fired(5, 10)));
    }

    #[test]
    fn undecided_occurrence_is_a_violation() {
        let armed = || Script::new().entry(3).task_due(3, 1, 10);
        refuses(NAME, armed().at(10_031).converged());
        accepts(NAME, armed().at(10_030).converged());
    }
}
