//! A connection to one peer: opened on demand, and reopened with backoff when it is lost.
//!
//! Errors say whether the call may have reached the peer, because only a call that certainly did not may be resent.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use campanile_model::codec::{self, Versioned};
use campanile_model::{Level, NodeId, Partition};
use http::{Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::sync::{Mutex, Notify, oneshot};

use super::wire::{
    Call, HEADER_AUTH_ENABLED, HEADER_CLUSTER, HEADER_FROM, HEADER_LEVELS, HEADER_PARTITION, HEADER_REPLACED_BY,
    HEADER_TO,
};
use crate::cluster_id::ClusterId;
use crate::identity::Identity;
use crate::latency::Latency;
use crate::metrics::Metrics;
use campanile_seam::{self as seam, clock::instant, tls::node_name};

pub type Body = UnsyncBoxBody<Bytes, io::Error>;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(1000);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The connection is replaced if a call goes unanswered and the peer has not responded on it for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a TLS error is reported. A channel that is in use retries more often than this.
const TLS_ERROR_TTL: Duration = Duration::from_secs(5);
/// HTTP/2 flow control windows: the unread bytes allowed for one call, and for a connection.
pub const STREAM_WINDOW: u32 = 4 << 20;
pub const CONNECTION_WINDOW: u32 = 8 << 20;
pub const MAX_FRAME: u32 = 256 << 10;

#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// The call was never sent.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// The peer refused the call with a reason, and did nothing.
    #[error("refused with {status}: {reason}")]
    Refused { status: u16, reason: String },
    /// The node at the peer's address belongs to this cluster, which was restored from the caller's.
    #[error("cluster {0} has replaced this node's cluster")]
    Replaced(ClusterId),
    /// The call was sent, and its outcome is unknown.
    #[error("call failed after it was sent: {0}")]
    Lost(String),
    #[error("no response within {0:?}")]
    TimedOut(Duration),
}

impl CallError {
    /// Whether the call surely had no effect.
    pub fn had_no_effect(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Refused { .. } | Self::Replaced(_))
    }
}

/// Calls to one peer over one connection. Clones share it.
#[derive(Clone)]
pub struct Channel {
    inner: Arc<Inner>,
}

struct Inner {
    identity: Identity,
    metrics: Arc<Metrics>,
    to: NodeId,
    address: String,
    keep_alive: Duration,
    link: Arc<Mutex<Link>>,
    /// Notified when the connection is abandoned.
    abandoned: Notify,
    round_trip: Latency,
    /// When the peer last responded on the current connection.
    last_response: std::sync::Mutex<Instant>,
    /// The time and text of the last TLS trust error, unless a handshake has succeeded since.
    last_tls_error: std::sync::Mutex<Option<(Instant, String)>>,
    /// The last connection produced no response, so the peer may be rejecting this node's certificate.
    may_be_rejected: AtomicBool,
    /// Whether the peer's API requires authentication, according to its last response.
    auth_enabled: std::sync::Mutex<Option<bool>>,
}

#[derive(Default)]
struct Link {
    sender: Option<SendRequest<Body>>,
    failures: u32,
    not_before: Option<Instant>,
    /// The error of the last connection attempt.
    last_error: String,
}

impl Channel {
    pub fn new(identity: Identity, metrics: Arc<Metrics>, to: NodeId, address: String, keep_alive: Duration) -> Self {
        let link = Arc::default();
        let abandoned = Notify::new();
        let last_response = std::sync::Mutex::new(instant());
        let last_tls_error = std::sync::Mutex::default();
        let may_be_rejected = AtomicBool::new(false);
        let auth_enabled = std::sync::Mutex::default();
        let inner = Inner {
            identity,
            metrics,
            to,
            address,
            keep_alive,
            link,
            abandoned,
            round_trip: Latency::default(),
            last_response,
            last_tls_error,
            may_be_rejected,
            auth_enabled,
        };
        Self { inner: Arc::new(inner) }
    }

    pub fn address(&self) -> &str {
        &self.inner.address
    }

    pub fn metrics(&self) -> &Metrics {
        &self.inner.metrics
    }

    /// The times of calls that the peer answers at once.
    pub fn round_trip(&self) -> &Latency {
        &self.inner.round_trip
    }

    /// The feature level that messages are written at.
    pub fn level(&self) -> Level {
        self.inner.identity.levels().current()
    }

