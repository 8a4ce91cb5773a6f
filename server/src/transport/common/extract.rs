//! Extracts bodies, query parameters, headers and page tokens from requests. Bodies are bounded in size and time.
//! Invalid input becomes a problem response.

use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Path, Query, Request};
use axum::http::request::Parts;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use campanile_model::api::{Change, Settled, Written};
use campanile_model::json::{MAX_DEPTH, check, object};
use campanile_model::{Code, Idempotency, PutMode, Rejection, TaskName, limits};
use campanile_seam::{self as seam, knob};
use http::HeaderMap;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::definition::json_errors::{humanize, invalid_body, invalid_json};
use crate::service::{Consistency, ServiceError};

/// Reads a body of at most `max` bytes, within the request read timeout.
pub async fn body(body: Body, max: usize) -> Result<Bytes, ServiceError> {
    match within_read_timeout(Limited::new(body, max).collect()).await? {
        Ok(collected) => Ok(collected.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(too_large(max)),
        Err(error) => Err(unreadable(error)),
    }
}

/// Fails if reading a body takes longer than the request read timeout.
pub async fn within_read_timeout<T>(reading: impl Future<Output = T>) -> Result<T, ServiceError> {
    seam::timeout(limits::REQUEST_READ.to_std(), reading).await.ok_or_else(too_slow)
}

fn too_slow() -> ServiceError {
    ServiceError::new(Code::RequestTimeout, format!("the body did not arrive within {}", limits::REQUEST_READ))
}

fn unreadable(error: impl std::fmt::Display) -> ServiceError {
    ServiceError::new(Code::MalformedJson, format!("cannot read the whole body: {error}"))
}

/// Reads the next part of a body, within the read timeout of a request that began at `started`.
pub async fn next_chunk(body: &mut Body, clock: &seam::Clock, started: Instant) -> Result<Option<Bytes>, ServiceError> {
    let left = limits::REQUEST_READ.to_std().saturating_sub(clock.instant().saturating_duration_since(started));
    let frame = seam::timeout(left, body.frame()).await.filter(|_| !left.is_zero()).ok_or_else(too_slow)?;
    Ok(frame.transpose().map_err(unreadable)?.map(|frame| frame.into_data().unwrap_or_default()))
}

pub fn too_large(max: usize) -> ServiceError {
    ServiceError::new(Code::BodyTooLarge, format!("the body is larger than {max} bytes"))
}

/// Reads and drops up to `remaining` bytes of a body, for at most `timeout`, so that the client can finish sending and
/// then read the response.
pub async fn discard(body: &mut Body, mut remaining: usize, timeout: Duration) {
    let reading = async {
        while let Some(Ok(frame)) = body.frame().await {
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            match remaining.checked_sub(bytes) {
                Some(rest) => remaining = rest,
                None => break,
            }
        }
    };
    // A client that sends more, or too slowly, loses its connection.
    let _ = seam::timeout(timeout, reading).await;
}

/// Reads a JSON object of at most [`limits::BODY_BYTES`], ignoring the fields named in `read_only`.
pub async fn json<T: DeserializeOwned>(request: Body, read_only: &[&str]) -> Result<T, ServiceError> {
    read_json(&body(request, limits::BODY_BYTES).await?, read_only)
}

/// Parses a JSON object from a body that is already in memory, ignoring the fields named in `read_only`.
pub fn read_json<T: DeserializeOwned>(bytes: &[u8], read_only: &[&str]) -> Result<T, ServiceError> {
    let Some(mut fields) = check(bytes, MAX_DEPTH).map_err(|error| ServiceError(invalid_json(error)))?.fields() else {
        return Err(ServiceError::new(Code::InvalidField, "the body must be a JSON object"));
    };
    fields.retain(|name, _| !read_only.contains(&name.as_str()));
    serde_path_to_error::deserialize(object(fields)).map_err(|error| ServiceError(invalid_body(error)))
}

/// Extractor for requests that take no body. It accepts an empty body or `{}`.
pub struct NoBody;

impl<S: Send + Sync> FromRequest<S> for NoBody {
    type Rejection = ServiceError;

    async fn from_request(request: Request, _: &S) -> Result<Self, ServiceError> {
        let bytes = body(request.into_body(), limits::BODY_BYTES).await?;
        if !bytes.is_empty() {
            let Empty {} = read_json(&bytes, &[])?;
        }
        Ok(Self)
    }
}

/// Extractor for query parameters. Unknown ones are rejected, so that a misspelt filter is not silently ignored.
pub struct Params<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Params<T> {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ServiceError> {
        Self::from_uri(&parts.uri)
    }
}

impl<T: DeserializeOwned> Params<T> {
    /// Parses some of the parameters of a request's query.
    pub fn parse(query: &str) -> Result<Self, ServiceError> {
        let uri = format!("/?{query}").parse();
        Self::from_uri(&uri.map_err(|_| ServiceError::new(Code::InvalidField, "the query is malformed"))?)
    }

    fn from_uri(uri: &http::Uri) -> Result<Self, ServiceError> {
        // The decoder would silently replace invalid bytes.
        if percent_decode_str(uri.query().unwrap_or_default()).decode_utf8().is_err() {
            return Err(ServiceError::new(
                Code::InvalidField,
                "in the query: the percent-encoded bytes are not valid UTF-8",
            ));
        }
        let Query(params) = Query::try_from_uri(uri).map_err(|error| {
            let message = std::error::Error::source(&error).map_or_else(|| error.to_string(), ToString::to_string);
            let message = humanize(&message);
            let code = if message.contains("unknown field") { Code::UnknownField } else { Code::InvalidField };
            let (field, reason) = match message.split_once(": ") {
                Some((field, reason)) if !field.contains(' ') => (Some(field), reason),
                _ => {
                    let duplicate = message.strip_prefix("duplicate field `").and_then(|rest| rest.strip_suffix('`'));
                    (duplicate, message.as_str())
                }
            };
            let reason = match reason {
                "invalid digit found in string" | "cannot parse integer from empty string" => "not a whole number",
                "number too large to fit in target type" => "the number is too large",
                "provided string was not `true` or `false`" => "not true or false",
                reason => reason.strip_suffix(", there are no fields").unwrap_or(reason),
            };
            // An unescaped `+` in a UTC offset is decoded as a space.
            let has_plus = reason.contains("RFC 3339") && uri.query().is_some_and(|query| query.contains('+'));
            let hint = if has_plus { "; in a URL, + is written %2B" } else { "" };
            let rejection = Rejection::new(code, format!("in the query: {reason}{hint}"));
            ServiceError(match field {
                Some(field) => rejection.with_field(field),
                None => rejection,
            })
        })?;
        Ok(Self(params))
    }
}

/// An empty object: the query of a request without parameters, or the body of a request that takes none.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Empty {}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct ReadParams {
    /// `stale` reads this node's local state, which may lag behind the leader
    #[serde(default)]
    pub consistency: Consistency,
}

