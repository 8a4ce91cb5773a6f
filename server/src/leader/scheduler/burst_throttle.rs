//! Throttles a burst while other timers come due. The burst is decided in small batches, and after each the log is left
//! idle for as long as the batch took. So other timers find no queue ahead of them, either at the leader or at the
//! nodes that apply and deliver, which would otherwise fall behind.

use std::time::{Duration, Instant};

/// The throttle stays on for this long after a timer last overtook the burst.
const ACTIVE_FOR: Duration = Duration::from_secs(1);
/// Decisions of the burst between two pauses.
const BATCH: u32 = 100;
/// Cap on the measured commit latency. A slower log has other problems than the burst.
const MAX_LATENCY: Duration = Duration::from_millis(50);

pub(crate) struct BurstThrottle {
    /// When a timer last overtook the burst.
    overtaken_at: Option<Instant>,
    /// Decisions that the burst may still make before it pauses.
    batch_left: u32,
    /// End of the current pause.
    paused_until: Option<Instant>,
    /// Commit latency of the last answered proposal.
    latency: Duration,
}

impl Default for BurstThrottle {
    fn default() -> Self {
        Self { overtaken_at: None, batch_left: BATCH, paused_until: None, latency: Duration::ZERO }
    }
}

impl BurstThrottle {
    /// Records the time from a decision to its answer.
    pub fn record_latency(&mut self, latency: Duration) {
        self.latency = latency.min(MAX_LATENCY);
    }

    /// Records that a timer overtook the burst, and pauses the burst so that the timer has the log to itself.
    pub fn record_overtake(&mut self, now: Instant) {
        self.overtaken_at = Some(now);
        self.paused_until = self.paused_until.max(Some(now + self.latency));
    }

    /// Forgets earlier overtakes, so that the burst goes on without pauses.
    pub fn switch_off(&mut self) {
        self.overtaken_at = None;
    }

    /// Records one decision of the burst.
    pub fn record_decision(&mut self, now: Instant) {
        self.batch_left -= 1;
        if self.batch_left == 0 {
            self.batch_left = BATCH;
            self.paused_until = Some(now + 2 * self.latency);
        }
    }

    /// Returns how long the burst must still wait: zero if no timer has overtaken it recently.
    pub fn remaining_pause(&self, now: Instant) -> Duration {
        let is_alone = self.overtaken_at.is_none_or(|at| now.saturating_duration_since(at) >= ACTIVE_FOR);
        self.paused_until.filter(|_| !is_alone).map_or(Duration::ZERO, |until| until.saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATENCY: Duration = Duration::from_millis(5);

    /// Returns how many decisions the burst may make at `now`.
    fn decide_until_paused(throttle: &mut BurstThrottle, now: Instant) -> u32 {
        let mut count = 0;
        while throttle.remaining_pause(now).is_zero() && count < 10 * BATCH {
            throttle.record_decision(now);
            count += 1;
        }
        count
    }

    #[test]
    fn burst_is_not_throttled_without_other_timers() {
        let start = campanile_seam::clock::instant();
        let mut throttle = BurstThrottle::default();
        throttle.record_latency(LATENCY);
        assert_eq!(decide_until_paused(&mut throttle, start), 10 * BATCH);
        throttle.record_overtake(start);
        assert_eq!(
            decide_until_paused(&mut throttle, start + ACTIVE_FOR),
            10 * BATCH,
            "no timer has overtaken recently"
        );
    }

    #[test]
    fn throttled_burst_leaves_the_log_idle_half_the_time() {
        let start = campanile_seam::clock::instant();
        let mut throttle = BurstThrottle::default();
        throttle.record_latency(LATENCY);
        throttle.record_overtake(start);
        assert_eq!(decide_until_paused(&mut throttle, start), 0, "the overtaking timer goes first, alone");
        let mut total = 0;
        for millis in 0..100 {
            total += decide_until_paused(&mut throttle, start + Duration::from_millis(millis));
        }
        assert_eq!(total, 10 * BATCH, "one batch per 10 ms, which is twice the commit latency");
        let mut slow = BurstThrottle::default();
        slow.record_latency(Duration::from_secs(5));
        slow.record_overtake(start);
        assert_eq!(slow.remaining_pause(start), MAX_LATENCY);
    }
}
