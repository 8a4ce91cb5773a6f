//! What is written to the log, and what `apply` answers.
//!
//! A command is made in two steps. The node that takes the request fills in what the client asked for. The leader then
//! *prepares* it at the entry's time: it adds everything that needs a clock, a schedule or a random draw (the fields
//! called `prepared`), because `apply` may use none of these. Each prepared field is guarded: `apply` compares what it
//! was computed from with the state it finds and answers [`Code::Conflict`] when they differ, upon which the leader
//! prepares again.
//!
//! [`Code::Conflict`]: crate::Code::Conflict

mod items;
mod reply;
mod task;
mod work;

use bincode::{Decode, Encode};

use crate::codec::Versioned;
use crate::{
    AboutWorker, AccessToken, AuditRow, Authenticated, Level, Millis, NetworkRules, NodeId, QueueSettings, Quota,
    Right, Role, RunId, Secret, ShardId, TaskId, Timestamp, WorkerName, WorkerOrder,
};

pub use items::*;
pub use reply::*;
pub use task::*;
pub use work::*;

/// A log entry: commands that share one place in the log, one time and one fsync.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Entry {
    /// The leader's clock, never before the time of the entry before it.
    pub time: Timestamp,
    pub commands: Vec<Command>,
}

impl Versioned for Entry {
    const NAME: &'static str = "log entry";
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, strum::IntoStaticStr, strum::VariantNames)]
pub enum Command {
    /// Create or update a task.
    PutTask(Box<PutTask>),
    PauseTask(PauseTask),
    ResumeTask(ResumeTask),
    DeleteTask(DeleteTask),
    TriggerTask(TriggerTask),
    CancelRun {
        namespace: String,
        run: RunId,
    },
    /// Occurrences decided: fired, or entered in the ledger as not fired.
    Fire {
        lines: Vec<FireItem>,
    },
    /// Attempts that ended.
    Outcomes {
        lines: Vec<OutcomeItem>,
    },
    /// Attempts to be made: retries that are due, and repeats of attempts whose owner was lost.
    Attempts {
        lines: Vec<AttemptItem>,
    },
    /// A node is there and ready to deliver; `shards` are moved as listed. Here and below, what would be left with a node
    /// that is not up moves on to one that is.
    NodeUp {
        node: NodeId,
        incarnation: u64,
        shards: Vec<(ShardId, NodeId)>,
    },
    /// A node's lease has ended: its attempts are void; `shards` are moved as listed.
    NodeLost {
        node: NodeId,
        shards: Vec<(ShardId, NodeId)>,
    },
    /// Every timer before `before` has been decided; its rows in the time index go.
    TrimTimers {
        before: Timestamp,
    },
    /// Folds the task's ledger lines scheduled before `before` into its counters and drops their runs,
    /// at most `max_lines` of them, and none that belongs to a live run.
    TrimLedger {
        task: TaskId,
        before: Timestamp,
        max_lines: u32,
    },
    /// Removes what is left of a finished or deleted task that has no live run, at most `max_lines` ledger lines at a
    /// time, the task itself last.
    ExpireTask {
        task: TaskId,
        max_lines: u32,
    },
    /// A member is about to be removed for good: its id is remembered, so that it is never used again.
    NodeRemoved {
        node: NodeId,
    },
    /// Forgets idempotency keys that expired before `before`, at most `max_keys` of them.
    ExpireKeys {
        before: Timestamp,
        max_keys: u32,
    },
    /// Shards are moved as listed, and nobody is fenced: a node that drains gives its own up. What it has been given
    /// to deliver stays its own.
    MoveShards {
        shards: Vec<(ShardId, NodeId)>,
    },
    /// Every member knows this level, the next one: from here on it counts.
    RaiseLevel {
        to: Level,
    },
    /// Creates a namespace, if it is not there.
    CreateNamespace {
        namespace: String,
    },
    /// Removes an empty namespace, with at most `max_keys` of its idempotency keys at a time. With `force`, one that is not
    /// empty is closed: it takes no new tasks, and goes when the node that closed it has removed the others.
    DeleteNamespace {
        namespace: String,
        force: bool,
        max_keys: u32,
    },
    /// The task's occurrence that is due cannot be decided by this build: its timer rings again at `wake_at`. Nothing, if
    /// the task has another version by now.
    PostponeTimer {
        task: TaskId,
        version: u32,
        wake_at: Timestamp,
    },
    /// Goes on with a namespace that is being deleted, as [`Command::DeleteNamespace`] does. Nothing, if there is none, or
    /// one that was created since.
    FinishNamespace {
        namespace: String,
        max_keys: u32,
    },
    /// Creates a queue, or gives it these settings.
    PutQueue {
        namespace: String,
        queue: String,
        settings: QueueSettings,
    },
    /// Removes a queue in which nothing waits, and of which no worker has a run.
    DeleteQueue {
        namespace: String,
        queue: String,
    },
    Claim(Box<Claim>),
    Beat(Box<Beat>),
    Complete(Box<Complete>),
    RetryRun(Box<RetryRun>),
    /// These runs are no dead letters any more. They stay as long as their tasks keep them.
    ForgetDead {
        namespace: String,
        runs: Vec<RunId>,
    },
    /// These workers were heard, without anything else to be written.
    HearWorkers {
        workers: Vec<(WorkerName, AboutWorker)>,
    },
    /// Forgets those of these workers that have not been heard for a day.
    ForgetWorkers {
        workers: Vec<WorkerName>,
    },
    /// An operator pauses a worker, has it end, or lets it work again.
    OrderWorker {
        worker: WorkerName,
        order: WorkerOrder,
    },
    StartRun(Box<StartRun>),
    /// Cancels a run. A worker that has it, or a part of it, may end that by itself within this time.
    StopRun {
        namespace: String,
        run: RunId,
        within: Millis,
    },
    /// Changes who goes before a run that has not ended, and whom it goes before.
    PrioritizeRun {
        namespace: String,
        run: RunId,
        priority: i8,
    },
    /// What somebody wants who has said who he is.
    By(Box<Authenticated>),
    /// Refused if there is one of this name.
    CreateToken {
        name: String,
        token: Box<AccessToken>,
    },
    RevokeToken {
        name: String,
    },
    /// These were used since they were named here last.
    UseTokens {
        names: Vec<String>,
    },
    PutSecret {
        namespace: String,
        name: String,
        secret: Box<Secret>,
        /// The value as it is sealed now. Nothing is done, if it is another one.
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
    /// Refused while a token has it.
    DeleteRole {
        name: String,
    },
    /// Writes down what was done beside the log, or refused before it.
    Audit {
        rows: Vec<AuditRow>,
    },
    /// Removes rows of the audit, at most so many: those from before this instant and, where there are more than `kept`, the oldest of
    /// the caller who has the most.
    TrimAudit {
        before: Timestamp,
        kept: u64,
        max_rows: u32,
    },
    SetNetworks {
        namespace: String,
        networks: NetworkRules,
    },
    /// Puts secrets that stand in a version of a task, sealed by another key, in the places of those that are there.
    SealTask {
        task: TaskId,
        version: u32,
        /// What is there, and what comes in its place.
        sealed: Vec<(String, String)>,
    },
    /// Begins the next attempt of a run that waits for it after a failed one.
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
}

impl Command {
    /// What there are, each under the name that it converts into.
    pub fn names() -> &'static [&'static str] {
        <Self as strum::VariantNames>::VARIANTS
    }

