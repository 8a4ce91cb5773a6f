//! A run: one execution owed to an occurrence, and its attempts.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError, Trailing, Versioned};
use crate::{
    Admission, BlockedOn, FanOut, Inherited, Lease, Level, Millis, NodeId, OccurrenceId, OnEndState, Origin, Part,
    Parts, QueueStage, QueuedRun, RunId, RunPolicyState, TaskId, Timestamp, Token, parse_node_worker,
};

/// A run's row, in `live` while it can still change and in `runs` once it is finished.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Run {
    pub id: RunId,
    pub task: TaskId,
    /// The version of the task that fired it and under which it finishes.
    pub version: u32,
    pub scheduled_at: Timestamp,
    pub origin: Origin,
    /// `scheduled_at` plus jitter.
    pub due_at: Timestamp,
    /// When its fire was stamped by the leader.
    pub fired_at: Timestamp,
    pub state: RunState,
    /// The current attempt, from 1; 0 before the first.
    pub attempt: u32,
    /// Fencing token of the current attempt.
    pub token: Token,
    /// The node that delivers the current attempt, and the epoch of the shard when it was handed out.
    pub owner: NodeId,
    pub epoch: u64,
    /// When the next attempt is due: while `Retrying`, and while `Pending` if a rate holds it back or it
    /// was returned too often (see [`QueuedRun::return_delay`]).
    pub retry_at: Option<Timestamp>,
    pub finished_at: Option<Timestamp>,
    /// The latest finished attempts, oldest first, at most [`crate::limits::ATTEMPT_HISTORY`].
    pub attempts: Vec<AttemptRecord>,
    /// Of a run for workers; one that nodes deliver has none.
    pub work: Option<Box<QueuedRun>>,
    /// The finished run that somebody wanted again, and got this one for.
    pub retry_of: Option<RunId>,
    /// It has a payload of its own, in the place of its task's.
    pub own_payload: bool,
    /// What holds it back, and what follows it.
    pub flow: Trailing<RunPolicyState>,
}

/// The last fields, from [`Run::work`] on, as they are of a run in the form before, which did not have them.
const V1_DEFAULTS: (Option<Box<QueuedRun>>, Option<RunId>, bool) = (None, None, false);

impl Versioned for Run {
    const NAME: &'static str = "run";
    const VERSION: u8 = 2;
    const SINCE: Level = Level::WORK;

    fn encode_previous(&self, out: &mut Vec<u8>) {
        codec::encode_without(self, &(&self.work, self.retry_of, self.own_payload, &self.flow), out);
    }

    fn decode_previous(body: &[u8]) -> Result<Self, CodecError> {
        codec::decode_with(Self::NAME, body, &V1_DEFAULTS)
    }
}

impl Run {
    pub fn occurrence(&self) -> OccurrenceId {
        OccurrenceId { task: self.task, scheduled_at: self.scheduled_at, origin: self.origin }
    }

    /// See [`Inherited`].
    pub fn inherited(&self) -> Option<&Inherited> {
        self.flow.as_ref()?.flow.inherited.as_deref()
    }

    /// The scheduled time that the run's target is given.
    pub fn scheduled_for(&self) -> Timestamp {
        self.inherited().map_or(self.scheduled_at, |inherited| inherited.scheduled_at)
    }

    /// The task name that the run's target is given. `own` is the name of the run's own task.
    pub fn task_name<'a>(&'a self, own: &'a str) -> &'a str {
        self.inherited().map_or(own, |inherited| &inherited.task)
    }

    /// The `traceparent` of the request that caused the run, and its `tracestate`.
    pub fn trace(&self) -> Option<(&str, Option<&str>)> {
        let trace = self.flow.as_ref()?.flow.trace.as_deref()?;
        Some(trace.split_once(' ').map_or((trace, None), |(parent, state)| (parent, Some(state))))
    }

    /// See [`QueuedRun::returns`].
    pub fn returns(&self) -> u32 {
        self.work.as_ref().map_or(0, |work| work.returns)
    }

    /// Whether the run has ended without any attempt having reached its target.
    pub fn never_began(&self) -> bool {
        self.state == RunState::Missed || (self.state.is_finished() && !self.has_begun())
    }

