//! Settings for outbound connections: proxies, trusted CAs and client certificates.
//!
//! The simulated build has no TLS, so an `https` target fails there with an error that says so.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

use super::network_policy::parse_address;

#[cfg(not(madsim))]
use with_rustls::TlsConfigs;

/// The HTTP proxies for outbound requests, by URL scheme. Clones share them.
#[derive(Clone)]
pub struct Proxies(Arc<Matcher>);

impl Proxies {
    /// Reads the proxies from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY`, in upper or lower case. An
    /// unusable proxy is an error, because webhooks must not bypass it or send its password in the clear.
    pub fn try_from_env() -> Result<Self, String> {
        Self::from_variables(|name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    }

    fn from_variables(get: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let first_set = |names: &[&str]| {
            let spellings = names.iter().flat_map(|name| [(*name).to_owned(), name.to_lowercase()]);
            spellings
                .filter_map(|name| Some((get(&name)?.trim().to_owned(), name)))
                .find(|(value, _)| !value.is_empty())
        };
        let proxy = |variable: &str| {
            let Some((value, name)) = first_set(&[variable, "ALL_PROXY"]) else { return Ok(String::new()) };
            let url = if value.contains("://") { value } else { format!("http://{value}") };
            Self::all(&url).map(|_| url).map_err(|why| format!("{name} cannot be used: {why}"))
        };
        let except = first_set(&["NO_PROXY"]).unwrap_or_default().0;
        let matcher = Matcher::builder().https(proxy("HTTPS_PROXY")?).http(proxy("HTTP_PROXY")?).no(except);
        Ok(Self(Arc::new(matcher.build_strict().map_err(|error| error.to_string())?)))
    }

    /// Uses one proxy for all requests.
    pub fn all(proxy: &str) -> Result<Self, String> {
        let has_host = |uri: &Uri| uri.host().is_some_and(|host| !host.is_empty()) && port(uri).is_some();
        let uri = proxy
            .parse::<Uri>()
            .ok()
            .filter(|uri| uri.scheme_str() == Some("http") && has_host(uri) && uri.path() == "/");
        // Do not repeat the value: it may contain a password.
        uri.ok_or("it is not the URL of an HTTP proxy, such as http://proxy.example:3128; https:// and SOCKS proxies are not supported")?;
        Ok(Self(Arc::new(Matcher::builder().all(proxy.to_owned()).build_strict().map_err(|error| error.to_string())?)))
    }

    /// Returns the URL of the proxy for a request, with its login, for a client other than the node's own.
    #[doc(hidden)]
    pub fn url_for(&self, url: &str) -> Option<String> {
        let proxy = self.for_uri(&url.parse().ok()?)?;
        let login = proxy.basic_auth().and_then(|header| {
            String::from_utf8(STANDARD.decode(header.as_bytes().strip_prefix(b"Basic ")?).ok()?).ok()
        });
        let login = login.map(|login| login + "@").unwrap_or_default();
        Some(format!("http://{login}{}", proxy.uri().authority()?))
    }

    /// Returns the proxy for a request. Requests to loopback addresses bypass it.
    fn for_uri(&self, uri: &Uri) -> Option<Intercept> {
        let host = strip_brackets(uri.host()?);
        let is_loopback = host == "localhost" || parse_address(host).is_some_and(|address| address.is_loopback());
        if is_loopback { None } else { self.0.intercept(uri) }
    }
}

/// Strips the brackets that an IPv6 address has in a URL.
pub(super) fn strip_brackets(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Returns a URL's port, or its scheme's default. `None` if the port is invalid.
pub(super) fn port(uri: &Uri) -> Option<u16> {
    let authority = uri.authority()?.as_str();
    let host = uri.host()?;
    let after = authority.rsplit('@').next()?.strip_prefix(host)?;
    match after.strip_prefix(':') {
        Some(port) => port.parse().ok().filter(|port| *port > 0),
        None => Some(if uri.scheme_str() == Some("https") { 443 } else { 80 }),
    }
}

/// The TLS settings for webhook receivers with a given name, as PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReceiverTls {
    /// CAs to trust in addition to the public ones.
    pub ca: Option<Vec<u8>>,
    /// The client certificate to present, and its key.
    pub identity: Option<(Vec<u8>, Vec<u8>)>,
}

/// The proxy and TLS settings for outbound connections. By default it trusts the public CAs and uses no proxy. Clones
/// share the TLS settings.
#[derive(Clone, Default)]
pub struct Egress {
    proxies: Option<Proxies>,
    #[cfg(not(madsim))]
    tls_configs: TlsConfigs,
}

impl Egress {
    pub fn through(mut self, proxies: Proxies) -> Self {
        self.proxies = Some(proxies);
        self
    }

    pub(super) fn proxy(&self, uri: &Uri) -> Option<Intercept> {
        self.proxies.as_ref()?.for_uri(uri)
    }
}

#[cfg(not(madsim))]
mod with_rustls {
    use std::collections::BTreeMap;
    use std::sync::{Arc, PoisonError, RwLock};

    use campanile_seam::tls::{server_verifier, without_boms};
    use tokio_rustls::rustls::pki_types::pem::PemObject;
    use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use tokio_rustls::rustls::{ClientConfig, RootCertStore};

    use super::{Egress, ReceiverTls};

    /// The settings and the rustls configuration for each receiver name.
    type ConfigsByName = BTreeMap<String, (ReceiverTls, Arc<ClientConfig>)>;

    /// The TLS client configurations.
    #[derive(Clone)]
    pub struct TlsConfigs {
        default: Arc<ClientConfig>,
        /// Overrides for particular receiver names.
        by_name: Arc<RwLock<ConfigsByName>>,
    }