    /// The feature level from which it may be written to the log.
    pub fn since(&self) -> Level {
        // Not by recursion: of `since().max(..)` rustc 1.95 makes a function that always answers the maximum, when it optimizes.
        let level = self.inner().inner_since();
        if matches!(self, Self::By(_)) { level.max(Level::ACCESS) } else { level }
    }

    fn inner_since(&self) -> Level {
        match self {
            Self::CreateNamespace { .. } | Self::DeleteNamespace { .. } | Self::FinishNamespace { .. } => {
                Level::NAMESPACES
            }
            Self::ResumeSkipping(_) | Self::ReplaceFileToken { .. } => Level::V16,
            Self::PutRole { role, .. } if role.tokens_expire_with_maker => Level::V16,
            Self::PutSecret { secret, .. } if !secret.hosts.is_empty() => Level::V16,
            Self::CreateToken { token, .. } if !token.makers.is_empty() => Level::V16,
            Self::PutTask(put) if put.mode == PutMode::Update => Level::ROOM,
            Self::PutTask(put) => put.spec.since(),
            Self::SetQuota { quota, .. } => quota.since(),
            Self::SetNetworks { .. } | Self::SealTask { .. } => Level::TENANCY,
            Self::PutQueue { settings, .. } if settings.weak_after.is_some() => Level::PATIENCE,
            Self::PutQueue { settings, .. } if settings.retention.is_some() => Level::LETTERS,
            Self::PutQueue { settings, .. } if settings.lost_after.is_some() => Level::COMMANDS,
            Self::StartRun(start) if matches!(start.what, RunSource::Letter(_)) => Level::ACCOUNTS,
            Self::StartRun(_) | Self::StopRun { .. } | Self::PrioritizeRun { .. } => Level::FLOW,
            Self::RetryNow { .. } => Level::RETRY_NOW,
            Self::Outcomes { lines } if lines.iter().any(|item| item.result == Outcome::Missed) => Level::ACCOUNTS,
            Self::Complete(complete) if complete.lines.iter().any(|item| item.result == Completion::Declined) => {
                Level::ACCOUNTS
            }
            Self::Complete(complete) if complete.lines.iter().any(|item| item.result.is_unrunnable()) => Level::ROOM,
            Self::PutRole { role, .. } if role.rights.contains(&Right::Reach) => Level::ROOM,
            Self::By(_)
            | Self::CreateToken { .. }
            | Self::RevokeToken { .. }
            | Self::UseTokens { .. }
            | Self::PutSecret { .. }
            | Self::DeleteSecret { .. }
            | Self::PutRole { .. }
            | Self::DeleteRole { .. }
            | Self::Audit { .. }
            | Self::TrimAudit { .. } => Level::ACCESS,
            Self::PutQueue { .. }
            | Self::DeleteQueue { .. }
            | Self::Claim(_)
            | Self::Beat(_)
            | Self::Complete(_)
            | Self::RetryRun(_)
            | Self::ForgetDead { .. }
            | Self::HearWorkers { .. }
            | Self::ForgetWorkers { .. }
            | Self::OrderWorker { .. } => Level::WORK,
            _ => Level::FIRST,
        }
    }

