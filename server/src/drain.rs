//! The signal that a node is to drain: parts that serve start nothing more, finish what they have, and end.

use std::time::Duration;

use tokio::sync::watch;

#[derive(Clone, Copy)]
enum Stage {
    Serving,
    Draining,
    /// What has not ended by itself is to end within this time.
    Stopping(Duration),
}

#[derive(Clone)]
pub(crate) struct Drain(watch::Receiver<Stage>);

/// Gives the signal. Dropping it does too, since then nobody is left who could.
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
    /// Ends once the node drains.
    pub async fn requested(&mut self) {
        // An error says that the drainer is gone, which means the same.
        let _ = self.0.wait_for(|stage| !matches!(stage, Stage::Serving)).await;
    }

    /// Ends when the node waits no longer for what has not ended by itself, and says how long that still has.
    pub async fn stop_requested(&mut self) -> Duration {
        let result = self.0.wait_for(|stage| matches!(stage, Stage::Stopping(_))).await.map(|stage| *stage);
        match result {
            Ok(Stage::Stopping(within)) => within,
            // Nobody is left to say so.
            _ => std::future::pending().await,
        }
    }
}
