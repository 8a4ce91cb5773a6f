//! The types of settings other than numbers and strings. Each has one text form for flags, variables and the file.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use campanile_model::{Labels, NodeId};
use campanile_seam::tls::TlsFiles;
use ipnet::IpNet;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ConfigError, required};

/// The nodes of a cluster and their peer addresses: `1=host:port,2=host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster(pub BTreeMap<NodeId, String>);

impl Cluster {
    fn insert(&mut self, id: &str, address: &str) -> Result<(), String> {
        let node = id.trim().parse().map_err(|_| format!("{id:?} is not a node id"))?;
        let address = address.trim();
        check_address(address)?;
        if node == 0 {
            return Err("a node id must be positive".into());
        }
        if self.0.values().any(|other| other == address) {
            return Err(format!("{address} is listed twice"));
        }
        match self.0.insert(NodeId(node), address.into()) {
            None => Ok(()),
            Some(_) => Err(format!("node {node} is listed twice")),
        }
    }
}

impl FromStr for Cluster {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut cluster = Self::default();
        for item in text.split(',') {
            let (id, address) = item.split_once('=').ok_or_else(|| format!("{item:?} is not ID=HOST:PORT"))?;
            cluster.insert(id, address)?;
        }
        Ok(cluster)
    }
}

impl Serialize for Cluster {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(node, address)| (node.to_string(), address)))
    }
}

impl<'de> Deserialize<'de> for Cluster {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct ClusterVisitor;

        impl<'de> Visitor<'de> for ClusterVisitor {
            type Value = Cluster;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("\"1=host:port,2=host:port\", or a table of node ids and addresses")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Cluster, E> {
                text.parse().map_err(E::custom)
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Cluster, A::Error> {
                let mut cluster = Cluster::default();
                while let Some((id, address)) = map.next_entry::<String, String>()? {
                    cluster.insert(&id, &address).map_err(de::Error::custom)?;
                }
                Ok(cluster)
            }
        }

        deserializer.deserialize_any(ClusterVisitor)
    }
}

/// A list of strings: comma-separated, or an array in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct List(pub Vec<String>);

impl FromStr for List {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(text.split(',').map(str::trim).filter(|text| !text.is_empty()).map(str::to_owned).collect()))
    }
}

impl<'de> Deserialize<'de> for List {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected a comma-separated string, or a list of strings")]
        enum ClusterVisitor {
            Text(String),
            List(Vec<String>),
        }
        Ok(match ClusterVisitor::deserialize(deserializer)? {
            ClusterVisitor::Text(text) => text.parse().unwrap_or_default(),
            ClusterVisitor::List(list) => Self(list),
        })
    }
}

/// A node's labels: `zone=eu,disk=ssd`, or a table in the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct NodeLabels(pub Labels);

impl FromStr for NodeLabels {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut labels = Labels::new();
        for item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            let (key, value) = item.split_once('=').ok_or_else(|| format!("{item:?} is not KEY=VALUE"))?;
            if labels.insert(key.trim().to_owned(), value.trim().to_owned()).is_some() {
                return Err(format!("{:?} is listed twice", key.trim()));
            }
        }
        Ok(Self(labels))
    }
}

impl<'de> Deserialize<'de> for NodeLabels {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected \"zone=eu,disk=ssd\", or a table of labels")]
        enum Form {
            Text(String),
            Table(Labels),
        }
        match Form::deserialize(deserializer)? {
            Form::Text(text) => text.parse().map_err(de::Error::custom),
            Form::Table(labels) => Ok(Self(labels)),
        }
    }
}

/// A number of bytes: `4096`, `64KiB`, `256MiB`, `1GiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteSize(pub u64);

const UNITS: [(&str, u32); 4] = [("GiB", 30), ("MiB", 20), ("KiB", 10), ("B", 0)];

impl fmt::Display for ByteSize {
    /// Formats the size in the largest unit that divides it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match UNITS.iter().find(|(_, bits)| self.0.trailing_zeros() >= *bits && self.0 != 0) {
            Some((unit, bits)) => write!(f, "{}{unit}", self.0 >> bits),
            None => write!(f, "{}B", self.0),
        }
    }
}

