//! The commands that are written to the Raft log, and the replies of `apply`.
//!
//! A command is built in two steps. The node that receives the request fills in what the client asked for. The leader
//! then *prepares* the command at the entry's time: it adds everything that needs a clock, a schedule or a random
//! number (the fields called `prepared`), because `apply` may use none of these. Each prepared field is conditional:
//! `apply` compares the state that it was computed from with the current state and replies [`Code::Conflict`] if they
//! differ. The leader then prepares the command again.
//!
//! [`Code::Conflict`]: crate::Code::Conflict

mod backfill;
mod event;
mod items;
mod reply;
mod steps;
mod task;
mod work;
mod workflow;

use bincode::{Decode, Encode};

use super::codec::Versioned;
use crate::{
    AboutWorker, AccessToken, AuditRow, Authenticated, Level, Millis, NetworkRules, NodeId, QueueSettings, Quota, Role,
    RunId, Secret, ShardId, TaskId, Timestamp, WorkerName, WorkerOrder,
};

pub use backfill::*;
pub use event::*;
pub use items::*;
pub use reply::*;
pub use steps::*;
pub use task::*;
pub use work::*;
pub use workflow::*;

/// A log entry: commands that share one log index, one timestamp and one fsync.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Entry {
    /// The leader's clock, never earlier than the previous entry's time.
    pub time: Timestamp,
    pub commands: Vec<Command>,
}

