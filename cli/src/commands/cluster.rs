//! The `cluster` command: shows and changes membership and leadership.

use std::time::{Duration, Instant};

use campanile_client::Client;
use campanile_model::NodeId;
use campanile_model::api::{AddNode, ClusterView, NodeView, ResumeItem, ResumePreview};
use campanile_server::health::{HELD, MEMBERSHIP_PENDING, check_definition, nodes_without_auth};
use clap::Subcommand;

use super::examples;
use super::failure::Failure;
use super::output::{Output, json_name, key_values, or_dash, table};

/// How long `cluster add` retries a node that is unreachable. A node that has just started may not listen yet.
const ADD_RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const ADD_RETRY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub enum Cluster {
    /// Show the cluster's state, as seen by the node that responds
    #[command(after_help = examples::CLUSTER_STATUS)]
    Status,
    /// Show how many bytes each namespace and task has stored
    Storage,
    /// Add a node that was started with --join
    #[command(after_help = examples::CLUSTER_ADD)]
    Add {
        /// Id of the node; it must never have been used in this cluster
        #[arg(value_name = "ID")]
        node: u64,
        /// Peer address of the node
        #[arg(value_name = "HOST:PORT")]
        peer: String,
        /// Add it as a learner, which replicates and delivers but does not vote. Add it again without this flag to make
        /// it a voter
        #[arg(long)]
        learner: bool,
    },
    /// Remove a node permanently
    Remove {
        /// Id of the node; it cannot be used again
        #[arg(value_name = "ID")]
        node: u64,
    },
    /// Start firing in a cluster that was restored
    Resume {
        /// List what would fire, start, expire and be undone, and change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Transfer leadership to a node
    TransferLeader {
        /// Id of the new leader
        #[arg(value_name = "ID")]
        node: u64,
    },
}

impl Cluster {
    pub async fn run(self, client: &Client, output: &mut Output) -> Result<(), Failure> {
        let cluster = match self {
            Self::Status => client.cluster().await?,
            Self::Storage => return output.print(client.storage().await?.as_slice(), super::storage::describe),
            Self::Add { node, peer, learner } => {
                add(client, &AddNode { id: NodeId(node), peer, votes: !learner }, output).await?
            }
            Self::Resume { dry_run: true } => return output.print(&client.preview_resume().await?, describe_resume),
            Self::Resume { .. } => client.resume_cluster().await?,
            Self::Remove { node } => {
                let cluster = client.remove_node(NodeId(node)).await?;
                // A node that has removed itself answers no more.
                if cluster.node == NodeId(node) || warn_of_stranded_tasks(client, output).await.is_err() {
                    output.note("run `campanile doctor` to find tasks that only this node could run");
                }
                cluster
            }
            Self::TransferLeader { node } => client.transfer_leader(NodeId(node)).await?,
        };
        output.print(&cluster, describe)
    }
}

/// Adds a node, and retries for up to [`ADD_RETRY_TIMEOUT`] while the cluster cannot reach it.
async fn add(client: &Client, node: &AddNode, output: &mut Output) -> campanile_client::Result<ClusterView> {
    let started = Instant::now();
    let mut is_reported = false;
    loop {
        match client.add_node(node).await {
            Err(error) if is_unreachable(&error) && started.elapsed() < ADD_RETRY_TIMEOUT => {
                if !std::mem::replace(&mut is_reported, true) {
                    output.note(&format!("cannot reach {} yet; retrying for a few seconds", node.peer));
                }
                tokio::time::sleep(ADD_RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}

async fn warn_of_stranded_tasks(client: &Client, output: &mut Output) -> campanile_client::Result<()> {
    for namespace in client.list_namespaces().await? {
        let findings = client.with_namespace(&namespace.name).list_findings(usize::MAX).await?;
        for found in findings.iter().filter(|found| found.warning.code == "no_member") {
            output.note(&format!("warning: {}", check_definition(&namespace.name, found).message));
        }
    }
    Ok(())
}

fn describe_resume(preview: &ResumePreview) -> String {
    if !preview.held {
        return "the cluster is not held, so a resume does nothing".to_owned();
    }
    let rows = preview.items.iter().map(|item| {
        let ResumeItem { action, namespace, task, count, first, run, detail, .. } = item.clone();
        vec![json_name(action), namespace, task, count.to_string(), first.to_string(), or_dash(run), detail]
    });
    let mut text = table(&["WOULD", "NAMESPACE", "TASK", "COUNT", "FIRST DUE", "FIRST RUN", "WHY"], rows);
    if preview.items.is_empty() {
        text = "nothing is overdue or waiting\n".to_owned();
    }
    text.extend((preview.unlisted > 0).then(|| format!("{} more are not listed\n", preview.unlisted)));
    text.extend(
        (preview.waiting_events > 0).then(|| format!("events to be matched first: {}\n", preview.waiting_events)),
    );
    text.extend(preview.since.map(|since| format!("deadlines and waits do not count the time since {since}\n")));
    text
}

/// Returns whether the cluster could not reach the node to be added.
fn is_unreachable(error: &campanile_client::Error) -> bool {
    error.code() == Some("members_refused") && error.message().contains(": unreachable: ")
}

/// Returns a node's STATE column. Without a leader, liveness is unknown, so the column shows whether the queried node
/// can reach that node.
fn state(node: &NodeView, has_leader: bool, is_asked: bool) -> &'static str {
    match (node.answers, node.up) {
        _ if node.stalled && node.connect_error.is_some() => "stalled",
        _ if node.stalled => "catching up",
        (_, true) => "up",
        (Some(true), _) => "answers",
        (Some(false), _) => "silent",
        // The leader has not registered a node that is still starting.
        (None, false) if is_asked && has_leader => "starting",
        (None, false) if has_leader => "down",
        (None, false) => "unknown",
    }
}

fn describe(cluster: &ClusterView) -> String {
    let frozen =
        cluster.stands_until.map(|until| ("time", format!("clocks were set back: nothing fires until {until}")));
    let removed = cluster.removed.then(|| {
        let message = format!(
            "node {} was removed permanently, and shows its last known state. Stop it and delete its data",
            cluster.node
        );
        ("removed", message)
    });
    let leader = match (cluster.leader, cluster.leaderless_since) {
        (Some(node), _) => format!("node {node}"),
        (None, Some(since)) => format!("none since {since}, as far as node {} knows", cluster.node),
        (None, None) => "none".into(),
    };
    let rows = vec![
        ("cluster", cluster.cluster_id.clone()),
        ("leader", leader),
        ("term", cluster.term.to_string()),
        ("applied", format!("{} on node {}", cluster.applied, cluster.node)),
        ("tasks", cluster.tasks.to_string()),
        ("live runs", cluster.live_runs.to_string()),
        ("version", format!("{} (level {}, tzdb {})", cluster.version, cluster.level, cluster.tzdb)),
    ];
    let insecure = cluster.insecure.then(|| ("insecure", "anyone who can reach this node has full access".to_owned()));
    let pending = cluster.membership_pending.then(|| ("members", MEMBERSHIP_PENDING.to_owned()));
    let held = cluster.held.then(|| ("held", HELD.to_owned()));
    let preferred = cluster.preferred_zone.clone().map(|zone| ("preferred zone", zone));
    let has_zones = cluster.nodes.iter().any(|node| node.zone.is_some());
    let mut text = key_values(
        removed
            .into_iter()
            .chain(rows)
            .chain(preferred)
            .chain(held)
            .chain(pending)
            .chain(frozen)
            .chain(insecure)
            .collect(),
    );
    let rows = cluster.nodes.iter().map(|node| {
        let row = [
            node.id.to_string(),
            json_name(node.role),
            state(node, cluster.leader.is_some(), node.id == cluster.node).into(),
            node.api.clone(),
            node.peer.clone(),
            or_dash(node.lag),
            node.clock_skew_ms.map_or_else(|| "-".into(), |skew| format!("{skew:.1} ms")),
            node.shards.to_string(),
        ];
        row.into_iter().chain(has_zones.then(|| or_dash(node.zone.as_ref()))).collect()
    });
    text.push('\n');
    let header = ["NODE", "ROLE", "STATE", "API", "PEER", "LAG", "SKEW", "SHARDS", "ZONE"];
    text.push_str(&table(&header[..header.len() - usize::from(!has_zones)], rows));
    for node in &cluster.nodes {
        if let Some(why) = &node.distrust {
            text.push_str(&format!("\nTLS trust failed between nodes {} and {}: {why}\n", cluster.node, node.id));
        } else if let Some(why) = &node.connect_error {
            text.push_str(&format!("\nnode {} cannot connect to node {}: {why}\n", cluster.node, node.id));
        }
    }
    for warning in &cluster.warnings {
        text.push_str(&format!("\nnode {} reports: {}\n", cluster.node, warning.message));
    }
    for node in nodes_without_auth(cluster) {
        text.push_str(&format!("\nnode {node} has authentication off, unlike other nodes: start it with --tokens\n"));
    }
    text
}
