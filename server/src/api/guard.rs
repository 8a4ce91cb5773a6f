//! The one place that every request passes: who sends it, and whether he may.
//!
//! [`ROUTES`] says what each route takes. One that is not in it is let through to nobody, and a test holds the table to the OpenAPI
//! document. `docs/reference/access.md` is made from it.

use std::net::IpAddr;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::{FromRequestParts, MatchedPath, RawPathParams, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use campanile_model::{Actor, Code, Rejection, Right, limits};
use campanile_seam::tls::Shown;
use futures::StreamExt;
use http::header::{AUTHORIZATION, CONTENT_TYPE, EXPECT, HeaderMap};
use http::request::Parts;
use http_body_util::BodyExt;

use super::extract::{discard, too_large};
use super::pace::Class;
use super::{Api, forwarded, pace, website};
use crate::access::{Principal, Refused, Showing, hide_tokens};
use crate::service::Refusal;

/// What a route takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takes {
    /// Nothing: it tells nothing of anybody's.
    Nothing,
    /// A token, whatever it may do. Only what that concerns is told.
    Token,
    /// A right in the namespace of the path; for what is the cluster's, in all.
    Right(Right),
}

use Right::{Access, Audit, Cluster, Namespaces, Observe, Operate, Read, Run, Work, Write};
use Takes::{Nothing, Token};

/// Every route, and what it takes.
pub const ROUTES: &[(&str, &str, Takes)] = &[
    ("GET", "/v1/namespaces", Token),
    ("GET", "/v1/namespaces/{ns}", Takes::Right(Read)),
    ("PUT", "/v1/namespaces/{ns}", Takes::Right(Namespaces)),
    ("DELETE", "/v1/namespaces/{ns}", Takes::Right(Namespaces)),
    ("GET", "/v1/namespaces/{ns}/tasks", Takes::Right(Read)),
    ("POST", "/v1/namespaces/{ns}/tasks", Takes::Right(Write)),
    ("POST", "/v1/namespaces/{ns}/tasks:batch", Takes::Right(Write)),
    ("GET", "/v1/namespaces/{ns}/tasks/{name}", Takes::Right(Read)),
    ("PUT", "/v1/namespaces/{ns}/tasks/{name}", Takes::Right(Write)),
    ("DELETE", "/v1/namespaces/{ns}/tasks/{name}", Takes::Right(Write)),
    ("POST", "/v1/namespaces/{ns}/tasks/{name}/pause", Takes::Right(Write)),
    ("POST", "/v1/namespaces/{ns}/tasks/{name}/resume", Takes::Right(Write)),
    ("POST", "/v1/namespaces/{ns}/tasks/{name}/trigger", Takes::Right(Run)),
    ("GET", "/v1/namespaces/{ns}/tasks/{name}/preview", Takes::Right(Read)),
    ("GET", "/v1/namespaces/{ns}/tasks/{name}/runs", Takes::Right(Read)),
    ("GET", "/v1/namespaces/{ns}/tasks/{name}/ledger", Takes::Right(Read)),
    ("POST", "/v1/namespaces/{ns}/preview", Takes::Right(Read)),
    ("GET", "/v1/namespaces/{ns}/events", Takes::Right(Read)),
    ("GET", "/v1/namespaces/{ns}/runs/{id}", Takes::Right(Read)),
    ("GET", "/v1/namespaces/{ns}/runs/{id}/parts", Takes::Right(Read)),
    ("GET", "/v1/namespaces/{ns}/runs/{id}/logs", Takes::Right(Read)),
    ("GET", "/v1/namespaces/{ns}/runs/{id}/why", Takes::Right(Read)),
    ("POST", "/v1/namespaces/{ns}/runs/{id}/cancel", Takes::Right(Run)),
    ("POST", "/v1/namespaces/{ns}/runs/{id}/priority", Takes::Right(Run)),
    ("POST", "/v1/namespaces/{ns}/runs/{id}/retry", Takes::Right(Run)),
    ("POST", "/v1/namespaces/{ns}/runs/{id}/retry-now", Takes::Right(Run)),
    ("POST", "/v1/namespaces/{ns}/claims", Takes::Right(Work)),
    ("POST", "/v1/namespaces/{ns}/beats", Takes::Right(Work)),
    ("POST", "/v1/namespaces/{ns}/completions", Takes::Right(Work)),
    ("GET", "/v1/namespaces/{ns}/queues", Takes::Right(Read)),
    ("GET", "/v1/namespaces/{ns}/queues/{name}", Takes::Right(Read)),
    ("PUT", "/v1/namespaces/{ns}/queues/{name}", Takes::Right(Operate)),
    ("DELETE", "/v1/namespaces/{ns}/queues/{name}", Takes::Right(Operate)),
    ("GET", "/v1/namespaces/{ns}/queues/{name}/runs", Takes::Right(Read)),
    ("GET", "/v1/namespaces/{ns}/queues/{name}/dead", Takes::Right(Read)),
    ("POST", "/v1/namespaces/{ns}/queues/{name}/dead/replay", Takes::Right(Run)),
    ("POST", "/v1/namespaces/{ns}/queues/{name}/dead/purge", Takes::Right(Operate)),
    ("GET", "/v1/namespaces/{ns}/workers", Takes::Right(Read)),
    ("POST", "/v1/namespaces/{ns}/workers/{name}/pause", Takes::Right(Operate)),
    ("POST", "/v1/namespaces/{ns}/workers/{name}/drain", Takes::Right(Operate)),
    ("POST", "/v1/namespaces/{ns}/workers/{name}/resume", Takes::Right(Operate)),
    ("GET", "/v1/namespaces/{ns}/secrets", Takes::Right(Read)),
    ("PUT", "/v1/namespaces/{ns}/secrets/{name}", Takes::Right(Operate)),
    ("DELETE", "/v1/namespaces/{ns}/secrets/{name}", Takes::Right(Operate)),
    ("GET", "/v1/cluster", Takes::Right(Observe)),
    ("POST", "/v1/cluster/nodes", Takes::Right(Cluster)),
    ("DELETE", "/v1/cluster/nodes/{id}", Takes::Right(Cluster)),
    ("POST", "/v1/cluster/leader", Takes::Right(Cluster)),
    ("GET", "/v1/cluster/digest", Takes::Right(Observe)),
    ("GET", "/v1/whoami", Token),
    ("GET", "/v1/tokens", Takes::Right(Access)),
    ("POST", "/v1/tokens", Takes::Right(Access)),
    ("DELETE", "/v1/tokens", Takes::Right(Access)),
    ("POST", "/v1/tokens/{name}/replace", Takes::Right(Access)),
    ("GET", "/v1/tokens/{name}", Takes::Right(Access)),
    ("DELETE", "/v1/tokens/{name}", Takes::Right(Access)),
    ("GET", "/v1/roles", Takes::Right(Access)),
    ("PUT", "/v1/roles/{name}", Takes::Right(Access)),
    ("DELETE", "/v1/roles/{name}", Takes::Right(Access)),
    ("GET", "/v1/audit", Takes::Right(Audit)),
    ("GET", "/v1/openapi.json", Nothing),
    ("GET", "/v1/errors/{code}", Nothing),
    ("GET", "/livez", Nothing),
    ("GET", "/readyz", Nothing),
    ("GET", "/metrics", Takes::Right(Observe)),
];

