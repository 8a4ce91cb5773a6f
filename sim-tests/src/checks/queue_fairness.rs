//! Checks that tasks with different fair keys take turns in a queue: while a task's next run waits, at most one run of
//! each other task is claimed. The part of a broadcast takes no turn: its worker gets it before the queue's other runs.
//!
//! The checker orders claims by the tokens that workers received, so it covers only calm periods, in which no response
//! is lost.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::TaskId;

use super::index::{Facts, index_of};
use super::report::Report;
use super::support::lease_intervals::WorkerRuns;
use crate::history::Claimed;
use crate::verdict::Finding;
use crate::workload::workers::LABELED_TASK;

/// The log position of each claim, with the id of the claimed run.
type Claims = Vec<(u64, u64)>;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("fair_turns");
    let work_log = WorkerRuns::new(facts);
    // By queue and task.
    let mut claims: BTreeMap<&str, BTreeMap<&str, Claims>> = BTreeMap::new();
    // Fairness applies only among runs of one priority.
    for (run, token, lease) in work_log.all().filter(|(run, ..)| !work_log.prioritized.contains(run)) {
        let claim = lease.first().value;
        // In this workload, every part that a worker claims belongs to a broadcast.
        if claim.part_of.is_none() {
            claims.entry(&claim.queue).or_default().entry(&claim.task).or_default().push((token.0, run.0));
        }
    }
    claims.values_mut().flat_map(BTreeMap::values_mut).for_each(|task_claims| task_claims.sort_unstable());
    for (run, by_token) in &work_log.runs {
        let Some((token, lease)) = by_token.first_key_value() else { continue };
        let claimed = lease.first();
        // Skip `LABELED_TASK`, which only some workers can run, and unnamed tasks, which have no fair key.
        let is_part = claimed.value.part_of.is_some();
        if !is_part && (claimed.value.task == LABELED_TASK || claimed.value.task.parse::<TaskId>().is_ok()) {
            continue;
        }
        if work_log.limited_queues.contains(claimed.value.queue.as_str()) || work_log.prioritized.contains(run) {
            continue;
        }
        let (Some(fired), Some(taken)) =
            (facts.entry(index_of(campanile_model::Token(run.0))), facts.entry(index_of(*token)))
        else {
            continue;
        };
        // No worker sees the claim of a run that is cancelled at the same time.
        let span = fired.t..=taken.t.max(claimed.t);
        if !facts.is_calm(*span.start(), *span.end()) || work_log.cancel_requested.values().any(|t| span.contains(t)) {
            continue;
        }
        if is_part {
            let ahead = claims_ahead_of_part(&work_log, claimed.value);
            // One claim may have been on its way when the part was made.
            report.check(ahead <= 1, claimed.t, || {
                format!("worker {} got other runs in {ahead} claims while its part {run} waited", claimed.value.worker)
            });
            continue;
        }
        let of_queue = &claims[claimed.value.queue.as_str()];
        let own = &of_queue[claimed.value.task.as_str()];
        let before = own.partition_point(|claim| claim.0 < token.0).checked_sub(1).map_or(0, |last| own[last].0);
        // From this position on, the run was the first of its task in the queue.
        let since = before.max(run.0);
        let others = of_queue.iter().filter(|(task, _)| ![claimed.value.task.as_str(), LABELED_TASK].contains(task));
        for (other, task_claims) in others {
            let overtaking = task_claims.partition_point(|claim| claim.0 <= since)
                ..task_claims.partition_point(|claim| claim.0 < token.0);
            // A released run keeps its position and may be claimed again, so count distinct runs.
            let overtaking: BTreeSet<u64> = task_claims[overtaking].iter().map(|(_, run)| *run).collect();
            report.check(overtaking.len() <= 1, claimed.t, || {
                format!(
                    "{} runs of task {other} were claimed ahead of run {run} of task {}, whose turn it was",
                    overtaking.len(),
                    claimed.value.task
                )
            });
        }
    }
    report.finish_if_any("tasks that share a queue")
}

/// Counts the claims in which a part's worker got other runs of the queue while the part waited.
fn claims_ahead_of_part(work_log: &WorkerRuns<'_>, part: &Claimed) -> usize {
    let waiting = index_of(campanile_model::Token(part.run.0)) + 1..index_of(part.token);
    let claims = work_log.all().map(|(_, _, lease)| lease.first().value);
    let ahead =
        claims.filter(|claim| claim.part_of.is_none() && claim.worker == part.worker && claim.queue == part.queue);
    ahead.map(|claim| index_of(claim.token)).filter(|index| waiting.contains(index)).collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{Event, WorkEvent};
    use crate::plan::Fault;
    use crate::verdict::Finding;

    const NAME: &str = "fair_turns";

    /// Fires runs of `many` in entries 3 to 5 and one of `few` in entry 6, and claims them in the order of `runs`.
    fn claimed(script: Script, runs: [u64; 4]) -> Script {
        let script = (3..30).fold(script, Script::entry);
        runs.into_iter().zip(20..).fold(script, |script, (run, token)| {
            script.claimed_of(if run == 6 { "few" } else { "many" }, "x", run, token, 1, 0)
        })
    }

    #[test]
    fn the_part_of_a_broadcast_goes_first() {
        let with_part = |runs| {
            let mut history = claimed(Script::new(), runs).done();
            for timed in &mut history.events {
                if let Event::Work(WorkEvent::Claimed(claim)) = &mut timed.event
                    && claim.task == "few"
                {
                    claim.part_of = Some(run(2));
                }
            }
            super::check(&super::Facts::new(&history))
        };
        assert!(matches!(with_part([3, 6, 4, 5]), Finding::Held { .. }));
        assert!(matches!(with_part([3, 4, 6, 5]), Finding::Violated(_)));
    }

    #[test]
    fn tasks_take_turns() {
        accepts(NAME, claimed(Script::new(), [3, 6, 4, 5]));
        accepts(NAME, claimed(Script::new(), [6, 3, 4, 5]));
        refuses(NAME, claimed(Script::new(), [3, 4, 6, 5]));
        refuses(NAME, claimed(Script::new(), [3, 4, 5, 6]));
        not_applicable(NAME, claimed(Script::new().begin(0, Fault::LeaderInMinority), [3, 4, 5, 6]));
    }
}
