//! Operations on the cluster itself: status, membership, leadership and the state digest.

use std::time::Duration;

use campanile_model::api::{AddNode, ClusterView, DigestView, NodeLoad, NodeView, Role, ShardMap};
use campanile_model::{Code, Command, Millis, NodeId, NodeInfo, Right, Timestamp};
use campanile_raft::{MembershipError, Replica, Status};
use campanile_seam as seam;

use super::{Consistency, Principal, Service, ServiceError, ServiceResult, op};

/// How far log time may be ahead before it is reported. This much is normal clock skew.
pub(crate) const TIME_AHEAD_TOLERANCE: Millis = Millis::from_secs(1);
/// Estimates how far log time is ahead of the leader's clock. Nothing fires until the clock catches up.
pub(crate) fn time_ahead(status: &Status, time: Timestamp, now: Timestamp) -> Millis {
    // Correct for this node's own skew, which delays nothing.
    let own = status.nodes.iter().find(|node| node.id == status.node);
    let skew_ms = own.and_then(|node| node.clock_skew_ms).unwrap_or_default() as i64;
    Millis(time.millis_from(now).saturating_add(skew_ms).max(0) as u64)
}

/// Returns whether the log has ever recorded this node as up. A new node receives the log slightly earlier. Until then,
/// a command that only it can run would fail, and a broadcast would omit it.
pub(crate) fn is_registered(replica: &Replica) -> bool {
    replica.store().view().nodes().is_ok_and(|nodes| nodes.iter().any(|node| node.id == replica.node_id()))
}

/// How long to wait for a change of membership or leader before reporting its outcome as unknown.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the response to a resume waits for its end.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);

impl Service {
    /// Returns the cluster as this node sees it. Works without a leader.
    pub async fn cluster_status(&self, by: &Principal) -> ServiceResult<ClusterView> {
        self.authorize(&op::GET_CLUSTER, by, None).await?;
        let mut cluster = self.cluster()?;
        // The hosts come from the tasks of all namespaces.
        if let Some(targets) = self.targets.get()
            && by.rights().may(Right::Read, None)
        {
            cluster.warnings.extend(targets.warnings());
        }
        Ok(cluster)
    }

    /// Asks every member for its load.
    pub async fn cluster_load(&self, by: &Principal) -> ServiceResult<Vec<NodeLoad>> {
        self.authorize(&op::GET_LOAD, by, None).await?;
        let members = self.replica.status().nodes;
        Ok(futures::future::join_all(members.iter().map(|member| self.replica.load_of(member.id))).await)
    }

    pub async fn shard_map(&self, by: &Principal) -> ServiceResult<ShardMap> {
        self.authorize(&op::GET_SHARDS, by, None).await?;
        let mut map = ShardMap::default();
        map.owners = self.view().shards()?.shards.iter().map(|shard| shard.owner).collect();
        Ok(map)
    }

    fn cluster(&self) -> ServiceResult<ClusterView> {
        let status = self.replica.status();
        let state = self.view();
        let rows = state.nodes()?;
        let shards = state.shards()?;
        let counts = state.counts()?;
        let infos = state.all_named::<NodeInfo>(None)?;
        let info = |node: NodeId| infos.iter().find(|(_, id, _)| *id == node.to_string()).map(|(_, _, info)| info);
        let nodes = status
            .nodes
            .iter()
            .filter(|node| !status.removed || node.id != status.node)
            .map(|node| NodeView {
                id: node.id,
                role: match node.role {
                    campanile_raft::Role::Leader => Role::Leader,
                    campanile_raft::Role::Follower => Role::Follower,
                    campanile_raft::Role::Learner => Role::Learner,
                },
                api: info(node.id).filter(|_| node.id != self.node).map_or(&node.api, |info| &info.api).clone(),
                zone: info(node.id).and_then(|info| info.zone.clone()),
                peer: node.peer.clone(),
                lag: node.lag,
                stalled: node.stalled && node.transfer.is_none(),
                clock_skew_ms: node.clock_skew_ms,
                answers: node.reachable,
                distrust: node.tls_error.clone(),
                connect_error: node.probe.connect_error.clone(),
                asks_callers: node.auth_enabled,
                // Without a leader no lease is renewed.
                up: status.leader.is_some() && rows.iter().any(|row| row.id == node.id && row.up),
                shards: shards.shards.iter().filter(|shard| shard.owner == node.id).count() as u32,
            })
            .collect();
        Ok(ClusterView {
            cluster_id: status.cluster.map(|cluster| cluster.to_string()).unwrap_or_default(),
            node: self.node,
            leader: status.leader,
            leaderless_since: status.leaderless_since,
            removed: status.removed,
            term: status.term,
            applied: status.applied,
            tzdb: campanile_timer::zone::tzdb_version().into(),
            insecure: self.insecure,
            version: env!("CARGO_PKG_VERSION").into(),
            level: state.level(),
            stands_until: Some(state.time())
                .filter(|time| time_ahead(&status, *time, self.replica.clock().now()) > TIME_AHEAD_TOLERANCE),
            membership_pending: !status.removed && (status.joint || status.members_since.1 > status.committed),
            held: state.restored().is_some_and(|restored| restored.hold) && state.is_held(),
            preferred_zone: self.preferred_zone.clone(),
            nodes,
            warnings: self.warnings.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone(),
            tasks: counts.tasks,
            live_runs: counts.live_runs,
        })
    }

