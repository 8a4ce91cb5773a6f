//! The `doctor` command: checks a cluster and each of its nodes, and reports problems, warnings and notes.

mod events;
mod survey;

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::NodeId;
use campanile_model::api::ClusterView;
use campanile_seam::Clock;
use campanile_server::health::{Finding, REMOVED, Severity, check_cluster, check_tolerance, note, problem, warning};

use super::connection::Connection;
use super::failure::Failure;
use super::output::{Output, json_name, table};
use survey::{Endpoint, Survey};

pub async fn run(connection: &Connection, output: &mut Output) -> Result<(), Failure> {
    let survey = Survey::take(connection).await?;
    let cluster = &survey.cluster;
    let mut findings = check_cluster(cluster);
    findings.extend(check_cluster_ids(&survey));
    findings.extend(check_zone_data(&survey));
    findings.extend(survey.endpoints.iter().filter_map(|endpoint| check_endpoint(&survey, endpoint)));
    if cluster.leader.is_some() {
        let views: Vec<_> = survey.views().filter(|view| survey.is_ours(view)).collect();
        findings.push(check_tolerance(cluster, &views));
        let client = connection.client_of(serving_urls(&survey, connection)?)?;
        findings.extend(events::check_namespaces(&client, Clock::system().now()).await);
    } else {
        findings.push(warning(None, "tasks, queues, backups and tokens were not checked, because that needs a leader"));
    }
    findings.extend(survey.members.values().flat_map(|member| member.findings.clone()));
    findings.sort_by_key(|finding| (finding.severity, finding.node));
    output.print(&findings, |findings| describe(findings, cluster.nodes.len()))?;
    match findings.iter().filter(|finding| finding.severity == Severity::Problem).count() {
        0 => Ok(()),
        1 => Err(Failure::failed("1 problem")),
        problems => Err(Failure::failed(format!("{problems} problems"))),
    }
}

/// Returns the addresses of the cluster's nodes that know a leader. Those of the endpoints come first.
fn serving_urls(survey: &Survey, connection: &Connection) -> Result<Vec<String>, Failure> {
    let serves = |view: &ClusterView| survey.is_ours(view) && view.leader.is_some();
    let endpoints = survey.endpoints.iter().filter(|endpoint| endpoint.view.as_ref().is_ok_and(serves));
    let mut urls: Vec<String> = endpoints.map(|endpoint| endpoint.url.clone()).collect();
    for node in &survey.cluster.nodes {
        if survey.members.get(&node.id).and_then(|member| member.view.as_ref()).is_some_and(serves) {
            urls.push(connection.node_url(&node.api));
        }
    }
    if urls.is_empty() { connection.endpoints() } else { Ok(urls) }
}

fn check_cluster_ids(survey: &Survey) -> Option<Finding> {
    let clusters = nodes_by(survey.views(), |view| &view.cluster_id)?;
    let message = format!(
        "the nodes belong to different clusters: {clusters}. Each of them fires its own tasks. This report is about {}; \
         stop the nodes of the others",
        survey.cluster.cluster_id
    );
    Some(problem(None, message))
}

fn check_zone_data(survey: &Survey) -> Option<Finding> {
    let releases = nodes_by(survey.views().filter(|view| survey.is_ours(view)), |view| &view.tzdb)?;
    let message = "the time of an occurrence can depend on which node leads, so give all the same build";
    Some(warning(None, format!("the nodes have different time zone data: {releases}; {message}")))
}

/// Lists which nodes have each value, if the values differ. An empty value counts as none.
fn nodes_by<'v>(
    views: impl Iterator<Item = &'v ClusterView>,
    value: impl Fn(&ClusterView) -> &String,
) -> Option<String> {
    let mut groups: BTreeMap<&String, BTreeSet<NodeId>> = BTreeMap::new();
    for view in views.filter(|view| !value(view).is_empty()) {
        groups.entry(value(view)).or_default().insert(view.node);
    }
    let listed = groups.iter().map(|(value, nodes)| {
        let nodes: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
        format!("{value} ({})", nodes.join(", "))
    });
    (groups.len() > 1).then(|| listed.collect::<Vec<_>>().join(" and "))
}

/// Reports an endpoint that is no working member, unless the check of a member says so.
fn check_endpoint(survey: &Survey, Endpoint { url, view }: &Endpoint) -> Option<Finding> {
    if survey.cluster.nodes.iter().any(|node| !node.api.is_empty() && url.ends_with(&node.api)) {
        return None;
    }
    match view {
        Ok(view) if view.removed && !survey.cluster.removed => Some(problem(Some(view.node), REMOVED)),
        Ok(view) if view.cluster_id.is_empty() => {
            Some(warning(Some(view.node), format!("belongs to no cluster: its data directory at {url} is empty")))
        }
        Ok(_) => None,
        Err(why) if why.problem().is_some() => Some(problem(None, format!("the endpoint {url} refuses: {why}"))),
        // A founder with an empty disk is a healthy cluster of one.
        Err(_) if survey.endpoints.len() > survey.cluster.nodes.len() => Some(warning(
            None,
            format!("the endpoint {url} does not answer, and is no member of this cluster: it may belong to another"),
        )),
        Err(_) => Some(note(None, format!("the endpoint {url} does not answer"))),
    }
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
