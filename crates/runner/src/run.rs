//! What a program is told about its run, and what its end means for the run.

use std::collections::BTreeMap;

use campanile_model::api::{ClaimedAttempt, FailureKind, RetryAsked, StepContext};
use campanile_model::{CloudEvent, Completion, ExecTarget, Json, Millis, json, limits};

use crate::program::{ATTEMPT_VAR, End};

/// Returns the environment variables that describe a run.
pub fn variables(run: &ClaimedAttempt, cluster_tag: Option<&str>) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::from([
        ("CAMPANILE_TASK".to_owned(), run.task.clone()),
        ("CAMPANILE_RUN_ID".to_owned(), run.run.to_string()),
        ("CAMPANILE_ATTEMPT".to_owned(), run.attempt.to_string()),
        (ATTEMPT_VAR.to_owned(), run.token.to_string()),
        ("CAMPANILE_OCCURRENCE_ID".to_owned(), run.occurrence.to_string()),
        ("CAMPANILE_SCHEDULED_AT".to_owned(), run.scheduled_at.to_string()),
    ]);
    variables.extend(cluster_tag.map(|tag| ("CAMPANILE_CLUSTER_TAG".to_owned(), tag.to_owned())));
    for (name, value) in [("TRACEPARENT", &run.traceparent), ("TRACESTATE", &run.tracestate)] {
        variables.extend(value.clone().map(|value| (name.to_owned(), value)));
    }
    if let Some(part) = run.part {
        variables.insert("CAMPANILE_PART_INDEX".to_owned(), part.index.to_string());
        variables.insert("CAMPANILE_PART_TOTAL".to_owned(), part.total.to_string());
    }
    let step = run.workflow.clone().into_iter().flat_map(StepContext::fields);
    let fields = step.chain(run.event.iter().flat_map(CloudEvent::fields));
    variables.extend(fields.map(|(name, value)| (name.to_ascii_uppercase().replace('-', "_"), value)));
    variables
}

/// Returns a run's standard input: a JSON string as plain text, and any other payload as JSON.
pub fn input(payload: Option<&Json>) -> Vec<u8> {
    let text = |json: &Json| json::Text::of(json.as_str()).read().unwrap_or_else(|_| json.as_str().to_owned());
    payload.map(text).unwrap_or_default().into_bytes()
}

impl End {
    /// Maps the end to a completion, by the command's success and retry codes. Returns `None` if the program was
    /// stopped or abandoned, for a reason that only the caller knows.
    pub fn completion(&self, exec: &ExecTarget, timeout: Millis) -> Option<Completion> {
        let failed = |error, retry| Completion::Failed { error, retry, prepared: None };
        let note = self.killed_note();
        Some(match self {
            Self::Exited(code) if exec.success.contains(code) => Completion::Succeeded { output: None },
            // Another attempt would repeat the rest of the work, and be cut short again.
            Self::ExitedLeaving(code, _) if exec.success.contains(code) => {
                let advice = "make it wait for them, or on an agent set `keep_processes`";
                failed(format!("the command left processes, {}; {advice}", note.unwrap_or_default()), RetryAsked::Never)
            }
            Self::Exited(code) | Self::ExitedLeaving(code, _) => {
                let is_retryable = exec.retry.as_ref().is_none_or(|codes| codes.contains(code));
                let error = format!("exit code {code}{}", note.map(|note| format!("; {note}")).unwrap_or_default());
                failed(error, if is_retryable { RetryAsked::Auto } else { RetryAsked::Never })
            }
            Self::Killed(signal) => failed(format!("ended by signal {signal}"), RetryAsked::Auto),
            Self::TimedOut => failed(format!("the command took longer than {timeout}"), RetryAsked::TimedOut),
            Self::Failed(error) | Self::NotStarted(error) => failed(error.clone(), RetryAsked::Auto),
            Self::Stopped | Self::Abandoned => return None,
        })
    }

    /// Returns what is known of the work, if this end is a failure. Only an exit code is the program's own word.
    pub fn failure(&self) -> FailureKind {
        match self {
            // A shell exits with 128 plus the signal that has ended its program. Some programs use 129 for a wrong flag.
            Self::Exited(130..160) | Self::ExitedLeaving(0 | 130..160, _) => FailureKind::Unknown,
            Self::Exited(_) | Self::ExitedLeaving(..) => FailureKind::Error,
            Self::NotStarted(_) => FailureKind::Refused,
            Self::Killed(_) | Self::TimedOut | Self::Stopped | Self::Abandoned | Self::Failed(_) => {
                FailureKind::Unknown
            }
        }
    }

    /// Names the processes that outlived the program and were killed, if there were any.
    pub fn killed_note(&self) -> Option<String> {
        let Self::ExitedLeaving(_, killed) = self else { return None };
        Some(format!("killed because still running {} after the command exited: {killed}", limits::BACKGROUND_GRACE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_follow_the_tasks_success_and_retry_lists() {
        let [succeeds, again, never] = [None, Some(RetryAsked::Auto), Some(RetryAsked::Never)];
        let cases = [
            (vec![0], None, [succeeds, again, again]),
            (vec![0, 24], Some(vec![75]), [succeeds, succeeds, again]),
            (vec![24], Some(vec![0]), [again, succeeds, never]),
        ];
        for (success, retry, expected) in cases {
            let exec = ExecTarget { success, retry, ..ExecTarget::new(Vec::new()) };
            let ends = [0, 24, 75].map(|code| match End::Exited(code).completion(&exec, Millis(1)) {
                Some(Completion::Failed { error, retry, .. }) => {
                    assert_eq!(error, format!("exit code {code}"));
                    Some(retry)
                }
                Some(Completion::Succeeded { output: None }) => None,
                other => panic!("{other:?}"),
            });
            assert_eq!(ends, expected, "{exec:?}");
        }
    }
}