    impl Default for TlsConfigs {
        fn default() -> Self {
            // Without custom certificates, building the configuration cannot fail.
            let default = config(Vec::new(), None).expect("ring supports TLS 1.2 and 1.3");
            Self { default, by_name: Arc::default() }
        }
    }

    fn config(
        authorities: Vec<CertificateDer<'static>>,
        identity: Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>,
    ) -> Result<Arc<ClientConfig>, String> {
        let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
        roots.add_parsable_certificates(authorities.iter().cloned());
        let verifier = server_verifier(roots, authorities, "the `ca` of --webhook-tls")?;
        let config = ClientConfig::builder_with_provider(campanile_seam::tls::crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        Ok(Arc::new(match identity {
            Some((chain, key)) => config.with_client_auth_cert(chain, key).map_err(|error| error.to_string())?,
            None => config.with_no_client_auth(),
        }))
    }

    fn certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
        let found = CertificateDer::pem_slice_iter(&without_boms(pem))
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| error.to_string())?;
        if found.is_empty() { Err("the file contains no certificate".into()) } else { Ok(found) }
    }

    impl Egress {
        /// Replaces the TLS settings per receiver name. A name is a host, or `*.` and a suffix. Returns whether the
        /// settings changed.
        pub fn replace(&self, receivers: BTreeMap<String, ReceiverTls>) -> Result<bool, String> {
            let mut configs = self.tls_configs.by_name.write().unwrap_or_else(PoisonError::into_inner);
            if configs.len() == receivers.len()
                && receivers.iter().all(|(name, new)| configs.get(name).is_some_and(|(old, _)| old == new))
            {
                return Ok(false);
            }
            let read = |(name, receiver): (String, ReceiverTls)| {
                let config = || {
                    let ca = receiver.ca.as_deref().map(certificates).transpose()?.unwrap_or_default();
                    let identity = receiver.identity.as_ref().map(|(chain, key)| {
                        let key =
                            PrivateKeyDer::from_pem_slice(&without_boms(key)).map_err(|error| error.to_string())?;
                        Ok::<_, String>((certificates(chain)?, key))
                    });
                    config(ca, identity.transpose()?)
                };
                let config = config().map_err(|why| format!("invalid TLS settings for {name:?}: {why}"))?;
                Ok::<_, String>((name, (receiver, config)))
            };
            *configs = receivers.into_iter().map(read).collect::<Result<_, _>>()?;
            Ok(true)
        }

        /// Returns the TLS configuration for a host. An exact name wins over a wildcard, and a longer wildcard over a
        /// shorter one.
        pub(crate) fn tls(&self, host: &str) -> Arc<ClientConfig> {
            let configs = self.tls_configs.by_name.read().unwrap_or_else(PoisonError::into_inner);
            let is_match = |name: &str| name.strip_prefix('*').map_or(name == host, |suffix| host.ends_with(suffix));
            let found = configs
                .iter()
                .filter(|(name, _)| is_match(name))
                .max_by_key(|(name, _)| (!name.starts_with('*'), name.len()));
            found.map_or(&self.tls_configs.default, |(_, (_, config))| config).clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_bypasses_the_proxy() {
        let proxies = Proxies::all("http://user:word@proxy.example:3128").unwrap();
        let proxy_for =
            |url: &'static str| proxies.for_uri(&Uri::from_static(url)).map(|proxy| proxy.uri().to_string());
        assert_eq!(proxy_for("https://a.example/hook").as_deref(), Some("http://proxy.example:3128/"));
        assert_eq!(proxies.url_for("http://a.example/hook").as_deref(), Some("http://user:word@proxy.example:3128"));
        for loopback in ["http://localhost:9/", "https://127.0.0.3/", "http://127.1/", "http://[::1]:9/"] {
            assert_eq!(proxy_for(loopback), None, "{loopback}");
        }
        for wrong in ["proxy.example:3128", "socks5://proxy.example", "http://proxy.example:31280000", "http://", ""] {
            assert!(Proxies::all(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn invalid_port_does_not_fall_back_to_the_default() {
        for (url, expected) in [
            ("http://a.example/", Some(80)),
            ("https://user:word@a.example/", Some(443)),
            ("https://[::1]:7701/", Some(7701)),
            ("http://127.0.0.1:179000/", None),
            ("http://127.0.0.1:0/", None),
            ("/path", None),
        ] {
            assert_eq!(port(&Uri::from_static(url)), expected, "{url}");
        }
    }

    #[cfg(not(madsim))]
    #[test]
    fn most_specific_name_selects_the_tls_settings() {
        let egress = Egress::default();
        let with = |names: &[&str]| names.iter().map(|name| ((*name).to_owned(), ReceiverTls::default())).collect();
        assert_eq!(egress.replace(with(&["*.example", "*.b.example", "a.b.example"])), Ok(true));
        assert_eq!(egress.replace(with(&["*.example", "*.b.example", "a.b.example"])), Ok(false));
        let all = ["c.example", "c.b.example", "a.b.example", "example.org"].map(|host| egress.tls(host));
        assert!((1..4).all(|index| (0..index).all(|before| !Arc::ptr_eq(&all[before], &all[index]))));
        assert!(Arc::ptr_eq(&egress.tls("x.c.example"), &all[0]));
        let bad = ReceiverTls { ca: Some(b"nothing".to_vec()), identity: None };
        assert!(egress.replace([("x".to_owned(), bad)].into()).unwrap_err().contains("\"x\""));
        assert!(Arc::ptr_eq(&egress.tls("c.example"), &all[0]), "the previous settings stay in use");
    }
}
