//! One call: a request as the API understands it, its answer, and what an answer or a broken connection proves about
//! the request's effect. Pure; sending is [`crate::sender`]'s business.

use std::time::Duration;

use bytes::Bytes;
use campanile_model::api::Problem;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, ErrorKind, Result};

/// What happens when a request is carried out twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Idempotency {
    /// It only reads.
    ReadOnly,
    /// The second time changes nothing.
    Idempotent,
    /// The second time does it again, or gets an answer that misleads.
    NonIdempotent,
}

/// A request before it is given to an endpoint.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub method: Method,
    /// Path and query, already encoded.
    pub target: String,
    pub idempotency: Idempotency,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// The cluster may need this long to answer; the client's own limits are raised to it.
    pub min_timeout: Duration,
    /// A node waits this long for something new to say; the call may take as much longer.
    pub long_poll: Duration,
    /// Its answer is of no use later than this; the client's own limits are lowered to it.
    pub max_timeout: Duration,
}

impl Call {
    pub fn new(method: Method, target: String, idempotency: Idempotency) -> Self {
        let (headers, body) = (HeaderMap::new(), Bytes::new());
        let (min_timeout, long_poll, max_timeout) = (Duration::ZERO, Duration::ZERO, Duration::MAX);
        Self { method, target, idempotency, headers, body, min_timeout, long_poll, max_timeout }
    }

    pub fn get(target: String) -> Self {
        Self::new(Method::GET, target, Idempotency::ReadOnly)
    }

    pub fn json(self, body: &impl Serialize) -> Result<Self> {
        let body = serde_json::to_vec(body)
            .map_err(|error| Error::new(ErrorKind::InvalidRequest, "the body is not JSON").with_source(error))?;
        Ok(self.raw("application/json", body.into()))
    }

    pub fn raw(mut self, content_type: &'static str, body: Bytes) -> Self {
        self.headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        self.body = body;
        self
    }

    pub fn header(mut self, name: HeaderName, value: &str) -> Result<Self> {
        let value = HeaderValue::from_str(value).map_err(|error| {
            Error::new(ErrorKind::InvalidRequest, format!("{value:?} cannot be the value of header {name}"))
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

    /// With a key, repeating the call is safe; without, it stays as it is.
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

/// A successful answer.
#[derive(Debug)]
pub(crate) struct Reply {
    pub body: Bytes,
}

impl Reply {
    pub fn json<T: DeserializeOwned>(&self) -> Result<T> {
        serde_json::from_slice(&self.body).map_err(|error| {
            Error::new(ErrorKind::InvalidAnswer, format!("the answer is not what this client knows: {error}"))
                .with_source(error)
        })
    }

    pub fn text(&self) -> Result<String> {
        String::from_utf8(self.body.to_vec())
            .map_err(|error| Error::new(ErrorKind::InvalidAnswer, "the answer is not text").with_source(error))
    }
}

/// A try that brought no answer to hand on.
#[derive(Debug)]
pub(crate) struct Failure {
    pub error: Error,
    pub kind: FailureKind,
    /// The node asked for this pause.
    pub retry_after: Option<Duration>,
}

impl Failure {
    pub fn new(kind: FailureKind, error: Error) -> Self {
        Self { error, kind, retry_after: None }
    }
}

/// What a failed try proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// Trying again is useless.
    Permanent,
    /// Nothing was done, and another node may be able to.
    NodeUnavailable,
    /// Nothing was done, and all of the cluster is busy for now.
    ClusterBusy,
    /// It may have been done.
    Indeterminate,
}

/// Reads an answer.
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
        // Not ours: a proxy, or another program on that port. A server error of either proves nothing.
        let kind = if status.is_server_error() { FailureKind::Indeterminate } else { FailureKind::Permanent };
        let error = Error::new(ErrorKind::InvalidAnswer, format!("{endpoint} answered {status} without a problem"));
        return Err(Failure { error, kind, retry_after });
    };
    let kind = match problem.code.as_str() {
        // A node that was restarted remembers fewer events than others, and each counts by itself who asks too fast.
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
