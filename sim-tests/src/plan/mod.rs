//! Faults and client operations as plain data. A plan is generated from a seed or written in a scenario, and is stored
//! in the history.

pub mod action;
pub mod paging;
mod selector;

use std::collections::BTreeMap;

use campanile_model::{Millis, NodeId};
use serde::{Deserialize, Serialize};

use action::Action;
pub use selector::{Candidates, NodeRole, NodeSelector};

/// All faults, operations and bounds of one run. They are explicit so that a subset can be run on its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Plan {
    /// Includes the faults that the scenario lists explicitly.
    pub faults: Vec<PlannedFault>,
    pub operations: Vec<PlannedOperation>,
    /// The product's limits that differ from their defaults, by name.
    pub bounds: Bounds,
}

/// Values for [`campanile_seam::sim::Bound`], by name. Durations are in milliseconds.
pub type Bounds = BTreeMap<String, u64>;

/// A client request, other than the initial puts of the scenario's own tasks.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlannedOperation {
    /// The offset from the start of the workload.
    pub at: Millis,
    pub client: u32,
    /// The node to send the request to, or 0 for any node.
    #[serde(default)]
    pub node: u32,
    pub action: Action,
}

/// A fault with its start time and duration. An instantaneous fault is repaired when the duration ends: for example, a
/// killed node stays down until then.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PlannedFault {
    /// The offset from the start of the workload.
    pub at: Millis,
    /// How long the fault lasts. If absent, it lasts until all faults end.
    #[serde(rename = "for", default, skip_serializing_if = "Option::is_none")]
    pub duration: Option<Millis>,
    #[serde(flatten)]
    pub fault: Fault,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "snake_case", deny_unknown_fields)]
pub enum Fault {
    /// The nodes of `side` and the other nodes cannot reach each other.
    Partition {
        side: Vec<NodeSelector>,
    },
    /// Messages from `from` do not reach `to`. The reverse direction works.
    OneWay {
        from: Vec<NodeSelector>,
        to: Vec<NodeSelector>,
    },
    /// One node is cut off from all other nodes. Clients and the webhook receiver stay connected to it.
    Isolate {
        node: NodeSelector,
    },
    /// Messages from other nodes do not reach the node. Its own messages arrive.
    InboundCut {
        node: NodeSelector,
    },
    /// The node's messages do not reach other nodes. Their messages arrive.
    OutboundCut {
        node: NodeSelector,
    },
    /// Other nodes cannot connect to the node's peer port. It can still connect to them.
    PeerPortClosed {
        node: NodeSelector,
    },
    /// The node restarts on a peer address that its peers do not know. The address is restored when the fault ends.
    WrongAddress {
        node: NodeSelector,
    },
    /// A partition that leaves the leader in the minority.
    LeaderInMinority,
    /// A partition that leaves the leader with the smallest possible majority.
    LeaderInMajority,
    /// The node is repeatedly isolated and reconnected.
    Flap {
        node: NodeSelector,
        every: Millis,
    },
    /// Nodes are isolated one by one in a random order, and reconnect in a different order.
    Swizzle {
        every: Millis,
    },
    /// Drops `per_mille` of every thousand messages.
    Loss {
        per_mille: u32,
    },
    /// Messages take between `min` and `max`.
    Delay {
        min: Millis,
        max: Millis,
    },
    /// Delivers `per_mille` of every thousand peer calls a second time, after a delay.
    Replay {
        per_mille: u32,
    },
    /// Messages to and from a node are held back, and are delivered when the fault ends.
    Clog {
        node: NodeSelector,
    },

