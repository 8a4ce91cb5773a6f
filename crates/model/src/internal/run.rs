//! Runs and their attempts. A run is the one execution owed to an occurrence.

use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};

use super::codec;
use super::codec::{CodecError, Marked, Trailing, Versioned};
use crate::{
    Admission, BlockedOn, FanOut, Inherited, Lease, Level, Millis, NodeId, OccurrenceId, OnEndState, Origin, Part,
    Parts, QueueStage, QueuedRun, RunId, RunPolicyState, StepLink, TaskId, Timestamp, Token, parse_node_worker,
};

/// A run's row, in `live` while it can still change and in `runs` once it is finished.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Run {
    pub id: RunId,
    pub task: TaskId,
    /// The task version that fired the run. The run keeps this version until it finishes.
    pub version: u32,
    pub scheduled_at: Timestamp,
    pub origin: Origin,
    /// `scheduled_at` plus jitter.
    pub due_at: Timestamp,
    /// The leader's time when the run fired.
    pub fired_at: Timestamp,
    pub state: RunState,
    /// The current attempt, from 1; 0 before the first.
    pub attempt: u32,
    /// Fencing token of the current attempt.
    pub token: Token,
    /// The node that delivers the current attempt. `epoch` is the shard's epoch when the attempt was assigned.
    pub owner: NodeId,
    pub epoch: u64,
    /// When the next attempt is due. Set while `Retrying`, and while `Pending` if a rate limit holds the run back, it
    /// was released with a delay, or it was returned too often (see [`QueuedRun::return_delay`]).
    pub retry_at: Option<Timestamp>,
    pub finished_at: Option<Timestamp>,
    /// The latest finished attempts, oldest first, at most [`crate::base::limits::ATTEMPT_HISTORY`].
    pub attempts: Vec<AttemptRecord>,
    /// The queue state of a run that is claimed from a queue. `None` for a webhook.
    pub work: Option<Box<QueuedRun>>,
    /// The finished run that this run retries.
    pub retry_of: Option<RunId>,
    pub details: Marked<crate::RunDetails>,
    /// Whether the run has its own payload, which overrides its task's.
    pub own_payload: bool,
    /// The state of the run's limits, successors and fan-out.
    pub flow: Trailing<RunPolicyState>,
}

/// Identifies a version of a task, or a step in a version of a workflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DefinitionKey {
    pub task: TaskId,
    pub version: u32,
    /// The step's number, and whether its undo is meant.
    pub step: Option<(u32, bool)>,
}

/// The values of the fields from [`Run::work`] on for a version 1 row, which lacks them.
const V1_DEFAULTS: (Option<Box<QueuedRun>>, Option<RunId>, bool) = (None, None, false);

impl Versioned for Run {
    const NAME: &'static str = "run";
    const VERSION: u8 = 2;
    const SINCE: Level = Level::BASELINE;

    fn encode_previous(&self, out: &mut Vec<u8>) {
        codec::encode_without(self, &(&self.work, self.retry_of, &self.details, self.own_payload, &self.flow), out);
    }

    fn decode_previous(body: &[u8]) -> Result<Self, CodecError> {
        codec::decode_with(Self::NAME, body, &V1_DEFAULTS)
    }
}

impl Run {
    /// Returns the id by which a receiver or a worker recognises a repeat.
    pub fn occurrence(&self) -> OccurrenceId {
        self.details.occurrence.unwrap_or_else(|| self.numbered_occurrence())
    }

    /// Returns the id that the run has unless one was derived from its cause.
    pub fn numbered_occurrence(&self) -> OccurrenceId {
        // The steps of a workflow run share their task and time. A run's position in the log is no task's id, so it
        // makes the occurrence unique.
        let task = if self.owned_step().is_some() { TaskId::at(self.id.place()) } else { self.task };
        // A restore repeats the numbers of triggers, so a time that the caller chose would not keep jobs apart.
        let scheduled_at = self.details.submitted_at.unwrap_or(self.scheduled_at);
        OccurrenceId { task, scheduled_at, origin: self.origin.in_id() }
    }

