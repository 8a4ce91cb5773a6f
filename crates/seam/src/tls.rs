//! TLS: a node's certificate and the CAs that it trusts. The files can be reloaded at run time, without affecting open
//! connections.
//!
//! The simulated build checks certificates but does not encrypt.

use std::path::PathBuf;

use campanile_model::Timestamp;

/// The PEM files of a TLS endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate, followed by its intermediates.
    pub cert: PathBuf,
    pub key: PathBuf,
    /// The CAs that are trusted for the other side. The file may hold several during a rotation.
    pub ca: Option<PathBuf>,
    /// Whether the other side must present a certificate, as peers do. If false, a client may still present one that
    /// `ca` trusts.
    pub are_mutual: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{path}: {why}", path = path.display())]
    File { path: PathBuf, why: String },
    #[error("the certificate in {path} cannot be used: {why}", path = path.display())]
    Unusable { path: PathBuf, why: String },
}

/// Returns the name that a node's peer certificate must have.
pub fn node_name(node: u64) -> String {
    format!("node-{node}.campanile")
}

/// The validity of a certificate chain, which ends when any of its certificates expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    pub expires_at: Timestamp,
    /// When a certificate of the chain enters the last fifth of its life, or its last 30 days if that is later.
    pub renew_at: Timestamp,
}

/// Removes byte order marks from PEM text. Concatenated files may each contain one.
pub fn without_boms(pem: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").into_bytes()
}

#[cfg(not(madsim))]
mod diagnostics;

#[cfg(not(madsim))]
pub use diagnostics::{server_verifier, unwrap_explanation};

#[cfg(madsim)]
pub use simulated::{Identity, PeerCertificate, Tls};
#[cfg(not(madsim))]
pub use with_rustls::{PeerCertificate, Tls, names_host};

/// Returns the cryptography of every TLS connection.
#[cfg(not(madsim))]
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but the alternative needs a long C build")]
pub fn crypto_provider() -> std::sync::Arc<tokio_rustls::rustls::crypto::CryptoProvider> {
    tokio_rustls::rustls::crypto::ring::default_provider().into()
}

#[cfg(madsim)]
mod simulated {
    use std::io;
    use std::sync::{Arc, PoisonError, RwLock};

    use campanile_model::Timestamp;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use crate::Stream;

    /// A simulated certificate and trust list. Nothing is encrypted and nothing can be forged: only the admission logic
    /// is tested.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct Identity {
        pub name: String,
        /// The CA that issued the certificate.
        pub issuer: String,
        /// The CAs that are trusted for the other side.
        pub trusted_cas: Vec<String>,
    }

    /// A simulated TLS endpoint. Clones share their state.
    #[derive(Clone, Debug)]
    pub struct Tls(Arc<RwLock<Identity>>);

    impl Tls {
        pub fn new(identity: Identity) -> Self {
            Self(Arc::new(RwLock::new(identity)))
        }

        pub fn replace(&self, identity: Identity) {
            *self.0.write().unwrap_or_else(PoisonError::into_inner) = identity;
        }

        fn identity(&self) -> Identity {
            self.0.read().unwrap_or_else(PoisonError::into_inner).clone()
        }

        /// Returns the name on the peer's certificate, if its issuer is trusted.
        fn check(&self, name: String, issuer: String) -> io::Result<String> {
            let is_trusted = self.identity().trusted_cas.contains(&issuer);
            if is_trusted {
                Ok(name)
            } else {
                Err(untrusted(format!("the peer's certificate for {name} has the untrusted issuer {issuer}")))
            }
        }

        pub async fn accept(&self, mut stream: Stream) -> io::Result<(Stream, PeerCertificate)> {
            let name = self.check(read_string(&mut stream).await?, read_string(&mut stream).await?)?;
            self.send_certificate(&mut stream).await?;
            Ok((stream, PeerCertificate(Some(name))))
        }

        pub async fn connect(&self, name: &str, mut stream: Stream) -> io::Result<Stream> {
            self.send_certificate(&mut stream).await?;
            let peer_name = self.check(read_string(&mut stream).await?, read_string(&mut stream).await?)?;
            if peer_name == name { Ok(stream) } else { Err(untrusted(format!("its certificate is for {peer_name}"))) }
        }

        /// Same as [`Self::connect`]: the simulated server checks first, and sends nothing to a client that it rejects.
        pub async fn connect_and_listen(&self, name: &str, stream: Stream) -> io::Result<Stream> {
            self.connect(name, stream).await
        }

        async fn send_certificate(&self, stream: &mut Stream) -> io::Result<()> {
            let Identity { name, issuer, .. } = self.identity();
            let mut text = Vec::new();
            for part in [name, issuer] {
                text.push(part.len() as u8);
                text.extend_from_slice(part.as_bytes());
            }
            stream.write_all(&text).await?;
            stream.flush().await
        }

        pub fn validity(&self) -> Option<super::Validity> {
            None
        }

        pub fn set_node(&self, _: u64) {}
    }

    fn untrusted(why: String) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, why)
    }

    async fn read_string(stream: &mut Stream) -> io::Result<String> {
        let length = stream.read_u8().await?;
        let mut text = vec![0; length.into()];
        stream.read_exact(&mut text).await?;
        String::from_utf8(text).map_err(io::Error::other)
    }

    /// The name on the peer's certificate, if one was required.
    #[derive(Clone, Debug, Default)]
    pub struct PeerCertificate(Option<String>);

    impl PeerCertificate {
        pub fn is_valid_for(&self, name: &str) -> bool {
            self.0.as_ref().is_none_or(|peer_name| peer_name == name)
        }

        pub fn has_name(&self, name: &str) -> bool {
            self.0.is_some() && self.is_valid_for(name)
        }

        /// Returns the name on the certificate.
        pub fn names(&self) -> String {
            self.0.clone().unwrap_or_default()
        }

        pub fn expires_at(&self) -> Option<Timestamp> {
            None
        }
    }
}

