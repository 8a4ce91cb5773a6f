//! Checks a finished workload by comparing three histories: what should have fired, what the cluster committed, and
//! what the receiver got.
//!
//! The checks, in order: the committed fires are exactly the expected ones; every fire was delivered and nothing else
//! was; nothing was fired or delivered early; each attempt arrived at most once and in order; and no attempt followed a
//! committed success.
//!
//! This module does no I/O, so tests can feed it bad histories. It must never take the cluster's word for what was due.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use campanile_model::{AttemptRecord, AttemptResult, OccurrenceId, Origin, RunId, RunState, TaskId, Timestamp};

use crate::receiver::{Delivery, Received};

/// What must happen to an occurrence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expectation {
    /// It must fire exactly once.
    Fire,
    /// It must fire once or be recorded in the ledger as not fired, as the catch-up and overlap policies decide.
    FireOrSkip,
    /// It may or may not fire: the response to the write that decides it was lost, or arrived only when it was due.
    Optional,
}

/// The expected occurrences, derived from what was submitted.
#[derive(Clone, Debug, Default)]
pub struct Expected(BTreeMap<OccurrenceId, Expectation>);

impl Expected {
    pub fn insert(&mut self, occurrence: OccurrenceId, expectation: Expectation) {
        self.0.insert(occurrence, expectation);
    }

    /// Adds an occurrence of one of the task's schedules.
    pub fn scheduled(&mut self, task: TaskId, scheduled_at: Timestamp, expectation: Expectation) {
        self.insert(OccurrenceId { task, scheduled_at, origin: Origin::Schedule }, expectation);
    }

    /// Records that a write stopped the task. Occurrences after `acknowledged` are no longer expected, and those
    /// between `sent` and `acknowledged` become optional.
    pub fn stop_task(&mut self, task: TaskId, sent: Timestamp, acknowledged: Timestamp) {
        self.0.retain(|id, _| id.task != task || id.scheduled_at <= acknowledged);
        for (_, expectation) in self.0.iter_mut().filter(|(id, _)| id.task == task && id.scheduled_at >= sent) {
            *expectation = Expectation::Optional;
        }
    }

    /// Counts the occurrences that must fire.
    pub fn must_fire(&self) -> usize {
        self.0.values().filter(|expectation| **expectation == Expectation::Fire).count()
    }

    pub fn occurrences(&self) -> impl Iterator<Item = (OccurrenceId, Expectation)> + '_ {
        self.0.iter().map(|(id, expectation)| (*id, *expectation))
    }
}

/// An occurrence that the cluster reports as fired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fire {
    pub occurrence: OccurrenceId,
    pub run: RunId,
    pub state: RunState,
    /// When the leader fired it. Set only for runs that were read in full.
    pub fired_at: Option<Timestamp>,
    /// The run's attempts. Filled only for runs that were read in full.
    pub attempts: Vec<AttemptRecord>,
}

/// A range of one task's occurrences that the cluster reports as not fired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Skip {
    pub task: TaskId,
    pub first: Timestamp,
    pub last: Timestamp,
    pub count: u64,
}

/// The history that the cluster reports.
#[derive(Clone, Debug, Default)]
pub struct Committed {
    pub fires: Vec<Fire>,
    pub skips: Vec<Skip>,
    /// A description of each task whose occurrence counts differ from the sum of its ledger.
    pub unbalanced: Vec<String>,
}

/// The result of the check: some counts, and every violation found.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// Occurrences that had to fire.
    pub expected: usize,
    /// Occurrences that have a committed fire.
    pub committed: usize,
    /// Distinct occurrences that were delivered.
    pub received: usize,
    /// Occurrences that the ledger records as not fired.
    pub skipped: u64,
    /// Runs with more than one accepted attempt, because the outcome of an earlier attempt never reached the log.
    pub repeats: usize,
    /// Runs of which the receiver rejected an attempt.
    pub retries: usize,
    /// The details of each violation, by kind.
    pub violations: BTreeMap<Violation, Vec<String>>,
}

/// A kind of violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// An occurrence was due but has no committed fire.
    NotFired,
    /// An occurrence neither fired nor was recorded as not fired.
    NotInLedger,
    /// An occurrence fired but was never due.
    UnexpectedFire,
    /// An occurrence has two committed fires.
    FiredTwice,
    /// The ledger records an occurrence both as fired and as not fired.
    FiredAndSkipped,
    /// An occurrence fired but was never delivered.
    NotReceived,
    /// A delivery has no committed fire.
    UnexpectedDelivery,
    /// An occurrence was fired or delivered before it was due.
    Early,
    /// The same attempt of a run was delivered twice.
    SameAttemptTwice,
    /// A delivery belongs to a different run than the occurrence's fire.
    WrongRun,
    /// Attempts arrived out of order, or a later attempt did not have a higher fencing token.
    StaleAttempt,
    /// An attempt was sent after the success of an earlier one had been committed.
    RepeatAfterSuccess,
    /// The receiver accepted an attempt, but the run did not end as succeeded.
    OutcomeLost,
    /// A task's occurrence counts differ from the sum of its ledger.
    LedgerUnbalanced,
    /// A request was not a valid webhook.
    Malformed,
}

