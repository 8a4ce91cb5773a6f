//! Middleware that authenticates, authorizes and rate-limits every request.
//!
//! [`ROUTES`] lists what each route requires. A route that is missing from it is never served. Tests check the table
//! against the OpenAPI document, and generate the route table of the access reference from it.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::{FromRequestParts, MatchedPath, RawPathParams, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use campanile_model::{Actor, Code, Rejection, Right, limits};
use campanile_seam::tls::PeerCertificate;
use futures::StreamExt;
use http::header::{AUTHORIZATION, CONTENT_TYPE, EXPECT, HeaderMap};
use http::request::Parts;
use http_body_util::BodyExt;

use super::extract::{discard, too_large};
use super::rate_limit::RequestClass;
use super::{Api, csrf, forwarded, rate_limit};
use crate::auth::{Credentials, Denial, Principal, hide_tokens};
use crate::service::ServiceError;

/// What a caller needs to use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// No credentials. The route reveals no tenant's data.
    Public,
    /// Any authenticated caller. The response is limited to what that caller may see.
    Authenticated,
    /// A permission in the path's namespace, or in all namespaces for a cluster-wide route.
    Permission(Right),
}

use Requirement::{Authenticated, Public};
use Right::{Access, Audit, Cluster, Namespaces, Observe, Operate, Read, Run, Work, Write};

