//! Checks that overdue occurrences fire only as the task's catch-up policy allows.
//!
//! An occurrence may always fire within the grace period, and within the window unless the policy is `skip`. Under
//! `fire_once`, only the latest of those beyond the grace period fires. The checker compares each run's fire time with
//! its due time, allowing for the delay between the leader's decision and the entry.

use std::collections::BTreeMap;

use campanile_model::{CatchUpPolicy, NodeId, TaskId};

use super::index::Facts;
use super::leader_lease::elections;
use super::report::Report;
use crate::history::RunRow;
use crate::verdict::Finding;

/// The longest delay between a decision to fire and its entry's timestamp. After one second the leader decides again,
/// and after at most two more in a lane the proposal is withdrawn.
const MAX_DECISION_AGE_MS: i64 = 3_500;
/// Nodes are sampled at least this many times per lateness bound, so a new leader may be seen one interval late.
const SAMPLES_PER_BOUND: u64 = 50;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("catch_up");
    let leader_since = leadership_starts(facts);
    // The previous fire of each task and version.
    let mut earlier: BTreeMap<(TaskId, u32), &RunRow> = BTreeMap::new();
    for (id, run) in &facts.runs {
        let Some(fire) = run.rows.first().filter(|fire| fire.value.is_scheduled()) else { continue };
        let task = fire.value.occurrence.task;
        let version = fire.value.version;
        let Some(spec) = facts.spec(task, version) else { continue };
        let slack =
            |fire: &RunRow| max_decision_age(facts, &leader_since, fire.index) + facts.history.header.clock_error_ms;
        let late = fire.value.fired_at.millis_from(fire.value.due_at);
        let grace = spec.catch_up.grace.0 as i64;
        let window = spec.catch_up.window.0 as i64;
        let allowed = if spec.catch_up.policy == CatchUpPolicy::Skip { grace } else { grace.max(window) };
        report.check(late <= allowed + slack(fire.value), fire.t, || {
            format!("run {id} was fired {late} ms late, its policy allows {allowed} ms")
        });
        let before = earlier.insert((task, version), fire.value);
        if let Some(before) = before.filter(|_| spec.catch_up.policy == CatchUpPolicy::FireOnce) {
            let overdue = before.fired_at.millis_from(fire.value.due_at);
            report.check(overdue <= grace + slack(before), fire.t, || {
                let fired = before.run;
                format!(
                    "run {fired} fired when the later run {id} was already {overdue} ms overdue; `fire_once` \
                     allows only the latest"
                )
            });
        }
    }
    report.finish_if_any("fires of tasks with known definitions")
}

/// Returns, for each term, when its leader was first seen to lead. A re-elected leader keeps the earlier time, because
/// it may have decided then.
fn leadership_starts(facts: &Facts) -> BTreeMap<u64, u64> {
    let mut last: Option<(u64, NodeId)> = None;
    let of_term = elections(facts).into_iter().map(|(term, (seen, leader))| {
        let began = last.filter(|(_, before)| *before == leader).map_or(seen, |(began, _)| began);
        last = Some((began, leader));
        (term, began)
    });
    of_term.collect()
}

/// Returns how many milliseconds before the entry's timestamp its fires may have been decided. No decision predates its
/// leader's election.
fn max_decision_age(facts: &Facts, leader_since: &BTreeMap<u64, u64>, index: u64) -> i64 {
    let Some(entry) = facts.entry(index) else { return MAX_DECISION_AGE_MS };
    let Some(seen) = leader_since.get(&entry.term) else { return MAX_DECISION_AGE_MS };
    let began = facts.history.wall_ms(seen.saturating_sub(facts.lateness_bound() / SAMPLES_PER_BOUND));
    (entry.time.as_millis() - began).clamp(0, MAX_DECISION_AGE_MS)
}

#[cfg(test)]
mod tests {
    use campanile_model::api::Change;
    use campanile_model::{CatchUp, CatchUpPolicy, Millis};

    use super::super::testing::*;
    use crate::history::RunRow;

    const NAME: &str = "catch_up";

    #[test]
    fn nothing_fires_beyond_its_window() {
        let late = |ms: i64| changed(&fired(5, 10), |row| row.fired_at = millis(10_000 + ms));
        let with_task = || Script::new().task(3, 1, 0).final_task(1, |_| {});
        let window = 3_600_000;
        accepts(NAME, with_task().row(&late(0)));
        accepts(NAME, with_task().row(&late(window + super::MAX_DECISION_AGE_MS)));
        refuses(NAME, with_task().row(&late(window + super::MAX_DECISION_AGE_MS + 1)));
    }

    /// Fires the occurrences of seconds 10 and 20 in one entry of `term`, at `at_ms`.
    fn fire_both(script: Script, policy: CatchUpPolicy, term: u64, at_ms: u64) -> Script {
        let put = put_with(|spec| {
            spec.catch_up = CatchUp { grace: Millis::from_secs(2), window: Millis::from_secs(60), policy };
        });
        let script = script.invoke(1, put).wrote(1, Change::Created, 1).at(at_ms).entry_of(5, term);
        let late = |row: &RunRow| changed(row, |row| row.fired_at = millis(at_ms as i64));
        let second = changed(&fired(5, 20), |row| row.run.0 += 1);
        script.row(&late(&fired(5, 10))).row(&late(&second))
    }

    #[test]
    fn fire_once_fires_one_occurrence_beyond_grace() {
        use CatchUpPolicy::{FireAll, FireOnce};
        accepts(NAME, fire_both(Script::new(), FireOnce, 1, 25_500));
        refuses(NAME, fire_both(Script::new(), FireOnce, 1, 25_501));
        accepts(NAME, fire_both(Script::new(), FireAll, 1, 25_501));
    }

    #[test]
    fn decision_does_not_predate_the_election() {
        let leads = |script: Script, node, term, at_ms| script.at(at_ms).raft(node, term, |state| state.leads = true);
        // A new leader is seen up to 40 ms late.
        let seen = |at_ms| fire_both(leads(Script::new(), 1, 1, at_ms), CatchUpPolicy::FireOnce, 1, 23_000);
        accepts(NAME, seen(22_040));
        refuses(NAME, seen(22_041));
        let again = |node| leads(leads(Script::new(), 1, 1, 1000), node, 2, 22_500);
        accepts(NAME, fire_both(again(1), CatchUpPolicy::FireOnce, 2, 23_000));
        refuses(NAME, fire_both(again(2), CatchUpPolicy::FireOnce, 2, 23_000));
    }
}
