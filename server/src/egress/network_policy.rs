//! The network policy for webhooks, which protects against server-side request forgery. It checks the address that is
//! connected to, not the name in the URL: a name can resolve differently a moment later, and an IPv4 address can be
//! written as IPv6.
//!
//! Two things are denied by default: link-local addresses, where cloud metadata services hand out credentials, and the
//! cluster's own nodes, under any name. An operator's deny list adds to these, and only the operator's allow list
//! overrides them.
//!
//! A namespace's rules can deny more networks, and can allow networks on the operator's deny list. A task with
//! `reach_denied`, which needs its own permission, may reach all of those. Neither can reach the two defaults.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use campanile_model::NetworkRules;
use campanile_raft::Replica;
use campanile_seam::{self as seam, sometimes};
use ipnet::IpNet;

/// Networks that are denied unless an operator allows them: link-local and unspecified addresses, and other cloud
/// metadata addresses.
pub const DENIED: [&str; 10] = [
    "169.254.0.0/16",
    "fe80::/10",
    "0.0.0.0/8",
    "::/128",
    "fd00:ec2::/32",
    "fd20:ce::254/128",
    "fd00:c1::a9fe:a9fe/128",
    "100.100.100.200/32",
    "168.63.129.16/32",
    "192.0.0.192/32",
];

/// The address of most clouds' metadata service.
const METADATA_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254));
/// The end of an error for a denial that a task can override.
const OVERRIDE_HINT: &str = " unless the task sets allow_denied_networks, which needs the permission of that name";
/// The timeout for resolving a node's host name.
const NODE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// An operator's deny and allow lists for webhooks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Networks {
    /// Networks denied in addition to [`DENIED`].
    pub denied: Vec<IpNet>,
    /// Networks that are allowed even if `denied` or [`DENIED`] covers them.
    pub allowed: Vec<IpNet>,
}

impl Default for Networks {
    fn default() -> Self {
        let denied = DENIED.map(|net| net.parse().expect("it is a network"));
        Self { denied: denied.into(), allowed: Vec::new() }
    }
}

impl Networks {
    /// Returns whether webhooks can reach the cloud metadata service.
    pub fn lead_to_credentials(&self) -> bool {
        self.allowed.iter().any(|net| contains(*net, METADATA_ADDRESS))
    }
}

impl fmt::Display for Networks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed = |nets: &[IpNet]| nets.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let defaults = Self::default().denied;
        let more: Vec<IpNet> = self.denied.iter().filter(|net| !defaults.contains(net)).copied().collect();
        f.write_str("any address except link-local ones")?;
        if !more.is_empty() {
            write!(f, " and {}", listed(&more))?;
        }
        if self.allowed.is_empty() { Ok(()) } else { write!(f, ", but always {}", listed(&self.allowed)) }
    }
}

/// Returns whether an address is in a network. An IPv4 network may be written as IPv6: `::ffff:10.0.0.0/104`.
fn contains(net: IpNet, address: IpAddr) -> bool {
    match (net, address) {
        (IpNet::V6(net), IpAddr::V4(ipv4)) => net.prefix_len() >= 96 && net.contains(&ipv4.to_ipv6_mapped()),
        _ => net.contains(&address),
    }
}

/// The error for an address that a webhook may not reach.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Denied(String);

/// Decides which addresses a webhook may connect to.
#[derive(Clone)]
pub struct NetworkPolicy {
    networks: Arc<Networks>,
    /// The namespace's rules, if it has any.
    namespace_rules: Option<Arc<Networks>>,
    /// Whether the task may reach denied networks.
    may_reach_denied: bool,
    /// The source of the cluster's node addresses, which are also denied.
    replica: Option<Replica>,
    /// The addresses that this node listens on.
    listen_addresses: Vec<SocketAddr>,
    /// The last resolved addresses of each node's host name.
    node_addresses: Arc<Mutex<BTreeMap<String, Vec<SocketAddr>>>>,
}

impl NetworkPolicy {
    /// Creates a node's policy. `api` is the address that its API listens on.
    pub fn new(networks: Networks, replica: Replica, api: Option<SocketAddr>) -> Self {
        let listen_addresses = api.into_iter().chain([replica.peer_addr()]).collect();
        let networks = Arc::new(networks);
        let node_addresses = Arc::default();
        Self {
            networks,
            namespace_rules: None,
            may_reach_denied: false,
            replica: Some(replica),
            listen_addresses,
            node_addresses,
        }
    }

