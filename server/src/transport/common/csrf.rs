//! Checks of `Origin` and `Host` against cross-site request forgery and DNS rebinding.
//!
//! A website can make a browser send a request, from a trusted machine or with a trusted client certificate, without
//! its user's knowledge. Requests authenticated by a bearer token need no check, because a browser never adds one by
//! itself.

use std::net::IpAddr;

use campanile_model::Code;
use http::Method;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, ORIGIN};
use http::request::Parts;
use http::uri::Authority;

use crate::service::ServiceError;

/// The media types that a browser posts to another origin without a preflight: none, and those of forms and reports.
const TYPES_WITHOUT_PREFLIGHT: [&str; 6] = [
    "",
    "text/plain",
    "application/x-www-form-urlencoded",
    "multipart/form-data",
    "text/ping",
    "application/csp-report",
];
/// The `Authorization` of such a request: none, or a scheme whose credentials the browser adds by itself.
const SCHEMES_WITHOUT_PREFLIGHT: [&str; 5] = ["", "basic", "digest", "negotiate", "ntlm"];

/// Rejects a cross-origin write that a browser sends without a preflight. The CORS rules of a host service decide on
/// all other requests, but cannot stop these.
pub fn check_write_without_preflight(parts: &Parts) -> Result<(), ServiceError> {
    let starts_with_any = |header, words: &[&str]| {
        let first = header_text(parts, header).unwrap_or_default().trim().split([';', ',', ' ', '\t']).next();
        words.iter().any(|word| word.eq_ignore_ascii_case(first.unwrap_or_default()))
    };
    if parts.method == Method::POST
        && starts_with_any(CONTENT_TYPE, &TYPES_WITHOUT_PREFLIGHT)
        && starts_with_any(AUTHORIZATION, &SCHEMES_WITHOUT_PREFLIGHT)
        && check_origin(parts).is_err()
    {
        let message = "any website could have sent this cross-origin request: send it with `Content-Type: \
             application/json`, or set `host_checks_origin` if the service that embeds this node checks origins";
        return Err(ServiceError::new(Code::Forbidden, message));
    }
    Ok(())
}

/// Rejects a cross-origin request (RFC 6454). A proxy may have replaced `Host`, so the browser's own verdict and the
/// forwarded host count too. A website can set neither header.
pub fn check_origin(parts: &Parts) -> Result<(), ServiceError> {
    let header = |name| header_text(parts, HeaderName::from_static(name));
    let is_own = |origin: &str| {
        let host = origin.rsplit("://").next();
        host == request_authority(parts)
            || host == header("x-forwarded-host")
            || header("sec-fetch-site") == Some("same-origin")
    };
    match header_text(parts, ORIGIN) {
        Some(origin) if !is_own(origin) => {
            let message = format!(
                "cross-origin request from {origin}: it needs a bearer token, and a node with authentication on"
            );
            Err(ServiceError::new(Code::Forbidden, message))
        }
        _ => Ok(()),
    }
}

/// Rejects a request whose host is not an IP address, `localhost` or one of `names`, because the owner of any other
/// name can point it at this machine (DNS rebinding).
///
/// `names` holds the node's own names as `host:port`. Only a node that listens on loopback has them, because it is
/// meant for this machine alone. `None` skips the check.
pub fn check_host(parts: &Parts, names: Option<&[String]>) -> Result<(), ServiceError> {
    let Some((requested, names)) = request_authority(parts).zip(names) else { return Ok(()) };
    let authority = requested.parse::<Authority>();
    let host = authority.as_ref().map(Authority::host).unwrap_or_default().trim_matches(['[', ']', '.']);
    let host = host.to_ascii_lowercase();
    let matches_host = |name: &String| name.rsplit_once(':').is_some_and(|(name, _)| name.eq_ignore_ascii_case(&host));
    if host == "localhost"
        || host.ends_with(".localhost")
        || host.parse::<IpAddr>().is_ok()
        || names.iter().any(matches_host)
    {
        return Ok(());
    }
    let message = format!(
        "host {requested:?} is not a name of this node, so the request may be forged by a website; set the \
             name with --advertise-api"
    );
    Err(ServiceError::new(Code::Forbidden, message))
}

/// Returns the authority that the request was sent to. Browsers always send it.
fn request_authority(parts: &Parts) -> Option<&str> {
    parts.uri.authority().map(Authority::as_str).or_else(|| header_text(parts, HOST))
}

fn header_text(parts: &Parts, name: HeaderName) -> Option<&str> {
    parts.headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn foreign_origins_and_hosts_are_rejected() {
        let names = ["node-1:7701".to_owned()];
        for (host, origin, is_accepted) in [
            ("127.0.0.1:7701", "", true),
            ("[::1]:7701", "", true),
            ("localhost:7701", "http://localhost:7701", true),
            ("NODE-1.:7701", "", true),
            ("", "", true),
            ("127.0.0.1:7701", "http://evil.example", false),
            ("127.0.0.1:7701", "http://127.0.0.1:8080", false),
            ("127.0.0.1:7701", "null", false),
            ("evil.example:7701", "http://evil.example:7701", false),
            ("é", "", false),
        ] {
            let mut request = Request::post("/v1/namespaces/default/tasks");
            for (name, value) in [(HOST, host), (ORIGIN, origin)] {
                if !value.is_empty() {
                    request = request.header(name, value.as_bytes());
                }
            }
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let checked = check_origin(&parts).and_then(|()| check_host(&parts, Some(&names)));
            assert_eq!(checked.is_ok(), is_accepted, "{host:?}, {origin:?}");
        }
    }
}
