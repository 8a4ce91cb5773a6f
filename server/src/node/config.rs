//! A node's configuration.

use campanile_model::{Labels, Millis, limits};
use campanile_raft::ReplicaConfig;
use campanile_seam::tls::Tls;

use super::bind_check::Ports;
use crate::auth::{FileTokens, Issuers};
use crate::egress::{Egress, Networks};
use crate::executor::{CommandsConfig, Handlers};
use crate::secrets::vault::Vault;

/// A node's configuration.
#[derive(Clone)]
pub struct NodeConfig {
    /// The address that the HTTP API listens on. If `None`, the API is only available in this process: see
    /// [`Node::router`](crate::Node::router).
    pub listen: Option<String>,
    pub replica: ReplicaConfig,
    /// Overdue timers handled per second once a leader takes over.
    pub catch_up_rate: u32,
    /// This node's share of webhook deliveries, relative to the other nodes. The default is 100.
    pub delivery_weight: u16,
    /// Maximum webhooks in flight, in total and per host.
    pub http_connections: usize,
    pub http_connections_per_host: usize,
    /// Signs webhooks whose target has no secret of its own.
    pub webhook_secret: Option<String>,
    /// The API's TLS certificate. If `None`, the API uses plain HTTP.
    pub tls: Option<Tls>,
    /// Whether the operator accepts that the node is reachable without authentication or TLS. The node then logs a
    /// warning every hour.
    pub insecure: bool,
    /// Tokens that authenticate callers, in addition to those stored in the log. If `None`, authentication is off and
    /// every caller has full access.
    pub access: Option<FileTokens>,
    /// The OIDC issuers whose tokens are also accepted.
    pub issuers: Issuers,
    /// Encrypts secrets before they are written, and decrypts them for use.
    pub vault: Vault,
    /// The networks that webhooks may reach. `egress` has their proxy and TLS settings.
    pub networks: Networks,
    pub egress: Egress,
    /// How long audit rows are kept.
    pub audit_kept: Millis,
    /// Maximum requests per second from one caller. `None` means no limit.
    pub requests_per_caller: Option<u32>,
    /// The reverse proxies whose `X-Forwarded-For` header is trusted.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// Set this if your service protects [`Node::router`](crate::Node::router) from cross-site request forgery. The
    /// router then also accepts writes that a browser sends from another origin without a preflight.
    pub host_checks_origin: bool,
    /// The node's labels, which tasks use to select nodes. The label with the node's id is added automatically.
    pub labels: Labels,
    /// The commands that this node may run for tasks. By default it runs none.
    pub commands: Option<CommandsConfig>,
    /// Holds back commands while the machine has no room for them.
    pub load_check: Option<campanile_runner::LoadCheck>,
    /// The directory for the logs of runs, unless `commands` names one. Without it, they are not kept.
    pub logs: Option<std::path::PathBuf>,
    /// The file that gets a JSON line for each run that ends. `-` is standard output.
    pub run_log: Option<std::path::PathBuf>,
    /// The in-process functions that this node calls for tasks.
    pub handlers: Handlers,
    /// How many runs of handlers this node does at once: 1,024 by default.
    pub handler_slots: usize,
    /// How many of those slots a handler may use, by its name.
    pub slots_by_handler: std::collections::BTreeMap<String, usize>,
    /// The clients for message brokers. Without them, the node publishes nothing, and the sources that it holds fail.
    pub connector: Option<std::sync::Arc<dyn campanile_seam::broker::Connector>>,
    /// Writes the backups of `backup` tasks. Without it, the node claims none of their runs.
    pub backups: Option<std::sync::Arc<dyn crate::executor::backups::BackupWriter>>,
    /// Samples and exports traces. Without it, the node only passes trace contexts on.
    pub spans: Option<std::sync::Arc<dyn crate::telemetry::traces::SpanExporter>>,
    /// As the leader, this node hands over to a healthy voter in this zone. A node's zone is its label `zone`.
    pub preferred_zone: Option<String>,
    /// Writes are rejected while the disk has fewer free bytes than this.
    pub min_free_disk_bytes: u64,
}

impl NodeConfig {
    /// Returns the listen addresses and their security settings.
    pub fn ports(&self) -> Ports<'_> {
        Ports {
            api: self.listen.as_deref(),
            has_tokens: self.access.is_some(),
            has_tls: self.tls.is_some(),
            peer: &self.replica.peer_listen,
            peers_have_tls: self.replica.tls.is_some(),
        }
    }

    /// Returns a configuration with the same defaults as `campanile serve`.
    pub fn new(replica: ReplicaConfig) -> Self {
        Self {
            listen: None,
            replica,
            catch_up_rate: 2000,
            delivery_weight: 100,
            http_connections: 1024,
            http_connections_per_host: 512,
            webhook_secret: None,
            tls: None,
            insecure: false,
            access: None,
            issuers: Issuers::default(),
            vault: Vault::default(),
            networks: Networks::default(),
            egress: Egress::default(),
            audit_kept: limits::AUDIT_KEPT,
            requests_per_caller: None,
            trusted_proxies: Vec::new(),
            host_checks_origin: false,
            labels: Labels::new(),
            commands: None,
            load_check: None,
            logs: None,
            run_log: None,
            handlers: Handlers::default(),
            handler_slots: 1024,
            slots_by_handler: Default::default(),
            connector: None,
            backups: None,
            spans: None,
            preferred_zone: None,
            min_free_disk_bytes: 256 << 20,
        }
    }
}
