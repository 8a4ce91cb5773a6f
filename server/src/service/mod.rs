//! The operations of a node, shared by all transports.
//!
//! An operation proposes a command or reads the state, and returns the result. It never knows which transport called
//! it, keeps no durable state, and never decides what the log decides. Every operation that changes something takes the
//! calling [`Principal`].

mod advice;
mod auth;
pub(crate) mod claims;
mod cluster;
mod dead_letters;
mod events;
mod explain;
mod leases;
mod local_worker;
mod logs;
mod namespaces;
mod partitioning;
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
use crate::definition::plan_cache::PlanCache;
use crate::delivery::DispatcherHandle;
pub use crate::error::{ServiceError, ServiceResult};
use crate::events::RunEvents;
use crate::output::Logs;
use crate::secrets::vault::{Secrets, Vault};
use claims::probation::Probation;
use claims::waiters::Waiters;
pub(crate) use cluster::{TIME_AHEAD_TOLERANCE, is_registered, time_ahead};
pub use events::EventQuery;
use leases::Renewals;
pub use leases::rejected_completion;
pub use local_worker::LocalRun;
pub use logs::read_local_output;
use partitioning::{PARTITIONS, partition_of};
pub use runs::run_view;
use scan_limiter::{Permit, ScanLimiter};
pub(crate) use workers::{check_count, deregistration_commands};

/// How long a write waits for a feature level, and how often it polls. A new cluster reaches the newest level once all
/// its nodes have reported, and callers should not have to retry meanwhile.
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

/// The entry point for all operations. Clones share state.
#[derive(Clone)]
pub struct Service(Arc<Inner>);

pub struct Inner {
    pub node: NodeId,
    /// See [`crate::NodeConfig::insecure`].
    insecure: bool,
    pub replica: Replica,
    pub auth: Auth,
    pub vault: Vault,
    /// Resolves the secrets that definitions refer to.
    pub secrets: Secrets,
    /// The key that sealed all secrets when this node last checked as leader, and the term of that check.
    rotated_to: Mutex<Option<(String, u64)>>,
    pub clock: Clock,
    pub plans: Arc<PlanCache>,
    /// Set while free disk space is below the minimum. See [`adds_data`].
    pub disk_full: Arc<AtomicBool>,
    /// The highest feature level that [`Service::wait_for_level_once`] has waited for.
    awaited_level: AtomicU16,
    scan_limiter: ScanLimiter,
    /// The low-priority threads that run scans.
    scan_threads: Threads,
    /// Held while computing a digest, which reads the whole state.
    digest_lock: tokio::sync::Mutex<()>,
    /// Workers that wait for runs.
    pub waiters: Waiters,
    pub events: RunEvents,
    /// The output of this node's commands.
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

    /// Commits one command and returns its reply. A rejection becomes an error.
    async fn write(&self, by: &Principal, command: Command) -> ServiceResult<Reply> {
        match self.write_all(by, vec![command]).await?.pop() {
            Some(Reply::Rejected(rejection)) => Err(rejection.into()),
            Some(reply) => Ok(reply),
            None => Err(ServiceError::new(Code::Internal, "the log returned no reply")),
        }
    }

    /// Commits commands in one entry and returns the reply to each.
    async fn write_all(&self, by: &Principal, commands: Vec<Command>) -> ServiceResult<Vec<Reply>> {
        if self.disk_full.load(Ordering::Relaxed) && commands.iter().any(adds_data) {
            let message = format!(
                "the disk of node {} is nearly full, so nothing new is accepted; pausing, cancelling and deleting still work",
                self.node
            );
            return Err(ServiceError::new(Code::DiskFull, message));
        }
        if self.replica.is_removed() {
            // A removed node may never hear from a leader again, so fail now instead of waiting for one.
            return Err(ServiceError::new(Code::NoLeader, ReadError::Removed.to_string()));
        }
        if let Some(level) = commands.iter().map(Command::since).max().filter(|level| *level > Level::FIRST) {
            self.wait_for_level(level).await;
        }
        tracing::debug!(%by, commands = commands.len(), "proposing a client's write");
        self.propose(Lane::Api, by, commands).await
    }

    /// Commits a worker's heartbeat or completion. Uses the outcome lane, so that a burst of API writes cannot cost the
    /// worker its leases.
    async fn report(&self, by: &Principal, command: Command) -> ServiceResult<Reply> {
        tracing::debug!(%by, "proposing a worker's report");
        match self.propose(Lane::Outcome, by, vec![command]).await?.pop() {
            Some(Reply::Rejected(rejection)) => Err(rejection.into()),
            Some(reply) => Ok(reply),
            None => Err(ServiceError::new(Code::Internal, "the log returned no reply")),
        }
    }

    /// Seals the commands' secrets and proposes them, with the actor attached if authentication is on.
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

