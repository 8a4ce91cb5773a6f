//! A history sorted by what it is about, built once, so that each checker is short and none is slow.

mod builder;

use std::collections::BTreeMap;

use campanile_model::api::{LedgerView, RunView, TaskView};
use campanile_model::{AttemptRecord, LogPosition, NodeId, OccurrenceId, RunId, TaskId, TaskSpec, Timestamp, Token};
use campanile_seam::sim::Bound;

use super::operations;
use super::spans::Spans;
use crate::history::{Action, Delivery, FinalRead, History, Outcome, RaftState, RunRow, Source, TaskRow};
use crate::plan::Fault;
use builder::IndexBuilder;

/// A fact and when it was seen.
#[derive(Clone, Copy, Debug)]
pub struct At<T> {
    pub t: u64,
    pub value: T,
}

/// Everything known of one run.
#[derive(Debug, Default)]
pub struct RunFacts<'h> {
    /// In log order.
    pub rows: Vec<At<&'h RunRow>>,
    /// In the order of arrival.
    pub deliveries: Vec<Delivered<'h>>,
    /// As it was read in the end: since the reading began, at the earliest.
    pub final_view: Option<At<&'h RunView>>,
    /// Requests that may have ended its wait for the next attempt.
    pub retry_now_requests: Vec<Operation<'h>>,
}

#[derive(Clone, Copy, Debug)]
pub struct Delivered<'h> {
    pub t: u64,
    pub event: &'h Delivery,
    /// When the receiver answered, and what.
    pub answer: Option<(u64, u16)>,
    /// What that answer's `Retry-After` said.
    pub retry_after: Option<&'h str>,
    /// When the receiver gave no answer but an end of the connection.
    pub reset: Option<u64>,
}

impl Delivered<'_> {
    pub fn answered_success(&self) -> bool {
        self.answer.is_some_and(|(_, status)| (200..300).contains(&status))
    }
}

impl<'h> RunFacts<'h> {
    /// The row that says who holds an attempt from when on.
    pub fn row_for_token(&self, token: Token) -> Option<At<&'h RunRow>> {
        self.rows.iter().find(|row| row.value.token == token).copied()
    }

    pub fn delivery(&self, token: Token) -> Option<&Delivered<'h>> {
        self.deliveries.iter().find(|delivered| delivered.event.token == token)
    }

    /// Whether somebody may have ended a wait for the next attempt in the entry that was seen then.
    pub fn had_retry_now(&self, t: u64) -> bool {
        self.retry_now_requests.iter().any(|request| (request.invoked..=request.latest_effect()).contains(&t))
    }

    /// Whether the receiver had forgotten the connection of an attempt, and was not heard: the next one goes at once.
    pub fn hit_stale_connection(&self, record: &AttemptRecord) -> bool {
        let is_answered = self.delivery(record.token).is_some_and(|delivered| delivered.answer.is_some());
        record.error.contains("connection that was kept") && !is_answered
    }
}

/// Everything known of one task.
#[derive(Debug, Default)]
pub struct TaskFacts<'h> {
    /// In log order.
    pub rows: Vec<At<&'h TaskRow>>,
    pub final_view: Option<&'h TaskView>,
    /// Its ledger in the end.
    pub ledger: Option<At<&'h LedgerView>>,
}

impl<'h> TaskFacts<'h> {
    /// The row as the entries before `index` left it.
    pub fn before(&self, index: u64) -> Option<&'h TaskRow> {
        let later = self.rows.partition_point(|row| row.value.index < index);
        Some(self.rows.get(later.checked_sub(1)?)?.value)
    }

    /// Whether some of its runs are gone: retention has folded their ledger lines into counters.
    pub fn is_compacted(&self) -> bool {
        self.ledger.is_some_and(|ledger| ledger.value.folded.fired > 0)
    }

    /// The row as the entries up to `index` left it.
    pub fn after(&self, index: u64) -> Option<&'h TaskRow> {
        self.before(index + 1)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Operation<'h> {
    /// Its number; that of its batch, for a line of one.
    pub id: u64,
    /// Whom it was asked of.
    pub node: NodeId,
    pub action: &'h Action,
    pub invoked: u64,
    pub returned: Option<(u64, &'h Outcome)>,
}

impl<'h> Operation<'h> {
    /// What it was answered, if the answer says what happened, and when.
    pub fn acknowledged(&self) -> Option<(u64, &'h Outcome)> {
        self.returned.filter(|(_, outcome)| !matches!(outcome, Outcome::Refused { .. } | Outcome::Unknown { .. }))
    }

    /// Whether it may have had an effect.
    pub fn may_have_happened(&self) -> bool {
        !matches!(self.returned, Some((_, Outcome::Refused { .. })))
    }

