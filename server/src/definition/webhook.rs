//! Validates and normalizes webhooks: the URL must be unambiguous, and the headers well-formed.

use std::net::{Ipv4Addr, Ipv6Addr};

use campanile_model::secrets::reference;
use campanile_model::templates::parse_url;
use campanile_model::{BodyFormat, EventFormat, HttpTarget, OAuth2, Rejection, TaskSpec, limits};

use super::{check_max, check_secret_placeholders, invalid, placeholders};
use crate::secrets::redact;

const INVALID_HEADER_NAME: &str = "invalid header name: use letters, digits and -, without spaces";
const INVALID_HEADER_VALUE: &str = "a header value must be one line, without control characters";

pub(super) fn check_http(path: &str, http: &HttpTarget) -> Result<(), Rejection> {
    check_max(&format!("{path}.url"), "the URL's length in bytes", http.url.len(), limits::URL_BYTES)?;
    check_secret_placeholders(&format!("{path}.url"), &http.url)?;
    let url = placeholders::sample_url(http).map_err(|why| invalid(format!("{path}.url"), why))?;
    check_url(&url).map_err(|why| invalid(format!("{path}.url"), why))?;
    if http.body != BodyFormat::Json && http.format == EventFormat::Cloudevents {
        return Err(invalid(format!("{path}.body"), "a CloudEvent is sent as JSON: leave out `body` or `format`"));
    }
    if http.capture_text && !http.capture {
        return Err(invalid(format!("{path}.capture_text"), "capture_text needs capture"));
    }
    if let Some(oauth2) = &http.oauth2 {
        check_oauth2(&format!("{path}.oauth2"), oauth2)?;
    }
    if http.reach_denied && http.follow_redirects {
        let why = "a webhook that may reach denied networks cannot follow redirects";
        return Err(invalid(format!("{path}.reach_denied"), why));
    }
    check_max(&format!("{path}.headers"), "the number of headers", http.headers.len(), limits::HEADERS)?;
    for (name, value) in &http.headers {
        let field = format!("{path}.headers.{name}");
        check_max(&field, "the header's length in bytes", name.len() + value.len(), limits::HEADER_BYTES)?;
        if http.headers.keys().filter(|other| other.eq_ignore_ascii_case(name)).count() > 1 {
            return Err(invalid(field, "this header appears twice; header names are case-insensitive"));
        }
        let parsed: http::HeaderName = name.parse().map_err(|_| invalid(&field, INVALID_HEADER_NAME))?;
        http::HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid(&field, INVALID_HEADER_VALUE))?;
        check_secret_placeholders(&field, value)?;
        if http.templates {
            placeholders::check_text(&field, value)?;
        }
        if parsed == http::header::AUTHORIZATION && http.oauth2.is_some() {
            return Err(invalid(field, "`oauth2` sets this header: leave out one of them"));
        }
        let reserved = parsed.as_str().starts_with("campanile-") || parsed.as_str().starts_with("webhook-");
        let framing = matches!(parsed.as_str(), "host" | "content-length" | "transfer-encoding" | "connection");
        if reserved || framing {
            return Err(invalid(field, "this header is set by Campanile"));
        }
    }
    let literal = http.signing_secret.as_deref().filter(|secret| *secret != redact::REDACTED);
    if let Some(secret) = literal.filter(|secret| reference(secret).is_none()) {
        redact::signing_key(secret).map_err(|why| invalid(format!("{path}.signing_secret"), why))?;
    }
    Ok(())
}

