//! Turns service errors into gRPC statuses.

use std::error::Error;
use std::sync::Arc;

use axum::response::Response;
use campanile_model::Code;
use campanile_proto::v1 as pb;
use http::StatusCode;
use tonic::Status;

use crate::service::ServiceError;
use crate::transport::common::problem;

/// A status message travels in a header, with three bytes for each byte that is not ASCII. Clients limit headers to 8 KiB.
const MESSAGE_BYTES: usize = 1024;

/// The error code behind a status.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Cause(Code);

impl From<ServiceError> for Status {
    fn from(error: ServiceError) -> Self {
        let code = error.0.code;
        let problem = error.problem();
        let shorten = |text| campanile_model::text::shorten(text, MESSAGE_BYTES);
        let mut status = Self::new(grpc_code(code), shorten(error.detail()));
        let trailers = [
            ("campanile-code", Some(problem.code)),
            ("campanile-field", problem.field.filter(|field| field.is_ascii()).map(shorten)),
            ("campanile-retryable", Some(problem.retryable.to_string())),
        ];
        for (name, value) in trailers {
            if let Some(value) = value.and_then(|value| value.parse().ok()) {
                status.metadata_mut().insert(name, value);
            }
        }
        status.set_source(Arc::new(Cause(code)));
        status
    }
}

/// Returns the status of a call whose deadline has passed. Its write may still be applied.
pub fn deadline_exceeded() -> Status {
    let unknown = Status::from(ServiceError::new(Code::OutcomeUnknown, "the call's deadline has passed"));
    let mut status =
        Status::with_metadata(tonic::Code::DeadlineExceeded, unknown.message(), unknown.metadata().clone());
    status.set_source(Arc::new(Cause(Code::RequestTimeout)));
    status
}

impl From<ServiceError> for pb::Error {
    fn from(error: ServiceError) -> Self {
        let problem = error.problem();
        Self { code: problem.code, detail: problem.detail, field: problem.field.unwrap_or_default() }
    }
}

fn grpc_code(code: Code) -> tonic::Code {
    match (code, problem::status(code)) {
        // Clients and proxies repeat calls that fail with UNAVAILABLE, and this write may have been applied.
        (Code::OutcomeUnknown, _) => tonic::Code::Unknown,
        (Code::TaskExists, _) => tonic::Code::AlreadyExists,
        (Code::VersionMismatch | Code::Conflict, _) => tonic::Code::Aborted,
        (_, StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY) => tonic::Code::InvalidArgument,
        (_, StatusCode::UNAUTHORIZED) => tonic::Code::Unauthenticated,
        (_, StatusCode::FORBIDDEN) => tonic::Code::PermissionDenied,
        (_, StatusCode::NOT_FOUND) => tonic::Code::NotFound,
        (_, StatusCode::REQUEST_TIMEOUT) => tonic::Code::DeadlineExceeded,
        (_, StatusCode::CONFLICT) => tonic::Code::FailedPrecondition,
        (_, StatusCode::GONE) => tonic::Code::OutOfRange,
        (_, StatusCode::PAYLOAD_TOO_LARGE | StatusCode::TOO_MANY_REQUESTS) => tonic::Code::ResourceExhausted,
        (_, StatusCode::SERVICE_UNAVAILABLE) => tonic::Code::Unavailable,
        _ => tonic::Code::Internal,
    }
}

/// Gives the response of a failed call its error code and HTTP status as extensions, for the audit log and the metrics.
pub fn label(mut response: Response) -> Response {
    if let Some(status) = response.extensions().get::<Status>() {
        // A status without a cause comes from a message that could not be decoded.
        let code =
            status.source().and_then(|cause| cause.downcast_ref()).map_or(Code::InvalidField, |Cause(code)| *code);
        response.extensions_mut().insert(code);
        response.extensions_mut().insert(problem::status(code));
    }
    response
}

/// Builds a response whose items succeed or fail separately. If an item lacks a permission, the denial is audited.
pub fn partial_response<T>(message: T, is_forbidden: bool) -> tonic::Response<T> {
    let mut response = tonic::Response::new(message);
    if is_forbidden {
        response.extensions_mut().insert(Code::Forbidden);
    }
    response
}

/// Returns the error of an item, if it has a code.
pub fn item_error(code: Option<String>, detail: Option<String>, field: Option<String>) -> Option<pb::Error> {
    code.map(|code| pb::Error { code, detail: detail.unwrap_or_default(), field: field.unwrap_or_default() })
}

pub fn any_forbidden<'a>(mut errors: impl Iterator<Item = &'a pb::Error>) -> bool {
    errors.any(|error| error.code == Code::Forbidden.as_str())
}
