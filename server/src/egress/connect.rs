//! Opens connections to webhook receivers: plain or TLS, direct or through a proxy. Never connects to an address that
//! the network policy denies.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use campanile_seam as seam;
use http::{HeaderValue, StatusCode, Uri};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tower::Service;

use super::config::{Egress, Proxies, port, strip_brackets};
use super::network_policy::{NetworkPolicy, parse_address};
use super::unreachable::UnreachableHosts;

/// A receiver that does not accept the connection within this time is unreachable. The lookup of its name has the time of
/// the whole attempt.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Opens connections for the pooled client.
#[derive(Clone)]
pub struct Connector {
    /// The addresses that it may connect to. `None` allows all.
    policy: Option<NetworkPolicy>,
    egress: Egress,
    /// Whether the policy also applies to the proxy's address, as it does for a proxy that a namespace configured.
    checks_proxy: bool,
    open: OpenCount,
    unreachable: UnreachableHosts,
}

/// A count of open connections, shared by its clones.
#[derive(Clone, Default)]
struct OpenCount(Arc<AtomicUsize>);

/// Counts one connection until it is dropped.
struct OpenGuard(OpenCount);

impl OpenCount {
    fn track(&self) -> OpenGuard {
        self.0.fetch_add(1, Ordering::Relaxed);
        OpenGuard(self.clone())
    }
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A plain or TLS byte stream.
pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// A connection to a receiver, which watches the response bytes for what hyper does not report.
pub struct ReceiverStream {
    io: Box<dyn Io>,
    /// Whether the other end is a proxy, which needs absolute URLs in requests.
    is_proxied: bool,
    /// Bytes received since the last write.
    received: usize,
    reuse: ReuseState,
    status: RawStatus,
    _open_guard: OpenGuard,
}

/// Whether a reused connection has received nothing since its last write. If it breaks in that state, the receiver had
/// probably closed it before the request arrived.
#[derive(Clone, Default)]
pub struct ReuseState(Arc<AtomicBool>);

impl ReuseState {
    pub fn is_unanswered(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The status code at the start of the response, or 0 if there was none. Used when hyper rejects the rest of the head.
#[derive(Clone, Default)]
pub struct RawStatus(Arc<AtomicU16>);

impl RawStatus {
    /// Returns the status, unless it is an interim (1xx) one.
    pub fn status(&self) -> Option<StatusCode> {
        StatusCode::from_u16(self.0.load(Ordering::Relaxed)).ok().filter(|status| !status.is_informational())
    }
}

/// A longer response is treated as endless. Interim responses (`103 Early Hints`) can go on forever, and hyper reads
/// them all.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

impl ReceiverStream {
    fn new(io: impl Io + 'static, open: &OpenCount) -> Self {
        let reuse = ReuseState::default();
        let status = RawStatus::default();
        Self { io: Box::new(io), is_proxied: false, received: 0, reuse, status, _open_guard: open.track() }
    }
}

impl Connector {
    /// Returns a connector for webhooks, restricted by `policy`.
    pub fn restricted(policy: NetworkPolicy, egress: Egress) -> Self {
        Self { policy: Some(policy), ..Self::unrestricted(egress) }
    }

    /// Routes connections through a namespace's proxy, to whose address the policy also applies.
    pub fn with_namespace_proxy(self, proxies: Proxies) -> Self {
        Self { egress: self.egress.through(proxies), checks_proxy: true, ..self }
    }

    /// Returns a connector without a network policy.
    pub fn unrestricted(egress: Egress) -> Self {
        Self {
            policy: None,
            egress,
            checks_proxy: false,
            open: OpenCount::default(),
            unreachable: UnreachableHosts::default(),
        }
    }

    /// Shares the count of open connections, and the hosts that cannot be reached, with `other`.
    pub fn sharing_count_with(self, other: &Self) -> Self {
        Self { open: other.open.clone(), unreachable: other.unreachable.clone(), ..self }
    }

    pub fn unreachable_hosts(&self) -> &UnreachableHosts {
        &self.unreachable
    }

    /// Returns the number of open connections, including those of connectors that share the count.
    pub fn open_connections(&self) -> usize {
        self.open.0.load(Ordering::Relaxed)
    }

    /// Returns the `Proxy-Authorization` value for a plain HTTP request that goes through a proxy.
    pub fn proxy_authorization(&self, uri: &Uri) -> Option<HeaderValue> {
        let proxy = self.egress.proxy(uri).filter(|_| uri.scheme_str() == Some("http"))?;
        proxy.basic_auth().cloned()
    }

    pub(super) async fn open(&self, host: &str, address: &str) -> io::Result<seam::Stream> {
        let Some(policy) = &self.policy else { return seam::connect(address, CONNECT_TIMEOUT).await };
        connect_first(policy, host, seam::resolve(address).await?).await
    }

    async fn open_proxy(&self, proxy: Uri) -> io::Result<seam::Stream> {
        let host = proxy.host().unwrap_or_default();
        let port = port(&proxy).ok_or_else(|| io::Error::other("the proxy's port is invalid"))?;
        let address = format!("{host}:{port}");
        if self.checks_proxy { self.open(host, &address).await } else { seam::connect(&address, CONNECT_TIMEOUT).await }
    }

    /// Connects through a proxy. The proxy resolves the receiver's name, so the policy can only reject an IP address
    /// that is written in the URL.
    async fn open_through(&self, proxy: &Intercept, uri: &Uri, host: &str, port: u16) -> io::Result<seam::Stream> {
        if let (Some(policy), Some(address)) = (&self.policy, parse_address(strip_brackets(host)))
            && let Some(denied) = policy.denial(SocketAddr::new(address, port)).await
        {
            return Err(io::Error::other(denied));
        }
        let stream = self.open_proxy(proxy.uri().clone()).await?;
        if uri.scheme_str() != Some("https") {
            return Ok(stream);
        }
        let mut stream = Some(TokioIo::new(stream));
        let connector = tower::service_fn(move |_: Uri| {
            std::future::ready(stream.take().ok_or_else(|| io::Error::other("a tunnel connects only once")))
        });
        let mut tunnel = Tunnel::new(proxy.uri().clone(), connector);
        if let Some(authorization) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        match seam::timeout(CONNECT_TIMEOUT, tunnel.call(uri.clone())).await {
            Some(Ok(stream)) => Ok(stream.into_inner()),
            Some(Err(error)) => Err(io::Error::other(error)),
            None => Err(io::Error::new(io::ErrorKind::TimedOut, "the proxy did not connect in time")),
        }
    }

    async fn connect(&self, uri: &Uri) -> io::Result<TokioIo<ReceiverStream>> {
        let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidInput, format!("{uri}: {why}"));
        let host = uri.host().ok_or_else(|| invalid("has no host"))?;
        let secure = uri.scheme_str() == Some("https");
        let port = port(uri).ok_or_else(|| invalid("has an invalid port"))?;
        let proxy = self.egress.proxy(uri);
        let stream = match &proxy {
            Some(proxy) => self.open_through(proxy, uri, host, port).await?,
            None => self.open(host, &format!("{host}:{port}")).await?,
        };
        if !secure {
            return Ok(TokioIo::new(ReceiverStream {
                is_proxied: proxy.is_some(),
                ..ReceiverStream::new(stream, &self.open)
            }));
        }
        Ok(TokioIo::new(ReceiverStream::new(self.start_tls(host, stream).await?, &self.open)))
    }

    #[cfg(madsim)]
    pub(super) async fn start_tls(&self, _: &str, _: impl Io + 'static) -> io::Result<Box<dyn Io>> {
        Err(io::Error::new(io::ErrorKind::InvalidInput, "TLS is not part of the simulated build"))
    }

    #[cfg(not(madsim))]
    pub(super) async fn start_tls(&self, host: &str, stream: impl Io + 'static) -> io::Result<Box<dyn Io>> {
        let name =
            tokio_rustls::rustls::pki_types::ServerName::try_from(strip_brackets(host).to_owned()).map_err(|_| {
                io::Error::new(io::ErrorKind::InvalidInput, format!("{host} is not a valid TLS server name"))
            })?;
        let connector = tokio_rustls::TlsConnector::from(self.egress.tls(strip_brackets(host)));
        match seam::timeout(CONNECT_TIMEOUT, connector.connect(name, stream)).await {
            Some(stream) => Ok(Box::new(stream.map_err(seam::tls::unwrap_explanation)?)),
            None => Err(io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out")),
        }
    }
}

/// Connects to the first allowed address of a host that accepts. Reports a denial only if every address is denied,
/// because an allowed address that is down now may work later.
async fn connect_first(policy: &NetworkPolicy, host: &str, addresses: Vec<SocketAddr>) -> io::Result<seam::Stream> {
    let mut denied = None;
    let mut failed = None;
    for to in addresses {
        if let Some(why) = policy.denial(to).await {
            denied = Some(io::Error::other(why));
            continue;
        }
        match seam::connect(&to.to_string(), CONNECT_TIMEOUT).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = Some(error),
        }
    }
    let no_address = || io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address"));
    Err(failed.or(denied).unwrap_or_else(no_address))
}

/// Returns the message of an error's root cause. The outer errors only say that something failed.
pub fn root_cause(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

impl Service<Uri> for Connector {
    type Response = TokioIo<ReceiverStream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let connected = this.connect(&uri).await;
            let host = format!("{}:{}", uri.host().unwrap_or_default(), port(&uri).unwrap_or_default());
            let cause = connected.as_ref().err().map(|error| root_cause(error));
            this.unreachable.record(&host, cause, seam::clock::instant());
            connected
        })
    }
}

