//! Postconditions of the end of an attempt: outcomes that nodes report, and the leader's decisions about retries and
//! leases.

use campanile_model::{
    AttemptAction, AttemptItem, AttemptResult, Command, Lease, NodeId, Outcome, OutcomeItem, Reply, Run, RunState,
    parse_node_worker,
};

use super::{Step, cancel_deadline};

pub(super) fn check(step: &Step) {
    match (step.command, step.reply) {
        (Command::Outcomes { lines }, Reply::Outcomes { accepted }) => {
            for (index, item, before) in step.unique_items(lines, |item| item.run) {
                check_outcome(step, item, before, accepted.get(index) == Some(&true));
            }
        }
        (Command::Attempts { lines }, Reply::Lines { done }) => {
            step.require(*done as usize <= lines.len(), || format!("{done} of {} items took effect", lines.len()));
            // A wait queue's timer may expire too early, or for a run that has left. Such an item may write rows
            // without being counted.
            let has_changed = !step.written.runs.is_empty() || !step.written.ended.is_empty();
            let is_in_wait_queue =
                |item: &AttemptItem| step.before.runs.get(&item.run).is_some_and(Run::waits_for_limit);
            // The timer of a workflow run takes effect after the entry's last command.
            let wakes_workflow = lines.iter().any(|item| item.action == AttemptAction::Steps);
            let is_counted = if *done > 0 {
                has_changed || wakes_workflow
            } else {
                !has_changed || lines.iter().any(is_in_wait_queue)
            };
            step.require_all([("the reply counts items if and only if some took effect", is_counted)]);
            // Child runs are cancelled with their parent, and a successor may replace another run.
            let may_cancel_others = lines
                .iter()
                .any(|item| matches!(item.action, AttemptAction::Steps | AttemptAction::Parts | AttemptAction::Follow));
            for (_, item, before) in step.unique_items(lines, |item| item.run) {
                let Some((before, run)) = before.zip(step.run(item.run)) else { continue };
                let is_told_to_stop = cancel_deadline(before).is_none() && cancel_deadline(run).is_some();
                let is_cancelled = run.state == RunState::Cancelled || is_told_to_stop;
                if !(may_cancel_others && is_cancelled) {
                    check_decision(step, item, before, run);
                }
            }
        }
        _ => {}
    }
}

fn check_outcome(step: &Step, item: &OutcomeItem, before: Option<&Run>, is_accepted: bool) {
    let is_fenced = |run: &Run| step.before.nodes.get(&run.owner).is_some_and(|node| run.token < node.fence);
    let is_current = |run: &&Run| run.state == RunState::Running && run.token == item.token;
    let current = before.filter(is_current).filter(|run| run.owner != NodeId::default() && !is_fenced(run));
    step.require(is_accepted == current.is_some(), || {
        format!("accepted is {is_accepted} for {item:?}, but the run was {before:?}")
    });
    if let Some(before) = current {
        check_attempt_ended(step, before, item.result, item.status, &item.error);
    }
}

/// Checks that a run's current attempt ended with this outcome, status and error.
pub(super) fn check_attempt_ended(step: &Step, before: &Run, outcome: Outcome, status: Option<i32>, error: &str) {
    let Some(run) = step.first_write(before.id) else {
        return step.require(false, || format!("{outcome:?} had no effect on run {}", before.id));
    };
    let (result, state) = match outcome {
        Outcome::Succeeded => (AttemptResult::Succeeded, RunState::Succeeded),
        Outcome::Retry { timed_out: false, .. } => (AttemptResult::Failed, RunState::Retrying),
        Outcome::Retry { timed_out: true, .. } => (AttemptResult::TimedOut, RunState::Retrying),
        Outcome::Failed | Outcome::Gone => (AttemptResult::Failed, RunState::Failed),
        Outcome::TimedOut => (AttemptResult::TimedOut, RunState::TimedOut),
        Outcome::Missed => (AttemptResult::Failed, RunState::Missed),
    };
    // A run that was asked to stop may still succeed.
    let state =
        if cancel_deadline(before).is_some() && state != RunState::Succeeded { RunState::Cancelled } else { state };
    let retry_at = match outcome {
        Outcome::Retry { after, .. } if state == RunState::Retrying => Some(step.time.saturating_add(after)),
        _ => None,
    };
    let record = run.attempts.last().map(|last| (last.result, last.status, last.error.as_str()));
    step.require_of_run(
        run,
        [
            (
                "the state and retry time follow from the attempt's outcome",
                (run.state, run.retry_at) == (state, retry_at),
            ),
            ("the attempt's record matches its outcome", record == Some((result, status, error))),
        ],
    );
}

