//! What can be asked of a node, no matter who asks: the use cases that its faces share.
//!
//! A use case proposes or reads, and answers with what the log or the state said. It does not know which face it was
//! called by, holds nothing of its own, and decides nothing that the log decides. Who acts is told to every one that
//! changes something.

mod advice;
mod auth;
mod claims;
mod cluster;
mod dead_letters;
mod events;
mod explain;
mod leases;
mod local_worker;
mod logs;
mod missing_keys;
mod namespaces;
mod partitioning;
mod probation;
mod queues;
mod runs;
mod scan_limiter;
mod secrets;
mod selectors;
mod tasks;
mod workers;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use campanile_model::{
    Authenticated, Code, Command, DEFAULT_NAMESPACE, Idempotency, Level, NodeId, Rejection, Reply, TaskName, TaskState,
};
use campanile_raft::{Lane, ProposeError, ReadError, RejectedItems, Replica};
use campanile_seam::{self as seam, Clock, Threads};
use campanile_store::{StoreResult, View};
use rand::Rng;

pub use crate::auth::Principal;
use crate::auth::{Auth, check_no_token};
use crate::delivery::DispatcherHandle;
pub use crate::error::{ServiceError, ServiceResult};
use crate::events::RunEvents;
use crate::output::Logs;
use crate::plan_cache::PlanCache;
use crate::vault::{Secrets, Vault};
use crate::waiters::Waiters;
pub(crate) use cluster::{TIME_AHEAD_TOLERANCE, is_registered, time_ahead};
pub use events::EventQuery;
use leases::Renewals;
pub use leases::rejected_completion;
pub use local_worker::LocalRun;
pub use logs::read_local_output;
use partitioning::{PARTITIONS, partition_of};
use probation::Probation;
pub use runs::run_view;
use scan_limiter::{Permit, ScanLimiter};
pub(crate) use workers::{check_count, deregistration_commands};

/// A new cluster gets to the newest level when all its nodes have been heard: the caller is not to come again.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(3);
const LEVEL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Whether a read must see every write acknowledged before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Consistency {
    #[default]
    Linearizable,
    Stale,
}

/// What the use cases work with. Clones are the same.
#[derive(Clone)]
pub struct Service(Arc<Inner>);

pub struct Inner {
    pub node: NodeId,
    /// See [`crate::NodeConfig::insecure`].
    insecure: bool,
    pub replica: Replica,
    pub auth: Auth,
    pub vault: Vault,
    /// What definitions name.
    pub secrets: Secrets,
    /// The key with which this node found all secrets sealed when it last led, and the term of that.
    rotated_to: Mutex<Option<(String, u64)>>,
    pub clock: Clock,
    pub plans: Arc<PlanCache>,
    /// Set while the disk has less free than it must: see [`adds_data`].
    pub disk_full: Arc<AtomicBool>,
    /// The highest level for which it has waited once.
    awaited_level: AtomicU16,
    scan_limiter: ScanLimiter,
    /// Where they read.
    scan_threads: Threads,
    /// Held by the one who reads all there is.
    digest_lock: tokio::sync::Mutex<()>,
    /// Workers that wait for runs.
    pub waiters: Waiters,
    pub events: RunEvents,
    /// What the commands of this node print.
    pub logs: Logs,
    deliveries: DispatcherHandle,
    renewals: Renewals,
    probation: Probation,
}

impl std::ops::Deref for Service {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

impl Service {
    pub fn new(
        (node, insecure): (NodeId, bool),
        (replica, scan_threads): (Replica, Threads),
        (auth, vault): (Auth, Vault),
        clock: Clock,
        plans: Arc<PlanCache>,
        disk_full: Arc<AtomicBool>,
        (logs, deliveries): (Logs, DispatcherHandle),
    ) -> Self {
        let (waiters, renewals) = (Waiters::default(), Renewals::default());
        let secrets = Secrets::new(vault.clone(), replica.clone());
        let events = RunEvents::new(replica.store().view().index());
        Self(Arc::new(Inner {
            node,
            insecure,
            replica,
            auth,
            vault,
            secrets,
            rotated_to: Mutex::default(),
            awaited_level: AtomicU16::new(0),
            clock,
            plans,
            disk_full,
            scan_limiter: ScanLimiter::default(),
            scan_threads,
            digest_lock: tokio::sync::Mutex::default(),
            waiters,
            events,
            logs,
            deliveries,
            renewals,
            probation: Probation::default(),
        }))
    }

    /// Commits one command and gives the log's reply to it, unless that is a refusal.
    async fn write(&self, by: &Principal, command: Command) -> ServiceResult<Reply> {
        match self.write_all(by, vec![command]).await?.pop() {
            Some(Reply::Rejected(rejection)) => Err(rejection.into()),
            Some(reply) => Ok(reply),
            None => Err(ServiceError::new(Code::Internal, "the log answered nothing")),
        }
    }

