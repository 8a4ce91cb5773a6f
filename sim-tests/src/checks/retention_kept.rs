//! Checks that retention does not remove runs too early, by comparing the runs in the log with the final ledgers.
//!
//! A run must remain in the ledger and in the run list if it is live, is among its task's last `runs`, or is younger
//! than `age`. The `housekeeping` checker verifies that other runs are removed.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::api::LedgerView;
use campanile_model::{Millis, Origin, Retention, RunId, TaskId, Timestamp, limits};
use campanile_seam::sim::Bound;

use super::index::{At, Facts, RunFacts, TaskFacts};
use super::report::Report;
use super::tables::Tables;
use crate::history::Event;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("retention_kept");
    let is_final =
        |event: &Event| matches!(event, Event::FinalTask { .. } | Event::FinalRun { .. } | Event::FinalLedger { .. });
    let first = facts.history.events.iter().find(|timed| is_final(&timed.event)).map(|timed| timed.t);
    let first = facts.final_begun.or(first);
    let mut runs_by_task: BTreeMap<TaskId, Vec<(RunId, &RunFacts)>> = BTreeMap::new();
    for (id, run) in &facts.runs {
        if let Some(fire) = run.rows.first().filter(|_| first.is_some()) {
            runs_by_task.entry(fire.value.occurrence.task).or_default().push((*id, run));
        }
    }
    let tables = Tables::new(facts);
    for (id, mut runs) in runs_by_task {
        let Some(task) = facts.tasks.get(&id) else { continue };
        // Runs removed with a finished task, before the task was written again, were not removed by retention.
        if tables.removal_may_have_started(task, u64::MAX) {
            continue;
        }
        let (Some(ledger), Some(retention)) = (task.ledger, min_retention(facts, id, task)) else { continue };
        runs.sort_by_key(|(_, run)| ledger_key(run));
        check_task(facts, ledger, &runs, retention, &mut report);
    }
    report.finish_if_any("final ledgers, and fires of tasks with known definitions")
}

/// Returns the run's sort key in the ledger.
fn ledger_key(run: &RunFacts) -> (Timestamp, u32) {
    let occurrence = run.rows[0].value.occurrence;
    let origin = match occurrence.origin {
        Origin::Schedule => 0,
        Origin::Manual(nth) | Origin::Event(nth) => nth,
    };
    (occurrence.scheduled_at, origin)
}

/// Returns the smallest retention among the task's versions, since each one applied for a while. Returns `None` if a
/// version's definition is unknown.
pub(super) fn min_retention(facts: &Facts, id: TaskId, task: &TaskFacts) -> Option<Retention> {
    let versions: BTreeSet<u32> = task.rows.iter().map(|row| row.value.version).collect();
    let mut retention = Retention { runs: u32::MAX, age: Millis(u64::MAX) };
    for version in versions {
        let Retention { runs, age } = facts.spec(id, version)?.retention;
        retention = Retention { runs: retention.runs.min(runs), age: retention.age.min(age) };
    }
    Some(retention)
}

