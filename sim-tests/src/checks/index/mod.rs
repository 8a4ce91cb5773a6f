//! An index of a history by run, task, node and operation. It is built once and shared, which keeps the checkers short
//! and fast.
//!
//! Times of type `u64` are microseconds since the start of the history, unless a name says otherwise.

mod builder;

use std::collections::BTreeMap;

use campanile_model::api::{LedgerView, RunView, TaskView};
use campanile_model::{LogPosition, NodeId, OccurrenceId, RunId, TaskId, TaskSpec, Timestamp, Token};
use campanile_seam::sim::Bound;

use super::allowances::Allowance;
use super::operations;
use super::spans::Spans;
use crate::history::{Action, Delivery, Event, FinalRead, History, Outcome, RaftState, Rows, RunRow, Source, TaskRow};
use builder::IndexBuilder;

/// A value and the time at which it was observed.
#[derive(Clone, Copy, Debug)]
pub struct At<T> {
    pub t: u64,
    pub value: T,
}

/// Everything known about one run.
#[derive(Debug, Default)]
pub struct RunFacts<'h> {
    /// In log order.
    pub rows: Vec<At<&'h RunRow>>,
    /// In the order of arrival.
    pub deliveries: Vec<Delivered<'h>>,
    /// The run in the final state, dated to the start of the final read.
    pub final_view: Option<At<&'h RunView>>,
    /// Retry-now requests for this run that may have taken effect.
    pub retry_now_requests: Vec<Operation<'h>>,
}

/// A webhook request that reached a receiver, and the receiver's reaction.
#[derive(Clone, Copy, Debug)]
pub struct Delivered<'h> {
    pub t: u64,
    pub event: &'h Delivery,
    /// The time and status of the response.
    pub answer: Option<(u64, u16)>,
    /// The response's `Retry-After` header.
    pub retry_after: Option<&'h str>,
    /// When the receiver closed the connection without a response.
    pub reset: Option<u64>,
}

impl Delivered<'_> {
    pub fn answered_success(&self) -> bool {
        self.answer.is_some_and(|(_, status)| (200..300).contains(&status))
    }
}

impl<'h> RunFacts<'h> {
    /// Returns the row that issued `token`, which names the attempt's owner.
    pub fn row_for_token(&self, token: Token) -> Option<At<&'h RunRow>> {
        self.rows.iter().find(|row| row.value.token == token).copied()
    }

    pub fn delivery(&self, token: Token) -> Option<&Delivered<'h>> {
        self.deliveries.iter().find(|delivered| delivered.event.token == token)
    }

    /// Returns whether a retry-now request may have taken effect in the entry observed at `t`.
    pub fn had_retry_now(&self, t: u64) -> bool {
        self.retry_now_requests.iter().any(|request| (request.invoked..=request.latest_effect()).contains(&t))
    }
}

/// Everything known about one task.
#[derive(Debug, Default)]
pub struct TaskFacts<'h> {
    /// In log order.
    pub rows: Vec<At<&'h TaskRow>>,
    pub final_view: Option<&'h TaskView>,
    /// The task's ledger in the final state.
    pub ledger: Option<At<&'h LedgerView>>,
}

impl<'h> TaskFacts<'h> {
    /// Returns the row after the entries before `index`.
    pub fn before(&self, index: u64) -> Option<&'h TaskRow> {
        let later = self.rows.partition_point(|row| row.value.index < index);
        Some(self.rows.get(later.checked_sub(1)?)?.value)
    }

    /// Returns whether retention has compacted some ledger entries into counters, and so removed their runs.
    pub fn is_compacted(&self) -> bool {
        self.ledger.is_some_and(|ledger| ledger.value.folded.fired > 0)
    }

    /// Returns the row after the entries up to and including `index`.
    pub fn after(&self, index: u64) -> Option<&'h TaskRow> {
        self.before(index + 1)
    }
}

/// A client request, or one item of a batch, with its response.
#[derive(Clone, Copy, Debug)]
pub struct Operation<'h> {
    /// The request's number. The items of a batch share it.
    pub id: u64,
    /// The node that received the request.
    pub node: NodeId,
    pub action: &'h Action,
    pub invoked: u64,
    pub returned: Option<(u64, &'h Outcome)>,
}

