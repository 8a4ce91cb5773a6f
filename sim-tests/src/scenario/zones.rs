//! The zones of a scenario's nodes.

use std::collections::{BTreeMap, BTreeSet};

use campanile_model::{NodeId, ZONE_LABEL};
use serde::{Deserialize, Serialize};

use super::validation::{ValidationError, unknown_name};
use super::{NODES_FROM_SEED, Scenario};
use crate::plan::NodeRole;

const EAST: &str = "east";
const WEST: &str = "west";

/// The nodes of each zone. If there are none, nodes with odd ids are in `east`, and the others in `west`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Zones(BTreeMap<String, Vec<NodeId>>);

impl Zones {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn names(&self) -> Vec<&str> {
        if self.is_empty() { vec![EAST, WEST] } else { self.0.keys().map(String::as_str).collect() }
    }

    pub fn zone_of(&self, node: NodeId) -> Option<&str> {
        if self.is_empty() {
            return Some(if node.0.is_multiple_of(2) { WEST } else { EAST });
        }
        self.0.iter().find(|(_, nodes)| nodes.contains(&node)).map(|(name, _)| name.as_str())
    }

    /// Returns the nodes of a zone in a cluster that starts with `founders` nodes.
    pub fn nodes_in(&self, zone: &str, founders: u32) -> Vec<NodeId> {
        let by_default = || (1..=u64::from(founders)).map(NodeId).filter(|node| self.zone_of(*node) == Some(zone));
        self.0.get(zone).cloned().unwrap_or_else(|| by_default().collect())
    }
}

pub(super) fn check(scenario: &Scenario) -> Result<(), ValidationError> {
    let zones = &scenario.zones;
    let mut placed = BTreeSet::new();
    for (name, nodes) in &zones.0 {
        let refuse = |message: String| Err(ValidationError::new(["zones", name], message));
        if scenario.nodes == NODES_FROM_SEED {
            return refuse("`zones` needs a fixed number of nodes; set `nodes` to 1 to 7".into());
        }
        if NodeRole::NAMES.contains(&name.as_str()) {
            return refuse(format!("{name:?} is a role; give the zone another name"));
        }
        if let Err(rejection) = campanile_server::check_node_labels(&[(ZONE_LABEL.to_owned(), name.clone())].into()) {
            return refuse(rejection.message);
        }
        if nodes.is_empty() {
            return refuse(format!("the zone {name:?} has no node"));
        }
        for node in nodes {
            if let Err(message) = scenario.check_node(*node) {
                return refuse(message);
            }
            if !placed.insert(node) {
                return refuse(format!("node {node} is listed twice"));
            }
        }
    }
    match scenario.preferred_zone.as_deref().filter(|zone| !zones.names().contains(zone)) {
        Some(zone) => Err(ValidationError::new(["preferred_zone"], unknown_name("zone", zone, zones.names()))),
        None => Ok(()),
    }
}
