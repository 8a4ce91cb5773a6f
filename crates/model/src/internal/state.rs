//! Replicated state other than definitions and runs: a task's mutable row, its ledger, timers, nodes and shards.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::codec;
use super::codec::{CodecError, Trailing, Versioned, decode_extended, encode_extended};
use crate::{
    Level, LogPosition, Millis, NodeId, OnFinish, Overlap, QueueBinding, Retention, Rule, RunId, RunPolicy, TaskId,
    Timestamp, Token,
};

/// The part of a task that changes when it fires. Its definition is a [`crate::TaskSpec`] row of its own; what `apply`
/// needs of it is copied here so that a fire reads one row.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct TaskState {
    pub id: TaskId,
    pub namespace: String,
    /// Empty when the client gave none; the id's text is then its name.
    pub name: String,
    pub status: TaskStatus,
    /// The current version, from 1.
    pub version: u32,
    pub created_at: Timestamp,
    /// When the current version was written.
    pub version_at: Timestamp,
    /// The current version's occurrences come after this instant, and a `delay` counts from it.
    ///
    /// This is normally when the version was written. It is earlier if the update kept the schedules while a delay was
    /// running, or while jitter still held back an occurrence.
    pub since: Timestamp,
    /// The next occurrence, if there is one. Kept while paused.
    pub next: Option<Next>,
    /// The watermark: every scheduled occurrence at or before this instant is in the ledger, and none will be added
    /// there.
    pub decided_until: Timestamp,
    pub details: codec::Marked<TaskDetails>,
    /// Stable hash that spreads `jitter` and cron's `~`.
    pub spread: u64,
    /// Fires left, if limited.
    pub remaining: Option<u32>,
    /// Manual triggers and matched events so far.
    pub triggers: u32,
    /// Consecutive failed runs.
    pub failures: u32,
    /// See [`crate::TaskSpec::is_one_shot`].
    pub one_shot: bool,
    /// See [`crate::PreparedPut::period`].
    pub period: Option<Millis>,
    pub overlap: Overlap,
    pub pause_on_failure: Option<u32>,
    pub retention: Retention,
    pub on_finish: OnFinish,
    /// See [`crate::CatchUp::grace`].
    pub grace: Millis,
    /// Unfinished runs, in log order; kept only if [`TaskState::tracks_runs`]. Under `allow` and `skip`, at most
    /// [`crate::base::limits::TRACKED_RUNS`] of them.
    pub live: Vec<RunId>,
    /// When the task's latest run ended, or when the task was created if none has. Kept only if
    /// [`TaskState::tracks_runs`].
    pub last_ended: Timestamp,
    /// The run of a one-shot's scheduled occurrence. This serves as its ledger entry.
    pub one_shot_run: Option<(Timestamp, RunId)>,
    /// The ledger entry that the next occurrence extends if it is skipped for the same reason.
    pub open_line: Option<OpenRange>,
    pub history: codec::Marked<crate::TaskHistory>,
    /// The number of ledger entries stored as rows, which excludes a one-shot's.
    pub lines: u32,
    pub events: codec::Marked<crate::TaskTriggers>,
    /// The number of ledger entries of the current version, including a one-shot's.
    pub version_lines: u32,
    /// Counts of all occurrences so far by outcome, including compacted ones.
    pub tally: Tally,
    /// The part of `tally` whose ledger entries retention has compacted away.
    pub folded: Tally,
    /// The queue in which the task's runs wait for workers, if any.
    pub route: Option<QueueBinding>,
    /// The task's limits, successors and fan-out.
    pub flow: Trailing<RunPolicy>,
}

