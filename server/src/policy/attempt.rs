//! Decides what follows an attempt: another attempt, or the end of its run.

use campanile_model::api::FailureKind;
use campanile_model::{
    AttemptAction, Delivery, Lease, Millis, Outcome, OutcomeItem, Run, Target, TaskSpec, Timestamp, limits, text,
};

use super::backoff;

/// The result of an attempt, as reported by its target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendResult {
    pub kind: ResultKind,
    /// See [`campanile_model::AttemptRecord::status`].
    pub status: Option<i32>,
    /// The reason for the failure. Empty on success.
    pub error: String,
    /// The response body of a webhook with `capture`.
    pub output: Option<campanile_model::Json>,
    /// Whether the request may have reached its receiver.
    pub was_sent: bool,
}

impl SendResult {
    /// Creates the result of an attempt that has sent nothing.
    pub fn unsent(kind: ResultKind, error: String) -> Self {
        Self { was_sent: false, ..Self::without_response(kind, error) }
    }

    /// Creates the result of an attempt that has no status and no output.
    pub fn without_response(kind: ResultKind, error: String) -> Self {
        Self { kind, status: None, error, output: None, was_sent: true }
    }

    /// Returns what a failed webhook says about its work.
    pub fn failure(&self) -> Option<FailureKind> {
        match self.status {
            _ if self.kind == ResultKind::Succeeded => None,
            Some(status) => Some(FailureKind::of_status(status)),
            None if self.was_sent => Some(FailureKind::Unknown),
            None => Some(FailureKind::Refused),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResultKind {
    Succeeded,
    /// A retryable failure. The retry follows the backoff, but waits at least `wait`, the receiver's `Retry-After`.
    Failed {
        wait: Option<Millis>,
    },
    /// A retryable failure. The retry waits exactly `wait`.
    RetryAfter {
        wait: Millis,
    },
    /// A permanent failure: another attempt would end the same way.
    Permanent,
    TimedOut,
    /// The receiver wants no more deliveries.
    Gone,
}

fn has_url_placeholders(spec: &TaskSpec) -> bool {
    matches!(&spec.target, Target::Http(http) if http.templates && super::placeholders::paths(&http.url).next().is_some())
}

/// Builds the outcome to report for an attempt that ended at `now`. `random` places the next attempt within the
/// backoff's jitter.
pub fn report(run: &Run, spec: &TaskSpec, result: SendResult, now: Timestamp, random: u64) -> OutcomeItem {
    let SendResult { kind, status, mut error, output, .. } = result;
    let result = match kind {
        ResultKind::Succeeded => Outcome::Succeeded,
        // The receiver has spoken only of this run's URL.
        ResultKind::Gone if has_url_placeholders(spec) => Outcome::Failed,
        ResultKind::Gone => Outcome::Gone,
        ResultKind::Permanent => Outcome::Failed,
        ResultKind::Failed { .. } | ResultKind::RetryAfter { .. } => {
            let delay = match kind {
                ResultKind::RetryAfter { wait } => wait,
                ResultKind::Failed { wait } => backoff::delay(&spec.retry, run.counted_attempts(), random, wait),
                _ => Millis(0),
            };
            match next_attempt(run, spec, now, delay) {
                NextAttempt::After(after) => Outcome::Retry { after, timed_out: false },
                no_retry => no_retry.final_outcome(Outcome::Failed, &mut error),
            }
        }
        ResultKind::TimedOut => {
            match next_attempt(run, spec, now, backoff::delay(&spec.retry, run.counted_attempts(), random, None)) {
                NextAttempt::After(after) => Outcome::Retry { after, timed_out: true },
                no_retry => no_retry.final_outcome(Outcome::TimedOut, &mut error),
            }
        }
    };
    let error = text::shorten(error, limits::ERROR_BYTES);
    let breaker_delay = match kind {
        _ if run.breaker().is_none() => None,
        ResultKind::Failed { wait } => Some(wait.unwrap_or_default()),
        // Status 410 is not retried, but it is about the receiver and not the run.
        ResultKind::TimedOut | ResultKind::Gone => Some(Millis(0)),
        // An immediate retry follows a connection that had gone stale.
        ResultKind::RetryAfter { wait } => (wait > Millis(0)).then_some(wait),
        ResultKind::Succeeded | ResultKind::Permanent => None,
    };
    OutcomeItem { status, error, output, breaker_delay, ..OutcomeItem::new(run.id, run.token, result) }
}

/// Decides the action for a run whose attempt's owner was lost.
pub fn after_loss(run: &Run, spec: &TaskSpec, now: Timestamp) -> AttemptAction {
    let may_repeat = spec.delivery == Delivery::AtLeastOnce;
    if may_repeat && has_attempts_left(run, spec) && !is_past_deadline(run, spec, now) {
        AttemptAction::Repeat
    } else {
        AttemptAction::GiveUp
    }
}

/// Decides the action for a run whose attempt started while its shard had no owner. No node began the attempt, so it
/// does not count.
pub fn after_unowned(run: &Run, spec: &TaskSpec, now: Timestamp) -> AttemptAction {
    if is_past_deadline(run, spec, now) { AttemptAction::GiveUp } else { AttemptAction::Return }
}

/// Decides the action for a run whose worker's lease has ended.
pub fn after_lease(run: &Run, lease: &Lease, spec: &TaskSpec, now: Timestamp, random: u64) -> AttemptAction {
    if run.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some()) {
        return AttemptAction::Cancel;
    }
    // A worker starts only after its first heartbeat is answered. That heartbeat is committed, so every leader has it.
    if !lease.confirmed {
        return AttemptAction::Return;
    }
    if lease.ends_at_timeout() { time_out(run, spec, now, random) } else { after_loss(run, spec, now) }
}

/// Decides the action for a run that waits for one specific node, which is lost. This counts as a failed attempt.
pub fn after_pinned_node_lost(run: &Run, spec: &TaskSpec, now: Timestamp, random: u64) -> AttemptAction {
    time_out(&Run { attempt: run.attempt + 1, ..run.clone() }, spec, now, random)
}

fn time_out(run: &Run, spec: &TaskSpec, now: Timestamp, random: u64) -> AttemptAction {
    let delay = backoff::delay(&spec.retry, run.counted_attempts(), random, None);
    let retry_after = match next_attempt(run, spec, now, delay) {
        NextAttempt::After(after) => Some(after),
        NextAttempt::Exhausted | NextAttempt::TooLate => None,
    };
    AttemptAction::TimeOut { retry_after }
}

/// Decides the action for a run whose next attempt is due.
pub fn when_due(run: &Run, spec: &TaskSpec, now: Timestamp) -> AttemptAction {
    if is_past_deadline(run, spec, now) { AttemptAction::Expire } else { AttemptAction::Retry }
}

fn has_attempts_left(run: &Run, spec: &TaskSpec) -> bool {
    run.counted_attempts() < spec.retry.max_attempts
}

/// Returns the run's deadline.
fn deadline_of(run: &Run, spec: &TaskSpec) -> Option<Timestamp> {
    spec.deadline.map(|deadline| run.end_limit(deadline))
}

/// Returns whether the run's deadline has passed.
fn is_past_deadline(run: &Run, spec: &TaskSpec, now: Timestamp) -> bool {
    deadline_of(run, spec).is_some_and(|until| now > until)
}

/// Whether and when a failed attempt is retried.
enum NextAttempt {
    After(Millis),
    /// The policy allows no further attempt.
    Exhausted,
    /// The retry would come after the run's deadline.
    TooLate,
}

impl NextAttempt {
    /// Returns the run's final outcome, and notes in `error` if the deadline prevented a retry.
    fn final_outcome(self, outcome: Outcome, error: &mut String) -> Outcome {
        if matches!(self, Self::TooLate) {
            error.push_str("; no retry fits before the run's deadline");
        }
        outcome
    }
}

fn next_attempt(run: &Run, spec: &TaskSpec, now: Timestamp, delay: Millis) -> NextAttempt {
    if spec.delivery == Delivery::AtMostOnce || !has_attempts_left(run, spec) {
        return NextAttempt::Exhausted;
    }
    let until = deadline_of(run, spec);
    if until.is_some_and(|until| now.saturating_add(delay) > until) {
        return NextAttempt::TooLate;
    }
    NextAttempt::After(delay)
}

#[cfg(test)]
mod tests {

    use campanile_model::*;

    use super::*;
    use crate::testing::running_run;

    fn spec() -> TaskSpec {
        let http = HttpTarget::new("http://127.0.0.1:9/");
        TaskSpec {
            retry: Retry { max_attempts: 2, jitter: Ratio(0), ..Retry::default() },
            ..TaskSpec::plain(Vec::new(), Target::Http(http))
        }
    }

    fn run(attempt: u32) -> Run {
        let at = Timestamp::from_millis(0);
        Run { attempt, scheduled_at: at, due_at: at, fired_at: at, ..running_run() }
    }

    fn result(attempt: u32, spec: &TaskSpec, kind: ResultKind, at_ms: i64) -> Outcome {
        let result = SendResult { kind, status: None, error: "why".into(), output: None, was_sent: true };
        report(&run(attempt), spec, result, Timestamp::from_millis(at_ms), 7).result
    }

    #[test]
    fn retryable_failures_are_retried_while_attempts_remain() {
        let retry = |timed_out| Outcome::Retry { after: Millis(1000), timed_out };
        let failed = ResultKind::Failed { wait: None };
        assert_eq!(result(1, &spec(), failed, 0), retry(false));
        assert_eq!(result(1, &spec(), ResultKind::TimedOut, 0), retry(true));
        assert_eq!(result(2, &spec(), failed, 0), Outcome::Failed);
        assert_eq!(result(2, &spec(), ResultKind::TimedOut, 0), Outcome::TimedOut);
        let soon = Outcome::Retry { after: Millis(7), timed_out: false };
        assert_eq!(result(1, &spec(), ResultKind::RetryAfter { wait: Millis(7) }, 0), soon);
        assert_eq!(result(2, &spec(), ResultKind::RetryAfter { wait: Millis(7) }, 0), Outcome::Failed);
        assert_eq!(result(1, &spec(), ResultKind::Permanent, 0), Outcome::Failed);
        assert_eq!(result(1, &spec(), ResultKind::Gone, 0), Outcome::Gone);
        let once = TaskSpec { delivery: Delivery::AtMostOnce, ..spec() };
        assert_eq!(result(1, &once, failed, 0), Outcome::Failed);
        assert_eq!(after_loss(&run(1), &once, Timestamp::from_millis(0)), AttemptAction::GiveUp);
    }

    #[test]
    fn action_after_a_lease_depends_on_why_it_ended() {
        let at = Timestamp::from_millis;
        let worker = "w".to_owned();
        let times_out = at(60_000);
        let mut lease = Lease {
            worker,
            period: Millis(5000),
            renewed_at: at(0),
            until: at(0),
            times_out,
            confirmed: false,
            progress: None,
            waited_since: at(0),
        };
        let after = |lease: &Lease, attempt, spec: &TaskSpec| after_lease(&run(attempt), lease, spec, at(0), 7);
        lease.renew(at(0), Millis(5000));
        assert_eq!(after(&lease, 1, &spec()), AttemptAction::Return);
        let once = TaskSpec { delivery: Delivery::AtMostOnce, ..spec() };
        assert_eq!(after(&lease, 1, &once), AttemptAction::Return, "the worker has not started");
        lease.confirmed = true;
        assert_eq!(after(&lease, 1, &once), AttemptAction::GiveUp);
        assert_eq!(after(&lease, 1, &spec()), AttemptAction::Repeat);
        assert_eq!(after(&lease, 2, &spec()), AttemptAction::GiveUp);
        assert_eq!(lease.renew(at(58_000), Millis(5000)), Millis(2000));
        let retry_after = Some(Millis(1000));
        assert_eq!(after(&lease, 1, &spec()), AttemptAction::TimeOut { retry_after });
        assert_eq!(after(&lease, 2, &spec()), AttemptAction::TimeOut { retry_after: None });
        let flow = RunPolicyState { cancelled_by: Some(at(0)), ..RunPolicyState::default() };
        let cancelled = Run { flow: codec::Trailing(Some(Box::new(flow))), ..run(1) };
        assert_eq!(after_lease(&cancelled, &lease, &spec(), at(0), 7), AttemptAction::Cancel);
    }

    #[test]
    fn waiting_for_a_lost_node_counts_as_an_attempt() {
        let after =
            |attempt, spec: &TaskSpec| after_pinned_node_lost(&run(attempt), spec, Timestamp::from_millis(0), 7);
        assert_eq!(after(0, &spec()), AttemptAction::TimeOut { retry_after: Some(Millis(1000)) });
        assert_eq!(after(1, &spec()), AttemptAction::TimeOut { retry_after: None });
        let once = TaskSpec { delivery: Delivery::AtMostOnce, ..spec() };
        assert_eq!(after(0, &once), AttemptAction::TimeOut { retry_after: None });
    }

    #[test]
    fn no_attempt_starts_after_the_deadline() {
        let spec = TaskSpec { deadline: Some(Millis(1500)), ..spec() };
        let failed = ResultKind::Failed { wait: None };
        assert!(matches!(result(1, &spec, failed, 500), Outcome::Retry { .. }));
        assert_eq!(result(1, &spec, failed, 501), Outcome::Failed);
        let at = Timestamp::from_millis;
        assert_eq!(when_due(&run(1), &spec, at(1500)), AttemptAction::Retry);
        assert_eq!(when_due(&run(1), &spec, at(1501)), AttemptAction::Expire);
        assert_eq!(after_loss(&run(1), &spec, at(1500)), AttemptAction::Repeat);
        assert_eq!(after_loss(&run(1), &spec, at(1501)), AttemptAction::GiveUp);
    }

    #[test]
    fn error_says_when_the_deadline_prevents_a_retry() {
        let outcome = |kind, attempt, spec: &TaskSpec| {
            let result = SendResult { kind, status: Some(503), error: "busy".into(), output: None, was_sent: true };
            report(&run(attempt), spec, result, Timestamp::from_millis(501), 7)
        };
        let line = |result, error: &str| OutcomeItem {
            run: RunId(1),
            token: Token(1),
            result,
            status: Some(503),
            error: error.into(),
            output: None,
            failure: None,
            breaker_delay: None,
        };
        let failed = ResultKind::Failed { wait: None };
        let again = Outcome::Retry { after: Millis(1000), timed_out: false };
        assert_eq!(outcome(failed, 1, &spec()), line(again, "busy"));
        assert_eq!(outcome(failed, 2, &spec()), line(Outcome::Failed, "busy"));
        let with_deadline = TaskSpec { deadline: Some(Millis(1500)), ..spec() };
        let too_late = "busy; no retry fits before the run's deadline";
        assert_eq!(outcome(failed, 1, &with_deadline), line(Outcome::Failed, too_late));
        assert_eq!(outcome(ResultKind::TimedOut, 1, &with_deadline), line(Outcome::TimedOut, too_late));
        assert_eq!(outcome(failed, 2, &with_deadline), line(Outcome::Failed, "busy"), "no attempts are left anyway");
    }
}
