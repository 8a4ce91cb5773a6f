//! The phases of a replica's start: checks the configuration, opens the disk, makes the components, checks the node
//! with its peers, and starts the background tasks.

use std::sync::{Arc, OnceLock};

use campanile_model::NodeId;
use campanile_seam::{self as seam, Clock, Supervisor, planted, sometimes};
use campanile_store::engine::Disk;
use campanile_store::{Store, StoreError};
use futures::FutureExt;
use futures::future::join;
use openraft::async_runtime::WatchReceiver;
use openraft::{Config, StepDownPolicy};
use rand::RngExt;
use tokio::sync::{Semaphore, watch};

use crate::bootstrap::Bootstrap;
use crate::clock_guard::ClockGuard;
use crate::compaction;
use crate::config::ReplicaConfig;
use crate::error::StartError;
use crate::heartbeat::{self, Heartbeats};
use crate::identity::{Build, DiskContents, Identity};
use crate::leaderless::LeaderlessTimer;
use crate::leadership::Leadership;
use crate::levels::Levels;
use crate::log_store::LogStore;
use crate::membership::{self, Members};
use crate::metrics::Metrics;
use crate::network::client::Peers;
use crate::probes::Probes;
use crate::proposer::{self, Prepare, Proposer};
use crate::read_index::{self, Reads};
use crate::running::Components;
use crate::self_check::{self, SelfCheck};
use crate::start_check::KnownNodes;
use crate::state_machine::{Position, Raft};

/// Opens the identity file, the log and the state.
pub(super) async fn open_storage(
    config: &ReplicaConfig,
    disk: Arc<dyn Disk>,
    metrics: &Arc<Metrics>,
    supervisor: &Supervisor,
) -> Result<(Identity, LogStore, Store), StartError> {
    let build = Build { levels: Levels::new(config.max_level), tls: config.tls.clone() };
    crate::damage::before_start(&disk, config, &build, supervisor).await?;
    let opened = {
        let disk = disk.clone();
        let metrics = metrics.clone();
        let supervisor = supervisor.clone();
        let build = build.clone();
        let cache_bytes = config.limits.log_cache_bytes;
        seam::run_blocking(move || open(disk, &build, cache_bytes, metrics, supervisor)).await?
    };
    let (log, store) = opened?;
    let on_error = supervisor.clone();
    store.on_failed_read(move |error| on_error.raise(format!("reading the state: {error}")));
    let contents = DiskContents {
        log: (!log.is_empty()).then(|| log.last_index().unwrap_or(0)),
        state: store.last_applied()?.1.is_some(),
    };
    // A failed start ends the components that are already running. That is not their failure.
    let identity = open_identity(disk, config.node, build, contents, &log, &store);
    let identity = identity.inspect_err(|_| supervisor.begin_shutdown())?;
    Ok((identity, log, store))
}

/// Opens the identity file, and checks that this node and this build can use the log and the state.
fn open_identity(
    disk: Arc<dyn Disk>,
    node: NodeId,
    build: Build,
    contents: DiskContents,
    log: &LogStore,
    store: &Store,
) -> Result<Identity, StartError> {
    let level = store.level();
    if level.is_unreleased() {
        return Err(StoreError::UnreleasedLevel(level).into());
    }
    build.levels.update(level)?;
    let identity = Identity::open(disk, node, build, contents)?;
    let owner = log.owner(node)?;
    if owner != node {
        return Err(StartError::OtherLog { found: owner, configured: node });
    }
    let applied = store.last_applied()?.0;
    let purged = log.purged_index();
    if applied < purged {
        return Err(StartError::StateLost { found: applied, purged });
    }
    Ok(identity)
}

fn open(
    disk: Arc<dyn Disk>,
    build: &Build,
    cache_bytes: usize,
    metrics: Arc<Metrics>,
    supervisor: Supervisor,
) -> Result<(LogStore, Store), StartError> {
    let log = LogStore::open(disk.as_ref(), build, cache_bytes, metrics, supervisor.clone())?;
    // A failed start ends the log's writer. That is not its failure.
    let store = open_state(disk, &log).inspect_err(|_| supervisor.begin_shutdown())?;
    Ok((log, store))
}

/// Opens the state that belongs to this log.
fn open_state(disk: Arc<dyn Disk>, log: &LogStore) -> Result<Store, StartError> {
    let store = Store::open(disk)?;
    // Flush first: openraft assumes that the state is durable as found, and may purge the log up to it.
    let (applied, applied_meta) = if planted!(FoundStateNotSynced) { store.last_applied()? } else { store.flush()? };
    // An entry committed by a quorum may be applied before this node's log has synced it. A power failure can then keep
    // the state and lose the end of the log. openraft closes the gap by purging the log up to the state.
    if applied_meta.is_some() && log.last_index().is_none_or(|last| last < applied) {
        sometimes!(StateAheadOfLog);
        tracing::warn!(applied, last = ?log.last_index(), "the state is ahead of the log; the log will continue from the state's index");
    }
    Ok(store)
}

