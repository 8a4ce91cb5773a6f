//! Webhooks: sends the request for an attempt, and classifies the response.

mod body;
mod mail;
mod oauth2;
mod post;
mod request;

use http_body_util::BodyExt;
use std::error::Error;
use std::io;
use std::num::NonZeroUsize;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use campanile_model::templates::parse_url;
use campanile_model::{Delivery, HttpTarget, Millis, NetworkRules, Target, Timestamp, unanswered};
use campanile_raft::Replica;
use campanile_seam::{self as seam, Clock};
use futures::future::BoxFuture;
use http::header::{CONTENT_TYPE, HeaderValue, PROXY_AUTHORIZATION, RETRY_AFTER};
use http::{Extensions, HeaderMap, Request, StatusCode};
use http_body_util::{Full, Limited};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{CaptureConnection, capture_connection};
use lru::LruCache;

pub use super::redirect::SIGNATURE;
use super::{Attempt, Deliver, redirect};
use crate::egress::config::{Egress, Proxies};
use crate::egress::connect::{Connector, RawStatus, ReuseState, root_cause};
use crate::egress::network_policy::{Denied, NetworkPolicy};
use crate::events::encodings::declared_encoding;
use crate::executor::output::capture::Captured;
use crate::policy::attempt::{ResultKind, SendResult};
use crate::secrets::vault::Secrets;

/// How much of a response body is read so that the connection can be reused. A longer body closes the connection.
const MAX_BODY_BYTES: usize = 64 << 10;
/// How long to wait for the body after the head, for the same purpose.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum response headers; hyper allocates space for all of them per response. Of a response with more, only the
/// status is used.
const MAX_RESPONSE_HEADERS: usize = 1024;
/// Idle connections kept per host, and for how long.
const IDLE_PER_HOST: usize = 512;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How many distinct sets of network rules keep their own connection pool.
const MAX_RULE_POOLS: usize = 64;
/// Maximum redirects followed.
const MAX_REDIRECTS: usize = 3;

pub(super) struct Http {
    clients: Clients,
    /// Separate clients, keyed by a namespace's network rules and the task's `reach_denied` flag. A connection that one
    /// task may use must not be reused by a task with stricter rules.
    clients_by_rules: Mutex<LruCache<(NetworkRules, bool), Clients>>,
    policy: NetworkPolicy,
    egress: Egress,
    /// Once this many connections are open, new ones are not kept alive. Idle connections to many receivers would use
    /// up the file descriptors that the databases need.
    max_open: usize,
    clock: Clock,
    default_secret: Option<String>,
    secrets: Secrets,
    tokens: oauth2::Tokens,
    login_pauses: mail::LoginPauses,
    replica: Replica,
}

/// The HTTP clients for one set of network rules. Clones share their connections.
#[derive(Clone)]
struct Clients {
    connector: Connector,
    /// Reuses connections.
    pooled: Client<Connector, Full<Bytes>>,
    /// Opens a connection per request, so that a stale pooled connection cannot fail a retry or a run's only attempt.
    fresh: Client<Connector, Full<Bytes>>,
}

impl Clients {
    fn new(connector: Connector) -> Self {
        let client = |idle_per_host| {
            Client::builder(seam::Executor)
                .pool_timer(seam::Timer)
                .timer(seam::Timer)
                .pool_idle_timeout(IDLE_TIMEOUT)
                .pool_max_idle_per_host(idle_per_host)
                // Tolerate malformed headers: the receiver has still responded.
                .http1_allow_obsolete_multiline_headers_in_responses(true)
                .http1_allow_spaces_after_header_name_in_responses(true)
                .http1_ignore_invalid_headers_in_responses(true)
                .http1_max_headers(MAX_RESPONSE_HEADERS)
                .build(connector.clone())
        };
        Self { pooled: client(IDLE_PER_HOST), fresh: client(0), connector }
    }

    fn authorize_proxy(&self, request: &mut Request<Full<Bytes>>) {
        if let Some(authorization) = self.connector.proxy_authorization(request.uri()) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, authorization);
        }
    }
}

/// What the requests of one attempt share.
struct Call<'a> {
    attempt: &'a Attempt,
    target: &'a HttpTarget,
    clients: &'a Clients,
    started_at: Instant,
    timeout: Duration,
}

impl Call<'_> {
    fn remaining(&self, clock: &Clock) -> Duration {
        self.timeout.saturating_sub(clock.instant().saturating_duration_since(self.started_at))
    }
}

