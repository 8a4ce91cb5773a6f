//! Checks that no node has more webhook requests open than `--http-connections`, or more to one host than
//! `--http-connections-per-host`.
//!
//! The checker counts open requests as receivers see them, from arrival to response. An unanswered request counts until
//! shortly before its timeout, or until its run changes or its node is fenced or stops, because the node may then have
//! dropped it.

use std::collections::BTreeMap;

use campanile_model::{NodeId, Target, TaskSpec};
use campanile_seam::sim::Bound;

use super::allowances;
use super::index::{Delivered, Facts, ReplicaEvent, RunFacts};
use super::report::Report;
use crate::history::{CONNECTIONS, CONNECTIONS_PER_HOST, Source};
use crate::verdict::Finding;

/// The times at which a request opened (`true`) or closed (`false`).
type Changes = Vec<(u64, bool)>;

pub fn check(facts: &Facts) -> Finding {
    let header = &facts.history.header;
    if header.source != Source::Simulated {
        return Finding::NotApplicable { needs: "nodes with known connection limits" };
    }
    let total_limit = header.bound(Bound::Connections, CONNECTIONS);
    let host_limit = header.bound(Bound::ConnectionsPerHost, CONNECTIONS_PER_HOST);
    let mut report = Report::new("connections");
    let restarts = Restarts::new(facts);
    // By node and host; `None` stands for all hosts together.
    let mut changes: BTreeMap<(NodeId, Option<&str>), Changes> = BTreeMap::new();
    for run in facts.calm_runs() {
        for delivered in &run.deliveries {
            report.count_check();
            let Some((spec, until)) = open_until(facts, run, delivered, &restarts) else { continue };
            for host in [None, Some(host(spec))] {
                let of_node = changes.entry((delivered.event.node, host)).or_default();
                of_node.extend([(delivered.t, true), (until, false)]);
            }
        }
    }
    for ((node, host), mut changes) in changes {
        let limit = if host.is_some() { host_limit } else { total_limit };
        // At equal times, closes sort before opens.
        changes.sort_unstable();
        let mut open = 0u64;
        let mut peak = (0, 0);
        for (t, opens) in changes {
            open = if opens { open + 1 } else { open - 1 };
            if open > peak.0 {
                peak = (open, t);
            }
        }
        report.check(peak.0 <= limit, peak.1, || {
            let host = host.map_or_else(String::new, |host| format!(" to {host}"));
            format!("node {node} had {} requests open{host}; the limit is {limit}", peak.0)
        });
    }
    report.finish_if_any("deliveries")
}

/// Returns the host that the per-host limit applies to.
fn host(spec: &TaskSpec) -> &str {
    let Target::Http(http) = &spec.target else { return "" };
    http.url.split('/').nth(2).unwrap_or_default()
}

/// Returns the request's task definition, and until when the request was certainly open. Returns `None` if that is not
/// known.
fn open_until<'h>(
    facts: &Facts<'h>,
    run: &RunFacts,
    delivered: &Delivered,
    restarts: &Restarts,
) -> Option<(&'h TaskSpec, u64)> {
    let position = run.rows.iter().position(|row| row.value.token == delivered.event.token)?;
    let began = &run.rows[position];
    let spec = facts.spec(began.value.occurrence.task, began.value.version)?;
    let node = delivered.event.node;
    let from = delivered.t;
    let timed_out =
        facts.timeout_range(spec, began.value, from).0.saturating_sub(facts.allow(allowances::REQUEST_TRANSIT));
    let fenced = facts.fences.get(&node).and_then(|rows| rows.iter().find(|row| row.index > began.value.index));
    let ends = [
        Some(timed_out),
        delivered.answer.map(|(t, _)| t),
        delivered.reset,
        run.rows.get(position + 1).map(|next| next.t),
        fenced.map(|row| row.t),
        restarts.change_after(node, began.t),
    ];
    let until = ends.into_iter().flatten().min()?;
    (from < until).then_some((spec, until))
}

/// When each node's processes started and stopped.
struct Restarts(BTreeMap<NodeId, Vec<u64>>);

impl Restarts {
    fn new(facts: &Facts) -> Self {
        let restarts = facts.replicas.iter().map(|(node, events)| {
            (*node, events.iter().filter(|at| matches!(at.value, ReplicaEvent::StartOrStop)).map(|at| at.t).collect())
        });
        Self(restarts.collect())
    }

    fn change_after(&self, node: NodeId, t: u64) -> Option<u64> {
        let restarts = self.0.get(&node)?;
        restarts.get(restarts.partition_point(|change| *change <= t)).copied()
    }
}

#[cfg(test)]
mod tests {
    use campanile_model::api::Change;
    use campanile_model::{Millis, NodeId, RunState};
    use campanile_seam::sim::Bound;

    use super::super::testing::*;
    use crate::history::{Event, RunRow};

    const NAME: &str = "connections";

    /// Allows two connections per host, with a timeout of five seconds.
    fn limited() -> Script {
        let put = put_with(|spec| spec.timeout = Millis::from_secs(5));
        Script::new().with_bound(Bound::ConnectionsPerHost, 2).invoke(1, put).wrote(1, Change::Created, 1)
    }

    fn arrives(script: Script, nth: u64) -> Script {
        let run = fired(4 + nth, 10);
        script.row(&run).deliver(nth, &run)
    }

    fn two_open() -> Script {
        arrives(arrives(limited().at(10_000), 1), 2)
    }

    #[test]
    fn open_requests_stay_within_the_limits() {
        accepts(NAME, two_open());
        refuses(NAME, arrives(two_open(), 3));
        refuses(NAME, arrives(two_open().at(14_899), 3));
        accepts(NAME, arrives(two_open().at(14_890), 3).slow());
        refuses(NAME, arrives(two_open().at(14_889), 3).slow());
        let of_another = changed(&fired(7, 10), |row| row.owner = NodeId(2));
        accepts(NAME, two_open().row(&of_another).deliver(3, &of_another));
        accepts(NAME, arrives(two_open(), 3).with_bound(Bound::ConnectionsPerHost, 3));
        refuses(
            NAME,
            arrives(two_open(), 3).with_bound(Bound::ConnectionsPerHost, 3).with_bound(Bound::Connections, 2),
        );
        not_applicable(NAME, arrives(two_open(), 3).real());
    }

    #[test]
    fn ended_request_frees_its_connection() {
        let first: RunRow = fired(5, 10);
        accepts(NAME, arrives(two_open().answer(1, 200), 3));
        accepts(NAME, arrives(two_open().event(Event::Reset { delivery: 1 }), 3));
        accepts(NAME, arrives(two_open().at(14_900), 3));
        accepts(NAME, arrives(two_open().at(11_000).row(&ended(&first, 9, RunState::Cancelled)), 3));
        accepts(NAME, arrives(two_open().at(11_000).node_row(9, 1, 1, 9, false), 3));
    }
}
