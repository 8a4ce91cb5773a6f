//! Watches the disk: tells the cluster when it is nearly full, and has the database give back the space of deleted runs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use campanile_model::NodeInfo;
use campanile_raft::Replica;
use campanile_seam as seam;
use campanile_store::StoreResult;
use tokio::sync::watch;

use crate::telemetry::metrics::Metrics;

/// The intervals, in ticks of the node. A flood of large jobs uses up the reserve in a few seconds.
const SPACE_INTERVAL: u32 = 5;
const RECLAIM_INTERVAL: u32 = 100;
/// While there is room, a compaction is worth its cost after one row in this many was deleted.
const RECLAIM_ONE_IN: u64 = 100;

pub struct DiskWatcher {
    pub replica: Replica,
    pub metrics: Arc<Metrics>,
    pub is_full: Arc<AtomicBool>,
    pub info: watch::Sender<NodeInfo>,
    pub min_free_bytes: u64,
}

impl DiskWatcher {
    /// Returns only on an error.
    pub async fn run(self) -> StoreResult<()> {
        let watching = async {
            loop {
                self.check_space();
                self.replica.clock().sleep(self.replica.timing().tick * SPACE_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            result = watching => result,
            result = self.reclaim() => result,
        }
    }

    fn check_space(&self) {
        let space = match self.replica.store().disk().space() {
            Ok(space) => space,
            Err(error) => return tracing::warn!(%error, "the disk's free space cannot be read"),
        };
        let free_bytes = space.free_bytes;
        let is_full = free_bytes < self.min_free_bytes;
        self.metrics.disk_free_bytes.set(i64::try_from(free_bytes).unwrap_or(i64::MAX));
        self.metrics.disk_full.set(i64::from(is_full));
        self.replica.update_load(|load| {
            load.disk_free_bytes = free_bytes;
            load.disk_total_bytes = space.total_bytes;
            load.disk_full = is_full;
        });
        if self.is_full.swap(is_full, Ordering::Relaxed) == is_full {
            return;
        }
        self.info.send_modify(|info| info.disk_full = is_full);
        if is_full {
            let min_free_bytes = self.min_free_bytes;
            tracing::error!(free_bytes, min_free_bytes, "disk nearly full: new tasks and triggers are refused");
        } else {
            tracing::info!(free_bytes, "the disk has free space again: writes are accepted");
        }
    }

    /// Compacts when a large deletion has ended, or after any on a full disk. Under a steady load the database's own
    /// compactions suffice.
    async fn reclaim(&self) -> StoreResult<()> {
        let store = self.replica.store();
        loop {
            let before = store.unreclaimed_rows();
            self.replica.clock().sleep(self.replica.timing().tick * RECLAIM_INTERVAL).await;
            let deleted = store.unreclaimed_rows();
            let is_large = || {
                let rows = store.statistics().into_iter().find(|statistic| statistic.name == "estimated_rows");
                rows.is_some_and(|rows| deleted * RECLAIM_ONE_IN >= rows.value)
            };
            if deleted > 0 && (self.is_full.load(Ordering::Relaxed) || (deleted == before && is_large())) {
                let store = store.clone();
                seam::run_blocking(move || store.reclaim()).await??;
            }
        }
    }
}