/// A response's status and headers, or the failure that prevented one.
type ResponseHead = Result<(StatusCode, HeaderMap, ResponseBody), SendResult>;

/// The body of a response. It is kept only for a target with `capture`.
#[derive(Default)]
struct ResponseBody {
    captured: Captured,
    /// Whether it ended, or reached the limit on outputs, before the connection broke or the time was up.
    is_complete: bool,
}

impl ResponseBody {
    async fn read(&mut self, mut body: hyper::body::Incoming) {
        while let Some(frame) = body.frame().await {
            let Ok(frame) = frame else { return };
            if frame.data_ref().is_some_and(|bytes| !self.captured.add(bytes)) {
                break;
            }
        }
        self.is_complete = true;
    }
}

impl Deliver for Http {
    fn host(&self, target: &Target) -> String {
        let Target::Http(http) = target else { unreachable!("only webhooks come here") };
        parse_url(&http.url).and_then(|uri| uri.authority().map(ToString::to_string)).unwrap_or_default()
    }

    fn deliver<'a>(&'a self, attempt: &'a Attempt) -> BoxFuture<'a, SendResult> {
        let Target::Http(target) = &attempt.spec.target else { unreachable!("only webhooks come here") };
        Box::pin(async move { self.send(attempt, target).await.unwrap_or_else(|failure| failure) })
    }
}

impl Http {
    pub fn new(
        replica: Replica,
        clock: Clock,
        default_secret: Option<String>,
        policy: NetworkPolicy,
        egress: Egress,
        secrets: Secrets,
        max_open: usize,
    ) -> Self {
        let clients = Clients::new(Connector::restricted(policy.clone(), egress.clone()));
        let clients_by_rules = Mutex::new(LruCache::new(NonZeroUsize::new(MAX_RULE_POOLS).expect("it is not zero")));
        Self {
            clients,
            clients_by_rules,
            policy,
            egress,
            max_open,
            clock,
            default_secret,
            secrets,
            tokens: oauth2::Tokens::default(),
            login_pauses: mail::LoginPauses::default(),
            replica,
        }
    }

    pub fn warnings(&self) -> Vec<campanile_model::api::Warning> {
        self.clients.connector.unreachable_hosts().warnings(seam::clock::instant())
    }

    /// Returns separate clients if the namespace has network rules or the task may reach denied networks.
    fn clients_for(&self, namespace: &str, may_reach_denied: bool) -> Result<Option<Clients>, String> {
        let found = self.policy.rules_of(namespace)?;
        let Some(mut rules) = found.or_else(|| may_reach_denied.then(NetworkRules::default)) else { return Ok(None) };
        if let Some(proxy) = &mut rules.proxy {
            *proxy = self.secrets.fill_in_url(namespace, proxy)?;
        }
        let mut cache = self.clients_by_rules.lock().unwrap_or_else(PoisonError::into_inner);
        let key = (rules, may_reach_denied);
        if let Some(cached) = cache.get(&key) {
            return Ok(Some(cached.clone()));
        }
        let rules = &key.0;
        let connector = Connector::restricted(self.policy.with_rules(rules, may_reach_denied), self.egress.clone());
        let mut connector = connector.sharing_count_with(&self.clients.connector);
        if let Some(proxy) = &rules.proxy {
            connector = connector.with_namespace_proxy(Proxies::all(proxy)?);
        }
        let clients = Clients::new(connector);
        cache.put(key, clients.clone());
        Ok(Some(clients))
    }

    async fn send(&self, attempt: &Attempt, target: &HttpTarget) -> Result<SendResult, SendResult> {
        let request = self.request(attempt, target)?;
        let custom = self.clients_for(&attempt.namespace, target.reach_denied).map_err(retryable)?;
        let started_at = self.clock.instant();
        let clients = custom.as_ref().unwrap_or(&self.clients);
        let call = Call { attempt, target, clients, started_at, timeout: attempt_timeout(attempt, started_at) };
        match &target.oauth2 {
            Some(oauth2) => self.send_with_token(&call, oauth2, request).await,
            None => Ok(self.send_and_follow(&call, request, Vec::new()).await),
        }
    }

