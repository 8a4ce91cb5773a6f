//! Tracks whether this node has been without a responding leader for longer than elections take. Callers wait through
//! an election, but fail at once if the majority has been gone for long.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use campanile_seam::Clock;

/// The timeout, in multiples of `election_max`. Enough for two elections, the second with twice the time of the first.
const TIMEOUT_FACTOR: u32 = 5;
/// A starting node waits longer, because the others may be starting too.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between checks of the timer.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Expires when no leader has responded for too long. Clones share the state.
#[derive(Clone)]
pub struct LeaderlessTimer {
    clock: Clock,
    timeout: Duration,
    /// When the timer expires. `None` while a leader responds.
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

    /// Records whether a leader responds. Call it in every heartbeat interval.
    pub fn update(&self, has_leader: bool) {
        let new_deadline = self.clock.instant() + self.timeout;
        let mut deadline = self.deadline();
        *deadline = if has_leader { None } else { deadline.or(Some(new_deadline)) };
    }

    pub fn is_expired(&self) -> bool {
        self.deadline().is_some_and(|deadline| self.clock.instant() >= deadline)
    }

    /// Waits until the timer has expired.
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
            assert!(!timer.is_expired(), "the node has just started");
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
        assert_eq!(*running.deadline(), first, "the timer runs from when the leader was lost");
        assert!(!running.is_expired());
        let expired = leaderless_timer(0);
        assert!(expired.is_expired());
        expired.update(true);
        assert!(!expired.is_expired());
    }
}
