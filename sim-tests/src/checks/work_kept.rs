//! Checks that workers' checkpoints and outputs are preserved, using the responses that workers recorded.
//!
//! - An attempt receives the last checkpoint of the earlier attempts, and never one sent after its attempt had ended.
//! - A successful run has exactly the output that was accepted.
//! - Repeating a successful completion with the same output is not refused, however the output is formatted.

use std::collections::BTreeMap;

use campanile_model::api::WorkResult;
use campanile_model::{RunId, Token};

use super::index::{At, Facts};
use super::report::Report;
use super::support::lease_intervals::{WorkerLease, WorkerRuns};
use crate::history::{CompletionOutcome, HeartbeatOutcome};
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("work_kept");
    let worker_runs = WorkerRuns::new(facts);
    for (run, by_token) in &worker_runs.runs {
        // A checkpoint is stored even if the heartbeat's response says that the run is cancelled, so skip those runs.
        if !worker_runs.cancel_requested.contains_key(run) {
            check_checkpoints(*run, by_token, &mut report);
        }
        check_output(*run, by_token, worker_runs.outputs.get(run).copied(), &mut report);
    }
    report.finish_if_any("workers")
}

fn check_checkpoints(run: RunId, by_token: &BTreeMap<Token, WorkerLease>, report: &mut Report) {
    // The last checkpoint that was certainly stored, and the later ones that may have been.
    let (mut last, mut possible): (Option<u64>, Vec<u64>) = (None, Vec::new());
    for (token, lease) in by_token {
        // Without an earlier checkpoint there is nothing to check, unless the claim returns one.
        let has_any = last.is_some() || !possible.is_empty();
        for At { t, value: claimed } in lease.claims.iter().filter(|claim| has_any || claim.value.checkpoint.is_some())
        {
            let is_expected =
                claimed.checkpoint == last || claimed.checkpoint.is_some_and(|given| possible.contains(&given));
            report.check(is_expected, *t, || {
                format!(
                    "run {run} was claimed with token {token} and checkpoint {:?}, but the last stored \
                     checkpoint is {last:?}",
                    claimed.checkpoint
                )
            });
        }
        let mut unsure = Vec::new();
        for (checkpoint, response) in &lease.checkpoints {
            match response {
                HeartbeatOutcome::Renewed { .. } => {
                    last = Some(*checkpoint);
                    // Checkpoints of earlier attempts can no longer be stored.
                    possible.clear();
                }
                HeartbeatOutcome::Unknown => unsure.push(*checkpoint),
                HeartbeatOutcome::Over => {}
            }
        }
        possible.extend(unsure);
    }
}