/// The query of a list whose page size is fixed.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct PageTokenParams {
    pub page_token: Option<String>,
}

/// The query of a list without filters.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct PageParams {
    pub limit: Option<usize>,
    pub page_token: Option<String>,
}

/// The query of a list without filters that may be read stale.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(all(test, feature = "openapi"), derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub struct PageReadParams {
    pub limit: Option<usize>,
    pub page_token: Option<String>,
    #[serde(default)]
    pub consistency: Consistency,
}

/// Extractor for path parameters.
pub struct Segments<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Segments<T> {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ServiceError> {
        let Path(segments) = Path::from_request_parts(parts, state)
            .await
            .map_err(|error| ServiceError::new(Code::InvalidField, format!("path: {}", error.body_text())))?;
        Ok(Self(segments))
    }
}

/// The path parameters of a named resource in a namespace: a task, queue, worker or secret.
#[derive(Deserialize)]
pub struct ResourcePath {
    ns: String,
    name: String,
}

impl ResourcePath {
    pub fn task(self) -> TaskName {
        TaskName { namespace: self.ns, name: self.name }
    }

    /// Returns the namespace and the name.
    pub fn parts(self) -> (String, String) {
        (self.ns, self.name)
    }
}

/// Derives the mode of a `PUT` from `If-Match` and `If-None-Match`. `if_version` is the version chosen from the result
/// of [`if_match`].
pub fn put_mode(headers: &HeaderMap, if_version: Option<u32>) -> Result<PutMode, ServiceError> {
    match (headers.get(IF_MATCH), headers.get(IF_NONE_MATCH)) {
        (None, None) => Ok(PutMode::Upsert),
        (None, Some(value)) if value == "*" => Ok(PutMode::Create),
        (Some(_), None) => Ok(if_version.map_or(PutMode::Update, PutMode::UpdateVersion)),
        _ => Err(ServiceError::field(
            Code::InvalidField,
            "If-None-Match",
            "send either If-Match with a version or *, or If-None-Match: *, but not both",
        )),
    }
}

