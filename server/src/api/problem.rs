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
        | Code::LogNotFound => StatusCode::NOT_FOUND,
        Code::EventsGone => StatusCode::GONE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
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

/// Returns the fixed title of an error code. It matches the "Meaning" column in the error reference.
fn title(code: Code) -> &'static str {
    match code {
        Code::MalformedJson => "The body is not JSON",
        Code::InvalidField => "A field has a value it cannot have",
        Code::UnknownField => "A field is not known",
        Code::LimitExceeded => "A documented limit is exceeded",
        Code::BodyTooLarge => "The body is too large",
        Code::RequestTimeout => "The request was sent too slowly",
        Code::InvalidPageToken => "The page token does not belong to this list",
        Code::NotFound => "There is nothing at this path",
        Code::MethodNotAllowed => "This path does not take this method",
        Code::InvalidSchedule => "A schedule cannot be read",
        Code::UnknownTimeZone => "A time zone is not known",
        Code::NeverOccurs => "A schedule has no occurrence",
        Code::NamespaceNotFound => "The namespace is not there",
        Code::TaskNotFound => "The task is not there",
        Code::RunNotFound => "The run is not there",
        Code::NodeNotFound => "The node is not there",
        Code::TaskExists => "The name is taken",
        Code::VersionMismatch => "The task is at another version",
        Code::TaskFinished => "The task has finished",
        Code::RunFinished => "The run has finished",
        Code::IdempotencyMismatch => "The idempotency key was used for another request",
        Code::Conflict => "Another write came first",
        Code::Overloaded => "The cluster takes no more at the moment",
        Code::QuotaExceeded => "A quota is used up",
        Code::DiskFull => "A disk is nearly full",
        Code::NoLeader => "The cluster has no leader at the moment",
        Code::NotReady => "The node is not ready",
        Code::OutcomeUnknown => "Whether the write was made is not known",
        Code::CatchingUp => "The task is catching up",
        Code::ClockSkew => "The leader's clock is too far from the others'",
        Code::ShuttingDown => "The node is shutting down",
        Code::Internal => "The node failed",
        Code::MembersRefused => "The members cannot be changed so",
        Code::NamespaceNotEmpty => "The namespace is not empty",
        Code::NamespaceClosing => "The namespace is being deleted",
        Code::QueueNotFound => "The queue is not there",
        Code::QueueNotEmpty => "The queue is not empty",
        Code::LeaseLost => "The worker has lost the run",
        Code::RunLive => "The run has not finished",
        Code::NoDeadLetter => "The run is no dead letter",
        Code::Deduplicated => "Another run has the dedup key",
        Code::WorkerNotFound => "The worker is not there",
        Code::LogNotFound => "The run has no log",
        Code::EventsGone => "The events are not remembered any more",
        Code::Unauthenticated => "It is not known who asks",
        Code::Forbidden => "The caller may not do this",
        Code::TooManyAttempts => "Too many wrong tokens",
        Code::RateLimited => "Requests come too fast",
        Code::TokenExists => "There is a token of this name",
        Code::TokenNotFound => "The token is not there",
        Code::RoleNotFound => "The role is not there",
        Code::RoleInUse => "A token has the role",
        Code::SecretNotFound => "The secret is not there",
        Code::SecretsUnavailable => "Secrets cannot be sealed",
        Code::LevelTooLow => "Not every member of the cluster knows this yet",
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
