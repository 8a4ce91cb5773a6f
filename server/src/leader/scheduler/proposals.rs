//! The queue of decisions on their way into the log: batched, several proposals in flight, and retried until answered.
//! A retry is safe whatever became of the first try, because `apply` checks every item against the state it was decided
//! from. A decision that has waited too long is redone instead of retried: an occurrence that was right to fire may be
//! outside its catch-up window by now.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use campanile_model::{AttemptItem, Command, FireItem, Reply, RunId, TaskId, Timestamp, Token};
use campanile_raft::{Lane, ProposeError, Replica};
use campanile_seam::{self as seam, Clock, knob, planted, probe_fill};
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::oneshot;

use super::{Proposal, Source};
use crate::telemetry::metrics::Metrics;

/// Proposals in flight at once: enough to keep the log busy while one is being synced.
const MAX_IN_FLIGHT: usize = 4;
/// Delay before a proposal is retried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A decision older than this is redone instead of proposed or retried. Must not exceed the shortest grace.
const MAX_DECISION_AGE: Duration = campanile_model::limits::GRACE_MIN.to_std();
/// Maximum items in one command.
const ITEMS_PER_COMMAND: usize = 1000;
/// No more items are proposed while this many are in flight: a timer that overtakes a burst waits for all of them.
const MAX_ITEMS_IN_FLIGHT: usize = 2 * ITEMS_PER_COMMAND;
/// Maximum items that wait to be proposed. Beyond that, timers stay undecided. It equals the number in flight, because
/// items that waited longer would have to be redone.
const MAX_QUEUED_ITEMS: usize = MAX_ITEMS_IN_FLIGHT;
/// Maximum queued task expiries. Beyond that they stay on disk, and no fire waits for them.
const MAX_QUEUED_EXPIRIES: usize = 100_000;
/// Tasks removed by one entry.
const EXPIRIES_PER_ENTRY: usize = 128;
/// Ledger entries that one expiry command removes. A task with more is queued again.
const LEDGER_ENTRIES_PER_EXPIRY: u32 = 100;

#[derive(Default)]
pub(crate) struct Proposals {
    fires: VecDeque<QueuedItem<FireItem>>,
    attempts: VecDeque<QueuedItem<AttemptItem>>,
    expiries: VecDeque<(TaskId, Timestamp)>,
    queue: VecDeque<Proposal>,
    in_flight: FuturesUnordered<BoxFuture<'static, ProposalResult>>,
    /// Earliest timer of each proposal in flight.
    in_flight_due: Vec<Timestamp>,
    items_in_flight: usize,
    /// Decisions that must be redone: their proposal failed or went stale.
    to_redo: VecDeque<Redo>,
}

/// When a decision was made, for which timer, and with what priority.
#[derive(Clone, Copy)]
pub(crate) struct DecisionInfo {
    /// The time of the timer that caused the decision.
    pub wake_at: Timestamp,
    pub decided_at: Instant,
    /// Whether it goes to the front of the queue: it was redone and so has waited longest, or it overtakes a burst.
    pub urgent: bool,
}

/// A decision that waits to be batched into a command.
struct QueuedItem<T> {
    item: T,
    due: Timestamp,
    decided_at: Instant,
}

/// Returns whether a decision is recent enough to propose unchanged.
fn is_fresh(decided_at: Instant, now: Instant) -> bool {
    planted!(DecisionRepeated) || now.duration_since(decided_at) < MAX_DECISION_AGE
}

impl Proposal {
    /// Returns whether the proposal is recent enough to submit unchanged.
    fn is_fresh(&self, now: Instant) -> bool {
        self.decided_at.is_none_or(|decided_at| is_fresh(decided_at, now))
    }
}

/// A decision that must be redone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Redo {
    /// The time of the timer that caused the decision, or an earlier time.
    pub wake_at: Timestamp,
    pub subject: Subject,
}

/// What a decision is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Task(TaskId),
    Retry(RunId, Token),
}

impl Subject {
    pub fn task(self) -> Option<TaskId> {
        match self {
            Self::Task(task) => Some(task),
            Self::Retry(..) => None,
        }
    }
}

/// A proposal that has ended, and its result.
pub(crate) struct ProposalResult {
    pub source: Source,
    proposal: Proposal,
    result: Result<Vec<Reply>, ProposeError>,
}

