//! Tells overload from an outage. After an outage, overdue timers are decided at the catch-up rate. Timers that become
//! overdue while the leader commits decisions without a pause only wait for their turn, and go on at full speed.

use std::time::Duration;

use campanile_model::{Millis, Timestamp};
use campanile_seam::knob;

/// Returns how overdue a timer may be before it goes to the backlog.
pub(crate) fn late_after() -> Millis {
    knob!(LateAfter, Millis::from_secs(10))
}

/// Returns the longest wait for a commit that is no outage.
fn max_pause() -> Millis {
    Millis(late_after().0 / 2)
}

/// The time for which due timers have been waiting for a log that keeps committing.
#[derive(Default)]
pub(crate) struct BusyPeriod(Option<Period>);

#[derive(Clone, Copy)]
struct Period {
    since: Timestamp,
    committed_at: Timestamp,
}

impl BusyPeriod {
    fn current(&self, now: Timestamp) -> Option<Period> {
        self.0.filter(|period| period.committed_at <= now && now.since(period.committed_at) <= max_pause())
    }

    /// Records whether due timers are left after a round of decisions.
    pub fn set_behind(&mut self, is_behind: bool, now: Timestamp) {
        self.0 = is_behind.then(|| self.current(now).unwrap_or(Period { since: now, committed_at: now }));
    }

    /// Records that decisions were committed, `latency` after they were made.
    pub fn record_commit(&mut self, latency: Duration, now: Timestamp) {
        let period = self.current(now).filter(|_| latency <= max_pause().to_std());
        self.0 = period.map(|period| Period { committed_at: now, ..period });
    }

    /// Returns the instant at which a timer's lateness is judged: the start of the busy period, if there is one.
    pub fn start(&self, now: Timestamp) -> Timestamp {
        self.current(now).map_or(now, |period| period.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::at;

    const QUICK: Duration = Duration::from_millis(10);

    /// Returns a period that began at second 100, and has committed every second until second 160.
    fn busy() -> BusyPeriod {
        let mut period = BusyPeriod::default();
        for second in 100..=160 {
            period.record_commit(QUICK, at(second));
            period.set_behind(true, at(second));
        }
        period
    }

    #[test]
    fn a_period_lasts_while_commits_follow_each_other() {
        assert_eq!(busy().start(at(164)), at(100));
    }

    #[test]
    fn a_period_ends_when_the_leader_has_caught_up() {
        let mut period = busy();
        period.set_behind(false, at(161));
        assert_eq!(period.start(at(162)), at(162));
    }

    #[test]
    fn a_pause_a_slow_commit_or_a_clock_jump_starts_a_new_period() {
        for (latency, second) in [(QUICK, 166), (Duration::from_secs(6), 161), (QUICK, 150)] {
            let mut period = busy();
            period.record_commit(latency, at(second));
            period.set_behind(true, at(second));
            assert_eq!(period.start(at(second + 1)), at(second));
        }
    }
}
