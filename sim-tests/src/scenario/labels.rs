//! The labels by which a scenario's tasks choose nodes. A simulated node has only the label with its id.

use std::collections::BTreeSet;

use campanile_model::{Labels, NodeId, Target, TaskSpec, node_labels};

use super::definitions::Definitions;

pub fn runs_on_a_node(target: &Target) -> bool {
    matches!(target, Target::Exec(_) | Target::Handler(_) | Target::Plugin(_) | Target::Backup(_))
}

/// Returns the part of a selector that names a simulated node.
pub fn known_labels(selector: &Labels, nodes: u32) -> Labels {
    let mut all = (1..=u64::from(nodes)).map(|node| node_labels(NodeId(node)));
    all.find(|labels| labels.iter().all(|(key, value)| selector.get(key) == Some(value))).unwrap_or_default()
}

/// Returns the selectors by which a task chooses nodes.
pub fn selectors(spec: &TaskSpec) -> impl Iterator<Item = &Labels> {
    let broadcast = spec.broadcast.as_ref().filter(|_| runs_on_a_node(&spec.target));
    spec.targets().filter(|it| runs_on_a_node(it)).filter_map(Target::labels).chain(broadcast.map(|it| &it.labels))
}

/// Returns a phrase for each label that a task requires of a node, and that the simulation ignores.
pub fn ignored_labels(all: &Definitions, nodes: u32) -> Vec<String> {
    let mut ignored = BTreeSet::new();
    for selector in all.tasks.values().flat_map(selectors) {
        let known = known_labels(selector, nodes);
        let unknown = selector.iter().filter(|(key, _)| !known.contains_key(*key));
        ignored.extend(unknown.map(|(key, value)| format!("every node was taken to have the label {key}={value}")));
    }
    ignored.into_iter().collect()
}