/// The method, path and requirement of every route.
pub const ROUTES: &[(&str, &str, Requirement)] = &[
    ("GET", "/v1/namespaces", Authenticated),
    ("GET", "/v1/namespaces/{ns}", Requirement::Permission(Read)),
    ("PUT", "/v1/namespaces/{ns}", Requirement::Permission(Namespaces)),
    ("DELETE", "/v1/namespaces/{ns}", Requirement::Permission(Namespaces)),
    ("GET", "/v1/namespaces/{ns}/tasks", Requirement::Permission(Read)),
    ("POST", "/v1/namespaces/{ns}/tasks", Requirement::Permission(Write)),
    ("POST", "/v1/namespaces/{ns}/tasks:batch", Requirement::Permission(Write)),
    ("GET", "/v1/namespaces/{ns}/tasks/{name}", Requirement::Permission(Read)),
    ("PUT", "/v1/namespaces/{ns}/tasks/{name}", Requirement::Permission(Write)),
    ("DELETE", "/v1/namespaces/{ns}/tasks/{name}", Requirement::Permission(Write)),
    ("POST", "/v1/namespaces/{ns}/tasks/{name}/pause", Requirement::Permission(Write)),
    ("POST", "/v1/namespaces/{ns}/tasks/{name}/resume", Requirement::Permission(Write)),
    ("POST", "/v1/namespaces/{ns}/tasks/{name}/trigger", Requirement::Permission(Run)),
    ("GET", "/v1/namespaces/{ns}/tasks/{name}/preview", Requirement::Permission(Read)),
    ("GET", "/v1/namespaces/{ns}/tasks/{name}/runs", Requirement::Permission(Read)),
    ("GET", "/v1/namespaces/{ns}/tasks/{name}/ledger", Requirement::Permission(Read)),
    ("POST", "/v1/namespaces/{ns}/preview", Requirement::Permission(Read)),
    ("GET", "/v1/namespaces/{ns}/events", Requirement::Permission(Read)),
    ("GET", "/v1/namespaces/{ns}/runs/{id}", Requirement::Permission(Read)),
    ("GET", "/v1/namespaces/{ns}/runs/{id}/parts", Requirement::Permission(Read)),
    ("GET", "/v1/namespaces/{ns}/runs/{id}/logs", Requirement::Permission(Read)),
    ("GET", "/v1/namespaces/{ns}/runs/{id}/why", Requirement::Permission(Read)),
    ("POST", "/v1/namespaces/{ns}/runs/{id}/cancel", Requirement::Permission(Run)),
    ("POST", "/v1/namespaces/{ns}/runs/{id}/priority", Requirement::Permission(Run)),
    ("POST", "/v1/namespaces/{ns}/runs/{id}/retry", Requirement::Permission(Run)),
    ("POST", "/v1/namespaces/{ns}/runs/{id}/retry-now", Requirement::Permission(Run)),
    ("POST", "/v1/namespaces/{ns}/claims", Requirement::Permission(Work)),
    ("POST", "/v1/namespaces/{ns}/beats", Requirement::Permission(Work)),
    ("POST", "/v1/namespaces/{ns}/completions", Requirement::Permission(Work)),
    ("GET", "/v1/namespaces/{ns}/queues", Requirement::Permission(Read)),
    ("GET", "/v1/namespaces/{ns}/queues/{name}", Requirement::Permission(Read)),
    ("PUT", "/v1/namespaces/{ns}/queues/{name}", Requirement::Permission(Operate)),
    ("DELETE", "/v1/namespaces/{ns}/queues/{name}", Requirement::Permission(Operate)),
    ("GET", "/v1/namespaces/{ns}/queues/{name}/runs", Requirement::Permission(Read)),
    ("GET", "/v1/namespaces/{ns}/queues/{name}/dead", Requirement::Permission(Read)),
    ("POST", "/v1/namespaces/{ns}/queues/{name}/dead/replay", Requirement::Permission(Run)),
    ("POST", "/v1/namespaces/{ns}/queues/{name}/dead/purge", Requirement::Permission(Operate)),
    ("GET", "/v1/namespaces/{ns}/workers", Requirement::Permission(Read)),
    ("POST", "/v1/namespaces/{ns}/workers/{name}/pause", Requirement::Permission(Operate)),
    ("POST", "/v1/namespaces/{ns}/workers/{name}/drain", Requirement::Permission(Operate)),
    ("POST", "/v1/namespaces/{ns}/workers/{name}/resume", Requirement::Permission(Operate)),
    ("GET", "/v1/namespaces/{ns}/secrets", Requirement::Permission(Read)),
    ("PUT", "/v1/namespaces/{ns}/secrets/{name}", Requirement::Permission(Operate)),
    ("DELETE", "/v1/namespaces/{ns}/secrets/{name}", Requirement::Permission(Operate)),
    ("GET", "/v1/cluster", Requirement::Permission(Observe)),
    ("POST", "/v1/cluster/nodes", Requirement::Permission(Cluster)),
    ("DELETE", "/v1/cluster/nodes/{id}", Requirement::Permission(Cluster)),
    ("POST", "/v1/cluster/leader", Requirement::Permission(Cluster)),
    ("GET", "/v1/cluster/digest", Requirement::Permission(Observe)),
    ("GET", "/v1/whoami", Authenticated),
    ("GET", "/v1/tokens", Requirement::Permission(Access)),
    ("POST", "/v1/tokens", Requirement::Permission(Access)),
    ("DELETE", "/v1/tokens", Requirement::Permission(Access)),
    ("POST", "/v1/tokens/{name}/replace", Requirement::Permission(Access)),
    ("GET", "/v1/tokens/{name}", Requirement::Permission(Access)),
    ("DELETE", "/v1/tokens/{name}", Requirement::Permission(Access)),
    ("GET", "/v1/roles", Requirement::Permission(Access)),
    ("PUT", "/v1/roles/{name}", Requirement::Permission(Access)),
    ("DELETE", "/v1/roles/{name}", Requirement::Permission(Access)),
    ("GET", "/v1/audit", Requirement::Permission(Audit)),
    ("GET", "/v1/openapi.json", Public),
    ("GET", "/v1/errors/{code}", Public),
    ("GET", "/livez", Public),
    ("GET", "/readyz", Public),
    ("GET", "/metrics", Requirement::Permission(Observe)),
];

const BATCH_ROUTE: &str = "/v1/namespaces/{ns}/tasks:batch";

/// The peer address of the request's connection, stored as a request extension.
#[derive(Clone, Copy, Debug)]
pub struct PeerIp(pub IpAddr);

/// How often a caller's permission is rechecked during a stream. A `GET` that takes this long is rechecked too.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How much of a rejected request's body is read, and for how long. HTTP/2 clients lose a response that arrives before
/// they have finished sending.
const DISCARD_BYTES: usize = 64 << 10;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(1);

