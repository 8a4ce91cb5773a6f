//! A poll timer that slows down while its component is idle.

use std::pin::Pin;
use std::time::{Duration, Instant};

use campanile_seam::clock;
use tokio::time::Sleep;

/// While idle, the interval is this many times longer.
const IDLE_FACTOR: u32 = 5;

pub(crate) struct AdaptiveTicker {
    interval: Duration,
    current_interval: Duration,
    due_at: Instant,
    next: Pin<Box<Sleep>>,
}

impl AdaptiveTicker {
    /// Creates a ticker whose first tick is due at once.
    pub fn new(interval: Duration) -> Self {
        Self {
            interval,
            current_interval: interval,
            due_at: clock::instant(),
            next: Box::pin(clock::timer(Duration::ZERO)),
        }
    }

    /// Resolves when a tick is due.
    pub async fn due(&mut self) {
        self.next.as_mut().await;
    }

    /// Returns when the next tick is or was due.
    pub fn due_at(&self) -> Instant {
        self.due_at
    }

    /// Schedules the next tick after one was handled: later if the component is idle.
    pub fn ticked(&mut self, is_idle: bool) {
        self.schedule(if is_idle { self.interval * IDLE_FACTOR } else { self.interval });
    }

    /// Returns to the normal interval after activity. Does nothing unless the ticker is idle, so activity cannot starve
    /// ticks.
    pub fn reset(&mut self) {
        if self.current_interval > self.interval {
            self.schedule(self.interval);
        }
    }

    fn schedule(&mut self, delay: Duration) {
        self.current_interval = delay;
        self.due_at = clock::instant() + delay;
        self.next.set(clock::timer(delay));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn reset_ends_idling_and_does_not_starve_ticks() {
        let interval = Duration::from_millis(20);
        let mut ticker = AdaptiveTicker::new(interval);
        ticker.due().await;
        ticker.ticked(true);
        assert_eq!(ticker.current_interval, interval * IDLE_FACTOR);
        ticker.reset();
        assert_eq!(ticker.current_interval, interval);
        let start = clock::instant();
        while clock::instant() < start + 2 * interval {
            ticker.reset();
            clock::sleep(Duration::from_millis(1)).await;
        }
        assert!(ticker.due().now_or_never().is_some(), "the tick is due despite constant resets");
    }
}
