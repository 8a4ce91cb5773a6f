//! Gets access tokens for webhooks and mail by the OAuth 2.0 client credentials grant (RFC 6749, section 4.4).
//!
//! A token stays in this node's memory. It is never stored, logged or shown.

use std::num::NonZeroUsize;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use campanile_model::text::percent_encode;
use campanile_model::{ClientAuth, Delivery, Millis, OAuth2, limits};
use campanile_seam as seam;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use http::{HeaderValue, Request, StatusCode};
use http_body_util::Full;
use lru::LruCache;
use serde_json::Value;

use super::body::{FORM, add_field};
use super::request::AGENT;
use super::{Call, Clients, Http, is_retryable, permanent, retry_after, retryable};
use crate::policy::attempt::{ResultKind, SendResult};

/// How many sets of credentials keep their token. The least recently used one is evicted.
const MAX_CACHED: NonZeroUsize = NonZeroUsize::new(4096).expect("it is not zero");
/// How long a token lasts if the provider does not say.
const DEFAULT_LIFETIME: Duration = Duration::from_secs(300);
const MAX_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// A token is not used in its last tenth, or for at most this long before it expires.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a token that replaced a refused one is kept, unless replacing has helped. Providers meter their tokens.
const REPLACEMENT_KEPT: Duration = Duration::from_secs(30);
/// The pause after a temporary failure of the provider, and the longest that its `Retry-After` can ask for.
const MIN_PAUSE: Millis = Millis::from_secs(1);
const MAX_PAUSE: Millis = Millis::from_hours(24);
/// How long an attempt repeats its token request. A run with `at_most_once` has no other attempt.
const RETRY_SPAN: Duration = Duration::from_secs(3);
const AT_MOST_ONCE_RETRY_SPAN: Duration = Duration::from_secs(120);

/// A token request, and who makes it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Credentials {
    namespace: String,
    may_reach_denied: bool,
    url: String,
    /// The id and secret for the `Basic` scheme.
    basic: Option<String>,
    form: String,
}

pub(super) struct Token {
    pub value: String,
    expires_at: Instant,
    kept_until: Instant,
    was_refused: AtomicBool,
    was_accepted: AtomicBool,
    /// Whether a request was accepted with it that had been refused with an earlier token.
    has_helped: AtomicBool,
}

impl Token {
    fn new(value: String, lifetime: Duration, asked_at: Instant, is_replacement: bool) -> Self {
        Self {
            value,
            expires_at: asked_at + lifetime - EXPIRY_MARGIN.min(lifetime / 10),
            kept_until: if is_replacement { asked_at + REPLACEMENT_KEPT } else { asked_at },
            was_refused: AtomicBool::new(false),
            was_accepted: AtomicBool::new(false),
            has_helped: AtomicBool::new(false),
        }
    }

    pub fn mark_refused(&self) {
        self.was_refused.store(true, Relaxed);
    }

    fn is_usable(&self, now: Instant) -> bool {
        let is_kept = now < self.kept_until && !self.has_helped.load(Relaxed);
        now < self.expires_at && (is_kept || !self.was_refused.load(Relaxed))
    }
}

/// The latest token of a set of credentials, and the latest failure to get one.
#[derive(Default)]
struct Fetched {
    token: Option<Arc<Token>>,
    /// It is shared with the attempts that ask before this time.
    failure: Option<(SendResult, Instant)>,
}

/// The attempt that fetches a token holds the lock, so a burst makes one request.
type Slot = Arc<tokio::sync::Mutex<Fetched>>;

pub(super) struct Tokens(Mutex<LruCache<Credentials, Slot>>);

impl Default for Tokens {
    fn default() -> Self {
        Self(Mutex::new(LruCache::new(MAX_CACHED)))
    }
}

impl Credentials {
    pub fn new(namespace: &str, may_reach_denied: bool, oauth2: &OAuth2, secret: &str) -> Self {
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
            namespace: namespace.to_owned(),
            may_reach_denied,
            url: oauth2.token_url.clone(),
            basic: is_basic.then(|| STANDARD.encode(pair)),
            form,
        }
    }
}

