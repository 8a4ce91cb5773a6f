//! Decides whether the leader's wall clock can be trusted to timestamp entries.
//!
//! The slow check compares clocks a few times a second (see [`crate::heartbeat`]). A leader compares with the other
//! voters, and a follower with its leader, so that it already has a verdict when it takes over. A clock that was never
//! compared is not trusted.
//!
//! The fast check is here: between two comparisons, the wall clock must advance like the monotonic clock. A jump is
//! detected before the next timestamp is taken, and the clock is distrusted until it has been compared again.

use campanile_seam::{Clock, planted, sometimes};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Tracks whether the wall clock is trusted. Clones share the state.
#[derive(Clone)]
pub struct ClockGuard {
    inner: Arc<Inner>,
}

struct Inner {
    clock: Clock,
    max_skew: Duration,
    /// How long after a jump comparisons may still use measurements from before it.
    remeasure: Duration,
    state: Mutex<State>,
}

struct State {
    /// The result of the last comparison. `None` before the first, after a jump, and after an inconclusive one.
    verdict: Option<bool>,
    /// The verdict arrived while the clock was distrusted, so it may rest on measurements from before the jump.
    is_early: bool,
    /// The two clocks, read together when the wall clock was last trusted.
    anchor: (Instant, i64),
    distrusted_until: Option<Instant>,
}

impl ClockGuard {
    pub fn new(clock: Clock, max_skew: Duration, remeasure: Duration) -> Self {
        let anchor = (clock.instant(), clock.now_us());
        let state = Mutex::new(State { verdict: None, is_early: false, anchor, distrusted_until: None });
        Self { inner: Arc::new(Inner { clock, max_skew, remeasure, state }) }
    }

    /// Checks for a jump, and returns whether the clock is trusted now.
    pub fn is_trusted(&self) -> bool {
        if planted!(ClockNotCompared) {
            return true;
        }
        let inner = &self.inner;
        let mut state = inner.state();
        let now = inner.clock.instant();
        let wall_us = inner.clock.now_us();
        let moved = now.saturating_duration_since(state.anchor.0);
        let moved_us = i64::try_from(moved.as_micros()).unwrap_or(i64::MAX);
        let jumped_us = wall_us.saturating_sub(state.anchor.1).saturating_sub(moved_us).unsigned_abs();
        // A clock that is slewed to the right time stays within the limit.
        if u128::from(jumped_us) > inner.max_skew.as_micros() {
            tracing::error!(
                jumped_ms = jumped_us / 1000,
                "the wall clock jumped; it is not trusted until it has been compared with other nodes again"
            );
            sometimes!(ClockDistrusted);
            state.anchor = (now, wall_us);
            state.distrusted_until = Some(now + inner.remeasure);
            // The verdict from before the jump no longer applies.
            state.verdict = None;
        }
        let distrusted = state.is_early || state.distrusted_until.is_some_and(|until| now < until);
        state.verdict == Some(true) && !distrusted
    }

    /// Returns the earliest end of the distrust that followed the last jump.
    pub fn distrusted_until(&self) -> Option<Instant> {
        self.inner.state().distrusted_until
    }

    /// Discards the verdict. For when this clock and another differ, and it is not known yet which is wrong.
    pub fn clear_verdict(&self) {
        self.inner.state().verdict = None;
    }

    /// Whether the last comparison has found the clock wrong.
    pub fn is_rejected(&self) -> bool {
        self.inner.state().verdict == Some(false)
    }

    /// Whether a comparison has found the clock right or wrong.
    pub fn has_verdict(&self) -> bool {
        self.inner.state().verdict.is_some() || planted!(ClockNotCompared)
    }

    /// Records the result of a comparison with other clocks. Returns whether it changed; no verdict counts as trusted
    /// here.
    pub fn record_verdict(&self, trusted: bool) -> bool {
        // Check for a jump first, or the new anchor would hide it.
        let distrusted = !self.is_trusted();
        let inner = &self.inner;
        let mut state = inner.state();
        // If no later comparison follows, an early verdict must not become valid when the distrust ends.
        let is_early = state.distrusted_until.is_some_and(|until| inner.clock.instant() < until);
        state.is_early = is_early;
        if !distrusted || !state.is_early {
            state.anchor = (inner.clock.instant(), inner.clock.now_us());
        }
        state.verdict.replace(trusted).unwrap_or(true) != trusted
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_during_the_distrust_does_not_end_it() {
        let clock = Clock::system();
        let guard = ClockGuard::new(clock.clone(), Duration::from_millis(500), Duration::from_secs(3600));
        guard.record_verdict(true);
        clock.shift(60_000);
        assert!(!guard.is_trusted());
        guard.record_verdict(true);
        guard.inner.state().distrusted_until = Some(clock.instant());
        assert!(
            guard.has_verdict() && !guard.is_trusted(),
            "the verdict may rest on measurements from before the jump"
        );
        guard.record_verdict(true);
        assert!(guard.is_trusted());
    }

    #[test]
    fn a_jump_is_detected_at_once_and_cleared_by_a_comparison() {
        for jump_ms in [60_000, -60_000] {
            let clock = Clock::system();
            let guard = ClockGuard::new(clock.clone(), Duration::from_millis(500), Duration::ZERO);
            assert!(!guard.is_trusted() && !guard.has_verdict(), "the clock was never compared");
            guard.record_verdict(true);
            assert!(guard.is_trusted() && guard.has_verdict());
            guard.clear_verdict();
            assert!(!guard.is_trusted() && !guard.has_verdict());
            guard.record_verdict(true);
            clock.shift(jump_ms / 1000);
            assert!(guard.is_trusted(), "the shift is within the allowed skew");

            let strict = ClockGuard::new(clock.clone(), Duration::from_millis(500), Duration::from_secs(3600));
            strict.record_verdict(true);
            assert_eq!(strict.distrusted_until(), None);
            clock.shift(jump_ms);
            assert!(!strict.is_trusted());
            assert!(strict.distrusted_until() > Some(clock.instant()));
            strict.record_verdict(true);
            assert!(!strict.is_trusted(), "a comparison made of old measurements does not count");

            guard.is_trusted();
            guard.record_verdict(false);
            assert!(!guard.is_trusted());
            guard.record_verdict(true);
            assert!(guard.is_trusted());
        }
    }
}
