//! Checks that `purged ≤ snapshot ≤ applied ≤ committed ≤ last` holds in every Raft state that a node reports.

use super::index::{Facts, ReplicaEvent};
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let mut report = Report::new("raft_order");
    for (node, observations) in &facts.replicas {
        for observation in observations {
            let ReplicaEvent::Raft(state) = observation.value else { continue };
            let indexes = [state.purged, state.snapshot, state.applied, state.committed, state.last];
            // A snapshot can be reported before the entries in it are reported as applied.
            let is_ordered = [state.purged, state.snapshot, state.committed, state.last].is_sorted()
                && [state.purged, state.applied, state.committed].is_sorted();
            report.check(is_ordered, observation.t, || {
                let [purged, snapshot, applied, committed, last] = indexes;
                format!(
                    "node {node} has purged {purged}, snapshot {snapshot}, applied {applied}, committed {committed}, \
                     last {last}"
                )
            });
        }
    }
    report.finish_if_any("Raft states")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::RaftState;

    const NAME: &str = "raft_order";

    #[test]
    fn indexes_out_of_order_are_a_violation() {
        let set = |indexes: [u64; 5]| {
            move |state: &mut RaftState| {
                [state.purged, state.snapshot, state.applied, state.committed, state.last] = indexes;
            }
        };
        accepts(NAME, Script::new().raft(1, 1, set([1, 2, 3, 4, 5])).raft(1, 1, set([5; 5])));
        accepts(NAME, Script::new().raft(1, 1, set([1, 3, 2, 4, 5])));
        for swapped in [0, 2, 3] {
            let mut indexes = [1, 2, 3, 4, 5];
            indexes.swap(swapped, swapped + 1);
            refuses(NAME, Script::new().raft(1, 1, set(indexes)));
        }
    }
}