const BATCH: &str = "/v1/namespaces/{ns}/tasks:batch";

/// Where a request has come from.
#[derive(Clone, Copy, Debug)]
pub struct From(pub IpAddr);

/// Between two looks at whether somebody may still read what he is being sent.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// What is read of a body that is not wanted, and for how long: over HTTP/2, clients lose an answer that comes before they have sent
/// all of it.
const UNWANTED_BYTES: usize = 64 << 10;
const UNWANTED_FOR: Duration = Duration::from_secs(1);

/// Lets a request through, with its sender, or answers that he may not.
pub async fn guard(State(api): State<Api>, request: Request, next: Next) -> Response {
    let (mut parts, mut body) = request.into_parts();
    let route = parts.extensions.get::<MatchedPath>().map(|path| path.as_str().to_owned());
    // HEAD asks for what GET would answer.
    let method = if parts.method == http::Method::HEAD { "GET" } else { parts.method.as_str() }.to_owned();
    let is_known = |known: &&(&str, &str, Takes)| known.0 == method && Some(known.1) == route.as_deref();
    let known = ROUTES.iter().find(is_known).map(|known| known.2);
    if known.is_none() {
        leave(&parts, &mut body, UNWANTED_BYTES).await;
    }
    let Some(route) = route else {
        return Refusal::new(Code::NotFound, format!("there is nothing at {}", parts.uri.path())).into_response();
    };
    let named: Vec<(bool, String)> = match RawPathParams::from_request_parts(&mut parts, &()).await {
        Ok(params) => params.iter().map(|(name, value)| (name == "ns", hide_tokens(value))).collect(),
        Err(_) => Vec::new(),
    };
    let find = |of: bool| named.iter().find(|(is_namespace, _)| *is_namespace == of).map(|(_, value)| value.clone());
    let (namespace, to) = (find(true), find(false).unwrap_or_default());
    let from =
        parts.extensions.get::<From>().map(|From(peer)| forwarded::client(*peer, &parts.headers, &api.trusted_proxies));
    let (reason, request) = (said(&parts.headers, REASON), said(&parts.headers, REQUEST_ID));
    // Strangers are not told what there is.
    let takes = known.unwrap_or(Token);
    if takes != Nothing
        && let Some(token) = bearer(&parts.headers)
    {
        api.service.access.look_for_key(token, from, api.service.clock.instant()).await;
    }
    let class = Class::of(&method, &route, if let Takes::Right(right) = takes { Some(right) } else { None });
    let asked = Asked { did: format!("{method} {route}"), takes, class, namespace, to, from, reason, request };
    let by = match asked.admit(&api, &parts).await {
        Ok(by) => by,
        Err(refusal) => {
            leave(&parts, &mut body, UNWANTED_BYTES).await;
            return refusal.into_response();
        }
    };
    if known.is_none() {
        let what = format!("{} does not take {}", parts.uri.path(), parts.method);
        return Refusal::new(Code::MethodNotAllowed, what).into_response();
    }
    // One that says that it is too large is not waited for.
    let most = if route == BATCH { limits::BATCH_BODY_BYTES } else { limits::BODY_BYTES };
    if body.size_hint().lower() > most as u64 {
        leave(&parts, &mut body, most).await;
        return too_large(most).into_response();
    }
    // Batches have room of their own.
    let room = if route == BATCH { Ok(None) } else { api.bodies.admit(&counted(&api, &by, from), &body) };
    let body = match room {
        Ok(None) => body,
        // Until it has been read: who waits for something else meanwhile keeps no others waiting.
        Ok(Some(room)) => Body::new(body.map_frame(move |frame| {
            let _room = &room;
            frame
        })),
        Err(refusal) => {
            leave(&parts, &mut body, UNWANTED_BYTES).await;
            return refusal.into_response();
        }
    };
    parts.extensions.insert(by.saying(asked.reason.clone(), asked.request.clone()));
    let began = api.service.clock.instant();
    let response = next.run(Request::from_parts(parts, body)).await;
    let refused = response.extensions().get::<Code>().copied();
    if let Some(code @ (Code::Unauthenticated | Code::Forbidden)) = refused {
        // By the service, or by the leader.
        asked.write_down(&api, &by.to_string(), code);
    }
    // A caller who has waited for an answer may have lost the right to it.
    if method == "GET"
        && api.service.clock.instant().saturating_duration_since(began) >= LOOK_AGAIN
        && let Err(refused) = asked.check_again(&api, &by)
    {
        asked.write_down(&api, &by.to_string(), refused.code);
        return Refusal(refused).into_response();
    }
    if response.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "text/event-stream") {
        return response
            .map(|body| Body::from_stream(body.into_data_stream().take_until(asked.until_refused(api, by))));
    }
    response
}

