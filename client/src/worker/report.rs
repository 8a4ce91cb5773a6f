//! Builds and sends what a worker reports about a run.

use std::time::Duration;

use campanile_model::RunState;
use campanile_model::api::{Completed, CompletedRun, Held, RetryAsked, RunReport, WorkResult};
use campanile_model::{limits, text};

use super::attempt::Outcome;
use super::job_error::JobError;
use crate::client::Client;
use crate::error::{ProxyRejection, Result};

pub(super) fn decline_completion(Held { run, token }: Held) -> RunReport {
    RunReport::new(run, token, WorkResult::Decline)
}

pub(super) fn outcome_completion(held: Held, outcome: Outcome) -> RunReport {
    let report = |result| RunReport::new(held.run, held.token, result);
    match outcome {
        Ok(output) => RunReport { output, ..report(WorkResult::Succeed) },
        Err(JobError { retry: RetryAsked::Auto, is_release: true, .. }) => decline_completion(held),
        Err(JobError { retry, is_release: true, is_throttled, .. }) => {
            RunReport { retry: Some(retry), throttled: is_throttled, ..report(WorkResult::Release) }
        }
        Err(error) => RunReport {
            failure: Some(error.failure()),
            unreadable: error.retry == RetryAsked::Unreadable,
            retry: Some(error.retry),
            error: Some(text::shorten(error.message, limits::ERROR_BYTES)),
            ..report(WorkResult::Fail)
        },
    }
}

/// Names a function that has succeeded without taking all its messages.
pub(super) fn log_untaken_messages(answer: &CompletedRun) {
    if let Some(count) = answer.untaken_messages {
        tracing::warn!(run = %answer.run, count, "a function has succeeded with messages that no wait took");
    }
}

/// Logs a failed attempt once the cluster has said what follows from it. Only a run that is dead is an error.
pub(super) fn log_failure(report: &RunReport, answer: &CompletedRun) {
    let Some(state) = answer.state.as_deref().filter(|_| report.result == WorkResult::Fail && answer.status == 200)
    else {
        return;
    };
    let run = report.run;
    let error = report.error.as_deref().unwrap_or_default();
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
    let send = |runs| client.complete_within(worker, runs, limit);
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
