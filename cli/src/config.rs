//! A node's configuration. Flags override `CAMPANILE_*` variables, which override the TOML file, which overrides the
//! defaults.
//!
//! [`Settings`] declares every setting once, under one name: `--max-clock-skew` as a flag, `CAMPANILE_MAX_CLOCK_SKEW`
//! in the environment, `max_clock_skew` in the file. The configuration reference is generated from it. [`ServeConfig`]
//! is the complete, validated result that a node runs with.
//!
//! No other module of this crate may read a node's settings from the environment or the file.

mod checks;
#[cfg(test)]
pub(crate) mod page;
mod resolved;
mod values;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use campanile_globals::log::LogFormat;
use campanile_model::{Level, Millis, limits};
use campanile_server::DENIED_NETWORKS;
use campanile_server::keys::{ENV_PREFIX, EXEC_PREFIX};
use serde::{Deserialize, Serialize};

pub use resolved::ServeConfig;
pub use values::{ByteSize, Cluster, List, NodeLabels};

/// The settings that SIGHUP reloads.
const RELOADED: [&str; 10] = [
    "log",
    "delivery_weight",
    "labels",
    "zone",
    "exec_allow",
    "exec_users",
    "exec_shell",
    "exec_concurrency",
    "exec_max_cpu",
    "exec_max_memory",
];

/// All settings, each optional. The doc comments are the help of `campanile serve` and the rows of the reference page.
#[derive(Clone, Debug, Default, PartialEq, clap::Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[command(next_help_heading = "Settings")]
pub struct Settings {
    /// Id of this node: a positive number that was never used in this cluster
    #[arg(long, env = "CAMPANILE_NODE", value_name = "ID")]
    pub node: Option<u64>,

    /// Data directory; created if it is missing
    #[arg(long, env = "CAMPANILE_DATA", value_name = "DIR")]
    pub data: Option<PathBuf>,

    /// Address to listen on for the API
    #[arg(long, env = "CAMPANILE_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,

    /// Address to listen on for other nodes
    #[arg(long, env = "CAMPANILE_PEER", value_name = "HOST:PORT")]
    pub peer: Option<String>,

    /// Initial members and their peer addresses, the same on every node: 1=host:port,2=host:port,3=host:port. The file
    /// also accepts a table
    #[arg(long, env = "CAMPANILE_CLUSTER", value_name = "ID=HOST:PORT,...")]
    pub cluster: Option<Cluster>,

    /// Wait to be added to an existing cluster (`campanile cluster add`) instead of forming a new one
    #[arg(long, env = "CAMPANILE_JOIN", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub join: Option<bool>,

    /// Highest feature level that this node advertises. The cluster's level rises once every member supports the next
    /// one; until then, any node can be rolled back to the previous build
    #[arg(long, env = "CAMPANILE_MAX_LEVEL", value_name = "LEVEL")]
    pub max_level: Option<u16>,

    /// API address to advertise, if it differs from --listen
    #[arg(long, env = "CAMPANILE_ADVERTISE_API", value_name = "HOST:PORT")]
    pub advertise_api: Option<String>,

    /// Log level (error, warn, info, debug, trace), or a filter such as info,campanile_raft=debug
    #[arg(long, env = "CAMPANILE_LOG", value_name = "FILTER")]
    pub log: Option<String>,

    /// Log format
    #[arg(long, env = "CAMPANILE_LOG_FORMAT", value_name = "FORMAT")]
    pub log_format: Option<LogFormat>,

    /// File that gets one JSON line for each run that ends, with its trace id; - for standard output
    #[arg(long, env = "CAMPANILE_RUN_LOG", value_name = "FILE")]
    pub run_log: Option<PathBuf>,

    /// A leader whose clock differs from the other nodes' by more than this stops firing and hands over leadership; at
    /// most 1s
    #[arg(long, env = "CAMPANILE_MAX_CLOCK_SKEW", value_name = "SPAN")]
    pub max_clock_skew: Option<Millis>,

