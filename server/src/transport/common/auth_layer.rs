//! Middleware that authenticates every request, and has the service admit it before its body is read.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::{FromRequestParts, MatchedPath, RawPathParams, Request};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use campanile_model::{Actor, Code, Rejection, limits};
use campanile_seam::tls::PeerCertificate;
use futures::StreamExt;
use http::Method;
use http::header::{CONTENT_TYPE, EXPECT, HeaderMap};
use http::request::Parts;
use http_body_util::BodyExt;

use super::extract::{discard, too_large};
use super::{Api, credentials, csrf, forwarded};
use crate::auth::{Credentials, Denial, Principal, hide_tokens};
use crate::service::ServiceError;
use crate::service::operations::Requirement::{self, Public};
use crate::service::operations::{self as op, Operation};

/// The peer address of the request's connection, stored as a request extension.
#[derive(Clone, Copy, Debug)]
pub struct PeerIp(pub IpAddr);

/// What a caller was denied, if the request's body names it instead of its path. Stored as a response extension.
#[derive(Clone, Default)]
pub struct DeniedResources(pub BTreeSet<String>);

/// How often a caller's permission is rechecked during a stream. A `GET` that takes this long is rechecked too.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How much of a rejected request's body is read, and for how long. HTTP/2 clients lose a response that arrives before
/// they have finished sending.
pub const DISCARD_BYTES: usize = 64 << 10;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Passes a request to its handler with the caller's `Principal` attached, or rejects it.
pub async fn authorize_request(api: &Api, request: Request, next: Next) -> Response {
    let (mut parts, mut body) = request.into_parts();
    let route = parts.extensions.get::<MatchedPath>().cloned();
    // `HEAD` has the same requirement as `GET`.
    let method = if parts.method == Method::HEAD { Method::GET } else { parts.method.clone() };
    let listed = route.as_ref().and_then(|route| op::find(method.as_str(), route.as_str()));
    if listed.is_none() {
        discard_body(&parts, &mut body, DISCARD_BYTES).await;
    }
    let Some(route) = route else {
        return ServiceError::new(Code::NotFound, format!("there is no route for {}", parts.uri.path()))
            .into_response();
    };
    let mut namespace = None;
    let mut resource = None;
    for (name, value) in RawPathParams::from_request_parts(&mut parts, &()).await.iter().flatten() {
        (if name == "ns" { &mut namespace } else { &mut resource }).get_or_insert_with(|| hide_tokens(value));
    }
    let operation = listed.unwrap_or(&op::UNKNOWN);
    let action = [method.as_str(), " ", route.as_str()].concat();
    let resource = resource.unwrap_or_default();
    let info = RequestInfo { namespace, resource, ..RequestInfo::new(api, &parts, action, operation) };
    let admitting = async { info.admit(api, &parts, info.authenticate(api, &parts).await?).await };
    let caller = match admitting.await {
        Ok(caller) => caller,
        Err(error) => {
            discard_body(&parts, &mut body, DISCARD_BYTES).await;
            return error.into_response();
        }
    };
    if listed.is_none() {
        let message = format!("{} does not support {}", parts.uri.path(), parts.method);
        return ServiceError::new(Code::MethodNotAllowed, message).into_response();
    }
    // Reject a body whose declared length is too large without waiting for all of it.
    // A hook does that itself, to count the refusal.
    let max_bytes = operation.body_bytes;
    let is_hook = operation.name == op::RECEIVE_HOOK.name;
    if !is_hook && body.size_hint().lower() > max_bytes as u64 {
        discard_body(&parts, &mut body, max_bytes).await;
        return too_large(max_bytes).into_response();
    }
    // Batches and hooks have their own admission control.
    let is_batch = [op::CREATE_BATCH.name, op::TRIGGER_BATCH.name].contains(&operation.name);
    let permit = if is_batch || is_hook { Ok(None) } else { api.bodies.admit(&api.service.caller_key(&caller), &body) };
    let body = match permit {
        Ok(None) => body,
        // The permit lives only as long as the body, so a handler that then waits (a long poll) does not block other
        // requests.
        Ok(Some(permit)) => Body::new(body.map_frame(move |frame| {
            let _permit = &permit;
            frame
        })),
        Err(error) => {
            discard_body(&parts, &mut body, DISCARD_BYTES).await;
            return error.into_response();
        }
    };
    parts.extensions.insert(info.annotate(&caller, &parts.headers));
    let started = api.service.clock.instant();
    let response = next.run(Request::from_parts(parts, body)).await;
    let error_code = response.extensions().get::<Code>().copied();
    if let Some(DeniedResources(names)) = response.extensions().get::<DeniedResources>() {
        for name in names {
            let info = RequestInfo { resource: hide_tokens(name), ..info.clone() };
            info.record_denial(api, &caller.to_string(), Code::Forbidden);
        }
    } else if let Some(code @ (Code::Unauthenticated | Code::Forbidden)) = error_code {
        // The service or the leader denied the request.
        info.record_denial(api, &caller.to_string(), code);
    }
    // The caller may have lost the permission during a long wait.
    if method == Method::GET
        && api.service.clock.instant().saturating_duration_since(started) >= RECHECK_INTERVAL
        && let Err(rejection) = info.recheck(api, &caller)
    {
        info.record_denial(api, &caller.to_string(), rejection.code);
        return ServiceError(rejection).into_response();
    }
    if response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream") {
        return response
            .map(|body| Body::from_stream(body.into_data_stream().take_until(info.until_denied(api.clone(), caller))));
    }
    response
}