/// The fields that a [`TaskState`] has from level 17 on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskDetails {
    /// For a part or a callback that has not fired: the id of its run.
    pub occurrence: Option<Box<crate::OccurrenceId>>,
    pub recent: crate::RecentResults,
    pub covered: crate::Covered,
    pub matches: crate::TaskMatches,
    /// The spans of coming occurrences that a wrong clock has fired already, with both ends. From level 18 on.
    pub fired_early: Vec<(Timestamp, Timestamp)>,
    /// For a part that has not fired: the work that it sends again.
    pub work: Option<Box<crate::WorkRecord>>,
    /// See [`crate::TaskSpec::coalesce`]. Such a task remembers the last run that its schedule has fired.
    pub coalesces: bool,
    pub last_fired: Option<RunId>,
    /// The versions up to this one trigger no backup task. See [`crate::PreparedPut::spares_backups`].
    pub spares_backups_until: u32,
    pub zone_offsets: Option<ZoneOffsets>,
    /// The fires that count for `remaining` beyond its value, because an update has lowered it. From level 20 on.
    pub excess_fires: u32,
    /// How many jobs started no run because their `dedup` key was taken.
    pub deduplicated_jobs: u64,
    /// See [`crate::TaskSpec::run_labels`]. For a part or a callback, the labels of the run that it works for.
    pub run_labels: crate::Labels,
    /// The last run of a function that succeeded and left messages, and their number.
    pub untaken_messages: Option<(RunId, u32)>,
    /// The task was deleted without cancelling its runs, so those that fail afterwards are still dead letters.
    pub keeps_failures: bool,
}

codec::extended_layout! {
    TaskDetails, [occurrence, recent, covered, matches], [fired_early, work, coalesces, last_fired], [spares_backups_until],
    [zone_offsets], [excess_fires, deduplicated_jobs, run_labels, untaken_messages, keeps_failures]
}

/// The UTC offsets with which a task's next occurrence was computed. They show whether the zone data has changed since.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ZoneOffsets {
    /// The occurrence. The offsets say nothing about another, such as one that a restore has set.
    pub at: Timestamp,
    /// One for each schedule.
    pub seconds: Vec<i32>,
}

impl ZoneOffsets {
    /// Returns `None` without an occurrence, or if no schedule has a zone.
    pub fn new(next: Option<Next>, seconds: &[i32]) -> Option<Self> {
        let at = next.filter(|_| !seconds.is_empty())?.scheduled_at;
        Some(Self { at, seconds: seconds.to_vec() })
    }
}

/// The value of [`TaskState::route`] for a version 1 row, which lacks it.
const NO_ROUTE: Option<QueueBinding> = None;

impl Versioned for TaskState {
    const NAME: &'static str = "task";
    const VERSION: u8 = 2;
    const SINCE: Level = Level::BASELINE;

    fn encode_previous(&self, out: &mut Vec<u8>) {
        codec::encode_without(self, &(&self.route, &self.flow), out);
    }

    fn decode_previous(body: &[u8]) -> Result<Self, CodecError> {
        codec::decode_with(Self::NAME, body, &NO_ROUTE)
    }
}

impl TaskState {
    /// Returns whether this row must be updated when a run ends.
    pub fn tracks_runs(&self) -> bool {
        tracks_runs(self.overlap, self.pause_on_failure, self.on_finish)
    }

    /// Returns whether the task's target is a backup, or a workflow, whose steps may be.
    pub fn may_back_up(&self) -> bool {
        self.route.as_ref().is_some_and(|route| route.queue == crate::BACKUP_QUEUE)
            || self.flow.as_ref().is_some_and(|flow| flow.is_workflow)
    }

    /// Returns whether events can fire the task. Such a task never finishes.
    pub fn has_triggers(&self) -> bool {
        self.events.since.is_some()
    }

    /// Returns whether this is a paused one-shot. Its occurrence is held: no timer decides it until the task is
    /// resumed.
    pub fn is_held(&self, level: Level) -> bool {
        self.one_shot && self.status == TaskStatus::Paused && level.has(Rule::HeldOneShots)
    }

    /// Returns the held occurrence, if it is overdue at `now`.
    pub fn overdue_held(&self, level: Level, now: Timestamp) -> Option<Next> {
        self.next.filter(|next| self.is_held(level) && next.due_at <= now)
    }

