//! Serves the router with a custom accept loop, so that it also runs in the simulator. Connections and response memory
//! are bounded, request heads must arrive in time, and draining lets requests in flight finish.

mod connections;
mod local_router;
mod response_budget;
mod write_timeout;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use campanile_model::limits;
use campanile_seam::tls::{PeerCertificate, Tls};
use campanile_seam::{self as seam};
use http::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tower::ServiceExt;

use super::common::auth_layer::PeerIp;
use crate::drain::Drain;
use crate::telemetry::metrics::Metrics;
use connections::{Activity, Connections, Timeouts};
pub use local_router::LocalRouter;
use response_budget::ResponseBudget;
use write_timeout::WriteTimeout;

/// A connection is aborted if the client reads no part of a response for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// The bytes of a response that may wait in the HTTP/2 send buffer.
const SEND_BUFFER_BYTES: usize = 64 << 10;
/// How long requests in flight may take once the node drains.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for an evicted connection to close before evicting again.
const EVICTION_WAIT: Duration = Duration::from_millis(100);
/// Pause after a failed accept (out of file descriptors, usually).
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves up to `max_connections` at a time until `drain` is signalled. Then waits for them to close, for at most
/// [`DRAIN_TIMEOUT`].
pub async fn serve(
    max_connections: usize,
    listener: seam::Listener,
    tls: Option<Tls>,
    router: Router,
    metrics: Arc<Metrics>,
    drain: Drain,
) {
    let slots = Arc::new(Semaphore::new(max_connections));
    let connections = Connections::default();
    let timeouts = Timeouts { first_request: limits::REQUEST_READ.to_std(), stalled: WRITE_TIMEOUT };
    let endpoint = Endpoint { listener: &listener, tls };
    tokio::select! {
        biased;
        () = connections.enforce_timeouts(&timeouts) => {}
        () = accept(endpoint, router, metrics, drain, &slots, &connections, max_connections) => {}
    }
    // All slots are free once every connection has closed.
    let _ = seam::timeout(DRAIN_TIMEOUT, slots.acquire_many(max_connections as u32)).await;
}

/// Counts a connection in the metrics until dropped. It is a guard because a panicking HTTP/1 handler unwinds the
/// connection's task.
struct ConnectionGauge(Arc<Metrics>);

impl ConnectionGauge {
    fn new(metrics: Arc<Metrics>) -> Self {
        metrics.connections.inc();
        Self(metrics)
    }
}

impl Drop for ConnectionGauge {
    fn drop(&mut self) {
        self.0.connections.dec();
    }
}

struct Endpoint<'a> {
    listener: &'a seam::Listener,
    tls: Option<Tls>,
}

