//! The signal that tells a node's components to drain: start no new work, finish the current work, and return.

use std::time::Duration;

use tokio::sync::watch;

#[derive(Clone, Copy)]
enum Stage {
    Serving,
    Draining,
    /// Remaining work must stop within this time.
    Stopping(Duration),
}

/// Receives the signal.
#[derive(Clone)]
pub(crate) struct Drain(watch::Receiver<Stage>);

/// Sends the signal. Dropping it also starts the drain.
pub(crate) struct Drainer(watch::Sender<Stage>);

pub(crate) fn channel() -> (Drainer, Drain) {
    let (sender, receiver) = watch::channel(Stage::Serving);
    (Drainer(sender), Drain(receiver))
}

impl Drainer {
    pub fn drain(&self) {
        self.0.send_replace(Stage::Draining);
    }

    pub fn stop_within(&self, within: Duration) {
        self.0.send_replace(Stage::Stopping(within));
    }
}

impl Drain {
    /// Waits until the node drains.
    pub async fn requested(&mut self) {
        // An error means that the sender was dropped, which also starts the drain.
        let _ = self.0.wait_for(|stage| !matches!(stage, Stage::Serving)).await;
    }

    /// Waits until the node stops waiting for work to finish by itself, and returns the grace period that remains.
    pub async fn stop_requested(&mut self) -> Duration {
        let result = self.0.wait_for(|stage| matches!(stage, Stage::Stopping(_))).await.map(|stage| *stage);
        match result {
            Ok(Stage::Stopping(within)) => within,
            // The sender was dropped, so the request can never come.
            _ => std::future::pending().await,
        }
    }
}
