//! Turns service errors into HTTP responses: RFC 9457 problem details with a stable code.

use std::collections::BTreeMap;

use axum::response::{IntoResponse, Response};
use campanile_model::Code;
use campanile_model::api::Problem;
use campanile_model::limits;
use campanile_model::text::shorten;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, WWW_AUTHENTICATE};

use crate::service::ServiceError;

impl ServiceError {
    pub fn status(&self) -> StatusCode {
        status(self.0.code)
    }

    /// Returns whether the same request can succeed later. A request that exceeds a quota on its own never can.
    fn is_retryable(&self) -> bool {
        let never_fits = self.0.code == Code::QuotaExceeded && self.0.field.is_some();
        self.0.code.is_retryable() && !never_fits
    }

    pub fn problem(&self) -> Problem {
        let code = self.0.code;
        Problem {
            kind: format!("/v1/errors/{code}"),
            title: title(code).into(),
            status: status(code).as_u16(),
            code: code.as_str().into(),
            detail: shorten(self.0.message.clone(), limits::DETAIL_BYTES),
            retryable: self.is_retryable(),
            field: self.0.field.clone().map(|field| shorten(field, limits::DETAIL_BYTES)),
            extra: BTreeMap::new(),
        }
    }
}

/// Returns the HTTP status of an error code.
pub fn status(code: Code) -> StatusCode {
    match code {
        Code::MalformedJson
        | Code::InvalidField
        | Code::UnknownField
        | Code::LimitExceeded
        | Code::InvalidPageToken
        | Code::InvalidSchedule
        | Code::UnknownTimeZone
        | Code::NeverOccurs => StatusCode::BAD_REQUEST,
        Code::NotFound
        | Code::NamespaceNotFound
        | Code::TaskNotFound
        | Code::RunNotFound
        | Code::NodeNotFound
        | Code::QueueNotFound
        | Code::WorkerNotFound
        | Code::TokenNotFound
        | Code::RoleNotFound
        | Code::SecretNotFound
        | Code::StepNotFound
        | Code::VersionNotFound
        | Code::CalendarNotFound
        | Code::BackfillNotFound
        | Code::HookNotFound
        | Code::AlertNotFound
        | Code::DumpNotFound
        | Code::PluginNotFound
        | Code::BrokerNotFound
        | Code::SourceNotFound
        | Code::LogNotFound => StatusCode::NOT_FOUND,
        Code::EventsGone => StatusCode::GONE,
        Code::Unauthenticated | Code::InvalidSignature => StatusCode::UNAUTHORIZED,
        Code::Forbidden => StatusCode::FORBIDDEN,
        Code::TooManyAttempts | Code::RateLimited => StatusCode::TOO_MANY_REQUESTS,
        Code::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
        Code::RequestTimeout => StatusCode::REQUEST_TIMEOUT,
        Code::TaskExists
        | Code::TaskFinished
        | Code::RunFinished
        | Code::Conflict
        | Code::MembersRefused
        | Code::NamespaceNotEmpty
        | Code::NamespaceClosing
        | Code::QueueNotEmpty
        | Code::LeaseLost
        | Code::TokenExists
        | Code::RoleInUse
        | Code::SecretsUnavailable
        | Code::RunLive
        | Code::NotAWorkflow
        | Code::SignalRefused
        | Code::AlreadyRetried
        | Code::RetryRefused
        | Code::CalendarInUse
        | Code::BrokerInUse
        | Code::BackfillRunning
        | Code::NoDeadLetter
        | Code::Deduplicated => StatusCode::CONFLICT,
        Code::VersionMismatch => StatusCode::PRECONDITION_FAILED,
        Code::BodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::IdempotencyMismatch => StatusCode::UNPROCESSABLE_ENTITY,
        Code::QuotaExceeded => StatusCode::TOO_MANY_REQUESTS,
        Code::Overloaded
        | Code::DiskFull
        | Code::NoLeader
        | Code::NotReady
        | Code::OutcomeUnknown
        | Code::CatchingUp
        | Code::ClockSkew
        | Code::LevelTooLow
        | Code::ShuttingDown => StatusCode::SERVICE_UNAVAILABLE,
        Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Returns the fixed title of an error code.
fn title(code: Code) -> &'static str {
    match code {
        Code::MalformedJson => "The body is not valid JSON",
        Code::InvalidField => "A field has an invalid value",
        Code::UnknownField => "A field is unknown",
        Code::LimitExceeded => "A value is outside its limit",
        Code::BodyTooLarge => "The body is too large",
        Code::RequestTimeout => "The request arrived too slowly",
        Code::InvalidPageToken => "The page token does not belong to this list",
        Code::NotFound => "The path does not exist",
        Code::MethodNotAllowed => "The path does not support this method",
        Code::InvalidSchedule => "A schedule cannot be parsed",
        Code::UnknownTimeZone => "A time zone is unknown",
        Code::NeverOccurs => "A schedule has no occurrence",
        Code::NamespaceNotFound => "The namespace does not exist",
        Code::TaskNotFound => "The task does not exist",
        Code::RunNotFound => "The run does not exist",
        Code::NodeNotFound => "The node does not exist",
        Code::TaskExists => "The task name is taken",
        Code::VersionMismatch => "The task is at another version",
        Code::TaskFinished => "The task has finished",
        Code::RunFinished => "The run has finished",
        Code::IdempotencyMismatch => "The idempotency key was used for another request",
        Code::Conflict => "A concurrent write came first",
        Code::Overloaded => "The cluster is at capacity",
        Code::QuotaExceeded => "A quota is used up",
        Code::DiskFull => "The node's disk is nearly full",
        Code::NoLeader => "The cluster has no leader",
        Code::NotReady => "The node is not ready",
        Code::OutcomeUnknown => "The write may or may not have happened",
        Code::CatchingUp => "The task is catching up",
        Code::ClockSkew => "The leader's clock is out of sync",
        Code::ShuttingDown => "The node is shutting down",
        Code::Internal => "The node had an internal error",
        Code::MembersRefused => "The membership change was rejected",
        Code::NamespaceNotEmpty => "The namespace is not empty",
        Code::NamespaceClosing => "The namespace is being deleted",
        Code::QueueNotFound => "The queue does not exist",
        Code::QueueNotEmpty => "The queue is not empty",
        Code::LeaseLost => "The worker does not hold the run",
        Code::RunLive => "The run has not finished",
        Code::NotAWorkflow => "The run is not a workflow run",
        Code::StepNotFound => "No such step",
        Code::VersionNotFound => "The task's history does not have the version",
        Code::CalendarNotFound => "The calendar does not exist",
        Code::CalendarInUse => "A task still uses the calendar",
        Code::BackfillNotFound => "The backfill does not exist",
        Code::BackfillRunning => "The task already has a running backfill",
        Code::HookNotFound => "The hook does not exist",
        Code::AlertNotFound => "The alert rule does not exist",
        Code::DumpNotFound => "The node has no such dump",
        Code::PluginNotFound => "The plug-in does not exist",
        Code::InvalidSignature => "The webhook's signature does not hold",
        Code::BrokerNotFound => "The broker does not exist",
        Code::BrokerInUse => "A source still reads from the broker",
        Code::SourceNotFound => "The source does not exist",
        Code::AlreadyRetried => "The run has already been retried",
        Code::RetryRefused => "The retry is not safe",
        Code::SignalRefused => "The step does not take this signal",
        Code::NoDeadLetter => "The run is not a dead letter",
        Code::Deduplicated => "Another run holds the dedup key",
        Code::WorkerNotFound => "The worker does not exist",
        Code::LogNotFound => "The run has no log",
        Code::EventsGone => "The requested events are not available",
        Code::Unauthenticated => "Authentication is required",
        Code::Forbidden => "The caller lacks permission",
        Code::TooManyAttempts => "Too many failed authentications",
        Code::RateLimited => "The request rate is too high",
        Code::TokenExists => "The token name is taken",
        Code::TokenNotFound => "The token does not exist",
        Code::RoleNotFound => "The role does not exist",
        Code::RoleInUse => "A token still has the role",
        Code::SecretNotFound => "The secret does not exist",
        Code::SecretsUnavailable => "The node cannot encrypt secrets",
        Code::LevelTooLow => "The cluster's feature level is too low",
    }
}

/// Returns the seconds that a client should wait before it retries.
fn retry_after(code: Code) -> u32 {
    match code {
        Code::DiskFull | Code::QuotaExceeded => 30,
        Code::TooManyAttempts => 10,
        _ => 1,
    }
}

pub const PROBLEM_JSON: &str = "application/problem+json";

impl IntoResponse for ServiceError {
    fn into_response(self) -> Response {
        let problem = self.problem();
        let body = serde_json::to_vec(&problem).unwrap_or_default();
        let mut response = (self.status(), body).into_response();
        // The auth layer reads the code to audit denials.
        response.extensions_mut().insert(self.0.code);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
        if matches!(self.0.code, Code::Unauthenticated | Code::TooManyAttempts) {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if problem.retryable {
            headers.insert(RETRY_AFTER, HeaderValue::from(retry_after(self.0.code)));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_larger_than_the_quota_is_not_retryable() {
        let full = ServiceError::new(Code::QuotaExceeded, "there are 10 tasks already");
        let too_long = ServiceError::field(Code::QuotaExceeded, "payload", "it has 9 bytes");
        for (error, retryable) in [(full, true), (too_long, false)] {
            assert_eq!(error.problem().retryable, retryable);
            assert_eq!(error.into_response().headers().contains_key(RETRY_AFTER), retryable);
        }
    }
}