/// Accepts connections until `drain` is signalled.
async fn accept(
    Endpoint { listener, tls }: Endpoint<'_>,
    router: Router,
    metrics: Arc<Metrics>,
    mut drain: Drain,
    slots: &Arc<Semaphore>,
    connections: &Connections,
    max_connections: usize,
) {
    // One address may use three quarters of the slots. Loopback addresses may use all of them.
    let per_address = max_connections.div_ceil(4) * 3;
    let budget = ResponseBudget::new(connections.clone());
    loop {
        let accepted = tokio::select! {
            biased;
            () = drain.requested() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok((stream, from)) => (stream, from.ip()),
            Err(error) => {
                tracing::warn!(%error, "accepting an API connection failed");
                seam::clock::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let slot = tokio::select! {
            biased;
            () = drain.requested() => return,
            slot = acquire_slot(slots, connections) => slot,
        };
        // Register only after getting a slot, or the new connection could be evicted as idle to make room for itself.
        let Some(entry) = connections.admit(from, per_address) else {
            tracing::warn!(%from, limit = per_address, "too many API connections from one address; closing the new one");
            continue;
        };
        let router = router.clone();
        let budget = budget.clone();
        let metrics = metrics.clone();
        let drain = drain.clone();
        let tls = tls.clone();
        seam::spawn(async move {
            let Some((stream, certificate)) = handshake(tls, stream, &entry.activity).await else {
                return drop((slot, entry));
            };
            let gauge = ConnectionGauge::new(metrics);
            serve_connection(stream, from, certificate, router, budget, entry.activity.clone(), drain).await;
            drop((gauge, slot, entry));
        });
    }
}

/// Performs the TLS handshake, if TLS is on. Returns `None` if the handshake fails or times out, or if the connection
/// is evicted first.
async fn handshake(
    tls: Option<Tls>,
    stream: seam::Stream,
    activity: &Activity,
) -> Option<(seam::Stream, PeerCertificate)> {
    let Some(tls) = tls else { return Some((stream, PeerCertificate::default())) };
    let result = tokio::select! {
        biased;
        () = activity.evicted() => return None,
        result = seam::timeout(limits::REQUEST_READ.to_std(), tls.accept(stream)) => result,
    };
    match result {
        Some(Ok(result)) => Some(result),
        Some(Err(error)) => {
            tracing::debug!(%error, "the TLS handshake of an API connection failed");
            None
        }
        None => None,
    }
}

/// Acquires a connection slot, and evicts idle connections until one is free.
async fn acquire_slot(slots: &Arc<Semaphore>, connections: &Connections) -> Option<OwnedSemaphorePermit> {
    loop {
        if slots.available_permits() == 0 {
            connections.evict_idle();
        }
        if let Some(slot) = seam::timeout(EVICTION_WAIT, slots.clone().acquire_owned()).await {
            return slot.ok();
        }
    }
}

/// Serves one connection until it closes or is aborted.
async fn serve_connection(
    stream: seam::Stream,
    from: IpAddr,
    certificate: PeerCertificate,
    router: Router,
    budget: ResponseBudget,
    activity: Arc<Activity>,
    mut drain: Drain,
) {
    let mut builder = auto::Builder::new(seam::Executor);
    let read_timeout = limits::REQUEST_READ.to_std();
    let keep_alive = Duration::from_secs(30);
    // For HTTP/1 this bounds the buffered request head, which no budget counts, although anonymous callers may open
    // many connections. Bodies and responses pass through the same buffer in chunks of that size.
    builder.http1().timer(seam::Timer).header_read_timeout(read_timeout).max_buf_size(limits::HEAD_BYTES);
    // The budget no longer counts data that hyper has buffered, so keep that buffer small.
    builder
        .http2()
        .timer(seam::Timer)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .max_concurrent_streams(256)
        .keep_alive_interval(keep_alive);
    builder.http2().max_header_list_size(limits::HEAD_BYTES as u32);
    let request_activity = activity.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(PeerIp(from));
        request.extensions_mut().insert(certificate.clone());
        let router = router.clone();
        let budget = budget.clone();
        let in_flight = request_activity.begin_request();
        let is_safe = is_read_only(&request);
        async move { router.oneshot(request).await.map(|response| budget.track(response, is_safe, in_flight)) }
    });
    let connection = builder.serve_connection(TokioIo::new(WriteTimeout::new(stream, WRITE_TIMEOUT)), service);
    tokio::pin!(connection);
    let result = tokio::select! {
        biased;
        result = connection.as_mut() => result,
        () = activity.aborted() => {
            tracing::debug!("closing an API connection that sent no request or is not reading its response");
            return;
        }
        () = activity.evicted() => {
            // Still serve a request that arrives at this very moment.
            connection.as_mut().graceful_shutdown();
            seam::timeout(DRAIN_TIMEOUT, connection).await.unwrap_or(Ok(()))
        }
        () = drain.requested() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        // Clients disconnect or send invalid HTTP. Neither is a fault of this node.
        tracing::debug!(%error, "an API connection ended with an error");
    }
}

/// Returns whether a request is read-only, and so safe to repeat. A preview is a `POST`, but writes nothing.
fn is_read_only<B>(request: &Request<B>) -> bool {
    let is_preview = request.method() == http::Method::POST && request.uri().path().ends_with("/preview");
    request.method().is_safe() || is_preview
}

#[cfg(all(test, not(madsim)))]
#[allow(clippy::disallowed_methods, reason = "the test client is not part of the node")]
mod tests {
    use campanile_seam::tls::TlsFiles;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::time::Instant;

    use super::*;
    use crate::drain;

    async fn accept_plain(listener: &seam::Listener) -> (seam::Stream, IpAddr, PeerCertificate) {
        let (stream, from) = listener.accept().await.unwrap();
        (stream, from.ip(), PeerCertificate::default())
    }

    /// Serves one connection with these timeouts.
    async fn serve_with_timeouts(
        stream: (seam::Stream, IpAddr, PeerCertificate),
        router: Router,
        drain: Drain,
        timeouts: Timeouts,
    ) {
        let connections = Connections::default();
        let entry = connections.admit(stream.1, 1).unwrap();
        let budget = ResponseBudget::new(connections.clone());
        tokio::select! {
            () = serve_connection(stream.0, stream.1, stream.2, router, budget, entry.activity.clone(), drain) => {}
            () = connections.enforce_timeouts(&timeouts) => {}
        }
    }