impl ProposalResult {
    pub fn is_committed(&self) -> bool {
        self.result.is_ok()
    }

    /// Returns the time since the decision, for proposals of on-time timers only.
    pub fn latency(&self, now: Instant) -> Option<Duration> {
        let decided_at = self.proposal.decided_at.filter(|_| self.source == Source::Wheel)?;
        Some(now.saturating_duration_since(decided_at))
    }
}

/// The scheduler's next action on the queue.
pub(crate) enum Step {
    Propose(Proposal),
    /// These decisions waited too long or failed. Redo them; they then go to the front of the queue.
    DecideAgain(Vec<Redo>),
    /// This proposal went stale in the queue. Notify its source, and queue its decisions to be redone.
    Abandon(Proposal),
}

/// Implements the planted bug `DecisionOutlivesTerm`: proposes from a detached task, which outlives the term.
async fn propose_detached(replica: Replica, lane: Lane, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
    let (sender, receiver) = oneshot::channel();
    // The receiver is gone once the term has ended.
    seam::spawn(async move { drop(sender.send(replica.propose(lane, commands).await)) });
    receiver.await.unwrap_or(Err(ProposeError::NoLeader))
}

fn enqueue<T>(
    items_queued: &mut VecDeque<QueuedItem<T>>,
    items: impl DoubleEndedIterator<Item = T>,
    info: DecisionInfo,
) {
    let items = items.map(|item| QueuedItem { item, due: info.wake_at, decided_at: info.decided_at });
    if info.urgent {
        items.rev().for_each(|item| items_queued.push_front(item));
    } else {
        items_queued.extend(items);
    }
}

/// Takes one command's worth of items from the front of the queue: either all fresh or all stale.
fn take_batch<T>(
    items_queued: &mut VecDeque<QueuedItem<T>>,
    now: Instant,
    subject_of: impl Fn(&T) -> Subject,
) -> Option<Batch<T>> {
    let decided_at = items_queued.front()?.decided_at;
    if !is_fresh(decided_at, now) {
        let is_stale = |queued_item: &QueuedItem<T>| !is_fresh(queued_item.decided_at, now);
        let count = items_queued
            .iter()
            .take(knob!(FireItems, ITEMS_PER_COMMAND))
            .take_while(|queued_item| is_stale(queued_item))
            .count();
        let undecided = items_queued
            .drain(..count)
            .map(|queued_item| Redo { wake_at: queued_item.due, subject: subject_of(&queued_item.item) });
        return Some(Batch::Stale(undecided.collect()));
    }
    // Redone decisions are queued ahead of older ones, so stop at the first stale item.
    let is_usable = |queued_item: &&QueuedItem<T>| is_fresh(queued_item.decided_at, now);
    let fresh = items_queued.iter().take(knob!(FireItems, ITEMS_PER_COMMAND)).take_while(is_usable);
    let (count, decided_at) =
        fresh.fold((0, decided_at), |(count, oldest), queued_item| (count + 1, oldest.min(queued_item.decided_at)));
    let (items, due_times): (Vec<T>, Vec<Timestamp>) =
        items_queued.drain(..count).map(|queued_item| (queued_item.item, queued_item.due)).unzip();
    Some(Batch::Fresh(FreshBatch { items, due_times, decided_at }))
}

enum Batch<T> {
    Fresh(FreshBatch<T>),
    Stale(Vec<Redo>),
}

impl<T> Batch<T> {
    fn into_step(self, command: impl FnOnce(Vec<T>) -> Command) -> Step {
        match self {
            Self::Fresh(fresh) => Step::Propose(fresh.into_proposal(command)),
            Self::Stale(undecided) => Step::DecideAgain(undecided),
        }
    }
}

struct FreshBatch<T> {
    items: Vec<T>,
    due_times: Vec<Timestamp>,
    /// When the oldest item was decided.
    decided_at: Instant,
}

impl<T> FreshBatch<T> {
    fn into_proposal(self, command: impl FnOnce(Vec<T>) -> Command) -> Proposal {
        Proposal {
            lane: Lane::Fire,
            commands: vec![command(self.items)],
            source: Source::Wheel,
            first_due: self.due_times.iter().copied().min(),
            due_times: self.due_times,
            decided_at: Some(self.decided_at),
        }
    }
}

