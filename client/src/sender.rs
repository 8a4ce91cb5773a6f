//! Sends a call with failover and retries. The sender moves to the next endpoint when one is unreachable or reports
//! that it did nothing, backs off when all have failed or the cluster is busy, and gives up at the deadline.
//!
//! It must never resend a write whose outcome is unknown, unless the call is idempotent.

use std::error::Error as _;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_LENGTH, USER_AGENT};
use http::uri::{Authority, Scheme};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use tokio::time::Instant;

use crate::call::{Call, Failure, FailureKind, Idempotency, Reply, classify_response};
use crate::error::{Error, ErrorKind, Result};
use crate::options::Options;
use crate::proxy::refusal;
use crate::transport::Transport;

/// The largest response that is read: a full page of tasks with the largest payloads.
const MAX_RESPONSE_BYTES: usize = 512 << 20;
/// How long after the end of a long poll's wait time a node must have responded.
const LONG_POLL_MARGIN: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Sender {
    transport: Transport,
    endpoints: Vec<Endpoint>,
    /// The index of the endpoint that the next call tries first: the last one that responded, or its successor if it
    /// has stopped responding.
    preferred: AtomicUsize,
    options: Options,
}

impl Sender {
    pub fn new(endpoints: &[String], options: Options) -> Result<Self> {
        let endpoints = endpoints.iter().map(|text| parse_endpoint(text)).collect::<Result<Vec<_>>>()?;
        if endpoints.is_empty() {
            return Err(Error::new(ErrorKind::InvalidRequest, "no endpoints were given"));
        }
        // Some proxies close the connection after each plain response without saying so. A request that is sent just
        // then would have an unknown outcome.
        let may_reuse = options.proxy.is_none() || endpoints.iter().all(|endpoint| endpoint.scheme == Scheme::HTTPS);
        let transport = Transport::sockets(&options, if may_reuse { options.idle_connections } else { 0 })?;
        Ok(Self { transport, endpoints, preferred: AtomicUsize::new(0), options })
    }

    pub fn addresses(&self) -> Vec<String> {
        self.endpoints.iter().map(|endpoint| endpoint.authority.to_string()).collect()
    }

    /// Returns a copy that shares no connection. Returns `None` for a node in this process.
    #[cfg(not(madsim))]
    pub fn with_own_connections(&self) -> Result<Option<Self>> {
        let text = |Endpoint { scheme, authority, path }: &Endpoint| format!("{scheme}://{authority}{path}");
        let endpoints: Vec<String> = self.endpoints.iter().map(text).collect();
        matches!(self.transport, Transport::Sockets(_)).then(|| Self::new(&endpoints, self.options.clone())).transpose()
    }

    /// Creates a sender for a node in this process.
    pub fn in_process(transport: Transport) -> Self {
        let endpoints = vec![Endpoint {
            authority: Authority::from_static("in-process"),
            scheme: Scheme::HTTP,
            path: String::new(),
        }];
        Self { transport, endpoints, preferred: AtomicUsize::new(0), options: Options::default() }
    }

    /// Sends the call. The future is boxed because otherwise every crate that awaits it would compile it again,
    /// together with hyper's whole client.
    pub fn send<'s>(&'s self, call: &'s Call) -> Pin<Box<dyn Future<Output = Result<Reply>> + Send + 's>> {
        Box::pin(self.send_with_retries(call))
    }

