//! Catching up after a start.
//!
//! A node must apply the entries that it lacks before it can deliver. These may be many if it is new, was down for
//! long, or stopped while catching up. Old data also waits for its level to rise. Until then its heartbeats ask for no shards, because runs due in them would have
//! to wait. This is decided only at the start: a node that lags later keeps its shards as long as it receives the log.

use std::sync::atomic::Ordering;

use campanile_model::{Millis, Timestamp};
use tokio::sync::watch;

use super::Heartbeats;
use crate::error::ReadError;
use crate::read_index::Reads;

/// Each read barrier waits for the entries written during the previous one. After this many, almost none are left.
const BARRIERS: u32 = 3;
/// A node that starts with a state this old may be far behind. If nothing was written since, it catches up at once.
const STALE_AFTER: Millis = Millis::from_secs(10);

/// Whether a node may be far behind, given the time of the state that it starts with.
pub(super) fn may_be_far_behind(state: Timestamp, now: Timestamp) -> bool {
    now.since(state) >= STALE_AFTER
}

impl Heartbeats {
    /// Waits until this node has caught up, and reports that to the leader at once. Returns early if the node stops.
    pub async fn catch_up(self, reads: Reads, mut stopping: watch::Receiver<bool>) {
        let inner = self.inner;
        if !*inner.is_behind.borrow() {
            return;
        }
        let mut leadership = inner.leadership.clone();
        let caught_up = async {
            let mut passed = 0;
            while passed < BARRIERS {
                // Readers share a barrier's search for a leader, so start no barrier before a leader is known.
                if leadership.wait_for(|now| now.leader.is_some()).await.is_err() {
                    return;
                }
                match reads.barrier().await {
                    Ok(()) => passed += 1,
                    Err(ReadError::ShuttingDown) => return,
                    Err(_) if inner.removed.load(Ordering::Relaxed) => return,
                    Err(error) => {
                        tracing::warn!(%error, "this node gets no shards until it has caught up");
                        // The barrier may have failed at once: do not spin.
                        inner.clock.sleep(inner.timing.beat).await;
                    }
                }
            }
        };
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = caught_up => {
                inner.is_behind.send_replace(false);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_state_may_be_far_behind() {
        let now = Timestamp::from_millis(1_000_000);
        assert!(may_be_far_behind(Timestamp::MIN, now), "an empty state");
        assert!(may_be_far_behind(now.saturating_sub(STALE_AFTER), now));
        assert!(!may_be_far_behind(now.saturating_sub(Millis(STALE_AFTER.0 - 1)), now));
        assert!(!may_be_far_behind(now.saturating_add(STALE_AFTER), now), "the clock went back");
    }
}
