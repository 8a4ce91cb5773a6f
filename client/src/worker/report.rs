//! Builds what a worker reports about a run.

use campanile_model::api::{CompleteRun, Held, RetryAsked, RunReport, WorkResult};
use campanile_model::{limits, text};

use super::attempt::Outcome;
use super::job_error::JobError;

pub(super) fn release_completion(Held { run, token }: Held) -> CompleteRun {
    CompleteRun { run, token, result: WorkResult::Release, output: None, error: None, retry: None }
}

pub(super) fn decline_completion(held: Held) -> RunReport {
    CompleteRun { result: WorkResult::Decline, ..release_completion(held) }.into()
}

pub(super) fn outcome_completion(held: Held, outcome: Outcome) -> RunReport {
    let mut report = RunReport::from(match outcome {
        Ok(output) => CompleteRun { result: WorkResult::Succeed, output, ..release_completion(held) },
        Err(JobError { retry: RetryAsked::Auto, is_release: true, .. }) => return decline_completion(held),
        Err(JobError { retry, is_release: true, .. }) => CompleteRun { retry: Some(retry), ..release_completion(held) },
        Err(JobError { mut message, retry, .. }) => {
            message = text::shorten(message, limits::ERROR_BYTES);
            CompleteRun {
                result: WorkResult::Fail,
                error: Some(message),
                retry: Some(retry),
                ..release_completion(held)
            }
        }
    });
    report.unreadable = report.retry == Some(RetryAsked::Unreadable);
    report
}