    /// Commits commands in one entry and gives the log's reply to each.
    async fn write_all(&self, by: &Principal, commands: Vec<Command>) -> ServiceResult<Vec<Reply>> {
        if self.disk_full.load(Ordering::Relaxed) && commands.iter().any(adds_data) {
            let message = format!(
                "the disk of node {} is nearly full, so nothing new is accepted; pausing, cancelling and deleting still work",
                self.node
            );
            return Err(ServiceError::new(Code::DiskFull, message));
        }
        if self.replica.is_removed() {
            // It may hear of no leader any more, and would have everybody wait for one.
            return Err(ServiceError::new(Code::NoLeader, ReadError::Removed.to_string()));
        }
        if let Some(level) = commands.iter().map(Command::since).max().filter(|level| *level > Level::FIRST) {
            self.wait_for_level(level).await;
        }
        tracing::debug!(%by, commands = commands.len(), "a client writes");
        self.propose(Lane::Api, by, commands).await
    }

    /// Commits what a worker says of its runs: in the lane of outcomes, like what nodes say of theirs, so that no flood of
    /// writes costs it its leases.
    async fn report(&self, by: &Principal, command: Command) -> ServiceResult<Reply> {
        tracing::debug!(%by, "a worker reports");
        match self.propose(Lane::Outcome, by, vec![command]).await?.pop() {
            Some(Reply::Rejected(rejection)) => Err(rejection.into()),
            Some(reply) => Ok(reply),
            None => Err(ServiceError::new(Code::Internal, "the log answered nothing")),
        }
    }

    /// Proposes commands, with the principal behind them where that is asked.
    async fn propose(&self, lane: Lane, by: &Principal, mut commands: Vec<Command>) -> ServiceResult<Vec<Reply>> {
        if commands.iter_mut().any(|command| self.vault.seals(command)) {
            self.wait_for_level_once(Level::ROOM).await;
        }
        let level = self.replica.levels().current();
        commands.iter_mut().for_each(|command| self.vault.seal_command(command, level));
        if !self.auth.is_enabled() {
            return Ok(self.replica.propose(lane, commands).await?);
        }
        let rejected = RejectedItems::extract(&mut commands, check_names)?;
        Ok(rejected.merge(self.propose_authenticated(lane, by, commands).await?))
    }

    /// The same where callers are known: each command says who is behind it.
    async fn propose_authenticated(
        &self,
        lane: Lane,
        by: &Principal,
        mut commands: Vec<Command>,
    ) -> ServiceResult<Vec<Reply>> {
        let attach_actor = |command| Command::By(Box::new(Authenticated { by: by.actor().clone(), command }));
        self.wait_for_level_once(Level::ACCESS).await;
        if self.replica.levels().current() >= Level::ACCESS {
            return Ok(self.replica.propose(lane, commands.into_iter().map(attach_actor).collect()).await?);
        }
        // Below that level no leader looks at who asks: what a task takes beside the right to write it is for this node to say.
        let rejected = RejectedItems::extract(&mut commands, |command| {
            let namespace = command.audit_action().and_then(|action| action.namespace);
            let mut extra_rights = command.extra_rights().into_iter();
            extra_rights.try_for_each(|right| by.check(right, namespace)).map_err(|ServiceError(rejection)| rejection)
        })?;
        let mut replies = match self.replica.propose(lane, commands.clone()).await {
            Err(ProposeError::Rejected(rejection)) if commands.len() == 1 => vec![Reply::Rejected(rejection)],
            replies => replies?,
        };
        // The leader may have learnt just now to ask who it is. Of what it refused for that, nothing was appended.
        let lacks_actor =
            |reply: &Reply| matches!(reply, Reply::Rejected(rejection) if rejection.code == Code::LevelTooLow);
        let to_retry: Vec<usize> = (0..replies.len()).filter(|index| lacks_actor(&replies[*index])).collect();
        if !to_retry.is_empty() {
            self.wait_for_level(Level::ACCESS).await;
            let authenticated = to_retry.iter().map(|index| attach_actor(commands[*index].clone())).collect();
            let retried = match self.replica.propose(lane, authenticated).await {
                // The others have been answered.
                Err(ProposeError::Rejected(rejection)) => vec![Reply::Rejected(rejection); to_retry.len()],
                retried => retried?,
            };
            for (index, reply) in to_retry.into_iter().zip(retried) {
                replies[index] = reply;
            }
        }
        Ok(rejected.merge(replies))
    }

    /// Whether a trace can be kept. Where it cannot, the request is no worse for that.
    pub fn supports_traces(&self) -> bool {
        self.replica.levels().current() >= Level::FLOW
    }