fn fire_subject(line: &FireItem) -> Subject {
    Subject::Task(line.task)
}

fn attempt_subject(line: &AttemptItem) -> Subject {
    Subject::Retry(line.run, line.expected)
}

impl Proposals {
    pub fn fire(
        &mut self,
        lines: impl IntoIterator<Item = FireItem, IntoIter: DoubleEndedIterator>,
        info: DecisionInfo,
    ) {
        enqueue(&mut self.fires, lines.into_iter(), info);
    }

    pub fn attempt(
        &mut self,
        lines: impl IntoIterator<Item = AttemptItem, IntoIter: DoubleEndedIterator>,
        info: DecisionInfo,
    ) {
        enqueue(&mut self.attempts, lines.into_iter(), info);
    }

    /// Queues the removal of an expired task.
    pub fn expire(&mut self, task: TaskId, due: Timestamp) {
        self.expiries.push_back((task, due));
    }

    /// Queues a proposal. Placement changes go first: without them nothing fires or is delivered.
    pub fn push(&mut self, proposal: Proposal) {
        match proposal.source {
            Source::Placement => self.queue.push_front(proposal),
            Source::Wheel | Source::Backlog => self.queue.push_back(proposal),
        }
    }

    /// Returns whether more items may be queued. Urgent items have twice the limit.
    pub fn has_capacity(&self, urgent: bool) -> bool {
        probe_fill!("conductor lines", self.fires.len() + self.attempts.len(), 3 * MAX_QUEUED_ITEMS);
        let limit = knob!(WaitingDecisions, MAX_QUEUED_ITEMS) * if urgent { 2 } else { 1 };
        self.fires.len() + self.attempts.len() < limit
    }

    /// Returns how many more task expiries may be queued.
    pub fn expiry_capacity(&self) -> usize {
        knob!(WaitingExpiries, MAX_QUEUED_EXPIRIES).saturating_sub(self.expiries.len())
    }