impl<'h> Operation<'h> {
    /// Returns the time and outcome of the response, unless it was a refusal or the outcome is unknown.
    pub fn acknowledged(&self) -> Option<(u64, &'h Outcome)> {
        self.returned.filter(|(_, outcome)| !matches!(outcome, Outcome::Refused { .. } | Outcome::Unknown { .. }))
    }

    /// Returns whether the request may have had an effect.
    pub fn may_have_happened(&self) -> bool {
        !matches!(self.returned, Some((_, outcome @ Outcome::Refused { .. })) if operations::is_known(outcome))
    }

    /// Returns the time, status and error code, if the request was refused.
    pub fn refused(&self) -> Option<(u64, u16, &'h str)> {
        match self.returned {
            Some((t, Outcome::Refused { status, code })) => Some((t, *status, code)),
            _ => None,
        }
    }

    /// Returns whether the request allowed a stale read.
    pub fn is_stale(&self) -> bool {
        matches!(self.action, Action::ListTasks { filter, .. } if filter.stale)
    }

    /// Returns the latest time at which the request may take effect: `u64::MAX` if its outcome is unknown.
    pub fn latest_effect(&self) -> u64 {
        self.returned.filter(|(_, outcome)| operations::is_known(outcome)).map_or(u64::MAX, |(t, _)| t)
    }

    /// Returns the name of the task that the request is about, if any.
    pub fn name(&self) -> Option<&'h str> {
        operations::task_name_of(self.action, self.returned.map(|(_, outcome)| outcome))
    }
}

#[derive(Clone, Copy, Debug)]
pub struct EntryFact {
    pub t: u64,
    pub index: u64,
    pub term: u64,
    pub time: Timestamp,
}

#[derive(Clone, Copy, Debug)]
pub struct FenceFact {
    pub t: u64,
    pub index: u64,
    pub incarnation: u64,
    pub fence: Token,
    pub up: bool,
}

/// An observation of one node.
#[derive(Clone, Copy, Debug)]
pub enum ReplicaEvent<'h> {
    /// The node's process started or stopped, and lost its in-memory state.
    StartOrStop,
    Apply {
        index: u64,
        hash: u64,
    },
    Digest {
        index: u64,
        digest: &'h str,
    },
    Raft(&'h RaftState),
}

/// The index over a history.
pub struct Facts<'h> {
    pub history: &'h History,
    /// In the order of events.
    pub entries: Vec<EntryFact>,
    entry_of: BTreeMap<u64, EntryFact>,
    pub runs: BTreeMap<RunId, RunFacts<'h>>,
    pub tasks: BTreeMap<TaskId, TaskFacts<'h>>,
    /// In the order of invocation, with each batch item as its own operation.
    pub operations: Vec<Operation<'h>>,
    /// Rows of each node, in log order.
    pub fences: BTreeMap<NodeId, Vec<FenceFact>>,
    /// The observations of each node, in order.
    pub replicas: BTreeMap<NodeId, Vec<At<ReplicaEvent<'h>>>>,
    /// The task definitions that clients wrote or read, by task and version.
    specs: BTreeMap<(TaskId, u32), &'h TaskSpec>,
    /// Periods in which a fire may be delayed.
    pub disruptions: Spans,
    /// Like `disruptions`, but without membership changes and leadership transfers.
    pub failures: Spans,
    /// Periods in which a delivery may be delayed or lost: receivers are down or hang, or the network is slow.
    pub receiver_faults: Spans,
    /// Periods in which traffic between nodes and receivers may be delayed or lost, or a node's clock mismeasures
    /// durations.
    pub link_faults: Spans,
    pub healed: Option<u64>,
    pub converged: Option<u64>,
    /// When the final phase began. It has no faults.
    pub final_phase: Option<u64>,
    /// Whether the final state was read.
    pub has_final: bool,
    /// When the last read of the final state began. Its results are at least this recent.
    pub final_begun: Option<u64>,
    /// When the last read of the final state ended, and its result.
    pub final_read: Option<(u64, &'h FinalRead)>,
}

impl<'h> Facts<'h> {
    pub fn new(history: &'h History) -> Self {
        let mut facts = Self {
            history,
            entries: Vec::new(),
            entry_of: BTreeMap::new(),
            runs: BTreeMap::new(),
            tasks: BTreeMap::new(),
            operations: Vec::new(),
            fences: BTreeMap::new(),
            replicas: BTreeMap::new(),
            specs: BTreeMap::new(),
            disruptions: Spans::default(),
            failures: Spans::default(),
            receiver_faults: Spans::default(),
            link_faults: Spans::default(),
            healed: None,
            converged: None,
            final_phase: None,
            has_final: false,
            final_begun: None,
            final_read: None,
        };
        let mut builder = IndexBuilder::default();
        for timed in &history.events {
            facts.add_event(timed.t, &timed.event, &mut builder);
        }
        facts.finish(builder);
        facts
    }

