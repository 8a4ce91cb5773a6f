//! The table of fault kinds, with their fields and descriptions. The scenario reader and the generated documentation
//! use it. A test keeps it in sync with [`crate::plan::Fault`].

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    pub name: &'static str,
    pub group: &'static str,
    pub fields: &'static [&'static str],
    pub about: &'static str,
}

const fn kind(group: &'static str, name: &'static str, fields: &'static [&'static str], about: &'static str) -> Kind {
    Kind { name, group, fields, about }
}

/// Every kind, in the order of the documentation.
pub const KINDS: &[Kind] = &[
    kind("network", "partition", &["side"], "the nodes of `side` and the other nodes cannot reach each other"),
    kind("network", "one_way", &["from", "to"], "messages from `from` do not reach `to`; the reverse direction works"),
    kind(
        "network",
        "isolate",
        &["node"],
        "one node is cut off from the other nodes, but not from clients and receivers",
    ),
    kind("network", "inbound_cut", &["node"], "messages from other nodes do not reach the node; its own arrive"),
    kind("network", "outbound_cut", &["node"], "the node's messages do not reach other nodes; theirs arrive"),
    kind("network", "peer_port_closed", &["node"], "other nodes cannot connect to the node; it can connect to them"),
    kind(
        "network",
        "wrong_address",
        &["node"],
        "the node restarts on a peer address that its peers do not know, until the fault ends",
    ),
    kind("network", "leader_in_minority", &[], "a partition that leaves the leader in the minority"),
    kind("network", "leader_in_majority", &[], "a partition that leaves the leader with the smallest majority"),
    kind("network", "flap", &["node", "every"], "the node is repeatedly isolated and reconnected"),
    kind("network", "swizzle", &["every"], "nodes are isolated one by one and reconnect in a different order"),
    kind("network", "loss", &["per_mille"], "`per_mille` of every thousand messages are lost"),
    kind("network", "delay", &["min", "max"], "messages take between `min` and `max`"),
    kind("network", "replay", &["per_mille"], "`per_mille` of every thousand peer calls arrive again after a delay"),
    kind("network", "clog", &["node"], "messages to and from the node are held back until the fault ends"),
    kind("network", "slow_lookups", &["by"], "the nodes know each other by host names, and every lookup takes `by`"),
    kind("network", "failing_lookups", &[], "the nodes know each other by host names, and every lookup fails"),
    kind("process", "kill", &["node"], "the process is killed, and restarts when the fault ends; no write is lost"),
    kind("process", "power_cut", &["node"], "the node loses power: unsynced writes are randomly lost or kept"),
    kind("process", "power_cut_all", &[], "all nodes lose power at once"),
    kind("process", "rolling_restart", &["every"], "every node is killed and restarted, one after another"),
    kind(
        "process",
        "rolling_upgrade",
        &["every", "back"],
        "the cluster starts at the feature level of the last release, and the nodes restart on the current build one by one; with \
         `back = true`, half of them are first upgraded and rolled back.",
    ),
    kind("process", "restart_storm", &["node", "every"], "one node is killed repeatedly"),
    kind("process", "pause", &["node"], "the process is suspended until the fault ends"),
    kind(
        "process",
        "panic",
        &["node", "part"],
        "the component named by `part` (such as `scheduler`) panics, or a random one; the node exits and is \
         restarted",
    ),
    kind("process", "terminate", &["node"], "the node shuts down gracefully: it drains and transfers leadership"),
    kind("process", "lose_node", &["node"], "the process is killed and never restarts, not even when the faults end"),
    kind("disk", "slow_disk", &["node", "sync"], "every disk sync takes as long as `sync`"),
    kind("disk", "fail_sync", &["node"], "the next sync fails"),
    kind("disk", "disk_errors", &["node"], "every write fails"),
    kind("disk", "disk_full", &["node"], "no space is left"),
    kind("disk", "bit_flip", &["node"], "a bit on the disk flips; the node detects it at its next start at the latest"),
    kind(
        "disk",
        "repair_state",
        &["node"],
        "the node loses power, and then replaces its state with a peer's, as after `data repair`; a peer must be up by then",
    ),
    kind("disk", "wipe_disk", &["node"], "the disk is lost; a node with a new id replaces the old one"),
    kind(
        "disk",
        "revert_disk",
        &["node"],
        "the disk is copied; when the fault ends, the node restarts from that copy. If it refuses, a node with a new \
         id replaces it after the last fault",
    ),
    kind(
        "disk",
        "wipe_founder",
        &[],
        "node 1 restarts with an empty disk and a list of only itself, and founds a second cluster, which no client \
         uses; when the fault ends, a node with a new id replaces it",
    ),
    kind("clock", "clock_jump", &["node", "by_ms"], "the wall clock jumps by `by_ms`, and back when the fault ends"),
    kind("clock", "clock_drift", &["node", "ppm"], "the node's clocks run fast or slow by `ppm` parts per million"),
    kind("clock", "clock_freeze", &["node"], "the wall clock stops"),
    kind("membership", "add_node", &[], "a node joins"),
    kind("membership", "remove_node", &["node"], "a node is removed from the cluster"),
    kind("membership", "transfer_leader", &[], "leadership is transferred to another node"),
    kind("receiver", "receiver_hangs", &[], "the webhook receiver accepts requests and never responds"),
    kind("receiver", "receiver_answers", &["status"], "the webhook receiver responds with this HTTP status"),
    kind("receiver", "receiver_slow", &["by"], "the webhook receiver delays each response by `by`"),
    kind("receiver", "receiver_gone", &[], "the webhook receiver is down"),
    kind(
        "receiver",
        "receiver_flaky",
        &["per_mille"],
        "the webhook receiver fails, delays or never answers `per_mille` of every thousand requests",
    ),
];

