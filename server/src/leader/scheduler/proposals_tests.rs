//! Tests of how decisions are batched, proposed and retried.

use campanile_model::{AttemptAction, Decision};

use super::*;
use crate::testing::OneNode;

fn line(task: u64) -> FireItem {
    let scheduled_at = Timestamp::from_millis(1000);
    FireItem {
        task: TaskId(task),
        version: 1,
        scheduled_at,
        decision: Decision::Fire,
        next: None,
        calendars: Default::default(),
        covered: Default::default(),
        offsets: Vec::new(),
    }
}

fn non_urgent(subject: Timestamp, at: Instant) -> DecisionInfo {
    DecisionInfo { wake_at: subject, decided_at: at, urgent: false }
}

fn proposed(step: Option<Step>) -> Option<Proposal> {
    match step {
        Some(Step::Propose(proposal)) => Some(proposal),
        _ => None,
    }
}

fn tasks(step: Option<Step>) -> Vec<u64> {
    let commands = proposed(step).map_or_else(Vec::new, |proposal| proposal.commands);
    let tasks = commands.iter().flat_map(|command| match command {
        Command::Fire { lines } => lines.iter().map(|line| line.task.0).collect(),
        Command::ExpireTask { task, .. } => vec![task.0],
        _ => Vec::new(),
    });
    tasks.collect()
}

#[test]
fn placement_goes_first_and_expiries_last_in_one_batch() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    let mut proposals = Proposals::default();
    for task in 1..=EXPIRIES_PER_ENTRY as u64 + 1 {
        proposals.expire(TaskId(task), due);
    }
    proposals.fire([line(7)], non_urgent(due, start));
    let lane = Lane::Fire;
    let source = Source::Placement;
    proposals.push(Proposal {
        lane,
        commands: Vec::new(),
        source,
        first_due: None,
        due_times: Vec::new(),
        decided_at: None,
    });
    assert_eq!(proposed(proposals.next(start, true)).map(|proposal| proposal.source), Some(Source::Placement));
    assert_eq!(tasks(proposals.next(start, true)), [7]);
    let removals = proposed(proposals.next(start, true)).expect("a batch");
    assert_eq!(removals.commands.len(), EXPIRIES_PER_ENTRY);
    // One task has more to remove, and is queued again.
    let replies = (0..EXPIRIES_PER_ENTRY as u32)
        .map(|index| Reply::Lines { done: if index == 3 { LEDGER_ENTRIES_PER_EXPIRY } else { 1 } });
    let finished = ProposalResult { source: Source::Wheel, proposal: removals, result: Ok(replies.collect()) };
    proposals.handle_result(finished, start, due, &Metrics::default());
    assert_eq!(tasks(proposals.next(start, true)), [EXPIRIES_PER_ENTRY as u64 + 1, 4]);
    assert_eq!(proposals.first_due(), None);
}

fn redone_subjects(step: Option<Step>) -> Vec<Subject> {
    match step {
        Some(Step::DecideAgain(undecided)) => undecided.into_iter().map(|undecided| undecided.subject).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn stale_decision_is_redone() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    let mut proposals = Proposals::default();
    proposals.fire([line(1)], non_urgent(due, start));
    proposals.fire([line(2)], non_urgent(due, start + MAX_DECISION_AGE / 2));
    let now = start + MAX_DECISION_AGE;
    assert!(proposals.next(now, false).is_none(), "the clock is not trusted");
    assert_eq!(redone_subjects(proposals.next(now, true)), [Subject::Task(TaskId(1))]);
    // A redone decision goes to the front, or under load it would never be proposed.
    proposals.fire([line(1)], DecisionInfo { wake_at: due, decided_at: now, urgent: true });
    assert_eq!(tasks(proposals.next(now, true)), [1, 2]);
}

#[test]
fn stale_decisions_are_not_batched_with_redone_ones() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    let mut proposals = Proposals::default();
    proposals.fire([line(2), line(3)], non_urgent(due, start));
    let now = start + MAX_DECISION_AGE;
    proposals.fire([line(1)], DecisionInfo { wake_at: due, decided_at: now, urgent: true });
    assert_eq!(tasks(proposals.next(now, true)), [1]);
    assert_eq!(redone_subjects(proposals.next(now, true)), [2, 3].map(|task| Subject::Task(TaskId(task))));
    // A proposal is as old as its oldest decision.
    proposals.fire([line(2)], non_urgent(due, start + MAX_DECISION_AGE / 2));
    proposals.fire([line(1)], DecisionInfo { wake_at: due, decided_at: now, urgent: true });
    let both = proposed(proposals.next(now, true)).expect("both are fresh");
    assert_eq!((both.due_times.len(), both.decided_at), (2, Some(start + MAX_DECISION_AGE / 2)));
}