    /// Overdue occurrences to fire per second after an outage, in addition to those that are on time
    #[arg(long, env = "CAMPANILE_CATCH_UP_RATE", value_name = "PER_SECOND")]
    pub catch_up_rate: Option<u32>,

    /// This node's share of webhook deliveries, relative to the other nodes' weights; with 0 it delivers none while a
    /// node with a higher weight is up
    #[arg(long, env = "CAMPANILE_DELIVERY_WEIGHT", value_name = "NUMBER")]
    pub delivery_weight: Option<u16>,

    /// Maximum webhooks that this node has in flight
    #[arg(long, env = "CAMPANILE_HTTP_CONNECTIONS", value_name = "COUNT")]
    pub http_connections: Option<usize>,

    /// Maximum webhooks that this node has in flight to one host
    #[arg(long, env = "CAMPANILE_HTTP_CONNECTIONS_PER_HOST", value_name = "COUNT")]
    pub http_connections_per_host: Option<usize>,

    /// Labels of this node, by which commands and handlers select nodes: zone=eu,disk=ssd. The file also accepts a
    /// table. Every node automatically has the label node=ID
    #[arg(long, env = "CAMPANILE_LABELS", value_name = "KEY=VALUE,...")]
    pub labels: Option<NodeLabels>,

    /// Zone of this node, such as a data centre or a rack. It is also the node's label zone
    #[arg(long, env = "CAMPANILE_ZONE", value_name = "NAME")]
    pub zone: Option<String>,

    /// Zone in which the leader should be while a voter there is healthy; give all nodes the same
    #[arg(long, env = "CAMPANILE_PREFERRED_ZONE", value_name = "NAME")]
    pub preferred_zone: Option<String>,

    /// Programs that tasks may run on this node, as comma-separated absolute paths; * matches anything but /. If empty,
    /// no program is allowed
    #[arg(long, env = "CAMPANILE_EXEC_ALLOW", value_name = "PATTERN,...")]
    pub exec_allow: Option<List>,

    /// Users that commands may run as, if the node runs as root; the first is the default. If empty, commands run as
    /// the node's own user
    #[arg(long, env = "CAMPANILE_EXEC_USERS", value_name = "NAME,...")]
    pub exec_users: Option<List>,

    /// Allow shell commands, which can do anything that their user can
    #[arg(long, env = "CAMPANILE_EXEC_SHELL", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub exec_shell: Option<bool>,

    /// Maximum commands that this node runs at once
    #[arg(long, env = "CAMPANILE_EXEC_CONCURRENCY", value_name = "COUNT")]
    pub exec_concurrency: Option<usize>,

    /// Start no command while the machine, or a cgroup around the node, uses more than this share of its processor time
    #[arg(long, env = "CAMPANILE_EXEC_MAX_CPU", value_name = "PERCENT")]
    pub exec_max_cpu: Option<u8>,

    /// Start no command while the machine, or a cgroup around the node, uses more than this share of its memory
    #[arg(long, env = "CAMPANILE_EXEC_MAX_MEMORY", value_name = "PERCENT")]
    pub exec_max_memory: Option<u8>,

    /// How long to wait for running attempts at shutdown
    #[arg(long, env = "CAMPANILE_DRAIN_TIMEOUT", value_name = "SPAN")]
    pub drain_timeout: Option<Millis>,

    /// Reject writes when the data directory has less free space than this
    #[arg(long, env = "CAMPANILE_MIN_FREE_DISK", value_name = "SIZE")]
    pub min_free_disk: Option<ByteSize>,

    /// Memory for recently read blocks of the database, at least 1MiB
    #[arg(long, env = "CAMPANILE_BLOCK_CACHE", value_name = "SIZE")]
    pub block_cache: Option<ByteSize>,

    /// Standard Webhooks secret (whsec_ and base64) for tasks without their own. Prefer the variable or the file: other
    /// users of the machine can see flags
    #[arg(long, env = "CAMPANILE_WEBHOOK_SECRET", value_name = "SECRET", hide_env_values = true)]
    pub webhook_secret: Option<String>,

