//! Cluster bootstrap, which must never create a second cluster from the same nodes.
//!
//! All initial nodes are given the same list. The node with the lowest id bootstraps, and only if every listed node
//! responds and none has data. It generates the cluster id, has every node persist it, and then initializes Raft.
//!
//! An empty node that finds a cluster with data takes no part in it: its disk may have been lost, with votes and
//! entries that the cluster depends on. It must be added under a new id (`--join`, `cluster add`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use campanile_model::NodeId;
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::cluster_id::ClusterId;
use crate::config::ReplicaConfig;
use crate::error::StartError;
use crate::identity::Identity;
use crate::log_store::LogStore;
use crate::network::client::{Peers, Traffic};
use crate::network::wire::{self, BootstrapRequest, BootstrapResponse, HelloResponse};
use crate::state_machine::Raft;
use crate::types::PeerNode;
use campanile_seam::{Clock, Supervisor, run_blocking};

/// The interval between rounds of hello calls.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// A waiting node logs once in this many rounds.
const LOG_EVERY: u32 = 120;
const EXCLUDED: &str = "this data directory is empty, but the cluster already has data, so this node will not take \
    part. If its disk was lost, start it under a new id with --join, run `cluster add` for that id, and remove the old id";

/// Bootstraps or joins a cluster, and serves the calls for both. Clones share the state.
#[derive(Clone)]
pub struct Bootstrap {
    inner: Arc<Inner>,
}

struct Inner {
    identity: Identity,
    config: ReplicaConfig,
    raft: Raft,
    log: LogStore,
    peers: Peers,
    clock: Clock,
    supervisor: Supervisor,
    is_excluded: AtomicBool,
}

/// What an empty node does after a round of hello calls.
#[derive(Debug, PartialEq, Eq)]
enum BootstrapDecision {
    /// All listed nodes are up and empty, and this node has the lowest id.
    Initialize,
    /// Another node bootstraps, or some nodes are not up yet.
    Wait,
    /// A cluster with data exists, and this node does not belong to it.
    Excluded { by: NodeId },
}

impl Bootstrap {
    pub fn new(
        identity: Identity,
        config: ReplicaConfig,
        raft: Raft,
        log: LogStore,
        peers: Peers,
        clock: Clock,
        supervisor: Supervisor,
    ) -> Self {
        Self {
            inner: Arc::new(Inner {
                identity,
                config,
                raft,
                log,
                peers,
                clock,
                supervisor,
                is_excluded: AtomicBool::new(false),
            }),
        }
    }

    /// Returns why this node can never take part in its cluster, if it has found that.
    pub fn exclusion(&self) -> Option<&'static str> {
        self.inner.is_excluded.load(Ordering::Relaxed).then_some(EXCLUDED)
    }

    /// Returns this node's current API address. The membership keeps the address from when the node was added.
    pub fn api(&self) -> &str {
        &self.inner.config.api_advertise
    }

    /// Describes this node, in response to a hello call.
    pub fn hello(&self) -> HelloResponse {
        let inner = &self.inner;
        let metrics = inner.raft.server_metrics();
        let voters = metrics.borrow_watched().membership_config.voter_ids().map(NodeId).collect();
        HelloResponse {
            node: inner.identity.node(),
            api: inner.config.api_advertise.clone(),
            cluster: inner.identity.cluster().map(|cluster| cluster.0),
            empty: inner.log.is_empty(),
            voters,
            wall: inner.clock.now(),
            max_level: inner.identity.levels().newest(),
        }
    }

    /// Handles the request of the bootstrapping node.
    pub async fn serve(&self, request: BootstrapRequest) -> BootstrapResponse {
        let inner = &self.inner;
        if inner.config.join {
            return BootstrapResponse::Refused("it was started with --join, so it cannot bootstrap a cluster".into());
        }
        let ours: Vec<(NodeId, String)> = inner.config.cluster.clone().into_iter().collect();
        if request.nodes != ours {
            return BootstrapResponse::Refused(format!("it was given a different list of nodes: {ours:?}"));
        }
        if !inner.log.is_empty() {
            return BootstrapResponse::Refused("it already has data".into());
        }
        match inner.set_cluster(ClusterId(request.cluster)).await {
            Ok(true) => BootstrapResponse::Accepted,
            Ok(false) => BootstrapResponse::Refused("it belongs to another cluster".into()),
            Err(error) => {
                inner.supervisor.raise(format!("identity file: {error}"));
                BootstrapResponse::Refused(format!("its disk failed: {error}"))
            }
        }
    }

    /// Brings an empty node into a cluster, by joining, bootstrapping or waiting. Returns when the node is in a cluster
    /// and its identity file records that it has a log.
    pub async fn run(self, mut stopping: watch::Receiver<bool>) {
        let inner = self.inner.clone();
        let mut rounds = 0;
        while !*stopping.borrow_and_update() {
            let in_cluster = inner.identity.cluster().is_some();
            if in_cluster && !inner.log.is_empty() && inner.persist_log().await {
                return;
            }
            let round = async {
                match inner.config.join {
                    // The leader sends the log once it has added this node.
                    true if in_cluster => {}
                    true => inner.join(rounds).await,
                    false if inner.log.is_empty() => inner.try_bootstrap(rounds).await,
                    false => {}
                }
                inner.clock.sleep(RETRY_INTERVAL).await;
            };
            tokio::select! {
                biased;
                _ = stopping.changed() => {}
                () = round => rounds += 1,
            }
        }
    }
}