/// Reads away the body of a request that is answered without it. Who waits to be asked for it has not sent it.
async fn leave(parts: &Parts, body: &mut Body, most: usize) {
    if !parts.headers.contains_key(EXPECT) {
        discard(body, most, UNWANTED_FOR).await;
    }
}

/// What a request asks for.
struct Asked {
    /// Method and route.
    did: String,
    takes: Takes,
    class: Class,
    namespace: Option<String>,
    /// What else the path names.
    to: String,
    from: Option<IpAddr>,
    /// What it says of itself.
    reason: Option<String>,
    request: Option<String>,
}

impl Asked {
    /// Who sends it, if he may. If not, that is written down.
    async fn admit(&self, api: &Api, parts: &Parts) -> Result<Principal, Refusal> {
        let refused = |name: &str, refusal: Refusal| {
            self.write_down(api, name, refusal.0.code);
            refusal
        };
        // A caller in this process has been let in already.
        let known = parts.extensions.get::<Principal>().cloned();
        let by = match (known, self.takes) {
            (Some(principal), _) => principal,
            (None, Nothing) => Principal::anonymous(),
            (None, _) => {
                let now = (api.service.clock.now(), api.service.clock.instant());
                let (token, certificate) = (bearer(&parts.headers), parts.extensions.get::<Shown>());
                let showing = Showing { token, certificate, from: self.from };
                let known = api.service.access.identify(&api.service.replica, showing, now).await;
                known.map_err(|(name, refusal)| refused(&name, refusal))?
            }
        };
        // A caller who asks whether a node lives is told, however often he asks, and wherever.
        if self.takes == Nothing {
            return Ok(by);
        }
        self.let_in(api, parts, by.clone()).await.map_err(|refusal| refused(&by.to_string(), refusal))
    }

