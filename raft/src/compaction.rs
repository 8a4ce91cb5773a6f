//! Log compaction: when to flush the state (openraft calls that a snapshot), and when to purge the log.
//!
//! The state is flushed after a number of log bytes, after an interval, or when the node is idle. Flushed entries may
//! be purged from disk, and an idle node also drops its log cache. Flushes therefore bound the size of the log and the
//! replay time of a restart.
//!
//! Retention is measured in bytes, because one entry may hold nothing or a thousand tasks. A follower that needs purged
//! entries is sent a snapshot.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::config::SnapshotPolicy;
use crate::identity::Identity;
use crate::legacy;
use crate::log_store::LogStore;
use crate::metrics::Metrics;
use crate::state_machine::Raft;
use campanile_seam::Clock;

/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How often the end of the log is recorded in the identity file. The loss of entries synced since then goes
/// undetected.
const RECORD_INTERVAL: Duration = Duration::from_secs(10);
/// The first such interval after a start, doubled up to [`RECORD_INTERVAL`]. It is short because nothing else shows
/// that a new node had a log.
const FIRST_RECORD_INTERVAL: Duration = Duration::from_millis(200);

/// If nothing was written between two checks, the flush threshold is divided by this, and the log's memtable is flushed
/// too. An idle node thus holds few rows in memory, and has little to replay at a start.
const IDLE_DIVISOR: u64 = 16;

/// The number of log positions sampled per [`SnapshotPolicy::keep_bytes`] of log.
const SAMPLES: u64 = 16;

/// Triggers flushes and purges until the node stops, or its disk fails.
pub async fn run(
    raft: Raft,
    log: LogStore,
    identity: Identity,
    policy: SnapshotPolicy,
    clock: Clock,
    metrics: Arc<Metrics>,
    mut stopping: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut snapshot_at = clock.instant();
    let mut recorded_at = clock.instant();
    let mut record_interval = FIRST_RECORD_INTERVAL;
    let mut snapshot_bytes = metrics.log_bytes.get();
    let mut growth = LogGrowth::default();
    let has_unreleased_entries = legacy::has_unreleased_entries(&mut log.clone()).await;
    loop {
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => return Ok(()),
            () = clock.sleep(CHECK_INTERVAL.min(record_interval)) => {}
        }
        let bytes = metrics.log_bytes.get();
        let (last, applied, snapshot, purged, needed) = {
            let metrics = raft.data_metrics();
            let metrics = metrics.borrow_watched();
            // On the leader: the index that the slowest follower has acknowledged.
            let followers = metrics.replication.iter().flatten();
            let needed = followers.map(|(_, matching)| matching.as_ref().map_or(0, |id| id.index)).min();
            (metrics.last_log, metrics.last_applied, metrics.snapshot, metrics.purged, needed)
        };
        let now = clock.instant();
        // Applied entries are committed.
        let is_due = now.saturating_duration_since(recorded_at) >= record_interval;
        let reached = if is_due { applied.max(snapshot) } else { snapshot };
        if let Some(reached) = reached
            && let Err(error) = record_log_end(&identity, &log, reached.index).await
        {
            // Retry only if the disk is full. A disk may report a failed sync just once, and the log would then never
            // see it.
            if !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
                return Err(error);
            }
            tracing::warn!(%error, "cannot record the end of the log in the identity file; will retry");
        }
        if is_due && reached.is_some() {
            recorded_at = now;
            record_interval = (record_interval * 2).min(RECORD_INTERVAL);
        }
        if record_interval < CHECK_INTERVAL {
            continue;
        }
        let is_idle = bytes == growth.bytes;
        if is_idle {
            log.evict_written();
        }
        let threshold = if is_idle { policy.log_bytes / IDLE_DIVISOR } else { policy.log_bytes };
        let is_size_due = bytes - snapshot_bytes >= threshold.max(1);
        let is_time_due = now.saturating_duration_since(snapshot_at) >= policy.interval && applied > snapshot;
        let must_purge = has_unreleased_entries && purged.is_none();
        if is_size_due || is_time_due || (must_purge && applied > snapshot) {
            if raft.trigger().snapshot().await.is_err() {
                return Ok(());
            }
            if is_idle && log.flush().await.is_err() {
                return Ok(());
            }
            snapshot_at = now;
            snapshot_bytes = bytes;
        }
        growth.sample(bytes, last.map_or(0, |last| last.index), policy.keep_bytes / SAMPLES);
        let upto = snapshot.and_then(|snapshot| growth.purge(&policy, snapshot.index, needed.unwrap_or(u64::MAX)));
        let upto = if must_purge { snapshot.map(|snapshot| snapshot.index) } else { upto };
        if let Some(upto) = upto.filter(|upto| purged.is_none_or(|purged| *upto > purged.index))
            && raft.trigger().purge_log(upto).await.is_err()
        {
            return Ok(());
        }
    }
}

