//! Checks that a run has one live attempt at a time, and one outcome.
//!
//! The log starts a new attempt only after the previous one has ended: its outcome was recorded, its node was fenced,
//! or it had no owner. Only the owner delivers an attempt, and a finished run never changes. The checker compares each
//! run's consecutive rows with each other, with the nodes' fences, and with the requests that receivers got.

use campanile_model::{AttemptResult, RunState};

use super::index::{Delivered, Facts, RunFacts, index_of};
use super::report::Report;
use super::support::latency_bounds::LatencyBounds;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("attempt_exclusive");
    let transit = LatencyBounds::new(facts.history);
    for (id, run) in &facts.runs {
        for pair in run.rows.windows(2) {
            let before = pair[0].value;
            let after = pair[1].value;
            report.check(!before.state.is_finished(), pair[1].t, || {
                format!("run {id} was already {} when entry {} wrote it again", before.state.as_str(), after.index)
            });
            let ended = after.last.as_ref().filter(|last| last.token == before.token);
            // An attempt may fail in the same entry in which a retry-now request starts the next one.
            let has_outcome = ended.is_some_and(|last| last.result != AttemptResult::OutcomeUnknown);
            let retried_now = has_outcome && run.had_retry_now(pair[1].t);
            let repeated = before.state == RunState::Running && after.attempt > before.attempt && !retried_now;
            report.check(!repeated || facts.is_fenced_at(before.owner, before.token, after.index), pair[1].t, || {
                format!(
                    "entry {} repeated attempt {} of run {id}, which node {} still held",
                    after.index, before.attempt, before.owner
                )
            });
        }
        for delivered in &run.deliveries {
            let Some(row) = run.row_for_token(delivered.event.token) else { continue };
            report.check(row.value.owner == delivered.event.node, delivered.t, || {
                let attempt = delivered.event.attempt;
                let node = delivered.event.node;
                let owner = row.value.owner;
                format!("attempt {attempt} of run {id} came from node {node}, but its owner is node {owner}")
            });
        }
        check_overlaps(facts, &transit, run, &mut report);
        check_unknown_outcome(facts, run, &mut report);
        if let Some(end) = run.final_view {
            // Ignore rows written after the final read began: it need not reflect them.
            let last = run.rows.iter().rfind(|row| row.t <= end.t && row.value.state.is_finished());
            report.check(last.is_none_or(|row| row.value.state == end.value.state), end.t, || {
                format!(
                    "run {id} is {} in the final state, but the log finished it in another state",
                    end.value.state.as_str()
                )
            });
        }
    }
    report.finish_if_any("run rows or deliveries")
}

/// Checks that a run ends with an unknown outcome only if its node was fenced.
fn check_unknown_outcome(facts: &Facts, run: &RunFacts, report: &mut Report) {
    let [.., before, last] = &run.rows[..] else { return };
    let record = run.final_view.and_then(|end| end.value.attempts.last());
    if before.value.state != RunState::Running
        || record.is_none_or(|record| record.result != AttemptResult::OutcomeUnknown)
    {
        return;
    }
    report.check(facts.is_fenced_at(before.value.owner, before.value.token, last.value.index), last.t, || {
        format!(
            "entry {} abandoned attempt {} of run {}, which node {} still held",
            last.value.index, before.value.attempt, before.value.run, before.value.owner
        )
    });
}

/// Checks attempts that were open at the receiver at the same time. The earlier one must have ended in a way that
/// explains the overlap, or its node must have been fenced.
fn check_overlaps(facts: &Facts, transit: &LatencyBounds, run: &RunFacts, report: &mut Report) {
    let mut by_attempt: Vec<&Delivered> = run.deliveries.iter().collect();
    by_attempt.sort_by_key(|delivered| delivered.event.attempt);
    for pair in by_attempt.windows(2) {
        let earlier = pair[0];
        let later = pair[1];
        let answered_at = earlier.answer.map_or(u64::MAX, |(t, _)| t);
        if earlier.event.attempt == later.event.attempt || later.t >= answered_at {
            continue;
        }
        if !run.rows.is_empty() {
            check_earlier_ended(facts, transit, run, earlier, later, report);
            continue;
        }
        // Without a log, only the final state shows how the earlier attempt ended.
        if earlier.event.node == later.event.node {
            continue;
        }
        let Some(end) = run.final_view else { continue };
        let Some(record) = end.value.attempts.iter().find(|record| record.token == earlier.event.token) else {
            continue;
        };
        report.check(!matches!(record.result, AttemptResult::Succeeded | AttemptResult::Cancelled), later.t, || {
            format!(
                "attempts {} and {} of run {} overlapped at the receiver, and the first is recorded as {:?}",
                earlier.event.attempt, later.event.attempt, later.event.run, record.result
            )
        });
    }
}

