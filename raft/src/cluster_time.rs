//! Two views of wall time that limit the harm of a wrong clock. Neither stamps an entry.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_model::{Millis, Timestamp};

/// By this time a leader whose own clock is wrong has handed over, if it can.
const LEADER_JUDGED_WITHIN: Duration = Duration::from_secs(15);
/// A step of the clock beyond this puts off deleting by age, and for how long.
const HUGE_STEP: Millis = Millis::from_days(7);
const PUT_OFF_FOR: Duration = Duration::from_secs(24 * 3600);

/// Decides whether a follower takes its leader's time in place of its own.
#[derive(Default)]
pub struct Correction {
    /// When this node's clock last agreed with a leader's, and what it showed then.
    agreed: Option<(Instant, i64)>,
    disagrees_since: Option<Instant>,
}

impl Correction {
    /// Returns what to add to a clock that shows `wall_us`, and that is `ahead_us` ahead of the leader's.
    pub fn update(&mut self, ahead_us: i64, max_skew_us: i64, now: Instant, wall_us: i64) -> i64 {
        if ahead_us.abs() <= max_skew_us {
            *self = Self { agreed: Some((now, wall_us)), disagrees_since: None };
            return 0;
        }
        let since = *self.disagrees_since.get_or_insert(now);
        let has_run_evenly = self.agreed.is_some_and(|(at, then_us)| {
            (wall_us - then_us - now.saturating_duration_since(at).as_micros() as i64).abs() <= max_skew_us
        });
        // Then it is more likely the leader's clock that has moved.
        if has_run_evenly && now < since + LEADER_JUDGED_WITHIN { 0 } else { -ahead_us }
    }
}

/// The time by which data counts as old. It follows a huge step of the clock only a day later, so that a wrong clock
/// erases nothing before somebody can notice it.
pub struct RetentionTime(Mutex<(Instant, Timestamp)>);

impl RetentionTime {
    /// `known` is the time of the state that the node starts with.
    pub fn new(now: Instant, known: Timestamp) -> Self {
        Self(Mutex::new((now, known)))
    }

    /// Call this at least every few minutes, because the day counts from the last call before the step.
    pub fn at(&self, now: Instant, wall: Timestamp) -> Timestamp {
        let mut believed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let elapsed = now.saturating_duration_since(believed.0);
        let expected = believed.1.saturating_add(Millis(elapsed.as_millis() as u64));
        if believed.1 > Timestamp::MIN && wall.since(expected) > HUGE_STEP && elapsed < PUT_OFF_FOR {
            return expected;
        }
        *believed = (now, wall);
        wall
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: i64 = 1_000_000;

    #[test]
    fn a_follower_corrects_its_own_jump_at_once_and_follows_the_leaders_only_later() {
        let start = campanile_seam::clock::instant();
        let mut correction = Correction::default();
        let mut update = |seconds: u64, own_error: i64, leaders_error: i64| {
            let wall_us = (seconds as i64 + own_error) * SECOND_US;
            let now = start + Duration::from_secs(seconds);
            correction.update((own_error - leaders_error) * SECOND_US, SECOND_US / 2, now, wall_us) / SECOND_US
        };
        assert_eq!([update(0, 600, 0), update(1, 0, 0), update(2, -90, 0), update(3, 0, 0)], [-600, 0, 90, 0]);
        assert_eq!([update(4, 0, 70), update(18, 0, 70), update(19, 0, 70)], [0, 0, 70]);
    }

    #[test]
    fn a_huge_step_makes_nothing_old_for_a_day() {
        let start = campanile_seam::clock::instant();
        let hours = |count| Timestamp::from_millis(0).saturating_add(Millis::from_hours(count));
        let time = RetentionTime::new(start, hours(0));
        let at = |elapsed: u64, wall| time.at(start + Duration::from_secs(elapsed * 3600), hours(wall));
        assert_eq!([at(0, 72), at(1, 9000), at(2, 74)], [hours(72), hours(73), hours(74)]);
        assert_eq!([at(25, 9000), at(26, 9001)], [hours(97), hours(9001)]);
    }
}