    /// TOML file with the initial tokens, as created by `campanile init`. Turns on authentication: without it, anyone
    /// who can reach the API has full access. Reloaded when it changes
    #[arg(long, env = "CAMPANILE_TOKENS", value_name = "FILE")]
    pub tokens: Option<PathBuf>,

    /// TOML file with the identity providers whose tokens (JWT) are accepted, and the roles of their groups. Reloaded
    /// when it changes
    #[arg(long, env = "CAMPANILE_ISSUERS", value_name = "FILE")]
    pub issuers: Option<PathBuf>,

    /// TOML file with the keys that encrypt secrets, the same on every node, as created by `campanile init`; reloaded
    /// when it changes. Use env:NAME to read its content from a variable, or exec:PROGRAM to get it from a program
    /// every minute. Without keys, secrets in definitions are stored unencrypted, and named secrets are unavailable
    #[arg(long, env = "CAMPANILE_SECRET_KEYS", value_name = "FILE")]
    pub secret_keys: Option<PathBuf>,

    /// Networks that webhooks may not reach, whatever host name resolves to them. The default networks are always
    /// denied, and so are nodes that listen on non-loopback addresses
    #[arg(long, env = "CAMPANILE_WEBHOOK_DENY", value_name = "NETWORK,...")]
    pub webhook_deny: Option<List>,

    /// Networks that webhooks may reach even if they are denied or contain nodes
    #[arg(long, env = "CAMPANILE_WEBHOOK_ALLOW", value_name = "NETWORK,...")]
    pub webhook_allow: Option<List>,

    /// Proxy for webhooks, such as http://proxy.example:3128. If unset, HTTPS_PROXY, HTTP_PROXY and NO_PROXY apply.
    /// Webhooks to this machine bypass the proxy
    #[arg(long, env = "CAMPANILE_WEBHOOK_PROXY", value_name = "URL", hide_env_values = true)]
    pub webhook_proxy: Option<String>,

    /// TOML file with TLS settings for webhooks, by host name: the CAs to trust and the client certificates to present.
    /// Reloaded when it changes
    #[arg(long, env = "CAMPANILE_WEBHOOK_TLS", value_name = "FILE")]
    pub webhook_tls: Option<PathBuf>,

    /// How long to keep the audit log. The leader's setting applies
    #[arg(long, env = "CAMPANILE_AUDIT_RETENTION", value_name = "SPAN")]
    pub audit_retention: Option<Millis>,

    /// Maximum requests per second that this node serves for one caller; 0 for no limit
    #[arg(long, env = "CAMPANILE_REQUESTS_PER_CALLER", value_name = "COUNT")]
    pub requests_per_caller: Option<u32>,

    /// Addresses or networks of reverse proxies in front of the API. For their requests, the audit log and the limits
    /// use the client's address from X-Forwarded-For
    #[arg(long, env = "CAMPANILE_TRUSTED_PROXIES", value_name = "NETWORK,...")]
    pub trusted_proxies: Option<List>,

    /// Certificate of the API (PEM); turns on HTTPS. The certificate and its key are reloaded when they change
    #[arg(long, env = "CAMPANILE_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,

    /// Private key of --tls-cert (PEM)
    #[arg(long, env = "CAMPANILE_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,

    /// CA certificates (PEM) that verify callers who present a client certificate instead of a token
    #[arg(long, env = "CAMPANILE_CLIENT_CA", value_name = "FILE")]
    pub client_ca: Option<PathBuf>,

    /// Certificate (PEM) that identifies this node to other nodes; it must be issued for the name node-ID.campanile
    #[arg(long, env = "CAMPANILE_PEER_CERT", value_name = "FILE")]
    pub peer_cert: Option<PathBuf>,

    /// Private key of --peer-cert (PEM)
    #[arg(long, env = "CAMPANILE_PEER_KEY", value_name = "FILE")]
    pub peer_key: Option<PathBuf>,

    /// CA certificates (PEM) that verify other nodes; include both the old and the new CA during a rotation
    #[arg(long, env = "CAMPANILE_PEER_CA", value_name = "FILE")]
    pub peer_ca: Option<PathBuf>,

