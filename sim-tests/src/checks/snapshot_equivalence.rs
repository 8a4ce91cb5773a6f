//! Checks that a snapshot plus the rest of the log is equivalent to the whole log.
//!
//! A node that installs a snapshot must continue after the snapshot's index, and its entry hashes and state digests
//! must match those of nodes that applied the whole log. The checker detects an install when a node's Raft state names
//! a snapshot beyond every entry that the node has applied.

use std::collections::BTreeMap;

use campanile_model::NodeId;

use super::index::{At, Facts, ReplicaEvent};
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("snapshot_equivalence");
    let installs: Vec<Install> =
        facts.replicas.iter().filter_map(|(node, observations)| first_install(*node, observations)).collect();
    // The reference values, from each node up to its first snapshot install.
    let mut hashes = BTreeMap::new();
    let mut digests = BTreeMap::new();
    for (node, observations) in &facts.replicas {
        let before_install = installs
            .iter()
            .find(|install| install.node == *node)
            .map_or(observations.len(), |install| install.position);
        for observation in &observations[..before_install] {
            match observation.value {
                ReplicaEvent::Apply { index, hash } => {
                    hashes.entry(index).or_insert(hash);
                }
                ReplicaEvent::Digest { index, digest } => {
                    digests.entry(index).or_insert(digest);
                }
                ReplicaEvent::StartOrStop | ReplicaEvent::Raft(_) => {}
            }
        }
    }
    for Install { node, position, snapshot } in installs {
        report.count_check();
        let mut same_process = true;
        for observation in &facts.replicas[&node][position..] {
            match observation.value {
                ReplicaEvent::StartOrStop => same_process = false,
                ReplicaEvent::Apply { index, hash } => {
                    report.check(!same_process || index > snapshot, observation.t, || {
                        format!("node {node} installed a snapshot at entry {snapshot} and then applied entry {index}")
                    });
                    report.check(hashes.get(&index).is_none_or(|reference| *reference == hash), observation.t, || {
                        format!(
                            "after installing a snapshot at entry {snapshot}, node {node} wrote different rows \
                             for entry {index}"
                        )
                    });
                }
                ReplicaEvent::Digest { index, digest } => {
                    report.check(
                        digests.get(&index).is_none_or(|reference| *reference == digest),
                        observation.t,
                        || {
                            format!(
                                "after installing a snapshot at entry {snapshot}, node {node} has a different state \
                             at entry {index}"
                            )
                        },
                    );
                }
                ReplicaEvent::Raft(_) => {}
            }
        }
    }
    report.finish_if_any("a node that installed a snapshot")
}

struct Install {
    node: NodeId,
    /// The position of the install among the node's observations.
    position: usize,
    snapshot: u64,
}

fn first_install(node: NodeId, observations: &[At<ReplicaEvent>]) -> Option<Install> {
    let mut applied = 0;
    for (position, observation) in observations.iter().enumerate() {
        match observation.value {
            ReplicaEvent::Apply { index, .. } => applied = applied.max(index),
            // Blank entries leave no event when applied, and a node that has applied nothing may just have started.
            ReplicaEvent::Raft(state) if state.snapshot > applied + MAX_BLANK_ENTRIES => {
                return Some(Install { node, position, snapshot: state.snapshot });
            }
            _ => {}
        }
    }
    None
}

/// The most blank entries that may lie between a node's last observed entry and a snapshot that it built itself.
const MAX_BLANK_ENTRIES: u64 = 4;

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    const NAME: &str = "snapshot_equivalence";

    fn installed() -> Script {
        (5..=30).fold(Script::new().apply(2, 5, 5), |script, index| script.apply(1, index, index)).snapshot(2, 20)
    }

    #[test]
    fn node_with_a_snapshot_must_match_the_others() {
        accepts(NAME, installed().apply(2, 21, 21).digest(1, 30, "a").digest(2, 30, "a"));
        refuses(NAME, installed().digest(1, 30, "a").digest(2, 30, "b"));
        refuses(NAME, installed().apply(2, 21, 22));
    }

    #[test]
    fn node_continues_after_the_snapshot_index() {
        refuses(NAME, installed().apply(2, 20, 20));
        // After a restart, a node may replay from its last flushed state.
        accepts(NAME, installed().killed(2).started(2).apply(2, 20, 20));
    }

    #[test]
    fn not_applicable_without_a_snapshot() {
        not_applicable(NAME, Script::new().apply(1, 5, 5).digest(1, 5, "a"));
    }
}