/// The storage and the running openraft, on which the other components are built.
pub(super) struct Base {
    pub identity: Identity,
    pub log: LogStore,
    pub store: Store,
    pub raft: Raft,
    pub peers: Peers,
    pub position: watch::Receiver<Position>,
    pub leadership: watch::Receiver<Leadership>,
    pub stopping: watch::Receiver<bool>,
    pub clock: Clock,
    pub metrics: Arc<Metrics>,
    pub supervisor: Supervisor,
}

impl Base {
    /// Makes all components. The batcher drops `running` when it has released the store.
    pub fn into_components(
        self,
        config: &ReplicaConfig,
        prepare: Arc<dyn Prepare>,
        known: &KnownNodes,
        running: watch::Sender<()>,
    ) -> Components {
        let (proposer, reads, heartbeats) = self.connect_to_leader(config, prepare, running);
        let bootstrap = Bootstrap::new(
            self.identity.clone(),
            config.clone(),
            self.raft.clone(),
            self.log.clone(),
            self.peers.clone(),
            self.clock.clone(),
            self.supervisor.clone(),
        );
        let members = Members::new(membership::Deps {
            identity: self.identity.clone(),
            raft: self.raft.clone(),
            peers: self.peers.clone(),
            heartbeats: heartbeats.clone(),
            leadership: self.leadership.clone(),
            store: self.store.clone(),
            proposer: proposer.clone(),
        });
        let self_check = SelfCheck::new(self_check::Deps {
            identity: self.identity.clone(),
            members_at_start: known.members.clone(),
            raft: self.raft.clone(),
            log: self.log.clone(),
            store: self.store.clone(),
            peers: self.peers.clone(),
            heartbeats: heartbeats.clone(),
            leadership: self.leadership.clone(),
            clock: self.clock.clone(),
            supervisor: self.supervisor.clone(),
        });
        let probes = Probes::new(
            self.identity.clone(),
            self.raft.clone(),
            heartbeats.clone(),
            config.timing,
            self.supervisor.clone(),
        );
        Components {
            identity: self.identity,
            log: self.log,
            store: self.store,
            raft: self.raft,
            proposer,
            reads,
            heartbeats,
            members,
            bootstrap,
            self_check,
            probes: Arc::new(probes),
            foreign_caller: watch::Sender::default(),
            clock: self.clock,
            auth_enabled: config.asks_callers,
            keep_alive: config.timing.keep_alive,
            peers: self.peers,
            metrics: self.metrics,
            supervisor: self.supervisor,
            receiving: Semaphore::new(1),
            run_query_handler: OnceLock::new(),
            end_claim_handler: OnceLock::new(),
            load: watch::Sender::default(),
        }
    }

    /// Makes the components that talk to the leader, and starts those for writes and for reads.
    fn connect_to_leader(
        &self,
        config: &ReplicaConfig,
        prepare: Arc<dyn Prepare>,
        running: watch::Sender<()>,
    ) -> (Proposer, Reads, Heartbeats) {
        let remeasure = config.timing.beat * heartbeat::REMEASURE_INTERVALS;
        let clock_guard = ClockGuard::new(self.clock.clone(), config.max_clock_skew, remeasure);
        let leaderless = LeaderlessTimer::new(self.clock.clone(), config.timing.election_max);
        let deps = proposer::Deps {
            identity: self.identity.clone(),
            raft: self.raft.clone(),
            store: self.store.clone(),
            prepare,
            peers: self.peers.clone(),
            leadership: self.leadership.clone(),
            clock_guard: clock_guard.clone(),
            clock: self.clock.clone(),
            leaderless: leaderless.clone(),
            limits: config.limits,
            levels: self.identity.levels().clone(),
            metrics: self.metrics.clone(),
            stopping: self.stopping.clone(),
            supervisor: self.supervisor.clone(),
        };
        let proposer = Proposer::start(deps, running);
        let deps = read_index::Deps {
            raft: self.raft.clone(),
            peers: self.peers.clone(),
            leadership: self.leadership.clone(),
            position: self.position.clone(),
            levels: self.identity.levels().clone(),
            clock: self.clock.clone(),
            leaderless: leaderless.clone(),
            metrics: self.metrics.clone(),
            stopping: self.stopping.clone(),
        };
        let reads = Reads::start(deps, &self.supervisor);
        let heartbeats = Heartbeats::new(heartbeat::Deps {
            node: config.node,
            incarnation: seam::rng().random_range(1..u64::MAX),
            raft: self.raft.clone(),
            peers: self.peers.clone(),
            leadership: self.leadership.clone(),
            position: self.position.clone(),
            clock: self.clock.clone(),
            timing: config.timing,
            levels: self.identity.levels().clone(),
            max_clock_skew: config.max_clock_skew,
            clock_guard,
            leaderless,
            applied_until: self.store.view().time(),
        });
        (proposer, reads, heartbeats)
    }
}