    /// Allow listening on non-loopback addresses without authentication or TLS, so that anyone who can reach the node
    /// can read or change everything
    #[arg(long, env = "CAMPANILE_INSECURE", value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    pub insecure: Option<bool>,

    /// Take a snapshot after this much log. Half as much log is kept afterwards, and the leader keeps up to four times
    /// as much while a follower needs it
    #[arg(long, env = "CAMPANILE_SNAPSHOT_LOG_BYTES", value_name = "SIZE")]
    pub snapshot_log_bytes: Option<ByteSize>,

    /// Take a snapshot this long after the last one, if anything was written since
    #[arg(long, env = "CAMPANILE_SNAPSHOT_INTERVAL", value_name = "SPAN")]
    pub snapshot_interval: Option<Millis>,

    /// Interval between the leader's Raft heartbeats
    #[arg(long, env = "CAMPANILE_HEARTBEAT", value_name = "SPAN")]
    pub heartbeat: Option<Millis>,

    /// Least time between giving up on a leader and starting an election
    #[arg(long, env = "CAMPANILE_ELECTION_MIN", value_name = "SPAN")]
    pub election_min: Option<Millis>,

    /// How long a follower waits for a silent leader, and the most time from then to an election
    #[arg(long, env = "CAMPANILE_ELECTION_MAX", value_name = "SPAN")]
    pub election_max: Option<Millis>,
}

impl Settings {
    /// Returns the defaults. A setting that is unset here has no default.
    pub fn defaults() -> Self {
        Self {
            listen: Some("127.0.0.1:7701".into()),
            peer: Some("127.0.0.1:7801".into()),
            join: Some(false),
            max_level: Some(Level::NEWEST.0),
            log: Some("info,openraft=warn".into()),
            log_format: Some(LogFormat::Text),
            max_clock_skew: Some(Millis(500)),
            catch_up_rate: Some(2000),
            delivery_weight: Some(100),
            http_connections: Some(1024),
            http_connections_per_host: Some(512),
            exec_allow: Some(List::default()),
            exec_users: Some(List::default()),
            exec_shell: Some(false),
            exec_concurrency: Some(32),
            drain_timeout: Some(Millis::from_secs(30)),
            min_free_disk: Some(ByteSize(256 << 20)),
            block_cache: Some(ByteSize(campanile_store::engine::rocks::BLOCK_CACHE_BYTES as u64)),
            insecure: Some(false),
            webhook_deny: Some(List(DENIED_NETWORKS.map(str::to_owned).into())),
            webhook_allow: Some(List::default()),
            audit_retention: Some(limits::AUDIT_KEPT),
            requests_per_caller: Some(0),
            trusted_proxies: Some(List::default()),
            snapshot_log_bytes: Some(ByteSize(128 << 20)),
            snapshot_interval: Some(Millis::from_mins(10)),
            heartbeat: Some(Millis(60)),
            election_min: Some(Millis(200)),
            election_max: Some(Millis(400)),
            ..Self::default()
        }
    }

