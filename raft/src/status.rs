//! The status of the cluster for operators, as one node sees it.

use std::time::Duration;

use campanile_model::{NodeId, Timestamp};
use openraft::async_runtime::WatchReceiver;
use openraft::vote::RaftLeaderId;

use crate::cluster_id::ClusterId;
use crate::probes::ProbeResult;
use crate::running::Components;
use crate::types::{LogId, PeerNode, term_of};

/// How long the call of another cluster is reported. A cluster that runs calls more often than this.
const FOREIGN_CALL_KEPT: Duration = Duration::from_secs(5);

/// The cluster as this node sees it. Values that only the leader knows are absent on other nodes.
#[derive(Clone, Debug)]
pub struct Status {
    pub node: NodeId,
    pub cluster: Option<ClusterId>,
    pub leader: Option<NodeId>,
    /// Since when no leader has responded to this node, if none does.
    pub leaderless_since: Option<Timestamp>,
    /// This node was removed from the cluster. `nodes` is then the last membership that it knew, including itself.
    pub removed: bool,
    pub term: u64,
    /// The node that this node has voted for in the term, or follows.
    pub voted_for: NodeId,
    /// Whether `voted_for` is known to have been elected.
    pub elected: bool,
    /// Index of the last entry applied on this node.
    pub applied: u64,
    pub committed: u64,
    pub last_log: u64,
    /// Index of the last entry in this node's latest snapshot: its state is durable up to there.
    pub snapshot: u64,
    /// Index of the last entry purged from its log.
    pub purged: u64,
    pub nodes: Vec<NodeStatus>,
    /// The term and index of the entry that set this membership.
    pub members_since: (u64, u64),
    /// Whether the cluster is in joint consensus, where two voter sets each need a majority.
    pub joint: bool,
    /// Another cluster that calls this node as one of its members.
    pub foreign_caller: Option<ClusterId>,
}

#[derive(Clone, Debug)]
pub struct NodeStatus {
    pub id: NodeId,
    pub role: Role,
    pub peer: String,
    pub api: String,
    /// Entries the leader has that this node has not acknowledged. Leader only.
    pub lag: Option<u64>,
    /// It sends heartbeats, but acknowledges no entries. Leader only.
    pub stalled: bool,
    /// The snapshot that it needs. Leader only.
    pub transfer: Option<crate::network::client::Transfer>,
    /// The time since its last heartbeat. Leader only.
    pub last_seen: Option<Duration>,
    /// How far its wall clock is ahead of the leader's. The leader knows it for all nodes, and each node for itself.
    pub clock_skew_ms: Option<f64>,
    pub incarnation: Option<u64>,
    /// Whether it responds to this node. Only known while there is no leader.
    pub reachable: Option<bool>,
    /// The TLS trust error between it and this node, if any, including which certificate was presented.
    pub tls_error: Option<String>,
    pub probe: ProbeResult,
    /// Whether its API requires authentication. The leader knows it for all nodes, and each node for itself and the
    /// leader.
    pub auth_enabled: Option<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    Learner,
}

impl Role {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Learner => "learner",
        }
    }
}

impl Components {
    pub fn status(&self) -> Status {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched().clone();
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let membership = metrics.membership_config.membership().clone();
        let reachable_leader = self.heartbeats.reachable_leader();
        let leader = reachable_leader.map(|leader| leader.0);
        let voters: Vec<u64> = membership.voter_ids().collect();
        let members_since = *metrics.membership_config.log_id();
        let members_since = members_since.map_or((0, 0), |id| (term_of(&id), id.index));
        let peers = self.heartbeats.peer_statuses();
        let now = self.clock.instant();
        let this_node = self.identity.node();
        let removed = self.heartbeats.is_removed();
        let last_log = metrics.last_log_index.unwrap_or(0);
        let status_of = |id: u64, node: &PeerNode| {
            let peer = peers.get(&NodeId(id));
            let matched = metrics.replication.as_ref().and_then(|replication| replication.get(&id));
            NodeStatus {
                id: NodeId(id),
                role: match id {
                    id if leader == Some(id) => Role::Leader,
                    id if voters.contains(&id) => Role::Follower,
                    _ => Role::Learner,
                },
                peer: node.peer.clone(),
                api: if this_node.0 == id { self.bootstrap.api() } else { node.api.as_str() }.to_owned(),
                lag: match matched {
                    Some(matched) => Some(last_log.saturating_sub(index(*matched))),
                    None => (leader == Some(id) && this_node.0 == id).then_some(0),
                },
                stalled: self.heartbeats.is_stalled(NodeId(id)),
                transfer: self
                    .peers
                    .transfers()
                    .get(&NodeId(id))
                    .cloned()
                    .filter(|_| matched.is_some_and(|matched| index(*matched) < last_log)),
                last_seen: peer.map(|peer| now.saturating_duration_since(peer.last_seen)),
                clock_skew_ms: match peer {
                    Some(peer) => peer.ahead_us.map(|ahead| ahead as f64 / 1000.0),
                    None if this_node.0 == id => self.heartbeats.clock_skew_ms(),
                    None => None,
                },
                incarnation: match peer {
                    Some(peer) => Some(peer.incarnation).filter(|incarnation| *incarnation != 0),
                    None => (this_node.0 == id).then(|| self.heartbeats.incarnation()),
                },
                reachable: self.self_check.is_reachable(NodeId(id)).filter(|_| !removed),
                tls_error: self.peers.tls_error(NodeId(id)),
                probe: self.probes.result(NodeId(id)),
                // What other followers last reported to this node may be stale.
                auth_enabled: match peer {
                    _ if this_node.0 == id => Some(self.auth_enabled),
                    None if leader != Some(id) => None,
                    _ => self.peers.auth_enabled(NodeId(id)),
                },
            }
        };
        let foreign_caller = *self.foreign_caller.borrow();
        let foreign_caller = foreign_caller.filter(|(_, at)| now.saturating_duration_since(*at) < FOREIGN_CALL_KEPT);
        Status {
            foreign_caller: foreign_caller.map(|(cluster, _)| cluster),
            node: this_node,
            cluster: self.identity.cluster(),
            leader: reachable_leader,
            leaderless_since: self.self_check.leaderless_since().filter(|_| !removed && reachable_leader.is_none()),
            removed,
            term: metrics.vote.leader_id().term(),
            voted_for: NodeId(*metrics.vote.leader_id().node_id()),
            elected: metrics.vote.is_committed(),
            applied: index(metrics.last_applied).min(self.reads.applied_index()),
            committed: index(metrics.local_committed),
            last_log,
            snapshot: index(metrics.snapshot),
            purged: index(metrics.purged),
            nodes: membership.nodes().map(|(id, node)| status_of(*id, node)).collect(),
            members_since,
            joint: membership.get_joint_config().len() > 1,
        }
    }
}