    /// As what it was refused, and when: status and code.
    pub fn refused(&self) -> Option<(u64, u16, &'h str)> {
        match self.returned {
            Some((t, Outcome::Refused { status, code })) => Some((t, *status, code)),
            _ => None,
        }
    }

    /// Whether it was content with whatever the node that it asked had.
    pub fn is_stale(&self) -> bool {
        matches!(self.action, Action::ListTasks { filter, .. } if filter.stale)
    }

    /// After this it has no effect any more; an unknown outcome is open for ever.
    pub fn latest_effect(&self) -> u64 {
        match self.returned {
            Some((_, Outcome::Unknown { .. })) | None => u64::MAX,
            Some((t, _)) => t,
        }
    }

    /// The task's name, for what is about a task.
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

/// What a node showed of itself.
#[derive(Clone, Copy, Debug)]
pub enum ReplicaEvent<'h> {
    /// Its process began or ended: what it knew beside its disk is gone.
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

/// A fault of some nodes' clocks.
#[derive(Clone, Copy, Debug)]
struct ClockFault<'h> {
    nodes: &'h [NodeId],
    fault: &'h Fault,
    begun: u64,
    /// Never, if it has no end in the history.
    ended: u64,
}

impl ClockFault<'_> {
    /// How far off it makes a wall clock in some time, at most.
    fn error_ms(&self, from: u64, to: u64) -> u64 {
        if to < self.begun || from > self.ended {
            return 0;
        }
        let lasted_ms = to.min(self.ended).saturating_sub(self.begun).div_ceil(1000);
        match self.fault {
            Fault::ClockJump { by_ms, .. } => by_ms.unsigned_abs(),
            Fault::ClockDrift { ppm, .. } => lasted_ms * u64::from(ppm.unsigned_abs()) / 1_000_000 + 1,
            _ => lasted_ms,
        }
    }
}