impl Versioned for Entry {
    const NAME: &'static str = "log entry";
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, strum::IntoStaticStr, strum::VariantNames)]
pub enum Command {
    /// Creates or updates a task.
    PutTask(Box<PutTask>),
    PauseTask(PauseTask),
    ResumeTask(ResumeTask),
    DeleteTask(DeleteTask),
    TriggerTask(TriggerTask),
    CancelRun {
        namespace: String,
        run: RunId,
    },
    /// Decides occurrences: each one fires, or is recorded in the ledger as not fired.
    Fire {
        lines: Vec<FireItem>,
    },
    /// Records the outcomes of attempts.
    Outcomes {
        lines: Vec<OutcomeItem>,
    },
    /// Advances runs without a client's request: starts due retries, repeats attempts whose owner was lost, and so on.
    /// See [`AttemptAction`].
    Attempts {
        lines: Vec<AttemptItem>,
    },
    /// Marks a node as ready to deliver, and moves `shards` as listed. In every command that moves shards, a shard that
    /// would end up on a node that is not up goes to one that is.
    NodeUp {
        node: NodeId,
        incarnation: u64,
        shards: Vec<(ShardId, NodeId)>,
    },
    /// Marks a node as lost because its lease has ended: fences its attempts, and moves `shards` as listed.
    NodeLost {
        node: NodeId,
        shards: Vec<(ShardId, NodeId)>,
    },
    /// Deletes the time index rows before `before`. All of those timers have been processed.
    TrimTimers {
        before: Timestamp,
    },
    /// Compacts the task's ledger entries scheduled before `before` into its counters and deletes their runs. Handles
    /// at most `max_lines` entries, and none that belongs to a live run.
    TrimLedger {
        task: TaskId,
        before: Timestamp,
        max_lines: u32,
    },
    /// Deletes the remains of a finished or deleted task that has no live run: at most `max_lines` ledger entries at a
    /// time, and the task itself last.
    ExpireTask {
        task: TaskId,
        max_lines: u32,
    },
    /// Records that a member is about to be removed permanently, so that its id is never reused.
    NodeRemoved {
        node: NodeId,
    },
    /// Deletes at most `max_keys` idempotency keys that expired before `before`.
    ExpireKeys {
        before: Timestamp,
        max_keys: u32,
    },
    /// Moves shards as listed without fencing any node, as when a draining node gives up its shards. A node keeps the
    /// attempts that were already assigned to it.
    MoveShards {
        shards: Vec<(ShardId, NodeId)>,
    },
    /// Raises the feature level by one. Every member supports the new level.
    RaiseLevel {
        to: Level,
    },
    /// Creates a namespace if it does not exist.
    CreateNamespace {
        namespace: String,
    },
    /// Deletes an empty namespace, removing at most `max_keys` of its idempotency keys at a time.
    ///
    /// With `force`, a namespace that is not empty is closed instead: it accepts no new tasks, and is deleted once the
    /// node that closed it has removed the existing ones.
    DeleteNamespace {
        namespace: String,
        force: bool,
        max_keys: u32,
    },
    /// Postpones a task's timer to `wake_at`, because this build cannot decide the due occurrence. A no-op if the
    /// task's version has changed.
    PostponeTimer {
        task: TaskId,
        version: u32,
        wake_at: Timestamp,
    },
    /// Continues deleting a closed namespace, as [`Command::DeleteNamespace`] does. A no-op if the namespace is gone or
    /// has been recreated.
    FinishNamespace {
        namespace: String,
        max_keys: u32,
    },
    /// Creates a queue or replaces its settings.
    PutQueue {
        namespace: String,
        queue: String,
        settings: QueueSettings,
    },
    /// Deletes a queue that has no waiting or leased runs.
    DeleteQueue {
        namespace: String,
        queue: String,
    },
    Claim(Box<Claim>),
    /// A worker's heartbeat.
    Beat(Box<Beat>),
    Complete(Box<Complete>),
    RetryRun(Box<RetryRun>),
    /// Purges dead letters. The runs themselves stay for their tasks' retention.
    ForgetDead {
        namespace: String,
        runs: Vec<RunId>,
    },
    /// Records these workers as seen, when there is nothing else to write for them.
    HearWorkers {
        workers: Vec<(WorkerName, AboutWorker)>,
    },
    /// Deletes those of the listed workers that have not been seen for a day.
    ForgetWorkers {
        workers: Vec<WorkerName>,
    },
    /// Sets a worker's mode: pause, drain or work.
    OrderWorker {
        worker: WorkerName,
        /// Set by the leader. See [`crate::WorkerState::spares_backups`].
        spares_backups: crate::codec::Marked<bool>,
        order: WorkerOrder,
    },
    StartRun(Box<StartRun>),
    /// Cancels a run with a grace period. A worker that holds the run, or a part of it, has `within` to end it.
    StopRun {
        namespace: String,
        run: RunId,
        within: Millis,
    },
    /// Sets the priority of an unfinished run.
    PrioritizeRun {
        namespace: String,
        run: RunId,
        priority: i8,
    },
    /// A command from an authenticated caller.
    By(Box<Authenticated>),
    /// Creates a token. Rejected if the name is taken.
    CreateToken {
        name: String,
        token: Box<AccessToken>,
    },
    RevokeToken {
        name: String,
    },
    /// Updates the last-use time of these tokens.
    UseTokens {
        names: Vec<String>,
    },
    PutSecret {
        namespace: String,
        name: String,
        secret: Box<Secret>,
        /// The expected sealed value. If the stored value differs, the command does nothing.
        instead_of: Option<String>,
    },
    DeleteSecret {
        namespace: String,
        name: String,
    },
    SetQuota {
        namespace: String,
        quota: Quota,
    },
    PutRole {
        name: String,
        role: Role,
    },
    /// Deletes a role. Rejected while a token is granted the role.
    DeleteRole {
        name: String,
    },
    /// Records audit rows for actions that did not go through the log, or were denied before reaching it.
    Audit {
        rows: Vec<AuditRow>,
    },
    /// Deletes at most `max_rows` audit rows: those older than `before` and, while there are more than `kept`, the
    /// oldest rows of the caller who has the most.
    TrimAudit {
        before: Timestamp,
        kept: u64,
        max_rows: u32,
    },
    SetNetworks {
        namespace: String,
        networks: NetworkRules,
    },
    /// Replaces the sealed secrets in a task version with the same secrets sealed by another key.
    SealTask {
        task: TaskId,
        version: u32,
        /// Pairs of the stored value and its replacement.
        sealed: Vec<(String, String)>,
    },
    /// Starts the next attempt of a retrying run without waiting for its backoff.
    RetryNow {
        namespace: String,
        run: RunId,
    },
    /// Resumes a task. A one-shot that came due during the pause is recorded as paused instead of firing.
    ResumeSkipping(ResumeTask),
    /// Retires the secret that a token has in the nodes' files, and gives the token another secret.
    ReplaceFileToken {
        name: String,
        retired: Box<crate::SecretHash>,
        current: Box<crate::SecretHash>,
    },
    /// A client's command on a workflow run.
    Workflow(Box<WorkflowCommand>),
    /// Records the results of workflows' expressions.
    Evaluations {
        items: Vec<(RunId, crate::Evaluation)>,
    },
    /// Creates or replaces a calendar. The reply counts its versions, and is 0 if nothing changed.
    PutCalendar {
        namespace: String,
        name: String,
        calendar: Box<crate::CalendarSpec>,
    },
    /// Deletes a calendar that no task uses.
    DeleteCalendar {
        namespace: String,
        name: String,
    },
    /// Gives some tasks of a changed calendar their new next occurrence. `after` is the last task that was checked, or
    /// `None` if no task is left. A no-op unless the namespace's calendars are still at `revision`.
    RearmTasks {
        namespace: String,
        calendar: String,
        revision: crate::LogPosition,
        items: Vec<FireItem>,
        after: Option<TaskId>,
    },
    /// Starts a backfill. The reply is its id.
    StartBackfill(Box<StartBackfill>),
    CancelBackfill {
        task: TaskName,
        id: u32,
    },
    /// Starts those runs of a task's backfill that its rate allows.
    AdvanceBackfill {
        task: TaskId,
    },
    /// Adds at most `max_runs` runs to an index that is newer than they are.
    IndexRuns {
        max_runs: u32,
    },
    /// Records which set of definition files a queue belongs to.
    AddQueueToSet {
        namespace: String,
        queue: String,
        set: String,
    },
    /// A client's command on a namespace's events, hooks, sources, alert rules or plug-ins.
    EventAction {
        namespace: String,
        action: Box<EventAction>,
    },
    /// A node's work on a namespace's events.
    EventStep {
        namespace: String,
        step: Box<EventStep>,
    },
    /// Creates, replaces or, with `None`, deletes a broker.
    SetBroker {
        name: String,
        broker: Option<Box<crate::BrokerSpec>>,
    },
    /// Starts the firing of a restored cluster that is held.
    ResumeCluster,
    ClusterStep(Box<crate::ClusterStep>),
    /// Compacts these ledger entries into the task's counters and deletes their runs. Skips those that are still needed,
    /// and a range that has grown to `before`.
    CompactLedger {
        task: TaskId,
        entries: Vec<(Timestamp, crate::Origin)>,
        before: Timestamp,
    },
    /// Starts the delayed jobs of those timers that still exist and are due.
    StartDelayed {
        timers: Vec<crate::DelayTimer>,
    },
    /// Changes when a delayed job is due.
    RescheduleRun {
        namespace: String,
        run: RunId,
        due: crate::Due,
    },
    /// Moves a live run to the queue that its task has now. A no-op unless it has a [`crate::Run::old_queue`].
    MoveRun {
        namespace: String,
        run: RunId,
    },
    ReportMachine {
        worker: WorkerName,
        report: Box<crate::api::MachineReport>,
    },
    /// Deletes a worker that is lost or has signed off.
    ForgetWorker {
        worker: WorkerName,
    },
    StoreSteps(Box<StoreSteps>),
    /// Cancels the next runs of a task that is being deleted, and frees its name after the last.
    ContinueDeletion {
        task: TaskId,
    },
    /// Cancels some runs, and erases the data of others in their order, as far as one step allows. Skips those whose data
    /// is still needed. The reply is the number of runs in `erase` that it has passed.
    EraseRuns {
        namespace: String,
        cancel: Vec<RunId>,
        erase: Vec<RunId>,
    },
    /// Makes a group of the next `commands` commands, which are the rest of its proposal. If one of them would be
    /// rejected, this command and all of them get that rejection.
    Group {
        commands: usize,
    },
}

