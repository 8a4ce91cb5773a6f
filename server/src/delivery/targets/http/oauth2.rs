//! Authorizes webhooks with access tokens from the OAuth 2.0 client credentials grant (RFC 6749, section 4.4).
//!
//! A token stays in this node's memory. It is never stored, logged or shown.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use campanile_model::{ClientAuth, OAuth2, limits};
use campanile_seam as seam;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{HeaderValue, Request, StatusCode};
use http_body_util::Full;
use lru::LruCache;
use serde_json::Value;

use super::body::{FORM, add_field};
use super::request::AGENT;
use super::{Call, Http, permanent, retryable};
use crate::policy::attempt::{ResultKind, SendResult};
use crate::policy::placeholders::percent_encode;

/// How many sets of credentials keep their token. The least recently used one is evicted.
const MAX_CACHED: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not zero");
/// How long a token lasts if the provider does not say.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(300);
const MAX_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// A token is not used in its last tenth, or for at most this long before it expires.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(10);

/// A token request, and who makes it.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Credentials {
    namespace: String,
    may_reach_denied: bool,
    url: String,
    /// The id and secret for the `Basic` scheme.
    basic: Option<String>,
    form: String,
}

/// The result of the latest token request.
struct Fetched {
    result: Result<String, SendResult>,
    /// A token is valid until then. A failure is shared with the attempts that began to wait before then.
    until: Instant,
}

/// The attempt that fetches a token holds the lock, so a burst makes one request.
type Slot = Arc<tokio::sync::Mutex<Option<Fetched>>>;

pub(super) struct Tokens(Mutex<LruCache<Credentials, Slot>>);

impl Default for Tokens {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_CACHED)))
    }
}

impl Credentials {
    fn new(call: &Call<'_>, oauth2: &OAuth2, secret: &str) -> Self {
        let is_basic = oauth2.client_auth == ClientAuth::Basic;
        let pair = format!("{}:{}", percent_encode(&oauth2.client_id), percent_encode(secret));
        let mut form = "grant_type=client_credentials".to_owned();
        oauth2.scope.iter().for_each(|scope| add_field(&mut form, "scope", scope));
        oauth2.params.iter().for_each(|(name, value)| add_field(&mut form, name, value));
        if !is_basic {
            add_field(&mut form, "client_id", &oauth2.client_id);
            add_field(&mut form, "client_secret", secret);
        }
        Self {
            namespace: call.attempt.namespace.to_string(),
            may_reach_denied: call.target.reach_denied,
            url: oauth2.token_url.clone(),
            basic: is_basic.then(|| STANDARD.encode(pair)),
            form,
        }
    }
}

impl Http {
    /// Sends a request with a token. After a 401, sends it once more with a new token.
    pub(super) async fn send_with_token(
        &self,
        call: &Call<'_>,
        oauth2: &OAuth2,
        request: Request<Full<Bytes>>,
    ) -> Result<SendResult, SendResult> {
        let secret =
            self.secrets.client_secret(&call.attempt.namespace, &call.target.url, oauth2).map_err(retryable)?;
        let credentials = Credentials::new(call, oauth2, &secret);
        let mut refused = None;
        loop {
            let token = seam::timeout(call.remaining(&self.clock), self.token(call, &credentials, refused.as_ref()));
            let token =
                token.await.unwrap_or_else(|| Err(retryable(no_token("no answer within the task's timeout"))))?;
            let mut request = request.clone();
            let header = HeaderValue::try_from(format!("Bearer {token}"));
            let header = header.map_err(|_| retryable(no_token("the token cannot be sent in a header")))?;
            request.headers_mut().insert(AUTHORIZATION, header);
            let hidden = [token.clone(), secret.clone()].into_iter().chain(refused.clone()).collect();
            let result = self.send_and_follow(call, request, hidden).await;
            if result.status != Some(StatusCode::UNAUTHORIZED.as_u16().into()) || refused.replace(token).is_some() {
                return Ok(result);
            }
        }
    }

