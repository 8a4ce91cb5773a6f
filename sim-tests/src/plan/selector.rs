//! Selects the nodes that a fault affects.

use campanile_model::NodeId;
use rand::{Rng, RngExt};
use serde::{Deserialize, Serialize};

/// A role is resolved when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum NodeSelector {
    Node(NodeId),
    Role(NodeRole),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeRole {
    Leader,
    /// The follower with the lowest id.
    Follower,
    /// A random running node.
    Any,
}

impl NodeRole {
    pub const NAMES: [&str; 3] = ["leader", "follower", "any"];
}

impl NodeSelector {
    pub fn id(&self) -> Option<NodeId> {
        match self {
            Self::Node(node) => Some(*node),
            Self::Role(_) => None,
        }
    }
}

/// The nodes that a fault can choose from.
pub struct Candidates {
    pub running: Vec<NodeId>,
    pub leader: Option<NodeId>,
}

impl Candidates {
    /// Returns the running node that `selector` selects.
    pub fn one(&self, selector: NodeSelector, rng: &mut impl Rng) -> Option<NodeId> {
        let mut running = self.running.iter().copied();
        match selector {
            NodeSelector::Node(node) => running.find(|other| *other == node),
            NodeSelector::Role(NodeRole::Leader) => running.find(|node| Some(*node) == self.leader),
            NodeSelector::Role(NodeRole::Follower) => running.find(|node| Some(*node) != self.leader),
            NodeSelector::Role(NodeRole::Any) if self.running.is_empty() => None,
            NodeSelector::Role(NodeRole::Any) => running.nth(rng.random_range(0..self.running.len())),
        }
    }

    /// Resolves the lists of one fault. `follower` and `any` select nodes that the lists do not have otherwise. A node
    /// that is named by its id need not be running. Returns `None` if a role has no node.
    pub fn lists<const N: usize>(
        mut self,
        lists: [&[NodeSelector]; N],
        rng: &mut impl Rng,
    ) -> Option<[Vec<NodeId>; N]> {
        let leader = NodeSelector::Role(NodeRole::Leader);
        let mut resolved = lists.map(|list| list.iter().filter_map(NodeSelector::id).collect::<Vec<_>>());
        for (list, nodes) in lists.iter().zip(&mut resolved) {
            if list.contains(&leader) {
                nodes.push(self.one(leader, rng)?);
            }
        }
        for role in [NodeRole::Follower, NodeRole::Any].map(NodeSelector::Role) {
            for (position, list) in lists.iter().enumerate() {
                for _ in list.iter().filter(|selector| **selector == role) {
                    self.running.retain(|node| !resolved.iter().any(|nodes| nodes.contains(node)));
                    resolved[position].push(self.one(role, rng)?);
                }
            }
        }
        Some(resolved)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;

    #[test]
    fn the_roles_of_one_fault_select_different_nodes() {
        let [leader, follower, any] = [NodeRole::Leader, NodeRole::Follower, NodeRole::Any].map(NodeSelector::Role);
        let resolve = |from: &[NodeSelector], to: &[NodeSelector]| {
            let candidates = Candidates { running: [1, 2, 3, 4].map(NodeId).to_vec(), leader: Some(NodeId(2)) };
            let lists = candidates.lists([from, to], &mut SmallRng::seed_from_u64(1))?;
            Some(lists.map(|nodes| nodes.iter().map(|node| node.0).collect::<Vec<_>>()))
        };
        let [first, stopped] = [1, 5].map(|id| NodeSelector::Node(NodeId(id)));
        assert_eq!(resolve(&[follower, follower], &[leader]), Some([vec![1, 3], vec![2]]));
        assert_eq!(resolve(&[any, follower], &[leader, first, stopped]), Some([vec![3, 4], vec![1, 5, 2]]));
        assert_eq!(resolve(&[follower; 4], &[leader]), None);
    }
}