    /// A new cluster learns within its first second to write down who acts, and to seal whatever is secret. One of several builds may
    /// not for days: each of its nodes waits for that once.
    async fn wait_for_level_once(&self, level: Level) {
        if self.replica.levels().current() < level && self.awaited_level.load(Ordering::Relaxed) < level.0 {
            self.wait_for_level(level).await;
            self.awaited_level.fetch_max(level.0, Ordering::Relaxed);
        }
    }

    /// Waits for a feature level that may be about to be reached.
    async fn wait_for_level(&self, level: Level) {
        let deadline = self.clock.instant() + LEVEL_TIMEOUT;
        while self.replica.levels().current() < level && self.clock.instant() < deadline {
            self.clock.sleep(LEVEL_POLL_INTERVAL).await;
        }
    }

    /// After this, [`Service::view`] shows every write acknowledged before, unless staleness is asked for.
    pub async fn barrier(&self, consistency: Consistency) -> ServiceResult<()> {
        match consistency {
            Consistency::Stale => Ok(()),
            Consistency::Linearizable => Ok(self.replica.read_barrier().await?),
        }
    }

    /// Reads the state on threads that others go before, those that serve requests and consensus: a long scan holds up nobody
    /// but its caller. The namespaces take turns.
    async fn read<T: Send + 'static>(
        &self,
        namespace: &str,
        read: impl FnOnce(&View) -> ServiceResult<T> + Send + 'static,
    ) -> ServiceResult<T> {
        let Some(permit) = self.scan_limiter.acquire(namespace).await else {
            return Err(ServiceError::new(Code::Overloaded, "too many lists are being read; nothing was done"));
        };
        self.read_with_permit(permit, read)
            .await
            .map_err(|error| ServiceError::new(Code::Internal, error.to_string()))?
    }

    /// The same for the node itself, which waits until it has a turn. What cannot be read is told, and not taken for others that
    /// read just now.
    async fn read_in_background<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> StoreResult<T> + Send + 'static,
    ) -> StoreResult<T> {
        loop {
            if let Some(permit) = self.scan_limiter.acquire("").await {
                return self.read_with_permit(permit, read).await?;
            }
        }
    }

    async fn read_with_permit<T: Send + 'static>(
        &self,
        permit: Permit,
        read: impl FnOnce(&View) -> T + Send + 'static,
    ) -> io::Result<T> {
        let view = self.view();
        let work = async move {
            seam::simulate_list_latency().await;
            let result = read(&view);
            drop(permit);
            result
        };
        self.scan_threads.run(work).await
    }

    /// Refuses a namespace that is not there.
    pub async fn check_namespace(&self, name: &str) -> ServiceResult<()> {
        if check_namespace(&self.view(), name).is_ok() {
            return Ok(());
        }
        // This node may have yet to hear of it.
        self.barrier(Consistency::Linearizable).await?;
        check_namespace(&self.view(), name)
    }

    pub fn view(&self) -> View {
        self.replica.store().view()
    }

    /// Refuses what lies in a partition that this cluster does not have.
    fn check_partition(&self, task: &TaskName, idempotency: Option<&Idempotency>) -> ServiceResult<()> {
        let partition = partition_of(task, idempotency, seam::rng().next_u64(), PARTITIONS);
        if partition == self.replica.partition() { Ok(()) } else { Err(task_not_found(&task.name)) }
    }
}

/// Whether a command brings new data or new work. Only these are refused while the disk is nearly full: the others free
/// space, stop growth, remove access or change a few small rows.
fn adds_data(command: &Command) -> bool {
    match command {
        Command::PutSecret { instead_of, .. } => instead_of.is_none(),
        Command::PutTask(_)
        | Command::ResumeTask(_)
        | Command::TriggerTask(_)
        | Command::StartRun(_)
        | Command::RetryRun(_)
        | Command::ResumeSkipping(_)
        | Command::CreateToken { .. } => true,
        _ => false,
    }
}

/// Refuses a command that names something by a token.
fn check_names(command: &Command) -> Result<(), Rejection> {
    let Some(action) = command.audit_action() else { return Ok(()) };
    check_no_token(action.namespace.unwrap_or_default())?;
    check_no_token(&action.to)
}

fn task_not_found(name: &str) -> ServiceError {
    ServiceError::new(Code::TaskNotFound, format!("there is no task {name:?}"))
}

/// Refuses a namespace that is not there, as far as this view goes.
fn check_namespace(view: &View, name: &str) -> ServiceResult<()> {
    if name == DEFAULT_NAMESPACE || view.namespace(name)?.is_some() {
        return Ok(());
    }
    Err(ServiceError::new(Code::NamespaceNotFound, format!("there is no namespace {name:?}")))
}

fn find_task(view: &View, task: &TaskName) -> ServiceResult<TaskState> {
    check_namespace(view, &task.namespace)?;
    view.find_task(task)?.ok_or_else(|| task_not_found(&task.name))
}
