//! Jobs: what a trigger may choose for its run, jobs that are not due yet, and the counts that bound them.

use bincode::{Decode, Encode};

use super::codec::{Marked, Trailing, Versioned};
use crate::{
    Labels, Millis, NodeId, OccurrenceId, Origin, QueuedRun, Run, RunId, RunReply, RunState, TaskId, TaskState,
    Timestamp, Token,
};

/// The most delayed jobs that one command starts, or cancels with their task.
pub const DELAYED_STEP: usize = 250;
/// The most runs that one step of a task's deletion cancels.
pub const DELETION_STEP: usize = 1000;
/// The most rows that one command of an erasure goes through.
pub const ERASURE_STEP: usize = 1000;

/// What a trigger chooses beside its payload. All of it needs level 17.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobOptions {
    pub due: Option<Due>,
    /// Overrides the task's priority.
    pub priority: Option<i8>,
    pub labels: Labels,
    /// How long the idempotency key is remembered, instead of [`crate::limits::IDEMPOTENCY_TTL`].
    pub key_ttl: Option<Millis>,
    /// It needs level 18.
    pub content_key: Option<ContentKey>,
}

super::codec::extended_layout! { JobOptions, [due, priority, labels, key_ttl], [content_key] }

/// The hashes of a [`crate::api::JobRequest::content_key`], and of the name of the job's task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ContentKey {
    pub key: u128,
    pub task: u128,
}

/// When a job is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Due {
    After(Millis),
    At(Timestamp),
}

impl Due {
    /// Returns the instant, which is never before `now`.
    pub fn resolve(self, now: Timestamp) -> Timestamp {
        match self {
            Self::After(delay) => now.saturating_add(delay),
            Self::At(at) => at.max(now),
        }
    }
}

/// The fields that a [`Run`] has from level 17 on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunDetails {
    /// Whether [`TaskCounts`] may count the run. It does not count a one-time task's scheduled run.
    pub is_counted: bool,
    /// Whether the stack trace of a failure is stored next to the run.
    pub has_stack: bool,
    /// The trigger's priority. A retry inherits it, like the labels.
    pub priority: Option<i8>,
    pub labels: Labels,
    /// For a job that was delayed: when it was accepted.
    pub submitted_at: Option<Timestamp>,
    /// For a job that was delayed, or has waited behind others of its fair key: see [`Run::turn`].
    pub turn: Option<RunId>,
    /// Why the run ended without being started.
    pub error: Option<String>,
    /// The run that retries this one.
    pub retried_as: Option<RunId>,
    /// The authenticated callers that started the run, or what led to it. See [`crate::Signal::not_by_starter`].
    pub starters: Vec<String>,
    /// For the run of a step that has a `dedup` key: whether the step's undo has begun.
    pub is_undone: bool,
    /// The steps of other workflow runs that were deduplicated, and have taken this run's result.
    pub sharers: Vec<(RunId, crate::StepKey)>,
    /// The id that was derived from the run's [`crate::WorkCause`].
    pub occurrence: Option<OccurrenceId>,
    /// How many times the run itself has been retried.
    pub retries: u32,
    /// How much later its `deadline` and `start_by` end, because of restores.
    pub extension: Millis,
    /// For a run that a backfill has delayed: how many more runs may wait in turn instead of meeting `overlap`.
    pub may_delay: u8,
    /// For a run that publishes: whether its message's id ends with the cluster's tag.
    pub has_tagged_id: bool,
    /// Whether the end of a failed attempt's log is stored next to the run.
    pub has_output_tail: bool,
    /// The [`crate::AboutWorker::grace`] of the worker that claimed the run last.
    pub grace: Millis,
    /// The number of the last attempt that a worker has started and then released, and how often that has happened.
    pub restarts: Option<(u32, u32)>,
    /// See [`Run::work_id`]. This and the fields after it need level 18.
    pub work_id: Option<OccurrenceId>,
    /// What the stored attempts do not show. See [`Run::work_state`].
    pub work_state: Option<crate::WorkState>,
    /// For a caller's retry of a step's run: the workflow run and the step.
    pub for_step: Option<(RunId, crate::StepKey)>,
    /// Its workflow run has succeeded without it, and retention has removed that run.
    pub is_detached: bool,
    /// For a workflow run or a durable function: see [`Run::in_doubt`] and [`Run::owes_undo`].
    pub in_doubt: u32,
    pub owes_undo: bool,
    pub parts: Option<Box<PartRecords>>,
    pub refusals: Option<Box<crate::Refusals>>,
    /// Oldest first, at most [`crate::limits::START_HISTORY`].
    pub starts: Vec<crate::AttemptStart>,
    /// For a durable function that has stored a step, may have sent one, or has got a signal.
    pub journal: Option<crate::JournalLink>,
    pub called_by: Option<Box<crate::CallLink>>,
    /// Whether the last claim let a durable handler send steps.
    pub may_send_steps: bool,
    /// The run's doubt is from a target that has no steps, also in an earlier run. See [`Run::is_in_doubt_as_job`].
    pub has_job_doubt: bool,
    /// The run was cancelled without a grace period, and is live only until its worker has stopped it.
    pub has_no_grace: bool,
    /// How many attempts were probes of a breaker. They do not count for the retry policy.
    pub probes: u32,
    /// Whether the latest attempt is among those.
    pub is_probe: bool,
    /// The last reported progress, in thousandths.
    pub progress: Option<u16>,
    /// Whether data about the progress is stored next to the run.
    pub has_progress_data: bool,
    pub erasure: Option<Erasure>,
}

