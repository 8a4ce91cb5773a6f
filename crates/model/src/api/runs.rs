//! API types for runs, and for the ledger that records the outcome of each occurrence.

use serde::{Deserialize, Serialize};

use crate::{
    AttemptRecord, Json, Kind, Labels, Level, NodeId, OccurrenceId, Part, QueueStage, Ratio, Reason, RunId, RunState,
    Tally, TaskId, Timestamp, Token,
};

/// A run: one execution of an occurrence, with its attempts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RunView {
    pub id: RunId,
    pub occurrence_id: OccurrenceId,
    pub task_id: TaskId,
    /// The task's name; absent if the task no longer exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub task: Option<String>,
    /// The version of the task that fired the run.
    pub version: u32,
    pub origin: OriginView,
    /// A backfill started the run. Its origin is `manual`, and `scheduled_at` is the past occurrence.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backfill: bool,
    /// The run is a job that is not due yet. It is `pending` until `due_at`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delayed: bool,
    /// The run's own labels, which its trigger or its task gave.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    pub scheduled_at: Timestamp,
    pub due_at: Timestamp,
    /// The leader's time when the run fired or, while it is delayed, when it was accepted.
    pub fired_at: Timestamp,
    /// When a job that is or was delayed was accepted. Until it ends, `since` and `until` select it by this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitted_at: Option<Timestamp>,
    pub state: RunState,
    /// Number of the current or last attempt, from 1; 0 before the first.
    pub attempt: u32,
    pub fencing_token: Token,
    /// The node that makes or made the attempt; 0 if a worker does.
    pub node: NodeId,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_at: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished_at: Option<Timestamp>,
    /// The latest finished attempts, oldest first.
    pub attempts: Vec<AttemptRecord>,
    /// When and where workers have started the run, oldest first. A webhook has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub starts: Vec<crate::AttemptStart>,
    /// How often a worker claimed the run and sent no heartbeat, so that it went back to its queue. These are not attempts.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub returns: u32,
    /// The queue in which the run waits or waited for a worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The run's priority in its queue, or among the runs that wait for its `concurrency` or `rate_limit` key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<i8>,
    /// The worker that holds the run, or held it last, or that a part of a broadcast is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker: Option<String>,
    /// The progress that a worker last reported, from 0 to 1. A success makes it 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Ratio>,
    /// The data that a worker last reported with its progress. Present only in responses for a single run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress_data: Option<Json>,
    /// The run's data has been erased.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub erased: bool,
    /// The run's own payload, if a trigger or a retry gave one, or else its task's. Present only in responses for a
    /// single run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
    /// The run's output. Present only in responses for a single run and in lists of parts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Json>,
    /// The stack trace of the latest failure that had one. Present only in responses for a single run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// The end of the log of the latest failed attempt that had one. Present only in responses for a single run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output_tail: Option<String>,
    /// Why the run ended without an attempt, or why a live workflow run is going to fail. The errors of attempts are in `attempts`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The finished run that this run retries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_of: Option<RunId>,
    /// The run that retries this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retried_as: Option<RunId>,
    /// The run that replaced this one before it started (`dedup` with `replace`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaced_by: Option<RunId>,
    /// The run whose end triggered this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<RunId>,
    /// The successor runs that this run's end triggered.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub followed_by: Vec<RunId>,
    /// The task that delivers this run's callback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callback: Option<TaskId>,
    /// The run was cancelled, and ends by this time at the latest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancelled_by: Option<Timestamp>,
    /// The progress of the run's parts, if it fans out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parts: Option<PartsView>,
    /// The matching workers that a broadcast did not reach.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_out: Option<crate::LeftOut>,
    /// If the run is a part of another run, which part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<Part>,
    /// For a workflow run: the states of its steps, without the `finally` steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steps: Option<crate::StepCounts>,
    /// The workflow run is paused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// For a workflow run that still has steps to stop, to undo or to run last: the state that it will end in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<RunState>,
    /// For a workflow run: how many undos have failed, also in its child workflows.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub failed_undos: u32,
    /// The id that the target receives, if it is not `occurrence_id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub work_id: Option<OccurrenceId>,
    /// For a webhook in doubt: the `webhook-id` that its receiver may have seen. Only in responses for a single run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook_id: Option<String>,
    /// In the response to `settle`: what is still to be done.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<super::Warning>,
    /// For a finished run that has no retry: how many pieces of its work may have had their effect.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub in_doubt: u32,
    /// For a finished workflow run that has no retry: an undo has failed, or never ran.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo_owed: bool,
    /// The first 100 of those pieces and undos of a workflow run. Present only in responses for a single run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unsettled: Vec<super::recovery::UnsettledWork>,
    /// The run did not succeed, but a person or a late result has settled its work as made.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub settled_as_made: bool,
    /// The run is a durable function's, and has steps to list.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub durable: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub called_by: Option<super::functions::CalledBy>,
    /// The workflow step that started the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<super::workflows::StepContext>,
    /// The attributes of the event that started the run, or the run that this one descends from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<crate::CloudEvent>,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