/// Checks a run's completions against each other, and against its final output if the workload read it.
fn check_output(
    run: RunId,
    by_token: &BTreeMap<Token, WorkerLease>,
    final_output: Option<(u64, Option<u64>)>,
    report: &mut Report,
) {
    let completions = || by_token.values().flat_map(|lease| &lease.completions);
    let succeeded = || completions().filter(|completion| completion.result == WorkResult::Succeed);
    let mut accepted = succeeded().filter(|completion| completion.is_accepted());
    let first = accepted.next();
    for other in accepted {
        report.check(first.is_some_and(|first| first.output == other.output), other.t, || {
            format!(
                "run {run} had succeeded, but a completion with the different output {:?} was accepted",
                other.output
            )
        });
    }
    for again in succeeded() {
        let is_refused = matches!(again.response, CompletionOutcome::Refused { code } if code == "run_finished");
        let is_repeated = first.is_some_and(|first| first.t <= again.sent_at && first.output == again.output);
        report.check(!is_refused || !is_repeated, again.t, || {
            format!("run {run} succeeded with output {:?}, but repeating that completion was refused", again.output)
        });
    }
    if let Some((t, final_output)) = final_output {
        let is_consistent = match first {
            Some(first) => first.output == final_output,
            None => succeeded().any(|completion| completion.may_have_applied() && completion.output == final_output),
        };
        report.check(is_consistent, t, || {
            format!("run {run} has the final output {final_output:?}, which is not what its worker sent")
        });
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::WorkResult::Succeed;

    use super::super::testing::*;
    use crate::history::{Claimed, CompletionOutcome, HeartbeatOutcome, WorkEvent};

    const NAME: &str = "work_kept";
    const RENEWED: HeartbeatOutcome = HeartbeatOutcome::Renewed { lasts_ms: 1000 };

    /// Appends a first-attempt claim at second `index` that returns this checkpoint.
    fn claim_with(script: Script, index: u64, checkpoint: Option<u64>) -> Script {
        script.at(index * 1000).claimed("x", 9, index, 1, index * 1000).edit_last(|work| {
            if let WorkEvent::Claimed(Claimed { checkpoint: given, .. }) = work {
                *given = checkpoint;
            }
        })
    }

    fn saved(script: Script, index: u64, number: u64, response: HeartbeatOutcome) -> Script {
        script.heartbeat(9, index, index * 1000, response).edit_last(|work| {
            if let WorkEvent::Heartbeat { saves, sent_at: asked, .. } = work {
                (*saves, *asked) = (true, number);
            }
        })
    }

    fn succeeded(script: Script, number: u64, response: CompletionOutcome) -> Script {
        script.completed(9, 20, 20_000, Succeed, response).edit_last(|work| {
            if let WorkEvent::Completed { output, .. } = work {
                *output = Some(number);
            }
        })
    }

    #[test]
    fn the_next_attempt_is_given_the_last_checkpoint() {
        let first = |response| saved(saved(claim_with(Script::new(), 20, None), 20, 5, RENEWED), 20, 6, response);
        accepts(NAME, claim_with(first(RENEWED), 21, Some(6)));
        refuses(NAME, claim_with(first(RENEWED), 21, Some(5)));
        refuses(NAME, claim_with(first(RENEWED), 21, None));
        refuses(NAME, claim_with(first(RENEWED), 21, Some(0)));
        accepts(NAME, claim_with(claim_with(first(RENEWED), 21, Some(6)), 22, Some(6)));
        // The outcome of the second heartbeat is unknown.
        accepts(NAME, claim_with(first(HeartbeatOutcome::Unknown), 21, Some(5)));
        accepts(NAME, claim_with(first(HeartbeatOutcome::Unknown), 21, Some(6)));
        refuses(NAME, claim_with(first(HeartbeatOutcome::Unknown), 21, None));
        refuses(NAME, claim_with(Script::new(), 20, Some(5)));
    }

    #[test]
    fn ended_attempt_stores_no_checkpoint() {
        let first = |response| saved(saved(claim_with(Script::new(), 20, None), 20, 5, RENEWED), 20, 6, response);
        accepts(NAME, claim_with(first(HeartbeatOutcome::Over), 21, Some(5)));
        refuses(NAME, claim_with(first(HeartbeatOutcome::Over), 21, Some(6)));
        let next = |response| saved(claim_with(first(HeartbeatOutcome::Unknown), 21, Some(5)), 21, 7, response);
        accepts(NAME, claim_with(next(RENEWED), 22, Some(7)));
        refuses(NAME, claim_with(next(RENEWED), 22, Some(6)));
        accepts(NAME, claim_with(next(HeartbeatOutcome::Over), 22, Some(6)));
        // A heartbeat for a cancelled run may still store its checkpoint.
        permits(
            NAME,
            claim_with(first(HeartbeatOutcome::Over).work(WorkEvent::CancelRequested { run: run(9) }), 21, Some(6)),
        );
    }

    #[test]
    fn final_output_is_the_accepted_one() {
        let ended = |response| succeeded(claim_with(Script::new(), 20, None), 5, response);
        let read = |script: Script, output| script.work(WorkEvent::Output { run: run(9), output });
        accepts(NAME, read(ended(CompletionOutcome::Accepted), Some(5)));
        refuses(NAME, read(ended(CompletionOutcome::Accepted), Some(6)));
        refuses(NAME, read(ended(CompletionOutcome::Accepted), None));
        accepts(NAME, read(ended(CompletionOutcome::Unknown), Some(5)));
        refuses(NAME, read(ended(CompletionOutcome::Refused { code: "lease_lost".into() }), Some(5)));
        accepts(NAME, succeeded(ended(CompletionOutcome::Accepted), 5, CompletionOutcome::Accepted));
        refuses(NAME, succeeded(ended(CompletionOutcome::Accepted), 6, CompletionOutcome::Accepted));
        let refused = || CompletionOutcome::Refused { code: "run_finished".into() };
        permits(NAME, succeeded(ended(CompletionOutcome::Accepted), 6, refused()));
        refuses(NAME, succeeded(ended(CompletionOutcome::Accepted), 5, refused()));
    }
}