    /// Reads a TOML file. An unknown key is an error that names it.
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let text = crate::files::read_text(path)
            .map_err(|source| ConfigError::Unreadable { path: path.into(), reason: source.to_string() })?;
        let mut settings =
            Self::from_toml(&text).map_err(|reason| ConfigError::Unreadable { path: path.into(), reason })?;
        // Resolve relative paths against the file's directory, so that a directory from `campanile init` can be moved.
        let Self {
            tokens,
            issuers,
            secret_keys,
            webhook_tls,
            tls_cert,
            tls_key,
            client_ca,
            peer_cert,
            peer_key,
            peer_ca,
            ..
        } = &mut settings;
        let pem = [tls_cert, tls_key, client_ca, peer_cert, peer_key, peer_ca];
        let is_file = |path: &&mut PathBuf| {
            let text = path.to_string_lossy();
            !text.starts_with(ENV_PREFIX) && !text.starts_with(EXEC_PREFIX)
        };
        for file in [tokens, issuers, secret_keys, webhook_tls].into_iter().chain(pem).flatten().filter(is_file) {
            *file = path.parent().unwrap_or(Path::new("")).join(&*file);
        }
        Ok(settings)
    }

    fn from_toml(text: &str) -> Result<Self, String> {
        crate::files::parse_toml(text)
    }

    /// Fills each unset setting from `fallback`.
    pub fn with_fallback(self, fallback: Self) -> Self {
        macro_rules! merge {
            ($($field:ident),* $(,)?) => {
                // No `..` here, so that a forgotten setting is a compile error.
                Self { $($field: self.$field.or(fallback.$field)),* }
            };
        }
        merge!(
            node,
            data,
            listen,
            peer,
            cluster,
            join,
            max_level,
            advertise_api,
            log,
            log_format,
            run_log,
            max_clock_skew,
            catch_up_rate,
            delivery_weight,
            http_connections,
            http_connections_per_host,
            labels,
            zone,
            preferred_zone,
            exec_allow,
            exec_users,
            exec_shell,
            exec_concurrency,
            exec_max_cpu,
            exec_max_memory,
            drain_timeout,
            min_free_disk,
            block_cache,
            webhook_secret,
            tokens,
            issuers,
            secret_keys,
            webhook_deny,
            webhook_allow,
            webhook_proxy,
            webhook_tls,
            audit_retention,
            requests_per_caller,
            trusted_proxies,
            tls_cert,
            tls_key,
            client_ca,
            peer_cert,
            peer_key,
            peer_ca,
            insecure,
            snapshot_log_bytes,
            snapshot_interval,
            heartbeat,
            election_min,
            election_max,
        )
    }

    /// Returns the keys of the settings that differ in `other`, and that a running node cannot change.
    pub fn needing_restart(&self, other: &Self) -> Vec<String> {
        let table = |settings: &Self| toml::Table::try_from(settings.clone().with_fallback(Self::defaults()));
        let old = table(self).unwrap_or_default();
        let new = table(other).unwrap_or_default();
        let changed = old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key));
        let fixed: BTreeSet<&String> = changed.filter(|key| !RELOADED.contains(&key.as_str())).collect();
        fixed.into_iter().cloned().collect()
    }

    /// Returns the settings as a configuration file, with secrets masked.
    pub fn to_toml(&self) -> Result<String, toml::ser::Error> {
        let webhook_secret = self.webhook_secret.as_ref().map(|_| "whsec_***".to_owned());
        // A proxy URL may contain a password.
        let has_password = |proxy: &String| proxy.contains('@');
        let webhook_proxy =
            self.webhook_proxy.clone().map(|proxy| if has_password(&proxy) { "***".into() } else { proxy });
        toml::to_string(&Self { webhook_secret, webhook_proxy, ..self.clone() })
    }
}

fn required<T>(key: &'static str, value: Option<T>) -> Result<T, ConfigError> {
    value.ok_or(ConfigError::Missing { key })
}

