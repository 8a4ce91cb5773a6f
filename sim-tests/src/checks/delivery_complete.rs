//! Checks that deliveries and runs agree, and that no run gets stuck.
//!
//! A succeeded run has a delivery that was answered with 2xx. Every delivery belongs to an attempt that was committed
//! earlier. At the end of a converged history, an unfinished run is either within its time limit or waits for another
//! run of its task, or for its resume.

use std::collections::BTreeSet;

use campanile_model::{Millis, Origin, RunId, RunState, TaskId, TaskStatus, Timestamp, Token};

use super::index::{At, Delivered, Facts, RunFacts};
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("delivery_complete");
    for (id, run) in &facts.runs {
        for delivered in &run.deliveries {
            check_committed(facts, *id, run, delivered, &mut report);
        }
        if let Some(last) = LastState::of(run).filter(|last| last.state == RunState::Succeeded) {
            // Without a log, `last.t` is when the final read began, and the run may have succeeded during that read.
            let by = if run.rows.is_empty() { u64::MAX } else { last.t };
            let arrived = run.deliveries.iter().any(|delivered| {
                delivered.event.token == last.token && delivered.t <= by && delivered.answered_success()
            });
            report.check(arrived, last.t, || {
                format!("run {id} succeeded under token {}, but no receiver answered that attempt with 2xx", last.token)
            });
        }
    }
    if facts.converged.is_some() {
        check_no_stuck_runs(facts, &mut report);
    }
    report.finish_if_any("deliveries or runs")
}

/// The last known state of a run.
struct LastState {
    t: u64,
    task: TaskId,
    origin: Origin,
    version: u32,
    state: RunState,
    token: Token,
    retry_at: Option<Timestamp>,
    /// When the run last made progress, as far as is known.
    since: u64,
}

impl LastState {
    fn of(run: &RunFacts) -> Option<Self> {
        let by_the_log = run.rows.last().map(|At { t, value: row }| Self {
            t: *t,
            task: row.occurrence.task,
            origin: row.occurrence.origin,
            version: row.version,
            state: row.state,
            token: row.token,
            retry_at: row.retry_at,
            since: *t,
        });
        // Without a log, the last delivery is the only evidence of progress.
        by_the_log.or_else(|| {
            run.final_view.map(|At { t, value: view }| Self {
                t,
                task: view.task_id,
                origin: view.occurrence_id.origin,
                version: view.version,
                state: view.state,
                token: view.fencing_token,
                retry_at: view.retry_at,
                since: run.deliveries.last().map_or(t, |delivered| delivered.t),
            })
        })
    }
}

fn check_committed(facts: &Facts, id: RunId, run: &RunFacts, delivered: &Delivered, report: &mut Report) {
    let delivery = delivered.event;
    if facts.has_log() {
        let row = run.row_for_token(delivery.token);
        let is_committed = row.is_some_and(|row| {
            row.t <= delivered.t
                && (row.value.attempt, row.value.occurrence) == (delivery.attempt, delivery.occurrence)
                && delivery.attempt > 0
        });
        report.check(is_committed, delivered.t, || {
            format!(
                "attempt {} of run {id} arrived under token {} before any entry had committed it",
                delivery.attempt, delivery.token
            )
        });
    } else if let Some(end) = run.final_view {
        report.check(end.value.occurrence_id == delivery.occurrence, delivered.t, || {
            format!(
                "run {id} arrived with occurrence {}, but belongs to {}",
                delivery.occurrence, end.value.occurrence_id
            )
        });
    }
    let fits = (delivery.occurrence.task, delivery.occurrence.scheduled_at) == (delivery.task, delivery.scheduled_at);
    report.check(fits && delivery.signed != Some(false), delivered.t, || {
        format!("delivery {} of run {id} has inconsistent headers or a wrong signature", delivery.delivery)
    });
}

fn check_no_stuck_runs(facts: &Facts, report: &mut Report) {
    let end = facts.history.end();
    for last in runs_at_end(facts) {
        let run = last.run;
        let state = last.state.as_str();
        report.check(!last.is_stuck, end, || {
            format!("run {run} is stuck: it is still {state} at the end of the history")
        });
    }
}

/// The state of a run at the end of the history.
pub struct RunAtEnd {
    pub run: RunId,
    pub t: u64,
    pub state: RunState,
    /// The run is unfinished and past its time limit.
    pub is_stuck: bool,
}

/// Returns the last known state of every run.
pub fn runs_at_end(facts: &Facts) -> Vec<RunAtEnd> {
    let end = facts.history.end();
    let lasts = || facts.runs.iter().filter_map(|(id, run)| Some((id, LastState::of(run)?)));
    let busy_tasks: BTreeSet<TaskId> = lasts()
        .filter(|(_, last)| matches!(last.state, RunState::Running | RunState::Retrying))
        .map(|(_, last)| last.task)
        .collect();
    let runs = lasts().map(|(id, last)| {
        let deadline = match last.state {
            RunState::Running => step_deadline(facts, last.since, timeout(facts, &last)),
            RunState::Retrying => step_deadline(
                facts,
                last.retry_at.map_or(last.since, |retry_at| facts.since_start(retry_at)),
                Millis(0),
            ),
            RunState::Pending if busy_tasks.contains(&last.task) => u64::MAX,
            RunState::Pending if last.origin == Origin::Schedule && is_paused(facts, last.task) => u64::MAX,
            RunState::Pending => step_deadline(facts, last.since, Millis(0)),
            _ => u64::MAX,
        };
        RunAtEnd { run: *id, t: last.t, state: last.state, is_stuck: end > deadline }
    });
    runs.collect()
}

