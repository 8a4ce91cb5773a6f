//! Gives each node its own network namespace. A bridge joins the namespaces and the host, which runs the clients and
//! the webhook receiver. Needs root and the `ip` command, but no firewall.
//!
//! To cut a link in one direction, the sender gets a wrong MAC address for the destination, so its packets are silently
//! lost. The reverse direction and the links to the host keep working.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use campanile_bench::cluster::NodeNetwork;
use campanile_model::NodeId;

/// The maximum number of networks on one machine. Network N is `10.213.N.0/24`.
const MAX_NETWORKS: u8 = 200;
/// Holds one lock file for each network number. A network whose file is not locked was left behind by a killed process.
const LOCK_DIR: &str = "/run/campanile-sim";
/// The largest cluster that a scenario can have.
const MAX_NODES: u8 = 7;
/// The last byte of the host's address in each network.
const HOST: u8 = 254;
/// A MAC address that no interface has.
const UNUSED_MAC: &str = "02:ca:ff:00:00:00";

/// The namespaces and their bridge. Dropping this value removes them.
pub struct Network {
    number: u8,
    nodes: u8,
    lock: File,
}

impl Network {
    /// Creates a network for `nodes` nodes. The error says why that is not possible.
    pub fn build(nodes: u32) -> Result<Self, String> {
        let build = || {
            remove_stale();
            let network = Self::reserve(u8::try_from(nodes)?)?;
            network.set_up().map(|()| network)
        };
        build().map_err(|error: anyhow::Error| format!("cannot create network namespaces on this machine: {error:#}"))
    }

    fn reserve(nodes: u8) -> Result<Self> {
        fs::create_dir_all(LOCK_DIR).with_context(|| format!("creating {LOCK_DIR}"))?;
        for number in 0..MAX_NETWORKS {
            let path = Path::new(LOCK_DIR).join(number.to_string());
            let lock = File::create(&path).with_context(|| format!("creating {}", path.display()))?;
            if lock.try_lock().is_ok() {
                return Ok(Self { number, nodes, lock });
            }
        }
        anyhow::bail!("all {MAX_NETWORKS} network numbers are in use; see the lock files in {LOCK_DIR}")
    }

    fn set_up(&self) -> Result<()> {
        let bridge = bridge(self.number);
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("address add {}/24 dev {bridge}", self.host()))?;
        ip(&format!("link set {bridge} up"))?;
        for node in self.ids() {
            let namespace = self.namespace(node);
            let port = self.port(node);
            ip(&format!("netns add {namespace}"))?;
            ip(&format!("link add {port} type veth peer name eth0 netns {namespace}"))?;
            ip(&format!("link set {port} master {bridge} up"))?;
            ip(&format!("-n {namespace} link set lo up"))?;
            ip(&format!("-n {namespace} link set eth0 address {} up", self.mac(node)))?;
            ip(&format!("-n {namespace} address add {}/24 dev eth0", self.address(node)))?;
        }
        for from in self.ids() {
            for to in self.ids().filter(|to| *to != from) {
                self.restore(from, to)?;
            }
        }
        Ok(())
    }

    /// Drops everything that `from` sends to `to`.
    pub fn cut(&self, from: NodeId, to: NodeId) -> Result<()> {
        self.set_neighbour(from, to, UNUSED_MAC)
    }

    pub fn restore(&self, from: NodeId, to: NodeId) -> Result<()> {
        self.set_neighbour(from, to, &self.mac(to))
    }

    /// Makes `from` send its packets for `to` to the given MAC address. This also affects open connections.
    fn set_neighbour(&self, from: NodeId, to: NodeId, mac: &str) -> Result<()> {
        let namespace = self.namespace(from);
        let to = self.address(to);
        ip(&format!("-n {namespace} neighbour replace {to} lladdr {mac} nud permanent dev eth0"))
    }

    /// Returns the host's address as the nodes see it.
    pub fn host(&self) -> IpAddr {
        self.ip(HOST)
    }

    /// Returns a node's address, and the command prefix that runs a program in its namespace.
    pub fn placement(&self, node: NodeId) -> NodeNetwork {
        let enter = ["ip", "netns", "exec", &self.namespace(node)].map(str::to_owned).to_vec();
        NodeNetwork { address: self.address(node), exec_prefix: enter }
    }

    fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=u64::from(self.nodes)).map(NodeId)
    }

    fn ip(&self, host: u8) -> IpAddr {
        Ipv4Addr::new(10, 213, self.number, host).into()
    }

    fn address(&self, node: NodeId) -> IpAddr {
        self.ip(node.0 as u8)
    }

    fn mac(&self, node: NodeId) -> String {
        format!("02:ca:00:00:{:02x}:{:02x}", self.number, node.0 as u8)
    }

    fn namespace(&self, node: NodeId) -> String {
        format!("csim{}-{node}", self.number)
    }

    /// Returns the name of the bridge's end of a node's veth pair.
    fn port(&self, node: NodeId) -> String {
        format!("csim{}p{node}", self.number)
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Ignore errors: `drop` cannot report them, and setup may not have created everything.
        for node in self.ids() {
            let _ = ip(&format!("link delete {}", self.port(node)));
            let _ = ip(&format!("netns delete {}", self.namespace(node)));
        }
        // The bridge is created first and deleted last. Only then is the number released.
        let _ = ip(&format!("link delete {}", bridge(self.number)));
        let _ = self.lock.unlock();
    }
}