/// The index over a history.
pub struct Facts<'h> {
    pub history: &'h History,
    /// In the order of events.
    pub entries: Vec<EntryFact>,
    entry_of: BTreeMap<u64, EntryFact>,
    pub runs: BTreeMap<RunId, RunFacts<'h>>,
    pub tasks: BTreeMap<TaskId, TaskFacts<'h>>,
    /// In the order of invocation, each line of a batch as one.
    pub operations: Vec<Operation<'h>>,
    /// Rows of each node, in log order.
    pub fences: BTreeMap<NodeId, Vec<FenceFact>>,
    /// What each node showed, in order.
    pub replicas: BTreeMap<NodeId, Vec<At<ReplicaEvent<'h>>>>,
    /// Definitions as far as clients knew them.
    specs: BTreeMap<(TaskId, u32), &'h TaskSpec>,
    /// What may delay a fire.
    pub disruptions: Spans,
    /// The same without the changes that operators ask for.
    pub failures: Spans,
    /// What may delay or hide a delivery: receivers that are not there or do not answer, and slow networks.
    pub receiver_faults: Spans,
    /// What may delay or lose what nodes and receivers send each other, or make a node's clock measure wrongly.
    pub link_faults: Spans,
    clock_faults: Vec<ClockFault<'h>>,
    pub healed: Option<u64>,
    pub converged: Option<u64>,
    /// When the closing round began: from then on nothing is wrong.
    pub final_phase: Option<u64>,
    /// The final state was read.
    pub has_final: bool,
    /// When the last reading of it began: what it tells is at least as new.
    pub final_begun: Option<u64>,
    /// How the last reading of it went, and when it ended.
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
            clock_faults: Vec::new(),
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

    /// Whether the history has what the log did.
    pub fn has_log(&self) -> bool {
        !self.entries.is_empty()
    }

    pub fn entry(&self, index: u64) -> Option<&EntryFact> {
        self.entry_of.get(&index)
    }

    pub fn spec(&self, task: TaskId, version: u32) -> Option<&'h TaskSpec> {
        self.specs.get(&(task, version)).copied()
    }

    /// An instant as microseconds since the start; 0 for what lies before it.
    pub fn since_start(&self, instant: Timestamp) -> u64 {
        let millis = instant.as_millis().saturating_sub(self.history.header.epoch_ms);
        u64::try_from(millis).unwrap_or(0).saturating_mul(1000)
    }

    /// The latest that a node's clock may show at an event.
    pub fn latest_clock(&self, t: u64) -> Timestamp {
        Timestamp::from_millis(self.history.wall_ms(t) + self.history.header.clock_error_ms + self.rounding_ms())
    }

    /// The earliest that a node's clock may have shown an instant.
    pub fn earliest(&self, instant: Timestamp) -> u64 {
        self.since_start(instant).saturating_sub(self.clock_error() + self.rounding_ms() as u64 * 1000)
    }

    /// Real clocks are read a rounding apart from ours.
    fn rounding_ms(&self) -> i64 {
        match self.history.header.source {
            Source::Simulated => 0,
            Source::RealProcesses => 1,
        }
    }

    /// How far a node's wall clock may have been off in some time, in milliseconds, by what was done to it.
    pub fn clock_skew_ms(&self, node: NodeId, from: u64, to: u64) -> u64 {
        let of_node = self.clock_faults.iter().filter(|fault| fault.nodes.contains(&node));
        of_node.map(|fault| fault.error_ms(from, to)).sum()
    }

    /// By when something is done that is due at `due`: within the bound, once a whole bound has passed undisturbed.
    pub fn deadline(&self, due: u64) -> u64 {
        let bound = self.lateness_bound();
        self.disruptions.first_quiet(due, bound).saturating_add(bound).saturating_add(self.clock_error())
    }

    /// Whether nothing was wrong in that time, nor for a whole bound before it; receivers may do as they like.
    pub fn is_calm(&self, from: u64, to: u64) -> bool {
        let from = from.saturating_sub(self.lateness_bound());
        !self.disruptions.overlaps(from, to) && !self.link_faults.overlaps(from, to)
    }

    /// Whether in that time, and for a whole bound before it, nothing was wrong but what operators asked for.
    pub fn is_healthy(&self, from: u64, to: u64) -> bool {
        let from = from.saturating_sub(self.lateness_bound());
        !self.failures.overlaps(from, to) && !self.link_faults.overlaps(from, to)
    }

    /// Whether what a node and a receiver sent each other in that time arrived soon, and was timed by a right clock.
    pub fn is_link_healthy(&self, from: u64, to: u64) -> bool {
        !self.link_faults.overlaps(from.saturating_sub(self.lateness_bound()), to)
    }

    /// How long an attempt may wait for its turn when nothing is wrong any more: where a node has few connections, until
    /// those that receivers hold open without an answer have timed out, and not at all otherwise.
    pub fn connection_wait(&self) -> u64 {
        let limits = [Bound::Connections, Bound::ConnectionsPerHost].map(Bound::name);
        if !limits.iter().any(|name| self.history.header.bounds.contains_key(*name)) {
            return 0;
        }
        self.longest_timeout()
    }

    /// For so long a receiver that does not answer has a connection, at most.
    pub fn longest_timeout(&self) -> u64 {
        self.specs.values().map(|spec| spec.timeout.0).max().unwrap_or_default().saturating_mul(1000)
    }

    /// When an attempt has taken as long as it may that is counted from `from` on: its time-out, or the run's deadline. At the earliest,
    /// and at the latest, as far as clocks may be wrong.
    pub fn timeout_range(&self, spec: &TaskSpec, run: &RunRow, from: u64) -> (u64, u64) {
        let attempt_end = from.saturating_add(spec.timeout.0.saturating_mul(1000));
        let Some(deadline) = spec.deadline else { return (attempt_end, attempt_end) };
        let (run_end, error) = (self.since_start(run.fired_at.saturating_add(deadline)), self.clock_error());
        let ends = |run_end: u64| attempt_end.min(run_end.max(from));
        (ends(run_end.saturating_sub(error)), ends(run_end.saturating_add(error)))
    }

    /// The entry's own time.
    pub fn entry_time(&self, index: u64) -> Option<Timestamp> {
        self.entry(index).map(|entry| entry.time)
    }

    /// [`History`]'s bound on lateness, in microseconds.
    pub fn lateness_bound(&self) -> u64 {
        u64::try_from(self.history.header.lateness_bound_ms).unwrap_or(0).saturating_mul(1000)
    }

    pub fn clock_error(&self) -> u64 {
        u64::try_from(self.history.header.clock_error_ms).unwrap_or(0).saturating_mul(1000)
    }

    /// The fence that the entries before `index` had set for a node.
    pub fn fence_before(&self, node: NodeId, index: u64) -> Token {
        let Some(rows) = self.fences.get(&node) else { return Token::default() };
        let later = rows.partition_point(|row| row.index < index);
        later.checked_sub(1).map_or(Token::default(), |last| rows[last].fence)
    }

    /// Whether an attempt was void for the entry at `index`: nobody had it, or its node was fenced in an entry up to it.
    pub fn is_fenced_at(&self, node: NodeId, token: Token, index: u64) -> bool {
        node == NodeId::default() || token < self.fence_before(node, index + 1)
    }
}

/// The log index that gave a token out.
pub fn index_of(token: Token) -> u64 {
    LogPosition(token.0).index()
}

/// Every place in a history that says which run an occurrence became.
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
