//! Resolves settings into the complete, validated configuration that a node runs with.

use std::collections::BTreeMap;
use std::path::PathBuf;

use campanile_globals::log::LogFormat;
use campanile_model::{Labels, Level, Millis, NodeId, ZONE_LABEL};
use campanile_server::Networks;
use campanile_server::keys::KeyFiles;

use super::values::{parse_networks, tls_files};
use super::{ConfigError, Settings, required};

const ZONE_BYTES: usize = 63;

/// A node's configuration, with defaults filled in and all checks passed.
#[derive(Clone, Debug, PartialEq)]
pub struct ServeConfig {
    pub node: NodeId,
    pub data: PathBuf,
    /// `host:port` of the API.
    pub listen: String,
    /// `host:port` for the other nodes.
    pub peer: String,
    /// Peer addresses of the nodes that form the cluster.
    pub cluster: BTreeMap<NodeId, String>,
    /// Wait to be added to an existing cluster, instead of bootstrapping one.
    pub join: bool,
    /// The highest feature level that this node advertises.
    pub max_level: Level,
    /// The API address to advertise, if it differs from `listen`.
    pub advertise_api: Option<String>,
    /// The log filter, in `tracing`'s syntax.
    pub log: String,
    pub log_format: LogFormat,
    pub run_log: Option<PathBuf>,
    pub max_clock_skew: Millis,
    /// Overdue occurrences fired per second after an outage.
    pub catch_up_rate: u32,
    /// This node's share of webhook deliveries, relative to the other nodes' weights.
    pub delivery_weight: u16,
    /// The most webhooks that this node has in flight.
    pub http_connections: usize,
    /// The most webhooks in flight to one host.
    pub http_connections_per_host: usize,
    /// The labels by which commands and handlers select nodes.
    pub labels: Labels,
    pub preferred_zone: Option<String>,
    /// Path patterns of the programs that tasks may run on this node.
    pub exec_allow: Vec<String>,
    pub exec_users: Vec<String>,
    /// Whether tasks may run shell commands.
    pub exec_shell: bool,
    /// The most commands that run at once.
    pub exec_concurrency: usize,
    /// The percentages of processor time and of memory above which no command starts.
    pub exec_max_cpu: Option<u8>,
    pub exec_max_memory: Option<u8>,
    /// How long to wait for running attempts at shutdown.
    pub drain_timeout: Millis,
    /// Writes are rejected when `data` has fewer free bytes than this.
    pub min_free_disk: u64,
    pub block_cache_bytes: usize,
    /// The signing secret for webhooks whose task has none.
    pub webhook_secret: Option<String>,
    pub keys: KeyFiles,
    /// The networks that webhooks may and may not reach.
    pub networks: Networks,
    /// The proxy for webhooks. If unset, the proxy environment variables apply.
    pub webhook_proxy: Option<String>,
    /// How long to keep the audit log.
    pub audit_retention: Millis,
    /// The most requests per second from one caller, or 0 for no limit.
    pub requests_per_caller: u32,
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// Whether other machines can reach an unprotected port, which only `--insecure` allows.
    pub insecure: bool,
    /// A snapshot is taken after this much log, and half as much is kept behind it.
    pub snapshot_log_bytes: u64,
    /// A snapshot is taken this long after the last one, if anything was written.
    pub snapshot_interval: Millis,
    pub heartbeat: Millis,
    /// The election timeout is random, between `election_min` and `election_max`.
    pub election_min: Millis,
    pub election_max: Millis,
}

