//! Operators' requests for cluster changes, and their outcomes.

use std::fmt;

use campanile_model::NodeId;
use serde::{Deserialize, Serialize};

/// A change of members or of leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case")]
pub enum ClusterChange {
    AddNode { id: NodeId },
    RemoveNode { id: NodeId },
    TransferLeader { to: NodeId },
}

impl fmt::Display for ClusterChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddNode { id } => write!(f, "add node {id}"),
            Self::RemoveNode { id } => write!(f, "remove node {id}"),
            Self::TransferLeader { to } => write!(f, "make node {to} the leader"),
        }
    }
}

/// The outcome of an operator's call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "snake_case")]
pub enum ChangeOutcome {
    Done,
    /// Rejected, with no effect: the HTTP status, error code and detail. Status 0 means that the node was unreachable.
    Refused {
        status: u16,
        code: String,
        detail: String,
    },
    /// The change may have taken effect, may do so later, or never will.
    Unknown {
        reason: String,
    },
}

impl fmt::Display for ChangeOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => write!(f, "done"),
            Self::Refused { status, code, detail } => write!(f, "{status} {code}: {detail}"),
            Self::Unknown { reason } => write!(f, "unknown: {reason}"),
        }
    }
}

/// A node's view of the membership: the latest in its log, committed or not.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    pub node: NodeId,
    /// The term and index of the membership entry.
    pub term: u64,
    pub index: u64,
    /// Whether this is a joint configuration, which needs a majority of each of two voter sets.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joint: bool,
    pub voters: Vec<NodeId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub learners: Vec<NodeId>,
}