    async fn send_with_retries(&self, call: &Call) -> Result<Reply> {
        let timeout = self.options.deadline.max(call.min_timeout) + call.long_poll;
        let deadline = Instant::now() + timeout.min(call.max_timeout);
        let mut index = self.preferred.load(Ordering::Relaxed) % self.endpoints.len();
        let mut retry_state = RetryState::new(self.endpoints.len(), &self.options);
        loop {
            let failure = match self.attempt(index, call, deadline).await {
                Ok(reply) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(reply);
                }
                Err(failure) => failure,
            };
            let next = (index + 1) % self.endpoints.len();
            if failure.kind == FailureKind::Indeterminate {
                // This call may have no time left for another endpoint. Keep the next call from starting at the
                // unresponsive one.
                let _ = self.preferred.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
            }
            let pause = retry_state.on_failure(call.idempotency, failure)?;
            let left = deadline.saturating_duration_since(Instant::now());
            if pause >= left {
                return Err(retry_state.give_up());
            }
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            index = next;
        }
    }

    /// Sends the call once to one endpoint.
    async fn attempt(&self, index: usize, call: &Call, deadline: Instant) -> std::result::Result<Reply, Failure> {
        let mut request = build_request(&self.endpoints[index], &self.options.headers, call).map_err(|error| {
            Failure::new(FailureKind::Permanent, Error::new(ErrorKind::InvalidRequest, error.to_string()))
        })?;
        if let Some(source) = &self.options.token_source {
            let no_token = |error| Failure::new(FailureKind::NodeUnavailable, error);
            let authorization =
                tokio::time::timeout(deadline.saturating_duration_since(Instant::now()), source.authorization()).await;
            let authorization =
                authorization.unwrap_or_else(|_| Err(Error::new(ErrorKind::Unreachable, "the token source timed out")));
            request.headers_mut().insert(AUTHORIZATION, authorization.map_err(no_token)?);
        }
        let Endpoint { scheme, authority, .. } = &self.endpoints[index];
        let is_plain = *scheme == Scheme::HTTP;
        let proxy = self.options.proxy.as_ref();
        if let Some(proxy) = proxy.filter(|_| is_plain) {
            proxy.add_headers(request.headers_mut());
        }
        let route = proxy.map(|proxy| format!("{authority} through the proxy {}", proxy.address));
        let endpoint = route.as_deref().unwrap_or(authority.as_str());
        let attempt = if call.long_poll.is_zero() {
            self.options.attempt_timeout.max(call.min_timeout)
        } else {
            call.long_poll + self.options.attempt_timeout.min(LONG_POLL_MARGIN)
        };
        let limit = deadline.saturating_duration_since(Instant::now()).min(attempt);
        let exchange = async {
            let response = self.transport.request(request).await.map_err(|error| {
                let kind = if error.is_connect() { FailureKind::NodeUnavailable } else { FailureKind::Indeterminate };
                let cause = error.source().and_then(|cause| cause.downcast_ref::<hyper::Error>());
                let message = if cause.is_some_and(hyper::Error::is_parse) && is_plain {
                    format!("{endpoint} does not speak plain HTTP; if it uses TLS, connect to https://{authority}")
                } else {
                    format!("{endpoint}: {}", root_cause(&error))
                };
                Failure::new(kind, Error::new(ErrorKind::Unreachable, message).with_source(error))
            })?;
            let (head, body) = response.into_parts();
            if proxy.is_some() && head.status == StatusCode::PROXY_AUTHENTICATION_REQUIRED {
                let message = format!("{endpoint}: {}", refusal(head.status));
                return Err(Failure::new(FailureKind::NodeUnavailable, Error::new(ErrorKind::Unreachable, message)));
            }
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await.map_err(|error| {
                let message = format!("{endpoint}: cannot read the response body: {}", root_cause(error.as_ref()));
                Failure::new(FailureKind::Indeterminate, Error::new(ErrorKind::Unreachable, message))
            })?;
            classify_response(head.status, &head.headers, body.to_bytes(), endpoint)
        };
        match tokio::time::timeout(limit, exchange).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let message = format!("{endpoint}: no response within {} ms", limit.as_millis());
                Err(Failure::new(FailureKind::Indeterminate, Error::new(ErrorKind::Unreachable, message)))
            }
        }
    }
}

/// Tracks the failures of one call, and decides whether and when to retry.
struct RetryState<'a> {
    endpoints: usize,
    options: &'a Options,
    /// Failures since the last back-off.
    failures: usize,
    back_offs: u32,
    /// Whether a write may have taken effect at one of the endpoints that failed.
    maybe_applied: bool,
    /// The longest `Retry-After` received since the last back-off.
    retry_after: Duration,
    last_error: Option<Error>,
}

impl<'a> RetryState<'a> {
    fn new(endpoints: usize, options: &'a Options) -> Self {
        Self {
            endpoints,
            options,
            failures: 0,
            back_offs: 0,
            maybe_applied: false,
            retry_after: Duration::ZERO,
            last_error: None,
        }
    }

