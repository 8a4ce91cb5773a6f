//! How long a run is a worker's, by the worker's own clock: when to beat, and when to let go. Pure.
//!
//! The cluster counts a lease from when a beat arrives, the worker from when it sent it. So the worker lets go first,
//! however long either of them waited for the other.

use std::time::Duration;

use tokio::time::Instant;

/// Beats are at least so far apart: near the end of an attempt's time a lease gets shorter with every one.
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// A beat may always take so long: there are other runs in it than the one that has hardly any time left.
const MIN_HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(500);
/// What a handler has to come to an end once it is told to stop.
const GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    /// When the beat was sent that renewed it.
    renewed_at: Instant,
    duration: Duration,
    /// When the handler was told to stop.
    cancelled_at: Option<Instant>,
    /// It has all the time that the lease lasts for that.
    is_graceful: bool,
}

impl Lease {
    pub fn new(renewed_at: Instant, duration: Duration) -> Self {
        Self { renewed_at, duration, cancelled_at: None, is_graceful: false }
    }

    pub fn renew(&mut self, sent_at: Instant, duration: Duration) {
        (self.renewed_at, self.duration) = (sent_at, duration);
    }

    pub fn cancel(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_graceful) {
            self.cancelled_at = None;
        }
        self.cancelled_at.get_or_insert(now);
    }

    /// The run is still the worker's, and its handler is to bring it to an end.
    pub fn cancel_gracefully(&mut self, now: Instant) {
        self.is_graceful |= self.cancelled_at.is_none();
        self.cancelled_at.get_or_insert(now);
    }

    pub fn is_cancelled(&self) -> bool {
        self.cancelled_at.is_some()
    }

    /// When the next beat is due: two may fail before the lease ends.
    pub fn heartbeat_at(&self) -> Instant {
        self.renewed_at + (self.duration / 3).max(MIN_HEARTBEAT_INTERVAL)
    }

    /// How long a beat for it may take: with a third of the lease gone, three silent nodes may be asked before it ends.
    pub fn heartbeat_timeout(&self) -> Duration {
        (self.duration / 6).max(MIN_HEARTBEAT_TIMEOUT)
    }

    /// When nothing may be done for the run any more: a little before the lease ends, because timers are late and what
    /// is dropped takes a moment to go.
    pub fn expires_at(&self) -> Instant {
        self.renewed_at + self.duration - self.duration / 10
    }

    /// When the handler is dropped, if it has not ended by then.
    pub fn drop_at(&self) -> Instant {
        let stops_at = self.cancelled_at.filter(|_| !self.is_graceful).map(|at| at + GRACE);
        stops_at.map_or(self.expires_at(), |at| self.expires_at().min(at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn heartbeats_and_the_handler_drop_precede_lease_expiry() {
        let sent_at = Instant::now();
        let mut lease = Lease::new(sent_at, 30 * SECOND);
        assert_eq!((lease.heartbeat_at(), lease.heartbeat_timeout()), (sent_at + 10 * SECOND, 5 * SECOND));
        assert_eq!((lease.expires_at(), lease.drop_at()), (sent_at + 27 * SECOND, sent_at + 27 * SECOND));
        lease.renew(sent_at + 10 * SECOND, 30 * SECOND);
        assert_eq!((lease.heartbeat_at(), lease.drop_at()), (sent_at + 20 * SECOND, sent_at + 37 * SECOND));
    }

    #[test]
    fn a_short_lease_keeps_the_minimum_heartbeat_interval() {
        let sent_at = Instant::now();
        let lease = Lease::new(sent_at, Duration::from_millis(30));
        assert_eq!(
            (lease.heartbeat_at(), lease.heartbeat_timeout()),
            (sent_at + MIN_HEARTBEAT_INTERVAL, MIN_HEARTBEAT_TIMEOUT)
        );
        assert!(lease.drop_at() < lease.heartbeat_at());
    }

    #[test]
    fn a_cancelled_handler_gets_a_grace_period_capped_by_the_lease() {
        let sent_at = Instant::now();
        let mut lease = Lease::new(sent_at, 30 * SECOND);
        lease.cancel(sent_at + SECOND);
        lease.cancel(sent_at + 9 * SECOND);
        assert_eq!(lease.drop_at(), sent_at + SECOND + GRACE, "told again, it has no more time");
        lease.renew(sent_at, 2 * SECOND);
        assert_eq!(lease.drop_at(), sent_at + SECOND * 9 / 5);
    }
}