    /// Sends a request and follows its redirects. `hidden` is masked in a captured body, like the target's secrets.
    async fn send_and_follow(
        &self,
        call: &Call<'_>,
        mut request: Request<Full<Bytes>>,
        hidden: Vec<String>,
    ) -> SendResult {
        let Call { attempt, target, clients, timeout, .. } = *call;
        let use_pool = may_use_pool(attempt) && clients.connector.open_connections() < self.max_open;
        let client = if use_pool { &clients.pooled } else { &clients.fresh };
        let mut followed = 0;
        loop {
            clients.authorize_proxy(&mut request);
            let remaining = call.remaining(&self.clock);
            let follows = target.follow_redirects && followed < MAX_REDIRECTS;
            let sent = if follows { request.clone() } else { std::mem::take(&mut request) };
            let (status, headers, body) = match self.exchange(client, sent, remaining, target.capture).await {
                Some(Ok(head)) => head,
                // A redirect has answered a request that was sent.
                Some(Err(ended)) => return SendResult { was_sent: ended.was_sent || followed > 0, ..ended },
                None => {
                    let is_late = timeout < attempt.spec.timeout.to_std();
                    let until = if is_late { ", cut short by the run's deadline" } else { "" };
                    let error = format!("no answer within {}{until}", Millis::from(timeout));
                    return SendResult::without_response(ResultKind::TimedOut, error);
                }
            };
            let redirect_to = if follows { redirect::next(request.uri(), status, &headers) } else { None };
            match redirect_to {
                None => {
                    let result = self.classify(status, &headers, attempt.run.owned_step().is_some());
                    return if target.capture { self.capture(result, body, call, hidden) } else { result };
                }
                Some(Err(error)) => {
                    return SendResult {
                        kind: ResultKind::Permanent,
                        status: Some(status.as_u16().into()),
                        error,
                        output: None,
                        was_sent: true,
                    };
                }
                Some(Ok(to)) => {
                    redirect::retarget(&mut request, to, target);
                    followed += 1;
                }
            }
        }
    }

    /// Sends a request and waits for the response. Returns `None` on timeout.
    async fn exchange(
        &self,
        client: &Client<Connector, Full<Bytes>>,
        mut request: Request<Full<Bytes>>,
        timeout: Duration,
        captures: bool,
    ) -> Option<ResponseHead> {
        let started_at = self.clock.instant();
        let connection = capture_connection(&mut request);
        let response = match seam::timeout(timeout, client.request(request)).await? {
            Ok(response) => response,
            Err(error) => {
                if let Some(status) = salvage_status(&error, &connection) {
                    return Some(Ok((status, HeaderMap::new(), ResponseBody::default())));
                }
                let (how, why) = if is_denied(&error) {
                    // A retry would be denied as well.
                    (ResultKind::Permanent, "")
                } else if was_stale(&connection) {
                    (
                        ResultKind::RetryAfter { wait: Millis(0) },
                        " (stale pooled connection; retrying at once on a new one)",
                    )
                } else {
                    (ResultKind::Failed { wait: None }, "")
                };
                let failure = SendResult::without_response(how, describe(&error) + why);
                return Some(Err(SendResult { was_sent: !error.is_connect(), ..failure }));
            }
        };
        let (head, body) = response.into_parts();
        // The status decides the outcome, even if the body fails or is slow.
        let remaining = timeout.saturating_sub(self.clock.instant().saturating_duration_since(started_at));
        let mut kept = ResponseBody::default();
        kept.captured.encoding =
            head.headers.get(CONTENT_TYPE).and_then(|value| declared_encoding(value.to_str().ok()?));
        if captures {
            let remaining = if head.status.is_success() { remaining } else { remaining.min(BODY_TIMEOUT) };
            seam::timeout(remaining, kept.read(body)).await;
        } else {
            drop(seam::timeout(remaining.min(BODY_TIMEOUT), Limited::new(body, MAX_BODY_BYTES).collect()).await);
        }
        Some(Ok((head.status, head.headers, kept)))
    }

    /// Adds the body of a response to its result: as the output of a success, or to the error of a failure.
    fn capture(&self, result: SendResult, mut body: ResponseBody, call: &Call, mut secrets: Vec<String>) -> SendResult {
        let is_secret = |name: &str| campanile_model::secrets::is_secret_header(name, campanile_model::Level::NEWEST);
        secrets.extend(self.secrets.values_to_redact(&call.attempt.namespace, &call.target.headers, is_secret));
        secrets.extend(self.secrets.values_in_url(&call.attempt.namespace, &call.target.url));
        if result.kind != ResultKind::Succeeded {
            let excerpt = body.captured.excerpt(secrets);
            return if excerpt.is_empty() {
                result
            } else {
                SendResult { error: format!("{}: {excerpt}", result.error), ..result }
            };
        }
        if !body.is_complete {
            let error = "the response's body did not arrive whole, so it cannot be captured".to_owned();
            return SendResult { kind: ResultKind::Failed { wait: None }, error, ..result };
        }
        body.captured.is_text = call.target.capture_text;
        body.captured.may_be_masked = call.attempt.spec.target.masks_output();
        match body.captured.output(secrets, false) {
            Ok(output) => SendResult { output, ..result },
            Err(error) => SendResult { kind: ResultKind::Permanent, error, ..result },
        }
    }

