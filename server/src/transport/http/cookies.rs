//! The cookies of a browser's session. Scripts cannot read them, and other websites cannot have them sent.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use campanile_model::{Code, Millis, limits};
use http::header::{ORIGIN, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::auth::{PendingSignIn, Renewal, SignedIn};
use crate::service::{ServiceError, ServiceResult};
use crate::transport::common::credentials::{SESSION_COOKIE, cookie, cookies};

const RENEWAL_COOKIE: &str = "campanile_renewal";
/// The sign-in's state follows, so that several tabs can sign in at once.
const PENDING_COOKIE: &str = "campanile_sign_in_";
/// Older sign-ins are forgotten, or their cookies would make the browser's requests too large.
const MAX_PENDING: usize = 4;
/// What a cookie cannot hold (RFC 6265, section 4.1.1), and the escape character.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b',').add(b';').add(b'\\').add(b'%');

/// Reads the cookies of a request, and collects those of its response.
pub struct Cookies<'r> {
    request: &'r HeaderMap,
    pub response: HeaderMap,
}

fn encode(value: &impl Serialize) -> String {
    URL_SAFE_NO_PAD.encode(serde_json::to_vec(value).unwrap_or_default())
}

/// Writes `PROVIDER:TOKEN`. Browsers may still hold an older form, which has no colon.
fn encode_renewal(renewal: &Renewal) -> String {
    let provider = utf8_percent_encode(&renewal.provider, NON_ALPHANUMERIC);
    format!("{provider}:{}", utf8_percent_encode(&renewal.token, ESCAPED))
}

impl<'r> Cookies<'r> {
    pub fn of(request: &'r HeaderMap) -> Self {
        Self { request, response: HeaderMap::new() }
    }

    fn decode<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(cookie(self.request, name)?).ok()?).ok()
    }

    /// Without a `Path`, the browser limits the cookie to the `/v1` that it called, under whatever prefix. The origin tells
    /// whether the browser uses HTTPS, even if a proxy ends it.
    fn set(&mut self, name: &str, value: &str, max_age: Option<Millis>) {
        let is_https = self.request.get(ORIGIN).is_some_and(|origin| origin.as_bytes().starts_with(b"https://"));
        let secure = if is_https { "; Secure" } else { "" };
        let max_age = max_age.map(|age| format!("; Max-Age={}", age.to_std().as_secs())).unwrap_or_default();
        if let Ok(cookie) = HeaderValue::try_from(format!("{name}={value}{max_age}; HttpOnly; SameSite=Strict{secure}"))
        {
            self.response.append(SET_COOKIE, cookie);
        }
    }

    fn delete(&mut self, name: &str) {
        self.set(name, "", Some(Millis(0)));
    }

    pub fn set_token(&mut self, token: &str) -> ServiceResult<()> {
        // RFC 6265, section 4.1.1.
        let is_cookie_byte = |byte: u8| byte.is_ascii_graphic() && !b"\",;\\".contains(&byte);
        if token.len() > limits::SESSION_TOKEN_BYTES || !token.bytes().all(is_cookie_byte) {
            let message = format!(
                "a cookie holds a token of at most {} bytes, without spaces, quotes, commas, semicolons and backslashes",
                limits::SESSION_TOKEN_BYTES
            );
            return Err(ServiceError::new(Code::LimitExceeded, message));
        }
        self.set(SESSION_COOKIE, token, None);
        Ok(())
    }

    pub fn delete_token(&mut self) {
        self.delete(SESSION_COOKIE);
    }

    /// Stores the refresh token, if the provider has sent one, and then the session. Returns the session's error.
    pub fn set_signed_in(&mut self, signed_in: SignedIn) -> ServiceResult<()> {
        match signed_in.renewal.as_ref().map(encode_renewal) {
            Some(renewal) if renewal.len() <= limits::SESSION_TOKEN_BYTES => self.set(RENEWAL_COOKIE, &renewal, None),
            Some(_) => tracing::warn!("a refresh token is too long for a cookie, so its session will not be renewed"),
            None => {}
        }
        self.set_token(&signed_in.session?)
    }

    pub fn renewal(&self) -> Option<Renewal> {
        let Some((provider, token)) = cookie(self.request, RENEWAL_COOKIE)?.split_once(':') else {
            return self.decode(RENEWAL_COOKIE);
        };
        let unescape = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        Some(Renewal { provider: unescape(provider), token: unescape(token) })
    }

    /// Deletes the refresh token, if there is one, and returns it.
    pub fn take_renewal(&mut self) -> Option<Renewal> {
        self.renewal().inspect(|_| self.delete(RENEWAL_COOKIE))
    }

    pub fn add_pending(&mut self, pending: &PendingSignIn) {
        // Browsers list the oldest cookie first.
        let names: Vec<_> =
            cookies(self.request).map(|(name, _)| name).filter(|name| name.starts_with(PENDING_COOKIE)).collect();
        names.iter().rev().skip(MAX_PENDING - 1).for_each(|name| self.delete(name));
        self.set(&format!("{PENDING_COOKIE}{}", pending.state), &encode(pending), Some(limits::SIGN_IN_WITHIN));
    }

    /// Deletes the sign-in with this state, if there is one, and returns it.
    pub fn take_pending(&mut self, state: &str) -> Option<PendingSignIn> {
        let name = format!("{PENDING_COOKIE}{state}");
        self.decode(&name).inspect(|_| self.delete(&name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_refresh_token_are_read() {
        let renewal = Renewal { provider: "corp:eu".into(), token: "1//a+b=:~ \",;\\%41ü".into() };
        let old = encode(&renewal);
        let new = encode_renewal(&renewal);
        assert_eq!(new, "corp%3Aeu:1//a+b=:~%20%22%2C%3B%5C%2541%C3%BC");
        for value in [old, new] {
            let mut request = HeaderMap::new();
            request.insert("campanile-session", HeaderValue::from_static("1"));
            request.insert("cookie", HeaderValue::try_from(format!("{RENEWAL_COOKIE}={value}")).unwrap());
            let read = Cookies::of(&request).renewal().unwrap();
            assert_eq!((&read.provider, &read.token), (&renewal.provider, &renewal.token));
        }
    }
}