    /// The same, once it is known who it is.
    async fn let_in(&self, api: &Api, parts: &Parts, by: Principal) -> Result<Principal, Refusal> {
        let is_on = api.service.access.is_on();
        // A service that has these routes among its own knows its websites.
        match self.from {
            Some(_) if !is_on => {
                website::check_origin(parts).and_then(|()| website::check_name(parts, api.names.as_deref()))
            }
            Some(_) if bearer(&parts.headers).is_none() => website::check_origin(parts),
            _ => Ok(()),
        }?;
        // Who asks again and again for what he may not have is as fast as others.
        pace_caller(api, &by, self.from, self.class)?;
        // One of his roles may have got the right a moment ago.
        let by = match self.check(&by) {
            Ok(()) => by,
            Err(_) => api.service.access.with_roles_of_now(by, &api.service.replica).await?,
        };
        self.check(&by).map_err(|mut refusal| {
            let token = bearer(&parts.headers).filter(|_| by.grants().is_empty());
            if let Some(hint) = token.and_then(|token| api.service.access.hint(token, api.service.clock.now())) {
                refusal.0.message += &format!(" ({hint})");
            }
            refusal
        })?;
        let counts = matches!(self.takes, Takes::Right(right) if !right.is_of_cluster());
        pace_namespace(api, self.namespace.as_deref().filter(|_| counts), self.class)?;
        Ok(by)
    }

    fn check(&self, by: &Principal) -> Result<(), Refusal> {
        match self.takes {
            Takes::Right(right) => by.check(right, self.namespace.as_deref()),
            Nothing | Token => Ok(()),
        }
    }

    fn write_down(&self, api: &Api, by: &str, code: Code) {
        let Self { did, namespace, to, reason, request, .. } = self;
        let (reason, request) = (reason.clone(), request.clone());
        let from = self.from.map(|from| from.to_string());
        let by = Actor { name: by.to_owned(), from, reason, request, groups: Vec::new() };
        let (did, namespace, to) = (did.clone(), namespace.clone(), to.clone());
        api.service.access.refused(Refused { by, did, namespace, to, code });
    }

    /// Whether he may still do it who was let in for it.
    fn check_again(&self, api: &Api, by: &Principal) -> Result<(), Rejection> {
        let Takes::Right(right) = self.takes else { return Ok(()) };
        let (view, now) = (api.service.view(), api.service.clock.now());
        api.service.access.check_again(&view, now, by, right, self.namespace.as_deref())
    }

    /// Ends when he may not do it any more.
    async fn until_refused(self, api: Api, by: Principal) {
        while self.check_again(&api, &by).is_ok() {
            api.service.clock.sleep(LOOK_AGAIN).await;
        }
    }
}

/// Whom a request is counted for. Of those who are not asked who they are, each address is one.
fn counted(api: &Api, by: &Principal, from: Option<IpAddr>) -> String {
    let unnamed = from.filter(|_| !api.service.access.is_on()).map(|from| from.to_string());
    unnamed.unwrap_or_else(|| by.actor().name.clone())
}

/// Refuses what comes too fast from somebody.
fn pace_caller(api: &Api, by: &Principal, from: Option<IpAddr>, class: Class) -> Result<(), Refusal> {
    if by.is_cluster() {
        return Ok(());
    }
    api.paces.check_caller(&counted(api, by, from), class, api.service.clock.instant())
}

/// The same for a namespace.
fn pace_namespace(api: &Api, namespace: Option<&str>, class: Class) -> Result<(), Refusal> {
    let Some(name) = namespace else { return Ok(()) };
    let view = api.service.view();
    let Some(allowed) = view.namespace(name)?.and_then(|row| row.quota().requests_per_second) else { return Ok(()) };
    let own = pace::share(allowed, &view.nodes()?, api.service.node);
    api.paces.check_namespace(name, class, (allowed, own), api.service.clock.instant())
}

const REASON: &str = "campanile-reason";
const REQUEST_ID: &str = "x-request-id";