    fn classify(&self, status: StatusCode, headers: &HeaderMap, is_step: bool) -> SendResult {
        let (how, error) = if status.is_success() {
            (ResultKind::Succeeded, String::new())
        } else if status == StatusCode::GONE && !is_step {
            (ResultKind::Gone, "receiver is gone (410): the task is paused".into())
        } else if is_retryable(status) {
            let honours_retry_after = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE);
            let header = headers.get(RETRY_AFTER).filter(|_| honours_retry_after);
            let wait = header.and_then(|value| retry_after(value, self.clock.now()));
            (ResultKind::Failed { wait }, describe_status(status))
        } else {
            (ResultKind::Permanent, describe_status(status))
        };
        SendResult { kind: how, status: Some(status.as_u16().into()), error, output: None, was_sent: true }
    }
}

/// Returns a failure that a later attempt may not have: a missing secret or encryption key may still be added.
fn retryable(error: String) -> SendResult {
    SendResult::unsent(ResultKind::Failed { wait: None }, error)
}

fn permanent(error: String) -> SendResult {
    SendResult::unsent(ResultKind::Permanent, error)
}

/// Returns a value that the connector attached to a request's connection.
fn connection_extra<T: Send + Sync + 'static>(connection: &CaptureConnection) -> Option<T> {
    let mut extensions = Extensions::new();
    connection.connection_metadata().as_ref()?.get_extras(&mut extensions);
    extensions.remove()
}

/// Returns whether the receiver may have closed the pooled connection before the request arrived.
fn was_stale(connection: &CaptureConnection) -> bool {
    connection_extra(connection).is_some_and(|reuse: ReuseState| reuse.is_unanswered())
}

/// Returns the status of a response whose headers hyper rejected, for an invalid length or for too many lines or bytes.
/// The status still counts as the response.
fn salvage_status(error: &hyper_util::client::legacy::Error, connection: &CaptureConnection) -> Option<StatusCode> {
    let http: &hyper::Error = error.source()?.downcast_ref()?;
    let has_status = http.is_parse() && !http.is_parse_status();
    connection_extra(connection).filter(|_| has_status).and_then(|raw: RawStatus| raw.status())
}

/// Returns whether an attempt can risk a stale pooled connection. Only a first attempt that can be retried does.
fn may_use_pool(attempt: &Attempt) -> bool {
    let spec = &attempt.spec;
    attempt.run.attempt == 1 && spec.delivery == Delivery::AtLeastOnce && spec.retry.max_attempts > 1
}

/// Returns the timeout of an attempt that starts now, capped by the run's deadline.
fn attempt_timeout(attempt: &Attempt, now: Instant) -> Duration {
    let timeout = attempt.spec.timeout.to_std();
    attempt.ends_by.map_or(timeout, |ends_by| timeout.min(ends_by.saturating_duration_since(now)))
}

/// Describes a status, with its reason phrase if it has one.
fn describe_status(status: StatusCode) -> String {
    let phrase = status.canonical_reason().map_or_else(String::new, |phrase| format!(" {phrase}"));
    format!("receiver answered {}{phrase}", status.as_str())
}

/// Returns whether the same request may succeed later: on 5xx, 408, 425 and 429. A status of 600 or more is invalid and
/// counts as 5xx (RFC 9110, section 15).
fn is_retryable(status: StatusCode) -> bool {
    status.as_u16() >= 500
        || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS)
}

/// Parses `Retry-After`: seconds, or an HTTP date in any of its three forms (RFC 9110, section 10.2.3).
fn retry_after(value: &HeaderValue, now: Timestamp) -> Option<Millis> {
    let text = value.to_str().ok()?.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        // Saturate on overflow: the retry policy caps the delay.
        let seconds = text.parse::<u32>().unwrap_or(u32::MAX);
        return Some(Millis::from_secs(u64::from(seconds)));
    }
    let date = httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    Some(Timestamp::from_millis(i64::try_from(date.as_millis()).ok()?).since(now))
}