impl Command {
    /// Returns the names of all variants, as the conversion into `&str` gives them.
    pub fn names() -> &'static [&'static str] {
        <Self as strum::VariantNames>::VARIANTS
    }

    /// Returns the lowest feature level at which this build may write the command to the log. A new command or field
    /// gets an arm with [`since!`](crate::since).
    pub fn since(&self) -> Level {
        match self.inner() {
            Self::DeleteTask(delete) if delete.only_closes => crate::since!(ClosingComesFirst),
            Self::PutTask(put) if put.spec.has_secret_in_url() => crate::since!(SecretsInUrls),
            Self::Claim(claim) if claim.ahead > 0 => crate::since!(ClaimsAhead),
            Self::PutTask(put) if put.spec.breaker.is_some() => crate::since!(Breakers),
            Self::PutTask(put) if !put.spec.run_labels.is_empty() => crate::since!(TaskRunLabels),
            Self::PutTask(put)
                if put.spec.payload.as_ref().is_some_and(|json| json.len() > Level::OLDEST_SERVED.payload_bytes()) =>
            {
                crate::since!(LargerValues)
            }
            Self::EraseRuns { .. } => crate::since!(Erasure),
            Self::Group { .. } => crate::since!(CommandGroups),
            Self::PutTask(_)
            | Self::PauseTask(_)
            | Self::ResumeTask(_)
            | Self::DeleteTask(_)
            | Self::TriggerTask(_)
            | Self::CancelRun { .. }
            | Self::Fire { .. }
            | Self::Outcomes { .. }
            | Self::Attempts { .. }
            | Self::NodeUp { .. }
            | Self::NodeLost { .. }
            | Self::TrimTimers { .. }
            | Self::TrimLedger { .. }
            | Self::ExpireTask { .. }
            | Self::NodeRemoved { .. }
            | Self::ExpireKeys { .. }
            | Self::MoveShards { .. }
            | Self::RaiseLevel { .. }
            | Self::CreateNamespace { .. }
            | Self::DeleteNamespace { .. }
            | Self::PostponeTimer { .. }
            | Self::FinishNamespace { .. }
            | Self::PutQueue { .. }
            | Self::DeleteQueue { .. }
            | Self::Claim(_)
            | Self::Beat(_)
            | Self::Complete(_)
            | Self::RetryRun(_)
            | Self::ForgetDead { .. }
            | Self::HearWorkers { .. }
            | Self::ForgetWorkers { .. }
            | Self::OrderWorker { .. }
            | Self::StartRun(_)
            | Self::StopRun { .. }
            | Self::PrioritizeRun { .. }
            | Self::By(_)
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. }
            | Self::UseTokens { .. }
            | Self::PutSecret { .. }
            | Self::DeleteSecret { .. }
            | Self::SetQuota { .. }
            | Self::PutRole { .. }
            | Self::DeleteRole { .. }
            | Self::Audit { .. }
            | Self::TrimAudit { .. }
            | Self::SetNetworks { .. }
            | Self::SealTask { .. }
            | Self::RetryNow { .. }
            | Self::ResumeSkipping(_)
            | Self::ReplaceFileToken { .. }
            | Self::Workflow(_)
            | Self::Evaluations { .. }
            | Self::PutCalendar { .. }
            | Self::DeleteCalendar { .. }
            | Self::RearmTasks { .. }
            | Self::StartBackfill(_)
            | Self::CancelBackfill { .. }
            | Self::AdvanceBackfill { .. }
            | Self::IndexRuns { .. }
            | Self::AddQueueToSet { .. }
            | Self::EventAction { .. }
            | Self::EventStep { .. }
            | Self::SetBroker { .. }
            | Self::ResumeCluster
            | Self::ClusterStep(_)
            | Self::CompactLedger { .. }
            | Self::StartDelayed { .. }
            | Self::RescheduleRun { .. }
            | Self::MoveRun { .. }
            | Self::ReportMachine { .. }
            | Self::ForgetWorker { .. }
            | Self::StoreSteps(_)
            | Self::ContinueDeletion { .. } => Level::OLDEST_SERVED,
        }
    }

    /// Returns how much of an entry's capacity the command uses: an upper bound on the ids that it allocates and the
    /// runs that it ends.
    ///
    /// Each item counts once, and once more for a run that it promotes. A delete allocates no ids, but may scan a whole
    /// ledger for runs to cancel.
    pub fn weight(&self) -> usize {
        match self {
            Self::Fire { lines } => 2 * lines.len(),
            Self::Outcomes { lines } => 2 * lines.len(),
            Self::Attempts { lines } => lines.iter().map(|item| item.action.weight()).sum(),
            Self::DeleteTask(delete) if delete.cancel_runs && !delete.only_closes => {
                crate::base::limits::LEDGER_LINES as usize
            }
            Self::ExpireTask { max_lines, .. } | Self::TrimLedger { max_lines, .. } => 2 + *max_lines as usize,
            Self::ExpireKeys { max_keys, .. }
            | Self::DeleteNamespace { max_keys, .. }
            | Self::FinishNamespace { max_keys, .. } => 2 + *max_keys as usize,
            // A token and a timer for each run.
            Self::Claim(claim) => 2 + 2 * (claim.max + claim.ahead) as usize,
            Self::StoreSteps(store) => 2 + 4 * store.steps.len(),
            Self::Beat(beat) => 2 + beat.lines.len(),
            Self::Complete(complete) => 2 + 2 * complete.lines.len(),
            Self::CompactLedger { entries, .. } => 2 + entries.len(),
            Self::StartDelayed { timers } => 2 * (timers.len() + crate::DELAYED_STEP),
            Self::ForgetDead { runs, .. } => 2 + runs.len(),
            Self::Evaluations { items } => items.iter().map(|(_, evaluation)| evaluation.size().0).sum(),
            // Each step, and an audit row for each secret.
            Self::PutTask(put) if let crate::Target::Workflow(workflow) = &put.spec.target => {
                2 + workflow.all_steps().count() + put.spec.named_secrets().len()
            }
            Self::HearWorkers { workers } => 2 + workers.len(),
            Self::ForgetWorkers { workers } => 2 + workers.len(),
            // One more for the audit row.
            Self::By(authenticated) => 1 + authenticated.command.weight(),
            Self::UseTokens { names } => 2 + names.len(),
            Self::Audit { rows } => 2 + rows.len(),
            Self::TrimAudit { max_rows, .. } => 2 + *max_rows as usize,
            Self::RearmTasks { items, .. } => 2 + items.len(),
            Self::EraseRuns { cancel, .. } => 2 * cancel.len() + crate::ERASURE_STEP,
            Self::ContinueDeletion { .. } => 4 * crate::DELETION_STEP,
            Self::AdvanceBackfill { .. } => 4 * crate::BACKFILL_STEP,
            Self::ClusterStep(step) if matches!(**step, crate::ClusterStep::SetNode { .. }) => 2,
            Self::ResumeCluster | Self::ClusterStep(_) => 4 * crate::RESUME_STEP,
            Self::IndexRuns { max_runs } => 2 + *max_runs as usize,
            Self::EventAction { action, .. } => action.weight(),
            Self::EventStep { step, .. } => step.weight(),
            Self::PutTask(_)
            | Self::PauseTask(_)
            | Self::ResumeTask(_)
            | Self::DeleteTask(_)
            | Self::TriggerTask(_)
            | Self::CancelRun { .. }
            | Self::NodeUp { .. }
            | Self::NodeLost { .. }
            | Self::TrimTimers { .. }
            | Self::NodeRemoved { .. }
            | Self::MoveShards { .. }
            | Self::RaiseLevel { .. }
            | Self::CreateNamespace { .. }
            | Self::PostponeTimer { .. }
            | Self::PutQueue { .. }
            | Self::DeleteQueue { .. }
            | Self::RetryRun(_)
            | Self::OrderWorker { .. }
            | Self::StartRun(_)
            | Self::StopRun { .. }
            | Self::PrioritizeRun { .. }
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. }
            | Self::PutSecret { .. }
            | Self::DeleteSecret { .. }
            | Self::SetQuota { .. }
            | Self::PutRole { .. }
            | Self::DeleteRole { .. }
            | Self::SetNetworks { .. }
            | Self::SealTask { .. }
            | Self::RetryNow { .. }
            | Self::ResumeSkipping(_)
            | Self::PutCalendar { .. }
            | Self::DeleteCalendar { .. }
            | Self::StartBackfill(_)
            | Self::CancelBackfill { .. }
            | Self::AddQueueToSet { .. }
            | Self::SetBroker { .. }
            | Self::Workflow(_)
            | Self::MoveRun { .. }
            | Self::ReportMachine { .. }
            | Self::ForgetWorker { .. }
            | Self::RescheduleRun { .. }
            | Self::Group { .. }
            | Self::ReplaceFileToken { .. } => 2,
        }
    }
}
