//! A handler's error type.

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::time::Duration;

use campanile_model::api::{FailureKind, RetryAsked};
use campanile_model::{Millis, with_causes};

/// The longest retry delay that the cluster accepts.
const MAX_RETRY_DELAY: Millis = Millis::from_days(7);

/// A handler's failure: a message, and when to retry the run. `?` converts an error, also one of `anyhow`, or a
/// text into a `JobError` that follows the task's retry policy.
///
/// ```
/// use std::time::Duration;
/// use campanile_client::JobError;
///
/// assert_eq!(JobError::from("no stock").message(), "no stock");
/// let gone = JobError::new("there is no such customer").never();
/// let busy = JobError::new("the mail server is busy").after(Duration::from_secs(60));
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct JobError {
    pub(super) message: String,
    pub(super) retry: RetryAsked,
    /// The run goes back to its queue instead of failing. Without a delay in `retry`, it has not started.
    pub(super) is_release: bool,
    /// The delay of the release also applies to the other runs of its breaker.
    pub(super) is_throttled: bool,
    pub(super) failure: FailureKind,
}

impl JobError {
    /// Creates an error that follows the task's retry policy.
    pub fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            retry: RetryAsked::Auto,
            is_release: false,
            is_throttled: false,
            failure: FailureKind::Error,
        }
    }

    /// Converts the one kind of error that `?` cannot: `call().await.map_err(JobError::from_boxed)?`.
    pub fn from_boxed(error: Box<dyn Error + Send + Sync + '_>) -> Self {
        Self::new(with_causes(&*error))
    }

    /// Gives the run back without counting an attempt. It can be claimed again after this delay (at most a week).
    pub fn release(delay: Duration) -> Self {
        Self { is_release: true, ..Self::new("released").after(delay) }
    }

    /// Like [`Self::release`], for a provider that has asked for a pause, as with status 429. If the task has a `breaker`,
    /// the other runs with its key wait too.
    pub fn throttled(delay: Duration) -> Self {
        Self { message: "throttled".to_owned(), is_throttled: true, ..Self::release(delay) }
    }

    /// Gives back a run of which nothing was done. Unlike a release, this does not fail an at-most-once run.
    #[doc(hidden)]
    pub fn decline() -> Self {
        Self { is_release: true, ..Self::new("declined") }
    }

    /// Says that the handler cannot read the payload, and has done nothing. The run is left to the queue's other workers,
    /// and fails without a retry once all have refused it, but with attempts left not within five minutes.
    pub fn unreadable(message: impl Into<String>) -> Self {
        Self { retry: RetryAsked::Unreadable, ..Self::new(message) }
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns whether the run goes back to its queue instead of failing.
    pub fn is_release(&self) -> bool {
        self.is_release
    }

    #[doc(hidden)]
    pub fn is_throttled(&self) -> bool {
        self.is_throttled
    }

    #[doc(hidden)]
    pub fn retry(&self) -> RetryAsked {
        self.retry
    }

    #[doc(hidden)]
    pub fn failure(&self) -> FailureKind {
        self.failure
    }

    /// For a failure that is not the handler's own word.
    #[doc(hidden)]
    pub fn with_failure(self, failure: FailureKind) -> Self {
        Self { failure, ..self }
    }

    /// Reports that the work is done, and its output cannot be stored. Another attempt would repeat the work.
    #[doc(hidden)]
    pub fn unusable_output(message: impl Into<String>) -> Self {
        Self::new(message).never().with_failure(FailureKind::Unknown)
    }

    pub(super) fn is_permanent(&self) -> bool {
        matches!(self.retry, RetryAsked::Never | RetryAsked::Unreadable)
    }

    /// Makes the failure permanent: the run is not retried.
    pub fn never(self) -> Self {
        Self { retry: RetryAsked::Never, is_release: false, ..self }
    }

    /// Retries the run after this delay (at most a week), if the task's retry policy allows another attempt.
    pub fn after(self, pause: Duration) -> Self {
        Self { retry: RetryAsked::After(Millis::from(pause).min(MAX_RETRY_DELAY)), ..self }
    }

    pub(super) fn panicked(panic: &(dyn Any + Send)) -> Self {
        let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref().map(String::as_str));
        Self::new(format!("the handler panicked: {}", text.unwrap_or("no panic message")))
    }
}

impl fmt::Debug for JobError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (retry: {:?})", self.message, self.retry)
    }
}

impl<'a, E: Into<Box<dyn Error + 'a>>> From<E> for JobError {
    fn from(error: E) -> Self {
        Self::new(with_causes(&*error.into()))
    }
}
