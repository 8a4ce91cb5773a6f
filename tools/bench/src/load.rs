//! An API load generator. It sends prepared bodies over raw keep-alive connections to save CPU, which it shares with
//! the nodes that it measures.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::latency::Latencies;

/// The TLS configuration and bearer token for a secure cluster.
#[derive(Clone)]
pub struct Credentials {
    tls: TlsConnector,
    token: HeaderValue,
}

impl Credentials {
    /// Builds credentials from the CA certificate of `campanile init` and a token.
    pub fn new(ca: &str, token: &str) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        for cert in CertificateDer::pem_slice_iter(ca.as_bytes()) {
            roots.add(cert.context("parsing the CA certificate")?)?;
        }
        let config = ClientConfig::builder_with_provider(campanile_seam::tls::crypto_provider());
        let config = config.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
        let token = HeaderValue::from_str(&format!("Bearer {}", token.trim()))?;
        Ok(Self { tls: TlsConnector::from(Arc::new(config)), token })
    }
}

/// The kinds of write that are measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// One task in each request.
    Single,
    /// Many tasks in each request, one on each line.
    Batch,
    /// A batch of CloudEvents in each request.
    Events,
}

impl Endpoint {
    fn path(self) -> &'static str {
        match self {
            Self::Single => "/v1/namespaces/default/tasks",
            Self::Batch => "/v1/namespaces/default/tasks:batch",
            Self::Events => "/v1/namespaces/default/cloudevents",
        }
    }

    /// Counts the created and rejected tasks in a response. Reads only the start of each line, to save CPU.
    fn count_tasks(self, response: &[u8]) -> TaskCounts {
        if self != Self::Batch {
            return TaskCounts { created: u64::from(self == Self::Single), rejected: 0 };
        }
        let mut created = 0;
        let mut rejected = 0;
        for line in response.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            // `{"line":17,"status":201,...`
            let second = line.splitn(3, |byte| *byte == b',').nth(1).unwrap_or_default();
            if second.starts_with(b"\"status\":2") { created += 1 } else { rejected += 1 }
        }
        TaskCounts { created, rejected }
    }

    fn content_type(self) -> HeaderValue {
        HeaderValue::from_static(match self {
            Self::Single => "application/json",
            Self::Batch => "application/x-ndjson",
            Self::Events => "application/cloudevents-batch+json",
        })
    }
}

/// One connection to one node.
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    host: HeaderValue,
    token: Option<HeaderValue>,
    endpoint: Endpoint,
}

impl Connection {
    pub async fn open(api: &str, endpoint: Endpoint) -> Result<Self> {
        Self::open_with(api, endpoint, None).await
    }

    /// Opens a connection, with TLS and a token if credentials are given.
    pub async fn open_with(api: &str, endpoint: Endpoint, credentials: Option<&Credentials>) -> Result<Self> {
        let address: SocketAddr = api.parse().with_context(|| format!("parsing the address {api}"))?;
        let stream = TcpStream::connect(address).await.with_context(|| format!("connecting to {api}"))?;
        stream.set_nodelay(true)?;
        let sender = match credentials {
            None => start_http(stream).await?,
            Some(credentials) => {
                start_http(credentials.tls.connect(ServerName::from(address.ip()), stream).await?).await?
            }
        };
        let token = credentials.map(|credentials| credentials.token.clone());
        Ok(Self { sender, host: HeaderValue::from_str(api)?, token, endpoint })
    }

    pub async fn post(&mut self, body: Bytes) -> Result<(StatusCode, Bytes)> {
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(self.endpoint.path());
        request.headers_mut().insert(CONTENT_TYPE, self.endpoint.content_type());
        self.send(request).await
    }

    /// Posts a JSON body to a path other than the connection's endpoint.
    pub async fn post_to(&mut self, path: &'static str, body: Bytes) -> Result<(StatusCode, Bytes)> {
        self.post_with_key(path, body, None).await
    }

    /// Like [`Self::post_to`], with an idempotency key.
    pub async fn post_with_key(
        &mut self,
        path: &'static str,
        body: Bytes,
        key: Option<String>,
    ) -> Result<(StatusCode, Bytes)> {
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(path);
        if let Some(key) = key {
            request.headers_mut().insert("idempotency-key", key.try_into()?);
        }
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        self.send(request).await
    }

    pub async fn get(&mut self, path: &'static str) -> Result<(StatusCode, Bytes)> {
        let mut request = Request::new(Full::default());
        *request.uri_mut() = Uri::from_static(path);
        self.send(request).await
    }

    async fn send(&mut self, mut request: Request<Full<Bytes>>) -> Result<(StatusCode, Bytes)> {
        request.headers_mut().insert(HOST, self.host.clone());
        if let Some(token) = &self.token {
            request.headers_mut().insert(AUTHORIZATION, token.clone());
        }
        self.sender.ready().await?;
        let response = self.sender.send_request(request).await?;
        let status = response.status();
        Ok((status, response.into_body().collect().await?.to_bytes()))
    }
}