impl FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let unit = UNITS.iter().find_map(|(unit, bits)| Some((text.strip_suffix(unit)?, *bits)));
        let (digits, bits) = unit.unwrap_or((text, 0));
        let count: Option<u64> = digits.trim().parse().ok();
        count
            .and_then(|count| count.checked_mul(1 << bits))
            .map(Self)
            .ok_or_else(|| format!("{text:?} is not a size such as 4096, 64KiB, 256MiB or 1GiB"))
    }
}

impl Serialize for ByteSize {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged, expecting = "expected a size such as 4096, \"64KiB\", \"256MiB\" or \"1GiB\"")]
        enum Form {
            Number(u64),
            Text(String),
        }
        match Form::deserialize(deserializer)? {
            Form::Number(bytes) => Ok(Self(bytes)),
            Form::Text(text) => text.parse().map_err(de::Error::custom),
        }
    }
}

/// Checks the syntax of `host:port`, without resolving the host.
pub fn check_address(text: &str) -> Result<(), String> {
    let is_valid = text.rsplit_once(':').is_some_and(|(host, port)| {
        // An IPv6 address must be in brackets, because its colons would be ambiguous.
        let bracketed = host.starts_with('[') && host.ends_with(']');
        !host.is_empty() && (bracketed || !host.contains([':', '/', '@'])) && port.parse::<u16>().is_ok()
    });
    if is_valid { Ok(()) } else { Err(format!("{text:?} is not host:port")) }
}

/// Parses a list of networks such as `10.0.0.0/8`, or single addresses.
pub(super) fn parse_networks(key: &'static str, all: Option<List>) -> Result<Vec<IpNet>, ConfigError> {
    let parse = |text: &String| {
        let address = |_| text.parse::<IpAddr>().map(IpNet::from);
        let why = |_| ConfigError::invalid(key, format!("{text:?} is not a network such as 10.0.0.0/8"));
        text.parse::<IpNet>().or_else(address).map_err(why)
    };
    required(key, all)?.0.iter().map(parse).collect()
}

/// Collects the TLS files that belong together. Either all of them or none must be set.
pub(super) fn tls_files(
    cert: (&'static str, &Option<PathBuf>),
    key: (&'static str, &Option<PathBuf>),
    ca: Option<(&'static str, &Option<PathBuf>)>,
    are_mutual: bool,
) -> Result<Option<TlsFiles>, ConfigError> {
    let all = [Some(cert), Some(key), ca];
    if all.iter().flatten().all(|(_, file)| file.is_none()) {
        return Ok(None);
    }
    let require = |(key, file): (&'static str, &Option<PathBuf>)| required(key, file.clone());
    Ok(Some(TlsFiles { cert: require(cert)?, key: require(key)?, ca: ca.map(require).transpose()?, are_mutual }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_round_trip() {
        for (text, bytes, printed) in [
            ("4096", 4096, "4KiB"),
            ("64KiB", 65_536, "64KiB"),
            ("1GiB", 1 << 30, "1GiB"),
            ("1000", 1000, "1000B"),
            ("0", 0, "0B"),
        ] {
            let size: ByteSize = text.parse().unwrap();
            assert_eq!((size.0, size.to_string().as_str()), (bytes, printed));
            assert_eq!(printed.parse(), Ok(size));
        }
        for bad in ["", "GiB", "-1", "1.5GiB", "1TB", "99999999999GiB"] {
            assert!(bad.parse::<ByteSize>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_cluster_lists_each_node_and_address_once() {
        assert_eq!("1=a:1, 2=[::1]:2".parse::<Cluster>().unwrap().0.len(), 2);
        for bad in ["", "1", "1=a", "1=a:x", "0=a:1", "x=a:1", "1=a:1,1=b:1", "1=a:1,2=a:1", "1=a:1,", "1=::1:7"] {
            assert!(bad.parse::<Cluster>().is_err(), "{bad}");
        }
    }
}