/// The progress of a run's parts. `GET …/runs/{id}/parts` lists them. Their tasks have the label `campanile/part-of`,
/// set to the run's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PartsView {
    pub total: u32,
    /// How many parts must succeed.
    pub needed: u32,
    pub succeeded: u32,
    /// How many parts ended without success.
    pub failed: u32,
}

impl RunView {
    pub fn new(run: crate::Run, task: Option<String>) -> Self {
        let lease = run.work.as_ref().and_then(|work| match &work.stage {
            QueueStage::Leased(lease) => Some(lease),
            QueueStage::Outside | QueueStage::Waiting { .. } => None,
        });
        // A run that has ended below level 20 shows what it always did.
        let is_complete = run.state == RunState::Succeeded && run.details.progress.is_some();
        let flow = run.flow.as_deref();
        let (followed_by, callback) = match flow.map(|flow| &flow.followed) {
            Some(crate::OnEndState::Done { runs, callback }) => (runs.clone(), *callback),
            _ => (Vec::new(), None),
        };
        let parts = run.shards().zip(run.parts()).map(|((total, needed), parts)| {
            let crate::Parts { succeeded, failed, .. } = *parts;
            PartsView { total, needed, succeeded, failed }
        });
        Self {
            parts,
            part: run.part(),
            backfill: run.is_backfill(),
            delayed: run.is_delayed(),
            labels: run.details.labels.clone(),
            stack: None,
            output_tail: None,
            error: run.details.error.clone(),
            steps: None,
            paused: false,
            ending: None,
            failed_undos: 0,
            work_id: run.details.work_id,
            webhook_id: None,
            warnings: Vec::new(),
            in_doubt: run.in_doubt(),
            undo_owed: run.owes_undo(),
            unsettled: Vec::new(),
            settled_as_made: run.details.work_state == Some(crate::WorkState::Made),
            durable: run.details.journal.is_some(),
            called_by: run
                .details
                .called_by
                .as_ref()
                .map(|caller| super::functions::CalledBy { run: caller.run, step: caller.step.clone() }),
            retried_as: run.details.retried_as,
            workflow: run.step().map(Into::into),
            event: run.event().cloned(),
            priority: run.priority(),
            returns: run.returns(),
            replaced_by: run.replaced_by(),
            caused_by: flow.and_then(|flow| flow.caused_by),
            cancelled_by: flow.and_then(|flow| flow.cancelled_by).filter(|_| !run.state.is_finished()),
            followed_by,
            callback,
            worker: lease.map(|lease| lease.worker.clone()).or_else(|| run.work.as_ref()?.route.worker.clone()),
            starts: run.details.starts.clone(),
            left_out: run.details.parts.as_ref().map(|parts| parts.left_out.clone()).filter(|it| it.count > 0),
            progress: run.progress().map(|done| if is_complete { Ratio::ONE } else { Ratio(done.into()) }),
            progress_data: None,
            erased: run.is_erased(),
            queue: run.work.as_ref().map(|work| work.route.queue.clone()),
            payload: None,
            output: None,
            retry_of: run.retry_of,
            id: run.id,
            occurrence_id: run.occurrence(),
            task_id: run.task,
            task,
            version: run.version,
            origin: run.origin.into(),
            scheduled_at: run.scheduled_at,
            due_at: run.due_at,
            submitted_at: run.details.submitted_at,
            fired_at: run.fired_at,
            state: run.state,
            attempt: run.attempt,
            fencing_token: run.token,
            node: run.node().unwrap_or_default(),
            retry_at: run.retry_at,
            finished_at: run.finished_at,
            attempts: run.attempts,
        }
    }
}