/// The names of the node components that the `panic` fault can target. A random component is chosen by its position
/// here, so a different order changes what a seed does.
pub const COMPONENTS: [&str; 43] = [
    "heartbeats",
    "log-compaction",
    "log-erasure",
    "bootstrap",
    "leadership",
    "membership",
    "read-index",
    "self-check",
    "api",
    "audit",
    "batcher",
    "certificates",
    "scheduler",
    "namespace-deletion",
    "dispatcher",
    "run-events",
    "executor",
    "forwarder",
    "gauges",
    "worker-registry",
    "issuer-keys",
    "log-writer",
    "peer-server",
    "key-rotation",
    "missing-key-scan",
    "scrub",
    "state-writer",
    "claim-waiters",
    "insecure-warning",
    "raft-monitor",
    "evaluator",
    "background",
    "inboxes",
    "sources",
    "alerts",
    "notifications",
    "observer",
    "zones",
    "delayed-jobs",
    "logs",
    "run-log",
    "problems",
    "disk",
];

/// The fields that every fault has.
pub const COMMON_FIELDS: [&str; 4] = ["fault", "at", "for", "repeat"];

/// Fields that may be omitted: `back` defaults to false, and `part` to a random component.
pub const OPTIONAL_FIELDS: [&str; 2] = ["back", "part"];

pub fn by_name(name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.name == name)
}