    /// The process is killed, and its disk keeps all writes. It restarts when the fault ends.
    Kill {
        node: NodeSelector,
    },
    /// The node loses power. Unsynced writes are lost, kept or truncated at random.
    PowerCut {
        node: NodeSelector,
    },
    PowerCutAll,
    /// Every node is killed and restarted, one after another.
    RollingRestart {
        every: Millis,
    },
    /// The cluster starts on an older build, and the nodes restart on the current build one by one. Any remaining nodes
    /// are upgraded when the fault ends. With `back`, half of the nodes are first upgraded and rolled back, if
    /// [`may_roll_back`] allows it.
    RollingUpgrade {
        every: Millis,
        #[serde(default)]
        back: bool,
    },
    /// One node is killed repeatedly.
    RestartStorm {
        node: NodeSelector,
        every: Millis,
    },
    /// The process is suspended, and resumes when the fault ends.
    Pause {
        node: NodeSelector,
    },
    /// A component of the node panics. The node exits and is restarted.
    Panic {
        node: NodeSelector,
        /// The name of the component. If absent, a random component panics.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        part: Option<String>,
    },
    /// The node shuts down gracefully: it drains and transfers leadership.
    Terminate {
        node: NodeSelector,
    },
    /// The process is killed and never restarts, not even when all faults end.
    LoseNode {
        node: NodeSelector,
    },

    /// Every disk sync takes `sync`.
    SlowDisk {
        node: NodeSelector,
        sync: Millis,
    },
    /// The next sync fails.
    FailSync {
        node: NodeSelector,
    },
    /// Every write fails.
    DiskErrors {
        node: NodeSelector,
    },
    DiskFull {
        node: NodeSelector,
    },
    /// A bit on the disk flips. The node detects it at the next start at the latest.
    BitFlip {
        node: NodeSelector,
    },
    /// The node loses power. When the fault ends, it restarts and replaces its state with a peer's.
    RepairState {
        node: NodeSelector,
    },
    /// The disk is lost, and a node with a new id replaces the old one.
    WipeDisk {
        node: NodeSelector,
    },
    /// The disk is copied. When the fault ends, the node loses power and restarts from that copy.
    RevertDisk {
        node: NodeSelector,
    },
    /// Node 1 restarts with an empty disk and a list of only itself, and so founds a second cluster. When the fault
    /// ends, a node with a new id replaces it.
    WipeFounder,

    /// Every lookup of a node's host name takes `by`.
    SlowLookups {
        by: Millis,
    },
    FailingLookups,

    /// The wall clock jumps forward or backward by `by_ms`, and jumps back when the fault ends.
    ClockJump {
        node: NodeSelector,
        by_ms: i64,
    },
    /// The wall and monotonic clocks run fast by `ppm` parts per million, or slow if it is negative.
    ClockDrift {
        node: NodeSelector,
        ppm: i32,
    },
    /// The wall clock stops.
    ClockFreeze {
        node: NodeSelector,
    },

    AddNode,
    RemoveNode {
        node: NodeSelector,
    },
    TransferLeader,

    /// The webhook receiver accepts requests and never responds.
    ReceiverHangs,
    /// The webhook receiver responds with this HTTP status.
    ReceiverAnswers {
        status: u16,
    },
    ReceiverSlow {
        by: Millis,
    },
    /// The webhook receiver is down.
    ReceiverGone,
    /// The webhook receiver fails, delays or never answers `per_mille` of every thousand requests.
    // Stored histories of release 0.6 have the other name.
    #[serde(alias = "receiver_moody")]
    ReceiverFlaky {
        per_mille: u32,
    },
}

impl Fault {
    /// Returns whether the fault changes the membership, or forces an operator to change it.
    pub fn changes_members(&self) -> bool {
        self.adds_node() || matches!(self, Self::BitFlip { .. } | Self::RemoveNode { .. })
    }

    /// Returns whether a node with a new id joins because of the fault.
    pub fn adds_node(&self) -> bool {
        matches!(self, Self::AddNode | Self::WipeDisk { .. } | Self::RevertDisk { .. } | Self::WipeFounder)
    }

    /// Returns the interval of a repeating fault.
    pub fn every(&self) -> Option<Millis> {
        match self {
            Self::Flap { every, .. }
            | Self::Swizzle { every }
            | Self::RollingRestart { every }
            | Self::RollingUpgrade { every, .. }
            | Self::RestartStorm { every, .. } => Some(*every),
            _ => None,
        }
    }

