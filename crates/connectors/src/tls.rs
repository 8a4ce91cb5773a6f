//! Builds the TLS settings for the clients that take rustls's own.

use campanile_model::BrokerSpec;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::support::cannot;

fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().map_err(cannot("read a certificate"))
}

pub fn client_config(broker: &BrokerSpec) -> Result<ClientConfig, String> {
    let tls = broker.tls.clone().unwrap_or_default();
    let mut roots = RootCertStore::empty();
    match &tls.ca {
        Some(pem) => certificates(pem)?.into_iter().try_for_each(|ca| roots.add(ca)).map_err(cannot("use tls.ca"))?,
        None => roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned()),
    }
    let builder = ClientConfig::builder_with_provider(campanile_seam::tls::crypto_provider());
    let builder =
        builder.with_safe_default_protocol_versions().map_err(cannot("set up TLS"))?.with_root_certificates(roots);
    let Some((certificate, key)) = tls.certificate.zip(tls.key) else { return Ok(builder.with_no_client_auth()) };
    // The parser's message could quote the key.
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
        .map_err(|_| "the secret of tls.key is not a private key in PEM")?;
    builder.with_client_auth_cert(certificates(&certificate)?, key).map_err(cannot("use tls.certificate"))
}