/// Returns whether this node's network policy caused the error.
fn is_denied(error: &(dyn std::error::Error + 'static)) -> bool {
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    inner.is_some_and(|inner| inner.is::<Denied>()) || error.source().is_some_and(is_denied)
}

/// Describes a transport failure, for the attempt's error.
fn describe(error: &hyper_util::client::legacy::Error) -> String {
    let reason = root_cause(error);
    match error.source().and_then(|source| source.downcast_ref::<hyper::Error>()) {
        _ if error.is_connect() => format!("the receiver cannot be reached: {reason}"),
        Some(http) if http.is_incomplete_message() => unanswered::CLOSED.into(),
        Some(http) if http.is_parse() => format!("{}: {reason}", unanswered::UNREADABLE),
        _ => format!("{}: {reason}", unanswered::BROKEN),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use campanile_model::{Retry, Run, TaskSpec};

    use super::*;
    use crate::secrets::signature::sign;
    use crate::testing::{running_run, webhook};

    #[test]
    fn signs_as_standard_webhooks_does() {
        // The example of the specification's reference libraries.
        let signature = sign(
            "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
            "msg_p5jXN8AQM9LWM0D4loKWxJek",
            "1614265330",
            br#"{"test": 2432232314}"#,
        );
        assert_eq!(signature.as_deref(), Ok("v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="));
    }

    #[test]
    fn reads_both_forms_of_retry_after() {
        let now: Timestamp = "2026-11-21T08:00:00Z".parse().unwrap();
        let read = |text: &'static str| retry_after(&HeaderValue::from_static(text), now);
        assert_eq!(read("120"), Some(Millis::from_secs(120)));
        assert_eq!(read("Sat, 21 Nov 2026 08:02:00 GMT"), Some(Millis::from_secs(120)));
        assert_eq!(read("Sat, 21 Nov 2026 07:00:00 GMT"), Some(Millis(0)));
        assert!(read("99999999999999999999") > Some(Millis::from_days(1)), "an overflowing value is still a delay");
        assert_eq!(read("soon"), None);
        assert_eq!(read(""), None);
        assert_eq!(read("-5"), None);
    }

    #[test]
    fn only_transient_statuses_are_retried() {
        for status in [500, 502, 503, 504, 599, 600, 999, 408, 425, 429] {
            assert!(is_retryable(StatusCode::from_u16(status).unwrap()), "{status}");
        }
        for status in [301, 302, 400, 401, 403, 404, 409, 410, 422] {
            assert!(!is_retryable(StatusCode::from_u16(status).unwrap()), "{status}");
        }
    }

    fn attempt(run: Run, spec: TaskSpec, ends_by: Option<Instant>) -> Attempt {
        let spec = Arc::new(spec);
        let starts_by = None;
        Attempt { run, spec, task_name: "a".into(), namespace: "default".into(), ends_by, starts_by }
    }

    #[test]
    fn only_a_retryable_first_attempt_uses_the_pool() {
        let cases = [
            (1, Delivery::AtLeastOnce, 2, true),
            (2, Delivery::AtLeastOnce, 3, false),
            (1, Delivery::AtMostOnce, 2, false),
            (1, Delivery::AtLeastOnce, 1, false),
        ];
        for (number, delivery, max_attempts, expected) in cases {
            let retry = Retry { max_attempts, ..Retry::default() };
            let spec = TaskSpec { delivery, retry, ..webhook(Vec::new()) };
            let uses_pool = may_use_pool(&attempt(Run { attempt: number, ..running_run() }, spec, None));
            assert_eq!(uses_pool, expected, "attempt {number} of {max_attempts}, {delivery:?}");
        }
    }

    #[test]
    fn an_attempt_lasts_no_longer_than_its_run() {
        let now = seam::clock::instant();
        let spec = TaskSpec { timeout: Millis::from_secs(30), ..webhook(Vec::new()) };
        for (ends_in, expected) in [(None, 30), (Some(40), 30), (Some(7), 7), (Some(0), 0)] {
            let ends_by = ends_in.map(|secs| now + Duration::from_secs(secs));
            assert_eq!(
                attempt_timeout(&attempt(running_run(), spec.clone(), ends_by), now),
                Duration::from_secs(expected)
            );
        }
    }
}