    /// How much an entry is filled by it, in ids that applying it may give out and runs that it may end, at most: each line
    /// one, and one more for a run that it promotes. A delete gives out none, but may look for runs to cancel in a whole ledger.
    pub fn weight(&self) -> usize {
        match self {
            Self::Fire { lines } => 2 * lines.len(),
            Self::Outcomes { lines } => 2 * lines.len(),
            Self::Attempts { lines } => lines.iter().map(|item| item.action.weight()).sum(),
            Self::DeleteTask(delete) if delete.cancel_runs => crate::limits::LEDGER_LINES as usize,
            Self::ExpireTask { max_lines, .. } | Self::TrimLedger { max_lines, .. } => 2 + *max_lines as usize,
            Self::ExpireKeys { max_keys, .. }
            | Self::DeleteNamespace { max_keys, .. }
            | Self::FinishNamespace { max_keys, .. } => 2 + *max_keys as usize,
            // A token for each, and a timer.
            Self::Claim(claim) => 2 + 2 * claim.max as usize,
            Self::Beat(beat) => 2 + beat.lines.len(),
            Self::Complete(complete) => 2 + 2 * complete.lines.len(),
            Self::ForgetDead { runs, .. } => 2 + runs.len(),
            Self::HearWorkers { workers } => 2 + workers.len(),
            Self::ForgetWorkers { workers } => 2 + workers.len(),
            // A row of the audit.
            Self::By(authenticated) => 1 + authenticated.command.weight(),
            Self::UseTokens { names } => 2 + names.len(),
            Self::Audit { rows } => 2 + rows.len(),
            Self::TrimAudit { max_rows, .. } => 2 + *max_rows as usize,
            _ => 2,
        }
    }
}