impl Inner {
    /// Sends a hello call to every other listed node.
    async fn hello_all(&self) -> Vec<(NodeId, Option<HelloResponse>)> {
        let others = self.config.cluster.iter().filter(|(node, _)| **node != self.config.node);
        join_all(others.map(|(node, address)| async {
            let channel = self.peers.channel(*node, address, Traffic::Control);
            (*node, channel.call_empty(wire::HELLO, self.peers.timing().probe_timeout()).await.ok())
        }))
        .await
    }

    /// Persists `cluster` as this node's cluster, without blocking the runtime. Returns false if the node is in another
    /// one.
    async fn set_cluster(&self, cluster: ClusterId) -> std::io::Result<bool> {
        let identity = self.identity.clone();
        run_blocking(move || identity.join(cluster)).await?
    }

    /// Flushes the log and records in the identity file that it exists. Returns whether both are done.
    async fn persist_log(&self) -> bool {
        let result = match self.log.make_durable().await {
            Ok(true) => {
                let identity = self.identity.clone();
                run_blocking(move || identity.record_log_end(0)).await.flatten()
            }
            Ok(false) => return false,
            Err(error) => Err(error),
        };
        if let Err(error) = &result {
            self.supervisor.raise(format!("identity file: {error}"));
        }
        result.is_ok()
    }

    async fn join(&self, rounds: u32) {
        for (peer, hello) in self.hello_all().await {
            let Some(hello) = hello.filter(|hello| !hello.empty) else { continue };
            let Some(cluster) = hello.cluster.map(ClusterId) else { continue };
            if hello.voters.contains(&self.config.node) {
                self.supervisor.raise(StartError::IdInUse(self.config.node).to_string());
                return;
            }
            match self.set_cluster(cluster).await {
                Ok(_) => {
                    tracing::info!(%cluster, %peer, "joined; waiting for the leader to add this node (`cluster add`)")
                }
                Err(error) => self.supervisor.raise(format!("identity file: {error}")),
            }
            return;
        }
        if rounds % LOG_EVERY == LOG_EVERY - 1 {
            tracing::warn!("no listed node is in a cluster yet; still trying to join");
        }
    }

    async fn try_bootstrap(&self, rounds: u32) {
        let hellos = self.hello_all().await;
        let missing: Vec<u64> = hellos.iter().filter(|(_, hello)| hello.is_none()).map(|(node, _)| node.0).collect();
        match decide(&self.config.cluster, self.config.node, self.identity.cluster(), &hellos) {
            BootstrapDecision::Initialize => self.initialise(hellos).await,
            BootstrapDecision::Wait if rounds % LOG_EVERY == LOG_EVERY - 1 => {
                tracing::warn!(
                    ?missing,
                    "the cluster is not formed yet; every listed node must be running, with an empty data directory"
                );
            }
            BootstrapDecision::Excluded { by } => {
                self.is_excluded.store(true, Ordering::Relaxed);
                if rounds % LOG_EVERY == 1 {
                    tracing::error!(peer = %by, "{EXCLUDED}");
                }
            }
            BootstrapDecision::Wait => {}
        }
    }

