//! A running replica: starts the components in order, and is the interface for the rest of the node.

mod startup;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use campanile_model::api::NodeLoad;
use campanile_model::{Command, NodeId, Reply, RunId, WorkerName};
use campanile_seam::{self as seam, Clock, Failure, Supervisor, Threads};
use campanile_store::engine::{Disk, Statistic};
use campanile_store::{Effect, Effects, Store};
use futures::future::BoxFuture;
use tokio::sync::watch;

use crate::cluster_id::ClusterId;
use crate::compaction;
use crate::config::ReplicaConfig;
use crate::effects::{EffectStream, Publisher};
use crate::error::{MembershipError, ProposeError, ReadError, StartError};
use crate::leadership::{self, Leadership};
use crate::levels::Levels;
use crate::liveness::PeerStatus;
use crate::metrics::Metrics;
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, Capacity, MembersRequest, RunQuery, RunQueryReply, RunQueryRequest};
use crate::peer_server;
use crate::proposer::{Lane, Prepare};
use crate::running::Components;
use crate::start_check::KnownNodes;
use crate::state_machine::{Raft, StateMachine};
use crate::status::Status;

/// The timeout of a run query to another node, in addition to the query's own wait.
const RUN_QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The most that slow links and disks add to a wait.
const MAX_STRETCH: Duration = Duration::from_secs(3);
/// How long shutdown waits for the components. Only a hanging disk takes that long, and acknowledged writes are already
/// durable.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// This node's replica of the Raft group. Clones share it.
#[derive(Clone)]
pub struct Replica {
    node: seam::Shared<Components>,
    publisher: Publisher,
    leadership: watch::Receiver<Leadership>,
    peer_addr: SocketAddr,
    stop: watch::Sender<bool>,
    /// The threads that the replica was started on. Membership changes run there too, whichever thread requests them.
    threads: Threads,
    /// Closes when the peer listener has closed and the batcher has released the store.
    running: watch::Receiver<()>,
}