/// The outcome of a run: the payload of its successors and the body of its callback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EndedRun {
    pub run: RunId,
    /// The task's name.
    pub task: String,
    pub occurrence: OccurrenceId,
    pub state: RunState,
    pub attempts: u32,
    pub scheduled_at: Timestamp,
    pub finished_at: Option<Timestamp>,
    /// The last attempt's [`AttemptRecord::status`]. `error` is its [`AttemptRecord::error`], or says why there was no
    /// attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The output that the worker reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Json>,
    /// For a successor: the payload of the run that began the chain. A callback does not get it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub payload: Option<Json>,
}

impl EndedRun {
    pub fn new(run: &crate::Run, task: String, output: Option<Json>) -> Self {
        let last = run.attempts.last();
        Self {
            run: run.id,
            task,
            occurrence: run.occurrence(),
            state: run.state,
            attempts: run.attempt,
            scheduled_at: run.scheduled_at,
            finished_at: run.finished_at,
            status: last.and_then(|last| last.status),
            error: last
                .map(|last| last.error.clone())
                .filter(|error| !error.is_empty())
                .or_else(|| run.no_attempt_reason().map(str::to_owned)),
            output,
            payload: None,
        }
    }

    /// Serializes the outcome exactly as every member does. The result is the same at every supported level.
    pub fn to_json(&self, _level: Level) -> Json {
        Json::of(self).unwrap_or_else(|_| Json::from_value(&serde_json::to_value(self).unwrap_or_default()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum OriginView {
    Schedule,
    Manual,
    Event,
}

impl From<crate::Origin> for OriginView {
    fn from(origin: crate::Origin) -> Self {
        match origin {
            crate::Origin::Schedule => Self::Schedule,
            crate::Origin::Manual(_) => Self::Manual,
            crate::Origin::Event(_) => Self::Event,
        }
    }
}

/// The response to a trigger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Triggered {
    pub run: RunId,
    pub occurrence_id: OccurrenceId,
    /// No run was started and the payload was discarded: `run` is an existing run with the same `dedup` key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deduplicated: bool,
    /// Nothing was started, because the idempotency key was used before. The other fields describe that first request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub repeated: bool,
    /// For a workflow run that is retried `from` steps: how many steps keep their results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<u32>,
    /// For a delayed job: when it is due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_at: Option<Timestamp>,
    /// With `wait`, `deduplicated` or `repeated`: the run's state. Absent if the node cannot read the run now, or
    /// retention has removed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<RunState>,
    /// With `wait` and the `read` permission: the output of a run that has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<Json>,
    /// With `wait` and the `read` permission: why the run did not succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// For a retry: the results that it keeps from another input, or drops.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<super::tasks::Warning>,
}

impl Triggered {
    pub fn new(run: RunId, occurrence_id: OccurrenceId) -> Self {
        Self {
            run,
            occurrence_id,
            deduplicated: false,
            repeated: false,
            kept: None,
            due_at: None,
            state: None,
            output: None,
            error: None,
            warnings: Vec::new(),
        }
    }
}

/// A page of a task's ledger, oldest first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LedgerView {
    pub task_id: TaskId,
    /// The watermark: every occurrence at or before this instant is counted. Absent when there can be none.
    pub decided_until: Option<Timestamp>,
    /// Counts of all occurrences so far, over all pages, including compacted ones.
    pub tally: Tally,
    /// The part of `tally` whose ledger entries retention has compacted away.
    pub folded: Tally,
    pub items: Vec<LedgerLineView>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_page_token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LedgerLineView {
    pub kind: Kind,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Reason>,
    pub origin: OriginView,
    /// A backfill started the entry's run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub backfill: bool,
    /// The entry's first occurrence.
    pub scheduled_at: Timestamp,
    /// The entry's last occurrence; equal to `scheduled_at` if `count` is 1.
    pub last: Timestamp,
    pub count: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub occurrence_id: Option<OccurrenceId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_state: Option<RunState>,
    /// The `type`, `source` and `id` of the event that caused the occurrence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<crate::CloudEvent>,
    /// More about why an event did not fire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}