    /// Returns whether the history records log entries.
    pub fn has_log(&self) -> bool {
        !self.entries.is_empty()
    }

    pub fn entry(&self, index: u64) -> Option<&EntryFact> {
        self.entry_of.get(&index)
    }

    pub fn spec(&self, task: TaskId, version: u32) -> Option<&'h TaskSpec> {
        self.specs.get(&(task, version)).copied()
    }

    /// Converts an instant to microseconds since the start of the history. Earlier instants give 0.
    pub fn since_start(&self, instant: Timestamp) -> u64 {
        self.history.time_of(instant.as_millis())
    }

    /// Returns the latest instant that a node's clock may show at time `t`.
    pub fn latest_clock(&self, t: u64) -> Timestamp {
        Timestamp::from_millis(self.history.wall_ms(t) + self.history.header.clock_error_ms + self.rounding_ms())
    }

    /// Returns the earliest time at which a node's clock may have shown `instant`.
    pub fn earliest(&self, instant: Timestamp) -> u64 {
        self.since_start(instant).saturating_sub(self.clock_error() + self.rounding_ms() as u64 * 1000)
    }

    /// Returns the rounding error between real nodes' clocks and the history's.
    fn rounding_ms(&self) -> i64 {
        match self.history.header.source {
            Source::Simulated => 0,
            Source::RealProcesses => 1,
        }
    }

    /// Returns when work that is due at `due` must be done: at the end of the first undisturbed lateness bound, plus
    /// the clock error.
    pub fn deadline(&self, due: u64) -> u64 {
        let bound = self.lateness_bound();
        self.disruptions.first_quiet(due, bound).saturating_add(bound).saturating_add(self.clock_error())
    }

    /// Returns whether the cluster and its links were undisturbed in this period, and for one lateness bound before it.
    /// Receiver faults do not count.
    pub fn is_undisturbed(&self, from: u64, to: u64) -> bool {
        let from = from.saturating_sub(self.lateness_bound());
        !self.disruptions.overlaps(from, to) && !self.link_faults.overlaps(from, to)
    }

    /// Returns whether the cluster is calm at `t`, and so from then on.
    pub fn is_calm(&self, t: u64) -> bool {
        let after_faults = self.healed.map(|healed| healed + self.lateness_bound() + self.clock_error());
        !self.has_faults() || after_faults.into_iter().chain(self.final_phase).any(|from| from <= t)
    }

    /// Returns whether the cluster or its links were ever disturbed.
    pub fn has_faults(&self) -> bool {
        self.disruptions.overlaps(0, u64::MAX) || self.link_faults.overlaps(0, u64::MAX)
    }

    /// Returns the runs that began in calm.
    pub fn calm_runs(&self) -> impl Iterator<Item = &RunFacts<'h>> {
        let began = |run: &RunFacts| {
            run.rows.first().map(|row| row.t).or(run.final_view.map(|view| self.since_start(view.value.fired_at)))
        };
        self.runs.values().filter(move |run| self.is_calm(began(run).unwrap_or(0)))
    }

    /// Returns the last row counts of the newest leader, if the cluster was calm by then.
    pub fn settled_rows(&self) -> Option<At<&'h Rows>> {
        let all = self.history.events.iter().filter_map(|timed| match &timed.event {
            Event::Rows(rows) => Some(At { t: timed.t, value: rows }),
            _ => None,
        });
        all.max_by_key(|rows| rows.value.index).filter(|rows| self.is_calm(rows.t))
    }

    /// Like [`Self::is_undisturbed`], but allows membership changes and leadership transfers.
    pub fn is_healthy(&self, from: u64, to: u64) -> bool {
        let from = from.saturating_sub(self.lateness_bound());
        !self.failures.overlaps(from, to) && !self.link_faults.overlaps(from, to)
    }

    /// Returns how long an attempt may wait for a connection after the faults end. With small connection limits, hung
    /// requests must time out first; otherwise there is no wait.
    pub fn connection_wait(&self) -> u64 {
        let limits = [Bound::Connections, Bound::ConnectionsPerHost].map(Bound::name);
        if !limits.iter().any(|name| self.history.header.bounds.contains_key(*name)) {
            return 0;
        }
        self.longest_timeout()
    }

    /// Returns the longest timeout of any task, which is how long a hung receiver can hold a connection.
    pub fn longest_timeout(&self) -> u64 {
        self.specs.values().map(|spec| spec.timeout.0).max().unwrap_or_default().saturating_mul(1000)
    }

    /// Returns the earliest and latest time at which an attempt started at `from` ends by its timeout or its run's
    /// deadline, allowing for clock error.
    pub fn timeout_range(&self, spec: &TaskSpec, run: &RunRow, from: u64) -> (u64, u64) {
        let attempt_end = from.saturating_add(spec.timeout.0.saturating_mul(1000));
        let Some(deadline) = spec.deadline else { return (attempt_end, attempt_end) };
        let run_end = self.since_start(run.fired_at.saturating_add(deadline));
        let error = self.clock_error();
        let ends = |run_end: u64| attempt_end.min(run_end.max(from));
        (ends(run_end.saturating_sub(error)), ends(run_end.saturating_add(error)))
    }

    /// Returns the timestamp that the leader wrote into the entry.
    pub fn entry_time(&self, index: u64) -> Option<Timestamp> {
        self.entry(index).map(|entry| entry.time)
    }

    /// Returns the [`History`]'s lateness bound, in microseconds.
    pub fn lateness_bound(&self) -> u64 {
        u64::try_from(self.history.header.lateness_bound_ms).unwrap_or(0).saturating_mul(1000)
    }

    /// Returns an allowance in the history's world, in microseconds.
    pub fn allow(&self, allowance: Allowance) -> u64 {
        allowance.in_world(&self.history.header.world)
    }

    pub fn clock_error(&self) -> u64 {
        u64::try_from(self.history.header.clock_error_ms).unwrap_or(0).saturating_mul(1000)
    }

    /// Returns a node's fence after the entries before `index`.
    pub fn fence_before(&self, node: NodeId, index: u64) -> Token {
        let Some(rows) = self.fences.get(&node) else { return Token::default() };
        let later = rows.partition_point(|row| row.index < index);
        later.checked_sub(1).map_or(Token::default(), |last| rows[last].fence)
    }

    /// Returns whether an attempt was invalid at entry `index`: it had no owner, or its node was fenced by then.
    pub fn is_fenced_at(&self, node: NodeId, token: Token, index: u64) -> bool {
        node == NodeId::default() || token < self.fence_before(node, index + 1)
    }
}

