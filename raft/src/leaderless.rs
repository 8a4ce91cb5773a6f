//! Whether no leader has answered this node for longer than elections take. A caller waits while the nodes elect a leader.
//! If the majority has been away for long, the node refuses the call at once.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_seam::Clock;

/// So many times `election_max` are enough for two elections, the second of which has twice the time of the first.
const TIMEOUT_FACTOR: u32 = 5;
/// A node that starts waits for longer: the others may be starting too.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// Between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Clones are the same.
#[derive(Clone)]
pub struct LeaderlessTimer {
    clock: Clock,
    timeout: Duration,
    /// Until when a leader is waited for, if none answers.
    deadline: Arc<Mutex<Option<Instant>>>,
}

impl LeaderlessTimer {
    pub fn new(clock: Clock, election_max: Duration) -> Self {
        let deadline = Arc::new(Mutex::new(Some(clock.instant() + STARTUP_TIMEOUT)));
        Self { clock, timeout: election_max * TIMEOUT_FACTOR, deadline }
    }

    fn deadline(&self) -> MutexGuard<'_, Option<Instant>> {
        self.deadline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// To be told at every beat whether a leader answers.
    pub fn update(&self, has_leader: bool) {
        let new_deadline = self.clock.instant() + self.timeout;
        let mut deadline = self.deadline();
        *deadline = if has_leader { None } else { deadline.or(Some(new_deadline)) };
    }

    pub fn is_expired(&self) -> bool {
        self.deadline().is_some_and(|deadline| self.clock.instant() >= deadline)
    }

    /// Ends when it is long.
    pub async fn expired(&self) {
        while !self.is_expired() {
            self.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timer_expires_only_after_elections_had_their_time() {
        let leaderless_timer = |election_max| {
            let timer = LeaderlessTimer::new(Clock::system(), Duration::from_secs(election_max));
            assert!(!timer.is_expired(), "it has just started");
            timer.update(false);
            assert!(!timer.is_expired(), "the others may be starting too");
            timer.update(true);
            assert!(!timer.is_expired());
            timer.update(false);
            timer
        };
        let running = leaderless_timer(60);
        let first = *running.deadline();
        running.update(false);
        assert_eq!(*running.deadline(), first, "it is counted from its beginning");
        assert!(!running.is_expired());
        let expired = leaderless_timer(0);
        assert!(expired.is_expired());
        expired.update(true);
        assert!(!expired.is_expired());
    }
}
