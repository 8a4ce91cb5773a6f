//! Asks every endpoint and every member for its view, and chooses the one that speaks for the cluster.

use std::collections::BTreeMap;

use campanile_client::Error;
use campanile_model::NodeId;
use campanile_model::api::{ClusterView, NodeView};
use campanile_seam::Clock;
use campanile_server::health::{Finding, check_metrics, check_own_view, problem, warning};
use futures::future::join_all;

use super::super::connection::Connection;
use super::super::failure::Failure;

pub struct Survey {
    pub endpoints: Vec<Endpoint>,
    pub members: BTreeMap<NodeId, Member>,
    /// The leader's view if it answers, and otherwise the best other one.
    pub cluster: ClusterView,
}

pub struct Endpoint {
    pub url: String,
    pub view: Result<ClusterView, Error>,
}

/// What a member has said at its advertised address.
pub struct Member {
    pub view: Option<ClusterView>,
    pub findings: Vec<Finding>,
}

impl Survey {
    pub async fn take(connection: &Connection) -> Result<Self, Failure> {
        let asking = connection.endpoints()?.into_iter().map(|url| async {
            let view = connection.endpoint_client(&url)?.cluster().await;
            Ok(Endpoint { url, view })
        });
        let endpoints = join_all(asking).await.into_iter().collect::<Result<Vec<_>, Failure>>()?;
        let views: Vec<_> = endpoints.iter().filter_map(|endpoint| endpoint.view.as_ref().ok()).collect();
        let cluster = match best_view(&views) {
            Some(view) => view.clone(),
            // This waits for nodes that are starting, and explains the failure as any other command would.
            None => connection.client()?.cluster().await?,
        };
        let mut survey = Self { endpoints, members: BTreeMap::new(), cluster };
        // The leader may know other members than the first view.
        for _ in 0..2 {
            let unasked = survey.cluster.nodes.iter().filter(|node| !survey.members.contains_key(&node.id));
            let asked = join_all(unasked.map(|node| async { (node.id, ask_member(connection, node).await) })).await;
            survey.members.extend(asked);
            let views: Vec<_> = survey.views().filter(|view| survey.is_ours(view)).collect();
            survey.cluster = best_view(&views).unwrap_or(&survey.cluster).clone();
        }
        let cluster = &survey.cluster;
        survey.members.retain(|id, _| cluster.nodes.iter().any(|node| node.id == *id));
        Ok(survey)
    }

    /// Returns all views, of whichever cluster. A node may have given several.
    pub fn views(&self) -> impl Iterator<Item = &ClusterView> {
        let of_endpoints = self.endpoints.iter().filter_map(|endpoint| endpoint.view.as_ref().ok());
        of_endpoints.chain(self.members.values().filter_map(|member| member.view.as_ref()))
    }

    pub fn is_ours(&self, view: &ClusterView) -> bool {
        view.cluster_id == self.cluster.cluster_id
    }
}

/// Of the cluster for which most views speak, returns that of the newest leader, or else one that knows a leader.
fn best_view<'v>(views: &[&'v ClusterView]) -> Option<&'v ClusterView> {
    let rank = |view: &&ClusterView| {
        let same_cluster = || views.iter().filter(|other| other.cluster_id == view.cluster_id);
        let members = same_cluster().map(|other| other.nodes.len()).max();
        let cluster = (!view.cluster_id.is_empty(), same_cluster().count(), members);
        (cluster, !view.removed, view.leader.is_some(), view.term, view.leader == Some(view.node))
    };
    // Among equals, the first is chosen.
    views.iter().copied().rev().max_by_key(rank)
}

async fn ask_member(connection: &Connection, node: &NodeView) -> Member {
    let id = Some(node.id);
    let without_view = |finding| Member { view: None, findings: vec![finding] };
    let Ok(client) = connection.node_client(&node.api) else {
        let message = format!("was not checked: its advertised API address {:?} is invalid", node.api);
        return without_view(warning(id, message));
    };
    let metrics = match client.metrics().await {
        Ok(metrics) => metrics,
        Err(why) => return without_view(problem(id, format!("does not answer at {}: {why}", node.api))),
    };
    let mut findings = check_metrics(node.id, &metrics, Clock::system().now());
    // A node is ready only after a linearizable read.
    if let Err(why) = client.ready().await {
        findings.push(problem(id, format!("is not ready: {}", why.message())));
    }
    let view = client.cluster().await;
    match &view {
        Ok(view) => findings.extend(check_own_view(view)),
        Err(why) => findings.push(warning(id, format!("its links to other nodes were not checked: {why}"))),
    }
    Member { view: view.ok(), findings }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn view(cluster: &str, node: u64, leader: Option<u64>, term: u64, members: u64) -> ClusterView {
        let member = |id| json!({"id": id, "role": "follower", "api": "", "peer": "", "up": true, "shards": 0});
        let nodes: Vec<_> = (1..=members).map(member).collect();
        let view = json!({"cluster_id": cluster, "node": node, "leader": leader, "term": term, "applied": 1, "tzdb": "",
            "version": "", "level": 1, "nodes": nodes, "tasks": 0, "live_runs": 0});
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn the_leader_speaks_for_the_cluster_whatever_the_first_endpoint_says() {
        let follower = view("a", 2, Some(3), 5, 3);
        let leader = view("a", 3, Some(3), 5, 3);
        let cut_off = view("a", 1, None, 5, 3);
        let deposed = view("a", 1, Some(1), 4, 3);
        let empty = view("", 1, None, 0, 0);
        let founded_again = view("b", 1, Some(1), 9, 1);
        for first in [&cut_off, &deposed, &empty, &founded_again] {
            assert_eq!(best_view(&[first, &follower, &leader]), Some(&leader));
            assert_eq!(best_view(&[first, &follower]), Some(&follower));
        }
    }
}