    /// Creates a policy that knows no cluster nodes.
    #[cfg(test)]
    pub fn standalone(networks: Networks) -> Self {
        let networks = Arc::new(networks);
        let node_addresses = Arc::default();
        Self {
            networks,
            namespace_rules: None,
            may_reach_denied: false,
            replica: None,
            listen_addresses: Vec::new(),
            node_addresses,
        }
    }

    /// Returns a namespace's network rules, if it has any.
    pub fn rules_of(&self, namespace: &str) -> Result<Option<NetworkRules>, String> {
        let view = self.replica.as_ref().map(|replica| replica.store().view());
        let row = view.map(|view| view.namespace(namespace)).transpose().map_err(|error| error.to_string())?.flatten();
        Ok(row.and_then(|row| row.networks.as_deref().cloned()))
    }

    /// Returns this policy with a namespace's rules and a task's `reach_denied` flag added.
    pub fn with_rules(&self, rules: &NetworkRules, may_reach_denied: bool) -> Self {
        // The rules were validated when they were written.
        let read = |nets: &[String]| nets.iter().filter_map(|net| parse_network(net)).collect();
        let namespace_rules = Networks { denied: read(&rules.deny), allowed: read(&rules.allow) };
        Self { namespace_rules: Some(Arc::new(namespace_rules)), may_reach_denied, ..self.clone() }
    }

    /// Returns the reason why `to` is denied, or `None` if it is allowed. Also checks an IPv4 address embedded in it.
    pub async fn denial(&self, to: SocketAddr) -> Option<Denied> {
        let address = to.ip().to_canonical();
        for address in std::iter::once(address).chain(embedded_ipv4(address)) {
            if let Some(denied) = self.denial_of_address(SocketAddr::new(address, to.port())).await {
                return Some(denied);
            }
        }
        None
    }

    /// Checks a single address, ignoring any embedded one.
    async fn denial_of_address(&self, to: SocketAddr) -> Option<Denied> {
        let address = to.ip();
        let matching = |nets: &[IpNet]| nets.iter().copied().find(|net| contains(*net, address));
        let is_excepted = self.may_reach_denied
            || self
                .namespace_rules
                .as_ref()
                .is_some_and(|namespace_rules| matching(&namespace_rules.allowed).is_some());
        if let Some(net) = self
            .namespace_rules
            .as_ref()
            .and_then(|namespace_rules| matching(&namespace_rules.denied))
            .filter(|_| !is_excepted)
        {
            let subject = "webhooks of this namespace";
            return Some(Denied(format!("{address} is in {net}, where {subject} may not go{OVERRIDE_HINT}")));
        }
        if matching(&self.networks.allowed).is_some() {
            return None;
        }
        let default_denied = matching(&Networks::default().denied);
        if let Some(net) = default_denied.or_else(|| matching(&self.networks.denied).filter(|_| !is_excepted)) {
            let unless = if default_denied.is_some() { "" } else { OVERRIDE_HINT };
            return Some(Denied(format!("{address} is in {net}, where webhooks may not go{unless}")));
        }
        let is_node = self.is_this_node(to).await || self.is_node(to).await;
        sometimes!(WebhookToNodeBlocked, is_node);
        is_node.then(|| Denied(format!("{to} is a node of this cluster, which webhooks may not call")))
    }

    /// Returns whether this node listens on `to`. Listeners on loopback addresses do not count.
    async fn is_this_node(&self, to: SocketAddr) -> bool {
        for listener in &self.listen_addresses {
            if listener.port() != to.port() || listener.ip().is_loopback() {
                continue;
            }
            // A listener on the unspecified address covers every local address, and an address is local if it can be
            // bound.
            let probe = SocketAddr::new(to.ip(), 0).to_string();
            if listener.ip() == to.ip()
                || (listener.ip().is_unspecified() && seam::Listener::bind(&probe).await.is_ok())
            {
                return true;
            }
        }
        false
    }

    /// Returns whether any node listens on `to`, going by the advertised addresses. An advertised API address may
    /// belong to a load balancer, so each node is also assumed to listen on this node's ports.
    async fn is_node(&self, to: SocketAddr) -> bool {
        let Some(replica) = self.replica.as_ref().filter(|_| !to.ip().is_loopback()) else { return false };
        let nodes = replica.status().nodes;
        let is_own_port =
            self.listen_addresses.iter().any(|listener| listener.port() == to.port() && !listener.ip().is_loopback());
        for node in &nodes {
            if self.node_listens_on(&node.api, &node.peer, to, is_own_port).await {
                return true;
            }
        }
        false
    }