/// Reads and drops the body of a rejected request. A client that sent `Expect` has not sent its body, so nothing is
/// read.
pub async fn discard_body(parts: &Parts, body: &mut Body, max_bytes: usize) {
    if !parts.headers.contains_key(EXPECT) {
        discard(body, max_bytes, DISCARD_TIMEOUT).await;
    }
}

/// The parts of a request that authorization and the audit log need.
#[derive(Clone)]
pub struct RequestInfo {
    /// Method and route.
    action: String,
    pub operation: &'static Operation,
    pub namespace: Option<String>,
    /// The path parameter other than the namespace, if any.
    pub resource: String,
    source: Option<IpAddr>,
    /// The `Campanile-Reason` header.
    reason: Option<String>,
    request_id: Option<String>,
}

impl RequestInfo {
    /// Describes a request whose namespace and resource are not known yet.
    pub fn new(api: &Api, parts: &Parts, action: String, operation: &'static Operation) -> Self {
        let peer = parts.extensions.get::<PeerIp>();
        let source = peer.map(|PeerIp(peer)| forwarded::client(*peer, &parts.headers, &api.trusted_proxies));
        let reason = audit_header(&parts.headers, REASON);
        let request_id = audit_header(&parts.headers, REQUEST_ID);
        Self { action, operation, namespace: None, resource: String::new(), source, reason, request_id }
    }

    /// Identifies the caller. Records a denial in the audit log.
    pub async fn authenticate(&self, api: &Api, parts: &Parts) -> Result<Principal, ServiceError> {
        // An in-process caller is already authenticated.
        if let Some(principal) = parts.extensions.get::<Principal>() {
            return Ok(principal.clone());
        }
        if self.operation.requirement == Public {
            return Ok(Principal::anonymous().with_address(self.source));
        }
        let service = &api.service;
        let token = credentials::token(&parts.headers);
        if let Some(token) = token {
            service.auth.fetch_missing_key(token, self.source, service.clock.instant()).await;
        }
        let credentials =
            Credentials { token, certificate: parts.extensions.get::<PeerCertificate>(), from: self.source };
        let identity =
            service.auth.identify(&service.replica, credentials, service.clock.now(), service.clock.instant());
        // The console asks for its session to learn whether it must show the sign-in page.
        let only_asks = token.is_none() && self.operation.name == crate::service::operations::GET_SESSION.name;
        identity.await.map_err(|(name, error)| {
            if !only_asks {
                self.record_denial(api, &name, error.0.code);
            }
            error
        })
    }

    /// Authorizes an authenticated caller. Records a denial in the audit log.
    pub async fn admit(&self, api: &Api, parts: &Parts, caller: Principal) -> Result<Principal, ServiceError> {
        // Public routes, such as health checks, skip the rate limits and the CSRF checks.
        if self.operation.requirement == Public {
            return Ok(caller);
        }
        let admitted = self.authorize(api, parts, caller.with_address(self.source)).await;
        admitted.inspect_err(|error| self.record_denial(api, &caller.to_string(), error.0.code))
    }

    /// Adds to a caller what the request's headers say for the audit log.
    pub fn annotate(&self, caller: &Principal, headers: &HeaderMap) -> Principal {
        caller.with_request_info(self.reason.clone(), self.request_id.clone(), audit_header(headers, USER))
    }

    /// Applies the CSRF checks, and has the service admit an authenticated caller.
    async fn authorize(&self, api: &Api, parts: &Parts, caller: Principal) -> Result<Principal, ServiceError> {
        let auth_enabled = api.service.auth.is_enabled();
        match self.source {
            Some(_) if !auth_enabled => {
                csrf::check_origin(parts).and_then(|()| csrf::check_host(parts, api.names.as_deref()))
            }
            Some(_) if credentials::bearer(&parts.headers).is_none() => csrf::check_origin(parts),
            // A request through a host service's router has no address.
            None if !auth_enabled && !api.host_checks_origin => csrf::check_write_without_preflight(parts),
            _ => Ok(()),
        }?;
        let lacks_grants = caller.grants().is_empty();
        api.service.admit(self.operation, caller, self.namespace.as_deref()).await.map_err(|mut error| {
            let is_denial = matches!(error.0.code, Code::Forbidden | Code::NamespaceNotFound);
            let token = credentials::token(&parts.headers).filter(|_| is_denial && lacks_grants);
            if let Some(hint) = token.and_then(|token| api.service.auth.hint(token, api.service.clock.now())) {
                error.0.message += &format!(" ({hint})");
            }
            error
        })
    }