fn check_decision(step: &Step, item: &AttemptItem, before: &Run, run: &Run) {
    let token_matches = item.expected == before.token;
    if let Some(lease) = before.lease() {
        return match token_matches && lease.until <= step.time {
            true => check_expired_lease(step, item.action, before, lease, run),
            false => step.require_of_run(run, [("a lease is unchanged until it expires", run == before)]),
        };
    }
    if let AttemptAction::TimeOut { retry_after } = item.action {
        let node = before.work.as_ref().and_then(|work| parse_node_worker(work.route.worker.as_deref()?));
        let is_lost = node.is_some_and(|node| step.before.nodes.get(&node).is_none_or(|node| !node.up));
        let state = if retry_after.is_some() { RunState::Retrying } else { RunState::Failed };
        let holds = match token_matches && is_lost && before.is_in_queue() {
            true => (run.state, run.attempt) == (state, before.attempt + 1),
            false => run.attempts == before.attempts,
        };
        return step.require_of_run(run, [("waiting for a lost node counts as an attempt", holds)]);
    }
    if let Some(at) = before.retry_at.filter(|_| before.state == RunState::Retrying) {
        let has_left_retrying = run.state != RunState::Retrying;
        match item.action {
            AttemptAction::Retry => {
                step.require_of_run(
                    run,
                    [(
                        "the run is retried exactly when the retry is due",
                        has_left_retrying == (token_matches && at <= step.time),
                    )],
                );
            }
            AttemptAction::Expire => step.require_of_run(
                run,
                [("the run expires exactly when the token matches", run.state.is_finished() == token_matches)],
            ),
            _ => {}
        }
    }
}

fn check_expired_lease(step: &Step, action: AttemptAction, before: &Run, lease: &Lease, run: &Run) {
    let result = run.attempts.last().filter(|last| last.token == before.token).map(|last| last.result);
    let is_unknown = result == Some(AttemptResult::OutcomeUnknown);
    let condition = match action {
        AttemptAction::TimeOut { retry_after } => {
            let outcome = retry_after.map_or(Outcome::TimedOut, |after| Outcome::Retry { after, timed_out: true });
            let hit_deadline = before.ends_by().is_some_and(|deadline| deadline <= lease.times_out);
            let error = run.attempts.last().map_or("", |last| &last.error);
            check_attempt_ended(step, before, outcome, None, error);
            // The wording differs between levels 15 and 16.
            let names_timeout = error.contains("timeout") || error.contains("timed out");
            (
                "the error names the limit that expired",
                if hit_deadline { error.contains("deadline") } else { names_timeout },
            )
        }
        AttemptAction::Return | AttemptAction::Repeat | AttemptAction::GiveUp if cancel_deadline(before).is_some() => {
            ("a cancellation overrides an earlier decision", run.state == RunState::Cancelled)
        }
        AttemptAction::Return if lease.confirmed => ("a started run is not requeued as unstarted", run == before),
        AttemptAction::Return => {
            // From its second return on, a run waits before it can be claimed again.
            let is_requeued =
                run.is_in_queue() || (run.returns() > 1 && !run.state.is_finished() && run.lease().is_none());
            ("the run is requeued", is_requeued && run.attempt + 1 == before.attempt)
        }
        AttemptAction::Extend => {
            ("the lease is renewed", run.lease().is_some_and(|renewed| renewed.renewed_at == step.time))
        }
        AttemptAction::Repeat => ("the run waits for its next attempt", is_unknown && run.state == RunState::Pending),
        AttemptAction::GiveUp => ("the run has failed", is_unknown && run.state == RunState::Failed),
        AttemptAction::Cancel => ("the run is cancelled", run.state == RunState::Cancelled),
        AttemptAction::Retry
        | AttemptAction::Expire
        | AttemptAction::Follow
        | AttemptAction::Steps
        | AttemptAction::Parts => return,
    };
    step.require_of_run(run, [condition]);
}