/// Passes a request to its handler with the caller's `Principal` attached, or rejects it.
pub async fn authorize_request(State(api): State<Api>, request: Request, next: Next) -> Response {
    let (mut parts, mut body) = request.into_parts();
    let route = parts.extensions.get::<MatchedPath>().map(|path| path.as_str().to_owned());
    // `HEAD` has the same requirement as `GET`.
    let method = if parts.method == http::Method::HEAD { "GET" } else { parts.method.as_str() }.to_owned();
    let matches_route = |entry: &&(&str, &str, Requirement)| entry.0 == method && Some(entry.1) == route.as_deref();
    let listed = ROUTES.iter().find(matches_route).map(|listed| listed.2);
    if listed.is_none() {
        discard_body(&parts, &mut body, DISCARD_BYTES).await;
    }
    let Some(route) = route else {
        return ServiceError::new(Code::NotFound, format!("there is no route for {}", parts.uri.path()))
            .into_response();
    };
    let path_params: Vec<(bool, String)> = match RawPathParams::from_request_parts(&mut parts, &()).await {
        Ok(params) => params.iter().map(|(name, value)| (name == "ns", hide_tokens(value))).collect(),
        Err(_) => Vec::new(),
    };
    let find = |namespace_wanted: bool| {
        path_params.iter().find(|(is_namespace, _)| *is_namespace == namespace_wanted).map(|(_, value)| value.clone())
    };
    let (namespace, resource) = (find(true), find(false).unwrap_or_default());
    let source = parts
        .extensions
        .get::<PeerIp>()
        .map(|PeerIp(peer)| forwarded::client(*peer, &parts.headers, &api.trusted_proxies));
    let (reason, request_id) = (audit_header(&parts.headers, REASON), audit_header(&parts.headers, REQUEST_ID));
    // Unlisted methods require authentication too, so that anonymous callers cannot probe for them.
    let requirement = listed.unwrap_or(Authenticated);
    if requirement != Public
        && let Some(token) = bearer(&parts.headers)
    {
        api.service.auth.fetch_missing_key(token, source, api.service.clock.instant()).await;
    }
    let class = RequestClass::of(
        &method,
        &route,
        if let Requirement::Permission(right) = requirement { Some(right) } else { None },
    );
    let info = RequestInfo {
        action: format!("{method} {route}"),
        requirement,
        class,
        namespace,
        resource,
        source,
        reason,
        request_id,
    };
    let caller = match info.admit(&api, &parts).await {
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
    let max_bytes = if route == BATCH_ROUTE { limits::BATCH_BODY_BYTES } else { limits::BODY_BYTES };
    if body.size_hint().lower() > max_bytes as u64 {
        discard_body(&parts, &mut body, max_bytes).await;
        return too_large(max_bytes).into_response();
    }
    // Batches have their own admission control.
    let permit =
        if route == BATCH_ROUTE { Ok(None) } else { api.bodies.admit(&caller_key(&api, &caller, source), &body) };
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
    parts.extensions.insert(caller.with_request_info(info.reason.clone(), info.request_id.clone()));
    let started = api.service.clock.instant();
    let response = next.run(Request::from_parts(parts, body)).await;
    let error_code = response.extensions().get::<Code>().copied();
    if let Some(code @ (Code::Unauthenticated | Code::Forbidden)) = error_code {
        // The service or the leader denied the request.
        info.record_denial(&api, &caller.to_string(), code);
    }
    // The caller may have lost the permission during a long wait.
    if method == "GET"
        && api.service.clock.instant().saturating_duration_since(started) >= RECHECK_INTERVAL
        && let Err(rejection) = info.recheck(&api, &caller)
    {
        info.record_denial(&api, &caller.to_string(), rejection.code);
        return ServiceError(rejection).into_response();
    }
    if response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream") {
        return response
            .map(|body| Body::from_stream(body.into_data_stream().take_until(info.until_denied(api, caller))));
    }
    response
}

/// Reads and drops the body of a rejected request. A client that sent `Expect` has not sent its body, so nothing is
/// read.
async fn discard_body(parts: &Parts, body: &mut Body, max_bytes: usize) {
    if !parts.headers.contains_key(EXPECT) {
        discard(body, max_bytes, DISCARD_TIMEOUT).await;
    }
}

/// The parts of a request that authorization and the audit log need.
struct RequestInfo {
    /// Method and route.
    action: String,
    requirement: Requirement,
    class: RequestClass,
    namespace: Option<String>,
    /// The path parameter other than the namespace, if any.
    resource: String,
    source: Option<IpAddr>,
    /// The `Campanile-Reason` header.
    reason: Option<String>,
    request_id: Option<String>,
}

