//! What others know of this node, and it cannot know by itself.
//!
//! 1. That it was taken out of the cluster: its log ends before the entry that says so.
//! 2. That its log lacks entries which it has acknowledged. To anyone who reads a disk that was put back to an older state, it is
//!    like any other; but the leader has counted on those entries, and the node's vote could lose them. The leader counts
//!    only on entries that it knows this node has.
//! 3. That all nodes are about to stop, so that nobody takes what this one would leave to others.
//! 4. Who answers, while nobody leads.
//!
//! Members are asked at the start, before this node answers anybody. Later the leader is, now and then; and everybody, while
//! no leader answers. A build that does not know the question refuses it, and tells nothing.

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
use crate::leadership::Leadership;
use crate::log_store::LogStore;
use crate::network::channel::CallError;
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, SelfCheckRequest, SelfCheckResponse};
use crate::state_machine::{Position, Raft};

/// Between two looks at whether anybody leads; and between two questions of a node that is about to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const DRAINING_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A leader that answers is asked again after so long.
const LEADER_INTERVAL: Duration = Duration::from_secs(2);
/// How long a member may take to answer.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1000);

/// Asks what others know of this node, and answers them. Clones are the same.
#[derive(Clone)]
pub struct SelfCheck {
    inner: Arc<Inner>,
}

struct Inner {
    deps: Deps,
    state: Mutex<State>,
}

/// What it is asked and answered with.
pub struct Deps {
    pub node: NodeId,
    /// Whom this node was told of when it was started.
    pub listed: BTreeMap<NodeId, String>,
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
    /// Who has answered when it was asked last, while nobody led.
    reachable: BTreeMap<NodeId, bool>,
    /// The leader that was asked last, and when.
    last_asked: Option<(NodeId, Instant)>,
    all_draining: bool,
}

impl SelfCheck {
    pub fn new(deps: Deps) -> Self {
        Self { inner: Arc::new(Inner { deps, state: Mutex::default() }) }
    }

    /// Refuses to start with a log that lacks what the leader has counted on.
    pub async fn check(&self) -> Result<(), StartError> {
        let inner = &self.inner;
        if inner.deps.log.is_empty() {
            return Ok(());
        }
        let responses = inner.ask_all(inner.others()).await;
        responses.into_iter().find_map(|(by, response)| inner.handle_response(by, &response)).map_or(Ok(()), Err)
    }