    /// See [`TaskDetails::fired_early`].
    pub fn has_fired_early(&self, at: Timestamp) -> bool {
        self.details.fired_early.iter().any(|(first, last)| (*first..=*last).contains(&at))
    }

    /// Returns [`Self::decided_until`], or the last occurrence that has fired early.
    pub fn last_decided(&self) -> Timestamp {
        self.details.fired_early.iter().map(|(_, last)| *last).fold(self.decided_until, Ord::max)
    }

    /// Returns the name that clients use: the task's name, or else its id.
    pub fn display_name(&self) -> String {
        if self.name.is_empty() { self.id.to_string() } else { self.name.clone() }
    }
}

/// Returns whether a task with these policies needs to track its live runs.
pub(crate) fn tracks_runs(overlap: Overlap, pause_on_failure: Option<u32>, on_finish: OnFinish) -> bool {
    overlap != Overlap::Allow || pause_on_failure.is_some() || on_finish == OnFinish::Delete
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TaskStatus {
    Active,
    Paused,
    /// No occurrence is left.
    Finished,
    /// Kept only until its runs have finished. Clients see this status only in the response to a delete.
    Deleted,
}

/// An occurrence that is still to be decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Next {
    pub scheduled_at: Timestamp,
    /// `scheduled_at` plus jitter, and never before the version that schedules it was written.
    pub due_at: Timestamp,
}

/// A ledger range entry that the next occurrence may extend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct OpenRange {
    pub first: Timestamp,
    pub reason: Reason,
    pub version: u32,
}

/// The outcome of an occurrence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Fired,
    Skipped,
    Missed,
    Paused,
    Deduplicated,
}

/// Why an occurrence did not fire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// A run of the task was still live (`overlap: skip`).
    Overlap,
    /// The buffer of waiting runs was full (`overlap: buffer_all`).
    BufferFull,
    /// Overdue beyond `catch_up.window`.
    BeyondWindow,
    /// Overdue under `catch_up.policy: skip`.
    PolicySkip,
    /// Overdue under `catch_up.policy: fire_once`, and not the latest.
    Coalesced,
    /// The task was paused.
    Paused,
    /// Another occurrence with the same `dedup` key had fired recently.
    Deduplicated,
    /// The occurrence fired, but its run did not start by `start_by`.
    NotStarted,
    /// The occurrence fired, but another run with the same `dedup` key replaced its run before it started.
    Replaced,
    /// The schedule's calendars exclude the occurrence.
    Calendar,
    /// A later event with the same `debounce` key took the event's place.
    Debounced,
    /// The event that the trigger's `unless` describes arrived during the delay.
    Withdrawn,
    /// An expression of the trigger raised an error for the event.
    FilterError,
    /// The event ends a chain of runs that is too long.
    ChainTooDeep,
    /// A quota had no room for the event's match, or the task's keys cannot be made from the event's data.
    Rejected,
}

impl Reason {
    pub fn kind(self) -> Kind {
        match self {
            Self::Overlap | Self::BufferFull | Self::Calendar => Kind::Skipped,
            Self::Debounced | Self::Withdrawn | Self::FilterError | Self::ChainTooDeep | Self::Rejected => {
                Kind::Skipped
            }
            Self::BeyondWindow | Self::PolicySkip | Self::Coalesced | Self::NotStarted => Kind::Missed,
            Self::Paused => Kind::Paused,
            Self::Deduplicated => Kind::Deduplicated,
            Self::Replaced => Kind::Fired,
        }
    }
}

/// Counts of occurrences by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Tally {
    pub fired: u64,
    /// The part of `fired` that was triggered manually.
    pub triggered: u64,
    pub overlap: u64,
    pub buffer_full: u64,
    pub beyond_window: u64,
    pub policy_skip: u64,
    pub coalesced: u64,
    pub paused: u64,
    #[serde(default)]
    pub deduplicated: u64,
    /// The part of `fired` whose runs did not start by `start_by`.
    #[serde(default)]
    pub not_started: u64,
    /// Occurrences that calendars excluded. Absent if there are none.
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub calendar: u64,
    /// The part of all occurrences that events caused, whether they fired or not. This and the next counts are absent if
    /// they are zero.
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub events: u64,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub debounced: u64,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub withdrawn: u64,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub filter_error: u64,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub chain_too_deep: u64,
    #[serde(default, skip_serializing_if = "codec::is_default")]
    pub rejected: u64,
}