async fn start_http(io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<SendRequest<Full<Bytes>>> {
    let (sender, connection) = handshake(TokioIo::new(io)).await?;
    // A connection error surfaces in the sender's next call.
    tokio::spawn(async move { drop(connection.await) });
    Ok(sender)
}

/// The results of a load run.
#[derive(Debug, Default)]
pub struct Submitted {
    /// The number of accepted requests.
    pub requests: u64,
    /// The number of tasks created.
    pub tasks: u64,
    /// The latencies of accepted requests.
    pub latencies: Latencies,
    /// The latencies of requests that were rejected with 429 or 503.
    pub rejections: Latencies,
    pub took: Duration,
    /// The response bodies, if `keep_responses` is set.
    pub responses: Vec<Bytes>,
}

impl Submitted {
    pub fn per_second(&self) -> f64 {
        self.tasks as f64 / self.took.as_secs_f64()
    }
}

/// A load of requests over several connections, each with one request in flight at a time.
#[derive(Clone)]
pub struct Load {
    pub endpoint: Endpoint,
    /// The number of connections, assigned to the nodes round-robin.
    pub connections: usize,
    pub requests: u64,
    pub within: Duration,
    pub keep_responses: bool,
    /// `None` is a closed loop: each connection sends its next request as soon as it has the previous response.
    pub flood: Option<Flood>,
    /// Required for a secure cluster.
    pub credentials: Option<Credentials>,
}

/// An open-loop load: requests start at a fixed rate regardless of earlier responses, and may be rejected.
#[derive(Clone, Copy, Debug)]
pub struct Flood {
    pub per_second: f64,
}

type MakeBody = Box<dyn Fn(u64) -> Bytes + Send + Sync>;

impl Load {
    /// Creates a closed-loop load, in which a rejection is an error.
    pub fn closed(endpoint: Endpoint, connections: usize, requests: u64, within: Duration) -> Self {
        Self { endpoint, connections, requests, within, keep_responses: false, flood: None, credentials: None }
    }

    /// Runs the load until `requests` have been sent or the time is up. `body` builds the body of the n-th request. Any
    /// unsuccessful response is an error, except for a 429 or 503 during a flood. Otherwise, `overloaded` is retried.
    pub async fn run<F>(&self, nodes: &[String], body: F) -> Result<Submitted>
    where
        F: Fn(u64) -> Bytes + Send + Sync + 'static,
    {
        self.run_boxed(nodes, Box::new(body)).await
    }

    /// Is compiled once, instead of once for each caller.
    async fn run_boxed(&self, nodes: &[String], body: MakeBody) -> Result<Submitted> {
        ensure!(!nodes.is_empty() && self.connections > 0, "the load needs at least one node and one connection");
        let mut connections = Vec::new();
        for n in 0..self.connections {
            connections
                .push(Connection::open_with(&nodes[n % nodes.len()], self.endpoint, self.credentials.as_ref()).await?);
        }
        let shared = Arc::new((AtomicU64::new(0), body));
        let started = Instant::now();
        let mut tasks = JoinSet::new();
        for connection in connections {
            tasks.spawn(self.clone().drive(connection, shared.clone(), started));
        }
        let mut total = Submitted::default();
        while let Some(part) = tasks.join_next().await {
            let part = part.context("a connection task failed")??;
            total.requests += part.requests;
            total.tasks += part.tasks;
            total.latencies.add(&part.latencies);
            total.rejections.add(&part.rejections);
            total.responses.extend(part.responses);
        }
        total.took = started.elapsed();
        ensure!(total.requests > 0, "no request was accepted");
        Ok(total)
    }

    async fn drive(
        self,
        mut connection: Connection,
        shared: Arc<(AtomicU64, MakeBody)>,
        started: Instant,
    ) -> Result<Submitted> {
        let mut part = Submitted::default();
        loop {
            let n = shared.0.fetch_add(1, Ordering::Relaxed);
            if n >= self.requests || started.elapsed() >= self.within {
                return Ok(part);
            }
            if let Some(flood) = self.flood {
                let at = Duration::from_secs_f64(n as f64 / flood.per_second);
                if at >= self.within {
                    return Ok(part);
                }
                sleep_until((started + at).into()).await;
            }
            let body = (shared.1)(n);
            let sent = Instant::now();
            let (mut status, mut response) = connection.post(body.clone()).await?;
            while self.flood.is_none() && waits_for_room(&response, sent).await {
                (status, response) = connection.post(body.clone()).await?;
            }
            let took = sent.elapsed();
            let refused = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
            if self.flood.is_some() && refused {
                part.rejections.record(took);
                continue;
            }
            if !status.is_success() {
                bail!("a submit failed with {status}: {}", String::from_utf8_lossy(&response));
            }
            let tasks = self.endpoint.count_tasks(&response);
            if self.flood.is_none() {
                ensure!(tasks.rejected == 0, "{} tasks of a batch were rejected", tasks.rejected);
            }
            part.tasks += tasks.created;
            part.requests += 1;
            part.latencies.record(took);
            if self.keep_responses {
                part.responses.push(response);
            }
        }
    }
}

/// If a node had no room for a request that was first sent at `sent`, waits a moment and returns true: send it again, as
/// the SDKs do. Gives up after a minute.
pub async fn waits_for_room(response: &[u8], sent: Instant) -> bool {
    let is_refused = response.starts_with(br#"{"type":"/v1/errors/overloaded""#) && sent.elapsed().as_secs() < 60;
    if is_refused {
        sleep(Duration::from_millis(500)).await;
    }
    is_refused
}

/// How many tasks of one request were created and rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TaskCounts {
    created: u64,
    rejected: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_batch_items_are_not_counted_as_created() {
        let response = b"{\"line\":1,\"status\":201,\"task\":{}}\n{\"line\":2,\"status\":503,\"error\":{}}\n";
        assert_eq!(Endpoint::Batch.count_tasks(response), TaskCounts { created: 1, rejected: 1 });
        assert_eq!(Endpoint::Single.count_tasks(b"{}"), TaskCounts { created: 1, rejected: 0 });
    }
}
