//! Controls the simulated network: cut links, closed ports, latency and packet loss. Cuts are counted so that faults
//! can overlap.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use campanile_model::{Millis, NodeId};
use madsim::net::NetSim;

use super::cluster::{Cluster, machine_ip};

/// The latency of a healthy network.
const NORMAL_LATENCY: std::ops::Range<Duration> = Duration::from_micros(1000)..Duration::from_micros(4000);

/// The cut links and closed ports, each with the number of faults that affect it.
#[derive(Default)]
pub struct Network {
    cuts: BTreeMap<(NodeId, NodeId), u32>,
    /// Nodes whose peer port is closed.
    closed: BTreeMap<NodeId, u32>,
}

impl Network {
    /// Configures a healthy network.
    pub fn healthy() -> Self {
        NetSim::current().update_config(|config| {
            config.send_latency = NORMAL_LATENCY;
            config.packet_loss_rate = 0.0;
        });
        Self::default()
    }

    /// Blocks everything that `from` sends to `to`.
    pub fn cut(&mut self, cluster: &Cluster, from: NodeId, to: NodeId) {
        let count = self.cuts.entry((from, to)).or_default();
        *count += 1;
        if *count == 1 {
            set_cut(cluster, from, to, true);
        }
    }

    pub fn restore(&mut self, cluster: &Cluster, from: NodeId, to: NodeId) {
        let Some(count) = self.cuts.get_mut(&(from, to)) else { return };
        *count -= 1;
        if *count == 0 {
            self.cuts.remove(&(from, to));
            set_cut(cluster, from, to, false);
        }
    }

    /// Closes the node's peer port, and breaks the existing connections to it.
    pub fn close_peer_port(&mut self, node: NodeId) {
        *self.closed.entry(node).or_default() += 1;
        campanile_seam::links::set_closed(peer_port(node), true);
    }

    pub fn open_peer_port(&mut self, node: NodeId) {
        let Some(count) = self.closed.get_mut(&node) else { return };
        *count -= 1;
        if *count == 0 {
            self.closed.remove(&node);
            campanile_seam::links::set_closed(peer_port(node), false);
        }
    }

    /// Returns the links on which a node's calls cannot arrive, because the link is cut or the destination's port is
    /// closed.
    pub fn blocked_links(&self, cluster: &Cluster) -> Vec<(NodeId, NodeId)> {
        let closed = self.closed.keys().flat_map(|to| cluster.hosts.keys().map(move |from| (*from, *to)));
        let all: BTreeSet<_> = self.cuts.keys().copied().chain(closed.filter(|(from, to)| from != to)).collect();
        all.into_iter().collect()
    }

    pub fn set_latency(&self, min: Millis, max: Millis) {
        let max = max.to_std().max(min.to_std() + Duration::from_micros(1));
        NetSim::current().update_config(|config| config.send_latency = min.to_std()..max);
    }

    pub fn reset_latency(&self) {
        NetSim::current().update_config(|config| config.send_latency = NORMAL_LATENCY);
    }

    pub fn set_loss(&self, per_mille: u32) {
        NetSim::current().update_config(|config| config.packet_loss_rate = f64::from(per_mille) / 1000.0);
    }
}

fn set_cut(cluster: &Cluster, from: NodeId, to: NodeId, cut: bool) {
    let (Some(from_host), Some(to_host)) = (cluster.hosts.get(&from), cluster.hosts.get(&to)) else { return };
    let network = NetSim::current();
    if cut {
        network.clog_link(from_host.machine, to_host.machine);
    } else {
        network.unclog_link(from_host.machine, to_host.machine);
    }
    campanile_seam::links::set_cut(machine_ip(from), machine_ip(to), cut);
}

/// Returns the address at which other nodes reach a node.
fn peer_port(node: NodeId) -> SocketAddr {
    SocketAddr::new(machine_ip(node), 7801)
}
