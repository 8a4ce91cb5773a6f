//! Postconditions of a task's retry policy: how many attempts a run gets, and how long it waits between them.

use campanile_model::api::RetryAsked;
use campanile_model::{
    AttemptAction, AttemptRecord, AttemptResult, Command, Completion, Delivery, Millis, Ratio, Retry, Run, RunState,
    TaskSpec, limits,
};

use super::Step;

pub(super) fn check(step: &Step) {
    for (id, rows) in &step.written.runs {
        let Some((before, run)) = step.before.runs.get(id).zip(rows.first()) else { continue };
        let Some(record) = run.attempts.last().filter(|last| before.attempts.last() != Some(last)) else { continue };
        check_record(step, before, run, record);
        // A step has the policy of its workflow, and a function counts the attempts of each step.
        let has_own_policy = run.owned_step().is_none() && run.details.journal.is_none() && !run.is_parent();
        if let Some(spec) = step.spec(run.task, run.version).filter(|_| has_own_policy) {
            check_policy(step, run, record, spec);
        }
    }
}

fn check_record(step: &Step, before: &Run, run: &Run, record: &AttemptRecord) {
    let has_failed = matches!(record.result, AttemptResult::Failed | AttemptResult::TimedOut);
    let is_reported = matches!(step.command, Command::Complete(_));
    let earlier = before.attempts.last().map_or(0, |last| last.number);
    step.require_of_run(
        run,
        [
            ("attempts are numbered without gaps", record.number == earlier + 1),
            (
                "a failed attempt has a reason, unless its worker gave none",
                !has_failed || is_reported || !record.error.is_empty(),
            ),
            ("a reason fits its limit", record.error.len() <= limits::ERROR_BYTES),
            ("a success has no error", record.result != AttemptResult::Succeeded || record.error.is_empty()),
        ],
    );
}

fn check_policy(step: &Step, run: &Run, record: &AttemptRecord, spec: &TaskSpec) {
    let allowed = if spec.delivery == Delivery::AtMostOnce { 1 } else { spec.retry.max_attempts };
    let has_attempts_left = run.counted_attempts() < allowed;
    let has_given_up = matches!(run.state, RunState::Failed | RunState::TimedOut);
    let cause = cause_of(step, run, record);
    let must_retry = cause != Cause::Other && has_attempts_left && spec.deadline.is_none();
    step.require_of_run(
        run,
        [
            ("the run stays within its attempts", run.counted_attempts() <= allowed),
            ("a run is retried only while it has attempts left", run.state != RunState::Retrying || has_attempts_left),
            ("a run with attempts left is retried", !(must_retry && has_given_up)),
        ],
    );
    let Some(wait) = run.retry_at.filter(|_| run.state == RunState::Retrying).map(|at| at.since(step.time)) else {
        return;
    };
    let (shortest, longest) = backoff(&spec.retry, run.counted_attempts());
    let is_right = match cause {
        Cause::Retryable => (shortest..=longest).contains(&wait),
        Cause::RetryAfter(asked) => wait == asked,
        Cause::Other => true,
    };
    step.require(is_right, || {
        format!("run {} waits {wait} after {cause:?}; its backoff is {shortest} to {longest}", run.id)
    });
}

/// Why an attempt has ended, as far as the retry policy depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Retryable,
    /// A worker has asked for this wait.
    RetryAfter(Millis),
    Other,
}

fn cause_of(step: &Step, run: &Run, record: &AttemptRecord) -> Cause {
    match step.command {
        Command::Complete(complete) => match complete.lines.iter().find(|item| item.run == run.id).map(|it| &it.result)
        {
            Some(Completion::Failed { retry: RetryAsked::Auto | RetryAsked::TimedOut, .. }) => Cause::Retryable,
            Some(Completion::Failed { retry: RetryAsked::After(wait), .. }) => Cause::RetryAfter(*wait),
            _ => Cause::Other,
        },
        Command::Outcomes { .. } if record.status == Some(500) || record.result == AttemptResult::TimedOut => {
            Cause::Retryable
        }
        Command::Attempts { lines } => match lines.iter().find(|item| item.run == run.id).map(|item| item.action) {
            Some(AttemptAction::TimeOut { .. } | AttemptAction::GiveUp) => Cause::Retryable,
            _ => Cause::Other,
        },
        _ => Cause::Other,
    }
}

/// Returns the shortest and the longest wait after this many attempts.
fn backoff(retry: &Retry, attempts: u32) -> (Millis, Millis) {
    let scale = |ms: u64, ratio: Ratio| ms.saturating_mul(u64::from(ratio.0)) / 1000;
    let first = retry.initial.0.min(retry.max.0);
    let nominal = (1..attempts).fold(first, |ms, _| scale(ms, retry.factor).min(retry.max.0));
    let spread = scale(nominal, retry.jitter);
    (Millis(nominal.saturating_sub(spread)), Millis(nominal.saturating_add(spread)))
}