    /// Sends a message and waits up to `timeout` for the response.
    pub async fn call<Q: Versioned, A: Versioned>(
        &self,
        call: Call,
        message: &Q,
        timeout: Duration,
    ) -> Result<A, CallError> {
        self.call_encoded(call, codec::encode(message, self.level()).into(), timeout).await
    }

    /// Like [`Self::call`], for a call without a request body.
    pub async fn call_empty<A: Versioned>(&self, call: Call, timeout: Duration) -> Result<A, CallError> {
        self.call_encoded(call, Bytes::new(), timeout).await
    }

    async fn call_encoded<A: Versioned>(&self, call: Call, body: Bytes, timeout: Duration) -> Result<A, CallError> {
        #[cfg(madsim)]
        let sent = body.clone();
        let body = Full::new(body).map_err(|never| match never {}).boxed_unsync();
        let exchange = async {
            let response = self.send(call, body).await?;
            let collected = Limited::new(response.into_body(), call.max_response_bytes).collect().await;
            let bytes = collected.map_err(|error| CallError::Lost(error.to_string()))?.to_bytes();
            codec::decode(&bytes).map_err(|error| CallError::Lost(error.to_string()))
        };
        let result = match seam::timeout(timeout, exchange).await {
            Some(result) => result,
            None => Err(CallError::TimedOut(timeout)),
        };
        #[cfg(madsim)]
        if !result.as_ref().is_err_and(CallError::had_no_effect) {
            self.maybe_replay(call, sent);
        }
        result
    }

    /// Resends a call if the simulated network decides to duplicate it.
    #[cfg(madsim)]
    fn maybe_replay(&self, call: Call, body: Bytes) {
        let Some(delay) = seam::links::replay() else { return };
        let channel = self.clone();
        seam::spawn(async move {
            tokio::time::sleep(delay).await;
            let body = Full::new(body).map_err(|never| match never {}).boxed_unsync();
            // The response to a duplicate is ignored.
            drop(channel.send(call, body).await);
        });
    }

    /// Sends a request and waits for the response headers.
    pub async fn send(&self, call: Call, body: Body) -> Result<Response<Incoming>, CallError> {
        let mut sender = self.connected().await?;
        let request = self.request(call, body)?;
        // The guard detects a silent connection even if the caller's timeout drops this future.
        let guard = SilenceGuard { channel: self, responded: false };
        // One append call carries many requests, so those are counted where they are made.
        #[cfg(madsim)]
        if call != super::wire::APPEND {
            seam::links::record_call(&self.inner.address, call.path);
        }
        let sent = instant();
        let response = sender.send_request(request).await.map_err(|error| {
            // hyper reports a request that it never started to send as canceled.
            if error.is_canceled() {
                CallError::Unreachable(error.to_string())
            } else {
                CallError::Lost(error.to_string())
            }
        });
        guard.disarm();
        let response = response?;
        if super::wire::ANSWERED_AT_ONCE.contains(&call) {
            self.round_trip().add(instant().saturating_duration_since(sent));
        }
        self.inner.may_be_rejected.store(false, Ordering::Relaxed);
        if let Some(by) = response.headers().get(HEADER_REPLACED_BY).and_then(|id| id.to_str().ok()?.parse().ok()) {
            return Err(CallError::Replaced(by));
        }
        if response.status() == StatusCode::OK {
            *self.lock_auth_enabled() =
                response.headers().get(HEADER_AUTH_ENABLED).and_then(|value| value.to_str().ok()?.parse().ok());
            return Ok(response);
        }
        let status = response.status();
        let reason = match Limited::new(response.into_body(), 4096).collect().await {
            Ok(body) => String::from_utf8_lossy(&body.to_bytes()).into_owned(),
            Err(_) => String::new(),
        };
        if status == StatusCode::MISDIRECTED_REQUEST || status == StatusCode::CONFLICT {
            // Another node has this address now, and the peer's name may lead to a new one.
            self.reconnect();
        }
        Err(CallError::Refused { status: status.as_u16(), reason })
    }

