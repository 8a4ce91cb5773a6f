//! Bounds how stale a stale read is. A read barrier that began at some instant proves that the state has every write
//! that was acknowledged before it. So while stale reads arrive, the node keeps passing barriers in the background.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use campanile_seam as seam;
use tokio::sync::watch;

use super::Service;

const BARRIER_INTERVAL: Duration = Duration::from_millis(250);
/// The barriers go on for this long after a stale read.
const ACTIVE_FOR: Duration = Duration::from_secs(60);
/// How long the first stale read after a pause waits for its barrier.
const FIRST_WAIT: Duration = Duration::from_millis(100);

#[derive(Default)]
pub struct Staleness {
    /// When the last stale read arrived, while the barriers go on.
    last_read: Mutex<Option<Instant>>,
    /// When the last barrier that has passed began.
    current_at: watch::Sender<Option<Instant>>,
}

impl Service {
    /// Returns a span such that this node's state has every write that is older.
    pub async fn staleness(&self) -> Duration {
        let mut current_at = self.staleness.current_at.subscribe();
        let last_read =
            self.staleness.last_read.lock().unwrap_or_else(PoisonError::into_inner).replace(self.clock.instant());
        if last_read.is_none() {
            let service = Arc::downgrade(&self.0);
            seam::spawn(async move {
                while let Some(service) = service.upgrade().map(Service)
                    && service.pass_barrier().await
                {
                    drop(service);
                    seam::clock::sleep(BARRIER_INTERVAL).await;
                }
            });
            seam::timeout(FIRST_WAIT, current_at.changed()).await;
        }
        // Every entry that the state lacks is later than the last one that it has.
        let since_last_entry = self.clock.now().since(self.view().time()).to_std();
        let since_barrier = current_at.borrow().map(|at| self.clock.instant().saturating_duration_since(at));
        since_barrier.map_or(since_last_entry, |since_barrier| since_barrier.min(since_last_entry))
    }

    /// Returns whether to go on.
    async fn pass_barrier(&self) -> bool {
        let began = self.clock.instant();
        if self.replica.read_barrier().await.is_ok() {
            self.staleness.current_at.send_replace(Some(began));
        }
        let mut last_read = self.staleness.last_read.lock().unwrap_or_else(PoisonError::into_inner);
        last_read.take_if(|at| *at + ACTIVE_FOR < began).is_none()
    }
}