/// All fault kinds that can be generated. Their order decides what a seed draws.
pub const GENERATED: [&str; 42] = [
    "partition",
    "one_way",
    "isolate",
    "leader_in_minority",
    "leader_in_majority",
    "flap",
    "swizzle",
    "loss",
    "delay",
    "replay",
    "clog",
    "kill",
    "power_cut",
    "power_cut_all",
    "rolling_restart",
    "restart_storm",
    "pause",
    "terminate",
    "slow_disk",
    "fail_sync",
    "disk_errors",
    "disk_full",
    "bit_flip",
    "wipe_disk",
    "clock_jump",
    "clock_drift",
    "clock_freeze",
    "add_node",
    "transfer_leader",
    "receiver_hangs",
    "receiver_answers",
    "receiver_slow",
    "receiver_gone",
    "rolling_upgrade",
    "receiver_flaky",
    "lose_node",
    "inbound_cut",
    "outbound_cut",
    "peer_port_closed",
    "wrong_address",
    "remove_node",
    "panic",
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::PathBuf;

    use campanile_model::Millis;

    use super::*;
    use crate::plan::{Fault, NodeRole, NodeSelector};

    /// Returns one fault of each kind. The match has no wildcard, so a new variant does not compile until it is added
    /// here.
    fn one_of_each() -> Vec<Fault> {
        let node = NodeSelector::Role(NodeRole::Any);
        let every = Millis(1);
        let all = vec![
            Fault::Partition { side: vec![node] },
            Fault::OneWay { from: vec![node], to: vec![node] },
            Fault::Isolate { node },
            Fault::InboundCut { node },
            Fault::OutboundCut { node },
            Fault::PeerPortClosed { node },
            Fault::WrongAddress { node },
            Fault::LeaderInMinority,
            Fault::LeaderInMajority,
            Fault::Flap { node, every },
            Fault::Swizzle { every },
            Fault::Loss { per_mille: 1 },
            Fault::Delay { min: every, max: every },
            Fault::Replay { per_mille: 1 },
            Fault::Clog { node },
            Fault::SlowLookups { by: every },
            Fault::FailingLookups,
            Fault::Kill { node },
            Fault::PowerCut { node },
            Fault::PowerCutAll,
            Fault::RollingRestart { every },
            Fault::RollingUpgrade { every, back: true },
            Fault::RestartStorm { node, every },
            Fault::Pause { node },
            Fault::Panic { node, part: Some("heartbeats".into()) },
            Fault::Terminate { node },
            Fault::LoseNode { node },
            Fault::SlowDisk { node, sync: every },
            Fault::FailSync { node },
            Fault::DiskErrors { node },
            Fault::DiskFull { node },
            Fault::BitFlip { node },
            Fault::RepairState { node },
            Fault::WipeDisk { node },
            Fault::RevertDisk { node },
            Fault::WipeFounder,
            Fault::ClockJump { node, by_ms: 1 },
            Fault::ClockDrift { node, ppm: 1 },
            Fault::ClockFreeze { node },
            Fault::AddNode,
            Fault::RemoveNode { node },
            Fault::TransferLeader,
            Fault::ReceiverHangs,
            Fault::ReceiverAnswers { status: 500 },
            Fault::ReceiverSlow { by: every },
            Fault::ReceiverGone,
            Fault::ReceiverFlaky { per_mille: 1 },
        ];
        for fault in &all {
            match fault {
                Fault::Partition { .. } | Fault::OneWay { .. } | Fault::Isolate { .. } => {}
                Fault::InboundCut { .. } | Fault::OutboundCut { .. } => {}
                Fault::PeerPortClosed { .. } | Fault::WrongAddress { .. } => {}
                Fault::LeaderInMinority | Fault::LeaderInMajority | Fault::Flap { .. } => {}
                Fault::Swizzle { .. } | Fault::Loss { .. } | Fault::Delay { .. } | Fault::Replay { .. } => {}
                Fault::Clog { .. } | Fault::Kill { .. } | Fault::PowerCut { .. } | Fault::PowerCutAll => {}
                Fault::RollingRestart { .. } | Fault::RollingUpgrade { .. } => {}
                Fault::RestartStorm { .. } | Fault::Pause { .. } => {}
                Fault::Panic { .. } | Fault::RevertDisk { .. } | Fault::WipeFounder => {}
                Fault::SlowLookups { .. } | Fault::FailingLookups => {}
                Fault::Terminate { .. } | Fault::LoseNode { .. } | Fault::SlowDisk { .. } | Fault::FailSync { .. } => {}
                Fault::DiskErrors { .. }
                | Fault::DiskFull { .. }
                | Fault::BitFlip { .. }
                | Fault::RepairState { .. } => {}
                Fault::WipeDisk { .. } | Fault::ClockJump { .. } | Fault::ClockDrift { .. } => {}
                Fault::ClockFreeze { .. } | Fault::AddNode | Fault::RemoveNode { .. } => {}
                Fault::TransferLeader | Fault::ReceiverHangs | Fault::ReceiverAnswers { .. } => {}
                Fault::ReceiverSlow { .. } | Fault::ReceiverGone | Fault::ReceiverFlaky { .. } => {}
            }
        }
        all
    }

    /// Compares the list with the names that the product's source passes to its supervisor.
    #[test]
    fn component_names_match_the_product() {
        let mut started = BTreeSet::new();
        let mut folders: Vec<PathBuf> = vec!["../raft/src".into(), "../server/src".into()];
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                if path.is_dir() {
                    folders.push(path);
                } else if path.extension().is_some_and(|extension| extension == "rs") {
                    let text = fs::read_to_string(path).unwrap();
                    for call in ["supervisor.start(", "supervisor.watch(", "supervisor,"] {
                        let first_literal =
                            |after: &str| Some(after.trim_start().strip_prefix('"')?.split_once('"')?.0.to_owned());
                        started.extend(text.split(call).skip(1).filter_map(first_literal));
                    }
                    // The server passes the component's threads first.
                    let second_argument = |after: &str| {
                        Some(after.split_once(',')?.1.trim_start().strip_prefix('"')?.split_once('"')?.0.to_owned())
                    };
                    started.extend(text.split("self.start(").skip(1).filter_map(second_argument));
                }
            }
        }
        assert_eq!(started, BTreeSet::from(COMPONENTS.map(str::to_owned)));
    }

    #[test]
    fn the_table_matches_the_fault_enum() {
        let from_enum: Vec<(String, Vec<String>)> = one_of_each()
            .iter()
            .map(|fault| {
                let json = serde_json::to_value(fault).unwrap();
                let fields = json.as_object().unwrap().keys().filter(|field| *field != "fault").cloned().collect();
                assert_eq!(by_name(json["fault"].as_str().unwrap()).unwrap().name, fault.name());
                (fault.name().to_string(), fields)
            })
            .collect();
        let from_table: Vec<(String, Vec<String>)> = KINDS
            .iter()
            .map(|kind| (kind.name.to_string(), kind.fields.iter().map(ToString::to_string).collect()))
            .collect();
        assert_eq!(from_table, from_enum);
    }
}
