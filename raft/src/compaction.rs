//! When the state is flushed, which openraft calls a snapshot: after so many bytes of log, or so much time, or when there
//! is nothing else to do. And when the log goes: from the disk what a flush covers, from memory all of it while nothing is
//! written.
//!
//! Only what is covered can go, so flushes bound the log and the time a restart replays. Entries vary too much in size to
//! count: one holds nothing or a thousand tasks. So the log is kept by bytes, for followers that are behind. Where it no
//! longer has what a follower lacks, that one is sent the state whole.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::sync::watch;

use crate::config::SnapshotPolicy;
use crate::identity::Identity;
use crate::log_store::LogStore;
use crate::metrics::Metrics;
use crate::state_machine::Raft;
use campanile_seam::Clock;

/// Between two looks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How often it is written down how far the log reaches: what is cut off a log of what was synced since then is not missed.
const RECORD_INTERVAL: Duration = Duration::from_secs(10);
/// The first time after a start, doubled until it is [`RECORD_INTERVAL`]: of a new node nothing else says that it had a log.
const FIRST_RECORD_INTERVAL: Duration = Duration::from_millis(200);

/// If nothing is written from one look to the next, the state is flushed after this part of the log that it is otherwise
/// flushed after, and the log's memtable is written out too: a node at rest holds few rows that are not in files, and has
/// little to replay at a start.
const IDLE_DIVISOR: u64 = 16;

/// Positions that are remembered for each [`SnapshotPolicy::keep_bytes`] of log.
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
    let (mut snapshot_at, mut recorded_at, mut record_interval) =
        (clock.instant(), clock.instant(), FIRST_RECORD_INTERVAL);
    let mut snapshot_bytes = metrics.log_bytes.get();
    let mut growth = LogGrowth::default();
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
            // Of a leader: how far each follower has come.
            let followers = metrics.replication.iter().flatten();
            let needed = followers.map(|(_, matching)| matching.as_ref().map_or(0, |id| id.index)).min();
            (metrics.last_log, metrics.last_applied, metrics.snapshot, metrics.purged, needed)
        };
        let now = clock.instant();
        // What is applied is committed.
        let is_due = now.saturating_duration_since(recorded_at) >= record_interval;
        let reached = if is_due { applied.max(snapshot) } else { snapshot };
        if let Some(reached) = reached
            && let Err(error) = record_log_end(&identity, &log, reached.index).await
        {
            // Without room it is tried again. A disk that has failed a sync may say so once only, and not to the log.
            if !matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
                return Err(error);
            }
            tracing::warn!(%error, "how far the log reaches was not written down");
        }
        if is_due && reached.is_some() {
            (recorded_at, record_interval) = (now, (record_interval * 2).min(RECORD_INTERVAL));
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
        if is_size_due || is_time_due {
            if raft.trigger().snapshot().await.is_err() {
                return Ok(());
            }
            if is_idle && log.flush().await.is_err() {
                return Ok(());
            }
            (snapshot_at, snapshot_bytes) = (now, bytes);
        }
        growth.sample(bytes, last.map_or(0, |last| last.index), policy.keep_bytes / SAMPLES);
        let upto = snapshot.and_then(|snapshot| growth.purge(&policy, snapshot.index, needed.unwrap_or(u64::MAX)));
        if let Some(upto) = upto.filter(|upto| purged.is_none_or(|purged| *upto > purged.index))
            && raft.trigger().purge_log(upto).await.is_err()
        {
            return Ok(());
        }
    }
}

/// Writes down how far the log reaches, as far as it is committed.
pub async fn record_log_end(identity: &Identity, log: &LogStore, committed: u64) -> io::Result<()> {
    let (identity, until) = (identity.clone(), committed.min(log.synced()));
    if until == 0 {
        return Ok(());
    }
    campanile_seam::run_blocking(move || identity.record_log_end(until)).await?
}

/// What was written to the log since the start: bytes, and the index that it then had come to, at some positions that
/// may still be in the log, oldest first.
#[derive(Default)]
struct LogGrowth {
    bytes: u64,
    positions: VecDeque<(u64, u64)>,
}

impl LogGrowth {
    /// Notes how far the log has come, if that is at least `grain` bytes further than the last position.
    fn sample(&mut self, bytes: u64, index: u64, spacing: u64) {
        self.bytes = bytes;
        if self.positions.back().is_none_or(|(last, _)| bytes - last >= spacing.max(1)) {
            self.positions.push_back((bytes, index));
        }
    }

    /// The index up to which the log may go, if the state is flushed up to `snapshot` and the follower furthest behind has it up
    /// to `needed`; positions before that are forgotten.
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

    /// A hundred entries of ten bytes, looked at after each.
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
        // All that is not covered, if it is more.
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