/// RFC 6750, section 2.1. The scheme's name may be written in any case. Two headers are no token at all: whatever stands in between may
/// have looked at the other one.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut all = headers.get_all(AUTHORIZATION).iter();
    let (scheme, token) = all.next()?.to_str().ok()?.split_once(' ')?;
    if all.next().is_some() {
        return Some("");
    }
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// What a header says in whatever language, as far as it is written down.
fn said(headers: &HeaderMap, name: &str) -> Option<String> {
    let text = hide_tokens(&String::from_utf8_lossy(headers.get(name)?.as_bytes())).replace(char::is_control, " ");
    Some(text[..text.floor_char_boundary(limits::REASON_BYTES)].to_owned()).filter(|text| !text.is_empty())
}

/// Who a request is from, as [`guard`] has found out.
impl<S: Send + Sync> FromRequestParts<S> for Principal {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Refusal> {
        let principal = parts.extensions.get::<Self>().cloned();
        principal.ok_or_else(|| Refusal::new(Code::Internal, "nobody has asked who sends this"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Write;

    use campanile_model::{ROLES, known_role};
    use http::HeaderValue;

    use super::*;

    #[test]
    fn a_reason_may_be_in_any_language_and_is_text() {
        let reason = |text: &str| {
            let value = HeaderValue::from_bytes(text.as_bytes()).unwrap();
            said(&HeaderMap::from_iter([(REASON.parse().unwrap(), value)]), REASON)
        };
        assert_eq!(reason("Grund für alle").as_deref(), Some("Grund für alle"));
        assert_eq!(reason("a\u{9b}31m").as_deref(), Some("a 31m"));
        assert_eq!(reason(&"ü".repeat(limits::REASON_BYTES)).map(|text| text.len()), Some(limits::REASON_BYTES));
        assert_eq!(reason(""), None);
        let token = crate::access::new_token("leaky").0;
        assert_eq!(reason(&format!("revoke {token}")).as_deref(), Some("revoke cmp_leaky_***"));
    }

    #[test]
    fn a_token_stands_in_one_header() {
        let token = |values: &[&'static str]| {
            let headers = values.iter().copied().map(|value| (AUTHORIZATION, HeaderValue::from_static(value)));
            bearer(&HeaderMap::from_iter(headers)).map(str::to_owned)
        };
        assert_eq!(token(&["bearer cmp_a_b"]).as_deref(), Some("cmp_a_b"));
        assert_eq!(token(&["Bearer cmp_a_b", "Bearer cmp_c_d"]).as_deref(), Some(""), "either may be meant");
        assert_eq!((token(&[]), token(&["Basic YTpi"])), (None, None));
    }

    #[test]
    fn every_route_says_what_it_takes() {
        let document = super::super::openapi::value().unwrap();
        let paths = document["paths"].as_object().unwrap();
        let documented: BTreeSet<(String, String)> = paths
            .iter()
            .flat_map(|(path, methods)| {
                methods.as_object().unwrap().keys().map(|method| (method.to_uppercase(), path.clone()))
            })
            .collect();
        let beside = ["/v1/openapi.json", "/v1/errors/{code}", "/livez", "/readyz", "/metrics"];
        let known = ROUTES.iter().filter(|(_, path, _)| !beside.contains(path));
        let known: BTreeSet<(String, String)> =
            known.map(|(method, path, _)| ((*method).to_owned(), (*path).to_owned())).collect();
        assert_eq!(known, documented);
    }

    /// `docs/reference/access.md` has the same table. UPDATE_DOCS=1 writes it.
    #[test]
    fn the_page_shows_who_may_ask_for_what() {
        let mut table = String::from("| Route | Takes |");
        ROLES.iter().for_each(|(role, _)| write!(table, " {role} |").unwrap());
        table += "\n|---|---|";
        ROLES.iter().for_each(|_| table += ":-:|");
        for (method, path, takes) in ROUTES {
            let said = match takes {
                Nothing => "nothing".to_owned(),
                Token => "a token".to_owned(),
                Takes::Right(right) => format!("`{right}`"),
            };
            write!(table, "\n| `{method} {path}` | {said} |").unwrap();
            for (role, _) in ROLES {
                let rights = known_role(role).unwrap();
                let may = if let Takes::Right(right) = takes { rights.contains(right) } else { true };
                table += if may { " ✓ |" } else { " |" };
            }
        }
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/access.md");
        let page = std::fs::read_to_string(path).unwrap();
        let (begin, end) = ("<!-- routes -->\n", "\n<!-- end -->");
        let (before, rest) = page.split_once(begin).expect("the page has a place for the table");
        let (_, after) = rest.split_once(end).expect("and an end of it");
        let wanted = format!("{before}{begin}{table}{end}{after}");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            std::fs::write(path, &wanted).unwrap();
        } else {
            assert_eq!(page, wanted, "UPDATE_DOCS=1 writes it");
        }
    }
}