/// Returns the versions that `If-Match` allows, written as `"3"`, `W/"3"` (compressing proxies weaken ETags) or a bare
/// 3. The list is empty if the header is absent or `*`.
pub fn if_match(headers: &HeaderMap) -> Result<Vec<u32>, ServiceError> {
    let lines: Vec<_> = headers.get_all(IF_MATCH).iter().map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
    let list = lines.join(",");
    if lines.is_empty() || list.trim() == "*" {
        return Ok(Vec::new());
    }
    let version = |tag: &str| {
        let tag = tag.strip_prefix("W/").unwrap_or(tag);
        tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"')).unwrap_or(tag).parse().ok()
    };
    // Skip empty items, which are allowed, and foreign tags, which never match (RFC 9110, sections 5.6.1 and 13.1.1).
    let versions: Vec<u32> = list.split(',').map(str::trim).filter_map(version).collect();
    if versions.is_empty() {
        return Err(ServiceError::field(
            Code::InvalidField,
            "If-Match",
            format!("{list:?} is not a task version, such as \"3\""),
        ));
    }
    Ok(versions)
}

/// Rejects conditional headers that the handler does not evaluate. Ignoring one would make a conditional write
/// unconditional.
pub fn reject_conditions(headers: &HeaderMap, conditions: &[&str]) -> Result<(), ServiceError> {
    match conditions.iter().find(|name| headers.contains_key(**name)) {
        Some(name) => {
            Err(ServiceError::field(Code::InvalidField, *name, "this request does not support this conditional header"))
        }
        None => Ok(()),
    }
}

/// Extractor for requests that evaluate no conditional headers.
pub struct Unconditional;

impl<S: Send + Sync> FromRequestParts<S> for Unconditional {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ServiceError> {
        reject_conditions(&parts.headers, &["If-Match", "If-None-Match"]).map(|()| Self)
    }
}

/// Returns the response to a write of a named definition.
pub fn written(written: Written) -> (http::StatusCode, axum::Json<Written>) {
    (
        if written.change == Change::Created { http::StatusCode::CREATED } else { http::StatusCode::OK },
        axum::Json(written),
    )
}

/// Returns the response to one page of a replay, a cancellation or a purge.
pub fn settled(list: &str, (mut settled, next): (Settled, Option<Vec<u8>>)) -> axum::Json<Settled> {
    settled.next_page_token = next.map(|position| page_token(list, &position));
    axum::Json(settled)
}

/// Returns the `Idempotency-Key`, if any, with a fingerprint of the request.
pub fn idempotency(headers: &HeaderMap, request: &[&[u8]]) -> Result<Option<Idempotency>, ServiceError> {
    let key = idempotency_key(headers)?;
    Ok(key.map(|key| Idempotency { key, fingerprint: fingerprint(request) }))
}

pub fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>, ServiceError> {
    let Some(value) = headers.get("idempotency-key") else { return Ok(None) };
    check_idempotency_key("Idempotency-Key", value.as_bytes()).map(Some)
}

