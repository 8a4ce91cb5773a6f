//! TCP streams and listeners, with the simulator's network faults.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

#[cfg(madsim)]
use crate::links;
use crate::timeout;

#[cfg(not(madsim))]
mod dns;
mod known_hosts;

pub use known_hosts::KnownHosts;

/// The listen backlog, if the system allows this many. tokio's default is 128, but all workers may connect at once, and
/// a client that finds the backlog full retries only after a second.
#[cfg(not(madsim))]
const BACKLOG: i32 = 4096;

/// A TCP connection with `TCP_NODELAY` that flushes only after a write.
///
/// The simulator's stream sends a message for every flush, even an empty one. Without the `unflushed` flag, two hyper
/// peers would answer each other's flushes forever.
#[derive(Debug)]
pub struct Stream {
    inner: Transport,
    unflushed: bool,
    #[cfg(madsim)]
    link: links::LinkState,
    #[cfg(madsim)]
    in_transit: Option<crate::delay::InTransit>,
}

/// The transport under a [`Stream`].
#[derive(Debug)]
enum Transport {
    Plain(TcpStream),
    #[cfg(not(madsim))]
    Tls(Box<tokio_rustls::TlsStream<TcpStream>>),
}

impl Stream {
    pub fn new(inner: TcpStream) -> io::Result<Self> {
        inner.set_nodelay(true)?;
        #[cfg(madsim)]
        let link = links::LinkState::new(&inner)?;
        Ok(Self {
            #[cfg(madsim)]
            in_transit: crate::delay::InTransit::of(&inner)?,
            inner: Transport::Plain(inner),
            unflushed: false,
            #[cfg(madsim)]
            link,
        })
    }
}

#[cfg(not(madsim))]
impl Stream {
    pub(crate) fn secure(inner: tokio_rustls::TlsStream<TcpStream>) -> Self {
        Self { inner: Transport::Tls(Box::new(inner)), unflushed: false }
    }

    /// Returns the TCP stream, for a TLS handshake. Fails if the stream already uses TLS.
    pub(crate) fn into_plain(self) -> io::Result<TcpStream> {
        match self.inner {
            Transport::Plain(inner) => Ok(inner),
            Transport::Tls(_) => Err(io::Error::other("the stream already uses TLS")),
        }
    }
}

/// Makes the same call on either kind of transport.
macro_rules! on_wire {
    ($wire:expr, $inner:ident => $call:expr) => {
        match $wire {
            Transport::Plain($inner) => $call,
            #[cfg(not(madsim))]
            Transport::Tls($inner) => $call,
        }
    };
}

/// Returns this process's limit on open file descriptors, which includes sockets.
pub fn max_open_files() -> usize {
    #[cfg(madsim)]
    let limit = None;
    #[cfg(not(madsim))]
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.and_then(|limit: u64| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Resolves a `host:port` that a user has named. Only the system's resolver limits how long that takes.
pub async fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(madsim)]
    let lookup = links::lookup(name);
    #[cfg(not(madsim))]
    let lookup = dns::lookup(name, &dns::USER_HOSTS);
    lookup.await
}

/// Resolves a `host:port` of the node's configuration.
async fn resolve_configured(name: &str) -> io::Result<Vec<SocketAddr>> {
    #[cfg(madsim)]
    let lookup = links::lookup(name);
    #[cfg(not(madsim))]
    let lookup = dns::lookup(name, &dns::CONFIGURED_HOSTS);
    lookup.await
}

/// Connects to `host:port`, within `deadline` from when its addresses are known.
pub async fn connect(name: &str, deadline: Duration) -> io::Result<Stream> {
    connect_to(name, &resolve_configured(name).await?, deadline).await
}

async fn connect_to(name: &str, addresses: &[SocketAddr], deadline: Duration) -> io::Result<Stream> {
    let connecting = async {
        // A simulated name has one address.
        #[cfg(madsim)]
        let addresses = addresses[0];
        #[cfg(madsim)]
        {
            links::wait_until_reachable(addresses).await;
            if links::is_closed(Some(addresses)) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
        }
        #[cfg(madsim)]
        return TcpStream::connect(addresses).await;
        #[cfg(not(madsim))]
        connect_to_any(addresses, deadline).await
    };
    match timeout(deadline, connecting).await {
        Some(stream) => Stream::new(stream?),
        None => Err(io::Error::new(io::ErrorKind::TimedOut, format!("cannot connect to {name} within {deadline:?}"))),
    }
}