fn is_paused(facts: &Facts, task: TaskId) -> bool {
    facts.tasks.get(&task).and_then(|task| task.rows.last()).is_some_and(|row| row.value.status == TaskStatus::Paused)
}

/// Returns when a step that starts at `from` and lasts `takes` must be over. Allows for the lateness bound, for
/// receiver faults and, with small connection limits, for the wait for a connection after healing.
fn step_deadline(facts: &Facts, from: u64, takes: Millis) -> u64 {
    let connection_wait = facts.connection_wait();
    let from = if connection_wait > 0 {
        from.max(facts.healed.unwrap_or_default()).saturating_add(connection_wait)
    } else {
        from
    };
    let takes = takes.0.saturating_mul(1000);
    let over = facts.deadline(from).saturating_add(takes);
    let quiet = facts.receiver_faults.first_quiet(from, takes + facts.lateness_bound());
    over.max(quiet.saturating_add(takes).saturating_add(facts.lateness_bound()))
}

fn timeout(facts: &Facts, last: &LastState) -> Millis {
    facts.spec(last.task, last.version).map_or(Millis::from_secs(30), |spec| spec.timeout)
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;
    use crate::history::{Event, FinalRead};
    use crate::plan::Fault;
    use campanile_model::NodeId;

    const NAME: &str = "delivery_complete";

    fn running() -> Script {
        Script::new().at(10_000).entry(5).row(&fired(5, 10))
    }

    #[test]
    fn success_needs_a_successful_delivery() {
        let run = fired(5, 10);
        let end = ended(&run, 6, RunState::Succeeded);
        accepts(NAME, running().deliver(1, &run).answer(1, 204).row(&end));
        refuses(NAME, running().row(&end));
        refuses(NAME, running().deliver(1, &run).row(&end));
        refuses(NAME, running().deliver(1, &run).answer(1, 500).row(&end));
        refuses(NAME, running().row(&end).at(10_001).deliver(1, &run).answer(1, 200));
        accepts(NAME, Script::new().real().deliver(1, &run).answer(1, 200).final_run(&end));
        let begun = FinalRead::Begun;
        let reading = Script::new().real().event(Event::FinalState { node: NodeId(1), read: begun }).at(20_000);
        accepts(NAME, reading.deliver(1, &run).answer(1, 200).final_run(&end));
        refuses(NAME, Script::new().real().final_run(&end));
    }

    #[test]
    fn delivery_needs_a_committed_attempt() {
        let run = fired(5, 10);
        accepts(NAME, running().deliver(1, &run));
        refuses(NAME, Script::new().entry(5).deliver(1, &run));
        refuses(NAME, Script::new().entry(5).deliver(1, &run).at(1).row(&run));
        refuses(NAME, running().deliver(1, &attempt(&run, 2, 6)));
        refuses(NAME, running().deliver(1, &changed(&run, |row| row.attempt = 2)));
        refuses(NAME, running().delivery(1, &run, |delivery| delivery.scheduled_at = second(11)));
        refuses(NAME, running().delivery(1, &run, |delivery| delivery.signed = Some(false)));
        let other = changed(&run, |row| row.occurrence = fired(6, 20).occurrence);
        refuses(NAME, Script::new().real().deliver(1, &other).final_run(&run));
    }

    #[test]
    fn stuck_running_run_is_a_violation() {
        // Timeout 30 s, bound 2 s.
        accepts(NAME, running().at(42_000).converged());
        refuses(NAME, running().at(42_001).converged());
        permits(NAME, running().at(42_001).entry(6));
        let hung = || running().begin(0, Fault::ReceiverHangs).at(60_000).end(0);
        accepts(NAME, hung().at(92_000).converged());
        refuses(NAME, hung().at(92_001).converged());
    }

    #[test]
    fn stuck_retry_is_a_violation() {
        let retry = || running().row(&retrying(&fired(5, 10), 6, 20));
        accepts(NAME, retry().at(22_000).converged());
        refuses(NAME, retry().at(22_001).converged());
    }

    #[test]
    fn pending_run_needs_a_live_run_of_its_task() {
        let waits = || Script::new().at(10_000).row(&pending(&fired(5, 10))).at(20_000);
        refuses(NAME, waits().converged());
        accepts(NAME, waits().row(&fired(6, 20)).converged());
        accepts(NAME, waits().task_is(6, 1, TaskStatus::Paused).converged());
    }
}