impl Violation {
    fn describe(self) -> &'static str {
        match self {
            Self::NotFired => "due but not fired",
            Self::NotInLedger => "neither fired nor in the ledger",
            Self::UnexpectedFire => "fired but never due",
            Self::FiredTwice => "fired twice",
            Self::FiredAndSkipped => "in the ledger both as fired and as not fired",
            Self::NotReceived => "fired but not received",
            Self::UnexpectedDelivery => "received but not fired",
            Self::Early => "early",
            Self::SameAttemptTwice => "one attempt received twice",
            Self::WrongRun => "received from a different run than the one fired",
            Self::StaleAttempt => "attempt or token out of order",
            Self::RepeatAfterSuccess => "sent again after a committed success",
            Self::OutcomeLost => "accepted but not recorded as succeeded",
            Self::LedgerUnbalanced => "ledger not balanced",
            Self::Malformed => "malformed request",
        }
    }
}

impl Verdict {
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }

    pub fn count(&self, violation: Violation) -> usize {
        self.violations.get(&violation).map_or(0, Vec::len)
    }

    fn add_violation(&mut self, violation: Violation, detail: impl fmt::Display) {
        self.violations.entry(violation).or_default().push(detail.to_string());
    }
}

/// Prints one line for each kind of violation, with a few examples. Prints nothing if the check passed.
impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const EXAMPLES: usize = 3;
        for (violation, detail) in &self.violations {
            let examples = detail[..detail.len().min(EXAMPLES)].join(", ");
            let more = if detail.len() > EXAMPLES { ", …" } else { "" };
            writeln!(f, "{}: {} ({examples}{more})", violation.describe(), detail.len())?;
        }
        Ok(())
    }
}

/// Checks a finished workload. Call it after every expected delivery has arrived and every run has ended.
pub fn check_history(expected: &Expected, committed: &Committed, received: &Received) -> Verdict {
    let mut verdict = Verdict {
        expected: expected.must_fire(),
        skipped: committed.skips.iter().map(|skip| skip.count).sum(),
        ..Verdict::default()
    };
    let fires = check_fires(expected, committed, &mut verdict);
    check_deliveries(&fires, received, &mut verdict);
    for detail in &committed.unbalanced {
        verdict.add_violation(Violation::LedgerUnbalanced, detail);
    }
    for detail in &received.malformed {
        verdict.add_violation(Violation::Malformed, detail);
    }
    verdict
}

fn check_fires<'a>(
    expected: &Expected,
    committed: &'a Committed,
    verdict: &mut Verdict,
) -> BTreeMap<OccurrenceId, &'a Fire> {
    let mut fires = BTreeMap::new();
    for fire in &committed.fires {
        let id = fire.occurrence;
        if fires.insert(id, fire).is_some() {
            verdict.add_violation(Violation::FiredTwice, id);
        }
        if !expected.0.contains_key(&id) {
            verdict.add_violation(Violation::UnexpectedFire, id);
        }
        if fire.fired_at.is_some_and(|fired_at| fired_at < id.scheduled_at) {
            verdict.add_violation(Violation::Early, id);
        }
    }
    let mut skips: BTreeMap<TaskId, Vec<&Skip>> = BTreeMap::new();
    for skip in &committed.skips {
        skips.entry(skip.task).or_default().push(skip);
    }
    for (id, expectation) in expected.occurrences() {
        let of_task = skips.get(&id.task).map_or(&[][..], Vec::as_slice);
        let skipped = of_task.iter().any(|skip| (skip.first..=skip.last).contains(&id.scheduled_at));
        match (fires.contains_key(&id), skipped, expectation) {
            (true, true, _) => verdict.add_violation(Violation::FiredAndSkipped, id),
            (false, _, Expectation::Fire) => verdict.add_violation(Violation::NotFired, id),
            (false, false, Expectation::FireOrSkip) => verdict.add_violation(Violation::NotInLedger, id),
            (true, false, _) | (false, true, _) | (false, false, Expectation::Optional) => {}
        }
    }
    verdict.committed = fires.len();
    fires
}

