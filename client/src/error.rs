//! The SDK's error type. Its kind says whether the failed call may have taken effect, so that a caller can decide what
//! to do next.

use std::error::Error as StdError;
use std::fmt;

use campanile_model::Code;
use campanile_model::api::Problem;

/// What to do about the error `unknown_field`.
#[doc(hidden)]
pub const UPGRADE_ADVICE: &str =
    "if the field is spelled correctly, upgrade the nodes: a client needs nodes of its own release or later";

/// The result of a client call.
pub type Result<T> = std::result::Result<T, Error>;

/// The category of an [`Error`]. It says whether the request may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request, an endpoint or an option is invalid. Nothing was sent.
    InvalidRequest,
    /// No endpoint accepted the request, or a read timed out. The request had no effect.
    Unreachable,
    /// The cluster rejected the request, and [`Error::problem`] says why. The request had no effect.
    Refused,
    /// The request may or may not have taken effect: its response was lost, or the cluster itself does not know.
    OutcomeUnknown,
    /// The response could not be parsed, for example because it came from a proxy or another program.
    InvalidAnswer,
}

/// A failed call. Inspect it with [`kind`](Self::kind), [`code`](Self::code) and [`problem`](Self::problem).
///
/// ```no_run
/// # async fn example(client: campanile_client::Client) -> Result<(), campanile_client::Error> {
/// use campanile_client::ErrorKind;
///
/// match client.trigger_task("nightly-report", None).await {
///     Ok(triggered) => println!("run {}", triggered.run),
///     Err(error) if error.code() == Some("task_not_found") => println!("no such task"),
///     Err(error) if error.kind() == ErrorKind::OutcomeUnknown => println!("look at its runs first: {error}"),
///     Err(error) => return Err(error),
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Error {
    kind: ErrorKind,
    message: String,
    problem: Option<Box<Problem>>,
    source: Option<Box<dyn StdError + Send + Sync>>,
    pub(crate) proxy_rejection: Option<ProxyRejection>,
}

/// What is known about a 400, 413 or 422 that no node has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProxyRejection {
    /// The proxy may reject every request for a time.
    Unexplained,
    /// It passes the same request with another body.
    OfBody,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), problem: None, source: None, proxy_rejection: None }
    }

    pub(crate) fn refused(problem: Problem) -> Self {
        let message = format!("{}: {}", problem.code, problem.detail);
        let error = Self::new(ErrorKind::Refused, message).with_advice_for(&problem.code);
        Self { problem: Some(Box::new(problem)), ..error }
    }

    /// Adds what only the client knows about a refusal with this code.
    pub(crate) fn with_advice_for(self, code: &str) -> Self {
        if code == Code::UnknownField.as_str() { self.with_note(UPGRADE_ADVICE) } else { self }
    }

    pub(crate) fn with_source(mut self, source: impl StdError + Send + Sync + 'static) -> Self {
        self.source = Some(Box::new(source));
        self
    }

    /// Creates the error with which middleware refuses a call.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidRequest, message)
    }

    pub(crate) fn with_note(mut self, note: &str) -> Self {
        self.message = format!("{}; {note}", self.message);
        self
    }

    /// Marks the error as that of a write that may have taken effect.
    pub(crate) fn into_unknown(mut self) -> Self {
        self.kind = ErrorKind::OutcomeUnknown;
        self
    }

    /// Marks the error as that of a call that cannot have taken effect.
    pub(crate) fn into_unreachable(mut self) -> Self {
        self.kind = ErrorKind::Unreachable;
        self
    }

    /// Adds to the message that every endpoint was tried.
    pub(crate) fn all_endpoints_failed(mut self, endpoints: usize) -> Self {
        self.message = format!("none of the {endpoints} endpoints responded; last error: {}", self.message);
        self
    }

    /// Returns whether resending the same body cannot succeed, because it is too large or a proxy rejects it.
    pub(crate) fn is_body_rejected(&self) -> bool {
        self.problem().is_some_and(|problem| problem.status == 413)
            || self.proxy_rejection == Some(ProxyRejection::OfBody)
    }

    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the message, without the kind that `Display` puts before it.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the problem document (RFC 9457) of the response, if the cluster sent one.
    pub fn problem(&self) -> Option<&Problem> {
        self.problem.as_deref()
    }

    /// Returns the problem's stable error code, such as `version_mismatch`. Each code has a page in `docs/errors/`.
    pub fn code(&self) -> Option<&str> {
        self.problem().map(|problem| problem.code.as_str())
    }

    /// Returns whether the same call may succeed later. This is true for [`ErrorKind::OutcomeUnknown`], but a retry may
    /// then apply the write twice unless it carries an idempotency key.
    pub fn is_retryable(&self) -> bool {
        match self.kind {
            ErrorKind::Unreachable | ErrorKind::OutcomeUnknown => true,
            ErrorKind::Refused => self.problem().is_some_and(|problem| problem.retryable),
            ErrorKind::InvalidRequest | ErrorKind::InvalidAnswer => false,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = match self.kind {
            ErrorKind::InvalidRequest => "invalid request: ",
            ErrorKind::Unreachable => "unreachable: ",
            ErrorKind::Refused => "",
            ErrorKind::OutcomeUnknown => "outcome unknown: ",
            ErrorKind::InvalidAnswer => "invalid response: ",
        };
        write!(f, "{prefix}{}", self.message)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.source.as_ref().map(|source| source.as_ref() as &(dyn StdError + 'static))
    }
}
