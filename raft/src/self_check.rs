//! Asks peers for facts about this node that it cannot know by itself.
//!
//! 1. Whether it was removed from the cluster. Its own log ends before the entry that says so.
//! 2. Whether its log lacks entries that it has acknowledged. A disk that was restored from an older copy looks valid,
//!    but the leader has counted on those entries, and this node's vote could lose them. Only the leader knows how far
//!    the node has acknowledged, so the node records what it is told.
//! 3. Whether all nodes are draining, so that none would take over this node's work.
//! 4. Which members are reachable while there is no leader.
//!
//! All members are asked at the start, before this node serves any call. Later the leader is asked periodically, or all
//! members while no leader responds.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use campanile_model::{NodeId, Timestamp};
use campanile_seam::{Clock, Supervisor};
use campanile_store::Store;
use futures::future::join_all;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use openraft::vote::RaftLeaderId;
use tokio::sync::watch;

use crate::error::StartError;
use crate::heartbeat::Heartbeats;
use crate::identity::Identity;
use crate::leadership::Leadership;
use crate::log_store::LogStore;
use crate::network::channel::CallError;
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, SelfCheckRequest, SelfCheckResponse};
use crate::state_machine::{Position, Raft};

/// The interval between checks for a leader. A draining node uses the shorter one, and asks the leader each time.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const DRAINING_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between requests to a leader that responds.
const LEADER_INTERVAL: Duration = Duration::from_secs(2);

/// Sends and serves self-check requests. Clones share the state.
#[derive(Clone)]
pub struct SelfCheck {
    inner: Arc<Inner>,
}

struct Inner {
    deps: Deps,
    state: Mutex<State>,
}

/// The arguments of [`SelfCheck::new`].
pub struct Deps {
    pub identity: Identity,
    pub members_at_start: BTreeMap<NodeId, String>,
    pub raft: Raft,
    pub log: LogStore,
    pub store: Store,
    pub peers: Peers,
    pub heartbeats: Heartbeats,
    pub leadership: watch::Receiver<Leadership>,
    pub clock: Clock,
    pub supervisor: Supervisor,
}

#[derive(Default)]
struct State {
    leaderless_since: Option<Timestamp>,
    /// Whether each member responded to its last request, while there was no leader.
    reachable: BTreeMap<NodeId, bool>,
    /// The leader that was asked last, and when.
    last_asked: Option<(NodeId, Instant)>,
    all_draining: bool,
}

impl SelfCheck {
    pub fn new(deps: Deps) -> Self {
        Self { inner: Arc::new(Inner { deps, state: Mutex::default() }) }
    }

    /// Fails if the log lacks entries that the leader has counted on. Called before the node serves any call.
    pub async fn check(&self) -> Result<(), StartError> {
        let inner = &self.inner;
        if inner.deps.log.is_empty() {
            return Ok(());
        }
        inner.check_with(inner.others()).await
    }