fn check_deliveries(fires: &BTreeMap<OccurrenceId, &Fire>, received: &Received, verdict: &mut Verdict) {
    let mut by_occurrence: BTreeMap<OccurrenceId, Vec<&Delivery>> = BTreeMap::new();
    for delivery in &received.deliveries {
        by_occurrence.entry(delivery.occurrence).or_default().push(delivery);
        if delivery.lateness_us() < 0 {
            verdict.add_violation(Violation::Early, delivery.occurrence);
        }
    }
    verdict.received = by_occurrence.len();
    for id in fires.keys().filter(|id| !by_occurrence.contains_key(id)) {
        verdict.add_violation(Violation::NotReceived, id);
    }
    for (id, deliveries) in &by_occurrence {
        match fires.get(id) {
            Some(fire) => check_run(fire, deliveries, verdict),
            None => verdict.add_violation(Violation::UnexpectedDelivery, id),
        }
    }
}

/// Checks all deliveries of one occurrence, given in arrival order.
fn check_run(fire: &Fire, deliveries: &[&Delivery], verdict: &mut Verdict) {
    let id = fire.occurrence;
    let mut seen = BTreeSet::new();
    for delivery in deliveries {
        if delivery.run != fire.run {
            verdict.add_violation(Violation::WrongRun, id);
        } else if !seen.insert(delivery.attempt) {
            verdict.add_violation(Violation::SameAttemptTwice, format!("{id} attempt {}", delivery.attempt));
        }
    }
    for pair in deliveries.windows(2) {
        // A duplicate of the same attempt was reported above.
        let in_order = pair[0].attempt < pair[1].attempt && pair[0].token < pair[1].token;
        if !in_order && pair[0].attempt != pair[1].attempt {
            verdict.add_violation(Violation::StaleAttempt, format!("{id} attempt {}", pair[1].attempt));
        }
    }
    let last = seen.last().copied().unwrap_or_default();
    let succeeded = fire.attempts.iter().find(|attempt| attempt.result == AttemptResult::Succeeded);
    if let Some(attempt) = succeeded.filter(|attempt| attempt.number < last) {
        verdict.add_violation(Violation::RepeatAfterSuccess, format!("{id} attempt {}", attempt.number));
    }
    let accepted = deliveries.iter().filter(|delivery| delivery.was_accepted()).count();
    if accepted > 0 && fire.state != RunState::Succeeded {
        verdict.add_violation(Violation::OutcomeLost, format!("{id} is {}", fire.state.as_str()));
    }
    if accepted > 1 {
        verdict.repeats += 1;
    }
    if accepted < deliveries.len() {
        verdict.retries += 1;
    }
}

/// Returns the runs whose attempts the check needs: those that were delivered more than once.
pub fn redelivered_runs(received: &Received) -> BTreeSet<RunId> {
    let mut seen = BTreeSet::new();
    let repeats = received.deliveries.iter().filter(|delivery| !seen.insert(delivery.occurrence));
    repeats.map(|delivery| delivery.run).collect()
}

#[cfg(test)]
mod tests {
    use campanile_model::{NodeId, Token};

    use super::*;
    use crate::clock::Micros;

    fn id(task: u64) -> OccurrenceId {
        let scheduled_at = Timestamp::from_millis(1000);
        OccurrenceId { task: TaskId(task), scheduled_at, origin: Origin::Schedule }
    }

    fn fire(task: u64) -> Fire {
        let run = RunId(task);
        let state = RunState::Succeeded;
        Fire { occurrence: id(task), run, state, fired_at: Some(Timestamp::from_millis(1000)), attempts: Vec::new() }
    }

    fn delivery(task: u64, attempt: u32) -> Delivery {
        Delivery {
            occurrence: id(task),
            run: RunId(task),
            attempt,
            token: Token(u64::from(attempt)),
            scheduled_at: id(task).scheduled_at,
            received_at: Micros(1_000_000),
            status: 200,
            task: "n".into(),
        }
    }

    fn attempt(number: u32, result: AttemptResult) -> AttemptRecord {
        let token = Token(u64::from(number));
        let ended_at = Timestamp::from_millis(2000);
        AttemptRecord {
            number,
            token,
            node: NodeId(1),
            ended_at,
            result,
            status: None,
            error: String::new(),
            failure: None,
        }
    }

    struct History {
        expected: Expected,
        committed: Committed,
        received: Received,
    }

    /// Two occurrences, each fired and received once.
    fn good() -> History {
        let mut expected = Expected::default();
        expected.insert(id(1), Expectation::Fire);
        expected.insert(id(2), Expectation::Fire);
        let committed = Committed { fires: vec![fire(1), fire(2)], ..Committed::default() };
        let received = Received { deliveries: vec![delivery(1, 1), delivery(2, 1)], malformed: Vec::new() };
        History { expected, committed, received }
    }