#[test]
fn failed_proposal_is_retried_while_fresh() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    let metrics = Metrics::default();
    let mut proposals = Proposals::default();
    proposals.fire([line(1)], non_urgent(due, start));
    for (after, again) in [(MAX_DECISION_AGE / 2, true), (MAX_DECISION_AGE, false)] {
        let proposal = proposed(proposals.next(start, true)).expect("a proposal is ready");
        let finished = ProposalResult { source: proposal.source, proposal, result: Err(ProposeError::OutcomeUnknown) };
        proposals.handle_result(finished, start + after, due, &metrics);
        assert_eq!(proposals.to_redo.is_empty(), again);
    }
    assert_eq!(metrics.proposals_repeated.get(), 2);
    assert_eq!(redone_subjects(proposals.next(start, true)), [Subject::Task(TaskId(1))]);
    assert!(proposals.next(start, true).is_none());
}

#[test]
fn proposal_that_went_stale_in_the_queue_is_redone() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    let mut proposals = Proposals::default();
    let commands = vec![Command::Fire { lines: vec![line(1)] }];
    let lane = Lane::Backlog;
    let source = Source::Backlog;
    let first_due = Some(due);
    proposals.push(Proposal { lane, commands, source, first_due, due_times: Vec::new(), decided_at: Some(start) });
    let Some(Step::Abandon(proposal)) = proposals.next(start + MAX_DECISION_AGE, true) else {
        panic!("the stale proposal should be abandoned")
    };
    proposals.redo(&proposal);
    assert_eq!(proposals.first_due(), Some(due));
    assert_eq!(redone_subjects(proposals.next(start + MAX_DECISION_AGE, true)), [Subject::Task(TaskId(1))]);
}

fn attempt(run: u64) -> AttemptItem {
    AttemptItem { run: RunId(run), expected: Token(1), action: AttemptAction::Retry }
}

fn proposal_from(source: Source, commands: Vec<Command>, decided_at: Instant) -> Proposal {
    let lane = Lane::Fire;
    let first_due = Some(Timestamp::from_millis(1000));
    Proposal { lane, commands, source, first_due, due_times: Vec::new(), decided_at: Some(decided_at) }
}

#[test]
fn fresh_stale_and_redone_batches_are_all_bounded() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    let lines = || (0..=ITEMS_PER_COMMAND as u64).map(line);
    let mut fresh = Proposals::default();
    fresh.fire(lines(), non_urgent(due, start));
    assert_eq!([0; 2].map(|_| tasks(fresh.next(start, true)).len()), [ITEMS_PER_COMMAND, 1]);
    let mut stale = Proposals::default();
    stale.fire(lines(), non_urgent(due, start));
    assert_eq!(
        [0; 2].map(|_| redone_subjects(stale.next(start + MAX_DECISION_AGE, true)).len()),
        [ITEMS_PER_COMMAND, 1]
    );
    let mut to_redo = Proposals::default();
    to_redo.redo(&proposal_from(Source::Backlog, vec![Command::Fire { lines: lines().collect() }], start));
    assert_eq!([0; 2].map(|_| redone_subjects(to_redo.next(start, true)).len()), [ITEMS_PER_COMMAND, 1]);
}

#[test]
fn urgent_items_have_twice_the_capacity() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    let cases = [
        (MAX_QUEUED_ITEMS - 1, 0, [true, true]),
        (MAX_QUEUED_ITEMS, 0, [false, true]),
        (2 * MAX_QUEUED_ITEMS - 1, 0, [false, true]),
        (2 * MAX_QUEUED_ITEMS, 0, [false, false]),
        (0, MAX_QUEUED_EXPIRIES, [true, true]),
    ];
    for (lines, expiries, expected) in cases {
        let mut proposals = Proposals::default();
        let fires = lines as u64 / 2;
        proposals.fire((0..fires).map(line), non_urgent(due, start));
        proposals.attempt((fires..lines as u64).map(attempt), non_urgent(due, start));
        (0..expiries).for_each(|_| proposals.expire(TaskId(1), due));
        let has_capacity = [false, true].map(|urgent| proposals.has_capacity(urgent));
        assert_eq!(has_capacity, expected, "{lines} items, {expiries} expiries");
    }
}

#[test]
fn proposals_in_flight_are_bounded() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    let mut proposals = Proposals::default();
    proposals.fire([line(1), line(2)], non_urgent(due, start));
    for _ in 1..MAX_IN_FLIGHT {
        proposals.in_flight.push(Box::pin(std::future::pending::<ProposalResult>()));
    }
    assert_eq!(tasks(proposals.next(start, true)), [1, 2]);
    proposals.in_flight.push(Box::pin(std::future::pending::<ProposalResult>()));
    proposals.fire([line(3)], non_urgent(due, start));
    assert!(proposals.next(start, true).is_none());
}

#[test]
fn urgent_items_keep_their_order() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    let mut proposals = Proposals::default();
    proposals.fire([line(3), line(4)], non_urgent(due, start));
    proposals.fire([line(1), line(2)], DecisionInfo { wake_at: due, decided_at: start, urgent: true });
    assert_eq!(tasks(proposals.next(start, true)), [1, 2, 3, 4]);
}