#[cfg(not(madsim))]
mod with_rustls {
    use std::io;
    use std::net::IpAddr;
    use std::path::Path;
    use std::sync::{Arc, OnceLock, PoisonError, RwLock};

    use campanile_model::{Millis, Timestamp};
    use tokio::io::AsyncBufReadExt;
    use tokio::net::TcpStream;
    use tokio_rustls::rustls::client::danger::ServerCertVerifier;
    use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
    use tokio_rustls::rustls::pki_types::pem::PemObject;
    use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
    use tokio_rustls::rustls::server::danger::ClientCertVerifier;
    use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
    use tokio_rustls::rustls::version::TLS13;
    use tokio_rustls::rustls::{ALL_VERSIONS, ClientConfig, Error, RootCertStore, ServerConfig};
    use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream, client};
    use x509_cert::Certificate;
    use x509_cert::der::Decode;
    use x509_cert::ext::pkix::SubjectAltName;
    use x509_cert::ext::pkix::name::GeneralName;

    use super::diagnostics::{ExplainingVerifier, PEER_CA, describe, to_timestamp, unwrap_explanation};
    use super::{TlsError, TlsFiles, Validity, node_name, without_boms};
    use crate::Stream;

    /// A TLS endpoint: a server, and with mutual TLS also a client. Clones share their state.
    #[derive(Clone)]
    pub struct Tls(Arc<Inner>);

    struct Inner {
        files: TlsFiles,
        current: RwLock<Current>,
        /// The name that peers expect in the certificate.
        name: OnceLock<String>,
    }

    struct Current {
        /// The contents of the certificate file, the key file and the CA file (if any), in that order.
        pems: Vec<Vec<u8>>,
        server: Arc<ServerConfig>,
        /// Only set for mutual TLS.
        mutual: Option<Mutual>,
    }

    struct Mutual {
        client: Arc<ClientConfig>,
        chain: Vec<CertificateDer<'static>>,
        of_servers: Arc<dyn ServerCertVerifier>,
        of_clients: Arc<dyn ClientCertVerifier>,
    }

    impl std::fmt::Debug for Tls {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.debug_tuple("Tls").field(&self.0.files).finish()
        }
    }

    impl Tls {
        pub fn load(files: TlsFiles) -> Result<Self, TlsError> {
            let current = RwLock::new(Current::load(&files, read_files(&files)?)?);
            Ok(Self(Arc::new(Inner { files, current, name: OnceLock::new() })))
        }

        #[doc(hidden)]
        pub fn cert_path(&self) -> &std::path::Path {
            &self.0.files.cert
        }

        /// Says which node presents the certificate. From now on, a reload keeps a certificate that a peer would accept
        /// rather than load one that it would reject.
        pub fn set_node(&self, node: u64) {
            let name = self.0.name.get_or_init(|| node_name(node));
            if let Err(why) = self.0.current.read().unwrap_or_else(PoisonError::into_inner).check_as_peer(name) {
                tracing::warn!(file = %self.0.files.cert.display(), "{why}");
            }
        }

        /// Reloads the files, and returns whether they changed. On an error the old configuration stays in use.
        pub fn reload(&self) -> Result<bool, TlsError> {
            let pems = read_files(&self.0.files)?;
            if self.0.current.read().unwrap_or_else(PoisonError::into_inner).pems == pems {
                return Ok(false);
            }
            let loaded = Current::load(&self.0.files, pems)?;
            let mut current = self.0.current.write().unwrap_or_else(PoisonError::into_inner);
            // If the old files fail too, they have expired, or the peers trust other CAs than this node does.
            if let Some(name) = self.0.name.get()
                && let Err(why) = loaded.check_as_peer(name)
                && current.check_as_peer(name).is_ok()
            {
                let has_new_certificate = loaded.pems[0] != current.pems[0];
                return Err(match self.0.files.ca.clone() {
                    Some(path) if !has_new_certificate => {
                        TlsError::File { path, why: format!("it does not fit this node's certificate: {why}") }
                    }
                    _ => TlsError::Unusable { path: self.0.files.cert.clone(), why },
                });
            }
            *current = loaded;
            Ok(true)
        }

        /// Returns the validity of the certificate, its intermediates and the CA that issued them.
        pub fn validity(&self) -> Option<Validity> {
            let current = self.0.current.read().unwrap_or_else(PoisonError::into_inner);
            let parse = |pem: &Vec<u8>| -> Vec<Certificate> {
                CertificateDer::pem_slice_iter(pem).filter_map(|der| Certificate::from_der(&der.ok()?).ok()).collect()
            };
            let chain = parse(&current.pems[0]);
            let issuer = chain.last()?.tbs_certificate().issuer();
            // During a CA rotation the file has two CAs with the same name.
            let authorities = current.pems.get(2).map(parse).unwrap_or_default();
            let authority =
                authorities.iter().filter(|ca| ca.tbs_certificate().subject() == issuer).max_by_key(|ca| not_after(ca));
            let all = || chain.iter().chain(authority);
            Some(Validity { expires_at: all().map(not_after).min()?, renew_at: all().map(renew_at).min()? })
        }

        fn own_certificate(&self) -> Option<Certificate> {
            let current = self.0.current.read().unwrap_or_else(PoisonError::into_inner);
            let der = CertificateDer::pem_slice_iter(&current.pems[0]).next()?.ok()?;
            Certificate::from_der(&der).ok()
        }

        /// Adds this side's certificate to the error when the peer rejects it, because the peer's alert carries no
        /// details.
        fn explain(&self, error: io::Error) -> io::Error {
            let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
            let is_refused = matches!(inner, Some(Error::AlertReceived(_)));
            match self.own_certificate().filter(|_| is_refused) {
                Some(cert) => {
                    let why = format!("{error}: the peer rejected this node, which presented {}", describe(&cert));
                    io::Error::new(error.kind(), why)
                }
                None => unwrap_explanation(error),
            }
        }

        /// Performs the server side of the handshake. Also returns the client's certificate.
        pub async fn accept(&self, stream: Stream) -> io::Result<(Stream, PeerCertificate)> {
            let server = self.0.current.read().unwrap_or_else(PoisonError::into_inner).server.clone();
            let accepted = TlsAcceptor::from(server).accept(stream.into_plain()?).await;
            let stream = accepted.map_err(|error| self.explain(error))?;
            let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
            let certificate =
                PeerCertificate(certificate.map(|cert| Arc::new(ParsedPeer::new(cert.clone().into_owned()))));
            Ok((Stream::secure(TlsStream::Server(stream)), certificate))
        }

        /// Performs the client side of the handshake, with a server whose certificate must be valid for `name`.
        pub async fn connect(&self, name: &str, stream: Stream) -> io::Result<Stream> {
            Ok(Stream::secure(TlsStream::Client(self.handshake(name, stream).await?)))
        }

        /// Like [`Self::connect`], but also waits for the server's first bytes, and leaves them unread. For servers
        /// that send first, as nodes do. In TLS 1.3 a client cannot learn any earlier whether its certificate was
        /// accepted.
        pub async fn connect_and_listen(&self, name: &str, stream: Stream) -> io::Result<Stream> {
            let mut stream = self.handshake(name, stream).await?;
            if stream.fill_buf().await.map_err(|error| self.explain(error))?.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            Ok(Stream::secure(TlsStream::Client(stream)))
        }

        async fn handshake(&self, name: &str, stream: Stream) -> io::Result<client::TlsStream<TcpStream>> {
            let client = {
                let current = self.0.current.read().unwrap_or_else(PoisonError::into_inner);
                current.mutual.as_ref().map(|mutual| mutual.client.clone())
            };
            let client = client.ok_or_else(|| io::Error::other("no CA is configured to verify the peer"))?;
            let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
            let connected = TlsConnector::from(client).connect(name, stream.into_plain()?).await;
            connected.map_err(|error| self.explain(error))
        }
    }

    fn read_files(files: &TlsFiles) -> Result<Vec<Vec<u8>>, TlsError> {
        let read = |path: &Path| {
            std::fs::read(path)
                .map(|pem| without_boms(&pem))
                .map_err(|error| TlsError::File { path: path.to_owned(), why: error.to_string() })
        };
        [Some(&files.cert), Some(&files.key), files.ca.as_ref()].into_iter().flatten().map(|path| read(path)).collect()
    }

    fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let file = |why: String| TlsError::File { path: path.to_owned(), why };
        let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        match found.map_err(|error| file(error.to_string()))? {
            none if none.is_empty() => Err(file("the file contains no certificate".into())),
            found => Ok(found),
        }
    }

    fn roots(path: &Path, authorities: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, TlsError> {
        let mut roots = RootCertStore::empty();
        for root in authorities {
            let added = roots.add(root.clone());
            added.map_err(|error| TlsError::File { path: path.to_owned(), why: error.to_string() })?;
        }
        Ok(Arc::new(roots))
    }

    impl Current {
        fn load(files: &TlsFiles, pems: Vec<Vec<u8>>) -> Result<Self, TlsError> {
            let chain = certificates(&files.cert, &pems[0])?;
            let key = PrivateKeyDer::from_pem_slice(&pems[1])
                .map_err(|error| TlsError::File { path: files.key.clone(), why: error.to_string() })?;
            let unusable =
                |error: &dyn std::fmt::Display| TlsError::Unusable { path: files.cert.clone(), why: error.to_string() };
            let provider = super::crypto_provider();
            let server = ServerConfig::builder_with_provider(provider.clone());
            let authorities = files.ca.as_ref().zip(pems.get(2)).map(|(path, pem)| certificates(path, pem));
            let authorities = authorities.transpose()?.unwrap_or_default();
            let trusted_roots = files.ca.as_ref().map(|path| roots(path, &authorities)).transpose()?;
            let verifier = trusted_roots.clone().map(|roots| {
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
                let verifier = if files.are_mutual { verifier } else { verifier.allow_unauthenticated() };
                verifier.build().map_err(|error| unusable(&error))
            });
            let setting = if files.are_mutual { PEER_CA } else { "--client-ca" };
            let versions: &[_] = if files.are_mutual { &[&TLS13] } else { ALL_VERSIONS };
            let server = server.with_protocol_versions(versions).map_err(|error| unusable(&error))?;
            let of_clients = verifier.transpose()?;
            let of_clients =
                of_clients.map(|verifier| Arc::new(ExplainingVerifier::new(verifier, authorities.clone(), setting)));
            let server = match &of_clients {
                Some(verifier) => server.with_client_cert_verifier(verifier.clone()),
                None => server.with_no_client_auth(),
            };
            let server = server.with_single_cert(chain.clone(), key.clone_key());
            let mut server = server.map_err(|error| unusable(&error))?;
            let (Some(roots), Some(of_clients), true) = (trusted_roots, of_clients, files.are_mutual) else {
                server.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
                return Ok(Self { pems, server: Arc::new(server), mutual: None });
            };
            let verifier = WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build();
            let of_servers =
                Arc::new(ExplainingVerifier::new(verifier.map_err(|error| unusable(&error))?, authorities, setting));
            let client = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
            let client = client.map_err(|error| unusable(&error))?.dangerous();
            let client = client.with_custom_certificate_verifier(of_servers.clone());
            let client = client.with_client_auth_cert(chain.clone(), key).map_err(|error| unusable(&error))?;
            let mutual = Mutual { client: Arc::new(client), chain, of_servers, of_clients };
            Ok(Self { pems, server: Arc::new(server), mutual: Some(mutual) })
        }

        /// Verifies the node's own certificate as a peer with the same CA file would: its chain, its name, and that it
        /// may serve and call.
        fn check_as_peer(&self, name: &str) -> Result<(), String> {
            let Some(Mutual { chain, of_servers, of_clients, .. }) = &self.mutual else { return Ok(()) };
            let name = ServerName::try_from(name).map_err(|error| error.to_string())?;
            let now = UnixTime::now();
            let rejected = |role: &str, error: Error| {
                format!("another node would reject it as a {role}: {}", unwrap_explanation(io::Error::other(error)))
            };
            let own = &chain[0];
            let intermediates = &chain[1..];
            of_servers
                .verify_server_cert(own, intermediates, &name, &[], now)
                .map_err(|error| rejected("server", error))?;
            of_clients.verify_client_cert(own, intermediates, now).map_err(|error| rejected("client", error))?;
            Ok(())
        }
    }

    fn renew_at(cert: &Certificate) -> Timestamp {
        let lifetime = not_after(cert).since(to_timestamp(cert.tbs_certificate().validity().not_before));
        not_after(cert).saturating_sub(Millis(lifetime.0 / 5).min(Millis::from_days(30)))
    }

    fn not_after(cert: &Certificate) -> Timestamp {
        to_timestamp(cert.tbs_certificate().validity().not_after)
    }

    /// Returns the subject alternative names, each with a flag that says whether it is a DNS name.
    pub fn alt_names(cert: &Certificate) -> Vec<(bool, String)> {
        let names = cert.tbs_certificate().get_extension::<SubjectAltName>().ok().flatten();
        let names = names.into_iter().flat_map(|(_, SubjectAltName(names))| names);
        names.filter_map(|name| Some((matches!(name, GeneralName::DnsName(_)), name_to_string(&name)?))).collect()
    }

    /// Returns whether the first certificate of a PEM text is valid for a host name or an address.
    pub fn names_host(pem: &str, host: &str) -> bool {
        let Some(Ok(certificate)) = CertificateDer::pem_slice_iter(pem.as_bytes()).next() else { return false };
        PeerCertificate(Some(Arc::new(ParsedPeer::new(certificate)))).is_valid_for(host)
    }

    /// The peer's certificate, if it presented one.
    #[derive(Clone, Debug, Default)]
    pub struct PeerCertificate(Option<Arc<ParsedPeer>>);

    #[derive(Debug)]
    struct ParsedPeer {
        cert: CertificateDer<'static>,
        /// See [`alt_names`].
        names: Vec<(bool, String)>,
        expires_at: Option<Timestamp>,
    }

    impl ParsedPeer {
        fn new(cert: CertificateDer<'static>) -> Self {
            let parsed = Certificate::from_der(&cert).ok();
            let names = parsed.as_ref().map(alt_names).unwrap_or_default();
            Self { names, expires_at: parsed.as_ref().map(not_after), cert }
        }
    }

    fn name_to_string(name: &GeneralName) -> Option<String> {
        use GeneralName::{DnsName, IpAddress, Rfc822Name, UniformResourceIdentifier};
        match name {
            DnsName(text) | Rfc822Name(text) | UniformResourceIdentifier(text) => Some(text.to_string()),
            IpAddress(bytes) => {
                let ipv4 = <[u8; 4]>::try_from(bytes.as_bytes()).map(IpAddr::from);
                let address = ipv4.or_else(|_| <[u8; 16]>::try_from(bytes.as_bytes()).map(IpAddr::from));
                address.ok().map(|address| address.to_string())
            }
            _ => None,
        }
    }

    impl PeerCertificate {
        /// Returns whether the certificate is valid for this host. True if the peer did not have to present one.
        pub fn is_valid_for(&self, name: &str) -> bool {
            let Some(peer) = &self.0 else { return true };
            let Ok(name) = ServerName::try_from(name) else { return false };
            ParsedCertificate::try_from(&peer.cert).is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
        }

        /// Returns whether the peer presented a certificate with exactly this name. A wildcard does not match, because
        /// it identifies no one caller.
        pub fn has_name(&self, name: &str) -> bool {
            let matches_name =
                |(is_host, text): &(bool, String)| text == name || (*is_host && text.eq_ignore_ascii_case(name));
            self.0.as_ref().is_some_and(|peer| peer.names.iter().any(matches_name))
        }

        /// Returns the subject alternative names, separated by commas.
        pub fn names(&self) -> String {
            let names = self.0.iter().flat_map(|peer| &peer.names).map(|(_, name)| name.as_str());
            names.collect::<Vec<_>>().join(", ")
        }

        /// Returns when the certificate expires. A connection may stay open for longer.
        pub fn expires_at(&self) -> Option<Timestamp> {
            self.0.as_ref()?.expires_at
        }
    }
}