/// Returns the log index that issued a token.
pub fn index_of(token: Token) -> u64 {
    LogPosition(token.0).index()
}

/// Returns every pairing of a run with an occurrence that the history contains, with its time.
pub fn run_occurrences<'f>(facts: &'f Facts) -> impl Iterator<Item = (u64, RunId, OccurrenceId)> + 'f {
    let of_runs = facts.runs.iter().flat_map(|(id, run)| {
        let rows = run.rows.iter().map(|row| (row.t, *id, row.value.occurrence));
        let deliveries = run.deliveries.iter().map(|delivered| (delivered.t, *id, delivered.event.occurrence));
        let final_views = run.final_view.iter().map(|view| (view.t, *id, view.value.occurrence_id));
        rows.chain(deliveries).chain(final_views)
    });
    let returned = facts.operations.iter().filter_map(|operation| match operation.acknowledged()? {
        (t, Outcome::Triggered { triggered }) => Some((t, triggered.run, triggered.occurrence_id)),
        (t, Outcome::Run { run }) => Some((t, run.id, run.occurrence_id)),
        _ => None,
    });
    let listed = facts.operations.iter().flat_map(|operation| match operation.acknowledged() {
        Some((t, Outcome::Runs { items, .. })) => items.iter().map(|run| (t, run.id, run.occurrence_id)).collect(),
        _ => Vec::new(),
    });
    let of_ledgers = facts.tasks.values().filter_map(|task| task.ledger).flat_map(|ledger| {
        ledger.value.items.iter().filter_map(move |entry| Some((ledger.t, entry.run?, entry.occurrence_id?)))
    });
    of_runs.chain(returned).chain(listed).chain(of_ledgers)
}
