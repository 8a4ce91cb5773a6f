//! Validates a resolved configuration: ranges, contradictory settings, and unprotected public ports.

use campanile_model::{LEASE_CLOCK_MARGIN, Level, Millis};
use campanile_server::{Port, Ports, Proxies, Rules};

use super::{ConfigError, ServeConfig, values};

impl ServeConfig {
    /// Checks ranges, and settings that contradict each other.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        ensure(self.node.0 > 0, "node", "must be positive")?;
        let oldest = Level::OLDEST_SERVED;
        let levels = oldest..=Level::NEWEST;
        let supported = format!(
            "must be between {oldest} and {}; this build raises a lower level to {oldest} for good, so stop all nodes \
             and copy their data directories if you may want to go back",
            Level::NEWEST
        );
        ensure(levels.contains(&self.max_level), "max_level", &supported)?;
        let addresses = [
            ("listen", Some(&self.listen)),
            ("peer", Some(&self.peer)),
            ("advertise_api", self.advertise_api.as_ref()),
        ];
        for (key, address) in addresses {
            if let Some(address) = address {
                values::check_address(address).map_err(|why| ConfigError::invalid(key, why))?;
            }
        }
        ensure(self.listen != self.peer || self.listen.ends_with(":0"), "peer", "must not be the same as listen")?;
        ensure(
            self.join || self.cluster.contains_key(&self.node),
            "cluster",
            &format!("does not list node {}; a node that joins later needs --join", self.node),
        )?;
        ensure(self.max_clock_skew.0 > 0, "max_clock_skew", "must be positive")?;
        let too_large = format!(
            "must be at most {LEASE_CLOCK_MARGIN}: with more, workers could lose runs whose leases are still valid"
        );
        ensure(self.max_clock_skew <= LEASE_CLOCK_MARGIN, "max_clock_skew", &too_large)?;
        ensure(self.catch_up_rate > 0, "catch_up_rate", "must be positive")?;
        ensure(self.http_connections > 0, "http_connections", "must be positive")?;
        ensure(self.http_connections_per_host > 0, "http_connections_per_host", "must be positive")?;
        ensure(self.exec_concurrency > 0, "exec_concurrency", "must be positive")?;
        for (key, percent) in [("exec_max_cpu", self.exec_max_cpu), ("exec_max_memory", self.exec_max_memory)] {
            ensure(percent.is_none_or(|percent| (1..100).contains(&percent)), key, "must be between 1 and 99")?;
        }
        let is_absolute = |pattern: &String| pattern.starts_with('/') && !pattern.split('/').any(|part| part == "..");
        ensure(self.exec_allow.iter().all(is_absolute), "exec_allow", "must be absolute paths, such as /opt/jobs/*")?;
        for pattern in &self.exec_allow {
            Rules::check_pattern(pattern)
                .map_err(|why| ConfigError::invalid("exec_allow", format!("cannot be used: {why}")))?;
        }
        campanile_server::check_node_labels(&self.labels)
            .map_err(|rejection| ConfigError::invalid("labels", format!("cannot be used: {}", rejection.message)))?;
        if let Some(secret) = &self.webhook_secret {
            campanile_server::check_webhook_secret(secret)
                .map_err(|why| ConfigError::invalid("webhook_secret", format!("cannot sign: {why}")))?;
        }
        if let Some(Err(why)) = self.webhook_proxy.as_deref().map(Proxies::all) {
            return Err(ConfigError::invalid("webhook_proxy", format!("cannot be used: {why}")));
        }
        ensure(self.audit_retention >= Millis::from_hours(1), "audit_retention", "must be at least 1h")?;
        let has_auth = self.keys.tokens.is_some();
        let needs_tokens = "needs --tokens, because authentication is off without it";
        ensure(has_auth || self.keys.issuers.is_none(), "issuers", needs_tokens)?;
        ensure(has_auth || self.keys.tls.as_ref().is_none_or(|tls| tls.ca.is_none()), "client_ca", needs_tokens)?;
        ensure(self.snapshot_log_bytes >= 1 << 20, "snapshot_log_bytes", "must be at least 1MiB")?;
        ensure(self.snapshot_interval >= Millis::from_secs(1), "snapshot_interval", "must be at least 1s")?;
        ensure(self.heartbeat >= Millis(10), "heartbeat", "must be at least 10ms")?;
        let two_heartbeats = Millis(self.heartbeat.0.saturating_mul(2));
        ensure(self.election_min >= two_heartbeats, "election_min", "must be at least two heartbeats")?;
        ensure(self.election_max > self.election_min, "election_max", "must be greater than election_min")
    }

    /// Fails if other machines can reach a port that lacks authentication or TLS.
    pub(super) fn check_exposure(&self) -> Result<(), ConfigError> {
        let ports = Ports {
            api: Some(&self.listen),
            has_tokens: self.keys.tokens.is_some(),
            has_tls: self.keys.tls.is_some(),
            peer: &self.peer,
            peers_have_tls: self.keys.peer_tls.is_some(),
        };
        ports.check().map_err(|exposed| {
            let (key, flags) = match exposed.port {
                Port::Api => ("listen", "--tokens, --tls-cert and --tls-key"),
                Port::Peer => ("peer", "--peer-cert, --peer-key and --peer-ca"),
            };
            let or_insecure = "`campanile init` creates these files. Use --insecure to run without them";
            ConfigError::invalid(key, format!("{exposed}: give {flags}; {or_insecure}"))
        })
    }
}