pub(super) fn check_oauth2(path: &str, oauth2: &OAuth2) -> Result<(), Rejection> {
    let OAuth2 { token_url, client_id, client_secret, scope, params, .. } = oauth2;
    let field = |name: &str| format!("{path}.{name}");
    let texts =
        [token_url, client_id, client_secret].into_iter().chain(scope).chain(params.keys()).chain(params.values());
    check_max(path, "the total length in bytes", texts.map(String::len).sum(), limits::OAUTH2_BYTES)?;
    check_max(&field("params"), "the number of parameters", params.len(), limits::HEADERS)?;
    let mut fixed = [("token_url", token_url), ("client_id", client_id)]
        .into_iter()
        .chain(scope.iter().map(|text| ("scope", text)))
        .chain(params.values().map(|text| ("params", text)));
    if let Some((name, _)) = fixed.find(|(_, text)| text.contains("{{")) {
        return Err(invalid(field(name), "this cannot have placeholders or refer to secrets"));
    }
    check_url(token_url).map_err(|why| invalid(field("token_url"), why))?;
    for (name, text) in [("client_id", client_id), ("client_secret", client_secret)] {
        if text.is_empty() {
            return Err(invalid(field(name), "this must not be empty"));
        }
    }
    check_secret_placeholders(&field("client_secret"), client_secret)?;
    let is_reserved = |name: &&String| ["grant_type", "scope", "client_id", "client_secret"].contains(&name.as_str());
    match params.keys().find(is_reserved) {
        Some(name) => Err(invalid(field(&format!("params.{name}")), "this parameter is set from the other fields")),
        None => Ok(()),
    }
}

/// Normalizes a definition's URLs, so that per-host limits and rules apply to every spelling of a host.
pub fn unify_urls(spec: &mut TaskSpec) {
    let unify = |http: &mut HttpTarget| {
        if let Some(url) = normalize_url(&http.url) {
            http.url = url;
        }
        if let Some(oauth2) = &mut http.oauth2
            && let Some(url) = normalize_url(&oauth2.token_url)
        {
            oauth2.token_url = url;
        }
    };
    spec.callback.iter_mut().for_each(unify);
    for (_, target) in spec.targets_mut() {
        if let campanile_model::Target::Http(http) = target {
            unify(http);
        }
    }
}

/// Returns the normal form of a URL: lower-case host, canonical IPv6 address, and no default port. Returns `None` for
/// an invalid URL.
fn normalize_url(url: &str) -> Option<String> {
    let uri = parse_url(url)?;
    let scheme = uri.scheme_str()?;
    let authority = uri.authority()?;
    let rest = url.split_once("://")?.1.strip_prefix(authority.as_str())?;
    let default_port: u16 = if scheme == "https" { 443 } else { 80 };
    let port = match authority.as_str().strip_prefix(authority.host())? {
        "" => default_port,
        port => port.strip_prefix(':').filter(|port| port.bytes().all(|byte| byte.is_ascii_digit()))?.parse().ok()?,
    };
    let address = authority.host().trim_matches(['[', ']']).parse::<Ipv6Addr>();
    let host = address.map_or_else(|_| authority.host().to_ascii_lowercase(), |address| format!("[{address}]"));
    let port = if port == default_port { String::new() } else { format!(":{port}") };
    Some(format!("{scheme}://{host}{port}{rest}"))
}

/// Checks that a URL has exactly one possible destination. Uses the same parser as the code that connects to it.
pub fn check_url(url: &str) -> Result<(), String> {
    // Some receivers interpret this punctuation differently, and treat a backslash as the end of the host.
    let is_forbidden = |c: &char| !c.is_ascii_graphic() || r#""<>\^`{|}"#.contains(*c);
    if let Some(forbidden) = url.chars().find(is_forbidden) {
        return Err(format!("{forbidden:?} is not allowed in a URL: percent-encode it, or write a host as xn--..."));
    }
    // Do not echo the URL: it may contain a password.
    let uri: http::Uri = url
        .parse()
        .map_err(|_| "invalid URL: expected http:// or https:// and a host, such as https://a.example/hook")?;
    let authority = uri.authority().filter(|_| matches!(uri.scheme_str(), Some("http" | "https")));
    let Some(authority) = authority.filter(|authority| !authority.host().is_empty()) else {
        return Err(format!("{url:?} is not an http or https URL with a host"));
    };
    if authority.as_str().contains('@') {
        // Do not echo the URL: it may contain a password.
        return Err("a URL with credentials would show the password to everyone who can read the task; send an \
             Authorization header instead"
            .into());
    }
    let port = authority.as_str().strip_prefix(authority.host()).unwrap_or_default();
    let is_port =
        |port: &str| port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok_and(|port| port > 0);
    if !port.is_empty() && !port.strip_prefix(':').is_some_and(is_port) {
        return Err(format!("{:?} in {url:?} is not a port from 1 to 65535", port.trim_start_matches(':')));
    }
    if !is_host(authority.host()) {
        let why = "is neither a host name nor an address such as 192.0.2.1 or [2001:db8::1]";
        return Err(format!("{:?} in {url:?} {why}", authority.host()));
    }
    Ok(())
}