    /// Returns whether any proposal is in flight.
    pub fn is_busy(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Returns the time of the earliest timer whose decision is queued or in flight.
    pub fn first_due(&self) -> Option<Timestamp> {
        let queued = self.queue.iter().filter_map(|proposal| proposal.first_due);
        let lines = self
            .fires
            .iter()
            .map(|queued_item| queued_item.due)
            .chain(self.attempts.iter().map(|queued_item| queued_item.due));
        let items_queued = lines.chain(self.expiries.iter().map(|(_, due)| *due));
        let to_redo = self.to_redo.iter().map(|undecided| undecided.wake_at);
        queued.chain(items_queued).chain(to_redo).chain(self.in_flight_due.iter().copied()).min()
    }

    /// Submits a proposal to the log.
    pub fn submit(&mut self, proposal: Proposal, replica: &Replica, clock: &Clock) {
        self.in_flight_due.extend(proposal.first_due);
        self.items_in_flight += proposal.due_times.len();
        let (replica, clock) = (replica.clone(), clock.clone());
        self.in_flight.push(Box::pin(async move {
            let result = if planted!(DecisionOutlivesTerm) {
                propose_detached(replica, proposal.lane, proposal.commands.clone()).await
            } else {
                replica.propose_as_leader(proposal.lane, proposal.commands.clone()).await
            };
            if result.is_err() {
                // Hold the in-flight slot for a moment, so that a rejection does not cause a retry storm.
                clock.sleep(RETRY_DELAY).await;
            }
            ProposalResult { source: proposal.source, proposal, result }
        }));
        probe_fill!("proposals in flight", self.in_flight.len(), MAX_IN_FLIGHT);
    }

    /// Returns the next step, if an in-flight slot is free: placement first, then fires and attempts, then other
    /// proposals, and expiries last. Fires and attempts may have to be redone, so they wait until `may_decide` is true.
    pub fn next(&mut self, now: Instant, may_decide: bool) -> Option<Step> {
        if self.in_flight.len() >= MAX_IN_FLIGHT {
            return None;
        }
        if let Some(placement) = self.queue.pop_front_if(|proposal| proposal.source == Source::Placement) {
            return Some(Step::Propose(placement));
        }
        if self.items_in_flight >= MAX_ITEMS_IN_FLIGHT {
            return None;
        }
        if may_decide && let Some(step) = self.next_items(now) {
            return Some(step);
        }
        let proposal = self.queue.pop_front().or_else(|| self.next_expiries())?;
        Some(if proposal.is_fresh(now) { Step::Propose(proposal) } else { Step::Abandon(proposal) })
    }

    fn next_items(&mut self, now: Instant) -> Option<Step> {
        if !self.to_redo.is_empty() {
            let count = self.to_redo.len().min(knob!(FireItems, ITEMS_PER_COMMAND));
            return Some(Step::DecideAgain(self.to_redo.drain(..count).collect()));
        }
        if let Some(fires) = take_batch(&mut self.fires, now, fire_subject) {
            return Some(fires.into_step(|lines| Command::Fire { lines }));
        }
        let attempts = take_batch(&mut self.attempts, now, attempt_subject)?;
        Some(attempts.into_step(|lines| Command::Attempts { lines }))
    }

    fn next_expiries(&mut self) -> Option<Proposal> {
        let first_due =
            Some(self.expiries.iter().take(knob!(Expiries, EXPIRIES_PER_ENTRY)).map(|(_, due)| *due).min()?);
        let taken = self.expiries.drain(..self.expiries.len().min(knob!(Expiries, EXPIRIES_PER_ENTRY)));
        let max_lines = knob!(ExpiredLedgerEntries, LEDGER_ENTRIES_PER_EXPIRY);
        let commands = taken.map(|(task, _)| Command::ExpireTask { task, max_lines }).collect();
        let due_times = Vec::new();
        Some(Proposal { lane: Lane::Backlog, commands, source: Source::Wheel, first_due, due_times, decided_at: None })
    }

    /// Waits for the next proposal to end. Stays pending while none is in flight.
    pub async fn next_result(&mut self) -> Option<ProposalResult> {
        match self.in_flight.next().await {
            Some(finished) => {
                self.items_in_flight -= finished.proposal.due_times.len();
                Some(finished)
            }
            None => std::future::pending().await,
        }
    }

    /// Records the metrics of a committed proposal. A failed one is retried or redone.
    pub fn handle_result(&mut self, finished: ProposalResult, now: Instant, time: Timestamp, metrics: &Metrics) {
        let ProposalResult { proposal, result, source } = finished;
        if let Some(due) = proposal.first_due
            && let Some(position) = self.in_flight_due.iter().position(|other| *other == due)
        {
            self.in_flight_due.swap_remove(position);
        }
        match result {
            Ok(replies) => {
                for (command, reply) in proposal.commands.iter().zip(&replies) {
                    let Reply::Lines { done } = *reply else { continue };
                    if let Command::Fire { lines } = command {
                        for due in &proposal.due_times {
                            metrics.commit_lateness.observe(time.since(*due).0 as f64 / 1000.0);
                        }
                        metrics.decisions.inc_by(u64::from(done));
                        metrics.stale_decisions.inc_by((lines.len() as u64).saturating_sub(u64::from(done)));
                    } else if let Command::ExpireTask { task, max_lines } = command
                        && done >= *max_lines
                    {
                        // The task has more ledger entries to remove.
                        self.expire(*task, proposal.first_due.unwrap_or(Timestamp::MIN));
                    }
                }
            }
            Err(error) => {
                tracing::warn!(%error, lane = ?proposal.lane, "a decision was not committed; trying again");
                metrics.proposals_repeated.inc();
                match source {
                    Source::Wheel if proposal.is_fresh(now) => self.queue.push_back(proposal),
                    Source::Wheel | Source::Backlog => self.redo(&proposal),
                    // Placement recomputes its change on the next tick.
                    Source::Placement => {}
                }
            }
        }
    }

    /// Queues the decisions of a proposal to be redone.
    pub fn redo(&mut self, proposal: &Proposal) {
        let wake_at = proposal.first_due.unwrap_or(Timestamp::MIN);
        for command in &proposal.commands {
            let subjects: Vec<Subject> = if let Command::Fire { lines } = command {
                lines.iter().map(fire_subject).collect()
            } else if let Command::Attempts { lines } = command {
                lines.iter().map(attempt_subject).collect()
            } else {
                Vec::new()
            };
            self.to_redo.extend(subjects.into_iter().map(|subject| Redo { wake_at, subject }));
        }
    }
}

#[cfg(test)]
mod tests {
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
        let (lane, source) = (Lane::Fire, Source::Placement);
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
            let finished =
                ProposalResult { source: proposal.source, proposal, result: Err(ProposeError::OutcomeUnknown) };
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
        let (lane, source, first_due) = (Lane::Backlog, Source::Backlog, Some(due));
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
        let (lane, first_due) = (Lane::Fire, Some(Timestamp::from_millis(1000)));
        Proposal { lane, commands, source, first_due, due_times: Vec::new(), decided_at: Some(decided_at) }
    }