    /// Returns the name that scenarios, reports and flags use for the fault.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Partition { .. } => "partition",
            Self::OneWay { .. } => "one_way",
            Self::Isolate { .. } => "isolate",
            Self::InboundCut { .. } => "inbound_cut",
            Self::OutboundCut { .. } => "outbound_cut",
            Self::PeerPortClosed { .. } => "peer_port_closed",
            Self::WrongAddress { .. } => "wrong_address",
            Self::LeaderInMinority => "leader_in_minority",
            Self::LeaderInMajority => "leader_in_majority",
            Self::Flap { .. } => "flap",
            Self::Swizzle { .. } => "swizzle",
            Self::Loss { .. } => "loss",
            Self::Delay { .. } => "delay",
            Self::Replay { .. } => "replay",
            Self::Clog { .. } => "clog",
            Self::Kill { .. } => "kill",
            Self::PowerCut { .. } => "power_cut",
            Self::PowerCutAll => "power_cut_all",
            Self::RollingRestart { .. } => "rolling_restart",
            Self::RollingUpgrade { .. } => "rolling_upgrade",
            Self::RestartStorm { .. } => "restart_storm",
            Self::Pause { .. } => "pause",
            Self::Panic { .. } => "panic",
            Self::Terminate { .. } => "terminate",
            Self::LoseNode { .. } => "lose_node",
            Self::SlowDisk { .. } => "slow_disk",
            Self::FailSync { .. } => "fail_sync",
            Self::DiskErrors { .. } => "disk_errors",
            Self::DiskFull { .. } => "disk_full",
            Self::BitFlip { .. } => "bit_flip",
            Self::RepairState { .. } => "repair_state",
            Self::WipeDisk { .. } => "wipe_disk",
            Self::RevertDisk { .. } => "revert_disk",
            Self::WipeFounder => "wipe_founder",
            Self::SlowLookups { .. } => "slow_lookups",
            Self::FailingLookups => "failing_lookups",
            Self::ClockJump { .. } => "clock_jump",
            Self::ClockDrift { .. } => "clock_drift",
            Self::ClockFreeze { .. } => "clock_freeze",
            Self::AddNode => "add_node",
            Self::RemoveNode { .. } => "remove_node",
            Self::TransferLeader => "transfer_leader",
            Self::ReceiverHangs => "receiver_hangs",
            Self::ReceiverAnswers { .. } => "receiver_answers",
            Self::ReceiverSlow { .. } => "receiver_slow",
            Self::ReceiverGone => "receiver_gone",
            Self::ReceiverFlaky { .. } => "receiver_flaky",
        }
    }
}

/// Returns the links from one group of nodes to another.
pub fn one_way(from: &[NodeId], to: &[NodeId]) -> Vec<(NodeId, NodeId)> {
    from.iter().flat_map(|a| to.iter().filter(move |b| a != *b).map(move |b| (*a, *b))).collect()
}

/// Returns the links between two groups of nodes, in both directions.
pub fn both_ways(left: &[NodeId], right: &[NodeId]) -> Vec<(NodeId, NodeId)> {
    left.iter().flat_map(|a| right.iter().flat_map(move |b| [(*a, *b), (*b, *a)])).collect()
}

/// Returns whether an upgraded node may be rolled back, which is allowed only until the cluster's feature level is
/// raised. A member on the old build keeps the level down; a removed node does not.
pub fn may_roll_back(members: &[NodeId], outdated: &[NodeId]) -> bool {
    members.iter().any(|member| outdated.contains(member))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_needs_a_member_on_the_old_build() {
        let [one, two, three] = [1, 2, 3].map(NodeId);
        assert!(may_roll_back(&[one, two], &[two]));
        assert!(!may_roll_back(&[one, two], &[]));
        // Node 2 was removed but still runs. Node 3 joined with the newest build.
        assert!(!may_roll_back(&[one, three], &[two]));
        // Without a leader, the membership is unknown.
        assert!(!may_roll_back(&[], &[two]));
    }
}
