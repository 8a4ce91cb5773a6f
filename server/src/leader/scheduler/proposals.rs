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
/// Maximum attempt items in one command. Each may create the parts of a fan-out, and the log rejects a heavier command.
pub(super) const ATTEMPTS_PER_COMMAND: usize = 900;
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
    max_items: usize,
    now: Instant,
    subject_of: impl Fn(&T) -> Subject,
) -> Option<Batch<T>> {
    let decided_at = items_queued.front()?.decided_at;
    if !is_fresh(decided_at, now) {
        let is_stale = |queued_item: &QueuedItem<T>| !is_fresh(queued_item.decided_at, now);
        let count = items_queued.iter().take(max_items).take_while(|queued_item| is_stale(queued_item)).count();
        let undecided = items_queued
            .drain(..count)
            .map(|queued_item| Redo { wake_at: queued_item.due, subject: subject_of(&queued_item.item) });
        return Some(Batch::Stale(undecided.collect()));
    }
    // Redone decisions are queued ahead of older ones, so stop at the first stale item.
    let is_usable = |queued_item: &&QueuedItem<T>| is_fresh(queued_item.decided_at, now);
    let fresh = items_queued.iter().take(max_items).take_while(is_usable);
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
        let replica = replica.clone();
        let clock = clock.clone();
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
        if let Some(fires) = take_batch(&mut self.fires, knob!(FireItems, ITEMS_PER_COMMAND), now, fire_subject) {
            return Some(fires.into_step(|lines| Command::Fire { lines }));
        }
        let attempts = take_batch(&mut self.attempts, knob!(FireItems, ATTEMPTS_PER_COMMAND), now, attempt_subject)?;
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
#[path = "proposals_tests.rs"]
mod tests;
