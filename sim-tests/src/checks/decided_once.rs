//! Checks that no occurrence is decided twice.
//!
//! The ledger already covers every scheduled occurrence up to a task's `decided_until`, so each new fire or skip in the
//! log must lie after it. Neither `decided_until` nor the task's version may decrease from one row to the next.

use campanile_model::Timestamp;

use super::index::Facts;
use super::report::Report;
use crate::history::Event;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("decided_once");
    for (id, task) in &facts.tasks {
        for pair in task.rows.windows(2) {
            let before = pair[0].value;
            let after = pair[1].value;
            report.check(after.decided_until >= before.decided_until && after.version >= before.version, pair[1].t, || {
                format!(
                    "task {id} went back from version {} decided until {} to version {} decided until {}, in entry {}",
                    before.version, before.decided_until, after.version, after.decided_until, after.index
                )
            });
        }
    }
    let mut check_undecided = |t, index, task, scheduled_at: Timestamp, verb: &str| {
        let Some(before) = facts.tasks.get(&task).and_then(|task| task.before(index)) else { return };
        report.check(scheduled_at > before.decided_until, t, || {
            let until = before.decided_until;
            format!("entry {index} {verb} {scheduled_at} of task {task}, which was already decided until {until}")
        });
    };
    for run in facts.runs.values() {
        if let Some(fire) = run.rows.first().filter(|fire| fire.value.is_scheduled()) {
            let occurrence = fire.value.occurrence;
            check_undecided(fire.t, fire.value.index, occurrence.task, occurrence.scheduled_at, "fired");
        }
    }
    for timed in &facts.history.events {
        if let Event::Skipped { index, task, first, .. } = &timed.event {
            check_undecided(timed.t, *index, *task, *first, "skipped");
        }
    }
    report.finish_if_any("rows written by the log")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use campanile_model::Reason;

    const NAME: &str = "decided_once";

    #[test]
    fn deciding_an_occurrence_again_is_a_violation() {
        let decided = |script: Script| script.entry(3).task(3, 1, 20);
        accepts(NAME, decided(Script::new()).row(&fired(5, 30)).task(5, 1, 30));
        refuses(NAME, decided(Script::new()).row(&fired(5, 20)));
        refuses(NAME, decided(Script::new()).skip(5, 10, 30, Reason::Coalesced));
        accepts(NAME, decided(Script::new()).skip(5, 21, 30, Reason::Coalesced));
    }

    #[test]
    fn version_and_watermark_never_decrease() {
        refuses(NAME, Script::new().task(3, 1, 20).task(4, 1, 19));
        refuses(NAME, Script::new().task(3, 2, 20).task(4, 1, 20));
        accepts(NAME, Script::new().task(3, 1, 20).task(4, 2, 20));
    }
}