    /// Records a failure. Returns the delay before the next endpoint is tried, or the error that ends the call.
    fn on_failure(&mut self, idempotency: Idempotency, failure: Failure) -> Result<Duration> {
        match (failure.kind, idempotency) {
            (FailureKind::Permanent, _) => return Err(failure.error),
            (FailureKind::Indeterminate, Idempotency::NonIdempotent) => return Err(failure.error.into_unknown()),
            (FailureKind::Indeterminate, Idempotency::Idempotent) => self.maybe_applied = true,
            _ => {}
        }
        self.retry_after = self.retry_after.max(failure.retry_after.unwrap_or_default());
        // Prefer an error from a node to a connection error: it says more.
        if failure.error.problem().is_some() || self.last_error.as_ref().is_none_or(|last| last.problem().is_none()) {
            self.last_error = Some(failure.error);
        }
        self.failures += 1;
        if failure.kind != FailureKind::ClusterBusy && self.failures < self.endpoints {
            return Ok(Duration::ZERO);
        }
        if self.back_offs == self.options.retries {
            return Err(self.give_up());
        }
        let exponential = self.options.back_off_initial.saturating_mul(1 << self.back_offs.min(16));
        let pause = exponential.max(self.retry_after).min(self.options.back_off_max);
        self.back_offs += 1;
        self.failures = 0;
        self.retry_after = Duration::ZERO;
        Ok(pause)
    }

    fn give_up(&mut self) -> Error {
        let error =
            self.last_error.take().unwrap_or_else(|| Error::new(ErrorKind::Unreachable, "no endpoint was tried"));
        // A back-off normally follows a round in which every endpoint failed.
        let have_all_failed = self.endpoints > 1 && self.back_offs > 0 && error.kind() == ErrorKind::Unreachable;
        let error = if have_all_failed { error.all_endpoints_failed(self.endpoints) } else { error };
        match (self.maybe_applied, error.kind()) {
            (true, _) => error.into_unknown(),
            // Every response to a read was lost or unreadable.
            (false, ErrorKind::InvalidAnswer) => error.into_unreachable(),
            (false, _) => error,
        }
    }
}

fn build_request(endpoint: &Endpoint, headers: &HeaderMap, call: &Call) -> http::Result<Request<Full<Bytes>>> {
    let Endpoint { scheme, authority, path } = endpoint.clone();
    let uri = Uri::builder().scheme(scheme).authority(authority).path_and_query(path + &call.target).build()?;
    let mut request = Request::builder()
        .method(call.method.clone())
        .uri(uri)
        .header(ACCEPT, "application/json, application/problem+json, */*;q=0.5")
        .body(Full::new(call.body.clone()))?;
    const AGENT: HeaderValue = HeaderValue::from_static(concat!("campanile-client/", env!("CARGO_PKG_VERSION")));
    request.headers_mut().extend(headers.clone());
    request.headers_mut().extend(call.headers.clone());
    request.headers_mut().entry(USER_AGENT).or_insert(AGENT);
    if matches!(call.method, Method::POST | Method::PUT) {
        // hyper omits the header for an empty body, and many proxies then respond with 411.
        request.headers_mut().insert(CONTENT_LENGTH, call.body.len().into());
    }
    Ok(request)
}

/// The scheme and address of a node.
#[derive(Clone, Debug)]
struct Endpoint {
    scheme: Scheme,
    authority: Authority,
    /// The prefix under which a proxy or a host service has the API, without a final slash.
    path: String,
}

