//! What can be asked of a node, no matter who asks: the use cases that its faces share.
//!
//! A use case proposes or reads, and answers with what the log or the state said. It does not know which face it was
//! called by, holds nothing of its own, and decides nothing that the log decides. Who acts is told to every one that
//! changes something.

mod access;
mod advice;
mod claims;
mod cluster;
mod dead_letters;
mod doubts;
mod events;
mod for_nodes;
mod leases;
mod logs;
mod lost_keys;
mod namespaces;
mod queues;
mod readers;
mod route;
mod runs;
mod secrets;
mod selectors;
mod tasks;
mod why;
mod workers;

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use campanile_model::{
    Acting, Code, Command, DEFAULT_NAMESPACE, Idempotency, Level, NodeId, Rejection, Reply, TaskName, TaskState,
};
use campanile_raft::{Lane, ProposeError, ReadError, Refused, Replica};
use campanile_seam::{self as seam, Clock, Threads};
use campanile_store::{StoreResult, View};
use rand::Rng;

pub use crate::access::Principal;
use crate::access::{Access, check_no_token};
use crate::dispatcher::Deliveries;
use crate::events::RunEvents;
use crate::logs::Logs;
use crate::plans::Plans;
pub use crate::refusal::{Answer, Refusal};
use crate::room::Room;
use crate::vault::{Secrets, Vault};
pub(crate) use cluster::{MAY_BE_AHEAD, is_taken_in, time_ahead};
use doubts::Doubts;
pub use events::EventQuery;
pub use for_nodes::Taken;
use leases::Renewals;
pub use leases::not_completed;
pub use logs::printed;
use readers::{Readers, Turn};
use route::{PARTITIONS, partition_of};
pub use runs::run_view;
pub(crate) use workers::{check_count, dismissal};

/// A new cluster gets to the newest level when all its nodes have been heard: the caller is not to come again.
const LEVEL_WITHIN: Duration = Duration::from_secs(3);
const LEVEL_AGAIN: Duration = Duration::from_millis(50);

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
pub struct Service(Arc<Parts>);

pub struct Parts {
    pub node: NodeId,
    /// See [`crate::NodeConfig::insecure`].
    insecure: bool,
    pub replica: Replica,
    pub access: Access,
    pub vault: Vault,
    /// What definitions name.
    pub secrets: Secrets,
    /// The key with which this node found all secrets sealed when it last led, and the term of that.
    sealed: Mutex<Option<(String, u64)>>,
    pub clock: Clock,
    pub plans: Arc<Plans>,
    /// Set while the disk has less free than it must: see [`adds_data`].
    pub disk_full: Arc<AtomicBool>,
    /// The highest level for which it has waited once.
    waited_for: AtomicU16,
    readers: Readers,
    /// Where they read.
    reading: Threads,
    /// Held by the one who reads all there is.
    digesting: tokio::sync::Mutex<()>,
    /// Workers that wait for runs.
    pub room: Room,
    pub events: RunEvents,
    /// What the commands of this node print.
    pub logs: Logs,
    deliveries: Deliveries,
    renewals: Renewals,
    doubts: Doubts,
}

impl std::ops::Deref for Service {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl Service {
    pub fn new(
        (node, insecure): (NodeId, bool),
        (replica, reading): (Replica, Threads),
        (access, vault): (Access, Vault),
        clock: Clock,
        plans: Arc<Plans>,
        disk_full: Arc<AtomicBool>,
        (logs, deliveries): (Logs, Deliveries),
    ) -> Self {
        let (room, renewals) = (Room::default(), Renewals::default());
        let secrets = Secrets::new(vault.clone(), replica.clone());
        let events = RunEvents::new(replica.store().view().index());
        Self(Arc::new(Parts {
            node,
            insecure,
            replica,
            access,
            vault,
            secrets,
            sealed: Mutex::default(),
            waited_for: AtomicU16::new(0),
            clock,
            plans,
            disk_full,
            readers: Readers::default(),
            reading,
            digesting: tokio::sync::Mutex::default(),
            room,
            events,
            logs,
            deliveries,
            renewals,
            doubts: Doubts::default(),
        }))
    }

