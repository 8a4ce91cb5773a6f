//! Checks that a task's ledger accounts for each of its occurrences exactly once. The independent schedule oracle
//! computes the occurrences.
//!
//! The checker compares instants where the log or ledger entries have them, and counts where retention has compacted
//! the entries. Without a log only the last version's definition is known, so only the time since that version is
//! checked.

use std::collections::BTreeMap;

use campanile_model::api::LedgerView;
use campanile_model::{Kind, Reason, RunState, Tally, TaskId, Timestamp};

use super::support::task_timeline::coverage::gaps;
use super::support::task_timeline::{Decision, DecisionKind, TaskTimeline, build_timelines};
use super::{finding, violation};
use crate::history::{Event, History};
use crate::oracle;
use crate::verdict::{Finding, Violation};

pub const NAME: &str = "ledger_balance";

pub fn check(history: &History) -> Finding {
    let timelines = build_timelines(history);
    if timelines.is_empty() {
        return Finding::NotApplicable { needs: "task rows, or final tasks with their ledgers" };
    }
    let mut violations = Vec::new();
    let mut checked = 0;
    let missed = missed_runs(history);
    for timeline in &timelines {
        let (gaps, compared) = gaps(timeline);
        checked += compared + 1;
        violations.extend(gaps.iter().map(|gap| violation(NAME, gap.t(), gap.describe(timeline))));
        if timeline.from_log {
            let not_started = missed.get(&timeline.id).copied().unwrap_or_default();
            let counted = Tally { not_started, ..tally_of_decisions(&timeline.decisions, timeline.triggered) };
            compare(timeline, "its rows", &counted, &timeline.last.tally, &mut violations);
        } else {
            check_compacted_total(timeline, &mut violations);
        }
        if let Some(ledger) = timeline.ledger {
            let counted = tally_of_ledger(ledger);
            compare(timeline, "its ledger entries and compacted counts", &counted, &ledger.tally, &mut violations);
        }
    }
    finding(checked, violations)
}

fn compare(timeline: &TaskTimeline, source: &str, counted: &Tally, tally: &Tally, violations: &mut Vec<Violation>) {
    if counted != tally {
        let message = format!(
            "task {} ({}): {source} add up to {counted:?}, but its tally says {tally:?}",
            timeline.id, timeline.name
        );
        violations.push(violation(NAME, timeline.last.t, message));
    }
}

/// Counts, for each task, the runs that did not start in time.
fn missed_runs(history: &History) -> BTreeMap<TaskId, u64> {
    let mut missed = BTreeMap::new();
    for timed in &history.events {
        if let Event::Run(row) = &timed.event
            && row.state == RunState::Missed
        {
            *missed.entry(row.occurrence.task).or_default() += 1;
        }
    }
    missed
}

fn tally_of_decisions(decisions: &[Decision], triggered: u64) -> Tally {
    let mut tally = Tally { fired: triggered, triggered, ..Tally::default() };
    for decision in decisions {
        match decision.kind {
            DecisionKind::Fired(_) => tally.fired += 1,
            DecisionKind::Skipped(reason) => tally.add(reason, decision.count),
        }
    }
    tally
}

fn tally_of_ledger(ledger: &LedgerView) -> Tally {
    let mut tally = ledger.folded;
    for entry in &ledger.items {
        match (entry.kind, entry.reason) {
            // An occurrence whose run did not start in time still counts as fired.
            (Kind::Fired, _) | (_, Some(Reason::NotStarted)) => {
                tally.not_started += if entry.reason == Some(Reason::NotStarted) { entry.count } else { 0 };
                tally.fired += entry.count;
                tally.triggered += u64::from(entry.origin == campanile_model::api::OriginView::Manual) * entry.count;
            }
            (_, Some(reason)) => tally.add(reason, entry.count),
            (_, None) => {}
        }
    }
    tally
}

