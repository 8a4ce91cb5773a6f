//! Checks how workers' runs end, by comparing the responses that workers recorded with the final state.
//!
//! - Only the worker that holds a run can complete it, and its result is recorded once.
//! - Every triggered run has finished by the end.
//! - A run that a worker started is never missed, and a run that was claimed but never started does not fail.
//! - A webhook run is a dead letter exactly if it failed permanently, for as long as dead letters are retained.
//! - A callback is retried for a long time before it is abandoned.

use campanile_model::RunState;
use campanile_model::api::WorkResult;
use campanile_seam::sim::Bound;

use super::index::Facts;
use super::report::Report;
use super::support::lease_intervals::{Completion, WorkerLease, WorkerRuns};
use crate::history::{CompletionOutcome, LateCompletion, ProcessAttempt};
use crate::verdict::Finding;

/// The fewest attempts of a callback before it is abandoned: at least one an hour for a day.
const MIN_CALLBACK_ATTEMPTS: u32 = 24;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("work_done");
    let worker_runs = WorkerRuns::new(facts);
    for (run, token, lease) in worker_runs.all() {
        let next = worker_runs.runs[&run].range(token..).nth(1).map(|(_, next)| next.first().t);
        let accepted = || lease.completions.iter().filter(|completion| completion.is_accepted());
        for completion in accepted() {
            let is_earlier_duplicate = |before: &Completion| {
                before.sent_at < completion.sent_at && before.result == completion.result && before.may_have_applied()
            };
            let is_stale = next.is_some_and(|next| completion.sent_at > next);
            let is_repeated = lease.completions.iter().any(is_earlier_duplicate);
            report.check(!is_stale || is_repeated, completion.t, || {
                format!(
                    "a completion of run {run} with token {token} was accepted after another worker had claimed \
                     the run"
                )
            });
            let is_last = completion.result != WorkResult::Succeed || next.is_none();
            report.check(is_last, completion.t, || {
                format!("run {run} succeeded with token {token}, but was claimed again")
            });
        }
        let mut results = accepted().filter(|completion| !completion.is_release()).map(|completion| completion.result);
        let first = results.next();
        report.check(results.all(|other| Some(other) == first), lease.first().t, || {
            format!("run {run} both succeeded and failed with token {token}")
        });
    }
    check_repeated_releases(facts, &worker_runs, &mut report);
    for late in &worker_runs.late_reports {
        let is_next = |next: &&ProcessAttempt| next.token > late.token && next.from < late.sent_at;
        let was_reassigned =
            worker_runs.process_executions.get(&late.run).is_some_and(|served| served.iter().any(is_next));
        report.check(!late.accepted || !was_reassigned, late.sent_at, || {
            let LateCompletion { run, token, .. } = late;
            format!(
                "a late failure of run {run} with token {token} was accepted after another worker had started \
                 the run"
            )
        });
    }
    match worker_runs.closed {
        Some(closed) => check_final_state(facts, &worker_runs, closed, &mut report),
        // Without the final states, the checker would pass without having checked them.
        None => {
            let has_converged = facts.healed.is_some_and(|healed| facts.converged >= Some(healed));
            if has_converged && !worker_runs.triggered.is_empty() {
                report.violated(
                    facts.history.end(),
                    "the cluster converged, but the workload did not record the final states of its runs",
                );
            }
        }
    }
    report.finish_if_any("workers")
}

/// Checks that a repeated release gets the same response as the first, while the run exists and until another worker
/// releases it.
fn check_repeated_releases(facts: &Facts, worker_runs: &WorkerRuns, report: &mut Report) {
    // With these limits lowered, finished runs may be removed early, and nodes release the runs that do not fit in a
    // response.
    let relevant_bounds = [Bound::LedgerEntries, Bound::FinishedKept, Bound::DeletedKept, Bound::PageBytes];
    if relevant_bounds.iter().any(|bound| facts.history.header.bounds.contains_key(bound.name())) {
        return;
    }
    for (run, token, lease) in worker_runs.all() {
        let is_release = |completion: &&Completion| completion.is_release();
        for again in lease.completions.iter().filter(is_release) {
            let is_lost = matches!(again.response, CompletionOutcome::Refused { code } if code == "lease_lost");
            let mut before = lease.completions.iter().filter(is_release);
            let was_accepted = before.any(|before| before.is_accepted() && before.t <= again.sent_at);
            let next = worker_runs.runs[&run].range(token..).skip(1).flat_map(|(_, next)| &next.completions);
            let released_by_other =
                next.filter(is_release).any(|next| next.may_have_applied() && next.sent_at < again.t);
            report.check(!is_lost || !was_accepted || released_by_other, again.t, || {
                format!("run {run} was released with token {token}, but repeating the release returned lease_lost")
            });
        }
    }
}

