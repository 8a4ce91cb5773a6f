//! A blocking HTTP client.

use std::sync::Arc;
use std::time::Duration;

use ureq::Agent;
use ureq::tls::{PemItem, RootCerts, TlsConfig, parse_pem};

use crate::Result;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a client that follows no redirects, and uses the proxy that the environment names. If `ca_file` is given, it
/// trusts only the certificates there.
pub fn http_agent(timeout: Duration, ca_file: Option<String>) -> Result<Agent> {
    let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
    let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(provider);
    if let Some(file) = ca_file {
        let pem = std::fs::read(&file).map_err(|error| format!("cannot read {file}: {error}"))?;
        let certificate = |item| if let PemItem::Certificate(certificate) = item { Some(certificate) } else { None };
        let certificates: Vec<_> = parse_pem(&pem).flatten().filter_map(certificate).collect();
        if certificates.is_empty() {
            return Err(format!("{file} has no certificate in PEM"));
        }
        tls = tls.root_certs(RootCerts::new_with_certs(&certificates));
    }
    let config = Agent::config_builder().tls_config(tls.build()).http_status_as_error(false).max_redirects(0);
    Ok(config.timeout_connect(Some(CONNECT_TIMEOUT)).timeout_global(Some(timeout)).build().into())
}