    /// Asks until the node stops, or has been taken out of the cluster.
    pub async fn run(self, mut stopping: watch::Receiver<bool>) {
        let inner = self.inner;
        let heartbeats = &inner.deps.heartbeats;
        let (mut leadership, mut draining) = (inner.deps.leadership.clone(), heartbeats.watch_draining());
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
                // The sender is held by the beats.
                _ = draining.changed() => {}
            }
        }
        drop(stopping.wait_for(|stopping| *stopping).await);
    }

    /// Answers another node.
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

    /// Whether all nodes that deliver are about to stop, as far as this one has been told.
    pub fn all_draining(&self) -> bool {
        self.inner.deps.heartbeats.all_draining() || self.inner.state().all_draining
    }

    /// Since when no leader answers this node, if none does.
    pub fn leaderless_since(&self) -> Option<Timestamp> {
        self.inner.state().leaderless_since
    }

    /// Whether a member answers this node. Only asked, and known, while nobody leads.
    pub fn is_reachable(&self, node: NodeId) -> Option<bool> {
        let state = self.inner.state();
        state.leaderless_since?;
        if node == self.inner.deps.node { Some(true) } else { state.reachable.get(&node).copied() }
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// The other members and where they are, by the newest membership that this node knows.
    fn others(&self) -> Vec<(NodeId, String)> {
        let metrics = self.deps.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let members = metrics.membership_config.nodes().map(|(id, node)| (NodeId(*id), node.peer.clone()));
        let mut members: BTreeMap<NodeId, String> = members.collect();
        if members.is_empty() {
            // openraft has only just begun.
            members.clone_from(&self.deps.listed);
        }
        members.remove(&self.deps.node);
        members.into_iter().collect()
    }

    async fn poll(&self) {
        let deps = &self.deps;
        let is_leader = deps.leadership.borrow().is_leader;
        // A leader that is taken out goes on until the others have heard of it.
        if !is_leader && self.was_removed(deps.node) {
            return self.mark_removed();
        }
        let (leader, now) = (deps.heartbeats.reachable_leader(), deps.clock.instant());
        // One that has yet to be taken in is refused by everybody.
        let mut targets = if deps.log.is_empty() { Vec::new() } else { self.others() };
        {
            let mut state = self.state();
            if let Some(leader) = leader {
                (state.leaderless_since, state.reachable) = (None, BTreeMap::new());
                let is_fresh = |at: Instant| now.saturating_duration_since(at) < LEADER_INTERVAL;
                let is_asked = state.last_asked.is_some_and(|(asked, at)| asked == leader && is_fresh(at));
                if leader == deps.node || is_asked && !deps.heartbeats.is_draining() {
                    return;
                }
                state.last_asked = Some((leader, now));
                targets.retain(|(node, _)| *node == leader);
            } else if state.leaderless_since.is_none() {
                state.leaderless_since = Some(deps.clock.now());
            }
        }
        for (by, response) in self.ask_all(targets).await {
            if let Some(error) = self.handle_response(by, &response) {
                deps.supervisor.raise(error.to_string());
            }
        }
    }

    async fn ask_all(&self, targets: Vec<(NodeId, String)>) -> Vec<(NodeId, SelfCheckResponse)> {
        let requests = targets.iter().map(|(node, address)| self.ask(*node, address));
        join_all(requests).await.into_iter().flatten().collect()
    }

    async fn ask(&self, node: NodeId, address: &str) -> Option<(NodeId, SelfCheckResponse)> {
        let channel = self.deps.peers.channel(node, address, Traffic::Control);
        let request = SelfCheckRequest { node: self.deps.node };
        let response: Result<SelfCheckResponse, CallError> =
            channel.call(wire::SELF_CHECK, &request, REQUEST_TIMEOUT).await;
        let is_reachable = matches!(response, Ok(_) | Err(CallError::Refused { .. }));
        self.state().reachable.insert(node, is_reachable);
        Some((node, response.ok()?))
    }

    /// Takes an answer in. Something, if this node must not go on.
    fn handle_response(&self, by: NodeId, response: &SelfCheckResponse) -> Option<StartError> {
        // Who is not about to stop, stays: it was asked about before it was heard to be back, and is not to remember that.
        self.state().all_draining |= response.all_draining && self.deps.heartbeats.is_draining();
        if response.removed {
            self.mark_removed();
            return None;
        }
        let (last, term) = self.deps.log.last_index_and_term();
        // What is applied is here, whatever has become of the log.
        let found = last.max(self.deps.store.view().index());
        // A leader whose term is over does not know what the next one has cut off.
        let until = response.acknowledged.filter(|until| response.term >= term && *until > found)?;
        Some(StartError::LogReverted { by, until, found })
    }

    /// This node is no member any more: it asks for no votes, and tells nobody that it is there.
    fn mark_removed(&self) {
        if self.deps.heartbeats.mark_removed() {
            self.deps.raft.runtime_config().elect(false);
            tracing::error!(
                node = %self.deps.node,
                "this node was removed from the cluster, for good: stop it, and delete its data"
            );
        }
    }

    /// Whether a node was a member and is none any more, by what this one has applied.
    fn was_removed(&self, node: NodeId) -> bool {
        let store = &self.deps.store;
        if !store.view().nodes().is_ok_and(|rows| rows.iter().any(|row| row.id == node)) {
            return false;
        }
        // Read after the rows: anyone who had one by then had been taken in.
        let Ok((_, applied_meta)) = store.last_applied() else { return false };
        Position::decode(applied_meta.as_deref()).is_ok_and(|position| {
            let members = position.membership;
            members.nodes().next().is_some() && members.get_node(&node.0).is_none()
        })
    }
}
