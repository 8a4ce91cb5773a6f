//! Tracks commands that this node could not run because a program, a user or a permission is missing here. Other nodes
//! may be able to, and the log records which have not tried yet. For a while this node lets them claim first: a node
//! that fails at once would otherwise claim the most.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::api::RetryAsked;
use campanile_model::{Completion, RunId};

/// Maximum released runs that are remembered.
const MAX_RELEASED: usize = 1024;
/// How long other nodes claim first after a failure.
const YIELD_FOR: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Unrunnable(Mutex<State>);

#[derive(Default)]
struct State {
    /// Runs released at a feature level at which the log does not record declines, oldest first.
    released: VecDeque<RunId>,
    last_failure: Option<Instant>,
}

impl Unrunnable {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the completion for a run that this node cannot execute: another node gets the run, and if there is none,
    /// the attempt fails. With `log_tracks_declines`, the log knows whether one is left. At lower feature levels the
    /// run is released once, and fails if it comes back.
    pub fn decline(&self, run: RunId, reason: String, now: Instant, log_tracks_declines: bool) -> Completion {
        let mut state = self.state();
        state.last_failure = Some(now);
        if log_tracks_declines {
            return Completion::Failed { error: reason, retry: RetryAsked::Elsewhere, prepared: None };
        }
        if state.released.contains(&run) {
            return Completion::Failed { error: reason, retry: RetryAsked::Auto, prepared: None };
        }
        if state.released.len() >= MAX_RELEASED {
            state.released.pop_front();
        }
        state.released.push_back(run);
        Completion::Released
    }

    /// Records that this node could run a command, so it need not yield any more.
    pub fn reset(&self) {
        self.state().last_failure = None;
    }

    /// Returns whether the last command was unrunnable, and that was recent.
    pub fn failed_recently(&self, now: Instant) -> bool {
        self.state().last_failure.is_some_and(|last| now.saturating_duration_since(last) < YIELD_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_is_passed_on_when_the_log_tracks_declines() {
        let (unrunnable, now) = (Unrunnable::default(), campanile_seam::clock::instant());
        for _ in 0..2 {
            let completion = unrunnable.decline(RunId(1), "why".into(), now, true);
            assert!(matches!(completion, Completion::Failed { retry: RetryAsked::Elsewhere, .. }));
        }
        assert!(unrunnable.failed_recently(now));
    }

    #[test]
    fn run_is_released_once_and_then_fails() {
        let (unrunnable, now) = (Unrunnable::default(), campanile_seam::clock::instant());
        assert!(!unrunnable.failed_recently(now));
        let decline = |run| unrunnable.decline(RunId(run), "there is no such program".into(), now, false);
        assert_eq!([decline(1), decline(2)], [Completion::Released, Completion::Released]);
        assert!(matches!(decline(1), Completion::Failed { error, .. } if error.contains("program")));
        assert!(unrunnable.failed_recently(now) && !unrunnable.failed_recently(now + YIELD_FOR));
        unrunnable.reset();
        assert!(!unrunnable.failed_recently(now));
    }
}