    /// Returns a valid token other than `refused` from the cache, or else a new one.
    async fn token(
        &self,
        call: &Call<'_>,
        credentials: &Credentials,
        refused: Option<&String>,
    ) -> Result<String, SendResult> {
        let slot = {
            let mut slots = self.tokens.0.lock().unwrap_or_else(PoisonError::into_inner);
            slots.get_or_insert_ref(credentials, Slot::default).clone()
        };
        let asked_at = self.clock.instant();
        let mut latest = slot.lock().await;
        let is_usable = |fetched: &&Fetched| match &fetched.result {
            Ok(token) => Some(token) != refused && self.clock.instant() < fetched.until,
            Err(_) => asked_at < fetched.until,
        };
        if let Some(fetched) = latest.as_ref().filter(is_usable) {
            return fetched.result.clone();
        }
        let sent_at = self.clock.instant();
        let fetched = match self.fetch_token(call, credentials).await {
            Ok((token, lifetime)) => {
                Fetched { result: Ok(token), until: sent_at + lifetime - EXPIRY_MARGIN.min(lifetime / 10) }
            }
            Err(failure) => Fetched { result: Err(failure), until: self.clock.instant() },
        };
        latest.insert(fetched).result.clone()
    }

    /// Asks the provider for a token, and returns it with its lifetime.
    async fn fetch_token(&self, call: &Call<'_>, credentials: &Credentials) -> Result<(String, Duration), SendResult> {
        let mut request = Request::post(&credentials.url)
            .header(USER_AGENT, AGENT)
            .header(CONTENT_TYPE, FORM)
            .header(ACCEPT, "application/json");
        if let Some(basic) = &credentials.basic {
            request = request.header(AUTHORIZATION, format!("Basic {basic}"));
        }
        let request = request.body(Full::new(credentials.form.clone().into()));
        let mut request = request.map_err(|error| permanent(no_token(&error.to_string())))?;
        call.clients.authorize_proxy(&mut request);
        let response = self.exchange(&call.clients.fresh, request, TIMEOUT, true).await;
        let response = response.ok_or_else(|| retryable(no_token(&format!("no answer within {TIMEOUT:?}"))))?;
        let (status, _, body) = response.map_err(|failure| {
            let error = no_token(&failure.error.replace("the receiver", "the provider"));
            if failure.kind == ResultKind::Permanent { permanent(error) } else { retryable(error) }
        })?;
        let answer = body.captured.output(Vec::new(), false).ok().flatten();
        let answer = answer.and_then(|answer| serde_json::from_str(answer.as_str()).ok()).unwrap_or_default();
        // Wrong credentials are retried too: the secret may still be corrected.
        read_answer(status, &answer).map_err(|why| retryable(no_token(&why)))
    }
}

fn no_token(why: &str) -> String {
    format!("cannot get an OAuth2 token: {why}")
}

/// Reads a provider's answer. Of an error only a standard code is quoted: other text may echo the secret.
fn read_answer(status: StatusCode, answer: &Value) -> Result<(String, Duration), String> {
    const CODES: &str = "invalid_request invalid_client invalid_grant unauthorized_client unsupported_grant_type \
        invalid_scope invalid_target access_denied server_error temporarily_unavailable";
    if status.is_redirection() {
        return Err(format!("the provider answered {status}, and redirects are not followed"));
    }
    let code = CODES.split(' ').find(|code| answer["error"] == *code);
    if !status.is_success() || code.is_some() {
        return Err(format!(
            "the provider answered {status}{}",
            code.map(|code| format!(": {code}")).unwrap_or_default()
        ));
    }
    let token = answer["access_token"].as_str().filter(|token| (1..=limits::OAUTH2_BYTES).contains(&token.len()));
    let token = token.ok_or("the provider's answer has no usable access_token")?;
    // Some providers send the number as a string.
    let seconds = answer["expires_in"].as_u64().or_else(|| answer["expires_in"].as_str()?.parse().ok());
    Ok((token.to_owned(), seconds.map_or(DEFAULT_LIFETIME, Duration::from_secs).min(MAX_LIFETIME)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_lifetime_may_be_a_number_a_string_or_absent() {
        for (given, seconds) in [(json!(60), 60), (json!("90"), 90), (json!(null), 300), (json!(u64::MAX), 86_400)] {
            let answer = json!({ "access_token": "abc", "expires_in": given });
            assert_eq!(read_answer(StatusCode::OK, &answer), Ok(("abc".to_owned(), Duration::from_secs(seconds))));
        }
    }

    #[test]
    fn errors_quote_only_standard_codes() {
        let error = |status, answer| read_answer(status, &answer).unwrap_err();
        let wrong = json!({ "error": "invalid_client", "error_description": "hush is wrong" });
        assert_eq!(error(StatusCode::UNAUTHORIZED, wrong), "the provider answered 401 Unauthorized: invalid_client");
        assert_eq!(error(StatusCode::BAD_REQUEST, json!({ "error": "hush" })), "the provider answered 400 Bad Request");
        assert!(error(StatusCode::OK, json!("<html>")).contains("no usable access_token"));
    }
}
