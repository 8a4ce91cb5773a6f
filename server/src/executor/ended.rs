//! What this node reports about an attempt that it has executed.

use campanile_client::JobError;
use campanile_model::api::{FailureKind, RetryAsked};
use campanile_model::{Completion, Json, Millis, limits, unanswered};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    pub completion: Completion,
    pub failure: Option<FailureKind>,
}

impl Ended {
    pub fn succeeded(output: Option<Json>) -> Self {
        match output {
            Some(output) if output.len() > limits::OUTPUT_BYTES => {
                let limit = limits::OUTPUT_BYTES;
                let error = format!("{} {} bytes, the limit is {limit}", unanswered::LARGE_OUTPUT, output.len());
                JobError::unusable_output(error).into()
            }
            output => Completion::Succeeded { output }.into(),
        }
    }

    pub fn failed(failure: FailureKind, error: String, retry: RetryAsked) -> Self {
        Self { completion: Completion::Failed { error, retry, prepared: None }, failure: Some(failure) }
    }

    pub fn has_failed(&self) -> bool {
        matches!(self.completion, Completion::Failed { .. })
    }

    pub fn has_timed_out(&self) -> bool {
        matches!(self.completion, Completion::Failed { retry: RetryAsked::TimedOut, .. })
    }

    /// Returns the end that a durable function asks for with this error, if that names a delay.
    pub fn delayed_by(error: &JobError) -> Option<Self> {
        Some(match error.retry() {
            RetryAsked::After(Millis(0)) if error.is_release() => Completion::Released.into(),
            RetryAsked::After(delay) if error.is_release() => Completion::Postponed(delay).into(),
            retry @ RetryAsked::After(_) => Self::failed(error.failure(), error.message().to_owned(), retry),
            _ => return None,
        })
    }
}

impl From<Completion> for Ended {
    fn from(completion: Completion) -> Self {
        Self { completion, failure: None }
    }
}

impl From<JobError> for Ended {
    fn from(error: JobError) -> Self {
        let retry = match error.retry() {
            RetryAsked::Never => RetryAsked::Never,
            // During a rolling deploy, another node may have newer code.
            RetryAsked::Unreadable => RetryAsked::Elsewhere,
            _ => RetryAsked::Auto,
        };
        Self::failed(error.failure(), error.message().to_owned(), retry)
    }
}