    /// Proposes commands with the actor attached, so that the leader can authorize them.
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
        // Below that level the leader does not authorize, so this node checks the extra permissions that a command
        // needs.
        let rejected = RejectedItems::extract(&mut commands, |command| {
            let namespace = command.audit_action().and_then(|action| action.namespace);
            let mut extra_rights = command.extra_rights().into_iter();
            extra_rights.try_for_each(|right| by.check(right, namespace)).map_err(|ServiceError(rejection)| rejection)
        })?;
        let mut replies = match self.replica.propose(lane, commands.clone()).await {
            Err(ProposeError::Rejected(rejection)) if commands.len() == 1 => vec![Reply::Rejected(rejection)],
            replies => replies?,
        };
        // The leader may have just reached the level that requires an actor. The commands that it rejected for that
        // were not appended, so propose them again.
        let lacks_actor =
            |reply: &Reply| matches!(reply, Reply::Rejected(rejection) if rejection.code == Code::LevelTooLow);
        let to_retry: Vec<usize> = (0..replies.len()).filter(|index| lacks_actor(&replies[*index])).collect();
        if !to_retry.is_empty() {
            self.wait_for_level(Level::ACCESS).await;
            let authenticated = to_retry.iter().map(|index| attach_actor(commands[*index].clone())).collect();
            let retried = match self.replica.propose(lane, authenticated).await {
                // The other commands already have their replies.
                Err(ProposeError::Rejected(rejection)) => vec![Reply::Rejected(rejection); to_retry.len()],
                retried => retried?,
            };
            for (index, reply) in to_retry.into_iter().zip(retried) {
                replies[index] = reply;
            }
        }
        Ok(rejected.merge(replies))
    }

    /// Returns whether the feature level can store trace context. If not, requests succeed without it.
    pub fn supports_traces(&self) -> bool {
        self.replica.levels().current() >= Level::FLOW
    }

    /// Waits for a feature level, but only the first time. A new cluster reaches the levels for auditing and sealing
    /// within a second; a cluster of mixed builds may not for days.
    async fn wait_for_level_once(&self, level: Level) {
        if self.replica.levels().current() < level && self.awaited_level.load(Ordering::Relaxed) < level.0 {
            self.wait_for_level(level).await;
            self.awaited_level.fetch_max(level.0, Ordering::Relaxed);
        }
    }

    /// Waits up to [`LEVEL_TIMEOUT`] for the cluster to reach a feature level.
    async fn wait_for_level(&self, level: Level) {
        let deadline = self.clock.instant() + LEVEL_TIMEOUT;
        while self.replica.levels().current() < level && self.clock.instant() < deadline {
            self.clock.sleep(LEVEL_POLL_INTERVAL).await;
        }
    }

    /// Waits until [`Service::view`] shows every write acknowledged before this call. Does nothing for a stale read.
    pub async fn barrier(&self, consistency: Consistency) -> ServiceResult<()> {
        match consistency {
            Consistency::Stale => Ok(()),
            Consistency::Linearizable => Ok(self.replica.read_barrier().await?),
        }
    }

    /// Runs a scan on the low-priority threads, so that it delays neither requests nor consensus. Namespaces take
    /// turns.
    async fn read<T: Send + 'static>(
        &self,
        namespace: &str,
        read: impl FnOnce(&View) -> ServiceResult<T> + Send + 'static,
    ) -> ServiceResult<T> {
        let Some(permit) = self.scan_limiter.acquire(namespace).await else {
            return Err(ServiceError::new(Code::Overloaded, "too many list requests are in progress; try again later"));
        };
        self.read_with_permit(permit, read)
            .await
            .map_err(|error| ServiceError::new(Code::Internal, error.to_string()))?
    }

    /// Like [`Self::read`], for the node's background work. Waits for a permit indefinitely, so an error is never mere
    /// overload.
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

    /// Fails if the namespace does not exist.
    pub async fn check_namespace(&self, name: &str) -> ServiceResult<()> {
        if check_namespace(&self.view(), name).is_ok() {
            return Ok(());
        }
        // This node may be behind.
        self.barrier(Consistency::Linearizable).await?;
        check_namespace(&self.view(), name)
    }

    pub fn view(&self) -> View {
        self.replica.store().view()
    }

    /// Fails if the task belongs to a partition that this cluster does not have.
    fn check_partition(&self, task: &TaskName, idempotency: Option<&Idempotency>) -> ServiceResult<()> {
        let partition = partition_of(task, idempotency, seam::rng().next_u64(), PARTITIONS);
        if partition == self.replica.partition() { Ok(()) } else { Err(task_not_found(&task.name)) }
    }
}

/// Returns whether a command adds data or work. Only these are rejected while the disk is nearly full: the others free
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

/// Rejects a command that has a token in place of a name.
fn check_names(command: &Command) -> Result<(), Rejection> {
    let Some(action) = command.audit_action() else { return Ok(()) };
    check_no_token(action.namespace.unwrap_or_default())?;
    check_no_token(&action.to)
}

fn task_not_found(name: &str) -> ServiceError {
    ServiceError::new(Code::TaskNotFound, format!("there is no task {name:?}"))
}

/// Fails if the namespace does not exist in this view.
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