/// Connects to the first address that accepts. The next one is tried when an attempt has failed or is slow, as in RFC
/// 8305, and early enough for each to be tried within `deadline`.
#[cfg(not(madsim))]
pub async fn connect_to_any(addresses: &[SocketAddr], deadline: Duration) -> io::Result<TcpStream> {
    use futures::StreamExt as _;
    const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
    let Some((last, others)) = addresses.split_last() else { return Err(io::ErrorKind::AddrNotAvailable.into()) };
    let delay = ATTEMPT_DELAY.min(deadline / addresses.len() as u32);
    let mut attempts = futures::stream::FuturesUnordered::new();
    for address in others {
        attempts.push(TcpStream::connect(address));
        if let Some(Some(Ok(stream))) = timeout(delay, attempts.next()).await {
            return Ok(stream);
        }
    }
    attempts.push(TcpStream::connect(last));
    loop {
        match attempts.next().await {
            Some(Err(_)) if !attempts.is_empty() => {}
            result => return result.expect("an attempt is left"),
        }
    }
}

/// A listening socket.
#[derive(Debug)]
pub struct Listener {
    inner: TcpListener,
}

impl Listener {
    pub async fn bind(address: &str) -> io::Result<Self> {
        let inner = TcpListener::bind(address).await?;
        // The socket is already listening: this only raises the backlog.
        #[cfg(not(madsim))]
        rustix::net::listen(&inner, BACKLOG)?;
        Ok(Self { inner })
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        let (stream, peer) = self.inner.accept().await?;
        Ok((Stream::new(stream)?, peer))
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        #[cfg(madsim)]
        self.link.check()?;
        #[cfg(madsim)]
        let before = buf.filled().len();
        #[cfg(madsim)]
        let read = match &mut *self {
            Self { inner: Transport::Plain(inner), in_transit: Some(in_transit), .. } => {
                in_transit.poll_read(inner, cx, buf)
            }
            Self { inner: Transport::Plain(inner), .. } => Pin::new(inner).poll_read(cx, buf),
        };
        #[cfg(not(madsim))]
        let read = on_wire!(&mut self.inner, inner => Pin::new(inner).poll_read(cx, buf));
        #[cfg(madsim)]
        if matches!(read, Poll::Ready(Ok(()))) && buf.filled().len() == before && buf.remaining() > 0 {
            // The peer has closed the connection, but the close must not cross a partition either.
            ready!(self.link.poll_reachable(cx));
        }
        read
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        #[cfg(madsim)]
        self.link.check()?;
        let written = ready!(on_wire!(&mut self.inner, inner => Pin::new(inner).poll_write(cx, buf)))?;
        self.unflushed |= written > 0;
        Poll::Ready(Ok(written))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        #[cfg(madsim)]
        self.link.check()?;
        let written = ready!(on_wire!(&mut self.inner, inner => Pin::new(inner).poll_write_vectored(cx, bufs)))?;
        self.unflushed |= written > 0;
        Poll::Ready(Ok(written))
    }

    /// Lets HTTP/2 send a large frame in one write. Two writes would cost two packets, two TLS records and two wake-ups
    /// of the peer.
    fn is_write_vectored(&self) -> bool {
        on_wire!(&self.inner, inner => inner.is_write_vectored())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.unflushed {
            ready!(on_wire!(&mut self.inner, inner => Pin::new(inner).poll_flush(cx)))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_wire!(&mut self.inner, inner => Pin::new(inner).poll_shutdown(cx))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn vectored_write_sends_all_slices() {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let mut client = connect(&listener.local_addr().unwrap().to_string(), Duration::from_secs(9)).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        assert!(client.is_write_vectored());
        assert_eq!(client.write_vectored(&[IoSlice::new(b"head"), IoSlice::new(b"body")]).await.unwrap(), 8);
        client.flush().await.unwrap();
        let mut read = [0; 8];
        server.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"headbody");
    }

    #[tokio::test]
    async fn backlog_holds_many_pending_connections() {
        let listener = Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut waiting = Vec::new();
        while waiting.len() < 200 {
            // With a full backlog, connecting takes at least a second.
            waiting.push(connect(&address, Duration::from_millis(900)).await.expect("the backlog is not full"));
        }
    }

    #[tokio::test]
    async fn the_next_address_is_tried_while_the_first_is_silent() {
        // A listener whose backlog is full drops further packets.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        rustix::net::listen(&silent, 0).unwrap();
        let _waiting = TcpStream::connect(silent.local_addr().unwrap()).await.unwrap();
        let open = Listener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent.local_addr().unwrap(), open.local_addr().unwrap()];
        let stream = connect_to_any(&addresses, Duration::from_secs(60)).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
    }
}
