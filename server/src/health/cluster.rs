//! The checks of the cluster's status.

use campanile_model::api::ClusterView;
use campanile_model::{Level, NodeId};

use super::finding::{Finding, problem, warning};
use super::zones;

/// The follower lag, in log entries, above which to warn. Such a follower cannot help to commit until it catches up.
const MAX_LAG: u64 = 10_000;

/// The clock skew above which to warn: half the default skew at which a leader stops firing.
const MAX_SKEW_MS: f64 = 250.0;

/// The codes of a node's warnings with which it still serves.
const MAY_SERVE: [&str; 6] =
    ["slow_link", "slow_disk", "snapshot_sending", "lists_only_itself", "name_lookup", "receiver_unreachable"];

pub const MEMBERSHIP_PENDING: &str =
    "a membership change is pending: it needs a majority of the old voters and a majority of the new ones";

pub const REMOVED: &str = "was removed from the cluster: stop it, and delete its data";

pub const HELD: &str = "the cluster was restored, and fires nothing until `campanile cluster resume`";

/// Returns the findings from the cluster status.
pub fn check_cluster(cluster: &ClusterView) -> Vec<Finding> {
    let mut findings = Vec::new();
    if cluster.removed {
        findings.push(problem(Some(cluster.node), REMOVED));
    } else if cluster.leader.is_none() {
        findings.push(problem(None, "there is no leader, so nothing fires and writes fail"));
    }
    findings.extend(cluster.held.then(|| problem(None, HELD)));
    findings.extend(zones::check_zones(cluster));
    if cluster.membership_pending {
        findings.push(problem(None, MEMBERSHIP_PENDING));
    }
    if let Some(until) = cluster.stands_until {
        let repair = "If that is too long, stop the nodes and repair the time with `campanile restore --time`";
        findings.push(problem(None, format!("the clocks were set back: nothing fires until {until}. {repair}")));
    }
    if cluster.level < Level::NEWEST {
        let message = "a node runs an older build or with --max-level, or is down";
        findings.push(warning(None, format!("the feature level is {} of {}: {message}", cluster.level, Level::NEWEST)));
    }
    for node in &cluster.nodes {
        let id = Some(node.id);
        if !node.up && cluster.leader.is_some() {
            findings.push(problem(id, "delivers no webhooks: it is unreachable, or still catching up"));
        }
        if let Some(lag) = node.lag.filter(|lag| *lag > MAX_LAG) {
            findings.push(warning(id, format!("is {lag} log entries behind")));
        }
        if let Some(skew) = node.clock_skew_ms.filter(|skew| skew.abs() > MAX_SKEW_MS) {
            findings.push(warning(
                id,
                format!("its clock differs from the leader's by {skew:.0} ms: check that NTP is running"),
            ));
        }
    }
    findings
}

/// Returns the findings that only the node which has answered knows.
pub fn check_own_view(cluster: &ClusterView) -> Vec<Finding> {
    let reported = cluster.warnings.iter().map(|found| {
        let report = if MAY_SERVE.contains(&found.code.as_str()) { warning } else { problem };
        report(Some(cluster.node), &found.message)
    });
    reported.chain(check_links(cluster)).chain(check_auth(cluster)).chain(check_stalled(cluster)).collect()
}

/// Reports the nodes whose heartbeats reach the leader, but that acknowledge no entries.
fn check_stalled(cluster: &ClusterView) -> impl Iterator<Item = Finding> {
    cluster.nodes.iter().filter(|node| node.stalled).map(|node| {
        if node.connect_error.is_none() {
            return warning(Some(node.id), "is catching up slowly: its link or its disk may be slow");
        }
        let message = format!(
            "sends heartbeats but does not receive the log: check that it listens at {} (--peer), and that the leader \
             can reach it there",
            node.peer
        );
        problem(Some(node.id), message)
    })
}

/// Reports the members to which this node cannot connect.
fn check_links(cluster: &ClusterView) -> impl Iterator<Item = Finding> {
    cluster.nodes.iter().filter_map(|node| {
        let id = Some(cluster.node);
        if let Some(why) = &node.distrust {
            return Some(problem(id, format!("TLS trust failed between this node and node {}: {why}", node.id)));
        }
        // A node that is down is a problem of its own.
        let report = if node.up { problem } else { warning };
        Some(report(id, format!("cannot open a new connection to node {}: {}", node.id, node.connect_error.as_ref()?)))
    })
}

/// Reports the queried node if it has authentication off while other nodes have it on.
fn check_auth(cluster: &ClusterView) -> Option<Finding> {
    let message = "runs without --tokens, unlike other nodes: anyone who can reach it can read everything and, while it \
         leads, change everything, without an audit record";
    nodes_without_auth(cluster).contains(&cluster.node).then(|| problem(Some(cluster.node), message))
}

/// Returns the nodes that have authentication off, if any other node has it on.
pub fn nodes_without_auth(cluster: &ClusterView) -> Vec<NodeId> {
    let with_auth =
        |is_on| cluster.nodes.iter().filter(move |node| node.asks_callers == Some(is_on)).map(|node| node.id);
    if with_auth(true).next().is_some() { with_auth(false).collect() } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pending_membership_change_is_a_problem() {
        let findings = |pending: bool| {
            let cluster = serde_json::json!({"cluster_id": "", "node": 1, "leader": 1, "term": 1, "applied": 1, "tzdb": "",
            "version": "", "level": 1, "nodes": [], "tasks": 0, "live_runs": 0, "membership_pending": pending});
            format!("{:?}", check_cluster(&serde_json::from_value(cluster).unwrap()))
        };
        assert!(findings(true).contains(MEMBERSHIP_PENDING));
        assert!(!findings(false).contains(MEMBERSHIP_PENDING));
    }

    #[test]
    fn a_node_without_tokens_is_a_problem_where_others_have_them() {
        let check = |asks: [Option<bool>; 3]| {
            let node = |(index, asks_callers): (usize, Option<bool>)| {
                serde_json::json!({"id": index + 1, "role": "follower", "api": "", "peer": "", "up": true, "shards": 0,
                    "asks_callers": asks_callers})
            };
            let nodes: Vec<_> = asks.into_iter().enumerate().map(node).collect();
            let cluster = serde_json::json!({"cluster_id": "", "node": 3, "term": 1, "applied": 1, "tzdb": "",
                "version": "", "level": 1, "nodes": nodes, "tasks": 0, "live_runs": 0});
            check_auth(&serde_json::from_value(cluster).unwrap()).map(|finding| (finding.severity, finding.node))
        };
        let yes = Some(true);
        let no = Some(false);
        assert_eq!(check([yes, None, no]), Some((crate::health::Severity::Problem, Some(NodeId(3)))));
        assert_eq!(check([no, no, no]), None, "no node has authentication on");
        assert_eq!(check([None, None, no]), None, "no node is known to have authentication on");
        assert_eq!(check([yes, no, yes]), None, "only the node without tokens reports it");
    }
}