    fn request(&self, call: Call, body: Body) -> Result<Request<Body>, CallError> {
        let inner = &self.inner;
        let cluster = inner.identity.cluster().map_or_else(|| "none".to_owned(), |cluster| cluster.to_string());
        Request::post(format!("http://{}{}", inner.address, call.path))
            .header(HEADER_LEVELS, inner.identity.levels().range().to_string())
            .header(HEADER_PARTITION, u16::from(Partition::FIRST.0))
            .header(HEADER_CLUSTER, cluster)
            .header(HEADER_FROM, inner.identity.node().0)
            .header(HEADER_TO, inner.to.0)
            .body(body)
            .map_err(|error| CallError::Unreachable(format!("{}: {error}", inner.address)))
    }

    /// Returns the connection, and opens one if needed.
    async fn connected(&self) -> Result<SendRequest<Body>, CallError> {
        let mut link = self.inner.link.clone().lock_owned().await;
        if let Some(sender) = link.sender.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        if link.not_before.is_some_and(|moment| instant() < moment) {
            return Err(CallError::Unreachable(format!(
                "{}: the last attempt failed: {}",
                self.inner.address, link.last_error
            )));
        }
        // The attempt outlasts this call. Otherwise, after an outage, each waiting call could get its turn just before
        // its timeout, and none would finish the handshake with a distant peer.
        let channel = self.clone();
        let (sender, opened) = oneshot::channel();
        seam::spawn(async move { drop(sender.send(channel.open(&mut link).await)) });
        opened.await.unwrap_or_else(|_| Err(CallError::Unreachable("the node is stopping".to_owned())))
    }

    async fn open(&self, link: &mut Link) -> Result<SendRequest<Body>, CallError> {
        let began = instant();
        match self.connect().await {
            Ok(sender) => {
                *link = Link { sender: Some(sender.clone()), ..Link::default() };
                Ok(sender)
            }
            Err(error) => {
                let backoff = BACKOFF_MIN.saturating_mul(1 << link.failures.min(8)).min(BACKOFF_MAX);
                let failures = link.failures + 1;
                let last_error = error.to_string();
                let message = format!("{}: {last_error}", self.inner.address);
                *link = Link { sender: None, failures, not_before: Some(began + backoff), last_error };
                Err(CallError::Unreachable(message))
            }
        }
    }

    async fn connect(&self) -> io::Result<SendRequest<Body>> {
        let stream = self.inner.identity.hosts().connect(&self.inner.address, CONNECT_TIMEOUT).await?;
        let stream = match self.inner.identity.tls() {
            Some(tls) => {
                let name = node_name(self.inner.to.0);
                // A client learns only one round trip after the handshake whether the peer accepts its certificate.
                // Heartbeats have no time for that. So wait only if the previous connection produced no response, and
                // if that wait times out, skip it next time.
                let waits_for_peer = self.inner.may_be_rejected.swap(false, Ordering::Relaxed);
                let tls_handshake = async {
                    if waits_for_peer {
                        tls.connect_and_listen(&name, stream).await
                    } else {
                        tls.connect(&name, stream).await
                    }
                };
                let result = seam::timeout(CONNECT_TIMEOUT, tls_handshake).await.ok_or(io::ErrorKind::TimedOut)?;
                // Other kinds of error come from the network.
                let tls_error = result.as_ref().err().filter(|error| error.kind() == io::ErrorKind::InvalidData);
                self.inner.may_be_rejected.store(result.is_ok() || tls_error.is_some(), Ordering::Relaxed);
                if waits_for_peer || result.is_err() {
                    self.record_tls_error(tls_error);
                }
                result?
            }
            None => stream,
        };
        let handshake = http2::Builder::new(seam::Executor)
            .timer(seam::Timer)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(MAX_FRAME)
            .keep_alive_interval(self.inner.keep_alive)
            .keep_alive_timeout(self.inner.keep_alive)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = match seam::timeout(CONNECT_TIMEOUT, handshake).await {
            Some(result) => result.map_err(io::Error::other)?,
            None => return Err(io::ErrorKind::TimedOut.into()),
        };
        let to = self.inner.to;
        seam::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(node = to.0, %error, "connection to peer lost");
            }
        });
        self.inner.metrics.peer_connects.add(1);
        *self.last_response() = instant();
        Ok(sender)
    }

    fn record_tls_error(&self, error: Option<&io::Error>) {
        let mut last = self.lock_tls_error();
        let before = last.take().map(|(_, reason)| reason);
        let Some(reason) = error.map(ToString::to_string) else { return };
        if before.as_ref() != Some(&reason) {
            tracing::warn!(node = self.inner.to.0, address = %self.inner.address, %reason, "TLS authentication with a peer failed");
        }
        *last = Some((instant(), reason));
    }

    /// Returns the TLS trust error between the two nodes, if there was one recently.
    pub fn tls_error(&self) -> Option<String> {
        let last = self.lock_tls_error().clone();
        last.filter(|(at, _)| instant().saturating_duration_since(*at) < TLS_ERROR_TTL).map(|(_, reason)| reason)
    }

    fn lock_tls_error(&self) -> std::sync::MutexGuard<'_, Option<(Instant, String)>> {
        self.inner.last_tls_error.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Whether the peer's API requires authentication, if the peer has reported it.
    pub fn auth_enabled(&self) -> Option<bool> {
        *self.lock_auth_enabled()
    }

    fn lock_auth_enabled(&self) -> std::sync::MutexGuard<'_, Option<bool>> {
        self.inner.auth_enabled.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Records that the peer has responded. Streaming calls use it for each response.
    pub fn record_response(&self) {
        *self.last_response() = instant();
    }

    /// Abandons the connection, so that the next call opens a new one. After an outage, TCP's backoff may keep the old
    /// one silent for as long again.
    pub fn reconnect(&self) {
        // If the lock is held, another call is already reconnecting.
        if let Ok(mut link) = self.inner.link.try_lock()
            && link.sender.take().is_some()
        {
            self.inner.abandoned.notify_waiters();
        }
    }

    /// Abandons the connection after an unanswered call, unless other calls show that it works.
    pub fn reconnect_if_silent(&self) {
        if instant().saturating_duration_since(*self.last_response()) >= SILENCE_TIMEOUT {
            self.reconnect();
        }
    }

    /// Completes when the connection is next abandoned. Calls made on it may still get a response, much later.
    pub fn abandoned(&self) -> impl Future<Output = ()> {
        self.inner.abandoned.notified()
    }

    fn last_response(&self) -> std::sync::MutexGuard<'_, Instant> {
        self.inner.last_response.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

