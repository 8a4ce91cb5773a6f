//! The cluster and its nodes.

use serde::{Deserialize, Serialize};

use crate::{Level, NodeId, Timestamp};

/// The cluster as the answering node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterView {
    pub cluster_id: String,
    /// The node that answers.
    pub node: NodeId,
    pub leader: Option<NodeId>,
    /// Since when the answering node has known no leader that answers it: nothing fires, and nothing is written. Absent while
    /// there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leaderless_since: Option<Timestamp>,
    /// The answering node was removed from the cluster, for good. What else it says is as it was then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub removed: bool,
    pub term: u64,
    /// Last log index this node has applied.
    pub applied: u64,
    /// Version of the time zone database in use.
    pub tzdb: String,
    pub version: String,
    /// Feature level: what all members know. It is raised when the last of them runs a build that knows the next.
    pub level: Level,
    /// The clocks were set back, and the log's time never is: nothing fires before this instant. Absent if all is well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stands_until: Option<Timestamp>,
    /// Anyone who reaches the node that answers may do everything, or read everything: somebody has insisted on that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub insecure: bool,
    /// A change of members has begun and is not committed yet. Until it is, writes may need a majority of the old voters
    /// and a majority of the new ones.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub membership_pending: bool,
    pub nodes: Vec<NodeView>,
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
    /// Log entries this node is behind the leader; known to the leader, and to a node of itself.
    pub lag: Option<u64>,
    /// The node sends heartbeats, but does not receive the log. Only the leader knows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stalled: bool,
    /// This node's clock minus the leader's, as measured on heartbeats.
    pub clock_skew_ms: Option<f64>,
    /// Delivers runs. Without a leader nobody does.
    pub up: bool,
    /// Whether it answers the node that was asked. Only there while nobody leads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answers: Option<bool>,
    /// Why it and the node that was asked do not believe each other. Only there while they do not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub distrust: Option<String>,
    /// Whether it asks callers who they are (`--tokens`). Each node knows it of itself and of the leader, and the leader of all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asks_callers: Option<bool>,
    /// Shards it owns.
    pub shards: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Leader,
    Follower,
    /// Receives the log, does not vote.
    Learner,
}

/// The content of a state as one number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DigestView {
    /// Index of the last log entry in the state.
    pub index: u64,
    pub digest: String,
}

/// `POST /v1/cluster/nodes`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct AddNode {
    pub id: NodeId,
    /// `host:port` of its peer listener.
    pub peer: String,
    /// Without a vote, it has all the data and delivers, and the others do not wait for it when they write.
    #[serde(default = "default_votes", skip_serializing_if = "is_default_votes")]
    pub votes: bool,
}

fn default_votes() -> bool {
    true
}

/// What a build says that knows no others.
fn is_default_votes(votes: &bool) -> bool {
    *votes
}

/// `POST /v1/cluster/leader`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TransferLeader {
    pub to: NodeId,
}
