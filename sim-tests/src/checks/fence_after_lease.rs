//! Checks that a node is fenced only after its delivery lease has ended.
//!
//! For each entry that fences a running process, the checker finds the latest time at which any of its leases could
//! still be valid on its own clock. That includes leases from any leader, and its own as a leader.

use super::index::Facts;
use super::leases::Leases;
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let leases = Leases::new(facts.history);
    let mut report = Report::new("fence_after_lease");
    if !leases.are_known() {
        return report.finish_if_any("leases");
    }
    for (node, rows) in &facts.fences {
        for pair in rows.windows(2) {
            let before = &pair[0];
            let row = &pair[1];
            // With a new incarnation, the process that held the leases is gone.
            if row.fence <= before.fence || row.incarnation != before.incarnation {
                continue;
            }
            let granted = leases.granted_to(*node, row.t).filter(|lease| lease.incarnation == row.incarnation);
            let last = granted.map(|lease| (leases.until(lease, 0), lease.by)).max();
            let (until, by) = last.unwrap_or((0, *node));
            report.check(until <= row.t, row.t, || {
                format!(
                    "entry {} fenced node {node}, whose lease from node {by} lasts another {} us",
                    row.index,
                    until - row.t
                )
            });
        }
    }
    report.finish_if_any("nodes that were fenced as lost")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::plan::{Fault, NodeRole, NodeSelector};

    const NAME: &str = "fence_after_lease";

    /// Node 2, incarnation 7, gets a lease until second 10 and is fenced at `ms`.
    fn fenced_at(ms: u64, script: Script) -> Script {
        script.node_row(4, 2, 7, 4, true).at(8500).lease(2, 7, 1, 1500).at(ms).node_row(9, 2, 7, 9, false)
    }

    #[test]
    fn fencing_waits_for_the_lease_to_end() {
        accepts(NAME, fenced_at(10_000, Script::new()));
        refuses(NAME, fenced_at(9_999, Script::new()));
        // The node never had a lease, or has restarted since.
        accepts(NAME, Script::new().lease(3, 7, 1, 1500).node_row(4, 2, 7, 4, true).node_row(5, 2, 7, 5, false));
        permits(NAME, Script::new().lease(2, 7, 1, 1500).node_row(4, 2, 7, 4, true).node_row(5, 2, 8, 5, true));
        not_applicable(NAME, Script::new().node_row(4, 2, 7, 4, true).node_row(9, 2, 7, 9, false));
    }

    #[test]
    fn slow_clock_extends_a_lease_and_a_crash_ends_it() {
        let drift = Fault::ClockDrift { node: NodeSelector::Role(NodeRole::Any), ppm: -20_000 };
        refuses(NAME, fenced_at(10_000, Script::new().begin(0, drift.clone())));
        accepts(NAME, fenced_at(10_031, Script::new().begin(0, drift)));
        let killed = Script::new().node_row(4, 2, 7, 4, true).at(8500).lease(2, 7, 1, 1500).at(8600).killed(2);
        accepts(NAME, killed.node_row(9, 2, 7, 9, false));
    }

    #[test]
    fn lease_ends_when_its_holder_leads_a_later_term() {
        let leads = |term| {
            let script = Script::new().node_row(4, 2, 7, 4, true).at(8500).lease(2, 7, 1, 1500);
            script.at(8600).lease_of_term(2, 7, 2, term, 400).at(9500).node_row(9, 2, 7, 9, false)
        };
        accepts(NAME, leads(2));
        refuses(NAME, leads(1));
        // The node leads, but is partitioned before it grants itself a lease.
        let seen = Script::new().node_row(4, 2, 7, 4, true).at(8500).lease(2, 7, 1, 1500).at(8600);
        accepts(NAME, seen.raft(2, 2, |state| state.leads = true).at(9500).node_row(9, 2, 7, 9, false));
        // The old leader was paused, and grants a lease after the holder has led a later term.
        let led = Script::new().node_row(4, 2, 7, 4, true).at(8000).lease_of_term(2, 7, 2, 2, 400);
        accepts(NAME, led.at(8500).lease(2, 7, 1, 1500).at(9500).node_row(9, 2, 7, 9, false));
    }

    #[test]
    fn a_leaders_own_lease_ends_when_it_follows() {
        let own = || Script::new().node_row(4, 2, 7, 4, true).at(8500).lease(2, 7, 2, 400);
        refuses(NAME, own().at(8800).node_row(9, 2, 7, 9, false));
        accepts(NAME, own().at(8700).raft(2, 2, |_| {}).at(8800).node_row(9, 2, 7, 9, false));
    }
}