impl Http {
    /// Sends a request with a token. After a 401, sends it once more if the token can be replaced.
    pub(super) async fn send_with_token(
        &self,
        call: &Call<'_>,
        oauth2: &OAuth2,
        request: Request<Full<Bytes>>,
    ) -> Result<SendResult, SendResult> {
        let secret =
            self.secrets.client_secret(&call.attempt.namespace, &call.target.url, oauth2).map_err(retryable)?;
        let credentials = Credentials::new(&call.attempt.namespace, call.target.reach_denied, oauth2, &secret);
        let mut token = self.token_for_attempt(call, &credentials).await?;
        let mut hidden = vec![secret];
        let mut is_repeat = false;
        loop {
            let mut request = request.clone();
            let header = HeaderValue::try_from(format!("Bearer {}", token.value));
            let header = header.map_err(|_| retryable(no_token("the token cannot be sent in a header")))?;
            request.headers_mut().insert(AUTHORIZATION, header);
            hidden.push(token.value.clone());
            let mut result = self.send_and_follow(call, request, hidden.clone()).await;
            let Some(status) = result.status else { return Ok(result) };
            if status != i32::from(StatusCode::UNAUTHORIZED.as_u16()) {
                token.was_accepted.store(true, Relaxed);
                token.has_helped.fetch_or(is_repeat, Relaxed);
                return Ok(result);
            }
            if is_repeat {
                return Ok(result);
            }
            token.mark_refused();
            let next = self.token_for_attempt(call, &credentials).await?;
            if Arc::ptr_eq(&next, &token) {
                // A token that has worked may have been revoked, so the run waits for the next.
                if token.was_accepted.load(Relaxed) {
                    result.kind = self.failed_until(token.kept_until);
                }
                return Ok(result);
            }
            token = next;
            is_repeat = true;
        }
    }

    /// Gets a token, and asks again after a temporary failure. No pause reaches into the last quarter of the timeout.
    async fn token_for_attempt(&self, call: &Call<'_>, credentials: &Credentials) -> Result<Arc<Token>, SendResult> {
        let is_only_attempt = call.attempt.spec.delivery == Delivery::AtMostOnce;
        let span = if is_only_attempt { AT_MOST_ONCE_RETRY_SPAN } else { RETRY_SPAN };
        let retry_until = (self.clock.instant() + span).min(call.started_at + call.timeout / 4 * 3);
        loop {
            let token = seam::timeout(call.remaining(&self.clock), self.token(call.clients, credentials)).await;
            let token = token.ok_or_else(|| retryable(no_token("no answer within the task's timeout")))?;
            let pause = token.as_ref().err().and_then(pause_after);
            match pause {
                Some(pause) if self.clock.instant() + pause < retry_until => self.clock.sleep(pause).await,
                _ => return token,
            }
        }
    }

    /// Returns the cached token, or else a new one. The provider is not asked during the pause after a failure.
    pub(super) async fn token(&self, clients: &Clients, credentials: &Credentials) -> Result<Arc<Token>, SendResult> {
        let slot = {
            let mut slots = self.tokens.0.lock().unwrap_or_else(PoisonError::into_inner);
            slots.get_or_insert_ref(credentials, Slot::default).clone()
        };
        let asked_at = self.clock.instant();
        let mut latest = slot.lock().await;
        let now = self.clock.instant();
        if let Some(token) = latest.token.as_ref().filter(|token| token.is_usable(now)) {
            return Ok(token.clone());
        }
        if let Some((failure, until)) = latest.failure.as_ref().filter(|(_, until)| asked_at < *until) {
            let kind = if pause_after(failure).is_some() { self.failed_until(*until) } else { failure.kind };
            return Err(SendResult { kind, ..failure.clone() });
        }
        match self.fetch_token(clients, credentials).await {
            Ok((value, lifetime)) => {
                let is_replacement = latest.token.as_ref().is_some_and(|token| token.was_refused.load(Relaxed));
                let token = Arc::new(Token::new(value, lifetime, now, is_replacement));
                *latest = Fetched { token: Some(token.clone()), failure: None };
                Ok(token)
            }
            Err(failure) => {
                let until = self.clock.instant() + pause_after(&failure).unwrap_or_default();
                latest.failure = Some((failure.clone(), until));
                Err(failure)
            }
        }
    }