fn ensure(holds: bool, key: &'static str, why: &str) -> Result<(), ConfigError> {
    if holds { Ok(()) } else { Err(ConfigError::invalid(key, why)) }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use crate::config::Settings;

    #[test]
    fn public_address_needs_security_or_insecure_flag() {
        let text =
            "node = 1\ndata = \"d\"\nlisten = \"127.0.0.1:7701\"\npeer = \"127.0.0.1:7801\"\ncluster = \"1=a:1\"";
        let base = || Settings::from_toml(text).unwrap();
        let path = |name: &str| Some(PathBuf::from(name));
        let tls = |settings| Settings { tls_cert: path("c"), tls_key: path("k"), ..settings };
        let open = || Settings { listen: Some("0.0.0.0:7701".into()), ..base() };
        let error = open().resolve().unwrap_err().to_string();
        assert!(error.starts_with("listen 0.0.0.0:7701") && error.contains("--insecure"), "{error}");
        assert!(tls(open()).resolve().is_err());
        assert!(Settings { tokens: path("t"), ..open() }.resolve().is_err());
        assert!(tls(Settings { tokens: path("t"), ..open() }).resolve().is_ok());
        assert!(Settings { insecure: Some(true), ..open() }.resolve().is_ok());
        for loopback in ["localhost:1", "[::1]:1", "127.0.0.9:1"] {
            assert!(Settings { listen: Some(loopback.into()), ..base() }.resolve().is_ok(), "{loopback}");
        }
        let peer = Settings { peer: Some("node-1:7801".into()), ..base() };
        assert!(peer.clone().resolve().unwrap_err().to_string().starts_with("peer node-1:7801"));
        let half = Settings { peer_cert: path("c"), peer_key: path("k"), ..peer.clone() };
        assert!(half.resolve().unwrap_err().to_string().starts_with("peer_ca is not set"));
        let whole = Settings { peer_cert: path("c"), peer_key: path("k"), peer_ca: path("a"), ..peer };
        assert!(whole.resolve().is_ok());
    }

    #[test]
    fn issuers_and_client_ca_need_tokens() {
        let text = "node = 1\ndata = \"d\"\ncluster = \"1=a:1\"\ntls_cert = \"c\"\ntls_key = \"k\"";
        for key in ["issuers", "client_ca"] {
            let with = |more: &str| Settings::from_toml(&format!("{text}\n{key} = \"f\"\n{more}")).unwrap().resolve();
            assert!(with("").unwrap_err().to_string().starts_with(key), "{key}");
            assert!(with("tokens = \"t\"").is_ok(), "{key}");
        }
    }
}
