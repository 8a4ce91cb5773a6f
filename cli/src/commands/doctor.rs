//! The `doctor` command: checks a cluster and each of its nodes, and reports problems, warnings and notes.

mod events;
mod zones;

use campanile_client::Client;
use campanile_model::api::ClusterView;
use campanile_model::{Level, Millis, NodeId, Timestamp};
use campanile_seam::Clock;
use serde::Serialize;
use tokio::task::JoinSet;

use super::cluster::{HELD, MEMBERSHIP_PENDING, nodes_without_auth};
use super::connection::Connection;
use super::failure::Failure;
use super::output::{Output, json_name, table};

/// The follower lag, in log entries, above which to warn. Such a follower cannot help to commit until it catches up.
const MAX_LAG: u64 = 10_000;
/// The clock skew above which to warn: half the default skew at which a leader stops firing.
const MAX_SKEW_MS: f64 = 250.0;
/// The API connection limit below which to warn. A few hundred long-polling workers, plus dashboards, need this many.
const MIN_CONNECTIONS: f64 = 1000.0;
const MIN_DISK_FREE_BYTES: f64 = (1_u64 << 30) as f64;
/// How long before a certificate expires to warn, if the node does not report a renewal time.
const DEFAULT_RENEWAL_MARGIN: Millis = Millis::from_days(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Severity {
    Problem,
    Warning,
    /// Information only; nothing is wrong.
    Note,
}

#[derive(Debug, PartialEq, Serialize)]
struct Finding {
    severity: Severity,
    /// Absent if the finding concerns the whole cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<NodeId>,
    #[serde(rename = "what")]
    message: String,
}

fn problem(node: Option<NodeId>, message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Problem, node, message: message.into() }
}

fn warning(node: Option<NodeId>, message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Warning, node, message: message.into() }
}

fn note(node: Option<NodeId>, message: impl Into<String>) -> Finding {
    Finding { severity: Severity::Note, node, message: message.into() }
}

pub async fn run(connection: &Connection, client: &Client, output: &mut Output) -> Result<(), Failure> {
    let cluster = client.cluster().await?;
    let mut findings = check_cluster(&cluster);
    // Query the nodes concurrently, so that the timeouts of unresponsive nodes do not add up.
    let mut checks = JoinSet::new();
    for node in &cluster.nodes {
        match connection.node_client(&node.api) {
            Ok(node_client) => {
                checks.spawn(check_node(node_client, node.id, node.api.clone()));
            }
            Err(_) => {
                let message = format!("was not checked: its advertised API address {:?} is invalid", node.api);
                findings.push(warning(Some(node.id), message));
            }
        }
    }
    if cluster.leader.is_some() {
        findings.extend(events::check_namespaces(client, Clock::system().now()).await);
    }
    findings.extend(checks.join_all().await.into_iter().flatten());
    findings.sort_by_key(|finding| (finding.severity, finding.node));
    output.print(&findings, |findings| describe(findings, cluster.nodes.len()))?;
    match findings.iter().filter(|finding| finding.severity == Severity::Problem).count() {
        0 => Ok(()),
        1 => Err(Failure::failed("1 problem")),
        problems => Err(Failure::failed(format!("{problems} problems"))),
    }
}

/// Queries one node and returns its findings.
async fn check_node(node_client: Client, id: NodeId, address: String) -> Vec<Finding> {
    let metrics = match node_client.metrics().await {
        Ok(metrics) => metrics,
        Err(why) => return vec![problem(Some(id), format!("does not answer at {address}: {why}"))],
    };
    let mut findings = check_metrics(id, &metrics, Clock::system().now());
    if let Ok(cluster) = node_client.cluster().await {
        // Each node knows only about its own connections to peers, so these checks need its own view.
        findings.extend(check_peer_trust(&cluster));
        findings.extend(check_auth(&cluster));
        findings.extend(check_stalled(&cluster));
    }
    findings
}