impl Connection for ReceiverStream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxied).extra(self.reuse.clone()).extra(self.status.clone())
    }
}

/// Rewrites a higher HTTP/1 minor version to 1.1 (RFC 9110, section 2.5), because hyper rejects it.
fn normalize_version(response: &mut [u8]) {
    if let [b'H', b'T', b'T', b'P', b'/', b'1', b'.', minor @ b'2'..=b'9', ..] = response {
        *minor = b'1';
    }
}

fn status_of(response: &[u8]) -> Option<u16> {
    let digits = response.strip_prefix(b"HTTP/1.").and_then(|response| response.get(2..5))?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

impl AsyncRead for ReceiverStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        let count = buf.filled().len() - before;
        if self.received == 0 && count > 0 {
            normalize_version(&mut buf.filled_mut()[before..]);
            self.status.0.store(status_of(&buf.filled()[before..]).unwrap_or_default(), Ordering::Relaxed);
        }
        if count > 0 {
            self.reuse.0.store(false, Ordering::Relaxed);
        }
        self.received += count;
        if self.received > MAX_RESPONSE_BYTES {
            return Poll::Ready(Err(io::Error::other("the receiver's response is too long")));
        }
        read
    }
}

impl AsyncWrite for ReceiverStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if std::mem::take(&mut self.received) > 0 {
            self.reuse.0.store(true, Ordering::Relaxed);
        }
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::super::network_policy::Networks;
    use super::*;

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn denied_address_does_not_mask_a_retryable_failure() {
        use super::super::network_policy::Denied;

        let networks = Networks { denied: vec!["127.0.0.2/32".parse().unwrap()], ..Networks::default() };
        let policy = NetworkPolicy::standalone(networks);
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let down = listener.local_addr().unwrap();
        drop(listener);
        let denied = SocketAddr::from(([127, 0, 0, 2], down.port()));
        for (addresses, is_denied) in [(vec![down, denied], false), (vec![denied, down], false), (vec![denied], true)] {
            let Err(error) = connect_first(&policy, "a.example", addresses).await else {
                panic!("the connection unexpectedly succeeded")
            };
            assert_eq!(error.get_ref().is_some_and(|inner| inner.is::<Denied>()), is_denied, "{error}");
        }
    }

    #[cfg(not(madsim))]
    async fn read_head(stream: &mut seam::Stream) -> String {
        use tokio::io::AsyncReadExt;

        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        String::from_utf8(head).unwrap()
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn https_is_tunnelled_through_the_proxy() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://user:word@127.0.0.1:{}", listener.local_addr().unwrap().port());
        let mut connector = Connector::unrestricted(Egress::default().through(Proxies::all(&proxy).unwrap()));
        // The name does not resolve: only the proxy needs to know it.
        let https = connector.call(Uri::from_static("https://receiver.invalid/hook"));
        seam::spawn(async move { drop(https.await) });
        let (mut stream, _) = listener.accept().await.unwrap();
        let head = read_head(&mut stream).await;
        assert!(head.starts_with("CONNECT receiver.invalid:443 HTTP/1.1"), "{head}");
        assert!(head.contains("Basic dXNlcjp3b3Jk"), "{head}");
        stream.write_all(b"HTTP/1.1 200 fine\r\n\r\n").await.unwrap();
        stream.flush().await.unwrap();
        assert_eq!(stream.read_u8().await.unwrap(), 0x16, "a TLS handshake begins");
    }

    #[tokio::test]
    async fn plain_http_requests_carry_proxy_authorization() {
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let proxies = Proxies::all(&format!("http://user:word@{address}")).unwrap();
        let mut connector = Connector::unrestricted(Egress::default().through(proxies));
        let [http, https] = ["http://receiver.invalid/", "https://receiver.invalid/"].map(Uri::from_static);
        let headers = [&http, &https].map(|uri| connector.proxy_authorization(uri));
        assert_eq!(headers, [Some(HeaderValue::from_static("Basic dXNlcjp3b3Jk")), None]);
        let (stream, accepted) = tokio::join!(connector.call(http), listener.accept());
        assert!(stream.unwrap().inner().is_proxied && accepted.is_ok());
        let direct = Uri::try_from(format!("http://{address}/")).unwrap();
        let (stream, accepted) = tokio::join!(connector.call(direct), listener.accept());
        assert!(!stream.unwrap().inner().is_proxied && accepted.is_ok(), "loopback bypasses the proxy");
    }

    #[tokio::test]
    async fn stream_tracks_reuse_fixes_the_version_and_caps_responses() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        // Responses arrive in chunks of 8 bytes.
        let (near, mut far) = tokio::io::duplex(8);
        let mut stream = ReceiverStream::new(near, &OpenCount::default());
        let mut read = [0; 12];
        for (request, is_reused) in [(b"a", false), (b"b", true)] {
            stream.write_all(request).await.unwrap();
            assert_eq!((far.read_u8().await.unwrap(), stream.reuse.is_unanswered()), (request[0], is_reused));
            // The version is only rewritten at the start of a response.
            for expected in [b"HTTP/1.1 200", b"HTTP/1.7 200"] {
                let (count, sent) = tokio::join!(stream.read_exact(&mut read), far.write_all(b"HTTP/1.7 200"));
                assert!(count.is_ok() && sent.is_ok() && !stream.reuse.is_unanswered());
                assert_eq!(&read, expected);
            }
        }
        stream.received = MAX_RESPONSE_BYTES;
        far.write_all(b"!").await.unwrap();
        assert!(stream.read_u8().await.is_err());
    }

    #[tokio::test]
    async fn denied_ip_in_the_url_is_rejected_before_the_proxy() {
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://127.0.0.1:{}", listener.local_addr().unwrap().port());
        let egress = Egress::default().through(Proxies::all(&proxy).unwrap());
        let mut connector = Connector::restricted(NetworkPolicy::standalone(Networks::default()), egress);
        assert!(connector.call(Uri::from_static("http://10.0.0.1/")).await.is_ok());
        for link_local in
            ["http://169.254.169.254/", "http://2852039166/", "https://0xa9fea9fe/", "http://[::ffff:a9fe:a9fe]/"]
        {
            assert!(connector.call(Uri::from_static(link_local)).await.is_err(), "{link_local}");
        }
    }

    #[tokio::test]
    async fn namespace_proxy_is_subject_to_the_policy() {
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://127.0.0.1:{}", listener.local_addr().unwrap().port());
        let denied = vec!["127.0.0.0/8".parse().unwrap()];
        let policy = NetworkPolicy::standalone(Networks { denied, ..Networks::default() });
        let uri = Uri::from_static("http://receiver.invalid/hook");
        let via_node_proxy =
            Connector::restricted(policy.clone(), Egress::default().through(Proxies::all(&proxy).unwrap()));
        assert!(via_node_proxy.clone().call(uri.clone()).await.is_ok(), "the operator's proxy is trusted");
        let via_namespace_proxy =
            Connector::restricted(policy, Egress::default()).with_namespace_proxy(Proxies::all(&proxy).unwrap());
        for uri in [uri, Uri::from_static("https://receiver.invalid/hook")] {
            assert!(via_namespace_proxy.clone().call(uri).await.is_err());
        }
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn receiver_may_use_a_private_ca_and_mutual_tls() {
        use campanile_seam::tls::{Tls, TlsFiles};
        use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        use crate::egress::config::ReceiverTls;

        let directory = tempfile::tempdir().unwrap();
        let mut authority = CertificateParams::new(Vec::new()).unwrap();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority_key = KeyPair::generate().unwrap();
        let ca = authority.self_signed(&authority_key).unwrap().pem();
        let issuer = Issuer::new(authority, authority_key);
        let issue = |name: &str| {
            let key = KeyPair::generate().unwrap();
            let cert = CertificateParams::new(vec![name.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
            (cert.pem(), key.serialize_pem())
        };
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let (cert, key) = issue("localhost");
        let files =
            TlsFiles { cert: file("cert", &cert), key: file("key", &key), ca: Some(file("ca", &ca)), are_mutual: true };
        let tls = Tls::load(files).unwrap();
        let listener = Arc::new(seam::Listener::bind("127.0.0.1:0").await.unwrap());
        let address = listener.local_addr().unwrap();
        seam::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                if let Ok((mut stream, peer)) = tls.accept(stream).await {
                    let _ = stream.write_all(if peer.has_name("campanile.example") { b"y" } else { b"n" }).await;
                    let _ = stream.flush().await;
                }
            }
        });
        let uri: Uri = format!("https://localhost:{}/", address.port()).parse().unwrap();
        let first_byte = async |egress: &Egress| {
            let mut stream = Connector::unrestricted(egress.clone()).call(uri.clone()).await.ok()?.into_inner();
            stream.read_u8().await.ok()
        };
        let (cert, key) = issue("campanile.example");
        let egress = Egress::default();
        assert_eq!(first_byte(&egress).await, None, "the public CAs do not trust the receiver");
        let with = |identity| [("localhost".to_owned(), ReceiverTls { ca: Some(ca.clone().into()), identity })].into();
        assert_eq!(egress.replace(with(None)), Ok(true));
        assert_eq!(first_byte(&egress).await, None, "the receiver requires a client certificate");
        assert_eq!(egress.replace(with(Some((cert.into(), key.into())))), Ok(true));
        assert_eq!(first_byte(&egress).await, Some(b'y'));
    }
}
