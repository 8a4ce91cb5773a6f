//! A blocking HTTP client.

use std::time::Duration;

use campanile_seam::tls::crypto_provider;
use campanile_server::Proxies;
use roxmltree::{Document, Node};
use ureq::Agent;
use ureq::http::StatusCode;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

use crate::Result;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns a client for `url` that follows no redirects, and uses the proxy that the environment names for it. If
/// `ca_file` is given, it trusts only the certificates there. Otherwise it trusts those of the system, or without any the
/// built-in ones.
pub fn http_agent(url: &str, timeout: Duration, ca_file: Option<String>) -> Result<Agent> {
    let proxy = Proxies::try_from_env()?.url_for(url).map(|proxy| ureq::Proxy::new(&proxy));
    let proxy = proxy.transpose().map_err(|error| format!("the proxy cannot be used: {error}"))?;
    let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(crypto_provider());
    if let Some(file) = ca_file {
        let pem = std::fs::read(&file).map_err(|error| format!("cannot read {file}: {error}"))?;
        let certificate = |item| if let PemItem::Certificate(certificate) = item { Some(certificate) } else { None };
        let certificates: Vec<_> = parse_pem(&pem).flatten().filter_map(certificate).collect();
        if certificates.is_empty() {
            return Err(format!("{file} has no certificate in PEM"));
        }
        tls = tls.root_certs(RootCerts::new_with_certs(&certificates));
    } else {
        let system = rustls_native_certs::load_native_certs().certs;
        let certificates: Vec<_> = system.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
        if !certificates.is_empty() {
            tls = tls.root_certs(RootCerts::new_with_certs(&certificates));
        }
    }
    let config = Agent::config_builder().tls_config(tls.build()).http_status_as_error(false).max_redirects(0);
    Ok(config.proxy(proxy).timeout_connect(Some(CONNECT_TIMEOUT)).timeout_global(Some(timeout)).build().into())
}

/// Returns a client for a service of AWS, or one like it.
pub(crate) fn aws_agent(url: &str) -> Result<Agent> {
    http_agent(url, REQUEST_TIMEOUT, variable(&["AWS_CA_BUNDLE"]))
}

/// Returns a client for a service on the same machine or its network link, which no proxy could reach.
pub(crate) fn direct_agent(timeout: Duration) -> Agent {
    let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(crypto_provider()).build();
    let config = Agent::config_builder().tls_config(tls).http_status_as_error(false).max_redirects(0).proxy(None);
    config.timeout_global(Some(timeout)).build().into()
}

/// Returns the first of these environment variables that has a value.
pub(crate) fn variable(names: &[&str]) -> Option<String> {
    names.iter().find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
}

/// Returns the text of the first element with this name in a response of AWS.
pub(crate) fn element(xml: &str, name: &str) -> Option<String> {
    texts(Document::parse(xml.trim_start()).ok()?.root(), name).next().map(|text| text.trim().to_owned())
}

/// Returns the texts of the elements with this name, in any namespace.
pub(crate) fn texts<'a>(root: Node<'a, '_>, name: &str) -> impl Iterator<Item = &'a str> {
    root.descendants().filter(move |node| node.tag_name().name() == name).filter_map(|node| node.text())
}

/// Describes a response of AWS that is an error, with the server's own code and explanation.
pub(crate) fn describe_error(status: StatusCode, body: &str) -> String {
    let code = element(body, "Code").map(|code| format!(" ({code:.64})")).unwrap_or_default();
    let message = element(body, "Message").map(|message| format!(": {message:.400}")).unwrap_or_default();
    format!("the server answered {status}{code}{message}").replace(char::is_control, " ")
}