/// Removes networks that killed processes left behind, which are those whose lock is free.
fn remove_stale() {
    let Ok(files) = fs::read_dir(LOCK_DIR) else { return };
    for file in files.flatten() {
        let number = file.file_name().to_str().and_then(|name| name.parse().ok());
        let (Some(number), Ok(lock)) = (number, File::open(file.path())) else { continue };
        if Path::new("/sys/class/net").join(bridge(number)).exists() && lock.try_lock().is_ok() {
            drop(Network { number, nodes: MAX_NODES, lock });
        }
    }
}

fn bridge(number: u8) -> String {
    format!("csim{number}")
}

fn ip(arguments: &str) -> Result<()> {
    let output = Command::new("ip").args(arguments.split(' ')).output().context("running ip")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "ip {arguments}: {}", stderr.trim());
    Ok(())
}

#[cfg(test)]
mod tests {
    use campanile_bench::skip;

    use super::*;

    /// Returns the ARP table of a namespace.
    fn neighbours(namespace: &str) -> String {
        let output = Command::new("ip").args(["-n", namespace, "neighbour"]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn links_are_cut_one_way_and_drop_removes_the_network() {
        if rustix::process::geteuid().is_root() && skip::lacks("ip") {
            return;
        }
        let network = match Network::build(3) {
            Ok(network) => network,
            Err(why) => return skip::unsupported(why),
        };
        let one = network.namespace(NodeId(1));
        let two = network.namespace(NodeId(2));
        assert!(!neighbours(&one).contains(UNUSED_MAC));
        network.cut(NodeId(1), NodeId(2)).unwrap();
        let cut = format!("{} dev eth0 lladdr {UNUSED_MAC}", network.address(NodeId(2)));
        assert!(neighbours(&one).contains(&cut), "{}", neighbours(&one));
        assert!(!neighbours(&two).contains(UNUSED_MAC));
        network.restore(NodeId(1), NodeId(2)).unwrap();
        assert!(!neighbours(&one).contains(UNUSED_MAC));
        let bridge = Path::new("/sys/class/net").join(bridge(network.number));
        assert!(bridge.exists());
        drop(network);
        assert!(!bridge.exists() && !Path::new("/run/netns").join(one).exists());
    }

    #[test]
    fn concurrent_networks_use_different_addresses() {
        if rustix::process::geteuid().is_root() && skip::lacks("ip") {
            return;
        }
        let (Ok(one), Ok(other)) = (Network::build(3), Network::build(3)) else {
            return skip::unsupported("no network namespaces here");
        };
        assert_ne!(one.host(), other.host());
    }
}
