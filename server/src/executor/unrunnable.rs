//! Tracks commands that this node could not run because a program, a user or a permission is missing here. Other nodes
//! may be able to, and the log records which have not tried yet. For a while this node lets them claim first: a node
//! that fails at once would otherwise claim the most.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::Completion;
use campanile_model::api::RetryAsked;

/// How long other nodes claim first after a failure.
const YIELD_FOR: Duration = Duration::from_secs(60);

/// When this node last failed to run a command, unless it has run another since.
#[derive(Default)]
pub struct Unrunnable(Mutex<Option<Instant>>);

impl Unrunnable {
    fn last_failure(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the completion for a run that this node cannot execute: another node gets the run, and if there is none,
    /// the attempt fails.
    pub fn decline(&self, reason: String, now: Instant) -> Completion {
        *self.last_failure() = Some(now);
        Completion::Failed { error: reason, retry: RetryAsked::Elsewhere, prepared: None }
    }

    /// Records that this node could run a command, so it need not yield any more.
    pub fn reset(&self) {
        *self.last_failure() = None;
    }

    /// Returns whether the last command was unrunnable, and that was recent.
    pub fn failed_recently(&self, now: Instant) -> bool {
        self.last_failure().is_some_and(|last| now.saturating_duration_since(last) < YIELD_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declined_run_goes_elsewhere_and_the_node_yields_for_a_while() {
        let unrunnable = Unrunnable::default();
        let now = campanile_seam::clock::instant();
        assert!(!unrunnable.failed_recently(now));
        let completion = unrunnable.decline("there is no such program".into(), now);
        assert!(matches!(completion, Completion::Failed { retry: RetryAsked::Elsewhere, .. }));
        assert!(unrunnable.failed_recently(now) && !unrunnable.failed_recently(now + YIELD_FOR));
        unrunnable.reset();
        assert!(!unrunnable.failed_recently(now));
    }
}