    async fn initialise(&self, hellos: Vec<(NodeId, Option<HelloResponse>)>) {
        let levels = hellos.iter().filter_map(|(_, hello)| Some(hello.as_ref()?.max_level));
        let level = levels.fold(self.identity.levels().newest(), Ord::min);
        let cluster = self.identity.cluster().unwrap_or_else(|| ClusterId::generate(level));
        if let Err(error) = self.set_cluster(cluster).await {
            self.supervisor.raise(format!("identity file: {error}"));
            return;
        }
        let nodes: Vec<(NodeId, String)> = self.config.cluster.clone().into_iter().collect();
        let mut members = BTreeMap::new();
        for (node, address) in &nodes {
            let hello = hellos.iter().find(|(greeted, _)| greeted == node).and_then(|(_, hello)| hello.as_ref());
            let api = hello.map_or(&self.config.api_advertise, |hello| &hello.api).clone();
            members.insert(node.0, PeerNode { peer: address.clone(), api });
            if *node == self.config.node {
                continue;
            }
            let request = BootstrapRequest { cluster: cluster.0, nodes: nodes.clone() };
            let channel = self.peers.channel(*node, address, Traffic::Control);
            match channel.call(wire::BOOTSTRAP, &request, self.peers.timing().call_timeout()).await {
                Ok(BootstrapResponse::Accepted) => {}
                Ok(BootstrapResponse::Refused(reason)) => {
                    tracing::error!(%node, %reason, "a node refused to bootstrap the cluster");
                    return;
                }
                Err(error) => {
                    tracing::warn!(%node, %error, "a listed node did not respond; retrying the bootstrap");
                    return;
                }
            }
        }
        match self.raft.initialize(members).await {
            Ok(()) => tracing::info!(%cluster, "cluster bootstrapped"),
            Err(error) => tracing::warn!(%error, "cannot initialize the cluster; retrying the bootstrap"),
        }
    }
}

/// Decides what an empty node does, given the responses to its hello calls. Pure, so that every case can be tested.
fn decide(
    list: &BTreeMap<NodeId, String>,
    this_node: NodeId,
    cluster: Option<ClusterId>,
    hellos: &[(NodeId, Option<HelloResponse>)],
) -> BootstrapDecision {
    let responses = || hellos.iter().filter_map(|(node, hello)| Some((*node, hello.as_ref()?)));
    let foreign =
        |hello: &HelloResponse| hello.cluster.is_some_and(|theirs| cluster.is_none_or(|ours| ours.0 != theirs));
    if let Some((by, _)) = responses().find(|(_, hello)| !hello.empty && foreign(hello)) {
        return BootstrapDecision::Excluded { by };
    }
    let all: BTreeSet<NodeId> = responses().map(|(node, _)| node).chain([this_node]).collect();
    let all_up = list.keys().all(|node| all.contains(node));
    let all_empty = responses().all(|(_, hello)| hello.empty && !foreign(hello));
    let lowest = list.keys().next() == Some(&this_node);
    if all_up && all_empty && lowest { BootstrapDecision::Initialize } else { BootstrapDecision::Wait }
}

#[cfg(test)]
mod tests {
    use super::*;
    use campanile_model::Timestamp;

    fn hello(node: u64, cluster: Option<u128>, empty: bool) -> (NodeId, Option<HelloResponse>) {
        let response = HelloResponse {
            node: NodeId(node),
            api: String::new(),
            cluster,
            empty,
            voters: Vec::new(),
            wall: Timestamp::from_millis(0),
            max_level: campanile_model::Level::FIRST,
        };
        (NodeId(node), Some(response))
    }

    fn decide_as(
        this_node: u64,
        cluster: Option<u128>,
        hellos: &[(NodeId, Option<HelloResponse>)],
    ) -> BootstrapDecision {
        let list = (1..=3).map(|node| (NodeId(node), format!("h:{node}"))).collect();
        decide(&list, NodeId(this_node), cluster.map(ClusterId), hellos)
    }

    #[test]
    fn only_the_lowest_id_bootstraps_once_all_are_up_and_empty() {
        let empty = [hello(2, None, true), hello(3, None, true)];
        assert_eq!(decide_as(1, None, &empty), BootstrapDecision::Initialize);
        assert_eq!(decide_as(2, None, &[hello(1, None, true), hello(3, None, true)]), BootstrapDecision::Wait);
        assert_eq!(decide_as(1, None, &[hello(2, None, true), (NodeId(3), None)]), BootstrapDecision::Wait);
    }

    #[test]
    fn an_interrupted_bootstrap_resumes() {
        assert_eq!(
            decide_as(1, Some(7), &[hello(2, Some(7), true), hello(3, None, true)]),
            BootstrapDecision::Initialize
        );
        assert_eq!(decide_as(1, None, &[hello(2, Some(7), true), hello(3, None, true)]), BootstrapDecision::Wait);
        assert_eq!(decide_as(1, Some(8), &[hello(2, Some(7), true), hello(3, None, true)]), BootstrapDecision::Wait);
    }

    #[test]
    fn wiped_nodes_never_form_a_second_cluster() {
        // Nodes 1 and 2 lost their disks; 3 has the data, and is up, or down.
        let up = [hello(2, None, true), hello(3, Some(7), false)];
        assert_eq!(decide_as(1, None, &up), BootstrapDecision::Excluded { by: NodeId(3) });
        let down = [hello(2, None, true), (NodeId(3), None)];
        assert_eq!(decide_as(1, None, &down), BootstrapDecision::Wait);
    }
}
