//! The errors that a replica returns.

use std::time::Duration;

use bincode::{Decode, Encode};
use campanile_model::{NodeId, Rejection};

use crate::cluster_id::ClusterId;

/// What cannot be read on a disk.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    #[error(
        "the log in this data directory is damaged, so this node must not vote ({0}); move the directory away, start with \
         --join under an unused node id, and remove the old id from the cluster"
    )]
    Log(String),
    #[error(
        "the state in this data directory is damaged ({0}); to replace it with another node's, run `campanile data \
         repair DIR` and start the node"
    )]
    State(String),
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: std::io::Error },
    #[error("disk: {0}")]
    Disk(#[from] std::io::Error),
    #[error(transparent)]
    Store(#[from] campanile_store::StoreError),
    #[error("configuration: {0}")]
    Config(String),
    #[error("this data directory belongs to node {found}, but the node is configured as {configured}")]
    OtherNode { found: NodeId, configured: NodeId },
    #[error(
        "the log in this data directory was written by node {found}, but the directory belongs to node \
         {configured}, whose votes and writes the cluster depends on; restore the whole directory, or delete it, \
         start with --join under an unused node id, and remove the old id from the cluster"
    )]
    OtherLog { found: NodeId, configured: NodeId },
    #[error(
        "this data directory belongs to cluster {ours}, but node {peer} belongs to cluster {theirs}, and no majority \
         of this node's cluster answers; stop whichever node has the wrong data directory, and start again"
    )]
    OtherCluster { ours: String, peer: NodeId, theirs: String },
    #[error(
        "this data directory belongs to cluster {ours}, which cluster {theirs} at the address of node {peer} has \
         replaced, so it never starts again. If that cluster was only a trial, stop it, and make a new one from the \
         newest of these directories with `campanile restore`. Otherwise delete this one, and start with --join under \
         an unused node id"
    )]
    Replaced { ours: ClusterId, peer: NodeId, theirs: ClusterId },
    /// An earlier start has recorded [`Self::Replaced`] or [`Self::LogReverted`].
    #[error("{0}")]
    Refused(String),
    #[error("this data directory has a log but no identity file; it is damaged and must not vote")]
    NoIdentity,
    #[error(
        "this data directory had a log, and it is gone; the cluster depends on its votes and writes, so restore \
         the whole directory, or delete it, start with --join under an unused node id, and remove the old id \
         from the cluster"
    )]
    NoLog,
    #[error(
        "this data directory's log ended at entry {until} or later, but now ends at {found}; the cluster \
         depends on the missing votes and writes, so restore the whole directory, or delete it, start with \
         --join under an unused node id, and remove the old id from the cluster"
    )]
    LogTruncated { until: u64, found: u64 },
    #[error(
        "this node has acknowledged entries up to {until}, according to the leader (node {by}), but its log \
         ends at {found}: the data directory is an older copy or has lost writes, so it never starts again; delete \
         it, start with --join under an unused node id, and remove the old id with `campanile cluster remove`. If \
         the majority is lost, run `campanile restore` from the newest data directory"
    )]
    LogReverted { by: NodeId, until: u64, found: u64 },
    #[error(
        "this data directory's state ends at entry {found}, but its log begins after entry {purged}, so the \
         entries between are lost; to replace the state with another node's, run `campanile data repair DIR` and \
         start the node"
    )]
    StateLost { found: u64, purged: u64 },
    #[error(transparent)]
    Level(#[from] crate::levels::TooNew),
    #[error("cannot parse the identity file node.json: {0}")]
    BadIdentity(String),
    #[error(
        "node id {0} is already a member of the cluster, with data that this disk does not have; join under an \
         unused node id, then remove the old id from the cluster"
    )]
    IdInUse(NodeId),
    #[error(transparent)]
    Damaged(#[from] Damage),
    #[error(
        "cannot repair the state, because no node has sent a copy ({0}); start again when one is up, and list \
         it in --cluster if it is not named here. If none is left, restore the cluster from a backup"
    )]
    Repair(String),
    #[error("raft: {0}")]
    Raft(String),
}

/// Why a proposal failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was appended: no leader was found in time.
    #[error("no leader is known")]
    NoLeader,
    /// Nothing was appended: the lane is full.
    #[error("too many proposals are in flight; retry after {retry_after:?}")]
    Overloaded { retry_after: Duration },
    /// The proposal may or may not have been committed.
    #[error("the outcome is unknown: the leader was lost, and may have accepted the proposal first")]
    OutcomeUnknown,
    /// Nothing was appended: the leader's clock is too far from the other nodes' clocks.
    #[error("the leader's clock is too far from the other nodes' clocks")]
    ClockSkew,
    /// Nothing was appended.
    #[error("the node is shutting down")]
    ShuttingDown,
    /// Nothing was appended: the leader rejected the proposal while preparing it.
    #[error(transparent)]
    Rejected(#[from] Rejection),
}

/// Why a linearizable read could not be confirmed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("no leader is known")]
    NoLeader,
    #[error("the leader did not confirm the read in time")]
    TimedOut,
    /// The leader confirmed, but this node is too far behind.
    #[error("this node is catching up")]
    CatchingUp,
    #[error("the node is shutting down")]
    ShuttingDown,
    #[error("this node was removed from the cluster; use another node")]
    Removed,
}

/// Why a membership change or leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub enum MembershipError {
    #[error("no leader is known")]
    NoLeader,
    #[error("node {0} is not a member")]
    NotMember(NodeId),
    #[error("node {0} is already a member")]
    AlreadyMember(NodeId),
    #[error("node {0} is the last voter")]
    LastVoter(NodeId),
    #[error("{0}")]
    Refused(String),
    #[error("the change did not finish in time; it may still take effect")]
    TimedOut,
}
