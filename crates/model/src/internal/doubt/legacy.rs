//! Failures without a [`FailureKind`]: those stored below level 19, and those of workers that send none, as the
//! Rust worker of release 0.6 does. Only their wording tells what they were, so no text here may change.

use crate::api::FailureKind;
use crate::{Level, Rule};

/// How the errors of failed attempts begin that may have had their effect.
pub mod unanswered {
    pub const CLOSED: &str = "the receiver closed the connection before it answered";
    pub const BROKEN: &str = "the connection to the receiver broke";
    pub const UNREADABLE: &str = "cannot parse the receiver's response headers";
    pub const SHUT_DOWN: &str = "the node shut down before the attempt finished";
    pub const LARGE_CAPTURE: &str = "the captured output is too large";
    pub const LARGE_OUTPUT: &str = "the output has";
}

/// What the error of a durable function's attempt contains if its SDK has stopped it.
pub mod stopped {
    /// A body has run, and the journal has no row for that.
    pub const UNSTORED: &str = "a step's result was not stored";
    /// The run has failed for good, and its code could not react.
    pub const FOR_GOOD: &str = "the function cannot go on";
}

const UNANSWERED: [&str; 10] = [
    unanswered::CLOSED,
    unanswered::BROKEN,
    unanswered::UNREADABLE,
    unanswered::SHUT_DOWN,
    unanswered::LARGE_CAPTURE,
    unanswered::LARGE_OUTPUT,
    "invalid output: ",
    "the cluster rejected the output: ",
    "the output is ",
    "the output was rejected: ",
];

/// What the Python SDK and the agent of release 0.5 report when a process has died. Level 18 takes it for an error.
const DIED: [&str; 5] = [
    "the job's process ",
    "ended by signal ",
    "the command exceeded its ",
    "the command was killed ",
    "the command runner has exited",
];

/// Returns the kind of a failure that has none, as this level reads it.
pub fn failure_of(status: Option<i32>, error: &str, level: Level) -> FailureKind {
    let begins_with = |texts: &[&str]| texts.iter().any(|text| error.starts_with(text));
    let has_died = level.has(Rule::TypedFailures) && begins_with(&DIED);
    if has_died || begins_with(&UNANSWERED) || error.contains(stopped::UNSTORED) {
        return FailureKind::Unknown;
    }
    match status.map_or(FailureKind::Error, FailureKind::of_status) {
        FailureKind::Error if error.contains(stopped::FOR_GOOD) => FailureKind::Stopped,
        kind => kind,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_workers_dead_process_is_in_doubt_from_level_19_on() {
        for error in ["the job's process was killed by SIGKILL", "ended by signal 9"] {
            assert_eq!(failure_of(None, error, Level::V18), FailureKind::Error);
            assert_eq!(failure_of(None, error, Level::V19), FailureKind::Unknown);
        }
    }
}