    /// Polls the peers until the node stops or has been removed from the cluster.
    pub async fn run(self, mut stopping: watch::Receiver<bool>) {
        let inner = self.inner;
        let heartbeats = &inner.deps.heartbeats;
        let mut leadership = inner.deps.leadership.clone();
        let mut draining = heartbeats.watch_draining();
        while !heartbeats.is_removed() {
            let round = async {
                inner.poll().await;
                inner
                    .deps
                    .clock
                    .sleep(if heartbeats.is_draining() { DRAINING_POLL_INTERVAL } else { POLL_INTERVAL })
                    .await;
            };
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => return,
                () = round => {}
                changed = leadership.changed() => if changed.is_err() { return },
                // `Heartbeats` owns the sender, so it never closes.
                _ = draining.changed() => {}
            }
        }
        drop(stopping.wait_for(|stopping| *stopping).await);
    }

    /// Handles another node's request.
    pub fn serve(&self, request: SelfCheckRequest) -> SelfCheckResponse {
        let SelfCheckRequest { node } = request;
        let (term, acknowledged) = {
            let metrics = self.inner.deps.raft.metrics();
            let metrics = metrics.borrow_watched();
            let matched = metrics.replication.as_ref().and_then(|all| all.get(&node.0).copied().flatten());
            let matched = matched.filter(|_| metrics.state == ServerState::Leader);
            (metrics.vote.leader_id().term(), matched.map(|id| id.index))
        };
        let all_draining = self.inner.deps.heartbeats.all_draining();
        SelfCheckResponse { term, acknowledged, removed: self.inner.was_removed(node), all_draining }
    }

    /// Whether all nodes that deliver are about to stop, as far as this node knows.
    pub fn all_draining(&self) -> bool {
        self.inner.deps.heartbeats.all_draining() || self.inner.state().all_draining
    }

    /// Returns since when no leader has responded to this node, if none does.
    pub fn leaderless_since(&self) -> Option<Timestamp> {
        self.inner.state().leaderless_since
    }

    /// Whether a member responds to this node. Only known while there is no leader.
    pub fn is_reachable(&self, node: NodeId) -> Option<bool> {
        let state = self.inner.state();
        state.leaderless_since?;
        if node == self.inner.deps.identity.node() { Some(true) } else { state.reachable.get(&node).copied() }
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Returns the other members and their addresses, according to the newest membership that this node knows.
    fn others(&self) -> Vec<(NodeId, String)> {
        let metrics = self.deps.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.nodes().map(|(id, node)| (NodeId(*id), node.peer.clone()));
        let mut members: BTreeMap<NodeId, String> = members.collect();
        if members.is_empty() {
            // openraft has only just started.
            members.clone_from(&self.deps.members_at_start);
        }
        members.remove(&self.deps.identity.node());
        members.into_iter().collect()
    }

    async fn poll(&self) {
        let deps = &self.deps;
        let is_leader = deps.leadership.borrow().is_leader;
        // A removed leader continues until the other nodes have learned of its removal.
        if !is_leader && self.was_removed(deps.identity.node()) {
            return self.mark_removed();
        }
        let leader = deps.heartbeats.reachable_leader();
        let now = deps.clock.instant();
        // All peers would refuse a node that has not been added yet.
        let mut targets = if deps.log.is_empty() { Vec::new() } else { self.others() };
        {
            let mut state = self.state();
            if let Some(leader) = leader {
                state.leaderless_since = None;
                state.reachable = BTreeMap::new();
                let is_fresh = |at: Instant| now.saturating_duration_since(at) < LEADER_INTERVAL;
                let is_asked = state.last_asked.is_some_and(|(asked, at)| asked == leader && is_fresh(at));
                if leader == deps.identity.node() || is_asked && !deps.heartbeats.is_draining() {
                    return;
                }
                state.last_asked = Some((leader, now));
                targets.retain(|(node, _)| *node == leader);
            } else if state.leaderless_since.is_none() {
                state.leaderless_since = Some(deps.clock.now());
            }
        }
        if let Err(error) = self.check_with(targets).await {
            deps.supervisor.raise(error.to_string());
        }
    }

    /// Asks these members. Fails if this node must stop, and then keeps it from starting again.
    async fn check_with(&self, targets: Vec<(NodeId, String)>) -> Result<(), StartError> {
        let checks = targets.iter().map(|(node, address)| async {
            let response = self.ask(*node, address).await?;
            let proof = self.handle_response(*node, &response)?;
            Some(self.deps.identity.refuse(proof).await)
        });
        join_all(checks).await.into_iter().flatten().next().map_or(Ok(()), Err)
    }

    async fn ask(&self, node: NodeId, address: &str) -> Option<SelfCheckResponse> {
        let channel = self.deps.peers.channel(node, address, Traffic::Control);
        let request = SelfCheckRequest { node: self.deps.identity.node() };
        let response: Result<SelfCheckResponse, CallError> =
            channel.call(wire::SELF_CHECK, &request, self.deps.peers.timing().probe_timeout()).await;
        let is_reachable = matches!(response, Ok(_) | Err(CallError::Refused { .. }));
        self.state().reachable.insert(node, is_reachable);
        response.ok()
    }

    /// Processes a response. Returns an error if this node must stop.
    fn handle_response(&self, by: NodeId, response: &SelfCheckResponse) -> Option<StartError> {
        // Keep this only while draining. For a node that has just restarted, the response may predate its first
        // heartbeat.
        self.state().all_draining |= response.all_draining && self.deps.heartbeats.is_draining();
        if response.removed {
            self.mark_removed();
            return None;
        }
        let (last, term) = self.deps.log.last_index_and_term();
        // Applied entries are present, whatever happened to the log.
        let found = last.max(self.deps.store.view().index());
        // A former leader does not know which entries its successor has truncated.
        let until = response.acknowledged.filter(|until| response.term >= term && *until > found)?;
        Some(StartError::LogReverted { by, until, found })
    }

    /// Handles this node's removal: it starts no more elections and sends no more heartbeats.
    fn mark_removed(&self) {
        if self.deps.heartbeats.mark_removed() {
            self.deps.raft.runtime_config().elect(false);
            tracing::error!(
                node = %self.deps.identity.node(),
                "this node was removed from the cluster permanently: stop it, and delete its data"
            );
        }
    }

    /// Whether a node was removed from the cluster, according to the applied state.
    fn was_removed(&self, node: NodeId) -> bool {
        let store = &self.deps.store;
        if !store.view().nodes().is_ok_and(|rows| rows.iter().any(|row| row.id == node)) {
            return false;
        }
        // Read the membership after the rows: a node that had a row by then had already been added.
        let Ok((_, applied_meta)) = store.last_applied() else { return false };
        Position::decode(applied_meta.as_deref()).is_ok_and(|position| {
            let members = position.membership;
            members.nodes().next().is_some() && members.get_node(&node.0).is_none()
        })
    }
}