    pub fn record_denial(&self, api: &Api, caller: &str, code: Code) {
        let Self { action, namespace, resource, reason, request_id, .. } = self;
        let reason = reason.clone();
        let request_id = request_id.clone();
        let source = self.source.map(|source| source.to_string());
        let actor = Actor { name: caller.to_owned(), from: source, reason, request: request_id, groups: Vec::new() };
        let action = action.clone();
        let namespace = namespace.clone();
        let resource = resource.clone();
        api.service.auth.record_denial(Denial { actor, action, namespace, resource, code });
    }

    /// Checks that an admitted caller still has the permission.
    pub fn recheck(&self, api: &Api, caller: &Principal) -> Result<(), Rejection> {
        let Requirement::Permission(right) = self.operation.requirement else { return Ok(()) };
        let view = api.service.view();
        let now = api.service.clock.now();
        api.service.auth.reauthorize(&view, now, caller, right, self.namespace.as_deref())
    }

    /// Completes when the caller loses the permission.
    pub async fn until_denied(self, api: Api, caller: Principal) {
        while self.recheck(&api, &caller).is_ok() {
            api.service.clock.sleep(RECHECK_INTERVAL).await;
        }
    }
}

const REASON: &str = "campanile-reason";
const REQUEST_ID: &str = "x-request-id";
const USER: &str = "campanile-user";

/// Returns a header as text for the audit log: decoded as UTF-8, with tokens redacted, control characters replaced and
/// the length capped.
fn audit_header(headers: &HeaderMap, name: &str) -> Option<String> {
    let text = hide_tokens(&String::from_utf8_lossy(headers.get(name)?.as_bytes())).replace(char::is_control, " ");
    Some(text[..text.floor_char_boundary(limits::REASON_BYTES)].to_owned()).filter(|text| !text.is_empty())
}

/// Extracts the caller that [`authorize_request`] attached to the request.
impl<S: Send + Sync> FromRequestParts<S> for Principal {
    type Rejection = ServiceError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ServiceError> {
        let principal = parts.extensions.get::<Self>().cloned();
        principal.ok_or_else(|| ServiceError::new(Code::Internal, "the request did not pass through authentication"))
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn the_reason_header_is_utf8_and_sanitized() {
        let reason = |text: &str| {
            let value = HeaderValue::from_bytes(text.as_bytes()).unwrap();
            audit_header(&HeaderMap::from_iter([(REASON.parse().unwrap(), value)]), REASON)
        };
        assert_eq!(reason("Grund für alle").as_deref(), Some("Grund für alle"));
        assert_eq!(reason("a\u{9b}31m").as_deref(), Some("a 31m"));
        assert_eq!(reason(&"ü".repeat(limits::REASON_BYTES)).map(|text| text.len()), Some(limits::REASON_BYTES));
        assert_eq!(reason(""), None);
        let token = crate::auth::new_token("leaky").0;
        assert_eq!(reason(&format!("revoke {token}")).as_deref(), Some("revoke cmp_leaky_***"));
    }

    #[test]
    fn the_route_table_matches_the_openapi_document() {
        let document = crate::transport::http::openapi::read_document().unwrap();
        let paths = document["paths"].as_object().unwrap();
        let documented: BTreeSet<(String, String)> = paths
            .iter()
            .flat_map(|(path, methods)| {
                methods.as_object().unwrap().keys().map(|method| (method.to_uppercase(), path.clone()))
            })
            .collect();
        let undocumented = ["/v1/openapi.json", "/v1/errors/{code}", "/livez", "/readyz", "/metrics"];
        let listed = op::ALL
            .iter()
            .filter(|operation| !undocumented.contains(&operation.route) && operation.method != "OPTIONS");
        let listed: BTreeSet<(String, String)> =
            listed.map(|operation| (operation.method.to_owned(), operation.route.to_owned())).collect();
        assert_eq!(listed, documented);
    }

    /// The manual, and the tests of real nodes, read `permissions.txt`. `UPDATE_DOCS=1` writes it again.
    #[test]
    fn the_recorded_permissions_match_the_route_table() {
        let mut expected = String::new();
        for operation in op::ALL {
            let requires = match operation.requirement {
                Public => "nothing",
                Requirement::Authenticated => "token",
                Requirement::Permission(right) => right.as_str(),
            };
            for route in operation.routes() {
                expected += &format!("{} {route}: {requires}\n", operation.method);
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/permissions.txt");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, &expected).unwrap();
        }
        assert_eq!(std::fs::read_to_string(path).unwrap(), expected, "run with UPDATE_DOCS=1 to write {path}");
    }
}