impl RequestInfo {
    /// Authenticates and authorizes the caller. Records a denial in the audit log.
    async fn admit(&self, api: &Api, parts: &Parts) -> Result<Principal, ServiceError> {
        let deny = |name: &str, error: ServiceError| {
            self.record_denial(api, name, error.0.code);
            error
        };
        // An in-process caller is already authenticated.
        let local_caller = parts.extensions.get::<Principal>().cloned();
        let caller = match (local_caller, self.requirement) {
            (Some(principal), _) => principal,
            (None, Public) => Principal::anonymous(),
            (None, _) => {
                let now = (api.service.clock.now(), api.service.clock.instant());
                let (token, certificate) = (bearer(&parts.headers), parts.extensions.get::<PeerCertificate>());
                let credentials = Credentials { token, certificate, from: self.source };
                let identity = api.service.auth.identify(&api.service.replica, credentials, now).await;
                identity.map_err(|(name, error)| deny(&name, error))?
            }
        };
        // Public routes, such as health checks, skip the rate limits and the CSRF checks.
        if self.requirement == Public {
            return Ok(caller);
        }
        self.authorize(api, parts, caller.clone()).await.map_err(|error| deny(&caller.to_string(), error))
    }

    /// Applies the CSRF checks, the rate limits and the permission check to an authenticated caller.
    async fn authorize(&self, api: &Api, parts: &Parts, caller: Principal) -> Result<Principal, ServiceError> {
        let auth_enabled = api.service.auth.is_enabled();
        // In-process requests have no address. The embedding service does its own CSRF checks.
        match self.source {
            Some(_) if !auth_enabled => {
                csrf::check_origin(parts).and_then(|()| csrf::check_host(parts, api.names.as_deref()))
            }
            Some(_) if bearer(&parts.headers).is_none() => csrf::check_origin(parts),
            _ => Ok(()),
        }?;
        // Rate-limit before the permission check, so that denied requests count too.
        check_caller_rate(api, &caller, self.source, self.class)?;
        // One of the caller's roles may have just gained the permission, so reload the roles before denying.
        let caller = match self.check_permission(&caller) {
            Ok(()) => caller,
            Err(_) => api.service.auth.refresh_roles(caller, &api.service.replica).await?,
        };
        self.check_permission(&caller).map_err(|mut error| {
            let token = bearer(&parts.headers).filter(|_| caller.grants().is_empty());
            if let Some(hint) = token.and_then(|token| api.service.auth.hint(token, api.service.clock.now())) {
                error.0.message += &format!(" ({hint})");
            }
            error
        })?;
        let counts_for_namespace =
            matches!(self.requirement, Requirement::Permission(right) if !right.is_cluster_wide());
        check_namespace_rate(api, self.namespace.as_deref().filter(|_| counts_for_namespace), self.class)?;
        Ok(caller)
    }

    fn check_permission(&self, caller: &Principal) -> Result<(), ServiceError> {
        match self.requirement {
            Requirement::Permission(right) => caller.check(right, self.namespace.as_deref()),
            Public | Authenticated => Ok(()),
        }
    }

    fn record_denial(&self, api: &Api, caller: &str, code: Code) {
        let Self { action, namespace, resource, reason, request_id, .. } = self;
        let (reason, request_id) = (reason.clone(), request_id.clone());
        let source = self.source.map(|source| source.to_string());
        let actor = Actor { name: caller.to_owned(), from: source, reason, request: request_id, groups: Vec::new() };
        let (action, namespace, resource) = (action.clone(), namespace.clone(), resource.clone());
        api.service.auth.record_denial(Denial { actor, action, namespace, resource, code });
    }

    /// Checks that an admitted caller still has the permission.
    fn recheck(&self, api: &Api, caller: &Principal) -> Result<(), Rejection> {
        let Requirement::Permission(right) = self.requirement else { return Ok(()) };
        let (view, now) = (api.service.view(), api.service.clock.now());
        api.service.auth.reauthorize(&view, now, caller, right, self.namespace.as_deref())
    }

    /// Completes when the caller loses the permission.
    async fn until_denied(self, api: Api, caller: Principal) {
        while self.recheck(&api, &caller).is_ok() {
            api.service.clock.sleep(RECHECK_INTERVAL).await;
        }
    }
}

/// Returns the key under which a request counts towards per-caller limits: the caller's name, or its address when
/// authentication is off.
fn caller_key(api: &Api, caller: &Principal, source: Option<IpAddr>) -> String {
    let address = source.filter(|_| !api.service.auth.is_enabled()).map(|source| source.to_string());
    address.unwrap_or_else(|| caller.actor().name.clone())
}

