//! Checks that a node sends webhooks only under a valid delivery lease, and never for an attempt that the log has
//! fenced.
//!
//! For each request that arrives, the checker computes the earliest time at which the node can have started it,
//! allowing for network delay and process pauses (see [`super::transit`]). At that time the node must hold a lease,
//! granted by a leader or held as the leader, and must not be in the lease's final safety margin.

use super::index::Facts;
use super::leases::{LEASE_MARGIN, Leases};
use super::report::Report;
use crate::verdict::Finding;

pub fn check(facts: &Facts) -> Finding {
    let leases = Leases::new(facts.history);
    let mut report = Report::new("no_stale_send");
    for (id, run) in &facts.runs {
        for delivered in &run.deliveries {
            let node = delivered.event.node;
            let token = delivered.event.token;
            let attempt = delivered.event.attempt;
            let started = leases.transit.earliest_start(node, delivered.t);
            if leases.are_known() {
                let mut granted = leases.granted_to(node, delivered.t);
                let covered = granted.any(|lease| leases.until(lease, LEASE_MARGIN) >= started);
                report.check(covered, delivered.t, || {
                    let last = leases.granted_to(node, delivered.t).map(|lease| leases.until(lease, 0)).max();
                    let detail = last.map_or_else(
                        || "the node never had a lease".into(),
                        |until| format!("its last lease ended {} us after that", until as i64 - started as i64),
                    );
                    format!(
                        "node {node} sent attempt {attempt} of run {id} without a usable lease: the send \
                         started at {started} us at the earliest, and {detail}"
                    )
                });
            }
            let Some(rows) = facts.fences.get(&node) else { continue };
            // Fences only increase, so the first fence above the token is the one that revoked the attempt.
            let Some(row) = rows.get(rows.partition_point(|row| row.fence <= token)) else {
                report.count_check();
                continue;
            };
            report.check(started <= row.t, delivered.t, || {
                format!(
                    "attempt {attempt} of run {id} came from node {node} {} ms after entry {} had fenced it",
                    (delivered.t - row.t) / 1000,
                    row.index
                )
            });
        }
    }
    report.finish_if_any("deliveries and node rows")
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use crate::history::NodeEvent;
    use crate::plan::Fault;
    use campanile_model::Millis;

    const NAME: &str = "no_stale_send";

    #[test]
    fn send_after_the_fence_is_a_violation() {
        let run = fired(5, 10);
        let fenced = || Script::new().row(&run).at(50_000).node_row(6, 1, 1, 6, false);
        accepts(NAME, fenced().at(50_013).deliver(1, &run));
        refuses(NAME, fenced().at(50_014).deliver(1, &run));
        accepts(NAME, fenced().at(50_027).deliver(1, &run).slow());
        refuses(NAME, fenced().at(50_028).deliver(1, &run).slow());
        accepts(NAME, fenced().at(51_001).deliver(1, &attempt(&run, 2, 7)));
        not_applicable(NAME, Script::new().real().deliver(1, &run));
    }

    #[test]
    fn faults_excuse_only_the_delay_they_add() {
        let run = fired(5, 10);
        let under = |fault, ms| {
            Script::new().at(30_000).begin(0, fault).at(50_000).node_row(6, 1, 1, 6, false).at(ms).deliver(1, &run)
        };
        let delay = || Fault::Delay { min: Millis(1), max: Millis(300) };
        accepts(NAME, under(delay(), 50_913));
        refuses(NAME, under(delay(), 50_914));
        refuses(NAME, under(Fault::ReceiverHangs, 50_014));
        let paused = Script::new().at(49_990).node(1, NodeEvent::Paused).at(50_000).node_row(6, 1, 1, 6, false);
        accepts(NAME, paused.at(55_000).node(1, NodeEvent::Resumed).at(55_004).deliver(1, &run));
    }

    /// Delivers a run at `ms`. The lease lasts until 11,500 ms and is usable until 11,400 ms.
    fn under_a_lease(ms: u64) -> Script {
        Script::new().at(10_000).lease(1, 1, 2, 1500).at(ms).deliver(1, &fired(5, 10))
    }

    #[test]
    fn send_after_the_lease_is_a_violation() {
        accepts(NAME, under_a_lease(11_413));
        refuses(NAME, under_a_lease(11_414));
        refuses(NAME, Script::new().lease(2, 1, 2, 1500).deliver(1, &fired(5, 10)));
        // A lease ends when the process that held it is killed.
        let restarted = |ms| Script::new().lease(1, 1, 2, 1500).at(20).killed(1).at(ms).deliver(1, &fired(5, 10));
        accepts(NAME, restarted(33));
        refuses(NAME, restarted(34));
    }

    #[test]
    fn leader_may_send_until_it_is_deposed_or_resigns() {
        let led = || Script::new().at(10_000).lease(1, 1, 1, 400);
        accepts(NAME, led().at(10_300).deliver(1, &fired(5, 10)));
        refuses(NAME, led().at(10_314).deliver(1, &fired(5, 10)));
        let deposed = &|| led().at(10_100).raft(1, 2, |_| {});
        let resigned = &|| led().at(10_100).lease(1, 1, 1, 0);
        let ways: [&dyn Fn() -> Script; 2] = [deposed, resigned];
        for script in ways {
            accepts(NAME, script().at(10_113).deliver(1, &fired(5, 10)));
            refuses(NAME, script().at(10_114).deliver(1, &fired(5, 10)));
        }
    }
}
