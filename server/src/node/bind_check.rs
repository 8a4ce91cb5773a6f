//! Checks whether other machines can reach a node that lacks authentication or TLS. Such a node does not start unless
//! the operator explicitly allows it. Also chooses the address at which they can reach a node that is meant for them.

use std::net::{IpAddr, SocketAddr};

use super::NodeConfig;
use crate::egress::Networks;

/// A node's listen addresses and their security settings.
#[derive(Clone, Copy, Debug)]
pub struct Ports<'a> {
    /// The HTTP API's address, if the API listens on a port.
    pub api: Option<&'a str>,
    pub has_tokens: bool,
    pub has_tls: bool,
    /// The address for connections from other nodes.
    pub peer: &'a str,
    pub peers_have_tls: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Api,
    Peer,
}

/// The error for a port that other machines can reach without authentication or TLS.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{address} is reachable from other machines, and anyone who reaches it {risk}")]
pub struct Exposed {
    pub port: Port,
    address: String,
    risk: &'static str,
}

impl Ports<'_> {
    /// Requires authentication and TLS on every port that is not bound to loopback.
    pub fn check(self) -> Result<(), Exposed> {
        let exposed = |port, address: &str, risk| Err(Exposed { port, address: address.to_owned(), risk });
        match self.api.filter(|address| !is_loopback(address)) {
            Some(address) if !self.has_tokens => return exposed(Port::Api, address, "has full access"),
            Some(address) if !self.has_tls => return exposed(Port::Api, address, "can read tokens in transit"),
            _ => {}
        }
        if is_loopback(self.peer) || self.peers_have_tls {
            return Ok(());
        }
        exposed(Port::Peer, self.peer, "is trusted as a node")
    }

    /// Describes the authentication, TLS and webhook network settings.
    pub fn describe(self, networks: &Networks) -> String {
        let auth = if self.has_tokens { "authentication is on" } else { "authentication is off" };
        let tls = match (self.has_tls, self.peers_have_tls) {
            (true, true) => "TLS is on for the API and between nodes",
            (true, false) => "TLS is on for the API only",
            (false, true) => "TLS is on between nodes only",
            (false, false) => "TLS is off",
        };
        format!("{auth}; {tls}; webhooks may reach {networks}")
    }
}

/// Returns the address to listen at. Debian and others map a machine's own name to loopback, where no other machine
/// would reach the node, so it then listens on all interfaces. Nodes that share a machine keep their addresses, and so
/// does a single node without authentication and TLS.
pub(super) async fn reachable(address: &str, config: &NodeConfig) -> String {
    let replica = &config.replica;
    let others: Vec<_> = replica.cluster.iter().filter(|(node, _)| **node != replica.node).collect();
    let is_meant_for_others = !others.is_empty() || config.ports().check().is_ok();
    let is_name = !is_loopback(address) && address.parse::<SocketAddr>().is_err();
    // The simulator has no such names.
    if cfg!(madsim) || !is_name || !is_meant_for_others {
        return address.to_owned();
    }
    let Some(local) = resolve_to_loopback(address).await else { return address.to_owned() };
    for (_, other) in others {
        if resolve_to_loopback(other).await.is_some() {
            return address.to_owned();
        }
    }
    tracing::info!(address, "this machine maps the name to loopback, so the node listens on all interfaces");
    format!("0.0.0.0:{}", local.port())
}

async fn resolve_to_loopback(name: &str) -> Option<SocketAddr> {
    campanile_seam::resolve(name).await.ok()?.first().copied().filter(|address| address.ip().is_loopback())
}

/// Returns whether only this machine can reach an address.
fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_ports_need_tokens_and_tls() {
        let local = Ports { api: None, has_tokens: false, has_tls: false, peer: "127.0.0.1:0", peers_have_tls: false };
        let port = |ports: Ports<'_>| ports.check().err().map(|exposed| exposed.port);
        for api in [None, Some("[::1]:7701"), Some("localhost:7701"), Some("127.0.0.9:1")] {
            assert_eq!(port(Ports { api, ..local }), None, "{api:?}");
        }
        let open = Ports { api: Some("0.0.0.0:7701"), ..local };
        assert_eq!(port(open), Some(Port::Api));
        assert_eq!(port(Ports { has_tokens: true, ..open }), Some(Port::Api));
        assert_eq!(port(Ports { has_tls: true, ..open }), Some(Port::Api));
        assert_eq!(port(Ports { has_tokens: true, has_tls: true, ..open }), None);
        let peer = Ports { peer: "node-1:7801", ..local };
        assert_eq!((port(peer), port(Ports { peers_have_tls: true, ..peer })), (Some(Port::Peer), None));
        let description = Ports { has_tokens: true, has_tls: true, ..local }.describe(&Networks::default());
        assert!(description.starts_with("authentication is on; TLS is on for the API only; webhooks"), "{description}");
    }
}