/// Returns the findings from the cluster status.
fn check_cluster(cluster: &ClusterView) -> Vec<Finding> {
    let mut findings = Vec::new();
    if cluster.removed {
        findings.push(problem(Some(cluster.node), "was removed from the cluster: stop it, and delete its data"));
    } else if cluster.leader.is_none() {
        findings.push(problem(None, "there is no leader, so nothing fires and writes fail"));
    }
    findings.extend(cluster.held.then(|| problem(None, HELD)));
    findings.extend(zones::check_zones(cluster));
    if cluster.membership_pending {
        findings.push(problem(None, MEMBERSHIP_PENDING));
    }
    if let Some(until) = cluster.stands_until {
        findings.push(problem(None, format!("the clocks were set back: nothing fires until {until}")));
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

/// Reports the nodes whose heartbeats reach the leader, but to which the leader cannot send the log.
fn check_stalled(cluster: &ClusterView) -> impl Iterator<Item = Finding> {
    cluster.nodes.iter().filter(|node| node.stalled).map(|node| {
        let message = format!(
            "sends heartbeats but does not receive the log: check that it listens at {} (--peer), and that the leader \
             can reach it there",
            node.peer
        );
        problem(Some(node.id), message)
    })
}

/// Reports the peers with which this node's TLS handshake fails, because either side rejects the other's certificate.
fn check_peer_trust(cluster: &ClusterView) -> Vec<Finding> {
    let failures = cluster.nodes.iter().filter_map(|node| Some((node.id, node.distrust.as_ref()?)));
    let message = |(other, why)| format!("TLS trust failed between this node and node {other}: {why}");
    failures.map(|failure| problem(Some(cluster.node), message(failure))).collect()
}

/// Reports the queried node if it has authentication off while other nodes have it on.
fn check_auth(cluster: &ClusterView) -> Option<Finding> {
    let message = "runs without --tokens, unlike other nodes: anyone who can reach it can read everything and, while it \
         leads, change everything, without an audit record";
    nodes_without_auth(cluster).contains(&cluster.node).then(|| problem(Some(cluster.node), message))
}

/// Returns the findings from a node's metrics.
fn check_metrics(node: NodeId, metrics: &str, now: Timestamp) -> Vec<Finding> {
    let (id, mut findings) = (Some(node), Vec::new());
    for line in metrics.lines().filter(|line| !line.starts_with('#')) {
        let Some((name, value)) = line.rsplit_once(' ') else { continue };
        let (Some(name), Ok(value)) = (name.strip_prefix("campanile_"), value.parse::<f64>()) else { continue };
        match name.split_once('{').unwrap_or((name, "")) {
            ("file_unusable", labels) => {
                let message =
                    "the node keeps the previous content, and its next start will fail. Its log has the cause";
                findings.push(problem(id, format!("cannot use the file {:?}: {message}", label_value(labels))));
            }
            ("events_dropped_total", labels) if value > 0.0 => {
                let message = "its inbox or its quota of pending events was full";
                findings.push(warning(
                    id,
                    format!("namespace {} has dropped {value} events: {message}", label_value(labels)),
                ));
            }
            ("issuer_keys_missing", labels) => {
                let message = "it rejects that issuer's tokens. Its log has the cause";
                findings.push(problem(
                    id,
                    format!("has never read the keys of issuer {:?}: {message}", label_value(labels)),
                ));
            }
            ("certificate_expiry_timestamp_seconds", labels) => {
                let which = label_value(labels);
                let at = Timestamp::from_millis((value * 1000.0) as i64);
                let renewal = format!("campanile_certificate_renewal_timestamp_seconds{{{labels} ");
                let renew_at = metrics.lines().find_map(|line| line.strip_prefix(&renewal)?.parse::<i64>().ok());
                let renew_at = renew_at.map_or(at.saturating_sub(DEFAULT_RENEWAL_MARGIN), |seconds| {
                    Timestamp::from_millis(seconds * 1000)
                });
                if at <= now {
                    findings.push(problem(id, format!("its certificate ({which}) expired at {at}")));
                } else if renew_at <= now {
                    findings.push(warning(
                        id,
                        format!("its certificate ({which}) expires at {at}, or an intermediate or its CA does"),
                    ));
                } else {
                    findings.push(note(id, format!("its certificate ({which}) is valid until {at}")));
                }
            }
            ("keys_missing", labels) if value > 0.0 => {
                let key = label_value(labels);
                let message = "its --secret-keys has no such key, or a wrong one of that name. Add the right key, or set those \
                     secrets again";
                findings.push(problem(id, format!("lacks key {key:?}, which encrypts some secrets: {message}")));
            }
            ("roles_missing", labels) if value > 0.0 => {
                let role = label_value(labels);
                let message = "it grants no permissions. Create it with `role set`, or use another role";
                findings.push(warning(id, format!("its files refer to the unknown role {role:?}: {message}")));
            }
            ("disk_full", _) if value > 0.0 => {
                let message = "its disk is nearly full (--min-free-disk): it rejects new tasks and triggers, while \
                     schedules keep adding runs. Free some space, or pause and delete tasks";
                findings.push(problem(id, message));
            }
            ("disk_free_bytes", _) if value < MIN_DISK_FREE_BYTES => {
                findings.push(warning(id, format!("has {:.0} MiB left on its disk", value / f64::from(1 << 20))));
            }
            ("http_connections_limit", _) if value < MIN_CONNECTIONS => {
                let why = "raise its open file limit (LimitNOFILE, ulimit -Hn)";
                findings.push(warning(id, format!("accepts at most {value:.0} API connections: {why}")));
            }
            ("insecure", _) if value > 0.0 => {
                findings
                    .push(warning(id, "runs with --insecure: anyone who can reach it can read or change everything"));
            }
            ("guarded", labels) => {
                let summary = label_value(labels);
                findings.push(if value > 0.0 {
                    note(id, summary)
                } else {
                    warning(id, format!("webhooks can reach the cloud metadata service (--webhook-allow); {summary}"))
                });
            }
            ("commands_in_cgroups", labels) => {
                let limited = label_value(labels);
                findings.push(note(id, format!("commands are limited {limited}")));
            }
            _ => {}
        }
    }
    findings
}

/// Extracts the value of a metric's only label from `name="value"}`. The value is escaped like a JSON string.
fn label_value(labels: &str) -> String {
    let quoted = labels.split_once('=').map_or(labels, |(_, value)| value).trim_end_matches('}');
    serde_json::from_str(quoted).unwrap_or_else(|_| quoted.trim_matches('"').to_owned())
}

fn describe(findings: &[Finding], nodes: usize) -> String {
    let is_healthy = findings.iter().all(|finding| finding.severity == Severity::Note);
    let headline = if is_healthy { format!("nothing is wrong; nodes checked: {nodes}\n") } else { String::new() };
    if findings.is_empty() {
        return headline;
    }
    let rows = findings.iter().map(|finding| {
        let node = finding.node.map_or_else(|| "all".to_owned(), |node| node.to_string());
        vec![json_name(finding.severity), node, finding.message.clone()]
    });
    headline + &table(&["", "NODE", "WHAT"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_produce_findings() {
        let now = Timestamp::from_millis(1_800_000_000_000);
        let check = |text: &str| -> Vec<(Severity, String)> {
            check_metrics(NodeId(2), text, now).into_iter().map(|finding| (finding.severity, finding.message)).collect()
        };
        let certificate = |days: i64| {
            let at = 1_800_000_000 + days * 86_400;
            format!("# TYPE x gauge\ncampanile_certificate_expiry_timestamp_seconds{{certificate=\"peer\"}} {at}\n")
        };
        assert_eq!(check(&certificate(31))[0].0, Severity::Note);
        let soon = check(&certificate(29));
        assert!(soon[0].0 == Severity::Warning && soon[0].1.contains("(peer) expires at"), "{soon:?}");
        assert_eq!(check(&certificate(-1))[0].0, Severity::Problem);
        let text = "campanile_disk_free_bytes 536870912\ncampanile_insecure 1\ncampanile_tasks 5\n";
        let findings = check(text);
        assert_eq!(findings.len(), 2);
        assert!(findings[0].1.contains("512 MiB"), "{findings:?}");
        assert!(check("campanile_disk_free_bytes 5368709120\ncampanile_insecure 0\n").is_empty());
        let findings = check("campanile_http_connections_limit 192\n");
        assert!(findings[0].0 == Severity::Warning && findings[0].1.contains("192 API connections"), "{findings:?}");
        assert!(check("campanile_http_connections_limit 16384\n").is_empty());
        let findings = check("campanile_keys_missing{key=\"2026\"} 1\n");
        assert!(findings[0].0 == Severity::Problem && findings[0].1.starts_with("lacks key \"2026\""), "{findings:?}");
        let findings = check("campanile_roles_missing{role=\"temp\"} 1\n");
        assert!(findings[0].0 == Severity::Warning && findings[0].1.contains("unknown role \"temp\""), "{findings:?}");
        let guarded = |value| check(&format!("campanile_guarded{{how=\"TLS is off\"}} {value}\n"));
        assert_eq!(guarded(1), [(Severity::Note, "TLS is off".to_owned())]);
        assert!(guarded(0)[0].0 == Severity::Warning && guarded(0)[0].1.ends_with("; TLS is off"));
        let findings = check("campanile_commands_in_cgroups{limited=\"by setrlimit(2) alone: a reason\"} 0\n");
        assert_eq!(findings, [(Severity::Note, "commands are limited by setrlimit(2) alone: a reason".to_owned())]);
    }

    #[test]
    fn a_pending_membership_change_is_a_problem() {
        let findings = |pending: bool| {
            let cluster = serde_json::json!({"cluster_id": "", "node": 1, "leader": 1, "term": 1, "applied": 1, "tzdb": "",
            "version": "", "level": 1, "nodes": [], "tasks": 0, "live_runs": 0, "membership_pending": pending});
            describe(&check_cluster(&serde_json::from_value(cluster).unwrap()), 0)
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
        let (yes, no) = (Some(true), Some(false));
        assert_eq!(check([yes, None, no]), Some((Severity::Problem, Some(NodeId(3)))));
        assert_eq!(check([no, no, no]), None, "no node has authentication on");
        assert_eq!(check([None, None, no]), None, "no node is known to have authentication on");
        assert_eq!(check([yes, no, yes]), None, "only the node without tokens reports it");
    }
}