    /// Returns the id by which queues order the run. That is its own id, unless it was delayed or has waited
    /// behind others of its fair key: such a run is behind all that came before that wait ended.
    pub fn turn(&self) -> RunId {
        self.details.turn.unwrap_or(self.id)
    }

    /// Returns whether this is a reader's view of a [`crate::DelayedJob`].
    pub fn is_delayed(&self) -> bool {
        self.details.submitted_at.is_some() && self.details.turn.is_none()
    }

    /// Returns whether [`crate::TaskCounts::live`] counts the run while it is live. A scheduled webhook without limits
    /// forms no backlog, and is the cheaper for not being counted.
    pub fn counts_while_live(&self) -> bool {
        self.details.is_counted && (self.origin != Origin::Schedule || self.work.is_some() || self.flow.is_some())
    }

    /// Returns when the run got its id.
    pub fn created_at(&self) -> Timestamp {
        self.details.submitted_at.unwrap_or(self.fired_at)
    }

    /// Returns whether the run stands for a one-time occurrence that never fired. See [`crate::LedgerRow::Missed`].
    pub fn is_unfired(&self) -> bool {
        self.state == RunState::Missed && self.details.error.is_some()
    }

    /// Returns whether the last two attempts ended with the loss of their worker, so that the run may be the cause.
    pub fn may_kill_workers(&self) -> bool {
        let last_two = self.attempts.last_chunk::<2>().filter(|[first, _]| first.number > self.uncounted_attempts());
        last_two.is_some_and(|attempts| attempts.iter().all(|attempt| attempt.result == AttemptResult::OutcomeUnknown))
    }

    /// See [`crate::JournalLink::earlier_attempts`].
    pub(crate) fn uncounted_attempts(&self) -> u32 {
        self.details.journal.map_or(0, |link| link.earlier_attempts)
    }

    /// Returns the attempts that count for the retry policy. Each step of a durable function renews that policy.
    pub fn counted_attempts(&self) -> u32 {
        self.attempt.saturating_sub(self.uncounted_attempts() + self.details.probes)
    }

    /// Returns the workflow run or the durable function that has started the run.
    pub fn started_by(&self) -> Option<RunId> {
        self.step().map(|link| link.run).or(self.details.called_by.as_ref().map(|link| link.run))
    }

