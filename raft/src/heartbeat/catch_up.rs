//! A node has to apply what it lacks of the log before it may deliver. That may be much, if it began with nothing, was
//! down for long, or ended while it caught up. Until then its beats say that it is to be given no shards: what comes
//! due in them would wait for it. Whether it is so is seen when it starts; one that lags later keeps its shards for as long
//! as it receives the log.

use std::sync::atomic::Ordering;

use campanile_model::{Millis, Timestamp};
use tokio::sync::watch;

use super::Heartbeats;
use crate::error::ReadError;
use crate::read_index::Reads;

/// Each barrier waits for what was written during the one before it: after so many there is next to nothing left.
const BARRIERS: u32 = 3;
/// A node that starts with a state this old may lack much. If nothing was written since, it has caught up at once.
const STALE_AFTER: Millis = Millis::from_secs(10);

/// Whether a node may lack much that starts with a state of that time.
pub(super) fn may_be_far_behind(state: Timestamp, now: Timestamp) -> bool {
    now.since(state) >= STALE_AFTER
}

impl Heartbeats {
    /// Ends when this node has caught up, of which the leader then hears at once, or when it stops.
    pub async fn catch_up(self, reads: Reads, mut stopping: watch::Receiver<bool>) {
        let inner = self.inner;
        if !*inner.is_behind.borrow() {
            return;
        }
        let mut leadership = inner.leadership.clone();
        let caught_up = async {
            let mut passed = 0;
            while passed < BARRIERS {
                // Readers share a barrier's search for a leader: none is begun before there is one.
                if leadership.wait_for(|now| now.leader.is_some()).await.is_err() {
                    return;
                }
                match reads.barrier().await {
                    Ok(()) => passed += 1,
                    Err(ReadError::ShuttingDown) => return,
                    Err(_) if inner.removed.load(Ordering::Relaxed) => return,
                    Err(error) => {
                        tracing::warn!(%error, "this node gets no shards until it has caught up");
                        // It may have been refused at once.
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
        assert!(may_be_far_behind(Timestamp::MIN, now), "there is none");
        assert!(may_be_far_behind(now.saturating_sub(STALE_AFTER), now));
        assert!(!may_be_far_behind(now.saturating_sub(Millis(STALE_AFTER.0 - 1)), now));
        assert!(!may_be_far_behind(now.saturating_add(STALE_AFTER), now), "the clock went back");
    }
}
