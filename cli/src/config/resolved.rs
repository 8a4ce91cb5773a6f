//! What a node runs with: every setting has its value, and they fit together.

use std::collections::BTreeMap;
use std::path::PathBuf;

use campanile_model::{Labels, Level, Millis, NodeId};
use campanile_seam::tls::TlsFiles;
use campanile_server::Networks;

use super::values::{parse_networks, tls_files};
use super::{ConfigError, LogFormat, Settings, required};

/// What a node runs with.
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
    /// Wait to be taken into a cluster that exists, rather than form one.
    pub join: bool,
    /// The newest feature level that this node says it knows.
    pub max_level: Level,
    /// The API address others are told, where it is not `listen`.
    pub advertise_api: Option<String>,
    /// What is logged, in `tracing`'s filter syntax.
    pub log: String,
    pub log_format: LogFormat,
    pub max_clock_skew: Millis,
    /// Overdue occurrences fired per second after an outage.
    pub catch_up_rate: u32,
    /// The share of the webhooks that this node delivers, beside the others'.
    pub delivery_weight: u16,
    /// Deliveries this node has in flight at once.
    pub http_connections: usize,
    /// Of these, to one host.
    pub http_connections_per_host: usize,
    /// What this node is, for tasks that are done by every node with some label.
    pub labels: Labels,
    /// Programs that tasks may have this node run, and as whom.
    pub exec_allow: Vec<String>,
    pub exec_users: Vec<String>,
    /// Whether tasks may have it run lines of shell.
    pub exec_shell: bool,
    /// Commands that it runs at one time.
    pub exec_at_once: usize,
    /// How long running attempts are waited for on shutdown.
    pub drain_timeout: Millis,
    /// With less free space under `data`, writes are refused.
    pub min_free_disk: u64,
    /// Signs webhooks whose task has no secret of its own.
    pub webhook_secret: Option<String>,
    /// Tokens that are in no log. With them, callers are asked who they are.
    pub tokens: Option<PathBuf>,
    /// Who else vouches for callers.
    pub issuers: Option<PathBuf>,
    /// With what secrets are sealed.
    pub secret_keys: Option<PathBuf>,
    /// Where webhooks may go.
    pub networks: Networks,
    /// The proxy that they go through; the environment's, where nothing is said.
    pub webhook_proxy: Option<String>,
    /// What receivers want of TLS, by their names.
    pub receivers: Option<PathBuf>,
    /// How long it is remembered who has done what.
    pub audit_retention: Millis,
    /// Requests of one caller that are answered in a second; 0 for all.
    pub requests_per_caller: u32,
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// What the API shows of itself: HTTPS instead of HTTP.
    pub tls: Option<TlsFiles>,
    /// What nodes show each other.
    pub peer_tls: Option<TlsFiles>,
    /// Somebody has insisted that it may be reached by anyone.
    pub insecure: bool,
    /// A snapshot is taken after this much log, and half as much is kept behind it.
    pub snapshot_log_bytes: u64,
    /// A snapshot is taken this long after the last one, if anything was written.
    pub snapshot_interval: Millis,
    pub heartbeat: Millis,
    /// A follower that hears nothing stands for election after a random time between these two.
    pub election_min: Millis,
    pub election_max: Millis,
}

impl Settings {
    /// Fills in the defaults and checks that a node can run with the result.
    pub fn resolve(self) -> Result<ServeConfig, ConfigError> {
        let Self { node, data, cluster, advertise_api, webhook_secret, tokens, issuers, secret_keys, .. } =
            self.clone();
        let Self { webhook_proxy, receivers, .. } = self.clone();
        let client_ca = self.client_ca.as_ref().map(|_| ("client_ca", &self.client_ca));
        let tls = tls_files(("tls_cert", &self.tls_cert), ("tls_key", &self.tls_key), client_ca, false)?;
        let peer_ca = Some(("peer_ca", &self.peer_ca));
        let peer_tls = tls_files(("peer_cert", &self.peer_cert), ("peer_key", &self.peer_key), peer_ca, true)?;
        let insecure = self.insecure == Some(true);
        let merged = self.with_fallback(Self::defaults());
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
            max_clock_skew: required("max_clock_skew", merged.max_clock_skew)?,
            catch_up_rate: required("catch_up_rate", merged.catch_up_rate)?,
            delivery_weight: required("delivery_weight", merged.delivery_weight)?,
            http_connections: required("http_connections", merged.http_connections)?,
            http_connections_per_host: required("http_connections_per_host", merged.http_connections_per_host)?,
            labels: merged.labels.unwrap_or_default().0,
            exec_allow: required("exec_allow", merged.exec_allow)?.0,
            exec_users: required("exec_users", merged.exec_users)?.0,
            exec_shell: required("exec_shell", merged.exec_shell)?,
            exec_at_once: required("exec_at_once", merged.exec_at_once)?,
            drain_timeout: required("drain_timeout", merged.drain_timeout)?,
            min_free_disk: required("min_free_disk", merged.min_free_disk)?.0,
            webhook_secret,
            tokens,
            issuers,
            secret_keys,
            networks: Networks {
                denied: parse_networks("webhook_deny", merged.webhook_deny)?,
                allowed: parse_networks("webhook_allow", merged.webhook_allow)?,
            },
            webhook_proxy,
            receivers,
            audit_retention: required("audit_retention", merged.audit_retention)?,
            trusted_proxies: parse_networks("trusted_proxies", merged.trusted_proxies)?,
            requests_per_caller: required("requests_per_caller", merged.requests_per_caller)?,
            tls,
            peer_tls,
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