    /// Returns whether a node with these addresses listens on `to`. `is_own_port` says that this node listens on the
    /// same port. Names are resolved like those of receivers, and only if the port matches.
    async fn node_listens_on(&self, api: &str, peer: &str, to: SocketAddr, is_own_port: bool) -> bool {
        let [api, peer] = [api, peer].map(|address| address.rsplit_once(':').unwrap_or_default());
        let is_port = |port: &str| port.parse() == Ok(to.port());
        for (host, port_matches) in [(api.0, is_port(api.1)), (peer.0, is_port(peer.1) || is_own_port)] {
            if !port_matches {
                continue;
            }
            // An API on the unspecified address is reached at the node's peer host.
            let host = if ["0.0.0.0", "[::]"].contains(&host) { peer.0 } else { host };
            if self.resolve_node(host).await.iter().any(|found| found.ip().to_canonical() == to.ip()) {
                return true;
            }
        }
        false
    }

    /// Resolves a node's host name. If the lookup fails, returns the last result, so that overloading DNS does not
    /// bypass the policy. A node that has never resolved blocks nothing, because many receivers may use the same port.
    async fn resolve_node(&self, host: &str) -> Vec<SocketAddr> {
        let found = seam::timeout(NODE_LOOKUP_TIMEOUT, seam::resolve(&format!("{host}:0"))).await;
        let mut cache = self.node_addresses.lock().unwrap_or_else(PoisonError::into_inner);
        match found {
            Some(Ok(found)) => {
                cache.insert(host.to_owned(), found.clone());
                found
            }
            Some(Err(_)) | None => cache.get(host).cloned().unwrap_or_default(),
        }
    }
}

/// Returns the IPv4 address embedded in an IPv6 one, to which it may be translated in transit: by NAT64 (RFC 6052 and
/// 8215), by 6to4 (RFC 3056), or in the legacy forms (RFC 4291 and 2765).
fn embedded_ipv4(address: IpAddr) -> Option<IpAddr> {
    let IpAddr::V6(address) = address else { return None };
    let (high, low) = match address.segments() {
        [0x2002, high, low, ..]
        | [0x64, 0xff9b, 0, 0, 0, 0, high, low]
        | [0x64, 0xff9b, 1, _, _, _, high, low]
        | [0, 0, 0, 0, 0 | 0xffff, 0, high, low] => (high, low),
        _ => return None,
    };
    let [a, b] = high.to_be_bytes();
    let [c, d] = low.to_be_bytes();
    (!address.is_loopback()).then(|| Ipv4Addr::new(a, b, c, d).into())
}

/// Parses a URL's host as an IP address, in any form that `inet_aton` accepts: `169.254.169.254`, `2852039166` or
/// `0xa9.0376.43518`.
pub fn parse_address(host: &str) -> Option<IpAddr> {
    if let Ok(address) = host.parse() {
        return Some(address);
    }
    let number = |text: &str| match text.strip_prefix('0') {
        None | Some("") => text.parse().ok(),
        Some(rest) => match rest.strip_prefix(['x', 'X']) {
            Some(hex) => u32::from_str_radix(hex, 16).ok(),
            None => u32::from_str_radix(rest, 8).ok(),
        },
    };
    let parts: Vec<u32> = host.trim_end_matches('.').split('.').map(number).collect::<Option<_>>()?;
    // The last number fills all remaining bytes.
    let (last, bytes) = parts.split_last().filter(|(_, bytes)| bytes.len() < 4)?;
    if bytes.iter().any(|byte| *byte > 0xff) || u64::from(*last) >> (32 - 8 * bytes.len()) > 0 {
        return None;
    }
    let whole = bytes.iter().enumerate().fold(*last, |whole, (place, byte)| whole | (byte << (24 - 8 * place)));
    Some(Ipv4Addr::from(whole).into())
}