    /// The lease of the worker that has it.
    pub fn lease(&self) -> Option<&Lease> {
        match &self.work.as_ref()?.stage {
            QueueStage::Leased(lease) if self.state == RunState::Running => Some(lease),
            _ => None,
        }
    }

    /// The node that makes its attempt, or has made its last. None, where a worker does.
    pub fn node(&self) -> Option<NodeId> {
        match self.work.as_ref().map(|work| &work.stage) {
            Some(QueueStage::Leased(lease)) => parse_node_worker(&lease.worker),
            Some(QueueStage::Outside | QueueStage::Waiting { .. }) => None,
            None => Some(self.owner).filter(|owner| *owner != NodeId::default()),
        }
    }

    /// Somebody has begun with it, even if he has given it back since.
    pub fn has_begun(&self) -> bool {
        self.attempt > 0 || self.work.as_ref().is_some_and(|work| work.begun)
    }

    /// In a queue, until a worker claims it.
    pub fn is_in_queue(&self) -> bool {
        self.work.as_ref().is_some_and(|work| matches!(work.stage, QueueStage::Waiting { .. }))
    }

    /// In line, until there are fewer runs of its key under way, or until its time under a rate has come.
    pub fn waits_for_limit(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| {
            !matches!(flow.gate, Admission::Outside | Admission::Through | Admission::Replaced { .. })
        })
    }

    /// Its own, which may have been changed since it was fired: of a run that is for a queue, or has a line to stand in.
    pub fn priority(&self) -> Option<i8> {
        let flow = self.flow.as_deref().map(|flow| &flow.flow);
        let limited = flow.filter(|flow| flow.concurrency.is_some() || flow.rate.is_some());
        let queue_priority = self.work.as_ref().map(|work| work.route.priority);
        queue_priority.or(limited.map(|flow| flow.priority))
    }

    /// In line, until its time under the rate of its key has come.
    pub fn waits_for_rate(&self) -> bool {
        let gate = self.flow.as_ref().map(|flow| flow.gate);
        matches!(
            gate,
            Some(Admission::Slowed { .. } | Admission::Both { lacks: BlockedOn::Time | BlockedOn::TimeToKeep, .. })
        )
    }

    /// What a run lacks that waits for a place and a time.
    pub fn blocked_on(&self) -> Option<BlockedOn> {
        match self.flow.as_ref()?.gate {
            Admission::Both { lacks, .. } => Some(lacks),
            _ => None,
        }
    }

    /// When a run that waits for others is too late to be begun, if it ever is.
    pub fn expires_at(&self) -> Option<Timestamp> {
        let deadline = self.ends_by().filter(|_| self.is_in_queue() || self.waits_for_limit());
        let last = deadline.into_iter().chain(self.starts_by().map(|span| self.due_at.saturating_add(span))).min();
        // At that very time it may still be begun.
        last.map(|last| last.saturating_add(Millis(1)))
    }

    /// See [`crate::TaskSpec::deadline`]. Only a run for workers, or with a flow, knows its own.
    pub fn ends_by(&self) -> Option<Timestamp> {
        let queue_deadline = self.work.as_ref().and_then(|work| work.route.deadline);
        let deadline = queue_deadline.or_else(|| self.flow.as_ref()?.flow.deadline);
        deadline.map(|deadline| self.fired_at.saturating_add(deadline))
    }

    /// See [`crate::TaskSpec::start_by`]; nothing for one that has begun.
    fn starts_by(&self) -> Option<Millis> {
        let waits = self.state == RunState::Pending && !self.has_begun();
        self.flow.as_ref().filter(|_| waits)?.flow.start_by
    }

    /// What becomes of it when it is too late.
    pub fn expiry_state(&self) -> RunState {
        let begins_by = self.starts_by().map(|span| self.due_at.saturating_add(span));
        let is_missed = begins_by.is_some_and(|last| self.ends_by().is_none_or(|until| last <= until));
        if is_missed { RunState::Missed } else { RunState::Failed }
    }

    /// The run to which it gave way, because that has the same `dedup` key.
    pub fn replaced_by(&self) -> Option<RunId> {
        match self.flow.as_ref()?.gate {
            Admission::Replaced { by } => Some(by),
            _ => None,
        }
    }

    /// Why it has ended without an attempt that counts.
    pub fn no_attempt_reason(&self) -> Option<&'static str> {
        match self.state {
            RunState::Cancelled if self.replaced_by().is_some() => Some("another run of its dedup key took its place"),
            RunState::Missed => Some("it was not begun by its start_by"),
            RunState::Failed if !self.has_begun() => Some("it was not begun before its deadline"),
            RunState::Failed if self.attempt == 0 => Some("it was given back, and not begun again before its deadline"),
            _ => None,
        }
    }

    /// Whether it has yet to start, behind an earlier run of its task. One that waits for anything else has started.
    pub fn is_buffered(&self) -> bool {
        let waits_otherwise = self.is_in_queue() || self.waits_for_limit() || self.retry_at.is_some();
        self.state == RunState::Pending && !waits_otherwise
    }

    /// How many parts it is done in, and how many of them have to succeed.
    pub fn shards(&self) -> Option<(u32, u32)> {
        match self.flow.as_ref()?.flow.fan? {
            FanOut::Whole { parts, needed } => Some((parts, needed)),
            // Nobody has counted the workers yet.
            FanOut::Each(_) => Some((0, 0)),
            FanOut::Part(_) => None,
        }
    }

    /// How far its parts are.
    pub fn parts(&self) -> Option<&Parts> {
        self.flow.as_ref()?.parts.as_deref()
    }

    /// Which part of another run it is.
    pub fn part(&self) -> Option<Part> {
        match self.flow.as_ref()?.flow.fan? {
            FanOut::Part(part) => Some(part),
            FanOut::Whole { .. } | FanOut::Each(_) => None,
        }
    }

    /// It is to be done by each worker, and nobody has counted them yet.
    fn is_uncounted_broadcast(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| matches!(flow.flow.fan, Some(FanOut::Each(_))))
    }

    /// Some of its parts are to be made, or to be told that it was cancelled; or, as it has ended before them, to be taken back.
    pub fn has_pending_parts(&self) -> bool {
        let (Some((total, _)), Some(parts)) = (self.shards(), self.parts()) else { return false };
        match self.state {
            RunState::Running => parts.made < total || self.is_uncounted_broadcast(),
            state => state.is_finished() && !parts.tasks.is_empty(),
        }
    }

    /// It is for the log to go on with it, without waiting for anybody: a timer rings for that at once.
    pub fn has_immediate_step(&self) -> bool {
        self.is_on_end_due() || self.has_pending_parts()
    }

    /// It has ended, and something is to follow.
    pub fn is_on_end_due(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| flow.followed == OnEndState::Due)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    /// Fired, waiting for an earlier run of its task (`overlap: buffer_*`), or in a queue for a worker.
    Pending,
    /// An attempt has been handed to its owner.
    Running,
    /// An attempt failed; the next one is due at `retry_at`.
    Retrying,
    Succeeded,
    Failed,
    Cancelled,
    TimedOut,
    /// It had not begun by `start_by`.
    Missed,
}

impl RunState {
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Succeeded | Self::Failed | Self::Cancelled | Self::TimedOut | Self::Missed)
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Running => "running",
            Self::Retrying => "retrying",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::TimedOut => "timed_out",
            Self::Missed => "missed",
        }
    }
}

/// What became of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AttemptRecord {
    pub number: u32,
    pub token: Token,
    /// That made it; 0, where a worker did.
    pub node: NodeId,
    pub ended_at: Timestamp,
    pub result: AttemptResult,
    /// What the target answered in its own terms, if it did: the HTTP status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<i32>,
    /// What went wrong, at most [`crate::limits::ERROR_BYTES`]; empty on success.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AttemptResult {
    Succeeded,
    /// Answered, but not with success; or the connection failed.
    Failed,
    TimedOut,
    Cancelled,
    /// Its owner was lost before it reported: the receiver may or may not have seen it.
    OutcomeUnknown,
}