    /// Commits one command and gives the log's reply to it, unless that is a refusal.
    async fn write(&self, by: &Principal, command: Command) -> Answer<Reply> {
        match self.write_all(by, vec![command]).await?.pop() {
            Some(Reply::Rejected(rejection)) => Err(rejection.into()),
            Some(reply) => Ok(reply),
            None => Err(Refusal::new(Code::Internal, "the log answered nothing")),
        }
    }

    /// Commits commands in one entry and gives the log's reply to each.
    async fn write_all(&self, by: &Principal, commands: Vec<Command>) -> Answer<Vec<Reply>> {
        if self.disk_full.load(Ordering::Relaxed) && commands.iter().any(adds_data) {
            let message = format!(
                "the disk of node {} is nearly full, so nothing new is accepted; pausing, cancelling and deleting still work",
                self.node
            );
            return Err(Refusal::new(Code::DiskFull, message));
        }
        if self.replica.is_removed() {
            // It may hear of no leader any more, and would have everybody wait for one.
            return Err(Refusal::new(Code::NoLeader, ReadError::Removed.to_string()));
        }
        if let Some(level) = commands.iter().map(Command::since).max().filter(|level| *level > Level::FIRST) {
            self.reach(level).await;
        }
        tracing::debug!(%by, commands = commands.len(), "a client writes");
        self.propose(Lane::Api, by, commands).await
    }

    /// Commits what a worker says of its runs: in the lane of outcomes, like what nodes say of theirs, so that no flood of
    /// writes costs it its leases.
    async fn report(&self, by: &Principal, command: Command) -> Answer<Reply> {
        tracing::debug!(%by, "a worker reports");
        match self.propose(Lane::Outcome, by, vec![command]).await?.pop() {
            Some(Reply::Rejected(rejection)) => Err(rejection.into()),
            Some(reply) => Ok(reply),
            None => Err(Refusal::new(Code::Internal, "the log answered nothing")),
        }
    }

    /// Proposes commands, with the principal behind them where that is asked.
    async fn propose(&self, lane: Lane, by: &Principal, mut commands: Vec<Command>) -> Answer<Vec<Reply>> {
        if commands.iter_mut().any(|command| self.vault.seals(command)) {
            self.reach_once(Level::ROOM).await;
        }
        let level = self.replica.levels().current();
        commands.iter_mut().for_each(|command| self.vault.seal_command(command, level));
        if !self.access.is_on() {
            return Ok(self.replica.propose(lane, commands).await?);
        }
        let refused = Refused::take(&mut commands, check_names)?;
        Ok(refused.among(self.propose_signed(lane, by, commands).await?))
    }

    /// The same where callers are known: each command says who is behind it.
    async fn propose_signed(&self, lane: Lane, by: &Principal, mut commands: Vec<Command>) -> Answer<Vec<Reply>> {
        let sign = |command| Command::By(Box::new(Acting { by: by.actor().clone(), command }));
        self.reach_once(Level::ACCESS).await;
        if self.replica.levels().current() >= Level::ACCESS {
            return Ok(self.replica.propose(lane, commands.into_iter().map(sign).collect()).await?);
        }
        // Below that level no leader looks at who asks: what a task takes beside the right to write it is for this node to say.
        let refused = Refused::take(&mut commands, |command| {
            let namespace = command.deed().and_then(|deed| deed.namespace);
            let mut beside = command.takes_beside().into_iter();
            beside.try_for_each(|right| by.check(right, namespace)).map_err(|Refusal(rejection)| rejection)
        })?;
        let mut replies = match self.replica.propose(lane, commands.clone()).await {
            Err(ProposeError::Rejected(refused)) if commands.len() == 1 => vec![Reply::Rejected(refused)],
            replies => replies?,
        };
        // The leader may have learnt just now to ask who it is. Of what it refused for that, nothing was appended.
        let is_unsigned =
            |reply: &Reply| matches!(reply, Reply::Rejected(refused) if refused.code == Code::LevelTooLow);
        let again: Vec<usize> = (0..replies.len()).filter(|place| is_unsigned(&replies[*place])).collect();
        if !again.is_empty() {
            self.reach(Level::ACCESS).await;
            let signed = again.iter().map(|place| sign(commands[*place].clone())).collect();
            let told = match self.replica.propose(lane, signed).await {
                // The others have been answered.
                Err(ProposeError::Rejected(refused)) => vec![Reply::Rejected(refused); again.len()],
                told => told?,
            };
            for (place, reply) in again.into_iter().zip(told) {
                replies[place] = reply;
            }
        }
        Ok(refused.among(replies))
    }