impl Settings {
    /// Fills in the defaults and checks that a node can run with the result.
    pub fn resolve(self) -> Result<ServeConfig, ConfigError> {
        let Self { node, data, cluster, advertise_api, webhook_secret, tokens, issuers, secret_keys, .. } =
            self.clone();
        let Self { webhook_proxy, webhook_tls, .. } = self.clone();
        let client_ca = self.client_ca.as_ref().map(|_| ("client_ca", &self.client_ca));
        let tls = tls_files(("tls_cert", &self.tls_cert), ("tls_key", &self.tls_key), client_ca, false)?;
        let peer_ca = Some(("peer_ca", &self.peer_ca));
        let peer_tls = tls_files(("peer_cert", &self.peer_cert), ("peer_key", &self.peer_key), peer_ca, true)?;
        let insecure = self.insecure == Some(true);
        let merged = self.with_fallback(Self::defaults());
        let labels = labels_with_zone(&merged)?;
        let block_cache_bytes = usize::try_from(required("block_cache", merged.block_cache)?.0).unwrap_or(usize::MAX);
        if block_cache_bytes < 1 << 20 {
            return Err(ConfigError::invalid("block_cache", "must be at least 1MiB"));
        }
        let mut config = ServeConfig {
            node: NodeId(required("node", node)?),
            data: required("data", data)?,
            listen: required("listen", merged.listen)?,
            peer: required("peer", merged.peer)?,
            join: required("join", merged.join)?,
            max_level: Level(required("max_level", merged.max_level)?),
            cluster: match (cluster, merged.join) {
                (None, Some(true)) => BTreeMap::new(),
                (cluster, _) => required("cluster", cluster)?.0,
            },
            advertise_api,
            log: required("log", merged.log)?,
            log_format: required("log_format", merged.log_format)?,
            run_log: merged.run_log,
            max_clock_skew: required("max_clock_skew", merged.max_clock_skew)?,
            catch_up_rate: required("catch_up_rate", merged.catch_up_rate)?,
            delivery_weight: required("delivery_weight", merged.delivery_weight)?,
            http_connections: required("http_connections", merged.http_connections)?,
            http_connections_per_host: required("http_connections_per_host", merged.http_connections_per_host)?,
            labels,
            preferred_zone: merged.preferred_zone,
            exec_allow: required("exec_allow", merged.exec_allow)?.0,
            exec_users: required("exec_users", merged.exec_users)?.0,
            exec_shell: required("exec_shell", merged.exec_shell)?,
            exec_concurrency: required("exec_concurrency", merged.exec_concurrency)?,
            exec_max_cpu: merged.exec_max_cpu,
            exec_max_memory: merged.exec_max_memory,
            drain_timeout: required("drain_timeout", merged.drain_timeout)?,
            min_free_disk: required("min_free_disk", merged.min_free_disk)?.0,
            block_cache_bytes,
            webhook_secret,
            keys: KeyFiles { tls, peer_tls, tokens, issuers, secret_keys, webhook_tls },
            networks: Networks {
                denied: parse_networks("webhook_deny", merged.webhook_deny)?,
                allowed: parse_networks("webhook_allow", merged.webhook_allow)?,
            },
            webhook_proxy,
            audit_retention: required("audit_retention", merged.audit_retention)?,
            trusted_proxies: parse_networks("trusted_proxies", merged.trusted_proxies)?,
            requests_per_caller: required("requests_per_caller", merged.requests_per_caller)?,
            insecure: false,
            snapshot_log_bytes: required("snapshot_log_bytes", merged.snapshot_log_bytes)?.0,
            snapshot_interval: required("snapshot_interval", merged.snapshot_interval)?,
            heartbeat: required("heartbeat", merged.heartbeat)?,
            election_min: required("election_min", merged.election_min)?,
            election_max: required("election_max", merged.election_max)?,
        };
        config.check()?;
        let exposure = config.check_exposure();
        config.insecure = exposure.is_err();
        if !insecure {
            exposure?;
        }
        Ok(config)
    }
}

/// Checks the names of the zones, and returns the node's labels with its zone among them.
fn labels_with_zone(settings: &Settings) -> Result<Labels, ConfigError> {
    let mut labels = settings.labels.clone().unwrap_or_default().0;
    for (key, zone) in [("zone", &settings.zone), ("preferred_zone", &settings.preferred_zone)] {
        let Some(zone) = zone else { continue };
        let is_plain = zone.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        if !is_plain || !(1..=ZONE_BYTES).contains(&zone.len()) {
            return Err(ConfigError::invalid(
                key,
                format!("must be 1 to {ZONE_BYTES} letters, digits, dots, hyphens and underscores"),
            ));
        }
    }
    if let Some(zone) = &settings.zone
        && let Some(label) = labels.insert(ZONE_LABEL.to_owned(), zone.clone()).filter(|label| label != zone)
    {
        return Err(ConfigError::invalid("zone", format!("is {zone:?}, but the label zone is {label:?}")));
    }
    Ok(labels)
}