/// Parses `host:port`, `http://host:port` or `https://host:port`, each with an optional path.
fn parse_endpoint(text: &str) -> Result<Endpoint> {
    let invalid = |reason: &str| Error::new(ErrorKind::InvalidRequest, format!("endpoint {text:?} {reason}"));
    let (scheme, rest) = match text.split_once("://") {
        None => (Scheme::HTTP, text),
        Some(("http", rest)) => (Scheme::HTTP, rest),
        Some(("https", rest)) => (Scheme::HTTPS, rest),
        Some((scheme, _)) => return Err(invalid(&format!("has the scheme {scheme}; use http or https"))),
    };
    let (bare, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    if !path.bytes().all(|byte| byte.is_ascii_graphic() && !b"?#".contains(&byte)) {
        return Err(invalid("has a query, a fragment, or a path that is not percent-encoded"));
    }
    let authority: Authority = bare.parse().map_err(|_| invalid("is not http://host:port"))?;
    if authority.host().is_empty() || authority.as_str().contains('@') {
        return Err(invalid("is not http://host:port"));
    }
    let has_port = authority.as_str().len() > authority.host().len();
    if has_port && authority.port_u16().is_none_or(|port| port == 0) {
        return Err(invalid("has a port that is not from 1 to 65535"));
    }
    Ok(Endpoint { scheme, authority, path: path.trim_end_matches('/').to_owned() })
}

/// Returns the innermost error, which names the cause ("connection refused"). The outer errors only add context.
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(kind: FailureKind, retry_after_secs: u64) -> Failure {
        let error = Error::new(ErrorKind::Unreachable, "gone");
        Failure { error, kind, retry_after: Some(Duration::from_secs(retry_after_secs)) }
    }

    fn options() -> Options {
        Options {
            retries: 2,
            back_off_initial: Duration::from_millis(100),
            back_off_max: Duration::from_secs(5),
            ..Options::default()
        }
    }

    #[test]
    fn every_endpoint_is_tried_before_a_pause_and_pauses_grow() {
        let options = options();
        let mut retry_state = RetryState::new(3, &options);
        let mut pauses = Vec::new();
        let error = loop {
            match retry_state.on_failure(Idempotency::ReadOnly, failure(FailureKind::NodeUnavailable, 0)) {
                Ok(pause) => pauses.push(pause.as_millis()),
                Err(error) => break error,
            }
        };
        assert_eq!(pauses, [0, 0, 100, 0, 0, 200, 0, 0]);
        assert_eq!(error.kind(), ErrorKind::Unreachable);
        assert_eq!(error.message(), "none of the 3 endpoints responded; last error: gone");
    }

    #[test]
    fn a_busy_cluster_backs_off_by_retry_after_up_to_the_maximum() {
        let options = options();
        let mut retry_state = RetryState::new(3, &options);
        assert_eq!(
            retry_state.on_failure(Idempotency::NonIdempotent, failure(FailureKind::ClusterBusy, 2)).unwrap(),
            Duration::from_secs(2)
        );
        assert_eq!(
            retry_state.on_failure(Idempotency::NonIdempotent, failure(FailureKind::ClusterBusy, 60)).unwrap(),
            Duration::from_secs(5)
        );
    }

    #[test]
    fn a_write_that_may_have_applied_is_reported_as_unknown() {
        let options = options();
        let mut retry_state = RetryState::new(1, &options);
        let error =
            retry_state.on_failure(Idempotency::NonIdempotent, failure(FailureKind::Indeterminate, 0)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::OutcomeUnknown);

        let mut retry_state = RetryState::new(1, &options);
        retry_state.on_failure(Idempotency::Idempotent, failure(FailureKind::Indeterminate, 0)).unwrap();
        retry_state.on_failure(Idempotency::Idempotent, failure(FailureKind::NodeUnavailable, 0)).unwrap();
        let error =
            retry_state.on_failure(Idempotency::Idempotent, failure(FailureKind::NodeUnavailable, 0)).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::OutcomeUnknown);
    }

    #[test]
    fn endpoints_are_host_port_and_path() {
        for good in ["127.0.0.1:7701", "http://127.0.0.1:7701", "http://node-1:7701/", "https://node-1", "[::1]:7701"] {
            assert!(parse_endpoint(good).is_ok(), "{good}");
        }
        let call = Call::get("/v1/cluster".into());
        let request = build_request(&parse_endpoint("https://node/a/jobs/").unwrap(), &HeaderMap::new(), &call);
        assert_eq!(request.unwrap().uri(), "https://node/a/jobs/v1/cluster");
        for bad in ["", "ftp://node:1", "http://node/a?b", "/a", "http://user@node:1", "node one"] {
            assert_eq!(parse_endpoint(bad).unwrap_err().kind(), ErrorKind::InvalidRequest, "{bad}");
        }
    }
}
