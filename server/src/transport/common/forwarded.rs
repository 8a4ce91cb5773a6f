//! Finds the address of a client behind reverse proxies.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use ipnet::IpNet;

/// Returns the last address on the request's route that is not a trusted proxy. Each proxy appends its peer to
/// `X-Forwarded-For`, so any earlier address may be forged.
pub fn client(peer: IpAddr, headers: &HeaderMap, trusted: &[IpNet]) -> IpAddr {
    let lines = headers.get_all("x-forwarded-for").iter().map(|line| line.to_str().unwrap_or_default());
    let mut hops = lines.flat_map(|line| line.split(',')).rev().map_while(address);
    let mut client = peer;
    while trusted.iter().any(|network| network.contains(&client.to_canonical()))
        && let Some(hop) = hops.next()
    {
        client = hop;
    }
    client
}

fn address(hop: &str) -> Option<IpAddr> {
    let hop = hop.trim();
    hop.parse().ok().or_else(|| hop.parse().ok().map(|with_port: SocketAddr| with_port.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_proxies_name_the_client() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        for (peer, header, expected) in [
            ("10.0.0.1", "203.0.113.9", "203.0.113.9"),
            ("10.0.0.1", "1.1.1.1, 203.0.113.9:4711, 10.0.0.2", "203.0.113.9"),
            ("10.0.0.1", "1.1.1.1, unknown", "10.0.0.1"),
            ("192.0.2.1", "10.0.0.7", "192.0.2.1"),
        ] {
            let headers = HeaderMap::from_iter([("x-forwarded-for".parse().unwrap(), header.parse().unwrap())]);
            assert_eq!(client(peer.parse().unwrap(), &headers, &trusted).to_string(), expected, "{header}");
        }
    }
}