    #[test]
    fn a_preview_is_read_only() {
        let read_only =
            |method: &str, path: &str| is_read_only(&Request::builder().method(method).uri(path).body(()).unwrap());
        assert!(read_only("GET", "/v1/cluster") && read_only("POST", "/v1/namespaces/a/preview"));
        assert!(!read_only("PUT", "/v1/namespaces/preview") && !read_only("POST", "/v1/namespaces/a/tasks"));
    }

    #[tokio::test]
    async fn a_connection_that_makes_no_request_is_closed() {
        // Send nothing, or only the start of the HTTP/2 preface, which leaves the protocol undecided.
        for sent in ["", "PRI * HT"] {
            let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            client.write_all(sent.as_bytes()).await.unwrap();
            let stream = accept_plain(&listener).await;
            let (_drainer, drain) = drain::channel();
            let begun = Instant::now();
            let silent_for = Duration::from_millis(50);
            let serving = serve_with_timeouts(
                stream,
                Router::new(),
                drain,
                Timeouts { first_request: silent_for, stalled: WRITE_TIMEOUT },
            );
            tokio::time::timeout(Duration::from_secs(20), serving).await.expect("the connection is closed");
            assert!(begun.elapsed() >= silent_for);
            assert_eq!(client.read(&mut [0; 1]).await.unwrap(), 0);
        }
    }

    #[tokio::test]
    async fn a_panicking_handler_releases_its_connection() {
        async fn panics() -> http::StatusCode {
            panic!("on purpose")
        }
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let metrics = Arc::new(Metrics::default());
        let (_drainer, drain) = drain::channel();
        let slots = Arc::new(Semaphore::new(1));
        let connections = Connections::default();
        let router = Router::new().fallback(panics);
        let request = async {
            client.write_all(b"GET / HTTP/1.1\r\nhost: here\r\n\r\n").await.unwrap();
            // The connection closes without a response, and then its slot is free.
            assert!(!matches!(client.read(&mut [0; 1]).await, Ok(1)));
            drop(slots.acquire().await.unwrap());
        };
        tokio::select! {
            () = accept(Endpoint { listener: &listener, tls: None }, router, metrics.clone(), drain, &slots, &connections, 1) => {}
            () = request => {}
        }
        assert_eq!(metrics.connections.get(), 0);
    }

    #[tokio::test]
    async fn a_client_with_a_closed_http2_window_times_out() {
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let stream = accept_plain(&listener).await;
        let (_drainer, drain) = drain::channel();
        let router = Router::new().fallback(|| async { vec![0; 1 << 20] });
        let timeouts = Timeouts { first_request: WRITE_TIMEOUT, stalled: Duration::from_millis(100) };
        let serving = tokio::spawn(serve_with_timeouts(stream, router, drain, timeouts));

        let mut builder = hyper::client::conn::http2::Builder::new(seam::Executor);
        builder.initial_stream_window_size(0);
        let (mut sender, driver) = builder.handshake(TokioIo::new(client)).await.unwrap();
        tokio::spawn(driver);
        let request = Request::get("http://here/").body(axum::body::Body::empty()).unwrap();
        let response = sender.send_request(request).await.unwrap();
        assert_eq!(response.status(), http::StatusCode::OK);
        tokio::time::timeout(Duration::from_secs(20), serving).await.expect("the connection is aborted").unwrap();
    }

    #[tokio::test]
    async fn a_connection_can_be_evicted_before_its_tls_handshake() {
        let dir = tempfile::tempdir().unwrap();
        let key = rcgen::KeyPair::generate().unwrap();
        let cert = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap().self_signed(&key).unwrap();
        let [cert, key] = [("cert", cert.pem()), ("key", key.serialize_pem())].map(|(name, text)| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        });
        let tls = Tls::load(TlsFiles { cert, key, ca: None, are_mutual: false }).unwrap();
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let _silent = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, from, _) = accept_plain(&listener).await;
        let connections = Connections::default();
        let entry = connections.admit(from, 1).unwrap();
        connections.evict_idle();
        let result = handshake(Some(tls), stream, &entry.activity);
        let result = tokio::time::timeout(Duration::from_secs(20), result).await.expect("the handshake ends at once");
        assert!(result.is_none());
    }

    #[tokio::test]
    async fn an_idle_connection_is_evicted_for_a_new_one() {
        let slots = Arc::new(Semaphore::new(1));
        let connections = Connections::default();
        let held = slots.clone().try_acquire_owned().unwrap();
        let idle = connections.admit([127, 0, 0, 1].into(), 1).unwrap();
        let eviction = async move {
            idle.activity.evicted().await;
            drop((held, idle));
        };
        let (slot, ()) = tokio::join!(acquire_slot(&slots, &connections), eviction);
        assert!(slot.is_some());
    }
}