/// An invalid configuration. The message names the setting by its key in the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("{path}: {reason}", path = path.display())]
    Unreadable { path: PathBuf, reason: String },
    #[error("{key} is not set: give --{flag}, {variable}, or {key} in the configuration file",
        flag = key.replace('_', "-"), variable = variable(key))]
    Missing { key: &'static str },
    #[error("{key} {why}")]
    Invalid { key: &'static str, why: String },
}

impl ConfigError {
    fn invalid(key: &'static str, why: impl Into<String>) -> Self {
        Self::Invalid { key, why: why.into() }
    }
}

/// Refuses the variables that 0.6 still read. Unlike an unknown flag or key, they would be ignored, and a node would run
/// without its operator's limit or TLS settings.
pub fn refuse_removed_variables() -> Result<(), ConfigError> {
    for (removed, key) in [("CAMPANILE_EXEC_AT_ONCE", "exec_concurrency"), ("CAMPANILE_RECEIVERS", "webhook_tls")] {
        if std::env::var_os(removed).is_some() {
            let why = format!("is no longer read from {removed}; rename the variable to {}", variable(key));
            return Err(ConfigError::invalid(key, why));
        }
    }
    Ok(())
}

/// Returns the name of a setting's environment variable.
fn variable(key: &str) -> String {
    format!("CAMPANILE_{}", key.to_ascii_uppercase())
}

#[cfg(test)]
mod tests {
    use campanile_model::NodeId;
    use clap::{Args, FromArgMatches};

    use super::*;

    fn flags(args: &[&str]) -> Settings {
        let command = Settings::augment_args(clap::Command::new("serve").no_binary_name(true));
        // Ignore any `CAMPANILE_*` variables in the developer's environment.
        let command = command.mut_args(|arg| arg.env(None::<&str>));
        Settings::from_arg_matches(&command.try_get_matches_from(args).unwrap()).unwrap()
    }

    const BASE_FLAGS: [&str; 10] = [
        "--node",
        "1",
        "--data",
        "d",
        "--listen",
        "127.0.0.1:7701",
        "--peer",
        "127.0.0.1:7801",
        "--cluster",
        "1=127.0.0.1:7801,2=127.0.0.1:7802,3=127.0.0.1:7803",
    ];

    #[test]
    fn documented_flags_are_a_valid_configuration() {
        let config = flags(&BASE_FLAGS).resolve().unwrap();
        assert_eq!((config.node, config.listen.as_str(), config.join), (NodeId(1), "127.0.0.1:7701", false));
        assert_eq!(config.cluster.len(), 3);
        assert_eq!(config.cluster[&NodeId(3)], "127.0.0.1:7803");
        assert_eq!((config.max_clock_skew, config.catch_up_rate), (Millis(500), 2000));
    }

    #[test]
    fn flags_win_over_the_file_and_the_file_over_defaults() {
        let file = Settings::from_toml("node = 2\ncatch_up_rate = 10\nmin_free_disk = \"1GiB\"").unwrap();
        let config = flags(&BASE_FLAGS).with_fallback(file).resolve().unwrap();
        assert_eq!((config.node, config.catch_up_rate, config.min_free_disk), (NodeId(1), 10, 1 << 30));
        assert_eq!(config.http_connections, 1024);
    }

    #[test]
    fn a_cluster_is_text_or_a_table_in_the_file() {
        let text = Settings::from_toml("cluster = \"1=a:1,2=b:2\"").unwrap();
        let table = Settings::from_toml("[cluster]\n1 = \"a:1\"\n2 = \"b:2\"").unwrap();
        assert_eq!(text, table);
    }

    #[test]
    fn labels_are_text_or_a_table_in_the_file() {
        let text = Settings::from_toml("labels = \"zone=eu, disk=ssd\"").unwrap();
        let table = Settings::from_toml("[labels]\nzone = \"eu\"\ndisk = \"ssd\"").unwrap();
        assert_eq!(text, table);
        let more = flags(&["--labels", "zone=eu,disk=ssd"]);
        assert_eq!(more, text);
        assert_eq!(more.with_fallback(flags(&BASE_FLAGS)).resolve().unwrap().labels["zone"], "eu");
    }

    #[test]
    fn errors_name_unknown_keys_and_wrong_types() {
        for (text, expected) in [
            ("nod = 1", "unknown field `nod`"),
            ("[serve]\nnode = 1", "unknown field `serve`"),
            ("node = \"one\"", "expected a whole number"),
            ("drain_timeout = \"soon\"", "soon"),
            ("min_free_disk = \"1 elephant\"", "1 elephant"),
            ("[cluster]\none = \"a:1\"", "one"),
            ("labels = \"zone\"", "KEY=VALUE"),
            ("labels = \"zone=eu,zone=us\"", "twice"),
        ] {
            let error = Settings::from_toml(text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn errors_name_the_missing_or_invalid_setting() {
        let base = || flags(&BASE_FLAGS);
        let cases: Vec<(Settings, &str)> = vec![
            (Settings { node: None, ..base() }, "node"),
            (Settings { node: Some(0), ..base() }, "node"),
            (Settings { node: Some(4), ..base() }, "cluster"),
            (Settings { data: None, ..base() }, "data"),
            (Settings { cluster: None, ..base() }, "cluster"),
            (Settings { peer: Some("127.0.0.1:7701".into()), ..base() }, "peer"),
            (Settings { listen: Some("127.0.0.1".into()), ..base() }, "listen"),
            (Settings { advertise_api: Some("http://a:1".into()), ..base() }, "advertise_api"),
            (Settings { election_max: Some(Millis(100)), ..base() }, "election_max"),
            (Settings { heartbeat: Some(Millis(150)), ..base() }, "election_min"),
            (Settings { max_clock_skew: Some(Millis(1001)), ..base() }, "max_clock_skew must be at most 1s"),
            (Settings { catch_up_rate: Some(0), ..base() }, "catch_up_rate"),
            (Settings { block_cache: Some(ByteSize(64)), ..base() }, "block_cache must be at least 1MiB"),
            (Settings { exec_allow: Some(List(vec!["rsync".into()])), ..base() }, "exec_allow"),
            (Settings { exec_allow: Some(List(vec!["/opt/jobs/[a".into()])), ..base() }, "exec_allow"),
            (Settings { exec_concurrency: Some(0), ..base() }, "exec_concurrency"),
            (Settings { exec_max_cpu: Some(0), ..base() }, "exec_max_cpu must be between 1 and 99"),
            (Settings { exec_max_memory: Some(100), ..base() }, "exec_max_memory"),
            (Settings { labels: Some("node=2".parse().unwrap()), ..base() }, "labels"),
            (Settings { labels: Some("=eu".parse().unwrap()), ..base() }, "labels"),
            (Settings { webhook_deny: Some(List(vec!["here".into()])), ..base() }, "webhook_deny"),
            (Settings { webhook_secret: Some("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw".into()), ..base() }, "webhook_secret"),
            (Settings { webhook_secret: Some("whsec_not base64".into()), ..base() }, "webhook_secret"),
            (Settings { webhook_secret: Some("whsec_c2hvcnQ=".into()), ..base() }, "webhook_secret"),
        ];
        for (settings, key) in cases {
            let error = settings.resolve().unwrap_err();
            assert!(error.to_string().starts_with(key), "{error}");
        }
    }

    #[test]
    fn a_webhook_secret_is_checked_and_not_shown() {
        let with = |secret: &str| Settings { webhook_secret: Some(secret.into()), ..flags(&BASE_FLAGS) }.resolve();
        assert!(with("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw").is_ok());
        let error = with("hush").unwrap_err().to_string();
        assert_eq!(error, "webhook_secret cannot sign: a signing secret must start with whsec_");
    }

    #[test]
    fn joining_node_needs_no_cluster_setting() {
        let settings = Settings { join: Some(true), cluster: None, node: Some(9), ..flags(&BASE_FLAGS) };
        assert!(settings.resolve().unwrap().cluster.is_empty());
        assert_eq!(flags(&["--join"]).join, Some(true));
        assert_eq!(flags(&["--join=false"]).join, Some(false));
    }

    #[test]
    fn boolean_flags_take_an_optional_value() {
        let parse = |args: &[&str]| {
            let Settings { join, exec_shell, insecure, node, .. } = flags(args);
            (join, exec_shell, insecure, node)
        };
        let on = (Some(true), Some(true), Some(true), Some(1));
        assert_eq!(parse(&["--join", "--exec-shell", "--insecure", "--node", "1"]), on);
        assert_eq!(parse(&["--join", "true", "--exec-shell", "true", "--insecure=true", "--node=1"]), on);
        let off = (Some(false), Some(false), Some(false), None);
        assert_eq!(parse(&["--join", "false", "--exec-shell=false", "--insecure", "false"]), off);
    }

    #[test]
    fn printed_settings_read_back_without_the_secret() {
        let settings = Settings { webhook_secret: Some("whsec_c2VjcmV0".into()), ..flags(&BASE_FLAGS) };
        let text = settings.clone().with_fallback(Settings::defaults()).to_toml().unwrap();
        assert!(!text.contains("c2VjcmV0"), "{text}");
        let read = Settings { webhook_secret: settings.webhook_secret.clone(), ..Settings::from_toml(&text).unwrap() };
        assert_eq!(read, settings.with_fallback(Settings::defaults()));
    }
}
