//! How fast a flood is decided while others come due beside it: a little at a time, and then the log is left alone for as
//! long as it took. So what comes due finds no queue in front of it: not at the leader, and not at those that apply what is
//! committed and deliver it, who would else fall behind.

use std::time::{Duration, Instant};

/// Others are reckoned with for so long after the last of them has passed.
const ACTIVE_FOR: Duration = Duration::from_secs(1);
/// Decisions of the flood that go together.
const BATCH: u32 = 100;
/// A log that takes longer to answer has other troubles than the flood.
const MAX_LATENCY: Duration = Duration::from_millis(50);

pub(crate) struct BurstThrottle {
    /// When somebody passed the flood last.
    overtaken_at: Option<Instant>,
    /// What the flood may still decide before it pauses.
    batch_left: u32,
    /// Until then it pauses.
    paused_until: Option<Instant>,
    /// How long the log took for the decisions that it answered last.
    latency: Duration,
}

impl Default for BurstThrottle {
    fn default() -> Self {
        Self { overtaken_at: None, batch_left: BATCH, paused_until: None, latency: Duration::ZERO }
    }
}

impl BurstThrottle {
    /// The log has answered decisions that were made so long ago.
    pub fn record_latency(&mut self, latency: Duration) {
        self.latency = latency.min(MAX_LATENCY);
    }

    /// Somebody who passes the flood is decided, and has the log for itself.
    pub fn record_overtake(&mut self, now: Instant) {
        self.overtaken_at = Some(now);
        self.paused_until = self.paused_until.max(Some(now + self.latency));
    }

    /// One of the flood is decided.
    pub fn record_decision(&mut self, now: Instant) {
        self.batch_left -= 1;
        if self.batch_left == 0 {
            self.batch_left = BATCH;
            self.paused_until = Some(now + 2 * self.latency);
        }
    }

    /// How long the flood is still to wait. Not at all where it is alone.
    pub fn remaining_pause(&self, now: Instant) -> Duration {
        let is_alone = self.overtaken_at.is_none_or(|at| now.saturating_duration_since(at) >= ACTIVE_FOR);
        self.paused_until.filter(|_| !is_alone).map_or(Duration::ZERO, |until| until.saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATENCY: Duration = Duration::from_millis(5);

    /// How many of a flood are decided at an instant.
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
        assert_eq!(decide_until_paused(&mut throttle, start + ACTIVE_FOR), 10 * BATCH, "nobody has come for a while");
    }

    #[test]
    fn throttled_burst_leaves_the_log_idle_half_the_time() {
        let start = campanile_seam::clock::instant();
        let mut throttle = BurstThrottle::default();
        throttle.record_latency(LATENCY);
        throttle.record_overtake(start);
        assert_eq!(decide_until_paused(&mut throttle, start), 0, "who passes goes first, and by itself");
        let mut total = 0;
        for millis in 0..100 {
            total += decide_until_paused(&mut throttle, start + Duration::from_millis(millis));
        }
        assert_eq!(total, 10 * BATCH, "a share in 10 ms, twice what the log takes for one");
        let mut slow = BurstThrottle::default();
        slow.record_latency(Duration::from_secs(5));
        slow.record_overtake(start);
        assert_eq!(slow.remaining_pause(start), MAX_LATENCY);
    }
}