    /// Returns whether the run was cancelled, and has time to end.
    pub fn is_stopping(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some())
    }

    /// Returns whether a backfill started the run. Any other manual run is scheduled for the time that it is due.
    pub fn is_backfill(&self) -> bool {
        let is_past = self.scheduled_at < self.due_at && self.details.submitted_at.is_none();
        self.origin != Origin::Schedule && is_past && self.owned_step().is_none()
    }

    /// Returns whether lists across tasks show the run. They show a workflow or a fan-out as its parent run alone.
    pub fn is_listed(&self) -> bool {
        self.owned_step().is_none() && self.part().is_none()
    }

    /// Returns the workflow step that started the run.
    pub fn step(&self) -> Option<&StepLink> {
        self.inherited()?.step.as_ref()
    }

    /// Returns the step whose `target` the run goes to. See [`StepLink::is_owned`].
    pub fn owned_step(&self) -> Option<&StepLink> {
        self.step().filter(|link| link.is_owned)
    }

    /// Identifies the definition that the run is executed by.
    pub fn definition_key(&self) -> DefinitionKey {
        let step = self.owned_step().map(|link| (link.key.step, link.key.is_undo()));
        DefinitionKey { task: self.task, version: self.version, step }
    }

    pub fn is_workflow(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| flow.flow.is_workflow)
    }

    /// The values of [`Self::target_kind`].
    pub const TARGET_KINDS: [&str; 9] =
        ["http", "queue", "exec", "handler", "workflow", "publish", "backup", "plugin", "parts"];

    /// Returns the kind of the run's target, or `parts` for a run whose work is split into parts.
    pub fn target_kind(&self) -> &'static str {
        match self.work.as_ref().map(|work| work.route.queue.as_str()) {
            _ if self.is_workflow() => "workflow",
            _ if self.shards().is_some() => "parts",
            None => "http",
            Some(queue) => {
                let is_its_queue = |kind: &&str| queue.strip_prefix('@').is_some_and(|name| name.starts_with(kind));
                Self::TARGET_KINDS.into_iter().find(is_its_queue).unwrap_or("queue")
            }
        }
    }

    /// Returns the error for a request that needs a workflow run, and got this run.
    pub fn not_a_workflow(&self) -> crate::Rejection {
        let hint = self.step().map_or_else(String::new, |link| format!("; it is a step of run {}", link.run));
        crate::Rejection::new(crate::Code::NotAWorkflow, format!("run {} is not a workflow run{hint}", self.id))
    }

    /// Returns whether other runs do this run's work, so that it has no owner and is never delivered.
    pub fn is_parent(&self) -> bool {
        self.is_workflow() || self.shards().is_some()
    }

    /// Returns whether a workflow step has been stopped, and only waits for the answer to this webhook.
    pub fn is_stopping_webhook(&self) -> bool {
        self.work.is_none() && !self.is_parent() && self.flow.as_ref().is_some_and(|flow| flow.cancelled_by.is_some())
    }

    /// Returns whether an output may be stored next to the run.
    pub fn may_have_output(&self) -> bool {
        self.work.is_some() || self.flow.as_ref().is_some_and(|flow| flow.flow.is_workflow || flow.flow.captures)
    }

    /// See [`Inherited`].
    pub fn inherited(&self) -> Option<&Inherited> {
        self.flow.as_ref()?.flow.inherited.as_deref()
    }

    /// Returns the event that started the run, or the run that this one descends from.
    pub fn cause(&self) -> Option<&crate::Cause> {
        self.flow.as_ref()?.flow.cause.as_deref()
    }

    /// Returns the trace context and the cause, which a run passes on to its steps, successors, callbacks and retries.
    pub fn passed_on(&self) -> crate::RunContext {
        let Some(flow) = self.flow.as_deref() else { return crate::RunContext::default() };
        crate::RunContext { trace: flow.flow.trace.clone(), cause: flow.flow.cause.clone(), ..Default::default() }
    }

    /// Returns the attributes of [`Self::cause`].
    pub fn event(&self) -> Option<&crate::CloudEvent> {
        self.cause().map(|cause| &cause.event)
    }

    /// Returns the scheduled time that the run's target sees.
    pub fn scheduled_for(&self) -> Timestamp {
        self.inherited().map_or(self.scheduled_at, |inherited| inherited.scheduled_at)
    }

    /// Returns the task name that the run's target sees. `own` is the name of the run's own task.
    pub fn task_name<'a>(&'a self, own: &'a str) -> &'a str {
        self.inherited().map_or(own, |inherited| &inherited.task)
    }

    /// Returns the `traceparent` and `tracestate` of the request that caused the run.
    pub fn trace(&self) -> Option<(&str, Option<&str>)> {
        let trace = self.flow.as_ref()?.flow.trace.as_deref()?;
        Some(trace.split_once(' ').map_or((trace, None), |(parent, state)| (parent, Some(state))))
    }

    /// See [`QueuedRun::returns`].
    pub fn returns(&self) -> u32 {
        self.work.as_ref().map_or(0, |work| work.returns)
    }

    /// Returns whether the run ended without any attempt reaching its target.
    pub fn never_began(&self) -> bool {
        self.state == RunState::Missed || (self.state.is_finished() && !self.has_begun())
    }

    /// Returns the lease, if a worker currently holds the run.
    pub fn lease(&self) -> Option<&Lease> {
        match &self.work.as_ref()?.stage {
            QueueStage::Leased(lease) if self.state == RunState::Running => Some(lease),
            _ => None,
        }
    }

    /// Returns the node that makes the current attempt or made the last one. Returns `None` if an external worker does.
    pub fn node(&self) -> Option<NodeId> {
        match self.work.as_ref().map(|work| &work.stage) {
            Some(QueueStage::Leased(lease)) => parse_node_worker(&lease.worker),
            Some(QueueStage::Outside | QueueStage::Waiting { .. }) => None,
            None => Some(self.owner).filter(|owner| *owner != NodeId::default()),
        }
    }

    /// Returns whether the run has ever started, even if its worker has since released it.
    pub fn has_begun(&self) -> bool {
        self.attempt > 0 || self.work.as_ref().is_some_and(|work| work.begun)
    }

    /// Returns whether the run waits in a queue for a worker to claim it.
    pub fn is_in_queue(&self) -> bool {
        self.work.as_ref().is_some_and(|work| matches!(work.stage, QueueStage::Waiting { .. }))
    }

    /// Returns when a queued run is offered again to the workers that could not read its payload.
    pub fn refusals_expire_at(&self) -> Option<Timestamp> {
        let refusals = self.details.refusals.as_ref().filter(|refusals| !refusals.workers.is_empty())?;
        self.is_in_queue().then_some(refusals.until)
    }

    /// Returns the run's queue, if the run can move from there to `current`, the queue that its task has now.
    pub fn old_queue(&self, current: &str) -> Option<&str> {
        let queue = self.work.as_ref().filter(|_| self.is_listed())?.route.queue.as_str();
        (queue != current && !queue.starts_with('@') && !current.starts_with('@')).then_some(queue)
    }

    /// Returns whether the run waits for a concurrency permit, a rate slot or its breaker.
    pub fn waits_for_limit(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| {
            !matches!(flow.gate, Admission::Outside | Admission::Through | Admission::Replaced { .. })
        })
    }

    /// Returns the run's current priority, which may have changed since it fired. Only a run with a queue, a
    /// concurrency limit or a rate limit has one.
    pub fn priority(&self) -> Option<i8> {
        let flow = self.flow.as_deref().map(|flow| &flow.flow);
        let limited = flow.filter(|flow| flow.concurrency.is_some() || flow.rate.is_some());
        let queue_priority = self.work.as_ref().map(|work| work.route.priority);
        queue_priority.or(limited.map(|flow| flow.priority)).or(self.details.priority)
    }

    /// Returns whether the run waits in one of its [`crate::Lines`].
    pub fn waits_in_line(&self) -> bool {
        self.flow
            .as_ref()
            .is_some_and(|flow| matches!(flow.gate, Admission::Behind { .. } | Admission::Backlogged { .. }))
    }

    /// Returns whether the run waits for a rate slot.
    pub fn waits_for_rate(&self) -> bool {
        let gate = self.flow.as_ref().map(|flow| flow.gate);
        matches!(
            gate,
            Some(Admission::Slowed { .. } | Admission::Both { lacks: BlockedOn::Time | BlockedOn::TimeToKeep, .. })
        )
    }

    /// Returns the breaker of the task version that fired the run, with its key filled in.
    pub fn breaker(&self) -> Option<&crate::Breaker> {
        self.flow.as_ref()?.flow.breaker.as_ref()
    }

    pub fn waits_for_breaker(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| matches!(flow.gate, Admission::Held { .. }))
    }

    /// Returns whether the run is in a wait queue that a timer wakes. See [`crate::WakeTimer`].
    pub fn waits_for_wakeup(&self) -> bool {
        self.waits_for_rate() || self.waits_for_breaker()
    }

    /// Returns the progress that a worker last reported, in thousandths.
    pub fn progress(&self) -> Option<u16> {
        match self.work.as_ref().map(|work| &work.stage) {
            Some(QueueStage::Leased(lease)) => self.details.progress.or(lease.progress),
            _ => self.details.progress,
        }
    }

    pub fn is_erased(&self) -> bool {
        self.details.erasure.is_some()
    }

    /// Returns what blocks a run that needs both a concurrency permit and a rate slot.
    pub fn blocked_on(&self) -> Option<BlockedOn> {
        match self.flow.as_ref()?.gate {
            Admission::Both { lacks, .. } => Some(lacks),
            _ => None,
        }
    }

    /// Returns the first instant at which a waiting run is too late to start, by its `deadline` or `start_by`.
    pub fn expires_at(&self) -> Option<Timestamp> {
        let deadline = self.ends_by().filter(|_| self.is_in_queue() || self.waits_for_limit());
        let last = deadline.into_iter().chain(self.starts_by().map(|span| self.start_limit(span))).min();
        // The run may still start at exactly the deadline.
        last.map(|last| last.saturating_add(Millis(1)))
    }

    /// Returns the instant of the [`crate::TaskSpec::deadline`]. Only a run with a queue or a [`crate::RunPolicy`]
    /// stores its deadline.
    pub fn ends_by(&self) -> Option<Timestamp> {
        let queue_deadline = self.work.as_ref().and_then(|work| work.route.deadline);
        let deadline = queue_deadline.or_else(|| self.flow.as_ref()?.flow.deadline);
        deadline.map(|deadline| self.end_limit(deadline))
    }

    /// Returns when a `deadline` of this length passes.
    pub fn end_limit(&self, deadline: Millis) -> Timestamp {
        self.fired_at.saturating_add(deadline).saturating_add(self.details.extension)
    }

    /// Returns when a `start_by` of this length passes.
    pub fn start_limit(&self, start_by: Millis) -> Timestamp {
        self.due_at.saturating_add(start_by).saturating_add(self.details.extension)
    }

    /// Returns the [`crate::TaskSpec::start_by`] of a pending run that has never started.
    fn starts_by(&self) -> Option<Millis> {
        let waits = self.state == RunState::Pending && !self.has_begun();
        self.flow.as_ref().filter(|_| waits)?.flow.start_by
    }

    /// Returns the state that the run ends in when it expires: `Missed` if `start_by` comes first, otherwise `Failed`.
    pub fn expiry_state(&self) -> RunState {
        let begins_by = self.starts_by().map(|span| self.start_limit(span));
        let is_missed = begins_by.is_some_and(|last| self.ends_by().is_none_or(|until| last <= until));
        if is_missed { RunState::Missed } else { RunState::Failed }
    }

    /// Returns the run with the same `dedup` key that replaced this one.
    pub fn replaced_by(&self) -> Option<RunId> {
        match self.flow.as_ref()?.gate {
            Admission::Replaced { by } => Some(by),
            _ => None,
        }
    }

    /// Returns why the run ended without a counted attempt.
    ///
    /// These texts end up in the stored payloads of successors and callbacks, so changing one needs a feature level.
    pub fn no_attempt_reason(&self) -> Option<&str> {
        match self.state {
            _ if self.details.error.is_some() => self.details.error.as_deref(),
            RunState::Cancelled if self.replaced_by().is_some() => {
                Some("replaced by another run with the same dedup key")
            }
            RunState::Missed => Some("not started by its start_by"),
            RunState::Failed if !self.has_begun() => Some("not started before its deadline"),
            RunState::Failed if self.attempt == 0 => Some("released, and not restarted before its deadline"),
            _ => None,
        }
    }

    /// Returns whether the overlap policy holds the run behind an earlier run of its task. A run that waits for
    /// anything else has passed that stage.
    pub fn is_buffered(&self) -> bool {
        let waits_otherwise = self.is_in_queue() || self.waits_for_limit() || self.retry_at.is_some();
        self.state == RunState::Pending && !waits_otherwise
    }

    /// Returns the number of parts, and how many of them must succeed.
    pub fn shards(&self) -> Option<(u32, u32)> {
        match self.flow.as_ref()?.flow.fan? {
            FanOut::Whole { parts, needed } => Some((parts, needed)),
            // The workers have not been counted yet.
            FanOut::Each(_) => Some((0, 0)),
            FanOut::Part(_) => None,
        }
    }

    /// Returns whether a finished run fans out, and not all of its parts have succeeded.
    pub fn has_failed_parts(&self) -> bool {
        self.shards().is_some()
            && (self.state != RunState::Succeeded || self.parts().is_some_and(|parts| parts.failed > 0))
    }

    /// Returns the progress of the run's parts.
    pub fn parts(&self) -> Option<&Parts> {
        self.flow.as_ref()?.parts.as_deref()
    }

    /// Returns which part of another run this is.
    pub fn part(&self) -> Option<Part> {
        match self.flow.as_ref()?.flow.fan? {
            FanOut::Part(part) => Some(part),
            FanOut::Whole { .. } | FanOut::Each(_) => None,
        }
    }

    /// Returns whether the run is a broadcast whose workers have not been counted yet.
    fn is_uncounted_broadcast(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| matches!(flow.flow.fan, Some(FanOut::Each(_))))
    }

    /// Returns whether parts remain to be created, notified of a cancellation, or withdrawn because the run ended
    /// first.
    pub fn has_pending_parts(&self) -> bool {
        let (Some((total, _)), Some(parts)) = (self.shards(), self.parts()) else { return false };
        match self.state {
            RunState::Running => parts.made < total || self.is_uncounted_broadcast(),
            state => state.is_finished() && !parts.tasks.is_empty(),
        }
    }

    /// Returns whether the run has a next step that waits for nothing. An immediate timer triggers that step.
    pub fn has_immediate_step(&self) -> bool {
        self.is_on_end_due() || self.has_pending_parts()
    }

    /// Returns whether the run has ended and its successors or callback have yet to be started.
    pub fn is_on_end_due(&self) -> bool {
        self.flow.as_ref().is_some_and(|flow| flow.followed == OnEndState::Due)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RunState {
    /// Fired, and waiting for an earlier run of its task (`overlap: buffer_*`), for a limit, or in a queue for a
    /// worker.
    Pending,
    /// An attempt has been assigned to a node or a worker.
    Running,
    /// An attempt failed; the next one is due at `retry_at`.
    Retrying,
    Succeeded,
    Failed,
    Cancelled,
    TimedOut,
    /// The run did not start by `start_by`.
    Missed,
}

impl RunState {
    /// The final states. Stored keys and counts use this order.
    pub const FINISHED: [Self; 5] = [Self::Succeeded, Self::Failed, Self::Cancelled, Self::TimedOut, Self::Missed];

    pub fn is_finished(self) -> bool {
        Self::FINISHED.contains(&self)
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

/// The result of one attempt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct AttemptRecord {
    pub number: u32,
    pub token: Token,
    /// The node that made the attempt; 0 if a worker did.
    pub node: NodeId,
    pub ended_at: Timestamp,
    pub result: AttemptResult,
    /// The target's own status code, such as the HTTP status, if it responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<i32>,
    /// What went wrong, at most [`crate::base::limits::ERROR_BYTES`]; empty on success.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// For a failure from level 19 on. The API shows what follows from it, as the run's `in_doubt`.
    #[doc(hidden)]
    #[serde(skip)]
    pub failure: Option<crate::api::FailureKind>,
}

codec::extended_layout! { AttemptRecord, [number, token, node, ended_at, result, status, error], [failure] }

#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum AttemptResult {
    Succeeded,
    /// The target reported a failure, or the connection failed.
    Failed,
    TimedOut,
    Cancelled,
    /// The attempt's owner was lost before it reported a result. The receiver may or may not have seen the attempt.
    OutcomeUnknown,
}
