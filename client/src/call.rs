//! Describes one API call, and classifies its response: did the request take effect, and may it be retried? This module
//! does no I/O; [`crate::sender`] sends the calls.

use std::time::Duration;

use bytes::Bytes;
use campanile_model::api::Problem;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, ErrorKind, ProxyRejection, Result};

/// What happens if a request is executed twice. Decides whether a call is retried after a lost response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Idempotency {
    /// The request only reads.
    ReadOnly,
    /// A second execution changes nothing.
    Idempotent,
    /// A second execution repeats the effect, or returns a misleading response.
    NonIdempotent,
}

/// A request that is not yet bound to an endpoint.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub method: Method,
    /// Path and query, already encoded.
    pub target: String,
    pub idempotency: Idempotency,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// How long the cluster may need to respond. Shorter client timeouts are raised to this.
    pub min_timeout: Duration,
    /// How long the node holds a long poll open. It is added to the client's timeouts.
    pub long_poll: Duration,
    /// How long the response stays useful. Longer client timeouts are lowered to this.
    pub max_timeout: Duration,
}

impl Call {
    pub fn new(method: Method, target: String, idempotency: Idempotency) -> Self {
        let headers = HeaderMap::new();
        let body = Bytes::new();
        let min_timeout = Duration::ZERO;
        let long_poll = Duration::ZERO;
        let max_timeout = Duration::MAX;
        Self { method, target, idempotency, headers, body, min_timeout, long_poll, max_timeout }
    }

    pub fn get(target: String) -> Self {
        Self::new(Method::GET, target, Idempotency::ReadOnly)
    }

    pub fn json(self, body: &impl Serialize) -> Result<Self> {
        let body = serde_json::to_vec(body).map_err(|error| {
            Error::new(ErrorKind::InvalidRequest, "cannot serialize the request body as JSON").with_source(error)
        })?;
        Ok(self.raw("application/json", body.into()))
    }

    /// Sets a body of one JSON value per line.
    pub fn json_lines(self, items: &[impl Serialize]) -> Result<Self> {
        let mut body = Vec::new();
        for item in items {
            serde_json::to_writer(&mut body, item).map_err(|error| {
                Error::new(ErrorKind::InvalidRequest, "cannot serialize a line of the batch as JSON").with_source(error)
            })?;
            body.push(b'\n');
        }
        Ok(self.raw("application/x-ndjson", body.into()))
    }

    pub fn raw(mut self, content_type: &'static str, body: Bytes) -> Self {
        self.headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        self.body = body;
        self
    }

    pub fn header(mut self, name: HeaderName, value: &str) -> Result<Self> {
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|error| {
            Error::new(ErrorKind::InvalidRequest, format!("{value:?} is not a valid value for the header {name}"))
                .with_source(error)
        })?;
        self.headers.insert(name, value);
        Ok(self)
    }

    pub fn min_timeout(self, min_timeout: Duration) -> Self {
        Self { min_timeout, ..self }
    }

    pub fn long_poll(self, long_poll: Duration) -> Self {
        Self { long_poll, ..self }
    }

    pub fn max_timeout(self, max_timeout: Duration) -> Self {
        Self { max_timeout, ..self }
    }

    /// Adds the idempotency key, if there is one, which makes the call safe to retry.
    pub fn idempotency_key(self, key: Option<&str>) -> Result<Self> {
        match key {
            None => Ok(self),
            Some(key) => {
                let call = self.header(HeaderName::from_static("idempotency-key"), key)?;
                Ok(Self { idempotency: Idempotency::Idempotent, ..call })
            }
        }
    }
}

/// The body of a successful response.
#[derive(Debug)]
pub(crate) struct Reply {
    pub body: Bytes,
}

impl Reply {
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body).map_err(|error| {
            Error::new(ErrorKind::InvalidAnswer, format!("cannot parse the response: {error}")).with_source(error)
        })
    }

    pub fn json_lines<T: DeserializeOwned>(&self) -> Result<Vec<T>> {
        let lines = serde_json::Deserializer::from_slice(&self.body).into_iter().collect::<serde_json::Result<_>>();
        lines.map_err(|error| {
            let message = format!("cannot parse a line of the batch response: {error}");
            Error::new(ErrorKind::InvalidAnswer, message).with_source(error)
        })
    }

    pub fn text(&self) -> Result<String> {
        String::from_utf8(self.body.to_vec())
            .map_err(|error| Error::new(ErrorKind::InvalidAnswer, "the response is not UTF-8 text").with_source(error))
    }
}

/// A failed attempt to send a call to one endpoint.
#[derive(Debug)]
pub(crate) struct Failure {
    pub error: Error,
    pub kind: FailureKind,
    /// The delay that the node requested with `Retry-After`.
    pub retry_after: Option<Duration>,
}

