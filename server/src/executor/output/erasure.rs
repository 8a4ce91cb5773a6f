//! Deletes the log files of erased runs.
//!
//! A node may have been down during an erasure, and retention may have removed the runs since. So it also looks when it
//! starts, and also deletes the files of runs that no longer exist, which nobody can read.

use campanile_model::limits;
use campanile_raft::Replica;
use campanile_seam as seam;
use campanile_store::{Effect, StoreResult};

use super::Logs;

impl Logs {
    /// Deletes the files after each erasure, for as long as the node runs.
    pub async fn keep_erasing(self, replica: Replica) -> StoreResult<()> {
        let Some(files) = self.0.files.clone() else { return std::future::pending().await };
        let mut erasures = replica.subscribe("erasure", 1, |effect| *effect == Effect::RunsErased);
        let mut may_get_lines = false;
        loop {
            self.write_appended().await;
            let files = files.clone();
            let view = replica.store().view();
            let deleting = seam::run_blocking(move || files.delete_runs(|run| view.is_erased_or_removed(run)));
            deleting.await.unwrap_or(Ok(()))?;
            // The worker of a run that was cancelled just before may still send lines.
            let event = if may_get_lines {
                seam::timeout(limits::LOG_LATE.to_std(), erasures.next()).await
            } else {
                Some(erasures.next().await)
            };
            may_get_lines = match event {
                Some(Some(_)) => true,
                Some(None) => return std::future::pending().await,
                None => false,
            };
        }
    }
}