    /// Returns a failure whose retry comes after `until`.
    fn failed_until(&self, until: Instant) -> ResultKind {
        let wait = Millis::from(until.saturating_duration_since(self.clock.instant()));
        ResultKind::Failed { wait: Some(Millis(wait.0 + 1)) }
    }

    /// Asks the provider for a token, and returns it with its lifetime.
    async fn fetch_token(
        &self,
        clients: &Clients,
        credentials: &Credentials,
    ) -> Result<(String, Duration), SendResult> {
        let mut request = Request::post(&credentials.url)
            .header(USER_AGENT, AGENT)
            .header(CONTENT_TYPE, FORM)
            .header(ACCEPT, "application/json");
        if let Some(basic) = &credentials.basic {
            request = request.header(AUTHORIZATION, format!("Basic {basic}"));
        }
        let request = request.body(Full::new(credentials.form.clone().into()));
        let mut request = request.map_err(|error| permanent(no_token(&error.to_string())))?;
        clients.authorize_proxy(&mut request);
        let response = self.exchange(&clients.fresh, request, TIMEOUT, true).await;
        let response = response.ok_or_else(|| temporary(no_token(&format!("no answer within {TIMEOUT:?}")), None))?;
        let (status, headers, body) = response.map_err(|failure| {
            let error = no_token(&failure.error.replace("the receiver", "the provider"));
            if failure.kind == ResultKind::Permanent { permanent(error) } else { temporary(error, None) }
        })?;
        let is_cut_short = status.is_success() && !body.is_complete;
        let answer = body.captured.output(Vec::new(), false).ok().flatten();
        let answer: Value = answer.and_then(|answer| serde_json::from_str(answer.as_str()).ok()).unwrap_or_default();
        let is_temporary = is_retryable(status) || is_cut_short || answer["error"] == "temporarily_unavailable";
        let asked = headers.get(RETRY_AFTER).and_then(|value| retry_after(value, self.clock.now()));
        // The next attempt tries wrong credentials too: the secret may still be corrected.
        read_answer(status, &answer)
            .map_err(|why| if is_temporary { temporary(no_token(&why), asked) } else { retryable(no_token(&why)) })
    }
}

/// Returns a failure of the provider that passes without a correction. `asked` is its `Retry-After`.
fn temporary(error: String, asked: Option<Millis>) -> SendResult {
    let pause = asked.unwrap_or(MIN_PAUSE).clamp(MIN_PAUSE, MAX_PAUSE);
    SendResult::unsent(ResultKind::Failed { wait: Some(pause) }, error)
}

/// Returns how long to wait, if a failure is temporary.
fn pause_after(failure: &SendResult) -> Option<Duration> {
    match failure.kind {
        ResultKind::Failed { wait: Some(wait) } => Some(wait.to_std()),
        _ => None,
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
    fn a_refused_replacement_is_kept_for_a_while_unless_it_has_helped() {
        let now = seam::clock::instant();
        let first = Token::new("a".to_owned(), DEFAULT_LIFETIME, now, false);
        first.mark_refused();
        assert!(!first.is_usable(now));
        let second = Token::new("b".to_owned(), DEFAULT_LIFETIME, now, true);
        assert!(second.is_usable(now + REPLACEMENT_KEPT));
        second.mark_refused();
        assert!(second.is_usable(now));
        assert!(!second.is_usable(now + REPLACEMENT_KEPT));
        second.has_helped.store(true, Relaxed);
        assert!(!second.is_usable(now));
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
