//! What this node reports about an attempt that it has executed.

use campanile_client::JobError;
use campanile_model::api::{FailureKind, RetryAsked};
use campanile_model::{Completion, Json, Level, Millis, unanswered};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Ended {
    pub completion: Completion,
    pub failure: Option<FailureKind>,
    /// See [`campanile_model::api::RunReport::throttled`].
    pub is_throttled: bool,
}

impl Ended {
    pub fn succeeded(output: Option<Json>) -> Self {
        Completion::Succeeded { output }.into()
    }

    /// Turns a success into a failure if its output is too large for the cluster.
    pub fn within_limit(self, level: Level) -> Self {
        let limit = level.output_bytes();
        match &self.completion {
            Completion::Succeeded { output: Some(output) } if output.len() > limit => {
                let error = format!("{} {} bytes, the limit is {limit}", unanswered::LARGE_OUTPUT, output.len());
                JobError::unusable_output(error).into()
            }
            _ => self,
        }
    }

    pub fn failed(failure: FailureKind, error: String, retry: RetryAsked) -> Self {
        Self {
            completion: Completion::Failed { error, retry, prepared: None },
            failure: Some(failure),
            is_throttled: false,
        }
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
            RetryAsked::After(delay) if error.is_release() => {
                Self { is_throttled: error.is_throttled(), ..Completion::Postponed(delay).into() }
            }
            retry @ RetryAsked::After(_) => Self::failed(error.failure(), error.message().to_owned(), retry),
            _ => return None,
        })
    }
}

impl From<Completion> for Ended {
    fn from(completion: Completion) -> Self {
        Self { completion, failure: None, is_throttled: false }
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