/// Checks one task's runs, given in ledger order, against its final ledger.
fn check_task(
    facts: &Facts,
    ledger: At<&LedgerView>,
    runs: &[(RunId, &RunFacts)],
    retention: Retention,
    report: &mut Report,
) {
    let in_ledger: BTreeSet<RunId> = ledger.value.items.iter().filter_map(|entry| entry.run).collect();
    let now = facts.latest_clock(facts.history.end());
    // Entries beyond this limit are removed regardless of the task's retention.
    let header = &facts.history.header;
    let ledger_limit = header.bound(Bound::LedgerEntries, limits::LEDGER_LINES.into());
    // A lowered limit can also be reached by entries that are not runs.
    let is_full = ledger.value.items.len() as u64 >= ledger_limit || ledger_limit < u64::from(limits::LEDGER_LINES);
    for (nth, (id, run)) in runs.iter().enumerate() {
        let is_live = run.rows.last().is_some_and(|row| !row.value.state.is_finished());
        // A run that fired while the final state was being read may be missing from it, but may still have displaced
        // older runs.
        if run.rows[0].t >= ledger.t {
            continue;
        }
        let (newer_runs, scheduled_at) = (runs.len() - nth - 1, ledger_key(run).0);
        let is_among_newest = newer_runs < retention.runs as usize;
        let is_young = scheduled_at.saturating_add(retention.age) > now;
        if !is_live && (is_full || !(is_among_newest || is_young)) {
            continue;
        }
        let is_in_ledger = in_ledger.contains(id);
        report.check(is_in_ledger, ledger.t, || {
            let Retention { runs, age } = retention;
            format!(
                "run {id}, scheduled at {scheduled_at} and with {newer_runs} newer runs, is missing from the \
                 ledger of task {}, which retains {runs} runs or {age}",
                ledger.value.task_id
            )
        });
        report.check(!is_in_ledger || run.final_view.is_some(), ledger.t, || {
            format!("run {id} is in the ledger of task {}, but not in its run list", ledger.value.task_id)
        });
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::Change;
    use campanile_model::{OnFinish, RunState, TaskStatus};

    use super::super::testing::*;
    use super::*;
    use crate::history::RunRow;

    const NAME: &str = "retention_kept";

    /// Builds finished runs at seconds 1, 2, ..., and a ledger read at second 1000 that holds the runs in `kept`.
    fn final_ledger(runs: i64, retention: Retention, kept: std::ops::Range<i64>) -> Script {
        final_ledger_with(runs, retention, kept, |_| {})
    }

    /// Like `final_ledger`, but changes the last row of the first run.
    fn final_ledger_with(
        runs: i64,
        retention: Retention,
        kept: std::ops::Range<i64>,
        first: impl Fn(&mut RunRow),
    ) -> Script {
        let put = put_with(|spec| spec.retention = retention);
        let mut script = Script::new().invoke(1, put).wrote(1, Change::Created, 1).task(3, 1, 0);
        let run = |nth: i64| fired(2 * nth as u64 + 10, nth + 1);
        let end = |nth: i64| ended(&run(nth), 2 * nth as u64 + 11, RunState::Succeeded);
        for nth in 0..runs {
            let last = changed(&end(nth), |row| {
                if nth == 0 {
                    first(row);
                }
            });
            script = script.at(nth as u64 * 1000 + 1000).row(&run(nth)).row(&last);
        }
        script = script.at(1_000_000);
        for nth in kept.clone() {
            script = script.final_run(&end(nth));
        }
        script.ledger(&kept.map(run).collect::<Vec<_>>())
    }

    fn keeps(runs: u32, age_s: u64) -> Retention {
        Retention { runs, age: Millis::from_secs(age_s) }
    }

    #[test]
    fn the_last_runs_are_kept() {
        accepts(NAME, final_ledger(5, keeps(3, 0), 2..5));
        accepts(NAME, final_ledger(5, keeps(3, 0), 0..5));
        refuses(NAME, final_ledger(5, keeps(3, 0), 3..5));
    }

    #[test]
    fn runs_may_be_removed_with_their_finished_task() {
        let gone_after = |kept_ms| {
            let put = put_with(|spec| spec.on_finish = OnFinish::Delete);
            let script = Script::new().with_bound(Bound::FinishedKept, kept_ms).at(100).invoke(1, put).entry(3);
            let script = script.task_is(3, 1, TaskStatus::Finished).wrote(1, Change::Created, 1).at(1000).entry(4);
            let run = fired(4, 1);
            script.row(&run).row(&ended(&run, 4, RunState::Succeeded)).at(2000).entry(5).ledger(&[])
        };
        permits(NAME, gone_after(500));
        refuses(NAME, gone_after(5000));
    }

    #[test]
    fn young_runs_are_kept() {
        accepts(NAME, final_ledger(5, keeps(1, 995), 4..5));
        refuses(NAME, final_ledger(5, keeps(1, 997), 4..5));
        accepts(NAME, final_ledger(5, keeps(1, 997), 3..5));
    }

    #[test]
    fn live_runs_and_later_runs_are_kept() {
        let live = |kept| final_ledger_with(5, keeps(1, 0), kept, |row| row.state = RunState::Running);
        accepts(NAME, live(0..5));
        refuses(NAME, live(1..5));
    }

    #[test]
    fn ledger_entry_without_its_run_is_a_violation() {
        let whole = final_ledger(2, keeps(3, 0), 0..2).done();
        let mut script = Script::new();
        for timed in whole.events {
            if !matches!(timed.event, Event::FinalRun { .. }) {
                script = script.at(timed.t / 1000).event(timed.event);
            }
        }
        refuses(NAME, script);
        not_applicable(NAME, Script::new().row(&fired(5, 10)));
    }
}
