//! Checks that each run follows the run state machine, by comparing its consecutive rows.
//!
//! A run starts as pending or running, or is cancelled by the entry that fired it. Its occurrence, version, due time
//! and fire time never change. Only legal transitions follow, and `retry_at` and `finished_at` must fit the state. The
//! `attempt_exclusive` checker verifies that a finished run stays unchanged.

use campanile_model::{AttemptResult, RunState};

use super::index::{At, Facts};
use super::report::Report;
use crate::history::RunRow;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("run_states");
    for (id, run) in &facts.runs {
        if let Some(fire) = run.rows.first() {
            let (state, attempt, index) = (fire.value.state, fire.value.attempt, fire.value.index);
            report.check(index == id.place().index(), fire.t, || {
                format!(
                    "the id of run {id} refers to entry {}, but the run first appears in entry {index}",
                    id.place().index()
                )
            });
            let is_valid_start = match state {
                RunState::Pending => attempt == 0,
                RunState::Running => attempt == 1,
                RunState::Cancelled => attempt <= 1,
                _ => false,
            };
            report
                .check(is_valid_start, fire.t, || format!("run {id} began as {} in attempt {attempt}", state.as_str()));
        }
        for row in &run.rows {
            check_timestamps(facts, row, &mut report);
        }
        for pair in run.rows.windows(2) {
            let (before, after) = (pair[0].value, pair[1].value);
            report.check(same_run(before, after), pair[1].t, || {
                format!("an immutable field of run {id} was changed by entry {}", after.index)
            });
            report.check(before.state.is_finished() || is_valid_transition(before, after), pair[1].t, || {
                format!(
                    "entry {} took run {id} from {} in attempt {} to {} in attempt {}",
                    after.index,
                    before.state.as_str(),
                    before.attempt,
                    after.state.as_str(),
                    after.attempt
                )
            });
        }
        if let Some(At { t, value: view }) = run.final_view {
            report.check(view.finished_at.is_some() == view.state.is_finished(), t, || {
                format!("run {id} is {}, but its finished_at is {:?}", view.state.as_str(), view.finished_at)
            });
            if view.state == RunState::Succeeded {
                let last = view.attempts.last();
                let last_succeeded =
                    last.is_some_and(|last| last.result == AttemptResult::Succeeded && last.number == view.attempt);
                report.check(last_succeeded, t, || {
                    format!("run {id} has succeeded, but its last attempt has not: {last:?}")
                });
            }
        }
    }
    report.finish_if_any("run rows, or final runs")
}

fn check_timestamps(facts: &Facts, row: &At<&RunRow>, report: &mut Report) {
    let RunRow { run, index, state, retry_at, finished_at, .. } = row.value;
    // A buffered run whose task has stopped buffering is started by a timer, at once.
    let is_released = *state == RunState::Pending && retry_at.is_some() && *retry_at == facts.entry_time(*index);
    let has_timer = *state == RunState::Retrying || is_released;
    let fits = finished_at.is_some() == state.is_finished() && retry_at.is_some() == has_timer;
    report.check(fits, row.t, || {
        format!("run {run} is {} with retry_at {retry_at:?} and finished_at {finished_at:?}", state.as_str())
    });
    if let (Some(finished_at), Some(entry)) = (finished_at, facts.entry(*index)) {
        report.check(*finished_at == entry.time, row.t, || {
            format!("run {run} has finished_at {finished_at}, but entry {index} has timestamp {}", entry.time)
        });
    }
}

fn same_run(a: &RunRow, b: &RunRow) -> bool {
    (a.occurrence, a.version, a.due_at, a.fired_at) == (b.occurrence, b.version, b.due_at, b.fired_at)
}

/// Returns whether one entry can move an unfinished run from `before` to `after`. One entry may both start and cancel
/// an attempt.
fn is_valid_transition(before: &RunRow, after: &RunRow) -> bool {
    use RunState::*;
    let same = after.attempt == before.attempt;
    let next = after.attempt == before.attempt + 1;
    match (before.state, after.state) {
        (Pending, Pending) | (Retrying, Retrying) => same,
        (Pending | Retrying, Running) => next,
        // An attempt whose owner was lost is repeated, an attempt without an owner restarts, or the row is rewritten
        // unchanged.
        (Running, Running) => next || (same && (after.token == before.token || before.is_unowned())),
        (Running, Retrying | Succeeded | Failed | TimedOut | Missed) => same,
        // The run's deadline has passed, which `run_ends` verifies.
        (Pending | Retrying, Failed) => same,
        (_, Cancelled) => same || next,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use campanile_model::{NodeId, RunId, RunState};

    const NAME: &str = "run_states";

    #[test]
    fn only_legal_transitions_are_accepted() {
        let run = fired(5, 10);
        let retrying = retrying(&run, 6, 20);
        let second = attempt(&retrying, 2, 7);
        accepts(NAME, Script::new().row(&run).row(&retrying).row(&second).row(&ended(&second, 8, RunState::Succeeded)));
        accepts(NAME, Script::new().row(&run).row(&ended(&attempt(&run, 2, 6), 6, RunState::Cancelled)));
        let waiting = pending(&run);
        accepts(NAME, Script::new().row(&waiting).row(&attempt(&waiting, 1, 6)));
        refuses(NAME, Script::new().row(&waiting).row(&ended(&waiting, 6, RunState::Succeeded)));
        accepts(NAME, Script::new().row(&waiting).row(&ended(&waiting, 6, RunState::Failed)));
        refuses(NAME, Script::new().row(&retrying));
        refuses(NAME, Script::new().row(&ended(&run, 5, RunState::Succeeded)));
        refuses(NAME, Script::new().row(&run).row(&attempt(&run, 3, 6)));
        refuses(NAME, Script::new().row(&run).row(&attempt(&run, 1, 6)));
        let unowned = changed(&run, |row| row.owner = NodeId(0));
        accepts(NAME, Script::new().row(&unowned).row(&attempt(&run, 1, 6)));
        refuses(NAME, Script::new().row(&run).row(&retrying).row(&ended(&retrying, 8, RunState::Succeeded)));
        refuses(NAME, Script::new().row(&run).row(&retrying).row(&pending(&attempt(&run, 1, 7))));
    }

    #[test]
    fn run_identity_never_changes() {
        let run = fired(5, 10);
        let end = ended(&run, 6, RunState::Succeeded);
        refuses(NAME, Script::new().row(&run).row(&changed(&end, |row| row.version = 2)));
        refuses(NAME, Script::new().row(&changed(&run, |row| row.run = RunId(7 << 16))));
    }

    #[test]
    fn times_fit_the_state() {
        let run = fired(5, 10);
        let end = ended(&run, 6, RunState::Succeeded);
        refuses(NAME, Script::new().row(&run).row(&changed(&end, |row| row.finished_at = None)));
        refuses(NAME, Script::new().row(&changed(&run, |row| row.retry_at = Some(second(20)))));
        refuses(NAME, Script::new().row(&run).at(30_000).entry(6).row(&end));
    }

    #[test]
    fn succeeded_run_needs_a_successful_attempt() {
        let end = ended(&fired(5, 10), 6, RunState::Succeeded);
        accepts(NAME, Script::new().real().final_run(&end));
        refuses(NAME, Script::new().real().final_view(&end, |view| view.attempts.clear()));
        refuses(NAME, Script::new().real().final_view(&end, |view| view.finished_at = None));
    }
}