    /// Whether a trace can be kept. Where it cannot, the request is no worse for that.
    pub fn keeps_traces(&self) -> bool {
        self.replica.levels().current() >= Level::FLOW
    }

    /// A new cluster learns within its first second to write down who acts, and to seal whatever is secret. One of several builds may
    /// not for days: each of its nodes waits for that once.
    async fn reach_once(&self, level: Level) {
        if self.replica.levels().current() < level && self.waited_for.load(Ordering::Relaxed) < level.0 {
            self.reach(level).await;
            self.waited_for.fetch_max(level.0, Ordering::Relaxed);
        }
    }

    /// Waits for a feature level that may be about to be reached.
    async fn reach(&self, level: Level) {
        let give_up = self.clock.instant() + LEVEL_WITHIN;
        while self.replica.levels().current() < level && self.clock.instant() < give_up {
            self.clock.sleep(LEVEL_AGAIN).await;
        }
    }

    /// After this, [`Service::view`] shows every write acknowledged before, unless staleness is asked for.
    pub async fn barrier(&self, consistency: Consistency) -> Answer<()> {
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
        read: impl FnOnce(&View) -> Answer<T> + Send + 'static,
    ) -> Answer<T> {
        let Some(turn) = self.readers.turn(namespace).await else {
            return Err(Refusal::new(Code::Overloaded, "too many lists are being read; nothing was done"));
        };
        self.read_in(turn, read).await.map_err(|error| Refusal::new(Code::Internal, error.to_string()))?
    }

    /// The same for the node itself, which waits until it has a turn. What cannot be read is told, and not taken for others that
    /// read just now.
    async fn read_for_node<T: Send + 'static>(
        &self,
        read: impl FnOnce(&View) -> StoreResult<T> + Send + 'static,
    ) -> StoreResult<T> {
        loop {
            if let Some(turn) = self.readers.turn("").await {
                return self.read_in(turn, read).await?;
            }
        }
    }

    async fn read_in<T: Send + 'static>(
        &self,
        turn: Turn,
        read: impl FnOnce(&View) -> T + Send + 'static,
    ) -> io::Result<T> {
        let view = self.view();
        let work = async move {
            seam::take_list_time().await;
            let read = read(&view);
            drop(turn);
            read
        };
        self.reading.run(work).await
    }

    /// Refuses a namespace that is not there.
    pub async fn check_namespace(&self, name: &str) -> Answer<()> {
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
    fn check_partition(&self, task: &TaskName, idempotency: Option<&Idempotency>) -> Answer<()> {
        let partition = partition_of(task, idempotency, seam::rng().next_u64(), PARTITIONS);
        if partition == self.replica.partition() { Ok(()) } else { Err(no_task(&task.name)) }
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
    let Some(deed) = command.deed() else { return Ok(()) };
    check_no_token(deed.namespace.unwrap_or_default())?;
    check_no_token(&deed.to)
}

fn no_task(name: &str) -> Refusal {
    Refusal::new(Code::TaskNotFound, format!("there is no task {name:?}"))
}

/// Refuses a namespace that is not there, as far as this view goes.
fn check_namespace(view: &View, name: &str) -> Answer<()> {
    if name == DEFAULT_NAMESPACE || view.namespace(name)?.is_some() {
        return Ok(());
    }
    Err(Refusal::new(Code::NamespaceNotFound, format!("there is no namespace {name:?}")))
}

fn find(view: &View, task: &TaskName) -> Answer<TaskState> {
    check_namespace(view, &task.namespace)?;
    view.find_task(task)?.ok_or_else(|| no_task(&task.name))
}