impl Encode for Tally {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { fired, triggered, overlap, buffer_full, beyond_window, .. } = self;
        let Self { policy_skip, coalesced, paused, deduplicated, not_started, .. } = self;
        let base = (fired, triggered, overlap, buffer_full, beyond_window, policy_skip, coalesced, paused);
        let Self { calendar, events, debounced, withdrawn, filter_error, chain_too_deep, rejected, .. } = *self;
        let level_16 = codec::Marked([calendar, events, debounced, withdrawn, filter_error, chain_too_deep, rejected]);
        let extra = (*deduplicated, level_16, *not_started);
        encode_extended(encoder, &base, (!codec::is_default(&extra)).then_some(&extra))
    }
}

impl<Context> Decode<Context> for Tally {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        type Base = (u64, u64, u64, u64, u64, u64, u64, u64);
        type Extra = (u64, codec::Marked<[u64; 7]>, u64);
        let (base, extra): (Base, Option<Extra>) = decode_extended(decoder)?;
        let (fired, triggered, overlap, buffer_full, beyond_window, policy_skip, coalesced, paused) = base;
        let (deduplicated, codec::Marked(level_16), not_started) = extra.unwrap_or_default();
        let [calendar, events, debounced, withdrawn, filter_error, chain_too_deep, rejected] = level_16;
        Ok(Self {
            fired,
            triggered,
            overlap,
            buffer_full,
            beyond_window,
            policy_skip,
            coalesced,
            paused,
            deduplicated,
            not_started,
            calendar,
            events,
            debounced,
            withdrawn,
            filter_error,
            chain_too_deep,
            rejected,
        })
    }
}

bincode::impl_borrow_decode!(Tally);

impl Tally {
    pub fn add(&mut self, reason: Reason, count: u64) {
        *self.counter(reason) += count;
    }

    #[doc(hidden)]
    pub fn remove(&mut self, reason: Reason, count: u64) {
        *self.counter(reason) -= count;
    }

    /// Counts an occurrence by its origin. Its outcome is counted separately.
    #[doc(hidden)]
    pub fn add_origin(&mut self, origin: crate::Origin) {
        match origin {
            crate::Origin::Schedule => {}
            crate::Origin::Manual(_) => self.triggered += 1,
            crate::Origin::Event(_) => self.events += 1,
        }
    }

    fn counter(&mut self, reason: Reason) -> &mut u64 {
        match reason {
            Reason::Overlap => &mut self.overlap,
            Reason::BufferFull => &mut self.buffer_full,
            Reason::BeyondWindow => &mut self.beyond_window,
            Reason::PolicySkip => &mut self.policy_skip,
            Reason::Coalesced => &mut self.coalesced,
            Reason::Paused => &mut self.paused,
            Reason::Deduplicated => &mut self.deduplicated,
            Reason::NotStarted => &mut self.not_started,
            Reason::Calendar => &mut self.calendar,
            Reason::Debounced => &mut self.debounced,
            Reason::Withdrawn => &mut self.withdrawn,
            Reason::FilterError => &mut self.filter_error,
            Reason::ChainTooDeep => &mut self.chain_too_deep,
            Reason::Rejected => &mut self.rejected,
            // Replaced runs have no counter of their own.
            Reason::Replaced => &mut self.fired,
        }
    }

    /// Returns the total number of occurrences.
    pub fn total(&self) -> u64 {
        self.fired
            + self.overlap
            + self.buffer_full
            + self.beyond_window
            + self.policy_skip
            + self.coalesced
            + self.paused
            + self.deduplicated
            + self.calendar
            + self.debounced
            + self.withdrawn
            + self.filter_error
            + self.chain_too_deep
            + self.rejected
    }
}