/// Returns whether `host` is a valid DNS name or an unambiguous IP address. Parsers disagree on `127.1` and
/// `0177.0.0.1`.
fn is_host(host: &str) -> bool {
    if let Some(address) = host.strip_prefix('[') {
        return address.strip_suffix(']').is_some_and(|address| address.parse::<Ipv6Addr>().is_ok());
    }
    let is_label = |label: &str| {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=63).contains(&label.len()) && label.bytes().all(is_plain)
    };
    let name = host.strip_suffix('.').unwrap_or(host);
    // Resolvers treat a name that ends in a number as an address.
    let last = name.rsplit('.').next().unwrap_or_default().to_ascii_lowercase();
    let is_number = last.starts_with("0x") || last.bytes().all(|byte| byte.is_ascii_digit());
    name.len() <= 253 && name.split('.').all(is_label) && (!is_number || host.parse::<Ipv4Addr>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forbidden_character_is_named_in_the_error() {
        for (url, forbidden) in
            [("http://a/b c", "' '"), ("http://m\u{fc}nchen.example/", "'\u{fc}'"), ("http://a/\u{e9}", "'\u{e9}'")]
        {
            assert!(check_url(url).unwrap_err().starts_with(forbidden), "{url}");
        }
    }

    #[test]
    fn equivalent_urls_have_one_normal_form() {
        for (url, normalized) in [
            ("HTTPS://A.Example:443/B?C=D#E", "https://a.example/B?C=D#E"),
            ("http://a.example:080", "http://a.example"),
            ("http://a.example:443/", "http://a.example:443/"),
            ("http://[0:0::0:1]:9000?x=1", "http://[::1]:9000?x=1"),
            ("http://127.0.0.1:9000/%7Bid%7D", "http://127.0.0.1:9000/%7Bid%7D"),
        ] {
            assert_eq!(normalize_url(url).as_deref(), Some(normalized), "{url}");
            assert_eq!(normalize_url(normalized).as_deref(), Some(normalized), "normalizing is idempotent");
        }
        // An invalid URL is left unchanged, so that the error shows it as it was sent.
        for wrong in ["a.example/", "/hook", "http://User@a.example/", "http://A.b:99999/", "http://A.b:/"] {
            assert_eq!(normalize_url(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn ambiguous_urls_are_rejected() {
        for fine in [
            "http://a/",
            "HTTPS://A.Example.:443?x=1#y",
            "http://127.0.0.1:9000/%7Bid%7D",
            "http://[::1]:9000",
            "http://worker_1.internal/a;b=c",
            "http://xn--mnchen-3ya.example/",
        ] {
            assert_eq!(check_url(fine), Ok(()), "{fine}");
        }
        for (wrong, expected) in [
            ("http://a..b/", "a host name"),
            ("http://256.1.1.1/", "nor an address"),
            ("http://127.1/", "nor an address"),
            ("http://0177.0.0.1/", "nor an address"),
            ("http://0x7f000001/", "nor an address"),
            ("http://127.0.0.1./", "nor an address"),
            ("http://[127.0.0.1]/", "nor an address"),
            ("http://a,b/", "a host name"),
            ("http://a.example\\@b.example/", "'\\\\'"),
            ("http://a.example/{{secrets.x}}", "'{'"),
            ("http://a.example:0/", "a port"),
            ("http://a.example:99999/", "a port"),
        ] {
            assert!(check_url(wrong).is_err_and(|why| why.contains(expected)), "{wrong}: {:?}", check_url(wrong));
        }
        let long = format!("http://{}.example/", "a".repeat(64));
        assert!(check_url(&long).is_err(), "a DNS label has at most 63 bytes");
    }
}
