//! Whether the leader's wall clock may be stamped into entries.
//!
//! Two guards. The slow one is the comparison with other clocks (see [`crate::beats`]), a few times a second: a follower
//! compares with its leader, so that it is known already when it takes over, and a leader with the other voters. A node
//! that has compared with nobody yet is not trusted. The fast one is here: between two comparisons the wall clock must
//! move as the monotonic clock does. A clock that jumps is distrusted at the very next look, before anything is stamped
//! with it, until it has been compared anew.

use campanile_seam::{Clock, planted, sometimes};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// The judgement. Clones share it.
#[derive(Clone)]
pub struct ClockGuard {
    inner: Arc<Inner>,
}

struct Inner {
    clock: Clock,
    max_skew: Duration,
    /// How long after a jump the comparisons with others are still old ones.
    remeasure: Duration,
    state: Mutex<State>,
}

struct State {
    /// What the comparison with the others said last; `None` before the first, and where it said nothing.
    verdict: Option<bool>,
    /// It said so while the clock was distrusted, by what may have been measured before it jumped.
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

    /// Looks at the clock, now.
    pub fn is_trusted(&self) -> bool {
        if planted!(ClockNotCompared) {
            return true;
        }
        let inner = &self.inner;
        let mut state = inner.state();
        let (now, wall_us) = (inner.clock.instant(), inner.clock.now_us());
        let moved = now.saturating_duration_since(state.anchor.0);
        let moved_us = i64::try_from(moved.as_micros()).unwrap_or(i64::MAX);
        let jumped_us = wall_us.saturating_sub(state.anchor.1).saturating_sub(moved_us).unsigned_abs();
        // Clocks that are slewed to the right time move within the bound.
        if u128::from(jumped_us) > inner.max_skew.as_micros() {
            tracing::error!(
                jumped_ms = jumped_us / 1000,
                "the wall clock jumped; it is distrusted until compared anew"
            );
            sometimes!(ClockDistrusted);
            state.anchor = (now, wall_us);
            state.distrusted_until = Some(now + inner.remeasure);
            // What was said of it before the jump says nothing any more.
            state.verdict = None;
        }
        let distrusted = state.is_early || state.distrusted_until.is_some_and(|until| now < until);
        state.verdict == Some(true) && !distrusted
    }

    /// Until when the clock was distrusted, at least, because it had jumped.
    pub fn distrusted_until(&self) -> Option<Instant> {
        self.inner.state().distrusted_until
    }

    /// This clock and another are far apart, and nobody can say yet which is wrong: it has to be compared anew.
    pub fn clear_verdict(&self) {
        self.inner.state().verdict = None;
    }

    /// Whether it is known if the clock is right.
    pub fn has_verdict(&self) -> bool {
        self.inner.state().verdict.is_some() || planted!(ClockNotCompared)
    }

    /// Takes the outcome of a comparison with other clocks. True if it is a change.
    pub fn record_verdict(&self, trusted: bool) -> bool {
        // A jump since the last look must not hide behind the new anchor.
        let distrusted = !self.is_trusted();
        let inner = &self.inner;
        let mut state = inner.state();
        // Should nothing be compared after this, it must not begin to count when the distrust ends.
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
        assert!(guard.has_verdict() && !guard.is_trusted(), "by measurements of before the jump");
        guard.record_verdict(true);
        assert!(guard.is_trusted());
    }

    #[test]
    fn a_jump_is_detected_at_once_and_cleared_by_a_comparison() {
        for jump_ms in [60_000, -60_000] {
            let clock = Clock::system();
            let guard = ClockGuard::new(clock.clone(), Duration::from_millis(500), Duration::ZERO);
            assert!(!guard.is_trusted() && !guard.has_verdict(), "nobody knows this clock");
            guard.record_verdict(true);
            assert!(guard.is_trusted() && guard.has_verdict());
            guard.clear_verdict();
            assert!(!guard.is_trusted() && !guard.has_verdict());
            guard.record_verdict(true);
            clock.shift(jump_ms / 1000);
            assert!(guard.is_trusted(), "inside the bound");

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