/// A row of the ledger, keyed by `(task, first scheduled_at, origin)`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LedgerRow {
    /// The occurrence fired. The run's row has the details.
    Fired { run: RunId },
    /// `count` consecutive occurrences, from the key's instant to `last`, did not fire.
    Range { last: Timestamp, count: u64, reason: Reason, version: u32 },
    /// An event matched, and did not fire.
    Unfired { reason: Reason, version: u32, event: Box<UnfiredEvent> },
    /// A one-time task's occurrence did not fire because it was late. It has a run all the same, which ended as missed
    /// and can be replayed.
    Missed { reason: Reason, run: RunId },
}

impl LedgerRow {
    pub fn run(&self) -> Option<RunId> {
        match self {
            Self::Fired { run } | Self::Missed { run, .. } => Some(*run),
            Self::Range { .. } | Self::Unfired { .. } => None,
        }
    }
}

/// See [`LedgerRow::Unfired`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct UnfiredEvent {
    /// The event's `type`, `source` and `id`.
    pub event: crate::CloudEvent,
    /// More about the reason, or empty.
    pub detail: String,
}

impl Versioned for LedgerRow {
    const NAME: &'static str = "ledger line";
}

/// An entry of the time index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The task's next occurrence is due.
    Task(TaskId),
    /// The run's next attempt is due.
    Retry(RunId),
    /// A finished or deleted task may be removed.
    Expire(TaskId),
    /// The worker leases that were granted or renewed at this log position expire.
    Leases(LogPosition),
}

/// A member's row: its state as the scheduler has committed it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct NodeState {
    pub id: NodeId,
    /// Chosen afresh each time the process starts. A change means that the node's attempts in flight are lost.
    pub incarnation: u64,
    /// This node's outcomes for attempts with a smaller token are rejected.
    pub fence: Token,
    /// Whether the node may own shards.
    pub up: bool,
}

impl Versioned for NodeState {
    const NAME: &'static str = "node";
}

/// Owner and epoch of every shard, indexed by shard.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ShardTable {
    pub shards: Vec<ShardOwner>,
}

impl Versioned for ShardTable {
    const NAME: &'static str = "shard table";
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ShardOwner {
    /// 0 until the first node is up.
    pub owner: NodeId,
    pub epoch: u64,
}

/// A remembered `Idempotency-Key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyRow {
    /// A hash of the request that first used the key. For a `dedup` key: how many milliseconds late its run fired.
    pub fingerprint: u128,
    pub expires_at: Timestamp,
    pub reply: crate::Reply,
    /// The reply is also stored under a [`crate::JobOptions::content_key`].
    pub has_content_key: bool,
    /// The key's TTL is over, and it lasts only while its run is live. `expires_at` is when that is checked again.
    pub is_held: bool,
    /// For a `breaker` key.
    pub breaker: crate::BreakerState,
}

super::codec::extended_layout! {
    IdempotencyRow, [fingerprint, expires_at, reply], [has_content_key], [is_held], [breaker]
}

impl IdempotencyRow {
    pub fn new(fingerprint: u128, expires_at: Timestamp, reply: crate::Reply) -> Self {
        Self { fingerprint, expires_at, reply, has_content_key: false, is_held: false, breaker: Default::default() }
    }
}

impl Versioned for IdempotencyRow {
    const NAME: &'static str = "idempotency key";
}

/// How long a finished task is kept before it is deleted automatically. Applies to one-shots and to `on_finish:
/// delete`.
pub const FINISHED_KEPT: Millis = Millis::from_days(1);
/// How long a deleted task's rows are kept, so that its runs can finish and be looked up. They include the definition,
/// the state and all retained runs, so this determines the state's size where tasks are short-lived.
pub const DELETED_KEPT: Millis = Millis::from_mins(10);
