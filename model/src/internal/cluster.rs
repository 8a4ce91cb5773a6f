//! What the cluster stores about itself: its restore from a backup, and where its nodes are.

use bincode::{Decode, Encode};

use super::codec::Versioned;
use crate::{CatchUpPolicy, NodeId, Timestamp};

/// The label that names a node's zone.
pub const ZONE_LABEL: &str = "zone";

/// How a restored cluster treats the gap between its source and its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Restored {
    /// Whether firing waits for an operator. Otherwise the first leader starts it.
    pub hold: bool,
    /// Replaces the catch-up settings of all tasks for the gap's occurrences.
    pub catch_up: Option<CatchUpPolicy>,
    /// The end of the gap. Nothing fires until it is set.
    pub resumed_at: Option<Timestamp>,
}

impl Restored {
    /// Returns the policy for an occurrence that is due at this instant, if the restore decides it. While nothing may
    /// fire, only a change of a task decides its overdue occurrences, and they are then skipped.
    pub fn policy_at(self, due_at: Timestamp) -> Option<CatchUpPolicy> {
        match self.resumed_at {
            None => Some(CatchUpPolicy::Skip),
            Some(end) => self.catch_up.filter(|_| due_at <= end),
        }
    }
}

/// What a node has reported from its configuration.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct NodeInfo {
    pub api: String,
    pub zone: Option<String>,
    pub preferred_zone: Option<String>,
}

impl Versioned for NodeInfo {
    const NAME: &'static str = "node info";
}

/// A node's command about the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClusterStep {
    /// Begins a restored cluster. It is applied to each node's state before the node starts, and is in no log.
    Restore {
        hold: bool,
        catch_up: Option<CatchUpPolicy>,
    },
    /// Ends the gap of a restore without `hold`.
    StartFiring,
    SetNode {
        node: NodeId,
        info: NodeInfo,
    },
}
