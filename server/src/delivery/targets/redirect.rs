//! HTTP redirects, for tasks that set `follow_redirects`.
//!
//! The method and body are kept, because a webhook turned into a GET would deliver nothing. A request to another origin
//! loses the task's headers, which may contain secrets, and the token and signature, which that origin could replay.

use campanile_model::HttpTarget;
use http::header::{AUTHORIZATION, CONTENT_TYPE, LOCATION, PROXY_AUTHORIZATION};
use http::{HeaderMap, HeaderName, Request, StatusCode, Uri};

use crate::definition::check_url;

/// Returns the redirect target, or an error if it may not be followed. `None` if the response is not a redirect.
pub fn next(from: &Uri, status: StatusCode, headers: &HeaderMap) -> Option<Result<Uri, String>> {
    let redirects = [
        StatusCode::MOVED_PERMANENTLY,
        StatusCode::FOUND,
        StatusCode::TEMPORARY_REDIRECT,
        StatusCode::PERMANENT_REDIRECT,
    ];
    let location = headers.get(LOCATION).filter(|_| redirects.contains(&status))?;
    let location = location.to_str().unwrap_or_default();
    Some(resolve(from, location).ok_or_else(|| match origin(location) {
        Some(origin_text) => format!("the redirect to {origin_text} was not followed"),
        None => "the redirect location is not a valid URL".into(),
    }))
}

/// Returns a location's scheme and host, for error messages. The rest could echo secrets from the request's headers.
fn origin(location: &str) -> Option<String> {
    let to: Uri = location.parse().ok()?;
    let host = to.authority()?.as_str().rsplit('@').next()?;
    Some(format!("{}://{host}", to.scheme_str()?))
}

/// Resolves a location against the request's URL (RFC 3986, section 5.2). Rejects a downgrade from https to http, and
/// any URL that a task may not have.
fn resolve(from: &Uri, location: &str) -> Option<Uri> {
    let location = location.split('#').next().filter(|location| !location.is_empty())?;
    let scheme = from.scheme_str()?;
    let authority = from.authority()?;
    let on_same_host = |rest: &str| format!("{scheme}://{authority}{rest}");
    let first = location.split(['/', '?']).next().unwrap_or_default();
    let absolute = match location.as_bytes() {
        _ if first.contains(':') => location.to_owned(),
        [b'/', b'/', ..] => format!("{scheme}:{location}"),
        [b'/', ..] => on_same_host(location),
        [b'?', ..] => on_same_host(&format!("{}{location}", from.path())),
        _ => {
            let (directory, _) = from.path().rsplit_once('/')?;
            on_same_host(&join_path(directory, location))
        }
    };
    check_url(&absolute).ok()?;
    let to: Uri = absolute.parse().ok()?;
    (scheme == "http" || to.scheme_str() == Some("https")).then_some(to)
}

/// Resolves a relative path against a directory, handling `.` and `..`.
fn join_path(directory: &str, path: &str) -> String {
    let (path, query) = path.split_at(path.find('?').unwrap_or(path.len()));
    let mut parts: Vec<&str> = directory.split('/').skip(1).collect();
    for part in path.split('/') {
        match part {
            "." => {}
            ".." => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    format!("/{}{query}", parts.join("/"))
}

/// Points a request at the redirect target, and removes the headers that must not go there.
pub fn retarget<B: Default>(request: &mut Request<B>, to: Uri, target: &HttpTarget) {
    let is_cross_origin = (to.scheme(), to.authority()) != (request.uri().scheme(), request.uri().authority());
    let headers = request.headers_mut();
    headers.remove(PROXY_AUTHORIZATION);
    if is_cross_origin {
        let task_headers = target.headers.keys().filter_map(|name| name.parse::<HeaderName>().ok());
        task_headers.filter(|name| name != CONTENT_TYPE).for_each(|name| drop(headers.remove(name)));
        headers.remove(SIGNATURE);
        headers.remove(AUTHORIZATION);
    }
    *request.uri_mut() = to;
}

/// The header with which a receiver authenticates the sender.
pub const SIGNATURE: &str = "webhook-signature";

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn moved(from: &'static str, status: u16, location: &'static str) -> Option<Result<String, String>> {
        let headers = HeaderMap::from_iter([(LOCATION, HeaderValue::from_static(location))]);
        let next = next(&Uri::from_static(from), StatusCode::from_u16(status).unwrap(), &headers);
        next.map(|to| to.map(|to| to.to_string()))
    }

    #[test]
    fn locations_are_resolved_and_validated() {
        let to = |location| moved("https://a.example/old?x=1", 308, location).unwrap();
        assert_eq!(to("/new?y=2").as_deref(), Ok("https://a.example/new?y=2"));
        assert_eq!(to("https://b.example/").as_deref(), Ok("https://b.example/"));
        assert_eq!(to("//b.example/#top").as_deref(), Ok("https://b.example/"));
        assert_eq!(to("new?a=b:c").as_deref(), Ok("https://a.example/new?a=b:c"));
        for wrong in
            ["http://a.example/new", "https://a.example:179000/", "", "#top", "ftp://a.example/", "mailto:a@b.example"]
        {
            assert!(to(wrong).is_err(), "{wrong}");
        }
        for invalid_for_tasks in
            ["https://u:hush@a.example/", "//u@a.example/", "https://127.1/", "https://a..example/", "/{x}"]
        {
            assert!(to(invalid_for_tasks).is_err_and(|why| !why.contains("hush")), "{invalid_for_tasks}");
        }
        let why = |location| to(location).unwrap_err();
        assert!(why("ftp://x:hush@b.example/hush?hush").contains("redirect to ftp://b.example was"));
        assert!(!why("hush:hush").contains("hush"), "the location may echo a secret");
        let deep = |location| moved("http://a.example/hooks/v1/in?x=1", 302, location).unwrap();
        assert_eq!(deep("../v2/./in").as_deref(), Ok("http://a.example/hooks/v2/in"));
        assert_eq!(deep("?x=2").as_deref(), Ok("http://a.example/hooks/v1/in?x=2"));
        assert!(moved("http://a.example/", 302, "http://a.example/new").unwrap().is_ok());
        assert_eq!(moved("http://a.example/", 304, "/new"), None);
        assert_eq!(next(&Uri::from_static("http://a/"), StatusCode::FOUND, &HeaderMap::new()), None);
    }

    #[test]
    fn secrets_are_not_sent_to_another_origin() {
        let headers = [("Authorization".to_owned(), "Bearer x".to_owned())].into();
        let target = HttpTarget { headers, ..HttpTarget::new("http://a.example/") };
        let sent_to = |to: &'static str| {
            let request =
                Request::get("http://a.example/").header("authorization", "Bearer x").header("webhook-id", "1");
            let request = request.header("proxy-authorization", "Basic x").header(SIGNATURE, "v1,x");
            let mut request = request.body(String::new()).unwrap();
            retarget(&mut request, Uri::from_static(to), &target);
            assert!(!request.headers().contains_key("proxy-authorization"), "the new URL may use another proxy");
            assert_eq!(request.uri(), to);
            let is_signed = request.headers().contains_key(SIGNATURE);
            assert_eq!(
                is_signed,
                request.headers().contains_key("authorization"),
                "a signature is as sensitive as a secret"
            );
            (request.headers().contains_key("authorization"), request.headers().contains_key("webhook-id"))
        };
        assert_eq!(sent_to("http://a.example/new"), (true, true));
        assert_eq!(sent_to("http://a.example:81/"), (false, true));
        assert_eq!(sent_to("https://a.example/"), (false, true));
    }
}
