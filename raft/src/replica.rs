//! A running replica: starts the parts in their order, and is what the rest of the node talks to.

mod opening;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use campanile_model::{Command, Level, NodeId, Partition, Reply, RunId};
use campanile_seam::{self as seam, Clock, Failure, Supervisor, Threads};
use campanile_store::engine::{Disk, Statistic};
use campanile_store::{Effect, Store};
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use rand::RngExt;
use tokio::sync::{Semaphore, watch};

use crate::beats::{self, Beats};
use crate::config::ReplicaConfig;
use crate::effects::{EffectStream, Publisher};
use crate::error::{MembershipError, ProposeError, ReadError, StartError};
use crate::flushes;
use crate::formation::Formation;
use crate::identity::{Build, ClusterId, Found, Identity};
use crate::leadership::{self, Leadership};
use crate::levels::Levels;
use crate::membership::{self, Members};
use crate::metrics::Metrics;
use crate::network::client::{Peers, Traffic};
use crate::network::server;
use crate::network::wire::{self, AboutRun, AboutRunMessage, Asked, MembersMessage, Offer};
use crate::presence::Heard;
use crate::proposer::{self, Lane, Prepare, Proposer};
use crate::read_index::{self, Reads};
use crate::running::Running;
use crate::silence::Silence;
use crate::stamping::Stamping;
use crate::standing::{self, Standing};
use crate::state_machine::{Raft, StateMachine};
use crate::status::Status;
use opening::{check, open, raft_config};

/// How long another node may take to say what it knows of a run, beside what it waits for more.
const TOLD_WITHIN: Duration = Duration::from_secs(5);
/// How long the parts may take to end. Only a disk that hangs can make them: what is acknowledged is on it already.
const END_WITHIN: Duration = Duration::from_secs(10);

/// A node's share of the cluster. Clones are the same replica.
#[derive(Clone)]
pub struct Replica {
    node: Arc<Running>,
    publisher: Publisher,
    leadership: watch::Receiver<Leadership>,
    peer_addr: SocketAddr,
    stop: watch::Sender<bool>,
    /// Those that it was started on. Work for others, such as requests, is done there too.
    threads: Threads,
    /// Closes when the peer listener has, and the batcher has let go of the store.
    running: watch::Receiver<()>,
}