/// Abandons a silent connection when a call is dropped without a response.
struct SilenceGuard<'a> {
    channel: &'a Channel,
    responded: bool,
}

impl SilenceGuard<'_> {
    fn disarm(mut self) {
        self.responded = true;
        self.channel.record_response();
    }
}

impl Drop for SilenceGuard<'_> {
    fn drop(&mut self) {
        if !self.responded {
            self.channel.reconnect_if_silent();
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use campanile_seam::tls::{Tls, TlsFiles};
    use campanile_store::engine::mem::MemDisk;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::identity::{Build, DiskContents};
    use crate::levels::Levels;
    use crate::network::wire::{HELLO, HelloResponse};

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Returns a channel from node 1 to node 2.
    fn channel(tls: Option<Tls>, address: String) -> Channel {
        let build = Build { levels: Levels::new(Level::NEWEST), tls };
        let identity =
            Identity::open(MemDisk::new().attach(), NodeId(1), build, DiskContents { log: None, state: false })
                .unwrap();
        Channel::new(identity, Arc::<Metrics>::default(), NodeId(2), address, TIMEOUT)
    }

    /// Returns a new CA, and its certificate.
    fn authority(name: &str) -> (rcgen::Issuer<'static, rcgen::KeyPair>, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        let pem = params.self_signed(&key).unwrap().pem();
        (rcgen::Issuer::new(params, key), pem)
    }

    fn tls_for(directory: &std::path::Path, ca: &str, issuer: &rcgen::Issuer<'_, rcgen::KeyPair>, node: u64) -> Tls {
        let key = rcgen::KeyPair::generate().unwrap();
        let cert = rcgen::CertificateParams::new(vec![node_name(node)]).unwrap().signed_by(&key, issuer).unwrap();
        let files = [("cert", cert.pem()), ("key", key.serialize_pem()), ("ca", ca.to_owned())];
        let [cert, key, ca] = files.map(|(name, text)| {
            let path = directory.join(format!("{node}-{name}"));
            std::fs::write(&path, text).unwrap();
            path
        });
        Tls::load(TlsFiles { cert, key, ca: Some(ca), are_mutual: true }).unwrap()
    }

    #[tokio::test]
    async fn an_attempt_to_connect_outlasts_the_call_that_began_it() {
        let directory = tempfile::tempdir().unwrap();
        let (issuer, ca) = authority("ours");
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let [ours, theirs] = [1, 2].map(|node| tls_for(directory.path(), &ca, &issuer, node));
        let channel = channel(Some(ours), listener.local_addr().unwrap().to_string());
        let stream = tokio::select! {
            _ = channel.call_empty::<HelloResponse>(HELLO, TIMEOUT) => panic!("the handshake has no answer yet"),
            accepted = listener.accept() => accepted.unwrap().0,
        };
        theirs.accept(stream).await.expect("the handshake goes on");
    }

    #[tokio::test]
    async fn a_call_waits_for_tls_acceptance_only_after_a_failure() {
        let directory = tempfile::tempdir().unwrap();
        let (ours, ca) = authority("ours");
        let (theirs, _) = authority("theirs");
        let tls_for = |issuer, node| tls_for(directory.path(), &ca, issuer, node);
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let server_tls = tls_for(&ours, 2);
        let address = listener.local_addr().unwrap().to_string();
        // This server never writes first.
        let serving = async {
            let (mut stream, _) = server_tls.accept(listener.accept().await.unwrap().0).await.unwrap();
            stream.read(&mut [0; 64]).await.unwrap_or_default()
        };
        let trusted = channel(Some(tls_for(&ours, 1)), address.clone());
        let (_, received) = tokio::join!(trusted.call_empty::<HelloResponse>(HELLO, TIMEOUT), serving);
        assert!(received > 0, "the client must not wait for the server to write first");

        seam::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                assert!(server_tls.accept(stream).await.is_err());
            }
        });
        let untrusted = channel(Some(tls_for(&theirs, 1)), address);
        let refused = seam::timeout(TIMEOUT, async {
            loop {
                assert!(untrusted.call_empty::<HelloResponse>(HELLO, TIMEOUT).await.is_err());
                if let Some(reason) = untrusted.tls_error() {
                    break reason;
                }
                seam::clock::sleep(BACKOFF_MIN).await;
            }
        });
        let reason = refused.await.expect("the client learns that its certificate is rejected");
        assert!(reason.contains("the peer rejected this node"), "{reason}");
        assert!(
            untrusted.call_empty::<HelloResponse>(HELLO, TIMEOUT).await.is_err() && untrusted.tls_error().is_some()
        );
    }

    #[test]
    fn a_reload_keeps_the_certificate_if_a_peer_would_reject_the_new_one() {
        use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

        let directory = tempfile::tempdir().unwrap();
        let [cert, key, ca] = ["cert", "key", "ca"].map(|name| directory.path().join(name));
        let (ours, ca_pem) = authority("ours");
        let (theirs, _) = authority("theirs");
        let key_pair = rcgen::KeyPair::generate().unwrap();
        std::fs::write(&ca, ca_pem).unwrap();
        std::fs::write(&key, key_pair.serialize_pem()).unwrap();
        let issue = |issuer, node, usages: &[_]| {
            let mut params = rcgen::CertificateParams::new(vec![node_name(node)]).unwrap();
            params.extended_key_usages = usages.to_vec();
            std::fs::write(&cert, params.signed_by(&key_pair, issuer).unwrap().pem()).unwrap();
        };
        let both = [ServerAuth, ClientAuth];
        issue(&ours, 1, &both);
        let tls = Tls::load(TlsFiles { cert: cert.clone(), key, ca: Some(ca), are_mutual: true }).unwrap();
        tls.set_node(1);
        for (issuer, node, usages, role) in [
            (&ours, 1, &both[..1], "as a client"),
            (&ours, 1, &both[1..], "as a server"),
            (&ours, 2, &both[..], "as a server"),
            (&theirs, 1, &both[..], "as a server"),
        ] {
            issue(issuer, node, usages);
            let error = tls.reload().unwrap_err().to_string();
            assert!(error.contains(role), "{error}");
        }
        issue(&ours, 1, &both);
        assert!(tls.reload().unwrap());
    }

    #[tokio::test]
    async fn calls_during_backoff_report_the_last_connect_error() {
        let listener = seam::Listener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let channel = channel(None, address);
        for _ in 0..2 {
            let error = channel.call_empty::<HelloResponse>(HELLO, TIMEOUT).await.unwrap_err().to_string();
            assert!(error.contains("refused"), "{error}");
        }
    }
}
