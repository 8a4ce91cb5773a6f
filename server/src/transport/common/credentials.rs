//! Finds the token of a request: in the `Authorization` header, or in the session cookie.

use http::header::{AUTHORIZATION, COOKIE, HeaderMap};

pub const SESSION_COOKIE: &str = "campanile_session";
/// Another website cannot make a browser send this header, because the API grants no cross-origin access. Requiring it
/// protects the cookie from cross-site request forgery.
const SESSION_HEADER: &str = "campanile-session";

pub fn token(headers: &HeaderMap) -> Option<&str> {
    bearer(headers).or_else(|| cookie(headers, SESSION_COOKIE))
}

/// Returns the bearer token (RFC 6750, section 2.1). The scheme is case-insensitive. Two `Authorization` headers give
/// an empty, invalid token, because a proxy may have checked the other one.
pub fn bearer(headers: &HeaderMap) -> Option<&str> {
    let mut all = headers.get_all(AUTHORIZATION).iter();
    let (scheme, token) = all.next()?.to_str().ok()?.split_once(' ')?;
    if all.next().is_some() {
        return Some("");
    }
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Returns the value of a cookie. Browsers list the one with the longest path first.
pub fn cookie<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    cookies(headers).find(|(other, _)| *other == name).map(|(_, value)| value)
}

/// Returns the names and values of the cookies, if the request has the session header. Other applications' cookies need
/// not be UTF-8.
pub fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let lines = headers.get_all(COOKIE).iter().filter(|_| headers.contains_key(SESSION_HEADER));
    let cookies = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token_of(headers: &[(&str, &str)]) -> Option<String> {
        let headers = headers.iter().map(|(name, value)| (name.parse().unwrap(), value.as_bytes().try_into().unwrap()));
        token(&HeaderMap::from_iter(headers)).map(str::to_owned)
    }

    #[test]
    fn a_bearer_token_needs_exactly_one_header() {
        let header = |value| ("authorization", value);
        assert_eq!(token_of(&[header("bearer cmp_a_b")]).as_deref(), Some("cmp_a_b"));
        let two = [header("Bearer cmp_a_b"), header("Bearer cmp_c_d")];
        assert_eq!(token_of(&two).as_deref(), Some(""), "two headers are ambiguous");
        assert_eq!((token_of(&[]), token_of(&[header("Basic YTpi")])), (None, None));
    }

    #[test]
    fn the_cookie_counts_only_with_the_session_header() {
        let cookie = ("cookie", "city=Köln; campanile_session=cmp_a_b");
        let header = (SESSION_HEADER, "1");
        assert_eq!(token_of(&[cookie]), None);
        assert_eq!(token_of(&[cookie, header]).as_deref(), Some("cmp_a_b"));
        assert_eq!(token_of(&[cookie, header, ("authorization", "Bearer cmp_c_d")]).as_deref(), Some("cmp_c_d"));
    }
}
