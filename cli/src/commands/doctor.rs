//! The `doctor` command: checks a cluster and each of its nodes, and reports problems, warnings and notes.

mod events;

use campanile_client::Client;
use campanile_model::NodeId;
use campanile_seam::Clock;
use campanile_server::health::{Finding, Severity, check_cluster, check_metrics, check_own_view, problem, warning};
use tokio::task::JoinSet;

use super::connection::Connection;
use super::failure::Failure;
use super::output::{Output, json_name, table};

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
    } else {
        findings.push(warning(None, "tasks, queues, backups and tokens were not checked, because that needs a leader"));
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
    // A node is ready only after a linearizable read.
    if let Err(why) = node_client.ready().await {
        findings.push(problem(Some(id), format!("is not ready: {}", why.message())));
    }
    match node_client.cluster().await {
        Ok(cluster) => findings.extend(check_own_view(&cluster)),
        Err(why) => findings.push(warning(Some(id), format!("its links to other nodes were not checked: {why}"))),
    }
    findings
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
