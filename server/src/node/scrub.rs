//! Scrubs the state to find disk corruption before a request does: it slowly reads all rows once a day. Rows have
//! checksums, and any unreadable row stops the node.

use std::time::Duration;

use campanile_raft::Replica;
use campanile_seam::{self as seam, Clock};
use campanile_store::{ScrubCursor, StoreError};

/// Bytes read between two pauses. A gigabyte takes about half an hour, at about 1% of a processor.
const BYTES_PER_STEP: usize = 1 << 20;
const PAUSE: Duration = Duration::from_secs(2);
const PASS_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Scrubs forever. Returns only on an error.
pub async fn run(replica: Replica, clock: Clock) -> Result<(), StoreError> {
    let mut cursor: Option<ScrubCursor> = None;
    loop {
        clock.sleep(PAUSE).await;
        let view = replica.store().view();
        let from = cursor.take().unwrap_or_default();
        cursor = seam::run_blocking(move || view.scrub(from, BYTES_PER_STEP)).await??;
        if cursor.is_none() {
            clock.sleep(PASS_INTERVAL).await;
        }
    }
}