fn check_final_state(facts: &Facts, worker_runs: &WorkerRuns, closed: u64, report: &mut Report) {
    // With a lowered ledger limit, runs may be compacted early.
    let runs_are_retained = !facts.history.header.bounds.contains_key(Bound::LedgerEntries.name());
    // A finished task is removed with its runs after a retention period, which may be short.
    let retention = facts.history.header.bounds.get(Bound::FinishedKept.name()).map_or(u64::MAX, |ms| ms * 1000);
    let is_retained = |at: u64| closed.saturating_sub(at).saturating_add(facts.clock_error()) < retention;
    for (run, _) in worker_runs.triggered.iter().filter(|(_, at)| runs_are_retained && is_retained(**at)) {
        let is_fan_out = worker_runs.fan_outs.iter().any(|joined| joined.run == *run);
        let exists =
            is_fan_out || worker_runs.final_states.contains_key(run) || worker_runs.node_runs.contains_key(run);
        report.check(exists, closed, || format!("run {run} was triggered, but is missing from the final state"));
    }
    for (run, state, is_dead) in &worker_runs.webhooks {
        let has_failed = matches!(state, RunState::Failed | RunState::TimedOut);
        report.check(has_failed == *is_dead, closed, || {
            let article = if *is_dead { "a" } else { "not a" };
            format!("webhook run {run} is {}, but is {article} dead letter", state.as_str())
        });
    }
    for (task, is_dead) in &worker_runs.failing_webhooks {
        report.check(*is_dead, closed, || {
            format!("the webhook of one-time task {task} failed permanently, but left no dead letter")
        });
    }
    for (run, state, attempt) in &worker_runs.callbacks {
        let is_given_up = matches!(state, RunState::Failed | RunState::TimedOut);
        report.check(!is_given_up || *attempt >= MIN_CALLBACK_ATTEMPTS, closed, || {
            format!("callback run {run} must be retried for a day, but was abandoned at attempt {attempt}")
        });
    }
    for (run, state) in &worker_runs.final_states {
        report.check(state.is_finished(), closed, || format!("run {run} is still {} at the end", state.as_str()));
        let completions = worker_runs
            .runs
            .get(run)
            .into_iter()
            .flat_map(|by_token| by_token.values())
            .flat_map(|lease| &lease.completions);
        let succeeded: Vec<&Completion> =
            completions.filter(|completion| completion.result == WorkResult::Succeed).collect();
        let is_started =
            worker_runs.runs.get(run).is_some_and(|by_token| by_token.values().any(WorkerLease::is_started));
        let is_missed = *state == RunState::Missed && is_started;
        report.check(!is_missed, closed, || format!("run {run} is missed, although a worker had started it"));
        let has_failed = matches!(state, RunState::Failed | RunState::TimedOut);
        // A part assigned to one worker fails unstarted if that worker has gone.
        let is_idle = |lease: &WorkerLease| {
            lease.heartbeats.is_empty() && lease.completions.is_empty() && lease.first().value.part_of.is_none()
        };
        let failed_unstarted =
            has_failed && worker_runs.runs.get(run).is_some_and(|by_token| by_token.values().all(is_idle));
        report.check(!failed_unstarted, closed, || {
            format!("run {run} is {}, although no worker had started it", state.as_str())
        });
        // The trigger got no response and was repeated after its idempotency key had expired, so the new run replaced
        // this one without the client knowing its id.
        let is_replaced =
            !worker_runs.triggered.contains_key(run) && worker_runs.replaced_by.get(run).is_some_and(|to| to > run);
        let is_consistent = match state {
            RunState::Succeeded => succeeded.iter().any(|completion| completion.may_have_applied()),
            RunState::Cancelled if !worker_runs.cancel_requested.contains_key(run) && !is_replaced => false,
            // A run that must stop at once waits for its worker's report, whatever that says.
            RunState::Cancelled if let Some(requested) = worker_runs.cancel_requested.get(run) => {
                !succeeded.iter().any(|completion| completion.is_accepted() && completion.t < *requested)
            }
            _ => !succeeded.iter().any(|completion| completion.is_accepted()),
        };
        report.check(is_consistent, closed, || {
            format!("run {run} is {}, which contradicts the responses to its workers", state.as_str())
        });
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::WorkResult::{Decline, Fail, Release, Succeed};
    use campanile_model::{RunState, TaskId, Token};
    use campanile_seam::sim::Bound;

    use super::super::testing::*;
    use super::MIN_CALLBACK_ATTEMPTS;
    use crate::history::{CompletionOutcome, HeartbeatOutcome, LateCompletion, ProcessAttempt, WorkEvent};

    const NAME: &str = "work_done";

    fn lost() -> CompletionOutcome {
        CompletionOutcome::Refused { code: "lease_lost".into() }
    }

    fn claimed() -> Script {
        Script::new().work(WorkEvent::Triggered { run: run(9) }).at(1000).claimed("x", 9, 20, 1, 1000)
    }

    #[test]
    fn completion_with_a_lost_lease_is_refused() {
        let next = || claimed().at(3000).claimed("y", 9, 21, 1, 3000).at(3500);
        accepts(
            NAME,
            next().completed(9, 20, 3100, Succeed, lost()).completed(9, 21, 3200, Succeed, CompletionOutcome::Accepted),
        );
        refuses(NAME, next().completed(9, 20, 3100, Succeed, CompletionOutcome::Accepted));
        refuses(NAME, next().completed(9, 20, 3100, Fail, CompletionOutcome::Accepted));
        refuses(NAME, next().completed(9, 20, 3100, Release, CompletionOutcome::Accepted));
        let failed_once =
            |response| claimed().completed(9, 20, 1000, Fail, response).at(3000).claimed("y", 9, 21, 2, 3000).at(3500);
        accepts(
            NAME,
            failed_once(CompletionOutcome::Unknown).completed(9, 20, 3100, Fail, CompletionOutcome::Accepted),
        );
        refuses(NAME, failed_once(lost()).completed(9, 20, 3100, Fail, CompletionOutcome::Accepted));
    }

    #[test]
    fn release_may_be_repeated() {
        let back = || {
            claimed().completed(9, 20, 1000, Release, CompletionOutcome::Accepted).at(3000).claimed("y", 9, 21, 1, 3000)
        };
        let again = |script: Script, response| script.at(4000).completed(9, 20, 3900, Release, response);
        accepts(NAME, again(back(), CompletionOutcome::Accepted));
        refuses(NAME, again(back(), lost()));
        // The release is repeated at the instant of the first response.
        refuses(
            NAME,
            claimed().completed(9, 20, 1000, Release, CompletionOutcome::Accepted).completed(
                9,
                20,
                1000,
                Release,
                lost(),
            ),
        );
        accepts(NAME, again(back().with_bound(Bound::LedgerEntries, 4), lost()));
        accepts(NAME, again(back().at(3500).completed(9, 21, 3400, Release, CompletionOutcome::Unknown), lost()));
        accepts(NAME, back().at(4000).completed(9, 20, 3900, Fail, lost()));
    }

    #[test]
    fn late_report_from_a_worker_process_is_refused() {
        let served = ProcessAttempt { worker: "y".into(), run: run(9), token: Token(21), from: 5000, to: 6000 };
        let late_report = |token, asked, accepted| {
            let late = LateCompletion { run: run(9), token: Token(token), sent_at: asked, accepted };
            Script::new().work(WorkEvent::ProcessAttempt(served.clone())).work(WorkEvent::LateCompletion(late))
        };
        accepts(NAME, late_report(20, 5001, false));
        refuses(NAME, late_report(20, 5001, true));
        accepts(NAME, late_report(20, 5000, true));
        accepts(NAME, late_report(21, 7000, true));
    }

    #[test]
    fn result_is_recorded_once() {
        let done = || claimed().completed(9, 20, 1000, Succeed, CompletionOutcome::Accepted).at(1500);
        accepts(NAME, done().completed(9, 20, 1400, Succeed, CompletionOutcome::Accepted));
        accepts(NAME, done().completed(9, 20, 1400, Fail, CompletionOutcome::Refused { code: "run_finished".into() }));
        refuses(NAME, done().completed(9, 20, 1400, Fail, CompletionOutcome::Accepted));
        refuses(NAME, done().claimed("y", 9, 21, 2, 1500));
    }

    #[test]
    fn webhooks_that_failed_for_good_are_dead_letters() {
        let sent = |state, is_dead| {
            Script::new().work(WorkEvent::WebhookEnded { run: run(9), state, is_dead }).work(WorkEvent::Finished)
        };
        accepts(NAME, sent(RunState::Failed, true));
        refuses(NAME, sent(RunState::Failed, false));
        accepts(NAME, sent(RunState::Succeeded, false));
        refuses(NAME, sent(RunState::Succeeded, true));
        let failing_webhook = |is_dead| {
            Script::new().work(WorkEvent::FailedOneShot { task: TaskId(9), is_dead }).work(WorkEvent::Finished)
        };
        accepts(NAME, failing_webhook(true));
        refuses(NAME, failing_webhook(false));
    }

    #[test]
    fn callback_is_retried_for_a_day() {
        let called = |state, attempt| {
            Script::new().work(WorkEvent::Callback { run: run(9), state, attempt }).work(WorkEvent::Finished)
        };
        accepts(NAME, called(RunState::Retrying, 4));
        accepts(NAME, called(RunState::Cancelled, 4));
        refuses(NAME, called(RunState::Failed, MIN_CALLBACK_ATTEMPTS - 1));
        refuses(NAME, called(RunState::TimedOut, 4));
        // A test of real processes may run for longer than a day.
        accepts(NAME, called(RunState::Failed, MIN_CALLBACK_ATTEMPTS));
    }

    #[test]
    fn final_state_matches_the_responses_to_workers() {
        let left = |script: Script, state| {
            let ended = None;
            script.work(WorkEvent::FinalRun { run: run(9), state, ended }).work(WorkEvent::Finished)
        };
        let done = |response| claimed().completed(9, 20, 1000, Succeed, response);
        accepts(NAME, left(done(CompletionOutcome::Accepted), RunState::Succeeded));
        refuses(NAME, left(done(CompletionOutcome::Accepted), RunState::Failed));
        accepts(NAME, left(done(CompletionOutcome::Unknown), RunState::Failed));
        accepts(NAME, left(done(CompletionOutcome::Unknown), RunState::Succeeded));
        refuses(NAME, left(done(lost()), RunState::Succeeded));
        refuses(NAME, left(claimed(), RunState::Running));
        refuses(NAME, left(claimed(), RunState::Cancelled));
        refuses(NAME, left(claimed(), RunState::Failed));
        accepts(NAME, left(claimed().heartbeat(9, 20, 1000, HeartbeatOutcome::Unknown), RunState::Failed));
        let given_back = |script: Script| script.completed(9, 20, 1000, Release, CompletionOutcome::Accepted);
        accepts(NAME, left(given_back(claimed()), RunState::Missed));
        let begun = || claimed().heartbeat(9, 20, 1000, HeartbeatOutcome::Renewed { lasts_ms: 1000 });
        accepts(NAME, left(begun().completed(9, 20, 1000, Decline, CompletionOutcome::Accepted), RunState::Missed));
        refuses(NAME, left(given_back(begun()), RunState::Missed));
        accepts(NAME, left(claimed().work(WorkEvent::CancelRequested { run: run(9) }), RunState::Cancelled));
        let cancel = || WorkEvent::CancelRequested { run: run(9) };
        let succeeded = |script: Script| script.at(1000).completed(9, 20, 900, Succeed, CompletionOutcome::Accepted);
        accepts(NAME, left(succeeded(claimed().work(cancel())), RunState::Cancelled));
        refuses(NAME, left(succeeded(claimed()).at(1100).work(cancel()), RunState::Cancelled));
        let replaced = |script: Script, by| script.work(WorkEvent::Replaced { run: run(9), to: run(by) });
        accepts(NAME, left(replaced(Script::new(), 10), RunState::Cancelled));
        refuses(NAME, left(replaced(Script::new(), 8), RunState::Cancelled));
        refuses(NAME, left(replaced(claimed(), 10), RunState::Cancelled));
        refuses(NAME, left(Script::new(), RunState::Cancelled));
        refuses(NAME, claimed().work(WorkEvent::Finished));
        accepts(NAME, claimed().healed());
        refuses(NAME, claimed().healed().converged());
        not_applicable(NAME, Script::new().healed().converged());
        accepts(NAME, claimed().with_bound(Bound::LedgerEntries, 4).work(WorkEvent::Finished));
    }
}