/// Checks the node's cluster and its log with the other nodes, and stops the node if a check fails. Returns the refusal
/// that applies unless a majority of this cluster responds later.
pub(super) async fn check_with_peers(
    node: &Components,
    known: &KnownNodes,
    stop: &watch::Sender<bool>,
) -> Result<Option<StartError>, StartError> {
    known.look_up(&node.identity).await;
    let (cluster, log_check) = join(known.check_cluster(&node.identity, &node.peers), node.self_check.check()).await;
    let result = log_check.and(cluster);
    if result.is_err() {
        // No peer call has been served yet.
        node.supervisor.begin_shutdown();
        stop.send_replace(true);
        drop(node.raft.shutdown().await);
    }
    result
}

/// Starts the background tasks of a node that has passed its checks.
pub(super) fn start_tasks(node: &Components, config: &ReplicaConfig, stopping: &watch::Receiver<bool>) {
    let supervisor = &node.supervisor;
    supervisor.start("heartbeats", node.heartbeats.clone().run(stopping.clone()));
    supervisor.spawn("catch-up", node.heartbeats.clone().catch_up(node.reads.clone(), stopping.clone()));
    let bootstrapping = node.bootstrap.clone().run(stopping.clone());
    let mut stopped = stopping.clone();
    supervisor.start("bootstrap", async move {
        // Returns when the node belongs to a cluster.
        bootstrapping.await;
        drop(stopped.wait_for(|stopping| *stopping).await);
    });
    let checks = join(node.self_check.clone().run(stopping.clone()), node.probes.clone().run(stopping.clone()));
    supervisor.start("self-check", checks.map(drop));
    supervisor.start("membership", node.members.clone().finish_changes(stopping.clone()));
    let compaction = compaction::run(
        node.raft.clone(),
        node.log.clone(),
        node.identity.clone(),
        config.snapshots,
        node.clock.clone(),
        node.metrics.clone(),
        stopping.clone(),
    );
    let on_error = supervisor.clone();
    supervisor.start("log-compaction", async move {
        if let Err(error) = compaction.await {
            on_error.raise(format!("identity file: {error}"));
        }
    });
    supervisor.start("raft-monitor", watch_core(node.raft.clone(), supervisor.clone(), stopping.clone()));
}

/// Stops the node when openraft stops, which it does permanently on its first storage error.
///
/// Watches the server metrics, which change only with the leader and the members, and close when openraft ends. The
/// full metrics change with every tick, eighty times a second.
async fn watch_core(raft: Raft, supervisor: Supervisor, mut stopping: watch::Receiver<bool>) {
    let mut metrics = raft.server_metrics();
    let ended = async { while metrics.changed().await.is_ok() {} };
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => return,
        () = ended => {}
    }
    // openraft publishes the reason before it ends.
    let metrics = raft.metrics();
    let state = metrics.borrow_watched().running_state.clone();
    supervisor.raise(match state {
        Err(error) => format!("raft: {error}"),
        Ok(()) => "raft has stopped".into(),
    });
}

pub(super) fn check(config: &ReplicaConfig) -> Result<(), StartError> {
    let refuse = |reason: &str| Err(StartError::Config(reason.to_owned()));
    if config.node.0 == 0 {
        return refuse("node ids begin at 1");
    }
    if !config.join && !config.cluster.contains_key(&config.node) {
        return refuse("the list of nodes does not include this node");
    }
    if config.join && config.cluster.keys().all(|node| *node == config.node) {
        return refuse("a joining node needs the address of a member");
    }
    Ok(())
}

pub(super) fn raft_config(config: &ReplicaConfig) -> Result<Config, StartError> {
    let timing = &config.timing;
    let millis = |span: std::time::Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
    let scale = 1;
    Config {
        cluster_name: "campanile".into(),
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(timing.election_min * scale),
        election_timeout_max: millis(timing.election_max * scale),
        enable_pre_vote: Some(true),
        // Reads and appends are bounded by bytes in the log store; entries vary too much in size to count.
        max_payload_entries: 256,
        // `compaction` triggers snapshots and purges, by bytes and time.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // Effectively unlimited: the transfer has its own timeout for each chunk.
        install_snapshot_timeout: 3_600_000,
        removed_leader_step_down: StepDownPolicy::After(millis(timing.heartbeat) * 3),
        // Followers get an entry while the leader's own disk still syncs it.
        broadcast_submitted_on_append: Some(true),
        // A restarted leader waits for its election timeout like any other node.
        enable_leader_restore: Some(false),
        // `self_check` stops a follower whose log has lost acknowledged entries. Until then, the leader must neither
        // fail nor resend the same entry forever.
        allow_log_reversion: Some(true),
        ..Config::default()
    }
    .validate()
    .map_err(|error| StartError::Config(error.to_string()))
}

#[cfg(test)]
mod tests {
    use campanile_model::Level;
    use campanile_store::engine::mem::MemDisk;

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_damaged_state_is_not_reported_as_a_log_failure() {
        let disk = MemDisk::new().attach();
        let supervisor = Supervisor::default();
        disk.write_file("state/CURRENT", b"").unwrap();
        let build = Build { levels: Levels::new(Level::NEWEST), tls: None };
        let refused = open(disk, &build, 0, Arc::default(), supervisor.clone()).map(drop).unwrap_err();
        assert!(refused.to_string().contains("state/CURRENT"), "{refused}");
        assert_eq!(supervisor.failed().now_or_never(), None);
    }
}