/// Enforces the per-caller rate limit. The cluster's own requests are exempt.
fn check_caller_rate(
    api: &Api,
    caller: &Principal,
    source: Option<IpAddr>,
    class: RequestClass,
) -> Result<(), ServiceError> {
    if caller.is_cluster() {
        return Ok(());
    }
    api.rate_limiter.check_caller(&caller_key(api, caller, source), class, api.service.clock.instant())
}

/// Enforces this node's share of the namespace's request quota.
fn check_namespace_rate(api: &Api, namespace: Option<&str>, class: RequestClass) -> Result<(), ServiceError> {
    let Some(name) = namespace else { return Ok(()) };
    let view = api.service.view();
    let Some(allowed) = view.namespace(name)?.and_then(|row| row.quota().requests_per_second) else { return Ok(()) };
    let node_share = rate_limit::node_share(allowed, &view.nodes()?, api.service.node);
    api.rate_limiter.check_namespace(name, class, (allowed, node_share), api.service.clock.instant())
}

const REASON: &str = "campanile-reason";
const REQUEST_ID: &str = "x-request-id";

/// Returns the bearer token (RFC 6750, section 2.1). The scheme is case-insensitive. Two `Authorization` headers give
/// an empty, invalid token, because a proxy may have checked the other one.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut all = headers.get_all(AUTHORIZATION).iter();
    let (scheme, token) = all.next()?.to_str().ok()?.split_once(' ')?;
    if all.next().is_some() {
        return Some("");
    }
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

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
    use std::collections::BTreeSet;
    use std::fmt::Write;

    use campanile_model::{ROLES, built_in_role};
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
    fn a_bearer_token_needs_exactly_one_header() {
        let token = |values: &[&'static str]| {
            let headers = values.iter().copied().map(|value| (AUTHORIZATION, HeaderValue::from_static(value)));
            bearer(&HeaderMap::from_iter(headers)).map(str::to_owned)
        };
        assert_eq!(token(&["bearer cmp_a_b"]).as_deref(), Some("cmp_a_b"));
        assert_eq!(token(&["Bearer cmp_a_b", "Bearer cmp_c_d"]).as_deref(), Some(""), "two headers are ambiguous");
        assert_eq!((token(&[]), token(&["Basic YTpi"])), (None, None));
    }

    #[test]
    fn the_route_table_matches_the_openapi_document() {
        let document = super::super::openapi::build_document().unwrap();
        let paths = document["paths"].as_object().unwrap();
        let documented: BTreeSet<(String, String)> = paths
            .iter()
            .flat_map(|(path, methods)| {
                methods.as_object().unwrap().keys().map(|method| (method.to_uppercase(), path.clone()))
            })
            .collect();
        let undocumented = ["/v1/openapi.json", "/v1/errors/{code}", "/livez", "/readyz", "/metrics"];
        let listed = ROUTES.iter().filter(|(_, path, _)| !undocumented.contains(path));
        let listed: BTreeSet<(String, String)> =
            listed.map(|(method, path, _)| ((*method).to_owned(), (*path).to_owned())).collect();
        assert_eq!(listed, documented);
    }

    /// Checks the route table in the access reference. `UPDATE_DOCS=1` regenerates it.
    #[test]
    fn the_access_reference_matches_the_route_table() {
        let mut table = String::from("| Route | Takes |");
        ROLES.iter().for_each(|(role, _)| write!(table, " {role} |").unwrap());
        table += "\n|---|---|";
        ROLES.iter().for_each(|_| table += ":-:|");
        for (method, path, requirement) in ROUTES {
            let label = match requirement {
                Public => "nothing".to_owned(),
                Authenticated => "a token".to_owned(),
                Requirement::Permission(right) => format!("`{right}`"),
            };
            write!(table, "\n| `{method} {path}` | {label} |").unwrap();
            for (role, _) in ROLES {
                let rights = built_in_role(role).unwrap();
                let allowed =
                    if let Requirement::Permission(right) = requirement { rights.contains(right) } else { true };
                table += if allowed { " ✓ |" } else { " |" };
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/access.md");
        let page = std::fs::read_to_string(path).unwrap();
        let (begin, end) = ("<!-- routes -->\n", "\n<!-- end -->");
        let (before, rest) = page.split_once(begin).expect("the page has the start marker of the route table");
        let (_, after) = rest.split_once(end).expect("the page has the end marker of the route table");
        let expected = format!("{before}{begin}{table}{end}{after}");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, &expected).unwrap();
        } else {
            assert_eq!(page, expected, "run with UPDATE_DOCS=1 to regenerate the page");
        }
    }
}