/// Parses a network such as `10.0.0.0/8`, or a single address.
pub fn parse_network(text: &str) -> Option<IpNet> {
    text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn refused(policy: &NetworkPolicy, to: SocketAddr) -> Option<Denied> {
        policy.denial(to).now_or_never().expect("the check needs no lookup")
    }

    #[test]
    fn denied_address_is_matched_in_every_notation() {
        let allowed = vec!["169.254.7.0/24".parse().unwrap()];
        let networks = Networks { allowed, ..Networks::default() };
        let policy = NetworkPolicy::standalone(networks);
        let refuses = |to: &str| refused(&policy, to.parse().unwrap());
        for denied in [
            "169.254.169.254:80",
            "[::ffff:169.254.169.254]:80",
            "[fe80::1]:443",
            "[fd00:ec2::254]:80",
            "[64:ff9b::169.254.169.254]:80",
            "[64:ff9b:1::169.254.169.254]:80",
            "[2002:a9fe:a9fe::1]:80",
            "[::169.254.169.254]:80",
            "[::ffff:0:169.254.169.254]:80",
            "0.0.0.0:9",
            "[::]:9",
        ] {
            assert!(refuses(denied).is_some_and(|why| why.to_string().contains("may not go")), "{denied}");
        }
        for fine in [
            "10.0.0.1:80",
            "127.0.0.1:9000",
            "[::1]:9000",
            "169.254.7.1:80",
            "[64:ff9b::169.254.7.1]:80",
            "[2606:4700::1111]:443",
        ] {
            assert_eq!(refuses(fine), None, "{fine}");
        }
    }

    #[test]
    fn custom_deny_list_keeps_the_defaults() {
        for denied in [vec!["10.0.0.0/8".parse().unwrap()], Vec::new()] {
            let policy = NetworkPolicy::standalone(Networks { denied, allowed: Vec::new() });
            for to in ["169.254.169.254:80", "[fd00:ec2::254]:80", "0.0.0.0:80"] {
                assert!(refused(&policy, to.parse().unwrap()).is_some(), "{to}");
            }
        }
    }

    #[test]
    fn ipv4_network_may_be_written_as_ipv6() {
        let denied = vec!["::ffff:10.0.0.0/104".parse().unwrap(), "::/0".parse().unwrap()];
        let policy =
            NetworkPolicy::standalone(Networks { denied, allowed: vec!["::ffff:10.1.0.0/112".parse().unwrap()] });
        for (to, is_denied) in
            [("10.2.0.1:80", true), ("10.1.0.1:80", false), ("11.0.0.1:80", false), ("[::1]:80", true)]
        {
            assert_eq!(refused(&policy, to.parse().unwrap()).is_some(), is_denied, "{to}");
        }
    }

    #[test]
    fn only_ipv4_mapped_networks_contain_ipv4_addresses() {
        for (net, is_within) in
            [("::ffff:0:0/96", true), ("::ffff:10.0.0.0/128", false), ("::fffe:0:0/95", false), ("::/0", false)]
        {
            assert_eq!(contains(net.parse().unwrap(), [10, 0, 0, 1].into()), is_within, "{net}");
        }
    }

    #[test]
    fn networks_describe_what_they_allow() {
        let networks = |denied: &[&str], allowed: &[&str]| {
            let read = |nets: &[&str]| nets.iter().map(|net| parse_network(net).unwrap()).collect();
            Networks { denied: read(denied), allowed: read(allowed) }
        };
        for (networks, description, reaches_metadata) in [
            (Networks::default(), "any address except link-local ones", false),
            (networks(&[], &[]), "any address except link-local ones", false),
            (networks(&["10.0.0.0/8"], &[]), "any address except link-local ones and 10.0.0.0/8", false),
            (
                networks(&["::/0"], &["169.254.0.0/16"]),
                "any address except link-local ones and ::/0, but always 169.254.0.0/16",
                true,
            ),
        ] {
            assert_eq!(
                (networks.to_string().as_str(), networks.lead_to_credentials()),
                (description, reaches_metadata)
            );
        }
    }

    #[test]
    fn addresses_are_parsed_like_inet_aton() {
        let link: IpAddr = [169, 254, 169, 254].into();
        for text in ["169.254.169.254.", "2852039166", "0xA9fea9fe", "0251.0376.0251.0376", "0xa9.254.43518"] {
            assert_eq!(parse_address(text), Some(link), "{text}");
        }
        assert_eq!(parse_address("127.1"), Some([127, 0, 0, 1].into()));
        assert_eq!(parse_address("0"), Some([0, 0, 0, 0].into()));
        assert_eq!(parse_address("::1"), "::1".parse().ok());
        assert_eq!(parse_address("255.65535"), Some([255, 0, 255, 255].into()));
        for name in
            ["", "a.example", "1.2.3.4.5", "1.2.3.4.0", "256.1.1.1", "1.2.65536", "4294967296", "0x", "09", "1..2"]
        {
            assert_eq!(parse_address(name), None, "{name}");
        }
    }

    #[test]
    fn namespace_rules_extend_and_override_the_deny_list() {
        let networks = Networks { denied: vec!["10.0.0.0/8".parse().unwrap()], ..Networks::default() };
        let texts = |nets: &[&str]| nets.iter().map(|net| (*net).to_owned()).collect();
        let rules = NetworkRules {
            allow: texts(&["10.20.0.0/16", "169.254.169.254", "192.168.1.1"]),
            deny: texts(&["192.168.0.0/16"]),
            proxy: None,
        };
        let defaults = NetworkPolicy::standalone(networks);
        let with_rules = defaults.with_rules(&rules, false);
        let privileged = defaults.with_rules(&rules, true);
        let refuses =
            |policy: &NetworkPolicy, to: &str| refused(policy, SocketAddr::new(to.parse().unwrap(), 80)).is_some();
        for (to, denied_by_default, denied_by_rules) in [
            ("10.20.3.4", true, false),
            ("10.21.3.4", true, true),
            ("192.168.2.2", false, true),
            ("192.168.1.1", false, false),
            ("93.184.216.34", false, false),
        ] {
            assert_eq!(
                (refuses(&defaults, to), refuses(&with_rules, to)),
                (denied_by_default, denied_by_rules),
                "{to}"
            );
            assert!(!refuses(&privileged, to), "{to}: the task has reach_denied");
        }
        for policy in [with_rules, privileged] {
            let link = NetworkPolicy { networks: Arc::default(), ..policy };
            assert!(refuses(&link, "169.254.169.254"), "only the node's configuration can allow this");
        }
    }

    #[tokio::test]
    async fn node_is_matched_by_address_under_any_name() {
        let policy = NetworkPolicy::standalone(Networks::default());
        for (api, to, expected) in [
            ("10.0.0.1:7701", "10.0.0.1:7701", true),
            ("10.0.0.1:7701", "10.0.0.1:7801", true),
            ("0.0.0.0:7701", "10.0.0.1:7701", true),
            ("LOCALHOST:7701", "127.0.0.1:7701", true),
            ("10.0.0.1:7701", "10.0.0.1:443", false),
            ("10.0.0.2:7701", "10.0.0.1:7701", false),
        ] {
            if cfg!(madsim) && api.starts_with("LOCALHOST") {
                continue; // The simulator has no DNS.
            }
            let is_at = policy.node_listens_on(api, "10.0.0.1:7801", to.parse().unwrap(), false).await;
            assert_eq!(is_at, expected, "{api}, {to}");
        }
        // The advertised API address belongs to a load balancer.
        for is_own_port in [true, false] {
            let behind = "10.0.0.1:7701".parse().unwrap();
            assert_eq!(policy.node_listens_on("10.0.9.9:443", "10.0.0.1:7801", behind, is_own_port).await, is_own_port);
        }
    }

    #[tokio::test]
    async fn failed_lookup_falls_back_to_the_last_node_address() {
        let policy = NetworkPolicy::standalone(Networks::default());
        let is_at = async |to: &str| {
            policy.node_listens_on("node.invalid:7701", "10.0.0.1:7801", to.parse().unwrap(), false).await
        };
        assert!(!is_at("10.0.0.2:7701").await);
        let last = vec!["10.0.0.2:0".parse().unwrap()];
        policy.node_addresses.lock().unwrap().insert("node.invalid".into(), last);
        assert_eq!((is_at("10.0.0.2:7701").await, is_at("10.0.0.3:7701").await), (true, false));
    }

    // Needs the machine's real addresses, which the simulator lacks.
    #[cfg(not(madsim))]
    #[tokio::test]
    async fn wildcard_listener_covers_every_local_address() {
        let listening = |on: &str| {
            let listen_addresses = vec![on.parse().unwrap()];
            NetworkPolicy {
                listen_addresses,
                ..NetworkPolicy::standalone(Networks { denied: Vec::new(), allowed: Vec::new() })
            }
        };
        for (on, to, is_own) in [
            ("0.0.0.0:7701", "127.0.0.1:7701", true),
            ("0.0.0.0:7701", "0.0.0.0:7701", true),
            ("0.0.0.0:7701", "127.0.0.1:80", false),
            ("0.0.0.0:7701", "192.0.2.1:7701", false),
            ("127.0.0.1:7701", "127.0.0.1:7701", false),
        ] {
            let denied = listening(on).denial(to.parse().unwrap()).await;
            assert_eq!(denied.is_some(), is_own, "{on}, {to}");
        }
    }
}