impl Failure {
    pub fn new(kind: FailureKind, error: Error) -> Self {
        Self { error, kind, retry_after: None }
    }
}

/// What a failed attempt says about the request's effect, and whether a retry can help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// A retry would fail in the same way.
    Permanent,
    /// The request had no effect, and another node may be able to serve it.
    NodeUnavailable,
    /// The request had no effect, and the whole cluster is busy for now.
    ClusterBusy,
    /// The request may have taken effect.
    Indeterminate,
}

/// Classifies an HTTP response as a success or a failure.
pub(crate) fn classify_response(
    status: StatusCode,
    headers: &HeaderMap,
    body: Bytes,
    endpoint: &str,
) -> std::result::Result<Reply, Failure> {
    if status.is_success() {
        return Ok(Reply { body });
    }
    let retry_after = headers
        .get(RETRY_AFTER)
        .and_then(|value| value.to_str().ok())
        .and_then(|text| text.trim().parse().ok())
        .map(Duration::from_secs);
    let Ok(problem) = serde_json::from_slice::<Problem>(&body) else {
        // The response came from a proxy or from another program on that port. After a 5xx from either, the request may
        // have taken effect.
        let kind = match status {
            StatusCode::TOO_MANY_REQUESTS => FailureKind::ClusterBusy,
            _ if status.is_server_error() => FailureKind::Indeterminate,
            _ => FailureKind::Permanent,
        };
        let mut error = Error::new(
            ErrorKind::InvalidAnswer,
            format!("{endpoint} returned {status} without a Campanile error body"),
        );
        error.proxy_rejection = matches!(status.as_u16(), 400 | 413 | 422).then_some(ProxyRejection::Unexplained);
        return Err(Failure { error, kind, retry_after });
    };
    let kind = match problem.code.as_str() {
        // `events_gone` and `rate_limited` are local to a node too: a restarted node has fewer events, and each node
        // limits request rates on its own.
        "no_leader" | "not_ready" | "clock_skew" | "shutting_down" | "events_gone" | "rate_limited" | "disk_full" => {
            FailureKind::NodeUnavailable
        }
        "overloaded" | "catching_up" => FailureKind::ClusterBusy,
        "outcome_unknown" | "internal" => FailureKind::Indeterminate,
        _ => FailureKind::Permanent,
    };
    Err(Failure { error: Error::refused(problem), kind, retry_after })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(status: u16, code: &str) -> Bytes {
        let text = format!(
            r#"{{"type":"/v1/errors/{code}","title":"t","status":{status},"code":"{code}","detail":"d","retryable":true}}"#
        );
        text.into()
    }

    #[test]
    fn error_codes_map_to_failure_kinds() {
        for (status, code, kind) in [
            (503, "no_leader", FailureKind::NodeUnavailable),
            (503, "shutting_down", FailureKind::NodeUnavailable),
            (410, "events_gone", FailureKind::NodeUnavailable),
            (503, "overloaded", FailureKind::ClusterBusy),
            (429, "overloaded", FailureKind::ClusterBusy),
            (503, "catching_up", FailureKind::ClusterBusy),
            (429, "rate_limited", FailureKind::NodeUnavailable),
            (503, "outcome_unknown", FailureKind::Indeterminate),
            (500, "internal", FailureKind::Indeterminate),
            (412, "version_mismatch", FailureKind::Permanent),
            (503, "disk_full", FailureKind::NodeUnavailable),
            (429, "quota_exceeded", FailureKind::Permanent),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            let failure =
                classify_response(status, &HeaderMap::new(), problem(status.as_u16(), code), "x").unwrap_err();
            assert_eq!(failure.kind, kind, "{code}");
            assert_eq!(failure.error.code(), Some(code));
        }
    }

    #[test]
    fn a_foreign_5xx_is_indeterminate_and_a_foreign_4xx_is_permanent() {
        let failure = classify_response(StatusCode::BAD_GATEWAY, &HeaderMap::new(), "<html>".into(), "x").unwrap_err();
        assert_eq!((failure.kind, failure.error.kind()), (FailureKind::Indeterminate, ErrorKind::InvalidAnswer));
        let failure = classify_response(StatusCode::NOT_FOUND, &HeaderMap::new(), Bytes::new(), "x").unwrap_err();
        assert_eq!(failure.kind, FailureKind::Permanent);
    }

    #[test]
    fn retry_after_is_read_in_seconds() {
        let mut headers = HeaderMap::new();
        headers.insert(RETRY_AFTER, HeaderValue::from_static("7"));
        let failure =
            classify_response(StatusCode::TOO_MANY_REQUESTS, &headers, problem(429, "overloaded"), "x").unwrap_err();
        assert_eq!(failure.retry_after, Some(Duration::from_secs(7)));
    }
}
