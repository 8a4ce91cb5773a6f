//! Looks for what has rotted on the disk before somebody needs it: all of the state is read once a day, slowly. Its rows have
//! checksums, and a row that cannot be read ends the node, no matter who reads it.

use std::time::Duration;

use campanile_raft::Replica;
use campanile_seam::{self as seam, Clock};
use campanile_store::{ScrubCursor, StoreError};

/// So much is read at one time, and then nothing for a while: a gigabyte takes half an hour, and a hundredth of a processor.
const BYTES_PER_STEP: usize = 1 << 20;
const PAUSE: Duration = Duration::from_secs(2);
const PASS_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// Never ends by itself.
pub async fn run(replica: Replica, clock: Clock) -> Result<(), StoreError> {
    let mut cursor: Option<ScrubCursor> = None;
    loop {
        clock.sleep(PAUSE).await;
        let (view, from) = (replica.store().view(), cursor.take().unwrap_or_default());
        cursor = seam::run_blocking(move || view.scrub(from, BYTES_PER_STEP)).await??;
        if cursor.is_none() {
            clock.sleep(PASS_INTERVAL).await;
        }
    }
}