super::codec::extended_layout! {
    RunDetails,
    [
        is_counted, has_stack, priority, labels, submitted_at, turn, error, retried_as, starters, is_undone, sharers,
        occurrence, retries, extension, may_delay, has_tagged_id, has_output_tail, grace, restarts,
    ],
    [starts],
    [work_id, work_state, for_step, is_detached, in_doubt, owes_undo, parts],
    [refusals],
    [journal, called_by],
    [may_send_steps, has_job_doubt],
    [has_no_grace],
    [probes, is_probe, progress, has_progress_data, erasure],
}

/// How far the data of a run has been erased.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Erasure {
    /// Its own data is erased, and that of its steps up to this cursor.
    Steps(Vec<u8>),
    Done,
}

/// What a fan-out records about its parts for a retry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PartRecords {
    /// The first id and the count of each batch of the parts' tasks.
    pub tasks: Vec<(TaskId, u32)>,
    /// The indexes of the parts that are made, also by a replay or in an earlier run.
    pub made: crate::StepSet,
    /// The run keeps the parts that earlier runs have made.
    pub keeps_made: bool,
    pub left_out: crate::LeftOut,
}

impl RunDetails {
    /// Makes a new run send a piece of work again, if that has an id. Any doubt about it stays.
    pub fn resend(&mut self, work: &crate::WorkRecord) {
        self.work_id = work.id;
        self.work_state = work.is_in_doubt().then_some(work.state);
        self.has_job_doubt = work.is_in_doubt();
    }

    /// Returns how often this attempt was started and released.
    pub fn restarts_of(&self, attempt: u32) -> u32 {
        self.restarts.filter(|(number, _)| *number == attempt).map_or(0, |(_, count)| count)
    }
}

/// A job that is not due yet. It has the id of its run, but is in no queue, ledger or count of live runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelayedJob {
    pub id: RunId,
    pub task: TaskId,
    /// See [`Origin::Manual`].
    pub number: u32,
    pub submitted_at: Timestamp,
    pub due_at: Timestamp,
    pub priority: Option<i8>,
    pub labels: Labels,
    /// See [`Run::own_payload`].
    pub own_payload: bool,
    /// See [`crate::RunContext::trace`].
    pub trace: Option<String>,
    /// The authenticated caller, who counts as the starter of a workflow run.
    pub caller: Option<String>,
    /// The cancelled job that this one restores.
    pub retry_of: Option<RunId>,
    /// When the job's `delay` began, if that and not `at` has set its time. From level 18 on.
    pub delayed_at: Option<Timestamp>,
}

super::codec::extended_layout! {
    DelayedJob,
    [id, task, number, submitted_at, due_at, priority, labels, own_payload, trace, caller, retry_of],
    [delayed_at],
}

impl Versioned for DelayedJob {
    const NAME: &'static str = "delayed job";
}

impl DelayedJob {
    pub fn reply(&self) -> RunReply {
        let origin = Origin::Manual(self.number);
        RunReply { run: self.id, occurrence: OccurrenceId { task: self.task, scheduled_at: self.submitted_at, origin } }
    }

    pub fn timer(&self) -> DelayTimer {
        DelayTimer { at: self.due_at, task: self.task, job: Some(self.id) }
    }

    pub fn details(&self) -> RunDetails {
        let priority = self.priority;
        let labels = self.labels.clone();
        RunDetails { priority, labels, submitted_at: Some(self.submitted_at), ..RunDetails::default() }
    }

    /// Returns the job as readers see it: a pending run of the task's current version. See [`Run::is_delayed`].
    pub fn to_run(&self, task: &TaskState) -> Run {
        let mut route = task.route.clone();
        route.iter_mut().for_each(|route| route.priority = self.priority.unwrap_or(route.priority));
        Run {
            id: self.id,
            task: self.task,
            version: task.version,
            scheduled_at: self.due_at,
            origin: Origin::Manual(self.number),
            due_at: self.due_at,
            fired_at: self.submitted_at,
            state: RunState::Pending,
            attempt: 0,
            token: Token::default(),
            owner: NodeId::default(),
            epoch: 0,
            retry_at: None,
            finished_at: None,
            attempts: Vec::new(),
            work: route.map(|route| Box::new(QueuedRun::new(route))),
            retry_of: self.retry_of,
            details: Marked(self.details()),
            own_payload: self.own_payload,
            flow: Trailing(None),
        }
    }
}

/// Says when a task has a delayed job to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DelayTimer {
    pub at: Timestamp,
    pub task: TaskId,
    /// `None` stands for all due jobs that found no room in the task's buffer.
    pub job: Option<RunId>,
}

/// Counts the runs of a task that its retention does not apply to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct TaskCounts {
    pub live: u64,
    /// Failed runs with a ledger entry that nobody has retried or purged.
    pub failed: u64,
    pub delayed: u64,
}

impl Versioned for TaskCounts {
    const NAME: &'static str = "task counts";
}

/// What a namespace uses of its quotas for jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct JobCounts {
    pub delayed: u64,
    /// Idempotency keys that live longer than by default.
    pub long_keys: u64,
    /// Failed runs that nobody has retried or purged, and their approximate size.
    pub failed: u64,
    pub failed_bytes: u64,
    /// Failed runs that were dropped so far to keep within the quota.
    pub evicted: u64,
    /// Failed runs that were removed so far because of their age.
    pub expired: u64,
    /// No failed run ended before this instant, so that a scan need not pass the keys of removed ones.
    pub failed_since: Timestamp,
}

impl Versioned for JobCounts {
    const NAME: &'static str = "job counts";
}