    #[test]
    fn fresh_stale_and_redone_batches_are_all_bounded() {
        let (due, start) = (Timestamp::from_millis(1000), campanile_seam::Clock::system().instant());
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
        let (due, start) = (Timestamp::from_millis(1000), campanile_seam::Clock::system().instant());
        let cases = [
            (MAX_QUEUED_ITEMS - 1, 0, [true, true]),
            (MAX_QUEUED_ITEMS, 0, [false, true]),
            (2 * MAX_QUEUED_ITEMS - 1, 0, [false, true]),
            (2 * MAX_QUEUED_ITEMS, 0, [false, false]),
            (0, MAX_QUEUED_EXPIRIES, [true, true]),
        ];
        for (lines, expiries, expected) in cases {
            let (mut proposals, fires) = (Proposals::default(), lines as u64 / 2);
            proposals.fire((0..fires).map(line), non_urgent(due, start));
            proposals.attempt((fires..lines as u64).map(attempt), non_urgent(due, start));
            (0..expiries).for_each(|_| proposals.expire(TaskId(1), due));
            let has_capacity = [false, true].map(|urgent| proposals.has_capacity(urgent));
            assert_eq!(has_capacity, expected, "{lines} items, {expiries} expiries");
        }
    }

    #[test]
    fn proposals_in_flight_are_bounded() {
        let (due, start) = (Timestamp::from_millis(1000), campanile_seam::Clock::system().instant());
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
        let (due, start) = (Timestamp::from_millis(1000), campanile_seam::Clock::system().instant());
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
        let (due, start) = (Timestamp::from_millis(1000), campanile_seam::Clock::system().instant());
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
        let (start, mut proposals) = (node.clock.instant(), Proposals::default());
        // Larger than the size limit of an entry.
        let oversized = Command::CreateNamespace { namespace: "x".repeat(9 << 20) };
        proposals.submit(proposal_from(Source::Wheel, vec![oversized], start), &node.replica, &node.clock);
        let finished = proposals.next_result().await.expect("a proposal is in flight");
        assert!(finished.result.is_err() && node.clock.instant() - start >= RETRY_DELAY);
        node.stop().await;
    }

    #[test]
    fn only_on_time_proposals_measure_latency() {
        let (start, span) = (campanile_seam::Clock::system().instant(), Duration::from_millis(7));
        let latencies = [Source::Wheel, Source::Backlog, Source::Placement].map(|source| {
            let finished =
                ProposalResult { source, proposal: proposal_from(source, Vec::new(), start), result: Ok(Vec::new()) };
            finished.latency(start + span)
        });
        assert_eq!(latencies, [Some(span), None, None]);
    }

    #[test]
    fn commit_records_decisions_stale_decisions_and_lateness() {
        let (due, start) = (Timestamp::from_millis(1000), campanile_seam::Clock::system().instant());
        let (mut proposals, metrics) = (Proposals::default(), Metrics::default());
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
        let (at, start) = (Timestamp::from_millis, campanile_seam::Clock::system().instant());
        let mut proposals = Proposals { in_flight_due: vec![at(1000), at(500), at(1000)], ..Proposals::default() };
        let proposal = proposal_from(Source::Wheel, vec![Command::Fire { lines: vec![line(1)] }], start);
        let finished = ProposalResult { source: Source::Wheel, proposal, result: Ok(vec![Reply::Lines { done: 1 }]) };
        proposals.handle_result(finished, start, at(1000), &Metrics::default());
        proposals.in_flight_due.sort_unstable();
        assert_eq!(proposals.in_flight_due, [at(500), at(1000)]);
    }
}
