//! Repeats a request to AWS while the server is unreachable or busy.

use std::time::Duration;

use ureq::http::StatusCode;

use crate::http::{describe_error, element};

/// The pauses before the retries of a request, in milliseconds.
const RETRY_DELAYS: [u64; 5] = [200, 500, 1000, 2000, 4000];
/// Errors that have the status 400, and may pass. STS also calls a token invalid if it cannot fetch the issuer's keys.
const TEMPORARY_CODES: [&str; 7] = [
    "RequestTimeout",
    "BadDigest",
    "IDPCommunicationError",
    "InvalidIdentityToken",
    "Throttling",
    "ThrottlingException",
    "RequestLimitExceeded",
];

pub struct Failure {
    pub message: String,
    is_temporary: bool,
}

impl Failure {
    pub fn temporary(message: String) -> Self {
        Self { message, is_temporary: true }
    }

    pub fn of_response(status: StatusCode, body: &str) -> Self {
        let is_temporary = status.is_server_error()
            || [408, 429].contains(&status.as_u16())
            || element(body, "Code").is_some_and(|code| TEMPORARY_CODES.contains(&code.as_str()));
        Self { message: describe_error(status, body), is_temporary }
    }
}

pub fn with_retries<T>(request: impl Fn() -> Result<T, Failure>) -> crate::Result<T> {
    let mut delays = RETRY_DELAYS.into_iter();
    loop {
        match (request(), delays.next()) {
            (Err(failure), Some(delay)) if failure.is_temporary => std::thread::sleep(Duration::from_millis(delay)),
            (result, _) => return result.map_err(|failure| failure.message),
        }
    }
}
