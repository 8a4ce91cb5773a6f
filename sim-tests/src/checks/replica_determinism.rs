//! Checks that the same log prefix produces the same state on every node.
//!
//! The hash of the rows written for an entry must be equal on all nodes, including when a node applies the entry again
//! after a restart. Digests of the whole state at one index must be equal too.

use std::collections::BTreeMap;

use super::index::{Facts, ReplicaEvent};
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("replica_determinism");
    let mut hashes = BTreeMap::new();
    let mut digests = BTreeMap::new();
    for (node, observations) in &facts.replicas {
        for observation in observations {
            match observation.value {
                ReplicaEvent::Apply { index, hash } => {
                    let (other, first) = *hashes.entry(index).or_insert((*node, hash));
                    report.check(first == hash, observation.t, || {
                        format!(
                            "nodes {other} and {node} wrote different rows for entry {index}: {first:x} and {hash:x}"
                        )
                    });
                }
                ReplicaEvent::Digest { index, digest } => {
                    let (other, first) = *digests.entry(index).or_insert((*node, digest));
                    report.check(first == digest, observation.t, || {
                        format!("nodes {other} and {node} have different states at entry {index}: {first} and {digest}")
                    });
                }
                ReplicaEvent::StartOrStop | ReplicaEvent::Raft(_) => {}
            }
        }
    }
    report.finish_if_any("hashes of applied entries, or state digests")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;

    const NAME: &str = "replica_determinism";

    #[test]
    fn diverging_replicas_are_a_violation() {
        accepts(NAME, Script::new().apply(1, 5, 7).apply(2, 5, 7).apply(1, 6, 8));
        refuses(NAME, Script::new().apply(1, 5, 7).apply(2, 5, 8));
        refuses(NAME, Script::new().apply(1, 5, 7).killed(1).started(1).apply(1, 5, 8));
        accepts(NAME, Script::new().digest(1, 5, "a").digest(2, 6, "b").digest(2, 5, "a"));
        refuses(NAME, Script::new().digest(1, 5, "a").digest(2, 5, "b"));
    }
}