impl Replica {
    /// Opens the disk, binds the peer listener and starts. An empty node bootstraps or joins a cluster in the
    /// background; until then, [`Replica::leadership`] names no leader.
    ///
    /// The future is boxed, because every crate that awaits an `async fn` compiles it again, and this one includes
    /// openraft.
    pub fn start(
        config: ReplicaConfig,
        disk: Arc<dyn Disk>,
        prepare: Arc<dyn Prepare>,
        clock: Clock,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_components(config, disk, prepare, clock))
    }

    async fn start_components(
        config: ReplicaConfig,
        disk: Arc<dyn Disk>,
        prepare: Arc<dyn Prepare>,
        clock: Clock,
    ) -> Result<Self, StartError> {
        startup::check(&config)?;
        if let Some(tls) = &config.tls {
            tls.set_node(config.node.0);
        }
        let metrics = Arc::new(Metrics::default());
        let supervisor = Supervisor::default();
        let listener = seam::Listener::bind(&config.peer_listen).await;
        let listener = listener.map_err(|source| StartError::Listen { address: config.peer_listen.clone(), source })?;
        let peer_addr = listener.local_addr()?;

        let (identity, log, store) = startup::open_storage(&config, disk, &metrics, &supervisor).await?;
        let levels = identity.levels().clone();
        if let Some(why) = levels.why_data_waits() {
            tracing::warn!("{why}");
        }

        let publisher = Publisher::new(metrics.clone());
        let machine =
            StateMachine::start(store.clone(), levels.clone(), publisher.clone(), metrics.clone(), supervisor.clone());
        let machine = machine.inspect_err(|_| supervisor.begin_shutdown())?;
        let position = machine.position();
        let peers = Peers::new(identity.clone(), metrics.clone(), config.timing, log.election_timeout());
        let raft_config = Arc::new(startup::raft_config(&config)?);
        let raft = Raft::new(config.node.0, raft_config, peers.clone(), log.clone(), machine).await;
        let raft = raft.map_err(|error| StartError::Raft(error.to_string()))?;

        let (stop, stopping) = watch::channel(false);
        let (running_sender, running) = watch::channel(());
        let (leadership_sender, leadership) = watch::channel(Leadership::default());
        supervisor.start("leadership", leadership::run(raft.clone(), position.clone(), levels, leadership_sender));
        let known = KnownNodes::new(&position.borrow().membership, &config.cluster);
        let base = startup::Base {
            identity,
            log,
            store,
            raft,
            peers,
            position,
            leadership: leadership.clone(),
            stopping: stopping.clone(),
            clock,
            metrics,
            supervisor,
        };
        let node = Arc::new(base.into_components(&config, prepare, &known, running_sender.clone()));

        let refusal = startup::check_with_peers(&node, &known, &stop).await?;
        startup::start_tasks(&node, &config, &stopping);
        let server = peer_server::serve(listener, node.clone(), stopping);
        node.supervisor.start("peer-server", async move {
            server.await;
            drop(running_sender);
        });
        let threads = Threads::current();
        let replica = Self { node: Arc::new(node), publisher, leadership, peer_addr, stop, threads, running };
        if let Some(refusal) = refusal
            && let Err(error) = known.wait_for_majority(&replica.node.identity, &replica.node.peers, refusal).await
        {
            replica.shutdown().await;
            return Err(error);
        }
        Ok(replica)
    }

    /// Commits commands in one log entry, which other proposals may share, and returns one reply for each. Works on any
    /// node. A command that conflicts with a concurrent commit is prepared again a few times before the conflict is
    /// returned.
    pub fn propose(&self, lane: Lane, commands: Vec<Command>) -> BoxFuture<'_, Result<Vec<Reply>, ProposeError>> {
        Box::pin(self.node.proposer.propose(lane, commands))
    }

    /// Like [`Self::propose`], for a decision that this node made as the leader: fails at once if it no longer leads.
    pub fn propose_as_leader(
        &self,
        lane: Lane,
        commands: Vec<Command>,
    ) -> BoxFuture<'_, Result<Vec<Reply>, ProposeError>> {
        Box::pin(self.node.proposer.propose_as_leader(lane, commands))
    }

    /// Waits until `store().view()` holds every write that was acknowledged on any node before the call.
    pub fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        Box::pin(async {
            if self.is_removed() {
                return Err(ReadError::Removed);
            }
            self.node.reads.barrier().await
        })
    }

    /// Waits up to `timeout` until this node has applied `index`. Returns whether it has.
    pub async fn wait_applied(&self, index: u64, timeout: Duration) -> bool {
        self.node.reads.wait_applied(index, timeout).await
    }

    pub fn levels(&self) -> &Levels {
        self.node.identity.levels()
    }

    pub fn store(&self) -> &Store {
        &self.node.store
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// Subscribes to the effects of entries applied from now on. Only batches with a relevant effect are sent, and at
    /// most `capacity` of them are queued.
    pub fn subscribe(&self, name: &'static str, capacity: usize, is_relevant: fn(&Effect) -> bool) -> EffectStream {
        self.publisher.subscribe(name, capacity, is_relevant)
    }

    /// Like [`Self::subscribe`], for all effects. Only an urgent batch wakes the subscriber, which therefore needs a timer.
    pub fn subscribe_to_all(
        &self,
        name: &'static str,
        capacity: usize,
        is_urgent: fn(&Effects) -> bool,
    ) -> EffectStream {
        self.publisher.subscribe_to_all(name, capacity, is_urgent)
    }

    /// Adds a node that was started with `join`, once it has caught up: as a voter, or as a learner, which delivers
    /// like a voter. Adding a learner again as a voter promotes it.
    pub async fn add_node(&self, node: NodeId, peer: String, as_voter: bool) -> Result<(), MembershipError> {
        self.change(if as_voter {
            MembersRequest::Add { node, peer }
        } else {
            MembersRequest::AddLearner { node, peer }
        })
        .await
    }

    pub async fn remove_node(&self, node: NodeId) -> Result<(), MembershipError> {
        self.change(MembersRequest::Remove { node }).await
    }

    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
        self.change(MembersRequest::Transfer { to }).await
    }

    async fn change(&self, change: MembersRequest) -> Result<(), MembershipError> {
        let members = self.node.members.clone();
        let changed = self.threads.run(async move { members.change(change).await }).await;
        changed.unwrap_or_else(|_| Err(MembershipError::Refused("the node is stopping".into())))
    }

    /// Sets the handler for other nodes' queries about runs on this node. Only the first call has an effect.
    pub fn set_run_query_handler(
        &self,
        handler: impl Fn(RunId, RunQuery) -> BoxFuture<'static, Result<RunQueryReply, String>> + Send + Sync + 'static,
    ) {
        drop(self.node.run_query_handler.set(Box::new(handler)));
    }

    /// Queries another node about a run. The error says why it did not respond. Runs on the caller's threads, and is
    /// cancelled with the caller.
    pub async fn query_run(&self, node: NodeId, run: RunId, query: RunQuery) -> Result<RunQueryReply, String> {
        let address = leadership::address_of(&self.node.raft, node).ok_or("it is not a member of the cluster")?;
        let channel = self.node.peers.channel(node, &address, Traffic::Output);
        let wait = match query {
            RunQuery::Output { wait, .. } | RunQuery::AttemptOutput { wait, .. } => wait.to_std(),
            RunQuery::BlockedBy => Duration::ZERO,
        };
        let response = channel.call(wire::RUN_QUERY, &RunQueryRequest { run, query }, wait + RUN_QUERY_TIMEOUT).await;
        response.map_err(|error| error.to_string())
    }

    /// Sets what other nodes' [`Self::end_claim`] calls. Only the first call has an effect.
    pub fn set_end_claim_handler(&self, handler: impl Fn(&WorkerName, &str) + Send + Sync + 'static) {
        drop(self.node.end_claim_handler.set(Box::new(handler)));
    }

    /// Asks the other members to end a worker's waiting claim, and waits at most `timeout` for them.
    pub async fn end_claim(&self, worker: WorkerName, claim_id: String, timeout: Duration) {
        let request = &wire::EndClaimRequest { worker, claim_id };
        let others = self.status().nodes.into_iter().map(|node| node.id).filter(|node| *node != self.node_id());
        let calls = others.map(|node| async move {
            let channel =
                self.node.peers.channel(node, &leadership::address_of(&self.node.raft, node)?, Traffic::Output);
            let response: Result<wire::EndClaimResponse, _> = channel.call(wire::END_CLAIM, request, timeout).await;
            response.ok()
        });
        futures::future::join_all(calls).await;
    }

    /// Changes what this node reports about its load.
    pub fn update_load(&self, update: impl FnOnce(&mut NodeLoad)) {
        self.node.load.send_modify(update);
    }

    /// Asks a member for its load. If it does not respond, the result says why.
    pub async fn load_of(&self, node: NodeId) -> NodeLoad {
        let mut load = NodeLoad::default();
        if node == self.node_id() {
            load = self.node.load.borrow().clone();
        } else if let Some(address) = leadership::address_of(&self.node.raft, node) {
            let channel = self.node.peers.channel(node, &address, Traffic::Output);
            match channel.call(wire::LOAD, &wire::LoadRequest, self.timing().probe_timeout()).await {
                Ok(wire::LoadResponse(reported)) => load = reported,
                Err(error) => load.error = Some(error.to_string()),
            }
        } else {
            load.error = Some("it is not a member of the cluster".into());
        }
        load.node = node;
        load
    }

    /// Takes a snapshot soon, regardless of the policy, so that the log before it can be purged.
    pub async fn trigger_snapshot(&self) {
        // If openraft has stopped there is nothing to do.
        drop(self.node.raft.trigger().snapshot().await);
    }

    pub fn status(&self) -> Status {
        self.node.status()
    }

    pub fn node_id(&self) -> NodeId {
        self.node.identity.node()
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.node.identity.cluster()
    }

    /// The address the peer listener is bound to.
    pub fn peer_addr(&self) -> SocketAddr {
        self.peer_addr
    }

    /// Returns the last heartbeat and incarnation of every other member. Empty unless this node leads.
    pub fn peer_statuses(&self) -> BTreeMap<NodeId, PeerStatus> {
        self.node.heartbeats.peer_statuses()
    }

    /// Whether this node may start a delivery now. `applied` is the index up to which the dispatcher has followed the
    /// log's effects, or read the tables.
    pub fn may_deliver(&self, applied: u64) -> bool {
        self.node.heartbeats.may_deliver(applied)
    }

    /// Grants delivery leases to exactly these incarnations from now on. The state at index `granted_at` says that they
    /// are up. Leader only.
    pub fn grant_leases(&self, holders: BTreeMap<NodeId, u64>, granted_at: u64) {
        self.node.heartbeats.grant_to(holders, granted_at);
    }

    /// Reports to the leader that this node is about to stop, so that its work goes to other nodes.
    pub fn drain(&self) {
        self.node.heartbeats.drain();
    }

    /// Sets the delivery [`Capacity`] that this node reports to the leader.
    pub fn set_capacity(&self, capacity: Capacity) {
        self.node.heartbeats.set_capacity(capacity);
    }

    pub fn capacity(&self) -> Capacity {
        self.node.heartbeats.capacity()
    }

    /// Whether this node is about to stop.
    pub fn is_draining(&self) -> bool {
        self.node.heartbeats.is_draining()
    }

    /// Whether all nodes that deliver are about to stop, as far as this node knows.
    pub fn all_draining(&self) -> bool {
        self.node.self_check.all_draining()
    }

    /// Returns why this node can never take part in its cluster, if it has found that.
    pub fn exclusion(&self) -> Option<&'static str> {
        self.node.bootstrap.exclusion()
    }

    /// Whether this node knows that it was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        self.node.heartbeats.is_removed()
    }

    /// Returns how long after its last heartbeat a node is sure to hold no lease.
    pub fn lost_after(&self) -> Duration {
        self.node.heartbeats.lost_after()
    }

    pub fn incarnation(&self) -> u64 {
        self.node.heartbeats.incarnation()
    }

    /// How far this node's wall clock is ahead of its leader's, in milliseconds, as last measured.
    pub fn clock_skew(&self) -> Option<f64> {
        self.node.heartbeats.clock_skew_ms()
    }

    /// Whether this leader has measured that a member's clock is too far from its own.
    pub fn has_skewed_clock(&self, node: NodeId) -> bool {
        self.node.heartbeats.excessive_skew_ms(node).is_some()
    }

    /// False while this node leads with a clock that is too far from the other voters' clocks.
    pub fn is_clock_trusted(&self) -> bool {
        self.node.heartbeats.is_clock_trusted()
    }

    /// Returns the earliest end of the distrust that followed the last jump of this node's clock.
    pub fn clock_distrusted_until(&self) -> Option<Instant> {
        self.node.heartbeats.clock_distrusted_until()
    }

    pub fn timing(&self) -> &crate::Timing {
        self.node.peers.timing()
    }

    /// Returns the typical round trip to a member. Between two followers it may be from their last election.
    pub fn round_trip(&self, node: NodeId) -> Duration {
        self.node.peers.round_trip(node)
    }

    /// Lengthens a wait that suits a fast cluster by the measured time of a few commits.
    pub fn stretched(&self, wait: Duration) -> Duration {
        let commit = self.node.peers.longest_round_trip() + self.metrics().syncs.typical();
        wait + (commit * 6).min(MAX_STRETCH)
    }

    /// Returns this node's clock, set to the leader's while the two are further apart than is allowed.
    pub fn cluster_clock(&self) -> &Clock {
        self.node.heartbeats.cluster_clock()
    }

    /// Returns the time by which data counts as old. It ignores a step of the clock of over a week for a day.
    pub fn retention_time(&self) -> campanile_model::Timestamp {
        self.node.heartbeats.retention_time()
    }

    /// Whether the other voters' clocks have shown this leader's to be wrong.
    pub fn is_clock_rejected(&self) -> bool {
        self.node.heartbeats.is_clock_rejected()
    }

    pub fn clock(&self) -> &Clock {
        &self.node.clock
    }

    pub fn metrics(&self) -> &Metrics {
        &self.node.metrics
    }

    /// Returns the statistics of each of the node's databases.
    pub fn databases(&self) -> [(&'static str, Vec<Statistic>); 2] {
        [("log", self.node.log.statistics()), ("state", self.store().statistics())]
    }

    /// Waits for a fatal failure, and returns it.
    pub async fn failed(&self) -> Failure {
        self.node.supervisor.failed().await
    }

    /// Returns the supervisor, with which callers start further components of the node.
    pub fn supervisor(&self) -> &Supervisor {
        &self.node.supervisor
    }

    /// Stops the replica, and returns when the peer address is free again. Acknowledged writes are already durable.
    pub async fn shutdown(mut self) {
        self.node.supervisor.begin_shutdown();
        self.stop.send_replace(true);
        let node = &self.node;
        let publisher = &self.publisher;
        let running = &mut self.running;
        let ended = async {
            if let Err(error) = node.raft.shutdown().await {
                tracing::warn!(%error, "raft did not shut down cleanly");
            }
            if let Err(error) = compaction::record_log_end(&node.identity, &node.log, node.store.view().index()).await {
                tracing::warn!(%error, "cannot record the end of the log in the identity file");
            }
            publisher.close();
            // Nothing is ever sent: the loop ends when all senders are dropped.
            while running.changed().await.is_ok() {}
        };
        if seam::timeout(SHUTDOWN_TIMEOUT, ended).await.is_none() {
            tracing::warn!(after = ?SHUTDOWN_TIMEOUT, "raft did not shut down in time; no longer waiting for it");
            publisher.close();
        }
    }
}