#[test]
fn first_due_covers_every_queue() {
    type Step<'a> = &'a dyn Fn(&mut Proposals, DecisionInfo);
    let steps: [Step<'_>; 6] = [
        &|proposals, info| proposals.in_flight_due.push(info.wake_at),
        &|proposals, info| {
            proposals.to_redo.push_back(Redo { wake_at: info.wake_at, subject: Subject::Task(TaskId(1)) })
        },
        &|proposals, info| proposals.expire(TaskId(1), info.wake_at),
        &|proposals, info| proposals.attempt([attempt(1)], info),
        &|proposals, info| proposals.fire([line(1)], info),
        &|proposals, info| {
            proposals.push(Proposal {
                first_due: Some(info.wake_at),
                ..proposal_from(Source::Backlog, Vec::new(), info.decided_at)
            })
        },
    ];
    let start = campanile_seam::Clock::system().instant();
    let mut proposals = Proposals::default();
    assert_eq!(proposals.first_due(), None);
    for (step, secs) in steps.iter().zip((1..=6).rev()) {
        let due = Timestamp::from_millis(secs * 1000);
        step(&mut proposals, non_urgent(due, start));
        assert_eq!(proposals.first_due(), Some(due));
    }
}

#[test]
fn failure_handling_depends_on_the_source() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    for (source, queued, to_redo) in [(Source::Wheel, 1, 0), (Source::Backlog, 0, 1), (Source::Placement, 0, 0)] {
        let mut proposals = Proposals::default();
        let proposal = proposal_from(source, vec![Command::Attempts { lines: vec![attempt(7)] }], start);
        let finished = ProposalResult { source, proposal, result: Err(ProposeError::NoLeader) };
        proposals.handle_result(finished, start, due, &Metrics::default());
        assert_eq!((proposals.queue.len(), proposals.to_redo.len()), (queued, to_redo), "{source:?}");
        let subject = proposals.to_redo.front().map(|undecided| undecided.subject);
        assert!(subject.is_none_or(|subject| subject == Subject::Retry(RunId(7), Token(1))), "{subject:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_proposal_waits_before_the_retry() {
    let node = OneNode::start().await;
    let start = node.clock.instant();
    let mut proposals = Proposals::default();
    // Larger than the size limit of an entry.
    let oversized = Command::CreateNamespace { namespace: "x".repeat(9 << 20) };
    proposals.submit(proposal_from(Source::Wheel, vec![oversized], start), &node.replica, &node.clock);
    let finished = proposals.next_result().await.expect("a proposal is in flight");
    assert!(finished.result.is_err() && node.clock.instant() - start >= RETRY_DELAY);
    node.stop().await;
}

#[test]
fn only_on_time_proposals_measure_latency() {
    let start = campanile_seam::Clock::system().instant();
    let span = Duration::from_millis(7);
    let latencies = [Source::Wheel, Source::Backlog, Source::Placement].map(|source| {
        let finished =
            ProposalResult { source, proposal: proposal_from(source, Vec::new(), start), result: Ok(Vec::new()) };
        finished.latency(start + span)
    });
    assert_eq!(latencies, [Some(span), None, None]);
}

#[test]
fn commit_records_decisions_stale_decisions_and_lateness() {
    let due = Timestamp::from_millis(1000);
    let start = campanile_seam::Clock::system().instant();
    let mut proposals = Proposals::default();
    let metrics = Metrics::default();
    proposals.fire([line(1), line(2), line(3)], non_urgent(due, start));
    let proposal = proposed(proposals.next(start, true)).expect("a proposal is ready");
    let finished = ProposalResult { source: Source::Wheel, proposal, result: Ok(vec![Reply::Lines { done: 2 }]) };
    proposals.handle_result(finished, start, Timestamp::from_millis(1500), &metrics);
    assert_eq!((metrics.decisions.get(), metrics.stale_decisions.get()), (2, 1));
    let text = metrics.render(&campanile_raft::metrics::Metrics::default(), &[]);
    assert!(text.contains("campanile_commit_lateness_seconds_sum 1.5\n"), "three times half a second: {text}");
}

#[test]
fn answered_proposal_releases_only_its_own_due_time() {
    let at = Timestamp::from_millis;
    let start = campanile_seam::Clock::system().instant();
    let mut proposals = Proposals { in_flight_due: vec![at(1000), at(500), at(1000)], ..Proposals::default() };
    let proposal = proposal_from(Source::Wheel, vec![Command::Fire { lines: vec![line(1)] }], start);
    let finished = ProposalResult { source: Source::Wheel, proposal, result: Ok(vec![Reply::Lines { done: 1 }]) };
    proposals.handle_result(finished, start, at(1000), &Metrics::default());
    proposals.in_flight_due.sort_unstable();
    assert_eq!(proposals.in_flight_due, [at(500), at(1000)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn log_accepts_a_full_command_of_the_heaviest_attempt_items() {
    let node = OneNode::start().await;
    let now = campanile_seam::Clock::system().instant();
    let item = |run| AttemptItem { run: RunId(run), expected: Token(1), action: AttemptAction::Parts };
    let mut proposals = Proposals::default();
    proposals.attempt((1..=2000).map(item), non_urgent(Timestamp::from_millis(1000), now));
    let command = proposed(proposals.next(now, true)).expect("a batch").commands.remove(0);
    assert_eq!(node.write(command).await, Reply::Lines { done: 0 });
}
