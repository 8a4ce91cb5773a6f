//! The checks of `doctor` about zones.

use std::collections::BTreeMap;

use campanile_model::api::{ClusterView, Role};

use super::finding::{Finding, warning};

/// Finds nothing in a cluster without zones.
pub fn check_zones(cluster: &ClusterView) -> Vec<Finding> {
    let voters: Vec<_> = cluster.nodes.iter().filter(|node| node.role != Role::Learner).collect();
    let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
    voters.iter().filter_map(|node| node.zone.as_deref()).for_each(|zone| *zones.entry(zone).or_default() += 1);
    let mut findings = Vec::new();
    let total = voters.len();
    for (zone, count) in zones.iter().filter(|(_, count)| total > 1 && total - **count <= total / 2) {
        let message = format!("the loss of zone {zone} would take the majority: it has {count} of the {total} voters");
        findings.push(warning(None, message));
    }
    for node in voters.iter().filter(|node| node.zone.is_none() && !zones.is_empty()) {
        findings.push(warning(Some(node.id), "has no zone, unlike other voters: start it with --zone"));
    }
    if let Some(zone) = cluster.preferred_zone.as_deref().filter(|zone| !zones.contains_key(zone)) {
        findings.push(warning(None, format!("the preferred zone {zone} has no voter")));
    }
    findings
}
