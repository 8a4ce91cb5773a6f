//! TLS for connections to `https` endpoints. The simulated build has no TLS.

use std::io;
use std::path::PathBuf;
#[cfg(not(madsim))]
use std::sync::{Arc, Mutex, PoisonError};

use tokio::net::TcpStream;
#[cfg(not(madsim))]
use tokio_rustls::rustls::ClientConfig;

use crate::error::Result;

/// A plain or TLS connection to a node.
pub(crate) enum Socket {
    Plain(TcpStream),
    #[cfg(not(madsim))]
    Secure(Box<tokio_rustls::client::TlsStream<TcpStream>>),
}

/// The client's TLS configuration: which certificates it trusts.
#[derive(Clone, Debug)]
pub(crate) struct Tls {
    #[cfg(not(madsim))]
    trusted: Arc<Mutex<Trusted>>,
    #[cfg(not(madsim))]
    file: Option<PathBuf>,
}

#[cfg(not(madsim))]
#[derive(Debug)]
struct Trusted {
    pem: Option<String>,
    config: Arc<ClientConfig>,
}

#[cfg(madsim)]
impl Tls {
    pub fn new(_: Option<&str>, _: Option<PathBuf>) -> Result<Self> {
        Ok(Self {})
    }

    pub async fn connect(&self, host: &str, _: TcpStream) -> io::Result<Socket> {
        Err(io::Error::other(format!("{host}: TLS is not part of the simulated build")))
    }
}

#[cfg(not(madsim))]
impl Trusted {
    /// Trusts the certificates in the PEM text `ca`, or the public web roots if there is none.
    fn new(ca: Option<&str>) -> Result<Self> {
        use campanile_seam::tls::{server_verifier, without_boms};
        use tokio_rustls::rustls::RootCertStore;
        use tokio_rustls::rustls::pki_types::{CertificateDer, pem::PemObject};

        use crate::error::{Error, ErrorKind};
        let invalid =
            |reason: String| Error::new(ErrorKind::InvalidRequest, format!("invalid CA certificates: {reason}"));
        let mut roots = RootCertStore::empty();
        let mut listed = Vec::new();
        match ca {
            None => roots.roots = webpki_roots::TLS_SERVER_ROOTS.to_vec(),
            Some(pem) => {
                for cert in CertificateDer::pem_slice_iter(&without_boms(pem.as_bytes())) {
                    let cert = cert.map_err(|error| invalid(error.to_string()))?;
                    roots.add(cert.clone()).map_err(|error| invalid(error.to_string()))?;
                    listed.push(cert);
                }
            }
        }
        if roots.is_empty() {
            return Err(invalid("the PEM text contains no certificate".into()));
        }
        let verifier = server_verifier(roots, listed, "the client's CA file (--ca)").map_err(invalid)?;
        let config = ClientConfig::builder_with_provider(campanile_seam::tls::crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| invalid(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth();
        Ok(Self { pem: ca.map(str::to_owned), config: Arc::new(config) })
    }
}

#[cfg(not(madsim))]
impl Tls {
    /// `file` is where `ca` came from.
    pub fn new(ca: Option<&str>, file: Option<PathBuf>) -> Result<Self> {
        Ok(Self { trusted: Arc::new(Mutex::new(Trusted::new(ca)?)), file })
    }

    /// Returns the configuration for the file's current content, or the last good one.
    fn config(&self) -> Arc<ClientConfig> {
        let pem = self.file.as_ref().and_then(|file| std::fs::read_to_string(file).ok());
        let mut trusted = self.trusted.lock().unwrap_or_else(PoisonError::into_inner);
        if pem.is_some()
            && pem != trusted.pem
            && let Ok(changed) = Trusted::new(pem.as_deref())
        {
            *trusted = changed;
        }
        trusted.config.clone()
    }

    pub async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<Socket> {
        use tokio_rustls::rustls::pki_types::ServerName;
        use tokio_rustls::rustls::{Error, InvalidMessage};
        // Strip the brackets of an IPv6 address.
        let name = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        let connector = tokio_rustls::TlsConnector::from(self.config());
        let secure = connector.connect(name, socket).await.map_err(|error| {
            match error.get_ref().and_then(|cause| cause.downcast_ref::<Error>()) {
                Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => io::Error::other(
                    "the node does not speak TLS; if it serves plain HTTP, use http:// instead of https://",
                ),
                _ => campanile_seam::tls::unwrap_explanation(error),
            }
        })?;
        Ok(Socket::Secure(Box::new(secure)))
    }
}
