//! Builds and sends what a worker reports about a run.

use std::time::Duration;

use campanile_model::RunState;
use campanile_model::api::{CompleteRun, Completed, CompletedRun, Held, RetryAsked, RunReport, WorkResult};
use campanile_model::{legacy_doubt, limits, text};

use super::attempt::Outcome;
use super::job_error::JobError;
use crate::client::Client;
use crate::error::{ProxyRejection, Result};

pub(super) fn release_completion(Held { run, token }: Held) -> CompleteRun {
    CompleteRun { run, token, result: WorkResult::Release, output: None, error: None, retry: None }
}

pub(super) fn decline_completion(held: Held) -> RunReport {
    CompleteRun { result: WorkResult::Decline, ..release_completion(held) }.into()
}

pub(super) fn outcome_completion(held: Held, outcome: Outcome) -> RunReport {
    let failure = outcome.as_ref().err().filter(|error| !error.is_release).map(JobError::failure);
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
    report.failure =
        failure.filter(|kind| legacy_doubt::is_misread(*kind, report.error.as_deref().unwrap_or_default()));
    report
}

/// Removes the newest fields that a report has, after a node has refused one of them. Returns false if it has none.
pub(super) fn remove_newest_fields(report: &mut RunReport) -> bool {
    if let Some(kind) = report.failure.take() {
        let error = report.error.as_deref().unwrap_or_default();
        report.retry = report.retry.map(|retry| legacy_doubt::retry_for_level_18(kind, error, retry));
        return true;
    }
    let was_unreadable = std::mem::take(&mut report.unreadable);
    report.output_tail.take().is_some() || was_unreadable
}

/// Logs a failed attempt once the cluster has said what follows from it. Only a run that is dead is an error.
pub(super) fn log_failure(report: &RunReport, answer: &CompletedRun) {
    let Some(state) = answer.state.as_deref().filter(|_| report.result == WorkResult::Fail && answer.status == 200)
    else {
        return;
    };
    let (run, error) = (report.run, report.error.as_deref().unwrap_or_default());
    if [RunState::Failed, RunState::TimedOut].map(RunState::as_str).contains(&state) {
        tracing::error!(%run, error, "a run has failed for good");
    } else if state == RunState::Retrying.as_str() {
        tracing::warn!(%run, error, "an attempt has failed, and will be retried");
    }
}

/// Sends results. A proxy's rejection is about their body only if the proxy passes an empty request, and then rejects the
/// body again.
pub(super) async fn send_results(
    client: &Client,
    worker: &str,
    runs: &[RunReport],
    limit: Duration,
) -> Result<Completed> {
    let send = |runs| client.report_within(worker, runs, limit);
    let error = match send(runs).await {
        Err(error) if error.proxy_rejection.is_some() => error,
        answer => return answer,
    };
    if send(&[]).await.is_err_and(|error| error.problem().is_none()) {
        return Err(error);
    }
    send(runs).await.map_err(|mut error| {
        error.proxy_rejection = error.proxy_rejection.and(Some(ProxyRejection::OfBody));
        error
    })
}
