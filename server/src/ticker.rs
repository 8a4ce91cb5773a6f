//! When a part of a node looks at what nothing announces: often, and seldom while nothing goes on.

use std::pin::Pin;
use std::time::{Duration, Instant};

use campanile_seam::clock;
use tokio::time::Sleep;

/// At rest it is so many times as long until the next look.
const IDLE_FACTOR: u32 = 5;

pub(crate) struct AdaptiveTicker {
    interval: Duration,
    current_interval: Duration,
    due_at: Instant,
    next: Pin<Box<Sleep>>,
}

impl AdaptiveTicker {
    /// The first one is now.
    pub fn new(interval: Duration) -> Self {
        Self {
            interval,
            current_interval: interval,
            due_at: clock::instant(),
            next: Box::pin(clock::timer(Duration::ZERO)),
        }
    }

    /// Ends when it is time for one.
    pub async fn due(&mut self) {
        self.next.as_mut().await;
    }

    /// When the next one is due, or was.
    pub fn due_at(&self) -> Instant {
        self.due_at
    }

    /// Looked: whether the part is at rest says when the next one is due.
    pub fn ticked(&mut self, is_idle: bool) {
        self.schedule(if is_idle { self.interval * IDLE_FACTOR } else { self.interval });
    }

    /// Something has happened, and what comes of it may have to be looked at: that does not wait for the end of a rest.
    pub fn reset(&mut self) {
        if self.current_interval > self.interval {
            self.schedule(self.interval);
        }
    }

    fn schedule(&mut self, delay: Duration) {
        (self.current_interval, self.due_at) = (delay, clock::instant() + delay);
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
        assert!(ticker.due().now_or_never().is_some(), "it is due, however much happens");
    }
}
