//! Lease timing on the worker's clock: when to send a heartbeat, and when to drop the handler. This module does no I/O.
//!
//! The cluster counts a lease from the arrival of a heartbeat, the worker from its sending. The lease therefore expires
//! on the worker first, however long the request or response was delayed.

use std::time::Duration;

use tokio::time::Instant;

/// Keeps heartbeats from speeding up without limit: near an attempt's timeout, each renewal grants a shorter lease.
const MIN_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// A heartbeat covers all of the worker's runs, so one nearly expired lease must not shorten its timeout below this.
const MIN_HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a cancelled handler has to end before it is dropped, by default.
pub(super) const GRACE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    /// When the heartbeat that last renewed the lease was sent.
    renewed_at: Instant,
    duration: Duration,
    /// When the handler was told to stop.
    cancelled_at: Option<Instant>,
    /// Whether the handler has the rest of the lease to stop, instead of only `grace`.
    is_graceful: bool,
    pub grace: Duration,
    /// Until when the handler may go on without a renewal, if it outlasts outages.
    pub outlasts_until: Option<Instant>,
}

impl Lease {
    pub fn new(renewed_at: Instant, duration: Duration) -> Self {
        Self { renewed_at, duration, cancelled_at: None, is_graceful: false, grace: GRACE, outlasts_until: None }
    }

    pub fn renew(&mut self, sent_at: Instant, duration: Duration) {
        self.renewed_at = sent_at;
        self.duration = duration;
    }

    pub fn cancel(&mut self, now: Instant) {
        if std::mem::take(&mut self.is_graceful) {
            self.cancelled_at = None;
        }
        self.cancelled_at.get_or_insert(now);
    }

    /// Tells the handler to stop, and gives it the rest of the lease to do so: the worker still holds the run.
    pub fn cancel_gracefully(&mut self, now: Instant) {
        self.outlasts_until = None;
        self.is_graceful |= self.cancelled_at.is_none();
        self.cancelled_at.get_or_insert(now);
    }

    pub fn is_cancelled(&self) -> bool {
        self.cancelled_at.is_some()
    }

    /// Returns when the next heartbeat is due: after a third of the lease, so that two may fail before it expires.
    pub fn heartbeat_at(&self) -> Instant {
        self.renewed_at + (self.duration / 3).max(MIN_HEARTBEAT_INTERVAL)
    }

    /// Returns the timeout for a heartbeat. It leaves time for three unresponsive nodes in the remaining two thirds of
    /// the lease.
    pub fn heartbeat_timeout(&self) -> Duration {
        (self.duration / 6).max(MIN_HEARTBEAT_TIMEOUT)
    }

    /// Returns when all work on the run must stop.
    pub fn expires_at(&self) -> Instant {
        self.outlasts_until.map_or(self.held_until(), |until| until.max(self.held_until()))
    }

    /// Returns a time a little before the lease ends, because timers fire late and dropping a handler takes time.
    pub fn held_until(&self) -> Instant {
        self.renewed_at + self.duration - self.duration / 10
    }

    /// Returns when the handler is dropped if it has not ended.
    pub fn drop_at(&self) -> Instant {
        let stops_at = self.cancelled_at.filter(|_| !self.is_graceful).map(|at| at + self.grace);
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
    fn a_handler_that_outlasts_its_lease_can_still_be_cancelled() {
        let start = Instant::now();
        let lease = Lease { outlasts_until: Some(start + 600 * SECOND), ..Lease::new(start, 30 * SECOND) };
        assert_eq!((lease.held_until(), lease.drop_at()), (start + 27 * SECOND, start + 600 * SECOND));
        let later = start + 100 * SECOND;
        let mut cancelled = lease;
        cancelled.cancel(later);
        assert_eq!(cancelled.drop_at(), later + GRACE);
        let mut graceful = lease;
        graceful.renew(later, 10 * SECOND);
        graceful.cancel_gracefully(later);
        assert_eq!(graceful.drop_at(), later + 9 * SECOND);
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
        assert_eq!(lease.drop_at(), sent_at + SECOND + GRACE, "a second cancel does not extend the grace period");
        lease.renew(sent_at, 2 * SECOND);
        assert_eq!(lease.drop_at(), sent_at + SECOND * 9 / 5);
    }
}
