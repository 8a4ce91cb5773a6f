//! The `nodes` family: whether each node is up, and its fence.
//!
//! | Key | Value |
//! |---|---|
//! | `NodeId` | `NodeState` |

use std::ops::Bound;

use campanile_model::{NodeId, NodeState};
use campanile_seam::probe_row;

use super::keys::with_partition;
use super::rows::{decode, put};
use crate::engine::{Family, Read};
use crate::error::StoreResult;
use crate::overlay::Overlay;

pub const NODES: Family = Family::new("nodes");

pub fn node_key(id: NodeId) -> Vec<u8> {
    with_partition(&id.0.to_be_bytes())
}

pub(crate) fn nodes(read: &dyn Read) -> StoreResult<Vec<NodeState>> {
    read.scan(NODES, Bound::Unbounded, Bound::Unbounded, false).map(|row| decode(&row?.1)).collect()
}

pub(crate) fn put_node(overlay: &mut Overlay, node: &NodeState) {
    probe_row!(Node, node.clone());
    put(overlay, NODES, node_key(node.id), node);
}