    impl History {
        fn verdict(&self) -> Verdict {
            check_history(&self.expected, &self.committed, &self.received)
        }

        fn skip(&mut self, task: u64) {
            let at = id(task).scheduled_at;
            self.committed.skips.push(Skip { task: TaskId(task), first: at, last: at, count: 1 });
        }
    }

    #[test]
    fn a_good_history_passes() {
        let verdict = good().verdict();
        assert!(verdict.passed(), "{verdict}");
        assert_eq!((verdict.expected, verdict.committed, verdict.received, verdict.repeats), (2, 2, 2, 0));
    }

    #[test]
    fn each_bad_history_reports_its_violation() {
        type Mutation = fn(&mut History);
        let cases: &[(Violation, Mutation)] = &[
            (Violation::NotFired, |h| h.expected.insert(id(3), Expectation::Fire)),
            (Violation::NotFired, |h| {
                h.expected.insert(id(3), Expectation::Fire);
                h.skip(3);
            }),
            (Violation::NotInLedger, |h| h.expected.insert(id(3), Expectation::FireOrSkip)),
            (Violation::UnexpectedFire, |h| {
                h.committed.fires.push(fire(3));
                h.received.deliveries.push(delivery(3, 1));
            }),
            (Violation::FiredTwice, |h| h.committed.fires.push(fire(2))),
            (Violation::FiredAndSkipped, |h| h.skip(1)),
            (Violation::NotReceived, |h| drop(h.received.deliveries.pop())),
            (Violation::UnexpectedDelivery, |h| h.received.deliveries.push(delivery(3, 1))),
            (Violation::Early, |h| h.received.deliveries[0].received_at = Micros(999_999)),
            (Violation::Early, |h| h.committed.fires[0].fired_at = Some(Timestamp::from_millis(999))),
            (Violation::SameAttemptTwice, |h| h.received.deliveries.push(delivery(2, 1))),
            (Violation::WrongRun, |h| h.received.deliveries[0].run = RunId(9)),
            (Violation::StaleAttempt, |h| h.received.deliveries.insert(0, delivery(1, 2))),
            (Violation::StaleAttempt, |h| {
                h.received.deliveries.push(Delivery { token: Token(1), ..delivery(1, 2) });
            }),
            (Violation::RepeatAfterSuccess, |h| {
                h.received.deliveries.push(delivery(1, 2));
                h.committed.fires[0].attempts = vec![attempt(1, AttemptResult::Succeeded)];
            }),
            (Violation::OutcomeLost, |h| h.committed.fires[0].state = RunState::Running),
            (Violation::LedgerUnbalanced, |h| h.committed.unbalanced.push("t1".into())),
            (Violation::Malformed, |h| h.received.malformed.push("GET /".into())),
        ];
        for (violation, mutate) in cases {
            let mut history = good();
            mutate(&mut history);
            let verdict = history.verdict();
            assert_eq!(verdict.violations.keys().collect::<Vec<_>>(), [violation], "{verdict}");
            assert!(verdict.to_string().starts_with(violation.describe()));
        }
    }

    #[test]
    fn a_repeat_whose_first_outcome_was_lost_is_counted_and_allowed() {
        let mut history = good();
        history.received.deliveries.push(delivery(1, 2));
        history.committed.fires[0].attempts =
            vec![attempt(1, AttemptResult::OutcomeUnknown), attempt(2, AttemptResult::Succeeded)];
        assert_eq!(redelivered_runs(&history.received).into_iter().collect::<Vec<_>>(), [RunId(1)]);
        let verdict = history.verdict();
        assert!(verdict.passed(), "{verdict}");
        assert_eq!((verdict.repeats, verdict.retries), (1, 0));
    }

    #[test]
    fn a_retry_after_a_rejection_is_not_a_repeat() {
        let mut history = good();
        history.received.deliveries[0].status = 500;
        history.received.deliveries.push(delivery(1, 2));
        let verdict = history.verdict();
        assert!(verdict.passed(), "{verdict}");
        assert_eq!((verdict.repeats, verdict.retries), (0, 1));
    }

    #[test]
    fn skippable_and_optional_occurrences_need_not_fire() {
        let mut history = good();
        history.expected.insert(id(3), Expectation::FireOrSkip);
        history.skip(3);
        history.expected.insert(id(4), Expectation::Optional);
        history.expected.insert(id(2), Expectation::Optional);
        let verdict = history.verdict();
        assert!(verdict.passed(), "{verdict}");
        assert_eq!((verdict.expected, verdict.skipped), (1, 1));
    }
}
