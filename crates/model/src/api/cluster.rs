//! API types for the cluster and its nodes.

use serde::{Deserialize, Serialize};

use crate::{Level, NodeId, Timestamp};

/// The cluster as the responding node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterView {
    pub cluster_id: String,
    /// The responding node.
    pub node: NodeId,
    pub leader: Option<NodeId>,
    /// Since when the responding node has had no reachable leader. Without a leader, nothing fires and nothing is
    /// written. Absent while there is a leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leaderless_since: Option<Timestamp>,
    /// The responding node was permanently removed from the cluster. The other fields show the state at its removal.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    pub term: u64,
    /// The last log index that this node has applied.
    pub applied: u64,
    /// Version of the time zone database in use.
    pub tzdb: String,
    pub version: String,
    /// The feature level that all members support. It is raised when every member runs a build that supports the next
    /// one.
    pub level: Level,
    /// The clocks were set back. The log's time never goes backwards, so nothing fires before this instant. Normally
    /// absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stands_until: Option<Timestamp>,
    /// An operator has explicitly allowed anyone who reaches the responding node to do everything, or to read
    /// everything.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
    /// A membership change has begun and is not committed yet. Until it is, writes may need a majority of the old
    /// voters and a majority of the new ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub membership_pending: bool,
    /// The cluster was restored, and fires nothing until it is resumed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// The zone in which the responding node wants the leader to be.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preferred_zone: Option<String>,
    pub nodes: Vec<NodeView>,
    /// What the responding node has found too slow or stuck: `slow_link`, `slow_disk`, `not_committing`, `wrong_clock`,
    /// `other_addresses`, `other_cluster`, `lists_only_itself`, `name_lookup`, `receiver_unreachable`, `snapshot_sending`
    /// or `snapshot_refused`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<super::Warning>,
    pub tasks: u64,
    pub live_runs: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeView {
    pub id: NodeId,
    pub role: Role,
    pub api: String,
    pub peer: String,
    /// How many log entries this node is behind the leader. The leader knows this for all nodes, and other nodes only
    /// for themselves.
    pub lag: Option<u64>,
    /// The node sends heartbeats, but does not receive the log. Only the leader knows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
    /// This node's clock minus the leader's, as measured on heartbeats.
    pub clock_skew_ms: Option<f64>,
    /// Whether the node delivers runs. No node does while there is no leader.
    pub up: bool,
    /// Whether the responding node can reach this node. Present only while there is no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answers: Option<bool>,
    /// Why this node and the responding node do not trust each other. Present only while they do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub distrust: Option<String>,
    /// Why the responding node cannot open a new connection to this node. Present only while it cannot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub connect_error: Option<String>,
    /// Whether authentication is on (`--tokens`). The leader knows this for all nodes, and other nodes for themselves
    /// and the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asks_callers: Option<bool>,
    /// The number of shards that the node owns.
    pub shards: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
}

/// A state that a node keeps readable for a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Dump {
    /// Known only to the node that has responded.
    pub id: String,
    pub cluster_id: String,
    /// The log index of the state. It has every write that was acknowledged before the request.
    pub index: u64,
    pub created_at: Timestamp,
    pub level: u16,
    pub tasks: u64,
    /// A rough number, for showing progress.
    pub estimated_rows: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Leader,
    Follower,
    /// Receives the log, but does not vote.
    Learner,
}

/// What a node has done recently, and its disk. Each node keeps this in memory, so it starts anew with the process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, bincode::Encode, bincode::Decode)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct NodeLoad {
    pub node: NodeId,
    /// Why the node's figures are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// How many log entries the node is behind the leader, as far as it knows.
    pub lag: Option<u64>,
    /// The node's clock minus the leader's, as it has measured.
    pub clock_skew_ms: Option<f64>,
    pub disk_free_bytes: u64,
    pub disk_total_bytes: u64,
    /// The node refuses new work, because its disk is nearly full.
    pub disk_full: bool,
    /// One sample for every ten seconds of the last hour, oldest first. The last is still growing.
    pub samples: Vec<LoadSample>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, bincode::Encode, bincode::Decode)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LoadSample {
    /// The start of the sample.
    pub at: Timestamp,
    /// Occurrences that the node fired or skipped as leader.
    pub decisions: u64,
    /// Webhook attempts that it ended.
    pub webhooks: u64,
    /// API requests that it answered.
    pub requests: u64,
}

/// The node that delivers the webhooks of each shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ShardMap {
    /// Node ids, indexed by shard. A shard without an owner has 0.
    pub owners: Vec<NodeId>,
}

/// A hash of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DigestView {
    /// The index of the last log entry that the state includes.
    pub index: u64,
    pub digest: String,
}

/// The body of `POST /v1/cluster/nodes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddNode {
    pub id: NodeId,
    /// The `host:port` of the node's peer listener.
    pub peer: String,
    /// Whether the node votes. A non-voting node has all the data and delivers runs, but writes do not wait for it.
    #[serde(default = "default_votes", skip_serializing_if = "is_default_votes")]
    pub votes: bool,
}

fn default_votes() -> bool {
    true
}

/// The default is omitted, so that the request is the same as in builds that have only voters.
fn is_default_votes(votes: &bool) -> bool {
    *votes
}

/// The body of `POST /v1/cluster/leader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TransferLeader {
    pub to: NodeId,
}
