//! The faults of a test cluster.

use std::time::Duration;

use campanile_model::{NodeId, node_worker};
use campanile_raft::StartError as ReplicaError;
use campanile_seam as seam;
use campanile_server::NodeError;
use campanile_store::View;

use super::{Cluster, POLL_INTERVAL, start_node};
use crate::builder::StartError;
use crate::node::Node;

/// How long, in real time, an election or the release of a killed node's port may take.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

fn id_of(node: &Node) -> u64 {
    node.node.replica().node_id().0
}

impl Cluster {
    /// Returns the id of the leader, or `None` while there is none.
    pub fn leader(&self) -> Option<u64> {
        self.leading_node().map(id_of)
    }

    /// Stops a node as a power cut would. If a majority is left, this returns when it has a leader.
    ///
    /// The handlers of [`Cluster::handler`] end at their next `await`, and their runs are retried once the clock has
    /// passed their leases. The handlers of an app go on, as on another machine: to repeat one of its jobs, use
    /// [`Cluster::lose_next_result`].
    pub async fn kill(&mut self, id: u64) {
        let index = self.nodes.iter().position(|node| id_of(node) == id);
        let node = self.nodes.remove(index.unwrap_or_else(|| panic!("node {id} is not running")));
        self.abandon_leases(id, &node.node.replica().store().view());
        drop(node);
        self.gateway.cut(id);
        self.machines[&id].disk.power_off();
        self.recover().await;
        self.view().iter().for_each(|view| self.abandon_leases(id, view));
    }

    fn abandon_leases(&mut self, id: u64, view: &View) {
        let live = view.live_runs(None, usize::MAX).expect("the live runs");
        let held = live.iter().filter(|run| run.lease().is_some_and(|lease| lease.worker == node_worker(NodeId(id))));
        self.abandoned.extend(held.map(|run| (run.id, run.token)));
    }

    /// Starts a node again, with its disk and its handlers. A node that is running is killed first.
    pub async fn restart(&mut self, id: u64) {
        assert!(self.machines.contains_key(&id), "the cluster has no node {id}");
        if self.nodes.iter().any(|node| id_of(node) == id) {
            self.kill(id).await;
        }
        let end = seam::clock::instant() + RECOVERY_TIMEOUT;
        let node = loop {
            match start_node(id, &self.machines, &self.clock).await {
                Err(StartError::Node(NodeError::Start(ReplicaError::Listen { .. })))
                    if seam::clock::instant() < end =>
                {
                    seam::clock::sleep(POLL_INTERVAL).await;
                }
                result => break result.expect("the node starts again"),
            }
        };
        self.nodes.push(node);
        self.nodes.sort_by_key(id_of);
        self.recover().await;
    }

    /// Loses the next success after its handler has done the work, so that the run is delivered again when the clock has
    /// passed its back-off. Each call loses one more.
    ///
    /// It applies to the handlers of [`Cluster::handler`], and to the apps and workers that use [`Cluster::client`].
    pub fn lose_next_result(&self) {
        self.gateway.lose_next_result();
    }

    pub(super) fn has_majority(&self) -> bool {
        2 * self.nodes.len() > self.machines.len()
    }

    /// Points the client at a running node, and waits until a majority serves.
    pub(super) async fn recover(&self) {
        self.nodes.iter().take(1).for_each(|node| self.gateway.lead_to(id_of(node), node.node.own_router()));
        for node in self.nodes.iter().filter(|_| self.has_majority()) {
            seam::timeout(RECOVERY_TIMEOUT, node.ready()).await.expect("a leader").expect("the node is ready");
        }
        while self.has_majority() && self.leading_node().is_none() {
            seam::clock::sleep(POLL_INTERVAL).await;
        }
    }
}