/// Records in the identity file how far the log is both committed and synced.
pub async fn record_log_end(identity: &Identity, log: &LogStore, committed: u64) -> io::Result<()> {
    let identity = identity.clone();
    let until = committed.min(log.synced());
    if until == 0 {
        return Ok(());
    }
    campanile_seam::run_blocking(move || identity.record_log_end(until)).await?
}

/// The bytes written to the log since the start, and samples of (bytes, last index) that may still be in the log,
/// oldest first.
#[derive(Default)]
struct LogGrowth {
    bytes: u64,
    positions: VecDeque<(u64, u64)>,
}

impl LogGrowth {
    /// Updates the byte count, and adds a sample if the log has grown by at least `spacing` bytes since the last one.
    fn sample(&mut self, bytes: u64, index: u64, spacing: u64) {
        self.bytes = bytes;
        if self.positions.back().is_none_or(|(last, _)| bytes - last >= spacing.max(1)) {
            self.positions.push_back((bytes, index));
        }
    }

    /// Returns the index up to which the log may be purged, and drops the samples before it. The state is flushed up to
    /// `snapshot`, and the slowest follower has the log up to `needed`.
    fn purge(&mut self, policy: &SnapshotPolicy, snapshot: u64, needed: u64) -> Option<u64> {
        let mut upto = None;
        while let Some((bytes, index)) = self.positions.front().copied() {
            let keep = if needed < index { policy.keep_bytes_needed } else { policy.keep_bytes };
            if self.bytes - bytes < keep {
                break;
            }
            upto = Some(index.min(snapshot));
            if index > snapshot {
                break;
            }
            self.positions.pop_front();
        }
        upto
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: SnapshotPolicy =
        SnapshotPolicy { log_bytes: 1000, interval: Duration::from_secs(1), keep_bytes: 160, keep_bytes_needed: 400 };
    const NO_FOLLOWER: u64 = u64::MAX;

    /// Returns a hundred entries of ten bytes, sampled after each.
    fn hundred_entries() -> LogGrowth {
        let mut growth = LogGrowth::default();
        for index in 0..=100 {
            growth.sample(index * 10, index, POLICY.keep_bytes / SAMPLES);
        }
        growth
    }

    #[test]
    fn purge_keeps_the_configured_bytes() {
        assert_eq!(hundred_entries().purge(&POLICY, 100, NO_FOLLOWER), Some(84));
        assert_eq!(hundred_entries().purge(&POLICY, 90, NO_FOLLOWER), Some(84));
        // Entries that no flush covers are kept, even beyond that.
        assert_eq!(hundred_entries().purge(&POLICY, 50, NO_FOLLOWER), Some(50));
        assert_eq!(LogGrowth::default().purge(&POLICY, 100, NO_FOLLOWER), None);
    }

    #[test]
    fn a_lagging_follower_retains_more_log_up_to_a_limit() {
        assert_eq!(hundred_entries().purge(&POLICY, 100, 70), Some(70));
        assert_eq!(hundred_entries().purge(&POLICY, 100, 90), Some(84));
        assert_eq!(hundred_entries().purge(&POLICY, 100, 5), Some(60));
        let mut behind = hundred_entries();
        assert_eq!(behind.purge(&POLICY, 100, 70), Some(70));
        assert_eq!(behind.purge(&POLICY, 100, 70), None);
        assert_eq!(behind.purge(&POLICY, 100, 80), Some(80));
    }

    #[test]
    fn samples_are_spaced_and_dropped_when_purged() {
        let mut growth = LogGrowth::default();
        for index in 0..=1000 {
            growth.sample(index, index, 10);
        }
        assert_eq!(growth.positions.len(), 101);
        assert_eq!(growth.purge(&POLICY, 1000, NO_FOLLOWER), Some(840));
        assert_eq!(growth.positions.front(), Some(&(850, 850)));
    }
}