/// Checks the total number of occurrences of a task whose entries were compacted. That is possible only at version 1,
/// where a single definition covers the task's whole life.
fn check_compacted_total(timeline: &TaskTimeline, violations: &mut Vec<Violation>) {
    let [version] = &timeline.versions[..] else { return };
    if version.number != 1 || timeline.checkable_after == Timestamp::MIN {
        return;
    }
    let all = version
        .specs
        .first()
        .map(|spec| oracle::occurrences(spec, timeline.anchors(version, spec), Timestamp::MIN, version.decided_until));
    let Some(Ok(all)) = all else { return };
    let recorded = timeline.last.tally.total() - timeline.last.tally.triggered;
    if all.len() as u64 != recorded {
        let message = format!(
            "task {} ({}) has {} occurrences up to {}, but its ledger accounts for {recorded}",
            timeline.id,
            timeline.name,
            all.len(),
            version.decided_until
        );
        violations.push(violation(NAME, timeline.last.t, message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::support::fixtures::*;

    #[test]
    fn a_balanced_ledger_is_accepted() {
        let finding = check(&minutely(|_| {}));
        assert!(matches!(finding, Finding::Held { checked } if checked > 5), "{finding:?}");
    }

    #[test]
    fn missing_entry_is_a_violation() {
        let history = minutely(|script| script.skip = Some(3));
        assert!(violation_text(&check(&history)).contains("in no ledger entry"), "{:?}", check(&history));
    }

    #[test]
    fn invented_entry_is_a_violation() {
        let history = minutely(|script| script.shift = Some((3, 1000)));
        assert!(violation_text(&check(&history)).contains("has no occurrence"));
    }

    #[test]
    fn second_fire_of_an_occurrence_is_a_violation() {
        let history = minutely(|script| script.twice = Some(3));
        assert!(violation_text(&check(&history)).contains("twice"));
    }

    #[test]
    fn miscounted_range_is_a_violation() {
        let good = minutely(|script| script.lapse = Some((3, 2, 2, Reason::BeyondWindow)));
        assert!(matches!(check(&good), Finding::Held { .. }), "{:?}", check(&good));
        let bad = minutely(|script| script.lapse = Some((3, 2, 3, Reason::BeyondWindow)));
        assert!(violation_text(&check(&bad)).contains("counts 3"));
    }

    #[test]
    fn wrong_tally_is_a_violation() {
        let history = minutely(|script| script.tally_off = 1);
        assert!(violation_text(&check(&history)).contains("tally says"));
    }

    #[test]
    fn final_state_alone_is_enough() {
        let good = final_only(5, 0);
        assert!(matches!(check(&good), Finding::Held { .. }), "{:?}", check(&good));
        assert!(violation_text(&check(&final_only(4, 0))).contains("in no ledger entry"));
        // Three entries are compacted; in the second case the count has lost one.
        assert!(matches!(check(&final_only(5, 3)), Finding::Held { .. }));
        assert!(violation_text(&check(&final_only_folded(5, 3, 2))).contains("its ledger accounts for"));
    }

    #[test]
    fn compacted_entries_may_lie_between_kept_ones() {
        assert!(matches!(check(&final_state(vec![1, 3, 5], 2)), Finding::Held { .. }));
        assert!(violation_text(&check(&final_state(vec![1, 3, 5], 1))).contains("in no ledger entry"));
        assert!(violation_text(&check(&final_state(vec![2, 4, 5], 1))).contains("in no ledger entry"));
        assert!(matches!(check(&final_state(vec![2, 4, 5], 2)), Finding::Held { .. }));
    }

    #[test]
    fn not_applicable_without_tasks() {
        assert!(matches!(check(&empty()), Finding::NotApplicable { .. }));
    }

    #[test]
    fn changing_a_label_does_not_restart_a_delay() {
        use campanile_model::TaskStatus::{self, Active, Finished};
        use campanile_model::api::Change;
        use campanile_model::{Millis, Schedule};

        use super::super::testing::{Script, TASK, changed, fired, put_with, second};
        use crate::history::{Event, NextAt, TaskRow};

        let row = |index, version, status: TaskStatus, until_s, due_s: Option<i64>, fires| {
            Event::Task(TaskRow {
                index,
                task: TASK,
                name: "a".into(),
                version,
                status,
                next: due_s.map(|at| NextAt { scheduled_at: second(at), due_at: second(at) }),
                decided_until: second(until_s),
                remaining: None,
                tally: Tally { fired: fires, ..Tally::default() },
            })
        };
        let labelled = |label: &str, delay: u64| {
            let labels = [("team".to_owned(), label.to_owned())].into();
            put_with(|spec| {
                spec.schedules = vec![Schedule::Delay(Millis::from_secs(delay))];
                spec.labels = labels;
            })
        };
        let fires_again = |again: bool| {
            let script = Script::new().invoke(1, labelled("day", 1)).entry(3).event(row(3, 1, Active, 0, Some(1), 0));
            let script = script.wrote(1, Change::Created, 1).at(1000).entry(4);
            let script = script.event(row(4, 1, Finished, 1, None, 1)).row(&fired(4, 1));
            let script = script.at(2000).invoke(2, labelled("night", 1)).entry(5);
            if !again {
                return script.event(row(5, 2, Finished, 2, None, 1)).wrote(2, Change::Updated, 2).done();
            }
            let script = script.event(row(5, 2, Active, 2, Some(3), 1)).wrote(2, Change::Updated, 2);
            let run = changed(&fired(6, 3), |run| run.version = 2);
            script.at(3000).entry(6).event(row(6, 2, Finished, 3, None, 2)).row(&run).done()
        };
        let held = check(&fires_again(false));
        assert!(matches!(held, Finding::Held { .. }), "{held:?}");
        assert!(violation_text(&check(&fires_again(true))).contains("has no occurrence"));

        // A running delay continues.
        let comes_at = |at_s: i64| {
            let script = Script::new().invoke(1, labelled("day", 3)).entry(3).event(row(3, 1, Active, 0, Some(3), 0));
            let script = script.wrote(1, Change::Created, 1).at(1000).invoke(2, labelled("night", 3)).entry(4);
            let script = script.event(row(4, 2, Active, 1, Some(at_s), 0)).wrote(2, Change::Updated, 2);
            let run = changed(&fired(5, at_s), |run| run.version = 2);
            script.at(5000).entry(5).event(row(5, 2, Finished, at_s, None, 1)).row(&run).done()
        };
        let held = check(&comes_at(3));
        assert!(matches!(held, Finding::Held { .. }), "{held:?}");
        assert!(violation_text(&check(&comes_at(4))).contains("has no occurrence"));
    }

    #[test]
    fn an_update_that_keeps_a_used_up_count_has_no_occurrence() {
        use campanile_model::api::Change;
        use campanile_model::{Schedule, TaskStatus};

        use super::super::testing::{Script, TASK, fired, put_with, second};
        use crate::history::{Event, TaskRow};

        let row = |index, version, until_s, fires| {
            Event::Task(TaskRow {
                index,
                task: TASK,
                name: "a".into(),
                version,
                status: if fires == 0 { TaskStatus::Active } else { TaskStatus::Finished },
                next: None,
                decided_until: second(until_s),
                remaining: Some(u32::from(fires == 0)),
                tally: Tally { fired: fires, ..Tally::default() },
            })
        };
        let schedules = vec![Schedule::At(second(1)), Schedule::At(second(2))];
        let put = |count| {
            put_with(|spec| {
                spec.schedules = schedules.clone();
                spec.remaining = Some(count);
            })
        };
        let updated_to = |count| {
            let script = Script::new().invoke(1, put(1)).entry(3).event(row(3, 1, 0, 0)).wrote(1, Change::Created, 1);
            let script = script.at(1000).entry(4).event(row(4, 1, 1, 1)).row(&fired(4, 1));
            script.at(3000).invoke(2, put(count)).entry(5).event(row(5, 2, 3, 1)).wrote(2, Change::Updated, 2).done()
        };
        let held = check(&updated_to(1));
        assert!(matches!(held, Finding::Held { .. }), "{held:?}");
        assert!(violation_text(&check(&updated_to(2))).contains("under version 2 that is in no ledger entry"));
    }

    #[test]
    fn occurrence_delayed_by_jitter_passes_to_the_next_version() {
        let finding = check(&jittered_update(true));
        assert!(matches!(finding, Finding::Held { .. }), "{finding:?}");
        assert!(violation_text(&check(&jittered_update(false))).contains("under version 2 that is in no ledger entry"));
    }
}