/// Checks an attempt that was still unanswered when the next one arrived. Its sender must have been fenced, waited for
/// the full timeout, or lost the connection.
fn check_earlier_ended(
    facts: &Facts,
    transit: &LatencyBounds,
    run: &RunFacts,
    earlier: &Delivered,
    later: &Delivered,
    report: &mut Report,
) {
    let node = earlier.event.node;
    let token = earlier.event.token;
    if facts.is_fenced_at(node, token, index_of(later.event.token)) {
        return report.count_check();
    }
    let mut records =
        run.rows.iter().filter_map(|row| row.value.last.as_ref().map(|record| (row.value.version, record)));
    let Some((version, record)) = records.find(|(_, record)| record.token == token) else { return };
    let is_explained = match (record.result, record.status) {
        (AttemptResult::TimedOut, _) => {
            let Some(spec) = facts.spec(earlier.event.task, version) else { return };
            let Some(row) = run.row_for_token(token) else { return };
            let begun = transit.earliest_start(node, earlier.t);
            let timeout = facts.timeout_range(spec, row.value, begun).0 - begun;
            later.t + transit.drift_allowance(timeout, begun, later.t) >= begun + timeout
        }
        (_, status) => status.is_none(),
    };
    report.check(is_explained, later.t, || {
        format!(
            "attempts {} and {} of run {} overlapped at the receiver: the first arrived {} ms earlier, was not \
             answered, and is recorded as {:?}",
            earlier.event.attempt,
            later.event.attempt,
            later.event.run,
            (later.t as i64 - earlier.t as i64) / 1000,
            record.result
        )
    });
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::{Action, RunRow};
    use campanile_model::api::Change;
    use campanile_model::{AttemptRecord, AttemptResult, Millis, NodeId, RunState};

    const NAME: &str = "attempt_exclusive";

    #[test]
    fn repeating_a_running_attempt_needs_a_fence() {
        let run = fired(5, 10);
        let second = changed(&attempt(&run, 2, 7), |row| row.owner = NodeId(2));
        refuses(NAME, Script::new().row(&run).row(&second));
        accepts(NAME, Script::new().row(&run).node_row(6, 1, 1, 6, false).row(&second));
        refuses(NAME, Script::new().row(&run).node_row(6, 3, 1, 6, false).row(&second));
        accepts(NAME, Script::new().row(&run).row(&retrying(&run, 6, 20)).row(&second));
        let unowned = changed(&run, |row| row.owner = NodeId(0));
        accepts(NAME, Script::new().row(&unowned).row(&second));
    }

    #[test]
    fn attempt_may_end_in_the_entry_of_a_retry_now() {
        let run = fired(5, 10);
        let second = attempt(&run, 2, 6);
        let ended_as = |result| changed(&second, |row| row.last = Some(record(&run, result)));
        let retry_now = || Script::new().row(&run).invoke(1, Action::RetryNow { run: run.run });
        accepts(NAME, retry_now().row(&ended_as(AttemptResult::Failed)));
        refuses(NAME, retry_now().row(&ended_as(AttemptResult::OutcomeUnknown)));
        refuses(NAME, retry_now().row(&second));
        refuses(NAME, Script::new().row(&run).row(&ended_as(AttemptResult::Failed)));
    }

    #[test]
    fn unknown_outcome_needs_a_fence() {
        let run = fired(5, 10);
        let failed = ended(&run, 7, RunState::Failed);
        let given_up = |script: Script| {
            script.row(&failed).final_view(&failed, |view| view.attempts[0].result = AttemptResult::OutcomeUnknown)
        };
        accepts(NAME, given_up(Script::new().row(&run).node_row(6, 1, 1, 6, false)));
        refuses(NAME, given_up(Script::new().row(&run)));
    }

    #[test]
    fn finished_run_never_changes() {
        let run = fired(5, 10);
        let end = ended(&run, 6, RunState::Succeeded);
        refuses(NAME, Script::new().row(&run).row(&end).row(&ended(&run, 7, RunState::Failed)));
        refuses(NAME, Script::new().row(&run).row(&end).final_run(&ended(&run, 6, RunState::Failed)));
    }

    #[test]
    fn only_the_owner_delivers() {
        let run = fired(5, 10);
        let by_another = changed(&run, |row| row.owner = NodeId(2));
        accepts(NAME, Script::new().row(&run).deliver(1, &run));
        refuses(NAME, Script::new().row(&run).deliver(1, &by_another));
    }

    #[test]
    fn overlap_without_a_log_is_judged_by_the_final_state() {
        let run = fired(5, 10);
        let second = changed(&attempt(&run, 2, 7), |row| row.owner = NodeId(2));
        let end = ended(&second, 8, RunState::Succeeded);
        let overlapping = || Script::new().real().deliver(1, &run).at(100).deliver(2, &second);
        let first_is = |result| overlapping().final_view(&end, |view| view.attempts.insert(0, record(&run, result)));
        accepts(NAME, first_is(AttemptResult::OutcomeUnknown));
        refuses(NAME, first_is(AttemptResult::Succeeded));
    }

    #[test]
    fn overlap_needs_a_timeout_or_a_lost_connection() {
        let run = fired(5, 10);
        let put = || put_with(|spec| spec.timeout = Millis(2000));
        let ended_as = |result, status| {
            changed(&retrying(&run, 6, 20), |row| row.last = Some(AttemptRecord { status, ..record(&run, result) }))
        };
        let together = |first: &RunRow, ms: u64| {
            let put = Script::new().invoke(1, put()).wrote(1, Change::Created, 1);
            let second = attempt(first, 2, 7);
            put.at(100).row(&run).row(first).row(&second).deliver(1, &run).at(100 + ms).deliver(2, &second)
        };
        let timed_out = ended_as(AttemptResult::TimedOut, None);
        accepts(NAME, together(&timed_out, 1987));
        refuses(NAME, together(&timed_out, 1986));
        accepts(NAME, together(&ended_as(AttemptResult::Failed, None), 10));
        refuses(NAME, together(&ended_as(AttemptResult::Failed, Some(500)), 10));
        let answered = together(&ended_as(AttemptResult::Failed, Some(500)), 10);
        accepts(NAME, answered.answer(1, 500));
    }
}