impl Replica {
    /// Opens what is on the disk, binds the peer listener and starts. An empty node is then brought into a cluster in
    /// the background: until it is, [`Replica::leadership`] names no leader.
    ///
    /// Boxed: an `async fn` is compiled, with all that it starts, by each crate that awaits it, and this one starts openraft.
    pub fn start(
        config: ReplicaConfig,
        disk: Arc<dyn Disk>,
        prepare: Arc<dyn Prepare>,
        clock: Clock,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::start_parts(config, disk, prepare, clock))
    }

    async fn start_parts(
        config: ReplicaConfig,
        disk: Arc<dyn Disk>,
        prepare: Arc<dyn Prepare>,
        clock: Clock,
    ) -> Result<Self, StartError> {
        check(&config)?;
        let metrics = Arc::new(Metrics::default());
        let supervisor = Supervisor::default();
        let listener = seam::Listener::bind(&config.peer_listen).await;
        let listener = listener.map_err(|source| StartError::Listen { address: config.peer_listen.clone(), source })?;
        let peer_addr = listener.local_addr()?;

        let build =
            Build { partition: config.partition, levels: Levels::new(config.max_level), tls: config.tls.clone() };
        let opened = {
            let (disk, metrics, supervisor) = (disk.clone(), metrics.clone(), supervisor.clone());
            let build = build.clone();
            let cache_bytes = config.limits.log_cache_bytes;
            seam::run_blocking(move || open(disk, &build, cache_bytes, metrics, supervisor)).await?
        };
        let (log, store) = opened?;
        let watching = supervisor.clone();
        store.on_failed_read(move |error| watching.raise(format!("reading the state: {error}")));
        let found =
            Found { log: (!log.is_empty()).then(|| log.last_index().unwrap_or(0)), state: store.mark()?.1.is_some() };
        let levels = build.levels.clone();
        let level = levels.follow(store.level()).map_err(StartError::from);
        let identity = level.and_then(|()| Identity::open(disk, config.node, build, found));
        let identity = identity.and_then(|identity| match log.owner(config.node)? {
            owner if owner == config.node => Ok(identity),
            found => Err(StartError::OtherLog { found, configured: config.node }),
        });
        let identity = identity.and_then(|identity| match (store.mark()?.0, log.purged_index()) {
            (found, purged) if found < purged => Err(StartError::StateLost { found, purged }),
            _ => Ok(identity),
        });
        // What has begun ends with a refusal, and that is no fault of its own.
        let identity = identity.inspect_err(|_| supervisor.expect_the_end())?;

        let publisher = Publisher::new(metrics.clone());
        let machine =
            StateMachine::start(store.clone(), levels.clone(), publisher.clone(), metrics.clone(), supervisor.clone());
        let machine = machine.inspect_err(|_| supervisor.expect_the_end())?;
        let position = machine.position();
        let peers = Peers::new(identity.clone(), metrics.clone(), config.timing, log.elections());
        let raft_config = Arc::new(raft_config(&config)?);
        let raft = Raft::new(config.node.0, raft_config, peers.clone(), log.clone(), machine).await;
        let raft = raft.map_err(|error| StartError::Raft(error.to_string()))?;

        let (stop, stopping) = watch::channel(false);
        let (running_sender, running) = watch::channel(());
        let (leadership_sender, leadership) = watch::channel(Leadership::default());
        supervisor.start("leadership", leadership::follow(raft.clone(), position.clone(), leadership_sender));
        let remeasure = config.timing.beat * beats::REMEASURE_BEATS;
        let stamping = Stamping::new(clock.clone(), config.max_clock_skew, remeasure);
        let silence = Silence::new(clock.clone(), config.timing.election_max);
        let parts = proposer::Parts {
            raft: raft.clone(),
            store: store.clone(),
            prepare,
            peers: peers.clone(),
            leadership: leadership.clone(),
            stamping: stamping.clone(),
            clock: clock.clone(),
            silence: silence.clone(),
            limits: config.limits,
            levels: levels.clone(),
            metrics: metrics.clone(),
            stopping: stopping.clone(),
            supervisor: supervisor.clone(),
        };
        let proposer = Proposer::start(parts, running_sender.clone())?;
        let parts = read_index::Parts {
            raft: raft.clone(),
            peers: peers.clone(),
            leadership: leadership.clone(),
            position: position.clone(),
            clock: clock.clone(),
            silence: silence.clone(),
            metrics: metrics.clone(),
            stopping: stopping.clone(),
        };
        let reads = Reads::start(parts, &supervisor);
        let beats = Beats::new(beats::Parts {
            node: config.node,
            incarnation: seam::rng().random_range(1..u64::MAX),
            raft: raft.clone(),
            peers: peers.clone(),
            leadership: leadership.clone(),
            position: position.clone(),
            clock: clock.clone(),
            timing: config.timing,
            levels: levels.clone(),
            max_clock_skew: config.max_clock_skew,
            stamping,
            silence,
            applied_until: store.view().time(),
        });
        let formation = Formation::new(
            identity.clone(),
            config.clone(),
            raft.clone(),
            log.clone(),
            peers.clone(),
            clock.clone(),
            supervisor.clone(),
        );
        let members = Members::new(membership::Parts {
            identity: identity.clone(),
            raft: raft.clone(),
            peers: peers.clone(),
            beats: beats.clone(),
            leadership: leadership.clone(),
            store: store.clone(),
            proposer: proposer.clone(),
        });
        let standing = Standing::new(standing::Parts {
            node: config.node,
            listed: config.cluster.clone(),
            raft: raft.clone(),
            log: log.clone(),
            store: store.clone(),
            peers: peers.clone(),
            beats: beats.clone(),
            leadership: leadership.clone(),
            clock: clock.clone(),
            supervisor: supervisor.clone(),
        });
        let (cluster, log_is_whole) = futures::future::join(formation.check_cluster(), standing.check()).await;
        if let Err(error) = cluster.and(log_is_whole) {
            // Nothing has been answered to anybody yet.
            supervisor.expect_the_end();
            stop.send_replace(true);
            drop(raft.shutdown().await);
            return Err(error);
        }
        supervisor.start("beats", beats.clone().run(stopping.clone()));
        supervisor.spawn("catching up", beats.clone().catch_up(reads.clone(), stopping.clone()));
        let (forming, mut until) = (formation.clone().run(stopping.clone()), stopping.clone());
        supervisor.start("formation", async move {
            // Done when the node belongs to a cluster.
            forming.await;
            drop(until.wait_for(|stopping| *stopping).await);
        });
        supervisor.start("standing", standing.clone().run(stopping.clone()));
        supervisor.start("membership", members.clone().finish_changes(stopping.clone()));
        let flushes = flushes::run(
            raft.clone(),
            log.clone(),
            identity.clone(),
            config.snapshots,
            clock.clone(),
            metrics.clone(),
            stopping.clone(),
        );
        let watching = supervisor.clone();
        supervisor.start("flushes", async move {
            if let Err(error) = flushes.await {
                watching.raise(format!("identity file: {error}"));
            }
        });
        supervisor.start("the watch over raft", watch_core(raft.clone(), supervisor.clone(), stopping.clone()));
        let node = Arc::new(Running {
            identity,
            log,
            store,
            raft,
            proposer,
            reads,
            beats,
            members,
            formation,
            standing,
            clock,
            asks_callers: config.asks_callers,
            keep_alive: config.timing.keep_alive,
            peers,
            reach_within: config.timing.election_min,
            metrics,
            supervisor,
            receiving: Semaphore::new(1),
            about_runs: OnceLock::new(),
        });
        let server = server::serve(listener, node.clone(), stopping);
        node.supervisor.start("the peer server", async move {
            server.await;
            drop(running_sender);
        });
        let threads = Threads::current();
        Ok(Self { node, publisher, leadership, peer_addr, stop, threads, running })
    }

    /// Commits commands in one log entry (shared with others of the lane) and answers one reply for each. Works on any
    /// node. What conflicts with something committed meanwhile is prepared again a few times before that is the answer.
    pub async fn propose(&self, lane: Lane, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        self.node.proposer.propose(lane, commands).await
    }

    /// As [`Self::propose`], for what this node decided as the leader: refused at once if it leads no more.
    pub async fn propose_as_leader(&self, lane: Lane, commands: Vec<Command>) -> Result<Vec<Reply>, ProposeError> {
        self.node.proposer.propose_as_leader(lane, commands).await
    }

    /// After it, `store().view()` holds every write acknowledged anywhere before the call.
    pub async fn read_barrier(&self) -> Result<(), ReadError> {
        if self.is_removed() {
            return Err(ReadError::Removed);
        }
        self.node.reads.barrier().await
    }

    /// Waits until this node has applied the entry of this index. Whether it did in time.
    pub async fn reached(&self, index: u64, within: Duration) -> bool {
        self.node.reads.reached(index, within).await
    }

    pub fn partition(&self) -> Partition {
        self.node.identity.partition()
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

    /// Effects of what is applied from now on, in batches of which something `concerns` the subscriber; at most `capacity` of
    /// them wait.
    pub fn subscribe(&self, name: &'static str, capacity: usize, concerns: fn(&Effect) -> bool) -> EffectStream {
        self.publisher.subscribe(name, capacity, concerns)
    }

    /// Makes a node that was started with `join` a member, once it has caught up: a voter, or a learner, which delivers as
    /// voters do. A learner becomes a voter by being added again.
    pub async fn add_node(&self, node: NodeId, peer: String, votes: bool) -> Result<(), MembershipError> {
        if !votes && self.levels().current() < Level::COMMANDS {
            let reason = "not all nodes run a build yet that knows of members without a vote";
            return Err(MembershipError::Refused(reason.into()));
        }
        self.change(if votes { MembersMessage::Add { node, peer } } else { MembersMessage::AddLearner { node, peer } })
            .await
    }

    pub async fn remove_node(&self, node: NodeId) -> Result<(), MembershipError> {
        self.change(MembersMessage::Remove { node }).await
    }

    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
        self.change(MembersMessage::Transfer { to }).await
    }

    async fn change(&self, change: MembersMessage) -> Result<(), MembershipError> {
        let members = self.node.members.clone();
        let changed = self.threads.run(async move { members.change(change).await }).await;
        changed.unwrap_or_else(|_| Err(MembershipError::Refused("the node is stopping".into())))
    }

    /// Says how other nodes are told what only this one knows of a run. What counts is what was said first.
    pub fn tell_of_runs(
        &self,
        tell: impl Fn(RunId, Asked) -> BoxFuture<'static, Result<AboutRun, String>> + Send + Sync + 'static,
    ) {
        drop(self.node.about_runs.set(Box::new(tell)));
    }

    /// What only another node knows of a run. An error says why it does not answer. All of this is done on the caller's threads,
    /// and ends when he goes.
    pub async fn about_run(&self, node: NodeId, run: RunId, asked: Asked) -> Result<AboutRun, String> {
        let address = leadership::address_of(&self.node.raft, node).ok_or("it is no member")?;
        let channel = self.node.peers.channel(node, &address, Traffic::Output);
        let waits = match asked {
            Asked::Printed { wait, .. } | Asked::PrintedBy { wait, .. } => wait.to_std(),
            Asked::HeldBy => Duration::ZERO,
        };
        let answer = channel.call(wire::ABOUT_RUN, &AboutRunMessage { run, asked }, waits + TOLD_WITHIN).await;
        answer.map_err(|error| error.to_string())
    }

    /// Takes a snapshot soon, whatever the policy says; the log before it then goes.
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

    /// Leader: when each other member was last heard, and its incarnation.
    pub fn heard(&self) -> BTreeMap<NodeId, Heard> {
        self.node.beats.heard()
    }

    /// Whether this node may start a delivery now. `known` is the index up to which the dispatcher has followed the
    /// log's effects, or read the tables.
    pub fn may_deliver(&self, known: u64) -> bool {
        self.node.beats.may_deliver(known)
    }

    /// Leader: from now on exactly these incarnations get leases to deliver under; the tables at this index say that
    /// they are up.
    pub fn grant_leases(&self, holders: BTreeMap<NodeId, u64>, holders_at: u64) {
        self.node.beats.grant_to(holders, holders_at);
    }

    /// Tells the leader that this node is about to stop, so that what it would be given goes to others.
    pub fn drain(&self) {
        self.node.beats.drain();
    }

    /// What this node offers to deliver: see [`Offer`].
    pub fn offer(&self, offer: Offer) {
        self.node.beats.offer(offer);
    }

    pub fn offered(&self) -> Offer {
        self.node.beats.offered()
    }

    /// Whether this node is about to stop.
    pub fn drains(&self) -> bool {
        self.node.beats.drains()
    }

    /// Whether all nodes that deliver are about to stop, as far as this one has been told.
    pub fn nobody_stays(&self) -> bool {
        self.node.standing.nobody_stays()
    }

    /// Whether this node has been taken out of the cluster, as far as it knows.
    pub fn is_removed(&self) -> bool {
        self.node.beats.has_left()
    }

    /// A node that the leader has not heard for so long has no lease left.
    pub fn lost_after(&self) -> Duration {
        self.node.beats.lost_after()
    }

    pub fn incarnation(&self) -> u64 {
        self.node.beats.incarnation()
    }

    /// How far this node's wall clock is ahead of its leader's, in milliseconds, as last measured.
    pub fn clock_skew(&self) -> Option<f64> {
        self.node.beats.clock_skew_ms()
    }

    /// False while this node leads with a clock too far from the other voters'.
    pub fn stamping_allowed(&self) -> bool {
        self.node.beats.stamping_allowed()
    }

    /// Until when this node distrusted its clock, at least, because it had jumped.
    pub fn clock_distrusted_until(&self) -> Option<Instant> {
        self.node.beats.clock_distrusted_until()
    }

    pub fn clock(&self) -> &Clock {
        &self.node.clock
    }

    pub fn metrics(&self) -> &Metrics {
        &self.node.metrics
    }

    /// How each of the node's databases does.
    pub fn databases(&self) -> [(&'static str, Vec<Statistic>); 2] {
        [("log", self.node.log.statistics()), ("state", self.store().statistics())]
    }

    /// Waits until the node must stop, and says why.
    pub async fn failed(&self) -> Failure {
        self.node.supervisor.failed().await
    }

    /// A caller that adds parts to the node starts them with it.
    pub fn supervisor(&self) -> &Supervisor {
        &self.node.supervisor
    }

    /// Stops taking part, and returns when another replica may listen on the address. What is acknowledged is on disk
    /// already.
    pub async fn shutdown(mut self) {
        self.node.supervisor.expect_the_end();
        self.stop.send_replace(true);
        let (node, publisher, running) = (&self.node, &self.publisher, &mut self.running);
        let ended = async {
            if let Err(error) = node.raft.shutdown().await {
                tracing::warn!(%error, "raft ended badly");
            }
            if let Err(error) = flushes::note_reach(&node.identity, &node.log, node.store.view().index()).await {
                tracing::warn!(%error, "how far the log reaches was not written down");
            }
            publisher.close();
            // Nothing is ever sent: this ends with an error, when the sender is gone.
            while running.changed().await.is_ok() {}
        };
        if seam::timeout(END_WITHIN, ended).await.is_none() {
            tracing::warn!(after = ?END_WITHIN, "consensus has not ended; it is not waited for any longer");
            publisher.close();
        }
    }
}

/// openraft stops for good on its first storage error; the node must not outlive it.
///
/// It is watched by what changes with its leader and its members, and ends when it does. All that it tells of itself it tells
/// with each of its ticks, eighty times a second.
async fn watch_core(raft: Raft, supervisor: Supervisor, mut stopping: watch::Receiver<bool>) {
    let mut metrics = raft.server_metrics();
    let ended = async { while metrics.changed().await.is_ok() {} };
    tokio::select! {
        biased;
        _ = stopping.wait_for(|stopping| *stopping) => return,
        () = ended => {}
    }
    // It says why before it ends.
    let metrics = raft.metrics();
    let state = metrics.borrow_watched().running_state.clone();
    supervisor.raise(match state {
        Err(error) => format!("raft: {error}"),
        Ok(()) => "raft has stopped".into(),
    });
}