    /// Authorizes a change of membership or leader against the latest state. These changes carry no actor, so the
    /// leader cannot check them again.
    pub(super) async fn authorize_cluster_change(&self, by: &Principal) -> ServiceResult<()> {
        if self.auth.is_enabled() {
            self.barrier(Consistency::Linearizable).await?;
            self.auth.reauthorize(&self.view(), self.clock.now(), by, Right::Cluster, None)?;
        }
        Ok(())
    }

    /// Adds a node as a learner, and then promotes it to a voter if `add.votes` is set.
    pub async fn add_node(&self, by: &Principal, add: AddNode) -> ServiceResult<ClusterView> {
        self.authorize(&op::ADD_NODE, by, None).await?;
        if add.id == NodeId(0) {
            return Err(ServiceError::field(Code::InvalidField, "id", "node ids start at 1"));
        }
        if !add.peer.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok()) {
            return Err(ServiceError::field(Code::InvalidField, "peer", format!("{:?} is not host:port", add.peer)));
        }
        self.authorize_cluster_change(by).await?;
        tracing::info!(%by, node = %add.id, peer = add.peer, "adding a node");
        let node = add.id;
        let result = with_timeout(self.replica.add_node(node, add.peer, add.votes)).await;
        self.audit(by, "add_node", node.to_string(), &result).await;
        result.and_then(|()| self.cluster())
    }

    /// Removes a node. Its id is never used again.
    pub async fn remove_node(&self, by: &Principal, node: NodeId) -> ServiceResult<ClusterView> {
        self.authorize(&op::REMOVE_NODE, by, None).await?;
        self.authorize_cluster_change(by).await?;
        tracing::info!(%by, %node, "removing a node");
        // A node cannot write after removing itself, so it audits first. The next leader deregisters it once it is
        // lost.
        let is_self = node == self.node;
        if is_self {
            self.audit(by, "remove_node", node.to_string(), &Ok(())).await;
        }
        let result = with_timeout(self.replica.remove_node(node)).await;
        if !is_self || result.is_err() {
            self.audit(by, "remove_node", node.to_string(), &result).await;
        }
        if result.is_ok() && !is_self {
            self.deregister_node(node).await;
        }
        result.and_then(|()| self.cluster())
    }

    /// Hands leadership to another voter.
    pub async fn transfer_leader(&self, by: &Principal, to: NodeId) -> ServiceResult<ClusterView> {
        self.authorize(&op::TRANSFER_LEADER, by, None).await?;
        self.authorize_cluster_change(by).await?;
        tracing::info!(%by, %to, "transferring leadership");
        let result = with_timeout(self.replica.transfer_leader(to)).await;
        self.audit(by, "transfer_leader", to.to_string(), &result).await;
        result.and_then(|()| self.cluster())
    }

    /// Starts the firing of a cluster that was restored. Changes nothing in any other cluster.
    pub async fn resume_cluster(&self, by: &Principal) -> ServiceResult<ClusterView> {
        self.authorize(&op::RESUME_CLUSTER, by, None).await?;
        self.write(by, Command::ResumeCluster).await?;
        self.barrier(Consistency::Linearizable).await?;
        // The leader continues a resume that needs more steps.
        let deadline = self.clock.instant() + RESUME_TIMEOUT;
        while self.view().is_held() && self.clock.instant() < deadline {
            self.replica.wait_applied(self.view().index() + 1, RESUME_TIMEOUT).await;
        }
        self.cluster()
    }

    /// Computes the digest of this node's replicated state. All nodes have the same digest at the same applied index.
    pub async fn digest(&self, by: &Principal) -> ServiceResult<DigestView> {
        self.authorize(&op::GET_DIGEST, by, None).await?;
        // A digest is slow. Run one at a time, so that list requests still get scan permits.
        let _exclusive = self.digest_lock.lock().await;
        self.read("", |view| Ok(DigestView { index: view.index(), digest: view.digest()?.to_string() })).await
    }
}

async fn with_timeout(change: impl Future<Output = Result<(), MembershipError>>) -> ServiceResult<()> {
    match seam::timeout(CHANGE_TIMEOUT, change).await {
        Some(result) => result.map_err(ServiceError::from),
        None => Err(ServiceError::new(
            Code::OutcomeUnknown,
            "the change has not finished within a minute; check `cluster status` for its outcome",
        )),
    }
}
