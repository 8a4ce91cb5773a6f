//! Carries requests over sockets, or to a node in this process. The connector, stream and executor that hyper needs are
//! implemented here, because those of hyper-util do not run in the simulator.
//!
//! This module must never interpret a request or retry it.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::uri::Scheme;
use http::{Request, Response, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Body;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{Builder, Client, Error};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tower::ServiceExt;
use tower::util::BoxCloneSyncService;

use crate::options::Options;
use crate::proxy::{Proxy, TUNNEL_TIMEOUT};
use crate::resolver::Resolver;
use crate::tls::{Socket, Tls};

type BoxError = Box<dyn std::error::Error + Send + Sync>;
type ResponseBody = UnsyncBoxBody<Bytes, io::Error>;

/// Delivers a request and returns its response.
#[derive(Debug)]
pub(crate) enum Transport {
    Sockets(Box<Client<Connector, Full<Bytes>>>),
    InProcess(BoxCloneSyncService<Request<Full<Bytes>>, Response<ResponseBody>, Infallible>),
}

impl Transport {
    /// Creates a pooled HTTP/1.1 client. It closes idle connections before a node would (30 s), because a request sent
    /// on a connection that the node has just closed has an unknown outcome.
    ///
    /// Fails if the option `ca` contains no certificate.
    pub fn sockets(options: &Options, connections_per_endpoint: usize) -> crate::error::Result<Self> {
        const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
        let connector = Connector {
            connect_timeout: options.connect_timeout,
            tls: Tls::new(options.ca.as_deref(), options.ca_file.clone())?,
            resolver: Resolver::default(),
            proxy: options.proxy.clone(),
        };
        let client = Builder::new(Spawn)
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(connections_per_endpoint)
            .build(connector);
        Ok(Self::Sockets(Box::new(client)))
    }

    /// Creates a transport that calls a service in this process.
    pub fn in_process<S, B>(service: S) -> Self
    where
        S: tower::Service<Request<Full<Bytes>>, Response = Response<B>, Error = Infallible>,
        S: Clone + Send + Sync + 'static,
        S::Future: Send + 'static,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        Self::InProcess(BoxCloneSyncService::new(service.map_response(boxed)))
    }

    pub async fn request(&self, request: Request<Full<Bytes>>) -> Result<Response<ResponseBody>, Error> {
        match self {
            Self::Sockets(client) => client.request(request).await.map(boxed),
            Self::InProcess(service) => match service.clone().oneshot(request).await {
                Ok(response) => Ok(response),
                Err(never) => match never {},
            },
        }
    }
}

fn boxed<B>(response: Response<B>) -> Response<ResponseBody>
where
    B: Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    response.map(|body| body.map_err(io::Error::other).boxed_unsync())
}

/// Runs hyper's connection tasks.
#[derive(Clone, Copy, Debug)]
struct Spawn;

impl<F> hyper::rt::Executor<F> for Spawn
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    fn execute(&self, future: F) {
        tokio::spawn(future);
    }
}

/// Opens connections, each within the connect timeout from when its address is known.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    connect_timeout: Duration,
    tls: Tls,
    resolver: Resolver,
    proxy: Option<Proxy>,
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { connect_timeout, tls, resolver, proxy } = self.clone();
        Box::pin(async move {
            let authority = uri.authority().ok_or_else(|| io::Error::other("the endpoint has no host"))?;
            // An IPv6 host keeps its brackets, which the resolver expects in `host:port`.
            let is_secure = uri.scheme() == Some(&Scheme::HTTPS);
            let port = authority.port_u16().unwrap_or(if is_secure { 443 } else { 80 });
            let node = format!("{}:{port}", authority.host());
            let first_hop = proxy.as_ref().map_or(&node, |proxy| &proxy.address).clone();
            let addresses = resolver.resolve(first_hop).await?;
            let tunnel = proxy.as_ref().filter(|_| is_secure);
            let limit = if tunnel.is_some() { connect_timeout.saturating_add(TUNNEL_TIMEOUT) } else { connect_timeout };
            let connecting = async {
                #[cfg(madsim)]
                let mut socket = tokio::net::TcpStream::connect(&addresses[..]).await?;
                #[cfg(not(madsim))]
                let mut socket = campanile_seam::connect_to_any(&addresses, connect_timeout).await?;
                // Disable Nagle's algorithm, which would delay small requests.
                socket.set_nodelay(true)?;
                if let Some(proxy) = tunnel {
                    proxy.tunnel(&mut socket, &node).await?;
                }
                if is_secure { tls.connect(authority.host(), socket).await } else { Ok(Socket::Plain(socket)) }
            };
            let connected = tokio::time::timeout(limit, connecting).await;
            let socket = connected
                .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the connection attempt timed out"))??;
            Ok(TokioIo::new(Stream { socket, unflushed: false, is_proxied: proxy.is_some() && !is_secure }))
        })
    }
}

/// Evaluates the same expression for either kind of socket.
macro_rules! on_socket {
    ($from:expr, $socket:ident => $call:expr) => {
        match $from {
            Socket::Plain($socket) => $call,
            #[cfg(not(madsim))]
            Socket::Secure($socket) => $call,
        }
    };
}

/// A socket that forwards a flush only after a write, because the simulator sends a message for every flush.
pub(crate) struct Stream {
    socket: Socket,
    unflushed: bool,
    /// Whether a proxy reads the requests, which then need their whole URLs.
    is_proxied: bool,
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxied)
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        on_socket!(&mut self.socket, socket => Pin::new(socket).poll_read(cx, buf))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.unflushed = true;
        on_socket!(&mut self.socket, socket => Pin::new(socket).poll_write(cx, buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.unflushed = true;
        on_socket!(&mut self.socket, socket => Pin::new(socket).poll_write_vectored(cx, bufs))
    }

    fn is_write_vectored(&self) -> bool {
        on_socket!(&self.socket, socket => socket.is_write_vectored())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.unflushed {
            return Poll::Ready(Ok(()));
        }
        let flushed = on_socket!(&mut self.socket, socket => Pin::new(socket).poll_flush(cx));
        if flushed.is_ready() {
            self.unflushed = false;
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_socket!(&mut self.socket, socket => Pin::new(socket).poll_shutdown(cx))
    }
}