/// Validates an idempotency key. Errors point to `field`.
pub fn check_idempotency_key(field: &str, key: &[u8]) -> Result<String, ServiceError> {
    let key = str::from_utf8(key).ok().filter(|key| key.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\t')));
    let key = key.ok_or_else(|| ServiceError::field(Code::InvalidField, field, "the key is not ASCII text"))?;
    if key.is_empty() {
        return Err(ServiceError::field(Code::InvalidField, field, "the key is empty"));
    }
    if key.len() > limits::IDEMPOTENCY_KEY_BYTES {
        let message = format!("the key has {} bytes, the limit is {}", key.len(), limits::IDEMPOTENCY_KEY_BYTES);
        return Err(ServiceError::field(Code::LimitExceeded, field, message));
    }
    Ok(key.to_owned())
}

/// Hashes the parts of a request, to detect an idempotency key that is reused for another request.
pub fn fingerprint(request: &[&[u8]]) -> u128 {
    let mut hash = xxhash_rust::xxh3::Xxh3::new();
    for part in request {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.digest128()
}

/// Returns the request's `traceparent`. A malformed one counts as absent (W3C Trace Context, 3.2). The
/// `tracestate` is appended after a space.
pub fn trace(headers: &HeaderMap) -> Option<String> {
    let mut all = headers.get_all("traceparent").iter();
    let (Some(parent), None) = (all.next(), all.next()) else { return None };
    let parent = parent.to_str().ok().filter(|parent| campanile_model::text::is_traceparent(parent))?;
    // If the list is too long, drop whole entries from its end.
    let entries =
        headers.get_all("tracestate").iter().filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(','));
    let mut trace = parent.to_owned();
    for entry in entries.map(str::trim).filter(|entry| entry.contains('=')) {
        if trace.len() - parent.len() + entry.len() > limits::TRACESTATE_BYTES {
            break;
        }
        trace.extend([if trace.len() == parent.len() { " " } else { "," }, entry]);
    }
    Some(trace)
}

/// Validates the requested page size, or returns the default.
pub fn page_size(limit: Option<usize>) -> usize {
    limit.unwrap_or(knob!(PageItems, limits::PAGE_ITEMS_DEFAULT))
}

/// Encodes a position as an opaque page token. Its checksum ties it to `list`, which names the list and its filters.
pub fn page_token(list: &str, position: &[u8]) -> String {
    let mut bytes = checksum(list, position).to_be_bytes().to_vec();
    bytes.extend_from_slice(position);
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Decodes the position in a page token. Fails if the token was issued for another list or other filters.
pub fn page_position(list: &str, token: Option<&str>) -> Result<Option<Vec<u8>>, ServiceError> {
    let Some(token) = token else { return Ok(None) };
    let position = URL_SAFE_NO_PAD.decode(token).ok().and_then(|bytes| {
        let (stored, position) = bytes.split_first_chunk::<4>()?;
        (u32::from_be_bytes(*stored) == checksum(list, position)).then(|| position.to_vec())
    });
    match position {
        Some(position) => Ok(Some(position)),
        None => Err(ServiceError::field(
            Code::InvalidPageToken,
            "page_token",
            "the token was not issued for this list with these filters",
        )),
    }
}

fn checksum(list: &str, position: &[u8]) -> u32 {
    let mut hash = crc32fast::Hasher::new();
    hash.update(list.as_bytes());
    hash.update(&[0]);
    hash.update(position);
    hash.finalize()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use std::collections::BTreeMap;

    use campanile_model::Timestamp;

    use super::*;

    #[test]
    fn queries_must_decode_to_utf8() {
        let decodes_to_utf8 = |query: &str| percent_decode_str(query).decode_utf8().is_ok();
        assert!(
            ["", "prefix=a%20b&label=%C3%BC%3d1", "a=%", "a=%zz", "a=100%&b=%C3%A9"].into_iter().all(decodes_to_utf8)
        );
        assert!(!["prefix=%ff", "a=%C3", "a=%C3x%BC", "a=%C3&b=%BC"].into_iter().any(decodes_to_utf8));
    }

    async fn query_error<T: DeserializeOwned>(uri: &str) -> Rejection {
        let (mut parts, ()) = http::Request::builder().uri(uri).body(()).unwrap().into_parts();
        let Err(ServiceError(rejection)) = Params::<T>::from_request_parts(&mut parts, &()).await else {
            panic!("{uri} was accepted");
        };
        rejection
    }

    #[tokio::test]
    async fn query_errors_are_readable() {
        let word = query_error::<ReadParams>("/?consistency=maybe").await;
        assert!(word.message.contains("unknown word `maybe`, expected `linearizable`"), "{word}");
        let instant = query_error::<BTreeMap<String, Timestamp>>("/?after=2026-12-01T09:00:00+01:00").await;
        assert!(instant.message.ends_with("+ is written %2B"), "{instant}");
        assert_eq!(instant.field.as_deref(), Some("after"));
    }

    #[test]
    fn page_tokens_belong_to_their_list() {
        let token = page_token("tasks?prefix=a", b"position");
        assert_eq!(page_position("tasks?prefix=a", Some(&token)).unwrap().as_deref(), Some(&b"position"[..]));
        for (list, token) in
            [("tasks?prefix=b", token.as_str()), ("tasks?prefix=a", "AAAA"), ("tasks", "%%%"), ("tasks", "")]
        {
            assert_eq!(page_position(list, Some(token)).unwrap_err().0.code, Code::InvalidPageToken, "{token}");
        }
    }

    #[test]
    fn versions_are_read_with_and_without_quotes() {
        let header = |name: &str, value: &'static str| {
            HeaderMap::from_iter([(name.parse().unwrap(), HeaderValue::from_static(value))])
        };
        for (value, versions) in
            [("\"3\"", &[3][..]), ("3", &[3]), ("W/\"3\"", &[3]), ("\"1\", , W/\"2\"", &[1, 2]), ("*", &[])]
        {
            assert_eq!(if_match(&header("if-match", value)).unwrap(), versions, "{value}");
        }
        assert!(if_match(&header("if-match", "\"abc\"")).is_err() && if_match(&header("if-match", "")).is_err());
        assert!(matches!(put_mode(&header("if-match", "3"), Some(3)), Ok(PutMode::UpdateVersion(3))));
        assert!(matches!(put_mode(&header("if-match", "*"), None), Ok(PutMode::Update)));
        assert!(matches!(put_mode(&header("if-none-match", "*"), None), Ok(PutMode::Create)));
        assert!(put_mode(&header("if-none-match", "\"3\""), None).is_err());
    }

    #[test]
    fn only_a_valid_trace_is_kept() {
        let valid = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let extracted = |parent: &str, state: &str| {
            let headers = [("traceparent", parent), ("tracestate", state)];
            trace(&headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).into_iter().collect())
        };
        assert_eq!(extracted(valid, "a=1, b=2"), Some(format!("{valid} a=1,b=2")));
        assert_eq!(extracted(valid, &format!("a=1,b={}", "x".repeat(600))), Some(format!("{valid} a=1")));
        let zero_trace = format!("00-{}-b7ad6b7169203331-01", "0".repeat(32));
        for invalid in [valid.replacen("00", "ff", 1), valid.replace("b7ad6b7169203331", &"0".repeat(16)), zero_trace] {
            assert_eq!(extracted(&invalid, "a=1"), None, "{invalid}");
        }
    }

    #[test]
    fn unsupported_conditional_headers_are_rejected() {
        let headers = HeaderMap::from_iter([(IF_MATCH, HeaderValue::from_static("\"3\""))]);
        assert!(reject_conditions(&headers, &["If-None-Match"]).is_ok());
        let rejection = reject_conditions(&headers, &["If-Match", "If-None-Match"]).unwrap_err().0;
        assert_eq!((rejection.code, rejection.field.as_deref()), (Code::InvalidField, Some("If-Match")));
    }
}
