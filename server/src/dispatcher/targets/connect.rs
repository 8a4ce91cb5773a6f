//! Connections to receivers: plain or TLS, straight or through a proxy, and never to where they may not go.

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

use super::egress::{Egress, Proxies, bare, port};
use super::reach::{Reach, read_address};

/// A receiver that does not take the connection for so long is unreachable.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);

/// Opens connections for the pooled client.
#[derive(Clone)]
pub struct Connector {
    /// Where it may go; anywhere, if nothing is said.
    reach: Option<Reach>,
    egress: Egress,
    /// The proxy is one that a namespace has named: it may not go there either where webhooks may not.
    checks_proxy: bool,
    open: Open,
}

/// How many connections are open. Clones count together.
#[derive(Clone, Default)]
struct Open(Arc<AtomicUsize>);

/// One of them, until it is dropped.
struct Counted(Open);

impl Open {
    fn count(&self) -> Counted {
        self.0.fetch_add(1, Ordering::Relaxed);
        Counted(self.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// A byte stream of either kind.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

pub struct Wire {
    io: Box<dyn Io>,
    /// A proxy is at the other end, and wants to be told the whole URL.
    is_proxied: bool,
    /// Bytes that came since the last that were sent.
    answered: usize,
    kept: Kept,
    said: Said,
    _counted: Counted,
}

/// Whether a connection has answered before, and not since it was written to last. If it breaks then, that was no answer: the receiver at
/// the other end had forgotten it.
#[derive(Clone, Default)]
pub struct Kept(Arc<AtomicBool>);

impl Kept {
    pub fn is_silent(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The status that the answer began with, for heads that hyper refuses further down; 0, if it began with none.
#[derive(Clone, Default)]
pub struct Said(Arc<AtomicU16>);

impl Said {
    /// That of an interim answer is not the answer's.
    pub fn status(&self) -> Option<StatusCode> {
        StatusCode::from_u16(self.0.load(Ordering::Relaxed)).ok().filter(|status| !status.is_informational())
    }
}

/// An answer that is longer does not end: interim answers (`103 Early Hints`) may go on for ever, and a client reads them
/// all.
const ANSWER_BYTES: usize = 1 << 20;

impl Wire {
    fn new(io: impl Io + 'static, open: &Open) -> Self {
        let (kept, said) = (Kept::default(), Said::default());
        Self { io: Box::new(io), is_proxied: false, answered: 0, kept, said, _counted: open.count() }
    }
}

impl Connector {
    /// For webhooks: it goes where they may.
    pub fn within(reach: Reach, egress: Egress) -> Self {
        Self { reach: Some(reach), ..Self::anywhere(egress) }
    }

    /// The same through a proxy that a namespace has named.
    pub fn through(self, proxies: Proxies) -> Self {
        Self { egress: self.egress.through(proxies), checks_proxy: true, ..self }
    }

    /// Goes anywhere.
    pub fn anywhere(egress: Egress) -> Self {
        Self { reach: None, egress, checks_proxy: false, open: Open::default() }
    }

    /// The same, whose connections count as those of another.
    pub fn beside(self, other: &Self) -> Self {
        Self { open: other.open.clone(), ..self }
    }

    /// How many connections are open that it, or one beside it, has made.
    pub fn open_connections(&self) -> usize {
        self.open.0.load(Ordering::Relaxed)
    }

    /// What a proxy wants to be told with each request that it sees.
    pub fn authorization(&self, uri: &Uri) -> Option<HeaderValue> {
        let proxy = self.egress.proxy(uri).filter(|_| uri.scheme_str() == Some("http"))?;
        proxy.basic_auth().cloned()
    }

    async fn open(&self, host: &str, address: &str) -> io::Result<seam::Stream> {
        let Some(reach) = &self.reach else { return seam::connect(address, CONNECT_WITHIN).await };
        connect_first(reach, host, seam::resolve(address, CONNECT_WITHIN).await?).await
    }

    async fn open_proxy(&self, proxy: Uri) -> io::Result<seam::Stream> {
        let host = proxy.host().unwrap_or_default();
        let port = port(&proxy).ok_or_else(|| io::Error::other("the proxy's port is none"))?;
        let address = format!("{host}:{port}");
        if self.checks_proxy { self.open(host, &address).await } else { seam::connect(&address, CONNECT_WITHIN).await }
    }

    /// Connects by way of a proxy. It finds the receiver by itself, so that only an address that stands in the URL can be refused
    /// here.
    async fn open_through(&self, proxy: &Intercept, uri: &Uri, (host, port): (&str, u16)) -> io::Result<seam::Stream> {
        if let (Some(reach), Some(address)) = (&self.reach, read_address(bare(host)))
            && let Some(denied) = reach.refuses(SocketAddr::new(address, port)).await
        {
            return Err(io::Error::other(denied));
        }
        if uri.scheme_str() != Some("https") {
            return self.open_proxy(proxy.uri().clone()).await;
        }
        let own = self.clone();
        let connector = tower::service_fn(move |uri| {
            let own = own.clone();
            Box::pin(async move { own.open_proxy(uri).await.map(TokioIo::new) })
        });
        let mut tunnel = Tunnel::new(proxy.uri().clone(), connector);
        if let Some(authorization) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        match seam::timeout(CONNECT_WITHIN, tunnel.call(uri.clone())).await {
            Some(Ok(stream)) => Ok(stream.into_inner()),
            Some(Err(error)) => Err(io::Error::other(error)),
            None => Err(io::Error::new(io::ErrorKind::TimedOut, "the proxy makes no connection in time")),
        }
    }

    async fn connect(self, uri: Uri) -> io::Result<TokioIo<Wire>> {
        let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidInput, format!("{uri}: {why}"));
        let host = uri.host().ok_or_else(|| invalid("has no host"))?;
        let secure = uri.scheme_str() == Some("https");
        let port = port(&uri).ok_or_else(|| invalid("has a port that is none"))?;
        let proxy = self.egress.proxy(&uri);
        let stream = match &proxy {
            Some(proxy) => self.open_through(proxy, &uri, (host, port)).await?,
            None => self.open(host, &format!("{host}:{port}")).await?,
        };
        if !secure {
            return Ok(TokioIo::new(Wire { is_proxied: proxy.is_some(), ..Wire::new(stream, &self.open) }));
        }
        #[cfg(madsim)]
        return Err(invalid("TLS is not part of the simulated build"));
        #[cfg(not(madsim))]
        {
            let name = tokio_rustls::rustls::pki_types::ServerName::try_from(bare(host).to_owned())
                .map_err(|_| invalid("is not a name a certificate can have"))?;
            let connector = tokio_rustls::TlsConnector::from(self.egress.tls(bare(host)));
            match seam::timeout(CONNECT_WITHIN, connector.connect(name, stream)).await {
                Some(stream) => Ok(TokioIo::new(Wire::new(stream.map_err(seam::tls::in_plain_words)?, &self.open))),
                None => Err(io::Error::new(io::ErrorKind::TimedOut, "no TLS handshake in time")),
            }
        }
    }
}

/// Connects to the first of a host's addresses that answers, of those where it may go. That others are denied is only said if there is none
/// of those: one that does not answer now may do it later.
async fn connect_first(reach: &Reach, host: &str, found: Vec<SocketAddr>) -> io::Result<seam::Stream> {
    let (mut denied, mut failed) = (None, None);
    for to in found {
        if let Some(why) = reach.refuses(to).await {
            denied = Some(io::Error::other(why));
            continue;
        }
        match seam::connect(&to.to_string(), CONNECT_WITHIN).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = Some(error),
        }
    }
    let nowhere = || io::Error::new(io::ErrorKind::NotFound, format!("{host} has no address"));
    Err(failed.or(denied).unwrap_or_else(nowhere))
}

/// The innermost reason of a failure: the outer ones only say that something failed.
pub fn innermost(mut error: &dyn std::error::Error) -> String {
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Wire>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

impl Connection for Wire {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxied).extra(self.kept.clone()).extra(self.said.clone())
    }
}

/// An answer of a later HTTP/1 is read as one of 1.1 (RFC 9110, section 2.5): hyper refuses the number.
fn read_as_known(answer: &mut [u8]) {
    if let [b'H', b'T', b'T', b'P', b'/', b'1', b'.', minor @ b'2'..=b'9', ..] = answer {
        *minor = b'1';
    }
}

fn status_of(answer: &[u8]) -> Option<u16> {
    let digits = answer.strip_prefix(b"HTTP/1.").and_then(|answer| answer.get(2..5))?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

impl AsyncRead for Wire {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.io).poll_read(cx, buf);
        let came = buf.filled().len() - before;
        if self.answered == 0 && came > 0 {
            read_as_known(&mut buf.filled_mut()[before..]);
            self.said.0.store(status_of(&buf.filled()[before..]).unwrap_or_default(), Ordering::Relaxed);
        }
        if came > 0 {
            self.kept.0.store(false, Ordering::Relaxed);
        }
        self.answered += came;
        if self.answered > ANSWER_BYTES {
            return Poll::Ready(Err(io::Error::other("the receiver's answer does not end")));
        }
        read
    }
}

impl AsyncWrite for Wire {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if std::mem::take(&mut self.answered) > 0 {
            self.kept.0.store(true, Ordering::Relaxed);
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
    use super::super::reach::Networks;
    use super::*;

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn who_is_down_may_come_back_whatever_else_his_name_stands_for() {
        use super::super::reach::Denied;

        let reach = Reach::alone(Networks::default());
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let down = listener.local_addr().unwrap();
        drop(listener);
        let link: SocketAddr = "169.254.169.254:80".parse().unwrap();
        for (found, is_denied) in [(vec![down, link], false), (vec![link, down], false), (vec![link], true)] {
            let Err(error) = connect_first(&reach, "a.example", found).await else { panic!("somebody answers") };
            assert_eq!(error.get_ref().is_some_and(|within| within.is::<Denied>()), is_denied, "{error}");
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
    async fn a_proxy_is_asked_for_the_receiver() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://user:word@127.0.0.1:{}", listener.local_addr().unwrap().port());
        let mut connector = Connector::anywhere(Egress::default().through(Proxies::all(&proxy).unwrap()));
        // The name stands for no address: only the proxy has to know it.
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
    async fn a_proxy_that_sees_the_requests_is_told_with_each_who_asks() {
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let proxies = Proxies::all(&format!("http://user:word@{address}")).unwrap();
        let mut connector = Connector::anywhere(Egress::default().through(proxies));
        let [http, https] = ["http://receiver.invalid/", "https://receiver.invalid/"].map(Uri::from_static);
        let told = [&http, &https].map(|uri| connector.authorization(uri));
        assert_eq!(told, [Some(HeaderValue::from_static("Basic dXNlcjp3b3Jk")), None]);
        let (wire, accepted) = tokio::join!(connector.call(http), listener.accept());
        assert!(wire.unwrap().inner().is_proxied && accepted.is_ok());
        let straight = Uri::try_from(format!("http://{address}/")).unwrap();
        let (wire, accepted) = tokio::join!(connector.call(straight), listener.accept());
        assert!(!wire.unwrap().inner().is_proxied && accepted.is_ok(), "it is on this machine");
    }

    #[tokio::test]
    async fn who_kept_a_connection_is_silent_until_he_answers_and_no_answer_goes_on_for_ever() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        // Answers come in pieces of 8 bytes.
        let (near, mut far) = tokio::io::duplex(8);
        let (mut wire, mut read) = (Wire::new(near, &Open::default()), [0; 12]);
        for (request, was_kept) in [(b"a", false), (b"b", true)] {
            wire.write_all(request).await.unwrap();
            assert_eq!((far.read_u8().await.unwrap(), wire.kept.is_silent()), (request[0], was_kept));
            // Only where it begins does an answer say which HTTP it is.
            for expected in [b"HTTP/1.1 200", b"HTTP/1.7 200"] {
                let (came, sent) = tokio::join!(wire.read_exact(&mut read), far.write_all(b"HTTP/1.7 200"));
                assert!(came.is_ok() && sent.is_ok() && !wire.kept.is_silent());
                assert_eq!(&read, expected);
            }
        }
        wire.answered = ANSWER_BYTES;
        far.write_all(b"!").await.unwrap();
        assert!(wire.read_u8().await.is_err());
    }

    #[tokio::test]
    async fn what_stands_in_the_url_is_refused_before_a_proxy_sees_it() {
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://127.0.0.1:{}", listener.local_addr().unwrap().port());
        let egress = Egress::default().through(Proxies::all(&proxy).unwrap());
        let mut connector = Connector::within(Reach::alone(Networks::default()), egress);
        assert!(connector.call(Uri::from_static("http://10.0.0.1/")).await.is_ok());
        for link in
            ["http://169.254.169.254/", "http://2852039166/", "https://0xa9fea9fe/", "http://[::ffff:a9fe:a9fe]/"]
        {
            assert!(connector.call(Uri::from_static(link)).await.is_err(), "{link}");
        }
    }

    #[tokio::test]
    async fn a_namespace_reaches_nothing_more_by_its_proxy() {
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://127.0.0.1:{}", listener.local_addr().unwrap().port());
        let denied = vec!["127.0.0.0/8".parse().unwrap()];
        let reach = Reach::alone(Networks { denied, ..Networks::default() });
        let uri = Uri::from_static("http://receiver.invalid/hook");
        let by_nodes = Connector::within(reach.clone(), Egress::default().through(Proxies::all(&proxy).unwrap()));
        assert!(by_nodes.clone().call(uri.clone()).await.is_ok(), "the operator of the nodes knows what he does");
        let own = Connector::within(reach, Egress::default()).through(Proxies::all(&proxy).unwrap());
        for uri in [uri, Uri::from_static("https://receiver.invalid/hook")] {
            assert!(own.clone().call(uri).await.is_err());
        }
    }

    #[cfg(not(madsim))]
    #[tokio::test]
    async fn a_receiver_may_have_a_ca_of_its_own_and_want_to_see_a_certificate() {
        use campanile_seam::tls::{Tls, TlsFiles};
        use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        use super::super::egress::ReceiverTls;

        let directory = tempfile::tempdir().unwrap();
        let mut authority = CertificateParams::new(Vec::new()).unwrap();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority_key = KeyPair::generate().unwrap();
        let ca = authority.self_signed(&authority_key).unwrap().pem();
        let issuer = Issuer::new(authority, authority_key);
        let made = |name: &str| {
            let key = KeyPair::generate().unwrap();
            let cert = CertificateParams::new(vec![name.to_owned()]).unwrap().signed_by(&key, &issuer).unwrap();
            (cert.pem(), key.serialize_pem())
        };
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let (cert, key) = made("localhost");
        let files =
            TlsFiles { cert: file("cert", &cert), key: file("key", &key), ca: Some(file("ca", &ca)), are_mutual: true };
        let (tls, listener) = (Tls::load(files).unwrap(), Arc::new(seam::Listener::bind("127.0.0.1:0").await.unwrap()));
        let address = listener.local_addr().unwrap();
        seam::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                if let Ok((mut stream, shown)) = tls.accept(stream).await {
                    let _ = stream.write_all(if shown.proves("campanile.example") { b"y" } else { b"n" }).await;
                    let _ = stream.flush().await;
                }
            }
        });
        let uri: Uri = format!("https://localhost:{}/", address.port()).parse().unwrap();
        let hears = async |egress: &Egress| {
            let mut wire = Connector::anywhere(egress.clone()).call(uri.clone()).await.ok()?.into_inner();
            wire.read_u8().await.ok()
        };
        let (cert, key) = made("campanile.example");
        let egress = Egress::default();
        assert_eq!(hears(&egress).await, None, "the web does not know it");
        let with = |identity| [("localhost".to_owned(), ReceiverTls { ca: Some(ca.clone().into()), identity })].into();
        assert_eq!(egress.replace(with(None)), Ok(true));
        assert_eq!(hears(&egress).await, None, "it wants to see a certificate");
        assert_eq!(egress.replace(with(Some((cert.into(), key.into())))), Ok(true));
        assert_eq!(hears(&egress).await, Some(b'y'));
    }
}
